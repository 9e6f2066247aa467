//! How long `haclusterd files push` takes on three hosts with the default timers: `make bench NAME=files`.

use crate::benchmark;
use crate::files::{shared, sharing};
use crate::lab::Lab;
use crate::nginx_sites::{server, write_certificate};
use serde_json::Value;
use std::fs;
use std::time::Instant;

fn push(lab: &Lab, what: &str) {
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
    fs::write(dir.join("comment.site"), "# a change\n").unwrap();
    push(&lab, &format!("one change among {count} sites"));
}

#[test]
#[ignore = "a benchmark: make bench NAME=files"]
fn with_12_sites() {
    benchmark(|| with_sites(12));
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
    });
}
