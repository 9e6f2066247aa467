//! The owner of a VIP, as one node knows it.

use crate::time::Instant;
use haclusterd_proto::{NodeId, Term};
use serde::Serialize;

/// Which node owns a VIP, as far as this node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Owner {
    /// The VIP has no owner.
    Nobody,
    /// This node, under this term. Its lease ends at `until` unless it is renewed.
    Us {
        /// The term, which rises with each new owner.
        term: Term,
        /// The end of the lease.
        until: Instant,
    },
    /// Another node.
    Peer(NodeId),
}
