//! Random sites on which clients must not suffer more than with keepalived, or with an earlier release: `make lab-compare`.
//! tests/README.md explains the measures and the output.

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
use std::fmt;
use std::fs::{self, File};
use std::path::Path;

const SYSTEMS: [System; 4] = [System::Keepalived, System::SameFile, System::Migrated, System::Finished];
/// A difference is noise unless haclusterd's best run of this many is worse than the baseline's worst.
const MAX_RUNS: usize = 5;
/// Gives [`one_system`] its seed and its system.
const PART: &str = "COMPARE_PART";
const RESULT_PREFIX: &str = "HARM ";

/// One copy of a site.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Variant {
    system: System,
    /// It runs the release that `AGAINST` names, instead of this build.
    is_earlier: bool,
}

impl Variant {
    fn of(system: System) -> Variant {
        Variant { system, is_earlier: false }
    }

    /// The copy with which this one is compared.
    fn baseline(self) -> Variant {
        match earlier_release() {
            Some(_) => Variant { is_earlier: true, ..self },
            None => Variant::of(System::Keepalived),
        }
    }

    fn release(self) -> Option<String> {
        earlier_release().filter(|_| self.is_earlier)
    }
}

impl fmt::Display for Variant {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let release = self.release().map(|commit| format!("-{commit}")).unwrap_or_default();
        f.pad(&format!("{:?}{release}", self.system))
    }
}

fn earlier_release() -> Option<String> {
    std::env::var("AGAINST").ok().filter(|commit| !commit.is_empty())
}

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
    for (harm, output) in &run(&plan, &SYSTEMS.map(Variant::of)[..3], 1, true)[1..] {
        assert!(matches!(harm, Some(Harm([0, .., 0]))), "clients are not served, or lose writes:\n{output}");
    }
}

/// Returns a line for each loss that the manual does not name.
fn compare(plan: &Plan) -> Vec<String> {
    println!("\n{plan}");
    let mut suspects: Vec<Variant> = SYSTEMS[1..].iter().copied().map(Variant::of).collect();
    let mut runs: Vec<(Variant, Harm)> = Vec::new();
    let mut losses = Vec::new();

    for number in 1..=MAX_RUNS {
        let mut variants: Vec<Variant> = suspects.iter().map(|ours| ours.baseline()).collect();
        variants.dedup();
        variants.extend(&suspects);
        for (variant, (harm, _)) in variants.iter().zip(run(plan, &variants, number, false)) {
            let Some(harm) = harm else { return vec![format!("LOSS {plan}: {variant} has no result")] };
            runs.push((*variant, harm));
        }

        let runs_of = |wanted| -> Vec<Harm> {
            runs.iter().filter(|(of, _)| *of == wanted).map(|(_, harm)| *harm).collect()
        };
        losses.clear();
        suspects.retain(|ours| {
            let own = runs_of(*ours);
            let mut measures = worse(&own, &runs_of(ours.baseline()));
            if earlier_release().is_none() {
                measures = known::unexcused(plan, ours.system, own[own.len() - 1], measures);
            }
            if !measures.is_empty() {
                losses.push(format!("LOSS {plan}: {ours}: {}", measures.join(", ")));
            }
            !measures.is_empty()
        });
        if suspects.is_empty() {
            break;
        }
    }
    losses.iter().for_each(|line| println!("{line}"));
    losses
}

/// The measures in which each of our runs is worse than each of the baseline's.
fn worse(ours: &[Harm], baseline: &[Harm]) -> Vec<&'static str> {
    let mut names = Vec::new();
    for (at, (name, margin)) in MEASURES.into_iter().enumerate() {
        if ours.iter().map(|harm| harm.0[at]).min() > baseline.iter().map(|harm| harm.0[at] + margin).max() {
            names.push(name);
        }
    }
    names
}

/// Runs the copies at the same time, so that they share the machine's stalls. Returns the result and the output of each.
fn run(plan: &Plan, variants: &[Variant], number: usize, is_patient: bool) -> Vec<(Option<Harm>, String)> {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("compare");
    fs::create_dir_all(&dir).unwrap();
    let mut children = Vec::new();
    for variant in variants {
        let path = dir.join(format!("{}-{variant}-{number}", plan.seed));
        let log = File::create(&path).unwrap();
        let mut command = netns::test_command("sites::versus::one_system", &PID_NAMESPACE);
        command
            .env(PART, format!("[{}, {}]", plan.seed, variant.system as usize))
            .envs(is_patient.then_some((timing::PATIENT, "1")));
        if let Some(commit) = variant.release() {
            command.env(
                "LAB_HACLUSTERD",
                format!("{}/target/released/{commit}/haclusterd", env!("CARGO_MANIFEST_DIR")),
            );
        }
        children.push((variant, path, command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap()));
    }
    let mut results = Vec::new();
    for (variant, path, mut child) in children {
        child.wait().unwrap();
        let output = String::from_utf8_lossy(&fs::read(&path).unwrap()).into_owned();
        let harm: Option<Harm> =
            output.lines().find_map(|line| serde_json::from_str(line.strip_prefix(RESULT_PREFIX)?).ok());
        let text = harm.map_or(format!(" has no result: {}", path.display()), |harm| harm.to_string());
        println!("  {variant:16}{text}");
        results.push((harm, output));
    }
    results
}
