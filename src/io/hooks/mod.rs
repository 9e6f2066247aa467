//! Reports state changes of VIPs on this node to other programs: to hooks, by mail, and by keepalived's notify programs and FIFO.
//!
//! * `alert`: messages about the whole cluster.
//! * `dispatcher`: decides what to run for each change, and when.
//! * `run`: runs a program or sends a webhook, in a separate thread.
//! * `setup`: runs the programs for the daemon's start and stop.
//! * `instances`: translates changes into those that keepalived's notifications know.
//! * `message`: the contents of all kinds of messages.
//! * `ledger`: stores which hooks must still run, so that they do after a crash.
//! * `fifo`, `mail`, `webhook`: the ways to send a message.
//! * `host_name`, `proxy`: what mails and webhooks take from the host.
//!
//! Nothing here blocks the background thread: slow work has its own threads, and the queues are limited.

pub(crate) mod alert;
mod dispatcher;
mod fifo;
mod host_name;
mod instances;
mod ledger;
mod mail;
mod message;
mod proxy;
mod run;
pub(crate) mod setup;
#[cfg(test)]
mod tests;
mod webhook;

pub(crate) use run::run_programs;

use crate::config::Config;
use crate::engine::hooks::{HookState, StateChange};
use crate::io::locked;
use haclusterd_proto::problem::{Problem, ProblemKind};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot};

/// Maximum number of requests waiting for the dispatcher: 16 for each VIP that a node can have.
const MAX_QUEUED: usize = 16 * 1024;
/// Maximum length of a reason in bytes. It can have the output of a check.
const MAX_REASON: usize = 2048;
/// How long a stopping daemon waits for hooks.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// Sends requests to the dispatcher.
#[derive(Debug)]
pub(crate) struct Hooks {
    dispatcher: mpsc::Sender<Request>,
    counters: Arc<Counters>,
    /// The state `stop` was reported, so the daemon must wait for the hooks.
    stop_reported: AtomicBool,
}

#[derive(Debug)]
enum Request {
    StateChange(Box<StateChange>),
    Reconfigure(Box<Config>),
    /// Answer once nothing runs or waits.
    WaitUntilIdle(oneshot::Sender<()>),
}

/// Counters since the start of the daemon, and the hooks that are failing now.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    run: AtomicU64,
    failed: AtomicU64,
    fifo_dropped: AtomicU64,
    mails_sent: AtomicU64,
    mails_failed: AtomicU64,
    mails_waiting: AtomicU64,
    failing: Mutex<Vec<FailingHook>>,
}

#[derive(Debug)]
struct FailingHook {
    hook: String,
    since: Instant,
    error: String,
}

impl Hooks {
    /// Starts the dispatcher. Must be called inside a tokio runtime.
    #[must_use]
    pub(crate) fn start(config: &Config, state_dir: &Path) -> Hooks {
        let (dispatcher, requests) = mpsc::channel(MAX_QUEUED);
        let counters: Arc<Counters> = Arc::default();
        tokio::spawn(
            dispatcher::Dispatcher::open(config.clone(), state_dir, counters.clone()).serve(requests),
        );
        Hooks { dispatcher, counters, stop_reported: AtomicBool::new(false) }
    }

    /// Reports a change of state to all hooks that it concerns.
    pub(crate) fn changed(&self, mut changed: Box<StateChange>) {
        changed.reason = haclusterd_proto::member::line(&changed.reason, MAX_REASON);
        self.stop_reported.fetch_or(changed.part == HookState::Stop, Ordering::Relaxed);
        self.send(Request::StateChange(changed));
    }

    /// Applies a new configuration. Hooks that are new or have changed run for the current states, and all learn the end of
    /// the VIPs that are gone.
    pub(crate) fn reconfigure(&self, config: Box<Config>) {
        self.send(Request::Reconfigure(config));
    }

    fn send(&self, request: Request) {
        if self.dispatcher.try_send(request).is_err() {
            tracing::warn!("hooks miss a change: {MAX_QUEUED} changes are waiting already");
        }
    }

    /// Waits up to 3 s for hooks that run because the daemon stops. Returns at once after a graceful restart, because then there are
    /// none.
    pub(crate) async fn stop(&self) {
        if !self.stop_reported.load(Ordering::Relaxed) {
            return;
        }
        let (answer, idle) = oneshot::channel();
        self.send(Request::WaitUntilIdle(answer));
        if tokio::time::timeout(STOP_TIMEOUT, idle).await.is_err() {
            let timeout = humantime::format_duration(STOP_TIMEOUT);
            tracing::warn!("some hooks or mails for the stop of the daemon did not finish within {timeout}");
        }
    }

    #[must_use]
    pub(crate) fn counters(&self) -> Arc<Counters> {
        self.counters.clone()
    }
}

impl Counters {
    /// Names and values, as in `status -o json`.
    #[must_use]
    pub(crate) fn all(&self) -> [(&'static str, u64); 5] {
        let Counters { run, failed, fifo_dropped, mails_sent, mails_failed, .. } = self;
        [
            ("hooks_run", run),
            ("hooks_failed", failed),
            ("notify_fifo_dropped", fifo_dropped),
            ("mails_sent", mails_sent),
            ("mails_failed", mails_failed),
        ]
        .map(|(name, count)| (name, count.load(Ordering::Relaxed)))
    }

    /// Returns a problem for each hook that is failing, for however many VIPs. The log names them.
    #[must_use]
    pub(crate) fn problems(&self) -> Vec<Problem> {
        let failing = locked(&self.failing);
        let problem = |same: &[FailingHook]| {
            let FailingHook { hook, since, error } = same.iter().min_by_key(|one| one.since)?;
            Some(Problem::from(ProblemKind::HookFails { hook, error }).with_age(since.elapsed()))
        };
        failing.chunk_by(|one, next| one.hook == next.hook).filter_map(problem).collect()
    }
}
