//! The addresses that haclusterd has not added. With kube-proxy there are thousands, so no change looks at all of them.

use ipnet::IpNet;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Each address with the index of its interface.
#[derive(Default)]
pub(crate) struct OwnAddresses {
    by_number: BTreeMap<u64, (u32, IpNet)>,
    /// The keys of `by_number`, by address, interface and prefix length.
    numbers: BTreeMap<(IpAddr, u32, u8), u64>,
}

impl OwnAddresses {
    /// Records whether the host has the address. Returns true if that has changed.
    pub(crate) fn set(&mut self, (index, net): (u32, IpNet), is_there: bool) -> bool {
        let key = (net.addr(), index, net.prefix_len());
        let before = self.numbers.remove(&key).and_then(|number| self.by_number.remove(&number));
        if is_there {
            let number = self.by_number.last_key_value().map_or(0, |(last, _)| last + 1);
            self.numbers.insert(key, number);
            self.by_number.insert(number, (index, net));
        }
        before.is_some() != is_there
    }

    /// All of them, in the order in which they were reported.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &(u32, IpNet)> {
        self.by_number.values()
    }

    /// Where the host has this address.
    pub(crate) fn places_of(&self, addr: IpAddr) -> impl Iterator<Item = (u32, IpNet)> {
        self.numbers.range((addr, 0, 0)..=(addr, u32::MAX, u8::MAX)).map(|(_, number)| self.by_number[number])
    }

    pub(crate) fn is_on(&self, index: u32, addr: IpAddr) -> bool {
        self.places_of(addr).any(|(at, _)| at == index)
    }

    pub(crate) fn contains(&self, addr: IpAddr) -> bool {
        self.places_of(addr).next().is_some()
    }
}
