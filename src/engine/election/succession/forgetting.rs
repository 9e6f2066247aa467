//! F7: with `forget_after`, members that stay away are removed, and the cluster keeps the promise of its intended size.

use super::{Member, Presence, Roster};
use crate::election::seats::{IntendedSize, Removal, Seat, Seats};

impl Roster {
    /// Stores the intended size when the key is set, and drops it with the key. A witness ends a pair.
    pub(super) fn note_size(&self, seats: &Seats) -> Option<Seats> {
        let is_pair_now =
            self.eligible(seats).count() == 2 || (seats.is_guarded_pair() && !self.has_fallen_back(seats));
        let has_witness = self.voters(seats).any(|voter| voter.is_witness);

        let mut next = seats.successor();
        next.intended_size = match seats.intended_size {
            _ if !self.forgets => None,
            _ if has_witness => Some(IntendedSize::Larger),
            Some(noted) => Some(noted),
            None if is_pair_now && !seats.is_group() => Some(IntendedSize::Pair),
            None => Some(IntendedSize::Larger),
        };
        (next.intended_size != seats.intended_size).then_some(next)
    }

    /// The lost one of two voters without a majority, once a successor runs. Without that condition, both sides of a split
    /// would remove each other.
    pub(crate) fn succeeded_voter(&self, seats: &Seats) -> Option<&Member> {
        if !self.forgets || !seats.is_guarded_pair() || self.has_fallen_back(seats) || self.other_may_serve {
            return None;
        }

        self.reserves(seats).find(|reserve| !reserve.is_witness)?;
        self.voters(seats).find(|voter| voter.presence == Presence::Gone)
    }

    /// Replaces the lost one of a pair. The successor gets its vote in the next step.
    pub(super) fn forget_succeeded(&self, seats: &Seats) -> Option<Seats> {
        Some(self.without_member(seats, self.succeeded_voter(seats)?))
    }

    /// Removes a member that has been absent for `forget_after`.
    pub(super) fn forget_overdue(&self, seats: &Seats) -> Option<Seats> {
        let running = self.members.iter().filter(|member| member.presence > Presence::Stopping).count();
        if running < 2 || !self.has_running(seats, seats.quorum()) {
            return None;
        }

        let lost = self
            .members
            .iter()
            .find(|it| self.overdue.contains(&it.node) && !matches!(seats.seat(it.node), Seat::Removed(_)))?;
        let mut next = self.without_member(seats, lost);
        // A voter that is only cut off may still grant VIPs, so the next version needs a majority.
        next.is_strict |= seats.votes(lost.node) && next.voters().len() == 2;
        Some(next)
    }

    fn without_member(&self, seats: &Seats, lost: &Member) -> Seats {
        let mut next = self.without_vote(seats, lost.node);
        next.vacate(lost.node);
        next.remove(lost.node, Removal::Forgotten);
        next
    }
}
