//! How long the commands, `/metrics` and the status page take with 1, 100 and 1,023 VIPs: `make bench NAME=commands`.

use super::meter::Meter;
use super::scale::{add_vips, wait_for_one_owner};
use crate::benchmark;
use crate::lab::Lab;
use crate::net::CLIENT;
use crate::node::Node;
use std::fs;
use std::process::Stdio;
use std::thread::sleep;
use std::time::{Duration, Instant};

const QUESTIONS: [&str; 13] = [
    "status",
    "members",
    "sites",
    "vip list",
    "explain 10.2.0.0",
    "history",
    "events",
    "simulate --down lb1",
    "metrics",
    "config show",
    "settings show",
    "check",
    "doctor",
];
const WEB: &str = "10.0.0.11:9746";
/// Time for the cluster to come to rest, and duration of a measurement of its processor time.
const REST: Duration = Duration::from_secs(10);

fn meter(lab: &Lab) -> Meter {
    Meter::start(1, vec![lab.nodes[0].pid()])
}

/// Prints the median time of `step`, and the processor time that the owner's daemon has used meanwhile.
fn time(lab: &Lab, what: &str, rounds: u32, step: impl Fn()) {
    let (began, meter) = (Instant::now(), meter(lab));
    let timed = |_| {
        let began = Instant::now();
        step();
        began.elapsed()
    };
    let mut times: Vec<Duration> = (0..rounds).map(timed).collect();
    let cpu = began.elapsed().mul_f64(meter.read().cpu_percent / 100.0) / rounds;
    times.sort();
    println!("| `{what}` | {} ms | {} ms |", times[times.len() / 2].as_millis(), cpu.as_millis());
}

fn cpu_percent(lab: &Lab) -> f64 {
    let meter = meter(lab);
    sleep(REST);
    meter.read().cpu_percent
}

/// `vip add` then adds one more VIP, which must be within the limit of 1,024.
fn measure(vips: usize) {
    let mut lab = Lab::create(&["member"; 3], "10.2.0.0/32", |_| ());
    lab.nodes[1..].iter_mut().for_each(Node::start);
    lab.net.ip(CLIENT, "route add 10.2.0.0/16 dev eth0");
    lab.until_voters(&[1, 2, 3], &["lb1", "lb2", "lb3"]);
    let node = &lab.nodes[0];
    node.set_config(&format!("{}\n[web]\nlisten = \"{WEB}\"\npage = true\n", node.config()));
    node.must(&["reload"]);
    add_vips(&lab, vips);
    assert_eq!(wait_for_one_owner(&lab, vips), 1);
    sleep(REST);

    println!("\n{vips} VIPs, at rest: {:.2} % of a core", cpu_percent(&lab));
    let mut viewer = lab.net.command(CLIENT, "curl");
    let mut viewer =
        viewer.args(["-s", &format!("http://{WEB}/live")]).stdout(Stdio::null()).spawn().unwrap();
    println!("with a viewer of the status page: {:.2} %", cpu_percent(&lab));
    viewer.kill().unwrap();
    viewer.wait().unwrap();

    println!("\n| Command | Time | Daemon's CPU |\n|---|---|---|");
    for line in QUESTIONS {
        time(&lab, line, 5, || {
            assert!(!node.run(&Vec::from_iter(line.split(' '))).stdout.is_empty(), "{line}")
        });
    }
    time(&lab, "/metrics", 5, || drop(lab.net.must(CLIENT, &format!("curl -sf http://{WEB}/metrics"))));

    let change = |what, line: &str| time(&lab, what, 1, || drop(node.must(&Vec::from_iter(line.split(' ')))));
    change("vip add", "vip add 10.3.0.1/32 --name extra --force");
    let file = node.log_file().with_file_name("settings.toml");
    fs::write(&file, node.must(&["settings", "show"]).replace("\"extra\"", "\"other\"")).unwrap();
    change("settings apply", &format!("settings apply {} --force", file.display()));
    change("settings undo", "settings undo --yes --force");
    change("move", "move 10.2.0.0 lb2");
    change("standby --wait", "standby --wait");
}

#[test]
#[ignore = "a benchmark: make bench NAME=commands"]
fn with_1_vip() {
    benchmark(|| measure(1));
}

#[test]
#[ignore = "a benchmark: make bench NAME=commands"]
fn with_100_vips() {
    benchmark(|| measure(100));
}

#[test]
#[ignore = "a benchmark: make bench NAME=commands"]
fn with_1023_vips() {
    benchmark(|| measure(1023));
}
