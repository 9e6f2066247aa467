//! What the next failure would do, and what other nodes must know to predict that too.
//!
//! An [`Outlook`] leaves some nodes out, and checks whether enough voters remain. It then takes the next owner from the ranking
//! that the election uses, so a forecast needs no order of its own. `simulate`, `standby` and the snapshot all ask it, and
//! therefore agree. Adverts lack some of the facts, such as the priorities of virtual routers and whether the gateway answers.
//! Each node sends those as its [`Readiness`], so that any node can make the forecast.

mod forecaster;
mod outlook;

pub(crate) use forecaster::Forecaster;
pub(crate) use outlook::Outlook;

use crate::Engine;
use crate::time::Instant;
use crate::view::View;
use haclusterd_proto::NodeId;
use haclusterd_proto::cluster::{MAX_VIPS, Message};
use haclusterd_proto::control::Forecast;
use haclusterd_proto::member::MAX_MACS;
use haclusterd_proto::readiness::Readiness;

impl Engine {
    /// Which node would own each VIP if the nodes in `down` failed. A virtual router is left out if that is not known.
    ///
    /// # Errors
    /// Says which name in `down` is unknown or ambiguous.
    pub fn forecast(&self, down: &[String], now: Instant) -> Result<Forecast, String> {
        let down: Vec<NodeId> =
            down.iter().map(|name| self.election.node_named(name)).collect::<Result<_, _>>()?;
        Ok(self.forecaster(&self.view(now)).without(&down))
    }

    pub(crate) fn forecaster<'a>(&'a self, view: &'a View) -> Forecaster<'a> {
        Forecaster::new(view, &self.vips, &self.routers)
    }

    /// Tells all members what this node could serve, unless its adverts say it all.
    pub(crate) fn send_readiness(&mut self, now: Instant) {
        let checks = &self.node.health.checks;
        let of_vips = self.vips.iter().map(|vip| (vip.id(), vip.config().tracks()));
        let of_routers = self.routers.iter().map(|router| (router.id(), router.tracks()));
        let answering =
            of_vips.chain(of_routers).filter(|(id, tracks)| self.node.shows_answers(*id, *tracks, now));

        let macs = self.own_macs();
        let mut readiness = Readiness {
            misses_gateway: self.node.gateway.is_missing(),
            answers: answering.map(|(id, _)| id).collect(),
            routers: self.routers.iter().map(|router| (router.id(), router.rank())).collect(),
            macs: if macs.len() > MAX_MACS { macs } else { Vec::new() },
        };
        readiness.macs.sort_unstable();
        readiness.answers.sort_unstable();
        readiness.answers.dedup();
        readiness.answers.truncate(MAX_VIPS);
        readiness.routers.sort_unstable();

        // While a check fails, an empty list of answers is news too, and one message can be lost.
        if checks.is_unhealthy() || readiness != Readiness::default() || readiness != self.node.readiness {
            self.outbox.send_to_all(self.election.listeners(), &Message::Readiness(readiness.clone()));
        }
        self.node.readiness = readiness;
    }
}
