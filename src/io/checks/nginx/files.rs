//! Notices edits of nginx's files with which it would not start again (L7).

use super::conf::{self, Outline};
use super::{READ_TIMEOUT, Shared};
use crate::io::locked;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

const LOOK_INTERVAL: Duration = Duration::from_secs(5);
/// Files that have failed are tested again after this time, because the cause may be elsewhere. Each test adds a line to the error log.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// The files of a configuration, as they were read.
#[derive(Debug, Clone)]
pub(super) struct Files {
    pub outline: Arc<Outline>,
    pub log_dirs: Vec<PathBuf>,
    /// When the reading began.
    pub read_at: SystemTime,
}

/// The last change of some files, and how many of them are missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Stamp {
    changed_at: SystemTime,
    missing: usize,
}

impl Files {
    /// Whether a file of the configuration was edited or deleted since. This can block.
    pub(super) fn are_outdated(&self) -> bool {
        self.is_new(Stamp::of(&self.outline.files))
    }

    fn is_new(&self, stamp: Stamp) -> bool {
        stamp.missing > 0 || stamp.changed_at > self.read_at
    }

    /// The stamp of all that a start of nginx needs. This can block.
    fn stamp(&self) -> Stamp {
        let Outline { files, other_paths, .. } = &*self.outline;
        let mut stamp = Stamp::of(files.iter().chain(other_paths));
        stamp.missing += self.log_dirs.iter().filter(|dir| !dir.exists()).count();
        stamp
    }
}

impl Stamp {
    fn of<'a>(paths: impl IntoIterator<Item = &'a PathBuf>) -> Stamp {
        let mut stamp = Stamp { changed_at: SystemTime::UNIX_EPOCH, missing: 0 };
        for path in paths {
            match path.metadata() {
                // Unlike the time of the last write, no copy preserves this one.
                Ok(file) => {
                    let time =
                        Duration::new(file.ctime().unsigned_abs(), file.ctime_nsec().try_into().unwrap_or(0));
                    stamp.changed_at = stamp.changed_at.max(SystemTime::UNIX_EPOCH + time);
                }
                Err(_) => stamp.missing += 1,
            }
        }
        stamp
    }
}

/// Tests the files whenever they have changed, until it is dropped. `command` starts nginx.
pub(super) async fn watch(command: Vec<String>, mut files: Files, shared: Arc<Shared>) {
    let (mut seen, mut tested, mut failed_at) = (None, None, None::<Instant>);
    loop {
        sleep(LOOK_INTERVAL).await;
        let looked_at = files.clone();
        let Ok(stamp) = spawn_blocking(move || looked_at.stamp()).await else { continue };

        // An edit is usually followed by a reload or a restart, which a test could disturb.
        let is_at_rest = seen.replace(stamp) == Some(stamp);
        let is_untested = tested.map_or(files.is_new(stamp), |tested| tested != stamp);
        if is_at_rest && (is_untested || failed_at.is_some_and(|at| at.elapsed() >= RETRY_INTERVAL)) {
            tested = Some(stamp);
            let result = conf::find(&command, READ_TIMEOUT).await;
            failed_at = result.is_err().then(Instant::now);
            locked(&shared.sites).error = result.as_ref().err().cloned();
            if let Ok(info) = result {
                (files.outline, files.log_dirs) = (info.outline, info.log_dirs);
            }
        }
    }
}
