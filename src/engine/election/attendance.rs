//! For how long each member has been present or absent, and how often it has lost its vote.

use super::succession::Presence;
use crate::time::Instant;
use haclusterd_proto::NodeId;
use std::collections::BTreeMap;
use std::time::Duration;

/// F1: a voter is replaced after it has been absent for this time.
const MAX_ABSENCE: Duration = Duration::from_secs(10);
/// A member can lose its vote this often before it must prove that it stays.
const FREE_LOSSES: u32 = 3;
/// Time for which it must then be present. Each further loss multiplies this by four.
const FIRST_PROBATION: Duration = Duration::from_secs(60);
/// A member that is present for this time is forgiven all losses.
const MAX_PROBATION: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone, Debug, Default)]
pub(crate) struct Attendance(BTreeMap<NodeId, Entry>);

#[derive(Clone, Copy, Debug)]
struct Entry {
    is_present: bool,
    since: Instant,
    votes: bool,
    losses: u32,
}

impl Attendance {
    /// `members`: each with its presence, and whether it votes. `has_majority`: this node is in contact with one.
    /// Otherwise, it may be the absent one itself.
    pub(crate) fn update(
        &mut self,
        members: impl Iterator<Item = (NodeId, Presence, bool)>,
        has_majority: bool,
        now: Instant,
    ) {
        let before = std::mem::take(&mut self.0);
        for (node, presence, votes) in members {
            let is_present = presence > Presence::Absent;
            let mut entry = Entry { is_present, since: now, votes, losses: 0 };
            if let Some(old) = before.get(&node) {
                if old.is_present == is_present && (is_present || has_majority) {
                    entry.since = old.since;
                }
                let is_forgiven = is_present && now.since(entry.since) >= MAX_PROBATION;
                // A deputy that gives the vote back has not failed.
                let has_lost = old.votes && !votes && presence <= Presence::Stopping;
                entry.losses = if is_forgiven { 0 } else { old.losses.saturating_add(u32::from(has_lost)) };
            }
            self.0.insert(node, entry);
        }
    }

    /// For how long the member has been present without a break.
    pub(crate) fn present_for(&self, node: NodeId, now: Instant) -> Duration {
        self.0
            .get(&node)
            .filter(|entry| entry.is_present)
            .map_or(Duration::ZERO, |entry| now.since(entry.since))
    }

    /// The members that have been absent for at least this time.
    pub(crate) fn absent_for(&self, time: Duration, now: Instant) -> Vec<NodeId> {
        let absent = self.0.iter().filter(|(_, entry)| !entry.is_present && now.since(entry.since) >= time);
        absent.map(|(node, _)| *node).collect()
    }

    /// Refines what the member's last adverts show by its past.
    pub(crate) fn judge(&self, node: NodeId, seen: Presence, now: Instant) -> Presence {
        let Some(entry) = self.0.get(&node) else { return seen };
        let probation = match entry.losses.checked_sub(FREE_LOSSES + 1) {
            Some(more) => FIRST_PROBATION.saturating_mul(4_u32.saturating_pow(more)),
            None => Duration::ZERO,
        };
        match seen {
            Presence::Absent if !entry.is_present && now.since(entry.since) >= MAX_ABSENCE => Presence::Gone,
            Presence::Steady if now.since(entry.since) < probation => Presence::Flapping,
            _ => seen,
        }
    }
}
