//! How the network learns which host has a VIP: the keys `cloud` and `announce`.

use super::error::Fault;
use super::{Config, Route, Vip, routing};
use haclusterd_proto::Term;
use haclusterd_proto::cloud::Cloud;
use ipnet::{IpNet, Ipv6Net};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// How the network learns which host has a VIP.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Announce {
    /// By gratuitous ARP and unsolicited neighbor advertisements.
    #[default]
    Arp,
    /// The same, and an operator has confirmed that this is enough although the host runs in a cloud.
    NoCloud,
    /// The owner calls this cloud's API.
    Cloud(Cloud),
    /// The owner's BGP daemon exports the VIP.
    Bgp,
}

impl Announce {
    /// Parses the value of `cloud`.
    pub(crate) fn parse_cloud(word: &str) -> Result<Announce, Fault> {
        match word {
            "none" => Ok(Announce::NoCloud),
            _ => word
                .parse()
                .map(Announce::Cloud)
                .map_err(|_| Fault::expected(Cloud::ALL.map(Cloud::as_str).join(", ") + " or none", word)),
        }
    }

    /// Parses the value of `announce`.
    pub(crate) fn parse(word: &str) -> Result<Announce, Fault> {
        match word {
            "arp" => Ok(Announce::Arp),
            "bgp" => Ok(Announce::Bgp),
            _ => Err(Fault::expected("arp or bgp", word)),
        }
    }

    #[must_use]
    pub(crate) fn cloud(self) -> Option<Cloud> {
        if let Announce::Cloud(cloud) = self { Some(cloud) } else { None }
    }

    /// Whether a router sends the VIP's packets to the owner without ARP. The VIP is then on the loopback interface.
    #[must_use]
    pub(crate) fn is_routed(self) -> bool {
        matches!(self, Announce::Cloud(_) | Announce::Bgp)
    }

    /// The addresses that can only move together with this one. On Hetzner Cloud, a floating IP for IPv6 is a whole /64.
    #[must_use]
    pub(crate) fn moved_network(self, ip: IpAddr) -> IpNet {
        match (self, ip) {
            (Announce::Cloud(Cloud::Hetzner), IpAddr::V6(ip)) => Ipv6Net::new_assert(ip, 64).trunc().into(),
            _ => ip.into(),
        }
    }
}

/// False for private and shared addresses (RFC 1918, RFC 6598).
#[must_use]
pub(crate) fn is_public_ipv4(ip: IpAddr) -> bool {
    matches!(ip, IpAddr::V4(ip) if !ip.is_private() && !matches!(ip.octets(), [100, 64..128, ..]))
}

impl Vip {
    /// The routes from which BIRD learns the VIP and its metric. There are none without `announce = "bgp"`.
    pub(crate) fn bgp_routes(&self, term: Term) -> impl Iterator<Item = Route> {
        // Because of `src`, the kernel removes an IPv4 route when the address expires.
        let exported = self.ips().filter(|_| self.announce == Announce::Bgp);
        exported.filter_map(move |ip| {
            routing::route(&format!("{ip} dev lo src {ip} metric {}", term.metric()), ip.is_ipv6()).ok()
        })
    }

    /// The metric of the addresses, from which FRR learns it. `None` without `announce = "bgp"`.
    #[must_use]
    pub(crate) fn bgp_metric(&self, term: Term) -> Option<u32> {
        // The kernel adds a route with this metric for an IPv6 address. It must differ from the one for BIRD.
        (self.announce == Announce::Bgp).then(|| term.metric() + 1)
    }
}

impl Config {
    /// A warning for each network that a cloud moves as a whole, but in which several VIPs have addresses. Such a
    /// configuration is valid, so that a cluster that has it keeps running.
    #[must_use]
    pub(crate) fn shared_networks(&self) -> Vec<String> {
        self.vips_by_shared_network().iter().map(|(network, vips)| describe_sharing(*network, vips)).collect()
    }

    /// # Errors
    /// If more VIPs share such a network than in the `present` configuration.
    pub(crate) fn refuse_new_sharing(&self, present: Option<&Config>) -> Result<(), String> {
        let before = present.map(Config::vips_by_shared_network).unwrap_or_default();
        for (network, vips) in self.vips_by_shared_network() {
            if before.get(&network).is_none_or(|known| known.len() < vips.len()) {
                return Err(describe_sharing(network, &vips));
            }
        }
        Ok(())
    }

    fn vips_by_shared_network(&self) -> BTreeMap<IpNet, Vec<&str>> {
        let mut networks: BTreeMap<IpNet, Vec<&str>> = BTreeMap::new();
        for vip in self.vips.iter().filter(|vip| vip.announce.cloud().is_some()) {
            for ip in vip.ips() {
                let names = networks.entry(vip.announce.moved_network(ip)).or_default();
                if !names.contains(&vip.name.as_str()) {
                    names.push(&vip.name);
                }
            }
        }
        networks.retain(|_, names| names.len() > 1);
        networks
    }
}

fn describe_sharing(network: IpNet, vips: &[&str]) -> String {
    format!(
        "the VIPs {} share the floating IP {network}, so two owners would keep taking it from each other; put its \
         addresses into one VIP, or give each VIP a floating IP of its own",
        vips.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use crate::config::{Config, Kind};
    use haclusterd_proto::settings::Settings;
    use std::path::Path;

    const NODE: &str = "[node]\nname = 'a'\nlisten = '10.0.0.1'\n";
    const VIP: &str = "[[vip]]\naddresses = ['10.0.0.9/24']\n";

    fn parse(text: &str) -> Result<Config, String> {
        Config::parse(&format!("{NODE}{text}"), Path::new("h.toml")).map_err(|error| error.to_string())
    }

    #[test]
    fn one_line_is_enough_and_joining_nodes_get_it() {
        for line in ["cloud = 'aws'", "announce = 'bgp'"] {
            let config = parse(&format!("{VIP}{line}")).unwrap();
            assert_eq!(config.vips[0].interface.as_deref(), Some("lo"));
            assert!(config.finish(&config.vips[0]).is_zero());
            assert_eq!(config.checks.iter().any(|check| check.kind == Kind::Bgp), line.contains("bgp"));
            assert_eq!(parse(&config.shared_toml()).unwrap().vips, config.vips);
        }
    }

    #[test]
    fn cluster_settings_decide_whether_the_vip_is_on_lo() {
        for (own, shared, interface) in [("", "cloud = 'aws'", "lo"), ("cloud = 'aws'", "", "eth0")] {
            let settings = Settings { version: 1, text: format!("{VIP}{shared}") };
            let config = Config::parse_with(
                &format!("{NODE}interface = 'eth0'\n{VIP}{own}"),
                Path::new("h.toml"),
                Some(&settings),
            );
            assert_eq!(config.unwrap().vips[0].interface.as_deref(), Some(interface));
        }
    }

    /// A VIP for each word of `vips`, with the addresses between its commas.
    fn in_cloud(cloud: &str, vips: &str) -> Config {
        let table =
            |vip: &str| format!("[[vip]]\ncloud = '{cloud}'\naddresses = ['{}']\n", vip.replace(',', "', '"));
        parse(&vips.split(' ').map(table).collect::<String>()).unwrap()
    }

    #[test]
    fn only_vips_in_one_floating_network_are_reported() {
        for (cloud, vips, is_shared) in [
            ("hetzner", "2001:db8:7::1 2001:db8:7:0:8000::2", true),
            ("hetzner", "203.0.113.1,2001:db8:7::1/48 203.0.113.2,2001:db8:7::2/128", true),
            ("hetzner", "2001:db8:7::1,2001:db8:7::2", false),
            ("hetzner", "2001:db8:7::1/48 2001:db8:7:1::1/48", false),
            ("hetzner", "203.0.113.1/24 203.0.113.2/24", false),
            ("aws", "2001:db8:7::1 2001:db8:7::2", false),
        ] {
            let config = in_cloud(cloud, vips);
            assert_eq!(config.advice().concat().contains("2001:db8:7::/64"), is_shared, "{vips}");
            assert_eq!(config.refuse_new_sharing(None).is_err(), is_shared, "{vips}");
        }
    }

    #[test]
    fn shared_floating_network_may_stay_but_gets_no_further_vip() {
        let two = in_cloud("hetzner", "2001:db8::1 2001:db8::2");
        let three = in_cloud("hetzner", "2001:db8::1 2001:db8::2 2001:db8::3");
        assert_eq!(two.refuse_new_sharing(Some(&two)), Ok(()));
        assert_eq!(two.refuse_new_sharing(Some(&three)), Ok(()));
        assert!(three.refuse_new_sharing(Some(&two)).is_err());
        assert!(two.refuse_new_sharing(Some(&in_cloud("aws", "2001:db8::1 2001:db8::2"))).is_err());
    }

    #[test]
    fn mistakes_name_line_and_key() {
        for (keys, message) in [
            (
                "cloud = 'gcp'",
                "h.toml:6: vip.cloud: expected aws, azure, digitalocean, google, hetzner, oracle or none",
            ),
            ("cloud = 'aws'\nannounce = 'bgp'", "h.toml:7: vip.announce: conflicts with cloud"),
            (
                "[[vip]]\naddresses = ['203.0.113.1', '203.0.113.2']\ncloud = 'aws'",
                "AWS gives a host only one public VIP",
            ),
            ("cloud = 'aws'\nbalance = [80]", "h.toml:7: vip.balance: "),
        ] {
            let error = parse(&format!("{VIP}{keys}")).unwrap_err();
            assert!(error.contains(message), "{error}");
        }
    }
}
