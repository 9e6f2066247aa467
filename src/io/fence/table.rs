//! The table, as nft(8) would show it:
//!
//! ```text
//! table netdev haclusterd {
//!     set guard4 { type ipv4_addr; flags timeout; }       (and the others of `Set`)
//!     set kept4 { type ipv4_addr; size 4096; }            (and finish4)
//!     set alive { type ether_type; size 8; flags timeout,dynamic; }
//!     chain to4 {
//!         meta protocol @alive ip daddr @kept4 return
//!         0x88b5 @alive ip daddr @finish4 tcp flags & syn == 0 return       (and ICMP)
//!         ip daddr 10.0.0.100 th dport 80 return          (if the host is a real server; and ICMP errors)
//!         tcp flags & (syn | ack) == syn limit rate 100000/second log group 7946
//!         ip ttl 1 tcp flags & syn == 0 drop              (see `copies`)
//!         fib daddr type local drop                       (packets that the host only forwards pass)
//!     }                                                   (and to6)
//!     chain from4 {
//!         meta protocol @alive ip saddr @kept4 return
//!         0x88b5 @alive ip saddr @finish4 tcp flags & ack == ack return
//!         ip saddr 10.0.0.100 th sport 80 return
//!         fib saddr type local drop
//!     }                                                   (and from6)
//!     chain arp {
//!         meta protocol @alive arp saddr ip @kept4 return
//!         0x88b5 @alive arp saddr ip @finish4 arp operation request arp saddr ip set 0.0.0.0 return
//!         drop
//!     }                                                   (and na, without the second rule)
//!     chain renew {
//!         @nh,0,8 0 update @alive { arp timeout 399ms } update @alive { ip timeout 399ms } … drop
//!     }                                                   (and the same with other timeouts: see `renewal`)
//!     chain renewals {
//!         type filter hook egress device "lo" priority 1000; policy accept;
//!         meta protocol 0x88b5 jump renew
//!     }
//!     chain ingress-2 {
//!         type filter hook ingress device "eth0" priority -1000; policy accept;
//!         ip daddr @quiet4 tcp flags & (syn | ack) == syn drop        (and the same for IPv6; logged first)
//!         ip daddr @guard4 ip daddr != @lease4 jump to4
//!         ip6 daddr @guard6 ip6 daddr != @lease6 jump to6
//!         tcp flags & rst != 0 ip daddr @guard4 limit … log …         (and the same for IPv6)
//!     }
//!     chain egress-2 {
//!         type filter hook egress device "eth0" priority 1000; policy accept;
//!         ip saddr @await4 tcp flags & (rst | ack) == rst drop        (and the same for IPv6)
//!         arp saddr ip @guard4 arp saddr ip != @lease4 jump arp
//!         ip saddr @guard4 ip saddr != @lease4 jump from4
//!         ip6 saddr @guard6 ip6 saddr != @lease6 jump from6
//!         (a neighbor advertisement's target) @guard6 (the target) != @lease6 jump na
//!         tcp flags & (fin | syn | rst) != 0 ip saddr @guard4 limit … log …       (and the same for IPv6)
//!     }
//! }
//! ```
//! Incoming ARP packets and neighbor solicitations pass: they show which other hosts use a VIP. The kernel's answers to
//! them are dropped on their way out. The ingress chain is the first to see a packet and the egress chain the last, so
//! that no other program rewrites an address in between.
//!
//! The logged packets let the next owner know all clients (`src/io/finishing/tracking`).
//!
//! An address may pass until its element in a lease set times out. Addresses whose leases end at about the same time
//! are in a kept set instead: they pass as long as the set `alive` has elements. So a renewal costs the
//! same for one address as for a thousand.

use super::rules::{self, NFTA_RULE_CHAIN};
use super::socket::{Refusal, Socket};
use super::wire::{self, Batch, Bytes, NLM_F_CREATE};
use crate::io::sys::sockets::Ports;
use rustix::io::Errno;
use std::net::IpAddr;
use std::time::Duration;

pub const NAME: &str = "haclusterd";
/// Comment that `nft list ruleset` shows.
const COMMENT: &[u8] = b"kept by haclusterd, and rebuilt when changed\0";

// The kernel's names and numbers, from linux/netfilter/nf_tables.h.
pub const NFT_MSG_NEWTABLE: u8 = 0;
const NFT_MSG_GETTABLE: u8 = 1;
pub const NFT_MSG_DELTABLE: u8 = 2;
const NFT_MSG_NEWCHAIN: u8 = 3;
const NFT_MSG_GETCHAIN: u8 = 4;
const NFT_MSG_GETRULE: u8 = 7;
const NFT_MSG_NEWSET: u8 = 9;
const NFT_MSG_GETSET: u8 = 10;

pub const NFTA_TABLE_NAME: u16 = 1;
pub const NFTA_TABLE_FLAGS: u16 = 2;
const NFTA_TABLE_HANDLE: u16 = 4;
const NFTA_TABLE_USERDATA: u16 = 6;

const NFTA_CHAIN_TABLE: u16 = 1;
const NFTA_CHAIN_HANDLE: u16 = 2;
const NFTA_CHAIN_NAME: u16 = 3;
const NFTA_CHAIN_HOOK: u16 = 4;
const NFTA_CHAIN_POLICY: u16 = 5;
const NFTA_CHAIN_TYPE: u16 = 7;
const NFTA_HOOK_HOOKNUM: u16 = 1;
const NFTA_HOOK_PRIORITY: u16 = 2;
const NFTA_HOOK_DEV: u16 = 3;

const NFTA_RULE_HANDLE: u16 = 3;

const NFTA_SET_TABLE: u16 = 1;
const NFTA_SET_NAME: u16 = 2;
const NFTA_SET_FLAGS: u16 = 3;
const NFTA_SET_KEY_TYPE: u16 = 4;
const NFTA_SET_KEY_LEN: u16 = 5;
const NFTA_SET_DATA_TYPE: u16 = 6;
const NFTA_SET_DATA_LEN: u16 = 7;
const NFTA_SET_DESC: u16 = 9;
const NFTA_SET_ID: u16 = 10;
const NFTA_SET_HANDLE: u16 = 16;
const NFTA_SET_DESC_SIZE: u16 = 1;
const NFT_SET_MAP: u32 = 0x08;
const NFT_SET_TIMEOUT: u32 = 0x10;
const NFT_SET_EVAL: u32 = 0x20;

/// In every message about a table or a part of it, the attribute with the table's name has this number.
const TABLE_ATTRIBUTE: u16 = NFTA_TABLE_NAME;

// What an error message says was refused. `FenceError` also uses these texts to tell which feature the kernel lacks.
pub const TABLE_STEP: &str = "create an nftables table of the family netdev";
pub const INGRESS_STEP: &str = "add nftables rules for packets that arrive at an interface";
pub const EGRESS_STEP: &str = "add nftables rules for packets that leave by an interface";
pub const LIST_STEP: &str = "list the fence's nftables table";

/// A set of addresses. Each exists for IPv4 and for IPv6.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Set {
    /// Addresses whose packets are dropped unless [`Set::Lease`] or [`Set::Kept`] lets them pass.
    Guard,
    /// Addresses that pass until their element times out.
    Lease,
    /// Addresses that take no new connections.
    Quiet,
    /// Addresses that pass as long as [`ALIVE`] has elements.
    Kept,
    /// Addresses whose existing connections may continue while [`ALIVE`] has the element [`rules::FINISH_KEY`].
    Finish,
    /// Addresses of which another host may finish connections that this one does not know yet.
    Await,
}

/// The chain with the rules that extend the elements of [`ALIVE`].
const RENEW: &str = "renew";
/// The chain on the loopback interface that sends renewal frames to [`RENEW`].
const RENEWALS: &str = "renewals";
/// The set whose timeout is the common end of all addresses in [`Set::Kept`]. It has either the ethertypes of all
/// packets that can contain an address, or none.
pub const ALIVE: &str = "alive";

impl Set {
    fn kind(self) -> SetKind {
        match self {
            // Their time is in `ALIVE`.
            Set::Kept | Set::Finish => SetKind::Fixed(super::MAX_GUARDED as u32),
            Set::Guard | Set::Lease | Set::Quiet | Set::Await => SetKind::TimesOut,
        }
    }

    pub fn name(self, family: Family) -> &'static str {
        match (self, family) {
            (Set::Guard, Family::V4) => "guard4",
            (Set::Guard, Family::V6) => "guard6",
            (Set::Lease, Family::V4) => "lease4",
            (Set::Lease, Family::V6) => "lease6",
            (Set::Quiet, Family::V4) => "quiet4",
            (Set::Quiet, Family::V6) => "quiet6",
            (Set::Kept, Family::V4) => "kept4",
            (Set::Kept, Family::V6) => "kept6",
            (Set::Finish, Family::V4) => "finish4",
            (Set::Finish, Family::V6) => "finish6",
            (Set::Await, Family::V4) => "await4",
            (Set::Await, Family::V6) => "await6",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Family {
    V4,
    V6,
}

impl Family {
    pub const BOTH: [Family; 2] = [Family::V4, Family::V6];

    pub fn of(addr: IpAddr) -> Family {
        if addr.is_ipv4() { Family::V4 } else { Family::V6 }
    }

    /// nft's number for the type of an address, which the kernel only stores for nft.
    pub fn address_type(self) -> u32 {
        if self == Family::V4 { 7 } else { 8 }
    }

    /// Where a packet has its TTL or hop limit, in bytes from the start of the network header.
    pub fn ttl_offset(self) -> u32 {
        if self == Family::V4 { 8 } else { 7 }
    }

    /// Length of an address in bytes.
    pub fn length(self) -> u32 {
        match self {
            Family::V4 => 4,
            Family::V6 => 16,
        }
    }
}

/// A place in the kernel where chains of an interface see packets.
pub struct Hook {
    /// Its chains are named after it.
    pub name: &'static str,
    pub number: u32,
    pub priority: i32,
    /// What an error message says was refused.
    pub step: &'static str,
}

const NF_NETDEV_INGRESS: u32 = 0;
const NF_NETDEV_EGRESS: u32 = 1;
const INGRESS: Hook =
    Hook { name: "ingress", number: NF_NETDEV_INGRESS, priority: -1000, step: INGRESS_STEP };
const EGRESS: Hook = Hook { name: "egress", number: NF_NETDEV_EGRESS, priority: 1000, step: EGRESS_STEP };

/// Removes the table. First creates it if there is none, because only an existing table can be deleted.
pub fn remove(batch: &mut Batch) {
    new_table(batch);
    delete_table(batch, NAME);
}

pub fn delete_table(batch: &mut Batch, name: &str) {
    batch.add(NFT_MSG_DELTABLE, 0, "delete an nftables table", |table| {
        table.text(NFTA_TABLE_NAME, name);
    });
}

/// Creates the table, with empty sets and without chains for interfaces.
///
/// `timeouts`: number and timeout of each renewal rule. `loopback`: name of the loopback interface, if there is one.
/// `balanced`: the ports for which this host is a real server.
pub fn make(
    batch: &mut Batch,
    timeouts: impl Iterator<Item = (u8, Duration)>,
    loopback: Option<&str>,
    features: Features,
    balanced: &Ports,
) {
    new_table(batch);
    for set in [Set::Guard, Set::Lease, Set::Quiet, Set::Kept, Set::Finish, Set::Await] {
        for family in Family::BOTH {
            let id = 1 + set as u32 * 2 + family as u32;
            new_set(batch, NAME, set.name(family), id, (family.address_type(), family.length()), set.kind());
        }
    }
    const ETHER_TYPE: u32 = 10;
    new_set(batch, NAME, ALIVE, 100, (ETHER_TYPE, 2), SetKind::Dynamic);
    new_plain_chain(batch, RENEW);
    timeouts.for_each(|(number, timeout)| rules::add_renewal_rules(batch, RENEW, number, timeout));
    if let Some(loopback) = loopback {
        new_chain(batch, NAME, &EGRESS, RENEWALS, Some(loopback));
        rules::add_renewal_jump(batch, RENEWALS, RENEW);
    }
    for field in rules::INGRESS.iter().chain(rules::EGRESS) {
        new_plain_chain(batch, field.decision_chain);
        field.fill_decision_chain(batch, features, balanced);
    }
}

/// Creates a chain that packets only reach from another chain.
fn new_plain_chain(batch: &mut Batch, name: &str) {
    batch.add(NFT_MSG_NEWCHAIN, NLM_F_CREATE, "create an nftables chain", |chain| {
        chain.text(NFTA_CHAIN_TABLE, NAME).text(NFTA_CHAIN_NAME, name);
    });
}

/// Creates both chains of one interface, with their rules.
pub fn hook(batch: &mut Batch, ifindex: u32, device: &str, features: Features) {
    let chain = format!("ingress-{ifindex}");
    new_chain(batch, NAME, &INGRESS, &chain, Some(device));
    rules::INGRESS.iter().for_each(|field| field.add_quiet_rules(batch, &chain, features));
    rules::INGRESS.iter().for_each(|field| field.add_fence_rule(batch, &chain));
    rules::INGRESS.iter().filter(|_| features.log).for_each(|field| field.add_log_rule(batch, &chain));
    let chain = format!("egress-{ifindex}");
    new_chain(batch, NAME, &EGRESS, &chain, Some(device));
    rules::EGRESS.iter().for_each(|field| field.add_await_rule(batch, &chain));
    rules::EGRESS.iter().for_each(|field| field.add_fence_rule(batch, &chain));
    rules::EGRESS.iter().filter(|_| features.log).for_each(|field| field.add_log_rule(batch, &chain));
}

/// Creates empty chains, which the following [`remove`] deletes again. The kernel refuses the transaction if it cannot
/// do what [`hook`] needs.
pub fn test_hooks(batch: &mut Batch, device: &str) {
    new_table(batch);
    for hook in [&INGRESS, &EGRESS] {
        new_chain(batch, NAME, hook, &format!("trial-{}", hook.name), Some(device));
    }
}

/// What the kernel can do in netdev chains, and the fence can do without.
#[derive(Debug, Clone, Copy, Default)]
pub struct Features {
    /// Check whether an address belongs to this host (CONFIG_NFT_FIB_NETDEV).
    pub match_local: bool,
    /// Pass packets to the daemon, at a limited rate (CONFIG_NFT_LOG, CONFIG_NETFILTER_NETLINK_LOG, CONFIG_NFT_LIMIT).
    pub log: bool,
}

/// Creates a table with this rule, and deletes it again. The kernel refuses the transaction if it lacks an expression.
pub fn test_rule(batch: &mut Batch, device: &str, rule: impl FnOnce(&mut Bytes)) {
    const TRIAL: &str = "haclusterd-trial";
    super::plain::new_table(batch, TRIAL);
    new_chain(batch, TRIAL, &INGRESS, "trial", Some(device));
    rules::add_rule(batch, TRIAL, "trial", rule);
    delete_table(batch, TRIAL);
}

fn new_table(batch: &mut Batch) {
    // nft's format for user data: type (0 is a comment), length, text.
    let comment = [&[0, COMMENT.len() as u8], COMMENT].concat();
    batch.add(NFT_MSG_NEWTABLE, NLM_F_CREATE, TABLE_STEP, |table| {
        table.text(NFTA_TABLE_NAME, NAME).bytes(NFTA_TABLE_USERDATA, &comment);
    });
}

/// What a set contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SetKind {
    /// Elements that time out.
    TimesOut,
    /// At most this many elements, without timeouts. The kernel never resizes such a set, which saves time in many changes.
    Fixed(u32),
    /// Elements that time out, and that rules may change.
    Dynamic,
    /// A value for each element. With the type of the values and their length in bytes.
    Map(u32, u32),
}

/// Creates a set. Its `id` must be unique in the transaction. The key has nft's number for its type, and a length in
/// bytes.
pub fn new_set(
    batch: &mut Batch,
    table: &str,
    name: &str,
    id: u32,
    (key_type, key_length): (u32, u32),
    kind: SetKind,
) {
    /// Must be at least the number of [`rules::ETHERTYPES`].
    const MAX_DYNAMIC_ELEMENTS: u32 = 8;
    let flags = match kind {
        SetKind::TimesOut => NFT_SET_TIMEOUT,
        SetKind::Fixed(_) => 0,
        SetKind::Dynamic => NFT_SET_TIMEOUT | NFT_SET_EVAL,
        SetKind::Map(..) => NFT_SET_MAP,
    };
    batch.add(NFT_MSG_NEWSET, NLM_F_CREATE, "create an nftables set", |set| {
        set.text(NFTA_SET_TABLE, table)
            .text(NFTA_SET_NAME, name)
            .number(NFTA_SET_FLAGS, flags)
            .number(NFTA_SET_KEY_TYPE, key_type)
            .number(NFTA_SET_KEY_LEN, key_length)
            .number(NFTA_SET_ID, id);
        let mut limit = |size| {
            set.nest(NFTA_SET_DESC, |description| {
                description.number(NFTA_SET_DESC_SIZE, size);
            });
        };
        match kind {
            SetKind::TimesOut => {}
            SetKind::Fixed(size) => limit(size),
            SetKind::Dynamic => limit(MAX_DYNAMIC_ELEMENTS),
            SetKind::Map(value_type, length) => {
                set.number(NFTA_SET_DATA_TYPE, value_type).number(NFTA_SET_DATA_LEN, length);
            }
        }
    });
}

/// Creates a chain that sees the packets of an interface. `None`: of all, which the family netdev does not allow.
pub fn new_chain(batch: &mut Batch, table: &str, hook: &Hook, chain: &str, device: Option<&str>) {
    batch.add(NFT_MSG_NEWCHAIN, NLM_F_CREATE, hook.step, |new| {
        new.text(NFTA_CHAIN_TABLE, table).text(NFTA_CHAIN_NAME, chain).text(NFTA_CHAIN_TYPE, "filter").nest(
            NFTA_CHAIN_HOOK,
            |at| {
                at.number(NFTA_HOOK_HOOKNUM, hook.number)
                    .bytes(NFTA_HOOK_PRIORITY, &hook.priority.to_be_bytes());
                if let Some(device) = device {
                    at.text(NFTA_HOOK_DEV, device);
                }
            },
        );
    });
}

/// Tells whether the table is still the one that was built. It has the kernel's handles, which are never used again, so
/// a part that was deleted and created again differs. It also has everything that can be changed in place.
pub type Fingerprint = Vec<Vec<u8>>;

/// Reads the table's fingerprint, which is empty if there is no table. `None`: the table changed meanwhile.
pub fn fingerprint(socket: &mut Socket) -> Result<Option<Fingerprint>, Refusal> {
    const ATTRIBUTES: [(u8, &[u16]); 4] = [
        (NFT_MSG_GETTABLE, &[NFTA_TABLE_FLAGS, NFTA_TABLE_HANDLE]),
        (NFT_MSG_GETCHAIN, &[NFTA_CHAIN_HANDLE, NFTA_CHAIN_NAME, NFTA_CHAIN_HOOK, NFTA_CHAIN_POLICY]),
        (NFT_MSG_GETRULE, &[NFTA_RULE_CHAIN, NFTA_RULE_HANDLE]),
        (NFT_MSG_GETSET, &[NFTA_SET_NAME, NFTA_SET_FLAGS, NFTA_SET_HANDLE]),
    ];
    let mut fingerprint = Fingerprint::new();
    for (kind, attributes) in ATTRIBUTES {
        let Some(members) = list(socket, kind, |_| ())? else { return Ok(None) };
        fingerprint.extend(members.iter().map(|member| {
            let kept = wire::attributes(member).filter(|(kind, _)| attributes.contains(kind));
            kept.flat_map(|(_, value)| value).copied().collect()
        }));
    }
    Ok(Some(fingerprint))
}

/// Lists the parts of our table of one kind; none if there is no table. `None`: they changed meanwhile.
pub fn list(
    socket: &mut Socket,
    kind: u8,
    fill: impl FnOnce(&mut Bytes),
) -> Result<Option<Vec<Vec<u8>>>, Refusal> {
    let listed = socket.list(kind, LIST_STEP, |question| {
        // For tables and chains, the kernel ignores this and lists those of all tables.
        question.text(TABLE_ATTRIBUTE, NAME);
        fill(question);
    });
    let ours = |member: &Vec<u8>| wire::attribute(member, TABLE_ATTRIBUTE).and_then(wire::text) == Some(NAME);
    match listed {
        Ok(members) => Ok(members.map(|members| members.into_iter().filter(ours).collect())),
        Err(Refusal { errno: Errno::NOENT, .. }) => Ok(Some(Vec::new())),
        Err(refusal) => Err(refusal),
    }
}
