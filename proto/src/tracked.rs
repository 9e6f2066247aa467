//! The message by which an owner lets the next candidate know each connection.

use crate::cluster::Connection;
use crate::codec;
use serde::{Deserialize, Serialize};

/// The connections that have begun or ended. The message is one QUIC stream: [`Changes::FIRST_BYTE`], and this in the
/// format of [`codec`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes {
    /// Connections that are open. The sender repeats each one every minute.
    pub open: Vec<Connection>,
    /// Connections that have ended.
    pub closed: Vec<Connection>,
}

impl Changes {
    /// Tells this message from others.
    pub const FIRST_BYTE: u8 = b'T';
    /// Maximum number of connections in each list, so that a message with IPv6 addresses fits into 64 KiB.
    pub const MAX: usize = 750;

    /// `None`: it is too long.
    #[must_use]
    pub fn encode(&self) -> Option<Vec<u8>> {
        Some([&[Changes::FIRST_BYTE][..], &codec::encode(self, 64 * 1024).ok()?].concat())
    }

    /// `None`: the message is malformed, or exceeds a limit.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Changes> {
        let changes: Changes = codec::decode(bytes.strip_prefix(&[Changes::FIRST_BYTE])?).ok()?;
        let is_sound = |one: &Connection| one.client.is_ipv4() == one.server.is_ipv4();
        let fits = changes.open.len().max(changes.closed.len()) <= Changes::MAX;
        (fits && changes.open.iter().all(is_sound)).then_some(changes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_message_fits() {
        let socket = "[fd00::1]:65535".parse().unwrap();
        let all = vec![Connection { client: socket, server: socket, balanced: None }; Changes::MAX];
        let changes = Changes { open: all.clone(), closed: all };
        assert_eq!(Changes::decode(&changes.encode().unwrap()), Some(changes));
    }
}
