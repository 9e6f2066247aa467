//! Where the kernel shows packets to the fence. Both layouts have the same sets and the same [rules](chains).
//!
//! ```text
//! table netdev haclusterd {
//!     chain ingress-2 { type filter hook ingress device "eth0" priority -1000; ... }      (for each interface)
//!     chain egress-2 { type filter hook egress device "eth0" priority 1000; ... }
//! }
//! ```
//! or
//! ```text
//! table ip haclusterd {                                                                   (and ip6)
//!     chain prerouting { type filter hook prerouting priority -1000; iif lo goto renewals; ... }
//!     chain postrouting { type filter hook postrouting priority 1000; oif lo accept; ... }
//! }
//! table arp haclusterd {
//!     chain output { type filter hook output priority 1000; oif lo accept; ... }
//! }
//! ```
//! The fence is the first to see an incoming packet and the last to see an outgoing one, so that no other program rewrites
//! an address in between. The host's own clients are not fenced.
//!
//! With br_netfilter, which Docker loads, the IP hooks also see the frames that a bridge only passes on. Those of a VIP
//! that is still on this host must reach its new owner.

use super::chains::{self, INCOMING, Kind, OUTGOING};
use super::renewal::RENEWALS;
use super::rules::{self, NFT_META_IIF, NFT_META_IIFKIND, NFT_META_OIF, NFT_META_OIFKIND};
use super::rules::{NFT_PAYLOAD_LL_HEADER, NFT_REG_1};
use super::table::{self, EGRESS, Family, Hook, INGRESS, IP_STEP, NAME};
use super::wire::{Batch, Bytes, TableFamily};
use crate::io::sys::sockets::Ports;
use haclusterd_proto::MacAddr;

pub const PREROUTING: Hook = Hook { name: "prerouting", number: 0, priority: -1000, step: IP_STEP };
const POSTROUTING: Hook = Hook { name: "postrouting", number: 4, priority: 1000, step: IP_STEP };
pub const ARP_OUTPUT: Hook = Hook { name: "output", number: 1, priority: 1000, step: IP_STEP };

/// How the MAC addresses of virtual routers begin (RFC 9568, 7.3).
const VIRTUAL_MAC_PREFIX: [u8; 4] = [0, 0, 0x5e, 0];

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
    /// The families in which the fence has a table.
    pub(super) fn families(self) -> &'static [TableFamily] {
        match self {
            Layout::Netdev => &[TableFamily::Netdev],
            Layout::Ip => &[TableFamily::Ip, TableFamily::Ip6, TableFamily::Arp],
        }
    }
}

/// The fence's layout, and what the kernel can do in it that the fence can do without.
#[derive(Debug, Clone, Copy)]
pub struct Features {
    pub layout: Layout,
    /// Check whether an address belongs to this host (CONFIG_NFT_FIB_NETDEV, or CONFIG_NFT_FIB_IPV4 and CONFIG_NFT_FIB_IPV6).
    pub match_local: bool,
    /// Change packets. Newer kernels forbid that in an unprivileged container.
    pub change_packets: bool,
}

/// What the rules must know about this host.
#[derive(Debug, Default)]
pub struct Host {
    /// The ports that pass without an entry, because this host is their real server.
    pub balanced: Ports,
    /// The MAC addresses of its interfaces. Empty: they are not known yet.
    pub macs: Vec<MacAddr>,
}

/// Creates the chains of the batch's present table, except those of interfaces.
pub fn add_chains(batch: &mut Batch, features: Features, host: &Host) {
    let family = match batch.family() {
        TableFamily::Netdev => {
            chains::add_shared_chains(batch, &INCOMING, features, host);
            return chains::add_shared_chains(batch, &OUTGOING, features, host);
        }
        TableFamily::Arp => {
            chains::add_shared_chains(batch, &[Kind::Arp], features, host);
            new_outgoing_chain(batch, &ARP_OUTPUT);
            return chains::add_hook_rules(batch, ARP_OUTPUT.name, &[Kind::Arp]);
        }
        TableFamily::Ip6 => Family::V6,
        TableFamily::Ip | TableFamily::Inet => Family::V4,
    };
    chains::add_shared_chains(batch, &[Kind::In(family), Kind::Out(family)], features, host);
    table::new_chain(batch, NAME, &PREROUTING, PREROUTING.name, None);
    rules::add_rule(batch, NAME, PREROUTING.name, |list| {
        rules::require_loopback(list, NFT_META_IIF);
        rules::go_to(list, RENEWALS);
    });
    chains::add_hook_rules(batch, PREROUTING.name, &[Kind::In(family)]);
    new_outgoing_chain(batch, &POSTROUTING);
    chains::add_hook_rules(batch, POSTROUTING.name, &[Kind::Out(family)]);
}

/// Creates a chain that drops packets of this kind. In [`Layout::Ip`], its first rule lets bridged frames pass. At the
/// hook, that rule would cost time for each packet.
pub fn new_shared_chain(batch: &mut Batch, chain: &str, kind: Kind, macs: &[MacAddr]) {
    table::new_plain_chain(batch, chain);
    if batch.family() == TableFamily::Netdev {
        return;
    }
    match kind {
        Kind::In(_) if !macs.is_empty() => {
            rules::add_rule(batch, NAME, chain, |list| pass_frame_for_other_host(list, macs));
        }
        Kind::Out(_) => rules::add_rule(batch, NAME, chain, pass_bridged_frame),
        Kind::In(_) | Kind::Arp => {}
    }
}

/// br_netfilter marks each frame as one for this host, so only its address tells.
fn pass_frame_for_other_host(list: &mut Bytes, own: &[MacAddr]) {
    rules::require_text(list, NFT_META_IIFKIND, "bridge");
    for start in own.iter().map(|mac| &mac.0[..]).chain([&VIRTUAL_MAC_PREFIX[..]]) {
        rules::load_payload(list, NFT_REG_1, NFT_PAYLOAD_LL_HEADER, 0, start.len() as u32);
        rules::require_different(list, start);
    }
    rules::pass_packet(list);
}

/// In postrouting, a routed packet has an incoming interface, and the host's own has no Ethernet header yet.
fn pass_bridged_frame(list: &mut Bytes) {
    rules::require_text(list, NFT_META_OIFKIND, "bridge");
    rules::load_meta(list, NFT_META_IIF);
    rules::require_equal(list, &[0; 4]);
    rules::require_link_header(list);
    rules::pass_packet(list);
}

/// Creates a chain for the packets that leave by any interface except `lo`.
fn new_outgoing_chain(batch: &mut Batch, hook: &Hook) {
    table::new_chain(batch, NAME, hook, hook.name, None);
    rules::add_rule(batch, NAME, hook.name, |list| {
        rules::require_loopback(list, NFT_META_OIF);
        rules::pass_packet(list);
    });
}

/// Creates the chains of one interface in [`Layout::Netdev`], with their rules.
pub fn add_interface(batch: &mut Batch, ifindex: u32, device: &str) {
    for (hook, kinds) in [(INGRESS, &INCOMING[..]), (EGRESS, &OUTGOING[..])] {
        let chain = format!("{}-{ifindex}", hook.name);
        table::new_chain(batch, NAME, &hook, &chain, Some(device));
        chains::add_hook_rules(batch, &chain, kinds);
    }
}
