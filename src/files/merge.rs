//! Combines the changes of two lists, file by file.

use crate::scope::{certificate_of, is_bookkeeping, is_within};
use crate::tree::{Kind, List, TOP, ancestors};
use std::collections::BTreeSet;
use std::path::Path;

pub(crate) struct Merged {
    /// In a conflict, it has the entry of `theirs`.
    pub list: List,
    /// The names that both sides have changed differently.
    pub conflicts: BTreeSet<String>,
}

/// Applies the changes from `base` to `theirs` to `ours`.
pub(crate) fn merge(root: &Path, base: &List, ours: &List, theirs: &List) -> Merged {
    let (mut list, mut conflicts) = (ours.clone(), BTreeSet::new());
    for name in base.differences(theirs) {
        let (own, new) = (ours.0.get(name), theirs.0.get(name));
        if own != base.0.get(name) && own != new {
            conflicts.insert(name.to_owned());
        }
        match new {
            Some(entry) => list.0.insert(name.into(), entry.clone()),
            None => list.0.remove(name),
        };
    }

    conflicts.extend(give_directories(&mut list, ours, theirs));
    conflicts.retain(|name| !is_bookkeeping(root, name));
    Merged { list, conflicts }
}

/// `ours`, in which these names and all below them are as in `theirs`.
pub(crate) fn replace(ours: &List, theirs: &List, tops: &[&str]) -> List {
    let is_replaced = |name: &str| tops.iter().any(|top| is_within(name, top));
    let mut list = ours.filtered(|name| !is_replaced(name));
    list.0.extend(theirs.filtered(is_replaced).0);
    give_directories(&mut list, ours, theirs);
    list
}

/// Keeps a directory that one side has removed while the other has added to it. Returns the names that one side needs as a
/// directory, while the other has made them something else. There, `theirs` decides.
fn give_directories(list: &mut List, ours: &List, theirs: &List) -> BTreeSet<String> {
    let mut conflicts = BTreeSet::new();
    for name in Vec::from_iter(list.0.keys().cloned()) {
        for directory in ancestors(&name) {
            if list.has_directory(directory) {
                continue;
            }

            let is_taken = list.0.contains_key(directory);
            if is_taken {
                conflicts.insert(directory.to_owned());
            }
            let source = if theirs.has_directory(directory) { theirs } else { ours };
            if !source.has_directory(directory) || (is_taken && !theirs.has_directory(directory)) {
                list.0.remove(&name);
                break;
            }
            list.0.insert(directory.into(), source.0[directory].clone());
        }
    }
    conflicts
}

/// The names in which the lists differ, as far as that counts.
pub(crate) fn edits<'a>(root: &Path, base: &'a List, list: &'a List) -> Vec<&'a str> {
    // The path itself may only have been made for those files.
    let counts = |name: &&str| !is_bookkeeping(root, name) && (*name != TOP || !base.0.is_empty());
    base.differences(list).into_iter().filter(counts).collect()
}

/// The number of files and links that `new` lacks, and the number of all in `old`.
pub(crate) fn removals(root: &Path, old: &List, new: &List) -> (usize, usize) {
    let (mut removed, mut all) = (0, 0);
    for (name, entry) in &old.0 {
        if entry.kind != Kind::Directory && !is_bookkeeping(root, name) {
            all += 1;
            // certbot deletes the old generations of a certificate when it renews that.
            let has_directory = ancestors(name).all(|it| new.has_directory(it));
            let is_outdated =
                has_directory && certificate_of(root, name).is_some_and(|it| new.0.contains_key(&it));
            removed += usize::from(!new.0.contains_key(name) && !is_outdated);
        }
    }
    (removed, all)
}

/// Says how many files `new` removes, if they are more than half. That is more likely an accident than a change.
pub(crate) fn removal_of_most(root: &Path, old: &List, new: &List) -> Option<String> {
    let (removed, all) = removals(root, old, new);
    (2 * removed > all).then(|| format!("{removed} of the {all} files in {}", root.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::Entry;

    /// Each word is `directory` or `link=target`.
    fn list(words: &str) -> List {
        let entry = |kind| Entry { kind, mode: 0o755, user: "root".into(), group: "root".into() };
        let entries = words.split_whitespace().chain([TOP]).map(|word| match word.split_once('=') {
            Some((name, target)) => (name.into(), entry(Kind::Link { target: target.into() })),
            None => (word.into(), entry(Kind::Directory)),
        });
        List(entries.collect())
    }

    #[test]
    fn only_different_changes_of_one_name_conflict() {
        for (base, ours, theirs, merged, conflicts) in [
            ("a=1 b=1", "a=2 b=1", "a=1 b=2", "a=2 b=2", ""),
            ("a=1", "a=2", "a=2", "a=2", ""),
            ("a=1", "a=2", "a=3", "a=3", "a"),
            ("a=1", "a=2", "", "", "a"),
            ("d d/a=1", "d d/a=1 d/b=1", "", "d d/b=1", ""),
            ("d d/a=1", "", "d d/a=1 d/b=1", "d d/b=1", ""),
            ("d", "d d/a=1", "d=1", "d=1", "d"),
            ("d", "d=1", "d d/a=1", "d d/a=1", "d"),
            ("renewal renewal/a=1", "renewal renewal/a=2", "renewal renewal/a=3", "renewal renewal/a=3", ""),
        ] {
            let result = merge(Path::new("/etc/letsencrypt"), &list(base), &list(ours), &list(theirs));
            assert_eq!(result.list, list(merged), "{ours} and {theirs}");
            assert_eq!(Vec::from_iter(result.conflicts).join(" "), conflicts, "{ours} and {theirs}");
        }
    }

    #[test]
    fn old_generations_of_a_certificate_that_stays_are_no_removal() {
        let old =
            list("archive archive/a archive/a/1=1 archive/a/2=2 archive/a/3=3 archive/a/4=4 live live/a=4");
        let removed = |new| removals(Path::new("/etc/letsencrypt"), &old, &list(new)).0;
        assert_eq!(removed("archive archive/a archive/a/4=4 live live/a=4"), 0);
        assert_eq!(removed("archive live live/a=4"), 4);
        assert_eq!(removed("archive archive/a live"), 5);
    }

    #[test]
    fn restored_file_gets_its_directory_back() {
        assert_eq!(replace(&list("a=2"), &list("a=1 d d/a=1 d/b=1"), &["d/a"]), list("a=2 d d/a=1"));
    }
}
