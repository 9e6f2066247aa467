//! What `status` says about the next failure, and its remedies.

use super::clusters::one_vip;
use super::*;
use haclusterd_engine::health::{Outcome, Subject};
use haclusterd_engine::{Config, Input};
use haclusterd_proto::control::{NodeCommand, Snapshot};
use haclusterd_proto::summary::State;

/// A virtual router with addresses of its own.
pub const ROUTER: VipId = VipId(7);

fn cluster(nodes: usize, adjust: fn(usize, &mut Config)) -> World {
    started(nodes, |world| world.adjust = adjust)
}

fn started(nodes: usize, prepare: impl FnOnce(&mut World)) -> World {
    let mut world = World::new(one_vip(1, nodes));
    prepare(&mut world);
    (0..nodes).for_each(|at| world.start(at));
    pass(&mut world, 12);
    world
}

pub fn pass(world: &mut World, seconds: u64) {
    world.run_until(world.now + seconds * SECOND);
}

pub fn running(world: &World) -> Vec<usize> {
    (0..world.hosts.len()).filter(|at| world.hosts[*at].runs()).collect()
}

/// The node's snapshot, with the problems that the nodes in contact with it would report.
pub fn status(world: &World, at: usize) -> Snapshot {
    let mut reported = Vec::new();
    for other in running(world).into_iter().filter(|other| *other == at || world.reaches(*other, at)) {
        let (snapshot, problems) = world.engine(other).snapshot_and_problems(world.local(other));
        reported.extend(snapshot.contact_problem().into_iter().chain(problems));
    }
    let snapshot = world.engine(at).snapshot(world.local(at));
    Snapshot { health: Some(snapshot.summary_with(reported)), ..snapshot }
}

pub fn command(world: &mut World, at: usize, command: NodeCommand) -> Result<(), String> {
    world.engine(at).validate_command(&command, world.local(at))?;
    world.note(&format!("an operator runs {command:?} on n{at}"));
    world.feed(at, Input::NodeCommand(command));
    Ok(())
}

fn standby(world: &mut World, at: usize) {
    command(world, at, NodeCommand::Standby { on: true, force: false }).unwrap();
    pass(world, 3);
}

/// Asserts that all running nodes show exactly the problems with these codes.
#[track_caller]
fn all_show(world: &World, codes: &[&str]) {
    for at in running(world) {
        let problems = status(world, at).summary().problems;
        assert_eq!(problems.iter().map(|it| &it.code).collect::<Vec<_>>(), codes, "n{at}: {problems:#?}");
    }
}

#[test]
fn redundancy_that_was_never_offered_is_no_problem() {
    let mut role = cluster(3, |_, config| config.vips[0].role = Some("nginx".into()));
    (1..3).for_each(|at| role.set_health(at, false));
    let mut only = cluster(3, |_, config| config.vips[0].only = vec!["n0".into()]);
    standby(&mut only, 1);
    let witnesses = started(3, |world| (1..3).for_each(|at| world.hosts[at].is_witness = true));
    let strict_pair = cluster(2, |_, config| config.strict_pair = true);
    let one_voter = cluster(2, |_, config| config.voters_max = 1);
    for mut world in [role, only, witnesses, strict_pair, one_voter, cluster(1, |_, _| ())] {
        pass(&mut world, 3);
        all_show(&world, &[]);
        let vip = status(&world, 0).vips.remove(0);
        assert_eq!((vip.next_owner, &*vip.needs.unwrap()[0].node), (None, "n0"));
    }
}

#[test]
fn virtual_router_may_have_a_backup_outside_the_cluster() {
    let mut world = started(3, |world| {
        world.routers.push(ROUTER);
        world.adjust = |at, config| config.routers.retain(|_| at == 0);
    });
    standby(&mut world, 2);
    all_show(&world, &[]);
    assert_eq!(status(&world, 0).vips[1].needs, None);
    assert!(world.engine(0).forecast(&["n0".into()], world.local(0)).unwrap().safe_to_stop);
}

#[test]
fn virtual_router_needs_one_backup_that_is_not_in_standby() {
    let mut world = started(3, |world| world.routers.push(ROUTER));
    world.adjust = |_, config| config.vips.clear();
    (0..3).for_each(|at| world.reload(at));
    standby(&mut world, 1);
    all_show(&world, &[]);
    assert_eq!(status(&world, 1).vips[0].next_owner.as_deref(), Some("n2"));
    standby(&mut world, 2);
    all_show(&world, &["backup_in_standby"]);
    let refusal = command(&mut world, 0, NodeCommand::Standby { on: true, force: false }).unwrap_err();
    assert!(refusal.starts_with("no other node can own router1"), "{refusal}");
}

#[test]
fn no_next_owner_is_promised_without_a_majority_for_it() {
    let faults: [fn(&mut World); 2] =
        [|world| world.power_off(2), |world| world.cut.extend([(1, 2), (2, 1)])];
    for fault in faults {
        let mut world = cluster(3, |_, _| ());
        fault(&mut world);
        pass(&mut world, 4);
        for at in running(&world) {
            assert_eq!(status(&world, at).vips[0].next_owner, None, "n{at}");
        }
    }
}

#[test]
fn single_voter_of_several_members_is_a_problem() {
    let mut world = cluster(2, |_, _| ());
    world.ask_voters(VoterRequest::Remove { name: "n1".into() });
    pass(&mut world, 5);
    all_show(&world, &["too_few_voters"]);
    world.ask_voters(VoterRequest::Automatic);
    pass(&mut world, 5);
    all_show(&world, &[]);
}

#[test]
fn full_log_disks_are_no_outage_while_nginx_answers() {
    let mut world = cluster(3, |_, config| {
        config.checks[0].parts.push("logs".into());
        config.checks[0].subjects = vec![Subject::Nginx, Subject::Other];
    });
    for at in 0..3 {
        world.feed(
            at,
            Input::Check {
                name: "nginx".into(),
                part: "logs".into(),
                outcome: Outcome::Certain("full".into()),
            },
        );
    }
    for (is_up, state) in [(true, State::Degraded), (false, State::Down)] {
        (0..3).for_each(|at| world.set_health(at, is_up));
        pass(&mut world, 3);
        for snapshot in (0..3).map(|at| status(&world, at)) {
            assert_eq!((snapshot.summary().state, snapshot.vips[0].next_owner.is_some()), (state, is_up));
        }
    }
}

#[test]
fn full_log_disks_alone_release_no_vip() {
    for nodes in [1, 2, 3] {
        let mut world = cluster(nodes, |at, config| {
            config.record.base_priority = [150, 100, 50][at];
            config.release_if_all_failed = true;
            config.checks[0].parts.push("logs".into());
            config.checks[0].subjects = vec![Subject::Nginx, Subject::Other];
        });
        let report_logs = |world: &mut World, at: usize, outcome: Outcome| {
            world.feed(at, Input::Check { name: "nginx".into(), part: "logs".into(), outcome });
        };
        let holders_after = |world: &mut World, seconds: u64| {
            pass(world, seconds);
            world.holders(world.vips()[0])
        };
        (0..nodes).for_each(|at| report_logs(&mut world, at, Outcome::Pass));
        assert_eq!(holders_after(&mut world, 10), [0]);

        world.log.clear();
        for at in (0..nodes).rev() {
            report_logs(&mut world, at, Outcome::Certain("full".into()));
            assert_eq!(holders_after(&mut world, 3), [0], "{nodes} nodes");
        }
        assert!(!world.log.iter().any(|line| line.contains("taken over")), "{}", world.log.join("\n"));
        assert_eq!(status(&world, 0).summary().state, State::Degraded);

        // Any other failure still counts.
        for at in 0..nodes {
            world.set_health(at, false);
            assert_eq!(
                holders_after(&mut world, 3),
                Vec::from_iter((at + 1..nodes).take(1)),
                "{nodes} nodes"
            );
        }
        world.set_health(nodes - 1, true);
        assert_eq!(holders_after(&mut world, 5), [nodes - 1], "{nodes} nodes");
        assert_eq!(world.violations, [""; 0]);
    }
}

#[test]
fn stopped_node_has_not_failed() {
    for (nodes, at) in [(2, 0), (3, 0), (3, 1), (5, 4)] {
        let mut world = cluster(nodes, |_, _| ());
        world.stop(at, false);
        pass(&mut world, 20);
        all_show(&world, &["node_stopped"]);
        world.start(at);
        pass(&mut world, 10);
        world.power_off(at);
        pass(&mut world, 20);
        all_show(&world, &["node_failed"]);
    }
}

#[test]
fn move_without_a_majority_is_refused_with_the_way_out() {
    let mut world = cluster(3, |_, _| ());
    (1..3).for_each(|at| world.power_off(at));
    pass(&mut world, 3);
    let order = NodeCommand::ForcedMove { vip: "vip1000".into(), to: "n0".into(), for_s: None };
    assert!(!world.engine(0).is_premature(&order, world.local(0)));
    let refusal = command(&mut world, 0, order).unwrap_err();
    assert!(refusal.contains("voter recover --keep n0 --others-powered-off"), "{refusal}");
}

#[test]
fn reason_for_the_owner_follows_new_members() {
    let mut world = World::new(one_vip(1, 3));
    for at in 0..3 {
        world.start(at);
        pass(&mut world, 5);
    }
    assert_eq!(status(&world, 0).vips[0].reason, "priority 150 > 100");
}

#[test]
fn node_that_could_not_serve_is_not_its_own_next_owner() {
    let mut world = started(3, |world| world.hosts[0].kernel_refuses = true);
    world.hosts[0].kernel_refuses = false;
    pass(&mut world, 8);
    let next: Vec<_> = (0..3).map(|at| status(&world, at).vips.remove(0).next_owner.unwrap()).collect();
    assert!(next.iter().all(|name| *name == next[0] && name != "n0"), "{next:?}");
}

#[test]
fn recovery_is_accepted_from_the_moment_at_which_it_is_offered() {
    let timers =
        Timers { advert: std::time::Duration::from_millis(500), lease: std::time::Duration::from_secs(4) };
    let mut world = World::new(Plan { timers, ..one_vip(1, 3) });
    (0..3).for_each(|at| world.start(at));
    pass(&mut world, 60);
    (1..3).for_each(|at| world.power_off(at));
    let is_offered = (0..1000).any(|_| {
        world.run_until(world.now + 10 * MS);
        status(&world, 0)
            .summary()
            .problems
            .into_iter()
            .filter_map(|it| it.fix)
            .any(|fix| fix.contains("voter recover"))
    });
    assert!(is_offered);
    world.ask_voters_on(0, VoterRequest::Recover { keep: vec!["n0".into()] });
    pass(&mut world, 15);
    assert_eq!(world.holders(world.vips()[0]), [0]);
}

#[test]
fn member_beside_two_chosen_voters_is_no_backup() {
    let mut world = cluster(3, |_, _| ());
    world.ask_voters(VoterRequest::Remove { name: "n2".into() });
    pass(&mut world, 5);
    standby(&mut world, 1);
    all_show(&world, &["backup_in_standby"]);
}

#[test]
fn witness_alone_offers_no_recovery() {
    let mut world = started(3, |world| world.hosts[2].is_witness = true);
    (0..2).for_each(|at| world.power_off(at));
    pass(&mut world, 3);
    let advice = format!("{:?}", status(&world, 2).summary());
    assert!(advice.contains("start all hosts") && !advice.contains("recover"), "{advice}");
}

#[test]
fn virtual_router_with_a_small_weight_is_not_served_by_a_dead_service() {
    let mut world = started(2, |world| {
        world.routers.push(ROUTER);
        world.plan.weight = -1;
        world.adjust = |_, config| {
            config.vips.clear();
            config.checks[0].subjects = vec![haclusterd_engine::health::Subject::Nginx];
        };
    });

    world.set_health(1, false);
    pass(&mut world, 3);
    assert_eq!(status(&world, 0).vips[0].next_owner, None);

    world.set_health(0, false);
    pass(&mut world, 3);
    for at in 0..2 {
        assert_eq!(status(&world, at).summary().problems[0].code, "vip_owner_fails", "n{at}");
    }
}
