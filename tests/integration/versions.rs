//! The version that `src/build.rs` gives a build, and the version of its packages.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use tempfile::TempDir;

/// Runs a line of shell in `dir`, without the user's settings for git and cargo's target directory.
fn try_shell(dir: &Path, line: &str) -> Output {
    let mut command = Command::new("sh");
    command.args(["-ec", line]).current_dir(dir).env_clear();
    for name in ["PATH", "HOME", "CARGO_HOME", "RUSTUP_HOME", "RUSTUP_TOOLCHAIN"] {
        command.envs(std::env::var_os(name).map(|value| (name, value)));
    }
    command.env("GIT_CONFIG_GLOBAL", "/dev/null").env("GIT_CONFIG_NOSYSTEM", "1");
    for name in ["GIT_AUTHOR_NAME", "GIT_AUTHOR_EMAIL", "GIT_COMMITTER_NAME", "GIT_COMMITTER_EMAIL"] {
        command.env(name, "test");
    }
    command.output().unwrap()
}

fn shell(dir: &Path, line: &str) -> String {
    let output = try_shell(dir, line);
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap().trim().into()
}

fn error_of(dir: &Path, line: &str) -> String {
    let output = try_shell(dir, line);
    assert!(!output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stderr).unwrap()
}

/// Returns a repository with the real scripts, and a program that only prints its version.
fn repository() -> (TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("main");
    for name in [
        ".gitattributes",
        "src/build.rs",
        "deploy/release/package-version.sh",
        "deploy/release/commit-time.sh",
    ] {
        fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
        fs::copy(Path::new(env!("CARGO_MANIFEST_DIR")).join(name), root.join(name)).unwrap();
    }
    let manifest = "package = { name = 'a', version = '1.2.3', edition = '2024', build = 'src/build.rs' }";
    fs::write(root.join("Cargo.toml"), format!("{manifest}\n[workspace]\n")).unwrap();
    fs::write(root.join("src/main.rs"), "fn main() { print!(env!(\"BUILD_VERSION\")) }").unwrap();
    fs::write(root.join("src/commit.txt"), "$Format:%H %D$\n$Format:%ct$\n").unwrap();
    shell(&root, "git init -q -b main; git add .; git commit -qm first");
    (dir, root)
}

const RUN: &str = "cargo run --quiet --offline";
const COMMIT: &str = "git commit -q --allow-empty -m next";

fn untagged(dir: &Path) -> String {
    format!("1.2.3+{}", &shell(dir, "git rev-parse HEAD")[..7])
}

#[test]
fn version_follows_commits_and_tags() {
    let (dir, main) = repository();
    shell(&main, "git worktree add -q -b topic/a ../worktree");
    for root in [main, dir.path().join("worktree")] {
        let version_after = |line: &str| shell(&root, &format!("{line} >&2; {RUN}"));
        for line in
            ["true", COMMIT, "git pack-refs --all", COMMIT, "git checkout -q HEAD~", "git tag v1.2.30"]
        {
            assert_eq!(version_after(line), untagged(&root), "{line}");
        }
        assert_eq!(shell(&root, "cargo build --offline -v 2>&1 | grep -c Fresh"), "1");
        assert_eq!(version_after("git tag -am release v1.2.3; git pack-refs --all"), "1.2.3");
        assert_eq!(version_after("git tag -d v1.2.3 v1.2.30"), untagged(&root));
    }
}

#[test]
fn source_without_its_repository_never_takes_the_enclosing_commit() {
    let (_dir, root) = repository();
    let export = root.join("export");
    let unpack = "mkdir -p export; git archive HEAD | tar -xm -C export";
    let exported = untagged(&root);
    shell(&root, &format!("{unpack}; {COMMIT}"));
    assert_eq!(shell(&export, RUN), exported);
    shell(&root, &format!("git tag v1.2.3; git tag other; {unpack}"));
    assert_eq!(shell(&export, RUN), "1.2.3");

    shell(&root, "cp src/commit.txt export/src/");
    assert_eq!(shell(&export, RUN), "1.2.3+unknown");
    assert_eq!(shell(&export, &format!("BUILD_COMMIT=0123456789abcdef {RUN}")), "1.2.3+0123456");
    assert_eq!(shell(&export, &format!("BUILD_COMMIT=v1.2.3 {RUN}")), "1.2.3");
    let error = error_of(&export, &format!("BUILD_COMMIT=v1.2.4 {RUN}"));
    assert!(error.contains("BUILD_COMMIT: expected 7 or more hex digits, or v1.2.3"), "{error}");
}

#[test]
fn versions_of_packages_rise_with_each_commit() {
    const SCRIPT: &str = "deploy/release/package-version.sh";
    let (dir, root) = repository();
    let next = |line: &str, version: &str| shell(&root, &format!("{line}; {SCRIPT} {version}"));
    let commit_at = |time: &str| format!("GIT_COMMITTER_DATE=2027-01-02T{time} {COMMIT}");
    assert_eq!(next(&commit_at("12:00:00+02:00"), "0.2.0+fffffff"), "0.2.0-20270102100000~fffffff");
    assert_eq!(next("true", "0.2.0"), "0.2.0-20270102100000");
    assert_eq!(next(&commit_at("11:00:00Z"), "0.2.0+0000000"), "0.2.0-20270102110000~0000000");

    shell(dir.path(), "git clone -q --depth 1 \"file://$PWD/main\" shallow");
    shell(&root, "git archive --prefix export/ HEAD | tar -xC ..");
    for copy in ["shallow", "export"] {
        assert_eq!(shell(&dir.path().join(copy), &format!("{SCRIPT} 0.2.0")), "0.2.0-20270102110000");
    }
    assert_eq!(shell(&root, &format!("PACKAGE_NUMBER=450 {SCRIPT} 0.2.0")), "0.2.0-450");
}

#[test]
fn all_missing_programs_are_named_before_a_build() {
    let error = error_of(env!("CARGO_MANIFEST_DIR").as_ref(), "PATH=/nowhere deploy/prerequisites.sh deb");
    for remedy in ["rustup", "install gcc", "install python3", "dpkg-deb"] {
        assert!(error.contains(remedy), "{error}");
    }
}
