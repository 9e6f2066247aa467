//! Set-up scripts, also those for earlier releases: `init`, `settings apply` and `check`.

use crate::in_parallel;
use crate::lab::Lab;
use crate::orders::ends;
use std::fs;

const VIP: &str = "10.0.0.100/24";

/// One node with the files that the README's command writes.
fn first_node() -> Lab {
    let mut lab = Lab::hosts(1, VIP);
    ends(&lab, 1, "init --name lb1 --vip 10.0.0.100/24 --cloud none --nginx", 0, "created");
    ends(&lab, 1, "check", 0, "1 checks");
    lab.node(1).start();
    lab.until("lb1 answers", |lab| lab.nodes[0].ask("status").is_some());
    lab
}

/// Runs a command whose last argument is a file with this text.
fn with_file(lab: &Lab, command: &str, text: &str, code: i32, output: &str) {
    let file = lab.nodes[0].log_file().with_file_name("other.toml");
    fs::write(&file, text).unwrap();
    ends(lab, 1, &format!("{command} {}", file.display()), code, output);
}

#[test]
fn check_is_only_removed_on_purpose() {
    in_parallel(|| {
        let mut lab = first_node();
        for version in ["", "version = 2\n"] {
            let kept = format!("{version}[cluster]\n[[vip]]\naddresses = ['{VIP}']\n");
            with_file(&lab, "settings apply", &kept, 0, "checks, hooks and mail stay");
            ends(&lab, 1, "check", 0, "1 checks");
        }
        let shown = lab.nodes[0].must(&["settings", "show"]);
        with_file(&lab, "settings apply", shown.split("[[check]]").next().unwrap(), 0, "version 3");
        ends(&lab, 1, "check", 0, "0 checks");
        ends(&lab, 1, "settings history", 0, "new cluster settings: check nginx: removed");

        ends(&lab, 1, "settings undo", 0, "version 4");
        lab.node(1).variables = vec![("EDITOR", "sed -i -e /^#/d -e /check/,$d")];
        ends(&lab, 1, "settings edit", 0, "version 5");
        ends(&lab, 1, "check", 0, "0 checks");
    });
}

#[test]
fn profile_can_be_added_to_the_settings_of_init() {
    in_parallel(|| {
        let mut lab = first_node();
        lab.node(1).variables = vec![("EDITOR", "sed -i '/^.cluster/a profile = \"fast\"'")];
        ends(&lab, 1, "settings edit", 0, "version 2");
        ends(&lab, 1, "settings history", 0, "cluster: profile = \"fast\"");
        ends(&lab, 1, "vip set 10.0.0.100 --prefer lb1", 0, "version 3");
        ends(&lab, 1, "settings history", 0, "VIP changed: 10.0.0.100: prefer = [\"lb1\"]");
    });
}

#[test]
fn member_checks_the_file_of_another_node() {
    in_parallel(|| {
        let lab = first_node();
        let renamed = lab.nodes[0].config().replace("lb1", "lb2");
        with_file(&lab, "check --config", &renamed, 1, "joined its cluster with \"lb1\"");
        let other = renamed.replace("10.0.0.11", "10.0.0.12");
        with_file(&lab, "check --config", &other, 0, "would not start");
        // As an edit of lb1's file, this would be refused.
        with_file(&lab, "check --config", other.split("[[vip]]").next().unwrap(), 0, "is valid: node lb2");
        with_file(&lab, "check --config", &other.replace("\"lan\"", "\"quick\""), 1, "cluster.profile");
        lab.nodes[0].set_config(&other);
        ends(&lab, 1, &format!("check --daemon {}", lab.nodes[0].pid().as_raw_nonzero()), 1, "node.name");
    });
}
