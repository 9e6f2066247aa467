//! One open connection to a member: tasks read and write it until it ends.
//!
//! A TLS 1.3 client considers itself connected before the server has checked its certificate. So the server opens an
//! empty stream as soon as it has accepted the client, and the client waits for this stream.

use super::links::{Origin, Refusal};
use super::paths::{Addresses, Frame, NUMBER_LEN, is_same_address};
use super::queue::{self, MAX_QUEUED, Outgoing};
use super::{Conversation, Event, Member, Path, STREAM_MAX, Shared, code, too_old};
use crate::io::cluster::identity::tls;
use crate::io::locked;
use futures::StreamExt;
use futures::future::join_all;
use haclusterd_proto::{NodeId, Role};
use quinn::{Connection, ReadToEndError, RecvStream, SendStream, VarInt};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::time::{timeout, timeout_at};

/// Maximum number of one peer's streams that are read at a time. The others wait in QUIC's windows. This limits the
/// memory that a peer can use.
const MAX_OPEN_STREAMS: usize = 8;
/// Maximum duration of one stream, sent or received.
const STREAM_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of removed nodes that are notified at a time.
pub(super) const MAX_NOTICES: usize = 8;
/// Time for a removed node to receive the notice.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(1);

/// An open connection to a member.
#[derive(Clone)]
pub(super) struct Link {
    pub connection: Connection,
    pub node: NodeId,
    pub role: Role,
    pub addr: SocketAddr,
    /// The address of this node that the connection uses.
    pub path: Path,
    /// The addresses that the peer has named on this connection. Empty until they arrive.
    pub addresses: Arc<OnceLock<Addresses>>,
    pub origin: Origin,
    pub outbox: queue::Sender,
}

/// Starts the tasks of a connection after its handshake. `dialer` is the node that has opened it. `addresses` are
/// the peer's, if they have arrived already.
pub(super) fn start(
    shared: &Arc<Shared>,
    connection: Connection,
    Member { node, role }: Member,
    (path, dialer): (Path, NodeId),
    addresses: Option<Addresses>,
) -> Result<(), Refusal> {
    let (outbox, messages) = queue::new();
    let addr = connection.remote_address();
    let origin = Origin { dialer, since: Instant::now() };
    outbox.send(Addresses { first: shared.config.bind, second: shared.config.second_bind }.encode());
    let addresses = Arc::new(addresses.map_or_else(OnceLock::new, OnceLock::from));
    let link = Link { connection, node, role, addr, path, addresses, origin, outbox };
    match shared.links.insert(shared, &link) {
        Ok(()) => {
            too_old::forget(shared, node);
            shared.runtime.spawn(run(shared.clone(), link, messages));
        }
        Err(Refusal::TooOld) => {
            too_old::refuse(shared, &link);
            return Err(Refusal::TooOld);
        }
        Err(Refusal::Forbidden) => {
            shared.tally.forbidden.add();
            shared.runtime.spawn(notify_and_close(shared.clone(), link));
            return Err(Refusal::Forbidden);
        }
        Err(Refusal::Full) => {
            shared.tally.refused.add();
            link.connection.close(code::FULL, b"too many connections");
            return Err(Refusal::Full);
        }
    }
    Ok(())
}

impl Link {
    /// The first address of the host at the other end. It is the same on both paths.
    pub(crate) fn host(&self) -> SocketAddr {
        match self.addresses.get() {
            Some(Addresses { first, second: Some(second) }) if is_same_address(*second, self.addr) => *first,
            _ => self.addr,
        }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.connection.close_reason().is_none()
    }
}

/// Lets a node that is not known as a member prove that it is one. That is possible if it joined while this node was off, or if this node was
/// restored from an old backup: then the other node can send a newer cluster document, which proves itself.
///
/// Returns the node's addresses if it has sent them meanwhile.
pub(super) async fn hear_stranger(shared: &Shared, connection: &Connection) -> Option<Addresses> {
    let _place = shared.notices.try_acquire().ok()?;
    let mut addresses = None;
    let exchange = async {
        let _ = empty_stream(connection).await; // tells the client that it is connected
        let question = locked(&shared.question).clone();
        send(connection, &question).await?;
        for _ in 0..MAX_QUEUED {
            if (shared.identify)(connection).is_some() {
                break;
            }
            let bytes = connection.accept_uni().await.ok()?.read_to_end(STREAM_MAX).await.ok()?;
            match Frame::of(&bytes) {
                Frame::Plain => shared.emit(Event::Stranger { bytes }),
                Frame::Numbered(_) => shared.emit(Event::Stranger { bytes: bytes[NUMBER_LEN..].to_vec() }),
                Frame::Addresses(named) => addresses = Some(named),
            }
        }
        Some(())
    };
    let _ = timeout(NOTICE_TIMEOUT, exchange).await;
    addresses
}

/// Notifies a removed node and closes the connection. If the node was cut off when it was removed, it may still own a
/// VIP, so it must learn of the removal.
async fn notify_and_close(shared: Arc<Shared>, link: Link) {
    // These nodes no longer belong to the cluster and may connect at any rate. So only a few of them are notified at
    // a time.
    if let Ok(_place) = shared.notices.try_acquire() {
        let notify = async {
            let _ = empty_stream(&link.connection).await; // tells the client that it is connected
            let notice = shared.notice_for.get()?(link.node)?;
            let stream = send(&link.connection, &notice).await?;
            stream.stopped().await.ok()
        };
        let _ = timeout(NOTICE_TIMEOUT, notify).await;
    }
    link.connection.close(code::FORBIDDEN, b"this node was removed from the cluster");
}

/// Runs the connection until it ends.
async fn run(shared: Arc<Shared>, link: Link, messages: queue::Receiver) {
    let writer = tokio::spawn(write(shared.clone(), link.clone(), messages));
    let streams = tokio::spawn(read_streams(shared.clone(), link.clone()));
    tokio::spawn(accept_conversations(shared.clone(), link.connection.clone()));
    // The readers end after the connection has ended and everything that had arrived has been read.
    read_datagrams(&shared, &link).await;
    let _ = streams.await;
    writer.abort();
    let reason = link.connection.close_reason();
    if reason.as_ref().is_some_and(code::is_expulsion) {
        shared.tally.expelled.add();
    }
    let reason = reason.map_or_else(String::new, |reason| reason.to_string());
    shared.links.remove(&shared, &link, reason);
}

async fn read_datagrams(shared: &Shared, link: &Link) {
    while let Ok(bytes) = link.connection.read_datagram().await {
        if let Some(start) = shared.links.receive(link, &bytes) {
            shared.emit(Event::Datagram { from: link.node, bytes: bytes.slice(start..) });
        }
        // quinn does not use tokio's budget, so a flood of datagrams would otherwise occupy this worker thread.
        tokio::task::coop::consume_budget().await;
    }
}

async fn accept_conversations(shared: Arc<Shared>, connection: Connection) {
    while let Ok((send, receive)) = connection.accept_bi().await {
        if let (Some(key), Ok(())) = (tls::peer_key(&connection), send.set_priority(-1)) {
            shared.emit(Event::Conversation(Box::new(Conversation { key, send, receive })));
        }
        tokio::task::coop::consume_budget().await;
    }
}

async fn read_streams(shared: Arc<Shared>, link: Link) {
    let accept = |connection: Connection| async move {
        let stream = connection.accept_uni().await.ok()?;
        Some((stream, connection))
    };
    futures::stream::unfold(link.connection.clone(), accept)
        .for_each_concurrent(MAX_OPEN_STREAMS, |stream| read_stream(&shared, &link, stream))
        .await;
}

async fn read_stream(shared: &Shared, link: &Link, mut stream: RecvStream) {
    match timeout(STREAM_TIMEOUT, stream.read_to_end(STREAM_MAX + NUMBER_LEN)).await {
        Ok(Ok(bytes)) if bytes.is_empty() => {}
        Ok(Ok(mut bytes)) => match shared.links.receive(link, &bytes) {
            Some(start) if bytes.len() - start > STREAM_MAX => drop(shared.tally.oversize.add()),
            Some(start) => {
                bytes.drain(..start);
                shared.emit(Event::Stream { from: link.node, addr: link.host(), bytes });
            }
            None => {}
        },
        Ok(Err(ReadToEndError::TooLong)) => drop(shared.tally.oversize.add()),
        Ok(Err(ReadToEndError::Read(_))) | Err(_) => drop(shared.tally.unfinished.add()),
    }
    // Dropping an unfinished stream tells the peer to stop sending.
}

/// Sends the queued messages. If the peer has dialed, first tells it that it was accepted.
async fn write(shared: Arc<Shared>, link: Link, mut messages: queue::Receiver) {
    if link.origin.dialer != shared.me {
        let _ = empty_stream(&link.connection).await;
    }
    let mut sent = VecDeque::with_capacity(MAX_QUEUED);
    while let Some(next) = messages.recv().await {
        match next {
            Outgoing::Message(bytes) => match send(&link.connection, &bytes).await {
                Some(stream) => keep_for_flush(&mut sent, stream),
                None => drop(shared.tally.streams_dropped.add()),
            },
            Outgoing::Flush(done) => {
                // Datagrams are sent before streams. So once this stream is acknowledged, all earlier datagrams have
                // been sent.
                sent.extend(empty_stream(&link.connection).await);
                join_all(sent.drain(..).map(|stream| async move { stream.stopped().await })).await;
                let _ = done.send(());
            }
        }
    }
}

async fn empty_stream(connection: &Connection) -> Option<SendStream> {
    let mut stream = connection.open_uni().await.ok()?;
    stream.finish().ok()?;
    Some(stream)
}

/// Keeps the latest streams for a flush, which must wait for each of them: after a packet loss, a later stream can
/// arrive first. The peer has received older ones long ago.
fn keep_for_flush(sent: &mut VecDeque<SendStream>, stream: SendStream) {
    if sent.len() == MAX_QUEUED {
        sent.pop_front();
    }
    sent.push_back(stream);
}

/// Sends one message as a stream. Returns `None` if the peer does not take it in time.
async fn send(connection: &Connection, bytes: &[u8]) -> Option<SendStream> {
    let deadline = tokio::time::Instant::now() + STREAM_TIMEOUT;
    let mut stream = timeout_at(deadline, connection.open_uni()).await.ok()?.ok()?;
    if let Ok(Ok(())) = timeout_at(deadline, stream.write_all(bytes)).await {
        return stream.finish().ok().map(|()| stream);
    }
    // Without a reset, the peer would take the unfinished stream for a complete one.
    let _ = stream.reset(VarInt::from_u32(0));
    None
}
