//! G11: a gateway that answers no host says nothing about which node is best, and clients in the subnet need none.

use crate::Engine;
use crate::interface::checks::Outcome;
use crate::time::Instant;
use crate::view::{PeerFacts, View};
use haclusterd_proto::control::Health;

impl Engine {
    /// The plain failure as which this result counts, because a rival keeps getting answers. `None`: it counts as it is.
    pub(crate) fn overrule_silence(
        &mut self,
        name: &str,
        outcome: &Outcome,
        now: Instant,
    ) -> Option<Outcome> {
        let reason = match outcome {
            Outcome::Silent(reason) if self.is_answered_elsewhere(name, now) => Some(reason),
            _ => None,
        };

        // Each node asks at another moment, so their checks fail and recover up to one round apart.
        let was_outdone = self.node.health.note_outdone(name, reason.is_some());
        reason.filter(|_| was_outdone).cloned().map(Outcome::Fail)
    }

    /// Whether the check has failed here, but not on a rival.
    fn is_answered_elsewhere(&self, name: &str, now: Instant) -> bool {
        let view = self.view(now);
        let passes = |peer: &PeerFacts| {
            let state = peer.record().and_then(|record| record.checks.iter().find(|it| it.name == name));
            state.is_some_and(|state| state.health != Health::Failed)
        };

        self.node.health.checks.has_failed(name)
            && view
                .active()
                .filter(|peer| !peer.is_me())
                .filter(passes)
                .any(|peer| self.is_rival(peer, &view))
    }

    /// Whether another node would serve a VIP or a virtual router of this one.
    fn is_rival(&self, peer: PeerFacts, view: &View) -> bool {
        let mut routers = self.routers.iter().filter(|router| peer.router(router.id()).is_some());

        self.vips.iter().any(|vip| vip.fitness(view).could_replace_me(peer))
            || (!peer.is_in_standby() && routers.any(|router| !router.is_dead_on(peer.node(), view)))
    }
}
