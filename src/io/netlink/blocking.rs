//! A netlink socket for threads that may wait for the kernel's answers.

use super::attributes::octets;
pub use netlink_sys::protocols::{NETLINK_GENERIC, NETLINK_SOCK_DIAG};
use rustix::buffer::spare_capacity;
use rustix::io::Errno;
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{RecvFlags, recv};
use std::io;
use std::ops::ControlFlow;

// The kernel's names and numbers.
const NLM_F_REQUEST: u16 = 0x1;
pub const NLM_F_ACK: u16 = 0x4;
pub const NLM_F_DUMP: u16 = 0x300;
const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
/// Length of a netlink header in bytes.
const HEADER_LENGTH: usize = 16;

#[derive(Debug)]
pub struct BlockingSocket {
    socket: netlink_sys::Socket,
    buffer: Vec<u8>,
}

impl BlockingSocket {
    /// `protocol`: one of [`netlink_sys::protocols`].
    pub fn open(protocol: isize) -> io::Result<BlockingSocket> {
        let socket = netlink_sys::Socket::new(protocol)?;
        set_socket_timeout(&socket, Timeout::Recv, Some(super::ANSWER_TIMEOUT))?;
        Ok(BlockingSocket { socket, buffer: Vec::with_capacity(64 * 1024) })
    }

    /// Sends a request with [`NLM_F_ACK`] or [`NLM_F_DUMP`], and passes the content of each answer to `found`. If that breaks, the socket
    /// must not be used again.
    pub fn request(
        &mut self,
        kind: u16,
        flags: u16,
        request: &[u8],
        mut found: impl FnMut(&[u8]) -> ControlFlow<()>,
    ) -> io::Result<()> {
        let length = u32::try_from(HEADER_LENGTH + request.len()).unwrap_or(u32::MAX);
        let flags = flags | NLM_F_REQUEST;
        let message =
            [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8], request];
        self.socket.send(&message.concat(), 0)?;
        loop {
            self.buffer.clear();
            match recv(&self.socket, spare_capacity(&mut self.buffer), RecvFlags::empty()) {
                Err(Errno::INTR) => continue,
                result => result?,
            };
            let mut rest = &self.buffer[..];
            while let Some(length) = octets(rest, 0).map(u32::from_ne_bytes) {
                let Some(message) =
                    rest.get(..length as usize).filter(|message| message.len() >= HEADER_LENGTH)
                else {
                    break;
                };
                rest = rest.get(message.len().next_multiple_of(4)..).unwrap_or_default();
                let content = &message[HEADER_LENGTH..];
                match u16::from_ne_bytes([message[4], message[5]]) {
                    NLMSG_DONE => return Ok(()),
                    NLMSG_ERROR => match octets(content, 0).map(i32::from_ne_bytes) {
                        Some(0) => return Ok(()),
                        code => return Err(io::Error::from_raw_os_error(-code.unwrap_or_default())),
                    },
                    _ if found(content).is_break() => return Ok(()),
                    _ => {}
                }
            }
        }
    }
}
