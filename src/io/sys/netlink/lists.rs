//! Reads the kernel's lists of interfaces, addresses and neighbors.
//!
//! rtnetlink's own `dump` gives up if a list changes while it is read, or has an entry that it cannot decode. But on a host with
//! containers, the lists can change all the time, and one unusual interface must not hide the others.

use super::{KernelError, answer};
use futures::StreamExt;
use rtnetlink::Handle;
use rtnetlink::packet_core::{NLM_F_DUMP, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::address::AddressMessage;
use rtnetlink::packet_route::link::LinkMessage;
use rtnetlink::packet_route::neighbour::{NeighbourAttribute, NeighbourMessage};
use rtnetlink::proto::NetlinkProtoError;
use std::fmt::Display;

/// Maximum number of neighbors that are read. The kernel itself keeps no more than that for IPv4 or IPv6.
const MAX_NEIGHBORS: usize = 2048;

pub(super) async fn addresses(handle: &Handle) -> Result<Vec<AddressMessage>, KernelError> {
    let request = RouteNetlinkMessage::GetAddress(AddressMessage::default());
    list(handle, "addresses", request, usize::MAX, |entry| match entry {
        RouteNetlinkMessage::NewAddress(address) => Some(address),
        _ => None,
    })
    .await
}

/// What `read` finds in each interface. The messages themselves are large.
pub(super) async fn links<T>(
    handle: &Handle,
    read: impl Fn(&LinkMessage) -> Option<T>,
) -> Result<Vec<T>, KernelError> {
    let request = RouteNetlinkMessage::GetLink(LinkMessage::default());
    list(handle, "links", request, usize::MAX, |entry| match entry {
        RouteNetlinkMessage::NewLink(link) => read(&link),
        _ => None,
    })
    .await
}

pub(super) async fn neighbors(handle: &Handle, ifindex: u32) -> Result<Vec<NeighbourMessage>, KernelError> {
    let mut request = NeighbourMessage::default();
    // Some kernels then only list this interface's neighbors. The others list all.
    request.attributes.push(NeighbourAttribute::IfIndex(ifindex));
    list(
        handle,
        "neighbors",
        RouteNetlinkMessage::GetNeighbour(request),
        MAX_NEIGHBORS,
        |entry| match entry {
            RouteNetlinkMessage::NewNeighbour(neighbor) if neighbor.header.ifindex == ifindex => {
                Some(neighbor)
            }
            _ => None,
        },
    )
    .await
}

/// Returns at most `max` entries. `what`: what the list contains, for the error.
async fn list<T>(
    handle: &Handle,
    what: &'static str,
    request: RouteNetlinkMessage,
    max: usize,
    read: impl Fn(RouteNetlinkMessage) -> Option<T>,
) -> Result<Vec<T>, KernelError> {
    let no_list = |why: &dyn Display| KernelError::NoList { what, why: why.to_string() };
    let mut request = NetlinkMessage::from(request);
    request.header.flags = NLM_F_REQUEST | NLM_F_DUMP;
    let mut replies = handle.request(request).map_err(|why| no_list(&why))?;

    let mut all = Vec::new();
    // A list of thousands takes longer than a single answer may.
    while all.len() < max
        && let Some(reply) = answer(replies.next()).await?
    {
        match reply.map(|message| message.payload) {
            Ok(NetlinkPayload::InnerMessage(entry)) => all.extend(read(entry)),
            Ok(NetlinkPayload::Error(why)) => return Err(no_list(&why)),
            Ok(_) => {}
            Err(rtnetlink::Error::NetlinkProtoError(why @ NetlinkProtoError::MalformedMessage { .. })) => {
                tracing::debug!(%why, "cannot decode one of the kernel's {what}");
            }
            Err(why) => return Err(no_list(&why)),
        }
    }
    Ok(all)
}
