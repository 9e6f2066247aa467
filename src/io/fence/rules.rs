//! The rules of the nftables chains: which packets they match, and what happens to these packets.
//!
//! A rule is a list of expressions. The functions whose names begin with `require` end the rule for packets that do not
//! match.

use super::packet_log;
use super::renewal::{self, Renewal};
use super::table::{ALIVE, Family, Features, NAME, Set};
use super::wire::{Batch, Bytes, NLM_F_APPEND, NLM_F_CREATE, address_bytes};
pub use crate::io::sys::segment::{ACK, FIN, RST, SYN, TCP};
use crate::io::sys::sockets::Ports;
use haclusterd_proto::MacAddr;
use std::net::IpAddr;
use std::time::Duration;

// The kernel's names and numbers, from linux/netfilter/nf_tables.h.
const NFT_MSG_NEWRULE: u8 = 6;
const NFTA_RULE_TABLE: u16 = 1;
pub const NFTA_RULE_CHAIN: u16 = 2;
const NFTA_RULE_EXPRESSIONS: u16 = 4;
pub const NFTA_LIST_ELEM: u16 = 1;
const NFTA_EXPR_NAME: u16 = 1;
const NFTA_EXPR_DATA: u16 = 2;
pub const NFTA_DATA_VALUE: u16 = 1;
const NFTA_DATA_VERDICT: u16 = 2;
const NFTA_VERDICT_CODE: u16 = 1;
const NFTA_VERDICT_CHAIN: u16 = 2;

const NFTA_META_DREG: u16 = 1;
const NFTA_META_KEY: u16 = 2;
const NFT_META_PROTOCOL: u32 = 1;
pub const NFT_META_L4PROTO: u32 = 16;

const NFTA_FIB_DREG: u16 = 1;
const NFTA_FIB_RESULT: u16 = 2;
const NFTA_FIB_FLAGS: u16 = 3;
const NFT_FIB_RESULT_ADDRTYPE: u32 = 3;
const NFTA_FIB_F_SADDR: u32 = 1;
const NFTA_FIB_F_DADDR: u32 = 2;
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
const NFT_PAYLOAD_LL_HEADER: u32 = 0;
pub const NFT_PAYLOAD_NETWORK_HEADER: u32 = 1;
pub const NFT_PAYLOAD_TRANSPORT_HEADER: u32 = 2;

const NFTA_CMP_SREG: u16 = 1;
const NFTA_CMP_OP: u16 = 2;
const NFTA_CMP_DATA: u16 = 3;
const NFT_CMP_EQ: u32 = 0;
const NFT_CMP_NEQ: u32 = 1;

const NFTA_DYNSET_SET_NAME: u16 = 1;
const NFTA_DYNSET_OP: u16 = 3;
const NFTA_DYNSET_SREG_KEY: u16 = 4;
const NFTA_DYNSET_TIMEOUT: u16 = 6;
const NFT_DYNSET_OP_UPDATE: u32 = 1;

const NFTA_IMMEDIATE_DREG: u16 = 1;
const NFTA_IMMEDIATE_DATA: u16 = 2;

const NFTA_LOOKUP_SET: u16 = 1;
const NFTA_LOOKUP_SREG: u16 = 2;
const NFTA_LOOKUP_DREG: u16 = 3;
const NFTA_LOOKUP_FLAGS: u16 = 5;
const NFT_LOOKUP_F_INV: u32 = 1;

const NFTA_LIMIT_RATE: u16 = 1;
const NFTA_LIMIT_UNIT: u16 = 2;
const NFTA_LIMIT_BURST: u16 = 3;
const NFTA_LOG_GROUP: u16 = 1;

const NF_DROP: i32 = 0;
const NFT_JUMP: i32 = -3;
const NFT_RETURN: i32 = -5;

const NFT_REG_VERDICT: u32 = 0;
/// The register that all expressions use unless they name another one. It has the value that was loaded last.
pub const NFT_REG_1: u32 = 1;

const ARP: u16 = 0x0806;
const IPV4: u16 = 0x0800;
const IPV6: u16 = 0x86dd;
/// Protocol numbers.
pub const ICMP: u8 = 1;
pub const ICMPV6: u8 = 58;
/// Where the TCP header has its flags, in bytes from its start.
pub const FLAGS_OFFSET: u32 = 13;
/// The element of [`ALIVE`] whose timeout ends the time for finishing connections. No packet has this ethertype.
pub const FINISH_KEY: u16 = renewal::ETHERTYPE;
/// The ethertypes of packets that can contain a fenced address.
pub const ETHERTYPES: [u16; 3] = [ARP, IPV4, IPV6];

/// Where an IP packet has one of its addresses, in bytes from the start of the network header.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct AddressOffset {
    ipv4: u32,
    ipv6: u32,
}

pub const SOURCE: AddressOffset = AddressOffset { ipv4: 12, ipv6: 8 };
pub const DESTINATION: AddressOffset = AddressOffset { ipv4: 16, ipv6: 24 };

/// A kind of packet, and where it contains an address that may be fenced. Offsets are in bytes from the start of the
/// network header.
pub struct AddressField {
    /// The chain that decides about packets whose address has no entry of its own.
    pub decision_chain: &'static str,
    ethertype: u16,
    /// Bytes that a packet of this kind has: offset and value.
    bytes: &'static [(u32, u8)],
    address_offset: u32,
    family: Family,
    /// `None`: the kernel cannot check whether the address belongs to this host.
    checked_as: Option<AddressOffset>,
}

/// Incoming packets.
pub const INGRESS: &[AddressField] =
    &[AddressField::ip("to4", Family::V4, DESTINATION), AddressField::ip("to6", Family::V6, DESTINATION)];

/// Outgoing packets.
pub const EGRESS: &[AddressField] = &[
    AddressField {
        decision_chain: "arp",
        ethertype: ARP,
        bytes: &[],
        address_offset: 14,
        family: Family::V4,
        checked_as: None,
    },
    AddressField::ip("from4", Family::V4, SOURCE),
    AddressField::ip("from6", Family::V6, SOURCE),
    AddressField {
        decision_chain: "na",
        ethertype: IPV6,
        bytes: NEIGHBOR_ADVERTISEMENT,
        address_offset: 48,
        family: Family::V6,
        checked_as: None,
    },
];

/// Where an ARP packet has its operation, in bytes from the start of the network header.
const ARP_OPERATION_OFFSET: u32 = 6;
const ARP_REQUEST: u16 = 1;

/// ICMPv6 of type 136. The address that counts is the target. The source is the same address if the kernel or this
/// daemon sends the advertisement, but not if a proxy does.
const NEIGHBOR_ADVERTISEMENT: &[(u32, u8)] = &[(6, ICMPV6), (40, 136)];

impl AddressField {
    /// The source or destination address of all IP packets of a family.
    const fn ip(decision_chain: &'static str, family: Family, side: AddressOffset) -> AddressField {
        let (ethertype, address_offset) = match family {
            Family::V4 => (IPV4, side.ipv4),
            Family::V6 => (IPV6, side.ipv6),
        };
        AddressField { decision_chain, ethertype, bytes: &[], address_offset, family, checked_as: Some(side) }
    }

    /// Adds a rule that sends packets of a guarded address without an entry of its own to the decision chain.
    pub fn add_fence_rule(&self, batch: &mut Batch, chain: &str) {
        add_rule(batch, NAME, chain, |list| self.fence_expressions(list));
    }

    /// Adds rules that log and drop new connections to an address that takes none.
    pub fn add_quiet_rules(&self, batch: &mut Batch, chain: &str, features: Features) {
        let actions: [fn(&mut Bytes); 2] = [log_packet, drop_packet];
        for action in actions.into_iter().skip(usize::from(!features.log)) {
            add_rule(batch, NAME, chain, |list| {
                require_flags(list, SYN | ACK, SYN);
                self.load_address(list);
                require_in_set(list, Set::Quiet.name(self.family));
                action(list);
            });
        }
    }

    /// Adds a rule that logs the packets with which this host accepts or ends a connection, and the resets of clients.
    /// A client that has sent FIN may still wait for an answer.
    pub fn add_log_rule(&self, batch: &mut Batch, chain: &str) {
        let Some(side) = self.checked_as else { return };
        add_rule(batch, NAME, chain, |list| {
            load_flags(list, if side == SOURCE { SYN | FIN | RST } else { RST });
            require_different(list, &[0]);
            self.load_address(list);
            require_in_set(list, Set::Guard.name(self.family));
            log_packet(list);
        });
    }

    /// Adds a rule that drops resets of connections that this host does not know, while another host may finish them.
    /// These resets are the only ones without the flag ACK.
    pub fn add_await_rule(&self, batch: &mut Batch, chain: &str) {
        if self.checked_as.is_some() {
            add_rule(batch, NAME, chain, |list| {
                self.load_address(list);
                require_in_set(list, Set::Await.name(self.family));
                require_flags(list, RST | ACK, RST);
                set_verdict(list, NF_DROP, None);
            });
        }
    }

    /// Adds the rules of the decision chain. Addresses with the common end pass until then, all others are dropped.
    /// With [`Features::match_local`], packets that the host only forwards also pass, for example for containers or
    /// routed clients.
    pub fn fill_decision_chain(&self, batch: &mut Batch, features: Features, balanced: &Ports) {
        add_rule(batch, NAME, self.decision_chain, |list| {
            load_ethertype(list);
            require_in_set(list, ALIVE);
            load(list, self.address_offset, self.family.length());
            require_in_set(list, Set::Kept.name(self.family));
            set_verdict(list, NFT_RETURN, None);
        });
        self.add_finish_rules(batch);
        self.add_real_server_rules(batch, balanced);
        if features.log && self.checked_as == Some(DESTINATION) {
            add_rule(batch, NAME, self.decision_chain, |list| {
                require_flags(list, SYN | ACK, SYN);
                log_packet(list);
            });
        }
        if self.checked_as == Some(DESTINATION) {
            // A copy from the new owner, for which this host has no use.
            add_rule(batch, NAME, self.decision_chain, |list| {
                load(list, self.family.ttl_offset(), 1);
                require_equal(list, &[1]);
                require_flags(list, SYN, 0);
                drop_packet(list);
            });
        }
        add_rule(batch, NAME, self.decision_chain, |list| {
            if let Some(address) = self.checked_as.filter(|_| features.match_local) {
                require_local(list, address);
            }
            set_verdict(list, NF_DROP, None);
        });
    }

    /// Lets the packets of connections pass that this host only finishes. It takes no new connections, does not answer
    /// for the address, and does not reset connections that it does not know, because the owner may have them.
    fn add_finish_rules(&self, batch: &mut Batch) {
        let finish = |list: &mut Bytes| {
            load_value(list, &FINISH_KEY.to_be_bytes());
            require_in_set(list, ALIVE);
            load(list, self.address_offset, self.family.length());
            require_in_set(list, Set::Finish.name(self.family));
        };
        match self.checked_as {
            Some(DESTINATION) => {
                add_rule(batch, NAME, self.decision_chain, |list| {
                    finish(list);
                    require_flags(list, SYN, 0);
                    set_verdict(list, NFT_RETURN, None);
                });
                // For example "packet too big", without which a connection can hang.
                add_rule(batch, NAME, self.decision_chain, |list| {
                    finish(list);
                    load_meta(list, NFT_META_L4PROTO);
                    require_equal(list, &[if self.family == Family::V4 { ICMP } else { ICMPV6 }]);
                    set_verdict(list, NFT_RETURN, None);
                });
            }
            // All packets of a connection have ACK, and so does a reset by this host's programs.
            Some(_) => add_rule(batch, NAME, self.decision_chain, |list| {
                finish(list);
                require_flags(list, ACK, ACK);
                set_verdict(list, NFT_RETURN, None);
            }),
            // The host must still ask for its clients' hardware addresses, but not in the name of the VIP.
            None if self.ethertype == ARP => add_rule(batch, NAME, self.decision_chain, |list| {
                finish(list);
                load(list, ARP_OPERATION_OFFSET, 2);
                require_equal(list, &ARP_REQUEST.to_be_bytes());
                load_value(list, &[0; 4]);
                store(list, NFT_REG_1, NFT_PAYLOAD_NETWORK_HEADER, self.address_offset, 4);
                set_verdict(list, NFT_RETURN, None);
            }),
            None => {}
        }
    }

    /// Lets the packets of ports pass for which this host is a real server.
    fn add_real_server_rules(&self, batch: &mut Batch, balanced: &Ports) {
        let Some(side) = self.checked_as else { return };
        // "Destination unreachable" and "packet too big", without which a connection can hang.
        let (icmp, error) = if self.family == Family::V4 { (ICMP, 3) } else { (ICMPV6, 2) };
        let mut add = |addr: IpAddr, is_icmp: bool, offset: u32, value: &[u8]| {
            add_rule(batch, NAME, self.decision_chain, |list| {
                require_address(list, addr, side);
                load_meta(list, NFT_META_L4PROTO);
                compare(list, if is_icmp { NFT_CMP_EQ } else { NFT_CMP_NEQ }, &[icmp]);
                // Port 0 stands for all ports.
                if value != [0, 0] {
                    load_payload(list, NFT_REG_1, NFT_PAYLOAD_TRANSPORT_HEADER, offset, value.len() as u32);
                    require_equal(list, value);
                }
                set_verdict(list, NFT_RETURN, None);
            });
        };
        for socket in balanced.0.iter().filter(|socket| Family::of(socket.ip()) == self.family) {
            add(socket.ip(), false, if side == SOURCE { 0 } else { 2 }, &socket.port().to_be_bytes());
        }
        for addr in balanced
            .addresses()
            .into_iter()
            .filter(|addr| side == DESTINATION && Family::of(*addr) == self.family)
        {
            add(addr, true, 0, &[error]);
        }
    }

    fn fence_expressions(&self, list: &mut Bytes) {
        self.load_address(list);
        require_in_set(list, Set::Guard.name(self.family));
        require_not_in_set(list, Set::Lease.name(self.family));
        set_verdict(list, NFT_JUMP, Some(self.decision_chain));
    }

    /// Loads the address. Ends the rule for packets of another kind.
    fn load_address(&self, list: &mut Bytes) {
        load_ethertype(list);
        require_equal(list, &self.ethertype.to_be_bytes());
        for &(offset, byte) in self.bytes {
            load(list, offset, 1);
            require_equal(list, &[byte]);
        }
        load(list, self.address_offset, self.family.length());
    }
}

/// Adds a rule to the end of a chain.
pub fn add_rule(batch: &mut Batch, table: &str, chain: &str, expressions: impl FnOnce(&mut Bytes)) {
    batch.add(NFT_MSG_NEWRULE, NLM_F_CREATE | NLM_F_APPEND, "add a rule", |rule| {
        rule.text(NFTA_RULE_TABLE, table)
            .text(NFTA_RULE_CHAIN, chain)
            .nest(NFTA_RULE_EXPRESSIONS, expressions);
    });
}

pub fn expression(list: &mut Bytes, name: &str, fill: impl FnOnce(&mut Bytes)) {
    list.nest(NFTA_LIST_ELEM, |expression| {
        expression.text(NFTA_EXPR_NAME, name).nest(NFTA_EXPR_DATA, fill);
    });
}

/// Adds an attribute with a value, such as an address.
pub fn add_value(to: &mut Bytes, kind: u16, value: &[u8]) {
    to.nest(kind, |data| {
        data.bytes(NFTA_DATA_VALUE, value);
    });
}

pub fn require_family(list: &mut Bytes, family: Family) {
    load_ethertype(list);
    require_equal(list, &if family == Family::V4 { IPV4 } else { IPV6 }.to_be_bytes());
}

fn load_ethertype(list: &mut Bytes) {
    load_meta(list, NFT_META_PROTOCOL);
}

pub fn load_meta(list: &mut Bytes, key: u32) {
    expression(list, "meta", |meta| {
        meta.number(NFTA_META_KEY, key).number(NFTA_META_DREG, NFT_REG_1);
    });
}

/// Matches packets whose source or destination address belongs to this host.
pub fn require_local(list: &mut Bytes, address: AddressOffset) {
    let flag = if address == SOURCE { NFTA_FIB_F_SADDR } else { NFTA_FIB_F_DADDR };
    expression(list, "fib", |fib| {
        fib.number(NFTA_FIB_DREG, NFT_REG_1)
            .number(NFTA_FIB_RESULT, NFT_FIB_RESULT_ADDRTYPE)
            .number(NFTA_FIB_FLAGS, flag);
    });
    require_equal(list, &RTN_LOCAL.to_ne_bytes());
}

/// Matches TCP packets in which, of the flags `among`, exactly those in `set` are set.
pub fn require_flags(list: &mut Bytes, among: u8, set: u8) {
    load_flags(list, among);
    require_equal(list, &[set]);
}

/// Loads these flags of a TCP packet. Ends the rule for other packets.
fn load_flags(list: &mut Bytes, among: u8) {
    load_meta(list, NFT_META_L4PROTO);
    require_equal(list, &[TCP]);
    load_payload(list, NFT_REG_1, NFT_PAYLOAD_TRANSPORT_HEADER, FLAGS_OFFSET, 1);
    change_bits(list, NFT_REG_1, &[among], &[0]);
}

/// Passes the packet to the [`packet_log`]. Ends the rule if there are too many.
pub fn log_packet(list: &mut Bytes) {
    expression(list, "limit", |limit| {
        limit.long(NFTA_LIMIT_RATE, packet_log::MAX_RATE).long(NFTA_LIMIT_UNIT, 1);
        limit.number(NFTA_LIMIT_BURST, (packet_log::MAX_RATE / 10) as u32);
    });
    expression(list, "log", |log| {
        log.bytes(NFTA_LOG_GROUP, &packet_log::GROUP.to_be_bytes());
    });
}

/// Clears all bits of the value in the register except those in `kept`, and then changes those in `flipped`.
pub fn change_bits(list: &mut Bytes, register: u32, kept: &[u8], flipped: &[u8]) {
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
pub fn require_address(list: &mut Bytes, addr: IpAddr, offset: AddressOffset) {
    let family = Family::of(addr);
    require_family(list, family);
    load(list, if addr.is_ipv4() { offset.ipv4 } else { offset.ipv6 }, family.length());
    require_equal(list, &address_bytes(addr));
}

/// Loads bytes of the packet. `offset` counts from the start of the network header.
pub fn load(list: &mut Bytes, offset: u32, length: u32) {
    load_payload(list, NFT_REG_1, NFT_PAYLOAD_NETWORK_HEADER, offset, length);
}

/// Loads bytes of the packet into a register. `offset` counts from the start of the header `base`.
pub fn load_payload(list: &mut Bytes, register: u32, base: u32, offset: u32, length: u32) {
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
pub fn require_equal(list: &mut Bytes, value: &[u8]) {
    compare(list, NFT_CMP_EQ, value);
}

/// Matches if the loaded value is not this one.
pub fn require_different(list: &mut Bytes, value: &[u8]) {
    compare(list, NFT_CMP_NEQ, value);
}

fn compare(list: &mut Bytes, operation: u32, value: &[u8]) {
    expression(list, "cmp", |cmp| {
        cmp.number(NFTA_CMP_SREG, NFT_REG_1).number(NFTA_CMP_OP, operation);
        add_value(cmp, NFTA_CMP_DATA, value);
    });
}

/// Adds the rules for renewal frames with this number (see [`renewal`]): they move an end to `timeout` from now, and drop
/// the frame.
pub fn add_renewal_rules(batch: &mut Batch, chain: &str, number: u8, timeout: Duration) {
    for renewal in [Renewal::Common, Renewal::Finish] {
        add_rule(batch, NAME, chain, |list| {
            load(list, 0, 1);
            require_equal(list, &[renewal.frame(number)]);
            for key in renewal.keys() {
                load_value(list, &key.to_be_bytes());
                update_set(list, ALIVE, timeout);
            }
            set_verdict(list, NF_DROP, None);
        });
    }
}

/// Adds a rule to the chain `from` that sends renewal frames to the chain `to`.
pub fn add_renewal_jump(batch: &mut Batch, from: &str, to: &str) {
    add_rule(batch, NAME, from, |list| {
        load_ethertype(list);
        require_equal(list, &renewal::ETHERTYPE.to_be_bytes());
        set_verdict(list, NFT_JUMP, Some(to));
    });
}

/// Adds the loaded value to the set, or restarts its timeout if it is there.
fn update_set(list: &mut Bytes, set: &str, timeout: Duration) {
    expression(list, "dynset", |dynset| {
        dynset
            .text(NFTA_DYNSET_SET_NAME, set)
            .number(NFTA_DYNSET_OP, NFT_DYNSET_OP_UPDATE)
            .number(NFTA_DYNSET_SREG_KEY, NFT_REG_1);
        dynset.long(NFTA_DYNSET_TIMEOUT, u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX));
    });
}

fn load_value(list: &mut Bytes, value: &[u8]) {
    load_value_into(list, NFT_REG_1, value);
}

pub fn load_value_into(list: &mut Bytes, register: u32, value: &[u8]) {
    expression(list, "immediate", |immediate| {
        immediate.number(NFTA_IMMEDIATE_DREG, register);
        add_value(immediate, NFTA_IMMEDIATE_DATA, value);
    });
}

/// Replaces the packet's source MAC address.
pub fn set_source_mac(list: &mut Bytes, mac: MacAddr) {
    const SOURCE_MAC_OFFSET: u32 = 6;
    load_value(list, &mac.0);
    store(list, NFT_REG_1, NFT_PAYLOAD_LL_HEADER, SOURCE_MAC_OFFSET, 6);
}

/// Writes the value in the register into the packet.
pub fn store(list: &mut Bytes, register: u32, base: u32, offset: u32, length: u32) {
    copy_payload(list, NFTA_PAYLOAD_SREG, register, base, offset, length);
}

/// Looks up the value that begins in the register `from` in a map, and loads the result into the register `to`. Ends the
/// rule if the map does not have the value.
pub fn look_up(list: &mut Bytes, map: &str, from: u32, to: u32) {
    expression(list, "lookup", |lookup| {
        lookup.number(NFTA_LOOKUP_SREG, from).text(NFTA_LOOKUP_SET, map).number(NFTA_LOOKUP_DREG, to);
    });
}

/// Matches if the set has the loaded value.
pub fn require_in_set(list: &mut Bytes, set: &str) {
    expression(list, "lookup", |lookup| {
        lookup.number(NFTA_LOOKUP_SREG, NFT_REG_1).text(NFTA_LOOKUP_SET, set);
    });
}

/// Matches if the set does not have the loaded value.
fn require_not_in_set(list: &mut Bytes, set: &str) {
    expression(list, "lookup", |lookup| {
        lookup.number(NFTA_LOOKUP_SREG, NFT_REG_1).text(NFTA_LOOKUP_SET, set);
        lookup.number(NFTA_LOOKUP_FLAGS, NFT_LOOKUP_F_INV);
    });
}

pub fn drop_packet(list: &mut Bytes) {
    set_verdict(list, NF_DROP, None);
}

/// Ends the rule with a verdict. `chain`: where [`NFT_JUMP`] leads.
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

    /// What nft 1.0.6 sends for `ip daddr @guard4 ip daddr != @lease4 jump to4`, except that nft loads the address
    /// twice and adds the IDs of the sets.
    #[cfg(target_endian = "little")]
    #[test]
    fn fence_rule_has_the_bytes_that_nft_sends() {
        let expected = "24000180 09000100 6d65746100000000 14000280 08000200 00000001 08000100 00000001
                      2c000180 08000100 636d7000 20000280 08000100 00000001 08000200 00000000 0c000380 06000100 08000000
                      34000180 0c000100 7061796c6f616400
                      24000280 08000100 00000001 08000200 00000001 08000300 00000010 08000400 00000004
                      28000180 0b000100 6c6f6f6b75700000 18000280 08000200 00000001 0b000100 6775617264340000
                      30000180 0b000100 6c6f6f6b75700000 20000280 08000200 00000001 0b000100 6c65617365340000
                      08000500 00000001
                      38000180 0e000100 696d6d656469617465000000
                      24000280 08000100 00000000 18000280 14000280 08000100 fffffffd 08000200 746f3400";
        let mut list = Bytes::default();
        INGRESS[0].fence_expressions(&mut list);
        let expected: String = expected.split_whitespace().collect();
        assert_eq!(data_encoding::HEXLOWER.encode(list.as_ref()), expected);
    }
}
