//! Everything that moves with a virtual router in both programs: labels, addresses on another interface, addresses that
//! are not advertised, routes and rules.

use super::pair::{HACLUSTERD, OTHER, Pair, VrrpProgram};
use super::way::{AdvertFormat, SECOND, V2, V3};
use crate::net::{CLIENT, Net};
use crate::rival::Keepalived;
use crate::{in_parallel, timed, timing};
use rustix::process::Signal;
use std::fs;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

const ETH1_ADDRESS: &str = "10.1.0.100";
const STALE_MAC: &str = "02:00:00:00:00:99";
/// Everything that a master has, in the format of `installed`.
const ALL: [&str; 6] = [
    "eth0 10.0.0.100 eth0:web",
    "eth0 fd00::100",
    "eth1 10.1.0.100",
    "200: from 10.0.0.100 lookup 100",
    "192.0.2.0/24 via 10.0.0.10 dev eth0 src 10.0.0.100 metric 5",
    "blackhole 198.51.100.0/24",
];

fn haclusterd_config(priority: u8) -> String {
    let plain = format!("addresses = ['{}']\n", V3.vip);
    let places = format!(
        "addresses = ['10.0.0.100/24 label eth0:web', '{ETH1_ADDRESS}/24 dev eth1']\nexcluded = ['fd00::100/64']\n\
         routes = ['192.0.2.0/24 via 10.0.0.10 dev eth0 table 100 metric 5 src 10.0.0.100', \
         'blackhole 198.51.100.0/24']\nrules = ['from 10.0.0.100 table 100 priority 200']\n"
    );
    V3.haclusterd_config(priority).replace(&plain, &places)
}

fn keepalived_config(priority: u8) -> String {
    let plain = " virtual_ipaddress {\n  10.0.0.100/24\n }\n";
    let places = format!(
        " virtual_ipaddress {{\n  10.0.0.100/24 label eth0:web\n  {ETH1_ADDRESS}/24 dev eth1\n }}\n \
         virtual_ipaddress_excluded {{\n  fd00::100/64\n }}\n \
         virtual_routes {{\n  192.0.2.0/24 via 10.0.0.10 dev eth0 table 100 metric 5 src 10.0.0.100\n  \
         blackhole 198.51.100.0/24\n }}\n \
         virtual_rules {{\n  from 10.0.0.100 table 100 priority 200\n }}\n"
    );
    V3.keepalived_config(priority).replace(plain, &places)
}

/// Connects each of the two hosts to the client with a second cable.
fn connect_to_client(net: Net) {
    for host in [HACLUSTERD, OTHER] {
        net.ip(host, &format!("link add eth1 type veth peer name c{host} netns host{CLIENT}"));
        net.ip(host, "link set eth1 up");
        net.ip(CLIENT, &format!("link set c{host} up"));
        net.ip(CLIENT, &format!("address add 10.1.{host}.10/16 dev c{host}"));
    }
}

fn start(net: Net, dir: PathBuf, _: AdvertFormat, priority: u8) -> Box<dyn VrrpProgram> {
    connect_to_client(net);
    Box::new(Keepalived::start(net, dir, OTHER, &keepalived_config(priority)))
}

fn start_with_virtual_mac(net: Net, dir: PathBuf, _: AdvertFormat, priority: u8) -> Box<dyn VrrpProgram> {
    connect_to_client(net);
    let config = keepalived_config(priority).replace(" label eth0:web", "");
    let config = config.replace(" interface eth0\n", " interface eth0\n use_vmac\n");
    Box::new(Keepalived::start(net, dir, OTHER, &config))
}

/// Returns the entries of `ALL` that this host has.
fn installed(net: Net, host: usize) -> Vec<String> {
    installed_of(&ALL, net, host)
}

fn installed_of(entries: &[&str], net: Net, host: usize) -> Vec<String> {
    let read = |command: &str| String::from_utf8(net.ip(host, command).stdout).unwrap();
    let mut all = Vec::new();
    for line in read("-o address show").lines() {
        let words: Vec<&str> = line.split('\\').next().unwrap().split_whitespace().collect();
        let label = words.last().filter(|word| word.contains(':') && line.contains(" inet "));
        let label = label.map(|label| format!(" {label}")).unwrap_or_default();
        // keepalived also sets the prefix length. It is left out here.
        all.push(format!("{} {}{label}", words[1], words[3].split('/').next().unwrap()));
    }
    all.extend(read("rule show").lines().map(without_proto));
    all.extend(
        read("route show table all").lines().map(|line| without_proto(line).replace(" table 100", "")),
    );
    entries.iter().filter(|entry| all.contains(&(**entry).into())).map(ToString::to_string).collect()
}

/// Returns the line without `proto`, which names the program that has added the entry.
fn without_proto(line: &str) -> String {
    let mut words: Vec<&str> = line.split_whitespace().collect();
    if let Some(at) = words.iter().position(|word| *word == "proto") {
        words.drain(at..at + 2);
    }
    words.join(" ")
}

impl Pair {
    /// Waits until this host has all entries of `ALL`, and the other host has none.
    fn until_everything_is_on(&self, host: usize) {
        self.until_on(host);
        let limit = Instant::now() + timing::PATIENCE;
        while installed(self.net, host) != ALL || !installed(self.net, HACLUSTERD + OTHER - host).is_empty() {
            let both = [HACLUSTERD, OTHER].map(|host| installed(self.net, host));
            assert!(
                Instant::now() < limit,
                "not everything is on host {host}: {both:#?}\n{}\n{}",
                self.haclusterd.log(),
                self.other.log()
            );
            sleep(Duration::from_millis(20));
        }
    }

    fn stop_haclusterd(&mut self) {
        self.haclusterd.signal(Signal::TERM);
        self.haclusterd.reap();
        assert!(
            installed(self.net, HACLUSTERD).is_empty(),
            "a stop must remove everything: {:?}",
            installed(self.net, HACLUSTERD)
        );
    }
}

#[test]
fn labels_interfaces_routes_and_rules_move_as_with_keepalived() {
    timed(|| {
        let mut pair = Pair::form_with(start, V3, &haclusterd_config(150), 100);
        pair.until_everything_is_on(HACLUSTERD);

        pair.stop_haclusterd();
        pair.until_everything_is_on(OTHER);
        let neighbor = format!("neigh replace {ETH1_ADDRESS} lladdr {STALE_MAC} dev c{HACLUSTERD} nud stale");
        pair.net.ip(CLIENT, &neighbor);
        pair.haclusterd.start();
        pair.until_everything_is_on(HACLUSTERD);
        check_announcement_on_eth1(&pair);
        check_link_of_eth1_counts(&pair);
        check_reload_of_routes(&pair);

        pair.haclusterd.kill();
        pair.haclusterd.start();
        pair.until_logged("this node keeps its VIPs");
        sleep(SECOND);
        pair.until_everything_is_on(HACLUSTERD);

        pair.haclusterd.kill();
        pair.until_on(OTHER);
        pair.haclusterd.set_config(&pair.haclusterd.config().replace("priority = 150", "priority = 50"));
        pair.haclusterd.start();
        pair.until_everything_is_on(OTHER);
        pair.other.stop();
        pair.until_everything_is_on(HACLUSTERD);
    });
}

fn start_without_advertised_address(
    net: Net,
    dir: PathBuf,
    format: AdvertFormat,
    priority: u8,
) -> Box<dyn VrrpProgram> {
    let config =
        format.keepalived_config(priority).replace("virtual_ipaddress {", "virtual_ipaddress_excluded {");
    Box::new(Keepalived::start(net, dir, OTHER, &config))
}

/// A virtual router may have only excluded addresses. Its adverts then name no address. keepalived allows that in
/// version 2.
#[test]
fn virtual_router_may_advertise_no_address() {
    in_parallel(|| {
        let config = V2.haclusterd_config(150).replace("addresses", "excluded");
        let mut pair = Pair::form_with(start_without_advertised_address, V2, &config, 100);
        pair.until_on(HACLUSTERD);
        pair.stop_haclusterd();
        pair.until_on(OTHER);
        pair.haclusterd.start();
        pair.until_on(HACLUSTERD);
        sleep(SECOND / 2);
        pair.until_on(HACLUSTERD);
    });
}

const KEEPALIVED_IS_MASTER: &str = "/run/keepalived-is-master";

fn start_without_address(net: Net, dir: PathBuf, format: AdvertFormat, priority: u8) -> Box<dyn VrrpProgram> {
    let config = format.keepalived_config(priority);
    let (head, _) = config.split_once("virtual_ipaddress").unwrap();
    let config = format!("{head}notify_master \"/usr/bin/touch {KEEPALIVED_IS_MASTER}\" root\n}}\n");
    Box::new(Keepalived::start(net, dir, OTHER, &config))
}

/// In a cloud, a notify program moves the address, and the virtual router has none.
#[test]
fn virtual_router_without_address_runs_its_notify_programs() {
    in_parallel(|| {
        let is_master = Path::new("/run/haclusterd-is-master");
        let address = format!("['{}']", V2.vip);
        let config = V2.haclusterd_config(150).replace(&address, "[]")
            + &format!("notify_master = ['/usr/bin/touch', '{}']\n", is_master.display());
        let mut pair = Pair::form_with(start_without_address, V2, &config, 100);
        let until_there = |file: &Path| {
            let limit = Instant::now() + timing::PATIENCE;
            while !file.exists() {
                assert!(Instant::now() < limit, "{} does not exist", file.display());
                sleep(SECOND / 20);
            }
        };
        until_there(is_master);
        // Both wait for a master for about the same time after their start, so keepalived may have become one as well.
        sleep(SECOND);
        let _ = fs::remove_file(KEEPALIVED_IS_MASTER);
        sleep(SECOND * 4);
        assert!(!Path::new(KEEPALIVED_IS_MASTER).exists(), "there must be one master");
        pair.stop_haclusterd();
        until_there(Path::new(KEEPALIVED_IS_MASTER));
    });
}

/// Addresses without an interface are on the interface with the virtual MAC, and others on the interface that they
/// name. keepalived puts addresses of the other family on the parent interface.
#[test]
fn with_a_virtual_mac_each_address_is_on_its_configured_interface() {
    in_parallel(|| {
        let all = |sixth| ["vrrp.51 10.0.0.100", sixth, "eth1 10.1.0.100", "blackhole 198.51.100.0/24"];
        let (of_haclusterd, of_keepalived) = (all("vrrp.51 fd00::100"), all("eth0 fd00::100"));
        let config = haclusterd_config(150).replace(" label eth0:web", "") + "virtual_mac = true\n";
        let mut pair = Pair::form_with(start_with_virtual_mac, V3, &config, 100);
        let installed_on = |pair: &Pair, host| {
            pair.until_on(host);
            // keepalived adds and removes its IPv6 address later than the first one.
            let count = if host == OTHER { of_keepalived.len() } else { 0 };
            timing::until("keepalived has changed all its entries", || {
                installed_of(&of_keepalived, pair.net, OTHER).len() == count
            });
            sleep(SECOND / 2);
            [
                installed_of(&of_haclusterd, pair.net, HACLUSTERD),
                installed_of(&of_keepalived, pair.net, OTHER),
            ]
        };
        let on_haclusterd = [of_haclusterd.to_vec(), Vec::new()];
        let on_keepalived = [Vec::new(), of_keepalived.to_vec()];
        assert_eq!(installed_on(&pair, HACLUSTERD), on_haclusterd, "{}", pair.haclusterd.log());
        pair.net.ip(CLIENT, "neigh flush all");
        // The first request after a flush is sometimes lost.
        let answer =
            pair.net.command(CLIENT, "ping").args(["-c3", "-i0.3", "-W2", "fd00::100"]).output().unwrap();
        assert!(answer.status.success(), "{}", String::from_utf8_lossy(&answer.stdout));
        pair.stop_haclusterd();
        assert_eq!(installed_on(&pair, OTHER), on_keepalived, "{}", pair.other.log());
        pair.haclusterd.start();
        assert_eq!(installed_on(&pair, HACLUSTERD), on_haclusterd, "{}", pair.haclusterd.log());
    });
}

/// Removes the routes and rules by a reload, and adds them again. Nothing else changes.
fn check_reload_of_routes(pair: &Pair) {
    let whole = pair.haclusterd.config();
    let without = whole.lines().filter(|line| !line.starts_with("routes") && !line.starts_with("rules"));
    pair.reload(&without.map(|line| format!("{line}\n")).collect::<String>());
    let limit = Instant::now() + timing::PATIENCE;
    while installed(pair.net, HACLUSTERD) != ALL[..3] {
        assert!(Instant::now() < limit, "{:?}\n{}", installed(pair.net, HACLUSTERD), pair.haclusterd.log());
        sleep(Duration::from_millis(20));
    }
    pair.reload(&whole);
    pair.until_everything_is_on(HACLUSTERD);
    assert!(!pair.haclusterd.log().contains("its interface or addresses changed in the configuration"));
}

/// Checks that the address on eth1 was announced on eth1.
fn check_announcement_on_eth1(pair: &Pair) {
    let known = String::from_utf8(
        pair.net.ip(CLIENT, &format!("neigh show {ETH1_ADDRESS} dev c{HACLUSTERD}")).stdout,
    );
    let known = known.unwrap();
    assert!(known.contains("lladdr") && !known.contains(STALE_MAC), "{known}");
}

/// Checks that the interface of an address counts, as with keepalived.
fn check_link_of_eth1_counts(pair: &Pair) {
    pair.net.ip(HACLUSTERD, "link set eth1 down");
    pair.until_on(OTHER);
    pair.net.ip(HACLUSTERD, "link set eth1 up");
    pair.until_everything_is_on(HACLUSTERD);
}
