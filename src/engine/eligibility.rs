//! Whether this node may own a VIP now, and when: the [`Conditions`] for [`candidacy`](super::candidacy).
//!
//! They follow from the leases if a majority of voters decides, and from the other node's adverts, ARP probes and the gateway in two-node
//! mode. This module only reads the state. What follows from the conditions is decided in `candidacy` and `reconcile`.

use super::Engine;
use super::address_probe::{self, Need};
use super::candidacy::{Conditions, Phase};
use super::operator::STANDS_BY;
use super::peers::Peer;
use super::rank::{self, Candidate};
use super::time::{Instant, Timers};
use super::vips::VipState;
use haclusterd_proto::cluster::{Bid, Step};
use haclusterd_proto::control::Mode;
use haclusterd_proto::{MacAddr, NodeId, Priority, Term};
use std::time::Duration;

/// A free VIP is requested first by the best candidate. Each further one waits this much longer.
const RANK_DELAY: Duration = Duration::from_millis(25);
/// The same in two-node mode. It is longer, because no voter prevents that both take the VIP over at the same time.
const TWO_NODE_RANK_DELAY: Duration = Duration::from_secs(1);
/// In two-node mode, the kernel removes an owner's addresses this long after the daemon last renewed them.
pub const SELF_LEASE: Duration = Duration::from_secs(3);
/// A node that has just started waits this long for the first advert of the other one of two voters, and for the first results of
/// its own checks.
pub(super) const STARTUP_TIMEOUT: Duration = Duration::from_secs(3);

impl Engine {
    /// Why this node can neither take nor keep the VIP, whatever its checks say. `None`: it can.
    pub(super) fn exclusion_reason(&self, vip: &VipState, now: Instant) -> Option<String> {
        if self.is_witness() {
            return Some("a witness never owns a VIP".into());
        }
        if self.election.voters.is_removed(self.me()) {
            return Some("this node was removed from the cluster".into());
        }
        if self.shutdown.is_some() {
            return Some("this node is stopping".into());
        }
        if self.standby {
            return Some(STANDS_BY.into());
        }
        if let Some(text) = vip.unmanaged_text().filter(|_| vip.candidacy.held_term().is_none()) {
            return Some(text);
        }
        if let Some(reason) = self.interface_fault(vip, now) {
            return Some(reason);
        }
        if self.routers.get(vip.id()).is_some_and(|router| !router.leads()) {
            return Some("its virtual router (VRRP) is not the master on this node".into());
        }
        if self.election.voters.mode() == Mode::TwoNode && !self.election.voters.is_voter(self.me()) {
            return Some("in two-node mode, only the two voters can own VIPs".into());
        }
        None
    }

    /// Why this node does not take over the VIP: a host outside the cluster answers for it. `None`: no such host does, or this node already owns
    /// the VIP and keeps it.
    fn conflict(&self, vip: &VipState, now: Instant) -> Option<String> {
        let mac = self.foreign_mac(vip, now).filter(|_| vip.candidacy.held_term().is_none())?;
        Some(self.conflict_with(mac, now))
    }

    fn conflict_with(&self, mac: MacAddr, now: Instant) -> String {
        let host = match self.election.member_of(mac, now) {
            Some(node) => format!("{} ({mac}), which does not own it,", self.name_of(node)),
            None => format!("{mac}, outside the cluster,"),
        };
        format!("conflict: {host} answers for it; find that host and remove the address")
    }

    /// The warning about a host that does not own the VIP and has answered for it for 2 s. `None`: there is no such host.
    pub(super) fn conflict_text(&self, vip: &VipState, now: Instant) -> Option<String> {
        if self.routers.get(vip.id()).is_some() {
            return None; // its master may be a keepalived
        }
        let foreign =
            vip.prober.conflict(|mac| self.election.member_of(mac, now).is_some(), Instant::default(), now);
        let owner = self.election.node_of(vip.owner);
        let other_member = || {
            let may_answer =
                |mac| self.election.member_of(mac, now).is_none_or(|member| Some(member) == owner);
            let since = vip.owner_since + address_probe::DOUBT;
            vip.prober.conflict(may_answer, since, now).filter(|_| owner.is_some())
        };
        foreign.or_else(other_member).map(|mac| self.conflict_with(mac, now))
    }

    /// The MAC address of a host outside the cluster that answers for the VIP.
    fn foreign_mac(&self, vip: &VipState, now: Instant) -> Option<MacAddr> {
        // The master of a virtual router may be a host outside the cluster.
        let has_no_router = self.routers.get(vip.id()).is_none();
        vip.prober
            .foreign_mac(|mac| self.election.member_of(mac, now).is_some(), now)
            .filter(|_| has_no_router)
    }

    /// Whether this incarnation has resumed VIPs and started less than 3 s ago. Until then, interfaces and checks that have not reported yet
    /// count as healthy, as they were for the previous incarnation.
    pub(super) fn is_resuming(&self, now: Instant) -> bool {
        self.resumed && now < self.started + STARTUP_TIMEOUT
    }

    /// This node's priority after its checks. `None`: it must not own a VIP, because of a check or because the fence is late (K2).
    pub(super) fn effective_priority(&self, now: Instant) -> Option<Priority> {
        self.health.effective_priority(self.config.base(), None, self.is_resuming(now))
    }

    /// Why the VIP's interface cannot be used. `None`: it can.
    pub(super) fn interface_fault(&self, vip: &VipState, now: Instant) -> Option<String> {
        let not_reported_yet = vip.resumed && !vip.interface_reported && self.is_resuming(now);
        vip.interface.as_ref().err().filter(|_| !not_reported_yet).cloned()
    }

    /// The priority for the VIP in this node's adverts. `None`: this node is not a candidate.
    pub(super) fn advertised_priority(&self, vip: &VipState, now: Instant) -> Option<Priority> {
        let obstacle = self.obstacle_besides_checks(vip, now);
        self.vips.shared.effective_priority.or_else(|| self.last_resort()).filter(|_| obstacle.is_none())
    }

    /// The priority of this node if its checks have failed: it is still a candidate, in case no node is healthy. Clients then get a refused
    /// connection instead of no answer, and other services on the host may still work. `None`: its checks have not failed, its fence is late, or
    /// `all_failed = "release"` is configured.
    fn last_resort(&self) -> Option<Priority> {
        let may_own = self.health.only_checks_fail() && !self.config.release_if_all_failed;
        may_own.then(|| self.config.base())
    }

    /// `pinned`: an operator moved the VIP to the node. `incumbent`: the node owns the VIP.
    fn candidate(
        &self,
        vip: &VipState,
        node: NodeId,
        (priority, pinned): (Option<Priority>, bool),
        incumbent: bool,
        now: Instant,
    ) -> Candidate {
        let held_down = !self.held_down(node, now).is_zero();
        let cloud_refuses = self.cloud_obstacle(vip, node, now).is_some();
        Candidate {
            node,
            priority,
            pinned,
            incumbent,
            unhealthy: self.is_unhealthy(node),
            held_down,
            cloud_refuses,
        }
    }

    /// This node as a candidate for the VIP.
    pub(super) fn own_candidate(&self, vip: &VipState, incumbent: bool, now: Instant) -> Candidate {
        self.candidate(
            vip,
            self.me(),
            (self.advertised_priority(vip, now), vip.is_pinned(now)),
            incumbent,
            now,
        )
    }

    /// All other candidates for the VIP. `ready`: only those that could own it at once.
    pub(super) fn rivals(&self, vip: &VipState, ready: bool, now: Instant) -> Vec<Candidate> {
        // No other node can own a VIP while a majority has granted it to this one, whatever an advert says.
        let owned_here = self.election.voters.mode() == Mode::Quorum && vip.candidacy.held_term().is_some();
        let eligible = |(node, peer): (NodeId, &Peer)| {
            let may_own = |bid: &&Bid| (bid.ready || !ready) && !self.is_witness_node(node);
            let bid = self.election.bid_of(peer, vip).filter(may_own)?;
            Some(self.candidate(
                vip,
                node,
                (bid.priority, bid.pinned),
                bid.holds.is_some() && !owned_here,
                now,
            ))
        };
        let rivals = self.election.active_peers(now).filter_map(eligible);
        rivals.filter(|rival| rival.priority.is_some()).collect()
    }

    /// Whether a healthy node other than this one could own the VIP at once.
    pub(super) fn has_rival(&self, vip: &VipState, now: Instant) -> bool {
        self.rivals(vip, true, now).iter().any(|rival| !rival.unhealthy)
    }

    /// All candidates for the VIP, the best first. `ready`: of the other nodes, only those that could own it at once.
    pub(super) fn ranking(&self, vip: &VipState, ready: bool, now: Instant) -> Vec<NodeId> {
        let incumbent = vip.candidacy.held_term().is_some();
        let mine = self.own_candidate(vip, incumbent, now);
        let mut all = self.rivals(vip, ready, now);
        all.push(mine);
        rank::order(self.election.ranking_vip(vip), vip.config.preempt, all)
    }

    /// How many candidates rank before this node. `None`: this node is not a candidate.
    fn rank(&self, vip: &VipState, now: Instant) -> Option<u32> {
        let ranking = self.ranking(vip, false, now);
        let at = ranking.iter().position(|node| *node == self.me())?;
        // All others may try first if this node's kernel refused the addresses, or if the observers do not reach this node.
        let is_last = !vip.accepts_handover(now) || self.is_out_of_reach(vip, now);
        let at = if is_last { ranking.len() - 1 } else { at };
        u32::try_from(at).ok()
    }

    /// All facts on which the next step of this node's candidacy depends.
    pub(super) fn conditions(&self, vip: &VipState, now: Instant) -> Conditions {
        let request_timeout = self.election.lease.request_timeout(self.vips.len());
        let (granted_term, until) = self.lease_of(vip, now);
        // Only requests depend on the rank, which takes long with many members.
        let may_request =
            vip.candidacy.held_term().is_none() && (vip.free_since.is_some() || vip.candidacy.needs_lease());
        let rank = if may_request { self.rank(vip, now) } else { None };
        let attempt = u64::from(vip.candidacy.failures());
        let jitter = Duration::from_millis(rank::jitter_ms(vip.id(), self.me(), attempt, 10));
        Conditions {
            may_request_at: rank.and_then(|rank| self.may_request_at(vip, rank, now)),
            ineligible: self.ineligible(vip, now),
            granted_term,
            until,
            handover_reason: self.handover_reason(vip, now),
            can_quiesce: self.health.is_healthy()
                && vip.interface.is_ok()
                && !vip.contested
                && vip.rival_answered_at.is_none(),
            silent: vip.addresses.is_silent(),
            request_timeout,
            retry_delay: RANK_DELAY * rank.unwrap_or(0) + jitter,
        }
    }

    /// The term under which this node may begin to serve the VIP, and until when it may serve. `None`: it may not.
    fn lease_of(&self, vip: &VipState, now: Instant) -> (Option<Term>, Option<Instant>) {
        match (self.election.voters.mode(), self.election.voters.step()) {
            (Mode::Joining, _) => (None, None),
            (Mode::TwoNode, Step::Prepare) => (None, self.election.lease.expiry(vip.id(), now)),
            (Mode::TwoNode, _) => (Some(self.highest_term(vip, now).next()), Some(now + SELF_LEASE)),
            (Mode::Single | Mode::Quorum, _) => {
                let lease = &self.election.lease;
                match vip.candidacy.phase() {
                    Phase::Idle => (None, None),
                    Phase::Requesting { .. } => {
                        (lease.opening_term(vip.id(), now), lease.expiry(vip.id(), now))
                    }
                    Phase::Owner { .. } | Phase::Releasing { .. } => (None, lease.expiry(vip.id(), now)),
                }
            }
        }
    }

    /// Why this node must not own the VIP, whatever its checks say. `None`: nothing prevents it.
    fn obstacle_besides_checks(&self, vip: &VipState, now: Instant) -> Option<String> {
        let excluded = self.exclusion_reason(vip, now);
        excluded.or_else(|| self.conflict(vip, now)).or_else(|| vip.broken_reason(now))
    }

    /// Why this node must not own the VIP, by its configuration, interfaces and checks. `None`: it may.
    fn ineligible(&self, vip: &VipState, now: Instant) -> Option<String> {
        if let Some(reason) = self.obstacle_besides_checks(vip, now) {
            return Some(reason);
        }
        let unhealthy = self.vips.shared.effective_priority.is_none();
        // An unhealthy node may own the VIP if no node is healthy, unless `all_failed = "release"` is configured.
        let may_own_anyway = || match vip.candidacy.held_term() {
            Some(_) => {
                !self.has_rival(vip, now)
                    && (self.health.is_fence_late() || !self.config.release_if_all_failed)
            }
            // This also counts healthy nodes that cannot own the VIP at once: they may be able to in a moment.
            None => {
                self.last_resort().is_some()
                    && self.rivals(vip, false, now).iter().all(|rival| rival.unhealthy)
            }
        };
        (unhealthy && !may_own_anyway()).then(|| self.health.problem())
    }

    /// When this node may request the VIP, if nothing changes. `rank`: how many candidates rank before it. `None`: the VIP has an owner, or it
    /// is not known yet whether another host answers for it.
    fn may_request_at(&self, vip: &VipState, rank: u32, now: Instant) -> Option<Instant> {
        let free_since = vip.free_since?;
        let delay = match self.election.voters.mode() {
            Mode::TwoNode => TWO_NODE_RANK_DELAY,
            _ => RANK_DELAY.max(self.election.lease.request_timeout(self.vips.len())),
        };
        vip.prober.recently_probed(now).then(|| free_since + delay * rank)
    }

    /// Whether the VIP has no owner, as far as this node can know.
    pub(super) fn is_free(&self, vip: &VipState, now: Instant) -> bool {
        match (self.election.voters.mode(), self.election.voters.step()) {
            (Mode::Joining, _) | (_, Step::Prepare) => false,
            (Mode::TwoNode, _) => self
                .election
                .voters
                .other()
                .is_some_and(|other| self.is_free_in_two_node_mode(vip, other, now)),
            (Mode::Single | Mode::Quorum, _) => self.election.lease.free(vip.id(), now).is_ok(),
        }
    }

    /// If the other node's adverts arrive, they say whether the VIP is free. If they do not, the VIP is free once the other node does not answer
    /// ARP probes either, and the gateway answers.
    fn is_free_in_two_node_mode(&self, vip: &VipState, other: NodeId, now: Instant) -> bool {
        // P1: first, all grants by the previous voter set must have ended.
        let lease = self.election.voters.longest_lease(self.election.timers.lease);
        if now < self.election.voters.adopted_at() + Timers::silence_of(lease) {
            return false;
        }
        if let Some(peer) = self.election.alive_peer(other, now) {
            let free = self.election.bid_of(peer, vip).is_none_or(|bid| bid.holds.is_none());
            // P3: the other node knows another host with this node's key. That host may own the VIP.
            return free && !self.election.lease.is_duplicate(other);
        }
        let waited = self.election.last_advert_at(other).is_some() || now >= self.started + STARTUP_TIMEOUT;
        waited && vip.prober.is_silent(now) && self.gateway_answers(now)
    }

    /// Two-node mode: why this node does not take over the VIP although no adverts arrive from the other node. `None`: nothing prevents it.
    pub(super) fn takeover_obstacle(&self, vip: &VipState, now: Instant) -> Option<String> {
        let other = self.election.voters.other().filter(|_| vip.candidacy.held_term().is_none())?;
        if self.election.is_alive(other, now) {
            return None;
        }
        let (name, vip_name) = (self.name_of(other), &vip.config.name);
        if let Some(mac) = vip.prober.answers(now) {
            return Some(format!(
                "no adverts are received from {name}, but {mac} answers for {vip_name}, so this node does \
                 not take it over; check {name}"
            ));
        }
        let waited = self.election.last_advert_at(other).is_some() || now >= self.started + STARTUP_TIMEOUT;
        (waited && !self.gateway_answers(now)).then(|| {
            format!(
                "no adverts are received from {name}, and the gateway does not answer; this node may be cut \
                 off, so it does not take over {vip_name}; repair its network"
            )
        })
    }

    /// True if no gateway is configured.
    fn gateway_answers(&self, now: Instant) -> bool {
        !self.config.gateway || self.host.gateway_answers(now)
    }

    /// Why this node, the owner, must hand the VIP over now. `None`: it keeps the VIP.
    fn handover_reason(&self, vip: &VipState, now: Instant) -> Option<String> {
        vip.candidacy.held_term().filter(|_| self.routers.get(vip.id()).is_none())?;
        if let Some(other) = self.election.voters.other().filter(|other| self.outranks(vip, *other, now)) {
            return Some(format!("{} owns it too and ranks before this node", self.name_of(other)));
        }
        if let Some(why) = self.unreachable_handover_reason(vip, now) {
            return Some(why);
        }
        let (node, since) = vip.better_candidate?;
        let why = || {
            let priority = self
                .election
                .peers
                .get(node)
                .and_then(|p| self.election.bid_of(p, vip))
                .and_then(|bid| bid.priority);
            let theirs = priority.map_or(0, |p| p.0);
            let mine = self.effective_priority(now).map_or(0, |p| p.0);
            match self.is_unhealthy(self.me()) {
                _ if self.election.moved_to(vip, now) == Some(node) => {
                    format!("an operator moved it to {}", self.name_of(node))
                }
                true => self.health.problem(),
                false if self.cloud_obstacle(vip, self.me(), now).is_some() => {
                    "the cloud does not move it to this node".into()
                }
                false if theirs > mine => format!("{} has priority {theirs} > {mine}", self.name_of(node)),
                false if !self.held_down(self.me(), now).is_zero() => format!(
                    "{} is held down for {} s after repeated failures",
                    self.name_of(self.me()),
                    self.held_down(self.me(), now).as_secs() + 1
                ),
                false => format!("{} ranks before this node", self.name_of(node)),
            }
        };
        (now >= since + self.preempt_delay(vip, node, now)).then(why)
    }

    /// How long `better` must have ranked before this node, the owner, until it gets the VIP. Zero if this node cannot serve the VIP or an operator moved
    /// the VIP.
    pub(super) fn preempt_delay(&self, vip: &VipState, better: NodeId, now: Instant) -> Duration {
        let at_once = self.is_unhealthy(self.me())
            || self.cloud_obstacle(vip, self.me(), now).is_some()
            || self.election.moved_to(vip, now) == Some(better);
        if at_once { Duration::ZERO } else { vip.config.preempt_delay }
    }

    /// Two-node mode: whether the other node owns the VIP as well, and must keep it. It does if its adverts say so, or if it has answered for
    /// the VIP within the last 3 s.
    fn outranks(&self, vip: &VipState, other: NodeId, now: Instant) -> bool {
        let Some(peer) = self.election.peers.get(other) else { return false };
        let bid = self.election.bid_of(peer, vip);
        let advertises = self.election.claimed_term(peer, vip, now).is_some();
        let answers = vip.rival_answered_at.is_some_and(|at| now.since(at) < SELF_LEASE);
        let Some(bid) = bid.filter(|_| advertises || answers) else { return false };
        let mine = self.own_candidate(vip, false, now);
        let both = vec![self.candidate(vip, other, (bid.priority, bid.pinned), false, now), mine];
        match rank::order(self.election.ranking_vip(vip), true, both).first() {
            Some(first) => *first == other,
            None => other < self.me(),
        }
    }

    /// The best candidate for the VIP. `None`: it is this node, or it is unhealthy.
    pub(super) fn better_candidate(&self, vip: &VipState, now: Instant) -> Option<NodeId> {
        let first = self.ranking(vip, true, now).first().copied()?;
        // A switchover to a node with the same problem would not help.
        let helps = self.is_unhealthy(self.me()) || self.cloud_obstacle(vip, first, now).is_none();
        (first != self.me() && !self.is_unhealthy(first) && helps).then_some(first)
    }

    /// How urgently this node needs to know which hosts answer for the VIP.
    pub(super) fn probe_need(&self, vip: &VipState, now: Instant) -> Need {
        let is_leaving = self.shutdown.is_some() || self.election.voters.is_removed(self.me());
        if is_leaving || vip.interface.is_err() || self.election.voters.mode() == Mode::Joining {
            return Need::None;
        }
        let unhealthy = self.vips.shared.effective_priority.or_else(|| self.last_resort()).is_none();
        if unhealthy || vip.candidacy.held_term().is_some() || self.exclusion_reason(vip, now).is_some() {
            return Need::Watch;
        }
        let unprobed = vip.free_since.is_some() && !vip.prober.recently_probed(now);
        if unprobed || self.election.other_voter_is_suspect(now) { Need::Take } else { Need::Watch }
    }

    /// The highest term of the VIP that this node knows, from adverts, answers and its own ownership.
    pub(super) fn highest_term(&self, vip: &VipState, now: Instant) -> Term {
        let bids = self.election.peers.iter().filter_map(|(_, peer)| vip.bid_in(peer.bids()));
        let advertised = bids.flat_map(|bid| [Some(bid.term), bid.holds]).flatten();
        let latest = self.latest_term(now);
        let valid = advertised.chain(self.election.lease.terms(vip.id())).filter(|term| *term <= latest);
        valid.chain([vip.highest_term]).max().unwrap_or_default()
    }

    /// V7: terms higher than this one are ignored.
    pub(super) fn latest_term(&self, now: Instant) -> Term {
        Term::latest(self.config.record.generation, now.since(self.started))
    }
}
