//! The member through which a node joins: an address or a host name.

use crate::config::{self, DEFAULT_PORT};
use crate::io::sys::local;
use std::net::{SocketAddr, ToSocketAddrs};
use std::str::FromStr;

/// Maximum number of a name's addresses that are tried.
const MAX_ADDRESSES: usize = 4;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::cli) enum Member {
    Address(SocketAddr),
    Name(String, u16),
}

impl FromStr for Member {
    type Err = String;

    fn from_str(text: &str) -> Result<Member, String> {
        if let Ok(address) = config::address(text) {
            return Ok(Member::Address(address));
        }
        let (name, port) =
            text.split_once(':').map_or((text, Ok(DEFAULT_PORT)), |(name, port)| (name, port.parse()));
        let is_name = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
            && name.chars().any(|c| c.is_ascii_alphabetic());
        match port {
            Ok(port) if is_name => Ok(Member::Name(name.into(), port)),
            _ => Err(format!(
                "expected a host name or an address, such as lb1 or 10.0.0.11:7946, got {text:?}"
            )),
        }
    }
}

impl Member {
    /// The addresses to try, the most likely one first. Never empty.
    pub fn addresses(&self) -> Result<Vec<SocketAddr>, String> {
        let (name, port) = match self {
            Member::Address(address) => return Ok(vec![*address]),
            Member::Name(name, port) => (name.as_str(), *port),
        };
        let failed = |why: &dyn std::fmt::Display| {
            format!(
                "cannot find the address of {name}: {why}; use the address that `haclusterd members` shows there"
            )
        };
        let mut all: Vec<SocketAddr> =
            (name, port).to_socket_addrs().map_err(|error| failed(&error))?.collect();
        // Nodes prefer IPv4 for their own addresses.
        all.sort_by_key(|one| (local::source_to(one.ip()).is_none(), one.ip().is_loopback(), one.is_ipv6()));
        all.dedup();
        let routed = all.iter().filter(|one| local::source_to(one.ip()).is_some()).count();
        all.truncate(routed.clamp(1, MAX_ADDRESSES));
        if all.is_empty() { Err(failed(&"it has none")) } else { Ok(all) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_is_an_address_or_a_name() {
        assert_eq!("lb1.example.com:1".parse(), Ok(Member::Name("lb1.example.com".into(), 1)));
        assert_eq!("fd00::1".parse(), Ok(Member::Address("[fd00::1]:7946".parse().unwrap())));
        assert!(["10.0.0.300", "lb1:x", "lb 1", ""].iter().all(|text| text.parse::<Member>().is_err()));
        let addresses = "localhost".parse::<Member>().unwrap().addresses().unwrap();
        assert_eq!(addresses[0], "127.0.0.1:7946".parse().unwrap());
    }
}
