//! Runs the engine through thousands of random sequences of events. `SIM_SEEDS=n` sets their number, and `SIM_SEED=k`
//! runs a single one and prints its log. `SIM_COMPARE=1` compares the schedule after each call, not after samples.
//!
//! The simulation checks for each seed:
//! - I1: a VIP never has two owners while one of them is protected by a quorum.
//! - I2: terms rise.
//! - I5, I7: soon after all faults have ended, each VIP has an owner, and it is the best-ranked node.
//! - I8: also during faults, a healthy node owns each VIP if one has been in contact with a majority of the voters for a few leases.
//! - I9: after all faults, all nodes have one document, with all changes that an operator was told of since the last recovery.
//! - The schedule decides as a step of all VIPs would.
//! - A second run gives the same log.

#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod alerts;
mod clocks;
mod cloud_moves;
mod clusters;
mod contests;
mod copies;
mod dead_ports;
mod decisions;
mod degrees;
mod failbacks;
mod firewalls;
mod forgetting;
mod gateways;
mod handovers;
mod hostile;
mod kept_connections;
mod kernel_faults;
mod leases;
mod liveness;
mod many_links;
mod many_vips;
mod nginx_sites;
mod observers;
mod pace;
mod pairs;
mod partitions;
mod pauses;
mod placement;
mod ports;
mod probes;
mod ranking;
mod recoveries;
mod rejoins;
mod reloads;
mod removals;
mod restarts;
mod resumed;
mod routers;
mod short_faults;
mod sites;
mod slow_disks;
mod split;
mod status_claims;
mod succession;
mod third_voter;
mod traces;
mod usual_voters;
mod verdicts;

use haclusterd_engine::owner::Owner;
use haclusterd_engine::time::Timers;
use haclusterd_journal::{Decided, Replay};
use haclusterd_proto::VipId;
use haclusterd_proto::control::{Mode, VoterRequest};
use haclusterd_sim::journals::Journals;
use haclusterd_sim::world::{LAN, MS, Plan, SECOND, START_TIME_S, World};
use split::part_of;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Maximum number of failures that are shown. Each one may write a few megabytes of journals.
const MAX_SHOWN_FAILURES: usize = 20;

fn plan(seed: u64) -> Plan {
    let mut rng = fastrand::Rng::with_seed(seed ^ 0x5eed);
    let nodes = *rng.choice(&[2, 3, 3, 3, 4, 5]).unwrap_or(&3);
    Plan {
        seed,
        nodes,
        vips: rng.u64(1..=3),
        witness: nodes >= 3 && rng.u8(0..4) == 0,
        loss: *rng.choice(&[0, 0, 5, 20]).unwrap_or(&0),
        duplicates: *rng.choice(&[0, 10]).unwrap_or(&0),
        delay: *rng.choice(&[MS, 5 * MS, 60 * MS]).unwrap_or(&MS),
        preempt: rng.bool(),
        strict_pair: rng.u8(0..4) == 0,
        timers: LAN,
        drift: *rng.choice(&[1000, 100_000]).unwrap_or(&1000),
        weight: *rng.choice(&[0, 0, -10]).unwrap_or(&0),
        strict_health: true,
    }
}

/// Injects one random fault.
fn inject_fault(world: &mut World) {
    let nodes = world.hosts.len();
    let at = world.rng.usize(0..nodes);
    let other = world.rng.usize(0..nodes);
    match world.rng.u8(0..45) {
        0 | 1 => world.kill(at),
        2 => world.power_off(at),
        3..=5 => world.start(at),
        6 | 7 => world.pause(at),
        8 | 9 => world.resume(at),
        10 | 42 => world.stop(at, false),
        11 | 12 => {
            let healthy = world.rng.bool();
            world.note(&format!("n{at} healthy: {healthy}"));
            world.set_health(at, healthy);
        }
        13 => {
            let up = world.rng.bool();
            world.note(&format!("n{at} link: {up}"));
            world.set_link(at, up);
        }
        14 => {
            let vips = world.vips();
            let vip = vips[world.rng.usize(0..vips.len())];
            world.delete_by_hand(at, vip);
        }
        15 | 16 if at != other => {
            world.note(&format!("cut n{at} -> n{other}"));
            world.cut.insert((at, other));
        }
        17 => {
            // Cuts one host off from all others.
            world.note(&format!("n{at} cut off"));
            for peer in (0..nodes).filter(|peer| *peer != at) {
                world.cut.insert((at, peer));
                world.cut.insert((peer, at));
            }
        }
        18 if nodes > 3 && world.rng.u8(0..4) == 0 => world.stop(at, true),
        19 => {
            // A service restarts: it fails and recovers within a lease.
            world.note(&format!("n{at}: nginx restarts"));
            world.set_health(at, false);
            let pause = world.rng.u64(50 * MS..300 * MS);
            world.run_until(world.now + pause);
            world.set_health(at, true);
        }
        20..=22 => {
            let pause = world.rng.u64(20 * MS..600 * MS);
            world.restart(at, pause);
        }
        23..=25 => change_voters(world),
        26 => world.reload(at),
        27 => {
            world.note(&format!("n{at}: its kernel refuses addresses"));
            world.hosts[at].kernel_refuses = true;
        }
        28 | 29 => {
            let span = world.rng.u64(50 * MS..1500 * MS);
            world.lock_ruleset(at, span);
        }
        30 => {
            world.note(&format!("n{at}: its disk is slow"));
            world.hosts[at].disk_delay = world.rng.u64(100 * MS..2 * SECOND);
        }
        31 => {
            // Applies from the next start on.
            let lease = Duration::from_millis(world.rng.u64(300..2000));
            world.note(&format!("n{at}: its next lease is {} ms", lease.as_millis()));
            world.hosts[at].timers = Timers { advert: lease / 10, lease };
        }
        32 => {
            // From 1970 to 2084. It applies from the next start on.
            world.hosts[at].clock_s = world.rng.u64(0..2 * START_TIME_S);
            world.note(&format!("n{at}: its clock is set to {} s", world.hosts[at].clock_s));
        }
        33 | 34 if at != other => {
            world.note(&format!("cut n{at} <-> n{other}"));
            world.cut.extend([(at, other), (other, at)]);
        }
        35..=37 => world.request_change(at),
        38 => (0..nodes).for_each(|at| world.hosts[at].backup = Some(world.backup(at))),
        39 => restore_some(world),
        40 | 41 => {
            world.application_failures = *world.rng.choice(&[0, 50, 100]).unwrap_or(&0);
            world.note(&format!("the application fails {} % of the requests", world.application_failures));
        }
        _ => {
            world.note("all links restored");
            world.cut.clear();
        }
    }
}

/// Restores any set of hosts. If the voters have changed since the last backup, there is a new one: hosts with older voters must only be
/// started where they reach the cluster.
fn restore_some(world: &mut World) {
    for at in 0..world.hosts.len() {
        let newest = world.newest_document().map(|document| &document.voters);
        let backup = world.hosts[at].backup.clone().filter(|backup| backup.voter_set() == newest);
        let backup = backup.unwrap_or_else(|| world.backup(at));
        if world.rng.bool() && world.hosts[at].runs() {
            world.restore(at, backup);
        }
    }
}

/// An operator changes the voters on any node, and sometimes a second one does so at the same time. What the operators confirm is true:
/// removed nodes and those left out by a recovery are off. Some of the latter return when all faults have ended.
fn change_voters(world: &mut World) {
    request_voters(world);
    if world.rng.u8(0..4) == 0 {
        request_voters(world);
    }
}

fn request_voters(world: &mut World) {
    let at = world.rng.usize(0..world.hosts.len());
    let by = world.rng.usize(0..world.hosts.len());
    let name = format!("n{at}");
    let request = match world.rng.u8(0..8) {
        0..=2 => VoterRequest::Add { name, witness: world.rng.u8(0..4) == 0 },
        3 | 4 => VoterRequest::Remove { name },
        5 => VoterRequest::Automatic,
        6 if at != by && world.rng.u8(0..3) == 0 => {
            world.power_off(at);
            world.hosts[at].left = true;
            world.run_until(world.now + 400 * MS);
            VoterRequest::Expel { name, force: false, is_off: true }
        }
        7 if world.rng.bool() => {
            let returns = world.rng.bool();
            for other in (0..world.hosts.len()).filter(|other| *other != at && *other != by) {
                world.power_off(other);
                world.hosts[other].is_lost = true;
                world.hosts[other].left |= !returns;
            }
            world.run_until(world.now + 400 * MS);
            let keep = [by, at].into_iter().map(|at| format!("n{at}")).take(if at == by { 1 } else { 2 });
            VoterRequest::Recover { keep: keep.collect() }
        }
        _ => return,
    };
    world.ask_voters_on(by, request);
}

/// Draws the numbers of nodes and VIPs, and whether there is a virtual router. Large clusters are rare, because they
/// take long.
fn sized_world(seed: u64) -> World {
    let mut rng = fastrand::Rng::with_seed(seed ^ 0x512e);
    let mut plan = plan(seed);
    match rng.u8(0..100) {
        0 => plan.vips = rng.u64(41..=300),
        1..=6 => plan.vips = rng.u64(4..=40),
        7..=9 => plan.nodes = rng.usize(6..=14),
        _ => {}
    }
    let mut world = World::new(plan);
    if rng.u8(0..8) == 0 {
        world.routers.push(VipId(1));
    }
    world
}

/// `compares`: also compares the schedule with a step of all VIPs, which must not change the run.
fn run_world(seed: u64, journals: Option<&Path>, compares: bool) -> World {
    let mut world = sized_world(seed);
    world.compare_every = compares.then(|| number("SIM_COMPARE").unwrap_or(23 * world.plan.vips));
    world.journals = journals.map(Journals::new);
    if seed.is_multiple_of(2) {
        world.check_pages();
    }
    for at in 0..world.hosts.len() {
        let pause = world.rng.u64(0..2 * SECOND);
        world.start(at);
        world.run_until(world.now + pause);
    }
    for _ in 0..world.rng.u32(5..30) {
        let pause = world.rng.u64(MS..1500 * MS);
        world.run_until(world.now + pause);
        inject_fault(&mut world);
        if world.rng.u8(0..12) == 0 {
            liveness::check_during_faults(&mut world);
        }
    }
    end_faults(&mut world);
    world
}

fn end_faults(world: &mut World) {
    world.note("all faults end");
    world.heal();
    world.run_until(world.now + 3 * SECOND);
    world.heal(); // starts nodes that were still stopping before
    world.ask_voters(VoterRequest::Automatic);
    world.run_until(world.now + 12 * SECOND);
}

/// Checks I5 and I7 after a time without faults. Returns what is wrong.
fn check_owners(world: &World) -> Vec<String> {
    let mut wrong = Vec::new();
    if world.votes_lost() {
        return wrong; // a node that left without reaching the other voters is still one
    }
    for vip in world.vips() {
        let holders = world.holders(vip);
        let pair = world.hosts.iter().any(|host| host.mode == Mode::TwoNode);
        let candidate =
            |at: &usize| !world.hosts[*at].left && !world.is_witness(*at) && (!pair || world.votes(*at));
        let candidates: Vec<usize> = (0..world.hosts.len()).filter(candidate).collect();
        if !candidates.is_empty() && holders.len() != 1 {
            wrong.push(format!("I5: {vip} has the owners {holders:?} although there are no faults"));
        }
        let best = candidates.contains(&0) && world.plan.preempt && !world.is_held_down(0);
        if best && holders.len() == 1 && holders[0] != 0 {
            wrong.push(format!("I7: {vip} is owned by {holders:?}, not by the best-ranked node"));
        }
    }
    wrong
}

fn run(seed: u64, journals: Option<&Path>, compares: bool) -> World {
    let mut world = run_world(seed, journals, compares);
    if !check_owners(&world).is_empty() {
        // The end of a hold-down may have caused a switchover just now.
        world.run_until(world.now + SECOND);
        let wrong = check_owners(&world);
        world.violations.extend(wrong);
    }
    liveness::check_documents(&mut world);
    world
}

/// Directory for the journals of a seed.
fn journal_directory(seed: u64) -> PathBuf {
    let base = std::env::var_os("SIM_JOURNAL").map(PathBuf::from);
    base.unwrap_or_else(|| Path::new(env!("CARGO_TARGET_TMPDIR")).join("sim")).join(format!("seed-{seed}"))
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

fn seeds() -> u64 {
    number("SIM_SEEDS").unwrap_or(100)
}

#[test]
fn random_events_cause_no_second_owner() {
    if let Some(seed) = number("SIM_SEED") {
        let journals = journal_directory(seed);
        let world = run(seed, Some(&journals), true);
        println!("{:?}\n{}\njournals: {}", world.plan, world.log.join("\n"), journals.display());
        assert!(world.violations.is_empty(), "seed {seed}: {:#?}", world.violations);
        return;
    }
    let start = number("SIM_FIRST").unwrap_or(0);
    let seeds: Vec<u64> = part_of(start..start + seeds()).collect();
    let threads: Vec<_> = (0..2)
        .map(|part| {
            let seeds = seeds.clone();
            std::thread::spawn(move || {
                seeds.into_iter().filter(|s| s % 2 == part).filter_map(failure).collect::<Vec<_>>()
            })
        })
        .collect();
    let failures: Vec<(u64, String)> = threads.into_iter().flat_map(|t| t.join().unwrap()).collect();
    assert!(
        failures.is_empty(),
        "{} of {} seeds fail:\n{}",
        failures.len(),
        seeds.len(),
        failures.iter().take(MAX_SHOWN_FAILURES).map(describe_failure).collect::<Vec<_>>().join("\n")
    );
}

/// A cluster of three voters without faults, whose best-ranked node owns all VIPs.
fn world_without_faults(seed: u64) -> World {
    let plan =
        Plan { nodes: 3, witness: false, loss: 0, duplicates: 0, delay: MS, preempt: true, ..plan(seed) };
    run_without_faults(plan)
}

fn run_without_faults(plan: Plan) -> World {
    let mut world = World::new(plan);
    (0..3).for_each(|at| world.start(at));
    world.run_until(12 * SECOND);
    assert!(world.vips().into_iter().all(|vip| world.holders(vip) == [0]), "{}", world.log.join("\n"));
    world
}

#[test]
fn restart_within_the_lease_does_not_move_the_vip() {
    for seed in part_of(0..100) {
        let mut world = world_without_faults(seed);
        let pause = world.rng.u64(20 * MS..260 * MS);
        world.restart(0, pause);
        let end = world.now + 2 * SECOND;
        while world.now < end {
            world.run_until(world.now + MS);
            for vip in world.vips() {
                assert_eq!(world.holders(vip), [0], "seed {seed}: {}", world.log.join("\n"));
            }
        }
    }
}

#[test]
fn owner_hands_over_if_its_lease_is_too_short_for_a_restart() {
    const AGGRESSIVE: Timers = Timers { advert: Duration::from_millis(5), lease: Duration::from_millis(50) };
    for seed in part_of(0..(seeds() / 3).min(100)) {
        let base = Plan { nodes: 3, witness: false, loss: 0, duplicates: 0, delay: MS / 10, ..plan(seed) };
        let mut world = run_without_faults(Plan { preempt: true, timers: AGGRESSIVE, ..base });
        world.request_restart(0);
        world.run_until(world.now + 3 * MS);
        let moved = world.vips().into_iter().all(|vip| world.holders(vip).iter().any(|at| *at != 0));
        assert!(moved, "seed {seed}: {}", world.log.join("\n"));
    }
}

/// The failed check lowers the best node's priority from 150 to 140, which is still more than the 100 of the others.
#[test]
fn priority_does_not_outweigh_a_failed_check_unless_configured() {
    for (strict_health, preempt, moves) in [(true, true, true), (true, false, true), (false, true, false)] {
        let base = Plan { nodes: 3, vips: 1, witness: false, loss: 0, duplicates: 0, delay: MS, ..plan(7) };
        let mut world = run_without_faults(Plan { preempt, strict_health, weight: -10, ..base });
        let vip = world.vips()[0];
        world.set_health(0, false);
        world.run_until(world.now + SECOND);
        let owner = world.holders(vip);
        let moved = owner.len() == 1 && owner != [0];
        assert_eq!(moved, moves, "{owner:?}: {}", world.log.join("\n"));
        world.set_health(0, true);
        world.run_until(world.now + SECOND);
        let back = world.holders(vip) == [0];
        assert_eq!(back, preempt, "{}", world.log.join("\n"));
    }
}

fn failure(seed: u64) -> Option<(u64, String)> {
    let (first, second) = (run(seed, None, true), run(seed, None, false));
    if first.log != second.log {
        return Some((seed, "two runs of this seed have different logs".into()));
    }
    first.violations.first().map(|violation| (seed, violation.clone()))
}

/// A seed always gives the same run, so it can be repeated to write the journals.
fn describe_failure((seed, violation): &(u64, String)) -> String {
    let journals = journal_directory(*seed);
    run(*seed, Some(&journals), false);
    format!("seed {seed}: {violation}; journals: {}", journals.display())
}

#[test]
fn replayed_input_leads_to_the_same_decisions() {
    let dir = tempfile::tempdir().unwrap();
    for seed in 0..(seeds() / 30).min(10) {
        let journals = dir.path().join(format!("seed-{seed}"));
        let world = run(seed, Some(&journals), false);
        drop(world);
        for file in std::fs::read_dir(&journals).unwrap().flatten() {
            let mut replay = Replay::open(&file.path()).unwrap();
            let all: Vec<Decided> = replay.by_ref().map(Result::unwrap).collect();
            assert!(all.len() > 1 && all.iter().all(|decided| decided.same), "{file:?}");
            assert_eq!(replay.end(), None, "{file:?}");
        }
    }
}
