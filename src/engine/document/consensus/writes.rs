//! D1 without waiting for the disk: votes and results are held back until they are stored, while all else goes on.
//!
//! There is one write at a time, and it has all that has changed since the last one began.

use super::{Consensus, Document, Message, Output, Votes};
use crate::time::Instant;
use haclusterd_proto::document::Stamp;
use std::time::Duration;

/// Pause after a write has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Writes<D> {
    /// The version and the votes as of the last call.
    state: (Stamp, Votes<D>),
    /// The outputs that wait for the write under way. `None`: there is no such write.
    present: Option<Vec<Output<D>>>,
    /// The outputs that wait for the next write. `None`: none is needed.
    next: Option<Vec<Output<D>>>,
    not_before: Instant,
}

impl<D: Document> Writes<D> {
    /// The disk has this state.
    pub(crate) fn new(consensus: &Consensus<D>) -> Writes<D> {
        let state = (consensus.document().stamp().clone(), consensus.votes().clone());
        Writes { state, present: None, next: None, not_before: Instant::default() }
    }

    /// Returns the outputs that need not wait, and [`Output::Store`] if a write must begin.
    pub(crate) fn pass(
        &mut self,
        consensus: &Consensus<D>,
        outputs: Vec<Output<D>>,
        now: Instant,
    ) -> Vec<Output<D>> {
        if (&self.state.0, &self.state.1) != (consensus.document().stamp(), consensus.votes()) {
            self.state = Writes::new(consensus).state;
            self.next.get_or_insert_default();
        }
        let mut passed = Vec::new();
        for output in outputs {
            match (&output, self.next.as_mut().or(self.present.as_mut())) {
                (Output::Store, _) => {}
                (
                    Output::Send { to, message: Message::Promise { .. } | Message::Accepted { .. } },
                    Some(held),
                ) => {
                    // Proposers repeat their messages, and only need the last answer.
                    held.retain(|earlier| !matches!(earlier, Output::Send { to: other, .. } if other == to));
                    held.push(output);
                }
                (Output::Finished { result: Ok(()), .. }, Some(held)) => held.push(output),
                _ => passed.push(output),
            }
        }
        if self.deadline().is_some_and(|due| due <= now) {
            self.present = self.next.take();
            passed.push(Output::Store);
        }
        passed
    }

    /// Ends the write under way, and returns the outputs that have waited for it. If it has failed, the votes are dropped.
    pub(crate) fn end(&mut self, is_stored: bool, now: Instant) -> Vec<Output<D>> {
        let mut held = self.present.take().unwrap_or_default();
        if !is_stored {
            held.retain(|output| matches!(output, Output::Finished { .. }));
            self.next.get_or_insert_default();
            self.not_before = now + RETRY_INTERVAL;
        }
        held
    }

    /// When the next write can begin. `None`: none is needed, or one is under way.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        (self.present.is_none() && self.next.is_some()).then_some(self.not_before)
    }
}
