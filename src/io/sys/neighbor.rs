//! Sends and receives ARP packets and IPv6 neighbor discovery packets on one interface. It can:
//! - announce where an address is (gratuitous ARP, unsolicited neighbor advertisements)
//! - ask who uses an address (probes)
//! - report what other hosts say about addresses
//!
//! Each call sends once. The caller repeats it as needed. While the interface is down, calls fail, but the sockets stay
//! open and work again afterwards. If the interface is deleted, they stop working for good.

pub(crate) mod arrivals;
pub(crate) mod broadcasts;
pub(crate) mod budget;
mod inquiry;
pub(crate) mod known;
mod packet_socket;
mod proxy_arp;
pub(crate) mod source;

pub(crate) use inquiry::{Inquiry, answers};

use super::{netlink, sysctl};
use crate::engine::acks::Question;
use crate::io::{locked, watch_descriptor};
use haclusterd_proto::MacAddr;
use haclusterd_proto::arp::{self, Operation};
use haclusterd_proto::ethernet::{BadFrame, Header};
use haclusterd_proto::ndp::{self, Kind as NdpKind};
use ipnet::IpNet;
use packet_socket::PacketSocket;
use proxy_arp::Proxies;
use rustix::io::Errno;
use rustix::net::{MMsgHdr, SendAncillaryBuffer, SendFlags, sendmmsg};
use socket2::{Domain, Protocol, SockAddr, SockAddrStorage, SockFilter, Socket, Type};
use std::collections::BTreeSet;
use std::io::{self, IoSlice, Read};
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::task::JoinSet;

/// Maximum length of a frame, which leaves room for some NDP options. The kernel cuts off the rest of a longer frame,
/// which makes it malformed.
const MAX_FRAME: usize = 512;
/// Room in a socket's receive buffer for each watched address, in bytes. The kernel counts about 1 KiB for a frame.
const BUFFER_PER_ADDRESS: usize = 2048;
/// Positions of the sender's and the target's IP address in an ARP frame (RFC 826).
const ARP_ADDRESSES_AT: [u32; 2] = [28, 38];
/// The kernel limits the length of a filter. So more watched addresses than this are combined to ranges.
const MAX_FILTER_RANGES: usize = 16;

/// Another host says that `addr` is at `mac`. Or, if `kind` is `Probe`, it asks whether another host uses `addr`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Claim {
    pub addr: IpAddr,
    pub mac: MacAddr,
    pub ifindex: u32,
    pub kind: ClaimKind,
}

impl Claim {
    /// Whether this can answer a question from that address, or a probe if there is none.
    pub(crate) fn is_answer(&self, from: Option<IpAddr>) -> bool {
        // A host that receives nothing still sends questions of its own. Only the answer to a probe can look like one.
        self.kind == ClaimKind::Answer || (self.kind == ClaimKind::Announcement && from.is_none())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClaimKind {
    /// An ARP reply to a request. The answer to an IPv6 probe goes to all hosts, so it is an `Announcement`.
    Answer,
    /// Nobody asked for it. Also an ARP request, which says where its sender is.
    Announcement,
    /// The other host does not have the address, but may be about to use it.
    Probe,
    /// The other host answers for any address. This also corrects its earlier claims. See [`Neighbor::recognize_proxies`].
    Proxy,
}

/// Receives what other hosts say about watched addresses. It is called by a reader task, so no method may block.
pub trait Ears: Send + Sync {
    fn claim(&self, claim: Claim);

    /// Whether the answers of this host count in any case, so that it need not be tested for being a proxy.
    fn trusts(&self, _mac: MacAddr) -> bool {
        false
    }

    /// `peer` answered a request that this interface sent from the watched address `asker`.
    fn answer(&self, _asker: IpAddr, _peer: IpAddr) {}

    /// `peer`, which is at `mac`, asked where the watched address `wanted` is.
    fn question(&self, _wanted: IpAddr, _peer: IpAddr, _mac: MacAddr) {}
}

/// A closure only receives claims.
impl<F: Fn(Claim) + Send + Sync> Ears for F {
    fn claim(&self, claim: Claim) {
        self(claim);
    }
}

#[derive(Debug, thiserror::Error)]
pub enum NeighborError {
    #[error("no packet socket: this process lacks CAP_NET_RAW")]
    Capability,
    #[error("interface {ifindex} is down or gone, so nothing was sent")]
    Down { ifindex: u32 },
    #[error("cannot {verb} on interface {ifindex}: {source}")]
    Kernel { verb: &'static str, ifindex: u32, source: io::Error },
}

/// The sockets of one interface, and the tasks that read from them.
#[derive(Debug)]
pub struct Neighbor {
    ifindex: u32,
    mac: MacAddr,
    /// `None`: it was opened for an address of the other family.
    arp: Option<Arc<PacketSocket>>,
    ndp: Option<Arc<PacketSocket>>,
    malformed: Arc<AtomicU64>,
    watched: Arc<BTreeSet<IpAddr>>,
    proxies: Arc<Mutex<Proxies>>,
    readers: JoinSet<()>,
    /// The last result of [`Neighbor::is_router`], and its time.
    is_router: Mutex<Option<(bool, Instant)>>,
}

impl Neighbor {
    /// Opens the sockets. `mac`: the interface's own MAC address; claims with this MAC are not reported. `watch`: the
    /// addresses about which claims are reported.
    pub fn open(
        ifindex: u32,
        mac: MacAddr,
        watch: BTreeSet<IpAddr>,
        ears: Arc<dyn Ears>,
    ) -> Result<Neighbor, NeighborError> {
        Neighbor::open_sockets(ifindex, mac, watch, ears, &[arp::ETHERTYPE, ndp::ETHERTYPE])
    }

    /// Like [`Neighbor::open`], for a single address. It can only send packets of that family.
    fn open_for(
        ifindex: u32,
        mac: MacAddr,
        addr: IpAddr,
        ears: Arc<dyn Ears>,
    ) -> Result<Neighbor, NeighborError> {
        let ethertype = if addr.is_ipv4() { arp::ETHERTYPE } else { ndp::ETHERTYPE };
        Neighbor::open_sockets(ifindex, mac, [addr].into(), ears, &[ethertype])
    }

    fn open_sockets(
        ifindex: u32,
        mac: MacAddr,
        watch: BTreeSet<IpAddr>,
        ears: Arc<dyn Ears>,
        ethertypes: &[u16],
    ) -> Result<Neighbor, NeighborError> {
        let open = |ethertype, verb| {
            if !ethertypes.contains(&ethertype) {
                return Ok(None);
            }
            match open_socket(ifindex, ethertype, &watch) {
                Ok(socket) => Ok(Some(Arc::new(PacketSocket::new(socket)))),
                Err(source) => Err(NeighborError::of(verb, ifindex, source)),
            }
        };
        let arp = open(arp::ETHERTYPE, "open an ARP socket")?;
        let ndp = open(ndp::ETHERTYPE, "open an NDP socket")?;

        let watched = Arc::new(watch);
        let mut neighbor = Neighbor {
            ifindex,
            mac,
            arp,
            ndp,
            malformed: Arc::default(),
            watched: watched.clone(),
            proxies: Arc::default(),
            readers: JoinSet::new(),
            is_router: Mutex::default(),
        };
        for (socket, decode) in
            [(&neighbor.arp, decode_arp as Decoder), (&neighbor.ndp, decode_ndp as Decoder)]
        {
            let Some(socket) = socket else { continue };
            let reader = Reader {
                ifindex,
                mac,
                socket: socket.clone(),
                decode,
                watched: watched.clone(),
                malformed: neighbor.malformed.clone(),
                proxies: neighbor.proxies.clone(),
                ears: ears.clone(),
            };
            neighbor.readers.spawn(reader.run());
        }
        Ok(neighbor)
    }

    /// From now on, finds out whether hosts that claim a watched address answer for any address. `own`: the addresses
    /// of this interface.
    pub(crate) fn recognize_proxies(&self, mut own: impl Iterator<Item = IpNet>) {
        let own = own.find_map(|net| match net {
            IpNet::V4(own) if own.prefix_len() < 32 && !self.watched.contains(&net.addr()) => Some(own),
            _ => None,
        });
        locked(&self.proxies).enable(own, &self.watched);
    }

    /// Copies of the sockets.
    #[must_use]
    pub(crate) fn sockets(&self) -> Vec<Socket> {
        [&self.arp, &self.ndp]
            .into_iter()
            .flatten()
            .filter_map(|socket| socket.get_ref().try_clone().ok())
            .collect()
    }

    /// Number of malformed frames that were dropped.
    #[must_use]
    pub fn malformed(&self) -> u64 {
        self.malformed.load(Ordering::Relaxed)
    }

    /// Tells all hosts on the link that `addr` is here. For IPv4, sends both an ARP request and an ARP reply, because
    /// some hosts only accept one of them.
    pub fn announce(&self, addr: IpAddr) -> Result<(), NeighborError> {
        budget::note_takeover(self.ifindex);
        self.announce_once(addr, false)?;
        if addr.is_ipv4() { self.announce_once(addr, true) } else { Ok(()) }
    }

    /// See [`budget::room`].
    pub(crate) fn room(&self) -> usize {
        budget::room(self.ifindex)
    }

    /// Like [`Neighbor::announce`], with a single packet.
    pub(crate) fn announce_once(&self, addr: IpAddr, as_reply: bool) -> Result<(), NeighborError> {
        match addr {
            IpAddr::V4(addr) if as_reply => {
                self.send(&self.arp, &arp::Repr::gratuitous_reply(self.mac, addr).emit())
            }
            IpAddr::V4(addr) => self.send(&self.arp, &arp::Repr::gratuitous_request(self.mac, addr).emit()),
            IpAddr::V6(addr) => {
                let mut advertisement = ndp::Repr::unsolicited(self.mac, addr);
                // Without this flag, hosts remove their default route by this address (RFC 4861, 7.2.5).
                if self.is_router() {
                    advertisement.flags |= ndp::Repr::ROUTER;
                }
                self.send(&self.ndp, &advertisement.emit())
            }
        }
    }

    /// Whether this host forwards IPv6. The announcements of many addresses share one answer.
    fn is_router(&self) -> bool {
        let (now, mut known) = (Instant::now(), locked(&self.is_router));
        known.take_if(|(_, at)| now - *at > Duration::from_millis(100));
        let read = || {
            let forwards = |name: &str| {
                sysctl::read(&format!("net/ipv6/conf/{name}/forwarding")).is_ok_and(|it| it != "0")
            };
            (forwards("all") || netlink::name_of(self.ifindex).is_some_and(|name| forwards(&name)), now)
        };
        known.get_or_insert_with(read).0
    }

    /// Sends these questions, each to one neighbor. Returns how many were sent. The neighbor learns where the asking
    /// address is, even within its lock time, and its answer confirms that.
    #[must_use]
    pub fn ask(&self, questions: &[Question]) -> usize {
        let (mut arp, mut ndp) = (Vec::new(), Vec::new());
        for question in questions {
            let frames = if question.to.is_ipv4() { &mut arp } else { &mut ndp };
            frames.extend(self.prepare(question));
        }
        budget::note_sent(self.ifindex, questions.len());
        let all = [(&self.arp, arp), (&self.ndp, ndp)];
        all.iter().filter_map(|(socket, frames)| Some(send_all(socket.as_ref()?, frames))).sum()
    }

    fn send_question(&self, question: &Question) -> Result<(), NeighborError> {
        let socket = if question.to.is_ipv4() { &self.arp } else { &self.ndp };
        self.prepare(question).map_or(Ok(()), |frame| self.send(socket, &frame))
    }

    /// Notes a broadcast, and returns the frame. `None`: the addresses are not of the same family.
    fn prepare(&self, question: &Question) -> Option<Vec<u8>> {
        if question.mac.is_none() {
            broadcasts::note(self.ifindex, question.to);
        }

        match (question.from, question.to) {
            (IpAddr::V4(from), IpAddr::V4(to)) => {
                let to_all = || arp::Repr::request(self.mac, from, to);
                let to_one = |mac| arp::Repr::request_to(mac, self.mac, from, to);
                Some(question.mac.map_or_else(to_all, to_one).emit().to_vec())
            }
            (IpAddr::V6(from), IpAddr::V6(to)) => {
                Some(ndp::Repr::question(self.mac, from, to, question.mac).emit())
            }
            _ => None,
        }
    }

    /// Asks which host uses `addr`, without saying that this host has it.
    pub fn probe(&self, addr: IpAddr) -> Result<(), NeighborError> {
        broadcasts::note(self.ifindex, addr);
        match addr {
            IpAddr::V4(addr) => self.send(&self.arp, &arp::Repr::probe(self.mac, addr).emit()),
            IpAddr::V6(addr) => self.send(&self.ndp, &ndp::Repr::probe(self.mac, addr).emit()),
        }
    }

    /// Like [`Neighbor::probe`], but asks only the host `to`.
    pub fn probe_host(&self, addr: IpAddr, to: MacAddr) -> Result<(), NeighborError> {
        let socket = if addr.is_ipv4() { &self.arp } else { &self.ndp };
        self.send(socket, &unicast_probe(self.mac, to, addr))
    }

    fn send(&self, socket: &Option<Arc<PacketSocket>>, frame: &[u8]) -> Result<(), NeighborError> {
        budget::note_sent(self.ifindex, 1);
        let sent =
            socket.as_ref().map_or(Err(Errno::AFNOSUPPORT.into()), |socket| socket.get_ref().send(frame));
        sent.map(drop).map_err(|source| NeighborError::of("send", self.ifindex, source))
    }
}

impl NeighborError {
    fn of(verb: &'static str, ifindex: u32, source: io::Error) -> NeighborError {
        match Errno::from_io_error(&source) {
            Some(Errno::PERM) => NeighborError::Capability,
            Some(Errno::NETDOWN | Errno::NXIO | Errno::NODEV) => NeighborError::Down { ifindex },
            _ => NeighborError::Kernel { verb, ifindex, source },
        }
    }
}

type Decoder = fn(&[u8]) -> Result<Statement, BadFrame>;

/// What a frame says: `addr` is at `mac`. It can also say something about a second address.
struct Statement {
    addr: IpAddr,
    mac: MacAddr,
    kind: ClaimKind,
    second: SecondAddress,
}

enum SecondAddress {
    Nothing,
    /// It answers a request from this address, which is at this MAC address.
    Answers(IpAddr, MacAddr),
    /// It asks where this address is.
    AsksFor(IpAddr),
}

struct Reader {
    ifindex: u32,
    mac: MacAddr,
    socket: Arc<PacketSocket>,
    decode: Decoder,
    watched: Arc<BTreeSet<IpAddr>>,
    malformed: Arc<AtomicU64>,
    proxies: Arc<Mutex<Proxies>>,
    ears: Arc<dyn Ears>,
}

impl Reader {
    async fn run(self) {
        let mut frame = [0; MAX_FRAME];
        // When the interface goes down, the socket has an error that must be read. Otherwise, the next send would fail.
        let interest = Interest::READABLE | Interest::ERROR;
        loop {
            match self.socket.async_io(interest, |mut socket| socket.read(&mut frame)).await {
                Ok(len) => self.report(&frame[..len]),
                Err(error) if Errno::from_io_error(&error) == Some(Errno::NETDOWN) => {}
                // The interface was deleted. The monitor of interfaces reports that.
                Err(error) => return tracing::debug!(ifindex = self.ifindex, %error, "no longer listening"),
            }
        }
    }

    /// Tests the host that has claimed `addr`, if that is due. Returns true if earlier tests have shown it to be a proxy.
    fn test_for_proxy(&self, mac: MacAddr, addr: IpAddr) -> bool {
        let mut proxies = locked(&self.proxies);
        let addresses = proxies.claimed(mac, addr, Instant::now());
        let probes: Vec<_> = addresses.into_iter().map(|addr| unicast_probe(self.mac, mac, addr)).collect();
        budget::note_sent(self.ifindex, probes.len());
        send_all(&self.socket, &probes);
        proxies.contains(mac, addr)
    }

    /// Reports what the frame says about watched addresses, unless this interface has sent it.
    fn report(&self, frame: &[u8]) {
        let Ok(Statement { addr, mac, kind, second }) = (self.decode)(frame) else {
            self.malformed.fetch_add(1, Ordering::Relaxed);
            return;
        };
        if mac == self.mac {
            return;
        }
        let watched = &self.watched;
        if watched.contains(&addr) {
            let is_proxy =
                kind != ClaimKind::Probe && !self.ears.trusts(mac) && self.test_for_proxy(mac, addr);
            let kind = if is_proxy { ClaimKind::Proxy } else { kind };
            self.ears.claim(Claim { addr, mac, ifindex: self.ifindex, kind });
        } else if kind != ClaimKind::Probe && !matches!(second, SecondAddress::AsksFor(_)) {
            let claimed = locked(&self.proxies).answered(mac, addr);
            if let Some(first) = claimed.first() {
                tracing::info!(
                    "{mac} answers for {first}, but also for addresses that it cannot have; treating it as an ARP proxy"
                );
            }
            for addr in claimed {
                self.ears.claim(Claim { addr, mac, ifindex: self.ifindex, kind: ClaimKind::Proxy });
            }
        }
        match second {
            SecondAddress::Answers(asker, to) if to == self.mac && watched.contains(&asker) => {
                self.ears.answer(asker, addr);
            }
            SecondAddress::AsksFor(wanted) if watched.contains(&wanted) => {
                self.ears.question(wanted, addr, mac);
            }
            _ => {}
        }
    }
}

fn unicast_probe(from: MacAddr, to: MacAddr, addr: IpAddr) -> Vec<u8> {
    let ethernet = Header { to, from };
    match addr {
        IpAddr::V4(addr) => arp::Repr { ethernet, ..arp::Repr::probe(from, addr) }.emit().to_vec(),
        IpAddr::V6(addr) => ndp::Repr { ethernet, ..ndp::Repr::probe(from, addr) }.emit(),
    }
}

fn decode_arp(frame: &[u8]) -> Result<Statement, BadFrame> {
    let packet = arp::Packet::check(frame)?;
    let (sender, target) = (packet.sender(), packet.target());
    let (addr, kind, second) = match packet.operation() {
        _ if sender.is_unspecified() => (target, ClaimKind::Probe, SecondAddress::Nothing),
        _ if sender == target => (sender, ClaimKind::Announcement, SecondAddress::Nothing),
        Operation::Reply => {
            (sender, ClaimKind::Answer, SecondAddress::Answers(target.into(), packet.ethernet().to))
        }
        Operation::Request => (sender, ClaimKind::Announcement, SecondAddress::AsksFor(target.into())),
    };
    Ok(Statement { addr: addr.into(), mac: packet.sender_mac(), kind, second })
}

fn decode_ndp(frame: &[u8]) -> Result<Statement, BadFrame> {
    let packet = ndp::Packet::check(frame)?;
    let (ethernet, target) = (packet.ethernet(), packet.target());
    let (addr, mac, kind, second) = match packet.kind() {
        NdpKind::Advertisement if packet.solicited() => {
            let second = SecondAddress::Answers(packet.to().into(), ethernet.to);
            (target, packet.target_mac(), ClaimKind::Answer, second)
        }
        NdpKind::Advertisement => {
            (target, packet.target_mac(), ClaimKind::Announcement, SecondAddress::Nothing)
        }
        NdpKind::Solicitation if packet.from().is_unspecified() => {
            (target, ethernet.from, ClaimKind::Probe, SecondAddress::Nothing)
        }
        NdpKind::Solicitation => {
            (packet.from(), ethernet.from, ClaimKind::Announcement, SecondAddress::AsksFor(target.into()))
        }
    };
    Ok(Statement { addr: addr.into(), mac, kind, second })
}

/// Sends all frames with one system call. Returns how many were sent. The others are not tried again.
fn send_all(socket: &AsyncFd<Socket>, frames: &[Vec<u8>]) -> usize {
    if frames.is_empty() {
        return 0;
    }
    let slices: Vec<[IoSlice<'_>; 1]> = frames.iter().map(|frame| [IoSlice::new(frame)]).collect();
    let mut controls: Vec<_> = frames.iter().map(|_| SendAncillaryBuffer::default()).collect();
    let parts = slices.iter().zip(&mut controls);
    let mut messages: Vec<MMsgHdr<'_>> = parts.map(|(slice, control)| MMsgHdr::new(slice, control)).collect();
    sendmmsg(socket.get_ref(), &mut messages, SendFlags::empty()).unwrap_or(0)
}

/// A socket that receives the frames of one protocol on one interface. Because it is bound to the protocol, the kernel
/// does not copy nginx's traffic to it. It does not receive frames that this host sends.
fn open_socket(ifindex: u32, ethertype: u16, watched: &BTreeSet<IpAddr>) -> io::Result<AsyncFd<Socket>> {
    // With protocol 0, it receives nothing until the filter is set.
    let socket = Socket::new(Domain::PACKET, Type::RAW.nonblocking().cloexec(), Some(Protocol::from(0)))?;
    socket.attach_filter(&filter(ifindex, ethertype, watched))?;
    super::priority::raise(&socket)?;
    // All VIPs are probed or announced at once. A lost answer would delay the next takeover by more probes.
    let room = watched.len() * BUFFER_PER_ADDRESS;
    if room > socket.recv_buffer_size()? {
        let _ = rustix::net::sockopt::set_socket_recv_buffer_size_force(&socket, room);
    }
    socket.bind(&link_address(ifindex, ethertype)?)?;
    watch_descriptor(socket)
}

/// A classic BPF program. It accepts frames of this interface, but not of a VLAN on top of it. Of IPv6, it only accepts
/// neighbor solicitations and advertisements. Of ARP, it only accepts what may concern a watched address, because each frame
/// wakes the core thread, and a large network has many.
fn filter(ifindex: u32, ethertype: u16, watched: &BTreeSet<IpAddr>) -> Vec<SockFilter> {
    const META: u32 = libc::SKF_AD_OFF as u32;
    let mut program = require(libc::BPF_W, META + libc::SKF_AD_IFINDEX as u32, &[ifindex]);
    program.extend(require(libc::BPF_W, META + libc::SKF_AD_VLAN_TAG_PRESENT as u32, &[0]));
    if ethertype == ndp::ETHERTYPE {
        program.extend(require(libc::BPF_B, ndp::NEXT_HEADER_AT, &[ndp::ICMPV6.into()]));
        program.extend(require(
            libc::BPF_B,
            ndp::TYPE_AT,
            &[ndp::SOLICITATION.into(), ndp::ADVERTISEMENT.into()],
        ));
        program.push(accept());
        return program;
    }
    let watched: Vec<u32> = watched
        .iter()
        .filter_map(|addr| if let IpAddr::V4(addr) = addr { Some(addr.to_bits()) } else { None })
        .collect();
    for offset in ARP_ADDRESSES_AT {
        program.push(instruction(libc::BPF_LD | libc::BPF_ABS | libc::BPF_W, offset, 0));
        for range in watched.chunks(watched.len().div_ceil(MAX_FILTER_RANGES).max(1)) {
            program.extend([
                instruction(libc::BPF_JMP | libc::BPF_JGT, range[range.len() - 1], 2),
                SockFilter::new((libc::BPF_JMP | libc::BPF_JGE) as u16, 0, 1, range[0]),
                accept(),
            ]);
        }
    }
    // The answer to a probe, which may reveal a proxy.
    program.extend(require(libc::BPF_W, ARP_ADDRESSES_AT[1], &[0]));
    program.push(accept());
    program
}

fn accept() -> SockFilter {
    instruction(libc::BPF_RET, MAX_FRAME as u32, 0)
}

/// Loads the value at `offset`, and drops the frame unless it is one of `values`.
fn require(size: u32, offset: u32, values: &[u32]) -> Vec<SockFilter> {
    let mut program = vec![instruction(libc::BPF_LD | libc::BPF_ABS | size, offset, 0)];
    // If a value matches, skip the remaining values and the instruction that drops the frame.
    let tests = values.iter().zip((1..=values.len() as u8).rev());
    program.extend(tests.map(|(value, jump)| instruction(libc::BPF_JMP | libc::BPF_JEQ, *value, jump)));
    program.push(instruction(libc::BPF_RET, 0, 0));
    program
}

fn instruction(code: u32, operand: u32, jump_if_true: u8) -> SockFilter {
    SockFilter::new(code as u16, jump_if_true, 0, operand)
}

/// The address of an interface for packet sockets.
#[allow(unsafe_code)]
pub(in crate::io) fn link_address(ifindex: u32, ethertype: u16) -> io::Result<SockAddr> {
    let index = i32::try_from(ifindex).map_err(|_| io::Error::from(Errno::NODEV))?;
    let mut storage = SockAddrStorage::zeroed();
    // SAFETY: sockaddr_ll is one of the platform's socket addresses, it fits into the zeroed storage, and the
    // length handed on is its own.
    unsafe {
        let address: &mut libc::sockaddr_ll = storage.view_as();
        address.sll_family = libc::AF_PACKET as u16;
        address.sll_protocol = ethertype.to_be();
        address.sll_ifindex = index;
        Ok(SockAddr::new(storage, size_of::<libc::sockaddr_ll>() as u32))
    }
}
