//! Injects the same faults into haclusterd and keepalived, and compares the results: `make bench`.
//!
//! - `BENCH_ROUNDS` (20): rounds for each fault.
//! - `BENCH_SYSTEM`, `BENCH_FAULT`: only systems and faults whose names contain this text.
//!
//! Each system has three hosts, in a separate process. Faults always affect the host that has the VIP, at different
//! times between two adverts. A client sends a request to the VIP every millisecond, each over a new connection. Every
//! 5 ms, the switch asks all hosts who has the VIP, also those that are cut off.

pub mod arp;
mod busy;
pub mod clients;
mod commands;
mod cost;
mod course;
mod fault;
mod felt;
mod files;
mod finish;
mod growth;
mod haproxy;
mod idle;
mod load;
mod meter;
mod nginx_sites;
mod planned;
mod routed;
mod scale;
mod services;
mod system;
mod table;

use crate::client::{self, Request};
use crate::lab::ClientThread;
use crate::nemesis::wire::{self, OwnerProbe, Sighting};
use crate::net::{CLIENT, STRANGER};
use crate::node::own_program;
use crate::rival::VIP;
use crate::{PID_NAMESPACE, finishing, netns};
use clients::{Client, Protocol};
use fault::{AtStake, FAULTS, Fault, NO_FAULT};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};
use system::{HOSTS, SYSTEMS, System, SystemKind};

const TEST_NAME: &str = "bench::failover";
/// Environment variable that tells a child process its system and its share of the rounds.
const PART_VARIABLE: &str = "BENCH_PART";
const ROUNDS: u32 = 20;
const RESULT_PREFIX: &str = "RUN ";
/// 1,000 requests per second.
const REQUEST_INTERVAL: Duration = Duration::from_millis(1);
/// Number of slow pages that clients wait for during a planned fault, or of open connections during a pause.
const AT_STAKE: usize = 50;
/// Each of these connections asks for a page every 100 ms, for this long.
const CONNECTION_TIME: Duration = Duration::from_secs(6);
/// Clients wait this long for a slow page.
const SLOW_TIMEOUT: Duration = Duration::from_secs(2);
/// Time of observation before the fault, and after another host has the VIP.
const MARGIN: Duration = Duration::from_millis(80);
/// A slower answer counts as delayed.
const MIN_DELAY: Duration = Duration::from_millis(50);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(20);
/// Systems with gaps of several seconds run in this many processes at once, which share the rounds. They use little
/// processor time.
const MAX_PROCESSES: u32 = 5;

/// The result of one round.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Run {
    system: String,
    fault: String,
    gap_us: u64,
    /// The time without an answer before the first one of the next owner. `None`: the VIP did not move.
    move_us: Option<u64>,
    failed: usize,
    delayed: usize,
    /// Number of slow pages or connections that were lost. `None`: none were at stake.
    lost: Option<usize>,
    /// How long two hosts answered for the VIP.
    two_us: u64,
    /// Whether two hosts still answered when the fault ended.
    for_good: bool,
}

#[test]
#[ignore = "takes minutes and needs keepalived: make bench"]
fn failover() {
    if netns::is_inside() {
        let part = std::env::var(PART_VARIABLE).unwrap();
        let [kind, first, step, rounds] =
            part.split(' ').map(|text| text.parse().unwrap()).collect::<Vec<u32>>()[..]
        else {
            panic!("{PART_VARIABLE}={part}");
        };
        return measure(
            &SYSTEMS[kind as usize],
            &Vec::from_iter((first..rounds).step_by(step as usize)),
            rounds,
        );
    }
    let rounds = std::env::var("BENCH_ROUNDS").map_or(ROUNDS, |rounds| rounds.parse().unwrap());
    let mut runs = Vec::new();
    for (kind, index) in SYSTEMS.iter().zip(0..).filter(|(kind, _)| is_selected("BENCH_SYSTEM", kind.name)) {
        let processes =
            if kind.advert_interval < Duration::from_secs(1) { 1 } else { MAX_PROCESSES.min(rounds) };
        let parts: Vec<Child> = (0..processes)
            .map(|first| start_part(&format!("{index} {first} {processes} {rounds}")))
            .collect();
        parts.into_iter().for_each(|part| runs.extend(finish_part(part)));
        println!("{}: done", kind.name);
    }
    table::write(&runs, rounds);
}

fn is_selected(variable: &str, name: &str) -> bool {
    std::env::var(variable).map_or(true, |part| name.contains(&part))
}

/// Returns the faults that `BENCH_FAULT` selects.
fn faults() -> Vec<&'static Fault> {
    let control = std::env::var_os("BENCH_FAULT").map(|_| &NO_FAULT);
    control.into_iter().chain(&FAULTS).filter(|fault| is_selected("BENCH_FAULT", fault.name)).collect()
}

fn start_part(part: &str) -> Child {
    let mut command = netns::test_command(TEST_NAME, &PID_NAMESPACE);
    command.env(PART_VARIABLE, part).stdout(Stdio::piped());
    command.spawn().expect("unshare (util-linux) runs")
}

fn finish_part(mut part: Child) -> Vec<Run> {
    let mut runs = Vec::new();
    for line in BufReader::new(part.stdout.take().unwrap()).lines() {
        let line = line.unwrap();
        match line.strip_prefix(RESULT_PREFIX) {
            Some(run) => runs.push(serde_json::from_str(run).unwrap()),
            None => println!("{line}"),
        }
    }
    assert!(part.wait().unwrap().success(), "see above");
    runs
}

/// Injects all faults into one system, in this `share` of all rounds.
fn measure(kind: &SystemKind, share: &[u32], rounds: u32) {
    println!();
    for two_paths in [false, true] {
        let faults: Vec<_> = faults().into_iter().filter(|fault| fault.two_paths == two_paths).collect();
        if faults.is_empty() {
            continue;
        }
        let mut system = kind.form(two_paths);
        (1..=HOSTS).for_each(|host| finishing::start_backend(system.net(), host));
        let IpAddr::V4(vip) = VIP else { unreachable!() };
        let probe = OwnerProbe::new(system.net(), HOSTS, vip);
        let mut measurements = Vec::new();
        for fault in faults {
            for &round in share {
                let owner = wait_for_one_owner(system.as_ref(), &probe);
                sleep(kind.advert_interval * round / rounds);
                measurements.push((fault, inject(kind, fault, system.as_mut(), &probe, owner)));
            }
        }
        let (questions, sightings, lost) = probe.end();
        assert_eq!(lost, 0, "frames were lost, so the measurement is incomplete");
        for (fault, measurement) in measurements {
            let run = measurement.evaluate(kind, fault, &questions, &sightings);
            println!("{RESULT_PREFIX}{}", serde_json::to_string(&run).unwrap());
        }
    }
}

/// Waits until one host has the VIP and all hosts run. Returns the host that has the VIP.
fn wait_for_one_owner(system: &dyn System, probe: &OwnerProbe) -> usize {
    let limit = Instant::now() + SETTLE_TIMEOUT;
    loop {
        sleep(MARGIN);
        if let [owner] = probe.owners_since(Instant::now() - MARGIN)[..]
            && system.is_complete()
        {
            return owner;
        }
        assert!(
            Instant::now() < limit,
            "not within {SETTLE_TIMEOUT:?}: one host has the VIP and all hosts run"
        );
    }
}

/// Observations from the fault until it was undone.
struct Measurement {
    requests: Vec<Request>,
    lost: Option<usize>,
    injected_at: Instant,
    undone_at: Instant,
}

fn inject(
    kind: &SystemKind,
    fault: &Fault,
    system: &mut dyn System,
    probe: &OwnerProbe,
    owner: usize,
) -> Measurement {
    let start = |at_stake| match at_stake {
        AtStake::SlowPages => system.net().inside(CLIENT, gets_slow_page),
        AtStake::Connections => system.net().inside(STRANGER, keeps_connection),
    };
    let at_stake: Vec<_> = fault.at_stake.into_iter().flat_map(|kind| [kind; AT_STAKE]).map(start).collect();
    // Starting them keeps the processors busy for longer than a switchover takes, which must not count as a gap.
    sleep(MARGIN);
    let client = ClientThread::start(system.net(), VIP, REQUEST_INTERVAL);
    sleep(MARGIN);
    let injected_at = Instant::now();
    (fault.inject)(system, owner);
    // A pause has ended by now. Several systems that serve the client at once would overload the machine.
    let has_ended = fault.at_stake == Some(AtStake::Connections);
    let limit = if has_ended { injected_at } else { injected_at + kind.failover_timeout };
    while Instant::now() < limit && probe.owners_since(injected_at).iter().all(|host| *host == owner) {
        sleep(REQUEST_INTERVAL);
    }
    sleep(MARGIN);
    client.stop();
    let undone_at = Instant::now();
    let lost = at_stake.into_iter().map(|client| usize::from(!client.join().unwrap())).sum();
    (fault.undo)(system, owner);
    let lost = fault.at_stake.map(|_| lost);
    Measurement { requests: client.end(), lost, injected_at, undone_at }
}

fn gets_slow_page() -> bool {
    finishing::request(SocketAddr::new(VIP, 80), "/slow/300", SLOW_TIMEOUT).is_ok()
}

fn keeps_connection() -> bool {
    let (pause, end) = (Duration::from_millis(100), Instant::now() + CONNECTION_TIME);
    let requests =
        Client { server: SocketAddr::new(VIP, 80), protocol: Protocol::Http, pause, end }.keep_alive();
    requests.iter().all(|request| request.host.is_some() && !request.was_repeated)
}

impl Measurement {
    fn evaluate(
        &self,
        kind: &SystemKind,
        fault: &Fault,
        questions: &[Instant],
        sightings: &[Sighting],
    ) -> Run {
        let report = client::report(&self.requests);
        let slow = |request: &&Request| request.answer.is_ok() && request.done - request.sent > MIN_DELAY;
        let doubles = self.questions_with_two_answers(questions, sightings);
        let two = doubles.first().zip(doubles.last()).map_or(Duration::ZERO, |(first, last)| *last - *first);
        let answers =
            || self.requests.iter().filter_map(|request| Some((request.answer.as_ref().ok()?, request.done)));
        let moved_at =
            answers().filter(|(host, _)| Some(*host) != report.answered.first()).map(|(_, at)| at).min();
        let before = answers().map(|(_, at)| at).filter(|at| Some(*at) < moved_at).max();
        Run {
            move_us: moved_at.zip(before).map(|(moved_at, before)| micros(moved_at - before)),
            system: kind.name.to_owned(),
            fault: fault.name.to_owned(),
            gap_us: micros(report.gap),
            failed: report.failed,
            delayed: self.requests.iter().filter(slow).count(),
            lost: self.lost,
            two_us: micros(two),
            for_good: doubles.last().is_some_and(|last| self.undone_at - *last < wire::probe_interval() * 4),
        }
    }

    /// Returns the times of all questions that two hosts answered.
    fn questions_with_two_answers(&self, questions: &[Instant], sightings: &[Sighting]) -> Vec<Instant> {
        let mut hosts: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for sighting in sightings
            .iter()
            .filter(|sighting| self.injected_at <= sighting.at && sighting.at <= self.undone_at)
        {
            if let Some(question) = sighting.question {
                hosts.entry(question).or_default().push(sighting.host);
            }
        }
        let two = hosts.into_iter().filter(|(_, hosts)| hosts.iter().any(|host| *host != hosts[0]));
        two.map(|(question, _)| questions[question]).collect()
    }
}

/// Directory for the results: the documentation if all measurements were made, otherwise cargo's `tmp` directory.
fn results_directory(whole: bool) -> PathBuf {
    let documented = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/development/benchmarks");
    let dir = if whole { documented } else { PathBuf::from(env!("CARGO_TARGET_TMPDIR")) };
    fs::create_dir_all(&dir).unwrap();
    dir
}

/// A sentence that names the programs and the machine, for the pages with the results.
fn setup() -> String {
    let first_words = |program: &str| {
        let output = Command::new(program).arg("--version").output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        Vec::from_iter(text.split_whitespace().take(2)).join(" ")
    };
    let (own, rival) = (first_words(&own_program()), first_words("keepalived"));

    let cores = std::thread::available_parallelism().unwrap();
    let gib = rustix::system::sysinfo().totalram.div_ceil(1 << 30);
    let kernel = rustix::system::uname().release().to_string_lossy().into_owned();
    let kernel = kernel.split('-').next().unwrap();
    format!(
        "The programs are {own} and {rival}. All hosts share {cores} cores and {gib} GiB of memory, with Linux {kernel}."
    )
}

fn micros(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX)
}
