//! Small types that all parts of the program use. Each quantity has a type of its own instead of a plain integer.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::hash::Hasher;
use std::net::IpAddr;
use std::str::FromStr;

/// Identifies a node: the first 128 bits of the SHA-256 of its public key (SPKI, DER).
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId(pub [u8; 16]);

/// Identifies a cluster: 128 random bits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClusterId(pub [u8; 16]);

/// Identifies one process lifetime of the daemon: 128 random bits, chosen when it starts.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Incarnation(pub u128);

/// A number that rises with each new owner of a VIP.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Default)]
pub struct Term(pub u64);

/// Identifies an address in the messages between nodes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AddrId(pub u64);

/// Identifies a VIP, which is a set of addresses that move together. The same set has the same ID on all nodes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct VipId(pub u64);

/// A priority from 1 to 254, as in RFC 9568. Only VRRP also uses 255 for the router that owns the addresses, and 0
/// for a master that stops.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Priority(pub u8);

/// A hardware address.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MacAddr(pub [u8; 6]);

/// A member may vote and own VIPs. A witness may only vote.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// May vote and own VIPs.
    Member,
    /// May only vote.
    Witness,
}

/// A text that does not have the expected form.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not {what}")]
pub struct BadUnit {
    /// The expected form.
    pub what: &'static str,
    /// The text that does not have the expected form.
    pub text: String,
}

impl Priority {
    /// The priority of a node whose configuration sets none.
    pub const DEFAULT: Priority = Priority(100);
    /// In a bid, it can also say that the node is blocked, or that the owner in a pair is blind or unconfirmed.
    pub const LOWEST: Priority = Priority(1);
}

impl MacAddr {
    /// The address of all hosts on the link.
    pub const BROADCAST: MacAddr = MacAddr([0xff; 6]);
    /// Stands for an address that is unknown or does not exist.
    pub const ZERO: MacAddr = MacAddr([0; 6]);
}

impl Term {
    /// The highest term. No cluster changes owners often enough to reach it, so higher ones are refused.
    pub const MAX: Term = Term(1 << 48);

    /// The term that stands for a time in seconds since 1970, or for the number of a start, which is at least that time.
    ///
    /// Terms begin there, so they also rise if all nodes lose their state. Reaches [`Term::MAX`] in the year 10889.
    #[must_use]
    pub fn first(generation: u64) -> Term {
        Term(generation.saturating_mul(1000)).min(Term::MAX)
    }

    /// The metric with which an owner exports its VIP to BGP (MULTI_EXIT_DISC, RFC 4271 5.1.4): an even number below 2^31 that is lower for
    /// each new owner.
    ///
    /// Terms do not fit into 31 bits. But they consist of a generation, which counts seconds, and of the number of owners since then. So the
    /// metric counts four steps for each second and one for each owner. It rises once in 8 years, and with the thousandth owner since any
    /// node was started. Routers then follow when the previous owner's route is withdrawn. After a crash, that takes the hold time of 9 s,
    /// unless BFD is used (`init --bgp-bfd`).
    #[must_use]
    pub fn metric(self) -> u32 {
        const STEPS: u64 = (1 << 30) - 1;
        let steps = (self.0 / 1000 * 4 + self.0 % 1000) % STEPS;
        u32::try_from(2 * (STEPS - steps)).unwrap_or(u32::MAX)
    }

    /// The term of the next owner.
    #[must_use]
    pub fn next(self) -> Term {
        Term(self.0 + 1).min(Term::MAX)
    }
}

impl AddrId {
    /// Computes the ID of an address.
    #[must_use]
    pub fn of(address: IpAddr) -> AddrId {
        let mut hash = siphasher::sip::SipHasher13::new();
        match address {
            IpAddr::V4(v4) => hash.write(&v4.octets()),
            IpAddr::V6(v6) => hash.write(&v6.octets()),
        }
        // If two addresses had the same ID, a node could own only one of them at a time, which is safe.
        AddrId(hash.finish())
    }
}

impl VipId {
    /// Computes the ID of a set of addresses. Their order does not matter.
    #[must_use]
    pub fn of(addresses: &[IpAddr]) -> VipId {
        let mut sorted = addresses.to_vec();
        sorted.sort_unstable();
        let mut hash = siphasher::sip::SipHasher13::new();
        for address in sorted {
            match address {
                IpAddr::V4(v4) => hash.write(&v4.octets()),
                IpAddr::V6(v6) => hash.write(&v6.octets()),
            }
        }
        VipId(hash.finish())
    }
}

impl Role {
    /// The word for this role in JSON and in commands.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Role::Member => "member",
            Role::Witness => "witness",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Role {
    type Err = BadUnit;

    fn from_str(text: &str) -> Result<Role, BadUnit> {
        match text {
            "member" => Ok(Role::Member),
            "witness" => Ok(Role::Witness),
            _ => Err(BadUnit { what: "a role (member or witness)", text: text.into() }),
        }
    }
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for Priority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for MacAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, g] = self.0;
        write!(f, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{g:02x}")
    }
}

impl fmt::Display for VipId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for VipId {
    type Err = BadUnit;

    fn from_str(text: &str) -> Result<VipId, BadUnit> {
        let bad = |_| BadUnit { what: "a VIP's id (16 hexadecimal digits)", text: text.into() };
        u64::from_str_radix(text, 16).map(VipId).map_err(bad)
    }
}

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

macro_rules! hex_id {
    ($type:ident, $what:literal) => {
        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
            }
        }

        impl FromStr for $type {
            type Err = BadUnit;

            fn from_str(text: &str) -> Result<Self, BadUnit> {
                let bad = || BadUnit { what: $what, text: text.into() };
                let bytes = data_encoding::HEXLOWER.decode(text.as_bytes()).map_err(|_| bad())?;
                bytes.try_into().map($type).map_err(|_| bad())
            }
        }
    };
}
hex_id!(NodeId, "a node id (32 hexadecimal digits)");
hex_id!(ClusterId, "a cluster id (32 hexadecimal digits)");

impl NodeId {
    /// The first 8 digits, enough to tell nodes apart in a log.
    #[must_use]
    pub fn short(&self) -> String {
        self.to_string().chars().take(8).collect()
    }
}

/// For `#[serde(with)]`: an ID as people see it. Messages between nodes have its bytes.
pub(crate) mod as_text {
    use super::{BadUnit, Deserialize, FromStr, fmt};
    use serde::{Deserializer, Serializer, de};

    pub(crate) fn serialize<S: Serializer>(id: &impl fmt::Display, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(id)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>, T: FromStr<Err = BadUnit>>(
        from: D,
    ) -> Result<T, D::Error> {
        String::deserialize(from)?.parse().map_err(de::Error::custom)
    }
}

macro_rules! debug_as_display {
    ($($type:ident),*) => {$(
        impl fmt::Debug for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($type), "({})"), self)
            }
        }
    )*};
}
debug_as_display!(NodeId, ClusterId, Incarnation, Term, VipId, Priority, MacAddr);

impl fmt::Debug for AddrId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AddrId({:016x})", self.0)
    }
}

/// Checks that a node name is one DNS label in lower case, because the certificate contains it.
pub fn check_name(name: &str) -> Result<(), BadUnit> {
    let legal = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    let ok = (1..=63).contains(&name.len())
        && name.chars().all(legal)
        && !name.starts_with('-')
        && !name.ends_with('-');
    if ok {
        return Ok(());
    }
    Err(BadUnit { what: "a node name (1 to 63 of a-z, 0-9 and -, not first or last -)", text: name.into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metric_falls_with_each_owner_and_after_restarts() {
        let start: u64 = 1_800_000_000;
        let owners = |seconds: u64| {
            std::iter::successors(Some(Term::first(start + seconds)), |term| Some(term.next())).take(200)
        };
        let terms = [0, 60, 30 * 86_400, 700 * 86_400].into_iter().flat_map(owners);
        assert!(terms.map(Term::metric).is_sorted_by(|earlier, later| earlier > later));
    }

    #[test]
    fn ids_are_read_as_they_were_written() {
        let id = NodeId([0xab; 16]);
        assert_eq!(id.to_string().parse(), Ok(id));
        assert!("abc".parse::<NodeId>().is_err());
        assert!("zz".repeat(16).parse::<NodeId>().is_err());
    }

    #[test]
    fn vip_id_depends_only_on_the_set_of_addresses() {
        let a: IpAddr = "10.0.0.1".parse().unwrap();
        let b: IpAddr = "fd00::1".parse().unwrap();
        assert_eq!(VipId::of(&[a, b]), VipId::of(&[b, a]));
        assert_ne!(VipId::of(&[a]), VipId::of(&[a, b]));
        assert_ne!(AddrId::of(a), AddrId::of(b));
    }

    #[test]
    fn names_are_dns_labels() {
        for good in ["lb1", "a", "edge-7"] {
            assert!(check_name(good).is_ok(), "{good}");
        }
        for bad in ["", "-a", "a-", "LB1", "a.b", "é", &"x".repeat(64)] {
            assert!(check_name(bad).is_err(), "{bad}");
        }
    }
}
