//! The versions that this host keeps, in `files/` of the state directory.
//!
//! | File | Contents |
//! |---|---|
//! | `state.json` | the [`Version`] of each path, and the journal |
//! | `DIGEST.tree` | a list as one line of JSON, then the contents of its files in the order of their digests |
//! | `overwritten/TIME/` | copies of the files that `--overwrite` has replaced, and of edits made during a change |
//!
//! Files are changed in place, because nginx can only test them there. Before that, the journal names the trees before and after.
//! One replacement of `state.json` then ends the journal and records the version. So after a crash, either the new version is
//! whole, or the journal brings the old files back. After a crash of the host, `haclusterd-nginx.service` restores them before nginx
//! starts. Without that unit, the daemon restores them when it starts.

use super::tree::{Contents, Digest, List, Tree};
use super::{cannot, disk};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, BufWriter, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

const DIRECTORY: &str = "files";
const STATE: &str = "state.json";
/// Maximum number of versions in a history. A host that has missed more of them needs `push --overwrite`.
const MAX_HISTORY: usize = 10_000;

/// A version of one path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    /// The digests of the versions that it has replaced, and at last its own. Each covers the list and the version before.
    history: Vec<Digest>,
    /// Higher than that of each version that it has replaced.
    pub(crate) number: u64,
    /// Equal for all versions that go back to the same first push.
    pub(crate) origin: u64,
    /// The digest of its list.
    pub(crate) tree: Digest,
    /// The digest of the list to which `undo` returns.
    pub(crate) previous: Option<Digest>,
}

pub(crate) type Versions = BTreeMap<PathBuf, Version>;

impl Version {
    /// The version with this list that follows `parent`, and also replaces `others`.
    pub(crate) fn new(tree: Digest, parent: Option<&Version>, others: &[&Version]) -> Version {
        let replaced: Vec<&Version> = others.iter().copied().chain(parent).collect();
        let mut seen = BTreeSet::new();
        let all = replaced.iter().flat_map(|it| &it.history);
        let mut history: Vec<Digest> = all.filter(|digest| seen.insert(*digest)).cloned().collect();

        let before: String = replaced.iter().filter_map(|it| it.id()).map(Digest::as_str).collect();
        let id = Digest::of((before + tree.as_str()).as_bytes());
        let origin = replaced
            .last()
            .map_or_else(|| u64::from_str_radix(&id.as_str()[..16], 16).unwrap_or(0), |it| it.origin);
        history.push(id);
        history.drain(..history.len().saturating_sub(MAX_HISTORY));

        let number = replaced.iter().map(|it| it.number).max().unwrap_or(0).saturating_add(1);
        let previous =
            parent.and_then(|it| if it.tree == tree { it.previous.clone() } else { Some(it.tree.clone()) });
        Version { history, number, origin, tree, previous }
    }

    pub(crate) fn id(&self) -> Option<&Digest> {
        self.history.last()
    }

    /// Whether this is `other`, or has replaced it.
    pub(crate) fn includes(&self, other: &Version) -> bool {
        other.id().is_some_and(|id| self.history.contains(id))
    }

    pub(super) fn is_sound(&self) -> bool {
        let mut digests = self.history.iter().chain([&self.tree]).chain(&self.previous);
        (1..=MAX_HISTORY).contains(&self.history.len()) && digests.all(Digest::is_sound)
    }
}

/// A change of one path's files.
#[derive(Debug, Clone)]
pub(crate) struct Change {
    pub path: PathBuf,
    /// What the disk has.
    pub before: Tree,
    pub after: Tree,
}

/// Why the files change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A later version replaces files without edits.
    Install,
    /// A version replaces whatever this host has.
    Overwrite,
    /// This host pushes its own edits. They stay on the disk in any case, so nginx must not be reloaded after a crash.
    Own,
}

#[derive(Default, Serialize, Deserialize)]
struct State {
    versions: Versions,
    /// For each path that is being changed, the digests of the lists before and after.
    journal: Vec<(PathBuf, Digest, Digest)>,
    /// nginx must load the files from before, because it may have loaded the new ones.
    needs_reload: bool,
}

/// The locked store. Only one process changes the files at a time.
pub(crate) struct Store {
    dir: PathBuf,
    state: State,
    _lock: File,
}

/// The versions that this host has. That needs no lock.
pub(crate) fn versions(state_dir: &Path) -> Result<Versions, String> {
    Ok(load_state(&state_dir.join(DIRECTORY))?.versions)
}

/// A stored tree. `None`: this host does not have it.
pub(crate) fn tree(state_dir: &Path, digest: &Digest) -> Result<Option<Tree>, String> {
    load_tree(&state_dir.join(DIRECTORY), digest)
}

/// The tree of this host's version. Without one, it is empty.
pub(crate) fn tree_of(state_dir: &Path, version: Option<&Version>) -> Result<Tree, String> {
    version.map_or(Ok(Tree::default()), |it| required_tree(&state_dir.join(DIRECTORY), &it.tree))
}

/// Takes back a change that a crash has interrupted. Waits for one that still runs. Returns true if nginx must be reloaded.
pub(crate) fn recover(state_dir: &Path) -> Result<bool, String> {
    if load_state(&state_dir.join(DIRECTORY))?.journal.is_empty() {
        return Ok(false);
    }

    let mut store = Store::lock(state_dir)?;
    let needs_reload = store.state.needs_reload;
    if !store.state.journal.is_empty() {
        tracing::warn!("a change of the shared files was interrupted, and is taken back");
        store.roll_back()?;
    }
    Ok(needs_reload)
}

impl Store {
    pub(crate) fn lock(state_dir: &Path) -> Result<Store, String> {
        let dir = state_dir.join(DIRECTORY);
        DirBuilder::new().recursive(true).mode(0o700).create(&dir).map_err(cannot("create", &dir))?;
        let lock = File::open(&dir).map_err(cannot("open", &dir))?;
        lock.lock().map_err(cannot("lock", &dir))?;
        Ok(Store { state: load_state(&dir)?, dir, _lock: lock })
    }

    /// Writes the journal, and the files. Returns the directory with copies of the edits that they have replaced, if there were any.
    pub(crate) fn begin(&mut self, changes: &[Change], purpose: Purpose) -> Result<Option<PathBuf>, String> {
        self.arm(changes, self.state.versions.clone(), purpose)?;

        let (copies, mut has_copies) = (self.new_copies(), false);
        for Change { path, before, after } in changes {
            let names = before.list.differences(&after.list);
            let expendable = if purpose == Purpose::Overwrite { &after.list } else { &before.list };
            has_copies |=
                disk::save_edits(path, &disk::read_some(path, &names)?, [expendable, &after.list], &copies)?;
            disk::write(path, &names, after)?;
        }
        Ok(has_copies.then_some(copies))
    }

    /// Records these versions, whose trees must be stored, and ends the journal.
    pub(crate) fn commit(&mut self, versions: Versions) -> Result<(), String> {
        let mut all = self.state.versions.clone();
        all.extend(versions);
        self.replace_state(State { versions: all, ..State::default() })
    }

    /// Records versions whose files this host has already.
    pub(crate) fn record(&mut self, versions: Versions) -> Result<(), String> {
        self.roll_back()?;
        self.commit(versions)
    }

    /// Returns to these versions and to the files before the changes, which were committed.
    pub(crate) fn take_back(
        &mut self,
        changes: &[Change],
        versions: Versions,
        purpose: Purpose,
    ) -> Result<(), String> {
        self.arm(changes, versions, purpose)?;
        self.roll_back()
    }

    /// Restores the files from before the journal's changes, and ends it.
    pub(crate) fn roll_back(&mut self) -> Result<(), String> {
        if self.state.journal.is_empty() {
            return Ok(());
        }

        let copies = self.new_copies();
        for (path, before, after) in &self.state.journal {
            let (before, after) = (required_tree(&self.dir, before)?, required_tree(&self.dir, after)?.list);
            let mut names = before.list.differences(&after);
            let present = disk::read_some(path, &names)?;
            if disk::save_edits(path, &present, [&before.list, &after], &copies)? {
                tracing::warn!(
                    "files in {} have changed meanwhile; copies are in {}",
                    path.display(),
                    copies.display()
                );
            }

            // A file that could not be changed would fail again.
            names.retain(|name| present.list.0.get(*name) != before.list.0.get(*name));
            disk::write(path, &names, &before)?;
        }
        self.commit(Versions::new())
    }

    /// Deletes the trees that no version needs. Until then, a committed change can be taken back.
    pub(crate) fn tidy(&self) {
        let of_versions = self.state.versions.values().flat_map(|it| it.previous.iter().chain([&it.tree]));
        let of_journal = self.state.journal.iter().flat_map(|(_, before, after)| [before, after]);
        let needed: BTreeSet<PathBuf> =
            of_versions.chain(of_journal).map(|it| tree_file(&self.dir, it)).collect();

        for file in fs::read_dir(&self.dir).into_iter().flatten().flatten().map(|it| it.path()) {
            if file.extension().is_some_and(|it| it == "tree" || it == "new") && !needed.contains(&file) {
                let _ = fs::remove_file(file);
            }
        }
    }

    /// Stores the trees of the changes, and a journal that names them.
    fn arm(&mut self, changes: &[Change], versions: Versions, purpose: Purpose) -> Result<(), String> {
        let mut journal = Vec::new();
        for Change { path, before, after } in changes {
            journal.push((path.clone(), self.save_tree(before)?, self.save_tree(after)?));
        }
        self.replace_state(State { versions, journal, needs_reload: purpose != Purpose::Own })
    }

    fn replace_state(&mut self, state: State) -> Result<(), String> {
        replace(&self.dir.join(STATE), |file| Ok(serde_json::to_writer(file, &state)?))?;
        self.state = state;
        Ok(())
    }

    fn save_tree(&self, tree: &Tree) -> Result<Digest, String> {
        let digest = tree.list.digest();
        let path = tree_file(&self.dir, &digest);
        if !path.exists() {
            replace(&path, |file| {
                serde_json::to_writer(&mut *file, &tree.list)?;
                file.write_all(b"\n")?;
                tree.contents.values().try_for_each(|bytes| file.write_all(bytes))
            })?;
        }
        Ok(digest)
    }

    fn new_copies(&self) -> PathBuf {
        self.dir.join(format!("overwritten/{:.6}", jiff::Timestamp::now()))
    }
}

fn load_state(dir: &Path) -> Result<State, String> {
    let path = dir.join(STATE);
    match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(State::default()),
        read => {
            serde_json::from_slice(&read.map_err(cannot("read", &path))?).map_err(|_| damaged(dir, &path))
        }
    }
}

fn damaged(dir: &Path, file: &Path) -> String {
    format!("{} is damaged or missing: move {} away, and restart haclusterd", file.display(), dir.display())
}

fn tree_file(dir: &Path, digest: &Digest) -> PathBuf {
    dir.join(format!("{}.tree", digest.as_str()))
}

fn required_tree(dir: &Path, digest: &Digest) -> Result<Tree, String> {
    load_tree(dir, digest)?.ok_or_else(|| damaged(dir, &tree_file(dir, digest)))
}

fn load_tree(dir: &Path, digest: &Digest) -> Result<Option<Tree>, String> {
    let path = tree_file(dir, digest);
    match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => decode_tree(read.map_err(cannot("read", &path))?.into())
            .map(Some)
            .ok_or_else(|| damaged(dir, &path)),
    }
}

fn decode_tree(mut bytes: Bytes) -> Option<Tree> {
    let line = bytes.split_to(bytes.iter().position(|byte| *byte == b'\n')? + 1);
    let list: List = serde_json::from_slice(&line).ok()?;

    let mut contents = Contents::new();
    for (digest, size) in list.files().collect::<BTreeMap<_, _>>() {
        let file = bytes.split_to(usize::try_from(size).ok()?.min(bytes.len()));
        contents.insert(Digest::of(&file), file);
        contents.get(digest)?;
    }
    Some(Tree { list, contents })
}

/// Replaces a file in one step, and waits until the disk has it.
fn replace(path: &Path, write: impl FnOnce(&mut BufWriter<File>) -> io::Result<()>) -> Result<(), String> {
    let new = path.with_extension("new");
    let steps = || {
        let mut file = BufWriter::new(
            OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&new)?,
        );
        write(&mut file)?;
        file.into_inner()?.sync_all()?;
        fs::rename(&new, path)?;
        File::open(path.parent().unwrap_or(path))?.sync_all()
    };
    steps().inspect_err(|_| drop(fs::remove_file(&new))).map_err(cannot("write", path))
}
