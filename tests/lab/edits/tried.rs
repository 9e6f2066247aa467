//! A change is tried before it counts, wherever it comes from.

use super::{THREE, VIP, add_key, append, settings, share, until_status_has};
use crate::in_parallel;
use crate::lab::Lab;
use crate::orders::ends;

/// The command that applies the settings, with `from` replaced by `to`.
fn apply(lab: &Lab, from: &str, to: &str) -> String {
    let (file, text) = (lab.nodes[0].log_file().with_file_name("tried.toml"), settings(lab));
    assert!(text.contains(from), "{text}");
    std::fs::write(&file, text.replace(from, to)).unwrap();
    format!("settings apply {}", file.display())
}

#[test]
fn change_that_would_cause_an_outage_is_refused_on_every_way() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        ends(&lab, 3, "standby --wait", 0, "standby");
        lab.until("all know of the standby", |lab| {
            lab.nodes
                .iter()
                .all(|node| node.ask("members").unwrap_or_default()["members"][2]["standby"] == true)
        });
        for (line, why) in [
            ("role = 'primry'", "would have no owner: lb1 has no check primry"),
            ("checks = ['ngnix']", "it has no check ngnix"),
            ("interface = 'eht0'", "it has no interface eht0"),
            ("only = ['lb3']", "would have no owner: lb3 is in standby"),
        ] {
            let command = apply(&lab, "[[vip]]\n", &format!("[[vip]]\n{line}\n"));
            for host in [1, 2] {
                ends(&lab, host, &command, 1, why);
                ends(&lab, host, &format!("{command} --dry-run"), 1, why);
                ends(&lab, host, &format!("{command} --dry-run --force"), 0, why);
                // In a backup's file, this key takes the VIP from nobody.
                if host == 2 && line.starts_with("interface") {
                    continue;
                }
                add_key(&lab, host, line);
                ends(&lab, host, "check", 1, why);
                ends(&lab, host, "reload", 1, why);
                lab.nodes[host - 1].edit(line, "");
            }
        }
        add_key(&lab, 2, "role = 'primry'");
        lab.node(2).restart();
        until_status_has(&lab, 1, "lb2: an edit of the file is not in force: 10.0.0.100 would have no owner");
        assert!(settings(&lab).starts_with("version = 1\n"));
        assert_eq!(lab.vip_status(1)["owner"], "lb1");

        lab.until_in_contact(2, 3);
        ends(&lab, 2, "reload --force", 0, "version 2");
        lab.until("the VIP has no owner", |lab| lab.vip_status(1)["owner"].is_null());
        ends(&lab, 2, "settings undo", 0, "version 3");
        lab.until_owned_by(1);
    });
}

#[test]
fn trial_uses_what_other_nodes_report() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        lab.net.ip(1, "link add unplugged type veth peer name other");
        ends(&lab, 1, "vip set 10.0.0.100 --interface unplugged", 1, "its interface unplugged is down");
        add_key(&lab, 3, "interface = 'later0'");
        ends(&lab, 3, "reload", 0, "interface later0 does not exist");
        // What was already missing does not hinder other changes.
        ends(&lab, 3, "vip set 10.0.0.100 --no-preempt", 0, "in force");
        lab.until("lb3 is unfit", |lab| lab.vip_status(1)["unfit_nodes"] == serde_json::json!(["lb3"]));
        ends(&lab, 1, "vip set 10.0.0.100 --only lb3", 1, "lb3 cannot serve it");

        ends(&lab, 1, "vip set 10.0.0.100 --check nginx", 0, "in force");
        share(
            &lab,
            "[[check]]\nname = 'db'\nkind = 'tcp'\naddress = '127.0.0.1:9'",
            0,
            "check db applies to no VIP",
        );
        lab.until("the check fails everywhere", |lab| {
            let members = &lab.nodes[0].ask("members").unwrap_or_default()["members"];
            (0..3).all(|at| members[at]["checks"][1]["health"] == "failed")
        });
        ends(&lab, 1, "vip set 10.0.0.100 --role db", 1, "lb2 fails the check db");
        ends(&lab, 1, "vip set 10.0.0.100 --only lb2", 0, "in force");
        lab.until_owned_by(2);
        ends(&lab, 1, "vip set 10.0.0.100 --clear only", 0, "in force");
        lab.node(3).restart();
        until_status_has(&lab, 3, "interface later0 does not exist");
    });
}

#[test]
fn renaming_says_what_it_detaches_or_needs() {
    in_parallel(|| {
        let lab = Lab::form(&["member"], VIP);
        append(&lab, 1, "[[hook]]\nname = 'dns'\ncommand = ['/bin/true']\nvips = ['10.0.0.100']");
        until_status_has(&lab, 1, "note: lb1: an edit of the file waits for `haclusterd reload`");
        ends(&lab, 1, "reload", 0, "reloaded");
        let command = apply(&lab, "name = \"10.0.0.100\"", "name = 'web'");
        let warning = "hook dns: vips: no VIP is named 10.0.0.100";
        ends(&lab, 1, &format!("{command} --dry-run"), 0, warning);
        ends(&lab, 1, &command, 0, warning);
        ends(&lab, 1, "status", 1, warning);
        lab.nodes[0].edit("name = \"lb1\"", "name = 'web1'");
        ends(&lab, 1, "reload", 1, "haclusterd reset");
    });
}
