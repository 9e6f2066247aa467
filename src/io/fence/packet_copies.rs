//! After a planned move, copies packets of a VIP to its previous owners: see [`Purpose`].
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

use super::rules::{self, NFT_META_IIF, NFT_PAYLOAD_TRANSPORT_HEADER, NFT_REG_1, SYN};
use super::table::{self, Family, Hook, SetKind};
use super::wire::{Batch, address_bytes};
use super::{elements, plain, remaining, trial};
use crate::engine::time::Instant;
use crate::io::sys::netlink::LOOPBACK;
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::time::Duration;

const INPUT: Hook =
    Hook { name: "input", number: 1, priority: -300, step: "add nftables rules that copy packets" };

/// Maps each previous owner to the addresses whose packets it gets, each with the remaining time.
pub(crate) type Copies = BTreeMap<IpAddr, Vec<(IpAddr, Duration)>>;

/// Which packets a table copies.
#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    /// TCP packets without SYN, while the previous owner's list of connections is on its way.
    Connections,
    /// ICMP errors, which may concern a connection that a previous owner finishes.
    Errors,
    /// None: it only shows whether the kernel can copy.
    Trial,
}

/// Tracks the copies for [`Purpose::Connections`].
#[derive(Debug, Default)]
pub(crate) struct Copier {
    /// The address families for which the kernel can copy packets.
    families: Vec<Family>,
    /// Addresses whose packets are copied: to which previous owner, and until when.
    copied: HashMap<IpAddr, (IpAddr, Instant)>,
}

impl Copier {
    pub(crate) fn enable(&mut self, families: Vec<Family>) {
        self.families = families;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.copied.is_empty()
    }

    /// Adds addresses, each with its previous owner and an end. Returns all copies that have not ended.
    pub(crate) fn record(&mut self, pairs: &[(IpAddr, (IpAddr, Instant))], now: Instant) -> Copies {
        self.copied.retain(|_, (_, end)| *end > now);
        self.copied.extend(pairs.iter().copied());
        let mut all = Copies::new();
        for (addr, (to, end)) in &self.copied {
            all.entry(*to).or_default().extend(remaining(Some(*end), now).map(|timeout| (*addr, timeout)));
        }
        all
    }

    /// Replaces the table of each family that has one of the `changed` addresses.
    pub(crate) fn replace_tables(&self, batch: &mut Batch, changed: &[IpAddr], copies: &Copies) {
        for &family in &self.families {
            if changed.iter().any(|addr| Family::of(*addr) == family) {
                replace(batch, Purpose::Connections, family, copies);
            }
        }
    }

    pub(crate) fn remove_tables(&self, batch: &mut Batch) {
        for &family in &self.families {
            replace(batch, Purpose::Connections, family, &Copies::new());
        }
    }
}

/// Replaces the table of a family. Without copies of this family, it is only removed.
pub(crate) fn replace(batch: &mut Batch, purpose: Purpose, family: Family, copies: &Copies) {
    let name = match purpose {
        Purpose::Connections => "haclusterd-copy",
        Purpose::Errors => "haclusterd-errors",
        Purpose::Trial => trial::TABLE,
    };
    batch.in_family(family.into(), |batch| {
        plain::remove(batch, name);
        for (id, (to, addrs)) in (0..).zip(copies.iter().filter(|(to, _)| Family::of(**to) == family)) {
            if id == 0 {
                plain::new_table(batch, name);
                if let Purpose::Errors = purpose {
                    // A saved copy would otherwise last for a day.
                    plain::new_endless_lifetime(batch, name);
                }
                table::new_chain(batch, name, &INPUT, INPUT.name, None);
            }
            let set = format!("of{id}");
            table::new_set(batch, name, &set, family.key(), SetKind::TimesOut);
            elements::add_to_table(batch, (name, &set), addrs);
            add_rule(batch, purpose, (name, &set), *to);
        }
    });
}

fn add_rule(batch: &mut Batch, purpose: Purpose, (name, set): (&str, &str), to: IpAddr) {
    let family = Family::of(to);
    rules::add_rule(batch, name, INPUT.name, |list| {
        if let Purpose::Errors = purpose {
            let (icmp, error) = family.icmp();
            rules::load_meta(list, rules::NFT_META_L4PROTO);
            rules::require_equal(list, &[icmp]);
            rules::load_payload(list, NFT_REG_1, NFT_PAYLOAD_TRANSPORT_HEADER, 0, 1);
            rules::require_equal(list, &[error]);
            plain::require_current(list);
        } else {
            rules::require_flags(list, SYN, 0);
        }
        rules::DESTINATION.load(list, family);
        rules::require_in_set(list, set);
        rules::load_meta(list, NFT_META_IIF);
        rules::require_different(list, &LOOPBACK.to_ne_bytes());
        rules::require_further_hop(list, family);
        rules::limit_to_one_hop(list, family);
        rules::load_value(list, &address_bytes(to));
        rules::copy(list);
    });
}
