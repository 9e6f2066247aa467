//! Virtual routers with a `gateway` check, on hosts that form no cluster.

use super::group::{Group, Program};
use super::way::V3;
use crate::net::STRANGER;
use crate::{in_parallel, timing};

#[test]
fn master_stays_without_the_gateway_while_it_hears_another_check() {
    in_parallel(|| {
        for gateway in ["10.0.0.19", "fd00::19"] {
            let check = format!("[[check]]\nkind = 'gateway'\naddress = '{gateway}'\ninterface = 'eth0'\n");
            let mut group =
                Group::form(V3, &[150, 100].map(|priority| Program::haclusterd(V3, priority, &check)));
            let net = group.net;

            let seen = group.observe("the gateway is away", |group| {
                net.ip(STRANGER, "address flush dev eth0");
                timing::until("both checks have failed", || {
                    group.log().lines().filter(|line| line.contains("check failed")).count() == 2
                });
            });
            assert_eq!((seen.failed(), &seen.holding.order[..]), (0, &[1][..]), "{seen:?}");

            // The other host's kernel still asks.
            group.stop(2);
            timing::until("the master gives up", || {
                net.ip(2, "neighbor flush dev eth0");
                net.command(2, "bash").args(["-c", &format!("echo >/dev/udp/{gateway}/9")]).status().unwrap();
                !net.has_address(1, V3.address())
            });
        }
    });
}

#[test]
fn master_is_the_same_after_a_restart_of_the_switch() {
    in_parallel(|| restart_switch("10.0.0.19"));
}

#[test]
fn master_is_the_same_after_a_restart_of_a_switch_that_filters_ipv6_multicast() {
    in_parallel(|| restart_switch("fd00::19"));
}

fn restart_switch(gateway: &str) {
    let check = format!("[[check]]\nkind = 'gateway'\naddress = '{gateway}'\nfall = 1\n");
    // The master must hear the backup's question, because its own next one comes too late.
    let programs = [(150, "interval = '15s'\n"), (100, "interval = '500ms'\nrise = 3\n")]
        .map(|(priority, keys)| Program::haclusterd(V3, priority, &format!("{check}{keys}")));
    let mut group = Group::form(V3, &programs);
    group.net.add_switch_rules("filter", "forward", "oifname { p1, p2 } ip6 daddr ff02::1:ff00:19 drop");

    let seen = group.observe("the switch restarts", |group| {
        (1..=2).for_each(|host| group.net.set_carrier(host, false));
        timing::until("the master's check has failed", || group.log().contains("no answer within 15s"));

        (1..=2).for_each(|host| group.net.set_carrier(host, true));
        timing::until("the master is back", || group.net.has_address_alone(2, 1, V3.address()));
    });
    assert!(!seen.holding.order.contains(&2), "{seen:?}");
}
