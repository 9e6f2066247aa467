//! Finds out which addresses this host has, and on which of them its programs listen.

use crate::config::{Config, Kind, Vip};
use ipnet::IpNet;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::sys::socket::SockaddrStorage;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// nginx's usual ports.
const WEB_PORTS: [u16; 2] = [80, 443];
/// The state "listening" in these files.
const LISTENING_STATE: &str = "0A";
const TCP4_PATH: &str = "/proc/net/tcp";
const TCP6_PATH: &str = "/proc/net/tcp6";

/// All addresses of this host, each with its interface.
///
/// # Errors
/// If the kernel does not list them.
pub fn addresses() -> nix::Result<Vec<(String, IpAddr)>> {
    Ok(networks()?.into_iter().map(|(name, net)| (name, net.addr())).collect())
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

/// The network interface of this host whose subnet contains the address.
#[must_use]
pub fn interface_near(addr: IpAddr) -> Option<String> {
    let near = networks().ok()?.into_iter().filter(|(name, net)| name != "lo" && net.contains(&addr));
    near.min_by_key(|(_, net)| std::cmp::Reverse(net.prefix_len())).map(|(name, _)| name)
}

/// The source address of this host's packets to `target`. `None`: there is no route. Sends nothing.
#[must_use]
pub fn source_to(target: IpAddr) -> Option<IpAddr> {
    let socket = std::net::UdpSocket::bind(if target.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
    socket.connect((target, crate::config::DEFAULT_PORT)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// The interface of this host that has the address. Binding a socket to the address would not prove that there is one, because the host
/// may have `ip_nonlocal_bind` set.
#[must_use]
pub fn interface_with(addr: IpAddr) -> Option<String> {
    addresses().ok()?.into_iter().find_map(|(name, ip)| (ip == addr).then_some(name))
}

/// Whether an interface of this host has the address.
#[must_use]
pub fn has_address(addr: IpAddr) -> bool {
    interface_with(addr).is_some()
}

/// The warning if `node.listen` is not assigned to this host.
#[must_use]
pub fn not_assigned(listen: IpAddr) -> String {
    format!(
        "{listen} is not assigned to this host, so no other node reaches it: add the address, or correct \
         node.listen"
    )
}

/// Whether a program listens on this address, or on its port of all addresses.
#[must_use]
pub fn listens(address: SocketAddr) -> bool {
    let covers = |ip: IpAddr| ip == address.ip() || ip.is_unspecified() && ip.is_ipv4() == address.is_ipv4();
    listening().iter().any(|socket| socket.port() == address.port() && covers(socket.ip()))
}

/// The addresses and ports on which the checked nginx accepts connections to VIPs. Those that cover all addresses come
/// first. Empty if no nginx is checked.
#[must_use]
pub fn sockets(config: &Config) -> Vec<SocketAddr> {
    // The port of a check is not enough, because it may be closed to other hosts.
    let mut ports: Vec<u16> = WEB_PORTS.into();
    let mut is_checked = false;
    for check in &config.checks {
        let http = match &check.kind {
            Kind::Http(http) => Some(http),
            Kind::Nginx(nginx) => nginx.request.as_ref(),
            _ => continue,
        };
        is_checked = true;
        ports.extend(http.map(|http| http.url.address.port()));
    }
    if !is_checked {
        return Vec::new();
    }
    let vips: Vec<IpAddr> = config.vips.iter().flat_map(Vip::all).map(|address| address.ip()).collect();
    let serves = |socket: &SocketAddr| {
        ports.contains(&socket.port()) && (socket.ip().is_unspecified() || vips.contains(&socket.ip()))
    };
    let mut sockets: Vec<SocketAddr> = listening().into_iter().filter(serves).collect();
    sockets.sort_unstable_by_key(|socket| (!socket.ip().is_unspecified(), *socket));
    sockets.dedup();
    sockets
}

/// All listening sockets. Reading the files takes milliseconds, so they are only for kernels without `tcp_diag`.
fn listening() -> Vec<SocketAddr> {
    let found = super::sockets::listening().ok().filter(|all| !all.is_empty());
    found.unwrap_or_else(|| {
        [TCP4_PATH, TCP6_PATH].into_iter().flat_map(listening_in).map(SocketAddr::from).collect()
    })
}

/// The addresses and ports in one of these files. The kernel lists listening sockets first, so reading stops at the
/// first other socket: there can be very many.
fn listening_in(path: &str) -> Vec<(IpAddr, u16)> {
    let Ok(file) = File::open(path) else { return Vec::new() };
    let lines = BufReader::new(file).lines().skip(1).map_while(Result::ok);
    lines.map_while(|line| socket(&line)).collect()
}

/// Parses a line such as `  0: 0100007F:1F90 00000000:0000 0A …`: number, local address, remote address, state. `None`:
/// the socket does not listen.
fn socket(line: &str) -> Option<(IpAddr, u16)> {
    let mut fields = line.split_whitespace().skip(1);
    let (addr, port) = fields.next()?.split_once(':')?;
    fields.nth(1).filter(|state| *state == LISTENING_STATE)?;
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
    Some((addr, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_has_the_loopback_address_but_no_documentation_address() {
        assert!(has_address([127, 0, 0, 1].into()) && !has_address([192, 0, 2, 1].into()));
    }

    #[cfg(target_endian = "little")]
    #[test]
    fn listening_socket_is_parsed_but_no_connection() {
        let line =
            "   0: 0100007F:1F90 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 1";
        assert_eq!(socket(line), Some(([127, 0, 0, 1].into(), 8080)));
        let line = " 1: 00000000000000000000000001000000:0050 00000000000000000000000000000000:0000 0A 0";
        assert_eq!(socket(line), Some(("::1".parse().unwrap(), 80)));
        assert_eq!(socket(" 2: 0100007F:1F90 0100007F:0050 01 00000000:00000000"), None);
    }
}
