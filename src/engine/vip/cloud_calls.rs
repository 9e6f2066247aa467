//! When this node calls a cloud's API about one VIP.
//!
//! ```text
//! candidate:  Check --30 s--> Check --30 s--> ...
//! owner:      Move --> Locate --1 s--> Locate --2 s--> Locate --4 s--> ... Check --30 s--> Check
//!               ^--------'---------------'---------------'-------------------'  the VIP is elsewhere
//! ```
//! Clouds do not know leases: the last call wins. So a move ends with the lease (A1), and the owner corrects a call of a previous owner that
//! was already under way (A2).

pub use crate::interface::cloud::{Call, CallResult, Location, Purpose};

use crate::time::Instant;
use haclusterd_proto::Term;
use serde::Serialize;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
/// Interval between two checks while nothing changes.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// A call, with all its requests, fails after this time.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// Delay after the first failure. It doubles with each further one.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Longest delay between two attempts to move the VIP, in the first half minute.
const MAX_MOVE_DELAY: Duration = Duration::from_secs(4);
/// Interval at which the owner asks whether a move is complete.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// An owner whose moves have failed for this long ranks behind the candidates whose checks pass. They have all checked again by then.
const GIVE_UP_AFTER: Duration = Duration::from_secs(6);
/// It keeps that rank for this long, because a check cannot find every reason why a move fails. Each further time, it is four times as long, up to about
/// an hour.
const DISTRUST_TIME: Duration = Duration::from_secs(60);
/// A move that the cloud has accepted counts as failed if it is not complete after this time.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(60);

/// The calls about one VIP, and what they have shown.
#[derive(Clone, Debug, Default, Serialize)]
pub struct CloudCalls {
    /// Number of the last call.
    calls: u64,
    /// The call that is under way, and when it began.
    running: Option<(Call, Instant)>,
    next_at: Instant,
    /// Number of calls in a row that have failed.
    failures: u32,
    /// At least one call has ended.
    has_result: bool,
    problem: Option<String>,
    /// This node owns the VIP, and its moves have failed for [`GIVE_UP_AFTER`].
    has_given_up: bool,
    /// How often it has handed the VIP over for that reason since its last success.
    handovers: u32,
    /// Why this node gave up as the owner, and until when that counts.
    distrust: Option<(String, Instant)>,
    /// `None`: this node does not own the VIP.
    ownership: Option<Ownership>,
}

#[derive(Clone, Copy, Debug, Serialize)]
struct Ownership {
    term: Term,
    /// `None`: an earlier incarnation took the VIP over.
    taken_at: Option<Instant>,
    route: Route,
}

/// Whether the cloud follows the owner.
#[derive(Clone, Copy, Debug, Serialize)]
enum Route {
    /// It does not, since then. `move_at`: when it is told again. `None`: with the next call.
    Missing { since: Instant, move_at: Option<Instant> },
    /// It does, since then. `interval`: time from the next call to the one after it.
    Confirmed { since: Instant, interval: Duration },
}

impl CloudCalls {
    /// Returns the call that must begin now, or that gets another end.
    ///
    /// `lease`: its term and end, if this node owns the VIP. `resumed`: an earlier incarnation took the VIP over.
    pub fn step(&mut self, lease: Option<(Term, Instant)>, resumed: bool, now: Instant) -> Option<Call> {
        let term = lease.map(|(term, _)| term);
        if term != self.term() {
            if std::mem::take(&mut self.has_given_up) {
                let until = now + DISTRUST_TIME * 4u32.pow(self.handovers.min(3));
                self.handovers += 1;
                self.distrust = self.problem.clone().map(|problem| (problem, until));
            }
            // The cloud has probably followed the earlier incarnation, so an API that fails now must not cost this node the VIP.
            let (taken_at, route) = match resumed && self.calls == 0 {
                true => (None, Route::Confirmed { since: now, interval: SECOND }),
                false => (Some(now), Route::Missing { since: now, move_at: None }),
            };
            self.ownership = term.map(|term| Ownership { term, taken_at, route });
            (self.running, self.next_at, self.failures) = (None, now, 0);
        }
        self.distrust.take_if(|(_, until)| *until <= now);
        let end = |purpose, began: Instant| match (purpose, lease) {
            (Purpose::Move, Some((_, until))) => until.min(began + CALL_TIMEOUT), // A1
            _ => began + CALL_TIMEOUT,
        };
        match &mut self.running {
            // The result comes with the timeout at the latest, so it was lost in a full queue.
            Some((_, began)) if now.since(*began) > CALL_TIMEOUT + SECOND => {}
            Some((call, began)) => {
                let until = end(call.purpose, *began);
                return (std::mem::replace(&mut call.until, until) != until).then_some(*call);
            }
            None if now < self.next_at => return None,
            None => {}
        }
        let purpose = match self.ownership.map(|ownership| ownership.route) {
            Some(Route::Missing { move_at: None, .. }) => Purpose::Move,
            Some(Route::Missing { .. }) => Purpose::Locate,
            // The first check after a move shows whether the cloud also lets the packets pass.
            Some(Route::Confirmed { interval, .. })
                if (SECOND * 4..CHECK_INTERVAL).contains(&interval) && self.problem.is_none() =>
            {
                Purpose::Locate
            }
            _ => Purpose::Check,
        };
        self.calls += 1;
        let call = Call { number: self.calls, purpose, until: end(purpose, now) };
        self.running = Some((call, now));
        Some(call)
    }

    /// Processes the result of a call. `check_interval`: time until the next check if this node is not the owner.
    pub fn finished(&mut self, number: u64, result: CallResult, check_interval: Duration, now: Instant) {
        let Some((call, _)) = self.running.take_if(|(call, _)| call.number == number) else { return };
        let CallResult { location, problem } = result;
        let has_failed = problem.is_some();
        let retry_delay = RETRY_DELAY * 2u32.pow(self.failures.min(10));
        let recheck_delay =
            |longest: Duration| if has_failed { (retry_delay * 10).min(longest) } else { longest };
        self.has_result = true;
        let delay = match &mut self.ownership {
            None => recheck_delay(check_interval),
            Some(Ownership { route, .. }) => match (*route, location) {
                (Route::Missing { since, .. }, _) if call.purpose == Purpose::Move => {
                    self.has_given_up = has_failed && now.since(since) >= GIVE_UP_AFTER;
                    // An API may show the old state for a moment after it has accepted a move.
                    let wait = if has_failed {
                        Duration::ZERO
                    } else {
                        now.since(since).clamp(SECOND, CHECK_INTERVAL)
                    };
                    *route = Route::Missing { since, move_at: Some(now + wait) };
                    if has_failed {
                        retry_delay.min((now.since(since) / 8).clamp(MAX_MOVE_DELAY, CHECK_INTERVAL))
                    } else {
                        Duration::ZERO
                    }
                }
                (Route::Missing { .. }, Some(Location::Here)) => {
                    *route = Route::Confirmed { since: now, interval: SECOND * 2 };
                    (self.distrust, self.has_given_up, self.handovers) = (None, false, 0);
                    SECOND
                }
                (Route::Missing { since, move_at }, _) => {
                    let is_overdue = now.since(since) >= COMPLETION_TIMEOUT;
                    let must_move =
                        move_at <= Some(now) && (location != Some(Location::Moving) || is_overdue);
                    *route = Route::Missing { since, move_at: move_at.filter(|_| !must_move) };
                    let poll_delay = (now.since(since) / 8).clamp(POLL_INTERVAL, MAX_MOVE_DELAY);
                    self.next_at = if must_move { now } else { now + poll_delay };
                    // The reason why the last move has failed stays.
                    let overdue =
                        || is_overdue.then(|| "the API accepts the move, but does not complete it".into());
                    self.problem = self.problem.take().or(problem).or_else(overdue);
                    self.has_given_up |= is_overdue;
                    return;
                }
                // A2
                (Route::Confirmed { .. }, Some(Location::Elsewhere)) => {
                    *route = Route::Missing { since: now, move_at: None };
                    Duration::ZERO
                }
                // Another host may be taking the VIP.
                (Route::Confirmed { .. }, Some(Location::Moving)) => {
                    *route = Route::Missing { since: now, move_at: Some(now) };
                    POLL_INTERVAL
                }
                (Route::Confirmed { since, interval }, _) => {
                    *route = Route::Confirmed { since, interval: (interval * 2).min(CHECK_INTERVAL) };
                    recheck_delay(interval)
                }
            },
        };
        self.failures = if has_failed { self.failures.saturating_add(1) } else { 0 };
        (self.problem, self.next_at) = (problem, now + delay);
    }

    /// Makes the next call at this time at the latest, because something may have changed in the cloud.
    pub fn check_by(&mut self, at: Instant) {
        self.next_at = self.next_at.min(at);
        if let Some(Ownership { route: Route::Confirmed { interval, .. }, .. }) = &mut self.ownership {
            *interval = SECOND;
        }
    }

    /// If this owner has given up, tries once more, because the API works again for another node.
    pub fn try_again(&mut self, now: Instant) {
        if std::mem::take(&mut self.has_given_up) {
            self.next_at = now;
        }
    }

    /// Forgets earlier failures and calls at once, because an operator may have fixed their cause.
    pub fn restart(&mut self, now: Instant) {
        (self.running, self.distrust, self.failures) = (None, None, 0);
        self.check_by(now);
    }

    /// When [`CloudCalls::step`] must be called again. `renewal`: interval at which a move gets the new end of the lease.
    #[must_use]
    pub fn deadline(&self, renewal: Duration, now: Instant) -> Instant {
        match self.running {
            Some((Call { purpose: Purpose::Move, .. }, _)) => now + renewal,
            Some(_) => now + SECOND,
            None => self.next_at,
        }
    }

    /// A3: false if this node must rank behind the candidates that can move the VIP.
    #[must_use]
    pub fn can_move(&self) -> bool {
        match self.ownership {
            Some(_) => !self.has_given_up,
            None => self.has_result && self.problem().is_none(),
        }
    }

    /// What an operator must fix. `None`: nothing.
    #[must_use]
    pub fn problem(&self) -> Option<&String> {
        self.problem.as_ref().or(self.distrust.as_ref().map(|(problem, _)| problem))
    }

    /// The term in which this node owns the VIP. `None`: it does not.
    #[must_use]
    pub fn term(&self) -> Option<Term> {
        self.ownership.map(|ownership| ownership.term)
    }

    /// Whether this node owns the VIP, and the cloud sends its packets here.
    #[must_use]
    pub fn routes_here(&self) -> bool {
        matches!(self.ownership, Some(Ownership { route: Route::Confirmed { .. }, .. }))
    }

    /// Time from the takeover until the cloud followed. `None`: it has not, or an earlier incarnation took the VIP over.
    #[must_use]
    pub fn took(&self) -> Option<Duration> {
        match self.ownership? {
            Ownership { taken_at, route: Route::Confirmed { since, .. }, .. } => Some(since.since(taken_at?)),
            Ownership { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Purpose::{Check, Locate, Move};
    use super::*;
    use std::ops::Range;

    fn at(ms: u64) -> Instant {
        Instant::from_micros(ms * 1000)
    }

    fn found(location: Location) -> CallResult {
        CallResult { location: Some(location), problem: None }
    }

    fn failure() -> CallResult {
        CallResult { location: None, problem: Some("throttled".into()) }
    }

    /// Returns all calls within these milliseconds. `api` answers them at once.
    fn run(
        calls: &mut CloudCalls,
        owns: bool,
        span: Range<u64>,
        mut api: impl FnMut(Purpose) -> CallResult,
    ) -> Vec<(u64, Purpose)> {
        let mut made = Vec::new();
        for ms in span.step_by(100) {
            while let Some(call) = calls.step(owns.then(|| (Term(1), at(ms + 400))), false, at(ms)) {
                made.push((ms, call.purpose));
                calls.finished(call.number, api(call.purpose), CHECK_INTERVAL, at(ms));
            }
        }
        made
    }

    #[test]
    fn candidate_only_checks() {
        let mut calls = CloudCalls::default();
        assert!(!calls.can_move());
        assert_eq!(
            run(&mut calls, false, 0..40_000, |_| found(Location::Elsewhere)),
            [(0, Check), (30_000, Check)]
        );
        assert!(calls.can_move());
    }

    #[test]
    fn owner_moves_first_and_then_asks_less_and_less_often() {
        let made = run(&mut CloudCalls::default(), true, 0..70_000, |_| found(Location::Here));
        assert_eq!(made[..3], [(0, Move), (0, Locate), (1000, Check)]);
        assert_eq!(made[3..].iter().map(|(ms, _)| ms / 1000).collect::<Vec<_>>(), [3, 7, 15, 31, 61]);
    }

    #[test]
    fn move_lasts_as_long_as_the_lease() {
        let mut calls = CloudCalls::default();
        for (now, end) in [(0, 400), (50, 450)] {
            let call = calls.step(Some((Term(1), at(end))), false, at(now));
            assert_eq!(call, Some(Call { number: 1, purpose: Move, until: at(end) }));
        }
        assert!(matches!(calls.step(None, false, at(60)), Some(Call { number: 2, purpose: Check, .. })));
    }

    #[test]
    fn move_whose_answer_was_lost_is_not_repeated() {
        let api = |purpose| if purpose == Move { failure() } else { found(Location::Here) };
        assert_eq!(run(&mut CloudCalls::default(), true, 0..1000, api), [(0, Move), (100, Locate)]);
    }

    #[test]
    fn slow_move_is_not_repeated() {
        let mut calls = CloudCalls::default();
        let made = run(&mut calls, true, 0..30_000, |_| found(Location::Moving));
        assert_eq!(made.iter().filter(|(_, purpose)| *purpose == Move).count(), 1);
        assert!(calls.can_move());
    }

    #[test]
    fn owner_keeps_its_rank_if_the_api_fails_after_the_move() {
        let mut calls = CloudCalls::default();
        run(&mut calls, true, 0..100, |_| found(Location::Here));
        run(&mut calls, true, 100..90_000, |_| failure());
        assert!(calls.can_move() && calls.problem().is_some());
    }

    #[test]
    fn owner_that_gave_up_ranks_last_although_its_checks_pass() {
        let mut calls = CloudCalls::default();
        let api = |purpose| if purpose == Move { failure() } else { found(Location::Elsewhere) };
        assert!(run(&mut calls, true, 0..10_000, api).len() < 20);
        run(&mut calls, false, 10_000..60_000, api);
        assert!(!calls.can_move());
        calls.restart(at(100_000));
        assert!(calls.can_move());
    }
}
