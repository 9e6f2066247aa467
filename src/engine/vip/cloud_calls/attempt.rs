//! An owner's attempt to make the cloud follow it: when it repeats a move, and when it gives up (A3).
//!
//! Giving up only helps if another node does better. That node's checks show whether it reaches the API and may write, but
//! not whether the API is busy, throttles writes or fails to carry them out.

use super::{CHECK_INTERVAL, CallResult, Cause, Location, Purpose, SECOND, budget_factor};
use crate::time::Instant;
use serde::Serialize;
use std::time::Duration;

/// Delay after the first failed move. It doubles with each further one.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Longest delay between two calls in the first half minute, and while an operation runs.
const MAX_DELAY: Duration = Duration::from_secs(4);
/// Shortest interval at which the owner asks whether a move is complete.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// The owner gives up after this time if the API refuses its moves or does not answer at all. The other candidates have
/// tested their access by then.
const GIVE_UP_AFTER: Duration = Duration::from_secs(6);
/// It gives up after this time in other cases. An operation can take a minute.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(90);

#[derive(Clone, Debug, Serialize)]
pub(super) struct Attempt {
    began: Instant,
    /// When the cloud is told again. `None`: with the next call.
    move_at: Option<Instant>,
    /// The cloud has accepted a move, which is not known to have failed.
    is_accepted: bool,
    /// The cloud has accepted a move in this attempt.
    has_moved: bool,
    /// The last time at which the owner had to wait for other users of the API.
    waited_at: Instant,
    moves: Failures,
    locates: Failures,
    has_given_up: bool,
}

/// Calls that have failed in a row.
#[derive(Clone, Debug, Default, Serialize)]
struct Failures {
    count: u32,
    last: Option<(Cause, String)>,
    /// Since when all had a cause that may be this node's own.
    own_since: Option<Instant>,
}

impl Failures {
    fn note(&mut self, cause: Cause, text: String, is_own: bool, now: Instant) {
        self.count = self.count.saturating_add(1);
        self.last = Some((cause, text));
        self.own_since = is_own.then(|| self.own_since.unwrap_or(now));
    }

    fn cause(&self) -> Option<Cause> {
        self.last.as_ref().map(|(cause, _)| *cause)
    }

    fn has_lasted(&self, now: Instant) -> bool {
        self.count > 1 && self.own_since.is_some_and(|since| now.since(since) >= GIVE_UP_AFTER)
    }

    /// `None`: there is none, or the last one is normal.
    fn problem(&self, is_overdue: bool) -> Option<&String> {
        let (cause, text) = self.last.as_ref()?;
        (is_overdue || *cause >= Cause::Refused || (*cause > Cause::Busy && self.count > 1)).then_some(text)
    }
}

impl Attempt {
    /// An attempt that begins with a move.
    pub(crate) fn new(now: Instant) -> Attempt {
        Attempt {
            began: now,
            move_at: None,
            is_accepted: false,
            has_moved: false,
            waited_at: now,
            moves: Failures::default(),
            locates: Failures::default(),
            has_given_up: false,
        }
    }

    /// An attempt that first waits for a running operation.
    pub(crate) fn waiting(now: Instant) -> Attempt {
        Attempt { move_at: Some(now), ..Attempt::new(now) }
    }

    pub(crate) fn next_call(&self) -> Purpose {
        if self.move_at.is_none() { Purpose::Move } else { Purpose::Locate }
    }

    /// Processes a result other than [`Location::Here`]. Returns the time until the next call.
    pub(crate) fn finished(&mut self, purpose: Purpose, result: CallResult, now: Instant) -> Duration {
        let age = now.since(self.began);
        let poll_delay = (age / 8).clamp(POLL_INTERVAL, MAX_DELAY);
        let factor = budget_factor(&result);
        let longest = (age / 8).clamp(MAX_DELAY, CHECK_INTERVAL * factor);
        if purpose == Purpose::Move {
            let Some(text) = result.problem else {
                // An API may show the old state for a moment after it has accepted a move.
                self.move_at = Some(now + age.clamp(SECOND, CHECK_INTERVAL / 2) * factor);
                if !self.has_moved {
                    // Until now, it may have waited for another host's operation.
                    self.waited_at = now;
                }
                (self.is_accepted, self.has_moved) = (true, true);
                if self.moves.cause() != Some(Cause::MoveFailed) {
                    self.moves = Failures::default();
                }
                return Duration::ZERO;
            };
            let backoff = RETRY_DELAY * 2u32.pow(self.moves.count.min(12));
            self.moves.note(result.cause, text, result.cause >= Cause::Refused, now);
            self.move_at = Some(now);
            let is_waiting = result.cause == Cause::Busy && !result.is_budget_low;
            return backoff.min(if is_waiting { poll_delay } else { longest });
        }
        let location = result.location;
        self.located(result, now);
        let must_move = match location {
            Some(Location::Moving) => self.has_given_up,
            Some(_) => true,
            None => !self.is_accepted,
        };
        if self.move_at.take_if(|at| must_move && *at <= now).is_some() {
            return Duration::ZERO;
        }
        if self.has_given_up { longest.min(CHECK_INTERVAL / 2).max(poll_delay) } else { poll_delay }
    }

    /// Only the answer to where the VIP is makes the owner give up, because a move without an answer may have succeeded.
    fn located(&mut self, CallResult { location, problem, cause, .. }: CallResult, now: Instant) {
        match problem {
            Some(text) if cause == Cause::MoveFailed => {
                self.moves.note(cause, text, true, now);
                (self.is_accepted, self.locates) = (false, Failures::default());
            }
            Some(text) if location.is_none() || cause >= Cause::Refused => {
                self.locates.note(cause, text, cause >= Cause::Unavailable, now);
            }
            _ => {
                self.locates = Failures::default();
                self.is_accepted |= location == Some(Location::Moving);
                if self.moves.cause().is_some_and(|cause| cause <= Cause::Throttled) {
                    self.waited_at = now;
                }
            }
        }
        if location == Some(Location::Moving) && self.moves.cause() != Some(Cause::MoveFailed) {
            self.moves = Failures::default();
        }
        let has_failed = !self.is_accepted && (self.moves.has_lasted(now) || self.locates.has_lasted(now));
        self.has_given_up |= has_failed || now.since(self.waited_at) >= COMPLETION_TIMEOUT;
    }

    /// When the owner gives up if `Retry-After` keeps it from asking until then. `None`: a move may have succeeded.
    pub(crate) fn throttled_until(&self) -> Option<Instant> {
        let has_not_moved = !self.is_accepted && self.moves.cause() == Some(Cause::Throttled);
        (has_not_moved && !self.has_given_up).then_some(self.waited_at + COMPLETION_TIMEOUT)
    }

    pub(crate) fn give_up(&mut self) {
        self.has_given_up = true;
    }

    /// Gives the owner as much time as at the beginning.
    pub(crate) fn forgive(&mut self, now: Instant) {
        (self.has_given_up, self.waited_at) = (false, now);
        for failures in [&mut self.moves, &mut self.locates] {
            failures.own_since = None;
        }
    }

    pub(crate) fn has_given_up(&self) -> bool {
        self.has_given_up
    }

    /// What an operator should know. `None`: nothing.
    pub(crate) fn problem(&self, now: Instant) -> Option<String> {
        let is_overdue = now.since(self.began) >= COMPLETION_TIMEOUT;
        let failure = [&self.moves, &self.locates].into_iter().find_map(|all| all.problem(is_overdue));
        let overdue = || "the API accepts the move, but does not complete it".to_owned();
        failure.cloned().or_else(|| is_overdue.then(overdue))
    }
}
