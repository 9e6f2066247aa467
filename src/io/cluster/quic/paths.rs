//! Two paths between two nodes: one between their first addresses, and one between their second addresses.
//!
//! Each message is sent on all paths, so the loss of one delays nothing. The copies have the same number, and the
//! receiver passes on the first one.

use crate::io::cluster::identity::random;
use haclusterd_proto::codec;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// First bytes of the frames. No message of the daemon begins with them.
const ADDRESSES: u8 = 0xf0;
const NUMBERED: u8 = 0xf1;
/// Bytes that a number adds to a message.
pub(super) const NUMBER_LEN: usize = 13;
/// Maximum size of encoded [`Addresses`] in bytes.
const MAX_ADDRESSES_LEN: usize = 64;
/// A message is dropped if it arrives after this many later ones. With the fastest profile, they take half a minute.
const WINDOW: u64 = 4096;
/// Maximum number of remembered series of one node: its last incarnations, or copies of its host.
const MAX_SERIES: usize = 4;
/// A path is dead once it has missed this many messages in a row, and the first of them this long ago.
const DEAD_AFTER: (u32, Duration) = (3, Duration::from_secs(2));

/// One of this node's two addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Path {
    /// `node.listen`.
    First,
    /// `node.second_listen`.
    Second,
}

impl Path {
    pub(super) const BOTH: [Path; 2] = [Path::First, Path::Second];
}

/// The addresses of a node. They are its first message on each connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Addresses {
    pub first: SocketAddr,
    pub second: Option<SocketAddr>,
}

impl Addresses {
    pub(crate) fn encode(&self) -> Vec<u8> {
        // Two addresses are always short enough.
        [vec![ADDRESSES], codec::encode(self, MAX_ADDRESSES_LEN).unwrap_or_default()].concat()
    }
}

/// The same in all copies of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Number {
    /// Chosen at random by each incarnation of the sender.
    pub series: u32,
    /// Rises by one with each message to one node.
    pub count: u64,
}

impl Number {
    /// The message with this number.
    pub(crate) fn encode(self, message: &[u8]) -> Vec<u8> {
        [&[NUMBERED][..], &self.series.to_le_bytes(), &self.count.to_le_bytes(), message].concat()
    }
}

/// The content of a datagram or a stream.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Frame {
    /// All bytes are a message of the daemon.
    Plain,
    /// The message follows after [`NUMBER_LEN`] bytes.
    Numbered(Number),
    Addresses(Addresses),
}

impl Frame {
    /// A damaged frame counts as `Plain`, so the daemon reports it like any message that it cannot read.
    pub(crate) fn of(bytes: &[u8]) -> Frame {
        let number = |bytes: &[u8]| {
            let (series, rest) = bytes.split_first_chunk()?;
            Some(Number {
                series: u32::from_le_bytes(*series),
                count: u64::from_le_bytes(*rest.first_chunk()?),
            })
        };
        match bytes.split_first() {
            Some((&NUMBERED, rest)) => number(rest).map_or(Frame::Plain, Frame::Numbered),
            Some((&ADDRESSES, rest)) => codec::decode(rest).map_or(Frame::Plain, Frame::Addresses),
            _ => Frame::Plain,
        }
    }
}

/// The numbers of the messages between this node and one other.
#[derive(Debug)]
pub(crate) struct Numbers {
    sent: Number,
    /// The latest series comes first.
    received: VecDeque<Received>,
}

/// The latest messages of one series that have arrived.
#[derive(Debug)]
struct Received {
    highest: Number,
    /// A ring with one bit for each of the last [`WINDOW`] counts.
    bits: [u64; WINDOW as usize / 64],
}

impl Default for Numbers {
    fn default() -> Numbers {
        Numbers { sent: Number { series: u32::from_le_bytes(random()), count: 0 }, received: VecDeque::new() }
    }
}

impl Numbers {
    /// The number of the next message to the node.
    pub(crate) fn take_next(&mut self) -> Number {
        self.sent.count += 1;
        self.sent
    }

    /// Notes a message of the node. Returns true if no copy of it has arrived before.
    pub(crate) fn is_new(&mut self, number: Number) -> bool {
        if let Some(known) = self.received.iter_mut().find(|known| known.highest.series == number.series) {
            return known.insert(number.count);
        }
        self.received.truncate(MAX_SERIES - 1);
        self.received.push_front(Received { highest: number, bits: [0; WINDOW as usize / 64] });
        self.received[0].insert(number.count)
    }
}

impl Received {
    fn insert(&mut self, count: u64) -> bool {
        let place = |count: u64| ((count % WINDOW / 64) as usize, 1 << (count % 64));
        if self.highest.count.saturating_sub(count) >= WINDOW {
            return false;
        }
        for back in 0..count.saturating_sub(self.highest.count).min(WINDOW) {
            let (word, bit) = place(count - back);
            self.bits[word] &= !bit;
        }
        self.highest.count = self.highest.count.max(count);
        let (word, bit) = place(count);
        let is_new = self.bits[word] & bit == 0;
        self.bits[word] |= bit;
        is_new
    }
}

/// Finds the path on which a node's messages do not arrive, although they arrive on the other one.
#[derive(Debug, Default)]
pub(super) struct Silence {
    /// The path of the last messages, their number, and the time of the first one.
    only: Option<(Path, u32, Instant)>,
    dead: Option<Path>,
}

impl Silence {
    pub(crate) fn arrived(&mut self, path: Path, now: Instant) {
        let (count, since) = match self.only {
            Some((last, count, since)) if last == path => (count.saturating_add(1), since),
            _ => (1, now),
        };
        self.only = Some((path, count, since));
        let is_dead = count > DEAD_AFTER.0 && now.saturating_duration_since(since) >= DEAD_AFTER.1;
        self.dead = Path::BOTH.into_iter().find(|other| is_dead && *other != path);
    }

    pub(crate) fn dead(&self) -> Option<Path> {
        self.dead
    }
}

/// Compares without the IPv6 scope, which other hosts do not send.
pub(super) fn is_same_address(a: SocketAddr, b: SocketAddr) -> bool {
    (a.ip(), a.port()) == (b.ip(), b.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_read_as_they_were_written() {
        let longest: SocketAddr = "[ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff]:65535".parse().unwrap();
        let addresses = Addresses { first: longest, second: Some(longest) };
        assert_eq!(Frame::of(&addresses.encode()), Frame::Addresses(addresses));
        let number = Number { series: 7, count: u64::MAX };
        let bytes = number.encode(b"message");
        assert_eq!((Frame::of(&bytes), &bytes[NUMBER_LEN..]), (Frame::Numbered(number), &b"message"[..]));
        for other in [&b""[..], b"C", &bytes[..NUMBER_LEN - 1], &[ADDRESSES, 9]] {
            assert_eq!(Frame::of(other), Frame::Plain);
        }
    }

    #[test]
    fn each_message_is_new_once_in_any_order() {
        let mut numbers = Numbers::default();
        let mut is_new = |series, count| numbers.is_new(Number { series, count });
        for count in [5, 3, 4, 3 + WINDOW, 6, 4 + WINDOW, 3 * WINDOW, u64::MAX] {
            assert!(is_new(1, count) && !is_new(1, count), "{count}");
        }
        assert!(!is_new(1, u64::MAX - WINDOW), "too old");
        assert!(is_new(2, 1), "the sender has restarted");
        assert!(!is_new(1, u64::MAX), "a late copy from before the restart");
    }

    #[test]
    fn path_is_dead_after_several_missed_messages_and_two_seconds() {
        let (mut silence, start) = (Silence::default(), Instant::now());
        let mut after = |path, ms| {
            silence.arrived(path, start + Duration::from_millis(ms));
            silence.dead()
        };
        assert!((0..20).all(|n| after(Path::First, n * 100).is_none()));
        assert_eq!(after(Path::First, 2000), Some(Path::Second));
        assert_eq!(after(Path::Second, 2001), None);
        // Rare messages, whose copies arrive in any order.
        for (n, path) in (1..).zip([Path::Second, Path::First, Path::First, Path::Second]) {
            assert_eq!(after(path, n * 10_000), None);
        }
    }
}
