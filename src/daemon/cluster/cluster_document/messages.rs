//! The messages about the cluster document.
//!
//! ```text
//! P message     about the next version (see `engine::consensus`), compressed with zstd
//! D document    the newest version with its proofs, compressed with zstd
//! Q question    the sender has this version: send a newer one, if there is any
//! R generation  after your last start before this one, your key was used: your state was restored from a backup or copied
//! ```
//! These are QUIC streams between members. A new version is sent to all connected members at once. Nodes also compare their versions when
//! they connect, and from time to time.

use crate::io::cluster::quic::STREAM_MAX;
use haclusterd_proto::codec;
use haclusterd_proto::document::{Document, Stamp};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io;

pub(crate) const CONSENSUS: u8 = b'P';
pub(crate) const DOCUMENT: u8 = b'D';
pub(crate) const QUESTION: u8 = b'Q';
pub(crate) const RESTORED: u8 = b'R';

/// Compares the versions of two nodes.
#[derive(Serialize, Deserialize)]
pub(crate) struct Question {
    pub stamp: Stamp,
    /// The number of the sender's present start.
    pub generation: u64,
    /// The number of its last start before that, as far as it remembers.
    pub last_generation: u64,
}

pub(super) fn question(stamp: Stamp, (generation, last_generation): (u64, u64)) -> Vec<u8> {
    encode(QUESTION, &Question { stamp, generation, last_generation }).unwrap_or_default()
}

/// Returns true if a document can be sent to other nodes.
pub(crate) fn is_short_enough(document: &Document) -> bool {
    // The proofs are added to it.
    encode(DOCUMENT, document).is_ok_and(|bytes| bytes.len() <= STREAM_MAX * 2 / 3)
}

pub(crate) fn encode(kind: u8, message: &impl Serialize) -> io::Result<Vec<u8>> {
    let bytes = codec::encode(message, codec::MAX).map_err(io::Error::other)?;
    let mut packed = zstd::bulk::compress(&bytes, 0)?;
    packed.insert(0, kind);
    Ok(packed)
}

/// Decodes a message without its first byte. `None`: it is malformed or too long.
pub(crate) fn decode<T: DeserializeOwned>(packed: &[u8]) -> Option<T> {
    codec::decode(&zstd::bulk::decompress(packed, codec::MAX).ok()?).ok()
}
