//! The values of `[node]`.

use haclusterd_proto::{Priority, Role};
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;

/// `[node]`: what applies to this node only.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    pub name: String,
    pub listen: SocketAddr,
    /// This host's address on another network. Nodes that both have one talk over both networks.
    pub second_listen: Option<SocketAddr>,
    pub role: Role,
    pub priority: Priority,
    /// Interface of VIPs that name none themselves.
    pub interface: Option<String>,
    /// Addresses to contact, besides those already known.
    pub seeds: Vec<SocketAddr>,
    /// The seeds that must be looked up.
    pub seed_names: Vec<Seed>,
    /// File with the token with which this node joins again if the cluster has forgotten it.
    pub token_file: Option<PathBuf>,
    /// The DSCP of packets to other nodes.
    pub dscp: u8,
    /// For how long a notify program holds the next one back. `None`: until it ends.
    pub notify_wait: Option<std::time::Duration>,
    /// Run the threads that renew leases with real-time priority, before other work on this host.
    pub realtime: bool,
    /// Report the connections of owned VIPs to their next owner, and store the reports of other owners.
    pub track_connections: bool,
    /// File with the API token for Hetzner Cloud or DigitalOcean.
    pub cloud_token_file: PathBuf,
}

/// Where a node looks for its cluster: an address or a host name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Seed {
    Address(SocketAddr),
    /// It can have the addresses of several hosts.
    Name(String, u16),
}

impl Seed {
    /// `None`: it is a name.
    #[must_use]
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        match self {
            Seed::Address(address) => Some(*address),
            Seed::Name(..) => None,
        }
    }
}

impl fmt::Display for Seed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Seed::Address(address) => address.fmt(f),
            Seed::Name(name, port) => write!(f, "{name}:{port}"),
        }
    }
}
