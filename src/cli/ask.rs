//! Sends requests to the daemon, and waits until the change that they ask for is done.

use super::output::{print, prompt};
use super::{ANSWER_TIMEOUT, fail, no_daemon};
use crate::io::api::control;
use haclusterd_proto::control::{Request, Response, Snapshot};
use std::path::Path;
use std::time::{Duration, Instant};

/// Maximum time to wait for a change. A switchover takes milliseconds. A change of voters waits until the last change has
/// been used for two leases, and for the disks of a majority. With the longest leases, that takes longer than this: then
/// the command fails, but the change continues.
pub(super) const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
/// Time between two looks at the state of the cluster.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time after which a request is repeated while the change is not done.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);

/// Sends a request, and returns what `pick` takes from the response.
///
/// # Errors
/// Returns the exit code, after printing the reason, if the daemon does not answer, refuses, or sends a response from
/// which `pick` takes nothing.
pub(super) fn request<T>(
    socket: &Path,
    request: &Request,
    timeout: Duration,
    pick: impl FnOnce(Response) -> Option<T>,
) -> Result<T, u8> {
    let what = match request.unforced() {
        Request::On { node, .. } => &format!("for {node}"),
        Request::Settings(_) | Request::Tokens(_) | Request::Reload => "for a majority of the voters",
        Request::TestAlert => "for the receivers",
        Request::RotateKey => "until the other nodes refuse the old key",
        Request::Leave => "until this node has handed over its VIPs and its vote",
        _ => "for the daemon",
    };
    match prompt::waiting(what, || control::ask(socket, request, timeout)) {
        Ok(Response::Error(reason)) => Err(fail(&reason)),
        Ok(response) => pick(response).ok_or_else(|| {
            fail(&"the daemon sent an unexpected answer: if haclusterd was upgraded, restart the daemon")
        }),
        Err(error) => Err(no_daemon(&error)),
    }
}

/// Sends a request for a change, and returns the daemon's description of it. Fails like [`request`].
pub(super) fn request_change(socket: &Path, change: &Request, timeout: Duration) -> Result<String, u8> {
    request(socket, change, timeout, |response| match response {
        Response::Done(text) => Some(text),
        _ => None,
    })
}

/// Sends a request for a change, prints the daemon's description of it, and returns the exit code.
pub(super) fn request_and_print(socket: &Path, change: &Request, timeout: Duration) -> u8 {
    request_change(socket, change, timeout).map_or_else(|code| code, |text| succeed(&text))
}

/// The same request for the node with this name. `None`: for this node.
pub(super) fn on(node: Option<&str>, request: Request) -> Request {
    match node {
        Some(node) => Request::On { node: node.into(), request: Box::new(request) },
        None => request,
    }
}

/// The snapshot of a node. `None`: of this one. Fails like [`request`].
pub(super) fn snapshot(socket: &Path, node: Option<&str>) -> Result<Snapshot, u8> {
    request(socket, &on(node, Request::Snapshot), ANSWER_TIMEOUT, |response| match response {
        Response::Snapshot(snapshot) => Some(*snapshot),
        _ => None,
    })
}

/// Prints a command's result if it has one, and returns the exit code.
pub(super) fn print_or_fail(result: Result<String, u8>) -> u8 {
    result.inspect(|text| print::text(text)).err().unwrap_or(0)
}

/// Prints a line, and returns exit code 0.
pub(super) fn succeed(text: &str) -> u8 {
    print::text(&format!("{text}\n"));
    0
}

/// Waits until `is_done`, which `what` describes, and calls `repeat` once a second meanwhile. Returns the snapshot that was done, or `None` after
/// [`CHANGE_TIMEOUT`].
///
/// # Errors
/// Returns the exit code, after printing the reason, if the daemon does not answer.
pub(super) fn wait_until(
    socket: &Path,
    what: &str,
    is_done: impl Fn(&Snapshot) -> bool,
    repeat: impl Fn(),
) -> Result<Option<Snapshot>, u8> {
    wait_within(socket, what, is_done, repeat, |_| CHANGE_TIMEOUT)
}

/// Like [`wait_until`], with a time limit that depends on the state.
pub(super) fn wait_within(
    socket: &Path,
    what: &str,
    is_done: impl Fn(&Snapshot) -> bool,
    repeat: impl Fn(),
    limit: impl Fn(&Snapshot) -> Duration,
) -> Result<Option<Snapshot>, u8> {
    let began = Instant::now();
    let mut repeated_at = Instant::now();
    prompt::waiting(&format!("until {what}"), || {
        loop {
            if repeated_at.elapsed() >= REPEAT_INTERVAL {
                repeated_at = Instant::now();
                repeat();
            }
            // The change itself can keep the daemon busy.
            let timeout = CHANGE_TIMEOUT.saturating_sub(began.elapsed()).max(ANSWER_TIMEOUT);
            let snapshot = control::snapshot(socket, timeout).map_err(|error| no_daemon(&error))?;
            if is_done(&snapshot) {
                return Ok(Some(snapshot));
            }
            if began.elapsed() >= limit(&snapshot) {
                return Ok(None);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    })
}
