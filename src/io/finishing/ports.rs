//! A previous owner only keeps the connections to a VIP's `finish_ports`. Behind another port, there may be a database that allows
//! only one writer.

use super::gate::OpenPorts;
use crate::config::{Address, Config};
use crate::io::sys::local::WEB_PORTS;
use crate::io::sys::sockets::{self, Listener, Ports};
use haclusterd_proto::cluster::Connection;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

/// Says which ports of the VIPs two hosts may serve at the same time.
#[derive(Debug, Default)]
pub(crate) struct FinishPorts {
    by_address: BTreeMap<IpAddr, Rule>,
}

#[derive(Debug, Clone)]
struct Rule {
    ports: BTreeSet<u16>,
    /// The key is not written, so the ports of nginx's `http` blocks count too.
    is_default: bool,
}

impl FinishPorts {
    pub(super) fn new(config: &Config) -> FinishPorts {
        let mut by_address = BTreeMap::new();
        for vip in &config.vips {
            let default = || WEB_PORTS.iter().chain(&vip.balance).copied().collect();
            let ports = vip.finish_ports.clone().unwrap_or_else(default);
            let rule = Rule { ports, is_default: vip.finish_ports.is_none() };
            by_address.extend(vip.all().map(Address::ip).map(|ip| (ip, rule.clone())));
        }
        FinishPorts { by_address }
    }

    /// `of_nginx`: where the `http` blocks of the checked nginx listen.
    pub(super) fn includes(&self, server: SocketAddr, of_nginx: &[SocketAddr]) -> bool {
        let Some(rule) = self.by_address.get(&server.ip()) else { return false };
        rule.ports.contains(&server.port())
            || rule.is_default && of_nginx.iter().any(|socket| Listener::at(*socket).may_accept(server))
    }

    /// The ports of these addresses that take new connections from this host while it drains them. It leaves out an address of which
    /// all ports are `spared`.
    pub(super) fn open(
        &self,
        addrs: impl Iterator<Item = IpAddr>,
        of_nginx: &[SocketAddr],
        spared: &Ports,
    ) -> OpenPorts {
        let mut open = OpenPorts::new();
        for ip in addrs.filter(|ip| !spared.contains(SocketAddr::new(*ip, 0))) {
            let mut ports = self.by_address.get(&ip).map(|rule| rule.ports.clone()).unwrap_or_default();
            for socket in of_nginx.iter().chain(&spared.0) {
                let server = SocketAddr::new(ip, socket.port());
                if self.includes(server, of_nginx) || spared.contains(server) {
                    ports.insert(server.port());
                }
            }
            open.insert(ip, ports);
        }
        open
    }

    /// The other ports of these addresses that this host serves. A connection that the host has opened itself uses none of them.
    /// `spared`: the ports for which this host is a real server.
    pub(super) fn others(
        &self,
        addrs: &BTreeSet<IpAddr>,
        listeners: &Listeners,
        of_nginx: &[SocketAddr],
        spared: &Ports,
    ) -> BTreeSet<SocketAddr> {
        let mut others = BTreeSet::new();
        for socket in listeners.open.union(&listeners.closed) {
            for ip in addrs {
                let server = SocketAddr::new(*ip, socket.port());
                let is_served = Listener::at(*socket).may_accept(server);
                if is_served && !self.includes(server, of_nginx) && !spared.contains(server) {
                    others.insert(server);
                }
            }
        }
        others
    }
}

/// Where this host's programs listen, or have listened. One that stops gracefully closes its listeners, but serves its connections.
#[derive(Debug, Default)]
pub(super) struct Listeners {
    open: BTreeSet<SocketAddr>,
    closed: BTreeSet<SocketAddr>,
}

impl Listeners {
    /// Asks the kernel. Call this before each list of connections.
    pub(crate) fn update(&mut self) {
        let Ok(listeners) = sockets::listening() else { return };
        let open = listeners.iter().map(|listener| listener.address).collect();
        self.closed.extend(self.open.difference(&open));
        self.open = open;
    }

    /// Forgets the closed listeners whose ports have none of these connections.
    pub(crate) fn forget_unused<'a>(&mut self, connections: impl Iterator<Item = &'a Connection>) {
        if !self.closed.is_empty() {
            let used: BTreeSet<u16> = connections.map(|one| one.server.port()).collect();
            self.closed.retain(|socket| used.contains(&socket.port()));
        }
    }
}

/// Resets the connections to these ports, also those from the host itself. Returns the ports that had any.
pub(super) fn reset(servers: &BTreeSet<SocketAddr>) -> std::io::Result<BTreeSet<SocketAddr>> {
    let mut used = BTreeSet::new();
    if servers.is_empty() {
        return Ok(used);
    }

    let addrs = servers.iter().map(SocketAddr::ip).collect();
    sockets::reset_among(&addrs, |connection: &Connection, _| {
        let is_wanted = servers.contains(&connection.server);
        if is_wanted {
            used.insert(connection.server);
        }
        is_wanted
    })?;
    Ok(used)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    fn ports(keys: &str) -> FinishPorts {
        let node = "[node]\nname = 'n'\nlisten = '10.0.0.1'\ninterface = 'eth0'";
        let text = format!("{node}\n[[vip]]\naddresses = ['10.0.0.9/24', 'fd00::9/64']\n{keys}");
        FinishPorts::new(&Config::parse(&text, Path::new("t.toml")).unwrap())
    }

    #[test]
    fn default_has_the_web_ports_and_a_written_list_replaces_it() {
        let of_nginx = ["0.0.0.0:8080", "127.0.0.1:5432", "[fd00::9]:8443"].map(|text| text.parse().unwrap());
        for (keys, server, is_finished) in [
            ("", "10.0.0.9:80", true),
            ("", "[fd00::9]:443", true),
            ("", "10.0.0.9:8080", true),
            ("", "[fd00::9]:8080", false),
            ("", "[fd00::9]:8443", true),
            ("", "10.0.0.9:8443", false),
            ("", "10.0.0.9:5432", false),
            ("balance = [8000]", "10.0.0.9:8000", true),
            ("finish_ports = [5432]", "10.0.0.9:5432", true),
            ("finish_ports = [5432]", "10.0.0.9:80", false),
            ("finish_ports = [5432]", "10.0.0.9:8080", false),
            ("finish_ports = []", "10.0.0.9:443", false),
        ] {
            assert_eq!(
                ports(keys).includes(server.parse().unwrap(), &of_nginx),
                is_finished,
                "{keys} {server}"
            );
        }
    }
}
