//! Remembers which lasting alerts a receiver has got, so that it only learns the end of those that have begun.

use super::Told;
use haclusterd_proto::summary::State;
use std::collections::BTreeMap;

/// A lasting alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// A node does not know whether the VIPs are served.
    CutOff,
    /// The verdict is `DEGRADED`.
    Degraded,
    /// The verdict is `DOWN`.
    Down,
}

impl Condition {
    /// All lasting alerts.
    pub const ALL: [Condition; 3] = [Condition::CutOff, Condition::Degraded, Condition::Down];

    /// The alert for a node's verdict. `None`: all is well.
    #[must_use]
    pub fn of(state: State, is_cut_off: bool) -> Option<Condition> {
        match state {
            _ if is_cut_off => Some(Condition::CutOff),
            State::Ok => None,
            State::Degraded => Some(Condition::Degraded),
            State::Down => Some(Condition::Down),
        }
    }

    /// Whether a message about the `present` condition ends this one.
    #[must_use]
    pub fn is_ended_by(self, present: Option<Condition>) -> bool {
        match present {
            None => true,
            // A node that is cut off must not contradict the others, and they cannot speak for it.
            Some(other) => other != self && other != Condition::CutOff && self != Condition::CutOff,
        }
    }
}

/// For each condition, the numbers of the last alerts that have begun and ended it.
#[derive(Debug, Default)]
pub struct Fired(BTreeMap<Condition, (u64, u64)>);

impl Fired {
    /// Notes an alert of any node, in any order. After a split, both sides have sent some.
    pub fn note(&mut self, told: &Told) {
        let present = Condition::of(told.situation.state(), told.is_cut_off);
        for condition in Condition::ALL {
            let (begun, ended) = self.0.entry(condition).or_default();
            if present == Some(condition) {
                *begun = told.number.max(*begun);
            } else if condition.is_ended_by(present) {
                *ended = told.number.max(*ended);
            }
        }
    }

    /// Notes what this node has sent with or after the alert `last`. A repetition can have a newer verdict than that.
    pub fn note_own(&mut self, condition: Condition, last: &Told) {
        let (begun, _) = self.0.entry(condition).or_default();
        *begun = (last.number + 1).max(*begun);
    }

    /// The conditions that have begun and not ended.
    #[must_use]
    pub fn open(&self) -> Vec<Condition> {
        self.0.iter().filter(|(_, (begun, ended))| begun > ended).map(|(condition, _)| *condition).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::Situation;
    use super::*;

    fn told(number: u64, state: State, is_cut_off: bool) -> Told {
        Told { number, situation: Situation::new(state, []), is_cut_off, ..Told::default() }
    }

    #[test]
    fn only_alerts_that_have_begun_are_open() {
        let mut fired = Fired::default();
        fired.note(&told(1, State::Degraded, false));
        assert_eq!(fired.open(), [Condition::Degraded]);
        fired.note(&told(2, State::Down, false));
        assert_eq!(fired.open(), [Condition::Down]);

        let all_clear = told(3, State::Ok, false);
        fired.note(&all_clear);
        fired.note(&told(2, State::Down, false));
        assert_eq!(fired.open(), [], "a returning node reports an old alert");
        fired.note_own(Condition::Down, &all_clear);
        assert_eq!(fired.open(), [Condition::Down]);
    }

    #[test]
    fn alerts_of_both_sides_of_a_split_stay_open() {
        for (minority, majority) in [(5, 6), (5, 5), (6, 5)] {
            let mut fired = Fired::default();
            fired.note(&told(4, State::Ok, false));
            fired.note(&told(minority, State::Down, true));
            fired.note(&told(majority, State::Degraded, false));
            assert_eq!(fired.open(), [Condition::CutOff, Condition::Degraded]);
        }
    }
}
