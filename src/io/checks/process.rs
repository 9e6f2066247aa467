//! Checks that enough processes of a program run. The exit of a process is noticed at once, by a pidfd, and a new process at the
//! next interval. A process that stays stopped or frozen does not count.

use super::nginx::master::{has_exited, readiness};
use super::nginx::processes::{self, State};
use super::worker::BlockingWorker;
use crate::config::secret::shown_command;
use crate::config::{Check, Process, Programs};
use crate::engine::health::Outcome;
use futures::future::select_all;
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use std::collections::BTreeMap;
use std::fs;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::Interval;

/// Maximum number of pidfds. If more processes run, the exit of the others is noticed at the next interval.
const MAX_WATCHED: usize = 64;
/// A stopped process still counts for this long, because a snapshot or a debugger may only stop it for a moment.
const STOP_TIME: Duration = Duration::from_millis(1500);

pub(super) struct Checker {
    process: Process,
    /// Finds the processes. Reading `/proc` can hang, as `ps` does.
    worker: BlockingWorker<(), Vec<OwnedFd>>,
    timeout: Duration,
    watched: Vec<AsyncFd<OwnedFd>>,
}

impl Checker {
    pub(crate) fn new(check: &Check, process: Process) -> Checker {
        let programs = process.programs.clone();
        let mut stops = Stops::default();
        let worker = BlockingWorker::new(&check.name, move |(), result| {
            let (pids, fds) = find(&programs);
            stops.update(&pids);
            let running = pids.iter().zip(fds).filter(|(pid, _)| !stops.has_lasted(**pid));
            let _ = result.send(running.map(|(_, fd)| fd).collect());
        });
        Checker { process, worker, timeout: check.timeout, watched: Vec::new() }
    }
}

impl super::Checker for Checker {
    async fn next(&mut self, schedule: &mut Interval) -> Outcome {
        let exits = self.watched.iter().map(|fd| Box::pin(fd.ready(Interest::READABLE)));
        if self.watched.is_empty() {
            schedule.tick().await;
        } else {
            tokio::select! {
                _ = select_all(exits) => {}
                _ = schedule.tick() => {}
            }
        }
        let running = match self.worker.run((), self.timeout).await {
            Ok(running) => running,
            Err(error) => return Outcome::Fail(error.describe("reading /proc hangs")),
        };
        let count = u32::try_from(running.len()).unwrap_or(u32::MAX);
        self.watched = running.into_iter().take(MAX_WATCHED).filter_map(|fd| readiness(fd).ok()).collect();
        outcome(&self.process, count)
    }
}

/// The processes that a signal, a debugger or the freezer has stopped, each with its CPU time, and since when it has that.
#[derive(Default)]
struct Stops(BTreeMap<u32, (Option<u64>, Instant)>);

impl Stops {
    fn update(&mut self, pids: &[u32]) {
        let before = std::mem::take(&mut self.0);
        for &pid in pids {
            if processes::state(pid) != State::Stopped {
                continue;
            }

            // Under strace, a process is stopped most of the time, but it works.
            let cpu_time = processes::cpu_time(pid);
            let since = match before.get(&pid) {
                Some(&(earlier, since)) if earlier == cpu_time => since,
                _ => Instant::now(),
            };
            self.0.insert(pid, (cpu_time, since));
        }
    }

    fn has_lasted(&self, pid: u32) -> bool {
        self.0.get(&pid).is_some_and(|(_, since)| since.elapsed() >= STOP_TIME)
    }
}

/// Compares the number of processes with the quorum.
fn outcome(Process { programs, quorum, .. }: &Process, count: u32) -> Outcome {
    let name = match programs {
        Programs::Named(name) => name.as_str(),
        Programs::Called(words) => shown_command(words),
    };
    match count {
        count if count < *quorum.start() => Outcome::Fail(format!(
            "{count} processes of {name} are running, at least {} needed",
            quorum.start()
        )),
        count if count > *quorum.end() => Outcome::Fail(format!(
            "{count} processes of {name} are running, at most {} allowed",
            quorum.end()
        )),
        _ => Outcome::Pass,
    }
}

/// Returns the ID and a pidfd of each running process of the program. Zombies do not count.
fn find(programs: &Programs) -> (Vec<u32>, Vec<OwnedFd>) {
    let numbers = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = numbers.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let open = |pid: i32| {
        let fd =
            matches(programs, pid).then(|| pidfd_open(Pid::from_raw(pid)?, PidfdFlags::NONBLOCK).ok())??;
        (!has_exited(&fd)).then_some((pid.unsigned_abs(), fd))
    };
    pids.filter_map(open).collect()
}

/// Whether a process runs the program.
fn matches(programs: &Programs, pid: i32) -> bool {
    let read = |file: &str| fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default();
    match programs {
        Programs::Named(name) => read("comm").strip_suffix(b"\n") == Some(name.as_bytes()),
        Programs::Called(words) => {
            let command_line = read("cmdline");
            let arguments = command_line.split(|byte| *byte == 0).take(words.len() + 1);
            arguments.eq(words.iter().map(String::as_bytes).chain([&b""[..]]))
        }
    }
}
