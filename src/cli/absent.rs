//! Explains why the daemon does not run, and what to do.

use super::output::human;
use super::{Paths, SourceArgs};
use crate::daemon::failure;
use crate::daemon::start::Files;
use crate::io::api::control::ControlError;
use crate::io::cluster::state;
use std::io::ErrorKind;
use std::sync::OnceLock;

/// The paths of the command that runs. Most commands only pass the socket around.
pub(super) static PATHS: OnceLock<Paths> = OnceLock::new();

/// The text of the error. If the daemon does not run because it cannot start, that says why.
pub(super) fn describe(error: &ControlError) -> String {
    let cause = PATHS.get().filter(|_| is_absent(error)).and_then(cause);
    cause.map_or_else(|| error.to_string(), |cause| format!("haclusterd is not running: {cause}"))
}

pub(super) fn is_absent(error: &ControlError) -> bool {
    matches!(error, ControlError::NotRunning(_) | ControlError::Stale(_))
}

/// Whether this host is in no cluster, and has run no keepalived.conf.
pub(super) fn is_new_host(paths: &Paths) -> bool {
    state::is_unused(&paths.state_dir) && !runs_keepalived_conf(paths)
}

fn runs_keepalived_conf(paths: &Paths) -> bool {
    paths.state_dir.join(crate::daemon::keepalived::migration::ALONE).exists()
        || super::setup::import::temporary_state_dir(&paths.socket).exists()
}

/// `None`: nothing is known that keeps the daemon from starting.
fn cause(paths: &Paths) -> Option<String> {
    let dir = &paths.state_dir;
    if std::fs::read_dir(dir).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied) {
        return None;
    }
    if is_new_host(paths) {
        let reset = if paths.config.exists() {
            "first run `haclusterd reset`, unless `init` or `join` is to use its file (--use-config); then "
        } else {
            ""
        };
        return Some(format!(
            "this host is in no cluster ({} has no identity, and there is no socket {}); {reset}create one with \
             `haclusterd init --vip ADDRESS/LENGTH --nginx`, or join one with the command that `haclusterd token create` \
             prints on a member",
            dir.display(),
            paths.socket.display()
        ));
    }
    let runs_keepalived_conf = runs_keepalived_conf(paths);
    let mistake =
        Files::read(&SourceArgs::default().options(paths).ok()?).err().filter(|_| !runs_keepalived_conf);
    if let Some(error) = mistake {
        return Some(format!("it cannot start:\n{error}"));
    }
    let is_keepalived = runs_keepalived_conf && !paths.config.exists() && provides_keepalived();
    let start = if is_keepalived { "systemctl start keepalived" } else { "systemctl start haclusterd" };
    let Some((error, age)) = failure::load(&paths.socket) else {
        return is_keepalived.then(|| format!("start it with `{start}`"));
    };
    let age = human::duration(u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
    Some(format!("it has failed {age} ago:\n{error}\nOnce that is fixed: {start}"))
}

/// Whether the package haclusterd-keepalived is installed.
fn provides_keepalived() -> bool {
    std::fs::read_link("/usr/sbin/keepalived").is_ok_and(|target| target.ends_with("haclusterd"))
}
