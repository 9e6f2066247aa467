//! G10: a node that was unreachable only stands in for an owner whose service is dead.
//!
//! Its firewall may still be closed, and that takes some seconds to show. One client that it admits would hide it for good. So
//! in doubt, the VIP returns as soon as another node would serve it.

use super::HANDOVER_INTERVAL;
use crate::time::Instant;

#[derive(Clone, Default)]
pub(in crate::vip) struct StandIn {
    /// When this node last offered to take the VIP back.
    offered_at: Option<Instant>,
    trial: Trial,
    /// It has given the VIP back unserved, and no owner has served it since.
    has_given_up: bool,
}

/// What the VIP does on this node after an offer.
#[derive(Clone, Default)]
struct Trial {
    /// Until when this node would have refused the VIP.
    until: Instant,
    /// The VIP has answered a client or an observer here.
    has_answered: bool,
    /// Observers have missed it here. They may stop reporting that.
    was_missed: bool,
}

impl StandIn {
    /// `refused_until`: this node would take the VIP back, and refuses it otherwise until then.
    pub fn note_offer(&mut self, refused_until: Option<Instant>, has_other_owner: bool, now: Instant) {
        if refused_until.is_some() {
            self.offered_at = Some(now);
        }

        // It takes a VIP without an owner anyway.
        if has_other_owner {
            self.trial = Trial { until: refused_until.unwrap_or_default(), ..Trial::default() };
        }
    }

    /// Returns true if the takeover follows an offer.
    pub fn note_takeover(&mut self, now: Instant) -> bool {
        self.has_given_up = false;
        self.offered_at.take().is_some_and(|at| now.since(at) < HANDOVER_INTERVAL)
    }

    pub fn note_answer(&mut self) {
        self.trial.has_answered = true;
    }

    pub fn note_miss(&mut self) {
        self.trial.was_missed = true;
    }

    pub fn give_up(&mut self) {
        self.has_given_up = true;
    }

    /// An owner serves the VIP, so its next failure is a new one.
    pub fn note_service(&mut self) {
        self.has_given_up = false;
    }

    pub fn has_given_up(&self) -> bool {
        self.has_given_up
    }

    /// Whether this node must watch its clients.
    pub fn awaits_answer(&self, now: Instant) -> bool {
        now < self.trial.until && !self.trial.has_answered
    }

    /// Whether the VIP may still be closed here. `is_observed`: the previous owner can try it.
    pub fn is_in_doubt(&self, is_observed: bool, now: Instant) -> bool {
        let Trial { until, has_answered, was_missed } = self.trial;
        now < until && (!has_answered || was_missed || !is_observed)
    }

    pub fn ends_at(&self) -> Instant {
        self.trial.until
    }
}
