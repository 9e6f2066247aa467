//! Draws the shape of a site, and builds it. lb1 is the first owner, and lb2 the next one.

use crate::lab::Lab;
use crate::net::Net;
use crate::netns::Machine;
use crate::node::Node;
use crate::two_networks::use_heartbeat_network;
use fastrand::Rng;
use std::fmt;
use std::net::UdpSocket;
use std::ops::RangeInclusive;
use std::time::Duration;

/// The addresses of the client, which is also the gateway of the hosts, each with an unspecified address.
const GATEWAYS: [(&str, &str); 2] = [("10.0.0.10", "0.0.0.0"), ("fd00::10", "::")];
/// Long enough for each observer to connect to the VIP.
const TIME_WITHOUT_FIREWALL: Duration = Duration::from_secs(4);

#[derive(Debug, Clone, Copy)]
pub struct Site {
    /// Number of nodes that can own the VIP.
    pub members: usize,
    /// The witness is the last node.
    pub witness: Witness,
    pub heartbeats: Heartbeats,
    pub ipv6: bool,
    pub balance: bool,
    pub firewall: Firewall,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Witness {
    None,
    OnAllNetworks,
    OnHeartbeatNetwork,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Heartbeats {
    VipNetwork,
    OwnNetwork,
    /// With `second_listen` on the VIP's network.
    Both,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Firewall {
    None,
    /// Drops by default, and admits port 80 from everywhere.
    Public,
    /// Drops by default, and admits port 80 only from the client, as for a CDN.
    Allowlist,
    /// The same, but it is loaded after the nodes have seen each other's open ports.
    LateAllowlist,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Network {
    Vip,
    Heartbeat,
}

impl Network {
    /// Name of the switch's port for the host.
    pub fn port(self, host: usize) -> String {
        match self {
            Network::Vip => format!("p{host}"),
            Network::Heartbeat => format!("q{host}"),
        }
    }
}

pub fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.usize(..choices.len())]
}

impl Site {
    /// `may_balance` changes nothing else that the seed draws.
    pub fn draw(rng: &mut Rng, may_balance: bool) -> Site {
        let (members, has_witness) = pick(rng, &[(2, false), (2, true), (2, true), (3, false), (5, false)]);
        let heartbeats = pick(rng, &[Heartbeats::VipNetwork, Heartbeats::OwnNetwork, Heartbeats::Both]);
        let witness = match heartbeats {
            _ if !has_witness => Witness::None,
            Heartbeats::VipNetwork => Witness::OnAllNetworks,
            _ => pick(rng, &[Witness::OnAllNetworks, Witness::OnHeartbeatNetwork]),
        };
        Site {
            members,
            witness,
            heartbeats,
            ipv6: rng.bool(),
            balance: pick(rng, &[true, true, false]) && may_balance,
            firewall: pick(
                rng,
                &[Firewall::None, Firewall::Public, Firewall::Allowlist, Firewall::LateAllowlist],
            ),
        }
    }

    pub fn nodes(&self) -> usize {
        self.members + usize::from(self.witness != Witness::None)
    }

    pub fn hosts(&self) -> RangeInclusive<usize> {
        1..=self.nodes()
    }

    pub fn is_member(&self, host: usize) -> bool {
        host <= self.members
    }

    /// The networks to which the node has a cable.
    pub fn networks_of(&self, host: usize) -> &'static [Network] {
        if self.heartbeats == Heartbeats::VipNetwork {
            &[Network::Vip]
        } else if self.witness == Witness::OnHeartbeatNetwork && !self.is_member(host) {
            &[Network::Heartbeat]
        } else {
            &[Network::Vip, Network::Heartbeat]
        }
    }

    /// The networks to which both nodes have a cable.
    pub fn networks_between(&self, one: usize, other: usize) -> Vec<Network> {
        let mut networks = self.networks_of(one).to_vec();
        networks.retain(|network| self.networks_of(other).contains(network));
        networks
    }

    pub fn has_heartbeats_on(&self, network: Network) -> bool {
        network == Network::Heartbeat || self.heartbeats != Heartbeats::OwnNetwork
    }

    /// Starts the cluster, and waits until lb1 owns the VIP.
    pub fn build(&self) -> Lab {
        let role = |host| if self.is_member(host) { "member" } else { "witness" };
        let roles: Vec<&str> = self.hosts().map(role).collect();
        let vip = if self.ipv6 { "fd00::100/64" } else { "10.0.0.100/24" };
        let lab = Lab::form_with(&roles, vip, |node| self.prepare(node));
        if Machine::here() == Machine::Virtual {
            // Packets take no time here. If two kernels forwarded one without end, the clock would stand still.
            let limit = "limit rate over 100000/second burst 20000 packets drop";
            lab.net.add_switch_rules("bandwidth", "forward", limit);
        }
        if self.firewall == Firewall::LateAllowlist {
            std::thread::sleep(TIME_WITHOUT_FIREWALL);
            for host in self.hosts() {
                self.load_firewall(host);
            }
        }
        lab
    }

    fn prepare(&self, node: &mut Node) {
        if self.heartbeats != Heartbeats::VipNetwork {
            use_heartbeat_network(node);
        }
        node.has_one_address = self.heartbeats == Heartbeats::OwnNetwork;
        if self.balance {
            node.init_options = &["--balance"];
        }
        if !self.is_member(node.host) {
            node.only_votes = true;
            node.kill_nginx();
        }
        if self.networks_of(node.host).contains(&Network::Vip) {
            use_gateway(node.host);
        } else {
            Net.ip(node.host, "link delete eth0");
        }
        if self.firewall != Firewall::LateAllowlist {
            self.load_firewall(node.host);
        }
    }

    fn load_firewall(&self, host: usize) {
        let [(v4, _), (v6, _)] = GATEWAYS;
        let web = match self.firewall {
            Firewall::None => return,
            _ if !self.is_member(host) => String::new(),
            Firewall::Public => "tcp dport 80 accept;".to_owned(),
            Firewall::Allowlist | Firewall::LateAllowlist => {
                format!("ip saddr {v4} tcp dport 80 accept; ip6 saddr {v6} tcp dport 80 accept;")
            }
        };
        let chain = format!(
            "type filter hook input priority 0; policy drop; ct state established,related accept; \
             iifname lo accept; meta l4proto {{ icmp, ipv6-icmp, 112 }} accept; udp dport 7946 accept; {web}"
        );
        Net.nft(host, &format!("table inet firewall {{ chain input {{ {chain} }}; }}"));
    }
}

/// Gives the host default routes through the client, and makes it learn the client's MAC address.
fn use_gateway(host: usize) {
    for (gateway, any) in GATEWAYS {
        Net.ip(host, &format!("route add default via {gateway}"));
        let send = move || UdpSocket::bind((any, 0))?.send_to(&[], (gateway, 9));
        Net.inside(host, send).join().unwrap().unwrap();
    }
}

impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let witness = match self.witness {
            Witness::None => "",
            Witness::OnAllNetworks => " and a witness",
            Witness::OnHeartbeatNetwork => " and a remote witness",
        };
        let heartbeats = match self.heartbeats {
            Heartbeats::VipNetwork => "one network",
            Heartbeats::OwnNetwork => "separate heartbeats",
            Heartbeats::Both => "second_listen",
        };
        let firewall = match self.firewall {
            Firewall::None => "no firewall",
            Firewall::Public => "public firewall",
            Firewall::Allowlist => "allowlist",
            Firewall::LateAllowlist => "late allowlist",
        };
        let family = if self.ipv6 { "IPv6" } else { "IPv4" };
        let balance = if self.balance { ", balance" } else { "" };
        write!(f, "{} members{witness}, {heartbeats}, {family}, {firewall}{balance}", self.members)
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(match self {
            Network::Vip => "the VIP's network",
            Network::Heartbeat => "the heartbeat network",
        })
    }
}
