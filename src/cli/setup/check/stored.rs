//! A daemon uses new cluster settings first, and stores them in the background. `check` must not judge the ones before.

use crate::cli::ask::POLL_INTERVAL;
use crate::config::settings::level;
use crate::io::cluster::identity::Identity;
use crate::io::cluster::state::{self, StateError, side_files};
use haclusterd_proto::control::{Cluster, Snapshot};
use std::path::Path;
use std::time::{Duration, Instant};

/// The daemon writes several files with two syncs each, and a sync can take a second on a busy disk.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Waits until the state directory has the settings that its daemon uses. Returns a warning if that takes too long.
pub(super) fn wait_for_settings(snapshot: &Snapshot, dir: &Path) -> Option<String> {
    let version = snapshot.cluster.settings_version;
    let node = Identity::load(dir).ok()?.node;
    let is_own = snapshot.members.iter().any(|member| member.is_self && member.id == node);
    if version == 0 || !is_own {
        return None;
    }

    let began = Instant::now();
    while is_behind(dir, &snapshot.cluster) {
        if began.elapsed() >= TIMEOUT {
            return Some(format!(
                "the daemon has not stored version {version} of the cluster settings within {} s, so an earlier one \
                 is checked; see whether the disk of {} is full or slow",
                TIMEOUT.as_secs(),
                dir.display()
            ));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    None
}

fn is_behind(dir: &Path, used: &Cluster) -> bool {
    match side_files::unreadable(dir).and_then(|_| state::load_cluster(dir)) {
        Ok(stored) => {
            let last_used = state::load_settings(dir).map_or(0, |settings| settings.version);
            last_used.min(stored.newest.document.settings.version) < used.settings_version
        }
        // Before a rollback, `settings undo` lowers the level.
        Err(StateError::LaterRelease { .. }) => used.level <= level::own(),
        Err(_) => false,
    }
}
