//! Problems of this host, which are found without the daemon.

use super::{check, firewall};
use crate::config::{Config, Vip};
use crate::io::cloud;
use crate::io::sys::{clock, local, netlink, sysctl};
use haclusterd_proto::problem::ProblemKind;
use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::path::Path;

/// Minimum MTU in bytes, so that QUIC's smallest packets fit, also with IPv6 (RFC 9000 14).
const MIN_MTU: u32 = 1280;

pub(super) fn problems(config: &Config, state_dir: &Path) -> Vec<String> {
    let capabilities = netlink::check_capabilities().err().map(|error| error.to_string());
    let state_dir = state_dir_problem(state_dir);
    capabilities
        .into_iter()
        .chain(local::missing_addresses(&config.node))
        .chain(local::missing_web_address(config))
        .chain(state_dir)
        .chain(check::kernel_lacks(config.node.role))
        .chain(firewall::saved_fence())
        .chain(of_interfaces(config))
        .chain(cloud::missing(config))
        .chain(clock_problem())
        .collect()
}

pub(super) fn of_interfaces(config: &Config) -> Vec<String> {
    let names: BTreeSet<&str> =
        config.all_vips().filter_map(|vip| vip.interface.as_deref()).filter(|name| *name != "lo").collect();
    names.iter().flat_map(|name| interface_problems(name, config)).collect()
}

/// Tries to write to the state directory, because the daemon must store new voter sets there.
fn state_dir_problem(dir: &Path) -> Option<String> {
    let file = dir.join(".writable");
    let written = fs::write(&file, [0; 4096]);
    let _ = fs::remove_file(&file);
    let error = written.err().filter(|_| dir.exists())?;
    Some(ProblemKind::DirectoryUnwritable { dir, error: &error.to_string() }.text())
}

fn interface_problems(name: &str, config: &Config) -> Vec<String> {
    if netlink::index_of(name).is_none() {
        return vec![ProblemKind::InterfaceMissing { name }.text()];
    }
    let mut problems = Vec::new();
    if let Some(mtu) = mtu(name).filter(|mtu| *mtu < MIN_MTU) {
        problems.push(ProblemKind::SmallMtu { name, mtu, min: MIN_MTU }.text());
    }
    let is_here = |vip: &Vip| vip.interface.as_deref() == Some(name);
    // IFF_MULTICAST, as in linux/if.h.
    let has_multicast = flags(name).is_none_or(|flags| flags & 0x1000 != 0);
    if !has_multicast && config.routers.iter().any(|router| router.peers.is_empty() && is_here(&router.vip)) {
        problems.push(ProblemKind::NoMulticast { name }.text());
    }
    let has_ipv6 = |vip: &Vip| is_here(vip) && vip.all().any(|address| address.ip().is_ipv6());
    if sysctl_is(&format!("net/ipv6/conf/{name}/disable_ipv6"), "1") && config.all_vips().any(has_ipv6) {
        problems.push(ProblemKind::Ipv6Disabled { name }.text());
    }
    // The kernel uses the higher of the two values.
    let rp_filter = ["all", name].map(|key| sysctl::read(&format!("net/ipv4/conf/{key}/rp_filter")).ok());
    let is_strict = rp_filter.iter().flatten().max().is_some_and(|value| value == "1");
    if is_strict && let Some(other) = other_return_path(name, config) {
        problems.push(ProblemKind::StrictReturnPath { name, other: &other }.text());
    }
    let with = |key, value| {
        ["all", name].into_iter().filter(move |name| sysctl_is(&format!("net/ipv4/conf/{name}/{key}"), value))
    };
    problems.extend(with("arp_ignore", "8").map(|name| ProblemKind::ArpIgnored { name }.text()));
    problems.extend(with("proxy_arp", "1").map(|name| ProblemKind::ProxyArp { name }.text()));
    problems
}

/// Returns the interface through which answers leave, if it is not `name`. Tests a client in each VIP's subnet, and one on
/// the internet.
fn other_return_path(name: &str, config: &Config) -> Option<String> {
    let vips = config.all_vips().filter(|vip| vip.interface.as_deref() == Some(name)).flat_map(Vip::all);
    let subnets = vips.map(|address| address.net).filter(|net| net.addr().is_ipv4());
    let internet_client = IpAddr::from([192, 0, 2, 1]);
    let clients: BTreeSet<IpAddr> =
        subnets.map(|net| net.hosts().find(|host| *host != net.addr()).unwrap_or(internet_client)).collect();
    let clients = clients.into_iter().chain([internet_client]);
    clients.filter_map(netlink::interface_to).find(|other| other != name && other != "lo")
}

fn clock_problem() -> Option<String> {
    (!clock::is_synchronized()).then(|| ProblemKind::ClockUnsynchronized.text())
}

fn sysctl_is(key: &str, value: &str) -> bool {
    sysctl::read(key).is_ok_and(|text| text == value)
}

fn mtu(interface: &str) -> Option<u32> {
    read_attribute(interface, "mtu")?.parse().ok()
}

fn flags(interface: &str) -> Option<u32> {
    u32::from_str_radix(read_attribute(interface, "flags")?.trim_start_matches("0x"), 16).ok()
}

fn read_attribute(interface: &str, name: &str) -> Option<String> {
    let text = fs::read_to_string(format!("/sys/class/net/{interface}/{name}")).ok()?;
    Some(text.trim().to_owned())
}
