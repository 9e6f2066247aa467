//! The part of the nginx check that tests whether nginx answers.
//!
//! Without `url`, only nginx itself is tested. With `url`, the page decides whether the check passes, and the test
//! of nginx decides the degree of a failure.

use super::super::http::{Answer, Client, Failure, FailureKind};
use super::super::schedule;
use super::super::worker::BlockingWorker;
use super::limit::{Limits, Recorded, Workers};
use super::liveness::Liveness;
use super::plan::Plan;
use super::{HTTP, ReportPart, Shared};
use crate::config::Check;
use crate::engine::health::Outcome;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::watch;

/// Timeout for finding out whether nginx is at its limit.
const LIMIT_TIMEOUT: Duration = Duration::from_millis(250);

pub(super) struct Answers {
    /// Requests the configured `url`.
    page: Option<Arc<Client>>,
    liveness: Liveness,
    /// Requests nginx's `stub_status`.
    stub_status: Option<Client>,
    limits: LimitWorker,
    /// Maximum number of connections of one worker.
    worker_connections: u64,
    /// See [`Plan::serves_nothing`].
    serves_nothing: bool,
    shared: Arc<Shared>,
    check: Check,
}

impl Answers {
    pub(crate) fn new(check: &Check, plan: &Plan, page: Option<Arc<Client>>, shared: Arc<Shared>) -> Answers {
        Answers {
            page,
            liveness: Liveness::new(plan.limits.master.clone(), plan.endpoints.clone(), check.counting.fall),
            stub_status: plan.stub_status.clone().map(Client::new),
            limits: LimitWorker::new(plan.limits.clone()),
            worker_connections: plan
                .limits
                .worker_connections
                .unwrap_or(super::conf::WORKER_CONNECTIONS)
                .into(),
            serves_nothing: plan.serves_nothing,
            shared,
            check: check.clone(),
        }
    }

    /// `restarting`: true while nginx is being restarted.
    pub(crate) async fn run(mut self, mut restarting: watch::Receiver<bool>, report: ReportPart) {
        let mut schedule = schedule(&self.check);
        loop {
            schedule.tick().await;
            let outcome = self.test().await;
            // If the request failed because nginx has exited, the kernel reports the exit within this time.
            if matches!(outcome, Outcome::Fail(_) | Outcome::BadPage(_)) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            // Results during a restart do not count.
            if *restarting.borrow() {
                let _ = restarting.wait_for(|restarting| !restarting).await;
                schedule.reset_immediately();
                continue;
            }
            report(HTTP, outcome);
        }
    }

    async fn test(&mut self) -> Outcome {
        if self.shared.is_cleared.swap(false, Ordering::Relaxed) {
            self.liveness.clear();
        }
        let Recorded { workers, turned_away } = self.limits.record().await;
        let outcome = match self.page.clone() {
            Some(page) => self.test_page(&page).await,
            None => self.test_nginx(turned_away).await,
        };
        if !matches!(outcome, Outcome::Pass | Outcome::Warn(_)) {
            return outcome;
        }
        self.connections_in_use(workers).await.map_or(outcome, Outcome::Saturated)
    }

    /// `turned_away`: see [`Recorded`].
    async fn test_nginx(&mut self, turned_away: Option<String>) -> Outcome {
        if let Err(failure) = self.liveness.test(self.check.timeout).await {
            if let Some(saturated) = self.saturated(&failure).await {
                return saturated;
            }
            // A worker that closes a connection does not hang.
            if failure.kind != FailureKind::Closed {
                return Outcome::Fail(failure.text);
            }
        }
        if self.serves_nothing {
            return Outcome::Warn("nginx's configuration has no server: add one, and reload nginx".into());
        }
        turned_away.map_or(Outcome::Pass, Outcome::Saturated)
    }

    async fn test_page(&mut self, page: &Client) -> Outcome {
        let (answer, nginx) = self.ask_both(page).await;
        let failure = match answer {
            Ok(answer) => return answer.outcome,
            Err(failure) => failure,
        };
        if let Some(saturated) = self.saturated(&failure).await {
            return saturated;
        }
        let hangs = nginx.is_err_and(|failure| failure.kind != FailureKind::Closed);
        if failure.connected && !hangs { Outcome::BadPage(failure.text) } else { Outcome::Fail(failure.text) }
    }

    /// Requests the page. Unless it passes within a tenth of the timeout, also tests nginx in the remaining time.
    async fn ask_both(&mut self, page: &Client) -> (Result<Answer, Failure>, Result<(), Failure>) {
        let timeout = self.check.timeout;
        let mut request = std::pin::pin!(page.ask(timeout));
        match tokio::time::timeout(timeout / 10, &mut request).await {
            Ok(Ok(answer)) => (Ok(answer), Ok(())),
            Ok(failed) => (failed, self.liveness.test(timeout * 9 / 10).await),
            Err(_) => tokio::join!(request, self.liveness.test(timeout * 9 / 10)),
        }
    }

    /// Returns the outcome if a limit has caused the failure.
    async fn saturated(&mut self, failure: &Failure) -> Option<Outcome> {
        let limit = self.limits.limit_reached(failure.kind).await?;
        Some(Outcome::Saturated(format!("{limit} ({})", failure.text)))
    }

    /// Requests `stub_status`. Returns a text if at least 90 % of nginx's connections are in use.
    async fn connections_in_use(&self, workers: usize) -> Option<String> {
        let answer = self.stub_status.as_ref()?.ask(self.check.timeout).await.ok()?;
        let text = String::from_utf8_lossy(&answer.body).into_owned();
        let active: u64 =
            text.strip_prefix("Active connections:")?.split_whitespace().next()?.parse().ok()?;
        let max = workers as u64 * self.worker_connections;
        (max > 0 && active * 10 >= max * 9).then(|| format!("{active} of {max} connections in use"))
    }
}

/// Calls the functions of [`Workers`] in a thread. If one hangs, no limit counts as reached.
struct LimitWorker(BlockingWorker<LimitRequest, LimitResult>);

enum LimitRequest {
    Record,
    LimitReached(FailureKind),
}

enum LimitResult {
    Recorded(Recorded),
    Limit(Option<String>),
}

impl LimitWorker {
    fn new(limits: Limits) -> LimitWorker {
        let mut workers = Workers::new(limits);
        LimitWorker(BlockingWorker::new("nginx limit", move |request, result| {
            let _ = result.send(match request {
                LimitRequest::Record => LimitResult::Recorded(workers.record()),
                LimitRequest::LimitReached(kind) => LimitResult::Limit(workers.limit_reached(kind)),
            });
        }))
    }

    /// See [`Workers::record`].
    async fn record(&mut self) -> Recorded {
        match self.0.run(LimitRequest::Record, LIMIT_TIMEOUT).await {
            Ok(LimitResult::Recorded(recorded)) => recorded,
            _ => Recorded::default(),
        }
    }

    /// See [`Workers::limit_reached`].
    async fn limit_reached(&mut self, kind: FailureKind) -> Option<String> {
        match self.0.run(LimitRequest::LimitReached(kind), LIMIT_TIMEOUT).await {
            Ok(LimitResult::Limit(limit)) => limit,
            _ => None,
        }
    }
}
