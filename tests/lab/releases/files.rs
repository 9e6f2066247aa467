//! Files that cannot be read: `check` and `run` agree about them, and none is overwritten.

use super::{VIP, stored};
use crate::in_parallel;
use crate::lab::{JOINS_LATER, Lab};
use crate::orders::ends;
use std::fs;
use std::os::unix::fs::PermissionsExt;

/// One node that has run, has changed the cluster settings, and is stopped. lb2 has not joined.
fn stopped_node() -> Lab {
    let mut lab = Lab::form(&["member", JOINS_LATER], VIP);
    ends(&lab, 1, "vip add 10.0.0.101/24", 0, "version 2");
    lab.node(1).stop();
    lab
}

#[test]
fn check_refuses_what_run_refuses_and_the_file_stays() {
    in_parallel(|| {
        let lab = stopped_node();
        let later = r#"{"newest": "this cluster needs haclusterd 9.0", "level": 99}"#;
        let cluster = stored(&lab, 1, "cluster.json");
        lab.nodes[0].back_up("good");
        for (name, text, error) in [
            ("identity.pem", "rubbish", "identity.pem is damaged"),
            ("cluster.json", &cluster[..cluster.len() / 2], "restore the file from a backup"),
            ("cluster.json", &cluster.replace("\"member\"", "\"observer\""), "unknown variant `observer`"),
            (
                "cluster.json",
                &cluster.replace("\"state_id\"", "\"zone\":1,\"state_id\""),
                "unknown field \"zone\"",
            ),
            (
                "cluster.json",
                &cluster.replace("\"name\":\"lb1\"", "\"name\":\"lb7\""),
                "node.name is \"lb1\"",
            ),
            ("cluster.json", later, "needs haclusterd 9.0"),
            ("settings.json", later, "needs haclusterd 9.0"),
            ("history.json", later, "needs haclusterd 9.0"),
            ("left", "", "has left its cluster"),
        ] {
            fs::write(lab.nodes[0].state().join(name), text).unwrap();
            for command in ["check", "run"] {
                ends(&lab, 1, command, 1, error);
            }
            assert_eq!(stored(&lab, 1, name), text);
            lab.nodes[0].restore("good");
        }
        fs::remove_file(lab.nodes[0].state().join("identity.pem")).unwrap();
        ends(&lab, 1, "check", 1, "has no identity");
        fs::remove_dir_all(lab.nodes[0].state()).unwrap();
        ends(&lab, 1, "check", 0, "is valid");
    });
}

#[test]
fn other_unreadable_files_are_set_aside_and_reported() {
    in_parallel(|| {
        let mut lab = stopped_node();
        let names = [
            "settings.json",
            "applied.json",
            "copies.json",
            "history.json",
            "peers.json",
            "hooks.json",
            "tokens.json",
            "generation",
            "events.jsonl",
        ];
        for (round, ending) in ["unreadable", "unreadable.2"].into_iter().enumerate() {
            for name in names {
                let path = lab.nodes[0].state().join(name);
                fs::write(&path, format!("[\"{name} {round}\"]")).unwrap();
                fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
                ends(&lab, 1, "check", 0, &format!("{name} cannot be read"));
            }
            lab.node(1).start();
            lab.until_ok([1]);
            ends(&lab, 1, "vip list", 0, "10.0.0.101");
            for name in names {
                assert_eq!(stored(&lab, 1, &format!("{name}.{ending}")), format!("[\"{name} {round}\"]"));
                ends(&lab, 1, "events", 0, &format!("{name}.{ending}"));
            }
            lab.node(1).stop();
        }
    });
}

#[test]
fn check_of_a_running_daemon_uses_its_options() {
    in_parallel(|| {
        let lab = Lab::form(&["member", JOINS_LATER], VIP);
        // lb2 has other paths.
        let check = format!("check --daemon {}", lab.nodes[0].pid().as_raw_nonzero());
        ends(&lab, 2, &check, 0, "lb1/haclusterd.toml is valid");
        fs::write(lab.nodes[0].state().join("cluster.json"), "{}").unwrap();
        ends(&lab, 2, &check, 1, "lb1/state/cluster.json");
    });
}

#[test]
fn token_that_another_voter_knows_is_not_revoked_without_a_daemon() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member", "member"], VIP);
        let token = lab.nodes[0].must(&["token", "create", "--quiet"]);
        let revoke = format!("token revoke {}", token.split('.').nth(1).unwrap());
        lab.until("lb2 knows the token", |lab| lab.nodes[1].must(&["token", "list"]).contains("ready"));
        lab.node(1).stop();
        ends(&lab, 1, &revoke, 1, "run the command on lb2");
        ends(&lab, 1, "token list", 0, "ready");
        ends(&lab, 2, &revoke, 0, "is revoked");
    });
}

#[test]
fn node_that_can_decide_alone_has_tokens_without_a_daemon() {
    in_parallel(|| {
        let mut lab = Lab::hosts(3, VIP);
        lab.nodes[0].init(150, VIP);
        let file = lab.nodes[0].log_file().with_file_name("early-token");
        // First as the only voter, then as one of two.
        for host in [2, 3] {
            let revoked = lab.nodes[0].must(&["token", "create", "--quiet"]);
            ends(&lab, 1, &format!("token revoke {}", revoked.split('.').nth(1).unwrap()), 0, "is revoked");
            ends(&lab, 1, "token create --uses 0", 1, "--uses must be");
            fs::write(&file, lab.nodes[0].must(&["token", "create", "--quiet"])).unwrap();
            assert_eq!(lab.nodes[0].must(&["token", "list"]).matches("ready").count(), 1);
            lab.node(1).start();
            lab.until("lb1 answers", |lab| lab.nodes[0].ask("status").is_some());
            lab.nodes[host - 1].join_with(&file, &lab.nodes[0], 100, "member");
            lab.node(host).start();
            lab.until_in_contact(1, host);
            let tokens = lab.nodes[1].must(&["token", "list"]);
            assert_eq!(
                ["ready", "used", "revoked"].map(|state| tokens.matches(state).count()),
                [0, host - 1, host - 1]
            );
            lab.node(1).stop();
            assert!(!lab.nodes[0].state().join("tokens.json").exists());
        }
        ends(&lab, 1, "token create", 3, "is not running");
    });
}
