//! Compares this host with those that it trusts, every few seconds. It catches up, lets equal edits become a version, and finds the problems.

use crate::catch_up::{self, Newest, Obstacle};
use crate::host::{Host, locked};
use crate::install::{self, Failure};
use crate::message::{Head, Heads, Outline};
use crate::present::Present;
use crate::scope::{is_bookkeeping, is_certbots};
use crate::store::Store;
use crate::tree::{Digest, TOP, Tree, full};
use crate::version::{self, History, Origin, Record, Version, Versions};
use crate::{Result, merge, problems, words};
use haclusterd_proto::files::Occasion;
use haclusterd_proto::problem::Problem;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Edits that all hosts have had for this many milliseconds become a version.
const AGREEMENT_MS: u64 = 600_000;
/// An obstacle that may go away by itself is tried again after this many milliseconds.
const RETRY_MS: u64 = 60_000;

/// What a host knows between commands. It has no list and no contents.
#[derive(Debug, Clone, Default)]
pub struct Memory {
    /// The versions that other hosts may fetch. One that a push could still take back is not among them.
    pub(crate) versions: Versions,
    pub(crate) disks: BTreeMap<PathBuf, DiskFacts>,
    /// See [`Heads::loaded`].
    pub loaded: Option<u64>,
    /// New files are on the disk, and may still be taken back.
    pub is_testing: bool,
    pub(crate) stuck: Option<Stuck>,
    /// For each path whose edits all hosts have, the digest of the disk, and since when.
    agreed: BTreeMap<PathBuf, (Digest, u64)>,
}

#[derive(Debug, Clone)]
pub(crate) struct DiskFacts {
    pub digest: Digest,
    /// The edits in words. `None`: there are none.
    pub edits: Option<String>,
    /// They include the removal of a file.
    removes: bool,
}

/// An attempt to catch up that has failed.
#[derive(Debug, Clone)]
pub(crate) struct Stuck {
    /// The IDs of the versions that were tried, and the digest of the disk after that.
    versions: BTreeMap<PathBuf, Digest>,
    disk: u64,
    pub obstacle: Obstacle,
    at_ms: u64,
}

impl Memory {
    pub fn versions(&self) -> &Versions {
        &self.versions
    }

    pub(crate) fn version(&self, path: &Path) -> Option<&Version> {
        self.versions.get(path)
    }

    /// What a host sends to ask for the [`Heads`] of another.
    pub fn ids(&self) -> BTreeMap<PathBuf, Digest> {
        version::ids(&self.versions)
    }

    /// The answer to a host with these IDs.
    pub fn heads(&self, ids: &BTreeMap<PathBuf, Digest>) -> Heads {
        let mut heads = Heads { paths: BTreeMap::new(), loaded: self.loaded };
        for (path, facts) in &self.disks {
            let own = self.versions.get(path);
            let includes_yours = ids.get(path).is_none_or(|id| own.is_some_and(|it| it.includes(id)));
            let version = own.map(|it| (it.id().clone(), it.number));
            heads.paths.insert(path.clone(), Head { version, includes_yours, disk: facts.digest.clone() });
        }
        heads
    }

    /// A digest of all shared files on the disk.
    pub fn disk(&self) -> u64 {
        let digests: String = self.disks.values().map(|facts| facts.digest.as_str()).collect();
        Digest::of(digests.as_bytes()).short()
    }

    pub fn has_edits(&self) -> bool {
        self.disks.values().any(|facts| facts.edits.is_some())
    }

    pub(crate) fn forget_obstacle(&mut self) {
        self.stuck = None;
    }

    fn get_stuck(&mut self, mut versions: BTreeMap<PathBuf, Digest>, obstacle: Obstacle, at_ms: u64) {
        versions.retain(|path, id| self.version(path).is_none_or(|own| !own.includes(id)));
        self.stuck = Some(Stuck { versions, disk: self.disk(), obstacle, at_ms });
    }
}

/// What a trusted host has said when it was asked for its [`Heads`].
#[derive(Debug, Clone)]
pub enum Answer {
    Heads(Heads),
    Untrusting,
    /// It runs the last release.
    Old,
    None,
}

/// The hosts that have answered.
pub(crate) fn heads_of(answers: &[(String, Answer)]) -> Vec<(&str, &Heads)> {
    let mut all = Vec::new();
    for (name, answer) in answers {
        if let Answer::Heads(heads) = answer {
            all.push((name.as_str(), heads));
        }
    }
    all
}

/// What has happened since the last round.
#[derive(Debug, Clone, Copy, Default)]
pub struct News {
    /// The files on the disk or the configuration may have changed.
    pub files: bool,
    /// The operator has run `clear-failures`.
    pub is_cleared: bool,
}

/// Takes back an interrupted change, and publishes what this host has. The caller has the turn.
pub fn start(host: &Host) -> Result<()> {
    install::recover(host)?;
    look(host, &Store::open(host.disk)?)
}

/// Returns this host's problems. The caller has the turn. `answers`: one for each trusted member, to the present [`Memory::ids`].
///
/// # Errors
/// The store cannot be read, or an interrupted change cannot be taken back.
pub fn round(host: &Host, answers: &[(String, Answer)], news: News) -> Result<Vec<Problem>> {
    install::recover(host)?;
    let store = Store::open(host.disk)?;
    let ids = locked(host.memory).ids();
    // The operator may have moved the store away.
    let is_outdated =
        host.scope.paths.iter().any(|path| store.versions().get(path).map(Version::id) != ids.get(path));
    if news.files || is_outdated {
        look(host, &store)?;
    }

    let mut others = heads_of(answers);
    // The answers compare with other versions than this host has.
    let own = locked(host.memory).versions.clone();
    if locked(host.memory).ids() != ids {
        others.clear();
    }

    let newest = catch_up::newest(host, &own, &others);
    catch_up_with(host, &newest);
    if newest.is_empty() && others.len() == answers.len() && !others.is_empty() {
        agree(host, &others)?;
    } else {
        locked(host.memory).agreed.clear();
    }

    let notes = store.change_notes(|notes| problems::review(notes, host, answers, news.is_cleared))?;
    problems::find(
        host,
        &problems::Facts { answers, others: &others, forks: catch_up::forks(&own, &others), newest, notes },
    )
}

fn catch_up_with(host: &Host, newest: &Newest) {
    let ids: BTreeMap<PathBuf, Digest> =
        newest.iter().map(|(path, (_, id))| (path.clone(), id.clone())).collect();
    let now = host.cluster.now_ms();
    {
        let memory = locked(host.memory);
        let waits = |it: &Stuck| !it.obstacle.may_retry || now < it.at_ms + RETRY_MS;
        let is_stuck = memory
            .stuck
            .as_ref()
            .is_some_and(|it| it.versions == ids && it.disk == memory.disk() && waits(it));
        if newest.is_empty() || is_stuck {
            return;
        }
    }

    match catch_up::run(host, newest) {
        Ok(None) => locked(host.memory).stuck = None,
        Ok(Some(obstacle)) => locked(host.memory).get_stuck(ids, obstacle, now),
        // No version counts as tried, so the next round tries again.
        Err(why) => locked(host.memory).get_stuck(
            BTreeMap::new(),
            Obstacle { why, files: Vec::new(), may_retry: true },
            now,
        ),
    }
}

/// Makes a version of edits that all hosts have had for long, as after a package's upgrade. All hosts derive the same one.
fn agree(host: &Host, others: &[(&str, &Heads)]) -> Result<()> {
    let (now, mut due) = (host.cluster.now_ms(), Vec::new());
    {
        let memory = &mut *locked(host.memory);
        let mut earlier = std::mem::take(&mut memory.agreed);
        for (path, facts) in memory.disks.iter().filter(|(_, facts)| facts.edits.is_some()) {
            let Some(version) = memory.versions.get(path) else { continue };
            let is_equal = |head: &Head| {
                head.disk == facts.digest && head.version.as_ref().is_some_and(|it| it.0 == *version.id())
            };
            if !others.iter().all(|(_, heads)| heads.paths.get(path).is_some_and(is_equal)) {
                continue;
            }

            let since =
                earlier.remove(path).filter(|(digest, _)| *digest == facts.digest).map_or(now, |it| it.1);
            if now - since >= AGREEMENT_MS {
                due.push((path.clone(), facts.digest.clone()));
            } else {
                memory.agreed.insert(path.clone(), (facts.digest.clone(), since));
            }
        }
    }
    due.iter().try_for_each(|(path, digest)| adopt(host, path, digest))
}

/// Makes a version of the disk, if it still has this digest, passes its test, and has kept most files. Nothing is reloaded.
fn adopt(host: &Host, path: &Path, digest: &Digest) -> Result<()> {
    let mut store = Store::open(host.disk)?;
    let Ok(present) = Present::read(host, &store, path) else { return Ok(()) };
    let is_harmless = merge::removal_of_most(path, &present.base, &present.list).is_none();
    if facts_of(&present).digest != *digest || !is_harmless || host.service.test().is_err() {
        return Ok(());
    }

    let mut list = present.list.filtered(|name| !is_bookkeeping(path, name));
    list.0.extend(present.base.filtered(|name| is_bookkeeping(path, name)).0);
    let changes = present.base.changes_to(&list, path);
    let tree = store.save_tree(&Tree::new(list, &present.known(&store)?)?)?;

    let (parent, serial) = (present.version.as_ref(), version::next_serial([&store.history()?]));
    let version = Version::new(tree, parent, &[]);
    let origin = Origin { time: Some(host.cluster.wall()), ..Origin::anonymous(serial, Occasion::Agreement) };
    let records =
        History::from([(path.into(), vec![Record::new(&version, parent, origin, &present.edits())])]);
    store.commit([(path.into(), version)].into(), &records)?;

    host.cluster.note(false, &format!("the edits that all hosts have became a version: {changes}"));
    finish_change(host);
    Ok(())
}

/// Reads the versions and the disk, and publishes them.
fn look(host: &Host, store: &Store) -> Result<()> {
    let mut disks = BTreeMap::new();
    for path in &host.scope.paths {
        if let Some(version) = store.versions().get(path) {
            store.list(&version.tree)?;
        }
        // No other host has the digest of a path that cannot be read.
        let unreadable = |why: String| DiskFacts {
            digest: Digest::of(host.name.as_bytes()),
            edits: Some(why),
            removes: true,
        };
        disks.insert(
            path.clone(),
            Present::read(host, store, path).map_or_else(unreadable, |it| facts_of(&it)),
        );
    }

    let mut versions = store.versions().clone();
    versions.retain(|path, _| host.scope.paths.contains(path));
    {
        let mut memory = locked(host.memory);
        (memory.versions, memory.disks, memory.is_testing) = (versions, disks, false);
    }
    host.cluster.publish();
    Ok(())
}

fn facts_of(present: &Present) -> DiskFacts {
    let Present { path, base, list, .. } = present;
    let (edits, is_directory) =
        (present.edits(), |name: &str| list.has_directory(name) || base.has_directory(name));
    // The files say more than their directories.
    let mut names = edits.clone();
    names.retain(|name| !is_directory(name) || edits.iter().all(|it| is_directory(it)));
    DiskFacts {
        digest: list
            .filtered(|name| !is_bookkeeping(path, name) && (name != TOP || !base.0.is_empty()))
            .digest(),
        edits: (!edits.is_empty()).then(|| words::some(names.iter().map(|name| full(path, name)))),
        removes: merge::removals(path, base, list).0 > 0,
    }
}

/// Like [`look`], for callers that cannot report an error. The next round does.
pub(crate) fn survey(host: &Host) {
    let _ = Store::open(host.disk).and_then(|store| look(host, &store));
}

/// Lets this host rank last for its files, until [`finish_change`].
pub(crate) fn begin_change(host: &Host) {
    locked(host.memory).is_testing = true;
    host.cluster.publish();
}

/// Publishes what a change has left, and deletes what was only kept to take it back.
pub(crate) fn finish_change(host: &Host) {
    if let Ok(store) = Store::open(host.disk) {
        store.tidy();
    }
    survey(host);
}

/// Keeps this host from catching up with versions that have just failed here, until something changes.
pub(crate) fn note_failure(host: &Host, trees: &[Outline], failure: &Failure, has_edits: bool) {
    survey(host);
    let ids =
        trees.iter().filter_map(|it| Some((it.path.clone(), it.version.as_ref()?.id().clone()))).collect();
    locked(host.memory).get_stuck(ids, Obstacle::of_failure(failure, has_edits), host.cluster.now_ms());
}

pub(crate) fn has_unpushed_certificates(host: &Host) -> bool {
    survey(host);
    locked(host.memory).disks.iter().any(|(path, facts)| is_certbots(path) && facts.edits.is_some())
}

/// Whether a push from this host would only spread what its nginx serves already, and remove no file.
pub(crate) fn is_push_harmless(host: &Host) -> bool {
    let only_adds = {
        let memory = locked(host.memory);
        memory.disks.iter().all(|(path, facts)| !facts.removes && memory.versions.contains_key(path))
    };
    only_adds && host.service.runs_present_files()
}
