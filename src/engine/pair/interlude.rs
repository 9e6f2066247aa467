//! P8: notices an *interlude*, in which the other voter has taken the VIP over although this node kept it. The other node has then run
//! its hooks and written the history, so this one must have the last word.

use crate::time::Instant;
use haclusterd_proto::{Incarnation, Term};
use std::time::Duration;

/// An interlude has several signs. It is over once there was none for this long.
const QUIET_TIME: Duration = Duration::from_millis(300);

/// How an owner has learned of an interlude. The later one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Sign {
    /// The other voter's term has risen. It also does if that voter grants the VIP again.
    RisenTerm,
    /// Its adverts, its answers or its release.
    Certain,
}

/// An owner's signs of an interlude.
#[derive(Clone, Debug, Default)]
pub(super) struct Interlude {
    /// The other voter's last advert before a silence, and its highest term. `None`: its adverts arrive.
    before_silence: Option<((Incarnation, u64), Term)>,
    /// The best sign so far, and when the interlude ends.
    pending: Option<(Sign, Instant)>,
}

impl Interlude {
    pub(crate) fn note(&mut self, sign: Sign, now: Instant) {
        let best = self.pending.map_or(sign, |(known, _)| known.max(sign));
        self.pending = Some((best, now + QUIET_TIME));
    }

    /// Notes the last advert of the other voter before its silence.
    pub(crate) fn note_silence(&mut self, advert: (Incarnation, u64), term: Term) {
        self.before_silence = Some((advert, term));
    }

    /// Notes a present advert. Returns true if its sender has begun a term during its silence. A restart raises the
    /// term too, and so does this node's `own` one.
    pub(crate) fn shows_takeover(&mut self, advert: (Incarnation, u64), term: Term, own: Term) -> bool {
        // An answer can end the silence before a new advert has arrived.
        let Some((last, before)) = self.before_silence.take_if(|(last, _)| *last != advert) else {
            return false;
        };
        last.0 == advert.0 && term > before.max(own)
    }

    /// Returns the best sign once for each interlude, when it is over.
    pub(crate) fn take_end(&mut self, now: Instant) -> Option<Sign> {
        self.pending.take_if(|(_, end)| now >= *end).map(|(sign, _)| sign)
    }

    pub(crate) fn ends_at(&self) -> Option<Instant> {
        self.pending.map(|(_, end)| end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_term_that_the_other_voter_has_begun_in_its_silence_shows_a_takeover() {
        let after_silence = |incarnation, term, own| {
            let mut interlude = Interlude::default();
            interlude.note_silence((Incarnation(1), 7), Term(5));
            interlude.shows_takeover((Incarnation(incarnation), 20), Term(term), Term(own))
        };

        assert!(after_silence(1, 6, 5));
        assert!(!after_silence(1, 5, 5), "the same term");
        assert!(!after_silence(2, 6, 5), "a restart");
        assert!(!after_silence(1, 6, 6), "this node's own term");
    }
}
