//! Which nodes could serve a VIP, in which order, and why. Every answer to these questions comes from here.
//!
//! No node hands out ranks. Each one makes a [`Place`] of every node from the facts that all of them have, and sorts the places by
//! one table of rules: first by what clients would get, then by the operator's choices, and last by a hash. So the nodes agree
//! without a message, and if they differ for a moment, the grants still allow only one owner. The first candidate requests a free
//! VIP first. A move costs connections, so [`Switchover`] decides separately whether a better node is worth one. Forecasts and
//! `explain` call the same sort, so that they cannot drift from the election.

mod fitness;
mod memo;
mod place;
mod reasons;
mod rules;
mod switchover;

pub(crate) use fitness::{Closure, Fitness};
pub(super) use memo::{Kept, Memo};
pub(crate) use place::{Offer, Place};
pub(super) use switchover::Switchover;

use crate::node::health::PortEvidence;
use crate::pair::Incumbent;
use haclusterd_proto::NodeId;
use haclusterd_proto::cluster::Bid;
use haclusterd_proto::control::Mode;
use haclusterd_proto::ranking::Service;
use rules::Order;

/// The order of the nodes for one VIP.
#[derive(Clone)]
pub(crate) struct Ranking {
    /// The candidates, the best first.
    places: Vec<Place>,
    /// This node and the owner, which need not be candidates.
    own: Place,
    owner: Option<Place>,
    order: Order,
}

impl Ranking {
    /// `own`: what this node offers. `owner`: the node that owns the VIP now.
    pub(super) fn new(fitness: &Fitness, own: Offer, owner: Option<NodeId>) -> Ranking {
        let view = fitness.view;
        // No other node can own a VIP while a majority has granted it to this one, whatever an advert says.
        let is_granted_here = own.is_incumbent && view.election.voters.mode() == Mode::Quorum;
        let own = Place::new(view.me(), own, fitness);
        let mut places = vec![own];

        for peer in view.peers().filter(|peer| peer.is_present()) {
            let node = peer.node();
            let Some(bid) = fitness.bids.of(peer) else { continue };

            // A node that only one voter reaches must not keep others from owning the VIP.
            let is_connected = bid.ready || peer.is_alive() || bid.holds.is_some();
            let counts = is_connected && !peer.has_left() && !view.election.is_witness(node);
            let offer = Offer {
                priority: if counts { bid.priority } else { None },
                is_ready: bid.ready,
                is_pinned: fitness.pin.is_at(node, bid),
                is_incumbent: bid.holds.is_some() && !is_granted_here,
            };
            places.push(Place::new(node, offer, fitness));
        }

        let order = rules::sort(&mut places);
        let owner = places.iter().find(|place| Some(place.node) == owner).copied();
        places.retain(|place| place.bid.priority.is_some());
        Ranking { places, own, owner, order }
    }

    /// Orders the requests for a VIP without an owner. Its last one may still have connections, so it counts as the owner.
    pub(super) fn count_as_owner(&mut self, node: NodeId, fitness: &Fitness) {
        if let Some(place) = self.places.iter_mut().find(|place| place.node == node) {
            place.count_as_owner(fitness);
            self.order.sort(&mut self.places);
        }
    }

    /// T4: ranks this node, the owner, as having a flaw while its program may be starting the service.
    fn excuse_own_outage(&mut self, fitness: &Fitness) {
        let Fitness { config, view, .. } = fitness;
        if self.own.fit.service_by_checks() != Service::Dead
            || !view.node.listening.of(config.id).is_starting()
        {
            return;
        }

        let trust = view.node.trust(view.now);
        let is_excused = view.node.health.checks.has_only_flaws(config.tracks(), trust, PortEvidence::Open);
        if is_excused && let Some(at) = self.own_rank() {
            self.own.fit.answers_anyway = true;
            self.places[at] = self.own;
            self.order.sort(&mut self.places);
        }
    }

    /// All candidates, the best first.
    pub(crate) fn places(&self) -> &[Place] {
        &self.places
    }

    /// The order that the candidates would have without some of them.
    pub(crate) fn without(&self, is_gone: impl Fn(NodeId) -> bool) -> Vec<Place> {
        let mut places: Vec<Place> =
            self.places.iter().filter(|place| !is_gone(place.node)).copied().collect();
        rules::sort(&mut places);
        places
    }

    /// `None`: the node is no candidate.
    pub(crate) fn place(&self, node: NodeId) -> Option<&Place> {
        self.places.iter().find(|place| place.node == node)
    }

    pub(crate) fn own(&self) -> &Place {
        &self.own
    }

    pub(crate) fn owner(&self) -> Option<&Place> {
        self.owner.as_ref()
    }

    /// How many candidates rank before this node. `None`: it is no candidate.
    pub(crate) fn own_rank(&self) -> Option<usize> {
        self.places.iter().position(|place| place.node == self.own.node)
    }

    /// The candidates without the other nodes that could not own the VIP at once.
    pub(crate) fn ready(&self) -> impl Iterator<Item = &Place> {
        self.places.iter().filter(|place| place.bid.is_ready || place.node == self.own.node)
    }

    /// The other candidates that could own the VIP at once.
    pub(crate) fn rivals(&self) -> impl Iterator<Item = &Place> {
        self.ready().filter(|place| place.node != self.own.node)
    }

    /// Whether the candidate would serve the VIP's clients.
    pub(crate) fn would_serve(&self, place: &Place) -> bool {
        // A missing link is only acceptable if clients would lose nothing by it.
        let needs_all_links = self.owner.is_some_and(|owner| owner.fit.blockage.is_none());
        place.fit.service() <= Service::Impaired && !(needs_all_links && place.fit.blockage.is_some())
    }

    /// The candidates that rank before this node. All, if it is no candidate.
    pub(crate) fn ahead(&self) -> &[Place] {
        &self.places[..self.own_rank().unwrap_or(self.places.len())]
    }

    /// Whether the VIP has an owner that answers clients, by its checks.
    pub(crate) fn is_served(&self) -> bool {
        self.owner.is_some_and(|owner| owner.fit.service() != Service::Dead)
    }
}

/// Whether `other` ranks before this node if both own the VIP. Its `bid` counts, however old that is.
pub(super) fn wins_contest(
    other: NodeId,
    bid: &Bid,
    own: &Bid,
    incumbent: Incumbent,
    fitness: &Fitness,
) -> bool {
    let me = fitness.view.me();
    if bid.priority.is_none() && own.priority.is_none() {
        return other < me;
    }

    let place_of = |node, bid: &Bid, side| {
        let offer = Offer { priority: bid.priority, is_pinned: bid.pinned, ..Offer::default() };
        let mut place = Place::new(node, offer, fitness);
        if incumbent == side {
            place.count_as_owner(fitness);
        }
        place
    };
    let mut places = [place_of(other, bid, Incumbent::OtherNode), place_of(me, own, Incumbent::ThisNode)];
    rules::sort(&mut places);
    places[0].node == other
}
