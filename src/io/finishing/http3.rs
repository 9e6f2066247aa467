//! Finishes HTTP/3: finds its ports on this host, says what is forwarded, and asks whether clients are left. `fence::http3` has the kernel's rules.

use super::ports::FinishPorts;
use crate::config::{Config, Vip};
use crate::io::fence::socket::Socket;
use crate::io::fence::thread::FenceThread;
use crate::io::fence::{self, http3};
use crate::io::host::interfaces::Interfaces;
use crate::io::sys::sockets::{self, Listener, Ports};
use haclusterd_proto::VipId;
use haclusterd_proto::cluster::Http3;
use haclusterd_proto::service::{Protocol, Target};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

/// UDP to this port counts as HTTP/3, whatever program listens there.
const USUAL_PORT: u16 = 443;

/// Finds the ports of one configuration's VIPs on which this host serves HTTP/3, and may finish it.
#[derive(Debug, Default)]
pub(crate) struct Http3Ports {
    /// The addresses of the VIPs whose connections are finished.
    addrs: BTreeSet<IpAddr>,
    finish_ports: FinishPorts,
    /// The UDP ports that IPVS balances. Their connections do not depend on the VIP's owner.
    balanced: Ports,
    /// A port stays when its listener closes. Otherwise, the fence would be rebuilt just when a crash of the service needs it.
    found: BTreeSet<SocketAddr>,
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
            found: BTreeSet::new(),
        }
    }

    /// Returns the ports on which a program listens, or has listened. `of_nginx`: the addresses of nginx's `listen ... quic`.
    pub(crate) fn update(&mut self, of_nginx: &[SocketAddr]) -> &BTreeSet<SocketAddr> {
        if !self.addrs.is_empty() {
            let served = self.served_by(&sockets::udp_listeners().unwrap_or_default(), of_nginx);
            self.found.extend(served);
        }
        &self.found
    }

    fn served_by(&self, listeners: &[Listener], of_nginx: &[SocketAddr]) -> BTreeSet<SocketAddr> {
        let ports: BTreeSet<u16> = of_nginx.iter().map(SocketAddr::port).chain([USUAL_PORT]).collect();

        // With `reuseport`, each worker has a listener of its own.
        let (mut found, mut seen) = (BTreeSet::new(), BTreeSet::new());
        for listener in listeners.iter().filter(|listener| ports.contains(&listener.address.port())) {
            let address = listener.address;
            if self.addrs.contains(&address.ip()) {
                found.insert(address);
            } else if address.ip().is_unspecified() && seen.insert(address) {
                let servers = self.addrs.iter().map(|addr| SocketAddr::new(*addr, address.port()));
                found.extend(servers.filter(|server| listener.may_accept(*server)));
            }
        }

        found.retain(|server| {
            self.finish_ports.includes(*server, of_nginx) && !self.balanced.contains(*server)
        });
        found
    }
}

/// Tells the fence's thread whose HTTP/3 this host serves, awaits and forwards.
#[derive(Default)]
pub(crate) struct Http3Vips {
    /// The addresses that have such a port.
    served: BTreeSet<IpAddr>,
    /// The addresses that are forwarded, each with that of its previous owner.
    hops: BTreeMap<VipId, Vec<(IpAddr, IpAddr)>>,
    /// The fence's thread does not know the present `hops`.
    has_news: bool,
}

impl Http3Vips {
    /// `ports`: see [`Http3Ports::update`].
    pub(crate) fn set_ports(&mut self, ports: BTreeSet<SocketAddr>, fence: &FenceThread) {
        self.served = ports.iter().map(SocketAddr::ip).collect();
        fence.set_http3(ports);
    }

    /// Whether the address may have connections that no list shows.
    pub(super) fn is_served(&self, addr: &IpAddr) -> bool {
        self.served.contains(addr)
    }

    /// Keeps this host's server from the connections of a previous owner, until its message can have arrived.
    pub(crate) fn expect<'a>(&self, vips: impl Iterator<Item = &'a Vip>, fence: &FenceThread) {
        let addrs: Vec<_> = vips.flat_map(Vip::ips).filter(|addr| self.is_served(addr)).collect();
        if !addrs.is_empty() {
            fence.expect_http3(addrs);
        }
    }

    /// Prepares [`Action::ForwardHttp3`](crate::engine::Action::ForwardHttp3). Packets only go to a neighbor: a router would send them back.
    pub(crate) fn forward(&mut self, message: &Http3, interfaces: &Interfaces) {
        let mut hops = Vec::new();
        if let Some((vip, link)) = interfaces.vip_and_link(message.vip) {
            for hop in message.next_hops.iter().filter(|hop| interfaces.is_neighbor(link.index, hop)) {
                let addrs = vip.ips().filter(|addr| addr.is_ipv4() == hop.is_ipv4() && self.is_served(addr));
                hops.extend(addrs.map(|addr| (addr, *hop)));
            }
        }

        self.hops.insert(message.vip, hops);
        self.has_news = true;
    }

    /// Passes on the changes of all VIPs together.
    pub(crate) fn write(&mut self, fence: &FenceThread) {
        if std::mem::take(&mut self.has_news) {
            self.hops.retain(|_, hops| !hops.is_empty());
            fence.forward_http3(self.hops.values().flatten().copied().collect());
        }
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

        let listeners = sockets::udp_listeners().ok();
        let is_served = |port: &&SocketAddr| {
            listeners.as_ref().is_none_or(|all| all.iter().any(|listener| listener.may_accept(**port)))
        };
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
        let service = "[[service]]\naddresses = ['10.0.0.9:443']\nprotocol = 'udp'\nmethod = 'nat'\n\
                       [[service.server]]\naddress = '10.0.0.50:443'";
        assert_eq!(served(&format!("finish = '1m'\n{service}"), &["[::]:443"]), ["[fd00::9]:443"]);
    }
}
