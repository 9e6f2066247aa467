//! Finds the hosts through which a node can join.

use super::client::{JoinError, Session};
use crate::config::Seed;
use crate::io::sys::local;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

/// Maximum number of addresses that are asked at once.
pub(crate) const MAX_PEERS: usize = 32;

/// The present addresses of some seeds.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    /// The most likely one first.
    pub addresses: Vec<SocketAddr>,
    /// A message for each name that has no address.
    pub errors: Vec<String>,
}

impl Peers {
    /// Waits for the name service.
    #[must_use]
    pub(crate) fn look_up(seeds: &[Seed]) -> Peers {
        let mut peers = Peers::default();
        for seed in seeds {
            match addresses_of(seed) {
                Ok(addresses) => peers.add(addresses),
                Err(error) => peers.errors.push(error),
            }
        }
        peers
    }

    /// Adds those that are new.
    pub(crate) fn add(&mut self, addresses: impl IntoIterator<Item = SocketAddr>) {
        for address in addresses {
            if !self.addresses.contains(&address) {
                self.addresses.push(address);
            }
        }
    }
}

/// The addresses to try, the most likely one first. Never empty.
///
/// # Errors
/// If a name has none.
pub(crate) fn addresses_of(seed: &Seed) -> Result<Vec<SocketAddr>, String> {
    let (name, port) = match seed {
        Seed::Address(address) => return Ok(vec![*address]),
        Seed::Name(name, port) => (name.as_str(), *port),
    };
    let failed = |why: &dyn std::fmt::Display| {
        format!(
            "cannot find the address of {name}: {why}; use the address that `haclusterd members` shows there"
        )
    };

    let mut all: Vec<SocketAddr> = (name, port).to_socket_addrs().map_err(|error| failed(&error))?.collect();
    // Nodes prefer IPv4 for their own addresses.
    all.sort_by_cached_key(|one| (local::source_to(one.ip()).is_none(), one.ip().is_loopback(), *one));
    all.dedup();

    let routed = all.iter().filter(|one| local::source_to(one.ip()).is_some()).count();
    all.truncate(routed.max(1));
    if all.is_empty() { Err(failed(&"it has none")) } else { Ok(all) }
}

/// Connects to all peers at once, each from the given address, so that dead hosts do not delay a join one after the other.
/// Returns a result for each of the first [`MAX_PEERS`].
pub(crate) async fn answering(
    peers: impl Iterator<Item = (SocketAddr, IpAddr)>,
) -> Vec<Result<SocketAddr, JoinError>> {
    let try_one = async |(peer, own)| {
        Session::open_briefly(peer, own).await?.close().await;
        Ok(peer)
    };
    futures::future::join_all(peers.take(MAX_PEERS).map(try_one)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_of_two_seeds_is_listed_once() {
        let peers = Peers::look_up(&["localhost".parse().unwrap(), "127.0.0.1".parse().unwrap()]);
        assert_eq!(peers.addresses[0], "127.0.0.1:7946".parse().unwrap());
        assert!(!peers.addresses[1..].contains(&peers.addresses[0]));
    }
}
