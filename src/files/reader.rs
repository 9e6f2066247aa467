//! Lets trusted hosts read each other's files. That changes nothing, so it needs no turn.

use crate::Result;
use crate::host::{Host, Link, Unreached, locked};
use crate::message::{Outline, Reply, Request, Source};
use crate::present::Present;
use crate::store::Store;
use crate::tree::{Contents, Digest, List, Tree};
use crate::version::{Version, records_of};
use haclusterd_proto::files::HistoryEntry;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Answers [`Request::Fetch`].
pub(crate) fn outline(host: &Host, path: PathBuf, source: &Source) -> Result<Reply> {
    let (tree, version) = find(host, &path, source)?;
    let history = Store::open(host.disk)?.history()?;
    let records = version.as_ref().map(|it| records_of(it, history.get(&path).into_iter().flatten()));
    Ok(Reply::Outline(
        Outline { path, list: tree.list, version, records: records.unwrap_or_default() }.into(),
    ))
}

/// Answers [`Request::Read`].
pub(crate) fn contents(
    host: &Host,
    path: &Path,
    source: &Source,
    wanted: &BTreeSet<Digest>,
) -> Result<Reply> {
    let mut contents = find(host, path, source)?.0.contents;
    contents.retain(|digest, _| wanted.contains(digest));
    Ok(Reply::Contents(contents))
}

fn find(host: &Host, path: &Path, source: &Source) -> Result<(Tree, Option<Version>)> {
    host.check_path(path)?;
    let store = Store::open(host.disk)?;
    let lacks = || format!("{} lacks that version of {}", host.name, path.display());
    match source {
        Source::Disk => {
            let present = Present::read(host, &store, path)?;
            Ok((Tree::new(host.scope.shared(path, &present.list), &present.contents)?, None))
        }
        Source::Version => {
            let version = locked(host.memory).version(path).cloned().ok_or_else(lacks)?;
            Ok((store.required_tree(&version.tree)?, Some(version)))
        }
        Source::Tree(digest) => {
            let records = store.history()?.remove(path).unwrap_or_default();
            if !records.iter().any(|it| it.tree == *digest || it.before.as_ref() == Some(digest)) {
                return Err(lacks());
            }
            Ok((store.tree(digest)?.ok_or_else(lacks)?, None))
        }
    }
}

/// Asks another host for a list.
pub(crate) fn fetch(link: &mut dyn Link, path: &Path, source: Source) -> Result<Outline, Unreached> {
    match link.ask(Request::Fetch { path: path.into(), source })? {
        Reply::Outline(outline) if outline.path == path => Ok(*outline),
        other => Err(other.unexpected()),
    }
}

/// Then asks it for the contents of that list which are not `known`, and adds them.
pub(crate) fn complete(
    link: &mut dyn Link,
    path: &Path,
    source: Source,
    list: &List,
    known: &mut Contents,
) -> Result<(), Unreached> {
    let wanted = list.wanted(known);
    if !wanted.is_empty() {
        match link.ask(Request::Read { path: path.into(), source, wanted })? {
            Reply::Contents(contents) => known.extend(contents),
            other => return Err(other.unexpected()),
        }
    }
    Ok(())
}

/// The last versions of these paths, the newest first. Empty: of all paths.
pub fn history(host: &Host, paths: &[PathBuf]) -> Result<Vec<HistoryEntry>> {
    paths.iter().try_for_each(|path| host.check_path(path))?;
    let (history, mut entries) = (Store::open(host.disk)?.history()?, Vec::new());
    for path in host.scope.paths.iter().filter(|path| paths.is_empty() || paths.contains(path)) {
        let records = history.get(path).map_or(&[][..], Vec::as_slice);
        entries.extend(records.iter().rev().map(|record| HistoryEntry {
            path: path.clone(),
            version: record.label(records),
            occasion: record.origin.occasion,
            time: record.origin.time,
            user: record.origin.user.clone(),
            host: record.origin.host.clone(),
            first_change: record.first_change.clone(),
            changes: record.changes,
        }));
    }
    Ok(entries)
}
