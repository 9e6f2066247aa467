//! Encodes messages: one version byte, then bincode. No other file uses bincode, which is finished but unmaintained,
//! so another encoding would change only this file.
//!
//! bincode has no field names and no defaults, so a released type never gets another field. A new level adds a variant at
//! the end of an enum instead, and only sends it to nodes of that level. `tests/released` has the bytes of all messages.
//!
//! Received bytes are not trusted. Lengths are checked against [`MAX`] before memory is allocated, and extra bytes
//! are an error. Message types must not be recursive, because bincode does not limit the depth.

use bincode::config::{Configuration, Limit, LittleEndian, Varint, standard};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Maximum length of a received message in bytes. The longest message that is sent, an accepted join, is much
/// shorter.
pub const MAX: usize = 256 * 1024;
/// First byte of each message. It never changes, because stored signatures and digests cover it. Nodes agree on their
/// [`Level`](crate::Level) in the TLS handshake instead.
pub const VERSION: u8 = 2;

const FORMAT: Configuration<LittleEndian, Varint, Limit<MAX>> = standard().with_limit::<MAX>();

/// Why a message cannot be encoded: always a bug.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EncodeError {
    /// The message is longer than its receiver allows.
    #[error("message has {len} bytes, limit {limit} (a bug in haclusterd)")]
    TooLong {
        /// Length of the message in bytes.
        len: usize,
        /// Maximum length in bytes.
        limit: usize,
    },
    /// bincode cannot encode the message. Contains bincode's reason.
    #[error("message cannot be encoded (a bug in haclusterd): {0}")]
    Unencodable(String),
}

/// Why a received message is invalid. The sender made the mistake.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The message has no bytes, not even a version.
    #[error("empty message")]
    Empty,
    /// The message has another version than [`VERSION`]. Contains its version.
    #[error("message has version {0}, expected {VERSION}")]
    Version(u8),
    /// The message is longer than [`MAX`]. Contains its length in bytes.
    #[error("message has {0} bytes, limit {MAX}")]
    TooLong(usize),
    /// bincode cannot decode the message. Contains bincode's reason.
    #[error("malformed message: {0}")]
    Malformed(String),
    /// The message is followed by extra bytes. Contains their number.
    #[error("message is followed by {0} extra bytes")]
    Trailing(usize),
}

/// Encodes a message of at most `limit` bytes, including the version byte. `limit` is the receiver's limit for this
/// kind of message.
///
/// # Errors
/// The message is longer than `limit`, or bincode cannot encode it.
pub fn encode<T: Serialize>(message: &T, limit: usize) -> Result<Vec<u8>, EncodeError> {
    let limit = limit.min(MAX);
    let mut bytes = vec![VERSION];
    // No limit is given to bincode: the length is checked below.
    bincode::serde::encode_into_std_write(message, &mut bytes, standard())
        .map_err(|error| EncodeError::Unencodable(error.to_string()))?;
    if bytes.len() > limit {
        return Err(EncodeError::TooLong { len: bytes.len(), limit });
    }
    Ok(bytes)
}

/// Decodes a message.
///
/// # Errors
/// The message has another version, is too long or malformed, or is followed by extra bytes.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let (version, body) = bytes.split_first().ok_or(DecodeError::Empty)?;
    if *version != VERSION {
        return Err(DecodeError::Version(*version));
    }
    if bytes.len() > MAX {
        return Err(DecodeError::TooLong(bytes.len()));
    }
    let (message, used) = bincode::serde::decode_from_slice(body, FORMAT)
        .map_err(|error| DecodeError::Malformed(error.to_string()))?;
    match body.len() - used {
        0 => Ok(message),
        left => Err(DecodeError::Trailing(left)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeId;
    use crate::cluster::{
        Advert, Answer, Bid, Grant, MAX_ADDRESSES, MAX_MESSAGE, MAX_REMOVED, MAX_VIPS, MAX_VOTERS, Message,
        Verdict, VoterSet, VoterSetId,
    };
    use crate::join::{JoinReply, JoinRequest};
    use crate::units::{AddrId, ClusterId, Incarnation, Priority, Term, VipId};
    use proptest::prelude::*;

    fn advert(seq: u64, vips: Vec<u64>) -> Message {
        let bid = |vip| Bid {
            vip: VipId(vip),
            priority: Some(Priority(100)),
            ready: true,
            want: true,
            holds: None,
            pinned: false,
            term: Term(7),
            addresses: vec![AddrId(1)].into(),
        };
        Message::Advert(Advert {
            incarnation: Incarnation(5),
            seq,
            voters: VoterSetId { version: 1, digest: 2 },
            session: 9,
            resumes: None,
            held_down_ms: 0,
            unhealthy: false,
            pause_s: 1,
            bids: vips.into_iter().map(bid).collect(),
        })
    }

    #[test]
    fn encoding_stays_the_same_between_releases() {
        let bytes = encode(&advert(300, vec![3]), 100).unwrap();
        assert_eq!(bytes, [2, 0, 5, 251, 44, 1, 1, 2, 9, 0, 0, 0, 1, 1, 3, 1, 100, 1, 1, 0, 0, 7, 1, 1]);
    }

    /// The longest messages that a node may send about its VIPs and the voters.
    #[test]
    fn longest_messages_can_be_sent() {
        let many = u64::from(u32::MAX);
        let by = NodeId([0xff; 16]);
        let bid = |n: usize| Bid {
            vip: VipId(u64::MAX - n as u64),
            priority: Some(Priority(254)),
            ready: true,
            want: true,
            holds: Some(Term(many)),
            pinned: false,
            term: Term(many),
            addresses: vec![AddrId(u64::MAX); MAX_ADDRESSES / MAX_VIPS].into(),
        };
        let advert = Message::Advert(Advert {
            incarnation: Incarnation(u128::MAX),
            seq: many,
            voters: VoterSetId { version: many, digest: u64::MAX },
            session: many,
            resumes: Some(Incarnation(u128::MAX)),
            held_down_ms: u32::MAX,
            unhealthy: false,
            pause_s: 1,
            bids: (0..MAX_VIPS).map(bid).collect(),
        });
        let verdict = |_| Verdict { vip: VipId(u64::MAX), term: Term(many), grant: Grant::Held { by } };
        let answer = Message::Answer(Answer {
            asker: Incarnation(u128::MAX),
            seq: many,
            incarnation: Incarnation(u128::MAX),
            voters: VoterSetId { version: many, digest: u64::MAX },
            session: many,
            lease_us: many,
            kept_us: u32::MAX,
            refusal: None,
            verdicts: (0..MAX_VIPS).map(verdict).collect(),
        });
        let some = |first: usize, count: usize| {
            (first..first + count).map(|n| NodeId((n as u128).to_be_bytes())).collect()
        };
        let set = VoterSet {
            version: many,
            voters: some(0, MAX_VOTERS),
            confirm: some(0, 2),
            witnesses: some(0, MAX_VOTERS),
            removed: some(100, MAX_REMOVED),
            ..VoterSet::first(ClusterId([0xff; 16]), by)
        };
        assert!(set.is_sound());
        encode(&set, MAX_MESSAGE - 256).unwrap();
        for message in [advert, answer] {
            encode(&message, MAX_MESSAGE - 256).unwrap();
        }
    }

    #[test]
    fn missing_and_extra_bytes_are_errors() {
        let bytes = encode(&advert(300, vec![3]), 100).unwrap();
        for cut in 0..bytes.len() {
            assert!(decode::<Message>(&bytes[..cut]).is_err(), "{cut}");
        }
        let longer = [&bytes[..], &[0]].concat();
        assert_eq!(decode::<Message>(&longer), Err(DecodeError::Trailing(1)));
    }

    #[test]
    fn other_versions_are_reported() {
        assert_eq!(decode::<Message>(&[VERSION + 1, 0, 0]), Err(DecodeError::Version(VERSION + 1)));
        assert_eq!(decode::<Message>(&[]), Err(DecodeError::Empty));
    }

    #[test]
    fn sender_and_receiver_check_limits() {
        let long = "x".repeat(MAX);
        assert!(matches!(encode(&long, 100), Err(EncodeError::TooLong { limit: 100, .. })));
        assert!(matches!(encode(&long, usize::MAX), Err(EncodeError::TooLong { limit: MAX, .. })));
        assert_eq!(decode::<String>(&vec![VERSION; MAX + 1]), Err(DecodeError::TooLong(MAX + 1)));
        // A list that claims 2^40 entries is refused before memory is allocated for it.
        let claim = [&[VERSION, 253][..], &(1u64 << 40).to_le_bytes()].concat();
        assert!(matches!(decode::<Vec<u64>>(&claim), Err(DecodeError::Malformed(_))));
    }

    proptest! {
        #[test]
        fn decoding_never_panics(mut bytes in proptest::collection::vec(any::<u8>(), 0..2000), ours: bool) {
            if let (true, Some(first)) = (ours, bytes.first_mut()) {
                *first = VERSION;
            }
            let _ = decode::<Message>(&bytes);
            let _ = decode::<JoinRequest>(&bytes);
            let _ = decode::<JoinReply>(&bytes);
        }

        #[test]
        fn messages_are_decoded_as_they_were_encoded(seq: u64, vips in proptest::collection::vec(any::<u64>(), 0..32)) {
            let message = advert(seq, vips);
            prop_assert_eq!(decode::<Message>(&encode(&message, MAX).unwrap()), Ok(message));
        }
    }
}
