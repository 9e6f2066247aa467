//! Adds addresses to the sets of the fence's table, removes them, and reads how long they stay.

use super::MAX_JIFFY;
use super::rules::{NFTA_DATA_VALUE, NFTA_LIST_ELEM, add_value};
use super::saved::TIMER_KEY;
use super::socket::{Refusal, Socket};
use super::table::{self, Family, NAME, Set};
use super::wire::{self, Batch, Bytes, NLM_F_CREATE, TableFamily, address_bytes};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

// The kernel's names and numbers, from linux/netfilter/nf_tables.h.
pub(crate) const NFT_MSG_NEWSETELEM: u8 = 12;
const NFT_MSG_GETSETELEM: u8 = 13;
pub(crate) const NFT_MSG_DELSETELEM: u8 = 14;

const NFTA_SET_ELEM_LIST_TABLE: u16 = 1;
const NFTA_SET_ELEM_LIST_SET: u16 = 2;
const NFTA_SET_ELEM_LIST_ELEMENTS: u16 = 3;
const NFTA_SET_ELEM_KEY: u16 = 1;
const NFTA_SET_ELEM_DATA: u16 = 2;
const NFTA_SET_ELEM_TIMEOUT: u16 = 4;
const NFTA_SET_ELEM_EXPIRATION: u16 = 5;

/// An attribute can have 64 KiB, and an address takes up to 56 bytes of it.
const MAX_ADDRESSES_PER_MESSAGE: usize = 1024;

/// Adds addresses to a set whose elements time out, each with the time after which it leaves the set. That does not change the timeout of
/// an existing element before Linux 6.12, so [`remove`] it first. Packets only see the result of the whole transaction.
pub(crate) fn add_for(batch: &mut Batch, set: Set, addrs: &[(IpAddr, Duration)]) {
    add_messages(batch, NFT_MSG_NEWSETELEM, set, addrs.iter().map(|(addr, timeout)| (*addr, Some(*timeout))));
}

/// Like [`add_for`], for a set of another table. `set`: names of the table and of the set.
pub(crate) fn add_to_table(batch: &mut Batch, set: (&str, &str), addrs: &[(IpAddr, Duration)]) {
    for part in addrs.chunks(MAX_ADDRESSES_PER_MESSAGE) {
        add_message(batch, NFT_MSG_NEWSETELEM, set, |list| {
            part.iter().for_each(|(addr, timeout)| add_element(list, &address_bytes(*addr), Some(*timeout)));
        });
    }
}

/// Adds elements without a timeout to a set of any table. `set`: names of the table and of the set.
pub(crate) fn add_keys(batch: &mut Batch, set: (&str, &str), keys: &[Vec<u8>]) {
    add_key_messages(batch, NFT_MSG_NEWSETELEM, set, keys);
}

/// Removes elements that such a set has.
pub(crate) fn delete_keys(batch: &mut Batch, set: (&str, &str), keys: &[Vec<u8>]) {
    add_key_messages(batch, NFT_MSG_DELSETELEM, set, keys);
}

/// Removes elements that such a set may have.
pub(crate) fn remove_keys(batch: &mut Batch, set: (&str, &str), keys: &[Vec<u8>]) {
    add_keys(batch, set, keys);
    delete_keys(batch, set, keys);
}

fn add_key_messages(batch: &mut Batch, kind: u8, set: (&str, &str), keys: &[Vec<u8>]) {
    for part in keys.chunks(MAX_ADDRESSES_PER_MESSAGE) {
        add_message(batch, kind, set, |list| part.iter().for_each(|key| add_element(list, key, None)));
    }
}

/// Removes all elements of such a set.
pub(crate) fn clear(batch: &mut Batch, set: (&str, &str)) {
    batch.add(NFT_MSG_DELSETELEM, 0, "empty an nftables set", |message| {
        message.text(NFTA_SET_ELEM_LIST_TABLE, set.0).text(NFTA_SET_ELEM_LIST_SET, set.1);
    });
}

/// An address and a port as the key of an element. Each part is padded to 4 bytes.
pub(crate) fn socket_key(socket: SocketAddr) -> Vec<u8> {
    [&address_bytes(socket.ip())[..], &socket.port().to_be_bytes(), &[0; 2]].concat()
}

/// The opposite of [`socket_key`].
pub(crate) fn socket_of(key: &[u8]) -> Option<SocketAddr> {
    let (address, [high, low, _, _]) = key.split_last_chunk()?;
    let ip = match <[u8; 4]>::try_from(address) {
        Ok(ipv4) => IpAddr::from(ipv4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(address).ok()?),
    };
    Some(SocketAddr::new(ip, u16::from_be_bytes([*high, *low])))
}

/// Adds addresses to a set, without a timeout.
pub(crate) fn add(batch: &mut Batch, set: Set, addrs: &[IpAddr]) {
    add_messages(batch, NFT_MSG_NEWSETELEM, set, addrs.iter().map(|addr| (*addr, None)));
}

/// Removes addresses from a set. An element that does not exist cannot be removed, so each is added first.
pub(crate) fn remove(batch: &mut Batch, set: Set, addrs: &[IpAddr]) {
    add(batch, set, addrs);
    add_messages(batch, NFT_MSG_DELSETELEM, set, addrs.iter().map(|addr| (*addr, None)));
}

fn add_messages(
    batch: &mut Batch,
    kind: u8,
    set: Set,
    elements: impl Iterator<Item = (IpAddr, Option<Duration>)> + Clone,
) {
    for family in Family::BOTH {
        let of_family: Vec<_> = elements.clone().filter(|(addr, _)| Family::of(*addr) == family).collect();
        for part in of_family.chunks(MAX_ADDRESSES_PER_MESSAGE) {
            batch.in_each_table_for(family, |batch| {
                add_message(batch, kind, (NAME, set.name(family)), |list| {
                    part.iter()
                        .for_each(|(addr, timeout)| add_element(list, &address_bytes(*addr), *timeout));
                });
            });
        }
    }
}

/// An element of [`Family::home_set`].
#[derive(Debug)]
pub(crate) struct Home {
    pub addr: IpAddr,
    /// The name of the address's interface.
    pub device: String,
    pub timeout: Duration,
}

impl Home {
    fn key(&self) -> Vec<u8> {
        [address_bytes(self.addr), interface_key(&self.device)].concat()
    }
}

/// Like [`add_for`], for [`Family::home_set`].
pub(crate) fn add_homes(batch: &mut Batch, homes: &[Home]) {
    add_home_messages(batch, NFT_MSG_NEWSETELEM, homes, |home| Some(home.timeout));
}

/// Like [`remove`], for [`Family::home_set`].
pub(crate) fn remove_homes(batch: &mut Batch, homes: &[Home]) {
    add_home_messages(batch, NFT_MSG_NEWSETELEM, homes, |_| None);
    add_home_messages(batch, NFT_MSG_DELSETELEM, homes, |_| None);
}

fn add_home_messages(batch: &mut Batch, kind: u8, homes: &[Home], timeout: fn(&Home) -> Option<Duration>) {
    for family in Family::BOTH {
        let of_family: Vec<_> = homes.iter().filter(|home| Family::of(home.addr) == family).collect();
        for part in of_family.chunks(MAX_ADDRESSES_PER_MESSAGE) {
            batch.in_each_table_for(family, |batch| {
                // No rule for ARP reads the set.
                if batch.family() == TableFamily::Arp {
                    return;
                }
                add_message(batch, kind, (NAME, family.home_set()), |list| {
                    for home in part {
                        add_element(list, &home.key(), timeout(home));
                    }
                });
            });
        }
    }
}

/// Lets a timer end after this time. `None`: now. `timer`: names of the table and of the set.
///
/// `longest`: the longest time to which a rule may restart it. That becomes the element's timeout, because the kernel
/// refuses a saved ruleset in which an element has more time left than its timeout.
pub(crate) fn set_timer(
    batch: &mut Batch,
    timer: (&str, &str),
    remaining: Option<Duration>,
    longest: Duration,
) {
    add_message(batch, NFT_MSG_NEWSETELEM, timer, |list| add_element(list, &TIMER_KEY, None));
    add_message(batch, NFT_MSG_DELSETELEM, timer, |list| add_element(list, &TIMER_KEY, None));
    let Some(remaining) = remaining else { return };
    add_message(batch, NFT_MSG_NEWSETELEM, timer, |list| {
        list.nest(NFTA_LIST_ELEM, |element| {
            element.long(NFTA_SET_ELEM_TIMEOUT, millis(longest.max(remaining)));
            element.long(NFTA_SET_ELEM_EXPIRATION, millis(remaining));
            add_value(element, NFTA_SET_ELEM_KEY, &TIMER_KEY);
        });
    });
}

/// Adds an element with a remaining time, but without a timeout. A kernel that knows this attribute refuses that if the
/// set's elements cannot time out.
pub(crate) fn add_with_only_expiration(batch: &mut Batch, set: (&str, &str), key: &[u8]) {
    add_message(batch, NFT_MSG_NEWSETELEM, set, |list| {
        list.nest(NFTA_LIST_ELEM, |element| {
            element.long(NFTA_SET_ELEM_EXPIRATION, 1000);
            add_value(element, NFTA_SET_ELEM_KEY, key);
        });
    });
}

/// The time that a timer of the fence has left. `None`: it does not run, or cannot be read.
pub(crate) fn time_left(socket: &mut Socket, family: TableFamily, timer: &str) -> Option<Duration> {
    let ask = |question: &mut Bytes| {
        question.text(NFTA_SET_ELEM_LIST_TABLE, NAME).text(NFTA_SET_ELEM_LIST_SET, timer);
        question.nest(NFTA_SET_ELEM_LIST_ELEMENTS, |list| add_element(list, &TIMER_KEY, None));
    };
    let answer = socket.get(family, NFT_MSG_GETSETELEM, "read a timer of the fence", ask).ok()?;
    time_of_timer(&elements_in(&[answer]))
}

/// The time that a timer with these elements has left. `None`: it does not run.
pub(crate) fn time_of_timer(elements: &Elements) -> Option<Duration> {
    elements.iter().find(|(key, _)| *key == TIMER_KEY)?.1
}

/// Replaces the elements of [`table::OUTER`]. `devices`: index and name of each interface.
pub(crate) fn set_outer(batch: &mut Batch, devices: &BTreeMap<u32, String>) {
    batch.in_each_table(|batch| {
        clear(batch, (NAME, table::OUTER));
        add_keys(
            batch,
            (NAME, table::OUTER),
            &Vec::from_iter(devices.values().map(|name| interface_key(name))),
        );
    });
}

fn interface_key(name: &str) -> Vec<u8> {
    let mut key = name.as_bytes().to_vec();
    key.resize(table::INTERFACE_KEY.1 as usize, 0);
    key
}

fn millis(timeout: Duration) -> u64 {
    assert!(timeout >= MAX_JIFFY, "H3: an element with a timeout of {timeout:?} could stay forever");
    u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX)
}

/// Adds a message that adds elements to a set or removes them. `set`: names of the table and of the set.
pub(crate) fn add_message(batch: &mut Batch, kind: u8, set: (&str, &str), fill: impl FnOnce(&mut Bytes)) {
    let (flags, step) = match kind {
        NFT_MSG_NEWSETELEM => (NLM_F_CREATE, "add an address to an nftables set"),
        _ => (0, "remove an address from an nftables set"),
    };
    batch.add(kind, flags, step, |message| {
        message
            .text(NFTA_SET_ELEM_LIST_TABLE, set.0)
            .text(NFTA_SET_ELEM_LIST_SET, set.1)
            .nest(NFTA_SET_ELEM_LIST_ELEMENTS, fill);
    });
}

pub(crate) fn add_element(list: &mut Bytes, key: &[u8], timeout: Option<Duration>) {
    list.nest(NFTA_LIST_ELEM, |element| {
        if let Some(timeout) = timeout {
            element.long(NFTA_SET_ELEM_TIMEOUT, millis(timeout));
        }
        add_value(element, NFTA_SET_ELEM_KEY, key);
    });
}

/// Adds an element of a map.
pub(crate) fn add_pair(list: &mut Bytes, key: &[u8], value: &[u8]) {
    list.nest(NFTA_LIST_ELEM, |element| {
        add_value(element, NFTA_SET_ELEM_KEY, key);
        add_value(element, NFTA_SET_ELEM_DATA, value);
    });
}

/// The elements of a set: each has a key and the remaining time, if it times out.
type Elements = Vec<(Vec<u8>, Option<Duration>)>;

/// Reads a set of the fence. `None`: it changed meanwhile.
pub(crate) fn elements(
    socket: &mut Socket,
    family: TableFamily,
    set: &str,
) -> Result<Option<Elements>, Refusal> {
    let parts = table::list(socket, family, NFT_MSG_GETSETELEM, |question| {
        question.text(NFTA_SET_ELEM_LIST_SET, set);
    })?;
    Ok(parts.map(|parts| elements_in(&parts)))
}

/// Reads the keys in a set of another table. It may change meanwhile. `set`: names of the table and of the set.
///
/// # Errors
/// Also if there is no such set.
pub(crate) fn keys(
    socket: &mut Socket,
    family: TableFamily,
    set: (&str, &str),
) -> Result<Vec<Vec<u8>>, Refusal> {
    let ask = |question: &mut Bytes| {
        question.text(NFTA_SET_ELEM_LIST_TABLE, set.0).text(NFTA_SET_ELEM_LIST_SET, set.1);
    };
    let mut parts = Vec::new();
    socket.request(family, NFT_MSG_GETSETELEM, wire::NLM_F_DUMP, "read an nftables set", ask, |part| {
        parts.push(part.to_vec());
    })?;
    Ok(elements_in(&parts).into_iter().map(|(key, _)| key).collect())
}

fn elements_in(parts: &[Vec<u8>]) -> Elements {
    let lists = parts.iter().filter_map(|part| wire::attribute(part, NFTA_SET_ELEM_LIST_ELEMENTS));
    lists.flat_map(wire::attributes).filter_map(|(_, element)| key_and_time(element)).collect()
}

fn key_and_time(element: &[u8]) -> Option<(Vec<u8>, Option<Duration>)> {
    let key = wire::attribute(wire::attribute(element, NFTA_SET_ELEM_KEY)?, NFTA_DATA_VALUE)?;
    let remaining =
        wire::attribute(element, NFTA_SET_ELEM_EXPIRATION).and_then(|remaining| wire::octets(remaining, 0));
    Some((key.to_vec(), remaining.map(|millis| Duration::from_millis(u64::from_be_bytes(millis)))))
}
