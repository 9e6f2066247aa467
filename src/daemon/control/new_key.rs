//! `haclusterd rotate-key`: replaces this node's key. The node keeps its ID, and so its leases.
//!
//! 1. The node stores the next key, and proposes it for the cluster document.
//! 2. Once the document has it, the node uses it, deletes the old one, and opens new connections.
//! 3. The other nodes then close the connections with the old key.

use crate::daemon::core::queues::CommandResult;
use crate::daemon::handles::Handles;
use crate::daemon::report::status::Status;
use crate::engine::membership;
use haclusterd_proto::NodeId;
use haclusterd_proto::document::Document;
use haclusterd_proto::key::PublicKey;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Time for the new document to reach the other nodes.
const DOCUMENT_TIME: Duration = Duration::from_millis(300);
/// Time for which connections with a replaced key stay open, so that new ones exist before they end.
const OVERLAP: Duration = Duration::from_secs(2);

/// Returns once the old key is deleted, and no longer accepted.
pub(in crate::daemon) async fn rotate(node: &Handles, status: &Status) -> CommandResult {
    let (document, me) = (&node.document.newest().document, node.identity.node);
    if !document.may_propose(me) {
        node.document.check_permission().map_err(|why| format!("{why}; or replace this node"))?;
    }
    let cluster = status.snapshot().await.ok_or("the daemon's core thread does not answer")?.cluster;
    // A voter that has missed the change could undo it by a recovery.
    if cluster.voters_in_contact < cluster.voters.len() {
        return Err(format!(
            "only {} of {} voters are in contact; first do what `haclusterd status` advises",
            cluster.voters_in_contact,
            cluster.voters.len()
        ));
    }
    let (identity, dir) = (node.identity.clone(), node.state_dir.clone());
    let key = blocking(move || identity.prepare_next_key(&dir)).await?;
    propose(node, key)
        .await
        .map_err(|why| format!("{why}; this node tries again until the new key is accepted"))?;
    let (identity, dir) = (node.identity.clone(), node.state_dir.clone());
    blocking(move || identity.store_present_key(&dir)).await?;
    tokio::time::sleep(OVERLAP + DOCUMENT_TIME).await;
    Ok(format!(
        "{} has a new key, and the cluster refuses the old one; earlier backups of this node are void",
        node.name
    ))
}

async fn propose(node: &Handles, key: PublicKey) -> Result<(), String> {
    let me = node.identity.node;
    let edit = Box::new(move |document: &Document| membership::replace_key(document, me, &key));
    node.document.change(format!("{} has a new key", node.name), edit).await
}

async fn blocking<T: Send + 'static, E: ToString + Send + 'static>(
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, String> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|error| error.to_string())?
        .map_err(|error| error.to_string())
}

/// Completes the changes of keys that the cluster decides.
pub(in crate::daemon) struct NewKeys {
    node: Arc<Handles>,
    /// The members' keys in the last cluster document.
    member_keys: BTreeSet<PublicKey>,
}

impl NewKeys {
    pub(crate) fn new(node: Arc<Handles>, document: &Document) -> NewKeys {
        NewKeys { node, member_keys: document.members.iter().map(|member| member.key.clone()).collect() }
    }

    /// Proposes a key again that a crash or a missing majority has left waiting.
    pub(crate) fn propose_waiting(&self) {
        if let Some(key) = self.node.identity.next_key() {
            let node = self.node.clone();
            tokio::spawn(async move { propose(&node, key).await });
        }
    }

    /// Replaces the connections of the nodes that have a new key in this document.
    pub(crate) fn follow(&mut self, document: &Document) {
        let identity = self.node.identity.clone();
        self.node.writer.store("the new key", move |dir| Ok(identity.store_present_key(dir)?));
        let keys = document.members.iter().map(|member| member.key.clone()).collect();
        let before = std::mem::replace(&mut self.member_keys, keys);
        let replaced = self.member_keys.iter().filter(|key| key.generation() > 0 && !before.contains(key));
        let nodes: Vec<NodeId> = replaced.map(PublicKey::node).collect();
        if nodes.is_empty() {
            return;
        }
        let is_own = nodes.contains(&self.node.identity.node);
        let (transport, gossip) = (self.node.transport.clone(), self.node.gossip.clone());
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
