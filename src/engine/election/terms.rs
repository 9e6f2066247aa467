//! Terms rise (I2) whatever the wall clocks show, and no node can use them up (V7).
//!
//! Each node stores a *ceiling*, a term well above all that it knows. Its next incarnation begins there.

use haclusterd_proto::Term;

/// Terms up to this one count at once. It is above the first term for any time that a kernel can show (the year 2262).
pub(crate) const LAST_PLAIN_TERM: Term = Term(1 << 44);
/// Higher terms count step by step, by this much for each advert.
const MAX_STEP: u64 = 1000;
/// Higher terms do not count at all. Steps would need decades to get there.
const LAST_TERM: Term = Term(1 << 46);
/// A ceiling is this far ahead, in seconds. With less than 250, the metric for BGP might not fall after a restart ([`Term::metric`]).
const CEILING_LEAD_S: u64 = 300;
/// A clock that is further ahead of the ceiling is not used. It is probably wrong, and terms never fall again.
const MAX_CLOCK_LEAD_S: u64 = 30 * 24 * 3600;

/// What a node stores about its terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredTerm {
    /// The first term of the next incarnation.
    pub ceiling: Term,
    /// The number of the start that has stored it.
    pub generation: u64,
}

/// The first term of a new incarnation. `last_generation`, `generation`: the numbers of the last start and this one. `wall`: seconds
/// since 1970.
///
/// The clock only helps if nodes have lost their state, for example by a restore from a backup.
#[must_use]
pub fn first(stored: Option<StoredTerm>, (last_generation, generation): (u64, u64), wall: u64) -> Term {
    let ceiling = stored.map(|stored| stored.ceiling).unwrap_or_default();
    let start = match stored {
        Some(stored) if stored.generation == last_generation => {
            if wall <= ceiling.0 / 1000 + MAX_CLOCK_LEAD_S { wall } else { 0 }
        }
        // A release without a ceiling may have run, and its terms began at such a number.
        _ => generation,
    };
    ceiling.max(Term::first(start).min(LAST_PLAIN_TERM))
}

/// V7: how much of a term that another node reports counts. `own`: the term that this node has.
pub(crate) fn believed(reported: Term, own: Term) -> Term {
    if reported > LAST_TERM {
        Term::default()
    } else {
        reported.min(Term(own.max(LAST_PLAIN_TERM).0 + MAX_STEP))
    }
}

/// V7: the lowest term in which a majority can grant a VIP. `terms`: those of the voters that are in contact.
pub(crate) fn of_majority(terms: impl Iterator<Item = Term>, quorum: usize) -> Term {
    let mut terms: Vec<Term> = terms.filter(|term| *term <= LAST_TERM).collect();
    terms.sort_unstable();
    terms.get(quorum.saturating_sub(1)).copied().unwrap_or_default()
}

/// Keeps the ceiling ahead of the terms.
#[derive(Clone, Debug)]
pub(crate) struct Ceiling {
    /// The first term of this incarnation.
    pub first: Term,
    highest: Term,
    /// `None`: this node stores no ceiling.
    stored: Option<Term>,
}

impl Ceiling {
    /// `first_term`: `None` if the node stores no ceiling. Terms then begin at the number of this start.
    pub(crate) fn new(first_term: Option<Term>, generation: u64) -> Ceiling {
        let first = first_term.unwrap_or(Term::first(generation));
        Ceiling { first, highest: first, stored: first_term }
    }

    /// Notes a term that is in use, or may be soon.
    pub(crate) fn note(&mut self, term: Term) {
        if self.stored.is_some() {
            self.highest = self.highest.max(term);
        }
    }

    /// Returns a new ceiling if it must be stored. That happens at the start, and then once in a thousand terms.
    pub(crate) fn take_new(&mut self) -> Option<Term> {
        let ceiling = Term::first(self.highest.0 / 1000 + CEILING_LEAD_S);
        let stored = self.stored.as_mut().filter(|stored| **stored < ceiling)?;
        *stored = ceiling;
        Some(ceiling)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_800_000_000;
    const YEAR: u64 = 365 * 24 * 3600;

    #[test]
    fn clock_only_raises_the_first_term_if_it_is_plausible() {
        let stored = Some(StoredTerm { ceiling: Term::first(NOW), generation: 7 });
        for (wall, expected) in [(0, NOW), (NOW + 60, NOW + 60), (NOW + YEAR, NOW)] {
            assert_eq!(first(stored, (7, wall.max(8)), wall), Term::first(expected));
        }
        assert_eq!(
            first(stored, (NOW + YEAR, NOW + YEAR + 1), 0),
            Term::first(NOW + YEAR + 1),
            "another release ran"
        );
        assert_eq!(first(None, (0, u64::MAX), 0), LAST_PLAIN_TERM);
    }

    #[test]
    fn one_voter_of_three_cannot_set_the_term() {
        assert_eq!(of_majority([Term(5), LAST_TERM, Term(4)].into_iter(), 2), Term(5));
        assert_eq!(of_majority([Term(5), Term::MAX].into_iter(), 2), Term::default());
    }
}
