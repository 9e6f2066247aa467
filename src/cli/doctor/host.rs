//! Problems of this host, which are found without the daemon.

use super::{check, firewall};
use crate::config::{Config, Vip};
use crate::io::cloud;
use crate::io::sys::{clock, local, netlink, sysctl};
use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::path::Path;

/// Minimum MTU in bytes, so that QUIC's smallest packets fit, also with IPv6 (RFC 9000 14).
const MIN_MTU: u32 = 1280;

pub(super) fn problems(config: &Config, state_dir: &Path) -> Vec<String> {
    let capabilities = netlink::check_capabilities().err().map(|error| error.to_string());
    let names: BTreeSet<&str> =
        config.all_vips().filter_map(|vip| vip.interface.as_deref()).filter(|name| *name != "lo").collect();
    let interfaces = names.iter().flat_map(|name| interface_problems(name, config));
    let state_dir = state_dir_problem(state_dir);
    capabilities
        .into_iter()
        .chain(local::missing_addresses(&config.node))
        .chain(state_dir)
        .chain(check::kernel_lacks(config))
        .chain(firewall::saved_fence())
        .chain(interfaces)
        .chain(cloud::missing(config))
        .chain(clock_problem())
        .collect()
}

/// Tries to write to the state directory, because the daemon must store new voter sets there.
fn state_dir_problem(dir: &Path) -> Option<String> {
    let file = dir.join(".writable");
    let written = fs::write(&file, [0; 4096]);
    let _ = fs::remove_file(&file);
    let error = written.err().filter(|_| dir.exists())?;
    let dir = dir.display();
    Some(format!("{dir} cannot be written to ({error}): free space there, or mount it read-write"))
}

fn interface_problems(name: &str, config: &Config) -> Vec<String> {
    if netlink::index_of(name).is_none() {
        return vec![format!("interface {name} does not exist: create it, or correct `interface`")];
    }
    let mut problems = Vec::new();
    if let Some(mtu) = mtu(name).filter(|mtu| *mtu < MIN_MTU) {
        problems.push(format!(
            "{name} has an MTU of {mtu} bytes, but QUIC needs {MIN_MTU}: ip link set {name} mtu 1500"
        ));
    }
    let is_here = |vip: &Vip| vip.interface.as_deref() == Some(name);
    // IFF_MULTICAST, as in linux/if.h.
    let has_multicast = flags(name).is_none_or(|flags| flags & 0x1000 != 0);
    if !has_multicast && config.routers.iter().any(|router| router.peers.is_empty() && is_here(&router.vip)) {
        problems.push(format!(
            "{name} has no multicast, which its virtual routers need: ip link set {name} multicast on, or set \
             unicast_peers"
        ));
    }
    let has_ipv6 = |vip: &Vip| is_here(vip) && vip.all().any(|address| address.ip().is_ipv6());
    if sysctl_is(&format!("net/ipv6/conf/{name}/disable_ipv6"), "1") && config.all_vips().any(has_ipv6) {
        problems.push(format!(
            "IPv6 is disabled on {name}, but a VIP there has an IPv6 address: \
             sysctl -w net.ipv6.conf.{name}.disable_ipv6=0"
        ));
    }
    // The kernel uses the higher of the two values.
    let rp_filter = ["all", name].map(|key| sysctl::read(&format!("net/ipv4/conf/{key}/rp_filter")).ok());
    let is_strict = rp_filter.iter().flatten().max().is_some_and(|value| value == "1");
    if is_strict && let Some(other) = other_return_path(name, config) {
        problems.push(format!(
            "net.ipv4.conf.{name}.rp_filter = 1 drops requests to VIPs on {name} from clients that this host reaches \
             through {other}: sysctl -w net.ipv4.conf.{name}.rp_filter=2"
        ));
    }
    for (key, bad, effect) in [
        ("arp_ignore", "8", "this host answers no ARP requests, so no client can find a VIP here"),
        ("proxy_arp", "1", "this host can answer for a VIP of another node"),
    ] {
        for interface in ["all", name] {
            if sysctl_is(&format!("net/ipv4/conf/{interface}/{key}"), bad) {
                problems.push(format!(
                    "net.ipv4.conf.{interface}.{key} = {bad}: {effect}: sysctl -w net.ipv4.conf.{interface}.{key}=0"
                ));
            }
        }
    }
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
    (!clock::is_synchronized()).then(|| {
        "this host's clock is not synchronized, so join tokens can appear expired: run chrony or systemd-timesyncd; \
         the owners of VIPs do not depend on the clock"
            .into()
    })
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
