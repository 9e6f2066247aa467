//! Cluster settings, which are changed on one node and apply to all.

mod routes;

use crate::in_parallel;
use crate::lab::{Lab, answering_host};
use crate::orders::ends;
use rustix::process::Signal;
use std::time::Duration;

const THREE: &[&str] = &["member", "member", "member"];
const VIP: &str = "10.0.0.100/24";
const SECOND: Duration = Duration::from_secs(1);

/// Returns the VIPs that a node knows, and the version of its cluster settings.
fn known(lab: &Lab, host: usize) -> (Vec<String>, u64) {
    let status = lab.nodes[host - 1].ask("status").unwrap_or_default();
    let vips = status["vips"].as_array().cloned().unwrap_or_default();
    let names = vips.iter().map(|vip| vip["name"].as_str().unwrap_or_default().to_owned()).collect();
    (names, status["cluster"]["settings_version"].as_u64().unwrap_or_default())
}

fn answers(lab: &Lab, address: &str) -> bool {
    answering_host(lab.net, address.parse().unwrap()).is_some()
}

#[test]
fn vip_added_on_one_node_is_added_on_all_nodes() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        ends(&lab, 1, "vip add 10.0.0.11/24", 1, "is also node.listen");
        ends(&lab, 1, "vip add 10.0.0.12/24", 1, "is a member's own address");
        let seen = lab.observe("a VIP added", SECOND, |lab| {
            ends(lab, 2, "vip add 10.0.0.101/24 --name api", 0, "version 2");
        });
        assert_eq!(seen.never_two().ends_with(1).failed(), 0);
        assert!(answers(&lab, "10.0.0.101"));
        let both = vec!["10.0.0.100".to_owned(), "api".to_owned()];
        assert!((1..=3).all(|host| known(&lab, host) == (both.clone(), 2)));

        // A node that was cut off gets the change later, and a restart does not lose it.
        lab.net.cut(3);
        lab.until("lb1 reports lb3 as failed", |lab| lab.nodes[0].must(&["members"]).contains("failed"));
        ends(&lab, 1, "vip remove 10.0.0.100", 0, "version 3");
        lab.until("the VIP is gone", |lab| !answers(lab, "10.0.0.100"));
        assert_eq!(known(&lab, 3), (both, 2));
        lab.net.reconnect();
        lab.until("lb3 has version 3", |lab| known(lab, 3) == (vec!["api".to_owned()], 3));
        lab.node(3).signal(Signal::TERM);
        lab.node(3).reap();
        lab.node(3).start();
        lab.until("lb3 knows version 3 after its restart", |lab| {
            known(lab, 3) == (vec!["api".to_owned()], 3)
        });
        ends(&lab, 1, "vip remove web", 1, "the VIPs are: api");

        // However many changes there are, none of them counts as a failure of the node.
        for does in ["add", "remove"] {
            (1..=4).for_each(|n| ends(&lab, 1, &format!("vip {does} 10.0.0.11{n}"), 0, "in force"));
        }
        let members = lab.nodes[0].must(&["members", "-o", "json"]);
        assert_eq!(members.matches("\"hold_down_ms\": null").count(), 3, "{members}");
    });
}

#[test]
fn file_without_a_version_can_be_applied_again_and_again_and_is_still_tried() {
    in_parallel(|| {
        let lab = Lab::form(&THREE[..2], VIP);
        lab.until_ok(1..=2);
        let file = lab.nodes[0].log_file().with_file_name("settings.toml");
        let shown = lab.nodes[0].must(&["settings", "show"]).replace("version = 1\n", "");

        for (key, command, code, answer) in [
            ("", "apply", 0, "unchanged: version 1"),
            ("preempt = false", "apply", 0, "version 2"),
            ("preempt = false", "apply --dry-run", 0, "unchanged"),
            ("preempt = false", "apply", 0, "unchanged: version 2"),
            ("preempt = true", "apply", 1, "--overwrite"),
            ("preempt = true", "apply --overwrite --dry-run", 0, "+preempt = true"),
            ("preempt = true", "apply --overwrite", 0, "version 3"),
            ("interface = 'eht0'", "apply --overwrite", 1, "no interface eht0"),
            ("interface = 'eht0'", "apply --force", 1, "add --overwrite"),
            ("interface = 'eht0'", "apply --overwrite", 1, "both --overwrite and --force"),
            ("interface = 'eht0'", "apply --overwrite --force --dry-run", 0, "+interface"),
            ("", "apply --overwrite", 0, "version 4"),
        ] {
            std::fs::write(&file, shown.replace("[[vip]]", &format!("[[vip]]\n{key}"))).unwrap();
            ends(&lab, 1, &format!("settings {command} {}", file.display()), code, answer);
        }
    });
}

#[test]
fn undo_of_a_command_without_a_change_takes_no_older_change_back() {
    in_parallel(|| {
        let mut lab = Lab::form(&THREE[..1], VIP);
        let file = lab.nodes[0].log_file().with_file_name("settings.toml");
        let apply_unchanged = |lab: &Lab| {
            std::fs::write(&file, lab.nodes[0].must(&["settings", "show"])).unwrap();
            ends(lab, 1, &format!("settings apply {}", file.display()), 0, "unchanged");
        };

        apply_unchanged(&lab);
        ends(&lab, 1, "settings undo", 0, "nothing to undo");

        ends(&lab, 1, "vip add 10.0.0.101/24 --name shop", 0, "version 2");
        apply_unchanged(&lab);
        ends(&lab, 1, "settings undo", 0, "nothing to undo");
        lab.node(1).restart();
        lab.until_owned_by(1);
        ends(&lab, 1, "settings undo", 0, "`haclusterd settings undo --to 1`");
        assert_eq!(known(&lab, 1).0.len(), 2);

        ends(&lab, 1, "settings undo --to 1", 0, "version 3");
        ends(&lab, 1, "settings undo", 0, "version 4");
        assert_eq!(known(&lab, 1).0.len(), 2);
    });
}

#[test]
fn settings_can_only_be_replaced_if_based_on_the_current_version() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        let file = lab.nodes[0].log_file().with_file_name("settings.toml");
        let text = lab.nodes[2].must(&["settings", "show"]);
        assert!(text.starts_with("version = 1\n") && text.contains("10.0.0.100/24"), "{text}");
        let wide = text.replace("\"50ms\"", "\"100ms\"").replace("\"500ms\"", "\"1s\"");
        std::fs::write(&file, &wide).unwrap();
        let apply = format!("settings apply {}", file.display());
        ends(&lab, 1, &apply, 0, "version 2");
        ends(&lab, 1, &apply, 0, "unchanged: version 2");
        std::fs::write(&file, &text).unwrap();
        for option in ["", " --overwrite", " --force"] {
            ends(&lab, 1, &format!("{apply}{option}"), 1, "made from version 1");
        }
        std::fs::write(&file, "version = 2\n[cluster]\n").unwrap();
        ends(&lab, 1, &apply, 1, "without any [[vip]]");
        // New timers take effect after a restart. The nodes restart one by one, and the VIP stays up.
        ends(&lab, 2, "status", 1, "new timers");
        for host in [2, 3, 1] {
            lab.node(host).signal(Signal::USR2);
            lab.node(host).reap();
            lab.node(host).start();
            lab.until_in_contact(host, 3);
        }
        lab.until_owned_by(1);
        lab.until("lb2 reports no problems", |lab| lab.nodes[1].run(&["status"]).status.success());

        // A new node gets the cluster settings when it joins. They are not in its configuration.
        lab.node(3).must(&["leave"]);
        lab.node(3).reap();
        lab.node(3).delete_config();
        let (first, others) = lab.nodes.split_at_mut(1);
        others[1].join(&first[0], 70, "member");
        assert!(!others[1].config().contains("10.0.0.100"));
        others[1].start();
        lab.until("lb3 has the settings of the cluster", |lab| {
            known(lab, 3) == (vec!["10.0.0.100".into()], 2)
        });

        // lb2 cannot apply settings that contradict its own configuration, and keeps the old ones. Its virtual router must stay
        // a backup, because `vip add` refuses an address that answers.
        let odd = format!(
            "{}\n[[vrrp]]\nvrid = 7\nadvert_interval = '40s'\naddresses = ['10.0.0.102/24', '10.0.0.103/24']\n",
            lab.nodes[1].config()
        );
        lab.nodes[1].set_config(&odd);
        ends(&lab, 2, "reload", 0, "configuration reloaded");
        let mut add = lab.nodes[0].command(&["vip", "add", "10.0.0.102/24"]).spawn().unwrap();
        lab.until("lb2 rejects the new settings", |lab| {
            lab.nodes[1].must(&["events"]).contains("does not fit this node")
        });
        lab.until("lb1 uses the new settings", |lab| known(lab, 1).1 == 3);
        ends(&lab, 1, "members", 0, "2 differs");
        assert!(add.try_wait().unwrap().is_none(), "the command must wait for lb2");
        lab.nodes[1].set_config(odd.split("[[vrrp]]").next().unwrap());
        ends(&lab, 2, "reload", 0, "configuration reloaded");
        assert!(add.wait().unwrap().success());
        assert_eq!(known(&lab, 2).1, 3);
    });
}

#[test]
fn check_sees_new_settings_on_a_node_with_a_slow_disk() {
    in_parallel(|| {
        let lab = Lab::form_with(THREE, VIP, |node| {
            if node.host == 3 {
                node.slow_down_disk(300);
            }
        });
        ends(&lab, 1, "vip add 10.0.0.101/24", 0, "");
        ends(&lab, 3, "check", 0, "2 VIPs");
        ends(&lab, 1, "settings undo", 0, "");
        ends(&lab, 3, "check", 0, "1 VIPs");
    });
}
