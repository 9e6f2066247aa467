//! Captures packets on all interfaces of a network namespace, with the kernel's timestamps.
//!
//! The timestamp tells when a frame left its host, even if this process reads it late. So if two hosts answer one after
//! the other, a busy machine does not make them look simultaneous.

use super::question::Condition;
use socket2::{Domain, Protocol, SockAddr, SockAddrStorage, SockFilter, Socket, Type};
use std::mem::MaybeUninit;
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant, SystemTime};

/// Number of bytes that are kept of each frame.
const MAX_FRAME: usize = 64;
/// Receive buffer: holds about ten seconds of frames while the machine stands still.
const RECEIVE_BUFFER: usize = 16 << 20;
/// How often the wall clock is compared with the monotonic one, because it may have been set.
const COMPARE_INTERVAL: Duration = Duration::from_millis(500);
/// The two clocks are only compared if reading both took less than this.
const MAX_CLOCK_READ_TIME: Duration = Duration::from_micros(20);

pub struct Frame {
    /// When the frame arrived.
    pub at: Instant,
    pub ifindex: u32,
    pub bytes: Vec<u8>,
}

pub struct Capture {
    socket: Socket,
    /// The same moment on the wall clock and on the monotonic clock.
    clock_pair: (SystemTime, Instant),
}

impl Capture {
    /// Captures incoming frames that meet all conditions of at least one kind.
    pub fn open(kinds: &[Vec<Condition>]) -> Capture {
        // With protocol 0, the socket receives nothing before its filter is attached.
        let socket = Socket::new(Domain::PACKET, Type::RAW, Some(Protocol::from(0))).unwrap();
        socket.attach_filter(&filter(kinds)).unwrap();
        rustix::net::sockopt::set_socket_recv_buffer_size_force(&socket, RECEIVE_BUFFER).unwrap();
        // A port of a bridge only passes its frames to sockets that receive all protocols.
        socket.bind(&address(0, libc::ETH_P_ALL as u16)).unwrap();
        socket.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
        let mut capture = Capture { socket, clock_pair: (SystemTime::now(), Instant::now()) };
        capture.compare_clocks();
        // The first request for a timestamp makes the kernel record them.
        let _ = capture.last_timestamp();
        capture
    }

    /// Returns the next frame. `None`: no frame arrived within 50 ms.
    #[allow(unsafe_code)]
    pub fn read(&mut self) -> Option<Frame> {
        let mut buffer = [MaybeUninit::uninit(); MAX_FRAME];
        let (length, from) = self.socket.recv_from(&mut buffer).ok()?;
        let at = self.last_timestamp();
        if !at.duration_since(self.clock_pair.0).is_ok_and(|age| age < COMPARE_INTERVAL) {
            self.compare_clocks();
        }
        // SAFETY: the sender address of a packet socket is a sockaddr_ll, and the kernel has initialized the bytes that
        // it counted.
        let (ifindex, bytes) = unsafe {
            let from = from.as_ptr().cast::<libc::sockaddr_ll>().read();
            (from.sll_ifindex, buffer[..length].iter().map(|byte| byte.assume_init()).collect())
        };
        Some(Frame { at: self.instant(at), ifindex: ifindex.unsigned_abs(), bytes })
    }

    /// Number of frames that were lost because the buffer was full.
    #[allow(unsafe_code)]
    pub fn lost(&self) -> u32 {
        let mut statistics = [0_u32; 2];
        let mut length = size_of_val(&statistics) as libc::socklen_t;
        let (level, name) = (libc::SOL_PACKET, libc::PACKET_STATISTICS);
        // SAFETY: the kernel writes at most `length` bytes to `place`.
        let done = unsafe {
            let place = statistics.as_mut_ptr().cast();
            libc::getsockopt(self.socket.as_raw_fd(), level, name, place, &mut length)
        };
        assert_eq!(done, 0, "{}", std::io::Error::last_os_error());
        statistics[1]
    }

    /// Timestamp of the last frame. The kernel only has the wall clock for this.
    #[allow(unsafe_code)]
    fn last_timestamp(&self) -> SystemTime {
        const SIOCGSTAMPNS: libc::Ioctl = 0x8907;
        let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        // SAFETY: the kernel writes one timespec to `time`.
        let done = unsafe { libc::ioctl(self.socket.as_raw_fd(), SIOCGSTAMPNS, &mut time) };
        if done != 0 {
            return SystemTime::now();
        }
        SystemTime::UNIX_EPOCH + Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec as u32)
    }

    fn compare_clocks(&mut self) {
        let before = Instant::now();
        let wall = SystemTime::now();
        if before.elapsed() < MAX_CLOCK_READ_TIME {
            self.clock_pair = (wall, before);
        }
    }

    fn instant(&self, at: SystemTime) -> Instant {
        let (wall, instant) = self.clock_pair;
        match at.duration_since(wall) {
            Ok(later) => instant + later,
            Err(earlier) => instant - earlier.duration(),
        }
    }
}

fn filter(kinds: &[Vec<Condition>]) -> Vec<SockFilter> {
    let instruction = |code: u32, (yes, no), operand| SockFilter::new(code as u16, yes, no, operand);
    let load = |size, at| instruction(libc::BPF_LD | libc::BPF_ABS | size, (0, 0), at);
    let equal = |value, jumps| instruction(libc::BPF_JMP | libc::BPF_JEQ, jumps, value);
    let accept = |length| instruction(libc::BPF_RET, (0, 0), length);
    let direction = (libc::SKF_AD_OFF + libc::SKF_AD_PKTTYPE) as u32;
    let mut program =
        vec![load(libc::BPF_B, direction), equal(libc::PACKET_OUTGOING.into(), (0, 1)), accept(0)];
    for kind in kinds {
        // Number of instructions to skip: the remaining conditions of this kind, and its `accept`.
        let ends = (0..kind.len()).map(|done| 2 * (kind.len() - done - 1) as u8 + 1);
        for ((size, at, value), end) in kind.iter().zip(ends) {
            let size = [libc::BPF_B, libc::BPF_H, libc::BPF_W][size.ilog2() as usize];
            program.extend([load(size, *at), equal(*value, (0, end))]);
        }
        program.push(accept(MAX_FRAME as u32));
    }
    program.push(accept(0));
    program
}

/// Returns a socket that sends frames on this interface.
pub fn sender(ifindex: u32) -> Socket {
    bound(ifindex, 0)
}

/// A socket that sends frames on an interface, and receives those of one type.
pub fn bound(ifindex: u32, ethertype: u16) -> Socket {
    let socket = Socket::new(Domain::PACKET, Type::RAW, Some(Protocol::from(0))).unwrap();
    socket.bind(&address(ifindex, ethertype)).unwrap();
    socket
}

/// Interface 0 stands for all interfaces, and protocol 0 for none.
#[allow(unsafe_code)]
fn address(ifindex: u32, ethertype: u16) -> SockAddr {
    let mut storage = SockAddrStorage::zeroed();
    // SAFETY: sockaddr_ll is a socket address of this platform, it fits into the zeroed storage, and the given length
    // is its own.
    unsafe {
        let address: &mut libc::sockaddr_ll = storage.view_as();
        address.sll_family = libc::AF_PACKET as u16;
        address.sll_protocol = ethertype.to_be();
        address.sll_ifindex = i32::try_from(ifindex).unwrap();
        SockAddr::new(storage, size_of::<libc::sockaddr_ll>() as u32)
    }
}
