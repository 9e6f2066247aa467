//! Finds copies of a VIP's addresses that no other host notices, such as those of kube-proxy on `kube-ipvs0`.

use super::interfaces::Interfaces;
use crate::io::sys::sysctl;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The addresses of VIPs that another program has added. This host ignores ARP requests and neighbor solicitations
/// for them.
pub(crate) fn silent(interfaces: &Interfaces) -> BTreeSet<IpAddr> {
    let mut silent = BTreeSet::new();
    let (mut mute, mut strict) = (None, BTreeMap::new());
    // With `balance`, the fence must stay, and the daemon has copies of its own.
    for vip in interfaces.vips.iter().filter(|vip| vip.balance.is_empty()) {
        for address in vip.all() {
            let mut copies = interfaces.host_addresses.places_of(address.ip()).peekable();
            let (Some(_), Some(name)) = (copies.peek(), vip.link_of(address)) else {
                continue;
            };
            let mute = mute.get_or_insert_with(|| mute_links(interfaces));
            let own_link = interfaces.link_of(vip, address).map(|link| link.index);
            if copies.all(|(index, _)| mute.contains(&index) && Some(index) != own_link)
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
    interfaces.links.values().filter(|link| !link.up || !link.arp).map(|link| link.index).collect()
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
