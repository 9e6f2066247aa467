//! A `[[service]]` with the running checks of its real servers.

use super::Log;
use crate::config::hooks::Program;
use crate::config::service::{Server, Service, UpDown};
use crate::engine::Event;
use crate::engine::health::{CheckConfig, Initial, Outcome};
use crate::engine::pool::Pool;
use crate::io::{checks, hooks};
use haclusterd_proto::control::Health;
use haclusterd_proto::service::Target;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet};

/// Time between the starts of two checks, so that thousands do not connect at the same moment.
const START_INTERVAL: Duration = Duration::from_millis(1);
/// Maximum number of notify programs that wait for an earlier one.
const MAX_QUEUED_PROGRAMS: usize = 4096;

pub(super) struct CheckedService {
    pub config: Service,
    pub pool: Pool,
    /// The checks end when this is dropped.
    checks: JoinSet<()>,
}

pub(super) struct CheckResult {
    /// The service's first target.
    pub service: Target,
    server: usize,
    check: String,
    outcome: Outcome,
}

/// What is known of a service from before a reload or restart.
pub(super) struct Earlier {
    pub has_quorum: bool,
    /// For each server of the new configuration. `None`: not known.
    pub is_healthy: Vec<Option<bool>>,
}

/// Logs changes, and runs notify programs one after the other.
pub(super) struct Notifier {
    log: Log,
    programs: mpsc::Sender<Program>,
    task: JoinHandle<()>,
}

impl CheckedService {
    pub(crate) fn new(config: Service, earlier: Option<Earlier>, notifier: &Notifier) -> CheckedService {
        let had_quorum = earlier.as_ref().is_some_and(|earlier| earlier.has_quorum);
        let server = |(at, server): (usize, &Server)| {
            let is_healthy = earlier.as_ref().and_then(|earlier| earlier.is_healthy[at]);
            let check = |check: CheckConfig| match is_healthy {
                Some(is_healthy) if is_healthy != check.reverse => {
                    CheckConfig { initial: Initial::Up, ..check }
                }
                Some(_) => CheckConfig { initial: Initial::Down, ..check },
                None => check,
            };
            (server.share, server.checks.iter().map(checks::check_config).map(check).collect())
        };
        let servers: Vec<_> = config.servers.iter().enumerate().map(server).collect();
        let pool = Pool::new(&servers, config.quorum, had_quorum);
        if pool.has_quorum() != had_quorum {
            notifier.run(&config.notify, pool.has_quorum());
        }
        CheckedService { config, pool, checks: JoinSet::new() }
    }

    /// Starts the checks. `delay`: when the next one starts; it is raised for each.
    pub(crate) fn start(&mut self, results: &mpsc::UnboundedSender<CheckResult>, delay: &mut Duration) {
        let service = self.config.targets[0];
        for (server, config) in self.config.servers.iter().enumerate() {
            for check in config.checks.clone() {
                let (results, start) = (results.clone(), tokio::time::sleep(*delay));
                let report: checks::Report = Arc::new(move |check, _, outcome| {
                    let _ = results.send(CheckResult { service, server, check: check.to_owned(), outcome });
                });
                self.checks.spawn(async move {
                    start.await;
                    checks::start_for_server(&check, &report).join_next().await;
                });
                *delay += START_INTERVAL;
            }
        }
    }

    /// What a service with this new configuration keeps.
    pub(crate) fn state_for(&self, new: &Service) -> Earlier {
        let is_healthy = |server: &Server| {
            let is_same =
                |old: &Server| (old.address, old.share.sorry) == (server.address, server.share.sorry);
            let at = self.config.servers.iter().position(is_same)?;
            (self.pool.checks(at).health() != Health::Unknown).then(|| self.pool.is_healthy(at))
        };
        Earlier {
            has_quorum: self.pool.has_quorum(),
            is_healthy: new.servers.iter().map(is_healthy).collect(),
        }
    }

    /// Takes in a result. Returns true if the weights may have changed.
    pub(crate) fn report(&mut self, result: &CheckResult, notifier: &Notifier) -> bool {
        let (pool, at) = (&mut self.pool, result.server);
        let (before, had_quorum) = (pool.checks(at).health(), pool.has_quorum());
        let was_healthy = pool.is_healthy(at);
        pool.report(at, &result.check, &result.outcome);
        let (Service { name, notify, .. }, server) = (&self.config, &self.config.servers[at]);
        let (health, address) =
            (pool.checks(at).health(), server.address_for(result.service).unwrap_or(server.address));
        match (before, health) {
            _ if before == health => {}
            (_, Health::Failed) => {
                notifier.log(true, format!("{name}: {address} has failed: {}", pool.checks(at).reason()))
            }
            (Health::Failed, _) => notifier.log(false, format!("{name}: {address} passes its checks")),
            _ => {}
        }
        if pool.is_healthy(at) != was_healthy {
            notifier.run(&server.notify, !was_healthy);
        }
        if pool.has_quorum() != had_quorum {
            if before != Health::Unknown {
                let amount = if had_quorum { "too few" } else { "enough" };
                notifier.log(had_quorum, format!("{name}: {amount} servers are healthy"));
            }
            notifier.run(notify, !had_quorum);
        }
        health != before || matches!(result.outcome, Outcome::Number(_))
    }

    /// Ends the checks, because the service is removed.
    pub(crate) fn stop(self, notifier: &Notifier) {
        if self.config.notify_at_stop {
            let healthy = self.config.servers.iter().enumerate().filter(|(at, _)| self.pool.is_healthy(*at));
            healthy.for_each(|(_, server)| notifier.run(&server.notify, false));
            if self.pool.has_quorum() {
                notifier.run(&self.config.notify, false);
            }
        }
    }
}

impl Notifier {
    pub(crate) fn start(log: Log) -> Notifier {
        let (programs, mut queue) = mpsc::channel(MAX_QUEUED_PROGRAMS);
        let task = tokio::task::spawn_blocking(move || {
            while let Some(program) = queue.blocking_recv() {
                if let Err(reason) = hooks::run_programs(&[program], &|_| ()) {
                    tracing::warn!("a notify program of a service has failed: {reason}");
                }
            }
        });
        Notifier { log, programs, task }
    }

    pub(crate) fn log(&self, warning: bool, text: String) {
        match warning {
            true => tracing::warn!("{text}"),
            false => tracing::info!("{text}"),
        }
        (self.log)(Event { warning, text });
    }

    /// Waits until all programs have run.
    pub(crate) async fn finish(self) {
        drop(self.programs);
        let _ = self.task.await;
    }

    fn run(&self, programs: &UpDown, is_up: bool) {
        if let Some(program) = if is_up { &programs.up } else { &programs.down }
            && self.programs.try_send(program.clone()).is_err()
        {
            tracing::warn!("{} is not run: {MAX_QUEUED_PROGRAMS} programs wait already", program.words[0]);
        }
    }
}
