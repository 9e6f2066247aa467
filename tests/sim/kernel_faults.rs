//! Kernels that refuse an address, or are late (K1 to K3).

use super::clusters::{one_vip, running, watch};
use super::*;
use haclusterd_proto::control::NodeCommand;

#[test]
fn vip_does_not_keep_moving_to_a_node_whose_kernel_refuses_it() {
    for nodes in [2, 3, 5] {
        let mut world = running(one_vip(3, nodes), nodes);
        world.set_health(0, false);
        world.run_until(world.now + 2 * SECOND);
        world.hosts[0].kernel_adds_nothing = true;
        world.set_health(0, true);
        world.log.clear();

        let seen = watch(&mut world, 300 * SECOND);
        let log = world.log.join("\n");
        assert!(seen.moves <= 3 && seen.gap < 300, "{nodes} nodes: {seen:?} {log}");
        assert_eq!(log.matches("handed over: n0 has").count(), 3, "after 0, 1 and 3 minutes: {log}");

        world.hosts[0].kernel_adds_nothing = false;
        world.reload(0);
        world.run_until(world.now + 5 * SECOND);
        assert_eq!(world.holders(world.vips()[0]), [0], "{}", world.log.join("\n"));
    }
}

#[test]
fn owner_that_cannot_remove_its_address_hands_over() {
    for nodes in [2, 3, 5] {
        let mut world = running(one_vip(4, nodes), nodes);
        world.hosts[0].kernel_refuses = true;
        world.set_health(0, false);
        let seen = watch(&mut world, 10 * SECOND);
        let seen = (seen.gap < 300, seen.two, seen.moves);
        assert_eq!(seen, (true, 0, 1), "{nodes} nodes: {}", world.log.join("\n"));

        world.log.clear();
        world.set_health(0, true);
        world.run_until(world.now + 10 * SECOND);
        let log = world.log.join("\n");
        assert!(!log.contains("handed over"), "the old address is still there: {log}");

        let command = NodeCommand::Move { vip: "vip1000".into(), to: Some("n0".into()), for_s: None };
        let refusal = world.engine(0).validate_command(&command, world.local(0)).unwrap_err();
        assert!(refusal.contains("does not remove the VIP's old address"), "{refusal}");

        world.hosts[0].kernel_refuses = false;
        let seen = watch(&mut world, 10 * SECOND);
        let log = world.log.join("\n");
        assert_eq!((seen.gap < 300, seen.two), (true, 0), "{nodes} nodes: {log}");
        assert_eq!(world.holders(world.vips()[0]), [0], "{nodes} nodes: {log}");
    }
}

/// Someone loads a large blocklist on the owner. Until that is done, the kernel cannot renew the fence.
#[test]
fn owner_with_a_locked_ruleset_hands_over_before_its_fence_closes() {
    for nodes in [2, 3] {
        let mut world = running(one_vip(4, nodes), nodes);
        world.lock_ruleset(0, 4 * SECOND);
        let seen = watch(&mut world, 3 * SECOND);
        assert!(seen.gap < 100 && seen.two == 0, "{nodes} nodes: {seen:?} {}", world.log.join("\n"));
    }
}

#[test]
fn owner_of_a_pair_keeps_the_vip_while_its_ruleset_is_locked_for_a_second() {
    let mut world = running(one_vip(4, 2), 2);
    world.lock_ruleset(0, SECOND);
    for _ in 0..40 {
        world.run_until(world.now + 50 * MS);
        assert_eq!(world.holders(world.vips()[0]), [0], "{}", world.log.join("\n"));
    }
}
