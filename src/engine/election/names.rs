//! The name and role of any node, including this one.

use super::Election;
use super::peers::Peer;
use haclusterd_proto::{NodeId, Role};
use std::collections::BTreeSet;

impl Election {
    /// The node's name, or the beginning of its ID if the name is not known.
    pub(crate) fn name_of(&self, node: NodeId) -> String {
        if node == self.me {
            return self.name.clone();
        }
        let record = self.peers.get(node).and_then(Peer::record).map(|record| &record.name);
        self.names.get(&node).or(record).map_or_else(|| node.short(), Clone::clone)
    }

    /// Whether [`Election::name_of`] returns this name for the node.
    pub(crate) fn has_name(&self, node: NodeId, name: &str) -> bool {
        let record = || self.peers.get(node)?.record().map(|record| &record.name);
        let own = if node == self.me { Some(&self.name) } else { self.names.get(&node).or_else(record) };
        own.is_some_and(|own| own == name)
    }

    /// Whether the node is no longer a member, and a member has its name. That is usually the same host.
    pub(crate) fn is_replaced(&self, node: NodeId) -> bool {
        if self.is_member(node) {
            return false;
        }
        let name = self.name_of(node);
        let mut all =
            self.peers.iter().map(|(node, _)| node).chain(self.names.keys().copied()).chain([self.me]);
        all.any(|other| self.is_member(other) && self.has_name(other, &name))
    }

    /// This node may have missed the last record of one that has left. The cluster document then shows it.
    fn is_member(&self, node: NodeId) -> bool {
        let is_listed = self.names.is_empty() || self.names.contains_key(&node);
        is_listed && !self.peers.get(node).is_some_and(Peer::left)
    }

    /// Finds a node by its name or its node ID. A node that has left is found too if no other one has the name.
    pub(crate) fn node_named(&self, name: &str) -> Result<NodeId, String> {
        let id: Option<NodeId> = name.parse().ok();
        // Each snapshot asks for every absent member, so this must not search.
        if let Some(node) = id.filter(|node| self.names.contains_key(node)) {
            return Ok(node);
        }
        let known = self.peers.iter().filter(|(_, peer)| peer.record().is_some());
        let (left, members): (Vec<_>, Vec<_>) = known.partition(|(_, peer)| peer.left());
        // Some nodes may have been off since before this one started.
        let voters = self.voters.set().into_iter().flat_map(|set| &set.voters);
        let others = self.names.keys().chain(voters).copied();
        let members = members.into_iter().map(|(node, _)| node);
        let nodes: BTreeSet<NodeId> = members.chain(others).chain([self.me]).collect();
        let is_named =
            |node: &NodeId| id == Some(*node) || (self.name_of(*node) == name && !self.is_replaced(*node));
        let mut found: Vec<NodeId> = nodes.iter().copied().filter(is_named).collect();
        if found.is_empty() {
            found = left.into_iter().map(|(node, _)| node).filter(is_named).collect();
        }
        match found[..] {
            [node] => Ok(node),
            [] => {
                let all: Vec<String> = nodes.iter().map(|node| self.name_of(*node)).collect();
                Err(format!("there is no member {name}; the members are {}", all.join(", ")))
            }
            ref several => {
                let all: Vec<String> = several.iter().map(ToString::to_string).collect();
                Err(format!(
                    "{} members are named {name}; use the node ID instead: {}",
                    all.len(),
                    all.join(" or ")
                ))
            }
        }
    }

    /// Whether the node is a witness, which never owns a VIP: it joined as one, or an operator made it one.
    pub(crate) fn is_witness(&self, node: NodeId) -> bool {
        let role = if node == self.me { Some(self.role) } else { self.peers.role(node) };
        self.voters.is_witness(node) || role == Some(Role::Witness)
    }
}
