//! The authentication header (RFC 4302) that keepalived uses with version 2 on IPv4, as whole packets.
//!
//! ```text
//!  0      1     2        4    6       8     9    10         12       16     20
//! +------+-----+--------+----+-------+-----+----+----------+--------+------+
//! | 0x45 | TOS | length | id | flags | TTL | 51 | checksum | source |  to  |          IPv4
//! +------+-----+--------+----+-------+-----+----+----------+--------+------+
//! 20    21  22  24       28         32         44
//! +-----+---+---+--------+----------+----------+-----------------
//! | 112 | 4 | 0 | source | sequence |   ICV    | VRRP message       AH
//! +-----+---+---+--------+----------+----------+-----------------
//! ```
//! The ICV is the first 96 bits of HMAC-MD5 (RFC 2403) over the packet. For that, the ICV itself, TOS, flags and
//! checksum count as zero. The TTL also does if the packet goes to one host. If it goes to a group, keepalived
//! includes the TTL, although it should count as zero there, too (RFC 4302, 3.3.3.1.1.1).

use super::auth::Password;
use super::flaw::{Flaw, require};
use super::{HOP_LIMIT, PROTOCOL};
use crate::checksum::Sum;
use crate::ethernet::octets;
use hmac::{Hmac, KeyInit, Mac};
use md5::Md5;
use std::net::Ipv4Addr;
use std::num::NonZeroU16;

/// The protocol number of an authentication header in an IPv4 packet.
pub const AH: u8 = 51;

/// Length of the IPv4 header in bytes.
const IPV4: usize = 20;
/// Position of the ICV.
const ICV: usize = IPV4 + 12;
/// Length of both headers in bytes.
const HEADER: usize = ICV + 12;
/// Internetwork control (RFC 791, 3.1), as in keepalived.
const TOS: u8 = 0xc0;
/// Length of the authentication header in 32-bit words, minus 2.
const LEN: u8 = 4;

/// A packet with a valid authentication header. [`Packet::verify`] checks its ICV.
#[derive(Debug, Clone, Copy)]
pub struct Packet<'a>(&'a [u8]);

/// The contents of a packet. The sender must not change any field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Repr<'a> {
    /// Source address of the IPv4 packet. The authentication header repeats it as its SPI.
    pub source: Ipv4Addr,
    /// Destination address of the IPv4 packet.
    pub destination: Ipv4Addr,
    /// Never 0: in a packet with a given header, the kernel replaces the ID 0.
    pub id: NonZeroU16,
    /// Rises with each packet, so that a copy of an old one is not accepted.
    pub sequence: u32,
    /// The VRRP message.
    pub message: &'a [u8],
}

impl<'a> Packet<'a> {
    /// Checks the form of a packet, but not its ICV.
    ///
    /// # Errors
    /// The packet is too short, or has no authentication header like keepalived's. keepalived sends no options in the
    /// IPv4 header, some of which would have to count as zero in the ICV.
    pub fn check(packet: &'a [u8]) -> Result<Packet<'a>, Flaw> {
        require(packet.len() >= HEADER, Flaw::Short)?;
        require(packet[0] == 0x45 && packet[9] == AH, Flaw::AuthHeader)?;
        require(packet[IPV4..IPV4 + 2] == [PROTOCOL, LEN], Flaw::AuthHeader)?;
        let len = usize::from(u16::from_be_bytes(octets(packet, 2)));
        require(len >= HEADER, Flaw::Length)?;
        packet.get(..len).map(Packet).ok_or(Flaw::Length)
    }

    /// Source address of the IPv4 packet.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn source(&self) -> Ipv4Addr {
        octets::<4>(self.0, 12).into()
    }

    /// Destination address of the IPv4 packet.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn destination(&self) -> Ipv4Addr {
        octets::<4>(self.0, 16).into()
    }

    /// Sequence number of the packet (RFC 4302, 2.5).
    #[must_use]
    #[cfg(test)]
    pub(crate) fn sequence(&self) -> u32 {
        u32::from_be_bytes(octets(self.0, IPV4 + 8))
    }

    /// The VRRP message. Its VRID determines the key.
    #[must_use]
    pub fn message(&self) -> &'a [u8] {
        &self.0[HEADER..]
    }

    /// Checks the ICV, in constant time.
    pub fn verify(&self, key: &Password) -> Result<(), Flaw> {
        mac(self.0, key).verify_truncated_left(&self.0[ICV..HEADER]).map_err(|_| Flaw::Integrity)
    }
}

impl Repr<'_> {
    /// The packet as bytes.
    #[must_use]
    pub fn emit(&self, key: &Password) -> Vec<u8> {
        let mut packet = self.ipv4().to_vec();
        packet.extend([PROTOCOL, LEN, 0, 0]);
        packet.extend(self.source.octets());
        packet.extend(self.sequence.to_be_bytes());
        packet.extend([0; HEADER - ICV]);
        packet.extend(self.message);
        let digest = mac(&packet, key).finalize().into_bytes();
        packet[ICV..HEADER].copy_from_slice(&digest[..HEADER - ICV]);
        packet
    }

    fn ipv4(&self) -> [u8; IPV4] {
        let length = u16::try_from(HEADER + self.message.len()).unwrap_or(u16::MAX);
        let mut header = [0; IPV4];
        header[..2].copy_from_slice(&[0x45, TOS]);
        header[2..4].copy_from_slice(&length.to_be_bytes());
        header[4..6].copy_from_slice(&self.id.get().to_be_bytes());
        header[8..10].copy_from_slice(&[HOP_LIMIT, AH]);
        header[12..16].copy_from_slice(&self.source.octets());
        header[16..].copy_from_slice(&self.destination.octets());
        let checksum = Sum::default().bytes(&header).checksum();
        header[10..12].copy_from_slice(&checksum.to_be_bytes());
        header
    }
}

/// Computes the ICV. Fields that routers may change count as zero (RFC 4302, 3.3.3.1.1.1).
fn mac(packet: &[u8], key: &Password) -> Hmac<Md5> {
    let mut header = octets::<IPV4>(packet, 0);
    header[1] = 0;
    header[6..8].fill(0);
    header[10..12].fill(0);
    if !Ipv4Addr::from(octets::<4>(packet, 16)).is_multicast() {
        header[8] = 0;
    }
    // A key shorter than a block is filled up with zeros (RFC 2104, 2).
    let mut block = [0; 64];
    block[..Password::LEN].copy_from_slice(key.bytes());
    let mac = Hmac::<Md5>::new(&block.into());
    mac.chain_update(header)
        .chain_update(&packet[IPV4..ICV])
        .chain_update([0; HEADER - ICV])
        .chain_update(&packet[HEADER..])
}
