//! Gives the first VIPs of a large handover a head start.
//!
//! Each step of a handover takes some time for each VIP. If a thousand VIPs took each step together, none would have its next owner
//! before most of the work is done.

use super::time::Instant;
use std::time::Duration;

/// Number of VIPs that are handed over first. Their bids fit into one packet.
const FIRST_VIPS: usize = 16;
/// Time for which the others wait. Further parts would take longer in all, because each needs adverts and answers of its own.
const HEAD_START: Duration = Duration::from_millis(8);
/// VIPs that are handed over within this time belong to the same handover.
const HANDOVER_DURATION: Duration = Duration::from_secs(1);

/// The latest handover of this node.
#[derive(Clone, Default)]
pub(crate) struct HeadStart {
    began: Instant,
    /// Number of VIPs since then.
    vips: usize,
    /// Until when further VIPs wait. It counts from the last of the first VIPs, because a single VIP may have moved shortly before.
    end: Instant,
}

impl HeadStart {
    /// Counts a VIP that this node begins to hand over.
    pub fn count(&mut self, now: Instant) {
        if now.since(self.began) >= HANDOVER_DURATION {
            *self = HeadStart { began: now, ..HeadStart::default() };
        }
        self.vips += 1;
        if self.vips == FIRST_VIPS {
            self.end = now + HEAD_START;
        }
    }

    /// Until when further VIPs must wait. `None`: they need not.
    pub fn end(&self, now: Instant) -> Option<Instant> {
        Some(self.end).filter(|end| now < *end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_vip_shortly_before_does_not_use_up_the_head_start() {
        let (earlier, now) = (Instant::from_micros(5_000_000), Instant::from_micros(5_100_000));
        let mut head_start = HeadStart::default();
        head_start.count(earlier);
        for _ in 1..FIRST_VIPS {
            assert_eq!(head_start.end(now), None);
            head_start.count(now);
        }
        assert_eq!(head_start.end(now), Some(now + HEAD_START));
        head_start.count(now + HEAD_START);
        assert_eq!(head_start.end(now + HEAD_START), None);
    }
}
