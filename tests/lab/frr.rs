//! A host with FRR's vrrpd, and with zebra, which moves the address for it.
//!
//! The address is always on a macvlan with the virtual MAC. FRR is the master while this macvlan has a carrier.
//!
//! Packet captures show two peculiarities of FRR 8.4.4:
//! - With IPv6, a new master never sends its first advert, because the macvlan is not up yet. It sends the next one an
//!   interval later.
//! - A backup still answers clients that use the virtual MAC: the macvlan also receives packets without a carrier, and
//!   the kernel answers through eth0. So no client notices that FRR has stopped until the next master announces itself.

use crate::net::Net;
use crate::timing;
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Child;
use std::time::{Duration, Instant};

/// Beginning of the macvlan's name.
pub const MACVLAN: &str = "frr";

pub struct Frr {
    net: Net,
    host: usize,
    dir: PathBuf,
    zebra: Child,
    vrrpd: Child,
}

impl Frr {
    /// Starts zebra and vrrpd. `config` is the configuration of vrrpd, and `vip` includes the prefix length.
    pub fn start(net: Net, host: usize, vrid: u8, vip: &str, config: &str) -> Frr {
        // FRR opens its files without root privileges. The lab's own /run is readable for it.
        let dir = PathBuf::from(format!("/run/frr{host}"));
        fs::create_dir(&dir).unwrap();
        fs::set_permissions(&dir, Permissions::from_mode(0o777)).unwrap();
        fs::write(dir.join("vrrpd.conf"), config).unwrap();
        fs::write(dir.join("zebra.conf"), "").unwrap();
        add_macvlan(net, host, vrid, vip);
        // FRR sends no adverts from its link-local address until IPv6 has checked that no other host has it.
        until(|| net.ip(host, "address show tentative").stdout.is_empty());
        let zebra = daemon(net, host, &dir, "zebra");
        until(|| dir.join("zserv").exists());
        let vrrpd = daemon(net, host, &dir, "vrrpd");
        let frr = Frr { net, host, dir, zebra, vrrpd };
        until(|| !net.frr_is_master(host));
        frr
    }

    /// Stops vrrpd as an administrator would.
    pub fn stop(&mut self) {
        kill_process(Pid::from_child(&self.vrrpd), Signal::TERM).unwrap();
        self.vrrpd.wait().unwrap();
    }

    pub fn start_again(&mut self) {
        self.vrrpd = daemon(self.net, self.host, &self.dir, "vrrpd");
    }

    pub fn log(&self) -> String {
        ["zebra", "vrrpd"].map(|name| fs::read_to_string(self.dir.join(name)).unwrap_or_default()).concat()
    }
}

impl Drop for Frr {
    fn drop(&mut self) {
        for child in [&mut self.vrrpd, &mut self.zebra] {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Adds the macvlan as FRR's manual describes. `arp_ignore` keeps a backup from answering for the address through eth0.
fn add_macvlan(net: Net, host: usize, vrid: u8, vip: &str) {
    let (family, middle) = if vip.contains(':') { (6, 2) } else { (4, 1) };
    let name = format!("{MACVLAN}{family}");
    let sysctl = net.command(host, "sysctl").args(["-qw", "net.ipv4.conf.all.arp_ignore=1"]).status();
    assert!(sysctl.unwrap().success());
    net.ip(host, &format!("link add {name} link eth0 type macvlan mode bridge"));
    net.ip(host, &format!("link set {name} addrgenmode random"));
    net.ip(host, &format!("link set {name} address 00:00:5e:00:0{middle}:{vrid:02x}"));
    net.ip(host, &format!("address add {vip} dev {name}{}", if family == 6 { " nodad" } else { "" }));
    net.ip(host, &format!("link set {name} up"));
}

/// Starts one of FRR's daemons with the file NAME.conf in `dir`.
pub fn daemon(net: Net, host: usize, dir: &std::path::Path, name: &str) -> Child {
    let log = File::options().create(true).append(true).open(dir.join(name)).unwrap();
    let place = |file: String| dir.join(file).display().to_string();
    net.command(host, &format!("/usr/lib/frr/{name}"))
        .args(["-f", &place(format!("{name}.conf")), "-i", &place(format!("{name}.pid"))])
        .args(["-z", &place("zserv".into()), "--vty_socket", &place(String::new()), "-P", "0"])
        .args((name == "bfdd").then(|| format!("--bfdctl={}", place("bfdd.sock".into()))))
        .args(["--log", "stdout", "--log-level", "info"])
        .stdout(log.try_clone().unwrap())
        .stderr(log)
        .spawn()
        .unwrap()
}

pub fn until(is_so: impl Fn() -> bool) {
    let limit = Instant::now() + timing::PATIENCE;
    while !is_so() {
        assert!(Instant::now() < limit, "FRR does not start within 10 s");
        std::thread::sleep(Duration::from_millis(20));
    }
}
