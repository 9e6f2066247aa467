//! Replays a journal: a new engine handles the same inputs.

use super::{Journal, JournalError, Reader, digest};
use haclusterd_engine::time::Instant;
use haclusterd_engine::{Action, Engine, Input};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

/// Iterates over the inputs in a journal and the engine's decisions. Ends after the first error.
#[derive(Debug)]
pub struct Replay {
    journal: Reader,
    engine: Engine,
    /// Time of the last input.
    now: Instant,
    until: Option<Instant>,
    has_ended: bool,
}

/// An input, and the actions that the engine returned for it.
#[derive(Debug)]
pub struct Decided {
    /// Number of the input's line in the journal.
    pub line: usize,
    /// When the engine got the input.
    pub at: Instant,
    /// The input.
    pub input: Input,
    /// What this engine has decided.
    pub actions: Vec<Action>,
    /// Whether the daemon's engine returned the same actions.
    pub same: bool,
}

impl Replay {
    /// Opens a journal.
    ///
    /// # Errors
    /// If the file cannot be read or is not a journal, or if the engine panics on the initial state.
    pub fn open(path: &Path) -> Result<Replay, JournalError> {
        Replay::new(&Journal::read(path)?)
    }

    pub(super) fn new(journal: &Journal) -> Result<Replay, JournalError> {
        let journal = Reader::new(journal)?;
        let started = journal.header.started;
        let engine = catch_panic(|| journal.header.engine()).ok_or_else(|| journal.bad(PANIC.into()))?;
        Ok(Replay { journal, engine, now: started, until: None, has_ended: false })
    }

    /// Stops the replay before the first input that is later than `until`.
    #[must_use]
    pub fn until(mut self, until: Option<Instant>) -> Replay {
        self.until = until;
        self
    }

    /// The engine's initial state.
    #[must_use]
    pub fn header(&self) -> &super::Header {
        &self.journal.header
    }

    /// The engine in its state after the last input.
    #[must_use]
    pub fn engine(&self) -> &Engine {
        &self.engine
    }

    /// Time of the last input.
    #[must_use]
    pub fn now(&self) -> Instant {
        self.now
    }

    /// Why the journal ends before the daemon did. `None`: it does not.
    #[must_use]
    pub fn end(&self) -> Option<&'static str> {
        self.journal.end
    }

    fn step(&mut self) -> Result<Option<Decided>, JournalError> {
        let Some(step) = self.journal.step()? else { return Ok(None) };
        if self.until.is_some_and(|until| step.at > until) {
            return Ok(None);
        }
        self.now = step.at;
        let actions = catch_panic(|| self.engine.handle(step.input.clone(), step.at));
        let actions = actions.ok_or_else(|| self.journal.bad(PANIC.into()))?;
        let same = step.actions == Some(digest(&actions));
        Ok(Some(Decided { line: self.journal.line, at: step.at, input: step.input, actions, same }))
    }
}

impl Iterator for Replay {
    type Item = Result<Decided, JournalError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.has_ended {
            return None;
        }
        let next = self.step();
        // After a gap or a damaged line, the engine's state would differ from the daemon's.
        self.has_ended = !matches!(next, Ok(Some(_)));
        next.transpose()
    }
}

const PANIC: &str =
    "the engine panics on this line; if haclusterd wrote the journal, this is a bug in haclusterd";

/// Returns `None` if the engine panics. The journal may be damaged, or report exactly such a panic.
fn catch_panic<T>(engine: impl FnOnce() -> T) -> Option<T> {
    catch_unwind(AssertUnwindSafe(engine)).ok()
}
