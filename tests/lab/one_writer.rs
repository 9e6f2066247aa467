//! A VIP that may belong to a database is never served by two hosts, unless the operator asks for it.

use crate::clients::{assert_reset, connect};
use crate::in_parallel;
use crate::lab::Lab;
use crate::net::CLIENT;
use crate::orders::ends;
use std::fs;

const VIP: &str = "10.0.0.100/24";
const NO_FINISH: &str = "finish = \"0s\"";

fn doctor(lab: &Lab) -> String {
    String::from_utf8(lab.nodes[0].run(&["doctor"]).stdout).unwrap()
}

#[test]
fn only_a_vip_of_nginx_finishes_connections_by_default() {
    in_parallel(|| {
        let lab = Lab::form(&["member", "member", "witness"], VIP);
        for (host, address) in [(1, "10.0.0.101/24"), (3, "10.0.0.102/24")] {
            ends(
                &lab,
                host,
                &format!("vip add {address}"),
                0,
                "finishes its connections; if the VIP leads to a database",
            );
        }
        assert!(!lab.nodes[0].must(&["settings", "show"]).contains(NO_FINISH));
        ends(&lab, 1, "vip add 10.0.0.103/24 --name db --no-checks", 0, NO_FINISH);
        ends(&lab, 1, "move db lb1", 0, "");
        let pool = connect(&lab, CLIENT, &[[10, 0, 0, 103].into()], 2);
        ends(&lab, 1, "move db lb2", 0, "");
        assert_reset(&pool);

        assert!(!doctor(&lab).contains("finishes connections"));
        ends(&lab, 1, "vip set 10.0.0.101 --no-checks", 0, "");
        lab.until("doctor names it", |lab| doctor(lab).contains("10.0.0.101 finishes connections"));
    });
}

#[test]
fn init_without_nginx_finishes_no_connections() {
    in_parallel(|| {
        let lab = Lab::hosts(1, VIP);
        ends(&lab, 1, &format!("init --name lb1 --listen 10.0.0.11 --vip {VIP}"), 0, NO_FINISH);
        assert!(lab.nodes[0].config().contains(NO_FINISH));
    });
}

#[test]
fn old_primary_that_returns_does_not_take_the_vip() {
    in_parallel(|| {
        let mut lab = Lab::form_with(&["member"; 3], VIP, |node| {
            let command = format!("['/usr/bin/test', '-e', '/run/primary{}']", node.host);
            fs::write(format!("/run/primary{}", node.host), "").unwrap();
            node.extra_config = format!(
                "[[check]]\nname = 'primary'\nkind = 'script'\ntimeout = '9s'\ncommand = {command}\n"
            );
        });
        ends(&lab, 1, "vip set 10.0.0.100 --role primary", 0, "");
        lab.nodes[2].must(&["standby"]);
        lab.node(1).kill();
        lab.until_only_at(2);
        let seen = lab.observe("old primary boots", std::time::Duration::from_secs(3), |lab| {
            lab.node(1).start();
            lab.until("lb1 is next", |lab| lab.vip_status(2)["next_owner"] == "lb1");
        });
        assert_eq!(seen.holding.order, [2], "{seen:?}");

        assert!(!doctor(&lab).contains("--no-preempt"));
        ends(&lab, 1, "vip set 10.0.0.100 --role primary --preempt", 0, "");
        lab.until_owned_by(1);
        lab.until("doctor names it", |lab| doctor(lab).contains("vip set 10.0.0.100 --no-preempt"));
        ends(&lab, 1, "vip set 10.0.0.100 --no-preempt", 0, "");
        lab.until("the remedy works", |lab| !doctor(lab).contains("--no-preempt"));
    });
}
