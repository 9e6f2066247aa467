//! Finds the ports of the VIPs on which this host serves HTTP/3 and may finish it. `fence::http3` has the kernel's rules.

use super::ports::FinishPorts;
use crate::config::Config;
use crate::io::fence::socket::Socket;
use crate::io::fence::{self, http3};
use crate::io::sys::sockets::{self, Listener, Ports};
use haclusterd_proto::service::{Protocol, Target};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

/// UDP to this port counts as HTTP/3, whatever program listens there.
const USUAL_PORT: u16 = 443;

/// What the configuration says about the ports for HTTP/3.
#[derive(Debug, Default)]
pub(crate) struct Http3Ports {
    /// The addresses of the VIPs whose connections are finished.
    addrs: Vec<IpAddr>,
    finish_ports: FinishPorts,
    /// The UDP ports that IPVS balances. Their connections do not depend on the VIP's owner.
    balanced: Ports,
}

impl Http3Ports {
    pub(crate) fn new(config: &Config) -> Http3Ports {
        let finished = config.vips.iter().filter(|vip| !config.finish(vip).is_zero());
        let targets = config.services.iter().flat_map(|service| &service.targets);
        let of_udp = |target: &Target| match target {
            Target::Socket(Protocol::Udp, socket) => Some(*socket),
            _ => None,
        };

        Http3Ports {
            addrs: finished.flat_map(|vip| vip.ips()).collect(),
            finish_ports: FinishPorts::new(config),
            balanced: Ports(targets.filter_map(of_udp).collect()),
        }
    }

    /// The ports on which a program listens now. `of_nginx`: the addresses of nginx's `listen ... quic`.
    pub(crate) fn listening(&self, of_nginx: &[SocketAddr]) -> BTreeSet<SocketAddr> {
        if self.addrs.is_empty() {
            return BTreeSet::new();
        }
        self.served_by(&sockets::udp_listeners().unwrap_or_default(), of_nginx)
    }

    fn served_by(&self, listeners: &[Listener], of_nginx: &[SocketAddr]) -> BTreeSet<SocketAddr> {
        let is_http3 = |port| port == USUAL_PORT || of_nginx.iter().any(|socket| socket.port() == port);

        let mut found = BTreeSet::new();
        for listener in listeners.iter().filter(|listener| is_http3(listener.address.port())) {
            let servers = self.addrs.iter().map(|addr| SocketAddr::new(*addr, listener.address.port()));
            found.extend(servers.filter(|server| listener.may_accept(*server)));
        }
        found.retain(|server| {
            self.finish_ports.includes(*server, of_nginx) && !self.balanced.contains(*server)
        });
        found
    }
}

/// Asks the kernel whether this host has connections of HTTP/3.
#[derive(Default)]
pub(super) struct Activity {
    /// It stays open, because closing it makes the thread wait while the ruleset is locked.
    socket: Option<Socket>,
}

impl Activity {
    /// The addresses with a port on which clients are active, and a program still listens.
    pub(super) fn addresses(&mut self) -> BTreeSet<IpAddr> {
        if self.socket.is_none() {
            self.socket = fence::socket().ok();
        }
        let active = self.socket.as_mut().map(http3::active_ports).unwrap_or_default();
        if active.is_empty() {
            return BTreeSet::new();
        }

        let listeners = sockets::udp_listeners().unwrap_or_default();
        let is_served = |port: &&SocketAddr| listeners.iter().any(|listener| listener.may_accept(**port));
        active.iter().filter(is_served).map(SocketAddr::ip).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    fn served(keys: &str, listeners: &[&str]) -> Vec<String> {
        let node = "[node]\nname = 'n'\nlisten = '10.0.0.1'\ninterface = 'eth0'";
        let text = format!("{node}\n[[vip]]\naddresses = ['10.0.0.9/24', 'fd00::9/64']\n{keys}");
        let ports = Http3Ports::new(&Config::parse(&text, Path::new("t.toml")).unwrap());

        let listeners: Vec<_> = listeners.iter().map(|text| Listener::at(text.parse().unwrap())).collect();
        let of_nginx = ["0.0.0.0:8443".parse().unwrap()];
        ports.served_by(&listeners, &of_nginx).iter().map(SocketAddr::to_string).collect()
    }

    #[test]
    fn only_port_443_and_those_of_nginx_count_if_they_are_finished() {
        let all = ["0.0.0.0:53", "0.0.0.0:80", "0.0.0.0:443", "0.0.0.0:8443"];
        assert_eq!(served("finish = '1m'", &all), ["10.0.0.9:443", "10.0.0.9:8443"]);
        assert_eq!(served("finish = '1m'\nfinish_ports = [53, 8443]", &all), ["10.0.0.9:8443"]);
        assert_eq!(served("finish = '0s'", &all), [""; 0]);
    }

    #[test]
    fn listener_must_accept_the_address() {
        assert_eq!(served("finish = '1m'", &["[::]:443"]), ["10.0.0.9:443", "[fd00::9]:443"]);
        assert_eq!(served("finish = '1m'", &["10.0.0.1:443", "[fd00::9]:443"]), ["[fd00::9]:443"]);
    }

    #[test]
    fn balanced_port_is_left_out() {
        let service = "[[service]]\naddress = '10.0.0.9:443'\nprotocol = 'udp'\n\
                       [[service.server]]\naddress = '10.0.0.50:443'";
        assert_eq!(served(&format!("finish = '1m'\n{service}"), &["[::]:443"]), ["[fd00::9]:443"]);
    }
}
