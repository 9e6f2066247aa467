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
    /// The oldest level that a peer may have.
    pub const OLDEST: Level = Level(6);
    /// The first release with [`Level::OLDEST`].
    pub const OLDEST_RELEASE: &str = "0.7.0";
    /// Adds the conversations of `haclusterd files`, and the ranking by shared files.
    pub const FILES: Level = Level(7);
    /// Adds the draining of HTTP/3.
    pub const HTTP3: Level = Level(7);
    /// The level of this release.
    pub const NEWEST: Level = Level::FILES;
}

impl Default for Level {
    fn default() -> Level {
        Level::OLDEST
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
