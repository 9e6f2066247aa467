//! How soon clouds and BGP routers follow a new owner. Run `make bench NAME=routed`.

use crate::benchmark;
use crate::bgp::{Network, Speaker};
use crate::client::{self, Report};
use crate::cloud::fake::API_TIME;
use crate::cloud::{self, PRIVATE, PUBLIC, ROUTED};
use crate::lab::{ClientThread, Lab};
use rustix::process::Signal;
use std::thread::sleep;
use std::time::{Duration, Instant};

const ROUNDS: usize = 5;

/// The median and the maximum, in milliseconds.
fn summary(mut spans: Vec<Duration>) -> String {
    spans.sort_unstable();
    let ms = |at: usize| spans[at].as_secs_f64() * 1000.0;
    format!("{:.1} ({:.1})", ms(spans.len() / 2), ms(spans.len() - 1))
}

/// What a client observes from shortly before `fault` until `host` answers.
fn observe(lab: &Lab, host: usize, fault: impl FnOnce()) -> Report {
    client::report(&requests_during(lab, host, fault))
}

fn requests_during(lab: &Lab, host: usize, fault: impl FnOnce()) -> Vec<client::Request> {
    let client = ClientThread::start(lab.net, lab.vip[0], Duration::from_millis(1));
    sleep(Duration::from_millis(fastrand::u64(200..300)));
    fault();
    sleep(Duration::from_secs(1));
    cloud::until_served_by(lab, host);
    client.end()
}

fn move_to(lab: &Lab, node: &str) {
    lab.nodes[0].must(&["move", &lab.vip[0].to_string(), node]);
}

#[test]
#[ignore = "a benchmark"]
fn clouds() {
    benchmark(|| {
        println!(
            "\nThe API takes {API_TIME:?}. Milliseconds from the takeover: median (maximum)\n| Cloud | VIP | To the call | To the first answer |"
        );
        let aws = [PRIVATE, PUBLIC, ROUTED].map(|vip| ("aws", vip));
        let others = [
            ("hetzner", PUBLIC),
            ("digitalocean", PUBLIC),
            ("azure", ROUTED),
            ("google", ROUTED),
            ("oracle", PRIVATE),
        ];
        for (name, vip) in aws.into_iter().chain(others) {
            let (lab, fake) = cloud::form(name, vip, |_| ());
            let round = |host: usize| {
                sleep(Duration::from_millis(1500));
                let before = fake.state().moves.len();
                let owner = format!("lb{host}");
                let requests = requests_during(&lab, host, || move_to(&lab, &owner));
                let by_owner = requests
                    .iter()
                    .filter(|request| request.answer.as_ref().is_ok_and(|name| *name == owner));
                let answered = by_owner.map(|request| request.done).min().unwrap();
                let log = lab.nodes[host - 1].log();
                let time =
                    log.lines().rfind(|line| line.contains("taken over")).unwrap().split(' ').next().unwrap();
                let taken = Instant::now() - humantime::parse_rfc3339(time).unwrap().elapsed().unwrap();
                (fake.state().moves[before].0 - taken, answered - taken)
            };
            let (calls, answers) = [2, 1].into_iter().cycle().take(ROUNDS).map(round).unzip();
            println!("| {name} | {vip} | {} | {} |", summary(calls), summary(answers));
        }
    });
}

#[test]
#[ignore = "a benchmark"]
fn bgp() {
    benchmark(|| {
        println!(
            "\nLongest gap in milliseconds: median (maximum)\n| Daemon | BFD | Move | Cut off | BGP daemon killed |"
        );
        for (speaker, bfd) in
            [(Speaker::Frr, false), (Speaker::Frr, true), (Speaker::Bird, false), (Speaker::Bird, true)]
        {
            let mut network = Network::form(speaker, false, bfd);
            let settle = |network: &Network| {
                network.lab.nodes[0].must(&["clear-failures"]);
                network.until_ready();
                network.lab.until("BFD is up", |_| {
                    !bfd || network.show("bfd peers brief").matches(" up").count() == 2
                });
                network.until_ready();
            };
            let (mut moves, mut cuts, mut kills) = (Vec::new(), Vec::new(), Vec::new());
            for _ in 0..ROUNDS {
                let lab = &network.lab;
                settle(&network);
                moves.push(observe(lab, 2, || move_to(lab, "lb2")).gap);
                move_to(lab, "auto");
                settle(&network);
                cuts.push(observe(lab, 2, || lab.net.cut(1)).gap);
                lab.net.reconnect();
                settle(&network);
                kills.push(observe(lab, 2, || network.signal_bgp(1, Signal::KILL)).gap);
                network.start_bgp(1);
            }
            println!("| {speaker:?} | {bfd} | {} | {} | {} |", summary(moves), summary(cuts), summary(kills));
        }
    });
}
