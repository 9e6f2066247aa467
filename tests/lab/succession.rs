//! The voters follow the living. A yield does not fit into a stop with the long lease, so its cases have the default timers.

use crate::lab::{JOINS_LATER, Lab};
use crate::orders::ends;
use crate::{in_parallel, in_virtual_time, with_default_timers};

const VIP: &str = "10.0.0.100/24";

#[test]
fn last_host_serves_and_must_return_first() {
    with_default_timers(|| {
        let mut lab = Lab::form(&["member"; 3], VIP);
        lab.node(3).stop();
        lab.until("a stop of lb2 is safe", |lab| {
            String::from_utf8_lossy(&lab.nodes[1].run(&["simulate", "--down", "lb2"]).stdout)
                .contains("clean stop")
        });
        lab.node(2).stop();
        lab.until_voters(&[1], &["lb1"]);
        lab.until_only_at(1);
        lab.node(1).stop();
        (2..=3).for_each(|host| lab.node(host).start());
        lab.until("lb3 has the voters of lb2", |lab| {
            lab.nodes[2].ask("status").unwrap_or_default()["cluster"]["voters"]
                .as_array()
                .is_some_and(|all| all.len() < 3)
        });
        ends(&lab, 3, "status", 2, "start all hosts");
        lab.node(1).start();
        lab.until_voters(&[1, 2, 3], &["lb1", "lb2", "lb3"]);
    });
}

#[test]
fn no_request_fails_while_both_backups_stop_and_return() {
    in_virtual_time(|| {
        let mut lab = Lab::form(&["member"; 3], VIP);
        let seen = lab.observe_during("both backups stop and return", |lab| {
            (2..=3).for_each(|host| lab.node(host).stop());
            lab.until_voters(&[1], &["lb1"]);
            (2..=3).for_each(|host| lab.node(host).start());
            lab.until_voters(&[1, 2, 3], &["lb1", "lb2", "lb3"]);
        });
        assert_eq!(seen.never_two().ends_with(1).failed(), 0, "{seen:?}");
    });
}

#[test]
fn last_host_serves_after_two_crashes_with_the_fallback() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member"; 3], VIP);
        let with = |keys: &str| lab.nodes[0].config().replace("[cluster]\n", &format!("[cluster]\n{keys}\n"));
        let [wrong, right] =
            ["pair_fallback = true\non_minority = 'release'", "pair_fallback = true"].map(with);
        lab.nodes[0].set_config(&wrong);
        ends(&lab, 1, "reload", 1, "conflicts with on_minority");
        lab.nodes[0].set_config(&right);
        ends(&lab, 1, "reload", 0, "pair_fallback");
        lab.node(3).kill();
        lab.until("two voters need no majority", |lab| {
            lab.nodes[1].ask("status").unwrap_or_default()["cluster"]["mode"] == "two-node"
        });
        ends(&lab, 2, "status", 1, "may have two owners");
        lab.net.cut(1);
        lab.until_owned_by(2);
    });
}

#[test]
fn witness_that_joins_last_votes_and_its_deputy_is_temporary() {
    in_virtual_time(|| {
        let mut lab = Lab::form(&["member", "member", "member", JOINS_LATER], VIP);
        ends(&lab, 1, "voter add lb3", 0, "lb3 is a voter");
        lab.nodes[3].join(&lab.nodes[0], 80, "witness");
        lab.node(4).start();
        lab.until_voters(&[1, 4], &["lb1", "lb3", "lb4"]);

        lab.node(1).stop();
        lab.until_voters(&[2, 3], &["lb2", "lb3", "lb4"]);
        ends(&lab, 3, "voter list", 0, "lb2 (in place of lb1)");
        lab.node(1).start();
        lab.until_voters(&[1, 2], &["lb1", "lb3", "lb4"]);
    });
}

#[test]
fn first_two_hosts_start_the_cluster_if_no_vote_is_yielded() {
    in_virtual_time(|| {
        let mut lab = Lab::form(&["member"; 3], VIP);
        lab.nodes[0].edit("[cluster]\n", "[cluster]\nyield_votes = false\n");
        ends(&lab, 1, "reload", 0, "yield_votes");
        lab.until_ok(1..=3);
        (1..=3).rev().for_each(|host| lab.node(host).stop());
        (2..=3).for_each(|host| lab.node(host).start());
        lab.until_only_at(2);
    });
}
