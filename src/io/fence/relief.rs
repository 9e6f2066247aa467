//! Lets the fence's thread rest while the core thread polls the ruleset for it. Waking a thread costs several times as much as the poll.

use crate::engine::time::Instant;
use std::time::Duration;

/// The core thread polls at most this often.
const MIN_GAP: Duration = Duration::from_millis(20);
/// It only relieves the fence's thread if it wakes at least this often, as it does with the default timers.
const MAX_GAP: Duration = Duration::from_millis(125);
/// It must have kept that pace for this long.
const STEADY_TIME: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Relief {
    /// When the core thread has woken last, and since when it has kept its pace.
    woke_at: Instant,
    steady_since: Instant,
    polled_at: Instant,
    is_resting: bool,
}

impl Relief {
    /// The core thread has woken. Returns true if it must poll.
    pub(super) fn on_wake(&mut self, now: Instant) -> bool {
        if now.since(self.woke_at) > MAX_GAP {
            self.steady_since = now;
        }
        self.woke_at = now;

        let is_due = self.is_resting && now.since(self.polled_at) >= MIN_GAP;
        if is_due {
            self.polled_at = now;
        }
        is_due
    }

    /// The fence's thread has polled, and could rest for this time. Returns `None` if it must go on polling.
    pub(super) fn rest(&mut self, time: Option<Duration>, now: Instant) -> Option<Duration> {
        let is_steady = now.since(self.woke_at) <= MAX_GAP && now.since(self.steady_since) >= STEADY_TIME;
        self.is_resting = time.is_some() && is_steady;
        time.filter(|_| is_steady)
    }

    /// The fence's thread is being woken.
    pub(super) fn end_rest(&mut self) {
        self.is_resting = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REST: Option<Duration> = Some(Duration::from_secs(1));

    fn at(millis: u64) -> Instant {
        Instant::from_micros(1_000_000 + millis * 1000)
    }

    /// The state after the core thread has woken at this interval, up to `at(2000)`.
    fn after_wakes(millis: usize) -> Relief {
        let mut relief = Relief::default();
        for now in (0..=2000).step_by(millis) {
            assert!(!relief.on_wake(at(now)), "the fence's thread still polls");
        }
        relief
    }

    #[test]
    fn core_thread_polls_while_the_other_one_rests() {
        let mut relief = after_wakes(100);
        assert_eq!(relief.rest(REST, at(2050)), REST);
        assert_eq!([2100, 2101, 2200].map(|now| relief.on_wake(at(now))), [true, false, true]);

        relief.end_rest();
        assert!(!relief.on_wake(at(2300)));
    }

    #[test]
    fn thread_only_rests_beside_a_steady_core_thread_and_a_sound_fence() {
        assert_eq!(after_wakes(200).rest(REST, at(2001)), None, "long timers");
        assert_eq!(after_wakes(100).rest(REST, at(2200)), None, "the core thread hangs");
        assert_eq!(after_wakes(100).rest(None, at(2001)), None, "a repair has failed");
    }
}
