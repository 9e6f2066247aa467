//! The new node's side of a join. It uses nothing from an answer before the other side has proved that it knows the token.

use super::{BRIEF_TIMEOUT, BUSY, DONE, NO_CLUSTER, exporter};
use crate::io::cluster::identity::store::StateDir;
use crate::io::cluster::identity::tls::{SERVER_NAME, client_config_for_join, level_of};
use crate::io::cluster::identity::{Identity, IdentityError, JOIN_FILE, refuse_existing};
use crate::io::cluster::state::{StateError, StoredCluster, keep_cluster};
use crate::io::sys::netlink::vrf::Vrf;
use haclusterd_proto::document::Document;
use haclusterd_proto::join::{
    JoinRefusal, JoinReply, JoinRequest, MAX_PEERS, MAX_REQUEST, MAX_SETTINGS, Welcome, mask_secret,
    welcome_is_proven,
};
use haclusterd_proto::token::Token;
use haclusterd_proto::units::check_name;
use haclusterd_proto::{Level, Role, codec};
use socket2::{Domain, Socket, Type};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::time::{Instant, sleep, timeout_at};

/// Time for the whole exchange. A member normally answers within a second. If voters are missing, it takes up to 5 s.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of attempts if an answer is lost.
const ATTEMPTS: usize = 3;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Free bytes that the state directory must have before the token is used. The cluster document is not known yet. If it is larger,
/// the host is a member that cannot start until the join is repeated.
const ROOM: usize = 128 * 1024;
/// TLS alert `no_application_protocol` as QUIC carries it (RFC 9001 4.8).
const NO_SUCH_PROTOCOL: u64 = 0x100 + 120;

/// The node that wants to join.
#[derive(Debug, Clone)]
pub struct NodeRequest {
    pub name: String,
    pub role: Role,
    /// The address and port at which the new node will be reached.
    pub listen: SocketAddr,
    pub state_dir: PathBuf,
}

/// The result of a join. The identity has been saved.
#[derive(Debug)]
pub struct Joined {
    pub identity: Identity,
    pub document: Document,
    pub peers: Vec<SocketAddr>,
    /// The shared settings as TOML. Empty if the cluster has cluster settings.
    pub settings: String,
}

/// Why a node could not join.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error(
        "{peer} does not answer: check that haclusterd runs there and that no firewall blocks \
         UDP port {}",
        peer.port()
    )]
    Unreachable { peer: SocketAddr },
    #[error("nothing listens on UDP {peer}: start haclusterd there, or check address and port")]
    NothingListens { peer: SocketAddr },
    #[error("{peer} waits for a cluster too")]
    NoCluster { peer: SocketAddr },
    #[error("cannot reach {peer} from {bind}: {what}; check the addresses")]
    NoPath { peer: SocketAddr, bind: SocketAddr, what: String },
    #[error("{peer} has not proved that it knows the token: check the address, or create a token there")]
    WrongCluster { peer: SocketAddr },
    #[error(
        "{peer} does not support this join protocol ({what}): check that haclusterd runs there, in the same version"
    )]
    NotHaclusterd { peer: SocketAddr, what: String },
    #[error(
        "the release of {peer} is too old: upgrade all nodes of its cluster to {} first",
        Level::OLDEST_RELEASE
    )]
    TooOld { peer: SocketAddr },
    #[error("too many nodes are joining at {peer}: try again in a few seconds")]
    Busy { peer: SocketAddr },
    #[error("the cluster has refused the join: {0}")]
    Refused(JoinRefusal),
    #[error("the connection to {peer} was lost before the answer arrived ({what}): repeat the command")]
    Lost { peer: SocketAddr, what: String },
    #[error(
        "{peer} has sent an invalid answer ({what}): nothing was saved; use the same version of haclusterd \
         on both hosts"
    )]
    BadAnswer { peer: SocketAddr, what: String },
    #[error("the cluster has admitted this host, but: {0}; then repeat the command, with the same token")]
    NotStored(StateError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
}

impl JoinError {
    /// Whether the cluster may have admitted the node, or may still do so.
    fn may_be_admitted(&self) -> bool {
        matches!(
            self,
            JoinError::Lost { .. }
                | JoinError::BadAnswer { .. }
                | JoinError::Refused(JoinRefusal::Undecided(_))
        )
    }

    /// The exit code, from 10 to 29, so that scripts can tell the causes apart.
    #[must_use]
    pub(crate) fn exit_code(&self) -> u8 {
        match self {
            JoinError::Unreachable { .. }
            | JoinError::NothingListens { .. }
            | JoinError::NoCluster { .. }
            | JoinError::NoPath { .. } => 10,
            JoinError::WrongCluster { .. } => 11,
            JoinError::NotHaclusterd { .. } | JoinError::TooOld { .. } => 13,
            JoinError::Busy { .. } => 14,
            JoinError::Lost { .. } | JoinError::BadAnswer { .. } => 15,
            JoinError::Identity(_) | JoinError::NotStored(_) => 16,
            JoinError::Refused(refusal) => match refusal {
                JoinRefusal::UnknownToken => 20,
                JoinRefusal::Expired { .. } => 21,
                JoinRefusal::Used { .. } => 22,
                JoinRefusal::Revoked => 23,
                JoinRefusal::WrongName { .. } => 24,
                JoinRefusal::WrongRole { .. } => 25,
                JoinRefusal::NameTaken { .. } => 26,
                JoinRefusal::BadProof => 27,
                JoinRefusal::Undecided(_) => 28,
                JoinRefusal::BadRequest(_) | JoinRefusal::Full | JoinRefusal::NotAllowed(_) => 29,
            },
        }
    }
}

/// Joins a cluster through `peer`, and saves the new identity. `bind` is this node's own address; its port may be 0.
///
/// A cluster gives a key that it has admitted the same answer again. So the key is stored first, and a join that has failed at any
/// later step can be repeated.
///
/// # Errors
/// If the peer cannot be reached, does not belong to the token's cluster, or refuses, or if the identity cannot be
/// saved.
pub async fn join(
    peer: SocketAddr,
    bind: SocketAddr,
    token: &Token,
    request: NodeRequest,
) -> Result<Joined, JoinError> {
    check_name(&request.name).map_err(IdentityError::from)?;
    let dir = request.state_dir.clone();
    check_state_dir(&dir)?;

    if let Some(identity) = Identity::of_unfinished_join(&dir) {
        match ask_until_answered(peer, bind, token, &request, &identity).await {
            // The cluster has that key under another name, or has removed it.
            Err(JoinError::Refused(JoinRefusal::BadRequest(_))) => {}
            welcome => return keep(peer, welcome?, identity, request),
        }
    }

    let identity = Identity::generate()?;
    StateDir::lock(&dir).and_then(|state| identity.save_for_join(&state)).map_err(IdentityError::from)?;
    let welcome = ask_until_answered(peer, bind, token, &request, &identity).await;
    // Hosts that are copied from this one must not begin with one key.
    if welcome.as_ref().is_err_and(|error| !error.may_be_admitted())
        && let Ok(state) = StateDir::lock(&dir)
    {
        state.remove(JOIN_FILE);
    }
    keep(peer, welcome?, identity, request)
}

/// Asks again if the answer is lost. If no later attempt gets one, returns that loss.
async fn ask_until_answered(
    peer: SocketAddr,
    bind: SocketAddr,
    token: &Token,
    request: &NodeRequest,
    identity: &Identity,
) -> Result<Welcome, JoinError> {
    let first = ask_to_join(peer, bind, token, request, identity).await;
    if !matches!(first, Err(JoinError::Lost { .. })) {
        return first;
    }

    for _ in 1..ATTEMPTS {
        sleep(RETRY_INTERVAL).await;
        match ask_to_join(peer, bind, token, request, identity).await {
            Err(JoinError::Lost { .. }) => {}
            answer @ (Ok(_) | Err(JoinError::Refused(_))) => return answer,
            Err(_) => break,
        }
    }
    first
}

/// Makes one attempt to join.
async fn ask_to_join(
    peer: SocketAddr,
    bind: SocketAddr,
    token: &Token,
    request: &NodeRequest,
    identity: &Identity,
) -> Result<Welcome, JoinError> {
    let deadline = Instant::now() + JOIN_TIMEOUT;
    let config = client_config_for_join(identity)?;
    let session = Session::open(peer, bind, config, deadline).await?;
    let welcome = timeout_at(deadline, exchange(&session.connection, token, request)).await;
    session.close().await;
    welcome.map_err(|_| JoinError::Lost { peer, what: "timed out".into() })?
}

/// A connection from a port of its own.
pub(super) struct Session {
    pub connection: quinn::Connection,
    endpoint: quinn::Endpoint,
}

impl Session {
    pub(crate) async fn open(
        peer: SocketAddr,
        bind: SocketAddr,
        config: quinn::ClientConfig,
        deadline: Instant,
    ) -> Result<Session, JoinError> {
        let no_path = |what: String| JoinError::NoPath { peer, bind, what };
        let runtime = Arc::new(quinn::TokioRuntime);
        let endpoint = open_socket(bind)
            .and_then(|socket| quinn::Endpoint::new(Default::default(), None, socket, runtime));
        let endpoint = endpoint.map_err(|error| no_path(error.to_string()))?;
        let connecting =
            endpoint.connect_with(config, peer, SERVER_NAME).map_err(|error| no_path(error.to_string()))?;

        let connection = tokio::select! {
            error = nothing_listens(peer, bind) => Err(error),
            connected = timeout_at(deadline, connecting) => match connected {
                Ok(connected) => connected.map_err(|error| not_connected(peer, error)),
                Err(_) => Err(JoinError::Unreachable { peer }),
            },
        }?;
        Ok(Session { connection, endpoint })
    }

    /// Opens a connection of the join protocol with a key that is not kept, for a caller that will try again.
    pub(crate) async fn open_briefly(peer: SocketAddr, own: IpAddr) -> Result<Session, JoinError> {
        let config = client_config_for_join(&Identity::generate()?)?;
        Session::open(peer, (own, 0).into(), config, Instant::now() + BRIEF_TIMEOUT).await
    }

    pub(crate) async fn close(self) {
        self.connection.close(DONE, b"done");
        self.endpoint.wait_idle().await;
    }
}

/// Checks that the identity can be saved, before the token is used.
fn check_state_dir(dir: &Path) -> Result<(), IdentityError> {
    refuse_existing(dir)?;
    Ok(StateDir::lock(dir)?.check_room_for(ROOM)?)
}

pub(in crate::io::cluster) async fn exchange(
    connection: &quinn::Connection,
    token: &Token,
    node: &NodeRequest,
) -> Result<Welcome, JoinError> {
    let peer = connection.remote_address();
    if level_of(connection) < Level::OLDEST {
        return Err(JoinError::TooOld { peer });
    }

    let request = JoinRequest {
        version: crate::release::VERSION.into(),
        name: node.name.clone(),
        role: node.role,
        listen: node.listen,
        token: token.id,
        proof: [0; 32],
    };
    let (key, exporter) = (token.key(), exporter(connection));
    let request = request.proven(&key, &exporter);
    let mut bytes =
        codec::encode(&request, MAX_REQUEST).map_err(|error| IdentityError::Ours(error.to_string()))?;
    bytes.extend(mask_secret(token.secret, &key, &exporter));

    let reply = codec::decode(&ask(connection, &bytes).await?);
    match reply.map_err(|error| JoinError::BadAnswer { peer, what: error.to_string() })? {
        JoinReply::Accepted { welcome, proof } if welcome_is_proven(&key, &exporter, &welcome, &proof) => {
            let bad = |error: codec::DecodeError| JoinError::BadAnswer { peer, what: error.to_string() };
            codec::decode(&welcome).map_err(bad)
        }
        JoinReply::Accepted { .. } => Err(JoinError::WrongCluster { peer }),
        JoinReply::Refused(refusal) => Err(JoinError::Refused(refusal)),
    }
}

/// Sends one message, and returns the answer.
pub(super) async fn ask(connection: &quinn::Connection, bytes: &[u8]) -> Result<Vec<u8>, JoinError> {
    let peer = connection.remote_address();
    let exchange = async {
        let (mut send, mut receive) = connection.open_bi().await?;
        send.write_all(bytes).await?;
        send.finish()?;
        receive.read_to_end(codec::MAX).await.map_err(io::Error::other)
    };
    match exchange.await {
        Ok(reply) => Ok(reply),
        Err(error) => Err(match connection.close_reason() {
            Some(quinn::ConnectionError::ApplicationClosed(close)) if close.error_code == BUSY => {
                JoinError::Busy { peer }
            }
            Some(quinn::ConnectionError::ApplicationClosed(close)) if close.error_code == NO_CLUSTER => {
                JoinError::NoCluster { peer }
            }
            Some(reason) => JoinError::Lost { peer, what: reason.to_string() },
            None => JoinError::Lost { peer, what: error.to_string() },
        }),
    }
}

/// Checks the whole answer, then saves the identity.
fn keep(
    peer: SocketAddr,
    welcome: Welcome,
    identity: Identity,
    node: NodeRequest,
) -> Result<Joined, JoinError> {
    let bad = |what: &str| JoinError::BadAnswer { peer, what: what.into() };
    let Welcome { document: newest, mut peers, settings } = welcome;
    if peers.len() > MAX_PEERS || settings.len() > MAX_SETTINGS || !newest.document.is_sound() {
        return Err(bad("it exceeds a limit"));
    }
    let member = newest.document.member(identity.node);
    let member = member.filter(|member| member.name == node.name && member.role == node.role);
    let state_id = member.ok_or_else(|| bad("this node is not a member in it"))?.state_id;
    let document = newest.document.clone();
    let state = StateDir::lock(&node.state_dir).map_err(IdentityError::from)?;
    refuse_existing(&node.state_dir)?;
    keep_cluster(&state, &StoredCluster::new(newest, state_id)).map_err(JoinError::NotStored)?;
    identity.finish_join(&state).map_err(|error| JoinError::NotStored(error.into()))?;

    // With 1:1 NAT, members do not know the address at which this node reaches them.
    if !peers.contains(&peer) {
        peers.insert(0, peer);
    }
    Ok(Joined { identity, document, peers, settings })
}

fn open_socket(bind: SocketAddr) -> io::Result<std::net::UdpSocket> {
    let socket = Socket::new(Domain::for_address(bind), Type::DGRAM.nonblocking(), None)?;
    Vrf::of_address(bind.ip()).map_or(Ok(()), |vrf| vrf.enter(&socket))?;
    socket.bind(&bind.into())?;
    Ok(socket.into())
}

/// Returns as soon as the peer's host reports that the UDP port is closed. QUIC does not notice this and would wait
/// until the timeout. If the host reports nothing, this never returns.
async fn nothing_listens(peer: SocketAddr, bind: SocketAddr) -> JoinError {
    let refused = async {
        let socket = UdpSocket::from_std(open_socket((bind.ip(), 0).into()).ok()?).ok()?;
        socket.connect(peer).await.ok()?;
        // One byte is not a QUIC packet, so a peer that listens ignores it.
        socket.send(&[0]).await.ok()?;
        let error = socket.recv(&mut [0; 1]).await.err()?;
        (error.kind() == io::ErrorKind::ConnectionRefused).then_some(())
    };
    if refused.await.is_none() {
        std::future::pending::<()>().await;
    }
    JoinError::NothingListens { peer }
}

fn not_connected(peer: SocketAddr, error: quinn::ConnectionError) -> JoinError {
    use quinn::ConnectionError::{ApplicationClosed, ConnectionClosed, TimedOut, VersionMismatch};
    match error {
        TimedOut => JoinError::Unreachable { peer },
        VersionMismatch => JoinError::NotHaclusterd { peer, what: "different QUIC version".into() },
        ConnectionClosed(close) if u64::from(close.error_code) == NO_SUCH_PROTOCOL => {
            JoinError::NotHaclusterd { peer, what: "unknown protocol".into() }
        }
        ApplicationClosed(close) if close.error_code == BUSY => JoinError::Busy { peer },
        other => JoinError::NotHaclusterd { peer, what: other.to_string() },
    }
}
