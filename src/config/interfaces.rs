//! Checks the names of interfaces, and finds the interfaces of VIPs by their subnets.

use super::{Config, Vip};
use haclusterd_proto::Role;
use ipnet::IpNet;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// Maximum length of an interface name in the kernel: `IFNAMSIZ` without the final zero byte.
const MAX_INTERFACE: usize = 15;

/// Whether the kernel accepts this name for an interface.
pub(super) fn is_interface_name(text: &str) -> bool {
    let legal = |c: char| !c.is_whitespace() && !c.is_control() && c != '/' && c != ':';
    (1..=MAX_INTERFACE).contains(&text.len()) && text.chars().all(legal) && text != "." && text != ".."
}

/// The interface with a subnet that contains the address: `preferred` if it has one, otherwise the one with the smallest.
/// `networks`: the addresses of the host, each with its interface.
#[must_use]
pub(crate) fn interface_near<'n>(
    ip: IpAddr,
    preferred: Option<&str>,
    networks: &'n [(String, IpNet)],
) -> Option<&'n str> {
    let near = networks.iter().filter(|(name, net)| name != "lo" && is_subnet(net) && net.contains(&ip));
    let best = near.min_by_key(|(name, net)| (Some(name.as_str()) != preferred, Reverse(net.prefix_len())));
    best.map(|(name, _)| name.as_str())
}

/// False for a single address, such as a VIP that this host owns.
fn is_subnet(net: &IpNet) -> bool {
    net.prefix_len() < net.max_prefix_len()
}

impl Vip {
    /// Whether this node must look for the VIP's subnet.
    #[must_use]
    pub(crate) fn is_placed_by_subnet(&self) -> bool {
        self.find_interface && !self.has_own_interface && self.interface.as_deref() != Some("lo")
    }
}

impl Config {
    /// Puts each VIP with `find_interface` on the interface with its subnet. If there is none, it stays on its configured
    /// interface, with a warning. `networks`: see [`interface_near`].
    ///
    /// So a VIP's interface is the first of these that applies:
    ///
    /// 1. `lo`, if a cloud or BGP moves the VIP
    /// 2. the `interface` of the `[[vip]]` in the node's file
    /// 3. the interface that `find_interface` finds
    /// 4. the `interface` of the `[[vip]]` in the cluster settings
    /// 5. the `interface` in `[node]`
    pub(crate) fn find_interfaces(&mut self, networks: &[(String, IpNet)]) {
        if self.node.role == Role::Witness {
            return;
        }
        // An owner without another address in a VIP's subnet can have the VIP with its prefix length. That says nothing about the network.
        let vips: BTreeSet<IpAddr> = self.vips.iter().flat_map(Vip::ips).collect();
        let mut networks = networks.to_vec();
        networks.retain(|(_, net)| is_subnet(net) && !vips.contains(&net.addr()));

        for vip in self.vips.iter_mut().filter(|vip| vip.is_placed_by_subnet()) {
            let placed_here = vip.addresses.iter().filter(|address| address.interface.is_none());
            let nets: Vec<IpNet> = placed_here.map(|address| address.net).collect();
            let found =
                nets.iter().find_map(|net| interface_near(net.addr(), vip.interface.as_deref(), &networks));
            if let Some(found) = found {
                vip.interface = Some(found.to_owned());
            // A single address, or one with routes of its own, is meant to be reached through a router.
            } else if let Some(net) = nets.iter().find(|net| is_subnet(net) && vip.routes.is_empty()) {
                let (name, interface) = (&vip.name, vip.interface.as_deref().unwrap_or_default());
                self.lacks.push(format!(
                    "no interface has an address in {}, the subnet of {name}, so clients may not reach it on \
                     {interface}; add such an address, or replace the VIP with `haclusterd vip add` and `vip remove`; if it \
                     is right on {interface} of all nodes, run `haclusterd vip set {name} --interface {interface}`",
                    net.trunc()
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    /// The interface of the VIP, and whether there is a warning.
    fn place(keys: &str) -> (String, bool) {
        let node = "[node]\nname = 'lb1'\nlisten = '10.0.0.11'\ninterface = 'eth0'\n";
        let mut config = Config::parse(&format!("{node}[[vip]]\n{keys}"), Path::new("h.toml")).unwrap();
        let networks = [
            ("eth0", "10.0.0.11/24"),
            ("eth1", "10.1.0.11/24"),
            ("tun0", "10.0.9.1/8"),
            ("eth0", "192.0.2.9/32"),
            ("eth0", "198.51.100.9/24"),
        ];
        config.find_interfaces(&networks.map(|(name, net)| (name.to_owned(), net.parse().unwrap())));
        (config.vips[0].interface.clone().unwrap(), !config.lacks.is_empty())
    }

    #[test]
    fn only_vips_that_ask_for_it_are_placed_by_their_subnet() {
        let find = "find_interface = true\n";
        assert_eq!(place(&format!("{find}addresses = ['10.1.0.9/24']")), ("eth1".into(), false));
        assert_eq!(place(&format!("{find}addresses = ['10.0.0.9/24']")), ("eth0".into(), false));
        assert_eq!(
            place(&format!("{find}addresses = ['10.1.0.9/24']\ninterface = 'eth7'")),
            ("eth7".into(), false)
        );
        assert_eq!(place("addresses = ['10.1.0.9/24']"), ("eth0".into(), false));
    }

    #[test]
    fn subnet_that_the_host_lacks_is_a_warning() {
        assert_eq!(place("find_interface = true\naddresses = ['192.0.2.9/24']"), ("eth0".into(), true));
        assert_eq!(place("find_interface = true\naddresses = ['192.0.2.9/32']"), ("eth0".into(), false));
    }

    #[test]
    fn vip_that_the_host_owns_is_not_an_address_in_its_subnet() {
        assert_eq!(place("find_interface = true\naddresses = ['198.51.100.9/24']"), ("eth0".into(), true));
    }
}
