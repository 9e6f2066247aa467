//! The daemon connects the engine, which makes all decisions, to [`crate::io`], which does all input and output.
//!
//! It has two main threads, which exchange messages through bounded queues:
//! - The *core thread* runs the engine, the transport, netlink and the packet sockets. It never waits for anything
//!   else, so a slow disk, a check that hangs or an operator's command cannot delay an advert.
//! - The *background thread* runs gossip, checks, hooks, the control socket, joins and signals, and reads and writes
//!   files.

mod alerts;
mod background;
pub(crate) mod cluster_document;
mod commands;
mod control_api;
mod core;
mod directory;
pub(crate) mod engine_config;
pub mod executor;
pub mod failure;
mod history;
mod joins;
pub mod keepalived;
mod kernel_events;
mod lateness;
mod new_key;
pub(crate) mod owners;
pub(crate) mod packed;
mod paths;
mod problems;
mod releases;
mod reload;
pub(crate) mod remote;
pub(crate) mod reports;
mod resume;
pub mod settings;
mod stalls;
pub mod start;
mod state_writer;
pub(crate) mod tokens;
mod watch;

use self::start::Start;
use crate::config::{Config, ConfigError, Source};
use crate::daemon::executor::Work;
use crate::engine;
use crate::io::api::control::ControlError;
use crate::io::cluster::gossip::GossipError;
use crate::io::cluster::identity::IdentityError;
use crate::io::cluster::quic::{Transport, TransportError};
use crate::io::cluster::state::StateError;
use crate::io::hooks::setup;
use crate::io::sys::netlink::macvlan::MacvlanError;
use crate::io::sys::netlink::{self, KernelError};
use crate::io::sys::signals::Signals;
use crate::io::sys::{command, realtime};
use crate::io::vrrp::virtual_macs::InterfaceResult;
use bytes::Bytes;
use haclusterd_journal::{Recorder, Writing};
use haclusterd_proto::control::{Forecast, NodeCommand, Snapshot, VoterRequest};
use haclusterd_proto::{NodeId, VipId};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// Messages from peers that can wait for the core thread: about 50 ms of work. Older ones are worth little. Messages
/// that do not fit are dropped and counted.
const CORE_NETWORK_QUEUE_SIZE: usize = 1024;
/// Messages from this host that can wait for the core thread: several for each VIP of the largest configuration.
const CORE_LOCAL_QUEUE_SIZE: usize = 8192;
/// If the lease is at most this long, the daemon checks before it starts whether this host wakes threads in time.
const MAX_CHECKED_LEASE: Duration = Duration::from_millis(200);
/// How long the daemon waits at its end for files that are still being written.
const FINAL_WRITE_TIMEOUT: Duration = Duration::from_secs(1);
/// Messages from peers that can wait for the background thread. Gossip repeats what is lost.
const BACKGROUND_NETWORK_QUEUE_SIZE: usize = 256;
/// Messages from the core thread that can wait for the background thread. They are not repeated: when a link fails,
/// each of hundreds of virtual routers and sync groups sends a notification.
const BACKGROUND_LOCAL_QUEUE_SIZE: usize = 4096;

/// The arguments of `haclusterd run`.
#[derive(Debug, Clone)]
pub struct Options {
    pub config: Source,
    pub state_dir: PathBuf,
    /// Path of the control socket.
    pub socket: PathBuf,
    /// File in which to record the engine's inputs. `None`: they are not recorded.
    pub journal: Option<PathBuf>,
}

impl Options {
    /// The options as the process after a restart has them.
    fn for_next_start(&self) -> Options {
        Options { config: self.config.for_next_start(), ..self.clone() }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum DaemonError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    State(#[from] StateError),
    #[error(transparent)]
    Kernel(#[from] KernelError),
    #[error(transparent)]
    Macvlan(#[from] MacvlanError),
    #[error(transparent)]
    Transport(#[from] TransportError),
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error(transparent)]
    Gossip(#[from] GossipError),
    #[error(
        "{}: node.{key} is {file:?}, but this node joined its cluster with {document:?}: correct the file; to change \
         the {key}, then run `haclusterd reset` while the daemon runs, and join again",
        path.display()
    )]
    OtherNode { path: PathBuf, key: &'static str, file: String, document: String },
    #[error("the runtime could not be started: {0}")]
    Runtime(#[from] std::io::Error),
    #[error("the core thread ended unexpectedly: this is a bug in haclusterd; see the log")]
    CoreEnded,
}

/// How the daemon has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    Stopped,
    /// It has left its VIPs to the next process.
    Restarted,
    /// It has entered or left the cluster of `haclusterd migrate`. The caller must start it again at once.
    Continued,
}

/// What was done for an operator, or why it was refused.
type CommandResult = Result<String, String>;

/// Messages to the core thread.
enum ToCore {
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
    Snapshot(oneshot::Sender<Snapshot>),
    Instances(oneshot::Sender<BTreeMap<VipId, engine::vrrp::InstanceReport>>),
    /// An operator's command, and where to send the result.
    Voters(VoterRequest, oneshot::Sender<CommandResult>),
    NodeCommand(NodeCommand, oneshot::Sender<CommandResult>),
    /// Asks how long the command should wait at most. `None`: it need not wait.
    IsPremature(NodeCommand, oneshot::Sender<Option<Duration>>),
    Forecast(Vec<String>, oneshot::Sender<Result<Forecast, String>>),
    Reload(Box<Config>),
}

/// Messages from the core thread to the background thread.
enum ToBackground {
    Work(Work),
    /// A message from another member about the cluster document or gossip.
    Stream {
        from: NodeId,
        addr: SocketAddr,
        bytes: Vec<u8>,
    },
    /// A message from a node that is not known as a member.
    Stranger(Vec<u8>),
    /// A new node wants to join.
    Join(quinn::Connection),
    /// A connection to this member came up. Gossip with it at once, because it may have newer records.
    Greet(NodeId, SocketAddr),
}

/// The sending half of a queue that never blocks: messages that do not fit are dropped and counted. Messages from peers
/// are queued apart, so that a flood of them cannot displace messages from this host, which are sent only once.
struct QueueSender<T> {
    local: mpsc::Sender<T>,
    network: mpsc::Sender<T>,
    dropped: Arc<AtomicU64>,
}

/// The receiving half of the queue.
struct QueueReceiver<T> {
    local: mpsc::Receiver<T>,
    network: mpsc::Receiver<T>,
}

impl<T> Clone for QueueSender<T> {
    fn clone(&self) -> Self {
        QueueSender {
            local: self.local.clone(),
            network: self.network.clone(),
            dropped: self.dropped.clone(),
        }
    }
}

impl<T> QueueSender<T> {
    fn new(local: usize, network: usize) -> (QueueSender<T>, QueueReceiver<T>) {
        let (local, local_receiver) = mpsc::channel(local);
        let (network, network_receiver) = mpsc::channel(network);
        (
            QueueSender { local, network, dropped: Arc::default() },
            QueueReceiver { local: local_receiver, network: network_receiver },
        )
    }

    /// Queues a message from this host.
    fn send(&self, message: T) {
        self.dropped.fetch_add(self.local.try_send(message).is_err().into(), Ordering::Relaxed);
    }

    /// Queues a message from a peer. Peers repeat what matters.
    fn send_from_network(&self, message: T) {
        self.dropped.fetch_add(self.network.try_send(message).is_err().into(), Ordering::Relaxed);
    }
}

impl<T> QueueReceiver<T> {
    /// Returns all messages from this host that are in the queue, without waiting.
    fn take_local(&mut self) -> Vec<T> {
        std::iter::from_fn(|| self.local.try_recv().ok()).collect()
    }

    /// Returns the next message; those from this host come first. `None`: all senders are gone. Safe to cancel.
    async fn recv(&mut self) -> Option<T> {
        tokio::select! {
            biased;
            Some(message) = self.local.recv() => Some(message),
            Some(message) = self.network.recv() => Some(message),
            else => None,
        }
    }
}

/// Runs the daemon until a signal or `haclusterd leave` ends it.
///
/// # Errors
/// If it cannot start, for example because of the configuration, a missing capability or a second daemon; or if one of
/// its threads fails.
pub fn run(options: Options) -> Result<(), DaemonError> {
    run_to_end(options).map(drop)
}

/// Like [`run`], and returns how the daemon has ended.
pub fn run_to_end(options: Options) -> Result<End, DaemonError> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(2).build()?;
    let socket = options.socket.clone();
    let result = runtime.block_on(async {
        let signals = Signals::listen()?;
        let start = Start::prepare(options)?;
        if start.saved_state.is_none() {
            check_wakeup_delay(&start.config);
        }
        let (core, inbox) = QueueSender::new(CORE_LOCAL_QUEUE_SIZE, CORE_NETWORK_QUEUE_SIZE);
        let (background, work) = QueueSender::new(BACKGROUND_LOCAL_QUEUE_SIZE, BACKGROUND_NETWORK_QUEUE_SIZE);
        // Before the core thread starts: a second daemon with this socket must fail before it removes the first one's
        // addresses.
        let server = crate::io::api::control::Server::bind(&start.options.socket)?;
        keepalived::migration::Running::store(&start.options);
        command::set_rules(start.config.program_rules);
        if std::env::var_os(command::CONTINUES).is_none() {
            setup::change(&[], &start.config.setups);
        }
        let (ready, started) = oneshot::channel::<Result<Transport, DaemonError>>();
        let (end_sender, ended) = oneshot::channel();
        let (journal, writing) = start_journal(start.options.journal.as_deref());
        let args = core::CoreArgs {
            config: start.config.clone(),
            identity: start.identity.clone(),
            engine: start.engine.clone(),
            voters: start.cluster.newest.document.voters.clone(),
            saved_state: start.saved_state.clone(),
            socket: start.options.socket.clone(),
            journal,
            sender: core.clone(),
            background,
            unreadable: start.unreadable.clone(),
        };
        let thread = std::thread::Builder::new()
            .name("core".into())
            .spawn(move || core::run(args, inbox, ready, end_sender))?;
        let transport = started.await.map_err(|_| DaemonError::CoreEnded)??;
        failure::forget(&socket);
        let result =
            background::run(start, transport, background::CoreHandle { core, work, ended, signals }, server)
                .await;
        let core = thread.join();
        if let Some(writing) = writing {
            writing.finish();
        }
        core.map_err(|_| DaemonError::CoreEnded)?;
        result
    });
    // Do not wait longer for a write to a disk that hangs.
    runtime.shutdown_timeout(FINAL_WRITE_TIMEOUT);
    result.inspect_err(|error| failure::store(&socket, error))
}

/// Warns if the lease is short and this host wakes threads too late for it. Not called if leases can be
/// resumed, because they would expire during the measurement, which takes a third of a second.
fn check_wakeup_delay(config: &Config) {
    let timers = config.cluster.timers;
    if timers.lease > MAX_CHECKED_LEASE {
        return;
    }
    let late = realtime::wakeup_delay(config.node.realtime);
    let limit = timers.lateness();
    tracing::debug!("threads wake up to {} us late (p99.9)", late.as_micros());
    if late > limit {
        let why = overload_message(late, limit, config.node.realtime);
        tracing::warn!("the lease of {} ms is too short for this host: {why}", timers.lease.as_millis());
    }
}

/// Describes that the host is overloaded, and what to do. `late`: the delay that only one timer in 1,000 exceeds.
fn overload_message(late: Duration, limit: Duration, realtime: bool) -> String {
    let remedy = match realtime {
        true => "reduce its load",
        false => "give the daemon CAP_SYS_NICE and set node.realtime = true",
    };
    format!(
        "timers run up to {:.1} ms late, limit {:.1} ms (a quarter of the lease); {remedy}, or use a longer \
         lease (cluster.profile, the same on all nodes)",
        late.as_secs_f64() * 1000.0,
        limit.as_secs_f64() * 1000.0,
    )
}

/// Starts recording the engine's inputs. If the file cannot be written, the daemon runs without a journal.
fn start_journal(path: Option<&Path>) -> (Recorder, Option<Writing>) {
    let Some(path) = path else { return (Recorder::default(), None) };
    match haclusterd_journal::record(path) {
        Ok((recorder, writing)) => (recorder, Some(writing)),
        Err(error) => {
            tracing::warn!(
                "cannot record a journal in {}: {error}; choose a file in an existing directory with free \
                 space",
                path.display()
            );
            (Recorder::default(), None)
        }
    }
}
