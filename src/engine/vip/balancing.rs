//! VIPs whose connections are balanced among the nodes: decides which nodes get new connections.
//!
//! Each candidate with healthy checks gets them. A node that enters standby or stops *drains*: it gets no new connections, and finishes
//! those that it has, like a previous owner.

use super::Vip;
use super::ranking::{Fitness, Ranking};
use crate::interface::{Action, NodeServer};
use crate::outbox::Outbox;
use crate::text::reason::{self, Blockage};
use crate::time::Instant;
use crate::view::View;
use haclusterd_proto::VipId;
use haclusterd_proto::problem::{Problem, ProblemKind};
use haclusterd_proto::ranking::Service;
use serde::Serialize;
use std::time::Duration;

/// A node drains for at least this long, because it gets new connections until the owner has received its advert.
const MIN_DRAIN_TIME: Duration = Duration::from_millis(500);

/// The content of a VIP's last [`Action::Balance`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Balancing {
    servers: Vec<NodeServer>,
    /// When this node began to drain. `None`: it does not.
    draining_since: Option<Instant>,
}

impl Balancing {
    /// A warning for each healthy node that gets no connections, because only this one does not reach it.
    pub(crate) fn warnings(&self, vip: &str, view: &View) -> Vec<Problem> {
        let mut warnings = Vec::new();
        for NodeServer { name, address, .. } in &self.servers {
            if view.node.ports.table.silent_here.contains(address) {
                let why = &Blockage::Path(*address).to_string();
                warnings.push(ProblemKind::ServerUnreached { vip, node: name, why }.into());
            }
        }
        warnings
    }

    /// Whether the owner may not know yet that this node drains.
    pub(crate) fn expects_connections(&self, now: Instant) -> bool {
        self.draining_since.is_some_and(|since| now.since(since) < MIN_DRAIN_TIME)
    }
}

impl Vip {
    /// Sends the daemon the VIP's real servers if they have changed, and begins to drain this node if it must.
    pub(super) fn balance(&mut self, view: &View, outbox: &mut Outbox) {
        if !self.config.balanced {
            self.balancing = Balancing::default();
            return;
        }
        let (node, old) = (view.node, &self.balancing);
        let draining = node.host.is_real_server(self.id()) && (node.standby || node.is_handing_over());
        let draining_since = draining.then(|| old.draining_since.unwrap_or(view.now));
        let own_problem = reason::text(&self.problem(view));
        let servers = node_servers(self.id(), &self.rank_now(view), &self.fitness(view), &own_problem, view);
        let new = Balancing { servers, draining_since };
        if new == *old {
            return;
        }
        // An owner begins to finish its connections when it hands the VIP over.
        let must_begin = draining
            && old.draining_since.is_none()
            && !self.leftovers.is_finishing()
            && self.local.addresses.is_absent();
        outbox.push(Action::Balance { vip: self.id(), servers: new.servers.clone(), draining });
        self.balancing = new;
        if !must_begin {
            return;
        }

        // A drain opens the fence only for balanced ports.
        self.leftovers.reset_kept(self.id(), outbox);
        if self.finish_or_reset(view, outbox) {
            outbox.push(Action::Drain(self.id()));
        }
    }

    /// Whether this node sends the VIP's connections to other nodes.
    pub(crate) fn is_balanced_here(&self) -> bool {
        self.config.balanced && self.is_owned_here()
    }
}

/// The living nodes that are ready as real servers, sorted by name.
fn node_servers(
    vip: VipId,
    ranking: &Ranking,
    fitness: &Fitness,
    own_problem: &str,
    view: &View,
) -> Vec<NodeServer> {
    // If all nodes have a flaw, one node alone would serve clients no better.
    let is_any_healthy = ranking.places().iter().any(|place| place.fit.is_sound());
    let mut servers = Vec::new();

    for peer in view.active() {
        let node = peer.node();
        let (addresses, problem) = match peer.record() {
            Some(record) => (&record.real_servers, record.reason.as_str()),
            None if peer.is_me() => (&view.node.host.real_servers, own_problem),
            None => continue,
        };
        let is_used = ranking.place(node).is_some_and(|place| {
            place.fit.is_sound() || (!is_any_healthy && place.fit.service() == Service::Impaired)
        });

        for &(_, address) in addresses.iter().filter(|(id, _)| *id == vip) {
            let unused = if is_used {
                view.node
                    .ports
                    .table
                    .silent_here
                    .contains(&address)
                    .then(|| Blockage::Path(address).to_string())
            } else if !problem.is_empty() {
                Some(problem.to_owned())
            } else if let Some(blockage) = fitness.blockage(node) {
                Some(blockage.to_string())
            } else {
                Some("it cannot own the VIP now".into())
            };
            servers.push(NodeServer { name: view.name_of(node), address, unused });
        }
    }

    servers.sort_by(|a, b| a.name.cmp(&b.name));
    servers
}
