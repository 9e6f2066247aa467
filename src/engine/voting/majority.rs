//! Whether the voters can decide a change, and what an operator can do if they cannot.

use crate::view::View;
use haclusterd_proto::NodeId;
use haclusterd_proto::control::Mode;
use haclusterd_proto::problem::{Problem, ProblemKind, REMOVED, recover_command};

/// The voters that are alive, measured against those that a change needs.
pub(crate) struct Majority<'a> {
    view: &'a View<'a>,
}

impl<'a> Majority<'a> {
    pub(crate) fn new(view: &'a View<'a>) -> Majority<'a> {
        Majority { view }
    }

    /// Why the voters cannot decide any change, and what leads out. `None`: they can, or one of two decides alone.
    pub(crate) fn why_undecidable(&self) -> Option<String> {
        let View { election, now, .. } = *self.view;
        let set = election.voters.set().filter(|_| election.voters.mode() == Mode::Quorum)?;
        let (alive, absent): (Vec<NodeId>, Vec<NodeId>) =
            set.voters.iter().partition(|node| election.is_alive(**node, now));
        let (restored, deciding): (Vec<NodeId>, Vec<NodeId>) =
            alive.iter().partition(|node| election.abstaining.contains(node));
        if deciding.len() >= set.quorum() {
            return None;
        }

        let names = |nodes: &[NodeId]| {
            nodes.iter().map(|node| election.name_of(*node)).collect::<Vec<_>>().join(", ")
        };

        let mut text = format!(
            "the cluster cannot be changed: {} of {} voters must agree",
            set.quorum(),
            set.voters.len()
        );
        if !restored.is_empty() {
            text += &format!(", and a restore from a backup has cost {} the vote", names(&restored));
        }

        if absent.is_empty() {
            return Some(text + "; this ends by itself within 10 s");
        }

        Some(format!("{text}; {}", self.way_to_majority()))
    }

    /// What an operator can do while too many voters are absent.
    pub(crate) fn way_to_majority(&self) -> String {
        let View { election, now, .. } = *self.view;
        let Some(set) = election.voters.set() else { return "see `haclusterd doctor`".into() };
        if election.voters.is_removed(election.me) {
            return REMOVED.into();
        }

        let names = |is_alive| {
            let voters = set.voters.iter().filter(|node| election.is_alive(**node, now) == is_alive);
            voters.map(|node| election.name_of(*node)).collect::<Vec<_>>()
        };

        let absent = names(false).join(", ");
        let nodes = election.active_peers(now).map(|(node, _)| node).chain([election.me]);
        // Witnesses alone would serve nothing.
        let heirs = nodes.filter(|node| !election.is_witness(*node));
        let Some(heir) = heirs.map(|node| election.name_of(node)).min() else {
            return format!("start {absent}");
        };

        let command = recover_command(&names(true), &heir);
        format!("start {absent}; or check that these hosts are off, and run `{command}`")
    }

    /// The warning that the VIPs have a majority, but changes of the cluster have none.
    pub(crate) fn restore_warning(&self) -> Option<Problem> {
        let View { election, now, .. } = *self.view;
        if election.abstaining.is_empty() || !election.lease.in_contact(now) {
            return None;
        }

        Some(ProblemKind::Unchangeable { refusal: &self.why_undecidable()? }.into())
    }
}
