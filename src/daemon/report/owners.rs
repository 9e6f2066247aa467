//! Exchanges the history of owners, so that each node has the same one, also for the time in which it was down.
//!
//! A message is one QUIC stream: the byte `H`, and JSON that is compressed with zstd. A new owner sends its notes to all
//! members. A voter sends its last changes to each node that connects or returns.
//! Notes of outages travel in the same way.

use crate::daemon::cluster::packed;
use crate::daemon::handles::Handles;
use crate::io::api::history::{self, History, Note};
use crate::io::cluster::state;
use crate::io::locked;
use crate::io::sys::clock;
use haclusterd_proto::NodeId;
use haclusterd_proto::history::OwnerChange;
use serde::{Deserialize, Serialize};
use std::sync::{Arc, Mutex};

/// First byte of the message.
pub(in crate::daemon) const OWNERS: u8 = b'H';
/// Maximum number of changes in a message, and the maximum length of its JSON in bytes.
const MAX_CHANGES: usize = 256;
const MAX_JSON: usize = 256 * 1024;
/// Number of changes that a node gets when it connects.
const CATCH_UP: usize = 4 * MAX_CHANGES;
/// Clocks that differ by less count as equal, so that all nodes show the same times.
const MAX_CLOCK_DIFFERENCE_MS: u64 = 5000;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Message {
    /// The sender's present time.
    pub unix_ms: u64,
    pub changes: Vec<OwnerChange>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub outages: Vec<Note>,
}

impl Message {
    /// Returns the changes by the clock that now shows `own_ms`. `None`: the message is malformed or too long.
    #[cfg(any(test, fuzzing))]
    pub(crate) fn decode(bytes: &[u8], own_ms: u64) -> Option<Vec<OwnerChange>> {
        Message::decode_all(bytes, own_ms).map(|message| message.changes)
    }

    /// Returns the message with all times by the clock that now shows `own_ms`.
    fn decode_all(bytes: &[u8], own_ms: u64) -> Option<Message> {
        let Message { unix_ms, mut changes, mut outages } = packed::decode(bytes, MAX_JSON)?;
        let now_ms = if unix_ms.abs_diff(own_ms) > MAX_CLOCK_DIFFERENCE_MS { own_ms } else { unix_ms };
        changes.truncate(MAX_CHANGES);
        for change in &mut changes {
            change.unix_ms = now_ms.saturating_sub(unix_ms.saturating_sub(change.unix_ms));
        }
        outages.truncate(MAX_CHANGES);
        for Note { outage, .. } in &mut outages {
            outage.unix_ms = now_ms.saturating_sub(unix_ms.saturating_sub(outage.unix_ms));
        }
        Some(Message { unix_ms: now_ms, changes, outages })
    }
}

/// The history of the VIPs' owners on this node.
pub(in crate::daemon) struct Owners {
    node: Arc<Handles>,
    history: Arc<History>,
    /// The changes that [`Owners::spread`] has not returned yet.
    news: Mutex<Vec<OwnerChange>>,
}

impl Owners {
    /// Begins with the history in the state directory.
    pub(crate) fn load(node: Arc<Handles>) -> Owners {
        let history = Arc::<History>::default();
        history.add(state::load_owners(&node.state_dir));
        history.add_notes(state::load_outages(&node.state_dir));
        Owners { node, history, news: Mutex::default() }
    }

    pub(crate) fn store(&self) {
        let history = self.history.clone();
        self.node.writer.store("the history of owners", move |dir| {
            state::store_owners(dir, &history.as_noted(usize::MAX))
        });

        let notes = self.history.notes(usize::MAX);
        if !notes.is_empty() {
            self.node.writer.store("the outages", move |dir| state::store_outages(dir, &notes));
        }
    }

    pub(crate) fn history(&self) -> &Arc<History> {
        &self.history
    }

    pub(crate) fn has_news(&self) -> bool {
        !locked(&self.news).is_empty()
    }

    /// Adds a change that this node has just seen.
    pub(crate) fn note(&self, change: OwnerChange) {
        let change = OwnerChange { unix_ms: clock::wall_ms(), ..change };
        self.history.add([change.clone()]);
        let mut news = locked(&self.news);
        if news.len() < history::MAX_CHANGES {
            news.push(change);
        }
    }

    /// Returns the changes that this node has seen since the last call, and sends its own takeovers to all members.
    pub(crate) fn spread(&self) -> Vec<OwnerChange> {
        let news = std::mem::take(&mut *locked(&self.news));
        let own: Vec<OwnerChange> =
            news.iter().filter(|change| change.to == self.node.name).cloned().collect();
        for (node, _) in self.node.transport.connected() {
            self.send(node, &own);
        }
        news
    }

    /// Sends the last changes to a node that may have missed them.
    pub(crate) fn catch_up(&self, node: NodeId) {
        if self.node.document.newest().document.voters.contains(self.node.identity.node) {
            self.send(node, &self.history.as_noted(CATCH_UP));
            self.send_notes(node, &self.history.notes(CATCH_UP));
        }
    }

    /// Sends notes of outages to all members.
    pub(crate) fn spread_notes(&self, notes: &[Note]) {
        for (node, _) in self.node.transport.connected() {
            self.send_notes(node, notes);
        }
    }

    fn send(&self, to: NodeId, changes: &[OwnerChange]) {
        for changes in changes.chunks(MAX_CHANGES) {
            self.send_message(to, changes.to_vec(), Vec::new());
        }
    }

    fn send_notes(&self, to: NodeId, notes: &[Note]) {
        for notes in notes.chunks(MAX_CHANGES) {
            self.send_message(to, Vec::new(), notes.to_vec());
        }
    }

    fn send_message(&self, to: NodeId, changes: Vec<OwnerChange>, outages: Vec<Note>) {
        let message = Message { unix_ms: clock::wall_ms(), changes, outages };
        if self.node.transport.level(to).is_some()
            && let Some(bytes) = packed::encode(OWNERS, &message, MAX_JSON)
        {
            let _ = self.node.transport.stream_to(to, bytes);
        }
    }

    /// Handles a message that begins with [`OWNERS`].
    pub(crate) fn receive(&self, from: NodeId, bytes: &[u8]) {
        let Some(Message { changes, outages, .. }) = Message::decode_all(bytes, clock::wall_ms()) else {
            return;
        };

        // All nodes have got the message. If each one corrected it for all, the traffic would grow with the cube of their number.
        let voters = &self.node.document.newest().document.voters;
        let is_voter = voters.contains(self.node.identity.node);

        // The sender may have missed the end of an outage.
        if is_voter || voters.contains(from) {
            self.send_notes(from, &self.history.shorter_than(&outages));
        }
        self.history.add_notes(outages);

        // A new owner that has just started does not know what was before.
        let better = self.history.better_than(&changes);
        for (node, _) in self.node.transport.connected() {
            if is_voter || node == from {
                self.send(node, &better);
            }
        }
        self.history.add(changes);
    }
}
