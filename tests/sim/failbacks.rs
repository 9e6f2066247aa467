//! G7: a serving owner only hands the VIP to a node that it has reached on the VIP's network.

use super::clusters::{isolate, one_vip};
use super::sites::{PRIVATE, Site};
use super::verdicts::command;
use haclusterd_proto::cluster::Message;
use haclusterd_proto::control::NodeCommand;
use haclusterd_sim::connections::SwitchPort;
use haclusterd_sim::world::{MS, Plan, SECOND, World};
use std::time::Duration;

/// n0 fails for one second, and returns with this switch port.
fn after_return(nodes: usize, fault: fn(&mut World), port: SwitchPort) -> Site {
    let mut site = Site::new(one_vip(1, nodes), None, PRIVATE);
    fault(&mut site.world);
    site.run(SECOND);

    site.world.hosts[0].switch_port = port;
    site.world.start(0);
    site.world.set_health(0, true);
    site
}

#[test]
fn failback_waits_until_the_switch_port_forwards() {
    let faults: [fn(&mut World); 2] = [|world| world.power_off(0), |world| world.set_health(0, false)];
    for nodes in [2, 3, 6] {
        for fault in faults {
            let mut site = after_return(nodes, fault, SwitchPort::Blocks);
            site.stays_served_by(1, 30 * SECOND);

            site.world.hosts[0].switch_port = SwitchPort::Forwards;
            site.until_served_by(0, 5 * SECOND);
        }
    }
}

#[test]
fn nodes_on_a_private_vlan_still_fail_back() {
    let mut site = after_return(2, |world| world.power_off(0), SwitchPort::Isolated);
    site.world.hosts[1].switch_port = SwitchPort::Isolated;
    site.until_served_by(0, 25 * SECOND);
}

#[test]
fn handover_after_a_fault_needs_no_proof() {
    let mut site = after_return(2, |world| world.power_off(0), SwitchPort::Blocks);
    site.run(10 * SECOND);

    site.world.set_health(1, false);
    site.until(2 * SECOND, |site| site.owners() == [0, 1, 0]);
}

/// The check of n0 fails, and only watches a process. No port shows when that is ready.
fn with_stopped_process(plan: Plan) -> Site {
    let mut site = Site::new(plan, None, PRIVATE);
    site.world.adjust = |at, config| {
        config.record.base_priority = 150 - 10 * at as u8;
        config.vips[0].start_time = Duration::from_secs(3);
        config.vips[0].ports.are_binding = false;
    };
    (0..2).for_each(|at| site.world.reload(at));
    site.world.set_health(0, false);
    site.until_served_by(1, SECOND);
    site.run(5 * SECOND);
    site
}

/// G9
#[test]
fn failback_waits_for_a_process_that_has_just_started() {
    for (weight, strict_health) in [(0, true), (20, true), (-20, false)] {
        let mut site = with_stopped_process(Plan { weight, strict_health, ..one_vip(1, 2) });
        site.world.set_health(0, true);
        site.stays_served_by(1, 2900 * MS);
        site.until_served_by(0, SECOND);
    }
}

/// G9
#[test]
fn failback_after_a_boot_only_waits_for_a_proxy() {
    for is_proxy in [false, true] {
        let mut site = with_stopped_process(one_vip(1, 2));
        if is_proxy {
            site.world.adjust = |at, config| {
                config.record.base_priority = 150 - 10 * at as u8;
                config.vips[0].start_time = Duration::from_secs(3);
                config.vips[0].ports.are_binding = false;
                config.vips[0].starts_with_daemon = true;
            };
            site.world.reload(1);
        }
        site.world.set_health(0, true);
        site.until_served_by(0, 4 * SECOND);
        site.world.power_off(0);
        site.run(10 * SECOND);

        site.world.start(0);
        site.run(2900 * MS);
        assert_eq!(site.answered_by(), Some(usize::from(is_proxy)));
        site.until_served_by(0, SECOND);
    }
}

#[test]
fn failovers_and_commands_do_not_wait_for_such_a_process() {
    let events: [fn(&mut Site); 3] = [
        |site| site.world.set_health(1, false),
        |site| site.world.power_off(1),
        |site| site.move_to(0, false).unwrap(),
    ];
    for event in events {
        let mut site = with_stopped_process(one_vip(1, 2));
        site.world.set_health(0, true);
        site.run(SECOND);
        event(&mut site);
        site.until_served_by(0, SECOND);
    }

    let mut site = with_stopped_process(one_vip(1, 2));
    for on in [true, false] {
        command(&mut site.world, 0, NodeCommand::Standby { on, force: false }).unwrap();
        site.world.set_health(0, true);
        site.run(SECOND);
    }
    assert_eq!(site.answered_by(), Some(0));
}

/// Its answer to an advert can arrive before its own advert.
#[test]
fn node_that_returns_gets_no_vip_for_the_priority_that_it_had_before() {
    let mut site = Site::new(one_vip(1, 3), None, PRIVATE);
    isolate(&mut site.world, 0);
    site.until_served_by(1, SECOND);
    site.run(3 * SECOND);

    site.world.set_health(0, false);
    site.world.cut.clear();
    site.world.log.clear();
    // An incarnation ends with the number of its host.
    site.world.loses = |message| matches!(message, Message::Advert(it) if it.incarnation.0 % 256 == 0);
    site.run(SECOND);
    site.world.loses = |_| false;
    site.run(3 * SECOND);
    assert!(!site.world.log.concat().contains("handed over"));
}
