//! Reads and writes the files in the state directory, except the node's identity (`identity`) and
//! the events (`events`).
//!
//! ```text
//! cluster.json       the newest cluster document, and what this node has voted about the next one
//! settings.json      the newest version of the cluster settings that fits this node
//! applied.json       the shared keys of the node's file when it was last applied
//! copies.json        the values of the node's file that are copies of the cluster settings
//! history.json       the last versions of the cluster settings
//! unchanged          a digest of the last cluster settings that a command on this node has left as they were
//! removals.json      the versions of the cluster document that have removed nodes
//! peers.json         last known addresses of the members, to find the cluster again after a restart
//! tokens.json        join tokens that wait for the daemon
//! hooks.json         which hooks must still run
//! owners.json        the last changes of the VIPs' owners
//! outages.json       the last outages of the VIPs
//! alerts.json        the last alert that each receiver has got
//! generation         a number that rises with each start of this node
//! term               the term at which the next start begins (I2), and the number of the start that has stored it
//! lease              the longest lease that this node may have granted, in microseconds (rule V0)
//! standby            exists while an operator keeps the node from owning VIPs
//! moves.json         the VIPs that operators have moved to this node
//! promise.json       the host that may create this one's cluster (rule N2)
//! address.json       how the node has found its address, which it then follows
//! finished.json      exists after `haclusterd migrate --finish`
//! rejoined/          the key and the document of a forgotten node that has joined again
//! left               exists from when the node begins to leave the cluster: it must not start again
//! ```
//! The last release must be able to read these files after a rollback. `cluster.json` and `settings.json` name their level.
//! The other files may only get fields whose loss does no harm.

pub(crate) mod address;
pub mod applied;
mod ca_files;
pub(crate) mod copies;
pub(crate) mod finished;
mod format;
pub(crate) mod inherited;
pub(crate) mod migration;
pub(crate) mod moves;
pub(crate) mod ports;
pub(crate) mod rejoined;
pub(crate) mod removals;
pub(crate) mod side_files;
pub(crate) mod sites;
pub(crate) mod tokens;

pub(crate) use format::load;
pub(crate) use format::set_aside;

use super::identity::store::{StateDir, read_private};
use super::identity::{JOIN_FILE as JOIN_IDENTITY, NEXT_FILE as NEXT_IDENTITY, StoreError};
use crate::config::settings::level;
use crate::engine::alerts::Told;
use crate::engine::consensus::Votes;
use crate::engine::hooks::StateChange;
use crate::engine::terms::StoredTerm;
use crate::engine::time::MAX_LEASE;
use crate::io::api::events;
use crate::io::api::history::Note;
use crate::release::VERSION;
use format::json;
use haclusterd_proto::control::SettingsVersion;
use haclusterd_proto::document::{Document, ProvenDocument, Stamp};
use haclusterd_proto::history::OwnerChange;
use haclusterd_proto::settings::Settings;
use haclusterd_proto::{NodeId, Term};
use migration::Migration;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Ending of a file that was set aside because it cannot be read.
pub(crate) const UNREADABLE: &str = "unreadable";
const CLUSTER: &str = "cluster.json";
const SETTINGS: &str = "settings.json";
const APPLIED: &str = "applied.json";
const COPIES: &str = "copies.json";
const HISTORY: &str = "history.json";
const UNCHANGED: &str = "unchanged";
const REMOVALS: &str = "removals.json";
const PEERS: &str = "peers.json";
const TOKENS: &str = "tokens.json";
pub(in crate::io) const HOOKS: &str = "hooks.json";
const OUTAGES: &str = "outages.json";
const OWNERS: &str = "owners.json";
const ALERTS: &str = "alerts.json";
const GENERATION: &str = "generation";
/// Begins the number in that file. Earlier releases read it as a sign, and write none. That shows that they have run.
const OWN_MARK: &str = "+";
/// What the number is written with. Releases before 0.3.0, which record no copies, do not write both characters.
const GENERATION_PREFIX: &str = "+0";
const TERM: &str = "term";
const LEFT: &str = "left";
const STANDBY: &str = "standby";
const MOVES: &str = "moves.json";
const PORTS: &str = "ports.json";
const SITES: &str = "sites.json";
const PROMISE: &str = "promise.json";
const ADDRESS: &str = "address.json";
const FINISHED: &str = "finished.json";
const LEASE: &str = "lease";
const IDENTITY: &str = "identity.pem";

/// Versions of the cluster settings, each with the version of the cluster document in which this node first saw it.
type History = Vec<(Stamp, SettingsVersion)>;
/// By labels such as `hook chat`.
type Alerts = BTreeMap<String, Told>;
type Peers = Vec<(NodeId, SocketAddr)>;

/// The last state change of a VIP that a hook was run for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::io) struct HookRecord {
    pub hook: String,
    pub changed: StateChange,
    /// The hook has not succeeded yet, as far as is known. After a restart, it runs again for the state at that time.
    pub owed: bool,
    /// The VIP's addresses at that time. Empty if an earlier release has written the record.
    #[serde(default)]
    pub addresses: Vec<String>,
}

/// Why a file of the state directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("{} cannot be read: {what}", path.display())]
    Unreadable { path: PathBuf, what: String },
    #[error(
        "{}: {what}; if a later release has written the file, install that one again; otherwise restore the file from a \
         backup, or remove this node from the cluster, run `haclusterd reset`, and join again",
        path.display()
    )]
    DamagedDocument { path: PathBuf, what: String },
    #[error(
        "{}: {needs}, but this is haclusterd {VERSION} with level {}; install that release again; to roll back, first \
         take the change back there with `haclusterd settings undo`",
        path.display(), level::own()
    )]
    LaterRelease { path: PathBuf, needs: String },
    #[error(
        "{} is missing, so this node of haclusterd 0.1.0 has never run in its cluster; start it once with that release \
         before the cluster is upgraded, or run `haclusterd reset` and join again",
        .0.display()
    )]
    NeverRan(PathBuf),
    #[error(
        "{}: {what}; restore the file from a backup; if another node has the cluster settings, you can move the file away \
         instead",
        path.display()
    )]
    DamagedOldSettings { path: PathBuf, what: String },
    #[error(
        "this node has left its cluster ({} exists): to join again, first run `haclusterd reset`",
        .0.display()
    )]
    Left(PathBuf),
}

impl StateError {
    /// The same error for a file without which the node cannot start.
    fn with_remedy(self) -> StateError {
        match self {
            StateError::Unreadable { path, what } => StateError::DamagedDocument { path, what },
            other => other,
        }
    }
}

fn exists(dir: &Path, name: &str) -> bool {
    dir.join(name).symlink_metadata().is_ok()
}

/// Returns true if the directory has no file of a node: it has neither created nor joined a cluster.
#[must_use]
pub(crate) fn is_unused(dir: &Path) -> bool {
    [IDENTITY, CLUSTER, LEFT].iter().all(|name| !exists(dir, name))
}

/// Fails if this node has left its cluster or was stopped while leaving: it has promised never to vote again (S7).
pub(crate) fn refuse_left(dir: &Path) -> Result<(), StateError> {
    if exists(dir, LEFT) { Err(StateError::Left(dir.join(LEFT))) } else { Ok(()) }
}

/// Records that this node is leaving its cluster, so that it cannot start again.
pub(crate) fn mark_left(dir: &Path) -> Result<(), StateError> {
    Ok(StateDir::lock(dir)?.replace(LEFT, b"this node has left its cluster\n")?)
}

/// Whether an operator has put this node in standby.
#[must_use]
pub(crate) fn stands_by(dir: &Path) -> bool {
    exists(dir, STANDBY)
}

/// Stores whether this node is in standby.
pub(crate) fn store_standby(dir: &Path, on: bool) -> Result<(), StateError> {
    let state = StateDir::lock(dir)?;
    if on {
        state.replace(STANDBY, b"to end standby: haclusterd unstandby\n")?;
    } else {
        state.remove(STANDBY);
    }
    Ok(())
}

/// Deletes the node's identity and all that it has stored about the cluster, so that it can join again.
pub(crate) fn retire(dir: &Path) -> Result<(), StateError> {
    let state = StateDir::lock(dir)?;
    // `left` is deleted last: if the daemon crashes before, the node still refuses to start.
    for name in files_of_member() {
        state.remove(name);
    }
    Ok(())
}

fn files_of_member() -> impl Iterator<Item = &'static str> {
    let names = [
        IDENTITY,
        NEXT_IDENTITY,
        JOIN_IDENTITY,
        CLUSTER,
        SETTINGS,
        APPLIED,
        COPIES,
        HISTORY,
        UNCHANGED,
        REMOVALS,
        PEERS,
        TOKENS,
        GENERATION,
        TERM,
        LEASE,
        STANDBY,
        MOVES,
        PORTS,
        SITES,
        PROMISE,
        ADDRESS,
        OWNERS,
        OUTAGES,
        ALERTS,
    ];
    names.into_iter().chain(migration::FILES).chain([LEFT])
}

/// The paths of all files that a node has written to the directory, the identity first.
#[must_use]
pub(crate) fn files(dir: &Path) -> Vec<PathBuf> {
    let names = files_of_member().chain([HOOKS, FINISHED, events::CURRENT_FILE, events::OLDER_FILE]);
    names.filter(|name| exists(dir, name)).map(|name| dir.join(name)).collect()
}

/// What a node stores about its cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredCluster {
    pub newest: ProvenDocument,
    pub votes: Votes<Document>,
}

impl StoredCluster {
    /// A document on whose successor this node has not voted yet.
    #[must_use]
    pub(crate) fn new(newest: ProvenDocument, state_id: u64) -> StoredCluster {
        StoredCluster { newest, votes: Votes { state_id, promised: Default::default(), accepted: None } }
    }
}

/// Loads the cluster document. For a directory of 0.1.0, it returns the draft that the next start will store.
///
/// # Errors
/// If the file is missing, damaged, of a later release, or cannot be read.
pub fn load_cluster(dir: &Path) -> Result<StoredCluster, StateError> {
    let path = dir.join(CLUSTER);
    let load = || {
        if let Some(Migration { draft: Some(draft), .. }) = Migration::find(dir)? {
            return Ok(draft);
        }
        match format::load_whole::<StoredCluster>(&path)? {
            Some(stored) if stored.newest.document.is_sound() => Ok(stored),
            Some(_) => Err(format::unreadable(&path, "the document contradicts itself")),
            None => Err(format::unreadable(&path, "the file is missing")),
        }
    };
    load().map_err(StateError::with_remedy)
}

/// Stores the cluster document in a state directory that the caller has locked.
pub(crate) fn keep_cluster(state: &StateDir, cluster: &StoredCluster) -> Result<(), StateError> {
    let accepted = cluster.votes.accepted.iter().map(|(_, document)| document);
    let need = accepted.chain([&cluster.newest.document]).map(level::of_document).max();
    Ok(state.replace(CLUSTER, &format::encode(cluster, &need.unwrap_or_default()))?)
}

/// Stores the cluster document in the state directory `dir`, unless the node has left its cluster in the meantime.
pub fn update_cluster(dir: &Path, cluster: &StoredCluster) -> Result<(), StateError> {
    lock_unless_retired(dir)?.map_or(Ok(()), |state| keep_cluster(&state, cluster))
}

/// Returns the cluster settings that this node uses. `None`: there are none, so the node uses only its own file.
#[must_use]
pub(crate) fn load_settings(dir: &Path) -> Option<Settings> {
    let is_replaced = matches!(Migration::find(dir), Ok(Some(Migration { draft: Some(_), .. })));
    let last_used = if is_replaced {
        None
    } else {
        format::load(&dir.join(migration::settings_file(dir))).ok().flatten()
    };
    // A node that has just joined has used none yet.
    let settings = last_used.or_else(|| Some(load_cluster(dir).ok()?.newest.document.settings))?;
    Some(settings).filter(|settings: &Settings| settings.version > 0)
}

/// Stores the cluster settings that this node uses from now on.
pub(crate) fn store_settings(dir: &Path, settings: &Settings) -> Result<(), StateError> {
    let bytes = format::encode(settings, &level::of_settings(&settings.text));
    side_files::replace(&StateDir::lock(dir)?, migration::settings_file(dir), &bytes)
}

/// Returns the last versions of the cluster settings, each with the version of the cluster document in which this node first saw it.
#[must_use]
pub(crate) fn load_history(dir: &Path) -> History {
    format::load(&dir.join(HISTORY)).ok().flatten().unwrap_or_default()
}

/// Stores what [`load_history`] returns.
pub(crate) fn store_history(dir: &Path, history: &[(Stamp, SettingsVersion)]) -> Result<(), StateError> {
    side_files::replace(&StateDir::lock(dir)?, HISTORY, &json(&history))
}

/// Returns the digest of the last cluster settings that a command on this node has left as they were.
#[must_use]
pub(crate) fn load_unchanged(dir: &Path) -> Option<u64> {
    read_number(&dir.join(UNCHANGED)).ok()
}

/// Stores what [`load_unchanged`] returns.
pub(crate) fn store_unchanged(dir: &Path, digest: u64) -> Result<(), StateError> {
    side_files::replace(&StateDir::lock(dir)?, UNCHANGED, format!("{digest}\n").as_bytes())
}

/// Returns the history of owners, or an empty list if the file is missing or damaged.
#[must_use]
pub(crate) fn load_owners(dir: &Path) -> Vec<OwnerChange> {
    format::load(&dir.join(OWNERS)).ok().flatten().unwrap_or_default()
}

/// Stores what [`load_owners`] returns.
pub(crate) fn store_owners(dir: &Path, changes: &[OwnerChange]) -> Result<(), StateError> {
    side_files::replace(&StateDir::lock(dir)?, OWNERS, &json(&changes))
}

#[must_use]
pub(crate) fn load_outages(dir: &Path) -> Vec<Note> {
    format::load(&dir.join(OUTAGES)).ok().flatten().unwrap_or_default()
}

/// # Errors
/// If the file cannot be written.
pub(crate) fn store_outages(dir: &Path, notes: &[Note]) -> Result<(), StateError> {
    side_files::replace(&StateDir::lock(dir)?, OUTAGES, &json(&notes))
}

/// Returns the last alert of each receiver, or nothing if the file is missing or damaged.
#[must_use]
pub(crate) fn load_alerts(dir: &Path) -> Alerts {
    format::load(&dir.join(ALERTS)).ok().flatten().unwrap_or_default()
}

/// Stores what [`load_alerts`] returns.
pub(crate) fn store_alerts(dir: &Path, alerts: &Alerts) -> Result<(), StateError> {
    side_files::replace(&StateDir::lock(dir)?, ALERTS, &json(alerts))
}

/// Returns the last known addresses of the members, or an empty list if the file is missing or damaged.
#[must_use]
pub(crate) fn load_peers(dir: &Path) -> Peers {
    format::load(&dir.join(PEERS)).ok().flatten().unwrap_or_default()
}

/// Stores the members' addresses.
pub(crate) fn store_peers(dir: &Path, peers: &[(NodeId, SocketAddr)]) -> Result<(), StateError> {
    side_files::replace(&StateDir::lock(dir)?, PEERS, &json(&peers))
}

/// The host that may create this one's cluster.
pub(crate) fn load_promise(dir: &Path) -> Result<Option<SocketAddr>, StateError> {
    Ok(format::load(&dir.join(PROMISE))?.flatten())
}

/// Stores what [`load_promise`] returns.
pub(crate) fn store_promise(dir: &Path, creator: Option<SocketAddr>) -> Result<(), StateError> {
    Ok(StateDir::lock(dir)?.replace(PROMISE, &json(&creator))?)
}

/// Reads a file with one number. 0: the file does not exist.
fn read_number(path: &Path) -> Result<u64, StateError> {
    let Some(bytes) = read_private(path)? else { return Ok(0) };
    String::from_utf8_lossy(&bytes).trim().parse().map_err(|_| format::unreadable(path, "expected a number"))
}

/// The number of this node's last start, as far as it remembers. 0: it remembers none.
#[must_use]
pub(crate) fn last_generation(dir: &Path) -> u64 {
    read_number(&dir.join(GENERATION)).unwrap_or(0)
}

/// Returns a number for this start that is greater than that of any earlier start, even if the clock was set back. Other nodes
/// ignore records with a smaller number, because they are outdated. `wall`: seconds since 1970.
pub(crate) fn next_generation(dir: &Path, wall: u64) -> Result<u64, StateError> {
    let state = StateDir::lock(dir)?;
    let next = wall.max(last_generation(dir).saturating_add(1));
    let (text, path) = (format!("{GENERATION_PREFIX}{next}\n"), dir.join(GENERATION));
    // A full disk has no room for a new file. If the number were lost, the next start would look like a restore from a backup.
    let overwrite = || {
        let mut file = std::fs::OpenOptions::new()
            .write(true)
            .open(&path)
            .ok()
            .filter(|_| read_number(&path).is_ok())?;
        file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).ok()
    };
    side_files::replace(&state, GENERATION, text.as_bytes()).or_else(|error| overwrite().ok_or(error))?;
    Ok(next)
}

fn read_term(dir: &Path) -> Result<Option<StoredTerm>, StateError> {
    let path = dir.join(TERM);
    let Some(bytes) = read_private(&path)? else { return Ok(None) };
    let text = String::from_utf8_lossy(&bytes);
    match text.split_whitespace().map(str::parse).collect::<Vec<_>>()[..] {
        [Ok(ceiling), Ok(generation)] if Term(ceiling) < Term::MAX => {
            Ok(Some(StoredTerm { ceiling: Term(ceiling), generation }))
        }
        _ => Err(format::unreadable(&path, "expected a term and a number")),
    }
}

/// What [`store_term`] has stored. `None`: nothing, or it cannot be read.
#[must_use]
pub(crate) fn load_term(dir: &Path) -> Option<StoredTerm> {
    read_term(dir).ok().flatten()
}

/// Stores the term at which the next start begins. Also stores the number of this start, if
/// that has failed before.
pub(crate) fn store_term(dir: &Path, term: StoredTerm) -> Result<(), StateError> {
    let Some(state) = lock_unless_retired(dir)? else { return Ok(()) };
    let StoredTerm { ceiling, generation } = term;
    if last_generation(dir) < generation {
        side_files::replace(&state, GENERATION, format!("{GENERATION_PREFIX}{generation}\n").as_bytes())?;
    }
    side_files::replace(&state, TERM, format!("{} {generation}\n", ceiling.0).as_bytes())
}

/// Locks the directory for a write that the daemon has begun earlier. `None`: the node has left its cluster since then.
fn lock_unless_retired(dir: &Path) -> Result<Option<StateDir>, StateError> {
    let state = StateDir::lock(dir)?;
    Ok(exists(dir, IDENTITY).then_some(state))
}

fn read_lease(dir: &Path) -> Result<Duration, StateError> {
    let path = dir.join(LEASE);
    let lease = Duration::from_micros(read_number(&path)?);
    if lease > MAX_LEASE {
        return Err(format::unreadable(&path, "no lease is that long"));
    }
    Ok(lease)
}

/// The longest lease that this node may have granted before this start. If the file cannot be read, any lease is possible.
#[must_use]
pub(crate) fn earlier_lease(dir: &Path) -> Duration {
    read_lease(dir).unwrap_or(MAX_LEASE)
}

/// Returns [`earlier_lease`]. Stores `lease`, the one of this start, if it is longer, so that the next start knows the longest
/// one even if this start fails.
pub(crate) fn begin_lease(dir: &Path, lease: Duration) -> Result<Duration, StateError> {
    let earlier = earlier_lease(dir);
    // Most restarts do not change the lease, and must also work if the disk is full.
    if earlier < lease {
        store_lease(dir, lease)?;
    }
    Ok(earlier)
}

/// Stores a shorter lease. Call this when all longer grants have ended.
pub(crate) fn store_lease(dir: &Path, lease: Duration) -> Result<(), StateError> {
    side_files::replace(&StateDir::lock(dir)?, LEASE, format!("{}\n", lease.as_micros()).as_bytes())
}

#[cfg(test)]
mod tests;
