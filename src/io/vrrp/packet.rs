//! Converts between the packets of raw sockets and VRRP messages.

use super::{AH, HOPS, TRAFFIC_CLASS, VRRP, VrrpPacket, Wire};
use bytes::Bytes;
use nix::libc::in6_pktinfo;
use nix::sys::socket::{ControlMessageOwned, MsgFlags, RecvMsg, SockaddrIn6, recvmsg};
use socket2::Socket;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicU64, Ordering};

/// Maximum length of a packet in bytes: 255 IPv6 addresses and a trailer. Longer packets are malformed.
pub(super) const MAX_PACKET: usize = 4608;
/// Length of an IPv4 header without options, in bytes.
pub(super) const IP_HEADER_LENGTH: usize = 20;

/// Receives a packet. `None`: it is malformed. Stores in `dropped` how many packets the kernel has dropped since the
/// socket was opened.
pub(super) fn receive(
    socket: &Socket,
    wire: Wire,
    buffer: &mut [u8],
    dropped: &AtomicU64,
) -> io::Result<Option<VrrpPacket>> {
    let mut control = nix::cmsg_space!(u32, i32, in6_pktinfo);
    let mut bytes = [IoSliceMut::new(buffer)];
    let message: RecvMsg<'_, '_, SockaddrIn6> =
        recvmsg(socket.as_raw_fd(), &mut bytes, Some(&mut control), MsgFlags::empty())?;
    let (mut destination, mut hops) = (None, None);
    for item in message.cmsgs()? {
        match item {
            ControlMessageOwned::Ipv6PacketInfo(info) => destination = Some(info.ipi6_addr.s6_addr.into()),
            ControlMessageOwned::Ipv6HopLimit(limit) => hops = u8::try_from(limit).ok(),
            ControlMessageOwned::RxqOvfl(count) => dropped.store(count.into(), Ordering::Relaxed),
            _ => {}
        }
    }
    let (source, length) = (message.address, message.bytes);
    let is_truncated = message.flags.contains(MsgFlags::MSG_TRUNC);
    Ok(buffer.get(..length).filter(|_| !is_truncated).and_then(|packet| match wire {
        Wire::V4 | Wire::V4Ah => split(packet, wire),
        Wire::V6 => Some(VrrpPacket {
            ifindex: 0,
            source: source?.ip().into(),
            destination: destination?,
            hops: hops?,
            ah: false,
            ip_header: Vec::new(),
            message: Bytes::copy_from_slice(packet),
        }),
    }))
}

/// Splits an IPv4 packet into its header and the message. Ethernet's padding after the packet is left out. `None`: it
/// is malformed.
pub(crate) fn split(packet: &[u8], wire: Wire) -> Option<VrrpPacket> {
    let fixed: &[u8; IP_HEADER_LENGTH] = packet.first_chunk()?;
    let header =
        packet.get(..usize::from(fixed[0] & 0x0f) * 4).filter(|header| header.len() >= IP_HEADER_LENGTH)?;
    let total = u16::from_be_bytes([fixed[2], fixed[3]]).into();
    Some(VrrpPacket {
        ifindex: 0,
        source: address(fixed, 12),
        destination: address(fixed, 16),
        hops: fixed[8],
        ah: wire == Wire::V4Ah,
        ip_header: header.to_vec(),
        message: Bytes::copy_from_slice(packet.get(header.len()..total)?),
    })
}

fn address(header: &[u8; IP_HEADER_LENGTH], offset: usize) -> IpAddr {
    Ipv4Addr::new(header[offset], header[offset + 1], header[offset + 2], header[offset + 3]).into()
}

/// The IPv4 header that the socket sends before a message with this length. The kernel fills in the checksum. It also
/// replaces an ID of 0. An authentication header covers the ID, so the ID is 1 then.
#[must_use]
pub fn ip_header(wire: Wire, source: Ipv4Addr, to: Ipv4Addr, message: usize) -> [u8; IP_HEADER_LENGTH] {
    let (protocol, id) = if wire == Wire::V4Ah { (AH, 1) } else { (VRRP, 0) };
    let [high, low] = u16::try_from(IP_HEADER_LENGTH + message).unwrap_or(u16::MAX).to_be_bytes();
    let [a, b, c, d] = source.octets();
    let [e, f, g, h] = to.octets();
    [0x45, TRAFFIC_CLASS, high, low, 0, id, 0, 0, HOPS, protocol, 0, 0, a, b, c, d, e, f, g, h]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn packet(message: &[u8]) -> Vec<u8> {
        let header = ip_header(Wire::V4, [10, 9, 0, 1].into(), super::super::GROUP_V4, message.len());
        [&header, message].concat()
    }

    #[test]
    fn packet_is_split_where_its_header_ends() {
        let mut padded = packet(b"advert");
        padded.extend([0; 14]);
        let received = split(&padded, Wire::V4).unwrap();
        assert_eq!((received.hops, &received.message[..]), (255, &b"advert"[..]));
        assert_eq!(received.source, IpAddr::from([10, 9, 0, 1]));
        assert_eq!(received.ip_header, padded[..20]);

        let mut options = packet(b"optnadvert");
        options[0] = 0x46;
        let received = split(&options, Wire::V4).unwrap();
        assert_eq!((received.ip_header.len(), &received.message[..]), (24, &b"advert"[..]));
    }

    #[test]
    fn packet_with_a_wrong_header_is_malformed() {
        let good = packet(b"advert");
        assert!((0..good.len()).all(|end| split(&good[..end], Wire::V4).is_none()));
        for (offset, wrong) in [(0, 0x44), (0, 0x4f), (3, 19), (3, 200), (2, 255)] {
            let mut bad = good.clone();
            bad[offset] = wrong;
            assert!(split(&bad, Wire::V4).is_none(), "byte {offset} is {wrong}");
        }
    }
}
