//! Numbers that look random, but are the same on all nodes.

use haclusterd_proto::{NodeId, VipId};
use std::hash::Hasher;

pub(crate) fn rendezvous(vip: VipId, node: NodeId) -> u64 {
    let mut hash = siphasher::sip::SipHasher13::new();
    hash.write_u64(vip.0);
    hash.write(&node.0);
    hash.finish()
}

/// Delay in milliseconds, from 0 to `below` - 1, that differs from node to node. It keeps two nodes that failed
/// together from trying again together.
#[must_use]
pub(crate) fn jitter_ms(vip: VipId, node: NodeId, attempt: u64, below: u64) -> u64 {
    rendezvous(VipId(vip.0 ^ attempt.rotate_left(32)), node) % below
}
