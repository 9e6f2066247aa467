//! The expressions of which all nftables rules of the daemon are made.
//!
//! A rule is a list of expressions. The functions whose names begin with `require` end the rule for packets that do not
//! match.
//!
//! People save `nft list ruleset` as their firewall, so nft must be able to print each rule and to read it again. It
//! cannot if a set's key is a constant, or is a field that nft has no name for. It also moves a lookup in a map to the
//! place where its result is used, so that lookup must not be the condition for an earlier change of the packet.

use super::saved::TIMER_KEY;
use super::table::Family;
use super::wire::{Batch, Bytes, NLM_F_APPEND, NLM_F_CREATE, TableFamily, address_bytes};
use crate::io::sys::netlink::LOOPBACK;
pub(crate) use crate::io::sys::segment::{ACK, RST, SYN, TCP};
use haclusterd_proto::MacAddr;
use std::net::IpAddr;
use std::time::Duration;

// The kernel's names and numbers, from linux/netfilter/nf_tables.h.
pub(crate) const NFT_MSG_NEWRULE: u8 = 6;
const NFTA_RULE_TABLE: u16 = 1;
pub(crate) const NFTA_RULE_CHAIN: u16 = 2;
const NFTA_RULE_EXPRESSIONS: u16 = 4;
pub(crate) const NFTA_LIST_ELEM: u16 = 1;
const NFTA_EXPR_NAME: u16 = 1;
const NFTA_EXPR_DATA: u16 = 2;
pub(crate) const NFTA_DATA_VALUE: u16 = 1;
const NFTA_DATA_VERDICT: u16 = 2;
const NFTA_VERDICT_CODE: u16 = 1;
const NFTA_VERDICT_CHAIN: u16 = 2;

const NFTA_META_DREG: u16 = 1;
const NFTA_META_KEY: u16 = 2;
const NFTA_META_SREG: u16 = 3;
const NFT_META_PROTOCOL: u32 = 1;
const NFT_META_MARK: u32 = 3;
pub(crate) const NFT_META_IIF: u32 = 4;
pub(crate) const NFT_META_OIF: u32 = 5;
pub(crate) const NFT_META_IIFNAME: u32 = 6;
pub(crate) const NFT_META_OIFNAME: u32 = 7;
pub(crate) const NFT_META_SKUID: u32 = 10;
pub(crate) const NFT_META_L4PROTO: u32 = 16;
pub(crate) const NFT_META_IIFKIND: u32 = 26;
pub(crate) const NFT_META_OIFKIND: u32 = 27;

const NFTA_DUP_SREG_ADDR: u16 = 1;
const NFTA_DUP_SREG_DEV: u16 = 2;

const NFTA_FWD_SREG_DEV: u16 = 1;
const NFTA_FWD_SREG_ADDR: u16 = 2;
const NFTA_FWD_NFPROTO: u16 = 3;

const NFTA_FIB_DREG: u16 = 1;
const NFTA_FIB_RESULT: u16 = 2;
const NFTA_FIB_FLAGS: u16 = 3;
const NFT_FIB_RESULT_ADDRTYPE: u32 = 3;
const NFTA_FIB_F_SADDR: u32 = 1;
const NFTA_FIB_F_DADDR: u32 = 2;
const NFTA_FIB_F_IIF: u32 = 8;
const NFTA_FIB_F_OIF: u32 = 16;
/// From linux/rtnetlink.h.
const RTN_LOCAL: u32 = 2;

const NFTA_BITWISE_SREG: u16 = 1;
const NFTA_BITWISE_DREG: u16 = 2;
const NFTA_BITWISE_LEN: u16 = 3;
const NFTA_BITWISE_MASK: u16 = 4;
const NFTA_BITWISE_XOR: u16 = 5;

const NFTA_PAYLOAD_DREG: u16 = 1;
const NFTA_PAYLOAD_BASE: u16 = 2;
const NFTA_PAYLOAD_OFFSET: u16 = 3;
const NFTA_PAYLOAD_LEN: u16 = 4;
const NFTA_PAYLOAD_SREG: u16 = 5;
const NFTA_PAYLOAD_CSUM_TYPE: u16 = 6;
const NFTA_PAYLOAD_CSUM_OFFSET: u16 = 7;
const NFT_PAYLOAD_CSUM_INET: u32 = 1;
pub(crate) const NFT_PAYLOAD_LL_HEADER: u32 = 0;
pub(crate) const NFT_PAYLOAD_NETWORK_HEADER: u32 = 1;
pub(crate) const NFT_PAYLOAD_TRANSPORT_HEADER: u32 = 2;

const NFTA_CMP_SREG: u16 = 1;
const NFTA_CMP_OP: u16 = 2;
const NFTA_CMP_DATA: u16 = 3;
const NFT_CMP_EQ: u32 = 0;
const NFT_CMP_NEQ: u32 = 1;

const NFTA_DYNSET_SET_NAME: u16 = 1;
const NFTA_DYNSET_OP: u16 = 3;
const NFTA_DYNSET_SREG_KEY: u16 = 4;
const NFTA_DYNSET_TIMEOUT: u16 = 6;
const NFT_DYNSET_OP_ADD: u32 = 0;
const NFT_DYNSET_OP_UPDATE: u32 = 1;

const NFTA_IMMEDIATE_DREG: u16 = 1;
const NFTA_IMMEDIATE_DATA: u16 = 2;

const NFTA_LOOKUP_SET: u16 = 1;
const NFTA_LOOKUP_SREG: u16 = 2;
const NFTA_LOOKUP_DREG: u16 = 3;

const NF_DROP: i32 = 0;
const NF_ACCEPT: i32 = 1;
const NFT_JUMP: i32 = -3;
const NFT_GOTO: i32 = -4;
const NFT_RETURN: i32 = -5;

const NFT_REG_VERDICT: u32 = 0;
/// The register that all expressions use unless they name another one. It has the value that was loaded last.
pub(crate) const NFT_REG_1: u32 = 1;
const NFT_REG_2: u32 = 2;
/// The first of the registers with 4 bytes each. [`NFT_REG_1`] has the same place as the first four.
const NFT_REG32_00: u32 = 8;

pub(crate) const ARP: u16 = 0x0806;
pub(crate) const IPV4: u16 = 0x0800;
pub(crate) const IPV6: u16 = 0x86dd;
/// Protocol numbers.
pub(crate) const ICMP: u8 = 1;
pub(crate) const UDP: u8 = 17;
pub(crate) const ICMPV6: u8 = 58;
/// Where the TCP header has its flags, in bytes from its start.
pub(crate) const FLAGS_OFFSET: u32 = 13;

/// Where an IP packet has one of its addresses, in bytes from the start of the network header.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct AddressOffset {
    ipv4: u32,
    ipv6: u32,
}

pub(crate) const SOURCE: AddressOffset = AddressOffset { ipv4: 12, ipv6: 8 };
pub(crate) const DESTINATION: AddressOffset = AddressOffset { ipv4: 16, ipv6: 24 };

impl AddressOffset {
    /// Loads the address of a packet of this family.
    pub(crate) fn load(self, list: &mut Bytes, family: Family) {
        load(list, self.of(family), family.length());
    }

    /// Loads the address behind this many bytes that are loaded already.
    pub(crate) fn load_behind(self, list: &mut Bytes, family: Family, loaded: u32) {
        let register = NFT_REG32_00 + loaded / 4;
        load_payload(list, register, NFT_PAYLOAD_NETWORK_HEADER, self.of(family), family.length());
    }

    /// Loads the address, followed by its port. Ends the rule for packets of another protocol.
    pub(crate) fn load_with_port(self, list: &mut Bytes, family: Family, protocol: u8) {
        require_protocol(list, protocol);
        self.load(list, family);
        let register = NFT_REG32_00 + family.length() / 4;
        load_payload(list, register, NFT_PAYLOAD_TRANSPORT_HEADER, self.port_offset(), 2);
    }

    /// Where the port of this side is, in bytes from the start of the transport header.
    pub(crate) fn port_offset(self) -> u32 {
        if self == SOURCE { 0 } else { 2 }
    }

    fn of(self, family: Family) -> u32 {
        if family == Family::V4 { self.ipv4 } else { self.ipv6 }
    }
}

/// Adds a rule to the end of a chain.
pub(crate) fn add_rule(batch: &mut Batch, table: &str, chain: &str, expressions: impl FnOnce(&mut Bytes)) {
    batch.add(NFT_MSG_NEWRULE, NLM_F_CREATE | NLM_F_APPEND, "add a rule", |rule| {
        rule.text(NFTA_RULE_TABLE, table)
            .text(NFTA_RULE_CHAIN, chain)
            .nest(NFTA_RULE_EXPRESSIONS, expressions);
    });
}

pub(crate) fn expression(list: &mut Bytes, name: &str, fill: impl FnOnce(&mut Bytes)) {
    list.nest(NFTA_LIST_ELEM, |expression| {
        expression.text(NFTA_EXPR_NAME, name).nest(NFTA_EXPR_DATA, fill);
    });
}

/// Adds an attribute with a value, such as an address.
pub(crate) fn add_value(to: &mut Bytes, kind: u16, value: &[u8]) {
    to.nest(kind, |data| {
        data.bytes(NFTA_DATA_VALUE, value);
    });
}

pub(crate) fn require_family(list: &mut Bytes, family: Family) {
    require_ethertype(list, if family == Family::V4 { IPV4 } else { IPV6 });
}

pub(crate) fn require_ethertype(list: &mut Bytes, ethertype: u16) {
    load_meta(list, NFT_META_PROTOCOL);
    require_equal(list, &ethertype.to_be_bytes());
}

/// Matches if the name or kind of an interface is this text. nft can load such a rule while the interface is missing,
/// but not a rule with its index.
pub(crate) fn require_text(list: &mut Bytes, key: u32, text: &str) {
    load_meta(list, key);
    require_equal(list, &padded(text));
}

/// The opposite of [`require_text`]. It also matches packets without such an interface.
pub(crate) fn require_other_text(list: &mut Bytes, key: u32, text: &str) {
    load_meta(list, key);
    require_different(list, &padded(text));
}

fn padded(text: &str) -> Vec<u8> {
    let mut padded = text.as_bytes().to_vec();
    padded.resize(libc::IFNAMSIZ, 0);
    padded
}

/// Matches packets on `lo`. `interface`: [`NFT_META_IIF`] or [`NFT_META_OIF`].
pub(crate) fn require_loopback(list: &mut Bytes, interface: u32) {
    load_meta(list, interface);
    require_equal(list, &LOOPBACK.to_ne_bytes());
}

/// Matches packets that have an Ethernet header.
pub(crate) fn require_link_header(list: &mut Bytes) {
    const ETHERTYPE_OFFSET: u32 = 12;
    load_payload(list, NFT_REG_1, NFT_PAYLOAD_LL_HEADER, ETHERTYPE_OFFSET, 1);
    require_different(list, &[0]);
}

pub(crate) fn load_meta(list: &mut Bytes, key: u32) {
    load_meta_into(list, NFT_REG_1, key);
}

fn load_meta_into(list: &mut Bytes, register: u32, key: u32) {
    expression(list, "meta", |meta| {
        meta.number(NFTA_META_KEY, key).number(NFTA_META_DREG, register);
    });
}

/// Loads the packet's source address, followed by the name of the interface by which it leaves.
pub(crate) fn load_source_and_exit(list: &mut Bytes, family: Family) {
    SOURCE.load(list, family);
    load_meta_into(list, NFT_REG32_00 + family.length() / 4, NFT_META_OIFNAME);
}

pub(crate) fn require_protocol(list: &mut Bytes, protocol: u8) {
    load_meta(list, NFT_META_L4PROTO);
    require_equal(list, &[protocol]);
}

/// Matches packets whose source or destination address belongs to this host.
pub(crate) fn require_local(list: &mut Bytes, address: AddressOffset) {
    require_local_route(list, if address == SOURCE { NFTA_FIB_F_SADDR } else { NFTA_FIB_F_DADDR });
}

/// Matches packets whose destination belongs to the interface at which they arrive, or whose source belongs to the one by
/// which they leave. Before Linux 6.15, only this finds an address in a VRF.
pub(crate) fn require_local_on_interface(list: &mut Bytes, address: AddressOffset) {
    let (outgoing, incoming) = (NFTA_FIB_F_SADDR | NFTA_FIB_F_OIF, NFTA_FIB_F_DADDR | NFTA_FIB_F_IIF);
    require_local_route(list, if address == SOURCE { outgoing } else { incoming });
}

/// Matches packets whose destination does not belong to this host.
pub(crate) fn require_remote_destination(list: &mut Bytes) {
    load_route_type(list, NFTA_FIB_F_DADDR);
    require_different(list, &RTN_LOCAL.to_ne_bytes());
}

fn require_local_route(list: &mut Bytes, flags: u32) {
    load_route_type(list, flags);
    require_equal(list, &RTN_LOCAL.to_ne_bytes());
}

fn load_route_type(list: &mut Bytes, flags: u32) {
    expression(list, "fib", |fib| {
        fib.number(NFTA_FIB_DREG, NFT_REG_1)
            .number(NFTA_FIB_RESULT, NFT_FIB_RESULT_ADDRTYPE)
            .number(NFTA_FIB_FLAGS, flags);
    });
}

/// Matches TCP packets in which, of the flags `among`, exactly those in `set` are set.
pub(crate) fn require_flags(list: &mut Bytes, among: u8, set: u8) {
    load_flags(list, among);
    require_equal(list, &[set]);
}

/// Loads these flags of a TCP packet. Ends the rule for other packets.
fn load_flags(list: &mut Bytes, among: u8) {
    require_protocol(list, TCP);
    load_payload(list, NFT_REG_1, NFT_PAYLOAD_TRANSPORT_HEADER, FLAGS_OFFSET, 1);
    change_bits(list, NFT_REG_1, &[among], &[0]);
}

/// Clears all bits of the value in the register except those in `kept`, and then changes those in `flipped`.
pub(crate) fn change_bits(list: &mut Bytes, register: u32, kept: &[u8], flipped: &[u8]) {
    let length = u32::try_from(kept.len()).unwrap_or(u32::MAX);
    expression(list, "bitwise", |bitwise| {
        bitwise
            .number(NFTA_BITWISE_SREG, register)
            .number(NFTA_BITWISE_DREG, register)
            .number(NFTA_BITWISE_LEN, length);
        add_value(bitwise, NFTA_BITWISE_MASK, kept);
        add_value(bitwise, NFTA_BITWISE_XOR, flipped);
    });
}

/// Matches IP packets with this source or destination address.
pub(crate) fn require_address(list: &mut Bytes, addr: IpAddr, offset: AddressOffset) {
    let family = Family::of(addr);
    require_family(list, family);
    offset.load(list, family);
    require_equal(list, &address_bytes(addr));
}

/// Loads bytes of the packet. `offset` counts from the start of the network header.
pub(crate) fn load(list: &mut Bytes, offset: u32, length: u32) {
    load_payload(list, NFT_REG_1, NFT_PAYLOAD_NETWORK_HEADER, offset, length);
}

/// Loads bytes of the packet into a register. `offset` counts from the start of the header `base`.
pub(crate) fn load_payload(list: &mut Bytes, register: u32, base: u32, offset: u32, length: u32) {
    copy_payload(list, NFTA_PAYLOAD_DREG, register, base, offset, length);
}

/// `role`: the attribute that says whether the register is the destination or the source.
fn copy_payload(list: &mut Bytes, role: u16, register: u32, base: u32, offset: u32, length: u32) {
    expression(list, "payload", |payload| {
        payload.number(role, register).number(NFTA_PAYLOAD_BASE, base);
        payload.number(NFTA_PAYLOAD_OFFSET, offset).number(NFTA_PAYLOAD_LEN, length);
    });
}

/// Matches if the loaded value is this one.
pub(crate) fn require_equal(list: &mut Bytes, value: &[u8]) {
    compare(list, NFT_CMP_EQ, value);
}

/// Matches if the loaded value is not this one.
pub(crate) fn require_different(list: &mut Bytes, value: &[u8]) {
    compare(list, NFT_CMP_NEQ, value);
}

fn compare(list: &mut Bytes, operation: u32, value: &[u8]) {
    expression(list, "cmp", |cmp| {
        cmp.number(NFTA_CMP_SREG, NFT_REG_1).number(NFTA_CMP_OP, operation);
        add_value(cmp, NFTA_CMP_DATA, value);
    });
}

/// Loads the key of a [timer](super::table::SetKind::Timer).
fn load_timer_key(list: &mut Bytes) {
    load_meta(list, NFT_META_MARK);
    change_bits(list, NFT_REG_1, &[0; 4], &TIMER_KEY);
}

/// Matches while the timer runs.
pub(crate) fn require_running(list: &mut Bytes, timer: &str) {
    load_timer_key(list);
    require_in_set(list, timer);
}

/// Lets the timer end after `timeout`. `longest`: see [`set_timer`](super::elements::set_timer).
pub(crate) fn restart_timer(list: &mut Bytes, timer: &str, timeout: Duration, longest: Duration) {
    for (operation, timeout) in [(NFT_DYNSET_OP_ADD, longest), (NFT_DYNSET_OP_UPDATE, timeout)] {
        load_timer_key(list);
        change_set(list, timer, operation, Some(timeout));
    }
}

/// Adds the loaded value to a set of the kind [`FilledByRules`](super::table::SetKind::FilledByRules). Ends the rule if that is full.
pub(crate) fn add_to_set(list: &mut Bytes, set: &str) {
    change_set(list, set, NFT_DYNSET_OP_ADD, None);
}

/// Keeps the loaded value in a set of the kind [`UpdatedByRules`](super::table::SetKind::UpdatedByRules) for this time. Ends the rule if
/// the value is new and the set is full.
pub(crate) fn update_set(list: &mut Bytes, set: &str, timeout: Duration) {
    change_set(list, set, NFT_DYNSET_OP_UPDATE, Some(timeout));
}

fn change_set(list: &mut Bytes, set: &str, operation: u32, timeout: Option<Duration>) {
    expression(list, "dynset", |dynset| {
        dynset
            .text(NFTA_DYNSET_SET_NAME, set)
            .number(NFTA_DYNSET_OP, operation)
            .number(NFTA_DYNSET_SREG_KEY, NFT_REG_1);
        if let Some(timeout) = timeout {
            dynset.long(NFTA_DYNSET_TIMEOUT, u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX));
        }
    });
}

/// Gives the packet a TTL of 2, so that it arrives at a neighbor with 1. That distinguishes it from clients' packets.
pub(crate) fn limit_to_one_hop(list: &mut Bytes, family: Family) {
    const CHECKSUM_OFFSET: u32 = 10;
    if family == Family::V6 {
        load_value(list, &[2]);
        return store(list, NFT_REG_1, NFT_PAYLOAD_NETWORK_HEADER, family.ttl_offset(), 1);
    }
    // The kernel only updates a checksum for pairs of bytes.
    load(list, family.ttl_offset(), 2);
    change_bits(list, NFT_REG_1, &[0, 0xff], &[2, 0]);
    expression(list, "payload", |payload| {
        payload.number(NFTA_PAYLOAD_SREG, NFT_REG_1).number(NFTA_PAYLOAD_BASE, NFT_PAYLOAD_NETWORK_HEADER);
        payload.number(NFTA_PAYLOAD_OFFSET, family.ttl_offset()).number(NFTA_PAYLOAD_LEN, 2);
        payload.number(NFTA_PAYLOAD_CSUM_TYPE, NFT_PAYLOAD_CSUM_INET);
        payload.number(NFTA_PAYLOAD_CSUM_OFFSET, CHECKSUM_OFFSET);
    });
}

/// Ends the rule for packets that may take no further hop.
pub(crate) fn require_further_hop(list: &mut Bytes, family: Family) {
    load(list, family.ttl_offset(), 1);
    require_different(list, &[1]);
}

/// Loads the index of the interface at which the packet has arrived into [`NFT_REG_2`].
fn load_arrival_interface(list: &mut Bytes) {
    load_meta_into(list, NFT_REG_2, NFT_META_IIF);
}

/// Sends the packet to the loaded address, by the interface at which it has arrived. That lowers its TTL.
pub(crate) fn forward(list: &mut Bytes, family: Family) {
    load_arrival_interface(list);
    expression(list, "fwd", |fwd| {
        fwd.number(NFTA_FWD_SREG_DEV, NFT_REG_2)
            .number(NFTA_FWD_SREG_ADDR, NFT_REG_1)
            .number(NFTA_FWD_NFPROTO, TableFamily::from(family) as u32);
    });
}

/// Sends a copy of the packet to the loaded address. That lowers the copy's TTL.
pub(crate) fn copy(list: &mut Bytes) {
    expression(list, "dup", |dup| {
        dup.number(NFTA_DUP_SREG_ADDR, NFT_REG_1);
    });
}

/// Like [`copy`], by the interface at which the packet has arrived.
pub(crate) fn copy_by_same_interface(list: &mut Bytes) {
    load_arrival_interface(list);
    expression(list, "dup", |dup| {
        dup.number(NFTA_DUP_SREG_ADDR, NFT_REG_1).number(NFTA_DUP_SREG_DEV, NFT_REG_2);
    });
}

pub(crate) fn load_value(list: &mut Bytes, value: &[u8]) {
    load_value_into(list, NFT_REG_1, value);
}

pub(crate) fn load_value_into(list: &mut Bytes, register: u32, value: &[u8]) {
    expression(list, "immediate", |immediate| {
        immediate.number(NFTA_IMMEDIATE_DREG, register);
        add_value(immediate, NFTA_IMMEDIATE_DATA, value);
    });
}

/// Replaces the packet's firewall mark.
pub(crate) fn set_mark(list: &mut Bytes, mark: u32) {
    load_value(list, &mark.to_ne_bytes());
    expression(list, "meta", |meta| {
        meta.number(NFTA_META_KEY, NFT_META_MARK).number(NFTA_META_SREG, NFT_REG_1);
    });
}

/// Replaces the packet's source MAC address.
pub(crate) fn set_source_mac(list: &mut Bytes, mac: MacAddr) {
    const SOURCE_MAC_OFFSET: u32 = 6;
    load_value(list, &mac.0);
    store(list, NFT_REG_1, NFT_PAYLOAD_LL_HEADER, SOURCE_MAC_OFFSET, 6);
}

/// Writes the value in the register into the packet.
pub(crate) fn store(list: &mut Bytes, register: u32, base: u32, offset: u32, length: u32) {
    copy_payload(list, NFTA_PAYLOAD_SREG, register, base, offset, length);
}

/// Looks up the value that begins in the register `from` in a map, and loads the result into the register `to`. Ends the
/// rule if the map does not have the value.
pub(crate) fn look_up(list: &mut Bytes, map: &str, from: u32, to: u32) {
    expression(list, "lookup", |lookup| {
        lookup.number(NFTA_LOOKUP_SREG, from).text(NFTA_LOOKUP_SET, map).number(NFTA_LOOKUP_DREG, to);
    });
}

/// Matches if the set lacks the loaded value.
pub(crate) fn require_not_in_set(list: &mut Bytes, set: &str) {
    const NFTA_LOOKUP_FLAGS: u16 = 5;
    const NFT_LOOKUP_F_INV: u32 = 1;
    expression(list, "lookup", |lookup| {
        lookup
            .number(NFTA_LOOKUP_SREG, NFT_REG_1)
            .text(NFTA_LOOKUP_SET, set)
            .number(NFTA_LOOKUP_FLAGS, NFT_LOOKUP_F_INV);
    });
}

/// Matches if the set has the loaded value.
pub(crate) fn require_in_set(list: &mut Bytes, set: &str) {
    require_key_in_set(list, set, NFT_REG_1);
}

/// Matches if the set has the value that begins in this register.
pub(crate) fn require_key_in_set(list: &mut Bytes, set: &str, register: u32) {
    expression(list, "lookup", |lookup| {
        lookup.number(NFTA_LOOKUP_SREG, register).text(NFTA_LOOKUP_SET, set);
    });
}

pub(crate) fn drop_packet(list: &mut Bytes) {
    set_verdict(list, NF_DROP, None);
}

/// Lets the packet go on to other programs' chains.
pub(crate) fn pass_packet(list: &mut Bytes) {
    set_verdict(list, NF_ACCEPT, None);
}

pub(crate) fn jump(list: &mut Bytes, chain: &str) {
    set_verdict(list, NFT_JUMP, Some(chain));
}

/// Continues after the last [`jump`].
pub(crate) fn leave_chain(list: &mut Bytes) {
    set_verdict(list, NFT_RETURN, None);
}

/// Like [`jump`], but the packet does not return.
pub(crate) fn go_to(list: &mut Bytes, chain: &str) {
    set_verdict(list, NFT_GOTO, Some(chain));
}

/// Ends the rule with a verdict. `chain`: where [`NFT_JUMP`] or [`NFT_GOTO`] leads.
fn set_verdict(list: &mut Bytes, code: i32, chain: Option<&str>) {
    expression(list, "immediate", |immediate| {
        immediate.number(NFTA_IMMEDIATE_DREG, NFT_REG_VERDICT).nest(NFTA_IMMEDIATE_DATA, |data| {
            data.nest(NFTA_DATA_VERDICT, |verdict| {
                verdict.number(NFTA_VERDICT_CODE, code.cast_unsigned());
                if let Some(chain) = chain {
                    verdict.text(NFTA_VERDICT_CHAIN, chain);
                }
            });
        });
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What nft 1.0.6 sends for `ip daddr @guard4 jump to4`, except that nft adds the ID of the set.
    #[cfg(target_endian = "little")]
    #[test]
    fn fence_rule_has_the_bytes_that_nft_sends() {
        let expected = "24000180 09000100 6d65746100000000 14000280 08000200 00000001 08000100 00000001
                      2c000180 08000100 636d7000 20000280 08000100 00000001 08000200 00000000 0c000380 06000100 08000000
                      34000180 0c000100 7061796c6f616400
                      24000280 08000100 00000001 08000200 00000001 08000300 00000010 08000400 00000004
                      28000180 0b000100 6c6f6f6b75700000 18000280 08000200 00000001 0b000100 6775617264340000
                      38000180 0e000100 696d6d656469617465000000
                      24000280 08000100 00000000 18000280 14000280 08000100 fffffffd 08000200 746f3400";
        let mut list = Bytes::default();
        require_family(&mut list, Family::V4);
        DESTINATION.load(&mut list, Family::V4);
        require_in_set(&mut list, "guard4");
        jump(&mut list, "to4");
        let expected: String = expected.split_whitespace().collect();
        assert_eq!(data_encoding::HEXLOWER.encode(list.as_ref()), expected);
    }
}
