//! Determines the version of this build (see `src/release.rs`), and sets the options of debug builds.

use std::env;
use std::fs;
use std::path::Path;
use std::process::Command;

/// Number of hex digits of the commit in a version.
const DIGITS: usize = 7;

fn main() {
    println!("cargo::rustc-env=BUILD_VERSION={}", version());
    // See `src/test_build.rs`.
    println!("cargo::rustc-check-cfg=cfg(test_build)");
    if env::var("PROFILE").is_ok_and(|profile| profile == "debug") {
        println!("cargo::rustc-cfg=test_build");
        // The tests start these large programs thousands of times. At a fixed address, they need no relocation.
        println!("cargo::rustc-link-arg=-no-pie");
    }
}

/// Returns `X.Y.Z` for the tag `vX.Y.Z`, and otherwise `X.Y.Z+COMMIT` or `X.Y.Z+unknown`.
fn version() -> String {
    let number = env::var("CARGO_PKG_VERSION").unwrap_or_default();
    let tag = format!("v{number}");
    // The commit, and then its tags.
    let names = from_environment(&tag).or_else(from_export).or_else(from_git).unwrap_or_default();
    if names.split_whitespace().any(|name| name.trim_end_matches(',') == tag) {
        return number;
    }
    format!("{number}+{}", names.get(..DIGITS).unwrap_or("unknown"))
}

fn from_environment(tag: &str) -> Option<String> {
    println!("cargo::rerun-if-env-changed=BUILD_COMMIT");
    let name = env::var("BUILD_COMMIT").ok().filter(|name| !name.is_empty())?;
    if name != tag && !is_commit(&name) {
        println!("cargo::error=BUILD_COMMIT: expected {DIGITS} or more hex digits, or {tag}, got {name:?}");
        return None;
    }
    Some(name.to_ascii_lowercase())
}

/// `git archive` fills in the file, because .gitattributes says so.
fn from_export() -> Option<String> {
    println!("cargo::rerun-if-changed=src/commit.txt");
    let text = fs::read_to_string("src/commit.txt").ok()?;
    is_commit(text.split_whitespace().next()?).then_some(text)
}

fn from_git() -> Option<String> {
    let commit = git(&["rev-parse", "--verify", "HEAD"])?;
    watch_refs();
    Some(format!("{commit} {}", git(&["tag", "--points-at", "HEAD"])?))
}

/// Makes cargo run this script again after a commit, a checkout, or a change of the tags.
fn watch_refs() {
    let path = |name: &str| git(&["rev-parse", "--git-path", name]);
    let common = git(&["rev-parse", "--git-common-dir"]).map(|dir| dir + "/reftable");
    let paths = ["HEAD", "packed-refs", "refs/tags", "reftable"].map(path);
    // For a missing file, cargo would run the script in every build.
    for path in paths.into_iter().chain([common]).flatten().filter(|path| Path::new(path).exists()) {
        println!("cargo::rerun-if-changed={path}");
    }
    // A packed branch has no file until its next commit creates one. Its directory shows that change.
    if let Some(branch) = git(&["symbolic-ref", "HEAD"]).and_then(|branch| path(&branch))
        && let Some(existing) = Path::new(&branch).ancestors().find(|path| path.exists())
    {
        println!("cargo::rerun-if-changed={}", existing.display());
    }
}

/// Returns git's output. `None`: git is not installed, or has failed.
fn git(arguments: &[&str]) -> Option<String> {
    // Without `--git-dir`, git would also find a repository that only encloses this source.
    let output = Command::new("git").arg("--git-dir=.git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().into())
}

fn is_commit(name: &str) -> bool {
    name.len() >= DIGITS && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}
