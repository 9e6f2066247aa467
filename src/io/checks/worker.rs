//! A thread for calls that can hang, for example on a disk that is gone. The caller waits no longer than its timeout. While a call
//! hangs, no other one is started.

use std::time::Duration;
use tokio::sync::mpsc;

/// Runs one function in a thread of its own, with requests of type `Q` and results of type `T`.
pub(super) struct BlockingWorker<Q, T> {
    /// The error says why the thread could not be started.
    requests: Result<std::sync::mpsc::Sender<Q>, String>,
    results: mpsc::UnboundedReceiver<T>,
    /// The thread has not yet returned the result of the last request.
    is_busy: bool,
}

/// Why there is no result.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum WorkerError {
    NoThread(String),
    /// This call, or an earlier one, takes longer than the timeout.
    Hangs,
}

impl WorkerError {
    /// Returns the reason as text: `hangs` if the call hangs.
    pub(crate) fn describe(self, hangs: impl Into<String>) -> String {
        match self {
            WorkerError::NoThread(reason) => reason,
            WorkerError::Hangs => hangs.into(),
        }
    }
}

impl<Q: Send + 'static, T: Send + 'static> BlockingWorker<Q, T> {
    /// Starts the thread. For each request, `work` must send one result. It may clean up after that. The thread ends when this value
    /// is dropped and `work` has returned.
    pub(crate) fn new(
        name: &str,
        mut work: impl FnMut(Q, &mpsc::UnboundedSender<T>) + Send + 'static,
    ) -> BlockingWorker<Q, T> {
        let (requests, received) = std::sync::mpsc::channel::<Q>();
        let (sender, results) = mpsc::unbounded_channel();
        // The kernel keeps 15 characters of a thread's name.
        let builder = std::thread::Builder::new().name(name.chars().take(15).collect());
        let thread = builder.spawn(move || received.iter().for_each(|request| work(request, &sender)));
        let requests = thread.map(|_| requests).map_err(|error| format!("cannot start a thread: {error}"));
        BlockingWorker { requests, results, is_busy: false }
    }

    /// Runs the function and returns its result. If an earlier call has not returned yet, waits for that one instead, and returns its
    /// result.
    pub(crate) async fn run(&mut self, request: Q, timeout: Duration) -> Result<T, WorkerError> {
        let requests = self.requests.as_ref().map_err(|reason| WorkerError::NoThread(reason.clone()))?;
        if !self.is_busy {
            requests.send(request).map_err(|_| WorkerError::Hangs)?;
            self.is_busy = true;
        }
        let result = tokio::time::timeout(timeout, self.results.recv()).await;
        let result = result.ok().flatten().ok_or(WorkerError::Hangs)?;
        self.is_busy = false;
        Ok(result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn hanging_call_is_not_repeated_and_its_late_result_counts() {
        let (permit, permits) = std::sync::mpsc::channel();
        let mut calls = 0;
        let mut worker = BlockingWorker::new("test", move |(), result| {
            permits.recv().unwrap();
            calls += 1;
            let _ = result.send(calls);
        });
        permit.send(()).unwrap();
        let long = Duration::from_secs(5);
        assert_eq!(worker.run((), long).await, Ok(1));
        for _ in 0..3 {
            assert_eq!(worker.run((), Duration::from_millis(20)).await, Err(WorkerError::Hangs));
        }
        permit.send(()).unwrap();
        assert_eq!(worker.run((), long).await, Ok(2), "called once");
        assert_eq!(worker.run((), Duration::from_millis(20)).await, Err(WorkerError::Hangs));
    }
}
