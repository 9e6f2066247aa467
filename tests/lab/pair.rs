//! Two voters without a majority, and the ARP packets by which they decide.

use crate::bench::arp::Recording;
use crate::lab::Lab;
use crate::net::{CLIENT, Net, rule_from, rule_to};
use crate::{in_parallel, in_virtual_time, timing};
use std::thread::sleep;
use std::time::Duration;

/// Time after which the announcements of a takeover have ended.
const CALM_TIME: Duration = Duration::from_secs(8);

/// The client's host is also the gateway.
fn form(has_veto: bool) -> Lab {
    Lab::form_with(&["member"; 2], "10.0.0.100/24", |node| {
        Net.ip(node.host, "route add default via 10.0.0.10");
        if has_veto && node.host == 1 {
            node.config_changes.push(("[cluster]", "[cluster]\ngateway = \"10.0.0.10\"".into()));
        }
    })
}

/// Cuts lb2 off, but lets its broadcasts for the gateway be answered, as a switch with EVPN does from its cache.
fn cut_backup_off_behind_a_cache() {
    let questions = rule_from(2, "ether daddr ff:ff:ff:ff:ff:ff arp daddr ip 10.0.0.10 accept");
    let answers = rule_to(2, "arp operation reply arp saddr ip 10.0.0.10 accept");
    let rules = [questions, answers, rule_from(2, "drop"), rule_to(2, "drop")];
    Net.add_switch_rules("cut", "forward", &rules.join("; "));
}

fn assert_within_budget(has_veto: bool) {
    let mut lab = form(has_veto);
    let mut measure = |name: &str, fault: fn(&mut Lab)| {
        lab.nodes[0].must(&["clear-failures"]);
        lab.until_only_at(1);
        sleep(CALM_TIME);

        let recording = Recording::during(Net, Some(CLIENT), || {
            fault(&mut lab);
            sleep(CALM_TIME);
        });
        println!("{name}: {}", recording.peak());
        assert!((1..=15).contains(&recording.peak()), "{name}:\n{}", recording.lines());
    };

    fn cut_for_3_s(host: usize) {
        Net.cut(host);
        sleep(Duration::from_secs(3));
        Net.reconnect();
    }
    measure("backup is cut off", |_| cut_for_3_s(2));
    measure("owner is cut off", |_| cut_for_3_s(1));
    measure("owner's daemon is killed", |lab| lab.node(1).kill());
}

#[test]
fn pair_sends_at_most_15_arp_packets_a_second() {
    in_virtual_time(|| assert_within_budget(false));
}

#[test]
fn pair_with_a_gateway_sends_at_most_15_arp_packets_a_second() {
    in_virtual_time(|| assert_within_budget(true));
}

#[test]
fn answer_from_the_cache_of_a_switch_confirms_no_takeover() {
    in_parallel(|| {
        let lab = form(false);
        cut_backup_off_behind_a_cache();
        lab.until("lb2 takes over", |lab| lab.net.has_address(2, lab.vip[0]));
        sleep(Duration::from_secs(2));

        Net.reconnect();
        lab.until_only_at(1);
        let log = lab.nodes[1].log();
        assert!(log.contains("no host has answered this node when it took over"), "{log}");
    });
}

#[test]
fn answer_from_the_cache_of_a_switch_lifts_no_veto() {
    in_parallel(|| {
        let lab = form(true);
        // The gateway is asked once a second.
        sleep(Duration::from_secs(2));

        cut_backup_off_behind_a_cache();
        timing::until("lb2 misses its gateway", || lab.nodes[1].log().contains("gateway"));
        sleep(Duration::from_secs(2));
        assert!(!lab.nodes[1].log().contains("taken over"), "{}", lab.nodes[1].log());
    });
}

#[test]
fn gateway_with_a_new_mac_address_permits_a_takeover() {
    in_parallel(|| {
        let lab = form(true);
        sleep(Duration::from_secs(2));

        Net.ip(CLIENT, "link set eth0 address 02:00:00:00:77:02");
        Net.cut(1);
        lab.until("lb2 takes over", |lab| lab.net.has_address(2, lab.vip[0]));
    });
}
