//! Levels let releases work together. A *level* is a set of formats: messages, files and keys of the cluster settings.
//!
//! A release reads the files of all levels up to its own, and works with peers from [`Level::OLDEST`] on. It writes everything at
//! the lowest of these levels that can express it, so a cluster that uses nothing new also works with the last release. The
//! formats of a released level never change.

use serde::{Deserialize, Serialize};
use std::fmt;

/// A set of formats. Each level includes the lower ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Level(pub u8);

impl Level {
    /// The formats of release 0.1.1, which every later release has.
    pub const FIRST: Level = Level(1);
    /// Adds cluster documents that lack the key of a voter, and drafts. A migration from release 0.1.0 needs them.
    pub const MIGRATION: Level = Level(2);
    /// Adds the messages with which voters relay the state of nodes that cannot reach each other.
    pub const RELAYS: Level = Level(2);
    /// Adds `cluster.level`, and two rules for the cluster document: nodes order versions by their recoveries, and act by a
    /// version before their disks have it.
    pub const RECOVERIES: Level = Level(2);
    /// Adds the keys `checks`, `role`, `prefer` and `only` of a VIP.
    pub const PLACEMENT: Level = Level(2);
    /// Adds the message with the results of a node's checks.
    pub const DEGREES: Level = Level(2);
    /// Adds checks, hooks, mail and `find_interface` to the cluster settings, and the reports that nodes send about their
    /// own files.
    pub const ONE_PLACE: Level = Level(2);
    /// Adds keys that have replaced a node's first one.
    pub const NEW_KEYS: Level = Level(2);
    /// Adds the messages about port tests, the cause of a handover, the history of owners, and alerts.
    pub const TRUTH: Level = Level(2);
    /// Adds `vip.real_prefix`.
    pub const REAL_PREFIX: Level = Level(3);
    /// Adds `cluster.pair_fallback`.
    pub const PAIR_FALLBACK: Level = Level(3);
    /// Adds the message about what a node could serve.
    pub const FORECASTS: Level = Level(3);
    /// Adds the message about a host that an operator has overruled.
    pub const OVERRULING: Level = Level(3);
    /// Adds `cluster.yield_votes`.
    pub const YIELD_VOTES: Level = Level(4);
    /// Adds `cluster.forget_after` and `cluster.spread`, and the secret in a request to join.
    pub const UNATTENDED: Level = Level(4);
    /// `haclusterd migrate --finish`, and routes with `prepend` or `append`.
    pub const MIGRATION_END: Level = Level(4);
    /// Adds `vip.reset_delay`, and the message about kept connections.
    pub const RESET_DELAY: Level = Level(5);
    /// Adds the message that tells a node of its silent address.
    pub const DEAD_PORTS: Level = Level(5);
    /// Adds `check.is_proxy`.
    pub const PROXIES: Level = Level(5);
    /// The formats of release 0.6.0, the oldest level that a peer may have.
    pub const OLDEST: Level = Level(5);
    /// Adds `vip.finish_ports`.
    pub const FINISH_PORTS: Level = Level(6);
    /// The level of this release.
    pub const NEWEST: Level = Level::FINISH_PORTS;
}

/// What does not name its level comes from a release of the first one.
impl Default for Level {
    fn default() -> Level {
        Level::FIRST
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
