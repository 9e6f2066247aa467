//! The authentication trailer of keepalived 2.4 (draft-cassen-vrrp-auth-hmac). It follows a message of any version.
//!
//! ```text
//!  0   1        2   4         8          10        12     28
//! +---+--------+---+---------+----------+---------+------+
//! | 1 | key ID | 0 | seconds | fraction | counter | HMAC |
//! +---+--------+---+---------+----------+---------+------+
//! ```
//! The bytes 4 to 11 are the sequence number: the sender's clock, and a counter for adverts of the same moment.
//!
//! The HMAC is the first 128 bits of HMAC-SHA256 over a pseudo-header, the message and the trailer. For that, the
//! checksum and the HMAC itself count as zero. The pseudo-header has the IP version, the VRRP version, the VRID, a zero,
//! and the sender's address in 16 bytes. With IPv6, the message's checksum also covers the trailer; with IPv4, it does
//! not.

use super::{CHECKSUM, Coverage, message_len};
use crate::ethernet::octets;
use ring::hmac::{Context, HMAC_SHA256};
use std::fmt;
use std::net::IpAddr;
use subtle::ConstantTimeEq;

/// Length of the trailer in bytes.
pub(crate) const TRAILER: usize = HMAC + HMAC_LEN;
/// Position of the HMAC in the trailer.
const HMAC: usize = 12;
const HMAC_LEN: usize = 16;
/// The only type of trailer.
const HMAC_SHA256_128: u8 = 1;

/// A key that all routers of a group share. It is compared in constant time and never printed.
#[derive(Clone)]
pub struct HmacKey {
    id: u8,
    bytes: Vec<u8>,
}

/// What the trailer of an advert shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// There is no trailer.
    Missing,
    /// Its HMAC belongs to this sequence number.
    Valid(u64),
    /// It has another type, its key is unknown, or its HMAC is wrong.
    Invalid,
}

impl HmacKey {
    /// Minimum and maximum length of a key in bytes.
    pub(crate) const LEN: std::ops::RangeInclusive<usize> = 32..=64;

    /// `None`: the ID is 0, or the key is too short or too long.
    #[must_use]
    pub fn new(id: u8, bytes: Vec<u8>) -> Option<HmacKey> {
        (id > 0 && HmacKey::LEN.contains(&bytes.len())).then_some(HmacKey { id, bytes })
    }

    /// The number by which a trailer names the key.
    #[must_use]
    pub fn id(&self) -> u8 {
        self.id
    }

    /// Adds a trailer to a message. `sequence`: greater than that of the sender's last advert.
    #[must_use]
    pub fn sign(&self, message: &[u8], sequence: u64, source: IpAddr, destination: IpAddr) -> Vec<u8> {
        let mut signed = message.to_vec();
        signed.extend([HMAC_SHA256_128, self.id, 0, 0]);
        signed.extend(sequence.to_be_bytes());
        signed.extend(self.hmac(&signed, source));
        if source.is_ipv6() {
            let checksum = Coverage::PseudoHeader.checksum(&signed, source, destination);
            signed[CHECKSUM].copy_from_slice(&checksum.to_be_bytes());
        }
        signed
    }

    /// The HMAC of a message that ends before the HMAC of its trailer.
    fn hmac(&self, signed: &[u8], source: IpAddr) -> [u8; HMAC_LEN] {
        let (family, address) = match source {
            IpAddr::V4(v4) => (4, u128::from(v4.to_bits()) << 96),
            IpAddr::V6(v6) => (6, v6.to_bits()),
        };
        let mut context = Context::with_key(&ring::hmac::Key::new(HMAC_SHA256, &self.bytes));
        context.update(&[family, signed[0] >> 4, signed[1], 0]);
        context.update(&address.to_be_bytes());
        context.update(&signed[..CHECKSUM.start]);
        context.update(&[0; 2]);
        context.update(&signed[CHECKSUM.end..]);
        context.update(&[0; HMAC_LEN]);
        octets(context.sign().as_ref(), 0)
    }
}

impl PartialEq for HmacKey {
    fn eq(&self, other: &HmacKey) -> bool {
        self.id == other.id && self.bytes.ct_eq(&other.bytes).into()
    }
}

impl Eq for HmacKey {}

impl fmt::Debug for HmacKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HmacKey({}, ..)", self.id)
    }
}

/// Checks the trailer of an advert from `source`. `payload`: that of the IP packet, which must contain a valid message.
#[must_use]
pub fn verify(payload: &[u8], source: IpAddr, keys: &[HmacKey]) -> Verdict {
    let end = message_len(payload, source.is_ipv4());
    let Some(trailer) = payload.get(end..).filter(|trailer| trailer.len() == TRAILER) else {
        return Verdict::Missing;
    };
    let key = keys.iter().find(|key| trailer[..4] == [HMAC_SHA256_128, key.id, 0, 0]);
    let is_valid = |key: &HmacKey| key.hmac(&payload[..end + HMAC], source).ct_eq(&trailer[HMAC..]).into();
    match key.is_some_and(is_valid) {
        true => Verdict::Valid(u64::from_be_bytes(octets(trailer, 4))),
        false => Verdict::Invalid,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vrrp::Repr;
    use data_encoding::HEXLOWER;

    /// The examples of the draft, with the sender of each.
    const EXAMPLES: [(&str, &str); 2] = [
        (
            "198.51.100.10",
            "3133c80100644402c0000264010100006800000080000000\
             1b84bc4e8e43892dc6d98448f8ee2265",
        ),
        (
            "fe80::10",
            "3133c8010064a2e9fe800000000000000000000000000100010100006800000080000000\
             c8c56146ebfd66ee10ec4d8186461b78",
        ),
    ];
    const SEQUENCE: u64 = 0x6800_0000_8000_0000;

    fn key(id: u8) -> HmacKey {
        HmacKey::new(id, (0..32).collect()).unwrap()
    }

    #[test]
    fn examples_of_the_draft_are_valid() {
        for (source, text) in EXAMPLES {
            let (source, payload) = (source.parse().unwrap(), HEXLOWER.decode(text.as_bytes()).unwrap());
            assert_eq!(verify(&payload, source, &[key(2), key(1)]), Verdict::Valid(SEQUENCE));
            let end = payload.len() - TRAILER;
            let destination = if source.is_ipv4() { "198.51.100.20" } else { "fe80::20" }.parse().unwrap();
            let signed = key(1).sign(&payload[..end], SEQUENCE, source, destination);
            assert_eq!(signed, payload);
            assert_eq!(Repr::parse(&payload, source, destination).unwrap().priority.0, 200);
            assert_eq!(verify(&payload[..end], source, &[key(1)]), Verdict::Missing);
        }
    }

    #[test]
    fn each_changed_byte_is_noticed_except_the_checksum() {
        let source = EXAMPLES[1].0.parse().unwrap();
        let payload = HEXLOWER.decode(EXAMPLES[1].1.as_bytes()).unwrap();
        for at in (0..payload.len()).filter(|at| !CHECKSUM.contains(at)) {
            let mut changed = payload.clone();
            changed[at] ^= 1;
            assert!(!matches!(verify(&changed, source, &[key(1)]), Verdict::Valid(_)), "byte {at}");
        }
        assert_eq!(verify(&payload, source, &[key(2)]), Verdict::Invalid);
        assert_eq!(verify(&payload, "fe80::11".parse().unwrap(), &[key(1)]), Verdict::Invalid);
    }

    #[test]
    fn keys_have_32_to_64_bytes_and_are_never_printed() {
        let is_valid = |id, len| HmacKey::new(id, vec![7; len]).is_some();
        assert!(is_valid(1, 32) && is_valid(255, 64));
        assert!(!is_valid(0, 32) && !is_valid(1, 31) && !is_valid(1, 65));
        assert_eq!(format!("{:?}", key(1)), "HmacKey(1, ..)");
    }
}
