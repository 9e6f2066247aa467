//! Decides what a push or an undo sends. Lists and versions go in, and the next version or a refusal comes out.

use crate::message::{Outline, Ready};
use crate::present::{Present, current};
use crate::scope::{certificate_of, is_bookkeeping, is_certbots};
use crate::tree::{Digest, List};
use crate::version::{History, Origin, Record, Version, records_of};
use crate::{Result, merge, words};
use haclusterd_proto::files::{Occasion, PathChanges, PushOptions};
use std::path::{Path, PathBuf};

/// How the hosts' versions of one path are related.
pub(crate) struct Lineage {
    /// The newest version that is the pusher's, or has replaced it. `None`: no host has one.
    pub parent: Option<Version>,
    /// The versions that `parent` has not replaced, by the names of their hosts.
    pub forks: Vec<(String, Version)>,
    /// The records of all hosts.
    all_records: Vec<Record>,
}

impl Lineage {
    /// `hosts`: each one's name and versions. `own`: the version of the pusher.
    pub(crate) fn new(path: &Path, own: Option<&Version>, hosts: &[(&str, &Ready)]) -> Result<Lineage> {
        let versions = || hosts.iter().filter_map(|(name, ready)| Some((*name, ready.versions.get(path)?)));
        let Some(own) = own else {
            let Some((name, _)) = versions().next() else {
                return Ok(Lineage { parent: None, forks: Vec::new(), all_records: Vec::new() });
            };
            return Err(format!(
                "this host has no version of {}, but {name} has one: get it with `haclusterd files restore`",
                path.display()
            ));
        };

        let descendants = versions().map(|(_, version)| version).filter(|it| it.includes(own.id()));
        let parent = descendants.max_by_key(|it| it.number).unwrap_or(own);
        let forks = versions().filter(|(_, it)| !parent.includes(it.id()));
        Ok(Lineage {
            parent: Some(parent.clone()),
            forks: forks.map(|(name, version)| (name.into(), version.clone())).collect(),
            all_records: hosts
                .iter()
                .filter_map(|(_, ready)| ready.history.get(path))
                .flatten()
                .cloned()
                .collect(),
        })
    }

    /// The history of the parent.
    pub(crate) fn records(&self) -> Vec<Record> {
        self.parent.as_ref().map(|it| records_of(it, &self.all_records)).unwrap_or_default()
    }
}

/// The newest version with the pusher's edits. `newest`: the list of that version.
pub(crate) fn with_edits(present: &Present, newest: &List, options: &PushOptions) -> Result<List> {
    let path = &present.path;
    if present.is_missing && !present.base.0.is_empty() {
        let command = words::restore(&[path]);
        return Err(format!(
            "{} is missing, and is not pushed as empty: get it back with `{command}`",
            path.display()
        ));
    }

    let merged = merge::merge(path, &present.base, &current(path, newest), &present.list);
    if !merged.conflicts.is_empty() && !options.overwrite {
        let files = present.files(&merged.conflicts);
        return Err(format!(
            "a push that this host has missed has changed the same files: {}\nlook at your edits with `haclusterd files diff`; \
             then take the pushed files with `{}`, and edit them again",
            words::some(&files),
            words::restore(&files)
        ));
    }

    // No `status` has shown that these are missing here, and without one, its certificate would never be renewed again.
    let is_needed = |name: &&str| {
        is_bookkeeping(path, name)
            && certificate_of(path, name).is_some_and(|it| merged.list.0.contains_key(&it))
    };
    let mut missing: Vec<&str> = newest.0.keys().map(String::as_str).filter(is_needed).collect();
    missing.retain(|name| !merged.list.0.contains_key(*name));
    Ok(merge::replace(&merged.list, newest, &missing))
}

/// Refuses a list that removes most of the files.
pub(crate) fn check_removals(path: &Path, old: &List, new: &List, options: &PushOptions) -> Result<()> {
    match merge::removal_of_most(path, &current(path, old), new).filter(|_| !options.force) {
        Some(removal) => {
            Err(format!("this would remove {removal} from all hosts; {}", advice_on_removal(options)))
        }
        None => Ok(()),
    }
}

pub(crate) fn advice_on_removal(options: &PushOptions) -> &'static str {
    if options.undo {
        "if that is right, add --force"
    } else {
        "if this host has the wrong files, run `haclusterd files restore`; if they are right, add --force"
    }
}

/// The records that `undo` takes back, by path. `paths`: those that the operator has named.
pub(crate) fn last_push(history: &History, paths: &[PathBuf]) -> Result<Vec<(PathBuf, Record)>> {
    let mut last = Vec::new();
    for (path, records) in history.iter().filter(|(path, _)| paths.is_empty() || paths.contains(path)) {
        let was_taken_back = |serial| {
            records.iter().any(|it| it.origin.occasion == Occasion::Revert && it.origin.serial == serial)
        };
        let counts = |origin: &Origin| match origin.occasion {
            Occasion::Push | Occasion::Undo => !was_taken_back(origin.serial),
            Occasion::Renewal => !paths.is_empty() && !was_taken_back(origin.serial),
            Occasion::Revert | Occasion::Agreement => false,
        };
        last.extend(records.iter().rfind(|it| counts(&it.origin)).map(|it| (path.clone(), it.clone())));
    }

    if paths.is_empty() {
        let serial = last.iter().map(|(_, record)| record.origin.serial).max();
        last.retain(|(path, record)| Some(record.origin.serial) == serial && !is_certbots(path));
    }
    last.retain(|(_, record)| record.before.as_ref().is_some_and(|before| *before != record.tree));
    if last.is_empty() || last.len() < paths.len() {
        return Err("the last push was the first one, or has only changed certificates or forks: choose a version of `haclusterd files history` with --to".into());
    }
    Ok(last)
}

/// The newest version without the changes of one push, whose lists are `before` and `after`.
pub(crate) fn without_push(path: &Path, newest: &List, before: &List, after: &List) -> Result<List> {
    let merged = merge::merge(path, &current(path, after), &current(path, newest), &current(path, before));
    if !merged.conflicts.is_empty() {
        return Err(format!(
            "the same files in {} have changed again since: choose a version of `haclusterd files history` with --to",
            path.display()
        ));
    }
    Ok(merged.list)
}

/// The digest of the list of the version that the operator has named.
pub(crate) fn chosen(path: &Path, records: &[Record], label: &str) -> Result<Digest> {
    let record = records.iter().find(|it| it.label(records) == label);
    let unknown = || format!("{} has no version {label:?}: see `haclusterd files history`", path.display());
    record.map(|it| it.tree.clone()).ok_or_else(unknown)
}

/// What a push sends of one path.
pub(crate) struct Plan {
    pub outline: Outline,
    pub changes: PathChanges,
    /// A version with the parent's files that replaces the new one. `None`: there can be none.
    pub revert: Option<Outline>,
}

impl Plan {
    /// `old`: the list of the parent.
    pub(crate) fn new(
        path: &Path,
        lineage: &Lineage,
        old: &List,
        list: List,
        origin: &Origin,
        overwrite: bool,
    ) -> Plan {
        let (parent, base) = (lineage.parent.as_ref(), current(path, old));
        let changes = base.changes_to(&current(path, &list), path);
        let replaced: Vec<&Version> = lineage.forks.iter().filter(|_| overwrite).map(|(_, it)| it).collect();
        let outline = |list, version: &Version, new: &[Record]| Outline {
            path: path.into(),
            list,
            version: Some(version.clone()),
            records: records_of(version, lineage.all_records.iter().chain(new)),
        };
        if let Some(parent) = parent.filter(|_| changes.is_empty() && replaced.is_empty()) {
            return Plan { outline: outline(old.clone(), parent, &[]), changes, revert: None };
        }

        let version = Version::new(list.digest(), parent, &replaced);
        let mut names = merge::edits(path, &base, &list);
        names.retain(|name| !list.has_directory(name) && !base.has_directory(name));
        let record = Record::new(&version, parent, origin.clone(), &names);

        let revert = parent.filter(|_| replaced.is_empty()).map(|parent| {
            let revert = Version::new(parent.tree.clone(), Some(parent), &[&version]);
            let origin = Origin { occasion: Occasion::Revert, ..origin.clone() };
            outline(
                List::default(),
                &revert,
                &[record.clone(), Record::new(&revert, Some(&version), origin, &names)],
            )
        });
        Plan { outline: outline(list, &version, &[record]), changes, revert }
    }
}
