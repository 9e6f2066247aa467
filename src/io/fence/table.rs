//! The fence's tables, with their sets. The [layout](super::layout) says which tables there are.
//!
//! ```text
//! table netdev haclusterd {
//!     set guard4 { type ipv4_addr; flags timeout; }       (and the others of `Set`)
//!     set kept4 { type ipv4_addr; size 4096; }            (and finish4)
//!     set alive { type mark; flags timeout,dynamic; }     (and finishing, leased: see `SetKind::Timer`)
//!     set outer { type ifname; }
//!     set home4 { type ipv4_addr . ifname; flags timeout; }
//! }
//! ```
//! Tables cannot share a set, so each has its own. Each transaction changes them together.
//!
//! An address may pass until its element in a lease set times out. Addresses whose leases end at about the same time
//! are in a kept set instead: they pass as long as the timer `alive` runs. So a renewal costs the same for one address as
//! for a thousand.

use super::plain;
use super::rules::{ICMP, ICMPV6, NFTA_RULE_CHAIN};
use super::saved;
use super::socket::{Refusal, Socket};
use super::wire::{self, Batch, Bytes, NLM_F_CREATE, TableFamily};
use rustix::io::Errno;
use std::collections::BTreeSet;
use std::net::IpAddr;

pub(crate) const NAME: &str = "haclusterd";
/// Comment that `nft list ruleset` shows.
const COMMENT: &[u8] = b"kept by haclusterd, and rebuilt when changed\0";

// The kernel's names and numbers, from linux/netfilter/nf_tables.h.
pub(crate) const NFT_MSG_NEWTABLE: u8 = 0;
pub(crate) const NFT_MSG_GETTABLE: u8 = 1;
pub(crate) const NFT_MSG_DELTABLE: u8 = 2;
const NFT_MSG_NEWCHAIN: u8 = 3;
pub(crate) const NFT_MSG_GETCHAIN: u8 = 4;
pub(crate) const NFT_MSG_GETRULE: u8 = 7;
const NFT_MSG_NEWSET: u8 = 9;
const NFT_MSG_GETSET: u8 = 10;

pub(crate) const NFTA_TABLE_NAME: u16 = 1;
pub(crate) const NFTA_TABLE_FLAGS: u16 = 2;
/// The number of the table's chains, sets and other objects.
const NFTA_TABLE_USE: u16 = 3;
pub(crate) const NFTA_TABLE_HANDLE: u16 = 4;
const NFTA_TABLE_USERDATA: u16 = 6;

const NFTA_CHAIN_TABLE: u16 = 1;
const NFTA_CHAIN_HANDLE: u16 = 2;
pub(crate) const NFTA_CHAIN_NAME: u16 = 3;
pub(crate) const NFTA_CHAIN_HOOK: u16 = 4;
pub(crate) const NFTA_CHAIN_POLICY: u16 = 5;
pub(crate) const NFTA_CHAIN_TYPE: u16 = 7;
pub(crate) const NFTA_HOOK_HOOKNUM: u16 = 1;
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
const NFTA_SET_USERDATA: u16 = 13;
const NFTA_SET_HANDLE: u16 = 16;
const NFTA_SET_DESC_SIZE: u16 = 1;
const NFT_SET_MAP: u32 = 0x08;
const NFT_SET_TIMEOUT: u32 = 0x10;
const NFT_SET_EVAL: u32 = 0x20;

/// In every message about a table or a part of it, the attribute with the table's name has this number.
const TABLE_ATTRIBUTE: u16 = NFTA_TABLE_NAME;

// What an error message says was refused. `FenceError` also uses these texts to tell which feature the kernel lacks.
pub(crate) const TABLE_STEP: &str = "create an nftables table of the family netdev";
pub(crate) const INGRESS_STEP: &str = "add nftables rules for packets that arrive at an interface";
pub(crate) const EGRESS_STEP: &str = "add nftables rules for packets that leave by an interface";
pub(crate) const IP_STEP: &str = "add nftables rules for IP and ARP packets";
pub(crate) const EXPIRATION_STEP: &str = "set the remaining time of an element of an nftables set";
pub(crate) const LIST_STEP: &str = "list the fence's nftables table";

/// A set of addresses. Each exists for IPv4 and for IPv6.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Set {
    /// Addresses whose packets are dropped unless [`Set::Lease`] or [`Set::Kept`] lets them pass.
    Guard,
    /// Addresses that pass until their element times out.
    Lease,
    /// Addresses that take no new connections.
    Quiet,
    /// Addresses that pass as long as [`ALIVE`] runs.
    Kept,
    /// Addresses whose existing connections may continue while [`FINISHING`] runs.
    Finish,
    /// Addresses of which another host may finish connections that this one does not know yet.
    Await,
}

/// The timer for the common end of all addresses in [`Set::Kept`].
pub(crate) const ALIVE: &str = "alive";
/// The timer for the addresses in [`Set::Finish`].
pub(crate) const FINISHING: &str = "finishing";
/// The timer that runs until this host's last lease ends. Addresses in [`Set::Lease`] only pass while it runs,
/// because a saved ruleset can bring their elements back.
pub(crate) const LEASED: &str = "leased";

/// The set with the names of the interfaces that the addresses in [`Set::Finish`] have left.
pub(crate) const OUTER: &str = "outer";
/// nft's number for the type of an interface's name, and the length of that.
pub(crate) const INTERFACE_KEY: (u32, u32) = (41, 16);

impl Set {
    fn kind(self) -> SetKind {
        match self {
            // Their time is in a timer.
            Set::Kept | Set::Finish => SetKind::Fixed(super::MAX_GUARDED as u32),
            Set::Guard | Set::Lease | Set::Quiet | Set::Await => SetKind::TimesOut,
        }
    }

    pub(crate) fn name(self, family: Family) -> &'static str {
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
pub(crate) enum Family {
    V4,
    V6,
}

impl Family {
    pub(crate) const BOTH: [Family; 2] = [Family::V4, Family::V6];

    pub(crate) fn of(addr: IpAddr) -> Family {
        if addr.is_ipv4() { Family::V4 } else { Family::V6 }
    }

    /// nft's number for the type of an address, which the kernel only stores for nft.
    pub(crate) fn address_type(self) -> u32 {
        if self == Family::V4 { 7 } else { 8 }
    }

    /// Where a packet has its TTL or hop limit, in bytes from the start of the network header.
    pub(crate) fn ttl_offset(self) -> u32 {
        if self == Family::V4 { 8 } else { 7 }
    }

    /// nft's number for the type of an address, and its length in bytes.
    pub(crate) fn key(self) -> (u32, u32) {
        (self.address_type(), self.length())
    }

    /// The set that has each guarded address together with the name of its interface, unless that is `lo`.
    pub(crate) fn home_set(self) -> &'static str {
        if self == Family::V4 { "home4" } else { "home6" }
    }

    /// Like [`Family::key`], for [`Family::home_set`]. nft gives each part of a combined type 6 bits.
    fn home_key(self) -> (u32, u32) {
        (self.address_type() << 6 | INTERFACE_KEY.0, self.length() + INTERFACE_KEY.1)
    }

    /// Like [`Family::key`], for an address and a port, whose type is 13.
    pub(crate) fn socket_key(self) -> (u32, u32) {
        (self.address_type() << 6 | 13, self.length() + 4)
    }

    /// The protocol number of ICMP, and the type of the error without which a connection can hang: "destination
    /// unreachable" or "packet too big".
    pub(crate) fn icmp(self) -> (u8, u8) {
        if self == Family::V4 { (ICMP, 3) } else { (ICMPV6, 2) }
    }

    /// Length of an address in bytes.
    pub(crate) fn length(self) -> u32 {
        match self {
            Family::V4 => 4,
            Family::V6 => 16,
        }
    }
}

/// A place in the kernel where chains see packets.
pub(crate) struct Hook {
    /// Its chains are named after it.
    pub name: &'static str,
    pub number: u32,
    pub priority: i32,
    /// What an error message says was refused.
    pub step: &'static str,
}

pub(crate) const INGRESS: Hook = Hook { name: "ingress", number: 0, priority: -1000, step: INGRESS_STEP };
pub(crate) const EGRESS: Hook = Hook { name: "egress", number: 1, priority: 1000, step: EGRESS_STEP };
pub(crate) const PREROUTING: Hook = Hook { name: "prerouting", number: 0, priority: -1000, step: IP_STEP };

/// The families in which there is a table with this name. It may be from another layout, or another release.
pub(crate) fn families_with(socket: &mut Socket, name: &str) -> Vec<TableFamily> {
    let is_named = |table: &[u8]| wire::attribute(table, NFTA_TABLE_NAME).and_then(wire::text) == Some(name);
    let has_table = |family: &TableFamily| {
        let tables = socket.list(*family, NFT_MSG_GETTABLE, LIST_STEP, |_| (), is_named);
        // If the list is not certain, assume that it has the table.
        tables.is_ok_and(|tables| tables.is_none_or(|tables| !tables.is_empty()))
    };
    TableFamily::ALL.into_iter().filter(has_table).collect()
}

/// Removes the tables of the batch's layout, and those that are there from another one.
pub(crate) fn remove(batch: &mut Batch, socket: &mut Socket) {
    plain::remove_everywhere(batch, socket, NAME);
    batch.in_each_table(|batch| plain::remove(batch, NAME));
}

pub(crate) fn delete_table(batch: &mut Batch, name: &str) {
    batch.add(NFT_MSG_DELTABLE, 0, "delete an nftables table", |table| {
        table.text(NFTA_TABLE_NAME, name);
    });
}

/// Creates the batch's present table, with empty sets and without chains.
pub(crate) fn create(batch: &mut Batch) {
    new_table(batch);
    for family in batch.family().address_families() {
        for set in [Set::Guard, Set::Lease, Set::Quiet, Set::Kept, Set::Finish, Set::Await] {
            new_set(batch, NAME, set.name(family), family.key(), set.kind());
        }
        new_set(batch, NAME, family.home_set(), family.home_key(), SetKind::TimesOut);
    }
    new_set(batch, NAME, OUTER, INTERFACE_KEY, SetKind::Growing);
    for timer in [ALIVE, FINISHING, LEASED] {
        new_timer(batch, NAME, timer);
    }
}

/// Creates a chain that packets only reach from another chain.
pub(crate) fn new_plain_chain(batch: &mut Batch, name: &str) {
    new_plain_chain_in(batch, NAME, name);
}

/// Like [`new_plain_chain`], for another table.
pub(crate) fn new_plain_chain_in(batch: &mut Batch, table: &str, name: &str) {
    batch.add(NFT_MSG_NEWCHAIN, NLM_F_CREATE, "create an nftables chain", |chain| {
        chain.text(NFTA_CHAIN_TABLE, table).text(NFTA_CHAIN_NAME, name);
    });
}

/// What an error message says if the batch's present family is missing.
pub(crate) fn table_step(batch: &Batch) -> &'static str {
    if batch.family() == TableFamily::Netdev { TABLE_STEP } else { IP_STEP }
}

fn new_table(batch: &mut Batch) {
    // nft's format for user data: type (0 is a comment), length, text.
    let comment = [&[0, COMMENT.len() as u8], COMMENT].concat();
    batch.add(NFT_MSG_NEWTABLE, NLM_F_CREATE, table_step(batch), |table| {
        table.text(NFTA_TABLE_NAME, NAME).bytes(NFTA_TABLE_USERDATA, &comment);
    });
}

/// What a set contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SetKind {
    /// Elements that time out.
    TimesOut,
    /// At most this many elements, without timeouts. The kernel never resizes such a set, which saves time in many changes.
    Fixed(u32),
    /// Any number of elements, without timeouts.
    Growing,
    /// At most this many elements, which rules add.
    FilledByRules(u32),
    /// The same, but the elements time out.
    UpdatedByRules(u32),
    /// One element, which times out. The timer *runs* while it is there. Rules can restart it,
    /// but a saved ruleset cannot: see [`saved::TIMER_KEY`].
    Timer,
    /// A value for each element. With the type of the values and their length in bytes.
    Map(u32, u32),
}

/// Creates a set of the kind [`SetKind::Timer`].
pub(crate) fn new_timer(batch: &mut Batch, table: &str, name: &str) {
    new_set(batch, table, name, (saved::TIMER_KEY_TYPE, 4), SetKind::Timer);
}

/// Creates a set. The key has nft's number for its type, and a length in bytes.
pub(crate) fn new_set(
    batch: &mut Batch,
    table: &str,
    name: &str,
    (key_type, key_length): (u32, u32),
    kind: SetKind,
) {
    /// Elements that have timed out take room until the kernel collects them.
    const MAX_TIMER_ELEMENTS: u32 = 8;
    // A set's ID must be unique in the transaction.
    let id = batch.len();
    let flags = match kind {
        SetKind::TimesOut => NFT_SET_TIMEOUT,
        SetKind::Fixed(_) | SetKind::Growing => 0,
        SetKind::FilledByRules(_) => NFT_SET_EVAL,
        SetKind::Timer | SetKind::UpdatedByRules(_) => NFT_SET_TIMEOUT | NFT_SET_EVAL,
        SetKind::Map(..) => NFT_SET_MAP,
    };
    batch.add(NFT_MSG_NEWSET, NLM_F_CREATE, "create an nftables set", |set| {
        set.text(NFTA_SET_TABLE, table)
            .text(NFTA_SET_NAME, name)
            .number(NFTA_SET_FLAGS, flags)
            .number(NFTA_SET_KEY_TYPE, key_type)
            .number(NFTA_SET_KEY_LEN, key_length)
            .number(NFTA_SET_ID, id)
            .bytes(NFTA_SET_USERDATA, &saved::byte_orders(key_type));
        let mut limit = |size| {
            set.nest(NFTA_SET_DESC, |description| {
                description.number(NFTA_SET_DESC_SIZE, size);
            });
        };
        match kind {
            SetKind::TimesOut | SetKind::Growing => {}
            SetKind::Fixed(size) | SetKind::FilledByRules(size) | SetKind::UpdatedByRules(size) => {
                limit(size)
            }
            SetKind::Timer => limit(MAX_TIMER_ELEMENTS),
            SetKind::Map(value_type, length) => {
                set.number(NFTA_SET_DATA_TYPE, value_type).number(NFTA_SET_DATA_LEN, length);
            }
        }
    });
}

/// Creates a chain that sees the packets of an interface. `None`: of all, which the family netdev does not allow.
pub(crate) fn new_chain(batch: &mut Batch, table: &str, hook: &Hook, chain: &str, device: Option<&str>) {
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
pub(crate) type Fingerprint = Vec<Vec<u8>>;

/// Reads the table's fingerprint, which is empty if there is no table. `None`: the table changed meanwhile.
pub(crate) fn fingerprint(socket: &mut Socket) -> Result<Option<Fingerprint>, Refusal> {
    let mut fingerprint = Fingerprint::new();
    for family in families_with(socket, NAME) {
        let Some(tables) = list(socket, family, NFT_MSG_GETTABLE, |_| ())? else { return Ok(None) };
        let Some(sets) = list(socket, family, NFT_MSG_GETSET, |_| ())? else { return Ok(None) };
        let Some(rules) = list(socket, family, NFT_MSG_GETRULE, |_| ())? else { return Ok(None) };
        let Some(chains) = chains_of(socket, family, &rules)? else { return Ok(None) };

        let parts: [(_, &[u16]); 4] = [
            (tables, &[NFTA_TABLE_FLAGS, NFTA_TABLE_USE, NFTA_TABLE_HANDLE]),
            (sets, &[NFTA_SET_NAME, NFTA_SET_FLAGS, NFTA_SET_HANDLE]),
            (rules, &[NFTA_RULE_CHAIN, NFTA_RULE_HANDLE]),
            (chains, &[NFTA_CHAIN_HANDLE, NFTA_CHAIN_NAME, NFTA_CHAIN_HOOK, NFTA_CHAIN_POLICY]),
        ];
        for (members, attributes) in parts {
            for member in members {
                let kept = wire::attributes(&member).filter(|(kind, _)| attributes.contains(kind));
                fingerprint.push(kept.flat_map(|(_, value)| value).copied().collect());
            }
        }
    }
    Ok(Some(fingerprint))
}

/// Reads the chains that contain these rules. `None`: one was deleted meanwhile.
///
/// A list would have the chains of all tables, and kube-proxy makes tens of thousands. A chain that another program adds
/// without rules shows in [`NFTA_TABLE_USE`].
fn chains_of(
    socket: &mut Socket,
    family: TableFamily,
    rules: &[Vec<u8>],
) -> Result<Option<Vec<Vec<u8>>>, Refusal> {
    let names: BTreeSet<&[u8]> =
        rules.iter().filter_map(|rule| wire::attribute(rule, NFTA_RULE_CHAIN)).collect();

    let mut chains = Vec::new();
    for name in names {
        let answer = socket.get(family, NFT_MSG_GETCHAIN, LIST_STEP, |question| {
            question.text(NFTA_CHAIN_TABLE, NAME).bytes(NFTA_CHAIN_NAME, name);
        });
        match answer {
            Err(Refusal { errno: Errno::NOENT, .. }) => return Ok(None),
            answer => chains.push(answer?),
        }
    }
    Ok(Some(chains))
}

/// Lists the parts of our table of one kind; none if there is no table. `None`: they changed meanwhile.
pub(crate) fn list(
    socket: &mut Socket,
    family: TableFamily,
    kind: u8,
    fill: impl FnOnce(&mut Bytes),
) -> Result<Option<Vec<Vec<u8>>>, Refusal> {
    let ask = |question: &mut Bytes| {
        // For tables, the kernel ignores this and lists all.
        question.text(TABLE_ATTRIBUTE, NAME);
        fill(question);
    };
    let is_ours = |member: &[u8]| wire::attribute(member, TABLE_ATTRIBUTE).and_then(wire::text) == Some(NAME);
    match socket.list(family, kind, LIST_STEP, ask, is_ours) {
        Err(Refusal { errno: Errno::NOENT, .. }) => Ok(Some(Vec::new())),
        listed => listed,
    }
}
