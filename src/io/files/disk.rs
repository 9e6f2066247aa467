//! This host's disk, as the rules see it: the shared paths, and `files/` in the state directory.

use super::{cannot, mounts, read, write};
use crate::io::sys::heap::Loan;
use bytes::Bytes;
use haclusterd_files::host::{Disk, Reading};
use haclusterd_files::scope::Scope;
use haclusterd_files::store::{Copies, Store};
use haclusterd_files::tree::{List, Tree};
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{BufWriter, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The store's directory within the state directory.
pub(crate) const STORE: &str = "files";
/// A list needs about this many bytes of memory for each entry, with its copies.
const ENTRY_MEMORY: usize = 2048;

/// From its first change of the store until it is dropped, no other process can change that.
pub(crate) struct HostDisk {
    store: PathBuf,
    lock: OnceCell<File>,
    /// The memory for the trees, which is given back at the end.
    memory: Loan,
}

impl HostDisk {
    pub(crate) fn new(state_dir: &Path) -> HostDisk {
        HostDisk { store: state_dir.join(STORE), lock: OnceCell::new(), memory: Loan::default() }
    }

    fn lock(&self) -> Result<(), String> {
        if self.lock.get().is_none() {
            let dir = &self.store;
            DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(cannot("create", dir))?;
            let lock = File::open(dir).map_err(cannot("open", dir))?;
            lock.lock().map_err(cannot("lock", dir))?;
            let _ = self.lock.set(lock);
        }
        Ok(())
    }

    /// Restores the files of a change that a crash has interrupted. Waits for one that still runs.
    pub(crate) fn recover(&self) -> Result<(), String> {
        if !Store::open(self)?.is_changing() {
            return Ok(());
        }

        self.lock()?;
        let (mut store, mut copies) = (Store::open(self)?, Copies::default());
        if store.is_changing() {
            tracing::warn!("a change of the shared files was interrupted, and is taken back");
        }
        let result = store.roll_back(&mut copies);
        if let Some(command) = copies.command() {
            tracing::warn!("files were edited during that change; to get them back: {command}");
        }
        result
    }
}

impl Disk for HostDisk {
    fn read(&self, root: &Path, scope: &Scope) -> Result<Reading, String> {
        let reading = read::all(root, scope);
        // A tree beyond the limits has used as much as they allow.
        self.memory.note(reading.as_ref().map_or(usize::MAX, |Reading { tree, .. }| {
            tree.contents.values().map(Bytes::len).sum::<usize>() + ENTRY_MEMORY * tree.list.0.len()
        }));
        reading
    }

    fn read_some(&self, root: &Path, names: &BTreeSet<&str>) -> Result<Tree, String> {
        read::some(root, names)
    }

    fn write(&self, root: &Path, names: &BTreeSet<&str>, tree: &Tree) -> Result<(), String> {
        write::some(root, names, tree)
    }

    fn sweep(&self, root: &Path, names: &BTreeSet<&str>) {
        write::sweep(root, names);
    }

    fn check(&self, root: &Path, before: &List, after: &List) -> Result<(), String> {
        write::owners(root, after)?;

        // They may share one disk. The store keeps both trees, and copies of what is replaced.
        let names = before.differences(after);
        let written = write::size_of(after, names.iter().copied());
        let stored = before.files().chain(after.files()).map(|(_, size)| size).sum::<u64>();
        write::check_room(root, written)?;
        write::check_room(&self.store, written + stored + write::size_of(before, names))
    }

    fn check_replaceable(&self, root: &Path, files: &BTreeSet<PathBuf>) -> Result<(), String> {
        mounts::check(root, |file| files.contains(file))
    }

    fn store(&self) -> &Path {
        &self.store
    }

    fn load(&self, name: &str) -> Result<Option<Bytes>, String> {
        let path = self.store.join(name);
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read.map_err(cannot("read", &path))?,
        };
        if name.ends_with(".tree") {
            self.memory.note(bytes.len());
        }
        Ok(Some(bytes.into()))
    }

    fn save(&self, name: &str, parts: &[&[u8]]) -> Result<(), String> {
        self.lock()?;
        let path = self.store.join(name);
        let new = path.with_extension("new");
        let steps = || {
            let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&new)?;
            let mut file = BufWriter::new(file);
            parts.iter().try_for_each(|part| file.write_all(part))?;
            file.into_inner()?.sync_all()?;
            fs::rename(&new, &path)?;
            File::open(&self.store)?.sync_all()
        };
        steps().inspect_err(|_| drop(fs::remove_file(&new))).map_err(cannot("write", &path))
    }

    fn remove(&self, name: &str) {
        let _ = fs::remove_file(self.store.join(name));
    }

    fn stored(&self) -> BTreeMap<String, u64> {
        let mut sizes = BTreeMap::new();
        for entry in fs::read_dir(&self.store).into_iter().flatten().flatten() {
            if let (Ok(name), Ok(file)) = (entry.file_name().into_string(), entry.metadata())
                && file.is_file()
            {
                sizes.insert(name, file.len());
            }
        }
        sizes
    }

    fn new_copies(&self) -> PathBuf {
        self.store.join(format!("overwritten/{:.6}", jiff::Timestamp::now()))
    }
}
