//! The rules block, so each command, conversation and round has a thread of its own.

use super::SharedFiles;
use super::service::Services;
use super::worker::Worker;
use crate::io::files::disk::HostDisk;
use haclusterd_files::host::Host;
use std::sync::Arc;
use std::thread;
use tokio::sync::oneshot;

impl SharedFiles {
    /// Begins a job with the present configuration.
    pub(super) fn spawn(
        self: &Arc<Self>,
        job: impl FnOnce(&Host, &Worker) + Send + 'static,
    ) -> Result<(), String> {
        let worker = Worker::new(self.clone());
        let work = move || {
            // It gives the job's memory back, so it is dropped last.
            let disk = HostDisk::new(&worker.files.node.state_dir);
            let (scope, worker) = (worker.files.files().map(|it| it.scope).unwrap_or_default(), worker);
            let service = Services::new(&worker, &scope, worker.files.readers());
            let SharedFiles { node, memory, .. } = &*worker.files;
            job(
                &Host {
                    name: &node.name,
                    scope: &scope,
                    disk: &disk,
                    service: &service,
                    cluster: &worker,
                    memory,
                },
                &worker,
            );
        };
        let spawned = thread::Builder::new().name("files".into()).spawn(work);
        spawned.map(drop).map_err(|error| format!("cannot start a thread for the shared files: {error}"))
    }

    /// The same, and returns its result.
    pub(super) async fn work<T: Send + 'static>(
        self: &Arc<Self>,
        job: impl FnOnce(&Host, &Worker) -> T + Send + 'static,
    ) -> Result<T, String> {
        let (sender, result) = oneshot::channel();
        self.spawn(move |host, worker| drop(sender.send(job(host, worker))))?;
        result.await.map_err(|_| "the thread for the shared files has failed".into())
    }
}
