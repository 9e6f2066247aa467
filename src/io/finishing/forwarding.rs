//! Forwards packets of connections that a previous owner finishes. See `src/engine/vip/finishing.rs`.
//!
//! ```text
//! table netdev haclusterd-forward {
//!     map hops4 { type ipv4_addr . inet_service . ipv4_addr . inet_service : ipv4_addr; }     (client, VIP : node)
//!     set known4 { type ipv4_addr . inet_service . ipv4_addr . inet_service; }                (its keys; both also for IPv6)
//!     chain ingress-2 {
//!         type filter hook ingress device "eth0" priority -900; policy accept;
//!         tcp flags == syn (key) @known4 tcp flags set ack fwd ip to (as below)
//!         ip ttl != 1 fwd ip to ip saddr . tcp sport . ip daddr . tcp dport map @hops4 device iif
//!     }
//! }
//! ```
//! - A client may have forgotten a connection, and use its port again. The previous owner gets the client's SYN as an ACK,
//!   and answers with the number that it expects. This makes the client reset the old connection (RFC 9293, 3.5.1), and
//!   its next SYN opens a new one. If a SYN removed its connection from the map instead, anybody could cut connections
//!   with forged packets.
//! - `fwd ip to` lowers the TTL. Not all kernels then drop a packet whose TTL has reached zero, so these rules do.
//! - The nodes' reports renew the rules' lifetime (`plain::LIFETIME`).
//!
//! In the other [`Layout`], there are tables ip and ip6 instead, with the hook prerouting. They send a copy and drop the packet.
//!
//! This is a table of its own, so that rebuilding the fence does not cut connections. It exists twice, because a single
//! packet that is not forwarded resets its connection: see [`Lifetime`].

use crate::io::fence::elements::{self, NFT_MSG_DELSETELEM, NFT_MSG_NEWSETELEM};
use crate::io::fence::plain::{self, INGRESS};
use crate::io::fence::rules::{self, ACK, NFT_REG_1, SYN, TCP};
use crate::io::fence::rules::{NFT_PAYLOAD_NETWORK_HEADER, NFT_PAYLOAD_TRANSPORT_HEADER};
use crate::io::fence::socket::Socket;
use crate::io::fence::table::{self, Family, SetKind};
use crate::io::fence::wire::{Batch, Bytes, address_bytes};
use crate::io::fence::{FenceError, Layout, present, saved, socket};
use haclusterd_proto::cluster::Connection;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// Maximum number of connections in one transaction. It takes the kernel some hundred microseconds, in which the fence
/// cannot be renewed.
const MAX_CONNECTIONS_PER_TRANSACTION: usize = 256;

/// The flags with which a SYN asks for explicit congestion notification (RFC 3168).
const ECN_FLAGS: u8 = 0xc0;
/// The first of the registers with 4 bytes each, of which there are 16. `NFT_REG_1` has the same place as the first four.
const NFT_REG32_00: u32 = 8;
/// Where the key of a connection begins.
const KEY_REGISTER: u32 = NFT_REG32_00 + 4;

fn hops(family: Family) -> &'static str {
    if family == Family::V4 { "hops4" } else { "hops6" }
}

fn known(family: Family) -> &'static str {
    if family == Family::V4 { "known4" } else { "known6" }
}

/// What a table outlasts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lifetime {
    /// A restart of the daemon.
    Restart,
    /// `nft flush ruleset`. The kernel removes the table with its [`ForwardingTable`]. Needs Linux 5.12.
    Flush,
}

impl Lifetime {
    fn table(self) -> &'static str {
        match self {
            Lifetime::Restart => "haclusterd-forward",
            Lifetime::Flush => saved::OWNED_FORWARDING_TABLE,
        }
    }
}

/// The table. It exists from [`ForwardingTable::create`] to [`ForwardingTable::remove`].
#[derive(Debug)]
pub struct ForwardingTable {
    socket: Socket,
    name: &'static str,
    lifetime: Lifetime,
    layout: Layout,
}

impl ForwardingTable {
    /// Creates the table, or replaces it. `ifindexes`: the interfaces at which packets arrive. For `connections`, see
    /// [`ForwardingTable::change`].
    pub fn create(
        lifetime: Lifetime,
        layout: Layout,
        ifindexes: &BTreeSet<u32>,
        connections: &[(Connection, IpAddr)],
    ) -> Result<ForwardingTable, FenceError> {
        let name = lifetime.table();
        let mut forwarding = ForwardingTable { socket: socket()?, name, lifetime, layout };
        // The table is created with the first connections, so that forwarding them is never interrupted.
        let (first, rest) = connections.split_at(connections.len().min(MAX_CONNECTIONS_PER_TRANSACTION));
        let mut batch = forwarding.begin();
        plain::remove_everywhere(&mut batch, &mut forwarding.socket, name);
        batch.in_each_table(|batch| forwarding.add_table(batch, ifindexes));
        put(&mut batch, name, first, true);
        forwarding.socket.commit(batch)?;
        forwarding.change(rest, true)?;
        Ok(forwarding)
    }

    fn begin(&self) -> Batch {
        Batch::for_tables(None, self.layout.tables().ip_families())
    }

    /// Creates the batch's present table, without connections.
    fn add_table(&self, batch: &mut Batch, ifindexes: &BTreeSet<u32>) {
        let name = self.name;
        match self.lifetime {
            Lifetime::Restart => plain::new_table(batch, name),
            Lifetime::Flush => plain::new_owned_table(batch, name),
        }
        plain::new_lifetime(batch, name);
        for family in batch.family().address_families() {
            let (address_type, length) = (family.address_type(), family.length());
            // nft numbers a combined type with 6 bits for each part. 13 is a port.
            let key_type = address_type << 18 | 13 << 12 | address_type << 6 | 13;
            let key = (key_type, 2 * (length + 4));
            table::new_set(batch, name, hops(family), key, SetKind::Map(address_type, length));
            table::new_set(batch, name, known(family), key, SetKind::Growing);
        }
        for (ifindex, device) in present(&self.socket, ifindexes.iter().copied()) {
            let chain = format!("{}-{ifindex}", INGRESS.name);
            self.layout.tables().new_forwarding_chain(batch, name, &chain, &device);
            add_rules(batch, self.layout, name, &chain, &device);
        }
    }

    /// Removes the table if there is one.
    pub(crate) fn remove() -> Result<(), FenceError> {
        plain::replace(Lifetime::Restart.table(), |_, _| ())
    }

    /// Adds connections, each with the address of the node that serves it, or removes them. Only existing ones can be
    /// removed.
    pub(crate) fn change(
        &mut self,
        connections: &[(Connection, IpAddr)],
        add: bool,
    ) -> Result<(), FenceError> {
        for part in connections.chunks(MAX_CONNECTIONS_PER_TRANSACTION) {
            let mut batch = self.begin();
            put(&mut batch, self.name, part, add);
            batch.in_each_table(|batch| plain::renew(batch, self.name));
            self.socket.commit(batch)?;
        }
        Ok(())
    }
}

impl Drop for ForwardingTable {
    /// If the kernel removed an owned table with its socket, the fence would have to wait until all elements are freed.
    fn drop(&mut self) {
        if self.lifetime == Lifetime::Flush {
            let mut batch = self.begin();
            batch.in_each_table(|batch| table::delete_table(batch, self.name));
            let _ = self.socket.commit(batch);
        }
    }
}

fn put(batch: &mut Batch, name: &str, connections: &[(Connection, IpAddr)], add: bool) {
    let kind = if add { NFT_MSG_NEWSETELEM } else { NFT_MSG_DELSETELEM };
    for family in Family::BOTH {
        let all = connections.iter().filter(|(_, hop)| Family::of(*hop) == family);
        if all.clone().next().is_none() {
            continue;
        }
        batch.in_each_table_for(family, |batch| {
            elements::add_message(batch, kind, (name, hops(family)), |list| {
                for (connection, hop) in all.clone() {
                    elements::add_pair(list, &key(connection), &address_bytes(*hop));
                }
            });
            elements::add_message(batch, kind, (name, known(family)), |list| {
                for (connection, _) in all.clone() {
                    elements::add_element(list, &key(connection), None);
                }
            });
        });
    }
}

/// The connection's key in the map.
fn key(connection: &Connection) -> Vec<u8> {
    [connection.client, connection.server].map(elements::socket_key).concat()
}

fn add_rules(batch: &mut Batch, layout: Layout, name: &str, chain: &str, device: &str) {
    for family in batch.family().address_families() {
        // nft cannot read a rule that changes only some of the flags.
        for flags in [SYN, SYN | ECN_FLAGS] {
            rules::add_rule(batch, name, chain, |list| {
                layout.tables().require_arrival(list, family, device);
                rules::require_flags(list, u8::MAX, flags);
                require_forwardable(list, family);
                load_key(list, family);
                rules::require_key_in_set(list, known(family), KEY_REGISTER);
                replace_syn(list, flags);
                forward(list, layout, family);
            });
        }
        rules::add_rule(batch, name, chain, |list| {
            layout.tables().require_arrival(list, family, device);
            rules::require_protocol(list, TCP);
            require_forwardable(list, family);
            forward(list, layout, family);
        });
    }
}

fn require_forwardable(list: &mut Bytes, family: Family) {
    rules::require_further_hop(list, family);
    plain::require_current(list);
}

/// Sends the packet to the node that serves its connection. Ends the rule if there is none.
fn forward(list: &mut Bytes, layout: Layout, family: Family) {
    load_key(list, family);
    rules::look_up(list, hops(family), KEY_REGISTER, NFT_REG_1);
    layout.tables().forward(list, family);
}

/// Loads the key of the packet's connection into [`KEY_REGISTER`].
fn load_key(list: &mut Bytes, family: Family) {
    let (source, length) = (if family == Family::V4 { 12 } else { 8 }, family.length());
    let mut register = KEY_REGISTER;
    for (address, port) in [(source, 0), (source + length, 2)] {
        rules::load_payload(list, register, NFT_PAYLOAD_NETWORK_HEADER, address, length);
        rules::load_payload(list, register + length / 4, NFT_PAYLOAD_TRANSPORT_HEADER, port, 2);
        register += length / 4 + 1;
    }
}

/// Makes an ACK of a SYN that has these flags.
fn replace_syn(list: &mut Bytes, flags: u8) {
    const TRANSPORT: u32 = NFT_PAYLOAD_TRANSPORT_HEADER;
    const URGENT_POINTER_OFFSET: u32 = 18;
    rules::load_value_into(list, KEY_REGISTER, &[ACK]);
    rules::store(list, KEY_REGISTER, TRANSPORT, rules::FLAGS_OFFSET, 1);
    // The kernel can only update the checksum for pairs of bytes, and new kernels refuse to write the byte before the flags. So the urgent
    // pointer, which is zero and unused, makes up for the difference (RFC 1071).
    let difference = if flags < ACK { !u16::from(ACK - flags) } else { u16::from(flags - ACK) };
    rules::load_value_into(list, KEY_REGISTER, &difference.to_be_bytes());
    rules::store(list, KEY_REGISTER, TRANSPORT, URGENT_POINTER_OFFSET, 2);
}
