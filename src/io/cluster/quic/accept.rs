//! Accepts connections from members and from joining nodes. Replaces the endpoint if it fails.

use super::{Event, Member, Path, Shared, code, link, locked};
use crate::io::cluster::identity::tls::{self, Protocol};
use crate::io::cluster::join::BUSY;
use crate::io::sys::connection_limit::{Limits, Slot, source_of};
use quinn::{Connection, ConnectionError, Endpoint, Incoming};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Maximum number of handshakes at a time: each costs signatures. Half of them are reserved for the addresses of
/// known members. An outsider cannot forge these, because a client must first answer from its address.
pub(super) const MAX_HANDSHAKES: Limits = Limits { total: 32, reserved: 16, per_source: 8 };
/// Maximum number of connections of the join protocol. The join server closes idle ones much earlier, so this limit
/// is only reached if that server hangs.
pub(super) const MAX_JOINS: usize = 128;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum duration of a join connection. The joining node itself gives up earlier.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
const REOPEN_INTERVAL: Duration = Duration::from_millis(500);

/// Accepts connections until the transport is closed. Network errors do not end an endpoint, but a bug in it may;
/// then a new one is opened.
pub(super) async fn supervise(shared: Arc<Shared>, path: Path, mut endpoint: Endpoint) {
    loop {
        while let Some(incoming) = endpoint.accept().await {
            receive(&shared, path, incoming);
        }
        if shared.closing() {
            return;
        }
        tracing::error!(bind = %shared.config.address(path), "the QUIC endpoint has failed; opening a new one");
        shared.tally.restarts.add();
        locked(&shared.endpoints).remove(&path);
        drop(endpoint);
        endpoint = loop {
            sleep(REOPEN_INTERVAL).await;
            if shared.closing() {
                return;
            }
            match shared.config.reopen(path) {
                Ok(endpoint) => break endpoint,
                Err(error) if shared.log_limits.reopening.may_log() => tracing::error!("{error}"),
                Err(_) => {}
            }
        };
        locked(&shared.endpoints).insert(path, endpoint.clone());
    }
}

/// Decides whether to begin the handshake of a new connection.
fn receive(shared: &Arc<Shared>, path: Path, incoming: Incoming) {
    if !incoming.remote_address_validated() {
        // The client must first answer from its address. `retry` only fails for packets that do not allow it.
        return drop(incoming.retry());
    }
    let source = incoming.remote_address().ip();
    let is_member = locked(&shared.dialers).keys().any(|peer| peer.addr.ip() == source);
    let Some(slot) = shared.handshakes.admit(source_of(source), is_member) else {
        shared.tally.refused.add();
        if shared.log_limits.too_many_handshakes.may_log() {
            tracing::warn!(addr = %incoming.remote_address(), "connection refused: too many handshakes at a time");
        }
        return incoming.refuse();
    };
    tokio::spawn(admit(shared.clone(), path, incoming, slot));
}

/// Completes the handshake of a connection and then uses it, as a member's or as a joining node's.
async fn admit(shared: Arc<Shared>, path: Path, incoming: Incoming, slot: Slot<IpAddr>) {
    let addr = incoming.remote_address();
    let handshake = tokio::select! {
        () = slot.displaced() => None,
        handshake = timeout(HANDSHAKE_TIMEOUT, incoming.into_future()) => handshake.ok(),
    };
    drop(slot);
    let connection = match handshake.unwrap_or(Err(ConnectionError::TimedOut)) {
        Ok(connection) => connection,
        Err(error) => {
            shared.tally.handshakes_failed.add();
            if shared.log_limits.rejected.may_log() {
                tracing::warn!("connection from {addr} refused: the handshake failed: {error}");
            }
            return;
        }
    };
    if tls::protocol_of(&connection) == Some(Protocol::Join) {
        return join(shared, connection).await;
    }
    let mut addresses = None;
    if (shared.identify)(&connection).is_none() {
        addresses = link::hear_stranger(&shared, &connection).await;
    }
    if let Some(member) = identify(&shared, &connection) {
        let _ = link::start(&shared, connection, member, (path, member.node), addresses);
    }
}

/// Passes a join connection to the daemon and closes it after [`JOIN_TIMEOUT`].
async fn join(shared: Arc<Shared>, connection: Connection) {
    let Ok(_place) = shared.joins.try_acquire() else {
        shared.tally.refused.add();
        return connection.close(BUSY, b"too many joins at once");
    };
    shared.emit(Event::Join(connection.clone()));
    if timeout(JOIN_TIMEOUT, connection.closed()).await.is_err() {
        connection.close(code::TOO_SLOW, b"joining took too long");
    }
}

/// Returns the member at the other end. If that is not another member of the cluster, closes the connection, counts
/// and logs it, and returns `None`.
pub(super) fn identify(shared: &Shared, connection: &Connection) -> Option<Member> {
    let addr = connection.remote_address();
    match (shared.identify)(connection) {
        Some(member) if member.node != shared.me => Some(member),
        Some(_) => {
            shared.tally.clones.add();
            connection.close(code::SAME_KEY, b"both hosts use the same key");
            if shared.log_limits.clones.may_log() {
                tracing::error!(
                    "another host, {addr}, uses this node's key; stop haclusterd there and let it join with \
                     its own key"
                );
            }
            shared.emit(Event::Clone { addr });
            None
        }
        None => {
            shared.tally.unknown.add();
            connection.close(code::NOT_A_MEMBER, b"not a member of this cluster");
            if shared.log_limits.rejected.may_log() {
                tracing::warn!("{addr} is not a member of this cluster");
            }
            None
        }
    }
}
