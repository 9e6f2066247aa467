//! Threads for the requests that only keep things as they are, or read them.
//!
//! Most requests wait for the kernel's RTNL lock, which a driver or another program can hold for a second. The core thread
//! must send adverts meanwhile.

use futures::future::BoxFuture;
use std::io;
use tokio::sync::{mpsc, oneshot};

/// Enough for the routes and addresses of all VIPs. With more, the kernel hangs.
const MAX_JOBS: usize = 4096;

/// Runs jobs one after the other. The thread ends with the last clone.
#[derive(Debug, Clone)]
pub(super) struct Upkeep(mpsc::Sender<BoxFuture<'static, ()>>);

impl Upkeep {
    pub(crate) fn start(name: &str) -> io::Result<Upkeep> {
        let (sender, mut jobs) = mpsc::channel::<BoxFuture<'static, ()>>(MAX_JOBS);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        std::thread::Builder::new().name(name.into()).spawn(move || {
            runtime.block_on(async {
                while let Some(job) = jobs.recv().await {
                    job.await;
                }
            });
        })?;
        Ok(Upkeep(sender))
    }

    /// Queues a job, which also runs if nobody waits for its result. If the queue is full, there is no result.
    pub(crate) fn run<T: Send + 'static>(
        &self,
        job: impl Future<Output = T> + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (sender, result) = oneshot::channel();
        let _ = self.0.try_send(Box::pin(async move { drop(sender.send(job.await)) }));
        result
    }
}
