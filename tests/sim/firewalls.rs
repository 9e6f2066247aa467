//! Behind firewalls, `status` shows what a client finds, and the VIP only moves if clients are not served.

use super::clusters::one_vip;
use super::sites::{PRIVATE, PUBLIC, ROUTED, Site};
use haclusterd_engine::Input;
use haclusterd_engine::health::{Outage, Outcome};
use haclusterd_engine::reach::Traffic;
use haclusterd_proto::cloud::Cloud::{Aws, Azure};
use haclusterd_proto::cluster::{Message, Observation};
use haclusterd_proto::control::{NodeCommand, VipState};
use haclusterd_proto::summary::State;
use haclusterd_sim::connections::{Firewall, HTTPS_PORT};
use haclusterd_sim::world::{Micros, Plan, SECOND};
use std::time::Duration;

const DOUBTFUL: &str = "other nodes cannot connect to it";
/// An observer's next attempt has a result within this time.
const NEXT_ATTEMPT: Micros = 2 * SECOND;

#[test]
fn backup_with_a_closed_port_is_reported_and_passed_over() {
    let mut site = Site::on_lan(1);
    site.set_firewall([1], Firewall::Closed);
    site.until(5 * SECOND, |site| site.all_warn("n1 cannot take over vip1000"));
    assert_eq!(site.status(0).next_owner.unwrap(), "n2");
    assert!(site.move_to(1, false).unwrap_err().contains("--force"));
    site.world.set_health(0, false);
    site.until_served_by(2, SECOND);
    site.move_to(1, true).unwrap();
    site.until(10 * SECOND, |site| site.all_show(VipState::Unreachable));
    site.until_served_by(2, 4 * SECOND);
    assert_eq!(site.owners(), [0, 2, 1, 2]);
}

#[test]
fn node_that_returns_with_a_closed_port_does_not_take_its_vip_back() {
    let mut site = Site::on_lan(1);
    site.world.power_off(0);
    site.until_served_by(1, SECOND);
    site.set_firewall([0], Firewall::Closed);
    site.world.start(0);
    site.stays_served_by(1, 15 * SECOND);
    assert!(site.all_warn("n0 cannot take over"));
    site.set_firewall([0], Firewall::Open);
    site.until_served_by(0, 3 * SECOND);
}

#[test]
fn owner_that_serves_no_client_loses_the_vip() {
    for has_client in [true, false] {
        for mut site in [Site::on_lan(1), Site::in_cloud(Aws, PRIVATE), Site::in_cloud(Azure, ROUTED)] {
            site.has_client = has_client;
            site.set_firewall([0], Firewall::Closed);
            site.until(11 * SECOND, |site| site.all_show(VipState::Unreachable));
            site.has_client = true;
            site.until_served_by(1, 4 * SECOND);
            site.stays_served_by(1, 10 * SECOND);
        }
    }
}

#[test]
fn vip_is_only_logged_as_reachable_again_if_its_owner_has_recovered() {
    for seed in 1..=4 {
        for recovers in [false, true] {
            let mut site = Site::on_lan(seed);
            site.set_firewall([0], Firewall::Closed);
            site.until(15 * SECOND, |site| site.all_show(VipState::Unreachable));
            if recovers {
                site.set_firewall([0], Firewall::Open);
            }
            site.run(10 * SECOND);

            let log = site.world.log.join("\n");
            assert_eq!(log.matches("reachable again").count(), if recovers { 3 } else { 0 }, "{log}");
        }
    }
}

#[test]
fn firewalls_that_only_admit_clients_are_no_outage_until_they_lose_one() {
    let mut site = Site::on_lan(1);
    // One host after the other, as a configuration tool does it.
    for hosts in [0..1, 1..3] {
        site.set_firewall(hosts, Firewall::OnlyFromClients);
        site.stays(15 * SECOND, |site| site.answered_by() == Some(0) && site.all_show(VipState::Active));
    }
    assert_eq!(site.status(2).unverified, ["n1", "n2"]);
    site.has_client = false;
    site.stays(15 * SECOND, Site::is_ok);
    site.has_client = true;
    site.set_firewall([0], Firewall::Closed);
    site.until_served_by(1, 10 * SECOND);
}

#[test]
fn served_clients_count_although_nodes_cannot_reach_the_vip() {
    for (vendor, ip) in [(Aws, PUBLIC), (Azure, ROUTED)] {
        let mut site = Site::in_cloud(vendor, ip);
        site.has_client = false;
        site.world.hosts.iter_mut().for_each(|host| host.cannot_reach_vips = true);
        site.until(10 * SECOND, |site| site.all_warn(DOUBTFUL));
        site.stays(10 * SECOND, |site| site.all_warn("the cloud's firewall rules"));
        site.has_client = true;
        site.until(SECOND, Site::is_ok);
        site.stays(10 * SECOND, Site::is_ok);
        assert_eq!(site.owners(), [0]);
    }
}

/// The observers still report the closed ports when the client is lost.
#[test]
fn client_that_is_lost_soon_after_all_firewalls_have_changed_moves_the_vip() {
    let mut site = Site::on_lan(1);
    site.set_firewall(0..3, Firewall::OnlyFromClients);
    site.stays_served_by(0, 8 * SECOND);
    site.set_firewall([0], Firewall::Closed);
    site.until_served_by(1, 10 * SECOND);
}

/// The owner has reported that it serves clients, and no client contradicts that. For one second, its next verdict or
/// the observers' reports are lost.
#[test]
fn closed_port_is_noticed_behind_firewalls_that_only_open_the_vip() {
    for second in 3..8 {
        let mut site = Site::on_lan(1);
        site.set_firewall(0..3, Firewall::OnlyToVips);
        site.stays_served_by(0, 7 * SECOND);
        assert!(site.is_ok());
        assert_eq!(site.status(2).unverified, ["n1", "n2"]);
        site.has_client = false;
        site.set_firewall([0], Firewall::Closed);
        site.run(second * SECOND);
        site.world.note("reports are lost");
        site.world.loses = |message| matches!(message, Message::Reach(_) | Message::Observation(_));
        site.run(SECOND);
        site.world.loses = |_| false;
        site.until(10 * SECOND, |site| site.all_warn(DOUBTFUL));
        site.stays(12 * SECOND, |site| site.all_warn(DOUBTFUL));
    }
}

/// For observers, a long queue is like a closed firewall.
#[test]
fn owner_keeps_the_vip_as_long_as_a_full_link_explains_missing_answers() {
    let mut site = Site::on_lan(1);
    let vip = site.world.vips()[0];
    site.set_firewall([0], Firewall::Closed);
    for _ in 0..15 {
        site.world.feed(0, Input::Traffic(vec![(vip, Traffic::Delayed)]));
        site.stays(2 * SECOND, |site| site.owners() == [0]);
    }
    assert!(site.all_warn(DOUBTFUL));
    site.until_served_by(1, 15 * SECOND);
}

#[test]
fn port_that_was_never_open_in_a_second_subnet_changes_no_rank() {
    let mut site = Site::on_lan(1);
    site.set_firewall(0..2, Firewall::OnlyInside);
    site.world.adjust = |at, config| {
        config.record.base_priority = 150 - 10 * at as u8;
        config.vips[0].ips.push([10, 1, 0, 100].into());
    };
    for at in 0..3 {
        site.world.reload(at);
        site.world.feed(at, Input::Subnets([0, 1].map(|net| ([10, net, 0, at as u8].into(), 24)).into()));
    }
    site.stays(15 * SECOND, Site::is_ok);
    let notes = super::verdicts::status(&site.world, 2).cluster.differences;
    assert!(notes.concat().contains("10.1.0.0:80 is closed on n0"), "{notes:?}");

    site.world.set_health(0, false);
    site.until_served_by(1, SECOND);

    // Once an owner has had it open, clients may use it.
    site.set_firewall([1], Firewall::Open);
    site.run(5 * SECOND);
    site.world.set_health(0, true);
    site.stays_served_by(1, 10 * SECOND);
    assert!(site.all_warn("n0 cannot take over"));
}

fn name_proxy(site: &mut Site, at: usize) {
    let vip = site.world.vips()[0];
    site.world.feed(at, Input::Proxied(vec![(vip, true)]));
}

#[test]
fn vip_of_nginx_does_not_depend_on_port_80_of_another_proxy() {
    let mut site = Site::on_lan(1);
    let vip = site.world.vips()[0];
    (0..3).for_each(|at| site.world.feed(at, Input::Proxied(vec![(vip, false)])));

    site.set_firewall([1], Firewall::Closed);
    site.stays(10 * SECOND, |site| site.status(0).blocked.is_empty());
}

#[test]
fn vip_without_nginx_only_depends_on_port_80_if_its_proxy_listens_there() {
    let mut site = Site::on_lan(1);
    site.world.adjust = |_, config| config.vips[0].ignores_nginx = true;
    (0..3).for_each(|at| site.world.reload(at));
    site.set_firewall([1], Firewall::Closed);
    site.stays(10 * SECOND, |site| site.status(0).blocked.is_empty());

    (0..3).for_each(|at| name_proxy(&mut site, at));
    site.until(5 * SECOND, |site| site.all_warn("n1 cannot take over vip1000"));
}

#[test]
fn port_of_a_proxy_may_be_closed_on_all_nodes() {
    let mut site = Site::on_lan(1);
    (0..3).for_each(|at| name_proxy(&mut site, at));
    site.set_firewall(0..3, Firewall::Closed);
    site.run(30 * SECOND);

    site.stays(10 * SECOND, |site| site.all_show(VipState::Active) && site.is_ok());
    assert_eq!(site.owners(), [0]);
}

/// A site whose proxy is only checked by its process. Its nodes have tested the VIP.
fn with_proxy(nodes: usize) -> Site {
    let mut site = Site::new(one_vip(1, nodes), None, PRIVATE);
    (0..nodes).for_each(|at| name_proxy(&mut site, at));
    site.run(5 * SECOND);
    site
}

#[test]
fn waiting_connections_only_excuse_a_proxy() {
    for (mut site, owners) in [(with_proxy(2), &[0][..]), (with_proxy(3), &[0]), (Site::on_lan(1), &[0, 1])] {
        let vip = site.world.vips()[0];
        site.set_firewall([0], Firewall::Closed);
        for _ in 0..15 {
            site.world.feed(0, Input::Traffic(vec![(vip, Traffic::Queued)]));
            site.run(2 * SECOND);
        }
        assert!(site.owners() == owners && site.all_show(VipState::Active), "{:?}", site.owners());

        // Without a queue, it is a firewall.
        site.until_served_by(1, 15 * SECOND);
    }
}

/// The clients that still try port 80 get no answer. The third node may be a witness, which knows of no proxy.
#[test]
fn vip_of_a_proxy_may_only_be_open_for_https() {
    for proxies in [3, 2] {
        // Outside the hosts' subnets, the port is not tested.
        let tests = proxies - 1;
        for (mut site, tests) in [
            (Site::on_lan(1), tests),
            (Site::in_cloud(Azure, PRIVATE), tests),
            (Site::in_cloud(Azure, ROUTED), 0),
        ] {
            site.set_firewall([0], Firewall::VipsOnlyForHttps);
            site.run(SECOND / 10);
            (0..proxies).for_each(|at| name_proxy(&mut site, at));
            site.stays(30 * SECOND, |site| site.all_show(VipState::Active) && site.owners() == [0]);
            assert_eq!(site.world.hosts[0].https_tests as usize, tests, "one for each observer");

            // Only ports in the VIP's subnet block a node.
            if site.world.cloud.is_none() {
                site.set_firewall([1], Firewall::Closed);
                site.until(8 * SECOND, |site| site.all_warn("n1 cannot take over"));
            }
        }
    }
}

/// A site whose hosts have had these firewalls ever since their daemons found the proxy.
fn with_proxy_behind(firewalls: &[Firewall], prepare: impl Fn(&mut Site)) -> Site {
    let mut site = Site::new(one_vip(1, firewalls.len()), None, PRIVATE);
    prepare(&mut site);
    for (at, firewall) in firewalls.iter().enumerate() {
        site.set_firewall([at], *firewall);
    }

    site.run(SECOND / 10);
    (0..firewalls.len()).for_each(|at| name_proxy(&mut site, at));
    site
}

#[test]
fn vip_of_a_proxy_moves_if_neither_web_port_was_ever_open_on_it() {
    for others in [Firewall::Open, Firewall::VipsOnlyForHttps] {
        // At port 8404, a monitor reads the proxy's statistics.
        for (nodes, port) in [(2, None), (2, Some(80)), (2, Some(8404)), (3, None), (3, Some(HTTPS_PORT))] {
            let firewalls = [Firewall::NotToVips, others, others];
            let mut site = with_proxy_behind(&firewalls[..nodes], |site| {
                (site.has_client, site.client_port) = (port.is_some(), port.unwrap_or_default());
            });
            site.until(15 * SECOND, |site| site.owners() == [0, 1]);

            (site.has_client, site.client_port) = (true, HTTPS_PORT);
            site.run(2 * SECOND);
            site.stays_served_by(1, 30 * SECOND);
            assert!(site.all_show(VipState::Active));
        }
    }
}

/// As behind port security, the owner sees neither clients nor observers.
#[test]
fn vip_of_a_proxy_moves_if_no_connection_has_ever_arrived() {
    let mut site = with_proxy_behind(&[Firewall::Open; 3], |site| {
        site.has_client = false;
        site.world.hosts.iter_mut().for_each(|host| host.cannot_reach_vips = true);
    });
    site.until(20 * SECOND, |site| site.owners() == [0, 1]);
}

#[test]
fn next_owner_of_a_vip_for_https_is_tried_too() {
    let firewalls = [Firewall::VipsOnlyForHttps, Firewall::NotToVips];
    let mut site = with_proxy_behind(&firewalls, |site| site.client_port = HTTPS_PORT);
    site.stays_served_by(0, 10 * SECOND);
    site.move_to(1, false).unwrap();

    site.until(15 * SECOND, |site| site.all_show(VipState::Unreachable));
    site.until_served_by(0, 5 * SECOND);
}

#[test]
fn earlier_owner_of_a_vip_for_https_is_tried_again() {
    let firewalls = [Firewall::VipsOnlyForHttps; 2];
    let mut site = with_proxy_behind(&firewalls, |site| site.client_port = HTTPS_PORT);
    site.stays_served_by(0, 10 * SECOND);
    site.move_to(1, false).unwrap();
    site.run(10 * SECOND);

    site.set_firewall([0], Firewall::NotToVips);
    site.move_to(0, false).unwrap();
    site.until(15 * SECOND, |site| site.all_show(VipState::Unreachable));
    site.until_served_by(1, 5 * SECOND);
}

#[test]
fn vip_of_a_proxy_may_only_be_open_for_clients_with_https() {
    for nodes in [2, 3] {
        let firewalls = vec![Firewall::VipsOnlyForHttpsFromClients; nodes];
        let mut site = with_proxy_behind(&firewalls, |site| site.client_port = HTTPS_PORT);
        site.stays_served_by(0, 30 * SECOND);

        site.move_to(1, false).unwrap();
        site.until_served_by(1, 2 * SECOND);
        site.stays_served_by(1, 30 * SECOND);
        assert!(site.is_ok());
    }
}

#[test]
fn observer_that_knows_of_no_proxy_does_not_judge_by_its_unused_port() {
    let mut site = Site::new(one_vip(1, 2), None, PRIVATE);
    site.has_client = false;
    site.set_firewall([0], Firewall::VipsOnlyForHttps);
    site.run(SECOND / 10);
    name_proxy(&mut site, 0);
    site.world.feed(1, Input::Sockets(Vec::new()));

    site.stays(30 * SECOND, |site| site.all_show(VipState::Active) && site.owners() == [0]);
}

#[test]
fn owner_is_judged_by_a_proxys_port_that_is_only_open_on_another_node() {
    for nodes in [2, 3] {
        let mut site = Site::new(one_vip(1, nodes), None, PRIVATE);
        site.set_firewall([0], Firewall::Closed);
        site.run(SECOND / 10);
        (0..nodes).for_each(|at| name_proxy(&mut site, at));

        site.until_served_by(1, 20 * SECOND);
    }
}

#[test]
fn vip_for_https_recovers_when_the_owners_own_port_opens_again() {
    let mut site = Site::new(one_vip(1, 2), None, PRIVATE);
    site.set_firewall(0..2, Firewall::VipsOnlyForHttps);
    site.run(SECOND / 10);
    (0..2).for_each(|at| name_proxy(&mut site, at));
    site.run(10 * SECOND);

    site.set_firewall([0], Firewall::Closed);
    site.until(20 * SECOND, |site| site.all_show(VipState::Unreachable));
    site.set_firewall([0], Firewall::VipsOnlyForHttps);
    site.run(10 * SECOND);

    site.stays(20 * SECOND, |site| site.all_show(VipState::Active) && !site.all_warn(DOUBTFUL));
}

#[test]
fn served_client_shows_that_a_proxys_port_is_open_on_the_vip() {
    for nodes in [2, 3] {
        let mut site = Site::new(one_vip(1, nodes), None, PRIVATE);
        site.set_firewall(0..nodes, Firewall::VipsOnlyFromClients);
        site.run(SECOND / 10);
        (0..nodes).for_each(|at| name_proxy(&mut site, at));
        site.stays_served_by(0, 20 * SECOND);

        site.set_firewall([0], Firewall::NotToVips);
        site.until_served_by(1, 20 * SECOND);
    }
}

#[test]
fn owner_that_has_restarted_learns_again_that_its_proxys_port_was_open() {
    let mut site = with_proxy(2);
    site.world.request_restart(0);
    site.world.start(0);
    name_proxy(&mut site, 0);
    site.run(15 * SECOND);
    assert_eq!(site.owners(), [0]);

    site.set_firewall([0], Firewall::VipsOnlyForHttps);
    site.run(SECOND);
    site.until_served_by(1, 20 * SECOND);
}

#[test]
fn observer_that_has_restarted_learns_again_that_the_proxys_port_was_open() {
    for nodes in [2, 3] {
        let mut site = Site::new(Plan { preempt: false, ..one_vip(1, nodes) }, None, PRIVATE);
        (0..nodes).for_each(|at| name_proxy(&mut site, at));
        site.run(5 * SECOND);

        site.set_firewall([1], Firewall::VipsOnlyForHttps);
        site.world.kill(0);
        site.until(10 * SECOND, |site| site.owners() == [0, 1]);

        site.world.start(0);
        name_proxy(&mut site, 0);
        site.until(20 * SECOND, |site| site.owners().len() == 3);
    }
}

#[test]
fn port_of_a_proxy_that_closes_while_the_observer_is_away_judges_the_owner() {
    let mut site = with_proxy(2);
    site.world.kill(1);
    site.set_firewall([0], Firewall::VipsOnlyForHttps);
    site.run(10 * SECOND);

    site.world.start(1);
    name_proxy(&mut site, 1);
    site.until_served_by(1, 20 * SECOND);
}

/// Otherwise, only a stop of all daemons would end the verdict for a site that has closed that port on purpose.
#[test]
fn restarts_make_a_cluster_forget_that_a_proxys_port_was_open() {
    let mut site = with_proxy(2);
    (site.has_client, site.client_port) = (true, HTTPS_PORT);
    site.set_firewall(0..2, Firewall::VipsOnlyForHttps);
    for at in [0, 1, 0, 1] {
        site.world.request_restart(at);
        site.world.start(at);
        name_proxy(&mut site, at);
        site.run(15 * SECOND);
    }

    site.stays(30 * SECOND, |site| site.all_show(VipState::Active));
}

/// Each daemon restarts while the other one owns the VIP.
#[test]
fn switchovers_do_not_keep_a_reminder_alive() {
    let mut site = with_proxy(2);
    (site.has_client, site.client_port) = (true, HTTPS_PORT);
    site.set_firewall(0..2, Firewall::VipsOnlyForHttps);
    for at in [1, 0, 1, 0] {
        site.world.request_restart(at);
        site.world.start(at);
        name_proxy(&mut site, at);
        site.run(5 * SECOND);

        site.move_to(at, true).unwrap();
        site.run(2 * SECOND);
    }

    site.run(15 * SECOND);
    site.stays(30 * SECOND, |site| site.all_show(VipState::Active));
}

/// Another observer's miss begins a new attempt, while the one with port 443 still waits for port 80.
#[test]
fn late_answer_of_port_443_does_not_count_for_port_80() {
    let mut site = with_proxy_behind(&[Firewall::VipsOnlyForHttps; 3], |site| site.has_client = false);
    site.until(10 * SECOND, |site| site.world.hosts[0].https_tests > 0);

    let (vip, owner) = (site.world.vips()[0], site.world.id(0));
    for (at, other) in [(1, 2), (2, 1)] {
        let message = Message::Observation(Observation { vip, owner, missed_ms: Some(0), reaches: vec![] });
        site.world.feed(at, Input::Message { from: site.world.id(other), message });
    }
    site.stays(30 * SECOND, |site| site.all_show(VipState::Active) && site.owners() == [0]);
}

#[test]
fn port_of_a_proxy_that_was_open_on_the_vip_also_judges_the_next_owner() {
    let mut site = with_proxy(2);
    site.set_firewall([1], Firewall::VipsOnlyForHttps);
    site.move_to(1, false).unwrap();

    site.until(15 * SECOND, |site| site.all_show(VipState::Unreachable));
    site.until_served_by(0, 5 * SECOND);
}

/// Pairs with nginx, with a weighted check and with a proxy, in which n0 has given the VIP away because of this firewall.
fn pairs_after_handover(firewall: Firewall) -> [Site; 3] {
    let pair = |weight| Site::new(Plan { weight, ..one_vip(1, 2) }, None, PRIVATE);
    [pair(0), pair(-60), with_proxy(2)].map(|mut site| {
        site.set_firewall([0], firewall);
        site.run(SECOND);
        site.until_served_by(1, 20 * SECOND);
        site.stays_served_by(1, 10 * SECOND);
        site
    })
}

fn https_pair_after_handover() -> Site {
    let mut site = with_proxy_behind(&[Firewall::NotToVips, Firewall::VipsOnlyForHttps], |site| {
        site.client_port = HTTPS_PORT
    });
    site.until_served_by(1, 20 * SECOND);
    site.stays_served_by(1, 10 * SECOND);
    site
}

/// The check also says that the service is gone, because with a weight, its failure alone is only a flaw.
fn kill_service(site: &mut Site, at: usize) {
    site.world.set_health(at, false);

    let outage = Outage { dead: site.world.vips().into_iter().collect(), ..Outage::default() };
    let outcome = Outcome::Outage("killed".into(), outage);
    site.world.feed(at, Input::Check { name: "nginx".into(), part: String::new(), outcome });
}

/// G10
#[test]
fn unreachable_node_that_has_recovered_only_takes_the_vip_back_from_a_dead_service() {
    for mut site in pairs_after_handover(Firewall::Closed) {
        site.set_firewall([0], Firewall::Open);
        site.stays_served_by(1, 20 * SECOND);

        kill_service(&mut site, 1);
        site.until_served_by(0, NEXT_ATTEMPT);
    }
}

/// A check of the gateway or of a side server fails like this.
#[test]
fn unreachable_node_does_not_take_the_vip_back_from_an_owner_that_still_answers() {
    for mut site in pairs_after_handover(Firewall::NotToVips) {
        kill_service(&mut site, 1);
        site.world.hosts[1].healthy = true;

        site.stays_served_by(1, 15 * SECOND);
        site.set_firewall([1], Firewall::VipsOnlyFromClients);
        site.world.set_health(1, true);
        site.stays_served_by(1, 15 * SECOND);

        kill_service(&mut site, 1);
        site.world.hosts[1].healthy = true;
        site.stays_served_by(1, 15 * SECOND);
    }
}

fn pair_that_finishes() -> Site {
    let mut site = Site::new(one_vip(1, 2), None, PRIVATE);
    site.world.adjust = |at, config| {
        config.record.base_priority = 150 - 10 * at as u8;
        config.vips[0].finish = Duration::from_secs(600);
    };
    site.world.shortest_connection = 100 * SECOND;
    (0..2).for_each(|at| site.world.reload(at));
    site
}

#[test]
fn node_that_finishes_connections_only_takes_the_vip_back_if_the_owner_refuses_tests() {
    let mut site = pair_that_finishes();
    site.set_firewall([0], Firewall::NotToVips);
    site.run(SECOND);
    site.until_served_by(1, 20 * SECOND);
    site.set_firewall([0], Firewall::Open);

    kill_service(&mut site, 1);
    site.world.hosts[1].healthy = true;
    site.stays_served_by(1, 8 * SECOND);
    assert!(!site.status(0).finishing.is_empty());

    kill_service(&mut site, 1);
    site.until_served_by(0, 2 * NEXT_ATTEMPT);
}

#[test]
fn restart_of_the_service_moves_nothing_to_a_node_whose_firewall_stays_closed() {
    for mut site in pairs_after_handover(Firewall::Closed) {
        for seconds in [1, 15] {
            kill_service(&mut site, 1);
            site.run(seconds * SECOND);
            site.world.set_health(1, true);
            site.until_served_by(1, SECOND);
        }
        assert_eq!(site.owners(), [0, 1]);
    }
}

#[test]
fn routed_vip_does_not_return_to_a_node_whose_firewall_stays_closed() {
    let mut site = Site::in_cloud(Azure, ROUTED);
    site.run(5 * SECOND);
    site.set_firewall([0], Firewall::Closed);
    site.run(SECOND);
    site.until_served_by(1, 40 * SECOND);

    for at in [2, 1] {
        site.world.set_health(at, false);
        site.run(5 * SECOND);
    }
    assert_eq!(site.owners(), [0, 1]);
}

#[test]
fn node_that_takes_back_a_closed_vip_hands_it_over_again() {
    for mut site in pairs_after_handover(Firewall::NotToVips) {
        kill_service(&mut site, 1);
        site.run(NEXT_ATTEMPT);
        site.world.set_health(1, true);

        // With a weighted check, n1 is blocked until its next port test.
        site.until_served_by(1, NEXT_ATTEMPT);
        site.stays_served_by(1, 30 * SECOND);
        assert_eq!(site.owners(), [0, 1, 0, 1]);
    }
}

#[test]
fn stand_in_that_has_answered_nobody_returns_the_vip_before_observers_miss_it() {
    let [mut site, ..] = pairs_after_handover(Firewall::NotToVips);
    site.world.adjust = |at, config| {
        config.record.base_priority = 150 - 10 * at as u8;
        config.vips[0].finish = Duration::ZERO;
    };
    (0..2).for_each(|at| site.world.reload(at));
    site.stays_served_by(1, 5 * SECOND);

    kill_service(&mut site, 1);
    site.until(NEXT_ATTEMPT, |site| site.owners() == [0, 1, 0]);

    site.world.set_health(1, true);
    site.until_served_by(1, SECOND / 2);
}

/// The host with the dead service may have another one, whose clients nobody watches.
#[test]
fn stand_in_that_turns_out_closed_returns_the_vip_until_the_next_failure() {
    for has_client in [true, false] {
        for mut site in pairs_after_handover(Firewall::NotToVips) {
            site.has_client = has_client;
            kill_service(&mut site, 1);
            site.until(20 * SECOND, |site| site.owners() == [0, 1, 0, 1]);
            site.stays(60 * SECOND, |site| site.owners() == [0, 1, 0, 1]);

            site.has_client = true;
            site.world.set_health(1, true);
            site.until_served_by(1, SECOND);
            site.set_firewall([0], Firewall::Open);
            site.stays_served_by(1, 5 * SECOND);

            kill_service(&mut site, 1);
            site.until_served_by(0, NEXT_ATTEMPT);
        }
    }
}

#[test]
fn stand_in_that_only_serves_https_keeps_the_vip_from_a_dead_service() {
    let mut site = https_pair_after_handover();
    site.set_firewall([0], Firewall::VipsOnlyForHttps);
    kill_service(&mut site, 1);
    site.until_served_by(0, 5 * SECOND);
    site.stays_served_by(0, 60 * SECOND);
}

#[test]
fn node_that_gets_a_closed_vip_from_a_dead_daemon_hands_it_over_again() {
    let [mut site, ..] = pairs_after_handover(Firewall::NotToVips);
    site.world.kill(1);
    site.until(10 * SECOND, |site| site.owners() == [0, 1, 0]);

    site.world.start(1);
    site.until_served_by(1, 30 * SECOND);
}

/// The served client may be the only one that the firewall admits.
#[test]
fn stand_in_that_observers_have_missed_returns_the_vip_until_its_ten_minutes_end() {
    for mut site in pairs_after_handover(Firewall::NotToVips) {
        site.set_firewall([0], Firewall::VipsOnlyFromClients);
        kill_service(&mut site, 1);
        site.until_served_by(0, NEXT_ATTEMPT);
        site.stays_served_by(0, 300 * SECOND);

        site.world.set_health(1, true);
        site.until_served_by(1, NEXT_ATTEMPT);
        site.stays_served_by(1, 270 * SECOND);
        site.until_served_by(0, 30 * SECOND);
    }
}

/// The firewall may only admit the other nodes, or only some ports.
#[test]
fn stand_in_that_seems_open_returns_the_vip_too() {
    for has_client in [true, false] {
        for mut site in pairs_with_open_stand_in(has_client) {
            site.world.set_health(1, true);
            site.until(NEXT_ATTEMPT, |site| site.owners() == [0, 1, 0, 1]);
            site.stays(20 * SECOND, |site| site.owners() == [0, 1, 0, 1]);

            site.has_client = true;
            kill_service(&mut site, 1);
            site.until_served_by(0, NEXT_ATTEMPT);
        }
    }
}

fn pairs_with_open_stand_in(has_client: bool) -> [Site; 3] {
    pairs_after_handover(Firewall::Closed).map(|mut site| {
        site.has_client = has_client;
        site.set_firewall([0], Firewall::Open);
        kill_service(&mut site, 1);

        site.run(10 * SECOND);
        assert_eq!(site.owners(), [0, 1, 0]);
        site
    })
}

#[test]
fn operator_can_keep_the_vip_on_a_stand_in() {
    let commands: [fn(&mut Site); 2] = [
        |site| site.move_to(0, false).unwrap(),
        |site| site.world.feed(0, Input::NodeCommand(NodeCommand::ClearFailures)),
    ];

    for command in commands {
        for mut site in pairs_with_open_stand_in(true) {
            command(&mut site);
            site.run(20 * SECOND);

            site.world.set_health(1, true);
            site.stays_served_by(0, 20 * SECOND);
        }
    }
}

/// It would have got the VIP anyway, and the other host may return with a closed firewall.
#[test]
fn stand_in_keeps_the_vip_once_the_replaced_owner_was_away() {
    for is_killed in [false, true] {
        for mut site in pairs_with_open_stand_in(true) {
            if is_killed {
                site.world.kill(1);
                site.run(5 * SECOND);
            } else {
                site.world.stop(1, false);
                site.run(SECOND / 5);
            }

            site.world.set_health(1, true);
            site.world.start(1);
            site.stays_served_by(0, 20 * SECOND);
        }
    }
}

#[test]
fn stand_in_returns_the_vip_after_a_repair_in_standby() {
    for mut site in pairs_with_open_stand_in(true) {
        for on in [true, false] {
            site.world.feed(1, Input::NodeCommand(NodeCommand::Standby { on, force: false }));
            site.world.set_health(1, true);
            site.run(3 * SECOND);
            assert_eq!(site.answered_by(), Some(usize::from(!on)));
        }
    }
}

#[test]
fn earlier_move_does_not_keep_the_vip_on_a_stand_in() {
    let mut site = Site::new(one_vip(1, 2), None, PRIVATE);
    site.move_to(0, false).unwrap();
    site.set_firewall([0], Firewall::Closed);
    site.run(20 * SECOND);

    site.set_firewall([0], Firewall::Open);
    kill_service(&mut site, 1);
    site.until_served_by(0, 5 * SECOND);

    site.world.set_health(1, true);
    site.until_served_by(1, NEXT_ATTEMPT);
    site.stays_served_by(1, 20 * SECOND);
}

/// n1 cannot observe the VIP while it finishes connections.
#[test]
fn stand_in_returns_the_vip_to_a_node_that_still_finishes_connections() {
    for firewall in [Firewall::NotToVips, Firewall::VipsOnlyFromClients] {
        let mut site = pair_that_finishes();
        site.set_firewall([0], Firewall::NotToVips);
        site.run(SECOND);
        site.until_served_by(1, 20 * SECOND);
        site.stays_served_by(1, 10 * SECOND);

        site.set_firewall([0], firewall);
        kill_service(&mut site, 1);
        site.until(2 * NEXT_ATTEMPT, |site| site.owners() == [0, 1, 0]);
        site.run(SECOND);
        assert!(!site.status(1).finishing.is_empty());

        site.world.set_health(1, true);
        site.until_served_by(1, NEXT_ATTEMPT);
    }
}

#[test]
fn vip_for_https_is_only_taken_back_if_the_owner_refuses_tests() {
    let mut site = https_pair_after_handover();
    kill_service(&mut site, 1);
    site.world.hosts[1].healthy = true;
    site.stays_served_by(1, 15 * SECOND);

    site.set_firewall([0], Firewall::VipsOnlyForHttps);
    kill_service(&mut site, 1);
    site.until_served_by(0, 2 * NEXT_ATTEMPT);
}

#[test]
fn third_node_goes_before_one_that_was_unreachable() {
    let mut site = Site::on_lan(1);
    site.set_firewall([0], Firewall::NotToVips);
    site.run(30 * SECOND);

    site.world.set_health(1, false);
    site.until_served_by(2, SECOND);
    assert_eq!(site.owners(), [0, 1, 2]);
}

#[test]
fn vip_is_only_down_on_a_dead_link_that_has_all_its_addresses() {
    let owners = [false, true].map(|has_all| {
        let mut site = Site::on_lan(1);
        let vip = site.world.vips()[0];
        site.world.adjust = |_, _| ();
        if has_all {
            site.world.adjust = |_, config| config.vips[0].only_link = Some("eth1".into());
        }
        for at in [2, 1, 0] {
            site.world.reload(at);
            site.world.feed(at, Input::LinksDown(vec![(vip, "eth1 is down".into())]));
            site.run(SECOND);
        }

        site.run(15 * SECOND);
        for at in 0..3 {
            let summary = super::verdicts::status(&site.world, at).summary();
            let names_link =
                summary.problems[0].fix.as_ref().is_some_and(|fix| fix.contains("ip link show eth1"));
            assert_eq!((summary.state == State::Down, names_link), (has_all, has_all), "{summary:?}");
        }
        site.owners().to_vec()
    });
    assert_eq!(owners[0], owners[1]);
}
