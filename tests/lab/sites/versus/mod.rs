//! Random sites on which clients must not suffer more than with keepalived: `make lab-compare`. tests/README.md explains the
//! measures and the output.

mod event;
mod harm;
mod hosts;
mod known;
mod network;
mod plan;
mod service;

use super::chosen_seeds;
use crate::{PID_NAMESPACE, netns, timing};
use harm::{Harm, MEASURES};
use hosts::System;
use plan::Plan;
use std::fs::{self, File};
use std::path::Path;

const SYSTEMS: [System; 4] = [System::Keepalived, System::SameFile, System::Migrated, System::Finished];
/// A difference is noise unless haclusterd's best run of this many is worse than keepalived's worst.
const MAX_RUNS: usize = 5;
/// Gives [`one_system`] its seed and its system.
const PART: &str = "COMPARE_PART";
const RESULT_PREFIX: &str = "HARM ";

#[test]
#[ignore = "takes as long as asked: make lab-compare"]
fn random_rounds() {
    let (mut rounds, mut losses) = (0, Vec::new());
    for seed in chosen_seeds(|seed| Plan::draw(seed).to_string()).expect("NEMESIS_SEED is set") {
        rounds += 1;
        losses.extend(compare(&Plan::draw(seed)));
    }
    println!("{} losses in {rounds} rounds", losses.len());
    assert!(losses.is_empty(), "\n{}", losses.join("\n"));
}

#[test]
#[ignore = "a part of the other tests, in namespaces of its own"]
fn one_system() {
    let Ok(part) = std::env::var(PART) else { return };
    let (seed, system): (u64, usize) = serde_json::from_str(&part).unwrap();
    let harm = Harm::measure(Plan::draw(seed), SYSTEMS[system]);
    println!("\n{RESULT_PREFIX}{}", serde_json::to_string(&harm).unwrap());
}

#[test]
fn router_with_a_link_for_adverts_is_no_worse() {
    compare_outcomes("Ipv6Router, AdvertLink, 2 hosts, LinkDown(1, Clients)");
}

#[test]
fn database_behind_proxy_arp_is_no_worse() {
    compare_outcomes("Database, ProxyArp, 2 hosts, old fence, Stop(1)");
}

#[test]
fn nginx_with_many_vlans_is_no_worse() {
    compare_outcomes("NginxTls, Vlans, 2 hosts, old fence, LinkDown(1, Clients)");
}

/// Runs the first round with this description once, as a patient case: only what no stall can cause counts.
fn compare_outcomes(description: &str) {
    // tests/run.sh asks which cases use a virtual machine.
    if std::env::var_os("LAB_LIST_MACHINES").is_some() {
        return;
    }
    let plan = (0..1_000_000).map(Plan::draw).find(|plan| plan.to_string().ends_with(description)).unwrap();
    for (harm, output) in &run(&plan, &SYSTEMS[..3], 1, true)[1..] {
        assert!(matches!(harm, Some(Harm([0, .., 0]))), "clients are not served, or lose writes:\n{output}");
    }
}

/// Returns a line for each loss that the manual does not name.
fn compare(plan: &Plan) -> Vec<String> {
    println!("\n{plan}");
    let (mut systems, mut runs, mut losses) =
        (SYSTEMS.to_vec(), [const { Vec::new() }; SYSTEMS.len()], Vec::new());
    for number in 1..=MAX_RUNS {
        losses.clear();
        for (system, (harm, _)) in systems.clone().into_iter().zip(run(plan, &systems, number, false)) {
            let Some(harm) = harm else { return vec![format!("LOSS {plan}: {system:?} has no result")] };
            runs[system as usize].push(harm);
            let measures = known::unexcused(plan, system, harm, worse(&runs[system as usize], &runs[0]));
            if !measures.is_empty() {
                losses.push(format!("LOSS {plan}: {system:?}: {}", measures.join(", ")));
            } else if system != System::Keepalived {
                systems.retain(|other| *other != system);
            }
        }
        if losses.is_empty() {
            break;
        }
    }
    losses.iter().for_each(|line| println!("{line}"));
    losses
}

/// The measures in which each of our runs is worse than each of keepalived's.
fn worse(ours: &[Harm], keepalived: &[Harm]) -> Vec<&'static str> {
    let mut names = Vec::new();
    for (at, (name, margin)) in MEASURES.into_iter().enumerate() {
        if ours.iter().map(|harm| harm.0[at]).min() > keepalived.iter().map(|harm| harm.0[at] + margin).max()
        {
            names.push(name);
        }
    }
    names
}

/// Runs the systems at the same time, so that they share the machine's stalls. Returns the result and the output of each.
fn run(plan: &Plan, systems: &[System], number: usize, is_patient: bool) -> Vec<(Option<Harm>, String)> {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("compare");
    fs::create_dir_all(&dir).unwrap();
    let mut children = Vec::new();
    for system in systems {
        let path = dir.join(format!("{}-{system:?}-{number}", plan.seed));
        let log = File::create(&path).unwrap();
        let mut command = netns::test_command("sites::versus::one_system", &PID_NAMESPACE);
        command
            .env(PART, format!("[{}, {}]", plan.seed, *system as usize))
            .envs(is_patient.then_some((timing::PATIENT, "1")));
        children.push((system, path, command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap()));
    }
    let mut results = Vec::new();
    for (system, path, mut child) in children {
        child.wait().unwrap();
        let output = String::from_utf8_lossy(&fs::read(&path).unwrap()).into_owned();
        let harm: Option<Harm> =
            output.lines().find_map(|line| serde_json::from_str(line.strip_prefix(RESULT_PREFIX)?).ok());
        let text = harm.map_or(format!(" has no result: {}", path.display()), |harm| harm.to_string());
        println!("  {:10}{text}", format!("{system:?}"));
        results.push((harm, output));
    }
    results
}
