//! G11: tells a router that is away from one that only this host has lost.
//!
//! While no node reaches the router, its check says nothing about which node is best, and clients in the subnet need none.
//! Each node asks at another moment, so their checks fail and recover up to one round apart.

use crate::interface::checks::Outcome;
use crate::time::Instant;
use haclusterd_proto::control::Health;
use haclusterd_proto::findings::Finding;
use haclusterd_proto::member::CheckState;
use std::time::Duration;

/// When a gateway has not answered one check of this node, since its last answer.
#[derive(Clone, Default)]
pub(crate) struct Silence {
    last: Option<Instant>,
    /// The last question was sent after this time.
    before_last: Option<Instant>,
    /// Since when a rival is known to get answers, or no other node has this check.
    alone_since: Option<Instant>,
}

/// What the same check finds on another node.
pub(crate) struct Elsewhere {
    /// That node would serve in place of this one.
    is_rival: bool,
    passes: bool,
    /// It has failed in this round, or has had no answer yet.
    has_missed: bool,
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

    /// `state`: the check in the other node's record. `reported`: its finding, and when that arrived.
    pub fn elsewhere(
        &self,
        is_rival: bool,
        state: Option<&CheckState>,
        reported: Option<(&Finding, Instant)>,
    ) -> Elsewhere {
        let (mut fails, mut has_just_failed) = (false, false);
        if let Some((finding, at)) = reported
            && let Some((_, age)) = finding.last_failure
        {
            let round = self.before_last.or(self.last).map(|start| at.since(start));
            fails = has_failed_last(finding);
            has_just_failed = Some(Duration::from_millis(age.into())) < round;
        }

        // A gateway answers at once, but the first failure takes a timeout.
        let waits = state.is_some_and(CheckState::is_unproven);
        let is_up = state.is_some_and(|state| state.health == Health::Ok) && !waits;

        Elsewhere { is_rival, passes: is_up && !fails, has_missed: fails || has_just_failed || waits }
    }

    /// Whether the gateway is away for all nodes. `None`: there is no evidence, so the last verdict stays.
    ///
    /// `has_stepped_back`: the check has counted against this node for some seconds. It may have lost the gateway for good, so
    /// it leaves the VIPs to its rivals.
    pub fn judge(&mut self, others: &[Elsewhere], has_stepped_back: bool, now: Instant) -> Option<bool> {
        let mut rivals = others.iter().filter(|other| other.is_rival);
        // After a split, the router may have returned for the other side.
        let is_alone = others.is_empty() || rivals.clone().any(|rival| rival.passes);
        self.alone_since = is_alone.then(|| self.alone_since.unwrap_or(now));

        if others.iter().any(|other| other.has_missed)
            && rivals.all(|rival| rival.has_missed && !has_stepped_back)
        {
            return Some(true);
        }

        // The router may have returned just after a question of this node, or the other daemon may only restart.
        (is_alone && self.alone_since <= self.before_last).then_some(false)
    }
}

/// Whether the last result of a check with one part was a failure.
pub(crate) fn has_failed_last(finding: &Finding) -> bool {
    finding
        .last_failure
        .is_some_and(|(_, failed)| finding.passed_ms.iter().all(|(_, passed)| failed < *passed))
}
