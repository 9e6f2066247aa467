//! After a planned move, copies the VIP's packets to the previous owner, while its list of connections is on its way.
//!
//! ```text
//! table ip haclusterd-copy {                                      (and the same for ip6)
//!     set of0 { type ipv4_addr; flags timeout; }                  (one for each previous owner)
//!     chain input {
//!         type filter hook input priority -300; policy accept;
//!         iif != "lo" ip daddr @of0 tcp flags & syn == 0 ip ttl != 1 ip ttl set 2 dup to 10.0.0.11
//!     }
//! }
//! ```
//! Both hosts get each packet, and the one without the connection ignores it: the fences drop its reset. The copy has a TTL
//! of 1, by which the fence of a host that no longer has the VIP knows it. A router would answer it with an ICMP error, and
//! that makes a client's `connect` fail. `dup` does not exist for the family inet.

use super::elements;
use super::plain;
use super::rules::{self, NFT_PAYLOAD_NETWORK_HEADER, NFT_REG_1, SYN};
use super::table::{self, Family, Hook, SetKind};
use super::wire::{Batch, address_bytes};
use crate::io::sys::netlink::LOOPBACK;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

const NAME: &str = "haclusterd-copy";
const INPUT: Hook =
    Hook { name: "input", number: 1, priority: -300, step: "add nftables rules that copy packets" };

// The kernel's names and numbers, from linux/netfilter/nf_tables.h.
const NFT_META_IIF: u32 = 4;
const NFTA_DUP_SREG_ADDR: u16 = 1;

/// By the address of each previous owner: the addresses whose packets it gets, each with the time for which it does.
pub type Copies = BTreeMap<IpAddr, Vec<(IpAddr, Duration)>>;

/// Replaces the table of a family. Without copies of this family, it is only removed.
pub fn replace(batch: &mut Batch, family: Family, copies: &Copies) {
    batch.in_family(family, |batch| {
        plain::remove(batch, NAME);
        for (id, (to, addrs)) in (0..).zip(copies.iter().filter(|(to, _)| Family::of(**to) == family)) {
            if id == 0 {
                plain::new_table(batch, NAME);
                table::new_chain(batch, NAME, &INPUT, INPUT.name, None);
            }
            let set = format!("of{id}");
            table::new_set(
                batch,
                NAME,
                &set,
                id + 1,
                (family.address_type(), family.length()),
                SetKind::TimesOut,
            );
            elements::add_to_table(batch, (NAME, &set), addrs);
            add_rule(batch, &set, *to);
        }
    });
}

fn add_rule(batch: &mut Batch, set: &str, to: IpAddr) {
    let (destination, ttl) = (if to.is_ipv4() { 16 } else { 24 }, Family::of(to).ttl_offset());
    rules::add_rule(batch, NAME, INPUT.name, |list| {
        rules::load(list, destination, Family::of(to).length());
        rules::require_in_set(list, set);
        rules::load_meta(list, NFT_META_IIF);
        rules::require_different(list, &LOOPBACK.to_ne_bytes());
        rules::require_flags(list, SYN, 0);
        rules::load(list, ttl, 1);
        rules::require_different(list, &[1]);
        // The kernel has already verified the header's checksum, and computes that of the copy.
        rules::load_value_into(list, NFT_REG_1, &[2]);
        rules::store(list, NFT_REG_1, NFT_PAYLOAD_NETWORK_HEADER, ttl, 1);
        rules::load_value_into(list, NFT_REG_1, &address_bytes(to));
        rules::expression(list, "dup", |dup| {
            dup.number(NFTA_DUP_SREG_ADDR, NFT_REG_1);
        });
    });
}
