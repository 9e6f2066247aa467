//! One configuration for the cluster: edits of files, shared checks and hooks, and what is in force.

mod random;
mod tried;

use crate::in_parallel;
use crate::lab::{JOINS_LATER, Lab};
use crate::orders::ends;
use rustix::process::Signal;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

const THREE: &[&str] = &["member", "member", "member"];
const VIP: &str = "10.0.0.100/24";
/// Each node's file has this line.
const ADDRESSES: &str = "addresses = [\"10.0.0.100/24\"]\n";
const SECOND: Duration = Duration::from_secs(1);

fn add_key(lab: &Lab, host: usize, line: &str) {
    lab.nodes[host - 1].edit(ADDRESSES, &format!("{ADDRESSES}{line}\n"));
}

fn append(lab: &Lab, host: usize, text: &str) {
    let node = &lab.nodes[host - 1];
    node.set_config(&format!("{}\n{text}\n", node.config()));
}

fn settings(lab: &Lab) -> String {
    lab.nodes[0].must(&["settings", "show"])
}

/// Adds tables to the cluster settings, and expects this exit code and text.
fn share(lab: &Lab, tables: &str, code: i32, text: &str) {
    let file = lab.nodes[0].log_file().with_file_name("settings.toml");
    fs::write(&file, format!("{}\n{tables}\n", settings(lab))).unwrap();
    ends(lab, 1, &format!("settings apply {}", file.display()), code, text);
}

fn until_status_has(lab: &Lab, host: usize, text: &str) {
    lab.until(&format!("the status of lb{host} has {text:?}"), |lab| {
        String::from_utf8_lossy(&lab.nodes[host - 1].run(&["status"]).stdout).contains(text)
    });
}

#[test]
fn edit_of_one_file_after_the_other_takes_effect_and_undoes_nothing() {
    in_parallel(|| {
        let lab = Lab::form(THREE, VIP);
        ends(&lab, 1, "vip add 10.0.0.101/24 --name api", 0, "in force");
        add_key(&lab, 2, "preempt = false");
        ends(&lab, 2, "check", 0, "a reload changes this for all nodes: vip 10.0.0.100: preempt = false");
        ends(&lab, 2, "reload", 0, "version 3 of the cluster settings");
        for host in [1, 3] {
            add_key(&lab, host, "preempt = false");
            ends(&lab, host, "reload", 0, "configuration reloaded");
        }
        assert!(settings(&lab).starts_with("version = 3\n") && settings(&lab).contains("api"));
        ends(&lab, 1, "standby --wait", 0, "standby");
        ends(&lab, 1, "unstandby", 0, "");
        lab.until_ok(1..=3);
        std::thread::sleep(SECOND * 2);
        assert_eq!(lab.vip_status(1)["owner"], "lb2");
    });
}

#[test]
fn conflict_is_refused_with_both_values_and_changes_nothing() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        add_key(&lab, 1, "preempt_delay = \"9s\"");
        ends(&lab, 1, "reload", 0, "preempt_delay = \"9s\"");
        add_key(&lab, 2, "preempt_delay = \"5s\"");
        lab.nodes[1].edit("priority = 100", "priority = 77");
        let both = "preempt_delay is \"5s\" in this file, but the cluster settings were changed to \"9s\"";
        ends(&lab, 2, "check", 1, both);
        ends(&lab, 2, "reload", 1, both);
        assert!(lab.nodes[1].must(&["config", "show"]).contains("priority = 100"));

        // A start cannot be refused, so all nodes warn until the file is corrected.
        lab.node(2).restart();
        until_status_has(&lab, 3, "lb2: an edit of the file is not in force");
        lab.nodes[1].edit("\"5s\"", "\"9s\"");
        ends(&lab, 2, "reload", 0, "reloaded");
        lab.until_ok(1..=3);
    });
}

#[test]
fn edit_counts_after_a_signal_and_after_a_restart() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        add_key(&lab, 3, "preempt = false");
        lab.node(3).signal(Signal::HUP);
        lab.until("the settings have the key", |lab| settings(lab).contains("preempt = false"));

        lab.nodes[0].edit("lease = \"4s\"", "lease = \"5s\"");
        ends(&lab, 1, "check", 0, "cluster.lease can only change when the daemon restarts");
        // This overtakes the edit, but the reload asks for it again.
        ends(&lab, 1, "vip set 10.0.0.100 --prefer lb1", 0, "in force");
        ends(&lab, 1, "reload", 1, "cluster.lease can only change when the daemon restarts");
        for host in 1..=3 {
            lab.node(host).restart();
            lab.until_in_contact(host, 3);
            lab.until("all have the timers", |lab| {
                lab.nodes[2].run(&["settings", "show"]).stdout.windows(4).any(|text| text == b"\"5s\"")
            });
        }
        lab.until_ok(1..=3);
        for node in &lab.nodes {
            assert!(
                node.must(&["config", "show"])
                    .lines()
                    .any(|line| line.starts_with("lease = \"5s\" ") && line.ends_with("# cluster settings"))
            );
        }
    });
}

#[test]
fn file_as_it_is_found_after_an_upgrade_proposes_nothing() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member"], VIP);
        for left_by_earlier_release in ["applied.json", "generation"] {
            lab.node(1).stop();
            let path = lab.nodes[0].state().join(left_by_earlier_release);
            if left_by_earlier_release == "generation" {
                fs::write(&path, fs::read_to_string(&path).unwrap().replace('+', "")).unwrap();
                lab.nodes[0].edit("\"5s\"", "\"6s\"");
            } else {
                fs::remove_file(&path).unwrap();
                add_key(&lab, 1, "preempt_delay = \"5s\"");
            }
            lab.node(1).start();
            lab.until_ok([1]);
            ends(&lab, 1, "reload", 0, "in this file, but \"0s\" in the cluster settings");
            assert!(settings(&lab).starts_with("version = 1\n"));
        }
    });
}

#[test]
fn own_checks_reload_without_a_majority_and_status_shows_the_difference() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        append(&lab, 1, "[[hook]]\nname = 'alert'\ncommand = ['/bin/true']");
        ends(&lab, 1, "reload", 0, "reloaded");
        until_status_has(&lab, 3, "note: hook alert: missing on lb2, lb3, but present on lb1");
        lab.until_ok(1..=3);

        lab.node(2).kill();
        lab.node(3).kill();
        append(&lab, 1, "[[check]]\nname = 'app'\nkind = 'tcp'\naddress = '127.0.0.1:80'");
        ends(&lab, 1, "reload", 0, "reloaded");
        add_key(&lab, 1, "preempt = false");
        ends(&lab, 1, "reload", 1, "2 of 3 voters must agree");
        let shown = lab.nodes[0].must(&["config", "show"]);
        assert!(shown.contains("name = \"app\"") && shown.contains("preempt = true"), "{shown}");
    });
}

#[test]
fn managed_from_covers_reloads() {
    in_parallel(|| {
        let lab = Lab::form(THREE, VIP);
        lab.nodes[0].edit("[cluster]\n", "[cluster]\nmanaged_from = ['lb1']\n");
        ends(&lab, 1, "reload", 0, "managed_from");
        add_key(&lab, 2, "preempt = false");
        ends(&lab, 2, "reload", 1, "first make the change on lb1");
        add_key(&lab, 1, "preempt = false");
        ends(&lab, 1, "reload", 0, "preempt = false");
        ends(&lab, 2, "reload", 0, "reloaded");
    });
}

#[test]
fn new_node_gets_checks_and_hooks_and_says_what_it_lacks() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member", "member", JOINS_LATER], VIP);
        let install = |lab: &Lab, host: usize| {
            let path = lab.nodes[host - 1].log_file().with_file_name("programs").join("tell");
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, "#!/bin/sh\ntouch \"$0.ran\"\n").unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
            path.with_extension("ran")
        };
        share(
            &lab,
            "[[hook]]\nname = 'a'\ncommand = ['/bin/sh', '-c', 'id']",
            1,
            "cannot name a path or arguments",
        );
        share(
            &lab,
            "[[vip]]\naddresses = ['10.0.0.9']\nnotify_master = ['/bin/sh']",
            1,
            "belongs to one host",
        );
        install(&lab, 1);
        let tables = "[[check]]\nname = 'app'\nkind = 'tcp'\naddress = '{node}:80'\n[[hook]]\nname = 'a'\ncommand = 'tell'";
        share(&lab, tables, 0, "lb2: hook a does not run");
        install(&lab, 2);

        let token = lab.nodes[0].must(&["token", "create", "--quiet"]);
        let mut join = lab.nodes[2].command(&["join", "10.0.0.11", "--name", "lb3"]);
        assert!(join.env("HACLUSTERD_TOKEN", token).output().unwrap().status.success());
        lab.node(3).start();
        until_status_has(&lab, 1, "lb3: hook a does not run");
        let ran = install(&lab, 3);
        lab.until("lb3 votes", |lab| {
            lab.nodes[2].ask("status").unwrap_or_default()["cluster"]["mode"] == "quorum"
        });
        lab.until_ok(1..=3);
        ends(&lab, 1, "move 10.0.0.100 lb3", 0, "");
        lab.until("the hook has run", |_| ran.exists());
        let checks = &lab.nodes[0].ask("members").unwrap()["members"][2]["checks"];
        assert_eq!((&checks[0]["name"], &checks[1]["name"]), (&"nginx".into(), &"app".into()));
        lab.node(3).kill_nginx();
        lab.until_owned_by(1);
    });
}

#[test]
fn settings_edit_checks_the_text_and_keeps_a_wrong_one() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member"], VIP);
        lab.node(1).variables = vec![("EDITOR", "true")];
        ends(&lab, 1, "settings edit", 0, "nothing was changed");
        lab.node(1).variables = vec![("EDITOR", "sed -i 's/^announce_refresh = .*/finish = \"5S\"/'")];
        ends(&lab, 1, "settings edit", 0, "+finish = \"5S\"");
        assert!(settings(&lab).contains("finish = \"5S\""));
        lab.node(1).variables = vec![("EDITOR", "sed -i s/^finish/finnish/")];
        let error = String::from_utf8(lab.nodes[0].run(&["settings", "edit"]).stderr).unwrap();
        assert!(error.contains("did you mean finish?"), "{error}");
        let kept = error.trim().rsplit(' ').next().unwrap();
        assert!(fs::read_to_string(kept).unwrap().contains("finnish"));
        fs::remove_file(kept).unwrap();
    });
}

#[test]
fn cluster_with_only_files_stays_one_until_a_command_changes_it() {
    in_parallel(|| {
        let lab = Lab::form_with_only_files(THREE, VIP);
        add_key(&lab, 2, "preempt = false");
        ends(&lab, 2, "reload", 0, "reloaded");
        until_status_has(&lab, 1, "lb2 has other VIPs or timers");
        ends(&lab, 1, "vip add 10.0.0.101/24", 0, "version 1");
        lab.until_ok(1..=3);
        add_key(&lab, 3, "preempt = false");
        ends(&lab, 3, "reload", 0, "version 2");
    });
}
