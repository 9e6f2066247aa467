//! Recognizes the release that has last run in a state directory. No file names it, so this reads the traces that each one leaves.

use serde_json::{Map, Value};

/// Begins the number in the file `generation`. Releases before 0.3.0 read these characters as a sign and a leading zero, and do
/// not write both.
pub(crate) const GENERATION_PREFIX: &str = "+0";
/// The field of `applied.json` that 0.2.0 has added.
const FIELD_OF_LEVEL_3: &str = "is_overtaken";

/// An earlier way to combine a file with the cluster settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Release {
    /// Up to 0.1.2: the settings decide routes and rules, and add keys to a host's own tables.
    Level2,
    /// 0.2.0: every value of the file counts, and a copy can make a table the host's own.
    Level3,
}

/// Whether the release that has written this `generation` keeps `copies.json` up to date.
pub(crate) fn records_copies(generation: &[u8]) -> bool {
    generation.starts_with(GENERATION_PREFIX.as_bytes())
}

/// The release that has written these fields of `applied.json`, if it does not record copies.
pub(crate) fn writer_of(applied: &Map<String, Value>) -> Release {
    if applied.contains_key(FIELD_OF_LEVEL_3) { Release::Level3 } else { Release::Level2 }
}
