//! The port tests for which `standby` and `move` wait.

use crate::time::Instant;
use haclusterd_proto::NodeId;
use std::time::Duration;

/// A command waits for no longer than this.
const TRIAL_TIME: Duration = Duration::from_secs(5);

/// Why a command is refused after [`Proof::Failed`].
pub(crate) const FAILED_TEST: &str = "it has just failed a test of its ports; look at its firewall";

/// Whether a node has passed a new test of its ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Proof {
    /// That includes a node that this one does not test.
    Passed,
    /// There is no new result, or it only repeats an old failure that other nodes do not have.
    Pending,
    /// The tests have only just begun to fail, so the other nodes do not know it yet.
    Failed,
}

/// The tests for an operator's last command.
#[derive(Clone, Default)]
pub(crate) struct Trial {
    /// Earlier results do not count.
    pub since: Instant,
    /// The node that tests this one, and what it has replied.
    tester: Option<(NodeId, Proof)>,
}

impl Trial {
    pub(super) fn new(tester: Option<NodeId>, now: Instant) -> Trial {
        Trial { since: now, tester: tester.map(|node| (node, Proof::Pending)) }
    }

    /// Processes [`Message::Tested`](haclusterd_proto::cluster::Message::Tested).
    pub(crate) fn on_reply(&mut self, from: NodeId, has_passed: bool) {
        if let Some((tester, proof)) = &mut self.tester
            && *tester == from
        {
            *proof = if has_passed { Proof::Passed } else { Proof::Failed };
        }
    }

    /// Whether this node has passed.
    pub(crate) fn own_proof(&self, now: Instant) -> Proof {
        match self.tester {
            Some((_, proof)) if is_recent(self.since, now) => proof,
            _ => Proof::Passed,
        }
    }
}

/// Whether a command that has begun then may still be waiting.
pub(crate) fn is_recent(at: Instant, now: Instant) -> bool {
    now.since(at) < TRIAL_TIME
}
