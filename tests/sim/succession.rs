//! The voters follow the living (F1 to F6).

use super::clusters::{isolate, one_vip, running, watch};
use super::*;

fn cluster(seed: u64, nodes: usize) -> World {
    let mut world = running(one_vip(seed, nodes), 3);
    (3..nodes).for_each(|at| world.start(at));
    calm(&mut world, 2);
    world
}

fn voters(world: &World) -> Vec<usize> {
    (0..world.hosts.len()).filter(|at| world.votes(*at)).collect()
}

fn version(world: &World) -> u64 {
    world.newest_document().unwrap().voters.version
}

/// Lets these seconds pass, in which the VIP must have one owner, apart from the moment of a handover.
#[track_caller]
fn calm(world: &mut World, seconds: u64) {
    let seen = watch(world, seconds * SECOND);
    assert!(
        seen.two == 0 && seen.gap < 100 && world.violations.is_empty(),
        "{seen:?} {:?}\n{}",
        world.violations,
        world.log.join("\n")
    );
}

/// Stops these daemons, `apart_ms` after each other. The VIP must keep an owner.
#[track_caller]
fn stop(world: &mut World, hosts: &[usize], apart_ms: u64) {
    for at in hosts {
        world.stop(*at, false);
        world.run_until(world.now + apart_ms * MS);
    }
    calm(world, 7);
    assert!(hosts.iter().all(|at| !world.hosts[*at].runs()));
}

#[test]
fn last_host_serves_after_stops_in_any_order_and_all_vote_again() {
    for (seed, [first, second, last]) in
        (0..).zip([[2, 1, 0], [1, 2, 0], [0, 1, 2], [1, 0, 2], [0, 2, 1], [2, 0, 1]])
    {
        for apart_ms in [0, 390, 450, 6000] {
            let mut world = cluster(seed, 3);
            stop(&mut world, &[first, second], apart_ms);
            assert_eq!(voters(&world), [last]);
            let lines = world.log.len();
            [first, second].into_iter().for_each(|at| world.start(at));
            calm(&mut world, 9);
            assert_eq!(voters(&world), [last]);
            calm(&mut world, 4);
            assert_eq!(voters(&world), [0, 1, 2]);
            assert!(!world.log[lines..].concat().contains("may have two owners"));
        }
    }
}

#[test]
fn hosts_are_rebooted_in_turn_beside_a_dead_witness() {
    let mut world = running(Plan { witness: true, ..one_vip(1, 3) }, 3);
    world.power_off(2);
    for at in [1, 0, 1, 0] {
        calm(&mut world, 1);
        let forecast = world.engine(at).forecast(&[format!("n{at}")], world.local(at)).unwrap();
        assert!(forecast.safe_to_stop && forecast.vips[0].new_owner.is_none());
        stop(&mut world, &[at], 0);
        world.start(at);
        calm(&mut world, 1);
    }
}

#[test]
fn stops_that_no_yield_would_help_change_no_voter() {
    let check = |mut world: World, steps: fn(&mut World)| {
        let before = version(&world);
        steps(&mut world);
        world.run_until(world.now + 7 * SECOND);
        assert!(version(&world) == before && !world.hosts[1].runs(), "{}", world.log.join("\n"));
    };
    check(cluster(1, 3), |world| world.stop(1, false));
    check(cluster(1, 3), |world| (0..3).for_each(|at| world.stop(at, false)));
    check(running(one_vip(1, 2), 2), |world| world.stop(1, false));
    check(running(Plan { witness: true, ..one_vip(1, 3) }, 3), |world| {
        (0..2).for_each(|at| world.stop(at, false))
    });
    check(cluster(1, 3), |world| {
        world.power_off(2);
        calm(world, 1);
        world.request_restart(1);
    });
    check(cluster(1, 3), |world| {
        isolate(world, 1);
        world.stop(1, false);
    });
}

#[test]
fn five_hosts_outlast_three_crashes() {
    let mut world = cluster(1, 5);
    for at in 1..4 {
        world.power_off(at);
        calm(&mut world, 13);
    }
    assert_eq!(voters(&world), [0, 3, 4]);
    (1..4).for_each(|at| world.start(at));
    calm(&mut world, 6);
    assert_eq!(voters(&world), [0, 1, 2]);
}

#[test]
fn witness_without_a_vote_owns_nothing_and_gets_the_vote_back() {
    let mut world = cluster(1, 4);
    world.ask_voters(VoterRequest::Add { name: "n1".into(), witness: true });
    calm(&mut world, 2);
    world.power_off(1);
    calm(&mut world, 13);
    assert!(voters(&world) == [0, 2, 3] && world.is_witness(1));
    world.start(1);
    [0, 2].into_iter().for_each(|at| world.set_health(at, false));
    calm(&mut world, 5);
    assert_eq!((voters(&world), world.holders(world.vips()[0])), (vec![0, 1, 2], vec![3]));
}

#[test]
fn flapping_voter_uses_up_fewer_proofs_than_are_kept() {
    let mut world = cluster(1, 4);
    world.ask_voters(VoterRequest::Add { name: "n1".into(), witness: true });
    calm(&mut world, 2);
    let before = version(&world);
    for _ in 0..10 {
        world.power_off(1);
        calm(&mut world, 13);
        world.start(1);
        calm(&mut world, 4);
    }
    assert_eq!(version(&world) - before, 14);
    calm(&mut world, 60);
    assert!(world.votes(1));
}

#[test]
fn command_only_concerns_the_node_that_it_names() {
    let mut world = running(one_vip(1, 5), 3);
    world.ask_voters(VoterRequest::Remove { name: "n1".into() });
    calm(&mut world, 5);
    assert_eq!(voters(&world), [0, 2]);
    world.start(3);
    calm(&mut world, 5);
    assert_eq!(voters(&world), [0, 2, 3]);
    world.ask_voters(VoterRequest::Add { name: "n1".into(), witness: false });
    world.start(4);
    calm(&mut world, 3);
    world.power_off(3);
    calm(&mut world, 13);
    assert_eq!(voters(&world), [0, 1, 2, 4]);
}

#[test]
fn last_host_serves_after_two_crashes_only_with_the_fallback() {
    for falls_back in [false, true] {
        let mut world = cluster(1, 3);
        if falls_back {
            world.adjust = |_, config| config.pair_fallback = true;
            (0..3).for_each(|at| world.reload(at));
        }
        world.power_off(2);
        calm(&mut world, 14);
        world.power_off(0);
        world.run_until(world.now + 2 * SECOND);
        assert_eq!(world.holders(world.vips()[0]).len(), usize::from(falls_back));
        world.heal();
        world.run_until(world.now + 8 * SECOND);
        assert_eq!(voters(&world), [0, 1, 2]);
    }
}

#[test]
fn hosts_that_stopped_earlier_wait_for_the_last_voter_or_a_recovery() {
    let mut world = cluster(1, 3);
    stop(&mut world, &[2, 1], 1000);
    world.power_off(0);
    (1..3).for_each(|at| world.start(at));
    assert_eq!(watch(&mut world, 5 * SECOND).gap, 5000);
    let problems = world.engine(2).snapshot(world.local(2)).summary().problems;
    assert!(problems[0].text.contains("too few voters"), "{problems:?}");
    let problem = problems.iter().find(|problem| problem.code == "no_majority").unwrap();
    assert!(
        problem.text.ends_with("last knew: n0") && problem.fix.as_ref().unwrap().contains("start all hosts")
    );
    world.ask_voters_on(1, VoterRequest::Recover { keep: vec!["n1".into(), "n2".into()] });
    world.run_until(world.now + 8 * SECOND);
    calm(&mut world, 1);
}

/// The limit that docs/development/protocol.md states: such hosts must start where they reach the cluster.
#[test]
fn old_majority_from_backups_ends_when_it_reaches_the_last_voter() {
    let mut world = cluster(1, 3);
    let backups = [1, 2].map(|at| (at, world.backup(at)));
    stop(&mut world, &[2, 1], 1000);
    isolate(&mut world, 0);
    for (at, backup) in backups {
        world.restore(at, backup);
    }
    assert!(watch(&mut world, 2 * SECOND).two > 0);
    world.cut.clear();
    world.run_until(world.now + 15 * SECOND);
    world.violations.clear();
    calm(&mut world, 2);
    assert_eq!(voters(&world), [0, 1, 2]);
}

/// Each host is cut off at each message of each step, and between the steps. Then all daemons start, with the voters that they
/// have stored.
#[test]
fn cut_at_any_step_gives_no_second_owner() {
    type Change = fn(&mut World);
    let changes: [(usize, Change); 3] = [
        (3, |world| (1..3).for_each(|at| world.stop(at, false))),
        (4, |world| world.power_off(2)),
        (3, |world| {
            stop(world, &[1, 2], 0);
            (1..3).for_each(|at| world.start(at));
        }),
    ];
    for (nodes, change) in changes {
        let begin = || {
            let mut world = cluster(1, nodes);
            change(&mut world);
            world
        };
        let (mut trial, mut moments) = (begin(), Vec::new());
        let first = version(&trial);
        for step in 1..=2 {
            while version(&trial) < first + step {
                assert!(trial.now < 60 * SECOND, "the voters do not change");
                trial.run_until(trial.now + 100);
            }
            moments
                .extend([0, 500, 1000, 1500, 2000, 2500, 500 * MS].map(|later| trial.now - 2 * MS + later));
        }
        for (moment, cut) in moments.iter().flat_map(|moment| (0..nodes).map(move |cut| (*moment, cut))) {
            let mut world = begin();
            world.run_until(moment);
            isolate(&mut world, cut);
            let mut two = watch(&mut world, 2 * SECOND).two;
            (0..nodes).for_each(|at| world.start(at));
            two += watch(&mut world, 3 * SECOND).two;
            world.heal();
            two += watch(&mut world, 15 * SECOND).two;
            assert!(two == 0 && voters(&world).len() == 3, "n{cut} at {moment}: {}", world.log.join("\n"));
            calm(&mut world, 1);
        }
    }
}

#[test]
fn copy_does_not_yield_the_vote_of_its_original() {
    let mut world = running(one_vip(1, 4), 3);
    world.power_off(2);
    world.copy(1, 3);
    world.start(3);
    calm(&mut world, 8);
    stop(&mut world, &[3], 0);
    assert_eq!(voters(&world), [0, 1, 2]);
}

/// Three hosts are replaced in a hurry. The last of them may be the only voter, and have no time to yield before it says that it leaves.
#[test]
fn last_voter_that_leaves_passes_its_vote_on() {
    let mut failed = Vec::new();
    for lease_ms in [500, 2000, 2500, 3000, 4000] {
        for seed in 0..8 {
            let lease = Duration::from_millis(lease_ms);
            let mut world =
                World::new(Plan { timers: Timers { advert: lease / 10, lease }, ..one_vip(seed, 5) });
            (0..3).for_each(|at| world.start(at));
            world.run_until(60 * SECOND);
            assert_eq!(voters(&world), [0, 1, 2]);

            world.kill(2);
            (3..5).for_each(|at| world.start(at));
            world.run_until(world.now + (1 + seed) * SECOND);
            for at in [0, 1] {
                world.stop(at, true);
                while world.hosts[at].engine.is_some() {
                    world.run_until(world.now + 100 * MS);
                }
            }

            world.run_until(world.now + 30 * SECOND);
            assert!(world.violations.is_empty(), "{:?}", world.violations);
            if world.holders(world.vips()[0]).len() != 1 {
                failed.push((lease_ms, seed, voters(&world)));
            }
        }
    }
    assert_eq!(failed, [], "the VIP has no owner");
}

#[test]
fn yield_with_the_profile_wan_fits_in_just_after_another_change() {
    let timers = Timers { advert: Duration::from_millis(200), lease: Duration::from_secs(2) };
    for seed in part_of(0..8) {
        let mut world = running(Plan { timers, ..one_vip(seed, 3) }, 3);
        calm(&mut world, 10);
        stop(&mut world, &[1, 2], 0);
        world.start(1);
        while !world.votes(2) {
            world.run_until(world.now + MS);
        }
        world.run_until(world.now + (5 + seed * 60) * MS);
        world.stop(1, false);
        calm(&mut world, 13);
        assert_eq!(voters(&world), [0]);
    }
}

#[test]
fn host_with_a_full_disk_gets_no_veto_and_is_no_heir() {
    let mut world = cluster(1, 3);
    stop(&mut world, &[2, 1], 1000);
    world.hosts[1].is_disk_full = true;
    world.start(1);
    calm(&mut world, 15);
    assert_eq!(voters(&world), [0]);
    assert!(!world.engine(0).forecast(&["n0".into()], world.local(0)).unwrap().safe_to_stop);

    world.start(2);
    calm(&mut world, 13);
    assert_eq!(voters(&world), [0, 1, 2]);
    stop(&mut world, &[1], 0);
}

#[test]
fn yield_ends_although_the_heir_learns_of_each_step_first() {
    let mut world = cluster(1, 4);
    world.hosts[..3].iter_mut().for_each(|host| host.document_delay = 60 * MS);
    stop(&mut world, &[0, 1, 2], 0);
    assert_eq!(voters(&world), [3]);
}

#[test]
fn any_majority_starts_the_cluster_if_no_vote_is_yielded() {
    let mut world = cluster(1, 3);
    world.adjust = |_, config| config.never_yields = true;
    (0..3).for_each(|at| world.reload(at));
    stop(&mut world, &[2], 0);
    assert!(!world.engine(0).forecast(&["n1".into()], world.local(0)).unwrap().safe_to_stop);
    for at in [1, 0] {
        world.stop(at, false);
        world.run_until(world.now + 15 * SECOND);
    }

    (1..3).for_each(|at| world.start(at));
    world.run_until(world.now + 3 * SECOND);
    calm(&mut world, 1);
}

#[test]
fn fallback_admits_a_host_that_returns_while_one_of_the_pair_is_away() {
    for (seconds, votes) in [(2, false), (11, false), (15, true)] {
        let mut world = cluster(1, 3);
        world.adjust = |_, config| config.pair_fallback = true;
        (0..3).for_each(|at| world.reload(at));
        stop(&mut world, &[2, 1], 15_000);
        world.start(2);
        calm(&mut world, seconds);
        assert_eq!(world.votes(2), votes);

        world.stop(0, false);
        let seen = watch(&mut world, 10 * SECOND);
        assert!(
            seen.two == 0 && seen.gap < if votes { 100 } else { 4500 },
            "{seen:?}\n{}",
            world.log.join("\n")
        );
        assert_eq!(world.holders(world.vips()[0]), [2]);
    }
}
