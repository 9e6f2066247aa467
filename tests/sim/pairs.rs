//! Two voters without a majority, on networks that only work in part.

use super::clusters::{isolate, one_vip, running, watch};
use super::*;
use haclusterd_engine::Input;

#[test]
fn backup_takes_over_although_the_switch_answers_for_the_failed_owner() {
    for seed in part_of(0..5) {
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
fn backup_that_reaches_its_gateway_again_takes_no_vip_from_a_live_owner() {
    let mut world = World::new(Plan { vips: 3, ..one_vip(1, 2) });
    world.adjust = |_, config| config.gateway = true;
    (0..2).for_each(|at| world.start(at));
    world.run_until(12 * SECOND);

    world.power_off(1);
    world.hosts[1].is_cut_off = true;
    world.hosts[1].is_muted = true;
    world.start(1);
    world.run_until(world.now + 5 * SECOND);

    let before = world.log.len();
    world.hosts[1].is_cut_off = false;
    world.run_until(world.now + 5 * SECOND);
    assert!(!world.log[before..].concat().contains("taken over"), "{}", world.log.join("\n"));
}

#[test]
fn three_voters_need_no_gateway() {
    let mut world = with_gateway(3);
    world.gateway_answers = false;
    world.run_until(world.now + 8 * SECOND);
    assert!(codes(&world, 1).is_empty());
}

/// Both nodes own the VIP, and only ARP passes between them. `rebooted`: the hosts that have started during the split.
fn two_owners(plan: Plan, rebooted: &[usize], unhealthy: Option<usize>) -> World {
    let mut world = running(plan, 2);
    for at in rebooted {
        world.stop(*at, false);
        world.run_until(world.now + 6 * SECOND);
        world.power_off(*at);
    }
    isolate(&mut world, 0);
    world.loses = |_| true;
    for at in rebooted {
        world.run_until(world.now + 700 * MS);
        world.start(*at);
    }
    world.run_until(world.now + 6 * SECOND);
    if let Some(at) = unhealthy {
        world.set_health(at, false);
    }
    world.run_until(world.now + SECOND + world.plan.seed * 530 * MS);
    assert_eq!(world.holders(world.vips()[0]), [0, 1], "{}", world.log.join("\n"));
    world.cut.clear();
    world
}

#[test]
fn exactly_one_of_two_owners_stops_if_only_arp_passes() {
    let cases: [(bool, &[usize], Option<usize>, usize); 9] = [
        (true, &[], None, 0),
        (true, &[1], None, 0),
        (true, &[0], None, 1),
        (true, &[0, 1], None, 0),
        (true, &[1], Some(0), 1),
        (true, &[0, 1], Some(0), 1),
        (false, &[], None, 0),
        (false, &[1], None, 0),
        (false, &[0], None, 1),
    ];
    for case @ (preempt, rebooted, unhealthy, owner) in cases {
        for seed in 0..4 {
            let mut world = two_owners(Plan { preempt, ..one_vip(seed, 2) }, rebooted, unhealthy);
            let seen = watch(&mut world, 20 * SECOND);
            let result = (seen.gap, seen.moves, world.holders(world.vips()[0]));
            assert_eq!(result, (0, 1, vec![owner]), "{case:?}, seed {seed}: {}", world.log.join("\n"));
        }
    }
}

#[test]
fn one_of_two_owners_stops_after_blindness_has_ended() {
    let mut world = two_owners(one_vip(1, 2), &[1], None);
    isolate(&mut world, 0);
    world.run_until(world.now + 300 * SECOND);
    world.cut.clear();
    let seen = watch(&mut world, 20 * SECOND);
    assert_eq!((seen.gap, seen.moves), (0, 1), "{}", world.log.join("\n"));
}

#[test]
fn node_whose_adverts_do_not_arrive_reports_that() {
    for (from, to) in [(0, 1), (1, 0)] {
        let mut world = running(one_vip(1, 2), 2);
        world.cut.insert((from, to));
        world.run_until(world.now + 4 * SECOND);
        assert!(codes(&world, from).contains(&"path_one_way".into()));
        world.cut.clear();
        world.run_until(world.now + SECOND);
        assert!(!codes(&world, from).contains(&"path_one_way".into()));
    }
}

#[test]
fn restarts_and_stops_cause_no_warning_about_the_network() {
    let mut world = with_gateway(2);
    let steps: [fn(&mut World, usize); 3] =
        [|world, at| world.restart(at, 50 * MS), |world, at| world.stop(at, false), World::start];
    for at in 0..2 {
        for step in steps {
            step(&mut world, at);
            for _ in 0..800 {
                world.run_until(world.now + 10 * MS);
                for at in (0..2).filter(|at| world.hosts[*at].runs()) {
                    let codes = codes(&world, at).concat();
                    assert!(
                        !codes.contains("path") && !codes.contains("gateway"),
                        "{codes} {}",
                        world.log.join("\n")
                    );
                }
            }
        }
    }
}

/// The first node owns the VIP. From now on, nothing passes between the two, and `new` knows that the other one is too old.
fn refusing_pair(new: usize) -> World {
    let mut world = running(one_vip(1, 2), 2);
    isolate(&mut world, new);
    world.feed(new, Input::TooOld([world.id(1 - new)].into()));
    world.run_until(world.now + 200 * MS);
    world
}

#[test]
fn node_leaves_the_vip_to_a_voter_that_is_too_old_until_that_has_stopped() {
    for (new, old) in [(0, 1), (1, 0)] {
        let mut world = refusing_pair(new);
        let vip = world.vips()[0];
        for _ in 0..150 {
            assert!(!world.holders(vip).contains(&new), "{}", world.log.join("\n"));
            world.run_until(world.now + 100 * MS);
        }
        assert_eq!(world.holders(vip), [old]);

        let reason = world.engine(new).snapshot(world.local(new)).vips.remove(0).reason;
        assert!(reason.ends_with(&format!("too old, and may own it; upgrade or stop n{old}")), "{reason}");
        assert!(world.engine(new).other_voter_may_serve(world.local(new)));

        world.power_off(old);
        world.feed(new, Input::TooOld([].into()));
        world.run_until(world.now + 2 * SECOND);
        assert_eq!(world.holders(vip), [new], "{}", world.log.join("\n"));
    }
}

#[test]
fn voter_that_is_no_longer_too_old_gets_time_for_its_first_advert() {
    let mut world = refusing_pair(1);
    world.run_until(world.now + 10 * SECOND);

    let before = world.log.len();
    world.feed(1, Input::TooOld([].into()));
    world.run_until(world.now + 200 * MS);
    world.cut.clear();
    world.run_until(world.now + 3 * SECOND);
    assert!(!world.log[before..].concat().contains("taken over"), "{}", world.log.join("\n"));
}
