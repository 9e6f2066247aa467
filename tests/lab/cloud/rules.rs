//! The rules that the vendors document: slow and exclusive operations, limits, and what they delete.

use super::fake::{Fake, Fault};
use super::{PRIVATE, PUBLIC, ROUTED, SECOND, form, form_in, until_served_by, until_status_has};
use crate::lab::{Lab, answering_host};
use crate::{in_parallel, in_virtual_time, timed};
use std::thread::sleep;
use std::time::Instant;

/// Checks that lb2 is the only node that has taken the VIP over from lb1.
fn only_lb2_took_over(lab: &Lab) {
    assert_eq!(lab.vip_status(2)["owned_here"], true);
    assert!(!lab.nodes[1].log().contains("handed over") && !lab.nodes[2].log().contains("taken over"));
}

#[test]
fn azure_gets_one_write_at_a_time_for_each_table() {
    timed(|| {
        let (mut lab, fake) = form("azure", "172.16.0.1,172.16.0.2,172.16.0.3,172.16.0.4", |_| ());
        fake.state().operation_time = SECOND * 3;
        fake.state().requests.clear();
        lab.node(1).kill();
        let began = Instant::now();
        lab.until("all addresses have moved", |_| fake.state().routed.values().all(|host| *host == Some(2)));
        assert!(began.elapsed() > SECOND * 12);
        until_served_by(&lab, 2);
        only_lb2_took_over(&lab);
        let state = fake.state();
        let writes = state.requests.iter().filter(|(request, _)| request.is_write());
        assert_eq!(writes.map(|(_, status)| *status).collect::<Vec<_>>(), [200; 8]);
        assert_eq!(state.vendor.azure.metadata_refusals, 0);
    });
}

#[test]
fn move_waits_for_an_operation_of_a_minute_whose_polls_fail() {
    in_virtual_time(|| {
        let (lab, fake) = form("google", ROUTED, |_| ());
        fake.state().operation_time = SECOND * 60;
        let mut count = 0;
        fake.state().fault = Box::new(move |request| {
            count += 1;
            (request.target.contains("/operations/") && count % 3 == 0).then_some(Fault::Broken)
        });
        lab.nodes[0].must(&["move", ROUTED, "lb2"]);
        assert_eq!(answering_host(lab.net, lab.vip[0]).as_deref(), Some("lb2"));
        only_lb2_took_over(&lab);
    });
}

#[test]
fn google_moves_a_route_in_a_shared_vpc_and_reports_a_failed_operation() {
    in_parallel(|| {
        let fake = Fake::new("google", ROUTED);
        fake.state().vendor.google.is_shared_vpc = true;
        let (mut lab, fake) = form_in(fake, ROUTED, |_| ());
        fake.state().vendor.google.is_over_quota = true;
        lab.node(1).kill();
        until_status_has(&lab, 3, "Quota 'ROUTES' exceeded");
        fake.state().vendor.google.is_over_quota = false;
        lab.until("another node answers", |lab| answering_host(lab.net, lab.vip[0]).is_some());
    });
}

#[test]
fn node_that_drops_packets_stays_unable_while_its_inspection_fails() {
    in_parallel(|| {
        let (lab, fake) = form("google", ROUTED, |_| ());
        fake.state().no_forwarding.insert(3);
        lab.nodes[2].must(&["reload"]);
        until_status_has(&lab, 3, "IP forwarding is off");
        fake.state().fault =
            Box::new(|request| request.target.contains("/instances/").then_some(Fault::Broken));
        lab.until("an inspection has failed", |_| {
            fake.state().requests.iter().any(|(request, status)| request.host == 3 && *status >= 500)
        });
        sleep(SECOND);
        assert_eq!(lab.vip_status(3)["cloud"]["unable"], serde_json::json!(["lb3"]));
    });
}

#[test]
fn poll_of_an_operation_waits_for_retry_after() {
    in_parallel(|| {
        let (lab, fake) = form("google", ROUTED, |_| ());
        fake.state().operation_time = SECOND * 2;
        let mut faults = [Fault::Throttled].into_iter();
        fake.state().fault =
            Box::new(
                move |request| if request.target.contains("/operations/") { faults.next() } else { None },
            );
        lab.nodes[0].must(&["move", ROUTED, "lb2"]);
        let state = fake.state();
        let throttled = state.requests.iter().find(|(_, status)| *status == 403).unwrap().0.at;
        let of_lb2 = state.requests.iter().map(|(request, _)| request).filter(|request| request.host == 2);
        // The polls of both operations are sent together.
        let pause = throttled + SECOND / 4..throttled + SECOND;
        assert_eq!(of_lb2.filter(|request| pause.contains(&request.at)).count(), 0);
    });
}

#[test]
fn oracle_gets_a_deleted_address_back_with_its_public_one() {
    in_parallel(|| {
        let (mut lab, fake) = form("oracle", PRIVATE, |_| ());
        lab.until("lb2 has tested its access", |_| {
            fake.state().requests.iter().any(|(request, _)| request.host == 2 && request.is_write())
        });
        fake.state().vendor.oracle.delete_address();
        lab.node(1).kill();
        until_served_by(&lab, 2);
        lab.until("the public address is back", |_| !fake.state().vendor.oracle.lacks_public);
    });
}

#[test]
fn public_address_on_oracle_is_still_known_after_a_token_was_refused() {
    in_parallel(|| {
        let (mut lab, fake) = form("oracle", PRIVATE, |_| ());
        let statuses = || -> Vec<u16> {
            let state = fake.state();
            state
                .requests
                .iter()
                .filter(|(request, _)| request.host == 1)
                .map(|(_, status)| *status)
                .collect()
        };
        // The owner asks where the address is when a node returns.
        let make_lb1_ask = |lab: &mut Lab| {
            lab.node(3).kill();
            sleep(SECOND);
            lab.node(3).start();
        };
        lab.until("lb1 has tested its access", |_| statuses().contains(&412));
        fake.state().credentials += 1;
        make_lb1_ask(&mut lab);
        lab.until("lb1 has a new token", |_| statuses().contains(&401) && statuses().last() == Some(&200));
        lab.until_ok(1..=3);
        fake.state().vendor.oracle.delete_address();
        make_lb1_ask(&mut lab);
        lab.until("the public address is back", |_| !fake.state().vendor.oracle.lacks_public);
    });
}

#[test]
fn writes_that_fail_for_all_nodes_cause_no_handover() {
    in_virtual_time(|| {
        let (mut lab, fake) = form("digitalocean", PUBLIC, |_| ());
        let mut faults =
            [true, false].into_iter().cycle().map(|it| if it { Fault::Throttled } else { Fault::Broken });
        fake.state().fault = Box::new(move |request| if request.is_write() { faults.next() } else { None });
        lab.node(1).kill();
        sleep(SECOND * 20);
        fake.state().fault = Box::new(|_| None);
        until_served_by(&lab, 2);
        only_lb2_took_over(&lab);
        let state = fake.state();
        let of_lb2: Vec<_> = state.requests.iter().filter(|(request, _)| request.host == 2).collect();
        assert!(of_lb2.windows(2).all(|pair| pair[0].1 != 429 || pair[1].0.at - pair[0].0.at >= SECOND));
    });
}

#[test]
fn operator_can_return_the_vip_to_the_node_that_a_failed_cloud_still_routes_to() {
    timed(|| {
        let (mut lab, fake) = form("azure", ROUTED, |_| ());
        fake.state().fault = Box::new(|_| Some(Fault::Broken));
        lab.node(1).kill();
        // A node that has already noticed the failure lets the other one go first.
        lab.until("another node owns the VIP", |lab| {
            (2..=3).any(|host| lab.vip_status(host)["owned_here"] == true)
        });
        lab.node(1).start();
        until_status_has(&lab, 1, "NODE --force");
        assert_eq!(answering_host(lab.net, lab.vip[0]), None);
        lab.until("the owner has given up", |lab| {
            let said = lab.nodes[0].run(&["move", ROUTED, "lb1", "--force"]).stderr;
            String::from_utf8_lossy(&said).contains("lb1 owns 172.16.0.100, but the cloud has not followed")
        });
        assert_eq!(answering_host(lab.net, lab.vip[0]).as_deref(), Some("lb1"));
    });
}

#[test]
fn many_vips_at_rest_share_their_requests_and_write_nothing() {
    in_virtual_time(|| {
        let all: Vec<String> = (1..=12).map(|last| format!("203.0.113.{last}")).collect();
        let (mut lab, fake) = form_in(Fake::new("hetzner", &all.join(",")), &all[..6].join(","), |_| ());
        for vip in &all[6..] {
            lab.nodes[0].must(&["vip", "add", vip]);
        }
        sleep(SECOND * 35);
        fake.state().requests.clear();
        sleep(SECOND * 30);
        // Each node reads two pages.
        let requests = std::mem::take(&mut fake.state().requests);
        assert!((6..=8).contains(&requests.len()), "{} requests", requests.len());
        assert!(requests.iter().all(|(request, _)| !request.is_write()));

        // Other programs have used most of the budget.
        fake.state().vendor.hetzner.used = 3540.0;
        lab.node(1).kill();
        lab.until("all addresses have moved", |_| fake.state().routed.values().all(|host| *host == Some(2)));
    });
}
