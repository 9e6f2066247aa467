//! Watches nginx's master process, which the pid file names. A pidfd reports its exit at once, without polling.
//!
//! A reload keeps the master. During a binary upgrade (USR2, then QUIT), two masters run for a while. When the old one exits, the pid
//! file already names the new one, so this does not count as an exit.

use super::super::worker::{BlockingWorker, WorkerError};
use super::closing::{self, Pace};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use std::fs;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::{Instant, sleep, timeout};

/// How often the pid file is read while no master runs. Reading it takes 20 µs.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the pid file may be empty: nginx first creates it and then writes it.
const EMPTY_FILE_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for finding the master. If the disk with the pid file hangs, that does not say whether nginx runs.
const FIND_TIMEOUT: Duration = Duration::from_secs(1);
/// Names of the programs that are an nginx. If the pid file names another program, it was left by a crash, and another process has got
/// the number.
pub(in crate::io::checks) const PROGRAMS: [&str; 3] = ["nginx", "openresty", "angie"];

/// Where to find the master's process ID.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Source {
    /// In this pid file.
    File(PathBuf),
    /// It is this number, as long as the process runs. The pid file is unknown.
    Pid(u32),
}

/// Watches the master.
pub(super) struct Master {
    worker: BlockingWorker<(), Result<(Pid, OwnedFd), String>>,
    source: Source,
    pace: Arc<Pace>,
    /// `None`: no master is known to run.
    process: Option<Process>,
    last_event: Option<MasterEvent>,
}

/// A change of the master. The texts say why it does not run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum MasterEvent {
    Running,
    /// It has closed its ports, and finishes its connections.
    Closing(String),
    /// It was running, and has exited.
    Exited(String),
    /// It was not running.
    Missing(String),
}

struct Process {
    pid: Pid,
    fd: AsyncFd<OwnedFd>,
}

impl Process {
    /// Returns once the process has exited, even if it is still a zombie.
    async fn exit(&self) {
        let _ = self.fd.ready(Interest::READABLE).await;
    }
}

impl Source {
    /// Returns the process ID, without checking that the process is an nginx.
    pub(crate) fn pid(&self) -> Option<u32> {
        match self {
            Source::File(path) => fs::read_to_string(path).ok()?.trim().parse().ok(),
            Source::Pid(pid) => Some(*pid),
        }
    }

    fn show(&self) -> String {
        match self {
            Source::File(path) => path.display().to_string(),
            Source::Pid(_) => "nginx".into(),
        }
    }

    /// Returns the master's process ID and a pidfd.
    ///
    /// # Errors
    /// If the process does not run or is not an nginx. An empty text means that the pid file is still empty.
    fn find(&self) -> Result<(Pid, OwnedFd), String> {
        let shown = self.show();
        let number = match self {
            Source::File(path) => fs::read_to_string(path)
                .map_err(|error| format!("{shown}: {error}; start nginx, or correct `pid_file`"))?,
            Source::Pid(pid) => pid.to_string(),
        };
        let number = number.trim();
        if number.is_empty() {
            return Err(String::new());
        }
        let pid = number.parse().ok().and_then(Pid::from_raw);
        let pid = pid.ok_or_else(|| format!("{shown} does not contain a process ID"))?;
        let not_running = || format!("process {number} of {shown} is not running");
        let fd = pidfd_open(pid, PidfdFlags::NONBLOCK).map_err(|_| not_running())?;
        if has_exited(&fd) {
            return Err(not_running()); // a zombie
        }
        // Read while the pidfd is open, so that the number still belongs to the same process.
        let program = fs::read_to_string(format!("/proc/{number}/comm")).map_err(|_| not_running())?;
        if !PROGRAMS.iter().any(|known| program.starts_with(known)) {
            return Err(format!("process {number} of {shown} is {}, not nginx", program.trim()));
        }
        Ok((pid, fd))
    }
}

impl Master {
    pub(crate) fn new(source: Source, pace: Arc<Pace>) -> Master {
        let worker_source = source.clone();
        let worker =
            BlockingWorker::new("nginx pid", move |(), result| drop(result.send(worker_source.find())));
        Master { worker, source, pace, process: None, last_event: None }
    }

    /// Waits for the next change. The first call returns the current state. Must not be canceled.
    pub(crate) async fn next_event(&mut self) -> MasterEvent {
        let mut empty_since = None;
        loop {
            let event = match self.process.take() {
                Some(process) => self.watch(process).await,
                None => match self.find().await {
                    Some(Ok(())) => MasterEvent::Running,
                    Some(Err(reason)) if !reason.is_empty() => MasterEvent::Missing(reason),
                    Some(Err(_)) => {
                        let since = *empty_since.get_or_insert_with(Instant::now);
                        if since.elapsed() < EMPTY_FILE_TIMEOUT {
                            sleep(POLL_INTERVAL).await;
                            continue;
                        }
                        MasterEvent::Missing(format!(
                            "{} is empty: check that nginx runs",
                            self.source.show()
                        ))
                    }
                    None => continue,
                },
            };
            if self.is_new(&event) {
                self.last_event = Some(event.clone());
                return event;
            }
            if self.process.is_none() {
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Waits until a running master closes its ports, exits, or is replaced while it finishes its connections.
    async fn watch(&mut self, process: Process) -> MasterEvent {
        let pid = process.pid.as_raw_nonzero();
        let name = format!("process {pid} of {}", self.source.show());

        if matches!(self.last_event, Some(MasterEvent::Closing(_))) {
            while timeout(POLL_INTERVAL, process.exit()).await.is_err() {
                self.find().await;
                if self.process.as_ref().is_some_and(|found| found.pid != process.pid) {
                    return MasterEvent::Running;
                }
            }
        } else {
            tokio::select! {
                biased;
                () = process.exit() => {}
                () = closing::until_closed(pid.get().unsigned_abs(), self.pace.clone()) => {
                    self.process = Some(process);
                    return MasterEvent::Closing(format!("{name} is stopping, and has closed its ports"));
                }
            }
        }

        if self.is_running().await {
            MasterEvent::Running
        } else {
            MasterEvent::Exited(format!("{name} has exited"))
        }
    }

    /// Whether the event changes the state. After `Exited`, `Missing` does not.
    fn is_new(&self, event: &MasterEvent) -> bool {
        use MasterEvent::{Exited, Missing, Running};
        let is_known = matches!(
            (&self.last_event, event),
            (Some(Exited(_) | Missing(_)), Missing(_)) | (Some(Running), Running)
        );
        !is_known
    }

    /// Whether the master runs now.
    pub(crate) async fn is_running(&mut self) -> bool {
        matches!(self.find().await, Some(Ok(())))
    }

    /// Looks for the master, and remembers it in `process`. Returns `None` if the pid file cannot be read now, because a disk hangs.
    async fn find(&mut self) -> Option<Result<(), String>> {
        self.process = None;
        let found = match self.worker.run((), FIND_TIMEOUT).await {
            Ok(found) => found,
            Err(WorkerError::Hangs) => return None,
            Err(WorkerError::NoThread(reason)) => {
                sleep(FIND_TIMEOUT).await;
                Err(reason)
            }
        };
        Some(found.and_then(|(pid, fd)| {
            let fd = readiness(fd).map_err(|error| error.to_string())?;
            self.process = Some(Process { pid, fd });
            Ok(())
        }))
    }
}

/// Whether the process of a pidfd has exited.
pub(in crate::io::checks) fn has_exited(fd: &OwnedFd) -> bool {
    let mut fds = [PollFd::new(fd, PollFlags::IN)];
    poll(&mut fds, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
}

/// Lets tokio wait until a descriptor is readable. A pidfd is readable once its process has exited.
pub(in crate::io::checks) fn readiness(fd: OwnedFd) -> std::io::Result<AsyncFd<OwnedFd>> {
    crate::io::watch_for(fd, Interest::READABLE)
}
