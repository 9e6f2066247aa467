//! Runs one chitchat task over this node's own transport.

use super::counters::{Fault, Tally};
use super::wire::{Id, KEY, Update};
use super::{GossipError, Outbox, Settings};
use crate::io::locked;
use anyhow::Context;
use async_trait::async_trait;
use chitchat::transport::{Socket, Transport};
use chitchat::{
    ChitchatConfig, ChitchatHandle, ChitchatId, ChitchatMessage, DeletionStatus, Deserializable,
    FailureDetectorConfig, Heartbeat, Serializable, VersionedValue, spawn_chitchat,
};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// Maximum number of messages that wait for chitchat, enough for a few from each member. chitchat reads them at once,
/// unless it hangs.
const MAX_QUEUE: usize = 256;
/// Maximum size of the messages that begin rounds, in bytes per second. These rounds only repeat what was lost, but
/// each message names all members: without a limit, they would be most of a node's traffic in a large cluster.
const MAX_ROUND_BYTES: u32 = 8 * 1024;
/// Initial and maximum time between two signs of life that chitchat assumes. In a large cluster, such a round only
/// reaches a member about once in ten minutes, and chitchat must not consider the member dead because of that.
const SIGN_OF_LIFE_INTERVAL: (Duration, Duration) = (Duration::from_secs(100), Duration::from_secs(50 * 60));
/// How long chitchat keeps the record of a silent node. It sends it to others for half of this time.
const SILENT_NODE_RETENTION: Duration = Duration::from_secs(15 * 60);

/// A running chitchat task.
pub(crate) struct ChitchatTask {
    handle: ChitchatHandle,
    feed: mpsc::Sender<(SocketAddr, ChitchatMessage)>,
}

impl ChitchatTask {
    /// Starts chitchat. It sends through `outbox` and receives what [`ChitchatTask::feed`] gets.
    pub(crate) async fn spawn(
        settings: &Settings,
        me: Id,
        outbox: &Arc<dyn Outbox>,
        tally: &Arc<Tally>,
    ) -> Result<ChitchatTask, GossipError> {
        let (feed, inbox) = mpsc::channel(MAX_QUEUE);
        let socket =
            QuicSocket { inbox, outbox: outbox.clone(), tally: tally.clone(), next_round: Instant::now() };
        let transport = SingleSocket(Mutex::new(Some(socket)));
        let config = ChitchatConfig {
            chitchat_id: chitchat_id(me),
            cluster_id: settings.cluster.to_string(),
            gossip_interval: settings.interval,
            listen_addr: me.addr,
            seed_nodes: settings.seeds.iter().map(SocketAddr::to_string).collect(),
            // Only decides when chitchat deletes a record. Adverts decide whether a member is alive.
            failure_detector_config: FailureDetectorConfig {
                initial_interval: SIGN_OF_LIFE_INTERVAL.0,
                max_interval: SIGN_OF_LIFE_INTERVAL.1,
                dead_node_grace_period: SILENT_NODE_RETENTION,
                ..FailureDetectorConfig::default()
            },
            marked_for_deletion_grace_period: SILENT_NODE_RETENTION,
            catchup_callback: None,
            extra_liveness_predicate: None,
        };
        let handle = spawn_chitchat(config, Vec::new(), &transport)
            .await
            .map_err(|error| GossipError::Start(format!("{error:#}")))?;
        Ok(ChitchatTask { handle, feed })
    }

    /// Returns the reason when chitchat has ended, which it never should.
    pub(crate) async fn ended(&self) -> String {
        match self.handle.termination_watcher().await {
            Ok(()) => "it stopped".into(),
            Err(error) => format!("{error:#}"),
        }
    }

    /// Gives chitchat a message that the filter has written.
    pub(crate) fn feed(&self, from: SocketAddr, bytes: &[u8]) -> Result<(), Fault> {
        let message = ChitchatMessage::deserialize(&mut &bytes[..]).map_err(|error| {
            tracing::debug!(%error, "chitchat cannot read a message of the filter, which is a bug in haclusterd");
            Fault::Undecodable
        })?;
        self.feed.try_send((from, message)).map_err(|_| Fault::Overflow)
    }

    /// Stores a verified record if chitchat does not know its ID. In a message, chitchat ignores such a record until a digest has
    /// named the ID, so it could not pass the record on.
    pub(crate) async fn introduce(&self, record: &Update) {
        let (id, version) = (chitchat_id(record.id), record.version);
        let store = |chitchat: &mut chitchat::Chitchat| {
            if chitchat.node_state(&id).is_none() {
                let value =
                    VersionedValue { value: record.text.clone(), version, status: DeletionStatus::Set };
                chitchat.reset_node_state_if_update(&id, [(KEY.into(), value)].into_iter(), version, 0);
            }
        };
        self.handle.with_chitchat(store).await;
    }

    /// Sets this node's record. chitchat numbers versions itself, but the version must be the signed `seq` of the
    /// record, also after a restart of chitchat.
    pub(crate) async fn set(&self, seq: u64, text: &str) {
        let set = |chitchat: &mut chitchat::Chitchat| {
            let state = chitchat.self_node_state();
            state.set_max_version(seq - 1);
            state.set(KEY, text);
        };
        self.handle.with_chitchat(set).await;
    }

    /// Exchanges all records that either this node or the peer lacks.
    pub(crate) fn exchange(&self, peer: SocketAddr) {
        // Fails only if chitchat has ended, which `ended` reports.
        let _ = self.handle.gossip(peer);
    }

    /// This node's heartbeat, to continue from it after a restart of chitchat.
    pub(crate) async fn heartbeat(&self) -> Heartbeat {
        self.handle.with_chitchat(|chitchat| chitchat.self_node_state().heartbeat()).await
    }

    /// Continues from the heartbeat of an earlier chitchat task. Peers do not accept a lower one as a sign of life.
    pub(crate) async fn resume(&self, heartbeat: Heartbeat) {
        let resume = |chitchat: &mut chitchat::Chitchat| {
            chitchat.self_node_state().try_set_heartbeat(heartbeat);
        };
        self.handle.with_chitchat(resume).await;
    }

    pub(crate) async fn stop(self) {
        // It only fails if chitchat has ended already.
        let _ = self.handle.shutdown().await;
    }
}

fn chitchat_id(id: Id) -> ChitchatId {
    ChitchatId::new(id.node.to_string(), id.generation, id.addr)
}

/// chitchat asks its transport to open a socket. This one returns the socket that was made for the task.
struct SingleSocket(Mutex<Option<QuicSocket>>);

#[async_trait]
impl Transport for SingleSocket {
    async fn open(&self, _: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let socket = locked(&self.0).take();
        Ok(Box::new(socket.context("the socket was opened twice")?))
    }
}

struct QuicSocket {
    inbox: mpsc::Receiver<(SocketAddr, ChitchatMessage)>,
    outbox: Arc<dyn Outbox>,
    tally: Arc<Tally>,
    next_round: Instant,
}

impl QuicSocket {
    /// Returns true if a message of `len` bytes may begin a round now.
    fn may_begin(&mut self, len: usize) -> bool {
        let now = Instant::now();
        let due = self.next_round <= now;
        if due {
            // Unused time is saved for at most a second.
            let from = self.next_round.max(now - Duration::from_secs(1));
            self.next_round = from
                + Duration::from_secs(1) * u32::try_from(len).unwrap_or(MAX_ROUND_BYTES) / MAX_ROUND_BYTES;
        }
        due
    }
}

#[async_trait]
impl Socket for QuicSocket {
    /// Never waits, because chitchat can do nothing else meanwhile.
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        let bytes = message.serialize_to_vec();
        if matches!(message, ChitchatMessage::Syn { .. }) && !self.may_begin(bytes.len()) {
            return Ok(());
        }
        if !self.outbox.send(to, bytes) {
            self.tally.add(Fault::Unsent);
        }
        Ok(())
    }

    /// chitchat cancels this future at each of its ticks. This loses no message, because `recv` removes one only when
    /// it returns it.
    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        self.inbox.recv().await.context("gossip has stopped")
    }
}
