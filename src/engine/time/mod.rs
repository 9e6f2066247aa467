//! The engine's clock, and the timers that follow from the configuration.
//!
//! The engine reads no clock itself: each call passes the current time. Wall-clock time is never used, because it can
//! be set.

pub(crate) mod schedule;

use core::ops::Add;
use haclusterd_proto::cluster::Advert;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A moment, in microseconds of CLOCK_BOOTTIME. That clock also runs while the host is suspended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Instant(u64);

impl Instant {
    /// The moment at which the clock shows this number of microseconds.
    #[must_use]
    pub const fn from_micros(micros: u64) -> Instant {
        Instant(micros)
    }

    /// What the clock shows at this moment, in microseconds.
    #[must_use]
    pub const fn micros(self) -> u64 {
        self.0
    }

    /// Time since `earlier`. Zero if `earlier` is later than this moment.
    #[must_use]
    pub fn since(self, earlier: Instant) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }

    /// The moment that is `span` earlier, or else the clock's start.
    pub(crate) fn before(self, span: Duration) -> Instant {
        Instant(self.0.saturating_sub(u64::try_from(span.as_micros()).unwrap_or(u64::MAX)))
    }
}

impl Add<Duration> for Instant {
    type Output = Instant;

    fn add(self, span: Duration) -> Instant {
        Instant(self.0.saturating_add(u64::try_from(span.as_micros()).unwrap_or(u64::MAX)))
    }
}

/// Maximum error of a clock's rate, in parts per million: the kernel's own limit for slewing a clock. chrony slews by
/// up to 83,333. If a clock is further off, an owner that lost its voters may serve longer than they wait, and the
/// VIP has two owners.
const DRIFT_PPM: u64 = 100_000;
/// Longest lease that a configuration may set. If a voter reports a longer one, this one counts.
pub const MAX_LEASE: Duration = Duration::from_secs(60);
/// Shortest lease that a configuration may set.
pub const MIN_LEASE: Duration = Duration::from_millis(50);
/// Number of advert intervals in the lease of each profile.
const PROFILE_ADVERTS: u32 = 10;
/// Safety margin at the end of a lease, for delays in the kernel and in the core thread.
const LEASE_MARGIN: Duration = Duration::from_millis(10);
/// Number of missed adverts after which a peer has failed. After half as many, it is suspect.
const FAILED_AFTER_ADVERTS: u32 = 6;

/// In two-node mode, an owner's kernel answers for its VIPs for this long after the daemon's last step.
pub const SELF_LEASE: Duration = Duration::from_millis(2500);
/// Interval between two ARP probes before a takeover, of a VIP or of the gateway.
pub(crate) const FAST_PROBE: Duration = Duration::from_millis(20);
/// Minimum interval between two tests of any VIPs by observers, or by probes during a conflict.
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_millis(40);
/// Time for which an answer to an ARP probe counts.
pub(crate) const ANSWER_TTL: Duration = Duration::from_secs(10);

/// Interval between two adverts of a spare member to each voter.
pub(crate) const SPARE_INTERVAL: Duration = Duration::from_secs(Advert::SPARE_PAUSE_S as u64);
/// Time for which a voter keeps the session of a spare member, which has no grants.
pub(crate) const SPARE_SESSION: Duration = SPARE_INTERVAL.saturating_mul(3);

/// Maximum number of adverts per second to members with which this node renews no lease, because neither of the two
/// votes. These adverts only report the node's state, and changes are sent at once.
const MAX_IDLE_ADVERTS_PER_SECOND: usize = 10;

/// Interval between two adverts to the same member if neither node votes, in seconds: one for every 10 members,
/// rounded up, from 1 to 255.
#[must_use]
pub(crate) fn idle_pause(members: usize) -> u8 {
    u8::try_from(members.div_ceil(MAX_IDLE_ADVERTS_PER_SECOND)).unwrap_or(u8::MAX).max(1)
}

/// The two configured timers. All others follow from them.
///
/// The default is an advert every 50 ms and a lease of 500 ms. While nodes have different leases, the shorter one
/// counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timers {
    /// Interval between two adverts to each voter: 5 ms to 10 s. See also [`Timers::steady_advert`].
    ///
    /// A shorter interval detects failures sooner, but costs more packets and CPU time.
    pub advert: Duration,
    /// Time for which a voter keeps a grant after the advert that renewed it: 50 ms to 60 s, and at least 4 times
    /// `advert`.
    ///
    /// If it is shorter than 4 adverts, it can end before a lost packet is made up for: the VIP then moves although
    /// its owner works. If it is short and the host wakes threads late, owners lose their leases as well (see
    /// [`Timers::lateness`]). If it is long, so is the outage after a failure: about one lease.
    pub lease: Duration,
}

impl Timers {
    /// These timers, or faster ones if a voter's lease is shorter.
    pub(crate) fn within(self, lease: Duration) -> Timers {
        let lease = lease.max(MIN_LEASE);
        if lease < self.lease {
            Timers { advert: self.advert.min(lease / PROFILE_ADVERTS), lease }
        } else {
            self
        }
    }

    /// Interval between two adverts while all answers arrive: a fifth of the lease, but one to two times `advert`.
    #[must_use]
    pub fn steady_advert(&self) -> Duration {
        (self.lease / 5).clamp(self.advert, self.advert * 2)
    }

    /// Time for which the owner counts a grant, from the moment it sent the advert. With a lease of 500 ms, it is
    /// 399 ms.
    ///
    /// It is shorter than the voter's lease by the drift of both clocks and a margin of 10 ms. So the owner always
    /// stops before a voter can grant the VIP to another node.
    #[must_use]
    pub fn holder(&self) -> Duration {
        self.holder_of(self.lease)
    }

    /// K2: how long a change of the fence may wait before this node hands its VIPs over. `shortest_entry`: the time for
    /// which its shortest entry was opened, or zero without an entry.
    #[must_use]
    pub fn fence_patience(&self, shortest_entry: Duration) -> Duration {
        self.lease.max(shortest_entry) / 2
    }

    /// Like [`Timers::holder`], for a voter with the lease `voter`: the shorter of the two leases counts.
    #[must_use]
    pub(crate) fn holder_of(&self, voter: Duration) -> Duration {
        let micros = micros(self.lease.min(voter));
        let slow = micros * (1_000_000 - DRIFT_PPM) / (1_000_000 + DRIFT_PPM);
        Duration::from_micros(slow).saturating_sub(LEASE_MARGIN)
    }

    /// Time for which a voter grants nothing after its start, because it may have forgotten earlier grants (V0). With
    /// a lease of 500 ms, it is 621 ms.
    #[must_use]
    pub fn silence(&self) -> Duration {
        Timers::silence_of(self.lease)
    }

    /// Like [`Timers::silence`], for another lease: the time after which a grant has ended for certain, whatever the
    /// clocks do.
    #[must_use]
    pub fn silence_of(lease: Duration) -> Duration {
        let fast = micros(lease) * (1_000_000 + DRIFT_PPM) / (1_000_000 - DRIFT_PPM);
        Duration::from_micros(fast) + LEASE_MARGIN
    }

    /// Time for which a host does not count after it was last taken for a copy (V1, V8): 5 s, or [`Timers::silence`] if
    /// that is longer. After a network failure, nodes need up to 4 s to connect to both hosts again.
    #[must_use]
    pub(crate) fn copy_timeout(&self) -> Duration {
        self.silence().max(Duration::from_secs(5))
    }

    /// Longest delay with which a host may wake a thread, 999 times out of 1,000: a quarter of the lease.
    ///
    /// On a slower host, the daemon warns, because it may lose its leases.
    #[must_use]
    pub fn lateness(&self) -> Duration {
        self.lease / 4
    }

    /// An interruption that is shorter than this ends no lease.
    #[must_use]
    pub fn tolerance(&self) -> Duration {
        self.holder().saturating_sub(self.steady_advert())
    }

    /// Time without an advert after which a peer has failed and is no longer a candidate: 6 adverts.
    #[must_use]
    pub fn silent_after(&self) -> Duration {
        self.advert * FAILED_AFTER_ADVERTS
    }

    /// Time without an advert after which a peer is suspect: 3 adverts. With two voters, the other one then sends ARP
    /// probes.
    #[must_use]
    pub(crate) fn suspect_after(&self) -> Duration {
        self.advert * (FAILED_AFTER_ADVERTS / 2)
    }
}

/// The duration in whole milliseconds.
pub(crate) fn ms(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

fn micros(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX / 2_000_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAN: Timers = Timers { advert: Duration::from_millis(50), lease: Duration::from_millis(500) };

    #[test]
    fn owner_stops_before_a_voter_can_grant_again() {
        assert_eq!(LAN.holder().as_millis(), 399);
        assert_eq!(LAN.silence().as_millis(), 621);
    }

    #[test]
    fn idle_adverts_are_limited_to_ten_per_second() {
        assert_eq!([0, 1, 10, 11, 97, 10_000].map(idle_pause), [1, 1, 1, 2, 10, 255]);
    }

    #[test]
    fn time_since_a_later_moment_is_zero() {
        let (early, late) = (Instant::from_micros(5), Instant::from_micros(9));
        assert_eq!(late.since(early), Duration::from_micros(4));
        assert_eq!(early.since(late), Duration::ZERO);
    }
}
