//! Lists this host's TCP connections and resets them (linux/sock_diag.h, linux/inet_diag.h).

use super::netlink::attributes::octets;
use super::netlink::blocking::{BlockingSocket, NETLINK_SOCK_DIAG, NLM_F_ACK, NLM_F_DUMP};
use haclusterd_proto::checksum::Sum;
use haclusterd_proto::cluster::Connection;
use rustix::io::Errno;
use socket2::{Domain, Protocol, Socket, Type};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::ControlFlow;

// The kernel's names and numbers.
/// Lists the connections of both families. Newer requests list only one, and cost as much.
const TCPDIAG_GETSOCK: u16 = 18;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const SOCK_DESTROY: u16 = 21;
const AF_INET: u8 = 2;
const IPPROTO_TCP: u8 = 6;
const TCP_ESTABLISHED: u32 = 1;
const TCP_SYN_RECV: u32 = 3;
const TCP_FIN_WAIT1: u32 = 4;
const TCP_FIN_WAIT2: u32 = 5;
const TCP_CLOSE_WAIT: u32 = 8;
const TCP_LAST_ACK: u32 = 9;
const TCP_LISTEN: u32 = 10;
const TCP_CLOSING: u32 = 11;
/// The states in which a client can still miss something.
const OPEN_STATES: [u32; 7] =
    [TCP_ESTABLISHED, TCP_SYN_RECV, TCP_FIN_WAIT1, TCP_FIN_WAIT2, TCP_CLOSE_WAIT, TCP_LAST_ACK, TCP_CLOSING];
/// Where an `inet_diag_msg` has the socket's ID, and the length of the ID in bytes.
const ID_OFFSET: usize = 4;
const ID_LENGTH: usize = 48;
/// Where it has the socket's inode, which is 0 unless a program has the socket open.
const INODE_OFFSET: usize = 68;

/// Ports of several addresses. Port 0 stands for all ports of its address.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ports(pub BTreeSet<SocketAddr>);

impl Ports {
    #[must_use]
    pub fn contains(&self, socket: SocketAddr) -> bool {
        self.0.contains(&socket) || self.0.contains(&SocketAddr::new(socket.ip(), 0))
    }

    #[must_use]
    pub fn addresses(&self) -> BTreeSet<IpAddr> {
        self.0.iter().map(SocketAddr::ip).collect()
    }
}

/// The open connections of clients with these addresses, except those within this host. Takes the kernel 4 ms if its
/// table has 262,144 places, and longer with many connections.
pub fn connections(of: &BTreeSet<IpAddr>) -> io::Result<BTreeSet<Connection>> {
    let mut found = BTreeSet::new();
    list(of, |connection, _| {
        found.insert(connection);
        ControlFlow::Continue(())
    })?;
    Ok(found)
}

/// The addresses and ports on which programs listen.
pub(super) fn listening() -> io::Result<Vec<SocketAddr>> {
    let mut found = Vec::new();
    dump(&[TCP_LISTEN], |answer| {
        found.extend(connection(answer).map(|socket| socket.server));
        ControlFlow::Continue(())
    })?;
    Ok(found)
}

/// Resets connections of clients with these addresses, but at most `max`: both ends get an error. Takes the kernel about 30 µs for each.
/// Returns true if none is left, except those to the ports `spared`.
pub fn reset(of: &BTreeSet<IpAddr>, spared: &Ports, max: usize) -> io::Result<bool> {
    let mut requests = Vec::new();
    // The kernel's cookie is part of the ID. Without it, the kernel could take the listening socket for a connection that has
    // ended meanwhile, and close it.
    list(of, |connection, answer| {
        if spared.contains(connection.server) {
            return ControlFlow::Continue(());
        }
        requests.push(SocketId::of(answer).0);
        if requests.len() < max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    let is_complete = requests.len() < max;
    let mut socket = BlockingSocket::open(NETLINK_SOCK_DIAG)?;
    for request in requests {
        match socket.request(SOCK_DESTROY, NLM_F_ACK, &request, |_| ControlFlow::Continue(())) {
            Err(error) if error.raw_os_error() != Some(Errno::NOENT.raw_os_error()) => return Err(error),
            _ => {}
        }
    }
    Ok(is_complete)
}

/// Passes each open connection of a client with these addresses to `found`, with the kernel's `inet_diag_msg`, until it breaks.
fn list(
    of: &BTreeSet<IpAddr>,
    mut found: impl FnMut(Connection, &[u8]) -> ControlFlow<()>,
) -> io::Result<()> {
    dump(&OPEN_STATES, |answer| {
        let is_client = |connection: &Connection| {
            of.contains(&connection.server.ip()) && !of.contains(&connection.client.ip())
        };
        match connection(answer).filter(is_client) {
            Some(connection) => found(connection, answer),
            None => ControlFlow::Continue(()),
        }
    })
}

/// Passes the `inet_diag_msg` of each TCP socket in one of these states to `found`, until it breaks.
fn dump(states: &[u32], found: impl FnMut(&[u8]) -> ControlFlow<()>) -> io::Result<()> {
    let states: u32 = states.iter().fold(0, |all, state| all | 1 << state);
    let request = [&[0; 52][..], &states.to_ne_bytes(), &[0; 4]].concat();
    BlockingSocket::open(NETLINK_SOCK_DIAG)?.request(TCPDIAG_GETSOCK, NLM_F_DUMP, &request, found)
}

/// Names one socket in requests to the kernel (`inet_diag_req_v2`).
#[derive(Debug)]
pub struct SocketId(Vec<u8>);

impl SocketId {
    fn of(message: &[u8]) -> SocketId {
        let id = message.get(ID_OFFSET..ID_OFFSET + ID_LENGTH).unwrap_or_default();
        SocketId([&[message[0], IPPROTO_TCP, 0, 0][..], &[0xff; 4], id].concat())
    }

    /// Finds an established connection that a program has open, and for which `is_wanted` returns true. Its `server` is this host's end.
    pub fn find(is_wanted: impl Fn(&Connection) -> bool) -> io::Result<Option<SocketId>> {
        let mut found = None;
        dump(&[TCP_ESTABLISHED], |answer| {
            if connection(answer).is_some_and(|connection| is_wanted(&connection))
                && octets(answer, INODE_OFFSET) != Some([0; 4])
            {
                found = Some(SocketId::of(answer));
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        })?;
        Ok(found)
    }

    /// Whether the connection is still established. This takes microseconds, however many connections the host has.
    #[must_use]
    pub fn is_established(&self) -> bool {
        let mut state = None;
        let _ = BlockingSocket::open(NETLINK_SOCK_DIAG).and_then(|mut socket| {
            socket.request(SOCK_DIAG_BY_FAMILY, NLM_F_ACK, &self.0, |answer| {
                state = answer.get(1).copied().map(u32::from);
                ControlFlow::Break(())
            })
        });
        state == Some(TCP_ESTABLISHED)
    }
}

/// Has the clients of these connections send a packet, so that this host's kernel, which does not know the connections,
/// resets them. A client that only waits would never notice otherwise that its server is gone.
///
/// Each client gets a packet with a wrong sequence number, which it answers with the right one (RFC 9293, 3.10.7.4).
/// This host must have the address of the VIP.
pub fn challenge<'a>(connections: impl IntoIterator<Item = &'a Connection>) -> io::Result<()> {
    const HEADER_WORDS: u8 = 5;
    const ACK: u8 = 0x10;
    const CHECKSUM_OFFSET: usize = 16;
    let mut sockets: BTreeMap<IpAddr, Socket> = BTreeMap::new();
    for Connection { client, server, .. } in connections {
        let socket = match sockets.entry(server.ip()) {
            Entry::Occupied(socket) => socket.into_mut(),
            Entry::Vacant(place) => {
                let socket = Socket::new(Domain::for_address(*server), Type::RAW, Some(Protocol::TCP))?;
                if socket.bind(&SocketAddr::new(server.ip(), 0).into()).is_err() {
                    continue; // this host no longer has the VIP
                }
                place.insert(socket)
            }
        };
        let mut segment = [server.port().to_be_bytes(), client.port().to_be_bytes()].concat();
        segment.extend([0; 8]);
        segment.extend([HEADER_WORDS << 4, ACK, 0, 0, 0, 0, 0, 0]);
        let sum = Sum::default().pseudo_header(server.ip(), client.ip(), IPPROTO_TCP, segment.len());
        let checksum = sum.bytes(&segment).checksum();
        segment[CHECKSUM_OFFSET..][..2].copy_from_slice(&checksum.to_be_bytes());
        // A client that cannot be reached does not matter.
        let _ = socket.send_to(&segment, &SocketAddr::new(client.ip(), 0).into());
    }
    Ok(())
}

/// Decodes an `inet_diag_msg`. `None`: nothing is left to do for the connection, or the message is too short.
fn connection(message: &[u8]) -> Option<Connection> {
    let port = |at: usize| Some(u16::from_be_bytes(message.get(at..at + 2)?.try_into().ok()?));
    let addr = |at: usize| {
        let addr: [u8; 16] = message.get(at..at + 16)?.try_into().ok()?;
        Some(match message[0] {
            AF_INET => IpAddr::from([addr[0], addr[1], addr[2], addr[3]]),
            // A socket for IPv6 can also have connections over IPv4.
            _ => IpAddr::from(addr).to_canonical(),
        })
    };
    // The client has received everything, and no program waits for more from it.
    let has_ended = u32::from(*message.get(1)?) == TCP_FIN_WAIT2 && octets(message, INODE_OFFSET)? == [0; 4];
    let server = SocketAddr::new(addr(8)?, port(4)?);
    let client = SocketAddr::new(addr(24)?, port(6)?);
    (!has_ended).then_some(Connection { client, server, balanced: None })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn open_connection_is_listed_and_can_be_reset() {
        let listener = TcpListener::bind("127.0.0.2:0").unwrap();
        let server = listener.local_addr().unwrap();
        let mut client = TcpStream::connect(server).unwrap();
        let (mut accepted, _) = listener.accept().unwrap();
        let connection = Connection { client: client.local_addr().unwrap(), server, balanced: None };
        let own = BTreeSet::from([server.ip()]);
        assert_eq!(connections(&own).unwrap(), BTreeSet::from([connection]));
        match reset(&own, &Ports::default(), 2) {
            Err(_) => return, // needs root
            Ok(is_complete) => assert!(is_complete),
        }
        assert!(client.read(&mut [0]).is_err() && accepted.read(&mut [0]).is_err());
        assert_eq!(connections(&own).unwrap(), BTreeSet::new());
        TcpStream::connect(server).expect("the listening socket is still open");
    }
}
