//! The changes of the voter set that an operator can request.

use super::seats::Seats;
use haclusterd_proto::NodeId;
use haclusterd_proto::cluster::VoterSet;
use serde::Serialize;

/// A change of the voter set that an operator requests. There is one at a time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub enum VoterChange {
    /// The node becomes a voter.
    Add {
        /// The new voter.
        node: NodeId,
        /// It never owns a VIP.
        witness: bool,
    },
    /// The node is no longer a voter, but stays a member.
    Remove(NodeId),
    /// The node is removed from the cluster.
    Expel(NodeId),
    /// The voters are chosen automatically again.
    Automatic,
    /// Only these nodes vote from now on. An operator vouches that the other voters are powered off.
    Recover(Vec<NodeId>),
    /// The cluster should have this number of members.
    Expect(u8),
}

impl VoterChange {
    /// Whether this node loses its vote, if it has one.
    pub(super) fn takes_vote_of(&self, voter: NodeId) -> bool {
        match self {
            VoterChange::Remove(node) | VoterChange::Expel(node) => *node == voter,
            VoterChange::Recover(keep) => !keep.contains(&voter),
            VoterChange::Add { .. } | VoterChange::Automatic | VoterChange::Expect(_) => false,
        }
    }

    /// Whether `set` has this change.
    pub(super) fn is_made_in(&self, set: &VoterSet) -> bool {
        match self {
            VoterChange::Add { node, witness } => {
                set.chosen && set.contains(*node) && set.witnesses.contains(node) == *witness
            }
            VoterChange::Remove(node) => !set.contains(*node),
            VoterChange::Expel(node) => set.removed.contains(node),
            VoterChange::Automatic => !set.chosen,
            VoterChange::Expect(members) => Seats::decode(set).expected_members == Some(*members),
            VoterChange::Recover(keep) => set.voters == *keep,
        }
    }
}
