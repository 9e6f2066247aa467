//! Random faults, and what must hold in spite of them: a VIP never has two owners, terms rise, and the VIP soon has an
//! owner if one is possible. Run `make lab NAME=nemesis`. tests/README.md explains the output.

mod checker;
pub mod clocks;
mod cloud;
mod faults;
mod journal;
pub mod packet;
mod plan;
pub mod question;
mod report;
pub mod wire;

use crate::client::Request;
use crate::lab::{ClientThread, Lab};
use crate::net::STRANGER;
use crate::netns::Machine;
use crate::node::Node;
use crate::watch::AddressMonitor;
use crate::{in_virtual_time, with_default_timers};
use checker::Gain;
use faults::Faults;
use journal::{LogLine, LogReader};
use plan::{Kind, Plan, Round};
use report::Report;
use serde_json::Value;
use std::net::IpAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};
use wire::{OwnerProbe, Sighting};

const VIP: &str = "10.0.0.100/24";
const MEMBERS: [&str; 5] = ["member"; 5];
/// Duration in `make test-long`, where other cases run at the same time.
const SECONDS: u64 = 60;
/// Duration in a virtual machine, which uses a whole processor all the time.
const VIRTUAL_SECONDS: u64 = 150;
/// A daemon that cannot start has exited after this time.
const FAILED_START_TIME: Duration = Duration::from_millis(200);
/// Time of observation before the first fault and after the last one.
const MARGIN: Duration = Duration::from_millis(500);

#[derive(Debug, Clone)]
pub struct Options {
    seconds: u64,
    seed: u64,
    nodes: usize,
    /// Instead of faults, this condition lasts for the whole run.
    quiet: Option<Quiet>,
    /// Only faults whose names contain one of these comma-separated texts. `None`: all faults.
    faults: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Quiet {
    Loss(u8),
    Load,
}

/// A round of faults that has begun.
#[derive(Debug)]
pub struct StartedRound {
    at: Instant,
    kinds: Vec<Kind>,
}

/// Everything that was observed in a run, in order of time.
pub struct RunRecord {
    began: Instant,
    ended: Instant,
    rounds: Vec<StartedRound>,
    servable: Vec<(Instant, bool)>,
    exits: Vec<Instant>,
    questions: Vec<Instant>,
    sightings: Vec<Sighting>,
    /// Number of frames that were lost before they could be read.
    lost_frames: u32,
    requests: Vec<Request>,
    gained: Vec<Gain>,
    log_lines: Vec<LogLine>,
    /// An error of the test itself, or a failed condition, while faults were injected.
    error: Option<String>,
}

#[test]
fn random_faults_cause_no_second_owner() {
    let options = Options::read(3, SECONDS, 1);
    with_default_timers(|| run_and_check(&options));
}

#[test]
fn random_faults_cause_no_second_owner_with_five_nodes() {
    let options = Options::read(5, SECONDS, 2);
    with_default_timers(|| run_and_check(&options));
}

/// Each node needs the other one's vote, so the VIP has no owner while one of them is away.
#[test]
fn random_faults_cause_no_second_owner_with_two_strict_nodes() {
    let options = Options { nodes: 2, ..Options::read(3, SECONDS, 3) };
    with_default_timers(|| run_and_check(&options));
}

/// The kernel of the virtual machine can delay, duplicate and reorder packets. Not every host's kernel can.
#[test]
fn random_faults_cause_no_second_owner_in_virtual_time() {
    let options = Options::read(3, VIRTUAL_SECONDS, 4);
    in_virtual_time(|| run_and_check(&options));
}

/// A virtual machine has one processor, so two of them take half as long as one.
#[test]
fn more_random_faults_in_virtual_time() {
    let options = Options::read(3, VIRTUAL_SECONDS, 5);
    in_virtual_time(|| run_and_check(&options));
}

fn run_and_check(options: &Options) {
    println!("\nnemesis: {}", options.text());
    let seen = run(options);
    let report = Report::of(options, &seen);
    report.record();
    println!("{report}");
    assert!(report.failures.is_empty(), "{}\n{}", options.text(), report.failures.join("\n"));
}

impl Options {
    /// The arguments are the defaults of the variables.
    fn read(nodes: usize, seconds: u64, seed: u64) -> Options {
        let number = |name| std::env::var(name).ok().map(|text| text.parse().expect(name));
        let quiet = std::env::var("NEMESIS_QUIET").ok().map(|text| match text.as_str() {
            "loss5" => Quiet::Loss(5),
            "loss20" => Quiet::Loss(20),
            "load" => Quiet::Load,
            other => panic!("NEMESIS_QUIET={other}: write loss5, loss20 or load"),
        });
        let nodes = number("NEMESIS_NODES").map_or(nodes, |nodes| nodes as usize);
        assert!((2..=5).contains(&nodes), "NEMESIS_NODES={nodes}: write 2, 3, 4 or 5");
        Options {
            seconds: number("NEMESIS_SECONDS").unwrap_or(seconds),
            seed: number("NEMESIS_SEED").unwrap_or(seed),
            nodes,
            quiet,
            faults: std::env::var("NEMESIS_FAULTS").ok(),
        }
    }

    fn includes(&self, kind: Kind) -> bool {
        self.faults.as_ref().is_none_or(|faults| faults.split(',').any(|text| kind.name().contains(text)))
    }

    /// Returns the command that repeats the run.
    fn text(&self) -> String {
        let quiet = match self.quiet {
            None => String::new(),
            Some(Quiet::Loss(percent)) => format!(" NEMESIS_QUIET=loss{percent}"),
            Some(Quiet::Load) => " NEMESIS_QUIET=load".to_owned(),
        };
        let faults =
            self.faults.as_ref().map_or(String::new(), |faults| format!(" NEMESIS_FAULTS='{faults}'"));
        let Options { seconds, seed, nodes, .. } = self;
        let command = match Machine::here() {
            Machine::Host => "make lab NAME=nemesis",
            Machine::Virtual => "tests/run.sh -v --vm no_second_owner_in_virtual_time",
        };
        format!(
            "NEMESIS_SECONDS={seconds} NEMESIS_SEED={seed} NEMESIS_NODES={nodes}{quiet}{faults} {command}"
        )
    }
}

/// Runs a cluster with faults, and observes it.
fn run(options: &Options) -> RunRecord {
    let mut lab = Lab::form_with(&MEMBERS[..options.nodes], VIP, |node| {
        clocks::give_own_clocks(node);
        // The second node gets this setting when it joins.
        if options.nodes == 2 && node.host == 1 {
            node.config_changes.push(("[cluster]", "[cluster]\non_minority = \"release\"".into()));
        }
    });
    if Machine::here() == Machine::Virtual {
        // Packets take no time here. If two kernels answered each other without end, the clock would stand still.
        lab.net.add_switch_rules(
            "bandwidth",
            "forward",
            "limit rate over 100000/second burst 20000 packets drop",
        );
    }
    let IpAddr::V4(vip) = lab.vip[0] else { unreachable!() };
    // The copy of a host runs on `STRANGER`.
    let hosts: Vec<usize> = (1..=options.nodes).chain([STRANGER]).collect();
    let net = lab.net;
    let monitor = AddressMonitor::new(net, &hosts, &lab.vip);
    let log_reader = LogReader::new(lab.nodes.iter().map(|node| node.log_file()).collect());
    let probe = OwnerProbe::of(net, &hosts, vip);
    let client = ClientThread::start(net, vip.into(), wire::probe_interval());
    sleep(MARGIN);
    assert_eq!(probe.owner(), 1, "the probe must see that lb1 answers");

    let began = Instant::now();
    let mut run = Run { faults: Faults::new(&mut lab), probe: &probe, began, rounds: Vec::new() };
    // After an error, the observations until then are still evaluated.
    let done = catch_unwind(AssertUnwindSafe(|| match options.quiet {
        None => run.run_with_faults(options),
        Some(quiet) => run.run_without_faults(options, quiet),
    }));
    let Run { faults, rounds, .. } = run;
    let (servable, exits) = (faults.servable, faults.exits);
    let error = done.err().map(|panic| {
        panic.downcast_ref::<String>().map_or("the run ended with a panic", String::as_str).to_owned()
    });
    let ended = Instant::now();
    let requests = client.end();
    let (questions, sightings, lost_frames) = probe.end();
    let (_, changes) = monitor.finish(net);
    let gained = changes
        .iter()
        .filter(|change| change.has)
        .map(|change| Gain { at: change.at, delay: change.delay, host: change.host })
        .collect();
    let log_lines = log_reader.end();
    RunRecord {
        began,
        ended,
        rounds,
        servable,
        exits,
        questions,
        sightings,
        lost_frames,
        requests,
        gained,
        log_lines,
        error,
    }
}

struct Run<'a> {
    faults: Faults<'a>,
    probe: &'a OwnerProbe,
    began: Instant,
    rounds: Vec<StartedRound>,
}

/// A step of a round.
enum Step {
    Inject(usize),
    Heal(usize),
}

impl Run<'_> {
    fn print(&self, text: &str) {
        println!("{:>8.3} s  {text}", self.began.elapsed().as_secs_f64());
    }

    fn run_with_faults(&mut self, options: &Options) {
        let end = self.began + Duration::from_secs(options.seconds);
        let has_netem = self.faults.lab.net.supports_netem();
        let is_possible = |kind: Kind| match kind {
            // Busy processors would stop the virtual clock forever.
            Kind::Busy => Machine::here() == Machine::Host,
            // Loading takes no virtual time, so nothing would wait for the ruleset.
            Kind::RulesLoaded => Machine::here() == Machine::Host,
            // Without the kernel module nft_fib_netdev, the fence cannot guard an address before the host has it.
            Kind::VipAddedByHand => Machine::here() == Machine::Host,
            kind => has_netem || !kind.needs_netem(),
        };
        let mut rounds =
            Plan::new(options.seed, options.nodes, |kind| is_possible(kind) && options.includes(kind));
        while Instant::now() < end
            && let Some(round) = rounds.next()
        {
            self.run_round(&round);
            sleep(FAILED_START_TIME);
            self.faults.repeat_failed_starts();
            sleep(round.pause.saturating_sub(FAILED_START_TIME));
            let ended = self.faults.unexpected_exits();
            assert!(ended.is_empty(), "the daemons of these hosts have exited unexpectedly: {ended:?}");
            self.wait_for_yielded_votes();
            if round.wait_for_owner {
                self.wait_for_owner();
                // With three nodes, only two voters would be left for a while.
                if options.nodes > 3 {
                    self.change_members(round.pause);
                }
            }
        }
        self.faults.heal_all();
        self.wait_for_owner();
        sleep(MARGIN);
    }

    /// Depending on the random number, one node removes another one, whose host then joins again, or they change the VIPs.
    fn change_members(&mut self, random: Duration) {
        // After a change of a MAC address, the kernels of the other hosts need up to 10 s to notice.
        self.faults.lab.until("all nodes are alive for each other", |lab| {
            let alive =
                |node: &Node| node.ask("status").unwrap_or_default()["cluster"]["members_alive"].clone();
            lab.nodes.iter().all(|node| alive(node) == lab.nodes.len())
        });
        self.faults.read_voters();
        let nodes = self.faults.lab.nodes.len();
        let random = usize::try_from(random.as_millis()).unwrap();
        let (host, by) = (1 + random % nodes, 1 + (random + 1 + random / nodes % (nodes - 1)) % nodes);
        if random % 3 == 0 {
            self.faults.change_vips(host, by);
            self.print(&format!("lb{host} has added a VIP, and lb{by} has removed it"));
        } else if self.faults.replace_member(by, host) {
            self.print(&format!("lb{by} has removed lb{host}, which joins again"));
            // The new daemon only guards the VIP's address after it has learned that another node owns the VIP.
            self.wait_for_owner();
        }
    }

    fn run_round(&mut self, round: &Round) {
        let begin = Instant::now();
        self.rounds
            .push(StartedRound { at: begin, kinds: round.faults.iter().map(|fault| fault.kind).collect() });
        let injections = round.faults.iter().enumerate().map(|(id, fault)| (fault.after, Step::Inject(id)));
        let heals =
            round.faults.iter().enumerate().map(|(id, fault)| (fault.after + fault.duration, Step::Heal(id)));
        let mut steps: Vec<(Duration, Step)> = injections.chain(heals).collect();
        // The sort is stable: a fault that lasts 0 ms is injected before it ends.
        steps.sort_by_key(|(at, _)| *at);
        for (at, step) in steps {
            sleep((begin + at).saturating_duration_since(Instant::now()));
            match step {
                Step::Inject(id) => {
                    let fault = &round.faults[id];
                    // Faults do not affect the host of a copy.
                    let owner = self.probe.owner().clamp(1, self.faults.lab.nodes.len());
                    let host = self.faults.inject(id, fault.kind, fault.target, owner);
                    let (name, duration) = (fault.kind.name(), fault.duration.as_millis());
                    let target = match host == owner {
                        _ if fault.kind.affects_all_hosts() => String::new(),
                        true => format!(": lb{host}, the owner"),
                        false => format!(": lb{host}"),
                    };
                    self.print(&format!("{name} for {duration} ms{target}"));
                }
                Step::Heal(id) => self.faults.heal(id),
            }
        }
        // A kernel that has missed a new MAC address because of another fault uses the old one for up to a minute.
        if round.faults.len() > 1 && round.faults.iter().any(|fault| fault.kind == Kind::NewMac) {
            self.faults.forget_neighbors();
        }
    }

    /// A stop during another fault can leave a single voter (F2). Nothing is promised if that one is lost or copied.
    fn wait_for_yielded_votes(&mut self) {
        let lab = &*self.faults.lab;
        let usual = lab.nodes.len().min(3);
        let too_few = |lab: &Lab| {
            let mut lists = lab
                .nodes
                .iter()
                .filter_map(|node| node.ask("status")?["cluster"]["voters"].as_array().cloned());
            lists.find(|voters| voters.len() < usual)
        };
        let Some(voters) = too_few(lab) else { return };

        self.print(&format!("voters after a yield: {}", Value::from(voters)));
        lab.until("the yielded votes are back", |lab| too_few(lab).is_none());
        self.faults.read_voters();
    }

    /// Waits until one node owns the VIP and all nodes agree on it. After repeated failures, this may not be the
    /// best-ranked node.
    fn wait_for_owner(&mut self) {
        let since = Instant::now();
        self.faults.lab.until("all nodes agree on the owner of the VIP", |lab| {
            let views: Vec<Value> = (1..=lab.nodes.len()).map(|host| lab.vip_status(host)).collect();
            let mine =
                views.iter().filter(|vip| vip["owned_here"] == true && vip["state"] == "active").count();
            mine == 1 && views.iter().all(|vip| vip["owner"] == views[0]["owner"])
        });
        self.print(&format!("all nodes agree on the owner after {} ms", since.elapsed().as_millis()));
    }

    /// Waits for the whole run with a poor network or a busy machine, but without faults.
    fn run_without_faults(&mut self, options: &Options, quiet: Quiet) {
        let stop: Arc<AtomicBool> = Arc::default();
        match quiet {
            Quiet::Load => faults::keep_busy(&stop),
            Quiet::Loss(percent) => {
                let rule = format!("numgen random mod 100 < {percent} drop");
                self.faults.lab.net.add_switch_rules("quiet", "forward", &rule);
            }
        }
        sleep(Duration::from_secs(options.seconds));
        stop.store(true, Ordering::Relaxed);
    }
}
