//! Compares planned switchovers of haclusterd and keepalived: `make bench NAME=planned`.
//!
//! During each switchover, [`CLIENTS`] clients wait for a page that takes [`PAGE_TIME`] behind nginx. [`HTTP3_CLIENTS`] more do so over
//! QUIC, each on one connection. Another client opens a new connection every 2 ms.

use crate::benchmark;
use crate::client::{self, REQUEST_INTERVAL};
use crate::finishing::{add_check, failure_file, request, start_backend};
use crate::lab::{ClientThread, Lab};
use crate::net::{CLIENT, Net};
use crate::nginx::Nginx;
use crate::quic;
use crate::rival::{Keepalived, VIP};
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};

const ROUNDS: usize = 5;
const CLIENTS: usize = 200;
const HTTP3_CLIENTS: usize = 20;
const PAGE_TIME: Duration = Duration::from_millis(300);
/// Clients wait this long for a page.
const PAGE_TIMEOUT: Duration = Duration::from_secs(2);
/// Time before and after a switchover in which new connections are observed.
const MARGIN: Duration = Duration::from_millis(200);
const SWITCHOVER_TIMEOUT: Duration = Duration::from_secs(15);

/// Three hosts, of which lb1 is the best one and takes the VIP back.
trait System {
    fn net(&self) -> Net;
    fn stop(&mut self);
    fn start(&mut self);
    fn set_priority(&mut self, from: u8, to: u8);
    /// The check on lb1 fails while this file exists and contains a 1.
    fn failure_file(&self) -> PathBuf;
}

/// A switchover from lb1 to another host, and the one back.
type Step<S> = fn(&mut S);
type Case<S> = [(&'static str, Step<S>); 2];

fn cases<S: System>() -> Vec<Case<S>> {
    vec![
        [("daemon stops", S::stop), ("daemon starts, takes the VIP back", S::start)],
        [
            ("priority is lowered", |system| system.set_priority(150, 50)),
            ("priority is raised", |system| system.set_priority(50, 150)),
        ],
        [
            ("a check fails", |system| fs::write(system.failure_file(), "1").unwrap()),
            ("the check passes again", |system| fs::remove_file(system.failure_file()).unwrap()),
        ],
    ]
}

impl System for Lab {
    fn net(&self) -> Net {
        self.net
    }

    fn stop(&mut self) {
        self.node(1).signal(Signal::TERM);
        self.node(1).reap();
    }

    fn start(&mut self) {
        self.node(1).start();
    }

    fn set_priority(&mut self, from: u8, to: u8) {
        let config = self.node(1).config();
        self.node(1).set_config(&config.replace(&format!("priority = {from}"), &format!("priority = {to}")));
        self.node(1).signal(Signal::HUP);
    }

    fn failure_file(&self) -> PathBuf {
        failure_file(&self.nodes[0])
    }
}

struct KeepalivedHosts {
    net: Net,
    hosts: Vec<(Keepalived, Nginx)>,
    dir: tempfile::TempDir,
}

impl KeepalivedHosts {
    fn start() -> KeepalivedHosts {
        let (net, dir) = (Net::new(3), tempfile::tempdir().unwrap());
        let host = |host: usize| {
            let nginx = Nginx::new(net, dir.path().join(format!("nginx{host}")), host);
            let config = format!(
                "global_defs {{\n router_id lb{host}\n script_user root\n}}\n\
                 vrrp_script check {{\n script \"/usr/bin/test ! -e {}\"\n interval 1\n fall 1\n rise 1\n}}\n\
                 vrrp_instance web {{\n state BACKUP\n interface eth0\n virtual_router_id 51\n priority {}\n \
                 virtual_ipaddress {{\n {VIP}/24\n }}\n track_script {{\n check\n }}\n}}\n",
                dir.path().join(format!("failure{host}")).display(),
                [150, 100, 90][host - 1]
            );
            (Keepalived::start(net, dir.path().join(format!("lb{host}")), host, &config), nginx)
        };
        KeepalivedHosts { net, hosts: (1..=3).map(host).collect(), dir }
    }
}

impl Drop for KeepalivedHosts {
    fn drop(&mut self) {
        self.net.end();
    }
}

impl System for KeepalivedHosts {
    fn net(&self) -> Net {
        self.net
    }

    fn stop(&mut self) {
        self.hosts[0].0.stop();
    }

    fn start(&mut self) {
        self.hosts[0].0.start_again();
    }

    fn set_priority(&mut self, from: u8, to: u8) {
        self.hosts[0].0.reload(&format!("priority {from}"), &format!("priority {to}"));
    }

    fn failure_file(&self) -> PathBuf {
        self.dir.path().join("failure1")
    }
}

/// Waits until only this host has the VIP, or with `any_other`, only another one.
fn until_moved(net: Net, host: usize, any_other: bool) {
    let began = Instant::now();
    let has_vip = |host| !net.ip(host, &format!("address show dev eth0 to {VIP}")).stdout.is_empty();
    loop {
        let holders: Vec<usize> = (1..=3).filter(|host| has_vip(*host)).collect();
        if holders.len() == 1 && (holders[0] == host) != any_other {
            return;
        }
        assert!(began.elapsed() < SWITCHOVER_TIMEOUT, "the VIP is on {holders:?}");
        sleep(Duration::from_millis(5));
    }
}

/// Starts a client that requests one page after the other until `is_over`, or until it loses one.
fn start_client(net: Net, is_over: Arc<AtomicBool>) -> JoinHandle<Result<(), String>> {
    net.inside(CLIENT, move || {
        let path = format!("/slow/{}", PAGE_TIME.as_millis());
        while !is_over.load(Ordering::Relaxed) {
            request(SocketAddr::new(VIP, 80), &path, PAGE_TIMEOUT)?;
        }
        Ok(())
    })
}

/// Like [`start_client`], for HTTP/3. Its result is the longest delay of a page.
fn start_http3_client(net: Net, is_over: Arc<AtomicBool>) -> JoinHandle<Result<Duration, String>> {
    let client = quic::Client::connect(net, VIP, PAGE_TIMEOUT).unwrap();
    std::thread::spawn(move || {
        let mut longest = Duration::ZERO;
        while !is_over.load(Ordering::Relaxed) {
            let began = Instant::now();
            client.request(PAGE_TIME, PAGE_TIMEOUT)?;
            longest = longest.max(began.elapsed().saturating_sub(PAGE_TIME));
        }
        Ok(longest)
    })
}

/// What clients have noticed in all rounds of a switchover.
#[derive(Default)]
struct Noticed {
    lost: usize,
    /// The longest gap of each round.
    gaps: Vec<Duration>,
    lost_of_http3: usize,
    /// The longest delay of a page that has arrived.
    delay_of_http3: Option<Duration>,
}

impl Noticed {
    fn columns(&self) -> [String; 4] {
        let mut gaps = self.gaps.clone();
        gaps.sort_unstable();
        [
            self.lost.to_string(),
            gaps[gaps.len() / 2].as_millis().to_string(),
            self.lost_of_http3.to_string(),
            self.delay_of_http3.map_or("-".into(), |delay| delay.as_millis().to_string()),
        ]
    }
}

type Results = BTreeMap<&'static str, Noticed>;

fn measure<S: System>(system: &mut S, cases: &[Case<S>]) -> Results {
    let net = system.net();
    for host in 1..=3 {
        start_backend(net, host);
        quic::start_server(net, host);
    }
    // The daemon looks for listeners every 2 s.
    sleep(Duration::from_secs(3));
    until_moved(net, 1, false);
    let mut results = Results::new();
    for _ in 0..ROUNDS {
        for ((name, step), leaves) in cases.iter().flat_map(|[there, back]| [(there, true), (back, false)]) {
            // keepalived takes a VIP back only after some seconds.
            sleep(MARGIN);
            let web = ClientThread::start(net, VIP, REQUEST_INTERVAL);
            sleep(MARGIN);
            let is_over = Arc::new(AtomicBool::new(false));
            let clients: Vec<_> = (0..CLIENTS).map(|_| start_client(net, is_over.clone())).collect();
            let http3: Vec<_> =
                (0..HTTP3_CLIENTS).map(|_| start_http3_client(net, is_over.clone())).collect();
            sleep(PAGE_TIME * 2);
            step(system);
            until_moved(net, 1, leaves);
            sleep(MARGIN);
            is_over.store(true, Ordering::Relaxed);

            let noticed = results.entry(*name).or_default();
            noticed.lost += clients.into_iter().filter_map(|client| client.join().unwrap().err()).count();
            for client in http3 {
                let delay = client.join().unwrap().inspect_err(|why| println!("{name}: {why}")).ok();
                noticed.lost_of_http3 += usize::from(delay.is_none());
                noticed.delay_of_http3 = noticed.delay_of_http3.max(delay);
            }
            noticed.gaps.push(client::report(&web.end()).gap);
        }
    }
    results
}

#[test]
#[ignore = "it measures: make bench NAME=planned"]
fn slow_pages_lost_in_planned_switchovers() {
    benchmark(|| {
        let mut lab = Lab::form_with(&["member"; 3], "10.0.0.100/24", add_check);
        let commands: [Case<Lab>; 2] = [
            [
                ("an operator moves it", |lab| drop(lab.nodes[0].must(&["move", "10.0.0.100", "lb2"]))),
                ("an operator moves it back", |lab| drop(lab.nodes[0].must(&["move", "10.0.0.100", "auto"]))),
            ],
            [
                ("standby", |lab| drop(lab.nodes[0].must(&["standby"]))),
                ("end of standby", |lab| drop(lab.nodes[0].must(&["unstandby"]))),
            ],
        ];
        let all: Vec<Case<Lab>> = cases().into_iter().chain(commands).collect();
        let results = measure(&mut lab, &all);
        drop(lab);
        let keepalived_results = measure(&mut KeepalivedHosts::start(), &cases());

        println!(
            "\n| Switchover | Lost of {} pages: keepalived, haclusterd | Longest gap, ms: median | HTTP/3: lost of {} | Longest delay, ms |",
            ROUNDS * CLIENTS,
            ROUNDS * HTTP3_CLIENTS
        );
        println!("|---|---|---|---|---|");
        for (name, _) in all.iter().flatten() {
            let theirs = keepalived_results.get(name).map_or(["-"; 4].map(String::from), Noticed::columns);
            let cells =
                theirs.iter().zip(results[name].columns()).map(|(one, other)| format!("{one}, {other}"));
            println!("| {name} | {} |", Vec::from_iter(cells).join(" | "));
        }
    });
}
