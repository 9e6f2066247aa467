//! The last times at which this node and a voter stood still, and whether that has ended a lease.

use crate::text::event::Lapse;
use crate::time::{Instant, Timers};
use std::time::Duration;

/// No rule of the ownership protocol depends on this: it only delays requests, and explains why a lease has expired.
#[derive(Clone, Default)]
pub(crate) struct Stalls {
    /// When this node's last stall ended, how long it was, and whether the daemon was busy.
    own: Option<(Instant, Duration, bool)>,
    /// The stall that a voter has reported since the lease expired.
    of_voter: Option<Lapse>,
    /// When a lease ended whose cause only the voters' next answers will show.
    unexplained: Option<Instant>,
    /// A stall has ended the last lease.
    has_caused_lapse: bool,
}

impl Stalls {
    pub(crate) fn note_own(&mut self, length: Duration, is_busy: bool, now: Instant) {
        self.own = Some((now, length, is_busy));
    }

    pub(crate) fn note_voter(&mut self, name: String, length: Duration) {
        self.of_voter = Some(Lapse::VoterPaused(name, length.as_millis()));
    }

    /// Until when a silent owner may only have shared this node's last stall.
    pub(crate) fn doubt_until(&self, timers: &Timers) -> Instant {
        self.own.map_or_else(Instant::default, |(end, ..)| end + timers.lease)
    }

    /// Until when no owner must hand a VIP over to this node. It would delay its request, so a third node would take the VIP and
    /// hand it over again. `None`: its last stall was short. Those can be so frequent that it would never be ready.
    pub(crate) fn unready_until(&self, timers: &Timers) -> Option<Instant> {
        self.own.filter(|(_, length, _)| *length >= timers.lease / 2).map(|_| self.doubt_until(timers))
    }

    /// How long an advert that is read now may have waited for this node.
    pub(crate) fn advert_wait(&self, timers: &Timers, now: Instant) -> Duration {
        self.own
            .filter(|(end, ..)| now.since(*end) < timers.advert)
            .map_or(Duration::ZERO, |(_, length, _)| length)
    }

    /// Notes that a lease has ended for lack of answers. Returns the cause, if it is on this host.
    pub(crate) fn lapsed(&mut self, timers: &Timers, now: Instant) -> Option<Lapse> {
        let own = self.own.filter(|_| now < self.doubt_until(timers));
        (self.has_caused_lapse, self.unexplained) = (own.is_some(), own.is_none().then_some(now));
        own.map(
            |(_, length, is_busy)| {
                if is_busy { Lapse::Busy(length.as_millis()) } else { Lapse::Paused(length.as_millis()) }
            },
        )
    }

    /// When the lease ended that [`Stalls::explain`] must still explain.
    pub(crate) fn unexplained(&self) -> Option<Instant> {
        self.unexplained
    }

    /// Why that lease has expired, once the voters answer again. `otherwise`: the cause if none of them has paused.
    pub(crate) fn explain(&mut self, otherwise: Lapse) -> Lapse {
        self.unexplained = None;
        let pause = self.of_voter.take();
        self.has_caused_lapse = pause.is_some();
        pause.unwrap_or(otherwise)
    }

    /// Whether a stall has ended the last lease. Only true once for each.
    pub(crate) fn take_excuse(&mut self) -> bool {
        std::mem::take(&mut self.has_caused_lapse)
    }
}
