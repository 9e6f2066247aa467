//! What this node last knew about its sites. That counts until its nginx runs again, and shows whether it is behind.

use super::{SITES, StateError, format, json, side_files};
use crate::io::cluster::identity::store::StateDir;
use haclusterd_proto::sites::SiteReport;
use std::path::Path;

pub(crate) fn store(dir: &Path, report: &SiteReport) -> Result<(), StateError> {
    let state = StateDir::lock(dir)?;
    if *report == SiteReport::default() {
        state.remove(SITES);
        return Ok(());
    }
    side_files::replace(&state, SITES, &json(report))
}

#[must_use]
pub(crate) fn load(dir: &Path) -> SiteReport {
    format::load(&dir.join(SITES)).ok().flatten().filter(SiteReport::is_sound).unwrap_or_default()
}
