//! G11: decides whether a check whose gateway does not answer counts against this node.

use crate::Engine;
use crate::node::history::History;
use crate::node::silence::Elsewhere;
use crate::time::Instant;
use crate::view::{PeerFacts, View};
use haclusterd_proto::control::Health;

impl Engine {
    /// Excuses the checks whose gateway no node reaches, and ends that once one does.
    pub(crate) fn excuse_silences(&mut self, now: Instant) {
        if !self.node.health.misses_gateway() {
            return;
        }

        let view = self.view(now);
        let mut verdicts = Vec::new();
        for (name, history) in self.node.health.histories(None) {
            verdicts.extend(view.is_gateway_away(name, history).map(|is_away| (name.to_owned(), is_away)));
        }

        for (name, is_away) in verdicts {
            if self.node.health.checks.set_excused(&name, is_away) {
                self.vips.mark_all();
                self.outbox.due.state_changed();
                self.outbox.due.members_must_know();
            }
        }
    }
}

impl View<'_> {
    /// Whether the other nodes miss the gateway of this check too. `None`: there is no evidence, so the last verdict stays.
    fn is_gateway_away(&self, name: &str, history: &History) -> Option<bool> {
        if !history.silence.has_begun() {
            return None;
        }
        // The operator wants no owner if a check fails on all nodes.
        if self.node.config.release_if_all_failed {
            return Some(false);
        }

        let mut is_away = None;
        for peer in self.active().filter(|peer| !peer.is_me()) {
            let state = peer.record().and_then(|record| record.checks.iter().find(|it| it.name == name));
            let passes = state.is_some_and(|state| state.health == Health::Ok && !state.is_unproven());
            let reported = peer.findings().and_then(|(findings, at)| Some((findings.of_check(name)?, at)));

            match history.silence.elsewhere(passes, reported) {
                Elsewhere::Answered if self.could_replace_me(peer) => return Some(false),
                Elsewhere::Missed if !history.has_failed_before(self.now) => is_away = Some(true),
                Elsewhere::Lost => is_away = Some(true),
                _ => {}
            }
        }
        is_away
    }

    /// Whether another node may own a VIP or a virtual router of this one.
    fn could_replace_me(&self, peer: PeerFacts) -> bool {
        if peer.is_in_standby() || self.election.is_witness(peer.node()) {
            return false;
        }

        let config = &self.node.config;
        let both = [&config.record.name, &self.name_of(peer.node())];
        let mut lists = config.vips.iter().map(|vip| &vip.only);

        !config.routers.is_empty()
            || lists.any(|only| only.is_empty() || both.iter().all(|name| only.contains(name)))
    }
}
