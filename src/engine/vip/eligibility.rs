//! Whether this node may own the VIP now, and whether it is the best candidate: the [`Conditions`] for its candidacy.
//!
//! This file only reads. What follows from the conditions is decided in `candidacy` and `step`.

use super::Vip;
use super::address_probe::Need;
use super::candidacy::Conditions;
use super::decider::{Decider, RANK_DELAY};
use super::reachability::VipPorts;
use super::two_node;
use crate::election::peers::Peer;
use crate::election::rank::{self, Candidate, Severity};
use crate::reason::{Handover, Ineligible, number};
use crate::time::Instant;
use crate::view::View;
use haclusterd_proto::cluster::Bid;
use haclusterd_proto::control::{Degree, Mode};
use haclusterd_proto::{NodeId, Priority};
use std::time::Duration;

/// A healthy owner waits at most this long for the first port tests of a better candidate.
const MAX_TEST_TIME: Duration = Duration::from_secs(5);

impl Vip {
    /// All facts on which the next step of this node's candidacy depends.
    pub(super) fn conditions(&self, view: &View) -> Conditions {
        // Only requests depend on the rank, which takes long with many members.
        let rank = if self.is_contended() { self.rank(view) } else { None };
        let attempt = u64::from(self.candidacy.failures());
        let jitter = Duration::from_millis(rank::jitter_ms(self.id(), view.me(), attempt, 10));
        Conditions {
            may_request_at: rank.and_then(|rank| self.may_request_at(rank, view)),
            ineligible: self.ineligible(view),
            granted_term: Decider::of(view).granted_term(self, view),
            until: self.until,
            handover_reason: self.handover_reason(view),
            can_quiesce: self.is_served_well(view)
                && self.interface().is_ok()
                && !self.ownership.is_contested()
                && !self.second_owner.has_answered(),
            silent: self.local.addresses.is_silent(),
            request_timeout: view.request_timeout(),
            retry_delay: RANK_DELAY * rank.unwrap_or(0) + jitter,
        }
    }

    /// The bid for this VIP, as it must be now.
    pub fn make_bid(&self, view: &View) -> Bid {
        Bid {
            vip: self.id(),
            priority: self.advertised_priority(view),
            ready: Decider::of(view).is_ready(view)
                && !self.candidacy.is_postponed(view.now)
                && self.local.accepts_handover(view.now),
            want: self.candidacy.needs_lease(),
            holds: self.held_term(),
            pinned: self.pin.is_here(view.now),
            term: self.highest_term(view),
            addresses: self.config.addresses.clone(),
        }
    }

    // This node.

    /// Why this node can neither take nor keep the VIP, whatever its checks say. `None`: it can.
    pub fn exclusion(&self, view: &View) -> Option<Ineligible> {
        if view.is_witness() {
            return Some(Ineligible::Witness);
        }
        if view.election.voters.is_removed(view.me()) {
            return Some(Ineligible::Removed);
        }
        if view.node.is_stopping() {
            return Some(Ineligible::Stopping);
        }
        if view.node.standby {
            return Some(Ineligible::Standby);
        }
        let unmanaged = if self.held_term().is_none() { self.conflicts.unmanaged() } else { None };
        self.placement_exclusion(view)
            .or(unmanaged)
            .or_else(|| self.interface_fault(view))
            .or_else(|| self.router_exclusion())
            .or_else(|| two_node::exclusion(view))
    }

    /// Why this node must not own the VIP, whatever its checks say. `None`: nothing prevents it.
    fn obstacle_besides_checks(&self, view: &View) -> Option<Ineligible> {
        // An owner keeps the VIP although a host outside the cluster answers for it. A VRRP master may be such a host.
        let ignores_strangers = self.held_term().is_some() || self.has_router();
        let stranger = if ignores_strangers { None } else { self.conflicts.stranger(view) };
        self.exclusion(view).or(stranger).or_else(|| self.local.fault(view.now))
    }

    /// Why this node must not own the VIP, by its configuration, interfaces and checks. `None`: it may.
    fn ineligible(&self, view: &View) -> Option<Ineligible> {
        let obstacle = self.obstacle_besides_checks(view);
        if obstacle.is_some() || self.priority(view).is_some() {
            return obstacle;
        }
        // An unhealthy node may own the VIP if no node is better, unless `all_failed = "release"` is configured.
        let (health, config) = (&view.node.health, &view.node.config);
        let may_own_anyway = match self.held_term() {
            Some(_) => {
                !self.has_better_host(view) && (health.is_fence_late() || !config.release_if_all_failed)
            }
            // This also counts nodes that cannot own the VIP at once: they may be able to in a moment.
            None => {
                let mine = self.severity(view.me(), view);
                self.candidate_priority(view).is_some()
                    && self.rivals(false, view).iter().all(|rival| rival.failure() >= mine)
            }
        };
        (!may_own_anyway).then(|| health.why_unhealthy(self.tracks()))
    }

    /// The priority for the VIP in this node's adverts. `None`: this node is not a candidate.
    pub fn advertised_priority(&self, view: &View) -> Option<Priority> {
        if self.obstacle_besides_checks(view).is_some() {
            return None;
        }
        let priority = self.second_owner.advertised(self.candidate_priority(view)?, self.config.preempt);
        // Nodes of earlier releases know no blockages. Without the lowest priority, they would hand the VIP over to a
        // blocked node again and again.
        Some(if self.link_down().is_some() || self.blockage(view.me(), view).is_some() {
            Priority(1)
        } else {
            priority
        })
    }

    // The ranking.

    /// `pinned`: an operator moved the VIP to the node. `incumbent`: the node owns the VIP.
    pub(super) fn candidate(
        &self,
        node: NodeId,
        (priority, pinned): (Option<Priority>, bool),
        incumbent: bool,
        view: &View,
    ) -> Candidate {
        let severity = self.severity(node, view);
        Candidate {
            node,
            priority,
            pinned,
            incumbent,
            unhealthy: severity.is_some(),
            severity: severity.unwrap_or(Severity::WORST),
            preference: self.preference(node, view),
            held_down: self.standing(node, view).is_held_down,
            cloud_refuses: self.cloud.obstacle(node, view).is_some(),
        }
    }

    /// This node as a candidate for the VIP.
    pub(super) fn own_candidate(&self, incumbent: bool, view: &View) -> Candidate {
        self.candidate(
            view.me(),
            (self.advertised_priority(view), self.pin.is_here(view.now)),
            incumbent,
            view,
        )
    }

    /// All other candidates for the VIP. `ready`: only those that could own it at once.
    pub fn rivals(&self, ready: bool, view: &View) -> Vec<Candidate> {
        let View { election, now, .. } = *view;
        // No other node can own a VIP while a majority has granted it to this one, whatever an advert says.
        let owned_here = election.voters.mode() == Mode::Quorum && self.held_term().is_some();
        let rival = |(node, peer): (NodeId, &Peer)| {
            if peer.left() || !peer.is_present(&election.timers, now) || election.is_witness(node) {
                return None;
            }
            let bid = self.bid_of(peer, view)?;
            // A node that only one voter reaches must not keep others from owning the VIP.
            let counts = bid.ready || !ready && (peer.alive(&election.timers, now) || bid.holds.is_some());
            let incumbent = bid.holds.is_some() && !owned_here;
            (counts && bid.priority.is_some())
                .then(|| self.candidate(node, (bid.priority, self.pin.is_at(node, bid)), incumbent, view))
        };
        election.peers.iter().filter_map(rival).collect()
    }

    /// Whether a healthy node other than this one could own the VIP at once.
    pub fn has_rival(&self, view: &View) -> bool {
        self.rivals(true, view).iter().any(|rival| !rival.unhealthy)
    }

    /// All candidates for the VIP, the best first. `ready`: of the other nodes, only those that could own it at once.
    pub fn ranking(&self, ready: bool, view: &View) -> Vec<NodeId> {
        let mut all = self.rivals(ready, view);
        all.push(self.own_candidate(self.held_term().is_some(), view));
        rank::order(self.ranking_id(view), self.config.preempt, all)
    }

    /// How many candidates rank before this node. `None`: this node is not a candidate.
    fn rank(&self, view: &View) -> Option<u32> {
        let ranking = self.ranking(false, view);
        let at = ranking.iter().position(|node| *node == view.me())?;
        // All others may try first if this node's kernel refused the addresses, or if the observers do not reach it.
        let is_last = !self.local.accepts_handover(view.now) || self.reachability.is_out_of_reach(view);
        u32::try_from(if is_last { ranking.len() - 1 } else { at }).ok()
    }

    /// When this node may request the VIP, if nothing changes. `rank`: how many candidates rank before it. `None`: the
    /// VIP has an owner, or it is not known yet whether another host answers for it.
    fn may_request_at(&self, rank: u32, view: &View) -> Option<Instant> {
        let mut free_since = self.free_since?;
        if Decider::of(view) == Decider::Majority {
            // S4: the turns begin when the voters admit a new owner. Otherwise, the luckiest retry would win.
            free_since = free_since.max(view.election.admits_new_owners_at().unwrap_or_default());
        }
        // After a stall that all nodes may have shared, the previous owner goes first, because it has the connections.
        let timers = &view.election.timers;
        let doubt_until = view.node.stalls.doubt_until(timers);
        let at = if self.has_lapsed && free_since < doubt_until {
            free_since
        } else {
            doubt_until.clamp(free_since, free_since + timers.lease)
                + Decider::of(view).rank_delay(view) * rank
        };
        self.conflicts.prober().recently_probed(view.now).then_some(at)
    }

    /// How urgently this node needs to know which hosts answer for the VIP.
    pub(super) fn probe_need(&self, view: &View) -> Need {
        let is_leaving = view.node.is_stopping() || view.election.voters.is_removed(view.me());
        if is_leaving || self.interface().is_err() || Decider::of(view) == Decider::Nobody {
            return Need::None;
        }
        if self.second_owner.is_active() && self.is_owned_here() && !self.has_router() {
            return Need::Take;
        }
        if self.candidate_priority(view).is_none()
            || self.held_term().is_some()
            || self.exclusion(view).is_some()
        {
            return Need::Watch;
        }
        let is_unprobed = self.free_since.is_some() && !self.conflicts.prober().recently_probed(view.now);
        if is_unprobed || view.other_voter_is_suspect() { Need::Take } else { Need::Watch }
    }

    // Handovers.

    /// Why this node, the owner, must hand the VIP over now. `None`: it keeps the VIP.
    fn handover_reason(&self, view: &View) -> Option<Handover> {
        // The kernel first completes a takeover, so that it never gets both changes at once.
        if self.held_term().is_none() || self.has_router() || self.local.addresses.is_adding() {
            return None;
        }
        if let Some(why) = self.reason_to_yield(view) {
            return Some(why);
        }
        if !view.admits_new_owners() {
            return None;
        }
        if let Some(why) = self.unreachable_handover_reason(view) {
            return Some(Handover::Ineligible(why));
        }
        let (better, _) = self.better_candidate?;
        (view.now >= self.preemption_at(view)?).then(|| self.why_better(better, view))
    }

    /// Why the owner must hand over an unreachable VIP. `None`: it keeps the VIP, for example because no other node
    /// would be reachable either.
    pub(super) fn unreachable_handover_reason(&self, view: &View) -> Option<Ineligible> {
        if !self.reachability.is_handover_due(view.now) {
            return None;
        }
        let (facts, rivals) = (self.facts(view), self.rivals(true, view));
        let has_target = rivals
            .iter()
            .any(|rival| !rival.unhealthy && self.reachability.may_help(rival.node, &facts, view));
        if has_target { self.reachability.unreachable(view) } else { None }
    }

    fn why_better(&self, better: NodeId, view: &View) -> Handover {
        let (me, node) = (view.me(), view.name_of(better));
        let bid = view.election.peers.get(better).and_then(|peer| self.bid_of(peer, view));
        let (theirs, mine) = (number(bid.and_then(|bid| bid.priority)), number(self.priority(view)));
        if self.moved_to(view) == Some(better) {
            Handover::Moved(node)
        } else if let Some(why) = self.link_down() {
            Handover::Ineligible(why)
        } else if self.failure(me, view).is_some() {
            Handover::Ineligible(view.node.health.why_unhealthy(self.tracks()))
        } else if self.cloud.obstacle(me, view).is_some() {
            Handover::CloudRefuses
        } else if self.preference(better, view) < self.preference(me, view) {
            Handover::Preferred(node)
        } else if theirs > mine && self.preference(better, view) == self.preference(me, view) {
            Handover::Priority { node, theirs, mine }
        } else if self.standing(me, view).is_held_down {
            Handover::HeldDown { node: view.name_of(me), seconds: view.of(me).held_down().as_secs() + 1 }
        } else {
            Handover::Outranked(node)
        }
    }

    /// When the better candidate gets the VIP from this node. There is no delay if this node cannot serve the VIP or an
    /// operator moved the VIP. `None`: there is no better candidate.
    pub(super) fn preemption_at(&self, view: &View) -> Option<Instant> {
        let (better, since) = self.better_candidate?;
        let at_once = self.failure(view.me(), view).is_some()
            || self.cloud.obstacle(view.me(), view).is_some()
            || self.moved_to(view) == Some(better);
        let is_untested = VipPorts::new(&self.config, view).is_untested(better);
        let tests = if is_untested { MAX_TEST_TIME } else { Duration::ZERO };
        Some(if at_once { since } else { since + self.config.preempt_delay.max(tests) })
    }

    /// The best candidate for the VIP. `None`: it is this node, or a move to it would not help.
    pub(super) fn find_better_candidate(&self, view: &View) -> Option<NodeId> {
        let me = view.me();
        // A node that this one cannot reach could not forward its connections. A higher priority is not worth that.
        let has_problem = || {
            self.has_failed_check(view)
                || self.link_down().is_some()
                || self.priority(view) < Some(self.base(view))
                || self.cloud.obstacle(me, view).is_some()
        };
        // Otherwise, a second move could lead the VIP over the node with the highest priority.
        if self.awaits_move(view) && !has_problem() {
            return None;
        }
        let is_worth_it =
            |node: &NodeId| view.is_alive(*node) || has_problem() || self.moved_to(view) == Some(*node);
        let first = self.ranking(true, view).into_iter().find(is_worth_it)?;
        let (mine, theirs) = (self.severity(me, view), self.severity(first, view));
        if first == me || theirs.is_some_and(|theirs| theirs.degree == Degree::Down) {
            return None;
        }
        // A switchover to a node with the same problem would not help, unless an operator has just asked for it.
        let is_healthier = theirs.is_none() || theirs < mine;
        let is_asked = self.pin.is_fresh(view.now) && self.moved_to(view) == Some(first);
        let helps = is_asked || (is_healthier && self.is_own_fault(view));
        let is_forced = is_asked && self.cloud.obstacle(me, view).is_some();
        (helps && (mine.is_some() || is_forced || self.cloud.obstacle(first, view).is_none()))
            .then_some(first)
    }
}
