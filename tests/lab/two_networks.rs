//! Nodes with a second address, and nodes that get new addresses. `listen` is on eth1, which only nodes use. The VIP and
//! `second_listen` are on eth0.

use crate::in_parallel;
use crate::lab::{JOINS_LATER, Lab};
use crate::net::Net;
use crate::node::Node;
use crate::orders::ends;
use serde_json::Value;
use std::time::Duration;

const THREE: &[&str] = &["member", "member", "member"];
const VIP: &str = "10.0.0.100/24";
const SECOND: Duration = Duration::from_secs(1);

/// A network: the first letter of its ports at the switch, and the first three bytes of its addresses.
pub type Network = (&'static str, &'static str);
pub const HEARTBEAT: Network = ("q", "10.1.0");
pub const CLIENTS: Network = ("p", "10.0.0");

pub fn use_heartbeat_network(node: &mut Node) {
    Net.second_path(node.host);
    node.listen_network = HEARTBEAT.1;
}

/// Drops all packets between the nodes on this network. The client still reaches them, so it shows any lost lease.
pub fn lose(lab: &Lab, (ports, _): Network) {
    let nodes = format!("{{ {ports}1, {ports}2, {ports}3, {ports}4 }}");
    lab.net.add_switch_rules("cut", "forward", &format!("iifname {nodes} oifname {nodes} drop"));
}

fn member(lab: &Lab, host: usize, of: usize) -> Value {
    let members = lab.nodes[host - 1].ask("members").unwrap_or_default();
    let mut all = members["members"].as_array().into_iter().flatten();
    all.find(|member| member["name"] == format!("lb{of}")).cloned().unwrap_or_default()
}

/// Waits until each of these hosts has stored the second addresses of the others.
pub fn until_second_addresses_are_stored(lab: &Lab, hosts: usize) {
    lab.until("the second addresses are stored", |lab| {
        (1..=hosts).all(|host| {
            let peers = std::fs::read_to_string(lab.nodes[host - 1].state().join("peers.json"));
            peers.unwrap_or_default().matches("10.0.0.1").count() == hosts - 1
        })
    });
}

/// Waits until these hosts report that the path to each other one on this network is dead.
fn until_reported(lab: &Lab, hosts: usize, (_, network): Network) {
    lab.until("each node reports the dead paths", |lab| {
        let is_reported =
            |host, of| member(lab, host, of)["silent_address"] == format!("{network}.1{of}:7946");
        (1..=hosts).all(|host| (1..=hosts).all(|of| of == host || is_reported(host, of)))
    });
}

fn either_network_is_lost(roles: &[&str]) {
    let (mut lab, hosts) = (Lab::form_with(roles, VIP, use_heartbeat_network), roles.len());
    for (round, network) in (1..).zip([HEARTBEAT, CLIENTS]) {
        lab.until_ok(1..=hosts);
        let term = lab.vip_status(1)["term"].clone();
        let seen =
            lab.observe(&format!("{hosts} voters lose {}.0", network.1), SECOND, |lab| lose(lab, network));
        seen.never_two().ends_with(1);
        assert_eq!((seen.failed(), &seen.holding.order[..]), (0, &[1][..]), "{seen:?}");
        until_reported(&lab, hosts, network);
        assert_eq!(lab.vip_status(1)["term"], term);
        let warning =
            format!("only one of two paths to lb2 works: nothing arrives from {}.12:7946", network.1);
        ends(&lab, 1, "status", 1, &warning);
        ends(&lab, 1, "doctor", 2, &warning);
        ends(&lab, 1, "metrics", 0, "haclusterd_member_paths{member=\"lb2\"} 1");

        ends(&lab, 2, "token create", 0, "haclusterd join");
        ends(&lab, 1, &format!("priority set lb2 10{round}"), 0, "lb2 has priority");
        lab.until("gossip has the new priority", |lab| member(lab, 1, 2)["base_priority"] == 100 + round);
        lab.net.reconnect();
    }
    lab.until_ok(1..=hosts);
    ends(&lab, 1, "clear-failures lb2", 0, "");
    ends(&lab, 1, "metrics", 0, "haclusterd_member_paths{member=\"lb2\"} 2");
    ends(&lab, 1, "members", 0, "10.1.0.12:7946,10.0.0.12:7946");
    // Also after the lost paths have delivered what they still had.
    assert_eq!(lab.nodes[1].log().matches("an operator on lb1 ran").count(), 3, "each command runs once");
    assert!(!lab.nodes.iter().any(|node| node.log().contains("two hosts")));

    lose(&lab, HEARTBEAT);
    let failover = |lab: &mut Lab| {
        lab.node(1).kill_nginx();
        lab.until_owned_by(2);
    };
    lab.observe_move("nginx killed, with one network", 2, failover).never_two();
}

#[test]
fn three_voters_keep_the_lease_without_either_network() {
    in_parallel(|| either_network_is_lost(THREE));
}

#[test]
fn two_voters_keep_the_lease_without_either_network() {
    in_parallel(|| either_network_is_lost(&THREE[..2]));
}

/// Without a carrier, systemd-networkd does not assign the interface's address.
#[test]
fn cluster_starts_grows_and_fails_over_while_a_network_is_down() {
    in_parallel(|| {
        let mut lab =
            Lab::form_with(&["member", "member", "member", JOINS_LATER], VIP, use_heartbeat_network);
        until_second_addresses_are_stored(&lab, 3);
        (1..=3).for_each(|host| lab.node(host).kill());
        (1..=4).for_each(|host| drop(lab.net.ip(host, "address flush dev eth1")));
        (1..=3).for_each(|host| lab.node(host).start());
        // Until then, lb1 may only have the rest of its old lease.
        (1..=3).for_each(|host| lab.until_in_contact(host, 3));
        lab.until_owned_by(1);
        until_reported(&lab, 3, HEARTBEAT);
        ends(&lab, 1, "status", 1, "10.1.0.11 is not assigned to this host");

        let token = lab.nodes[0].must(&["token", "create", "--quiet"]);
        let words = "join 10.0.0.11 --name lb4 --priority 5 --listen 10.1.0.14 --second-listen 10.0.0.14";
        let mut join = lab.nodes[3].command(&words.split(' ').collect::<Vec<_>>());
        join.args(["--nginx-url", "http://127.0.0.1/", "--nginx-pid"]).arg(lab.nodes[3].nginx.pid_file());
        let joined = join.env("HACLUSTERD_TOKEN", token).output().unwrap();
        assert!(joined.status.success(), "{joined:?}");
        lab.node(4).start();
        lab.until_in_contact(4, 3);

        let failover = |lab: &mut Lab| {
            lab.net.cut(1);
            lab.until_owned_by(2);
        };
        lab.observe_move("owner cut off, with one network", 2, failover).never_two();
        lab.net.reconnect();
        (1..=4).for_each(|host| drop(lab.net.ip(host, &format!("address add 10.1.0.1{host}/24 dev eth1"))));
        lab.until_ok(1..=4);
    });
}

#[test]
fn init_and_join_propose_a_second_address_on_the_network_of_the_vip() {
    in_parallel(|| {
        let mut lab = Lab::form_with(&["member", "member", JOINS_LATER], VIP, use_heartbeat_network);
        for (options, second) in [
            ("--listen 10.1.0.13", Some("10.0.0.13:7946")),
            ("--listen 10.1.0.13:7000", Some("10.0.0.13:7000")),
            ("--listen 10.1.0.13 --second-listen fd00::13", Some("[fd00::13]:7946")),
            ("--listen 10.1.0.13 --second-listen none", None),
            ("--listen 10.0.0.13", None),
            ("--listen fd00::13", None),
        ] {
            let text = second.map_or("created".into(), |second| format!("second address {second}"));
            ends(&lab, 3, &format!("init --name lb3 --vip 10.0.0.101/24 {options}"), 0, &text);
            assert_eq!(lab.nodes[2].config().contains("second_listen"), second.is_some(), "{options}");
            lab.nodes[2].delete_state();
        }

        let joined = lab.nodes[1].config();
        assert!(joined.contains("second_listen = \"10.0.0.12:7946\""), "{joined}");
        lab.nodes[1].set_config(&joined.replace("second_listen", "# second_listen"));
        ends(&lab, 2, "reload", 1, "node.second_listen can only change when the daemon restarts");
        until_second_addresses_are_stored(&lab, 2);
        lab.node(2).restart();
        lab.until("lb1 knows that lb2 has one address", |lab| member(lab, 1, 2)["second_address"].is_null());
        assert!(!lab.net.must(2, "ss -Hlnu").contains("10.0.0.12:7946"));
        lab.until_ok(1..=2);

        let swapped =
            joined.replace("10.1.0.12", "10.0.0.12").replace("d_listen = \"10.0", "d_listen = \"10.1");
        lab.nodes[1].set_config(&swapped);
        lab.node(2).restart();
        lab.until("lb1 warns of the swapped addresses", |lab| {
            lab.nodes[0].ask("status").unwrap_or_default()["warnings"]
                .to_string()
                .contains("swap the two keys")
        });
    });
}

/// The steps of "Change the addresses of nodes" in docs/reference/operations.md.
#[test]
fn nodes_that_all_get_new_addresses_find_each_other_by_seeds() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        let set = |lab: &Lab, host: usize, key: &str, value: &str| {
            let config = lab.nodes[host - 1].config();
            let others: Vec<&str> = config.lines().filter(|line| !line.starts_with(key)).collect();
            lab.nodes[host - 1]
                .set_config(&others.join("\n").replace("[node]", &format!("[node]\n{key} = {value}")));
        };
        // lb1 gets the address that the others know as that of lb3.
        let addresses = [(1, "10.0.0.13"), (2, "10.0.0.22"), (3, "10.0.0.23")];
        (1..=3).for_each(|host| lab.node(host).kill());
        for (host, address) in addresses {
            lab.net.ip(host, "-4 address flush dev eth0");
            lab.net.ip(host, &format!("address add {address}/24 dev eth0"));
            set(&lab, host, "listen", &format!("'{address}'"));
            set(&lab, host, "seeds", "[]");
        }
        (1..=3).for_each(|host| lab.node(host).start());
        (1..=3).for_each(|host| lab.until_in_contact(host, 1));
        for host in [2, 3] {
            set(&lab, host, "seeds", "['10.0.0.13']");
            ends(&lab, host, "reload", 0, "reloaded");
        }
        lab.until_ok(1..=3);
        lab.until_owned_by(1);
        ends(&lab, 2, "members", 0, "10.0.0.23:7946");

        // A single node needs no seed.
        lab.net.ip(3, "address add 10.0.0.33/24 dev eth0");
        set(&lab, 3, "listen", "'10.0.0.33'");
        set(&lab, 3, "seeds", "[]");
        lab.node(3).restart();
        lab.until("lb2 knows the new address", |lab| member(lab, 2, 3)["address"] == "10.0.0.33:7946");
        lab.until_ok(1..=3);
    });
}

#[test]
fn unreachable_vip_moves_to_a_node_whose_second_address_is_reached() {
    in_parallel(|| {
        let lab = Lab::form_with(THREE, VIP, use_heartbeat_network);
        crate::network::close_port(lab.net, 1, "");
        lab.until("the VIP is unreachable", |lab| lab.vip_status(2)["state"] == "unreachable");
        lab.until_owned_by(2);
    });
}
