//! Stores the cluster document and this node's votes. A slow disk must not delay the voter set, because a node that acts by an
//! older one than the others gets no lease.

use super::{Keeper, Unwritable, Write};
use crate::io::cluster::quic::Transport;
use crate::io::cluster::state::{self, StoredCluster};
use crate::io::locked;
use futures::FutureExt;
use futures::future::ready;
use haclusterd_proto::NodeId;
use haclusterd_proto::cluster::Step;
use haclusterd_proto::document::Document;

/// Why another node cannot store its vote, and so does not answer. `None`: it reports no such problem, or is not connected.
pub(super) fn problem_of(node: NodeId, unwritable: &Unwritable, transport: &Transport) -> Option<String> {
    transport.level(node)?;
    locked(unwritable).get(&node).cloned()
}

impl Keeper {
    /// Begins to write the present state.
    pub(super) fn begin_write(&mut self) {
        let votes = self.changes.consensus().votes().clone();
        self.write = Some(self.spawn_write(StoredCluster { newest: self.newest.clone(), votes }));
    }

    /// Writes this state, and waits for that. Returns false if it fails.
    pub(super) async fn store(&mut self, stored: StoredCluster) -> bool {
        if let Some(earlier) = self.write.take() {
            self.write = Some(ready(earlier.await).boxed());
        }
        self.spawn_write(stored).await
    }

    fn spawn_write(&self, stored: StoredCluster) -> Write {
        let (dir, last_failure) = (self.state_dir.clone(), self.write_failure.clone());
        let write = tokio::task::spawn_blocking(move || {
            let failure = state::update_cluster(&dir, &stored).err().map(|error| error.to_string());
            let before = std::mem::replace(&mut *locked(&last_failure), failure.clone());
            if let Some(error) = failure.as_ref().filter(|_| before != failure) {
                tracing::warn!("cannot store the cluster document: {error}");
            }
            failure.is_none()
        });
        write.map(|result| result.unwrap_or(false)).boxed()
    }

    /// D5: whether this node may act by a version that others have stored, before it has stored it too.
    pub(super) fn may_act_at_once(&self, newer: &Document) -> bool {
        // This node has not voted for it, perhaps because its disk is full. Then it must not confirm what it cannot commit.
        let is_doubtful = newer.voters.step == Step::Prepare && newer.stamp.alone;
        !is_doubtful && !self.newest.document.is_draft()
    }
}
