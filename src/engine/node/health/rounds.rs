//! G11: tells a router that only this host has lost from one that is away for all hosts.
//!
//! A move cannot help if the router is away. But hosts notice its outage and its return at different moments, so comparing their
//! last results would move the VIP there and back. Instead, a check that has passed keeps an *excuse* until another node has had
//! an answer between two of its own unanswered rounds:
//!
//! ```text
//! this node      ask ....... nothing      ask ....... nothing
//! another node        ask .. answer
//! ```
//! The router was then there in between, so no single outage explains both silences. The price: with `fall = 1`, the check
//! needs a second round.

use crate::time::Instant;
use std::time::Duration;

/// An answer of the gateway, to this node or to another one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Answer {
    /// When the round began.
    pub asked: Instant,
    pub arrived: Instant,
}

/// What an unanswered round can rely on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Company {
    /// Another running node has a check of this name, and would report its answers.
    pub has_other_check: bool,
    /// The previous incarnation has left VIPs to this one, so its checks have passed.
    pub is_resuming: bool,
}

/// The recent rounds of one check.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Rounds {
    last_answer: Option<Answer>,
    /// When the last unanswered round ended, and the other nodes were asked.
    others_asked_at: Instant,
    phase: Phase,
}

#[derive(Clone, Copy, Debug, Default)]
enum Phase {
    #[default]
    NoResult,
    /// Only `rise` and `fall` count, until the check is up after an answer.
    Plain,
    /// The last round had an answer, and a later silence will be excused.
    Answered,
    Silent {
        /// When the first and the last of the unanswered rounds in a row began.
        first: Instant,
        last: Instant,
        /// The earliest answer that another node has asked for after `first`.
        answer_elsewhere: Option<Instant>,
    },
}

impl Rounds {
    /// `is_up`: the check is up by `rise` and `fall`, with this answer.
    pub(crate) fn on_answer(&mut self, answer: Answer, is_up: bool) {
        self.last_answer = Some(answer);
        self.phase = if is_up || self.has_excuse() { Phase::Answered } else { Phase::Plain };
    }

    /// `asked`: when the unanswered round began.
    pub(crate) fn on_silence(&mut self, asked: Instant, company: Company, now: Instant) {
        self.others_asked_at = now;

        let begun = Phase::Silent { first: asked, last: asked, answer_elsewhere: None };
        self.phase = match self.phase {
            _ if !company.has_other_check => Phase::Plain,
            Phase::NoResult if company.is_resuming => begun,
            Phase::NoResult | Phase::Plain => Phase::Plain,
            Phase::Answered => begun,
            Phase::Silent { first, answer_elsewhere, .. } => {
                Phase::Silent { first, last: asked, answer_elsewhere }
            }
        };
        self.judge();
    }

    /// The host could not even ask.
    pub(crate) fn on_own_fault(&mut self) {
        self.phase = Phase::Plain;
    }

    /// Takes the ages that another node has reported. It has measured them between this node's request and `now`, so a slow
    /// reply can only be weaker evidence.
    pub(crate) fn on_answer_elsewhere(&mut self, asked_age: Duration, answer_age: Duration, now: Instant) {
        let answer =
            Answer { asked: self.others_asked_at.before(asked_age), arrived: now.before(answer_age) };

        // A router that has just died may still have answered an earlier question.
        if let Phase::Silent { first, answer_elsewhere, .. } = &mut self.phase
            && answer.asked > *first
        {
            *answer_elsewhere = Some(answer_elsewhere.unwrap_or(answer.arrived).min(answer.arrived));
        }
        self.judge();
    }

    fn judge(&mut self) {
        if let Phase::Silent { last, answer_elsewhere: Some(arrived), .. } = self.phase
            && arrived < last
        {
            self.phase = Phase::Plain;
        }
    }

    /// Whether the check counts as passed, even if it is down by `rise` and `fall`.
    pub(crate) fn has_excuse(&self) -> bool {
        matches!(self.phase, Phase::Answered | Phase::Silent { .. })
    }

    /// `None`: there was none.
    pub(crate) fn last_answer(&self) -> Option<Answer> {
        self.last_answer
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise, the router's return would fail the check on the node that gets its first answer.
    #[test]
    fn excuse_lasts_while_the_check_still_needs_answers_to_be_up() {
        let at = |seconds| Instant::default() + Duration::from_secs(seconds);
        let mut rounds = Rounds::default();
        rounds.on_answer(Answer { asked: at(1), arrived: at(1) }, true);
        rounds.on_silence(at(2), Company { has_other_check: true, is_resuming: false }, at(3));

        rounds.on_answer(Answer { asked: at(4), arrived: at(4) }, false);
        assert!(rounds.has_excuse());
    }
}
