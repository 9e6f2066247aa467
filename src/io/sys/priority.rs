//! Lets the packets that keep a VIP pass those of its clients, which may fill the link.

use socket2::SockRef;
use std::io;
use std::net::UdpSocket;
use std::os::fd::AsFd;

/// The DSCP of VRRP: CS6, "network control" (RFC 4594), as the byte in an IP header.
pub(crate) const TRAFFIC_CLASS: u8 = 0xc0;
/// `TC_PRIO_CONTROL`, which needs `CAP_NET_ADMIN`, and `TC_PRIO_INTERACTIVE`. Both select the first band of a queue.
const CONTROL: u32 = 7;
const INTERACTIVE: u32 = 6;

/// Puts the socket's packets first in this host's queues.
///
/// That works for `pfifo_fast` and `prio`. An operator who shapes a link with classes must give these packets a class.
pub(crate) fn raise(socket: &impl AsFd) -> io::Result<()> {
    let socket = SockRef::from(socket);
    socket.set_priority(CONTROL).or_else(|_| socket.set_priority(INTERACTIVE))
}

/// Like [`raise`], and marks the packets for switches. `dscp`: 0 to 63.
pub(crate) fn mark(socket: &UdpSocket, dscp: u8) -> io::Result<()> {
    let class = u32::from(dscp) << 2;

    // First, because the kernel derives a priority from it.
    if socket.local_addr()?.is_ipv4() {
        SockRef::from(socket).set_tos_v4(class)?;
    } else {
        SockRef::from(socket).set_tclass_v6(class)?;
    }
    raise(socket)
}
