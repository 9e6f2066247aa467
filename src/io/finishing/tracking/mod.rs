//! A thread that lets the next candidate of a VIP, its *heir*, know each connection. If the owner dies, the heir ends the
//! waiting of all clients.
//!
//! The fence logs the packets that begin and end connections. An owner sends the changes to the heir ([`owned`]), which
//! stores them ([`inherited`]). The thread also notes the SYNs that the fence has dropped. Their clients are challenged
//! when the VIP has a new owner or the fence is repaired, which makes Linux repeat the SYN at once.
//!
//! The engine only names the heirs. Nothing here has an effect on leases.

mod inherited;
mod owned;

use super::connections::CHALLENGE_TIMES;
use crate::io::cluster::quic::Transport;
use crate::io::fence::RebuildListener;
use crate::io::fence::packet_log::PacketLog;
use crate::io::sys::segment::{FIN, RST, SYN, Segment};
use crate::io::sys::{conntrack, sockets};
use haclusterd_proto::cluster::Connection;
use haclusterd_proto::tracked::Changes;
use haclusterd_proto::{Level, NodeId};
use inherited::Inherited;
use owned::Owned;
use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, SyncSender, TryRecvError, channel, sync_channel};
use std::time::{Duration, Instant};

/// Minimum time between two rounds of the thread. A connection that is younger may be unknown to the heir.
const ROUND: Duration = Duration::from_millis(4);
/// Maximum number of packets that a round reads, and of clients that it challenges.
const MAX_READ: usize = 4096;
const MAX_CHALLENGES: usize = 1000;
/// Number of challenges that fit into the buffer of a socket, even if none can be sent.
const CHALLENGES_PER_SOCKET: usize = 200;
/// Maximum number of messages of other nodes that wait.
const MAX_QUEUED: usize = 64;
/// Maximum number of unanswered SYNs that are kept, and the time after which a client repeats one by itself.
const MAX_UNANSWERED: usize = 16_384;
const SYN_TIMEOUT: Duration = Duration::from_secs(1);

/// What other modules request of the thread. Each names the addresses of a VIP.
#[derive(Debug)]
pub(crate) enum Command {
    /// Send their connections to this node from now on, beginning with all. `None`: forget them.
    Track(Vec<IpAddr>, Option<NodeId>),
    /// These were all their connections at that time.
    Listed(BTreeSet<IpAddr>, BTreeSet<Connection>, Instant),
    /// Their owner has failed, and this host has them now. Make the clients notice that.
    ResetClients(Vec<IpAddr>),
    /// This host has taken them over.
    TookOver(Vec<IpAddr>),
    /// Another host has taken them over, and this one still has them on its loopback interface.
    HandedOver(Vec<IpAddr>),
    /// This host owns them, and has rebuilt its fence.
    Reopened(Vec<IpAddr>),
}

/// Sends commands and messages to the thread, which ends when the last clone is dropped.
#[derive(Debug, Clone)]
pub struct Tracker {
    commands: Sender<Command>,
    messages: SyncSender<Vec<u8>>,
    bell: Arc<OwnedFd>,
}

/// The thread before its start. The transport needs a [`Tracker`], and the thread needs the transport.
#[derive(Debug)]
pub struct Inbox {
    commands: Receiver<Command>,
    messages: Receiver<Vec<u8>>,
    bell: Arc<OwnedFd>,
}

impl Tracker {
    pub fn new() -> io::Result<(Tracker, Inbox)> {
        let bell = Arc::new(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?);
        let ((commands, sent), (messages, received)) = (channel(), sync_channel(MAX_QUEUED));
        Ok((
            Tracker { commands, messages, bell: bell.clone() },
            Inbox { commands: sent, messages: received, bell },
        ))
    }

    pub(crate) fn send(&self, command: Command) {
        if self.commands.send(command).is_ok() {
            self.ring();
        }
    }

    /// Handles a member's message that begins with [`Changes::FIRST_BYTE`]. Does not block.
    pub fn receive(&self, message: Vec<u8>) {
        if self.messages.try_send(message).is_ok() {
            self.ring();
        }
    }

    fn ring(&self) {
        let _ = rustix::io::write(&*self.bell, &1_u64.to_ne_bytes());
    }
}

impl RebuildListener for Tracker {
    fn rebuilt(&self, open: Vec<IpAddr>) {
        self.send(Command::Reopened(open));
    }
}

impl Inbox {
    /// Starts the thread. Without this call, the [`Tracker`] does nothing.
    pub fn start(self, transport: Transport) {
        let run = move || {
            let log = PacketLog::open().inspect_err(|error| {
                tracing::warn!("if this node fails, its newest clients may wait in vain: NFLOG: {error}");
            });
            let (owned, inherited, unanswered, challenges) = Default::default();
            Thread { inbox: self, transport, log: log.ok(), owned, inherited, unanswered, challenges }.run();
        };
        if let Err(error) = std::thread::Builder::new().name("tracking".into()).spawn(run) {
            tracing::warn!("after a failover, the newest clients may wait in vain: {error}");
        }
    }
}

struct Thread {
    inbox: Inbox,
    transport: Transport,
    log: Option<PacketLog>,
    owned: Owned,
    inherited: Inherited,
    /// The SYNs that the fence has dropped, the oldest one first.
    unanswered: VecDeque<(Instant, Connection)>,
    challenges: Vec<Challenges>,
}

/// Clients to challenge.
struct Challenges {
    from: Instant,
    clients: Arc<[Connection]>,
    done: usize,
    send: fn(&[Connection]) -> io::Result<()>,
}

impl Thread {
    fn run(mut self) {
        loop {
            self.wait();
            let now = Instant::now();
            // Commands come first, because a new owner's packets must find their VIP.
            let mut woken = Vec::new();
            loop {
                match self.inbox.commands.try_recv() {
                    Ok(command) => woken.extend(self.carry_out(command, now)),
                    Err(TryRecvError::Empty) => break,
                    Err(TryRecvError::Disconnected) => return,
                }
            }
            self.read_packets(now);
            self.wake(&woken, now);
            for message in self.inbox.messages.try_iter().take(MAX_QUEUED) {
                self.inherited.apply(Changes::decode(&message).unwrap_or_default(), now);
            }
            self.inherited.expire(now);
            // Other messages share the queue to a node, and must always find room.
            let is_ready = |heir| self.transport.is_idle(heir);
            for (heir, changes) in self.owned.changes(now, is_ready) {
                if self.transport.level(heir) >= Some(Level::HEIRS) {
                    let _ = changes.encode().map(|bytes| self.transport.stream_to(heir, bytes));
                }
            }
            self.challenge(now);
            std::thread::sleep(ROUND.saturating_sub(now.elapsed()));
        }
    }

    /// Returns when there is something to do.
    fn wait(&self) {
        let challenges = self.challenges.iter().map(|challenges| challenges.from);
        let next = challenges.chain(self.owned.deadline()).chain(self.inherited.deadline()).min();
        let timeout =
            next.and_then(|at| Timespec::try_from(at.saturating_duration_since(Instant::now())).ok());
        let all = self.log.iter().map(AsFd::as_fd).chain([self.inbox.bell.as_fd()]);
        let mut all: Vec<_> = all.map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN)).collect();
        let _ = poll(&mut all, timeout.as_ref());
        let _ = rustix::io::read(&*self.inbox.bell, &mut [0; 8]);
    }

    /// Returns the addresses whose SYNs get an answer again.
    fn carry_out(&mut self, command: Command, now: Instant) -> Vec<IpAddr> {
        match command {
            Command::Track(addrs, heir) => {
                addrs.into_iter().for_each(|addr| self.owned.track(addr, heir, now))
            }
            Command::Listed(addrs, all, at) => self.owned.correct(&addrs, &all, at),
            Command::ResetClients(addrs) => {
                let clients: Arc<[Connection]> = self.inherited.take(&addrs).into();
                let times = CHALLENGE_TIMES.iter().filter(|_| !clients.is_empty());
                self.challenges.extend(times.map(|delay| Challenges {
                    from: now + *delay,
                    clients: clients.clone(),
                    done: 0,
                    send: if *delay == CHALLENGE_TIMES[1] {
                        challenge_again
                    } else {
                        |all| sockets::challenge(all)
                    },
                }));
            }
            Command::TookOver(addrs) => {
                self.inherited.take(&addrs);
                return addrs;
            }
            Command::HandedOver(addrs) | Command::Reopened(addrs) => return addrs,
        }
        Vec::new()
    }

    fn read_packets(&mut self, now: Instant) {
        let Some(log) = &self.log else { return };
        log.read(MAX_READ, |segment @ Segment { from, to, .. }, is_sent| {
            let (client, server) = if is_sent { (to, from) } else { (from, to) };
            let connection = Connection { client, server, balanced: None };
            if segment.has(FIN | RST) {
                self.owned.close(connection, now);
            } else if is_sent {
                self.owned.open(connection, now);
            } else if segment.has(SYN) {
                if self.unanswered.len() == MAX_UNANSWERED {
                    self.unanswered.pop_front();
                }
                self.unanswered.push_back((now, connection));
            }
        });
    }

    /// Challenges the clients whose SYN to one of these addresses got no answer. That does not disturb a client whose SYN
    /// another host has answered.
    fn wake(&mut self, addrs: &[IpAddr], now: Instant) {
        if addrs.is_empty() {
            return;
        }
        let addrs: BTreeSet<&IpAddr> = addrs.iter().collect();
        let waiting = self
            .unanswered
            .iter()
            .filter(|(at, one)| now - *at < SYN_TIMEOUT && addrs.contains(&one.server.ip()));
        let clients = waiting.map(|(_, one)| *one).collect();
        self.challenges.insert(0, Challenges { from: now, clients, done: 0, send: sockets::challenge_syn });
        self.unanswered.retain(|(at, one)| now - *at < SYN_TIMEOUT && !addrs.contains(&one.server.ip()));
    }

    fn challenge(&mut self, now: Instant) {
        let mut room = MAX_CHALLENGES;
        for Challenges { clients, done, send, .. } in self.challenges.iter_mut().filter(|it| it.from <= now) {
            let next = &clients[*done..clients.len().min(*done + room)];
            (room, *done) = (room - next.len(), *done + next.len());
            if let Err(error) = next.chunks(CHALLENGES_PER_SOCKET).try_for_each(*send) {
                tracing::warn!("clients of the last owner may wait in vain: {error}");
                *done = clients.len();
            }
        }
        self.challenges.retain(|it| it.done < it.clients.len());
    }
}

/// If this host has recently closed a connection from the same client port, its kernel and its firewall take the answer to
/// a challenge for a part of the closed one. Looking for such remains would delay the first challenge of all other clients.
fn challenge_again(clients: &[Connection]) -> io::Result<()> {
    for result in [sockets::forget_closed(clients), conntrack::forget_closed(clients)] {
        if let Err(error) = result {
            tracing::debug!("cannot remove closed connections: {error}");
        }
    }
    sockets::challenge(clients)
}
