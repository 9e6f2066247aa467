//! A VIP keeps a single owner despite removed nodes that return, copied machines, old backups, configurations that
//! differ for a while, and kernels that refuse an address.

use crate::lab::{JOINS_LATER, Lab};
use crate::net::{rule_from, rule_to};
use crate::orders::ends;
use crate::{in_parallel, timed, timing};
use rustix::process::Signal;
use std::fs;
use std::time::Duration;

const THREE: &[&str] = &["member", "member", "member"];
const TWO: &[&str] = &["member", "member"];
const VIP: &str = "10.0.0.100/24";
const SECOND: Duration = Duration::from_secs(1);

/// Runs a haclusterd command on the host and returns its output and its error messages.
fn said(lab: &Lab, host: usize, words: &[&str]) -> String {
    let done = lab.nodes[host - 1].run(words);
    String::from_utf8(done.stdout).unwrap() + &String::from_utf8(done.stderr).unwrap()
}

#[test]
fn removed_node_releases_the_vip_when_it_returns() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member", "member", JOINS_LATER, JOINS_LATER], VIP);
        lab.nodes[0].must(&["standby"]);
        lab.until_owned_by(2);
        lab.net.cut(2);
        lab.nodes[0].must(&["unstandby"]);
        lab.until_owned_by(1);
        assert!(said(&lab, 1, &["remove", "lb2"]).contains("--powered-off"), "it may still own the VIP");
        lab.nodes[0].must(&["remove", "lb2", "--powered-off"]);
        (3..=4).for_each(|host| lab.join(host, 50));
        lab.until_voters(&[1], &["lb1", "lb3", "lb4"]);
        lab.net.reconnect();
        lab.until("lb2 releases the VIP", |lab| lab.vip_status(2)["owned_here"] == false);
        lab.observe("removed node returned", SECOND, |_| ()).never_two().ends_with(1);
        assert!(said(&lab, 2, &["status"]).contains("this node was removed from the cluster"));
        let status: serde_json::Value =
            serde_json::from_slice(&lab.nodes[1].run(&["status", "-o", "json"]).stdout).unwrap();
        let warnings = status["warnings"].to_string();
        assert_eq!(warnings.matches("this node was removed from the cluster").count(), 1, "{warnings}");
    });
}

#[test]
fn survivor_of_two_restarts_while_the_lost_node_is_replaced() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member", "member", JOINS_LATER], VIP);
        lab.node(2).kill();
        lab.join(3, 50);
        lab.until("status of lb1 asks for the removal of lb2", |lab| {
            said(lab, 1, &["status"]).contains("haclusterd remove lb2")
        });
        let restart = |lab: &mut Lab| {
            lab.node(1).kill();
            lab.node(1).start();
            lab.until_owned_by(1);
        };
        lab.observe("survivor of two restarted", SECOND * 3, restart).never_two().ends_with(1);
        // After its restart, lb1 may know only lb2's ID, not its name.
        let voters = lab.nodes[0].ask("status").unwrap()["cluster"]["voters"].clone();
        let lost =
            voters.as_array().unwrap().iter().filter_map(|name| name.as_str()).find(|name| *name != "lb1");
        lab.nodes[0].must(&["remove", lost.unwrap(), "--powered-off"]);
        lab.until_voters(&[1], &["lb1", "lb3"]);
        lab.observe_move("survivor stopped", 3, |lab| lab.node(1).signal(Signal::TERM)).never_two();
    });
}

#[test]
fn copied_machine_causes_no_second_owner_while_voters_restart() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        let copied = lab.observe("machine copied", SECOND * 3, |lab| lab.start_clone(1));
        assert_eq!(copied.never_two().ends_with(1).holding.order, [1]);
        for host in [3, 2, 3] {
            let restart = |lab: &mut Lab| {
                lab.node(host).kill();
                std::thread::sleep(SECOND);
                lab.node(host).start();
            };
            lab.observe("voter restarted beside a copy", SECOND * 2, restart).never_two();
        }
        assert!(said(&lab, 2, &["status"]).contains("lb1 runs on two hosts with one key"));
    });
}

/// The copy's records are newer than those of the original node.
#[test]
fn node_takes_part_again_once_its_copy_has_ended() {
    in_parallel(|| {
        let lab = Lab::form(THREE, VIP);
        for (seconds, address) in [(1, "10.0.0.101/24"), (3, "10.0.0.102/24")] {
            let copy = lab.copy_of(1);
            std::thread::sleep(SECOND * seconds);
            drop(copy);
            lab.until_in_contact(1, 3);
            ends(&lab, 2, &format!("vip add {address} --name vip{seconds}"), 0, "in force");
        }
        let log = lab.nodes.iter().map(|node| node.log()).collect::<String>();
        assert!(!log.contains("outside the cluster"), "{log}");
    });
}

/// An administrator edits the configuration of one node after the other.
#[test]
fn address_added_on_one_of_two_nodes_causes_no_second_owner() {
    timed(|| {
        let mut lab = Lab::form(TWO, VIP);
        for host in 1..=2 {
            let more = lab
                .node(host)
                .config()
                .replace("[\"10.0.0.100/24\"", "[\"10.0.0.100/24\", \"10.0.0.101/24\"");
            let reload = |lab: &mut Lab| {
                lab.node(host).set_config(&more);
                lab.nodes[host - 1].must(&["reload"]);
            };
            let seen = lab.observe("address added on one node", SECOND * 3, reload);
            assert!(
                timing::is_timely(seen.holding.overlap, SECOND / 5) && seen.holding.holders.len() == 1,
                "{seen:?}"
            );
        }
        lab.until_owned_by(1);
    });
}

#[test]
fn failed_start_does_not_shorten_the_recorded_lease() {
    in_parallel(|| {
        let lab = Lab::create(&["member"], VIP, |_| ());
        let node = &lab.nodes[0];
        node.edit(timing::LONG_TIMERS, timing::DEFAULT_TIMERS);
        assert!(said(&lab, 1, &["run"]).contains("another daemon already answers"));
        assert_eq!(
            fs::read_to_string(node.log_file().with_file_name("state/lease")).unwrap().trim(),
            "4000000"
        );
    });
}

/// Many hardening guides disable IPv6.
#[test]
fn node_without_ipv6_does_not_keep_an_ipv6_vip() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, "10.0.0.100/24,fd00::100/64");
        lab.node(1).kill_nginx();
        lab.until_owned_by(2);
        lab.net.command(1, "sysctl").args(["-qw", "net.ipv6.conf.eth0.disable_ipv6=1"]).status().unwrap();
        let back = lab.observe("best node refuses IPv6", SECOND * 12, |lab| lab.node(1).start_nginx());
        // The VIP may move to lb1 and back, also by way of lb3. After that it must stay.
        assert!(back.never_two().holding.order.len() <= 5, "{back:?}");
        lab.until_owned_by(2);
        assert!(said(&lab, 1, &["status"]).contains("IPv6 is switched off there"));
    });
}

#[test]
fn running_owner_can_be_removed_and_is_replaced() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member", "member", "member", "member"], VIP);
        lab.nodes[0].must(&["move", "10.0.0.100", "lb2"]);
        lab.until_owned_by(2);
        let remove = |lab: &mut Lab| drop(lab.nodes[0].must(&["remove", "lb2", "--force"]));
        lab.observe_move("living owner removed", 1, remove).never_two();
    });
}

/// Hooks pass the term to storage or cloud systems, which refuse smaller terms.
#[test]
fn terms_rise_after_all_nodes_lose_power() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        lab.nodes[0].must(&["move", "10.0.0.100", "lb2"]);
        lab.until_owned_by(2);
        let term = |lab: &Lab, host: usize| lab.vip_status(host)["term"].as_u64().unwrap();
        let before = term(&lab, 2);
        for node in &mut lab.nodes {
            node.kill();
            // The saved state of an earlier boot does not count.
            fs::remove_file(node.log_file().with_file_name("socket.memory")).unwrap();
        }
        lab.nodes.iter_mut().for_each(crate::node::Node::start);
        lab.until("a higher term", |lab| lab.vip_status(1)["term"].as_u64() > Some(before));
        // The move is still in force.
        lab.until_owned_by(2);
    });
}

/// The voter set in the backup has only one voter, or two.
#[test]
fn node_restored_from_an_old_backup_causes_no_second_owner() {
    in_parallel(|| {
        let mut lab = Lab::form_with(&["member", JOINS_LATER, JOINS_LATER], VIP, |_| ());
        lab.nodes[0].back_up("alone");
        lab.join(2, 90);
        lab.until_voters(&[1], &["lb1", "lb2"]);
        (1..=2).for_each(|host| lab.nodes[host - 1].back_up("pair"));
        lab.join(3, 80);
        lab.until_voters(&[1, 2, 3], &["lb1", "lb2", "lb3"]);
        lab.until_in_contact(1, 3);
        for (host, backup) in [(1, "alone"), (1, "pair"), (2, "pair")] {
            let others = if host == 1 { 2 } else { 1 };
            lab.node(host).kill();
            lab.until_owned_by(others);
            lab.until("the kernel of the killed node removes the VIP", |lab| {
                !lab.net.has_address(host, lab.vip[0])
            });
            lab.nodes[host - 1].restore(backup);
            let _ = fs::remove_file(lab.nodes[host - 1].log_file().with_file_name("socket.memory"));
            let seen = lab.observe("restored from an old backup", SECOND, |lab| {
                lab.node(host).start();
                lab.until_in_contact(host, 3);
                lab.until_only_at(1);
            });
            seen.never_two().ends_with(1);
            lab.until_voters(&[1], &["lb1", "lb2", "lb3"]);
            lab.until_in_contact(host, 3);
        }
        // lb1 is restored and reaches no voter, while another host still answers for the VIP.
        lab.node(1).kill();
        lab.until_owned_by(2);
        lab.until("the kernel of the killed node removes the VIP", |lab| !lab.net.has_address(1, lab.vip[0]));
        lab.nodes[0].restore("alone");
        let udp = |rule: fn(usize, &str) -> String| rule(1, "ip protocol udp drop");
        lab.net.add_switch_rules("cluster", "forward", &format!("{}; {}", udp(rule_from), udp(rule_to)));
        let seen = lab.observe("restored without contact to a voter", SECOND * 5, |lab| lab.node(1).start());
        assert_eq!(seen.never_two().holding.order, [2], "{seen:?}");
    });
}

#[test]
fn remove_frees_only_the_name_of_a_node_that_is_gone() {
    in_parallel(|| {
        let mut lab = Lab::form(TWO, VIP);
        let join_again = |lab: &mut Lab| {
            lab.node(2).delete_state();
            lab.join(2, 50);
            lab.until_voters(&[1], &["lb1", "lb2"]);
            lab.until_in_contact(1, 2);
        };
        let kill = |lab: &mut Lab| {
            lab.node(2).kill();
            lab.until("lb2 has failed", |lab| {
                // A node of that name that has left may be listed too.
                lab.nodes[0].run(&["members", "--state", "failed"]).status.success()
            });
        };
        ends(&lab, 1, "remove lb2 --powered-off", 1, "lb2 is alive");
        ends(&lab, 1, "remove lb9 --powered-off", 1, "there is no member lb9");
        kill(&mut lab);
        ends(&lab, 1, "remove lb2 --powered-off", 0, "lb2 is removed");
        join_again(&mut lab);

        lab.nodes[1].must(&["leave"]);
        lab.node(2).reap();
        join_again(&mut lab);

        kill(&mut lab);
        ends(&lab, 1, "voter recover --keep lb1 --others-powered-off", 0, "the only voters are lb1");
        ends(&lab, 1, "remove lb2", 0, "lb2 is removed");
    });
}
