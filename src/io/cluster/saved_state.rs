//! Stores what the next incarnation needs to resume this one's leases, in a small file beside the control socket. It is
//! on a file system that a reboot clears.
//!
//! The file only counts on the same host, since the same boot, and in the same network namespace. A copy on another
//! host is useless. Its content is only used once the previous incarnation has ended: the new one then has the lock of
//! the control socket and the UDP port.

use super::state::{self, StateError};
use crate::engine::restart::SavedState;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The content of the file.
#[derive(Debug, Serialize, Deserialize)]
struct File<T> {
    /// The boot ID of the kernel.
    boot: String,
    /// The inode number of the network namespace.
    network: u64,
    memory: T,
}

/// The path of the file for a daemon with this control socket.
#[must_use]
pub(crate) fn path_for(socket: &Path) -> PathBuf {
    socket.with_extension("memory")
}

/// Reads the state. `None`: there is none that this process can use.
///
/// # Errors
/// If the file cannot be read.
pub(crate) fn load(path: &Path) -> Result<Option<SavedState>, StateError> {
    load_of_this_boot(path)
}

/// Like [`load`], for any content.
pub(in crate::io) fn load_of_this_boot<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, StateError> {
    let file: Option<File<T>> = state::load(path)?;
    let same = |file: &File<T>| {
        boot_and_namespace().is_ok_and(|(boot, network)| file.boot == boot && file.network == network)
    };
    Ok(file.filter(same).map(|file| file.memory))
}

/// Replaces the file. It is not synced, because it is useless after a loss of power.
pub(crate) fn store(path: &Path, state: &SavedState) -> io::Result<()> {
    store_for_this_boot(path, state)
}

/// Like [`store`], for any content.
pub(in crate::io) fn store_for_this_boot(path: &Path, memory: &impl Serialize) -> io::Result<()> {
    let (boot, network) = boot_and_namespace()?;
    write(path, &File { boot, network, memory })
}

/// Replaces a file next to the control socket in one step.
pub(in crate::io) fn write(path: &Path, content: &impl Serialize) -> io::Result<()> {
    let mut new_path = path.as_os_str().to_owned();
    new_path.push("-new");
    let mut to = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&new_path)?;
    to.write_all(&serde_json::to_vec(content).map_err(io::Error::other)?)?;
    fs::rename(&new_path, path)
}

/// The boot ID and the network namespace of this process.
fn boot_and_namespace() -> io::Result<(String, u64)> {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
    Ok((boot.trim().to_owned(), fs::metadata("/proc/self/ns/net")?.ino()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use haclusterd_proto::cluster::VoterSetId;
    use haclusterd_proto::{Incarnation, NodeId, Term, VipId};

    fn example() -> SavedState {
        SavedState {
            incarnation: Incarnation(u128::MAX),
            voters: VoterSetId { version: 3, digest: u64::MAX },
            sessions: vec![(NodeId([3; 16]), 7)],
            held: vec![(VipId(u64::MAX), Term(5))],
        }
    }

    #[test]
    fn stored_state_can_be_loaded() {
        let dir = tempfile::tempdir().unwrap();
        let path = path_for(&dir.path().join("haclusterd.sock"));
        assert_eq!(load(&path).unwrap(), None);
        store(&path, &example()).unwrap();
        assert_eq!(load(&path).unwrap(), Some(example()));
    }

    #[test]
    fn state_of_another_boot_or_network_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x.memory");
        // A JSON value cannot hold larger numbers.
        store(&path, &SavedState { incarnation: Incarnation(1), ..example() }).unwrap();
        let text = fs::read_to_string(&path).unwrap();
        for (key, other) in [("boot", "\"elsewhere\""), ("network", "1")] {
            let mut file: serde_json::Value = serde_json::from_str(&text).unwrap();
            file[key] = serde_json::from_str(other).unwrap();
            fs::write(&path, file.to_string()).unwrap();
            assert_eq!(load(&path).unwrap(), None, "{key}");
        }
        fs::write(&path, "not even a file of ours").unwrap();
        assert!(load(&path).unwrap_err().to_string().contains("x.memory cannot be read"));
    }
}
