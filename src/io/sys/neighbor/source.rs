//! Chooses the address from which this host asks a neighbor.
//!
//! A question without one is a probe. For IPv6, that is duplicate address detection, and a router that is just starting
//! gives its address up for good (RFC 4862, 5.4.3). Port security drops the probes of both families.

use haclusterd_proto::MacAddr;
use ipnet::IpNet;
use std::net::IpAddr;

/// The address among `own` that is in the neighbor's subnet, or otherwise link-local.
pub(crate) fn among(own: impl Iterator<Item = IpNet>, neighbor: IpAddr) -> Option<IpAddr> {
    let mut link_local = None;
    for net in own {
        if net.contains(&neighbor) {
            return Some(net.addr());
        }
        if neighbor.is_ipv6() && matches!(net.addr(), IpAddr::V6(addr) if addr.is_unicast_link_local()) {
            link_local.get_or_insert(net.addr());
        }
    }
    link_local
}

/// Like [`among`], but IPv6 falls back to the [`derived`] address.
pub(crate) fn choose(own: impl Iterator<Item = IpNet>, mac: MacAddr, neighbor: IpAddr) -> Option<IpAddr> {
    let found = among(own, neighbor);
    if found.is_some() || neighbor.is_ipv4() {
        return found;
    }
    Some(derived(mac))
}

/// The link-local address that follows from a MAC address (RFC 4291, appendix A). A packet socket gets the answer even if
/// the host lacks that address.
pub(crate) fn derived(mac: MacAddr) -> IpAddr {
    let [a, b, c, d, e, f] = mac.0;
    [0xfe, 0x80, 0, 0, 0, 0, 0, 0, a ^ 2, b, c, 0xff, 0xfe, d, e, f].into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_ipv4_neighbor_outside_the_subnets_gets_a_probe() {
        for (own, neighbor, source) in [
            ("10.0.1.5/24 10.0.0.5/24", "10.0.0.1", "10.0.0.5"),
            ("10.0.0.5/32 fe80::5/64", "10.0.0.1", "none"),
            ("fe80::5/64 fd00::5/64", "fd00::1", "fd00::5"),
            ("fd01::5/64 fe80::5/64", "fd00::1", "fe80::5"),
            ("10.0.0.5/24", "fe80::1", "fe80::5054:ff:fe12:3456"),
        ] {
            let own = own.split(' ').map(|net| net.parse().unwrap());
            let mac = MacAddr([0x52, 0x54, 0, 0x12, 0x34, 0x56]);
            assert_eq!(choose(own, mac, neighbor.parse().unwrap()), source.parse().ok(), "{neighbor}");
        }
    }
}
