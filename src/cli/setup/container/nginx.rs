//! The container's nginx: writes its list of servers, starts it again when it dies, and stops it after the daemon.

use crate::cli::output::print;
use crate::io::sys::command::{self, Account};
use rustix::process::{Pid, PidfdFlags, Signal, kill_process_group, pidfd_open, pidfd_send_signal};
use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

const PROGRAM: &str = "/usr/sbin/nginx";
/// File with the `server` lines of `SERVERS`. The image's nginx.conf includes it.
const SERVERS_FILE: &str = "/run/haclusterd/servers.conf";
/// Minimum time between two starts of nginx.
const RESTART_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn is_installed() -> bool {
    Path::new(PROGRAM).exists()
}

fn command() -> Result<Command, String> {
    let mut command = command::command(&[PROGRAM, "-g", "daemon off;"].map(str::to_owned), Account::own())?;
    command.env_remove("HACLUSTERD_TOKEN");
    Ok(command)
}

/// Writes the list of servers, and tests the whole configuration with `nginx -t`.
pub(super) fn prepare(servers: Option<&str>) -> Result<(), String> {
    let failed = |error: io::Error| format!("{SERVERS_FILE}: {error}");
    match (servers, Path::new(SERVERS_FILE).parent()) {
        (Some(servers), Some(parent)) => {
            fs::create_dir_all(parent).and_then(|()| fs::write(SERVERS_FILE, servers)).map_err(failed)?;
        }
        // Removes the servers of an earlier start.
        _ => drop(fs::remove_file(SERVERS_FILE)),
    }
    let tested = command()?.arg("-t").output().map_err(|error| format!("{PROGRAM}: {error}"))?;
    if tested.status.success() {
        return Ok(());
    }
    let message = String::from_utf8_lossy(&tested.stderr);
    let remedy = match message.contains(SERVERS_FILE) && servers.is_none() {
        true => {
            "SERVERS is missing: set it, for example to \"server 10.0.0.21:80; server 10.0.0.22:80;\", or mount \
             your own /etc/nginx/nginx.conf"
        }
        false => "correct SERVERS, or the nginx.conf that you mount",
    };
    Err(format!("nginx refuses its configuration: {}\n{remedy}", message.trim_end()))
}

/// A thread that starts nginx, and starts it again whenever it ends.
pub(super) struct Keeper {
    state: Arc<Mutex<State>>,
    thread: JoinHandle<()>,
}

enum State {
    /// nginx has not been started yet, or has just died.
    Stopped,
    Running(OwnedFd),
    /// nginx must not be started again.
    Finished,
}

impl Keeper {
    pub(crate) fn start() -> Keeper {
        let state = Arc::new(Mutex::new(State::Stopped));
        let shared = state.clone();
        Keeper { state, thread: thread::spawn(move || keep_running(&shared)) }
    }

    /// Stops nginx for good. `gently`: nginx accepts no new connections, and ends after its last request.
    pub(crate) fn finish(self, gently: bool) {
        let before = std::mem::replace(
            &mut *self.state.lock().unwrap_or_else(PoisonError::into_inner),
            State::Finished,
        );
        if let State::Running(nginx) = before {
            let _ = pidfd_send_signal(nginx, if gently { Signal::QUIT } else { Signal::TERM });
        }
        let _ = self.thread.join();
    }
}

fn keep_running(state: &Mutex<State>) {
    loop {
        let started_at = Instant::now();
        let started = {
            let mut state = state.lock().unwrap_or_else(PoisonError::into_inner);
            if matches!(*state, State::Finished) {
                return;
            }
            start().map(|(child, fd)| {
                *state = State::Running(fd);
                child
            })
        };
        let reason = match started {
            Ok(mut child) => {
                let ended = child.wait().map_or_else(|error| error.to_string(), |status| status.to_string());
                // If the master was killed, its workers still run, and would block the ports for the next nginx.
                let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
                ended
            }
            Err(error) => error.to_string(),
        };
        let mut state = state.lock().unwrap_or_else(PoisonError::into_inner);
        if matches!(*state, State::Finished) {
            return;
        }
        *state = State::Stopped;
        drop(state);
        print::error(&format!("nginx has ended ({reason}); starting it again"));
        thread::sleep(RESTART_INTERVAL.saturating_sub(started_at.elapsed()));
    }
}

/// Starts nginx in its own process group, so that Ctrl-C in a terminal does not stop it before the daemon.
fn start() -> io::Result<(Child, OwnedFd)> {
    let child = command().map_err(io::Error::other)?.process_group(0).spawn()?;
    let fd = pidfd_open(Pid::from_child(&child), PidfdFlags::empty())?;
    Ok((child, fd))
}
