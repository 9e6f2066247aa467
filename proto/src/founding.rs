//! The messages with which hosts without a cluster agree that one of them creates it. They use the connections of
//! [`join`](crate::join). Each begins with a proof of the token, which is verified before anything is decoded.

use crate::codec;
use crate::join::{Exporter, MAX_REQUEST, mac_key};
use crate::token::TokenKey;
use ring::hmac;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::SocketAddr;

/// A question or its answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// Asks for the promise that only the sender, the first of these hosts, creates the cluster.
    Propose(BTreeSet<SocketAddr>),
    /// Asks whether the receiver has created no cluster, and needs no promise that it has got so far.
    Release,
    /// The answer if the receiver agrees.
    Yes,
    /// The answer if it does not, with the reason.
    No(String),
}

impl Message {
    /// The bytes to send on the connection with this exporter.
    #[must_use]
    pub fn seal(&self, key: &TokenKey, exporter: &Exporter) -> Vec<u8> {
        let body = codec::encode(self, MAX_REQUEST).unwrap_or_default();
        [hmac::sign(&mac_key(key), &covered(exporter, &body)).as_ref(), &body].concat()
    }

    /// `None`: the bytes are something else, or their sender has another token.
    #[must_use]
    pub fn open(bytes: &[u8], key: &TokenKey, exporter: &Exporter) -> Option<Message> {
        let (proof, body) = bytes.split_first_chunk::<32>()?;
        hmac::verify(&mac_key(key), &covered(exporter, body), proof).ok()?;
        codec::decode(body).ok()
    }
}

fn covered(exporter: &Exporter, body: &[u8]) -> Vec<u8> {
    [b"haclusterd founding v1\0", &exporter[..], body].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_only_counts_with_its_token_and_connection() {
        let bytes = Message::Yes.seal(&TokenKey([1; 32]), &[1; 32]);
        assert_eq!(Message::open(&bytes, &TokenKey([1; 32]), &[1; 32]), Some(Message::Yes));
        assert_eq!(Message::open(&bytes, &TokenKey([2; 32]), &[1; 32]), None);
        assert_eq!(Message::open(&bytes, &TokenKey([1; 32]), &[2; 32]), None);
    }
}
