//! Finds the ports that Docker publishes. A `docker-proxy` holds each one, and its arguments name the container.
//!
//! Everything here can block.

use super::nginx::processes;
use crate::io::sys::local::WEB_PORTS;
use std::fs;
use std::net::{IpAddr, SocketAddr};

/// A port of this host that leads to a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Published {
    pub socket: SocketAddr,
    container: IpAddr,
}

impl Published {
    /// The ports 80 and 443 of a wildcard address or a VIP.
    pub(crate) fn web_ports(vips: &[IpAddr]) -> Vec<Published> {
        let mut all = Vec::new();
        for pid in processes::all() {
            if processes::name(pid) == "docker-proxy" && !processes::has_own_namespace(pid, "net") {
                let line = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
                all.extend(Published::parse(&line, vips));
            }
        }
        all
    }

    /// `line`: the arguments, separated by zero bytes.
    fn parse(line: &str, vips: &[IpAddr]) -> Option<Published> {
        let value = |option| line.split('\0').skip_while(|word| *word != option).nth(1);
        let socket = SocketAddr::new(value("-host-ip")?.parse().ok()?, value("-host-port")?.parse().ok()?);

        let is_on_vip = socket.ip().is_unspecified() || vips.contains(&socket.ip());
        if value("-proto")? != "tcp" || !is_on_vip || !WEB_PORTS.contains(&socket.port()) {
            return None;
        }
        Some(Published { socket, container: value("-container-ip")?.parse().ok()? })
    }

    /// Whether the process has the container's address.
    pub(crate) fn leads_to(self, pid: u32) -> bool {
        let read = |file| processes::network_table(pid, file);
        match self.container {
            IpAddr::V4(ip) => {
                let words = Vec::from_iter(read("fib_trie").split_whitespace()).join(" ");
                words.contains(&format!("-- {ip} /32 host LOCAL"))
            }
            IpAddr::V6(ip) => read("if_inet6").contains(&format!("{:032x}", ip.to_bits())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(protocol: &str, ip: &str, port: u16, container: &str) -> Option<Published> {
        let line = format!(
            "docker-proxy -proto {protocol} -host-ip {ip} -host-port {port} -container-ip {container} -container-port 80"
        );
        Published::parse(&line.replace(' ', "\0"), &[[10, 0, 0, 100].into()])
    }

    #[test]
    fn only_web_ports_of_a_vip_count() {
        for (protocol, ip, port, counts) in [
            ("tcp", "0.0.0.0", 80, true),
            ("tcp", "::", 443, true),
            ("tcp", "10.0.0.100", 80, true),
            ("tcp", "127.0.0.1", 80, false),
            ("tcp", "0.0.0.0", 8080, false),
            ("udp", "0.0.0.0", 443, false),
        ] {
            let published = parse(protocol, ip, port, "172.17.0.2");
            assert_eq!(published.is_some(), counts, "{protocol} {ip} {port}");
        }
    }

    #[test]
    fn port_leads_to_the_process_with_that_address() {
        for (container, is_own) in [("127.0.0.1", true), ("127.255.255.255", false), ("192.0.2.77", false)] {
            assert_eq!(
                parse("tcp", "::", 80, container).unwrap().leads_to(std::process::id()),
                is_own,
                "{container}"
            );
        }
    }
}
