//! Connections of HTTP/3 outlast a planned move, like those of TCP.

use crate::finishing::Answer;
use crate::kept::add_to_vip;
use crate::lab::Lab;
use crate::net::CLIENT;
use crate::node::{NEW_NFTABLES, Node, OLD_NFTABLES};
use crate::quic::{Client, start_server};
use crate::{in_parallel, timing};
use rustix::process::Signal;
use std::thread::{JoinHandle, spawn};
use std::time::{Duration, Instant};

const VIPS: &str = "10.0.0.100/24,fd00::100/64";
const TABLE: &str = "haclusterd-http3";
/// Together with a stall, it must fit into the 5 s that a stopping node waits.
const DOWNLOAD_TIME: Duration = Duration::from_secs(2);
const PATIENCE: Duration = Duration::from_secs(20);

fn form_with(prepare: impl Fn(&mut Node)) -> Lab {
    let lab = Lab::form_with(&["member"; 3], VIPS, prepare);
    start_servers(&lab);
    lab
}

fn start_servers(lab: &Lab) {
    (1..=3).for_each(|host| start_server(lab.net, host));
    (1..=3).for_each(|host| until_noticed(lab, host));
    lab.until_settled();
}

fn until_noticed(lab: &Lab, host: usize) {
    lab.until("the daemon has noticed the server", |lab| lab.net.nft(host, "list tables").contains(TABLE));
}

fn ask(client: &Client) -> Answer {
    client.request(Duration::ZERO, PATIENCE)
}

/// Opens a connection to each address, and checks that this host answers.
fn connect(lab: &Lab, host: usize) -> Vec<Client> {
    let clients: Vec<_> = lab.vip.iter().map(|to| Client::connect(lab.net, *to, PATIENCE).unwrap()).collect();
    are_served_by(&clients, host, "a new connection");
    clients
}

fn are_served_by(clients: &[Client], host: usize, case: &str) {
    for client in clients {
        assert_eq!(ask(client), Ok(format!("lb{host}")), "{case}");
    }
}

fn start_downloads(lab: &Lab, host: usize) -> Vec<JoinHandle<Answer>> {
    let download = |client: Client| spawn(move || client.request(DOWNLOAD_TIME, PATIENCE));
    connect(lab, host).into_iter().map(download).collect()
}

fn are_completed_by(downloads: Vec<JoinHandle<Answer>>, host: usize, case: &str) {
    for download in downloads {
        assert_eq!(download.join().unwrap(), Ok(format!("lb{host}")), "{case}");
    }
}

/// Runs the command on a node, and waits until the VIP is on the given host.
fn order(lab: &Lab, node: usize, command: &str, to: usize) {
    lab.nodes[node - 1].must(&Vec::from_iter(command.split(' ')));
    lab.until_owned_by(to);
}

fn drains(lab: &Lab, host: usize) -> bool {
    lab.vip_status(host)["finishing"][0]["http3"] == true
}

/// Each move follows while the new owner still drains the one before.
fn survive_planned_moves(layout: (&'static str, &'static str)) {
    let mut lab = form_with(|node| node.variables = vec![layout]);
    let oldest = connect(&lab, 1);

    for (from, command, to) in [
        (1, "standby", 2),
        (2, "unstandby", 1),
        (1, "move 10.0.0.100 lb3", 3),
        (3, "move 10.0.0.100 auto", 1),
    ] {
        let (idle, downloads) = (connect(&lab, from), start_downloads(&lab, from));
        order(&lab, 1, command, to);
        let new = connect(&lab, to);

        are_completed_by(downloads, from, command);
        are_served_by(&idle, from, command);
        are_served_by(&new, to, command);
        are_served_by(&oldest, 1, command);
    }

    let downloads = start_downloads(&lab, 1);
    lab.node(1).stop();
    are_completed_by(downloads, 1, "a stop");
}

#[test]
fn connections_survive_planned_moves() {
    in_parallel(|| survive_planned_moves(NEW_NFTABLES));
}

#[test]
fn connections_survive_planned_moves_on_an_older_kernel() {
    in_parallel(|| survive_planned_moves(OLD_NFTABLES));
}

/// The first host gets no further packet of a client that it has answered, until the VIP has moved.
#[test]
fn handshake_is_completed_by_the_host_that_has_answered_it() {
    in_parallel(|| {
        let lab = form_with(|_| ());
        let _others = connect(&lab, 1);
        lab.net.nft(
            1,
            "table inet loss { set answered { type inet_service; flags dynamic; }; \
             chain output { type filter hook output priority 0; udp sport 443 add @answered { udp dport }; }; \
             chain input { type filter hook input priority 0; udp sport @answered drop; }; }",
        );
        let client = Client::connect(lab.net, lab.vip[0], PATIENCE).unwrap();

        order(&lab, 1, "standby", 2);
        lab.net.nft(1, "delete table inet loss");
        are_served_by(&[client], 1, "a handshake across the move");
    });
}

#[test]
fn previous_owner_takes_no_new_connection_and_stops_with_its_lease() {
    in_parallel(|| {
        let lab = form_with(|_| ());
        let clients = connect(&lab, 1);
        order(&lab, 1, "standby", 2);

        // From now on, the client sends to the previous owner, whatever the new one does.
        let mac = lab.net.must(1, "ip -brief link show eth0").split_whitespace().nth(2).unwrap().to_owned();
        for vip in &lab.vip {
            lab.net.must(CLIENT, &format!("ip neigh replace {vip} lladdr {mac} nud permanent dev eth0"));
        }
        let silence = Duration::from_secs(1) + timing::stall();
        for vip in &lab.vip {
            assert!(Client::connect(lab.net, *vip, silence).is_err(), "a new connection to {vip}");
        }
        are_served_by(&clients, 1, "before the daemon hangs");

        lab.nodes[0].signal(Signal::STOP);
        let lease_end = Instant::now() + Duration::from_millis(500) + timing::extra_lease();
        std::thread::sleep(lease_end.saturating_duration_since(Instant::now()));
        for client in &clients {
            assert!(client.request(Duration::ZERO, silence).is_err(), "an answer after the lease");
        }
        lab.until("the owner stops forwarding", |lab| !drains(lab, 2));
    });
}

#[test]
fn only_a_site_with_such_clients_waits_for_them() {
    in_parallel(|| {
        let lab = Lab::form(&["member"; 3], VIPS);
        add_to_vip(&lab, "finish = \"15s\"");
        let waits = |host: usize| {
            lab.until_owned_by(host);
            lab.nodes[host - 1].must(&["standby", "--wait"]);
            lab.nodes[host - 1].must(&["unstandby"]);
            lab.nodes[host - 1].log().contains("draining HTTP/3")
        };

        assert!(!waits(1), "without a server");
        let rules = lab.net.nft(1, "list ruleset");
        assert!(!rules.contains(TABLE) && !rules.contains("udp4-"), "{rules}");
        start_servers(&lab);
        assert!(!waits(1), "without a client");

        lab.until_owned_by(1);
        let clients = connect(&lab, 1);
        let mut command = lab.nodes[0].command(&["standby", "--wait"]);
        let standby = spawn(move || command.output().unwrap());
        lab.until("both nodes show it", |lab| drains(lab, 1) && drains(lab, 2));
        are_served_by(&clients, 1, "while the command waits");
        assert!(!standby.is_finished());

        let output = standby.join().unwrap();
        let printed = [output.stdout, output.stderr].concat();
        assert!(String::from_utf8_lossy(&printed).contains("lb1 is draining HTTP/3"));
        lab.until("the time is up", |lab| !drains(lab, 1) && !drains(lab, 2));
    });
}

/// The new owner's own clients must never be sent to the previous one.
#[test]
fn new_clients_outlast_a_reload_of_the_firewall_and_a_restart_of_the_daemon() {
    in_parallel(|| {
        let mut lab = form_with(|_| ());
        let old = connect(&lab, 1);
        order(&lab, 1, "standby", 2);
        let new = connect(&lab, 2);
        are_served_by(&old, 1, "after the move");

        for host in [1, 2] {
            let file = lab.nodes[host - 1].state().join("nftables.conf");
            std::fs::write(&file, format!("flush ruleset\n{}", lab.net.nft(host, "list ruleset"))).unwrap();
            lab.net.must(host, &format!("nft -f {}", file.display()));
        }
        are_served_by(&old, 1, "after a reload");
        are_served_by(&new, 2, "after a reload");

        lab.node(2).restart();
        until_noticed(&lab, 2);
        lab.until_ok([2]);
        are_served_by(&new, 2, "after a restart");
        assert!(drains(&lab, 1) && !drains(&lab, 2));
    });
}
