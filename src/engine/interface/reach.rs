//! The parts of inputs and actions that show whether clients reach a VIP.

use haclusterd_proto::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// The ports of HTTP and HTTPS.
pub const WEB_PORTS: [u16; 2] = [80, 443];

/// What the configuration says about a VIP's TCP ports.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PortConfig {
    /// T1: those of them on which its owner listens are its ports.
    pub candidates: BTreeSet<u16>,
    /// All candidates are its ports, because the key `ports` lists them.
    pub are_written: bool,
    /// T2: a node without them does not serve the VIP, whatever its checks say. Other nodes test them.
    pub are_binding: bool,
    /// T3: for how long they may be closed on the owner.
    pub patience: Duration,
    /// A check of nginx counts for the VIP, so the hosts' sites are compared.
    #[serde(default)]
    pub has_nginx: bool,
}

/// The ports at which these listening sockets accept connections to the address.
pub fn ports_at(sockets: &[SocketAddr], ip: IpAddr) -> impl Iterator<Item = u16> {
    let accepts = move |socket: &&SocketAddr| {
        socket.ip() == ip || (socket.ip().is_unspecified() && socket.is_ipv6() == ip.is_ipv6())
    };
    sockets.iter().filter(accepts).map(SocketAddr::port)
}

/// The result of one attempt to connect to a VIP.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Attempt {
    /// The VIP accepted a connection.
    Reached,
    /// No port was tried, and it answered an ARP request or a neighbor solicitation.
    Answered,
    /// It answered only that, and no port had to be open. A firewall may admit clients, but not this node.
    Closed {
        /// The members that answered a connection.
        reaches: Vec<NodeId>,
    },
    /// The VIP did not answer, but another host on the same network did. `reaches`: the members among them.
    Missed {
        /// The members that answered.
        reaches: Vec<NodeId>,
    },
    /// Neither the VIP nor any other host on its network answered, so this node may be cut off.
    Unknown,
}

/// A node whose ports must be tested.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PortTarget {
    /// The node.
    pub node: NodeId,
    /// Its own address in the subnet.
    pub address: IpAddr,
    /// The ports, each with whether the node's service listens on that address too. Empty: only ask by ARP.
    pub ports: Vec<(u16, bool)>,
}

/// What has happened to new connections to a VIP on its owner. If several apply, the greatest one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Traffic {
    /// A node got no answer.
    NodeIgnored,
    /// A client got no answer. It may be one that the firewall is meant to keep out.
    ClientIgnored,
    /// A client got no answer, although it has had one before.
    ClientLost,
    /// A node got an answer.
    NodeServed,
    /// A client got an answer.
    ClientServed,
    /// Open connections are served, but so slowly that the link must be full.
    Delayed,
    /// So many connections wait for the service that new ones get no answer.
    Queued,
}
