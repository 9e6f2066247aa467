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
