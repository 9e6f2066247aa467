//! The member's side of a join. Every member can admit nodes, as long as the voters can decide about it.

use super::{BROKEN, BUSY, DONE, exporter};
use crate::io::cluster::identity::{random, tls};
use crate::io::sys::connection_limit::{ConnectionLimit, Limits, Slot, source_of};
use crate::io::sys::patience::timeout;
use futures::future::BoxFuture;
use haclusterd_proto::document::{Member, ProvenDocument};
use haclusterd_proto::join::{
    JoinRefusal, JoinReply, JoinRequest, MAX_PEERS, MAX_REQUEST, Welcome, mask_secret, prove_welcome,
};
use haclusterd_proto::token::{Token, TokenId, TokenKey};
use haclusterd_proto::units::check_name;
use haclusterd_proto::{Level, codec};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

/// Time for a client to send its request after the handshake. Requests are one small message.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// Joins are rare, but any host that reaches the port can begin one.
const LIMITS: Limits = Limits { total: 64, reserved: 0, per_source: 16 };

/// What a new node learns about the cluster, besides the cluster document.
#[derive(Debug, Clone, Default)]
pub struct Offer {
    /// The new node gets at most [`MAX_PEERS`] of them.
    pub peers: Vec<SocketAddr>,
    /// The shared settings as TOML.
    pub settings: String,
}

/// Has the cluster decide that a node is a member and has used a token. Returns the document that says so. The node has at least this level.
pub(crate) type Admit =
    dyn Fn(Member, TokenId, Level) -> BoxFuture<'static, Result<ProvenDocument, JoinRefusal>> + Send + Sync;

/// Gets the address of this host to which the new node has connected.
type MakeOffer = dyn Fn(Option<IpAddr>) -> Offer + Send + Sync;

/// Answers the requests of joining nodes.
pub struct JoinServer {
    key: Box<dyn Fn(TokenId) -> Option<TokenKey> + Send + Sync>,
    admit: Box<Admit>,
    offer: Box<MakeOffer>,
    slots: Arc<ConnectionLimit<IpAddr>>,
}

impl JoinServer {
    /// `key`: the key of a token, if the cluster has that token.
    pub fn new(
        key: Box<dyn Fn(TokenId) -> Option<TokenKey> + Send + Sync>,
        admit: Box<Admit>,
        offer: Box<MakeOffer>,
    ) -> JoinServer {
        JoinServer { key, admit, offer, slots: ConnectionLimit::new(LIMITS) }
    }

    /// Serves one connection of the join protocol until its end.
    pub async fn serve(self: Arc<Self>, connection: quinn::Connection) {
        let refuse_busy = || connection.close(BUSY, b"too many joins at once");
        let Some(slot) = self.slots.admit(source_of(connection.remote_address().ip()), false) else {
            return refuse_busy();
        };
        let result = tokio::select! {
            biased;
            () = slot.displaced() => return refuse_busy(),
            result = self.exchange(&connection, &slot) => result,
        };
        match result {
            Ok(()) => connection.close(DONE, b"done"),
            Err(what) => {
                // Any host can cause this line, so it only appears in the debug log.
                tracing::debug!(peer = %connection.remote_address(), reason = what, "join connection failed");
                connection.close(BROKEN, what.as_bytes());
            }
        }
    }

    async fn exchange(&self, connection: &quinn::Connection, slot: &Slot<IpAddr>) -> Result<(), String> {
        let receive = async {
            let (send, mut receive) = connection.accept_bi().await.map_err(|error| error.to_string())?;
            let bytes = receive.read_to_end(MAX_REQUEST).await.map_err(|error| error.to_string())?;
            Ok::<_, String>((send, bytes))
        };
        let (mut send, bytes) =
            timeout(REQUEST_TIMEOUT, receive).await.map_err(|_| "no request in time")??;
        // From here on, the token may be used, so the reply must arrive. A refusal may be lost.
        slot.set_busy(true);
        let reply = self.reply(connection, bytes).await;
        slot.set_busy(matches!(reply, JoinReply::Accepted { .. }));
        let bytes = codec::encode(&reply, codec::MAX).map_err(|error| error.to_string())?;
        let deliver = async {
            send.write_all(&bytes).await.map_err(|error| error.to_string())?;
            send.finish().map_err(|error| error.to_string())?;
            // Returns when the client has received everything, or has gone.
            let _ = send.stopped().await;
            Ok::<_, String>(())
        };
        timeout(REPLY_TIMEOUT, deliver).await.map_err(|_| "the reply was not read in time")?
    }

    async fn reply(&self, connection: &quinn::Connection, bytes: Vec<u8>) -> JoinReply {
        let refuse = |what: String| JoinReply::Refused(JoinRefusal::BadRequest(what));
        if tls::level_of(connection) < Level::OLDEST {
            let oldest = Level::OLDEST_RELEASE;
            return refuse(format!(
                "the release of the new node is too old: upgrade it to {oldest} or later"
            ));
        }
        let Some((request, &secret)) = bytes.split_last_chunk() else {
            return refuse("it is too short".into());
        };
        let request = match codec::decode(request) {
            Ok(request) => request,
            Err(error) => return refuse(error.to_string()),
        };
        let answer = self.answer(connection, &request, secret).await;
        log(&request, connection.remote_address(), &answer);
        answer.unwrap_or_else(JoinReply::Refused)
    }

    /// Decides about a request. All slow steps come after the proof of the token.
    async fn answer(
        &self,
        connection: &quinn::Connection,
        request: &JoinRequest,
        masked: [u8; 16],
    ) -> Result<JoinReply, JoinRefusal> {
        let exporter = exporter(connection);
        let key = (self.key)(request.token).ok_or(JoinRefusal::UnknownToken)?;
        if !request.proof_holds(&key, &exporter) {
            return Err(JoinRefusal::BadProof);
        }
        let bad_request = |what: String| JoinRefusal::BadRequest(what);
        // The key is in the cluster document, so backups and removed hosts have it too.
        let token = Token { id: request.token, secret: mask_secret(masked, &key, &exporter) };
        if token.key() != key {
            return Err(JoinRefusal::BadProof);
        }
        check_name(&request.name).map_err(|error| bad_request(error.to_string()))?;
        let public = tls::peer_key(connection).ok_or_else(|| bad_request("no key".into()))?;
        let state_id = u64::from_le_bytes(random());
        let member = Member { key: public, name: request.name.clone(), role: request.role, state_id };
        let document = (self.admit)(member, request.token, tls::level_of(connection)).await?;
        let Offer { peers, settings } = (self.offer)(connection.local_ip());
        let welcome = Welcome { document, peers: peers.into_iter().take(MAX_PEERS).collect(), settings };
        // Leaves room for the rest of the reply.
        let welcome = codec::encode(&welcome, codec::MAX - 64);
        let welcome = welcome.map_err(|error| JoinRefusal::Undecided(error.to_string()))?;
        let proof = prove_welcome(&key, &exporter, &welcome);
        Ok(JoinReply::Accepted { welcome, proof })
    }
}

impl std::fmt::Debug for JoinServer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JoinServer").finish_non_exhaustive()
    }
}

/// Logs the result. Only clients that have proved a token's secret appear in the normal log, because others could
/// fill it.
fn log(request: &JoinRequest, peer: SocketAddr, answer: &Result<JoinReply, JoinRefusal>) {
    let JoinRequest { name, role, listen, version, token, .. } = request;
    match answer {
        Ok(_) => tracing::info!(%peer, name, %role, %listen, version, %token, "a node has joined"),
        Err(why @ (JoinRefusal::UnknownToken | JoinRefusal::BadProof)) => {
            tracing::debug!(%peer, %token, %why, "join refused")
        }
        Err(why) => tracing::warn!(%peer, name, version, %token, %why, "join refused"),
    }
}
