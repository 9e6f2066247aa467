//! What decides which node may own a VIP: the grants of a majority, or the rules for two voters.

use super::Vip;
use crate::election::candidacy::Phase;
use crate::pair;
use crate::time::{Instant, SELF_LEASE};
use crate::view::View;
use haclusterd_proto::Term;
use haclusterd_proto::cluster::Step;
use haclusterd_proto::control::Mode;
use std::time::Duration;

/// A free VIP is requested first by the best candidate. Each further one waits this much longer.
pub(super) const RANK_DELAY: Duration = Duration::from_millis(25);
/// Longest interval at which the lifetime of an address is extended under a majority.
const MAX_RENEWAL_INTERVAL: Duration = Duration::from_millis(500);

/// The rules by which VIPs are owned under the present voter set.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Decider {
    /// This node has no voter set yet, and owns nothing.
    Nobody,
    /// A majority of the voters, which may be a single one.
    Majority,
    /// Two voters that need no majority: see [`pair`].
    TwoNode,
    /// S3: two voters prepare for a majority. Owners already need its grants, and nothing is taken over.
    Prepare,
}

impl Decider {
    pub(crate) fn of(view: &View) -> Decider {
        match (view.election.voters.mode(), view.election.voters.step()) {
            (Mode::Joining, _) => Decider::Nobody,
            (_, Step::Prepare) if view.election.has_lost_proposer(view.now) => Decider::Majority,
            (_, Step::Prepare) => Decider::Prepare,
            (Mode::TwoNode, _) => Decider::TwoNode,
            (Mode::Single | Mode::Quorum, _) => Decider::Majority,
        }
    }

    /// Whether two nodes decide between them. They then also compare the addresses of their VIPs (P2).
    pub(crate) fn is_pair(self) -> bool {
        matches!(self, Decider::TwoNode | Decider::Prepare)
    }

    /// Whether the VIP has no owner, as far as this node can know.
    pub(crate) fn is_free(self, vip: &Vip, view: &View) -> bool {
        match self {
            Decider::Nobody | Decider::Prepare => false,
            Decider::Majority => {
                view.election.lease.free(vip.id(), view.now).is_ok() && !vip.conflicts.proposer_answers(view)
            }
            Decider::TwoNode => vip.is_free_of_other_voter(view),
        }
    }

    /// The term under which this node may begin to serve the VIP. `None`: it may not.
    pub(crate) fn granted_term(self, vip: &Vip, view: &View) -> Option<Term> {
        match (self, vip.candidacy.phase()) {
            (Decider::Majority, Phase::Requesting { .. }) => {
                view.election.lease.opening_term(vip.id(), view.now)
            }
            (Decider::TwoNode, Phase::Requesting { .. }) => Some(vip.highest_term(view).next()),
            _ => None,
        }
    }

    /// Until when this node may serve the VIP. `None`: it may not.
    pub(crate) fn until(self, vip: &Vip, view: &View) -> Option<Instant> {
        match (self, vip.candidacy.phase()) {
            (Decider::Nobody, _) | (_, Phase::Idle) => None,
            (Decider::Majority | Decider::Prepare, _) => view.election.lease.expiry(vip.id(), view.now),
            (Decider::TwoNode, _) => self.common_end(view),
        }
    }

    /// Until when this node may serve all VIPs that it owns. `None`: their leases must be extended one by one.
    pub(crate) fn common_end(self, view: &View) -> Option<Instant> {
        match self {
            Decider::Nobody => None,
            Decider::Majority | Decider::Prepare => view.election.lease.common_expiry(view.now),
            Decider::TwoNode => Some(view.now + SELF_LEASE),
        }
    }

    /// Until when this node may finish connections. `None`: it has lost contact with the voters.
    pub(crate) fn contact_until(self, view: &View) -> Option<Instant> {
        if self.is_pair() { pair::contact_until(view) } else { view.election.lease.contact_expiry(view.now) }
    }

    /// Whether this node could own a free VIP at once: enough voters accept its adverts, or it needs none.
    pub(crate) fn is_ready(self, view: &View) -> bool {
        self.is_pair() || view.election.lease.in_contact(view.now)
    }

    /// How much longer each candidate waits for a free VIP than the one before it.
    pub(crate) fn rank_delay(self, view: &View) -> Duration {
        if self.is_pair() {
            return pair::RANK_DELAY;
        }
        // Operators choose long timers for hosts that are often late. Such a host must not lose its turn.
        RANK_DELAY.max(view.election.timers.advert / 2).max(view.request_timeout())
    }
}

impl View<'_> {
    /// Interval at which the lifetime of an installed address is extended. It is at most half of that lifetime.
    pub(crate) fn renewal_interval(&self) -> Duration {
        if self.needs_no_grants() {
            return pair::RENEWAL_INTERVAL;
        }
        self.election.timers.lease.min(MAX_RENEWAL_INTERVAL)
    }

    /// Whether this node owns its VIPs without any grants.
    pub(crate) fn needs_no_grants(&self) -> bool {
        Decider::of(self) == Decider::TwoNode
    }
}
