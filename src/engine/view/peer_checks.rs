//! What another node's record says about the checks that count for one VIP or virtual router.

use super::PeerFacts;
use crate::interface::checks::Track;
use crate::node::history;
use crate::time::Instant;
use haclusterd_proto::control::Health;
use haclusterd_proto::findings::Finding;
use haclusterd_proto::member::{CheckCause, CheckState, after_name};

/// Another node's checks. Until its record has arrived, it has none.
#[derive(Clone, Copy)]
pub(crate) struct PeerChecks<'a> {
    node: PeerFacts<'a>,
    /// The checks that the VIP names. `None`: all except roles count.
    tracks: Option<&'a [Track]>,
}

impl<'a> PeerChecks<'a> {
    pub(crate) fn new(node: PeerFacts<'a>, tracks: Option<&'a [Track]>) -> PeerChecks<'a> {
        PeerChecks { node, tracks }
    }

    /// Whether a failure of the check with this name counts against the VIP.
    pub(super) fn counts(self, check: &str) -> bool {
        match self.tracks {
            Some(tracks) => tracks.iter().any(|track| track.check == check && track.reverse != Some(true)),
            None => !self.node.view.node.health.is_role(check),
        }
    }

    /// The first check that counts, and has this result.
    pub(super) fn first(self, health: Health) -> Option<&'a CheckState> {
        let mut found = self.node.record()?.checks.iter().filter(|check| check.health == health);
        found.find(|check| {
            self.counts(&check.name) && (self.tracks.is_some() || check.cause() != CheckCause::Missing)
        })
    }

    /// The check of this name, if that has failed.
    pub(crate) fn failed(self, name: &str) -> Option<&'a CheckState> {
        self.node.record()?.checks.iter().find(|check| check.name == name && check.health == Health::Failed)
    }

    /// When a failed check has last recovered. While the record still has the failure, that is `otherwise`, because adverts can be
    /// faster. `None`: no check has failed.
    pub(crate) fn recovered_at(self, otherwise: Instant) -> Option<Instant> {
        if self.first(Health::Failed).is_some() {
            return Some(otherwise);
        }

        let counted = self.node.peer?.recoveries().iter().filter(|(check, _)| self.counts(check));
        counted.map(|(_, at)| *at).max()
    }

    /// What the node reports against the VIP. `None`: nothing, or only a check that does not count for it.
    pub(crate) fn problem(self) -> Option<&'a str> {
        let record = self.node.record()?;

        // The record's own reason is the only one in full length.
        let blamed = record.checks.iter().find(|check| after_name(&check.name, &record.reason).is_some());
        if blamed.is_none_or(|check| self.counts(&check.name)) {
            return Some(&record.reason);
        }
        Some(&self.first(Health::Failed)?.reason)
    }

    /// G11: whether the check counts, has no weight, and is taken as passed although its last result is a failure.
    pub(super) fn is_excused_outage(self, finding: &Finding) -> bool {
        if finding.failure.is_some() || !history::has_failed_last(finding) || !self.counts(&finding.check) {
            return false;
        }
        let Some(state) = self.failed(&finding.check) else { return false };

        let track = self.tracks.into_iter().flatten().find(|track| track.check == finding.check);
        match track.and_then(|track| track.weight) {
            Some(weight) => weight == 0,
            None => state.priority_change.is_none(),
        }
    }
}
