//! How many ARP probes a cluster needs.

use super::edges::{isolate, one_vip, running};
use super::*;
use haclusterd_engine::Input;
use haclusterd_proto::cluster::Message;
use haclusterd_proto::control::NodeCommand;

fn probes_in(world: &mut World, span: u64) -> u64 {
    world.hosts.iter_mut().for_each(|host| host.probes = 0);
    world.run_until(world.now + span);
    world.hosts.iter().map(|host| host.probes).sum()
}

#[test]
fn healthy_cluster_probes_rarely() {
    for (vips, most) in [(1, 12), (30, 180)] {
        let mut world = running(Plan { vips, ..one_vip(1, 3) }, 3);
        let probes = probes_in(&mut world, 90 * SECOND);
        assert!((vips..=most).contains(&probes), "{probes} probes for {vips} VIPs");
    }
}

#[test]
fn pair_takes_many_vips_over_with_one_probe_each() {
    let mut world = running(Plan { vips: 40, ..one_vip(1, 2) }, 2);
    isolate(&mut world, 0);
    let probes = probes_in(&mut world, 380 * MS);

    assert!(world.vips().into_iter().all(|vip| world.holders(vip).contains(&1)));
    assert!((44..55).contains(&probes), "{probes}");
}

#[test]
fn vips_that_still_answer_do_not_follow_their_scout() {
    for lost in 0..3 {
        let mut world = running(Plan { vips: 3, ..one_vip(1, 2) }, 2);
        let vips = world.vips();
        world.loses = |message| matches!(message, Message::Advert(_));
        world.run_until(world.now + SECOND);

        world.feed(0, Input::Interfaces(vec![(vips[lost], Err("it is down".into()))]));
        for _ in 0..3000 {
            world.run_until(world.now + MS);
            assert!(vips.iter().all(|vip| *vip == vips[lost] || world.holders(*vip) == [0]));
        }
        assert_eq!(world.holders(vips[lost]), [1]);
    }
}

#[test]
fn all_slices_of_a_large_takeover_follow_at_once() {
    let mut world = running(Plan { vips: 300, ..one_vip(1, 2) }, 2);
    isolate(&mut world, 0);
    world.run_until(world.now + 380 * MS);
    assert!(world.vips().into_iter().all(|vip| world.holders(vip).contains(&1)));
}

/// The first attempt for each VIP needs an ARP broadcast.
#[test]
fn observers_begin_with_few_of_many_vips() {
    let world = running(Plan { vips: 200, ..one_vip(1, 3) }, 3);
    let attempts: u64 = world.hosts.iter().map(|host| host.attempts).sum();
    assert!((8..=60).contains(&attempts), "{attempts} attempts in 12 s");
}

fn attempts_in(world: &mut World, at: usize, span: u64) -> u64 {
    world.hosts[at].attempts = 0;
    world.run_until(world.now + span);
    world.hosts[at].attempts
}

#[test]
fn vip_that_moves_alone_is_observed_at_once() {
    let mut world = running(Plan { vips: 30, ..one_vip(1, 3) }, 3);
    let vip = format!("vip{}", world.vips()[29].0);
    world.feed(0, Input::NodeCommand(NodeCommand::Move { vip, to: Some("n1".into()), for_s: None }));
    world.run_until(world.now + SECOND);
    assert_eq!(world.holders(world.vips()[29]), [1]);
    while !world.hosts[0].finishing.is_empty() {
        world.run_until(world.now + SECOND);
    }

    assert!(attempts_in(&mut world, 0, 4 * SECOND) > 0);
}

#[test]
fn observer_goes_on_with_all_vips_after_a_failover() {
    let mut world = running(Plan { vips: 30, ..one_vip(1, 3) }, 3);
    world.run_until(70 * SECOND);
    world.power_off(0);
    world.run_until(world.now + SECOND);

    let observed = world.vips().into_iter().filter(|vip| world.holders(*vip) == [1]).count() as u64;
    let attempts = attempts_in(&mut world, 2, 4 * SECOND);
    assert!(observed > 8 && attempts >= observed, "{attempts} attempts for {observed} VIPs");
}

#[test]
fn observer_keeps_its_pace_while_a_further_link_is_down() {
    let mut world = running(Plan { vips: 30, ..one_vip(1, 3) }, 3);
    let down = world.vips().into_iter().map(|vip| (vip, "eth1 is down".into())).collect();
    world.feed(2, Input::LinksDown(down));
    world.run_until(world.now + 70 * SECOND);

    let observed = world.vips().into_iter().filter(|vip| world.holders(*vip) != [2]).count() as u64;
    let attempts = attempts_in(&mut world, 2, 4 * SECOND);
    assert!(observed > 8 && attempts >= observed, "{attempts} attempts for {observed} VIPs");
}

/// The new owner must answer each probe, and its switch counts the answers.
#[test]
fn only_voters_watch_the_previous_owner_closely() {
    let mut world = running(one_vip(1, 8), 8);
    let vip = world.vips()[0];
    for at in 1..8 {
        world.feed(at, Input::AddressAnswered { vip, mac: haclusterd_sim::world::mac(0) });
    }
    world.set_health(0, false);
    probes_in(&mut world, 8 * SECOND);

    for at in 1..8 {
        let probes = world.hosts[at].probes;
        assert_eq!(probes >= 3, world.votes(at), "n{at} has sent {probes} probes");
    }
}
