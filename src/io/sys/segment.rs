//! Reads the addresses, ports and flags of a TCP packet.

use std::net::{IpAddr, SocketAddr};

/// Enough bytes for the longest IPv4 header, and the TCP header up to its flags.
pub const HEAD_LEN: usize = 76;
pub const TCP: u8 = 6;
pub const SYN: u8 = 0x02;
pub const RST: u8 = 0x04;
pub const ACK: u8 = 0x10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Segment {
    pub from: SocketAddr,
    pub to: SocketAddr,
    pub flags: u8,
}

impl Segment {
    /// Parses the beginning of an IP packet. `None`: it is something else, or has IPv6 extension headers.
    #[must_use]
    pub fn parse(packet: &[u8]) -> Option<Segment> {
        let (from, to, protocol, header): (IpAddr, IpAddr, _, _) = match packet.first()? >> 4 {
            4 => (
                bytes::<4>(packet, 12)?.into(),
                bytes::<4>(packet, 16)?.into(),
                packet[9],
                usize::from(packet[0] & 0xf) * 4,
            ),
            6 => (bytes::<16>(packet, 8)?.into(), bytes::<16>(packet, 24)?.into(), packet[6], 40),
            _ => return None,
        };
        let [a, b, c, d, .., flags] = bytes::<14>(packet, header)?;
        (protocol == TCP).then(|| Segment {
            from: SocketAddr::new(from, u16::from_be_bytes([a, b])),
            to: SocketAddr::new(to, u16::from_be_bytes([c, d])),
            flags,
        })
    }

    /// Whether it has one of these flags.
    #[must_use]
    pub fn has(&self, flags: u8) -> bool {
        self.flags & flags != 0
    }
}

fn bytes<const N: usize>(packet: &[u8], at: usize) -> Option<[u8; N]> {
    packet.get(at..)?.first_chunk().copied()
}
