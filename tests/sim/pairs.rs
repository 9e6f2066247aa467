//! Two voters without a majority, on networks that only work in part.

use super::edges::{one_vip, running, watch};
use super::*;

#[test]
fn backup_takes_over_although_the_switch_answers_for_the_failed_owner() {
    for seed in 0..5 {
        let mut world = running(one_vip(seed, 2), 2);
        world.cached_owner = Some(0);
        world.run_until(world.now + seed * 430 * MS);
        world.power_off(0);
        let seen = watch(&mut world, 15 * SECOND);
        assert!(seen.gap < 400 && seen.moves == 1, "seed {seed}: {seen:?} {}", world.log.join("\n"));
    }
}

#[test]
fn owner_behind_a_caching_switch_keeps_the_vip_without_adverts() {
    let mut world = running(one_vip(1, 2), 2);
    world.cached_owner = Some(0);
    world.loses = |_| true;
    let seen = watch(&mut world, 15 * SECOND);
    assert_eq!((seen.gap, seen.moves), (0, 0), "{}", world.log.join("\n"));
}

fn codes(world: &World, at: usize) -> Vec<String> {
    let (_, problems) = world.engine(at).snapshot_and_problems(world.local(at));
    problems.into_iter().map(|problem| problem.code).collect()
}

fn with_gateway(nodes: usize) -> World {
    let mut world = World::new(one_vip(1, nodes));
    world.adjust = |_, config| config.gateway = true;
    (0..nodes).for_each(|at| world.start(at));
    world.run_until(12 * SECOND);
    world
}

#[test]
fn silent_gateway_is_reported_before_a_failover_needs_it() {
    let mut world = with_gateway(2);
    for answers in [true, false, true] {
        world.gateway_answers = answers;
        world.run_until(world.now + 8 * SECOND);
        for at in 0..2 {
            assert_eq!(codes(&world, at).concat(), if answers { "" } else { "gateway_unreached" });
            for (down, survives) in [("n0", answers), ("n1", true)] {
                let forecast = world.engine(at).forecast(&[down.into()], world.local(at)).unwrap();
                assert_eq!(forecast.vips[0].new_owner.is_some(), survives, "without {down}");
            }
        }
    }
    world.power_off(0);
    assert!(watch(&mut world, SECOND).gap < 400);
}

#[test]
fn three_voters_need_no_gateway() {
    let mut world = with_gateway(3);
    world.gateway_answers = false;
    world.run_until(world.now + 8 * SECOND);
    assert!(codes(&world, 1).is_empty());
}
