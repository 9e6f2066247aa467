//! The node's identity: its key, and the members of its cluster.
//!
//! ```text
//! <state dir>/identity.pem   the node's private key
//! ```
//! There are no certificates. A node belongs to the cluster if its public key is in the cluster document ([`Members`]), until it is removed
//! there.

mod members;
pub mod store;
pub mod tls;

pub use members::Members;
pub use store::StoreError;

use haclusterd_proto::NodeId;
use haclusterd_proto::key::PublicKey;
use haclusterd_proto::units::BadUnit;
use ring::rand::{SecureRandom, SystemRandom};
use ring::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use store::{StateDir, read_private};

const IDENTITY_FILE: &str = "identity.pem";

/// Why a node's identity cannot be loaded, created or changed.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error(
        "this node has no identity in {}: run `haclusterd init` to create a cluster, or `haclusterd join` \
         to join one",
        .0.display()
    )]
    Missing(PathBuf),
    #[error(
        "this node already has an identity: {} is kept; to start again, stop the daemon and move {} away",
        path.display(), path.parent().unwrap_or(path).display()
    )]
    Exists { path: PathBuf },
    #[error("{} is damaged ({what}): restore it from a backup, or move it away and join again", path.display())]
    Damaged { path: PathBuf, what: String },
    #[error(transparent)]
    Name(#[from] BadUnit),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("a cryptographic operation failed, which is a bug in haclusterd: {0}")]
    Ours(String),
}

impl IdentityError {
    pub(super) fn ours(error: impl fmt::Display) -> IdentityError {
        IdentityError::Ours(error.to_string())
    }
}

/// A node's key.
pub struct Identity {
    pub node: NodeId,
    /// The other members. Only their keys are accepted.
    pub members: Members,
    key: EcdsaKeyPair,
    /// The private key (PKCS#8, DER).
    der: Vec<u8>,
    public: PublicKey,
    tls_key: Arc<CertifiedKey>,
}

/// Fails if the directory already has an identity.
pub fn refuse_existing(dir: &Path) -> Result<(), IdentityError> {
    let path = dir.join(IDENTITY_FILE);
    if path.symlink_metadata().is_ok() { Err(IdentityError::Exists { path }) } else { Ok(()) }
}

impl Identity {
    /// Creates a key. Does not save it.
    pub fn generate() -> Result<Identity, IdentityError> {
        let key = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, &SystemRandom::new());
        Identity::new(key.map_err(IdentityError::ours)?.as_ref())
    }

    /// Loads the identity from the state directory.
    ///
    /// # Errors
    /// If the file is missing, damaged or readable by other users.
    pub fn load(dir: &Path) -> Result<Identity, IdentityError> {
        let path = dir.join(IDENTITY_FILE);
        let pem = read_private(&path)?.ok_or_else(|| IdentityError::Missing(dir.into()))?;
        let der = PrivatePkcs8KeyDer::from_pem_slice(&pem);
        let identity = der.map_err(IdentityError::ours).and_then(|der| Identity::new(der.secret_pkcs8_der()));
        identity.map_err(|error| IdentityError::Damaged { path, what: error.to_string() })
    }

    fn new(der: &[u8]) -> Result<Identity, IdentityError> {
        let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, der, &SystemRandom::new());
        let key = key.map_err(IdentityError::ours)?;
        let signing_key = rustls::crypto::ring::sign::any_ecdsa_type(&PrivateKeyDer::Pkcs8(der.into()));
        let signing_key = signing_key.map_err(IdentityError::ours)?;
        let spki =
            signing_key.public_key().ok_or_else(|| IdentityError::ours("the key has no public part"))?;
        let public = PublicKey::new(&spki).ok_or_else(|| IdentityError::ours("not an ECDSA P-256 key"))?;
        assert!(spki.ends_with(key.public_key().as_ref()), "both come from the same private key");
        // With raw public keys (RFC 7250), the key takes the place of the certificate.
        let tls_key = CertifiedKey::new(vec![CertificateDer::from(spki.to_vec())], signing_key);
        Ok(Identity {
            node: public.node(),
            members: Members::default(),
            key,
            der: der.to_vec(),
            public,
            tls_key: Arc::new(tls_key),
        })
    }

    /// Saves the key in a state directory that has none yet.
    pub fn save(&self, state: &StateDir) -> Result<(), IdentityError> {
        let base64 = data_encoding::BASE64.encode(&self.der);
        let lines: Vec<&str> =
            base64.as_bytes().chunks(64).filter_map(|line| std::str::from_utf8(line).ok()).collect();
        let pem = format!("-----BEGIN PRIVATE KEY-----\n{}\n-----END PRIVATE KEY-----\n", lines.join("\n"));
        state.create(IDENTITY_FILE, pem.as_bytes()).map_err(|error| match error {
            StoreError::Exists(path) => IdentityError::Exists { path },
            other => other.into(),
        })
    }

    #[must_use]
    pub fn public_key(&self) -> &PublicKey {
        &self.public
    }

    /// Signs with the node's key (ECDSA P-256 with SHA-256).
    #[must_use]
    pub fn sign(&self, message: &[u8]) -> Vec<u8> {
        let signature = self.key.sign(&SystemRandom::new(), message);
        signature.expect("the kernel has random bytes after boot").as_ref().to_vec()
    }

    /// Derives a secret from the node's key. Only this node can compute it, and it stays the same after a restart.
    /// Each `purpose` gives a different secret.
    #[must_use]
    pub fn secret(&self, purpose: &[u8]) -> [u8; 32] {
        let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &self.der);
        let mut secret = [0; 32];
        secret.copy_from_slice(ring::hmac::sign(&key, purpose).as_ref());
        secret
    }

    /// Members that know this key can connect to this node while outsiders flood it. Gossip sends it to them.
    #[must_use]
    pub fn dial_key(&self) -> [u8; 16] {
        let secret = self.secret(b"haclusterd dial key v1");
        std::array::from_fn(|at| secret[at])
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Identity(node {}, key hidden)", self.node)
    }
}

/// Random bytes from the kernel.
///
/// # Panics
/// Never, once the system is up.
#[must_use]
pub fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).expect("the kernel has random bytes after boot");
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    fn fresh() -> (tempfile::TempDir, Identity) {
        let dir = tempfile::tempdir().unwrap();
        let identity = Identity::generate().unwrap();
        identity.save(&StateDir::lock(dir.path()).unwrap()).unwrap();
        (dir, identity)
    }

    #[test]
    fn load_returns_what_was_saved() {
        let (dir, made) = fresh();
        let loaded = Identity::load(dir.path()).unwrap();
        assert_eq!((loaded.node, loaded.public_key()), (made.node, made.public_key()));
        assert_eq!(loaded.secret(b"a"), made.secret(b"a"));
        let mode = fs::metadata(dir.path().join(IDENTITY_FILE)).unwrap().permissions().mode();
        assert_eq!(mode & 0o7777, 0o600);
    }

    #[test]
    fn signatures_are_only_valid_for_their_key_and_message() {
        let (one, other) = (Identity::generate().unwrap(), Identity::generate().unwrap());
        let signature = one.sign(b"m");
        assert!(one.public_key().verifies(b"m", &signature));
        assert!(
            !one.public_key().verifies(b"n", &signature) && !other.public_key().verifies(b"m", &signature)
        );
    }

    #[test]
    fn identity_is_never_replaced_and_damage_is_reported() {
        let (dir, identity) = fresh();
        assert!(matches!(refuse_existing(dir.path()), Err(IdentityError::Exists { .. })));
        let saved = identity.save(&StateDir::lock(dir.path()).unwrap());
        assert!(matches!(saved, Err(IdentityError::Exists { .. })));
        StateDir::lock(dir.path()).unwrap().replace(IDENTITY_FILE, b"rubbish").unwrap();
        let error = Identity::load(dir.path()).unwrap_err().to_string();
        assert!(error.contains(IDENTITY_FILE) && error.contains("backup"), "{error}");
    }

    #[test]
    fn secrets_depend_on_the_key_and_the_purpose() {
        let (one, other) = (Identity::generate().unwrap(), Identity::generate().unwrap());
        assert_ne!(one.secret(b"a"), one.secret(b"b"));
        assert_ne!(one.secret(b"a"), other.secret(b"a"));
    }
}
