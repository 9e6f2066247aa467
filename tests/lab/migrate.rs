//! Migrates two hosts from keepalived to haclusterd while a client sends requests, with the commands of
//! docs/guide/from-keepalived.md.

use crate::lab::{self, Observation};
use crate::net::Net;
use crate::node::Node;
use crate::orders::said;
use crate::rival::{Check, Keepalived, VIP};
use crate::{in_parallel, timed, timing};
use rustix::process::Signal;
use std::fs;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

const SECOND: Duration = Duration::from_secs(1);
const PRIORITIES: [u8; 2] = [150, 100];
/// Time after which the host with priority 100 takes over from a master that stops: Skew_Time in RFC 3768 6.1.
const SKEW: Duration = Duration::from_millis(610);
/// Allowance for a busy machine.
const MACHINE_DELAY: Duration = Duration::from_millis(200);

struct Hosts {
    net: Net,
    keepalived: Vec<Keepalived>,
    nodes: Vec<Node>,
    dir: tempfile::TempDir,
}

/// Returns a typical keepalived.conf.
fn config(host: usize, script: &Path) -> String {
    format!(
        "! Configuration File for keepalived\nglobal_defs {{\n   router_id lb{host}\n   script_user root\n   \
         enable_script_security\n}}\n\nvrrp_script chk_nginx {{\n    script \"{}\"\n    interval 1\n    weight -60\n}}\n\n\
         # the web servers\nvrrp_instance VI_1 {{\n    state BACKUP\n    interface eth0\n    virtual_router_id 51\n    \
         priority {}\n    advert_int 1\n    authentication {{\n        auth_type PASS\n        auth_pass 1111\n    }}\n    \
         virtual_ipaddress {{\n        {VIP}/24\n    }}\n    track_script {{\n        chk_nginx\n    }}\n}}\n",
        script.display(),
        PRIORITIES[host - 1]
    )
}

impl Hosts {
    /// Creates two hosts with keepalived, and one for a witness.
    fn form() -> Hosts {
        let dir = tempfile::tempdir().unwrap();
        let net = Net::new(3);
        let place = |host: usize| dir.path().join(format!("lb{host}"));
        let mut nodes: Vec<Node> = (1..=3).map(|host| Node::new(net, place(host), host)).collect();
        for node in &mut nodes {
            node.variables.extend(timing::is_patient().then_some(timing::FORCE_LONG_TIMERS));
        }
        let start = |host: usize| {
            let script = Check::Process.write(place(host).join("chk_nginx"), &nodes[host - 1].nginx);
            Keepalived::start(net, place(host).join("etc"), host, &config(host, &script))
        };
        // If both started together, both could be master for a moment.
        let first = start(1);
        timing::until("lb1 is master", || net.has_address(1, VIP));
        let keepalived = vec![first, start(2)];
        let hosts = Hosts { net, keepalived, nodes, dir };
        hosts.until_vip_on(1);
        hosts
    }

    fn conf(&self, host: usize) -> String {
        self.dir.path().join(format!("lb{host}/etc/keepalived.conf")).display().to_string()
    }

    fn toml(&self, host: usize) -> String {
        self.dir.path().join(format!("lb{host}/haclusterd.toml")).display().to_string()
    }

    /// Waits until this host has the VIP and the other one does not.
    fn until_vip_on(&self, host: usize) {
        let limit = Instant::now() + timing::PATIENCE;
        while !self.net.has_address_alone(2, host, VIP) {
            let logs = || self.nodes.iter().map(Node::log).chain(self.keepalived.iter().map(Keepalived::log));
            assert!(
                Instant::now() < limit,
                "not on lb{host} alone\n{}",
                logs().collect::<Vec<_>>().join("\n")
            );
            sleep(Duration::from_millis(100));
        }
    }

    fn observe(&mut self, case: &str, steps: impl FnOnce(&mut Hosts)) -> Observation {
        let seen = lab::observe(self.net, &[1, 2], &[VIP], || {
            steps(self);
            sleep(SECOND);
        });
        lab::record(case, &seen);
        seen
    }

    fn stop_keepalived(&mut self, host: usize) {
        self.keepalived[host - 1].stop();
    }

    fn start_node(&mut self, host: usize) {
        self.nodes[host - 1].start();
    }

    fn run_with_keepalived_conf(&mut self, host: usize) {
        let conf = self.conf(host);
        self.nodes[host - 1].start_with(&["--keepalived-conf", &conf]);
    }

    fn stop_node(&mut self, host: usize) {
        self.nodes[host - 1].signal(Signal::TERM);
        self.nodes[host - 1].reap();
    }

    /// Changes the priority in keepalived.conf and reloads, like `systemctl reload`.
    fn set_priority(&mut self, host: usize, old: &str, new: &str) {
        let text = fs::read_to_string(self.conf(host)).unwrap();
        fs::write(self.conf(host), text.replace(old, new)).unwrap();
        self.nodes[host - 1].signal(Signal::HUP);
    }

    fn import(&self, host: usize, mode: &str, more: &[&str]) {
        let (name, listen) = (format!("lb{host}"), format!("10.0.0.1{host}"));
        let (conf, toml) = (self.conf(host), self.toml(host));
        let words = ["import", &conf, "--mode", mode, "--name", &name, "--listen", &listen, "-o", &toml];
        self.nodes[host - 1].must(&[&words, more].concat());
    }

    fn join(&self, host: usize, first: usize, more: &[&str]) {
        let role = if host == 3 { "witness" } else { "member" };
        let token = self.nodes[first - 1].must(&["token", "create", "--quiet", "--role", role]);
        let file = self.dir.path().join(format!("lb{host}/token"));
        fs::write(&file, token).unwrap();
        let (peer, file) = (format!("10.0.0.1{first}"), file.display().to_string());
        self.nodes[host - 1].must(&[&["join", &peer, "--token-file", &file], more].concat());
    }

    /// Waits until all nodes name this owner of the cluster's VIP.
    fn until_owned_by(&self, owner: &str) {
        let limit = Instant::now() + timing::PATIENCE;
        let agrees = |node: &Node| {
            let status = node.ask("status").unwrap_or_default();
            let vips = status["vips"].as_array().cloned().unwrap_or_default();
            vips.iter().any(|vip| vip["name"] == "VI_1" && vip["owner"] == owner)
        };
        while !self.nodes.iter().all(agrees) {
            let status = self.nodes[0].ask("status");
            assert!(
                Instant::now() < limit,
                "{owner} is not the owner everywhere: {status:?}\n{}",
                self.nodes[0].log()
            );
            sleep(Duration::from_millis(50));
        }
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        self.net.end();
    }
}

#[test]
fn host_can_change_to_haclusterd_and_back() {
    timed(|| {
        let mut hosts = Hosts::form();
        let seen = hosts.observe("backup changed to haclusterd", |hosts| {
            hosts.stop_keepalived(2);
            hosts.run_with_keepalived_conf(2);
            sleep(SECOND * 4);
        });
        assert_eq!((seen.holding.order.as_slice(), seen.failed()), (&[1][..], 0), "{seen:?}");
        let seen = hosts.observe("master changed to haclusterd", |hosts| {
            hosts.stop_keepalived(1);
            hosts.run_with_keepalived_conf(1);
            hosts.until_vip_on(1);
        });
        assert!(timing::is_timely(seen.gap(), SKEW + MACHINE_DELAY), "{seen:?}");
        let seen = hosts.observe("master changed back to keepalived", |hosts| {
            hosts.stop_node(1);
            hosts.keepalived[0].start_again();
            hosts.until_vip_on(1);
        });
        assert!(timing::is_timely(seen.gap(), SKEW + MACHINE_DELAY), "{seen:?}");
        let seen = hosts.observe("VIP moved before the change", |hosts| {
            hosts.set_priority(2, "priority 100", "priority 200");
            hosts.until_vip_on(2);
            hosts.stop_keepalived(1);
            hosts.run_with_keepalived_conf(1);
            sleep(SECOND);
            hosts.set_priority(2, "priority 200", "priority 100");
            hosts.until_vip_on(1);
        });
        assert!(timing::is_timely(seen.gap(), MACHINE_DELAY), "{seen:?}");
    });
}

#[test]
fn two_keepalived_hosts_become_a_cluster_with_imported_files() {
    in_parallel(|| {
        let mut hosts = Hosts::form();
        let seen = hosts.observe("backup creates a cluster", |hosts| {
            hosts.stop_keepalived(2);
            hosts.import(2, "both", &[]);
            hosts.nodes[1].must(&["init", "--use-config"]);
            hosts.start_node(2);
            timing::until("lb2 has heard the master", || hosts.nodes[1].run(&["status"]).status.success());
            sleep(SECOND);
        });
        assert_eq!((seen.holding.order.as_slice(), seen.failed()), (&[1][..], 0), "{seen:?}");
        let status = said(&hosts.nodes[1].run(&["status"]));
        assert!(status.starts_with("OK"), "keepalived serves the VIP: {status}");
        hosts.join(3, 2, &["--name", "lb3", "--listen", "10.0.0.13", "--role", "witness"]);
        hosts.start_node(3);
        let seen = hosts.observe("master joins the cluster", |hosts| {
            hosts.import(1, "both", &[]);
            hosts.join(1, 2, &["--use-config"]);
            hosts.stop_keepalived(1);
            hosts.start_node(1);
            hosts.until_owned_by("lb1");
        });
        seen.ends_with(1);
        let seen = hosts.observe("weighted check fails while VRRP decides", |hosts| {
            hosts.nodes[0].kill_nginx();
            hosts.until_owned_by("lb2");
        });
        seen.never_two();
        assert_eq!(seen.holding.order, [1, 2], "{seen:?}");
        hosts.nodes[0].nginx.start();
        hosts.until_owned_by("lb1");
        let seen = hosts.observe("VRRP removed", |hosts| {
            for host in [1, 2] {
                hosts.import(host, "cluster", &["--force"]);
                hosts.nodes[host - 1].signal(Signal::HUP);
                sleep(SECOND);
            }
            hosts.until_owned_by("lb1");
        });
        assert_eq!((seen.holding.order.as_slice(), seen.failed()), (&[1][..], 0), "{seen:?}");
        let seen = hosts.observe("nginx of the owner killed", |hosts| {
            hosts.nodes[0].kill_nginx();
            hosts.until_vip_on(2);
        });
        seen.never_two();
    });
}
