//! Whether other nodes can reach a VIP as clients do.
//!
//! Up to three nodes that do not own a VIP are its *observers*. Each connects to it regularly. An observer *misses* the VIP when that has
//! failed three times in a row while it still reached another host on the same network. It then sends a report to all members.
//! The VIP is unreachable if more observers miss it than reach it. Its owner then announces it again. If that does not help, the owner
//! hands it over to a node that the same observers reach.

use super::owner::Owner;
use super::peers::{self, Peer};
use super::time::Instant;
use super::vips::{PROBE_INTERVAL, VipState};
use super::{Action, Engine};
use haclusterd_proto::cluster::{Message, Observation};
use haclusterd_proto::control::Health;
use haclusterd_proto::{MacAddr, NodeId, VipId};
use serde::{Deserialize, Serialize};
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
#[derive(Clone, Debug, Default, Serialize)]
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

#[derive(Clone, Debug, Serialize)]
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

/// The result of one attempt to connect to a VIP.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Attempt {
    /// The VIP answered.
    Reached,
    /// The VIP did not answer, but another host on the same network did. `reaches`: the members among them.
    Missed {
        /// The members that answered.
        reaches: Vec<NodeId>,
    },
    /// Neither the VIP nor any other host on its network answered, so this node may be cut off.
    Unknown,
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

impl Engine {
    /// Tries to connect to the VIP if that is due, and notes whether the observers' reports make it unreachable. If so, it is announced again.
    pub(super) fn observe_reachability(&mut self, at: usize, now: Instant) {
        self.try_vip(at, now);
        if self.vips[at].owner == Owner::Nobody {
            return; // the reports stay, because the candidates rank by them (`is_out_of_reach`)
        }
        let unreachable = self.is_unreachable(&self.vips[at], now);
        let vip = &mut self.vips[at];
        let before = vip.observations.unreachable_since;
        vip.observations.unreachable_since = unreachable.then(|| before.unwrap_or(now));
        if before.is_some() == unreachable {
            return;
        }
        let name = vip.config.name.clone();
        if unreachable {
            vip.addresses.announce_again(now);
            self.vips.unreachable += 1;
            let text = self.unreachable_text(&self.vips[at], now).unwrap_or_default();
            self.outbox.warn(format!("{name}: {text}"), now);
        } else {
            self.outbox.info(format!("{name}: other nodes reach it again"), now);
        }
    }

    /// Asks the daemon to connect to the VIP, if this node is one of its observers and the next attempt is due.
    fn try_vip(&mut self, at: usize, now: Instant) {
        let vip = &self.vips[at];
        if now < vip.observations.next {
            return;
        }
        let vip_count = u32::try_from(self.vips.len()).unwrap_or(u32::MAX);
        let interval = TRY_INTERVAL.max(PROBE_INTERVAL * vip_count);
        self.vips[at].observations.interval = interval;
        let vip = &self.vips[at];
        // A host that has the VIP on its loopback interface would only reach itself.
        let is_local =
            vip.finishing.is_some() || self.host.real_servers.iter().any(|(id, _)| *id == vip.id());
        let owner = match vip.owner {
            Owner::Peer(owner) if !is_local && self.is_observer(vip, owner, now) => owner,
            _ => {
                let observations = &mut self.vips[at].observations;
                (observations.failures, observations.missed_since) = (0, None);
                observations.next = now + interval;
                return;
            }
        };
        let record = self.election.peers.get(owner).and_then(Peer::record);
        let sockets = record.map(|record| record.sockets.clone()).unwrap_or_default();
        let members = self.election.active_peers(now);
        let members = members.filter_map(|(node, peer)| Some((node, peer.record()?.addr.ip()))).collect();
        let action = Action::TryVip { vip: vip.id(), sockets, members };
        // Up to 255 ms, which depend on the node's ID, keep the observers of a VIP from trying it at the same time.
        let offset = Duration::from_millis(self.me().0[15].into());
        self.vips[at].observations.next = now + interval * 3 / 4 + offset;
        self.outbox.push(action);
    }

    /// Whether this node is one of the VIP's observers. There are at most three, so the cost for the owner does not grow with the cluster. All nodes
    /// choose the same ones, by a hash of VIP and node.
    fn is_observer(&self, vip: &VipState, owner: NodeId, now: Instant) -> bool {
        let on_network =
            vip.interface.as_ref().is_ok_and(|mac| *mac != MacAddr::ZERO) && vip.unmanaged.is_none();
        if !on_network || self.is_witness() || self.shutdown.is_some() || self.routers.get(vip.id()).is_some()
        {
            return false;
        }
        let order = |node: NodeId| {
            let mut hash = SipHasher13::new();
            hash.write_u64(vip.id().0);
            hash.write(&node.0);
            (hash.finish(), node)
        };
        let mine = order(self.me());
        let can_observe = |node: &NodeId| *node != owner && !self.is_witness_node(*node);
        let others = self.election.active_peers(now).map(|(node, _)| node).filter(can_observe);
        others.filter(|node| order(*node) < mine).count() < MAX_OBSERVERS
    }

    /// Notes the result of this node's own attempt, and sends a report to all members if this or another observer misses the VIP.
    pub(super) fn tried(&mut self, vip: VipId, attempt: &Attempt, now: Instant) {
        let Some(at) = self.vips.position_of(vip) else { return };
        let Owner::Peer(owner) = self.vips[at].owner else { return };
        let observations = &mut self.vips[at].observations;
        let reaches = match attempt {
            Attempt::Unknown => return,
            Attempt::Reached => {
                (observations.failures, observations.missed_since) = (0, None);
                Vec::new()
            }
            Attempt::Missed { reaches } => {
                observations.failures += 1;
                observations.missed_since = observations.missed_since.or(Some(now));
                observations.next = now + RETRY_INTERVAL.max(observations.interval / 8);
                reaches.clone()
            }
        };
        let misses = observations.failures >= FAILURES_UNTIL_MISSED;
        let missed_for = observations.missed_since.filter(|_| misses).map(|since| now.since(since));
        // A node that reaches the VIP only reports that while another observer misses it.
        let any_misses = observations.missed(now).next().is_some();
        if !misses && (observations.failures > 0 || !any_misses) {
            return;
        }
        observations.note(self.config.record.node, missed_for, reaches.clone(), now);
        let missed_ms = missed_for.map(|span| u32::try_from(span.as_millis()).unwrap_or(u32::MAX));
        let message = Message::Observation(Observation { vip, owner, missed_ms, reaches });
        self.outbox.send_to_all(self.election.listeners(), &message);
    }

    /// Stores another observer's report, if it is about the present owner.
    pub(super) fn observation(&mut self, from: NodeId, report: &Observation, now: Instant) {
        let Some(at) = self.vips.position_of(report.vip) else { return };
        let vip = &mut self.vips[at];
        let is_about_owner = match vip.owner {
            Owner::Us { .. } => report.owner == self.config.record.node,
            Owner::Peer(owner) => report.owner == owner,
            Owner::Nobody => false,
        };
        if !is_about_owner || report.reaches.len() > peers::MAX_PEERS {
            return;
        }
        let missed_for = report.missed_ms.map(|ms| Duration::from_millis(ms.into()));
        if missed_for.is_some() && vip.observations.missed(now).next().is_none() {
            vip.observations.next = now; // this node tries the VIP at once
        }
        vip.observations.note(from, missed_for, report.reaches.clone(), now);
        self.schedule_vip(report.vip, now);
    }

    /// Forgets all reports, because the VIP has a new owner and they are about the old one. If the old one handed the VIP over because it was
    /// unreachable, that time is kept: the next such switchover must wait for [`HANDOVER_INTERVAL`].
    pub(super) fn forget_observations(&mut self, at: usize, now: Instant) {
        // VIPs that move together are tried one after the other.
        let next = now + TRY_INTERVAL + PROBE_INTERVAL * u32::try_from(at).unwrap_or(u32::MAX);
        let observations = &mut self.vips[at].observations;
        let handed_over = observations.unreachable_since.map(|_| now).or(observations.handed_over_at);
        *observations = Observations { next, handed_over_at: handed_over, ..Observations::default() };
    }

    /// Whether clients probably cannot reach the VIP although it has an owner.
    pub(super) fn is_unreachable(&self, vip: &VipState, now: Instant) -> bool {
        // At its limit of connections, nginx answers some clients and not others.
        let saturated = match vip.owner {
            Owner::Us { .. } => self.health.checks.health() == Health::Saturated,
            Owner::Peer(owner) => {
                let record = self.election.peers.get(owner).and_then(Peer::record);
                record.is_some_and(|record| record.health == Health::Saturated)
            }
            Owner::Nobody => return false,
        };
        !saturated && vip.observations.is_unreachable(now)
    }

    /// The message that the VIP is unreachable: from which nodes, and for how long. `None`: it is reachable.
    pub(super) fn unreachable_text(&self, vip: &VipState, now: Instant) -> Option<String> {
        vip.observations.unreachable_since?;
        let span = |report: &Report| report.missed_for + now.since(report.at);
        let longest = vip.observations.missed(now).map(|(_, report)| span(report)).max()?;
        let mut names: Vec<String> =
            vip.observations.missed(now).map(|(node, _)| self.name_of(node)).collect();
        names.sort_unstable();
        Some(format!("unreachable from {} for {} s", names.join(", "), longest.as_secs()))
    }

    /// Why the owner must hand over an unreachable VIP. `None`: it keeps the VIP, for example because no other node would be reachable either.
    pub(super) fn unreachable_handover_reason(&self, vip: &VipState, now: Instant) -> Option<String> {
        let observations = &vip.observations;
        let since = observations.unreachable_since?;
        let is_too_soon = observations.handed_over_at.is_some_and(|at| now.since(at) < HANDOVER_INTERVAL);
        // A single observer may have a problem of its own.
        let is_confirmed = observations.missed(now).count() > 1;
        if is_too_soon || !is_confirmed || now.since(since) < ANNOUNCEMENT_TIMEOUT {
            return None;
        }
        let rivals = self.rivals(vip, true, now);
        let has_target = rivals.iter().any(|rival| !rival.unhealthy && observations.reach(rival.node, now));
        self.unreachable_text(vip, now).filter(|_| has_target)
    }

    /// Whether the observers that missed the VIP at its last owner do not reach this node either.
    pub(super) fn is_out_of_reach(&self, vip: &VipState, now: Instant) -> bool {
        vip.observations.missed(now).count() > 1 && !vip.observations.reach(self.me(), now)
    }
}
