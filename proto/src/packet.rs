//! What is sent for a [`Message`]: the whole message, or the message without a long list that the receiver already
//! has.
//!
//! The bids and verdicts for a thousand VIPs rarely change. So a long list is sent once, and after that only its
//! digest. An advert for a thousand VIPs then costs as much as one for a single VIP.

use crate::cluster::{Bid, MAX_MESSAGE, Message, Verdict};
use crate::codec::{self, DecodeError, EncodeError};
use serde::{Deserialize, Serialize};

/// Length in bytes up to which a list is always sent whole.
pub const LONG: usize = 512;

/// Identifies a list: the first 64 bits of the digest of its bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListName(u64);

/// The last lists that the sender has received from the receiver.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Have {
    /// The last long list of bids. `None`: there was none.
    pub bids: Option<ListName>,
    /// The last long list of verdicts. `None`: there was none.
    pub verdicts: Option<ListName>,
}

/// A message as it is sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Packet {
    /// The lists that the receiver can leave out of its next messages.
    pub have: Have,
    /// What the message contains of its list of bids or verdicts.
    pub list: List,
    /// The message.
    pub message: Message,
}

/// What a message contains of its list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum List {
    /// All entries, or the message has no list.
    Whole,
    /// No entry, because the list is this one.
    Same(ListName),
}

/// An entry of a list.
pub trait Entry: Sized {
    /// The digest of a list. `None`: the list is so short that it is always sent whole.
    ///
    /// # Errors
    /// The list does not fit into a message.
    fn name_of(list: &[Self]) -> Result<Option<ListName>, EncodeError>;
}

// The functions that encode and decode lists are not generic. So they are compiled with this crate, for speed.

impl Entry for Bid {
    fn name_of(list: &[Bid]) -> Result<Option<ListName>, EncodeError> {
        ListName::of(list)
    }
}

impl Entry for Verdict {
    fn name_of(list: &[Verdict]) -> Result<Option<ListName>, EncodeError> {
        ListName::of(list)
    }
}

impl Packet {
    /// # Errors
    /// The packet is longer than [`MAX_MESSAGE`].
    pub fn encode(&self) -> Result<Vec<u8>, EncodeError> {
        codec::encode(self, MAX_MESSAGE)
    }

    /// # Errors
    /// See [`codec::decode`].
    pub fn decode(bytes: &[u8]) -> Result<Packet, DecodeError> {
        codec::decode(bytes)
    }
}

impl ListName {
    fn of<T: Serialize>(list: &[T]) -> Result<Option<ListName>, EncodeError> {
        let bytes = codec::encode(&list, MAX_MESSAGE)?;
        let digest = ring::digest::digest(&ring::digest::SHA256, &bytes);
        let mut head = [0; 8];
        head.copy_from_slice(&digest.as_ref()[..8]);
        Ok((bytes.len() > LONG).then_some(ListName(u64::from_be_bytes(head))))
    }
}
