//! The node's identity: its key, and the members of its cluster.
//!
//! ```text
//! <state dir>/identity.pem        the node's private key
//! <state dir>/identity.next.pem   the key that will replace it, until the cluster has accepted that
//! <state dir>/identity.join.pem   the key with which this host has asked to join, until it has stored the answer
//! ```
//! There are no certificates. A node belongs to the cluster if its public key is in the cluster document ([`Members`]), until it is removed
//! there.

mod keys;
mod members;
pub mod store;
pub mod tls;

pub(crate) use members::Members;
pub(crate) use store::StoreError;

use arc_swap::{ArcSwap, ArcSwapOption};
use haclusterd_proto::NodeId;
use haclusterd_proto::document::ProvenDocument;
use haclusterd_proto::key::PublicKey;
use haclusterd_proto::units::BadUnit;
use keys::{Key, Keys};
use ring::rand::{SecureRandom, SystemRandom};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use store::{StateDir, read_private};

const IDENTITY_FILE: &str = "identity.pem";
pub(super) const NEXT_FILE: &str = "identity.next.pem";
pub(super) const JOIN_FILE: &str = "identity.join.pem";

/// Why a node's identity cannot be loaded, created or changed.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error(
        "this node has no identity in {}: run `haclusterd init` to create a cluster, or `haclusterd join` \
         to join one",
        .0.display()
    )]
    Missing(PathBuf),
    #[error("this node already has an identity: {} is kept; to start over, run `haclusterd reset`", path.display())]
    Exists { path: PathBuf },
    #[error("{} is damaged ({what}): restore it from a backup; or run `haclusterd reset`, and join again with the command that `haclusterd token create --replace NAME` prints on another node", path.display())]
    Damaged { path: PathBuf, what: String },
    #[error(transparent)]
    Name(#[from] BadUnit),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("a cryptographic operation failed, which is a bug in haclusterd: {0}")]
    Ours(String),
}

impl IdentityError {
    pub(in crate::io) fn ours(error: impl fmt::Display) -> IdentityError {
        IdentityError::Ours(error.to_string())
    }
}

/// A node's key.
pub struct Identity {
    pub node: NodeId,
    /// The other members. Only their keys are accepted.
    pub members: Members,
    keys: Arc<Keys>,
    /// The key with which this process has started. Its secrets stay the same while it runs.
    first: Arc<Key>,
}

/// Fails if the directory already has an identity.
pub(crate) fn refuse_existing(dir: &Path) -> Result<(), IdentityError> {
    let path = dir.join(IDENTITY_FILE);
    if path.symlink_metadata().is_ok() { Err(IdentityError::Exists { path }) } else { Ok(()) }
}

impl Identity {
    /// Creates a key. Does not save it.
    pub fn generate() -> Result<Identity, IdentityError> {
        let key = Key::generate()?;
        Ok(Identity::new(key.public.node(), key, None))
    }

    /// Loads the identity from the state directory.
    ///
    /// # Errors
    /// If the file is missing, damaged or readable by other users.
    pub fn load(dir: &Path) -> Result<Identity, IdentityError> {
        let path = dir.join(IDENTITY_FILE);
        let pem = read_private(&path)?.ok_or_else(|| IdentityError::Missing(dir.into()))?;
        let (key, node) =
            Key::from_pem(&pem).map_err(|what| IdentityError::Damaged { path, what: what.into() })?;
        let next = read_private(&dir.join(NEXT_FILE))?.and_then(|pem| Key::from_pem(&pem).ok());
        Ok(Identity::new(node, key, next.filter(|(_, of)| *of == node).map(|(next, _)| next)))
    }

    fn new(node: NodeId, key: Key, next: Option<Key>) -> Identity {
        let first = Arc::new(key);
        let keys = Keys { present: ArcSwap::new(first.clone()), next: ArcSwapOption::from_pointee(next) };
        Identity { node, members: Members::default(), keys: Arc::new(keys), first }
    }

    /// Saves the key in a state directory that has none yet.
    pub fn save(&self, state: &StateDir) -> Result<(), IdentityError> {
        let pem = self.keys.present.load().to_pem(self.node);
        state.create(IDENTITY_FILE, pem.as_bytes()).map_err(|error| match error {
            StoreError::Exists(path) => IdentityError::Exists { path },
            other => other.into(),
        })
    }

    /// The key that [`Identity::save_for_join`] has stored. `None`: there is none, or it cannot be read.
    pub(super) fn of_unfinished_join(dir: &Path) -> Option<Identity> {
        let pem = read_private(&dir.join(JOIN_FILE)).ok()??;
        let (key, node) = Key::from_pem(&pem).ok()?;
        Some(Identity::new(node, key, None))
    }

    /// Stores the key before a cluster can admit it. That does not make the host a node.
    pub(super) fn save_for_join(&self, state: &StateDir) -> Result<(), StoreError> {
        state.replace(JOIN_FILE, self.keys.present.load().to_pem(self.node).as_bytes())
    }

    /// Makes the key of [`Identity::save_for_join`] the node's identity. That needs no further room on the disk.
    pub(super) fn finish_join(&self, state: &StateDir) -> Result<(), StoreError> {
        // Another `join` on this host may have replaced the file.
        if Identity::of_unfinished_join(state.dir()).is_none_or(|stored| stored.node != self.node) {
            self.save_for_join(state)?;
        }
        state.rename(JOIN_FILE, IDENTITY_FILE)
    }

    #[must_use]
    pub fn public_key(&self) -> PublicKey {
        self.keys.present.load().public.clone()
    }

    /// The key that waits for the cluster. `None`: there is none.
    #[must_use]
    pub(crate) fn next_key(&self) -> Option<PublicKey> {
        self.keys.next.load().as_ref().map(|next| next.public.clone())
    }

    /// Creates and stores the key that will replace the present one, unless there is one. Returns its public part.
    pub fn prepare_next_key(&self, dir: &Path) -> Result<PublicKey, IdentityError> {
        self.store_present_key(dir)?;
        let state = StateDir::lock(dir)?;
        if let Some(next) = self.next_key() {
            return Ok(next);
        }
        let next = Arc::new(self.keys.present.load().successor()?);
        state.replace(NEXT_FILE, next.to_pem(self.node).as_bytes())?;
        self.keys.next.store(Some(next.clone()));
        Ok(next.public.clone())
    }

    /// Accepts the members of a cluster document. If it has this node's next key, uses that from now on.
    pub(crate) fn follow(&self, newest: &ProvenDocument) {
        self.members.update_with_proofs(newest);
        let own = newest.document.member(self.node).map(|member| &member.key);
        if let Some(next) = self.keys.next.load_full()
            && own.is_some_and(|own| own.is_same(&next.public))
        {
            self.keys.present.store(next);
            self.keys.next.store(None);
        }
    }

    /// Makes `identity.pem` the file of a next key that is now in use. That deletes the previous key.
    pub(crate) fn store_present_key(&self, dir: &Path) -> Result<(), StoreError> {
        if !dir.join(NEXT_FILE).exists() {
            return Ok(());
        }
        let state = StateDir::lock(dir)?;
        if self.next_key().is_none() && state.path(NEXT_FILE).exists() {
            state.replace(IDENTITY_FILE, self.keys.present.load().to_pem(self.node).as_bytes())?;
            state.remove(NEXT_FILE);
        }
        Ok(())
    }

    /// Signs with the node's key (ECDSA P-256 with SHA-256).
    #[must_use]
    pub(crate) fn sign(&self, message: &[u8]) -> Vec<u8> {
        let signature = self.keys.present.load().pair.sign(&SystemRandom::new(), message);
        signature.expect("the kernel has random bytes after boot").as_ref().to_vec()
    }

    /// Derives a secret from the node's key. Only this node can compute it, and it stays the same after a restart with the same key.
    /// Each `purpose` gives a different secret.
    #[must_use]
    pub(crate) fn secret(&self, purpose: &[u8]) -> [u8; 32] {
        keys::derive(&self.first.der, purpose)
    }

    /// The secret for stateless resets and connection IDs. It stays the same with a new key.
    #[must_use]
    pub(crate) fn reset_secret(&self) -> [u8; 32] {
        self.first.reset_secret
    }

    /// Members that know this key can connect to this node while outsiders flood it. Gossip sends it to them.
    #[must_use]
    pub(crate) fn dial_key(&self) -> [u8; 16] {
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
        let dir = crate::test_support::safe_dir();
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
        StateDir::lock(dir.path()).unwrap().replace(IDENTITY_FILE, b"").unwrap();
        let error = Identity::load(dir.path()).unwrap_err().to_string();
        assert!(error.contains("the file is empty") && !error.contains("bug"), "{error}");
    }

    #[test]
    fn next_key_outlasts_a_crash_at_each_step_and_keeps_the_id() {
        use haclusterd_proto::document::{Document, Member};
        let (dir, identity) = fresh();
        let (old, node) = (identity.public_key(), identity.node);
        let next = identity.prepare_next_key(dir.path()).unwrap();
        let load = || Identity::load(dir.path()).unwrap();
        assert_eq!(
            (load().public_key(), load().prepare_next_key(dir.path()).unwrap()),
            (old.clone(), next.clone())
        );

        let member = Member {
            key: old.replaced_by(&next),
            name: "lb1".into(),
            role: haclusterd_proto::Role::Member,
            state_id: 0,
        };
        let document = ProvenDocument::first(Document::first(haclusterd_proto::ClusterId([1; 16]), member));
        let restarted = load();
        restarted.follow(&document);
        assert!(restarted.members.verify(node, b"m", &restarted.sign(b"m")));
        assert_eq!(
            (restarted.members.node_with(&next), restarted.members.node_with(&old)),
            (Some(node), None)
        );
        restarted.store_present_key(dir.path()).unwrap();
        assert_eq!((load().node, load().public_key(), load().next_key()), (node, next, None));
        assert_eq!(load().reset_secret(), identity.secret(b"haclusterd stateless reset v1"));
        assert_ne!(load().dial_key(), identity.dial_key());
    }

    #[test]
    fn secrets_depend_on_the_key_and_the_purpose() {
        let (one, other) = (Identity::generate().unwrap(), Identity::generate().unwrap());
        assert_ne!(one.secret(b"a"), one.secret(b"b"));
        assert_ne!(one.secret(b"a"), other.secret(b"a"));
    }
}
