//! Which ports the VIPs have, and on which of them a node listens.
//!
//! A node sends this to all members when it changes, and every few seconds. It counts until the next one arrives. Only
//! the order of candidates and `status` depend on it, never a grant.

use crate::cluster::MAX_VIPS;
use crate::units::VipId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Maximum number of ports of one VIP.
pub const MAX_PORTS: usize = 8;

/// The sender's state for each VIP, ordered by ID. It leaves out those for which that is the default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortReport(pub Vec<(VipId, PortState)>);

/// The ports of one VIP on one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortState {
    /// The VIP's ports, as far as the node knows. The other nodes adopt those of the owner (T1).
    pub needed: BTreeSet<u16>,
    /// The ports on which it listens, among all that could become the VIP's.
    pub open: BTreeSet<u16>,
    /// What follows from that.
    pub grade: Grade,
    /// T6: clients did not reach the VIP on this node, less than 10 minutes ago.
    pub was_unreachable: bool,
}

/// What a node's closed ports mean for its rank (T3).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Grade {
    /// None is closed, or that does not count.
    #[default]
    Fine,
    /// Some are closed, or all, but nothing shows that the service needs them.
    Lacking,
    /// All are closed, and the service with them.
    Dead,
}

impl PortState {
    /// The VIP's ports on which the node does not listen.
    pub fn closed(&self) -> impl Iterator<Item = u16> {
        self.needed.difference(&self.open).copied()
    }

    /// The closed ports that count against the node.
    pub fn lacks(&self) -> impl Iterator<Item = u16> {
        self.closed().filter(|_| self.grade != Grade::Fine)
    }

    /// Whether the VIP has ports, and the node listens on none of them.
    #[must_use]
    pub fn are_all_closed(&self) -> bool {
        !self.needed.is_empty() && self.needed.is_disjoint(&self.open)
    }
}

/// The ports as a part of a sentence: "port 80", or "ports 80, 443".
pub fn in_words(ports: impl IntoIterator<Item = u16>) -> String {
    let numbers: Vec<String> = ports.into_iter().map(|port| port.to_string()).collect();
    format!("{} {}", if numbers.len() == 1 { "port" } else { "ports" }, numbers.join(", "))
}

impl PortReport {
    /// Returns true if the message keeps all limits. An honest node sends no other.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.0.len() <= MAX_VIPS
            && self.0.iter().all(|(_, state)| state.needed.len().max(state.open.len()) <= MAX_PORTS)
    }

    /// The sender's state for this VIP.
    #[must_use]
    pub fn of(&self, vip: VipId) -> &PortState {
        static DEFAULT: PortState = PortState {
            needed: BTreeSet::new(),
            open: BTreeSet::new(),
            grade: Grade::Fine,
            was_unreachable: false,
        };
        self.0.binary_search_by_key(&vip, |(id, _)| *id).map_or(&DEFAULT, |at| &self.0[at].1)
    }
}
