//! Faults that end by themselves must cost no connection.

use super::clusters::{isolate, one_vip, running, watch};
use super::verdicts::status;
use super::*;
use haclusterd_engine::Input;
use haclusterd_proto::cluster::Message;
use haclusterd_proto::control::{MemberState, VipState};
use haclusterd_sim::world::mac;

fn without_reset_delay(mut world: World) -> World {
    world.reset_delay = Duration::ZERO;
    (0..world.hosts.len()).for_each(|at| world.reload(at));
    world
}

fn without_switch(nodes: usize) -> World {
    let mut world = running(one_vip(1, nodes), nodes);
    world.compare_every = Some(7);
    for at in (0..nodes).rev() {
        world.set_link(at, false);
    }
    world.run_until(world.now + 5 * SECOND);
    assert_eq!(world.hosts[0].resets, 0);
    world
}

#[test]
fn owner_that_gets_the_vip_back_after_a_switch_restart_resets_nothing() {
    for nodes in 1..=3 {
        let mut world = without_switch(nodes);
        for at in 0..nodes {
            world.set_link(at, true);
            world.run_until(world.now + SECOND);
        }
        assert_eq!(world.holders(world.vips()[0]), [0]);

        // The next handover finishes the connections as usual.
        world.set_health(0, false);
        world.run_until(world.now + SECOND);
        assert_eq!(world.hosts[0].resets, 0, "{}", world.log.join("\n"));
        assert!(world.violations.is_empty(), "{:?}", world.violations);
    }
}

#[test]
fn owner_whose_link_returns_last_still_gets_the_vip_back() {
    for nodes in 2..=3 {
        let mut world = without_switch(nodes);
        world.owner_hooks.clear();
        for at in (0..nodes).rev() {
            world.set_link(at, true);
            world.run_until(world.now + 700 * MS);
        }
        world.run_until(world.now + 3 * SECOND);
        assert_eq!(world.owner_hooks, [0], "{}", world.log.join("\n"));
        assert_eq!(world.hosts[0].resets, 0);
    }
}

#[test]
fn node_whose_link_returns_does_not_act_on_adverts_from_before() {
    for seed in part_of(0..8) {
        let mut world = running(one_vip(seed, 2), 2);
        world.compare_every = Some(7);
        // n1 learns of the release, but n0 not of the takeover.
        world.cut.insert((1, 0));
        world.set_link(0, false);
        world.hosts[0].link = true;
        world.run_until(world.now + (80 + 15 * seed) * MS);
        assert_eq!(world.holders(world.vips()[0]), [1]);

        world.set_link(0, true);
        assert_eq!(watch(&mut world, (145 - 15 * seed) * MS).two, 0);
        world.cut.clear();
        assert_eq!(watch(&mut world, 3 * SECOND).two, 0);
    }
}

#[test]
fn suspended_connections_are_reset_once_they_cannot_continue() {
    let ends: [fn(&mut World); 4] = [
        |world| {
            world.set_health(0, false);
            world.set_link(1, true);
            world.run_until(world.now + 3 * SECOND);
            world.set_link(0, true);
        },
        |world| {
            world.adjust = |_, config| config.vips.clear();
            world.reload(0);
        },
        |world| world.stop(0, false),
        |world| {
            world.compare_every = None;
            world.run_until(world.now + 600 * SECOND);
        },
    ];
    for end in ends {
        let mut world = without_switch(2);
        end(&mut world);
        world.run_until(world.now + 2 * SECOND);
        assert_eq!(world.hosts[0].resets, 1, "{}", world.log.join("\n"));
    }
}

#[test]
fn finishing_node_that_loses_the_voters_resets_at_once_if_it_hears_the_owner() {
    let mut world = without_reset_delay(running(one_vip(1, 3), 3));
    world.compare_every = Some(1);
    world.set_health(0, false);
    world.run_until(world.now + 100 * MS);
    assert_eq!(world.hosts[0].resets, 0);

    world.cut.extend([(0, 1), (0, 2)]);
    world.run_until(world.now + SECOND);
    assert_eq!(world.hosts[0].resets, 1, "{}", world.log.join("\n"));
    assert!(world.violations.is_empty(), "{:?}", world.violations);
}

/// Two voters. Host 1 owns the VIP, although host 0 has the higher priority.
fn pair_without_preemption(seed: u64) -> World {
    let mut world = World::new(Plan { preempt: false, ..one_vip(seed, 2) });
    (0..2).for_each(|at| world.start(at));
    world.run_until(12 * SECOND);
    for is_healthy in [false, true] {
        world.set_health(0, is_healthy);
        world.run_until(world.now + 6 * SECOND);
    }
    assert_eq!(world.holders(world.vips()[0]), [1]);
    world
}

fn cut_off(world: &mut World, at: usize, span: u64) {
    world.owner_hooks.clear();
    world.hosts[at].is_cut_off = true;
    world.run_until(world.now + span);
    world.hosts[at].is_cut_off = false;
}

#[test]
fn backup_that_was_cut_off_gives_way_and_the_owner_repeats_its_hooks() {
    for seed in part_of(0..16) {
        for (mut world, owner) in [(running(one_vip(seed, 2), 2), 0), (pair_without_preemption(seed), 1)] {
            let backup = 1 - owner;
            let before = world.log.len();
            world.compare_every = Some(3);
            cut_off(&mut world, backup, (400 + seed * seed * 53) * MS);

            // ARP may pass long before the adverts do.
            if seed % 2 == 1 {
                world.loses = |_| true;
            }
            let seen = watch(&mut world, SECOND);
            world.loses = |_| false;
            world.run_until(world.now + 3 * SECOND);

            let log = format!("seed {seed}: {seen:?}\n{}", world.log.join("\n"));
            assert_eq!(world.log[before..].concat().matches("taken over").count(), 1, "{log}");
            assert_eq!(world.holders(world.vips()[0]), [owner], "{log}");
            // The next advert ends it, or the next probe.
            assert!(seed > 9 || seen.two <= if seed % 2 == 1 { 205 } else { 55 }, "{log}");
            assert!(world.hosts[backup].challenges.is_empty(), "{log}");
            world.owner_hooks.dedup();
            assert_eq!(world.owner_hooks, [backup, owner], "{log}");
            assert!(world.violations.is_empty(), "{:?}", world.violations);
        }
    }
}

#[test]
fn owner_waits_for_a_backup_whose_adverts_arrive_first() {
    let mut world = pair_without_preemption(1);
    cut_off(&mut world, 0, SECOND);
    world.hosts[0].has_neighbors = false;
    world.cut.insert((1, 0));
    world.run_until(world.now + 150 * MS);
    world.cut.clear();
    world.run_until(world.now + 2 * SECOND);
    assert_eq!(world.holders(world.vips()[0]), [1]);
    assert_eq!(world.owner_hooks, [0, 1]);
}

#[test]
fn neighbor_that_answers_just_before_the_owner_settles_nothing() {
    let mut world = pair_without_preemption(1);
    cut_off(&mut world, 0, SECOND);
    world.feed(0, haclusterd_engine::Input::NeighborAnswered(world.vips()));
    world.run_until(world.now + SECOND);
    assert_eq!(world.holders(world.vips()[0]), [1]);
    assert!(world.hosts[0].challenges.is_empty());
}

#[test]
fn backup_stays_if_the_owner_was_cut_off() {
    let mut world = pair_without_preemption(1);
    cut_off(&mut world, 1, SECOND);
    assert_eq!(watch(&mut world, 2 * SECOND).gap, 0);
    assert_eq!(world.holders(world.vips()[0]), [0]);
    assert_eq!(world.owner_hooks, [0]);
}

#[test]
fn clients_are_challenged_with_the_takeover_after_a_power_failure() {
    for seed in part_of(0..8) {
        let mut world = without_reset_delay(running(one_vip(seed, 2), 2));
        world.run_until(world.now + seed * 270 * MS);
        world.power_off(0);
        let failed_at = world.now;
        let gap = watch(&mut world, SECOND).gap;
        assert!(gap <= 305, "{gap}");
        assert!(matches!(world.hosts[1].challenges[..], [at] if at <= failed_at + (gap + 2) * MS));
    }
}

/// Otherwise, the clients of a failed host would get their resets a second later.
#[test]
fn http3_is_only_held_back_for_a_last_owner_that_can_drain_it() {
    let fast = Timers { advert: Duration::from_millis(30), lease: Duration::from_millis(150) };
    for (nodes, timers) in [(2, LAN), (3, LAN), (3, fast)] {
        let mut world = running(Plan { timers, preempt: false, ..one_vip(1, nodes) }, nodes);
        let owner = |world: &World| world.holders(world.vips()[0])[0];

        world.set_health(0, false);
        world.run_until(world.now + 2 * SECOND);
        let second = owner(&world);
        assert_eq!(world.hosts[second].http3_waits, 1, "{nodes} nodes, {timers:?}");

        // With three nodes, the first owner only stays alive, and the third one takes over.
        world.set_health(0, nodes == 2);
        world.power_off(second);
        world.run_until(world.now + 2 * SECOND);
        assert_eq!(world.hosts[owner(&world)].http3_waits, 0, "{nodes} nodes, {timers:?}");
    }
}

#[test]
fn backup_that_returns_to_a_failed_owner_challenges_its_clients() {
    let mut world = without_reset_delay(running(one_vip(1, 2), 2));
    world.power_off(0);
    cut_off(&mut world, 1, SECOND);
    assert!(world.hosts[1].challenges.is_empty());

    // It asks its neighbors again 1.2 s after its first question.
    world.run_until(world.now + 410 * MS);
    assert_eq!(world.hosts[1].challenges.len(), 1);
}

#[test]
fn absence_without_a_takeover_repeats_no_hook() {
    let mut world = running(one_vip(1, 2), 2);
    cut_off(&mut world, 1, 180 * MS);
    world.run_until(world.now + SECOND);
    world.restart(1, SECOND);
    for is_up in [true, false, true] {
        world.set_link(1, is_up);
        world.run_until(world.now + 3 * SECOND);
    }
    assert!(world.owner_hooks.is_empty(), "{}", world.log.join("\n"));
}

#[test]
fn clients_are_challenged_if_only_the_rebooted_owner_confirms_the_takeover() {
    let mut world = pair_without_preemption(1);
    world.hosts[0].has_neighbors = false;
    world.power_off(1);
    world.run_until(world.now + 3 * SECOND);
    assert!(world.hosts[0].challenges.is_empty());

    world.start(1);
    world.run_until(world.now + 3 * SECOND);
    assert_eq!(world.hosts[0].challenges.len(), 1);
}

#[test]
fn answer_after_a_silence_does_not_revive_old_bids() {
    let mut world = running(Plan { preempt: false, ..one_vip(1, 2) }, 2);
    world.set_link(0, false);
    world.run_until(world.now + 2 * SECOND);

    // Only n0's adverts pass, and n1's answers.
    world.loses = |message| matches!(message, Message::Advert(it) if it.bids[0].holds.is_some());
    world.set_link(0, true);
    assert_eq!(watch(&mut world, 2 * SECOND).two, 0);
    assert_eq!(world.holders(world.vips()[0]), [1]);
}

/// P9: n0 has been the best node, but has failed during its silence.
#[test]
fn answer_after_a_silence_gets_no_vip_from_a_majority() {
    let mut world = running(one_vip(1, 3), 3);
    isolate(&mut world, 0);
    world.run_until(world.now + 2 * SECOND);
    world.set_health(0, false);
    world.run_until(world.now + SECOND);

    // Of n0's messages, only its answers pass.
    world.loses = |message| match message {
        Message::Advert(advert) => advert.unhealthy,
        _ => matches!(message, Message::Findings(_) | Message::Readiness(_)),
    };
    world.cut.clear();
    let seen = watch(&mut world, 20 * SECOND);
    assert_eq!((seen.gap, seen.moves), (0, 0), "{}", world.log.join("\n"));
    assert_eq!(status(&world, 1).members[0].state, MemberState::Failed);
}

#[test]
fn handover_into_a_restarting_switch_resets_nothing() {
    let mut world = running(one_vip(1, 2), 2);
    let vip = world.vips()[0];
    world.set_link(1, false);
    world.feed(0, haclusterd_engine::Input::LinksDown(vec![(vip, "eth1 is down".into())]));
    world.set_link(0, false);
    world.run_until(world.now + 5 * SECOND);

    world.feed(0, haclusterd_engine::Input::LinksDown(Vec::new()));
    (0..2).for_each(|at| world.set_link(at, true));
    world.run_until(world.now + SECOND);
    assert_eq!((world.holders(vip), world.hosts[0].resets), (vec![0], 0));
}

#[test]
fn stopping_node_resets_its_connections_if_the_next_owner_ends_too() {
    let mut world = running(one_vip(1, 2), 2);
    world.kill(1);
    world.stop(0, false);
    world.run_until(world.now + SECOND);
    assert_eq!(world.hosts[0].resets, 1, "{}", world.log.join("\n"));
}

#[test]
fn returning_host_of_a_pair_with_a_long_lease_gets_the_vip_without_a_gap() {
    let mut plan = one_vip(1, 2);
    (plan.timers.advert, plan.timers.lease) = (plan.timers.advert * 10, plan.timers.lease * 6);
    let mut world = running(plan, 2);
    world.stop(0, false);
    world.run_until(world.now + 10 * SECOND);

    world.start(0);
    let seen = watch(&mut world, 10 * SECOND);
    assert!(seen.moves == 1 && seen.gap < 20, "{} moves, gap {} ms", seen.moves, seen.gap);
}

#[test]
fn last_answer_of_a_second_owner_is_no_conflict_after_it_has_stopped() {
    for (cut, keeps_answering) in [(0, false), (1, false), (0, true)] {
        for mut world in [running(one_vip(1, 2), 2), pair_without_preemption(1)] {
            let vip = world.vips()[0];
            world.compare_every = Some(7);
            cut_off(&mut world, cut, 4 * SECOND);
            for at in 0..2 {
                world.feed(at, Input::AddressAnswered { vip, mac: mac(1 - at) });
            }
            world.run_until(world.now + 4 * SECOND);

            let [owner] = world.holders(vip)[..] else { panic!("{}", world.log.join("\n")) };
            if keeps_answering {
                world.feed(owner, Input::AddressAnswered { vip, mac: mac(1 - owner) });
                world.run_until(world.now + 2100 * MS);
                world.feed(owner, Input::AddressAnswered { vip, mac: mac(1 - owner) });
            }

            let state = world.engine(owner).snapshot(world.local(owner)).vips[0].state;
            let expected = if keeps_answering { VipState::Conflict } else { VipState::Active };
            assert_eq!(state, expected, "{}", world.log.join("\n"));
            assert!(world.violations.is_empty(), "{:?}", world.violations);
        }
    }
}
