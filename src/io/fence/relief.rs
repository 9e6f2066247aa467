//! Lets the fence's thread rest while the core thread polls the ruleset for it. Waking a thread costs several times as much as the poll.

use crate::engine::time::Instant;
use std::time::Duration;

/// The core thread polls at most this often.
const MIN_GAP: Duration = Duration::from_millis(20);
/// It only relieves the fence's thread if it wakes at least this often, as it does with the default timers.
const MAX_GAP: Duration = Duration::from_millis(125);
/// How long the fence's thread rests, after the core thread has kept that pace for as long.
const REST_TIME: Duration = Duration::from_secs(1);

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

    /// The fence's thread has polled. Returns how long it may rest. `None`: it must go on polling. `is_sound`: the fence needs no repair.
    pub(super) fn rest(&mut self, is_sound: bool, now: Instant) -> Option<Duration> {
        let is_steady = now.since(self.woke_at) <= MAX_GAP && now.since(self.steady_since) >= REST_TIME;
        self.is_resting = is_sound && is_steady;
        self.is_resting.then_some(REST_TIME)
    }

    /// The fence's thread is being woken.
    pub(super) fn end_rest(&mut self) {
        self.is_resting = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        assert_eq!(relief.rest(true, at(2050)), Some(REST_TIME));
        assert_eq!([2100, 2101, 2200].map(|now| relief.on_wake(at(now))), [true, false, true]);

        relief.end_rest();
        assert!(!relief.on_wake(at(2300)));
    }

    #[test]
    fn thread_only_rests_beside_a_steady_core_thread_and_a_sound_fence() {
        assert_eq!(after_wakes(200).rest(true, at(2001)), None, "long timers");
        assert_eq!(after_wakes(100).rest(true, at(2200)), None, "the core thread hangs");
        assert_eq!(after_wakes(100).rest(false, at(2001)), None, "a repair has failed");
    }
}
