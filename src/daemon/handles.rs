//! What the parts of the background thread share. All of it is set at the start; each part keeps its own state.

use super::cluster::cluster_document::ClusterDocument;
use super::cluster::directory::Directory;
use super::core::queues::{QueueSender, ToCore};
use super::state_writer::StateWriter;
use crate::io::api::events::Events;
use crate::io::cluster::gossip::Gossip;
use crate::io::cluster::identity::Identity;
use crate::io::cluster::quic::Transport;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};

/// This node's identity, and its ways to the engine, the other nodes and the disk.
pub(super) struct Handles {
    pub name: String,
    pub identity: Arc<Identity>,
    pub core: QueueSender<ToCore>,
    pub transport: Transport,
    pub gossip: Weak<Gossip>,
    pub directory: Arc<Directory>,
    pub document: ClusterDocument,
    pub events: Arc<Events>,
    pub state_dir: PathBuf,
    pub writer: StateWriter,
    /// `haclusterd hand-over` has found that systemd is about to end the daemon.
    pub has_handed_over: AtomicBool,
}
