use super::migration::Migration;
use super::*;
use crate::io::cluster::identity::Identity;
use crate::test_support::safe_dir;
use haclusterd_proto::document::Member;
use haclusterd_proto::{ClusterId, Level, Role};
use std::fs;

fn write(dir: &Path, name: &str, text: &str) {
    StateDir::lock(dir).unwrap().replace(name, text.as_bytes()).unwrap();
}

fn read(dir: &Path, name: &str) -> String {
    fs::read_to_string(dir.join(name)).unwrap()
}

fn one_member() -> StoredCluster {
    let key = Identity::generate().unwrap().public_key();
    let member = Member { key, name: "lb1".into(), role: Role::Member, state_id: 7 };
    StoredCluster::new(ProvenDocument::first(Document::first(ClusterId([2; 16]), member)), 7)
}

/// Writes the files of a node of 0.1.0.
fn install_old(dir: &Path, node: &str) {
    let from = format!("{}/tests/released/7d0ca8e/state/four/{node}/state", env!("CARGO_MANIFEST_DIR"));
    for file in fs::read_dir(from).unwrap().map(Result::unwrap) {
        write(dir, file.file_name().to_str().unwrap(), &fs::read_to_string(file.path()).unwrap());
    }
}

#[test]
fn stored_files_are_read_back() {
    let dir = safe_dir();
    let path = dir.path().join("state");
    assert!(load_cluster(&path).unwrap_err().to_string().contains("cluster.json: the file is missing"));
    let cluster = one_member();
    keep_cluster(&StateDir::lock(&path).unwrap(), &cluster).unwrap();
    assert_eq!(load_cluster(&path).unwrap(), cluster);
    let peers = vec![(NodeId([1; 16]), "10.0.0.1:7946".parse().unwrap())];
    store_peers(&path, &peers).unwrap();
    assert_eq!(load_peers(&path), peers);
}

#[test]
fn accepted_proposal_counts_for_the_level_of_the_file() {
    let dir = safe_dir();
    let mut cluster = one_member();
    let mut proposed = cluster.newest.document.clone();
    proposed.settings.text = "[[vip]]\nnewest_key = 1\n".into();
    cluster.votes.accepted = Some((Default::default(), proposed));
    keep_cluster(&StateDir::lock(dir.path()).unwrap(), &cluster).unwrap();
    assert!(read(dir.path(), CLUSTER).contains(&format!("\"level\":{}", Level::NEWEST)));
    assert_eq!(load_cluster(dir.path()).unwrap(), cluster);
}

#[test]
fn generation_rises_even_if_the_clock_is_set_back() {
    let dir = safe_dir();
    let path = dir.path().join("state");
    let all: Vec<u64> = [100, 50, 50, 200].map(|wall| next_generation(&path, wall).unwrap()).into();
    assert_eq!(all, [100, 101, 102, 200]);
}

#[test]
fn restart_remembers_the_longest_granted_lease() {
    let dir = safe_dir();
    let path = dir.path().join("state");
    let ms = Duration::from_millis;
    let start = |lease| begin_lease(&path, ms(lease)).unwrap().as_millis();
    assert_eq!([start(2000), start(500), start(500)], [0, 2000, 2000]);
    store_lease(&path, ms(500)).unwrap();
    assert_eq!(start(500), 500);
}

#[test]
fn unreadable_lease_counts_as_the_longest_one_until_the_voter_has_waited() {
    for text in ["", "\0\0\0\0", "500ms", "-1", "60000001"] {
        let dir = safe_dir();
        let (dir, lease) = (dir.path(), Duration::from_millis(500));
        write(dir, LEASE, text);
        for _start in 0..2 {
            let [file] = &side_files::unreadable(dir).unwrap()[..] else { panic!("{text:?}") };
            assert!(file.set_aside(dir).contains("longest lease"));
            assert_eq!(begin_lease(dir, lease).unwrap(), MAX_LEASE, "{text:?}");
        }
        store_lease(dir, lease).unwrap();
        assert_eq!((earlier_lease(dir), read(dir, "lease.unreadable")), (lease, text.into()));
    }
}

#[test]
fn file_that_is_damaged_while_the_daemon_runs_is_not_overwritten() {
    let dir = safe_dir();
    write(dir.path(), HISTORY, "[1]");
    store_history(dir.path(), &[]).unwrap();
    assert_eq!([HISTORY, "history.json.unreadable"].map(|name| read(dir.path(), name)), ["[]", "[1]"]);
}

fn copies_in(dir: &Path) -> Vec<String> {
    let names = fs::read_dir(dir).unwrap().map(|file| file.unwrap().file_name().into_string().unwrap());
    let mut copies: Vec<String> = names.filter(|name| name.contains(UNREADABLE)).collect();
    copies.sort();
    copies
}

#[test]
fn full_history_with_the_longest_texts_is_read_back() {
    let dir = safe_dir();
    let text = "\"".repeat(1000);
    let change = OwnerChange {
        unix_ms: u64::MAX,
        vip: text.clone(),
        term: u64::MAX,
        from: Some(text.clone()),
        to: text.clone(),
        cause: text.clone(),
        unowned_ms: Some(u64::MAX),
        noted_by: text,
    };
    let changes = vec![change.bounded(); crate::io::api::history::MAX_CHANGES];

    for _ in 0..2 {
        store_owners(dir.path(), &changes).unwrap();
    }
    assert!(read(dir.path(), OWNERS).len() > 4 << 20);
    assert!(load_owners(dir.path()) == changes);
    assert_eq!(copies_in(dir.path()), [""; 0]);
}

#[test]
fn document_with_the_longest_settings_is_read_back_beside_a_proposal() {
    let dir = safe_dir();
    let mut cluster = one_member();
    cluster.newest.document.settings.text = "\u{1}".repeat(haclusterd_proto::settings::MAX_TEXT);
    cluster.votes.accepted = Some((Default::default(), cluster.newest.document.clone()));

    keep_cluster(&StateDir::lock(dir.path()).unwrap(), &cluster).unwrap();
    assert!(read(dir.path(), CLUSTER).len() > 2 << 20);
    assert!(load_cluster(dir.path()).unwrap() == cluster);
}

#[test]
fn only_the_first_two_and_the_last_unreadable_version_are_kept() {
    let dir = safe_dir();
    for round in 1..=9 {
        write(dir.path(), HISTORY, &format!("[{round}]"));
        store_history(dir.path(), &[]).unwrap();
    }

    let kept: Vec<String> = copies_in(dir.path()).iter().map(|name| read(dir.path(), name)).collect();
    assert_eq!(kept, ["[1]", "[2]", "[9]"]);
}

#[test]
fn surplus_copies_of_an_earlier_release_are_deleted() {
    let dir = safe_dir();
    let name = |ending: &str| format!("{OWNERS}.unreadable{ending}");
    for ending in ["", ".2", ".3", ".4", ".250", ".mine"] {
        write(dir.path(), &name(ending), "[]");
    }

    side_files::remove_surplus_copies(dir.path());
    assert_eq!(copies_in(dir.path()), ["", ".2", ".3", ".mine"].map(name));
}

#[test]
fn node_that_left_must_rejoin_before_starting() {
    let dir = safe_dir();
    install_old(dir.path(), "lb1");
    Migration::find(dir.path()).unwrap().unwrap().apply(dir.path()).unwrap();
    mark_left(dir.path()).unwrap();
    assert!(refuse_left(dir.path()).is_err());
    retire(dir.path()).unwrap();
    assert!(is_unused(dir.path()) && migration::FILES.iter().all(|name| !exists(dir.path(), name)));
}

#[test]
fn migration_is_repeated_only_if_the_old_release_has_changed_the_cluster() {
    let dir = safe_dir();
    let dir = dir.path();
    let warns = |text| Migration::find(dir).unwrap().unwrap().warnings().concat().contains(text);
    install_old(dir, "lb2");
    assert!(warns("at 10.0.0.14") && warns("haclusterd remove") && !warns("haclusterd reset"));
    Migration::find(dir).unwrap().unwrap().apply(dir).unwrap();
    let first = load_cluster(dir).unwrap().newest.document;
    assert_eq!((first.members[0].name.as_str(), first.settings.version), ("lb2", 1));
    store_settings(dir, &Settings { version: 7, text: String::new() }).unwrap();
    assert!(Migration::find(dir).unwrap().is_none());
    assert_eq!(load_settings(dir).unwrap().version, 7);

    // After a rollback, the old release has got version 2 from the others.
    let other = safe_dir();
    install_old(other.path(), "lb3");
    write(dir, SETTINGS, &read(other.path(), SETTINGS));
    assert!(warns("run `haclusterd reset` on it, and join it again"));
    assert_eq!(load_settings(dir).unwrap().version, 2);
    Migration::find(dir).unwrap().unwrap().apply(dir).unwrap();
    assert_eq!(load_settings(dir).unwrap().version, 2);
    assert!(exists(dir, "cluster.json.before-rollback") && Migration::find(dir).unwrap().is_none());
}

#[test]
fn node_that_joins_during_a_rollback_is_awaited_but_not_one_that_has_left() {
    let dir = safe_dir();
    let dir = dir.path();
    install_old(dir, "lb1");
    let issuer = read(dir, ca_files::ISSUER);
    let mut before: serde_json::Value = serde_json::from_str(&issuer).unwrap();
    before["names"].as_object_mut().unwrap().remove("lb4").unwrap();
    write(dir, ca_files::ISSUER, &before.to_string());
    Migration::find(dir).unwrap().unwrap().apply(dir).unwrap();
    // The others have arrived and left, but are still in `peers.json`.
    migration::store_awaited(dir, Vec::new()).unwrap();
    assert!(Migration::find(dir).unwrap().is_none());

    write(dir, ca_files::ISSUER, &issuer);
    Migration::find(dir).unwrap().unwrap().apply(dir).unwrap();
    let names: Vec<String> = migration::load_awaited(dir).into_iter().map(|(_, name)| name).collect();
    assert_eq!(names, ["lb4"]);
    assert!(Migration::find(dir).unwrap().is_none());
}

#[test]
fn old_files_that_the_old_release_would_refuse_stop_the_migration() {
    for (name, old, new, error) in [
        (ca_files::VOTERS, "\"strict\":false", "\"strict\":true", "CA has not signed it"),
        (SETTINGS, "10.0.0.101", "10.0.0.109", "CA has not signed it"),
        (IDENTITY, "-----END CERTIFICATE-----", "", "certificates are damaged"),
    ] {
        let dir = safe_dir();
        install_old(dir.path(), "lb1");
        write(dir.path(), name, &read(dir.path(), name).replace(old, new));
        let said = load_cluster(dir.path()).unwrap_err().to_string();
        assert!(said.contains(name) && said.contains(error) && said.contains("backup"), "{said}");
    }
}

#[test]
fn damaged_old_settings_can_be_moved_away() {
    let dir = safe_dir();
    install_old(dir.path(), "lb2");
    write(dir.path(), SETTINGS, "{");
    assert!(load_cluster(dir.path()).unwrap_err().to_string().contains("move the file away"));
    fs::remove_file(dir.path().join(SETTINGS)).unwrap();
    assert_eq!(load_cluster(dir.path()).unwrap().newest.document.settings.version, 0);
}
