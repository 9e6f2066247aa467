//! G11: an outage of the router moves no VIP, but an owner that alone has lost it hands over.

use super::clusters::{isolate, one_vip};
use super::sites::{PRIVATE, Site};
use super::verdicts::command;
use haclusterd_engine::health::{CheckConfig, Outcome, Subject};
use haclusterd_engine::{Config, Input};
use haclusterd_proto::cluster::{GatewayAnswer, Message};
use haclusterd_proto::control::NodeCommand;
use haclusterd_proto::summary::State;
use haclusterd_sim::connections::Firewall;
use haclusterd_sim::world::{Plan, SECOND, vip};
use std::time::Duration;

type Adjust = fn(usize, &mut Config);

/// The default check, one with a weight, and one that recovers slowly.
const CHECKS: [Adjust; 3] = [add_check::<1, 0>, add_check::<1, -60>, add_check::<3, 0>];

fn add_check<const RISE: u32, const WEIGHT: i16>(at: usize, config: &mut Config) {
    config.record.base_priority = 150 - 10 * at as u8;
    config.checks[0].subjects = vec![Subject::Nginx];

    let check = CheckConfig::new("gateway", RISE, 2, WEIGHT);
    config.checks.push(CheckConfig { subjects: vec![Subject::Network], ..check });
}

fn site(nodes: usize, check: Adjust) -> Site {
    site_of(one_vip(1, nodes), check)
}

fn site_of(plan: Plan, check: Adjust) -> Site {
    let nodes = plan.nodes;
    let mut site = Site::new(plan, None, PRIVATE);
    site.world.adjust = check;
    (0..nodes).for_each(|at| site.world.reload(at));

    let all = Vec::from_iter(0..nodes);
    rounds(&mut site, 5, &all, &[]);
    site
}

/// Each second, the nodes ask in this order. The gateway does not answer those in `silent`.
fn rounds(site: &mut Site, count: usize, order: &[usize], silent: &[usize]) {
    for at in order.repeat(count) {
        end_round(site, at, !silent.contains(&at), 0);
        site.run(SECOND / order.len() as u64);
    }
}

/// `waited`: microseconds since the question.
fn end_round(site: &mut Site, at: usize, is_answered: bool, waited: u64) {
    let waited = Duration::from_micros(waited);
    let outcome =
        if is_answered { Outcome::Answered(waited) } else { Outcome::Unanswered("no answer".into(), waited) };
    site.world.feed(at, Input::Check { name: "gateway".into(), part: String::new(), outcome });
}

fn standby(site: &mut Site, at: usize, on: bool) {
    command(&mut site.world, at, NodeCommand::Standby { on, force: false }).unwrap();
}

#[test]
fn outage_of_the_router_moves_nothing_whichever_node_notices_first() {
    for check in CHECKS {
        for order in [&[0, 1][..], &[1, 0], &[0, 1, 2], &[2, 0, 1]] {
            for (seconds, too_early) in [(1, 1), (2, 0), (2, 1), (12, 0), (12, 1)] {
                let mut site = site(order.len(), check);
                rounds(&mut site, seconds, order, order);

                // The router may return in the middle of a round.
                rounds(&mut site, 1, order, &order[..too_early]);
                rounds(&mut site, 10, order, &[]);
                assert_eq!(site.owners(), [0], "{order:?} for {seconds} s");
            }
        }
    }
}

/// Each node has its own interval, and the router is slow. It answers the questions that it gets before and after its outage.
#[test]
fn outage_of_the_router_moves_nothing_whatever_the_intervals_are() {
    for seed in 0..40 {
        let mut random = fastrand::Rng::with_seed(seed);
        let begin = random.u64(3 * SECOND..5 * SECOND);
        let outage = begin..begin + random.u64(SECOND..8 * SECOND);

        let mut results = Vec::new();
        for at in 0..3 {
            let interval = random.u64(SECOND / 2..2 * SECOND);
            for asked in (random.u64(..interval)..20 * SECOND).step_by(interval as usize) {
                let is_answered = !outage.contains(&asked);
                let waited = if is_answered { random.u64(..interval * 9 / 10) } else { interval * 9 / 10 };
                results.push((asked + waited, at, is_answered, waited));
            }
        }
        results.sort_unstable();

        let mut site = site(3, CHECKS[seed as usize % 3]);
        let mut now = 0;
        for (end, at, is_answered, waited) in results {
            site.run(end - now);
            now = end;
            end_round(&mut site, at, is_answered, waited);
        }
        assert_eq!(site.owners(), [0], "seed {seed}");
    }
}

#[test]
fn late_answer_of_a_router_that_has_died_moves_nothing() {
    let mut site = site(2, CHECKS[0]);

    // The backup has asked just before the owner.
    site.run(SECOND);
    end_round(&mut site, 1, true, SECOND * 7 / 10);
    site.run(SECOND / 10);
    end_round(&mut site, 0, false, SECOND * 7 / 10);
    site.run(SECOND / 10);

    rounds(&mut site, 5, &[0, 1], &[0, 1]);
    assert_eq!(site.owners(), [0]);
}

#[test]
fn delayed_report_of_an_answer_before_the_outage_moves_nothing() {
    let mut site = site(2, CHECKS[0]);
    site.run(SECOND);
    end_round(&mut site, 0, false, 0);

    // The backup had asked 50 ms before the owner, but its reply takes 100 ms.
    site.run(SECOND / 10);
    let answer = GatewayAnswer { check: "gateway".into(), asked_ms: 50, answered_ms: 49 };
    site.world.feed(0, Input::Message { from: site.world.id(1), message: Message::GatewayAnswered(answer) });

    rounds(&mut site, 5, &[0, 1], &[0, 1]);
    assert_eq!(site.owners(), [0]);
}

#[test]
fn answer_of_a_router_that_has_returned_during_a_round_moves_nothing() {
    let mut site = site(2, CHECKS[0]);
    rounds(&mut site, 5, &[0, 1], &[0, 1]);

    end_round(&mut site, 1, true, 0);
    site.run(SECOND / 10);
    end_round(&mut site, 0, false, SECOND / 2);
    site.run(SECOND / 2);

    rounds(&mut site, 3, &[0, 1], &[]);
    assert_eq!(site.owners(), [0]);
}

#[test]
fn check_that_has_lost_the_router_needs_all_its_answers_to_recover() {
    let mut site = site(2, CHECKS[2]);
    rounds(&mut site, 10, &[0, 1], &[0]);

    rounds(&mut site, 2, &[0, 1], &[]);
    assert_eq!(site.owners(), [0, 1]);

    rounds(&mut site, 5, &[0, 1], &[]);
    assert_eq!(site.owners(), [0, 1, 0]);
}

/// That node would never report an answer.
#[test]
fn check_is_a_plain_one_beside_a_node_without_it() {
    let mut site = site(2, CHECKS[0]);
    site.world.adjust = |at, config| {
        CHECKS[0](at, config);
        config.checks.pop();
    };
    site.world.reload(1);
    rounds(&mut site, 5, &[0], &[]);

    rounds(&mut site, 2, &[0], &[0]);
    assert_eq!(site.owners(), [0, 1]);
}

#[test]
fn owner_that_alone_loses_the_router_hands_over_without_a_further_round() {
    for check in CHECKS {
        let mut site = site(2, check);
        rounds(&mut site, 1, &[1, 0], &[1]);
        rounds(&mut site, 2, &[1, 0], &[0]);
        assert_eq!(site.owners(), [0, 1]);
    }
}

#[test]
fn owner_hands_over_if_the_router_only_returns_for_the_backup() {
    let mut site = site(2, CHECKS[0]);
    rounds(&mut site, 5, &[0, 1], &[0, 1]);

    rounds(&mut site, 1, &[0, 1], &[0]);
    assert_eq!(site.owners(), [0]);

    rounds(&mut site, 1, &[0, 1], &[0]);
    assert_eq!(site.owners(), [0, 1]);
}

#[test]
fn outage_of_the_router_does_not_excuse_a_dead_service() {
    let mut site = site(2, CHECKS[0]);
    rounds(&mut site, 5, &[0, 1], &[0, 1]);
    rounds(&mut site, 1, &[1], &[]);
    assert_eq!(site.owners(), [0]);

    site.world.set_health(0, false);
    site.until_served_by(1, SECOND);
}

/// Clients in the subnet need no router.
#[test]
fn dead_service_moves_the_vip_until_it_recovers_while_the_router_is_away() {
    for order in [&[0, 1][..], &[2, 1, 0]] {
        let mut site = site(order.len(), CHECKS[0]);
        rounds(&mut site, 5, order, order);

        site.world.set_health(0, false);
        site.until_served_by(1, SECOND / 10);

        rounds(&mut site, 10, order, order);
        assert_eq!(site.owners(), [0, 1]);

        site.world.set_health(0, true);
        rounds(&mut site, 10, order, order);
        assert_eq!(site.owners(), [0, 1, 0]);
    }
}

#[test]
fn failed_page_only_moves_the_vip_without_the_router_if_it_passes_elsewhere() {
    for (failing, owners) in [(&[0][..], &[0, 1][..]), (&[0, 1], &[0])] {
        let mut site = site(2, CHECKS[0]);
        rounds(&mut site, 5, &[0, 1], &[0, 1]);

        for &at in failing {
            site.world.hosts[at].has_bad_page = true;
        }
        site.world.check_pages();
        rounds(&mut site, 10, &[0, 1], &[0, 1]);
        assert_eq!(site.owners(), owners);
    }
}

/// G3 decides, as it does with a router.
#[test]
fn page_that_only_recovers_on_the_backup_moves_the_vip_without_the_router() {
    let mut site = site(2, CHECKS[0]);
    rounds(&mut site, 5, &[0, 1], &[0, 1]);

    site.world.hosts[0].has_bad_page = true;
    site.world.hosts[1].has_bad_page = true;
    site.world.check_pages();
    rounds(&mut site, 5, &[0, 1], &[0, 1]);

    site.world.hosts[1].has_bad_page = false;
    rounds(&mut site, 4, &[0, 1], &[0, 1]);
    assert_eq!(site.owners(), [0]);

    rounds(&mut site, 5, &[0, 1], &[0, 1]);
    assert_eq!(site.owners(), [0, 1]);
}

#[test]
fn unreliable_application_moves_nothing_without_the_router() {
    let mut site = site(2, CHECKS[0]);
    rounds(&mut site, 5, &[0, 1], &[0, 1]);

    site.world.application_failures = 50;
    site.world.check_pages();
    rounds(&mut site, 120, &[0, 1], &[0, 1]);
    assert_eq!(site.owners(), [0]);
}

#[test]
fn dead_service_moves_nothing_to_a_node_that_alone_has_lost_the_router() {
    let mut site = site(2, CHECKS[0]);
    rounds(&mut site, 5, &[0, 1], &[1]);

    site.world.set_health(0, false);
    rounds(&mut site, 10, &[0, 1], &[1]);
    assert_eq!(site.owners(), [0]);
}

#[test]
fn outage_of_the_router_moves_nothing_beside_a_dead_third_node() {
    for order in [[0, 1, 2], [2, 1, 0]] {
        let mut site = site(3, CHECKS[0]);
        site.world.set_health(2, false);

        rounds(&mut site, 12, &order, &order);
        rounds(&mut site, 10, &order, &[]);
        assert_eq!(site.owners(), [0]);
    }
}

/// The application is behind the router.
#[test]
fn outage_of_the_router_and_of_all_pages_moves_nothing() {
    for order in [&[0, 1][..], &[1, 0], &[0, 1, 2]] {
        for (before, after) in [(0, 0), (0, 5), (5, 0)] {
            let mut site = site(order.len(), CHECKS[0]);
            site.world.check_pages();

            site.world.application_failures = 100;
            rounds(&mut site, before, order, &[]);
            rounds(&mut site, 12, order, order);
            rounds(&mut site, after, order, &[]);

            site.world.application_failures = 0;
            rounds(&mut site, 10, order, &[]);
            assert_eq!(site.owners(), [0], "{order:?}, pages fail {before} s before and {after} s after");
        }
    }
}

#[test]
fn dead_service_moves_the_vip_without_the_router_to_the_node_that_fails_least() {
    for (order, failing, next) in [(&[0, 1][..], &[1][..], 1), (&[0, 1], &[0, 1], 1), (&[0, 1, 2], &[1], 2)] {
        let mut site = site(order.len(), CHECKS[0]);
        rounds(&mut site, 5, order, order);

        for &at in failing {
            site.world.hosts[at].has_bad_page = true;
        }
        site.world.check_pages();
        rounds(&mut site, 5, order, order);

        site.world.set_health(0, false);
        rounds(&mut site, 1, order, order);
        assert_eq!(site.owners(), [0, next], "pages fail on {failing:?}");
    }
}

/// A check of the backend, with a weight, fails on all nodes.
fn site_without_backend() -> Site {
    let mut site = site(2, |at, config| {
        CHECKS[0](at, config);
        config
            .checks
            .push(CheckConfig { subjects: vec![Subject::Port], ..CheckConfig::new("backend", 1, 1, -5) });
    });

    for at in [1, 0] {
        let outcome = Outcome::Fail("no answer".into());
        site.world.feed(at, Input::Check { name: "backend".into(), part: String::new(), outcome });
        rounds(&mut site, 2, &[0, 1], &[]);
    }
    site
}

#[test]
fn outage_of_the_router_moves_nothing_beside_a_flaw_of_all_nodes() {
    for order in [[0, 1], [1, 0]] {
        let mut site = site_without_backend();
        rounds(&mut site, 12, &order, &order);
        rounds(&mut site, 10, &order, &[]);
        assert_eq!(site.owners(), [0], "{order:?}");
    }
}

#[test]
fn outage_of_the_router_and_of_all_pages_moves_nothing_beside_a_flaw_of_all_nodes() {
    for order in [[0, 1], [1, 0]] {
        let mut site = site_without_backend();
        site.world.check_pages();
        rounds(&mut site, 3, &order, &order);

        site.world.application_failures = 100;
        rounds(&mut site, 6, &order, &order);

        site.world.application_failures = 0;
        rounds(&mut site, 5, &order, &order);
        rounds(&mut site, 10, &order, &[]);
        assert_eq!(site.owners(), [0], "{order:?}");
    }
}

#[test]
fn dead_service_moves_the_vip_without_the_router_to_a_node_with_a_flaw() {
    let mut site = site_without_backend();
    rounds(&mut site, 5, &[1, 0], &[0, 1]);
    assert_eq!(site.owners(), [0]);

    site.world.set_health(0, false);
    site.until_served_by(1, SECOND / 10);
}

#[test]
fn dead_service_moves_nothing_without_the_router_to_another_dead_one() {
    let mut site = site_without_backend();
    site.world.set_health(1, false);
    site.world.feed(1, Input::Check { name: "backend".into(), part: String::new(), outcome: Outcome::Pass });
    rounds(&mut site, 5, &[1, 0], &[0, 1]);

    site.world.set_health(0, false);
    rounds(&mut site, 10, &[0, 1], &[0, 1]);
    assert_eq!(site.owners(), [0]);
}

/// The same check is down on both nodes, but the backup serves.
#[test]
fn outage_of_the_router_does_not_excuse_a_dead_service_beside_a_full_disk() {
    fn add_disk<const CHECK: usize>(at: usize, config: &mut Config) {
        CHECKS[CHECK](at, config);
        config.checks[0].parts.push("disk".into());
        config.checks[0].subjects.push(Subject::Other);
    }

    for checks in [add_disk::<0>, add_disk::<1>] {
        let mut site = site(2, checks);
        for (at, outcome) in [(0, Outcome::Pass), (1, Outcome::Certain("full".into()))] {
            site.world.feed(at, Input::Check { name: "nginx".into(), part: "disk".into(), outcome });
        }
        rounds(&mut site, 5, &[0, 1], &[0, 1]);
        assert_eq!(site.owners(), [0]);

        site.world.set_health(0, false);
        site.until_served_by(1, SECOND / 10);
    }
}

#[test]
fn witness_that_has_the_router_does_not_keep_the_vip_on_a_dead_service() {
    let mut site = site_of(Plan { witness: true, ..one_vip(1, 3) }, CHECKS[0]);
    site.world.hosts[1].has_bad_page = true;
    site.world.check_pages();
    rounds(&mut site, 5, &[0, 1, 2], &[0, 1]);
    assert_eq!(site.owners(), [0]);

    site.world.set_health(0, false);
    rounds(&mut site, 1, &[0, 1, 2], &[0, 1]);
    assert_eq!(site.owners(), [0, 1]);
}

#[test]
fn flaw_of_the_owner_alone_moves_the_vip_despite_a_shared_silence() {
    let mut site = site_without_backend();
    rounds(&mut site, 5, &[1, 0], &[0, 1]);

    site.world.feed(1, Input::Check { name: "backend".into(), part: String::new(), outcome: Outcome::Pass });
    rounds(&mut site, 5, &[1, 0], &[0, 1]);
    assert_eq!(site.owners(), [0, 1]);
}

/// n2 may not own the VIP.
fn only_two(at: usize, config: &mut Config) {
    CHECKS[0](at, config);
    config.vips[0].only = vec!["n0".into(), "n1".into()];
}

#[test]
fn node_that_may_not_own_the_vip_does_not_keep_it_on_a_dead_service() {
    let mut site = site(3, only_two);
    site.world.hosts[1].has_bad_page = true;
    site.world.check_pages();
    rounds(&mut site, 5, &[0, 1, 2], &[0, 1, 2]);
    assert_eq!(site.owners(), [0]);

    site.world.set_health(0, false);
    rounds(&mut site, 1, &[0, 1, 2], &[0, 1, 2]);
    assert_eq!(site.owners(), [0, 1]);
}

#[test]
fn two_nodes_without_the_router_leave_the_vip_to_the_third() {
    for order in [[0, 1, 2], [2, 1, 0]] {
        let mut site = site(3, CHECKS[0]);
        rounds(&mut site, 4, &order, &[0, 1]);
        assert_eq!(site.answered_by(), Some(2));
        assert_eq!(verdict(&site, 0), State::Degraded);
    }
}

#[test]
fn closed_firewall_moves_the_vip_while_the_router_is_away() {
    let mut site = site(3, CHECKS[0]);
    rounds(&mut site, 5, &[0, 1, 2], &[0, 1, 2]);

    site.set_firewall([0], Firewall::Closed);
    rounds(&mut site, 30, &[0, 1, 2], &[0, 1, 2]);
    assert_eq!(site.owners(), [0, 1]);
}

#[test]
fn commands_work_while_the_router_is_away() {
    let mut site = site(2, CHECKS[0]);
    rounds(&mut site, 5, &[0, 1], &[0, 1]);

    let forecast = |down: &[String]| site.world.engine(0).forecast(down, site.world.local(0)).unwrap();
    assert!(!forecast(&[]).safe_to_stop);
    assert!(forecast(&["n0".into()]).safe_to_stop);

    site.move_to(1, false).unwrap();
    rounds(&mut site, 2, &[0, 1], &[0, 1]);

    standby(&mut site, 1, true);
    rounds(&mut site, 2, &[0, 1], &[0, 1]);
    assert_eq!(site.owners(), [0, 1, 0]);
}

#[test]
fn restart_of_a_daemon_moves_nothing_while_the_router_is_away() {
    for at in [0, 1] {
        let mut site = site(2, CHECKS[0]);
        rounds(&mut site, 2, &[0, 1], &[0, 1]);

        site.world.restart(at, SECOND / 10);
        site.run(SECOND / 2);
        rounds(&mut site, 10, &[0, 1], &[0, 1]);
        assert_eq!(site.owners(), [0], "n{at} has restarted");
    }
}

/// After a power failure, hosts can be back before their router.
#[test]
fn backup_that_starts_while_the_router_is_away_does_not_get_the_vip() {
    let mut site = site(2, CHECKS[0]);
    site.world.stop(1, false);
    rounds(&mut site, 8, &[0], &[0]);

    site.world.start(1);
    rounds(&mut site, 1, &[0], &[0, 1]);
    rounds(&mut site, 10, &[1, 0], &[0, 1]);
    assert_eq!(site.owners(), [0]);
}

#[test]
fn node_without_the_router_does_not_keep_the_vip_after_an_outage() {
    for seconds in [1, 3, 20] {
        let mut site = site(2, CHECKS[0]);
        rounds(&mut site, 10, &[0, 1], &[0]);

        rounds(&mut site, seconds, &[0, 1], &[0, 1]);
        rounds(&mut site, 2, &[0, 1], &[0]);
        assert_eq!(site.answered_by(), Some(1), "for {seconds} s");
    }
}

/// Only that node has the router, so the checks of the other two are down.
#[test]
fn vip_comes_to_rest_beside_a_dead_node_with_the_router() {
    for check in CHECKS {
        let mut site = site(3, check);
        site.world.set_health(2, false);
        rounds(&mut site, 10, &[0, 1, 2], &[0, 1]);

        let owners = site.owners().to_vec();
        rounds(&mut site, 30, &[0, 1, 2], &[0, 1]);
        assert_eq!(site.owners(), owners);
        assert!(!owners.contains(&2));
    }
}

#[test]
fn outage_of_the_router_moves_nothing_to_a_backup_that_notices_it_late() {
    let mut site = site(2, CHECKS[0]);
    rounds(&mut site, 10, &[0], &[0]);
    rounds(&mut site, 2, &[1, 0], &[0, 1]);
    assert_eq!(site.owners(), [0]);
}

#[test]
fn answer_to_the_backup_before_the_outage_moves_nothing() {
    let mut site = site(2, CHECKS[0]);
    rounds(&mut site, 1, &[1], &[]);
    rounds(&mut site, 2, &[0], &[0, 1]);
    rounds(&mut site, 5, &[1, 0], &[0, 1]);
    assert_eq!(site.owners(), [0]);
}

#[test]
fn excuse_outlasts_a_reload() {
    let mut site = site(2, CHECKS[0]);
    rounds(&mut site, 5, &[0, 1], &[0, 1]);

    site.world.reload(0);
    site.stays_served_by(0, SECOND);
}

#[test]
fn outage_of_the_router_moves_nothing_if_one_result_decides() {
    for order in [&[0, 1][..], &[1, 0], &[2, 0, 1]] {
        let mut site = site(order.len(), |at, config| {
            CHECKS[0](at, config);
            config.checks[1].fall = 1;
        });
        rounds(&mut site, 6, order, order);

        // The router returns after the owner's question, and another node gets its answer first.
        rounds(&mut site, 1, &[1], &[]);
        end_round(&mut site, 0, false, 3 * SECOND / 2);
        rounds(&mut site, 5, order, &[]);
        assert_eq!(site.owners(), [0], "{order:?}");
    }
}

fn virtual_routers_without_gateway() -> Site {
    let mut site = site(2, CHECKS[0]);
    site.world.routers.push(vip(0));
    (0..2).for_each(|at| site.world.reload(at));

    rounds(&mut site, 5, &[0, 1], &[]);
    rounds(&mut site, 5, &[0, 1], &[0, 1]);
    assert_eq!(site.world.holders(vip(0)), [0]);
    site
}

#[test]
fn split_leaves_no_master_on_the_side_without_the_router() {
    let mut site = virtual_routers_without_gateway();
    isolate(&mut site.world, 0);

    rounds(&mut site, 6, &[0, 1], &[0]);
    assert_eq!(site.world.holders(vip(0)), [1]);
}

#[test]
fn outage_of_the_router_does_not_release_the_vip() {
    let mut site = site(2, |at, config| {
        CHECKS[0](at, config);
        config.release_if_all_failed = true;
    });

    rounds(&mut site, 5, &[0, 1], &[0, 1]);
    assert_eq!(site.world.holders(vip(0)), [0]);

    site.world.stop(1, false);
    rounds(&mut site, 3, &[0], &[0]);
    assert!(site.world.holders(vip(0)).is_empty());
}

fn verdict(site: &Site, at: usize) -> State {
    site.world.engine(at).snapshot(site.world.local(at)).summary().state
}

#[test]
fn verdict_shows_the_outage_of_the_router() {
    for (check, state) in [(CHECKS[0], State::Down), (CHECKS[1], State::Degraded)] {
        let mut site = site_of(Plan { witness: true, ..one_vip(1, 3) }, check);
        let verdicts = |site: &Site| [0, 1, 2].map(|at| verdict(site, at));
        site.world.set_health(2, false);

        rounds(&mut site, 1, &[0, 1, 2], &[0, 1, 2]);
        assert!(!verdicts(&site).contains(&State::Down));

        rounds(&mut site, 5, &[0, 1, 2], &[0, 1, 2]);
        assert_eq!(verdicts(&site), [state; 3]);
        for at in 0..3 {
            assert_eq!(site.status(at).needs.is_none(), state == State::Down, "the forecast of n{at}");
        }

        site.world.set_health(2, true);
        rounds(&mut site, 3, &[0, 1, 2], &[]);
        assert_eq!(verdicts(&site), [State::Ok; 3]);
    }
}
