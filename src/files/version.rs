//! The versions of a path, and what the history says about each.

use crate::tree::Digest;
use haclusterd_proto::files::Occasion;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// Maximum number of versions that a version knows to have replaced. A host that has missed more counts as forked.
const MAX_ANCESTORS: usize = 10_000;
/// Maximum number of records of one path.
pub const MAX_RECORDS: usize = 32;

/// A version of one path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    /// The digests of the versions that it has replaced, and at last its own. Each covers the list and the version before.
    history: Vec<Digest>,
    /// Higher than that of each version that it has replaced.
    pub number: u64,
    /// Equal for all versions that go back to the same first push.
    pub origin: u64,
    /// The digest of its list.
    pub tree: Digest,
    /// The digest of the last list before it that was different.
    pub(crate) previous: Option<Digest>,
}

pub type Versions = BTreeMap<PathBuf, Version>;

pub(crate) fn ids(versions: &Versions) -> BTreeMap<PathBuf, Digest> {
    versions.iter().map(|(path, version)| (path.clone(), version.id().clone())).collect()
}

impl Version {
    /// The version with this list that follows `parent`, and also replaces `others`.
    pub(crate) fn new(tree: Digest, parent: Option<&Version>, others: &[&Version]) -> Version {
        let replaced: Vec<&Version> = others.iter().copied().chain(parent).collect();
        let mut seen = BTreeSet::new();
        let all = replaced.iter().flat_map(|it| &it.history);
        let mut history: Vec<Digest> = all.filter(|digest| seen.insert(*digest)).cloned().collect();

        let before: String = replaced.iter().map(|it| it.id().as_str()).collect();
        let id = Digest::of((before + tree.as_str()).as_bytes());
        let origin = replaced.last().map_or(id.short(), |it| it.origin);
        history.push(id);
        history.drain(..history.len().saturating_sub(MAX_ANCESTORS));

        let number = replaced.iter().map(|it| it.number).max().unwrap_or(0).saturating_add(1);
        let previous =
            parent.and_then(|it| if it.tree == tree { it.previous.clone() } else { Some(it.tree.clone()) });
        Version { history, number, origin, tree, previous }
    }

    pub fn id(&self) -> &Digest {
        self.history.last().unwrap_or(&self.tree)
    }

    /// Whether this is the version with that ID, or has replaced it.
    pub fn includes(&self, id: &Digest) -> bool {
        self.history.iter().rev().any(|it| it == id)
    }

    pub(crate) fn is_sound(&self) -> bool {
        let mut digests = self.history.iter().chain([&self.tree]).chain(&self.previous);
        (1..=MAX_ANCESTORS).contains(&self.history.len()) && digests.all(Digest::is_sound)
    }
}

/// What the history says about a version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub id: Digest,
    pub number: u64,
    /// The digest of its list, and of the list that it has replaced.
    pub tree: Digest,
    pub before: Option<Digest>,
    pub origin: Origin,
    /// The first name that it has changed, and the number of all.
    pub first_change: Option<String>,
    pub changes: usize,
}

/// The push that has made a version. It is the same for all paths of that push.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// Higher than that of all earlier pushes of any path. So their order needs no clock.
    pub serial: u64,
    pub occasion: Occasion,
    /// The operator has accepted that sites answer with new errors, or go.
    pub is_forced: bool,
    /// In seconds since 1970, only for display. `None`, like the user and the host: it is not known.
    pub time: Option<i64>,
    pub user: Option<String>,
    pub host: Option<String>,
}

impl Origin {
    pub(crate) fn anonymous(serial: u64, occasion: Occasion) -> Origin {
        Origin { serial, occasion, is_forced: false, time: None, user: None, host: None }
    }
}

impl Record {
    /// `changes`: the names in which it differs from `parent`.
    pub(crate) fn new(
        version: &Version,
        parent: Option<&Version>,
        origin: Origin,
        changes: &[&str],
    ) -> Record {
        Record {
            id: version.id().clone(),
            number: version.number,
            tree: version.tree.clone(),
            before: parent.map(|it| it.tree.clone()),
            origin,
            first_change: changes.first().map(|name| (*name).into()),
            changes: changes.len(),
        }
    }

    /// The word by which an operator chooses it. After a fork, two of `all` can have the same number.
    pub(crate) fn label(&self, all: &[Record]) -> String {
        if all.iter().any(|it| it.number == self.number && it.id != self.id) {
            format!("{}.{:.4}", self.number, self.id.as_str())
        } else {
            self.number.to_string()
        }
    }

    pub(crate) fn is_sound(&self) -> bool {
        [&self.id, &self.tree].into_iter().chain(&self.before).all(Digest::is_sound)
    }
}

/// The records of each path, the oldest first.
pub type History = BTreeMap<PathBuf, Vec<Record>>;

/// The last records of `version` and its ancestors, the oldest first. Of two with the same ID, the later one in `all` counts.
pub(crate) fn records_of<'a>(version: &Version, all: impl IntoIterator<Item = &'a Record>) -> Vec<Record> {
    let by_id: BTreeMap<&Digest, &Record> = all.into_iter().map(|it| (&it.id, it)).collect();
    let mut records: Vec<Record> =
        by_id.into_values().filter(|it| version.includes(&it.id)).cloned().collect();
    records.sort_by_key(|it| (it.number, it.origin.serial));
    records.split_off(records.len().saturating_sub(MAX_RECORDS))
}

/// The serial of the push after all of these.
pub(crate) fn next_serial<'a>(histories: impl IntoIterator<Item = &'a History>) -> u64 {
    let records = histories.into_iter().flat_map(History::values).flatten();
    records.map(|it| it.origin.serial).max().unwrap_or(0).saturating_add(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_includes_those_that_it_has_replaced() {
        let [a, b, c] = [b"a", b"b", b"c"].map(|list| Digest::of(list));
        let first = Version::new(a.clone(), None, &[]);
        let (left, right) = (Version::new(b, Some(&first), &[]), Version::new(c.clone(), Some(&first), &[]));
        assert!(left.includes(first.id()) && !first.includes(left.id()) && !left.includes(right.id()));

        let both = Version::new(c, Some(&right), &[&left]);
        assert!(both.includes(left.id()) && both.includes(right.id()));
        assert_eq!((both.number, both.origin, both.previous), (3, first.origin, Some(a)));
    }
}
