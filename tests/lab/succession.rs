//! The voters follow the living. A yield does not fit into a stop with the long lease, so these cases have the default timers.

use crate::lab::Lab;
use crate::orders::ends;
use crate::{in_virtual_time, with_default_timers};

const VIP: &str = "10.0.0.100/24";

#[test]
fn last_host_serves_and_must_return_first() {
    with_default_timers(|| {
        let mut lab = Lab::form(&["member"; 3], VIP);
        lab.node(3).stop();
        lab.until("a stop of lb2 is safe", |lab| {
            String::from_utf8_lossy(&lab.nodes[1].run(&["simulate", "--down", "lb2"]).stdout)
                .contains("clean stop")
        });
        lab.node(2).stop();
        lab.until_voters(&[1], &["lb1"]);
        lab.until_only_at(1);
        lab.node(1).stop();
        (2..=3).for_each(|host| lab.node(host).start());
        lab.until("lb3 has the voters of lb2", |lab| {
            lab.nodes[2].ask("status").unwrap_or_default()["cluster"]["voters"]
                .as_array()
                .is_some_and(|all| all.len() < 3)
        });
        ends(&lab, 3, "status", 2, "start all hosts");
        lab.node(1).start();
        lab.until_voters(&[1, 2, 3], &["lb1", "lb2", "lb3"]);
    });
}

#[test]
fn no_request_fails_while_both_backups_stop_and_return() {
    in_virtual_time(|| {
        let mut lab = Lab::form(&["member"; 3], VIP);
        let seen = lab.observe_during("both backups stop and return", |lab| {
            (2..=3).for_each(|host| lab.node(host).stop());
            lab.until_voters(&[1], &["lb1"]);
            (2..=3).for_each(|host| lab.node(host).start());
            lab.until_voters(&[1, 2, 3], &["lb1", "lb2", "lb3"]);
        });
        assert_eq!(seen.never_two().ends_with(1).failed(), 0, "{seen:?}");
    });
}
