//! The interfaces that a VIP or a virtual router needs besides its own.

use crate::config::{Vip, Vrrp};
use ipnet::IpNet;

/// The names of these interfaces. If the addresses follow one of the `routers`, keepalived's rules apply.
pub(super) fn further_links<'a>(vip: &'a Vip, routers: &[Vrrp]) -> Vec<&'a str> {
    let has_router = routers.iter().any(|router| router.vip.id == vip.id);
    let mut names: Vec<&str> = vip.all().filter_map(|address| address.interface.as_deref()).collect();
    for route in vip.routes.iter().filter(|route| !has_router || route.hops.len() == 1) {
        names.extend(route.hops.iter().filter_map(|hop| hop.dev.as_deref()));
    }
    if has_router {
        names.extend(vip.rules.iter().filter_map(|rule| rule.iif.as_deref()));
    }
    names.retain(|name| Some(*name) != vip.interface.as_deref());
    for router in routers {
        if router.vip.id == vip.id || router.part_of == Some(vip.id) {
            names.retain(|name| !router.untracked.iter().any(|other| other == name));
        }
        // An interface with a virtual MAC only exists on the master.
        if let Some(own) = &router.vip.virtual_mac {
            names.retain(|name| *name != own.interface);
        }
    }
    names
}

/// The further interface without which no client reaches the VIP. `None` if there are several, because other nodes cannot
/// tell which one is down. `networks`: this host's own, each with its interface.
pub(crate) fn only_link<'a>(vip: &'a Vip, routers: &[Vrrp], networks: &[(String, IpNet)]) -> Option<&'a str> {
    let mut names = further_links(vip, routers);
    names.dedup();

    let [name] = names[..] else { return None };
    let has_all = vip.all().all(|address| vip.link_of(address) == Some(name));

    // Linux answers for an IPv4 address on each interface.
    let mut others = networks.iter().filter(|(link, _)| link != name);
    let has_other_way = others.any(|(_, net)| vip.ips().any(|ip| ip.is_ipv4() && net.contains(&ip)));

    (has_all && !has_other_way).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use std::path::Path;

    #[test]
    fn virtual_router_needs_the_links_that_keepalived_tracks() {
        for (keys, expected) in [
            ("", "a"),
            ("untracked_interfaces = ['a']", ""),
            ("track_link = false\nexcluded = ['10.2.0.9 dev b', '10.3.0.9 dev eth0']", "a b"),
            ("routes = ['10.5.0.0/16 dev b', '10.6.0.0/16 via 10.0.0.2']", "a b"),
            ("routes = ['10.5.0.0/16 nexthop via 10.2.0.2 dev b nexthop via 10.3.0.2 dev c']", "a"),
            ("rules = ['iif b table 5 priority 9']", "a b"),
            ("virtual_mac = true\nvirtual_mac_interface = 'b'\nroutes = ['10.5.0.0/16 dev b']", "a"),
        ] {
            let text = format!(
                "[node]\nname = 'n'\nlisten = '10.0.0.1'\ninterface = 'eth0'\n\
                 [[vrrp]]\nvrid = 51\naddresses = ['10.0.0.9', '10.1.0.9 dev a']\n{keys}"
            );
            let routers = Config::parse(&text, Path::new("t.toml")).unwrap().routers;
            assert_eq!(further_links(&routers[0].vip, &routers).join(" "), expected, "{keys}");
        }
    }

    #[test]
    fn only_link_has_all_addresses_and_is_the_only_further_one() {
        let networks = [("eth0", "10.0.0.1/24"), ("a", "10.1.0.11/24")];
        let networks = networks.map(|(name, net)| (name.to_owned(), net.parse().unwrap()));

        for (keys, expected) in [
            ("addresses = ['10.1.0.1/24 dev a', '10.1.0.2/24 dev a']", Some("a")),
            ("addresses = ['10.1.0.1/32 dev a']", Some("a")),
            ("addresses = ['10.0.0.9/32 dev a']", None),
            ("addresses = ['10.1.0.1/24 dev a', '10.0.0.9/24']", None),
            ("addresses = ['10.1.0.1/24 dev a', '10.2.0.1/24 dev b']", None),
            ("addresses = ['10.1.0.1/24 dev a']\nroutes = ['10.5.0.0/16 dev b']", None),
            ("addresses = ['10.0.0.9/24']\nroutes = ['10.5.0.0/16 dev b']", None),
        ] {
            let text =
                format!("[node]\nname = 'n'\nlisten = '10.0.0.1'\n[[vip]]\ninterface = 'eth0'\n{keys}");
            let config = Config::parse(&text, "t.toml".as_ref()).unwrap();
            assert_eq!(only_link(&config.vips[0], &[], &networks), expected, "{keys}");
        }
    }
}
