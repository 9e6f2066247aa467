//! Basic cases beyond the table in failures.rs. Each one asserts which hosts have the VIP at every moment.

use crate::lab::{Lab, TIME_BEFORE_FAULT};
use crate::net::STRANGER;
use crate::{in_parallel, timed, timing};
use rustix::process::Signal;
use std::fs;
use std::time::Duration;

const THREE: &[&str] = &["member", "member", "member"];
const TWO: &[&str] = &["member", "member"];
const VIP: &str = "10.0.0.100/24";

const fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

#[test]
fn three_nodes_form_a_quorum_of_three_voters() {
    in_parallel(|| {
        let lab = Lab::form(THREE, VIP);
        // The other nodes learn of the owner later than lb1.
        lab.until_ok(1..=3);
        for node in &lab.nodes {
            let answer = node.ask("members").unwrap();
            let members = answer["members"].as_array().unwrap();
            let names: Vec<&str> = members.iter().filter_map(|member| member["name"].as_str()).collect();
            assert_eq!(names, ["lb1", "lb2", "lb3"], "{answer}");
            for member in members {
                assert_eq!((&member["state"], &member["voter"]), (&"alive".into(), &true.into()), "{answer}");
                assert_eq!(member["is_self"], member["name"] == node.name(), "{answer}");
            }
            assert_eq!(node.ask("status").unwrap()["cluster"]["quorum"], 2);
            let status = node.run(&["status"]);
            assert_eq!(status.status.code(), Some(0), "{}", String::from_utf8_lossy(&status.stdout));
        }
    });
}

#[test]
fn owner_without_a_majority_releases_the_vip() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        let seen = lab.observe("both other daemons killed", seconds(2), |lab| {
            lab.node(2).kill();
            lab.node(3).kill();
        });
        assert_eq!(
            (seen.never_two().holding.holders.as_slice(), &seen.holding.order[..]),
            (&[][..], &[1][..])
        );
        assert_eq!(lab.node(1).run(&["status"]).status.code(), Some(2));
        lab.node(3).start();
        lab.until_owned_by(1);
    });
}

/// Each change of the ruleset locks it in the kernel for a moment. Adverts must not wait for this lock.
#[test]
fn repeated_ruleset_flushes_do_not_move_the_vip() {
    timed(|| {
        let mut lab = Lab::form(THREE, VIP);
        let flush = |lab: &mut Lab| {
            for _ in 0..60 {
                lab.net.nft(1, "add table inet others; flush ruleset");
            }
        };
        let seen = lab.observe("ruleset flushed sixty times", seconds(1), flush);
        seen.never_two().ends_with(1);
        assert_eq!(seen.holding.order, [1], "{seen:?}");
    });
}

#[test]
fn fence_is_restored_after_a_flush_and_removed_by_a_clean_stop() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        lab.net.nft(1, "add table inet others");
        lab.observe("ruleset flushed", seconds(1), |lab| drop(lab.net.nft(1, "flush ruleset")))
            .never_two()
            .ends_with(1);
        lab.until("the fence is restored", |lab| lab.net.nft(1, "list ruleset").contains(" haclusterd {"));
        assert_eq!(lab.node(1).ask("status").unwrap()["counters"]["fence_repairs"], 1);
        lab.net.nft(1, "add table inet others");
        lab.node(1).signal(Signal::TERM);
        lab.node(1).reap();
        assert_eq!(lab.net.nft(1, "list ruleset").trim(), "table inet others {\n}");
    });
}

/// Two nodes have no majority, so each side of a split network may have an owner until the network is restored.
#[test]
fn two_nodes_have_one_owner_again_after_a_network_split() {
    timed(|| {
        let mut lab = Lab::form(TWO, VIP);
        let cut = |lab: &mut Lab| lab.net.cut(1);
        let apart = lab.observe("two nodes: network split", seconds(3), cut);
        assert_eq!(apart.clients[0].answered, ["lb1", "lb2"], "{apart:?}");
        let reconnect = |lab: &mut Lab| {
            lab.net.reconnect();
            lab.until_only_at(1);
        };
        let whole = lab.observe("two nodes: network restored", seconds(4), reconnect);
        whole.ends_with(1);
        assert!(
            timing::is_timely(whole.holding.overlap, TIME_BEFORE_FAULT + Duration::from_millis(300)),
            "one owner must stop soon: {whole:?}"
        );
    });
}

#[test]
fn witness_votes_but_never_owns_the_vip() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member", "member", "witness"], VIP);
        lab.observe_move("witness: host cut off", 2, |lab| lab.net.cut(1)).never_two();
        let nginx = |lab: &mut Lab| lab.node(2).kill_nginx();
        let seen = lab.observe("witness: the last nginx killed", seconds(1), nginx);
        assert_eq!(seen.holding.holders, [2], "the last owner must keep the VIP: {seen:?}");
    });
}

#[test]
fn vip_that_a_foreign_host_answers_for_is_not_taken_over() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        for host in 1..=3 {
            lab.node(host).signal(Signal::TERM);
            lab.node(host).reap();
        }
        lab.net.ip(STRANGER, &format!("address add {VIP} dev eth0"));
        (1..=3).for_each(|host| lab.node(host).start());
        lab.until("the conflict is reported", |lab| {
            (1..=3).all(|host| lab.vip_status(host)["state"] == "conflict")
        });
        assert!((1..=3).all(|host| lab.vip_status(host)["owned_here"] == false));
        assert!((1..=3).all(|host| !lab.net.has_address(host, lab.vip[0])));
        assert_eq!(lab.nodes[0].run(&["status"]).status.code(), Some(2));
        lab.net.ip(STRANGER, &format!("address del {VIP} dev eth0"));
        lab.until_owned_by(1);
    });
}

#[test]
fn copied_state_directory_is_reported_and_causes_no_second_owner() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        lab.observe("one key on two hosts", seconds(3), |lab| lab.start_clone(2)).never_two().ends_with(1);
        let reports = ["one key", "uses this node's key"];
        lab.until("the clone is reported", |lab| {
            lab.nodes.iter().any(|node| reports.iter().any(|report| node.log().contains(report)))
        });
    });
}

#[test]
fn ipv4_and_ipv6_addresses_move_together() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, "10.0.0.100/24,fd00::100/64");
        let nginx = |lab: &mut Lab| lab.node(1).kill_nginx();
        lab.observe_move("IPv4 and IPv6: nginx killed", 2, nginx).never_two();
        for address in &lab.vip {
            assert!(lab.net.has_address(2, *address) && !lab.net.has_address(1, *address), "{address}");
        }
        lab.observe_move("IPv4 and IPv6: host cut off", 3, |lab| lab.net.cut(2)).never_two();
    });
}

#[test]
fn reload_rejects_an_invalid_configuration_and_applies_a_valid_one() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        let good = lab.node(1).config();
        let reload = |lab: &mut Lab, priority: &str| {
            lab.node(1).set_config(&good.replace("priority = 150", priority));
            lab.node(1).signal(Signal::HUP);
        };
        reload(&mut lab, "priority = 900");
        lab.until("the invalid priority is reported", |lab| {
            let log = lab.nodes[0].log();
            log.contains("node.priority: expected a number") && log.contains("configuration not reloaded")
        });
        assert_eq!(lab.vip_status(1)["owned_here"], true);
        let lower = |lab: &mut Lab| reload(lab, "priority = 50");
        lab.observe_move("priority lowered by reload", 2, lower).never_two();
    });
}

#[test]
fn voter_that_leaves_is_replaced_by_another_member() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member", "member", "member", "member"], VIP);
        let voter = |lab: &Lab, host: usize| {
            lab.nodes[0].ask("status").unwrap_or_default()["cluster"]["voters"]
                .as_array()
                .is_some_and(|all| all.iter().any(|name| name == &format!("lb{host}")))
        };
        let leaver = (2..=4).find(|host| voter(&lab, *host)).unwrap();
        lab.nodes[leaver - 1].must(&["leave"]);
        lab.node(leaver).reap();
        lab.until("another member becomes a voter", |lab| {
            let status = lab.nodes[0].ask("status").unwrap_or_default();
            status["cluster"]["voters"].as_array().is_some_and(|all| all.len() == 3) && !voter(lab, leaver)
        });
        // The node that created the cluster can leave like any other.
        let leave = |lab: &mut Lab| drop(lab.nodes[0].must(&["leave"]));
        lab.observe("first node leaves", seconds(2), leave).never_two();
        lab.node(1).reap();
    });
}

#[test]
fn member_without_a_vote_can_leave_and_join_again() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member", "member", "member", "member"], VIP);
        let members = |lab: &Lab| lab.nodes[0].ask("members").unwrap_or_default()["members"].clone();
        let state = |lab: &Lab, name: &str| {
            let all = members(lab).as_array().cloned().unwrap_or_default();
            all.iter().find(|m| m["name"] == name).map(|m| m["state"].clone())
        };
        let all = members(&lab);
        let leaver = (2..=4).find(|host| all[*host - 1]["voter"] == false).expect("one of four has no vote");
        let name = lab.nodes[leaver - 1].name();
        lab.nodes[leaver - 1].must(&["leave"]);
        lab.node(leaver).reap();
        lab.until("lb1 knows that the member has left", |lab| state(lab, &name) == Some("left".into()));
        let (first, others) = lab.nodes.split_at_mut(1);
        others[leaver - 2].delete_config();
        others[leaver - 2].join(&first[0], 70, "member");
        others[leaver - 2].start();
        lab.until("the member is alive again", |lab| {
            let all = members(lab).as_array().cloned().unwrap_or_default();
            all.iter().any(|m| m["name"] == name.as_str() && m["state"] == "alive")
        });
    });
}

/// lb2 takes the VIP over, releases it, is cut off, reloads and restarts. Its next incarnation is killed. The replay
/// must make the same decisions as both incarnations.
#[test]
fn journal_replays_to_the_same_decisions() {
    timed(|| {
        let mut lab = Lab::form(THREE, VIP);
        lab.node(2).signal(Signal::TERM);
        lab.node(2).reap();
        lab.node(2).start_with_journal();
        lab.until("lb2 is in contact with all voters", |lab| {
            let status = lab.nodes[1].ask("status").unwrap_or_default();
            status["cluster"]["voters_in_contact"] == 3 && status["vips"][0]["owner"] == "lb1"
        });
        lab.node(1).kill_nginx();
        lab.until_owned_by(2);
        lab.net.cut(2);
        lab.until("lb2 has released the VIP", |lab| lab.vip_status(2)["owned_here"] == false);
        lab.net.reconnect();
        lab.node(1).start_nginx();
        lab.until_owned_by(1);
        let raised = lab.node(2).config().replace("priority = 100", "priority = 200");
        lab.node(2).set_config(&raised);
        lab.node(2).signal(Signal::HUP);
        lab.until_owned_by(2);
        lab.node(2).signal(Signal::USR2);
        lab.node(2).reap();
        lab.node(2).start_with_journal();
        lab.until_owned_by(2);
        let journal = lab.node(2).journal();
        lab.until("the new journal has begun", |_| {
            fs::read_to_string(&journal).unwrap().lines().count() > 10
        });
        lab.node(2).kill();
        let first = lab.node(2).must(&["replay", &format!("{journal}.1")]);
        let courses =
            ["nobody -> lb2 (term", "lease expired", "new configuration", "told to restart", "exit"];
        for told in courses.into_iter().chain(["decided as the daemon did"]) {
            assert!(first.contains(told), "{told}:\n{first}");
        }
        let resumed = lab.node(2).must(&["replay", &journal]);
        for told in ["this node keeps its VIPs", "decided as the daemon did"] {
            assert!(resumed.contains(told), "{told}:\n{resumed}");
        }
    });
}
