//! What the survey of many HTTPS sites costs: `make bench NAME=sites`.
//!
//! Both hosts of a pair reload nginx at the same time. Each site has a certificate of its own, and a redirect on port 80.

use crate::administration::{pair, reload_with};
use crate::benchmark;
use crate::nginx_sites::{server, write_certificate};
use crate::node::Node;
use std::fs;
use std::time::Instant;

/// A field of `/proc/PID/status`, in KiB.
fn memory(node: &Node, field: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", node.pid().as_raw_nonzero())).unwrap();
    status.lines().find_map(|line| line.strip_prefix(field)?.split_whitespace().next()?.parse().ok()).unwrap()
}

/// The daemon's own processor time in milliseconds, without that of `nginx -T`.
fn cpu_ms(node: &Node) -> u64 {
    let stat = fs::read_to_string(format!("/proc/{}/stat", node.pid().as_raw_nonzero())).unwrap();
    let fields = stat.rsplit_once(')').unwrap().1.split_whitespace();
    fields.skip(11).take(2).map(|ticks| ticks.parse::<u64>().unwrap() * 10).sum()
}

fn measure(count: usize) {
    let lab = pair();
    let (owner, term) = (&lab.nodes[0], lab.vip_status(1)["term"].clone());
    let names: Vec<String> = (0..count).map(|n| format!("site{n}.example.com")).collect();
    let mut servers = "server_names_hash_max_size 16384; server_names_hash_bucket_size 128;\n".to_owned();
    for name in &names {
        lab.nodes.iter().for_each(|node| write_certificate(node, name, name, 4000));
        servers += &server("443", name, name);
        servers += &format!("server {{ listen 80; server_name {name}; return 301 https://$host; }}\n");
    }

    let (began, cpu_before, memory_before) = (Instant::now(), cpu_ms(owner), memory(owner, "VmRSS:"));
    lab.nodes.iter().for_each(|node| reload_with(node, &servers));
    lab.until("lb1 knows the certificates of both hosts", |_| {
        let members = owner.ask("members").unwrap_or_default();
        (0..2).all(|at| members["members"][at]["sites"]["first_expiry"].is_i64())
    });
    let (surveyed, cpu) = (began.elapsed(), cpu_ms(owner) - cpu_before);
    let grown = memory(owner, "VmHWM:").saturating_sub(memory_before);

    let began = Instant::now();
    assert_eq!(owner.must(&["sites"]).lines().count(), 1 + 2 * count);
    println!(
        "{count} sites: compared after {surveyed:.1?}, {cpu} ms of CPU, peak +{grown} KiB, `sites` {:.0?}",
        began.elapsed()
    );

    lab.until_ok(1..=2);
    assert_eq!(lab.vip_status(1)["term"], term);
    assert!(!owner.log().contains("lease expired"));
}

#[test]
#[ignore = "a benchmark: make bench NAME=sites"]
fn with_200() {
    benchmark(|| measure(200));
}

#[test]
#[ignore = "a benchmark: make bench NAME=sites"]
fn with_2000() {
    benchmark(|| measure(2000));
}
