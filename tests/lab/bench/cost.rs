//! The processor time that the fence and the daemons add to traffic: `make bench NAME=cost`.
//!
//! One thread is both client and server, so the kernel's whole path runs on its clock. A plain address on a host without
//! haclusterd and the measured address take turns about every millisecond. The result is the median difference within a
//! round, which cancels the noise of a busy machine.

use super::system;
use crate::benchmark;
use crate::lab::Lab;
use crate::net::{CLIENT, STRANGER};
use crate::vrrp::cpu::processor_time;
use rustix::thread::{CpuSet, sched_setaffinity};
use socket2::SockRef;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::thread::sleep;
use std::time::{Duration, Instant};

const ROUNDS: usize = 1000;
const CONNECTIONS_PER_SECOND: u32 = 10_000;
const SPAN: Duration = Duration::from_secs(10);

struct Target {
    listener: TcpListener,
    client: TcpStream,
    server: TcpStream,
}

type Traffic = (&'static str, u32, fn(&mut Target));

/// Each with the number of repetitions that take about a millisecond.
const TRAFFIC: [Traffic; 3] = [
    ("TCP round trip", 100, round_trip),
    ("whole connection", 20, whole_connection),
    ("upload of 64 KiB", 20, |target| pass(&mut target.client, &mut target.server, &mut [0; 65_536])),
];

fn pass(from: &mut TcpStream, to: &mut TcpStream, bytes: &mut [u8]) {
    from.write_all(bytes).unwrap();
    to.read_exact(bytes).unwrap();
}

fn round_trip(Target { client, server, .. }: &mut Target) {
    pass(client, server, &mut [0; 100]);
    pass(server, client, &mut [0; 100]);
}

fn connect(listener: &TcpListener) -> (TcpStream, TcpStream) {
    (TcpStream::connect(listener.local_addr().unwrap()).unwrap(), listener.accept().unwrap().0)
}

fn whole_connection(target: &mut Target) {
    let (mut client, mut server) = connect(&target.listener);
    pass(&mut client, &mut server, &mut [0; 100]);
    pass(&mut server, &mut client, &mut [0; 100]);
}

/// Runs `measure` on the client's host, with a target for each host and address.
fn with_targets(
    lab: &Lab,
    places: &[(usize, &'static str)],
    measure: impl FnOnce(Vec<Target>) + Send + 'static,
) {
    let listen = |&(host, address)| lab.net.inside(host, move || TcpListener::bind((address, 0))).join();
    let listeners: Vec<_> = places.iter().map(|place| listen(place).unwrap().unwrap()).collect();
    let target = |listener: TcpListener| {
        SockRef::from(&listener).set_recv_buffer_size(1 << 20).unwrap();
        let (client, server) = connect(&listener);
        SockRef::from(&client).set_send_buffer_size(1 << 20).unwrap();
        client.set_nodelay(true).unwrap();
        Target { listener, client, server }
    };
    lab.net.inside(CLIENT, move || measure(listeners.into_iter().map(target).collect())).join().unwrap();
}

fn median(all: impl Iterator<Item = f64>) -> f64 {
    let mut all: Vec<f64> = all.collect();
    all.sort_by(f64::total_cmp);
    all[all.len() / 2]
}

#[test]
#[ignore = "a measurement: make bench NAME=cost"]
fn fence() {
    benchmark(|| {
        let lab = system::form("lan", false);
        let places = [(STRANGER, "10.0.0.19"), (1, "10.0.0.100"), (1, "10.0.0.11"), (3, "10.0.0.13")];
        with_targets(&lab, &places, |mut targets| {
            let mut one_core = CpuSet::new();
            one_core.set(0);
            sched_setaffinity(None, &one_core).unwrap();
            println!("\n| | plain address, µs | VIP | the owner's other traffic | a backup's traffic |");
            for (name, repetitions, send) in TRAFFIC {
                let mut rounds = vec![[0.0; 4]; ROUNDS];
                for (number, round) in rounds.iter_mut().enumerate() {
                    for at in (0..targets.len()).map(|at| (at + number) % round.len()).collect::<Vec<_>>() {
                        let began = Instant::now();
                        (0..repetitions).for_each(|_| send(&mut targets[at]));
                        round[at] = began.elapsed().as_secs_f64() * 1e6 / f64::from(repetitions);
                    }
                }
                let plain = median(rounds.iter().map(|round| round[0]));
                let more =
                    |at: usize| 100.0 * median(rounds.iter().map(|round| round[at] - round[0])) / plain;
                println!(
                    "| {name} | {plain:.1} | {:+.1} % | {:+.1} % | {:+.1} % |",
                    more(1),
                    more(2),
                    more(3)
                );
            }
        });
    });
}

#[test]
#[ignore = "a measurement: make bench NAME=cost"]
fn daemons() {
    benchmark(|| {
        let lab = system::form("lan", false);
        lab.net.must(CLIENT, "sysctl -qw net.ipv4.tcp_tw_reuse=1 net.ipv4.tcp_max_tw_buckets=1000");
        let used = |load: &dyn Fn()| {
            let time =
                || lab.nodes.iter().map(|node| processor_time(node.pid().as_raw_pid())).sum::<Duration>();
            let before = time();
            load();
            time() - before
        };
        let at_rest = used(&|| sleep(SPAN));
        let count = CONNECTIONS_PER_SECOND * SPAN.as_secs() as u32;
        let busy = used(&|| {
            with_targets(&lab, &[(1, "10.0.0.100")], move |targets| {
                let began = Instant::now();
                // Each lasts for 10 ms.
                let mut open = std::collections::VecDeque::new();
                for number in 0..count {
                    sleep((began + SPAN * number / count).saturating_duration_since(Instant::now()));
                    open.push_front(connect(&targets[0].listener));
                    open.truncate(CONNECTIONS_PER_SECOND as usize / 100);
                }
                println!("\n{count} connections took {:.1?}", began.elapsed());
            });
        });
        println!(
            "all daemons: {at_rest:?} at rest, {:.1?} more for each connection",
            busy.saturating_sub(at_rest) / count
        );
    });
}
