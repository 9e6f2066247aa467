//! The values of `[cluster]`.
//!
//! The writer and the digest name all fields, so a new field does not compile until both handle it.

use crate::engine::time::Timers;
use std::net::IpAddr;
use std::time::Duration;

/// The value of `level` that `init` has written up to release 0.7.0.
pub(super) const INIT_LEVEL: u8 = 2;

/// `[cluster]`: what must be the same on every node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cluster {
    /// Joining nodes become voters up to this number.
    pub voters_max: usize,
    /// With two voters: a node that has lost the other one owns no VIP (`on_minority = "release"`).
    pub strict_pair: bool,
    /// If the third voter stays away, the other two go on without a majority.
    pub pair_fallback: bool,
    /// A stopping voter gives its vote away if the others need that.
    pub yield_votes: bool,
    /// A member that is absent for this long is removed. `None`: never.
    pub forget_after: Option<Duration>,
    /// Between equal nodes, the hash decides also against the owner.
    pub spread: bool,
    pub timers: Timers,
    /// With two voters: a node takes over only while this address answers.
    pub gateway: Option<IpAddr>,
    /// Nodes with a failed check rank after all healthy nodes, whatever their priorities.
    pub strict_health: bool,
    /// While no candidate is healthy, the VIPs have no owner. Otherwise an unhealthy node owns them.
    pub release_if_all_failed: bool,
    /// Names of the nodes that may change the cluster. Empty: all.
    pub managed_from: Vec<String>,
    /// The key `level`, which has no effect, but is part of the digest. Its only valid value is [`INIT_LEVEL`].
    pub level: Option<u8>,
}
