//! Whether the other voter is gone, or this node is cut off. That is a fact about a network, not about a VIP.
//!
//! ```text
//!               adverts are missing                a neighbor answers              50 ms
//!   InContact ---------------------> MaybeIsolated ------------------> Confirming -------> PeerGone
//!                                          ^
//!                                          | it stops
//!   any state ---------------------> PeerAnswers
//!               the other voter answers for a VIP
//! ```
//! An advert leads back to `InContact`.

use crate::time::Instant;
use serde::Serialize;
use std::time::Duration;

/// After a neighbor's answer, the other voter has this long to answer too.
const PEER_TIMEOUT: Duration = Duration::from_millis(50);
/// For so long, a new owner would repeat its announcement, which draws clients if the network returns. The last repetition is later.
/// It serves hosts that know no neighbor.
const URGENT_TIME: Duration = Duration::from_secs(5);

/// What this node knows of one network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) enum Segment {
    /// Adverts arrive, or no VIP on this network depends on them.
    #[default]
    InContact,
    /// No host has answered since then.
    MaybeIsolated { since: Instant },
    /// A neighbor has answered. The network may only just have returned, so the other voter gets time to answer too.
    Confirming { since: Instant },
    /// The other voter answers for a VIP, but sends no adverts.
    PeerAnswers { since: Instant },
    /// The fault is that of the other voter.
    PeerGone,
}

impl Segment {
    /// Called while the other voter's adverts are missing.
    pub(super) fn step(&mut self, peer_answers: bool, now: Instant) {
        *self = match *self {
            Segment::PeerAnswers { .. } if peer_answers => *self,
            _ if peer_answers => Segment::PeerAnswers { since: now },
            Segment::InContact | Segment::PeerAnswers { .. } => Segment::MaybeIsolated { since: now },
            Segment::Confirming { since } if now >= since + PEER_TIMEOUT => Segment::PeerGone,
            unchanged => unchanged,
        };
    }

    pub(super) fn neighbor_answered(&mut self, now: Instant) {
        if let Segment::MaybeIsolated { .. } = self {
            *self = Segment::Confirming { since: now };
        }
    }

    /// False while this node may be cut off.
    pub(crate) fn is_connected(self) -> bool {
        !matches!(self, Segment::MaybeIsolated { .. } | Segment::Confirming { .. })
    }

    /// Since when the other voter may own VIPs of which this node has not learned. `None`: it is in contact, or gone.
    pub(super) fn in_question_since(self) -> Option<Instant> {
        match self {
            Segment::MaybeIsolated { since }
            | Segment::Confirming { since }
            | Segment::PeerAnswers { since } => Some(since),
            Segment::InContact | Segment::PeerGone => None,
        }
    }

    /// Until when an owner expects the other voter at any moment.
    pub(crate) fn urgent_until(self) -> Option<Instant> {
        self.in_question_since().map(|since| since + URGENT_TIME)
    }

    /// When the time alone changes the state.
    pub(super) fn deadline(self) -> Option<Instant> {
        let Segment::Confirming { since } = self else { return None };
        Some(since + PEER_TIMEOUT)
    }
}
