//! Tests joins, and who may connect to a member, with real QUIC endpoints on 127.0.0.1.

use haclusterd::engine::membership;
use haclusterd::io::cluster::identity::store::StateDir;
use haclusterd::io::cluster::identity::tls::{self, Protocol, SERVER_NAME};
use haclusterd::io::cluster::identity::{Identity, IdentityError, random};
use haclusterd::io::cluster::join::{JoinError, JoinServer, Joined, NodeRequest, Offer, join};
use haclusterd::io::cluster::state::load_cluster;
use haclusterd_proto::codec;
use haclusterd_proto::document::{Document, Member, ProvenDocument};
use haclusterd_proto::join::{EXPORTER_LABEL, JoinRefusal, JoinReply, JoinRequest, mask_secret};
use haclusterd_proto::token::{Token, TokenId, TokenRecord};
use haclusterd_proto::{ClusterId, NodeId, Role};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};
use tempfile::TempDir;

const LOCALHOST: &str = "127.0.0.1:0";

/// The properties of a new token.
#[derive(Clone)]
struct Wanted {
    ttl_s: u64,
    node: Option<String>,
    role: Role,
}

/// A cluster of one member, which answers on 127.0.0.1 like the daemon.
struct Node {
    identity: Arc<Identity>,
    document: Arc<Mutex<ProvenDocument>>,
    server: Arc<JoinServer>,
    address: SocketAddr,
    /// Number of connections of members.
    members: Arc<AtomicU64>,
    _endpoint: quinn::Endpoint,
}

fn now() -> u64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs()
}

impl Node {
    async fn first() -> Node {
        let identity = Arc::new(Identity::generate().unwrap());
        let member =
            Member { key: identity.public_key(), name: "lb1".into(), role: Role::Member, state_id: 1 };
        let document = ProvenDocument::first(Document::first(ClusterId(random()), member));
        identity.members.update(Arc::new(document.document.clone()));
        let document = Arc::new(Mutex::new(document));
        let tokens = document.clone();
        let key = move |id| {
            let newest = tokens.lock().unwrap();
            newest.document.tokens.iter().find(|token| token.id == id).map(|token| token.key.clone())
        };
        let (admitted, members) = (document.clone(), identity.members.clone());
        let admit = move |member: Member, token, _| {
            let mut newest = admitted.lock().unwrap();
            let result = membership::admit(&newest.document, &member, token, &[], now()).map(|next| {
                if let Some(next) = next {
                    *newest = newest.next(next, Vec::new());
                }
                members.update(Arc::new(newest.document.clone()));
                newest.clone()
            });
            Box::pin(async move { result }) as futures::future::BoxFuture<'static, _>
        };
        let offer =
            |_| Offer { peers: vec!["10.0.0.1:7946".parse().unwrap()], settings: "ttl = \"500ms\"".into() };
        let server = Arc::new(JoinServer::new(Box::new(key), Box::new(admit), Box::new(offer)));
        let config = tls::server_config(&identity).unwrap();
        let endpoint = quinn::Endpoint::server(config, LOCALHOST.parse().unwrap()).unwrap();
        let address = endpoint.local_addr().unwrap();
        let members = Arc::<AtomicU64>::default();
        let node = Node { identity, document, server, address, members, _endpoint: endpoint.clone() };
        let (server, members, known) =
            (node.server.clone(), node.members.clone(), node.identity.members.clone());
        tokio::spawn(async move {
            while let Some(incoming) = endpoint.accept().await {
                let (server, members, known) = (server.clone(), members.clone(), known.clone());
                tokio::spawn(async move {
                    let Ok(connection) = incoming.await else { return };
                    match tls::protocol_of(&connection).unwrap() {
                        Protocol::Join => {
                            assert!(tls::peer_of(&connection, &known).is_none());
                            server.serve(connection).await;
                        }
                        Protocol::Cluster => {
                            let Some((name, _)) =
                                tls::peer_of(&connection, &known).and_then(|node| known.get(node))
                            else {
                                return connection.close(1u8.into(), b"no member");
                            };
                            members.fetch_add(1, Relaxed);
                            let mut send = connection.open_uni().await.unwrap();
                            send.write_all(name.as_bytes()).await.unwrap();
                            send.finish().unwrap();
                            connection.closed().await;
                        }
                    }
                });
            }
        });
        node
    }

    fn change(&self, edit: impl FnOnce(&Document) -> Result<Option<Document>, String>) {
        let mut newest = self.document.lock().unwrap();
        let next = edit(&newest.document).unwrap().unwrap();
        *newest = newest.next(next, Vec::new());
    }

    fn token(&self, Wanted { ttl_s, node, role }: Wanted) -> Token {
        let token = Token { id: TokenId(random()), secret: random() };
        let record = TokenRecord::new(&token, now(), ttl_s, 1, node, role);
        self.change(|document| membership::add_token(document, &record, now()));
        token
    }

    /// Joins a new node with an empty directory through this node.
    async fn join(&self, name: &str, token: &Token) -> (TempDir, Result<Joined, JoinError>) {
        join_at(self.address, name, token).await
    }

    async fn refusal(&self, name: &str, token: &Token) -> JoinRefusal {
        let begun = Instant::now();
        let (dir, joined) = self.join(name, token).await;
        assert!(begun.elapsed() < Duration::from_secs(3), "a refusal is immediate");
        assert!(matches!(Identity::load(dir.path()), Err(IdentityError::Missing(_))), "nothing was saved");
        assert!(!dir.path().join("identity.join.pem").exists());
        match joined {
            Err(JoinError::Refused(refusal)) => refusal,
            other => panic!("{other:?}"),
        }
    }
}

async fn join_at(peer: SocketAddr, name: &str, token: &Token) -> (TempDir, Result<Joined, JoinError>) {
    let dir = tempfile::tempdir().unwrap();
    let joined = join(peer, LOCALHOST.parse().unwrap(), token, node(name, dir.path())).await;
    (dir, joined)
}

fn node(name: &str, dir: &Path) -> NodeRequest {
    NodeRequest {
        name: name.into(),
        role: Role::Member,
        listen: "10.0.0.2:7946".parse().unwrap(),
        state_dir: dir.into(),
    }
}

fn wanted() -> Wanted {
    Wanted { ttl_s: 60, node: None, role: Role::Member }
}

#[tokio::test]
async fn joined_node_can_connect_as_a_member() {
    let first = Node::first().await;
    let (dir, joined) = first.join("lb2", &first.token(wanted())).await;
    let joined = joined.unwrap();
    assert_eq!(joined.settings, "ttl = \"500ms\"");
    assert_eq!(joined.peers, [first.address, "10.0.0.1:7946".parse().unwrap()]);
    let loaded = Identity::load(dir.path()).unwrap();
    assert_eq!(loaded.node, joined.identity.node);
    let stored = load_cluster(dir.path()).unwrap().newest;
    assert_eq!((&stored.document, stored.document.name_of(loaded.node)), (&joined.document, "lb2".into()));
    loaded.members.update(Arc::new(stored.document));
    let mode = dir.path().join("identity.pem").metadata().unwrap().permissions().mode();
    assert_eq!(mode & 0o7777, 0o600);

    let endpoint = quinn::Endpoint::client(LOCALHOST.parse().unwrap()).unwrap();
    let config = tls::client_config(&loaded).unwrap();
    let connection = endpoint.connect_with(config, first.address, SERVER_NAME).unwrap().await.unwrap();
    assert_eq!(tls::peer_of(&connection, &loaded.members), Some(first.identity.node));
    let seen_as = connection.accept_uni().await.unwrap().read_to_end(100).await.unwrap();
    assert_eq!(seen_as, b"lb2");
}

#[tokio::test]
async fn unusable_tokens_are_refused_with_the_reason() {
    let first = Node::first().await;

    let used = first.token(wanted());
    first.join("lb2", &used).await.1.unwrap();
    assert_eq!(first.refusal("lb3", &used).await, JoinRefusal::Used { by: Some("lb2".into()) });

    let revoked = first.token(wanted());
    first.change(|document| membership::revoke_token(document, revoked.id, now()));
    assert_eq!(first.refusal("lb3", &revoked).await, JoinRefusal::Revoked);

    let bound = first.token(Wanted { node: Some("lb4".into()), ..wanted() });
    assert_eq!(first.refusal("lb3", &bound).await, JoinRefusal::WrongName { bound_to: "lb4".into() });

    let witness = first.token(Wanted { role: Role::Witness, ..wanted() });
    assert_eq!(first.refusal("lb3", &witness).await, JoinRefusal::WrongRole { allowed: Role::Witness });

    let good = first.token(wanted());
    let guessed = Token { secret: [0; 16], ..good.clone() };
    assert_eq!(first.refusal("lb3", &guessed).await, JoinRefusal::BadProof);

    let short = first.token(Wanted { ttl_s: 1, ..wanted() });
    tokio::time::sleep(Duration::from_millis(2100)).await;
    assert!(matches!(first.refusal("lb3", &short).await, JoinRefusal::Expired { ago_s: 0..=5 }));

    first.join("lb3", &good).await.1.unwrap();
}

#[tokio::test]
async fn name_belongs_to_one_node() {
    let first = Node::first().await;
    let (_dir, joined) = first.join("lb2", &first.token(wanted())).await;
    let taken = JoinRefusal::NameTaken { by: joined.unwrap().identity.node };
    assert_eq!(first.refusal("lb2", &first.token(wanted())).await, taken);
    let own = JoinRefusal::NameTaken { by: first.identity.node };
    assert_eq!(first.refusal("lb1", &first.token(wanted())).await, own);
}

#[tokio::test]
async fn token_of_another_cluster_is_not_accepted() {
    let (ours, theirs) = (Node::first().await, Node::first().await);
    assert_eq!(ours.refusal("lb2", &theirs.token(wanted())).await, JoinRefusal::UnknownToken);
}

#[tokio::test]
async fn closed_port_is_noticed_at_once() {
    let first = Node::first().await;
    let closed = std::net::UdpSocket::bind(LOCALHOST).unwrap().local_addr().unwrap();
    let begun = Instant::now();
    let (_dir, joined) = join_at(closed, "lb2", &first.token(wanted())).await;
    assert!(matches!(joined, Err(JoinError::NothingListens { .. })), "{joined:?}");
    assert!(begun.elapsed() < Duration::from_secs(1));
}

#[tokio::test]
async fn join_through_a_silent_peer_times_out() {
    let first = Node::first().await;
    let silent = std::net::UdpSocket::bind(LOCALHOST).unwrap();
    let (_dir, joined) = join_at(silent.local_addr().unwrap(), "lb2", &first.token(wanted())).await;
    assert!(matches!(joined, Err(JoinError::Unreachable { .. })), "{joined:?}");
}

#[tokio::test]
async fn existing_identity_is_noticed_before_the_token_is_used() {
    let first = Node::first().await;
    let token = first.token(wanted());
    let dir = tempfile::tempdir().unwrap();
    Identity::generate().unwrap().save(&StateDir::lock(dir.path()).unwrap()).unwrap();
    let joined = join(first.address, LOCALHOST.parse().unwrap(), &token, node("lb2", dir.path())).await;
    let error = joined.unwrap_err();
    assert!(matches!(error, JoinError::Identity(IdentityError::Exists { .. })), "{error:?}");
    first.join("lb2", &token).await.1.unwrap();
}

/// Has the cluster admit lb2, which then cannot store the cluster document. Returns its directory and its ID.
async fn fail_after_admission(first: &Node, token: &Token) -> (TempDir, NodeId) {
    let dir = tempfile::tempdir().unwrap();
    let obstacle = dir.path().join(".cluster.json.tmp");
    std::fs::create_dir(&obstacle).unwrap();

    let joined = join(first.address, LOCALHOST.parse().unwrap(), token, node("lb2", dir.path())).await;
    let error = joined.unwrap_err().to_string();
    assert!(error.contains("cluster.json") && error.contains("repeat the command"), "{error}");

    std::fs::remove_dir(obstacle).unwrap();
    let admitted = first.document.lock().unwrap().document.named("lb2").unwrap().node();
    (dir, admitted)
}

#[tokio::test]
async fn join_whose_answer_was_not_stored_can_be_repeated_with_the_used_token() {
    let first = Node::first().await;
    let token = first.token(wanted());
    let (dir, admitted) = fail_after_admission(&first, &token).await;

    join(first.address, LOCALHOST.parse().unwrap(), &token, node("lb2", dir.path())).await.unwrap();
    assert_eq!(Identity::load(dir.path()).unwrap().node, admitted);
    assert!(!dir.path().join("identity.join.pem").exists());
}

#[tokio::test]
async fn unfinished_join_takes_a_new_key_after_a_removal_or_with_another_name() {
    for (name, is_removed) in [("lb2", true), ("lb3", false)] {
        let first = Node::first().await;
        let (dir, admitted) = fail_after_admission(&first, &first.token(wanted())).await;
        if is_removed {
            let document = &mut first.document.lock().unwrap().document;
            document.members.retain(|member| member.node() != admitted);
            document.voters.removed.push(admitted);
        }

        let token = first.token(wanted());
        let joined = join(first.address, LOCALHOST.parse().unwrap(), &token, node(name, dir.path())).await;
        assert_ne!(joined.unwrap().identity.node, admitted, "{name}");
    }
}

async fn send_changed_request(
    first: &Node,
    token: &Token,
    change: impl FnOnce(&mut JoinRequest),
) -> JoinReply {
    send_request(first, token, Some(token.secret), change).await
}

/// Sends a join request without the normal client, after `change` has changed it, and returns the reply.
async fn send_request(
    first: &Node,
    token: &Token,
    secret: Option<[u8; 16]>,
    change: impl FnOnce(&mut JoinRequest),
) -> JoinReply {
    let config = tls::client_config_for_join(&Identity::generate().unwrap()).unwrap();
    let endpoint = quinn::Endpoint::client(LOCALHOST.parse().unwrap()).unwrap();
    let connection = endpoint.connect_with(config, first.address, SERVER_NAME).unwrap().await.unwrap();
    let mut exporter = [0; 32];
    connection.export_keying_material(&mut exporter, EXPORTER_LABEL, &[]).unwrap();
    let request = JoinRequest {
        version: "0".into(),
        name: "lb2".into(),
        role: Role::Member,
        listen: LOCALHOST.parse().unwrap(),
        token: token.id,
        proof: [0; 32],
    };
    let mut request = request.proven(&token.key(), &exporter);
    change(&mut request);

    let mut bytes = codec::encode(&request, codec::MAX).unwrap();
    bytes.extend(secret.into_iter().flat_map(|secret| mask_secret(secret, &token.key(), &exporter)));
    send_raw(&connection, &bytes).await
}

async fn send_raw(connection: &quinn::Connection, bytes: &[u8]) -> JoinReply {
    let (mut send, mut receive) = connection.open_bi().await.unwrap();
    send.write_all(bytes).await.unwrap();
    send.finish().unwrap();
    codec::decode(&receive.read_to_end(codec::MAX).await.unwrap()).unwrap()
}

#[tokio::test]
async fn changed_request_is_refused_and_does_not_use_the_token() {
    let first = Node::first().await;
    let token = first.token(wanted());
    let refused = |reply| matches!(reply, JoinReply::Refused(JoinRefusal::BadProof));
    assert!(refused(send_changed_request(&first, &token, |request| request.proof[0] ^= 1).await));
    assert!(refused(send_changed_request(&first, &token, |request| request.name = "lb3".into()).await));
    assert_eq!(first.document.lock().unwrap().document.tokens[0].uses_left, 1);
    assert!(matches!(send_changed_request(&first, &token, |_| {}).await, JoinReply::Accepted { .. }));
}

#[tokio::test]
async fn key_of_a_token_is_not_enough_to_join() {
    let first = Node::first().await;
    let token = first.token(wanted());

    for secret in [None, Some([0; 16])] {
        let reply = send_request(&first, &token, secret, |_| {}).await;
        assert!(matches!(reply, JoinReply::Refused(_)), "{reply:?}");
    }
    assert_eq!(first.document.lock().unwrap().document.tokens[0].uses_left, 1);
}

#[tokio::test]
async fn unreadable_request_is_refused_and_oversized_one_disconnected() {
    let first = Node::first().await;
    let endpoint = quinn::Endpoint::client(LOCALHOST.parse().unwrap()).unwrap();
    let connect = || async {
        let config = tls::client_config_for_join(&Identity::generate().unwrap()).unwrap();
        endpoint.connect_with(config, first.address, SERVER_NAME).unwrap().await.unwrap()
    };
    for bytes in [&[][..], &[1], &[9, 9, 9], &[1; 200]] {
        let reply = send_raw(&connect().await, bytes).await;
        assert!(matches!(reply, JoinReply::Refused(JoinRefusal::BadRequest(_))), "{reply:?}");
    }
    let connection = connect().await;
    let (mut send, mut receive) = connection.open_bi().await.unwrap();
    let _ = send.write_all(&[1; 20_000]).await;
    let _ = send.finish();
    assert!(receive.read_to_end(codec::MAX).await.is_err());
    assert!(connection.closed().await.to_string().contains("too long"));
}

/// Holds 40 join connections and replaces those that are closed. Each sends its request one byte at a time.
/// `refused` counts those that were closed because there are too many.
async fn attack(address: SocketAddr, refused: Arc<AtomicU64>) {
    let endpoint = quinn::Endpoint::client("127.0.0.2:0".parse().unwrap()).unwrap();
    let hold = |_| {
        let (endpoint, refused) = (endpoint.clone(), refused.clone());
        tokio::spawn(async move {
            loop {
                let config = tls::client_config_for_join(&Identity::generate().unwrap()).unwrap();
                if let Ok(connection) = endpoint.connect_with(config, address, SERVER_NAME).unwrap().await
                    && let Ok((mut send, _receive)) = connection.open_bi().await
                {
                    while send.write_all(b"x").await.is_ok() {
                        tokio::time::sleep(Duration::from_millis(100)).await;
                    }
                    let is_busy = connection.closed().await.to_string().contains("too many joins");
                    refused.fetch_add(is_busy.into(), Relaxed);
                }
                // Limits the processor time: this process runs both sides of each handshake.
                tokio::time::sleep(Duration::from_millis(300)).await;
            }
        })
    };
    futures::future::join_all((0..40).map(hold)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_can_join_during_an_attack_on_the_join_connections() {
    let first = Node::first().await;
    let refused: Arc<AtomicU64> = Arc::default();
    let attack = tokio::spawn(attack(first.address, refused.clone()));
    tokio::time::sleep(Duration::from_secs(1)).await;
    for number in 2..7 {
        let begun = Instant::now();
        first.join(&format!("lb{number}"), &first.token(wanted())).await.1.unwrap();
        println!("joined after {:?}", begun.elapsed());
    }
    attack.abort();
    let closed = refused.load(Relaxed);
    println!("{closed} connections were closed");
    assert!(closed > 0);
}

#[tokio::test]
async fn connection_without_a_complete_request_is_closed() {
    let first = Node::first().await;
    let endpoint = quinn::Endpoint::client(LOCALHOST.parse().unwrap()).unwrap();
    let config = tls::client_config_for_join(&Identity::generate().unwrap()).unwrap();
    let idle = endpoint.connect_with(config, first.address, SERVER_NAME).unwrap().await.unwrap();
    let begun = Instant::now();
    assert!(idle.closed().await.to_string().contains("no request in time"));
    assert!(begun.elapsed() < Duration::from_secs(4));
}

#[tokio::test]
async fn member_cannot_forward_the_request_of_another_node() {
    let first = Node::first().await;
    let (_hostile_dir, hostile) = first.join("evil", &first.token(wanted())).await;
    let config = tls::server_config(&hostile.unwrap().identity).unwrap();
    let middle = quinn::Endpoint::server(config, LOCALHOST.parse().unwrap()).unwrap();
    let address = middle.local_addr().unwrap();
    let member = first.address;
    tokio::spawn(async move {
        let connection = middle.accept().await.unwrap().await.unwrap();
        let (mut send, mut receive) = connection.accept_bi().await.unwrap();
        let request = receive.read_to_end(codec::MAX).await.unwrap();
        let config = tls::client_config_for_join(&Identity::generate().unwrap()).unwrap();
        let onward = middle.connect_with(config, member, SERVER_NAME).unwrap().await.unwrap();
        let reply = send_raw(&onward, &request).await;
        send.write_all(&codec::encode(&reply, codec::MAX).unwrap()).await.unwrap();
        send.finish().unwrap();
        connection.closed().await;
    });
    let token = first.token(wanted());
    let (_dir, joined) = join_at(address, "lb2", &token).await;
    assert!(matches!(joined, Err(JoinError::Refused(JoinRefusal::BadProof))), "{joined:?}");
    first.join("lb2", &token).await.1.unwrap();
}

/// In TLS 1.3, a client is connected before the server has looked at its key.
#[tokio::test]
async fn members_protocol_requires_the_key_of_a_member() {
    let (first, other) = (Node::first().await, Node::first().await);
    // The intruder knows the other cluster's members, so it accepts the server's key.
    let intruder = Identity::generate().unwrap();
    intruder.members.update(Arc::new(first.document.lock().unwrap().document.clone()));
    for identity in [&intruder, &*other.identity] {
        identity.members.update(Arc::new(first.document.lock().unwrap().document.clone()));
        let endpoint = quinn::Endpoint::client(LOCALHOST.parse().unwrap()).unwrap();
        let config = tls::client_config(identity).unwrap();
        let connection = endpoint.connect_with(config, first.address, SERVER_NAME).unwrap().await.unwrap();
        assert!(connection.closed().await.to_string().contains("no member"));
    }
    assert_eq!(first.members.load(Relaxed), 0);
}

#[tokio::test]
async fn member_does_not_talk_to_a_server_that_is_no_member() {
    let (first, other) = (Node::first().await, Node::first().await);
    let endpoint = quinn::Endpoint::client(LOCALHOST.parse().unwrap()).unwrap();
    let config = tls::client_config(&first.identity).unwrap();
    assert!(endpoint.connect_with(config, other.address, SERVER_NAME).unwrap().await.is_err());
}
