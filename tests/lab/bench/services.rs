//! Runs the same virtual servers with keepalived and haclusterd, one after the other on the same host: `make bench NAME=services`.

use crate::net::{CLIENT, Net};
use crate::nginx::Nginx;
use crate::node::Node;
use crate::rival::Keepalived;
use crate::{benchmark, client};
use rustix::process::Signal;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::{Duration, Instant};

const SECOND: Duration = Duration::from_secs(1);
const BALANCER: usize = 1;
const ROUNDS: u32 = 5;

/// The load balancer's host.
struct Balancer {
    node: Node,
    dir: PathBuf,
}

#[test]
#[ignore = "it measures: make bench NAME=services"]
fn load_balancing_compared_with_keepalived() {
    benchmark(|| {
        let (dir, net) = (tempfile::tempdir().unwrap(), Net::new(3));
        let node = Node::new(net, dir.path().join("node"), BALANCER);
        let mut balancer = Balancer { node, dir: dir.path().join("keepalived") };
        let [_server, mut victim] =
            [2, 3].map(|host| Nginx::new(net, dir.path().join(host.to_string()), host));
        prepare(net);
        println!("\n| Median | keepalived | haclusterd | Ratio |\n|---|---|---|---|");
        for (method, server, last) in
            [("DR", "10.0.0.12", 100), ("NAT", "10.1.0.12", 101), ("TUN", "10.0.0.12", 102)]
        {
            let vip = SocketAddr::from(([10, 0, 0, last], 80));
            let config = virtual_server(vip, method, &real_server(server, CHECK));
            balancer.compare(&format!("requests per second, {method}"), &config, ROUNDS, |_| {
                until_servers(1);
                sleep(SECOND);
                net.inside(CLIENT, move || requests_per_second(vip)).join().unwrap()
            });
        }
        let servers: String = (1..100).map(|host| real_server(&format!("10.2.0.{host}"), CHECK)).collect();
        let vip = |port| SocketAddr::from(([10, 0, 0, 100], port));
        let config = virtual_server(vip(80), "NAT", &(servers + &real_server("10.0.0.13", CHECK)));
        balancer.compare("ms until a dead one of 100 servers is removed", &config, ROUNDS, |round| {
            until_servers(100);
            // keepalived runs its first check up to two intervals after its start, and does not repeat that one.
            sleep(SECOND * 3 + SECOND * round / ROUNDS);
            victim.kill();
            let took = until_servers(99);
            victim.start();
            took
        });
        let servers = real_server("10.0.0.12", "") + &real_server("10.0.0.13", "");
        let config: String = (1..=10_000).map(|port| virtual_server(vip(port), "NAT", &servers)).collect();
        balancer.compare("ms until 10,000 services run", &config, 1, |_| {
            let began = Instant::now();
            let last =
                || net.command(BALANCER, "ipvsadm").args(["-Ln", "-t", "10.0.0.100:10000"]).output().unwrap();
            while !String::from_utf8_lossy(&last().stdout).contains("10.0.0.13") {
                sleep(SECOND / 2);
            }
            began.elapsed().as_secs_f64() * 1000.0
        });
    });
}

impl Balancer {
    /// Prints the medians of what `measure` returns for each program. It gets the number of the round.
    fn compare(&mut self, what: &str, config: &str, rounds: u32, mut measure: impl FnMut(u32) -> f64) {
        let mut results = [Vec::new(), Vec::new()];
        for round in 0..rounds {
            let mut keepalived = Keepalived::start(Net, self.dir.clone(), BALANCER, config);
            results[0].push(measure(round));
            keepalived.stop();
            Net.must(BALANCER, "ipvsadm -C");
            self.node.start_with(&["--keepalived-conf", self.dir.join("keepalived.conf").to_str().unwrap()]);
            results[1].push(measure(round));
            self.node.signal(Signal::TERM);
            self.node.reap();
            assert_eq!(count_servers(), 0, "{}", self.node.log());
        }
        let [theirs, ours] = results.map(|mut all| {
            all.sort_by(f64::total_cmp);
            all[all.len() / 2]
        });
        println!("| {what} | {theirs:.0} | {ours:.0} | {:.2} |", ours / theirs);
    }
}

/// Makes host 2 a real server for each method, and gives it a hundred addresses.
fn prepare(net: Net) {
    (1..=2).for_each(|host| net.second_path(host));
    (100..=102).for_each(|last| drop(net.ip(BALANCER, &format!("address add 10.0.0.{last} dev eth0"))));
    net.must(BALANCER, "sysctl net.ipv4.ip_forward=1 net.ipv4.vs.expire_nodest_conn=1");
    net.ip(BALANCER, "route add 10.2.0.0/24 via 10.0.0.12");
    net.must(2, "sysctl net.ipv4.conf.all.arp_ignore=1 net.ipv4.conf.all.arp_announce=2");
    for command in [
        "address add 10.0.0.100 dev lo",
        "address add 10.2.0.1/24 dev lo",
        "rule add from 10.1.0.12 to 10.0.0.10 table 5",
        "route add default via 10.1.0.11 table 5",
        "link add tunnel up type ipip local 10.0.0.12",
        "address add 10.0.0.102 dev tunnel",
    ] {
        net.ip(2, command);
    }
}

const CHECK: &str = "HTTP_GET {\ndelay_loop 1\nretry 1\ndelay_before_retry 1\nurl {\npath /\n}\n}\n";

fn virtual_server(vip: SocketAddr, method: &str, servers: &str) -> String {
    format!(
        "virtual_server {} {} {{\nprotocol TCP\nlb_algo rr\nlb_kind {method}\n{servers}}}\n",
        vip.ip(),
        vip.port()
    )
}

fn real_server(address: &str, check: &str) -> String {
    format!("real_server {address} 80 {{\n{check}}}\n")
}

fn count_servers() -> usize {
    let table = Net.inside(BALANCER, || fs::read_to_string("/proc/thread-self/net/ip_vs")).join().unwrap();
    // The heading also has an arrow.
    table.unwrap().matches("->").count() - 1
}

/// Returns the milliseconds until the kernel has this number of real servers.
fn until_servers(count: usize) -> f64 {
    let began = Instant::now();
    while count_servers() != count {
        assert!(began.elapsed() < SECOND * 30, "the kernel does not get {count} servers");
        sleep(SECOND / 50);
    }
    began.elapsed().as_secs_f64() * 1000.0
}

/// Sends one request after the other for a second, each over a new connection.
fn requests_per_second(vip: SocketAddr) -> f64 {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (began, mut count) = (Instant::now(), 0.0);
    while began.elapsed() < SECOND {
        runtime.block_on(client::send_request(vip, client::REQUEST_TIMEOUT)).answer.unwrap();
        count += 1.0;
    }
    count / began.elapsed().as_secs_f64()
}
