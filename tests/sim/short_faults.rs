//! Faults that end by themselves must cost no connection.

use super::edges::{one_vip, running};
use super::*;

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
fn suspended_connections_are_reset_once_they_cannot_continue() {
    let ends: [fn(&mut World); 4] = [
        |world| {
            world.set_health(0, false);
            world.set_link(1, true);
            world.run_until(world.now + SECOND);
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
