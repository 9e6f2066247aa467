//! Brings the parts of a cluster together again whose cluster documents have different histories: after a split of two voters, a
//! recovery, or the restore of a majority from backups.

use super::Keeper;
use crate::engine::consensus::Output;
use haclusterd_proto::NodeId;
use haclusterd_proto::control::EventKind;
use haclusterd_proto::document::{Change, Document, MAX_MEMBERS, Member, ProvenDocument, Stamp};
use std::fmt;
use std::time::{Duration, Instant};

/// Minimum time between two versions that only replace different documents with one stamp.
const UNIFY_INTERVAL: Duration = Duration::from_secs(30);

/// A change of the cluster that no longer counts.
pub(super) enum LostChange<'a> {
    /// It was made in a history that another one has replaced.
    Replaced(&'a Change),
    /// The state that `node` has brought from 0.1.0 contradicts this node's.
    Upgrade { node: String, what: String },
}

impl fmt::Display for LostChange<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a change is lost, because ")?;
        match self {
            LostChange::Replaced(Change { by, text, .. }) => write!(
                f,
                "other nodes have changed the cluster while they were separated from this one; make it again \
                 if it is still needed: {by}: {text}"
            ),
            LostChange::Upgrade { node, what } => {
                write!(f, "{node} and this node differ after the upgrade from 0.1.0: {what}")
            }
        }
    }
}

impl Keeper {
    /// Answers a node that has the version `stamp`. `generation`: the number of its present start.
    pub(super) fn compare(&mut self, from: NodeId, stamp: &Stamp, generation: u64) {
        let own = &self.newest.document;
        if *stamp == own.stamp {
            // Voters that were restored from backups can decide a version again, so one stamp can have two documents.
            let is_first =
                own.voters.contains(from) && self.compared.insert(from, generation) != Some(generation);
            if own.is_draft() || is_first {
                self.send_document(from);
            }
        } else if own.stamp.leads_to(stamp) {
            self.ask(from);
        } else {
            // If the histories differ, stamps alone do not say which one counts. The receiver answers if it is its own.
            self.send_document(from);
        }
    }

    /// Handles a document that does not replace this node's one.
    pub(super) fn receive_replaced(&mut self, from: NodeId, theirs: ProvenDocument) -> Vec<Output<Document>> {
        let (own, stamp) = (&self.newest.document, &theirs.document.stamp);
        if *stamp == own.stamp {
            let differs = theirs.document != *own && own.member(from).is_some();
            return if differs { self.unify() } else { Vec::new() };
        }
        if !stamp.leads_to(&own.stamp)
            && let Ok(theirs) = self.newest.verify(theirs)
        {
            self.dismiss_members_of(&theirs.document);
        }
        self.send_document(from);
        Vec::new()
    }

    /// Requests a version without any change, which replaces both documents with the present stamp.
    fn unify(&mut self) -> Vec<Output<Document>> {
        let me = self.identity.node;
        if self.unified_at.is_some_and(|at| at.elapsed() < UNIFY_INTERVAL)
            || !self.newest.document.may_propose(me)
        {
            return Vec::new();
        }
        self.unified_at = Some(Instant::now());
        let stamp = self.newest.document.stamp.clone();
        let edit = move |document: &Document| Ok((document.stamp == stamp).then(|| document.clone()));
        self.request_for(me, "nodes had different documents with one version".into(), edit)
    }

    /// Tells the nodes that have only joined in a replaced history that they are not members. Otherwise, they could go on as a
    /// second cluster.
    pub(super) fn dismiss_members_of(&mut self, replaced: &Document) {
        let (own, members) = (&self.newest.document, &self.identity.members);
        let strays = replaced
            .members
            .iter()
            .map(Member::node)
            .filter(|node| own.lacks(*node) && !members.belongs(*node));
        let strays: Vec<NodeId> =
            strays.filter(|node| *node != self.identity.node).take(MAX_MEMBERS).collect();
        if !strays.is_empty() && members.add_strays(&strays) {
            self.transport.forbid(&strays);
        }
    }

    /// Notes the changes in this node's events, also those that are lost.
    pub(super) fn report(&self, old: &Document) {
        let new = &self.newest.document;
        let is_new = |known: &Document, id| !known.changes.iter().any(|change| change.id == id);
        for change in new.changes.iter().filter(|change| is_new(old, change.id)) {
            self.events.note(false, &format!("{}: {}", change.by, change.text));
        }
        // After a restore of the voters, the stamps do not show that the histories differ.
        let oldest_listed = new.changes.first().map_or(u64::MAX, |change| change.version);
        let common = old.stamp.common_version(&new.stamp).min(oldest_listed);
        for change in old.changes.iter().filter(|change| change.version > common && is_new(new, change.id)) {
            self.note_lost(&LostChange::Replaced(change));
        }
    }

    pub(super) fn note_lost(&self, lost: &LostChange<'_>) {
        tracing::warn!("{lost}");
        self.events.note_kind(Some(EventKind::LostChange), true, &lost.to_string());
    }
}
