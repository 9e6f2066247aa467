//! The record of which values in a node's file are copies of the cluster settings.
//!
//! A value is a *copy* from the moment when file and settings agree on it, until the file changes it. For a copy, the
//! settings decide. Once they have changed, the two texts no longer show which values are copies, so each node stores that.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The copies in a node's file. It only holds values that the cluster settings may have, so no secrets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Copies {
    /// By labels such as `check nginx`.
    pub(super) tables: BTreeMap<String, Overlap>,
    /// The same for tables that the settings no longer have. `settings undo` may bring them back.
    pub(super) removed: BTreeMap<String, Overlap>,
    /// Lists of routes and of rules.
    pub(super) routing: BTreeSet<String>,
    /// The release whose result the next reading must keep.
    #[serde(skip)]
    pub(super) upgrade: Option<Release>,
}

/// An earlier way to combine a file with the cluster settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Release {
    /// Up to 0.1.2: the settings decide routes and rules, and add keys to a host's own tables.
    Level2,
    /// 0.2.0: every value of the file counts, and a copy can make a table the host's own.
    Level3,
}

/// A check, hook or mail that both the file and the settings have.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Overlap {
    /// The file's values that are copies.
    pub copied: BTreeMap<String, String>,
    /// Values of the settings that were not in force before the upgrade. They stay so until they change.
    pub ignored: BTreeMap<String, String>,
    /// The keys that only an earlier release would take from the settings. They are still taken.
    pub kept: BTreeSet<String>,
    /// The result: the keys whose value, or lack of one, comes from the settings.
    pub taken: BTreeSet<String>,
}

impl Copies {
    /// The record of a node on which this release has run last.
    #[must_use]
    pub(crate) fn after(release: Release) -> Copies {
        Copies { upgrade: Some(release), ..Copies::default() }
    }

    /// The keys of a table of the file for which the settings decide.
    pub(super) fn taken(&self, label: &str) -> impl Iterator<Item = &String> + use<'_> {
        self.tables.get(label).into_iter().flat_map(|table| &table.taken)
    }

    /// A note for each shared key that is ignored because the release before the upgrade did so.
    #[must_use]
    pub(crate) fn ignored(&self) -> Vec<String> {
        let mut notes = Vec::new();
        for (label, table) in self.tables.iter().filter(|(_, table)| !table.ignored.is_empty()) {
            let [ignored, copied] = [&table.ignored, &table.copied]
                .map(|values| Vec::from_iter(values.keys().cloned()).join(", "));
            notes.push(format!(
                "{label} ignores {ignored} of the cluster settings, as before the upgrade; to follow them, delete \
                 {copied} from the file, and run `haclusterd check --run && haclusterd reload`"
            ));
        }
        notes
    }
}
