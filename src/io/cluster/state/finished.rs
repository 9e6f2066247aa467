//! `finished.json`: `haclusterd migrate --finish` stores it in the member's directory. The next start moves that directory's
//! files to the usual state directory. There, it lets a daemon that is started with a keepalived.conf run the haclusterd.toml.

use super::format::{self, json};
use super::{FINISHED, StateError, exists, files, is_unused};
use crate::config::{Config, Vrrp};
use crate::io::cluster::identity::store::StateDir;
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::{Path, PathBuf};

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Finished {
    config: PathBuf,
    /// What the host has run before, as a haclusterd.toml.
    before: String,
}

impl Finished {
    #[must_use]
    pub(crate) fn new(config: PathBuf, before: String) -> Finished {
        Finished { config, before }
    }

    #[must_use]
    pub(crate) fn load(dir: &Path) -> Option<Finished> {
        format::load(&dir.join(FINISHED)).ok()?
    }

    pub(crate) fn store(&self, dir: &Path) -> Result<(), StateError> {
        Ok(StateDir::lock(dir)?.replace(FINISHED, &json(self))?)
    }

    /// The path of the haclusterd.toml.
    #[must_use]
    pub(crate) fn config(&self) -> &Path {
        &self.config
    }

    /// The virtual routers that have become VIPs.
    #[must_use]
    pub(crate) fn former_routers(&self) -> Vec<Vrrp> {
        let routers = Config::parse(&self.before, &self.config).map(|config| config.routers);
        routers.into_iter().flatten().filter(|router| router.part_of.is_some()).collect()
    }
}

/// Moves the member's files if it has finished. After a crash, the next call completes that.
pub(crate) fn adopt(member_dir: &Path, state_dir: &Path) -> std::io::Result<()> {
    // A repeated command can store the file again after the move, where `haclusterd reset` does not find it.
    if exists(member_dir, FINISHED) && !(is_unused(member_dir) && is_unused(state_dir)) {
        let mut all = files(member_dir);
        all.sort_by_key(|file| file.ends_with(FINISHED));
        for file in all {
            fs::rename(&file, state_dir.join(file.file_name().unwrap_or_default()))?;
        }
    }

    if exists(state_dir, FINISHED) {
        let _ = fs::remove_dir_all(member_dir);
    }
    Ok(())
}
