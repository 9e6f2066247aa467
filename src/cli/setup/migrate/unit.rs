//! Replaces `keepalived.service` by `haclusterd.service`, within one lease.

use crate::cli::{DEFAULT_CONFIG, Paths};
use crate::io::sys::command::{Account, command};
use crate::io::sys::systemd::service_of;
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use std::fs;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

const OLD: &str = "keepalived.service";
const NEW: &str = "haclusterd.service";
const DROP_IN: &str = "/etc/systemd/system/haclusterd.service.d/no-sandbox.conf";
const EXIT_TIMEOUT: Duration = Duration::from_secs(15);

/// Whether the old unit runs the daemon, or an interrupted [`replace`] has left no daemon.
pub(super) fn is_keepalived(paths: &Paths) -> bool {
    let is_old = match daemon(&paths.socket) {
        Some(pid) => {
            let cgroup =
                fs::read_to_string(format!("/proc/{}/cgroup", pid.as_raw_nonzero())).unwrap_or_default();
            service_of(&cgroup).is_some_and(|unit| unit == OLD)
        }
        None => Path::new(DROP_IN).exists(),
    };
    is_old && paths.config == Path::new(DEFAULT_CONFIG) && systemctl(&["cat", NEW]).is_ok()
}

/// Fails if the old unit has a drop-in that the new one lacks. It may bind the daemon to a service.
pub(super) fn check_overrides(paths: &Paths) -> Result<(), String> {
    let old = fs::read_dir(format!("/etc/systemd/system/{OLD}.d")).into_iter().flatten().flatten();
    for file in old.filter(|file| file.path().extension().is_some_and(|it| it == "conf")) {
        let new = Path::new(DROP_IN).with_file_name(file.file_name());
        if !new.exists() && is_keepalived(paths) {
            return Err(format!(
                "{} would no longer apply; write what you need of it to {}, which may be empty",
                file.path().display(),
                new.display()
            ));
        }
    }
    Ok(())
}

/// What changes about the start of the daemon.
pub(super) fn describe(paths: &Paths) -> String {
    match is_keepalived(paths) {
        true => format!("{NEW} replaces {OLD}; scripts keep their rights by {DROP_IN}"),
        false => format!(
            "the present start command runs the new file; you can replace it by {NEW} or `haclusterd run`"
        ),
    }
}

/// Returns once the new daemon votes.
pub(super) fn replace(socket: &Path) -> Result<(), String> {
    fs::create_dir_all(Path::new(DROP_IN).with_file_name(""))
        .and_then(|()| fs::write(DROP_IN, include_str!("no-sandbox.conf")))
        .map_err(|error| format!("cannot write {DROP_IN}: {error}"))?;
    systemctl(&["enable", NEW])?;
    systemctl(&["disable", OLD])?;

    if let Some(pid) = daemon(socket) {
        kill_process(pid, Signal::USR2).map_err(|error| format!("cannot end the daemon: {error}"))?;
        let began = Instant::now();
        while test_kill_process(pid).is_ok() && began.elapsed() < EXIT_TIMEOUT {
            std::thread::sleep(Duration::from_millis(2));
        }
    }
    systemctl(&["start", NEW]).map(drop)
}

/// Returns what `systemctl` prints.
fn systemctl(arguments: &[&str]) -> Result<String, String> {
    let words: Vec<String> = ["systemctl"].iter().chain(arguments).map(ToString::to_string).collect();
    let output = command(&words, Account::own())?.output().map_err(|error| format!("systemctl: {error}"))?;
    if !output.status.success() {
        let why = String::from_utf8_lossy(&output.stderr);
        return Err(format!("`{}` has failed: {}", words.join(" "), why.trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn daemon(socket: &Path) -> Option<Pid> {
    Some(rustix::net::sockopt::socket_peercred(UnixStream::connect(socket).ok()?).ok()?.pid)
}
