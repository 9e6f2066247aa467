//! A reload or new settings forget nothing that the nodes have observed.

use super::sites::{PUBLIC, Site};
use haclusterd_engine::Input;
use haclusterd_engine::cloud_calls::Cause;
use haclusterd_proto::cloud::Cloud::DigitalOcean;
use haclusterd_proto::control::NodeCommand;
use haclusterd_sim::cloud::Api;
use haclusterd_sim::connections::Firewall;
use haclusterd_sim::world::SECOND;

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
    site.until_served_by(1, 15 * SECOND);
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
    site.until(5 * SECOND, |site| site.all_warn("n1 cannot take over"));
    change_settings(&mut site);
    for at in 0..3 {
        let subnets = [0, 1].map(|net| ([10, 0, net, at as u8].into(), 24));
        site.world.feed(at, Input::Subnets(subnets.into()));
    }
    site.stays(5 * SECOND, |site| site.all_warn("n1 cannot take over"));
}
