//! Services, whose connections the kernel's load balancer (IPVS) distributes among real servers.

use crate::control::Health;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::SocketAddr;

/// The transport protocol of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    /// RFC 9293.
    Tcp = 6,
    /// RFC 768.
    Udp = 17,
    /// RFC 9260.
    Sctp = 132,
}

/// The packets that belong to a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Target {
    /// Those to this address and port. Port 0: all ports.
    Socket(Protocol, SocketAddr),
    /// Those that a firewall rule has marked.
    Mark {
        /// The firewall mark, from 1.
        mark: u32,
        /// False: IPv4.
        ipv6: bool,
    },
}

/// How packets get to a real server. The numbers are those of linux/ip_vs.h.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Forwarding {
    /// With the server's address and port as their destination. The answers must pass the load balancer.
    Nat = 0,
    /// Inside another IP packet (RFC 2003). The server answers directly.
    Tun = 2,
    /// Direct routing: unchanged, to the server's MAC address. The server answers directly.
    Dr = 3,
}

/// The state of a service on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceState {
    /// Name of the service, or of its VIP if the nodes are its servers.
    pub name: String,
    /// For example `tcp 10.0.0.100:80` or `fwmark 1`. A service with several addresses has a state for each.
    pub address: String,
    /// Name of the kernel's scheduler, for example `wlc`.
    pub scheduler: String,
    /// Enough servers are healthy.
    pub has_quorum: bool,
    /// Why the kernel does not run the service as configured. Empty: it does.
    pub error: String,
    /// In the order of the configuration.
    pub servers: Vec<ServerState>,
}

/// The state of a real server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerState {
    /// Its address and port.
    pub address: SocketAddr,
    /// Name of the node. `None`: it is a server of a `[[service]]`.
    pub node: Option<String>,
    /// How packets get to it.
    pub method: Forwarding,
    /// The result of its worst check.
    pub health: Health,
    /// Its weight in the kernel. 0: it gets no new connections. `None`: the kernel does not have it.
    pub weight: Option<u32>,
    /// Number of established connections.
    pub active_connections: u32,
    /// Number of other connections that the kernel remembers.
    pub inactive_connections: u32,
    /// Why it gets no new connections, or what its checks warn about. Empty if all is well.
    pub reason: String,
}

impl Protocol {
    /// All protocols.
    pub const ALL: [Protocol; 3] = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp];

    /// The name in the configuration.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
            Protocol::Sctp => "sctp",
        }
    }
}

impl Forwarding {
    /// All methods.
    pub const ALL: [Forwarding; 3] = [Forwarding::Dr, Forwarding::Nat, Forwarding::Tun];

    /// The name in the configuration.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Forwarding::Dr => "dr",
            Forwarding::Nat => "nat",
            Forwarding::Tun => "tun",
        }
    }
}

impl Target {
    /// Address and port. `None`: the service has a firewall mark.
    #[must_use]
    pub fn socket(self) -> Option<SocketAddr> {
        match self {
            Target::Socket(_, socket) => Some(socket),
            Target::Mark { .. } => None,
        }
    }

    /// Whether clients use IPv6.
    #[must_use]
    pub fn is_ipv6(self) -> bool {
        match self {
            Target::Socket(_, socket) => socket.is_ipv6(),
            Target::Mark { ipv6, .. } => ipv6,
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::Socket(protocol, socket) => write!(f, "{} {socket}", protocol.as_str()),
            Target::Mark { mark, ipv6: false } => write!(f, "fwmark {mark}"),
            Target::Mark { mark, ipv6: true } => write!(f, "fwmark {mark} ipv6"),
        }
    }
}
