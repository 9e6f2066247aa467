//! Checks the structure of the source (docs/architecture.md):
//!
//! - A file only imports from its own layer and the layers below it.
//! - The engine uses no clock, socket, file or randomness.
//! - Some crates, and the start of programs, are limited to one place.
//! - The rules that `make mutants` breaks are in the engine.

use std::fs;
use std::path::{Path, PathBuf};

/// The layer of each source file. The first matching prefix counts.
const LAYERS: [(&str, u8); 28] = [
    ("src/link", 5),
    ("src/main.rs", 5),
    ("src/lib.rs", 5),
    ("src/cli", 5),
    ("src/daemon", 4),
    ("src/io", 3),
    ("src/config", 3),
    ("src/journal", 3),
    ("src/keepalived-conf", 0),
    ("src/engine/acks", 1),
    ("src/engine/address_probe.rs", 1),
    ("src/engine/addresses.rs", 1),
    ("src/engine/candidacy.rs", 1),
    ("src/engine/cloud_calls.rs", 1),
    ("src/engine/consensus", 1),
    ("src/engine/membership.rs", 1),
    ("src/engine/health", 1),
    ("src/engine/hold_down.rs", 1),
    ("src/engine/hooks", 1),
    ("src/engine/lease.rs", 1),
    ("src/engine/peers.rs", 1),
    ("src/engine/voter.rs", 1),
    ("src/engine/voters.rs", 1),
    ("src/engine/vrrp.rs", 1),
    ("src/engine/time.rs", 0),
    ("src/engine/rank.rs", 0),
    ("src/engine/owner.rs", 0),
    ("src/engine", 2),
];

fn layer_of(path: &str) -> u8 {
    LAYERS
        .iter()
        .find(|(prefix, _)| path.starts_with(prefix))
        .map(|(_, layer)| *layer)
        .expect("every file has a layer")
}

fn find_sources(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            find_sources(&path, found);
        } else if path.extension().is_some_and(|ext| ext == "rs") {
            found.push(path);
        }
    }
}

fn read_sources(dir: &str) -> Vec<(String, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut found = Vec::new();
    find_sources(&root.join(dir), &mut found);
    let name = |path: &PathBuf| path.strip_prefix(root).unwrap().display().to_string();
    found.iter().map(|path| (name(path), fs::read_to_string(path).unwrap())).collect()
}

/// Returns a file's text without its tests, which may import anything.
fn code(text: &str) -> &str {
    text.split("#[cfg(test)]").next().unwrap_or(text)
}

#[test]
fn files_import_only_from_lower_layers() {
    let targets = [("crate::cli", 5), ("crate::daemon", 4), ("crate::io", 3), ("crate::Engine", 2)];
    for (name, text) in read_sources("src") {
        let own = layer_of(&name);
        for (target, layer) in targets {
            assert!(own >= layer || !code(&text).contains(target), "{name} (layer {own}) imports {target}");
        }
    }
}

#[test]
fn decision_modules_do_not_import_each_other() {
    let decisions = [
        "acks",
        "voter",
        "lease",
        "voters",
        "candidacy",
        "address_probe",
        "addresses",
        "peers",
        "health",
        "hold_down",
        "vrrp",
        "hooks",
    ];
    for (name, text) in read_sources("src/engine") {
        for other in decisions.iter().filter(|_| layer_of(&name) <= 1) {
            let import = format!("use super::{other}::");
            assert!(!code(&text).contains(&import), "{name} imports {other}");
        }
    }
}

#[test]
fn engine_does_no_io() {
    let forbidden = [
        "std::fs",
        "std::net::Tcp",
        "std::net::Udp",
        "std::thread",
        "tokio",
        "SystemTime",
        "rand::",
        "async fn",
        "HashMap",
    ];
    for (name, text) in read_sources("src/engine") {
        for word in forbidden {
            assert!(!code(&text).contains(word), "{name} uses {word}");
        }
    }
}

/// Before it starts a program, `src/io/command.rs` checks that no other user can change it.
#[test]
fn only_one_file_starts_programs() {
    for (name, text) in read_sources("src") {
        let starts = ["Command::new(", "posix_spawn", "execve"].iter().any(|word| code(&text).contains(word));
        let may = name == "src/io/command.rs" || name.contains("tests");
        assert!(!starts || may, "{name} starts a program");
    }
}

#[test]
fn some_crates_are_used_in_one_place_only() {
    let places = [
        ("bincode::", &["proto/src/codec.rs"][..]),
        ("rtnetlink::", &["src/io/netlink"]),
        ("netlink_sys::", &["src/io/fence/socket.rs", "src/io/netlink/blocking.rs"]),
        ("chitchat::", &["src/io/gossip"]),
    ];
    for (name, text) in read_sources("src").into_iter().chain(read_sources("proto/src")) {
        for (word, allowed) in places {
            assert!(
                allowed.iter().any(|place| name.starts_with(place)) || !code(&text).contains(word),
                "{name} uses {word}"
            );
        }
    }
}

/// Otherwise, `make mutants` could not break this rule of the protocol, and would only notice after an hour.
#[test]
fn each_mutant_fits_the_engine() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let rules = fs::read_to_string(root.join("tests/mutants/rules.txt")).unwrap();
    for rule in rules.trim().split("\n\n") {
        let (name, rest) = rule.split_once('\n').unwrap();
        let (file, changes) = rest.split_once('\n').unwrap();
        let old: Vec<&str> = changes.lines().filter_map(|line| line.strip_prefix("- ")).collect();
        let engine = fs::read_to_string(root.join("src/engine").join(file)).unwrap();
        let count = engine.matches(&old.join("\n")).count();
        assert_eq!(count, 1, "{name}: {file} must contain the old lines once");
    }
}
