//! Lets sockets use addresses in a VRF (linux/if_link.h).

use super::attributes::{attribute, octets, text};
use super::blocking::{BlockingSocket, NETLINK_ROUTE, NLM_F_ACK};
use super::index_of;
use crate::io::sys::local;
use socket2::SockRef;
use std::io;
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::ops::ControlFlow;
use std::os::fd::AsFd;

/// Length of `struct ifinfomsg`, and where it has the interface's index.
const HEADER: usize = 16;
const INDEX_OFFSET: usize = 4;

/// A VRF, by the index of its interface.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Vrf(NonZeroU32);

impl Vrf {
    /// The VRF to which an interface belongs. `None`: the default one.
    #[must_use]
    pub(crate) fn of_interface(ifindex: u32) -> Option<Vrf> {
        let mut request = [0; HEADER];
        request[INDEX_OFFSET..][..4].copy_from_slice(&ifindex.to_ne_bytes());
        let mut found = None;
        let note = |link: &[u8]| {
            found = link.get(HEADER..).and_then(|attributes| parse(ifindex, attributes));
            ControlFlow::Break(())
        };
        BlockingSocket::open(NETLINK_ROUTE)
            .ok()?
            .request(libc::RTM_GETLINK, NLM_F_ACK, &request, note)
            .ok()?;
        NonZeroU32::new(found?).map(Vrf)
    }

    /// The VRF in which this host has the address. `None`: the default one.
    #[must_use]
    pub(crate) fn of_address(addr: IpAddr) -> Option<Vrf> {
        Vrf::of_interface(index_of(&local::interface_with(addr)?)?)
    }

    /// Lets a socket use this VRF's addresses and routes. Call it before `bind` and `connect`.
    pub(crate) fn enter(self, socket: &impl AsFd) -> io::Result<()> {
        // It works for both families.
        SockRef::from(socket).bind_device_by_index_v4(Some(self.0))
    }
}

fn parse(ifindex: u32, attributes: &[u8]) -> Option<u32> {
    let info = attribute(attributes, libc::IFLA_LINKINFO)?;
    let is_vrf = |kind| attribute(info, kind).and_then(text) == Some("vrf");
    if is_vrf(libc::IFLA_INFO_SLAVE_KIND) {
        return octets(attribute(attributes, libc::IFLA_MASTER)?, 0).map(u32::from_ne_bytes);
    }
    is_vrf(libc::IFLA_INFO_KIND).then_some(ifindex)
}
