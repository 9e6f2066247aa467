//! F4: the *usual voters*, which only change with the members or by a command, and the *deputies* that stand in for them.
//!
//! A usual voter that loses its vote has [`Mark::Owed`] until its deputy is gone. Deputies need no mark: they come last in the
//! list of voters, as they do with 0.2.0.

use super::{Presence, Roster, plain};
use crate::election::marks::Mark;
use haclusterd_proto::NodeId;
use haclusterd_proto::cluster::{MAX_VOTERS, VoterSet};

/// A voter that only stands in for another member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deputy {
    pub node: NodeId,
    pub stands_for: NodeId,
}

impl Roster {
    /// The deputies, in the order of the voters.
    pub fn deputies(&self, set: &VoterSet) -> Vec<Deputy> {
        let owed = self.owed(set);
        let mut voters = self.staying(set);
        voters.retain(|voter| !owed.contains(voter));
        let count = (voters.len() + owed.len()).saturating_sub(self.target(set)).min(owed.len());

        voters.retain(|voter| !Mark::Named.is_on(*voter, set));
        let last = voters.split_off(voters.len().saturating_sub(count));
        last.into_iter().zip(owed).map(|(node, stands_for)| Deputy { node, stands_for }).collect()
    }

    /// The usual voters, whether they vote now or not.
    pub fn usual(&self, set: &VoterSet) -> Vec<NodeId> {
        let deputies = self.deputies(set);
        let mut usual = self.staying(set);
        usual.retain(|voter| deputies.iter().all(|deputy| deputy.node != *voter));
        usual.extend(self.owed(set).into_iter().filter(|node| !set.contains(*node)));
        usual
    }

    /// The witnesses that will get no vote, although no operator has taken it.
    pub fn idle_witnesses(&self, set: &VoterSet) -> Vec<NodeId> {
        let usual = self.usual(set);
        if usual.len() < self.target(set) {
            return Vec::new();
        }

        let witnesses =
            self.others(set).filter(|member| member.is_witness || self.new_witnesses.contains(&member.node));
        witnesses.map(|member| member.node).filter(|node| !usual.contains(node)).collect()
    }

    /// The usual voter whose vote a new witness takes. `None`: a vote is free, or none may be taken.
    pub fn displaced_by_witness(&self, set: &VoterSet) -> Option<NodeId> {
        let mut usual = self.usual(set);
        if usual.len() < self.target(set).max(3) {
            return None;
        }

        usual.retain(|node| {
            let is_witness =
                self.member(*node).is_some_and(|it| it.is_witness) || self.new_witnesses.contains(node);
            !is_witness && !Mark::Named.is_on(*node, set)
        });
        usual.into_iter().max_by_key(|node| self.joined.iter().position(|joined| joined == node))
    }

    /// Makes a new witness a usual voter. The voter that it displaces is its deputy until it runs.
    pub(super) fn seat_witness(&self, set: &VoterSet) -> Option<VoterSet> {
        if self.new_witnesses.is_empty() || set.voters.len() < 3 {
            return None;
        }
        let witness = self.idle_witnesses(set).into_iter().find(|node| self.new_witnesses.contains(node))?;
        let displaced = self.displaced_by_witness(set)?;

        let mut next = plain(set);
        next.voters.sort_by_key(|voter| *voter == displaced);
        Mark::Owed.put(displaced, false, &mut next);
        Mark::Owed.put(witness, true, &mut next);
        Some(next)
    }

    /// A deputy that is no longer needed, because its usual voter votes again.
    pub fn relieved_deputy(&self, set: &VoterSet) -> Option<Deputy> {
        if set.voters.len() <= self.target(set) {
            return None;
        }
        self.deputies(set).into_iter().find(|deputy| set.contains(deputy.stands_for))
    }

    /// A usual voter that has returned gets a vote, and then its deputy loses one.
    pub(super) fn give_back(&self, set: &VoterSet) -> Option<VoterSet> {
        let deputies = self.deputies(set);
        let is_safe = |next: &VoterSet| !next.is_guarded_pair() && self.can_decide(next);

        if let Some(deputy) = self.relieved_deputy(set) {
            let mut next = self.with_vote(set, deputy.node, false);
            Mark::Owed.put(deputy.stands_for, false, &mut next);
            return Some(next).filter(is_safe);
        }

        if set.is_guarded_pair() || !self.has_running(set, set.voters.len()) {
            return None;
        }
        deputies.iter().find_map(|deputy| {
            let returned = self.spares(set).find(|spare| spare.node == deputy.stands_for)?;
            let is_ready =
                returned.presence == Presence::Steady && (set.voters.len() > 1 || returned.is_proven);
            let next = match set.voters.len() {
                // The next step would prefer the deputy to a member that cannot store.
                MAX_VOTERS if !returned.stores => return None,
                MAX_VOTERS => self.with_vote(set, deputy.node, false),
                _ => self.with_vote(set, returned.node, true),
            };
            (is_ready && is_safe(&next)).then_some(next)
        })
    }

    /// Where a new voter goes in the list of voters.
    pub(super) fn place_for(&self, node: NodeId, set: &VoterSet) -> usize {
        let first_deputy = self.deputies(set).first().map(|deputy| deputy.node);
        let place = set.voters.iter().position(|voter| Some(*voter) == first_deputy);
        place.filter(|_| Mark::Owed.is_on(node, set)).unwrap_or(set.voters.len())
    }

    /// Sets the marks of `next` for `voter add`. A deputy takes the place of an unnamed voter for good.
    pub(super) fn name(&self, set: &VoterSet, node: NodeId, next: &mut VoterSet) {
        let mut usual = self.usual(set);
        if let Some(deputy) = self.deputies(set).iter().find(|deputy| deputy.node == node)
            && !Mark::Named.is_on(deputy.stands_for, set)
        {
            usual.retain(|voter| *voter != deputy.stands_for);
            Mark::Owed.put(deputy.stands_for, false, next);
        }

        // The number of voters only stays above `voters_max` if all are named.
        if !usual.contains(&node) && usual.len() >= self.target(set) {
            usual.iter().for_each(|voter| Mark::Named.put(*voter, true, next));
        }
        Mark::Named.put(node, true, next);
        Mark::Owed.put(node, Mark::Owed.is_on(node, set), next);
    }

    /// The members that are owed a vote, in the order in which they lost it.
    fn owed(&self, set: &VoterSet) -> Vec<NodeId> {
        let mut owed: Vec<NodeId> = self
            .eligible(set)
            .map(|member| member.node)
            .filter(|node| Mark::Owed.is_on(*node, set))
            .collect();
        owed.sort_by_key(|node| Mark::Owed.position(*node, set));
        owed
    }

    /// The voters that have not left, in their order.
    fn staying(&self, set: &VoterSet) -> Vec<NodeId> {
        let has_left =
            |node: &NodeId| self.member(*node).is_some_and(|member| member.presence == Presence::Left);
        set.voters.iter().copied().filter(|node| !has_left(node)).collect()
    }
}
