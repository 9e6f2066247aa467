//! P7: one of two voters that misses the owner may be cut off itself. It is *in doubt* until a neighbor has answered,
//! and the owner has stayed silent afterwards. Usually, that is settled before the takeover.

use crate::schedule::Next;
use crate::time::Instant;
use serde::Serialize;
use std::time::Duration;

/// After a neighbor's answer, the owner has this long to answer too. It gets two probes meanwhile.
const OWNER_TIMEOUT: Duration = Duration::from_millis(50);
/// A doubt is urgent for this long: a new owner repeats its announcements, which draw clients once the network is back.
const URGENT_TIME: Duration = Duration::from_secs(6);
/// Further VIPs wait for a neighbor or an advert, because their probes would flood the network.
const MAX_URGENT_VIPS: usize = 16;
/// Interval between two probes of the neighbors while the doubt is urgent, and afterwards.
const URGENT_INTERVAL: Duration = Duration::from_millis(100);
const SLOW_INTERVAL: Duration = Duration::from_secs(1);

/// Which of the two voters has failed, as far as this one knows.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Doubt(State);

#[derive(Clone, Debug, Default, Serialize)]
enum State {
    /// This node misses no owner.
    #[default]
    Absent,
    Open {
        urgent_until: Instant,
        probe_at: Instant,
        /// When the doubt ends unless the owner answers. `None`: no neighbor has answered since the owner did.
        ends_at: Option<Instant>,
    },
    /// The fault is the owner's.
    Settled,
}

impl Doubt {
    /// Notes that the owner is missing.
    pub fn begin(&mut self, now: Instant) {
        if self.is_absent() {
            self.0 = State::Open { urgent_until: now + URGENT_TIME, probe_at: now, ends_at: None };
        }
    }

    /// Whether this node neither misses the owner nor has taken its place.
    pub fn is_absent(&self) -> bool {
        matches!(self.0, State::Absent)
    }

    pub fn is_open(&self) -> bool {
        matches!(self.0, State::Open { .. })
    }

    /// Whether this node must probe the VIP as often as before a takeover. `position`: that of the VIP among all.
    pub fn is_urgent(&self, position: usize, now: Instant) -> bool {
        let State::Open { urgent_until, ends_at, .. } = self.0 else { return false };
        ends_at.is_some() || (now < urgent_until && position < MAX_URGENT_VIPS)
    }

    pub fn neighbor_answered(&mut self, now: Instant) {
        if let State::Open { ends_at, .. } = &mut self.0 {
            ends_at.get_or_insert(now + OWNER_TIMEOUT);
        }
    }

    /// Returns true if the caller must probe the neighbors now.
    pub fn step(&mut self, owner_answers: bool, now: Instant) -> bool {
        let State::Open { urgent_until, probe_at, ends_at } = &mut self.0 else { return false };
        if owner_answers {
            *ends_at = None;
            return false;
        }
        if let Some(end) = *ends_at {
            if now >= end {
                self.0 = State::Settled;
            }
            return false;
        }
        if now < *probe_at {
            return false;
        }

        *probe_at = now + if now < *urgent_until { URGENT_INTERVAL } else { SLOW_INTERVAL };
        true
    }

    /// When the doubt ends, or the neighbors must be probed.
    pub fn next(&self, now: Instant) -> Next {
        let at = match self.0 {
            State::Open { probe_at, ends_at, .. } => ends_at.or(Some(probe_at)),
            State::Absent | State::Settled => None,
        };
        Next::changes(&[at], now)
    }
}
