//! The listeners of the hosts say whether a VIP's service is there, whatever the checks have found (T1 to T4, L1 to L3).

use super::clusters::one_vip;
use super::sites::{PRIVATE, Site};
use super::verdicts::status;
use haclusterd_engine::health::Outcome;
use haclusterd_engine::hooks::HookState;
use haclusterd_engine::{Config, Input};
use haclusterd_proto::control::NodeCommand;
use haclusterd_proto::summary::State;
use haclusterd_sim::connections::Firewall;
use haclusterd_sim::world::{MS, Plan, SECOND};
use std::time::Duration;

const STANDBY: NodeCommand = NodeCommand::Standby { on: true, force: false };
const BOTH: &[u16] = &[80, 443];

fn by_number(at: usize, config: &mut Config) {
    config.record.base_priority = 150 - 10 * at as u8;
}

/// A site whose hosts listen on these ports. Its client uses the last one.
fn site(plan: Plan, ports: &[u16], adjust: fn(usize, &mut Config)) -> Site {
    let mut site = Site::start(plan, None, PRIVATE, |world| {
        world.hosts.iter_mut().for_each(|host| host.ports = ports.to_vec());
        world.adjust = adjust;
    });
    site.client_port = ports.last().copied().unwrap_or(80);
    site.run(13 * SECOND);
    assert_eq!(site.owners(), [0]);
    site
}

fn written(at: usize, config: &mut Config) {
    by_number(at, config);
    config.vips[0].ports.candidates = [80, 8443].into();
    config.vips[0].ports.are_written = true;
}

fn state(site: &Site, at: usize) -> State {
    status(&site.world, at).summary().state
}

fn problems(site: &Site, at: usize) -> String {
    format!("{:?}", status(&site.world, at).summary().problems)
}

/// The host's script fails, and its service has these ports left.
fn fail_script(site: &mut Site, at: usize, ports: &[u16]) {
    site.world.listen(at, ports);
    let outcome = Outcome::Certain("exit code 1".into());
    site.world.feed(at, Input::Check { name: "nginx".into(), part: String::new(), outcome });
}

/// T3
#[test]
fn owner_that_loses_its_ports_loses_the_vip_but_not_for_one_second() {
    for nodes in [2, 3] {
        for ports in [&[80][..], &[443], BOTH] {
            let mut site = site(one_vip(1, nodes), ports, by_number);
            site.world.listen(0, &[]);
            site.run(1900 * MS);
            site.world.listen(0, ports);
            site.stays_served_by(0, 5 * SECOND);

            site.world.listen(0, &[]);
            site.until_served_by(1, 2200 * MS);
            assert!(
                site.world.history.last().unwrap().cause.contains("nothing listens on port"),
                "{:?}",
                site.world.history
            );
            site.stays_served_by(1, 10 * SECOND);
            assert!(problems(&site, 0).contains("n0 does not listen on port"));

            site.world.listen(0, ports);
            site.until_served_by(0, SECOND);
        }
    }
}

/// A hook that has started a service on the owner must stop it.
#[test]
fn owner_that_loses_its_ports_tells_its_hooks() {
    for (weight, does_script_fail, state) in
        [(0, false, HookState::Backup), (2, true, HookState::Backup), (0, true, HookState::Fault)]
    {
        let mut site = site(Plan { weight, ..one_vip(1, 2) }, &[80], by_number);
        site.world.other_hooks.clear();

        site.world.listen(0, &[]);
        if does_script_fail {
            fail_script(&mut site, 0, &[]);
        }
        site.until_served_by(1, 3 * SECOND);
        site.run(SECOND);
        assert_eq!(site.world.other_hooks, [(0, state)], "weight {weight}");
    }
}

/// T3
#[test]
fn backup_without_a_port_is_dead_at_once() {
    let mut site = site(one_vip(1, 3), &[443], by_number);
    site.world.listen(1, &[]);
    site.until(200 * MS, |site| site.status(0).next_owner.as_deref() == Some("n2"));
    assert!(site.move_to(1, true).unwrap_err().contains("nothing listens on port 443"));

    site.world.power_off(0);
    site.until_served_by(2, SECOND);
    assert_eq!(site.owners(), [0, 2]);
}

/// A site whose service is on a port that no check names, and whose hosts have these ports besides.
fn on_other_port(nodes: usize, others: &[u16]) -> Site {
    site(one_vip(1, nodes), &[others, &[8443]].concat(), by_number)
}

fn all_say(site: &Site, wanted: State) -> bool {
    (0..site.world.hosts.len()).all(|at| state(site, at) == wanted)
}

/// The owner's service ends, or its host does.
const FAULTS: [fn(&mut Site); 2] = [|site| fail_script(site, 0, &[]), |site| site.world.power_off(0)];

/// Each fault, in a pair and among three hosts.
fn with_sizes(faults: [fn(&mut Site); 2]) -> impl Iterator<Item = (usize, fn(&mut Site))> {
    faults.into_iter().flat_map(|fault| [(2, fault), (3, fault)])
}

/// T1: `certbot --standalone`.
#[test]
fn port_that_was_only_open_on_one_host_after_the_other_is_forgotten() {
    for (nodes, fault) in with_sizes(FAULTS) {
        let mut site = on_other_port(nodes, &[]);
        for at in 0..nodes {
            site.world.listen(at, &[80, 8443]);
            site.stays_served_by(0, 5 * SECOND);
            site.world.listen(at, &[8443]);
            site.stays_served_by(0, 5 * SECOND);
        }
        assert!(all_say(&site, State::Ok) && site.status(1).ports.is_empty());

        fault(&mut site);
        site.until_served_by(1, SECOND);
        site.stays_served_by(1, 10 * SECOND);
        assert_ne!(state(&site, 1), State::Down);
    }
}

/// T1: neither the owner nor a backup stores it.
#[test]
fn port_of_the_owner_alone_is_forgotten_when_all_hosts_boot() {
    let mut site = on_other_port(2, &[]);
    site.world.listen(0, &[80, 8443]);
    site.run(5 * SECOND);

    (0..2).for_each(|at| site.world.power_off(at));
    site.world.hosts[0].ports = vec![8443];
    (0..2).for_each(|at| site.world.start(at));
    site.run(15 * SECOND);
    assert!(all_say(&site, State::Ok));
}

/// T3
#[test]
fn port_that_all_hosts_have_closed_is_a_problem_but_ends_no_failover() {
    for (nodes, fault) in with_sizes(FAULTS) {
        let mut site = on_other_port(nodes, &[80]);
        (0..nodes).for_each(|at| site.world.listen(at, &[8443]));
        site.stays_served_by(0, 130 * SECOND);

        let summary = status(&site.world, 1).summary();
        assert!(all_say(&site, State::Degraded) && summary.problems.len() == 1, "{summary:?}");
        assert!(problems(&site, 1).contains("--ports PORT; to forget port 80: haclusterd clear-failures n0"));

        fault(&mut site);
        site.until_served_by(1, SECOND);
        site.stays_served_by(1, 10 * SECOND);
        assert_eq!(state(&site, 1), State::Degraded);

        site.world.feed(1, Input::NodeCommand(NodeCommand::ClearFailures));
        site.until(SECOND, |site| site.status(1).ports.is_empty() && !problems(site, 1).contains("port 80"));
    }
}

/// T3
#[test]
fn unrelated_server_on_the_owner_ends_no_failover() {
    let faults = [|site: &mut Site| fail_script(site, 0, &[80]), FAULTS[1]];
    for (nodes, fault) in with_sizes(faults) {
        let mut site = on_other_port(nodes, &[]);
        site.world.listen(0, &[80, 8443]);
        site.stays_served_by(0, 10 * SECOND);

        fault(&mut site);
        site.until_served_by(1, SECOND);
        site.stays_served_by(1, 10 * SECOND);
        assert_eq!(state(&site, 1), State::Degraded);
    }
}

/// T3
#[test]
fn owner_without_a_port_is_down_but_stays_while_no_candidate_has_one() {
    let absences: [fn(&mut Site); 3] = [
        |site| site.world.power_off(1),
        |site| site.command(1, &STANDBY).unwrap(),
        |site| fail_script(site, 1, &[80]),
    ];
    for absence in absences {
        let mut site = site(one_vip(1, 2), &[80], by_number);
        absence(&mut site);
        site.run(5 * SECOND);

        site.world.listen(0, &[]);
        site.run(10 * SECOND);
        assert_eq!((site.world.holders(site.world.vips()[0]), state(&site, 0)), (vec![0], State::Down));
        assert!(problems(&site, 0).contains("where nothing listens on port 80"));
    }
}

/// T3: the service may have moved to another port, and a node in standby would not take the VIP.
#[test]
fn open_port_of_a_node_in_standby_makes_no_owner_release_the_vip() {
    let mut site = site(one_vip(1, 2), &[80], |at, config| {
        by_number(at, config);
        config.release_if_all_failed = true;
    });
    site.command(1, &STANDBY).unwrap();
    site.run(5 * SECOND);

    site.world.listen(0, &[]);
    site.run(10 * SECOND);
    assert_eq!(site.world.holders(site.world.vips()[0]), [0]);
}

/// T1
#[test]
fn sole_member_keeps_its_ports_and_is_down_without_them() {
    let mut site = site(one_vip(1, 1), &[80], by_number);
    site.world.listen(0, &[]);
    site.run(3 * SECOND);
    assert_eq!(state(&site, 0), State::Down);
}

/// T3
#[test]
fn owner_with_a_slow_page_keeps_the_vip_from_a_backup_that_does_not_listen() {
    let mut site = site(one_vip(1, 2), &[80], by_number);
    site.world.listen(1, &[]);
    site.world.check_pages();
    site.world.hosts[0].has_bad_page = true;
    site.stays_served_by(0, 30 * SECOND);
}

/// T3: the daemon only reads the listeners every 2 s, and may be late.
#[test]
fn one_reading_of_the_listeners_moves_no_vip() {
    let mut site = site(one_vip(1, 2), &[80], by_number);
    site.world.listen(0, &[]);
    site.run(SECOND);

    site.world.hosts[0].ports = vec![80];
    site.stays_served_by(0, 10 * SECOND);
}

#[test]
fn nginx_that_only_listens_on_its_own_address_is_a_problem_and_ranks_nobody() {
    let listen = |site: &mut Site, of_nginx: &[&str], others: &[&str]| {
        let sockets = |all: &[&str]| all.iter().map(|it| it.parse().unwrap()).collect::<Vec<_>>();
        site.world.feed(0, Input::Sockets(sockets(&[of_nginx, others].concat())));
        site.world.feed(0, Input::NginxSockets(sockets(of_nginx)));
        site.stays_served_by(0, 7 * SECOND);
        status(&site.world, 1).summary().problems.into_iter().filter_map(|it| it.fix).collect::<String>()
    };
    let mut site = site(one_vip(1, 2), &[8443], |at, config| {
        by_number(at, config);
        config.vips[0].ports.has_nginx = true;
    });

    assert!(listen(&mut site, &["10.0.0.0:80"], &[]).contains("`listen 10.0.0.0:80` by `listen 80`"));
    assert!(all_say(&site, State::Degraded));

    // Another program, a page for monitoring, and a proxy in front.
    assert_eq!(listen(&mut site, &[], &["10.0.0.0:80"]), "");
    assert_eq!(listen(&mut site, &["127.0.0.1:80", "10.0.0.0:9113"], &[]), "");
    assert!(!listen(&mut site, &["10.0.0.0:80"], &["10.0.0.100:80"]).contains("`listen"));
}

/// The adverts do not show closed ports.
#[test]
fn owner_that_misses_the_reports_hands_nothing_to_a_node_without_a_port() {
    let mut site = site(one_vip(1, 2), &[80], by_number);
    site.world.loses = |message| matches!(message, haclusterd_proto::cluster::Message::Ports(_));
    site.world.listen(1, &[]);
    site.world.check_pages();
    site.world.hosts[0].has_bad_page = true;
    site.stays_served_by(0, 30 * SECOND);
}

/// T1, G9
#[test]
fn vip_returns_to_a_booting_host_as_soon_as_it_listens() {
    let mut site = site(one_vip(1, 2), &[443], |at, config| {
        by_number(at, config);
        (config.vips[0].start_time, config.vips[0].starts_with_daemon) = (Duration::from_secs(30), true);
    });
    site.world.power_off(0);
    site.until_served_by(1, SECOND);

    site.world.hosts[0].ports.clear();
    site.world.start(0);
    site.stays_served_by(1, 10 * SECOND);
    site.world.listen(0, &[443]);
    site.until_served_by(0, SECOND);
}

/// T1
#[test]
fn ports_are_known_after_all_hosts_have_booted() {
    let mut site = site(one_vip(1, 3), &[443], by_number);
    (0..3).for_each(|at| site.world.power_off(at));
    site.world.hosts[0].ports.clear();
    (0..3).for_each(|at| site.world.start(at));

    site.until_served_by(1, 10 * SECOND);
    assert_eq!(site.owners(), [0, 1]);
}

/// T1: certbot adds port 443, or a site ends HTTP.
#[test]
fn hosts_may_change_their_ports_in_any_order() {
    for (before, after) in [(&[80][..], BOTH), (BOTH, &[443])] {
        for order in [[0, 1, 2], [2, 1, 0], [1, 0, 2]] {
            let mut site = site(one_vip(1, 3), before, by_number);
            for at in order {
                site.world.listen(at, after);
                site.stays_served_by(0, 10 * SECOND);
            }
            assert!(site.is_ok());
            assert_eq!(site.status(2).ports, after);
        }
    }
}

/// L2, L3
#[test]
fn backup_that_lacks_a_port_is_named_ranks_later_and_needs_force() {
    let mut site = site(one_vip(1, 3), BOTH, by_number);
    site.world.listen(1, &[80]);
    site.run(200 * MS);

    assert_eq!(site.status(0).next_owner.unwrap(), "n2");
    assert!(status(&site.world, 2).cluster.differences.concat().contains("n1 does not listen on port 443"));
    assert!(site.warnings(1).concat().contains("a failover would end a part of the service"));
    assert!(site.move_to(1, false).unwrap_err().contains("nothing listens on port 443; to move it anyway"));

    site.world.listen(2, &[80]);
    site.run(200 * MS);
    assert!(site.command(0, &STANDBY).unwrap_err().contains("nothing listens on port 443"));

    site.move_to(1, true).unwrap();
    site.run(60 * SECOND);
    assert_eq!(site.owners(), [0, 1]);
}

/// L1
#[test]
fn vip_returns_from_a_last_resort_even_without_preemption() {
    let mut site = site(Plan { preempt: false, ..one_vip(1, 2) }, BOTH, by_number);
    site.world.listen(1, &[80]);
    site.world.listen(0, &[]);
    site.until(3 * SECOND, |site| site.owners() == [0, 1]);

    site.run(20 * SECOND);
    assert!(problems(&site, 1).contains("n1 does not listen on port 443 of vip1000"));
    site.world.listen(0, BOTH);
    site.until_served_by(0, SECOND);
}

/// L2
#[test]
fn vip_does_not_return_for_a_port_to_a_host_that_boots_behind_a_closed_firewall() {
    let mut site = site(one_vip(1, 3), BOTH, by_number);
    site.client_port = 80;
    site.world.listen(1, &[80]);
    site.world.listen(2, &[80]);
    site.world.power_off(0);
    site.until_served_by(1, SECOND);

    site.run(10 * SECOND);
    site.set_firewall([0], Firewall::Closed);
    site.world.start(0);
    site.stays_served_by(1, 30 * SECOND);
}

/// T3
#[test]
fn owner_that_lacks_a_port_may_still_restart_its_service() {
    let mut site = site(one_vip(1, 2), &[80], written);
    site.world.listen(0, &[]);
    site.run(SECOND);
    site.world.listen(0, &[80]);
    site.run(10 * SECOND);
    assert_eq!(site.owners(), [0]);
}

/// T1
#[test]
fn port_that_only_a_check_of_the_owner_names_does_not_count_for_a_backup() {
    let mut site = site(one_vip(1, 2), &[8080], |at, config| {
        by_number(at, config);
        config.vips[0].ports.candidates.extend((at == 0).then_some(8080));
    });
    site.stays(130 * SECOND, |site| state(site, 1) == State::Ok);
}

/// L1
#[test]
fn port_is_forgotten_once_no_member_has_it() {
    let mut site = site(Plan { preempt: false, ..one_vip(1, 2) }, BOTH, by_number);
    site.world.listen(1, &[443]);
    site.world.power_off(0);
    site.until_served_by(1, SECOND);
    site.stays(10 * SECOND, |site| site.status(1).ports == BOTH);

    site.world.hosts[0].ports = vec![443];
    site.world.start(0);
    site.run(10 * SECOND);
    assert!(site.is_ok() && site.status(0).ports == [443] && site.owners() == [0, 1]);
}

#[test]
fn owner_that_loses_one_written_port_loses_the_vip() {
    let mut site = site(one_vip(1, 2), &[80, 8443], |at, config| {
        written(at, config);
        config.vips[0].preempt_delay = Duration::from_secs(60);
    });
    site.world.listen(0, &[80]);
    site.until_served_by(1, 2200 * MS);
    site.stays_served_by(1, 10 * SECOND);
}

#[test]
fn unrelated_port_does_not_count_beside_written_ones() {
    let mut site = site(one_vip(1, 2), &[80, 8443], written);
    site.world.listen(0, &[80, 443, 8443]);
    site.stays(20 * SECOND, |site| site.is_ok() && site.status(1).ports == [80, 8443]);
}

fn not_binding(at: usize, config: &mut Config) {
    by_number(at, config);
    config.vips[0].ports.are_binding = false;
}

/// T2
#[test]
fn other_ports_only_grade_a_failed_check_with_a_weight() {
    for strict_health in [true, false] {
        let mut site = site(Plan { weight: 2, strict_health, ..one_vip(1, 2) }, &[80], not_binding);
        site.world.listen(1, &[]);
        site.stays(5 * SECOND, Site::is_ok);

        fail_script(&mut site, 1, &[]);
        site.run(SECOND);
        site.command(0, &STANDBY).unwrap_err();

        // A side server has ended.
        fail_script(&mut site, 0, &[80]);
        site.stays_served_by(0, 5 * SECOND);
        assert_eq!([0, 1].map(|at| state(&site, at)), [State::Degraded; 2]);

        site.world.listen(0, &[]);
        site.run(SECOND);
        assert_eq!([0, 1].map(|at| state(&site, at)), [State::Down; 2]);
    }
}

/// T4: the service only runs on the owner, and its script has a weight.
#[test]
fn node_whose_program_starts_the_service_gets_the_vip_and_keeps_it_meanwhile() {
    let adjustments: [fn(usize, &mut Config); 2] = [
        |at, config| {
            by_number(at, config);
            config.has_takeover_program = true;
        },
        |at, config| {
            not_binding(at, config);
            config.has_takeover_program = true;
        },
    ];
    for adjust in adjustments {
        let mut site = site(Plan { weight: 2, ..one_vip(1, 2) }, &[80], adjust);
        fail_script(&mut site, 1, &[]);
        site.stays_served_by(0, 5 * SECOND);

        fail_script(&mut site, 0, &[]);
        site.until(SECOND, |site| site.owners() == [0, 1]);
        assert_eq!(site.world.owner_hooks, [0, 1]);
        site.stays(20 * SECOND, |site| site.owners() == [0, 1]);
        assert_eq!([0, 1].map(|at| state(&site, at)), [State::Down; 2]);

        site.world.listen(1, &[80]);
        site.world.set_health(1, true);
        site.stays_served_by(1, 5 * SECOND);
    }
}

/// P12
#[test]
fn dead_owner_of_a_pair_without_contact_lets_the_other_one_take_over() {
    let with_program: fn(usize, &mut Config) = |at, config| {
        by_number(at, config);
        config.has_takeover_program = true;
    };
    for (adjust, owners) in [(by_number as fn(usize, &mut Config), &[0, 1][..]), (with_program, &[0])] {
        let mut site = site(one_vip(1, 2), &[80], adjust);
        site.world.hosts[0].is_muted = true;
        site.stays_served_by(0, 10 * SECOND);

        site.world.listen(0, &[]);
        site.run(SECOND);
        site.world.listen(0, &[80]);
        site.stays_served_by(0, 5 * SECOND);

        site.world.listen(0, &[]);
        site.world.set_health(0, false);
        site.run(3 * SECOND);
        assert_eq!(site.owners(), owners);
    }
}

/// P5
#[test]
fn backup_behind_port_security_takes_an_accepted_test_for_an_answer() {
    for seed in 1..=3 {
        let mut site = site(one_vip(seed, 2), &[443], by_number);
        site.world.drops_probes = true;
        site.world.hosts[0].is_muted = true;
        site.world.hosts[0].tests = 0;
        site.stays(20 * SECOND, |site| site.owners() == [0]);
        assert!(site.world.hosts[0].tests <= 20 * 6, "{}", site.world.hosts[0].tests);

        site.world.power_off(0);
        site.until_served_by(1, 500 * MS);
    }
}

/// P5: a refusal may come from anywhere, and IPVS would accept the test on the backup itself.
#[test]
fn only_a_test_that_the_owner_has_accepted_is_an_answer() {
    let with_service: fn(usize, &mut Config) = |at, config| {
        by_number(at, config);
        config.vips[0].has_service = true;
    };
    for (adjust, firewall) in
        [(by_number as fn(usize, &mut Config), Firewall::Rejects), (with_service, Firewall::Open)]
    {
        let mut site = site(one_vip(1, 2), &[443], adjust);
        site.set_firewall([0], firewall);
        site.world.drops_probes = true;
        site.world.hosts[0].is_muted = true;
        site.until(2 * SECOND, |site| site.owners().contains(&1));
    }
}
