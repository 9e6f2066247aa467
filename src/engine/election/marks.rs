//! What a voter set says about single members besides their vote.
//!
//! Its format has no field for that, and earlier releases must still read it. So a mark is an entry in the list of removed
//! nodes, with an ID that no node has: a prefix, the kind of the mark, and the beginning of the member's ID. Those releases keep
//! the entry, and it has no effect there.

use haclusterd_proto::NodeId;
use haclusterd_proto::cluster::{MAX_REMOVED, VoterSet};

const PREFIX: &[u8; 5] = b"\0mark";
/// Has the marks that concern no single member.
pub(crate) const WHOLE_CLUSTER: NodeId = NodeId([0; 16]);

/// The numbers are a part of the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mark {
    /// An operator has made the member a voter.
    Named = 1,
    /// An operator has taken its vote.
    Excluded = 2,
    /// An operator has made it a witness, but it has no vote now. `VoterSet::witnesses` may only list voters.
    Witness = 3,
    /// It is a usual voter that has no vote, or whose deputy still has one.
    Owed = 4,
    /// It is one of two voters that only do without a majority because of `pair_fallback`.
    FellBack = 5,
    /// No operator has removed it, so it may join again.
    Forgotten = 6,
    /// On [`WHOLE_CLUSTER`]: it is meant to have two members.
    Pair = 7,
    /// On [`WHOLE_CLUSTER`]: it keeps its majority while it has too few members.
    Majority = 8,
}

impl Mark {
    /// The marks that follow a member from one voter set to the next.
    pub const LASTING: [Mark; 4] = [Mark::Named, Mark::Excluded, Mark::Witness, Mark::Owed];

    pub fn is_on(self, node: NodeId, set: &VoterSet) -> bool {
        match self {
            // `voter auto` of an earlier release leaves the marks.
            Mark::Named | Mark::Excluded if !set.chosen => false,
            // There, a choice concerns all voters.
            Mark::Named if !has_choices(set) => set.contains(node),
            Mark::Excluded | Mark::Witness if set.contains(node) => false,
            _ => set.removed.contains(&self.entry(node)),
        }
    }

    pub fn put(self, node: NodeId, is_on: bool, set: &mut VoterSet) {
        set.removed.retain(|entry| *entry != self.entry(node));
        if is_on {
            add_removed(set, self.entry(node));
        }
    }

    /// Greater for a mark that was put later. `None`: the node does not have it.
    pub fn position(self, node: NodeId, set: &VoterSet) -> Option<usize> {
        set.removed.iter().position(|entry| *entry == self.entry(node))
    }

    fn entry(self, node: NodeId) -> NodeId {
        let mut id = [self as u8; 16];
        id[..5].copy_from_slice(PREFIX);
        id[6..].copy_from_slice(&node.0[..10]);
        NodeId(id)
    }
}

pub(crate) fn is_mark(entry: NodeId) -> bool {
    entry.0.starts_with(PREFIX)
}

/// Whether any member is named or excluded.
pub(crate) fn has_choices(set: &VoterSet) -> bool {
    set.removed.iter().copied().any(is_choice)
}

pub(crate) fn is_choice(entry: NodeId) -> bool {
    is_mark(entry) && entry.0[5] <= Mark::Excluded as u8
}

/// Adds a node or a mark. If the list is full, it forgets the node that was removed first.
pub(crate) fn add_removed(set: &mut VoterSet, new: NodeId) {
    set.removed.retain(|entry| *entry != new);
    if set.removed.len() >= MAX_REMOVED {
        let first = set.removed.remove(set.removed.iter().position(|entry| !is_mark(*entry)).unwrap_or(0));
        Mark::Forgotten.put(first, false, set);
    }
    set.removed.push(new);
}
