//! VIPs whose connections are balanced among the nodes: decides which nodes get new connections.
//!
//! Each candidate with healthy checks gets them. A node that enters standby or stops *drains*: it gets no new connections, and finishes
//! those that it has, like a previous owner.

use super::Vip;
use crate::interface::{Action, NodeServer};
use crate::outbox::Outbox;
use crate::reason::{self, Blockage};
use crate::time::Instant;
use crate::view::View;
use haclusterd_proto::VipId;
use haclusterd_proto::control::Degree;
use haclusterd_proto::problem::{Problem, ProblemKind};
use serde::Serialize;
use std::net::IpAddr;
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
    /// Whether the owner may not know yet that this node drains.
    pub fn expects_connections(&self, now: Instant) -> bool {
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
        let draining = node.host.is_real_server(self.id()) && (node.standby || node.is_stopping());
        let draining_since = draining.then(|| old.draining_since.unwrap_or(view.now));
        let new = Balancing { servers: self.node_servers(view), draining_since };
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
        if must_begin && self.finish_or_reset(view, outbox) {
            outbox.push(Action::Drain(self.id()));
        }
    }

    /// Whether this node sends the VIP's connections to other nodes.
    pub fn is_balanced_here(&self) -> bool {
        self.config.balanced && self.is_owned_here()
    }

    /// A warning for each healthy node that gets no connections, because only this one does not reach it.
    pub(super) fn balancing_warnings(&self, view: &View) -> Vec<Problem> {
        let is_silent = |server: &&NodeServer| view.node.ports.table.silent_here.contains(&server.address);
        let silent =
            self.balancing.servers.iter().filter(|server| self.is_balanced_here() && is_silent(server));
        let warning = |NodeServer { name, address, .. }: &NodeServer| {
            ProblemKind::ServerUnreached {
                vip: self.name(),
                node: name,
                why: &Blockage::Path(*address).to_string(),
            }
            .into()
        };
        silent.map(warning).collect()
    }

    /// The living nodes that are ready as real servers, sorted by name.
    fn node_servers(&self, view: &View) -> Vec<NodeServer> {
        let mut candidates = self.rivals(false, view);
        candidates.push(self.own_candidate(false, view));
        // If the page fails everywhere, one node alone would serve clients no better.
        let is_any_healthy = candidates.iter().any(|other| other.priority.is_some() && !other.unhealthy);
        let accepted = if is_any_healthy { None } else { Some(Degree::Page) };
        let mut servers = Vec::new();
        let mut add = |node, addresses: &[(VipId, IpAddr)], reason: &str| {
            let is_candidate = candidates.iter().any(|other| other.node == node && other.priority.is_some());
            let is_used = is_candidate && self.failure(node, view) <= accepted;
            let reason = match self.blockage(node, view) {
                _ if !reason.is_empty() => reason.to_owned(),
                Some(blockage) => blockage.to_string(),
                None => "it cannot own the VIP now".into(),
            };
            for (_, address) in addresses.iter().filter(|(id, _)| *id == self.id()) {
                let is_silent = view.node.ports.table.silent_here.contains(address);
                let unused = (!is_used).then(|| reason.clone());
                let unused = unused.or_else(|| is_silent.then(|| Blockage::Path(*address).to_string()));
                servers.push(NodeServer { name: view.name_of(node), address: *address, unused });
            }
        };
        add(view.me(), &view.node.host.real_servers, &reason::text(&self.problem(view)));
        for (node, peer) in view.election.active_peers(view.now) {
            if let Some(record) = peer.record() {
                add(node, &record.real_servers, &record.reason);
            }
        }
        servers.sort_by(|a, b| a.name.cmp(&b.name));
        servers
    }
}
