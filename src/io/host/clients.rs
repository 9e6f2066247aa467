//! Watches whether this host answers new connections to its VIPs.
//!
//! A packet socket sees each packet before the firewall does, and each answer after it. The kernel only passes on those
//! with the flag SYN. The socket is closed between two samples, because it makes the kernel copy each outgoing packet.

use crate::engine::Input;
use crate::engine::reach::Traffic;
use crate::io::sys::neighbor::link_address;
use crate::io::sys::segment::{ACK, HEAD_LEN, SYN, Segment, TCP};
use crate::io::sys::sockets::{self, Listener};
use crate::io::{Inputs, locked};
use haclusterd_proto::VipId;
use nix::errno::Errno;
use nix::sys::socket::{LinkAddr, recvfrom};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::AsRawFd;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// The engine gets one report for this time.
const SAMPLE_TIME: Duration = Duration::from_millis(500);
/// A sample ends after so many packets, so that a flood costs little.
const MAX_PACKETS: usize = 512;
/// The answer to a request may be missing if fewer packets than this follow it in a full sample.
const ANSWER_DISTANCE: usize = 128;
/// Pause after a full sample, and after one in which all VIPs have served a client.
const PAUSE: Duration = Duration::from_secs(2);
/// Number of served clients that are remembered, the latest ones.
const MAX_CLIENTS: usize = 1024;
/// Number of open connections that show whether the link is full.
const MAX_CONNECTIONS: usize = 2048;
/// With a longer round trip, the attempts of observers may time out.
const SLOW_ROUND_TRIP: Duration = Duration::from_millis(250);
/// Fewer slow clients may have slow links of their own.
const MIN_SLOW_CLIENTS: usize = 4;

/// Runs a thread while there is something to watch.
pub(crate) struct ClientWatcher {
    shared: Arc<Mutex<Watched>>,
    inputs: Inputs,
}

#[derive(Default)]
struct Watched {
    sockets: BTreeMap<SocketAddr, VipId>,
    /// The addresses of all nodes, in their order.
    nodes: Arc<[IpAddr]>,
    /// Each client with the socket at which it was served.
    served: VecDeque<(IpAddr, SocketAddr)>,
    has_thread: bool,
}

impl ClientWatcher {
    pub(crate) fn new(inputs: Inputs) -> ClientWatcher {
        ClientWatcher { shared: Arc::default(), inputs }
    }

    /// Performs [`Action::WatchClients`](crate::engine::Action::WatchClients).
    pub(crate) fn watch(&self, vip: VipId, sockets: &[SocketAddr], nodes: Arc<[IpAddr]>) {
        let mut watched = locked(&self.shared);
        watched.sockets.retain(|_, other| *other != vip);
        if sockets.is_empty() {
            return;
        }
        watched.sockets.extend(sockets.iter().map(|socket| (*socket, vip)));
        watched.nodes = nodes;
        if !watched.has_thread {
            let (shared, inputs) = (self.shared.clone(), self.inputs.clone());
            let thread =
                std::thread::Builder::new().name("clients".into()).spawn(move || run(&shared, &inputs));
            watched.has_thread =
                thread.inspect_err(|error| tracing::warn!("cannot watch clients: {error}")).is_ok();
        }
    }

    /// Only watches the VIPs for which this returns true.
    pub(crate) fn retain(&self, stays: impl Fn(VipId) -> bool) {
        locked(&self.shared).sockets.retain(|_, vip| stays(*vip));
    }
}

fn run(shared: &Mutex<Watched>, inputs: &Inputs) {
    let (mut socket, mut has_warned) = (None, false);
    let mut next_list = Instant::now();
    loop {
        if next_list <= Instant::now() {
            next_list = Instant::now() + PAUSE;
            report_full_link(shared, inputs);
            report_queues(shared, inputs);
        }
        let sampled = socket.take().map_or_else(open, Ok).and_then(|socket| Ok((sample(&socket)?, socket)));
        let mut watched = locked(shared);
        if watched.sockets.is_empty() {
            watched.has_thread = false;
            return;
        }
        match sampled {
            Ok((packets, open)) => {
                let seen = watched.evaluate(&packets);
                let are_served =
                    watched.sockets.values().all(|vip| seen.get(vip) == Some(&Traffic::ClientServed));
                drop(watched);
                socket = (!are_served && packets.len() < MAX_PACKETS).then_some(open);
                if !seen.is_empty() {
                    inputs(Input::Traffic(seen.into_iter().collect()));
                }
            }
            Err(error) => {
                drop(watched);
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!("cannot watch whether clients are served: {error}");
                }
            }
        }
        if socket.is_none() {
            std::thread::sleep(PAUSE);
        }
    }
}

/// Tells the engine if most clients confirm what this host sends, but late.
fn report_full_link(shared: &Mutex<Watched>, inputs: &Inputs) {
    let mut sending = sockets::sending(MAX_CONNECTIONS).unwrap_or_default();
    let watched = locked(shared).sockets.clone();
    let addrs: BTreeSet<IpAddr> = watched.keys().map(SocketAddr::ip).collect();
    sending.retain(|(addr, ..)| addrs.contains(addr) || addrs.contains(&Ipv4Addr::UNSPECIFIED.into()));
    let slow =
        sending.iter().filter(|(_, trip, silence)| *trip >= SLOW_ROUND_TRIP && *silence < *trip * 4).count();
    if slow >= MIN_SLOW_CLIENTS && slow * 2 > sending.len() {
        inputs(Input::Traffic(watched.into_values().map(|vip| (vip, Traffic::Delayed)).collect()));
    }
}

/// Tells the engine for which VIPs the queue of a watched port is full, as it is while HAProxy is at its `maxconn`.
fn report_queues(shared: &Mutex<Watched>, inputs: &Inputs) {
    let listeners = sockets::listening().unwrap_or_default();

    let mut queued = Vec::new();
    for (socket, vip) in &locked(shared).sockets {
        if is_queue_full(*socket, &listeners) {
            queued.push((*vip, Traffic::Queued));
        }
    }
    if !queued.is_empty() {
        inputs(Input::Traffic(queued));
    }
}

/// The kernel only gives a connection to the listeners whose address fits best.
fn is_queue_full(socket: SocketAddr, listeners: &[Listener]) -> bool {
    let fitting = listeners.iter().filter(|one| one.may_accept(socket));
    let best = fitting.max_by_key(|one| (one.address == socket, one.accepts(socket), one.is_full));
    best.is_some_and(|one| one.is_full)
}

/// Returns the packets of one sample, each with whether this host has sent it.
fn sample(socket: &Socket) -> io::Result<Vec<(Segment, bool)>> {
    let (end, mut packets, mut head) = (Instant::now() + SAMPLE_TIME, Vec::new(), [0; HEAD_LEN]);
    while packets.len() < MAX_PACKETS {
        let left = end.saturating_duration_since(Instant::now());
        if left < Duration::from_millis(1) {
            break;
        }
        socket.set_read_timeout(Some(left))?;
        match recvfrom::<LinkAddr>(socket.as_raw_fd(), &mut head) {
            Ok((length, link)) => {
                let is_sent = link.is_some_and(|link| link.pkttype() == libc::PACKET_OUTGOING);
                packets.extend(
                    Segment::parse(&head[..length]).filter(|one| one.has(SYN)).map(|syn| (syn, is_sent)),
                );
            }
            Err(Errno::EAGAIN | Errno::EINTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(packets)
}

impl Watched {
    /// A request counts as ignored, unless the same sample has an answer, which outranks it.
    fn evaluate(&mut self, packets: &[(Segment, bool)]) -> BTreeMap<VipId, Traffic> {
        let mut seen: BTreeMap<VipId, Traffic> = BTreeMap::new();
        for (at, (syn, is_sent)) in packets.iter().enumerate() {
            let (client, server) =
                if syn.has(ACK) { (syn.to.ip(), syn.from) } else { (syn.from.ip(), syn.to) };
            let is_incoming = *is_sent == syn.has(ACK) && server.is_ipv4();
            let any = is_incoming.then(|| SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), server.port()));
            let Some(&vip) = self.sockets.get(&server).or_else(|| self.sockets.get(&any?)) else { continue };
            if client == server.ip() || client.is_loopback() {
                continue;
            }
            let (is_node, is_known) =
                (self.nodes.binary_search(&client).is_ok(), self.served.contains(&(client, server)));
            // This host sends a request when it balances the connection.
            let traffic = match (*is_sent, is_node) {
                (false, _) if syn.has(ACK) || at >= MAX_PACKETS - ANSWER_DISTANCE => continue,
                (true, true) => Traffic::NodeServed,
                (true, false) => Traffic::ClientServed,
                (false, true) => Traffic::NodeIgnored,
                (false, false) if is_known => Traffic::ClientLost,
                (false, false) => Traffic::ClientIgnored,
            };
            if traffic == Traffic::ClientServed && !is_known {
                self.served.truncate(MAX_CLIENTS - 1);
                self.served.push_front((client, server));
            }
            seen.entry(vip).and_modify(|best| *best = traffic.max(*best)).or_insert(traffic);
        }
        seen
    }
}

/// A socket for the TCP packets with SYN on all interfaces, in both directions.
fn open() -> io::Result<Socket> {
    use libc::{
        BPF_ABS, BPF_B, BPF_H, BPF_IND, BPF_JEQ, BPF_JMP, BPF_JSET, BPF_LD, BPF_LDX, BPF_MSH, BPF_RET,
    };
    // The two numbers of a jump say how many instructions it skips if its test passes, and if not.
    let program = [
        (BPF_LD | BPF_H | BPF_ABS, 0, 0, (libc::SKF_AD_OFF + libc::SKF_AD_PROTOCOL) as u32),
        (BPF_JMP | BPF_JEQ, 0, 5, libc::ETH_P_IP as u32),
        (BPF_LD | BPF_B | BPF_ABS, 0, 0, 9),
        (BPF_JMP | BPF_JEQ, 0, 9, TCP.into()),
        (BPF_LDX | BPF_B | BPF_MSH, 0, 0, 0),
        (BPF_LD | BPF_B | BPF_IND, 0, 0, 13),
        (BPF_JMP | BPF_JSET, 5, 6, SYN.into()),
        (BPF_JMP | BPF_JEQ, 0, 5, libc::ETH_P_IPV6 as u32),
        (BPF_LD | BPF_B | BPF_ABS, 0, 0, 6),
        (BPF_JMP | BPF_JEQ, 0, 3, TCP.into()),
        (BPF_LD | BPF_B | BPF_ABS, 0, 0, 40 + 13),
        (BPF_JMP | BPF_JSET, 0, 1, SYN.into()),
        (BPF_RET, 0, 0, HEAD_LEN as u32),
        (BPF_RET, 0, 0, 0),
    ];
    // With protocol 0, it receives nothing until the filter is set.
    let socket = Socket::new(Domain::PACKET, Type::DGRAM.cloexec(), Some(Protocol::from(0)))?;
    socket.attach_filter(
        &program.map(|(code, yes, no, operand)| SockFilter::new(code as u16, yes, no, operand)),
    )?;
    socket.bind(&link_address(0, libc::ETH_P_ALL as u16)?)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_queue_that_gets_a_vips_connections_counts() {
        for (full, other, counts) in [
            ("0.0.0.0:80", "10.0.0.100:80", false),
            ("[::]:80", "0.0.0.0:80", false),
            ("10.0.0.101:80", "10.0.0.102:80", false),
            ("10.0.0.100:80", "0.0.0.0:80", true),
            ("0.0.0.0:80", "0.0.0.0:80", true),
            ("[::]:80", "10.0.0.101:80", true),
        ] {
            let listeners = [(full, true), (other, false)]
                .map(|(text, is_full)| Listener { is_full, ..Listener::at(text.parse().unwrap()) });
            assert_eq!(
                is_queue_full(([10, 0, 0, 100], 80).into(), &listeners),
                counts,
                "{full} beside {other}"
            );
        }
    }

    #[test]
    fn client_is_lost_only_at_the_port_that_has_served_it() {
        let (web, tls): (SocketAddr, SocketAddr) =
            (([10, 0, 0, 100], 80).into(), ([10, 0, 0, 100], 443).into());
        let nodes = [IpAddr::from([10, 0, 0, 12])].into();
        let mut watched =
            Watched { sockets: [(web, VipId(1)), (tls, VipId(1))].into(), nodes, ..Watched::default() };
        let request = |host, to| (Segment { from: ([10, 0, 0, host], 5000).into(), to, flags: SYN }, false);
        let answer =
            |host, from| (Segment { from, to: ([10, 0, 0, host], 5000).into(), flags: SYN | ACK }, true);
        let mut seen = |packets: &[(Segment, bool)]| watched.evaluate(packets).remove(&VipId(1));
        assert_eq!(seen(&[request(12, tls)]), Some(Traffic::NodeIgnored));
        assert_eq!(seen(&[request(12, tls), request(7, tls), answer(7, tls)]), Some(Traffic::ClientServed));
        assert_eq!(seen(&[request(7, web), request(8, tls)]), Some(Traffic::ClientIgnored));
        assert_eq!(seen(&[request(7, tls), request(8, tls)]), Some(Traffic::ClientLost));
        assert_eq!(seen(&[request(7, ([10, 0, 0, 100], 22).into())]), None);
        let mut full: Vec<_> = (1..MAX_PACKETS).map(|_| request(7, ([10, 0, 0, 101], 80).into())).collect();
        full.push(request(7, tls));
        assert_eq!(seen(&full), None, "its answer would have been the next packet");
    }
}
