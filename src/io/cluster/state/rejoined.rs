//! `rejoined/`: a forgotten node joins into this directory while its daemon runs. The next start becomes that new node.

use super::{CLUSTER, IDENTITY, MOVES, NEXT_IDENTITY, StateError, exists};
use crate::io::cluster::identity::store::{StateDir, read_private};
use std::path::{Path, PathBuf};

#[must_use]
pub(crate) fn directory(state_dir: &Path) -> PathBuf {
    state_dir.join("rejoined")
}

/// Replaces the key and the cluster document if the node has joined again. After a crash, the next call completes that.
pub(crate) fn adopt(state_dir: &Path) -> Result<(), StateError> {
    let new = directory(state_dir);
    if !exists(&new, IDENTITY) {
        return Ok(());
    }

    let state = StateDir::lock(state_dir)?;
    state.remove(NEXT_IDENTITY);
    state.remove(MOVES);
    for name in [CLUSTER, IDENTITY] {
        if let Some(bytes) = read_private(&new.join(name))? {
            state.replace(name, &bytes)?;
        }
    }

    let _ = std::fs::remove_dir_all(new);
    Ok(())
}
