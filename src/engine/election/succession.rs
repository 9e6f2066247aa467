//! Chooses the next voter set, as a pure function of the present one and the members' states.
//!
//! With fixed voters, failures would add up until the majority is lost, although enough hosts run. So a running member replaces a
//! voter that stays absent, and returns the vote when that voter is back. A stopping voter first gives up its vote if the others
//! would have no majority without it. [`Roster::next`] tries its rules in a fixed order, and the first match is the next step. A
//! step adds or removes one voter at most, so that old and new majorities overlap, and the present voters decide it.
//! docs/development/protocol.md has the rules F1 to F8.

mod deputies;
mod forgetting;
mod growth;

use super::seats::{IntendedSize, Removal, Seat, Seats};
use super::voter_change::VoterChange;
use haclusterd_proto::NodeId;
use haclusterd_proto::cluster::Step;
use std::cmp::Reverse;

/// How fit a member is to vote, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Presence {
    /// It has left the cluster for good.
    Left,
    /// It has been absent for long enough to be replaced.
    Gone,
    Absent,
    /// It still votes, but its daemon is about to end.
    Stopping,
    /// It runs, but cannot get a vote: it acts by another voter set, only other nodes reach it, or two hosts have its key.
    Unfit,
    /// It is one voter set ahead or behind, as for a moment after each step.
    Changing,
    /// Its grants would not count yet (V0, H7).
    Starting,
    /// It could vote, but has lost its vote too often lately.
    Flapping,
    Steady,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Member {
    pub node: NodeId,
    pub presence: Presence,
    pub is_witness: bool,
    /// It has run for long enough that a majority may depend on it.
    pub is_proven: bool,
    /// It can store the cluster document. Otherwise, it grants VIPs, but helps with no change of the voters.
    pub stores: bool,
}

impl Member {
    /// A member without any problem.
    pub(crate) fn steady(node: NodeId, is_witness: bool) -> Member {
        Member { node, presence: Presence::Steady, is_witness, is_proven: true, stores: true }
    }

    /// Whether it would take part in a decision now.
    fn decides(&self) -> bool {
        self.presence >= Presence::Stopping && self.stores
    }
}

/// All that the policy reads besides the [`Seats`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Roster {
    /// All members, including this node, ordered by ID.
    pub members: Vec<Member>,
    /// The members in the order in which they joined.
    pub joined: Vec<NodeId>,
    /// The witnesses that have joined lately.
    pub new_witnesses: Vec<NodeId>,
    pub voters_max: usize,
    /// `on_minority = "release"`.
    pub is_always_strict: bool,
    /// `pair_fallback = true`.
    pub falls_back: bool,
    /// `yield_votes = false`.
    pub never_yields: bool,
    /// `forget_after` is set.
    pub forgets: bool,
    /// The members that have been absent for that long.
    pub overdue: Vec<NodeId>,
    /// The other one of two voters sends no adverts, but answers for a VIP, or this node misses the gateway.
    pub other_may_serve: bool,
}

/// What must happen before the stopping voters may end.
#[derive(Debug)]
pub(crate) struct Yield {
    /// Number of voter sets that must be decided.
    pub steps: u32,
    /// The first of them. `None`: it waits for a member that has just started.
    pub next: Option<Seats>,
}

impl Roster {
    /// The next voter set that needs neither an operator nor a stopping daemon. `None`: the voters stay.
    pub(crate) fn next(&self, seats: &Seats) -> Option<Seats> {
        if self.voters(seats).any(|voter| voter.presence == Presence::Stopping) {
            return None;
        }
        self.forget_succeeded(seats)
            .or_else(|| self.note_size(seats))
            .or_else(|| self.seat_witness(seats))
            .or_else(|| self.grow(seats))
            .or_else(|| self.drop_departed(seats))
            .or_else(|| self.give_back(seats))
            .or_else(|| self.forget_overdue(seats))
            .or_else(|| self.change_promise(seats))
            .or_else(|| self.with_absent_third(seats))
    }

    /// F6: whether two voters do without a majority until a third host returns.
    pub(crate) fn has_fallen_back(&self, seats: &Seats) -> bool {
        self.falls_back && seats.is_guarded_pair() && self.is_pair_passing(seats)
    }

    /// Removes a voter that has left (S7), or one that is gone and is replaced next (F1) or not waited for (F6).
    fn drop_departed(&self, seats: &Seats) -> Option<Seats> {
        let worst = self.voters(seats).min_by_key(|voter| voter.presence)?;
        let is_replaced = self.target(seats) > 2
            && self.reserves(seats).any(|reserve| reserve.presence == Presence::Steady);
        let is_given_up = self.falls_back
            && self
                .others(seats)
                .all(|other| other.presence == Presence::Gone || other.presence >= Presence::Starting);
        let goes = match worst.presence {
            Presence::Left => self.voters(seats).any(|voter| voter.presence != Presence::Left),
            Presence::Gone => seats.voters().len() > 2 && (is_replaced || is_given_up),
            _ => false,
        };
        let next = goes.then(|| self.without_absent(seats, worst))?;
        if next.is_guarded_pair() || self.has_running(&next, next.quorum()) {
            return Some(next);
        }
        // The rest could decide nothing without the voter that leaves, so an absent one goes first.
        let absent =
            self.voters(seats).find(|voter| matches!(voter.presence, Presence::Gone | Presence::Absent));
        Some(absent.map_or(next, |absent| self.without_absent(seats, absent)))
    }

    /// Lets two voters begin or cease to need each other.
    fn change_promise(&self, seats: &Seats) -> Option<Seats> {
        if seats.voters().len() != 2 {
            return None;
        }

        let is_passing = self.is_pair_passing(seats);
        let awaits_third = if self.falls_back {
            seats.is_strict && self.others(seats).any(|other| other.presence != Presence::Gone)
        } else {
            seats.is_strict || seats.is_fallback || seats.is_group()
        };

        let mut next = seats.successor();
        next.is_strict = self.is_always_strict || (is_passing && awaits_third);
        next.is_fallback = is_passing && !next.is_strict;
        (next.is_strict != seats.is_strict).then_some(next)
    }

    /// F3: gives a strict pair a third voter that is away. A majority is still two, but then any two will do.
    fn with_absent_third(&self, seats: &Seats) -> Option<Seats> {
        if seats.voters().len() != 2 || !seats.is_strict || self.target(seats) < 3 {
            return None;
        }
        let third = self.others(seats).max_by_key(|member| {
            (member.presence > Presence::Stopping, claim(member, seats), member.presence)
        })?;
        (third.presence <= Presence::Stopping).then(|| self.with_vote(seats, third.node))
    }

    /// F2: the way to voters that have a majority without the stopping ones. `None`: none is needed, or there is none.
    pub(crate) fn yield_plan(&self, seats: &Seats) -> Option<Yield> {
        // F6: one of the pair serves and decides alone.
        let is_last_of_pair =
            self.has_fallen_back(seats) && !self.has_running(seats, 1) && !self.other_may_serve;
        if !is_last_of_pair && (seats.is_guarded_pair() || !self.can_decide(seats)) {
            return None;
        }

        let staying = self.voters(seats).filter(|voter| voter.presence > Presence::Stopping && voter.stores);
        // A witness alone serves nothing, and as the only voter, it would have to be there at the next start.
        let helps = !self.never_yields
            && staying
                .chain(self.heirs(seats))
                .any(|heir| !heir.is_witness || (seats.voters().len() < 3 && !is_last_of_pair));
        if !helps {
            // The member that would get the vote may have begun to stop after the first step.
            return Some(Yield { steps: 1, next: Some(self.with_absent_third(seats)?) });
        }
        let mut way = std::iter::successors(self.yield_step(seats), |seats| self.yield_step(seats));
        let next = way.next()?;
        let is_ready = self
            .voters(&next)
            .all(|voter| !matches!(voter.presence, Presence::Starting | Presence::Changing));
        Some(Yield { steps: way.fold(1, |steps, _| steps + 1), next: is_ready.then_some(next) })
    }

    fn yield_step(&self, seats: &Seats) -> Option<Seats> {
        if self.has_running(seats, seats.quorum()) {
            return None;
        }
        // Of several stopping voters, the one with the lowest ID proposes the steps, so it goes last.
        let worst =
            self.voters(seats).min_by_key(|voter| (voter.decides(), voter.presence, Reverse(voter.node)))?;
        let heir = Roster::by_fitness(self.heirs(seats), seats).first().map(|heir| heir.node);

        let mut next = match seats.voters().len() {
            1 => self.with_vote(seats, heir?),
            2 if !seats.is_strict => self.with_vote(seats, heir?),
            _ => self.without_absent(seats, worst),
        };
        if seats.is_guarded_pair() {
            next.step = Step::Commit;
        }
        next.is_strict = true;
        Some(next)
    }

    /// The seats after an operator's change (F5).
    pub(crate) fn with_change(&self, seats: &Seats, change: &VoterChange) -> Seats {
        let mut next = seats.successor();
        for voter in self.voters(seats).filter(|voter| change.takes_vote_of(voter.node)) {
            next = self.without_absent(&next, voter);
        }

        match change {
            VoterChange::Add { node, witness } => {
                if !seats.votes(*node) {
                    next.give_vote(*node, None);
                }
                next.set_witness(*node, *witness);
                self.name(seats, *node, &mut next);
            }
            VoterChange::Remove(node) => next.exclude(*node),
            VoterChange::Expel(node) => {
                next.vacate(*node);
                next.remove(*node, Removal::ByOperator);
            }
            VoterChange::Automatic => next.drop_choices(),
            VoterChange::Expect(members) => next.expect(*members),
            VoterChange::Recover(keep) => {
                next.set_voters(keep);
                next.step = Step::Recover;
            }
        }
        self.completed(seats, next)
    }

    /// The seats without a voter that is away or about to be. A usual voter is owed its vote.
    fn without_absent(&self, seats: &Seats, voter: &Member) -> Seats {
        let mut next = self.without_vote(seats, voter.node);
        if voter.presence == Presence::Left {
            next.vacate(voter.node);
        } else {
            next.set_owed(voter.node, self.usual(seats).contains(&voter.node));
        }

        let mut next = self.completed(seats, next);
        // A voter that is only absent may still grant VIPs, so the others must go on with a majority.
        next.is_strict |= voter.presence != Presence::Left;
        next
    }

    /// The seats with one more voter. A usual voter is senior to all deputies.
    fn with_vote(&self, seats: &Seats, node: NodeId) -> Seats {
        let first_deputy = self.deputies(seats).first().map(|deputy| deputy.node);

        let mut next = seats.successor();
        next.give_vote(node, first_deputy.filter(|_| seats.seat(node) == Seat::Owed));
        self.completed(seats, next)
    }

    fn without_vote(&self, seats: &Seats, node: NodeId) -> Seats {
        let mut next = seats.successor();
        next.take_vote(node);
        self.completed(seats, next)
    }

    /// Adds to `next` what follows from its voters.
    fn completed(&self, seats: &Seats, mut next: Seats) -> Seats {
        let is_reduced = next.voters().len() < 3 && next.step != Step::Recover;
        let was_single_by_choice = seats.voters().len() == 1 && seats.is_chosen_as_a_whole();
        let had_majority = seats.is_strict || seats.voters().len() > 2 || was_single_by_choice;
        next.is_strict = self.is_always_strict || (is_reduced && had_majority && self.is_pair_passing(&next));

        // No deputy is left, so all voters have their own votes.
        if next.voters().len() <= self.target(&next) {
            for voter in next.voters().to_vec() {
                next.set_owed(voter, false);
            }
        }

        next.is_fallback &= next.voters() == seats.voters();

        // F8: also two voters that have never had a majority.
        if next.is_group() && next.voters().len() == 2 && !next.is_fallback {
            next.is_strict |= self.is_pair_passing(&next);
        }
        next
    }

    /// Whether two voters would only be a step on the way to another number.
    fn is_pair_passing(&self, seats: &Seats) -> bool {
        let mut members = self.eligible(seats).count();
        // F7, F8: a third member is awaited.
        if members == 2 && (seats.intended_size == Some(IntendedSize::Larger) || seats.is_group()) {
            members += 1;
        }
        members > 1 && self.target(seats).min(members) != 2
    }

    /// The number of voters that the cluster should have.
    fn target(&self, seats: &Seats) -> usize {
        self.voters_max.max(self.eligible(seats).filter(|member| seats.is_named(member.node)).count())
    }

    /// Whether at least `needed` voters run and go on running.
    fn has_running(&self, seats: &Seats, needed: usize) -> bool {
        self.voters(seats).filter(|voter| voter.presence > Presence::Stopping).count() >= needed
    }

    /// Whether these voters could decide the next voter set.
    fn can_decide(&self, seats: &Seats) -> bool {
        self.voters(seats).filter(|voter| voter.decides()).count() >= seats.quorum()
    }

    pub(crate) fn member(&self, node: NodeId) -> Option<&Member> {
        self.members.iter().find(|member| member.node == node)
    }

    pub(crate) fn voters(&self, seats: &Seats) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| seats.votes(member.node))
    }

    /// The members that may vote while they run.
    fn eligible(&self, seats: &Seats) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.presence != Presence::Left && seats.may_vote(member.node))
    }

    /// Those of them that have no vote.
    fn others(&self, seats: &Seats) -> impl Iterator<Item = &Member> {
        self.eligible(seats).filter(|member| !seats.votes(member.node))
    }

    /// The members that could get a vote now.
    fn reserves(&self, seats: &Seats) -> impl Iterator<Item = &Member> {
        self.others(seats).filter(|member| member.presence >= Presence::Starting)
    }

    /// The members that could get the vote of a stopping voter, now or in a moment.
    fn heirs(&self, seats: &Seats) -> impl Iterator<Item = &Member> {
        self.others(seats).filter(|member| member.presence >= Presence::Changing && member.stores)
    }

    /// These members, the best voter first.
    fn by_fitness<'a>(members: impl Iterator<Item = &'a Member>, seats: &Seats) -> Vec<&'a Member> {
        let mut members: Vec<&Member> = members.collect();
        members.sort_by_key(|member| Reverse((member.stores, member.presence, claim(member, seats))));
        members
    }
}

/// A member's right to a vote, the weakest first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Claim {
    None,
    Witness,
    Usual,
}

fn claim(member: &Member, seats: &Seats) -> Claim {
    if seats.seat(member.node) == Seat::Owed || seats.is_named(member.node) {
        return Claim::Usual;
    }
    if member.is_witness { Claim::Witness } else { Claim::None }
}

#[cfg(test)]
mod tests;
