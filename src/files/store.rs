//! The versions that a host keeps, in `files/` of the state directory.
//!
//! | File | Contents |
//! |---|---|
//! | `state.json` | the version of each path, and the journal |
//! | `history.json` | the [`Record`]s of each path's last versions |
//! | `notes.json` | the [`Notes`] |
//! | `DIGEST.tree` | a list as one line of JSON, then the contents of its files in the order of their digests |
//! | `overwritten/TIME/` | copies of the edits that a command has replaced |
//!
//! Files are changed in place, because nginx can only test them there. Before that, the journal names the trees before and after.
//! One replacement of `state.json` then ends the journal and records the version. So after a crash, either the new version is
//! whole, or the journal brings the old files back. After a crash of the host, `haclusterd-nginx.service` restores them before nginx
//! starts. Without that unit, the daemon restores them when it starts.

use crate::host::Disk;
use crate::scope::main_path;
use crate::tree::{Contents, Digest, Kind, List, Tree, ancestors};
use crate::version::{self, History, Origin, Record, Versions};
use crate::{Result, words};
use bytes::Bytes;
use haclusterd_proto::files::Occasion;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

const STATE: &str = "state.json";
const HISTORY: &str = "history.json";
const NOTES: &str = "notes.json";
/// The trees of earlier versions are kept up to this size together, in bytes. Those of each path's last two are always kept.
const MAX_OLD_TREES: u64 = 256 << 20;

/// A change of one path's files. Neither tree has a name that belongs to the host.
#[derive(Debug, Clone)]
pub struct Change {
    pub path: PathBuf,
    /// What the disk has.
    pub before: Tree,
    pub after: Tree,
}

impl Change {
    pub(crate) fn names(&self) -> BTreeSet<&str> {
        self.before.list.differences(&self.after.list)
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct State {
    versions: Versions,
    /// For each path that is being changed, the digests of the lists before and after.
    journal: Vec<(PathBuf, Digest, Digest)>,
    /// nginx may have loaded files that are taken back.
    needs_reload: bool,
    /// Before that, it ran the files from before the change, with their edits.
    #[serde(default)]
    ran_edits: bool,
}

/// What a host must still report after a restart.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Notes {
    /// The running hosts that this one's last renewal has not reached, and that are not known to have it since.
    pub unsent_to: BTreeSet<String>,
    /// A path, and the digest of the list that its disk had when a push of it broke a site.
    pub refused: Option<(PathBuf, Digest)>,
    /// The hosts that do not trust this one, as the operator has accepted.
    pub untrusting: BTreeSet<String>,
}

/// The copies that one command makes of the files which it replaces.
#[derive(Debug, Default)]
pub struct Copies {
    dir: Option<PathBuf>,
    commands: BTreeSet<String>,
}

impl Copies {
    /// Copies those of these names that `tree` has, with modes and owners.
    pub(crate) fn add(&mut self, disk: &dyn Disk, root: &Path, tree: &Tree, names: &[&str]) -> Result<()> {
        let names = with_ancestors(names.iter().copied().filter(|name| tree.list.0.contains_key(*name)));
        if names.is_empty() {
            return Ok(());
        }

        let dir = self.dir.get_or_insert_with(|| disk.new_copies());
        let copy = dir.join(root.strip_prefix("/").unwrap_or(root));
        disk.write(&copy, &names, tree)?;
        let (from, to) = (words::quoted(&copy), words::quoted(root));
        self.commands.insert(format!("cp -a --remove-destination {from}/. {to}"));
        Ok(())
    }

    /// The command that puts them back. `None`: there are no copies.
    pub fn command(&self) -> Option<String> {
        self.dir.as_ref().map(|_| Vec::from_iter(self.commands.iter().cloned()).join(" && "))
    }
}

fn with_ancestors<'a>(names: impl IntoIterator<Item = &'a str>) -> BTreeSet<&'a str> {
    names.into_iter().flat_map(|name| ancestors(name).chain([name])).collect()
}

/// The store as it was when it was opened. Only the holder of the host's turn may change it.
pub struct Store<'a> {
    disk: &'a dyn Disk,
    state: State,
}

impl std::fmt::Debug for Store<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.state.fmt(f)
    }
}

impl<'a> Store<'a> {
    pub fn open(disk: &'a dyn Disk) -> Result<Store<'a>> {
        Ok(Store { disk, state: load(disk, STATE)? })
    }

    pub fn versions(&self) -> &Versions {
        &self.state.versions
    }

    pub fn is_changing(&self) -> bool {
        !self.state.journal.is_empty()
    }

    pub(crate) fn needs_reload(&self) -> bool {
        self.state.needs_reload
    }

    pub(crate) fn ran_edits(&self) -> bool {
        self.state.ran_edits
    }

    /// The records of each path's version and its ancestors.
    pub fn history(&self) -> Result<History> {
        let (stored, mut history): (History, _) = (load(self.disk, HISTORY)?, History::new());
        let main = main_path(self.state.versions.keys());

        for (path, version) in &self.state.versions {
            let mut all = stored.get(path).cloned().unwrap_or_default();
            // The last release has kept no records. Its `undo` went back one step in nginx's path.
            if !all.iter().any(|it| it.id == *version.id()) {
                let serial = if Some(path) == main { version::next_serial([&stored]) } else { 0 };
                let record = Record::new(version, None, Origin::anonymous(serial, Occasion::Push), &[]);
                all.push(Record { before: version.previous.clone(), ..record });
            }
            history.insert(path.clone(), version::records_of(version, &all));
        }
        Ok(history)
    }

    pub(crate) fn notes(&self) -> Notes {
        load(self.disk, NOTES).unwrap_or_default()
    }

    pub(crate) fn change_notes(&self, change: impl FnOnce(&mut Notes)) -> Result<Notes> {
        let before = self.notes();
        let mut notes = before.clone();
        change(&mut notes);
        if notes != before {
            save(self.disk, NOTES, &notes)?;
        }
        Ok(notes)
    }

    /// A stored tree. `None`: this host does not have it.
    pub fn tree(&self, digest: &Digest) -> Result<Option<Tree>> {
        let Some(bytes) = self.disk.load(&tree_file(digest))? else { return Ok(None) };
        decode_tree(bytes).map(Some).ok_or_else(|| damaged(self.disk, &tree_file(digest)))
    }

    pub(crate) fn required_tree(&self, digest: &Digest) -> Result<Tree> {
        self.tree(digest)?.ok_or_else(|| damaged(self.disk, &tree_file(digest)))
    }

    /// Only the list of a tree that must exist.
    pub(crate) fn list(&self, digest: &Digest) -> Result<List> {
        let list = self.disk.load(&tree_file(digest))?.and_then(|mut bytes| decode_list(&mut bytes));
        list.ok_or_else(|| damaged(self.disk, &tree_file(digest)))
    }

    pub(crate) fn save_tree(&self, tree: &Tree) -> Result<Digest> {
        let line = serde_json::to_vec(&tree.list).unwrap_or_default();
        let digest = Digest::of(&line);
        if !self.disk.stored().contains_key(&tree_file(&digest)) {
            let mut parts = vec![&line[..], b"\n"];
            parts.extend(tree.contents.values().map(|bytes| &bytes[..]));
            self.disk.save(&tree_file(&digest), &parts)?;
        }
        Ok(digest)
    }

    /// Writes the journal, and the files. `copies` gets what somebody has changed since they were read.
    pub fn begin(&mut self, changes: &[Change], copies: &mut Copies) -> Result<()> {
        self.arm(changes, self.state.clone())?;
        for change @ Change { path, before, after } in changes {
            self.rescue(path, [&before.list, &after.list], copies)?;
            self.disk.write(path, &change.names(), after)?;
        }
        Ok(())
    }

    /// Notes that nginx is about to load the changed files.
    pub(crate) fn begin_reload(&mut self, ran_edits: bool) -> Result<()> {
        self.replace_state(State { needs_reload: true, ran_edits, ..self.state.clone() })
    }

    /// Records these versions, whose trees must be stored, and ends the journal.
    pub(crate) fn commit(&mut self, versions: Versions, records: &History) -> Result<()> {
        if !records.is_empty() {
            // The present records stay, in case the versions are taken back.
            let mut history = self.history()?;
            for (path, new) in records {
                let all = history.entry(path.clone()).or_default();
                all.retain(|old| new.iter().all(|it| it.id != old.id));
                all.extend_from_slice(new);
            }
            save(self.disk, HISTORY, &history)?;
        }

        let mut all = self.state.versions.clone();
        all.extend(versions);
        self.replace_state(State { versions: all, ..State::default() })
    }

    /// Returns to these versions, and reopens the journal of committed changes. `ran_edits`: see [`Store::begin_reload`], if it was called.
    pub(crate) fn reopen(
        &mut self,
        changes: &[Change],
        versions: Versions,
        ran_edits: Option<bool>,
    ) -> Result<()> {
        let (needs_reload, ran_edits) = (ran_edits.is_some(), ran_edits == Some(true));
        self.arm(changes, State { versions, journal: Vec::new(), needs_reload, ran_edits })
    }

    /// Restores the files from before the journal's changes. `copies` gets what somebody has changed meanwhile.
    pub fn roll_back(&mut self, copies: &mut Copies) -> Result<()> {
        if !self.is_changing() {
            return Ok(());
        }

        for (path, before, after) in &self.state.journal {
            let (before, after) = (self.required_tree(before)?, self.list(after)?);
            let present = self.rescue(path, [&before.list, &after], copies)?;
            let mut names = before.list.differences(&after);
            self.disk.sweep(path, &names);

            // A file that could not be changed would fail again.
            names.retain(|name| present.0.get(*name) != before.list.0.get(*name));
            self.disk.write(path, &names, &before)?;
        }
        self.replace_state(State { journal: Vec::new(), ..self.state.clone() })
    }

    /// Deletes the trees that neither a version nor the history needs. Until then, a committed change can be taken back.
    pub(crate) fn tidy(&self) {
        let Ok(history) = self.history() else { return };
        let of_versions = self.state.versions.values().flat_map(|it| it.previous.iter().chain([&it.tree]));
        let of_journal = self.state.journal.iter().flat_map(|(_, before, after)| [before, after]);
        let mut kept: BTreeSet<String> = of_versions.chain(of_journal).map(tree_file).collect();

        let mut records: Vec<&Record> = history.values().flatten().collect();
        records.sort_by_key(|it| Reverse(it.origin.serial));
        let (stored, mut size) = (self.disk.stored(), 0);
        for file in records.iter().flat_map(|it| it.before.iter().chain([&it.tree])).map(tree_file) {
            if !kept.contains(&file) {
                size += stored.get(&file).unwrap_or(&0);
                kept.extend((size <= MAX_OLD_TREES).then_some(file));
            }
        }

        for file in stored.keys().filter(|file| !file.ends_with(".json") && !kept.contains(*file)) {
            self.disk.remove(file);
        }
    }

    /// Copies the files in which the lists differ, and that are now as in neither. Returns the present state of all that differ.
    fn rescue(&self, path: &Path, [before, after]: [&List; 2], copies: &mut Copies) -> Result<List> {
        let names = before.differences(after);
        let present = self.disk.read_some(path, &with_ancestors(names.iter().copied()))?;

        let mut unknown = Vec::new();
        for name in names {
            let Some(entry) = present.list.0.get(name) else { continue };
            let is_known =
                [before, after].iter().any(|it| it.0.get(name).is_some_and(|it| it.kind == entry.kind));
            if !is_known && entry.kind != Kind::Directory {
                unknown.push(name);
            }
        }
        copies.add(self.disk, path, &present, &unknown)?;
        Ok(present.list)
    }

    /// Stores the trees of the changes, and `state` with a journal that names them.
    fn arm(&mut self, changes: &[Change], state: State) -> Result<()> {
        let mut journal = Vec::new();
        for Change { path, before, after } in changes {
            journal.push((path.clone(), self.save_tree(before)?, self.save_tree(after)?));
        }
        self.replace_state(State { journal, ..state })
    }

    fn replace_state(&mut self, state: State) -> Result<()> {
        save(self.disk, STATE, &state)?;
        self.state = state;
        Ok(())
    }
}

fn load<T: DeserializeOwned + Default>(disk: &dyn Disk, name: &str) -> Result<T> {
    let Some(bytes) = disk.load(name)? else { return Ok(T::default()) };
    serde_json::from_slice(&bytes).map_err(|_| damaged(disk, name))
}

fn save(disk: &dyn Disk, name: &str, value: &impl Serialize) -> Result<()> {
    disk.save(name, &[&serde_json::to_vec(value).map_err(|error| error.to_string())?])
}

fn damaged(disk: &dyn Disk, name: &str) -> String {
    let dir = disk.store().display();
    format!("{dir}/{name} is damaged or missing: move {dir} away, and run `haclusterd files restore`")
}

fn tree_file(digest: &Digest) -> String {
    format!("{}.tree", digest.as_str())
}

fn decode_list(bytes: &mut Bytes) -> Option<List> {
    let line = bytes.split_to(bytes.iter().position(|byte| *byte == b'\n')? + 1);
    serde_json::from_slice(&line).ok()
}

fn decode_tree(mut bytes: Bytes) -> Option<Tree> {
    let (list, mut contents) = (decode_list(&mut bytes)?, Contents::new());
    for (digest, size) in list.files().collect::<BTreeMap<_, _>>() {
        let file = bytes.split_to(usize::try_from(size).ok()?.min(bytes.len()));
        contents.insert(Digest::of(&file), file);
        contents.get(digest)?;
    }
    Some(Tree { list, contents })
}
