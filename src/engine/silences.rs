//! G11: decides whether a check whose gateway does not answer counts against this node.

use crate::Engine;
use crate::node::silence::{Elsewhere, Silence};
use crate::time::Instant;
use crate::view::{PeerFacts, View};

impl Engine {
    /// Excuses the checks whose gateway no node reaches, and ends that once one does.
    pub(crate) fn excuse_silences(&mut self, now: Instant) {
        if !self.node.health.misses_gateway() {
            return;
        }

        let view = self.view(now);
        let mut evidence = Vec::new();
        for (name, history) in self.node.health.histories(None).filter(|(_, it)| it.silence.has_begun()) {
            evidence.push((name.to_owned(), self.elsewhere(name, &history.silence, &view)));
        }

        for (name, others) in evidence {
            // With `release`, the operator wants no owner if a check fails on all nodes.
            let is_away = match self.node.config.release_if_all_failed {
                true => Some(false),
                false => self.node.health.judge_silence(&name, &others, now),
            };

            if is_away.is_some_and(|is_away| self.node.health.checks.set_excused(&name, is_away)) {
                self.vips.mark_all();
                self.outbox.due.state_changed();
                self.outbox.due.members_must_know();
            }
        }
    }

    /// What the other nodes that have this check find.
    fn elsewhere(&self, name: &str, silence: &Silence, view: &View) -> Vec<Elsewhere> {
        let mut others = Vec::new();
        for peer in view.active().filter(|peer| !peer.is_me()) {
            let state = peer.record().and_then(|record| record.checks.iter().find(|it| it.name == name));
            let reported = peer.findings().and_then(|(findings, at)| Some((findings.of_check(name)?, at)));

            if state.is_some() || reported.is_some() {
                others.push(silence.elsewhere(self.is_rival(peer, view), state, reported));
            }
        }
        others
    }

    /// Whether another node would serve a VIP or a virtual router of this one.
    fn is_rival(&self, peer: PeerFacts, view: &View) -> bool {
        let mut routers = self.routers.iter().filter(|router| peer.router(router.id()).is_some());

        self.vips.iter().any(|vip| vip.fitness(view).could_replace_me(peer))
            || (!peer.is_in_standby() && routers.any(|router| !router.is_dead_on(peer.node(), view)))
    }
}
