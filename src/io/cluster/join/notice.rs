//! Fetches the cluster document that a host sends to the nodes which it has removed. The transport cannot do that, because
//! it only dials members.

use super::BRIEF_TIMEOUT;
use super::client::Session;
use crate::io::cluster::identity::{Identity, tls};
use crate::io::cluster::quic::STREAM_MAX;
use haclusterd_proto::NodeId;
use std::net::{IpAddr, SocketAddr};
use tokio::time::{Instant, timeout};

/// Returns the node at `peer`, and the first message that it sends to this one. Sends nothing.
pub(crate) async fn fetch(peer: SocketAddr, own: IpAddr, identity: &Identity) -> Option<(NodeId, Vec<u8>)> {
    let config = tls::client_config_for_notice(identity).ok()?;
    let session = Session::open(peer, (own, 0).into(), config, Instant::now() + BRIEF_TIMEOUT).await.ok()?;

    let read = async {
        let node = tls::peer_of(&session.connection, &identity.members)?;
        // The first stream only says that the handshake is complete.
        session.connection.accept_uni().await.ok()?;
        Some((node, session.connection.accept_uni().await.ok()?.read_to_end(STREAM_MAX).await.ok()?))
    };
    let notice = timeout(BRIEF_TIMEOUT, read).await.ok().flatten();
    session.close().await;
    notice
}
