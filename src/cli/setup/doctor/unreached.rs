//! Why clients may not reach an address that this host has, of a VIP or of a virtual router.
//!
//! Each cause can be intended, for example on a gateway. So all are warnings, which do not change the exit code.

use crate::config::{self, Config};
use crate::io::checks;
use crate::io::sys::{local, sysctl};
use futures::future::join_all;
use haclusterd_proto::Role;
use haclusterd_proto::problem::ProblemKind;
use std::collections::BTreeSet;
use std::net::IpAddr;

pub(super) fn warnings(config: &Config) -> Vec<String> {
    let mut warnings = Vec::new();

    for router in config.routers.iter().filter(|router| !router.accept && router.priority < u8::MAX) {
        let is_keepalived_conf = config.is_keepalived_conf();
        warnings.push(ProblemKind::NotAccepted { vip: &router.vip.name, is_keepalived_conf }.text());
    }

    let networks = local::own_networks(config);
    for (ip, name) in announced_by_arp(config) {
        let Some(near) = config::interface_near(ip, Some(name), &networks).filter(|near| *near != name)
        else {
            continue;
        };
        // With these values, an interface only answers for its own addresses.
        let hiding = ["all", near].into_iter().find(|name| matches!(value(name, "arp_ignore"), 1 | 2));

        match hiding {
            // A static route or a hook may still lead the clients here.
            Some(setting) if name == "lo" => {
                warnings.push(ProblemKind::HiddenOnLo { ip, near, setting }.text())
            }
            None if name != "lo" => warnings.push(ProblemKind::SubnetElsewhere { ip, name, near }.text()),
            _ => {}
        }
    }

    warnings.extend(second_interfaces(config));
    config::settings::edit::shortened(warnings)
}

/// Asks on each interface with a VIP. Without `CAP_NET_RAW`, this finds nothing.
fn second_interfaces(config: &Config) -> Vec<String> {
    let mut names: BTreeSet<&str> = announced_by_arp(config).into_iter().map(|(_, name)| name).collect();
    names.remove("lo");
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
        return Vec::new();
    };
    let found = runtime.block_on(join_all(names.iter().map(|name| checks::second_interfaces(name))));

    let mut warnings = Vec::new();
    for (name, others) in names.iter().zip(found) {
        // The kernel answers a probe in spite of `arp_filter`, but not a client.
        for other in others.iter().flatten().filter(|other| answers_for_all(other)) {
            warnings.push(ProblemKind::SecondInterfaceAnswers { name, other }.text());
        }
    }
    warnings
}

/// The IPv4 addresses that clients look for by ARP, each with its interface.
fn announced_by_arp(config: &Config) -> BTreeSet<(IpAddr, &str)> {
    let mut all = BTreeSet::new();

    for vip in config.all_vips().filter(|vip| !vip.announce.is_routed() && config.node.role == Role::Member) {
        for address in vip.all().filter(|address| address.ip().is_ipv4()) {
            all.extend(vip.link_of(address).map(|interface| (address.ip(), interface)));
        }
    }
    all
}

/// Whether the interface answers ARP for the addresses of all interfaces.
fn answers_for_all(interface: &str) -> bool {
    ["all", interface].iter().all(|name| value(name, "arp_ignore") == 0 && value(name, "arp_filter") == 0)
}

/// An IPv4 setting of an interface. 0 if it cannot be read.
fn value(interface: &str, key: &str) -> u8 {
    sysctl::read(&format!("net/ipv4/conf/{interface}/{key}"))
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(0)
}
