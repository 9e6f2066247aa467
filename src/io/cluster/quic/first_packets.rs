//! Limits the packets that begin connections, before quinn processes them.
//!
//! quinn derives keys for each such packet, on the thread that also sends adverts. An outsider could send 50,000
//! packets a second from forged addresses, and that thread would have no time left. So only a few of them pass.
//! Members are counted separately: the connection ID of a member's first packet proves that it knows this node's dial
//! key.

use super::locked;
use crate::io::sys::connection_limit::source_of;
use quinn_proto::{ConnectionId, ConnectionIdGenerator, InvalidCid, RandomConnectionIdGenerator};
use siphasher::sip::SipHasher24;
use std::hash::{Hash, Hasher};
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// Length of this node's own connection IDs, in bytes.
const OWN_ID_LEN: usize = 8;
/// Length of the connection ID with which a member begins a connection, in bytes. QUIC requires at least 8.
const MEMBER_ID_LEN: usize = 16;

/// Interval for which packets are counted.
const PERIOD: Duration = Duration::from_millis(100);
/// Maximum number of packets in each [`PERIOD`], for each [`Sender`]. quinn needs about 0.1 ms for each packet, and
/// 1 ms for the handshake that may follow. Each answer to a forged address of this network also occupies an entry of
/// the kernel's neighbor table for some seconds, and that table has 1024 entries.
const MAX_PACKETS: [u8; 3] = [16, 64, 64];
/// The same for a single source address.
const MAX_PER_SOURCE: [u8; 3] = [4, 16, 16];
/// Number of counters for source addresses. Addresses with the same hash share a counter.
const SOURCES: usize = 64;

/// Makes connection IDs whose second half is a keyed hash of the first half. So it can recognize its own IDs without
/// a table.
#[derive(Debug, Clone)]
pub(crate) struct KeyedIds {
    key: [u8; 16],
    len: usize,
}

impl KeyedIds {
    /// This node's own IDs.
    pub(crate) fn own(key: [u8; 16]) -> KeyedIds {
        KeyedIds { key, len: OWN_ID_LEN }
    }

    /// The IDs with which members begin connections to the node with this dial key.
    pub(crate) fn of_members(dial_key: [u8; 16]) -> KeyedIds {
        KeyedIds { key: dial_key, len: MEMBER_ID_LEN }
    }

    pub(crate) fn generate(&self) -> ConnectionId {
        let random = RandomConnectionIdGenerator::new(self.len / 2).generate_cid();
        ConnectionId::new(&[&random[..], &self.hash(&random)[..self.len / 2]].concat())
    }

    /// Returns true if this ID was made with this key.
    fn has_made(&self, id: &[u8]) -> bool {
        let (random, hash) = id.split_at(id.len() / 2);
        id.len() == self.len && self.hash(random)[..hash.len()] == *hash
    }

    fn hash(&self, random: &[u8]) -> [u8; 8] {
        let mut hasher = SipHasher24::new_with_key(&self.key);
        hasher.write(random);
        hasher.finish().to_le_bytes()
    }
}

impl ConnectionIdGenerator for KeyedIds {
    fn generate_cid(&mut self) -> ConnectionId {
        self.generate()
    }

    fn validate(&self, id: &ConnectionId) -> Result<(), InvalidCid> {
        if self.has_made(id) { Ok(()) } else { Err(InvalidCid) }
    }

    fn cid_len(&self) -> usize {
        self.len
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

/// The possible senders of a packet that begins a connection.
#[derive(Debug, Clone, Copy)]
enum Sender {
    /// Any host.
    Outsider,
    /// A node that knows this node's dial key.
    Member,
    /// A host that has received a packet of this node at its address: it uses the connection ID from that packet.
    Confirmed,
}

/// Decides which packets are passed to quinn.
#[derive(Debug)]
pub(crate) struct Filter {
    own: KeyedIds,
    members: KeyedIds,
    /// The packets of each [`Sender`] that have passed.
    passed: Mutex<[Passed; 3]>,
}

/// Number of packets that have passed in the current period.
#[derive(Debug)]
struct Passed {
    since: Instant,
    all: u8,
    by_source: [u8; SOURCES],
}

impl Filter {
    pub(crate) fn new(own: KeyedIds, members: KeyedIds) -> Filter {
        let passed = || Passed { since: Instant::now(), all: 0, by_source: [0; SOURCES] };
        Filter { own, members, passed: Mutex::new([passed(), passed(), passed()]) }
    }

    /// Removes the packets that must not pass from a buffer. All packets in it are `stride` bytes long, except the
    /// last one, which may be shorter. Returns the length of the remaining packets.
    pub(crate) fn clean(&self, buffer: &mut [u8], stride: usize, source: SocketAddr, now: Instant) -> usize {
        let mut rest = 0;
        for start in (0..buffer.len()).step_by(stride.max(1)) {
            let packet = start..buffer.len().min(start + stride);
            if self.passes(&buffer[packet.clone()], source, now) {
                let len = packet.len();
                buffer.copy_within(packet, rest);
                rest += len;
            }
        }
        rest
    }

    fn passes(&self, packet: &[u8], source: SocketAddr, now: Instant) -> bool {
        let Some(id) = first_id(packet) else { return true };
        let sender = match () {
            () if self.own.has_made(id) => Sender::Confirmed,
            () if self.members.has_made(id) => Sender::Member,
            () => Sender::Outsider,
        };
        let mut hasher = SipHasher24::new_with_key(&self.own.key);
        source_of(source.ip()).hash(&mut hasher);
        let kind = sender as usize;
        locked(&self.passed)[kind].count(hasher.finish(), (MAX_PACKETS[kind], MAX_PER_SOURCE[kind]), now)
    }
}

impl Passed {
    /// Counts a packet and returns true if it is within the limits.
    fn count(&mut self, source: u64, (all, each): (u8, u8), now: Instant) -> bool {
        if now.saturating_duration_since(self.since) >= PERIOD {
            *self = Passed { since: now, all: 0, by_source: [0; SOURCES] };
        }
        let source = &mut self.by_source[source as usize % SOURCES];
        let passes = self.all < all && *source < each;
        self.all += u8::from(passes);
        *source += u8::from(passes);
        passes
    }
}

/// The destination connection ID of a packet that may begin a connection, or `None` for any other packet (RFC 9000,
/// section 17.2). Packets of unknown QUIC versions are included, because quinn answers them.
fn first_id(packet: &[u8]) -> Option<&[u8]> {
    let [form, version @ .., len] = packet.first_chunk::<6>()?;
    let has_long_header = form & 0x80 != 0;
    let is_initial = form & 0x30 == 0;
    let begins = has_long_header && (is_initial || *version != [0, 0, 0, 1]);
    begins.then(|| packet.get(6..6 + usize::from(*len)).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter() -> Filter {
        Filter::new(KeyedIds::own([1; 16]), KeyedIds::of_members([2; 16]))
    }

    /// A first packet of QUIC version 1.
    fn initial(id: &[u8]) -> Vec<u8> {
        let mut packet = [&[0xc0, 0, 0, 0, 1, id.len() as u8][..], id].concat();
        packet.resize(1200, 0);
        packet
    }

    fn from(host: u32) -> SocketAddr {
        (std::net::Ipv4Addr::from_bits(host), 7946).into()
    }

    #[test]
    fn members_can_connect_while_outsiders_send_too_many_packets() {
        let (filter, start) = (filter(), Instant::now());
        let passed = |hosts: u32, id: &dyn Fn() -> Vec<u8>| {
            (0..5000).filter(|n| filter.passes(&initial(&id()), from(n % hosts), start)).count()
        };
        let [outsider, member, confirmed] = MAX_PER_SOURCE.map(usize::from);
        assert_eq!(passed(1, &|| vec![7; 20]), outsider);
        assert_eq!(passed(5000, &|| vec![7; 20]) + outsider, usize::from(MAX_PACKETS[0]));
        assert_eq!(passed(1, &|| filter.members.generate().to_vec()), member);
        assert_eq!(passed(1, &|| filter.own.generate().to_vec()), confirmed);
        assert!(!filter.passes(&initial(&[7; 20]), from(9), start));
        assert!(filter.passes(&initial(&[7; 20]), from(9), start + PERIOD));
    }

    #[test]
    fn packets_of_open_connections_always_pass() {
        let filter = filter();
        let now = Instant::now();
        let short = [&[0x40][..], &[9; 30]].concat();
        let handshake = [&[0xe0, 0, 0, 0, 1, 8][..], &[9; 30]].concat();
        for packet in [&short, &handshake, &vec![0xc0]] {
            assert!((0..1000).all(|_| filter.passes(packet, from(1), now)));
        }
        let unknown_version = [&[0xe0, 0, 0, 0, 9, 8][..], &[9; 1200]].concat();
        assert!(!(0..1000).all(|_| filter.passes(&unknown_version, from(1), now)));
        let cut_off = [0xc0, 0, 0, 0, 1, 8, 9];
        assert!(!(0..1000).all(|_| filter.passes(&cut_off, from(1), now)));
    }

    #[test]
    fn packets_that_pass_keep_their_order_in_the_buffer() {
        let filter = filter();
        let now = Instant::now();
        while filter.passes(&initial(&[7; 20]), from(1), now) {}
        let data = |mark| [&[0x40][..], &[mark; 1199]].concat();
        let mut buffer =
            [data(1), initial(&[7; 20]), data(2), initial(&[7; 20]), data(3)[..50].to_vec()].concat();
        let rest = filter.clean(&mut buffer, 1200, from(1), now);
        assert_eq!(buffer[..rest], [&data(1)[..], &data(2), &data(3)[..50]].concat());
        assert_eq!(filter.clean(&mut initial(&[7; 20]), 1200, from(1), now), 0);
        assert_eq!(filter.clean(&mut [], 0, from(1), now), 0);
    }

    #[test]
    fn ids_are_recognized_by_their_key_and_length() {
        let filter = filter();
        let (own, member) = (filter.own.generate(), filter.members.generate());
        assert!(filter.own.has_made(&own) && filter.members.has_made(&member));
        assert!(!filter.own.has_made(&member) && !filter.members.has_made(&own) && !filter.own.has_made(&[]));
        let mut changed = own.to_vec();
        changed[0] ^= 1;
        assert!(!filter.own.has_made(&changed));
    }
}
