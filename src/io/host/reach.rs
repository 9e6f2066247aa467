//! Connects to VIPs that other nodes own, and to the nodes' own addresses, as a client does.

use super::interfaces::Interfaces;
use super::network::{Network, connect};
use super::verify::Responses;
use crate::config::{Announce, Vip};
use crate::engine::Input;
use crate::engine::reach::{Attempt, PortTarget, ports_at};
use crate::io::Inputs;
use crate::io::sys::local;
use crate::io::sys::netlink::Kernel;
use futures::future::{join, join_all};
use haclusterd_proto::reach::{Access, PortTest};
use haclusterd_proto::{NodeId, VipId};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};

/// The port if the VIP's ports are not known. No service is needed: if the host refuses the connection, it is
/// reachable.
const ANY_PORT: u16 = 9;
/// Maximum number of members' addresses that are asked for by ARP or neighbor discovery.
const MAX_ASKED: usize = 4;

/// Makes each attempt in a task of its own, which sends the result to the engine.
pub(crate) struct Tester {
    pub kernel: Kernel,
    pub inputs: Inputs,
    pub responses: Arc<Mutex<Responses>>,
}

/// See [`Action::TryVip`](crate::engine::Action::TryVip).
pub(crate) struct VipTest {
    pub vip: VipId,
    pub sockets: Vec<SocketAddr>,
    pub members: Vec<(NodeId, IpAddr)>,
    pub open: Vec<SocketAddr>,
    pub instead: Vec<IpAddr>,
}

/// An address of the VIP. Only the first one of each interface and family is tried.
struct Address {
    ip: IpAddr,
    network: Network,
    /// Where to connect, each with whether it must be open. Empty: only ARP or neighbor discovery can show whether the
    /// address is there.
    sockets: Vec<(SocketAddr, bool)>,
}

impl Tester {
    pub(crate) fn try_vip(&self, test: VipTest, interfaces: &Interfaces) {
        let Some(vip) = interfaces.vip(test.vip) else { return };
        let (addresses, routed) = match vip.announce {
            Announce::Cloud(_) | Announce::Bgp => (Vec::new(), routed_sockets(vip, &test, interfaces)),
            _ if vip.interface.as_deref() == Some("lo") => return,
            _ => (self.addresses(vip, &test, interfaces), Vec::new()),
        };
        let (kernel, inputs) = (self.kernel.clone(), self.inputs.clone());
        tokio::spawn(async move {
            let direct = join_all(addresses.iter().map(|address| address.attempt(&test.members, &kernel)));
            let by_route = join_all(routed.iter().map(|sockets| attempt_by_route(sockets, &test)));
            let (direct, by_route) = join(direct, by_route).await;
            let (attempts, accepted): (Vec<_>, Vec<_>) = direct.into_iter().chain(by_route).unzip();

            let badness = |attempt: &Attempt| match attempt {
                Attempt::Answered => 0,
                Attempt::Reached => 1,
                Attempt::Closed { .. } => 2,
                Attempt::Unknown => 3,
                Attempt::Missed { .. } => 4,
            };
            let attempt = attempts.into_iter().max_by_key(badness).unwrap_or(Attempt::Unknown);
            inputs(Input::Tried { vip: test.vip, attempt, accepted: accepted.concat() });
        });
    }

    fn addresses(&self, vip: &Vip, test: &VipTest, interfaces: &Interfaces) -> Vec<Address> {
        let (mut all, mut seen) = (Vec::new(), BTreeSet::new());
        for address in vip.all() {
            let ip = address.ip();
            // If this host has no address in the VIP's subnet, it would reach the VIP through a gateway.
            let near = interfaces.host_addresses.iter().find(|(_, net)| net.contains(&ip)).map(|(at, _)| *at);
            let index = interfaces.link_of(vip, address).map(|link| link.index).or(near);
            let Some(index) = index.filter(|index| seen.insert((*index, ip.is_ipv6()))) else { continue };
            let Some(network) = Network::new(index, interfaces, &self.responses) else { continue };
            let to = test.instead.iter().copied().find(|own| own.is_ipv6() == ip.is_ipv6()).unwrap_or(ip);
            let ports = ports_at(&test.sockets, to).filter(|_| near.is_some());
            let socket = |port| (SocketAddr::new(to, port), test.open.contains(&SocketAddr::new(ip, port)));
            all.push(Address { ip, network, sockets: ports.map(socket).collect() });
        }
        all
    }

    /// Performs [`Action::ProbePorts`](crate::engine::Action::ProbePorts), in the subnets in which this host has an address.
    pub(crate) fn probe_ports(&self, id: VipId, ports: &BTreeSet<u16>, interfaces: &Interfaces) {
        let Some(vip) = interfaces.vip(id) else { return };
        let own = &interfaces.host_addresses;
        let mut seen = BTreeSet::new();

        for ip in vip.ips().filter(|ip| !own.contains(*ip)) {
            let Some((index, _)) = own.iter().find(|(_, net)| net.contains(&ip)) else { continue };
            if !seen.insert((*index, ip.is_ipv6())) {
                continue;
            }

            for &port in ports {
                let Some(network) = Network::new(*index, interfaces, &self.responses) else { break };
                let inputs = self.inputs.clone();
                tokio::spawn(async move {
                    if network.connect(SocketAddr::new(ip, port)).await == Access::Accepted {
                        inputs(Input::PortAccepted(id));
                    }
                });
            }
        }
    }

    /// Performs [`Action::TestPorts`](crate::engine::Action::TestPorts).
    pub(crate) fn test_ports(&self, from: IpAddr, targets: Vec<PortTarget>, interfaces: &Interfaces) {
        let own = interfaces.host_addresses.iter().find(|(_, net)| net.addr() == from);
        let Some(network) = own.and_then(|(index, _)| Network::new(*index, interfaces, &self.responses))
        else {
            return;
        };
        let (kernel, inputs) = (self.kernel.clone(), self.inputs.clone());
        tokio::spawn(async move {
            let (tests, may_receive) = network.listening(test_targets(&targets, &network, &kernel)).await;
            if tests.is_none() && may_receive {
                inputs(Input::PacketArrived(from));
            }
            inputs(Input::PortsTested { from, tests });
        });
    }
}

/// Where to connect for the first address of each family, if routes lead to the VIP. This host would reach itself at an
/// address that the cloud's guest tools have added.
fn routed_sockets(vip: &Vip, test: &VipTest, interfaces: &Interfaces) -> Vec<Vec<SocketAddr>> {
    let is_own = |ip: &IpAddr| interfaces.host_addresses.contains(*ip);
    let firsts = [false, true].map(|is_ipv6| vip.ips().find(|ip| ip.is_ipv6() == is_ipv6));
    let sockets = |ip| ports_at(&test.sockets, ip).map(|port| SocketAddr::new(ip, port)).collect::<Vec<_>>();
    let routed = firsts.into_iter().flatten().filter(|ip| !is_own(ip) && local::source_to(*ip).is_some());
    routed.map(sockets).filter(|sockets| !sockets.is_empty()).collect()
}

/// Connects to the ports of one address, and also returns those that have accepted. If that fails, tries the first port on the members' own addresses.
async fn attempt_by_route(sockets: &[SocketAddr], test: &VipTest) -> (Attempt, Vec<SocketAddr>) {
    let results = join_all(sockets.iter().map(|socket| connect(*socket, None))).await;
    let accepted = sockets.iter().zip(results).filter(|(_, access)| *access == Access::Accepted);
    let accepted: Vec<SocketAddr> = accepted.map(|(socket, _)| *socket).collect();

    let is_missed = sockets.iter().any(|socket| test.open.contains(socket) && !accepted.contains(socket));
    if !is_missed && !accepted.is_empty() {
        return (Attempt::Reached, accepted);
    }
    let members = test.members.iter().map(async |(node, addr)| {
        (connect(SocketAddr::new(*addr, sockets[0].port()), None).await > Access::Dropped).then_some(*node)
    });
    (Attempt::Missed { reaches: join_all(members).await.into_iter().flatten().collect() }, accepted)
}

/// `None`: neither a target nor a neighbor answers.
async fn test_targets(targets: &[PortTarget], network: &Network, kernel: &Kernel) -> Option<Vec<PortTest>> {
    let tests = join_all(targets.iter().map(|target| test_target(target, network))).await.concat();
    let is_connected =
        tests.iter().any(|test| test.access > Access::Dropped) || network.has_neighbor(None, kernel).await;
    is_connected.then_some(tests)
}

/// The results for the node's address, and for each of its ports.
async fn test_target(target: &PortTarget, network: &Network) -> Vec<PortTest> {
    let test =
        |port, access| PortTest { node: target.node, socket: SocketAddr::new(target.address, port), access };
    let mut tests = join_all(target.ports.iter().map(async |&(port, listens)| {
        match network.connect(SocketAddr::new(target.address, port)).await {
            Access::Refused if !listens => test(port, Access::NotListening),
            access => test(port, access),
        }
    }))
    .await;
    let is_there =
        tests.iter().any(|test| test.access > Access::Dropped) || network.answers(target.address).await;
    tests.push(test(0, if is_there { Access::Accepted } else { Access::Silent }));
    tests
}

impl Address {
    /// Also returns the VIP's sockets that have accepted.
    async fn attempt(&self, members: &[(NodeId, IpAddr)], kernel: &Kernel) -> (Attempt, Vec<SocketAddr>) {
        let results = join_all(self.sockets.iter().map(|(socket, _)| self.network.connect(*socket))).await;
        let accepted = self.sockets.iter().zip(&results).filter(|(_, access)| **access == Access::Accepted);
        let accepted = accepted.map(|((socket, _), _)| SocketAddr::new(self.ip, socket.port())).collect();
        (self.judge(&results, members, kernel).await, accepted)
    }

    /// If the address cannot be reached, this also tries members and neighbors, to find out whether this host itself is
    /// cut off.
    async fn judge(&self, results: &[Access], members: &[(NodeId, IpAddr)], kernel: &Kernel) -> Attempt {
        let is_missed =
            self.sockets.iter().zip(results).any(|((_, is_open), got)| *is_open && *got != Access::Accepted);
        if !is_missed && results.contains(&Access::Accepted) {
            return Attempt::Reached;
        }
        if self.sockets.is_empty() && self.network.can_skip(self.ip) {
            return Attempt::Unknown;
        }
        if self.sockets.is_empty() && self.network.answers(self.ip).await {
            return Attempt::Answered;
        }
        let port = self.sockets.first().map_or(ANY_PORT, |(socket, _)| socket.port());
        let near = || members.iter().filter(|(_, addr)| self.network.is_near(*addr));
        let members = near().map(async |(node, addr)| {
            (self.network.connect(SocketAddr::new(*addr, port)).await > Access::Dropped).then_some(*node)
        });
        let is_there = async { !self.sockets.is_empty() && self.network.answers(self.ip).await };
        let (reaches, is_there) = join(join_all(members), is_there).await;
        let reaches: Vec<NodeId> = reaches.into_iter().flatten().collect();
        if is_there && !is_missed {
            return Attempt::Closed { reaches };
        }
        if !is_there && reaches.is_empty() {
            // The members' firewalls may drop connections.
            let members = join_all(near().take(MAX_ASKED).map(|(_, addr)| self.network.answers(*addr)));
            let (members, has_neighbor) =
                join(members, self.network.has_neighbor(Some(self.ip), kernel)).await;
            if !has_neighbor && !members.contains(&true) {
                return Attempt::Unknown;
            }
        }
        Attempt::Missed { reaches }
    }
}
