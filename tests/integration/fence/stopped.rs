//! Stops a process that renews its lease, and measures when clients get the last answer. Also measures the time that
//! the fence needs.

use super::client::{ALL_METHODS, Method};
use super::{
    EARLY, LEASE, PACE, after, clients, fence_entries, finish, first_unanswered, host, index, last_answered,
    wired,
};
use crate::netns::{Machine, wired_on};
use haclusterd::engine::time::Instant;
use haclusterd::io::fence::{Fence, FenceEntry};
use haclusterd::io::sys::clock;
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::net::IpAddr;
use std::os::unix::fs::FileExt;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

const LEASE_FILE: &str = "HACLUSTERD_TEST_LEASE_FILE";
const RENEWAL_INTERVAL: Duration = Duration::from_millis(50);

/// A file with two times, for the test to read: the end of the lease that is being renewed, and of the last one that
/// was.
struct LeaseFile(File);

impl LeaseFile {
    fn write(&self, place: u64, until: Instant) {
        self.0.write_all_at(&until.micros().to_ne_bytes(), place * 8).unwrap();
    }

    fn read(&self, place: u64) -> Option<Instant> {
        let mut micros = [0; 8];
        self.0.read_exact_at(&mut micros, place * 8).ok()?;
        Some(Instant::from_micros(u64::from_ne_bytes(micros)))
    }
}

/// Not a test, but the process that other tests stop.
#[test]
#[ignore = "not a test: the process that other tests stop"]
fn renewing_process() {
    let Some(path) = std::env::var_os(LEASE_FILE) else { return };
    let lease_file = LeaseFile(File::options().write(true).open(path).unwrap());
    let mut fence = Fence::start(&[], &[]).unwrap();
    let v0 = index("v0");
    loop {
        let until = clock::now() + LEASE;
        lease_file.write(0, until);
        fence.open(&fence_entries(v0, until)).unwrap();
        if clock::now() < until {
            lease_file.write(1, until);
        }
        sleep(RENEWAL_INTERVAL);
    }
}

struct Renewing(Child);

impl Renewing {
    fn start(path: &str) -> Renewing {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", "fence::stopped::renewing_process", "--include-ignored"]);
        Renewing(command.env(LEASE_FILE, path).stdout(Stdio::null()).spawn().unwrap())
    }

    fn has_ended(&mut self) -> bool {
        self.0.try_wait().unwrap().is_some()
    }

    fn stop(&self) {
        kill_process(Pid::from_child(&self.0), Signal::STOP).unwrap();
    }
}

impl Drop for Renewing {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

struct Trial {
    method: Method,
    /// The last answer, in milliseconds after the end of the lease. Usually below zero.
    last: f64,
    /// The last answer, in milliseconds after the process was stopped.
    stopped_for: f64,
}

/// Stops a renewing process once. Returns `None` if it was stopped during a renewal, because it is then unknown which
/// lease was valid.
fn trial(number: u64) -> Option<Vec<Trial>> {
    let path = format!("/run/lease-{number}");
    let lease_file = LeaseFile(File::options().create_new(true).read(true).write(true).open(&path).unwrap());
    let mut renewing = Renewing::start(&path);
    while lease_file.read(1).is_none() {
        assert!(!renewing.has_ended(), "the process has ended before its first renewal");
        sleep(PACE);
    }
    let clients = clients(PACE);
    sleep(2 * RENEWAL_INTERVAL + Duration::from_micros(fastrand::u64(0..50_000)));
    renewing.stop();
    let signal = clock::now();
    sleep(LEASE + LEASE / 3);
    let until = (lease_file.read(0).unwrap(), lease_file.read(1).unwrap());
    let trials = finish(clients).into_iter().map(|(method, asked)| {
        let last = last_answered(&asked).unwrap();
        assert!(
            last <= until.0,
            "{method:?} was answered {} ms after the end of the lease",
            after(last, until.0)
        );
        assert!(
            first_unanswered(&asked) + EARLY >= until.1,
            "{method:?} was cut off {} ms early",
            after(until.1, last)
        );
        Trial { method, last: after(last, until.1), stopped_for: after(last, signal) }
    });
    let trials = trials.collect();
    (until.0 == until.1).then_some(trials)
}

#[test]
fn stopped_process_serves_until_its_lease_ends() {
    wired_on(Machine::for_timing(), || async {
        host();
        let trials = (0..5).find_map(trial).expect("all five were stopped during a renewal");
        for Trial { method, last, stopped_for } in trials {
            println!(
                "{method:?}: last answer {last:.1} ms after the end, {stopped_for:.1} ms after the signal"
            );
        }
    });
}

fn spread(mut figures: Vec<f64>) -> String {
    figures.sort_by(f64::total_cmp);
    let at = |share: f64| figures[((figures.len() - 1) as f64 * share) as usize];
    format!(
        "min {:.3}, median {:.3}, p99 {:.3}, max {:.3} of {}",
        at(0.0),
        at(0.5),
        at(0.99),
        at(1.0),
        figures.len()
    )
}

#[test]
#[ignore = "a measurement"]
fn measure_precision() {
    let shown = wired(|| async {
        host();
        let trials: Vec<_> = (0..24).filter_map(trial).flatten().collect();
        for method in ALL_METHODS {
            let of: Vec<_> = trials.iter().filter(|trial| trial.method == method).collect();
            println!(
                "{method:?}: last answer, ms after the end: {}",
                spread(of.iter().map(|trial| trial.last).collect())
            );
            println!(
                "{method:?}: last answer, ms after SIGSTOP: {}",
                spread(of.iter().map(|trial| trial.stopped_for).collect())
            );
        }
    });
    print!("{shown}");
}

#[test]
#[ignore = "a measurement"]
fn measure_cost() {
    let shown = wired(|| async {
        let v0 = index("v0");
        for (count, interval_ms) in [(1, 0), (24, 0), (1, 10), (24, 10)] {
            let addrs = (0..count).map(|last| IpAddr::from([10, 9, 1, last]));
            let addrs: Vec<_> = addrs.collect();
            let fence_entries = || {
                let until = clock::now() + LEASE;
                addrs
                    .iter()
                    .map(|addr| FenceEntry {
                        ifindex: v0,
                        addr: *addr,
                        until,
                        follows_router: false,
                        is_lasting: false,
                    })
                    .collect::<Vec<_>>()
            };
            let timed = |work: &mut dyn FnMut()| {
                sleep(Duration::from_millis(interval_ms));
                let start = std::time::Instant::now();
                work();
                start.elapsed().as_secs_f64() * 1e6
            };
            let mut starts = Vec::new();
            let (mut renewals, mut closings) = (Vec::new(), Vec::new());
            for _ in 0..20 {
                let mut fence = None;
                starts.push(timed(&mut || fence = Some(Fence::start(&fence_entries(), &[]).unwrap())));
                let mut fence = fence.unwrap();
                for _ in 0..25 {
                    let fence_entries = fence_entries();
                    renewals.push(timed(&mut || _ = fence.open(&fence_entries).unwrap()));
                }
                closings.push(timed(&mut || fence.close(&addrs).unwrap()));
            }
            println!("{count} addresses, {interval_ms} ms between calls; times in µs");
            for (what, figures) in [("renewal", renewals), ("start", starts), ("close", closings)] {
                println!("  {what}: {}", spread(figures));
            }
        }
    });
    print!("{shown}");
}
