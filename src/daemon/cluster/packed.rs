//! Messages between the background threads of nodes: a byte for the kind, and JSON that is compressed with zstd.

use crate::io::cluster::quic::STREAM_MAX;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// `None`: the JSON is longer than `max` bytes, or the message does not fit into a stream.
pub(crate) fn encode(kind: u8, message: &impl Serialize, max: usize) -> Option<Vec<u8>> {
    let json = serde_json::to_vec(message).ok().filter(|json| json.len() <= max)?;
    Some([vec![kind], zstd::bulk::compress(&json, 0).ok()?].concat())
        .filter(|bytes| bytes.len() <= STREAM_MAX)
}

/// `None`: the message is malformed, or its JSON is longer than `max` bytes.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8], max: usize) -> Option<T> {
    serde_json::from_slice(&zstd::bulk::decompress(bytes.get(1..)?, max).ok()?).ok()
}
