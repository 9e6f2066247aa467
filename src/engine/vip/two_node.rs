//! Two-node mode: two voters decide without a majority, by adverts, ARP probes and the gateway (rules P1 to P10).
//!
//! Both can own a VIP while the network is split. Afterwards, the lower-ranked one stops. With `preempt = false`, the
//! VIP must stay where clients have used it. So a *blind* owner stops instead (P4): one that took the VIP over without
//! any advert of the other voter, for example while its switch port did not forward yet.
//! Without adverts, each may believe that it ranks first. Then they stop in turns (P6).

use super::Vip;
use super::address_probe::PROBING_TIME;
use super::decider::Decider;
use super::doubt::Doubt;
use super::interlude::Interlude;
use super::ranking;
use crate::election::peers::Peer;
use crate::interface::Action;
use crate::outbox::Outbox;
use crate::reason::{Handover, Ineligible, OwnerReason};
use crate::schedule::Next;
use crate::time::{Instant, Timers};
use crate::view::View;
use haclusterd_proto::{NodeId, Priority, Term};
use serde::Serialize;
use std::time::Duration;

/// The answer of a second owner counts for this long, which outlasts the next probe.
const ANSWER_TIME: Duration = Duration::from_secs(3);
/// Interval at which the daemon renews addresses that no fence guards.
pub(super) const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// The second candidate waits this long for a free VIP. No voter prevents that both take it over at the same time.
pub(super) const RANK_DELAY: Duration = Duration::from_secs(1);
/// An owner is blind for at most this long. After that, it has probably served clients, and the other node may start
/// blind.
const MAX_BLIND_TIME: Duration = Duration::from_secs(300);
/// With `preempt = false`, an owner gives the other one this long to stop first, because that may be blind. Each probes
/// every 2 s.
const BLIND_OWNER_GRACE: Duration = Duration::from_secs(5);
/// P7: an owner gives a second one this long to stop first, because that may be in doubt.
const DOUBT_GRACE: Duration = Duration::from_millis(250);
/// P9: maximum wait for the other voter after a link has returned. Kernels hold packets for so long while they repeat ARP.
const CATCH_UP_TIME: Duration = Duration::from_secs(3);
/// P6: time between two turns to stop. One owner may notice the other one 2 s later.
const TURN: Duration = Duration::from_millis(2500);
/// A second owner has stopped once it has answered no probe for this long.
const STOPPED_AFTER: Duration = Duration::from_millis(300);

/// What this node, one of the two voters, knows of the other one and of the network. It holds for all VIPs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Conditions {
    other: NodeId,
    /// P1: grants by the previous voter set may still last.
    may_have_grants: bool,
    /// P3: the other node knows another host with this node's key. That host may own VIPs.
    is_copy: bool,
    /// P9: the other node's last advert may be from before this node's link returned.
    is_outdated: bool,
    /// The other node may have failed.
    is_suspect: bool,
    /// The other node has had the time to send its first advert.
    has_waited: bool,
    /// Also true if no gateway is configured.
    gateway_answers: bool,
}

impl Conditions {
    /// `None`: this node is not one of two voters without a majority.
    pub fn of(view: &View) -> Option<Conditions> {
        let View { election, node, now, .. } = *view;
        let other = election.voters.other()?;
        let lease = election.voters.longest_lease(election.timers.lease);
        let last_advert = election.last_advert_at(other);

        // Adverts that were held up arrive before the answer.
        let is_outdated = node.host.link_returned_at.is_some_and(|returned| {
            let has_answered =
                election.lease.last_answered().any(|(by, sent)| by == other && sent >= returned);
            now < returned + CATCH_UP_TIME && !(has_answered && last_advert >= Some(returned))
        });

        Some(Conditions {
            other,
            is_outdated,
            may_have_grants: now < election.voters.adopted_at() + Timers::silence_of(lease),
            is_copy: election.lease.is_duplicate(other),
            is_suspect: last_advert.is_none_or(|at| now.since(at) >= election.timers.suspect_after()),
            has_waited: last_advert.is_some() || !node.is_starting(now),
            gateway_answers: !node.config.gateway || node.host.gateway_answers(now),
        })
    }
}

impl View<'_> {
    /// Whether there are two voters, this node is one of them, and the other one may have failed.
    pub fn other_voter_is_suspect(&self) -> bool {
        Conditions::of(self).is_some_and(|conditions| conditions.is_suspect)
    }
}

/// When probes must begin, so that they end when the other voter counts as failed. `None`: it is not suspect.
pub(super) fn probing_begins(view: &View) -> Option<Instant> {
    let other = Conditions::of(view).filter(|conditions| conditions.is_suspect)?.other;
    let delay = view.election.timers.silent_after().saturating_sub(PROBING_TIME);
    Some(view.election.last_advert_at(other).map_or(Instant::default(), |at| at + delay))
}

/// Why this node owns no VIP. `None`: it is one of the two voters, or there is a majority.
pub(super) fn exclusion(view: &View) -> Option<Ineligible> {
    let is_third = Decider::of(view).is_pair() && !view.election.voters.is_voter(view.me());
    is_third.then_some(Ineligible::NotOneOfTwo)
}

/// Until when this node may finish connections. `None`: the other voter has failed.
pub(super) fn contact_until(view: &View) -> Option<Instant> {
    view.is_alive(view.election.voters.other()?).then(|| view.now + view.election.timers.holder())
}

/// What an owner knows about a second owner, apart from adverts.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct SecondOwner {
    /// When the other host has first and last answered for the VIP, without a long pause in between.
    answers: Option<(Instant, Instant)>,
    /// Until when this node is blind. `None`: it is not.
    blind_until: Option<Instant>,
    /// When a second owner without adverts counts as stopped, unless it answers again. `None`: there is no such owner.
    active_until: Option<Instant>,
    /// When [`DOUBT_GRACE`] ends. `None`: there is no second owner that could be in doubt.
    grace_until: Option<Instant>,
}

impl SecondOwner {
    /// What this node knows when it takes the VIP over.
    pub fn at_takeover(view: &View) -> SecondOwner {
        let other = view.election.voters.other();
        let is_blind = other.is_some_and(|node| view.election.last_advert_at(node).is_none());
        SecondOwner { blind_until: is_blind.then(|| view.now + MAX_BLIND_TIME), ..SecondOwner::default() }
    }

    /// P6: how long this node keeps the VIP beside a second owner without adverts, whatever their ranks.
    fn time_to_yield(&self, other: NodeId, preempt: bool, is_unhealthy: bool, view: &View) -> Duration {
        let is_blind = self.blind_until.is_some();
        if is_blind && !preempt {
            return Duration::ZERO; // P4
        }

        let turn = match (is_unhealthy, is_blind) {
            (true, _) => 1,
            (false, true) => 3,
            (false, false) => 5,
        };
        TURN * (turn + u32::from(view.me() < other))
    }

    /// Notes that another host has answered for the VIP. `member`: the node that is known to have its MAC address.
    pub fn answered(&mut self, member: Option<NodeId>, view: &View) {
        if (member.is_some() && member == view.election.voters.other()) || self.blind_until.is_some() {
            self.answers = Some((self.answers_since(view.now).unwrap_or(view.now), view.now));
            if view.other_voter_is_suspect() {
                self.active_until = Some(view.now + STOPPED_AFTER);
            }
        }
    }

    /// Whether a second owner answers for the VIP, and sends no adverts.
    pub fn is_active(&self) -> bool {
        self.active_until.is_some()
    }

    /// Whether the other host still answers, and its answers span this time.
    fn has_answered_for(&self, time: Duration, now: Instant) -> bool {
        self.answers.is_some_and(|(first, last)| last.since(first) >= time)
            && self.answers_since(now).is_some()
    }

    /// Whether the other host has ever answered since this node took the VIP over.
    pub fn has_answered(&self) -> bool {
        self.answers.is_some()
    }

    /// Since when the other host answers for the VIP. `None`: it has not answered within the last 3 s.
    fn answers_since(&self, now: Instant) -> Option<Instant> {
        self.answers.filter(|(_, last)| now.since(*last) < ANSWER_TIME).map(|(first, _)| first)
    }

    /// The priority in this node's adverts. Without `preempt`, that of a blind owner is the lowest one, so that the
    /// other owner keeps the VIP.
    pub fn advertised(&self, priority: Priority, preempt: bool) -> Priority {
        if self.blind_until.is_some() && !preempt { Priority(1) } else { priority }
    }

    /// P7: whether this node keeps the VIP for now, whatever the ranks are.
    pub fn may_stop_first(&self, now: Instant) -> bool {
        self.grace_until > Some(now)
    }

    /// When this node stops being blind or waiting, or the second owner counts as stopped.
    pub fn next(&self, now: Instant) -> Next {
        Next::changes(&[self.blind_until, self.active_until, self.grace_until], now)
    }
}

impl Vip {
    /// If the other node's adverts arrive, they say whether the VIP is free. If they do not, the VIP is free once the
    /// other node does not answer ARP probes either, and the gateway answers.
    pub(super) fn is_free_of_other_voter(&self, view: &View) -> bool {
        let Some(conditions) = Conditions::of(view) else { return false };
        if conditions.may_have_grants {
            return false;
        }
        match view.election.alive_peer(conditions.other, view.now) {
            Some(_) => {
                self.bids(view).claim(view.of(conditions.other)).is_none()
                    && !conditions.is_copy
                    && !conditions.is_outdated
            }
            None => {
                conditions.has_waited
                    && conditions.gateway_answers
                    && self.conflicts.prober().is_silent(view.now)
            }
        }
    }

    /// Whether the other voter is suspect and has owned the VIP, which this node would take over.
    pub(super) fn misses_owner(&self, view: &View) -> bool {
        let Some(Conditions { other, is_suspect: true, .. }) = Conditions::of(view) else { return false };
        self.bids(view).of(view.of(other)).is_some_and(|bid| bid.holds.is_some())
            && self.could_take_over(view)
    }

    /// P1: whether this node has just started, so that the other voter must not hand the VIP over yet.
    pub(super) fn waits_after_start(&self, view: &View) -> bool {
        let Some(Conditions { other, may_have_grants: true, .. }) = Conditions::of(view) else {
            return false;
        };
        let may_own = self.bids(view).of(view.of(other)).is_none_or(|bid| bid.holds.is_some());
        may_own && self.held_term().is_none() && view.election.voters.adopted_at() <= view.node.started
    }

    /// Whether a takeover waits for probes of this VIP.
    pub(super) fn must_probe_other_voter(&self, view: &View) -> bool {
        let prober = self.conflicts.prober();
        let is_settled = self.free_since.is_some() && prober.is_silent(view.now);
        probing_begins(view).is_some_and(|at| at <= view.now)
            && !is_settled
            && (!self.has_scout || prober.awaits_answer())
    }

    /// Why this node does not take over the VIP although no adverts arrive from the other node. `None`: nothing
    /// prevents it.
    pub fn takeover_obstacle(&self, view: &View) -> Option<OwnerReason> {
        let conditions = Conditions::of(view)?;
        if self.held_term().is_some() || view.is_alive(conditions.other) {
            return None;
        }
        let (other, vip) = (view.name_of(conditions.other), self.name().to_owned());
        match self.conflicts.prober().answers(view.now) {
            Some(mac) => Some(OwnerReason::OtherAnswers { other, mac, vip }),
            None if conditions.has_waited && !conditions.gateway_answers => {
                Some(OwnerReason::NoGateway { other, vip })
            }
            None => None,
        }
    }

    /// Ends this node's blindness once it is known that the VIP has no second owner. It lasts while the addresses are
    /// removed: an advert with the real priority would make the other owner stop too.
    pub(super) fn refresh_second_owner(&mut self, view: &View) {
        if self.second_owner.active_until.take_if(|until| view.now >= *until).is_some() {
            // Neighbors may have learned the MAC address of the owner that has stopped.
            self.local.addresses.announce_again(view.now);
        }
        let Some(until) = self.second_owner.blind_until else { return };
        let may_own = |other| !view.is_alive(other) || self.bids(view).claim(view.of(other)).is_some();
        if view.now >= until
            || self.held_term().is_none()
            || !view.election.voters.other().is_some_and(may_own)
        {
            self.second_owner = SecondOwner::default();
        }
    }

    /// P7: finds out whether this node is in doubt, or must wait for a second owner that may be.
    pub(super) fn refresh_doubt(&mut self, view: &View, outbox: &mut Outbox) {
        let grace_until = self.second_owner.grace_until.take();
        let has_neighbors = self.interface().is_ok() && !self.is_routed() && !self.has_router();
        let (Some(conditions), true) = (Conditions::of(view), has_neighbors) else {
            self.doubt = Doubt::default();
            return;
        };

        let other = view.of(conditions.other);
        let was_owner = self.bids(view).of(other).is_some_and(|bid| bid.holds.is_some());
        let owner_answers = !conditions.is_suspect || self.conflicts.prober().answers(view.now).is_some();
        let is_backup = self.held_term().is_none();
        if !was_owner || (is_backup && (owner_answers || self.exclusion(view).is_some())) {
            self.doubt = Doubt::default();
        } else if is_backup {
            self.doubt.begin(view.now);
        }

        if view.node.host.gateway_answers(view.now) {
            self.doubt.neighbor_answered(view.now);
        }
        if self.doubt.step(owner_answers, view.now) {
            outbox.push(Action::ProbeNeighbors(self.id()));
        }

        let has_rival = self.second_owner.is_active() || self.bids(view).claim(other).is_some();
        if has_rival && self.is_first_owner() && other.ranks_by_service() {
            self.second_owner.grace_until = grace_until.or(Some(view.now + DOUBT_GRACE));
        }
    }

    /// Whether this node owns the VIP, and has known that the other voter did not.
    fn is_first_owner(&self) -> bool {
        self.is_owned_here() && self.doubt.is_absent() && self.second_owner.blind_until.is_none()
    }

    /// Handles [`Input::NeighborAnswered`](crate::Input::NeighborAnswered).
    pub fn neighbor_answered(&mut self, now: Instant) {
        self.doubt.neighbor_answered(now);
    }

    /// P7: whether this node is in doubt, and the owner that it has missed still serves the VIP.
    fn was_cut_off(&self, other: NodeId, view: &View) -> bool {
        // An owner of an earlier release does not wait, so both could stop.
        if !self.doubt.is_open() || !view.of(other).ranks_by_service() {
            return false;
        }
        if !view.is_alive(other) {
            return self.second_owner.is_active();
        }

        // An owner with a higher term may have started blind, and an unhealthy one hands over at once.
        let Some(bid) = self.bids(view).of(view.of(other)) else { return false };
        bid.holds.is_some() && bid.holds <= self.held_term() && bid.priority.is_some()
    }

    /// P8: undoes the effects of the other voter's takeover, once that has stopped.
    pub(super) fn refresh_interlude(&mut self, view: &View) {
        let (Some(conditions), Some(own)) = (Conditions::of(view), self.held_term()) else {
            self.interlude = Interlude::default();
            return;
        };

        let other = view.of(conditions.other);
        if let Some(term) = self.bids(view).of(other).map(|bid| bid.term)
            && let Some(advert) = view.election.peers.get(conditions.other).and_then(Peer::last_advert_id)
        {
            if conditions.is_suspect {
                self.interlude.note_silence(advert, term);
            } else if self.interlude.shows_takeover(advert, term, own) {
                self.note_other_term(term, view);
            }
        }

        let answers = conditions.is_suspect && self.second_owner.is_active() && self.is_first_owner();
        if answers || self.bids(view).claim(other) >= Some(own) {
            self.interlude.note(view.now);
        } else if self.interlude.take_end(view.now) {
            self.last_notified.repeat_owner();
        }
    }

    /// P8: notes that another node has owned the VIP under this term.
    pub fn note_other_term(&mut self, term: Term, view: &View) {
        if view.needs_no_grants() && self.is_owned_here() && Some(term) >= self.held_term() {
            self.interlude.note(view.now);
            self.local.addresses.announce_again(view.now);
            self.cloud.check_by(view.now);
        }
    }

    /// Why this node must stop because the other voter owns the VIP too. `None`: it does not, or this node keeps the
    /// VIP.
    pub(super) fn reason_to_yield(&self, view: &View) -> Option<Handover> {
        let other = view.election.voters.other()?;
        if self.was_cut_off(other, view) {
            return Some(Handover::CutOff(view.name_of(other)));
        }

        // If adverts arrive, both nodes decide by them.
        if !view.is_alive(other) && self.second_owner.is_active() {
            let is_unhealthy = self.fitness(view).standing(view.me()).failure.is_some();
            let patience = self.second_owner.time_to_yield(other, self.config.preempt, is_unhealthy, view);
            if self.second_owner.has_answered_for(patience, view.now) {
                let is_blind = self.second_owner.blind_until.is_some();
                return Some(if is_blind {
                    Handover::Blind
                } else {
                    Handover::SilentOwner(view.name_of(other))
                });
            }
        }

        self.is_outranked(other, view).then(|| Handover::SecondOwner(view.name_of(other)))
    }

    /// Whether the other node owns the VIP as well, by its adverts or its answers for the VIP, and must keep it.
    fn is_outranked(&self, other: NodeId, view: &View) -> bool {
        let advertises = self.bids(view).claim(view.of(other)).is_some();
        let grace = if self.config.preempt { Duration::ZERO } else { BLIND_OWNER_GRACE };
        let answers = self.second_owner.has_answered_for(grace, view.now);
        if !advertises && !answers {
            return false;
        }

        let Some(bid) = self.bids(view).of(view.of(other)) else { return false };
        ranking::wins_contest(other, bid, self.offer(view), &self.fitness(view))
    }
}
