//! Adds and renews addresses, many with one system call.
//!
//! rtnetlink's connection sends each request alone and has the kernel confirm each. With a thousand addresses, that takes half as long
//! again as adding them.

use super::blocking::{BlockingSocket, Reply, Requests};
use super::{Address, KernelError, MAX_CONCURRENT_REQUESTS, new_address_message, refusal};
use netlink_packet_core::{Emitable, NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use rustix::io::Errno;
use std::ops::ControlFlow;

/// Adds these addresses, or renews those that are marked as present. Returns a result for each.
pub(super) fn add(
    socket: &mut BlockingSocket,
    addresses: &[(&Address, bool)],
) -> Vec<Result<(), KernelError>> {
    let mut results = Vec::new();
    for part in addresses.chunks(MAX_CONCURRENT_REQUESTS) {
        let answers = request(socket, part);
        results.extend(part.iter().enumerate().map(|(at, (address, _))| match &answers {
            Ok(answers) => answers[at].map_err(|errno| refusal(errno, "add", address.ifindex, address.net)),
            Err(Errno::AGAIN) => Err(KernelError::NoAnswer),
            Err(errno) => Err(KernelError::NoSocket((*errno).into())),
        }));
    }
    results
}

/// Sends the requests together. The kernel only answers the last one and those that it refuses.
fn request(
    socket: &mut BlockingSocket,
    addresses: &[(&Address, bool)],
) -> Result<Vec<Result<(), Errno>>, Errno> {
    let mut requests = Requests::default();
    for (address, present) in addresses {
        let message = new_address_message(address);
        // With `NLM_F_EXCL`, the kernel refuses if another program has added the address since the list was read.
        let mode = if *present { NLM_F_REPLACE } else { NLM_F_EXCL };
        requests.add(libc::RTM_NEWADDR, NLM_F_CREATE | mode, |bytes| {
            let start = bytes.0.len();
            bytes.0.resize(start + message.buffer_len(), 0);
            message.emit(&mut bytes.0[start..]);
        });
    }
    requests.acknowledge_last();
    socket.send(requests)?;
    let mut answers = vec![Ok(()); addresses.len()];
    socket.receive(|at, reply| {
        if let Reply::Refused { errno, .. } = reply {
            answers[at] = Err(errno);
        }
        if at == addresses.len() - 1 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    Ok(answers)
}
