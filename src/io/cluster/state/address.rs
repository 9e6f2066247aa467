//! `address.json`: a node that has found its `listen` address itself follows a change of that address.

use super::format::{self, json};
use super::{ADDRESS, StateError};
use crate::io::cluster::identity::store::StateDir;
use crate::io::sys::local;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::path::Path;

/// Where a node has found its address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FoundAddress {
    interface: String,
    own: IpNet,
    /// The address before, which the configuration still has after a crash.
    previous: IpAddr,
    /// The interface's other addresses at that time. They have other purposes.
    others: Vec<IpAddr>,
    /// The address in a configuration file that the daemon cannot write. `own` takes its place.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unwritten: Option<IpAddr>,
}

impl FoundAddress {
    /// `networks`: the host's addresses with their interfaces. `None`: `listen` is not among them.
    #[must_use]
    pub(crate) fn new(listen: IpAddr, networks: &[(String, IpNet)]) -> Option<FoundAddress> {
        let (interface, own) = networks.iter().find(|(_, net)| net.addr() == listen)?.clone();
        let others = networks.iter().filter(|(name, net)| *name == interface && *net != own);
        Some(FoundAddress {
            others: others.map(|(_, net)| net.addr()).collect(),
            interface,
            own,
            previous: listen,
            unwritten: None,
        })
    }

    /// `None`: an operator has chosen `listen`.
    #[must_use]
    pub(crate) fn load(dir: &Path, listen: IpAddr) -> Option<FoundAddress> {
        let found: FoundAddress = format::load(&dir.join(ADDRESS)).ok()??;
        [found.own.addr(), found.previous].contains(&listen).then_some(found)
    }

    /// The address that the file of a node still has, and the one that the node uses instead. If the host has
    /// both, the file counts.
    pub(crate) fn replacement(dir: &Path) -> Option<(IpAddr, IpAddr)> {
        let found: FoundAddress = format::load(&dir.join(ADDRESS)).ok()??;
        let (in_file, present) = (found.unwritten?, found.ip());
        (!local::has_address(in_file) || !local::has_address(present)).then_some((in_file, present))
    }

    /// The address in a file that the daemon cannot write. `None`: the file is up to date.
    pub(crate) fn unwritten(&self) -> Option<IpAddr> {
        self.unwritten
    }

    pub(crate) fn with_unwritten(self, unwritten: Option<IpAddr>) -> FoundAddress {
        FoundAddress { unwritten, ..self }
    }

    pub(crate) fn store(&self, dir: &Path) -> Result<(), StateError> {
        Ok(StateDir::lock(dir)?.replace(ADDRESS, &json(self))?)
    }

    #[must_use]
    pub(crate) fn ip(&self) -> IpAddr {
        self.own.addr()
    }

    /// The one of these addresses that has replaced `listen`.
    #[must_use]
    pub(crate) fn successor(&self, listen: IpAddr, networks: &[(String, IpNet)]) -> Option<FoundAddress> {
        // Programs that move addresses add them without a subnet.
        let is_single = |net: &IpNet| net.prefix_len() == net.max_prefix_len();
        let is_link_local = |ip: IpAddr| match ip {
            IpAddr::V4(ip) => ip.is_link_local(),
            IpAddr::V6(ip) => ip.is_unicast_link_local(),
        };

        let (_, own) = networks.iter().find(|(name, net)| {
            *name == self.interface
                && net.addr().is_ipv4() == listen.is_ipv4()
                && is_single(net) == is_single(&self.own)
                && !is_link_local(net.addr())
                && !self.others.contains(&net.addr())
        })?;
        Some(FoundAddress { own: *own, previous: listen, ..self.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_address_of_the_same_kind_is_followed() {
        let on = |name: &str, net: &str| (name.to_owned(), net.parse().unwrap());
        let listen = IpAddr::from([10, 0, 0, 11]);
        let found =
            FoundAddress::new(listen, &[on("eth0", "10.0.0.11/24"), on("eth0", "10.0.0.5/24")]).unwrap();

        let mut now = vec![on("eth1", "10.1.0.11/24")];
        now.extend(
            ["10.0.0.5/24", "10.0.0.9/32", "169.254.3.4/16", "fd00::11/64"].map(|net| on("eth0", net)),
        );
        assert!(found.successor(listen, &now).is_none());

        now.push(on("eth0", "10.0.8.23/22"));
        assert_eq!(found.successor(listen, &now).unwrap().ip(), IpAddr::from([10, 0, 8, 23]));
    }
}
