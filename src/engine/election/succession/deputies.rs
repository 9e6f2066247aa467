//! F4: the *usual voters*, which only change with the members or by a command, and the *deputies* that stand in for them.
//!
//! A usual voter that loses its vote is [owed](Seat::Owed) it. The deputies are as many of the least senior unnamed voters as
//! would be too many if all usual voters voted.

use super::{Presence, Roster};
use crate::election::seats::{Seat, Seats};
use haclusterd_proto::NodeId;
use haclusterd_proto::cluster::MAX_VOTERS;

/// A voter that only stands in for another member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deputy {
    pub node: NodeId,
    pub stands_for: NodeId,
}

impl Roster {
    /// The deputies, the most senior one first.
    pub(crate) fn deputies(&self, seats: &Seats) -> Vec<Deputy> {
        let owed = self.owed(seats);
        let mut voters = self.staying(seats);
        voters.retain(|voter| !owed.contains(voter));
        let count = (voters.len() + owed.len()).saturating_sub(self.target(seats)).min(owed.len());

        voters.retain(|voter| !seats.is_named(*voter));
        let last = voters.split_off(voters.len().saturating_sub(count));
        last.into_iter().zip(owed).map(|(node, stands_for)| Deputy { node, stands_for }).collect()
    }

    /// The usual voters, whether they vote now or not.
    pub(crate) fn usual(&self, seats: &Seats) -> Vec<NodeId> {
        let deputies = self.deputies(seats);
        let mut usual = self.staying(seats);
        usual.retain(|voter| deputies.iter().all(|deputy| deputy.node != *voter));
        usual.extend(self.owed(seats).into_iter().filter(|node| !seats.votes(*node)));
        usual
    }

    /// The witnesses that will get no vote, although no operator has taken it.
    pub(crate) fn idle_witnesses(&self, seats: &Seats) -> Vec<NodeId> {
        let usual = self.usual(seats);
        if usual.len() < self.target(seats) {
            return Vec::new();
        }

        let witnesses = self
            .others(seats)
            .filter(|member| member.is_witness || self.new_witnesses.contains(&member.node));
        witnesses.map(|member| member.node).filter(|node| !usual.contains(node)).collect()
    }

    /// The usual voter whose vote a new witness takes. `None`: a vote is free, or none may be taken.
    pub(crate) fn displaced_by_witness(&self, seats: &Seats) -> Option<NodeId> {
        let mut usual = self.usual(seats);
        if usual.len() < self.target(seats).max(3) {
            return None;
        }

        usual.retain(|node| {
            let is_witness =
                self.member(*node).is_some_and(|it| it.is_witness) || self.new_witnesses.contains(node);
            !is_witness && !seats.is_named(*node)
        });
        usual.into_iter().max_by_key(|node| self.joined.iter().position(|joined| joined == node))
    }

    /// Makes a new witness a usual voter. The voter that it displaces is its deputy until it runs.
    pub(super) fn seat_witness(&self, seats: &Seats) -> Option<Seats> {
        if self.new_witnesses.is_empty() || seats.voters().len() < 3 {
            return None;
        }
        let witness =
            self.idle_witnesses(seats).into_iter().find(|node| self.new_witnesses.contains(node))?;
        let displaced = self.displaced_by_witness(seats)?;

        let mut next = seats.successor();
        if seats.votes(displaced) {
            next.give_vote(displaced, None);
        }
        next.set_owed(displaced, false);
        next.set_owed(witness, true);
        Some(next)
    }

    /// A deputy that is no longer needed, because its usual voter votes again.
    fn relieved_deputy(&self, seats: &Seats) -> Option<Deputy> {
        if seats.voters().len() <= self.target(seats) {
            return None;
        }
        self.deputies(seats).into_iter().find(|deputy| seats.votes(deputy.stands_for))
    }

    /// A usual voter that has returned gets a vote, and then its deputy loses one.
    pub(super) fn give_back(&self, seats: &Seats) -> Option<Seats> {
        let deputies = self.deputies(seats);
        let is_safe = |next: &Seats| !next.is_guarded_pair() && self.can_decide(next);

        if let Some(deputy) = self.relieved_deputy(seats) {
            let mut next = self.without_vote(seats, deputy.node);
            next.set_owed(deputy.stands_for, false);
            return Some(next).filter(is_safe);
        }

        if seats.is_guarded_pair() || !self.has_running(seats, seats.voters().len()) {
            return None;
        }
        deputies.iter().find_map(|deputy| {
            let returned = self.reserves(seats).find(|reserve| reserve.node == deputy.stands_for)?;
            let is_ready =
                returned.presence == Presence::Steady && (seats.voters().len() > 1 || returned.is_proven);
            let next = match seats.voters().len() {
                // The next step would prefer the deputy to a member that cannot store.
                MAX_VOTERS if !returned.stores => return None,
                MAX_VOTERS => self.without_vote(seats, deputy.node),
                _ => self.with_vote(seats, returned.node),
            };
            (is_ready && is_safe(&next)).then_some(next)
        })
    }

    /// Names the node of `voter add` in `next`. A deputy takes the place of an unnamed voter for good.
    pub(super) fn name(&self, seats: &Seats, node: NodeId, next: &mut Seats) {
        let mut usual = self.usual(seats);
        if let Some(deputy) = self.deputies(seats).iter().find(|deputy| deputy.node == node)
            && !seats.is_named(deputy.stands_for)
        {
            usual.retain(|voter| *voter != deputy.stands_for);
            next.set_owed(deputy.stands_for, false);
        }

        // The number of voters only stays above `voters_max` if all are named.
        if !usual.contains(&node) && usual.len() >= self.target(seats) {
            usual.iter().for_each(|voter| next.name(*voter));
        }
        next.name(node);
        next.set_owed(node, seats.owed_turn(node).is_some());
    }

    /// The members that are owed a vote, in the order in which they lost it.
    fn owed(&self, seats: &Seats) -> Vec<NodeId> {
        let mut owed: Vec<NodeId> = self.eligible(seats).map(|member| member.node).collect();
        owed.retain(|node| matches!(seats.seat(*node), Seat::Owed | Seat::Returned));
        owed.sort_by_key(|node| seats.owed_turn(*node));
        owed
    }

    /// The voters that have not left, the most senior one first.
    pub(super) fn staying(&self, seats: &Seats) -> Vec<NodeId> {
        let has_left =
            |node: &NodeId| self.member(*node).is_some_and(|member| member.presence == Presence::Left);
        seats.voters().iter().copied().filter(|node| !has_left(node)).collect()
    }
}
