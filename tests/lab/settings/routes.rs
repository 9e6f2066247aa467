//! Routes of the cluster settings, and of single hosts.

use super::VIP;
use crate::in_parallel;
use crate::lab::{JOINS_LATER, Lab};
use crate::orders::ends;

#[test]
fn host_keeps_its_own_routes_and_a_joined_one_follows_the_settings() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member", "member", JOINS_LATER], VIP);
        let addresses = format!("addresses = [\"{VIP}\"]\n");
        for (host, route) in [(1, "10.5.0.0/16 dev eth0"), (2, "10.5.0.0/16 dev eth0 src 10.0.0.12")] {
            lab.nodes[host - 1].edit(&addresses, &format!("{addresses}routes = ['{route}']\n"));
            ends(&lab, host, "reload", 0, "");
            lab.until("lb2 has version 2", |lab| super::known(lab, 2).1 == 2);
        }
        let (first, others) = lab.nodes.split_at_mut(1);
        others[1].join(&first[0], 70, "member");
        assert!(others[1].config().contains(&addresses));
        others[1].start();
        lab.until("lb3 votes", |lab| {
            lab.nodes[2].ask("status").unwrap_or_default()["cluster"]["mode"] == "quorum"
        });
        lab.until_ok(1..=3);
        lab.nodes[0].edit("10.5.0.0", "10.6.0.0");
        ends(&lab, 1, "reload", 0, "version 3");

        for (host, net, word) in [(2, "10.5.0.0/16", "src 10.0.0.12"), (3, "10.6.0.0/16", "eth0")] {
            lab.until_ok(1..=3);
            ends(&lab, 1, &format!("move 10.0.0.100 lb{host}"), 0, "");
            lab.until("the owner has its route", |lab| {
                lab.net.must(host, &format!("ip route show {net}")).contains(word)
            });
        }
        lab.until("status notes the routes of lb2", |lab| {
            String::from_utf8_lossy(&lab.nodes[0].run(&["status"]).stdout)
                .contains("routes of vip 10.0.0.100: the file overrides the cluster settings on lb2\n")
        });
    });
}

#[test]
fn copy_of_a_route_holds_no_change_back_also_after_a_restart() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member", "member"], VIP);
        for host in 1..=2 {
            lab.node(host).edit("[[vip]]\n", "[[vip]]\nroutes = ['10.5.0.0/16 dev eth0']\n");
            ends(&lab, host, "reload", 0, "");
        }

        lab.node(2).edit("10.5.0.0", "10.6.0.0");
        ends(&lab, 2, "reload", 0, "version 3");
        lab.until("lb1 has the new route", |lab| lab.net.must(1, "ip route").contains("10.6.0.0"));

        lab.node(1).restart();
        lab.until_ok(1..=2);
        ends(&lab, 1, "config show", 0, "10.6.0.0");
        ends(&lab, 1, "check", 0, "[cluster] and every [[vip]]");
    });
}
