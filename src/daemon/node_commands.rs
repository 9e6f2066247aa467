//! Operators' commands for this node that take more than one question to the engine.

use super::handles::Handles;
use super::queues::{NO_ANSWER, ToCore};
use super::status::Status;
use crate::engine::Input;
use crate::io::cluster::state;
use haclusterd_proto::control::{MemberState, NodeCommand, Response};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::watch;

const READY_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Carries out an operator's command for this node. Standby is also stored, so that it lasts over a restart.
pub(super) async fn run(node: &Handles, node_command: NodeCommand, max_wait: Duration) -> Response {
    let standby = match &node_command {
        NodeCommand::Standby { on, .. } => Some(*on),
        NodeCommand::Move { .. } | NodeCommand::ForcedMove { .. } | NodeCommand::ClearFailures => None,
    };
    wait_while_premature(node, &node_command, max_wait).await;
    let result = node.core.ask_for_result(|answer| ToCore::NodeCommand(node_command, answer)).await;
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

/// Scripts give their next command sooner than the nodes are ready for it. After the limit, it is refused with its reason.
async fn wait_while_premature(node: &Handles, command: &NodeCommand, max_wait: Duration) {
    let began = tokio::time::Instant::now();
    while let Some(Some(limit)) = node.core.ask(|answer| ToCore::IsPremature(command.clone(), answer)).await
        && began.elapsed() < limit.min(max_wait)
    {
        tokio::time::sleep(READY_POLL_INTERVAL).await;
    }
}

/// Fails if the other members would be harmed by this node's leaving.
async fn may_leave(node: &Handles, status: &Status) -> Result<(), String> {
    let snapshot = status.snapshot().await.ok_or(NO_ANSWER)?;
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

/// Hands the VIPs over, leaves the cluster for good, ends the daemon and deletes this node's identity.
/// `end` becomes true once the core thread has ended.
pub(super) async fn leave(node: &Handles, status: &Status, mut end: watch::Receiver<bool>) -> Response {
    if let Err(why) = may_leave(node, status).await {
        return Response::Error(format!("this node has not left: {why}"));
    }
    let dir = node.state_dir.clone();
    let marked = tokio::task::spawn_blocking(move || state::mark_left(&dir)).await;
    match marked {
        Ok(Ok(())) => {}
        Ok(Err(error)) => return Response::Error(format!("this node has not left: {error}")),
        Err(error) => return Response::Error(error.to_string()),
    }
    node.directory.leaving.store(true, Ordering::Relaxed);
    node.core.send(ToCore::Input(Input::Shutdown { leave: true }));
    if end.wait_for(|ended| *ended).await.is_err() {
        return Response::Error("the daemon failed before it had left the cluster; see its log".into());
    }
    match state::retire(&node.state_dir) {
            Ok(()) => Response::Done(
                "this node has handed over its VIPs and left the cluster; its daemon has ended; before it joins a cluster again, run `haclusterd reset`".into(),
            ),
            Err(error) => {
                Response::Error(format!("this node has left, but its identity could not be removed: {error}"))
            }
        }
}
