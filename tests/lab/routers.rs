//! Sites with routers: clients behind NAT, containers behind a node, and nodes that are gateways. In `make test-vm`, the
//! routers run Linux 6.1. Newer kernels forgive more.

use crate::clients::{ask, assert_reset, connect, grow_old};
use crate::lab::Lab;
use crate::net::{CLIENT, STRANGER};
use crate::nginx::Nginx;
use crate::node::{NEW_NFTABLES, OLD_NFTABLES};
use crate::{timed, timing};
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::thread::sleep;
use std::time::{Duration, Instant};

const VIPS: &str = "10.0.0.100/24,fd00::100/64";
const THREE: &[&str] = &["member"; 3];
/// The host behind host N has the number N + `BEHIND`.
const BEHIND: usize = 20;

/// lb1 and lb2 have different layouts of the fence, if the kernel has both.
fn form() -> Lab {
    let lab = Lab::form_with(THREE, VIPS, |node| {
        node.variables.push(if node.host == 1 { OLD_NFTABLES } else { NEW_NFTABLES });
    });
    lab.until_settled();
    lab
}

fn open(to: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect_timeout(&to, timing::PATIENCE).unwrap();
    stream.set_read_timeout(Some(timing::PATIENCE)).unwrap();
    stream
}

/// Counts the packets that arrive at the host and match. Returns a function that says whether there was none.
fn expect_none(lab: &Lab, host: usize, matches: &str) -> impl Fn() -> bool + use<> {
    let chain = format!("type filter hook prerouting priority -500; {matches} counter");
    let net = lab.net;
    net.nft(host, &format!("table inet count {{ chain in {{ {chain}; }}; }}"));
    move || net.nft(host, "list table inet count").contains("packets 0 ")
}

#[test]
fn waiting_clients_behind_nat_are_reset() {
    timed(|| {
        let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
        if release.starts_with("5.") || release.starts_with("6.0.") {
            return println!("NOT RUN: a router with this kernel drops all challenges: make test-vm");
        }
        let lab = form();
        lab.net.add_behind(CLIENT, BEHIND);
        lab.net.nft(
            2,
            "table inet firewall { chain in { type filter hook input priority 0; ct state invalid drop; }; }",
        );
        let streams = connect(&lab, BEHIND, &lab.vip, 25);
        grow_old();
        lab.net.cut(1);
        let cut = Instant::now();
        assert_reset(&streams);

        // The default of `reset_delay` is 3 s. A later challenge would come 0.6 s after the first one.
        assert!(timing::is_timely(cut.elapsed(), Duration::from_millis(3150)), "{:?}", cut.elapsed());
    });
}

#[test]
fn clients_behind_nat_that_connect_during_a_failover_get_through() {
    timed(|| {
        let mut lab = form();
        lab.net.add_behind(CLIENT, BEHIND);
        let has_no_forgery = expect_none(&lab, CLIENT, "tcp flags & syn == syn tcp window { 0, 1000 }");
        let web = SocketAddr::new(lab.vip[0], 80);
        drop(connect(&lab, BEHIND, &lab.vip[..1], 1));
        lab.node(1).kill();
        let (mut visits, began) = (Vec::new(), Instant::now());
        while !lab.net.has_address(2, web.ip()) {
            assert!(began.elapsed() < timing::PATIENCE, "lb2 does not take over");
            visits.push(
                lab.net.inside(BEHIND, move || TcpStream::connect_timeout(&web, Duration::from_secs(12))),
            );
            sleep(timing::request_interval());
        }
        for visit in visits {
            visit.join().unwrap().unwrap();
        }
        assert!(has_no_forgery());
    });
}

#[test]
fn container_reaches_the_vip_while_its_host_finishes_connections() {
    timed(|| {
        let lab = form();
        for (host, next) in [(1, "lb2"), (2, "lb3")] {
            let container = host + BEHIND;
            lab.net.add_behind(host, container);
            let outside = connect(&lab, CLIENT, &lab.vip, 1);
            lab.nodes[0].must(&["move", "10.0.0.100", next]);
            lab.until("it finishes", |lab| {
                lab.net.must(host, "ip address show dev lo").contains("fd00::100")
            });
            drop(connect(&lab, container, &lab.vip, 1));
            for vip in &lab.vip {
                lab.net.must(container, &format!("ping -c1 -w20 {vip}"));
            }
            let bind = |host, at| lab.net.inside(host, move || UdpSocket::bind(at).unwrap()).join().unwrap();
            let (server, client) = (bind(host, "10.0.0.100:53"), bind(container, "172.17.0.2:53"));
            for (from, to) in [(&client, &server), (&server, &client)] {
                from.send_to(&[1], to.local_addr().unwrap()).unwrap();
                to.set_read_timeout(Some(timing::PATIENCE)).unwrap();
                assert_eq!(to.recv(&mut [0]).unwrap(), 1);
            }

            // On the VIP's own network, the host takes no new connection.
            let mac = lab.net.must(host, "cat /sys/class/net/eth0/address");
            lab.net.ip(STRANGER, &format!("neigh replace 10.0.0.100 lladdr {} dev eth0", mac.trim()));
            let web = SocketAddr::new(lab.vip[0], 80);
            let stale = lab
                .net
                .inside(STRANGER, move || TcpStream::connect_timeout(&web, Duration::from_millis(500)));
            assert_eq!(stale.join().unwrap().unwrap_err().kind(), ErrorKind::TimedOut);
            let saved = lab.net.nft(host, "list ruleset");
            lab.net.nft(STRANGER, &format!("{saved}\nflush ruleset"));

            outside.into_iter().for_each(|stream| ask(&stream).unwrap());
            lab.until("the container reaches the owner", |lab| {
                lab.net.command(container, "curl").args(["-sm1", "10.0.0.100"]).output().unwrap().stdout
                    == next.as_bytes()
            });
        }
    });
}

#[test]
fn planned_move_resets_the_clients_of_a_published_port_at_once() {
    timed(|| {
        let (lab, dir) = (form(), tempfile::tempdir().unwrap());
        let _containers = [1, 2].map(|host| {
            lab.net.add_behind(host, host + BEHIND);
            let chain = "type nat hook prerouting priority -100; tcp dport 8080 dnat to 172.17.0.2:80";
            lab.net.nft(host, &format!("table ip docker {{ chain in {{ {chain}; }}; }}"));
            Nginx::new(lab.net, dir.path().join(host.to_string()), host + BEHIND)
        });
        for next in [2, 1] {
            let port = SocketAddr::new(lab.vip[0], 8080);
            let stream = lab.net.inside(CLIENT, move || open(port)).join().unwrap();
            ask(&stream).unwrap();
            lab.nodes[0].must(&["move", "10.0.0.100", &format!("lb{next}")]);
            lab.until_only_at(next);
            // Only the answer to the first packet may pass, so a reset that the fence drops is not repeated.
            let once = "type filter hook forward priority 0; tcp flags rst limit rate over 1/hour burst 1 packets drop";
            lab.net.nft(next, &format!("table ip once {{ chain on {{ {once}; }}; }}"));
            assert_eq!(ask(&stream).unwrap_err().kind(), ErrorKind::ConnectionReset);
        }
    });
}

/// With keepalived, such a connection goes on as soon as conntrackd has given the new gateway its state. Here, the new
/// gateway picks it up from the client's next packet.
#[test]
fn connections_through_a_gateway_outlast_a_power_failure() {
    timed(|| {
        let (lab, dir) = (form(), tempfile::tempdir().unwrap());
        let _server = Nginx::new(lab.net, dir.path().into(), STRANGER);
        lab.net.ip(STRANGER, "address add 198.51.100.1/32 dev eth0");
        lab.net.ip(CLIENT, "route add 198.51.100.1 via 10.0.0.100");
        for host in 1..=3 {
            lab.net.must(host, "sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.all.send_redirects=0 net.ipv4.conf.eth0.send_redirects=0");
            lab.net.ip(host, "route add 198.51.100.1 via 10.0.0.19");
            let chain = "type nat hook postrouting priority 100; ip daddr 198.51.100.1 snat to 10.0.0.100";
            lab.net.nft(host, &format!("table ip gateway {{ chain out {{ {chain}; }}; }}"));
        }
        let streams = connect(&lab, CLIENT, &[[198, 51, 100, 1].into()], 20);
        let own = connect(&lab, CLIENT, &lab.vip, 1);
        grow_old();
        let is_undisturbed = expect_none(&lab, STRANGER, "tcp dport 80");
        lab.net.cut(1);
        assert_reset(&own);
        assert!(is_undisturbed());
        lab.until_only_at(2);
        streams.iter().for_each(|stream| ask(stream).unwrap());
    });
}

/// The periodic repair would take 5 s for each round, and does not include the route to the subnet.
#[test]
fn removed_routes_and_rules_return_at_once() {
    crate::in_parallel(|| {
        let lab = Lab::form(&["member"], VIPS);
        for command in [
            "link add side up type veth peer name far",
            "link set far up",
            "address add 10.7.0.1/24 dev side",
        ] {
            lab.net.ip(1, command);
        }
        let vip = "[[vip]]\nname = 'routed'\ninterface = 'eth0'\naddresses = ['10.5.0.1/24']\n\
            routes = ['default via 10.5.0.9 table 7', 'fd07::/64 dev eth0', '10.8.0.0/16 via 10.7.0.9']\n\
            rules = ['from 10.5.0.1 lookup 7', 'to fd07::/64 lookup 7']\n";
        lab.nodes[0].set_config(&format!("{}\n{vip}", lab.nodes[0].config()));
        lab.nodes[0].must(&["reload"]);
        let is_complete = |lab: &Lab| {
            let lists = ["ip route show table all", "ip -d rule", "ip -d -6 rule"];
            lists.map(|list| lab.net.must(1, list).matches("proto 112").count()) == [4, 1, 1]
        };
        lab.until("all are added", is_complete);
        let faults: [&[&str]; 6] = [
            &["rule del lookup 7"],
            &["-6 rule del lookup 7"],
            &["route del default table 7"],
            &["route del fd07::/64"],
            &["route del 10.5.0.0/24", "route del default table 7"],
            &["address del 10.7.0.1/24 dev side", "address add 10.7.0.1/24 dev side"],
        ];
        for commands in faults {
            let began = Instant::now();
            for _ in 0..3 {
                for command in commands {
                    lab.net.ip(1, command);
                }
                lab.until("all are back", is_complete);
            }
            assert!(began.elapsed() < Duration::from_secs(8), "{commands:?}: {:?}", began.elapsed());
        }
    });
}

#[test]
fn owner_sends_from_the_vip_to_one_network() {
    crate::in_parallel(|| check_outgoing_recipe("192.0.2.0/24"));
}

#[test]
fn owner_sends_from_the_vip_to_all_destinations() {
    crate::in_parallel(|| check_outgoing_recipe("128.0.0.0/1"));
}

/// Applies the `routes` of docs/guide/outgoing.md that name this network. `STRANGER` is router and server.
fn check_outgoing_recipe(network: &str) {
    let mut lines = include_str!("../../docs/guide/outgoing.md").lines().map(str::trim);
    let routes = lines.find(|line| line.starts_with("routes = ") && line.contains(network)).unwrap();

    let (lab, dir) = (Lab::form(THREE, "10.0.0.100/24"), tempfile::tempdir().unwrap());
    let _server = Nginx::new(lab.net, dir.path().into(), STRANGER);
    lab.net.ip(STRANGER, "address add 10.0.0.1/32 dev eth0");
    lab.net.ip(STRANGER, "address add 192.0.2.1/32 dev eth0");
    for host in 1..=3 {
        lab.net.ip(host, "route replace default via 10.0.0.1");
    }
    let source = |host: usize| {
        let streams = connect(&lab, host, &[[192, 0, 2, 1].into()], 1);
        streams[0].local_addr().unwrap().ip().to_string()
    };
    lab.until_ok(1..=3);
    assert_eq!(source(1), "10.0.0.11");

    let file = dir.path().join("settings.toml");
    let settings = lab.nodes[0].must(&["settings", "show"]);
    std::fs::write(&file, settings.replace("[[vip]]\n", &format!("[[vip]]\n{routes}\n"))).unwrap();
    lab.nodes[0].must(&["settings", "apply", file.to_str().unwrap()]);
    lab.until("lb1 sends from the VIP", |_| source(1) == "10.0.0.100");
    assert_eq!(source(2), "10.0.0.12");
    lab.until_ok(1..=3);

    lab.until_settled();
    lab.net.cut(1);
    lab.until_only_at(2);
    lab.until("lb2 sends from the VIP", |_| source(2) == "10.0.0.100");
    assert_eq!(source(3), "10.0.0.13");
}
