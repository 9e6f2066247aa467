//! `status` says what a client would find, on every node, and commands warn before they cause an outage.

use crate::in_parallel;
use crate::lab::{ClientThread, Lab, answering_host};
use crate::net::{CLIENT, Net};
use crate::network::close_port;
use serde_json::{Value, json};
use std::net::IpAddr;
use std::process::Output;
use std::thread::sleep;
use std::time::Duration;

const VIP: &str = "10.0.0.100/24";
const THREE: &[&str] = &["member"; 3];

fn health(lab: &Lab, host: usize) -> Value {
    lab.nodes[host - 1].ask("status").unwrap_or_default()["health"].clone()
}

/// Waits until these hosts have one problem, which contains the text.
fn until_only_problem(lab: &Lab, hosts: &[usize], text: &str) {
    lab.until(&format!("{hosts:?} say only {text:?}"), |lab| {
        hosts.iter().all(|host| {
            let problems = health(lab, *host)["problems"].take();
            problems[0]["text"].as_str().is_some_and(|first| first.contains(text)) && problems[1].is_null()
        })
    });
}

fn errors(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn backup_with_a_closed_port_is_reported_and_passed_over() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        close_port(lab.net, 2, "");
        until_only_problem(
            &lab,
            &[1, 2, 3],
            "lb2 cannot take over 10.0.0.100: other nodes cannot connect to 10.0.0.12:80",
        );
        assert_eq!(lab.vip_status(1)["next_owner"], "lb3");
        let refused = lab.nodes[2].run(&["move", "10.0.0.100", "lb2"]);
        assert!(refused.status.code() == Some(1) && errors(&refused).contains("--force"), "{refused:?}");
        lab.node(1).kill_nginx();
        lab.until_owned_by(3);
        assert_eq!(lab.nodes[2].run(&["standby"]).status.code(), Some(1));
        lab.nodes[2].must(&["move", "10.0.0.100", "lb2", "--force"]);
        lab.until("the forced move is undone", |lab| lab.vip_status(3)["state"] == "unreachable");
        lab.until_owned_by(3);
    });
}

#[test]
fn firewalls_that_only_admit_clients_are_no_outage_until_they_lose_one() {
    in_parallel(|| {
        let lab = Lab::form(THREE, VIP);
        let client = ClientThread::start(lab.net, lab.vip[0], Duration::from_millis(500));
        // One host after the other, as a configuration tool does it.
        close_port(lab.net, 1, "ip saddr != 10.0.0.10");
        sleep(Duration::from_secs(12));
        (2..=3).for_each(|host| close_port(lab.net, host, "ip saddr != 10.0.0.10"));
        lab.until("the backups are unverified", |lab| {
            lab.vip_status(3)["unverified"] == json!(["lb2", "lb3"])
        });
        lab.until_ok(1..=3);
        assert!(!lab.nodes.iter().any(|node| node.log().contains("unreachable")));
        assert_eq!(lab.vip_status(1)["owned_here"], true);
        close_port(lab.net, 1, "");
        lab.until_owned_by(2);
        assert_eq!(answering_host(lab.net, lab.vip[0]), Some("lb2".into()));
        client.end();
    });
}

#[test]
fn closed_port_is_noticed_behind_firewalls_that_only_open_the_vip() {
    in_parallel(|| {
        let lab = Lab::form(THREE, VIP);
        (1..=3).for_each(|host| close_port(lab.net, host, "ip daddr != 10.0.0.100"));
        lab.until("the backups are unverified", |lab| {
            lab.vip_status(3)["unverified"] == json!(["lb2", "lb3"])
        });
        for _ in 0..10 {
            assert_eq!(answering_host(lab.net, lab.vip[0]), Some("lb1".into()));
            sleep(Duration::from_millis(300));
        }
        lab.until_ok(1..=3);
        close_port(lab.net, 1, "");
        lab.until("status has noticed it", |lab| health(lab, 2)["state"] != "OK");
    });
}

#[test]
fn vip_leaves_a_node_without_its_second_link_but_stays_if_all_lack_it() {
    in_parallel(|| {
        let lab = Lab::form_with(THREE, VIP, |node| {
            if node.host == 1 {
                (1..=3).for_each(|host| Net.second_path(host));
            }
            node.config_changes
                .push(("[\"10.0.0.100/24\"]", "[\"10.0.0.100/24\", \"10.1.0.100/24 dev eth1\"]".into()));
        });
        lab.net.ip(1, "link set eth1 down");
        lab.until_owned_by(2);
        until_only_problem(&lab, &[1, 2, 3], "lb1: 10.0.0.100: interface eth1 is");
        assert_eq!(lab.nodes[1].run(&["simulate", "--down", "lb2"]).status.code(), Some(0));
        lab.net.ip(3, "link set eth1 down");
        lab.until("no node could replace lb2", |lab| {
            lab.nodes[1].run(&["simulate", "--down", "lb2"]).status.code() == Some(2)
        });
        lab.net.ip(2, "link set eth1 down");
        sleep(Duration::from_secs(3));
        assert!(answering_host(lab.net, lab.vip[0]).is_some());
    });
}

#[test]
fn gateway_that_keeps_the_old_mac_address_is_a_problem_until_it_learns() {
    in_parallel(|| {
        let lab = Lab::form(THREE, VIP);
        lab.net.ip(2, "route add default via 10.0.0.10");
        assert!(answering_host(lab.net, lab.vip[0]).is_some());
        let rules =
            "table arp t { chain i { type filter hook input priority 0; arp saddr ip 10.0.0.100 drop; }; }";
        lab.net.nft(CLIENT, rules);
        lab.nodes[0].must(&["move", "10.0.0.100", "lb2"]);
        until_only_problem(&lab, &[1, 2, 3], "lb2: the gateway 10.0.0.10 does not confirm");
        lab.net.nft(CLIENT, "delete table arp t");
        lab.until_ok(1..=3);
    });
}

#[test]
fn broken_hook_is_one_problem_on_all_nodes_with_its_age() {
    in_parallel(|| {
        let lab = Lab::form(THREE, VIP);
        lab.nodes[0].must(&["vip", "add", "10.0.0.101/24"]);
        lab.nodes[1]
            .set_config(&(lab.nodes[1].config() + "\n[[hook]]\nname = 'a'\ncommand = ['/bin/false']\n"));
        lab.nodes[1].must(&["reload"]);
        until_only_problem(&lab, &[1, 2, 3], "lb2: hook a fails");
        lab.until("its age grows", |lab| health(lab, 3)["problems"][0]["age_ms"].as_u64() > Some(4000));
    });
}

#[test]
fn node_that_is_alone_after_a_power_cut_lists_the_others() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        (1..=3).for_each(|host| lab.node(host).kill());
        lab.until("the address has expired", |lab| !lab.net.has_address(1, lab.vip[0]));
        lab.node(2).start();
        lab.until("the others have failed", |lab| {
            lab.nodes[1].ask("members").unwrap_or_default()["members"][2]["state"] == "failed"
        });
        let text = lab.nodes[1].must(&["members"]);
        assert!(
            text.starts_with("UNKNOWN")
                && text.contains("does not know")
                && text.contains("1 of 3 nodes alive"),
            "{text}"
        );
        assert!(text.contains("10.0.0.13:7946"), "{text}");
        assert_eq!(
            (lab.nodes[1].run(&["status"]).status.code(), &health(&lab, 2)["state"]),
            (Some(2), &json!("DOWN"))
        );
    });
}

#[test]
fn commands_warn_if_the_host_must_not_be_stopped() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        let done = lab.nodes[0].run(&["standby", "lb2"]);
        assert!(done.status.success() && !errors(&done).contains("WARNING"), "{done:?}");
        lab.nodes[0].must(&["unstandby", "lb2"]);
        lab.node(3).kill();
        until_only_problem(&lab, &[1, 2], "lb3 has failed");
        for (host, words) in [(0, &["standby", "--wait"][..]), (0, &["standby"]), (1, &["standby", "lb1"])] {
            let done = lab.nodes[host].run(words);
            assert!(done.status.code() == Some(2) && errors(&done).contains("DO NOT STOP lb1"), "{done:?}");
        }
        assert!(lab.nodes[0].state().join("standby").exists());
        assert_eq!(answering_host(lab.net, IpAddr::from([10, 0, 0, 100])), Some("lb2".into()));
        assert!(errors(&lab.nodes[0].run(&["remove", "lb2"])).contains("DO NOT STOP lb2"));
        assert!(!errors(&lab.nodes[0].run(&["remove", "lb3"])).contains("WARNING"));
    });
}

#[test]
fn forced_standby_of_the_only_host_exits_with_2() {
    in_parallel(|| {
        let lab = Lab::form(&["member"], VIP);
        let done = lab.nodes[0].run(&["standby", "--force", "--wait"]);
        assert!(done.status.code() == Some(2) && errors(&done).contains("DO NOT STOP lb1"), "{done:?}");
    });
}

#[test]
fn nodes_that_return_learn_of_the_outage_that_they_have_caused() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        (2..=3).for_each(|host| lab.node(host).kill());
        lab.until("the lease has ended", |lab| lab.vip_status(1)["state"] == "unowned");
        (2..=3).for_each(|host| lab.node(host).start());
        lab.until_ok(1..=3);
        let knows =
            |node: &crate::node::Node| node.must(&["history"]).contains("lb1 could not renew its lease");
        lab.until("all know the cause", |lab| lab.nodes.iter().all(knows));
    });
}

#[test]
fn each_node_has_the_same_history_with_the_causes() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        lab.node(1).kill_nginx();
        lab.until_owned_by(2);
        // On a busy computer, lb3 may have been faster than lb2.
        assert!(lab.nodes.iter().any(|node| node.log().contains(": nginx on lb1 failed: ")));
        lab.node(2).kill();
        lab.until_owned_by(3);
        lab.node(3).restart();
        lab.node(2).start();
        lab.until_owned_by(2);
        let history = |host: usize| {
            lab.nodes[host - 1].run(&["history", "10.0.0.100", "--since", "yesterday", "-o", "json"]).stdout
        };
        lab.until("all have the same history", |_| history(1) == history(2) && history(2) == history(3));
        let moves = serde_json::from_slice::<Value>(&history(2)).unwrap()["moves"].take();
        let find = |from: &str| {
            moves.as_array().unwrap().iter().find(|it| it["from"] == from).expect("there is such a move")
        };
        assert!(find("lb1")["cause"].as_str().unwrap().starts_with("nginx on lb1 failed: "), "{moves}");
        assert_eq!(find("lb2")["cause"], "lb2 stopped answering");
        assert!(find("lb2")["unowned_ms"].as_u64() > Some(400), "{moves}");
        assert_eq!(lab.nodes[0].must(&["history", "--until", "1h"]), "no moves\n");
    });
}

fn outages(lab: &Lab, host: usize) -> Value {
    let output = lab.nodes[host - 1].run(&["history", "-o", "json"]);
    serde_json::from_slice::<Value>(&output.stdout).unwrap_or_default()["outages"].take()
}

/// Waits until three nodes list the same outage, which is over. Returns its length in milliseconds.
fn until_same_outage(lab: &Lab) -> u64 {
    lab.until("all list the same outage", |lab| {
        let first = outages(lab, 1);
        first[0]["down_ms"].is_u64() && (2..=3).all(|host| outages(lab, host) == first)
    });
    outages(lab, 1)[0]["down_ms"].as_u64().unwrap()
}

#[test]
fn dead_service_is_one_outage_on_all_nodes() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        (1..=3).rev().for_each(|host| lab.node(host).kill_nginx());
        let error = "ERROR 10.0.0.100: down: ";
        lab.until("all log an error", |lab| lab.nodes.iter().all(|node| node.log().contains(error)));
        assert!(lab.nodes[1].must(&["history"]).contains("DOWN since then: "));
        assert!(lab.nodes[1].must(&["events"]).contains("10.0.0.100: down: "));
        assert!(lab.nodes[1].must(&["metrics"]).contains("vip_served{vip=\"10.0.0.100\"} 0"));

        lab.node(3).kill();
        (1..=3).for_each(|host| lab.node(host).start_nginx());
        lab.until("the end is logged", |lab| lab.nodes[1].log().contains(", after an outage of "));
        lab.node(3).start();
        assert!(until_same_outage(&lab) >= 3000);
        assert_eq!(lab.nodes[1].log().matches(error).count(), 1);

        // The owners arrive in another message than the outages, and the VIP may still return to lb1.
        lab.until("lb3 knows since when lb1 is the owner", |lab| {
            let ages = [2, 3].map(|host| {
                let vip = lab.vip_status(host);
                vip["owner_age_ms"].as_u64().filter(|_| vip["owner"] == "lb1")
            });
            matches!(ages, [Some(seen), Some(learned)] if learned + 1000 >= seen)
        });
    });
}

#[test]
fn outage_is_remembered_although_all_daemons_have_restarted() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        (2..=3).for_each(|host| lab.node(host).kill());
        lab.until("lb1 has noted it", |lab| outages(lab, 1)[0]["cut_off"] == true);
        lab.node(1).restart();
        (2..=3).for_each(|host| lab.node(host).start());
        assert!(until_same_outage(&lab) >= 5000);
    });
}

#[test]
fn owner_that_was_cut_off_invents_no_outage() {
    in_parallel(|| {
        let lab = Lab::form(THREE, VIP);
        lab.net.cut(1);
        lab.until("lb1 has noted it", |lab| outages(lab, 1)[0]["cut_off"] == true);
        lab.net.reconnect();
        lab.until("lb1 knows better", |lab| lab.nodes[0].log().contains("no outage is known"));
        lab.until("no node lists an outage", |lab| (1..=3).all(|host| outages(lab, host) == json!([])));
        assert!(!lab.nodes.iter().any(|node| node.log().contains("10.0.0.100: down")));
    });
}
