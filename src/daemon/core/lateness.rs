//! Measures how late the core thread does what is due, over the last 5 to 10 minutes. Delays come from the thread's own
//! work, from other work on the host, and from anything else that keeps the thread waiting.

use crate::engine::time::Instant;
use std::time::Duration;

/// Delays are counted in buckets: four for each power of two microseconds, up to some minutes.
const BUCKETS: usize = 112;
/// Length of a period. Delays are kept for the present and the previous period.
const PERIOD: Duration = Duration::from_secs(300);
/// With fewer delays than this, there is no 99.9th percentile.
const MIN_SAMPLES: u64 = 1000;

/// The delays of the last two periods.
pub(in crate::daemon) struct Lateness {
    current: Period,
    previous: Period,
    /// When the present period began.
    current_since: Instant,
}

#[derive(Clone, Copy)]
struct Period {
    counts: [u32; BUCKETS],
    max: Duration,
}

impl Period {
    const EMPTY: Period = Period { counts: [0; BUCKETS], max: Duration::ZERO };
}

impl Lateness {
    pub(crate) fn new(now: Instant) -> Lateness {
        Lateness { current: Period::EMPTY, previous: Period::EMPTY, current_since: now }
    }

    /// Records that something was done this late.
    pub(crate) fn record(&mut self, late: Duration, now: Instant) {
        if now.since(self.current_since) >= PERIOD {
            (self.previous, self.current, self.current_since) = (self.current, Period::EMPTY, now);
        }
        let count = &mut self.current.counts[bucket(late)];
        *count = count.saturating_add(1);
        self.record_wait(late);
    }

    /// Records how long a message has waited. That only counts for the longest delay, because one stall delays many.
    pub(crate) fn record_wait(&mut self, wait: Duration) {
        self.current.max = self.current.max.max(wait);
    }

    /// The 99.9th percentile of the delays, up to 25% too high. `None`: there are too few.
    pub(crate) fn p999(&self) -> Option<Duration> {
        let counts = || {
            (0..BUCKETS).map(|at| u64::from(self.current.counts[at]) + u64::from(self.previous.counts[at]))
        };
        let all: u64 = counts().sum();
        let mut remaining = all.checked_sub(all / 1000).filter(|_| all >= MIN_SAMPLES)?;
        let at = counts().position(|count| {
            let reached = count >= remaining;
            remaining = remaining.saturating_sub(count);
            reached
        });
        at.map(|at| upper_limit(at).min(self.max()))
    }

    /// The longest delay.
    pub(crate) fn max(&self) -> Duration {
        self.current.max.max(self.previous.max)
    }
}

/// The bucket in which this delay is counted.
fn bucket(late: Duration) -> usize {
    let micros = u64::try_from(late.as_micros()).unwrap_or(u64::MAX).max(4);
    let power = micros.ilog2();
    let at = u64::from(power - 2) * 4 + (micros >> (power - 2)) % 4;
    usize::try_from(at).map_or(BUCKETS - 1, |at| at.min(BUCKETS - 1))
}

/// The upper limit of a bucket's delays.
fn upper_limit(bucket: usize) -> Duration {
    let (power, quarter) = (bucket / 4, bucket as u64 % 4);
    Duration::from_micros((4 + quarter + 1) << power)
}

/// Describes that the host is overloaded, and what to do. `late`: the delay that only one timer in 1,000 exceeds.
pub(in crate::daemon) fn overload_message(late: Duration, limit: Duration, realtime: bool) -> String {
    let remedy = match realtime {
        true => "reduce its load",
        false => "give the daemon CAP_SYS_NICE and set node.realtime = true",
    };
    format!(
        "timers run up to {:.1} ms late, limit {:.1} ms (a quarter of the lease); {remedy}, or use a longer \
         lease (cluster.profile, the same on all nodes)",
        late.as_secs_f64() * 1000.0,
        limit.as_secs_f64() * 1000.0,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instant = Instant::from_micros(1);
    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn bucket_limits_are_at_most_a_quarter_too_high() {
        for micros in [5, 7, 8, 100, 999, 5_000, 123_456, 9_999_999] {
            let late = Duration::from_micros(micros);
            let end = upper_limit(bucket(late));
            assert!(late < end && end <= late * 5 / 4 + Duration::from_micros(1), "{late:?} {end:?}");
        }
        assert_eq!(bucket(Duration::MAX), BUCKETS - 1);
    }

    #[test]
    fn percentile_ignores_one_delay_in_a_thousand() {
        let mut lateness = Lateness::new(NOW);
        assert_eq!(lateness.p999(), None);
        (0..999).for_each(|_| lateness.record(MS, NOW));
        lateness.record(MS * 500, NOW);
        assert!(lateness.p999().unwrap() < MS * 2);
        assert_eq!(lateness.max(), MS * 500);
        lateness.record(MS * 400, NOW);
        lateness.record(MS * 400, NOW);
        assert!(lateness.p999().unwrap() > MS * 399);
    }

    #[test]
    fn delays_are_forgotten_after_ten_minutes() {
        let mut lateness = Lateness::new(NOW);
        lateness.record(MS * 500, NOW);
        lateness.record(MS, NOW + PERIOD);
        assert_eq!(lateness.max(), MS * 500);
        lateness.record(MS, NOW + PERIOD * 2);
        assert_eq!(lateness.max(), MS);
    }
}
