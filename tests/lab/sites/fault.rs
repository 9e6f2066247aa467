//! Draws a fault for a site, and injects it.

use super::site::{Network, Site, pick};
use crate::lab::Lab;
use fastrand::Rng;
use rustix::process::Signal;
use std::fmt;

/// The owner of the VIP before the fault.
pub const OWNER: usize = 1;

#[derive(Debug, Clone, Copy)]
pub struct Fault {
    pub host: usize,
    pub kind: Kind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The host's firewall drops packets to port 80, except on `lo`.
    PortDrops,
    /// The same, but it answers with a reset.
    PortRejects,
    /// The switch drops all packets from and to the host, which keeps its carrier.
    DeadSwitchPort(Network),
    SendsNothing(Network),
    ReceivesNothing(Network),
    LinkDown(Network),
    /// The switch drops the packets between the host and this other one.
    PathCut(Network, usize),
    /// The switch drops the packets from the host to this other one.
    DirectionCut(Network, usize),
    NginxKilled,
    /// Its processes are stopped, so the kernel still accepts connections.
    NginxFrozen,
    /// It starts again, but only listens on the loopback address. So its check passes.
    PortLost,
    DaemonKilled,
    PowerLoss,
}

impl Fault {
    pub fn draw(rng: &mut Rng, site: &Site) -> Fault {
        let host = if rng.u8(..5) < 2 { OWNER } else { rng.usize(2..=site.nodes()) };
        let others: Vec<usize> = site.hosts().filter(|other| *other != host).collect();
        let other = pick(rng, &others);
        let network = pick(rng, site.networks_of(host));
        let shared = pick(rng, &site.networks_between(host, other));
        let mut kinds = vec![
            Kind::DeadSwitchPort(network),
            Kind::DeadSwitchPort(site.networks_of(host)[0]),
            Kind::SendsNothing(network),
            Kind::ReceivesNothing(network),
            Kind::LinkDown(network),
            Kind::PathCut(shared, other),
            Kind::DirectionCut(shared, other),
            Kind::DaemonKilled,
            Kind::PowerLoss,
        ];
        if site.is_member(host) {
            kinds.extend([Kind::PortDrops, Kind::PortDrops, Kind::PortRejects, Kind::NginxKilled]);
        }
        Fault { host, kind: pick(rng, &kinds) }
    }

    /// Draws in which way nginx fails. That comes last, so that it changes no seed's site or past.
    pub fn vary(self, rng: &mut Rng) -> Fault {
        if self.kind != Kind::NginxKilled {
            return self;
        }
        Fault { kind: pick(rng, &[Kind::NginxKilled, Kind::NginxFrozen, Kind::PortLost]), ..self }
    }

    pub fn inject(&self, site: &Site, lab: &mut Lab) {
        let (host, net) = (self.host, lab.net);
        let close_port = |verdict: &str| {
            let chain = format!("type filter hook input priority -1; iifname != lo tcp dport 80 {verdict};");
            net.nft(host, &format!("table inet closed {{ chain input {{ {chain} }}; }}"));
        };
        let from = |network: Network, host| format!("iifname {}", network.port(host));
        let to = |network: Network, host| format!("oifname {}", network.port(host));
        let path = |network, sender, receiver| format!("{} {}", from(network, sender), to(network, receiver));
        let cut = |packets: &[String]| {
            net.add_switch_rules("fault", "forward", &format!("{} drop", packets.join(" drop; ")));
        };
        match self.kind {
            Kind::PortDrops => close_port("drop"),
            Kind::PortRejects => close_port("reject with tcp reset"),
            Kind::DeadSwitchPort(network) => cut(&[from(network, host), to(network, host)]),
            Kind::SendsNothing(network) => cut(&[from(network, host)]),
            Kind::ReceivesNothing(network) => cut(&[to(network, host)]),
            Kind::LinkDown(network) => net.set_switch_port(&network.port(host), false),
            Kind::PathCut(network, other) => cut(&[path(network, host, other), path(network, other, host)]),
            Kind::DirectionCut(network, other) => cut(&[path(network, host, other)]),
            Kind::NginxKilled => lab.node(host).kill_nginx(),
            Kind::NginxFrozen => lab.node(host).signal_nginx(Signal::STOP),
            Kind::PortLost => lab.node(host).nginx.listen_only_on_loopback(),
            Kind::DaemonKilled => lab.node(host).kill(),
            Kind::PowerLoss => {
                // The links go first, so that no other host learns anything from the end of the processes.
                for network in site.networks_of(host) {
                    net.set_switch_port(&network.port(host), false);
                }
                lab.node(host).kill();
                lab.node(host).kill_nginx();
            }
        }
    }

    /// Returns true if the fault is on this host, or on a path that ends there.
    pub fn involves(&self, host: usize) -> bool {
        self.host == host
            || matches!(self.kind, Kind::PathCut(_, other) | Kind::DirectionCut(_, other) if other == host)
    }

    /// Returns true if packets between these hosts are lost on the network, in at least one direction.
    pub fn separates(&self, network: Network, one: usize, other: usize) -> bool {
        match self.kind {
            Kind::DeadSwitchPort(broken)
            | Kind::SendsNothing(broken)
            | Kind::ReceivesNothing(broken)
            | Kind::LinkDown(broken) => broken == network && (self.involves(one) || self.involves(other)),
            Kind::PathCut(broken, _) | Kind::DirectionCut(broken, _) => {
                broken == network && self.involves(one) && self.involves(other)
            }
            Kind::PowerLoss => self.involves(one) || self.involves(other),
            Kind::PortDrops | Kind::PortRejects | Kind::DaemonKilled => false,
            Kind::NginxKilled | Kind::NginxFrozen | Kind::PortLost => false,
        }
    }

    pub fn closes_port(&self) -> bool {
        matches!(self.kind, Kind::PortDrops | Kind::PortRejects)
    }

    pub fn stops_daemon(&self, host: usize) -> bool {
        self.host == host && matches!(self.kind, Kind::DaemonKilled | Kind::PowerLoss)
    }

    /// Returns true if the host's nginx gets no connection from any other host.
    pub fn stops_service(&self, host: usize) -> bool {
        let is_down =
            matches!(self.kind, Kind::NginxKilled | Kind::NginxFrozen | Kind::PortLost | Kind::PowerLoss);
        self.host == host && (self.closes_port() || is_down)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "lb{}: ", self.host)?;
        match self.kind {
            Kind::PortDrops => write!(f, "port 80 drops"),
            Kind::PortRejects => write!(f, "port 80 rejects"),
            Kind::DeadSwitchPort(network) => write!(f, "dead switch port on {network}"),
            Kind::SendsNothing(network) => write!(f, "sends nothing on {network}"),
            Kind::ReceivesNothing(network) => write!(f, "receives nothing on {network}"),
            Kind::LinkDown(network) => write!(f, "link down on {network}"),
            Kind::PathCut(network, other) => write!(f, "path cut to lb{other} on {network}"),
            Kind::DirectionCut(network, other) => write!(f, "direction cut to lb{other} on {network}"),
            Kind::NginxKilled => write!(f, "nginx killed"),
            Kind::NginxFrozen => write!(f, "nginx frozen"),
            Kind::PortLost => write!(f, "nginx loses its port"),
            Kind::DaemonKilled => write!(f, "daemon killed"),
            Kind::PowerLoss => write!(f, "power loss"),
        }
    }
}
