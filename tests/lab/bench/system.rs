//! The systems of the benchmark. Each has three hosts with real nginx, and gives the VIP to one of them. No host takes
//! it back.

use crate::lab::Lab;
use crate::net::Net;
use crate::nginx::Nginx;
use crate::rival::{Check, Keepalived};
use rustix::process::Signal;
use std::time::Duration;

pub const HOSTS: usize = 3;
const PRIORITIES: [u8; HOSTS] = [150, 100, 90];

pub struct SystemKind {
    pub name: &'static str,
    pub advert_interval: Duration,
    /// Time limit for a failover. Longer than any of them takes.
    pub failover_timeout: Duration,
    program: Program,
}

enum Program {
    Keepalived { version: u8 },
    Haclusterd { profile: &'static str },
}

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

pub const SYSTEMS: [SystemKind; 5] = [
    SystemKind {
        name: "keepalived, default",
        advert_interval: ms(1000),
        failover_timeout: ms(5000),
        program: Program::Keepalived { version: 2 },
    },
    SystemKind {
        name: "keepalived, 10 ms",
        advert_interval: ms(10),
        failover_timeout: ms(1500),
        program: Program::Keepalived { version: 3 },
    },
    SystemKind {
        name: "haclusterd, default",
        advert_interval: ms(50),
        failover_timeout: ms(1000),
        program: Program::Haclusterd { profile: "lan" },
    },
    SystemKind {
        name: "haclusterd, fast",
        advert_interval: ms(15),
        failover_timeout: ms(600),
        program: Program::Haclusterd { profile: "fast" },
    },
    SystemKind {
        name: "haclusterd, aggressive",
        advert_interval: ms(5),
        failover_timeout: ms(500),
        program: Program::Haclusterd { profile: "aggressive" },
    },
];

pub trait System {
    fn net(&self) -> Net;
    fn nginx(&mut self, host: usize) -> &mut Nginx;
    fn signal(&self, host: usize, signal: Signal);
    fn kill(&mut self, host: usize);
    fn start(&mut self, host: usize);
    /// Stops the program as systemd does.
    fn stop(&mut self, host: usize);
    /// Moves the VIP away, as before maintenance.
    fn hand_over(&mut self, host: usize) {
        self.stop(host);
    }
    /// Restarts the program as for an upgrade, as well as the system supports it.
    fn restart(&mut self, host: usize);
    /// Returns true if all hosts run and are healthy, as far as the system can tell.
    fn is_complete(&self) -> bool;
}

impl SystemKind {
    /// Starts the system. `two_paths`: the nodes communicate over a second network.
    pub fn form(&self, two_paths: bool) -> Box<dyn System> {
        match self.program {
            Program::Keepalived { version } => {
                Box::new(Group::form(version, self.advert_interval, two_paths))
            }
            Program::Haclusterd { profile } => Box::new(form(profile, two_paths)),
        }
    }
}

/// Starts haclusterd with this profile.
pub fn form(profile: &str, two_paths: bool) -> Lab {
    Lab::form_with(&["member"; HOSTS], "10.0.0.100/24", |node| {
        if two_paths {
            Net.second_path(node.host);
            node.listen_network = "10.1.0";
        }
        // The other nodes get these settings when they join.
        if node.host == 1 {
            node.config_changes = vec![
                ("profile = \"lan\"", format!("profile = \"{profile}\"")),
                ("[[vip]]", "[[vip]]\npreempt = false".to_owned()),
            ];
        }
    })
}

impl System for Lab {
    fn net(&self) -> Net {
        self.net
    }

    fn nginx(&mut self, host: usize) -> &mut Nginx {
        &mut self.node(host).nginx
    }

    fn signal(&self, host: usize, signal: Signal) {
        self.nodes[host - 1].signal(signal);
    }

    fn kill(&mut self, host: usize) {
        self.node(host).kill();
    }

    fn start(&mut self, host: usize) {
        self.node(host).start();
    }

    fn stop(&mut self, host: usize) {
        self.node(host).signal(Signal::TERM);
        self.node(host).reap();
    }

    fn hand_over(&mut self, host: usize) {
        self.node(host).must(&["standby"]);
    }

    fn restart(&mut self, host: usize) {
        self.node(host).signal(Signal::USR2);
        self.node(host).reap();
        self.node(host).start();
    }

    fn is_complete(&self) -> bool {
        self.nodes.iter().all(|node| {
            let [status, members] = ["status", "members"].map(|what| node.ask(what).unwrap_or_default());
            let healthy =
                members["members"].as_array().is_some_and(|all| all.iter().all(|one| one["health"] == "ok"));
            let cluster = &status["cluster"];
            healthy
                && cluster["voters_in_contact"] == HOSTS
                && cluster["members_alive"] == HOSTS
                && cluster["voters_settling"] != true
        })
    }
}

struct Group {
    net: Net,
    hosts: Vec<(Nginx, Keepalived)>,
    _dir: tempfile::TempDir,
}

impl Group {
    fn form(version: u8, advert_interval: Duration, two_paths: bool) -> Group {
        let dir = tempfile::tempdir().unwrap();
        let net = Net::new(HOSTS);
        let host = |host: usize| {
            if two_paths {
                net.second_path(host);
            }
            let place = dir.path().join(format!("lb{host}"));
            let nginx = Nginx::new(net, place.join("nginx"), host);
            let script = Check::Process.write(place.join("check"), &nginx);
            let interface = if two_paths { "eth1" } else { "eth0" };
            let config = format!(
                "global_defs {{\n router_id lb{host}\n script_user root\n}}\n\
                 vrrp_script nginx {{\n script \"{}\"\n interval 1\n fall 1\n rise 1\n}}\n\
                 vrrp_instance web {{\n state BACKUP\n nopreempt\n interface {interface}\n version {version}\n \
                 virtual_router_id 51\n priority {}\n advert_int {}\n track_interface {{\n eth0\n }}\n \
                 virtual_ipaddress {{\n 10.0.0.100/24 dev eth0\n }}\n track_script {{\n nginx\n }}\n}}\n",
                script.display(),
                PRIORITIES[host - 1],
                advert_interval.as_secs_f64(),
            );
            (nginx, Keepalived::start(net, place, host, &config))
        };
        Group { net, hosts: (1..=HOSTS).map(host).collect(), _dir: dir }
    }

    fn keepalived(&mut self, host: usize) -> &mut Keepalived {
        &mut self.hosts[host - 1].1
    }
}

/// Prints the logs of all hosts if the benchmark has failed.
impl Drop for Group {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.hosts.iter().for_each(|(_, keepalived)| println!("{}", keepalived.log()));
        }
        self.net.end();
    }
}

impl System for Group {
    fn net(&self) -> Net {
        self.net
    }

    fn nginx(&mut self, host: usize) -> &mut Nginx {
        &mut self.hosts[host - 1].0
    }

    fn signal(&self, host: usize, signal: Signal) {
        self.hosts[host - 1].1.signal(signal);
    }

    fn kill(&mut self, host: usize) {
        self.keepalived(host).kill();
    }

    fn start(&mut self, host: usize) {
        self.keepalived(host).start_again();
        // keepalived does not report when it is ready.
        std::thread::sleep(ms(300));
    }

    fn stop(&mut self, host: usize) {
        self.keepalived(host).stop();
    }

    fn restart(&mut self, host: usize) {
        self.stop(host);
        self.start(host);
    }

    fn is_complete(&self) -> bool {
        true
    }
}
