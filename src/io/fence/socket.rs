//! The netlink socket for nf_tables.

use super::wire::{self, Batch, Bytes, TableFamily};
pub(super) use crate::io::sys::netlink::ANSWER_TIMEOUT;
use crate::io::sys::netlink::blocking::{BlockingSocket, NETLINK_NETFILTER, Reply, Requests};
use rustix::io::Errno;
use rustix::net::netdevice;
use rustix::net::sockopt::set_socket_send_buffer_size_force;
use std::io;
use std::ops::ControlFlow::{Break, Continue};

/// Size of the send buffer in bytes. A transaction is sent as one message, with some hundred bytes for each address.
const SEND_BUFFER_SIZE: usize = 4 * 1024 * 1024;
/// Maximum number of members that are kept of a list. The fence has two chains and 13 rules for each interface.
const MAX_ANSWERS: usize = 16 * 1024;

// What an error message says was refused.
pub(crate) const ANSWER_STEP: &str = "answer";
pub(crate) const GENERATION_STEP: &str = "report the generation of its nftables ruleset";

// The kernel's names and numbers, from linux/netfilter/nf_tables.h.
const NFT_MSG_GETGEN: u8 = 16;
const NFTA_GEN_ID: u16 = 1;

#[derive(Debug)]
pub(crate) struct Socket(BlockingSocket);

/// Why the kernel did not do something.
#[derive(Debug)]
pub(crate) struct Refusal {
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
    pub(crate) fn open() -> io::Result<Socket> {
        let netlink = BlockingSocket::open(NETLINK_NETFILTER)?;
        // If this is not allowed, the default size has room for some hundred addresses.
        let _ = set_socket_send_buffer_size_force(&netlink, SEND_BUFFER_SIZE);
        Ok(Socket(netlink))
    }

    /// The name of an interface. `None`: it does not exist.
    pub(crate) fn device(&self, ifindex: u32) -> Option<String> {
        netdevice::index_to_name(&self.0, ifindex).ok()
    }

    /// Sends a transaction and waits until the kernel has carried it out.
    pub(crate) fn commit(&mut self, batch: Batch) -> Result<(), Refusal> {
        let (requests, steps) = batch.seal();
        self.0.send(requests).map_err(|errno| Refusal::of(errno, "accept a transaction"))?;
        let outcome = self.0.receive(|at, reply| match (reply, steps.get(at)) {
            (Reply::Refused { errno, text }, Some(step)) => {
                Break(Err(Refusal { errno, step, text: text.map(str::to_owned) }))
            }
            (Reply::Acknowledged, _) if at == steps.len() - 1 => Break(Ok(())),
            _ => Continue(()),
        });
        outcome.map_err(|errno| Refusal::of(errno, ANSWER_STEP))?
    }

    /// Requests a list. Returns the attributes of each member that `keep` selects, or `None` if the list changed while it
    /// was read.
    pub(crate) fn list(
        &mut self,
        family: TableFamily,
        kind: u8,
        step: &'static str,
        fill: impl FnOnce(&mut Bytes),
        mut keep: impl FnMut(&[u8]) -> bool,
    ) -> Result<Option<Vec<Vec<u8>>>, Refusal> {
        let mut members = Vec::new();
        let is_consistent = self.request(family, kind, wire::NLM_F_DUMP, step, fill, |member| {
            if members.len() <= MAX_ANSWERS && keep(member) {
                members.push(member.to_vec());
            }
        })?;

        // Only now, because the socket takes no further list until this one was read to its end.
        if members.len() > MAX_ANSWERS {
            return Err(Refusal::of(Errno::MSGSIZE, step));
        }
        Ok(is_consistent.then_some(members))
    }

    /// Requests a single object, and returns its attributes.
    pub(crate) fn get(
        &mut self,
        family: TableFamily,
        kind: u8,
        step: &'static str,
        fill: impl FnOnce(&mut Bytes),
    ) -> Result<Vec<u8>, Refusal> {
        let mut object = Vec::new();
        self.request(family, kind, 0, step, fill, |answer| object = answer.to_vec())?;
        Ok(object)
    }

    /// The generation of the ruleset. Each transaction of any program raises it by one.
    pub(crate) fn generation(&mut self) -> Result<u32, Refusal> {
        let answer = self.get(TableFamily::Netdev, NFT_MSG_GETGEN, GENERATION_STEP, |_| ())?;
        let number = wire::attribute(&answer, NFTA_GEN_ID).and_then(|id| wire::octets(id, 0));
        number.map(u32::from_be_bytes).ok_or(Refusal::of(Errno::BADMSG, GENERATION_STEP))
    }

    /// Sends a request, and passes the answers to `found`: one, unless it requests a list. Returns false if the list
    /// changed while it was read.
    pub(super) fn request(
        &mut self,
        family: TableFamily,
        kind: u8,
        flags: u16,
        step: &'static str,
        fill: impl FnOnce(&mut Bytes),
        mut found: impl FnMut(&[u8]),
    ) -> Result<bool, Refusal> {
        let mut requests = Requests::default();
        wire::add(&mut requests, family, kind, flags, fill);
        self.0.send(requests).map_err(|errno| Refusal::of(errno, step))?;

        let mut is_consistent = true;
        let outcome = self.0.receive(|_, reply| match reply {
            Reply::Answer { content, consistent } => {
                is_consistent &= consistent;
                found(content.get(wire::FAMILY_HEADER_LENGTH..).unwrap_or_default());
                if flags & wire::NLM_F_DUMP == 0 { Break(Ok(())) } else { Continue(()) }
            }
            Reply::Refused { errno, text } => {
                Break(Err(Refusal { errno, step, text: text.map(str::to_owned) }))
            }
            Reply::Done | Reply::Acknowledged => Break(Ok(())),
        });
        outcome.map_err(|errno| Refusal::of(errno, ANSWER_STEP))??;
        Ok(is_consistent)
    }
}
