//! The cables and the other devices of a site.

use super::plan::Plan;
use crate::nemesis::packet;
use crate::net::{CLIENT, Net, STRANGER};
use nix::sys::socket::LinkAddr;
use std::io::Read;
use std::time::Duration;

/// Each is a cable to a bridge of its own, because not every kernel has 802.1Q.
pub const VLANS: usize = 30;
/// The host of the clients, if `CLIENT` is their router.
const BEHIND: usize = 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Network {
    Flat,
    AdvertLink,
    Vlans,
    ClientsBehindNat,
    StatefulFirewall,
    ProxyArp,
    ArpSuppression,
    Ipv6Only,
}

/// A cable of a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Link {
    Clients,
    Adverts,
    /// From a router to the server.
    Outside,
    Vlan(usize),
}

impl Link {
    pub fn all_of(plan: &Plan) -> Vec<Link> {
        let mut all = vec![Link::Clients];
        all.extend((plan.network == Network::AdvertLink).then_some(Link::Adverts));
        all.extend(plan.service.is_router().then_some(Link::Outside));
        all.extend((1..=VLANS).take_while(|_| plan.network == Network::Vlans).map(Link::Vlan));
        all
    }

    /// Name of the switch's port.
    pub fn port(self, host: usize) -> String {
        match self {
            Link::Clients => format!("p{host}"),
            Link::Adverts => format!("q{host}"),
            Link::Outside => format!("o{host}"),
            Link::Vlan(n) => format!("v{host}-{n}"),
        }
    }

    /// The hosts' interface, and the first part of their IPv4 and IPv6 addresses.
    fn subnet(self) -> [String; 3] {
        match self {
            Link::Clients => ["eth0", "10.0.0", "fd00"].map(String::from),
            Link::Adverts => ["eth1", "10.1.0", "fd11"].map(String::from),
            Link::Outside => ["eth2", "10.2.0", "fd02"].map(String::from),
            Link::Vlan(n) => [format!("vlan{n}"), format!("10.3.{n}"), format!("fd03:{n}")],
        }
    }
}

impl Network {
    pub const ALL: [Network; 8] = [
        Network::Flat,
        Network::AdvertLink,
        Network::Vlans,
        Network::ClientsBehindNat,
        Network::StatefulFirewall,
        Network::ProxyArp,
        Network::ArpSuppression,
        Network::Ipv6Only,
    ];

    /// The host on which the clients run.
    pub fn clients(self) -> usize {
        if matches!(self, Network::ClientsBehindNat | Network::StatefulFirewall) { BEHIND } else { CLIENT }
    }
}

pub fn build(plan: &Plan) {
    let (net, links) = (Net::new(plan.hosts), &Link::all_of(plan)[1..]);
    net.switch_batch(
        links.iter().map(|link| format!("link add br-{} up type bridge mcast_snooping 0", link.subnet()[0])),
    );
    for host in 1..=plan.hosts {
        plug(plan, host, links);
    }
    if plan.service.is_router() {
        plug(plan, STRANGER, &[Link::Outside]);
        net.ip(STRANGER, &format!("route add {} dev eth0", plan.vip()));
    }
    match plan.network {
        Network::Flat | Network::AdvertLink | Network::Vlans => {}
        Network::ClientsBehindNat => net.add_behind(CLIENT, BEHIND),
        Network::StatefulFirewall => add_firewall(plan.hosts),
        Network::ProxyArp => drop(net.inside(CLIENT, answer_all_arp)),
        Network::ArpSuppression => {
            let learn = || std::fs::write("/proc/sys/net/ipv4/conf/br0/arp_accept", "1").unwrap();
            net.inside_switch(learn).join().unwrap();
            let steps =
                ["address add 10.0.0.1/24 dev br0", "link set p1 type bridge_slave neigh_suppress on"];
            net.switch_batch(steps.into_iter().map(String::from));
        }
        Network::Ipv6Only => {
            (0..=plan.hosts).for_each(|host| drop(net.ip(host, "-4 address flush dev eth0")))
        }
    }
    (0..=plan.hosts).for_each(|host| net.until_link_local_is_usable(host));
}

fn plug(plan: &Plan, host: usize, links: &[Link]) {
    let (mut cables, mut addresses) = (Vec::new(), Vec::new());
    for link in links {
        let ([name, v4, v6], port, number) = (link.subnet(), link.port(host), 10 + host);
        cables.push(format!("link add {port} master br-{name} type veth peer name {name} netns host{host}"));
        // All namespaces share one table of neighbors, which needless IPv6 would fill.
        cables.push(format!("link set {port} addrgenmode none\nlink set {port} up"));
        addresses.push(match plan.is_ipv6() {
            true => format!("address add {v6}::{number}/64 dev {name} nodad"),
            false => format!("address add {v4}.{number}/24 dev {name}\nlink set {name} addrgenmode none"),
        });
        addresses.push(format!("link set {name} up"));
    }
    Net.switch_batch(cables.into_iter());
    Net.batch(host, addresses.into_iter());
}

/// A router that only passes connections which the clients have opened, and only packets within their windows.
fn add_firewall(hosts: usize) {
    Net.add_behind(CLIENT, BEHIND);
    Net.nft(
        CLIENT,
        "delete table inet site; table inet firewall { chain through { type filter hook forward priority 0; policy drop; \
         ct state established,related accept; iifname inside ct state new accept; }; }",
    );
    Net.must(CLIENT, "sysctl -qw net.netfilter.nf_conntrack_tcp_loose=0");
    for host in 1..=hosts {
        Net.ip(host, "route add default via 10.0.0.10");
    }
}

/// Acts as a gateway with local proxy ARP that also answers probes, which Linux does not. It forwards what it attracts.
fn answer_all_arp() {
    for (setting, value) in
        [("ip_forward", "1"), ("conf/all/send_redirects", "0"), ("conf/eth0/send_redirects", "0")]
    {
        std::fs::write(format!("/proc/sys/net/ipv4/{setting}"), value).unwrap();
    }
    let (link, mut frame) = (eth0(), [0; 64]);
    let (mac, mut socket) =
        (link.addr().unwrap(), packet::bound(link.ifindex() as u32, libc::ETH_P_ARP as u16));
    while socket.read(&mut frame).is_ok() {
        let (asker, target) = (&frame[22..32], &frame[38..42]);
        let is_for_gateway = frame[..6] == mac || frame[..6] == [0xff; 6];
        if is_for_gateway && frame[21] == 1 && asker[6..] != *target {
            std::thread::sleep(Duration::from_millis(2));
            socket.send(&[&frame[6..12], &mac, &frame[12..21], &[2], &mac, target, asker].concat()).unwrap();
        }
    }
}

/// Whether the host answers a ping to the VIP that is sent to its MAC address.
pub fn answers_for(host: usize, vip: &str) -> bool {
    let mac = Net.inside(host, eth0).join().unwrap();
    Net.ip(STRANGER, &format!("neighbor replace {vip} lladdr {mac} dev eth0"));
    Net.command(STRANGER, "ping").args(["-c1", "-t1", "-W0.05", vip]).output().unwrap().status.success()
}

fn eth0() -> LinkAddr {
    let mut entries = nix::ifaddrs::getifaddrs().unwrap().filter(|entry| entry.interface_name == "eth0");
    entries.find_map(|entry| entry.address?.as_link_addr().copied()).unwrap()
}
