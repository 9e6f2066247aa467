//! Shell completion. At each press of Tab, the shell runs haclusterd with the variable [`VARIABLE`].

use super::{Cli, Paths};
use crate::io::api::control;
use clap::{Args, Command, CommandFactory, FromArgMatches};
use clap_complete::{ArgValueCandidates, CompleteEnv};
use haclusterd_proto::control::{MemberState, Snapshot};
use std::time::Duration;

pub(super) const VARIABLE: &str = "HACLUSTERD_COMPLETE";
/// A daemon that hangs must not block the shell.
const TIMEOUT: Duration = Duration::from_millis(500);

/// If a shell has started this process to complete a word, answers and exits.
pub(super) fn answer_shell() {
    CompleteEnv::with_factory(Cli::command).var(VARIABLE).complete();
}

pub(super) fn vips() -> ArgValueCandidates {
    names(|paths| Some(snapshot(paths)?.vips.into_iter().map(|vip| vip.name).collect()))
}

pub(super) fn nodes() -> ArgValueCandidates {
    names(|paths| {
        let members = snapshot(paths)?.members.into_iter();
        Some(members.filter(|member| member.state != MemberState::Left).map(|member| member.name).collect())
    })
}

pub(super) fn checks() -> ArgValueCandidates {
    names(|paths| Some(paths.load().ok()?.checks.into_iter().map(|check| check.name).collect()))
}

fn snapshot(paths: &Paths) -> Option<Snapshot> {
    control::snapshot(&paths.socket, TIMEOUT).ok()
}

fn names(find: fn(&Paths) -> Option<Vec<String>>) -> ArgValueCandidates {
    ArgValueCandidates::new(move || {
        // The default paths, or those in the environment.
        let paths = Paths::from_arg_matches(&Paths::augment_args(Command::default()).get_matches_from([""]));
        paths.ok().as_ref().and_then(find).into_iter().flatten().map(Into::into).collect()
    })
}
