//! `haclusterd rotate-key`.

use crate::in_parallel;
use crate::lab::Lab;
use crate::orders::ends;
use haclusterd::io::cluster::identity::Identity;
use std::fs;
use std::time::Duration;

const THREE: &[&str] = &["member", "member", "member"];
const VIP: &str = "10.0.0.100/24";

fn key(lab: &Lab, host: usize) -> String {
    fs::read_to_string(lab.nodes[host - 1].state().join("identity.pem")).unwrap()
}

#[test]
fn new_keys_move_no_vip_and_the_old_one_is_refused() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        let (old, term) = (key(&lab, 1), lab.vip_status(1)["term"].clone());
        lab.nodes[0].back_up("old");
        let seen = lab.observe("new keys", Duration::from_secs(1), |lab| {
            for host in [1, 2, 1] {
                ends(lab, host, "rotate-key", 0, "has a new key");
            }
        });
        assert_eq!(seen.never_two().ends_with(1).failed(), 0);
        assert!(key(&lab, 1) != old && lab.vip_status(1)["term"] == term);
        for host in [3, 2, 1] {
            lab.node(host).restart();
            lab.until_ok(1..=3);
        }
        ends(&lab, 1, "vip add 10.0.0.101/24", 0, "in force");

        lab.node(1).stop();
        lab.nodes[0].restore("old");
        lab.node(1).start();
        lab.until("lb2 refuses the old key", |lab| lab.nodes[1].log().contains("invalid peer certificate"));
        lab.until("lb1 has failed", |lab| {
            lab.nodes[1].ask("status").unwrap()["cluster"]["voters_in_contact"] == 2
        });
        std::thread::sleep(Duration::from_secs(2));
        ends(&lab, 2, "rotate-key", 1, "only 2 of 3 voters are in contact");
    });
}

#[test]
fn node_that_crashes_at_any_step_finishes_the_change() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        let next = lab.nodes[2].state().join("identity.next.pem");
        // Before the proposal.
        lab.node(3).kill();
        Identity::load(&lab.nodes[2].state()).unwrap().prepare_next_key(&lab.nodes[2].state()).unwrap();
        let new = fs::read_to_string(&next).unwrap();
        lab.nodes[2].back_up("proposed");
        // Then after the others have decided, but before this node has stored that.
        for _ in 0..2 {
            lab.nodes[2].restore("proposed");
            lab.node(3).start();
            lab.until("lb3 uses its new key", |lab| key(lab, 3) == new && !next.exists());
            lab.until_ok(1..=3);
            lab.node(3).kill();
        }
    });
}

#[test]
fn one_of_two_voters_gets_no_new_key_alone_and_learns_of_its_removal() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member", "member"], VIP);
        // Alone, lb2 could decide any other change after 3 s.
        let (old, dir) = (key(&lab, 2), lab.nodes[1].state());
        lab.net.cut(2);
        lab.node(2).kill();
        Identity::load(&dir).unwrap().prepare_next_key(&dir).unwrap();
        lab.node(2).start();
        std::thread::sleep(Duration::from_secs(5));
        assert_eq!(key(&lab, 2), old);
        lab.net.reconnect();
        lab.until_in_contact(2, 2);
        lab.until("lb2 has its new key", |lab| key(lab, 2) != old);
        lab.until_ok(1..=2);
        lab.node(2).kill();
        lab.until("lb2 has failed", |lab| lab.nodes[0].must(&["members"]).contains("failed"));
        ends(&lab, 1, "remove lb2 --powered-off", 0, "");
        lab.node(2).start();
        lab.until("lb2 knows that it was removed", |lab| {
            String::from_utf8_lossy(&lab.nodes[1].run(&["status"]).stdout)
                .contains("removed from the cluster")
        });
    });
}
