//! Decides whether keepalived, or haclusterd, rejects a file.

use haclusterd::config::keepalived::{Kind, Node, Read, read};
use haclusterd::io::sys::command::Account;
use std::path::Path;

/// Parts of keepalived's messages about its host or about other files. They do not count as a rejection.
const IGNORED_MESSAGES: [&str; 8] = [
    "SECURITY VIOLATION",
    "doesn't exist",
    "does not exist",
    "Non-existent interface",
    "unknown interface",
    "not found/accessible",
    "WARNING - script",
    "is not executable",
];

/// Whether `keepalived -t` found a mistake in the file.
pub fn is_rejected(exit: i32, messages: &str) -> bool {
    exit != 0 && (exit == 2 || rejections(messages).next().is_some())
}

/// The messages about mistakes in the file.
pub fn rejections(messages: &str) -> impl Iterator<Item = &str> {
    let is_ignored = |line: &str| IGNORED_MESSAGES.iter().any(|part| line.contains(part));
    messages.split(" | ").filter(move |line| !line.trim().is_empty() && !is_ignored(line))
}

/// Mistakes that haclusterd found and that keepalived should reject too. `keepalived -t` does not say that a user is missing.
pub fn complaints(read: &Read) -> Vec<String> {
    let mistakes = read.findings.all.iter().filter(|finding| {
        let is_mistake =
            matches!(finding.kind, Kind::Invalid | Kind::Fatal) || finding.what.ends_with(" has no block");
        is_mistake && !finding.what.contains("there is no user")
    });
    mistakes.map(ToString::to_string).collect()
}

pub fn node() -> Node {
    Node {
        name: "lb1".into(),
        listen: "127.0.0.1:7946".parse().unwrap(),
        has_account: |user| Account::find(user).is_ok(),
        interface_with: |_| None,
    }
}

/// Reads a keepalived.conf. `options` are those of `keepalived -t`: empty, or `-i ID`.
pub fn read_file(file: &Path, options: &str) -> Read {
    read(file, options.strip_prefix("-i ").unwrap_or("host"))
}
