//! Whether other nodes can reach a VIP as clients do.
//!
//! Up to three nodes that do not own a VIP are its *observers*. Each connects to it regularly. An observer *misses* the VIP when that has
//! failed three times in a row while it still reached another host on the same network. It then sends a report to all members.
//! The VIP is unreachable if more observers miss it than reach it. Its owner then announces it again. If that does not help, the owner
//! hands it over to a node that the same observers reach.

pub use crate::interface::Attempt;

use super::Vip;
use super::conflicts::PROBE_INTERVAL;
use crate::election::peers::{self, Peer};
use crate::event::VipNotice;
use crate::interface::Action;
use crate::outbox::Outbox;
use crate::reason::Ineligible;
use crate::time::Instant;
use crate::view::View;
use haclusterd_proto::cluster::{Message, Observation};
use haclusterd_proto::control::Health;
use haclusterd_proto::{MacAddr, NodeId};
use siphasher::sip::SipHasher13;
use std::collections::BTreeMap;
use std::hash::Hasher;
use std::time::Duration;

const MAX_OBSERVERS: usize = 3;
/// Interval at which each observer connects to a VIP. With more than 50 VIPs, it is longer.
const TRY_INTERVAL: Duration = Duration::from_secs(2);
/// The same after a failure.
const RETRY_INTERVAL: Duration = Duration::from_millis(300);
/// Failures in a row before a VIP counts as missed.
const FAILURES_UNTIL_MISSED: u32 = 3;
/// When one observer misses the VIP, the others try it at once. Those that reach it report that within this time.
const REPORT_TIMEOUT: Duration = Duration::from_millis(500);
/// An observer that misses a VIP repeats its report with each failure. A report counts for this number of intervals.
const REPORT_VALID_INTERVALS: u32 = 3;
/// After it has announced an unreachable VIP again, the owner waits this long before it hands the VIP over.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(3);
/// A VIP changes its owner for this reason at most once in this time.
pub(super) const HANDOVER_INTERVAL: Duration = Duration::from_secs(600);

/// What this node knows about the reachability of one VIP.
#[derive(Clone, Debug, Default)]
pub(super) struct Observations {
    /// See [`TRY_INTERVAL`].
    interval: Duration,
    /// When this node tries to connect to the VIP again.
    next: Instant,
    /// How often this has failed in a row, and when it first did.
    failures: u32,
    missed_since: Option<Instant>,
    /// The last report of each observer on the present owner.
    reports: BTreeMap<NodeId, Report>,
    /// When a majority of the observers began to miss the VIP.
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

    /// When this node tries to connect to the VIP again.
    pub fn deadline(&self) -> Instant {
        self.next
    }

    /// Whether this node's last attempt has failed.
    pub fn has_failed(&self) -> bool {
        self.failures > 0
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
    fn is_unreachable(&self, now: Instant) -> bool {
        let observers = self.reports.values().filter(|report| self.is_fresh(report, now)).count();
        let first = self.missed(now).filter_map(|(_, report)| report.first).min();
        let all_reported = first.is_some_and(|since| now.since(since) >= REPORT_TIMEOUT);
        all_reported && self.missed(now).count() * 2 > observers
    }

    /// Whether most observers that miss the VIP reach `node`.
    fn reach(&self, node: NodeId, now: Instant) -> bool {
        let reaches_node =
            |(observer, report): &(NodeId, &Report)| *observer == node || report.reaches.contains(&node);
        self.missed(now).filter(reaches_node).count() * 2 > self.missed(now).count()
    }
}

impl Vip {
    /// Tries to connect to the VIP if that is due, and notes whether the observers' reports make it unreachable. If so,
    /// it is announced again.
    pub(super) fn observe_reachability(&mut self, view: &View, outbox: &mut Outbox) {
        let now = view.now;
        self.try_to_connect(view, outbox);
        // Without an owner, the reports stay, because the candidates rank by them (`is_out_of_reach`).
        let Some(owner) = self.ownership.node() else { return };
        // At its limit of connections, nginx answers some clients and not others.
        let health = match view.election.peers.get(owner) {
            Some(peer) => peer.record().map(|record| record.health),
            None => Some(view.node.health.checks.health()),
        };
        let is_unreachable = health != Some(Health::Saturated) && self.observations.is_unreachable(now);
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
        let members = view.election.active_peers(view.now);
        let members = members.filter_map(|(node, peer)| Some((node, peer.record()?.addr.ip()))).collect();
        // Up to 255 ms, which depend on the node's ID, keep the observers of a VIP from trying it at the same time.
        let offset = Duration::from_millis(view.me().0[15].into());
        self.observations.next = view.now + interval * 3 / 4 + offset;
        outbox.push(Action::TryVip { vip: self.id(), sockets, members });
    }

    /// Whether this node is one of the VIP's observers. There are at most three, so the cost for the owner does not grow
    /// with the cluster. All nodes choose the same ones, by a hash of VIP and node.
    fn is_observer(&self, owner: NodeId, view: &View) -> bool {
        // A host that has the VIP on its loopback interface would only reach itself.
        let is_local = self.is_finishing() || view.node.host.is_real_server(self.id());
        let on_network = self.interface().is_ok_and(|mac| mac != MacAddr::ZERO) && self.unmanaged().is_none();
        // If the path to the owner is broken, an attempt says nothing about clients.
        let can_tell = on_network && !is_local && view.is_alive(owner);
        if !can_tell || view.is_witness() || view.node.is_stopping() || self.has_router() {
            return false;
        }
        let order = |node: NodeId| {
            let mut hash = SipHasher13::new();
            hash.write_u64(self.id().0);
            hash.write(&node.0);
            (hash.finish(), node)
        };
        let mine = order(view.me());
        let can_observe = |node: &NodeId| *node != owner && !view.election.is_witness(*node);
        let others = view.election.active_peers(view.now).map(|(node, _)| node).filter(can_observe);
        others.filter(|node| order(*node) < mine).count() < MAX_OBSERVERS
    }

    /// Notes the result of this node's own attempt, and sends a report to all members if this or another observer
    /// misses the VIP.
    pub fn tried(&mut self, attempt: Attempt, view: &View, outbox: &mut Outbox) {
        let Some((owner, _)) = self.ownership.peer(view) else { return };
        let (observations, now) = (&mut self.observations, view.now);
        let reaches = match attempt {
            Attempt::Unknown => return,
            Attempt::Reached => {
                observations.forget_failures();
                Vec::new()
            }
            Attempt::Missed { reaches } => {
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
        self.observations = Observations { next, handed_over_at, ..Observations::default() };
    }

    /// From which nodes the VIP is unreachable, and for how long. `None`: it is reachable.
    pub(super) fn unreachable(&self, view: &View) -> Option<Ineligible> {
        self.observations.unreachable_since?;
        let missed = || self.observations.missed(view.now);
        let longest = missed().map(|(_, report)| report.missed_for + view.now.since(report.at)).max()?;
        let mut observers: Vec<String> = missed().map(|(node, _)| view.name_of(node)).collect();
        observers.sort_unstable();
        Some(Ineligible::Unreachable { observers, seconds: longest.as_secs() })
    }

    /// Why the owner must hand over an unreachable VIP. `None`: it keeps the VIP, for example because no other node
    /// would be reachable either.
    pub(super) fn unreachable_handover_reason(&self, view: &View) -> Option<Ineligible> {
        let (observations, now) = (&self.observations, view.now);
        let since = observations.unreachable_since?;
        let is_too_soon = observations.handed_over_at.is_some_and(|at| now.since(at) < HANDOVER_INTERVAL);
        // A single observer may have a problem of its own.
        let is_confirmed = observations.missed(now).count() > 1;
        if is_too_soon || !is_confirmed || now.since(since) < ANNOUNCEMENT_TIMEOUT {
            return None;
        }
        let has_target = self
            .rivals(true, view)
            .iter()
            .any(|rival| !rival.unhealthy && observations.reach(rival.node, now));
        if has_target { self.unreachable(view) } else { None }
    }

    /// Whether the observers that missed the VIP at its last owner do not reach this node either.
    pub(super) fn is_out_of_reach(&self, view: &View) -> bool {
        self.observations.missed(view.now).count() > 1 && !self.observations.reach(view.me(), view.now)
    }
}
