//! Chooses the prefix length with which the kernel gets an address of a VIP.
//!
//! It is usually a single address (/32 or /128), which the kernel lists after the host's own ones. So the host does not
//! use it for its own connections, and no other address depends on it. There are two exceptions for IPv4:
//!
//! - If the host has no address in the VIP's subnet, the VIP gets that subnet's length. The kernel then chooses it as the
//!   source for that subnet and its gateways, also for masquerading.
//! - If the host's own address was added later, the VIP is the interface's first address. The kernel cannot sort them. So the
//!   VIP becomes a /31 until the next renewal, which adds the /32 again, at the end. It is never missing meanwhile.
//!
//! With `real_prefix`, an address has its configured length. If the host's own IPv4 address in that subnet was added later,
//! the VIP gets behind it in the same way, as a /32.

use crate::io::sys::netlink::{self, LOOPBACK};
use crate::io::sys::sysctl;
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;

/// Maximum number of remembered subnets.
const MAX_SUBNETS: usize = 1024;

/// Interface index and address.
type Place = (u32, IpNet);

/// What is known about the daemon's addresses, and about the host's IPv4 addresses.
#[derive(Default)]
pub(crate) struct Prefixes {
    /// The daemon's addresses and all others. Those with a lower number were added earlier.
    ours: BTreeMap<Place, u64>,
    others: BTreeMap<Place, u64>,
    last_number: u64,
    /// The addresses that the host has had. One that is gone probably returns, as with DHCP.
    own: BTreeSet<IpNet>,
    /// For interfaces that were asked: whether the host's addresses stay if their subnet's first address is removed.
    promotes: BTreeMap<u32, bool>,
}

impl Prefixes {
    pub(crate) fn added(&mut self, place: Place, is_ours: bool) {
        if place.1.addr().is_ipv6() && !is_ours {
            return;
        }
        self.removed(place);
        self.last_number += 1;
        if is_ours { &mut self.ours } else { &mut self.others }.insert(place, self.last_number);
        if !is_ours && self.own.len() < MAX_SUBNETS {
            self.own.insert(place.1);
        }
    }

    pub(crate) fn removed(&mut self, place: Place) {
        self.ours.remove(&place);
        self.others.remove(&place);
    }

    /// What to add to the interface for an address, which has the length of its subnet.
    pub(crate) fn choose(&mut self, ifindex: u32, configured: IpNet) -> IpNet {
        let single = IpNet::from(configured.addr());
        if single.addr().is_ipv6() || ifindex == LOOPBACK {
            return single;
        }
        if configured != single
            && !self.own.iter().any(|own| overlap(*own, configured))
            && self.promotes(ifindex)
        {
            return configured;
        }
        let first_own = self.others.range(of_interface(ifindex)).map(|(_, number)| number).min();
        let is_first = self.ours.get(&(ifindex, single)).zip(first_own).is_some_and(|(vip, own)| vip < own);
        // Two VIPs can share a /31.
        if is_first && self.promotes(ifindex) { IpNet::new_assert(single.addr(), 31) } else { single }
    }

    /// Like [`Prefixes::choose`], for a VIP with `real_prefix`.
    ///
    /// Sets `promote_secondaries`, so that the host keeps its own addresses and routes when the VIP leaves. If that fails, an IPv4
    /// address stays a /32 in a subnet where the host has none. Addresses on `lo` stay a /32 or /128.
    pub(crate) fn choose_real(&mut self, ifindex: u32, configured: IpNet) -> IpNet {
        let single = IpNet::from(configured.addr());
        // The kernel refuses two scopes in one subnet, and the host's address in 169.254.0.0/16 has the scope link.
        let is_link_local = matches!(single.addr(), IpAddr::V4(addr) if addr.is_link_local());
        if configured == single || configured.prefix_len() == 0 || ifindex == LOOPBACK || is_link_local {
            return self.choose(ifindex, configured);
        }
        if single.addr().is_ipv6() {
            return configured;
        }
        let promotes = self.promotes(ifindex);
        let in_subnet = self
            .others
            .range(of_interface(ifindex))
            .filter(|((_, own), _)| own.trunc() == configured.trunc());
        let first_own = in_subnet.map(|(_, number)| number).min();
        match (self.ours.get(&(ifindex, configured)), first_own) {
            (Some(vip), Some(own)) if vip < own => single,
            (_, None) if !promotes => single,
            _ => configured,
        }
    }

    /// Whether the kernel has reported this address as the daemon's.
    pub(crate) fn is_ours(&self, place: Place) -> bool {
        self.ours.contains_key(&place)
    }

    /// The addresses that the kernel has reported as the daemon's.
    pub(crate) fn own_addresses(&self) -> BTreeSet<IpAddr> {
        self.ours.keys().map(|(_, net)| net.addr()).collect()
    }

    /// The places at which the daemon has this address on an interface, with any length.
    pub(crate) fn present(&self, ifindex: u32, addr: IpAddr) -> impl Iterator<Item = Place> {
        let all = (0..=IpNet::from(addr).max_prefix_len())
            .filter_map(move |length| Some((ifindex, IpNet::new(addr, length).ok()?)));
        all.filter(|place| self.ours.contains_key(place))
    }

    /// An address that somebody adds later would depend on the VIP, unless the kernel promotes it.
    fn promotes(&mut self, ifindex: u32) -> bool {
        *self.promotes.entry(ifindex).or_insert_with(|| {
            let key = |name: &str| format!("net/ipv4/conf/{name}/promote_secondaries");
            sysctl::read(&key("all")).is_ok_and(|value| value != "0")
                || netlink::name_of(ifindex).is_some_and(|name| sysctl::set(&key(&name), "1").is_ok())
        })
    }
}

/// Whether one of the host's addresses is in the subnet of a VIP's address, or the other way round.
pub(crate) fn overlap(own: IpNet, vip: IpNet) -> bool {
    vip.contains(&own.addr()) || own.contains(&vip.trunc())
}

/// Whether the kernel must choose this IPv6 address as a source. `own`: the host's other addresses.
pub(crate) fn is_only_source(vip: IpNet, mut own: impl Iterator<Item = IpNet>) -> bool {
    let is_global = |addr| matches!(addr, IpAddr::V6(addr) if addr.segments()[0] >> 13 == 1);
    // IPv6 does not choose by the gateway's subnet, so the VIP would compete with a global address of the host.
    vip.addr().is_ipv6()
        && vip.prefix_len() < 128
        && !own.any(|own| is_global(own.addr()) || overlap(own, vip))
}

fn of_interface(ifindex: u32) -> RangeInclusive<Place> {
    (ifindex, IpNet::default())..=(ifindex, IpAddr::from([255; 4]).into())
}
