//! Random sites with a random past and one random fault each. The verdict of `status` on every node must match what a client gets.
//! tests/README.md explains the rules and the output.

mod fault;
mod oracle;
mod past;
mod remedy;
mod round;
mod seen;
mod site;
mod versus;

use crate::{in_parallel, with_ipvs};
use round::{Outcome, Round};
use std::panic::catch_unwind;
use std::time::{Duration, Instant};

// The seeds of `make test-more`.
const TWO_NODES: [u64; 2] = [4, 484];
const WITNESS: [u64; 2] = [60, 15];
const THREE_NODES: [u64; 2] = [166_706, 16_553];
const FIVE_NODES: [u64; 2] = [46, 77];
const LOST_PORT: [u64; 2] = [466, 21];
const FROZEN: [u64; 2] = [155, 928];
const BALANCED: [u64; 2] = [457, 143];

/// Maximum number of seeds in a run. It ends a run in which `NEMESIS_FAULTS` matches nothing.
const MAX_SEEDS: usize = 1_000_000;

#[test]
fn verdict_matches_the_client_with_two_nodes() {
    in_parallel(|| run(TWO_NODES, false));
}

#[test]
fn verdict_matches_the_client_with_a_witness() {
    in_parallel(|| run(WITNESS, false));
}

#[test]
fn verdict_matches_the_client_with_five_nodes() {
    in_parallel(|| run(FIVE_NODES, false));
}

#[test]
fn verdict_matches_the_client_on_random_sites() {
    in_parallel(|| run(chosen_seeds_or(&THREE_NODES[..1], false), false));
}

#[test]
fn verdict_matches_the_client_if_a_port_is_lost() {
    in_parallel(|| run(LOST_PORT, false));
}

#[test]
fn verdict_matches_the_client_if_nginx_is_frozen() {
    in_parallel(|| run(FROZEN, false));
}

#[test]
fn verdict_matches_the_client_with_balance_in_virtual_time() {
    with_ipvs(|| run(chosen_seeds_or(&BALANCED, true), true));
}

#[test]
fn verdict_matches_the_client_after_an_undo() {
    in_parallel(|| run([THREE_NODES[1]], false));
}

/// A change of the draws gives each seed another site. Then choose new seeds.
#[test]
fn fixed_seeds_cover_all_shapes() {
    let plain = [TWO_NODES, WITNESS, THREE_NODES, FIVE_NODES, LOST_PORT, FROZEN].concat();
    let rounds = plain.into_iter().map(|seed| Round::draw(seed, false));
    let rounds = rounds.chain(BALANCED.map(|seed| Round::draw(seed, true)));
    let text = rounds.map(|round| round.to_string()).collect::<Vec<_>>().join("\n");
    let nodes = ["2 members,", "a witness", "a remote witness", "3 members", "5 members"];
    let networks = ["one network", "separate heartbeats", "second_listen", "IPv4", "IPv6"];
    let services = ["no firewall", "public firewall", ", allowlist", "late allowlist", "balance"];
    let faults = [
        "lb1: nginx loses its port",
        "lb2: nginx loses its port",
        "lb1: nginx frozen",
        "lb2: nginx frozen",
        "port 80",
    ];
    for shape in [nodes, networks, services, faults].concat() {
        assert!(text.contains(shape), "no {shape:?} in\n{text}");
    }
}

#[test]
fn rounds_of_make_test_have_a_short_past() {
    for seed in THREE_NODES {
        let round = Round::draw(seed, false);
        assert!(round.past.iter().all(past::Action::is_quick), "{round}");
    }
}

fn chosen_seeds_or(fixed: &'static [u64], may_balance: bool) -> Box<dyn Iterator<Item = u64>> {
    match chosen_seeds(move |seed| Round::draw(seed, may_balance).to_string()) {
        Some(seeds) => Box::new(seeds),
        None => Box::new(fixed.iter().copied()),
    }
}

/// The seeds from `NEMESIS_SEED` on until `NEMESIS_SECONDS` have passed, but at least one. `None`: that variable is not set.
fn chosen_seeds(describe: impl Fn(u64) -> String) -> Option<impl Iterator<Item = u64>> {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect(name));
    let first = number("NEMESIS_SEED")?;
    let end = Instant::now() + Duration::from_secs(number("NEMESIS_SECONDS").unwrap_or(0));
    let texts = std::env::var("NEMESIS_FAULTS").unwrap_or_default();
    let mut seeds = (first..).take(MAX_SEEDS).filter(move |seed| {
        let round = describe(*seed);
        texts.split(',').any(|text| round.contains(text))
    });
    let first = seeds.next().expect("NEMESIS_FAULTS matches a site, a past or a fault");
    Some([first].into_iter().chain(seeds.take_while(move |_| Instant::now() < end)))
}

/// Runs a round for each seed, also after a failure.
fn run(seeds: impl IntoIterator<Item = u64>, may_balance: bool) {
    let mut rounds = 0;
    let mut failures = Vec::new();
    println!();
    for seed in seeds {
        rounds += 1;
        let round = Round::draw(seed, may_balance);
        let outcome = catch_unwind(|| round.run()).unwrap_or_else(|_| Outcome {
            violations: vec!["the round ended with a panic; see above".to_owned()],
            ..Outcome::default()
        });
        println!("{round} | {}", outcome.steps.join(" | "));
        if outcome.violations.is_empty() {
            continue;
        }
        let sites = if may_balance { "balanced" } else { "plain" };
        let command =
            format!("NEMESIS_SITES={sites} NEMESIS_SEED={seed} NEMESIS_SECONDS=0 make lab NAME=nemesis");
        println!("FAILED: {command}\n{}", outcome.details);
        failures.push(format!("{round}\n    {}\n    {command}", outcome.violations.join("\n    ")));
    }
    println!("{} of {rounds} rounds failed", failures.len());
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}
