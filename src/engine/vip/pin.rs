//! An operator's move of the VIP.
//!
//! The node to which the VIP is moved stores the move, and reports it in its adverts. A move only makes that node the
//! first candidate, so a lost message can delay a switchover but never cause a second owner.

use super::bids::Bids;
use crate::interface::StoredMove;
use crate::outbox::Outbox;
use crate::text::event::VipNotice;
use crate::time::Instant;
use crate::time::schedule::Next;
use crate::view::View;
use haclusterd_proto::cluster::{Bid, Message, Move};
use haclusterd_proto::{MacAddr, NodeId, VipId};
use serde::Serialize;
use std::collections::BTreeSet;
use std::time::Duration;

/// For this time after the command, a VIP also moves to a node that is no healthier than its owner.
const FRESH: Duration = Duration::from_secs(10);

/// What operators have done with the VIP.
#[derive(Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Pin {
    /// An operator has moved the VIP to this node.
    is_here: bool,
    /// When that move ends. `None`: with another move.
    until: Option<Instant>,
    /// The node that the last command has named. `None`: it has ended a move, or there was no command.
    target: Option<NodeId>,
    /// The members that may have missed that command, and so may still store an earlier move to themselves.
    unaware: BTreeSet<NodeId>,
    /// Until when that command is fresh. `None`: this incarnation has had none.
    fresh_until: Option<Instant>,
}

impl Pin {
    /// Continues what an earlier incarnation of the node `me` has stored.
    pub(crate) fn resume(stored: &StoredMove, me: NodeId, now: Instant) -> Pin {
        Pin {
            is_here: stored.to == Some(me),
            until: stored.rest.map(|rest| now + rest),
            target: stored.to,
            unaware: stored.unaware.iter().copied().collect(),
            fresh_until: None,
        }
    }

    /// Whether the next incarnation must know of it.
    pub(crate) fn must_be_stored(&self, now: Instant) -> bool {
        self.is_here(now) || !self.unaware.is_empty()
    }

    pub(crate) fn stored(&self, vip: VipId, overruled: Vec<MacAddr>, now: Instant) -> StoredMove {
        let (rest, unaware) =
            (self.until.map(|until| until.since(now)), self.unaware.iter().copied().collect());
        StoredMove { vip, to: self.target, rest, unaware, overruled }
    }

    /// Whether a move to this node is in force.
    pub(crate) fn is_here(&self, now: Instant) -> bool {
        self.is_here && self.until.is_none_or(|until| now < until)
    }

    /// Whether an operator has just given a command.
    pub(crate) fn is_fresh(&self, now: Instant) -> bool {
        self.fresh_until.is_some_and(|until| now < until)
    }

    /// Whether the node's bid shows a move to it that is still in force.
    pub(crate) fn is_at(&self, node: NodeId, bid: &Bid) -> bool {
        bid.pinned && !self.unaware.contains(&node)
    }

    /// When the command stops being fresh, or a move to this node ends by itself.
    pub(crate) fn next(&self, now: Instant) -> Next {
        Next::changes(&[self.until, self.fresh_until], now)
    }

    /// The node to which an operator moved the VIP. `None`: there is no move in force.
    pub(super) fn moved_to(&self, bids: Bids, view: &View) -> Option<NodeId> {
        if self.is_here(view.now) {
            return Some(view.me());
        }

        for peer in view.peers() {
            if !peer.has_left() && bids.find(peer.bids()).is_some_and(|bid| self.is_at(peer.node(), bid)) {
                return Some(peer.node());
            }
        }
        None
    }

    /// Whether an operator has just moved the VIP to another node, whose adverts do not show that yet.
    pub(super) fn awaits_move(&self, bids: Bids, view: &View) -> bool {
        let is_pending = |to| to != view.me() && self.moved_to(bids, view) != Some(to);
        self.is_fresh(view.now) && self.target.is_some_and(is_pending)
    }

    /// Begins or ends a move. `sender`: the node on which the operator gave the command. If that is this node, its
    /// daemon logs the command.
    pub(super) fn apply(
        &mut self,
        command: &Move,
        sender: NodeId,
        bids: Bids,
        view: &View,
        outbox: &mut Outbox,
    ) {
        // The sender repeats the message until the VIP has moved.
        if sender != view.me() && self.moved_to(bids, view) != command.to {
            let sender = view.name_of(sender);
            let notice = match command.to {
                Some(to) => VipNotice::Moved { to: view.name_of(to), sender },
                None => VipNotice::MoveEnded(sender),
            };
            outbox.info(notice.of(&bids.config().name), view.now);
        }
        let is_here = command.to == Some(view.me());
        let rest = command.for_s.map(|seconds| Duration::from_secs(seconds.into()));
        self.is_here = is_here;
        self.until = rest.filter(|_| is_here).map(|rest| view.now + rest);
        self.target = command.to;
        self.fresh_until = Some(view.now + FRESH);
        // The sender repeats the command to all members. Other nodes repeat it to absent ones, in case the sender restarts.
        let may_miss =
            |node: &NodeId| sender == view.me() || view.election.present_peer(*node, view.now).is_none();
        let members = view.election.names.keys().copied().chain(view.election.listeners());
        self.unaware =
            members.filter(|node| *node != view.me() && Some(*node) != command.to).filter(may_miss).collect();
        outbox.due.members_must_know();
    }

    /// Repeats the last command to members that still advertise an earlier move.
    pub(super) fn repeat(&mut self, bids: Bids, view: &View, outbox: &mut Outbox) {
        let mut unaware = std::mem::take(&mut self.unaware);
        let before = unaware.len();
        unaware.retain(|node| {
            let Some(peer) = view.election.present_peer(*node, view.now) else { return true };
            let is_pinned = bids.find(peer.bids()).is_some_and(|bid| bid.pinned);
            if is_pinned {
                outbox
                    .send(*node, Message::Move(Move { vip: bids.config().id, to: self.target, for_s: None }));
            }
            is_pinned
        });
        if unaware.len() != before {
            outbox.due.state_changed();
        }
        self.unaware = unaware;
    }
}
