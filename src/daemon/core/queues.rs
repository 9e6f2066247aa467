//! The messages between the core thread and the background thread, and their queues.

use super::executor::Work;
use crate::config::Config;
use crate::engine;
use crate::io::sys::netlink;
use crate::io::sys::patience;
use crate::io::vrrp::virtual_macs::InterfaceResult;
use bytes::Bytes;
use haclusterd_proto::control::{Forecast, NodeCommand, Snapshot, VoterRequest};
use haclusterd_proto::problem::Problem;
use haclusterd_proto::ranking::Rank;
use haclusterd_proto::{NodeId, VipId};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

/// How long a request waits for an answer of the core thread.
const CORE_ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// A slow question waits for at most this many messages from peers, so that an overloaded node still shows its status.
const MAX_OVERTAKING: usize = 32;
pub(in crate::daemon) const NO_ANSWER: &str =
    "the daemon's core thread does not answer; unless the daemon is stopping, see its log";

/// What was done for an operator, or why it was refused.
pub(in crate::daemon) type CommandResult = Result<String, String>;

/// The time in which a command may wait for a VIP's next owner to get ready.
#[derive(Clone, Copy)]
pub(in crate::daemon) struct Wait {
    began: Instant,
    max: Duration,
}

impl Wait {
    pub(crate) fn begin(max: Duration) -> Wait {
        Wait { began: Instant::now(), max }
    }

    /// When it ends, if it also has this limit.
    pub(crate) fn end(self, limit: Duration) -> Instant {
        self.began + self.max.min(limit)
    }
}

/// Messages to the core thread.
pub(in crate::daemon) enum ToCore {
    Input(engine::Input),
    /// A message from another member, not yet decoded.
    Message {
        from: NodeId,
        bytes: Bytes,
        received_at: engine::time::Instant,
    },
    Kernel(Vec<netlink::Event>),
    /// An interface with a virtual MAC address is ready, or could not be created.
    InterfaceResult(InterfaceResult),
    Snapshot(oneshot::Sender<(Snapshot, Vec<Problem>)>),
    Ranking(String, oneshot::Sender<Arc<[Rank]>>),
    Instances(oneshot::Sender<BTreeMap<VipId, engine::vrrp::InstanceReport>>),
    /// An operator's command, and where to send the result.
    Voters(VoterRequest, oneshot::Sender<CommandResult>),
    /// The answer `None` means that nothing was done, because the command must wait.
    NodeCommand(NodeCommand, Wait, oneshot::Sender<Option<CommandResult>>),
    Sites(oneshot::Sender<std::sync::Arc<engine::SiteOverview>>),
    /// See [`engine::Engine::is_copy`].
    IsCopy(oneshot::Sender<Option<bool>>),
    /// See [`engine::Engine::other_voter_may_serve`].
    OtherMayServe(oneshot::Sender<bool>),
    Forecast(Vec<String>, oneshot::Sender<Result<Forecast, String>>),
    Reload(Box<Config>),
    /// The `http` blocks of the checked nginx listen on these addresses.
    HttpSockets(Vec<SocketAddr>),
    /// This host serves HTTP/3 on these ports of the VIPs, and may finish their connections.
    Http3Ports(std::collections::BTreeSet<SocketAddr>),
}

/// Messages from the core thread to the background thread.
pub(in crate::daemon) enum ToBackground {
    Work(Work),
    /// Whether clients may reach this host by a VIP. At first, that is assumed.
    Serving(bool),
    /// A message from another member about the cluster document or gossip.
    Stream {
        from: NodeId,
        addr: SocketAddr,
        bytes: Vec<u8>,
    },
    /// A message from a node that is not known as a member.
    Stranger(Vec<u8>),
    /// A member wants to share files.
    Conversation(Box<crate::io::cluster::quic::Conversation>),
    /// A new node wants to join.
    Join(quinn::Connection),
    /// A connection to this member came up. Gossip with it at once, because it may have newer records.
    Greet(NodeId, SocketAddr),
}

/// The sending half of a queue that never blocks: messages that do not fit are dropped and counted. Messages from peers
/// are queued apart, so that a flood of them cannot displace messages from this host, which are sent only once.
pub(in crate::daemon) struct QueueSender<T> {
    local: mpsc::Sender<T>,
    network: mpsc::Sender<T>,
    bulk: mpsc::Sender<T>,
    slow: mpsc::Sender<T>,
    dropped: Arc<AtomicU64>,
}

/// The receiving half of the queue.
pub(in crate::daemon) struct QueueReceiver<T> {
    local: mpsc::Receiver<T>,
    network: mpsc::Receiver<T>,
    bulk: mpsc::Receiver<T>,
    slow: mpsc::Receiver<T>,
    /// Number of messages from peers since the last slow question.
    overtaking: usize,
}

impl<T> Clone for QueueSender<T> {
    fn clone(&self) -> Self {
        QueueSender {
            local: self.local.clone(),
            network: self.network.clone(),
            bulk: self.bulk.clone(),
            slow: self.slow.clone(),
            dropped: self.dropped.clone(),
        }
    }
}

impl<T> QueueSender<T> {
    pub(crate) fn new(local: usize, network: usize) -> (QueueSender<T>, QueueReceiver<T>) {
        let (bulk, bulk_receiver) = mpsc::channel(local);
        let (slow, slow_receiver) = mpsc::channel(local);
        let (local, local_receiver) = mpsc::channel(local);
        let (network, network_receiver) = mpsc::channel(network);
        (
            QueueSender { local, network, bulk, slow, dropped: Arc::default() },
            QueueReceiver {
                local: local_receiver,
                network: network_receiver,
                bulk: bulk_receiver,
                slow: slow_receiver,
                overtaking: 0,
            },
        )
    }

    /// Number of messages that did not fit.
    pub(crate) fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }

    /// Queues a message from this host.
    pub(crate) fn send(&self, message: T) {
        self.dropped.fetch_add(self.local.try_send(message).is_err().into(), Ordering::Relaxed);
    }

    /// Queues a message of which each VIP may cause several at once. It neither displaces nor delays the others.
    pub(crate) fn send_in_bulk(&self, message: T) {
        self.dropped.fetch_add(self.bulk.try_send(message).is_err().into(), Ordering::Relaxed);
    }

    /// Queues a question that takes long. With many VIPs, a few in a row would keep the voters' answers waiting for a lease.
    fn send_slow(&self, message: T) {
        self.dropped.fetch_add(self.slow.try_send(message).is_err().into(), Ordering::Relaxed);
    }

    /// Queues a message from a peer. Peers repeat what matters.
    pub(crate) fn send_from_network(&self, message: T) {
        self.dropped.fetch_add(self.network.try_send(message).is_err().into(), Ordering::Relaxed);
    }
}

impl<T> QueueReceiver<T> {
    /// Returns all messages from this host that are in the queue, without waiting.
    pub(crate) fn take_local(&mut self) -> Vec<T> {
        std::iter::from_fn(|| self.local.try_recv().ok()).collect()
    }

    /// Returns the next message; those from this host come first. `None`: all senders are gone. Safe to cancel.
    pub(crate) async fn recv(&mut self) -> Option<T> {
        let may_be_slow = self.network.is_empty() || self.overtaking >= MAX_OVERTAKING;
        tokio::select! {
            biased;
            Some(message) = self.local.recv() => Some(message),
            Some(message) = self.slow.recv(), if may_be_slow => {
                self.overtaking = 0;
                Some(message)
            }
            Some(message) = self.network.recv() => {
                self.overtaking = self.overtaking.saturating_add(1);
                Some(message)
            }
            Some(message) = self.bulk.recv() => Some(message),
            else => None,
        }
    }
}

impl QueueSender<ToCore> {
    /// Asks the core thread. `question` makes the message from the sender for the answer. `None`: the core thread does
    /// not answer.
    pub(crate) async fn ask<T>(&self, question: impl FnOnce(oneshot::Sender<T>) -> ToCore) -> Option<T> {
        let (answer_sender, answer) = oneshot::channel();
        match question(answer_sender) {
            slow @ (ToCore::Snapshot(_) | ToCore::Forecast(..)) => self.send_slow(slow),
            other => self.send(other),
        }
        patience::timeout(CORE_ANSWER_TIMEOUT, answer).await.ok()?.ok()
    }

    /// Asks the core thread a question that it can refuse to answer.
    pub(crate) async fn ask_for_result<T>(
        &self,
        question: impl FnOnce(oneshot::Sender<Result<T, String>>) -> ToCore,
    ) -> Result<T, String> {
        self.ask(question).await.unwrap_or_else(|| Err(NO_ANSWER.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn slow_questions_and_messages_from_peers_take_turns() {
        let (sender, mut receiver) = QueueSender::new(100, 100);
        (0..2).for_each(|_| sender.send_slow('s'));
        (0..=MAX_OVERTAKING).for_each(|_| sender.send_from_network('n'));
        drop(sender);

        let mut order = String::new();
        while let Some(message) = receiver.recv().await {
            order.push(message);
        }
        assert_eq!(order, "n".repeat(MAX_OVERTAKING) + "sns");
    }
}
