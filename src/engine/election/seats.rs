//! What a voter set says about each member: whether it votes, whether it is owed a vote, and what an operator has chosen.
//!
//! The voter policy only reads and changes [`Seats`]. How they fit into a [`VoterSet`](haclusterd_proto::cluster::VoterSet)
//! is known to [`Seats::decode`] and [`Seats::encode`] alone.

mod format;

use format::ShortId;
use haclusterd_proto::NodeId;
use haclusterd_proto::cluster::Step;
use std::collections::{BTreeMap, BTreeSet};

/// A member's part in the vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Seat {
    Voter,
    /// A usual voter that has its vote back, while its deputy still votes too.
    Returned,
    /// A usual voter that has lost its vote.
    Owed,
    /// It has no vote, but gets one if there are too few voters.
    Reserve,
    /// An operator has taken its vote (F5).
    Excluded,
    /// It is no longer a member (S6).
    Removed(Removal),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Removal {
    ByOperator,
    /// It was absent for too long (F7), and may join again.
    Forgotten,
}

/// The number of members that a cluster with `forget_after` is meant to have (F7).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IntendedSize {
    Pair,
    /// It keeps its majority while it has too few members.
    Larger,
}

/// An operator's last command about a member's vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Choice {
    Named,
    Excluded,
}

/// The seats of all members under one voter set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Seats {
    /// By seniority: if there are too many voters, the last ones are the deputies.
    voters: Vec<NodeId>,
    /// The members that are [`Seat::Owed`] or [`Seat::Returned`], in the order in which they lost their votes.
    owed: Vec<ShortId>,
    choices: BTreeMap<ShortId, Choice>,
    /// An operator has named all voters at once, with a release that could not name single ones.
    is_chosen_as_a_whole: bool,
    /// The members that an operator has made witnesses.
    witnesses: BTreeSet<ShortId>,
    /// The earliest removal comes first.
    removed: Vec<(NodeId, Removal)>,
    pub intended_size: Option<IntendedSize>,
    /// The number of `--create-with` or `voter expect`.
    pub expected_members: Option<u8>,
    /// Two voters need a majority, which is both.
    pub is_strict: bool,
    /// Two voters only do without a majority because of `pair_fallback` (F6).
    pub is_fallback: bool,
    pub step: Step,
}

impl Seats {
    pub(crate) fn seat(&self, node: NodeId) -> Seat {
        let id = ShortId::of(node);
        let is_owed = self.owed.contains(&id);
        if self.votes(node) {
            return if is_owed { Seat::Returned } else { Seat::Voter };
        }

        if let Some((_, removal)) = self.removed.iter().find(|(removed, _)| *removed == node) {
            Seat::Removed(*removal)
        } else if self.choices.get(&id) == Some(&Choice::Excluded) {
            Seat::Excluded
        } else if is_owed {
            Seat::Owed
        } else {
            Seat::Reserve
        }
    }

    /// The voters, the most senior one first.
    pub(crate) fn voters(&self) -> &[NodeId] {
        &self.voters
    }

    pub(crate) fn votes(&self, node: NodeId) -> bool {
        self.voters.contains(&node)
    }

    /// Whether the node has a vote, or may get one.
    pub(crate) fn may_vote(&self, node: NodeId) -> bool {
        !matches!(self.seat(node), Seat::Excluded | Seat::Removed(_))
    }

    /// Number of voters that are a majority.
    pub(crate) fn quorum(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// Whether there are two voters that need no majority.
    pub(crate) fn is_guarded_pair(&self) -> bool {
        self.voters.len() == 2 && !self.is_strict
    }

    /// Whether three or more members are expected, so that two voters keep their majority (F8).
    pub(crate) fn is_group(&self) -> bool {
        self.expected_members >= Some(3)
    }

    /// Lower for a member that has lost its vote earlier. `None`: it is neither [`Seat::Owed`] nor [`Seat::Returned`].
    pub(crate) fn owed_turn(&self, node: NodeId) -> Option<usize> {
        self.owed.iter().position(|id| *id == ShortId::of(node))
    }

    /// Whether an operator has made the member a voter.
    pub(crate) fn is_named(&self, node: NodeId) -> bool {
        self.choices.get(&ShortId::of(node)) == Some(&Choice::Named)
    }

    /// Whether an operator has chosen the voters with a release that could not name single ones.
    pub(crate) fn is_chosen_as_a_whole(&self) -> bool {
        self.is_chosen_as_a_whole
    }

    /// Whether an operator has made the member a witness. It stays one without a vote.
    pub(crate) fn is_witness(&self, node: NodeId) -> bool {
        self.witnesses.contains(&ShortId::of(node))
    }

    pub(crate) fn removed(&self) -> impl Iterator<Item = NodeId> {
        self.removed.iter().map(|(node, _)| *node)
    }

    // Changes.

    /// The base of the next version.
    pub(crate) fn successor(&self) -> Seats {
        Seats { step: Step::Plain, is_chosen_as_a_whole: false, ..self.clone() }
    }

    /// The new voter is the least senior one, or comes just before `junior`.
    pub(crate) fn give_vote(&mut self, node: NodeId, junior: Option<NodeId>) {
        self.take_vote(node);
        let place = self.voters.iter().position(|voter| Some(*voter) == junior);
        self.voters.insert(place.unwrap_or(self.voters.len()), node);
    }

    pub(crate) fn take_vote(&mut self, node: NodeId) {
        self.voters.retain(|voter| *voter != node);
    }

    /// Only these nodes vote, the most senior one first.
    pub(crate) fn set_voters(&mut self, voters: &[NodeId]) {
        self.voters = voters.to_vec();
    }

    /// A member that is owed its vote comes after all others that are.
    pub(crate) fn set_owed(&mut self, node: NodeId, is_owed: bool) {
        let id = ShortId::of(node);
        self.owed.retain(|other| *other != id);
        if is_owed {
            self.owed.push(id);
        }
    }

    pub(crate) fn set_witness(&mut self, node: NodeId, is_witness: bool) {
        if is_witness {
            self.witnesses.insert(ShortId::of(node));
        } else {
            self.witnesses.remove(&ShortId::of(node));
        }
    }

    pub(crate) fn name(&mut self, node: NodeId) {
        self.choices.insert(ShortId::of(node), Choice::Named);
    }

    pub(crate) fn exclude(&mut self, node: NodeId) {
        self.vacate(node);
        self.choices.insert(ShortId::of(node), Choice::Excluded);
    }

    /// Also decides whether a cluster with `forget_after` is meant as a pair.
    pub(crate) fn expect(&mut self, members: u8) {
        self.expected_members = Some(members);
        if self.intended_size.is_some() {
            self.intended_size = Some(if members == 2 { IntendedSize::Pair } else { IntendedSize::Larger });
        }
    }

    /// No member is named or excluded any longer.
    pub(crate) fn drop_choices(&mut self) {
        self.choices.clear();
    }

    /// Takes the member's vote, and all else that the seats say about it.
    pub(crate) fn vacate(&mut self, node: NodeId) {
        self.take_vote(node);
        self.set_owed(node, false);
        self.set_witness(node, false);
        self.choices.remove(&ShortId::of(node));
    }

    /// Removes a member from the cluster, unless it is removed already. An operator's choice of it stays until it is vacated.
    pub(crate) fn remove(&mut self, node: NodeId, removal: Removal) {
        if !matches!(self.seat(node), Seat::Removed(_)) {
            self.take_vote(node);
            self.set_witness(node, false);
            self.removed.push((node, removal));
        }
    }
}

#[cfg(test)]
mod tests;
