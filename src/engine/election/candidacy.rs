//! The candidacy of this node for one VIP, from the request to the release.
//!
//! ```text
//!           Requests              TakesOver          Releases               Released
//!   Idle ------------> Requesting ----------> Owner ----------> Releasing ------------> Idle
//!     ^                     |
//!     +---------------------+ GivesUp
//! ```
//! [`Candidacy::step`] gets the [`Conditions`] of the moment and returns the [`Transition`] that follows. It knows neither leases nor voters.
//! So the same states serve the two-node mode, in which nobody grants anything.

use crate::text::reason::{Handover, Ineligible};
use crate::time::Instant;
use haclusterd_proto::Term;
use serde::Serialize;
use std::time::Duration;

/// How far this node has got with one VIP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) enum Phase {
    /// The node does not want the VIP, or waits until it may request it.
    Idle,
    /// It requests the VIP from the voters.
    Requesting {
        /// When it began to request the VIP.
        since: Instant,
    },
    /// It owns the VIP.
    Owner {
        /// When it took the VIP over.
        since: Instant,
        /// The term under which it owns the VIP.
        term: Term,
    },
    /// It no longer owns the VIP, but keeps requesting the lease until the addresses are removed (H5).
    Releasing {
        /// The term under which it owned the VIP.
        term: Term,
        /// First accept no new connections for a moment, then remove the addresses.
        quiesce: bool,
    },
}

/// All facts about one VIP on which the next step of its candidacy depends.
#[derive(Clone, Debug)]
pub(crate) struct Conditions {
    /// When this node may request the VIP. `None`: not under these conditions, for example because the VIP has an owner.
    pub may_request_at: Option<Instant>,
    /// Why this node must not own the VIP. `None`: it may.
    pub ineligible: Option<Ineligible>,
    /// The term under which this node may begin to serve the VIP. `None`: it may not.
    pub granted_term: Option<Term>,
    /// Until when this node may serve the VIP. `None`: it may not.
    pub until: Option<Instant>,
    /// Why the owner must hand the VIP over to another node. `None`: it keeps the VIP.
    pub handover_reason: Option<Handover>,
    /// This node serves the VIP well and alone, so requests in progress may end before the addresses are removed.
    pub can_quiesce: bool,
    /// This host does not answer for the VIP's addresses.
    pub silent: bool,
    /// A request without a majority's grants is given up after this time.
    pub request_timeout: Duration,
    /// Delay before the next request after one that was given up.
    pub retry_delay: Duration,
}

/// This node's candidacy for one VIP.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Candidacy {
    phase: Phase,
    /// While idle, this node does not request the VIP before this time.
    not_before: Instant,
    /// Number of requests that were given up since this node last owned the VIP.
    failures: u32,
}

/// A change of the [`Phase`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Transition {
    /// Begins to request the VIP.
    Requests,
    /// Ends a request that did not succeed in time.
    GivesUp,
    /// Owns the VIP from now on, under this term.
    TakesOver(Term),
    /// Begins to remove the addresses.
    Releases {
        /// The reason, for the log.
        why: Handover,
        /// The lease has expired.
        lapsed: bool,
    },
    /// The addresses are removed, so the lease is released.
    Released,
}

impl Candidacy {
    /// A candidacy that has not requested the VIP yet.
    #[must_use]
    pub(crate) fn new(now: Instant) -> Candidacy {
        Candidacy { phase: Phase::Idle, not_before: now, failures: 0 }
    }

    /// The candidacy for a VIP that this incarnation has resumed from the previous one.
    #[must_use]
    pub(crate) fn resumed(term: Term, now: Instant) -> Candidacy {
        Candidacy { phase: Phase::Owner { since: now, term }, ..Candidacy::new(now) }
    }

    /// How far this node has got.
    #[must_use]
    pub(crate) fn phase(&self) -> Phase {
        self.phase
    }

    /// Number of requests that were given up since this node last owned the VIP.
    #[must_use]
    pub(crate) fn failures(&self) -> u32 {
        self.failures
    }

    /// Whether this node's adverts must request the lease.
    #[must_use]
    pub(crate) fn needs_lease(&self) -> bool {
        self.phase != Phase::Idle
    }

    /// The term under which this node holds the lease, also while it removes the addresses. `None`: it does not.
    #[must_use]
    pub(crate) fn held_term(&self) -> Option<Term> {
        match self.phase {
            Phase::Owner { term, .. } | Phase::Releasing { term, .. } => Some(term),
            Phase::Idle | Phase::Requesting { .. } => None,
        }
    }

    /// Makes no request before `until`, even if no other node owns the VIP.
    pub(crate) fn postpone(&mut self, until: Instant) {
        self.not_before = self.not_before.max(until);
    }

    /// The earliest time of the next request. `None`: the candidacy is not idle.
    #[must_use]
    pub(crate) fn postponed_until(&self) -> Option<Instant> {
        (self.phase == Phase::Idle).then_some(self.not_before)
    }

    /// Whether the candidacy is idle and must stay so for now.
    #[must_use]
    pub(crate) fn is_postponed(&self, now: Instant) -> bool {
        self.phase == Phase::Idle && now < self.not_before
    }

    /// Takes the next step that the conditions require. Call it again until it returns `None`.
    pub(crate) fn step(&mut self, conditions: &Conditions, now: Instant) -> Option<Transition> {
        match self.phase {
            Phase::Idle => {
                let is_due = self.next_request(conditions).is_some_and(|at| at <= now);
                is_due.then(|| self.enter(Phase::Requesting { since: now }, Transition::Requests))
            }
            Phase::Requesting { since } => self.step_request(since, conditions, now),
            Phase::Owner { term, .. } => {
                let lapsed = conditions.until.is_none_or(|until| until <= now);
                let why = match (lapsed, &conditions.ineligible, &conditions.handover_reason) {
                    (true, _, _) => Handover::LeaseExpired,
                    (false, Some(reason), _) => Handover::Ineligible(reason.clone()),
                    (false, None, Some(reason)) => reason.clone(),
                    (false, None, None) => return None,
                };
                let quiesce = conditions.can_quiesce && !lapsed;
                Some(self.enter(Phase::Releasing { term, quiesce }, Transition::Releases { why, lapsed }))
            }
            Phase::Releasing { .. } => {
                conditions.silent.then(|| self.enter(Phase::Idle, Transition::Released))
            }
        }
    }

    /// When `step` may return a transition although no condition has changed.
    #[must_use]
    pub(crate) fn deadline(&self, conditions: &Conditions) -> Option<Instant> {
        match self.phase {
            Phase::Idle => self.next_request(conditions),
            Phase::Requesting { since } => Some(since + conditions.request_timeout),
            Phase::Owner { .. } => conditions.until,
            Phase::Releasing { .. } => None,
        }
    }

    /// When an idle candidacy begins to request the VIP. `None`: not under these conditions.
    fn next_request(&self, conditions: &Conditions) -> Option<Instant> {
        let at = conditions.may_request_at.filter(|_| conditions.ineligible.is_none())?;
        Some(at.max(self.not_before))
    }

    /// [`Candidacy::step`] while this node requests the VIP, since the time `since`.
    fn step_request(&mut self, since: Instant, conditions: &Conditions, now: Instant) -> Option<Transition> {
        let has_lease = conditions.until.is_some_and(|until| until > now);
        if let (None, Some(term), true) = (&conditions.ineligible, conditions.granted_term, has_lease) {
            self.failures = 0;
            return Some(self.enter(Phase::Owner { since: now, term }, Transition::TakesOver(term)));
        }
        if conditions.ineligible.is_none() && now < since + conditions.request_timeout {
            return None;
        }
        self.failures += 1;
        self.not_before = now + conditions.retry_delay;
        Some(self.enter(Phase::Idle, Transition::GivesUp))
    }

    /// P8: gives the owner another term.
    pub(crate) fn continue_in(&mut self, next: Term) {
        if let Phase::Owner { term, .. } = &mut self.phase {
            *term = next;
        }
    }

    fn enter(&mut self, phase: Phase, transition: Transition) -> Transition {
        self.phase = phase;
        transition
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instant = Instant::from_micros(1_000_000);
    const LATER: Instant = Instant::from_micros(1_500_000);

    fn conditions() -> Conditions {
        Conditions {
            may_request_at: Some(NOW),
            ineligible: None,
            granted_term: None,
            until: None,
            handover_reason: None,
            can_quiesce: true,
            silent: true,
            request_timeout: Duration::from_millis(20),
            retry_delay: Duration::from_millis(30),
        }
    }

    fn owner() -> (Candidacy, Conditions) {
        let mut candidacy = Candidacy::new(NOW);
        let conditions =
            Conditions { granted_term: Some(Term(3)), until: Some(LATER), silent: false, ..conditions() };
        assert_eq!(candidacy.step(&conditions, NOW), Some(Transition::Requests));
        assert_eq!(candidacy.step(&conditions, NOW), Some(Transition::TakesOver(Term(3))));
        (candidacy, conditions)
    }

    #[test]
    fn a_request_ends_after_its_timeout_and_is_repeated_after_a_delay() {
        let mut candidacy = Candidacy::new(NOW);
        assert_eq!(candidacy.step(&conditions(), NOW), Some(Transition::Requests));
        let late = NOW + Duration::from_millis(20);
        assert_eq!(candidacy.step(&conditions(), late), Some(Transition::GivesUp));
        assert_eq!(candidacy.step(&conditions(), late), None);
        assert_eq!(
            candidacy.step(&conditions(), late + Duration::from_millis(30)),
            Some(Transition::Requests)
        );
    }

    #[test]
    fn the_lease_is_kept_until_the_address_is_removed() {
        let (mut candidacy, conditions) = owner();
        let ineligible = Conditions { ineligible: Some(Ineligible::Standby), ..conditions };
        assert!(matches!(candidacy.step(&ineligible, NOW), Some(Transition::Releases { lapsed: false, .. })));
        assert_eq!(
            (candidacy.step(&ineligible, NOW), candidacy.needs_lease(), candidacy.held_term()),
            (None, true, Some(Term(3)))
        );
        assert_eq!(
            candidacy.step(&Conditions { silent: true, ..ineligible }, NOW),
            Some(Transition::Released)
        );
        assert!(!candidacy.needs_lease());
    }

    #[test]
    fn an_owner_releases_the_vip_when_its_lease_expires() {
        let (mut candidacy, conditions) = owner();
        assert_eq!(candidacy.step(&conditions, NOW), None);
        assert!(matches!(
            candidacy.step(&conditions, LATER),
            Some(Transition::Releases { lapsed: true, .. })
        ));
    }

    #[test]
    fn an_ineligible_node_does_not_request_the_vip() {
        let ineligible = Conditions { ineligible: Some(Ineligible::Standby), ..conditions() };
        assert_eq!(Candidacy::new(NOW).step(&ineligible, NOW), None);
    }
}
