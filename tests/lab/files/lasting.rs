//! Differences that only become a problem after minutes, and their remedies.

use super::{has, served, shared, sharing_with, trust, until_all_have, write_site};
use crate::administration::until_reported;
use crate::lab::Lab;
use crate::orders::ends;
use crate::{in_virtual_time, timing};
use std::thread::sleep;
use std::time::Duration;

/// With fewer adverts, a virtual minute takes less processor time.
fn pair() -> Lab {
    sharing_with(2, |node| node.variables.push(timing::FORCE_LONG_TIMERS))
}

/// `status` must be `OK` until shortly before this many minutes have passed, and then have the problem.
#[track_caller]
fn is_reported_after(lab: &Lab, minutes: u64, text: &str) {
    sleep(Duration::from_secs(60 * minutes - 5));
    ends(lab, 1, "status", 0, "");
    sleep(Duration::from_secs(25));
    until_reported(lab, text);
}

#[test]
fn refused_edit_that_a_boot_loads_keeps_the_vip_away_and_is_reported() {
    in_virtual_time(|| {
        let mut lab = pair();
        lab.node(1).stop();
        lab.until_owned_by(2);
        write_site(&lab.nodes[0], "return 200 refused;");
        lab.nodes[0].nginx.reload();
        lab.node(1).start();

        is_reported_after(&lab, 10, "lb1 has edits that the other hosts lack: /mnt/a.site");
        assert!(!lab.nodes[0].must(&["sites"]).contains("behind"));
        assert_eq!(lab.vip_status(1)["owner"], "lb2");
        lab.nodes[0].must(&["files", "restore"]);
        lab.until_owned_by(1);
        lab.until_ok(1..=2);
        assert_eq!(served(&lab, 1), "v1");
    });
}

#[test]
fn equal_edits_become_a_version_and_must_be_loaded_everywhere() {
    in_virtual_time(|| {
        let lab = pair();
        lab.nodes.iter().for_each(|node| write_site(node, "return 200 v2;"));
        lab.nodes[0].nginx.reload();

        is_reported_after(&lab, 10, "their nginx has loaded different configurations");
        ends(&lab, 2, "files history", 0, "all hosts  a.site");
        assert_eq!(served(&lab, 2), "v1");
        ends(&lab, 1, "files push", 0, "lb2  tested, reloaded");
        until_all_have(&lab, "v2");
        lab.until_ok(1..=2);
    });
}

#[test]
fn other_paths_and_trust_in_one_direction_are_reported() {
    in_virtual_time(|| {
        let lab = pair();
        ends(&lab, 2, "files trust lb1 --path /mnt/some", 0, "/mnt is no longer shared");
        is_reported_after(&lab, 2, "lb1 shares /mnt, but lb2 does not");
        trust(&lab.nodes[1], &["lb1"]);
        lab.until_ok(1..=2);

        let config = lab.nodes[0].config();
        lab.nodes[0].set_config(&format!("{}trusted = []\n", config.split("trusted = [").next().unwrap()));
        lab.nodes[0].must(&["reload"]);
        std::fs::write(shared(&lab.nodes[0]).join("new"), "").unwrap();
        lab.nodes[0].must(&["files", "push"]);
        is_reported_after(&lab, 2, "lb2 trusts lb1 with its files, but lb1 does not trust lb2");
        lab.nodes[0].must(&["clear-failures", "lb2"]);
        lab.until_ok(1..=2);
        assert!(has(&lab.nodes[1], "v1") && !shared(&lab.nodes[1]).join("new").exists());
    });
}
