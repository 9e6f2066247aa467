//! P4: which of two owners gives way. Both use this table. If their adverts arrive, they also have the same facts.

use crate::text::reason::Handover;
use haclusterd_proto::cluster::Bid;
use haclusterd_proto::{Priority, Term};
use std::time::Duration;

/// Without adverts, an outranked owner waits this long. They may follow, and an unconfirmed owner gives way first.
const ADVERT_GRACE: Duration = Duration::from_millis(500);
/// With `preempt = false`, a blind owner gives way first too. It only probes every 2 s.
const BLIND_GRACE: Duration = Duration::from_secs(5);
/// Time between two turns to give way. One owner may notice the other one 2 s later.
const TURN: Duration = Duration::from_millis(2500);

/// What an owner's adverts say about its basis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Footing {
    /// It has not reached the network without the other voter.
    Usual,
    /// It has, so the clients are probably there.
    Alone,
    /// It has taken the VIP over, and no host has answered since.
    Unconfirmed,
}

impl Footing {
    /// Puts the footing into an owner's bid. Nothing is handed over to an owner, so it does not need `ready`.
    pub(crate) fn mark(self, bid: &mut Bid) {
        bid.ready &= self == Footing::Usual;
        bid.priority = bid.priority.map(|priority| match self {
            Footing::Usual => priority,
            Footing::Alone => priority.max(Priority(2)),
            Footing::Unconfirmed => Priority::LOWEST,
        });
    }

    fn of(bid: &Bid) -> Footing {
        match (bid.ready, bid.priority) {
            (true, _) => Footing::Usual,
            (false, Some(Priority::LOWEST)) => Footing::Unconfirmed,
            (false, _) => Footing::Alone,
        }
    }
}

/// What an owner advertises.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Claim {
    pub term: Term,
    footing: Footing,
    is_candidate: bool,
}

impl Claim {
    /// `None`: the bid is not that of an owner.
    pub(crate) fn of(bid: &Bid) -> Option<Claim> {
        Some(Claim { term: bid.holds?, footing: Footing::of(bid), is_candidate: bid.priority.is_some() })
    }

    pub(crate) fn is_alone(self) -> bool {
        self.footing == Footing::Alone
    }
}

/// The owner that wins ties, and keeps the VIP with `preempt = false`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Incumbent {
    Neither,
    ThisNode,
    OtherNode,
}

/// The facts on which this owner decides.
pub(crate) struct Contest<'a> {
    pub own: Claim,
    /// `None`: the other owner only answers probes.
    pub other: Option<Claim>,
    /// Whether the other node ranks first by its last advert, however old that is.
    pub is_outranked: &'a dyn Fn(Incumbent) -> bool,
    pub preempt: bool,
    pub is_unhealthy: bool,
    pub has_lower_id: bool,
}

/// What only this owner knows.
#[derive(Clone, Copy)]
pub(super) struct Basis {
    pub is_unconfirmed: bool,
    pub is_blind: bool,
}

/// This owner gives way once the contest has lasted so long. The function gets the name of the other one.
pub(super) type Verdict = (Duration, fn(String) -> Handover);

impl Contest<'_> {
    /// Why this owner gives way at once to the one with this claim and name. `None`: it keeps the VIP.
    pub(super) fn by_adverts(&self, other: Claim, name: String) -> Option<Handover> {
        let incumbent = match (self.own.footing, other.footing) {
            (own, other) if own == other => Incumbent::Neither,
            (Footing::Unconfirmed, _) if other.is_candidate => return Some(Handover::CutOff(name)),
            (_, Footing::Unconfirmed) if self.own.is_candidate => return None,
            (Footing::Alone, _) => Incumbent::ThisNode,
            (_, Footing::Alone) => Incumbent::OtherNode,
            _ => Incumbent::Neither,
        };
        (self.is_outranked)(incumbent).then_some(Handover::SecondOwner(name))
    }

    /// Each may believe that it ranks first. So both would give way in the end, but in turns.
    pub(super) fn by_answers(&self, basis: Basis) -> Verdict {
        if basis.is_unconfirmed {
            return (Duration::ZERO, Handover::CutOff);
        }
        if basis.is_blind && !self.preempt {
            return (Duration::ZERO, |_| Handover::Blind);
        }

        let turn = match (self.is_unhealthy, basis.is_blind) {
            (true, _) => 1,
            (false, true) => 3,
            (false, false) => 5,
        };
        let patience = TURN * (turn + u32::from(self.has_lower_id));
        let grace = if self.preempt { ADVERT_GRACE } else { BLIND_GRACE };

        if grace <= patience && (self.is_outranked)(Incumbent::Neither) {
            (grace, Handover::SecondOwner)
        } else if basis.is_blind {
            (patience, |_| Handover::Blind)
        } else {
            (patience, Handover::SilentOwner)
        }
    }
}
