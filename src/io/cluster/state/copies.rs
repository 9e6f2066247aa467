//! `copies.json`: which values of the node's file are copies of the cluster settings.

use super::format::{self, json};
use super::{APPLIED, COPIES, COPIES_MARK, GENERATION, StateError, applied, side_files};
use crate::config::{Copies, Release};
use crate::io::cluster::identity::store::read_private;
use haclusterd_proto::Level;
use serde_json::{Map, Value};
use std::path::Path;

/// The field of `applied.json` that level 3 has added.
const FIELD_OF_LEVEL_3: &str = "is_overtaken";

/// If an earlier release has run last, the result makes the first reading keep what that one had in force.
#[must_use]
pub fn load(dir: &Path) -> Copies {
    earlier_release(dir).map(Copies::after).or_else(|| stored(dir)).unwrap_or_default()
}

/// Replaces the record, unless it is the same, or the node has left its cluster in the meantime.
pub fn store(dir: &Path, copies: &Copies) -> Result<(), StateError> {
    if stored(dir).as_ref() == Some(copies) {
        return Ok(());
    }
    super::lock_unless_retired(dir)?
        .map_or(Ok(()), |state| side_files::replace(&state, COPIES, &json(copies)))
}

/// Records the level of the running daemon for an upgrade. Levels 2 and 3 only differ in `applied.json`, and each keeps the
/// other's until a shared key of the file changes.
pub fn note_running(dir: &Path, level: Level) -> Result<(), StateError> {
    let Some(mut record) = applied_fields(dir) else { return Ok(()) };
    match (level, earlier_release(dir)) {
        (Level(2), Some(Release::Level3)) => record.remove(FIELD_OF_LEVEL_3),
        (Level(3), Some(Release::Level2)) => record.insert(FIELD_OF_LEVEL_3.into(), false.into()),
        _ => return Ok(()),
    };

    super::lock_unless_retired(dir)?
        .map_or(Ok(()), |state| side_files::replace(&state, APPLIED, &json(&record)))
}

fn stored(dir: &Path) -> Option<Copies> {
    format::load(&dir.join(COPIES)).ok().flatten()
}

fn applied_fields(dir: &Path) -> Option<Map<String, Value>> {
    format::load(&dir.join(APPLIED)).ok().flatten()
}

/// `None`: this release has run last, or none has.
fn earlier_release(dir: &Path) -> Option<Release> {
    let last_start = read_private(&dir.join(GENERATION)).ok().flatten()?;
    if last_start.starts_with(COPIES_MARK.as_bytes()) || super::last_generation(dir) == 0 {
        return None;
    }

    let is_of_level_2 = applied_fields(dir).is_some_and(|record| !record.contains_key(FIELD_OF_LEVEL_3));
    Some(if is_of_level_2 || applied::has_earlier_release_run(dir) {
        Release::Level2
    } else {
        Release::Level3
    })
}
