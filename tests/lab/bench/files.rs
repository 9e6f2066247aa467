//! How long `haclusterd files push` takes on three hosts with the default timers: `make bench NAME=files`.

use crate::benchmark;
use crate::files::{shared, sharing};
use crate::lab::Lab;
use crate::nginx_sites::{server, write_certificate};
use crate::node::Node;
use serde_json::Value;
use std::fs;
use std::time::{Duration, Instant};

fn push(lab: &Lab, what: &str) {
    rest(lab);
    let (term, began) = (lab.vip_status(1)["term"].clone(), Instant::now());
    let report: Value = serde_json::from_str(&lab.nodes[0].must(&["files", "push", "-o", "json"])).unwrap();
    let steps = report["steps"]
        .as_array()
        .unwrap()
        .iter()
        .map(|step| format!("{} {} ms", step["host"], step["took_ms"]));
    println!("{what}: {:.1?}; {}", began.elapsed(), Vec::from_iter(steps).join(", "));

    assert_eq!(lab.vip_status(1)["term"], term);
    assert!(lab.nodes.iter().all(|node| !node.log().contains("lease expired")));
}

/// Each daemon's memory that no file backs, in MB.
fn private_memory(lab: &Lab) -> Vec<u64> {
    let of = |node: &Node| {
        let status = fs::read_to_string(format!("/proc/{}/status", node.pid().as_raw_pid())).unwrap();
        let kib = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
        kib.trim_end_matches("kB").trim().parse::<u64>().unwrap() * 1024 / 1_000_000
    };
    lab.nodes.iter().map(of).collect()
}

/// Lets the checks finish their work on the last reload, as it is between an admin's changes.
fn rest(lab: &Lab) {
    let ticks = |node: &Node| {
        let stat = fs::read_to_string(format!("/proc/{}/stat", node.pid().as_raw_pid())).unwrap();
        stat.split(' ').skip(13).take(2).map(|it| it.parse::<u64>().unwrap()).sum::<u64>()
    };
    loop {
        let before: u64 = lab.nodes.iter().map(ticks).sum();
        std::thread::sleep(Duration::from_secs(3));
        if lab.nodes.iter().map(ticks).sum::<u64>() - before < 45 {
            return println!("private memory: {:?} MB", private_memory(lab));
        }
    }
}

/// Each site has a certificate of its own, and a redirect on port 80.
fn with_sites(count: usize) {
    let lab = sharing(3);
    let (pusher, dir) = (&lab.nodes[0], shared(&lab.nodes[0]));
    fs::write(dir.join("0.site"), "server_names_hash_max_size 16384; server_names_hash_bucket_size 128;")
        .unwrap();
    for name in (0..count).map(|n| format!("site{n}.example.com")) {
        let certificate = format!("shared/{name}.pem");
        write_certificate(pusher, &certificate, &name, 4000);
        let redirect = format!("server {{ listen 80; server_name {name}; return 301 https://$host; }}\n");
        fs::write(dir.join(format!("{name}.site")), server("443", &name, &certificate) + &redirect).unwrap();
    }

    push(&lab, &format!("{count} new sites"));
    for round in 0..3 {
        let file = dir.join(format!("site{round}.example.com.site"));
        fs::write(&file, fs::read_to_string(&file).unwrap().replace("301", "308")).unwrap();
        push(&lab, &format!("one changed line among {count} sites"));
    }
    rest(&lab);
}

#[test]
#[ignore = "a benchmark: make bench NAME=files"]
fn with_20_sites() {
    benchmark(|| with_sites(20));
}

#[test]
#[ignore = "a benchmark: make bench NAME=files"]
fn with_200_sites() {
    benchmark(|| with_sites(200));
}

#[test]
#[ignore = "a benchmark: make bench NAME=files"]
fn with_2000_sites() {
    benchmark(|| with_sites(2000));
}

#[test]
#[ignore = "a benchmark: make bench NAME=files"]
fn with_50_mib() {
    benchmark(|| {
        let (lab, mut bytes) = (sharing(3), vec![0; 1 << 20]);
        for number in 0..50 {
            fastrand::fill(&mut bytes);
            fs::write(shared(&lab.nodes[0]).join(format!("{number}.bin")), &bytes).unwrap();
        }
        push(&lab, "50 MiB");
        rest(&lab);
    });
}

#[test]
#[ignore = "a benchmark: make bench NAME=files"]
fn with_5000_files() {
    benchmark(|| {
        let (lab, mut bytes) = (sharing(3), vec![0; 4096]);
        for number in 0..5000 {
            fastrand::fill(&mut bytes);
            fs::write(shared(&lab.nodes[0]).join(format!("{number}.bin")), &bytes).unwrap();
        }
        push(&lab, "5,000 new files");
        for round in 0..3 {
            fs::write(shared(&lab.nodes[0]).join("0.bin"), round.to_string()).unwrap();
            push(&lab, "one change among 5,000 files");
        }
        rest(&lab);
    });
}
