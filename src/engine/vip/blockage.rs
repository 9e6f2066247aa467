//! Whether a node could serve the VIP's clients, by the tests of its ports and by its links.
//!
//! A closed port alone proves nothing, because a firewall may only admit clients. So a node is *blocked* if it is worse
//! than an owner that serves clients. Without such an owner, it must be as good as the best node.

use super::Vip;
use crate::node::ports::Port;
use crate::reason::Blockage;
use crate::view::View;
use haclusterd_proto::NodeId;
use haclusterd_proto::control::Health;
use haclusterd_proto::reach::Serving;
use ipnet::IpNet;
use std::net::{IpAddr, SocketAddr};

impl Vip {
    fn is_in(&self, net: &IpNet) -> bool {
        self.config.ips.iter().any(|ip| net.contains(ip))
    }

    /// The node's ports that matter for the VIP.
    pub(super) fn ports_of<'a>(&'a self, node: NodeId, view: &'a View) -> impl Iterator<Item = &'a Port> {
        let matters = |port: &&Port| (port.port == 0 || !self.config.ignores_nginx) && self.is_in(&port.net);
        view.node.ports.table.of(node).iter().filter(matters)
    }

    /// The VIP's addresses in these subnets, each with the port.
    pub(super) fn sockets_in(&self, ports: impl Iterator<Item = (IpNet, u16)>) -> Vec<SocketAddr> {
        let sockets = |(net, port): (IpNet, u16)| {
            self.config
                .ips
                .iter()
                .filter(move |ip| net.contains(*ip))
                .map(move |ip| SocketAddr::new(*ip, port))
        };
        ports.filter(|(_, port)| *port > 0).flat_map(sockets).collect()
    }

    /// The VIP's addresses with the ports that are more open on another node than on this one.
    pub(super) fn worse_sockets(&self, node: NodeId, view: &View) -> Vec<SocketAddr> {
        let is_worse = |port: &&Port| port.access.is_worse_than(view.node.ports.table.best_like(port));
        self.sockets_in(self.ports_of(node, view).filter(is_worse).map(|port| (port.net, port.port)))
    }

    /// The node's own addresses in the VIP's subnets.
    pub(super) fn addresses_of(&self, node: NodeId, view: &View) -> Vec<IpAddr> {
        let nets: Vec<IpNet> = match view.reach_of(node) {
            Some(reach) => crate::node::ports::subnets(&reach.addresses).collect(),
            None if node == view.me() => view.node.ports.subnets.clone(),
            None => Vec::new(),
        };
        nets.iter().filter(|net| self.is_in(net)).map(IpNet::addr).collect()
    }

    /// Why the node could not serve all clients. `None`: nothing shows that, or an operator has just moved the VIP there
    /// anyway.
    pub fn blockage(&self, node: NodeId, view: &View) -> Option<Blockage> {
        let is_link_down = match view.reach_of(node) {
            Some(reach) => reach.links_down.binary_search(&self.id()).is_ok(),
            None => node == view.me() && self.link_down().is_some(),
        };
        let blockage = self.closed_port(node, view).or(is_link_down.then_some(Blockage::Link))?;
        let is_forced = self.pin.is_fresh(view.now) && self.moved_to(view) == Some(node);
        (!is_forced).then_some(blockage)
    }

    fn closed_port(&self, node: NodeId, view: &View) -> Option<Blockage> {
        let table = &view.node.ports.table;
        let is_serving = matches!(self.serving(view), None | Some(Serving::Yes));
        let owner = self.ownership.node().filter(|_| is_serving);
        let is_closed = |port: &&Port| match owner.and_then(|owner| table.same_on(owner, port)) {
            Some(of_owner) => !port.access.is_open() && port.access < of_owner,
            None => port.access.is_worse_than(table.best_like(port)),
        };
        let Port { net, port, .. } = *self.ports_of(node, view).find(is_closed)?;
        // Observers test an owner at the VIP itself. At its limit of connections, nginx answers only some.
        let owns = match view.election.peers.get(node) {
            Some(peer) => self.claimed_term(peer, view).is_some(),
            None => self.held_term().is_some(),
        };
        if owns || view.health_of(node) == Some(Health::Saturated) {
            return None;
        }
        Some(if port == 0 {
            Blockage::Address(net.addr())
        } else {
            Blockage::Port(SocketAddr::new(net.addr(), port))
        })
    }

    /// Whether the node refuses port tests, but is not blocked.
    pub(super) fn is_unverified(&self, node: NodeId, view: &View) -> bool {
        self.ports_of(node, view).any(|port| !port.access.is_open()) && self.blockage(node, view).is_none()
    }

    /// Whether the node will soon have results that it lacks now, because it has just started.
    pub(super) fn is_untested(&self, node: NodeId, view: &View) -> bool {
        let has_ports = |node| self.ports_of(node, view).any(|port| port.port > 0);
        let serves_ports = !self.config.ignores_nginx && !view.node.host.sockets.is_empty();
        let lacks_results = self.ports_of(node, view).next().is_none() || (serves_ports && !has_ports(node));
        lacks_results && [node, view.me()].iter().all(|node| !self.addresses_of(*node, view).is_empty())
    }

    /// Whether port tests show that clients would get further on that node than on this one. `None`: there are none.
    pub(super) fn has_better_ports(&self, node: NodeId, view: &View) -> Option<bool> {
        let table = &view.node.ports.table;
        self.ports_of(node, view).next().and(self.ports_of(view.me(), view).next())?;
        let pairs = || self.ports_of(view.me(), view).map(|port| (port.access, table.same_on(node, port)));
        let is_any_better =
            pairs().any(|(mine, theirs)| theirs.is_some_and(|theirs| mine.is_worse_than(theirs)));
        Some(is_any_better || pairs().all(|(_, theirs)| theirs.is_some_and(|theirs| theirs.is_open())))
    }
}
