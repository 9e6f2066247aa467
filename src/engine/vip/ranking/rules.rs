//! The order in which nodes should own a VIP. It is the same on all nodes that know the same facts.
//!
//! A new rule is a row in [`RULES`], and perhaps a field of [`Place`]. The election, the forecasts and `explain` follow it.

use super::Place;
use haclusterd_proto::NodeId;
use haclusterd_proto::ranking::Service;

struct Rule {
    /// The node with the lower penalty ranks first.
    penalty: fn(&Place, Order) -> u64,
    /// Why a node ranks after the one before it, as `explain` prints it.
    reason: fn(&Place) -> String,
}

/// The first rule that makes a difference decides.
const RULES: &[Rule] = &[
    Rule { penalty: |it, _| it.bid.priority.is_none().into(), reason: |_| "it is no candidate".into() },
    Rule { penalty: |it, _| it.fit.group() as u64, reason: |it| it.fit.reason() },
    Rule { penalty: |it, _| it.fit.severity() as u64, reason: |it| it.fit.reason() },
    Rule { penalty: |it, _| it.fit.cloud_refuses.into(), reason: |it| it.fit.reason() },
    Rule { penalty: |it, _| (!it.bid.is_pinned).into(), reason: |_| "an operator has moved the VIP".into() },
    Rule {
        penalty: |it, order| (order.prefers_subnet && it.is_in_subnet == Some(false)).into(),
        reason: |_| "it has no address in the VIP's subnet".into(),
    },
    Rule {
        penalty: |it, _| it.fit.is_held_down.into(),
        reason: |_| "it is in hold-down after repeated failures".into(),
    },
    Rule { penalty: |it, _| it.fit.lacks as u64, reason: |_| "it lacks more of the VIP's ports".into() },
    Rule {
        penalty: |it, _| it.fit.lacks_sites as u64,
        reason: |_| "it lacks more of the VIP's sites".into(),
    },
    Rule { penalty: |it, _| it.fit.files.penalty(), reason: |it| it.fit.files.reason("it") },
    Rule {
        penalty: |it, _| (!it.keeps_vip).into(),
        reason: |_| "the owner keeps the VIP (preempt = false)".into(),
    },
    Rule { penalty: |it, _| it.preference as u64, reason: |_| "the VIP prefers that node".into() },
    Rule { penalty: |it, _| (u8::MAX - it.priority()).into(), reason: |_| "its priority is lower".into() },
    Rule {
        penalty: |it, _| (!it.wins_ties).into(),
        reason: |_| "between equal nodes, the owner keeps the VIP".into(),
    },
    Rule {
        penalty: |it, _| it.lot,
        reason: |_| "both are equal, and VIPs are spread over such nodes".into(),
    },
];

/// Sort key of a candidate: the one with the smallest key should own the VIP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key([u64; RULES.len()], NodeId);

/// The rules that apply among certain nodes.
#[derive(Clone, Copy)]
pub(super) struct Order {
    prefers_subnet: bool,
}

/// Puts the best place first. Returns the rules that it has applied.
pub(super) fn sort(places: &mut [Place]) -> Order {
    let order = Order::among(places);
    order.sort(places);
    order
}

impl Order {
    fn among(places: &[Place]) -> Order {
        // On some sites, only the VIP is in its subnet.
        let is_any_in_subnet =
            places.iter().any(|it| it.is_in_subnet == Some(true) && it.bid.priority.is_some());
        Order { prefers_subnet: is_any_in_subnet }
    }

    pub(crate) fn sort(self, places: &mut [Place]) {
        places.sort_by_cached_key(|place| self.key(place));
        self.put_serving_nodes_first(places);
    }

    fn key(self, place: &Place) -> Key {
        Key(std::array::from_fn(|at| (RULES[at].penalty)(place, self)), place.node)
    }

    /// G5: a node whose failure the rules ignore may only stay first by the operator's own order, not by another node's flaw or
    /// hold-down. So it moves behind the first node that overtakes it.
    fn put_serving_nodes_first(self, places: &mut [Place]) {
        for at in 0..places.len() {
            while places[at].fit.service() > places[at].fit.group()
                && let Some(better) = places[at..].iter().position(|place| self.overtakes(place, &places[at]))
            {
                places[at..=at + better].rotate_left(1);
            }
        }
    }

    /// Whether `place` may serve better than `failed`, and only ranks after it because of a flaw or hold-down.
    fn overtakes(self, place: &Place, failed: &Place) -> bool {
        let service = failed.fit.service();
        if service != Service::Dead && place.fit.service() >= service {
            return false;
        }

        let excused = |place: &Place| self.key(&Place { fit: place.fit.excused(), ..*place });
        excused(place) < excused(failed)
    }

    /// Why `place` ranks after `other`.
    pub(super) fn why_after(self, place: &Place, other: &Place) -> String {
        match RULES.iter().find(|rule| (rule.penalty)(place, self) != (rule.penalty)(other, self)) {
            Some(rule) if self.key(place) > self.key(other) => (rule.reason)(place),
            _ => "a check has failed, so other nodes' minor failures and hold-downs are ignored".into(),
        }
    }
}

#[cfg(test)]
mod tests;
