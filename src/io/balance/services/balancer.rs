//! The loop of the thread: combines the plan with the results of the checks, and passes the weights to the kernel.

use super::checked::{CheckResult, CheckedService, Earlier, Notifier};
use super::local::{self, Marks};
use super::table::Table;
use super::{Log, NodeService, Plan, Status};
use crate::config::service::{Scheduling, Server, Service};
use crate::io::sys::challenges::Challenges;
use crate::io::sys::ipvs::Destination;
use crate::io::sys::ipvs::connections::{self, State};
use crate::io::sys::sysctl;
use arc_swap::ArcSwap;
use haclusterd_proto::control::Health;
use haclusterd_proto::problem::ProblemKind;
use haclusterd_proto::service::{Forwarding, Protocol, ServerState, ServiceState, Target};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

/// Interval at which the kernel's table is read and repaired. IPVS does not report changes.
const READ_INTERVAL: Duration = Duration::from_secs(1);
/// With many services, the interval is this many times the time that reading takes.
const READ_PAUSE_FACTOR: u32 = 20;
/// How long a node that is gone keeps its connections. Its daemon or this one may only be restarting.
const NODE_RETENTION: Duration = Duration::from_secs(3);
/// Time that the kernel gets to list the connections of such a node, and again to forget them.
const RESET_DELAY: Duration = Duration::from_millis(200);
/// Without this setting, a client that uses a port again could be sent to its earlier server although that has weight 0. Two nodes could
/// then send its packets to each other.
const RESCHEDULE_SETTING: &str = "net/ipv4/vs/expire_nodest_conn";
/// Maximum number of services that `haclusterd status` warns about.
const MAX_WARNINGS: usize = 5;
const NOT_OWNER: &str = "only the VIP's owner sends it connections";

struct Balancer {
    plan: Plan,
    /// By their first targets.
    services: BTreeMap<Target, CheckedService>,
    table: Table,
    marks: Marks,
    /// Nodes that are in the table, but not in the plan, and since when.
    missing_nodes: BTreeMap<(Target, SocketAddr), Instant>,
    states: BTreeMap<Target, ServiceState>,
    /// A problem that concerns all services.
    error: Option<String>,
    /// Why [`local`] clients are balanced like others.
    local_error: Option<String>,
    notifier: Notifier,
}

/// A real server as it must be.
struct Wanted {
    address: SocketAddr,
    node: Option<String>,
    settings: Destination,
    /// False: the kernel must not have it.
    is_listed: bool,
    health: Health,
    reason: String,
}

/// Runs until the plan is `None`, or its sender is dropped.
pub(super) async fn run(
    mut plans: watch::Receiver<Option<Plan>>,
    file: PathBuf,
    status: Arc<ArcSwap<Status>>,
    log: Log,
) {
    let mut balancer = Balancer {
        plan: Plan::default(),
        services: BTreeMap::new(),
        table: Table::open(file),
        marks: Marks::default(),
        missing_nodes: BTreeMap::new(),
        states: BTreeMap::new(),
        error: None,
        local_error: None,
        notifier: Notifier::start(log),
    };
    // The checks run on this thread, so the queue has about one result of each at most.
    let (sender, mut results) = mpsc::unbounded_channel();
    let mut read_at = Instant::now() + READ_INTERVAL;
    plans.mark_changed();
    loop {
        tokio::select! {
            biased;
            changed = plans.changed() => {
                let Ok(()) = changed else { return };
                // These results refer to the servers of the old plan.
                balancer.report(std::iter::from_fn(|| results.try_recv().ok()));
                let Some(plan) = plans.borrow_and_update().clone() else { break };
                balancer.follow(plan, &sender);
            }
            () = sleep_until(read_at) => {
                let began = Instant::now();
                balancer.repair();
                read_at = began + READ_INTERVAL.max(began.elapsed() * READ_PAUSE_FACTOR);
            }
            Some(first) = results.recv() => {
                let others = std::iter::from_fn(|| results.try_recv().ok());
                if !balancer.report([first].into_iter().chain(others)) {
                    continue;
                }
            }
        }
        status.store(Arc::new(balancer.status()));
    }
    // If another program has just removed a service, removing it again would fail.
    let _ = balancer.table.read();
    balancer.follow(Plan::default(), &sender);
    balancer.notifier.finish().await;
}

impl Balancer {
    fn follow(&mut self, plan: Plan, results: &mpsc::UnboundedSender<CheckResult>) {
        let (mut old, mut delay) = (std::mem::take(&mut self.services), Duration::ZERO);
        for config in plan.services.iter() {
            let service = match config.targets.iter().find_map(|target| old.remove(target)) {
                Some(same) if same.config == *config => same,
                changed => {
                    let earlier =
                        changed.map(|old| old.state_for(config)).or_else(|| self.state_in_kernel(config));
                    let mut service = CheckedService::new(config.clone(), earlier, &self.notifier);
                    service.start(results, &mut delay);
                    service
                }
            };
            self.services.insert(config.targets[0], service);
        }
        old.into_values().for_each(|service| service.stop(&self.notifier));
        self.plan = plan;
        self.set_all();
    }

    /// The state in which an earlier incarnation has left a service.
    fn state_in_kernel(&self, service: &Service) -> Option<Earlier> {
        service.targets.iter().find_map(|target| self.table.get(*target))?;
        let is_used = |server: &Server| {
            let entry = |target: &Target| self.table.get(*target)?.servers.get(&server.address_for(*target)?);
            let found = service.targets.iter().find_map(entry);
            found.is_some_and(|(settings, _)| settings.weight > 0 || !server.share.inhibit_on_failure)
        };
        Some(Earlier {
            has_quorum: service.servers.iter().any(|server| !server.share.sorry && is_used(server)),
            is_healthy: service.servers.iter().map(|server| Some(is_used(server))).collect(),
        })
    }

    /// Returns true if the results have changed anything.
    fn report(&mut self, results: impl Iterator<Item = CheckResult>) -> bool {
        let changes = |result: &CheckResult| {
            self.services
                .get_mut(&result.service)
                .is_some_and(|service| service.report(result, &self.notifier))
        };
        let changed: BTreeSet<Target> = results.filter(changes).map(|result| result.service).collect();
        changed.iter().for_each(|service| self.set_service(*service));
        !changed.is_empty()
    }

    fn repair(&mut self) {
        if self.table.read().is_ok_and(|has_changed| has_changed) {
            self.notifier.log(true, "another program has changed or removed services; restoring them".into());
        }
        self.set_all();
    }

    fn set_all(&mut self) {
        let Plan { services, node_services, ipvs, copies, .. } = self.plan.clone();
        let targets = services.iter().flat_map(|service| service.targets.iter().copied());
        let mut targets: BTreeSet<Target> =
            targets.chain(node_services.iter().map(|service| service.target)).collect();
        self.states.retain(|target, _| targets.contains(target));
        targets.extend(local::services(&node_services).into_keys());
        let is_needed = !targets.is_empty() || ipvs.sync.is_some();
        let mut error =
            self.table.own(targets, &ipvs).err().filter(|_| is_needed).map(|error| error.to_string());
        if !copies.is_empty() && error.is_none() {
            error = sysctl::set(RESCHEDULE_SETTING, "1").err().map(|error| error.to_string());
        }
        if let Some(new) = error.as_ref().filter(|_| error != self.error) {
            self.notifier.log(true, new.clone());
        }
        self.error = error;
        let missing_before = std::mem::take(&mut self.missing_nodes);
        node_services.iter().for_each(|service| self.set_node_service(service, &missing_before));
        services.iter().for_each(|service| self.set_service(service.targets[0]));

        // This comes last, because it can wait for another program's change of the ruleset.
        self.serve_local_clients(&node_services);
    }

    /// See [`local`].
    fn serve_local_clients(&mut self, services: &[NodeService]) {
        let settings =
            Destination { method: Forwarding::Dr, weight: 1, max_connections: 0, resume_connections: 0 };
        let mut result = Ok(());
        for (target, server) in local::services(services) {
            result = result.and(self.table.set(target, &round_robin(), &[(server, settings)].into()));
        }
        let marked = self.marks.set(services).map_err(|error| error.to_string());

        // Without IPVS, nothing is balanced. Without services, no rule is needed.
        let is_needed = self.error.is_none() && !services.is_empty();
        let error = result.map_err(|error| error.to_string()).and(marked).err().filter(|_| is_needed);
        let error = error
            .map(|error| format!("programs on this host may get no answer from a balanced VIP: {error}"));
        if let Some(new) = error.as_ref().filter(|_| error != self.local_error) {
            self.notifier.log(true, new.clone());
        }
        self.local_error = error;
    }

    fn set_service(&mut self, key: Target) {
        let Some(service) = self.services.remove(&key) else { return };
        let CheckedService { config, pool, .. } = &service;
        for target in &config.targets {
            let wanted = |(at, (server, weight)): (usize, (&Server, Option<u32>))| {
                let Server { method, max_connections, resume_connections, share, .. } = *server;
                let reason = match pool.checks(at).reason() {
                    reason if !reason.is_empty() => reason,
                    _ if share.sorry => "sorry server".into(),
                    _ if !pool.has_quorum() => "too few servers are healthy".into(),
                    _ => String::new(),
                };
                Some(Wanted {
                    address: server.address_for(*target)?,
                    node: None,
                    settings: Destination {
                        method,
                        weight: weight.unwrap_or(0),
                        max_connections,
                        resume_connections,
                    },
                    is_listed: weight.is_some(),
                    health: pool.checks(at).health(),
                    reason,
                })
            };
            let servers = config.servers.iter().zip(pool.weights()).enumerate().filter_map(wanted).collect();
            self.set(&config.name, *target, &config.scheduling, pool.has_quorum(), servers);
        }
        self.services.insert(key, service);
    }

    fn set_node_service(
        &mut self,
        service: &NodeService,
        missing_before: &BTreeMap<(Target, SocketAddr), Instant>,
    ) {
        let (NodeService { name, target, nodes, .. }, Some(socket)) = (service, service.target.socket())
        else {
            return;
        };
        let wanted = |address, node, is_used: bool, reason: Option<String>| Wanted {
            address,
            node,
            settings: Destination {
                method: Forwarding::Dr,
                weight: is_used.into(),
                max_connections: 0,
                resume_connections: 0,
            },
            is_listed: true,
            health: if reason.is_none() { Health::Ok } else { Health::Warn },
            reason: reason.unwrap_or_default(),
        };
        let has_servers = nodes.iter().any(|node| node.unused.is_none());
        // What arrives here and can go nowhere else is served here, as without balancing.
        let serves_all = !has_servers || self.plan.passive.contains(&socket.ip());
        let mut servers = Vec::new();
        for node in nodes {
            let is_used = node.unused.is_none() || serves_all && self.plan.own.contains(&node.address);
            let address = SocketAddr::new(node.address, socket.port());
            servers.push(wanted(address, Some(node.name.clone()), is_used, node.unused.clone()));
        }
        let listed = self.table.get(*target).into_iter().flat_map(|entry| entry.servers.keys().copied());
        for address in listed.filter(|address| nodes.iter().all(|node| node.address != address.ip())) {
            let since = missing_before.get(&(*target, address)).copied().unwrap_or_else(Instant::now);
            self.missing_nodes.insert((*target, address), since);
            if since.elapsed() < NODE_RETENTION {
                servers.push(wanted(address, None, false, Some("the node is not available".into())));
            } else if !self.plan.passive.contains(&socket.ip()) {
                reset_clients(socket, address);
            }
        }
        // Schedulers that count connections would also count those that have ended since an earlier switchover.
        self.set(name, *target, &round_robin(), has_servers, servers);
    }

    /// Passes one service to the kernel, and notes its state.
    fn set(
        &mut self,
        name: &str,
        target: Target,
        scheduling: &Scheduling,
        has_quorum: bool,
        mut servers: Vec<Wanted>,
    ) {
        let is_own = |server: &Wanted| self.plan.own.contains(&server.address.ip());
        let is_passive = match target.socket() {
            Some(socket) => self.plan.passive.contains(&socket.ip()),
            None => !self.plan.passive.is_empty() && self.plan.passive == self.plan.copies,
        };
        let (mut scheduling, plain) = (scheduling, round_robin());
        if is_passive && servers.iter().any(is_own) {
            // Persistence, hashes and known UDP clients would choose the other servers even with weight 0.
            scheduling = &plain;
            for server in servers.iter_mut().filter(|server| !is_own(server)) {
                server.is_listed &= !matches!(target, Target::Socket(Protocol::Udp, _));
                if std::mem::take(&mut server.settings.weight) > 0 {
                    server.reason = NOT_OWNER.into();
                }
            }
        }
        let mut listed: Vec<&Wanted> = servers.iter().filter(|server| server.is_listed).collect();
        // If a server is also the sorry server, the higher weight counts.
        listed.sort_by_key(|server| server.settings.weight);
        let listed = listed.iter().map(|server| (server.address, server.settings)).collect();
        let error = self.table.set(target, scheduling, &listed).err().map(|error| error.to_string());
        let is_known =
            error == self.error || error.as_ref() == self.states.get(&target).map(|state| &state.error);
        if let Some(error) = error.as_ref().filter(|_| !is_known) {
            self.notifier.log(true, format!("{name}: {error}"));
        }
        let state = |Wanted { address, node, settings, health, reason, .. }| {
            let (found, load) =
                self.table.get(target).and_then(|entry| entry.servers.get(&address)).copied().unzip();
            ServerState {
                address,
                node,
                method: settings.method,
                health,
                weight: found.map(|found| found.weight),
                active_connections: load.unwrap_or_default().active,
                inactive_connections: load.unwrap_or_default().inactive,
                reason,
            }
        };
        let state = ServiceState {
            name: name.to_owned(),
            address: target.to_string(),
            scheduler: scheduling.scheduler.clone(),
            has_quorum,
            error: error.unwrap_or_default(),
            servers: servers.into_iter().map(state).collect(),
        };
        self.states.insert(target, state);
    }

    fn status(&self) -> Status {
        let warning = |ServiceState { address: service, error, has_quorum, servers, .. }: &ServiceState| {
            let failed = servers.iter().filter(|server| server.health == Health::Failed).count();
            let problem = match () {
                () if Some(error) == self.error.as_ref() => return None,
                () if !error.is_empty() => ProblemKind::ServiceRefused { service, error },
                () if !has_quorum => ProblemKind::TooFewServers { service },
                () if failed > 0 => ProblemKind::ServersFail { service, failed, all: servers.len() },
                () => return None,
            };
            Some(problem.into())
        };
        let warnings = self.states.values().filter_map(warning).take(MAX_WARNINGS);
        Status {
            services: self.states.values().cloned().collect(),
            warnings: self
                .error
                .iter()
                .chain(&self.local_error)
                .map(|error| ProblemKind::BalancerFails { error }.into())
                .chain(warnings)
                .collect(),
        }
    }
}

fn round_robin() -> Scheduling {
    Scheduling { scheduler: "rr".into(), ..Scheduling::default() }
}

/// Has the clients of a real server that is about to be removed notice that it is gone.
fn reset_clients(service: SocketAddr, server: SocketAddr) {
    let mut lost = Vec::new();
    connections::list(RESET_DELAY, |one, state| {
        let is_lost =
            state == State::Open && (one.server, one.balanced) == (service, Some((Protocol::Tcp, server)));
        lost.extend(is_lost.then_some(one));
    });
    tokio::spawn(async move {
        let mut challenges = Challenges::default();
        challenges.add(lost, std::time::Instant::now() + RESET_DELAY);
        while let Some(due) = challenges.deadline() {
            tokio::time::sleep_until(due.into()).await;
            challenges.send_due(std::time::Instant::now());
        }
    });
}
