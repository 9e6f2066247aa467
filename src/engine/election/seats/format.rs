//! How [`Seats`] are stored in a voter set.
//!
//! Its format has no field for most of them, and cannot change, because it is signed and stored. So each such fact is a *mark*: an entry in
//! the list of removed nodes, with an ID that no node has. That ID is a prefix, the kind of the mark, and the beginning of the
//! member's ID. A release that does not know a mark keeps it without effect. Seniority is the order of the voters.

use super::{Choice, IntendedSize, Removal, Seats};
use haclusterd_proto::NodeId;
use haclusterd_proto::cluster::{MAX_REMOVED, VoterSet};
use std::collections::BTreeSet;

const PREFIX: &[u8; 5] = b"\0mark";

// The kinds of marks.
const NAMED: u8 = 1;
const EXCLUDED: u8 = 2;
/// A witness without a vote. `VoterSet::witnesses` may only list voters.
const WITNESS: u8 = 3;
const OWED: u8 = 4;
/// On the first of two voters.
const FALLBACK: u8 = 5;
const FORGOTTEN: u8 = 6;
/// On [`WHOLE_CLUSTER`].
const MEANT_AS_PAIR: u8 = 7;
/// On [`WHOLE_CLUSTER`].
const MEANT_LARGER: u8 = 8;
/// Has the number in place of each byte of a member's ID.
const EXPECTED_MEMBERS: u8 = 9;
const KNOWN_KINDS: std::ops::RangeInclusive<u8> = NAMED..=EXPECTED_MEMBERS;

/// Has the marks that concern no single member.
const WHOLE_CLUSTER: ShortId = ShortId([0; 10]);

/// As much of a member's ID as fits into a mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ShortId([u8; 10]);

impl ShortId {
    pub(crate) fn of(node: NodeId) -> ShortId {
        ShortId(std::array::from_fn(|at| node.0[at]))
    }
}

fn mark(kind: u8, member: ShortId) -> NodeId {
    let mut id = [kind; 16];
    id[..5].copy_from_slice(PREFIX);
    id[6..].copy_from_slice(&member.0);
    NodeId(id)
}

/// The kind of a mark, and its member. `None`: the entry is a removed node.
fn parse_mark(entry: NodeId) -> Option<(u8, ShortId)> {
    let (kind, member) = entry.0.strip_prefix(PREFIX)?.split_first()?;
    Some((*kind, ShortId(member.try_into().ok()?)))
}

fn kind_of(entry: NodeId) -> Option<u8> {
    parse_mark(entry).map(|(kind, _)| kind)
}

impl Seats {
    /// Ignores the marks that have lost their meaning, because an earlier release has changed the voters.
    pub(crate) fn decode(set: &VoterSet) -> Seats {
        let marks: Vec<(u8, ShortId)> = set.removed.iter().copied().filter_map(parse_mark).collect();
        let voters: Vec<ShortId> = set.voters.iter().copied().map(ShortId::of).collect();
        let mut seats = Seats {
            voters: set.voters.clone(),
            owed: Vec::new(),
            choices: Default::default(),
            is_chosen_as_a_whole: false,
            witnesses: set.witnesses.iter().copied().map(ShortId::of).collect(),
            removed: Vec::new(),
            intended_size: None,
            expected_members: None,
            is_strict: set.strict,
            is_fallback: false,
            step: set.step,
        };

        let mut forgotten = BTreeSet::new();
        for (kind, member) in marks {
            match kind {
                NAMED if set.chosen => _ = seats.choices.insert(member, Choice::Named),
                EXCLUDED if set.chosen => _ = seats.choices.insert(member, Choice::Excluded),
                WITNESS if !voters.contains(&member) => _ = seats.witnesses.insert(member),
                OWED => seats.owed.push(member),
                FALLBACK => seats.is_fallback |= voters.first() == Some(&member),
                FORGOTTEN => _ = forgotten.insert(member),
                MEANT_AS_PAIR => seats.intended_size = Some(IntendedSize::Pair),
                MEANT_LARGER => seats.intended_size = Some(IntendedSize::Larger),
                EXPECTED_MEMBERS => seats.expected_members = Some(member.0[0]),
                _ => {}
            }
        }

        if set.chosen && seats.choices.is_empty() {
            seats.is_chosen_as_a_whole = true;
            seats.choices.extend(voters.iter().map(|voter| (*voter, Choice::Named)));
        }

        for node in set.removed.iter().copied().filter(|entry| kind_of(*entry).is_none()) {
            let is_forgotten = forgotten.contains(&ShortId::of(node));
            seats.removed.push((node, if is_forgotten { Removal::Forgotten } else { Removal::ByOperator }));
        }
        seats
    }

    /// `base` with these seats, and without a Prepare's `confirm`. Entries of its lists that stay keep their order.
    pub(crate) fn encode(&self, base: &VoterSet) -> VoterSet {
        let mut witnesses = self.voters.clone();
        witnesses.retain(|voter| self.is_witness(*voter));
        witnesses.sort_by_key(|node| base.witnesses.iter().position(|old| old == node).unwrap_or(usize::MAX));

        VoterSet {
            step: self.step,
            voters: self.voters.clone(),
            confirm: Vec::new(),
            witnesses,
            chosen: self.is_chosen_as_a_whole || !self.choices.is_empty(),
            strict: self.is_strict,
            removed: self.list_of_removed(&base.removed),
            ..base.clone()
        }
    }

    fn list_of_removed(&self, before: &[NodeId]) -> Vec<NodeId> {
        let entries = self.entries();
        let wanted: BTreeSet<NodeId> = entries.iter().copied().collect();
        let known: BTreeSet<NodeId> = before.iter().copied().collect();

        let mut list = before.to_vec();
        list.retain(|entry| {
            let is_of_later_release = kind_of(*entry).is_some_and(|kind| !KNOWN_KINDS.contains(&kind));
            wanted.contains(entry) || is_of_later_release
        });
        list.extend(entries.into_iter().filter(|entry| !known.contains(entry)));

        // The order of these marks has a meaning.
        let slots = list.iter_mut().filter(|entry| kind_of(**entry) == Some(OWED));
        for (slot, member) in slots.zip(&self.owed) {
            *slot = mark(OWED, *member);
        }

        // A full list forgets the node that was removed first.
        while list.len() > MAX_REMOVED {
            let first = list.remove(list.iter().position(|entry| kind_of(*entry).is_none()).unwrap_or(0));
            list.retain(|entry| *entry != mark(FORGOTTEN, ShortId::of(first)));
        }
        list
    }

    /// All marks and removed nodes.
    fn entries(&self) -> Vec<NodeId> {
        let voters: Vec<ShortId> = self.voters.iter().copied().map(ShortId::of).collect();
        let mut entries = Vec::new();

        for (member, choice) in &self.choices {
            match choice {
                Choice::Named if self.is_chosen_as_a_whole => {}
                Choice::Named => entries.push(mark(NAMED, *member)),
                Choice::Excluded => entries.push(mark(EXCLUDED, *member)),
            }
        }
        for witness in self.witnesses.iter().filter(|witness| !voters.contains(witness)) {
            entries.push(mark(WITNESS, *witness));
        }
        entries.extend(self.owed.iter().map(|member| mark(OWED, *member)));

        if self.is_fallback {
            entries.extend(voters.first().map(|first| mark(FALLBACK, *first)));
        }
        match self.intended_size {
            Some(IntendedSize::Pair) => entries.push(mark(MEANT_AS_PAIR, WHOLE_CLUSTER)),
            Some(IntendedSize::Larger) => entries.push(mark(MEANT_LARGER, WHOLE_CLUSTER)),
            None => {}
        }
        entries.extend(self.expected_members.map(|number| mark(EXPECTED_MEMBERS, ShortId([number; 10]))));

        for (node, removal) in &self.removed {
            if *removal == Removal::Forgotten {
                entries.push(mark(FORGOTTEN, ShortId::of(*node)));
            }
            entries.push(*node);
        }
        entries
    }
}
