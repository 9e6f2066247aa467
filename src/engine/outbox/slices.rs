//! Adds the addresses of many VIPs in slices. The daemon reads no message while the kernel works, so their leases would end.

use crate::time::Instant;
use haclusterd_proto::VipId;
use std::collections::BTreeSet;
use std::time::Duration;

const SIZE: usize = 128;
/// The next slice waits until the daemon's queues are empty, but at most for this long.
const MAX_PAUSE: Duration = Duration::from_millis(30);
/// About the time in which a host adds and announces a VIP.
const TIME_PER_VIP: Duration = Duration::from_micros(200);

#[derive(Clone, Default)]
pub(crate) struct Slices {
    /// Number of VIPs in the present slice.
    used: usize,
    waiting: BTreeSet<VipId>,
    /// From when the next slice may begin. `None`: that is not known yet, or no VIP waits.
    next_at: Option<Instant>,
}

impl Slices {
    /// Whether the VIP's addresses may be added now. If not, [`Slices::next`] returns it later.
    pub(crate) fn admit(&mut self, vip: VipId) -> bool {
        if self.used == SIZE {
            self.waiting.insert(vip);
            return false;
        }

        self.used += 1;
        true
    }

    pub(crate) fn kernel_answered(&mut self, now: Instant) {
        if self.waiting.is_empty() {
            self.used = 0;
        } else {
            self.next_at = Some(now);
        }
    }

    /// Begins the next slice if that is due, and returns its VIPs. `is_idle`: no message waits.
    pub(crate) fn next(&mut self, is_idle: bool, now: Instant) -> Vec<VipId> {
        if self.next_at.take_if(|at| (is_idle && *at <= now) || now.since(*at) >= MAX_PAUSE).is_none() {
            return Vec::new();
        }

        self.used = 0;
        let vips = std::iter::from_fn(|| self.waiting.pop_first()).take(SIZE).collect();
        // These may all have been released, so that the kernel has nothing to answer.
        self.next_at = (!self.waiting.is_empty()).then(|| now + MAX_PAUSE);
        vips
    }

    /// How long the waiting VIPs will take. Their first announcements matter more than the repetitions of others.
    pub(crate) fn remaining_time(&self) -> Duration {
        TIME_PER_VIP * u32::try_from(self.waiting.len()).unwrap_or(u32::MAX)
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.next_at
    }
}
