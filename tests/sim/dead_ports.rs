//! The owner's switch port stops forwarding, while its link stays up and its adverts take another network.

use super::clusters::one_vip;
use super::sites::{PRIVATE, Site};
use haclusterd_proto::control::NodeCommand;
use haclusterd_sim::connections::SwitchPort::{self, Blocks, Forwards, Isolated, OnlyClients};
use haclusterd_sim::world::{MS, SECOND};

/// `phase`: tenths of a second, which move the fault against the port tests.
fn site(nodes: usize, phase: u64) -> Site {
    let mut site = Site::new(one_vip(1, nodes), None, PRIVATE);
    site.world.has_gateway = true;
    site.world.adjust = |at, config| {
        config.record.base_priority = 150 - 10 * at as u8;
        config.has_second_address = true;
    };
    (0..nodes).for_each(|at| site.world.reload(at));

    site.run(2 * SECOND + phase * 100 * MS);
    site
}

fn all_sites() -> impl Iterator<Item = Site> {
    [2, 3, 6].into_iter().flat_map(|nodes| (0..20).step_by(3).map(move |phase| site(nodes, phase)))
}

fn set_ports(site: &mut Site, hosts: impl IntoIterator<Item = usize>, port: SwitchPort) {
    for at in hosts {
        site.world.note(&format!("n{at}: switch port: {port:?}"));
        site.world.hosts[at].switch_port = port;
    }
}

#[test]
fn vip_leaves_a_dead_port_within_five_seconds_and_returns_after_the_repair() {
    for mut site in all_sites() {
        set_ports(&mut site, [0], Blocks);
        site.until_served_by(1, 5 * SECOND);
        site.stays_served_by(1, 15 * SECOND);
        assert!(site.all_warn("n0 cannot take over"));
        assert!(!site.world.log.concat().contains("finish"));

        set_ports(&mut site, [0], Forwards);
        site.until_served_by(0, 6 * SECOND);
    }
}

#[test]
fn vip_that_an_operator_has_moved_leaves_a_dead_port_for_good() {
    for mut site in all_sites() {
        site.move_to(1, false).unwrap();
        site.until_served_by(1, SECOND);
        site.run(15 * SECOND);

        set_ports(&mut site, [1], Blocks);
        site.until_served_by(0, 5 * SECOND);
        site.stays_served_by(0, 20 * SECOND);
    }
}

/// There, the other nodes' tests cannot tell a dead port from a good one.
#[test]
fn vip_does_not_return_to_a_dead_port_on_a_private_vlan() {
    let mut site = site(3, 0);
    set_ports(&mut site, 0..3, Isolated);
    // Otherwise, it may get the VIP first, and hand it on.
    site.command(2, &NodeCommand::Standby { on: true, force: false }).unwrap();
    site.run(10 * SECOND);
    site.move_to(1, true).unwrap();
    site.until_served_by(1, SECOND);
    site.run(3 * SECOND);

    set_ports(&mut site, [1], Blocks);
    site.until(7 * SECOND, |site| site.answered_by().is_some());
    site.stays(30 * SECOND, |site| site.answered_by().is_some());
}

#[test]
fn each_further_dead_port_gets_a_failover() {
    let mut site = site(2, 0);
    for owner in [0, 1, 0, 1, 0, 1, 0] {
        set_ports(&mut site, [1 - owner], Forwards);
        set_ports(&mut site, [owner], Blocks);
        site.until_served_by(1 - owner, 8 * SECOND);
        site.stays_served_by(1 - owner, 8 * SECOND);
    }
}

#[test]
fn port_that_keeps_failing_holds_its_node_down() {
    let mut site = site(3, 0);
    for _ in 0..3 {
        site.until_served_by(0, 6 * SECOND);
        set_ports(&mut site, [0], Blocks);
        site.until_served_by(1, 6 * SECOND);
        site.run(6 * SECOND);
        set_ports(&mut site, [0], Forwards);
    }

    site.stays_served_by(1, 9 * SECOND);
    site.until_served_by(0, 8 * SECOND);
}

#[test]
fn short_faults_move_nothing() {
    for mut site in all_sites() {
        for length in [1000 * MS, 1400 * MS, 2000 * MS, 2500 * MS] {
            set_ports(&mut site, [0], Blocks);
            site.run(length);
            set_ports(&mut site, [0], Forwards);
            site.stays_served_by(0, 6 * SECOND);
        }
    }
}

#[test]
fn restart_of_the_whole_switch_moves_nothing() {
    for mut site in all_sites() {
        let all = 0..site.world.hosts.len();
        for port in [Forwards, Isolated] {
            set_ports(&mut site, all.clone(), port);
            site.run(8 * SECOND);
            set_ports(&mut site, all.clone(), Blocks);
            site.run(8 * SECOND);

            set_ports(&mut site, all.clone(), port);
            site.run(4 * SECOND);
        }
        assert_eq!(site.owners(), [0]);
    }
}

/// The owner may still be unable to send, so the slower verdict can follow.
#[test]
fn port_at_which_packets_arrive_is_not_dead() {
    for mut site in all_sites() {
        set_ports(&mut site, [0], OnlyClients);
        site.stays_served_by(0, 6 * SECOND);
        site.run(10 * SECOND);
        assert!(!site.world.log.concat().contains("no host answers"));
    }
}

#[test]
fn switch_that_only_drops_the_packets_between_nodes_moves_nothing() {
    for mut site in all_sites() {
        let all = 0..site.world.hosts.len();
        set_ports(&mut site, all, Isolated);
        site.stays_served_by(0, 20 * SECOND);
    }
}

#[test]
fn owner_keeps_the_vip_if_no_other_node_would_serve_it() {
    let mut site = site(2, 0);
    site.world.set_health(1, false);
    set_ports(&mut site, [0], Blocks);
    site.run(20 * SECOND);
    assert_eq!(site.owners(), [0]);

    site.world.set_health(1, true);
    site.until_served_by(1, 3 * SECOND);
}
