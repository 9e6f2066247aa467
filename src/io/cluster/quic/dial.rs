//! Keeps one peer connected. For each peer, a task dials when there is no connection, and sleeps otherwise.

use super::first_packets::KeyedIds;
use super::links::Refusal;
use super::paths::is_same_address;
use super::{Member, Peer, Shared, accept, code, link, locked};
use crate::io::cluster::identity::tls::SERVER_NAME;
use haclusterd_proto::NodeId;
use quinn::{ConnectError, Connection, ConnectionError};
use std::hash::Hasher;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Time for one attempt, from the first packet until the other side has accepted this node.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
const MIN_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(2);
/// Delay of the first attempt if the peer has the smaller ID. It lets the peer dial first, which usually avoids a
/// second connection.
const FIRST_DIAL_DELAY: Duration = Duration::from_millis(50);
/// A connection that ends within this time counts as a failed attempt. So a peer that accepts and then closes is not
/// dialed more often.
const MIN_CONNECTION_TIME: Duration = Duration::from_secs(1);
/// A connection is silent if nothing arrives for this long after a message. Peers acknowledge much sooner.
const SILENCE: Duration = Duration::from_secs(1);

/// Why an attempt to connect has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum DialError {
    #[error(
        "no answer within {DIAL_TIMEOUT:?}: check that haclusterd runs there and that no firewall blocks UDP"
    )]
    NoAnswer,
    #[error(transparent)]
    NotSent(#[from] ConnectError),
    #[error(transparent)]
    Lost(#[from] ConnectionError),
    #[error("the host at this address is not a member of this cluster")]
    NotAMember,
    #[error("expected another node at this address, got {0}")]
    UnexpectedNode(NodeId),
    #[error("this node's QUIC endpoint is being restarted")]
    NoEndpoint,
    #[error("this node refuses the connection: {0}")]
    Refused(Refusal),
}

/// Keeps the peer connected, until the task is aborted.
pub(super) async fn keep(shared: Arc<Shared>, peer: Peer) {
    let mut changes = shared.links.changes();
    let mut attempt = 0;
    loop {
        if connected(&shared, peer) {
            let since = Instant::now();
            let lost = async {
                while connected(&shared, peer) {
                    // Never fails: `shared` keeps the sender.
                    let _ = changes.changed().await;
                }
            };
            tokio::select! {
                () = lost => {}
                () = replace_silent(&shared, peer) => {}
            }
            attempt = if since.elapsed() < MIN_CONNECTION_TIME { attempt.max(1) + 1 } else { 0 };
        }
        // The wait ends early if the peer connects to this node.
        let wait = tokio::time::sleep(retry_delay(shared.me, peer, attempt));
        tokio::pin!(wait);
        while !connected(&shared, peer) {
            tokio::select! {
                () = &mut wait => break,
                _ = changes.changed() => {}
            }
        }

        // The first attempt is always made, so that a node which is too old logs why it is refused.
        if attempt > 0
            && let Some(node) = peer.node
        {
            shared.too_old.wait_until_quiet(node).await;
        }

        let dial_if_needed = async {
            if connected(&shared, peer) {
                return Ok(());
            }
            attempt += 1;
            dial(&shared, peer).await
        };
        if let Err(error) = shared.turns.run(peer.node, dial_if_needed).await {
            shared.tally.dials_failed.add();
            if matches!(&error, DialError::Lost(error) if code::is_expulsion(error)) {
                shared.tally.expelled.add();
            }
            log_failure(peer, attempt, &error);
        }
    }
}

/// Dials again whenever the connection is silent. A NAT router may have given this node another port, from which the peer
/// only accepts a new handshake. Never returns.
async fn replace_silent(shared: &Arc<Shared>, peer: Peer) {
    // The connection, and its numbers of received packets and sent messages.
    let counts = || {
        let connection = link_to(shared, peer)?.connection;
        let stats = connection.stats();
        Some(((connection.stable_id(), stats.udp_rx.datagrams), stats.frame_tx.datagram))
    };

    let mut samples = [None; 3];
    loop {
        samples = [samples[1], samples[2], counts()];
        if let [Some((received, sent)), Some((_, sent_later)), Some((received_now, _))] = samples
            && sent_later > sent
            && received_now == received
        {
            let dial_if_needed = async {
                if counts().is_some_and(|(received_since, _)| received_since == received) {
                    let _ = dial(shared, peer).await;
                }
            };
            shared.turns.run(peer.node, dial_if_needed).await;
        }
        tokio::time::sleep_until(next_sample()).await;
    }
}

/// The next multiple of [`SILENCE`] that is at least half of it away. So the thread wakes up once for all peers.
fn next_sample() -> Instant {
    static FIRST: LazyLock<Instant> = LazyLock::new(Instant::now);
    *FIRST + SILENCE.mul_f64(FIRST.elapsed().div_duration_f64(SILENCE).round() + 1.0)
}

fn connected(shared: &Shared, peer: Peer) -> bool {
    link_to(shared, peer).is_some()
}

/// A connection to another address does not count. It may lead to a copy of the node that has ended, and only times out after a minute.
fn link_to(shared: &Shared, peer: Peer) -> Option<link::Link> {
    let links = match peer.required() {
        Some(node) => shared.links.to_every_host(node),
        None => shared.links.to_host(peer.addr),
    };
    links.into_iter().find(|link| link.path == peer.path && is_same_address(link.addr, peer.addr))
}

/// Logs a failed attempt. Only the first one after each loss of the connection is a warning.
fn log_failure(peer: Peer, attempt: u32, error: &DialError) {
    let addr = peer.addr;
    if attempt == 1 {
        tracing::warn!("cannot connect to {addr}: {error}; trying again");
    } else {
        tracing::debug!("cannot connect to {addr}: {error}");
    }
}

/// Makes one attempt to connect to the peer.
pub(super) async fn dial(shared: &Arc<Shared>, peer: Peer) -> Result<(), DialError> {
    let endpoint = locked(&shared.endpoints).get(&peer.path).cloned().ok_or(DialError::NoEndpoint)?;
    let mut client = shared.config.client.clone();
    if let Some(key) = peer.dial_key {
        let ids = KeyedIds::of_members(key);
        client.initial_dst_cid_provider(Arc::new(move || ids.generate()));
    }
    let connecting = endpoint.connect_with(client, peer.addr, SERVER_NAME)?;
    let handshake = async {
        let connection = connecting.await?;
        let member = check_peer(shared, peer, &connection)?;
        // The server opens an empty stream once it has accepted our certificate.
        drop(connection.accept_uni().await?);
        Ok((connection, member))
    };
    let (connection, member) = timeout(DIAL_TIMEOUT, handshake).await.unwrap_or(Err(DialError::NoAnswer))?;
    link::start(shared, connection, member, (peer.path, shared.me), None).map_err(DialError::Refused)
}

/// Checks that the expected node has answered.
fn check_peer(shared: &Shared, peer: Peer, connection: &Connection) -> Result<Member, DialError> {
    let member = accept::identify(shared, connection).ok_or(DialError::NotAMember)?;
    if peer.required().is_some_and(|expected| expected != member.node) {
        connection.close(code::UNEXPECTED_NODE, b"another node was expected at this address");
        return Err(DialError::UnexpectedNode(member.node));
    }
    Ok(member)
}

/// Delay before an attempt. The first one starts at once, or after [`FIRST_DIAL_DELAY`]. After that, the delay
/// doubles from 100 ms to 2 s. Each is reduced by up to a quarter, which differs from pair to pair, so that nodes
/// that lost each other at the same time do not dial at the same time.
fn retry_delay(me: NodeId, peer: Peer, attempt: u32) -> Duration {
    if attempt == 0 {
        return if peer.node.is_some_and(|node| node < me) { FIRST_DIAL_DELAY } else { Duration::ZERO };
    }
    let delay = MIN_RETRY_DELAY.saturating_mul(1 << (attempt - 1).min(10)).min(MAX_RETRY_DELAY);
    let mut hash = siphasher::sip::SipHasher13::new();
    hash.write(&me.0);
    hash.write(&peer.node.map_or([0; 16], |node| node.0));
    hash.write_u16(peer.addr.port());
    hash.write_u32(attempt);
    delay - delay.mul_f64((hash.finish() % 1024) as f64 / 4096.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(node: u8) -> Peer {
        Peer { node: Some(NodeId([node; 16])), ..Peer::at(([127, 0, 0, 1], 1).into()) }
    }

    #[test]
    fn delays_double_up_to_two_seconds() {
        let me = NodeId([1; 16]);
        assert_eq!(retry_delay(me, peer(2), 0), Duration::ZERO);
        assert_eq!(retry_delay(me, peer(0), 0), FIRST_DIAL_DELAY);
        for (attempt, ms) in [(1, 100), (2, 200), (3, 400), (6, 2000), (40, 2000), (u32::MAX, 2000)] {
            let delay = retry_delay(me, peer(2), attempt).as_millis();
            assert!((ms * 3 / 4..=ms).contains(&delay), "attempt {attempt}: {delay} ms");
        }
    }

    #[test]
    fn delays_differ_between_pairs_of_nodes() {
        let me = NodeId([1; 16]);
        assert_ne!(retry_delay(me, peer(2), 9), retry_delay(me, peer(3), 9));
    }
}
