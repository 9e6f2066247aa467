//! Later releases. They do not exist yet, so this one plays them: with a made-up level, or as a copy with changed bytes.

use super::{THREE, VIP, status, stored, until_warning};
use crate::in_parallel;
use crate::lab::{JOINS_LATER, Lab};
use crate::node::own_program;
use crate::orders::ends;
use std::fs;
use std::process::Command;

/// With this variable, the daemon has one more level, which the key needs.
const NEXT_RELEASE: (&str, &str) = ("HACLUSTERD_TEST_NEW_KEY", "cluster.all_failed");

/// Returns the command that adds this key to the cluster settings.
fn apply_with(lab: &Lab, key: &str) -> String {
    let file = lab.nodes[0].log_file().with_file_name("settings.toml");
    let text = lab.nodes[0].must(&["settings", "show"]);
    fs::write(&file, text.replace("[cluster]\n", &format!("[cluster]\n{key} = \"release\"\n"))).unwrap();
    format!("settings apply {}", file.display())
}

/// Returns a copy of the program in which one text is replaced by another one of the same length.
fn copy_with(lab: &Lab, old: &str, new: &str) -> String {
    let copy = lab.nodes[0].log_file().with_file_name("haclusterd-later");
    fs::copy(own_program(), &copy).unwrap();
    let mut sed = Command::new("sed");
    assert!(
        sed.env("LC_ALL", "C")
            .args(["-i", &format!("s/{old}/{new}/g")])
            .arg(&copy)
            .status()
            .unwrap()
            .success()
    );
    copy.display().to_string()
}

#[test]
fn new_key_waits_for_all_members_and_undo_allows_a_rollback() {
    in_parallel(|| {
        let mut lab = Lab::form_with_only_files(&["member", "member", "member", JOINS_LATER], VIP);
        let upgrade = |lab: &mut Lab, host| {
            lab.node(host).variables = vec![NEXT_RELEASE];
            lab.node(host).restart();
            lab.until_ok([host]);
        };
        let apply = apply_with(&lab, "all_failed");
        lab.node(3).stop();
        lab.node(1).variables = vec![NEXT_RELEASE];
        lab.node(1).restart();
        lab.until_in_contact(1, 2);
        ends(&lab, 1, &apply, 1, "on all members: upgrade lb2; start or remove lb3");
        lab.node(3).start();
        upgrade(&mut lab, 2);
        ends(&lab, 2, &format!("{apply} --dry-run"), 1, "on all members: upgrade lb3");
        let config = lab.nodes[1].config();
        lab.nodes[1].set_config(&config.replace("[cluster]\n", "[cluster]\nall_failed = 'release'\n"));
        ends(&lab, 2, "reload", 1, "cluster.all_failed needs level 8");
        lab.nodes[1].set_config(&config);

        upgrade(&mut lab, 3);
        assert!(stored(&lab, 3, "cluster.json").contains("\"level\":6"));
        ends(&lab, 1, &apply, 0, "version 1");
        ends(&lab, 3, "status -o wide", 0, "the cluster needs level 8");
        lab.node(3).variables.clear();
        ends(&lab, 3, "check", 1, "another release with level 8, for cluster.all_failed");
        let token = lab.nodes[3].log_file().with_file_name("token");
        fs::write(&token, lab.nodes[0].must(&["token", "create", "--quiet"])).unwrap();
        let join = format!("join 10.0.0.11 --name lb4 --token-file {}", token.display());
        ends(&lab, 4, &join, 29, "but the new node has level 7: upgrade it");

        ends(&lab, 2, "settings undo", 0, "version 2");
        ends(&lab, 3, "check", 0, "is valid");
        lab.node(3).restart();
        lab.until_ok(1..=3);
        assert_eq!(status(&lab, 1)["cluster"]["level"], 6);
        ends(&lab, 4, &join, 0, "joined");
    });
}

/// The later release has no level for its key, so nothing keeps the cluster from using it.
#[test]
fn undo_works_on_a_node_that_cannot_read_the_settings() {
    in_parallel(|| {
        let mut lab = Lab::form_with_only_files(THREE, VIP);
        ends(&lab, 1, "vip add 10.0.0.101/24", 0, "version 1");
        lab.node(3).program = copy_with(&lab, "all_failed", "all_broken");
        lab.node(3).restart();
        lab.until_ok([3]);
        let apply = apply_with(&lab, "all_broken");
        let mut waiting = lab.nodes[2].command(&apply.split(' ').collect::<Vec<_>>()).spawn().unwrap();
        until_warning(&lab, 1, "this release cannot read version 2");
        lab.until("lb3 uses version 2", |lab| status(lab, 3)["cluster"]["settings_version"] == 2);
        waiting.kill().unwrap();
        waiting.wait().unwrap();

        lab.node(3).program = own_program();
        ends(&lab, 3, "check", 0, "or run `haclusterd settings undo`");
        lab.node(3).restart();
        until_warning(&lab, 3, "this release cannot read version 2");
        assert_eq!(status(&lab, 3)["cluster"]["settings_version"], 1);
        lab.until_in_contact(3, 3);
        ends(&lab, 3, "settings undo", 0, "version 3");
        lab.until_ok(1..=3);
    });
}

#[test]
fn member_whose_record_cannot_be_read_is_named() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        lab.node(2).program = copy_with(&lab, "haclusterd member v1", "haclusterd member v2");
        lab.node(2).restart();
        for host in [1, 3] {
            until_warning(&lab, host, "cannot read the member record of lb2");
            ends(&lab, host, "status", 1, "install the same release");
        }
        // Only lb2 cannot read that of lb3.
        let warnings: Vec<String> = serde_json::from_value(status(&lab, 1)["warnings"].take()).unwrap();
        let mut about_lb3 = warnings.iter().filter(|text| text.contains("record of lb3"));
        assert!(about_lb3.all(|text| text.starts_with("lb2: ")), "{warnings:?}");
        lab.node(2).program = own_program();
        lab.node(2).restart();
        lab.until_ok(1..=3);
    });
}
