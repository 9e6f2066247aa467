//! Compares this host's checks and open ports before and after a reload.
//!
//! The checks get runs of their own for that. The engine's results are up to several intervals old, and must not count further runs.

use super::{Report, Shared, nginx, start};
use crate::config::{Check, Config, Kind};
use crate::engine::health::Outcome;
use crate::io::sys::local;
use futures::future::join_all;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

/// What fails after a reload gets this long to recover.
const PATIENCE: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(200);

/// What a reload could break.
#[derive(Debug, Clone)]
pub(crate) struct Baseline {
    checks: Vec<Check>,
    /// Each address of a VIP, with each of its ports.
    sockets: BTreeSet<SocketAddr>,
    has_nginx: bool,
}

impl Baseline {
    pub(crate) fn new(config: &Config) -> Baseline {
        let mut baseline = Baseline { checks: Vec::new(), sockets: BTreeSet::new(), has_nginx: false };
        for check in config.checks.iter().filter(|check| !check.counting.reverse) {
            match &check.kind {
                Kind::Nginx(nginx) => {
                    baseline.has_nginx = true;
                    let page = nginx.request.clone().map(Kind::Http);
                    baseline.checks.extend(page.map(|kind| Check { kind, ..check.clone() }));
                }
                Kind::Http(_) | Kind::Tcp(_) | Kind::Udp(_) | Kind::Script(_) | Kind::Process(_) => {
                    baseline.checks.push(check.clone());
                }
                Kind::File(_) | Kind::Interface(_) | Kind::Gateway(_) | Kind::Bgp => {}
            }
        }

        for vip in config.all_vips() {
            let ports = config.ports_of(vip).candidates;
            for ip in vip.ips() {
                baseline.sockets.extend(ports.iter().map(|port| SocketAddr::new(ip, *port)));
            }
        }
        baseline
    }

    /// Keeps the checks that pass now, and the ports that are open, if those count.
    pub(crate) async fn that_holds(mut self, counts_ports: bool) -> Baseline {
        let mut results = run_all(&self.checks).await.into_iter();
        self.checks.retain(|_| results.next().is_some_and(|it| it.failure.is_none()));
        self.sockets = if counts_ports { &self.sockets - &self.closed() } else { BTreeSet::new() };
        self
    }

    /// Fails unless all checks pass again, and all ports are open.
    pub(crate) async fn compare(self) -> Result<(), String> {
        // A script may count its failures.
        let scripts = self.checks.iter().filter(|check| matches!(check.kind, Kind::Script(_)));
        let pause = scripts.map(|check| check.interval).max().unwrap_or(PAUSE).min(PATIENCE);

        let end = Instant::now() + PATIENCE;
        while let Some(loss) = self.first_loss().await {
            if Instant::now() >= end {
                return Err(loss);
            }
            sleep(pause).await;
        }
        Ok(())
    }

    async fn first_loss(&self) -> Option<String> {
        for (check, result) in self.checks.iter().zip(run_all(&self.checks).await) {
            if let Some(why) = result.failure {
                return Some(format!("the check {} now fails: {why}", check.name));
            }
        }
        self.closed().first().map(|socket| format!("port {} is no longer open", socket.port()))
    }

    fn closed(&self) -> BTreeSet<SocketAddr> {
        let listeners = local::listeners();
        let is_closed = |socket: &SocketAddr| !listeners.iter().any(|it| it.may_accept(*socket));
        self.sockets.iter().copied().filter(is_closed).collect()
    }

    /// Whether the checks find the service gone. In doubt, it runs, because a needless reload only fails.
    pub(crate) async fn finds_service_stopped(mut self) -> bool {
        let processes = Vec::from_iter(self.checks.extract_if(.., |it| matches!(it.kind, Kind::Process(_))));
        if !processes.is_empty() {
            return run_all(&processes).await.iter().all(|run| run.failure.is_some());
        }
        if self.closed().len() < self.sockets.len() {
            return false;
        }

        // A published port needs no listener.
        self.checks.retain(asks_this_host);
        if !self.checks.is_empty() {
            return run_all(&self.checks).await.iter().all(|run| run.is_refused);
        }

        // An nginx that runs may be another one, so it only counts without other checks.
        let vips: Vec<IpAddr> = self.sockets.iter().map(SocketAddr::ip).collect();
        self.has_nginx && spawn_blocking(move || !nginx::runs(&vips)).await.unwrap_or(false)
    }
}

fn asks_this_host(check: &Check) -> bool {
    let address = match &check.kind {
        Kind::Http(http) => http.url.address,
        Kind::Tcp(address) => *address,
        Kind::Udp(udp) => udp.address,
        _ => return false,
    };
    address.ip().is_loopback() || local::has_address(address.ip())
}

struct Run {
    failure: Option<String>,
    /// Nothing listens on the check's port.
    is_refused: bool,
}

async fn run_all(checks: &[Check]) -> Vec<Run> {
    join_all(checks.iter().map(run)).await
}

async fn run(check: &Check) -> Run {
    let (sender, mut outcomes) = mpsc::unbounded_channel();
    let report: Report = Arc::new(move |_: &str, _: &str, outcome| drop(sender.send(outcome)));
    let shared = Shared::default();
    let _tasks = start(check, &Arc::default(), &shared, &report);

    let failure = match outcomes.recv().await {
        Some(Outcome::Fail(why) | Outcome::BadPage(why) | Outcome::NoServer(why)) => Some(why),
        _ => None,
    };
    Run { failure, is_refused: shared.is_refused.load(Ordering::Relaxed) }
}
