//! Lists this host's listeners and TCP connections, and resets the latter (linux/sock_diag.h, linux/inet_diag.h).

use super::netlink::attributes::{Bytes, attribute, octets};
use super::netlink::blocking::{BlockingSocket, NETLINK_SOCK_DIAG, NLM_F_ACK, NLM_F_DUMP};
use haclusterd_proto::cluster::Connection;
use netlink_packet_core::{Emitable, Parseable};
use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, InetResponseHeader, StateFlags};
use netlink_packet_sock_diag::{
    IPPROTO_TCP, IPPROTO_UDP, SOCK_DESTROY, SOCK_DIAG_BY_FAMILY, TCP_CLOSE_WAIT, TCP_ESTABLISHED,
    TCP_FIN_WAIT2, TCP_LISTEN, TCP_SYN_RECV, TCP_SYN_SENT,
};
use rustix::io::Errno;
use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::ops::ControlFlow;
use std::time::Duration;

/// Lists the connections of both families. Newer requests list only one, and cost as much.
const TCPDIAG_GETSOCK: u16 = 18;
// From linux/inet_diag.h and linux/tcp.h.
const HEADER_LENGTH: usize = 72;
const INET_DIAG_INFO: u16 = 2;
const INET_DIAG_SKV6ONLY: u16 = 11;
const LAST_DATA_SENT_OFFSET: usize = 44;
const LAST_DATA_RECV_OFFSET: usize = 52;
const LAST_ACK_RECV_OFFSET: usize = 56;
const RTT_OFFSET: usize = 68;
const INET_DIAG_REQ_BYTECODE: u16 = 1;
const INET_DIAG_BC_JMP: u8 = 1;
const INET_DIAG_BC_S_COND: u8 = 7;
/// Maximum number of addresses in a filter. With more, comparing them costs as much as listing all sockets.
const MAX_FILTERED: usize = 32;

/// Ports of several addresses. Port 0 stands for all ports of its address.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ports(pub BTreeSet<SocketAddr>);

impl Ports {
    #[must_use]
    pub(crate) fn contains(&self, socket: SocketAddr) -> bool {
        self.0.contains(&socket) || self.0.contains(&SocketAddr::new(socket.ip(), 0))
    }

    #[must_use]
    pub(crate) fn addresses(&self) -> BTreeSet<IpAddr> {
        self.0.iter().map(SocketAddr::ip).collect()
    }
}

/// The open connections of clients with these addresses, except those within this host. Takes the kernel 4 ms if its
/// table has 262,144 places, and longer with many connections.
pub(crate) fn connections(of: &BTreeSet<IpAddr>) -> io::Result<Vec<Connection>> {
    let mut found = Vec::new();
    list(of, |connection, _| {
        found.push(connection);
        ControlFlow::Continue(())
    })?;
    Ok(found)
}

/// The open connections of these addresses whose handshake is complete, and perhaps those of other addresses.
/// Their `server` is this host's end.
pub(in crate::io) fn established(of: &BTreeSet<IpAddr>) -> io::Result<BTreeSet<Connection>> {
    let mut found = BTreeSet::new();
    dump_with(open_states(), 0, &filter(of), |socket, _| {
        if socket.state != TCP_SYN_RECV {
            found.extend(connection(socket));
        }
        ControlFlow::Continue(())
    })?;
    Ok(found)
}

/// Those of the addresses that no open connection uses. Empty if this host has more than `max` connections.
pub(in crate::io) fn unused(mut addrs: BTreeSet<IpAddr>, max: usize) -> io::Result<BTreeSet<IpAddr>> {
    let mut count = 0;
    dump(open_states(), |answer| {
        count += 1;
        if count > max {
            addrs.clear();
        } else if let Some(connection) = connection(answer) {
            addrs.remove(&connection.server.ip());
        }
        if addrs.is_empty() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    Ok(addrs)
}

/// A socket that listens for connections or datagrams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::io) struct Listener {
    pub address: SocketAddr,
    pub inode: u32,
    /// Number of connections that wait for the program to accept them.
    pub waiting: u32,
    /// So many wait that the kernel ignores new ones. `false` if that is unknown.
    pub is_full: bool,
    /// It has `IPV6_V6ONLY`. `false` if that is unknown.
    pub is_ipv6_only: bool,
}

impl Listener {
    /// A socket of which only the address is known.
    pub(crate) fn at(address: SocketAddr) -> Listener {
        Listener { address, inode: 0, waiting: 0, is_full: false, is_ipv6_only: false }
    }

    /// Whether the socket listens on this address, or on its port of all addresses.
    pub(crate) fn accepts(&self, address: SocketAddr) -> bool {
        let ip = self.address.ip();
        let covers = ip == address.ip() || (ip.is_unspecified() && ip.is_ipv4() == address.is_ipv4());
        covers && self.address.port() == address.port()
    }

    /// Like [`Listener::accepts`], but a socket for all IPv6 addresses may take IPv4 too.
    pub(crate) fn may_accept(&self, address: SocketAddr) -> bool {
        let is_for_all = self.address == SocketAddr::from((Ipv6Addr::UNSPECIFIED, address.port()));
        self.accepts(address) || (is_for_all && !self.is_ipv6_only)
    }
}

/// The sockets on which programs listen for TCP.
pub(in crate::io) fn listening() -> io::Result<Vec<Listener>> {
    let mut found = Vec::new();
    dump_with(StateFlags::LISTEN, 0, &[], |answer, bytes| {
        found.extend(listener(answer, bytes));
        ControlFlow::Continue(())
    })?;
    Ok(found)
}

/// The UDP sockets that accept datagrams from anybody.
pub(in crate::io) fn udp_listeners() -> io::Result<Vec<Listener>> {
    let (mut socket, mut found) = (BlockingSocket::open(NETLINK_SOCK_DIAG)?, Vec::new());
    for family in [libc::AF_INET as u8, libc::AF_INET6 as u8] {
        // An `inet_diag_req_v2` without an ID.
        let request =
            [&[family, IPPROTO_UDP, 0, 0][..], &StateFlags::CLOSE.bits().to_ne_bytes(), &[0; 48]].concat();
        socket.request(SOCK_DIAG_BY_FAMILY, NLM_F_DUMP, &request, |bytes| {
            found.extend(InetResponseHeader::parse(bytes).ok().and_then(|answer| listener(&answer, bytes)));
            ControlFlow::Continue(())
        })?;
    }
    Ok(found)
}

/// `bytes`: the whole answer.
fn listener(answer: &InetResponseHeader, bytes: &[u8]) -> Option<Listener> {
    let ipv6_only = bytes.get(HEADER_LENGTH..).and_then(|rest| attribute(rest, INET_DIAG_SKV6ONLY));
    let (waiting, backlog) = (answer.recv_queue, answer.send_queue);
    Some(Listener {
        address: connection(answer)?.server,
        inode: answer.inode,
        waiting,
        is_full: waiting > backlog,
        is_ipv6_only: ipv6_only == Some(&[1]),
    })
}

/// Resets connections of clients with these addresses, but at most `max`: both ends get an error. Takes the kernel about 30 µs for each.
/// Returns true if none is left, except those to the ports `spared`.
pub(crate) fn reset(of: &BTreeSet<IpAddr>, spared: &Ports, max: usize) -> io::Result<bool> {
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
    destroy(requests).map(|()| is_complete)
}

/// What has happened on a connection lately.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Activity {
    /// The program has not read all that has arrived.
    pub has_unread: bool,
    /// The other end has not confirmed all that the program has written.
    pub has_unconfirmed: bool,
    /// Time since data was last sent, and received.
    pub since_sent: Duration,
    pub since_received: Duration,
}

/// Resets the open connections for which `is_wanted` returns true. Their `server` is this host's end.
/// `of`: the only addresses of this host that `is_wanted` accepts. Empty: unknown.
pub(in crate::io) fn reset_among(
    of: &BTreeSet<IpAddr>,
    mut is_wanted: impl FnMut(&Connection, Activity) -> bool,
) -> io::Result<()> {
    let mut requests = Vec::new();
    dump_with(open_states(), 1 << (INET_DIAG_INFO - 1), &filter(of), |answer, bytes| {
        let age = |at| Duration::from_millis(info_field(bytes, at));
        let (since_sent, since_received) = (age(LAST_DATA_SENT_OFFSET), age(LAST_DATA_RECV_OFFSET));
        // A FIN counts as one byte.
        let has_unread = answer.recv_queue > u32::from(answer.state == TCP_CLOSE_WAIT);
        let activity =
            Activity { has_unread, has_unconfirmed: answer.send_queue > 0, since_sent, since_received };
        if connection(answer).is_some_and(|connection| is_wanted(&connection, activity)) {
            requests.push(SocketId::of(answer).0);
        }
        ControlFlow::Continue(())
    })?;
    destroy(requests)
}

/// Resets the connections between two of these addresses, also those that still wait for their first answer.
pub(in crate::io) fn reset_within(of: &BTreeSet<IpAddr>) -> io::Result<()> {
    let mut requests = Vec::new();
    dump_with(open_states() | StateFlags::SYN_SENT, 0, &filter(of), |answer, _| {
        if connection(answer)
            .is_some_and(|one| of.contains(&one.client.ip()) && of.contains(&one.server.ip()))
        {
            requests.push(SocketId::of(answer).0);
        }
        ControlFlow::Continue(())
    })?;
    destroy(requests)
}

/// The connections among the first `max` that wait for a confirmation. Each has this host's address, the round-trip time, and
/// the time since the last confirmation.
pub(in crate::io) fn sending(max: usize) -> io::Result<Vec<(IpAddr, Duration, Duration)>> {
    let (mut found, mut count) = (Vec::new(), 0);
    dump_with(StateFlags::ESTABLISHED, 1 << (INET_DIAG_INFO - 1), &[], |answer, bytes| {
        if let Some(connection) = connection(answer).filter(|_| answer.send_queue > 0) {
            let round_trip = Duration::from_micros(info_field(bytes, RTT_OFFSET));
            found.push((
                connection.server.ip(),
                round_trip,
                Duration::from_millis(info_field(bytes, LAST_ACK_RECV_OFFSET)),
            ));
        }
        count += 1;
        if count < max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    Ok(found)
}

/// A field of the `tcp_info` in an answer.
fn info_field(answer: &[u8], offset: usize) -> u64 {
    let info =
        answer.get(HEADER_LENGTH..).and_then(|rest| attribute(rest, INET_DIAG_INFO)).unwrap_or_default();
    octets(info, offset).map_or(0, u32::from_ne_bytes).into()
}

/// Whether the kernel was built without `CONFIG_INET_DIAG_DESTROY`. This asks it to reset a socket with port 0, which none has.
pub(crate) fn cannot_reset() -> bool {
    let request = [&[libc::AF_INET as u8, IPPROTO_TCP][..], &[0; 54]].concat();
    destroy(vec![request]).is_err_and(|error| Errno::from_io_error(&error) == Some(Errno::OPNOTSUPP))
}

fn destroy(requests: Vec<Vec<u8>>) -> io::Result<()> {
    let mut socket = BlockingSocket::open(NETLINK_SOCK_DIAG)?;
    for request in requests {
        match socket.request(SOCK_DESTROY, NLM_F_ACK, &request, |_| ControlFlow::Continue(())) {
            Err(error) if error.raw_os_error() != Some(Errno::NOENT.raw_os_error()) => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// The states in which a client can still miss something.
fn open_states() -> StateFlags {
    !(StateFlags::LISTEN | StateFlags::SYN_SENT | StateFlags::TIME_WAIT | StateFlags::CLOSE)
}

/// Passes each open connection of a client with these addresses to `found`, with its socket, until it breaks.
fn list(
    of: &BTreeSet<IpAddr>,
    mut found: impl FnMut(Connection, &InetResponseHeader) -> ControlFlow<()>,
) -> io::Result<()> {
    if of.is_empty() {
        return Ok(());
    }

    dump_with(open_states(), 0, &filter(of), |answer, _| {
        let is_client = |connection: &Connection| {
            of.contains(&connection.server.ip()) && !of.contains(&connection.client.ip())
        };
        match connection(answer).filter(is_client) {
            Some(connection) => found(connection, answer),
            None => ControlFlow::Continue(()),
        }
    })
}

/// Passes each TCP socket in one of these states to `found`, until it breaks.
fn dump(states: StateFlags, mut found: impl FnMut(&InetResponseHeader) -> ControlFlow<()>) -> io::Result<()> {
    dump_with(states, 0, &[], |socket, _| found(socket))
}

/// Like [`dump`], but also passes the whole answer, which has these `extensions`.
fn dump_with(
    states: StateFlags,
    extensions: u8,
    filter: &[u8],
    mut found: impl FnMut(&InetResponseHeader, &[u8]) -> ControlFlow<()>,
) -> io::Result<()> {
    // An `inet_diag_req`, which the library does not have.
    let request =
        [&[0, 0, 0, extensions][..], &[0; 48], &states.bits().to_ne_bytes(), &[0; 4], filter].concat();
    BlockingSocket::open(NETLINK_SOCK_DIAG)?.request(TCPDIAG_GETSOCK, NLM_F_DUMP, &request, |answer| {
        InetResponseHeader::parse(answer).map_or(ControlFlow::Continue(()), |socket| found(&socket, answer))
    })
}

/// The attribute that makes the kernel skip the sockets of this host's other addresses. Listing 500,000 of them
/// can take longer than a lease lasts. Empty if there are no addresses, or too many.
fn filter(addrs: &BTreeSet<IpAddr>) -> Vec<u8> {
    const ANY_PORT: i32 = -1;
    if addrs.is_empty() || addrs.len() > MAX_FILTERED {
        return Vec::new();
    }

    // Each operation says how many bytes to advance if it passes, and if it fails. A socket is listed if that
    // leads exactly to the end. So the program is built backwards.
    let mut program: Vec<u8> = Vec::new();
    for addr in addrs {
        let (family, bits, address) = match addr {
            IpAddr::V4(addr) => (libc::AF_INET as u8, 32_u8, addr.octets().to_vec()),
            IpAddr::V6(addr) => (libc::AF_INET6 as u8, 128, addr.octets().to_vec()),
        };
        let length = 12 + bits / 8;

        let mut test = vec![INET_DIAG_BC_S_COND, length];
        test.extend(u16::from(length + 4).to_ne_bytes());
        test.extend([family, bits, 0, 0]);
        test.extend(ANY_PORT.to_ne_bytes());
        test.extend(address);
        if !program.is_empty() {
            test.extend([INET_DIAG_BC_JMP, 4]);
            test.extend((program.len() as u16 + 4).to_ne_bytes());
        }
        program = [test, program].concat();
    }

    let mut bytes = Bytes::default();
    bytes.bytes(INET_DIAG_REQ_BYTECODE, &program);
    bytes.0
}

/// The state of a socket, with the address of the other end. A later variant is closer to a working connection.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::io) enum Progress {
    Listening,
    Connecting(IpAddr),
    /// The other end has closed the connection, but the program has not.
    HalfClosed(IpAddr),
    Established(SocketId),
}

/// The highest progress among the sockets that a program has open, and for which `is_wanted` returns true. Their `server` is
/// this host's end.
pub(in crate::io) fn progress(is_wanted: impl Fn(&Connection) -> bool) -> io::Result<Option<Progress>> {
    let mut best = None;
    let states = StateFlags::LISTEN | StateFlags::SYN_SENT | StateFlags::CLOSE_WAIT | StateFlags::ESTABLISHED;
    dump(states, |answer| {
        if answer.inode != 0
            && let Some(connection) = connection(answer).filter(&is_wanted)
        {
            let progress = match answer.state {
                TCP_LISTEN => Progress::Listening,
                TCP_SYN_SENT => Progress::Connecting(connection.client.ip()),
                TCP_ESTABLISHED => Progress::Established(SocketId::of(answer)),
                _ => Progress::HalfClosed(connection.client.ip()),
            };
            best = Ord::max(best.take(), Some(progress));
        }
        match best {
            Some(Progress::Established(_)) => ControlFlow::Break(()),
            _ => ControlFlow::Continue(()),
        }
    })?;
    Ok(best)
}

/// Names one socket in requests to the kernel (`inet_diag_req_v2`).
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SocketId(Vec<u8>);

impl SocketId {
    fn of(socket: &InetResponseHeader) -> SocketId {
        let request = InetRequest {
            family: socket.family,
            protocol: IPPROTO_TCP,
            extensions: ExtensionFlags::empty(),
            states: StateFlags::all(),
            socket_id: socket.socket_id.clone(),
        };
        let mut bytes = vec![0; request.buffer_len()];
        request.emit(&mut bytes);
        SocketId(bytes)
    }

    /// Whether the connection is still established. This takes microseconds, however many connections the host has.
    #[must_use]
    pub(crate) fn is_established(&self) -> bool {
        let found =
            BlockingSocket::open(NETLINK_SOCK_DIAG).ok().and_then(|mut socket| self.look_up(&mut socket));
        found.is_some_and(|found| found.state == TCP_ESTABLISHED)
    }

    fn look_up(&self, socket: &mut BlockingSocket) -> Option<InetResponseHeader> {
        let mut found = None;
        let _ = socket.request(SOCK_DIAG_BY_FAMILY, NLM_F_ACK, &self.0, |answer| {
            found = InetResponseHeader::parse(answer).ok();
            ControlFlow::Break(())
        });
        found
    }
}

/// Returns the connection of a socket. `None`: nothing is left to do for it.
fn connection(socket: &InetResponseHeader) -> Option<Connection> {
    // The client has received everything, and no program has the socket open.
    if socket.state == TCP_FIN_WAIT2 && socket.inode == 0 {
        return None;
    }
    // A socket for IPv6 can also have connections over IPv4.
    let id = &socket.socket_id;
    let server = SocketAddr::new(id.source_address.to_canonical(), id.source_port);
    let client = SocketAddr::new(id.destination_address.to_canonical(), id.destination_port);
    Some(Connection { client, server, balanced: None })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn kernel_only_lists_the_sockets_of_the_given_addresses() {
        let addrs = [5, 6, 7].map(|host| IpAddr::from([127, 0, 120, host]));
        let mut open = Vec::new();
        for addr in addrs {
            let listener = TcpListener::bind((addr, 0)).unwrap();
            let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            open.push((client, listener.accept().unwrap()));
        }

        let wanted = BTreeSet::from([addrs[0], addrs[2], "2001:db8::1".parse().unwrap()]);
        let listed: BTreeSet<IpAddr> =
            established(&wanted).unwrap().iter().map(|one| one.server.ip()).collect();
        assert_eq!(listed, BTreeSet::from([addrs[0], addrs[2]]));
    }

    #[test]
    fn listener_is_only_full_once_it_ignores_connections() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        socket2::SockRef::from(&listener).listen(8).unwrap();
        let address = listener.local_addr().unwrap();

        let mut clients = Vec::new();
        while !listening().unwrap().iter().any(|one| one.address == address && one.is_full) {
            clients.push(TcpStream::connect_timeout(&address, Duration::from_secs(10)).unwrap());
        }

        let ignored = TcpStream::connect_timeout(&address, Duration::from_millis(200));
        assert_eq!(ignored.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[test]
    fn open_connection_is_listed_and_can_be_reset() {
        let listener = TcpListener::bind("127.0.0.2:0").unwrap();
        let server = listener.local_addr().unwrap();
        let mut client = TcpStream::connect(server).unwrap();
        let (mut accepted, _) = listener.accept().unwrap();
        let connection = Connection { client: client.local_addr().unwrap(), server, balanced: None };
        let own = BTreeSet::from([server.ip()]);
        assert_eq!(connections(&own).unwrap(), [connection]);
        match reset(&own, &Ports::default(), 2) {
            Err(_) => return, // needs root
            Ok(is_complete) => assert!(is_complete),
        }
        assert!(client.read(&mut [0]).is_err() && accepted.read(&mut [0]).is_err());
        assert_eq!(connections(&own).unwrap(), []);
        TcpStream::connect(server).expect("the listening socket is still open");
    }
}
