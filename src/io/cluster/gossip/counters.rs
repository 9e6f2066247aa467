//! Counts what gossip drops, for each reason.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

/// Why a message, or a part of one, was dropped. Each drop counts once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// Cannot be read as a message or a record.
    Undecodable,
    /// Has a key other than `record`, or a deletion. haclusterd writes neither.
    ForeignKey,
    /// A message, value or decompressed delta is too large.
    Oversize,
    /// Belongs to another cluster.
    OtherCluster,
    /// The certificate or signature is not valid. The certificate may just have expired.
    BadSignature,
    /// The signature is valid, but the record names another node, generation, address or version than the message.
    WrongAuthor,
    /// Older than the record that this node has, or different content with the same number.
    Stale,
    /// Too many members, or too many incarnations of one member.
    Full,
    /// Not sent: there was no connection, or its queue was full.
    Unsent,
    /// chitchat was too slow.
    Overflow,
    /// chitchat has ended and was restarted.
    Restart,
}

/// The names of the counters in `status -o json`, in the order of [`Fault`].
const NAMES: [&str; Fault::Restart as usize + 1] = [
    "gossip_undecodable",
    "gossip_foreign_key",
    "gossip_oversize",
    "gossip_other_cluster",
    "gossip_bad_signature",
    "gossip_wrong_author",
    "gossip_stale",
    "gossip_full",
    "gossip_unsent",
    "gossip_overflow",
    "gossip_restarts",
];

/// Counts each [`Fault`] since the start.
#[derive(Debug, Default)]
pub(crate) struct Tally([AtomicU64; NAMES.len()]);

impl Tally {
    pub(crate) fn add(&self, fault: Fault) {
        self.0[fault as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// The counts by their names.
    pub(crate) fn snapshot(&self) -> BTreeMap<&'static str, u64> {
        NAMES.into_iter().zip(self.0.iter().map(|count| count.load(Ordering::Relaxed))).collect()
    }
}
