//! State directories that the releases have written (`tests/released/state.sh`).

use super::{VIP, status, until_warning};
use crate::lab::{Lab, answering_host};
use crate::nemesis::clocks;
use crate::orders::ends;
use crate::{files, in_parallel, timing};
use haclusterd::io::cluster::state;
use serde_json::{Value, json};
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::SystemTime;

const WITH_CA: &str = "7d0ca8e";
const YEAR_S: i64 = 365 * 86_400;

/// A cluster of a release, as it was recorded.
struct Recorded(PathBuf);

impl Recorded {
    fn of(commit: &str, cluster: &str) -> Recorded {
        Recorded(format!("{}/tests/released/{commit}/state/{cluster}", env!("CARGO_MANIFEST_DIR")).into())
    }

    /// Hosts with the recorded files. Their daemons' clocks show the time of the recording, plus `later_s` seconds.
    fn install(&self, hosts: usize, later_s: i64) -> Lab {
        let mut lab = Lab::hosts(hosts, VIP);
        let then: i64 = fs::read_to_string(self.0.join("time")).unwrap().trim().parse().unwrap();
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs().cast_signed();
        for node in &mut lab.nodes {
            clocks::give_own_clocks(node);
            node.variables.push(timing::FORCE_LONG_TIMERS);
            clocks::step(node, then + later_s - now);
            let (from, to) = (self.0.join(node.name()).join("."), node.state().with_file_name(""));
            if from.exists() {
                // git does not keep the modes.
                assert!(Command::new("cp").arg("-r").args([from, to.clone()]).status().unwrap().success());
                let nginx = to.join("nginx");
                for path in fs::read_dir(&to)
                    .unwrap()
                    .map(|entry| entry.unwrap().path())
                    .filter(|path| *path != nginx)
                {
                    assert!(Command::new("chmod").args(["-R", "go="]).arg(path).status().unwrap().success());
                }
            }
        }
        lab
    }

    fn status(&self) -> Value {
        serde_json::from_slice(&fs::read(self.0.join("status.json")).unwrap()).unwrap()
    }

    /// Asserts that the host has the recorded cluster and VIPs, and that it can be rolled back to the last release.
    fn assert_whole(&self, lab: &Lab, host: usize) {
        let (then, now) = (self.status(), status(lab, host));
        for field in ["id", "voters", "voters_version", "mode"] {
            assert_eq!(then["cluster"][field], now["cluster"][field], "{field}");
        }
        let vips = |status: &Value| -> Vec<Value> {
            status["vips"]
                .as_array()
                .unwrap()
                .iter()
                .map(|vip| json!([vip["name"], vip["addresses"]]))
                .collect()
        };
        assert_eq!(vips(&then), vips(&now));
        assert_eq!(now["cluster"]["level"], 6);
        lab.until("the document has all keys", |lab| has_all_keys(lab, host));
    }

    /// Asserts that the files which only 7d0ca8e reads are unchanged, so that it can start again.
    fn assert_old_files_stay(&self, lab: &Lab, host: usize) {
        for name in ["identity.pem", "ca.key", "issuer.json", "voters.json", "settings.json"] {
            let recorded = fs::read(self.0.join(format!("lb{host}/state/{name}"))).ok();
            assert_eq!(fs::read(lab.nodes[host - 1].state().join(name)).ok(), recorded, "lb{host}: {name}");
        }
    }
}

/// Whether the host has stored a decided document with the keys of all voters. That ends a migration from 7d0ca8e.
fn has_all_keys(lab: &Lab, host: usize) -> bool {
    let dir = lab.nodes[host - 1].state();
    // A keepalived.conf has a directory of its own.
    let dir = if dir.join("keepalived").exists() { dir.join("keepalived") } else { dir };
    let document = state::load_cluster(&dir).unwrap().newest.document;
    !document.is_draft() && document.has_all_keys()
}

/// lb2 is a version behind. The cluster must catch up, know all that it knew, change, and fail over.
fn four_nodes_open_whole(commit: &str) -> Lab {
    let recorded = Recorded::of(commit, "four");
    let mut lab = recorded.install(5, 60);
    for host in [2, 4, 3, 1] {
        ends(&lab, host, "check", 0, "is valid");
        lab.node(host).start();
    }
    lab.until_ok(1..=4);
    lab.until_owned_by(1);
    (1..=4).for_each(|host| recorded.assert_whole(&lab, host));
    let members = lab.nodes[1].ask("members").unwrap();
    let members = members["members"].as_array().unwrap().iter();
    let members: Vec<Value> = members.map(|one| json!([one["name"], one["role"], one["standby"]])).collect();
    let expected = json!([
        ["lb1", "member", false],
        ["lb2", "member", false],
        ["lb3", "witness", false],
        ["lb4", "member", true]
    ]);
    assert_eq!(json!(members), expected);
    let events = fs::read_to_string(recorded.0.join("lb1/state/events.jsonl")).unwrap();
    let shown = lab.nodes[0].must(&["events", "--lines", "1000", "-o", "json"]);
    assert!(events.lines().all(|event| shown.contains(event)), "{shown}");
    assert!(lab.nodes.iter().take(4).all(|node| !node.log().contains("a change is lost")));

    lab.until("lb2 knows the tokens", |lab| {
        let tokens = lab.nodes[1].must(&["token", "list"]);
        tokens.contains("ready") && tokens.contains("revoked")
    });
    lab.nodes[4].join_with(&recorded.0.join("token"), &lab.nodes[1], 50, "member");
    let version = status(&lab, 2)["cluster"]["settings_version"].as_u64().unwrap();
    ends(&lab, 2, "vip add 10.0.0.103/24", 0, &format!("version {}", version + 1));
    lab.observe_move("stored cluster: owner cut off", 2, |lab| lab.net.cut(1));
    assert_eq!(answering_host(lab.net, "10.0.0.102".parse().unwrap()).as_deref(), Some("lb2"));
    lab
}

#[test]
fn cluster_of_a03b87d_opens_whole() {
    in_parallel(|| drop(four_nodes_open_whole("a03b87d")));
}

#[test]
fn cluster_of_c6f502c_opens_whole() {
    in_parallel(|| drop(four_nodes_open_whole("c6f502c")));
}

#[test]
fn cluster_of_1d7c95e_opens_whole() {
    in_parallel(|| drop(four_nodes_open_whole("1d7c95e")));
}

#[test]
fn cluster_of_a9a3312_opens_whole() {
    in_parallel(|| drop(four_nodes_open_whole("a9a3312")));
}

#[test]
fn cluster_of_d079c79_opens_whole() {
    in_parallel(|| drop(four_nodes_open_whole("d079c79")));
}

#[test]
fn cluster_of_cebd6f0_opens_whole() {
    in_parallel(|| drop(four_nodes_open_whole("cebd6f0")));
}

#[test]
fn cluster_of_7ba19eb_opens_whole() {
    in_parallel(|| drop(four_nodes_open_whole("7ba19eb")));
}

#[test]
fn cluster_of_a70101c_opens_whole() {
    in_parallel(|| drop(four_nodes_open_whole("a70101c")));
}

/// Its versions have `.git`, which hosts no longer share.
#[test]
fn file_store_of_a70101c_opens_whole() {
    in_parallel(|| {
        let recorded = Recorded::of("a70101c", "files");
        let mut lab = Lab::form_with(&["member"; 2], VIP, files::prepare);
        for node in &mut lab.nodes {
            let from = recorded.0.join(node.name());
            let succeeds = |command: &mut Command| assert!(command.status().unwrap().success());
            succeeds(Command::new("cp").arg("-r").args([from.join("state/files"), node.state()]));
            succeeds(
                Command::new("tar").arg("-xf").arg(from.join("mnt.tar")).arg("-C").arg(files::shared(node)),
            );
            node.nginx.reload();
            files::trust(node, &["lb1", "lb2"]);
        }

        ends(&lab, 1, "files history", 0, "/mnt  3 ");
        assert_eq!(lab.nodes[1].must(&["files", "diff"]), "");
        ends(&lab, 2, "files push", 0, "/mnt: unchanged");
        ends(&lab, 2, "files undo", 0, "/mnt: 1 changed\n");
        files::until_all_have(&lab, "v2");
        assert!(lab.nodes.iter().all(|node| files::shared(node).join(".git/index").exists()));
        ends(&lab, 1, "files undo --to 3 /mnt", 0, "/mnt: 1 changed\n");
        files::until_all_have(&lab, "v3");
        lab.until_ok(1..=2);
    });
}

#[test]
fn cluster_of_7d0ca8e_opens_whole() {
    in_parallel(|| {
        let mut lab = four_nodes_open_whole(WITH_CA);
        (1..=4).for_each(|host| Recorded::of(WITH_CA, "four").assert_old_files_stay(&lab, host));
        // The old files are outdated now, and must not take the place of a lost document.
        lab.node(3).stop();
        fs::remove_file(lab.nodes[2].state().join("cluster.json")).unwrap();
        ends(&lab, 3, "check", 1, "cluster.json: the file is missing");
    });
}

/// The certificates have expired long ago.
#[test]
fn small_clusters_of_each_release_open_years_later() {
    in_parallel(|| {
        for commit in
            [WITH_CA, "a03b87d", "c6f502c", "1d7c95e", "a9a3312", "d079c79", "cebd6f0", "7ba19eb", "a70101c"]
        {
            for (cluster, hosts) in [("single", 1), ("pair", 2), ("keepalived", 1)] {
                let recorded = Recorded::of(commit, cluster);
                let mut lab = recorded.install(hosts, 3 * YEAR_S);
                let conf = lab.nodes[0].state().with_file_name("keepalived.conf").display().to_string();
                let options = if cluster == "keepalived" { vec!["--keepalived-conf", &conf] } else { vec![] };
                lab.nodes[0].must(&[&["check"], &options[..]].concat());
                lab.nodes.iter_mut().for_each(|node| node.start_with(&options));
                lab.until_ok(1..=hosts);
                lab.until_owned_by(1);
                assert_eq!(status(&lab, 1)["cluster"]["id"], recorded.status()["cluster"]["id"]);
                lab.until("the document has all keys", |lab| has_all_keys(lab, 1));
                assert_eq!(status(&lab, 1)["cluster"]["level"], 6);
            }
        }
    });
}

/// lb1, which has the CA's key and the tokens, comes last.
#[test]
fn majority_of_7d0ca8e_serves_and_changes_before_the_others_are_upgraded() {
    in_parallel(|| {
        let recorded = Recorded::of(WITH_CA, "four");
        let mut lab = recorded.install(4, 60);
        ends(&lab, 2, "check", 0, "upgrade all nodes together");
        lab.node(2).start();
        lab.node(3).start();
        lab.until_owned_by(2);
        until_warning(&lab, 3, "at 10.0.0.11 has not arrived since the upgrade");
        lab.until("lb2 has the settings of lb3", |lab| status(lab, 2)["cluster"]["settings_version"] == 2);
        lab.node(2).restart();
        lab.until_in_contact(2, 2);
        ends(&lab, 2, "vip remove db", 0, "version 3");
        assert!(!has_all_keys(&lab, 2));
        lab.node(1).start();
        lab.node(4).start();
        lab.until_ok(1..=4);
        lab.until_owned_by(1);
        assert_eq!(status(&lab, 1)["vips"].as_array().unwrap().len(), 2);
        lab.until("lb4 has all keys", |lab| has_all_keys(lab, 4));
        lab.until("lb3 knows the tokens", |lab| lab.nodes[2].must(&["token", "list"]).contains("ready"));
        assert!(lab.nodes.iter().all(|node| !node.log().contains("a change is lost")));
    });
}

/// lb2 lacks version 2 of the settings, and makes its own before a node with the old one arrives.
#[test]
fn settings_that_a_late_node_of_7d0ca8e_loses_are_reported() {
    in_parallel(|| {
        let mut lab = Recorded::of(WITH_CA, "four").install(3, 60);
        let settings = |lab: &Lab, host: usize| lab.nodes[host - 1].state().join("settings.json");
        fs::copy(settings(&lab, 2), settings(&lab, 3)).unwrap();
        lab.node(2).start();
        lab.node(3).start();
        lab.until_owned_by(2);
        ends(&lab, 2, "vip add 10.0.0.103/24", 0, "version 2");
        lab.node(1).start();
        lab.until("lb1 reports the loss", |lab| {
            String::from_utf8_lossy(&lab.nodes[0].run(&["events"]).stdout).contains("a change is lost")
        });
    });
}

#[test]
fn lost_nodes_of_7d0ca8e_can_be_removed_as_status_says() {
    in_parallel(|| {
        let mut lab = Recorded::of(WITH_CA, "four").install(3, 60);
        lab.node(2).start();
        lab.node(3).start();
        lab.until_owned_by(2);
        let warnings = status(&lab, 2)["warnings"].to_string();
        let remedies: Vec<&str> =
            warnings.split('`').filter_map(|part| part.strip_prefix("haclusterd remove ")).collect();
        assert_eq!(remedies.len(), 2, "{warnings}");
        for name in remedies {
            ends(&lab, 2, &format!("remove {name}"), 0, "is removed");
        }
        lab.until_ok([2, 3]);
        lab.until("lb3 has all keys", |lab| has_all_keys(lab, 3));
    });
}

#[test]
fn two_nodes_of_7d0ca8e_that_have_each_decided_alone_find_each_other() {
    in_parallel(|| {
        let mut lab = Recorded::of(WITH_CA, "pair").install(2, 60);
        for host in [1, 2] {
            lab.node(host).start();
            lab.until_owned_by(host);
            ends(&lab, host, "token create", 0, "hacl1.");
            lab.node(host).stop();
        }
        lab.nodes.iter_mut().for_each(|node| node.start());
        lab.until("both have all keys", |lab| (1..=2).all(|host| has_all_keys(lab, host)));
        lab.until_ok([1, 2]);
        ends(&lab, 2, "vip add 10.0.0.101/24", 0, "version 1");
    });
}
