//! Model check of the unchanged engine, with two candidates, three voters and one VIP. Run `make model`.
//!
//! It explores all states breadth first, up to `MODEL_STATES`, and then goes deeper in random walks. A host serves
//! while its kernel passes the VIP's packets. Two hosts must never serve at the same time.
//!
//! To prove that the check can fail, each rule of the protocol is then removed by a change of the engine's input
//! (`mutation`). Two owners must be found without it.

#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod consensus;
mod dice;
mod mutation;
mod words;
mod world;

use dice::StepChooser;
use mutation::Mutation;
use stateright::{Checker, HasDiscoveries, Model, Path, Property};
use std::time::Instant;
use world::{Budget, FINISHES_KEPT, Fault, HOSTS, Plan, Start, Step, TICK, WITNESS, World};

/// What must always be true.
const INVARIANTS: [&str; 3] = [ONE_OWNER, IN_CONTACT, SPARE_IS_IDLE];
const ONE_OWNER: &str = "one owner";
const IN_CONTACT: &str = "a host that finishes connections is in contact with the voters";
const SPARE_IS_IDLE: &str = "a spare member serves nothing";
/// F2, F3, F7: no step that the cluster takes by itself gives up the majority.
const NEEDS_MAJORITY: &str = "two voters need each other";

/// Number of states to explore unless `MODEL_STATES` says otherwise: some seconds. `make model` explores eighty times as many.
const STATES: usize = 25_000;
/// Determines the random walks. Any value would do. With this one, two owners are found soon when a rule is removed.
const SEED: u64 = 3;
/// If no walk has found two owners within this number of steps, the model does not cover the removed rule.
const MAX_WALK_TOTAL: usize = 8_000_000;
/// Maximum number of steps in a walk. Eight to ten steps take one tick, and half as many more with W's adverts.
const MAX_WALK_STEPS: usize = 400;

#[derive(Clone)]
struct Cluster(World);

impl Model for Cluster {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        vec![self.0.clone()]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        world.steps(steps);
    }

    fn next_state(&self, world: &World, step: Step) -> Option<World> {
        let mut world = world.clone();
        world.perform(&step);
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE_OWNER, |_, world: &World| world.holders() <= 1),
            Property::always(IN_CONTACT, |_, world: &World| {
                (0..HOSTS).all(|at| !world.is_finishing(at) || world.is_in_contact(at))
            }),
            Property::always(SPARE_IS_IDLE, |_, world: &World| {
                world.hosts.iter().all(|host| !host.is_spare || host.serves_until.is_none())
            }),
            Property::always(NEEDS_MAJORITY, |_, world: &World| world.needs_majority()),
            Property::sometimes("A owns", |_, world: &World| world.hosts[0].serves_until.is_some()),
            Property::sometimes("B owns", |_, world: &World| world.hosts[1].serves_until.is_some()),
            Property::sometimes("handed over", |_, world: &World| world.was_said("handed over")),
            Property::sometimes("finishes connections", |_, world: &World| {
                (0..HOSTS).any(|at| world.is_finishing(at) && world.holders() == 1)
            }),
            Property::sometimes(FINISHES_KEPT, |_, world: &World| world.was_said(FINISHES_KEPT)),
            Property::sometimes("lapsed", |_, world: &World| world.was_said("lease expired")),
            Property::sometimes("voters changed", |_, world: &World| world.was_said("new voter set")),
            Property::sometimes("yielded", |_, world: &World| world.was_said("new voter set: A (")),
            Property::sometimes("A is forgotten, and B owns", |_, world: &World| {
                world.is_forgotten(0) && !world.hosts[0].paused && world.hosts[1].serves_until.is_some()
            }),
            Property::sometimes("B is forgotten", |_, world: &World| world.is_forgotten(1)),
            Property::sometimes("W is forgotten", |_, world: &World| world.is_forgotten(WITNESS)),
            Property::sometimes("taken over", |_, world: &World| world.was_said("this node keeps its VIPs")),
        ]
    }
}

fn states() -> usize {
    std::env::var("MODEL_STATES").ok().and_then(|text| text.parse().ok()).unwrap_or(STATES)
}

/// Explores everything that can happen, breadth first. Returns the path to a broken invariant.
fn search(what: &str, start: World, max_states: usize) -> Option<Path<World, Step>> {
    let began = Instant::now();
    let checker = Cluster(start).checker().threads(2).target_state_count(max_states);
    let checker = checker.finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    let (all, depth, took) = (checker.unique_state_count(), checker.max_depth(), began.elapsed());
    let whole = if checker.state_count() < max_states { "all" } else { "cut off" };
    println!("{what}: {all} states, {depth} deep, {whole}, {:.1} s", took.as_secs_f64());
    INVARIANTS.iter().find_map(|name| checker.discovery(name))
}

/// Explores random walks, which are the same in each run, until one of these invariants is broken. Returns the path to that, and the names
/// of all properties that were seen.
fn random_walks(
    what: &str,
    start: World,
    max_states: usize,
    invariants: &[&'static str],
) -> (Option<Path<World, Step>>, Vec<&'static str>) {
    let began = Instant::now();
    let chooser = StepChooser::default();
    let walks = chooser.walks.clone();
    let depth = if start.has_witness_adverts { MAX_WALK_STEPS * 3 / 2 } else { MAX_WALK_STEPS };
    let checker = Cluster(start).checker().target_state_count(max_states).target_max_depth(depth);
    let broken = HasDiscoveries::AnyOf(invariants.iter().copied().collect());
    let checker = checker.finish_when(broken).spawn_simulation(SEED, chooser).join();
    let walks = walks.load(std::sync::atomic::Ordering::Relaxed);
    println!(
        "{what}: {walks} walks, {} steps, {:.1} s",
        checker.state_count(),
        began.elapsed().as_secs_f64()
    );
    let seen = checker.discoveries().into_keys().collect();
    (invariants.iter().find_map(|name| checker.discovery(name)), seen)
}

/// Describes a path: each step, and then the state of the hosts.
fn describe_path(path: Path<World, Step>) -> String {
    let line = |(world, step): (World, Option<Step>)| {
        let step = step.map(|step| world.describe(&step)).unwrap_or_default();
        format!("{}\n    {step}\n", world.describe_hosts())
    };
    path.into_vec().into_iter().map(line).collect()
}

fn plan(start: Start, budget: Budget, mutation: Option<Mutation>, walk: bool) -> Plan {
    Plan { start, budget, mutation, walk, finish: false, forget_after: None }
}

/// More faults than a walk can use.
const ALL_FAULTS: Budget = Budget {
    late: 500,
    twice: 500,
    cuts: 12,
    pauses: 3,
    restarts: 6,
    deaths: 4,
    changes: 0,
    recoveries: 0,
    slow_disks: false,
    stops: 0,
};

/// One late packet, and no other fault.
const ONE_LATE_PACKET: Budget = Budget {
    late: 1,
    twice: 0,
    cuts: 0,
    pauses: 0,
    restarts: 0,
    deaths: 0,
    changes: 0,
    recoveries: 0,
    slow_disks: false,
    stops: 0,
};

#[test]
fn no_sequence_of_events_gives_the_vip_two_owners() {
    explore(&[
        ("A owns; two packets late", Start::Owned, Budget { late: 2, ..ONE_LATE_PACKET }),
        ("A owns; a pause, a packet late", Start::Owned, Budget { pauses: 1, ..ONE_LATE_PACKET }),
        ("A owns; a restart, a packet late", Start::Owned, Budget { restarts: 1, ..ONE_LATE_PACKET }),
        (
            "A owns; nginx dies, a packet late and one twice",
            Start::Owned,
            Budget { deaths: 1, twice: 1, ..ONE_LATE_PACKET },
        ),
        ("no owner; a packet late and one twice", Start::Free, Budget { twice: 1, ..ONE_LATE_PACKET }),
        ("no owner; a restart", Start::Free, Budget { restarts: 1, late: 0, ..ONE_LATE_PACKET }),
    ]);
}

/// Separate from the others, because it takes half as long as all of them.
#[test]
fn no_network_cuts_give_the_vip_two_owners() {
    explore(&[("A owns; two cuts", Start::Owned, Budget { cuts: 2, late: 0, ..ONE_LATE_PACKET })]);
}

fn explore(budgets: &[(&str, Start, Budget)]) {
    for (what, start, budget) in budgets {
        let found = search(what, World::new(&plan(*start, *budget, None, false)), states());
        assert!(found.is_none(), "{what}: two owners:\n{}", describe_path(found.unwrap()));
    }
}

#[test]
fn no_random_walk_gives_the_vip_two_owners() {
    let mut seen = Vec::new();
    for start in [Start::Owned, Start::Free] {
        let world = World::new(&plan(start, ALL_FAULTS, None, true));
        let (found, also) = random_walks(&format!("walks from {start:?}"), world, states() * 2, &INVARIANTS);
        assert!(found.is_none(), "two owners:\n{}", describe_path(found.unwrap()));
        seen.extend(also);
    }
    for what in ["A owns", "B owns", "handed over", "lapsed", "taken over"] {
        assert!(seen.contains(&what), "no walk has this: {what}; the model has a gap");
    }
}

/// V2, H7: a spare member sends adverts rarely, and its sessions outlast a lease. Then it is needed, and later it is
/// spare again.
#[test]
fn no_spare_member_gives_the_vip_two_owners() {
    explore(&[
        (
            "B is spare; nginx dies, a packet late",
            Start::SpareMember,
            Budget { deaths: 1, ..ONE_LATE_PACKET },
        ),
        (
            "B is spare; a restart, a packet late",
            Start::SpareMember,
            Budget { restarts: 1, ..ONE_LATE_PACKET },
        ),
    ]);
    let start = |mutation| World::new(&plan(Start::SpareMember, ALL_FAULTS, mutation, true));
    assert!(start(None).hosts[1].is_spare && start(None).hosts[0].serves_until.is_some());
    let (found, seen) = random_walks("walks with a spare member", start(None), states() * 2, &INVARIANTS);
    assert!(found.is_none(), "{}", describe_path(found.unwrap()));
    assert!(seen.contains(&"B owns"), "no walk makes the spare member the owner");
    let (found, _) =
        random_walks("spare, NoQuorum", start(Some(Mutation::NoQuorum)), MAX_WALK_TOTAL, &[ONE_OWNER]);
    assert!(found.is_some(), "no two owners found without a rule; the model does not cover spare members");
}

/// Operators change the voters on any node, also at the same time, between two and three voters.
#[test]
fn no_change_of_voters_gives_the_vip_two_owners() {
    let world = World::new(&plan(Start::Owned, Budget { changes: 9, ..ALL_FAULTS }, None, true));
    let (found, seen) = random_walks("walks with changing voters", world, states() * 4, &INVARIANTS);
    assert!(found.is_none(), "two owners:\n{}", describe_path(found.unwrap()));
    assert!(seen.contains(&"voters changed"), "no walk changes the voters");
    for mutation in Mutation::OF_CHANGES {
        let world =
            World::new(&plan(Start::Owned, Budget { changes: 9, ..ALL_FAULTS }, Some(mutation), true));
        let (found, _) = random_walks(&format!("{mutation:?}"), world, MAX_WALK_TOTAL, &INVARIANTS);
        assert!(found.is_some(), "{mutation:?}: no two owners found; the model does not cover this rule");
    }
}

/// F7: the others forget a host that is cut off, paused or stopped, and it goes on with the voter set that it had.
#[test]
fn no_forgotten_member_gives_the_vip_two_owners() {
    let start = |start, budget, mutation| {
        // No walk is long enough for the shortest real time, and the proof holds for any.
        World::new(&Plan { forget_after: Some(TICK), ..plan(start, budget, mutation, true) })
    };

    let mut seen = Vec::new();
    for (from, budget) in [
        (Start::Owned, ALL_FAULTS),
        (Start::Owned, Budget { stops: 2, slow_disks: true, ..ALL_FAULTS }),
        (Start::Yielding, Budget { stops: 3, cuts: 4, restarts: 2, ..ONE_LATE_PACKET }),
    ] {
        let what = format!("forgetting from {from:?}, with {} stops", budget.stops);
        let (found, also) =
            random_walks(&what, start(from, budget, None), states() * 2, &[ONE_OWNER, NEEDS_MAJORITY]);
        assert!(found.is_none(), "{what}:\n{}", describe_path(found.unwrap()));
        assert!(also.iter().any(|name| name.contains("is forgotten")), "{what}: no member is forgotten");
        seen.extend(also);
    }
    for what in ["A is forgotten, and B owns", "B is forgotten", "W is forgotten"] {
        assert!(seen.contains(&what), "no walk has this: {what}; the model has a gap");
    }

    let loose = start(Start::Owned, ALL_FAULTS, Some(Mutation::LoosePair));
    let (found, _) = random_walks("forgetting, LoosePair", loose, MAX_WALK_TOTAL, &[ONE_OWNER]);
    assert!(found.is_some(), "no two owners found; the model does not cover F7");
}

/// F2, F3: daemons stop and yield their votes, and return with the voter sets that they had.
#[test]
fn no_yielded_vote_gives_the_vip_two_owners() {
    let start = |budget, mutation| World::new(&plan(Start::Yielding, budget, mutation, true));
    let few = Budget { stops: 2, cuts: 4, restarts: 1, ..ONE_LATE_PACKET };
    let mut seen = Vec::new();
    for budget in [few, Budget { stops: 4, ..ALL_FAULTS }, Budget { stops: 3, slow_disks: true, ..few }] {
        let (found, also) =
            random_walks("walks with stops", start(budget, None), states() * 2, &[ONE_OWNER, NEEDS_MAJORITY]);
        assert!(found.is_none(), "{}", describe_path(found.unwrap()));
        seen.extend(also);
    }
    assert!(seen.contains(&"yielded"), "no walk leaves a single voter");
    let loose = start(Budget { stops: 2, ..ALL_FAULTS }, Some(Mutation::LoosePair));
    assert!(
        random_walks("LoosePair", loose, MAX_WALK_TOTAL, &[ONE_OWNER]).0.is_some(),
        "the model does not cover F2"
    );
}

/// Hosts act by voter sets that they have not stored yet, and restart.
#[test]
fn no_slow_disk_gives_the_vip_two_owners() {
    for start in [Start::Owned, Start::WitnessVotes] {
        let world =
            World::new(&plan(start, Budget { changes: 9, slow_disks: true, ..ALL_FAULTS }, None, true));
        let (found, seen) =
            random_walks(&format!("slow disks from {start:?}"), world, states() * 2, &[ONE_OWNER]);
        assert!(found.is_none(), "two owners:\n{}", describe_path(found.unwrap()));
        assert!(seen.contains(&"voters changed"), "no walk changes the voters");
    }
}

/// Operators recover the cluster on any node, also while its voters change, and the lost hosts return.
#[test]
fn no_recovery_gives_the_vip_two_owners() {
    let start = |start, changes, mutation| {
        World::new(&plan(start, Budget { changes, recoveries: 2, ..ALL_FAULTS }, mutation, true))
    };
    for (from, changes) in [(Start::Owned, 0), (Start::Owned, 4), (Start::CutOff, 0)] {
        let what = format!("recoveries from {from:?}, with {changes} changes");
        let (found, seen) = random_walks(&what, start(from, changes, None), states() * 2, &[ONE_OWNER]);
        assert!(found.is_none(), "two owners:\n{}", describe_path(found.unwrap()));
        assert!(seen.contains(&"voters changed"), "no walk recovers the cluster");
    }
    for (from, mutation) in
        [(Start::CutOff, Mutation::NoWaitAfterRecovery), (Start::Owned, Mutation::RecoveryUndone)]
    {
        let (found, _) = random_walks(
            &format!("{mutation:?}"),
            start(from, 0, Some(mutation)),
            MAX_WALK_TOTAL,
            &[ONE_OWNER],
        );
        assert!(found.is_some(), "{mutation:?}: no two owners found; the model does not cover this rule");
    }
}

#[test]
#[ignore = "takes long: make test-long"]
fn removing_any_rule_leads_to_two_owners() {
    for mutation in Mutation::ALL.into_iter().filter(|mutation| *mutation != Mutation::LateGrants) {
        let world = World::new(&plan(Start::Owned, ALL_FAULTS, Some(mutation), true));
        let (found, _) = random_walks(&format!("{mutation:?}"), world, MAX_WALK_TOTAL, &INVARIANTS);
        assert!(found.is_some(), "{mutation:?}: no two owners found; the model does not cover this rule");
    }
}

/// After a switchover or on its return, a host finishes its connections. It is bound to the voters like an owner: if it loses contact with their
/// majority, it falls silent within a lease.
#[test]
fn hosts_that_finish_connections_are_in_contact_with_the_voters() {
    let plan = |budget, mutation, walk| Plan { finish: true, ..plan(Start::Owned, budget, mutation, walk) };
    for (what, budget) in [
        ("nginx dies, a cut", Budget { deaths: 1, cuts: 1, late: 0, ..ONE_LATE_PACKET }),
        ("nginx dies, a packet late", Budget { deaths: 1, ..ONE_LATE_PACKET }),
    ] {
        let found = search(&format!("finishing; {what}"), World::new(&plan(budget, None, false)), states());
        assert!(found.is_none(), "{what}:\n{}", describe_path(found.unwrap()));
    }
    let world = World::new(&plan(ALL_FAULTS, None, true));
    let (found, seen) =
        random_walks("walks of hosts that finish connections", world, states() * 4, &INVARIANTS);
    assert!(found.is_none(), "{}", describe_path(found.unwrap()));
    assert!(seen.contains(&"finishes connections"), "no walk has a host that finishes connections");
    assert!(seen.contains(&FINISHES_KEPT), "no walk has a host that does so after a failover");
    for mutation in [Mutation::NoFence, Mutation::CountedFromReceipt] {
        let world = World::new(&plan(ALL_FAULTS, Some(mutation), true));
        let (found, _) =
            random_walks(&format!("finishing, {mutation:?}"), world, MAX_WALK_TOTAL, &[IN_CONTACT]);
        assert!(
            found.is_some(),
            "{mutation:?}: every host is in contact; the model does not cover this rule"
        );
    }
}

/// Rule M5: the grants of two voters arrive after the release of the VIP, just when the candidate requests it again.
/// This is too rare for random walks, so the search begins while these grants are on their way.
#[test]
fn removing_the_rule_for_late_grants_leads_to_two_owners() {
    for mutation in [None, Some(Mutation::LateGrants)] {
        let budget = Budget { late: 60, ..Budget::default() };
        let world = grants_are_late(&plan(Start::Free, budget, mutation, false));
        let found = search(&format!("late grants, {mutation:?}"), world, states() / 4);
        assert_eq!(found.is_some(), mutation.is_some(), "{}", found.map(describe_path).unwrap_or_default());
    }
}

/// Returns this state: B has requested the VIP, and both other voters have granted it. B has released it before the
/// grants arrived. Meanwhile A has taken over, and B requests the VIP again.
fn grants_are_late(plan: &Plan) -> World {
    let mut world = World::new(plan);
    world.perform(&Step::Fault(Fault::NginxRuns(1)));
    for tick in 0..12 {
        if tick == 4 {
            world.perform(&Step::Fault(Fault::NginxRuns(0)));
        }
        let mut asks = false;
        while let Some(packet) = world.in_flight.front() {
            asks |= packet.requests_vip(1) && world.hosts[0].serves_until.is_some();
            let hold_back = packet.is_answer_to(1, tick > 3);
            world.perform(if hold_back { &Step::HeldBack } else { &Step::Arrives });
        }
        if asks {
            return world;
        }
        world.perform(&Step::Tick);
    }
    panic!("B does not request the VIP again: {}", world.describe_hosts());
}
