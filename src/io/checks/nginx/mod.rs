//! Watches one nginx. The check has three parts, whose results are counted separately: the master process, the answers, and the log
//! disk. The key `mounts` adds a fourth.
//!
//! Addresses and files that the operator has not configured are read from nginx's configuration (`conf`), again whenever nginx has new
//! workers, because that may be a reload.
//!
//! * `running`: finds nginx and the command that started it. `plan`: decides what to watch.
//! * `answers`: tests nginx itself (`liveness`), and the configured page. `processes`: reads `/proc`.
//! * `master`: watches the master process. `closing`: notices a graceful stop. `revive`: restarts it once.
//! * `limit`: distinguishes an nginx at its connection limit from one that hangs.
//! * `logs`: checks the log disk.
//! * `survey`: lists its ports and certificates, which the nodes compare.

mod answers;
mod closing;
pub(crate) mod conf;
mod limit;
mod liveness;
mod logs;
pub(super) mod master;
mod plan;
pub(super) mod processes;
mod revive;
mod running;
mod survey;

pub(crate) use survey::{MAX_SITES, Offer};

use super::http::Client;
use super::worker::BlockingWorker;
use super::{report_until_counted, schedule};
use crate::config::{Check, Nginx};
use crate::engine::health::{LOGS_PART, Outcome};
use crate::io::locked;
use answers::Answers;
use haclusterd_proto::member::LOG_DISK;
use logs::{LogDisk, Requirements};
use master::{Master, MasterEvent, Source};
use plan::Plan;
use revive::{Restarter, Test};
use running::Place;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use survey::Survey;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

const PROCESS: &str = "process";
const HTTP: &str = "http";
pub(super) const MOUNTS: &str = "mounts";
pub(super) const LOGS: &str = LOGS_PART;

/// Timeout of `nginx -T`.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// How often to look for new workers while all parts pass.
const WORKERS_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout for finding nginx's processes in `/proc`.
const PROC_TIMEOUT: Duration = Duration::from_secs(1);
/// How often to search for nginx while it does not run.
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);
/// The pause between attempts to read a configuration grows to this. Each attempt can add a line to the error log.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Called with the name of a part and its result.
type ReportPart = Arc<dyn Fn(&str, Outcome) + Send + Sync>;

/// What a running check shares with the daemon.
#[derive(Debug, Default)]
pub(crate) struct Shared {
    /// The operator has run `clear-failures` since the last test.
    is_cleared: AtomicBool,
    /// Where the `http` block listens, by the last configuration that could be read. An nginx that stops still has its connections.
    http_sockets: Mutex<Vec<SocketAddr>>,
    /// `None`: nginx has not run yet, or has a network of its own.
    offer: Mutex<Option<Offer>>,
    /// Time of the last attempt to restart nginx, or of its end if it succeeded.
    restarted_at: Mutex<Option<Instant>>,
}

impl Shared {
    pub(super) fn clear_failures(&self) {
        self.is_cleared.store(true, Ordering::Relaxed);
    }

    pub(super) fn offer(&self) -> Option<Offer> {
        locked(&self.offer).clone()
    }

    pub(super) fn http_sockets(&self) -> Vec<SocketAddr> {
        locked(&self.http_sockets).clone()
    }
}

/// Names of the check's parts. Mounts count apart from the log disk, because they may have the sites' files.
pub(super) fn parts(nginx: &Nginx) -> &'static [&'static str] {
    if nginx.mounts.is_empty() { &[PROCESS, HTTP, LOGS] } else { &[PROCESS, HTTP, MOUNTS, LOGS] }
}

/// Watches an nginx, and reports results until it is dropped.
pub(super) async fn watch(
    check: Check,
    nginx: Nginx,
    vips: Arc<[IpAddr]>,
    shared: Arc<Shared>,
    report: ReportPart,
) {
    let mut inspector = NginxInspector::new(nginx.pid_file.clone(), vips);
    let mut state = inspector.inspect(&nginx).await;
    let mut survey = Survey::new(shared.clone());
    survey.follow(&state);
    // A part may fail because a reload has changed nginx's port. That must be found before the next request.
    let failed = inspector.part_failed.clone();
    let report: ReportPart = Arc::new(move |part, outcome| {
        if outcome != Outcome::Pass {
            failed.notify_one();
        }
        report(part, outcome);
    });
    loop {
        let plan = Plan::new(&nginx, &state);
        let _parts = start(&check, &nginx, &plan, &shared, &report);
        let mut planned_for = state.pid();
        loop {
            inspector.wait_for_change(&state).await;
            state = inspector.inspect(&nginx).await;
            survey.follow(&state);
            if state.is_unclear() != plan.is_unclear {
                break;
            }
            // If the configuration has become invalid, nginx still runs with the last valid one.
            let is_same_nginx = state.pid() == planned_for;
            if state.master.is_err() || (is_same_nginx && state.info.is_none()) {
                continue;
            }
            if Plan::new(&nginx, &state) != plan {
                break;
            }
            planned_for = state.pid();
        }
    }
}

/// An nginx and its configuration.
struct NginxState {
    /// The master, or why none was found.
    master: Result<running::Master, String>,
    /// The workers' process IDs before the configuration was read. A worker that starts later may have a newer configuration.
    workers: Vec<u32>,
    /// `None`: the configuration cannot be read.
    info: Option<conf::NginxInfo>,
}

impl NginxState {
    fn pid(&self) -> Option<u32> {
        self.master.as_ref().ok().map(|master| master.pid)
    }

    /// See [`running::SEVERAL_BEHIND_PORT`].
    fn is_unclear(&self) -> bool {
        self.master.as_ref().is_err_and(|why| why == running::SEVERAL_BEHIND_PORT)
    }
}

/// Reads nginx's processes and configuration. Reading other processes in `/proc` can hang, as `ps` does, so threads do it.
struct NginxInspector {
    masters: BlockingWorker<u64, Result<running::Master, String>>,
    /// When the master was last seen with the workers that are known, in [`processes::ticks`].
    seen_at: u64,
    /// The pause before the configuration is read again, if that has failed.
    retry_after: Duration,
    /// Finds the workers' process IDs.
    workers: BlockingWorker<Source, Vec<u32>>,
    /// Why the configuration could not be read, as last logged.
    read_error: Option<String>,
    part_failed: Arc<Notify>,
}

impl NginxInspector {
    fn new(pid_file: Option<PathBuf>, vips: Arc<[IpAddr]>) -> NginxInspector {
        let mut finder = running::Finder::default();
        let find_master = move |seen_at, result: &UnboundedSender<_>| {
            let _ = result.send(finder.find(pid_file.as_deref(), &vips, seen_at));
        };
        let find_workers = |master: Source, result: &UnboundedSender<_>| {
            let _ = result.send(limit::worker_pids(&master));
        };
        NginxInspector {
            masters: BlockingWorker::new("nginx title", find_master),
            workers: BlockingWorker::new("nginx workers", find_workers),
            seen_at: 0,
            retry_after: SEARCH_INTERVAL,
            read_error: None,
            part_failed: Arc::default(),
        }
    }

    /// Finds nginx and reads its configuration.
    async fn inspect(&mut self, nginx: &Nginx) -> NginxState {
        let master = self.masters.run(self.seen_at, PROC_TIMEOUT).await;
        let master = master.unwrap_or_else(|error| Err(error.describe("reading nginx's process hangs")));
        let Ok(found) = &master else {
            return NginxState { master, workers: Vec::new(), info: None };
        };
        let workers = self.workers_of(&Source::Pid(found.pid)).await;
        let info = self.read_configuration(nginx, found).await;
        if let Some(error) = info.as_ref().err().filter(|error| self.read_error.as_ref() != Some(error)) {
            tracing::info!(
                "cannot read nginx's configuration: {error}; its processes and sockets are still checked"
            );
        }
        self.retry_after =
            if info.is_ok() { SEARCH_INTERVAL } else { RETRY_INTERVAL.min(self.retry_after * 4) };
        self.read_error = info.as_ref().err().cloned();
        NginxState { master, workers, info: info.ok() }
    }

    async fn read_configuration(
        &mut self,
        nginx: &Nginx,
        master: &running::Master,
    ) -> Result<conf::NginxInfo, String> {
        let command = nginx.command.as_ref().or(master.command.as_ref());
        let command = command.ok_or("nginx runs in a container, or its program or user is not trusted")?;
        let info = conf::find(command, READ_TIMEOUT).await?;
        if nginx.pid_file.is_some() || master.place >= Place::Container {
            return Ok(info);
        }
        // An nginx with mounts of its own may see other files than the daemon.
        let pid_file = info.pid_file.clone();
        let named = tokio::task::spawn_blocking(move || Source::File(pid_file).pid());
        if !matches!(tokio::time::timeout(PROC_TIMEOUT, named).await, Ok(Ok(Some(pid))) if pid == master.pid)
        {
            return Err(format!(
                "its pid file {} does not name process {}",
                info.pid_file.display(),
                master.pid
            ));
        }
        Ok(info)
    }

    /// Waits until nginx must be inspected again: it has a new worker or none, a better one runs, or the last inspection has failed.
    async fn wait_for_change(&mut self, state: &NginxState) {
        let Some(master) = state.pid() else { return tokio::time::sleep(SEARCH_INTERVAL).await };
        let is_guess = state.master.as_ref().is_ok_and(|master| master.is_guess);
        let started = Instant::now();
        while state.info.is_some() || started.elapsed() < self.retry_after {
            let asked_at = processes::ticks();
            let now = self.workers_of(&Source::Pid(master)).await;
            if now.iter().any(|pid| !state.workers.contains(pid)) {
                return;
            }
            if !now.is_empty() {
                self.seen_at = asked_at;
            }
            if (now.is_empty() || is_guess)
                && !matches!(self.masters.run(self.seen_at, PROC_TIMEOUT).await, Ok(Ok(m)) if m.pid == master)
            {
                return;
            }
            let _ = tokio::time::timeout(WORKERS_INTERVAL, self.part_failed.notified()).await;
        }
    }

    /// Returns the workers' process IDs. Without an answer from `/proc`, there are none.
    async fn workers_of(&mut self, master: &Source) -> Vec<u32> {
        self.workers.run(master.clone(), PROC_TIMEOUT).await.unwrap_or_default()
    }
}

/// Whether at least one nginx serves this host's clients. This can block.
pub(super) fn runs(vips: &[IpAddr]) -> bool {
    running::Finder::default().find(None, vips, 0).err().is_none_or(|why| why != running::NOT_RUNNING)
}

/// Starts to watch all parts. They end when the returned tasks are dropped.
fn start(
    check: &Check,
    nginx: &Nginx,
    plan: &Plan,
    shared: &Arc<Shared>,
    report: &ReportPart,
) -> JoinSet<()> {
    let mut parts = JoinSet::new();
    // True while nginx is being restarted.
    let (restarting_sender, restarting) = watch::channel(false);
    let page = nginx.request.clone().map(|request| Arc::new(Client::new(request)));
    let mut addresses = plan.endpoints.iter().copied().map(liveness::reachable);
    let test = match (&page, addresses.find(|address| address.ip().is_loopback())) {
        (Some(page), _) => Test::Page(page.clone()),
        (None, Some(address)) => Test::Connection(address),
        (None, None) => Test::Process,
    };
    let process = Process {
        check: check.clone(),
        master: Master::new(plan.limits.master.clone()),
        restarter: nginx.restart.as_ref().map(|restart| Restarter::new(&check.name, restart, shared.clone())),
        test,
        missing: plan.missing.clone().filter(|_| nginx.pid_file.is_none()),
        restarting: restarting_sender,
        report: report.clone(),
    };
    if plan.is_unclear {
        parts.spawn(report_constant(check.clone(), PROCESS, Outcome::Pass, report.clone()));
    } else {
        parts.spawn(process.run());
    }
    if plan.is_unclear && page.is_none() {
        parts.spawn(report_constant(check.clone(), HTTP, Outcome::Pass, report.clone()));
    } else {
        parts.spawn(Answers::new(check, plan, page, shared.clone()).run(restarting, report.clone()));
    }
    if !nginx.mounts.is_empty() {
        let required = Requirements { mounts: nginx.mounts.clone(), ..Requirements::default() };
        parts.spawn(watch_disks(check.clone(), MOUNTS, required, report.clone()));
    }
    if plan.logs.dirs.is_empty() && plan.logs.open_in.is_none() {
        parts.spawn(report_constant(check.clone(), LOGS, Outcome::Pass, report.clone()));
    } else {
        parts.spawn(watch_disks(check.clone(), LOGS, plan.logs.clone(), report.clone()));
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
    test: Test,
    /// Why the search for nginx has failed, if there was one.
    missing: Option<String>,
    restarting: watch::Sender<bool>,
    report: ReportPart,
}

impl Process {
    async fn run(mut self) {
        let mut event = self.master.next_event().await;
        let mut has_closed = false;
        loop {
            let outcome = match event {
                MasterEvent::Running => Outcome::Pass,
                MasterEvent::Missing(reason) => Outcome::Certain(self.missing.clone().unwrap_or(reason)),
                MasterEvent::Closing(reason) => Outcome::Closing(reason),
                MasterEvent::Exited(reason) => self.restart(reason, has_closed).await,
            };
            has_closed = matches!(outcome, Outcome::Closing(_));

            event = tokio::select! {
                biased; // the result is reported before the next event
                never = report_until_counted(&self.check, || (self.report)(PROCESS, outcome.clone())) => never,
                event = self.master.next_event() => event,
            };
        }
    }

    /// Restarts nginx, if that is configured and the last restart is long enough ago. `exited`: says that nginx has exited.
    async fn restart(&mut self, exited: String, has_closed: bool) -> Outcome {
        let Some(restarter) = self.restarter.as_mut().filter(|restarter| restarter.may_restart()) else {
            return Outcome::Certain(exited);
        };
        self.restarting.send_replace(true);
        // A warning counts as a pass, and would bring back a VIP that has moved.
        if !has_closed {
            (self.report)(PROCESS, Outcome::Warn(format!("{exited}; it is being restarted")));
        }
        let result = restarter.restart(&mut self.master, &self.test).await;
        self.restarting.send_replace(false);
        match result {
            Ok(()) => Outcome::Pass,
            Err(reason) => Outcome::Certain(format!("{exited}; {reason}")),
        }
    }
}

/// The part that checks the log disk, or the mounts.
async fn watch_disks(check: Check, part: &'static str, required: Requirements, report: ReportPart) {
    let mut disk = LogDisk::new(required);
    let mut worker = BlockingWorker::new(&format!("{} {part}", check.name), move |writes, result| {
        drop(result.send(disk.check(writes)))
    });
    let hangs = format!("{LOG_DISK} does not answer within {}", humantime::format_duration(check.timeout));
    let mut schedule = schedule(&check);
    let mut next_write = None;
    loop {
        let now = schedule.tick().await;
        let writes = next_write.is_none_or(|at| at <= now);
        let outcome = match worker.run(writes, check.timeout).await {
            Ok(Ok(())) => Outcome::Pass,
            Ok(Err(reason)) => Outcome::Certain(reason),
            Err(error) => Outcome::Fail(error.describe(hangs.clone())),
        };

        if outcome != Outcome::Pass {
            next_write = None;
        } else if writes {
            next_write = Some(now + logs::WRITE_INTERVAL);
        }
        report(part, outcome);
    }
}
