//! Reads and writes the files in the state directory, except the node's identity (`identity`) and
//! the events (`events`).
//!
//! ```text
//! cluster.json       the newest cluster document, and what this node has voted about the next one
//! settings.json      the newest version of the cluster settings that fits this node
//! peers.json         last known addresses of the members, to find the cluster again after a restart
//! generation         a number that rises with each start of this node
//! lease              the longest lease that this node may have granted, in microseconds (rule V0)
//! standby            exists while an operator keeps the node from owning VIPs
//! left               exists from when the node begins to leave the cluster: it must not start again
//! ```

use super::identity::StoreError;
use super::identity::store::{StateDir, read_private};
use crate::engine::consensus::Votes;
use haclusterd_proto::NodeId;
use haclusterd_proto::control::SettingsVersion;
use haclusterd_proto::document::{Document, ProvenDocument, Stamp};
use haclusterd_proto::settings::Settings;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

const CLUSTER: &str = "cluster.json";
const SETTINGS: &str = "settings.json";
const HISTORY: &str = "history.json";
const PEERS: &str = "peers.json";
const GENERATION: &str = "generation";
const LEFT: &str = "left";
const STANDBY: &str = "standby";
const LEASE: &str = "lease";
const IDENTITY: &str = "identity.pem";

/// Why a file of the state directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(
        "{}: {what}; restore the file from a backup, or remove this node from the cluster and join it again with a new \
         --state-dir",
        path.display()
    )]
    DamagedDocument { path: PathBuf, what: String },
    #[error(
        "this node has left its cluster ({} exists): to join again, first move the state directory away",
        .0.display()
    )]
    Left(PathBuf),
}

/// Fails if this node has left its cluster or was stopped while leaving: it has promised never to vote again (S7).
pub fn refuse_left(dir: &Path) -> Result<(), StateError> {
    let path = dir.join(LEFT);
    if path.symlink_metadata().is_ok() { Err(StateError::Left(path)) } else { Ok(()) }
}

/// Records that this node is leaving its cluster, so that it cannot start again.
pub fn mark_left(dir: &Path) -> Result<(), StateError> {
    Ok(StateDir::lock(dir)?.replace(LEFT, b"this node has left its cluster\n")?)
}

/// Whether an operator has put this node in standby.
#[must_use]
pub fn stands_by(dir: &Path) -> bool {
    dir.join(STANDBY).symlink_metadata().is_ok()
}

/// Stores whether this node is in standby.
pub fn store_standby(dir: &Path, on: bool) -> Result<(), StateError> {
    let state = StateDir::lock(dir)?;
    match on {
        true => Ok(state.replace(STANDBY, b"to end standby: haclusterd unstandby\n")?),
        false => {
            state.remove(STANDBY);
            Ok(())
        }
    }
}

/// Deletes the node's identity and all that it has stored about the cluster, so that it can join again.
pub fn retire(dir: &Path) -> Result<(), StateError> {
    let state = StateDir::lock(dir)?;
    // `left` is deleted last: if the daemon crashes before, the node still refuses to start.
    [IDENTITY, CLUSTER, SETTINGS, HISTORY, PEERS, GENERATION, LEASE, STANDBY, LEFT]
        .iter()
        .for_each(|name| state.remove(name));
    Ok(())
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
    pub fn new(newest: ProvenDocument, state_id: u64) -> StoredCluster {
        StoredCluster { newest, votes: Votes { state_id, promised: Default::default(), accepted: None } }
    }
}

/// Loads the cluster document.
///
/// # Errors
/// If the file is missing, damaged, or cannot be read.
pub fn load_cluster(dir: &Path) -> Result<StoredCluster, StateError> {
    let path = dir.join(CLUSTER);
    let damaged = |what: String| StateError::DamagedDocument { path: path.clone(), what };
    let bytes = read_private(&path)?.ok_or_else(|| damaged("the file is missing".into()))?;
    let stored: StoredCluster = serde_json::from_slice(&bytes).map_err(|error| damaged(error.to_string()))?;
    match stored.newest.document.is_sound() {
        true => Ok(stored),
        false => Err(damaged("the document contradicts itself".into())),
    }
}

/// Stores the cluster document in a state directory that the caller has locked.
pub fn keep_cluster(state: &StateDir, cluster: &StoredCluster) -> Result<(), StateError> {
    Ok(state.replace(CLUSTER, &json(cluster))?)
}

/// Stores the cluster document in the state directory `dir`.
pub fn store_cluster(dir: &Path, cluster: &StoredCluster) -> Result<(), StateError> {
    keep_cluster(&StateDir::lock(dir)?, cluster)
}

/// Returns the cluster settings that this node uses. `None`: there are none, so the node uses only its own file.
#[must_use]
pub fn load_settings(dir: &Path) -> Option<Settings> {
    let last_used = read_private(&dir.join(SETTINGS)).ok().flatten();
    let last_used = last_used.and_then(|bytes| serde_json::from_slice(&bytes).ok());
    // A node that has just joined has used none yet.
    let settings = last_used.or_else(|| Some(load_cluster(dir).ok()?.newest.document.settings))?;
    Some(settings).filter(|settings: &Settings| settings.version > 0)
}

/// Stores the cluster settings that this node uses from now on.
pub fn store_settings(dir: &Path, settings: &Settings) -> Result<(), StateError> {
    Ok(StateDir::lock(dir)?.replace(SETTINGS, &json(settings))?)
}

/// Returns the last versions of the cluster settings, each with the version of the cluster document in which this node first saw it.
#[must_use]
pub fn load_history(dir: &Path) -> Vec<(Stamp, SettingsVersion)> {
    let bytes = read_private(&dir.join(HISTORY)).ok().flatten().unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

/// Stores what [`load_history`] returns.
pub fn store_history(dir: &Path, history: &[(Stamp, SettingsVersion)]) -> Result<(), StateError> {
    Ok(StateDir::lock(dir)?.replace(HISTORY, &json(&history))?)
}

/// Returns the last known addresses of the members, or an empty list if the file is missing or damaged.
#[must_use]
pub fn load_peers(dir: &Path) -> Vec<(NodeId, SocketAddr)> {
    let bytes = read_private(&dir.join(PEERS)).ok().flatten().unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

/// Stores the members' addresses.
pub fn store_peers(dir: &Path, peers: &[(NodeId, SocketAddr)]) -> Result<(), StateError> {
    Ok(StateDir::lock(dir)?.replace(PEERS, &json(&peers))?)
}

/// The number of this node's last start, as far as it remembers. 0: it remembers none.
#[must_use]
pub fn last_generation(dir: &Path) -> u64 {
    let bytes = read_private(&dir.join(GENERATION)).ok().flatten().unwrap_or_default();
    String::from_utf8_lossy(&bytes).trim().parse().unwrap_or(0)
}

/// Returns a number for this start that is greater than that of any earlier start, even if the clock was set back. Other nodes
/// ignore records with a smaller number, because they are outdated. `wall`: seconds since 1970.
pub fn next_generation(dir: &Path, wall: u64) -> Result<u64, StateError> {
    let state = StateDir::lock(dir)?;
    let next = wall.max(last_generation(dir).saturating_add(1));
    state.replace(GENERATION, format!("{next}\n").as_bytes())?;
    Ok(next)
}

/// Returns the longest lease that this node may have granted before this start. Stores `lease`, the one of this start, if it is
/// longer, so that the next start knows the longest one even if this start fails.
pub fn begin_lease(dir: &Path, lease: Duration) -> Result<Duration, StateError> {
    let earlier = read_private(&dir.join(LEASE))?.unwrap_or_default();
    let earlier =
        String::from_utf8_lossy(&earlier).trim().parse().map_or(Duration::ZERO, Duration::from_micros);
    // Most restarts do not change the lease, and must also work if the disk is full.
    if earlier < lease {
        store_lease(dir, lease)?;
    }
    Ok(earlier)
}

/// Stores a shorter lease. Call this when all longer grants have ended.
pub fn store_lease(dir: &Path, lease: Duration) -> Result<(), StateError> {
    Ok(StateDir::lock(dir)?.replace(LEASE, format!("{}\n", lease.as_micros()).as_bytes())?)
}

fn json(value: &impl serde::Serialize) -> Vec<u8> {
    // Only fails for maps whose keys are not strings, and there are none.
    serde_json::to_vec(value).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::identity::Identity;
    use haclusterd_proto::document::Member;
    use haclusterd_proto::{ClusterId, Role};

    #[test]
    fn stored_files_are_read_back() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        assert!(load_cluster(&path).unwrap_err().to_string().contains("cluster.json: the file is missing"));
        let key = Identity::generate().unwrap().public_key().clone();
        let member = Member { key, name: "lb1".into(), role: Role::Member, state_id: 7 };
        let document = Document::first(ClusterId([2; 16]), member);
        let cluster = StoredCluster::new(ProvenDocument::first(document), 7);
        store_cluster(&path, &cluster).unwrap();
        assert_eq!(load_cluster(&path).unwrap(), cluster);
        let peers = vec![(NodeId([1; 16]), "10.0.0.1:7946".parse().unwrap())];
        store_peers(&path, &peers).unwrap();
        assert_eq!(load_peers(&path), peers);
    }

    #[test]
    fn generation_rises_even_if_the_clock_is_set_back() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        let all: Vec<u64> = [100, 50, 50, 200].map(|wall| next_generation(&path, wall).unwrap()).into();
        assert_eq!(all, [100, 101, 102, 200]);
    }

    #[test]
    fn restart_remembers_the_longest_granted_lease() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        let ms = Duration::from_millis;
        let start = |lease| begin_lease(&path, ms(lease)).unwrap().as_millis();
        assert_eq!([start(2000), start(500), start(500)], [0, 2000, 2000]);
        store_lease(&path, ms(500)).unwrap();
        assert_eq!(start(500), 500);
    }

    #[test]
    fn node_that_left_must_rejoin_before_starting() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        mark_left(&path).unwrap();
        assert!(refuse_left(&path).is_err());
        retire(&path).unwrap();
        assert!(refuse_left(&path).is_ok());
    }
}
