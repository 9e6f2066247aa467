//! P8: notices an *interlude*, in which the other one of two voters has taken the VIP over although this node kept it.
//! The other node has then run its hooks, so this one must repeat its own.

use crate::schedule::Next;
use crate::time::Instant;
use haclusterd_proto::{Incarnation, Term};
use std::time::Duration;

/// An interlude has several signs. It is over once there was none for this long.
const QUIET_TIME: Duration = Duration::from_millis(300);

/// An owner's signs of an interlude.
#[derive(Clone, Debug, Default)]
pub(super) struct Interlude {
    /// The other voter's last advert before a silence, and its highest term. `None`: its adverts arrive.
    before_silence: Option<((Incarnation, u64), Term)>,
    ends_at: Option<Instant>,
}

impl Interlude {
    /// Notes a sign of an interlude.
    pub fn note(&mut self, now: Instant) {
        self.ends_at = Some(now + QUIET_TIME);
    }

    /// Notes the last advert of the other voter before its silence.
    pub fn note_silence(&mut self, advert: (Incarnation, u64), term: Term) {
        self.before_silence = Some((advert, term));
    }

    /// Notes a present advert. Returns true if its sender has begun a term during its silence. A restart raises the
    /// term too, and so does this node's `own` one.
    pub fn shows_takeover(&mut self, advert: (Incarnation, u64), term: Term, own: Term) -> bool {
        // An answer can end the silence before a new advert has arrived.
        let Some((last, before)) = self.before_silence.take_if(|(last, _)| *last != advert) else {
            return false;
        };
        last.0 == advert.0 && term > before.max(own)
    }

    /// Returns true once for each interlude, when it is over.
    pub fn take_end(&mut self, now: Instant) -> bool {
        self.ends_at.take_if(|end| now >= *end).is_some()
    }

    pub fn next(&self, now: Instant) -> Next {
        Next::changes(&[self.ends_at], now)
    }
}
