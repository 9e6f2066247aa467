//! Watches one nginx. The check has three parts, whose results are counted separately: the master process, the answers, and the log
//! disk.
//!
//! Addresses and files that the operator has not configured are read from nginx's configuration (`conf`), again whenever nginx has new
//! workers, because that may be a reload.
//!
//! * `running`: finds nginx and the command that started it. `plan`: decides what to watch.
//! * `master`: watches the master process. `revive`: restarts it once.
//! * `limit`: distinguishes an nginx at its connection limit from one that hangs.
//! * `logs`: checks the log disk. `bind`: lets nginx listen on VIPs of other nodes.

pub(super) mod bind;
mod limit;
mod logs;
pub(super) mod master;
mod plan;
mod revive;
mod running;

use super::http::{Client, Failure, FailureKind};
use super::worker::BlockingWorker;
use super::{conf, report_until_counted, schedule};
use crate::config::{Check, Nginx};
use crate::engine::health::Outcome;
use crate::io::local;
use limit::{Limits, Workers};
use logs::{LogDisk, Requirements};
use master::{Master, MasterEvent, Source};
use plan::Plan;
use revive::Restarter;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

/// Names of the check's parts.
pub(super) const PARTS: [&str; 3] = [PROCESS, HTTP, LOGS];
const PROCESS: &str = "process";
const HTTP: &str = "http";
const LOGS: &str = "logs";

/// Timeout of `nginx -T`.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// How often to look for new workers while all parts pass.
const WORKERS_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout for finding nginx's processes in `/proc`.
const PROC_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for finding out whether nginx is at its limit.
const LIMIT_TIMEOUT: Duration = Duration::from_millis(250);
/// How often to try again to read the configuration, and how long nginx may have no workers before it is read again.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How often to run `nginx -T` while nginx does not run.
const STOPPED_INTERVAL: Duration = Duration::from_secs(10);

/// Called with the name of a part and its result.
type ReportPart = Arc<dyn Fn(&str, Outcome) + Send + Sync>;

/// Watches an nginx, and reports results until it is dropped.
pub(super) async fn watch(check: Check, nginx: Nginx, vips: Arc<[IpAddr]>, report: ReportPart) {
    let mut inspector = NginxInspector::new();
    let mut state = inspector.inspect(&nginx, &vips).await;
    // A part may fail because a reload has changed nginx's port. That must be found before the next request.
    let failed = inspector.part_failed.clone();
    let report: ReportPart = Arc::new(move |part, outcome| {
        if outcome != Outcome::Pass {
            failed.notify_one();
        }
        report(part, outcome);
    });
    loop {
        let plan = state.plan(&nginx, &vips);
        let _parts = start(&check, &nginx, &plan, &report);
        let was_readable = state.info.is_ok();
        loop {
            match &state.info {
                Ok(_) => inspector.workers_replaced(&plan.limits.master, &state.workers).await,
                Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
            }
            state = inspector.inspect(&nginx, &vips).await;
            // If the configuration has become invalid, nginx still runs with the last valid one.
            let is_usable = state.info.is_ok() || !was_readable;
            if is_usable && state.plan(&nginx, &vips) != plan {
                break;
            }
        }
    }
}

/// An nginx and its configuration.
struct NginxState {
    /// The master's process ID. `None`: it does not run.
    master: Option<u32>,
    /// The workers' process IDs before the configuration was read. A worker that starts later may have a newer configuration.
    workers: Vec<u32>,
    /// The configuration, or why it cannot be read.
    info: Result<conf::NginxInfo, String>,
}

impl NginxState {
    fn plan(&self, nginx: &Nginx, vips: &[IpAddr]) -> Plan {
        Plan::new(nginx, self.master, self.info.as_ref(), vips)
    }
}

/// Reads nginx's processes and configuration. Reading other processes in `/proc` can hang, as `ps` does, so threads do it.
struct NginxInspector {
    /// Finds the master's process ID and command. The request is the pid file.
    masters: BlockingWorker<Option<PathBuf>, Result<running::Master, String>>,
    /// Finds the workers' process IDs.
    workers: BlockingWorker<Source, Vec<u32>>,
    /// Time of the last `nginx -T` while nginx was not running.
    read_while_stopped: Option<tokio::time::Instant>,
    part_failed: Arc<Notify>,
}

impl NginxInspector {
    fn new() -> NginxInspector {
        let find_master = |pid_file: Option<PathBuf>, result: &UnboundedSender<_>| {
            let _ = result.send(running::find(pid_file.as_deref()));
        };
        let find_workers = |master: Source, result: &UnboundedSender<_>| {
            let _ = result.send(limit::worker_pids(&master));
        };
        NginxInspector {
            masters: BlockingWorker::new("nginx title", find_master),
            workers: BlockingWorker::new("nginx workers", find_workers),
            read_while_stopped: None,
            part_failed: Arc::default(),
        }
    }

    /// Finds nginx and reads its configuration. While nginx does not run, `nginx -T` runs only rarely: it listens on nginx's addresses
    /// for a moment, and this could keep nginx from starting.
    async fn inspect(&mut self, nginx: &Nginx, vips: &[IpAddr]) -> NginxState {
        let master = self.masters.run(nginx.pid_file.clone(), PROC_TIMEOUT).await;
        match master.unwrap_or_else(|error| Err(error.describe("reading nginx's process hangs"))) {
            Ok(running::Master { pid, command }) => {
                let command = nginx.command.as_ref().unwrap_or(&command);
                let workers = self.workers_of(&Source::Pid(pid)).await;
                let info = bind::find(nginx, command, vips, READ_TIMEOUT).await;
                NginxState { master: Some(pid), workers, info }
            }
            Err(reason) => {
                if self.read_while_stopped.is_none_or(|at| at.elapsed() >= STOPPED_INTERVAL) {
                    self.read_while_stopped = Some(tokio::time::Instant::now());
                    // Only to set `ip_nonlocal_bind`, if nginx needs that to start.
                    let _ = bind::find(nginx, &command_of(nginx), vips, READ_TIMEOUT).await;
                }
                NginxState { master: None, workers: Vec::new(), info: Err(reason) }
            }
        }
    }

    /// Waits until nginx has a worker that is not among the known ones, or has had none for two seconds.
    async fn workers_replaced(&mut self, master: &Source, known: &[u32]) {
        let mut had_workers_at = tokio::time::Instant::now();
        loop {
            let now = self.workers_of(master).await;
            if !now.is_empty() {
                had_workers_at = tokio::time::Instant::now();
            }
            if now.iter().any(|pid| !known.contains(pid)) || had_workers_at.elapsed() >= RETRY_INTERVAL {
                return;
            }
            let interval = if now.is_empty() { WORKERS_INTERVAL / 8 } else { WORKERS_INTERVAL };
            let _ = tokio::time::timeout(interval, self.part_failed.notified()).await;
        }
    }

    /// Returns the workers' process IDs. Without an answer from `/proc`, there are none.
    async fn workers_of(&mut self, master: &Source) -> Vec<u32> {
        self.workers.run(master.clone(), PROC_TIMEOUT).await.unwrap_or_default()
    }
}

/// Returns the configured command of nginx, or `nginx`.
pub(super) fn command_of(nginx: &Nginx) -> Vec<String> {
    nginx.command.clone().unwrap_or_else(|| vec!["nginx".into()])
}

/// Starts to watch all parts. They end when the returned tasks are dropped.
fn start(check: &Check, nginx: &Nginx, plan: &Plan, report: &ReportPart) -> JoinSet<()> {
    let mut parts = JoinSet::new();
    // True while nginx is being restarted.
    let (restarting_sender, restarting) = watch::channel(false);
    let client = plan.request.clone().map(|request| Arc::new(Client::new(request)));
    let process = Process {
        check: check.clone(),
        master: Master::new(plan.limits.master.clone()),
        restarter: nginx.restart.as_ref().map(|restart| Restarter::new(&check.name, restart)),
        client: client.clone().filter(|_| plan.on_vip.is_none()),
        restarting: restarting_sender,
        report: report.clone(),
    };
    parts.spawn(process.run());
    match client {
        Some(client) => {
            let http = Http {
                client,
                on_vip: plan.on_vip,
                stub_status: plan.stub_status.clone().map(Client::new),
                limits: LimitWorker::new(plan.limits.clone()),
                worker_connections: plan.limits.worker_connections.into(),
                restarting,
                check: check.clone(),
                report: report.clone(),
            };
            parts.spawn(http.run());
        }
        None => {
            let outcome = Outcome::Warn(plan.no_request.clone());
            parts.spawn(report_constant(check.clone(), HTTP, outcome, report.clone()));
        }
    }
    if plan.logs.dirs.is_empty() && plan.logs.mounts.is_empty() {
        parts.spawn(report_constant(check.clone(), LOGS, Outcome::Pass, report.clone()));
    } else {
        parts.spawn(watch_logs(check.clone(), plan.logs.clone(), report.clone()));
    }
    parts
}

/// Reports a part whose result never changes.
async fn report_constant(check: Check, part: &'static str, outcome: Outcome, report: ReportPart) {
    report_until_counted(&check, || report(part, outcome.clone())).await
}

/// The part that watches the master process.
struct Process {
    check: Check,
    master: Master,
    /// `None`: the operator has configured no command that restarts nginx.
    restarter: Option<Restarter>,
    /// Tests whether a restarted nginx answers. `None`: it only has to run.
    client: Option<Arc<Client>>,
    restarting: watch::Sender<bool>,
    report: ReportPart,
}

impl Process {
    async fn run(mut self) {
        let mut event = self.master.next_event().await;
        loop {
            let outcome = match event {
                MasterEvent::Running => Outcome::Pass,
                MasterEvent::Missing(reason) => Outcome::Certain(reason),
                MasterEvent::Exited(reason) => self.restart(reason).await,
            };
            event = tokio::select! {
                biased; // the result is reported before the next event
                never = report_until_counted(&self.check, || (self.report)(PROCESS, outcome.clone())) => never,
                event = self.master.next_event() => event,
            };
        }
    }

    /// Restarts nginx, if that is configured and the last restart is long enough ago. `exited`: says that nginx has exited.
    async fn restart(&mut self, exited: String) -> Outcome {
        let Some(restarter) = self.restarter.as_mut().filter(|restarter| restarter.may_restart()) else {
            return Outcome::Certain(exited);
        };
        self.restarting.send_replace(true);
        (self.report)(PROCESS, Outcome::Warn(format!("{exited}; it is being restarted")));
        let result = restarter.restart(&mut self.master, self.client.as_deref()).await;
        self.restarting.send_replace(false);
        match result {
            Ok(()) => Outcome::Pass,
            Err(reason) => Outcome::Certain(format!("{exited}; {reason}")),
        }
    }
}

/// The part that sends requests.
struct Http {
    client: Arc<Client>,
    /// The client's requests go to this VIP, because nginx listens on nothing else.
    on_vip: Option<SocketAddr>,
    /// Requests nginx's `stub_status`.
    stub_status: Option<Client>,
    limits: LimitWorker,
    /// Maximum number of connections of one worker.
    worker_connections: u64,
    /// True while nginx is being restarted.
    restarting: watch::Receiver<bool>,
    check: Check,
    report: ReportPart,
}

impl Http {
    async fn run(mut self) {
        let mut schedule = schedule(&self.check);
        loop {
            schedule.tick().await;
            let outcome = self.request().await;
            // If the request failed because nginx has exited, the kernel reports the exit within this time.
            if matches!(outcome, Outcome::Fail(_)) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            // Results during a restart do not count.
            if *self.restarting.borrow() {
                let _ = self.restarting.wait_for(|restarting| !restarting).await;
                schedule.reset_immediately();
                continue;
            }
            (self.report)(HTTP, outcome);
        }
    }

    /// Sends a request, and finds out whether nginx is saturated.
    async fn request(&mut self) -> Outcome {
        // If this host does not have the VIP, the request would reach the owner's nginx.
        if let Some(address) = self.on_vip.filter(|address| !local::has_address(address.ip())) {
            return match local::listens(address) {
                true => Outcome::Pass,
                false => Outcome::Fail(format!("nginx does not listen on {address}")),
            };
        }
        let workers = self.limits.record_workers().await;
        match self.client.ask(self.check.timeout).await {
            Ok(answer) => match self.connections_in_use(workers).await {
                Some(text) => Outcome::Saturated(text),
                None => answer.outcome,
            },
            Err(Failure { kind, text }) => match self.limits.limit_reached(kind).await {
                Some(limit) => Outcome::Saturated(format!("{limit} ({text})")),
                None => Outcome::Fail(text),
            },
        }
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

#[derive(Default)]
struct LimitResult {
    /// Number of workers.
    workers: usize,
    limit: Option<String>,
}

impl LimitWorker {
    fn new(limits: Limits) -> LimitWorker {
        let mut workers = Workers::new(limits);
        LimitWorker(BlockingWorker::new("nginx limit", move |request, result| {
            let _ = result.send(match request {
                LimitRequest::Record => LimitResult { workers: workers.record(), limit: None },
                LimitRequest::LimitReached(kind) => {
                    LimitResult { workers: 0, limit: workers.limit_reached(kind) }
                }
            });
        }))
    }

    async fn run(&mut self, request: LimitRequest) -> LimitResult {
        self.0.run(request, LIMIT_TIMEOUT).await.unwrap_or_default()
    }

    /// See [`Workers::record`].
    async fn record_workers(&mut self) -> usize {
        self.run(LimitRequest::Record).await.workers
    }

    /// See [`Workers::limit_reached`].
    async fn limit_reached(&mut self, kind: FailureKind) -> Option<String> {
        self.run(LimitRequest::LimitReached(kind)).await.limit
    }
}

/// The part that checks the log disk.
async fn watch_logs(check: Check, required: Requirements, report: ReportPart) {
    let mut disk = LogDisk::new(required);
    let mut worker = BlockingWorker::new(&format!("{} logs", check.name), move |(), result| {
        drop(result.send(disk.check()))
    });
    let hangs = format!("the log disk does not answer within {}", humantime::format_duration(check.timeout));
    let mut schedule = schedule(&check);
    loop {
        schedule.tick().await;
        let outcome = match worker.run((), check.timeout).await {
            Ok(Ok(())) => Outcome::Pass,
            Ok(Err(reason)) => Outcome::Certain(reason),
            Err(error) => Outcome::Fail(error.describe(hangs.clone())),
        };
        report(LOGS, outcome);
    }
}
