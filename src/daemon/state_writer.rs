//! Writes files of the state directory in their order, without making the background thread wait. That thread must pass on a new
//! voter set within a lease, and a write can take seconds.

use crate::io::cluster::state::StateError;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// Maximum number of writes that wait. Further ones are dropped: the disk hangs.
const QUEUE: usize = 64;
/// Interval at which a write that has failed is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

type Write = Arc<dyn Fn(&Path) -> Result<(), StateError> + Send + Sync>;

enum Job {
    Write(&'static str, Write),
    Flush(oneshot::Sender<()>),
}

#[derive(Clone)]
pub(super) struct StateWriter(mpsc::Sender<Job>);

impl StateWriter {
    /// Starts the task that writes. It ends with the runtime.
    pub(crate) fn start(dir: PathBuf) -> StateWriter {
        let (sender, jobs) = mpsc::channel(QUEUE);
        tokio::spawn(run(dir, jobs));
        StateWriter(sender)
    }

    /// Queues `write`, which stores `what` in the directory. A failed write is repeated until it succeeds, or until a newer write of
    /// `what` replaces it.
    pub(crate) fn store(
        &self,
        what: &'static str,
        write: impl Fn(&Path) -> Result<(), StateError> + Send + Sync + 'static,
    ) {
        if self.0.try_send(Job::Write(what, Arc::new(write))).is_err() {
            tracing::warn!("cannot store {what}: the disk of the state directory does not answer");
        }
    }

    /// Waits until all earlier writes were tried, and those that had failed once more.
    pub(crate) async fn flush(&self) {
        let (sender, done) = oneshot::channel();
        let _ = self.0.send(Job::Flush(sender)).await;
        let _ = done.await;
    }
}

async fn run(dir: PathBuf, mut jobs: mpsc::Receiver<Job>) {
    let mut failed: BTreeMap<&'static str, Write> = BTreeMap::new();
    let mut retry = tokio::time::interval(RETRY_INTERVAL);
    retry.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let mut flushed = None;
        let writes = tokio::select! {
            job = jobs.recv() => match job {
                Some(Job::Write(what, write)) => BTreeMap::from([(what, write)]),
                Some(Job::Flush(done)) => {
                    flushed = Some(done);
                    failed.clone()
                }
                None => return,
            },
            _ = retry.tick(), if !failed.is_empty() => failed.clone(),
        };
        for (what, write) in writes {
            let (dir, attempt) = (dir.clone(), write.clone());
            match tokio::task::spawn_blocking(move || attempt(&dir)).await {
                Ok(Err(error)) => {
                    if failed.insert(what, write).is_none() {
                        tracing::warn!("cannot store {what}: {error}");
                    }
                }
                _ => drop(failed.remove(what)),
            }
        }
        if let Some(done) = flushed {
            let _ = done.send(());
        }
    }
}
