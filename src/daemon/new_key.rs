//! `haclusterd rotate-key`: replaces this node's key. The node keeps its ID, and so its leases.
//!
//! 1. The node stores the next key, and proposes it for the cluster document.
//! 2. Once the document has it, the node uses it, deletes the old one, and opens new connections.
//! 3. The other nodes then close the connections with the old key.

use super::background::Background;
use super::control_api::ControlApi;
use super::{CommandResult, releases};
use crate::config::level::Need;
use crate::engine::membership;
use crate::io::locked;
use haclusterd_proto::document::Document;
use haclusterd_proto::key::PublicKey;
use haclusterd_proto::{Level, NodeId};
use std::sync::Arc;
use std::time::Duration;

/// Time for the new document to reach the other nodes.
const DOCUMENT_TIME: Duration = Duration::from_millis(300);
/// Time for which connections with a replaced key stay open, so that new ones exist before they end.
const OVERLAP: Duration = Duration::from_secs(2);

impl ControlApi {
    /// Returns once the old key is deleted, and no longer accepted.
    pub(super) async fn rotate_key(&self) -> CommandResult {
        let (document, me) = (&self.document.newest().document, self.identity.node);
        if !document.may_propose(me) {
            self.document.check_permission().map_err(|why| format!("{why}; or replace this node"))?;
        }
        let cluster = self.snapshot().await.ok_or("the daemon's core thread does not answer")?.cluster;
        // A voter that has missed the change could undo it by a recovery.
        if cluster.voters_in_contact < cluster.voters.len() {
            return Err(format!(
                "only {} of {} voters are in contact; start or remove the others first",
                cluster.voters_in_contact,
                cluster.voters.len()
            ));
        }
        let present = releases::need(document, &locked(&self.shared_files));
        let next = Need { level: Level::NEW_KEYS, feature: "a new key".into() };
        releases::check_change((&present, &next), document, me, &self.transport)?;
        let (identity, dir) = (self.identity.clone(), self.state_dir.clone());
        let key = blocking(move || identity.prepare_next_key(&dir)).await?;
        self.propose_key(key)
            .await
            .map_err(|why| format!("{why}; this node tries again until the new key is accepted"))?;
        let (identity, dir) = (self.identity.clone(), self.state_dir.clone());
        blocking(move || identity.store_present_key(&dir)).await?;
        tokio::time::sleep(OVERLAP + DOCUMENT_TIME).await;
        Ok(format!(
            "{} has a new key, and the cluster refuses the old one; earlier backups of this node are void",
            self.name
        ))
    }

    async fn propose_key(&self, key: PublicKey) -> Result<(), String> {
        let me = self.identity.node;
        let edit = Box::new(move |document: &Document| membership::replace_key(document, me, &key));
        self.document.change(format!("{} has a new key", self.name), edit).await
    }
}

async fn blocking<T: Send + 'static, E: ToString + Send + 'static>(
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, String> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|error| error.to_string())?
        .map_err(|error| error.to_string())
}

impl Background {
    /// Proposes a key again that a crash or a missing majority has left waiting.
    pub(super) fn propose_waiting_key(&self) {
        if let Some(key) = self.start.identity.next_key() {
            let control_api = self.control_api.clone();
            tokio::spawn(async move { control_api.propose_key(key).await });
        }
    }

    /// Replaces the connections of the nodes that have a new key in this document.
    pub(super) fn follow_new_keys(&mut self, document: &Document) {
        let identity = self.start.identity.clone();
        self.writer.store("the new key", move |dir| Ok(identity.store_present_key(dir)?));
        let keys = document.members.iter().map(|member| member.key.clone()).collect();
        let before = std::mem::replace(&mut self.member_keys, keys);
        let replaced = self.member_keys.iter().filter(|key| key.generation() > 0 && !before.contains(key));
        let nodes: Vec<NodeId> = replaced.map(PublicKey::node).collect();
        if nodes.is_empty() {
            return;
        }
        let is_own = nodes.contains(&self.start.identity.node);
        let (transport, gossip) = (self.transport.clone(), Arc::downgrade(&self.gossip));
        let publish = move || gossip.upgrade().filter(|_| is_own).map(|gossip| gossip.publish_again());
        tokio::spawn(async move {
            tokio::time::sleep(DOCUMENT_TIME).await;
            if is_own {
                transport.dial_again();
            }
            publish();
            tokio::time::sleep(OVERLAP - DOCUMENT_TIME).await;
            transport.close_with_old_keys(&nodes);
            // A node that got the document late could not verify the first record.
            publish();
        });
    }
}
