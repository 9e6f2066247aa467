//! The ordinary administration of nginx: stops and new ports.

use crate::health::until_all_report;
use crate::lab::Lab;
use crate::net::CLIENT;
use crate::nginx::Place;
use crate::nginx_sites::until_states;
use crate::node::Node;
use crate::orders::{ends, said};
use crate::{in_parallel, in_virtual_time};
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::Stdio;
use std::time::Duration;

const TWO: &[&str] = &["member"; 2];
const VIP: &str = "10.0.0.100/24";

/// A pair whose checks read nginx's configuration.
pub fn pair() -> Lab {
    cluster(TWO)
}

pub fn cluster(roles: &[&str]) -> Lab {
    let lab = Lab::form_with(roles, VIP, |node| {
        node.nginx
            .serve("http { access_log off; include *.site; server { listen 80; return 200; } }", Place::Host);
        node.finds_nginx = true;
    });
    lab.until_ok(1..=roles.len());
    lab
}

pub fn reload_with(node: &Node, servers: &str) {
    fs::write(node.nginx.root().join("more.site"), servers).unwrap();
    node.nginx.reload();
}

#[track_caller]
pub fn until_reported(lab: &Lab, text: &str) {
    lab.until(text, |lab| {
        lab.nodes
            .iter()
            .all(|node| node.ask("status").unwrap_or_default()["health"].to_string().contains(text))
    });
}

/// Waits until `status` has this text on all nodes, if only as a note.
#[track_caller]
pub fn until_said(lab: &Lab, text: &str) {
    lab.until(text, |lab| lab.nodes.iter().all(|node| said(&node.run(&["status"])).contains(text)));
}

#[test]
fn graceful_stop_moves_the_vip_at_once_and_lets_a_request_finish() {
    in_virtual_time(|| {
        let mut lab = Lab::form(TWO, VIP);
        let mut slow =
            lab.net.inside(CLIENT, || TcpStream::connect("10.0.0.100:80")).join().unwrap().unwrap();
        slow.write_all(b"GET / HTTP/1.0\r\n").unwrap();

        let seen = lab.observe_move("nginx stops", 2, |lab| lab.node(1).nginx.quit_slowly());
        assert!(seen.gap() < Duration::from_millis(200), "{seen:?}");
        until_all_report(&lab, 1, "failed", "has closed its ports");

        std::thread::sleep(Duration::from_secs(8));
        let mut answer = String::new();
        slow.write_all(b"\r\n").and_then(|()| slow.read_to_string(&mut answer)).unwrap();
        assert!(answer.contains("lb1"), "{answer}");

        // The old master still runs.
        lab.node(1).start_nginx();
        lab.until_owned_by(1);
    });
}

#[test]
fn binary_upgrade_moves_nothing_although_the_old_master_closes_its_ports() {
    in_virtual_time(|| {
        let mut lab = Lab::form(TWO, VIP);
        let mut slow =
            lab.net.inside(CLIENT, || TcpStream::connect("10.0.0.100:80")).join().unwrap().unwrap();
        slow.write_all(b"GET / HTTP/1.0\r\n").unwrap();

        let seen = lab.observe("nginx is upgraded", Duration::from_secs(1), |lab| {
            std::thread::spawn(move || {
                std::thread::sleep(Duration::from_secs(2));
                drop(slow);
            });
            lab.nodes[0].nginx.upgrade();
        });
        assert_eq!(seen.holding.order, [1], "{seen:?}");
    });
}

#[test]
fn port_on_the_vip_can_be_added_later_and_is_missed_until_the_backup_has_it() {
    in_parallel(|| {
        let lab = pair();
        let server = "server { listen 10.0.0.100:8443; return 200 new; }";
        reload_with(&lab.nodes[0], server);
        until_said(&lab, "lb2 lacks *:8443");
        assert!(!said(&lab.nodes[0].run(&["status"])).contains("would survive"));
        ends(&lab, 1, "simulate --down lb1", 0, "lb2 lacks sites");
        ends(&lab, 1, "move 10.0.0.100 lb2 --force", 0, "");
        until_reported(&lab, "lb2 owns 10.0.0.100, but does not serve *:8443");

        reload_with(&lab.nodes[1], server);
        lab.until_ok(1..=2);
        assert_eq!(lab.net.must(CLIENT, "curl -s --noproxy * http://10.0.0.100:8443/"), "new");
    });
}

#[test]
fn commands_do_not_close_https_unless_they_are_forced() {
    in_parallel(|| {
        let lab = cluster(&["member"; 3]);
        for host in [0, 2] {
            reload_with(&lab.nodes[host], "server { listen 443; }");
        }
        until_said(&lab, "lb2 does not listen on port 443");

        ends(&lab, 3, "move 10.0.0.100 lb2", 1, "port 443");
        ends(&lab, 3, "standby lb1", 0, "");
        lab.until_owned_by(3);

        ends(&lab, 3, "standby", 1, "port 443");
        ends(&lab, 3, "standby --force", 0, "");
        lab.until_owned_by(2);
    });
}

#[test]
fn another_program_may_serve_https_on_the_target() {
    in_parallel(|| {
        let lab = pair();
        reload_with(&lab.nodes[0], "server { listen 443; }");
        reload_with(&lab.nodes[1], "server { listen 127.0.0.1:443; }");
        until_said(&lab, "lb2 does not listen on port 443");

        let _other =
            lab.net.inside(2, || std::net::TcpListener::bind("10.0.0.100:443")).join().unwrap().unwrap();
        ends(&lab, 1, "standby", 0, "");
        lab.until_owned_by(2);
    });
}

#[test]
fn standby_from_another_node_waits_for_a_port_that_is_just_being_opened() {
    in_parallel(|| {
        let lab = pair();
        reload_with(&lab.nodes[0], "server { listen 443; }");
        until_said(&lab, "lb2 does not listen on port 443");

        reload_with(&lab.nodes[1], "server { listen 443; }");
        ends(&lab, 2, "standby lb1", 0, "");
        lab.until_owned_by(2);
    });
}

#[test]
fn socket_for_both_families_keeps_https_open() {
    in_parallel(|| {
        let lab = pair();
        reload_with(&lab.nodes[1], "server { listen [::]:443 ipv6only=off; server_name a.test; }");
        reload_with(&lab.nodes[0], "server { listen 443; server_name a.test; }");
        until_states(&lab, "a.test:443", &["ok", "ok"]);

        ends(&lab, 1, "standby", 0, "");
        lab.until_owned_by(2);
    });
}

#[test]
fn hook_of_the_next_owner_may_open_https_if_the_vip_has_no_ports() {
    in_parallel(|| {
        let lab = pair();
        lab.nodes[1]
            .set_config(&(lab.nodes[1].config() + "\n[[hook]]\nname = 'open'\ncommand = ['/bin/true']\n"));
        lab.nodes[1].must(&["reload"]);
        reload_with(&lab.nodes[0], "server { listen 443; }");
        until_said(&lab, "lb2 does not listen on port 443");

        ends(&lab, 1, "vip set 10.0.0.100 --no-ports", 0, "");
        ends(&lab, 1, "standby", 0, "");
    });
}

#[test]
fn standby_says_once_how_its_wait_ends() {
    in_parallel(|| {
        let lab = pair();
        let connection =
            lab.net.inside(CLIENT, || TcpStream::connect("10.0.0.100:80")).join().unwrap().unwrap();

        let mut command = lab.nodes[0].command(&["standby", "--wait"]);
        let mut standby = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut errors = BufReader::new(standby.stderr.take().unwrap()).lines();
        let note = errors.by_ref().map(Result::unwrap).find(|line| line.contains("`finish`")).unwrap();
        assert!(note.contains("`finish` are reset") && note.contains("a reload of nginx on lb1"), "{note}");

        drop(connection);
        assert!(errors.all(|line| !line.unwrap().contains("`finish`")));
        assert!(standby.wait().unwrap().success());
    });
}

#[test]
fn timeout_of_standby_ends_only_the_wait() {
    in_parallel(|| {
        let lab = pair();
        let _connection =
            lab.net.inside(CLIENT, || TcpStream::connect("10.0.0.100:80")).join().unwrap().unwrap();

        ends(&lab, 1, "standby --wait --timeout 1s", 0, "stopped waiting after 1s");
        lab.until_owned_by(2);
        assert_eq!(lab.vip_status(1)["finishing"][0]["connections"], 1);
    });
}

#[test]
fn nginx_without_a_check_is_named_with_the_command_that_adds_one() {
    in_parallel(|| {
        let mut lab = Lab::hosts(1, VIP);
        let init = format!("init --name lb1 --listen 10.0.0.11 --interface eth0 --vip {VIP} --no-checks");
        ends(&lab, 1, &init, 0, "created cluster");
        lab.node(1).variables.push(crate::timing::FORCE_LONG_TIMERS);
        lab.node(1).start();
        lab.until_ok([1]);
        for text in ["1 of 1 VIPs owned", "no check applies to 10.0.0.100", "settings watch-nginx"] {
            ends(&lab, 1, "status", 0, text);
        }

        ends(&lab, 1, "settings watch-nginx", 0, "is in force");
        ends(&lab, 1, "settings watch-nginx", 0, "already");
        until_all_report(&lab, 1, "ok", "");
        assert!(!lab.nodes[0].must(&["status"]).contains("no check applies"));
    });
}
