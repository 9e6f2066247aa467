//! A connection lives as long as the host that has accepted it: short faults break none, and longer ones let none hang.

use crate::bench::clients::{Client, Connection, Protocol};
use crate::failures::connections::{Connections, Fate};
use crate::in_virtual_time;
use crate::lab::Lab;
use crate::net::{Net, STRANGER};
use crate::node::{NEW_NFTABLES, Node, OLD_NFTABLES, own_program};
use crate::timing::{self, PATIENCE};
use rustix::process::Signal;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::thread::sleep;
use std::time::{Duration, Instant};

const BOTH: &str = "10.0.0.100/24,fd00::100/64";
/// Time in which an owner lists new connections for the next one.
const LISTING_TIME: Duration = Duration::from_millis(1500);
/// Time after a fault in which a wait ends, and the VIP returns to a preferred host.
const CALM_TIME: Duration = Duration::from_secs(5);
const FIREWALL: &str = "table inet firewall { chain in { type filter hook input priority 0; policy drop; iif lo accept; \
    meta l4proto { icmp, ipv6-icmp } accept; ct state invalid drop; ct state established,related accept; \
    tcp dport 80 accept; udp dport 7946 accept; }; }";

#[derive(Debug, Clone, Copy)]
enum Fault {
    OwnerPauses,
    OwnerIsCutOff,
    LinkFlaps,
    SwitchStalls,
}

impl Fault {
    fn set(self, node: &Node, is_on: bool) {
        match (self, is_on) {
            (Fault::LinkFlaps, _) => Net.set_carrier(node.host, !is_on),
            (Fault::SwitchStalls, true) => Net.add_switch_rules("cut", "forward", "drop"),
            (_, true) => Net.cut(node.host),
            (_, false) => Net.reconnect(),
        }
        if let Fault::OwnerPauses = self {
            let signal = if is_on { Signal::STOP } else { Signal::CONT };
            node.signal(signal);
            node.signal_nginx(signal);
        }
    }
}

fn form(hosts: usize, prepare: fn(&mut Node)) -> Lab {
    Lab::form_with(&vec!["member"; hosts], BOTH, |node| {
        node.finds_nginx = true;
        prepare(node);
    })
}

fn with_equal_priorities(lab: Lab) -> Lab {
    for node in &lab.nodes {
        node.must(&["priority", "set", "100"]);
    }
    lab
}

fn with_firewalls(lab: Lab) -> Lab {
    for node in &lab.nodes {
        Net.nft(node.host, FIREWALL);
    }
    lab
}

pub fn add_to_vip(lab: &Lab, line: &str) {
    let file = lab.nodes[0].log_file().with_file_name("settings.toml");
    let settings = lab.nodes[0].must(&["settings", "show"]);
    std::fs::write(&file, settings.replace("[[vip]]\n", &format!("[[vip]]\n{line}\n"))).unwrap();
    lab.nodes[0].must(&["settings", "apply", file.to_str().unwrap()]);
}

fn owner(lab: &Lab) -> usize {
    (1..=lab.nodes.len()).find(|host| lab.vip_status(*host)["owned_here"] == true).unwrap()
}

fn takeovers(lab: &Lab) -> usize {
    lab.nodes.iter().map(|node| node.log().matches(": taken over").count()).sum()
}

/// Opens a connection, or uses the given one. Returns it with the host that has answered.
fn ask(server: SocketAddr, connection: Option<Connection>, limit: Duration) -> Option<(Connection, usize)> {
    let client =
        Client { server, protocol: Protocol::Http, pause: Duration::ZERO, end: Instant::now() + limit };
    Net.inside(STRANGER, move || client.ask(connection).ok()).join().unwrap()
}

/// Returns the fates of three connections for each address. A connection that another host accepts meanwhile
/// must live too.
fn suffer(lab: &Lab, fault: Fault, length: Duration) -> Vec<Fate> {
    for node in &lab.nodes {
        node.must(&["clear-failures"]);
    }
    sleep(CALM_TIME);
    lab.until_settled();

    let servers = Vec::from_iter(lab.vip.iter().map(|address| SocketAddr::new(*address, 80)));
    let mut all = Vec::from_iter(servers.iter().map(|server| Connections::open(lab, *server)));
    sleep(LISTING_TIME);

    let (node, before) = (&lab.nodes[owner(lab) - 1], takeovers(lab));
    let end = Instant::now() + length;
    fault.set(node, true);
    sleep(length * 3 / 4);
    let interim = ask(servers[0], None, length / 8);
    sleep(end.saturating_duration_since(Instant::now()));
    fault.set(node, false);
    sleep(CALM_TIME);

    let what = format!("{fault:?} for {length:?}");
    if let Some((connection, host)) = interim {
        let answer = ask(servers[0], Some(connection), PATIENCE);
        assert_eq!(answer.map(|(_, host)| host), Some(host), "{what}: the connection to the interim owner");
    }
    let fates = Vec::from_iter(all.iter_mut().flat_map(Connections::fates));
    println!("{what}: {fates:?}, {} takeovers", takeovers(lab) - before);
    assert!(takeovers(lab) - before <= 2, "{what}");
    fates
}

fn assert_harmless(lab: &Lab, faults: &[(Fault, u64)]) {
    for (fault, millis) in faults {
        assert_eq!(
            suffer(lab, *fault, Duration::from_millis(*millis)),
            [Fate::Lives; 6],
            "{fault:?} for {millis} ms"
        );
    }
}

const SHORT_FAULTS: [(Fault, u64); 5] = [
    (Fault::OwnerPauses, 600),
    (Fault::OwnerPauses, 2000),
    (Fault::OwnerIsCutOff, 1000),
    (Fault::LinkFlaps, 50),
    (Fault::SwitchStalls, 1000),
];

#[test]
fn pair_with_equal_priorities() {
    in_virtual_time(|| {
        let lab = with_equal_priorities(form(2, |node| node.variables.push(OLD_NFTABLES)));
        assert_harmless(&lab, &SHORT_FAULTS);
    });
}

#[test]
fn pair_with_a_preferred_host_and_firewalls() {
    in_virtual_time(|| {
        assert_harmless(&with_firewalls(form(2, |node| node.variables.push(NEW_NFTABLES))), &SHORT_FAULTS)
    });
}

#[test]
fn three_hosts_with_equal_priorities_and_firewalls() {
    in_virtual_time(|| {
        let lab = with_firewalls(with_equal_priorities(form(3, |node| node.variables.push(OLD_NFTABLES))));
        assert_harmless(&lab, &SHORT_FAULTS);
    });
}

#[test]
fn three_hosts_with_a_preferred_one() {
    in_virtual_time(|| assert_harmless(&form(3, |node| node.variables.push(NEW_NFTABLES)), &SHORT_FAULTS));
}

#[test]
fn three_hosts_with_the_timers_for_a_wan() {
    in_virtual_time(|| {
        let lab =
            form(3, |node| node.config_changes.push((timing::DEFAULT_TIMERS, "profile = \"wan\"".into())));
        assert_harmless(&with_equal_priorities(lab), &[(Fault::OwnerPauses, 2000), (Fault::LinkFlaps, 2000)]);
    });
}

#[test]
fn host_that_returns_has_the_rules_of_the_vip() {
    in_virtual_time(|| {
        let lab = with_equal_priorities(form(3, |_| ()));
        add_to_vip(&lab, "rules = ['from 10.0.0.100 table main priority 100']");

        for node in &lab.nodes {
            Net.ip(node.host, "rule add from 10.0.0.100 priority 200 blackhole");
        }
        assert_harmless(&lab, &[(Fault::OwnerPauses, 1000)]);
    });
}

#[test]
fn no_connection_hangs_after_a_longer_fault() {
    in_virtual_time(|| {
        let lab = with_equal_priorities(form(3, |_| ()));
        for fault in [Fault::OwnerPauses, Fault::LinkFlaps] {
            // Around the end of the wait, each connection may live or end.
            suffer(&lab, fault, Duration::from_millis(3100));
            assert_eq!(suffer(&lab, fault, Duration::from_secs(5)), [Fate::Ends; 6], "{fault:?}");
        }
    });
}

/// A client's idle connection to a program beside the owner's nginx.
pub struct Database {
    client: TcpStream,
    server: TcpStream,
    _listener: TcpListener,
}

impl Database {
    pub fn connect(lab: &Lab) -> Database {
        let listener = Net.inside(owner(lab), || TcpListener::bind("[::]:5432").unwrap()).join().unwrap();
        let address = SocketAddr::new(lab.vip[0], listener.local_addr().unwrap().port());
        let client = Net.inside(STRANGER, move || TcpStream::connect(address).unwrap()).join().unwrap();
        client.set_read_timeout(Some(PATIENCE)).unwrap();
        Database { client, server: listener.accept().unwrap().0, _listener: listener }
    }

    pub fn fate(mut self) -> Fate {
        let is_open = self.server.write_all(b"x").is_ok();
        match self.client.read_exact(&mut [0]) {
            Ok(()) => Fate::Lives,
            Err(error) if !is_open && error.kind() == ErrorKind::ConnectionReset => Fate::Ends,
            Err(error) => panic!("the database's client hangs: {error}"),
        }
    }
}

fn assert_one_writer(hosts: usize) {
    let lab = with_equal_priorities(form(hosts, |_| ()));
    for fault in [Fault::OwnerPauses, Fault::OwnerIsCutOff, Fault::LinkFlaps] {
        let (database, first) = (Database::connect(&lab), owner(&lab));
        assert_harmless(&lab, &[(fault, 1500)]);
        assert_ne!(owner(&lab), first, "{fault:?}");
        assert_eq!(database.fate(), Fate::Ends, "{fault:?}");
    }

    add_to_vip(&lab, "reset_delay = '3s'");
    let database = Database::connect(&lab);
    assert_harmless(&lab, &[(Fault::OwnerPauses, 1500)]);
    assert_eq!(database.fate(), Fate::Ends, "with a written reset_delay");

    add_to_vip(&lab, "finish_ports = [80, 5432]");
    let database = Database::connect(&lab);
    assert_harmless(&lab, &[(Fault::OwnerPauses, 1500)]);
    assert_eq!(database.fate(), Fate::Lives, "with its port in finish_ports");
}

#[test]
fn database_beside_nginx_keeps_one_writer_in_a_pair() {
    in_virtual_time(|| assert_one_writer(2));
}

#[test]
fn database_beside_nginx_keeps_one_writer_among_three_hosts() {
    in_virtual_time(|| assert_one_writer(3));
}

/// An earlier release has made the pair, and only the owner is upgraded.
pub fn database_keeps_one_writer_beside(release: &str) {
    let mut lab = Lab::form_with(&["member"; 2], BOTH, |node| node.program = release.into());
    lab.node(1).program = own_program();
    lab.node(1).restart();
    lab.until_ok(1..=2);
    lab.until_owned_by(1);

    let database = Database::connect(&lab);
    sleep(LISTING_TIME);
    Fault::OwnerPauses.set(&lab.nodes[0], true);
    // The other host must win the contest, whatever its release.
    lab.nodes[1].must(&["priority", "set", "200"]);
    lab.until_owned_by(2);
    Fault::OwnerPauses.set(&lab.nodes[0], false);

    sleep(CALM_TIME);
    assert_eq!((owner(&lab), database.fate()), (2, Fate::Ends));
}
