//! A thread for connections that outlast their owner. See `src/engine/vip/finishing.rs`.
//!
//! - It lists the connections of this host.
//! - It forwards the packets of those that other nodes finish.
//! - It gives IPVS the connections that a previous owner has balanced.
//! - It stores those of other owners. If such an owner fails, it makes the clients notice.
//!
//! A host can have very many connections, so the core thread never waits for a list of them. A second thread resets them: the fence only
//! lets the resets pass until the lease ends.

use super::forwarder::{Forwarder, MAX_FORWARDED, Way};
use crate::engine::{Input, Stale};
use crate::io::Inputs;
use crate::io::sys::ipvs::connections::{self as ipvs, Importer};
use crate::io::sys::sockets::{self, Ports};
use arc_swap::ArcSwap;
use haclusterd_proto::cluster::{Connection, Connections};
use haclusterd_proto::service::Protocol;
use haclusterd_proto::{NodeId, VipId};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant, SystemTime};

/// Maximum number of queued commands: two for each of 1,024 VIPs. Further ones are dropped, and the clients that they concern are reset.
const MAX_QUEUED_COMMANDS: usize = 2048;
/// Interval at which connections are listed that this host finishes.
const FINISH_INTERVAL: Duration = Duration::from_millis(250);
/// Interval of reports about them if nothing has changed. The owner forwards nothing to a node that no longer sends any.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which an owner lists its connections. Those that are on two successive lists are shared.
const SHARE_INTERVAL: Duration = Duration::from_secs(10);
/// An owner shares its whole list again after this time, because messages may be lost, and nodes may be new.
const SHARE_AGAIN_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of connections of a VIP that an owner shares. Each takes about 100 bytes on every node.
const MAX_SHARED: usize = 10_000;
/// Maximum number of connections of other owners that this host stores, for all VIPs together.
const MAX_STORED: usize = 100_000;
/// Time between two parts of a long list, so that the core thread can do other work.
const PART_INTERVAL: Duration = Duration::from_millis(1);
/// Maximum number of connections that the core thread resets itself, which takes it about 15 ms.
const MAX_RESET_AT_ONCE: usize = 500;
/// When clients are challenged after a takeover: once they know the new owner's hardware address, and again in case a
/// packet was lost. Linux answers one challenge in 500 ms.
pub(super) const CHALLENGE_TIMES: [Duration; 3] =
    [Duration::from_millis(10), Duration::from_millis(600), Duration::from_millis(1500)];
/// A request is unread if nothing has happened on its connection for this long.
const UNREAD_TIME: Duration = Duration::from_millis(500);
/// How long the table of an earlier incarnation stays, until the nodes that finish connections have listed them again.
const LEFTOVER_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time for listing the connections of IPVS: for the next owner, which waits for a second, and to share them.
const BALANCED_LIST_TIMEOUT: Duration = Duration::from_millis(700);
const BALANCED_SHARE_TIMEOUT: Duration = Duration::from_millis(100);
/// How long the importer runs after it got its last connection.
const IMPORT_TIME: Duration = Duration::from_secs(1);

/// How this host takes part in load balancing.
#[derive(Debug, Default)]
struct Balanced {
    has_services: bool,
    /// This host is a real server for these ports. Their connections do not depend on the VIP's owner.
    spared: Ports,
}

/// What other modules request of the thread.
#[derive(Debug)]
pub(crate) enum Command {
    /// Report the long-lived connections with these addresses from now on.
    Share(VipId, BTreeSet<IpAddr>),
    /// Store connections that another node has with its VIP.
    Store(NodeId, Connections),
    /// Make the clients of the stored connections notice that their server is gone.
    ResetClients(VipId),
    /// Report all connections with these addresses from now on, because this host finishes them. Without
    /// `next_hops`, only report those that IPVS balances.
    Finish { vip: VipId, addrs: BTreeSet<IpAddr>, next_hops: Vec<IpAddr> },
    /// Like `Finish`, for a real server that has not owned the VIP.
    Drain { vip: VipId, addrs: BTreeSet<IpAddr>, next_hops: Vec<IpAddr> },
    /// Report all connections of the VIP again.
    List(VipId),
    /// Before each list of the VIP's connections, reset those of this kind.
    ResetStale(VipId, Stale),
    /// Reset the connections of this host's own programs with these addresses, which it no longer has.
    ResetOwn(BTreeSet<IpAddr>),
    /// Report the connections of the VIP no longer.
    End(VipId),
    /// Forward the packets of these connections, which arrive at this interface.
    Forward { to: NodeId, way: Way, connections: Connections },
    /// Stop forwarding packets of the VIP to this node.
    StopForwarding(VipId, NodeId),
}

/// Sends commands to the threads. They end when this is dropped, but the kernel continues to forward packets: the daemon may
/// only be restarting.
#[derive(Debug)]
pub struct ConnectionThread {
    commands: SyncSender<Command>,
    /// The addresses whose connections are reset, and the ports that are spared.
    resets: SyncSender<(BTreeSet<IpAddr>, Ports)>,
    balanced: Arc<ArcSwap<Balanced>>,
}

impl ConnectionThread {
    /// `report` gets each [`Input::Connections`]. It must not block.
    #[must_use]
    pub fn start(report: Inputs) -> ConnectionThread {
        let (commands, received) = sync_channel(MAX_QUEUED_COMMANDS);
        let (resets, to_reset) = sync_channel(1);
        let balanced: Arc<ArcSwap<Balanced>> = Arc::default();
        let shared = balanced.clone();
        // It keeps the normal priority: in a switchover, clients wait for it, and the host may be overloaded.
        let list = move || State::new(report, shared).run(&received);
        let reset = move || {
            for (addrs, spared) in to_reset {
                if let Err(error) = sockets::reset(&addrs, &spared, usize::MAX) {
                    tracing::warn!("connections cannot be reset, so clients may wait in vain: {error}");
                }
            }
        };
        let thread = |name: &str| std::thread::Builder::new().name(name.into());
        if let Err(error) = thread("connections").spawn(list).and_then(|_| thread("resets").spawn(reset)) {
            tracing::warn!("switchovers reset all connections: {error}");
        }
        ConnectionThread { commands, resets, balanced }
    }

    /// Says whether this host has services, and for which ports it stays a real server.
    pub fn set_balanced(&self, has_services: bool, spared: Ports) {
        let is_balanced = has_services && ipvs::is_available();
        self.balanced.store(Arc::new(if is_balanced {
            Balanced { has_services, spared }
        } else {
            Balanced::default()
        }));
    }

    /// Resets all connections with these addresses. Returns false if there are so many that a thread still works on it. The addresses must
    /// stay until then, because an address that has been removed can send no resets.
    /// Connections that this host has as a real server continue.
    pub fn reset(&self, addrs: BTreeSet<IpAddr>) -> bool {
        self.reset_except(addrs, self.balanced.load().spared.clone())
    }

    /// Like [`ConnectionThread::reset`], but also for the connections that this host has as a real server.
    pub fn reset_all(&self, addrs: BTreeSet<IpAddr>) -> bool {
        self.reset_except(addrs, Ports::default())
    }

    fn reset_except(&self, addrs: BTreeSet<IpAddr>, spared: Ports) -> bool {
        // The calling thread resets the first ones itself, because another one could have to wait for a processor.
        let are_reset = matches!(sockets::reset(&addrs, &spared, MAX_RESET_AT_ONCE), Ok(true));
        if !are_reset {
            // If the thread already has two requests, the next call tries again.
            let _ = self.resets.try_send((addrs, spared));
        }
        are_reset
    }

    pub(crate) fn send(&self, command: Command) {
        // If the queue is full, the clients that the command concerns are reset.
        let _ = self.commands.try_send(command);
    }
}

/// See [`Command::ResetOwn`].
pub fn reset_own(addrs: &BTreeSet<IpAddr>) {
    let is_own = |one: &Connection, _| addrs.contains(&one.client.ip()) && addrs.contains(&one.server.ip());
    if let Err(error) = sockets::reset_if(is_own) {
        tracing::warn!("this host's own connections cannot be reset, so they may wait in vain: {error}");
    }
}

/// Has the kernel stop forwarding packets. Call this after the thread has ended, if this node owns nothing any longer.
pub fn remove_table() {
    Forwarder::default().remove();
}

/// What the thread knows.
struct State {
    report: Inputs,
    /// The VIPs whose connections are reported.
    reported: BTreeMap<VipId, ReportedVip>,
    /// The connections of other owners. With the owner, and the number of its list.
    stored: BTreeMap<VipId, ((NodeId, u64), BTreeSet<Connection>)>,
    /// Clients to challenge, and when.
    challenges: Vec<(Instant, BTreeSet<Connection>)>,
    forwarder: Forwarder,
    /// The addresses of the last [`Command::ResetOwn`].
    removed: BTreeSet<IpAddr>,
    balanced: Arc<ArcSwap<Balanced>>,
    /// With the time when it is stopped.
    importer: Option<(Importer, Instant)>,
    /// Number of connections that IPVS has got since the last takeover.
    imported: usize,
}

/// A VIP whose connections this host reports.
struct ReportedVip {
    addrs: BTreeSet<IpAddr>,
    next_hops: Vec<IpAddr>,
    /// This host owns the VIP, so only long-lived connections are reported. With those on the last list.
    last_list: Option<BTreeSet<Connection>>,
    /// When the connections are listed next.
    list_at: Instant,
    /// The connections that were reported as open.
    known: BTreeSet<Connection>,
    /// `None`: the next report must contain all connections.
    last_report: Option<LastReport>,
    handover: Handover,
    /// The kinds of connections that are reset before each list.
    stale: Vec<Stale>,
}

/// The next owner continues the connections that IPVS balances without this host, so it only needs them once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Handover {
    /// There is no next owner yet.
    Waiting,
    /// The next list goes to it.
    Due,
    Done,
}

/// The last report about a VIP.
#[derive(Clone, Copy)]
struct LastReport {
    at: Instant,
    /// Number of the list that it belongs to, and when that list was made.
    list: u64,
    listed_at: Instant,
}

impl State {
    fn new(report: Inputs, balanced: Arc<ArcSwap<Balanced>>) -> State {
        let forwarder = Forwarder::new(Instant::now() + LEFTOVER_TIMEOUT);
        let (reported, stored, challenges, removed) = Default::default();
        State {
            report,
            reported,
            stored,
            challenges,
            forwarder,
            removed,
            balanced,
            importer: None,
            imported: 0,
        }
    }

    fn run(mut self, commands: &Receiver<Command>) {
        loop {
            let lists = self.reported.values().map(|vip| vip.list_at);
            let challenges = self.challenges.iter().map(|(at, _)| *at);
            let import_end = self.importer.as_ref().map(|(_, end)| *end);
            let command =
                match lists.chain(challenges).chain(import_end).chain(self.forwarder.remove_at).min() {
                    Some(next) => commands.recv_timeout(next.saturating_duration_since(Instant::now())),
                    None => commands.recv().map_err(|_| RecvTimeoutError::Disconnected),
                };
            match command {
                Ok(command) => self.carry_out(command),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            // One list is enough for all VIPs that move together.
            commands.try_iter().take(MAX_QUEUED_COMMANDS).for_each(|command| self.carry_out(command));
            self.list_connections();
            if !self.removed.is_empty() {
                reset_own(&std::mem::take(&mut self.removed));
            }
            let now = Instant::now();
            self.importer.take_if(|(_, end)| *end <= now);
            let due: Vec<_> = self.challenges.extract_if(.., |(at, _)| *at <= now).collect();
            if let Err(error) = sockets::challenge(due.iter().flat_map(|(_, connections)| connections)) {
                tracing::warn!("clients of the last owner may wait in vain: {error}");
            }
            if self.forwarder.remove_at.is_some_and(|at| at <= now) {
                self.forwarder.remove();
            }
        }
    }

    fn carry_out(&mut self, command: Command) {
        match command {
            Command::Share(vip, addrs) => {
                self.removed.retain(|addr| !addrs.contains(addr));
                // The previous owner sends no list if it has lost its lease.
                if let Some((_, connections)) = self.stored.remove(&vip) {
                    self.import(connections);
                }
                self.imported = 0;
                self.reported.insert(vip, ReportedVip::new(addrs, Vec::new(), Some(BTreeSet::new())));
            }
            Command::Store(owner, report) => {
                let count: usize = self.stored.values().map(|(_, connections)| connections.len()).sum();
                let source = (owner, report.list);
                let (last_source, connections) =
                    self.stored.entry(report.vip).or_insert_with(|| (source, BTreeSet::new()));
                if *last_source != source {
                    (*last_source, *connections) = (source, BTreeSet::new());
                }
                connections.retain(|connection| !report.closed.contains(connection));
                let room = MAX_SHARED.saturating_sub(connections.len()).min(MAX_STORED.saturating_sub(count));
                connections.extend(report.open.into_iter().take(room));
            }
            Command::ResetClients(vip) => {
                if let Some((_, connections)) = self.stored.remove(&vip) {
                    let lost = self.import(connections);
                    self.challenge(&lost.into_iter().collect());
                }
            }
            Command::Finish { vip, addrs, next_hops } => {
                self.reported.insert(vip, ReportedVip::new(addrs, next_hops, None));
            }
            Command::Drain { vip, addrs, next_hops } => {
                let drained =
                    ReportedVip { handover: Handover::Done, ..ReportedVip::new(addrs, next_hops, None) };
                self.reported.insert(vip, drained);
            }
            Command::List(vip) => {
                if let Some(vip) = self.reported.get_mut(&vip) {
                    (vip.last_report, vip.list_at) = (None, Instant::now());
                    if vip.handover == Handover::Waiting {
                        vip.handover = Handover::Due;
                    }
                }
            }
            Command::ResetStale(vip, stale) => {
                if let Some(vip) = self.reported.get_mut(&vip) {
                    vip.stale.push(stale);
                    vip.list_at = Instant::now();
                }
            }
            Command::ResetOwn(addrs) => self.removed.extend(addrs),
            Command::End(vip) => drop(self.reported.remove(&vip)),
            Command::Forward { to, way, connections } => {
                let open = self.import(connections.open);
                self.forwarder.apply(to, way, &Connections { open, ..connections });
            }
            Command::StopForwarding(vip, to) => {
                let left = self.forwarder.stop((vip, to));
                self.challenge(&left);
            }
        }
    }

    /// Gives IPVS the balanced connections, and returns the others.
    fn import(&mut self, connections: impl IntoIterator<Item = Connection>) -> Vec<Connection> {
        let (balanced, others): (Vec<_>, _) = connections.into_iter().partition(|one| one.balanced.is_some());
        self.imported = self.imported.saturating_add(balanced.len());
        if balanced.is_empty() || self.imported > MAX_FORWARDED || !self.balanced.load().has_services {
            return others;
        }
        let importer = self.importer.take().map_or_else(Importer::start, |(running, _)| Ok(Some(running)));
        let result = importer.and_then(|importer| match importer {
            Some(importer) => self.importer.insert((importer, Instant::now() + IMPORT_TIME)).0.add(&balanced),
            None => Ok(()),
        });
        if let Err(error) = result {
            tracing::warn!("connections that the previous owner has balanced are reset: {error}");
        }
        others
    }

    /// The open connections of IPVS, if a VIP that is due needs them.
    fn list_balanced(&self, now: Instant) -> Vec<Connection> {
        let due =
            || self.reported.values().filter(|vip| vip.list_at <= now && vip.handover != Handover::Done);
        let mut found = Vec::new();
        if self.balanced.load().has_services && due().next().is_some() {
            let is_handover = due().any(|vip| vip.handover == Handover::Due);
            let limit = if is_handover { BALANCED_LIST_TIMEOUT } else { BALANCED_SHARE_TIMEOUT };
            let is_complete =
                ipvs::list(limit, |one, state| found.extend((state != ipvs::State::Closed).then_some(one)));
            if is_handover && !is_complete {
                tracing::warn!(
                    "IPVS has too many connections to hand all over in time; set ipvs.sync_interface"
                );
            }
        }
        found
    }

    /// Has these clients notice soon that their server is gone.
    fn challenge(&mut self, connections: &BTreeSet<Connection>) {
        if !connections.is_empty() {
            let now = Instant::now();
            self.challenges.extend(CHALLENGE_TIMES.map(|delay| (now + delay, connections.clone())));
        }
    }

    /// Resets the stale connections of the VIPs that are due.
    fn reset_stale(&self, now: Instant) {
        let due = self.reported.values().filter(|vip| vip.list_at <= now && !vip.stale.is_empty());
        let kinds: BTreeMap<IpAddr, &[Stale]> =
            due.flat_map(|vip| vip.addrs.iter().map(|addr| (*addr, &vip.stale[..]))).collect();
        if kinds.is_empty() {
            return;
        }
        let spared = &self.balanced.load().spared;
        let is_stale = |connection: &Connection, activity: sockets::Activity| {
            let sockets::Activity { has_unread, has_unconfirmed, since_sent, since_received } = activity;
            let is = |kind: &Stale| match kind {
                Stale::Unread => has_unread && since_received.min(since_sent) >= UNREAD_TIME,
                Stale::Idle => !has_unread && !has_unconfirmed && since_sent <= since_received,
            };
            !spared.contains(connection.server)
                && kinds.get(&connection.server.ip()).is_some_and(|all| all.iter().any(is))
        };
        if let Err(error) = sockets::reset_if(is_stale) {
            tracing::debug!("cannot reset stale connections: {error}");
        }
    }

    /// Lists the connections of all VIPs for which that is due, and reports what has changed.
    fn list_connections(&mut self) {
        let now = Instant::now();
        let due = |vip: &&mut ReportedVip| vip.list_at <= now;
        let addrs: BTreeSet<IpAddr> =
            self.reported.values_mut().filter(due).flat_map(|vip| vip.addrs.iter().copied()).collect();
        if addrs.is_empty() {
            return;
        }
        self.reset_stale(now);
        let all = sockets::connections(&addrs);
        if let Err(error) = &all {
            tracing::warn!("cannot list this host's connections: {error}");
        }
        let (balanced, settings) = (self.list_balanced(now), self.balanced.load_full());
        for (id, vip) in self.reported.iter_mut().filter(|(_, vip)| vip.list_at <= now) {
            if let Ok(all) = &all {
                vip.report(*id, vip.select(all, &balanced, &settings.spared), &*self.report);
                if vip.handover == Handover::Due {
                    vip.handover = Handover::Done;
                }
            }
        }
        // With very many connections, all this takes long. Then the thread must still have time for commands.
        let (end, pause) = (Instant::now(), (now.elapsed() * 4).min(REPORT_INTERVAL));
        for vip in self.reported.values_mut().filter(due) {
            vip.list_at = end + list_interval(&vip.last_list).max(pause);
        }
    }
}

/// Only an owner, which shares its connections, remembers its last list.
fn list_interval(last_list: &Option<BTreeSet<Connection>>) -> Duration {
    if last_list.is_some() { SHARE_INTERVAL } else { FINISH_INTERVAL }
}

impl ReportedVip {
    fn new(
        addrs: BTreeSet<IpAddr>,
        next_hops: Vec<IpAddr>,
        last_list: Option<BTreeSet<Connection>>,
    ) -> ReportedVip {
        // Not at once: a list takes the kernel some milliseconds, and this host may be taking the VIP over now.
        let (list_at, known) = (Instant::now() + list_interval(&last_list), BTreeSet::new());
        ReportedVip {
            addrs,
            next_hops,
            last_list,
            list_at,
            known,
            last_report: None,
            handover: Handover::Waiting,
            stale: Vec::new(),
        }
    }

    /// The connections to report, from those with sockets and those of IPVS.
    fn select(
        &self,
        sockets: &BTreeSet<Connection>,
        balanced: &[Connection],
        spared: &Ports,
    ) -> BTreeSet<Connection> {
        let is_shared = self.last_list.is_some();
        let is_reported = |connection: &Connection| match connection.balanced {
            None => is_shared || !self.next_hops.is_empty() && !spared.contains(connection.server),
            // If this host fails, the connections for which it is the real server are lost.
            Some(_) if is_shared => !sockets.contains(&Connection { balanced: None, ..*connection }),
            Some(_) => self.handover != Handover::Done,
        };
        // IPVS does not know connections that are older than their service, or that were idle for long.
        let as_balanced = |connection: &Connection| {
            let hop = self.next_hops.iter().find(|hop| hop.is_ipv4() == connection.server.is_ipv4())?;
            let balanced = Some((Protocol::Tcp, SocketAddr::new(*hop, connection.server.port())));
            spared.contains(connection.server).then_some(Connection { balanced, ..*connection })
        };
        let all = sockets.iter().chain(balanced).copied().chain(sockets.iter().filter_map(as_balanced));
        all.filter(|connection| self.addrs.contains(&connection.server.ip()) && is_reported(connection))
            .collect()
    }

    /// Reports what has changed since the last report. `list`: the VIP's present connections.
    fn report(&mut self, vip: VipId, list: BTreeSet<Connection>, report: &dyn Fn(Input)) {
        let now = Instant::now();
        let is_shared = self.last_list.is_some();
        let open = match &mut self.last_list {
            None => list,
            Some(last) => {
                let long_lived = list.intersection(last).copied().take(MAX_SHARED).collect();
                *last = list;
                long_lived
            }
        };
        let is_old = |last: &LastReport| is_shared && now - last.listed_at >= SHARE_AGAIN_INTERVAL;
        let last_report = self.last_report.filter(|last| !is_old(last));
        let is_new = |one: &Connection| last_report.is_none() || !self.known.contains(one);
        let opened: Vec<Connection> = open.iter().copied().filter(is_new).collect();
        let closed: Vec<Connection> = self.known.difference(&open).copied().collect();
        let is_due = !is_shared && last_report.is_none_or(|last| now - last.at >= REPORT_INTERVAL);
        if opened.is_empty() && closed.is_empty() && !is_due {
            return;
        }
        let LastReport { list, listed_at, .. } =
            last_report.unwrap_or_else(|| LastReport { at: now, list: next_list(), listed_at: now });
        let parts = opened.len().max(closed.len()).div_ceil(Connections::MAX).max(1);
        for part in 0..parts {
            let part_of =
                |list: &[Connection]| list.chunks(Connections::MAX).nth(part).unwrap_or_default().to_vec();
            report(Input::Connections(Connections {
                vip,
                list,
                handed_over: !is_shared,
                complete: part + 1 == parts,
                remaining: u32::try_from(open.len()).unwrap_or(u32::MAX),
                next_hops: self.next_hops.clone(),
                open: part_of(&opened),
                closed: part_of(&closed),
            }));
            if part + 1 < parts {
                std::thread::sleep(PART_INTERVAL);
            }
        }
        (self.known, self.last_report) = (open, Some(LastReport { at: now, list, listed_at }));
    }
}

/// A number for a new list of connections. It is higher than all earlier ones, also after a restart of the host.
fn next_list() -> u64 {
    let time = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
