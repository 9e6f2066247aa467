//! One host with haclusterd and one with another VRRP program.

use super::way::{AdvertFormat, SECOND, VRID};
use crate::frr::Frr;
use crate::lab::{self, Observation};
use crate::net::{CLIENT, Net};
use crate::nginx::Nginx;
use crate::node::Node;
use crate::rival::Keepalived;
use crate::timing;
use rustix::process::Signal;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::{Duration, Instant};

pub const HACLUSTERD: usize = 1;
pub const OTHER: usize = 2;

/// Another implementation of VRRP.
pub trait VrrpProgram {
    fn stop(&mut self);
    fn start_again(&mut self);
    fn log(&self) -> String;
}

impl VrrpProgram for Keepalived {
    fn stop(&mut self) {
        Keepalived::stop(self);
    }

    fn start_again(&mut self) {
        Keepalived::start_again(self);
    }

    fn log(&self) -> String {
        Keepalived::log(self)
    }
}

impl VrrpProgram for Frr {
    fn stop(&mut self) {
        Frr::stop(self);
    }

    fn start_again(&mut self) {
        Frr::start_again(self);
    }

    fn log(&self) -> String {
        Frr::log(self)
    }
}

/// Starts the other program with this priority.
pub type StartProgram = fn(Net, PathBuf, AdvertFormat, u8) -> Box<dyn VrrpProgram>;

pub fn keepalived(net: Net, dir: PathBuf, format: AdvertFormat, priority: u8) -> Box<dyn VrrpProgram> {
    Box::new(Keepalived::start(net, dir, OTHER, &format.keepalived_config(priority)))
}

pub fn frr(net: Net, _: PathBuf, format: AdvertFormat, priority: u8) -> Box<dyn VrrpProgram> {
    Box::new(Frr::start(net, OTHER, VRID, format.vip, &format.frr_config(priority)))
}

pub struct Pair {
    pub format: AdvertFormat,
    pub net: Net,
    pub haclusterd: Node,
    pub other: Box<dyn VrrpProgram>,
    _nginx: Nginx,
    _dir: tempfile::TempDir,
}

impl Pair {
    /// Starts both programs with these priorities.
    pub fn form(
        start: StartProgram,
        format: AdvertFormat,
        haclusterd_priority: u8,
        other_priority: u8,
    ) -> Pair {
        Pair::form_with(start, format, &format.haclusterd_config(haclusterd_priority), other_priority)
    }

    /// Starts haclusterd with this configuration of the virtual router, and the other program with this priority.
    pub fn form_with(start: StartProgram, format: AdvertFormat, config: &str, other_priority: u8) -> Pair {
        let dir = tempfile::tempdir().unwrap();
        let net = Net::new(2);
        if format.address().is_ipv6() {
            [HACLUSTERD, OTHER].into_iter().for_each(|host| net.until_link_local_is_usable(host));
        }
        let mut node = Node::new(net, dir.path().join("lb1"), HACLUSTERD);
        node.init_without_vip();
        node.set_config(&(node.config() + config));
        let other = start(net, dir.path().join("lb2"), format, other_priority);
        let nginx = Nginx::new(net, dir.path().join("lb2/nginx"), OTHER);
        node.start();
        Pair { format, net, haclusterd: node, other, _nginx: nginx, _dir: dir }
    }

    pub fn until_on(&self, host: usize) {
        let limit = Instant::now() + timing::PATIENCE;
        let alone = |host| self.net.has_address_alone(2, host, self.format.address());
        // With IPv6, FRR becomes the master some tenths of a second before it can send an advert. Until then, the
        // address may move once more.
        let settled = if self.format.address().is_ipv6() { SECOND / 2 } else { Duration::ZERO };
        let mut since = None;
        while !alone(host) || since.get_or_insert_with(Instant::now).elapsed() < settled {
            if !alone(host) {
                since = None;
            }
            assert!(
                Instant::now() < limit,
                "{}: not in time: only host {host} has the address\n{}\n{}",
                self.format.name,
                self.haclusterd.log(),
                self.other.log()
            );
            sleep(Duration::from_millis(50));
        }
    }

    pub fn reload(&self, config: &str) {
        self.haclusterd.set_config(config);
        self.haclusterd.signal(Signal::HUP);
    }

    pub fn until_logged(&self, text: &str) {
        let limit = Instant::now() + timing::PATIENCE;
        while !self.haclusterd.log().contains(text) {
            assert!(Instant::now() < limit, "{}\n{}", self.haclusterd.log(), self.other.log());
            sleep(Duration::from_millis(20));
        }
    }

    pub fn observe(&mut self, case: &str, span: Duration, fault: impl FnOnce(&mut Pair)) -> Observation {
        let vip = [self.format.address()];
        let case = format!("{}: {case}", self.format.name);
        let seen = lab::observe(self.net, &[HACLUSTERD, OTHER], &vip, || {
            fault(self);
            sleep(span);
        });
        lab::record(&case, &seen);
        self.check_mac_of_client(&seen);
        seen
    }

    /// Checks that the client uses the virtual MAC. If keepalived is the master, the client may have learned its own
    /// MAC from keepalived's ARP requests.
    fn check_mac_of_client(&self, seen: &Observation) {
        let Some(mac) = self.format.virtual_mac.filter(|_| seen.holding.holders == [HACLUSTERD]) else {
            return;
        };
        let neighbors = self.net.ip(CLIENT, &format!("neigh show to {}", self.format.address()));
        let text = String::from_utf8_lossy(&neighbors.stdout).into_owned();
        assert!(text.contains(mac), "{}: {text}", self.format.name);
    }
}

impl Drop for Pair {
    fn drop(&mut self) {
        self.net.end();
    }
}
