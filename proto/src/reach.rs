//! What a node knows about the ways from clients to the VIPs: which ports of other nodes it can connect to, and whether
//! its own VIPs serve clients.
//!
//! A node sends this to all members when it changes, and every few seconds. Only the order of candidates and `status`
//! depend on it, never a grant.

use crate::cluster::MAX_VIPS;
use crate::units::{Incarnation, NodeId, VipId};
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};

/// A node's results of port tests, and the state of its VIPs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reach {
    /// The sender's incarnation.
    pub incarnation: Incarnation,
    /// Its own address in each subnet of the VIPs, with the prefix length.
    pub addresses: Vec<(IpAddr, u8)>,
    /// What it has found. A result about the sender itself says whether it reaches any host in that subnet.
    pub tests: Vec<PortTest>,
    /// The VIPs that it owns and that observers do not reach, ordered by ID.
    pub vips: Vec<(VipId, Serving)>,
    /// The VIPs of which an address or a route has an interface that is down, ordered by ID.
    pub links_down: Vec<VipId>,
    /// It has a fence, so a new owner may send it copies of packets.
    pub is_fenced: bool,
}

/// The result of an attempt to connect to a node's own address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortTest {
    /// The node that has the address.
    pub node: NodeId,
    /// Port 0 stands for the address alone, which is [`Access::Silent`] or [`Access::Accepted`].
    pub socket: SocketAddr,
    /// How far the attempt got.
    pub access: Access,
}

/// How far an attempt to connect gets. More is better.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Access {
    /// The host does not even answer ARP requests or neighbor solicitations.
    Silent,
    /// The host is there, but does not answer the connection.
    Dropped,
    /// It refuses the connection.
    Refused,
    /// It refuses the connection, as it must: its service only listens on the VIPs.
    NotListening,
    /// It accepts the connection.
    Accepted,
}

/// Whether an owner serves clients although observers do not reach it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Serving {
    /// It has only begun to watch its clients.
    Watching,
    /// It answers their connections.
    Yes,
    /// Nothing shows whether it does.
    Doubtful,
    /// It does not.
    No,
}

impl Access {
    /// Whether nothing was in the way.
    #[must_use]
    pub fn is_open(self) -> bool {
        self >= Access::NotListening
    }

    /// Whether more was in the way than for `other`. A firewall that drops is no worse than one that refuses.
    #[must_use]
    pub fn is_worse_than(self, other: Access) -> bool {
        self < other && !self.is_open() && (self == Access::Silent || other.is_open())
    }
}

impl Reach {
    /// Maximum number of subnets in which nodes test each other.
    pub const MAX_ADDRESSES: usize = 16;
    /// Maximum number of results.
    pub const MAX_TESTS: usize = 1024;

    /// Returns true if the message keeps all limits. An honest node sends no other.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.addresses.len() <= Reach::MAX_ADDRESSES
            && self.tests.len() <= Reach::MAX_TESTS
            && self.vips.len().max(self.links_down.len()) <= MAX_VIPS
    }

    /// Whether a further interface of the VIP is down on the sender.
    #[must_use]
    pub fn has_link_down(&self, vip: VipId) -> bool {
        self.links_down.binary_search(&vip).is_ok()
    }

    /// Whether some host answers the sender in the subnet of this address of its own.
    #[must_use]
    pub fn has_neighbor(&self, sender: NodeId, address: IpAddr) -> bool {
        self.tests.contains(&PortTest { node: sender, socket: (address, 0).into(), access: Access::Accepted })
    }

    /// `None`: the sender does not own the VIP, or has no reason to watch it.
    #[must_use]
    pub fn serving(&self, vip: VipId) -> Option<Serving> {
        self.vips.binary_search_by_key(&vip, |(id, _)| *id).ok().map(|at| self.vips[at].1)
    }
}
