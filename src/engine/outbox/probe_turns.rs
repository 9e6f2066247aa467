//! Spreads the probes that test unexpected answers (C3), because each one is a broadcast.

use crate::time::Instant;
use std::time::Duration;

/// Minimum time between two probes of one node.
const OWN_TURN: Duration = Duration::from_millis(800);
/// Time between the probes of two nodes without a vote. All nodes get the same announcement, and the owner must answer each probe.
const NODE_TURN: Duration = Duration::from_millis(150);

#[derive(Clone, Default)]
pub(crate) struct ProbeTurns {
    free_at: Instant,
}

impl ProbeTurns {
    /// Reserves the time for a probe. `ahead`: how many of the `peers` go first.
    pub(crate) fn reserve(&mut self, earliest: Instant, ahead: usize, peers: usize) -> Instant {
        let at = self.free_at.max(earliest + turns_of(ahead));
        self.free_at = at + OWN_TURN.max(turns_of(peers));
        at
    }
}

fn turns_of(nodes: usize) -> Duration {
    NODE_TURN * u32::try_from(nodes).unwrap_or(u32::MAX)
}
