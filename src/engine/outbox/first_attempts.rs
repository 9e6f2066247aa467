//! Spreads an observer's first attempts to connect to VIPs. The kernel sends a broadcast for each, and a switch may limit those.

use crate::time::Instant;
use std::time::Duration;

const AT_ONCE: u32 = 4;
const INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone, Default)]
pub(crate) struct FirstAttempts {
    /// When the admitted attempts would be over, if each took [`INTERVAL`].
    busy_until: Instant,
}

impl FirstAttempts {
    /// Whether another one may begin now. If so, it is counted.
    pub(crate) fn admit(&mut self, now: Instant) -> bool {
        if self.busy_until.since(now) > INTERVAL * (AT_ONCE - 1) {
            return false;
        }

        self.busy_until = self.busy_until.max(now) + INTERVAL;
        true
    }
}
