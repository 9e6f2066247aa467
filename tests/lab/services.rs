//! Load balancing in a cluster: among its nodes, and to other hosts.

mod keepalived;

use crate::client::send_request;
use crate::finishing::{BACKEND, WebSocket, start_backend};
use crate::lab::{Lab, answering_host};
use crate::net::{CLIENT, Net, STRANGER};
use crate::{in_parallel, timing, with_ipvs};
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::thread::sleep;
use std::time::Duration;

const VIPS: &str = "10.0.0.100/24,fd00::100/64";
const SECOND: Duration = Duration::from_secs(1);

/// Open connections, each with the name of the host that serves it.
struct Connections(Vec<(WebSocket, String)>);

impl Connections {
    fn open(net: Net, addresses: &[IpAddr], ports: &[u16]) -> Connections {
        let connect = |to| {
            let socket = net.inside(CLIENT, move || WebSocket::connect(to)).join().unwrap();
            let mut socket = socket.unwrap_or_else(|error| panic!("{to}: {error}"));
            let host = socket.ask().unwrap();
            (socket, host)
        };
        let sockets = addresses.iter().flat_map(|ip| ports.iter().map(|port| SocketAddr::new(*ip, *port)));
        Connections(sockets.map(connect).collect())
    }

    fn survive(&mut self, case: &str) {
        for (at, (socket, host)) in self.0.iter_mut().enumerate() {
            assert_eq!(
                socket.ask().map_err(|error| error.kind()),
                Ok(host.clone()),
                "{case}: connection {at}"
            );
        }
    }

    /// Checks that the clients of this host are told, although they only wait.
    fn are_reset(&mut self, host: &str) {
        for mut socket in self.take(host) {
            assert_eq!(socket.read().unwrap_err().kind(), ErrorKind::ConnectionReset, "{host}");
        }
    }

    fn take(&mut self, host: &str) -> Vec<WebSocket> {
        let taken: Vec<_> =
            self.0.extract_if(.., |(_, other)| other == host).map(|(socket, _)| socket).collect();
        assert!(!taken.is_empty(), "{host} has no connection");
        taken
    }
}

fn form_balanced() -> Lab {
    let lab = Lab::form_with(&["member"; 3], VIPS, |node| node.init_options = &["--balance"]);
    (1..=3).for_each(|host| start_backend(lab.net, host));
    lab
}

/// Waits until exactly these hosts answer new connections, and none fails.
fn until_served_by(lab: &Lab, hosts: &[&str]) {
    let expected: BTreeSet<_> = hosts.iter().map(|host| Some((*host).to_owned())).collect();
    lab.until(&format!("{hosts:?} answer"), |lab| {
        lab.vip
            .iter()
            .all(|vip| (0..3).map(|_| answering_host(lab.net, *vip)).collect::<BTreeSet<_>>() == expected)
    });
}

fn restart(lab: &mut Lab, host: usize) {
    lab.node(host).signal(Signal::USR2);
    lab.node(host).reap();
    lab.node(host).start();
    sleep(SECOND);
}

#[test]
fn all_nodes_serve_a_balanced_vip_and_keep_their_connections() {
    with_ipvs(|| {
        let mut lab = form_balanced();
        until_served_by(&lab, &["lb1", "lb2", "lb3"]);
        // The last port is not balanced.
        crate::finishing::finish_backend(&lab);
        let mut connections = Connections::open(lab.net, &lab.vip, &[80, 80, 80, BACKEND]);
        let seen =
            lab.observe("move", SECOND / 2, |lab| drop(lab.nodes[0].must(&["move", "10.0.0.100", "lb2"])));
        assert_eq!(seen.failed(), 0, "{seen:?}");
        connections.survive("move");
        for host in [3, 2] {
            restart(&mut lab, host);
            connections.survive(&format!("restart of lb{host}"));
        }
        // A real server that answered for the VIP would cause a warning by now.
        lab.nodes
            .iter()
            .for_each(|node| assert_eq!(node.ask("status").unwrap()["warnings"].to_string(), "[]"));

        lab.nodes[2].must(&["standby"]);
        until_served_by(&lab, &["lb1", "lb2"]);
        lab.until("lb3 finishes its connections", |lab| {
            lab.vip_status(3)["finishing"][0]["connections"] == 2
        });
        connections.survive("standby");
        drop(connections.take("lb3"));
        lab.until("lb3 has finished", |lab| lab.vip_status(3)["finishing"][0].is_null());
        lab.nodes[2].must(&["unstandby"]);

        lab.node(2).signal(Signal::TERM);
        until_served_by(&lab, &["lb1", "lb3"]);
        connections.survive("the owner stops");
        connections.are_reset("lb2");
        lab.node(2).reap();
        connections.survive("the owner has stopped");
        assert_eq!(lab.net.must(2, "ipvsadm -Sn"), "");
        assert_eq!(lab.net.nft(2, "list tables"), "");
        assert!(!lab.net.must(2, "ip address").contains("10.0.0.100"));

        lab.node(3).kill_nginx();
        until_served_by(&lab, &["lb1"]);
    });
}

/// The hosts that answer three connections from this host to each address of the VIP. `None`: there was no answer.
fn answers_from(lab: &Lab, host: usize) -> BTreeSet<Option<String>> {
    let mut answers = BTreeSet::new();
    for vip in lab.vip.iter().flat_map(|vip| [*vip; 3]) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let request = move || runtime.block_on(send_request((vip, 80).into(), timing::request_timeout()));
        answers.insert(lab.net.inside(host, request).join().unwrap().answer.ok());
    }
    answers
}

#[test]
fn programs_and_containers_of_a_node_are_served_by_that_node() {
    const CONTAINER: usize = 21;
    with_ipvs(|| {
        let mut lab = form_balanced();
        lab.net.add_behind(1, CONTAINER);
        let only = |name: &str| BTreeSet::from([Some(name.to_owned())]);
        let all_reach_their_node = |lab: &Lab, case: &str| {
            until_served_by(lab, &["lb1", "lb2", "lb3"]);
            for (host, node) in [(1, "lb1"), (CONTAINER, "lb1"), (2, "lb2"), (3, "lb3")] {
                assert_eq!(answers_from(lab, host), only(node), "{case}: from host {host}");
            }
        };
        all_reach_their_node(&lab, "lb1 owns the VIP");
        assert!(!lab.nodes[0].must(&["services"]).contains("127.0.0.1"));

        let saved = lab.nodes[0].log_file().with_file_name("nftables.conf");
        std::fs::write(&saved, lab.net.nft(1, "list ruleset")).unwrap();
        lab.net.nft(1, "flush ruleset");
        lab.until("the rules are back", |lab| lab.net.nft(1, "list tables").contains("haclusterd-local"));
        all_reach_their_node(&lab, "after a flush");
        lab.net.must(CLIENT, &format!("nft --check --file {}", saved.display()));

        restart(&mut lab, 1);
        all_reach_their_node(&lab, "after a restart");
        lab.nodes[0].must(&["move", "10.0.0.100", "lb2"]);
        all_reach_their_node(&lab, "lb2 owns the VIP");
    });
}

#[test]
fn long_connections_of_other_nodes_survive_the_loss_of_the_owner() {
    with_ipvs(|| {
        let lab = form_balanced();
        until_served_by(&lab, &["lb1", "lb2", "lb3"]);
        let mut connections = Connections::open(lab.net, &lab.vip, &[80; 3]);
        // Until the owner has listed its connections twice.
        sleep(SECOND * 21);
        lab.net.cut(1);
        connections.are_reset("lb1");
        connections.survive("the owner is cut off");
        until_served_by(&lab, &["lb2", "lb3"]);
    });
}

#[test]
fn balancing_can_be_turned_on_and_off_and_no_client_waits_in_vain() {
    with_ipvs(|| {
        let lab = Lab::form(&["member"; 3], "10.0.0.100/24");
        (1..=3).for_each(|host| start_backend(lab.net, host));
        let edit_settings = |old: &str, new: &str| {
            let file = lab.nodes[0].log_file().with_file_name("settings.toml");
            std::fs::write(&file, lab.nodes[0].must(&["settings", "show"]).replace(old, new)).unwrap();
            lab.nodes[0].must(&["settings", "apply", file.to_str().unwrap()]);
        };
        let mut connections = Connections::open(lab.net, &lab.vip, &[80]);
        edit_settings("[[vip]]", "[[vip]]\nbalance = [80]");
        until_served_by(&lab, &["lb1", "lb2", "lb3"]);
        connections.0.extend(Connections::open(lab.net, &lab.vip, &[80; 3]).0);
        lab.nodes[0].must(&["move", "10.0.0.100", "lb2"]);
        connections.survive("move");
        lab.net.cut(3);
        connections.are_reset("lb3");
        lab.net.reconnect();
        until_served_by(&lab, &["lb1", "lb2", "lb3"]);
        edit_settings("balance = [80]", "");
        connections.are_reset("lb1");
        until_served_by(&lab, &["lb2"]);
        connections.survive("no balancing");
        assert!(!lab.net.must(1, "ip address").contains("10.0.0.100"));
    });
}

/// This needs no IPVS, because the client sends its packets directly to the real server.
#[test]
fn real_server_only_accepts_balanced_ports_and_never_answers_for_the_vip() {
    in_parallel(|| {
        let lab = form_balanced();
        lab.net.add_switch_rules("owner", "forward", "iifname p0 oifname p1 drop");
        let mac = lab.net.must(2, "cat /sys/class/net/eth0/address");
        for vip in lab.vip.clone() {
            assert_eq!(answering_host(lab.net, vip), None);
            assert!(!lab.net.must(CLIENT, &format!("ip neighbour show {vip}")).contains(mac.trim()));
            lab.net.ip(CLIENT, &format!("neighbour replace {vip} lladdr {} dev eth0", mac.trim()));
            assert_eq!(answering_host(lab.net, vip).as_deref(), Some("lb2"));
            let connect = move || TcpStream::connect_timeout(&SocketAddr::new(vip, BACKEND), SECOND);
            assert!(lab.net.inside(CLIENT, connect).join().unwrap().is_err());
        }
    });
}

/// One VIP has an address for each method, and the gateway of the NAT server. The nodes are the servers of port 80.
const SERVICES: &str = "
[[service]]
addresses = ['10.0.0.100:8080']
method = 'dr'
persistence = '1m'
server = [{ address = '10.0.0.19' }]
[[service]]
addresses = ['10.0.0.101:8080']
method = 'tun'
server = [{ address = '10.0.0.19' }]
[[service]]
addresses = ['10.0.0.102:8080']
method = 'nat'
server = [{ address = '10.1.0.19' }]
[[service]]
addresses = ['10.0.0.100:80']
method = 'dr'
scheduler = 'wrr'
server = [{ address = '10.0.0.11' }, { address = '10.0.0.12' }]
check = [{ kind = 'http' }]
";

#[test]
fn connections_of_each_method_survive_a_switchover() {
    with_ipvs(|| {
        let mut lab = Lab::form_with(&["member"; 2], "10.0.0.100/24", |node| {
            Net.second_path(node.host);
            Net.ip(node.host, "address add 10.0.0.100 dev lo");
            Net.must(node.host, "sysctl net.ipv4.conf.all.arp_ignore=1");
            node.extra_config = SERVICES.into();
            let more = "\"10.0.0.100/24\", '10.0.0.101/24', '10.0.0.102/24', '10.1.0.100/24 dev eth1']";
            node.config_changes.push(("\"10.0.0.100/24\"]", more.into()));
        });
        let (net, vips) = (lab.net, [100, 101, 102].map(|host| IpAddr::from([10, 0, 0, host])));
        [1, 2, STRANGER].into_iter().for_each(|host| start_backend(net, host));
        net.second_path(STRANGER);
        let doctor_says = |lab: &Lab, parts: &[&str]| {
            let text = String::from_utf8(lab.nodes[0].run(&["doctor"]).stdout).unwrap();
            assert!(parts.iter().all(|part| text.contains(part)), "{parts:?} is not in\n{text}");
        };
        net.ip(STRANGER, "address add 10.0.0.100 dev lo");
        doctor_says(&lab, &["net.ipv4.ip_forward=1", "10.0.0.19 answers for 10.0.0.100"]);
        net.must(STRANGER, "sysctl net.ipv4.conf.all.arp_ignore=1 net.ipv4.conf.all.arp_announce=2");
        (1..=2).for_each(|host| drop(net.must(host, "sysctl net.ipv4.ip_forward=1")));
        let connect = move || TcpStream::connect_timeout(&SocketAddr::new(vips[2], BACKEND), SECOND / 2);
        assert!(net.inside(CLIENT, connect).join().unwrap().is_err());
        doctor_says(&lab, &["clients get no answer from 10.1.0.19:8080: check that its gateway"]);
        net.ip(STRANGER, "rule add from 10.1.0.19 to 10.0.0.10 table 5");
        net.ip(STRANGER, "route add default via 10.1.0.100 table 5");
        net.ip(STRANGER, "link add tunnel up type ipip local 10.0.0.19");
        net.ip(STRANGER, "address add 10.0.0.101 dev tunnel");
        // A host that has answered for the VIP delays takeovers.
        sleep(SECOND * 10);

        until_served_by(&lab, &["lb1", "lb2"]);
        assert!(
            net.must(2, "ipvsadm -Sn").contains("10.0.0.100:80 -s rr"),
            "only the owner uses the scheduler"
        );
        let mut connections = Connections::open(net, &vips, &[BACKEND]);
        connections.0.extend(Connections::open(net, &lab.vip, &[80, 80]).0);
        lab.nodes[0].must(&["move", "10.0.0.100", "lb2"]);
        connections.survive("move");
        assert!(net.must(2, "ipvsadm -Lnc").contains("10.0.0.10:0 "), "the client stays with its server");
        until_served_by(&lab, &["lb1", "lb2"]);
        lab.node(2).signal(Signal::TERM);
        lab.node(2).reap();
        connections.survive("the owner has stopped");
        lab.until("the sync daemon has ended", |_| net.must(1, "ipvsadm -L --daemon").is_empty());
    });
}
