//! Runs the health checks of this host and of real servers, and reports their results. The engine counts them and decides what follows.
//!
//! * `nginx`: watches the master process, the answers and the log disk of an nginx. `conf` reads its configuration.
//! * `http`, `tcp`, `udp`, `script`, `process`, `file`, `interface`, `gateway`, `bgp`: the other kinds of checks.
//! * `servers`: whether a failed script means that a known server is gone. `web_proxies`: which ports belong to a proxy.
//! * `haproxy`, `generation`, `baseline`: reload a server after a push of shared files, and find out whether that has worked.
//! * `published`: which ports lead to containers.
//! * `worker`: a thread for calls that can hang. `tls`, `links`: certificates and network interfaces.

pub(crate) mod baseline;
mod bgp;
mod bind;
mod file;
mod gateway;
pub(crate) mod generation;
pub(crate) mod haproxy;
mod http;
mod interface;
mod links;
pub(crate) mod nginx;
mod process;
mod published;
mod script;
mod servers;
mod tcp;
mod tls;
mod udp;
mod web_proxies;
mod worker;

pub(crate) use bind::{allow_listening_on_vips, forbid_listening_on_vips};
pub(crate) use links::{answering_hosts, in_use, second_interfaces};
pub(crate) use web_proxies::{WebProxies, ports_of_program};

use crate::config::{Address, Check, Config, Kind, Vip};
use crate::engine::health::{CheckConfig, Outcome, Subject};
use crate::io::sys::local;
use arc_swap::ArcSwap;
use servers::SERVERS;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, timeout_at};

/// Called with each result: the names of the check and of its part, and the outcome. Must not block.
pub type Report = Arc<dyn Fn(&str, &str, Outcome) + Send + Sync>;

/// A check that runs at each interval.
trait Checker: Send + 'static {
    /// Waits until the check is due, runs it, and returns the result.
    fn next(&mut self, schedule: &mut Interval) -> impl Future<Output = Outcome> + Send;
}

/// The running checks. They end when this value is dropped.
#[derive(Debug, Default)]
pub struct Running {
    checks: Vec<Started>,
    vips: Arc<ArcSwap<Vec<IpAddr>>>,
    pace: Arc<nginx::Pace>,
}

#[derive(Debug)]
struct Started {
    check: Check,
    shared: Shared,
    _tasks: JoinSet<()>,
}

/// What a running check shares with the daemon.
#[derive(Debug, Default)]
struct Shared {
    nginx: Arc<nginx::Shared>,
    /// The last attempt of an `http`, `tcp` or `udp` check was refused.
    is_refused: Arc<AtomicBool>,
    /// The addresses of all VIPs. A reload changes them without restarting the check.
    vips: Arc<ArcSwap<Vec<IpAddr>>>,
}

/// Names of the parts of a check. The engine counts the results of each part separately.
pub(crate) fn parts(check: &Check) -> &'static [&'static str] {
    match &check.kind {
        Kind::Nginx(nginx) => nginx::parts(nginx),
        _ => &[""],
    }
}

/// What the engine needs to count the results of a check.
pub(crate) fn check_config(check: &Check) -> CheckConfig {
    CheckConfig {
        name: check.name.clone(),
        parts: parts(check).iter().map(|part| (*part).to_owned()).collect(),
        rise: check.counting.rise,
        fall: check.counting.fall,
        weight: check.counting.weight,
        numeric: matches!(check.kind, Kind::File(_)),
        reverse: check.counting.reverse,
        initial: check.counting.initial,
        subjects: parts(check).iter().map(|part| subject(&check.kind, part)).collect(),
    }
}

fn subject(kind: &Kind, part: &str) -> Subject {
    match kind {
        Kind::Nginx(_) if part != nginx::LOGS && part != nginx::MOUNTS => Subject::Nginx,
        Kind::Http(_) | Kind::Tcp(_) | Kind::Udp(_) => Subject::Port,
        Kind::Interface(_) | Kind::Gateway(_) | Kind::Bgp => Subject::Network,
        Kind::Process(process) if SERVERS.contains(&process.programs.name()) => Subject::ServerProcess,
        _ => Subject::Other,
    }
}

/// Whether an nginx runs that a check would find.
#[must_use]
pub(crate) fn nginx_runs(vips: &[Vip]) -> bool {
    nginx::runs(&vips.iter().flat_map(Vip::ips).collect::<Vec<_>>())
}

/// L7: why the files of a running nginx fail their test. Must not be called inside a tokio runtime.
pub(crate) fn error_in_nginx_files(config: &Config) -> Option<String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let vips: Arc<[IpAddr]> = config.all_vips().flat_map(Vip::ips).collect();
    let error = config.checks.iter().find_map(|check| match &check.kind {
        Kind::Nginx(nginx) => runtime.block_on(nginx::error_in_files(nginx, vips.clone())),
        _ => None,
    });
    runtime.shutdown_background();
    error
}

/// A web port of the VIPs that Docker publishes. This can block.
pub(crate) fn published_port(vips: &[Vip]) -> Option<u16> {
    let all = published::Published::web_ports(&Vec::from_iter(vips.iter().flat_map(Vip::ips)));
    all.iter().map(|port| port.socket.port()).min()
}

impl Running {
    /// Applies a configuration: ends checks that were removed, starts new ones, restarts changed ones, and leaves the others running.
    /// Must be called inside a tokio runtime.
    pub fn update(&mut self, config: &Config, report: &Report) {
        let vips: Arc<[IpAddr]> = config.all_vips().flat_map(Vip::all).map(Address::ip).collect();
        self.vips.store(Arc::new(vips.to_vec()));

        let mut old = std::mem::take(&mut self.checks);
        for check in &config.checks {
            let unchanged = old.iter().position(|known| known.check == *check).map(|at| old.swap_remove(at));
            self.checks.push(unchanged.unwrap_or_else(|| {
                let nginx = Arc::new(nginx::Shared::new(self.pace.clone()));
                let shared = Shared { nginx, vips: self.vips.clone(), ..Shared::default() };
                Started { check: check.clone(), _tasks: start(check, &vips, &shared, report), shared }
            }));
        }
    }

    /// Makes the checks forget the failures that they keep until an operator clears them.
    pub(crate) fn clear_failures(&self) {
        for started in &self.checks {
            started.shared.nginx.clear_failures();
        }
    }

    /// Says whether clients may reach this host. If not, a graceful stop of nginx is noticed later.
    pub(crate) fn set_serving(&self, is_serving: bool) {
        self.pace.set_serving(is_serving);
    }

    /// What each check of nginx knows about its sites.
    pub(crate) fn nginx_sites(&self) -> Vec<nginx::SiteFacts> {
        let of_nginx = self.checks.iter().filter(|started| matches!(started.check.kind, Kind::Nginx(_)));
        of_nginx.map(|started| started.shared.nginx.sites()).collect()
    }

    /// Where the `http` blocks of the checked nginx listen. These addresses can be wildcards.
    pub(crate) fn nginx_http_sockets(&self) -> Vec<SocketAddr> {
        self.checks.iter().flat_map(|started| started.shared.nginx.http_sockets()).collect()
    }

    /// The same for HTTP/3.
    pub(crate) fn nginx_quic_sockets(&self) -> Vec<SocketAddr> {
        self.checks.iter().flat_map(|started| started.shared.nginx.quic_sockets()).collect()
    }

    /// The sockets of this host at which an `http` check was refused. A listener there may only hold the port of a dead container.
    pub(crate) fn refused_sockets(&self) -> Vec<SocketAddr> {
        let mut sockets = Vec::new();
        for Started { check, shared, .. } in &self.checks {
            if let Kind::Http(http) = &check.kind
                && shared.is_refused.load(Ordering::Relaxed)
                && (http.url.address.ip().is_loopback() || local::has_address(http.url.address.ip()))
            {
                sockets.push(http.url.address);
            }
        }
        sockets
    }
}

/// Starts a check of a real server. It ends when the returned tasks are dropped.
pub(crate) fn start_for_server(check: &Check, report: &Report) -> JoinSet<()> {
    start(check, &Arc::default(), &Shared::default(), report)
}

/// Starts a check. It ends when the returned tasks are dropped.
fn start(check: &Check, vips: &Arc<[IpAddr]>, shared: &Shared, report: &Report) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    let (name, report) = (check.name.clone(), report.clone());
    let report = move |part: &str, outcome| report(&name, part, outcome);
    match check.kind.clone() {
        Kind::Nginx(nginx) => {
            tasks.spawn(nginx::watch(
                check.clone(),
                *nginx,
                vips.clone(),
                shared.nginx.clone(),
                Arc::new(report),
            ));
        }
        Kind::Http(http) => {
            spawn(&mut tasks, check, http::Checker::new(check, http, shared.is_refused.clone()), report)
        }
        Kind::Tcp(address) => {
            spawn(&mut tasks, check, tcp::Checker::new(check, address, shared.is_refused.clone()), report)
        }
        Kind::Udp(udp) => {
            spawn(&mut tasks, check, udp::Checker::new(check, udp, shared.is_refused.clone()), report)
        }
        Kind::Script(script) => spawn(&mut tasks, check, script::Checker::new(check, script), report),
        Kind::Process(process) => spawn(&mut tasks, check, process::Checker::new(check, process), report),
        Kind::File(path) => spawn(&mut tasks, check, file::Checker::new(check, path), report),
        Kind::Interface(interface) => {
            tasks.spawn(interface::watch(check.clone(), interface, report));
        }
        Kind::Bgp => spawn(&mut tasks, check, bgp::Checker::new(vips.clone()), report),
        Kind::Gateway(gateway) => {
            spawn(&mut tasks, check, gateway::Checker::new(check, gateway, shared.vips.clone()), report)
        }
    }
    tasks
}

fn spawn(
    tasks: &mut JoinSet<()>,
    check: &Check,
    mut checker: impl Checker,
    report: impl Fn(&str, Outcome) + Send + 'static,
) {
    let (mut schedule, retry_delay, fall) = (schedule(check), check.retry_delay, check.counting.fall);
    tasks.spawn(async move {
        let mut failures = 0;
        loop {
            let outcome = checker.next(&mut schedule).await;
            failures = match outcome {
                Outcome::Fail(_) | Outcome::BadPage(_) | Outcome::NoServer(_) | Outcome::Unanswered(..) => {
                    fall.min(failures + 1)
                }
                _ => 0,
            };
            if let Some(delay) = retry_delay.filter(|_| (1..fall).contains(&failures)) {
                schedule.reset_after(delay);
            }
            report("", outcome);
        }
    });
}

/// Reports a result at once, and repeats it at each interval until it was reported `rise` times. Then waits forever.
///
/// Checks that notice only changes need this, because for the engine, a check is up only after `rise` passes in a row.
async fn report_until_counted<T>(check: &Check, report: impl Fn()) -> T {
    report();
    for _ in 1..check.counting.rise {
        tokio::time::sleep(check.interval).await;
        report();
    }
    std::future::pending().await
}

/// Returns the times at which a check is due. If a run takes longer than the interval, the times that it missed are skipped.
fn schedule(check: &Check) -> Interval {
    let mut schedule = interval(check.interval);
    schedule.set_missed_tick_behavior(MissedTickBehavior::Skip);
    schedule
}

/// The first result of one part of a check.
#[derive(Debug)]
pub(crate) struct First {
    pub check: String,
    pub part: String,
    /// `None`: no result before the timeout.
    pub outcome: Option<Outcome>,
    /// Time from the start of all checks to this result.
    pub took: Duration,
}

/// Runs all checks at the same time, and returns the first result of each part. Must be called inside a tokio runtime.
pub(crate) async fn once(config: &Config, timeout: Duration) -> Vec<First> {
    let (send, mut results) = mpsc::unbounded_channel();
    let started = Instant::now();
    let report: Report = Arc::new(move |check: &str, part: &str, outcome| {
        let _ = send.send((check.to_owned(), part.to_owned(), outcome, started.elapsed()));
    });
    let mut running = Running::default();
    running.update(config, &report);
    let first = |check: &Check, part: &&str| First {
        check: check.name.clone(),
        part: (*part).to_owned(),
        outcome: None,
        took: timeout,
    };
    let mut all: Vec<First> = config
        .checks
        .iter()
        .flat_map(|check| parts(check).iter().map(move |part| first(check, part)))
        .collect();
    while all.iter().any(|first| first.outcome.is_none()) {
        let Ok(Some((check, part, outcome, took))) = timeout_at(started + timeout, results.recv()).await
        else {
            break;
        };
        let is_missing =
            |first: &&mut First| first.check == check && first.part == part && first.outcome.is_none();
        if let Some(first) = all.iter_mut().find(is_missing) {
            (first.outcome, first.took) = (Some(outcome), took);
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::health::CheckSet;
    use haclusterd_proto::control::Health;
    use std::path::Path;

    #[tokio::test]
    async fn interface_check_recovers_after_several_passes() {
        let text = "[node]\nname = 'lb1'\nlisten = '127.0.0.1'\n\
                    [[check]]\nkind = 'interface'\ninterface = 'lo'\nrise = 3\ninitial = 'down'\n";
        let config = Config::parse(text, Path::new("t.toml")).unwrap();
        let mut health = CheckSet::new(&[check_config(&config.checks[0])]);
        let (send, mut results) = mpsc::unbounded_channel();
        let report: Report = Arc::new(move |check: &str, part: &str, outcome| {
            let _ = send.send((check.to_owned(), part.to_owned(), outcome));
        });
        let mut running = Running::default();
        running.update(&config, &report);
        for expected in [Health::Failed, Health::Failed, Health::Ok] {
            let result = tokio::time::timeout(Duration::from_secs(5), results.recv()).await;
            let (check, part, outcome) = result.expect("the pass is not repeated").unwrap();
            health.report(&check, &part, &outcome);
            assert_eq!(health.health(), expected);
        }
    }
}
