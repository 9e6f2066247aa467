//! `OK` means that the backup would serve. docs/guide/maintenance.md sums up the table below, in
//! "What `OK` says about a backup".

use super::VIP;
use crate::lab::{Lab, answering_host};
use crate::net::{CLIENT, Net};
use crate::network::close_port;
use crate::node::Node;
use crate::orders::{ends, said};
use crate::{haproxy, in_parallel, timing};
use Outcome::{Check, Listener, Missed, Port};
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Stdio};
use std::time::Instant;

/// Makes a case of each cell.
macro_rules! table {
    ($($row:ident, $fault:ident: $nginx:ident, $haproxy:ident, $migrated:ident, $with_ports:ident;)*) => {$(
        mod $row {
            use super::*;
            table!(nginx, Site::Nginx, Fault::$fault, $nginx);
            table!(haproxy, Site::Haproxy, Fault::$fault, $haproxy);
            table!(migrated, Site::Migrated, Fault::$fault, $migrated);
            table!(migrated_with_ports, Site::MigratedWithPorts, Fault::$fault, $with_ports);
        }
    )*};
    ($name:ident, $site:expr, $fault:expr, $outcome:expr) => {
        #[test]
        fn $name() {
            in_parallel(|| run($site, $fault, $outcome));
        }
    };
}

table! {
    //                             nginx  HAProxy  migrated  with ports
    service_is_dead, Dead:         Check, Check,   Check,    Check;
    does_not_listen_yet, Starting: Check, Listener, Missed,  Listener;
    firewall_is_closed, Firewall:  Port,  Port,    Missed,   Port;
}

#[derive(Clone, Copy, PartialEq)]
enum Site {
    Nginx,
    /// With the check that `init --haproxy` writes.
    Haproxy,
    /// A script with a weight looks for nginx's process.
    Migrated,
    /// The same after `migrate --finish`, with the key `ports`.
    MigratedWithPorts,
}

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    Dead,
    Starting,
    Firewall,
}

/// What finds the fault.
#[derive(Clone, Copy, PartialEq)]
enum Outcome {
    Check,
    Listener,
    Port,
    Missed,
}

fn run(site: Site, fault: Fault, outcome: Outcome) {
    let mut pair = Pair::form(site);
    match fault {
        Fault::Dead => pair.kill_service(),
        Fault::Starting => pair.hang_in_start(),
        Fault::Firewall => close_port(Net, 2, ""),
    }

    let lab = &pair.lab;
    let (status, simulate, standby, owner, answer) = match outcome {
        Check | Listener | Port => ("DEGRADED", 2, 1, 1, Some("lb1")),
        Missed => ("OK", 0, 0, 2, None),
    };
    for node in &lab.nodes {
        timing::until(&format!("{} says {status}, for the right reason", node.name()), || {
            let text = said(&node.run(&["status"]));
            has_failed_check(node) == (outcome == Check)
                && text.starts_with(status)
                && (outcome != Listener || text.contains("lb2 does not listen on port"))
                && (outcome != Port || text.contains("10.0.0.12:80"))
        });
    }

    lab.until(&format!("simulate exits with {simulate}"), |lab| {
        lab.nodes[0].run(&["simulate", "--down", "lb1"]).status.code() == Some(simulate)
    });
    ends(lab, 1, "standby", standby, "");

    lab.until_owned_by(owner);
    assert_eq!(answering_host(Net, lab.vip[0]).as_deref(), answer);
}

#[test]
fn rush_on_haproxy_moves_nothing_and_leaves_the_failover_on() {
    in_parallel(|| {
        let mut pair = Pair::form(Site::Haproxy);
        Net.nft(1, "table inet seen { chain output { type filter hook output priority 0; ip saddr 10.0.0.100 ip daddr 10.0.0.12 tcp sport 80 counter; }; }");
        timing::until("lb2 has found the VIP open", || {
            !Net.nft(1, "list table inet seen").contains("packets 0 ")
        });

        let crowd = Net.crowd(CLIENT, (pair.lab.vip[0], 80).into(), 250);

        // The verdict may also stay OK, if the owner has seen an answer to a late client of the crowd.
        let mut waiting_since = None;
        timing::until("connections have waited for longer than a verdict and a handover take", || {
            let status = said(&pair.lab.nodes[0].run(&["status"]));
            assert!(!status.starts_with("DOWN") && Net.has_address(1, pair.lab.vip[0]), "{status}");

            let listener = Net.must(1, "ss -Hltn sport = 80");
            let waiting: u32 = listener.split_whitespace().nth(1).unwrap().parse().unwrap();
            waiting > 0 && waiting_since.get_or_insert_with(Instant::now).elapsed().as_secs() >= 20
        });
        drop(crowd);

        pair.lab.until_ok(1..=2);
        pair.servers.remove(0);
        pair.lab.until_owned_by(2);
    });
}

/// On lb2, the VIP is only open for HTTPS.
#[test]
fn vip_leaves_a_haproxy_whose_web_ports_were_never_open_on_it() {
    in_parallel(|| {
        let mut pair = Pair::form(Site::Haproxy);
        pair.lab.nodes.iter_mut().rev().for_each(Node::stop);
        for (host, https) in [(1, "drop"), (2, "accept")] {
            let rules = format!(
                "iif eth0 ip daddr 10.0.0.100 tcp dport 80 drop; ip daddr 10.0.0.100 tcp dport 443 counter {https};"
            );
            Net.nft(
                host,
                &format!(
                    "table inet web {{ chain input {{ type filter hook input priority 0; {rules} }}; }}"
                ),
            );
        }
        pair.lab.nodes.iter_mut().for_each(Node::start);

        let is_tried = |host| !Net.nft(host, "list table inet web").contains("packets 0 ");
        timing::until("lb2 has tried port 443", || is_tried(1));
        timing::until("the VIP has moved", || Net.has_address(2, pair.lab.vip[0]));
        timing::until("lb1 has tried port 443", || is_tried(2));
        pair.lab.until_owned_by(2);
    });
}

#[test]
fn node_that_was_unreachable_takes_over_from_a_dead_nginx_once_its_port_is_open() {
    in_parallel(|| {
        let mut pair = Pair::form(Site::Nginx);
        Net.nft(1, "table inet closed { chain input { type filter hook input priority 0; iif eth0 tcp dport 80 drop; }; }");
        pair.lab.until_owned_by(2);
        pair.lab
            .until("lb1 is a candidate again, but blocked", |lab| lab.vip_status(2)["blocked"][0] == "lb1");

        let term = pair.lab.vip_status(2)["term"].clone();
        pair.kill_service();
        pair.lab.node(2).start_nginx();
        pair.until_checks_fail(0);
        assert_eq!(pair.lab.vip_status(2)["term"], term);

        pair.kill_service();
        Net.nft(1, "delete table inet closed");
        pair.lab.until_owned_by(1);
    });
}

/// Whether this node knows of a failed check on lb2.
fn has_failed_check(node: &Node) -> bool {
    failed_checks(node) > 0
}

fn failed_checks(node: &Node) -> usize {
    let metrics = node.must(&["metrics"]);
    let checks = metrics.lines().filter(|line| line.starts_with("haclusterd_member_check_failed{"));
    checks.filter(|line| line.contains("\"lb2\"") && line.contains("} 1")).count()
}

/// lb1 serves, and lb2 is its backup.
struct Pair {
    site: Site,
    /// The last one runs on lb2.
    servers: Vec<Server>,
    lab: Lab,
}

impl Pair {
    fn form(site: Site) -> Pair {
        let (lab, servers) = match site {
            Site::Nginx => (Lab::form_with(&["member"; 2], VIP, |node| node.finds_nginx = true), Vec::new()),
            Site::Haproxy => with_haproxy(),
            Site::Migrated | Site::MigratedWithPorts => (migrated(), Vec::new()),
        };
        lab.until_in_contact(1, 2);
        lab.until_settled();
        lab.until_ok(1..=2);

        if site == Site::MigratedWithPorts {
            name_ports(&lab);
        }
        lab.until_only_at(1);
        Pair { site, servers, lab }
    }

    fn kill_service(&mut self) {
        if self.site == Site::Haproxy {
            self.servers.pop();
        } else {
            self.lab.node(2).kill_nginx();
        }

        self.until_checks_fail(1);
    }

    /// Restarts the backup's service, which then waits for its configuration in a named pipe.
    fn hang_in_start(&mut self) {
        self.kill_service();

        Net.must(2, "mkfifo /run/slow.conf");
        self.servers.push(match self.site {
            Site::Haproxy => Server::start(2, "/run/haproxy2", "-db -f /run/slow.conf"),
            _ => Server::start(2, "/usr/sbin/nginx", "-e stderr -c /run/slow.conf"),
        });

        // Checks that only look for a process pass again.
        self.until_checks_fail(usize::from(self.site == Site::Nginx));
    }

    #[track_caller]
    fn until_checks_fail(&self, count: usize) {
        self.lab.until(&format!("{count} checks of lb2 fail"), |lab| failed_checks(&lab.nodes[0]) == count);
    }
}

/// A process that is killed when it is dropped.
pub struct Server(Child);

impl Server {
    pub fn start(host: usize, program: &str, options: &str) -> Server {
        Server(Net.command(host, program).args(options.split(' ')).stdout(Stdio::null()).spawn().unwrap())
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).unwrap();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn with_haproxy() -> (Lab, Vec<Server>) {
    let servers = std::cell::RefCell::new(Vec::new());
    let lab = Lab::form_with(&["member"; 2], VIP, |node| {
        haproxy::check_only(node);
        servers.borrow_mut().push(haproxy::start(node.host, &[80, 443]));
    });
    (lab, servers.into_inner())
}

fn migrated() -> Lab {
    let mut lab = Lab::hosts(2, VIP);
    for (host, priority) in [(1, 101), (2, 100)] {
        let node = lab.node(host);
        let script = node.state().with_file_name("chk_nginx");
        fs::write(&script, "#!/bin/sh\nexec pgrep --ns=$$ --nslist=net --runstates=R,S,D -x nginx\n")
            .unwrap();
        fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();

        let file = script.with_file_name("keepalived.conf");
        let conf = format!(
            "global_defs {{\n script_user root\n}}\n\
             vrrp_script chk_nginx {{\n script {script:?}\n interval 1\n timeout 9\n weight 2\n}}\n\
             vrrp_instance web {{\n interface eth0\n virtual_router_id 51\n priority {priority}\n \
             virtual_ipaddress {{\n {VIP}\n}}\n track_script {{\n chk_nginx\n}}\n}}\n"
        );
        fs::write(&file, conf).unwrap();
        node.variables.push(timing::FORCE_LONG_TIMERS);
        node.start_with(&["--keepalived-conf", file.to_str().unwrap()]);
        lab.until_only_at(1);
        lab.until_ok([host]);
    }

    fs::write("/run/token", lab.nodes[0].must(&["migrate", "--hosts", "2", "--name", "lb1"])).unwrap();
    ends(&lab, 2, "migrate 10.0.0.11 --hosts 2 --name lb2 --token-file /run/token", 0, "");
    lab
}

fn name_ports(lab: &Lab) {
    for host in 1..=2 {
        ends(lab, host, "migrate --finish", 0, "");
        lab.until_ok(1..=2);
    }

    ends(lab, 1, "vip set 10.0.0.100 --ports 80", 0, "");
    lab.until_ok(1..=2);
}
