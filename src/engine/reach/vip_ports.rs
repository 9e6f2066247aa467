//! Whether a node could serve the VIP's clients, by the tests of its ports.
//!
//! A closed port alone proves nothing, because a firewall may only admit clients. So a node is *blocked* if it is worse
//! than an owner that serves clients. Without such an owner, it must be as good as the best node.

use crate::interface::VipConfig;
use crate::interface::reach::{PortConfig, ports_at};
use crate::reach::ports::trial::Proof;
use crate::reach::ports::{Port, PortTable};
use crate::text::reason::Blockage;
use crate::time::Instant;
use crate::view::View;
use haclusterd_proto::NodeId;
use haclusterd_proto::reach::Access;
use ipnet::IpNet;
use std::net::{IpAddr, SocketAddr};

/// The results of the port tests in one VIP's subnets.
pub(crate) struct VipPorts<'a> {
    config: &'a VipConfig,
    view: &'a View<'a>,
    table: &'a PortTable,
}

impl<'a> VipPorts<'a> {
    pub(crate) fn new(config: &'a VipConfig, view: &'a View<'a>) -> VipPorts<'a> {
        VipPorts { config, view, table: &view.node.ports.table }
    }

    fn is_in(&self, net: &IpNet) -> bool {
        self.config.ips.iter().any(|ip| net.contains(ip))
    }

    /// The node's ports that matter for the VIP.
    fn of(&self, node: NodeId) -> impl Iterator<Item = &Port> {
        self.table.of(node).iter().filter(|port| self.matters(port))
    }

    /// T5: only binding ports are tested. While the VIP has none, those count that could become its ports.
    fn is_of_service(&self, port: u16) -> bool {
        let PortConfig { candidates, are_binding, .. } = &self.config.ports;
        let needed = &self.view.node.listening.of(self.config.id).state().needed;
        *are_binding && (if needed.is_empty() { candidates } else { needed }).contains(&port)
    }

    /// Those of a node's sockets that belong to the VIP's service.
    pub(crate) fn of_service(&self, sockets: &[SocketAddr]) -> Vec<SocketAddr> {
        sockets.iter().copied().filter(|socket| self.is_of_service(socket.port())).collect()
    }

    /// The same for the sockets in another node's record.
    pub(crate) fn sockets_of(&self, node: NodeId) -> Vec<SocketAddr> {
        self.view.of(node).record().map(|record| self.of_service(&record.sockets)).unwrap_or_default()
    }

    /// The owner's sockets that observers try. They leave out a port that the VIP has never used in a subnet.
    pub(crate) fn sockets_to_try(&self, owner: NodeId) -> Vec<SocketAddr> {
        let sockets = self.sockets_of(owner);
        let unused = self.table.of(owner).iter().filter(|port| self.is_unused(port.net, port.port));
        let unused = self.sockets_in(unused.map(|port| (port.net, port.port)));
        // With `balance`, observers connect to the owner's own address, which only a wildcard includes.
        if unused.is_empty() || self.config.balanced {
            return sockets;
        }

        let mut used = Vec::new();
        for &ip in &self.config.ips {
            used.extend(ports_at(&sockets, ip).map(|port| SocketAddr::new(ip, port)));
        }
        used.retain(|socket| !unused.contains(socket));
        used
    }

    fn matters(&self, port: &Port) -> bool {
        (port.port == 0 || self.is_of_service(port.port))
            && self.is_in(&port.net)
            && !self.is_unused(port.net, port.port)
    }

    fn is_unused(&self, net: IpNet, port: u16) -> bool {
        self.view.node.ports.used.is_unused(self.config.id, net, port)
    }

    /// A note for each port that the owner has always had closed in one subnet, although another node has it open there.
    pub(crate) fn notes(&self, owner: NodeId) -> Vec<String> {
        let mut notes = Vec::new();
        for port in self.table.of(owner) {
            let is_worse = port.access.is_worse_than(self.table.best_like(port));
            if is_worse
                && self.is_of_service(port.port)
                && self.is_in(&port.net)
                && self.is_unused(port.net, port.port)
            {
                let socket = SocketAddr::new(port.net.addr(), port.port);
                notes.push(format!("{}: {socket} is closed on {}, but another node has that port open; compare their firewalls", self.config.name, self.view.name_of(owner)));
            }
        }
        notes
    }

    /// The VIP's addresses in these subnets, each with the port.
    fn sockets_in(&self, ports: impl Iterator<Item = (IpNet, u16)>) -> Vec<SocketAddr> {
        let sockets = |(net, port): (IpNet, u16)| {
            self.config
                .ips
                .iter()
                .filter(move |ip| net.contains(*ip))
                .map(move |ip| SocketAddr::new(*ip, port))
        };
        ports.filter(|(_, port)| *port > 0).flat_map(sockets).collect()
    }

    /// The VIP's addresses with the ports that are more open on some other node than on `node`.
    pub(crate) fn worse_sockets(&self, node: NodeId) -> Vec<SocketAddr> {
        let is_worse = |port: &&Port| port.access.is_worse_than(self.table.best_like(port));
        self.sockets_in(self.of(node).filter(is_worse).map(|port| (port.net, port.port)))
    }

    /// The VIP's sockets that a firewall closes on its owner's own address, but not on another node's.
    pub(crate) fn only_open_elsewhere(&self, owner: NodeId) -> Vec<SocketAddr> {
        let mut sockets = self.worse_sockets(owner);
        sockets.retain(|socket| self.table.is_open_somewhere(*socket));
        sockets
    }

    /// Whether any node accepts one of the VIP's ports at its own address. If not, the firewalls may only admit clients.
    pub(crate) fn is_any_accepted(&self) -> bool {
        let mut accepted = self.table.accepted().filter(|(net, port)| *port > 0 && self.is_in(net));
        accepted.any(|(net, port)| self.is_of_service(port) && !self.is_unused(net, port))
    }

    /// Whether the node has passed a test since then.
    pub(crate) fn proof(&self, node: NodeId, since: Instant) -> Proof {
        self.view.node.ports.proof(node, self.of(node), since, self.view.now)
    }

    /// Whether the node has passed the test for an operator's command.
    pub(crate) fn proof_for_command(&self, node: NodeId) -> Proof {
        let trial = &self.view.node.ports.trial;
        if node == self.view.me() { trial.own_proof(self.view.now) } else { self.proof(node, trial.since) }
    }

    /// The ports to which other nodes cannot connect at the node's own address.
    pub(crate) fn filtered(&self, node: NodeId) -> impl Iterator<Item = u16> {
        self.of(node).filter(|port| port.port > 0 && !port.access.is_open()).map(|port| port.port)
    }

    /// The node's own addresses in the VIP's subnets.
    pub(crate) fn addresses_of(&self, node: NodeId) -> Vec<IpAddr> {
        let nets = self.view.of(node).subnets().unwrap_or_default();
        nets.iter().filter(|net| self.is_in(net)).map(IpNet::addr).collect()
    }

    /// The node's addresses that this node can test, but has not reached since then.
    pub(crate) fn unreached_since(&self, node: NodeId, since: Instant) -> Vec<IpAddr> {
        let ports = &self.view.node.ports;
        let mut addresses = self.addresses_of(node);
        addresses.retain(|address| ports.subnets.all().iter().any(|net| net.contains(address)));
        addresses.retain(|address| ports.reached_at(node, *address) < Some(since));
        addresses
    }

    /// Whether a test of the node was refused, dropped or unanswered.
    pub(crate) fn is_any_closed(&self, node: NodeId) -> bool {
        self.table.of(node).iter().any(|port| !port.access.is_open() && self.matters(port))
    }

    /// Whether this node has tests, and they pass.
    pub(crate) fn are_own_open(&self) -> bool {
        let own: Vec<&Port> = self.of(self.view.me()).collect();

        let is_any_open = own.iter().any(|port| port.port > 0 && port.access.is_open());
        let passes = |port: &&Port| port.access.is_open() || (is_any_open && self.is_closed_on_purpose(port));
        !own.is_empty() && own.iter().all(passes)
    }

    /// Whether the firewalls of the other nodes drop this own port too.
    fn is_closed_on_purpose(&self, port: &Port) -> bool {
        let mut peers = self.view.election.active_peers(self.view.now);
        self.table.best_like(port) == Access::Dropped
            && peers.any(|(node, _)| self.table.same_on(node, port).is_some())
    }

    /// Whether the node's service has tested ports, and none of them is open.
    pub(crate) fn are_all_closed(&self, node: NodeId) -> bool {
        let mut ports = self.of(node).filter(|port| port.port > 0).peekable();
        ports.peek().is_some() && ports.all(|port| !port.access.is_open())
    }

    /// Whether one of the node's own addresses does not answer at all.
    pub(crate) fn is_any_silent(&self, node: NodeId) -> bool {
        self.of(node).any(|port| port.access == Access::Silent)
    }

    /// The node's first port that is worse than on `owner`, which serves clients, or otherwise than on the best node.
    pub(crate) fn blockage(&self, node: NodeId, owner: Option<NodeId>) -> Option<Blockage> {
        let is_worse = |port: &&Port| match owner.and_then(|owner| self.table.same_on(owner, port)) {
            Some(of_owner) => !port.access.is_open() && port.access < of_owner,
            None => port.access.is_worse_than(self.table.best_like(port)),
        };
        match *self.of(node).find(is_worse)? {
            Port { net, port: 0, .. } => Some(Blockage::Address(net.addr())),
            Port { net, port, .. } => Some(Blockage::Port(SocketAddr::new(net.addr(), port))),
        }
    }

    /// Whether the node will soon have results that it lacks now, because it has just started.
    pub(crate) fn is_untested(&self, node: NodeId) -> bool {
        let has_ports = |node| self.of(node).any(|port| port.port > 0);
        let serves_ports = self.view.node.host.sockets.iter().any(|own| self.is_of_service(own.port()));
        let lacks_results = self.of(node).next().is_none() || (serves_ports && !has_ports(node));
        lacks_results && [node, self.view.me()].iter().all(|node| !self.addresses_of(*node).is_empty())
    }

    /// Whether port tests show that that node is better than this one, or has all ports open. `None`: there are no tests.
    pub(crate) fn are_better_on(&self, node: NodeId) -> Option<bool> {
        self.of(node).next().and(self.of(self.view.me()).next())?;
        let pairs = || self.of(self.view.me()).map(|port| (port.access, self.table.same_on(node, port)));
        let is_any_better =
            pairs().any(|(mine, theirs)| theirs.is_some_and(|theirs| mine.is_worse_than(theirs)));
        Some(is_any_better || pairs().all(|(_, theirs)| theirs.is_some_and(|theirs| theirs.is_open())))
    }
}
