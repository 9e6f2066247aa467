//! Hold-down: after repeated failures, a recovered node ranks for a while after the candidates that serve as well.
//!
//! The time doubles with each further failure, up to a limit. If no other node can own a VIP, a node in hold-down
//! still does.

use crate::time::Instant;
use serde::Serialize;
use std::time::Duration;

/// Number of failures without hold-down: the first may be an accident, and the second its repair.
const FREE_FAILURES: u32 = 2;
/// Time without a failure after which one earlier failure is forgotten.
const FORGET_INTERVAL: Duration = Duration::from_secs(60);
/// Hold-down after the first failure that counts. Each further failure doubles it.
const MIN_HOLD_DOWN: Duration = Duration::from_secs(10);
/// Longest hold-down.
const MAX_HOLD_DOWN: Duration = Duration::from_secs(300);
/// Maximum number of failures that are counted. It is enough for the longest hold-down, and more would only take
/// longer to be forgotten.
const MAX_FAILURES: u32 = 8;

/// Recent failures of this node, and the hold-down that follows from them.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct HoldDown {
    healthy: bool,
    failures: u32,
    /// Time of the last failure.
    failed_at: Instant,
    /// End of the hold-down. While the node is unhealthy, it moves on.
    until: Option<Instant>,
    /// A lease has expired since the node last took over a VIP.
    is_interrupted: bool,
    /// The last failure is counted.
    can_be_excused: bool,
}

impl HoldDown {
    /// Notes whether the node is healthy now. Returns true if its hold-down has just ended.
    pub(crate) fn observe(&mut self, healthy: bool, now: Instant) -> bool {
        if std::mem::replace(&mut self.healthy, healthy) && !healthy {
            self.fail(now);
        } else if !healthy {
            // Hold-down begins when the node is healthy again.
            self.until = self.duration().map(|duration| now + duration);
        }
        self.until.take_if(|until| *until <= now).is_some()
    }

    /// Notes that a lease has expired. One interruption ends the leases of all VIPs, and is one failure.
    pub(crate) fn lease_expired(&mut self, now: Instant) {
        if !std::mem::replace(&mut self.is_interrupted, true) {
            self.fail(now);
        }
    }

    /// Notes that the node has taken over a VIP, so an interruption is over.
    pub(crate) fn took_over(&mut self) {
        self.is_interrupted = false;
    }

    /// Counts a failure: of a check or an interface, or a lease that the node could not keep.
    pub(crate) fn fail(&mut self, now: Instant) {
        let forgotten = now.since(self.failed_at).as_secs() / FORGET_INTERVAL.as_secs();
        let forgotten = u32::try_from(forgotten).unwrap_or(u32::MAX);
        self.failures = (self.failures.saturating_sub(forgotten) + 1).min(MAX_FAILURES);
        (self.failed_at, self.until) = (now, self.duration().map(|duration| now + duration));
        self.can_be_excused = true;
    }

    /// Whether [`HoldDown::excuse`] would change anything.
    #[must_use]
    pub(crate) fn can_be_excused(&self) -> bool {
        self.can_be_excused && self.failures > 0
    }

    /// Takes back the last failure, because its cause was not on this node. Returns true if it had counted.
    pub(crate) fn excuse(&mut self) -> bool {
        let had_counted = self.can_be_excused();
        if had_counted {
            self.failures -= 1;
            self.until = self.duration().map(|duration| self.failed_at + duration);
            self.can_be_excused = false;
        }
        had_counted
    }

    /// Forgets all failures.
    pub(crate) fn clear(&mut self) {
        (self.failures, self.until) = (0, None);
    }

    fn duration(&self) -> Option<Duration> {
        let beyond = self.failures.checked_sub(FREE_FAILURES + 1)?;
        Some((MIN_HOLD_DOWN * 2u32.saturating_pow(beyond)).min(MAX_HOLD_DOWN))
    }

    /// Remaining time of the hold-down. Zero if there is none.
    #[must_use]
    pub(crate) fn left(&self, now: Instant) -> Duration {
        self.until.map_or(Duration::ZERO, |until| until.since(now))
    }

    /// When the hold-down ends. `None`: there is none, or it has not begun because the node is unhealthy.
    #[must_use]
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.until.filter(|_| self.healthy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::from_micros(1_000_000_000 + seconds * 1_000_000)
    }

    /// Seconds of hold-down after each failure. The node is healthy again one second after it failed.
    fn durations(failures: &[u64]) -> Vec<u64> {
        let mut hold_down = HoldDown::default();
        hold_down.observe(true, at(0));
        failures
            .iter()
            .map(|second| {
                hold_down.observe(false, at(*second));
                hold_down.observe(false, at(*second + 1));
                hold_down.observe(true, at(*second + 1));
                hold_down.left(at(*second + 1)).as_secs()
            })
            .collect()
    }

    #[test]
    fn hold_down_doubles_up_to_five_minutes() {
        assert_eq!(
            durations(&[0, 10, 20, 30, 40, 50, 60, 70, 80, 90]),
            [0, 0, 10, 20, 40, 80, 160, 300, 300, 300]
        );
    }

    #[test]
    fn rare_failures_cause_no_hold_down() {
        assert_eq!(durations(&[0, 100, 200, 300, 400, 500]), [0; 6]);
        assert_eq!(durations(&[0, 1, 2, 3, 400]), [0, 0, 10, 20, 0]);
    }

    #[test]
    fn end_of_hold_down_is_reported_once() {
        let mut hold_down = HoldDown::default();
        for second in 0..3 {
            hold_down.observe(true, at(second));
            hold_down.observe(false, at(second));
        }
        hold_down.observe(true, at(3));
        assert!(!hold_down.observe(true, at(11)));
        assert_eq!(hold_down.deadline(), Some(at(12)));
        assert!(hold_down.observe(true, at(12)) && !hold_down.observe(true, at(13)));
        assert_eq!(hold_down.left(at(13)), Duration::ZERO);
    }

    #[test]
    fn unhealthy_start_is_no_failure() {
        let mut hold_down = HoldDown::default();
        for second in 0..10 {
            hold_down.observe(false, at(second));
        }
        assert_eq!(hold_down.left(at(10)), Duration::ZERO);
    }
}
