//! What surrounds a VIP in a cloud: the guest's own tools, a second interface, and firewall rules.

use super::{PRIVATE, PUBLIC, ROUTED, form, until_served_by, until_status_has};
use crate::in_parallel;
use crate::lab::{Lab, answering_host};
use crate::net::{CLIENT, Net, STRANGER};

/// amazon-ec2-net-utils adds the address alone, and cloud-init with its subnet.
#[test]
fn copy_by_the_guest_tools_is_no_problem_but_is_fenced() {
    in_parallel(|| {
        let (mut lab, _fake) = form("aws", PRIVATE, |_| ());
        Net.ip(1, "address add 10.0.0.100/32 dev eth0 noprefixroute");
        Net.ip(2, "address add 10.0.0.100/24 dev eth0");
        lab.nodes[0].must(&["move", PRIVATE, "lb2"]);
        until_served_by(&lab, 2);
        lab.until_ok(1..=3);
        Net.ip(CLIENT, "route replace 10.0.0.100 via 10.0.0.11");
        assert_eq!(answering_host(lab.net, lab.vip[0]), None);
        lab.node(2).kill();
        until_served_by(&lab, 1);
        assert!(Net.must(1, "ip -o address show dev eth0").contains("10.0.0.100/32"));
    });
}

/// lb1 has a table for its own address on eth0, lb2 only a second default route, and lb3 nothing.
#[test]
fn vip_on_a_second_interface_answers_through_it() {
    in_parallel(|| {
        let (mut lab, _fake) = form("aws", PRIVATE, |node| {
            Net.second_path(node.host);
            Net.ip(node.host, "route add default via 10.1.0.1 dev eth1");
        });
        Net.ip(1, "route add default via 10.0.0.19 dev eth0 table 10001");
        Net.ip(1, "route add 10.0.0.0/24 dev eth0 table 10001");
        Net.ip(1, "rule add from 10.0.0.11 lookup 10001");
        Net.ip(2, "route add default via 10.0.0.18 dev eth0 metric 200");
        let rules = Net.must(2, "ip rule");
        for (host, gateway) in [(1, "10.0.0.19"), (2, "10.0.0.18"), (3, "10.0.0.1")] {
            lab.nodes[0].must(&["move", PRIVATE, &format!("lb{host}")]);
            until_served_by(&lab, host);
            lab.until(&format!("lb{host} answers through {gateway}"), |_| {
                Net.must(host, "ip route get 198.51.100.1 from 10.0.0.100")
                    .contains(&format!("via {gateway} dev eth0"))
            });
        }
        // It keeps its rules and routes while it finishes connections, and removes the address last.
        lab.until("lb2 has finished", |_| !Net.must(2, "ip -o address").contains(PRIVATE));
        assert_eq!(Net.must(2, "ip rule"), rules);
        assert!(!Net.must(2, "ip route show table all").contains("table 1"));
        lab.node(3).stop();
        assert_eq!(Net.must(3, "ip rule"), rules);
    });
}

/// Gives the other nodes a route to the VIP, as the cloud's router would have it.
fn route_to(lab: &Lab, owner: usize) {
    for host in (1..=3).filter(|host| *host != owner) {
        Net.ip(host, &format!("route replace {} via 10.0.0.1{owner}", lab.vip[0]));
    }
}

#[test]
fn firewall_rule_of_the_owner_alone_moves_the_vip() {
    in_parallel(|| {
        let (lab, _fake) = form("azure", ROUTED, |_| ());
        route_to(&lab, 1);
        lab.net.add_switch_rules("group", "forward", "oifname p1 tcp dport 80 drop");
        lab.until("lb1 finds the VIP unreachable", |lab| lab.nodes[0].log().contains("unreachable"));
        until_served_by(&lab, 2);
    });
}

/// The packets of an Elastic IP address arrive at the host's own address.
#[test]
fn served_clients_count_although_nodes_cannot_reach_the_vip() {
    in_parallel(|| {
        let (lab, _fake) = form("aws", PUBLIC, |_| ());
        Net.must(STRANGER, "sysctl -qw net.ipv4.ip_forward=0");
        for host in 2..=3 {
            Net.ip(host, "route add default via 10.0.0.19");
        }
        until_status_has(&lab, 2, "other nodes cannot connect to it");
        lab.until("the warning ends", |lab| {
            answering_host(lab.net, [10, 0, 0, 11].into()).is_some()
                && lab.nodes[1].run(&["status"]).status.success()
        });
        assert!(!lab.nodes[0].log().contains("handed over"));
    });
}
