//! A path on this host: its version, and what its disk has now.

use crate::host::{Host, Reading};
use crate::scope::is_never_shared;
use crate::store::{Change, Store};
use crate::tree::{Contents, List, TOP, Tree, ancestors, full};
use crate::version::Version;
use crate::{Result, merge};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

pub(crate) struct Present {
    pub path: PathBuf,
    pub version: Option<Version>,
    /// The list of that version.
    pub base: List,
    /// The list of the disk. For the names that `files.ignore` matches here, it has the entries of the version. So a push from this
    /// host removes nothing from one that ignores less. The price is that such entries stay in all later versions.
    pub list: List,
    /// The contents of the disk.
    pub contents: Contents,
    pub is_missing: bool,
}

impl Present {
    pub(crate) fn read(host: &Host, store: &Store, path: &Path) -> Result<Present> {
        let version = store.versions().get(path).cloned();
        let base = version.as_ref().map(|it| store.list(&it.tree)).transpose()?.unwrap_or_default();
        let base = current(path, &base);
        let Reading { tree: Tree { mut list, contents }, holders } = host.disk.read(path, host.scope)?;
        let is_missing = list.0.is_empty();

        // A directory that only exists for the host's own files is no edit, because no command could remove it.
        for holder in holders.iter().rev().map(String::as_str).filter(|it| *it != TOP).flat_map(upwards) {
            let prefix = format!("{holder}/");
            let has_entries =
                list.0.range(prefix.clone()..).next().is_some_and(|it| it.0.starts_with(&prefix));
            if holder != TOP && !has_entries && !base.has_directory(holder) {
                list.0.remove(holder);
            }
        }
        if list.0.len() == 1 && base.0.is_empty() {
            list.0.clear();
        }

        for (name, entry) in &base.0 {
            if host.scope.belongs_to_host(path, name) && ancestors(name).all(|it| list.has_directory(it)) {
                list.0.insert(name.clone(), entry.clone());
            }
        }
        Ok(Present { path: path.into(), version, base, list, contents, is_missing })
    }

    pub(crate) fn edits(&self) -> Vec<&str> {
        merge::edits(&self.path, &self.base, &self.list)
    }

    /// The contents of the disk and of the version.
    pub(crate) fn known(&self, store: &Store) -> Result<Contents> {
        let mut known = self.contents.clone();
        if let Some(version) = &self.version
            && !self.base.wanted(&known).is_empty()
        {
            known.extend(store.required_tree(&version.tree)?.contents);
        }
        Ok(known)
    }

    /// The change that gives the disk this list. `known`: at least the contents that it needs.
    pub(crate) fn change_to(&self, host: &Host, list: &List, known: &Contents) -> Result<Change> {
        let before = Tree::new(host.scope.shared(&self.path, &self.list), &self.contents)?;
        let after = Tree::new(host.scope.shared(&self.path, list), known)?;
        Ok(Change { path: self.path.clone(), before, after })
    }

    /// What an operator must restore for these names. That is the whole directory, if it was deleted.
    pub(crate) fn files(&self, names: &BTreeSet<String>) -> Vec<PathBuf> {
        let is_deleted = |dir: &&str| self.base.has_directory(dir) && !self.list.0.contains_key(*dir);
        let tops: BTreeSet<&str> =
            names.iter().map(|name| ancestors(name).find(is_deleted).unwrap_or(name)).collect();
        tops.into_iter().map(|name| full(&self.path, name)).collect()
    }
}

/// A version's list without the names that only the last release has shared, such as `.git`.
pub(crate) fn current(path: &Path, list: &List) -> List {
    list.filtered(|name| !is_never_shared(path, name))
}

/// A directory, and those above it.
fn upwards(directory: &str) -> impl Iterator<Item = &str> {
    [directory].into_iter().chain(Vec::from_iter(ancestors(directory)).into_iter().rev())
}
