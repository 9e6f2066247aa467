//! VIPs that follow their own services: checks, preferred nodes and roles.

use crate::lab::{Lab, answering_host};
use crate::net::CLIENT;
use crate::node::Node;
use crate::orders::ends;
use crate::watch::AddressMonitor;
use crate::{client, in_parallel, timing};
use serde_json::Value;
use std::fs;
use std::io::{ErrorKind, Read};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::Duration;

const THREE: &[&str] = &["member", "member", "member"];
const WEB: &str = "10.0.0.100/24";
/// The address of the second VIP.
const SECOND_VIP: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 101));
const HAPROXY_PORT: u16 = 8081;

/// A host's real HAProxy, which answers with the host's name. It is killed when it is dropped.
struct Haproxy(Child);

impl Haproxy {
    fn start(lab: &Lab, host: usize) -> Option<Haproxy> {
        let file = lab.nodes[host - 1].state().with_file_name("haproxy.cfg");
        let config = format!(
            "global\n maxconn 100\n nbthread 1\nfrontend api\n mode http\n timeout client 1m\n bind :{HAPROXY_PORT}\n \
             http-request return status 200 content-type text/plain string lb{host}\n"
        );
        fs::write(&file, config).unwrap();
        let mut command = lab.net.command(host, "/usr/sbin/haproxy");
        Some(Haproxy(command.arg("-db").arg("-f").arg(file).stdout(Stdio::null()).spawn().unwrap()))
    }
}

impl Drop for Haproxy {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Waits until the second VIP is on this host alone, and a client gets that host's answer from the port.
fn until_served_by(lab: &Lab, host: usize, port: u16) {
    let request = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime
            .block_on(client::send_request(SocketAddr::new(SECOND_VIP, port), timing::request_timeout()))
            .answer
            .ok()
    };
    lab.until(&format!("lb{host} serves the second VIP"), |lab| {
        second_vip(lab, host)["owned_here"] == true
            && lab.net.inside(CLIENT, request).join().unwrap() == Some(format!("lb{host}"))
    });
}

fn second_vip(lab: &Lab, host: usize) -> Value {
    lab.nodes[host - 1].ask("status").unwrap_or_default()["vips"][1].clone()
}

/// Waits until the output of a command on lb1 contains the text, apart from the width of columns.
fn until_shown(lab: &Lab, words: &str, text: &str) {
    lab.until(&format!("`{words}` shows {text:?}"), |lab| {
        let output = lab.nodes[0].run(&words.split(' ').collect::<Vec<_>>()).stdout;
        String::from_utf8_lossy(&output).split_whitespace().collect::<Vec<_>>().join(" ").contains(text)
    });
}

fn add_check(node: &Node, keys: &str) {
    node.set_config(&format!("{}\n[[check]]\n{keys}\n", node.config()));
    node.must(&["reload"]);
}

#[test]
fn nginx_and_haproxy_on_the_same_hosts_have_a_vip_each() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, WEB);
        let mut haproxy = [1, 2, 3].map(|host| Haproxy::start(&lab, host));
        let add = "vip add 10.0.0.101/24 --name api --check haproxy --prefer";
        ends(&lab, 1, &format!("{add} lb2"), 1, "no member has a check haproxy: add a [[check]]");
        let seen = lab.observe_during("HAProxy gets a VIP, and fails", |lab| {
            ends(lab, 3, "vip set 10.0.0.100 --check nginx", 0, "in force");
            let check = format!("name = 'haproxy'\nkind = 'tcp'\naddress = '127.0.0.1:{HAPROXY_PORT}'");
            lab.nodes
                .iter()
                .for_each(|node| add_check(node, &format!("{check}\ninterval = '100ms'\ntimeout = '1s'")));
            ends(lab, 1, &format!("{add} lb9"), 1, "there is no member lb9");
            ends(lab, 1, &format!("{add} lb2,lb1"), 0, "in force");
            until_served_by(lab, 2, HAPROXY_PORT);
            lab.until_ok(1..=3);
            until_shown(lab, "vip list", "haproxy lb2,lb1");
            until_shown(lab, "simulate --down lb2", "10.0.0.100 lb1 lb1 api lb2 lb1");

            // If the move ended with the daemon, the preferred node would keep the VIP.
            ends(lab, 1, "move api lb3", 0, "lb3");
            lab.node(3).stop();
            until_served_by(lab, 2, HAPROXY_PORT);
            lab.node(3).start();
            until_served_by(lab, 3, HAPROXY_PORT);
            ends(lab, 1, "move api auto", 0, "api");
            until_served_by(lab, 2, HAPROXY_PORT);
            lab.until_ok(1..=3);

            haproxy[1] = None;
            until_served_by(lab, 1, HAPROXY_PORT);
            until_shown(lab, "members", "lb2 10.0.0.12:7946 alive failed (haproxy)");
            // The owner of nginx's VIP keeps it, also in hold-down because of its HAProxy.
            let is_held_down =
                |lab: &Lab| lab.nodes[0].ask("members").unwrap()["members"][0]["hold_down_ms"].is_u64();
            for round in 1.. {
                haproxy[0] = None;
                until_served_by(lab, 3, HAPROXY_PORT);
                haproxy[0] = Haproxy::start(lab, 1);
                until_shown(lab, "members", "lb1 * 10.0.0.11:7946 alive ok");
                if is_held_down(lab) {
                    break;
                }
                assert!(round < 10, "repeated failures cause no hold-down");
                until_served_by(lab, 1, HAPROXY_PORT);
            }
            haproxy[1] = Haproxy::start(lab, 2);
            until_served_by(lab, 2, HAPROXY_PORT);
            ends(lab, 1, "clear-failures", 0, "lb1");
            lab.until_ok(1..=3);

            ends(lab, 1, "vip set api --only lb2,lb3 --prefer lb2", 0, "in force");
            until_shown(lab, "explain api", "lb1 * = priority out not in only");
            ends(lab, 1, "move api lb1", 1, "only");
            lab.net.cut(2);
            lab.net.ip(2, "link set eth0 down");
            lab.node(2).kill();
            lab.node(2).kill_nginx();
            haproxy[1] = None;
            until_served_by(lab, 3, HAPROXY_PORT);
        });
        seen.ends_with(1);
        assert_eq!((seen.holding.order.as_slice(), seen.failed()), (&[1][..], 0), "{seen:?}");
    });
}

/// The file in which a host's database states its role.
fn role_file(node: &Node) -> PathBuf {
    node.state().with_file_name("role")
}

#[test]
fn vip_follows_a_role_and_ends_connections_to_the_former_primary() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member", "member", "witness"], WEB);
        let set_role =
            |lab: &Lab, host: usize, role: &str| fs::write(role_file(&lab.nodes[host - 1]), role).unwrap();
        let monitor = AddressMonitor::new(lab.net, &[1, 2, 3], &[SECOND_VIP]);
        let seen = lab.observe_during("the primary changes", |lab| {
            // With the VIP first, the new check never counts for nginx's VIP.
            ends(
                lab,
                3,
                "vip add 10.0.0.101/24 --name db --role primary --force",
                0,
                "no check primary on lb1, lb2",
            );
            ends(lab, 1, "vip set db --only lb3", 1, "lb3 is a witness");
            ends(lab, 1, "check", 0, "warning: db: this node has no check primary");
            for (host, role) in [(1, "replica"), (2, "primary")] {
                set_role(lab, host, role);
                let file = role_file(&lab.nodes[host - 1]);
                let command = format!("['/bin/sh', '-c', 'cat {} | grep -qx primary']", file.display());
                let times = "interval = '200ms'\ntimeout = '5s'";
                let check =
                    format!("name = 'primary'\nkind = 'script'\nuser = 'root'\n{times}\ncommand = {command}");
                add_check(&lab.nodes[host - 1], &check);
            }
            until_served_by(lab, 2, 80);
            lab.until_ok(1..=3);
            until_shown(lab, "members", "lb1 * 10.0.0.11:7946 alive ok - 150");
            until_shown(lab, "members", "lb2 10.0.0.12:7946 alive ok primary");
            until_shown(lab, "metrics", "haclusterd_member_healthy{member=\"lb1\"} 1");
            until_shown(lab, "simulate --down lb2", "db lb2 none");
            ends(lab, 1, "check --run", 0, "no role");
            ends(lab, 1, "move db lb1", 1, "primary");
            // Each host's check has another command, which is a note.
            let doctor = String::from_utf8(lab.nodes[0].run(&["doctor"]).stdout).unwrap();
            assert!(
                doctor.lines().all(|line| line.starts_with("note: ") || !line.contains("primary")),
                "{doctor}"
            );

            let connect = || TcpStream::connect((SECOND_VIP, 80)).unwrap();
            let mut idle = lab.net.inside(CLIENT, connect).join().unwrap();
            idle.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
            set_role(lab, 2, "replica");
            assert_eq!(idle.read(&mut [0]).map_err(|error| error.kind()), Err(ErrorKind::ConnectionReset));
            lab.until("db has no owner", |lab| second_vip(lab, 1)["state"] == "unowned");
            ends(lab, 1, "status", 2, "primary");
            assert_eq!(answering_host(lab.net, SECOND_VIP), None);
            set_role(lab, 1, "primary");
            until_served_by(lab, 1, 80);
            lab.until_ok(1..=3);
        });
        assert_eq!(monitor.end(lab.net).order, [2, 1]);
        assert_eq!((seen.holding.order.as_slice(), seen.failed()), (&[1][..], 0), "{seen:?}");
    });
}
