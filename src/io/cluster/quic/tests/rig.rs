//! Shared by the transport's tests: a small CA, nodes with its certificates, and the events that they report.

use super::super::{Event, Events, Identify, Member, Peer, Settings, Transport, TransportError};
use haclusterd_proto::{NodeId, Role};
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

pub(crate) const NAME: &str = crate::io::cluster::identity::tls::SERVER_NAME;
pub(crate) const JOIN_ALPN: &[u8] = b"hacl-join/6";
pub(crate) const MEMBER_ALPN: &[u8] = b"haclusterd/6";
pub(crate) const OLD_JOIN_ALPN: &[u8] = b"hacl-join/5";
pub(crate) const OLD_MEMBER_ALPN: &[u8] = b"haclusterd/5";
/// The dial key of every node.
pub(crate) const DIAL_KEY: [u8; 16] = [5; 16];

pub(crate) struct Ca {
    issuer: Issuer<'static, KeyPair>,
    cert: Vec<u8>,
}

/// What a process needs to act as a node: the CA's certificate, and the node's own certificate and key.
#[derive(Clone)]
pub(crate) struct Credentials {
    pub id: NodeId,
    ca: Vec<u8>,
    cert: Vec<u8>,
    key: Vec<u8>,
}

pub(crate) struct Node {
    pub transport: Transport,
    pub id: NodeId,
    pub addr: SocketAddr,
    pub received: UnboundedReceiver<Event>,
}

impl Ca {
    pub(crate) fn new() -> Ca {
        let mut params = CertificateParams::new(vec![]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        let key = KeyPair::generate().unwrap();
        let cert = params.self_signed(&key).unwrap().der().to_vec();
        Ca { issuer: Issuer::new(params, key), cert }
    }

    pub(crate) fn credentials(&self) -> Credentials {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec![NAME.into()]).unwrap();
        let cert = params.signed_by(&key, &self.issuer).unwrap().der().to_vec();
        Credentials { id: id_of(&cert), ca: self.cert.clone(), cert, key: key.serialize_der() }
    }

    pub(crate) fn node(&self) -> Node {
        self.credentials().start(([127, 0, 0, 1], 0).into())
    }
}

impl Credentials {
    pub(crate) fn start(&self, bind: SocketAddr) -> Node {
        self.try_start(bind).unwrap()
    }

    pub(crate) fn try_start(&self, bind: SocketAddr) -> Result<Node, TransportError> {
        let (sender, received) = unbounded_channel();
        let events: Events = Arc::new(move |event| drop(sender.send(event)));
        let settings = Settings {
            bind,
            second_bind: None,
            dscp: 0,
            me: self.id,
            server: self.server(MEMBER_ALPN),
            client: self.client(MEMBER_ALPN, true),

            identify: identify(),
            reset_secret: self.id.0.repeat(2).try_into().unwrap(),
            dial_key: DIAL_KEY,
        };
        let transport = Transport::start(settings, events)?;
        let addr = transport.0.config.bind;
        Ok(Node { transport, id: self.id, addr, received })
    }

    /// An endpoint with quinn alone, which only has the level of [`OLD_MEMBER_ALPN`].
    pub(crate) fn old_endpoint(&self) -> quinn::Endpoint {
        quinn::Endpoint::server(self.server(OLD_MEMBER_ALPN), ([127, 0, 0, 1], 0).into()).unwrap()
    }

    /// Trusts this CA, but presents the certificate of another node.
    pub(crate) fn with_certificate_of(&self, other: &Credentials) -> Credentials {
        Credentials { ca: self.ca.clone(), ..other.clone() }
    }

    fn roots(&self) -> Arc<RootCertStore> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from(self.ca.clone())).unwrap();
        Arc::new(roots)
    }

    fn chain_and_key(&self) -> (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) {
        (vec![self.cert.clone().into()], PrivateKeyDer::try_from(self.key.clone()).unwrap())
    }

    fn server(&self, alpn: &[u8]) -> quinn::ServerConfig {
        let provider = crate::io::crypto_provider();
        let clients = WebPkiClientVerifier::builder_with_provider(self.roots(), provider.clone());
        let builder = rustls::ServerConfig::builder_with_provider(provider);
        let (chain, key) = self.chain_and_key();
        let mut tls = builder
            .with_protocol_versions(&[&rustls::version::TLS13])
            .unwrap()
            .with_client_cert_verifier(clients.allow_unauthenticated().build().unwrap())
            .with_single_cert(chain, key)
            .unwrap();
        tls.alpn_protocols = [alpn, OLD_MEMBER_ALPN, JOIN_ALPN, OLD_JOIN_ALPN].map(<[u8]>::to_vec).into();
        quinn::ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(tls).unwrap()))
    }

    pub(crate) fn client(&self, alpn: &[u8], with_certificate: bool) -> quinn::ClientConfig {
        let provider = crate::io::crypto_provider();
        let builder = rustls::ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .unwrap()
            .with_root_certificates(self.roots());
        let (chain, key) = self.chain_and_key();
        let mut tls = if with_certificate {
            builder.with_client_auth_cert(chain, key).unwrap()
        } else {
            builder.with_no_client_auth()
        };
        tls.alpn_protocols = vec![alpn.to_vec()];
        if alpn == MEMBER_ALPN {
            tls.alpn_protocols.push(OLD_MEMBER_ALPN.to_vec());
        }
        quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).unwrap()))
    }

    /// Connects with quinn alone, to do what the transport would not do.
    pub(crate) async fn dial(
        &self,
        to: SocketAddr,
        alpn: &[u8],
        with_certificate: bool,
    ) -> quinn::Connection {
        let endpoint = quinn::Endpoint::client(([127, 0, 0, 1], 0).into()).unwrap();
        let config = self.client(alpn, with_certificate);
        endpoint.connect_with(config, to, NAME).unwrap().await.unwrap()
    }

    pub(crate) fn save(&self, dir: &Path) {
        for (name, bytes) in [("ca", &self.ca), ("cert", &self.cert), ("key", &self.key)] {
            std::fs::write(dir.join(name), bytes).unwrap();
        }
    }

    pub(crate) fn load(dir: &Path) -> Credentials {
        let [ca, cert, key] = ["ca", "cert", "key"].map(|name| std::fs::read(dir.join(name)).unwrap());
        Credentials { id: id_of(&cert), ca, cert, key }
    }
}

impl Node {
    pub(crate) fn connect_to(&self, peers: &[&Node]) {
        let peer = |peer: &&Node| Peer { node: Some(peer.id), dial_key: Some(DIAL_KEY), ..at(peer.addr) };
        let peers: Vec<_> = peers.iter().map(peer).collect();
        self.transport.set_peers(&peers);
    }

    /// Waits for an event for which `wanted` returns a value. Drops all earlier events.
    pub(crate) async fn wait_for<T>(&mut self, what: &str, mut wanted: impl FnMut(Event) -> Option<T>) -> T {
        let search = async {
            loop {
                if let Some(found) = wanted(self.received.recv().await.unwrap()) {
                    return found;
                }
            }
        };
        let found = tokio::time::timeout(Duration::from_secs(10), search).await;
        found.unwrap_or_else(|_| panic!("timed out waiting for: {what}"))
    }

    pub(crate) async fn wait_until_connected(&mut self, of: NodeId) {
        self.wait_for("up", |event| matches!(event, Event::Up { node, .. } if node == of).then_some(()))
            .await;
    }

    pub(crate) async fn wait_until_disconnected(&mut self, of: NodeId) -> String {
        let down = |event| match event {
            Event::Down { node, reason } if node == of => Some(reason),
            _ => None,
        };
        self.wait_for("down", down).await
    }

    pub(crate) async fn next_datagram(&mut self) -> (NodeId, Vec<u8>) {
        let datagram = |event| match event {
            Event::Datagram { from, bytes } => Some((from, bytes.to_vec())),
            _ => None,
        };
        self.wait_for("a datagram", datagram).await
    }

    pub(crate) async fn next_stream(&mut self) -> (SocketAddr, Vec<u8>) {
        let stream = |event| match event {
            Event::Stream { addr, bytes, .. } => Some((addr, bytes)),
            _ => None,
        };
        self.wait_for("a stream", stream).await
    }
}

/// Any member at this address.
pub(crate) fn at(addr: SocketAddr) -> Peer {
    Peer::at(addr)
}

/// Two connected nodes. The first has dialed.
pub(crate) async fn pair(ca: &Ca) -> (Node, Node) {
    let (mut a, mut b) = (ca.node(), ca.node());
    a.connect_to(&[&b]);
    a.wait_until_connected(b.id).await;
    b.wait_until_connected(a.id).await;
    (a, b)
}

/// Waits until a condition holds, and panics after 10 s.
pub(crate) async fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(start.elapsed() < Duration::from_secs(10), "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

fn identify() -> Identify {
    Arc::new(|connection| {
        let chain = connection.peer_identity()?.downcast::<Vec<CertificateDer<'static>>>().ok()?;
        Some(Member { node: id_of(chain.first()?), role: Role::Member })
    })
}

fn id_of(cert: &[u8]) -> NodeId {
    let (_, cert) = x509_parser::parse_x509_certificate(cert).unwrap();
    let hash = ring::digest::digest(&ring::digest::SHA256, cert.public_key().raw);
    NodeId(hash.as_ref()[..16].try_into().unwrap())
}
