//! The order in which nodes should own a VIP. It is the same on all nodes that see the same conditions.

use haclusterd_proto::control::Degree;
use haclusterd_proto::{NodeId, Priority, VipId};
use std::cmp::Reverse;
use std::hash::Hasher;

/// How badly the checks of a node fail. Less is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Severity {
    /// They leave it no priority. That is worse than each failure of a check with a weight.
    pub is_fatal: bool,
    /// Whether the service is down, or only its page fails.
    pub degree: Degree,
}

impl Severity {
    /// The service is down.
    pub const WORST: Severity = Severity { is_fatal: true, degree: Degree::Down };
}

/// What decides on a candidate's place in the order for one VIP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// The node that may own the VIP.
    pub node: NodeId,
    /// Effective priority. `None`: the node is ineligible.
    pub priority: Option<Priority>,
    /// An operator has moved the VIP to this node.
    pub pinned: bool,
    /// The node owns the VIP now.
    pub incumbent: bool,
    /// One of its checks has failed.
    pub unhealthy: bool,
    /// How badly, if it is unhealthy.
    pub severity: Severity,
    /// Its place among the nodes that the VIP prefers, from 0.
    pub preference: usize,
    /// It is in hold-down, because it has failed repeatedly.
    pub held_down: bool,
    /// The VIP's cloud would not move it to this node.
    pub cloud_refuses: bool,
}

/// Sort key of a candidate: the one with the smallest key should own the VIP. The fields decide in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    ineligible: bool,
    /// An unhealthy node comes after all healthy ones, whatever its priority, and a dead service after a bad page.
    failure: Option<Severity>,
    /// Clients would not reach the VIP there.
    cloud_refuses: bool,
    /// An operator's decision counts more than hold-down.
    pinned: Reverse<bool>,
    /// Any other node comes first.
    held_down: bool,
    /// With `preempt = false`, the owner keeps the VIP as long as it is eligible.
    keeps_vip: Reverse<bool>,
    preference: usize,
    priority: Reverse<u8>,
    /// Among equal priorities, the owner keeps the VIP.
    incumbent: Reverse<bool>,
    /// Spreads VIPs of equal priority over the nodes (rendezvous hashing).
    hash: u64,
    node: NodeId,
}

impl Candidate {
    /// How badly its checks fail. `None`: it is healthy.
    #[must_use]
    pub fn failure(&self) -> Option<Severity> {
        self.unhealthy.then_some(self.severity)
    }

    /// `preempt`: a node with a higher priority takes the VIP from its owner.
    #[must_use]
    pub fn key(&self, vip: VipId, preempt: bool) -> Key {
        Key {
            ineligible: self.priority.is_none(),
            failure: self.failure(),
            cloud_refuses: self.cloud_refuses,
            pinned: Reverse(self.pinned),
            held_down: self.held_down,
            keeps_vip: Reverse(!preempt && self.incumbent),
            preference: self.preference,
            priority: Reverse(self.priority.map_or(0, |p| p.0)),
            incumbent: Reverse(self.incumbent),
            hash: rendezvous(vip, self.node),
            node: self.node,
        }
    }
}

/// The eligible candidates, the best one first.
#[must_use]
pub fn order(vip: VipId, preempt: bool, mut candidates: Vec<Candidate>) -> Vec<NodeId> {
    candidates.retain(|candidate| candidate.priority.is_some());
    candidates.sort_by_cached_key(|candidate| candidate.key(vip, preempt));
    candidates.into_iter().map(|candidate| candidate.node).collect()
}

fn rendezvous(vip: VipId, node: NodeId) -> u64 {
    let mut hash = siphasher::sip::SipHasher13::new();
    hash.write_u64(vip.0);
    hash.write(&node.0);
    hash.finish()
}

/// Delay in milliseconds, from 0 to `below` - 1, that differs from node to node. It keeps two nodes that failed
/// together from trying again together.
#[must_use]
pub fn jitter_ms(vip: VipId, node: NodeId, attempt: u64, below: u64) -> u64 {
    rendezvous(VipId(vip.0 ^ attempt.rotate_left(32)), node) % below
}

#[cfg(test)]
mod tests {
    use super::*;

    const VIP: VipId = VipId(7);

    fn candidate(node: u8, priority: u8, incumbent: bool) -> Candidate {
        let priority = Some(Priority(priority));
        Candidate {
            node: NodeId([node; 16]),
            priority,
            pinned: false,
            incumbent,
            unhealthy: false,
            severity: Severity::WORST,
            preference: 0,
            held_down: false,
            cloud_refuses: false,
        }
    }

    fn best(preempt: bool, candidates: &[Candidate]) -> u8 {
        order(VIP, preempt, candidates.to_vec())[0].0[0]
    }

    #[test]
    fn priority_decides() {
        assert_eq!(best(true, &[candidate(1, 100, true), candidate(2, 150, false)]), 2);
    }

    #[test]
    fn without_preemption_the_owner_stays() {
        assert_eq!(best(false, &[candidate(1, 100, true), candidate(2, 150, false)]), 1);
    }

    #[test]
    fn equal_priorities_never_move_a_vip() {
        assert_eq!(best(true, &[candidate(1, 100, true), candidate(2, 100, false)]), 1);
        assert_eq!(best(true, &[candidate(1, 100, false), candidate(2, 100, true)]), 2);
    }

    #[test]
    fn ineligible_nodes_are_not_ranked() {
        let ineligible = Candidate { priority: None, ..candidate(1, 0, true) };
        assert_eq!(order(VIP, false, vec![ineligible, candidate(2, 1, false)]), [NodeId([2; 16])]);
    }

    #[test]
    fn held_down_node_comes_last_but_stays_a_candidate() {
        let held = Candidate { held_down: true, ..candidate(1, 200, true) };
        assert_eq!(best(false, &[held, candidate(2, 1, false)]), 2);
        assert_eq!(best(false, &[held]), 1);
    }

    #[test]
    fn an_operators_move_overrides_hold_down() {
        let moved = Candidate { held_down: true, pinned: true, ..candidate(1, 1, false) };
        assert_eq!(best(false, &[moved, candidate(2, 200, true)]), 1);
    }

    #[test]
    fn unhealthy_node_comes_last_whatever_its_priority() {
        let unhealthy = Candidate { unhealthy: true, ..candidate(1, 200, true) };
        let held_down = Candidate { held_down: true, ..candidate(2, 1, false) };
        assert_eq!(best(false, &[unhealthy, held_down]), 2);
        assert_eq!(best(false, &[unhealthy, Candidate { unhealthy: true, ..candidate(2, 1, false) }]), 1);
    }

    #[test]
    fn vips_of_equal_priority_are_spread_over_the_nodes() {
        let nodes = [candidate(1, 100, false), candidate(2, 100, false)];
        let first = (0..100).filter(|n| order(VipId(*n), true, nodes.to_vec())[0].0[0] == 1).count();
        assert!((30..=70).contains(&first), "{first}");
    }
}
