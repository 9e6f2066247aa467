//! G11: tells a router that is away from one that only this host has lost.
//!
//! While no node reaches the router, its check says nothing about which node is best, and clients in the subnet need none.
//! Each node asks at another moment, so their checks fail and recover up to one round apart.

use crate::interface::checks::Outcome;
use crate::time::Instant;
use haclusterd_proto::findings::Finding;
use std::time::Duration;

/// A node that has already lost the gateway only trusts another one's silence after this time. Otherwise, one lost answer
/// would bring the VIP back to it.
const LASTING: Duration = Duration::from_secs(5);

/// When a gateway has not answered one check of this node, since its last answer.
#[derive(Clone, Default)]
pub(crate) struct Silence {
    last: Option<Instant>,
    before_last: Option<Instant>,
}

/// What the same check finds on another node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Elsewhere {
    /// It has kept passing during this node's last question.
    Answered,
    /// It has failed meanwhile.
    Missed,
    /// It has not passed for some seconds.
    Lost,
    Unknown,
}

impl Silence {
    /// `has_failed`: this result is a failure. A reversed check passes without an answer.
    pub fn note(&mut self, outcome: &Outcome, has_failed: bool, now: Instant) {
        if has_failed && matches!(outcome, Outcome::Silent(_)) {
            self.before_last = self.last.replace(now);
        } else {
            *self = Silence::default();
        }
    }

    pub fn has_begun(&self) -> bool {
        self.last.is_some()
    }

    /// `passes`: the other node's record says so. `reported`: its finding, and when that arrived.
    pub fn elsewhere(&self, passes: bool, reported: Option<(&Finding, Instant)>) -> Elsewhere {
        if let Some((finding, at)) = reported
            && let Some((_, age)) = finding.last_failure
        {
            let failed = Duration::from_millis(age.into());
            let passed = finding.passed_ms.first().map(|(_, age)| Duration::from_millis((*age).into()));
            let passed = passed.unwrap_or(Duration::MAX);

            if failed < passed {
                return if passed < LASTING { Elsewhere::Missed } else { Elsewhere::Lost };
            }
            if self.before_last.or(self.last).is_some_and(|since| failed < at.since(since)) {
                return Elsewhere::Missed;
            }
        }

        if passes && self.before_last.is_some() { Elsewhere::Answered } else { Elsewhere::Unknown }
    }
}
