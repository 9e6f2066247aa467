//! Distinguishes an nginx that is saturated from one that hangs, after a request has failed.
//!
//! At its limit, nginx closes new connections at once or lets them wait. If it hangs, they wait too. A worker is at its limit if it has
//! used up its connections or files, or if the error log says so. A worker hangs if it is stopped, waits for a disk, or has not run for
//! longer than nginx ever pauses.
//!
//! Everything here can block, so a `BlockingWorker` runs it.

use super::super::http::FailureKind;
use super::master::Source;
use super::processes::{self, State, cpu_time};
use rustix::fs::{Mode, OFlags};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Maximum number of bytes read of the error log after one request.
const MAX_LOG: u64 = 64 * 1024;
/// A worker that has not run for this long hangs. nginx itself pauses for 500 ms when it has no file left for a new connection.
const MAX_PAUSE: Duration = Duration::from_millis(600);

/// What is needed to find out whether an nginx is at its limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Limits {
    pub master: Source,
    /// `None`: nginx's configuration is unknown.
    pub worker_connections: Option<u32>,
    pub error_logs: Vec<PathBuf>,
}

/// The state of the workers and error logs before a request.
pub(super) struct Workers {
    limits: Limits,
    /// For each process ID, the CPU time in nanoseconds, and since when it has not changed.
    cpu_times: BTreeMap<u32, (u64, Instant)>,
    /// Lengths of the error logs in bytes.
    log_lengths: Vec<u64>,
}

/// The result of [`Workers::record`].
#[derive(Default)]
pub(super) struct Recorded {
    /// Number of workers.
    pub workers: usize,
    /// The limit because of which nginx has turned a client away since the call before.
    pub turned_away: Option<String>,
}

impl Workers {
    pub(crate) fn new(limits: Limits) -> Workers {
        Workers { limits, cpu_times: BTreeMap::new(), log_lengths: Vec::new() }
    }

    /// Records the current state. Call this before each request.
    pub(crate) fn record(&mut self) -> Recorded {
        let now = Instant::now();
        let old = std::mem::take(&mut self.cpu_times);
        for pid in worker_pids(&self.limits.master) {
            let Some(time) = cpu_time(pid) else { continue };
            let since = old.get(&pid).filter(|(before, _)| *before == time).map_or(now, |(_, since)| *since);
            self.cpu_times.insert(pid, (time, since));
        }
        let length = |path: &PathBuf| fs::metadata(path).map_or(0, |meta| meta.len());
        let lengths: Vec<u64> = self.limits.error_logs.iter().map(length).collect();
        // nginx also reports when it closes idle connections to make room.
        let find = || self.logged(|message| !message.contains("reusing connections"));
        let turned_away = (lengths != self.log_lengths).then(find).flatten();
        self.log_lengths = lengths;
        Recorded { workers: self.cpu_times.len(), turned_away }
    }

    /// Call this after a request has failed. Returns which limit was reached, or `None` if the failure has another cause.
    pub(crate) fn limit_reached(&self, kind: FailureKind) -> Option<String> {
        // A guessed limit can explain a closed connection, but must not excuse a worker that hangs.
        let guess = (kind == FailureKind::Closed).then_some(super::conf::WORKER_CONNECTIONS);
        let connections = self.limits.worker_connections.or(guess);
        let full_worker = |is_candidate: &dyn Fn(u32) -> bool| {
            self.cpu_times
                .keys()
                .filter(|pid| is_candidate(**pid))
                .find_map(|pid| self.limit_of(*pid, connections))
        };
        match kind {
            FailureKind::Other => None,
            // A worker that closes a connection does not hang.
            FailureKind::Closed => full_worker(&|_| true).or_else(|| self.logged_limit()),
            FailureKind::TimedOut if self.cpu_times.keys().any(|pid| is_blocked(*pid)) => None,
            FailureKind::TimedOut => {
                let is_active = |pid| self.is_active(pid);
                let any_active = || self.cpu_times.keys().any(|pid| is_active(*pid));
                full_worker(&is_active).or_else(|| self.logged_limit().filter(|_| any_active()))
            }
        }
    }

    /// Whether a worker has run since the request, or shortly before it.
    fn is_active(&self, pid: u32) -> bool {
        let Some((before, since)) = self.cpu_times.get(&pid) else { return false };
        cpu_time(pid).is_some_and(|now| now > *before) || since.elapsed() < MAX_PAUSE
    }

    /// Returns which limit a worker has reached. `None` also if the daemon may not see the worker's files, for which it needs
    /// CAP_SYS_PTRACE. Then only the error log shows the limit.
    fn limit_of(&self, pid: u32, connections: Option<u32>) -> Option<String> {
        let files = processes::open_files(pid)?;
        let (sockets, files) = (processes::socket_inodes(&files).len() as u64, files.len() as u64);
        let max_files = file_limit(pid);
        // 90 %, because nginx needs a few connections itself, and each worker has a socket to every other one.
        if let Some(connections) = connections.filter(|max| sockets * 10 >= u64::from(*max) * 9) {
            return Some(format!("worker {pid} has {sockets} of {connections} worker_connections in use"));
        }
        let is_near = max_files.is_some_and(|max| files + 8 >= max);
        is_near.then(|| format!("worker {pid} has {files} of {} files open", max_files.unwrap_or_default()))
    }

    /// Returns the first message about a limit in the error logs since the request.
    fn logged_limit(&self) -> Option<String> {
        self.logged(|_| true)
    }

    /// Returns the first message about a limit that counts, in the error logs since they were recorded.
    fn logged(&self, counts: fn(&String) -> bool) -> Option<String> {
        let logs = self.limits.error_logs.iter().zip(&self.log_lengths);
        logs.filter_map(|(path, from)| tail(path, *from))
            .find_map(|text| text.lines().filter_map(limit_message).find(counts))
    }
}

/// Returns the message of a line such as `2026/11/25 14:00:00 [alert] 7#7: 512 worker_connections are not enough`, if it is about a
/// limit. Ignores such texts inside other messages, because they can come from a client's request.
fn limit_message(line: &str) -> Option<String> {
    let (_, text) = line.split_once("#").and_then(|(_, rest)| rest.split_once(": "))?;
    let text = text.strip_prefix('*').and_then(|rest| rest.split_once(' ')).map_or(text, |(_, rest)| rest);
    let after_number = text.trim_start_matches(|c: char| c.is_ascii_digit());
    let no_connections =
        after_number.len() < text.len() && after_number.starts_with(" worker_connections are not enough");
    let no_files = text.starts_with("accept4() failed (24:") || text.starts_with("accept() failed (24:");
    (no_connections || no_files).then(|| text.chars().take(200).collect())
}

/// Returns the process IDs of the master's children.
fn worker_pids(master: &Source) -> Vec<u32> {
    master.pid().map(processes::children).unwrap_or_default()
}

/// Whether a process is stopped or waits for a disk.
fn is_blocked(pid: u32) -> bool {
    matches!(processes::state(pid), State::Stopped | State::Blocked)
}

/// Returns how many files a process can have open. `None`: unlimited or unknown.
fn file_limit(pid: u32) -> Option<u64> {
    let limits = fs::read_to_string(format!("/proc/{pid}/limits")).ok()?;
    let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"))?;
    line.split_whitespace().next()?.parse().ok()
}

/// Returns the end of a log, from a position in bytes. `None` if it is not a regular file: a user who can write to its directory could
/// put a pipe there.
fn tail(path: &Path, from: u64) -> Option<String> {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut file = File::from(rustix::fs::open(path, flags, Mode::empty()).ok()?);
    let meta = file.metadata().ok().filter(fs::Metadata::is_file)?;
    let end = meta.len();
    // If the log has become shorter, it is a new one.
    let from = if from > end { 0 } else { from.max(end.saturating_sub(MAX_LOG)) };
    file.seek(SeekFrom::Start(from)).ok()?;
    let mut bytes = Vec::new();
    file.take(MAX_LOG).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_messages_of_nginx_itself_count() {
        let message = |text: &str| limit_message(&format!("2026/11/25 14:00:00 [alert] 7#7: {text}"));
        assert_eq!(
            message("512 worker_connections are not enough").unwrap(),
            "512 worker_connections are not enough"
        );
        assert!(message("*31 512 worker_connections are not enough while connecting").is_some());
        assert!(message("accept4() failed (24: Too many open files)").is_some());
        for quoted in [
            "*9 open() \"/x/9 worker_connections are not enough\" failed (2: No such file or directory)",
            "*9 open() \"/x\" failed (24: Too many open files)",
            "worker_connections are not enough",
        ] {
            assert_eq!(message(quoted), None, "{quoted}");
        }
    }
}
