//! The VIP goes where clients get the most, and the verdict and the ranking say what will happen.

use super::clusters::{one_vip, running};
use super::number;
use super::sites::{NEXT_CONNECTION, PRIVATE, Site};
use super::verdicts::{command, status};
use crate::split::part_of;
use fastrand::Rng;
use haclusterd_engine::health::{CheckConfig, Initial, Outcome, Subject};
use haclusterd_engine::{Config, Input};
use haclusterd_proto::control::NodeCommand;
use haclusterd_proto::summary::State;
use haclusterd_sim::connections::Firewall;
use haclusterd_sim::world::{MS, Plan, SECOND, World};

/// Checks that can fail while nginx answers, with their weights.
const FLAWS: [(&str, Subject, i16); 5] = [
    ("disk", Subject::Other, 0),
    ("script", Subject::Other, -15),
    ("backend", Subject::Port, 0),
    ("cache", Subject::Port, -5),
    ("uplink", Subject::Network, -15),
];

fn configure(at: usize, config: &mut Config) {
    config.record.base_priority = 150 - 10 * at as u8;
    config.checks[0].subjects = vec![Subject::Nginx];
    for (name, subject, weight) in FLAWS {
        let check = CheckConfig::new(name, 1, 1, weight);
        config.checks.push(CheckConfig { subjects: vec![subject], initial: Initial::Up, ..check });
    }
}

fn report(site: &mut Site, at: usize, check: &str, outcome: Outcome) {
    site.world.feed(at, Input::Check { name: check.into(), part: String::new(), outcome });
}

fn site(plan: Plan) -> Site {
    let mut site = Site::new(plan, None, PRIVATE);
    site.world.adjust = configure;

    for at in 0..site.world.hosts.len() {
        site.world.reload(at);
        for (name, ..) in FLAWS {
            report(&mut site, at, name, Outcome::Pass);
        }
    }
    site.run(2 * SECOND);
    site
}

/// With them, a dead nginx ranks last, whatever the weights say.
fn without_binding_ports(plan: Plan) -> Site {
    let mut site = site(plan);
    site.world.adjust = |at, config| {
        configure(at, config);
        config.vips[0].ports.are_binding = false;
    };
    (0..site.world.hosts.len()).for_each(|at| site.world.reload(at));
    site
}

/// A dead nginx lists no ports, so no port test shows its failure.
fn kill_nginx(site: &mut Site, at: usize) {
    site.world.listen(at, &[]);
    site.world.set_health(at, false);
}

fn hold_down(site: &mut Site, at: usize) {
    for up in [false, true].repeat(8) {
        site.world.set_link(at, up);
        site.run(100 * MS);
    }
    site.run(3 * SECOND);
    assert!(site.world.is_held_down(at));
}

/// A site with random settings and faults, after it has come to rest.
fn random_site(seed: u64) -> Site {
    let mut rng = Rng::with_seed(seed);
    let nodes = rng.usize(2..=4);
    let weight = rng.choice([0, -5, -25, -60, 25]).unwrap();
    let plan = Plan { weight, strict_health: rng.bool(), preempt: rng.u8(..4) > 0, ..one_vip(seed, nodes) };
    let mut site = site(plan);

    for at in (0..nodes).rev() {
        if at > 0 && rng.u8(..3) == 0 {
            hold_down(&mut site, at);
        }
        if rng.bool() {
            report(&mut site, at, rng.choice(FLAWS).unwrap().0, Outcome::Certain("broken".into()));
        }
    }
    if rng.u8(..4) == 0 {
        site.set_firewall([rng.usize(1..nodes)], Firewall::Closed);
        site.run(15 * SECOND);
    }
    for at in (0..nodes).rev() {
        if rng.usize(..at + 2) == 0 {
            kill_nginx(&mut site, at);
        }
    }

    site.run(20 * SECOND);
    let moves = site.owners().len();
    site.stays(8 * SECOND, |site| site.owners().len() == moves);
    site
}

fn seeds() -> std::ops::Range<u64> {
    match number("SIM_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("SIM_SEEDS").unwrap_or(40),
    }
}

fn owner(site: &Site) -> usize {
    *site.owners().last().unwrap()
}

#[test]
fn all_nodes_show_one_order_and_clients_are_served_unless_the_weights_say_otherwise() {
    for seed in part_of(seeds()) {
        let site = random_site(seed);
        let order = |at| site.status(at).ranking.iter().map(|rank| rank.node.clone()).collect::<Vec<_>>();
        let (plan, hosts) = (&site.world.plan, &site.world.hosts);
        let members = status(&site.world, 0).members;
        let is_served = site.answered_by().is_some();

        for (at, host) in hosts.iter().enumerate() {
            assert_eq!(order(at), order(0), "seed {seed}");

            let own = members[at].priority.unwrap_or(members[at].base_priority);
            let is_outranked =
                members[owner(&site)].priority.is_some_and(|priority| priority >= own || !plan.preempt);
            let is_wanted = !plan.strict_health && is_outranked;
            let could_serve = host.healthy && host.firewall == Firewall::Open;
            assert!(is_served || !could_serve || is_wanted, "seed {seed}: n{at} could serve");

            // Without a better node, a closed port is only a doubt.
            if hosts[owner(&site)].firewall == Firewall::Open {
                assert_eq!(
                    status(&site.world, at).summary().state != State::Down,
                    is_served,
                    "seed {seed}: n{at}"
                );
            }
        }
    }
}

#[test]
fn peers_build_the_fit_that_a_node_at_rest_builds_for_itself() {
    for seed in seeds() {
        let site = random_site(seed);
        let fits = |at| site.world.engine(at).fits(&site.status(at).name, site.world.local(at));

        assert_eq!(fits(0).len(), site.world.hosts.len(), "seed {seed}");
        for at in 1..site.world.hosts.len() {
            assert_eq!(fits(at), fits(0), "seed {seed}: n{at}");
        }
    }
}

#[test]
fn all_that_explain_predicts_moves_the_vip_to_the_next_owner() {
    let mut tried = [0; 3];

    for seed in seeds() {
        let mut site = random_site(seed);
        let owner = owner(&site);
        let vip = site.status(0);
        let Some(next) = vip.next_owner.as_deref().and_then(|node| vip.rank_of(node)) else { continue };

        if next.preemption.is_some() && seed % 3 > 0 {
            site.world.adjust = |at, config| {
                configure(at, config);
                config.record.base_priority = 1;
            };
            site.world.reload(owner);
            tried[0] += 1;
        } else if next.is_as_healthy_as_owner {
            command(&mut site.world, owner, NodeCommand::Standby { on: true, force: false }).unwrap();
            tried[1] += 1;
        } else {
            site.world.power_off(owner);
            tried[2] += 1;
        }

        let next: usize = next.node[1..].parse().unwrap();
        site.until(8 * SECOND, |site| site.owners().last() == Some(&next));
        assert!(site.world.hosts[next].healthy, "seed {seed}");
    }
    assert!(seeds().count() < 40 || !tried.contains(&0), "{tried:?}");
}

#[test]
fn flaw_and_hold_down_keep_no_vip_on_a_dead_service() {
    for (weight, strict_health) in [(0, true), (-20, true), (0, false), (-20, false)] {
        for has_flaw in [true, false] {
            let mut site = site(Plan { weight, strict_health, ..one_vip(1, 2) });
            if has_flaw {
                report(&mut site, 1, "disk", Outcome::Certain("full".into()));
            } else {
                hold_down(&mut site, 1);
            }
            site.stays_served_by(0, 3 * SECOND);

            kill_nginx(&mut site, 0);
            site.until_served_by(1, SECOND);
            site.stays_served_by(1, 10 * SECOND);
        }
    }
}

#[test]
fn script_with_a_weight_alone_shows_no_outage() {
    for strict_health in [true, false] {
        let mut site = Site::new(Plan { weight: -5, strict_health, ..one_vip(1, 2) }, None, PRIVATE);
        for at in [1, 0] {
            report(&mut site, at, "nginx", Outcome::Certain("exit code 1".into()));
            site.stays_served_by(0, 3 * SECOND);
        }

        for at in 0..2 {
            assert_eq!(status(&site.world, at).summary().state, State::Degraded, "n{at}");
        }
        command(&mut site.world, 0, NodeCommand::Standby { on: true, force: false }).unwrap();
        site.until_served_by(1, SECOND);
    }
}

#[test]
fn dead_node_that_the_weights_put_next_is_no_promise() {
    let mut site = without_binding_ports(Plan { weight: -5, strict_health: false, ..one_vip(1, 3) });
    kill_nginx(&mut site, 1);
    site.run(5 * SECOND);

    assert_eq!(site.status(2).next_owner, None);
    assert!(command(&mut site.world, 0, NodeCommand::Standby { on: true, force: false }).is_err());
}

/// G5: only the owner, which is in hold-down, keeps the dead node behind the third one.
#[test]
fn dead_node_that_would_be_first_without_the_owner_is_no_promise() {
    let mut site = without_binding_ports(Plan { weight: -25, strict_health: false, ..one_vip(1, 3) });
    report(&mut site, 2, "uplink", Outcome::Certain("broken".into()));
    hold_down(&mut site, 1);
    kill_nginx(&mut site, 0);
    site.run(5 * SECOND);
    assert_eq!(site.answered_by(), Some(1));

    assert_eq!(site.status(2).next_owner, None);
    assert!(command(&mut site.world, 1, NodeCommand::Standby { on: true, force: false }).is_err());

    site.world.power_off(1);
    site.until(2 * SECOND, |site| owner(site) == 0);
}

#[test]
fn no_preemption_is_promised_over_a_broken_path() {
    let mut world = running(one_vip(1, 3), 3);
    world.compare_every = Some(1);
    let next: usize = status(&world, 0).vips[0].ranking[1].node[1..].parse().unwrap();
    let is_promised = |world: &World, at| status(world, at).vips[0].ranking[1].preemption.is_some();
    assert!((0..3).all(|at| is_promised(&world, at)));

    world.cut.extend([(0, next), (next, 0)]);
    world.run_until(world.now + 2 * SECOND);
    assert!(!(0..3).any(|at| is_promised(&world, at)));

    world.cut.clear();
    world.run_until(world.now + 4 * SECOND);
    assert!((0..3).all(|at| is_promised(&world, at)));
    assert!(world.violations.is_empty(), "{:?}", world.violations);
}

#[test]
fn owner_behind_a_broken_path_is_only_called_silent_if_it_has_failed() {
    for (seed, has_failed) in part_of((0..8).flat_map(|seed| [(seed, false), (seed, true)])) {
        let mut world = running(one_vip(seed, 3), 3);
        command(&mut world, 2, NodeCommand::Standby { on: true, force: false }).unwrap();
        world.cut.extend([(0, 1), (1, 0)]);
        world.run_until(world.now + 3 * SECOND);

        if has_failed {
            world.power_off(0);
        } else {
            command(&mut world, 0, NodeCommand::Standby { on: true, force: false }).unwrap();
        }
        world.run_until(world.now + 2 * SECOND);

        let vip = &status(&world, 1).vips[0];
        assert!(vip.owned_here, "seed {seed}: {}", world.log.join("\n"));
        assert_eq!(vip.reason.contains("n0 stopped answering"), has_failed, "seed {seed}: {}", vip.reason);
    }
}

#[test]
fn priorities_and_reasons_are_the_present_ones() {
    let mut site = site(Plan { preempt: false, ..one_vip(1, 3) });
    site.set_firewall([2], Firewall::Closed);
    site.world.adjust = |at, config| {
        configure(at, config);
        config.record.base_priority = 50;
    };
    assert_eq!(site.status(1).ranking[1].preemption, None);

    site.world.reload(0);
    site.stays_served_by(0, NEXT_CONNECTION + 6 * SECOND);
    for at in 0..3 {
        let vip = site.status(at);
        assert_eq!(vip.reason, "priority 50 < 140, but not preempted");
        assert_eq!(vip.priorities, []);
        assert!(vip.ranking[2].behind_because.as_ref().unwrap().contains("open that port"));
    }
}
