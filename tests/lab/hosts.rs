//! The daemon disturbs nothing else on its host.

use crate::lab::{JOINS_LATER, Lab, answering_host};
use crate::net::{CLIENT, STRANGER};
use crate::node::{NEW_NFTABLES, OLD_NFTABLES};
use crate::two_networks::{CLIENTS, lose, until_second_addresses_are_stored, use_heartbeat_network};
use crate::{in_parallel, timed, timing};
use haclusterd::io::vrrp::no_accept;
use rustix::process::Signal;
use socket2::{Domain, Socket, Type};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::thread::sleep;
use std::time::{Duration, Instant};

const VIP: &str = "10.0.0.100/24";
const THREE: &[&str] = &["member"; 3];

/// The IPv4 addresses of a host's eth0, in the kernel's order.
fn addresses(lab: &Lab, host: usize) -> String {
    lab.net
        .must(host, "ip -4 -brief address show dev eth0")
        .split_whitespace()
        .skip(2)
        .collect::<Vec<_>>()
        .join(" ")
}

fn source_to(lab: &Lab, to: &'static str) -> String {
    let ask = move || {
        let to: IpAddr = to.parse().unwrap();
        let socket = UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).unwrap();
        socket.connect((to, 9)).and_then(|()| socket.local_addr()).map(|own| own.ip().to_string())
    };
    lab.net.inside(1, ask).join().unwrap().unwrap_or_default()
}

fn until_answered_by(lab: &Lab, name: &str) {
    lab.until(&format!("{name} answers"), |lab| {
        lab.vip.iter().all(|vip| answering_host(lab.net, *vip).as_deref() == Some(name))
    });
}

#[test]
fn vip_stays_behind_the_hosts_own_address() {
    in_parallel(|| {
        let lab = Lab::form(&["member"], VIP);
        assert_eq!(addresses(&lab, 1), "10.0.0.11/24 10.0.0.100/32");
        lab.net.must(1, "sysctl -qw net.ipv4.conf.all.arp_ignore=3");
        lab.net.ip(CLIENT, "neigh flush all");
        until_answered_by(&lab, "lb1");
        let seen = crate::lab::observe(lab.net, &[1], &lab.vip, || {
            lab.net.ip(1, "address add 10.0.0.51/16 dev eth0");
            lab.net.ip(1, "address del 10.0.0.11/24 dev eth0");
            lab.until("the VIP is last again", |lab| addresses(lab, 1) == "10.0.0.51/16 10.0.0.100/32");
        });
        assert_eq!(seen.failed(), 0, "{seen:?}");
        assert_eq!(source_to(&lab, "10.0.0.10"), "10.0.0.51");
    });
}

#[test]
fn gateway_sends_from_the_vip_and_keeps_an_address_that_it_gets_later() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member"], "203.0.113.5/24,2001:db8::5/64");
        lab.net.ip(1, "route add default via 203.0.113.1");
        lab.net.ip(1, "route add default via fd00::10");
        assert_eq!(source_to(&lab, "198.51.100.9"), "203.0.113.5");
        assert_eq!(source_to(&lab, "2001:db8:9::9"), "2001:db8::5");
        assert_eq!([source_to(&lab, "10.0.0.10"), source_to(&lab, "fd00::10")], ["10.0.0.11", "fd00::11"]);
        lab.net.ip(1, "address add 203.0.113.11/24 dev eth0");
        lab.until("the host uses its own address", |lab| source_to(lab, "203.0.113.1") == "203.0.113.11");
        lab.node(1).stop();
        assert_eq!(addresses(&lab, 1), "10.0.0.11/24 203.0.113.11/24");
    });
}

#[test]
fn fence_leaves_an_interface_that_joins_a_bridge() {
    in_parallel(|| {
        let lab = Lab::form_with(THREE, VIP, |node| node.variables = vec![NEW_NFTABLES]);
        if !lab.net.nft(1, "list tables").contains("netdev") {
            return println!("NOT RUN: on this kernel, the fence names no interface");
        }
        let is_fenced =
            |lab: &Lab, host| lab.net.nft(host, "list table netdev haclusterd").contains("\"tap0\"");
        for host in [1, 2] {
            lab.net.ip(host, "link add br0 type bridge");
            lab.net.ip(host, "link add tap0 type veth peer name guest");
            lab.until("the fence covers the interface", |lab| is_fenced(lab, host));
            lab.net.ip(host, "link set tap0 master br0");
            lab.until("the fence has left the port", |lab| !is_fenced(lab, host));
            lab.net.ip(host, "link set tap0 nomaster");
            lab.until("the fence covers it again", |lab| is_fenced(lab, host));
        }
    });
}

#[test]
fn clients_keep_the_vip_as_their_ipv6_router() {
    in_parallel(|| {
        let lab = Lab::form(THREE, "fd00::100/64");
        (1..=3).for_each(|host| drop(lab.net.must(host, "sysctl -qw net.ipv6.conf.all.forwarding=1")));
        until_answered_by(&lab, "lb1");
        // Only the announcement may reach the client.
        lab.net.nft(CLIENT, "table ip6 t { chain in { type filter hook input priority 0; icmpv6 type 136 ip6 daddr != ff02::1 drop; }; }");
        lab.nodes[0].must(&["move", "fd00::100", "lb2"]);
        let mac = lab.net.must(2, "cat /sys/class/net/eth0/address");
        lab.until("the client knows the new router", |lab| {
            let entry = lab.net.must(CLIENT, "ip neigh show fd00::100");
            entry.contains(mac.trim()) && entry.contains("router")
        });
    });
}

#[test]
fn copy_that_answers_no_arp_prevents_no_failover() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, "10.0.0.100/24,fd00::100/64");
        for host in 1..=3 {
            lab.net.ip(host, "link add kube-ipvs0 type bridge");
            lab.net.ip(host, "address add 10.0.0.100/32 dev kube-ipvs0");
            lab.net.ip(host, "address add fd00::100/128 dev kube-ipvs0 nodad");
        }
        let is_next = |lab: &Lab| lab.vip_status(1)["next_owner"] == "lb2";
        lab.until("the copies are conflicts", |lab| !is_next(lab));
        for host in 1..=3 {
            lab.net.must(host, "sysctl -qw net.ipv4.conf.all.arp_ignore=1 net.ipv4.conf.all.arp_announce=2");
        }
        lab.until("lb2 is next", is_next);
        lab.until_ok(1..=3);
        // Containers of lb3 can use its copy.
        assert!(!lab.net.fence_set(3, "guard4").contains("10.0.0.100"));
        lab.nodes[0].must(&["move", "10.0.0.100", "lb3"]);
        until_answered_by(&lab, "lb3");
        lab.node(3).signal(Signal::STOP);
        until_answered_by(&lab, "lb1");
        assert!(lab.net.must(3, "ip address show dev kube-ipvs0").contains("10.0.0.100"));
    });
}

#[test]
fn doctor_prints_the_command_that_opens_the_port() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member", JOINS_LATER], VIP);
        lab.net.nft(1, "table inet site { chain in { type filter hook input priority 0; policy drop; iif lo accept; }; }");
        let text = String::from_utf8(lab.nodes[0].run(&["doctor"]).stdout).unwrap();
        let (_, command) = text.lines().find_map(|line| line.split_once("port in it: ")).expect(&text);
        lab.net.must(1, command);
        lab.join(2, 100);
        lab.until_in_contact(1, 2);
    });
}

#[test]
fn saved_ruleset_of_a_former_owner_loads_and_gives_no_second_owner() {
    in_parallel(|| {
        let lab = Lab::form(THREE, VIP);
        let saved = lab.net.nft(1, "list ruleset");
        let open = lab.net.inside(CLIENT, || std::net::TcpStream::connect("10.0.0.100:80")).join().unwrap();
        lab.nodes[0].must(&["move", "10.0.0.100", "lb2"]);
        lab.until("lb2 forwards", |lab| lab.net.nft(2, "list tables").contains("haclusterd-errors"));
        lab.net.nft(STRANGER, &lab.net.nft(2, "list ruleset"));
        lab.net.nft(1, &saved);
        lab.until("the fence is repaired", |lab| !lab.net.fence_set(1, "kept4").contains("10.0.0.100"));
        drop(open);
    });
}

#[test]
fn ruleset_that_is_saved_during_a_switchover_loads_at_once_and_blocks_no_client() {
    in_parallel(|| {
        let lab = Lab::form_with(THREE, "10.0.0.100/24,fd00::100/64", |node| {
            node.variables.push(if node.host == 3 { OLD_NFTABLES } else { NEW_NFTABLES });
        });
        for host in [2, 3] {
            let open =
                lab.net.inside(CLIENT, || std::net::TcpStream::connect("10.0.0.100:80")).join().unwrap();
            let name = format!("lb{host}");
            lab.nodes[0].must(&["move", "10.0.0.100", &name]);
            lab.until("it forwards", |lab| lab.net.nft(host, "list tables").contains("haclusterd-errors"));
            let saved = lab.net.nft(host, "list ruleset");
            lab.net.nft(host, &saved);
            lab.net.nft(host, &format!("flush ruleset\n{saved}"));
            until_answered_by(&lab, &name);
            for own in [format!("10.0.0.1{host}"), format!("fd00::1{host}")] {
                assert_eq!(answering_host(lab.net, own.parse().unwrap()).as_ref(), Some(&name), "{own}");
            }
            drop(open);
        }
    });
}

/// The virtual machine's kernel, Linux 6.1, refuses a file with a missing interface.
#[test]
fn saved_ruleset_loads_before_the_hosts_interfaces_exist() {
    timed(|| {
        let mut lab = Lab::form_with(THREE, "10.0.0.100/24,fd00::100/64", |node| {
            node.variables = vec![OLD_NFTABLES];
            // An emulated processor needs that long for a restart.
            node.config_changes.push((timing::DEFAULT_TIMERS, "profile = \"wan\"".into()));
            node.extra_config = format!(
                "[[vrrp]]\nvrid = 9\ninterface = \"eth0\"\naddresses = [\"10.0.0.99/24\"]\nadvert_interval = \"100ms\"\n\
                 accept = false\nvirtual_mac = true\npriority = {}\n",
                200 - node.host
            );
        });
        (1..=3).for_each(|host| drop(lab.net.ip(host, "link add docker0 up type bridge")));
        lab.until("lb1 is master", |lab| lab.net.must(1, "ip address").contains("10.0.0.99"));
        lab.node(1).restart();
        // The new daemon begins with the other layout.
        lab.until_in_contact(1, 3);
        lab.until("the tables have changed back", |lab| !lab.net.nft(1, "list tables").contains("netdev"));
        let open = lab.net.inside(CLIENT, || std::net::TcpStream::connect("10.0.0.100:80")).join().unwrap();
        lab.nodes[0].must(&["move", "10.0.0.100", "lb2"]);
        lab.until("lb2 forwards", |lab| lab.net.nft(2, "list tables").contains("haclusterd-errors"));
        lab.net.ip(STRANGER, "link del eth0");
        for host in 1..=3 {
            let saved = lab.net.nft(host, "list ruleset");
            lab.net.nft(STRANGER, &format!("flush ruleset\n{saved}"));
            assert!(!saved.contains("device \"") && !saved.contains("devices"), "{saved}");
        }
        drop(open);
    });
}

#[test]
fn rules_of_a_virtual_router_return_after_a_reload_of_the_firewall() {
    in_parallel(|| {
        let lab = Lab::form_with(&["member"], VIP, |node| {
            node.extra_config = "[[vrrp]]\nvrid = 9\ninterface = \"eth0\"\naddresses = [\"10.0.0.99/24\"]\n\
                                 accept = false\nvirtual_mac = true\n"
                .into();
        });
        lab.until("lb1 is master", |lab| lab.net.must(1, "ip address").contains("10.0.0.99"));
        let tables = |lab: &Lab| {
            let all = lab.net.nft(1, "list tables");
            ["haclusterd-deaf", "haclusterd-mask"].map(|name| all.contains(name))
        };
        let before = tables(&lab);
        assert!(before[0]);
        let began = Instant::now();
        for _ in 0..2 {
            sleep(Duration::from_secs(1));
            lab.net.nft(1, "flush ruleset");
            lab.until("the tables are back", |lab| tables(lab) == before);
        }
        assert!(began.elapsed() < no_accept::INTERVAL, "only the regular renewal has restored them");
        assert_eq!(answering_host(lab.net, "10.0.0.99".parse().unwrap()), None);
    });
}

/// Returns false if the kernel has none.
fn add_vrf(lab: &Lab, host: usize) -> bool {
    let added = lab.net.command(host, "ip").args("link add blue up type vrf table 9".split(' ')).output();
    let is_added = added.unwrap().status.success();
    if !is_added {
        println!("NOT RUN: this kernel has no VRF; make test-vm");
    }
    is_added
}

#[test]
fn nodes_listen_and_are_fenced_in_a_vrf() {
    timed(|| {
        let mut lab = Lab::hosts(2, VIP);
        for host in 1..=2 {
            if !add_vrf(&lab, host) {
                return;
            }
            lab.net.ip(host, "link set eth0 master blue");
            lab.net.must(host, "sysctl -qw net.ipv4.tcp_l3mdev_accept=1");
        }
        lab.nodes[0].init(150, VIP);
        lab.node(1).start();
        until_answered_by(&lab, "lb1");
        lab.join(2, 100);
        lab.until_in_contact(2, 2);
        // With a lifetime, the daemon does not remove it.
        lab.net.ip(2, "address add 10.0.0.100/32 dev eth0 valid_lft 900 preferred_lft 900");
        lab.until("lb2 guards the VIP", |lab| lab.net.fence_set(2, "guard4").contains("10.0.0.100"));
        let client = lab.net.inside(CLIENT, || UdpSocket::bind("10.0.0.10:9").unwrap()).join().unwrap();
        let send = || {
            for source in [100, 12] {
                let socket = Socket::new(Domain::IPV4, Type::DGRAM, None).unwrap();
                socket.bind_device(Some(b"blue")).unwrap();
                socket.bind(&SocketAddr::from(([10, 0, 0, source], 0)).into()).unwrap();
                let _ = socket.send_to(&[0], &SocketAddr::from(([10, 0, 0, 10], 9)).into());
            }
        };
        // Otherwise, the fence would only drop the ARP request.
        lab.net.must(2, "ping -c1 -I blue -I 10.0.0.12 10.0.0.10");
        lab.net.inside(2, send).join().unwrap();
        client.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        assert_eq!(client.recv_from(&mut [0]).unwrap().1.ip().to_string(), "10.0.0.12");
        lab.net.ip(2, "address del 10.0.0.100/32 dev eth0");
        lab.until_ok(1..=2);
        lab.node(1).stop();
        until_answered_by(&lab, "lb2");
    });
}

#[test]
fn address_that_appears_later_may_be_in_a_vrf() {
    timed(|| {
        let mut lab = Lab::form_with(THREE, VIP, use_heartbeat_network);
        until_second_addresses_are_stored(&lab, 3);
        if !add_vrf(&lab, 3) {
            return;
        }
        lab.node(3).stop();
        lab.net.ip(3, "address flush dev eth1");
        lab.net.ip(3, "link set eth1 master blue");
        lab.node(3).start();
        lab.until_in_contact(3, 3);
        lab.net.ip(3, "address add 10.1.0.13/24 dev eth1");
        lab.until_ok(1..=3);
        lose(&lab, CLIENTS);
        sleep(Duration::from_secs(2));
        lab.until_in_contact(3, 3);
    });
}
