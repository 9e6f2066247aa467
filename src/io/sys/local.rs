//! Finds out which addresses this host has, and on which of them its programs listen.

use super::netlink;
use super::sockets::Listener;
use crate::config::{self, Config, Kind, Node, Vip};
use haclusterd_proto::Role;
use haclusterd_proto::problem::{Problem, ProblemKind};
use ipnet::IpNet;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

pub(in crate::io) use crate::engine::reach::WEB_PORTS;

/// The state "listening" in `/proc/net/tcp`.
const LISTENING_STATE: &str = "0A";

/// All addresses of this host, each with its interface.
///
/// # Errors
/// If the kernel does not list them.
pub(crate) fn addresses() -> nix::Result<Vec<(String, IpAddr)>> {
    Ok(networks()?.into_iter().map(|(name, net)| (name, net.addr())).collect())
}

/// Like [`networks`], without the VIPs, which bring a subnet to their owner if they have `real_prefix`. Empty after an error.
pub(crate) fn own_networks(config: &Config) -> Vec<(String, IpNet)> {
    let vips: BTreeSet<IpAddr> =
        config.all_vips().flat_map(config::Vip::all).map(config::Address::ip).collect();
    let mut networks = networks().unwrap_or_default();
    networks.retain(|(_, net)| !vips.contains(&net.addr()));
    networks
}

/// Like [`addresses`], with the prefix lengths.
pub(crate) fn networks() -> nix::Result<Vec<(String, IpNet)>> {
    let ip = |address: SockaddrStorage| {
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip()));
        v4.or_else(|| Some(IpAddr::V6(address.as_sockaddr_in6()?.ip())))
    };
    let network = |entry: InterfaceAddress| {
        // An IPv4 address can have a label such as eth0:1.
        let name = entry.interface_name.split(':').next()?.to_owned();
        Some((name, IpNet::with_netmask(ip(entry.address?)?, ip(entry.netmask?)?).ok()?))
    };
    Ok(getifaddrs()?.filter_map(network).collect())
}

/// Whether an interface exists, and has no MAC address, like most tunnels.
pub(crate) fn lacks_mac(name: &str) -> bool {
    let entries: Vec<_> = getifaddrs().into_iter().flatten().filter(|it| it.interface_name == name).collect();
    let mut lengths = entries.iter().filter_map(|entry| Some(entry.address?.as_link_addr()?.halen()));
    !entries.is_empty() && lengths.all(|length| length != 6)
}

/// Whether an interface is known to be down, or to have no carrier.
#[must_use]
pub(crate) fn is_down(name: &str) -> bool {
    let entry = getifaddrs().ok().and_then(|mut all| all.find(|entry| entry.interface_name == name));
    entry.is_some_and(|entry| !entry.flags.contains(InterfaceFlags::IFF_RUNNING))
}

/// The interface by which the node reaches the others, if it is down or has no carrier. A network manager may then remove the
/// node's address, so without that, `node.interface` stands for it.
#[must_use]
pub(crate) fn lost_link(node: &Node) -> Option<String> {
    interface_with(node.listen.ip()).or_else(|| node.interface.clone()).filter(|name| is_down(name))
}

/// The network interface of this host whose subnet contains the address.
#[must_use]
pub(crate) fn interface_near(addr: IpAddr) -> Option<String> {
    config::interface_near(addr, None, &networks().ok()?).map(str::to_owned)
}

/// The source address of this host's packets to `target`. `None`: there is no route. Sends nothing.
#[must_use]
pub(crate) fn source_to(target: IpAddr) -> Option<IpAddr> {
    let socket = std::net::UdpSocket::bind(if target.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
    socket.connect((target, config::DEFAULT_PORT)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// The interface of this host that has the address. Binding a socket to the address would not prove that there is one, because the host
/// may have `ip_nonlocal_bind` set.
#[must_use]
pub(crate) fn interface_with(addr: IpAddr) -> Option<String> {
    addresses().ok()?.into_iter().find_map(|(name, ip)| (ip == addr).then_some(name))
}

/// Whether an interface of this host has the address.
#[must_use]
pub(crate) fn has_address(addr: IpAddr) -> bool {
    interface_with(addr).is_some()
}

/// Returns true if this host's route to `target` uses the interface with the address `own`.
#[must_use]
pub(crate) fn is_source_to(own: IpAddr, target: IpAddr) -> bool {
    // The source may be a VIP with `real_prefix`.
    source_to(target).is_some_and(|source| source == own || interface_with(source) == interface_with(own))
}

/// A warning for each address of the node that is not assigned to this host.
#[must_use]
pub(crate) fn missing_addresses(node: &Node) -> Vec<String> {
    missing_addresses_by(node, has_address).into_iter().map(|problem| problem.text).collect()
}

/// The warning that no client can reach the web server, because its address is neither assigned to this host nor a VIP.
#[must_use]
pub(crate) fn missing_web_address(config: &Config) -> Option<String> {
    let ip = config.web.as_ref()?.listen.ip().to_canonical();
    let is_vip = config.all_vips().flat_map(Vip::all).any(|address| address.ip() == ip);
    if ip.is_unspecified() || ip.is_loopback() || is_vip || has_address(ip) {
        return None;
    }

    Some(format!(
        "web.listen: {ip} is not assigned to this host, so nobody gets the status page or metrics: add the address, or correct the key"
    ))
}

/// Like [`missing_addresses`], for a caller that knows the host's addresses.
pub(crate) fn missing_addresses_by(node: &Node, has_address: impl Fn(IpAddr) -> bool) -> Vec<Problem> {
    let has_two = node.second_listen.is_some();
    let mut warnings = Vec::new();
    for (key, address) in [("listen", Some(node.listen)), ("second_listen", node.second_listen)] {
        if let Some(ip) = address.map(|addr| addr.ip()).filter(|ip| !ip.is_unspecified() && !has_address(*ip))
        {
            warnings.push(ProblemKind::ListenAddressMissing { ip, key, has_two }.into());
        }
    }
    warnings
}

/// See [`Input::Sockets`](crate::engine::Input::Sockets). Leaves out the listeners that should have accepted a `refused` connection.
#[must_use]
pub(crate) fn sockets(ports: &BTreeSet<u16>, refused: &[SocketAddr]) -> Vec<SocketAddr> {
    let mut sockets = BTreeSet::new();
    for listener in listeners() {
        let port = listener.address.port();
        if !ports.contains(&port) || refused.iter().any(|socket| listener.may_accept(*socket)) {
            continue;
        }

        sockets.insert(listener.address);
        let any_ipv4 = SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));
        if listener.may_accept(any_ipv4) {
            sockets.insert(any_ipv4);
        }
    }
    sockets.into_iter().collect()
}

/// The IDs of all processes. This can block.
pub(in crate::io) fn process_ids() -> impl Iterator<Item = u32> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// All listening sockets. Reading the files takes milliseconds, so they are only for kernels without `tcp_diag`.
pub(in crate::io) fn listeners() -> Vec<Listener> {
    super::sockets::listening().ok().filter(|all| !all.is_empty()).unwrap_or_else(|| listeners_in("self"))
}

/// The listening sockets in the network namespace of a process, which is a number or `self`. The kernel lists them
/// first, so reading stops at the first other socket: there can be very many.
pub(in crate::io) fn listeners_in(process: &str) -> Vec<Listener> {
    let mut listeners = Vec::new();
    for name in ["tcp", "tcp6"] {
        let Ok(file) = File::open(format!("/proc/{process}/net/{name}")) else { continue };
        let lines = BufReader::new(file).lines().skip(1).map_while(Result::ok);
        listeners.extend(lines.map_while(|line| socket(&line)));
    }
    listeners
}

/// Parses a line such as `  0: 0100007F:1F90 00000000:0000 0A 00000000:00000002 …`: number, local address, remote
/// address, state, queues, four other fields, inode. `None`: the socket does not listen.
fn socket(line: &str) -> Option<Listener> {
    let mut fields = line.split_whitespace().skip(1);
    let (addr, port) = fields.next()?.split_once(':')?;
    fields.nth(1).filter(|state| *state == LISTENING_STATE)?;
    let waiting = u32::from_str_radix(fields.next()?.split_once(':')?.1, 16).ok()?;
    let inode = fields.nth(4)?.parse().ok()?;
    // Each group of eight digits is a number in the host's byte order.
    let words: Option<Vec<[u8; 4]>> = addr
        .as_bytes()
        .chunks(8)
        .map(|word| Some(u32::from_str_radix(std::str::from_utf8(word).ok()?, 16).ok()?.to_ne_bytes()))
        .collect();
    let addr = match words?.as_slice() {
        [v4] => IpAddr::V4(Ipv4Addr::from(*v4)),
        v6 => IpAddr::V6(Ipv6Addr::from(<[u8; 16]>::try_from(v6.concat()).ok()?)),
    };
    let address = SocketAddr::new(addr, u16::from_str_radix(port, 16).ok()?);
    Some(Listener { inode, waiting, ..Listener::at(address) })
}

/// Warnings about interfaces that this host does not have.
#[must_use]
pub(crate) fn missing_interfaces(config: &Config) -> Vec<String> {
    let of_vips = config.all_vips().flat_map(|vip| vip.all().filter_map(|address| vip.link_of(address)));
    let of_checks = config.checks.iter().filter_map(|check| match &check.kind {
        Kind::Interface(name) => Some(name.as_str()),
        _ => None,
    });
    let names: BTreeSet<&str> =
        of_vips.chain(of_checks).filter(|_| config.node.role == Role::Member).collect();
    let missing = names.into_iter().filter(|name| netlink::index_of(name).is_none());
    missing.map(|name| ProblemKind::InterfaceMissing { name }.text()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_has_the_loopback_address_but_no_documentation_address() {
        assert!(has_address([127, 0, 0, 1].into()) && !has_address([192, 0, 2, 1].into()));
    }

    #[test]
    #[expect(clippy::print_stdout, reason = "tests/run.sh reports that line")]
    fn listener_counts_for_the_families_that_it_accepts_unless_it_refuses() {
        use socket2::{Domain, Socket, Type};

        for is_ipv6_only in [false, true] {
            let Ok(socket) = Socket::new(Domain::IPV6, Type::STREAM, None) else {
                return println!("NOT RUN: this kernel lacks IPv6");
            };
            socket.set_only_v6(is_ipv6_only).unwrap();
            socket.bind(&SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)).into()).unwrap();
            socket.listen(1).unwrap();
            let port = socket.local_addr().unwrap().as_socket().unwrap().port();

            let found = sockets(&[port].into(), &[]);
            assert_eq!(found.contains(&(Ipv4Addr::UNSPECIFIED, port).into()), !is_ipv6_only);
            assert!(found.contains(&(Ipv6Addr::UNSPECIFIED, port).into()));
            assert_eq!(sockets(&[port].into(), &[(Ipv6Addr::LOCALHOST, port).into()]), []);
        }
    }

    #[cfg(target_endian = "little")]
    #[test]
    fn listening_socket_is_parsed_but_no_connection() {
        let line =
            "   0: 0100007F:1F90 00000000:0000 0A 00000000:0000000B 00:00000000 00000000     0        0 71";
        assert_eq!(
            socket(line),
            Some(Listener { inode: 71, waiting: 11, ..Listener::at(([127, 0, 0, 1], 8080).into()) })
        );
        let line = " 1: 00000000000000000000000001000000:0050 00000000000000000000000000000000:0000 0A 0:0 0 0 0 0 1";
        assert_eq!(socket(line).unwrap().address, "[::1]:80".parse().unwrap());
        assert_eq!(socket(" 2: 0100007F:1F90 0100007F:0050 01 00000000:00000000"), None);
    }
}
