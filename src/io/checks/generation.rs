//! Follows a reload of nginx or HAProxy in `/proc`. Both can refuse files that pass their test, and tell only their log.
//!
//! Both masters block their signals while they load files, start new workers after a success, and then tell the old ones to stop.

use super::nginx::processes::{self, State};
use super::nginx::reload::ErrorLogs;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

/// A reload may take this long, besides three times as long as the test. Both servers try for over 2 s to bind an address.
const TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// HAProxy reads from a pipe before it blocks its signals, so a refusal must last this long.
const REFUSAL_TIME: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Server {
    Nginx,
    Haproxy,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Phase {
    /// The master has read no file.
    Untouched,
    Loading,
    /// The master has read files, and is idle without a new worker.
    Idle,
    /// nginx has logged this reason.
    Logged(String),
    BothAccept,
    Done,
    Exited,
}

/// Who has begun a reload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The daemon has asked this very master.
    Daemon,
    /// An operator's command has ended. It may have restarted the server, or reloaded something else.
    Command,
}

/// The workers that a master has before a reload.
pub(crate) struct Generation {
    server: Server,
    master: u32,
    workers: Vec<u32>,
    reads: Option<u64>,
    /// The listeners of HAProxy's newest worker. It keeps its title when it stops accepting.
    listeners: Vec<u32>,
    logs: ErrorLogs,
}

impl Generation {
    /// This can block.
    pub(super) fn of(server: Server, master: u32, logs: ErrorLogs) -> Generation {
        let workers = processes::children(master);
        let mut listeners = Vec::new();
        if let (Server::Haproxy, Some(&newest)) = (server, workers.last()) {
            listeners.extend(processes::listeners(newest, &sockets(newest)).iter().map(|it| it.inode));
        }
        Generation { server, master, workers, reads: processes::own_reads(master), listeners, logs }
    }

    /// Waits until only new workers accept connections. `test_time`: how long the test of the files has taken.
    pub(crate) async fn await_next(mut self, cause: Cause, test_time: Duration) -> Result<(), String> {
        let (name, log) = match self.server {
            Server::Nginx => ("nginx", "error log"),
            Server::Haproxy => ("HAProxy", "log"),
        };
        let limit = TIMEOUT + 3 * test_time;
        let (end, mut idle_since) = (Instant::now() + limit, Instant::now());
        loop {
            let looked = spawn_blocking(move || (self.phase(), self)).await;
            let phase;
            (phase, self) = looked.map_err(|error| error.to_string())?;
            if phase != Phase::Idle {
                idle_since = Instant::now();
            }

            let is_late = Instant::now() >= end;
            match phase {
                Phase::Done => return Ok(()),
                Phase::Untouched | Phase::Exited if cause == Cause::Command => return Ok(()),
                // An old worker that has not reacted for so long hangs, and accepts nothing either.
                Phase::BothAccept if is_late => return Ok(()),
                Phase::Logged(error) => return Err(error),
                Phase::Exited => return Err(format!("{name} has exited during its reload: see its {log}")),
                Phase::Idle if idle_since.elapsed() >= REFUSAL_TIME => {
                    return Err(format!(
                        "{name} has refused the reload, for example because a port is in use: see its {log}"
                    ));
                }
                _ if is_late => {
                    let seconds = limit.as_secs();
                    return Err(format!(
                        "{name} has started no new workers within {seconds} s: see its {log}"
                    ));
                }
                _ => sleep(POLL_INTERVAL).await,
            }
        }
    }

    fn phase(&mut self) -> Phase {
        if processes::state(self.master) == State::Exited {
            return Phase::Exited;
        }

        let is_idle = processes::is_idle(self.master);
        let has_new = processes::children(self.master).iter().any(|pid| !self.workers.contains(pid));
        if has_new && !self.accepts() {
            Phase::Done
        } else if let Some(error) = self.logs.refusal(self.master) {
            Phase::Logged(error)
        } else if has_new {
            Phase::BothAccept
        } else if !is_idle {
            Phase::Loading
        } else if processes::own_reads(self.master) == self.reads {
            Phase::Untouched
        } else {
            Phase::Idle
        }
    }

    fn accepts(&self) -> bool {
        match (self.server, self.workers.last()) {
            (Server::Nginx, _) => self.workers.iter().any(|pid| processes::accepting(*pid).is_some()),
            (Server::Haproxy, Some(newest)) if !self.listeners.is_empty() => {
                let open = sockets(*newest);
                self.listeners.iter().all(|inode| open.contains(inode))
            }
            (Server::Haproxy, _) => false,
        }
    }
}

fn sockets(pid: u32) -> Vec<u32> {
    processes::first_sockets(pid).collect()
}
