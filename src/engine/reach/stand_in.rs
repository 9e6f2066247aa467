//! G10: a node that was unreachable only stands in for an owner whose service is dead.
//!
//! No answer proves that its firewall is open again: it may only admit one client, the other nodes, or some ports. So the VIP
//! returns as soon as another node would serve it.

use super::HANDOVER_INTERVAL;
use crate::time::Instant;
use crate::view::{PeerFacts, View};
use haclusterd_proto::NodeId;

#[derive(Clone, Default)]
pub(crate) struct StandIn {
    /// When this node last offered to take the VIP back.
    offered_at: Option<Instant>,
    /// The owner that it would replace, or has replaced.
    replaced: Option<NodeId>,
    /// If it has got the VIP by that offer: until when it would have refused it.
    until: Instant,
    /// The VIP has answered a client or an observer here since the offer.
    has_answered: bool,
    /// It has given the VIP back unserved, and no owner has served it since.
    has_given_up: bool,
}

impl StandIn {
    /// `refused_until`: this node would take the VIP back, and refuses it otherwise until then.
    pub(crate) fn note_offer(
        &mut self,
        refused_until: Option<Instant>,
        other_owner: Option<NodeId>,
        now: Instant,
    ) {
        if refused_until.is_some() {
            self.offered_at = Some(now);
        }

        // It takes a VIP without an owner anyway.
        if other_owner.is_some() {
            self.replaced = other_owner;
            (self.until, self.has_answered) = (refused_until.unwrap_or_default(), false);
        }
    }

    /// Returns true if the takeover follows an offer.
    pub(crate) fn note_takeover(&mut self, now: Instant) -> bool {
        self.has_given_up = false;
        self.offered_at.take().is_some_and(|at| now.since(at) < HANDOVER_INTERVAL)
    }

    pub(crate) fn note_answer(&mut self) {
        self.has_answered = true;
    }

    /// Makes this node an ordinary owner if it would have got the VIP without its offer. `is_moved_here`: by an operator, just now.
    pub(crate) fn end_if_needless(&mut self, is_moved_here: bool, view: &View) {
        let is_away = |peer: PeerFacts| !peer.is_present() || peer.is_stopping();

        if self.is_active(view.now)
            && (is_moved_here || self.replaced.is_some_and(|node| is_away(view.of(node))))
        {
            self.until = Instant::default();
        }
    }

    pub(crate) fn give_up(&mut self) {
        self.has_given_up = true;
    }

    /// An owner serves the VIP, so its next failure is a new one.
    pub(crate) fn note_service(&mut self) {
        self.has_given_up = false;
    }

    pub(crate) fn has_given_up(&self) -> bool {
        self.has_given_up
    }

    /// Whether this node, if it owns the VIP, only stands in.
    pub(crate) fn is_active(&self, now: Instant) -> bool {
        now < self.until
    }

    /// Whether this node must watch its clients.
    pub(crate) fn awaits_answer(&self, now: Instant) -> bool {
        self.is_active(now) && !self.has_answered
    }

    pub(crate) fn ends_at(&self) -> Instant {
        self.until
    }
}
