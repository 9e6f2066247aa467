//! When a check has failed and passed lately. That tells a fault of this host from one that all nodes share.
//!
//! An application behind all nodes may fail only now and then, and each node notices that at another moment. So a
//! failed page only counts against this node if the same check has kept passing on another one.

use super::hold_down::HoldDown;
use crate::time::{Instant, ms};
use haclusterd_proto::control::Degree;
use haclusterd_proto::findings::{Finding, Findings};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// A page that has failed within this time may belong to an unreliable application.
pub(crate) const PAGE_MEMORY: Duration = Duration::from_secs(60);
/// Nodes notice a shared failure of their services within this time.
const DOWN_MEMORY: Duration = Duration::from_secs(5);
/// If the page has failed on the other node lately too, it must pass there while it fails so often in a row here. If
/// half of all requests fail at random, that happens in one of 8,000 rounds.
const LONG_STREAK: usize = 7;

/// Whether a failure of this degree and age may have the same cause as one that happens now. `memory`: how long
/// a failed page counts.
pub(crate) fn is_recent(degree: Degree, age: Duration, memory: Duration) -> bool {
    age < if degree == Degree::Page { memory } else { DOWN_MEMORY }
}

/// The recent results of one check on this node.
#[derive(Clone, Default)]
pub(crate) struct History {
    last_failure: Option<(Degree, Instant)>,
    /// Since when the check counts as failed. `None`: it does not.
    failed_since: Option<Instant>,
    /// When each part has last passed.
    passed: BTreeMap<String, Instant>,
    /// For each part whose page fails: the times of its last failures in a row.
    streaks: BTreeMap<String, VecDeque<Instant>>,
    /// Only concerns the VIPs for which this check counts.
    pub hold_down: HoldDown,
}

impl History {
    /// `failure`: the degree of this result, if it is a failure. `has_failed`: the check counts as failed after this result.
    pub(crate) fn note(&mut self, part: &str, failure: Option<Degree>, has_failed: bool, now: Instant) {
        self.failed_since = has_failed.then(|| self.failed_since.unwrap_or(now));
        let mut streak = self.streaks.remove(part).unwrap_or_default();
        let Some(degree) = failure else {
            self.passed.insert(part.to_owned(), now);
            return;
        };
        self.last_failure = Some((degree, now));
        if degree == Degree::Page {
            if streak.len() == LONG_STREAK {
                streak.pop_front();
            }
            streak.push_back(now);
            self.streaks.insert(part.to_owned(), streak);
        }
    }

    /// The degree of the last failed result, if that is recent.
    pub(crate) fn recent_failure(&self, memory: Duration, now: Instant) -> Option<Degree> {
        let (degree, at) = self.last_failure?;
        is_recent(degree, now.since(at), memory).then_some(degree)
    }

    /// Whether the page has failed so often in a row that chance is no longer a likely cause.
    pub(crate) fn has_long_streak(&self) -> bool {
        self.streaks.values().any(|streak| streak.len() == LONG_STREAK)
    }

    /// Whether the page fails here while it has kept passing on another node. `other`: what that node has reported,
    /// and when. `None`: nothing.
    pub(crate) fn is_outlasted_by(&self, name: &str, other: Option<(&Findings, Instant)>) -> bool {
        let Some(failed_since) = self.failed_since else { return false };

        self.streaks
            .iter()
            .any(|(part, failures)| Streak { part, failures, failed_since }.is_outlasted_by(name, other))
    }

    /// What other nodes learn of the check. `failure`: the degree in which it counts as failed.
    pub(crate) fn finding(&self, name: &str, failure: Option<Degree>, now: Instant) -> Finding {
        let age = |at: Instant| u32::try_from(ms(now.since(at))).unwrap_or(u32::MAX);
        Finding {
            check: name.to_owned(),
            failure,
            last_failure: self.last_failure.map(|(degree, at)| (degree, age(at))),
            passed_ms: self
                .passed
                .iter()
                .take(Finding::MAX_PARTS)
                .map(|(part, at)| (part.clone(), age(*at)))
                .collect(),
        }
    }
}

/// Whether the last result of a check with one part was a failure.
pub(crate) fn has_failed_last(finding: &Finding) -> bool {
    finding
        .last_failure
        .is_some_and(|(_, failed)| finding.passed_ms.iter().all(|(_, passed)| failed < *passed))
}

fn millis(age: u32) -> Duration {
    Duration::from_millis(age.into())
}

/// The last failures in a row of one part's page on this node.
struct Streak<'a> {
    part: &'a str,
    failures: &'a VecDeque<Instant>,
    /// Since when the check counts as failed.
    failed_since: Instant,
}

impl Streak<'_> {
    /// See [`History::is_outlasted_by`].
    fn is_outlasted_by(&self, name: &str, other: Option<(&Findings, Instant)>) -> bool {
        let is_long = self.failures.len() == LONG_STREAK;
        let Some((findings, at)) = other else { return self.has_waited() && is_long };

        // The other node may test the same page under another name.
        let Some(finding) = findings.of_check(name).or_else(|| last_failed_page(findings)) else {
            return self.has_waited();
        };

        match finding.last_failure {
            // G3: the page is unreliable there too, so it must have kept passing during a long streak.
            Some((_, age)) if millis(age) < PAGE_MEMORY => {
                is_long
                    && at.since(self.failures[0]) < millis(age)
                    && self.has_passed_after(self.failures[LONG_STREAK - 2], finding, at)
            }
            _ => self.has_passed_after(self.failed_since, finding, at),
        }
    }

    /// Whether one more round has given the other node the time to say that it is unhealthy.
    fn has_waited(&self) -> bool {
        self.failures.back() > Some(&self.failed_since)
    }

    /// Whether this part has passed on the other node after `time`. `at`: when `finding` arrived.
    fn has_passed_after(&self, time: Instant, finding: &Finding, at: Instant) -> bool {
        match finding.passed_ms.iter().find(|(part, _)| part == self.part) {
            Some((_, age)) => at.since(time) > millis(*age),
            None => self.has_waited() && !finding.passed_ms.is_empty(),
        }
    }
}

/// The check whose page has failed most recently.
fn last_failed_page(findings: &Findings) -> Option<&Finding> {
    let pages = findings.checks.iter().filter(|check| matches!(check.last_failure, Some((Degree::Page, _))));
    pages.min_by_key(|check| check.last_failure)
}

#[cfg(test)]
mod tests {
    use super::*;
    use haclusterd_proto::Incarnation;
    use haclusterd_proto::findings::Standing;

    fn at(seconds: u64) -> Instant {
        Instant::from_micros(seconds * 1_000_000)
    }

    #[test]
    fn page_must_have_passed_on_the_other_node_since_it_failed_here() {
        let mut here = History::default();
        here.note("page", Some(Degree::Page), true, at(10));

        for (passed_at, expected) in [(9, false), (11, true)] {
            let mut other = History::default();
            other.note("page", None, false, at(passed_at));
            let findings = Findings {
                incarnation: Incarnation(1),
                standing: Standing::default(),
                vips: Vec::new(),
                checks: vec![other.finding("nginx", None, at(12))],
            };

            assert_eq!(here.is_outlasted_by("nginx", Some((&findings, at(12)))), expected);
        }
    }
}
