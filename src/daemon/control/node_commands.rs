//! Operators' commands for this node that take more than one question to the engine.

use crate::daemon::cluster::remote::{self, Remote};
use crate::daemon::core::queues::{CommandResult, NO_ANSWER, ToCore, Wait};
use crate::daemon::handles::Handles;
use crate::daemon::report::status::Status;
use crate::engine::Input;
use crate::io::cluster::state;
use haclusterd_proto::control::{MemberState, NodeCommand, Request, Response};
use haclusterd_proto::problem::{Problem, ProblemKind};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

const READY_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Within this time, all nodes learn of a port or a site that a script has just opened.
const MAX_REMOTE_WAIT: Duration = Duration::from_secs(5);
/// How long `leave` waits for the voters to accept or refuse a daemon that has just started.
const MAX_COPY_WAIT: Duration = Duration::from_secs(12);

/// Carries out an operator's command for this node. Standby is also stored, so that it lasts over a restart.
pub(in crate::daemon) async fn run(
    node: &Handles,
    node_command: NodeCommand,
    max_wait: Duration,
) -> Response {
    let standby = match &node_command {
        NodeCommand::Standby { on, .. } => Some(*on),
        NodeCommand::Move { .. } | NodeCommand::ForcedMove { .. } | NodeCommand::ClearFailures => None,
    };

    node.core.send(ToCore::Input(Input::Prepare(node_command.clone())));

    let result = carry_out(node, &node_command, Wait::begin(max_wait)).await;
    let (Ok(_), Some(on)) = (&result, standby) else {
        return result.map_or_else(Response::Error, Response::Done);
    };
    let dir = node.state_dir.clone();
    match tokio::task::spawn_blocking(move || state::store_standby(&dir, on)).await {
        Ok(Ok(())) => result.map_or_else(Response::Error, Response::Done),
        Ok(Err(error)) => Response::Error(format!("done, but a restart of the daemon will undo it: {error}")),
        Err(error) => Response::Error(error.to_string()),
    }
}

/// The core decides in one step whether the command must wait or is carried out, because each advert can change that.
async fn carry_out(node: &Handles, command: &NodeCommand, wait: Wait) -> CommandResult {
    loop {
        let answer = node.core.ask(|answer| ToCore::NodeCommand(command.clone(), wait, answer)).await;
        if let Some(result) = answer.ok_or(NO_ANSWER)? {
            return result;
        }
        tokio::time::sleep(READY_POLL_INTERVAL).await;
    }
}

/// Has another node answer a request. It can only wait briefly for a next owner, so this node asks again after such a wait.
pub(super) async fn ask_other(remote: &Remote, name: &str, request: Request) -> Response {
    let may_wait = matches!(request, Request::Node(NodeCommand::Standby { on: true, .. }));
    let began = Instant::now();
    loop {
        let asked_at = Instant::now();
        let response = remote.ask(name, request.clone()).await;
        let has_waited = may_wait && asked_at.elapsed() >= remote::MAX_READY_WAIT;
        if !has_waited || !matches!(response, Response::Error(_)) || began.elapsed() >= MAX_REMOTE_WAIT {
            return response;
        }
    }
}

/// Whether the voters take another host for this node.
async fn is_copy(node: &Handles) -> Result<bool, String> {
    let began = Instant::now();
    while began.elapsed() < MAX_COPY_WAIT {
        if let Some(is_copy) = node.core.ask(ToCore::IsCopy).await.ok_or(NO_ANSWER)? {
            return Ok(is_copy);
        }
        tokio::time::sleep(READY_POLL_INTERVAL).await;
    }
    Err("its daemon has just started, and the voters have not accepted it yet; try again in a minute".into())
}

/// Fails if the other members would be harmed by this node's leaving.
async fn may_leave(node: &Handles, status: &Status) -> Result<(), String> {
    let snapshot = status.snapshot().await.ok_or(NO_ANSWER)?;
    let copied = Problem::from(ProblemKind::Copied { node: &node.name });
    if snapshot.summary().problems.iter().any(|problem| problem.id() == copied.id()) {
        return Err(format!("{}; if that is done, try again in 10 s", copied.text));
    }
    let (document, left) = (&node.document.newest().document, node.directory.left());
    let me = node.identity.node;
    let is_last = document.members.iter().all(|member| member.node() == me || left.contains(&member.node()));
    let has_other_manager = snapshot.members.iter().any(|member| {
        !member.is_self
            && matches!(member.state, MemberState::Alive | MemberState::Suspect)
            && document.managed_from.contains(&member.name)
    });
    if document.managed_from.is_empty() || !document.may_manage(me) || is_last || has_other_manager {
        return Ok(());
    }
    Err("cluster.managed_from lists no other node that is alive, so no node could change the cluster; first add one with \
         `haclusterd settings edit`; to give up the whole cluster, stop the daemon and run `haclusterd reset`"
        .into())
}

/// Hands the VIPs over, leaves the cluster for good, ends the daemon and deletes this node's identity. A copied host does
/// not leave, because that would remove the original. `end` becomes true once the core thread has ended.
pub(in crate::daemon) async fn leave(
    node: &Handles,
    status: &Status,
    mut end: watch::Receiver<bool>,
) -> CommandResult {
    let not_left = |why: String| format!("this node has not left: {why}");
    let is_copy = is_copy(node).await.map_err(not_left)?;
    if !is_copy {
        may_leave(node, status).await.map_err(not_left)?;
    }
    let dir = node.state_dir.clone();
    let marked = tokio::task::spawn_blocking(move || state::mark_left(&dir)).await;
    marked.map_err(|error| error.to_string())?.map_err(|error| not_left(error.to_string()))?;
    node.directory.leaving.store(true, Ordering::Relaxed);
    node.core.send(ToCore::Input(Input::Shutdown { leave: !is_copy }));
    if end.wait_for(|ended| *ended).await.is_err() {
        return Err("the daemon failed before it had left the cluster; see its log".into());
    }
    if let Err(error) = crate::io::checks::forbid_listening_on_vips(&node.state_dir) {
        tracing::warn!("{error}");
    }
    state::retire(&node.state_dir)
        .map_err(|error| format!("this node has left, but its identity could not be removed: {error}"))?;
    let done = match is_copy {
        true => &format!("{} stays a member, because this host was only a copy", node.name),
        false => "this node has handed over its VIPs and left the cluster",
    };
    Ok(format!("{done}; its daemon has ended; before it joins a cluster again, run `haclusterd reset`"))
}
