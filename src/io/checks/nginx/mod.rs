//! Watches one nginx. The check has three parts, whose results are counted separately: the master process, the answers, and the log
//! disk. The key `mounts` adds a fourth.
//!
//! Addresses and files that the operator has not configured are read from nginx's configuration (`conf`), again after each reload.
//!
//! * `running`: finds nginx and the command that started it. `inspector`, `loads`: follow its reloads. `plan`: decides what to watch.
//! * `answers`: tests nginx itself (`liveness`), and the configured page. `processes`: reads `/proc`.
//! * `master`: watches the master process. `closing`: notices a graceful stop. `revive`: restarts it once.
//! * `limit`: distinguishes an nginx at its connection limit from one that hangs.
//! * `logs`: checks the log disk.
//! * `survey`, `handshakes`: list its sites and certificates, which the nodes compare. `files`: tests edits of its files.
//! * `reload`, `visits`: load and test the files that another host has pushed. `readings`: saves runs of `nginx -T`.
//! * `errors`: keeps what nginx quotes from its files on this host.

mod answers;
mod closing;
pub(crate) mod conf;
mod errors;
mod files;
mod handshakes;
mod inspector;
mod limit;
mod liveness;
mod loads;
mod logs;
pub(super) mod master;
mod plan;
pub(super) mod processes;
mod readings;
pub(super) mod reload;
mod revive;
mod running;
mod survey;
mod visits;

pub(super) use closing::Pace;
pub(crate) use errors::{place_of, public, public_output};
pub(crate) use files::last_change;
pub(super) use inspector::error_in_files;
pub(crate) use loads::Load;
pub(crate) use readings::Reading;
pub(crate) use reload::Reloader;
pub(crate) use survey::{Found, Progress, SiteFacts};
pub(crate) use visits::{Visits, sites_of, status_codes};

use super::http::Client;
use super::worker::BlockingWorker;
use super::{report_until_counted, schedule};
use crate::config::{Check, Nginx};
use crate::engine::health::{LOGS_PART, Outcome};
use crate::io::locked;
use answers::Answers;
use haclusterd_proto::member::LOG_DISK;
use inspector::{Configuration, Inspector, NginxState};
use logs::{LogDisk, Requirements};
use master::{Master, MasterEvent, Source};
use plan::Plan;
use revive::{Restarter, Test};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use survey::Survey;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

const PROCESS: &str = "process";
const HTTP: &str = "http";
pub(super) const MOUNTS: &str = "mounts";
pub(super) const LOGS: &str = LOGS_PART;

/// Timeout of `nginx -T`.
const READ_TIMEOUT: Duration = Duration::from_secs(120);

/// Called with the name of a part and its result.
type ReportPart = Arc<dyn Fn(&str, Outcome) + Send + Sync>;

/// What a running check shares with the daemon.
#[derive(Debug, Default)]
pub(crate) struct Shared {
    /// The operator has run `clear-failures` since the last test.
    is_cleared: AtomicBool,
    /// Where the `http` block listens, by the last configuration that could be read. An nginx that stops still has its connections.
    http_sockets: Mutex<Vec<SocketAddr>>,
    /// The same for HTTP/3.
    quic_sockets: Mutex<Vec<SocketAddr>>,
    sites: Mutex<SiteFacts>,
    /// Those from which the plan was made.
    files: Mutex<Option<files::Files>>,
    /// Time of the last attempt to restart nginx, or of its end if it succeeded.
    restarted_at: Mutex<Option<Instant>>,
    pace: Arc<Pace>,
}

impl Shared {
    pub(super) fn new(pace: Arc<Pace>) -> Shared {
        Shared { pace, ..Shared::default() }
    }

    pub(super) fn clear_failures(&self) {
        self.is_cleared.store(true, Ordering::Relaxed);
    }

    pub(super) fn sites(&self) -> SiteFacts {
        locked(&self.sites).clone()
    }

    pub(super) fn http_sockets(&self) -> Vec<SocketAddr> {
        locked(&self.http_sockets).clone()
    }

    pub(super) fn quic_sockets(&self) -> Vec<SocketAddr> {
        locked(&self.quic_sockets).clone()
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
    let mut inspector = Inspector::new(nginx.pid_file.clone(), vips);
    let mut state = inspector.inspect(&nginx).await;
    let mut survey = Survey::new(&nginx, shared.clone());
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
            survey.follow(&state);
            inspector.wait_for_change(&state).await;
            state = inspector.inspect(&nginx).await;
            if state.is_unclear() != plan.is_unclear {
                break;
            }

            // If the configuration has become invalid, nginx still runs with the last valid one.
            let is_same_nginx = state.pid() == planned_for;
            let has_pid_file = planned_for.is_some() && matches!(plan.limits.master, Source::File(_));
            if state.master.is_err()
                || (is_same_nginx && state.info().is_none())
                || (has_pid_file && state.is_reading())
            {
                continue;
            }
            if Plan::new(&nginx, &state) != plan {
                break;
            }
            planned_for = state.pid();
        }
    }
}

/// Whether at least one nginx serves this host's clients. This can block.
pub(super) fn runs(vips: &[IpAddr]) -> bool {
    running::Finder::default().find(None, vips, 0) != Err(running::NoMaster::NotRunning)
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
        master: Master::new(plan.limits.master.clone(), shared.pace.clone()),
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
        parts.spawn(watch_disks(check.clone(), MOUNTS, LogDisk::new(required), report.clone()));
    }
    if plan.logs.dirs.is_empty() && plan.logs.open_in.is_none() {
        parts.spawn(report_constant(check.clone(), LOGS, Outcome::Pass, report.clone()));
    } else {
        let mut disk = LogDisk::new(plan.logs.clone());
        if nginx.log_dirs.is_none() {
            let shared = shared.clone();
            disk.are_dirs_outdated = Box::new(move || {
                let files = locked(&shared.files).clone();
                files.is_some_and(|files| files.are_outdated())
            });
        }
        parts.spawn(watch_disks(check.clone(), LOGS, disk, report.clone()));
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
async fn watch_disks(check: Check, part: &'static str, mut disk: LogDisk, report: ReportPart) {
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
