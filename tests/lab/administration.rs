//! The ordinary administration of nginx: stops, new ports, and renewed certificates.

use crate::health::until_all_report;
use crate::lab::Lab;
use crate::net::CLIENT;
use crate::nginx::Place;
use crate::node::Node;
use crate::orders::{ends, said};
use crate::{in_parallel, in_virtual_time};
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::Stdio;
use std::time::{Duration, Instant};

const TWO: &[&str] = &["member"; 2];
const VIP: &str = "10.0.0.100/24";

/// A pair whose checks read nginx's configuration.
fn pair() -> Lab {
    cluster(TWO)
}

fn cluster(roles: &[&str]) -> Lab {
    let lab = Lab::form_with(roles, VIP, |node| {
        node.nginx
            .serve("http { access_log off; include *.site; server { listen 80; return 200; } }", Place::Host);
        node.finds_nginx = true;
    });
    lab.until_ok(1..=roles.len());
    lab
}

fn reload_with(node: &Node, servers: &str) {
    fs::write(node.nginx.root().join("more.site"), servers).unwrap();
    node.nginx.reload();
}

fn write_certificate(node: &Node, name: &str, end_year: i32) {
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new(vec![name.into()]).unwrap();
    params.not_after = rcgen::date_time_ymd(end_year, 1, 1);
    fs::write(node.nginx.root().join(name), params.self_signed(&key).unwrap().pem() + &key.serialize_pem())
        .unwrap();
}

#[track_caller]
fn until_reported(lab: &Lab, text: &str) {
    lab.until(text, |lab| {
        lab.nodes
            .iter()
            .all(|node| node.ask("status").unwrap_or_default()["health"].to_string().contains(text))
    });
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
        until_reported(&lab, "nginx on lb2 does not listen on 10.0.0.100:8443 as it does on lb1");

        assert!(!said(&lab.nodes[0].run(&["status"])).contains("would survive"));
        for command in ["simulate --down lb1", "priority set 200", "move 10.0.0.100 lb2"] {
            let output = lab.nodes[0].run(&Vec::from_iter(command.split(' ')));
            let warns = String::from_utf8_lossy(&output.stderr).contains("a failover would close that port");
            assert!(output.status.success() && warns, "{command}: {}", said(&output));
        }
        until_reported(&lab, "clients are refused at 10.0.0.100:8443, because nginx on lb2");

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
        until_reported(&lab, "nginx on lb2 does not listen on 10.0.0.100:443");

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
        until_reported(&lab, "nginx on lb2 does not listen on 10.0.0.100:443");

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
        until_reported(&lab, "nginx on lb2 does not listen on 10.0.0.100:443");

        reload_with(&lab.nodes[1], "server { listen 443; }");
        ends(&lab, 2, "standby lb1", 0, "");
        lab.until_owned_by(2);
    });
}

#[test]
fn socket_for_both_families_keeps_https_open() {
    in_parallel(|| {
        let lab = pair();
        reload_with(&lab.nodes[1], "server { listen [::]:443 ipv6only=off; }");
        reload_with(&lab.nodes[0], "server { listen 443; listen 8443; }");
        until_reported(&lab, "nginx on lb2 does not listen on");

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
        until_reported(&lab, "nginx on lb2 does not listen on 10.0.0.100:443");

        ends(&lab, 1, "vip set 10.0.0.100 --no-ports", 0, "");
        ends(&lab, 1, "standby", 0, "a failover would close that port");
    });
}

#[test]
fn port_is_missed_although_the_previous_owner_only_had_the_vip_for_a_moment() {
    in_virtual_time(|| {
        let lab = pair();
        let server = "server { listen 8443; return 200 old; }";
        reload_with(&lab.nodes[0], server);
        until_reported(&lab, "nginx on lb2 does not listen on 10.0.0.100:8443 as it does on lb1");
        reload_with(&lab.nodes[1], server);
        lab.until_ok(1..=2);

        lab.nodes[0].must(&["move", "10.0.0.100", "lb2"]);
        reload_with(&lab.nodes[0], "");
        lab.nodes[0].must(&["move", "10.0.0.100", "lb1"]);
        until_reported(&lab, "clients are refused at 10.0.0.100:8443, because nginx on lb1");
    });
}

#[test]
fn certificate_that_only_one_node_has_renewed_is_reported_and_moves_nothing() {
    in_parallel(|| {
        let lab = pair();
        let term = lab.vip_status(1)["term"].clone();
        // Only a handshake shows the certificate of b.test, and on the backup, only the file shows that of c.test.
        let sites = [
            ("8443", "a.test", "a.test"),
            ("8443", "b.test", "$ssl_server_name"),
            ("10.0.0.100:9443", "c.test", "c.test"),
        ];
        let servers = sites.map(|(listen, name, file)| {
            format!("server {{ listen {listen} ssl; server_name {name}; ssl_certificate {file}; ssl_certificate_key {file}; }}")
        });
        let install = |expired: [&str; 2]| {
            for (node, expired) in lab.nodes.iter().zip(expired) {
                for (_, name, _) in sites {
                    write_certificate(node, name, if name == expired { 2001 } else { 4000 });
                }
                reload_with(node, &servers.concat());
            }
        };

        install(["b.test", "c.test"]);
        until_reported(&lab, "certificate for b.test:8443 on lb1 expired at 2001-01-01");
        until_reported(&lab, "certificate for c.test at 10.0.0.100:9443 on lb2 expired at 2001-01-01");

        install(["", ""]);
        lab.until_ok(1..=2);
        assert_eq!(lab.vip_status(1)["term"], term);
    });
}

/// Gives the hosts a certificate for a.test that ends in these years.
fn serve_https_until(lab: &Lab, years: [i32; 2]) {
    for (node, year) in lab.nodes.iter().zip(years) {
        write_certificate(node, "a.test", year);
        reload_with(
            node,
            "server { listen 443 ssl; server_name a.test; ssl_certificate a.test; ssl_certificate_key a.test; }",
        );
    }
}

#[test]
fn expired_certificate_stays_reported_while_the_other_nginx_restarts() {
    const EXPIRED: &str = "certificate for a.test:443 on lb2 expired";
    in_parallel(|| {
        let mut lab = pair();
        ends(&lab, 2, "priority set 100", 0, "");
        ends(&lab, 1, "priority set 100", 0, "");
        serve_https_until(&lab, [4000, 2001]);
        until_reported(&lab, EXPIRED);

        lab.node(1).kill_nginx();
        let stopped_at = Instant::now();
        lab.until("lb1 has reported its nginx again", |lab| {
            let status = said(&lab.nodes[1].run(&["status"]));
            assert!(status.contains(EXPIRED) && !status.contains("haclusterd move"), "{status}");
            stopped_at.elapsed() > Duration::from_secs(6)
        });

        lab.node(1).start_nginx();
        until_reported(&lab, "run `haclusterd move 10.0.0.100 lb1`");
        ends(&lab, 2, "move 10.0.0.100 lb1", 0, "");
    });
}

#[test]
fn certificate_that_has_expired_on_all_hosts_is_a_note() {
    in_parallel(|| {
        let lab = pair();
        for (year, is_named) in [(2001, true), (4000, false)] {
            serve_https_until(&lab, [year; 2]);
            lab.until("the note follows, and the verdict stays", |lab| {
                let status = lab.nodes[0].run(&["status"]);
                status.status.success()
                    && said(&status).contains("certificate for a.test:443 has expired") == is_named
            });
        }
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
        for text in ["1 of 1 VIPs owned", "no check counts for 10.0.0.100", "settings watch-nginx"] {
            ends(&lab, 1, "status", 0, text);
        }

        ends(&lab, 1, "settings watch-nginx", 0, "is in force");
        ends(&lab, 1, "settings watch-nginx", 0, "already");
        until_all_report(&lab, 1, "ok", "");
        assert!(!lab.nodes[0].must(&["status"]).contains("no check counts"));
    });
}

#[test]
fn site_that_only_the_owner_has_is_a_note_until_the_backup_has_it() {
    in_parallel(|| {
        let lab = pair();
        let publish = |host: usize, sites: &[(&str, &str)]| {
            let node = &lab.nodes[host - 1];
            let mut servers = String::new();
            for (listen, name) in sites {
                write_certificate(node, name, 4000);
                servers += &format!(
                    "server {{ listen {listen} ssl; server_name {name}; ssl_certificate {name}; ssl_certificate_key {name}; }}"
                );
            }
            reload_with(node, &servers);
        };
        let (www, shop) = (("8443", "www.test"), ("8443", "shop.test"));
        let note = "nginx has no certificate for shop.test:8443, which lb1 serves";

        // Clients of the VIP use neither the backup's own site, nor one at the owner's own address.
        publish(2, &[www, ("8443", "lb2.test")]);
        publish(1, &[www, shop, ("10.0.0.11:9443", "admin.test")]);
        for node in &lab.nodes {
            lab.until("status is OK, and has only this note", |_| {
                let status = node.run(&["status"]);
                let text = said(&status);
                status.status.success() && text.contains(note) && text.matches("no certificate").count() == 1
            });
        }
        let with_note = lab.nodes[0].run(&["doctor"]);
        assert!(said(&with_note).contains("shop.test:8443"), "{}", said(&with_note));
        ends(&lab, 1, "simulate --down lb1", 0, "");

        publish(2, &[www, shop]);
        for node in &lab.nodes {
            lab.until("the note has ended", |_| !said(&node.run(&["status"])).contains("no certificate"));
        }
    });
}
