//! What is sent for a [`Message`]: the whole message, or the message without a long list that the receiver already
//! has.
//!
//! The bids and verdicts for a thousand VIPs rarely change. So a long list is sent once, and after that only its
//! digest. An advert for a thousand VIPs then costs as much as one for a single VIP. If a few entries change, only
//! those are sent.

use crate::cluster::{MAX_MESSAGE, Message};
use crate::codec::{self, EncodeError};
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
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum List {
    /// All entries, or the message has no list.
    Whole,
    /// No entry, because the list is this one.
    Same(ListName),
    /// The entries that differ from this list, which has the same VIPs.
    Changes(ListName),
}

impl ListName {
    /// The digest of a list. `None`: the list is so short that it is always sent whole.
    ///
    /// # Errors
    /// The list does not fit into a message.
    pub fn of<T: Serialize>(list: &[T]) -> Result<Option<ListName>, EncodeError> {
        let bytes = codec::encode(&list, MAX_MESSAGE)?;
        let digest = ring::digest::digest(&ring::digest::SHA256, &bytes);
        let mut head = [0; 8];
        head.copy_from_slice(&digest.as_ref()[..8]);
        Ok((bytes.len() > LONG).then_some(ListName(u64::from_be_bytes(head))))
    }
}
