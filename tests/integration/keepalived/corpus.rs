//! Compares what haclusterd reports about each file in tests/fixtures/keepalived with what keepalived 2.2.7 reported.

use super::verdict::{complaints, is_rejected, node, read_file};
use haclusterd::config::Config;
use haclusterd::config::keepalived::{Mode, to_toml};
use std::fs;
use std::path::{Path, PathBuf};

/// A file, with the result of `keepalived -t` for it.
pub struct Case {
    pub file: PathBuf,
    /// Options of `keepalived -t` for this file.
    pub options: String,
    /// Exit code of `keepalived -t`.
    pub exit: i32,
    messages: String,
}

pub fn cases() -> Vec<Case> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/keepalived");
    let oracle = fs::read_to_string(dir.join("oracle.tsv")).unwrap();
    let case = |line: &str| {
        let [file, options, exit, messages] = line.splitn(4, '\t').collect::<Vec<_>>().try_into().unwrap();
        Case {
            file: dir.join(file),
            options: options.into(),
            exit: exit.parse().unwrap(),
            messages: messages.into(),
        }
    };
    oracle.lines().skip(1).map(case).collect()
}

/// Files about which haclusterd and keepalived disagree, with the reason.
const EXPECTED_DIFFERENCES: [(&str, &str); 4] = [
    ("143-script-user-does-not-exist", "the user was missing on the host that ran keepalived"),
    ("174-include-under-condition-reads-twice", "haclusterd reads this file only once"),
    ("226-no-vips-wanted-newer-keyword", "keepalived 2.2.7 does not know this keyword yet"),
    (
        "232-namespace-missing-hides-the-rest",
        "haclusterd reads on, because the namespace may exist elsewhere",
    ),
];

/// Whether a signal ended keepalived. Then its messages do not count.
pub fn crashed(exit: i32) -> bool {
    exit > 128
}

#[test]
fn haclusterd_and_keepalived_reject_the_same_files() {
    let mut wrong = Vec::new();
    for case in cases().into_iter().filter(|case| !crashed(case.exit)) {
        let mut read = read_file(&case.file, &case.options);
        let _ = to_toml(&mut read, Mode::Vrrp, &node());
        let complaints = complaints(&read);
        let name = case.file.file_stem().unwrap().to_str().unwrap();
        let is_expected = EXPECTED_DIFFERENCES.iter().any(|(other, _)| *other == name);
        let differs = complaints.is_empty() == is_rejected(case.exit, &case.messages);
        if differs != is_expected {
            wrong.push(format!(
                "{name}: keepalived exits with {}: {}\n    haclusterd: {complaints:?}",
                case.exit, case.messages
            ));
        }
    }
    assert!(wrong.is_empty(), "{} differ:\n{}", wrong.len(), wrong.join("\n"));
}

#[test]
fn written_configurations_are_valid() {
    let mut wrong = Vec::new();
    for case in cases() {
        for mode in [Mode::Vrrp, Mode::Both, Mode::Cluster] {
            let mut read = read_file(&case.file, &case.options);
            if read.findings.is_fatal() {
                continue;
            }
            let text = to_toml(&mut read, mode, &node());
            if let Err(error) = Config::parse(&text, &case.file) {
                wrong.push(format!("{mode:?}: {error}\n{text}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{} are invalid:\n{}", wrong.len(), wrong.join("\n"));
}
