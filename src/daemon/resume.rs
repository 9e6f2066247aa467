//! Finds out which VIPs of the previous incarnation this one can resume: those that it owned and that the fence still
//! lets pass. What the kernel has is decisive. The saved state only adds the terms and the sessions.

use crate::config::{Config, Vip};
use crate::engine::restart::{ResumeState, SavedState};
use crate::engine::time::Instant;
use crate::io::fence::{Fence, FenceEntry};
use crate::io::host::routing_entries_of;
use crate::io::sys::netlink::routing::RoutingEntry;
use crate::io::sys::netlink::{self, Kernel};
use crate::io::vrrp::interface_request;
use crate::io::vrrp::virtual_macs::InterfaceRequest;
use haclusterd_proto::cluster::VoterSetId;
use std::net::IpAddr;

/// What was resumed, and what must therefore stay in the kernel.
#[derive(Debug, Default)]
pub(super) struct KeepList {
    pub resume_state: ResumeState,
    pub fence_entries: Vec<FenceEntry>,
    pub virtual_macs: Vec<InterfaceRequest>,
    pub routing: Vec<RoutingEntry>,
}

/// The addresses of the resumed VIPs.
impl KeepList {
    pub fn addresses(&self) -> Vec<IpAddr> {
        self.fence_entries.iter().map(|entry| entry.addr).collect()
    }
}

/// Finds what can be resumed. `voters`: the voter set by which this node acts now. Must only be called once the
/// previous incarnation has ended.
pub(super) async fn find(
    config: &Config,
    saved: SavedState,
    voters: VoterSetId,
    kernel: &Kernel,
) -> KeepList {
    // If the kernel does not answer, nothing is resumed.
    let can_resume = !saved.held.is_empty() && saved.voters == voters;
    let mut open = if can_resume { Fence::left_open().unwrap_or_default() } else { Vec::new() };
    if can_resume {
        // Before a node releases a VIP, it removes the addresses. The fence entry may stay open longer, while another
        // node already owns the VIP. So only addresses that are still here count.
        let mut installed = kernel.own_addresses().await.unwrap_or_default();
        // A real server has the address on its loopback interface whether it owns the VIP or not.
        let on_loopback: Vec<_> = config
            .all_vips()
            .flat_map(|vip| vip.all().filter(|address| vip.link_of(address) == Some("lo")))
            .collect();
        installed.retain(|(ifindex, net)| {
            *ifindex != netlink::LOOPBACK || on_loopback.iter().any(|address| address.ip() == net.addr())
        });
        open.retain(|(addr, _)| installed.iter().any(|(_, net)| net.addr() == *addr));
    }
    let mut keep = KeepList::default();
    for vip in config.all_vips() {
        let Some((_, term)) = saved.held.iter().find(|(id, _)| *id == vip.id) else { continue };
        let Some(ifindex) = vip.interface.as_deref().and_then(netlink::index_of) else { continue };
        let places = places(vip);
        let Some(until) = common_end(&places, &open) else { continue };
        keep.resume_state.open_until.push((vip.id, until));
        keep.virtual_macs.extend(vip.virtual_mac.as_ref().map(|own| interface_request(vip, own, ifindex)));
        keep.routing.extend(routing_entries_of(vip, *term));
        let follows_router =
            !config.vips.is_empty() && config.routers.iter().any(|router| router.vip.id == vip.id);
        keep.fence_entries.extend(places.into_iter().map(|(ifindex, addr)| FenceEntry {
            ifindex,
            addr,
            until,
            follows_router,
        }));
    }
    keep.resume_state.memory = saved;
    keep
}

/// The VIP's addresses, each with the index of its interface. Addresses whose interface does not exist are left out.
fn places(vip: &Vip) -> Vec<(u32, IpAddr)> {
    let index = |address| vip.link_of(address).and_then(netlink::index_of);
    vip.all().filter_map(|address| Some((index(address)?, address.ip()))).collect()
}

/// The time until which the fence lets all of these addresses pass. `None`: at least one is blocked.
fn common_end(places: &[(u32, IpAddr)], open: &[(IpAddr, Instant)]) -> Option<Instant> {
    let end = |addr: IpAddr| open.iter().find(|(other, _)| *other == addr).map(|(_, until)| *until);
    let ends: Option<Vec<Instant>> = places.iter().map(|(_, addr)| end(*addr)).collect();
    ends?.into_iter().min()
}
