//! Whether this node may own the VIP now, and whether it is the best candidate: the [`Conditions`] for its candidacy.
//!
//! This file only reads. What follows from the conditions is decided in `candidacy` and `step`.

use super::address_probe::Need;
use super::decider::{Decider, RANK_DELAY};
use super::ranking::{Kept, Offer, Ranking, Switchover};
use super::{Vip, removal};
use crate::election::candidacy::Conditions;
use crate::election::jitter::jitter_ms;
use crate::text::reason::{Handover, Ineligible};
use crate::time::Instant;
use crate::view::View;
use haclusterd_proto::Priority;
use haclusterd_proto::cluster::Bid;
use std::time::Duration;

impl Vip {
    /// All facts on which the next step of this node's candidacy depends.
    pub(super) fn conditions(&self, view: &View) -> Conditions {
        // Only requests depend on the rank, which takes long with many members.
        let rank = if self.is_contended() { self.rank(view) } else { None };
        let attempt = u64::from(self.candidacy.failures());
        let jitter = Duration::from_millis(jitter_ms(self.id(), view.me(), attempt, 10));
        // The lease of a removed VIP must only end with the first advert that lacks it: see `removal`.
        let awaits_configuration = self.is_displaced() && !view.node.is_handing_over();
        Conditions {
            may_request_at: rank.and_then(|rank| self.may_request_at(rank, view)),
            ineligible: self.ineligible(view),
            granted_term: Decider::of(view).granted_term(self, view),
            until: self.until,
            handover_reason: self.handover_reason(view),
            can_quiesce: self.fitness(view).is_served_well()
                && self.interface().is_ok()
                && !self.ownership.is_contested()
                && !self.tenure.is_contested(),
            silent: self.local.addresses.is_silent() && !awaits_configuration,
            request_timeout: view.request_timeout(),
            retry_delay: RANK_DELAY * rank.unwrap_or(0) + jitter,
        }
    }

    /// The bid for this VIP, as it must be now.
    pub(crate) fn make_bid(&self, offer: Offer, view: &View) -> Bid {
        let mut bid = Bid {
            vip: self.id(),
            priority: offer.priority,
            ready: offer.is_ready,
            want: self.candidacy.needs_lease(),
            holds: self.held_term(),
            pinned: offer.is_pinned,
            term: self.highest_term(view),
            addresses: self.config.addresses.clone(),
        };
        self.footing(view).mark(&mut bid);
        bid
    }

    // This node.

    /// Why this node can neither take nor keep the VIP, whatever its checks say. `None`: it can.
    pub(crate) fn exclusion(&self, view: &View) -> Option<Ineligible> {
        if view.is_witness() {
            return Some(Ineligible::Witness);
        }
        if view.election.voters.is_removed(view.me()) {
            return Some(Ineligible::Removed);
        }
        if view.node.is_handing_over() {
            return Some(Ineligible::Stopping);
        }
        if view.node.standby {
            return Some(Ineligible::Standby);
        }
        if let Some(other) = view.election.refused_voter() {
            return Some(Ineligible::OtherVoterTooOld(view.name_of(other)));
        }
        let unmanaged = if self.held_term().is_none() { self.conflicts.unmanaged() } else { None };
        let is_third = Decider::of(view).is_pair() && !view.election.voters.is_voter(view.me());
        self.checks(view)
            .placement_exclusion()
            .or(unmanaged)
            .or_else(|| self.interface_fault(view))
            .or_else(|| self.router_exclusion())
            .or(is_third.then_some(Ineligible::NotOneOfTwo))
            .or_else(|| self.removal(view))
    }

    /// An owner keeps its VIP until it has the new settings itself.
    fn removal(&self, view: &View) -> Option<Ineligible> {
        if self.held_term().is_some() {
            return None;
        }
        removal::exclusion(self.bids(view), self.ownership.vanished_owner(), view)
    }

    /// Why this node must not own the VIP, whatever its checks say. `None`: nothing prevents it.
    fn obstacle_besides_checks(&self, view: &View) -> Option<Ineligible> {
        // An owner keeps the VIP although a host outside the cluster answers for it. A VRRP master may be such a host.
        let ignores_strangers = self.held_term().is_some() || self.has_router();
        let stranger = || if ignores_strangers { None } else { self.conflicts.stranger(view) };
        self.exclusion(view)
            .or_else(stranger)
            .or_else(|| self.local.fault(view.now))
            .or_else(|| self.reachability.why_paused(view.now))
    }

    /// Why this node must not own the VIP, by its configuration, interfaces and checks. `None`: it may.
    fn ineligible(&self, view: &View) -> Option<Ineligible> {
        let obstacle = self.obstacle_besides_checks(view);
        if obstacle.is_some() || self.checks(view).priority().is_some() {
            return obstacle;
        }
        // An unhealthy node may own the VIP if no node is better, unless `all_failed = "release"` forbids that.
        let health = &view.node.health;
        let may_own_anyway = match self.held_term() {
            Some(_) => {
                !self.switchover(view).has_better_host()
                    && (health.is_fence_late() || !self.checks(view).must_release())
            }
            None => self.switchover(view).is_last_hope(),
        };
        (!may_own_anyway).then(|| self.checks(view).why_unhealthy())
    }

    /// The priority for the VIP in this node's adverts. `None`: this node is not a candidate.
    pub(crate) fn advertised_priority(&self, view: &View) -> Option<Priority> {
        if self.obstacle_besides_checks(view).is_some() {
            return None;
        }
        let priority = self.tenure.advertised(self.checks(view).candidate_priority()?, self.config.preempt);
        Some(self.fitness(view).advertised_priority(priority))
    }

    // The ranking.

    /// What this node says about itself.
    pub(crate) fn offer(&self, view: &View) -> Offer {
        Offer {
            priority: self.advertised_priority(view),
            is_ready: Decider::of(view).is_ready(view)
                && !self.waits_after_start(view)
                && !self.candidacy.is_postponed(view.now)
                && (self.held_term().is_some()
                    || view.node.stalls.unready_until(&view.election.timers) <= Some(view.now))
                && self.accepts_handover(view),
            is_pinned: self.pin.is_here(view.now),
            is_incumbent: self.held_term().is_some(),
        }
    }

    /// False if this node would only lose the VIP again, because of its kernel, its switch port or its ports.
    fn accepts_handover(&self, view: &View) -> bool {
        if !self.local.accepts_handover(view.now) {
            return false;
        }
        if self.held_term().is_some() {
            return true;
        }

        let is_cut_off = !self.is_routed() && view.node.ports.dead.near(&self.config.ips).is_some();
        // The adverts show failed checks, but the owner may have missed the message about closed ports.
        let is_closed = self.checks(view).has_only_closed_ports();
        let is_blocked =
            self.reachability.was_unreachable(view.now) && !self.fitness(view).may_replace_dead_owner();
        !is_cut_off && !is_closed && !is_blocked
    }

    /// Ranks the present facts. Decisions use this, because the facts change during a step.
    pub(crate) fn rank_now(&self, view: &View) -> Ranking {
        let owner = self.owner_and_term(view).map(|(node, _)| node);
        Ranking::new(&self.fitness(view), self.offer(view), owner)
    }

    /// The ranking as of the last change of its facts, for snapshots and forecasts.
    pub(crate) fn ranking(&self, view: &View) -> &Kept {
        self.memo.get(|| Kept::new(self.rank_now(view), &self.fitness(view)))
    }

    pub(super) fn switchover<'a>(&'a self, view: &'a View) -> Switchover<'a> {
        Switchover::new(self.fitness(view), self.rank_now(view))
    }

    /// How many candidates rank before this node. `None`: this node is not a candidate.
    fn rank(&self, view: &View) -> Option<u32> {
        let mut ranking = self.rank_now(view);
        // Two voters have no arbiter, so they must never both think that they come first.
        if let Some(node) = self.ownership.vanished_owner().filter(|_| Decider::of(view) == Decider::Majority)
        {
            ranking.count_as_owner(node, &self.fitness(view));
        }
        let at = ranking.own_rank()?;

        // All others may try first if this node would lose the VIP again, or if the observers do not reach it.
        let is_last = !self.accepts_handover(view) || self.reachability.is_out_of_reach(view);
        u32::try_from(if is_last { ranking.places().len() - 1 } else { at }).ok()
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
        let is_leaving = view.node.is_handing_over() || view.election.voters.is_removed(view.me());
        if is_leaving || self.interface().is_err() || Decider::of(view) == Decider::Nobody {
            return Need::None;
        }
        if let Some(need) = self.probes_of_owner(view) {
            return need;
        }
        if !self.could_take_over(view) {
            return Need::Watch;
        }
        let is_unprobed = self.free_since.is_some() && !self.conflicts.prober().recently_probed(view.now);
        if is_unprobed { Need::Take } else { self.probes_of_backup(view).unwrap_or(Need::Watch) }
    }

    pub(super) fn could_take_over(&self, view: &View) -> bool {
        self.held_term().is_none()
            && self.checks(view).candidate_priority().is_some()
            && self.exclusion(view).is_none()
    }

    // Handovers.

    /// Why this node, the owner, must hand the VIP over now. `None`: it keeps the VIP.
    fn handover_reason(&self, view: &View) -> Option<Handover> {
        // The kernel first completes a takeover, so that it never gets both changes at once.
        if self.held_term().is_none() || self.has_router() || self.local.addresses.is_adding() {
            return None;
        }
        if self.tenure.is_contested() {
            return self.reason_to_yield(view);
        }
        if !view.admits_new_owners() {
            return None;
        }
        if let Some(why) = self.dead_port(view).or_else(|| self.unreachable_handover_reason(view)) {
            return Some(Handover::Ineligible(why));
        }
        let (better, _) = self.better_candidate?;
        (view.now >= self.preemption_at(view)?).then(|| self.switchover(view).reason(better))
    }

    /// Why the owner must hand the VIP over at once. `None`: its port works, or no candidate is known to do better.
    pub(super) fn dead_port(&self, view: &View) -> Option<Ineligible> {
        let (own, connected) = view.node.ports.dead.near(&self.config.ips)?;
        let helps = !self.is_routed() && self.switchover(view).has_serving_host_among(connected);
        helps.then_some(Ineligible::DeadPort(own))
    }

    /// Why the owner must hand over an unreachable VIP. `None`: it keeps the VIP, for example because no other node
    /// would be reachable either.
    pub(super) fn unreachable_handover_reason(&self, view: &View) -> Option<Ineligible> {
        if !self.reachability.is_handover_due(view.now) {
            return None;
        }
        if self.switchover(view).has_reachable_host() { self.reachability.unreachable(view) } else { None }
    }

    /// When the better candidate gets the VIP from this node. `None`: there is none, or it has not been reached yet.
    pub(super) fn preemption_at(&self, view: &View) -> Option<Instant> {
        let (better, since) = self.better_candidate?;
        self.switchover(view).due_at(better, since)
    }
}
