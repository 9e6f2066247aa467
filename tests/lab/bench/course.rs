//! Measures the steps of a failover: `make bench NAME=course`. Combines the daemons' logs (`RUST_LOG=haclusterd=debug`) with
//! the client's observations, on one clock.

use super::system::{self, HOSTS};
use super::{MARGIN, REQUEST_INTERVAL};
use crate::client::Request;
use crate::lab::{ClientThread, Lab};
use crate::rival::VIP;
use crate::{PID_NAMESPACE, netns};
use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

const TEST_NAME: &str = "bench::course::steps_of_a_failover";
const ROUNDS: usize = 20;
const PROFILES: [&str; 2] = ["lan", "aggressive"];
const SETTLE_TIME: Duration = Duration::from_millis(1500);

type FaultAction = fn(&mut Lab, usize);
type Fault = (&'static str, FaultAction, FaultAction);
const FAULTS: [Fault; 2] = [
    ("nginx killed", |lab, host| lab.node(host).nginx.kill(), |lab, host| lab.node(host).nginx.start()),
    ("host cut off", |lab, host| lab.net.cut(host), |lab, _| lab.net.reconnect()),
];

/// The host whose log shows a step.
enum LoggedBy {
    OldOwner,
    NewOwner,
}
use LoggedBy::{NewOwner, OldOwner};
/// The steps of a failover in order: host, text in its log, and description. The client's answer is not in a log.
const STEPS: [(LoggedBy, &str, &str); 8] = [
    (OldOwner, "check failed", "nginx check has failed"),
    (OldOwner, "handed over", "old owner releases the VIP"),
    (OldOwner, "netlink: close", "address removed from the old owner"),
    (NewOwner, "taken over, term", "majority of the voters has granted the VIP"),
    (NewOwner, "fence: close", "fence open on the new owner"),
    (NewOwner, "netlink: close", "address added to the new owner"),
    (NewOwner, "announce: close", "VIP announced"),
    (NewOwner, "", "client gets an answer"),
];

#[test]
#[ignore = "it measures: make bench NAME=course"]
fn steps_of_a_failover() {
    if !netns::is_inside() {
        let mut command = netns::test_command(TEST_NAME, &PID_NAMESPACE);
        assert!(command.env("RUST_LOG", "haclusterd=debug").status().unwrap().success());
        return;
    }
    for ((name, inject, undo), profile) in
        FAULTS.iter().flat_map(|fault| PROFILES.map(|profile| (*fault, profile)))
    {
        let mut lab = system::form(profile, false);
        let mut times: BTreeMap<usize, Vec<f64>> = BTreeMap::new();
        for _ in 0..ROUNDS {
            let seen = round(&mut lab, inject, undo);
            seen.into_iter().for_each(|(step, at)| times.entry(step).or_default().push(at));
        }
        println!("\n| {name}, `{profile}` | median, ms after | rounds |\n|---|---|---|");
        for (step, mut all) in times {
            all.sort_by(f64::total_cmp);
            println!("| {} | {:.2} | {} |", STEPS[step].2, all[all.len() / 2], all.len());
        }
    }
}

/// Returns the steps that were observed, and their times in milliseconds after the fault.
fn round(lab: &mut Lab, inject: FaultAction, undo: FaultAction) -> Vec<(usize, f64)> {
    sleep(SETTLE_TIME);
    let holds = |host: &usize| lab.vip_status(*host)["owner"] == format!("lb{host}").as_str();
    let owner = (1..=HOSTS).find(holds).expect("a node owns the VIP");
    let logged: Vec<usize> = lab.nodes.iter().map(|node| node.log().len()).collect();
    let client = ClientThread::start(lab.net, VIP, REQUEST_INTERVAL);
    sleep(MARGIN);
    let (injected_at, injected_at_wall) = (Instant::now(), SystemTime::now());
    inject(lab, owner);
    sleep(SETTLE_TIME / 2);
    let answered = first_answer(&client.end(), injected_at, owner);
    let first_logged = |host: usize, text: &str| {
        first_time_in_log(&lab.nodes[host - 1].log()[logged[host - 1]..], text, injected_at_wall)
    };
    // A host that is cut off logs no failed check. Its steps are left out.
    let is_cut_off = first_logged(owner, STEPS[0].1).is_none();
    let mut seen = Vec::new();
    for (step, (logged_by, text, _)) in STEPS.iter().enumerate() {
        let at = match (text.is_empty(), logged_by) {
            (_, OldOwner) if is_cut_off => None,
            (true, _) => answered.map(|at| (at - injected_at).as_secs_f64() * 1000.0),
            (false, logged_by) => (1..=HOSTS)
                .filter(|host| (*host == owner) == matches!(logged_by, OldOwner))
                .filter_map(|host| first_logged(host, text))
                .min_by(f64::total_cmp),
        };
        seen.extend(at.map(|at| (step, at)));
    }
    undo(lab, owner);
    seen
}

fn first_answer(requests: &[Request], injected_at: Instant, owner: usize) -> Option<Instant> {
    let other = |request: &&Request| request.answer.as_ref().is_ok_and(|who| *who != format!("lb{owner}"));
    requests
        .iter()
        .filter(|request| request.done > injected_at)
        .filter(other)
        .map(|request| request.done)
        .min()
}

/// Returns when the log first contains the text after the fault, in milliseconds.
fn first_time_in_log(log: &str, text: &str, injected_at: SystemTime) -> Option<f64> {
    let timestamp = |line: &str| humantime::parse_rfc3339(line.split_whitespace().next()?).ok();
    let times = log.lines().filter(|line| line.contains(text)).filter_map(timestamp);
    let after = times.filter_map(|at| Some(at.duration_since(injected_at).ok()?.as_secs_f64() * 1000.0));
    after.min_by(f64::total_cmp)
}
