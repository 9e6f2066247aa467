//! When this node calls a cloud's API about one VIP.
//!
//! ```text
//! candidate:  Test --30 s--> Check --30 s--> ...
//! owner:      Move --> Locate --1 s--> Check --2 s--> Locate --4 s--> ... Check --30 s--> Check
//!               ^--------'--------------'---------------'-------------------'  the VIP is elsewhere
//! ```
//! Clouds do not know leases: the last call wins. So a move ends with the lease (A1). A previous owner's call may still arrive
//! late, so the owner asks at doubling intervals where the VIP is, and moves it back (A2). Candidates check their access to the
//! API in advance, so that one without access ranks behind the others before a failover needs it (A3).

mod attempt;

pub use crate::interface::cloud::{Call, CallResult, Cause, Location, Purpose};

use crate::time::Instant;
use attempt::Attempt;
use haclusterd_proto::Term;
use serde::Serialize;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
/// Interval between two checks while nothing changes.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// A call, with all its requests, fails after this time.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// A candidate whose test takes longer counts as unable until it ends. So an owner knows before it gives up.
const TEST_TIME: Duration = Duration::from_secs(2);
/// A longer `Retry-After` is shortened to this.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(300);
/// While the API's budget is low, regular calls are this much further apart. That leaves requests for a failover.
const LOW_BUDGET_FACTOR: u32 = 8;
/// An owner that has given up keeps its low rank for this long, because a check cannot find every reason why a move
/// fails. Each further time, it is four times as long, up to about an hour.
const DISTRUST_TIME: Duration = Duration::from_secs(60);

/// The calls about one VIP, and what they have shown.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct CloudCalls {
    /// Number of the last call.
    calls: u64,
    /// The call that is under way, and when it began.
    running: Option<(Call, Instant)>,
    next_at: Instant,
    /// The end of the last `Retry-After`.
    not_before: Instant,
    /// Number of checks in a row that have failed.
    failures: u32,
    /// `problem` is up to date.
    has_result: bool,
    /// The next check need not be a [`Purpose::Test`].
    is_tested: bool,
    problem: Option<String>,
    /// How often this node has given up and handed the VIP over since its last success.
    handovers: u32,
    /// Why this node gave up as the owner, and until when that counts.
    distrust: Option<(String, Instant)>,
    /// `None`: this node does not own the VIP.
    ownership: Option<Ownership>,
}

#[derive(Clone, Debug, Serialize)]
struct Ownership {
    term: Term,
    /// `None`: an earlier incarnation took the VIP over.
    taken_at: Option<Instant>,
    route: Route,
}

/// Whether the cloud follows the owner.
#[derive(Clone, Debug, Serialize)]
enum Route {
    Missing(Attempt),
    /// It does, since then. `interval`: time from the next call to the one after it.
    Confirmed {
        since: Instant,
        interval: Duration,
    },
}

/// Factor for the delay of repeated calls.
pub(super) fn budget_factor(result: &CallResult) -> u32 {
    if result.is_budget_low { LOW_BUDGET_FACTOR } else { 1 }
}

impl CloudCalls {
    /// Returns the call that must begin now, or that gets another end.
    ///
    /// `lease`: its term and end, if this node owns the VIP. `resumed`: an earlier incarnation took the VIP over.
    pub(crate) fn step(
        &mut self,
        lease: Option<(Term, Instant)>,
        resumed: bool,
        now: Instant,
    ) -> Option<Call> {
        let term = lease.map(|(term, _)| term);
        if term != self.term() {
            self.change_term(term, resumed, now);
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
                self.has_result &= call.purpose != Purpose::Test || now.since(*began) < TEST_TIME;
                let until = end(call.purpose, *began);
                return (std::mem::replace(&mut call.until, until) != until).then_some(*call);
            }
            None if now < self.next_at.max(self.not_before) => {
                if self.gives_up_at().is_some_and(|at| at <= now)
                    && let Some(Ownership { route: Route::Missing(attempt), .. }) = &mut self.ownership
                {
                    attempt.give_up();
                }
                return None;
            }
            None => {}
        }
        let purpose = match self.route() {
            Some(Route::Missing(attempt)) => attempt.next_call(),
            // The first check after a move shows whether the cloud also lets the packets pass.
            Some(Route::Confirmed { interval, .. })
                if (SECOND * 4..CHECK_INTERVAL).contains(interval) && self.problem.is_none() =>
            {
                Purpose::Locate
            }
            _ if self.is_tested => Purpose::Check,
            _ => Purpose::Test,
        };
        self.is_tested |= purpose == Purpose::Test;
        self.calls += 1;
        let call = Call { number: self.calls, purpose, until: end(purpose, now) };
        self.running = Some((call, now));
        Some(call)
    }

    fn change_term(&mut self, term: Option<Term>, resumed: bool, now: Instant) {
        if self.has_given_up() {
            let until = now + DISTRUST_TIME * 4u32.pow(self.handovers.min(3));
            self.handovers += 1;
            self.distrust = self.problem.clone().map(|problem| (problem, until));
        }
        // The cloud has probably followed the earlier incarnation, so an API that fails now must not cost this node the VIP.
        let (taken_at, route) = if resumed && self.calls == 0 {
            (None, Route::Confirmed { since: now, interval: SECOND })
        } else {
            (Some(now), Route::Missing(Attempt::new(now)))
        };
        self.ownership = term.map(|term| Ownership { term, taken_at, route });
        (self.running, self.next_at, self.failures) = (None, now, 0);
        if term.is_some() {
            // Clouds limit reads and writes separately.
            self.not_before = now;
        }
    }

    /// Processes the result of a call. `check_interval`: time until the next regular check.
    pub(crate) fn finished(
        &mut self,
        number: u64,
        result: CallResult,
        check_interval: Duration,
        now: Instant,
    ) {
        let Some((call, _)) = self.running.take_if(|(call, _)| call.number == number) else { return };
        self.not_before = now + result.retry_after.min(MAX_RETRY_AFTER);
        let recheck_delay = SECOND * 2u32.pow(self.failures.min(8));
        let must_wait_long = result.retry_after >= CHECK_INTERVAL;
        let (mut delay, factor) = (check_interval, budget_factor(&result));
        if let Some(Ownership { route, .. }) = &mut self.ownership {
            match (&mut *route, result.location) {
                (Route::Missing(_), Some(Location::Here)) if call.purpose != Purpose::Move => {
                    *route = Route::Confirmed { since: now, interval: SECOND * 2 };
                    (self.distrust, self.handovers, delay) = (None, 0, SECOND * factor);
                }
                (Route::Missing(attempt), _) => {
                    // A single failure does not count as a new problem, but it does not end a known one.
                    let is_known = self.problem.is_some() && result.cause > Cause::Busy;
                    let failure = result.problem.clone().filter(|_| is_known || must_wait_long);
                    self.next_at = now + attempt.finished(call.purpose, result, now);
                    (self.problem, self.has_result) = (attempt.problem(now).or(failure), true);
                    return;
                }
                // A2
                (Route::Confirmed { .. }, Some(Location::Elsewhere)) => {
                    *route = Route::Missing(Attempt::new(now));
                    delay = Duration::ZERO;
                }
                // Another host may be taking the VIP.
                (Route::Confirmed { .. }, Some(Location::Moving)) => {
                    *route = Route::Missing(Attempt::waiting(now));
                    delay = Duration::ZERO;
                }
                (Route::Confirmed { interval, .. }, _) => {
                    if *interval < CHECK_INTERVAL {
                        delay = *interval * factor;
                    }
                    *interval = (*interval * 2).min(CHECK_INTERVAL);
                }
            }
        }
        let has_failed = result.problem.is_some();
        // Each API drops a request now and then.
        let is_first_glitch =
            has_failed && result.cause < Cause::Refused && self.failures == 0 && !must_wait_long;
        if !is_first_glitch {
            (self.problem, self.has_result) = (result.problem, true);
        }
        self.is_tested &= !(call.purpose == Purpose::Test && is_first_glitch);
        self.failures = if has_failed { self.failures.saturating_add(1) } else { 0 };
        self.next_at = now + if has_failed { delay.min(recheck_delay) } else { delay };
    }

    /// Makes the next call at this time at the latest, because something may have changed in the cloud.
    pub(crate) fn check_by(&mut self, at: Instant) {
        self.next_at = self.next_at.min(at);
        if let Some(Ownership { route: Route::Confirmed { interval, .. }, .. }) = &mut self.ownership {
            *interval = SECOND;
        }
    }

    /// Like [`CloudCalls::check_by`], with a test of the permission to write. A check that is under way is too old.
    pub(crate) fn test_by(&mut self, at: Instant) {
        self.running.take_if(|(call, _)| call.purpose == Purpose::Check);
        self.is_tested = false;
        self.check_by(at);
    }

    /// If this owner has given up, it tries again, because the API works again for another node.
    pub(crate) fn try_again(&mut self, now: Instant) {
        if self.has_given_up() {
            self.forget_failed_moves(now);
            self.next_at = now;
        }
    }

    /// Forgets earlier failures and calls at once, because an operator may have fixed their cause.
    pub(crate) fn restart(&mut self, now: Instant) {
        (self.running, self.distrust) = (None, None);
        self.forget_failed_moves(now);
        self.recheck(now);
    }

    /// Tests the access to the API at once. Failed moves still count, because a test cannot find all their causes.
    pub(crate) fn recheck(&mut self, now: Instant) {
        self.running.take_if(|(call, _)| call.purpose != Purpose::Move);
        self.failures = 0;
        self.test_by(now);
    }

    fn forget_failed_moves(&mut self, now: Instant) {
        if let Some(Ownership { route: Route::Missing(attempt), .. }) = &mut self.ownership {
            attempt.forgive(now);
        }
    }

    /// When [`CloudCalls::step`] must be called again. `renewal`: interval at which a move gets the new end of the lease.
    #[must_use]
    pub(crate) fn deadline(&self, renewal: Duration, now: Instant) -> Instant {
        match self.running {
            Some((Call { purpose: Purpose::Move, .. }, _)) => now + renewal,
            Some(_) => now + SECOND,
            None => self.gives_up_at().unwrap_or(self.next_at.max(self.not_before)),
        }
    }

    /// When this owner gives up, because `Retry-After` lasts longer than a move may take.
    fn gives_up_at(&self) -> Option<Instant> {
        let Route::Missing(attempt) = self.route()? else { return None };
        attempt.throttled_until().filter(|at| *at < self.not_before && self.problem.is_some())
    }

    fn route(&self) -> Option<&Route> {
        self.ownership.as_ref().map(|ownership| &ownership.route)
    }

    fn has_given_up(&self) -> bool {
        matches!(self.route(), Some(Route::Missing(attempt)) if attempt.has_given_up())
    }

    /// A3: false if this node must rank behind the candidates that can move the VIP.
    #[must_use]
    pub(crate) fn can_move(&self) -> bool {
        match self.ownership {
            Some(_) => !self.has_given_up(),
            None => self.has_result && self.problem().is_none(),
        }
    }

    /// What an operator must fix. `None`: nothing.
    #[must_use]
    pub(crate) fn problem(&self) -> Option<&String> {
        self.problem.as_ref().or(self.distrust.as_ref().map(|(problem, _)| problem))
    }

    /// The term in which this node owns the VIP. `None`: it does not.
    #[must_use]
    pub(crate) fn term(&self) -> Option<Term> {
        self.ownership.as_ref().map(|ownership| ownership.term)
    }

    /// Whether this node owns the VIP, and the cloud sends its packets here.
    #[must_use]
    pub(crate) fn routes_here(&self) -> bool {
        matches!(self.route(), Some(Route::Confirmed { .. }))
    }

    /// Time from the takeover until the cloud followed. `None`: it has not, or an earlier incarnation took the VIP over.
    #[must_use]
    pub(crate) fn took(&self) -> Option<Duration> {
        match self.ownership.as_ref()? {
            Ownership { taken_at, route: Route::Confirmed { since, .. }, .. } => {
                Some(since.since((*taken_at)?))
            }
            Ownership { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Cause::{Busy, MoveFailed, Refused, Throttled, Unavailable};
    use super::Purpose::{Check, Locate, Move, Test};
    use super::*;
    use std::ops::Range;

    fn at(ms: u64) -> Instant {
        Instant::from_micros(ms * 1000)
    }

    fn found(location: Location) -> CallResult {
        CallResult { location: Some(location), ..CallResult::default() }
    }

    fn failure(cause: Cause) -> CallResult {
        CallResult { problem: Some(format!("{cause:?}")), cause, ..CallResult::default() }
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
            [(0, Test), (30_000, Check)]
        );
        assert!(calls.can_move());
    }

    #[test]
    fn owner_moves_first_and_then_asks_less_and_less_often() {
        let made = run(&mut CloudCalls::default(), true, 0..70_000, |_| found(Location::Here));
        assert_eq!(made[..3], [(0, Move), (0, Locate), (1000, Test)]);
        assert_eq!(made[3..].iter().map(|(ms, _)| ms / 1000).collect::<Vec<_>>(), [3, 7, 15, 31, 61]);
    }

    #[test]
    fn move_lasts_as_long_as_the_lease() {
        let mut calls = CloudCalls::default();
        for (now, end) in [(0, 400), (50, 450)] {
            let call = calls.step(Some((Term(1), at(end))), false, at(now));
            assert_eq!(call, Some(Call { number: 1, purpose: Move, until: at(end) }));
        }
        assert!(matches!(calls.step(None, false, at(60)), Some(Call { number: 2, purpose: Test, .. })));
    }

    #[test]
    fn move_whose_answer_was_lost_is_not_repeated() {
        let api = |purpose| if purpose == Move { failure(Unavailable) } else { found(Location::Here) };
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
        run(&mut calls, true, 100..90_000, |_| failure(Unavailable));
        assert!(calls.can_move() && calls.problem().is_some());
    }

    #[test]
    fn owner_that_gave_up_ranks_last_although_its_checks_pass() {
        let mut calls = CloudCalls::default();
        let api = |purpose| if purpose == Move { failure(Refused) } else { found(Location::Elsewhere) };
        assert!(run(&mut calls, true, 0..10_000, api).len() < 20);
        run(&mut calls, false, 10_000..60_000, api);
        assert!(!calls.can_move());
        calls.restart(at(100_000));
        assert!(calls.can_move());
    }

    /// The second in which an owner gives up if the API always answers like this. `None`: not within five minutes.
    fn gives_up_in(mut api: impl FnMut(Purpose) -> CallResult) -> Option<u64> {
        let mut calls = CloudCalls::default();
        (0..300).find(|second| {
            run(&mut calls, true, second * 1000..(second + 1) * 1000, &mut api);
            !calls.can_move()
        })
    }

    /// An API that answers moves like this, and says that the VIP is elsewhere.
    fn moves_end_with(result: CallResult) -> impl FnMut(Purpose) -> CallResult {
        move |purpose| if purpose == Move { result.clone() } else { found(Location::Elsewhere) }
    }

    #[test]
    fn owner_only_gives_up_soon_if_the_checks_of_others_would_show_the_same_fault() {
        let soon = |second: Option<u64>| second.is_some_and(|second| (6..=10).contains(&second));
        let late = |second: Option<u64>| second.is_some_and(|second| (90..=105).contains(&second));
        assert!(soon(gives_up_in(moves_end_with(failure(Refused)))));
        assert!(soon(gives_up_in(|_| failure(Unavailable))));
        assert!(soon(gives_up_in(|purpose| match purpose {
            Move => CallResult::default(),
            _ => CallResult { location: Some(Location::Elsewhere), ..failure(MoveFailed) },
        })));
        assert!(late(gives_up_in(moves_end_with(failure(Unavailable)))));
        assert!(late(gives_up_in(moves_end_with(CallResult::default()))));
        assert!(late(gives_up_in(|_| failure(Throttled))));
        assert!(late(gives_up_in(|purpose| if purpose == Move {
            CallResult::default()
        } else {
            failure(Unavailable)
        })));
        assert_eq!(gives_up_in(moves_end_with(failure(Throttled))), None);
        assert_eq!(gives_up_in(moves_end_with(failure(Busy))), None);
    }

    #[test]
    fn owner_asks_where_the_vip_is_before_it_gives_up() {
        let mut calls = CloudCalls::default();
        for ms in (0..20_000).step_by(100) {
            let could_move = calls.can_move() || ms == 0;
            let made = run(&mut calls, true, ms..ms + 100, moves_end_with(failure(Refused)));
            assert!(calls.can_move() || !could_move || made.iter().any(|(_, purpose)| *purpose == Locate));
        }
        assert!(!calls.can_move());
    }

    #[test]
    fn busy_cloud_is_only_a_problem_if_it_stays_busy() {
        let mut calls = CloudCalls::default();
        run(&mut calls, true, 0..80_000, moves_end_with(failure(Busy)));
        assert_eq!(calls.problem(), None);
        run(&mut calls, true, 80_000..100_000, moves_end_with(failure(Busy)));
        assert!(calls.problem().is_some());
    }

    #[test]
    fn retry_after_delays_all_calls_except_the_first_move() {
        let api = |_| CallResult { retry_after: SECOND * 17, ..failure(Throttled) };
        let mut calls = CloudCalls::default();
        assert_eq!(run(&mut calls, false, 0..5000, api), [(0, Test)]);
        calls.restart(at(5000));
        assert_eq!(run(&mut calls, false, 5000..20_000, api), [(17_000, Test)]);
        assert_eq!(run(&mut calls, true, 20_000..50_000, api), [(20_000, Move), (37_000, Locate)]);
    }

    #[test]
    fn single_lost_request_is_no_problem() {
        let mut calls = CloudCalls::default();
        run(&mut calls, false, 0..100, |_| found(Location::Elsewhere));
        run(&mut calls, false, 100..30_100, |_| failure(Unavailable));
        assert!(calls.can_move());
        run(&mut calls, false, 30_100..31_100, |_| failure(Unavailable));
        assert!(!calls.can_move());
    }

    #[test]
    fn candidate_whose_test_hangs_counts_as_unable() {
        let mut calls = CloudCalls::default();
        run(&mut calls, false, 0..100, |_| found(Location::Elsewhere));
        calls.test_by(at(1000));
        assert_eq!(calls.step(None, false, at(1000)).map(|call| call.purpose), Some(Test));
        calls.step(None, false, at(3000));
        assert!(!calls.can_move());
    }

    #[test]
    fn failing_moves_leave_a_low_budget_for_a_failover() {
        let api = |purpose| CallResult { is_budget_low: true, ..moves_end_with(failure(Refused))(purpose) };
        let mut calls = CloudCalls::default();
        run(&mut calls, true, 0..3_600_000, api);
        assert!(run(&mut calls, true, 3_600_000..7_200_000, api).len() <= 32);
    }

    /// Whatever has failed before, the VIP arrives within one interval of A2 and two operations.
    #[test]
    fn vip_arrives_after_random_faults() {
        const FAULTS_END: u64 = 200_000;
        for seed in 0..300 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let (operation, share) = (rng.u64(..60_000), rng.u8(1..=10));
            // When the running operation ends, and whether it is this node's.
            let (mut calls, mut is_here, mut running) = (CloudCalls::default(), false, None);
            for ms in (0..FAULTS_END + 30_100 + 2 * operation + 4100).step_by(100) {
                if let Some((_, is_own)) = running.take_if(|(end, _)| *end <= ms) {
                    is_here = is_own;
                }
                if ms < FAULTS_END && running.is_none() && rng.u16(..500) == 0 {
                    running = Some((ms + operation, false));
                }
                run(&mut calls, true, ms..ms + 100, |purpose| {
                    let fault = (ms < FAULTS_END && rng.u8(..10) < share)
                        .then(|| [Throttled, Unavailable, Refused][rng.usize(..3)]);
                    let answer = match (purpose, running) {
                        _ if fault.is_some_and(|cause| cause != Unavailable) => CallResult::default(),
                        (Move, Some(_)) => failure(Busy),
                        (Move, None) => {
                            running = Some((ms + operation, true));
                            CallResult::default()
                        }
                        (_, Some((_, true))) => found(Location::Moving),
                        _ => found(if is_here { Location::Here } else { Location::Elsewhere }),
                    };
                    fault.map_or(answer, failure)
                });
            }
            assert!(is_here, "seed {seed}");
        }
    }

    #[test]
    fn own_operation_of_a_minute_may_follow_that_of_another_host() {
        let (mut calls, mut began) = (CloudCalls::default(), None);
        for ms in (0..130_000).step_by(100) {
            run(&mut calls, true, ms..ms + 100, |purpose| match (purpose, began) {
                (Move, _) if ms < 55_000 => failure(Busy),
                (Move, _) => {
                    began.get_or_insert(ms);
                    CallResult::default()
                }
                (_, None) if ms >= 55_000 => found(Location::Elsewhere),
                (_, Some(began)) if ms >= began + 60_000 => found(Location::Here),
                _ => found(Location::Moving),
            });
            assert!(calls.can_move(), "at {ms} ms");
        }
        assert!(calls.routes_here());
    }

    #[test]
    fn candidates_know_of_a_long_throttling_before_the_owner_gives_up() {
        let api = |_| CallResult { retry_after: SECOND * 100, ..failure(Throttled) };
        let mut candidate = CloudCalls::default();
        run(&mut candidate, false, 0..100, |_| found(Location::Elsewhere));
        run(&mut candidate, false, 100..gives_up_in(api).unwrap() * 1000, api);
        assert!(!candidate.can_move());
    }

    /// Hetzner Cloud allows one more request each second, for all nodes together.
    #[test]
    fn host_that_keeps_taking_the_address_does_not_use_up_a_low_budget() {
        let mut last = Move;
        let made = run(&mut CloudCalls::default(), true, 0..3_600_000, |purpose| {
            let location = if std::mem::replace(&mut last, purpose) == Move {
                Location::Here
            } else {
                Location::Elsewhere
            };
            CallResult { is_budget_low: true, ..found(location) }
        });
        assert!(made.len() < 1800, "{}", made.len());
    }

    #[test]
    fn retry_after_of_an_hour_is_a_problem_at_once_and_ends_the_attempt_in_time() {
        let api = moves_end_with(CallResult { retry_after: SECOND * 3600, ..failure(Throttled) });
        let mut calls = CloudCalls::default();
        assert_eq!(run(&mut calls, true, 0..1000, api), [(0, Move)]);
        assert!(calls.problem().is_some() && calls.can_move());
        assert_eq!(calls.deadline(SECOND, at(1000)), at(90_000));
        assert_eq!(run(&mut calls, true, 1000..90_100, |_| failure(Throttled)), []);
        assert!(!calls.can_move() && calls.deadline(SECOND, at(90_100)) == at(300_000));
    }

    #[test]
    fn known_problem_does_not_end_with_a_failed_move() {
        let mut calls = CloudCalls::default();
        run(&mut calls, false, 0..5000, |_| failure(Unavailable));
        assert_eq!(run(&mut calls, true, 5000..5100, |_| failure(Unavailable)), [(5000, Move)]);
        assert!(calls.problem().is_some());
    }
}
