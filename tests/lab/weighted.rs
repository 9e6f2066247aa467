//! A script with a weight is the only check, as in most keepalived.conf files. The verdict must match what a client finds.

use crate::lab::Lab;
use crate::node::{Node, own_program};
use crate::orders::ends;
use crate::{in_parallel, in_virtual_time};
use std::fs;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

const VIP: &str = "10.0.0.100/24";
/// Passes while the host's web server answers.
const ASKS_PORT: &str = "['/usr/bin/curl', '-sfo', '/dev/null', 'http://127.0.0.1/']";
/// All hosts see each other's processes, so this one only looks at those with the host's network.
const ASKS_PROCESS: &str = "['/bin/sh', '-c', 'pgrep --ns=$$ --nslist=net --runstates=R,S,D nginx']";

fn check_only(node: &mut Node, command: &str) {
    node.watches_nginx = false;
    node.extra_config = format!(
        "[[check]]\nname = 'web'\nkind = 'script'\nuser = 'root'\ntimeout = '9s'\nweight = 2\ncommand = {command}\n"
    );
}

fn form(prepare: impl Fn(&mut Node)) -> Lab {
    let lab = Lab::form_with(&["member"; 2], VIP, prepare);
    lab.until_ok(1..=2);
    lab
}

#[track_caller]
fn until_exit_code(lab: &Lab, words: &[&str], code: i32) {
    lab.until(&format!("{words:?} exits with {code} on all hosts"), |lab| {
        lab.nodes.iter().all(|node| node.run(words).status.code() == Some(code))
    });
}

fn assert_backup_is_dead(lab: &Lab) {
    lab.until("lb1 knows that the script fails on lb2", |lab| {
        lab.nodes[0].must(&["members", "-o", "wide"]).contains("web: exit")
    });
    until_exit_code(lab, &["simulate", "--down", "lb1"], 2);
    ends(lab, 1, "standby", 1, "");
    lab.until_only_at(1);
}

fn until_backup_has_a_flaw(lab: &Lab) {
    lab.until("the script fails on lb2, which is next anyway", |lab| {
        lab.nodes[0].must(&["members", "-o", "wide"]).contains("web: exit")
            && lab.vip_status(1)["next_owner"] == "lb2"
    });
}

/// The owner has an earlier release, which has also made the site.
pub fn dead_backup_is_refused_by(release: &str) {
    let mut lab = form(|node| {
        node.program = release.into();
        check_only(node, ASKS_PROCESS);
    });
    lab.node(2).program = own_program();
    lab.node(2).restart();
    lab.until_ok(1..=2);

    lab.node(2).kill_nginx();
    assert_backup_is_dead(&lab);
}

#[test]
fn closed_ports_show_a_dead_service_also_after_a_restart_of_the_daemon() {
    in_parallel(|| {
        let mut lab = form(|node| check_only(node, ASKS_PORT));
        lab.node(2).kill_nginx();
        assert_backup_is_dead(&lab);

        lab.node(1).kill_nginx();
        until_exit_code(&lab, &["status"], 2);

        lab.node(1).start_nginx();
        until_exit_code(&lab, &["status"], 1);
        lab.node(2).restart();
        assert_backup_is_dead(&lab);
    });
}

#[test]
fn missing_server_is_also_dead_after_a_restart_of_the_daemon() {
    in_parallel(|| {
        let mut lab = form(|node| check_only(node, ASKS_PROCESS));
        lab.node(2).stop();
        lab.node(2).kill_nginx();
        lab.node(2).start();
        assert_backup_is_dead(&lab);

        lab.node(1).kill_nginx();
        until_exit_code(&lab, &["status"], 2);
    });
}

#[test]
fn dead_exporter_is_only_a_flaw() {
    in_parallel(|| {
        let lab = form(|node| check_only(node, "['/usr/bin/test', '!', '-e', '/run/exporter-is-dead']"));

        fs::write("/run/exporter-is-dead", "").unwrap();
        lab.until("both scripts fail", |lab| {
            lab.nodes[0].must(&["members", "-o", "wide"]).matches("web: exit").count() == 2
        });
        until_exit_code(&lab, &["status"], 1);
        until_exit_code(&lab, &["simulate", "--down", "lb1"], 0);
    });
}

#[test]
fn script_that_misses_a_running_server_is_only_a_flaw() {
    // Both hosts must have the script's first result within 3 s.
    in_virtual_time(|| {
        let lab = Lab::form_with(&["member"; 2], VIP, |node| {
            check_only(node, "['/usr/bin/pgrep', '--uid=4711', 'nginx']")
        });
        until_backup_has_a_flaw(&lab);
        until_exit_code(&lab, &["status"], 1);
    });
}

#[test]
fn standby_waits_for_a_service_that_only_starts_on_the_new_owner() {
    in_parallel(|| {
        let mut lab = form(|node| {
            check_only(node, ASKS_PROCESS);
            node.extra_config += "[[hook]]\nname = 'start'\ncommand = ['/bin/true']\n";
        });
        lab.node(2).kill_nginx();
        until_backup_has_a_flaw(&lab);

        let mut command = lab.nodes[0].command(&["standby", "--force", "--wait"]);
        let mut standby = command.stdout(Stdio::piped()).spawn().unwrap();
        // It prints this line after the handover.
        BufReader::new(standby.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        until_exit_code(&lab, &["simulate", "--down", "lb1"], 2);
        lab.node(2).start_nginx();
        assert_eq!(standby.wait().unwrap().code(), Some(0));
    });
}

#[test]
fn backup_with_a_hook_gets_the_vip_and_keeps_it_until_its_service_starts() {
    in_parallel(|| {
        let mut lab = form(|node| {
            check_only(node, ASKS_PROCESS);
            node.extra_config += "[[hook]]\nname = 'start'\ncommand = ['/bin/true']\n";
        });
        lab.node(2).kill_nginx();
        until_backup_has_a_flaw(&lab);

        lab.node(1).kill_nginx();
        lab.until("lb2 owns the VIP", |lab| lab.vip_status(2)["owned_here"] == true);
        until_exit_code(&lab, &["status"], 2);
        ends(&lab, 1, "standby --wait", 2, "DO NOT STOP lb1");
        ends(&lab, 1, "unstandby", 0, "");
        lab.until("lb1 has become a backup that could serve", |lab| lab.vip_status(2)["next_owner"] == "lb1");
        until_exit_code(&lab, &["status"], 2);

        lab.node(2).start_nginx();
        lab.until_only_at(2);
        assert!(!lab.nodes[1].log().contains("handed over"));
    });
}
