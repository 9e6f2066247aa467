//! Commands with which operators change the voters, and their error messages. Also two nodes that need each other's
//! vote, and hold-down.

use crate::in_parallel;
use crate::lab::Lab;
use rustix::process::Signal;
use std::time::Duration;

const VIP: &str = "10.0.0.100/24";

fn voters(lab: &Lab) -> Vec<String> {
    let status = lab.nodes[0].ask("status").unwrap_or_default();
    let all = status["cluster"]["voters"].as_array().cloned().unwrap_or_default();
    all.iter().filter_map(|name| name.as_str().map(str::to_owned)).collect()
}

/// Runs a command that must fail with exit code 1, and returns its error message.
fn refused(lab: &Lab, host: usize, words: &[&str]) -> String {
    let done = lab.nodes[host - 1].run(words);
    assert_eq!(done.status.code(), Some(1), "{words:?}: {}", String::from_utf8_lossy(&done.stdout));
    String::from_utf8(done.stderr).unwrap()
}

#[test]
fn voter_commands_add_remove_and_turn_voters_into_witnesses() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member", "member", "member", "member"], VIP);
        let fourth =
            (2..=4).map(|host| format!("lb{host}")).find(|name| !voters(&lab).contains(name)).unwrap();
        let add = |lab: &mut Lab| {
            lab.nodes[0].must(&["voter", "add", &fourth]);
            lab.nodes[0].must(&["voter", "remove", "lb2"]);
            lab.nodes[0].must(&["voter", "add", "lb3", "--witness"]);
        };
        lab.observe("voters changed by command", Duration::from_secs(1), add).never_two().ends_with(1);
        let mut now = voters(&lab);
        now.sort_unstable();
        assert_eq!(now, ["lb1", "lb3", "lb4"]);
        assert!(lab.nodes[0].must(&["voter", "list"]).contains("lb3 (witness)"));
        assert!(refused(&lab, 1, &["voter", "add", "lb9"]).contains("the members are lb"));
        assert!(refused(&lab, 1, &["voter", "remove", "lb2"]).contains("is not a voter"));
        // Of the nodes that may own the VIP, lb4 has the highest priority.
        let kill = |lab: &mut Lab| {
            lab.node(2).kill_nginx();
            lab.node(1).kill_nginx();
        };
        lab.observe_move("witness by command", 4, kill).never_two();
        lab.nodes[0].must(&["voter", "auto"]);
    });
}

#[test]
fn simultaneous_voter_changes_are_refused() {
    in_parallel(|| {
        let lab = Lab::form(&["member", "member", "member", "member"], VIP);
        lab.nodes[0].must(&["voter", "remove", &voters(&lab)[1]]);
        // The first request waits until the last change is complete.
        let all: Vec<_> = std::thread::scope(|scope| {
            let ask = |name| {
                let node = &lab.nodes[0];
                scope.spawn(move || node.run(&["voter", "add", name]))
            };
            let asked = ["lb2", "lb3", "lb4"].map(ask);
            asked.into_iter().map(|thread| thread.join().unwrap()).collect()
        });
        let said: Vec<String> =
            all.iter().map(|done| String::from_utf8_lossy(&done.stderr).into_owned()).collect();
        let refused = said.iter().filter(|text| text.contains("another change of the voters"));
        assert!(refused.count() >= 1, "{said:?}");
        assert!(all.iter().any(|done| done.status.success()), "{said:?}");
    });
}

#[test]
fn lost_member_can_be_removed() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member", "member", "member", "member"], VIP);
        assert!(refused(&lab, 1, &["remove", "lb3"]).contains("is alive"));
        lab.node(3).kill();
        lab.until("lb3 can be removed", |lab| lab.nodes[0].run(&["remove", "lb3"]).status.success());
        for host in [1, 2, 4] {
            lab.until("lb3 is no longer a member", |lab| {
                let members = lab.nodes[host - 1].ask("members").unwrap_or_default();
                let all = members["members"].as_array().cloned().unwrap_or_default();
                all.len() == 3 && all.iter().all(|member| member["name"] != "lb3")
            });
        }
        lab.node(3).start();
        lab.until("lb3 learns that it was removed", |lab| {
            lab.nodes[2].log().contains("removed from the cluster")
        });
        lab.until("another member becomes a voter", |lab| voters(lab).len() == 3);
        assert_eq!(lab.vip_status(1)["owned_here"], true);
    });
}

#[test]
fn operator_can_recover_a_lost_majority() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member", "member", "member"], VIP);
        assert!(
            refused(&lab, 1, &["voter", "recover", "--keep", "lb1", "--others-powered-off"])
                .contains("nothing to recover")
        );
        lab.node(2).kill();
        lab.node(3).kill();
        lab.until("the VIP has no owner", |lab| lab.vip_status(1)["state"] == "unowned");
        assert!(refused(&lab, 1, &["voter", "recover", "--keep", "lb1"]).contains("--others-powered-off"));
        lab.nodes[0].must(&["voter", "recover", "--keep", "lb1", "--others-powered-off"]);
        lab.until_owned_by(1);
        lab.node(2).start();
        lab.node(3).start();
        lab.until("all vote again", |lab| voters(lab).len() == 3);
    });
}

/// With `on_minority = "release"`, the two nodes need a majority, which is both.
#[test]
fn two_strict_nodes_never_have_two_owners() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member", "member"], VIP);
        for host in 1..=2 {
            let strict = lab.node(host).config().replace("[cluster]", "[cluster]\non_minority = \"release\"");
            lab.node(host).set_config(&strict);
            lab.node(host).signal(Signal::HUP);
        }
        lab.until("both nodes use the quorum mode", |lab| {
            (0..2).all(|at| lab.nodes[at].ask("status").is_some_and(|s| s["cluster"]["mode"] == "quorum"))
        });
        lab.until_owned_by(1);
        let apart =
            lab.observe("two strict nodes: network split", Duration::from_secs(2), |lab| lab.net.cut(1));
        assert_eq!(
            (apart.never_two().holding.holders.len(), lab.vip_status(2)["state"].as_str()),
            (0, Some("unowned"))
        );
        let whole = lab.observe("two strict nodes: network restored", Duration::from_secs(1), |lab| {
            lab.net.reconnect();
            lab.until_only_at(1);
        });
        whole.never_two().ends_with(1);
        assert!(whole.clients[0].answered.len() <= 3, "the VIP must not move back and forth: {whole:?}");
    });
}

#[test]
fn node_whose_nginx_fails_repeatedly_is_held_down() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member", "member", "member"], VIP);
        for _ in 0..3 {
            lab.node(1).kill_nginx();
            lab.until_owned_by(2);
            lab.node(1).start_nginx();
            lab.until("nginx is healthy again", |lab| {
                let members = lab.nodes[1].ask("members").unwrap_or_default();
                members["members"][0]["health"] == "ok"
            });
            if lab.nodes[1].ask("members").unwrap()["members"][0]["hold_down_ms"].is_null() {
                lab.until_owned_by(1);
            }
        }
        assert_eq!(lab.vip_status(2)["owned_here"], true);
        let said = String::from_utf8(lab.nodes[0].run(&["status"]).stdout).unwrap();
        assert!(said.contains("lb1 is held down for"), "{said}");
        let nginx = |lab: &mut Lab| {
            lab.node(2).kill_nginx();
            lab.node(3).kill_nginx();
        };
        lab.observe_move("only the held-down node is healthy", 1, nginx).never_two();
    });
}
