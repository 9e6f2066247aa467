//! Whether other nodes can reach a VIP as clients do.
//!
//! Up to three nodes that do not own a VIP are its *observers*. Each connects to it regularly. An observer *misses* the
//! VIP when that has failed three times in a row while it still reached another host on the same network. It then sends a
//! report to all members. If more observers miss the VIP than reach it, the owner finds out whether it serves clients
//! (`clients`). If not, it announces the VIP again, and then hands it over to a node that may do better.

pub use crate::interface::reach::{Attempt, PortTarget, Traffic, ports_at};

use super::Vip;
use super::conflicts::PROBE_INTERVAL;
use crate::election::peers::{self, Peer};
use crate::event::VipNotice;
use crate::interface::Action;
use crate::node::ports::{FAILURES_UNTIL_MISSED, RETRY_INTERVAL, TRY_INTERVAL};
use crate::outbox::Outbox;
use crate::reason::Ineligible;
use crate::schedule::Next;
use crate::time::Instant;
use crate::view::View;
use haclusterd_proto::cluster::{Message, Observation};
use haclusterd_proto::reach::Serving;
use haclusterd_proto::{MacAddr, NodeId};
use siphasher::sip::SipHasher13;
use std::collections::BTreeMap;
use std::hash::Hasher;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

const MAX_OBSERVERS: usize = 3;
/// When one observer misses the VIP, the others try it at once. Those that reach it report that within this time.
const REPORT_TIMEOUT: Duration = Duration::from_millis(500);
/// An observer that misses a VIP repeats its report with each failure. A report counts for this number of intervals.
const REPORT_VALID_INTERVALS: u32 = 3;
/// After it has announced an unreachable VIP again, the owner waits this long before it hands the VIP over.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(3);
/// If the owner still serves clients after observers have missed the VIP for this long, closed ports count as intended.
/// The observers then stop reporting them, so this time must allow for lost and late messages.
const INTENDED_AFTER: Duration = Duration::from_secs(10);
/// A VIP changes its owner for this reason at most once in this time.
pub(super) const HANDOVER_INTERVAL: Duration = Duration::from_secs(600);

/// What this node knows about the reachability of one VIP.
#[derive(Clone, Debug, Default)]
pub(super) struct Observations {
    /// [`TRY_INTERVAL`], or more with over 50 VIPs.
    interval: Duration,
    /// When this node tries to connect to the VIP again.
    next: Instant,
    /// How often this has failed in a row, and when it first did.
    failures: u32,
    missed_since: Option<Instant>,
    /// The last report of each observer on the present owner.
    reports: BTreeMap<NodeId, Report>,
    /// The VIP has accepted a connection of this node, and no client has shown since that closed ports are intended.
    was_open: bool,
    /// Since when its owner does not serve clients.
    unreachable_since: Option<Instant>,
    /// When an owner last handed the VIP over because of this.
    handed_over_at: Option<Instant>,
}

#[derive(Clone, Debug)]
struct Report {
    /// When this node received the report.
    at: Instant,
    /// When this observer first reported that it misses the VIP. `None`: it reaches the VIP.
    first: Option<Instant>,
    /// How long it had missed the VIP when it sent this report.
    missed_for: Duration,
    /// Other members that it reaches on the VIP's network.
    reaches: Vec<NodeId>,
}

impl Observations {
    /// Allows the owner to hand an unreachable VIP over again, even if [`HANDOVER_INTERVAL`] has not passed.
    pub fn forgive(&mut self) {
        self.handed_over_at = None;
    }

    /// When this node tries to connect to the VIP again, or may hand it over.
    pub fn next(&self, now: Instant) -> Next {
        let at = Some(self.next);
        let attempt = if self.has_failed() { Next::urgent(at, now) } else { Next::routine(at, now) };
        attempt.min(Next::changes(&[self.handover_at()], now))
    }

    /// Whether this node's last attempt has failed.
    pub fn has_failed(&self) -> bool {
        self.failures > 0
    }

    /// When an announcement has had its time to make the VIP reachable.
    pub fn handover_at(&self) -> Option<Instant> {
        self.unreachable_since.map(|since| since + ANNOUNCEMENT_TIMEOUT)
    }

    /// Number of observers that miss the VIP.
    pub fn missed_by(&self, now: Instant) -> usize {
        self.missed(now).count()
    }

    fn forget_failures(&mut self) {
        self.failures = 0;
        self.missed_since = None;
    }

    /// The observers that miss the VIP, with their reports.
    fn missed(&self, now: Instant) -> impl Iterator<Item = (NodeId, &Report)> {
        let reports = self.reports.iter().filter(move |(_, report)| self.is_fresh(report, now));
        reports.filter(|(_, report)| report.first.is_some()).map(|(node, report)| (*node, report))
    }

    /// Whether the report still counts.
    fn is_fresh(&self, report: &Report, now: Instant) -> bool {
        now.since(report.at) < self.interval.max(TRY_INTERVAL) * REPORT_VALID_INTERVALS
    }

    /// Stores an observer's report. `missed_for`: how long it has missed the VIP. `None`: it reaches the VIP.
    fn note(&mut self, observer: NodeId, missed_for: Option<Duration>, reaches: Vec<NodeId>, now: Instant) {
        let before = self.reports.get(&observer).filter(|report| self.is_fresh(report, now));
        let first = missed_for.map(|_| before.and_then(|report| report.first).unwrap_or(now));
        let report = Report { at: now, first, missed_for: missed_for.unwrap_or_default(), reaches };
        self.reports.insert(observer, report);
    }

    /// Whether more observers miss the VIP than reach it, and all have had the time to report.
    pub fn is_unreachable(&self, now: Instant) -> bool {
        let observers = self.reports.values().filter(|report| self.is_fresh(report, now)).count();
        self.missed_for(now) >= REPORT_TIMEOUT && self.missed_by(now) * 2 > observers
    }

    /// Time since the first report of the observers that miss the VIP.
    pub fn missed_for(&self, now: Instant) -> Duration {
        let first = self.missed(now).filter_map(|(_, report)| report.first).min();
        first.map_or(Duration::ZERO, |since| now.since(since))
    }

    /// Whether most observers that miss the VIP reach `node`.
    pub fn reach(&self, node: NodeId, now: Instant) -> bool {
        let reaches_node =
            |(observer, report): &(NodeId, &Report)| *observer == node || report.reaches.contains(&node);
        self.missed(now).filter(reaches_node).count() * 2 > self.missed(now).count()
    }
}

impl Vip {
    /// Tries to connect to the VIP if that is due, and notes whether it is unreachable. If so,
    /// it is announced again.
    pub(super) fn observe_reachability(&mut self, view: &View, outbox: &mut Outbox) {
        let now = view.now;
        self.try_to_connect(view, outbox);
        // Without an owner, the reports stay, because the candidates rank by them (`is_out_of_reach`).
        if self.ownership.node().is_none() {
            return;
        }
        let serving = self.serving(view);
        // An earlier verdict may be older than the owner's knowledge of the misses.
        if serving == Some(Serving::Yes) && self.observations.missed_for(now) >= INTENDED_AFTER {
            self.observations.was_open = false;
        }
        let is_unreachable = serving == Some(Serving::No);
        if self.observations.unreachable_since.is_some() == is_unreachable {
            return;
        }
        self.observations.unreachable_since = is_unreachable.then_some(now);
        match self.unreachable(view) {
            Some(problem) => {
                self.local.addresses.announce_again(now);
                outbox.counters.unreachable += 1;
                outbox.warn(VipNotice::Problem(problem).of(self.name()), now);
            }
            None => outbox.info(VipNotice::Reachable.of(self.name()), now),
        }
    }

    /// Asks the daemon to connect to the VIP, if this node is one of its observers and the next attempt is due.
    fn try_to_connect(&mut self, view: &View, outbox: &mut Outbox) {
        if view.now < self.observations.next {
            return;
        }
        let interval = TRY_INTERVAL.max(PROBE_INTERVAL * view.vip_factor());
        self.observations.interval = interval;
        let Some((owner, _)) = self.ownership.peer(view).filter(|(owner, _)| self.is_observer(*owner, view))
        else {
            self.observations.forget_failures();
            self.observations.next = view.now + interval;
            return;
        };
        let record = view.election.peers.get(owner).and_then(Peer::record);
        let sockets = match record {
            Some(record) if !self.config.ignores_nginx => record.sockets.clone(),
            _ => Vec::new(),
        };
        let mut members = Vec::new();
        for (node, peer) in view.election.active_peers(view.now) {
            let own = self.addresses_of(node, view);
            let listens = peer.record().map(|record| record.addr.ip()).filter(|_| own.is_empty());
            members.extend(own.into_iter().chain(listens).map(|addr| (node, addr)));
        }
        let instead = self.real_server_addresses(owner, view);
        // Up to 255 ms, which depend on the node's ID, keep the observers of a VIP from trying it at the same time.
        let offset = Duration::from_millis(view.me().0[15].into());
        self.observations.next = view.now + interval * 3 / 4 + offset;
        let mut open = self.sockets_in(view.node.ports.table.accepted());
        // A service that only listens on the VIP accepts no port test, but a firewall still makes a difference.
        let could_be_open = |socket: &SocketAddr| view.node.ports.table.is_open_somewhere(*socket);
        open.extend(self.worse_sockets(owner, view).into_iter().filter(could_be_open));
        outbox.push(Action::TryVip { vip: self.id(), sockets, members, open, instead });
    }

    /// The addresses at which the node serves the VIP's balanced connections. Empty: it serves none.
    fn real_server_addresses(&self, node: NodeId, view: &View) -> Vec<IpAddr> {
        let record = view.election.peers.get(node).and_then(Peer::record);
        let all = record.into_iter().flat_map(|record| &record.real_servers);
        all.filter(|(vip, _)| *vip == self.id()).map(|(_, addr)| *addr).collect()
    }

    /// Whether this node is one of the VIP's observers. There are at most three, so the cost for the owner does not grow
    /// with the cluster. All nodes choose the same ones, by a hash of VIP and node.
    fn is_observer(&self, owner: NodeId, view: &View) -> bool {
        // A host that has the VIP on its loopback interface would only reach itself.
        let has_copy = self.is_finishing() || view.node.host.is_real_server(self.id());
        let is_local = has_copy && self.real_server_addresses(owner, view).is_empty();
        // A witness has no interface for the VIP, but may be in its subnet.
        let is_near = |node| !view.election.is_witness(node) || !self.addresses_of(node, view).is_empty();
        let has_link = view.is_witness() || self.interface().is_ok();
        let on_network = has_link && is_near(view.me()) && self.unmanaged().is_none();
        // If the path to the owner is broken, an attempt says nothing about clients.
        let can_tell = on_network && !is_local && view.is_alive(owner);
        if self.is_routed() && !self.can_observe_route(owner, view) {
            return false;
        }
        if !can_tell || view.node.is_stopping() || self.has_router() {
            return false;
        }
        let order = |node: NodeId| {
            let mut hash = SipHasher13::new();
            hash.write_u64(self.id().0);
            hash.write(&node.0);
            (hash.finish(), node)
        };
        let mine = order(view.me());
        let can_observe = |node: &NodeId| *node != owner && is_near(*node);
        let others = view.election.active_peers(view.now).map(|(node, _)| node).filter(can_observe);
        others.filter(|node| order(*node) < mine).count() < MAX_OBSERVERS
    }

    /// Whether the VIP is on the loopback interface, so that only routes lead to it.
    pub fn is_routed(&self) -> bool {
        self.config.cloud.is_some() || self.interface().is_ok_and(|mac| mac == MacAddr::ZERO)
    }

    /// Whether it means something if a routed VIP is missed. Nodes of a03b87d send no reports, and would give the VIP up
    /// although the observers only lack a route.
    fn can_observe_route(&self, owner: NodeId, view: &View) -> bool {
        let reports = |node| view.election.is_witness(node) || view.reach_of(node).is_some();
        self.is_routed_to(owner, view) && view.election.active_peers(view.now).all(|(node, _)| reports(node))
    }

    /// Whether this attempt has failed, and the one before has not.
    pub fn is_first_failure(&self, attempt: &Attempt) -> bool {
        let has_failed = match attempt {
            Attempt::Missed { .. } => true,
            Attempt::Closed { .. } => self.observations.was_open,
            Attempt::Reached | Attempt::Answered | Attempt::Unknown => false,
        };
        has_failed && !self.observations.has_failed()
    }

    /// Notes the result of this node's own attempt, and sends a report to all members if this or another observer
    /// misses the VIP.
    pub fn tried(&mut self, attempt: Attempt, view: &View, outbox: &mut Outbox) {
        let Some((owner, _)) = self.ownership.peer(view) else { return };
        let (observations, now) = (&mut self.observations, view.now);
        let reaches = match attempt {
            Attempt::Unknown => return,
            Attempt::Reached | Attempt::Answered => {
                observations.was_open |= attempt == Attempt::Reached;
                observations.forget_failures();
                Vec::new()
            }
            // This node has no vote, but takes back a report that it has sent.
            Attempt::Closed { .. } if !observations.was_open => {
                observations.forget_failures();
                if observations.missed(now).all(|(node, _)| node != view.me()) {
                    return;
                }
                Vec::new()
            }
            Attempt::Closed { reaches } | Attempt::Missed { reaches } => {
                observations.failures += 1;
                observations.missed_since = observations.missed_since.or(Some(now));
                observations.next = now + RETRY_INTERVAL.max(observations.interval / 8);
                reaches
            }
        };
        let misses = observations.failures >= FAILURES_UNTIL_MISSED;
        // A node that reaches the VIP only reports that while another observer misses it.
        let any_misses = observations.missed(now).next().is_some();
        if !misses && (observations.failures > 0 || !any_misses) {
            return;
        }
        let missed_for = observations.missed_since.map(|since| now.since(since));
        observations.note(view.me(), missed_for, reaches.clone(), now);
        let missed_ms = missed_for.map(|span| u32::try_from(span.as_millis()).unwrap_or(u32::MAX));
        let message = Message::Observation(Observation { vip: self.id(), owner, missed_ms, reaches });
        outbox.send_to_all(view.election.listeners(), &message);
    }

    /// Stores another observer's report, if it is about the present owner.
    pub fn receive_observation(&mut self, from: NodeId, report: Observation, now: Instant) {
        if self.ownership.node() != Some(report.owner) || report.reaches.len() > peers::MAX_PEERS {
            return;
        }
        let missed_for = report.missed_ms.map(|ms| Duration::from_millis(ms.into()));
        if missed_for.is_some() && self.observations.missed(now).next().is_none() {
            self.observations.next = now; // this node tries the VIP at once
        }
        self.observations.note(from, missed_for, report.reaches, now);
    }

    /// Forgets all reports, because the VIP has a new owner and they are about the old one. If the old one handed the
    /// VIP over because it was unreachable, that time is kept: the next such switchover must wait for
    /// [`HANDOVER_INTERVAL`].
    pub(super) fn forget_observations(&mut self, now: Instant) {
        // VIPs that move together are tried one after the other.
        let next = now + TRY_INTERVAL + PROBE_INTERVAL * u32::try_from(self.position).unwrap_or(u32::MAX);
        let handed_over_at =
            self.observations.unreachable_since.map(|_| now).or(self.observations.handed_over_at);
        let was_open = self.observations.was_open;
        self.observations = Observations { next, handed_over_at, was_open, ..Observations::default() };
    }

    /// From which nodes the VIP is unreachable, and for how long. `None`: it is reachable.
    pub(super) fn unreachable(&self, view: &View) -> Option<Ineligible> {
        self.observations.unreachable_since?;
        let missed = || self.observations.missed(view.now);
        let longest = missed().map(|(_, report)| report.missed_for + view.now.since(report.at)).max();
        let Some(longest) = longest else { return Some(Ineligible::Unanswered) };
        let mut observers: Vec<String> = missed().map(|(node, _)| view.name_of(node)).collect();
        observers.sort_unstable();
        Some(Ineligible::Unreachable { observers, seconds: longest.as_secs() })
    }

    /// Why the owner must hand over an unreachable VIP. `None`: it keeps the VIP, for example because no other node
    /// would be reachable either.
    pub(super) fn unreachable_handover_reason(&self, view: &View) -> Option<Ineligible> {
        let (observations, now) = (&self.observations, view.now);
        let due = observations.handover_at()?;
        let is_too_soon = observations.handed_over_at.is_some_and(|at| now.since(at) < HANDOVER_INTERVAL);
        if is_too_soon || now < due {
            return None;
        }
        let has_target =
            self.rivals(true, view).iter().any(|rival| !rival.unhealthy && self.may_help(rival.node, view));
        if has_target { self.unreachable(view) } else { None }
    }

    /// Whether the observers that missed the VIP at its last owner do not reach this node either.
    pub(super) fn is_out_of_reach(&self, view: &View) -> bool {
        self.observations.missed(view.now).count() > 1 && !self.observations.reach(view.me(), view.now)
    }
}
