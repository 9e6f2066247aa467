//! Which voter set this node acts by, when it proposes the next one, and what this node as a voter tells the others.
//!
//! [`crate::election::voters`] decides how the voter set changes, and [`crate::election::voter`] which bids are granted.

use crate::election::voter::Rules;
use crate::node::ShutdownPhase;
use crate::text::event::Notice;
use crate::time::Instant;
use crate::voting::yielding::Yielding;
use crate::{Action, Engine};
use haclusterd_proto::cluster::{Freed, Message, Silent, Step, VoterSet};
use haclusterd_proto::control::Mode;
use haclusterd_proto::{Incarnation, NodeId, Term, VipId};

impl Engine {
    /// Whether the other one of two voters sends no adverts but answers for a VIP or is refused (P11), or this node misses the gateway.
    #[must_use]
    pub fn other_voter_may_serve(&self, now: Instant) -> bool {
        let view = self.view(now);
        self.vips.iter().any(|vip| vip.takeover_obstacle(&view).is_some())
    }

    /// Acts by a voter set that was decided, unless this node must wait until others have confirmed it (S3).
    pub(crate) fn adopt_voters(&mut self, set: VoterSet, now: Instant) {
        let was_two_node = self.view(now).needs_no_grants();
        // Each version of the cluster document has a voter set, usually the same one.
        if self.election.voters.adopt(set, now) {
            self.voters_changed(was_two_node, now);
        }
    }

    /// Applies a new voter set to the leases. `was_two_node`: VIPs were owned without grants. They may be kept for one more lease, to get
    /// grants by the new set.
    fn voters_changed(&mut self, was_two_node: bool, now: Instant) {
        let held = self.vips.iter().filter(|v| was_two_node && v.held_term().is_some());
        let held: Vec<_> = held.map(|v| (v.id(), now + self.election.timers.holder())).collect();
        self.outbox.due.members_must_know();
        let Some(set) = self.election.voters.set().cloned() else { return };
        self.election.lease.adopt(&set, &held, now);
        for vip in self.vips.change_all() {
            vip.local_mut().addresses.shorten();
        }
        self.outbox.due.lease_shortened(self.vips.iter().any(|vip| vip.local().addresses.is_held()));
        let lease = self.election.voters.longest_lease(self.election.timers.lease);
        match set.step {
            Step::Commit => self.election.voter.commit(lease, now),
            Step::Recover => self.election.voter.recover(lease, now),
            Step::Plain | Step::Prepare => {}
        }
        if set.step == Step::Commit || set.is_guarded_pair() {
            self.election.await_earlier_grants(lease, now);
        }
        let names: Vec<String> = set.voters.iter().map(|node| self.election.name_of(*node)).collect();
        self.outbox
            .info(Notice::NewVoters { names, version: set.version, protection: self.protection() }, now);
        self.dismiss(now);
    }

    /// Proposes the next voter set if the voters must change.
    pub(crate) fn propose_voters(&mut self, now: Instant) {
        let is_leaving = matches!(self.node.shutdown, Some(ShutdownPhase::Leaving { .. }));
        let lease = self.election.longest_lease();
        let candidates = self.election.voter_candidates(now);
        let Some(mut roster) = Yielding::new(&self.view(now)).roster() else { return };

        self.election.take_attendance(&roster, now);
        if let Some(time) = self.node.config.forget_after {
            roster.overdue = self.election.attendance.absent_for(time, now);
        }
        // Any voter may have to yield, and must not begin to wait only then.
        self.election.voters.note_majority(&candidates, now);
        if let Some(seats) = self.election.voters.seats()
            && (roster.has_fallen_back(seats) || roster.succeeded_voter(seats).is_some())
        {
            self.election.voters.settle_alone();
            roster.other_may_serve = self.other_voter_may_serve(now);
        }

        if self.node.is_stopping() && !is_leaving {
            if let Some(next) = Yielding::new(&self.view(now)).next_yield(&roster)
                && let Some(set) = self.election.voters.propose_yield(&next, lease, now)
            {
                self.outbox.push(Action::ProposeVoters(set));
            }
            return;
        }

        let was_two_node = self.view(now).needs_no_grants();
        if let Some(text) = self.election.voters.give_up(&roster, &candidates, lease, now).map(str::to_owned)
        {
            self.outbox.push(Action::WithdrawVoters);
            self.outbox.warn(Notice::ChangeCanceled(text), now);
        }
        if self.election.voters.follow_prepare(&candidates, now) {
            self.voters_changed(was_two_node, now);
        }

        if let Some(set) = self.election.voters.next(&roster, is_leaving, &candidates, lease, now) {
            self.outbox.push(Action::ProposeVoters(set));
        }
    }

    /// V8: stops granting for a while if a voter's last answer takes this host for a copy. If both hosts voted, there could be two
    /// majorities.
    pub(crate) fn abstain_as_copy(&mut self, now: Instant) {
        let Some(reporter) = self.election.lease.copy_reporter() else { return };
        let (election, timers) = (&self.election, self.election.timers);
        // A voter that this host has only just met may not have met the other host yet.
        let is_known = |node| {
            election.alive_peer(node, now).is_some_and(|peer| peer.known_for(now) >= timers.silence() * 2)
        };
        let accepts = |node: &&NodeId| {
            **node == self.me() || (is_known(**node) && !election.lease.is_duplicate(**node))
        };
        // A report cannot be verified, and one dishonest voter must not be able to stop all others.
        let is_outvoted = election
            .voters
            .set()
            .is_some_and(|set| set.voters.iter().filter(accepts).count() >= set.quorum());
        if is_outvoted || !self.node.votes(&self.election) {
            return;
        }
        self.election.voter.grant_nothing_until(now + timers.copy_timeout());
        self.outbox.warn_once(Notice::TakenForCopy(self.election.name_of(reporter)), now);
    }

    /// What the voter must know to answer an advert of this sender and incarnation.
    pub(crate) fn rules(&self, sender: NodeId, incarnation: Incarnation, now: Instant) -> Rules {
        // P3: in two-node mode, only the owner's session keeps a copied machine from taking over.
        let keeps_session =
            || self.election.voters.mode() == Mode::TwoNode && self.election.voter.has_session(sender);
        Rules {
            stamp: self.election.voters.stamp(),
            is_voter: self.node.votes(&self.election),
            step: if self.election.has_lost_proposer(now) {
                Step::Plain
            } else {
                self.election.voters.step()
            },
            confirms: self.election.voters.confirms(),
            sender_cloned: !self.election.speaks(sender, incarnation, now) && !keeps_session(),
            sender_is_witness: self.election.is_witness(sender),
        }
    }

    /// V4: tells all nodes `except` one which leases have ended, so that candidates can request these VIPs at once.
    pub(crate) fn send_freed(&mut self, freed: Vec<(VipId, Term)>, except: Option<NodeId>) {
        if freed.is_empty() {
            return;
        }
        self.outbox.drop_delayed_answers(); // they contain the old verdicts
        self.note_freed(self.me(), &freed);
        let message = Message::Freed(Freed { vips: freed });
        for to in self.election.listeners().into_iter().filter(|to| Some(*to) != except) {
            self.outbox.send(to, message.clone());
        }
    }

    /// Notes that this voter's grants for these VIPs have ended.
    pub(crate) fn note_freed(&mut self, voter: NodeId, freed: &[(VipId, Term)]) {
        for (vip, term) in freed {
            self.election.lease.freed(voter, *vip, *term);
            self.vips.mark([*vip]);
        }
    }

    /// Tells the members that are not voters which other such members no longer send adverts to this voter. They send each other adverts too
    /// rarely to notice that in time themselves. Spare members must also be told of voters.
    pub(crate) fn send_silent(&mut self, mut members: Vec<(NodeId, Incarnation)>) {
        members
            .retain(|(node, _)| self.outbox.due.is_large_cluster() || !self.election.voters.is_voter(*node));
        if members.is_empty() || !self.node.votes(&self.election) {
            return;
        }
        let message = Message::Silent(Silent { members });
        for to in self.election.listeners().into_iter().filter(|to| !self.election.voters.is_voter(*to)) {
            self.outbox.send(to, message.clone());
        }
    }
}
