//! The order in which nodes should own a VIP. It is the same on all nodes that know the same facts.
//!
//! A new rule is a row in [`RULES`], and perhaps a field of [`Place`]. The election, the forecasts and `explain` follow it.

use super::fitness::{Fitness, Severity};
use crate::election::jitter::rendezvous;
use crate::reason::Blockage;
use haclusterd_proto::control::Degree;
use haclusterd_proto::findings::Standing;
use haclusterd_proto::ranking::Service;
use haclusterd_proto::{NodeId, Priority, VipId};

struct Rule {
    /// The node with the lower penalty ranks first.
    penalty: fn(&Place) -> u64,
    /// Why a node ranks after the one before it, as `explain` prints it.
    reason: &'static str,
}

/// The first rule that makes a difference decides.
const RULES: &[Rule] = &[
    Rule { penalty: |it| it.bid.priority.is_none().into(), reason: "it is no candidate" },
    Rule { penalty: |it| severity_penalty(it.severity), reason: "it is less healthy" },
    Rule { penalty: |it| it.cloud_refuses.into(), reason: "the cloud would not move the VIP there" },
    Rule { penalty: |it| (!it.bid.is_pinned).into(), reason: "an operator has moved the VIP" },
    Rule {
        penalty: |it| it.standing.is_held_down.into(),
        reason: "it is in hold-down after repeated failures",
    },
    Rule { penalty: |it| (!it.keeps_vip).into(), reason: "the owner keeps the VIP (preempt = false)" },
    Rule { penalty: |it| it.preference as u64, reason: "the VIP prefers that node" },
    Rule { penalty: |it| (u8::MAX - it.priority()).into(), reason: "its priority is lower" },
    Rule {
        penalty: |it| (!it.bid.is_incumbent).into(),
        reason: "between equal nodes, the owner keeps the VIP",
    },
    Rule { penalty: |it| it.lot, reason: "both are equal, and VIPs are spread over such nodes" },
];

/// G1: a failure with a weight is better than one without, and a bad page better than a service that is down.
fn severity_penalty(severity: Option<Severity>) -> u64 {
    match severity {
        None => 0,
        Some(Severity { is_fatal: false, degree: Degree::Page }) => 1,
        Some(Severity { is_fatal: false, degree: Degree::Down }) => 2,
        Some(Severity { is_fatal: true, degree: Degree::Page }) => 3,
        Some(Severity { is_fatal: true, degree: Degree::Down }) => 4,
    }
}

/// What a node says about itself for one VIP.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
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

/// All that decides on one node's place.
#[derive(Clone, Copy)]
pub(crate) struct Place {
    pub node: NodeId,
    pub bid: Offer,
    /// What clients would get there.
    pub service: Service,
    pub standing: Standing,
    pub blockage: Option<Blockage>,
    /// How badly its checks, ports and links fail. `None`: it is healthy.
    pub severity: Option<Severity>,
    pub cloud_refuses: bool,
    /// It owns the VIP, which has `preempt = false`.
    keeps_vip: bool,
    /// Its place among the nodes that the VIP prefers, from 0.
    pub preference: usize,
    /// Spreads VIPs over equal nodes (rendezvous hashing).
    lot: u64,
}

/// Sort key of a candidate: the one with the smallest key should own the VIP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key([u64; RULES.len()], NodeId);

impl Place {
    /// The place of a node without any problem or preference.
    pub fn plain(node: NodeId, bid: Offer, tie_breaker: VipId, preempt: bool) -> Place {
        Place {
            node,
            bid,
            service: Service::Serves,
            standing: Standing::default(),
            blockage: None,
            severity: None,
            cloud_refuses: false,
            keeps_vip: bid.is_incumbent && !preempt,
            preference: 0,
            lot: rendezvous(tie_breaker, node),
        }
    }

    pub fn new(node: NodeId, bid: Offer, fitness: &Fitness) -> Place {
        let mut place = Place::plain(node, bid, fitness.bids.tie_breaker(), fitness.config.preempt);
        place.standing = fitness.standing(node);
        place.blockage = fitness.blockage(node);
        place.cloud_refuses = fitness.cloud.obstacle(node, fitness.view).is_some();
        place.preference = fitness.preference(node);

        // A blocked node ranks before one whose service is down, because a port test can be wrong.
        let of_ports =
            place.blockage.map(|why| Severity { is_fatal: why != Blockage::Link, degree: Degree::Page });
        place.severity = fitness.severity(node, place.standing).max(of_ports);

        let answers = fitness.view.of(node).answers_anyway(fitness.config.id);
        if place.standing.failure == Some(Degree::Down) && !answers {
            place.service = Service::Dead;
        } else if place.cloud_refuses || place.blockage.is_some_and(|why| why != Blockage::Link) {
            place.service = Service::Blocked;
        } else if place.severity.is_some() {
            place.service = Service::Impaired;
        }
        place
    }

    /// Its effective priority. 0: it is no candidate.
    pub fn priority(&self) -> u8 {
        crate::reason::number(self.bid.priority)
    }

    /// See [`Fitness::failure`].
    pub fn failure(&self) -> Option<Degree> {
        self.standing.failure.max(self.blockage.map(Blockage::degree))
    }

    pub fn key(&self) -> Key {
        Key(std::array::from_fn(|at| (RULES[at].penalty)(self)), self.node)
    }

    /// Why this node ranks after `other`.
    pub(super) fn why_after(&self, other: &Place) -> &'static str {
        let deciding = RULES.iter().find(|rule| (rule.penalty)(self) != (rule.penalty)(other));
        deciding.map_or("its ID is greater", |rule| rule.reason)
    }
}

/// Puts the best place first.
pub(super) fn sort(places: &mut [Place]) {
    places.sort_by_cached_key(Place::key);
}
