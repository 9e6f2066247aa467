//! Forwards packets of connections that a previous owner finishes. See `src/engine/vip/finishing.rs`.
//!
//! ```text
//! table netdev haclusterd-forward {
//!     map hops4 { type ipv4_addr . inet_service . ipv4_addr . inet_service : ipv4_addr; }     (client, VIP : node)
//!                                                                                             (and hops6)
//!     chain ingress-2 {
//!         type filter hook ingress device "eth0" priority -900; policy accept;
//!         tcp flags & (syn | ack) == syn tcp flags set ack fwd ip to (as below)
//!         ip ttl != 1 fwd ip to ip saddr . tcp sport . ip daddr . tcp dport map @hops4 device "eth0"
//!         (the same for "destination unreachable" and "packet too big", by the addresses in the returned packet)
//!     }
//! }
//! ```
//! - A client may have forgotten a connection, and use its port again. The previous owner gets the client's SYN as an ACK,
//!   and answers with the number that it expects. This makes the client reset the old connection (RFC 9293, 3.5.1), and
//!   its next SYN opens a new one. If a SYN removed its connection from the map instead, anybody could cut connections
//!   with forged packets.
//! - `fwd ip to` lowers the TTL. Not all kernels then drop a packet whose TTL has reached zero, so these rules do.
//!
//! This is a table of its own, so that rebuilding the fence does not cut connections. It exists twice, because a single
//! packet that is not forwarded resets its connection: see [`Lifetime`].

use crate::io::fence::elements::{self, NFT_MSG_DELSETELEM, NFT_MSG_NEWSETELEM};
use crate::io::fence::plain::{self, INGRESS};
use crate::io::fence::rules::{self, ACK, ICMP, ICMPV6, NFT_REG_1, SYN, TCP};
use crate::io::fence::rules::{NFT_PAYLOAD_NETWORK_HEADER, NFT_PAYLOAD_TRANSPORT_HEADER};
use crate::io::fence::socket::Socket;
use crate::io::fence::table::{self, Family, SetKind};
use crate::io::fence::wire::{Batch, Bytes, address_bytes};
use crate::io::fence::{FenceError, present, socket};
use haclusterd_proto::cluster::Connection;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

/// Maximum number of connections in one transaction. It takes the kernel some hundred microseconds, in which the fence
/// cannot be renewed.
const MAX_CONNECTIONS_PER_TRANSACTION: usize = 256;

// The kernel's names and numbers, from linux/netfilter/nf_tables.h.
const NFTA_FWD_SREG_DEV: u16 = 1;
const NFTA_FWD_SREG_ADDR: u16 = 2;
const NFTA_FWD_NFPROTO: u16 = 3;
/// The first of the registers with 4 bytes each, of which there are 16. `NFT_REG_1` has the same place as the first four.
const NFT_REG32_00: u32 = 8;
/// Where the key of a connection begins.
const KEY_REGISTER: u32 = NFT_REG32_00 + 4;

/// Places of a connection's parts in a packet: the header from which they count, and four offsets in bytes, for the
/// client's address and port and for the VIP's address and port.
type Places = [(u32, u32); 4];

fn hops(family: Family) -> &'static str {
    if family == Family::V4 { "hops4" } else { "hops6" }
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
        if self == Lifetime::Restart { "haclusterd-forward" } else { "haclusterd-forward-owned" }
    }
}

/// The table. It exists from [`ForwardingTable::create`] to [`ForwardingTable::remove`].
#[derive(Debug)]
pub struct ForwardingTable {
    socket: Socket,
    name: &'static str,
}

impl ForwardingTable {
    /// Creates the table, or replaces it. `ifindexes`: the interfaces at which packets arrive. For `connections`, see
    /// [`ForwardingTable::change`].
    pub fn create(
        lifetime: Lifetime,
        ifindexes: &BTreeSet<u32>,
        connections: &[(Connection, IpAddr)],
    ) -> Result<ForwardingTable, FenceError> {
        let name = lifetime.table();
        let mut forwarding = ForwardingTable { socket: socket()?, name };
        // The first ones are there from the start, so that their packets always have a way.
        let (first, rest) = connections.split_at(connections.len().min(MAX_CONNECTIONS_PER_TRANSACTION));
        let mut batch = Batch::begin(None);
        plain::remove(&mut batch, name);
        match lifetime {
            Lifetime::Restart => plain::new_table(&mut batch, name),
            Lifetime::Flush => plain::new_owned_table(&mut batch, name),
        }
        for (family, id) in [(Family::V4, 1), (Family::V6, 2)] {
            let (address_type, length) = (family.address_type(), family.length());
            // nft numbers a combined type with 6 bits for each part. 13 is a port.
            let key_type = address_type << 18 | 13 << 12 | address_type << 6 | 13;
            let key = (key_type, 2 * (length + 4));
            table::new_set(&mut batch, name, hops(family), id, key, SetKind::Map(address_type, length));
        }
        for (ifindex, device) in present(&forwarding.socket, ifindexes.iter().copied()) {
            let chain = format!("{}-{ifindex}", INGRESS.name);
            table::new_chain(&mut batch, name, &INGRESS, &chain, Some(&device));
            Family::BOTH.iter().for_each(|family| add_rules(&mut batch, name, &chain, *family, ifindex));
        }
        put(&mut batch, name, first, true);
        forwarding.socket.commit(batch)?;
        forwarding.change(rest, true)?;
        Ok(forwarding)
    }

    /// Removes the table if there is one.
    pub fn remove() -> Result<(), FenceError> {
        plain::replace(Lifetime::Restart.table(), &INGRESS, &[])
    }

    /// Adds connections, each with the address of the node that serves it, or removes them. Only existing ones can be
    /// removed.
    pub fn change(&mut self, connections: &[(Connection, IpAddr)], add: bool) -> Result<(), FenceError> {
        for part in connections.chunks(MAX_CONNECTIONS_PER_TRANSACTION) {
            let mut batch = Batch::begin(None);
            put(&mut batch, self.name, part, add);
            self.socket.commit(batch)?;
        }
        Ok(())
    }
}

impl Drop for ForwardingTable {
    /// If the kernel removed an owned table with its socket, the fence would have to wait until all elements are freed.
    fn drop(&mut self) {
        if self.name == Lifetime::Flush.table() {
            let mut batch = Batch::begin(None);
            table::delete_table(&mut batch, self.name);
            let _ = self.socket.commit(batch);
        }
    }
}

fn put(batch: &mut Batch, name: &str, connections: &[(Connection, IpAddr)], add: bool) {
    let kind = if add { NFT_MSG_NEWSETELEM } else { NFT_MSG_DELSETELEM };
    for family in Family::BOTH {
        let mut all = connections.iter().filter(|(_, hop)| Family::of(*hop) == family).peekable();
        if all.peek().is_some() {
            elements::add_message(batch, kind, (name, hops(family)), |list| {
                all.for_each(|(connection, hop)| {
                    elements::add_pair(list, &key(connection), &address_bytes(*hop))
                });
            });
        }
    }
}

/// The connection's key in the map. Each part is padded to four bytes.
fn key(connection: &Connection) -> Vec<u8> {
    let part = |socket: SocketAddr| {
        [&address_bytes(socket.ip())[..], &socket.port().to_be_bytes(), &[0, 0]].concat()
    };
    [part(connection.client), part(connection.server)].concat()
}

fn add_rules(batch: &mut Batch, name: &str, chain: &str, family: Family, ifindex: u32) {
    const NETWORK: u32 = NFT_PAYLOAD_NETWORK_HEADER;
    const TRANSPORT: u32 = NFT_PAYLOAD_TRANSPORT_HEADER;
    // An ICMP error has 8 bytes of its own, and then the packet that could not be delivered: one from the VIP.
    let (places, icmp, inner_protocol, inner): (Places, _, _, Places) = match family {
        Family::V4 => (
            [(NETWORK, 12), (TRANSPORT, 0), (NETWORK, 16), (TRANSPORT, 2)],
            (ICMP, 3), // destination unreachable
            8 + 9,
            [(TRANSPORT, 8 + 16), (TRANSPORT, 8 + 20 + 2), (TRANSPORT, 8 + 12), (TRANSPORT, 8 + 20)],
        ),
        Family::V6 => (
            [(NETWORK, 8), (TRANSPORT, 0), (NETWORK, 24), (TRANSPORT, 2)],
            (ICMPV6, 2), // packet too big
            8 + 6,
            [(TRANSPORT, 8 + 24), (TRANSPORT, 8 + 40 + 2), (TRANSPORT, 8 + 8), (TRANSPORT, 8 + 40)],
        ),
    };
    rules::add_rule(batch, name, chain, |list| {
        rules::require_family(list, family);
        rules::require_flags(list, SYN | ACK, SYN);
        look_up_hop(list, family, places);
        replace_syn(list);
        forward(list, family, ifindex);
    });
    rules::add_rule(batch, name, chain, |list| {
        rules::require_family(list, family);
        rules::load_meta(list, rules::NFT_META_L4PROTO);
        rules::require_equal(list, &[TCP]);
        look_up_hop(list, family, places);
        forward(list, family, ifindex);
    });
    rules::add_rule(batch, name, chain, |list| {
        rules::require_family(list, family);
        rules::load_meta(list, rules::NFT_META_L4PROTO);
        rules::require_equal(list, &[icmp.0]);
        rules::load_payload(list, NFT_REG_1, TRANSPORT, 0, 1);
        rules::require_equal(list, &[icmp.1]);
        rules::load_payload(list, NFT_REG_1, TRANSPORT, inner_protocol, 1);
        rules::require_equal(list, &[TCP]);
        look_up_hop(list, family, inner);
        forward(list, family, ifindex);
    });
}

/// Loads the address of the node that serves the connection into [`NFT_REG_1`]. Ends the rule if there is none.
fn look_up_hop(list: &mut Bytes, family: Family, places: Places) {
    rules::load(list, family.ttl_offset(), 1);
    rules::require_different(list, &[1]);
    let mut register = KEY_REGISTER;
    for ((header, offset), length) in places.into_iter().zip([family.length(), 2, family.length(), 2]) {
        rules::load_payload(list, register, header, offset, length);
        register += length.div_ceil(4);
    }
    rules::look_up(list, hops(family), KEY_REGISTER, NFT_REG_1);
}

/// Makes an ACK of a SYN.
fn replace_syn(list: &mut Bytes) {
    const TRANSPORT: u32 = NFT_PAYLOAD_TRANSPORT_HEADER;
    const URGENT_POINTER_OFFSET: u32 = 18;
    rules::load_payload(list, KEY_REGISTER, TRANSPORT, rules::FLAGS_OFFSET, 1);
    rules::change_bits(list, KEY_REGISTER, &[0xff], &[SYN | ACK]);
    rules::store(list, KEY_REGISTER, TRANSPORT, rules::FLAGS_OFFSET, 1);
    // The kernel can only update the checksum for pairs of bytes, and new kernels refuse to write the byte before the flags. So the urgent
    // pointer, which is zero and unused, makes up for the difference (RFC 1071).
    rules::load_value_into(list, KEY_REGISTER, &(!u16::from(ACK - SYN)).to_be_bytes());
    rules::store(list, KEY_REGISTER, TRANSPORT, URGENT_POINTER_OFFSET, 2);
}

/// Sends the packet to the loaded address, by the interface at which it has arrived.
fn forward(list: &mut Bytes, family: Family, ifindex: u32) {
    const DEVICE_REGISTER: u32 = KEY_REGISTER;
    const NFPROTO_IPV4: u32 = 2;
    const NFPROTO_IPV6: u32 = 10;
    rules::load_value_into(list, DEVICE_REGISTER, &ifindex.to_ne_bytes());
    rules::expression(list, "fwd", |fwd| {
        fwd.number(NFTA_FWD_SREG_DEV, DEVICE_REGISTER)
            .number(NFTA_FWD_SREG_ADDR, NFT_REG_1)
            .number(NFTA_FWD_NFPROTO, if family == Family::V4 { NFPROTO_IPV4 } else { NFPROTO_IPV6 });
    });
}
