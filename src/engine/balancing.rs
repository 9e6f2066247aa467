//! VIPs whose connections are balanced among the nodes: decides which nodes get new connections.
//!
//! Each candidate with healthy checks gets them. A node that enters standby or stops *drains*: it gets no new connections, and finishes
//! those that it has, like a previous owner.

use super::Engine;
use super::interface::{Action, NodeServer};
use super::time::Instant;
use super::vips::VipState;
use haclusterd_proto::VipId;
use serde::Serialize;
use std::net::IpAddr;
use std::time::Duration;

/// A node drains for at least this long, because it gets new connections until the owner has received its advert.
const MIN_DRAIN_TIME: Duration = Duration::from_millis(500);

/// What the daemon was last told about a VIP.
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

impl Engine {
    /// Tells the daemon if the real servers of the VIP have changed, and begins to drain this node if it must.
    pub(super) fn balance(&mut self, at: usize, now: Instant) {
        let vip = &self.vips[at];
        if !vip.config.balanced {
            return self.vips[at].balancing = Balancing::default();
        }
        let (id, old) = (vip.id(), &vip.balancing);
        let is_real_server = self.host.real_servers.iter().any(|(vip, _)| *vip == id);
        let draining = is_real_server && (self.standby || self.shutdown.is_some());
        let draining_since = draining.then(|| old.draining_since.unwrap_or(now));
        let new = Balancing { servers: self.node_servers(vip, now), draining_since };
        if new == *old {
            return;
        }
        // An owner begins to finish its connections when it hands the VIP over.
        let must_begin =
            draining && old.draining_since.is_none() && vip.finishing.is_none() && vip.addresses.is_absent();
        self.outbox.push(Action::Balance { vip: id, servers: new.servers.clone(), draining });
        self.vips[at].balancing = new;
        if must_begin && self.begin_finishing(at, now) {
            self.outbox.push(Action::Drain(id));
        }
    }

    /// The living nodes that are ready as real servers, sorted by name.
    fn node_servers(&self, vip: &VipState, now: Instant) -> Vec<NodeServer> {
        let mut candidates = self.rivals(vip, false, now);
        candidates.push(self.own_candidate(vip, false, now));
        let mut servers = Vec::new();
        let mut add = |node, addresses: &[(VipId, IpAddr)], reason: &str| {
            let is_candidate = candidates.iter().any(|other| other.node == node && other.priority.is_some());
            let is_used = is_candidate && !self.is_unhealthy(node);
            let reason = if reason.is_empty() { "it cannot own the VIP now" } else { reason };
            servers.extend(addresses.iter().filter(|(id, _)| *id == vip.id()).map(|(_, address)| {
                NodeServer {
                    name: self.name_of(node),
                    address: *address,
                    unused: (!is_used).then(|| reason.to_owned()),
                }
            }));
        };
        add(self.me(), &self.host.real_servers, &self.reason());
        for (node, peer) in self.election.active_peers(now) {
            if let Some(record) = peer.record() {
                add(node, &record.real_servers, &record.reason);
            }
        }
        servers.sort_by(|a, b| a.name.cmp(&b.name));
        servers
    }
}
