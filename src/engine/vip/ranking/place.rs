//! All facts about one node that decide on its rank for a VIP.

use super::Fitness;
use crate::election::jitter::rendezvous;
use crate::view::{Fit, Severity};
use haclusterd_proto::ranking::Service;
use haclusterd_proto::{NodeId, Priority, VipId};

/// What a node says about itself for one VIP.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Offer {
    /// Effective priority. `None`: the node is no candidate.
    pub priority: Option<Priority>,
    /// It could own the VIP at once.
    pub is_ready: bool,
    /// An operator has moved the VIP there.
    pub is_pinned: bool,
    /// It owns the VIP.
    pub is_incumbent: bool,
}

/// One node in the ranking. Sorting changes nothing in it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    pub node: NodeId,
    pub bid: Offer,
    pub fit: Fit,
    /// G7: the voters would grant it the VIP. They refuse a node with an earlier voter set, although it calls itself ready.
    pub(super) gets_lease: bool,
    /// It owns the VIP, which has `preempt = false`.
    pub(super) keeps_vip: bool,
    /// It owns the VIP, and `spread` is not set.
    pub(super) wins_ties: bool,
    /// It has an address in one of the VIP's subnets. `None`: that is unknown, or does not matter.
    pub(super) is_in_subnet: Option<bool>,
    /// Its place among the nodes that the VIP prefers, from 0.
    pub preference: usize,
    /// Spreads VIPs over equal nodes (rendezvous hashing).
    pub(super) lot: u64,
}

impl Place {
    /// The place of a node without any problem or preference.
    pub(crate) fn plain(node: NodeId, bid: Offer, tie_breaker: VipId, preempt: bool) -> Place {
        Place {
            node,
            bid,
            fit: Fit::default(),
            gets_lease: true,
            keeps_vip: bid.is_incumbent && !preempt,
            wins_ties: bid.is_incumbent,
            is_in_subnet: None,
            preference: 0,
            lot: rendezvous(tie_breaker, node),
        }
    }

    pub(super) fn new(node: NodeId, bid: Offer, fitness: &Fitness) -> Place {
        let peer = fitness.view.of(node);
        let mut place = Place::plain(node, bid, fitness.bids.tie_breaker(), fitness.config.preempt);
        place.fit = fitness.ranked_fit(node, bid.is_incumbent);
        place.gets_lease = !peer.has_old_voters();
        place.wins_ties &= !fitness.view.node.config.spread;
        place.is_in_subnet = fitness.is_in_subnet(node);
        place.preference = fitness.preference(node);
        place
    }

    /// Gives it an owner's advantage in ties, and with `preempt = false`.
    pub(super) fn count_as_owner(&mut self, fitness: &Fitness) {
        self.keeps_vip = !fitness.config.preempt;
        self.wins_ties = !fitness.view.node.config.spread;
    }

    /// How badly the node fails, as the rules see it. Less is better.
    pub(super) fn grade(&self) -> (Service, Severity) {
        (self.fit.group(), self.fit.severity())
    }

    /// Whether clients would get more from this node than from `other`.
    pub(super) fn serves_better(&self, other: &Place) -> bool {
        self.fit.service() < other.fit.service()
    }

    /// Its effective priority. 0: it is no candidate.
    pub(crate) fn priority(&self) -> u8 {
        crate::text::reason::number(self.bid.priority)
    }
}
