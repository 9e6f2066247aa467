//! What a VIP or a virtual router may read of the rest of the engine.
//!
//! A [`View`] borrows the election and this node's state, and fixes the time. A VIP changes only itself, and acts through the
//! outbox. So these facts stay the same during a step. [`View::of`] returns [`PeerFacts`] for this node as for any other. So a
//! rule is written once for all nodes, and need not know which message has brought a fact, or when that fact expires.

mod fit;
mod peer_checks;
mod peer_facts;
mod vip_facts;

pub(crate) use fit::{Fit, Severity};
pub(crate) use peer_checks::PeerChecks;
pub(crate) use peer_facts::{Fingerprint, PeerFacts};
pub(crate) use vip_facts::Facts;

use crate::election::Election;
use crate::node::Node;
use crate::time::Instant;
use haclusterd_proto::control::Mode;
use haclusterd_proto::{NodeId, Priority};
use std::time::Duration;

/// This node and the election at one moment.
pub(crate) struct View<'a> {
    pub election: &'a Election,
    pub node: &'a Node,
    /// Number of VIPs. It scales intervals and timeouts.
    pub vips: usize,
    pub now: Instant,
    /// This node's priority after all its checks. `None`: a check leaves it none, or the fence is late (K2).
    pub priority: Option<Priority>,
}

impl<'a> View<'a> {
    pub(crate) fn new(election: &'a Election, node: &'a Node, vips: usize, now: Instant) -> View<'a> {
        let priority = node.health.priority(node.config.base(), None, node.trust(now));
        View { election, node, vips, now, priority }
    }

    pub(crate) fn me(&self) -> NodeId {
        self.election.me
    }

    /// See [`Election::name_of`].
    pub(crate) fn name_of(&self, node: NodeId) -> String {
        self.election.name_of(node)
    }

    /// Whether this node is a witness, which votes but never owns a VIP.
    pub(crate) fn is_witness(&self) -> bool {
        self.election.is_witness(self.me())
    }

    /// See [`Node::votes`].
    pub(crate) fn votes(&self) -> bool {
        self.node.votes(self.election)
    }

    /// See [`Election::is_alive`].
    pub(crate) fn is_alive(&self, node: NodeId) -> bool {
        self.election.is_alive(node, self.now)
    }

    /// False just after a change of the voters. A VIP that is handed over then has no owner until this is true.
    pub(crate) fn admits_new_owners(&self) -> bool {
        self.election.admits_new_owners_at().is_some_and(|at| at <= self.now)
    }

    /// What is true of this or another node.
    pub(crate) fn of(&self, node: NodeId) -> PeerFacts<'_> {
        if node == self.me() {
            return self.own();
        }
        PeerFacts { node, peer: self.election.peers.get(node), view: self }
    }

    /// What is true of this node.
    pub(crate) fn own(&self) -> PeerFacts<'_> {
        PeerFacts { node: self.me(), peer: None, view: self }
    }

    /// All other nodes from which something has arrived, by ID.
    pub(crate) fn peers(&self) -> impl Iterator<Item = PeerFacts<'_>> {
        self.election.peers.iter().map(|(node, peer)| PeerFacts { node, peer: Some(peer), view: self })
    }

    /// The other nodes that have neither left nor been removed.
    pub(crate) fn other_members(&self) -> impl Iterator<Item = NodeId> {
        let nodes = self.peers().filter(|peer| !peer.has_left()).map(PeerFacts::node);
        nodes.filter(|node| !self.election.voters.is_removed(*node) && !self.election.is_replaced(*node))
    }

    /// The other members from which adverts arrive, and then this node.
    pub(crate) fn active(&self) -> impl Iterator<Item = PeerFacts<'_>> {
        self.peers().filter(|peer| peer.is_alive() && !peer.has_left()).chain([self.own()])
    }

    /// Whether the node can own nothing because two others decide between them.
    pub(crate) fn is_third(&self, node: NodeId) -> bool {
        self.election.voters.mode() == Mode::TwoNode && !self.election.voters.is_voter(node)
    }

    /// The number of VIPs, as a factor for a duration.
    pub(crate) fn vip_factor(&self) -> u32 {
        u32::try_from(self.vips).unwrap_or(u32::MAX)
    }

    /// H6: time after which a request is given up.
    pub(crate) fn request_timeout(&self) -> Duration {
        self.election.lease.request_timeout(self.vips)
    }
}
