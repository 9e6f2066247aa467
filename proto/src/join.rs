//! How a new node joins: a request and a reply on one stream, on a connection with its own protocol.
//!
//! ```text
//! joiner                                   any member
//!    | <=== TLS 1.3, ALPN hacl-join/N ===>  |   both present their keys
//!    | JoinRequest{token, proof}       ---> |   proof = HMAC(key of the token, TLS exporter, request)
//!    | <--- Accepted{welcome, proof}        |   the cluster has agreed that the token is used and the node is a member
//!    | <--- or Refused(why)                 |
//! ```
//! Only a host with the token's key can read the secret. The proofs are valid only on this connection, so they cannot be forwarded. The joiner uses
//! nothing from a reply without a proof.

use crate::document::ProvenDocument;
use crate::settings;
use crate::token::{TokenId, TokenKey};
use crate::units::{NodeId, Role};
use ring::hmac;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// Maximum length of a request in bytes.
pub const MAX_REQUEST: usize = 1024;
/// Maximum length of the settings in a reply in bytes, so that the reply keeps the codec's limit.
pub const MAX_SETTINGS: usize = settings::MAX_TEXT;
/// Maximum number of addresses in a reply. One peer that is alive is enough, because gossip brings the others.
pub const MAX_PEERS: usize = 64;
/// Label of the TLS exporter, which binds a proof to its connection.
pub const EXPORTER_LABEL: &[u8] = b"EXPORTER-haclusterd-join-v1";

/// Value of the TLS exporter: the same on both ends of a connection, and different for each connection.
pub type Exporter = [u8; 32];
/// HMAC-SHA-256 over the exporter and the message.
pub(crate) type Proof = [u8; 32];

/// A request of a new node to join the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    /// The new node's release, for the log.
    pub version: String,
    /// The new node's name in logs and commands. No member may have the same name.
    pub name: String,
    /// Whether the new node may own VIPs, or only vote.
    pub role: Role,
    /// Address at which other nodes will reach the new node.
    pub listen: SocketAddr,
    /// ID of the join token.
    pub token: TokenId,
    /// Proves that the new node knows the token's secret. It covers all other fields.
    pub proof: Proof,
}

/// The reply to a [`JoinRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JoinReply {
    /// The new node is a member now.
    Accepted {
        /// An encoded [`Welcome`].
        welcome: Vec<u8>,
        /// Proves that the cluster knows the token.
        proof: Proof,
    },
    /// The new node is not a member. Contains the reason.
    Refused(JoinRefusal),
}

/// What a new node needs to start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// The cluster document, in which the node is a member.
    pub document: ProvenDocument,
    /// Addresses of other nodes.
    pub peers: Vec<SocketAddr>,
    /// Settings that must be the same in the configuration of all nodes, in TOML. Empty if the cluster has cluster
    /// settings.
    pub settings: String,
}

/// Why a request is refused. The operator of the new node sees the cause and the remedy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum JoinRefusal {
    /// The cluster document has no token with this ID.
    #[error(
        "the cluster does not know this token: it belongs to another cluster, or expired more than a day ago; create \
         a new one with `haclusterd token create`"
    )]
    UnknownToken,
    /// The token has expired.
    #[error("the token expired {ago_s} s ago: create a new one with `haclusterd token create`")]
    Expired {
        /// Time since then, in seconds.
        ago_s: u64,
    },
    /// The token has no uses left.
    #[error(
        "the token was already used{}: if that was not you, an unknown host has joined the cluster \
         (see `haclusterd members`); create a new token with `haclusterd token create`",
        by.as_ref().map(|by| format!(" by {by:?}")).unwrap_or_default()
    )]
    Used {
        /// Name of the last node that joined with it. `None`: unknown.
        by: Option<String>,
    },
    /// An operator has revoked the token.
    #[error("the token was revoked: create a new one with `haclusterd token create`")]
    Revoked,
    /// The token is for another node name.
    #[error(
        "the token is only for a node named {bound_to:?}: join with `--name {bound_to}`, or create another token"
    )]
    WrongName {
        /// The only name that may join with the token.
        bound_to: String,
    },
    /// The token is for another role.
    #[error("the token is only for a {allowed}: join as a {allowed}, or create a token with `--role`")]
    WrongRole {
        /// The only role that may join with the token.
        allowed: Role,
    },
    /// Another member has the same name.
    #[error(
        "the name is taken by node {}: choose another `--name`, or, if that node is gone for good, run \
         `haclusterd remove NAME` on a member",
        by.short()
    )]
    NameTaken {
        /// ID of that member.
        by: NodeId,
    },
    /// The proof in the request does not match the token's secret or the connection.
    #[error("the token's secret is wrong, or the connection was intercepted: copy the token again")]
    BadProof,
    /// The request is malformed or has an invalid value. Contains the reason.
    #[error("the member cannot read the request ({0}): run the same release on both nodes")]
    BadRequest(String),
    /// The cluster already has [`MAX_MEMBERS`](crate::document::MAX_MEMBERS) members.
    #[error("the cluster already has the maximum number of members: remove one that is gone for good")]
    Full,
    /// The member that received the request may not change the cluster. Contains the reason.
    #[error("this member cannot admit nodes: {0}")]
    NotAllowed(String),
    /// The cluster has not agreed that the node is a member. Contains the reason.
    #[error("the cluster could not decide about the join, and the token is still unused: {0}")]
    Undecided(String),
}

impl JoinRequest {
    /// Adds the proof. Later changes of the request make it invalid.
    #[must_use]
    pub fn proven(mut self, key: &TokenKey, exporter: &Exporter) -> JoinRequest {
        self.proof = prove(key, &self.proven_bytes(exporter));
        self
    }

    /// Returns true if the proof is right. It always takes the same time, so the time reveals nothing.
    #[must_use]
    pub fn proof_holds(&self, key: &TokenKey, exporter: &Exporter) -> bool {
        hmac::verify(&mac_key(key), &self.proven_bytes(exporter), &self.proof).is_ok()
    }

    /// The bytes that the proof covers: all other fields, each with its length, so that two different requests never
    /// have the same bytes.
    fn proven_bytes(&self, exporter: &Exporter) -> Vec<u8> {
        // Not the address as a whole: its text can contain an IPv6 scope, which the codec does not transmit.
        let listen = format!("{} {}", self.listen.ip(), self.listen.port());
        let parts: [&[u8]; 6] = [
            exporter,
            self.name.as_bytes(),
            self.role.as_str().as_bytes(),
            listen.as_bytes(),
            self.version.as_bytes(),
            &self.token.0,
        ];
        let mut bytes = b"haclusterd join v1\0".to_vec();
        for part in parts {
            bytes.extend((part.len() as u64).to_be_bytes());
            bytes.extend(part);
        }
        bytes
    }
}

/// The bytes that the proof of a reply covers.
fn reply_bytes(exporter: &Exporter, welcome: &[u8]) -> Vec<u8> {
    [b"haclusterd welcome v1\0", &exporter[..], welcome].concat()
}

/// Proves with the token's key that the cluster has sent this [`Welcome`].
#[must_use]
pub fn prove_welcome(key: &TokenKey, exporter: &Exporter, welcome: &[u8]) -> Proof {
    prove(key, &reply_bytes(exporter, welcome))
}

/// Returns true if the proof of a [`Welcome`] is right.
#[must_use]
pub fn welcome_is_proven(key: &TokenKey, exporter: &Exporter, welcome: &[u8], proof: &Proof) -> bool {
    hmac::verify(&mac_key(key), &reply_bytes(exporter, welcome), proof).is_ok()
}

/// Hides a token's secret, or reveals it again. The hidden secret follows the request, as in SCRAM (RFC 5802).
/// Members always require it, because the key alone is in the cluster document.
#[must_use]
pub fn mask_secret(secret: [u8; 16], key: &TokenKey, exporter: &Exporter) -> [u8; 16] {
    let mask = prove(key, &[b"haclusterd secret v1\0", &exporter[..]].concat());
    std::array::from_fn(|at| secret[at] ^ mask[at])
}

fn prove(key: &TokenKey, bytes: &[u8]) -> Proof {
    let mut proof = [0; 32];
    proof.copy_from_slice(hmac::sign(&mac_key(key), bytes).as_ref());
    proof
}

pub(crate) fn mac_key(key: &TokenKey) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, &key.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::encode;

    fn request() -> JoinRequest {
        JoinRequest {
            version: "0.1.0".into(),
            name: "lb2".into(),
            role: Role::Witness,
            listen: "10.0.0.2:7946".parse().unwrap(),
            token: TokenId([1, 2, 3, 4, 5]),
            proof: [0; 32],
        }
    }

    #[test]
    fn encoding_stays_the_same_between_releases() {
        let mut golden = vec![2, 5];
        golden.extend(b"0.1.0\x03lb2\x01\x00");
        golden.extend([10, 0, 0, 2, 251, 0x0a, 0x1f, 1, 2, 3, 4, 5]);
        golden.extend([0; 32]);
        assert_eq!(encode(&request(), MAX_REQUEST).unwrap(), golden);
        let refused = JoinReply::Refused(JoinRefusal::WrongName { bound_to: "lb3".into() });
        assert_eq!(encode(&refused, crate::codec::MAX).unwrap(), b"\x02\x01\x04\x03lb3");
    }

    #[test]
    fn proof_is_valid_only_for_its_request_key_and_connection() {
        let (key, exporter) = (TokenKey([7; 32]), [9; 32]);
        let good = request().proven(&key, &exporter);
        assert!(good.proof_holds(&key, &exporter));
        assert!(!good.proof_holds(&key, &[8; 32]) && !good.proof_holds(&TokenKey([6; 32]), &exporter));
        let changes: [fn(&mut JoinRequest); 5] = [
            |r| r.name = "lb3".into(),
            |r| r.role = Role::Member,
            |r| r.listen.set_port(1),
            |r| r.token.0[0] ^= 1,
            |r| r.proof[31] ^= 1,
        ];
        for change in changes {
            let mut bad = good.clone();
            change(&mut bad);
            assert!(!bad.proof_holds(&key, &exporter), "{bad:?}");
        }
    }

    #[test]
    fn welcome_is_valid_only_for_its_key_and_connection() {
        let (key, exporter) = (TokenKey([7; 32]), [9; 32]);
        let proof = prove_welcome(&key, &exporter, b"welcome");
        assert!(welcome_is_proven(&key, &exporter, b"welcome", &proof));
        assert!(!welcome_is_proven(&key, &exporter, b"other", &proof));
        assert!(!welcome_is_proven(&key, &[8; 32], b"welcome", &proof));
        assert!(!welcome_is_proven(&TokenKey([6; 32]), &exporter, b"welcome", &proof));
    }

    #[test]
    fn refusals_name_the_remedy() {
        for refusal in [
            JoinRefusal::UnknownToken,
            JoinRefusal::Expired { ago_s: 5 },
            JoinRefusal::Used { by: Some("lb2".into()) },
            JoinRefusal::Revoked,
        ] {
            assert!(refusal.to_string().contains("`haclusterd token create`"), "{refusal}");
        }
    }
}
