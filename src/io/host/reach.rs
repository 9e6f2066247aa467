//! Checks whether clients can reach a VIP that another node owns, by connecting to it.

use super::interfaces::Interfaces;
use crate::config;
use crate::engine::Input;
use crate::engine::observers::Attempt;
use crate::io::Inputs;
use crate::io::sys::neighbor;
use crate::io::sys::netlink::Kernel;
use futures::future::join_all;
use haclusterd_proto::{MacAddr, NodeId, VipId};
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// How long to wait for a connection. A single lost packet can make an attempt fail, so the engine requests several
/// attempts.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of neighbors that are asked to find out whether this host still reaches its network. Gateways come
/// first.
const MAX_NEIGHBORS: usize = 4;
/// The port if the VIP's ports are not known. No service is needed: if the host refuses the connection, it is
/// reachable.
const ANY_PORT: u16 = 9;

/// Tries to reach VIPs that other nodes own.
pub(crate) struct VipTester {
    kernel: Kernel,
    inputs: Inputs,
    allowed_ports: AllowedPorts,
}

/// The ports on which a VIP or a member has accepted a connection from this host, separately for IPv4 (`false`) and
/// IPv6 (`true`). Any other port may be blocked by a firewall, so a failure there says nothing about the VIP.
#[derive(Clone, Default)]
struct AllowedPorts(Arc<Mutex<BTreeSet<(bool, u16)>>>);

impl AllowedPorts {
    fn add(&self, addr: IpAddr, port: u16) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert((addr.is_ipv6(), port));
    }

    fn has(&self, addr: IpAddr, port: u16) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).contains(&(addr.is_ipv6(), port))
    }
}

/// What must be tried, and what is needed for it.
struct Target {
    ifindex: u32,
    mac: MacAddr,
    vips: Vec<Address>,
    members: Vec<(NodeId, IpAddr)>,
    allowed_ports: AllowedPorts,
}

/// An address of the VIP. Only its first IPv4 and its first IPv6 address are tried.
struct Address {
    ip: IpAddr,
    /// The ports on which the owner's nginx accepts connections to it. Empty: only ARP or neighbor discovery can show
    /// whether it is there.
    ports: Vec<u16>,
}

enum Connected {
    Accepted,
    Refused,
    Failed,
}

impl VipTester {
    pub fn new(kernel: Kernel, inputs: Inputs) -> VipTester {
        VipTester { kernel, inputs, allowed_ports: AllowedPorts::default() }
    }

    /// Tries to reach the VIP in a task of its own, which sends the result to the engine. `sockets`: where the owner's
    /// nginx listens. `members`: nodes to try if the VIP cannot be reached.
    pub fn try_vip(
        &self,
        id: VipId,
        sockets: &[SocketAddr],
        mut members: Vec<(NodeId, IpAddr)>,
        interfaces: &Interfaces,
    ) {
        let Some((vip, link)) = interfaces.vip_and_link(id) else { return };
        let Some(mac) = link.mac else { return };
        members.retain(|(_, addr)| {
            interfaces.host_addresses.iter().any(|(at, net)| *at == link.index && net.contains(addr))
        });
        let address = |ipv6: bool| {
            let ip = vip.all().map(config::Address::ip).find(|ip| ip.is_ipv6() == ipv6)?;
            let accepts = |socket: &&SocketAddr| {
                socket.ip() == ip || (socket.ip().is_unspecified() && socket.is_ipv6() == ipv6)
            };
            // If this host has no address in the VIP's subnet, it would reach the VIP through a gateway.
            let is_near = interfaces.host_addresses.iter().any(|(_, net)| net.contains(&ip));
            let ports = sockets.iter().filter(accepts).filter(|_| is_near).map(SocketAddr::port).collect();
            Some(Address { ip, ports })
        };
        let vips = [address(false), address(true)].into_iter().flatten().collect();
        let target =
            Target { ifindex: link.index, mac, vips, members, allowed_ports: self.allowed_ports.clone() };
        let (kernel, inputs) = (self.kernel.clone(), self.inputs.clone());
        tokio::spawn(async move {
            let attempt = target.attempt(&kernel).await;
            inputs(Input::Tried { vip: id, attempt });
        });
    }
}

impl Target {
    /// Tries all addresses of the VIP. If one cannot be reached, also tries members and neighbors, to find out whether
    /// this host itself is cut off.
    async fn attempt(&self, kernel: &Kernel) -> Attempt {
        let tried = join_all(self.vips.iter().map(|vip| self.reaches(vip))).await;
        let Some((vip, _)) = self.vips.iter().zip(tried).find(|(_, reached)| !reached) else {
            return Attempt::Reached;
        };
        let port = vip.ports.first().copied().unwrap_or(ANY_PORT);
        let members = self.members.iter().map(async |(node, addr)| {
            let connected = self.connect(*addr, port).await;
            matches!(connected, Connected::Accepted | Connected::Refused).then_some(*node)
        });
        let reaches: Vec<NodeId> = join_all(members).await.into_iter().flatten().collect();
        let is_allowed = vip.ports.iter().any(|port| self.allowed_ports.has(vip.ip, *port));
        if !vip.ports.is_empty() && !is_allowed && self.answers(vip.ip).await {
            return Attempt::Reached;
        }
        if reaches.is_empty() && !self.reaches_neighbor(kernel).await {
            return Attempt::Unknown;
        }
        Attempt::Missed { reaches }
    }

    /// Whether at least one of the VIP's ports accepts a connection.
    async fn reaches(&self, vip: &Address) -> bool {
        if vip.ports.is_empty() {
            return self.answers(vip.ip).await;
        }
        let connected = join_all(vip.ports.iter().map(|port| self.connect(vip.ip, *port))).await;
        connected.iter().any(|connected| matches!(connected, Connected::Accepted))
    }

    async fn connect(&self, addr: IpAddr, port: u16) -> Connected {
        match timeout(CONNECT_TIMEOUT, TcpStream::connect((addr, port))).await {
            Ok(Ok(_)) => {
                self.allowed_ports.add(addr, port);
                Connected::Accepted
            }
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => Connected::Refused,
            _ => Connected::Failed,
        }
    }

    /// Whether a host answers ARP requests or neighbor solicitations for this address.
    async fn answers(&self, addr: IpAddr) -> bool {
        neighbor::answers(self.ifindex, self.mac, addr, CONNECT_TIMEOUT).await.unwrap_or(false)
    }

    fn is_vip(&self, addr: IpAddr) -> bool {
        self.vips.iter().any(|vip| vip.ip == addr)
    }

    /// Whether a neighbor answers that is not the VIP's owner.
    async fn reaches_neighbor(&self, kernel: &Kernel) -> bool {
        let neighbors = kernel.neighbors(self.ifindex).await.unwrap_or_default();
        let owner = neighbors.iter().find(|peer| self.is_vip(peer.addr)).and_then(|peer| peer.mac);
        let others = neighbors.iter().filter(|peer| peer.mac.is_none() || peer.mac != owner);
        let others = others.filter(|peer| !self.is_vip(peer.addr)).take(MAX_NEIGHBORS);
        join_all(others.map(|peer| self.answers(peer.addr))).await.into_iter().any(|answers| answers)
    }
}
