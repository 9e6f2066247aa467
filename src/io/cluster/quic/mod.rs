//! The transport of one node: a QUIC endpoint on each of its one or two addresses, which is client and server at once.
//!
//! Short messages travel as datagrams, each long one as a stream of its own. The daemon names the nodes to keep a
//! connection with ([`Transport::set_peers`]) and gets what happens as [`Event`]s. The transport decides nothing
//! about the cluster.
//!
//! Two nodes may have several connections at a time, because each of them may dial the other. A node reads all of
//! them and writes to one on each path, which `links` chooses.
//!
//! * `links`: the open connections of each node.
//! * `paths`: what nodes with two addresses need.
//! * `link`: reads, writes and closes one connection.
//! * `dial`: one task for each peer, which keeps it connected.
//! * `too_old`: refuses members of old releases, and knows which of them run.
//! * `first_packets`: limits the packets that begin connections.
//! * `accept`: accepts connections, and replaces a failed endpoint.
//! * `config`: quinn's parameters.
//! * `timer_slack`: lets quinn's timers fire later, to save packets.

mod accept;
mod config;
mod dial;
pub(crate) mod first_packets;
mod link;
mod links;
pub(crate) mod paths;
mod queue;
mod socket;
mod tally;
mod timer_slack;
mod too_old;
mod turns;

use super::identity::{Identity, IdentityError, tls};
use crate::io::locked;
use crate::io::sys::connection_limit::ConnectionLimit;
use bytes::Bytes;
use haclusterd_proto::key::PublicKey;
use haclusterd_proto::{Level, NodeId, Role};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tally::{LogLimits, Tally};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout_at};

pub(crate) use paths::Path;
pub(crate) use tally::Counters;

/// Maximum size of a stream in bytes. The longest messages are those of gossip, with 65,507 bytes.
pub(crate) const STREAM_MAX: usize = 70_000;
/// Maximum number of addresses to dial: two for each of 256 nodes. Each needs a task; no cluster is this large.
const MAX_PEERS: usize = 512;
/// Time for the closing packets to leave this host. quinn itself would wait for three probe timeouts.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(20);

/// Application close codes. They tell the other side why a connection was closed, and are part of the protocol.
mod code {
    use quinn::{ConnectionError, VarInt};
    pub(crate) const LEAVING: VarInt = VarInt::from_u32(0);
    pub(crate) const NOT_A_MEMBER: VarInt = VarInt::from_u32(1);
    pub(crate) const FORBIDDEN: VarInt = VarInt::from_u32(2);
    pub(crate) const FULL: VarInt = VarInt::from_u32(3);
    pub(crate) const SAME_KEY: VarInt = VarInt::from_u32(4);
    pub(crate) const SUPERSEDED: VarInt = VarInt::from_u32(5);
    pub(crate) const UNEXPECTED_NODE: VarInt = VarInt::from_u32(6);
    pub(crate) const TOO_SLOW: VarInt = VarInt::from_u32(7);
    pub(crate) const TOO_OLD: VarInt = VarInt::from_u32(9);

    /// Returns true if the other side closed the connection because this node was removed from the cluster.
    pub(crate) fn is_expulsion(error: &ConnectionError) -> bool {
        matches!(error, ConnectionError::ApplicationClosed(close) if close.error_code == FORBIDDEN)
    }
}

/// Returns the member at the other end after a handshake, or `None` if the other end is not a member.
pub(crate) type Identify = Arc<dyn Fn(&quinn::Connection) -> Option<Member> + Send + Sync>;

/// The node at the other end of a connection, with its role in the cluster document.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Member {
    pub node: NodeId,
    pub role: Role,
}

/// Receives the transport's events, in order for each connection. It must not block: its connection is not read
/// meanwhile, and datagrams that do not fit into the receive buffer are lost.
pub(crate) type Events = Arc<dyn Fn(Event) + Send + Sync>;

/// What [`Transport::start`] needs.
pub struct Settings {
    /// The node's own address and port. A wildcard is refused, because the VIP could then become the source of
    /// packets.
    pub bind: SocketAddr,
    /// The node's address on another network. The host need not have either address yet.
    pub second_bind: Option<SocketAddr>,
    /// The DSCP of all packets, 0 to 63.
    pub dscp: u8,
    /// This node's ID.
    pub me: NodeId,
    /// Both TLS configurations must already contain keys and ALPN protocols. The transport adds its own parameters.
    pub server: quinn::ServerConfig,
    pub client: quinn::ClientConfig,
    pub identify: Identify,
    /// Key for QUIC's stateless resets. It must stay the same after a restart: peers then learn at once that their
    /// connections have ended.
    pub reset_secret: [u8; 32],
    /// Members that know this key can connect while outsiders flood this node. It must stay the same after a restart.
    pub dial_key: [u8; 16],
}

impl Settings {
    /// The settings of a node with this identity, which listens on `bind`.
    ///
    /// # Errors
    /// If the node's key cannot be used.
    pub fn of(identity: &Arc<Identity>, bind: SocketAddr) -> Result<Settings, IdentityError> {
        let members = identity.members.clone();
        Ok(Settings {
            bind,
            second_bind: None,
            dscp: 0,
            me: identity.node,
            server: tls::server_config(identity)?,
            client: tls::client_config(identity)?,

            identify: Arc::new(move |connection| {
                let node = tls::peer_of(connection, &members).filter(|node| members.may_connect(*node))?;
                Some(Member { node, role: members.get(node).map_or(Role::Member, |(_, role)| role) })
            }),
            reset_secret: identity.reset_secret(),
            dial_key: identity.dial_key(),
        })
    }
}

/// A node to keep a connection with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Peer {
    /// The node that is expected at `addr`. `None` if any member may answer there.
    pub node: Option<NodeId>,
    pub addr: SocketAddr,
    /// The peer's dial key, if known: with it, the connection succeeds even while outsiders flood the peer.
    pub dial_key: Option<[u8; 16]>,
    /// The address of this node from which to dial.
    pub path: Path,
    /// Another member than `node` may answer too, because nodes can swap their addresses.
    pub is_seed: bool,
}

impl Peer {
    /// Any member at this address.
    #[must_use]
    pub fn at(addr: SocketAddr) -> Peer {
        Peer { node: None, addr, dial_key: None, path: Path::First, is_seed: false }
    }

    /// The only node that may answer. `None`: any member may.
    fn required(self) -> Option<NodeId> {
        if self.is_seed { None } else { self.node }
    }
}

/// A stream in both directions, which stays on one connection.
#[derive(Debug)]
pub struct Conversation {
    /// The key that the other end has proved in the handshake. A member's name or ID could lead to another one.
    pub key: PublicKey,
    pub send: quinn::SendStream,
    pub receive: quinn::RecvStream,
}

/// What happens on the connections.
#[derive(Debug)]
pub enum Event {
    /// The node is connected. Sent only for the first of its connections.
    Up { node: NodeId, role: Role, addr: SocketAddr },
    /// The level of a new connection to the node. After a quick restart, that is not its first one.
    Level { node: NodeId, level: Level },
    /// The last connection to the node has ended.
    Down { node: NodeId, reason: String },
    /// A short message.
    Datagram { from: NodeId, bytes: Bytes },
    /// A long message, at most [`STREAM_MAX`] bytes. `addr` is the sender's first address, on both paths.
    Stream { from: NodeId, addr: SocketAddr, bytes: Vec<u8> },
    /// A member has begun a conversation. Each connection has at most eight at a time.
    Conversation(Box<Conversation>),
    /// A message of a node that is not known as a member, at most [`STREAM_MAX`] bytes.
    Stranger { bytes: Vec<u8> },
    /// A node wants to join. There are at most 128 such connections at a time, and each lasts at most 30 s.
    Join(quinn::Connection),
    /// Another host uses this node's key, so two hosts claim to be the same node.
    Clone { addr: SocketAddr },
    /// The result of [`Transport::too_old`] has changed to this.
    TooOld(BTreeSet<NodeId>),
}

/// Why the transport could not start.
#[derive(Debug, thiserror::Error)]
pub enum TransportError {
    #[error(
        "the listen address {0} is a wildcard: set this node's own address, because a VIP must never become \
         the source of cluster packets"
    )]
    Wildcard(SocketAddr),
    #[error("cannot listen on UDP {addr}: {source}; check that no other daemon uses the port")]
    Listen { addr: SocketAddr, source: std::io::Error },
}

/// A node's connections to other nodes. Clones are cheap and share the same connections. The tasks run until
/// [`Transport::close`] or the end of the runtime.
#[derive(Clone)]
pub struct Transport(Arc<Shared>);

/// Returns what a removed node is sent when it connects. `None`: nothing.
type NoticeFor = dyn Fn(NodeId) -> Option<Bytes> + Send + Sync;

/// State that the tasks of a transport share.
struct Shared {
    me: NodeId,
    identify: Identify,
    events: Events,
    config: config::Config,
    /// A path has none while a failed endpoint is being replaced, and after [`Transport::close`].
    endpoints: Mutex<HashMap<Path, quinn::Endpoint>>,
    links: links::Links,
    dialers: Mutex<HashMap<Peer, AbortHandle>>,
    handshakes: Arc<ConnectionLimit<IpAddr>>,
    joins: Arc<Semaphore>,
    notices: Semaphore,
    turns: turns::Turns,
    too_old: too_old::TooOld,
    notice_for: std::sync::OnceLock<Box<NoticeFor>>,
    /// Sent to nodes that are not known as members when they connect.
    question: Mutex<Bytes>,
    closing: AtomicBool,
    tally: Tally,
    log_limits: LogLimits,
    runtime: Handle,
}

impl Transport {
    /// Opens the UDP ports and begins to accept connections. Must be called inside a tokio runtime; all tasks run on
    /// it.
    ///
    /// # Errors
    /// If the listen address is a wildcard, or if the port cannot be opened.
    pub fn start(settings: Settings, events: Events) -> Result<Transport, TransportError> {
        let (config, endpoints) = config::Config::open(&settings)?;
        let shared = Arc::new(Shared {
            me: settings.me,

            identify: settings.identify,
            events,
            config,
            endpoints: Mutex::new(endpoints.clone()),
            links: links::Links::default(),
            dialers: Mutex::default(),
            handshakes: ConnectionLimit::new(accept::MAX_HANDSHAKES),
            joins: Arc::new(Semaphore::new(accept::MAX_JOINS)),
            turns: turns::Turns::new(),
            too_old: too_old::TooOld::default(),
            notices: Semaphore::new(link::MAX_NOTICES),
            notice_for: Default::default(),
            question: Mutex::default(),
            closing: AtomicBool::new(false),
            tally: Tally::default(),
            log_limits: LogLimits::default(),
            runtime: Handle::current(),
        });
        for (path, endpoint) in endpoints {
            tokio::spawn(accept::supervise(shared.clone(), path, endpoint));
        }
        Ok(Transport(shared))
    }

    /// Keeps a connection to each of these nodes, and stops dialing all others. Existing connections stay open, and
    /// other nodes can still connect.
    pub fn set_peers(&self, peers: &[Peer]) {
        let shared = &self.0;
        let mut dialers = locked(&shared.dialers);
        if shared.closing() {
            return;
        }
        let own = [Some(shared.config.bind), shared.config.second_bind];
        let is_other = |peer: &&Peer| !own.contains(&Some(peer.addr)) && peer.node != Some(shared.me);
        let mut kept: HashMap<_, _> = HashMap::new();
        for peer in peers.iter().filter(is_other).copied().take(MAX_PEERS) {
            let running = dialers.remove(&peer);
            let task = || shared.runtime.spawn(dial::keep(shared.clone(), peer)).abort_handle();
            kept.entry(peer).or_insert_with(|| running.unwrap_or_else(task));
        }
        let dropped = std::mem::replace(&mut *dialers, kept);
        dropped.values().for_each(AbortHandle::abort);
    }

    /// Names the peers that are always dialed at once.
    pub(crate) fn set_voters(&self, voters: &[NodeId]) {
        self.0.turns.set_voters(voters);
    }

    /// Says what each removed node is sent when it connects. Only the first call counts.
    pub(crate) fn set_notices(&self, notice_for: impl Fn(NodeId) -> Option<Bytes> + Send + Sync + 'static) {
        let _ = self.0.notice_for.set(Box::new(notice_for));
    }

    /// Closes all connections to these nodes. From now on, a node that connects again is only sent its
    /// [notice](Transport::set_notices), and is then disconnected.
    pub(crate) fn forbid(&self, nodes: &[NodeId]) {
        self.0.links.forbid(nodes);
    }

    /// Opens another connection to each peer, which is used from then on. This node has a new key.
    pub(crate) fn dial_again(&self) {
        for peer in locked(&self.0.dialers).keys().copied() {
            let shared = self.0.clone();
            self.0.runtime.spawn(async move { dial::dial(&shared, peer).await });
        }
    }

    /// Closes the connections that these nodes have opened or accepted with a key that they have replaced since.
    pub(crate) fn close_with_old_keys(&self, nodes: &[NodeId]) {
        for link in self.0.links.all().iter().filter(|link| nodes.contains(&link.node)) {
            if (self.0.identify)(&link.connection).is_none() {
                link.connection.close(code::SUPERSEDED, b"this key was replaced");
            }
        }
    }

    /// Ends [`Transport::forbid`] for nodes that are members again, because their removal was lost after a split.
    pub(crate) fn allow(&self, nodes: &[NodeId]) {
        self.0.links.allow(nodes);
    }

    /// Sets what a node is sent that connects and is not known as a member. Its answers are reported as [`Event::Stranger`].
    pub(crate) fn set_question(&self, question: Bytes) {
        *locked(&self.0.question) = question;
    }

    /// Sends a datagram on each path to each host that uses the node's key, normally one. Never blocks.
    ///
    /// Returns false if there is no connection or if the datagram is too large. True does not mean that it arrives.
    #[must_use]
    pub fn datagram(&self, to: NodeId, bytes: Bytes) -> bool {
        use quinn::SendDatagramError::{ConnectionLost, Disabled, TooLarge, UnsupportedByPeer};
        let tally = &self.0.tally;
        let links = self.0.links.to_every_host(to);
        if links.is_empty() {
            return tally.datagrams_dropped.add();
        }
        let numbered = self.0.links.numbered(&links, &bytes).map(Bytes::from);
        let mut sent = false;
        for link in links {
            // The largest datagrams have no room for a number. The engine tolerates that they arrive twice.
            let fits = |numbered: &&Bytes| link.connection.max_datagram_size() >= Some(numbered.len());
            let datagram = numbered.as_ref().filter(fits).unwrap_or(&bytes);
            sent |= match link.connection.send_datagram(datagram.clone()) {
                Ok(()) => true,
                Err(TooLarge) => tally.oversize.add(),
                Err(ConnectionLost(_) | Disabled | UnsupportedByPeer) => tally.datagrams_dropped.add(),
            };
        }
        sent
    }

    /// Sends a message as a stream on each path to the host with this address. It arrives at most once. Never blocks and
    /// never dials.
    ///
    /// Returns false if there is no connection, if too many messages are waiting, or if the message is longer than
    /// [`STREAM_MAX`].
    #[must_use]
    pub(crate) fn stream(&self, to: SocketAddr, bytes: Vec<u8>) -> bool {
        self.send_stream(&self.0.links.to_host(to), &bytes, queue::Sender::send)
    }

    /// Like [`Transport::stream`], but to the node with this ID.
    #[must_use]
    pub fn stream_to(&self, node: NodeId, bytes: Vec<u8>) -> bool {
        self.send_stream(&self.0.links.to_every_host(node), &bytes, queue::Sender::send)
    }

    /// Like [`Transport::stream_to`], for a message that all VIPs may cause at once. Other messages are sent first.
    #[must_use]
    pub(crate) fn stream_in_bulk(&self, node: NodeId, bytes: Vec<u8>) -> bool {
        self.send_stream(&self.0.links.to_every_host(node), &bytes, queue::Sender::send_in_bulk)
    }

    fn send_stream(
        &self,
        links: &[link::Link],
        bytes: &[u8],
        send: fn(&queue::Sender, Vec<u8>) -> bool,
    ) -> bool {
        let tally = &self.0.tally;
        if bytes.len() > STREAM_MAX {
            return tally.oversize.add();
        }
        let numbered = self.0.links.numbered(links, bytes);
        let message = numbered.as_deref().unwrap_or(bytes);
        let mut sent = false;
        for link in links {
            sent |= send(&link.outbox, message.to_vec());
        }
        sent || tally.streams_dropped.add()
    }

    /// Begins a conversation with a node of [`Level::FILES`]. `None`: it is not connected.
    pub async fn converse(&self, node: NodeId) -> Option<Conversation> {
        let dead = self.dead_path(node);
        let link = self.0.links.to_every_host(node).into_iter().min_by_key(|link| Some(link.path) == dead)?;
        let (send, receive) = link.connection.open_bi().await.ok()?;
        // A lease may depend on the other streams.
        send.set_priority(-1).ok()?;
        Some(Conversation { key: tls::peer_key(&link.connection)?, send, receive })
    }

    /// The highest level that this node and that one have in common, or `None` if it is not connected.
    #[must_use]
    pub(crate) fn level(&self, node: NodeId) -> Option<Level> {
        self.0.links.to_node(node).map(|link| tls::level_of(&link.connection))
    }

    /// The members that run, but are refused because their level is below [`Level::OLDEST`].
    #[must_use]
    pub(crate) fn too_old(&self) -> BTreeSet<NodeId> {
        self.0.too_old.nodes()
    }

    /// The second address that each node has named last. `None`: it has none. Only has nodes that have connected since
    /// the start.
    #[must_use]
    pub(crate) fn second_addresses(&self) -> watch::Receiver<BTreeMap<NodeId, Option<SocketAddr>>> {
        self.0.links.second_addresses()
    }

    /// The path on which this node's messages do not arrive, although they arrive on the other one. Only meaningful if
    /// both nodes have two addresses.
    #[must_use]
    pub(crate) fn dead_path(&self, node: NodeId) -> Option<Path> {
        self.0.links.dead_path(node)
    }

    /// All connected nodes and their first addresses.
    #[must_use]
    pub fn connected(&self) -> Vec<(NodeId, SocketAddr)> {
        self.0.links.connected()
    }

    /// What was dropped or refused since the start.
    #[must_use]
    pub(crate) fn counters(&self) -> Counters {
        self.0.tally.read()
    }

    /// Closes all connections, after the peers have received all queued messages or after `timeout`.
    pub(crate) async fn close(&self, timeout: Duration) {
        let shared = &self.0;
        let deadline = Instant::now() + timeout;
        shared.closing.store(true, Ordering::Relaxed);
        locked(&shared.dialers).drain().for_each(|(_, task)| task.abort());
        let links = shared.links.all();
        let _ = timeout_at(deadline, futures::future::join_all(links.iter().map(|link| link.outbox.flush())))
            .await;
        let endpoints = std::mem::take(&mut *locked(&shared.endpoints));
        for endpoint in endpoints.values() {
            endpoint.close(code::LEAVING, b"this node leaves");
        }
        let closed = futures::future::join_all(endpoints.values().map(quinn::Endpoint::wait_idle));
        let _ = timeout_at(Instant::now() + CLOSE_TIMEOUT, closed).await;
    }
}

impl Shared {
    fn closing(&self) -> bool {
        self.closing.load(Ordering::Relaxed)
    }

    fn emit(&self, event: Event) {
        (self.events)(event);
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transport").field("bind", &self.0.config.bind).finish_non_exhaustive()
    }
}

impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settings").field("bind", &self.bind).field("me", &self.me).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
