//! Finds out which VIPs of the previous incarnation this one can resume: those that it owned and that the fence still
//! lets pass. What the kernel has is decisive. The saved state only adds the terms and the sessions.

use crate::config::{Address, Config, Vip};
use crate::engine::restart::{ResumeState, SavedState};
use crate::engine::time::Instant;
use crate::io::fence::{Fence, FenceEntry};
use crate::io::host::interfaces::is_fenced;
use crate::io::host::routing_entries_of;
use crate::io::sys::netlink::routing::RoutingEntry;
use crate::io::sys::netlink::{self, Kernel};
use crate::io::vrrp::interface_request;
use crate::io::vrrp::virtual_macs::InterfaceRequest;
use haclusterd_proto::Term;
use haclusterd_proto::cluster::VoterSetId;
use std::net::IpAddr;

/// What was resumed, and what must therefore stay in the kernel.
#[derive(Debug, Default)]
pub(in crate::daemon) struct KeepList {
    pub resume_state: ResumeState,
    pub fence_entries: Vec<FenceEntry>,
    pub virtual_macs: Vec<InterfaceRequest>,
    pub routing: Vec<RoutingEntry>,
    /// The resumed addresses that have no fence entry.
    unfenced: Vec<IpAddr>,
}

impl KeepList {
    /// Removes those that are not resumed. [`Kernel::sweep_routing`] cannot tell them from the routes beside them.
    pub(crate) async fn remove_coexisting_routes(&self, config: &Config, kernel: &Kernel) {
        let all = config.all_vips().flat_map(|vip| routing_entries_of(vip, Term::default()));
        let left: Vec<_> = all.filter(|entry| entry.coexists() && !self.routing.contains(entry)).collect();
        if !left.is_empty() {
            kernel.take(&left.iter().collect::<Vec<_>>()).await;
        }
    }

    /// The addresses of the resumed VIPs.
    pub(crate) fn addresses(&self) -> Vec<IpAddr> {
        self.fence_entries.iter().map(|entry| entry.addr).chain(self.unfenced.iter().copied()).collect()
    }
}

/// Finds what can be resumed. `voters`: the voter set by which this node acts now. Must only be called once the
/// previous incarnation has ended.
pub(in crate::daemon) async fn find(
    config: &Config,
    mut saved: SavedState,
    voters: VoterSetId,
    kernel: &Kernel,
) -> KeepList {
    let had_any = !saved.held.is_empty();
    if saved.voters != voters {
        // Leases end with their voter set. Virtual routers do not depend on it.
        saved = SavedState { voters, incarnation: saved.incarnation, ..SavedState::default() };
    }
    // If the kernel does not answer, nothing is resumed.
    let can_resume = had_any && (!saved.held.is_empty() || !config.routers.is_empty());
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
        // After `haclusterd migrate`, a virtual router has another ID. It was master if its addresses are still served.
        let is_router = config.routers.iter().any(|router| router.vip.id == vip.id);
        let term = saved.held.iter().find(|(id, _)| *id == vip.id).map(|(_, term)| *term);
        let Some(term) = term.or(is_router.then(Term::default)) else { continue };
        let Some(ifindex) = vip.interface.as_deref().and_then(netlink::index_of) else { continue };
        let places = places(config, vip);
        let Some(until) = common_end(&places, &open) else { continue };
        keep.resume_state.open_until.push((vip.id, until));
        keep.virtual_macs.extend(vip.virtual_mac.as_ref().map(|own| interface_request(vip, own, ifindex)));
        keep.routing.extend(routing_entries_of(vip, term));
        keep.unfenced
            .extend(vip.all().filter(|address| !is_fenced(&config.routers, address)).map(Address::ip));
        let follows_router = !config.vips.is_empty() && is_router;
        keep.fence_entries.extend(places.into_iter().map(|(ifindex, addr)| FenceEntry {
            ifindex,
            addr,
            until,
            follows_router,
            is_lasting: vip.all().any(|address| address.ip() == addr && vip.shows_ipv6_prefix(address)),
        }));
    }
    for router in &config.routers {
        let open_until = &mut keep.resume_state.open_until;
        let moved_by = router.part_of.unwrap_or(router.vip.id);
        let Some(&(_, until)) = open_until.iter().find(|(id, _)| *id == moved_by) else { continue };
        open_until.extend((moved_by != router.vip.id).then_some((router.vip.id, until)));
        if saved.held.iter().all(|(id, _)| *id != router.vip.id) {
            saved.held.push((router.vip.id, Term::default()));
        }
    }
    keep.resume_state.memory = saved;
    keep
}

/// The VIP's fenced addresses, each with the index of its interface. Addresses whose interface does not exist are left out.
fn places(config: &Config, vip: &Vip) -> Vec<(u32, IpAddr)> {
    let index = |address| vip.link_of(address).and_then(netlink::index_of);
    vip.all()
        .filter(|address| is_fenced(&config.routers, address))
        .filter_map(|address| Some((index(address)?, address.ip())))
        .collect()
}

/// The time until which the fence lets all of these addresses pass. `None`: at least one is blocked.
fn common_end(places: &[(u32, IpAddr)], open: &[(IpAddr, Instant)]) -> Option<Instant> {
    let end = |addr: IpAddr| open.iter().find(|(other, _)| *other == addr).map(|(_, until)| *until);
    let ends: Option<Vec<Instant>> = places.iter().map(|(_, addr)| end(*addr)).collect();
    ends?.into_iter().min()
}
