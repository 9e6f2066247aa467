//! Other network namespaces, as this one knows them (linux/net_namespace.h).

use super::attributes::{Bytes, attribute, octets};
use super::blocking::{BlockingSocket, NETLINK_ROUTE, NLM_F_ACK};
use std::ops::ControlFlow;

const RTM_GETNSID: u16 = 90;
const NETNSA_NSID: u16 = 1;
const NETNSA_PID: u16 = 2;
/// Length of `rtgenmsg` with its padding.
const HEADER_LENGTH: usize = 4;

/// Whether an interface of this host leads to the network namespace of a process, as a veth pair does. The kernel
/// gives each such namespace an ID when it lists the interfaces, so that must have happened before.
pub(in crate::io) fn is_linked_to(pid: u32) -> bool {
    let mut request = Bytes(vec![0; HEADER_LENGTH]);
    request.bytes(NETNSA_PID, &pid.to_ne_bytes());
    let mut id = None;
    let _ = BlockingSocket::open(NETLINK_ROUTE).and_then(|mut socket| {
        socket.request(RTM_GETNSID, NLM_F_ACK, &request.0, |answer| {
            let value = answer.get(HEADER_LENGTH..).and_then(|all| attribute(all, NETNSA_NSID));
            id = value.and_then(|value| octets(value, 0)).map(i32::from_ne_bytes);
            ControlFlow::Break(())
        })
    });
    id.is_some_and(|id| id >= 0)
}
