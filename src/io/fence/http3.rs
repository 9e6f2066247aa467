//! Passes the packets of HTTP/3 connections on to the previous owner of their VIP. A host only gets this table once it listens for HTTP/3.
//!
//! ```text
//! table ip haclusterd-http3 {                                     (and ip6)
//!     chain postrouting { udp, no short header, ip saddr . udp sport @ports fib saddr type local jump answering }
//!     chain answering {
//!         update @mine { ip daddr . udp dport . ip saddr } accept
//!         update @full { ip saddr }
//!     }
//!     chain prerouting { udp, a header of `CONTINUATIONS`, ip daddr . udp dport @ports iif != lo jump continuing }
//!     chain continuing {
//!         update @active { ip daddr . udp dport }
//!         ip saddr . udp sport . ip daddr @mine update @mine { (the same) } accept
//!         ip daddr @full accept
//!         ip ttl 1 accept
//!         ip daddr @forwarded ip ttl set 2 dup to ip daddr map @hops device iif drop
//!         ip daddr @awaited drop
//!     }
//! }
//! ```
//! The kernel has no list of QUIC connections, so `mine` notes each client whose handshake this host has answered. All other connections
//! are the previous owner's. The table is there before a takeover, because a client that is missing in `mine` would be sent to the wrong host.
//!
//! - Until the previous owner's message arrives, its packets are dropped. A server that shares its key would reset their connections.
//! - A forwarded packet arrives with a TTL of 1, so two hosts cannot pass it back and forth.
//! - The table is owned, so it outlasts `nft flush ruleset` and ends with the daemon. That needs Linux 5.12.

use super::elements::{self, NFT_MSG_NEWSETELEM};
use super::rules::{self, AddressOffset, DESTINATION, NFT_META_IIF, NFT_REG_1, SOURCE, UDP};
use super::saved::OWNED_HTTP3_TABLE as NAME;
use super::socket::{Refusal, Socket};
use super::table::{self, Family, Hook, SetKind};
use super::wire::{Batch, Bytes, address_bytes};
use super::writer::Writer;
use super::{AWAIT_TTL, MAX_GUARDED, plain};
use crate::io::sys::netlink::LOOPBACK;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// Bits of the first byte of a QUIC packet, and their value.
#[derive(Clone, Copy)]
pub(super) struct Header(u8, u8);

const SHORT: Header = Header(0xc0, 0x40);
/// The packets that cannot open a connection: those with a short header, and those that complete a handshake (RFC 9000, 17; RFC 9369, 3.2).
pub(super) const CONTINUATIONS: [Header; 2] = [SHORT, Header(0xe0, 0xe0)];
/// Where a UDP packet has the first byte of its data, in bytes from the start of its header.
const DATA_OFFSET: u32 = 8;

/// A port has no connections after this time without a packet. Browsers close theirs by then.
const IDLE_TIME: Duration = Duration::from_secs(30);
/// A client stays in `mine` for this long after its last packet. nginx closes an idle connection after 75 s.
const CLIENT_TIME: Duration = Duration::from_secs(90);
/// Maximum number of clients in `mine`, for each family. With more, an address has nothing forwarded until their time is over.
const MAX_CLIENTS: u32 = 128 * 1024;

const PORTS: &str = "ports";
const MINE: &str = "mine";
const FULL: &str = "full";
const ACTIVE: &str = "active";
const AWAITED: &str = "awaited";
const FORWARDED: &str = "forwarded";
const HOPS: &str = "hops";

const STEP: &str = "add nftables rules for HTTP/3";
/// After NAT, which may have led to a container.
const POSTROUTING: Hook = Hook { name: "postrouting", number: 4, priority: 900, step: STEP };

/// The tables of both families. The socket of the fence's [`Writer`] owns them.
#[derive(Debug, Default)]
pub(super) struct Http3Table {
    /// The ports in the tables. A family without any has no table.
    ports: BTreeSet<SocketAddr>,
    /// The addresses whose packets are forwarded, each with that of its previous owner.
    hops: BTreeMap<IpAddr, IpAddr>,
}

impl Http3Table {
    /// Says on which ports of the VIPs this host listens. Known clients are kept.
    pub(super) fn set_ports(
        &mut self,
        writer: &mut Writer,
        ports: &BTreeSet<SocketAddr>,
    ) -> Result<(), Refusal> {
        writer.commit(|batch| {
            for family in Family::BOTH {
                batch.in_family(family.into(), |batch| self.replace_ports(batch, family, ports));
            }
        })?;

        self.ports.clone_from(ports);
        self.hops.retain(|addr, _| has_family(ports, Family::of(*addr)));
        Ok(())
    }

    fn replace_ports(&self, batch: &mut Batch, family: Family, ports: &BTreeSet<SocketAddr>) {
        let of_family = ports.iter().filter(|port| Family::of(port.ip()) == family);
        let keys: Vec<_> = of_family.map(|port| elements::socket_key(*port)).collect();
        match (has_family(&self.ports, family), keys.is_empty()) {
            (false, true) => {}
            (true, true) => table::delete_table(batch, NAME),
            (false, false) => add_table(batch, family),
            (true, false) => elements::clear(batch, (NAME, PORTS)),
        }
        elements::add_keys(batch, (NAME, PORTS), &keys);
    }

    /// For [`AWAIT_TTL`], drops the packets of other hosts' connections to these addresses, unless they are forwarded.
    pub(super) fn expect(&self, writer: &mut Writer, addrs: &[IpAddr]) -> Result<(), Refusal> {
        writer.commit(|batch| {
            for family in Family::BOTH.into_iter().filter(|family| has_family(&self.ports, *family)) {
                let of_family = addrs.iter().filter(|addr| Family::of(**addr) == family);
                let awaited: Vec<_> = of_family.map(|addr| (*addr, AWAIT_TTL)).collect();
                let keys: Vec<_> = awaited.iter().map(|(addr, _)| address_bytes(*addr)).collect();
                batch.in_family(family.into(), |batch| {
                    elements::remove_keys(batch, (NAME, AWAITED), &keys);
                    elements::add_to_table(batch, (NAME, AWAITED), &awaited);
                });
            }
        })
    }

    /// Sends the packets of other hosts' connections to these addresses to their previous owners, and no others.
    pub(super) fn forward(
        &mut self,
        writer: &mut Writer,
        mut hops: BTreeMap<IpAddr, IpAddr>,
    ) -> Result<(), Refusal> {
        hops.retain(|addr, _| has_family(&self.ports, Family::of(*addr)));
        writer.commit(|batch| {
            for (addr, _) in self.hops.iter().filter(|(addr, hop)| hops.get(addr) != Some(hop)) {
                batch.in_family(Family::of(*addr).into(), |batch| {
                    elements::delete_keys(batch, (NAME, FORWARDED), &[address_bytes(*addr)]);
                    elements::delete_keys(batch, (NAME, HOPS), &[address_bytes(*addr)]);
                });
            }
            for (addr, hop) in hops.iter().filter(|(addr, hop)| self.hops.get(addr) != Some(hop)) {
                batch.in_family(Family::of(*addr).into(), |batch| {
                    elements::add_keys(batch, (NAME, FORWARDED), &[address_bytes(*addr)]);
                    elements::add_message(batch, NFT_MSG_NEWSETELEM, (NAME, HOPS), |list| {
                        elements::add_pair(list, &address_bytes(*addr), &address_bytes(*hop));
                    });
                });
            }
        })?;

        self.hops = hops;
        Ok(())
    }
}

/// The ports at which a packet of a connection has arrived within [`IDLE_TIME`].
pub(crate) fn active_ports(socket: &mut Socket) -> BTreeSet<SocketAddr> {
    let keys = Family::BOTH.map(|family| elements::keys(socket, family.into(), (NAME, ACTIVE)));
    keys.into_iter().flatten().flatten().filter_map(|key| elements::socket_of(&key)).collect()
}

impl Header {
    /// Matches UDP packets with this header.
    pub(super) fn require(self, list: &mut Bytes) {
        self.load(list);
        rules::require_equal(list, &[self.1]);
    }

    /// Matches UDP packets with another header.
    fn require_other(self, list: &mut Bytes) {
        self.load(list);
        rules::require_different(list, &[self.1]);
    }

    fn load(self, list: &mut Bytes) {
        rules::require_protocol(list, UDP);
        rules::load_payload(list, NFT_REG_1, rules::NFT_PAYLOAD_TRANSPORT_HEADER, DATA_OFFSET, 1);
        rules::change_bits(list, NFT_REG_1, &[self.0], &[0]);
    }
}

fn has_family(ports: &BTreeSet<SocketAddr>, family: Family) -> bool {
    ports.iter().any(|port| Family::of(port.ip()) == family)
}

fn add_table(batch: &mut Batch, family: Family) {
    plain::new_owned_table(batch, NAME);
    plain::new_endless_lifetime(batch, NAME);

    let (address_type, length) = family.key();
    let client_key = (family.socket_key().0 << 6 | address_type, family.socket_key().1 + length);
    for (set, key, kind) in [
        (PORTS, family.socket_key(), SetKind::Growing),
        (MINE, client_key, SetKind::UpdatedByRules(MAX_CLIENTS)),
        (FULL, family.key(), SetKind::UpdatedByRules(MAX_GUARDED as u32)),
        (ACTIVE, family.socket_key(), SetKind::UpdatedByRules(MAX_CLIENTS)),
        (AWAITED, family.key(), SetKind::TimesOut),
        (FORWARDED, family.key(), SetKind::Growing),
        (HOPS, family.key(), SetKind::Map(address_type, length)),
    ] {
        table::new_set(batch, NAME, set, key, kind);
    }

    add_outgoing_chains(batch, family);
    add_incoming_chains(batch, family);
}

fn add_outgoing_chains(batch: &mut Batch, family: Family) {
    const ANSWERING: &str = "answering";
    table::new_plain_chain_in(batch, NAME, ANSWERING);
    // A full set ends this rule.
    rules::add_rule(batch, NAME, ANSWERING, |list| {
        load_client(list, family, DESTINATION);
        rules::update_set(list, MINE, CLIENT_TIME);
        rules::pass_packet(list);
    });
    rules::add_rule(batch, NAME, ANSWERING, |list| {
        SOURCE.load(list, family);
        rules::update_set(list, FULL, CLIENT_TIME);
    });

    table::new_chain(batch, NAME, &POSTROUTING, POSTROUTING.name, None);
    rules::add_rule(batch, NAME, POSTROUTING.name, |list| {
        SHORT.require_other(list);
        SOURCE.load_with_port(list, family, UDP);
        rules::require_in_set(list, PORTS);
        // This host may be the router between the owner and its clients.
        rules::require_local(list, SOURCE);
        rules::jump(list, ANSWERING);
    });
}

fn add_incoming_chains(batch: &mut Batch, family: Family) {
    const CONTINUING: &str = "continuing";
    table::new_plain_chain_in(batch, NAME, CONTINUING);
    let mut add = |expressions: &dyn Fn(&mut Bytes)| rules::add_rule(batch, NAME, CONTINUING, expressions);
    let require_address_in = |list: &mut Bytes, set| {
        DESTINATION.load(list, family);
        rules::require_in_set(list, set);
    };

    add(&|list| {
        DESTINATION.load_with_port(list, family, UDP);
        rules::update_set(list, ACTIVE, IDLE_TIME);
    });
    add(&|list| {
        load_client(list, family, SOURCE);
        rules::require_in_set(list, MINE);
        load_client(list, family, SOURCE);
        rules::update_set(list, MINE, CLIENT_TIME);
        rules::pass_packet(list);
    });
    add(&|list| {
        require_address_in(list, FULL);
        rules::pass_packet(list);
    });
    add(&|list| {
        rules::load(list, family.ttl_offset(), 1);
        rules::require_equal(list, &[1]);
        rules::pass_packet(list);
    });
    add(&|list| {
        require_address_in(list, FORWARDED);
        plain::require_current(list);
        rules::limit_to_one_hop(list, family);
        DESTINATION.load(list, family);
        rules::look_up(list, HOPS, NFT_REG_1, NFT_REG_1);
        rules::copy_by_same_interface(list);
        rules::drop_packet(list);
    });
    add(&|list| {
        require_address_in(list, AWAITED);
        rules::drop_packet(list);
    });

    table::new_chain(batch, NAME, &plain::PREROUTING, plain::PREROUTING.name, None);
    for header in CONTINUATIONS {
        rules::add_rule(batch, NAME, plain::PREROUTING.name, |list| {
            header.require(list);
            DESTINATION.load_with_port(list, family, UDP);
            rules::require_in_set(list, PORTS);
            rules::load_meta(list, NFT_META_IIF);
            rules::require_different(list, &LOOPBACK.to_ne_bytes());
            rules::jump(list, CONTINUING);
        });
    }
}

/// Loads the key of `mine`: the address and port of the client, which is on this side of the packet, and the VIP's address.
fn load_client(list: &mut Bytes, family: Family, client: AddressOffset) {
    client.load_with_port(list, family, UDP);
    let server = if client == SOURCE { DESTINATION } else { SOURCE };
    server.load_behind(list, family, family.socket_key().1);
}
