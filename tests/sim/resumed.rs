//! A virtual machine whose clock has stood still answers for its former VIPs for a moment.

use super::clusters::{one_vip, running};
use super::*;
use haclusterd_engine::Input;
use haclusterd_proto::MacAddr;
use haclusterd_proto::control::VipState;
use haclusterd_sim::world::{Micros, mac};

const STRANGER: MacAddr = MacAddr([2, 9, 9, 9, 9, 9]);

fn announce(world: &mut World, vip: VipId, mac: MacAddr) {
    for at in 0..world.hosts.len() {
        world.feed(at, Input::AddressAnswered { vip, mac });
    }
}

fn finds_conflict(world: &mut World, at: usize, span: Micros) -> bool {
    (0..span / (500 * MS)).any(|_| {
        world.run_until(world.now + 500 * MS);
        world.engine(at).snapshot(world.local(at)).vips.iter().any(|vip| vip.state == VipState::Conflict)
    })
}

#[test]
fn owner_repeats_its_announcements_at_most_once_in_ten_seconds() {
    for (nodes, expected) in [(3, [true, false, true]), (2, [false, true, false])] {
        let mut world = running(one_vip(1, nodes), nodes);
        let vip = world.vips()[0];

        // A pair only reacts to the second answer, which makes a conflict.
        let reactions = [(); 3].map(|()| {
            world.hosts[0].announcements.clear();
            announce(&mut world, vip, mac(1));
            world.run_until(world.now + 6 * SECOND);
            world.hosts[0].announcements.len() > 1
        });
        assert_eq!(reactions, expected, "{nodes} nodes");
    }
}

#[test]
fn one_burst_of_frames_is_no_conflict() {
    for sender in [mac(1), STRANGER] {
        let mut world = running(one_vip(1, 3), 3);
        let vip = world.vips()[0];
        for _ in 0..5 {
            announce(&mut world, vip, sender);
            world.run_until(world.now + 150 * MS);
        }
        assert!(!finds_conflict(&mut world, 2, 12 * SECOND), "{sender}");
    }
}

#[test]
fn answers_of_a_host_while_it_was_the_owner_do_not_count() {
    let mut world = running(one_vip(1, 3), 3);
    let vip = world.vips()[0];
    announce(&mut world, vip, mac(0));
    world.set_health(0, false);
    world.run_until(world.now + 5 * SECOND);

    announce(&mut world, vip, mac(0));
    assert!(!finds_conflict(&mut world, 2, 12 * SECOND));
}

#[test]
fn one_answer_of_a_stranger_blocks_takeovers() {
    let mut world = running(one_vip(1, 3), 3);
    let vip = world.vips()[0];
    announce(&mut world, vip, STRANGER);
    world.power_off(0);

    world.run_until(world.now + 8 * SECOND);
    assert_eq!(world.holders(vip), [0; 0]);
}

#[test]
fn real_conflict_is_found_among_many_vips_with_and_without_a_vote() {
    let mut world = running(Plan { vips: 100, ..one_vip(1, 5) }, 5);
    let vip = world.vips()[0];
    let end = world.local(1) + Duration::from_secs(60);
    world.hosts[1].kernel.insert(vip, end);
    world.hosts[1].fence.insert(vip, end);

    for votes in [true, false] {
        let at = [0, 2, 3, 4].into_iter().find(|at| world.votes(*at) == votes).unwrap();
        world.feed(at, Input::AddressAnswered { vip, mac: mac(1) });
        assert!(finds_conflict(&mut world, at, 4 * SECOND), "n{at}");
    }
}

#[test]
fn second_probes_of_many_vips_take_turns() {
    let mut world = running(Plan { vips: 100, ..one_vip(1, 3) }, 3);
    for vip in world.vips() {
        announce(&mut world, vip, mac(1));
    }

    for _ in 0..8 {
        world.hosts[2].probes = 0;
        world.run_until(world.now + SECOND);
        assert!(world.hosts[2].probes <= 3, "{}", world.hosts[2].probes);
    }
}
