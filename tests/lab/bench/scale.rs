//! Measures how the cost of a node and the time of a failover depend on the number of nodes and VIPs. Run
//! `make bench NAME=scale`, which writes docs/development/benchmarks/growth.

use super::arp::Recording;
use super::growth;
use super::meter::{Cost, Meter};
use super::system::System;
use crate::lab::Lab;
use crate::net::{CLIENT, Net};
use crate::nginx::Nginx;
use crate::node::Node;
use crate::rival::{Check, Keepalived};
use crate::{PID_NAMESPACE, netns};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use std::net::Ipv4Addr;
use std::process::Stdio;
use std::thread::sleep;
use std::time::{Duration, Instant};

const TEST_NAME: &str = "bench::scale::growth";
const PART_VARIABLE: &str = "SCALE_PART";
const RESULT_PREFIX: &str = "SCALE ";
/// Numbers of nodes and VIPs. All nodes share the processors, and 40 that start together overload two.
const SIZES: [&str; 8] =
    ["3 1", "3 1 keepalived", "3 100", "3 1000", "3 1000 keepalived", "2 600", "10 1", "30 1"];
/// Longer than any failover.
const TAKEOVER_TIME: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(500);
/// Duration of the measurement at rest.
const MEASURED_TIME: Duration = Duration::from_secs(20);
/// Time for the cluster to settle before a measurement.
const SETTLE_TIME: Duration = Duration::from_secs(12);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);
/// Address of the first VIP. The others follow it.
const FIRST_VIP: u32 = u32::from_be_bytes([10, 2, 0, 0]);

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Takeover {
    /// Time from the fault until the first and the last VIP was announced.
    pub first: Duration,
    pub last: Duration,
    /// The most ARP packets of one host within a second.
    pub arp_peak: usize,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Figures {
    pub nodes: usize,
    pub vips: usize,
    pub owner: Cost,
    /// A voter that owns no VIP, or keepalived's backup.
    pub another: Cost,
    /// The last node that has joined and does not vote.
    pub last: Option<Cost>,
    /// ARP broadcasts of all hosts during the measurement at rest.
    pub broadcasts: usize,
    pub stopped: Takeover,
    pub cut_off: Takeover,
    /// `None`: the program is keepalived.
    pub cluster: Option<ClusterTimes>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct ClusterTimes {
    /// Until all nodes use a VIP that one node has added.
    pub vip_added: Duration,
    pub started: Duration,
    /// Only for a pair.
    pub paused: Option<Duration>,
}

#[test]
#[ignore = "it measures: make bench NAME=scale"]
fn growth() {
    if netns::is_inside() {
        let part = std::env::var(PART_VARIABLE).unwrap();
        let size: Vec<usize> = part.split(' ').filter_map(|word| word.parse().ok()).collect();
        let measure = if part.ends_with("keepalived") { measure_keepalived } else { measure };
        return println!("\n{RESULT_PREFIX}{}", serde_json::to_string(&measure(size[0], size[1])).unwrap());
    }

    let mut all: Vec<Figures> = Vec::new();
    for part in std::env::var("SCALE").map_or(SIZES.map(String::from).to_vec(), |size| vec![size]) {
        let mut command = netns::test_command(TEST_NAME, &PID_NAMESPACE);
        let output = command.env(PART_VARIABLE, part).stderr(Stdio::inherit()).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{text}");

        let line = text.lines().find_map(|line| line.strip_prefix(RESULT_PREFIX)).unwrap();
        all.push(serde_json::from_str(line).unwrap());
        let newest = &all[all.len() - 1..];
        println!("\n{}\n{}\n{}", growth::costs(newest), growth::moves(newest), growth::times(newest));
    }
    growth::write(&all, all.len() == SIZES.len());
}

fn measure(nodes: usize, vips: usize) -> Figures {
    let mut lab = Lab::create(&vec!["member"; nodes], "10.2.0.0/32", |_| ());
    lab.nodes[1..].iter_mut().for_each(Node::start);
    lab.net.ip(CLIENT, "route add 10.2.0.0/16 dev eth0");
    wait_for_one_owner(&lab, 1);
    lab.until("the voters are complete", |lab| voters(lab).len() == nodes.min(3));
    add_vips(&lab, vips);
    wait_for_one_owner(&lab, vips);

    let started = measure_start(&mut lab);
    sleep(SETTLE_TIME);
    let first = wait_for_one_owner(&lab, vips);

    let voters = voters(&lab);
    let voter = voters.iter().copied().find(|host| *host != first).unwrap();
    let last = (1..=nodes).rfind(|host| !voters.contains(host)).unwrap_or(voter);
    let meters = [first, voter, last].map(|host| Meter::start(host, vec![lab.nodes[host - 1].pid()]));
    let broadcasts = Recording::during(lab.net, None, || sleep(MEASURED_TIME)).broadcasts();
    let [owner, another, last] = meters.map(|meter| meter.read());

    let began = Instant::now();
    lab.nodes[0].must(&["vip", "add", "10.3.0.1/32", "--name", "extra", "--force"]);
    let vip_added = began.elapsed();
    // Each node tells all others of each change, and here they share the processors.
    let news_time = Duration::from_millis((nodes * nodes) as u64);
    sleep(news_time);
    lab.nodes[0].must(&["vip", "remove", "extra"]);
    sleep(news_time);

    let paused = (nodes == 2).then(|| measure_pause(&lab, vips, first));
    let second = wait_for_one_owner(&lab, vips);
    let stopped = measure_takeover(lab.net, vips, second, || lab.stop(second));
    lab.start(second);
    wait_for_one_owner(&lab, vips);
    sleep(SETTLE_TIME);
    let third = wait_for_one_owner(&lab, vips);
    let cut_off = measure_takeover(lab.net, vips, third, || lab.net.cut(third));

    let last = (nodes > 3).then_some(last);
    let cluster = Some(ClusterTimes { vip_added, started, paused });
    Figures { nodes, vips, owner, another, last, broadcasts, stopped, cut_off, cluster }
}

/// With all addresses in one instance, and a script that requests a page from nginx each second.
fn measure_keepalived(nodes: usize, vips: usize) -> Figures {
    let dir = tempfile::tempdir().unwrap();
    let net = Net::new(nodes);
    let further: Vec<_> =
        (FIRST_VIP..).take(vips).skip(1).map(|bits| Ipv4Addr::from_bits(bits).to_string()).collect();

    let (mut hosts, mut servers) = (Vec::new(), Vec::new());
    for host in 1..=nodes {
        let place = dir.path().join(format!("lb{host}"));
        let nginx = Nginx::new(net, place.join("nginx"), host);
        let script = Check::Http.write(place.join("check"), &nginx);
        servers.push(nginx);

        let config = format!(
            "vrrp_script nginx {{\n script \"{}\"\n user root\n interval 1\n}}\n\
             vrrp_instance web {{\n interface eth0\n virtual_router_id 51\n priority {}\n track_script {{\n nginx\n }}\n \
             virtual_ipaddress {{\n 10.2.0.0\n }}\n virtual_ipaddress_excluded {{\n{}\n }}\n}}\n",
            script.display(),
            200 / host,
            further.join("\n")
        );
        hosts.push(Keepalived::start(net, place, host, &config));
    }
    sleep(SETTLE_TIME);

    let meters = [1, 2].map(|host| Meter::start(host, hosts[host - 1].pids()));
    let broadcasts = Recording::during(net, None, || sleep(MEASURED_TIME)).broadcasts();
    let [owner, another] = meters.map(|meter| meter.read());

    let stopped = measure_takeover(net, vips, 1, || hosts[0].stop());
    let cut_off = measure_takeover(net, vips, 2, || net.cut(2));
    Figures { nodes, vips, owner, another, last: None, broadcasts, stopped, cut_off, cluster: None }
}

fn voters(lab: &Lab) -> Vec<usize> {
    let status = lab.nodes[0].ask("status").unwrap();
    let names = status["cluster"]["voters"].as_array().unwrap();
    names.iter().map(|name| name.as_str().unwrap().trim_start_matches("lb").parse().unwrap()).collect()
}

/// Adds more VIPs to the configuration of all nodes.
pub fn add_vips(lab: &Lab, vips: usize) {
    if vips == 1 {
        return;
    }
    let one = |number: u32| {
        format!("\n[[vip]]\naddresses = [\"{}/32\"]\n", Ipv4Addr::from_bits(FIRST_VIP + number))
    };
    let more: String = (1..u32::try_from(vips).unwrap()).map(one).collect();
    for node in &lab.nodes {
        node.set_config(&(node.config() + &more));
        node.signal(Signal::HUP);
    }
}

/// Waits until one node owns all VIPs and all nodes know it. Returns this node.
pub fn wait_for_one_owner(lab: &Lab, vips: usize) -> usize {
    let limit = Instant::now() + SETTLE_TIMEOUT;
    loop {
        sleep(Duration::from_millis(500));
        let owners = |host: usize| -> Vec<String> {
            let status = lab.nodes[host - 1].ask("status").unwrap_or_default();
            if status["cluster"]["members_alive"] != lab.nodes.len() {
                return Vec::new();
            }
            let all = status["vips"].as_array().cloned().unwrap_or_default();
            all.iter().filter_map(|vip| Some(vip["owner"].as_str()?.to_owned())).collect()
        };
        let (one, last) = (owners(1), owners(lab.nodes.len()));
        if one.len() == vips && one == last && one.iter().all(|owner| *owner == one[0]) {
            return one[0].trim_start_matches("lb").parse().unwrap();
        }
        assert!(Instant::now() < limit, "not within {SETTLE_TIMEOUT:?}: one node owns all VIPs");
    }
}

/// Measures when another host than `owner` announces each VIP for the first time after the fault.
fn measure_takeover(net: Net, vips: usize, owner: usize, inject: impl FnOnce()) -> Takeover {
    let mut injected_at = Instant::now();
    let recording = Recording::during(net, Some(owner), || {
        injected_at = Instant::now();
        inject();
        sleep(TAKEOVER_TIME);
    });

    let times = recording.first_announcements();
    assert_eq!(times.len(), vips, "announced VIPs");
    Takeover {
        first: times[0] - injected_at,
        last: times[vips - 1] - injected_at,
        arp_peak: recording.peak(),
    }
}

/// Pauses the owner's daemon. Returns for how long after that the hosts had too many or too few addresses.
fn measure_pause(lab: &Lab, vips: usize, owner: usize) -> Duration {
    lab.nodes[owner - 1].signal(Signal::STOP);
    sleep(PAUSE);
    lab.nodes[owner - 1].signal(Signal::CONT);

    let began = Instant::now();
    let mut wrong_for = Duration::ZERO;
    while began.elapsed() < wrong_for + TAKEOVER_TIME {
        let count = |host| lab.net.must(host, "ip address show eth0").matches("inet 10.2.").count();
        if (1..=lab.nodes.len()).map(count).sum::<usize>() != vips {
            wrong_for = began.elapsed();
        }
        assert!(wrong_for < SETTLE_TIMEOUT, "not within {SETTLE_TIMEOUT:?}: each VIP has one owner");
        sleep(Duration::from_millis(50));
    }
    wrong_for
}

/// Kills all daemons, and starts them together. Returns the time until each has settled.
fn measure_start(lab: &mut Lab) -> Duration {
    lab.nodes.iter_mut().for_each(Node::kill);
    sleep(TAKEOVER_TIME);

    let began = Instant::now();
    lab.nodes.iter_mut().for_each(Node::start);
    for node in &lab.nodes {
        while !has_settled(node) {
            assert!(began.elapsed() < SETTLE_TIMEOUT, "not within {SETTLE_TIMEOUT:?}: all nodes settle");
            sleep(Duration::from_millis(200));
        }
    }
    began.elapsed()
}

/// Daemons that share the processors delay each other, and warn of that for minutes.
fn has_settled(node: &Node) -> bool {
    let status = node.ask("status").unwrap_or_default();
    let Some(problems) = status["health"]["problems"].as_array() else { return false };
    problems.iter().all(|problem| problem["code"] == "host_paused" || problem["code"] == "host_overloaded")
}
