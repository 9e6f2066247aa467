//! Advertisements of VRRP, version 2 (RFC 3768, with the authentication of RFC 2338) and 3 (RFC 9568), as the
//! payload of an IP packet.
//!
//! ```text
//!  0         1      2          3       4            5           6          8           16+4n
//! +----+----+------+----------+-------+------------+-----------+----------+-----------+----------+
//! |  2 |  1 | VRID | priority | count | auth type  |  seconds  | checksum | addresses | password |
//! +----+----+------+----------+-------+------------+-----------+----------+-----------+----------+
//! |  3 |  1 | VRID | priority | count | 0 | centiseconds       | checksum | addresses |
//! +----+----+------+----------+-------+------------+-----------+----------+-----------+
//! ```
//! [`Packet`] reads the fields of a message, and [`Repr`] holds their values. If a message can be parsed,
//! [`Repr::emit`] returns the same bytes, except what receivers ignore: the four reserved bits of version 3,
//! authentication data without a password, and bytes after the message.

pub mod ah;
mod auth;
mod flaw;
pub mod hmac;
#[cfg(test)]
mod tests;
mod units;

pub use auth::{Auth, Password};
pub use flaw::Flaw;
pub use units::{Centis, Seconds, Vrid, VrrpPriority};

use crate::checksum::Sum;
use crate::ethernet::octets;
use flaw::require;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

/// The protocol of an IPv4 packet, and the next header of an IPv6 packet.
pub const PROTOCOL: u8 = 112;
/// The multicast group for adverts over IPv4.
pub const GROUP_V4: Ipv4Addr = Ipv4Addr::new(224, 0, 0, 18);
/// The multicast group for adverts over IPv6.
pub const GROUP_V6: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 0x12);
/// Every router lowers the hop limit, so 255 proves that a packet comes from this link.
pub const HOP_LIMIT: u8 = 255;
/// Maximum number of addresses in a message, because the count has one byte.
pub(crate) const MAX_ADDRESSES: usize = 255;

/// Length of the header in bytes.
const HEADER: usize = 8;
/// Position of the checksum.
const CHECKSUM: std::ops::Range<usize> = 6..8;
/// The only type of message.
const ADVERTISEMENT: u8 = 1;

/// A message that receivers must not discard.
#[derive(Debug, Clone, Copy)]
pub struct Packet<'a> {
    version: Version,
    vrid: Vrid,
    priority: VrrpPriority,
    addresses: &'a [u8],
    ipv4: bool,
}

/// The contents of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Repr {
    /// The version of VRRP, with the interval between two adverts.
    pub version: Version,
    /// ID of the virtual router.
    pub vrid: Vrid,
    /// The sender's priority.
    pub priority: VrrpPriority,
    /// All addresses, of the same family as the packet.
    pub addresses: Vec<IpAddr>,
}

/// The version, and the fields that only this version has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Version {
    /// Version 2 (RFC 3768). The RFC only has IPv4. With IPv6, messages are those of keepalived: without authentication data, and with
    /// the checksum of version 3.
    V2 {
        /// Interval between two adverts.
        interval: Seconds,
        /// The authentication (RFC 2338, 5.3.6).
        auth: Auth,
    },
    /// Version 3 (RFC 9568).
    V3 {
        /// Interval between two adverts.
        interval: Centis,
        /// The bytes that the checksum covers.
        coverage: Coverage,
    },
}

/// The bytes that the checksum of version 3 covers.
///
/// For IPv4, the RFCs can be read in both ways, and both are in use. For IPv6, the pseudo-header is always included.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Coverage {
    /// The pseudo-header and the message (RFC 5798, 5.2.8): keepalived and FRR.
    PseudoHeader,
    /// The message only, as in version 2: keepalived's `v3_checksum_as_v2`.
    Message,
}

impl<'a> Packet<'a> {
    /// Checks the payload of an IP packet. It may be longer than the message. Both addresses must be of the same
    /// family.
    ///
    /// # Errors
    /// The message must be discarded: see [`Flaw`].
    pub fn check(payload: &'a [u8], source: IpAddr, destination: IpAddr) -> Result<Packet<'a>, Flaw> {
        require(payload.len() >= HEADER, Flaw::Short)?;
        let ipv4 = source.is_ipv4();
        let v2 = payload[0] >> 4 == 2;
        require(v2 || payload[0] >> 4 == 3, Flaw::Version)?;
        require(payload[0] & 0xf == ADVERTISEMENT, Flaw::Type)?;
        let end = addresses_end(payload, ipv4);
        let message = payload.get(..message_len(payload, ipv4)).ok_or(Flaw::Length)?;

        // With IPv6, the checksum covers the whole payload, also what a newer version adds to the message.
        let with_rest = || Coverage::of(payload, v2, source, destination).filter(|_| !ipv4);
        let coverage =
            Coverage::of(message, v2, source, destination).or_else(with_rest).ok_or(Flaw::Checksum)?;
        let vrid = Vrid::new(message[1]).ok_or(Flaw::Vrid)?;
        let version = if v2 { Version::v2(message, ipv4)? } else { Version::v3(message, coverage)? };
        Ok(Packet {
            version,
            vrid,
            priority: VrrpPriority(message[2]),
            addresses: &message[HEADER..end],
            ipv4,
        })
    }

    /// The version of VRRP, with the interval between two adverts.
    #[must_use]
    pub(crate) fn version(&self) -> Version {
        self.version
    }

    /// ID of the virtual router.
    #[must_use]
    pub(crate) fn vrid(&self) -> Vrid {
        self.vrid
    }

    /// The sender's priority.
    #[must_use]
    pub fn priority(&self) -> VrrpPriority {
        self.priority
    }

    /// The addresses, in the order of the message.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = IpAddr> + use<'a> {
        let ipv4 = self.ipv4;
        let each = self.addresses.chunks_exact(if ipv4 { 4 } else { 16 });
        each.map(move |bytes| if ipv4 { octets::<4>(bytes, 0).into() } else { octets::<16>(bytes, 0).into() })
    }
}

/// Position after the last address of a message, which must have a complete header.
fn addresses_end(payload: &[u8], ipv4: bool) -> usize {
    HEADER + usize::from(payload[3]) * if ipv4 { 4 } else { 16 }
}

/// Length of the message at the beginning of this payload, which must have a complete header.
fn message_len(payload: &[u8], ipv4: bool) -> usize {
    let has_password = ipv4 && payload[0] >> 4 == 2;
    addresses_end(payload, ipv4) + if has_password { Password::LEN } else { 0 }
}

impl Repr {
    /// Reads the payload of an IP packet. It fails like [`Packet::check`].
    pub fn parse(payload: &[u8], source: IpAddr, destination: IpAddr) -> Result<Repr, Flaw> {
        let packet = Packet::check(payload, source, destination)?;
        Ok(Repr {
            version: packet.version(),
            vrid: packet.vrid(),
            priority: packet.priority(),
            addresses: packet.addresses().collect(),
        })
    }

    /// The message as bytes. It contains only addresses of the source's family, and [`MAX_ADDRESSES`] at most.
    #[must_use]
    pub fn emit(&self, source: IpAddr, destination: IpAddr) -> Vec<u8> {
        let sent = self.addresses.iter().filter(|address| address.is_ipv4() == source.is_ipv4());
        let sent: Vec<&IpAddr> = sent.take(MAX_ADDRESSES).collect();
        let [first, high, low] = self.version.emit();
        let mut message = vec![first, self.vrid.get(), self.priority.0, sent.len() as u8, high, low, 0, 0];
        for address in sent {
            match address {
                IpAddr::V4(v4) => message.extend(v4.octets()),
                IpAddr::V6(v6) => message.extend(v6.octets()),
            }
        }
        if let Version::V2 { auth, .. } = self.version
            && source.is_ipv4()
        {
            message.extend(auth.data());
        }
        let coverage = if source.is_ipv6() { Coverage::PseudoHeader } else { self.version.coverage() };
        let checksum = coverage.checksum(&message, source, destination);
        message[CHECKSUM].copy_from_slice(&checksum.to_be_bytes());
        message
    }
}

impl Version {
    fn v2(message: &[u8], ipv4: bool) -> Result<Version, Flaw> {
        let interval = Seconds::new(message[5]).ok_or(Flaw::Interval)?;
        let auth = match message[4] {
            0 => Auth::None,
            _ if !ipv4 => return Err(Flaw::AuthType),
            1 => Auth::Pass(Password::new(&message[message.len() - Password::LEN..])),
            2 => Auth::Ah,
            _ => return Err(Flaw::AuthType),
        };
        Ok(Version::V2 { interval, auth })
    }

    fn v3(message: &[u8], coverage: Coverage) -> Result<Version, Flaw> {
        let interval = u16::from_be_bytes(octets(message, 4)) & Centis::MAX.get();
        let interval = Centis::new(interval).ok_or(Flaw::Interval)?;
        Ok(Version::V3 { interval, coverage })
    }

    /// Interval between two adverts.
    #[must_use]
    pub fn interval(&self) -> Duration {
        match *self {
            Version::V2 { interval, .. } => interval.into(),
            Version::V3 { interval, .. } => interval.into(),
        }
    }

    fn coverage(&self) -> Coverage {
        match *self {
            Version::V2 { .. } => Coverage::Message,
            Version::V3 { coverage, .. } => coverage,
        }
    }

    /// Byte 0 and the bytes 4 and 5 of the message.
    fn emit(&self) -> [u8; 3] {
        match *self {
            Version::V2 { interval, auth } => [2 << 4 | ADVERTISEMENT, auth.code(), interval.get()],
            Version::V3 { interval, .. } => {
                let [high, low] = interval.get().to_be_bytes();
                [3 << 4 | ADVERTISEMENT, high, low]
            }
        }
    }
}

impl Coverage {
    /// Finds out what the checksum covers. `None`: it is wrong in any case.
    fn of(message: &[u8], v2: bool, source: IpAddr, destination: IpAddr) -> Option<Coverage> {
        let allowed: &[Coverage] = match (v2, source) {
            (_, IpAddr::V6(_)) => &[Coverage::PseudoHeader],
            (true, IpAddr::V4(_)) => &[Coverage::Message],
            (false, IpAddr::V4(_)) => &[Coverage::PseudoHeader, Coverage::Message],
        };
        let found = u16::from_be_bytes(octets(message, CHECKSUM.start));
        allowed.iter().copied().find(|coverage| coverage.checksum(message, source, destination) == found)
    }

    /// The checksum of a message, with a checksum field of zero.
    fn checksum(self, message: &[u8], source: IpAddr, destination: IpAddr) -> u16 {
        let sum = match self {
            Coverage::PseudoHeader => {
                Sum::default().pseudo_header(source, destination, PROTOCOL, message.len())
            }
            Coverage::Message => Sum::default(),
        };
        sum.bytes(&message[..CHECKSUM.start]).bytes(&message[CHECKSUM.end..]).checksum()
    }
}
