//! tests/run.sh gives each test a session with a high priority. A program that detaches starts a new session, which has the
//! default priority. Beside other tests, it would then wait for the processors for seconds.

use rustix::process::{Pid, getpid};
use std::fs;

/// Gives the session of a detached program the priority of this test.
pub fn pass_priority_to(program: Pid) {
    // The program may have ended, and not every kernel or user can do this.
    let _ = fs::write(autogroup_file(program), niceness(getpid()).to_string());
}

/// The niceness of the process's session, or 0 if the kernel does not show one.
pub fn niceness(process: Pid) -> i8 {
    let line = fs::read_to_string(autogroup_file(process)).unwrap_or_default();
    line.split_once(" nice ").map_or(0, |(_, value)| value.trim_end().parse().unwrap())
}

fn autogroup_file(process: Pid) -> String {
    format!("/proc/{}/autogroup", process.as_raw_nonzero())
}
