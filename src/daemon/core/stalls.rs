//! Notices when the core thread has stood still, and names timers that would have outlasted that.

use crate::config;
use crate::engine::Input;
use crate::engine::time::{Instant, MAX_LEASE, Timers};
use crate::io::sys::clock;
use haclusterd_proto::problem::{Problem, ProblemKind};
use std::time::Duration;

/// Time for which a stall counts for the warning.
const MEMORY: Duration = Duration::from_secs(600);

pub(in crate::daemon) struct Stalls {
    /// When the thread was last seen to run, and its processor time when it last woke.
    ran_at: Instant,
    processor_time: Duration,
    /// The end and the length of recent stalls that could end a lease.
    long: Vec<(Instant, Duration)>,
}

impl Stalls {
    pub fn new(now: Instant) -> Stalls {
        Stalls { ran_at: now, processor_time: clock::thread_time(), long: Vec::new() }
    }

    /// Call this when the thread has waited for a message or for this deadline. Returns the input that reports a stall.
    pub fn after_wait(&mut self, deadline: Option<Instant>, timers: &Timers, now: Instant) -> Option<Input> {
        let before = std::mem::replace(&mut self.processor_time, clock::thread_time());
        self.ran_at = self.ran_at.max(deadline.unwrap_or(now));
        // The transport runs on this thread too.
        let is_busy = self.processor_time.saturating_sub(before) > now.since(self.ran_at) / 2;
        self.check(is_busy, timers, now)
    }

    /// Like [`Stalls::after_wait`], when the thread has carried out actions.
    pub fn after_work(&mut self, timers: &Timers, now: Instant) -> Option<Input> {
        self.check(true, timers, now)
    }

    fn check(&mut self, is_busy: bool, timers: &Timers, now: Instant) -> Option<Input> {
        let length = now.since(std::mem::replace(&mut self.ran_at, now));
        if length >= timers.tolerance() {
            self.long.retain(|(end, _)| now.since(*end) < MEMORY);
            self.long.push((now, length));
        }
        (length > timers.lateness()).then_some(Input::Stalled { length, is_busy })
    }

    /// The warning if stalls repeat. `is_migrated`: the node runs a keepalived.conf in a cluster.
    pub fn warning(&self, timers: &Timers, is_migrated: bool, now: Instant) -> Option<Problem> {
        let recent =
            || self.long.iter().filter(|(end, _)| now.since(*end) < MEMORY).map(|(_, length)| *length);
        // A stall can begin one interval before the thread is due.
        let (count, longest) = (recent().count(), recent().max()? + timers.steady_advert());
        let setting = match config::profiles().find(|(_, timers)| timers.tolerance() > longest) {
            Some((name, _)) => format!("profile = \"{name}\""),
            None => format!("lease = \"{}s\"", ((longest * 2).as_secs() + 1).min(MAX_LEASE.as_secs())),
        };
        let remedy = match is_migrated {
            true => format!(
                "on each host, run `haclusterd migrate --finish` and then set {setting}, or return to VRRP with `haclusterd migrate --undo`"
            ),
            false => {
                format!("run `haclusterd settings edit`, and replace the timers in [cluster] by {setting}")
            }
        };
        (count > 1).then(|| {
            ProblemKind::Paused {
                count,
                minutes: MEMORY.as_secs() / 60,
                longest_ms: longest.as_millis(),
                remedy: &remedy,
            }
            .into()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const LAN: Timers = Timers { advert: Duration::from_millis(50), lease: Duration::from_millis(500) };

    #[test]
    fn repeated_pauses_name_the_timers_that_outlast_them() {
        let at = |ms| Instant::default() + MS * ms;
        let mut stalls = Stalls::new(at(0));
        assert!(stalls.after_wait(Some(at(2000)), &LAN, at(1000)).is_none());
        let pause = stalls.after_wait(Some(at(2000)), &LAN, at(2600));
        assert!(matches!(pause, Some(Input::Stalled { length, is_busy: false }) if length == MS * 600));
        assert_eq!(stalls.warning(&LAN, false, at(2600)), None);
        assert!(matches!(stalls.after_work(&LAN, at(3000)), Some(Input::Stalled { is_busy: true, .. })));
        assert!(stalls.warning(&LAN, false, at(3000)).unwrap().text.ends_with("profile = \"wan\""));
        assert!(stalls.warning(&LAN, true, at(3000)).unwrap().text.contains("migrate --undo"));
        stalls.after_wait(Some(at(4000)), &LAN, at(6000));
        assert!(stalls.warning(&LAN, false, at(6000)).unwrap().text.ends_with("lease = \"5s\""));
        assert_eq!(stalls.warning(&LAN, false, at(3000) + MEMORY), None);
    }
}
