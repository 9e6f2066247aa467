//! The layout with tables of the families ip, ip6 and arp.
//!
//! ```text
//! table ip haclusterd {                                                                   (and ip6)
//!     chain prerouting { type filter hook prerouting priority -1000; iif lo goto renewals; ... }
//!     chain postrouting { type filter hook postrouting priority 1000; oif lo accept; ... }
//! }
//! table arp haclusterd {
//!     chain output { type filter hook output priority 1000; oif lo accept; ... }
//! }
//! ```
//! With br_netfilter, which Docker loads, the IP hooks also see the frames that a bridge only passes on. Such frames must
//! reach a VIP's new owner, even while the address is still on this host.

use super::{Features, Host, Tables};
use crate::io::fence::chains::{self, Kind};
use crate::io::fence::renewal::{self, RENEW, RENEWALS};
use crate::io::fence::rules::{self, NFT_META_IIF, NFT_META_IIFKIND, NFT_META_OIF, NFT_META_OIFKIND};
use crate::io::fence::rules::{NFT_PAYLOAD_LL_HEADER, NFT_REG_1};
use crate::io::fence::socket::Socket;
use crate::io::fence::table::{self, Family, Hook, IP_STEP, NAME, PREROUTING, SetKind};
use crate::io::fence::wire::{Batch, Bytes, TableFamily};
use crate::io::fence::{FenceError, elements, plain, trial};
use haclusterd_proto::MacAddr;

/// Where the table arp receives renewal frames.
const ARP_INPUT: Hook = Hook { name: "input", number: 0, priority: renewal::PRIORITY, step: IP_STEP };
const POSTROUTING: Hook = Hook { name: "postrouting", number: 4, priority: 1000, step: IP_STEP };
const ARP_OUTPUT: Hook = Hook { name: "output", number: 1, priority: 1000, step: IP_STEP };

/// The chain for incoming frames of a bridge.
const BRIDGED: &str = "bridged";

/// How the MAC addresses of virtual routers begin (RFC 9568, 7.3).
const VIRTUAL_MAC_PREFIX: [u8; 4] = [0, 0, 0x5e, 0];

/// The protocol number of renewal frames: IANA's first one for experiments. No other program expects such packets.
const PROTOCOL: u8 = 253;
/// The first bytes of a renewal frame for the tables arp, ip and ip6, which only see packets with a valid header.
const ARP_HEADER: [u8; 6] = [0, 1, 8, 0, 6, 4];
const IPV4_HEADER: [u8; 20] =
    [0x45, 0, 0, 48, 0, 0, 0, 0, 1, PROTOCOL, 0xba, 0xcf, 127, 0, 0, 1, 127, 0, 0, 1];
const IPV6_HEADER: [u8; 40] = {
    let mut header = [0; 40];
    // Version, length, next header, hop limit, and ::1 twice.
    (header[0], header[5], header[6], header[7], header[23], header[39]) = (0x60, 8, PROTOCOL, 1, 1, 1);
    header
};

pub(crate) struct Ip;

impl Tables for Ip {
    fn families(&self) -> &'static [TableFamily] {
        &[TableFamily::Ip, TableFamily::Ip6, TableFamily::Arp]
    }

    fn ip_families(&self) -> &'static [TableFamily] {
        &[TableFamily::Ip, TableFamily::Ip6]
    }

    fn names_interfaces(&self) -> bool {
        false
    }

    fn names_macs(&self) -> bool {
        true
    }

    fn add_chains(&self, batch: &mut Batch, features: Features, host: &Host) {
        match batch.family() {
            TableFamily::Arp => add_arp_chains(batch, features, host),
            TableFamily::Ip6 => add_ip_chains(batch, Family::V6, features, host),
            _ => add_ip_chains(batch, Family::V4, features, host),
        }
    }

    fn add_renewals_chain(&self, batch: &mut Batch, _loopback: &str) {
        if batch.family() == TableFamily::Arp {
            table::new_chain(batch, NAME, &ARP_INPUT, RENEWALS, None);
            rules::add_rule(batch, NAME, RENEWALS, |list| {
                rules::require_loopback(list, NFT_META_IIF);
                rules::jump(list, RENEW);
            });
        } else {
            // A second chain at the hook would cost time for each packet, so the chain prerouting leads here.
            table::new_plain_chain(batch, RENEWALS);
            rules::add_rule(batch, NAME, RENEWALS, |list| {
                rules::load_meta(list, rules::NFT_META_L4PROTO);
                rules::require_equal(list, &[PROTOCOL]);
                rules::jump(list, RENEW);
            });
        }
    }

    fn renewal_header(&self, table: TableFamily) -> (u16, &'static [u8]) {
        match table {
            TableFamily::Arp => (rules::ARP, &ARP_HEADER),
            TableFamily::Ip6 => (rules::IPV6, &IPV6_HEADER),
            _ => (rules::IPV4, &IPV4_HEADER),
        }
    }

    fn new_forwarding_chain(&self, batch: &mut Batch, table: &str, chain: &str, _device: &str) {
        table::new_chain(batch, table, &plain::PREROUTING, chain, None);
    }

    fn require_arrival(&self, list: &mut Bytes, _family: Family, device: &str) {
        rules::require_text(list, rules::NFT_META_IIFNAME, device);
    }

    /// Sends a copy and drops the packet. The copy passes the output chains of other programs, and is routed: so the
    /// address must be a neighbor's.
    fn forward(&self, list: &mut Bytes, _family: Family) {
        rules::copy_by_same_interface(list);
        rules::drop_packet(list);
    }

    fn new_trial_chain(&self, batch: &mut Batch, _loopback: &str) {
        table::new_chain(batch, trial::TABLE, &PREROUTING, trial::CHAIN, None);
    }

    fn test_requirements(&self, socket: &mut Socket) -> Result<(), FenceError> {
        trial::try_table(socket, TableFamily::Arp, |batch| {
            table::new_chain(batch, trial::TABLE, &ARP_OUTPUT, trial::CHAIN, None);
        })?;
        // Only a kernel that ignores an element's remaining time accepts this.
        let expiration = trial::try_table(socket, TableFamily::Ip, |batch| {
            table::new_set(batch, trial::TABLE, "trial", Family::V4.key(), SetKind::Fixed(1));
            elements::add_with_only_expiration(batch, (trial::TABLE, "trial"), &[0; 4]);
        });
        if expiration.is_ok() { Err(FenceError::unsupported(table::EXPIRATION_STEP)) } else { Ok(()) }
    }

    fn kernel_options(&self) -> (&'static str, &'static str) {
        ("CONFIG_NFT_FIB_IPV4 or CONFIG_NFT_FIB_IPV6", "CONFIG_NFT_DUP_IPV4 or CONFIG_NFT_DUP_IPV6")
    }
}

fn add_arp_chains(batch: &mut Batch, features: Features, host: &Host) {
    table::new_plain_chain(batch, Kind::Arp.decision_chain());
    Kind::Arp.fill_decision_chain(batch, features, host);
    new_outgoing_chain(batch, &ARP_OUTPUT);
    chains::add_hook_rules(batch, ARP_OUTPUT.name, &[Kind::Arp]);
}

fn add_ip_chains(batch: &mut Batch, family: Family, features: Features, host: &Host) {
    new_bridged_chain(batch, &host.macs);
    for kind in [Kind::In(family), Kind::Out(family)] {
        new_dropping_chain(batch, kind.decision_chain(), kind, &host.macs);
        kind.fill_decision_chain(batch, features, host);
        kind.drop_rest(batch, features, true);
        if let Some(chain) = kind.flags_chain() {
            new_dropping_chain(batch, chain, kind, &host.macs);
            kind.fill_flags_chain(batch, chain, require_not_routed);
        }
    }
    table::new_chain(batch, NAME, &PREROUTING, PREROUTING.name, None);
    rules::add_rule(batch, NAME, PREROUTING.name, |list| {
        rules::require_loopback(list, NFT_META_IIF);
        rules::go_to(list, RENEWALS);
    });
    chains::add_hook_rules(batch, PREROUTING.name, &[Kind::In(family)]);
    new_outgoing_chain(batch, &POSTROUTING);
    chains::add_hook_rules(batch, POSTROUTING.name, &[Kind::Out(family)]);
}

/// Creates a chain that will drop IP packets of this kind. Its first rule lets bridged frames pass. At the hook, that
/// rule would cost time for each packet.
fn new_dropping_chain(batch: &mut Batch, chain: &str, kind: Kind, macs: &[MacAddr]) {
    table::new_plain_chain(batch, chain);
    if let Kind::Out(_) = kind {
        rules::add_rule(batch, NAME, chain, pass_bridged_frame);
    } else if !macs.is_empty() {
        rules::add_rule(batch, NAME, chain, |list| {
            rules::require_text(list, NFT_META_IIFKIND, "bridge");
            rules::jump(list, BRIDGED);
        });
    }
}

/// In postrouting, ends the rule for packets that this host routes for others. Only those have an incoming interface.
fn require_not_routed(list: &mut Bytes) {
    rules::load_meta(list, NFT_META_IIF);
    rules::require_equal(list, &[0; 4]);
}

/// Lets a bridged frame pass if its destination MAC is not this host's. The frame's type does not show that, because
/// br_netfilter marks each frame as one for this host.
fn new_bridged_chain(batch: &mut Batch, own: &[MacAddr]) {
    table::new_plain_chain(batch, BRIDGED);
    // A single rule has only room for about 60 addresses.
    for mac in own {
        rules::add_rule(batch, NAME, BRIDGED, |list| {
            rules::load_payload(list, NFT_REG_1, NFT_PAYLOAD_LL_HEADER, 0, mac.0.len() as u32);
            rules::require_equal(list, &mac.0);
            rules::leave_chain(list);
        });
    }
    rules::add_rule(batch, NAME, BRIDGED, |list| {
        rules::load_payload(list, NFT_REG_1, NFT_PAYLOAD_LL_HEADER, 0, VIRTUAL_MAC_PREFIX.len() as u32);
        rules::require_different(list, &VIRTUAL_MAC_PREFIX);
        rules::pass_packet(list);
    });
}

/// Lets a bridged frame pass in postrouting. The host's own packets have no Ethernet header yet.
fn pass_bridged_frame(list: &mut Bytes) {
    rules::require_text(list, NFT_META_OIFKIND, "bridge");
    require_not_routed(list);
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
