//! Finds, adds, renews and removes addresses, many with one system call.
//!
//! rtnetlink's connection sends each request alone, has the kernel confirm each, and decodes each entry of a list. With a
//! thousand addresses, that takes longer than the kernel's own work.

use super::attributes::attributes;
use super::blocking::{BlockingSocket, NLM_F_DUMP, Reply, Requests};
use super::{
    Address, HostAddress, KernelError, MAX_CONCURRENT_REQUESTS, message, new_address_message, refusal,
};
use ipnet::IpNet;
use rtnetlink::packet_core::{Emitable, NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE, Parseable};
use rtnetlink::packet_route::address::AddressMessage;
use rustix::io::Errno;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::ControlFlow;

/// Length of an `ifaddrmsg` in bytes. The attributes follow it.
const HEADER_LENGTH: usize = 8;

/// The kernel's answer to one request. The outer error: there was none.
type Answer = Result<Result<(), Errno>, KernelError>;

/// Returns the host's entries for these addresses.
pub(super) fn find(
    socket: &mut BlockingSocket,
    wanted: &BTreeSet<IpAddr>,
) -> Result<Vec<HostAddress>, KernelError> {
    let mut found = Vec::new();
    let result = socket.request(libc::RTM_GETADDR, NLM_F_DUMP, &[0; HEADER_LENGTH], |entry| {
        if addresses_in(entry).any(|addr| wanted.contains(&addr))
            && let Ok(message) = AddressMessage::parse(entry)
        {
            found.extend(HostAddress::of(&message));
        }
        ControlFlow::Continue(())
    });

    result.map_err(|why| KernelError::NoList { what: "addresses", why: why.to_string() })?;
    Ok(found)
}

fn addresses_in(entry: &[u8]) -> impl Iterator<Item = IpAddr> {
    attributes(entry.get(HEADER_LENGTH..).unwrap_or_default())
        .filter(|(kind, _)| [libc::IFA_ADDRESS, libc::IFA_LOCAL].contains(kind))
        .filter_map(|(_, value)| match <[u8; 4]>::try_from(value) {
            Ok(octets) => Some(octets.into()),
            Err(_) => <[u8; 16]>::try_from(value).ok().map(IpAddr::from),
        })
}

/// Adds these addresses, or renews those that are marked as present. Returns a result for each.
pub(super) fn add(
    socket: &mut BlockingSocket,
    addresses: &[(&Address, bool)],
) -> Vec<Result<(), KernelError>> {
    let mut messages = Vec::new();
    for (address, present) in addresses {
        // With `NLM_F_EXCL`, the kernel refuses if another program has added the address since the list was read.
        let mode = if *present { NLM_F_REPLACE } else { NLM_F_EXCL };
        messages.push((NLM_F_CREATE | mode, new_address_message(address)));
    }

    let answers = addresses.iter().zip(request_all(socket, libc::RTM_NEWADDR, &messages));
    answers
        .map(|((it, _), answer)| answer?.map_err(|errno| refusal(errno, "add", it.ifindex, it.net)))
        .collect()
}

/// Removes these addresses. Returns those that are still there, each with the reason.
pub(super) fn remove(
    socket: &mut BlockingSocket,
    addresses: &[(u32, IpNet)],
) -> Vec<((u32, IpNet), KernelError)> {
    let messages: Vec<_> = addresses.iter().map(|(ifindex, net)| (0, message(*ifindex, *net))).collect();

    let mut left = Vec::new();
    for (&(ifindex, net), answer) in addresses.iter().zip(request_all(socket, libc::RTM_DELADDR, &messages)) {
        match answer {
            // The address may be gone already, perhaps together with its interface.
            Ok(Ok(()) | Err(Errno::ADDRNOTAVAIL | Errno::NODEV | Errno::NXIO)) => {}
            Ok(Err(errno)) => left.push(((ifindex, net), refusal(errno, "remove", ifindex, net))),
            Err(error) => left.push(((ifindex, net), error)),
        }
    }
    left
}

/// Sends messages of one kind, each with its flags.
fn request_all(socket: &mut BlockingSocket, kind: u16, messages: &[(u16, AddressMessage)]) -> Vec<Answer> {
    let mut all = Vec::new();
    for part in messages.chunks(MAX_CONCURRENT_REQUESTS) {
        match request(socket, kind, part) {
            Ok(answers) => all.extend(answers.into_iter().map(Ok)),
            Err(Errno::AGAIN) => all.extend(part.iter().map(|_| Err(KernelError::NoAnswer))),
            Err(errno) => all.extend(part.iter().map(|_| Err(KernelError::NoSocket(errno.into())))),
        }
    }
    all
}

/// Sends the requests together. The kernel only answers the last one and those that it refuses.
fn request(
    socket: &mut BlockingSocket,
    kind: u16,
    messages: &[(u16, AddressMessage)],
) -> Result<Vec<Result<(), Errno>>, Errno> {
    let mut requests = Requests::default();
    for (flags, message) in messages {
        let mut content = Vec::new();
        message.emit(&mut content).map_err(|_| Errno::INVAL)?;
        requests.add(kind, *flags, |bytes| bytes.0.extend(content));
    }
    requests.acknowledge_last();
    socket.send(requests)?;

    let mut answers = vec![Ok(()); messages.len()];
    socket.receive(|at, reply| {
        if let Reply::Refused { errno, .. } = reply {
            answers[at] = Err(errno);
        }
        if at == messages.len() - 1 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    Ok(answers)
}
