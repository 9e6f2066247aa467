//! The state directory: private files, each of which is always replaced as a whole.
//!
//! A new version is written to a temporary file, synced and renamed; then the directory is synced. So readers need no
//! lock, and the old file stays if the disk is full or the power fails. The daemon and the commands use a lock file,
//! so that only one of them writes at a time.

use rustix::fs::{Access, AtFlags, CWD, FlockOperation, accessat, flock, statvfs};
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Time to wait for the lock. A writer normally holds it for two syncs, and each can take a second on a busy disk.
const LOCK_TIMEOUT: Duration = Duration::from_secs(8);
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Why a file in the state directory cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("cannot {doing} {}: {source}; {}", path.display(), remedy(source))]
    Io { doing: &'static str, path: PathBuf, source: io::Error },
    #[error("{} already exists and is kept; move it away if it is not needed", .0.display())]
    Exists(PathBuf),
    #[error(
        "{} contains secrets, but other users can open it (mode {mode:04o}): run `chmod 600 {}`, and create \
         new secrets if others may have read it",
        path.display(), path.display()
    )]
    TooOpen { path: PathBuf, mode: u32 },
    #[error(
        "other users can replace files in {} (mode {mode:04o}): run `chmod 700 {}` or set another --state-dir",
        path.display(), path.display()
    )]
    DirectoryTooOpen { path: PathBuf, mode: u32 },
    #[error("{} is locked by another haclusterd process: wait until it has ended, then try again", .0.display())]
    Busy(PathBuf),
}

impl StoreError {
    #[must_use]
    pub(crate) fn is_full_disk(&self) -> bool {
        matches!(self, StoreError::Io { source, .. } if source.kind() == io::ErrorKind::StorageFull)
    }
}

fn remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => "that disk is full: make room on it",
        io::ErrorKind::PermissionDenied => "run this as the user that owns it, usually root",
        io::ErrorKind::ReadOnlyFilesystem => "mount it writable or set another --state-dir",
        io::ErrorKind::NotADirectory | io::ErrorKind::AlreadyExists => "set another --state-dir",
        _ => "repair the file system or set another --state-dir",
    }
}

/// A locked state directory. Only the holder may write its files.
#[derive(Debug)]
pub struct StateDir {
    path: PathBuf,
    owner: (u32, u32),
    _lock: File,
}

impl StateDir {
    /// Locks the directory, and creates it if necessary. Waits up to 8 s, so the core thread must not call this.
    ///
    /// # Errors
    /// If another process keeps the lock, if other users may write to the directory, or if the file system refuses.
    pub fn lock(path: &Path) -> Result<StateDir, StoreError> {
        DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(io_error("create", path))?;
        let owner = StateDir::owner(path)?;
        let file = path.join("state.lock");
        let lock = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .mode(0o600)
            .open(&file)
            .map(|lock| give(lock, owner))
            .map_err(io_error("write", &file))?;
        let give_up = Instant::now() + LOCK_TIMEOUT;
        while let Err(error) = flock(&lock, FlockOperation::NonBlockingLockExclusive) {
            if error != rustix::io::Errno::WOULDBLOCK {
                return Err(io_error("lock", &file)(error.into()));
            }
            if Instant::now() >= give_up {
                return Err(StoreError::Busy(file));
            }
            std::thread::sleep(LOCK_RETRY_INTERVAL);
        }
        Ok(StateDir { path: path.into(), owner, _lock: lock })
    }

    /// Returns the user and the group that own the directory.
    ///
    /// # Errors
    /// If other users may write to the directory, so that it cannot be locked.
    pub(crate) fn owner(path: &Path) -> Result<(u32, u32), StoreError> {
        let about = fs::metadata(path).map_err(io_error("open", path))?;
        let mode = about.permissions().mode() & 0o7777;
        if mode & 0o022 != 0 {
            return Err(StoreError::DirectoryTooOpen { path: path.into(), mode });
        }
        Ok((about.uid(), about.gid()))
    }

    /// Checks that files can be written to the directory, without writing any.
    ///
    /// # Errors
    /// If the file system is full or read-only, or this user must not write there.
    pub(crate) fn check_writable(path: &Path) -> Result<(), StoreError> {
        let check = || {
            accessat(CWD, path, Access::WRITE_OK, AtFlags::EACCESS)?;
            let room = statvfs(path)?;
            // Like `df`, this ignores the blocks that are reserved for root. Some file systems report no numbers.
            let is_full =
                (room.f_blocks > 0 && room.f_bavail == 0) || (room.f_files > 0 && room.f_ffree == 0);
            if is_full { Err(rustix::io::Errno::NOSPC) } else { Ok(()) }
        };
        check().map_err(|error| io_error("write to", path)(error.into()))
    }

    #[must_use]
    pub(crate) fn dir(&self) -> &Path {
        &self.path
    }

    #[must_use]
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Creates a file. Fails if it already exists.
    pub(crate) fn create(&self, name: &str, bytes: &[u8]) -> Result<(), StoreError> {
        let path = self.path(name);
        let draft = self.write_draft(name, bytes)?;
        // Unlike `rename`, `hard_link` fails if the file exists.
        let linked = fs::hard_link(&draft, &path).map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => StoreError::Exists(path.clone()),
            _ => io_error("write", &path)(error),
        });
        let _ = fs::remove_file(&draft);
        linked?;
        self.sync()
    }

    /// Writes a file, and replaces the old version if there is one.
    pub(crate) fn replace(&self, name: &str, bytes: &[u8]) -> Result<(), StoreError> {
        let path = self.path(name);
        let draft = self.write_draft(name, bytes)?;
        fs::rename(&draft, &path).map_err(io_error("write", &path))?;
        self.sync()
    }

    /// Gives a file another name, and replaces the file with that name.
    pub(crate) fn rename(&self, from: &str, to: &str) -> Result<(), StoreError> {
        let path = self.path(to);
        fs::rename(self.path(from), &path).map_err(io_error("write", &path))?;
        self.sync()
    }

    /// Removes a file that [`StateDir::create`] has created, if a later step has failed.
    pub(crate) fn remove(&self, name: &str) {
        let _ = fs::remove_file(self.path(name));
    }

    /// Checks that a small file can be written, before a step that cannot be undone.
    pub(crate) fn check_room(&self) -> Result<(), StoreError> {
        self.check_room_for(16 * 1024)
    }

    /// Like [`StateDir::check_room`], for this number of bytes.
    pub(crate) fn check_room_for(&self, size: usize) -> Result<(), StoreError> {
        let draft = self.write_draft("room", &vec![0; size]).map_err(|error| match error {
            StoreError::Io { source, .. } => io_error("write to", &self.path)(source),
            other => other,
        })?;
        let _ = fs::remove_file(draft);
        Ok(())
    }

    fn write_draft(&self, name: &str, bytes: &[u8]) -> Result<PathBuf, StoreError> {
        let draft = self.path(&format!(".{name}.tmp"));
        // A killed writer may have left this file. No other process uses it, because this one has the lock.
        let _ = fs::remove_file(&draft);
        let written = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&draft)
            .map(|file| give(file, self.owner))
            .and_then(|mut file| file.write_all(bytes).and_then(|()| file.sync_all()));
        written.map_err(|error| {
            let _ = fs::remove_file(&draft);
            io_error("write", &self.path(name))(error)
        })?;
        Ok(draft)
    }

    fn sync(&self) -> Result<(), StoreError> {
        File::open(&self.path).and_then(|dir| dir.sync_all()).map_err(io_error("sync", &self.path))
    }
}

/// Gives a file to the owner of the directory. The daemon may run as that user and must be able to read what root's
/// commands write. If this process may not change the owner, the file stays as it is.
fn give(file: File, (user, group): (u32, u32)) -> File {
    if file.metadata().is_ok_and(|about| about.uid() != user) {
        let _ = fchown(&file, Some(user), Some(group));
    }
    file
}

/// Reads a private file. Returns `None` if it does not exist. Its size has no limit here, because only haclusterd writes such files,
/// and limits their content.
///
/// # Errors
/// If other users may open the file, or if it cannot be read.
pub(crate) fn read_private(path: &Path) -> Result<Option<Vec<u8>>, StoreError> {
    let mut file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(io_error("read", path)(error)),
    };
    let mode = file.metadata().map_err(io_error("read", path))?.permissions().mode() & 0o7777;
    if mode & 0o077 != 0 {
        return Err(StoreError::TooOpen { path: path.into(), mode });
    }
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes).map_err(io_error("read", path))?;
    Ok(Some(bytes))
}

fn io_error(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StoreError + use<> {
    let path = path.to_path_buf();
    move |source| StoreError::Io { doing, path, source }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dir() -> tempfile::TempDir {
        crate::test_support::safe_dir()
    }

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o7777
    }

    #[test]
    fn files_are_private_and_no_temporary_files_remain() {
        let parent = dir();
        let path = parent.path().join("a/state");
        let state = StateDir::lock(&path).unwrap();
        state.create("x", b"1").unwrap();
        state.replace("x", b"2").unwrap();
        assert_eq!((mode(&path), mode(&path.join("x"))), (0o700, 0o600));
        assert_eq!(read_private(&path.join("x")).unwrap().unwrap(), b"2");
        let mut names: Vec<_> =
            fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        assert_eq!(names, ["state.lock", "x"]);
    }

    #[test]
    fn files_belong_to_the_owner_of_the_directory() {
        if crate::test_support::lacks_root() {
            return;
        }

        let dir = dir();
        std::os::unix::fs::chown(dir.path(), Some(12345), Some(12346)).unwrap();
        StateDir::lock(dir.path()).unwrap().replace("x", b"1").unwrap();
        for name in ["x", "state.lock"] {
            let about = fs::metadata(dir.path().join(name)).unwrap();
            assert_eq!((about.uid(), about.gid()), (12345, 12346), "{name}");
        }
    }

    #[test]
    fn create_never_overwrites() {
        let dir = dir();
        let state = StateDir::lock(dir.path()).unwrap();
        state.create("x", b"1").unwrap();
        assert!(matches!(state.create("x", b"2"), Err(StoreError::Exists(_))));
        assert_eq!(read_private(&dir.path().join("x")).unwrap().unwrap(), b"1");
    }

    #[test]
    fn second_writer_waits_and_then_fails() {
        let dir = dir();
        let first = StateDir::lock(dir.path()).unwrap();
        assert!(matches!(StateDir::lock(dir.path()), Err(StoreError::Busy(_))));
        drop(first);
        StateDir::lock(dir.path()).unwrap();
    }

    #[test]
    fn files_that_other_users_can_read_or_replace_are_refused() {
        let dir = dir();
        let path = dir.path().join("x");
        StateDir::lock(dir.path()).unwrap().create("x", b"1").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        let error = read_private(&path).unwrap_err().to_string();
        assert!(error.contains("mode 0640") && error.contains("chmod 600"), "{error}");
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o775)).unwrap();
        assert!(matches!(StateDir::lock(dir.path()), Err(StoreError::DirectoryTooOpen { mode: 0o775, .. })));
    }

    #[test]
    fn path_that_cannot_be_a_directory_is_named_in_the_error() {
        let dir = dir();
        fs::write(dir.path().join("file"), b"").unwrap();
        let error = StateDir::lock(&dir.path().join("file/state")).unwrap_err().to_string();
        assert!(error.contains("file/state") && error.contains("--state-dir"), "{error}");
    }
}
