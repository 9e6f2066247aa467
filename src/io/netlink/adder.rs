//! Adds and renews addresses, many with one system call.
//!
//! rtnetlink's connection sends each request alone and has the kernel confirm each. With a thousand addresses, that takes half as long
//! again as adding them.

use super::{ANSWER_TIMEOUT, Address, KernelError, MAX_CONCURRENT_REQUESTS, new_address_message, refusal};
use rtnetlink::packet_core::{
    NLM_F_ACK, NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload,
};
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::sys::protocols::NETLINK_ROUTE;
use rtnetlink::sys::{Socket, SocketAddr};
use rustix::io::{Errno, retry_on_intr};
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{RecvFlags, SendFlags, recv, send};
use std::io;

/// Maximum length of an answer in bytes. It does not repeat the request.
const MAX_ANSWER: usize = 256;

#[derive(Debug)]
pub(super) struct Adder {
    socket: Socket,
    /// Sequence number of the next request.
    sequence: u32,
}

impl Adder {
    pub fn open() -> io::Result<Adder> {
        let socket = Socket::new(NETLINK_ROUTE)?;
        // Only receive messages from the kernel.
        socket.connect(&SocketAddr::new(0, 0))?;
        socket.set_cap_ack(true)?;
        set_socket_timeout(&socket, Timeout::Recv, Some(ANSWER_TIMEOUT))?;
        Ok(Adder { socket, sequence: 0 })
    }

    /// Adds these addresses, or renews those that are marked as present. Returns a result for each.
    pub fn add(&mut self, addresses: &[(&Address, bool)]) -> Vec<Result<(), KernelError>> {
        let mut results = Vec::new();
        for part in addresses.chunks(MAX_CONCURRENT_REQUESTS) {
            let answers = self.request(part);
            results.extend(part.iter().enumerate().map(|(at, (address, _))| match &answers {
                Ok(answers) => {
                    answers[at].map_err(|errno| refusal(errno, "add", address.ifindex, address.net))
                }
                Err(Errno::AGAIN) => Err(KernelError::NoAnswer),
                Err(errno) => Err(KernelError::NoSocket((*errno).into())),
            }));
        }
        results
    }

    /// Sends the requests together. The kernel only answers the last one and those that it refuses.
    fn request(&mut self, addresses: &[(&Address, bool)]) -> Result<Vec<Result<(), Errno>>, Errno> {
        let (first, last) = (self.sequence, addresses.len() - 1);
        let mut bytes = Vec::new();
        for (at, (address, present)) in addresses.iter().enumerate() {
            let mut message =
                NetlinkMessage::from(RouteNetlinkMessage::NewAddress(new_address_message(address)));
            // With `NLM_F_EXCL`, the kernel refuses if another program has added the address since the list was read.
            let mode = if *present { NLM_F_REPLACE } else { NLM_F_EXCL };
            message.header.flags =
                NLM_F_REQUEST | NLM_F_CREATE | mode | if at == last { NLM_F_ACK } else { 0 };
            message.header.sequence_number = self.sequence;
            self.sequence = self.sequence.wrapping_add(1);
            message.finalize();
            let start = bytes.len();
            bytes.resize(start + message.buffer_len(), 0);
            message.serialize(&mut bytes[start..]);
        }
        retry_on_intr(|| send(&self.socket, &bytes, SendFlags::empty()))?;
        let mut answers = vec![Ok(()); addresses.len()];
        loop {
            let (sequence, answer) = self.receive()?;
            let at = sequence.wrapping_sub(first) as usize;
            // Others are late answers to earlier requests.
            if at <= last {
                answers[at] = answer;
            }
            if at == last {
                return Ok(answers);
            }
        }
    }

    /// Waits for the next answer. Returns it with the sequence number of its request.
    fn receive(&self) -> Result<(u32, Result<(), Errno>), Errno> {
        let mut buffer = [0; MAX_ANSWER];
        let (length, _) = retry_on_intr(|| recv(&self.socket, &mut buffer, RecvFlags::empty()))?;
        match NetlinkMessage::<RouteNetlinkMessage>::deserialize(&buffer[..length])
            .map(NetlinkMessage::into_parts)
        {
            Ok((header, NetlinkPayload::Error(answer))) => {
                let refused = answer.code.map(|code| Errno::from_raw_os_error(code.get().abs()));
                Ok((header.sequence_number, refused.map_or(Ok(()), Err)))
            }
            _ => Err(Errno::BADMSG),
        }
    }
}
