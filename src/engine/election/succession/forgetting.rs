//! F7: with `forget_after`, members that stay away are removed, and the cluster keeps the promise of its intended size.

use super::{Member, Presence, Roster, plain};
use crate::election::marks::{self, Mark, WHOLE_CLUSTER};
use haclusterd_proto::cluster::VoterSet;

/// Whether the cluster is meant to be a pair. `None`: it has no intended size.
pub(crate) fn is_meant_as_pair(set: &VoterSet) -> Option<bool> {
    let is_pair = Mark::Pair.is_on(WHOLE_CLUSTER, set);
    (is_pair || Mark::Majority.is_on(WHOLE_CLUSTER, set)).then_some(is_pair)
}

/// Sets what [`is_meant_as_pair`] returns.
pub(crate) fn mean_as_pair(is_pair: Option<bool>, set: &mut VoterSet) {
    Mark::Pair.put(WHOLE_CLUSTER, is_pair == Some(true), set);
    Mark::Majority.put(WHOLE_CLUSTER, is_pair == Some(false), set);
}

impl Roster {
    /// Stores the intended size when the key is set, and drops it with the key. A witness ends a pair.
    pub(super) fn note_size(&self, set: &VoterSet) -> Option<VoterSet> {
        let noted = is_meant_as_pair(set);
        let is_pair_now =
            self.eligible(set).count() == 2 || (set.is_guarded_pair() && !self.has_fallen_back(set));
        let has_witness = self.voters(set).any(|voter| voter.is_witness);
        let size = self.forgets.then(|| noted.unwrap_or(is_pair_now) && !has_witness);

        let mut next = plain(set);
        mean_as_pair(size, &mut next);
        (size != noted).then_some(next)
    }

    /// The lost one of two voters without a majority, once a successor runs. Without that condition, both sides of a split
    /// would remove each other.
    pub fn succeeded_voter(&self, set: &VoterSet) -> Option<&Member> {
        if !self.forgets || !set.is_guarded_pair() || self.has_fallen_back(set) || self.other_may_serve {
            return None;
        }

        self.spares(set).find(|spare| !spare.is_witness)?;
        self.voters(set).find(|voter| voter.presence == Presence::Gone)
    }

    /// Replaces the lost one of a pair. The successor gets its vote in the next step.
    pub(super) fn forget_succeeded(&self, set: &VoterSet) -> Option<VoterSet> {
        Some(self.without_member(set, self.succeeded_voter(set)?))
    }

    /// Removes a member that has been absent for `forget_after`.
    pub(super) fn forget_overdue(&self, set: &VoterSet) -> Option<VoterSet> {
        let running = self.members.iter().filter(|member| member.presence > Presence::Stopping).count();
        if running < 2 || !self.has_running(set, set.quorum()) {
            return None;
        }

        let lost = self
            .members
            .iter()
            .find(|it| self.overdue.contains(&it.node) && !set.removed.contains(&it.node))?;
        let mut next = self.without_member(set, lost);
        // A voter that is only cut off may still grant VIPs, so the next version needs a majority.
        next.strict |= set.contains(lost.node) && next.voters.len() == 2;
        Some(next)
    }

    fn without_member(&self, set: &VoterSet, lost: &Member) -> VoterSet {
        let mut next = self.with_vote(set, lost.node, false);
        Mark::LASTING.iter().for_each(|mark| mark.put(lost.node, false, &mut next));
        next.chosen = marks::has_choices(&next);

        Mark::Forgotten.put(lost.node, true, &mut next);
        marks::add_removed(&mut next, lost.node);
        next
    }
}
