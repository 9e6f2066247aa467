//! Counts what the transport drops or refuses, and limits how often it is logged.

use super::locked;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Minimum time between two log lines of the same kind. Outsiders and faulty peers cause these lines and must not be
/// able to fill a disk.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Count(AtomicU64);

impl Count {
    /// Adds one and returns false, so that a function that reports success can end with `return count.add()`.
    pub(crate) fn add(&self) -> bool {
        self.0.fetch_add(1, Ordering::Relaxed);
        false
    }
}

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// What was dropped or refused since the start.
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
        pub(crate) struct Counters { $($(#[$doc])* pub $name: u64,)* }

        /// The running counts of [`Counters`].
        #[derive(Debug, Default)]
        pub(super) struct Tally { $(pub $name: Count,)* }

        impl Tally {
            pub(crate) fn read(&self) -> Counters {
                Counters { $($name: self.$name.0.load(Ordering::Relaxed),)* }
            }
        }
    };
}

counters! {
    /// Datagrams that were not sent because there was no connection to the node.
    datagrams_dropped,
    /// Streams that were not sent: there was no connection, the queue was full, or the peer did not take them in
    /// time.
    streams_dropped,
    /// Datagrams and streams that were too long, sent or received.
    oversize,
    /// Received streams that broke off or did not end in time.
    unfinished,
    /// Incoming connections whose handshake failed: the certificate is not the cluster's, or the client was too slow.
    handshakes_failed,
    /// Attempts to connect to a peer that failed.
    dials_failed,
    /// Connections whose handshake succeeded, but whose other end is not a member.
    unknown,
    /// Connections of nodes that were removed from the cluster.
    forbidden,
    /// Connections that a peer closed because this node was removed from the cluster.
    expelled,
    /// Incoming connections that were refused because there were too many.
    refused,
    /// Connections to another host that uses this node's key.
    clones,
    /// How often a failed endpoint was replaced.
    restarts,
}

/// One limit for each kind of log line.
#[derive(Debug, Default)]
pub(super) struct LogLimits {
    pub rejected: LogLimit,
    pub too_many_handshakes: LogLimit,
    pub clones: LogLimit,
    pub reopening: LogLimit,
}

/// Allows one log line in each [`LOG_INTERVAL`]. Holds the time of the last one.
#[derive(Debug, Default)]
pub(super) struct LogLimit(Mutex<Option<Instant>>);

impl LogLimit {
    /// Returns true if a line may be logged now.
    pub(crate) fn may_log(&self) -> bool {
        let mut last = locked(&self.0);
        let due = last.is_none_or(|at| at.elapsed() >= LOG_INTERVAL);
        if due {
            *last = Some(Instant::now());
        }
        due
    }
}
