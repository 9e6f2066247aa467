//! `[[service]]` and `[ipvs]`: load balancing by the kernel.

use super::Check;
use super::hooks::Program;
use crate::engine::pool::{Quorum, Share};
use haclusterd_proto::service::{Forwarding, Target};
use std::net::SocketAddr;
use std::time::Duration;

/// `[[service]]`: connections to distribute among real servers. keepalived calls it a virtual server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    pub name: String,
    /// At least one. Each is a service of its own in the kernel.
    pub targets: Vec<Target>,
    pub scheduling: Scheduling,
    pub servers: Vec<Server>,
    pub quorum: Quorum,
    /// Run when the quorum is gained and lost.
    pub notify: UpDown,
    /// When the daemon stops, run the programs as if all servers had failed.
    pub notify_at_stop: bool,
}

/// How the kernel chooses the server for a new connection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Scheduling {
    /// The kernel's name, such as `wlc`.
    pub scheduler: String,
    /// The bits of [`Scheduling::FLAGS`].
    pub flags: u32,
    /// Seconds for which a client stays with its server. 0: each connection is scheduled on its own.
    pub persistence: u32,
    /// Clients in a network with this prefix length count as one. `None`: each address is a client.
    pub persistence_prefix: Option<u8>,
}

/// `[[service.server]]`: a real server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Server {
    /// Port 0: the port that the client has used.
    pub address: SocketAddr,
    pub method: Forwarding,
    pub share: Share,
    /// With this number of connections, it gets no new ones. 0: no limit.
    pub max_connections: u32,
    /// It gets new connections again below this number. 0: three quarters of the maximum.
    pub resume_connections: u32,
    pub checks: Vec<Check>,
    pub notify: UpDown,
}

/// Programs that run when something recovers or fails.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UpDown {
    pub up: Option<Program>,
    pub down: Option<Program>,
}

/// `[ipvs]`: settings of the kernel that apply to all services.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ipvs {
    /// How long the kernel remembers idle TCP connections, closed ones, and UDP clients. Zero: unchanged.
    pub timeouts: [Duration; 3],
    /// Interface and ID with which the kernel exchanges its connections with other hosts by multicast.
    pub sync: Option<(String, u8)>,
}

impl Scheduling {
    /// The names of the flags, and their bits in linux/ip_vs.h.
    pub(crate) const FLAGS: [(&str, u32); 4] =
        [("one-packet", 0x4), ("fallback", 0x8), ("port", 0x10), ("flag-3", 0x20)];
}

impl Server {
    /// The server's address and port for one target of its service. `None`: the target is of the other family, and only a tunnel could
    /// change that.
    #[must_use]
    pub(crate) fn address_for(&self, target: Target) -> Option<SocketAddr> {
        let port = match (self.address.port(), target.socket()) {
            (0, Some(socket)) => socket.port(),
            (port, _) => port,
        };
        let fits = self.method == Forwarding::Tun || self.address.is_ipv6() == target.is_ipv6();
        fits.then_some(SocketAddr::new(self.address.ip(), port))
    }
}
