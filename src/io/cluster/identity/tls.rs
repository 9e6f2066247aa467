//! TLS 1.3 for QUIC. Both ends present their public keys instead of certificates (RFC 7250).
//!
//! Two protocols share the port:
//! - `haclusterd/N`, for members. The client only accepts the key of a member. The server looks the client's key up after the handshake, and
//!   closes the connections of all others.
//! - `hacl-join/N`, for nodes that want to join. Each end accepts any key, and then proves that it knows the join token.
//!
//! N is a [`Level`]. Both ends offer all of their levels, so TLS chooses the highest one that they have in common.
//! They also offer those below [`Level::OLDEST`], so that a node which is too old is authenticated before it is refused.
//!
//! Session tickets, resumption and early data are disabled, so that every connection is verified.

use super::{Identity, IdentityError, Members};
use crate::config::settings::level;
use haclusterd_proto::key::PublicKey;
use haclusterd_proto::{Level, NodeId};
use quinn::crypto::rustls::{HandshakeData, QuicClientConfig, QuicServerConfig};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, SignatureScheme};
use std::sync::Arc;

/// The server name in each handshake. Nothing depends on it.
pub const SERVER_NAME: &str = "haclusterd";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    Cluster,
    Join,
}

impl Protocol {
    /// Its ALPN name at each level of this program, the highest first.
    pub(crate) fn names(self) -> impl Iterator<Item = (Level, Vec<u8>)> {
        let name = match self {
            Protocol::Cluster => "haclusterd",
            Protocol::Join => "hacl-join",
        };
        (1..=level::own().0).rev().map(move |level| (Level(level), format!("{name}/{level}").into_bytes()))
    }
}

/// The server configuration of a member. The caller sets the transport parameters.
pub fn server_config(identity: &Identity) -> Result<quinn::ServerConfig, IdentityError> {
    let builder = rustls::ServerConfig::builder_with_provider(provider());
    let builder = builder.with_protocol_versions(&[&rustls::version::TLS13]).map_err(IdentityError::ours)?;
    let key = identity.keys.clone();
    let mut config = builder.with_client_cert_verifier(Arc::new(AcceptedKeys::Any)).with_cert_resolver(key);
    config.alpn_protocols =
        Protocol::Cluster.names().chain(Protocol::Join.names()).map(|(_, name)| name).collect();
    config.send_tls13_tickets = 0;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.max_early_data_size = 0;
    let quic = QuicServerConfig::try_from(config).map_err(IdentityError::ours)?;
    let mut config = quinn::ServerConfig::with_crypto(Arc::new(quic));
    config.migration(false);
    Ok(config)
}

/// The client configuration with which a member connects to other members.
pub fn client_config(identity: &Identity) -> Result<quinn::ClientConfig, IdentityError> {
    client(identity, AcceptedKeys::Members(identity.members.clone()), Protocol::Cluster)
}

/// The client configuration of a node that wants to join.
pub fn client_config_for_join(identity: &Identity) -> Result<quinn::ClientConfig, IdentityError> {
    client(identity, AcceptedKeys::Any, Protocol::Join)
}

/// The client configuration with which a node asks any host whether it was removed.
pub(crate) fn client_config_for_notice(identity: &Identity) -> Result<quinn::ClientConfig, IdentityError> {
    client(identity, AcceptedKeys::Any, Protocol::Cluster)
}

fn client(
    identity: &Identity,
    accepted: AcceptedKeys,
    protocol: Protocol,
) -> Result<quinn::ClientConfig, IdentityError> {
    let builder = rustls::ClientConfig::builder_with_provider(provider());
    let builder = builder.with_protocol_versions(&[&rustls::version::TLS13]).map_err(IdentityError::ours)?;
    let key = identity.keys.clone();
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(accepted));
    let mut config = builder.with_client_cert_resolver(key);
    config.alpn_protocols = protocol.names().map(|(_, name)| name).collect();
    config.resumption = rustls::client::Resumption::disabled();
    config.enable_early_data = false;
    let quic = QuicClientConfig::try_from(config).map_err(IdentityError::ours)?;
    Ok(quinn::ClientConfig::new(Arc::new(quic)))
}

/// The protocol that a connection uses.
#[must_use]
pub fn protocol_of(connection: &quinn::Connection) -> Option<Protocol> {
    negotiated(connection).map(|(protocol, _)| protocol)
}

/// The highest level that both ends of a connection have, or 0 if they have none.
#[must_use]
pub(crate) fn level_of(connection: &quinn::Connection) -> Level {
    negotiated(connection).map_or(Level(0), |(_, level)| level)
}

fn negotiated(connection: &quinn::Connection) -> Option<(Protocol, Level)> {
    let chosen = connection.handshake_data()?.downcast::<HandshakeData>().ok()?.protocol?;
    [Protocol::Cluster, Protocol::Join].into_iter().find_map(|protocol| {
        protocol.names().find(|(_, name)| *name == chosen).map(|(level, _)| (protocol, level))
    })
}

/// The key at the other end. The handshake has proved that the other end has its private part.
#[must_use]
pub(crate) fn peer_key(connection: &quinn::Connection) -> Option<PublicKey> {
    let chain = connection.peer_identity()?.downcast::<Vec<CertificateDer<'static>>>().ok()?;
    PublicKey::new(chain.first()?)
}

/// The node at the other end of a connection between members. `None` also if the node has replaced that key.
#[must_use]
pub fn peer_of(connection: &quinn::Connection, members: &Members) -> Option<NodeId> {
    let is_member_protocol = protocol_of(connection) == Some(Protocol::Cluster);
    peer_key(connection).filter(|_| is_member_protocol).and_then(|key| members.node_with(&key))
}

fn provider() -> Arc<CryptoProvider> {
    // Handshakes run on the core thread. If P-384 is offered, rustls chooses it, and each one takes milliseconds.
    let kx_groups = vec![rustls::crypto::ring::kx_group::X25519];
    CryptoProvider { kx_groups, ..Arc::unwrap_or_clone(crate::io::crypto_provider()) }.into()
}

/// Which keys a handshake accepts.
#[derive(Debug)]
enum AcceptedKeys {
    Any,
    Members(Members),
}

impl AcceptedKeys {
    fn check(&self, spki: &[u8]) -> Result<(), rustls::Error> {
        let key = PublicKey::new(spki).ok_or(CertificateError::BadEncoding)?;
        match self {
            AcceptedKeys::Members(members)
                if !members.node_with(&key).is_some_and(|node| members.belongs(node)) =>
            {
                Err(CertificateError::ApplicationVerificationFailure.into())
            }
            AcceptedKeys::Any | AcceptedKeys::Members(_) => Ok(()),
        }
    }
}

/// The functions that both verifiers share: only TLS 1.3, and only ECDSA P-256 keys.
macro_rules! handshake_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            Err(rustls::Error::General("TLS 1.2 is not supported".into()))
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            key: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            let algorithms = crate::io::crypto_provider().signature_verification_algorithms;
            let key = SubjectPublicKeyInfoDer::from(key.as_ref());
            verify_tls13_signature_with_raw_key(message, &key, signature, &algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ECDSA_NISTP256_SHA256]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for AcceptedKeys {
    fn verify_server_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.check(key).map(|()| ServerCertVerified::assertion())
    }

    handshake_signatures!();
}

impl ClientCertVerifier for AcceptedKeys {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.check(key).map(|()| ClientCertVerified::assertion())
    }

    handshake_signatures!();
}
