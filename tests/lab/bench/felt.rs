//! How long ordinary clients wait in a failover: `make bench NAME=clients`. TCP's own timers decide that, not only the gap.
//!
//! Each round has new hosts. The systems run at the same time, each in a process of its own.

use super::clients::{Client, Protocol, Request};
use super::system::{HOSTS, SYSTEMS, System, SystemKind};
use super::{PART_VARIABLE, results_directory};
use crate::lab::answering_host;
use crate::net::CLIENT;
use crate::rival::VIP;
use crate::{PID_NAMESPACE, netns};
use rustix::process::Signal;
use std::net::SocketAddr;
use std::process::Stdio;
use std::thread::sleep;
use std::time::{Duration, Instant};

const TEST_NAME: &str = "bench::felt::clients";
const ROUNDS: u32 = 5;
const ROW_PREFIX: &str = "ROW ";
/// Time from the clients' start to the fault, and from there to the end of a round.
const BEFORE: Duration = Duration::from_secs(3);
const AFTER: Duration = Duration::from_secs(6);
/// Pause of a client between two requests.
const PAUSE: Duration = Duration::from_millis(10);

/// The host of the clients behind a NAT router.
const BEHIND_NAT: usize = 20;

/// A name, the host of the clients, and the fault.
type Fault = (&'static str, usize, fn(&mut dyn System, usize));

const FAULTS: [Fault; 7] = [
    ("host pauses for 1 s", CLIENT, super::fault::pause),
    ("host powered off", CLIENT, |system, host| system.net().cut(host)),
    ("host powered off, clients behind NAT", BEHIND_NAT, |system, host| system.net().cut(host)),
    ("link down, the switch floods", CLIENT, |system, host| system.net().set_carrier(host, false)),
    ("daemon killed, not restarted", CLIENT, |system, host| system.kill(host)),
    ("nginx hangs", CLIENT, |system, host| system.nginx(host).signal(Signal::STOP)),
    ("planned move", CLIENT, |system, host| system.hand_over(host)),
];

/// How long each client has waited. `None`: it still waited at the end.
struct Round {
    new: Option<Duration>,
    keep_alive: Option<Duration>,
    /// Whether that client needed a second connection.
    was_reset: bool,
    idle: Option<Duration>,
}

#[test]
#[ignore = "takes minutes and needs keepalived: make bench NAME=clients"]
fn clients() {
    if netns::is_inside() {
        let kind = &SYSTEMS[std::env::var(PART_VARIABLE).unwrap().parse::<usize>().unwrap()];
        return FAULTS.iter().for_each(|fault| println!("\n{ROW_PREFIX}{}", row(kind, fault)));
    }
    // The last system's lease is too short for a machine that runs the others as well.
    let start = |index: usize| {
        let mut command = netns::test_command(TEST_NAME, &PID_NAMESPACE);
        command.env(PART_VARIABLE, index.to_string()).stdout(Stdio::piped()).spawn().unwrap()
    };
    let parts: Vec<_> = (0..SYSTEMS.len() - 1).map(start).collect();
    let outputs = parts.into_iter().map(|part| part.wait_with_output().unwrap());
    let mut tables = vec![String::new(); FAULTS.len()];
    for output in outputs {
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(output.status.success(), "{text}");
        let rows = text.lines().filter_map(|line| line.strip_prefix(ROW_PREFIX));
        tables.iter_mut().zip(rows).for_each(|(table, row)| *table += &format!("{row}\n"));
    }
    let setup = super::setup();
    let mut text = format!(
        "# What clients feel\n\nWritten by `make bench NAME=clients`. Each figure is in seconds: the median of {ROUNDS} rounds, and \
         the worst one. *Never*: the\nclient still waited {} s after the fault. keepalived checks nginx's process every second.\n\n\
         {setup}\n\n\
         - *New connections*: the slowest request of a client that opens a connection every 10 ms.\n\
         - *Keep-alive*: the slowest request of a client that asks every 10 ms on one connection, as with HTTP/2.\n\
         - *Reset*: the rounds in which that client had to connect again.\n\
         - *Idle*: the time until a client that has waited for 3 s is told. In a pause or a planned move, it need not be told.\n",
        AFTER.as_secs()
    );
    for ((name, ..), table) in FAULTS.iter().zip(tables) {
        text += &format!(
            "\n## {name}\n\n| | new connections | keep-alive | reset | idle |\n|---|---|---|---|---|\n{table}"
        );
    }
    println!("{text}");
    std::fs::write(results_directory(true).join("clients.md"), text).unwrap();
}

fn row(kind: &SystemKind, fault: &Fault) -> String {
    let rounds: Vec<Round> = (0..ROUNDS).map(|number| round(kind, *fault, number)).collect();
    let cell = |time: fn(&Round) -> Option<Duration>| {
        let mut all: Vec<_> = rounds.iter().map(time).collect();
        all.sort_by_key(|time| time.unwrap_or(Duration::MAX));
        let text =
            |time: Option<Duration>| time.map_or("never".into(), |time| format!("{:.2}", time.as_secs_f64()));
        format!("{} ({})", text(all[all.len() / 2]), text(all[all.len() - 1]))
    };
    let resets = rounds.iter().filter(|round| round.was_reset).count();
    format!(
        "| {} | {} | {} | {resets} | {} |",
        kind.name,
        cell(|it| it.new),
        cell(|it| it.keep_alive),
        cell(|it| it.idle)
    )
}

fn round(kind: &SystemKind, (_, clients, inject): Fault, number: u32) -> Round {
    let mut system = kind.form(false);
    let net = system.net();
    if clients == BEHIND_NAT {
        net.add_behind(CLIENT, clients);
    }
    while answering_host(net, VIP).is_none() || !system.is_complete() {
        sleep(PAUSE * 10);
    }
    sleep(kind.advert_interval * 2 * number / ROUNDS);
    let name = answering_host(net, VIP).unwrap();
    let owner = (1..=HOSTS).find(|host| name == format!("lb{host}")).unwrap();
    let (fault_at, end) = (Instant::now() + BEFORE, Instant::now() + BEFORE + AFTER);
    let client =
        move || Client { server: SocketAddr::new(VIP, 80), protocol: Protocol::Http, pause: PAUSE, end };
    let new = net.inside(clients, move || slowest(&client().new_connections()));
    let keep_alive = net.inside(clients, move || client().keep_alive());
    let idle = net.inside(clients, move || client().idle());
    sleep(fault_at - Instant::now());
    inject(system.as_mut(), owner);
    // Most faults are made by a program, whose start takes longer than its end.
    let injected_at = Instant::now();
    let requests = keep_alive.join().unwrap();
    let was_reset = requests.iter().any(|request| request.was_repeated && request.host.is_some());
    let idle = idle.join().unwrap().map(|at| at.saturating_duration_since(injected_at));
    Round { new: new.join().unwrap(), keep_alive: slowest(&requests), was_reset, idle }
}

fn slowest(requests: &[Request]) -> Option<Duration> {
    requests
        .iter()
        .try_fold(Duration::ZERO, |slowest, request| request.host.map(|_| slowest.max(request.wait())))
}
