//! A reload or new settings forget nothing that the nodes have observed, and a removed VIP just ends.

use super::clusters::{one_vip, running};
use super::sites::{NEXT_CONNECTION, PUBLIC, Site};
use haclusterd_engine::Input;
use haclusterd_engine::cloud_calls::Cause;
use haclusterd_engine::hooks::HookState;
use haclusterd_proto::cloud::Cloud::DigitalOcean;
use haclusterd_proto::control::NodeCommand;
use haclusterd_sim::cloud::Api;
use haclusterd_sim::connections::Firewall;
use haclusterd_sim::world::{MS, Plan, SECOND, World, vip};

fn reload_all(site: &mut Site) {
    (0..3).for_each(|at| site.world.reload(at));
}

fn change_settings(site: &mut Site) {
    site.world.adjust = |at, config| {
        config.record.base_priority = 150 - 10 * at as u8;
        config.record.settings += 1;
    };
    reload_all(site);
}

/// Runs the command that n0 prints as the remedy, and waits until n0 has the VIP again.
fn clear_failures(site: &mut Site) {
    let warnings = site.warnings(0).concat();
    assert!(warnings.contains("once repaired, run `haclusterd clear-failures n0`"), "{warnings}");
    site.world.feed(0, Input::NodeCommand(NodeCommand::ClearFailures));
    site.until_served_by(0, 5 * SECOND);
    site.until(5 * SECOND, Site::is_ok);
}

#[test]
fn vip_does_not_return_to_an_owner_that_was_unreachable() {
    let mut site = Site::on_lan(1);
    site.set_firewall([0], Firewall::Closed);
    site.until_served_by(1, NEXT_CONNECTION + 13 * SECOND);
    // Port tests now pass, as they do if a firewall only drops packets to the VIP.
    site.set_firewall([0], Firewall::Open);
    for change in [reload_all, change_settings] {
        change(&mut site);
        site.stays_served_by(1, 10 * SECOND);
    }
    clear_failures(&mut site);
}

#[test]
fn vip_does_not_return_to_a_node_whose_moves_the_cloud_has_refused() {
    let mut site = Site::in_cloud(DigitalOcean, PUBLIC);
    site.world.set_health(0, false);
    site.until_served_by(1, 2 * SECOND);
    site.cloud().set_api([0], Api::FailsMoves(Cause::Refused));
    site.world.set_health(0, true);
    site.until(40 * SECOND, |site| site.owners() == [0, 1, 0, 1]);
    for change in [reload_all, change_settings] {
        change(&mut site);
        site.stays_served_by(1, 10 * SECOND);
    }
    site.cloud().set_api([0], Api::Works);
    clear_failures(&mut site);
}

#[test]
fn new_settings_do_not_return_a_vip_to_a_kernel_that_has_refused_it() {
    let mut site = Site::on_lan(1);
    site.world.set_health(0, false);
    site.run(2 * SECOND);
    site.world.hosts[0].kernel_refuses = true;
    site.world.set_health(0, true);
    site.run(20 * SECOND);
    site.world.hosts[0].kernel_refuses = false;
    change_settings(&mut site);
    site.stays_served_by(1, 10 * SECOND);
    clear_failures(&mut site);
}

#[test]
fn closed_port_stays_known_when_a_vip_in_another_subnet_is_added() {
    let mut site = Site::on_lan(1);
    site.set_firewall([1], Firewall::Closed);
    site.until(NEXT_CONNECTION + 5 * SECOND, |site| site.all_warn("n1 cannot take over"));
    change_settings(&mut site);
    for at in 0..3 {
        let subnets = [0, 1].map(|net| ([10, 0, net, at as u8].into(), 24));
        site.world.feed(at, Input::Subnets(subnets.into()));
    }
    site.stays(5 * SECOND, |site| site.all_warn("n1 cannot take over"));
}

/// A cluster whose settings have two VIPs. n0 owns both.
fn with_two_vips(seed: u64, nodes: usize) -> World {
    with_settings(running(Plan { vips: 2, ..one_vip(seed, nodes) }, nodes), nodes)
}

fn with_settings(mut world: World, nodes: usize) -> World {
    world.adjust = |_, config| config.record.settings = 1;
    (0..nodes).for_each(|at| world.reload(at));
    world.run_until(world.now + 3 * SECOND);
    world.compare_every = Some(7);
    world.owner_hooks.clear();
    world.other_hooks.clear();
    world
}

/// Applies settings without the second VIP, as the daemon does.
fn remove_second_vip(world: &mut World, at: usize) {
    let before = world.adjust;
    world.adjust = |_, config| {
        config.record.settings = 2;
        config.vips.pop();
    };
    world.feed(at, Input::Displaced(vec![(vip(1), "it is no longer in the configuration".into())]));
    // Resetting connections takes this long.
    world.run_until(world.now + 200 * MS);
    world.reload(at);
    world.adjust = before;
}

#[test]
fn removed_vip_ends_on_its_owner_however_late_the_others_get_the_settings() {
    for (seed, nodes) in (1..=12).zip([2, 3, 5].into_iter().cycle()) {
        let mut world = with_two_vips(seed, nodes);
        for at in 0..nodes {
            remove_second_vip(&mut world, at);
            world.run_until(world.now + 3 * SECOND);
        }

        let log = world.log.join("\n");
        assert!(world.owner_hooks.is_empty() && world.violations.is_empty(), "{log}");
        assert_eq!(world.other_hooks, [(0, HookState::Backup)], "{log}");
        assert_eq!([0, 1].map(|n| world.holders(vip(n))), [vec![0], vec![]], "{log}");
    }
}

#[test]
fn node_that_starts_with_old_settings_takes_over_only_the_vips_that_remain() {
    let mut world = with_two_vips(1, 3);
    world.power_off(1);
    for at in [0, 2] {
        remove_second_vip(&mut world, at);
    }
    world.run_until(world.now + SECOND);
    world.start(1);
    world.run_until(world.now + 10 * SECOND);
    assert!(world.owner_hooks.is_empty(), "{}", world.log.join("\n"));

    for at in [2, 0] {
        world.set_health(at, false);
    }
    world.run_until(world.now + 5 * SECOND);
    assert_eq!([0, 1].map(|n| world.holders(vip(n))), [vec![1], vec![]], "{}", world.log.join("\n"));
}

#[test]
fn witness_with_newer_settings_prevents_no_failover_of_a_vip_that_remains() {
    let mut world = with_settings(running(Plan { vips: 2, witness: true, ..one_vip(1, 3) }, 3), 3);
    for at in [0, 2] {
        remove_second_vip(&mut world, at);
    }
    world.run_until(world.now + SECOND);

    world.power_off(0);
    world.run_until(world.now + 2 * SECOND);
    assert_eq!([0, 1].map(|n| world.holders(vip(n))), [vec![1], vec![]], "{}", world.log.join("\n"));
}

#[test]
fn added_vip_or_virtual_router_is_no_fault() {
    let mut world = with_two_vips(1, 3);
    world.plan.vips = 3;
    world.routers.push(vip(7));
    world.adjust = |_, config| config.record.settings = 2;
    (0..3).for_each(|at| world.reload(at));
    world.run_until(world.now + 5 * SECOND);

    assert_eq!(world.holders(vip(2)), [0]);
    assert!(
        world.other_hooks.iter().all(|(_, state)| *state == HookState::Backup),
        "{:?}",
        world.other_hooks
    );
}
