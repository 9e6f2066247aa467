//! Attacks a cluster of three nodes while a client uses the VIP. No request may fail, and the VIP must not move.
//! docs/reference/security.md lists the attacks that remain possible.
//!
//! HOSTILE_SECONDS sets how long each attack lasts.

mod flood;
mod frozen;
pub mod member;

use crate::lab::{Lab, note_line};
use crate::net::STRANGER;
use crate::node::Node;
use crate::{in_parallel, timing};
use serde_json::json;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const SECOND: Duration = Duration::from_secs(1);
const VIP: &str = "10.0.0.100/24";
/// Packets per second.
const PER_SECOND: u64 = 50_000;
/// Maximum growth of the daemon's memory.
const MAX_MORE_MEMORY_MB: f64 = 8.0;
const MAX_DESCRIPTORS: usize = 200;
/// Time for a restarted member to be connected again.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long each attack lasts.
fn attack_duration() -> Duration {
    let seconds = std::env::var("HOSTILE_SECONDS").map_or(8, |text| text.parse().unwrap());
    SECOND * seconds
}

fn address(host: usize) -> SocketAddr {
    ([10, 0, 0, 10 + host as u8], 7946).into()
}

/// Runs an attack from a separate host, and restarts a member meanwhile.
fn assert_no_effect(case: &str, attack: impl FnOnce(Arc<AtomicBool>) -> u64 + Send + 'static) {
    let mut lab = Lab::form(&["member"; 3], VIP);
    let stop: Arc<AtomicBool> = Arc::default();
    let mut back = Duration::ZERO;
    let seen = lab.observe_during(case, |lab| {
        let (net, ends) = (lab.net, stop.clone());
        let (before, _) = resources_of(lab.node(1));
        let attacker = net.inside(STRANGER, move || attack(ends));
        let start = Instant::now();
        std::thread::sleep(attack_duration() / 2);
        lab.node(3).kill();
        lab.node(3).start();
        let restarted = Instant::now();
        lab.until_in_contact(3, 3);
        back = restarted.elapsed();
        std::thread::sleep(attack_duration().saturating_sub(start.elapsed()));
        let (memory, descriptors) = resources_of(lab.node(1));
        stop.store(true, Ordering::Relaxed);
        let attempts = attacker.join().unwrap();
        note_line(&json!({
            "case": case, "attempts": attempts, "seconds": start.elapsed().as_secs(), "memory_mb": memory,
            "memory_before_mb": before, "descriptors": descriptors, "back_ms": back.as_millis() as u64,
        }));
        assert!(memory - before < MAX_MORE_MEMORY_MB && descriptors < MAX_DESCRIPTORS);
    });
    assert!(seen.failed() == 0 && seen.holding.order == [1], "{seen:?}");
    seen.ends_with(1).never_two();
    assert!(back < RECONNECT_TIMEOUT + timing::extra_lease() * 2, "{back:?}");
}

/// The memory of a node's daemon in MB, and the number of its file descriptors.
fn resources_of(node: &Node) -> (f64, usize) {
    let process = format!("/proc/{}", node.pid().as_raw_nonzero());
    let status = std::fs::read_to_string(format!("{process}/status")).unwrap();
    let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    let kilobytes: f64 = resident.trim().trim_end_matches(" kB").parse().unwrap();
    (kilobytes / 1024.0, std::fs::read_dir(format!("{process}/fd")).unwrap().count())
}

#[test]
fn flood_of_first_packets_from_a_members_address_has_no_effect() {
    in_parallel(|| {
        let sources = [Ipv4Addr::new(10, 0, 0, 13)];
        assert_no_effect("flood from a member's address", move |stop| {
            flood::flood(address(1), &sources, PER_SECOND, &stop)
        });
    });
}

#[test]
fn flood_of_first_packets_from_many_addresses_has_no_effect() {
    in_parallel(|| {
        let near = (20..250).map(|host| Ipv4Addr::new(10, 0, 0, host)).filter(|addr| addr.octets()[3] != 100);
        let far = (0..1000).map(|host| Ipv4Addr::from_bits(0xc612_0000 + host * 60));
        let sources: Vec<_> = near.chain(far).collect();
        assert_no_effect("flood from many addresses", move |stop| {
            flood::flood(address(1), &sources, PER_SECOND, &stop)
        });
    });
}

#[test]
fn unfinished_handshakes_have_no_effect() {
    in_parallel(|| assert_no_effect("frozen handshakes", move |stop| frozen::handshakes(address(1), &stop)));
}

#[test]
fn member_that_sends_false_values_has_no_effect() {
    in_parallel(|| {
        // The third node is a voter, the fourth is not.
        for liar in [3, 4] {
            let mut lab = Lab::form(&["member", "member", "member", "member"][..liar], VIP);
            let stop: Arc<AtomicBool> = Arc::default();
            lab.node(liar).kill();
            let seen = lab.observe_during("a member lies", |lab| {
                let (state, ends) = (lab.node(liar).state(), stop.clone());
                let others: Vec<SocketAddr> = (1..liar).map(address).collect();
                let lies = lab.net.inside(liar, move || member::lie(&state, address(liar), &others, &ends));
                std::thread::sleep(attack_duration());
                stop.store(true, Ordering::Relaxed);
                println!("{} false messages", lies.join().unwrap());
            });
            assert!(seen.failed() == 0 && seen.holding.order == [1], "{seen:?}");
            seen.ends_with(1).never_two();
            remove(&lab, liar);
        }
    });
}

/// Removes the hostile member by its name, as an operator would. Other nodes may seem to have the same name.
fn remove(lab: &Lab, liar: usize) {
    lab.nodes[0].must(&["remove", &format!("lb{liar}"), "--force"]);
    let honest: Vec<String> = (1..liar).map(|host| format!("lb{host}")).collect();
    lab.until("only the others vote", |lab| {
        let status = lab.nodes[1].ask("status").unwrap_or_default();
        let mut voters: Vec<String> =
            serde_json::from_value(status["cluster"]["voters"].clone()).unwrap_or_default();
        voters.sort();
        voters == honest
    });
    lab.until_owned_by(1);
}
