//! The keys of the cluster's members, as the newest cluster document has them.
//!
//! After an upgrade from 0.1.0, some nodes are *awaited*: they belong to the cluster, but the document lacks their keys.
//! They may connect too, because a node's ID is the hash of its key.

use arc_swap::{ArcSwap, ArcSwapOption};
use haclusterd_proto::cluster::MAX_REMOVED;
use haclusterd_proto::document::{Document, ProvenDocument};
use haclusterd_proto::key::PublicKey;
use haclusterd_proto::{NodeId, Role};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Decides whose messages count. All clones share the same document.
#[derive(Debug, Clone, Default)]
pub struct Members {
    document: Arc<ArcSwapOption<Document>>,
    /// The nodes of the old cluster that no decided version has had yet, with their names.
    old_nodes: Arc<ArcSwap<Vec<(NodeId, String)>>>,
    /// Nodes that have only joined in a history of the document that was replaced.
    strays: Arc<ArcSwap<BTreeSet<NodeId>>>,
    /// The keys of earlier voters that were not their first ones. A removed voter must still learn of its removal.
    earlier_keys: Arc<ArcSwap<BTreeSet<PublicKey>>>,
}

impl Members {
    /// Replaces the document.
    pub fn update(&self, document: Arc<Document>) {
        self.document.store(Some(document));
    }

    /// Replaces the document, and notes the keys in its proofs.
    pub(crate) fn update_with_proofs(&self, newest: &ProvenDocument) {
        let deciders = newest.proofs.iter().flat_map(|proof| &proof.deciders);
        self.earlier_keys.store(Arc::new(deciders.filter(|key| key.generation() > 0).cloned().collect()));
        self.update(Arc::new(newest.document.clone()));
    }

    /// The node that has presented this key in a handshake. It need not be a member. `None`: a member has replaced the key.
    #[must_use]
    pub(crate) fn node_with(&self, key: &PublicKey) -> Option<NodeId> {
        let document = self.document.load();
        let members = document.as_ref().map_or(&[][..], |document| &document.members);
        if let Some(member) = members.iter().find(|member| member.key.is_same(key)) {
            return Some(member.node());
        }
        let node = self.earlier_keys.load().iter().find(|earlier| earlier.is_same(key)).unwrap_or(key).node();
        members.iter().all(|member| member.node() != node).then_some(node)
    }

    /// Sets the nodes of the old cluster that no decided version has had yet, with their names.
    pub(crate) fn set_awaited(&self, nodes: Vec<(NodeId, String)>) {
        self.old_nodes.store(Arc::new(nodes));
    }

    /// Forgets the nodes of the old cluster that a decided document has. Returns the others, or `None` if nothing changes.
    pub(crate) fn forget_arrived(&self) -> Option<Vec<(NodeId, String)>> {
        let document = self.document.load_full().filter(|document| !document.is_draft())?;
        let before = self.old_nodes.load_full();
        let rest: Vec<_> = before.iter().filter(|(node, _)| document.lacks(*node)).cloned().collect();
        if rest.len() == before.len() {
            return None;
        }
        self.set_awaited(rest.clone());
        Some(rest)
    }

    /// Notes nodes that have only joined in a replaced history. Returns false if there are too many.
    pub(crate) fn add_strays(&self, nodes: &[NodeId]) -> bool {
        let all: BTreeSet<NodeId> = self.strays.load().iter().chain(nodes).copied().collect();
        let fits = all.len() <= MAX_REMOVED;
        if fits {
            self.strays.store(Arc::new(all));
        }
        fits
    }

    /// The awaited nodes, with their names or short IDs.
    #[must_use]
    pub(crate) fn awaited(&self) -> BTreeMap<NodeId, String> {
        let Some(document) = self.document.load_full() else { return BTreeMap::new() };
        let voters = document.voters.voters.iter().map(|node| (*node, node.short()));
        let all = voters.chain(self.old_nodes.load().to_vec());
        all.filter(|(node, _)| document.lacks(*node)).collect()
    }

    /// The name and role of a member. `None`: the node is not a member.
    #[must_use]
    pub fn get(&self, node: NodeId) -> Option<(String, Role)> {
        let document = self.document.load();
        document.as_ref()?.member(node).map(|member| (member.name.clone(), member.role))
    }

    /// Returns true for members and awaited nodes.
    #[must_use]
    pub(crate) fn belongs(&self, node: NodeId) -> bool {
        self.get(node).is_some() || self.awaited().contains_key(&node)
    }

    /// Returns true if the node may connect: it belongs to the cluster, or it is only told that it no longer does.
    #[must_use]
    pub(crate) fn may_connect(&self, node: NodeId) -> bool {
        let document = self.document.load();
        self.belongs(node)
            || self.strays.load().contains(&node)
            || document.as_ref().is_some_and(|document| document.voters.removed.contains(&node))
    }

    /// Returns true if a member has signed the message.
    #[must_use]
    pub(crate) fn verify(&self, node: NodeId, message: &[u8], signature: &[u8]) -> bool {
        let document = self.document.load();
        let member = document.as_ref().and_then(|document| document.member(node));
        member.is_some_and(|member| member.key.verifies(message, signature))
    }
}
