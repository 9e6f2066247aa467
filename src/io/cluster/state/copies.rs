//! `copies.json`: which values of the node's file are copies of the cluster settings.

use super::format::{self, json};
use super::{APPLIED, COPIES, GENERATION, GENERATION_PREFIX, StateError, applied, side_files};
use crate::config::{Copies, Release};
use crate::io::cluster::identity::store::read_private;
use serde_json::{Map, Value};
use std::path::Path;

/// The field of `applied.json` that 0.2.0 has added.
const FIELD_OF_LEVEL_3: &str = "is_overtaken";

/// If an earlier release has run last, the result makes the first reading keep what that one had in force.
#[must_use]
pub(crate) fn load(dir: &Path) -> Copies {
    earlier_release(dir).map(Copies::after).or_else(|| stored(dir)).unwrap_or_default()
}

/// Replaces the record, unless it is the same, or the node has left its cluster in the meantime.
pub(crate) fn store(dir: &Path, copies: &Copies) -> Result<(), StateError> {
    if stored(dir).as_ref() == Some(copies) {
        return Ok(());
    }
    super::lock_unless_retired(dir)?
        .map_or(Ok(()), |state| side_files::replace(&state, COPIES, &json(copies)))
}

fn stored(dir: &Path) -> Option<Copies> {
    format::load(&dir.join(COPIES)).ok().flatten()
}

/// The release that has run last, if it did not record copies. No file names it, so this reads the traces that each one leaves.
fn earlier_release(dir: &Path) -> Option<Release> {
    let last_start = read_private(&dir.join(GENERATION)).ok().flatten()?;
    if last_start.starts_with(GENERATION_PREFIX.as_bytes()) || super::last_generation(dir) == 0 {
        return None;
    }
    if applied::has_earlier_release_run(dir) {
        return Some(Release::Level2);
    }

    let fields: Option<Map<String, Value>> = format::load(&dir.join(APPLIED)).ok().flatten();
    match fields {
        Some(fields) if !fields.contains_key(FIELD_OF_LEVEL_3) => Some(Release::Level2),
        _ => Some(Release::Level3),
    }
}
