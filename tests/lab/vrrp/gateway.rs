//! Virtual routers with a `gateway` check, on hosts that form no cluster.

use super::group::{Group, Program};
use super::way::V3;
use crate::net::STRANGER;
use crate::{in_parallel, timing};

/// Returns the group once both checks have missed the gateway.
fn group_without_gateway(gateway: &str, weight: i16) -> Group {
    let check = format!(
        "[[check]]\nkind = 'gateway'\naddress = '{gateway}'\ninterface = 'eth0'\nweight = {weight}\n"
    );
    let group = Group::form(V3, &[150, 100].map(|priority| Program::haclusterd(V3, priority, &check)));

    group.net.ip(STRANGER, "address flush dev eth0");
    timing::until("both checks have failed", || {
        group.log().lines().filter(|line| line.contains("check failed")).count() == 2
    });
    group
}

#[test]
fn all_routers_give_up_without_the_gateway() {
    in_parallel(|| {
        let group = group_without_gateway("10.0.0.19", 0);
        timing::until("no host has the address", || {
            (1..=2).all(|host| !group.net.has_address(host, V3.address()))
        });
    });
}

#[test]
fn master_stays_without_the_gateway_if_the_check_has_a_weight() {
    in_parallel(|| {
        let group = group_without_gateway("fd00::19", -20);
        timing::until("the first host is the master", || group.net.has_address_alone(2, 1, V3.address()));
    });
}
