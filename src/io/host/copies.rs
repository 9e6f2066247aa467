//! Finds copies of a VIP's addresses that no other host notices, such as those of kube-proxy on `kube-ipvs0`.

use super::interfaces::Interfaces;
use crate::io::sys::sysctl;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The addresses of VIPs that another program has added, but for which this host answers neither ARP requests nor
/// neighbor solicitations.
pub fn silent(interfaces: &Interfaces) -> BTreeSet<IpAddr> {
    let mut silent = BTreeSet::new();
    let own: BTreeSet<IpAddr> = interfaces.host_addresses.iter().map(|(_, net)| net.addr()).collect();
    let mut mute = None;
    for vip in &interfaces.vips {
        // With `balance`, the fence must stay, and the daemon has copies of its own.
        for address in vip.all().filter(|address| own.contains(&address.ip()) && vip.balance.is_empty()) {
            let Some(name) = vip.link_of(address) else { continue };
            let mute = mute.get_or_insert_with(|| mute_links(interfaces));
            let own_link = interfaces.link_of(vip, address).map(|link| link.index);
            let mut copies = interfaces.host_addresses.iter().filter(|(_, net)| net.addr() == address.ip());
            if copies.all(|(index, _)| mute.contains(index) && Some(*index) != own_link)
                && (address.ip().is_ipv6() || answers_only_for_itself(name))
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

/// By default, an interface answers ARP requests for the addresses of all others too.
fn answers_only_for_itself(interface: &str) -> bool {
    // The kernel uses the higher of the two values.
    let values =
        ["all", interface].map(|name| sysctl::read(&format!("net/ipv4/conf/{name}/arp_ignore")).ok());
    values.iter().flatten().max().is_some_and(|value| value == "1" || value == "2")
}
