//! Which node owns the VIP, since when, under which term, and why.

use super::Vip;
use crate::election::owner::Owner;
use crate::election::terms;
use crate::outbox::Outbox;
use crate::text::event::VipNotice;
use crate::time::Instant;
use crate::view::View;
use haclusterd_proto::{NodeId, Term};
use serde::Serialize;
use std::collections::BTreeMap;

/// The owners of a VIP, as of its last step.
#[derive(Clone, Serialize)]
pub(super) struct Ownership {
    /// The highest term under which this node has owned the VIP. At first, the term at which this incarnation begins
    /// to count.
    own_term: Term,
    /// This node owns the VIP, and another member's adverts say that it owns the VIP too.
    contested: bool,
    /// The owner with its term. `None`: there is none.
    owner: Option<(NodeId, Term)>,
    /// Since when that is so.
    since: Instant,
    /// The last owner that this incarnation has known.
    latest: Option<NodeId>,
    /// The other nodes that have owned the VIP, and when each one was last known to own it.
    earlier_owners: BTreeMap<NodeId, Instant>,
    /// The last takeover, with the reason that its owner gave. The candidates and their priorities may have changed
    /// since.
    takeover: Option<((NodeId, Term), String)>,
}

impl Ownership {
    pub(crate) fn new(first_term: Term, now: Instant) -> Ownership {
        Ownership {
            own_term: first_term,
            contested: false,
            owner: None,
            since: now,
            latest: None,
            earlier_owners: BTreeMap::new(),
            takeover: None,
        }
    }

    pub(crate) fn resume(&mut self, term: Term) {
        self.own_term = term;
    }

    /// Notes that this node has taken the VIP over.
    pub(crate) fn took_over(&mut self, term: Term) {
        self.own_term = self.own_term.max(term);
    }

    /// Notes that this node follows a second owner, in this term. The next step treats that as a change of the owner.
    pub(crate) fn succeed(&mut self, second: (NodeId, Term), term: Term) {
        self.owner = Some(second);
        self.took_over(term);
    }

    pub(crate) fn node(&self) -> Option<NodeId> {
        self.owner.map(|(node, _)| node)
    }

    pub(crate) fn owner(&self) -> Option<(NodeId, Term)> {
        self.owner
    }

    /// The owner and its term, if that is another node.
    pub(crate) fn peer(&self, view: &View) -> Option<(NodeId, Term)> {
        self.owner.filter(|(node, _)| *node != view.me())
    }

    pub(crate) fn term(&self) -> Option<Term> {
        self.owner.map(|(_, term)| term)
    }

    /// Since when the VIP has this owner, or none.
    pub(crate) fn since(&self) -> Instant {
        self.since
    }

    pub(crate) fn is_contested(&self) -> bool {
        self.contested
    }

    /// The other nodes that have owned the VIP, and when each one was last known to own it.
    pub(crate) fn earlier_owners(&self) -> impl Iterator<Item = (NodeId, Instant)> {
        self.earlier_owners.iter().map(|(node, end)| (*node, *end))
    }

    /// The other node that has owned the VIP last, and until when.
    pub(crate) fn last_owner(&self) -> Option<(NodeId, Instant)> {
        self.earlier_owners().max_by_key(|(_, end)| *end)
    }

    /// The node that has owned the VIP last, which may be this one. `None`: the VIP has an owner, or has had none.
    pub(crate) fn vanished_owner(&self) -> Option<NodeId> {
        self.latest.filter(|_| self.owner.is_none())
    }

    /// Why the present owner has taken the VIP over. `None`: its message has not arrived.
    pub(crate) fn takeover_reason(&self) -> Option<&str> {
        self.takeover.as_ref().filter(|(owner, _)| Some(*owner) == self.owner).map(|(_, why)| why.as_str())
    }
}

impl Vip {
    /// The node that owns the VIP now, as far as this node knows.
    pub(crate) fn owner(&self, view: &View) -> Owner {
        match (self.owner_and_term(view), self.until) {
            (Some((node, term)), Some(until)) if node == view.me() => Owner::Us { term, until },
            (Some((node, _)), _) => Owner::Peer(node),
            (None, _) => Owner::Nobody,
        }
    }

    /// If several other nodes say that they own the VIP, the one with the highest term counts.
    pub(crate) fn owner_and_term(&self, view: &View) -> Option<(NodeId, Term)> {
        if let (Some(term), Some(_)) = (self.held_term(), self.until) {
            return Some((view.me(), term));
        }
        self.bids(view).claims().max_by_key(|(node, term)| (*term, *node))
    }

    /// False while a cloud has not confirmed that it routes to this owner.
    pub(crate) fn is_routed_to(&self, owner: NodeId, view: &View) -> bool {
        self.cloud.routes_to(owner, self.ownership.term(), view)
    }

    /// Since when the VIP has its owner, or none.
    pub(crate) fn owned_since(&self) -> Instant {
        self.ownership.since
    }

    pub(super) fn has_had_owner(&self) -> bool {
        self.ownership.latest.is_some()
    }

    /// The highest term of the VIP that this node knows, from adverts, answers and its own ownership.
    pub(super) fn highest_term(&self, view: &View) -> Term {
        let (own, lease) = (self.ownership.own_term, &view.election.lease);
        let bids = view.election.peers.iter().filter_map(|(_, peer)| self.bids(view).find(peer.bids()));
        let advertised = bids.flat_map(|bid| [Some(bid.term), bid.holds]).flatten();
        let reported = advertised.chain(lease.terms(self.id()));
        let highest = reported.map(|term| terms::believed(term, own)).fold(own, Term::max);
        if highest <= terms::LAST_PLAIN_TERM {
            return highest;
        }
        highest.max(lease.term_of_majority(self.id(), view.now))
    }

    /// Notes why a node has taken the VIP over.
    pub(crate) fn note_takeover(&mut self, node: NodeId, term: Term, why: String) {
        self.ownership.takeover = Some(((node, term), why));
    }

    /// Notes that the last known owner, if there is one, no longer owns the VIP.
    pub(super) fn note_loss(&mut self, view: &View) {
        let Some(owner @ (node, term)) = self.ownership.owner() else { return };

        // The voters' answers can bring a release sooner than a relayed advert.
        let peer = view.election.peers.get(node).filter(|_| !view.of(node).is_relayed());
        let silent =
            peer.filter(|_| self.bids(view).of(view.of(node)).is_some_and(|bid| bid.holds == Some(term)));
        self.last_loss.note(owner, silent, view);
    }

    /// Notes and logs a change of the owner. Returns true if there was one. An owner that lost the VIP and took it over
    /// again has another term.
    pub(super) fn refresh_owner(&mut self, view: &View, outbox: &mut Outbox) -> bool {
        let owner = self.owner_and_term(view);
        if let Some((node, _)) = self.ownership.peer(view) {
            self.ownership.earlier_owners.insert(node, view.now);
        }
        if self.ownership.owner == owner {
            return false;
        }
        self.note_loss(view);
        self.ownership.owner = owner;
        self.ownership.since = view.now;
        outbox.due.state_changed();
        let Some((node, term)) = owner else { return true };
        self.ownership.latest = Some(node);
        self.reachability.note_new_owner(self.position, view.now);
        if node != view.me() {
            self.has_lapsed = false;
            outbox.info(VipNotice::OwnedBy(view.name_of(node)).of(self.name()), view.now);
        }
        self.last_notified.note_owner(view.name_of(node));
        let reason = || self.owner_reason(&self.rank_now(view), view);
        self.last_loss.record_owner(self.name(), (node, term), self.resumed, reason, view, outbox);
        true
    }

    /// Notes whether another member owns the VIP too. When that ends, this node announces the VIP again, because clients
    /// may still send to the other one.
    pub(super) fn note_contest(&mut self, view: &View, outbox: &mut Outbox) {
        let contested = self.is_owned_here() && self.bids(view).claims().next().is_some();
        self.conflicts.note_rival(contested || view.other_voter_is_suspect(), view.now);

        if std::mem::replace(&mut self.ownership.contested, contested) && self.is_owned_here() && !contested {
            self.local.addresses.announce_again(view.now);
            self.cloud.check_by(view.now);
            outbox.info(VipNotice::Uncontested.of(self.name()), view.now);
        }
    }
}
