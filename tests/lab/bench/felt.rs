//! How long ordinary clients wait in a failover: `make bench-clients`. TCP's own timers decide that, not only the gap.
//!
//! Each round has new hosts. The systems run at the same time, each in a process of its own.

use super::system::{HOSTS, SYSTEMS, System, SystemKind};
use super::{PART_VARIABLE, results_directory};
use crate::lab::answering_host;
use crate::net::CLIENT;
use crate::rival::VIP;
use crate::{PID_NAMESPACE, netns};
use rustix::process::Signal;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Stdio;
use std::thread::{sleep, spawn};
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

const FAULTS: [Fault; 6] = [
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
#[ignore = "takes minutes and needs keepalived: make bench-clients"]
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
    let mut text = format!(
        "# What clients feel\n\nWritten by `make bench-clients`. Each figure is in seconds: the median of {ROUNDS} rounds, and \
         the worst one. *Never*: the\nclient still waited {} s after the fault. keepalived checks nginx's process every second.\n\n\
         - *New connections*: the slowest request of a client that opens a connection every 10 ms.\n\
         - *Keep-alive*: the slowest request of a client that asks every 10 ms on one connection, as with HTTP/2.\n\
         - *Reset*: the rounds in which that client had to connect again.\n\
         - *Idle*: the time until a client that has waited for 3 s is told. In a planned move, it need not be told.\n",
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
    let new = net.inside(clients, move || new_connections(end));
    let keep_alive = net.inside(clients, move || keep_alive(end));
    let idle = net.inside(clients, move || idle(end));
    sleep(fault_at - Instant::now());
    inject(system.as_mut(), owner);
    // Most faults are made by a program, whose start takes longer than its end.
    let injected_at = Instant::now();
    let (keep_alive, was_reset) = keep_alive.join().unwrap();
    let idle = idle.join().unwrap().map(|at| at.saturating_duration_since(injected_at));
    Round { new: new.join().unwrap(), keep_alive, was_reset, idle }
}

fn left(end: Instant) -> Duration {
    end.saturating_duration_since(Instant::now()).max(PAUSE)
}

/// Sends a request and reads its answer. Connects first if there is no connection.
fn ask(stream: Option<TcpStream>, end: Instant) -> io::Result<TcpStream> {
    let mut stream =
        stream.map_or_else(|| TcpStream::connect_timeout(&SocketAddr::new(VIP, 80), left(end)), Ok)?;
    stream.set_read_timeout(Some(left(end)))?;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: vip\r\n\r\n")?;
    if stream.read(&mut [0; 1000])? == 0 { Err(ErrorKind::UnexpectedEof.into()) } else { Ok(stream) }
}

/// Repeats a request until it is answered. Returns the time, and the connection.
fn insist(mut stream: Option<TcpStream>, end: Instant) -> Option<(Duration, TcpStream)> {
    let began = Instant::now();
    while Instant::now() < end {
        match ask(stream.take(), end) {
            Ok(stream) => return Some((began.elapsed(), stream)),
            Err(_) => sleep(PAUSE),
        }
    }
    None
}

/// The last requests must have time for an answer.
fn is_time_left(end: Instant) -> bool {
    left(end) > Duration::from_secs(1)
}

fn new_connections(end: Instant) -> Option<Duration> {
    let mut all = Vec::new();
    while is_time_left(end) {
        all.push(spawn(move || Some(insist(None, end)?.0)));
        sleep(PAUSE);
    }
    let times: Vec<_> = all.into_iter().map(|request| request.join().unwrap()).collect();
    times.into_iter().try_fold(Duration::ZERO, |slowest, time| Some(slowest.max(time?)))
}

fn keep_alive(end: Instant) -> (Option<Duration>, bool) {
    let mut stream = ask(None, end).unwrap();
    let (first, mut slowest) = (stream.local_addr().unwrap(), Duration::ZERO);
    while is_time_left(end) {
        let Some((time, next)) = insist(Some(stream), end) else { return (None, false) };
        (slowest, stream) = (slowest.max(time), next);
        sleep(PAUSE);
    }
    (Some(slowest), stream.local_addr().unwrap() != first)
}

fn idle(end: Instant) -> Option<Instant> {
    let outcome = ask(None, end).unwrap().read(&mut [0]);
    (!outcome.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)).then(Instant::now)
}
