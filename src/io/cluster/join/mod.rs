//! Joins a new node to a cluster: the member's side and the new node's side. `haclusterd_proto::join` has the
//! messages.

mod client;
pub(crate) mod founder;
pub(crate) mod notice;
pub(crate) mod peers;
mod server;
pub(crate) mod token_file;

pub use client::{JoinError, Joined, NodeRequest, join};
pub use server::{JoinServer, Offer};

use haclusterd_proto::join::{EXPORTER_LABEL, Exporter};
use quinn::VarInt;
use std::time::Duration;

/// Application close codes of a join connection.
const DONE: VarInt = VarInt::from_u32(0);
pub(in crate::io) const BUSY: VarInt = VarInt::from_u32(1);
const BROKEN: VarInt = VarInt::from_u32(2);
const NO_CLUSTER: VarInt = VarInt::from_u32(8);

/// Time for a step that is repeated anyway. It outlasts one lost packet.
const BRIEF_TIMEOUT: Duration = Duration::from_secs(3);

/// A secret that only the two ends of this TLS connection know.
fn exporter(connection: &quinn::Connection) -> Exporter {
    let mut bytes = [0; 32];
    let exported = connection.export_keying_material(&mut bytes, EXPORTER_LABEL, &[]);
    exported.expect("TLS 1.3 exports 32 bytes after the handshake");
    bytes
}

#[cfg(test)]
pub(super) use client::exchange;
