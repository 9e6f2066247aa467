//! A node's private key, and the one that will replace it.

use super::{IdentityError, random};
use arc_swap::{ArcSwap, ArcSwapOption};
use haclusterd_proto::NodeId;
use haclusterd_proto::key::PublicKey;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair};
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::fmt;
use std::sync::Arc;

/// Begins the line with the node's ID in the file of a key that is not the node's first one.
const NODE_LINE: &str = "Node: ";
/// Begins the line with [`Key::reset_secret`] in such a file.
const RESET_LINE: &str = "Reset: ";

pub(super) struct Key {
    pub pair: EcdsaKeyPair,
    /// The private key (PKCS#8, DER).
    pub der: Vec<u8>,
    pub public: PublicKey,
    /// Derived from the node's first key, and handed on to each later one: after a restart, a node needs the secret of its
    /// previous process to reset that one's connections. Peers might otherwise keep writing to them.
    pub reset_secret: [u8; 32],
    tls: Arc<CertifiedKey>,
}

/// A secret that only the holder of this private key can compute. Each `purpose` gives a different one.
pub(super) fn derive(der: &[u8], purpose: &[u8]) -> [u8; 32] {
    let tag = ring::hmac::sign(&ring::hmac::Key::new(ring::hmac::HMAC_SHA256, der), purpose);
    std::array::from_fn(|at| tag.as_ref()[at])
}

impl Key {
    pub(crate) fn generate() -> Result<Key, IdentityError> {
        let key = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, &SystemRandom::new());
        Key::new(key.map_err(IdentityError::ours)?.as_ref())
            .ok_or_else(|| IdentityError::ours("unusable key"))
    }

    /// `None`: this is not an ECDSA P-256 key.
    fn new(der: &[u8]) -> Option<Key> {
        let pair =
            EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, der, &SystemRandom::new()).ok()?;
        let signing_key =
            rustls::crypto::ring::sign::any_ecdsa_type(&PrivateKeyDer::Pkcs8(der.into())).ok()?;
        let spki = signing_key.public_key()?.to_vec();
        assert!(spki.ends_with(pair.public_key().as_ref()), "both come from the same private key");
        let public = PublicKey::new(&spki)?;
        // With raw public keys (RFC 7250), the key takes the place of the certificate.
        let tls = Arc::new(CertifiedKey::new(vec![CertificateDer::from(spki)], signing_key));
        let reset_secret = derive(der, b"haclusterd stateless reset v1");
        Some(Key { pair, der: der.to_vec(), public, reset_secret, tls })
    }

    /// Creates the key that will replace this one.
    pub(crate) fn successor(&self) -> Result<Key, IdentityError> {
        Ok(Key { reset_secret: self.reset_secret, ..Key::generate()? })
    }

    /// Reads a key and the ID of its node.
    ///
    /// # Errors
    /// What is wrong with the file.
    pub(crate) fn from_pem(pem: &[u8]) -> Result<(Key, NodeId), &'static str> {
        if pem.trim_ascii().is_empty() {
            return Err("the file is empty");
        }
        let der = PrivatePkcs8KeyDer::from_pem_slice(pem).map_err(|_| "it has no complete private key")?;
        let mut key = Key::new(der.secret_pkcs8_der()).ok_or("its key is not an ECDSA P-256 key")?;
        let text = String::from_utf8_lossy(pem);
        let value = |start| text.lines().find_map(|line| line.strip_prefix(start));
        if let Some(hex) = value(RESET_LINE) {
            let bytes = data_encoding::HEXLOWER.decode(hex.trim().as_bytes()).unwrap_or_default();
            key.reset_secret = bytes.try_into().map_err(|_| "its reset secret is invalid")?;
        }
        let node = match value(NODE_LINE) {
            Some(node) => node.trim().parse().map_err(|_| "its node ID is invalid")?,
            None => key.public.node(),
        };
        Ok((key, node))
    }

    /// The content of the file with this key of `node`.
    pub(crate) fn to_pem(&self, node: NodeId) -> String {
        let base64 = data_encoding::BASE64.encode(&self.der);
        let lines: Vec<&str> =
            base64.as_bytes().chunks(64).filter_map(|line| std::str::from_utf8(line).ok()).collect();
        let reset = data_encoding::HEXLOWER.encode(&self.reset_secret);
        let head = if node == self.public.node() {
            String::new()
        } else {
            format!("{NODE_LINE}{node}\n{RESET_LINE}{reset}\n")
        };
        format!("{head}-----BEGIN PRIVATE KEY-----\n{}\n-----END PRIVATE KEY-----\n", lines.join("\n"))
    }
}

/// The keys with which a node can prove itself.
pub(super) struct Keys {
    pub present: ArcSwap<Key>,
    /// A key that was proposed to the cluster, but is not in this node's cluster document yet.
    pub next: ArcSwapOption<Key>,
}

impl Keys {
    /// The key for a handshake. After a crash, a node may not know whether the cluster has accepted its next key, and can
    /// only find out with the right one. So it tries both.
    fn for_handshake(&self) -> Arc<CertifiedKey> {
        let next = self.next.load_full().filter(|_| random::<1>()[0] < 128);
        next.unwrap_or_else(|| self.present.load_full()).tls.clone()
    }
}

impl ResolvesServerCert for Keys {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.for_handshake())
    }

    fn only_raw_public_keys(&self) -> bool {
        true
    }
}

impl ResolvesClientCert for Keys {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.for_handshake())
    }

    fn only_raw_public_keys(&self) -> bool {
        true
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Keys(hidden)")
    }
}
