//! The public keys of nodes. A node's ID is the hash of its first key, so no node that joins can claim another one's ID.
//!
//! A key that replaces it carries the ID, and counts the replacements. Only a cluster document can introduce such a key.
//!
//! ```text
//! 0                      91        107          111
//! +----------------------+---------+------------+
//! | SubjectPublicKeyInfo | node ID | generation |   a first key ends after 91 bytes
//! +----------------------+---------+------------+
//! ```

use crate::units::NodeId;
use data_encoding::BASE32_NOPAD;
use ring::digest::{SHA256, digest};
use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use serde::{Deserialize, Serialize};

/// The beginning of every DER-encoded P-256 public key (SubjectPublicKeyInfo), up to the uncompressed point.
const P256_SPKI_HEAD: [u8; 26] = [
    0x30, 0x59, 0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x08, 0x2a, 0x86,
    0x48, 0xce, 0x3d, 0x03, 0x01, 0x07, 0x03, 0x42, 0x00,
];
/// Length of an uncompressed point in bytes.
const POINT: usize = 65;
/// Length of a SubjectPublicKeyInfo in bytes.
const SPKI: usize = P256_SPKI_HEAD.len() + POINT;

/// An ECDSA P-256 public key, as TLS sends it (SubjectPublicKeyInfo, DER), or as a cluster document has it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PublicKey(Vec<u8>);

impl PublicKey {
    /// Takes the place of a key that is not known yet. No signature is valid for it.
    pub const UNKNOWN: PublicKey = PublicKey(Vec::new());

    /// Returns `None` if this is not an ECDSA P-256 key.
    #[must_use]
    pub fn new(spki: &[u8]) -> Option<PublicKey> {
        let key = PublicKey(spki.to_vec());
        (key.is_sound() && spki.len() == SPKI).then_some(key)
    }

    /// `new` as the next key of this key's node.
    #[must_use]
    pub fn replaced_by(&self, new: &PublicKey) -> PublicKey {
        let generation = self.generation().saturating_add(1);
        PublicKey([new.spki(), &self.node().0, &generation.to_be_bytes()].concat())
    }

    /// The number of keys that its node has had before.
    #[must_use]
    pub fn generation(&self) -> u32 {
        self.succession().map_or(0, |(_, generation)| generation)
    }

    /// Returns true if both have the same private key.
    #[must_use]
    pub fn is_same(&self, other: &PublicKey) -> bool {
        self.spki() == other.spki()
    }

    /// The key as operators see it: its SHA-256 digest, in base 32.
    #[must_use]
    pub fn fingerprint(&self) -> String {
        BASE32_NOPAD.encode(digest(&SHA256, self.spki()).as_ref()).to_ascii_lowercase()
    }

    /// Returns true if the text has the form of a [fingerprint](PublicKey::fingerprint).
    #[must_use]
    pub fn is_fingerprint(text: &str) -> bool {
        text.len() == BASE32_NOPAD.encode_len(SHA256.output_len())
            && text.bytes().all(|it| matches!(it, b'a'..=b'z' | b'2'..=b'7'))
    }

    fn spki(&self) -> &[u8] {
        self.0.get(..SPKI).unwrap_or(&self.0)
    }

    /// `None`: this is a node's first key.
    fn succession(&self) -> Option<(NodeId, u32)> {
        let (node, generation) = self.0.get(SPKI..)?.split_first_chunk()?;
        Some((NodeId(*node), u32::from_be_bytes(generation.try_into().ok()?)))
    }

    /// Returns true if this is an ECDSA P-256 key. Received ones may not be.
    #[must_use]
    pub(crate) fn is_sound(&self) -> bool {
        self.point().is_some_and(|point| point.len() == POINT)
            && (self.0.len() == SPKI || self.generation() > 0)
    }

    fn point(&self) -> Option<&[u8]> {
        self.spki().strip_prefix(&P256_SPKI_HEAD)
    }

    /// The ID of the node that has this key.
    #[must_use]
    pub fn node(&self) -> NodeId {
        if let Some((node, _)) = self.succession() {
            return node;
        }
        let mut head = [0; 16];
        head.copy_from_slice(&digest(&SHA256, &self.0).as_ref()[..16]);
        NodeId(head)
    }

    /// Returns true if this key's owner has signed the message (ECDSA with SHA-256, DER).
    #[must_use]
    pub fn verifies(&self, message: &[u8], signature: &[u8]) -> bool {
        let Some(point) = self.point() else { return false };
        UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, point).verify(message, signature).is_ok()
    }
}
