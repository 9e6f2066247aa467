//! Reads the addresses, ports, flags and numbers of a TCP packet.

use std::net::{IpAddr, SocketAddr};

/// Enough bytes for the longest IPv4 header, and the TCP header up to its flags.
pub(crate) const HEAD_LEN: usize = 76;
/// Enough bytes for the longest IPv4 header, and the longest TCP header.
pub(crate) const HEADERS_LEN: usize = 120;
pub(crate) const TCP: u8 = 6;
pub(crate) const SYN: u8 = 0x02;
pub(crate) const RST: u8 = 0x04;
pub(crate) const ACK: u8 = 0x10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Segment {
    pub from: SocketAddr,
    pub to: SocketAddr,
    pub flags: u8,
}

impl Segment {
    /// Parses the beginning of an IP packet. `None`: it is something else, or has IPv6 extension headers.
    #[must_use]
    pub(crate) fn parse(packet: &[u8]) -> Option<Segment> {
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
    pub(crate) fn has(&self, flags: u8) -> bool {
        self.flags & flags != 0
    }
}

/// How far a packet's sender has got on its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Numbers {
    /// The sequence number after the packet's data.
    pub sent: u32,
    pub acknowledged: u32,
    /// Length of the data in bytes.
    pub length: u16,
    /// The sender has got data twice or out of order (RFC 2018, RFC 2883).
    pub has_sack: bool,
}

impl Numbers {
    /// Parses a packet that [`Segment::parse`] accepts. `None`: its headers are incomplete.
    #[must_use]
    pub(crate) fn parse(packet: &[u8]) -> Option<Numbers> {
        let first = *packet.first()?;
        let (start, tcp_length) = if first >> 4 == 4 {
            let start = u16::from(first & 0xf) * 4;
            (start, u16::from_be_bytes(bytes(packet, 2)?).checked_sub(start)?)
        } else {
            (40, u16::from_be_bytes(bytes(packet, 4)?))
        };

        let tcp = packet.get(start.into()..)?;
        let header = u16::from(tcp.get(12)? >> 4) * 4;
        let length = tcp_length.checked_sub(header)?;
        Some(Numbers {
            sent: u32::from_be_bytes(bytes(tcp, 4)?).wrapping_add(length.into()),
            acknowledged: u32::from_be_bytes(bytes(tcp, 8)?),
            length,
            has_sack: has_sack(tcp.get(20..header.into())?),
        })
    }
}

fn has_sack(mut options: &[u8]) -> bool {
    const PADDING: u8 = 1;
    const SACK: u8 = 5;
    loop {
        options = match options {
            [SACK, ..] => return true,
            [PADDING, rest @ ..] => rest,
            [2..=255, length @ 2..=255, ..] => options.get(usize::from(*length)..).unwrap_or_default(),
            _ => return false,
        };
    }
}

fn bytes<const N: usize>(packet: &[u8], at: usize) -> Option<[u8; N]> {
    packet.get(at..)?.first_chunk().copied()
}
