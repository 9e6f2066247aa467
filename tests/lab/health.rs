//! Which states of nginx, its log disk and other checks count as a failure, and what all nodes report about it.

use crate::lab::Lab;
use crate::nginx::Options;
use crate::node::Node;
use crate::orders::ends;
use crate::{in_parallel, timed, timing};
use rustix::process::Signal;
use serde_json::Value;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

const THREE: &[&str] = &["member", "member", "member"];
const VIP: &str = "10.0.0.100/24";
const SECOND: Duration = Duration::from_secs(1);
/// Free space that the nginx check requires on the lab's small disk.
pub const SMALL_DISK_LIMITS: &str = "min_free = '64KiB'\nmin_free_inodes = 2\n";

fn member(lab: &Lab, asked: usize, of: usize) -> Value {
    lab.nodes[asked - 1].ask("members").unwrap_or_default()["members"][of - 1].clone()
}

fn text(lab: &Lab, host: usize, words: &[&str]) -> String {
    String::from_utf8(lab.nodes[host - 1].run(words).stdout).unwrap()
}

/// Waits until all nodes report this health and reason for the node `of`.
pub fn until_all_report(lab: &Lab, of: usize, health: &str, reason: &str) {
    lab.until(&format!("lb{of} is {health}: {reason}"), |lab| {
        (1..=lab.nodes.len()).all(|host| {
            let member = member(lab, host, of);
            member["health"] == health && member["reason"].as_str().is_some_and(|said| said.contains(reason))
        })
    });
}

fn with_disk(node: &mut Node) {
    node.nginx.set(Options { disk: true, ..Options::default() });
    node.extra_config = SMALL_DISK_LIMITS.to_owned();
}

/// For example, a broken configuration was deployed to all hosts.
#[test]
fn vip_has_an_owner_even_if_every_nginx_dies() {
    timed(|| {
        let mut lab = Lab::form(THREE, VIP);
        let seen = lab.observe("every nginx killed", SECOND * 3, |lab| {
            (1..=3).for_each(|host| lab.node(host).kill_nginx());
        });
        assert_eq!(seen.never_two().holding.holders.len(), 1, "{seen:?}");
        assert!(timing::is_timely(seen.holding.unowned, SECOND * 3), "{seen:?}");
        lab.node(3).start_nginx();
        lab.until_owned_by(3);
    });
}

#[test]
fn restarting_a_dead_nginx_keeps_the_vip_once() {
    in_parallel(|| {
        let mut lab = Lab::form_with(THREE, VIP, |node| {
            let script = node.nginx.root().join("start");
            fs::write(&script, format!("#!/bin/sh\nexec {}\n", node.nginx.start_line())).unwrap();
            fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
            node.extra_config = format!("restart = ['{}']\nrestart_timeout = '10s'\n", script.display());
        });
        let kill = |lab: &mut Lab| lab.node(1).kill_nginx();
        let seen = lab.observe("nginx killed, restarted", SECOND * 2, kill);
        assert_eq!(seen.never_two().ends_with(1).holding.order, [1]);
        lab.node(1).nginx.adopt();
        lab.observe_move("nginx killed again", 2, kill).never_two();
        until_all_report(&lab, 1, "failed", "has exited");
    });
}

#[test]
fn full_log_disk_moves_the_vip_until_it_has_free_space() {
    in_parallel(|| {
        let mut lab = Lab::form_with(THREE, VIP, with_disk);
        let fill = |lab: &mut Lab| lab.node(1).nginx.disk().fill();
        lab.observe_move("log disk full", 2, fill).never_two();
        until_all_report(&lab, 1, "failed", "is full");
        let explained = text(&lab, 2, &["explain", "10.0.0.100"]);
        assert!(explained.contains("nginx          out    failed"), "{explained}");
        lab.node(1).nginx.disk().free();
        lab.until_owned_by(1);
    });
}

#[test]
fn read_only_or_unmounted_log_disk_moves_the_vip() {
    in_parallel(|| {
        let mut lab = Lab::form_with(THREE, VIP, with_disk);
        let away = |lab: &mut Lab| lab.node(1).nginx.disk().unmount_lazily();
        lab.observe_move("log disk gone", 2, away).never_two();
        until_all_report(&lab, 1, "failed", "is no longer mounted");
        lab.node(1).nginx.disk().mount();
        lab.until_owned_by(1);
        let fail = |lab: &mut Lab| lab.node(1).nginx.disk().fail();
        lab.observe_move("log disk read-only", 2, fail).never_two();
        until_all_report(&lab, 1, "failed", "is read-only");
    });
}

/// As after the removal of its device.
#[test]
fn ext4_that_has_shut_down_fails_the_check_before_the_next_test_file() {
    in_parallel(|| {
        let started = std::time::Instant::now();
        let lab = Lab::form_with(&["member"], VIP, with_disk);
        until_all_report(&lab, 1, "ok", "");

        lab.nodes[0].nginx.disk().shut_down();
        if !fs::read_to_string("/proc/thread-self/mounts").unwrap().contains(",shutdown") {
            return println!("NOT RUN: this kernel does not show that an ext4 has shut down");
        }
        until_all_report(&lab, 1, "failed", "(os error 5)");
        assert!(started.elapsed() < SECOND * 30, "the check has waited for its next test file");
    });
}

/// A broken disk can behave like this: each process that uses it waits in the kernel and cannot be killed.
#[test]
fn hung_log_disk_stops_nginx_but_not_the_daemon() {
    in_parallel(|| {
        let mut lab = Lab::form_with(THREE, VIP, with_disk);
        let mut frozen = None;
        let hang = |lab: &mut Lab| frozen = Some(lab.node(1).nginx.disk().freeze());
        let seen = lab.observe_move("log disk hangs", 2, hang);
        seen.never_two();
        assert_eq!(seen.holding.holders, [2], "{seen:?}");
        until_all_report(&lab, 1, "failed", "nginx");
        assert_eq!(member(&lab, 2, 1)["state"], "alive", "lb1 must still send adverts");
        drop(frozen);
        lab.until_owned_by(1);
    });
}

#[test]
fn saturated_nginx_keeps_the_vip_but_hung_workers_lose_it() {
    in_parallel(|| {
        let mut lab = Lab::form_with(THREE, VIP, |node| {
            node.nginx.set(Options { connections: 32, ..Options::default() });
        });
        let saturate = |lab: &mut Lab| lab.node(1).nginx.saturate();
        let seen = lab.observe("connections used up", SECOND * 4, saturate);
        assert_eq!(seen.never_two().holding.order, [1], "{seen:?}");
        until_all_report(&lab, 1, "saturated", "of 32 worker_connections in use");
        let members = text(&lab, 2, &["members"]);
        assert!(members.contains("saturated"), "{members}");
        let status = lab.nodes[0].ask("status").unwrap();
        assert!(status["counters"]["checks_saturated"].as_u64() > Some(0), "{status}");
        let events = status["events"].to_string();
        assert!(events.contains("saturated, not failed: nginx"), "{events}");

        lab.node(1).nginx.signal_workers(Signal::STOP);
        lab.until_owned_by(2);
        until_all_report(&lab, 1, "failed", "no answer within 2s");
        lab.node(1).nginx.signal_workers(Signal::CONT);
        lab.node(1).nginx.relieve();
        lab.until_owned_by(1);
        until_all_report(&lab, 1, "ok", "");
    });
}

#[test]
fn upgrade_of_nginx_does_not_move_the_vip() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        let seen = lab.observe("nginx upgraded", SECOND * 2, |lab| lab.node(1).nginx.upgrade());
        seen.never_two().ends_with(1);
        assert_eq!((&seen.holding.order[..], seen.failed()), (&[1][..], 0), "{seen:?}");
        assert_eq!(member(&lab, 2, 1)["health"], "ok");
    });
}

/// The nginx of lb1 is healthy, but its check script never ends and ignores SIGTERM. This lowers its priority from 150
/// to 130.
#[test]
fn check_script_that_never_ends_counts_as_failed_and_delays_nothing() {
    in_parallel(|| {
        let mut lab = Lab::form_with(THREE, VIP, |node| {
            let sleeps = "['/bin/sh', '-c', 'trap \"\" TERM; while [ -e /run/hang ]; do sleep 9; done']";
            let command = if node.host == 1 { sleeps } else { "['/bin/true']" };
            node.extra_config = format!(
                "[[check]]\nkind = 'script'\ninitial = 'up'\nfall = 8\ninterval = '500ms'\nweight = -20\ncommand = {command}\n"
            );
        });
        fs::write("/run/hang", "").unwrap();
        // 130 is still more than 100, but healthy nodes come first.
        lab.until_owned_by(2);
        until_all_report(&lab, 1, "failed", "script: the previous run has not exited yet");
        let explained = text(&lab, 3, &["explain"]);
        assert!(explained.contains("script         -20    failed"), "{explained}");
        assert!(explained.contains("it ranks below all healthy nodes"), "{explained}");
        let seen = lab.observe("check script never ends", SECOND * 3, |_| ());
        assert_eq!(
            (seen.never_two().ends_with(2).holding.order.as_slice(), seen.failed()),
            (&[2][..], 0),
            "{seen:?}"
        );
    });
}

#[test]
fn check_command_runs_every_check() {
    in_parallel(|| {
        let mut lab = Lab::form_with(&["member"], VIP, |node| {
            node.extra_config = "[[check]]\nkind = 'gateway'\naddress = '10.0.0.10'\n\
                          [[check]]\nkind = 'interface'\ninterface = 'eth0'\n"
                .to_owned();
        });
        let tried = lab.nodes[0].run(&["check", "--run"]);
        let output = String::from_utf8(tried.stdout).unwrap();
        assert_eq!(tried.status.code(), Some(0), "{output}");
        for check in ["nginx process", "nginx http", "nginx logs", "gateway", "interface"] {
            assert!(output.lines().any(|line| line.starts_with(check) && line.contains(" ok ")), "{output}");
        }
        lab.node(1).kill_nginx();
        assert_eq!(lab.nodes[0].run(&["check", "--run"]).status.code(), Some(2));
    });
}

/// nginx cannot start without the VIP's address, and no node gets the VIP without a healthy nginx.
#[test]
fn nginx_that_listens_only_on_the_vip_starts_on_every_host() {
    in_parallel(|| {
        let mut lab = Lab::form_with(THREE, "10.0.0.100/24,fd00::100/64", |node| {
            node.kill_nginx();
            let file = node.nginx.root().join("nginx.conf");
            let only = "listen 10.0.0.100:80; listen [fd00::100]:80;";
            let text = fs::read_to_string(&file).unwrap().replace("listen 80; listen [::]:80;", only);
            fs::write(&file, text).unwrap();
            let command: Vec<String> =
                node.nginx.start_line().split(' ').map(|word| format!("'{word}'")).collect();
            node.finds_nginx = true;
            node.extra_config = format!(
                "pid_file = '{}'\ncommand = [{}]\n",
                node.nginx.pid_file().display(),
                command.join(", ")
            );
        });
        let allowed = |lab: &Lab, host: usize, family: &str| {
            let key = format!("net.{family}.ip_nonlocal_bind");
            let value = lab.net.command(host, "sysctl").args(["-n", &key]).output().unwrap().stdout;
            value == b"1\n"
        };
        for host in 1..=3 {
            lab.until("nginx may start", |lab| allowed(lab, host, "ipv4") && allowed(lab, host, "ipv6"));
            lab.node(host).start_nginx();
        }
        (1..=3).for_each(|host| until_all_report(&lab, host, "ok", ""));
        lab.until_owned_by(1);
        lab.observe_move("nginx of the owner killed", 2, |lab| lab.node(1).kill_nginx()).never_two();
        until_all_report(&lab, 1, "failed", "has exited");
        // On other nodes than the owner, the check must not connect to the VIP: the owner would answer.
        lab.node(3).nginx.signal_workers(Signal::STOP);
        lab.observe("workers of another node hang", SECOND * 2, |_| ()).ends_with(2);
    });
}

#[test]
fn leave_and_reset_restore_nonlocal_bind_unless_the_admin_has_set_it() {
    in_parallel(|| {
        let mut lab = Lab::hosts(1, VIP);
        let values =
            |lab: &Lab| lab.net.must(1, "sysctl -n net.ipv4.ip_nonlocal_bind net.ipv6.ip_nonlocal_bind");
        let start = |lab: &mut Lab| {
            lab.node(1).start();
            lab.until_ok([1]);
            assert_eq!(values(lab), "1\n1\n");
        };
        let both = "10.0.0.100/24,fd00::100/64";

        lab.nodes[0].init(150, both);
        lab.nodes[0].must(&["prepare-nginx"]);
        start(&mut lab);
        ends(&lab, 1, "leave", 0, "left the cluster");
        lab.node(1).reap();
        assert_eq!(values(&lab), "0\n0\n");

        lab.net.must(1, "sysctl -w net.ipv6.ip_nonlocal_bind=1");
        ends(&lab, 1, "reset", 0, "a copy is in");
        lab.nodes[0].init(150, both);
        start(&mut lab);
        lab.node(1).stop();
        assert_eq!(values(&lab), "1\n1\n");
        ends(&lab, 1, "reset", 0, "a copy is in");
        assert_eq!(values(&lab), "0\n1\n");
    });
}

#[test]
fn nonlocal_bind_follows_the_admin_until_a_reload_and_hides_no_wrong_address() {
    in_parallel(|| {
        let lab = Lab::form_with(&["member"], "10.0.0.100/24", |node| {
            node.extra_config = "\n[web]\nlisten = '10.0.0.42:9746'\n".into();
        });
        let is_set = |lab: &Lab| lab.net.must(1, "sysctl -n net.ipv4.ip_nonlocal_bind") == "1\n";
        let warning = "web.listen: 10.0.0.42 is not assigned to this host";
        assert!(is_set(&lab));
        ends(&lab, 1, "check", 0, warning);
        lab.until("the log has the warning", |lab| lab.nodes[0].log().contains(warning));

        // The daemon notices this edit in its regular round.
        lab.net.must(1, "sysctl -w net.ipv4.ip_nonlocal_bind=0");
        lab.nodes[0].edit("10.0.0.42", "10.0.0.100");
        lab.until("the edit waits", |lab| {
            lab.nodes[0].must(&["status", "-o", "json"]).contains("edit of the file waits")
        });
        assert!(!is_set(&lab));

        assert!(!lab.nodes[0].must(&["reload"]).contains("web.listen"), "the server may listen on a VIP");
        assert!(is_set(&lab));
    });
}
