//! Everyday tasks, as an operator types them into a shell.

use crate::in_parallel;
use crate::lab::{JOINS_LATER, Lab};
use crate::nemesis::clocks;
use crate::node::Node;
use rustix::process::Signal;
use serde_json::Value;
use std::time::Duration;

const THREE: &[&str] = &["member"; 3];
const VIP: &str = "10.0.0.100/24";

/// Runs a line in bash on the node's host. Returns all its output, as an error unless it succeeds.
fn shell(node: &Node, line: &str) -> Result<String, String> {
    let line =
        format!("exec 2>&1; unset SUDO_USER; hostname {}; PATH=$(dirname $0):$PATH; {line}", node.name());
    let done = node
        .daemon_command(&["unshare", "--uts", "bash", "-c", &line].map(String::from), &[])
        .output()
        .unwrap();
    let text = String::from_utf8(done.stdout).unwrap();
    if done.status.success() { Ok(text) } else { Err(text) }
}

#[track_caller]
fn prints(node: &Node, line: &str, part: &str) {
    let text = shell(node, line).unwrap();
    assert!(text.contains(part), "{text}");
}

#[track_caller]
fn refuses(node: &Node, line: &str, part: &str) {
    let text = shell(node, line).unwrap_err();
    assert!(text.contains(part), "{text}");
}

fn vips(node: &Node) -> usize {
    serde_json::from_str::<Vec<Value>>(&node.must(&["vip", "list", "-o", "json"])).unwrap().len()
}

/// The nodes talk over eth1, and the VIP is on eth0.
#[test]
fn join_command_works_when_pasted() {
    in_parallel(|| {
        let mut lab =
            Lab::form_with(&["member", "member", "witness", JOINS_LATER, JOINS_LATER], VIP, |node| {
                crate::net::Net.second_path(node.host);
                node.listen_network = "10.1.0";
            });
        let join = |lab: &Lab, options: &str| {
            let text = shell(&lab.nodes[1], &format!("haclusterd token create {options}")).unwrap();
            text.lines().find(|line| line.starts_with("echo")).expect(&text).to_owned()
        };
        let chosen = "address        10.1.0.14:7946\n  second address 10.0.0.14:7946 (nodes talk over both networks: open \
                      this UDP port for them too)\n  interface      eth0\n";
        prints(&lab.nodes[3], &join(&lab, ""), chosen);
        assert!(lab.nodes[3].config().contains("name = \"lb4\""));
        lab.node(3).kill();
        lab.until("lb3 has failed", |lab| {
            shell(&lab.nodes[1], "haclusterd members --state failed | grep ^lb3").is_ok()
        });
        prints(&lab.nodes[4], &join(&lab, "--replace lb3"), "lb3 joined");
        assert!(lab.nodes[4].config().contains("role = \"witness\""));
    });
}

#[test]
fn all_nodes_show_the_effect_when_a_command_returns() {
    in_parallel(|| {
        let lab = Lab::form_with(THREE, VIP, |_| ());
        let steps = [
            ("vip add 10.0.0.101/24 --name api --only lb2", "lb2"),
            ("vip set api --clear only --prefer lb3", "lb3"),
            ("standby lb3", "lb1"),
            ("unstandby lb3", "lb3"),
            ("move api lb2", "lb2"),
            ("move api auto", "lb3"),
            ("vip set api --clear prefer", "lb1"),
            ("priority set lb2 250", "lb2"),
            ("settings undo", "lb3"),
        ];

        for (command, owner) in steps {
            let printed = shell(&lab.nodes[0], &format!("haclusterd {command}")).unwrap();
            assert!(!printed.contains("the change is made, but"), "{command}: {printed}");

            for node in &lab.nodes {
                let all: Value = serde_json::from_str(&node.must(&["vip", "list", "-o", "json"])).unwrap();
                let api = &all[1];
                assert!(
                    api["owner"] == owner && api["state"] == "active",
                    "{command}, {}: {api}",
                    node.name()
                );
            }
        }

        let printed =
            shell(&lab.nodes[0], "haclusterd vip add 10.0.0.102/24 --role missing --force").unwrap();
        assert!(!printed.contains("the change is made, but"), "no owner can come: {printed}");
    });
}

#[test]
fn any_node_manages_any_other_one() {
    in_parallel(|| {
        let lab = Lab::form_with(THREE, VIP, clocks::give_own_clocks);
        let lb3 = &lab.nodes[2];
        clocks::step(&lab.nodes[1], -3600);
        prints(lb3, "haclusterd standby lb1 --wait", "to undo: haclusterd unstandby lb1");
        lab.until_owned_by(2);
        prints(lb3, "haclusterd priority set lb2 200", "lb2 has priority 200");
        assert!(lab.nodes[1].config().contains("priority = 200"));
        prints(lb3, "haclusterd unstandby lb1", "lb1 can own VIPs again");
        prints(
            lb3,
            "haclusterd events --all --since 1m | awk '/an operator on lb3/ { printf $2 }'",
            "lb1lb2lb1",
        );
        refuses(lb3, "haclusterd standby lb7", "there is no member lb7");
        refuses(lb3, "haclusterd standby lb1 --force", "only works on the node itself");

        // A command that has failed must not take effect later.
        lab.nodes[0].signal(Signal::STOP);
        refuses(lb3, "haclusterd standby lb1", "waiting for lb1 (1 s)\nhaclusterd: lb1 does not answer");
        refuses(lb3, "haclusterd events --all", "the events of lb1 are missing");
        prints(
            lb3,
            "haclusterd status | head -n 1; haclusterd members",
            &"DEGRADED  1 of 1 VIPs served, 2 of 3 nodes alive\n".repeat(2),
        );
        lab.nodes[0].signal(Signal::CONT);
        std::thread::sleep(Duration::from_secs(1));
        assert!(!lab.nodes[0].state().join("standby").exists());
    });
}

/// The sender checks nothing, so these are the refusals of the receivers.
#[test]
fn only_listed_nodes_manage_other_ones() {
    in_parallel(|| {
        let lab = Lab::form(THREE, VIP);
        let limit = r#"haclusterd settings apply <(haclusterd settings show | sed '/^.cluster/a managed_from = "lb1"')"#;
        shell(&lab.nodes[0], limit).unwrap();
        for command in [
            "standby lb1",
            "unstandby lb2",
            "priority set lb1 1",
            "clear-failures lb2",
            "events --all",
            "settings undo",
        ] {
            refuses(&lab.nodes[2], &format!("haclusterd {command}"), "managed_from does not list");
        }
        prints(&lab.nodes[2], "haclusterd standby lb3", "lb3 is in standby");
        prints(&lab.nodes[0], "haclusterd unstandby lb3", "lb3 can own VIPs again");
    });
}

#[test]
fn change_can_be_tried_confirmed_and_undone_on_a_node_that_joined_later() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member", "member", "member", JOINS_LATER], VIP);
        let lb1 = &lab.nodes[0];
        refuses(lb1, "haclusterd settings undo", "never changed");
        refuses(lb1, "haclusterd vip add 10.0.0.12 --dry-run", "a member's own address");
        prints(lb1, "haclusterd vip add 10.0.0.101/24 --name api --dry-run", "+name = \"api\"");
        assert_eq!(vips(lb1), 1);
        lb1.must(&["vip", "add", "10.0.0.101/24", "--name", "api"]);
        for command in ["vip remove api", "leave", "remove lb2 --force", "settings undo"] {
            refuses(lb1, &format!("echo n | script -qec 'haclusterd {command}' /dev/null"), "canceled");
        }
        lab.join(4, 50);
        lab.until_in_contact(4, 3);
        let lb4 = &lab.nodes[3];
        prints(lb4, "haclusterd settings history", "lb1   VIP added: 10.0.0.101/24");
        prints(lb4, "echo y | script -qec 'haclusterd settings undo' /dev/null", "-name = \"api\"");
        assert_eq!(vips(lb4), 1);
        lb4.must(&["settings", "undo", "--to", "2"]);
        assert_eq!(vips(lb4), 2);
        lb4.must(&["settings", "undo", "--to", "1"]);
        assert_eq!(vips(lb4), 1);
    });
}

#[test]
fn shells_complete_names() {
    in_parallel(|| {
        let lab = Lab::form(&["member"], VIP);
        let shells = [
            ("bash --norc", "source <(haclusterd completions bash)"),
            (
                "zsh -f",
                "haclusterd completions zsh >_haclusterd; fpath+=($PWD); autoload compinit; compinit -D -u",
            ),
        ];
        for (typed, name) in [
            ("move 1", "10.0.0.100"),
            ("move x l", "lb1"),
            ("priority set l", "lb1"),
            ("check --run n", "nginx"),
        ] {
            for (program, setup) in shells {
                // Ctrl-A goes to the start of the line.
                let keys = format!(r"{setup}\nhaclusterd {typed}\t\001echo \nexit\n");
                prints(
                    &lab.nodes[0],
                    &format!(
                        "cd /run; printf '{keys}' | HOME=/run EDITOR= TERM=xterm script -qc '{program}' /dev/null"
                    ),
                    name,
                );
            }
            prints(
                &lab.nodes[0],
                &format!(
                    "HOME=/run fish -c 'haclusterd completions fish | source; complete -C \"haclusterd {typed}\"'"
                ),
                name,
            );
        }
    });
}
