//! T7: when a test makes a connection. A firewall's rate limit may count each one against the clients.

use crate::time::Instant;
use std::time::Duration;

/// Interval at which one node connects to an open port.
pub(crate) const CONNECT_INTERVAL: Duration = Duration::from_secs(15);

/// Chooses the rounds of port tests that connect to open ports. The others only ask by ARP.
#[derive(Clone, Default)]
pub(crate) struct Pace {
    regular_at: Instant,
    is_urgent: bool,
}

/// To which targets a round connects, besides those with a failure.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Round {
    NoTarget,
    /// Each node is the first target of one other node.
    FirstTarget,
    AllTargets,
}

impl Pace {
    /// Makes the next round connect to all targets.
    pub(crate) fn connect_to_all(&mut self) {
        self.is_urgent = true;
    }

    pub(crate) fn begin_round(&mut self, now: Instant) -> Round {
        if !self.is_urgent && now < self.regular_at {
            return Round::NoTarget;
        }

        self.regular_at = now + CONNECT_INTERVAL;
        if std::mem::take(&mut self.is_urgent) { Round::AllTargets } else { Round::FirstTarget }
    }
}
