//! What the adverts of other nodes say about one VIP.

use super::decider::Decider;
use crate::interface::VipConfig;
use crate::view::{PeerFacts, View};
use haclusterd_proto::cluster::Bid;
use haclusterd_proto::{NodeId, Term, VipId};

/// The bids for one VIP.
#[derive(Clone, Copy)]
pub(crate) struct Bids<'a> {
    config: &'a VipConfig,
    /// The VIP's position among all VIPs, ordered by ID.
    position: usize,
    view: &'a View<'a>,
}

impl<'a> Bids<'a> {
    pub(super) fn new(config: &'a VipConfig, position: usize, view: &'a View<'a>) -> Bids<'a> {
        Bids { config, position, view }
    }

    pub(super) fn config(self) -> &'a VipConfig {
        self.config
    }

    /// The VIP's bid in a list that is ordered by ID.
    pub(crate) fn find(self, bids: &[Bid]) -> Option<&Bid> {
        // Usually, all nodes have the same VIPs.
        match bids.get(self.position) {
            Some(bid) if bid.vip == self.config.id => Some(bid),
            _ => bids.get(bids.binary_search_by_key(&self.config.id, |bid| bid.vip).ok()?),
        }
    }

    /// The peer's last bid for the VIP, however old.
    pub(crate) fn of(self, peer: PeerFacts<'a>) -> Option<&'a Bid> {
        self.find(peer.bids()).or_else(|| self.overlapping(peer))
    }

    /// P2: the peer's bid for another VIP with a common address, because the two nodes may have different
    /// configurations. With a majority, there is none: voters grant no address twice.
    fn overlapping(self, peer: PeerFacts<'a>) -> Option<&'a Bid> {
        if !Decider::of(self.view).is_pair() {
            return None;
        }

        let shares = |bid: &&Bid| bid.addresses.iter().any(|address| self.config.addresses.contains(address));
        // Of several VIPs with a common address, one that the peer owns matters most.
        peer.bids().iter().filter(shares).max_by_key(|bid| bid.holds.is_some())
    }

    /// The VIP whose ID breaks a tie between equal candidates. Two voters must use the same one, although they may have
    /// the addresses in different VIPs (P2).
    pub(super) fn tie_breaker(self) -> VipId {
        if let Some(other) = self.view.election.voters.other()
            && let Some(bid) = self.of(self.view.of(other))
        {
            return bid.vip.min(self.config.id);
        }
        self.config.id
    }

    /// The term under which the peer owns the VIP. `None`: it does not own the VIP, or has failed.
    pub(super) fn claim(self, peer: PeerFacts<'a>) -> Option<Term> {
        let term = self.of(peer)?.holds?;
        peer.is_present().then_some(term)
    }

    /// The other nodes that say that they own the VIP, with their terms.
    pub(super) fn claims(self) -> impl Iterator<Item = (NodeId, Term)> {
        self.view.peers().filter_map(move |peer| Some((peer.node(), self.claim(peer)?)))
    }
}
