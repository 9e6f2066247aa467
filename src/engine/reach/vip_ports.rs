//! Whether a node could serve the VIP's clients, by the tests of its ports.
//!
//! A closed port alone proves nothing, because a firewall may only admit clients. So a node is *blocked* if it is worse
//! than an owner that serves clients. Without such an owner, it must be as good as the best node.

use crate::interface::VipConfig;
use crate::reach::ports::{Port, PortTable};
use crate::text::reason::Blockage;
use crate::time::Instant;
use crate::view::View;
use haclusterd_proto::NodeId;
use haclusterd_proto::reach::Access;
use ipnet::IpNet;
use std::net::{IpAddr, SocketAddr};

/// See [`Input::Proxied`](crate::Input::Proxied).
const PROXY_PORT: u16 = 80;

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

    /// Whether [`PROXY_PORT`] is only tested because a process with `is_proxy` listens there.
    pub(crate) fn is_proxied(&self) -> bool {
        self.view.node.host.proxied.get(&self.config.id) == Some(&true)
    }

    /// Whether that port is all that the tests know of the service.
    pub(crate) fn has_only_proxy_port(&self) -> bool {
        let mut own = self.view.node.host.sockets.iter().map(SocketAddr::port);
        self.is_proxied() && (self.config.ignores_nginx || own.all(|port| port == PROXY_PORT))
    }

    /// Whether any port belongs to the VIP's service.
    pub(crate) fn has_service(&self) -> bool {
        !self.config.ignores_nginx || self.is_proxied()
    }

    fn is_of_service(&self, port: u16) -> bool {
        match self.view.node.host.proxied.get(&self.config.id) {
            Some(is_tested) if port == PROXY_PORT => *is_tested && self.is_proxy_port_in_use(),
            _ => !self.config.ignores_nginx,
        }
    }

    /// Those of a node's sockets that belong to the VIP's service.
    pub(crate) fn of_service(&self, sockets: &[SocketAddr]) -> Vec<SocketAddr> {
        sockets.iter().copied().filter(|socket| self.is_of_service(socket.port())).collect()
    }

    /// The same for the sockets in another node's record.
    pub(crate) fn sockets_of(&self, node: NodeId) -> Vec<SocketAddr> {
        self.view.of(node).record().map(|record| self.of_service(&record.sockets)).unwrap_or_default()
    }

    /// Whether [`PROXY_PORT`] is open on any node. If not, the site may only serve HTTPS.
    pub(crate) fn is_proxy_port_in_use(&self) -> bool {
        self.config.ips.iter().any(|ip| self.table.is_open_somewhere(SocketAddr::new(*ip, PROXY_PORT)))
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

    /// The VIP's sockets that should be open on its owner, because their ports are open on some node.
    pub(crate) fn expected_open(&self, owner: NodeId) -> Vec<SocketAddr> {
        let mut open =
            self.sockets_in(self.table.accepted().filter(|(net, port)| !self.is_unused(*net, *port)));
        // A service that only listens on the VIP accepts no port test, but a firewall still makes a difference.
        let worse = self.worse_sockets(owner).into_iter();
        open.extend(worse.filter(|socket| self.table.is_open_somewhere(*socket)));
        open
    }

    /// The node's own addresses in the VIP's subnets.
    pub(crate) fn addresses_of(&self, node: NodeId) -> Vec<IpAddr> {
        let nets = self.view.of(node).subnets();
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

    /// Whether this node has tests, and they pass. `with_proxy_port`: [`PROXY_PORT`] counts even if no node has it open now.
    pub(crate) fn are_own_open(&self, with_proxy_port: bool) -> bool {
        let counts = |port: &&Port| {
            self.matters(port) || (with_proxy_port && port.port == PROXY_PORT && self.is_in(&port.net))
        };
        let own: Vec<&Port> = self.table.of(self.view.me()).iter().filter(counts).collect();

        let is_any_open = own.iter().any(|port| port.port > 0 && port.access.is_open());
        let passes = |port: &&Port| port.access.is_open() || (is_any_open && self.is_closed_on_purpose(port));
        !own.is_empty() && own.iter().all(passes)
    }

    /// Whether the node's service has not accepted the last test, although that of this node accepts tests.
    pub(crate) fn has_stopped_accepting(&self, node: NodeId) -> bool {
        let accepts_here =
            self.of(self.view.me()).any(|port| port.port > 0 && port.access == Access::Accepted);
        let mut theirs = self.view.node.ports.accepting(node).map(|socket| socket.port());

        accepts_here && !theirs.any(|port| port > 0 && self.is_of_service(port))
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
