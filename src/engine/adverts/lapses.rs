//! Names the cause of each lease that has ended for lack of answers.

use crate::Engine;
use crate::text::event::{Lapse, Notice};
use crate::time::Instant;
use haclusterd_proto::NodeId;
use haclusterd_proto::cluster::Answer;
use haclusterd_proto::control::Mode;
use std::time::Duration;

impl Engine {
    /// Called when leases of this node have ended.
    pub(crate) fn note_lapse(&mut self, now: Instant) {
        self.node.health.hold_down.lease_expired(now);
        if !self.election.lease.in_contact(now)
            && let Some(cause) = self.node.stalls.lapsed(&self.election.timers, now)
        {
            self.outbox.warn(Notice::Lapsed(cause), now);
        }
    }

    /// Called after each answer of a voter.
    pub(crate) fn explain_lapse(&mut self, from: NodeId, answer: &Answer, now: Instant) {
        let Some(lapsed_at) = self.node.stalls.unexplained() else { return };
        let (election, kept) = (&self.election, Duration::from_micros(answer.kept_us.into()));
        // A voter that runs keeps an answer for a quarter of its lease at most.
        if kept > Duration::from_micros(answer.lease_us / 3) {
            self.node.stalls.note_voter(election.name_of(from), kept);
        }
        if election.lease.in_contact(now) {
            let outage = now.since(lapsed_at) + election.timers.lease;
            let has_restarted = now.since(self.node.started) < outage;
            let cause = if has_restarted && election.voters.mode() == Mode::Single && from == self.me() {
                Lapse::OnlyVoterRestarted
            } else if has_restarted {
                Lapse::SlowRestart
            } else if election.peers.get(from).is_some_and(|voter| voter.known_for(now) < outage) {
                Lapse::VotersDown
            } else {
                Lapse::Network
            };
            self.outbox.warn(Notice::Lapsed(self.node.stalls.explain(cause)), now);
        }
    }
}
