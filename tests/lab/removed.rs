//! What a removed host learns when it connects again.

use crate::in_parallel;
use crate::lab::{JOINS_LATER, Lab};
use crate::orders::{ends, said};

const VIP: &str = "10.0.0.100/24";

/// Starts the removed host, and returns the number of tokens that it has got by the time it knows of its removal.
fn tokens_learned_by(lab: &mut Lab, host: usize) -> usize {
    let known = lab.node(host).document().tokens;
    lab.node(host).start();
    lab.until("it has stored its removal", |lab| {
        lab.nodes[host - 1].document().named(&format!("lb{host}")).is_none()
    });
    assert!(said(&lab.node(host).run(&["status"])).contains("this node was removed from the cluster"));

    let tokens = lab.node(host).document().tokens;
    tokens.iter().filter(|token| known.iter().all(|old| old.id != token.id)).count()
}

fn remove_last(lab: &mut Lab, host: usize) {
    lab.node(host).kill();
    lab.until("the host is removed", |lab| {
        lab.nodes[0].run(&["remove", &format!("lb{host}")]).status.success()
    });
}

#[test]
fn removed_host_gets_no_later_token_also_after_restarts_and_other_removals() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member", "member", "member", "member", JOINS_LATER], VIP);
        remove_last(&mut lab, 4);
        ends(&lab, 1, "token create --uses 5", 0, "");
        lab.join(5, 50);
        lab.until_in_contact(5, 3);
        remove_last(&mut lab, 5);

        for host in 1..=3 {
            lab.node(host).restart();
            lab.until_in_contact(host, 3);
        }
        assert_eq!(tokens_learned_by(&mut lab, 4), 0);
    });
}

#[test]
fn node_that_has_missed_the_removal_only_reports_it_while_no_token_is_valid() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member"; 4], VIP);
        remove_last(&mut lab, 4);
        let token = lab.nodes[0].must(&["token", "create", "--quiet"]);

        // As after an upgrade from a release without this file.
        for host in 1..=3 {
            lab.until("the removal is stored", |lab| {
                lab.nodes[host - 1].state().join("removals.json").exists()
            });
            std::fs::remove_file(lab.node(host).state().join("removals.json")).unwrap();
            lab.node(host).restart();
            lab.until_in_contact(host, 3);
        }

        let known = lab.node(4).document();
        lab.node(4).start();
        lab.until("all nodes have refused lb4", |lab| {
            lab.nodes[3].log().matches("closed by peer: this node was removed").count() >= 3
        });
        assert_eq!(lab.node(4).document(), known);

        ends(&lab, 1, &format!("token revoke {}", token.split('.').nth(1).unwrap()), 0, "");
        lab.until("lb4 has stored its removal", |lab| lab.nodes[3].document().named("lb4").is_none());
    });
}
