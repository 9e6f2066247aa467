//! Finds the nodes whose disks would keep a move or a change of the voters from being stored. The daemon accepts both before any
//! node writes them, so its answer cannot say that.

use crate::cli::output::table::printable;
use crate::cli::{ANSWER_TIMEOUT, ask};
use crate::io::api::control;
use haclusterd_proto::control::{MemberState, Mode, Request, Response, Snapshot, VoterRequest};
use haclusterd_proto::problem::Code;
use std::path::Path;
use std::time::{Duration, Instant};

/// For another node that does not answer within this time, its last report counts.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);
/// A node reports a failed write until it has repeated it, which takes 2 s.
const RECOVERY_TIME: Duration = Duration::from_secs(3);

/// Why the node cannot store its state now. `None`: it can, or it is not alive. `own`: the snapshot of this node.
pub(super) fn problem_of(name: &str, own: &Snapshot, socket: &Path) -> Option<String> {
    own.members.iter().find(|member| member.name == name && member.state == MemberState::Alive)?;

    // A node looks at its disk for each snapshot, but only reports to the others every few seconds.
    let problems = match control::ask(socket, &ask::on(Some(name), Request::Snapshot), PEER_TIMEOUT) {
        Ok(Response::Snapshot(its)) => its.summary().problems,
        _ => own.summary().problems,
    };
    let mut of_node = problems.iter().filter(|problem| problem.subject.as_deref() == Some(name));
    of_node.find(|problem| problem.is(Code::StateUnwritable)).map(|problem| printable(&problem.text))
}

/// Returns what `find` returns, unless that ends by itself: an operator may just have made room.
pub(super) fn lasting(find: impl Fn() -> Option<String>) -> Option<String> {
    let began = Instant::now();
    loop {
        let problem = find()?;
        if began.elapsed() >= RECOVERY_TIME {
            return Some(problem);
        }
        std::thread::sleep(ask::POLL_INTERVAL);
    }
}

/// The problems of the disks that keep the cluster from deciding this change. `None`: no disk does.
pub(super) fn obstacle_to(request: &VoterRequest, socket: &Path) -> Option<String> {
    let own = control::snapshot(socket, ANSWER_TIMEOUT).ok()?;
    let is_voter = own.cluster.voters.contains(&own.node);
    let may_decide_alone = match request {
        VoterRequest::Recover { .. } => true,
        // Both voters of a pair must store that a third one comes.
        VoterRequest::Add { .. } => false,
        _ => is_voter && own.cluster.mode == Mode::TwoNode,
    };
    if may_decide_alone {
        return problem_of(&own.node, &own, socket);
    }

    let (mut able, mut problems) = (0, Vec::new());
    for voter in own.members.iter().filter(|member| member.voter && member.state == MemberState::Alive) {
        match problem_of(&voter.name, &own, socket) {
            Some(problem) => problems.push(problem),
            None => able += 1,
        }
    }
    if problems.is_empty() || able > own.cluster.voters.len() / 2 {
        return None;
    }
    Some(problems.join("; "))
}
