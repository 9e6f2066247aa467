//! What the rules need of a host: its disk, its service, and the other hosts.

use crate::Result;
use crate::message::{Inspection, Reply, Request};
use crate::scope::Scope;
use crate::tree::{List, Tree};
use crate::watch::Memory;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// One host, for the time of one command or conversation.
#[derive(Clone, Copy)]
pub struct Host<'a> {
    pub name: &'a str,
    pub scope: &'a Scope,
    pub disk: &'a dyn Disk,
    pub service: &'a dyn Service,
    pub cluster: &'a dyn Cluster,
    pub memory: &'a Mutex<Memory>,
}

impl std::fmt::Debug for Host<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}

impl Host<'_> {
    pub(crate) fn check_path(&self, path: &Path) -> Result<()> {
        if self.scope.paths.iter().any(|it| it == path) {
            return Ok(());
        }
        let listed = crate::words::some(&self.scope.paths);
        Err(format!(
            "files.paths on {} does not list {}, but only {listed}: name one of these, or change the list with `files trust --path`",
            self.name,
            path.display()
        ))
    }

    pub(crate) fn owns_vip(&self) -> Result<bool> {
        Ok(self.cluster.members()?.iter().any(|it| it.name == self.name && it.owns_vip))
    }
}

pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// What a path has on the disk.
#[derive(Debug, Default)]
pub struct Reading {
    /// All that does not belong to the host. It is empty if the path is missing.
    pub tree: Tree,
    /// The directories that contain something which belongs to the host.
    pub holders: BTreeSet<String>,
}

/// The shared paths, and the files of the [store](crate::store).
pub trait Disk {
    fn read(&self, root: &Path, scope: &Scope) -> Result<Reading>;
    /// Reads only these names.
    fn read_some(&self, root: &Path, names: &BTreeSet<&str>) -> Result<Tree>;
    /// Gives these names the state that they have in `tree`, whatever they are now. So it can be repeated after a crash.
    fn write(&self, root: &Path, names: &BTreeSet<&str>, tree: &Tree) -> Result<()>;
    /// Removes the half-written files that a crash has left beside these names.
    fn sweep(&self, root: &Path, names: &BTreeSet<&str>);
    /// Fails unless the owners of `after` exist, and the path and the store have room for this change.
    fn check(&self, root: &Path, before: &List, after: &List) -> Result<()>;
    /// Fails if something would go on using one of these files after it was replaced.
    fn check_replaceable(&self, root: &Path, files: &BTreeSet<PathBuf>) -> Result<()>;

    /// The directory of the store.
    fn store(&self) -> &Path;
    /// `None`: the store has no such file.
    fn load(&self, name: &str) -> Result<Option<Bytes>>;
    /// Replaces a file of the store in one step, and waits until the disk has it.
    fn save(&self, name: &str, parts: &[&[u8]]) -> Result<()>;
    fn remove(&self, name: &str);
    /// The size in bytes of each file of the store.
    fn stored(&self) -> BTreeMap<String, u64>;
    /// An unused directory in the store, for copies of replaced files.
    fn new_copies(&self) -> PathBuf;
}

/// The label of each site, such as `shop.example.com:443`, with the end of its certificate in seconds since 1970.
pub type Sites = BTreeMap<String, Option<i64>>;

/// Why the service does not accept its files.
#[derive(Debug, Clone)]
pub struct Rejection {
    /// It can quote a password.
    pub whole: String,
    /// What events and other hosts may learn.
    pub public: String,
    /// It is about a file that is not shared.
    pub may_quote_own_file: bool,
    /// No edit would help: the test is missing or hangs.
    pub is_of_setup: bool,
}

impl Rejection {
    /// One that quotes no file.
    pub fn plain(text: String) -> Rejection {
        Rejection { whole: text.clone(), public: text, may_quote_own_file: false, is_of_setup: false }
    }

    pub fn of_setup(text: String) -> Rejection {
        Rejection { is_of_setup: true, ..Rejection::plain(text) }
    }
}

/// What reads the files. Only nginx has sites. All but the tests refer to the configuration that has last passed one.
pub trait Service {
    /// The subject of a sentence, such as "nginx".
    fn name(&self) -> &str;
    /// Tests the files on the disk, and returns their sites.
    fn test(&self) -> Result<Sites, Rejection>;
    /// The same, but an earlier test of these files may count.
    fn test_unless_passed(&self) -> Result<Sites, Rejection>;
    /// Returns false if the service does not run.
    fn reload(&self) -> Result<bool, Rejection>;
    /// The sites that it has loaded, as far as they are known.
    fn running_sites(&self) -> Sites;
    /// Whether it is known to have loaded the files that the disk has now.
    fn runs_present_files(&self) -> bool;
    /// Waits after a reload until nothing reads the files, so that they can be changed again.
    fn await_reading(&self);

    /// Remembers the checks that pass, and the open ports of the VIPs if those count.
    fn note_health(&self, counts_ports: bool);
    /// Names one of those that has failed since.
    fn compare_health(&self) -> Result<()>;

    /// Remembers the answers of the sites whose files will change, and of a sample of the others. `only`: their labels.
    fn ask_sites(&self, only: &BTreeSet<String>, changed: &BTreeSet<PathBuf>);
    /// Asks those sites again. Returns the number of those that answer as before, or names one whose answer has got worse.
    fn compare_sites(&self) -> Result<usize>;
    fn inspect(&self, sites: &BTreeSet<String>) -> Inspection;
}

/// A member that is no witness.
#[derive(Debug, Clone)]
pub struct Member {
    pub name: String,
    pub standing: Standing,
    pub owns_vip: bool,
    pub is_in_standby: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    Running,
    Down,
    Untrusted,
    /// It runs the last release, whose conversations are different.
    Old,
}

/// Why a conversation has not begun, or has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Unreached {
    Lost,
    Refused(String),
}

impl std::fmt::Display for Unreached {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if let Unreached::Refused(why) = self { why } else { "the connection was lost" })
    }
}

/// A conversation with one host. Each request gets one reply.
pub trait Link {
    fn send(&mut self, request: Request);
    /// [`Reply::Refused`] arrives as an error.
    fn receive(&mut self) -> Result<Reply, Unreached>;

    fn ask(&mut self, request: Request) -> Result<Reply, Unreached> {
        self.send(request);
        self.receive()
    }
}

/// The other hosts, and the rest of the daemon.
pub trait Cluster {
    /// All members by name, also this host.
    fn members(&self) -> Result<Vec<Member>>;
    fn open(&self, name: &str) -> Result<Box<dyn Link + '_>, Unreached>;
    /// Whether a host that cannot be reached is down. One that has stopped a moment ago still counts as running for a lease.
    fn has_failed(&self, name: &str) -> bool;
    /// Waits until nothing else changes this host's files, and keeps it so for as long as this value lives. False: that took too long.
    fn reserve(&self) -> bool;

    /// Tells the ranking what [`Memory`] now says.
    fn publish(&self);
    fn note(&self, is_warning: bool, event: &str);
    /// Milliseconds on a clock that never jumps.
    fn now_ms(&self) -> u64;
    /// Seconds since 1970, only for display.
    fn wall(&self) -> i64;
}
