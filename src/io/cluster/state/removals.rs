//! `removals.json`: the versions of the cluster document that have removed nodes.

use super::format::{self, json};
use super::{REMOVALS, StateError, lock_unless_retired, side_files};
use bytes::Bytes;
use data_encoding::BASE64;
use haclusterd_proto::NodeId;
use haclusterd_proto::document::Stamp;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// A version of the cluster document, and the nodes that it has removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Removal {
    pub nodes: Vec<NodeId>,
    pub stamp: Stamp,
    /// The message with that version, in Base64.
    message: String,
}

impl Removal {
    #[must_use]
    pub(crate) fn new(nodes: Vec<NodeId>, stamp: Stamp, message: &[u8]) -> Removal {
        Removal { nodes, stamp, message: BASE64.encode(message) }
    }

    /// `None`: the file was damaged.
    #[must_use]
    pub(crate) fn message(&self) -> Option<Bytes> {
        BASE64.decode(self.message.as_bytes()).ok().map(Bytes::from)
    }

    /// The length of the message in the file, in bytes.
    #[must_use]
    pub(crate) fn size(&self) -> usize {
        self.message.len()
    }
}

/// Returns an empty list if the file is missing or damaged.
#[must_use]
pub(crate) fn load(dir: &Path) -> Vec<Removal> {
    format::load(&dir.join(REMOVALS)).ok().flatten().unwrap_or_default()
}

/// Stores what [`load`] returns, if that has changed.
pub(crate) fn store(dir: &Path, removals: &[Removal]) -> Result<(), StateError> {
    if load(dir) == removals {
        return Ok(());
    }
    lock_unless_retired(dir)?.map_or(Ok(()), |state| side_files::replace(&state, REMOVALS, &json(&removals)))
}
