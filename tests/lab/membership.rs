//! The cluster document: every node can change the cluster, any node can be lost for good, and nodes that were away or restored follow.

use crate::in_parallel;
use crate::lab::{JOINS_LATER, Lab};
use crate::nemesis::clocks;
use crate::orders::ends;
use serde_json::Value;
use std::thread;
use std::time::Duration;

const THREE: &[&str] = &["member", "member", "member"];
const VIP: &str = "10.0.0.100/24";
const SECOND: Duration = Duration::from_secs(1);
const YEAR: i64 = 365 * 86_400;

/// The names in `cluster.voters`, as the node reports them.
fn voters(lab: &Lab, host: usize) -> Vec<String> {
    let status = lab.nodes[host - 1].ask("status").unwrap_or_default();
    let all = status["cluster"]["voters"].as_array().cloned().unwrap_or_default();
    all.iter().filter_map(|name| name.as_str().map(str::to_owned)).collect()
}

/// How many members are alive, as the node reports it. 0: its daemon does not answer.
fn alive(lab: &Lab, host: usize) -> u64 {
    let status = lab.nodes[host - 1].ask("status").unwrap_or_default();
    status["cluster"]["members_alive"].as_u64().unwrap_or_default()
}

/// The names of the VIPs that the node knows.
fn vips(lab: &Lab, host: usize) -> Vec<String> {
    let status = lab.nodes[host - 1].ask("status").unwrap_or_default();
    let all = status["vips"].as_array().cloned().unwrap_or_default();
    all.iter().filter_map(|vip: &Value| vip["name"].as_str().map(str::to_owned)).collect()
}

fn until_vips(lab: &Lab, hosts: &[usize], names: &[&str]) {
    lab.until(&format!("{hosts:?} have the VIPs {names:?}"), |lab| {
        hosts.iter().all(|host| vips(lab, *host) == names)
    });
}

/// The host and its disk are gone.
fn destroy(lab: &mut Lab, host: usize) {
    lab.node(host).kill();
    lab.node(host).kill_nginx();
    lab.nodes[host - 1].delete_state();
}

#[test]
fn first_node_can_be_lost_for_good() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        lab.observe_move("first node destroyed", 2, |lab| destroy(lab, 1));
        ends(&lab, 2, "vip add 10.0.0.101/24 --name api", 0, "in force");
        ends(&lab, 3, "remove lb1", 0, "lb1 is removed");
        lab.until_voters(&[2, 3], &["lb2", "lb3"]);
        // Another host gets the name of the lost one, and joins through any member.
        lab.node(1).start_nginx();
        lab.join_through(3, 1, 150);
        lab.until_voters(&[1, 2, 3], &["lb1", "lb2", "lb3"]);
        until_vips(&lab, &[1, 2, 3], &["10.0.0.100", "api"]);
        lab.until_in_contact(1, 3);
        ends(&lab, 1, "voter list", 0, "3 in contact");
        lab.until_owned_by(1);
    });
}

#[test]
fn two_operators_can_change_the_cluster_at_the_same_time() {
    in_parallel(|| {
        let lab = Lab::form(THREE, VIP);
        thread::scope(|scope| {
            for host in 1..=3 {
                let lab = &lab;
                scope.spawn(move || {
                    ends(lab, host, &format!("vip add 10.0.0.11{host}/24 --name api{host}"), 0, "in force");
                    ends(lab, host, "token create --quiet", 0, "hacl1.");
                });
            }
        });
        lab.until("all nodes have all VIPs", |lab| {
            (1..=3).all(|host| {
                vips(lab, host).len() == 4
                    && ["api1", "api2", "api3"]
                        .iter()
                        .all(|name| vips(lab, host).contains(&(*name).to_owned()))
            })
        });
        // `token create` only waits until its own node has stored the token.
        lab.until("lb2 has all tokens", |lab| {
            lab.nodes[1].must(&["token", "list"]).matches("ready").count() == 3
        });
        // The second one is told that it has already been made.
        ends(&lab, 1, "vip add 10.0.0.111/24 --name api1 --force", 1, "api1");
        for host in 1..=3 {
            ends(&lab, host, "events", 0, "lb3: VIP added: 10.0.0.113/24");
        }
    });
}

#[test]
fn one_of_two_nodes_decides_alone_if_the_other_one_is_lost() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member", "member", JOINS_LATER], VIP);
        lab.node(1).kill();
        lab.until_owned_by(2);
        ends(&lab, 2, "vip add 10.0.0.101/24 --name api", 0, "lb1 has not answered");
        // lb1 was only switched off, and follows.
        lab.node(1).start();
        until_vips(&lab, &[1, 2], &["10.0.0.100", "api"]);
        destroy(&mut lab, 1);
        lab.until("lb1 has failed", |lab| lab.nodes[1].must(&["members"]).contains("failed"));
        ends(&lab, 2, "remove lb1 --powered-off", 0, "lb1 is removed");
        lab.join_through(2, 3, 90);
        lab.until_voters(&[2, 3], &["lb2", "lb3"]);
    });
}

/// Both sides of a split change the settings once. The side with more changes wins, and the other one reports what is lost.
#[test]
fn changes_on_one_side_of_a_split_are_lost_and_reported() {
    in_parallel(|| {
        let lab = Lab::form(&["member", "member"], VIP);
        lab.net.cut(2);
        lab.until("both nodes miss each other", |lab| {
            (0..2).all(|host| lab.nodes[host].must(&["members"]).contains("failed"))
        });
        ends(&lab, 2, "vip add 10.0.0.120/24 --name lost --force", 0, "in force");
        ends(&lab, 1, "vip add 10.0.0.121/24 --name one", 0, "in force");
        lab.nodes[0].must(&["token", "create"]);
        lab.net.reconnect();
        until_vips(&lab, &[1, 2], &["10.0.0.100", "one"]);
        ends(&lab, 2, "events", 0, "a change is lost");
        ends(&lab, 2, "doctor", 2, "a change is lost");
        ends(&lab, 2, "events", 0, "lb2: VIP added: 10.0.0.120/24");
    });
}

#[test]
fn lost_majority_is_recovered_and_follows_when_it_returns() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        lab.node(1).kill();
        lab.node(2).kill();
        ends(&lab, 3, "vip add 10.0.0.101/24", 1, "2 of 3 voters must agree");
        lab.nodes[2].must(&["voter", "recover", "--keep", "lb3", "--others-powered-off"]);
        lab.until_owned_by(3);
        ends(&lab, 3, "vip add 10.0.0.101/24 --name api", 0, "in force");
        (1..=2).for_each(|host| lab.node(host).start());
        until_vips(&lab, &[1, 2, 3], &["10.0.0.100", "api"]);
        lab.until_voters(&[1, 2, 3], &["lb1", "lb2", "lb3"]);
        lab.until_owned_by(1);
    });
}

#[test]
fn all_nodes_can_be_restored_from_one_backup() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        ends(&lab, 1, "vip add 10.0.0.101/24 --name old", 0, "in force");
        lab.nodes.iter().for_each(|node| node.back_up("all"));
        ends(&lab, 1, "vip remove old", 0, "in force");
        lab.nodes.iter_mut().for_each(crate::node::Node::kill);
        lab.nodes.iter().for_each(|node| node.restore("all"));
        lab.nodes.iter_mut().for_each(crate::node::Node::start);
        lab.until_in_contact(1, 3);
        lab.until_owned_by(1);
        until_vips(&lab, &[1, 2, 3], &["10.0.0.100", "old"]);
        ends(&lab, 2, "vip remove old", 0, "in force");
    });
}

/// The other nodes notice that lb2 was restored, but cannot decide anything until lb3 returns.
#[test]
fn vote_of_a_restored_node_counts_again_once_a_majority_is_back() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        lab.nodes[1].back_up("old");
        lab.node(2).kill();
        lab.node(2).start();
        lab.until_in_contact(2, 3);
        lab.node(2).kill();
        lab.node(3).kill();
        // Nodes tell the starts of a daemon apart by the wall clock, in whole seconds.
        thread::sleep(SECOND * 2);
        lab.nodes[1].restore("old");
        lab.node(2).start();
        lab.until("lb2 knows that it was restored", |lab| {
            lab.nodes[1].log().contains("this node's state was restored from a backup")
        });
        // This takes longer than lb2 tries at first to get its vote back.
        ends(&lab, 1, "vip add 10.0.0.109/24", 1, "restored from a backup or copied: lb2");
        thread::sleep(SECOND);
        lab.node(3).start();
        lab.until_in_contact(2, 3);
        ends(&lab, 3, "vip add 10.0.0.101/24", 0, "in force");
        lab.until("lb2's vote counts again", |lab| {
            lab.nodes[2].must(&["events"]).contains("lb2: restored from a backup")
        });
        lab.node(1).kill();
        ends(&lab, 3, "vip add 10.0.0.102/24", 0, "in force");
    });
}

/// While lb3 is off, all nodes that it knows are replaced. Its clock is wrong by a year, too.
#[test]
fn node_that_was_off_for_a_year_returns() {
    in_parallel(|| {
        let mut lab = Lab::form_with(
            &["member", "member", "member", JOINS_LATER, JOINS_LATER],
            VIP,
            clocks::give_own_clocks,
        );
        lab.node(3).kill();
        lab.join(4, 60);
        lab.join(5, 50);
        lab.until("all new nodes are members", |lab| alive(lab, 4) == 4);
        for host in [1, 2] {
            lab.nodes[host - 1].must(&["leave"]);
            lab.node(host).reap();
            lab.until("its vote is gone", |lab| !voters(lab, 4).contains(&format!("lb{host}")));
        }
        (4..=5).for_each(|host| clocks::step(&lab.nodes[host - 1], YEAR));
        lab.node(3).start();
        lab.until("lb3 is a member again", |lab| alive(lab, 3) == 3);
        lab.until_voters(&[3, 4, 5], &["lb3", "lb4", "lb5"]);
        ends(&lab, 3, "vip add 10.0.0.101/24", 0, "in force");
    });
}

#[test]
fn only_some_nodes_may_change_the_cluster_if_configured() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member", "member", "member", JOINS_LATER], VIP);
        let text = lab.nodes[0].must(&["settings", "show"]);
        let file = lab.nodes[0].log_file().with_file_name("settings.toml");
        let apply = |managers: &str| {
            let text = text.replace("[cluster]", &format!("[cluster]\nmanaged_from = {managers}"));
            std::fs::write(&file, text).unwrap();
            format!("settings apply {}", file.display())
        };
        ends(&lab, 1, &apply("['lb9']"), 1, "there is no member lb9");
        ends(&lab, 1, &apply("['lb1']"), 0, "in force");
        for command in ["vip add 10.0.0.101/24", "token create", "remove lb1 --force", "voter add lb1"] {
            ends(&lab, 2, command, 1, "run the command on lb1");
        }
        ends(&lab, 1, "vip add 10.0.0.101/24", 0, "in force");
        // Voters are still replaced automatically when lb1 is down.
        lab.join(4, 50);
        // Otherwise, lb3 does not propose lb4 as a voter when it leaves.
        lab.until("lb3 knows lb4", |lab| lab.nodes[2].log().contains("lb4 is a member of the cluster"));
        lab.node(1).kill();
        lab.nodes[2].must(&["leave"]);
        lab.node(3).reap();
        lab.until_voters(&[2, 4], &["lb1", "lb2", "lb4"]);
    });
}

/// The row of `haclusterd members` for the node with this name.
fn member(lab: &Lab, host: usize, name: &str) -> String {
    let table = lab.nodes[host - 1].must(&["members"]);
    table.lines().rfind(|row| row.starts_with(name)).unwrap_or_default().to_owned()
}

#[test]
fn only_the_removal_of_an_alive_node_revokes_tokens() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member"; 5], VIP);
        lab.nodes[3].must(&["token", "create"]);
        lab.node(5).kill();
        lab.until("lb5 has failed", |lab| member(lab, 1, "lb5").contains("failed"));
        ends(&lab, 1, "remove lb5 --force", 0, "haclusterd token revoke");
        ends(&lab, 1, "token list", 0, "ready");
        lab.until("lb4 is alive", |lab| member(lab, 1, "lb4").contains("alive"));
        ends(&lab, 1, "remove lb4 --force", 0, "is revoked");
        ends(&lab, 1, "token list", 0, "revoked");
    });
}

#[test]
fn last_node_that_may_change_the_cluster_leaves_last() {
    in_parallel(|| {
        let lab = Lab::form(&["member", "member"], VIP);
        let file = lab.nodes[0].log_file().with_file_name("settings.toml");
        let apply = |old: &str, new: &str| {
            std::fs::write(&file, lab.nodes[0].must(&["settings", "show"]).replace(old, new)).unwrap();
            ends(&lab, 1, &format!("settings apply {}", file.display()), 0, "in force");
        };
        apply("[cluster]", "[cluster]\nmanaged_from = [\"lb1\"]");
        for command in ["leave", "reset"] {
            ends(&lab, 1, command, 1, "managed_from lists no other node");
        }
        assert!(!lab.nodes[0].state().join("before-reset.1").exists());
        apply("[\"lb1\"]", "[\"lb1\", \"lb2\"]");
        for host in [1, 2] {
            lab.until("the node has left", |lab| lab.nodes[host - 1].run(&["leave"]).status.success());
        }
    });
}

#[test]
fn reset_of_a_copied_host_keeps_the_original() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        lab.start_clone(2);
        lab.until("lb2 knows of its copy", |lab| {
            lab.nodes[1].ask("status").unwrap_or_default().to_string().contains("node_copied")
        });
        lab.until("the copy is refused", |lab| lab.nodes[3].log().contains("this host does not vote"));
        ends(&lab, 4, "reset", 0, "a copy is in");
        lab.node(4).reap();
        lab.until("lb1 has the original's record", |lab| member(lab, 1, "lb2").contains("10.0.0.12:"));
        lab.until_voters(&[1, 2, 3], &["lb1", "lb2", "lb3"]);
        lab.node(1).kill_nginx();
        lab.until_owned_by(2);
    });
}
