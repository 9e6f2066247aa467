//! Leases and terms across restarts (V0, R1 to R4, I2).

use super::clusters::{WAN, isolate, one_vip, remove, running, watch};
use super::*;

/// An operator has chosen a profile with a shorter lease and restarts the voters.
#[test]
fn restarted_voter_grants_nothing_for_the_longest_lease_it_may_have_granted() {
    for seed in part_of(0..30) {
        let mut world = running(Plan { timers: WAN, ..one_vip(seed, 3) }, 3);
        isolate(&mut world, 0);
        for at in [1, 2] {
            world.hosts[at].timers = LAN;
            world.kill(at);
            world.run_until(world.now + 60 * MS);
            world.start(at);
        }
        let seen = watch(&mut world, 5 * SECOND);
        assert_eq!(seen.two, 0, "seed {seed}: {}", world.log.join("\n"));
    }
}

/// One of two nodes is lost forever, its replacement joins, and then the daemon of the survivor restarts.
#[test]
fn survivor_of_two_owns_the_vip_after_a_restart() {
    for seed in part_of(0..20) {
        let mut world = running(one_vip(seed, 3), 2);
        world.power_off(1);
        world.run_until(world.now + 4 * SECOND);
        world.start(2);
        world.run_until(world.now + 6 * SECOND);
        world.restart(0, 60 * MS);
        world.run_until(world.now + 5 * SECOND);
        assert_eq!(watch(&mut world, 5 * SECOND).gap, 0, "seed {seed}: {}", world.log.join("\n"));
        world.ask_voters(remove("n1"));
        assert_eq!(watch(&mut world, 10 * SECOND).gap, 0, "seed {seed}: {}", world.log.join("\n"));
        assert!(world.votes(2) && !world.votes(1), "seed {seed}: {}", world.log.join("\n"));
    }
}

/// A longer lease would only make this gap longer.
#[test]
fn only_voter_pauses_its_vip_after_a_restart_and_says_why() {
    let mut world = running(one_vip(1, 1), 1);
    world.restart(0, 60 * MS);
    let seen = watch(&mut world, 2 * SECOND);

    let log = world.log.join("\n");
    assert!((1..500 * MS).contains(&seen.gap), "{}: {log}", seen.gap);
    assert!(log.contains("because it is the only voter") && !log.contains("longer lease"), "{log}");
}

/// Hooks pass the term to storage or cloud systems, which refuse smaller terms.
#[test]
fn terms_rise_after_all_nodes_lose_power() {
    for nodes in [1, 2, 3, 5] {
        let mut world = running(one_vip(6, nodes), nodes);
        for _ in 0..4 {
            world.set_health(0, false);
            world.run_until(world.now + SECOND);
            world.set_health(0, true);
            world.run_until(world.now + SECOND);
        }
        let term = |world: &World| world.term(world.vips()[0]).unwrap();
        let before = term(&world);
        (0..nodes).for_each(|at| world.power_off(at));
        world.run_until(world.now + SECOND);
        (0..nodes).for_each(|at| world.start(at));
        world.run_until(world.now + 12 * SECOND);
        assert!(term(&world) > before, "{nodes} nodes: {}", world.log.join("\n"));
    }
}

/// A delayed voter answers the adverts of an incarnation that has ended.
#[test]
fn answers_to_an_earlier_incarnation_do_not_count() {
    for seed in part_of(0..40) {
        let mut world = running(one_vip(seed, 3), 3);
        for _ in 0..2 {
            world.kill(0);
            world.run_until(world.now + 50 * MS);
            world.slow_answers = Some(200 * MS);
            world.start(0);
            world.run_until(world.now + (60 + seed * 2) * MS);
        }
        isolate(&mut world, 0);
        let seen = watch(&mut world, 2 * SECOND);
        assert_eq!(seen.two, 0, "seed {seed}: {}", world.log.join("\n"));
    }
}

/// The daemon is killed while its host is cut off. The next incarnation finds a fence that is about to close.
#[test]
fn resumed_lease_ends_with_the_fence() {
    for seed in part_of(0..20) {
        let mut world = running(one_vip(seed, 3), 3);
        isolate(&mut world, 0);
        world.run_until(world.now + 270 * MS + seed * MS);
        world.kill(0);
        world.run_until(world.now + 20 * MS);
        world.start(0);
        let seen = watch(&mut world, 2 * SECOND);
        assert_eq!(seen.two, 0, "seed {seed}: {}", world.log.join("\n"));
    }
}

#[test]
fn nothing_is_resumed_under_a_different_voter_set() {
    let world = running(one_vip(1, 3), 3);
    let (vip, now) = (world.vips()[0], world.local(0));
    let mut resume_state = world.resume_state(0);
    assert!(matches!(world.new_engine(0, &resume_state).owner(vip, now), Owner::Us { .. }));
    resume_state.memory.voters.version -= 1;
    assert_eq!(world.new_engine(0, &resume_state).owner(vip, now), Owner::Nobody);
}
