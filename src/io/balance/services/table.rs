//! The daemon's part of the kernel's table. Only differences are sent, so no change disturbs other connections.
//!
//! IPVS cannot mark a service as the daemon's. So a file lists them, and the next incarnation removes those that are no longer configured.

use crate::config::service::{self, Scheduling};
use crate::io::cluster::saved_state;
use crate::io::cluster::state;
use crate::io::sys::command::{self, Invocation, RunResult};
use crate::io::sys::ipvs::connections::{self, Importer};
use crate::io::sys::ipvs::{Destination, Ipvs, Load, SyncDaemon};
use haclusterd_proto::service::Target;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// The warning if IPVS is missing.
const NO_IPVS: &str = "the kernel has no IPVS, so nothing is balanced: run `modprobe ip_vs` on this host";
/// Ways to load the kernel module. Under systemd, the daemon lacks the capability for the first one.
const LOAD_COMMANDS: [&[&str]; 2] =
    [&["modprobe", "ip_vs"], &["systemctl", "start", "modprobe@ip_vs.service"]];
const LOAD_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Table {
    /// `None`: the kernel has no IPVS.
    ipvs: Option<Ipvs>,
    file: PathBuf,
    owned: Owned,
    /// What the kernel has of the daemon's services.
    entries: BTreeMap<Target, Entry>,
}

/// The content of the file.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Owned {
    targets: BTreeSet<Target>,
    sync_daemons: bool,
}

/// A service in the kernel.
pub(super) struct Entry {
    scheduling: Scheduling,
    pub servers: BTreeMap<SocketAddr, (Destination, Load)>,
}

impl Table {
    /// Reads the services that an earlier incarnation has left.
    pub(crate) fn open(file: PathBuf) -> Table {
        let succeeds = |words: &&[&str]| {
            let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
            let result = command::run(&Invocation::new(&words, None, LOAD_TIMEOUT));
            matches!(result, RunResult::Exited { status, .. } if status.success())
        };
        if !connections::is_available() && LOAD_COMMANDS.iter().any(succeeds) {
            tracing::debug!("requested the kernel module ip_vs");
        }
        let owned = state::load(&file).unwrap_or_else(|error| {
            let _ = state::side_files::keep_unreadable(&file);
            tracing::warn!("{error}; services of the previous daemon process may stay in the kernel");
            None
        });
        let mut table =
            Table { ipvs: None, file, owned: owned.unwrap_or_default(), entries: BTreeMap::new() };
        // The next call reports any error.
        let _ = table.read().and_then(|_| Importer::stop(available(&mut table.ipvs)?));
        table
    }

    pub(crate) fn get(&self, target: Target) -> Option<&Entry> {
        self.entries.get(&target)
    }

    /// Reads the daemon's services again. Returns true if another program has changed them.
    pub(crate) fn read(&mut self) -> io::Result<bool> {
        // After an error, the old socket could still have answers.
        self.ipvs = match Ipvs::open() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            other => Some(other?),
        };
        let ipvs = available(&mut self.ipvs)?;
        let mut entries = BTreeMap::new();
        for (target, scheduling) in ipvs.services()? {
            if self.owned.targets.contains(&target) {
                entries.insert(target, Entry { scheduling, servers: ipvs.servers(target)? });
            }
        }
        let is_same = |(target, old): (&Target, &Entry)| {
            let new = entries.get(target);
            new.is_some_and(|new| new.scheduling == old.scheduling && new.settings().eq(old.settings()))
        };
        let has_changed = !self.entries.iter().all(is_same);
        self.entries = entries;
        Ok(has_changed)
    }

    /// Makes these services the daemon's, also if they exist already, and removes all others of the daemon.
    pub(crate) fn own(&mut self, targets: BTreeSet<Target>, settings: &service::Ipvs) -> io::Result<()> {
        let ipvs = available(&mut self.ipvs)?;
        for target in self.owned.targets.difference(&targets) {
            if self.entries.remove(target).is_some() {
                ipvs.set_service(*target, true, None)?;
            }
        }
        let owned = Owned { targets, sync_daemons: settings.sync.is_some() };
        let manages_sync_daemons = self.owned.sync_daemons || owned.sync_daemons;
        if owned != self.owned {
            let stored = match owned == Owned::default() {
                true => std::fs::remove_file(&self.file),
                false => saved_state::write(&self.file, &owned),
            };
            if let Err(error) = stored {
                tracing::warn!(
                    "cannot write {}, so a restart may leave old services: {error}",
                    self.file.display()
                );
            }
            self.owned = owned;
            self.read()?;
        }
        let ipvs = available(&mut self.ipvs)?;
        for daemon in [SyncDaemon::Sender, SyncDaemon::Receiver].into_iter().filter(|_| manages_sync_daemons)
        {
            ipvs.set_sync_daemon(daemon, settings.sync.as_ref()).map_err(refused("ipvs.sync_interface"))?;
        }
        ipvs.set_timeouts(settings.timeouts).map_err(refused("the timeouts in [ipvs]"))
    }

    /// Gives the service these settings and real servers. If the kernel refuses one server, the others are still set.
    pub(crate) fn set(
        &mut self,
        target: Target,
        scheduling: &Scheduling,
        servers: &BTreeMap<SocketAddr, Destination>,
    ) -> io::Result<()> {
        let ipvs = available(&mut self.ipvs)?;
        let mut result = Ok(());
        let old = self.entries.get(&target);
        if old.is_none_or(|old| old.scheduling != *scheduling) {
            result = ipvs.set_service(target, old.is_some(), Some(scheduling)).map_err(|error| {
                let name = &scheduling.scheduler;
                match error.kind() {
                    io::ErrorKind::NotFound => io::Error::other(format!(
                        "the kernel has no scheduler {name}: run `modprobe ip_vs_{name}`"
                    )),
                    _ => refused("the service")(error),
                }
            });
            if result.is_ok() {
                let servers = self.entries.remove(&target).map(|old| old.servers).unwrap_or_default();
                self.entries.insert(target, Entry { scheduling: scheduling.clone(), servers });
            }
        }
        let Some(entry) = self.entries.get_mut(&target) else { return result };
        let addresses: BTreeSet<SocketAddr> = servers.keys().chain(entry.servers.keys()).copied().collect();
        let mut changes: Vec<_> =
            addresses.into_iter().map(|address| (address, servers.get(&address).copied())).collect();
        // In this order, there is always a server for new connections.
        changes.sort_by_key(|(_, new)| new.is_none_or(|new| new.weight == 0));
        for (address, new) in changes {
            let (old, load) = entry.servers.get(&address).copied().unzip();
            if old == new {
                continue;
            }
            match (ipvs.set_server(target, address, old.is_some(), new), new) {
                (Err(error), _) => result = Err(refused(&format!("the server {address}"))(error)),
                (Ok(()), Some(new)) => _ = entry.servers.insert(address, (new, load.unwrap_or_default())),
                (Ok(()), None) => _ = entry.servers.remove(&address),
            }
        }
        result
    }
}

impl Entry {
    /// The real servers, without their numbers of connections.
    pub(crate) fn settings(&self) -> impl Iterator<Item = (SocketAddr, Destination)> {
        self.servers.iter().map(|(address, (settings, _))| (*address, *settings))
    }
}

fn available(ipvs: &mut Option<Ipvs>) -> io::Result<&mut Ipvs> {
    ipvs.as_mut().ok_or_else(|| io::Error::other(NO_IPVS))
}

fn refused(what: &str) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::other(format!("the kernel refuses {what}: {error}"))
}
