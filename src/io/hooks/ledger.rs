//! Stores in `hooks.json` the last state change that each hook was run for, and whether it succeeded. After a crash, the hooks that
//! have not succeeded run again. A separate thread writes the file, because a disk can hang.

use crate::io::cluster::identity::store::{StateDir, read_private};
use crate::io::cluster::state::{HOOKS as FILE, HookRecord, StateError, side_files};
use crate::io::locked;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// A handle for the thread that writes the file.
#[derive(Clone)]
pub(super) struct Ledger(Arc<(Mutex<Contents>, Condvar)>);

#[derive(Default)]
struct Contents {
    records: Vec<Arc<HookRecord>>,
    /// Number of the version in `records`.
    version: u64,
    /// Number of the version on the disk.
    stored_version: u64,
    closed: bool,
}

/// Returns the stored records. If they cannot be read, there are none, and every hook runs once more.
pub(super) fn load(dir: &Path) -> Vec<HookRecord> {
    let bytes = read_private(&dir.join(FILE)).ok().flatten();
    serde_json::from_slice(&bytes.unwrap_or_default()).unwrap_or_default()
}

impl Ledger {
    /// Starts the thread that writes the file.
    pub(crate) fn open(dir: &Path) -> Ledger {
        let ledger = Ledger(Arc::default());
        let (own, dir) = (ledger.clone(), dir.to_owned());
        let thread = std::thread::Builder::new().name("hooks.json".into());
        if let Err(error) = thread.spawn(move || own.write_versions(&dir)) {
            tracing::warn!("{FILE} is not updated, because no thread could be started: {error}");
        }
        ledger
    }

    fn contents(&self) -> MutexGuard<'_, Contents> {
        locked(&self.0.0)
    }

    /// Replaces all records, and returns the number of this version for [`Ledger::wait`].
    pub(crate) fn put<'r>(&self, records: impl Iterator<Item = &'r Arc<HookRecord>>) -> u64 {
        let mut contents = self.contents();
        contents.records = records.cloned().collect();
        contents.version += 1;
        self.0.1.notify_all();
        contents.version
    }

    /// Waits until this version is on the disk, or until the timeout.
    pub(crate) fn wait(&self, version: u64, timeout: Duration) {
        let is_older = |contents: &mut Contents| contents.stored_version < version;
        drop(self.0.1.wait_timeout_while(self.contents(), timeout, is_older));
    }

    /// Ends the thread once it has written the newest version.
    pub(crate) fn close(&self) {
        self.contents().closed = true;
        self.0.1.notify_all();
    }

    /// Writes each new version to the disk, until the ledger is closed.
    fn write_versions(&self, dir: &Path) {
        loop {
            let is_stored =
                |contents: &mut Contents| contents.stored_version == contents.version && !contents.closed;
            let contents =
                self.0.1.wait_while(self.contents(), is_stored).unwrap_or_else(PoisonError::into_inner);
            if contents.stored_version == contents.version {
                return; // closed, and the newest version is stored
            }
            let (records, version) = (contents.records.clone(), contents.version);
            drop(contents);

            let records: Vec<&HookRecord> = records.iter().map(Arc::as_ref).collect();
            let json = serde_json::to_vec(&records).unwrap_or_default();
            let state = StateDir::lock(dir).map_err(StateError::from);
            if let Err(error) = state.and_then(|state| side_files::replace(&state, FILE, &json)) {
                tracing::warn!(
                    "cannot store which hooks must still run, so a crash could prevent their runs: {error}"
                );
            }
            self.contents().stored_version = version;
            self.0.1.notify_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::hooks::StateChange;
    use crate::engine::hooks::{HookState, Kind};
    use std::os::unix::fs::PermissionsExt;

    fn record(epoch: u64) -> HookRecord {
        let (name, hook) = ("web".to_owned(), "cloud".to_owned());
        let (old_owner, new_owner, reason) = Default::default();
        let (kind, part, priority) = (Kind::Vip, HookState::Owner, 100);
        let changed = StateChange { kind, name, part, priority, old_owner, new_owner, epoch, reason };
        HookRecord { hook, changed, owed: true, addresses: vec!["10.0.0.9".into()] }
    }

    #[test]
    fn newest_version_is_on_the_disk_after_waiting_for_it() {
        let dir = crate::test_support::safe_dir();
        assert_eq!(load(dir.path()), []);
        let ledger = Ledger::open(dir.path());
        for epoch in 0..20 {
            ledger.put([&Arc::new(record(epoch))].into_iter());
        }
        let version = ledger.put([&Arc::new(record(20))].into_iter());
        ledger.wait(version, Duration::from_secs(10));
        assert_eq!(load(dir.path()), [record(20)]);
        let mode = std::fs::metadata(dir.path().join(FILE)).unwrap().permissions().mode();
        assert_eq!(mode & 0o7777, 0o600);
        ledger.close();
        ledger.wait(version + 1, Duration::from_millis(10));
    }

    #[test]
    fn damaged_file_counts_as_missing() {
        let dir = crate::test_support::safe_dir();
        StateDir::lock(dir.path()).unwrap().replace(FILE, b"{\"x\": 1").unwrap();
        assert_eq!(load(dir.path()), []);
    }
}
