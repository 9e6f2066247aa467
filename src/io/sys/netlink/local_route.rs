//! Asks the kernel whether it delivers the packets for an address to this host (linux/rtnetlink.h).

use super::attributes::Bytes;
use super::blocking::{BlockingSocket, NETLINK_ROUTE, NLM_F_ACK};
use std::net::IpAddr;
use std::ops::ControlFlow;

/// Length of `struct rtmsg`, and where it has the type of the route.
const HEADER: usize = 12;
const TYPE_OFFSET: usize = 7;

/// Whether this host has the address outside of VRFs. Unlike a list of all addresses, this takes constant time.
#[must_use]
pub fn is_local(address: IpAddr) -> bool {
    let (family, octets) = match address {
        IpAddr::V4(v4) => (libc::AF_INET, v4.octets().to_vec()),
        IpAddr::V6(v6) => (libc::AF_INET6, v6.octets().to_vec()),
    };
    let mut request = Bytes(vec![0; HEADER]);
    request.put(0, &[family as u8, (8 * octets.len()) as u8]);
    request.bytes(libc::RTA_DST, &octets);

    let mut is_local = false;
    let note = |route: &[u8]| {
        is_local = route.get(TYPE_OFFSET) == Some(&libc::RTN_LOCAL);
        ControlFlow::Break(())
    };
    let asked = BlockingSocket::open(NETLINK_ROUTE)
        .and_then(|mut socket| socket.request(libc::RTM_GETROUTE, NLM_F_ACK, &request.0, note));
    asked.is_ok() && is_local
}
