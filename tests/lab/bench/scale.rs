//! Measures how the cost of a node and the time of a failover depend on the number of nodes and VIPs. Run
//! `make bench-scale`, which writes docs/development/benchmarks/growth.

use super::growth;
use super::system::System;
use crate::lab::Lab;
use crate::nemesis::packet::{Capture, Frame};
use crate::nemesis::question::Condition;
use crate::net::{CLIENT, Net};
use crate::{PID_NAMESPACE, netns};
use haclusterd_proto::arp;
use rustix::process::{Pid, Signal};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};

const TEST_NAME: &str = "bench::scale::growth";
const PART_VARIABLE: &str = "SCALE_PART";
const RESULT_PREFIX: &str = "SCALE ";
/// Numbers of nodes and VIPs. All nodes share the processors, and 50 that start together overload two.
const SIZES: [(usize, usize); 7] = [(3, 1), (3, 10), (3, 100), (3, 1000), (5, 1), (10, 1), (30, 1)];
/// Duration of the measurement at rest.
const MEASURED_TIME: Duration = Duration::from_secs(20);
/// Time for the cluster to settle before a measurement.
const SETTLE_TIME: Duration = Duration::from_secs(12);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);
/// Address of the first VIP. The others follow it.
const FIRST_VIP: u32 = u32::from_be_bytes([10, 2, 0, 0]);

/// What a node uses at rest. Rates are per second.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Cost {
    pub cpu_percent: f64,
    pub resident_mb: f64,
    pub packets_out: f64,
    pub packets_in: f64,
    pub kbit_out: f64,
    pub wakeups: f64,
}

/// Milliseconds from the fault until the first and the last VIP was announced.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Takeover {
    pub first: f64,
    pub last: f64,
    pub announced: usize,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Figures {
    pub nodes: usize,
    pub vips: usize,
    pub owner: Cost,
    /// A voter that owns no VIP.
    pub another: Cost,
    /// The last node that has joined and does not vote.
    pub last: Option<Cost>,
    /// Milliseconds until all nodes use a VIP that one node has added.
    pub vip_added: f64,
    pub stopped: Takeover,
    pub cut_off: Takeover,
}

#[test]
#[ignore = "it measures: make bench-scale"]
fn growth() {
    if netns::is_inside() {
        let part: Vec<usize> =
            std::env::var(PART_VARIABLE).unwrap().split(' ').map(|number| number.parse().unwrap()).collect();
        return measure(part[0], part[1]);
    }
    let sizes = SIZES.map(|(nodes, vips)| format!("{nodes} {vips}"));
    let mut all: Vec<Figures> = Vec::new();
    for part in std::env::var("SCALE").map_or(sizes.to_vec(), |size| vec![size]) {
        let mut command = netns::test_command(TEST_NAME, &PID_NAMESPACE);
        let output = command.env(PART_VARIABLE, part).stderr(Stdio::inherit()).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{text}");
        let line = text.lines().find_map(|line| line.strip_prefix(RESULT_PREFIX)).unwrap();
        let figures: Figures = serde_json::from_str(line).unwrap();
        print(&figures);
        all.push(figures);
    }
    growth::write(&all, all.len() == SIZES.len());
}

fn print(of: &Figures) {
    let Figures { vips, vip_added, stopped, cut_off, .. } = of;
    println!("\n{}", growth::costs(std::slice::from_ref(of)));
    println!("vip add: in force on all nodes after {vip_added:.0} ms");
    for (name, seen) in [("stop", stopped), ("cut", cut_off)] {
        println!(
            "{name}: first announced after {:.1} ms, last {:.1} ms later ({} of {vips})",
            seen.first,
            seen.last - seen.first,
            seen.announced
        );
    }
}

fn measure(nodes: usize, vips: usize) {
    println!();
    let mut lab = Lab::create(&vec!["member"; nodes], "10.2.0.0/32", |_| ());
    lab.nodes[1..].iter_mut().for_each(|node| node.start());
    lab.net.ip(CLIENT, "route add 10.2.0.0/16 dev eth0");
    wait_for_one_owner(&lab, 1);
    add_vips(&lab, vips);
    wait_for_one_owner(&lab, vips);
    sleep(SETTLE_TIME);
    let first = wait_for_one_owner(&lab, vips);
    let voters = voters(&lab);
    let voter = voters.iter().copied().find(|host| *host != first).unwrap();
    let last = (1..=nodes).rfind(|host| !voters.contains(host)).unwrap_or(voter);
    let [owner, voter, last] = [first, voter, last].map(|host| Meter::start(&lab, host));
    sleep(MEASURED_TIME);
    let (owner, voter, last) = (owner.read(&lab), voter.read(&lab), last.read(&lab));
    let began = Instant::now();
    lab.nodes[0].must(&["vip", "add", "10.3.0.1/32", "--name", "extra", "--force"]);
    let vip_added = began.elapsed().as_secs_f64() * 1000.0;
    // Each node tells all others of each change, and here they share the processors.
    let news_time = Duration::from_millis((nodes * nodes) as u64);
    sleep(news_time);
    lab.nodes[0].must(&["vip", "remove", "extra"]);
    sleep(news_time);
    let stopped = measure_takeover(&mut lab, vips, first, |lab| lab.stop(first));
    lab.start(first);
    wait_for_one_owner(&lab, vips);
    sleep(SETTLE_TIME);
    let second = wait_for_one_owner(&lab, vips);
    let cut_off = measure_takeover(&mut lab, vips, second, |lab| lab.net.cut(second));
    let last = (nodes > 3).then_some(last);
    let figures = Figures { nodes, vips, owner, another: voter, last, vip_added, stopped, cut_off };
    println!("{RESULT_PREFIX}{}", serde_json::to_string(&figures).unwrap());
}

fn voters(lab: &Lab) -> Vec<usize> {
    let status = lab.nodes[0].ask("status").unwrap();
    let names = status["cluster"]["voters"].as_array().unwrap();
    names.iter().map(|name| name.as_str().unwrap().trim_start_matches("lb").parse().unwrap()).collect()
}

/// Adds more VIPs to the configuration of all nodes.
fn add_vips(lab: &Lab, vips: usize) {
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
fn wait_for_one_owner(lab: &Lab, vips: usize) -> usize {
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
fn measure_takeover(lab: &mut Lab, vips: usize, owner: usize, inject: impl FnOnce(&mut Lab)) -> Takeover {
    // The owner repeats its own announcements every 30 s. Each frame also reaches the bridge itself.
    let ignored_ports = [Some(owner), None].map(|host| lab.net.port_index(host));
    let stop: Arc<AtomicBool> = Arc::default();
    let end = stop.clone();
    let recorder: JoinHandle<Vec<Frame>> = lab.net.inside_switch(move || record_announcements(&end));
    sleep(Duration::from_millis(100));
    let injected_at = Instant::now();
    inject(lab);
    // Longer than the longest lease.
    sleep(Duration::from_secs(4));
    stop.store(true, Ordering::Relaxed);
    let mut since: BTreeMap<u32, Instant> = BTreeMap::new();
    for frame in recorder.join().unwrap().into_iter().filter(|frame| !ignored_ports.contains(&frame.ifindex))
    {
        let vip = u32::from_be_bytes(frame.bytes[28..32].try_into().unwrap());
        if vip.wrapping_sub(FIRST_VIP) < u32::try_from(vips).unwrap() && frame.at > injected_at {
            since.entry(vip).or_insert(frame.at);
        }
    }
    let mut times: Vec<f64> = since.values().map(|at| (*at - injected_at).as_secs_f64() * 1000.0).collect();
    times.sort_by(f64::total_cmp);
    assert!(!times.is_empty(), "nothing was announced");
    Takeover { first: times[0], last: times[times.len() - 1], announced: times.len() }
}

/// Records gratuitous ARP messages: those whose sender and target address are the same.
fn record_announcements(stop: &AtomicBool) -> Vec<Frame> {
    let announced: Vec<Condition> = vec![(2, 12, arp::ETHERTYPE.into())];
    let mut capture = Capture::open(&[announced]);
    let mut frames = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        frames.extend(
            capture
                .read()
                .filter(|frame| frame.bytes.len() >= 42 && frame.bytes[28..32] == frame.bytes[38..42]),
        );
    }
    assert_eq!(capture.lost(), 0, "frames were lost, so the measurement is incomplete");
    frames
}

/// What a node had used at the start of a measurement.
struct Meter {
    host: usize,
    at: Instant,
    usage: Usage,
}

#[derive(Clone, Copy)]
struct Usage {
    cpu: f64,
    packets: [f64; 2],
    bytes: f64,
    wakeups: f64,
}

impl Meter {
    fn start(lab: &Lab, host: usize) -> Meter {
        Meter { host, at: Instant::now(), usage: usage(lab, host) }
    }

    fn read(&self, lab: &Lab) -> Cost {
        let (now, before, seconds) = (usage(lab, self.host), self.usage, self.at.elapsed().as_secs_f64());
        Cost {
            cpu_percent: (now.cpu - before.cpu) / seconds * 100.0,
            resident_mb: resident_mb(lab.nodes[self.host - 1].pid()),
            packets_out: (now.packets[0] - before.packets[0]) / seconds,
            packets_in: (now.packets[1] - before.packets[1]) / seconds,
            kbit_out: (now.bytes - before.bytes) * 8.0 / 1000.0 / seconds,
            wakeups: (now.wakeups - before.wakeups) / seconds,
        }
    }
}

fn usage(lab: &Lab, host: usize) -> Usage {
    let pid = lab.nodes[host - 1].pid().as_raw_nonzero();
    let [packets_in, bytes, packets_out] = counters(lab.net, host);
    Usage {
        // In nanoseconds. The hundredths of a second in `stat` are too coarse for a daemon at rest.
        cpu: sum_of_threads(pid.get(), "schedstat", "") / 1e9,
        packets: [packets_out, packets_in],
        bytes,
        wakeups: sum_of_threads(pid.get(), "status", "voluntary_ctxt_switches:"),
    }
}

/// Returns the packets in, bytes out and packets out of the host's eth0.
fn counters(net: Net, host: usize) -> [f64; 3] {
    let text = net.inside(host, || fs::read_to_string("/proc/thread-self/net/dev")).join().unwrap().unwrap();
    let line = text.lines().find_map(|line| line.trim().strip_prefix("eth0:")).unwrap();
    let numbers: Vec<f64> = line.split_whitespace().map(|word| word.parse().unwrap()).collect();
    [numbers[1], numbers[8], numbers[9]]
}

/// Adds up the number after `name` in this file of each thread of the process.
fn sum_of_threads(pid: i32, file: &str, name: &str) -> f64 {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    let texts = tasks.filter_map(|task| fs::read_to_string(task.path().join(file)).ok());
    texts.map(|text| field(&text, name)).sum()
}

fn resident_mb(pid: Pid) -> f64 {
    let status = fs::read_to_string(format!("/proc/{}/status", pid.as_raw_nonzero())).unwrap();
    field(&status, "VmRSS:") / 1024.0
}

fn field(text: &str, name: &str) -> f64 {
    let line = text.lines().find_map(|line| line.strip_prefix(name)).unwrap();
    line.split_whitespace().next().unwrap().parse().unwrap()
}
