//! Spreads the record of each member to all other members, with chitchat over QUIC.
//!
//! ```text
//! publish -> sign -> chitchat -> Outbox          inbox -> filter -> chitchat
//!              \-----------------/                          \--> report
//! ```
//! Gossip only spreads these records. Other parts of haclusterd decide who is alive and who owns a VIP.
//!
//! Each node sends its own record to all peers directly: when the record changes, and to each peer that connects.
//! This uses chitchat's ACK message, the only one that needs no earlier message. chitchat's own rounds repeat what
//! was lost. A node does not wait for them if it has a reason to think that it lacks records.
//!
//! `filter` reads everything that arrives, verifies each record, and writes each message anew for chitchat. It
//! reports a new record before chitchat gets it.
//!
//! chitchat's task should never end. If it does, it is started again with the same generation, and continues the
//! numbers that peers know. A new generation would mean that the daemon had restarted.

mod chat;
mod counters;
pub(crate) mod filter;
pub(crate) mod wire;

use super::identity::Identity;
use super::quic::Transport;
use super::unreadable::Unreadable;
use chat::ChitchatTask;
use chitchat::Heartbeat;
use counters::{Fault, Tally};
use filter::{Filtered, GossipFilter, MAX_MEMBERS};
use futures::future::OptionFuture;
use haclusterd_proto::member::{MemberRecord, SignedRecord};
use haclusterd_proto::{ClusterId, NodeId, Role};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};
use wire::{Id, Message, Update};

/// Minimum time between two pushes of this node's record. Faster changes are sent together: the first at once, the
/// last one always. chitchat counts each push as a sign of life and expects the following ones at the same rate.
const MIN_PUSH_INTERVAL: Duration = Duration::from_millis(50);
/// Time that a record needs to reach the peers.
const DELIVERY_TIME: Duration = Duration::from_millis(100);
/// Interval at which a missing record of a connected peer is requested. Until a node has the owner's record, it takes the owner for a host
/// outside the cluster.
const REQUEST_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of new connections that wait for this node's record.
const MAX_GREETINGS: usize = MAX_MEMBERS;
/// Minimum time between two changes of this node's generation. Two hosts with one key would otherwise change it all the time.
const MIN_RAISE_INTERVAL: Duration = Duration::from_secs(10);
/// Shortest and longest delay before chitchat is restarted. It doubles each time and never decreases, so that a
/// repeated failure neither uses much processor time nor fills the log.
const RESTART_DELAY: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(60));

/// What [`Gossip::start`] needs.
#[derive(Debug, Clone)]
pub struct Settings {
    pub me: NodeId,
    pub cluster: ClusterId,
    /// The address at which other members reach this node.
    pub advertise: SocketAddr,
    /// Should be greater than at each earlier start of this node. It is raised if peers have records of a later one.
    pub generation: u64,
    /// Time between two rounds of chitchat. Must not be zero.
    pub interval: Duration,
    /// Addresses of members to contact first.
    pub seeds: Vec<SocketAddr>,
    /// Learns of each member whose gossip cannot be read.
    pub unreadable: Arc<Unreadable>,
}

/// Sends messages to the peers. Its functions must not block.
pub trait Outbox: Send + Sync {
    /// Returns false if there is no connection or if its queue is full. Never dials.
    fn send(&self, to: SocketAddr, bytes: Vec<u8>) -> bool;
    /// The addresses of all connected peers.
    fn peers(&self) -> Vec<SocketAddr>;
}

/// Signs with this node's key, and verifies what other members have signed.
pub trait Keys: Send + Sync {
    fn sign(&self, bytes: &[u8]) -> Vec<u8>;
    /// Returns the author's name and role if it is a member and has signed the message.
    fn verify(&self, author: NodeId, message: &[u8], signature: &[u8]) -> Option<(String, Role)>;
}

impl Keys for Identity {
    fn sign(&self, bytes: &[u8]) -> Vec<u8> {
        Identity::sign(self, bytes)
    }

    fn verify(&self, author: NodeId, message: &[u8], signature: &[u8]) -> Option<(String, Role)> {
        self.members.get(author).filter(|_| self.members.verify(author, message, signature))
    }
}

impl Outbox for Transport {
    fn send(&self, to: SocketAddr, bytes: Vec<u8>) -> bool {
        self.stream(to, bytes)
    }

    fn peers(&self) -> Vec<SocketAddr> {
        self.connected().into_iter().map(|(_, addr)| addr).collect()
    }
}

/// Called with each new record of another member. It must not block.
pub(crate) type Report = Arc<dyn Fn(MemberRecord) + Send + Sync>;
/// Received messages: the sender according to its key, its address, and the message.
pub type Inbox = mpsc::Receiver<(NodeId, SocketAddr, Vec<u8>)>;

/// Why gossip could not start.
#[derive(Debug, thiserror::Error)]
pub enum GossipError {
    #[error("the gossip interval is 0, but must be at least 1 ms")]
    Interval,
    #[error("chitchat could not be started, which is a bug in haclusterd: {0}")]
    Start(String),
}

/// The running gossip task.
#[derive(Debug)]
pub struct Gossip {
    records: watch::Sender<Option<MemberRecord>>,
    greet: mpsc::Sender<SocketAddr>,
    tally: Arc<Tally>,
    task: JoinHandle<()>,
}

impl Gossip {
    /// Starts to exchange records with the peers.
    ///
    /// # Errors
    /// If the interval is zero, or if chitchat does not start.
    pub async fn start(
        settings: Settings,
        outbox: Arc<dyn Outbox>,
        keys: Arc<dyn Keys>,
        inbox: Inbox,
        report: Report,
    ) -> Result<Gossip, GossipError> {
        if settings.interval.is_zero() {
            return Err(GossipError::Interval);
        }
        // Without the IPv6 scope: it has no meaning on other hosts, and they do not send it back.
        let addr = SocketAddr::new(settings.advertise.ip(), settings.advertise.port());
        let me = Id { node: settings.me, generation: settings.generation, addr };
        let tally = Arc::new(Tally::default());
        let (records, latest) = watch::channel(None);
        let (greet, greetings) = mpsc::channel(MAX_GREETINGS);
        let chat = ChitchatTask::spawn(&settings, me, &outbox, &tally).await?;
        let task = GossipTask {
            filter: GossipFilter::new(me, settings.cluster, keys.clone(), report, tally.clone()),
            me,
            settings,
            outbox,
            keys,
            inbox,
            latest,
            greetings,
            tally: tally.clone(),
            chat: Some(chat),
            exchange_due: true,
            seq: 0,
            record_message: None,
            record_changed: false,
            pushed_at: None,
            push_at: None,
            request_at: None,
            last_requested: None,
            may_lack_records: false,
            raised_at: None,
            restart_at: None,
            end_at: None,
            restart_delay: RESTART_DELAY.0,
            heartbeat: None,
        };
        Ok(Gossip { records, greet, tally, task: tokio::spawn(task.run()) })
    }

    /// Replaces this node's record. Its node ID, address, generation and number are filled in here.
    pub fn publish(&self, record: MemberRecord) {
        self.records.send_replace(Some(record.bounded()));
    }

    /// Signs and sends this node's record again, because it has a new key.
    pub(crate) fn publish_again(&self) {
        self.records.send_modify(|_| ());
    }

    /// Sends this node's record to a peer that has just connected, instead of waiting for the next round.
    pub fn greet(&self, peer: SocketAddr) {
        let _ = self.greet.try_send(peer);
    }

    /// What was dropped since the start, by the name of each reason.
    #[must_use]
    pub fn counters(&self) -> BTreeMap<&'static str, u64> {
        self.tally.snapshot()
    }

    /// Stops gossip. Waits up to 150 ms, so that the last record is sent first.
    pub async fn stop(self) {
        let Gossip { records, task, .. } = self;
        drop(records);
        // The task only panics if `report`, the outbox or the keys do.
        if let Err(error) = task.await {
            tracing::error!(%error, "the gossip task has failed");
        }
    }
}

/// The task behind [`Gossip`].
struct GossipTask {
    settings: Settings,
    me: Id,
    outbox: Arc<dyn Outbox>,
    keys: Arc<dyn Keys>,
    inbox: Inbox,
    latest: watch::Receiver<Option<MemberRecord>>,
    greetings: mpsc::Receiver<SocketAddr>,
    tally: Arc<Tally>,
    filter: GossipFilter,
    /// `None` while chitchat is being restarted. The filter also works then.
    chat: Option<ChitchatTask>,
    /// True until this chitchat task has requested the records that it lacks from a peer.
    exchange_due: bool,
    /// Number of the last record that was signed.
    seq: u64,
    /// The message that contains this record.
    record_message: Option<Vec<u8>>,
    /// True if chitchat does not have the latest record yet.
    record_changed: bool,
    pushed_at: Option<Instant>,
    push_at: Option<Instant>,
    /// When a missing record is requested next, and which peer was asked last.
    request_at: Option<Instant>,
    last_requested: Option<SocketAddr>,
    /// A peer must be asked even if the records of all connected ones are known.
    may_lack_records: bool,
    /// When this node's generation was last raised.
    raised_at: Option<Instant>,
    restart_at: Option<Instant>,
    end_at: Option<Instant>,
    restart_delay: Duration,
    /// The last heartbeat of a chitchat task that has ended. The next one continues from it.
    heartbeat: Option<Heartbeat>,
}

impl GossipTask {
    async fn run(mut self) {
        loop {
            let deadline =
                [self.push_at, self.request_at, self.restart_at, self.end_at].into_iter().flatten().min();
            let chitchat_end = OptionFuture::from(self.chat.as_ref().map(ChitchatTask::ended));
            tokio::select! {
                received = self.inbox.recv() => match received {
                    Some((node, addr, bytes)) => self.receive(node, addr, &bytes).await,
                    None => break,
                },
                changed = self.latest.changed(), if self.end_at.is_none() => match changed {
                    Ok(()) => {
                        self.record_changed = true;
                        self.schedule_push();
                    }
                    Err(_) => self.schedule_end(),
                },
                Some(peer) = self.greetings.recv() => self.greet(peer),
                Some(why) = chitchat_end => self.schedule_restart(&why).await,
                Some(()) = OptionFuture::from(deadline.map(sleep_until)) => {
                    let now = Instant::now();
                    if due(&mut self.restart_at, now) {
                        self.restart().await;
                    }
                    if due(&mut self.push_at, now) {
                        self.push(now).await;
                    }
                    if due(&mut self.request_at, now) {
                        self.request_missing_record();
                    }
                    if due(&mut self.end_at, now) {
                        break;
                    }
                }
            }
        }
        if let Some(chat) = self.chat {
            chat.stop().await;
        }
    }

    /// Filters a received message and passes the rest to chitchat.
    async fn receive(&mut self, node: NodeId, addr: SocketAddr, bytes: &[u8]) {
        let reported = self.filter.reported;
        let Filtered { passed, pushed, answer, unreadable } = self.filter.pass(node, bytes, Instant::now());
        if let Some(part) = unreadable {
            self.settings.unreadable.note(node, part);
        }
        // One message does not hold all records of a large cluster, and a full inbox drops messages.
        if self.filter.reported > reported + 1 || self.inbox.capacity() <= 1 {
            self.may_lack_records = true;
            self.schedule_request();
        }
        if answer.is_some_and(|answer| !self.outbox.send(addr, answer)) {
            self.tally.add(Fault::Unsent);
        }
        if let Some(other) = self.filter.other_start
            && other > (self.me.generation, self.seq)
            && self.raised_at.is_none_or(|at| at.elapsed() >= MIN_RAISE_INTERVAL)
        {
            self.raise_generation(other.0.saturating_add(1)).await;
        }
        let (Some(passed), Some(chat)) = (passed, &self.chat) else { return };
        for record in &pushed {
            chat.introduce(record).await;
        }
        if let Err(fault) = chat.feed(addr, &passed) {
            self.tally.add(fault);
        }
    }

    /// Continues with a generation that is higher than that of another start of this node, so that the peers accept this
    /// node's records again.
    async fn raise_generation(&mut self, generation: u64) {
        tracing::info!(generation, "another start of this node has sent newer gossip; sending it again");
        self.me.generation = generation;
        self.filter.set_generation(generation);
        self.raised_at = Some(Instant::now());
        if let Some(chat) = self.chat.take() {
            chat.stop().await;
        }
        self.restart().await;
    }

    fn schedule_push(&mut self) {
        let now = Instant::now();
        self.push_at.get_or_insert(self.pushed_at.map_or(now, |last| now.max(last + MIN_PUSH_INTERVAL)));
    }

    /// Sends the latest record to all peers.
    async fn push(&mut self, now: Instant) {
        let Some(chat) = &self.chat else { return };
        if self.record_changed {
            let Some(record) = self.latest.borrow_and_update().clone() else { return };
            self.record_changed = false;
            self.seq += 1;
            match self.sign(record) {
                Ok(text) => {
                    chat.set(self.seq, &text).await;
                    let delta = vec![Update { id: self.me, text, version: self.seq }];
                    self.record_message = Some(wire::encode(&Message::Ack { delta }));
                }
                Err(error) => tracing::error!(%error, "cannot publish this node's record"),
            }
        }
        self.outbox.peers().into_iter().take(MAX_MEMBERS).for_each(|peer| self.greet(peer));
        self.pushed_at = Some(now);
    }

    fn schedule_request(&mut self) {
        self.request_at.get_or_insert_with(|| Instant::now() + REQUEST_INTERVAL);
    }

    /// Asks the next one of the connected peers whose record is missing. For example, it came before this node knew its author as a member.
    fn request_missing_record(&mut self) {
        let any = std::mem::take(&mut self.may_lack_records);
        let missing = self.outbox.peers().into_iter().filter(|peer| any || !self.filter.has_record_at(*peer));
        self.last_requested = missing.min_by_key(|peer| (Some(*peer) <= self.last_requested, *peer));
        if let (Some(peer), Some(chat)) = (self.last_requested, &self.chat) {
            chat.exchange(peer);
            self.schedule_request();
        }
    }

    /// Sends this node's record to one peer.
    fn greet(&mut self, peer: SocketAddr) {
        self.schedule_request();
        // Any peer will do, because each has the records of all members.
        if let Some(chat) = self.chat.as_ref().filter(|_| self.exchange_due) {
            chat.exchange(peer);
            self.exchange_due = false;
            // Another node may be starting right now.
            self.may_lack_records = true;
        }
        let Some(record_message) = &self.record_message else { return };
        if !self.outbox.send(peer, record_message.clone()) {
            self.tally.add(Fault::Unsent);
        }
    }

    /// Completes and signs this node's record.
    fn sign(&self, record: MemberRecord) -> Result<String, haclusterd_proto::codec::EncodeError> {
        let Id { node, generation, addr } = self.me;
        let record = MemberRecord { node, generation, addr, seq: self.seq, ..record }.encode()?;
        let signature = self.keys.sign(&SignedRecord::message(&record));
        SignedRecord { record, signature }.encode()
    }

    /// Stops the task once the last record has had time to arrive.
    fn schedule_end(&mut self) {
        let last = self.push_at.or(self.pushed_at).map(|last| last + DELIVERY_TIME);
        self.end_at = Some(last.unwrap_or_else(Instant::now));
    }

    /// Counts and logs the end of chitchat, and schedules its restart.
    async fn schedule_restart(&mut self, why: &str) {
        tracing::error!(why, retry_in = ?self.restart_delay, "chitchat has stopped because of a bug; restarting it");
        self.tally.add(Fault::Restart);
        if let Some(chat) = self.chat.take() {
            self.heartbeat = Some(chat.heartbeat().await);
        }
        self.restart_at = Some(Instant::now() + self.restart_delay);
        self.restart_delay = (self.restart_delay * 2).min(RESTART_DELAY.1);
    }

    async fn restart(&mut self) {
        match ChitchatTask::spawn(&self.settings, self.me, &self.outbox, &self.tally).await {
            Ok(chat) => {
                if let Some(heartbeat) = self.heartbeat.take() {
                    chat.resume(heartbeat).await;
                }
                (self.chat, self.exchange_due) = (Some(chat), true);
                self.record_changed = self.latest.borrow().is_some();
                self.schedule_push();
            }
            Err(error) => self.schedule_restart(&error.to_string()).await,
        }
    }
}

/// Clears a timer and returns true if its time has come.
fn due(timer: &mut Option<Instant>, now: Instant) -> bool {
    timer.take_if(|at| *at <= now).is_some()
}
