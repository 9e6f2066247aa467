//! Raw sockets for VRRP (RFC 9568, and the authentication header of RFC 2338). They send and receive the bytes of
//! messages, and do not interpret them.
//!
//! A socket belongs to the index of an interface. So it stays usable if the interface is renamed, or goes down and
//! comes back. (For IPv6, that can take a second, until the kernel has checked the carrier.) If the interface is
//! deleted, a listener no longer receives anything and a sender fails: open both again.

pub(crate) mod adverts;
pub mod no_accept;
pub(crate) mod packet;
pub mod source_mac;
pub(crate) mod survey;
pub(crate) mod virtual_mac;
pub(crate) mod virtual_macs;

pub use packet::ip_header;
pub(crate) use virtual_mac::interface_request;

use super::watch_descriptor;
use crate::io::sys::netlink;
use crate::io::sys::priority::{self, TRAFFIC_CLASS};
use bytes::Bytes;
use haclusterd_proto::vrrp::ah::AH;
use haclusterd_proto::vrrp::{HOP_LIMIT as HOPS, PROTOCOL as VRRP};
use nix::libc::in6_pktinfo;
use nix::sys::socket::{ControlMessage, MsgFlags, SockaddrIn6, sendmsg, setsockopt, sockopt};
use rustix::io::Errno;
use socket2::{Domain, InterfaceIndexOrAddress, Protocol, Socket, Type};
use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, IoSlice};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV4, SocketAddrV6};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::task::JoinSet;

pub use haclusterd_proto::vrrp::{GROUP_V4, GROUP_V6};

/// Size of the receive buffer in bytes, enough for some hundred messages. Messages that do not fit are dropped and
/// counted.
const RECEIVE_BUFFER_SIZE: usize = 64 * 1024;
/// Delay after a failed read.
const READ_RETRY_DELAY: Duration = Duration::from_millis(100);

/// A kind of packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Wire {
    V4,
    /// IPv4 with an authentication header, which counts as part of the message here.
    V4Ah,
    V6,
}

/// Where to send a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum To {
    /// The multicast group of the standard.
    Multicast,
    Group(IpAddr),
    Unicast(IpAddr),
}

impl To {
    /// The destination address of a packet from `source`.
    #[must_use]
    pub(crate) fn address(self, source: IpAddr) -> IpAddr {
        match (self, source) {
            (To::Unicast(address) | To::Group(address), _) => address,
            (To::Multicast, IpAddr::V4(_)) => GROUP_V4.into(),
            (To::Multicast, IpAddr::V6(_)) => GROUP_V6.into(),
        }
    }
}

/// A received packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VrrpPacket {
    pub ifindex: u32,
    pub source: IpAddr,
    pub destination: IpAddr,
    /// The TTL or hop limit with which it arrived.
    pub hops: u8,
    /// It has an authentication header.
    pub ah: bool,
    /// The IPv4 header as it arrived, because an authentication header also covers it. Empty for IPv6.
    pub ip_header: Vec<u8>,
    pub message: Bytes,
}

/// Receives each packet. It is called by a reader task, so it must not block.
pub(crate) type PacketHandler = Arc<dyn Fn(VrrpPacket) + Send + Sync>;

#[derive(Debug, thiserror::Error)]
pub enum VrrpError {
    #[error(
        "no raw socket: this process lacks CAP_NET_RAW; run it as root, or with \
         AmbientCapabilities=CAP_NET_ADMIN CAP_NET_RAW in its unit"
    )]
    Capability,
    #[error("nothing was sent: {interface} is down or gone, or has no route to {to}")]
    Unreachable { interface: Interface, to: IpAddr },
    #[error("{interface} is gone")]
    Gone { interface: Interface },
    #[error("{address} cannot be used with the {wire:?} socket of {interface}")]
    Family { interface: Interface, wire: Wire, address: IpAddr },
    #[error("cannot {verb} on {interface}: {source}")]
    Kernel { verb: &'static str, interface: Interface, source: io::Error },
}

/// The index of an interface. Messages show the name that the interface has at that moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Interface(pub u32);

impl fmt::Display for Interface {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match netlink::name_of(self.0) {
            Some(name) => write!(f, "interface {name}"),
            None => write!(f, "the interface with index {}", self.0),
        }
    }
}

impl Wire {
    fn socket(self) -> io::Result<Socket> {
        let (domain, protocol) = match self {
            Wire::V4 => (Domain::IPV4, VRRP),
            Wire::V4Ah => (Domain::IPV4, AH),
            Wire::V6 => (Domain::IPV6, VRRP),
        };
        let protocol = Protocol::from(i32::from(protocol));
        Socket::new(domain, Type::RAW.nonblocking().cloexec(), Some(protocol))
    }
}

/// Receives packets on one interface, as long as it exists: those to VRRP's multicast group, and those to the
/// interface's own addresses.
#[derive(Debug)]
pub struct Listener {
    counts: Arc<Counts>,
    _reader: JoinSet<()>,
}

#[derive(Debug, Default)]
struct Counts {
    malformed: AtomicU64,
    dropped: AtomicU64,
}

/// Opens the socket. `handler` gets each packet.
impl Listener {
    pub fn open(ifindex: u32, wire: Wire, handler: PacketHandler) -> Result<Listener, VrrpError> {
        Listener::open_with_groups(ifindex, wire, &BTreeSet::new(), handler)
    }

    /// Like [`Listener::open`], and also receives the packets to these multicast groups.
    pub(crate) fn open_with_groups(
        ifindex: u32,
        wire: Wire,
        groups: &BTreeSet<IpAddr>,
        handler: PacketHandler,
    ) -> Result<Listener, VrrpError> {
        let socket = open_listener(ifindex, wire, groups)
            .map_err(|source| VrrpError::of("receive VRRP packets", ifindex, source))?;
        let counts = Arc::new(Counts::default());
        let mut reader = JoinSet::new();
        reader.spawn(read(socket, ifindex, wire, counts.clone(), handler));
        Ok(Listener { counts, _reader: reader })
    }

    /// Number of malformed packets that were dropped.
    #[must_use]
    pub fn malformed(&self) -> u64 {
        self.counts.malformed.load(Ordering::Relaxed)
    }

    /// Number of packets that the kernel dropped because they arrived faster than they were read.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.counts.dropped.load(Ordering::Relaxed)
    }
}

fn open_listener(ifindex: u32, wire: Wire, groups: &BTreeSet<IpAddr>) -> io::Result<AsyncFd<Socket>> {
    let socket = wire.socket()?;
    bind(&socket, ifindex)?;
    socket.set_recv_buffer_size(RECEIVE_BUFFER_SIZE)?;
    setsockopt(&socket, sockopt::RxqOvfl, &1)?;
    match wire {
        Wire::V4 | Wire::V4Ah => {
            socket.set_multicast_all_v4(false)?;
            socket.join_multicast_v4_n(&GROUP_V4, &InterfaceIndexOrAddress::Index(ifindex))?;
        }
        Wire::V6 => {
            socket.set_multicast_all_v6(false)?;
            socket.join_multicast_v6(&GROUP_V6, ifindex)?;
            setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?;
            setsockopt(&socket, sockopt::Ipv6RecvHopLimit, &true)?;
        }
    }
    for group in groups.iter().filter(|group| **group != GROUP_V4 && **group != GROUP_V6) {
        match group {
            IpAddr::V4(group) => {
                socket.join_multicast_v4_n(group, &InterfaceIndexOrAddress::Index(ifindex))?
            }
            IpAddr::V6(group) => socket.join_multicast_v6(group, ifindex)?,
        }
    }
    watch_descriptor(socket)
}

fn bind(socket: &Socket, ifindex: u32) -> io::Result<()> {
    let name = netlink::name_of(ifindex).ok_or(Errno::NODEV)?;
    socket.bind_device(Some(name.as_bytes()))
}

async fn read(
    socket: AsyncFd<Socket>,
    ifindex: u32,
    wire: Wire,
    counts: Arc<Counts>,
    handler: PacketHandler,
) {
    let mut buffer = vec![0; packet::MAX_PACKET];
    loop {
        let receive = |socket: &Socket| packet::receive(socket, wire, &mut buffer, &counts.dropped);
        match socket.async_io(Interest::READABLE, receive).await {
            Ok(Some(packet)) => handler(VrrpPacket { ifindex, ..packet }),
            Ok(None) => _ = counts.malformed.fetch_add(1, Ordering::Relaxed),
            Err(error) => {
                tracing::debug!(interface = %Interface(ifindex), %error, "cannot read a VRRP packet");
                tokio::time::sleep(READ_RETRY_DELAY).await;
            }
        }
    }
}

/// Sends packets by one interface. That can be an interface with a virtual MAC, while the listener uses its parent. The
/// source address need not belong to the interface.
#[derive(Debug)]
pub struct Sender {
    ifindex: u32,
    wire: Wire,
    socket: Socket,
}

impl Sender {
    pub fn open(ifindex: u32, wire: Wire) -> Result<Sender, VrrpError> {
        let socket = open_sender(ifindex, wire)
            .map_err(|source| VrrpError::of("send VRRP packets", ifindex, source))?;
        Ok(Sender { ifindex, wire, socket })
    }

    /// Sends a message.
    ///
    /// `message` must be complete, including its checksum. For [`Wire::V4Ah`], it begins with the authentication
    /// header, which must cover the IP header that [`ip_header`] returns. For IPv6 multicast, RFC 9568 requires a
    /// link-local source address.
    pub fn send(&self, source: IpAddr, to: To, message: &[u8]) -> Result<(), VrrpError> {
        let interface = Interface(self.ifindex);
        let foreign = |address| VrrpError::Family { interface, wire: self.wire, address };
        let destination = to.address(source);
        let sent = match (self.wire, source, destination) {
            (Wire::V4 | Wire::V4Ah, IpAddr::V4(source), IpAddr::V4(to)) => self.send_v4(source, to, message),
            (Wire::V6, IpAddr::V6(source), IpAddr::V6(to)) => self.send_v6(source, to, message),
            (Wire::V4 | Wire::V4Ah, IpAddr::V4(_), other) | (Wire::V6, IpAddr::V6(_), other) => {
                return Err(foreign(other));
            }
            (_, other, _) => return Err(foreign(other)),
        };
        sent.map_err(|error| VrrpError::of_send(self.ifindex, destination, error))
    }

    fn send_v4(&self, source: Ipv4Addr, to: Ipv4Addr, message: &[u8]) -> io::Result<()> {
        let mut packet = ip_header(self.wire, source, to, message.len()).to_vec();
        packet.extend(message);
        self.socket.send_to(&packet, &SocketAddrV4::new(to, 0).into()).map(drop)
    }

    fn send_v6(&self, source: Ipv6Addr, to: Ipv6Addr, message: &[u8]) -> io::Result<()> {
        let source = libc::in6_addr { s6_addr: source.octets() };
        let from = in6_pktinfo { ipi6_addr: source, ipi6_ifindex: self.ifindex };
        let to = SockaddrIn6::from(SocketAddrV6::new(to, 0, 0, self.ifindex));
        let control = [ControlMessage::Ipv6PacketInfo(&from)];
        let bytes = [IoSlice::new(message)];
        sendmsg(self.socket.as_raw_fd(), &bytes, &control, MsgFlags::empty(), Some(&to))?;
        Ok(())
    }
}

fn open_sender(ifindex: u32, wire: Wire) -> io::Result<Socket> {
    let socket = wire.socket()?;
    // This socket only sends. Without the filter, incoming packets would fill its buffer.
    socket.attach_filter(&[socket2::SockFilter::new((libc::BPF_RET | libc::BPF_K) as u16, 0, 0, 0)])?;
    bind(&socket, ifindex)?;
    match wire {
        Wire::V4 | Wire::V4Ah => {
            socket.set_header_included_v4(true)?;
            socket.set_multicast_loop_v4(false)?;
        }
        Wire::V6 => {
            socket.set_multicast_if_v6(ifindex)?;
            socket.set_multicast_loop_v6(false)?;
            socket.set_multicast_hops_v6(HOPS.into())?;
            socket.set_unicast_hops_v6(HOPS.into())?;
            socket.set_tclass_v6(TRAFFIC_CLASS.into())?;
            // The source address often belongs to the parent interface.
            socket.set_freebind_v6(true)?;
        }
    }
    priority::raise(&socket)?;
    Ok(socket)
}

impl VrrpError {
    fn of(verb: &'static str, ifindex: u32, source: io::Error) -> VrrpError {
        let interface = Interface(ifindex);
        match Errno::from_io_error(&source) {
            Some(Errno::PERM) => VrrpError::Capability,
            Some(Errno::NXIO | Errno::NODEV) => VrrpError::Gone { interface },
            _ => VrrpError::Kernel { verb, interface, source },
        }
    }

    fn of_send(ifindex: u32, to: IpAddr, source: io::Error) -> VrrpError {
        let interface = Interface(ifindex);
        match Errno::from_io_error(&source) {
            Some(Errno::NETDOWN | Errno::NETUNREACH | Errno::HOSTUNREACH) => {
                VrrpError::Unreachable { interface, to }
            }
            _ => VrrpError::of("send a VRRP packet", ifindex, source),
        }
    }
}
