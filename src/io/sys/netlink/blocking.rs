//! A netlink socket that waits for the kernel's answers (linux/netlink.h). The kernel answers within the call
//! that sends a request, so calls do not wait unless an answer is lost.
//!
//! ```text
//! 0        4      6       8          12     16
//! +--------+------+-------+----------+------+-----------+
//! | length | kind | flags | sequence | port | content … |   in the host's byte order, padded to four bytes
//! +--------+------+-------+----------+------+-----------+
//! ```

use super::ANSWER_TIMEOUT;
use super::attributes::{Bytes, attribute, octets, text};
pub(crate) use libc::{NETLINK_GENERIC, NETLINK_NETFILTER, NETLINK_ROUTE, NETLINK_SOCK_DIAG};
pub(crate) use rtnetlink::packet_core::{NLM_F_ACK, NLM_F_APPEND, NLM_F_CREATE, NLM_F_DUMP};
use rtnetlink::packet_core::{NLM_F_DUMP_INTR, NLM_F_REQUEST};
use rtnetlink::sys::{Socket, SocketAddr};
use rustix::buffer::spare_capacity;
use rustix::io::{Errno, retry_on_intr};
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{RecvFlags, SendFlags, recv, send};
use std::io;
use std::ops::ControlFlow;
use std::os::fd::{AsFd, BorrowedFd};

/// Size of a receive buffer in bytes. The kernel's datagrams have at most 32 KiB.
pub(crate) const RECEIVE_BUFFER_SIZE: usize = 64 * 1024;
/// Length of a header in bytes, and the positions of its fields.
const HEADER_LENGTH: usize = 16;
const KIND_OFFSET: usize = 4;
const FLAGS_OFFSET: usize = 6;
const SEQUENCE_OFFSET: usize = 8;
const NLMSG_ERROR: u16 = libc::NLMSG_ERROR as u16;
const NLMSG_DONE: u16 = libc::NLMSG_DONE as u16;
/// The attribute of an error message that has an explanation in words.
const NLMSGERR_ATTR_MSG: u16 = 1;

/// Requests that are sent with one system call.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    bytes: Bytes,
    /// Where each request begins.
    starts: Vec<usize>,
}

impl Requests {
    /// Adds a request with the content that `fill` appends.
    pub(crate) fn add(&mut self, kind: u16, flags: u16, fill: impl FnOnce(&mut Bytes)) {
        let start = self.bytes.0.len();
        self.starts.push(start);
        self.bytes.0.extend([0; HEADER_LENGTH]);
        fill(&mut self.bytes);
        let length = u32::try_from(self.bytes.0.len() - start).unwrap_or(0);
        self.bytes.put(start, &length.to_ne_bytes());
        self.bytes.put(start + KIND_OFFSET, &kind.to_ne_bytes());
        self.bytes.put(start + FLAGS_OFFSET, &(flags | NLM_F_REQUEST).to_ne_bytes());
    }

    /// Makes the kernel answer the last request also if it succeeds.
    pub(crate) fn acknowledge_last(&mut self) {
        let Some(at) = self.starts.last().map(|start| start + FLAGS_OFFSET) else { return };
        let flags = u16::from_ne_bytes([self.bytes.0[at], self.bytes.0[at + 1]]) | NLM_F_ACK;
        self.bytes.put(at, &flags.to_ne_bytes());
    }

    /// Returns the bytes to send, with sequence numbers from `first` on.
    pub(crate) fn numbered(mut self, first: u32) -> Vec<u8> {
        for (at, start) in (0..).zip(self.starts) {
            self.bytes.put(start + SEQUENCE_OFFSET, &first.wrapping_add(at).to_ne_bytes());
        }
        self.bytes.0
    }
}

#[derive(Debug)]
pub(crate) struct BlockingSocket {
    socket: Socket,
    /// The first sequence number of the requests that were sent last, and the number of those requests.
    first: u32,
    count: u32,
    buffer: Vec<u8>,
}

impl BlockingSocket {
    /// `protocol`: for example [`NETLINK_ROUTE`].
    pub(crate) fn open(protocol: i32) -> io::Result<BlockingSocket> {
        let socket = Socket::new(protocol)?;
        // Only receive messages from the kernel.
        socket.connect(&SocketAddr::new(0, 0))?;
        socket.set_cap_ack(true)?;
        socket.set_ext_ack(true)?;
        set_socket_timeout(&socket, Timeout::Recv, Some(ANSWER_TIMEOUT))?;
        Ok(BlockingSocket { socket, first: 1, count: 0, buffer: Vec::with_capacity(RECEIVE_BUFFER_SIZE) })
    }

    pub(crate) fn send(&mut self, requests: Requests) -> Result<(), Errno> {
        self.first = self.first.wrapping_add(self.count);
        self.count = u32::try_from(requests.starts.len()).map_err(|_| Errno::MSGSIZE)?;
        let bytes = requests.numbered(self.first);
        retry_on_intr(|| send(&self.socket, &bytes, SendFlags::empty())).map(drop)
    }

    /// Passes each reply to the requests that were sent last to `handle`, with the position of its request,
    /// until that breaks. If it breaks within a list, the socket must not request another list.
    ///
    /// # Errors
    /// [`Errno::AGAIN`]: no reply has arrived for [`ANSWER_TIMEOUT`].
    pub(crate) fn receive<T>(
        &mut self,
        mut handle: impl FnMut(usize, Reply<'_>) -> ControlFlow<T>,
    ) -> Result<T, Errno> {
        loop {
            self.buffer.clear();
            retry_on_intr(|| recv(&self.socket, spare_capacity(&mut self.buffer), RecvFlags::empty()))?;
            for message in messages(&self.buffer) {
                let at = message.sequence.wrapping_sub(self.first);
                // The others are late replies to earlier requests.
                if at < self.count
                    && let ControlFlow::Break(result) = handle(at as usize, message.reply)
                {
                    return Ok(result);
                }
            }
        }
    }

    /// Sends one request with [`NLM_F_ACK`] or [`NLM_F_DUMP`], and passes the content of each answer to `found`,
    /// until that breaks.
    pub(crate) fn request(
        &mut self,
        kind: u16,
        flags: u16,
        content: &[u8],
        mut found: impl FnMut(&[u8]) -> ControlFlow<()>,
    ) -> io::Result<()> {
        let mut requests = Requests::default();
        requests.add(kind, flags, |bytes| bytes.0.extend_from_slice(content));
        self.send(requests)?;
        self.receive(|_, reply| match reply {
            Reply::Answer { content, .. } => found(content).map_break(Ok),
            Reply::Refused { errno, .. } => ControlFlow::Break(Err(errno.into())),
            Reply::Acknowledged | Reply::Done => ControlFlow::Break(Ok(())),
        })?
    }
}

impl AsFd for BlockingSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// A message from the kernel.
#[derive(Debug)]
pub(crate) struct Message<'a> {
    sequence: u32,
    pub reply: Reply<'a>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reply<'a> {
    Acknowledged,
    /// `text`: the kernel's explanation, if it gave one.
    Refused {
        errno: Errno,
        text: Option<&'a str>,
    },
    /// `consistent`: the list did not change while it was read.
    Answer {
        content: &'a [u8],
        consistent: bool,
    },
    /// The end of a list.
    Done,
}

/// The messages in a datagram. Ends at the first one that is malformed.
pub(crate) fn messages(datagram: &[u8]) -> impl Iterator<Item = Message<'_>> {
    let mut rest = datagram;
    std::iter::from_fn(move || {
        let length = u32::from_ne_bytes(octets(rest, 0)?) as usize;
        let (header, content) = rest.get(..length)?.split_at_checked(HEADER_LENGTH)?;
        rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        let kind = u16::from_ne_bytes(octets(header, KIND_OFFSET)?);
        let flags = u16::from_ne_bytes(octets(header, FLAGS_OFFSET)?);
        let reply = match kind {
            NLMSG_DONE => Reply::Done,
            NLMSG_ERROR => outcome(content)?,
            _ => Reply::Answer { content, consistent: flags & NLM_F_DUMP_INTR == 0 },
        };
        Some(Message { sequence: u32::from_ne_bytes(octets(header, SEQUENCE_OFFSET)?), reply })
    })
}

/// Decodes the content of an `NLMSG_ERROR`: an error number, the header of the request, and attributes.
fn outcome(content: &[u8]) -> Option<Reply<'_>> {
    let errno = match i32::from_ne_bytes(octets(content, 0)?).saturating_neg() {
        0 => return Some(Reply::Acknowledged),
        code @ 1..4096 => Errno::from_raw_os_error(code),
        // Linux has no other error numbers.
        _ => Errno::BADMSG,
    };
    let attributes = content.get(4 + HEADER_LENGTH..).unwrap_or_default();
    Some(Reply::Refused { errno, text: attribute(attributes, NLMSGERR_ATTR_MSG).and_then(text) })
}

#[cfg(test)]
mod tests {
    use super::super::attributes::attributes;
    use super::*;
    use proptest::prelude::*;

    fn hex(text: &str) -> Vec<u8> {
        data_encoding::HEXLOWER.decode(text.replace(' ', "").as_bytes()).unwrap()
    }

    #[test]
    fn replies_name_their_request_and_late_ones_are_ignored() {
        const NLMSG_NOOP: u16 = 1;
        let mut socket = BlockingSocket::open(NETLINK_ROUTE).unwrap();
        // The sequence numbers wrap around.
        socket.first = u32::MAX - 2;
        let mut unread = Requests::default();
        unread.add(NLMSG_NOOP, NLM_F_ACK, |_| ());
        socket.send(unread).unwrap();
        let mut requests = Requests::default();
        for kind in [NLMSG_NOOP, u16::MAX, NLMSG_NOOP] {
            requests.add(kind, 0, |_| ());
        }
        requests.acknowledge_last();
        socket.send(requests).unwrap();
        let mut replies = Vec::new();
        let end = socket.receive(|at, reply| {
            replies.push((at, reply == Reply::Acknowledged));
            ControlFlow::<()>::Continue(())
        });
        assert_eq!((replies, end), (vec![(1, false), (2, true)], Err(Errno::AGAIN)));
    }

    #[cfg(target_endian = "little")]
    #[test]
    fn replies_of_the_kernel_are_decoded() {
        let acknowledged =
            "24000000 0200 0001 08000000 00000000 00000000 14000000 020a 0500 08000000 00000000";
        let refused = "30000000 0200 0003 09000000 00000000 feffffff 14000000 020a 0500 09000000 00000000
                       0b00 0100 6e6f2073657400 00";
        let answer = "1c000000 000a 1200 0a000000 00000000 05 00 0007 0800 0200 00000001";
        let done = "14000000 0300 0200 0b000000 00000000 00000000";
        let all = hex(&[acknowledged, refused, answer, done].concat().replace('\n', ""));
        let replies: Vec<_> = messages(&all).map(|message| (message.sequence, message.reply)).collect();
        let content = &hex("05 00 0007 0800 0200 00000001");
        assert_eq!(
            replies,
            [
                (8, Reply::Acknowledged),
                (9, Reply::Refused { errno: Errno::NOENT, text: Some("no set") }),
                (10, Reply::Answer { content, consistent: false }),
                (11, Reply::Done),
            ]
        );
        assert_eq!(attribute(&content[4..], 2), Some(&[0, 0, 0, 1][..]));
        assert_eq!(attribute(&content[4..], 1), None);
    }

    proptest! {
        #[test]
        fn no_input_makes_the_decoder_panic(datagram in prop::collection::vec(any::<u8>(), 0..256)) {
            for message in messages(&datagram) {
                if let Reply::Answer { content, .. } = message.reply {
                    attributes(content).for_each(drop);
                }
            }
            attributes(&datagram).for_each(drop);
        }
    }
}
