//! A VIP on one of two voters: collects the evidence for [`crate::pair`], and carries out its decisions.

use super::Vip;
use super::address_probe::Need;
use super::ranking;
use crate::election::peers::Peer;
use crate::interface::Action;
use crate::outbox::Outbox;
use crate::pair::{
    self, Claim, Conditions, Contest, Decision, Evidence, Footing, Interest, Lookout, Network, Probes,
    Segment, Tenure,
};
use crate::text::reason::{Handover, Ineligible, OwnerReason};
use crate::time::Instant;
use crate::time::schedule::Next;
use crate::view::View;
use haclusterd_proto::Term;
use haclusterd_proto::cluster::Bid;

/// The VIP's part in its [`Segment`].
impl Vip {
    pub(super) fn network(&self) -> Network {
        let has_neighbors = !self.is_routed() && !self.has_router();
        Network { links: self.config.networks.clone(), has_neighbors }
    }

    /// `None`: the other voter's adverts arrive, or do not matter for this VIP.
    pub(super) fn interest(&self, view: &View) -> Option<Interest> {
        let conditions = Conditions::of(view).filter(|conditions| conditions.is_suspect)?;
        let other = view.of(conditions.other);
        let was_owner = self.bids(view).of(other).is_some_and(|bid| bid.holds.is_some());

        if self.held_term().is_none() {
            let interest = if was_owner { Interest::MissesOwner } else { Interest::Wants };
            return self.could_take_over(view).then_some(interest);
        }
        if was_owner {
            return Some(Interest::ReplacesOwner);
        }
        (other.silence().is_some() && !other.is_stopping()).then_some(Interest::Owns)
    }

    /// What this VIP's probes show as a scout.
    pub(super) fn probes(&self, view: &View) -> Probes {
        let prober = self.conflicts.prober();
        let are_answered = match self.held_term() {
            Some(_) => self.tenure.is_contested(),
            None => prober.is_answered_since(pair::suspect_since(view), view.now),
        };
        Probes { are_answered, are_complete: prober.has_sent_last_probe() }
    }

    /// Returns true if that is news.
    pub(super) fn set_lookout(&mut self, lookout: Lookout) -> bool {
        let before = std::mem::replace(&mut self.lookout, lookout);
        if lookout.has_scout() && lookout.is_warned != before.is_warned {
            self.conflicts.follow_scout(lookout.is_warned);
        }

        // The other voter may own this VIP too. Earlier silence says nothing about that.
        let is_peer_back = matches!(lookout.segment, Segment::PeerAnswers { .. });
        if is_peer_back && lookout.segment != before.segment && !lookout.is_scout {
            self.conflicts.probe_afresh();
        }
        lookout != before
    }
}

/// The backup's side.
impl Vip {
    pub(super) fn is_free_of_other_voter(&self, view: &View) -> bool {
        let Some(conditions) = Conditions::of(view) else { return false };
        let is_claimed = self.bids(view).claim(view.of(conditions.other)).is_some();
        let is_silent = self.conflicts.prober().is_silent(view.now) && !self.is_vetoed(&conditions, view);
        conditions.is_free(is_claimed, is_silent, view)
    }

    /// Whether a configured gateway forbids a takeover. If it has only just answered, the owner may be about to answer too.
    fn is_vetoed(&self, conditions: &Conditions, view: &View) -> bool {
        view.node.config.gateway && !(conditions.gateway_answers && self.lookout.segment.is_connected())
    }

    /// P1: whether this node has just started, so that the other voter must not hand the VIP over yet.
    pub(super) fn waits_after_start(&self, view: &View) -> bool {
        let Some(Conditions { other, may_have_grants: true, .. }) = Conditions::of(view) else {
            return false;
        };
        let may_own = self.bids(view).of(view.of(other)).is_none_or(|bid| bid.holds.is_some());
        may_own && self.held_term().is_none() && view.election.voters.adopted_at() <= view.node.started
    }

    /// Makes no request before `until`.
    pub(crate) fn postpone_request(&mut self, until: Instant) {
        self.candidacy.postpone(until);
    }

    /// The probes for which a takeover waits.
    pub(super) fn probes_of_backup(&self, view: &View) -> Option<Need> {
        let conditions = Conditions::of(view)?;
        let since = pair::probe_times(view).into_iter().flatten().filter(|at| *at <= view.now).max()?;
        let prober = self.conflicts.prober();

        if self.lookout.has_scout() && !prober.awaits_answer() {
            return None;
        }
        if self.conflicts.must_ask_suspect(view) {
            return Some(Need::Take);
        }
        if prober.is_silent(view.now) && self.is_vetoed(&conditions, view) {
            let is_confirming = matches!(self.lookout.segment, Segment::Confirming { .. });
            return (is_confirming && !self.lookout.has_scout()).then_some(Need::Take);
        }
        let is_settled = self.free_since.is_some() && prober.is_silent(view.now);
        (!is_settled).then_some(Need::Track { since })
    }

    /// P5: tests the VIP's ports beside a repeated probe. Port security drops probes, because they come from no address. A switch's
    /// cache would answer an ordinary ARP request for a dead owner, but it accepts no connection.
    pub(super) fn probe_ports(&self, view: &View, outbox: &mut Outbox) {
        let ports = &view.node.listening.of(self.id()).state().needed;
        if !ports.is_empty() && self.may_probe_ports(view) {
            outbox.push(Action::ProbePorts(self.id(), ports.clone()));
        }
    }

    /// Handles [`Input::PortAccepted`](crate::Input::PortAccepted).
    pub(crate) fn port_accepted(&mut self, view: &View) {
        // This node may have got the address in the meantime.
        if self.may_probe_ports(view) {
            let record = view.election.voters.other().and_then(|other| view.of(other).record());
            self.conflicts.port_accepted(record.and_then(|record| record.macs.first().copied()), view.now);
        }
    }

    /// Whether this node is a backup without contact, whose connections to the VIP can only reach its owner.
    fn may_probe_ports(&self, view: &View) -> bool {
        let could_reach_itself = !self.local.addresses.is_absent()
            || self.leftovers.is_finishing()
            || self.conflicts.unmanaged().is_some()
            || self.config.has_service
            || view.node.host.is_real_server(self.id());
        let is_backup = self.held_term().is_none() && !self.has_router() && view.other_voter_is_suspect();
        is_backup && !self.is_routed() && !could_reach_itself
    }

    /// Why this node does not take over the VIP although no adverts arrive from the other node. `None`: nothing
    /// prevents it.
    pub(crate) fn takeover_obstacle(&self, view: &View) -> Option<OwnerReason> {
        let conditions = Conditions::of(view)?;
        if self.held_term().is_some() || view.is_alive(conditions.other) {
            return None;
        }

        let (other, vip) = (view.name_of(conditions.other), self.name().to_owned());
        if view.election.refused_voter().is_some() {
            return Some(OwnerReason::Problem(Ineligible::OtherVoterTooOld(other)));
        }

        let misses_gateway = view.node.config.gateway && !conditions.gateway_answers;
        match self.conflicts.prober().answers(view.now) {
            Some(mac) => Some(OwnerReason::OtherAnswers { other, mac, vip }),
            None if conditions.has_waited && misses_gateway => Some(OwnerReason::NoGateway { other, vip }),
            None => None,
        }
    }
}

/// The owner's side.
impl Vip {
    /// `None`: this node is not an owner among two voters.
    fn evidence(&self, view: &View) -> Option<Evidence> {
        let term = self.held_term()?;
        let conditions = Conditions::of(view)?;
        let bid = self.bids(view).of(view.of(conditions.other));
        let advert = view.election.peers.get(conditions.other).and_then(Peer::last_advert_id);

        Some(Evidence {
            term,
            segment: self.lookout.segment,
            is_suspect: conditions.is_suspect,
            is_alive: view.of(conditions.other).is_present(),
            has_stopped: view.of(conditions.other).is_stopping(),
            silence: view.election.lease.silence_at(conditions.other, view.now),
            last_advert: advert.map(|advert| (advert, bid.map(|bid| bid.term).unwrap_or_default())),
            last_claim: bid.and_then(Claim::of),
            is_silent: self.conflicts.prober().is_silent(view.now),
        })
    }

    /// Called at a takeover.
    pub(super) fn begin_tenure(&mut self, view: &View) {
        if let Some(evidence) = self.evidence(view) {
            self.tenure = Tenure::at_takeover(&evidence, view.now);
        }
    }

    /// The tenure lasts while the addresses are removed: an advert with another footing could make the other owner give way too.
    pub(super) fn step_tenure(&mut self, view: &View) {
        let Some(evidence) = self.evidence(view) else {
            self.tenure = Tenure::default();
            return;
        };

        loop {
            match self.tenure.step(&evidence, view.now) {
                Decision::Keep => return,
                Decision::Announce => self.local.addresses.announce_again(view.now),
                Decision::Prevail => self.prevail(view),
                Decision::RepeatHooks => self.last_notified.repeat_owner(),
                Decision::Reassert => {
                    self.last_notified.repeat_owner();
                    self.begin_next_term(view);
                }
            }
        }
    }

    /// Neighbors and clouds may have followed the other owner, which has stopped.
    fn prevail(&mut self, view: &View) {
        self.local.addresses.announce_again(view.now);
        self.cloud.check_by(view.now);
        if let Some(other) = view.election.voters.other() {
            self.leftovers.note_kept(other, self.config.reset_delay, &self.facts(view), view);
        }
    }

    /// P8: notes that the other voter has released the VIP, which it has owned under this term.
    pub(crate) fn note_other_term(&mut self, term: Term, view: &View) {
        if view.needs_no_grants() && self.is_owned_here() && Some(term) >= self.held_term() {
            self.tenure.note_release(view.now);
            self.prevail(view);
        }
    }

    /// P8: makes this node the successor of the other owner, for the history and for programs that compare terms.
    fn begin_next_term(&mut self, view: &View) {
        let (Some(other), Some(own)) = (view.election.voters.other(), self.held_term()) else { return };
        if !self.is_owned_here() {
            return;
        }

        // Without adverts, the other owner's term is probably the one after this node's.
        let lost = self.highest_term(view).max(own.next());
        self.candidacy.continue_in(lost.next());
        self.ownership.succeed((other, lost), lost.next());
        self.last_loss.note_contest((other, lost), view);
    }

    /// The probes by which an owner notices the other one, or that it has stopped.
    pub(super) fn probes_of_owner(&self, view: &View) -> Option<Need> {
        let Lookout { segment, is_scout, .. } = self.lookout;
        let track = Some(Need::Track { since: Instant::default() });

        if !self.is_owned_here() || self.has_router() || !view.other_voter_is_suspect() {
            return None;
        }
        if self.tenure.is_contested() {
            return track;
        }
        match segment {
            _ if !self.tenure.expects_rival(segment, view.now) => None,
            Segment::PeerAnswers { .. } => track,
            _ if !is_scout => None,
            Segment::Confirming { .. } => Some(Need::Take),
            _ => track.filter(|_| self.tenure.is_unconfirmed()),
        }
    }

    /// What this node's adverts say about its basis.
    pub(super) fn footing(&self, view: &View) -> Footing {
        if view.election.voters.other().is_some() { self.tenure.footing() } else { Footing::Usual }
    }

    /// Whether the other voter advertises that it has served the VIP without this node.
    pub(super) fn other_was_alone(&self, view: &View) -> bool {
        let Some(other) = view.election.voters.other() else { return false };
        let claim = self.bids(view).of(view.of(other)).and_then(Claim::of);
        view.is_alive(other) && claim.is_some_and(Claim::is_alone)
    }

    /// Why this node must stop because the other voter owns the VIP too. `None`: it keeps the VIP for now.
    pub(super) fn reason_to_yield(&self, view: &View) -> Option<Handover> {
        let other = view.election.voters.other()?;
        let fitness = self.fitness(view);
        let own = self.make_bid(self.offer(view), view);
        let bid = self.bids(view).of(view.of(other));

        let is_outranked = |incumbent| {
            bid.is_some_and(|bid: &Bid| ranking::wins_contest(other, bid, &own, incumbent, &fitness))
        };
        let contest = Contest {
            own: Claim::of(&own)?,
            other: bid.and_then(Claim::of).filter(|_| view.of(other).is_present()),
            is_outranked: &is_outranked,
            preempt: self.config.preempt,
            is_unhealthy: fitness.fit(view.me()).own_failure.is_some(),
            has_lower_id: view.me() < other,
        };
        self.tenure.reason_to_yield(&contest, view.name_of(other))
    }

    /// When the time alone changes the tenure, or the need for probes.
    pub(super) fn next_in_pair(&self, view: &View) -> Next {
        let probes = match self.held_term() {
            Some(_) => Next::changes(&[self.lookout.segment.urgent_until()], view.now),
            None => Next::changes(&pair::probe_times(view), view.now),
        };
        probes.min(self.tenure.next(view.now))
    }
}
