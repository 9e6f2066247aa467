//! G10: a node that was unreachable only stands in for an owner whose service is dead.
//!
//! Its firewall may still be closed, and that takes some seconds to show. One client that it admits would hide it for good. So
//! in doubt, the VIP returns as soon as another node would serve it.

use crate::time::Instant;

#[derive(Clone, Default)]
pub(in crate::vip) struct StandIn {
    /// Until when this node would have refused the VIP.
    until: Instant,
    /// The VIP has answered a client or an observer here.
    has_answered: bool,
    /// Observers have missed it here. They may stop reporting that.
    was_missed: bool,
}

impl StandIn {
    pub fn until(until: Instant) -> StandIn {
        StandIn { until, ..StandIn::default() }
    }

    pub fn note_answer(&mut self) {
        self.has_answered = true;
    }

    pub fn note_miss(&mut self) {
        self.was_missed = true;
    }

    /// Whether this node must watch its clients.
    pub fn awaits_answer(&self, now: Instant) -> bool {
        now < self.until && !self.has_answered
    }

    /// Whether the VIP may still be closed here. `is_observed`: the previous owner can try it.
    pub fn is_in_doubt(&self, is_observed: bool, now: Instant) -> bool {
        now < self.until && (!self.has_answered || self.was_missed || !is_observed)
    }

    pub fn ends_at(&self) -> Instant {
        self.until
    }
}
