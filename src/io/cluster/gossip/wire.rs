//! Reads and writes chitchat's messages (0.11.2, protocol version 0), before chitchat itself reads them.
//!
//! ```text
//! message  = 45139u16 0u8 ( 0u8 digest str         SYN, with the cluster's id
//!                         | 1u8 digest delta       SYN-ACK
//!                         | 2u8 delta              ACK
//!                         | 3u8 )                  BAD-CLUSTER
//! digest   = count:u16 { id heartbeat:u64 gc:u64 version:u64 }
//! delta    = { 1u8 len:u16 zstd | 2u8 len:u16 plain } 0u8, whose contents joined are
//!            { 0u8 id gc:u64 from:u64 | 1u8 key:str value:str version:u64 status:u8 | 2u8 version:u64 }
//! id       = node:str generation:u64 ( 4u8 [u8; 4] | 6u8 [u8; 16] ) port:u16
//! str      = len:u16 UTF-8                         all integers are little-endian
//! ```
//! chitchat does not check its input well enough for untrusted peers:
//!
//! - A key that begins with a two-byte character ends its task. So does a version that is lower than an earlier one
//!   of the same delta.
//! - A compressed block may be a thousand times larger than the message.
//! - It accepts any version, heartbeat or deletion that a peer sends.
//!
//! So everything that arrives is first read into a [`Message`], which cannot represent any of these, and is then
//! written again for chitchat.

use super::Fault;
use bytes::{Buf, TryGetError};
use haclusterd_proto::NodeId;
use haclusterd_proto::member::MAX_TEXT;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// The only key that members use.
pub(crate) const KEY: &str = "record";
/// Maximum message size in bytes, the same as chitchat's. It also limits a digest to about 900 IDs.
pub(crate) const MAX_MESSAGE: usize = 65_507;
/// Maximum size of a decompressed block in bytes. chitchat uses blocks of this size.
const MAX_BLOCK: usize = 16_384;
/// Maximum number of blocks in a message, enough for the largest records of 128 members. More do not fit into a
/// message even when compressed.
const MAX_BLOCKS: usize = 64;

const MAGIC: u16 = 45_139;

/// chitchat's ID for one incarnation of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Id {
    pub node: NodeId,
    pub generation: u64,
    pub addr: SocketAddr,
}

/// A chitchat message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Message {
    Syn { cluster: String, digest: Vec<DigestEntry> },
    SynAck { digest: Vec<DigestEntry>, delta: Vec<Update> },
    Ack { delta: Vec<Update> },
    BadCluster,
}

/// The latest version that the sender has of a node's record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DigestEntry {
    pub id: Id,
    pub heartbeat: u64,
    pub version: u64,
}

/// A node's signed record, and its version in chitchat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Update {
    pub id: Id,
    pub text: String,
    pub version: u64,
}

/// Reads a message that a peer has sent.
///
/// # Errors
/// Why the message is dropped: it is too large, is not a chitchat message, or uses something that haclusterd never
/// does.
pub(crate) fn decode(bytes: &[u8]) -> Result<Message, Fault> {
    if bytes.len() > MAX_MESSAGE {
        return Err(Fault::Oversize);
    }
    let mut reader = bytes;
    if reader.try_get_u16_le()? != MAGIC || reader.try_get_u8()? != 0 {
        return Err(Fault::Undecodable);
    }
    let message = match reader.try_get_u8()? {
        0 => {
            let digest = read_digest(&mut reader)?;
            Message::Syn { cluster: read_str(&mut reader)?.to_owned(), digest }
        }
        1 => Message::SynAck { digest: read_digest(&mut reader)?, delta: read_delta(&mut reader)? },
        2 => Message::Ack { delta: read_delta(&mut reader)? },
        3 => Message::BadCluster,
        _ => return Err(Fault::Undecodable),
    };
    if reader.is_empty() { Ok(message) } else { Err(Fault::Undecodable) }
}

fn read_digest(reader: &mut &[u8]) -> Result<Vec<DigestEntry>, Fault> {
    let count = reader.try_get_u16_le()?;
    (0..count)
        .map(|_| {
            let id = read_id(reader)?;
            let heartbeat = reader.try_get_u64_le()?;
            let _gc = reader.try_get_u64_le()?;
            Ok(DigestEntry { id, heartbeat, version: reader.try_get_u64_le()? })
        })
        .collect()
}

fn read_delta(reader: &mut &[u8]) -> Result<Vec<Update>, Fault> {
    let plain = unpack(reader)?;
    let mut reader = plain.as_slice();
    let mut delta: Vec<Update> = Vec::new();
    let mut current: Option<Id> = None;
    while !reader.is_empty() {
        match reader.try_get_u8()? {
            0 => {
                current = Some(read_id(&mut reader)?);
                let (_gc, _from) = (reader.try_get_u64_le()?, reader.try_get_u64_le()?);
            }
            1 => {
                // `take`, because a node must not have a second value.
                let id = current.take().ok_or(Fault::Undecodable)?;
                delta.push(read_update(&mut reader, id)?);
            }
            // A node without a record: there is nothing to read.
            2 => _ = reader.try_get_u64_le()?,
            _ => return Err(Fault::Undecodable),
        }
    }
    Ok(delta)
}

fn read_update(reader: &mut &[u8], id: Id) -> Result<Update, Fault> {
    let (key, value) = (read_str(reader)?, read_str(reader)?);
    let version = reader.try_get_u64_le()?;
    // A status other than 0 is a deletion, which haclusterd never sends.
    if key != KEY || reader.try_get_u8()? != 0 {
        return Err(Fault::ForeignKey);
    }
    if value.len() > MAX_TEXT {
        return Err(Fault::Oversize);
    }
    Ok(Update { id, text: value.to_owned(), version })
}

/// Decompresses the blocks of a delta and joins them.
fn unpack(reader: &mut &[u8]) -> Result<Vec<u8>, Fault> {
    let mut plain = Vec::new();
    let mut block = vec![0; MAX_BLOCK];
    for _ in 0..=MAX_BLOCKS {
        let kind = reader.try_get_u8()?;
        if kind == 0 {
            return Ok(plain);
        }
        let packed = read_bytes(reader)?;
        match kind {
            1 => {
                let len = zstd::bulk::decompress_to_buffer(packed, &mut block[..])
                    .map_err(|_| Fault::Undecodable)?;
                plain.extend_from_slice(&block[..len]);
            }
            2 if packed.len() <= MAX_BLOCK => plain.extend_from_slice(packed),
            _ => return Err(Fault::Undecodable),
        }
    }
    Err(Fault::Oversize)
}

impl From<TryGetError> for Fault {
    fn from(_: TryGetError) -> Fault {
        Fault::Undecodable
    }
}

/// Reads bytes that follow their length.
fn read_bytes<'a>(reader: &mut &'a [u8]) -> Result<&'a [u8], Fault> {
    let len = usize::from(reader.try_get_u16_le()?);
    reader.split_off(..len).ok_or(Fault::Undecodable)
}

fn read_str<'a>(reader: &mut &'a [u8]) -> Result<&'a str, Fault> {
    std::str::from_utf8(read_bytes(reader)?).map_err(|_| Fault::Undecodable)
}

fn read_id(reader: &mut &[u8]) -> Result<Id, Fault> {
    let node = read_str(reader)?.parse().map_err(|_| Fault::Undecodable)?;
    let generation = reader.try_get_u64_le()?;
    let ip: IpAddr = match reader.try_get_u8()? {
        4 => Ipv4Addr::from_bits(reader.try_get_u32()?).into(),
        6 => Ipv6Addr::from_bits(reader.try_get_u128()?).into(),
        _ => return Err(Fault::Undecodable),
    };
    Ok(Id { node, generation, addr: SocketAddr::new(ip, reader.try_get_u16_le()?) })
}

/// Writes a message for chitchat, without compression.
#[must_use]
pub(crate) fn encode(message: &Message) -> Vec<u8> {
    let mut out = MAGIC.to_le_bytes().to_vec();
    out.push(0);
    match message {
        Message::Syn { cluster, digest } => {
            out.push(0);
            write_digest(&mut out, digest);
            write_str(&mut out, cluster);
        }
        Message::SynAck { digest, delta } => {
            out.push(1);
            write_digest(&mut out, digest);
            write_delta(&mut out, delta);
        }
        Message::Ack { delta } => {
            out.push(2);
            write_delta(&mut out, delta);
        }
        Message::BadCluster => out.push(3),
    }
    out
}

fn write_digest(out: &mut Vec<u8>, digest: &[DigestEntry]) {
    let count = u16::try_from(digest.len()).unwrap_or(u16::MAX);
    out.extend(count.to_le_bytes());
    for entry in digest.iter().take(count.into()) {
        write_id(out, &entry.id);
        for number in [entry.heartbeat, 0, entry.version] {
            out.extend(number.to_le_bytes());
        }
    }
}

fn write_delta(out: &mut Vec<u8>, delta: &[Update]) {
    let mut plain = Vec::new();
    for update in delta {
        plain.push(0);
        write_id(&mut plain, &update.id);
        plain.extend([0; 16]);
        plain.push(1);
        write_str(&mut plain, KEY);
        write_str(&mut plain, &update.text);
        plain.extend(update.version.to_le_bytes());
        plain.push(0);
    }
    for block in plain.chunks(MAX_BLOCK) {
        out.push(2);
        out.extend((block.len() as u16).to_le_bytes());
        out.extend(block);
    }
    out.push(0);
}

fn write_id(out: &mut Vec<u8>, id: &Id) {
    write_str(out, &id.node.to_string());
    out.extend(id.generation.to_le_bytes());
    match id.addr.ip() {
        IpAddr::V4(ip) => {
            out.push(4);
            out.extend(ip.octets());
        }
        IpAddr::V6(ip) => {
            out.push(6);
            out.extend(ip.octets());
        }
    }
    out.extend(id.addr.port().to_le_bytes());
}

/// `text` is never longer than 65,535 bytes: keys and IDs are short, and values are limited.
fn write_str(out: &mut Vec<u8>, text: &str) {
    out.extend((text.len() as u16).to_le_bytes());
    out.extend(text.as_bytes());
}

#[cfg(test)]
#[path = "wire_tests.rs"]
mod tests;
