//! The control socket, through which commands reach the daemon. Each connection carries one request and one answer,
//! each of them one line of JSON ([`haclusterd_proto::control`]).
//!
//! The daemon runs the [`Server`], and commands call [`ask`]. `ask` returns within its timeout, whatever the daemon
//! does.

pub(crate) mod client;
pub(crate) mod server;

pub(crate) use client::ask;
pub use client::snapshot;
#[cfg(test)]
pub(crate) use server::Caller;
pub(crate) use server::{Command, Server};

use haclusterd_proto::control::SCHEMA;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Maximum size of a request in bytes. The longest ones have cluster settings as JSON; the limit protects the daemon's memory.
const MAX_REQUEST: usize = 1024 * 1024;
/// Maximum size of an answer in bytes, enough for about 4000 members with the longest possible lines.
const MAX_RESPONSE: usize = 32 * 1024 * 1024;

/// Why a command cannot reach the daemon, or why the daemon cannot open its socket.
#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    #[error(
        "haclusterd is not running: the socket {0:?} does not exist; start the daemon with `systemctl start \
         haclusterd` or `haclusterd run`, or set the right path with --socket"
    )]
    NotRunning(PathBuf),
    #[error(
        "haclusterd is not running: no process listens on {0:?}, which an earlier daemon has left behind; \
         start the daemon with `systemctl start haclusterd` or `haclusterd run`"
    )]
    Stale(PathBuf),
    #[error("this user may not open {0:?}: run the command as root or as a member of the socket's group")]
    Denied(PathBuf),
    #[error(
        "the daemon at {path:?} did not answer within {waited:?}: try again; if that fails too, check its log and \
             `systemctl status haclusterd`"
    )]
    TimedOut { path: PathBuf, waited: Duration },
    #[error("the daemon at {0:?} closed the connection without an answer: check its log")]
    HungUp(PathBuf),
    #[error(
        "the daemon at {path:?} has another version ({theirs}) than this command ({}, schema {SCHEMA}): \
         restart the daemon after an upgrade, or use the command that belongs to it",
        crate::release::VERSION
    )]
    OtherVersion { path: PathBuf, theirs: String },
    #[error("the daemon refused: {0}")]
    Refused(String),

    #[error(
        "another daemon already answers on {0:?}: stop it first, or give this one its own --socket and \
             --state-dir"
    )]
    Taken(PathBuf),
    #[error("{0:?} exists but is not a socket: remove it, or set another path with --socket")]
    NotASocket(PathBuf),
    #[error("cannot {what} {path:?}: {source}")]
    Io { what: &'static str, path: PathBuf, source: io::Error },
}

fn io_error<'a>(what: &'static str, path: &'a Path) -> impl Fn(io::Error) -> ControlError + 'a {
    move |source| ControlError::Io { what, path: path.into(), source }
}

#[cfg(test)]
mod tests;
