//! G11: tells a router that is away from one that only this host has lost.
//!
//! Each node asks at another moment, so their checks fail and recover up to one round apart. A switchover in between helps no client,
//! and the connections that it would finish are cut off meanwhile.

use crate::interface::checks::Outcome;
use crate::time::Instant;
use haclusterd_proto::findings::Findings;
use std::time::Duration;

/// When a gateway has not answered one check of this node, in its present outage.
#[derive(Clone, Default)]
pub(crate) struct Silence {
    last: Option<Instant>,
    before_last: Option<Instant>,
}

impl Silence {
    /// `has_failed`: the check counts as failed after this result.
    pub fn note(&mut self, outcome: &Outcome, has_failed: bool, now: Instant) {
        match outcome {
            Outcome::Silent(_) => self.before_last = self.last.replace(now),
            Outcome::Pass if has_failed => {}
            _ => *self = Silence::default(),
        }
    }

    pub fn has_begun(&self) -> bool {
        self.last.is_some()
    }

    /// Whether the check has failed on another node too, and fewer than two times here since then. `other`: what that
    /// node has reported, and when.
    pub fn is_shared(&self, name: &str, other: Option<(&Findings, Instant)>) -> bool {
        let (Some(since), Some((findings, at))) = (self.before_last.or(self.last), other) else {
            return false;
        };

        let last_failure = findings.of_check(name).and_then(|finding| finding.last_failure);
        last_failure.is_some_and(|(_, age)| Duration::from_millis(age.into()) < at.since(since))
    }
}
