//! Refuses the members whose level is below [`Level::OLDEST`], and knows which of them run.
//!
//! To such a node, the refusal looks like a failure of this one. As one of two voters, it then takes the VIPs, so this node
//! must leave them alone for as long as that one runs. Its handshakes show that: it dials at least every two seconds.
//!
//! Release 0.1.0 has no level and cannot connect at all, so with two voters, both may own a VIP.

use super::link::Link;
use super::{Event, Shared, code, locked};
use crate::io::sys::patience;
use haclusterd_proto::{Level, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep_until};

/// This node only dials after this time without a handshake, because the other one logs two lines for each such connection.
const QUIET: Duration = Duration::from_millis(2500);
/// A node counts as stopped after this time without a handshake. That includes a whole attempt to dial it.
const STOPPED: Duration = Duration::from_secs(5);

/// The refused members that run.
#[derive(Default)]
pub(super) struct TooOld(Mutex<BTreeMap<NodeId, Refused>>);

struct Refused {
    last_handshake: Instant,
    /// The task that forgets the node, unless another handshake comes first.
    expiry: AbortHandle,
}

impl TooOld {
    pub(crate) fn nodes(&self) -> BTreeSet<NodeId> {
        locked(&self.0).keys().copied().collect()
    }

    /// Waits while the node is refused and keeps dialing.
    pub(crate) async fn wait_until_quiet(&self, node: NodeId) {
        while let Some(last) = self.last_handshake(node)
            && last.elapsed() < QUIET
        {
            sleep_until(last + QUIET).await;
        }
    }

    fn last_handshake(&self, node: NodeId) -> Option<Instant> {
        locked(&self.0).get(&node).map(|refused| refused.last_handshake)
    }
}

/// Closes the connection, and notes that its node runs.
pub(super) fn refuse(shared: &Arc<Shared>, link: &Link) {
    let oldest = Level::OLDEST_RELEASE;
    link.connection.close(code::TOO_OLD, format!("upgrade this node to {oldest} first").as_bytes());

    let mut nodes = locked(&shared.too_old.0);
    let expiry = shared.runtime.spawn(expire(shared.clone(), link.node)).abort_handle();
    if let Some(before) = nodes.insert(link.node, Refused { last_handshake: Instant::now(), expiry }) {
        return before.expiry.abort();
    }

    tracing::warn!("{} is refused, because its release is too old: upgrade it to {oldest} first", link.addr);
    shared.emit(Event::TooOld(nodes.keys().copied().collect()));
}

/// Notes that the node is no longer refused.
pub(super) fn forget(shared: &Shared, node: NodeId) {
    let mut nodes = locked(&shared.too_old.0);
    if let Some(refused) = nodes.remove(&node) {
        refused.expiry.abort();
        shared.emit(Event::TooOld(nodes.keys().copied().collect()));
    }
}

async fn expire(shared: Arc<Shared>, node: NodeId) {
    // A pause of this host must not look like a stop of the other one.
    let _ = patience::timeout(STOPPED, pending::<()>()).await;
    forget(&shared, node);
}
