//! `copies.json`: which values of the node's file are copies of the cluster settings.

use super::format::{self, json};
use super::{APPLIED, COPIES, GENERATION, StateError, applied, exists, side_files};
use crate::config::{Copies, Release};
use std::path::Path;

/// Without a record, the result makes the first reading keep what an earlier release had in force.
#[must_use]
pub fn load(dir: &Path) -> Copies {
    stored(dir).or_else(|| earlier_release(dir).map(Copies::after)).unwrap_or_default()
}

/// Replaces the record, unless it is the same, or the node has left its cluster in the meantime.
pub fn store(dir: &Path, copies: &Copies) -> Result<(), StateError> {
    if stored(dir).as_ref() == Some(copies) {
        return Ok(());
    }
    super::lock_unless_retired(dir)?
        .map_or(Ok(()), |state| side_files::replace(&state, COPIES, &json(copies)))
}

/// Records that a daemon with level 3 uses the directory. That release leaves no sign of itself, until a shared key of the
/// file changes.
pub fn note_level_3(dir: &Path) -> Result<(), StateError> {
    match applied::load(dir) {
        Some(record) if earlier_release(dir) == Some(Release::Level2) => applied::store(dir, &record),
        _ => Ok(()),
    }
}

fn stored(dir: &Path) -> Option<Copies> {
    format::load(&dir.join(COPIES)).ok().flatten()
}

/// `None`: no daemon has run.
fn earlier_release(dir: &Path) -> Option<Release> {
    if !exists(dir, GENERATION) {
        return None;
    }

    let record: Option<serde_json::Value> = format::load(&dir.join(APPLIED)).ok().flatten();
    let is_of_level_2 = record.is_some_and(|record| record.get("is_overtaken").is_none());
    Some(if is_of_level_2 || applied::has_earlier_release_run(dir) {
        Release::Level2
    } else {
        Release::Level3
    })
}
