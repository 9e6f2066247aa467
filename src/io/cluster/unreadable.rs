//! Remembers the members whose messages or member records this node cannot read, so that `status` can name them.

use crate::io::locked;
use haclusterd_proto::NodeId;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// Time for which an unreadable message is reported. Messages that matter are repeated more often.
const MESSAGE_TIME: Duration = Duration::from_secs(30);

/// What cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Part {
    Messages,
    Record,
}

/// When each part of each node was last unreadable. Only connected nodes are noted, which limits the size.
#[derive(Debug, Default)]
pub struct Unreadable(Mutex<BTreeMap<(NodeId, Part), Instant>>);

impl Unreadable {
    /// Notes that the node itself has sent something that cannot be read. What it only relays proves nothing about the author.
    pub(crate) fn note(&self, node: NodeId, part: Part) {
        locked(&self.0).insert((node, part), Instant::now());
    }

    /// Notes that a new record of the node was read, for example after it was restarted with another release.
    pub(crate) fn record_arrived(&self, node: NodeId) {
        locked(&self.0).retain(|(other, _), _| *other != node);
    }

    /// What this node cannot read of that one. `None`: it reads everything.
    #[must_use]
    pub(crate) fn of(&self, node: NodeId) -> Option<Part> {
        let noted = locked(&self.0);
        if noted.get(&(node, Part::Messages)).is_some_and(|at| at.elapsed() < MESSAGE_TIME) {
            return Some(Part::Messages);
        }
        noted.contains_key(&(node, Part::Record)).then_some(Part::Record)
    }
}
