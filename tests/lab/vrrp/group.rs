//! Hosts of one virtual router. Each runs haclusterd or keepalived, and can be started and stopped separately.

use super::cpu;
use super::way::{AdvertFormat, V3, VRID};
use crate::lab::{self, Observation};
use crate::net::Net;
use crate::nginx::Nginx;
use crate::node::Node;
use crate::rival::Keepalived;
use crate::timing;
use rustix::process::Signal;
use std::thread::sleep;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = timing::PATIENCE;
/// Time in which clients find the new master.
const CLIENT_DELAY: Duration = Duration::from_millis(100);

/// The program that runs on a host, with its configuration of the virtual router.
#[derive(Clone)]
pub enum Program {
    Haclusterd(String),
    Keepalived(String),
}

enum Member {
    Haclusterd(Box<Node>),
    Keepalived { keepalived: Keepalived, _nginx: Nginx },
}

impl Member {
    fn log(&self) -> String {
        match self {
            Member::Haclusterd(node) => node.log(),
            Member::Keepalived { keepalived, .. } => keepalived.log(),
        }
    }
}

pub struct Group {
    pub net: Net,
    format: AdvertFormat,
    members: Vec<Member>,
    _dir: tempfile::TempDir,
}

impl Program {
    pub fn haclusterd(format: AdvertFormat, priority: u8, more: &str) -> Program {
        Program::Haclusterd(format.haclusterd_config(priority) + more)
    }

    pub fn keepalived(format: AdvertFormat, priority: u8, more: &str) -> Program {
        let at = " interface eth0\n";
        Program::Keepalived(format.keepalived_config(priority).replace(at, &format!("{at} {more}\n")))
    }

    /// Returns the same program for another virtual router: with this VRID, and with a name and address derived from
    /// it.
    pub fn numbered(&self, number: u8) -> Program {
        self.map(|config| {
            let config = config.replace(&VRID.to_string(), &number.to_string());
            config.replace("VI_1", &format!("VI_{number}")).replace(V3.vip, &format!("10.1.0.{number}/16"))
        })
    }

    /// Combines the virtual routers of several programs of the same kind into one program.
    pub fn combined(programs: impl Iterator<Item = Program>) -> Program {
        programs.reduce(|all, next| all.map(|config| config.to_owned() + next.config())).unwrap()
    }

    fn config(&self) -> &str {
        let (Program::Haclusterd(config) | Program::Keepalived(config)) = self;
        config
    }

    fn map(&self, change: impl Fn(&str) -> String) -> Program {
        match self {
            Program::Haclusterd(config) => Program::Haclusterd(change(config)),
            Program::Keepalived(config) => Program::Keepalived(change(config)),
        }
    }
}

impl Group {
    /// Creates the hosts 1, 2 and so on, but starts none of the programs.
    pub fn new(format: AdvertFormat, programs: &[Program]) -> Group {
        let dir = tempfile::tempdir().unwrap();
        let net = Net::new(programs.len());
        let member = |(program, host): (&Program, usize)| {
            let place = dir.path().join(format!("lb{host}"));
            match program {
                Program::Haclusterd(config) => {
                    let node = Node::new(net, place, host);
                    node.init_without_vip();
                    node.set_config(&(node.config() + config));
                    Member::Haclusterd(node.into())
                }
                Program::Keepalived(config) => Member::Keepalived {
                    keepalived: Keepalived::new(net, place.clone(), host, config),
                    _nginx: Nginx::new(net, place.join("nginx"), host),
                },
            }
        };
        let members = programs.iter().zip(1..).map(member).collect();
        Group { net, format, members, _dir: dir }
    }

    /// Starts the programs one after the other. The first one becomes and stays the master.
    pub fn form(format: AdvertFormat, programs: &[Program]) -> Group {
        let mut group = Group::new(format, programs);
        (1..=programs.len()).for_each(|host| {
            group.start(host);
            // Until then, a signal would end the program.
            timing::until("it has started", || {
                group.members[host - 1].log().to_lowercase().contains("backup")
            });
            group.until_on(1);
        });
        group
    }

    pub fn start(&mut self, host: usize) {
        match &mut self.members[host - 1] {
            Member::Haclusterd(node) => node.start(),
            Member::Keepalived { keepalived, .. } => keepalived.start_again(),
        }
    }

    /// Stops the program as an administrator would.
    pub fn stop(&mut self, host: usize) {
        match &mut self.members[host - 1] {
            Member::Haclusterd(node) => {
                node.signal(Signal::TERM);
                node.reap();
            }
            Member::Keepalived { keepalived, .. } => keepalived.stop(),
        }
    }

    /// Simulates a power failure: the program sends no last message, and the host loses its address.
    pub fn power_off(&mut self, host: usize) {
        self.net.cut(host);
        match &mut self.members[host - 1] {
            Member::Haclusterd(node) => node.kill(),
            Member::Keepalived { keepalived, .. } => keepalived.kill(),
        }
        if self.net.has_address(host, self.format.address()) {
            self.net.ip(host, &format!("address flush dev eth0 to {}", self.format.address()));
        }
    }

    pub fn power_on(&mut self, host: usize) {
        self.net.reconnect();
        self.start(host);
    }

    /// Replaces a text in the program's configuration, and reloads it.
    pub fn reload(&mut self, host: usize, old: &str, new: &str) {
        match &mut self.members[host - 1] {
            Member::Haclusterd(node) => {
                node.set_config(&node.config().replace(old, new));
                node.signal(Signal::HUP);
            }
            Member::Keepalived { keepalived, .. } => keepalived.reload(old, new),
        }
    }

    /// Waits until only this host has the address. Returns how long that took.
    pub fn until_on(&self, host: usize) -> Duration {
        let begin = Instant::now();
        while !self.net.has_address_alone(self.members.len(), host, self.format.address()) {
            assert!(
                begin.elapsed() < TIMEOUT,
                "host {host} is not the only one with the address\n{}",
                self.log()
            );
            sleep(Duration::from_millis(50));
        }
        begin.elapsed()
    }

    pub fn observe(&mut self, case: &str, steps: impl FnOnce(&mut Group)) -> Observation {
        let hosts: Vec<usize> = (1..=self.members.len()).collect();
        let vip = [self.format.address()];
        let seen = lab::observe(self.net, &hosts, &vip, || {
            steps(self);
            sleep(self.format.interval() * 2 + CLIENT_DELAY);
        });
        lab::record(case, &seen);
        seen
    }

    /// Returns the processor time of the host's program, including its child processes.
    pub fn cpu(&self, host: usize) -> Duration {
        let pid = match &self.members[host - 1] {
            Member::Haclusterd(node) => node.pid(),
            Member::Keepalived { keepalived, .. } => keepalived.pid(),
        };
        cpu::processor_time(pid.as_raw_nonzero().get())
    }

    pub fn log(&self) -> String {
        self.members.iter().map(Member::log).collect::<Vec<_>>().join("\n\n")
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", self.log());
        }
        self.net.end();
    }
}
