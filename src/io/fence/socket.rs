//! A netlink socket for nf_tables. The kernel answers within the call that sends a request, so calls do not wait unless
//! an answer is lost.

use super::wire::{self, Batch, Bytes, Reply};
use netlink_sys::{Socket as Netlink, SocketAddr};
use rustix::buffer::spare_capacity;
use rustix::io::Errno;
use rustix::net::sockopt::{Timeout, set_socket_send_buffer_size_force, set_socket_timeout};
use rustix::net::{RecvFlags, netdevice, recv};
use std::io;
use std::time::Duration;

const NETLINK_NETFILTER: isize = 12;
/// An answer that has not arrived by then was lost.
pub const ANSWER_TIMEOUT: Duration = Duration::from_millis(200);
/// Size of the send buffer in bytes. A transaction is sent as one message, with about 270 bytes for each address.
const SEND_BUFFER_SIZE: usize = 4 * 1024 * 1024;
/// Size of the receive buffer in bytes. The kernel's datagrams have at most 32 KiB.
const RECEIVE_BUFFER_SIZE: usize = 64 * 1024;
/// Maximum length of a list. The fence has two chains and seven rules for each interface, so a longer list is not from
/// its table.
const MAX_ANSWERS: usize = 16 * 1024;

// What an error message says was refused.
pub const ANSWER_STEP: &str = "answer";
pub const GENERATION_STEP: &str = "report the generation of its nftables ruleset";

// The kernel's names and numbers, from linux/netfilter/nf_tables.h.
const NFT_MSG_GETGEN: u8 = 16;
const NFTA_GEN_ID: u16 = 1;
const NFNLGRP_NFTABLES: u32 = 7;

#[derive(Debug)]
pub struct Socket {
    netlink: Netlink,
    sequence: u32,
    buffer: Vec<u8>,
}

/// Receives an event whenever any program changes the nftables ruleset.
#[derive(Debug)]
pub struct EventSocket(Netlink);

impl EventSocket {
    pub fn open() -> io::Result<EventSocket> {
        let mut netlink = Netlink::new(NETLINK_NETFILTER)?;
        netlink.bind_auto()?;
        netlink.add_membership(NFNLGRP_NFTABLES)?;
        Ok(EventSocket(netlink))
    }

    /// Receives no events until [`EventSocket::resume`].
    pub fn pause(&self) {
        // This and `add_membership` only fail for an unknown group.
        let _ = self.0.drop_membership(NFNLGRP_NFTABLES);
    }

    /// Receives events again.
    pub fn resume(&self) {
        let _ = self.0.add_membership(NFNLGRP_NFTABLES);
    }

    /// Returns once a table was deleted, or events were lost.
    pub fn wait_for_deletion(&self) -> io::Result<()> {
        let mut buffer = Vec::with_capacity(RECEIVE_BUFFER_SIZE);
        loop {
            buffer.clear();
            match recv(&self.0, spare_capacity(&mut buffer), RecvFlags::empty()) {
                Ok(_) if wire::has_deleted_table(&buffer) => return Ok(()),
                Ok(_) | Err(Errno::INTR) => {}
                Err(Errno::NOBUFS) => return Ok(()),
                Err(error) => return Err(error.into()),
            }
        }
    }
}

/// Why the kernel did not do something.
#[derive(Debug)]
pub struct Refusal {
    pub errno: Errno,
    /// What was refused, in words that can follow "the kernel refused to".
    pub step: &'static str,
    /// The kernel's explanation, if it gave one.
    pub text: Option<String>,
}

impl Refusal {
    fn of(errno: Errno, step: &'static str) -> Refusal {
        Refusal { errno, step, text: None }
    }
}

impl Socket {
    /// Opens the socket.
    pub fn open() -> io::Result<Socket> {
        let mut netlink = Netlink::new(NETLINK_NETFILTER)?;
        netlink.bind_auto()?;
        // Only receive messages from the kernel.
        netlink.connect(&SocketAddr::new(0, 0))?;
        netlink.set_cap_ack(true)?;
        netlink.set_ext_ack(true)?;
        set_socket_timeout(&netlink, Timeout::Recv, Some(ANSWER_TIMEOUT))?;
        // If this is not allowed, the default size has room for some hundred addresses.
        let _ = set_socket_send_buffer_size_force(&netlink, SEND_BUFFER_SIZE);
        Ok(Socket { netlink, sequence: 1, buffer: Vec::with_capacity(RECEIVE_BUFFER_SIZE) })
    }

    /// The name of an interface. `None`: it does not exist.
    pub fn device(&self, ifindex: u32) -> Option<String> {
        netdevice::index_to_name(&self.netlink, ifindex).ok()
    }

    /// Begins a transaction. `generation`: the kernel refuses it with [`Errno::RESTART`] if the ruleset has another
    /// generation. `None`: any generation.
    pub fn batch(&self, generation: Option<u32>) -> Batch {
        Batch::begin(self.sequence, generation)
    }

    /// Sends a transaction and waits until the kernel has carried it out.
    pub fn commit(&mut self, mut batch: Batch) -> Result<(), Refusal> {
        self.send(batch.seal(), "accept a transaction")?;
        self.sequence = batch.next_sequence();
        loop {
            for message in wire::messages(self.receive()?) {
                // Ignore late answers to earlier requests.
                let Some(step) = batch.step(message.sequence) else { continue };
                match message.reply {
                    Reply::Refused { errno, text } => {
                        return Err(Refusal { errno, step, text: text.map(str::to_owned) });
                    }
                    Reply::Acknowledged if batch.ends_with(message.sequence) => return Ok(()),
                    _ => {}
                }
            }
        }
    }

    /// Requests a list. Returns the attributes of each of its members, or `None` if the list changed while it was read.
    pub fn list(
        &mut self,
        kind: u8,
        step: &'static str,
        fill: impl FnOnce(&mut Bytes),
    ) -> Result<Option<Vec<Vec<u8>>>, Refusal> {
        self.request(kind, wire::NLM_F_DUMP, step, fill)
    }

    /// The generation of the ruleset. Each transaction of any program raises it by one.
    pub fn generation(&mut self) -> Result<u32, Refusal> {
        let answer = self.request(NFT_MSG_GETGEN, 0, GENERATION_STEP, |_| ())?.unwrap_or_default();
        let number = answer.iter().find_map(|answer| wire::octets(wire::attribute(answer, NFTA_GEN_ID)?, 0));
        number.map(u32::from_be_bytes).ok_or(Refusal::of(Errno::BADMSG, GENERATION_STEP))
    }

    /// Sends a request and collects the answers: one, unless it requests a list. `None`: the list changed while it was read.
    fn request(
        &mut self,
        kind: u8,
        flags: u16,
        step: &'static str,
        fill: impl FnOnce(&mut Bytes),
    ) -> Result<Option<Vec<Vec<u8>>>, Refusal> {
        let sequence = self.sequence;
        self.sequence = sequence.wrapping_add(1);
        self.send(&wire::request(kind, flags, sequence, fill), step)?;
        let (mut answers, mut consistent) = (Vec::new(), true);
        loop {
            for message in wire::messages(self.receive()?).filter(|message| message.sequence == sequence) {
                match message.reply {
                    Reply::Answer { .. } if answers.len() == MAX_ANSWERS => {
                        return Err(Refusal::of(Errno::MSGSIZE, step));
                    }
                    Reply::Answer { attributes, consistent: answer_consistent } => {
                        consistent &= answer_consistent;
                        answers.push(attributes.to_vec());
                        if flags & wire::NLM_F_DUMP == 0 {
                            return Ok(Some(answers));
                        }
                    }
                    Reply::Refused { errno, text } => {
                        return Err(Refusal { errno, step, text: text.map(str::to_owned) });
                    }
                    Reply::Done | Reply::Acknowledged => return Ok(consistent.then_some(answers)),
                }
            }
        }
    }

    fn send(&self, bytes: &[u8], step: &'static str) -> Result<(), Refusal> {
        let sent = self.netlink.send(bytes, 0);
        sent.map(drop).map_err(|error| Refusal::of(Errno::from_io_error(&error).unwrap_or(Errno::IO), step))
    }

    /// Waits for a datagram. Returns [`Errno::AGAIN`] after [`ANSWER_TIMEOUT`].
    fn receive(&mut self) -> Result<&[u8], Refusal> {
        loop {
            self.buffer.clear();
            match recv(&self.netlink, spare_capacity(&mut self.buffer), RecvFlags::empty()) {
                Ok(_) => return Ok(&self.buffer),
                Err(Errno::INTR) => {}
                Err(errno) => return Err(Refusal::of(errno, ANSWER_STEP)),
            }
        }
    }
}
