//! Runs one system through a round, and records what its clients suffer.

use super::hosts::{Hosts, System};
use super::network;
use super::plan::Plan;
use super::service::{self, Service};
use crate::bench::clients::{Client, Request};
use crate::net::Net;
use crate::timing;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::Path;
use std::process::Command;
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

const SECOND: Duration = Duration::from_secs(1);
/// Time from the clients' start to the event, and from there to their end.
const BEFORE: Duration = Duration::from_secs(4);
const AFTER: Duration = Duration::from_secs(14);
const LONG_CONNECTIONS: usize = 4;
/// From the event on, lasting connections begin at this interval, and for longer than each fault that ends.
const ARRIVAL_INTERVAL: Duration = Duration::from_millis(200);
const ARRIVAL_TIME: Duration = Duration::from_secs(7);
/// Interval at which the hosts' addresses are listed.
const SAMPLE: Duration = Duration::from_millis(100);

/// The name of each measure, and by how much it may exceed the baseline's.
pub const MEASURES: [(&str, u64); 9] = [
    ("unserved", 0),
    ("failed", 5),
    ("broken", 0),
    ("dropped", 0),
    ("wrong hook", 0),
    ("false DOWN", 1),
    ("wait ms", 300),
    ("two hosts ms", 200),
    ("lost writes", 0),
];

/// A value for each of the [`MEASURES`]. tests/README.md defines them.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Harm(pub [u64; 9]);

impl Harm {
    /// Builds the site in this process's namespaces.
    pub fn measure(plan: Plan, system: System) -> Harm {
        let (dir, clients) = (tempfile::tempdir().unwrap(), plan.network.clients());
        network::build(&plan);
        let (client, _outside) = service::prepare(&plan, dir.path());
        let is_served = || {
            let client = Client { end: Instant::now() + SECOND + timing::stall(), ..client.clone() };
            Net.inside(clients, move || client.once()).join().unwrap().is_some()
        };
        let mut hosts = Hosts::start(&plan, system, dir.path());
        timing::until("the client is served", is_served);
        plan.event.prepare(&mut hosts, &plan);
        timing::until("the client is served again", is_served);

        // The event falls anywhere between two adverts and two checks.
        let event_at = Instant::now() + BEFORE + SECOND.mul_f32(fastrand::f32());
        let end = event_at + AFTER;
        let start = |work: fn(&Client) -> Vec<Request>| {
            let client = Client { end, ..client.clone() };
            Net.inside(clients, move || work(&client))
        };
        let new = start(Client::new_connections);
        let long = [(); LONG_CONNECTIONS].map(|()| start(Client::keep_alive));
        let idle = start(Client::long_pause);
        let doubled = spawn(move || time_with_two_hosts(&plan, end));
        let status = hosts.command(2, "haclusterd status");
        let alarms = spawn(move || times_of_down(status, end));
        if plan.is_busy {
            spawn(move || while Instant::now() < end {});
        }
        sleep(event_at - Instant::now());
        println!("the event is at {}", jiff::Timestamp::now());
        let newcomer = Client { end, pause: ARRIVAL_INTERVAL, ..client.clone() };
        let lasting = Net.inside(clients, move || newcomer.lasting_connections(ARRIVAL_TIME));
        plan.event.inject(&mut hosts, &plan);

        let (new, long) = (new.join().unwrap(), long.map(|client| client.join().unwrap()));
        for (name, requests) in [("new", &new), ("long", &long[0])] {
            println!("{name}: {}", timeline(requests, event_at));
        }
        let has_failed = |request: &&Request| request.was_repeated || request.wait() > SECOND;
        let wait = new.iter().chain(long.iter().flatten()).map(Request::wait).max().unwrap();
        let (mut broken, mut lost) = (0, 0);
        for request in long.iter().flatten() {
            broken += u64::from(request.was_repeated && plan.service != Service::Dns);
            lost += u64::from(plan.service == Service::Database && is_stale(request, &new));
        }
        broken += u64::from(idle.join().unwrap()[1].was_repeated && plan.service != Service::Dns);

        let mut dropped = 0;
        for requests in lasting.join().unwrap() {
            if plan.service != Service::Dns && is_dropped(&requests[0], &requests[1], &new) {
                println!("dropped: {}", timeline(&requests, event_at));
                dropped += 1;
            }
        }

        Harm([
            u64::from(!is_served() && new.last().is_some_and(|last| last.host.is_none())),
            new.iter().filter(has_failed).count() as u64,
            broken,
            dropped,
            u64::from(is_last_hook_wrong(&plan, dir.path())),
            alarms.join().unwrap().iter().filter(|at| is_served_around(**at, &long[0])).count() as u64,
            wait.as_millis() as u64,
            doubled.join().unwrap().as_millis() as u64,
            lost,
        ])
    }
}

/// Asks for the verdict once a second. keepalived has none to compare with.
fn times_of_down(mut status: Command, end: Instant) -> Vec<Instant> {
    let mut times = Vec::new();
    while super::earlier_release().is_some() && Instant::now() < end {
        if status.output().unwrap().stdout.starts_with(b"DOWN") {
            times.push(Instant::now());
        }
        sleep(SECOND);
    }
    times
}

/// Whether the client has had answers in the seconds before and after this time.
fn is_served_around(at: Instant, requests: &[Request]) -> bool {
    let answered = requests.iter().filter(|request| request.host.is_some());
    [at - SECOND..at, at..at + SECOND]
        .iter()
        .all(|span| answered.clone().any(|request| span.contains(&request.ended)))
}

/// Whether a script that moves something to the master has last run on a host without the VIP, while another one has it.
fn is_last_hook_wrong(plan: &Plan, dir: &Path) -> bool {
    let masters = std::fs::read_to_string(dir.join(service::MASTERS)).unwrap();
    let last = masters.lines().last().unwrap().parse().unwrap();
    let vip = plan.vip().parse().unwrap();
    !Net.has_address(last, vip) && (1..=plan.hosts).any(|host| Net.has_address(host, vip))
}

/// Whether a connection fails at its second request, although its host has served all new clients since its first one.
fn is_dropped(first: &Request, second: &Request, new: &[Request]) -> bool {
    let mut later = new.iter().filter(|other| other.ended > first.ended);
    first.host.is_some() && second.was_repeated && later.all(|other| other.host == first.host)
}

/// Whether new clients have reached another host both before and after this request.
fn is_stale(request: &Request, new: &[Request]) -> bool {
    let answered = new.iter().filter(|other| other.host.is_some());
    let before = answered.clone().rfind(|other| other.ended < request.began);
    let after = answered.clone().find(|other| other.began > request.ended);
    request.host.is_some()
        && [before, after].iter().all(|other| other.is_some_and(|other| other.host != request.host))
}

fn time_with_two_hosts(plan: &Plan, end: Instant) -> Duration {
    let (vip, mut time) = (plan.vip().parse().unwrap(), Duration::ZERO);
    while Instant::now() < end {
        let began = Instant::now();
        sleep(SAMPLE);
        let hosts: Vec<usize> = (1..=plan.hosts).filter(|host| Net.has_address(*host, vip)).collect();
        if hosts.len() > 1 && hosts.iter().filter(|host| network::answers_for(**host, plan.vip())).count() > 1
        {
            time += began.elapsed();
        }
    }
    time
}

/// The requests at which the host or the outcome changes.
fn timeline(requests: &[Request], event_at: Instant) -> String {
    let mut changes = requests.to_vec();
    changes.dedup_by_key(|request| (request.host, request.was_repeated, request.wait().as_millis() / 500));
    let line = |request: &Request| {
        let at = (request.began - event_at).as_secs_f32() - (event_at - request.began).as_secs_f32();
        let repeated = if request.was_repeated { ", repeated" } else { "" };
        format!("\n  at {at:.2} s: host {:?} after {} ms{repeated}", request.host, request.wait().as_millis())
    };
    changes.iter().map(line).collect()
}

impl fmt::Display for Harm {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        MEASURES.iter().zip(self.0).try_for_each(|((name, _), value)| write!(f, " | {name} {value:4}"))
    }
}
