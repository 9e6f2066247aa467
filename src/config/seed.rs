//! Where a node looks for its cluster: an address or a host name.

use super::{DEFAULT_PORT, Fault};
use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Seed {
    Address(SocketAddr),
    /// It can have the addresses of several hosts.
    Name(String, u16),
}

impl FromStr for Seed {
    type Err = Fault;

    fn from_str(text: &str) -> Result<Seed, Fault> {
        if let Ok(address) = super::address(text) {
            return Ok(Seed::Address(address));
        }
        let (name, port) =
            text.split_once(':').map_or((text, Ok(DEFAULT_PORT)), |(name, port)| (name, port.parse()));
        let is_name = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
            && name.chars().any(|c| c.is_ascii_alphabetic());
        match port {
            Ok(port) if is_name => Ok(Seed::Name(name.into(), port)),
            _ => Err(Fault::expected("a host name or an address, such as lb1 or 10.0.0.11:7946", text)),
        }
    }
}

impl Seed {
    /// `None`: it is a name.
    #[must_use]
    pub fn address(&self) -> Option<SocketAddr> {
        match self {
            Seed::Address(address) => Some(*address),
            Seed::Name(..) => None,
        }
    }
}

impl fmt::Display for Seed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Seed::Address(address) => address.fmt(f),
            Seed::Name(name, port) => write!(f, "{name}:{port}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_is_an_address_or_a_name() {
        assert_eq!("lb1.example.com:1".parse().ok(), Some(Seed::Name("lb1.example.com".into(), 1)));
        assert_eq!("fd00::1".parse().ok(), Some(Seed::Address("[fd00::1]:7946".parse().unwrap())));
        assert!(["10.0.0.300", "lb1:x", "lb 1", ""].iter().all(|text| text.parse::<Seed>().is_err()));
    }
}
