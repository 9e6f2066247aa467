//! Notices when the core thread has stood still, and names timers that would have outlasted that.

use crate::config::{self, Config};
use crate::engine::Input;
use crate::engine::time::{Instant, MAX_LEASE, Timers};
use crate::io::sys::clock;
use haclusterd_proto::problem::{Problem, ProblemKind};
use std::time::Duration;

/// Time for which a stall counts for the warning.
const MEMORY: Duration = Duration::from_secs(600);
/// Time in which a host reports its connections after a pause.
const RETURN_TIME: Duration = Duration::from_millis(500);

pub(in crate::daemon) struct Stalls {
    /// When the thread was last seen to run, and its processor time when it last woke.
    ran_at: Instant,
    processor_time: Duration,
    /// The end and the length of recent stalls that could end a lease.
    long: Vec<(Instant, Duration)>,
}

impl Stalls {
    pub(crate) fn new(now: Instant) -> Stalls {
        Stalls { ran_at: now, processor_time: clock::thread_time(), long: Vec::new() }
    }

    /// Call this when the thread has waited for a message or for this deadline. Returns the input that reports a stall.
    pub(crate) fn after_wait(
        &mut self,
        deadline: Option<Instant>,
        timers: &Timers,
        now: Instant,
    ) -> Option<Input> {
        let before = std::mem::replace(&mut self.processor_time, clock::thread_time());
        self.ran_at = self.ran_at.max(deadline.unwrap_or(now));
        // The transport runs on this thread too.
        let is_busy = self.processor_time.saturating_sub(before) > now.since(self.ran_at) / 2;
        self.check(is_busy, timers, now)
    }

    /// Like [`Stalls::after_wait`], when the thread has carried out actions.
    pub(crate) fn after_work(&mut self, timers: &Timers, now: Instant) -> Option<Input> {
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

    /// The warning if stalls repeat.
    pub(crate) fn warning(&self, config: &Config, now: Instant) -> Option<Problem> {
        let recent = Vec::from_iter(self.long.iter().filter(|(end, _)| now.since(*end) < MEMORY));
        if recent.len() < 2 {
            return None;
        }

        // A stall can begin one interval before the thread is due.
        let longest = recent.iter().map(|(_, length)| *length).max()? + config.cluster.timers.steady_advert();
        let mut remedy = remedy(longest, config.is_keepalived_conf());
        if config.vips.iter().all(|vip| config.reset_delay(vip) > longest + RETURN_TIME) {
            remedy.insert_str(0, "reset_delay already lets a proxy's connections outlast that; ");
        }

        let minutes = MEMORY.as_secs() / 60;
        Some(
            ProblemKind::Paused {
                count: recent.len(),
                minutes,
                longest_ms: longest.as_millis(),
                remedy: &remedy,
            }
            .into(),
        )
    }
}

/// `is_migrated`: the node runs a keepalived.conf in a cluster.
fn remedy(pause: Duration, is_migrated: bool) -> String {
    let Timers { advert, lease } = timers_for(pause);
    let lease = humantime::format_duration(lease);
    let keys = format!("advert_interval = \"{}ms\" and lease = \"{lease}\"", advert.as_millis());

    let steps = if is_migrated {
        format!(
            "return to VRRP with `haclusterd migrate --undo`, or run `haclusterd migrate --finish` on each host and set {keys}"
        )
    } else {
        format!("run `haclusterd settings edit`, and replace the timers in [cluster] by {keys}")
    };
    format!(
        "to keep the VIPs through such pauses, {steps}; failovers then get slower, and take about {lease}"
    )
}

/// Timers that outlast the pause, if possible those of a profile.
fn timers_for(pause: Duration) -> Timers {
    if let Some((_, timers)) = config::profiles().find(|(_, timers)| timers.tolerance() > pause) {
        return timers;
    }

    let lease = Duration::from_secs((pause * 2).as_secs() + 1).min(MAX_LEASE);
    Timers { advert: lease / 10, lease }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const LAN: Timers = Timers { advert: Duration::from_millis(50), lease: Duration::from_millis(500) };

    fn config(cluster: &str) -> Config {
        let text = format!(
            "[node]\nname = 'n'\nlisten = '10.0.0.1'\ninterface = 'eth0'\n[cluster]\n{cluster}\n\
             [[vip]]\naddresses = ['10.0.0.9/24']\n[[check]]\nkind = 'nginx'"
        );
        Config::parse(&text, std::path::Path::new("t.toml")).unwrap()
    }

    #[test]
    fn repeated_pauses_name_the_timers_that_outlast_them() {
        let at = |ms| Instant::default() + MS * ms;
        let mut stalls = Stalls::new(at(0));
        assert!(stalls.after_wait(Some(at(2000)), &LAN, at(1000)).is_none());
        let pause = stalls.after_wait(Some(at(2000)), &LAN, at(2600));
        assert!(matches!(pause, Some(Input::Stalled { length, is_busy: false }) if length == MS * 600));
        assert_eq!(stalls.warning(&config(""), at(2600)), None);
        assert!(matches!(stalls.after_work(&LAN, at(3000)), Some(Input::Stalled { is_busy: true, .. })));

        let text = stalls.warning(&config(""), at(3000)).unwrap().text;
        assert!(text.contains("lease = \"2s\"") && text.contains("reset_delay already"), "{text}");

        stalls.after_wait(Some(at(4000)), &LAN, at(7000));
        let text = stalls.warning(&config(""), at(7000)).unwrap().text;
        assert!(text.contains("lease = \"7s\"") && !text.contains("reset_delay"), "{text}");
        assert_eq!(stalls.warning(&config(""), at(3000) + MEMORY), None);
    }

    #[test]
    fn timers_of_the_remedy_are_accepted() {
        for pause in [200, 600, 2100, 29_000, 100_000].map(|ms| MS * ms) {
            let text = remedy(pause, false);
            let keys = text.split_once("] by ").unwrap().1.split_once(';').unwrap().0;
            let timers = config(&keys.replace(" and ", "\n")).cluster.timers;
            assert!(timers.tolerance() > pause || timers.lease == MAX_LEASE, "{text}");
        }
        assert!(remedy(MS * 600, true).contains("migrate --undo"));
    }
}
