//! Tells which of this host's addresses may not last (linux/if_addr.h).

use super::attributes::{attribute, octets};
use super::blocking::{BlockingSocket, NETLINK_ROUTE, NLM_F_DUMP};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::ControlFlow;

/// Length of `struct ifaddrmsg`: family, prefix length, flags, scope, interface.
const HEADER: usize = 8;
const IFA_F_TEMPORARY: u8 = 0x01;
const IFA_F_PERMANENT: u8 = 0x80;

/// Why an address may change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fleeting {
    /// An IPv6 privacy address, which is replaced within days (RFC 8981).
    Temporary,
    /// It has a lease, as from DHCP.
    Leased,
}

/// The addresses that may change. Empty if the kernel does not list them.
#[must_use]
pub(crate) fn fleeting() -> BTreeMap<IpAddr, Fleeting> {
    let mut found = BTreeMap::new();
    let note = |message: &[u8]| {
        found.extend(parse(message));
        ControlFlow::Continue(())
    };
    let socket = BlockingSocket::open(NETLINK_ROUTE);
    let _ = socket.and_then(|mut socket| socket.request(libc::RTM_GETADDR, NLM_F_DUMP, &[0; HEADER], note));
    found
}

fn parse(message: &[u8]) -> Option<(IpAddr, Fleeting)> {
    let ([_, length, flags], attributes) = (octets(message, 0)?, message.get(HEADER..)?);
    let bytes =
        attribute(attributes, libc::IFA_LOCAL).or_else(|| attribute(attributes, libc::IFA_ADDRESS))?;
    let ip = octets::<16>(bytes, 0).map(IpAddr::from).or_else(|| octets::<4>(bytes, 0).map(IpAddr::from))?;
    if ip.is_ipv6() && flags & IFA_F_TEMPORARY != 0 {
        return Some((ip, Fleeting::Temporary));
    }
    // An IPv6 address from a router's prefix has a lifetime too, but stays the same. One from DHCPv6 has no subnet.
    (flags & IFA_F_PERMANENT == 0 && (ip.is_ipv4() || length == 128)).then_some((ip, Fleeting::Leased))
}
