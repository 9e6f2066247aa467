//! Separate clocks for each host. Each one seems to have booted at another time, so a timestamp of one host means
//! nothing on another. Its wall clock can be stepped while the daemon runs.
//!
//! Time namespaces do not cover the wall clock, and libfaketime 0.9.10 breaks sleeps until an absolute time. So
//! `wall.c` replaces the daemon's `clock_gettime`.

use crate::node::Node;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/lab/nemesis/wall.c");

/// Gives the node its own clocks. Call this before the daemon starts.
pub fn give_own_clocks(node: &mut Node) {
    // All hosts share the library, because a virtual machine compiles slowly.
    let library = node.log_file().parent().unwrap().with_file_name("wall.so");
    if !library.exists() {
        compile(SOURCE, &library);
    }
    step(node, 0);
    let boot = node.host * 1_000_000;
    let other_boot = ["unshare", "--time", &format!("--boottime={boot}"), &format!("--monotonic={boot}")];
    let wall_clock = [
        "env",
        &format!("LD_PRELOAD={}", library.display()),
        &format!("WALL_CLOCK={}", shift_file(node).display()),
    ];
    // User-Mode Linux has no time namespaces.
    let other_boot = if Path::new("/proc/self/ns/time").exists() { &other_boot[..] } else { &[] };
    node.wrapper = [other_boot, &wall_clock].concat().into_iter().map(str::to_owned).collect();
}

/// Sets the difference between the daemon's wall clock and the real one.
pub fn step(node: &Node, seconds: i64) {
    // The file is never truncated, because the daemon has it mapped into memory.
    let mut file =
        fs::OpenOptions::new().write(true).create(true).truncate(false).open(shift_file(node)).unwrap();
    file.write_all(&seconds.to_ne_bytes()).unwrap();
}

fn shift_file(node: &Node) -> PathBuf {
    node.log_file().with_file_name("wall-clock")
}

/// Makes a library for LD_PRELOAD.
pub fn compile(source: &str, library: &Path) {
    let mut command = Command::new("cc");
    command.args(["-shared", "-fPIC", "-O1", "-Wall", "-o"]).arg(library).arg(source);
    let done = command.output().expect("a C compiler is installed, as the daemon's build needs one");
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
}
