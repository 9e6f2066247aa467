//! Exchanges the evidence for G11. After each unanswered round of a `gateway` check, a node asks the others for their last answer.

use crate::Engine;
use crate::time::{Instant, ms};
use haclusterd_proto::NodeId;
use haclusterd_proto::cluster::{GatewayAnswer, Message};
use haclusterd_proto::member::CheckCause;
use std::time::Duration;

impl Engine {
    /// Asks each running node that has a check of this name. Returns false if there is none.
    /// The answers of a node that takes no VIP would only move VIPs between those without the router.
    pub(super) fn ask_for_gateway_answers(&mut self, check: &str, now: Instant) -> bool {
        let mut has_asked = false;
        for (node, peer) in self.election.active_peers(now) {
            let Some(record) = peer.record() else { continue };
            if record.standby || self.election.is_witness(node) {
                continue;
            }

            if record.checks.iter().any(|it| it.name == check && it.cause() != CheckCause::Missing) {
                self.outbox.send(node, Message::GatewaySilent(check.to_owned()));
                has_asked = true;
            }
        }
        has_asked
    }

    pub(crate) fn send_gateway_answer(&mut self, to: NodeId, check: String, now: Instant) {
        let Some(rounds) = self.node.health.checks.rounds_of(&check) else { return };
        let Some(answer) = rounds.last_answer() else { return };

        let age = |at| u32::try_from(ms(now.since(at))).unwrap_or(u32::MAX);
        let answer = GatewayAnswer { check, asked_ms: age(answer.asked), answered_ms: age(answer.arrived) };
        self.outbox.send(to, Message::GatewayAnswered(answer));
    }

    pub(crate) fn receive_gateway_answer(&mut self, answer: &GatewayAnswer, now: Instant) {
        let Some(rounds) = self.node.health.checks.rounds_of(&answer.check) else { return };
        let had_excuse = rounds.has_excuse();

        let [asked_age, answer_age] =
            [answer.asked_ms, answer.answered_ms].map(|ms| Duration::from_millis(ms.into()));
        rounds.on_answer_elsewhere(asked_age, answer_age, now);

        if had_excuse && !rounds.has_excuse() {
            self.vips.mark_all();
            self.outbox.due.state_changed();
            self.outbox.due.members_must_know_soon();
        }
    }
}
