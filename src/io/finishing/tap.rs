//! Shows the packets that this host forwards to the nodes that finish connections.

use crate::io::sys::neighbor::link_address;
use crate::io::sys::segment::{HEADERS_LEN, Numbers, RST, SYN, Segment};
use haclusterd_proto::cluster::Connection;
use nix::sys::socket::{setsockopt, sockopt};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use std::collections::BTreeSet;
use std::io::{self, Read};
use std::net::IpAddr;

/// Maximum number of addresses. The kernel limits the size of a filter.
const MAX_ADDRESSES: usize = 256;
/// Maximum number of packets in one read. The kernel drops those that the buffer cannot hold.
const MAX_PACKETS: usize = 2048;
const BUFFER_SIZE: usize = 2 << 20;

/// A packet socket for the packets to some addresses that leave this host. While it is open, the kernel clones each packet.
pub(super) struct Tap {
    socket: Socket,
    addrs: BTreeSet<IpAddr>,
}

impl Tap {
    /// Opens a tap without addresses.
    pub(crate) fn open() -> io::Result<Tap> {
        // With protocol 0, it receives nothing until the filter is set.
        let socket = Socket::new(Domain::PACKET, Type::DGRAM.nonblocking(), Some(Protocol::from(0)))?;
        socket.attach_filter(&filter(&BTreeSet::new()))?;
        // A container may only have the default size.
        let _ = setsockopt(&socket, sockopt::RcvBufForce, &BUFFER_SIZE);
        socket.bind(&link_address(0, libc::ETH_P_ALL as u16)?)?;
        Ok(Tap { socket, addrs: BTreeSet::new() })
    }

    /// Also shows the packets to these addresses.
    pub(crate) fn add(&mut self, addrs: impl Iterator<Item = IpAddr>) -> io::Result<()> {
        let before = self.addrs.len();
        self.addrs.extend(addrs);
        if self.addrs.len() == before {
            return Ok(());
        }
        self.socket.attach_filter(&filter(&self.addrs))
    }

    /// The packets of open connections since the last call.
    pub(crate) fn read(&self) -> Vec<(Connection, Numbers)> {
        let mut packets = Vec::new();
        let mut head = [0; HEADERS_LEN];

        for _ in 0..MAX_PACKETS {
            let Ok(length) = (&self.socket).read(&mut head) else { break };
            if let Some(segment) = Segment::parse(&head[..length])
                && let Some(numbers) = Numbers::parse(&head[..length])
                && !segment.has(SYN | RST)
            {
                packets
                    .push((Connection { client: segment.from, server: segment.to, balanced: None }, numbers));
            }
        }
        packets
    }
}

/// Passes the outgoing packets whose destination ends like one of these addresses.
fn filter(addrs: &BTreeSet<IpAddr>) -> Vec<SockFilter> {
    use libc::{BPF_ABS, BPF_JA, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, BPF_W};
    const LOAD: u32 = BPF_LD | BPF_W | BPF_ABS;

    // The two numbers of a jump say how many instructions it skips if its test passes, and if not.
    let mut program = vec![
        (LOAD, 0, 0, (libc::SKF_AD_OFF + libc::SKF_AD_PKTTYPE) as u32),
        (BPF_JMP | BPF_JEQ, 1, 0, libc::PACKET_OUTGOING.into()),
        (BPF_RET, 0, 0, 0),
        (LOAD, 0, 0, (libc::SKF_AD_OFF + libc::SKF_AD_PROTOCOL) as u32),
        (BPF_JMP | BPF_JEQ, 0, 2, libc::ETH_P_IP as u32),
        (LOAD, 0, 0, 16),
        (BPF_JMP | BPF_JA, 0, 0, 1),
        (LOAD, 0, 0, 36),
    ];
    for addr in addrs.iter().take(MAX_ADDRESSES) {
        let end = match addr {
            IpAddr::V4(addr) => addr.to_bits(),
            IpAddr::V6(addr) => addr.to_bits() as u32,
        };
        program.extend([(BPF_JMP | BPF_JEQ, 0, 1, end), (BPF_RET, 0, 0, HEADERS_LEN as u32)]);
    }
    program.push((BPF_RET, 0, 0, 0));

    program
        .into_iter()
        .map(|(code, yes, no, operand)| SockFilter::new(code as u16, yes, no, operand))
        .collect()
}
