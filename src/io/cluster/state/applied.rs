//! `applied.json`: what a node's file has said when it was last applied. The next edit is compared with that.

use super::format::{self, json};
use super::{APPLIED, GENERATION, OWN_MARK, StateError, side_files};
use crate::config::settings::edit::Shared;
use crate::io::cluster::identity::store::{StateDir, read_private};
use haclusterd_proto::VipId;
use serde::{Deserialize, Serialize};
use std::path::Path;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applied {
    /// The shared keys of the file, in TOML.
    pub shared: String,
    /// The VIPs for which the file only sets keys of this host.
    #[serde(rename = "borrowed")]
    pub only_for_host: Vec<VipId>,
    /// The cluster settings have changed since the file was edited. They may have undone that edit, so no start proposes it.
    #[serde(default)]
    pub is_overtaken: bool,
    /// The cluster settings that an earlier release has used, if it has read them differently. Otherwise empty.
    pub inherited: String,
}

impl Applied {
    /// The record after this file was applied.
    #[must_use]
    pub(crate) fn after(&self, file: &str) -> Applied {
        Applied {
            shared: Shared::extract(file),
            only_for_host: Shared::only_for_host(file),
            is_overtaken: false,
            inherited: self.inherited.clone(),
        }
    }
}

/// `None`: there is no such record, or it is out of date, because an earlier release has run since.
#[must_use]
pub fn load(dir: &Path) -> Option<Applied> {
    format::load(&dir.join(APPLIED)).ok().flatten().filter(|_| !has_earlier_release_run(dir))
}

/// Whether the last start was one of a release that does not keep this record.
#[must_use]
pub(crate) fn has_earlier_release_run(dir: &Path) -> bool {
    let last_start = read_private(&dir.join(GENERATION)).ok().flatten();
    last_start.is_some_and(|number| !number.starts_with(OWN_MARK.as_bytes()))
}

/// Replaces the record, unless the node has left its cluster in the meantime.
pub fn store(dir: &Path, applied: &Applied) -> Result<(), StateError> {
    super::lock_unless_retired(dir)?
        .map_or(Ok(()), |state| side_files::replace(&state, APPLIED, &json(applied)))
}

/// Like [`store`], for a record that is out of date: if the write fails, none is left.
pub(crate) fn renew(dir: &Path, applied: &Applied) -> Result<(), StateError> {
    store(dir, applied).inspect_err(|_| drop(StateDir::lock(dir).map(|state| state.remove(APPLIED))))
}
