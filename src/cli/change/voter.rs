//! `haclusterd voter` and `haclusterd remove`: change the voters and the members, one
//! voter at a time.

use super::{disks, effect, last_two};
use crate::cli::output::print;
use crate::cli::output::prompt::{self, Confirmation};
use crate::cli::{ANSWER_TIMEOUT, ask, complete, fail, no_daemon};
use crate::io::api::control;
use clap::Subcommand;
use haclusterd_proto::control::{Cluster, Member, MemberState, Mode, Request, Snapshot, VoterRequest};
use haclusterd_proto::document::MAX_MEMBERS;
use std::path::Path;

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum Command {
    /// Show the voters.
    #[command(after_help = "\
Example: haclusterd voter list

Exit codes:
  0  done
  3  the daemon does not answer")]
    List,
    /// Make a member a voter.
    #[command(after_help = "\
It may already vote. Another node can stand in while it is away, but no new
witness takes its vote. `voter auto` ends this choice.

Example: haclusterd voter add lb4

Exit codes:
  0  the member is a voter
  1  refused, or not done within 30 s
  3  the daemon does not answer")]
    Add {
        /// Name of the member
        #[arg(add = complete::nodes())]
        name: String,
        /// Also keep it from owning VIPs; `voter add` without --witness ends this
        #[arg(long)]
        witness: bool,
    },
    /// Take a member's vote. It stays a member, and can own VIPs.
    #[command(after_help = "\
Another member may get the vote. `voter auto` ends this choice.

Example: haclusterd voter remove lb2

Exit codes:
  0  the member is no longer a voter
  1  refused, or not done within 30 s
  3  the daemon does not answer")]
    Remove {
        /// Name of the member
        #[arg(add = complete::nodes())]
        name: String,
    },
    /// Let the cluster choose up to `voters_max` voters itself.
    #[command(after_help = "\
Example: haclusterd voter auto

Exit codes:
  0  done
  1  refused
  3  the daemon does not answer")]
    Auto,
    /// Change the number of nodes that `join --create-with` has set.
    #[command(after_help = "\
With fewer nodes, the state is DEGRADED. With 3 or more, two nodes that are left
need each other. With 2, they are a pair, which a split can give two owners.

Example: haclusterd voter expect 5

Exit codes:
  0  done
  1  refused, or not done within 30 s
  3  the daemon does not answer")]
    Expect {
        /// Number of nodes, including witnesses
        #[arg(value_parser = clap::value_parser!(u8).range(1..=MAX_MEMBERS as i64))]
        nodes: u8,
    },
    /// Choose new voters while a majority of them is off (dangerous).
    #[command(after_help = "\
Only the nodes in --keep vote from now on. If another voter still runs somewhere,
a VIP can get two owners. So power the other voters off first. Start them again
only where they can reach this cluster.

Example: haclusterd voter recover --keep lb1 --keep lb4 --others-powered-off

Exit codes:
  0  the named nodes are the voters
  1  refused, or not done within 30 s
  3  the daemon does not answer")]
    Recover {
        /// Name of a running node that will vote; repeat for more nodes
        #[arg(long, required = true, value_name = "NAME", add = complete::nodes())]
        keep: Vec<String>,
        /// Confirm that you have checked that all other voters are off
        #[arg(long)]
        others_powered_off: bool,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

/// Remove a lost node from the cluster.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The cluster no longer accepts the node's key or vote. If it still runs, use
`haclusterd leave` there instead. If --force removes a node that is alive, all
join tokens are revoked, because that node knows them.

Example: haclusterd remove lb3

Exit codes:
  0  done
  1  refused, or not done within 30 s
  3  the daemon does not answer")]
pub(in crate::cli) struct Remove {
    /// Name of the node, or its ID
    #[arg(add = complete::nodes())]
    name: String,
    /// Remove it even if it is alive; its VIPs move when its lease ends
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    answers: Answers,
}

/// The options that answer the questions before a node is removed.
#[derive(Debug, Clone, clap::Args)]
pub(in crate::cli) struct Answers {
    /// Confirm that its host is off, if it is one of only two voters
    #[arg(long)]
    powered_off: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

impl Remove {
    pub(crate) fn named(name: &str, answers: &Answers) -> Remove {
        Remove { name: name.into(), force: false, answers: answers.clone() }
    }
}

pub(in crate::cli) fn run(command: &Command, socket: &Path) -> u8 {
    let request = match command {
        Command::List => return list(socket),
        Command::Add { name, witness } => VoterRequest::Add { name: name.clone(), witness: *witness },
        Command::Remove { name } => VoterRequest::Remove { name: name.clone() },
        Command::Auto => VoterRequest::Automatic,
        Command::Expect { nodes } => VoterRequest::Expect { nodes: *nodes },
        Command::Recover { keep, others_powered_off: true, confirmation } => {
            let question = format!(
                "If another voter still runs, a VIP can get two owners. Let only {} vote?",
                keep.join(", ")
            );
            return confirmation.then(&question, || {
                effect::after(change(socket, VoterRequest::Recover { keep: keep.clone() }), None, socket)
            });
        }
        Command::Recover { keep, .. } => {
            return fail(&format!(
                "nothing has changed: after this command, only {} would vote, and if another voter still runs, a VIP \
                 can get two owners; power the other voters off, check that they are off, and add --others-powered-off",
                keep.join(", ")
            ));
        }
    };
    effect::after(change(socket, request), None, socket)
}

pub(in crate::cli) fn remove(args: &Remove, socket: &Path) -> u8 {
    let Remove { name, force, answers: Answers { powered_off, confirmation } } = args;
    crate::cli::show::simulate::warn_of_outage(Some(name), socket);
    last_two::warn(Some(name), socket);
    confirmation.then(&format!("Remove {name} for good? It can only return with a new join token."), || {
        let question = format!(
            "No adverts are received from {name}. If it still runs, a VIP can get two owners. \
             Is its host off?"
        );
        let is_off = *powered_off || needs_confirmation(name, socket) && prompt::ask(&question) == Some(true);
        // A script may already have the token for the successor of a lost node.
        let is_forced_out = *force && !is_off && is_alive(name, socket);
        let code = change(socket, VoterRequest::Expel { name: name.clone(), force: *force, is_off });
        // A removal that takes too long continues.
        if code == 0 || is_forced_out {
            super::token::after_removal(name, code == 0 && is_forced_out, socket);
        }
        effect::after(code, None, socket)
    })
}

/// Whether another node with this name or ID is alive.
fn is_alive(name: &str, socket: &Path) -> bool {
    let Ok(snapshot) = control::snapshot(socket, ANSWER_TIMEOUT) else { return false };
    let mut alive = snapshot.members.iter().filter(|member| {
        !member.is_self && matches!(member.state, MemberState::Alive | MemberState::Suspect)
    });
    alive.any(|member| member.is_called(name))
}

/// Whether the node is one of two voters and has failed. If only its network has failed, it still owns its VIPs, and no program
/// can find that out.
fn needs_confirmation(name: &str, socket: &Path) -> bool {
    let Ok(snapshot) = control::snapshot(socket, ANSWER_TIMEOUT) else { return false };
    let has_failed = |member: &Member| member.name == name && member.state == MemberState::Failed;
    snapshot.cluster.mode == Mode::TwoNode && snapshot.members.iter().any(has_failed)
}

fn list(socket: &Path) -> u8 {
    match control::snapshot(socket, ANSWER_TIMEOUT) {
        Ok(snapshot) => {
            print::text(&describe(&snapshot.cluster));
            0
        }
        Err(error) => no_daemon(&error),
    }
}

fn describe(cluster: &Cluster) -> String {
    let size = match cluster.meant_as_pair {
        Some(true) => {
            "forget_after: the cluster is meant as a pair, so two members that are left need no majority\n"
        }
        Some(false) => {
            "forget_after: the cluster keeps its majority, so two members that are left need each other\n"
        }
        None => "",
    };
    let expected = cluster.expected_nodes.map(|nodes| format!("expected nodes: {nodes}\n"));
    describe_voters(cluster) + &expected.unwrap_or_default() + size
}

fn describe_voters(cluster: &Cluster) -> String {
    let name = |voter: &String| match (cluster.deputies.get(voter), cluster.witnesses.contains(voter)) {
        (Some(usual), _) => format!("{voter} (in place of {usual})"),
        (None, true) => format!("{voter} (witness)"),
        (None, false) => voter.clone(),
    };
    let voters: Vec<String> = cluster.voters.iter().map(name).collect();
    let chooser = if cluster.voters_chosen { "an operator" } else { "the cluster" };
    let mut text = format!(
        "voters: {}\nchosen by {chooser}, version {}; {} in contact, {} needed\n{}\n",
        voters.join(", "),
        cluster.voters_version,
        cluster.voters_in_contact,
        crate::cli::show::status::voters_needed(cluster),
        cluster.protection
    );
    if let Some(change) = &cluster.voters_change {
        text += &format!("change in progress: {change}\n");
    }
    text
}

/// Requests a change, waits until it is done, and returns the exit code.
fn change(socket: &Path, request: VoterRequest) -> u8 {
    if let Some(problems) = disks::lasting(|| disks::obstacle_to(&request, socket)) {
        return fail(&format!("nothing has changed: {problems}"));
    }

    let text = match ask::request_change(socket, &Request::Voters(request.clone()), ANSWER_TIMEOUT) {
        Ok(text) => text,
        Err(code) => return code,
    };
    match ask::wait_until(
        socket,
        "the voters have agreed",
        |snapshot| snapshot.cluster.voters_change.is_none(),
        || (),
    ) {
        Ok(Some(Snapshot { cluster: Cluster { voters_change_canceled: Some(why), .. }, .. })) => {
            fail(&format!("{why}; see `haclusterd status`, and then repeat the command"))
        }
        Ok(Some(Snapshot { cluster, .. })) => {
            print::text(&format!("{text}\n{}", describe(&cluster)));
            0
        }
        Ok(None) => {
            let cause = disks::obstacle_to(&request, socket).map(|problems| format!("; {problems}"));
            fail(&format!(
                "not done within {} s: {text}; the change continues, and `haclusterd voter list` shows it{}",
                ask::CHANGE_TIMEOUT.as_secs(),
                cause.unwrap_or_default()
            ))
        }
        Err(code) => code,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn witnesses_and_changes_are_shown() {
        let mut cluster = crate::cli::sample::three_nodes().cluster;
        cluster.witnesses = vec!["lb3".into()];
        cluster.voters_change = Some("lb4 votes".into());
        assert_eq!(
            describe(&cluster),
            "voters: lb1, lb2, lb3 (witness)\nchosen by the cluster, version 3; 3 in contact, 2 needed\n\
             at most one owner, by the lease of a majority\nchange in progress: lb4 votes\n"
        );
    }
}
