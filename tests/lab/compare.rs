//! Injects the same faults of nginx and its host into haclusterd and keepalived, and prints one table. Run
//! `make lab NAME=nginx`.
//!
//!     nginx killed           | keepalived, kill -0  | gap  7110  8450  7779 ms | lb2 after  7112  8451  7781 ms | moves, lb2 answers
//!
//! - *gap*: the longest time without an answer, in each round.
//! - *lb2 after*: the time from the fault until the second host answers.
//! - At the end: whether the VIP has moved, and which host answers. A round ends when the second host answers, or at
//!   the time limit.

use crate::lab::{self, Lab, note_line};
use crate::net::Net;
use crate::nginx::{Nginx, Options};
use crate::rival::{Check, KeepalivedCluster, VIP};
use crate::{benchmark, health};
use rustix::process::Signal;
use serde_json::json;
use std::thread::sleep;
use std::time::{Duration, Instant};

const HOSTS: [usize; 3] = [1, 2, 3];
const ROUNDS: u32 = 3;
/// If the second host does not answer within this time, the VIP does not move.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(15);
/// Interval of the health checks. The rounds begin at different times between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Three hosts with nginx. The first one has the VIP while it can.
trait System {
    fn net(&self) -> Net;
    fn nginx(&mut self, host: usize) -> &mut Nginx;
    fn kill_daemon(&mut self, host: usize);
}

type Form = fn(Options) -> Box<dyn System>;

const SYSTEMS: [(&str, Form); 3] = [
    ("haclusterd", |options| Box::new(haclusterd(options))),
    ("keepalived, kill -0", |options| Box::new(KeepalivedCluster::start(Check::Process, options))),
    ("keepalived, curl", |options| Box::new(KeepalivedCluster::start(Check::Http, options))),
];

impl System for KeepalivedCluster {
    fn net(&self) -> Net {
        self.net
    }

    fn nginx(&mut self, host: usize) -> &mut Nginx {
        &mut self.host(host).nginx
    }

    fn kill_daemon(&mut self, host: usize) {
        self.host(host).kill_keepalived();
    }
}

/// Starts haclusterd with the configuration that `haclusterd init` writes, but with lower limits for free disk space.
fn haclusterd(options: Options) -> Lab {
    Lab::form_with(&["member"; 3], "10.0.0.100/24", |node| {
        node.nginx.set(options);
        if options.disk {
            node.extra_config = health::SMALL_DISK_LIMITS.to_owned();
        }
    })
}

impl System for Lab {
    fn net(&self) -> Net {
        self.net
    }

    fn nginx(&mut self, host: usize) -> &mut Nginx {
        &mut self.node(host).nginx
    }

    fn kill_daemon(&mut self, host: usize) {
        self.node(host).kill();
    }
}

struct Fault {
    name: &'static str,
    options: Options,
    inject: fn(&mut dyn System),
}

fn faults() -> [Fault; 5] {
    let usual = Options::default();
    [
        Fault { name: "nginx killed", options: usual, inject: |system| system.nginx(1).kill() },
        Fault {
            name: "workers hang",
            options: usual,
            inject: |system| system.nginx(1).signal_workers(Signal::STOP),
        },
        Fault {
            name: "log disk full",
            options: Options { disk: true, ..usual },
            inject: |system| system.nginx(1).disk().fill(),
        },
        Fault { name: "host powered off", options: usual, inject: power_off },
        Fault {
            name: "connections used up",
            options: Options { connections: 32, ..usual },
            inject: |system| system.nginx(1).saturate(),
        },
    ]
}

/// Cuts the host off first, so that no last message leaves it.
fn power_off(system: &mut dyn System) {
    system.net().cut(1);
    system.kill_daemon(1);
    system.nginx(1).kill();
}

/// The result of one round.
struct Outcome {
    gap: Duration,
    /// Time from the fault until the second host answers. `None`: it never did.
    moved: Option<Duration>,
    end: String,
}

#[test]
#[ignore = "takes minutes and needs keepalived: make lab NAME=nginx"]
fn nginx_faults_compared_with_keepalived() {
    benchmark(|| {
        println!();
        for fault in faults() {
            for (name, form) in SYSTEMS {
                let outcomes: Vec<Outcome> = (0..ROUNDS).map(|round| run(&fault, form, round)).collect();
                report(fault.name, name, &outcomes);
            }
        }
    });
}

fn run(fault: &Fault, form: Form, round: u32) -> Outcome {
    let mut system = form(fault.options);
    let net = system.net();
    assert!(answers_in_time(net, "lb1"), "the first host never got the VIP");
    sleep(CHECK_INTERVAL + CHECK_INTERVAL * round / ROUNDS);
    let (mut end, mut injected) = (None, Instant::now());
    let seen = lab::observe(net, &HOSTS, &[VIP], || {
        injected = Instant::now();
        (fault.inject)(system.as_mut());
        answers_in_time(net, "lb2");
        // The client needs a moment to reach the new owner.
        sleep(Duration::from_millis(100));
        end = lab::answering_host(net, VIP);
    });
    let end = end.as_deref().unwrap_or("no host");
    let stays = if seen.holding.order == [1] { "stays" } else { "moves" };
    let client = &seen.clients[0];
    let other = client.answered.iter().position(|host| host == "lb2");
    let moved = other.map(|at| client.since[at].saturating_duration_since(injected));
    Outcome { gap: seen.gap(), moved, end: format!("{stays}, {end} answers") }
}

/// Returns true if the host answers for the VIP within `FAILOVER_TIMEOUT`.
fn answers_in_time(net: Net, host: &str) -> bool {
    let until = Instant::now() + FAILOVER_TIMEOUT;
    while Instant::now() < until {
        if lab::answering_host(net, VIP).is_some_and(|who| who == host) {
            return true;
        }
        sleep(Duration::from_millis(50));
    }
    false
}

fn report(case: &str, system: &str, outcomes: &[Outcome]) {
    let ms = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
    let gaps: Vec<u64> = outcomes.iter().map(|outcome| ms(outcome.gap)).collect();
    let moved: Vec<Option<u64>> = outcomes.iter().map(|outcome| outcome.moved.map(ms)).collect();
    let columns = |all: Vec<Option<u64>>| {
        let one = |ms: Option<u64>| format!("{:>5}", ms.map_or("-".to_owned(), |ms| ms.to_string()));
        all.into_iter().map(one).collect::<Vec<_>>().join(" ")
    };
    let mut ends: Vec<&str> = outcomes.iter().map(|outcome| outcome.end.as_str()).collect();
    ends.dedup();
    println!(
        "{case:<22} | {system:<20} | gap {} ms | lb2 after {} ms | {}",
        columns(gaps.iter().copied().map(Some).collect()),
        columns(moved.clone()),
        ends.join("; ")
    );
    note_line(&json!({ "case": case, "system": system, "gaps_ms": gaps, "moved_ms": moved, "ends": ends }));
}
