//! Checks the structure of the source (docs/development/architecture.md):
//!
//! - A file only imports from its own layer and the layers below it.
//! - The folders of `src/io`, `src/cli`, the daemon and the engine, and the files of the daemon, import each other without circles.
//! - The parts of `src/config` only import from those before them.
//! - The engine and the rules of `files` use no clock, socket, file or randomness.
//! - Some crates, and the start of programs, are limited to one place.
//! - The rules that `make mutants` breaks are in the engine.

use std::fs;
use std::path::{Path, PathBuf};

/// The layer of each source file. The first matching prefix counts.
const LAYERS: [(&str, u8); 13] = [
    ("src/build.rs", 5),
    ("src/release.rs", 0),
    ("src/main.rs", 5),
    ("src/lib.rs", 5),
    ("src/cli", 5),
    ("src/daemon", 4),
    ("src/io", 3),
    ("src/config", 3),
    ("src/test_build.rs", 3),
    ("src/journal", 3),
    ("src/keepalived-conf", 0),
    ("src/engine", 2),
    ("src/files", 2),
];

/// The folders of `src/io`. Each only imports from those before it.
const IO_FOLDERS: [&str; 12] = [
    "sys",
    "api",
    "cluster",
    "files",
    "checks",
    "hooks",
    "cloud",
    "fence",
    "vrrp",
    "host",
    "finishing",
    "balance",
];

/// The folders of `src/config` that are above its types. Each only imports from those before it.
const CONFIG_FOLDERS: [&str; 3] = ["parse", "settings", "keepalived"];

/// The subjects of `src/cli` and `src/daemon`. Each folder only imports from those before it, and from the shared
/// files beside them.
const SUBJECTS: [(&str, &[&str]); 2] = [
    ("cli", &["output", "show", "change", "setup", "keepalived"]),
    ("daemon", &["core", "cluster", "report", "settings", "control"]),
];

/// The modules of the engine. Each only imports from those before it. Those that are not listed are the methods of
/// `Engine`, and may import all. `ports` is `reach/ports`, which is a part of the node's state.
const ENGINE_MODULES: [&str; 18] = [
    "time",
    "text",
    "addresses",
    "hooks",
    "sites",
    "interface",
    "outbox",
    "election",
    "ports",
    "node",
    "view",
    "pair",
    "reach",
    "vip",
    "vrrp",
    "voting",
    "document",
    "alerts",
];

/// The files in these modules that have methods of `Engine`.
const ENGINE_METHODS: [&str; 3] =
    ["src/engine/reach/port_tests.rs", "src/engine/sites/update.rs", "src/engine/voting/updates.rs"];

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
    let targets = [("crate::cli", 5), ("crate::daemon", 4), ("crate::io", 3)];
    for (name, text) in read_sources("src") {
        let own = layer_of(&name);
        for (target, layer) in targets {
            assert!(own >= layer || !code(&text).contains(target), "{name} (layer {own}) imports {target}");
        }
    }
}

#[test]
fn engine_modules_do_not_import_each_other_in_circles() {
    let rank = |module: &str| ENGINE_MODULES.iter().position(|other| *other == module);
    for (name, text) in read_sources("src/engine") {
        if ENGINE_METHODS.contains(&name.as_str()) {
            continue;
        }

        let path = name["src/engine/".len()..].replace("reach/ports/", "ports/");
        let text = text.replace("crate::reach::ports", "crate::ports");
        let module = path.split(['/', '.']).next().unwrap();
        let Some(own) = rank(module) else { continue };
        // Comments may link to anything.
        let lines: Vec<&str> =
            code(&text).lines().filter(|line| !line.trim_start().starts_with("//")).collect();
        for other in names_after(&lines.join("\n"), "crate::").into_iter().filter(|other| !other.is_empty()) {
            assert!(rank(other).is_some_and(|other| other <= own), "{name} imports {other}");
        }
    }
}

/// The names that follow `prefix` in the text: `a` and `c` for `prefix{a::{b}, c}`.
fn names_after<'a>(text: &'a str, prefix: &str) -> Vec<&'a str> {
    let first_word =
        |rest: &'a str| rest.trim_start().split(|c: char| !c.is_alphanumeric() && c != '_').next();
    let mut names = Vec::new();
    for rest in text.split(prefix).skip(1) {
        names.extend(first_word(rest));
        let mut depth = 0;
        for (at, c) in rest.char_indices() {
            depth += i32::from(c == '{') - i32::from(c == '}');
            if depth == 0 {
                break;
            }
            if depth == 1 && matches!(c, '{' | ',') {
                names.extend(first_word(&rest[at + 1..]));
            }
        }
    }
    names
}

#[test]
fn io_folders_do_not_import_each_other_in_circles() {
    assert_eq!(names_after("io::a::b; io::{c::{d, e}, f}", "io::"), ["a", "", "c", "f"]);
    let rank = |folder: &str| IO_FOLDERS.iter().position(|other| *other == folder);
    for (name, text) in read_sources("src/io") {
        let Some((folder, _)) = name["src/io/".len()..].split_once('/') else {
            assert_eq!(name, "src/io/mod.rs", "it is in no folder");
            continue;
        };
        assert!(rank(folder).is_some(), "{folder} is missing from IO_FOLDERS");
        let depth = name.trim_end_matches("/mod.rs").matches('/').count() - 1;
        for prefix in ["crate::io::".to_owned(), "super::".repeat(depth)] {
            for other in names_after(&text, &prefix) {
                assert!(rank(other) <= rank(folder), "{name} imports io::{other}");
            }
        }
    }
}

#[test]
fn subjects_do_not_import_each_other_in_circles() {
    for (parent, folders) in SUBJECTS {
        for (at, folder) in folders.iter().enumerate() {
            for (name, text) in read_sources(&format!("src/{parent}/{folder}")) {
                let depth = name.trim_end_matches("/mod.rs").matches('/').count() - 1;
                let mut imports = names_after(code(&text), &format!("crate::{parent}::"));
                imports.extend(names_after(code(&text), &"super::".repeat(depth)));

                for later in &folders[at + 1..] {
                    assert!(!imports.contains(later), "{name} imports {parent}::{later}");
                }
            }
        }
    }
}

/// `mod.rs` re-exports items, so a name counts for the folder that it comes from.
#[test]
fn config_folders_only_import_from_those_before_them() {
    let sources = read_sources("src/config");
    let (_, exports) = sources.iter().find(|(name, _)| name == "src/config/mod.rs").unwrap();
    let rank_of_import = |import: &str| {
        CONFIG_FOLDERS.iter().position(|folder| {
            let mut lines = exports.split(';').filter(|line| line.contains(&format!("use {folder}::")));
            let is_named = |line: &str| line.split([' ', '{', '}', ',', ':']).any(|word| word == import);
            import == *folder || lines.any(is_named)
        })
    };
    assert_eq!((rank_of_import("ParsedSettings"), rank_of_import("Vip")), (Some(1), None));

    for (name, text) in &sources {
        if name == "src/config/mod.rs" || name.contains("tests") {
            continue;
        }

        let own = CONFIG_FOLDERS.iter().position(|folder| name.starts_with(&format!("src/config/{folder}/")));
        let lines: Vec<&str> =
            code(text).lines().filter(|line| !line.trim_start().starts_with("//")).collect();
        let text = lines.join("\n");
        let depth = name.trim_end_matches("/mod.rs").matches('/').count() - 1;
        for prefix in ["crate::config::".to_owned(), "super::".repeat(depth)] {
            for other in names_after(&text, &prefix).into_iter().filter(|other| !other.is_empty()) {
                assert!(rank_of_import(other) <= own, "{name} imports {other}");
            }
        }
        assert!(!text.contains("crate::io"), "{name} imports io");
    }
}

/// A new topic must be a type of its own that never sees `Vip`, as `Reachability` is. Do not add files to these lists.
#[test]
fn no_new_topic_extends_vip() {
    let extend = [
        "balancing",
        "eligibility",
        "local",
        "mod",
        "notify",
        "ownership",
        "pairing",
        "router",
        "status",
        "step",
    ];
    let only_use = ["decider", "guard", "list"];
    for (name, text) in read_sources("src/engine") {
        let is_in = |files: &[&str]| files.iter().any(|file| name == format!("src/engine/vip/{file}.rs"));
        let (mut extends_vip, mut names_vip) = (false, false);
        for line in code(&text).lines().filter(|line| !line.trim_start().starts_with("//")) {
            let words: Vec<&str> = line.trim().split(|c: char| !c.is_alphanumeric() && c != '_').collect();
            extends_vip |= words[0] == "impl" && words.contains(&"Vip");
            names_vip |= words.contains(&"Vip") || words.contains(&"Vips");
        }
        assert_eq!(extends_vip, is_in(&extend), "{name}: exactly the listed files must have `impl Vip`");
        let is_part = name.starts_with("src/engine/vip/") && !is_in(&extend) && !is_in(&only_use);
        assert!(!(is_part && names_vip), "{name} names Vip; pass it `Facts` instead");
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
    for (name, text) in read_sources("src/engine").into_iter().chain(read_sources("src/files")) {
        for word in forbidden {
            assert!(!code(&text).contains(word), "{name} uses {word}");
        }
    }
}

/// A reader knows a release by its version, and code asks for the level of a peer.
#[test]
fn source_names_no_commits_and_compares_no_versions() {
    let releases = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released")).unwrap();
    let directories = releases.map(Result::unwrap).filter(|entry| entry.path().is_dir());
    let commits: Vec<String> = directories.map(|entry| entry.file_name().into_string().unwrap()).collect();
    assert!(commits.len() >= 5, "{commits:?}");

    for (name, text) in read_sources("src").into_iter().chain(read_sources("proto/src")) {
        for line in text.lines().filter(|_| name != "src/journal/old_builds.rs") {
            let comment = line.split_once("//").map_or("", |(_, comment)| comment);
            assert!(!commits.iter().any(|commit| comment.contains(commit)), "{name}: {line}");
            assert!(!line.contains("starts_with(\"0."), "{name}: {line}");
        }
    }
}

/// Before it starts a program, `src/io/sys/command.rs` checks that no other user can change it.
#[test]
fn only_one_file_starts_programs() {
    for (name, text) in read_sources("src") {
        let starts = ["Command::new(", "posix_spawn", "execve"].iter().any(|word| code(&text).contains(word));
        let may = name == "src/io/sys/command.rs" || name == "src/build.rs" || name.contains("tests");
        assert!(!starts || may, "{name} starts a program");
    }
}

#[test]
fn some_crates_are_used_in_one_place_only() {
    let places = [
        ("bincode::", &["proto/src/codec.rs"][..]),
        ("rtnetlink::", &["src/io/sys/netlink"]),
        ("Layout::Ip", &["src/io/fence/layout/"]),
        ("Layout::Netdev", &["src/io/fence/layout/"]),
        ("chitchat::", &["src/io/cluster/gossip"]),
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

/// Otherwise, `make mutants` could not break this rule of the protocol, and would only notice in its next run.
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

/// The files of `src/daemon` that this one names by a path with `super::`, `self::` or `crate::daemon::`.
fn daemon_imports(module: &str, text: &str, modules: &[String]) -> Vec<String> {
    let lines: Vec<&str> = code(text).lines().filter(|line| !line.trim_start().starts_with("//")).collect();
    let parent = module.rsplit_once("::").map_or("", |(parent, _)| parent);
    let text = lines.join("\n").replace("super::super::", "crate::daemon::");
    let text = text.replace("super::", &format!("{parent}::")).replace("self::", &format!("{module}::"));
    let mut imports = Vec::new();
    for owner in modules {
        for name in names_after(&text, &format!("{owner}::")).into_iter().filter(|name| !name.is_empty()) {
            let child = format!("{owner}::{name}");
            imports.push(if modules.contains(&child) { child } else { owner.clone() });
        }
    }
    imports.retain(|import| import != module);
    imports
}

#[test]
fn daemon_files_do_not_import_each_other_in_circles() {
    let sources = read_sources("src/daemon");
    let module_of = |name: &str| {
        name.trim_end_matches(".rs").trim_end_matches("/mod").replace("src/", "crate/").replace('/', "::")
    };
    let modules: Vec<String> = sources.iter().map(|(name, _)| module_of(name)).collect();
    let example = daemon_imports("crate::daemon::workers", "use super::{End, handles};", &modules);
    assert_eq!(example, ["crate::daemon", "crate::daemon::handles"]);
    let mut left = Vec::new();
    for (module, (_, text)) in modules.iter().zip(&sources) {
        let imports = daemon_imports(module, text, &modules);
        assert!(
            !imports.contains(&"crate::daemon".into()),
            "{module} imports mod.rs, which starts all others"
        );
        left.push((module, imports));
    }
    while let Some(at) =
        left.iter().position(|(_, imports)| left.iter().all(|(other, _)| !imports.contains(other)))
    {
        left.remove(at);
    }
    assert!(left.is_empty(), "these files are in a circle, or import one: {left:#?}");
}

/// A new topic of the daemon is a type of its own.
#[test]
fn only_their_own_files_extend_the_loop_and_the_router() {
    for (name, text) in read_sources("src/daemon") {
        for (block, file) in [("impl Background", "/background.rs"), ("impl ControlApi", "/control/api.rs")] {
            assert!(!text.contains(block) || name.ends_with(file), "{name} has {block}");
        }
    }
}
