//! The veto of a configured gateway: a node only takes over from a silent voter while the gateway answers.

use crate::time::Instant;
use std::time::Duration;

/// An answer permits a takeover for this long.
const TIMEOUT: Duration = Duration::from_millis(300);
/// Interval between two probes while no takeover is near.
const CALM_INTERVAL: Duration = Duration::from_secs(1);
/// Interval before a takeover. The next answer arrives in time.
const URGENT_INTERVAL: Duration = Duration::from_millis(200);
/// The gateway is reported once it has answered no probe for this long.
const REPORT_DELAY: Duration = Duration::from_secs(5);

/// The probes of the gateway, and its answers.
#[derive(Clone, Default)]
pub(crate) struct Gateway {
    /// When it last answered while the other voter was suspect. `None`: never.
    answered_at: Option<Instant>,
    probed_at: Instant,
    /// When the first probe since its last answer was sent. `None`: there was no such probe.
    awaited_since: Option<Instant>,
    /// The last probe was sent because a takeover was near.
    was_urgent: bool,
}

impl Gateway {
    /// `is_suspect`: the other voter is. An earlier answer permits no takeover, because this node may have been cut off since.
    pub(crate) fn answered(&mut self, is_suspect: bool, now: Instant) {
        self.awaited_since = None;
        if is_suspect {
            self.answered_at = Some(now);
        }
    }

    /// Forgets unanswered probes, because this node needs no gateway.
    pub(crate) fn forget(&mut self) {
        self.awaited_since = None;
    }

    /// Whether its probes have been unanswered for a while.
    pub(crate) fn is_missing(&self) -> bool {
        self.awaited_since.is_some_and(|at| self.probed_at.since(at) >= REPORT_DELAY)
    }

    /// Whether it has answered just now.
    pub(crate) fn answers(&self, now: Instant) -> bool {
        self.answered_at.is_some_and(|at| now.since(at) < TIMEOUT)
    }

    /// Returns true if the caller must probe the gateway now. `is_urgent`: a takeover may be near.
    pub(crate) fn probe(&mut self, is_urgent: bool, now: Instant) -> bool {
        let interval = match (is_urgent, self.was_urgent) {
            (false, _) => CALM_INTERVAL,
            (true, false) => Duration::ZERO,
            (true, true) => URGENT_INTERVAL,
        };
        self.was_urgent = is_urgent;

        let is_due = now.since(self.probed_at) >= interval;
        if is_due {
            self.probed_at = now;
            self.awaited_since.get_or_insert(now);
        }
        is_due
    }
}
