//! Finds copies of a VIP's addresses that no other host notices, such as those of kube-proxy on `kube-ipvs0`.

use super::interfaces::Interfaces;
use crate::io::sys::sysctl;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The addresses of VIPs that another program has added. This host ignores ARP requests and neighbor solicitations
/// for them.
pub fn silent(interfaces: &Interfaces) -> BTreeSet<IpAddr> {
    let mut silent = BTreeSet::new();
    let mut copies: BTreeMap<IpAddr, Vec<u32>> = BTreeMap::new();
    for (index, net) in &interfaces.host_addresses {
        copies.entry(net.addr()).or_default().push(*index);
    }
    let (mut mute, mut strict) = (None, BTreeMap::new());
    // With `balance`, the fence must stay, and the daemon has copies of its own.
    for vip in interfaces.vips.iter().filter(|vip| vip.balance.is_empty()) {
        for address in vip.all() {
            let (Some(copies), Some(name)) = (copies.get(&address.ip()), vip.link_of(address)) else {
                continue;
            };
            let mute = mute.get_or_insert_with(|| mute_links(interfaces));
            let own_link = interfaces.link_of(vip, address).map(|link| link.index);
            if copies.iter().all(|index| mute.contains(index) && Some(*index) != own_link)
                && (address.ip().is_ipv6() || *strict.entry(name).or_insert_with(|| has_strict_arp(name)))
            {
                silent.insert(address.ip());
            }
        }
    }
    silent
}

/// The indexes of the interfaces that answer no requests.
fn mute_links(interfaces: &Interfaces) -> BTreeSet<u32> {
    let all = getifaddrs().into_iter().flatten();
    let without_arp =
        all.filter(|it| it.flags.intersects(InterfaceFlags::IFF_NOARP | InterfaceFlags::IFF_LOOPBACK));
    let without_arp: BTreeSet<String> = without_arp.map(|it| it.interface_name).collect();
    let mute = interfaces.links.iter().filter(|(name, link)| !link.up || without_arp.contains(*name));
    mute.map(|(_, link)| link.index).collect()
}

/// By default, an interface answers ARP requests for the addresses of all others too, and names them in its own requests.
fn has_strict_arp(interface: &str) -> bool {
    // The kernel uses the higher of the two values.
    let value = |key: &str| {
        let values = ["all", interface].map(|name| sysctl::read(&format!("net/ipv4/conf/{name}/{key}")).ok());
        values.into_iter().flatten().max().unwrap_or_default()
    };
    matches!(value("arp_ignore").as_str(), "1" | "2") && value("arp_announce") == "2"
}
