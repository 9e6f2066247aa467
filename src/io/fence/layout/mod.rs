//! Where the kernel shows packets to the fence. Both layouts have the same sets and the same [rules](super::chains).
//! Each has a file that implements [`Tables`], and only this file chooses between them.
//!
//! The fence starts in [`Layout::Netdev`] if it can, because that is quick. On kernels that
//! cannot load such a table at boot, it then changes to [`Layout::Ip`], in one transaction.
//!
//! The fence is the first to see an incoming packet and the last to see an outgoing one, so that no other program rewrites
//! an address in between. The host's own clients are not fenced.

mod ip;
mod netdev;

pub(crate) use netdev::accepts_missing_interfaces;

use super::socket::Socket;
use super::table::Family;
use super::wire::{Batch, Bytes, TableFamily};
use super::{FenceError, others, trial};
use crate::io::sys::sockets::Ports;
use haclusterd_proto::MacAddr;
use std::collections::BTreeSet;
use std::net::SocketAddr;

/// The kind of the fence's tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Layout {
    /// One table, with chains for each interface. It also sees the frames of packet sockets, so it blocks late
    /// announcements of the daemon itself. Needs the egress hook (CONFIG_NETFILTER_EGRESS, since Linux 5.16).
    Netdev,
    /// Tables for IPv4, IPv6 and ARP, which name no interface. Before Linux 6.16, the kernel refuses a saved ruleset as a
    /// whole if one of its interfaces is missing, as bonds, VLANs and bridges are at boot.
    Ip,
}

impl Layout {
    pub(super) const BOTH: [Layout; 2] = [Layout::Netdev, Layout::Ip];

    pub(in crate::io) fn tables(self) -> &'static dyn Tables {
        match self {
            Layout::Netdev => &netdev::Netdev,
            Layout::Ip => &ip::Ip,
        }
    }

    /// Whether this kernel loads a saved ruleset with this layout before the interfaces exist.
    pub(super) fn loads_at_boot(self) -> bool {
        accepts_missing_interfaces() || !self.tables().names_interfaces()
    }
}

/// Everything in which the tables of the layouts differ. Methods with a batch change its present table.
pub(crate) trait Tables {
    /// The families in which the fence has a table.
    fn families(&self) -> &'static [TableFamily];
    /// The families of the tables that see IP packets.
    fn ip_families(&self) -> &'static [TableFamily];
    /// Whether the fence only covers the interfaces that were passed to [`Tables::add_interface`].
    fn names_interfaces(&self) -> bool;
    /// Whether the rules contain [`Host::macs`].
    fn names_macs(&self) -> bool;

    /// Creates the fence's chains with their rules, except those for interfaces and renewals.
    fn add_chains(&self, batch: &mut Batch, features: Features, host: &Host);
    /// Creates the fence's chains for one interface.
    fn add_interface(&self, _batch: &mut Batch, _ifindex: u32, _device: &str) {}

    /// Creates the chain [`RENEWALS`](super::renewal::RENEWALS). `loopback`: name of the loopback interface.
    fn add_renewals_chain(&self, batch: &mut Batch, loopback: &str);
    /// The ethertype and the first bytes of a renewal frame for this table.
    fn renewal_header(&self, table: TableFamily) -> (u16, &'static [u8]);

    /// Creates a chain of a forwarding table, which sees at least the packets that arrive at this interface.
    fn new_forwarding_chain(&self, batch: &mut Batch, table: &str, chain: &str, device: &str);
    /// In such a chain, matches the packets of this family that have arrived at this interface.
    fn require_arrival(&self, list: &mut Bytes, family: Family, device: &str);
    /// Sends the packet to the loaded address, by the interface at which it has arrived. That lowers its TTL.
    fn forward(&self, list: &mut Bytes, family: Family);

    /// Creates the chain in which [`trial`] tries rules.
    fn new_trial_chain(&self, batch: &mut Batch, loopback: &str);
    /// Tests what the layout requires of the kernel besides that chain.
    fn test_requirements(&self, socket: &mut Socket) -> Result<(), FenceError>;
    /// The kernel's options for [`Features::match_local`] and for [`Tables::forward`].
    fn kernel_options(&self) -> (&'static str, &'static str);
}

/// The fence's layout, and the optional features that the kernel has in this layout.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Features {
    pub layout: Layout,
    /// Check whether an address belongs to this host.
    pub match_local: bool,
    /// Change packets. Newer kernels forbid that in an unprivileged container.
    pub change_packets: bool,
}

/// What the rules must know about this host.
#[derive(Debug, Default)]
pub(crate) struct Host {
    /// The ports that pass without an entry, because this host is their real server.
    pub balanced: Ports,
    /// The UDP ports on which it finishes connections of HTTP/3.
    pub http3: BTreeSet<SocketAddr>,
    /// The MAC addresses of its interfaces. Empty: they are not known yet.
    pub macs: Vec<MacAddr>,
}

/// Tests the layout with which a fence starts. The kernel takes some milliseconds to refuse a transaction, so this
/// begins with the layout that most kernels accept.
///
/// # Errors
/// If there can be no fence.
pub(crate) fn first(socket: &mut Socket) -> Result<Features, FenceError> {
    trial::test_layout(socket, Layout::Netdev).or_else(|_| trial::test_layout(socket, Layout::Ip))
}

/// Tests the layout to which the fence changes after its start. `first`: the result of [`first`].
pub(crate) fn best(socket: &mut Socket, first: Features) -> Features {
    if !first.layout.loads_at_boot()
        && let Ok(features) = trial::test_layout(socket, Layout::Ip)
        && features.match_local
    {
        return features;
    }
    first
}

/// The layout for the tables that forward packets to previous owners, and the one to use if the kernel refuses it.
/// `are_neighbors`: all of these nodes are in subnets of this host.
///
/// [`Layout::Ip`] keeps a saved ruleset loadable. But the kernel treats its packets as sent by this host, so they are
/// routed, and a firewall could drop them.
pub(crate) fn for_forwarding(are_neighbors: bool) -> (Layout, Option<Layout>) {
    if accepts_missing_interfaces() || !are_neighbors || [true, false].into_iter().any(others::filters_output)
    {
        (Layout::Netdev, None)
    } else {
        (Layout::Ip, Some(Layout::Netdev))
    }
}
