//! Measures how late adverts are while nginx and its clients keep both processors busy, and another process writes to
//! the disk all the time: `make bench NAME=load`.
//!
//! `LOAD_MINUTES` (10): duration for each profile. `BENCH_SYSTEM`: only this profile.

use super::{is_selected, system};
use crate::lab::Lab;
use crate::net::CLIENT;
use crate::node::Node;
use crate::{PID_NAMESPACE, netns};
use std::fs::{self, File};
use std::io::{Seek, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, sleep};
use std::time::Duration;

const TEST_NAME: &str = "bench::load::lateness_under_load";
const MINUTES: u64 = 10;
const BLOCK: usize = 1 << 20;
/// Number of blocks after which the file is written again from the start.
const FLOOD_BLOCKS: usize = 256;

#[test]
#[ignore = "it measures for ten minutes: make bench NAME=load"]
fn lateness_under_load() {
    if !netns::is_inside() {
        assert!(netns::test_command(TEST_NAME, &PID_NAMESPACE).status().unwrap().success());
        return;
    }
    let minutes = std::env::var("LOAD_MINUTES").map_or(MINUTES, |text| text.parse().unwrap());
    println!();
    for profile in ["lan", "fast", "aggressive"].into_iter().filter(|name| is_selected("BENCH_SYSTEM", name))
    {
        measure(profile, minutes);
    }
}

fn measure(profile: &str, minutes: u64) {
    let lab = system::form(profile, false);
    let before: Vec<usize> = lab.nodes.iter().map(takeovers).collect();
    let stop: Arc<AtomicBool> = Arc::default();
    let (stopped, file) = (stop.clone(), lab.nodes[0].log_file().with_extension("flood"));
    let writer = thread::spawn(move || write_continuously(&stopped, &file));
    let (idle_before, duration) = (idle_seconds(), Duration::from_secs(minutes * 60));
    let client = start_clients(&lab, duration);
    sleep(duration);
    let idle_percent = (idle_seconds() - idle_before) / duration.as_secs_f64() * 100.0;
    println!(
        "\n`{profile}`, {minutes} min: {:.1} % of two processors idle or waiting for the disk",
        idle_percent / 2.0
    );
    let requests = String::from_utf8(client.wait_with_output().unwrap().stdout).unwrap();
    requests.lines().filter(|line| line.contains("requests in")).for_each(|line| println!("{}", line.trim()));
    println!("| node | real-time | late, ms: p99.9 | max | takeovers |\n|---|---|---|---|---|");
    for (node, before) in lab.nodes.iter().zip(before) {
        let status = node.ask("status").unwrap_or_default();
        let counter = |name: &str| status["counters"][name].as_u64().unwrap_or_default();
        let ms = |name: &str| counter(name) as f64 / 1000.0;
        println!(
            "| {} | {} | {:.2} | {:.2} | {} |",
            node.name(),
            counter("core_realtime"),
            ms("core_late_p999_us"),
            ms("core_late_max_us"),
            takeovers(node) - before
        );
    }
    stop.store(true, Ordering::Relaxed);
    let written = writer.join().unwrap();
    println!("{} MB were written to the disk", written / 1_000_000);
}

/// Returns how often the node has taken over the VIP.
fn takeovers(node: &Node) -> usize {
    node.log().matches(": taken over, term").count()
}

fn start_clients(lab: &Lab, duration: Duration) -> Child {
    let mut wrk = lab.net.command(CLIENT, "wrk");
    wrk.args(["-t", "4", "-c", "256", "-d", &format!("{}s", duration.as_secs()), "http://10.0.0.100/"]);
    wrk.stdout(Stdio::piped()).spawn().expect("wrk runs")
}

/// Writes to the disk until it is stopped. Returns the number of bytes.
fn write_continuously(stop: &AtomicBool, file: &PathBuf) -> usize {
    let mut written = 0;
    while !stop.load(Ordering::Relaxed) {
        written += write_file(file, stop).expect("the file can be written");
    }
    let _ = fs::remove_file(file);
    written
}

fn write_file(file: &Path, stop: &AtomicBool) -> std::io::Result<usize> {
    let mut file = File::create(file)?;
    let block = vec![0x5a; BLOCK];
    for at in 0..FLOOD_BLOCKS {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        file.write_all(&block)?;
        if at % 16 == 0 {
            file.sync_all()?;
        }
    }
    Ok(usize::try_from(file.stream_position()?).unwrap_or(usize::MAX))
}

/// Returns the time in which the processors were idle or waited for the disk, in seconds.
fn idle_seconds() -> f64 {
    let stat = fs::read_to_string("/proc/stat").unwrap();
    let words = stat.lines().next().unwrap().split_whitespace();
    words.skip(4).take(2).filter_map(|word| word.parse::<f64>().ok()).sum::<f64>() / 100.0
}
