//! Keeps the error with which the daemon has ended, beside its control socket, so that `status` can show it.

use super::error::DaemonError;
use crate::io::api::control::ControlError;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

fn path_for(socket: &Path) -> PathBuf {
    socket.with_extension("error")
}

/// The log has the error too, so it does not matter if this fails.
pub(super) fn store(socket: &Path, error: &DaemonError) {
    // That error is about a second daemon.
    if matches!(error, DaemonError::Control(ControlError::Taken(_))) {
        return;
    }
    forget(socket);
    // Mistakes in the configuration could quote a password.
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path_for(socket));
    let _ = file.and_then(|mut file| file.write_all(error.to_string().as_bytes()));
}

pub(crate) fn forget(socket: &Path) {
    let _ = fs::remove_file(path_for(socket));
}

/// The error of the last daemon with this socket, and its age. `None`: it has started.
#[must_use]
pub(crate) fn load(socket: &Path) -> Option<(String, Duration)> {
    let path = path_for(socket);
    let age = path.metadata().ok()?.modified().ok()?.elapsed().unwrap_or_default();
    Some((fs::read_to_string(path).ok()?, age))
}
