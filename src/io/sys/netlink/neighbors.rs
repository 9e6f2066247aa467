//! The neighbors of an interface that the kernel knows, and its routes to other networks.

use super::{Kernel, KernelError, answer, lists};
use crate::engine::acks::Peer;
use futures::TryStreamExt;
use haclusterd_proto::MacAddr;
use rtnetlink::Handle;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteFlags, RouteMessage};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Maximum number of neighbors that are returned.
const MAX_NEIGHBORS: usize = 64;
/// Addresses for documentation, which no host has (RFC 5737, RFC 3849). The route to them is the default route.
const REMOTE_ADDRESSES: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))];

impl Kernel {
    /// The neighbors on this interface whose MAC address the kernel knows. Default gateways come first, even if their
    /// MAC address is not known. The others are sorted by their last use, the latest first.
    pub async fn neighbors(&self, ifindex: u32) -> Result<Vec<Peer>, KernelError> {
        let kernel = self.clone();
        self.lister
            .run(async move { kernel.list_neighbors(ifindex).await })
            .await
            .map_err(|_| KernelError::NoAnswer)?
    }

    async fn list_neighbors(&self, ifindex: u32) -> Result<Vec<Peer>, KernelError> {
        let handle = self.connect();
        let gateways = gateways(&handle, ifindex).await?;
        let entries = lists::neighbors(&handle, ifindex).await?;
        let mut known: Vec<(u32, Peer)> =
            entries.iter().filter_map(|entry| known(entry, &gateways)).collect();
        known.sort_by_key(|(idle, peer)| (!peer.gateway, *idle));
        let known = known.into_iter().map(|(_, peer)| peer).take(MAX_NEIGHBORS);
        let mut peers: Vec<Peer> = known.collect();
        let unknown = |addr: &&IpAddr| !peers.iter().any(|peer| peer.addr == **addr);
        let unknown: Vec<_> = gateways.iter().filter(unknown).copied().collect();
        peers.splice(0..0, unknown.into_iter().map(|addr| Peer { addr, mac: None, gateway: true }));
        Ok(peers)
    }
}

/// How packets to other networks leave this host.
pub(in crate::io) struct Exit {
    pub ifindex: u32,
    pub table: u32,
    pub gateway: Option<IpAddr>,
}

impl Kernel {
    /// The default route for packets of this family. `from`: their source address. `by`: their interface. `None`: there is
    /// none.
    pub(in crate::io) async fn exit(
        &self,
        is_ipv6: bool,
        from: Option<IpAddr>,
        by: Option<u32>,
    ) -> Option<Exit> {
        let mut request = route_request(REMOTE_ADDRESSES[usize::from(is_ipv6)]);
        if let Some(from) = from {
            request.header.source_prefix_length = request.header.destination_prefix_length;
            request.attributes.push(RouteAttribute::Source(from.into()));
        }
        request.attributes.extend(by.map(RouteAttribute::Oif));
        if !is_ipv6 {
            request.header.flags = RouteFlags::LookupTable;
        }
        let route = look_up(&self.connect(), request).await.ok()??;
        let (mut ifindex, mut table) = (None, route.header.table.into());
        for attribute in &route.attributes {
            match attribute {
                RouteAttribute::Oif(index) => ifindex = Some(*index),
                RouteAttribute::Table(number) => table = *number,
                _ => {}
            }
        }
        Some(Exit { ifindex: ifindex?, table, gateway: gateway(&route, ifindex?) })
    }
}

/// The default gateways on this interface, at most one for IPv4 and one for IPv6.
pub(super) async fn gateways(handle: &Handle, ifindex: u32) -> Result<Vec<IpAddr>, KernelError> {
    let mut all = Vec::new();
    for to in REMOTE_ADDRESSES {
        let route = look_up(handle, route_request(to)).await?;
        all.extend(route.and_then(|route| gateway(&route, ifindex)));
    }
    Ok(all)
}

/// The index of the interface by which packets to this address leave. `None`: there is no route to it.
pub(super) async fn outgoing(handle: &Handle, to: IpAddr) -> Option<u32> {
    let route = look_up(handle, route_request(to)).await.ok()??;
    route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Oif(index) => Some(*index),
        _ => None,
    })
}

/// The kernel's route for a request. `None`: there is none, which the kernel reports as an error.
async fn look_up(handle: &Handle, request: RouteMessage) -> Result<Option<RouteMessage>, KernelError> {
    let Ok(request) = handle.route().lookup(request) else { return Ok(None) };
    Ok(answer(request.execute().try_collect::<Vec<_>>()).await?.unwrap_or_default().pop())
}

/// The request for the kernel's route to this address.
fn route_request(to: IpAddr) -> RouteMessage {
    let mut message = RouteMessage::default();
    let (family, length, to) = match to {
        IpAddr::V4(to) => (AddressFamily::Inet, 32, RouteAddress::Inet(to)),
        IpAddr::V6(to) => (AddressFamily::Inet6, 128, RouteAddress::Inet6(to)),
    };
    message.header.address_family = family;
    message.header.destination_prefix_length = length;
    message.attributes.push(RouteAttribute::Destination(to));
    message
}

/// The gateway of this route, if it leaves by this interface.
fn gateway(route: &RouteMessage, ifindex: u32) -> Option<IpAddr> {
    let out = route.attributes.contains(&RouteAttribute::Oif(ifindex));
    let gateway = route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Gateway(RouteAddress::Inet(addr)) => Some(IpAddr::V4(*addr)),
        RouteAttribute::Gateway(RouteAddress::Inet6(addr)) => Some(IpAddr::V6(*addr)),
        _ => None,
    });
    gateway.filter(|_| out)
}

/// The neighbor in this entry, and the time since its last use in ticks of the kernel. `None`: its MAC address is not
/// known.
fn known(entry: &NeighbourMessage, gateways: &[IpAddr]) -> Option<(u32, Peer)> {
    let has_mac = NeighbourState::Reachable
        | NeighbourState::Stale
        | NeighbourState::Delay
        | NeighbourState::Probe
        | NeighbourState::Permanent;
    if !entry.header.state.intersects(has_mac) {
        return None;
    }
    let (mut addr, mut mac, mut idle) = (None, None, u32::MAX);
    for attribute in &entry.attributes {
        match attribute {
            NeighbourAttribute::Destination(NeighbourAddress::Inet(to)) => addr = Some(IpAddr::V4(*to)),
            NeighbourAttribute::Destination(NeighbourAddress::Inet6(to)) => addr = Some(IpAddr::V6(*to)),
            NeighbourAttribute::LinkLayerAddress(bytes) => {
                mac = bytes.as_slice().try_into().ok().map(MacAddr);
            }
            NeighbourAttribute::CacheInfo(info) => idle = info.used.min(info.confirmed),
            _ => {}
        }
    }
    let (addr, mac) = (addr?, mac?);
    // A router is treated as recently used: even if it is not the default gateway, many hosts may be behind it.
    let idle = if entry.header.flags.contains(NeighbourFlags::Router) { 0 } else { idle };
    Some((idle, Peer { addr, mac: Some(mac), gateway: gateways.contains(&addr) }))
}
