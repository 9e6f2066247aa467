//! `[[check]]`: the health checks of this host and of real servers.

mod kinds;

pub use kinds::*;

use super::secret::{self, Secret};
use crate::engine::health::Initial;
use std::fmt;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Check {
    pub name: String,
    pub kind: Kind,
    /// From the start of one run to the start of the next.
    pub interval: Duration,
    /// A run that takes longer has failed.
    pub timeout: Duration,
    /// Time from a failure to the next run, until the check is down. `None`: the interval applies.
    pub retry_delay: Option<Duration>,
    pub counting: Counting,
}

/// How results become the state of the check, and how that state changes the node's priority.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Counting {
    /// Passes in a row until the check is up.
    pub rise: u32,
    /// Failures in a row until the check is down.
    pub fall: u32,
    /// 0: a node whose check is down hands over its VIPs. Positive: added to the priority while the check is up.
    /// Negative: added while it is down.
    pub weight: i16,
    /// Up counts as down, and down as up.
    pub reverse: bool,
    /// State before the first result.
    pub initial: Initial,
}

/// A URL with an IP address instead of a name. With a name, a hanging resolver would look like a failed nginx.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Url {
    /// The URL as configured.
    pub text: Secret,
    pub tls: bool,
    pub address: SocketAddr,
    /// Host and port as written in the URL.
    pub host: String,
    /// Path and query. At least `/`.
    pub path: Secret,
}

/// Hides the query, which may have a token.
impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&secret::without_query(self.text.expose()))
    }
}

/// The HTTP status codes that count as a pass.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatusSet(pub(super) Vec<RangeInclusive<u16>>);

impl StatusSet {
    #[must_use]
    pub fn of(range: RangeInclusive<u16>) -> StatusSet {
        StatusSet(vec![range])
    }

    #[must_use]
    pub fn contains(&self, status: u16) -> bool {
        self.0.iter().any(|range| range.contains(&status))
    }
}
