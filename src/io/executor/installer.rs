//! Adds, renews and removes the addresses of VIPs, together with their fence entries, routes and rules.

use super::announcer::{Announcer, EarlyAnnouncer};
use super::interfaces::{INTERFACE_GONE, Interfaces};
use super::loopback_arp::LoopbackArp;
use super::routing::RoutingEntries;
use super::subnets::Subnets;
use crate::engine::Input;
use crate::engine::time::Instant;
use crate::io::clock;
use crate::io::connections::ConnectionThread;
use crate::io::fence::FenceEntry;
use crate::io::fence_thread::FenceThread;
use crate::io::netlink::{Address, AddressRequest, HostAddresses, Kernel, LOOPBACK};
use futures::FutureExt;
use haclusterd_proto::{Term, VipId};
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;
use tracing::Instrument;

const FENCE_LATE: &str =
    "the fence was not renewed in time: another program may keep the nftables ruleset locked";

/// What the engine requests: a VIP must be on this host until its lease ends. The installer finds out which addresses on
/// which interfaces that means, and sends them to the kernel as an [`AddressRequest`].
pub(super) struct InstallRequest {
    pub vip: VipId,
    /// When the lease ends. From then on, the fence drops the VIP's packets.
    pub until: Instant,
    /// The addresses may stay this much longer than the lease.
    pub slack: Duration,
    pub term: Term,
    /// First call [`Installer::expect_connections`].
    pub awaits: bool,
}

/// VIPs whose addresses the kernel gets together. Meanwhile, the fence opens for the next part.
#[derive(Default)]
struct Part {
    ids: Vec<VipId>,
    terms: Vec<Term>,
    requests: Vec<AddressRequest>,
}

/// A part takes some milliseconds. Smaller ones would take longer in all, because the fence looks at all its addresses for each.
const VIPS_PER_PART: usize = 96;
/// Maximum time for which a VIP stays on this host until all its connections are reset.
const RESET_TIMEOUT: Duration = Duration::from_secs(1);
/// Lifetime in seconds of addresses on the loopback interface, with which this host finishes connections or is a real server.
const FINISH_LIFETIME: u32 = 3;
/// Interval at which this lifetime is renewed.
const FINISH_RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// If a host with more VIPs than this hands several of them over, their addresses move to the loopback interface after [`MOVE_DELAY`].
const MAX_MOVED_AT_ONCE: usize = 64;
/// A thousand addresses keep the core thread busy for 50 ms, just when the next owner needs its vote. After this time, most are gone
/// anyway, because they have no connections. With this number of VIPs, addresses outlast their lease by half a second or more.
const MOVE_DELAY: Duration = Duration::from_millis(200);

/// The addresses of a VIP that are on this host.
pub(super) struct InstalledVip {
    /// Interface index and address of each. Needed because an interface can be renamed before they are removed.
    pub places: Vec<(u32, IpNet)>,
    /// False: an address is missing, or it is not known whether all are there.
    complete: bool,
    /// This host only finishes connections. With the time when the addresses, which are on the loopback interface, were
    /// last renewed.
    finishing: Option<Instant>,
}

/// Keeps the kernel's addresses, fence entries, routes and rules in line with what the engine requests.
pub(super) struct Installer {
    kernel: Kernel,
    pub fence: FenceThread,
    pub routing: RoutingEntries,
    pub subnets: Subnets,
    installed_vips: BTreeMap<VipId, InstalledVip>,
    /// Addresses that were removed to be added again. The kernel reports their removal only afterwards.
    withdrawn: Vec<(u32, IpNet)>,
    loopback_arp: LoopbackArp,
    /// VIPs whose connections this host finishes, and whose addresses are not on the loopback interface yet. With their fence entries.
    to_move: BTreeMap<VipId, Vec<FenceEntry>>,
    /// They are not moved before this time.
    move_at: Instant,
    /// VIPs whose many connections are being reset, and since when.
    resetting: BTreeMap<VipId, Instant>,
    /// The addresses that the daemon keeps on the loopback interface, because this host is a real server.
    copies: BTreeSet<IpAddr>,
    pub connections: ConnectionThread,
}

impl Installer {
    pub fn new(kernel: Kernel, fence: FenceThread, connections: ConnectionThread) -> Installer {
        Installer {
            kernel,
            fence,
            connections,
            routing: RoutingEntries::default(),
            subnets: Subnets::default(),
            installed_vips: BTreeMap::new(),
            withdrawn: Vec::new(),
            loopback_arp: LoopbackArp::default(),
            to_move: BTreeMap::new(),
            move_at: Instant::default(),
            resetting: BTreeMap::new(),
            copies: BTreeSet::new(),
        }
    }

    /// Changes the IDs of VIPs. Their old addresses are removed when the new ones have been added.
    pub fn rename(&mut self, ids: BTreeMap<VipId, VipId>) {
        let installed = |(old, new)| Some((new, self.installed_vips.remove(&old)?));
        let renamed: Vec<(VipId, InstalledVip)> =
            ids.iter().map(|(old, new)| (*old, *new)).filter_map(installed).collect();
        self.installed_vips.extend(renamed);
        self.routing.rename(&ids);
    }

    /// Removes the addresses of these VIPs until their next renewal, which adds them in their new places.
    pub async fn withdraw(&mut self, ids: &[VipId], interfaces: &mut Interfaces) {
        for id in ids {
            let addrs = self.addresses_of(*id);
            self.fence.close(&addrs);
            if let Some(vip) = self.installed_vips.get_mut(id) {
                let places = std::mem::take(&mut vip.places);
                // The next renewal tries again to remove those that are left.
                let left = self.kernel.delete(&places).await.unwrap_or_default();
                vip.places = left.into_iter().map(|(place, _)| place).collect();
                vip.complete = false;
                self.withdrawn.extend(places.iter().filter(|place| !vip.places.contains(place)));
            }
            self.fence.release(&addrs);
            interfaces.virtual_macs.remove(*id);
        }
    }

    /// Adds or renews the addresses of these VIPs and their fence entries. Returns the results. A VIP that first needs
    /// an interface with a virtual MAC has no result yet.
    pub async fn install(
        &mut self,
        installs: &[InstallRequest],
        interfaces: &mut Interfaces,
        announcer: &mut Announcer,
    ) -> Vec<(VipId, Result<(), String>)> {
        for install in installs.iter().filter(|install| self.to_move.remove(&install.vip).is_some()) {
            self.connections.end(install.vip);
        }
        let (mut results, mut parts) = (Vec::new(), Vec::new());
        for installs in installs.chunks(VIPS_PER_PART) {
            let awaited = installs.iter().filter(|install| install.awaits);
            self.expect_connections(awaited.map(|install| install.vip), interfaces);
            let (mut part, mut fence_entries) = (Part::default(), Vec::new());
            for install in installs {
                match self.prepare(install, interfaces) {
                    Ok(Some((request, entries))) => {
                        fence_entries.extend(entries);
                        part.ids.push(install.vip);
                        part.terms.push(install.term);
                        part.requests.push(request);
                    }
                    Ok(None) => {}
                    Err(reason) => results.push((install.vip, Err(reason))),
                }
            }
            parts.push((part, self.fence.open(fence_entries)));
        }
        let requests = parts.iter().flat_map(|(part, _)| &part.requests);
        // The engine only learns the results after the last part. Clients need not wait for that, because the fence
        // drops the announcement if the lease has ended.
        let are_many = requests.clone().filter(|request| !request.present).count() > VIPS_PER_PART;
        let early = (are_many && self.fence.missing().is_none()).then(EarlyAnnouncer::start);
        let host_addresses =
            self.kernel.host_addresses_for(requests).await.map_err(|error| error.to_string());
        let mut is_fence_late = false;
        for (part, opening) in parts {
            // The fence comes first, because it must be able to block an address from the moment when it is added.
            let opened = match is_fence_late {
                false => opening.instrument(tracing::debug_span!("fence")).await,
                // Waiting for each part would hold up the adverts for too long.
                true => opening.now_or_never().unwrap_or(Ok(false)),
            };
            is_fence_late = opened == Ok(false);
            let (fence_renewed, host_addresses) = match (opened, &host_addresses) {
                (Ok(fence_renewed), Ok(host_addresses)) => (fence_renewed, host_addresses),
                (Err(ref reason), _) | (_, &Err(ref reason)) => {
                    results.extend(part.ids.into_iter().map(|id| (id, Err(reason.clone()))));
                    continue;
                }
            };
            let new: Vec<VipId> = part.ids.iter().copied().filter(|id| !self.is_complete(*id)).collect();
            results.extend(self.add_part(part, fence_renewed, host_addresses, interfaces, announcer).await);
            if let Some(early) = early.as_ref().filter(|_| fence_renewed) {
                early.announce(new.into_iter().filter(|id| self.is_complete(*id)), interfaces);
            }
        }
        if let Some(early) = early {
            early.finish().await;
        }
        results
    }

    /// Adds or renews addresses and their routes. `fence_renewed`: the result of [`FenceThread::open`] for them.
    async fn add_part(
        &mut self,
        Part { ids, terms, requests }: Part,
        fence_renewed: bool,
        host_addresses: &HostAddresses,
        interfaces: &Interfaces,
        announcer: &mut Announcer,
    ) -> Vec<(VipId, Result<(), String>)> {
        let mut results = Vec::new();
        let mut replaced = Vec::new();
        for (id, request) in ids.iter().zip(&requests) {
            let new = InstalledVip { places: places(&request.addresses), complete: false, finishing: None };
            replaced.push(self.installed_vips.insert(*id, new));
        }
        let outcomes = self.kernel.install_beside(host_addresses, &requests);
        let outcomes = outcomes.instrument(tracing::debug_span!("netlink")).await;
        let mut to_route = Vec::new();
        let vips = ids.into_iter().zip(terms).zip(requests);
        for (((id, term), request), (replaced, outcome)) in vips.zip(replaced.into_iter().zip(outcomes)) {
            let old = replaced.as_ref().map(|old| old.places.as_slice()).unwrap_or_default();
            let places = places(&request.addresses);
            let stale: Vec<_> =
                old.iter().copied().filter(|place| !places.contains(place) && !self.is_copy(place)).collect();
            if let Err(error) = outcome {
                // The next attempt must remove them.
                if let Some(vip) = self.installed_vips.get_mut(&id) {
                    vip.places.extend(stale);
                }
                results.push((id, Err(error.to_string())));
                continue;
            }
            if replaced.as_ref().is_some_and(|old| old.finishing.is_some()) {
                self.connections.end(id);
            }
            if !stale.is_empty() {
                let is_gone = |addr: &IpAddr| places.iter().all(|(_, net)| net.addr() != *addr);
                let gone: Vec<IpAddr> = stale.iter().map(|(_, net)| net.addr()).filter(is_gone).collect();
                self.fence.close(&gone);
                if self.kernel.delete(&stale).await.is_ok_and(|left| left.is_empty()) {
                    self.fence.release(&gone);
                }
            }
            let is_new = !request.present;
            self.finish_install(id, is_new, replaced, interfaces, announcer);
            to_route.extend(interfaces.vip(id).map(|vip| (vip, term, is_new)));
            // If the fence is late, it may not know that the lease is shorter now. Then a renewal fails, but a new
            // address is served anyway.
            results.push((id, if fence_renewed || is_new { Ok(()) } else { Err(FENCE_LATE.into()) }));
        }
        // First, because the kernel only accepts a gateway if there is a route to it.
        self.route_subnets(interfaces).await;
        for (vip, term, is_new) in to_route {
            self.routing.sync(&self.kernel, vip, term, is_new).await;
        }
        results
    }

    /// For a moment, resets no unknown connections of these VIPs, because another host may finish them.
    pub fn expect_connections(&self, ids: impl Iterator<Item = VipId>, interfaces: &Interfaces) {
        let addrs: Vec<_> = ids
            .filter_map(|id| interfaces.vip(id))
            .flat_map(|vip| vip.all().map(|address| address.ip()))
            .collect();
        if !addrs.is_empty() {
            self.fence.expect_connections(addrs);
        }
    }

    /// Extends the fence entries of these VIPs until the given times.
    pub fn extend(&self, ends: &[(VipId, Instant)], interfaces: &mut Interfaces) {
        // A VIP that waits for its interface with a virtual MAC has no fence entry yet. Once it is installed, it gets
        // one with the new end.
        let installed: Vec<_> =
            ends.iter().filter(|(id, end)| !interfaces.virtual_macs.extend(*id, *end)).collect();
        let fence_entries: Vec<FenceEntry> = installed
            .iter()
            .filter_map(|(id, until)| Some((interfaces.vip_and_link(*id)?.0, until)))
            .flat_map(|(vip, until)| interfaces.fence_entries_of(vip, *until))
            .collect();
        self.fence.extend(fence_entries);
    }

    /// Resets all connections of these VIPs. Returns the VIPs that must stay, because that takes longer.
    pub fn reset_connections(&mut self, ids: &[VipId], interfaces: &Interfaces) -> Vec<VipId> {
        let now = clock::now();
        let configured = interfaces.vips.iter().filter(|vip| ids.contains(&vip.id)).flat_map(|vip| vip.ips());
        let copies = configured.filter(|addr| self.copies.contains(addr));
        if self.connections.reset(ids.iter().flat_map(|id| self.addresses_of(*id)).chain(copies).collect()) {
            self.resetting.clear();
            return Vec::new();
        }
        let mut must_stay = |id: &VipId| {
            let may_stay = now.since(*self.resetting.entry(*id).or_insert(now)) < RESET_TIMEOUT;
            if !may_stay {
                self.resetting.remove(id);
            }
            may_stay
        };
        ids.iter().copied().filter(|id| must_stay(id)).collect()
    }

    /// Leaves the addresses of this VIP to the kernel, which removes them when their lifetime ends.
    pub fn forget(&mut self, id: VipId) {
        self.connections.end(id);
        self.installed_vips.remove(&id);
    }

    /// Whether a VIP stays on this host until its connections are reset.
    pub fn is_resetting(&self) -> bool {
        let now = clock::now();
        self.resetting.values().any(|since| now.since(*since) < RESET_TIMEOUT)
    }

    /// Has the fence let only the connections of these VIPs continue, until the given times. If this host cannot finish those of a VIP,
    /// resets them and removes the addresses. Returns the engine's inputs that result. [`Installer::move_finished`] does the rest.
    pub async fn finish(&mut self, finishes: &[(VipId, Instant)], interfaces: &mut Interfaces) -> Vec<Input> {
        let (mut finished, mut others) = (Vec::new(), Vec::new());
        for (id, until) in finishes {
            let is_served = self.installed_vips.get(id).is_some_and(|vip| vip.finishing.is_none());
            let vip = interfaces.vip(*id).filter(|_| is_served);
            match vip.and_then(|vip| Some((vip, interfaces.next_hops(vip)?))) {
                Some((vip, next_hops)) => {
                    finished.push((*id, interfaces.fence_entries_of(vip, *until), next_hops));
                }
                None => others.push(*id),
            }
        }
        let fence_entries: Vec<FenceEntry> =
            finished.iter().flat_map(|(_, entries, _)| entries).copied().collect();
        // Without it, this host could accept new connections.
        if !finished.is_empty() && !self.fence.finish(fence_entries).await {
            others.extend(finished.drain(..).map(|(id, ..)| id));
        }
        let mut inputs = Vec::new();
        if !finished.is_empty() {
            inputs.push(Input::Removed(finished.iter().map(|(id, ..)| (*id, Ok(()))).collect()));
            if self.to_move.is_empty() {
                let are_many = finished.len() > 1 && self.installed_vips.len() > MAX_MOVED_AT_ONCE;
                let delay = if are_many { MOVE_DELAY } else { Duration::ZERO };
                self.move_at = clock::now() + delay;
            }
            for (id, entries, next_hops) in finished {
                self.connections.finish(id, entries.iter().map(|entry| entry.addr).collect(), next_hops);
                self.to_move.insert(id, entries);
            }
        }
        if !others.is_empty() {
            match self.reset_connections(&others, interfaces).is_empty() {
                true => inputs.extend(self.remove_unfinished(&others, interfaces).await),
                false => {
                    // This node still holds their leases, and the resets must pass the fence.
                    let ends: Vec<_> =
                        finishes.iter().copied().filter(|(id, _)| others.contains(id)).collect();
                    self.extend(&ends, interfaces);
                    inputs.push(still_resetting(others));
                }
            }
        }
        inputs
    }

    /// Whether it is time for [`Installer::move_finished`]. The engine renews the fence several times per lease, so this needs no timer.
    pub fn is_move_due(&self) -> bool {
        !self.to_move.is_empty() && self.move_at <= clock::now()
    }

    /// Moves the addresses of VIPs whose connections this host finishes to the loopback interface, where it does not answer for them.
    /// Their next owner need not wait for that, because the fence already drops everything else. Returns the engine's inputs that result.
    pub async fn move_finished(&mut self, interfaces: &mut Interfaces) -> Vec<Input> {
        let to_move = std::mem::take(&mut self.to_move);
        if to_move.is_empty() {
            return Vec::new();
        }
        // The transport runs on this thread too, and must first send the advert that releases the VIPs.
        tokio::task::yield_now().await;
        self.loopback_arp.silence(interfaces.fenced_links());
        let requests: Vec<AddressRequest> = to_move
            .values()
            .map(|entries| AddressRequest {
                addresses: loopback_addresses(
                    entries.iter().map(|entry| entry.addr),
                    &interfaces.operator_copies,
                ),
                present: false,
            })
            .collect();
        let mut added = self.kernel.install(&requests).await.unwrap_or_default().into_iter();
        let (mut moves, mut old_places, mut others) = (Vec::new(), Vec::new(), Vec::new());
        for (id, entries) in to_move {
            let is_added = added.next().is_some_and(|result| result.is_ok());
            let finished = InstalledVip {
                places: entries.iter().map(|entry| (LOOPBACK, entry.addr.into())).collect(),
                complete: false,
                finishing: Some(clock::now()),
            };
            let old = self.installed_vips.insert(id, finished).map(|old| old.places).unwrap_or_default();
            self.routing.remove_sources(&self.kernel, id).await;
            old_places.extend(old.iter().filter(|_| is_added));
            moves.push((id, old, is_added));
        }
        self.subnets.changed = true;
        let left = self.kernel.delete(&old_places).await;
        for (id, old, is_added) in moves {
            let is_removed =
                left.as_ref().is_ok_and(|left| left.iter().all(|(place, _)| !old.contains(place)));
            if !(is_added && is_removed) {
                if let Some(installed) = self.installed_vips.get_mut(&id) {
                    installed.places.extend(old);
                }
                others.push(id);
            }
        }
        if others.is_empty() {
            return Vec::new();
        }
        // These VIPs are already released, so their addresses cannot stay until the last connection is reset.
        let _ = self.connections.reset(others.iter().flat_map(|id| self.addresses_of(*id)).collect());
        self.remove_unfinished(&others, interfaces).await
    }

    /// Removes the addresses of VIPs whose connections this host cannot finish. Returns the engine's inputs that result.
    async fn remove_unfinished(&mut self, ids: &[VipId], interfaces: &mut Interfaces) -> Vec<Input> {
        let addrs: Vec<_> =
            ids.iter().map(|id| (*id, self.addresses_of(*id).into_iter().collect())).collect();
        let (removed, silenced) = self.remove(ids, interfaces).await;
        let mut inputs = vec![Input::Removed(removed)];
        if !silenced.is_empty() {
            inputs.push(Input::Silenced(silenced));
        }
        // The next owner can still continue the connections that IPVS balances.
        addrs.into_iter().for_each(|(id, addrs)| self.connections.finish(id, addrs, Vec::new()));
        inputs
    }

    /// Lets this host finish connections until then.
    pub async fn extend_finish(&mut self, until: Instant, interfaces: &Interfaces) {
        self.fence.extend_finish(until);
        let now = clock::now();
        let mut requests = Vec::new();
        for vip in self.installed_vips.values_mut() {
            if vip.finishing.is_some_and(|renewed_at| now.since(renewed_at) >= FINISH_RENEWAL_INTERVAL) {
                vip.finishing = Some(now);
                let addresses = loopback_addresses(
                    vip.places.iter().map(|(_, net)| net.addr()),
                    &interfaces.operator_copies,
                );
                requests.push(AddressRequest { addresses, present: true });
            }
        }
        if !requests.is_empty() {
            let _ = self.kernel.install(&requests).await;
        }
    }

    /// Adds or renews these copies on the loopback interface. Removes all others, and resets their connections.
    pub async fn set_copies(&mut self, copies: BTreeSet<IpAddr>) -> Result<(), String> {
        let mut old = &self.copies - &copies;
        self.copies = copies;
        // If the VIP itself is on this host, its connections continue, and the copy expires.
        old.retain(|addr| {
            self.installed_vips.values().flat_map(|vip| &vip.places).all(|(_, net)| net.addr() != *addr)
        });
        if !old.is_empty() && self.connections.reset_all(old.clone()) {
            let places: Vec<(u32, IpNet)> = old.into_iter().map(|addr| (LOOPBACK, addr.into())).collect();
            let _ = self.kernel.delete(&places).await;
        }
        if self.copies.is_empty() {
            return Ok(());
        }
        let addresses = loopback_addresses(self.copies.iter().copied(), &BTreeSet::new());
        self.kernel.add(&addresses).await.map_err(|error| error.to_string())
    }

    fn is_copy(&self, (ifindex, net): &(u32, IpNet)) -> bool {
        *ifindex == LOOPBACK && self.copies.contains(&net.addr())
    }

    /// The addresses for which this host accepts connections as their owner.
    pub fn served_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let served = self.installed_vips.values().filter(|vip| vip.finishing.is_none());
        served.flat_map(|vip| &vip.places).map(|(_, net)| net.addr())
    }

    /// Lets the kernel answer ARP requests as before, unless this host still finishes connections.
    pub fn restore_arp(&mut self) {
        if self.to_move.is_empty() && self.installed_vips.values().all(|vip| vip.finishing.is_none()) {
            self.loopback_arp.restore();
        }
    }

    /// Removes the addresses of these VIPs. Returns the results, and the VIPs whose addresses the kernel did not
    /// remove, but whose packets the fence drops.
    pub async fn remove(
        &mut self,
        ids: &[VipId],
        interfaces: &mut Interfaces,
    ) -> (Vec<(VipId, Result<(), String>)>, Vec<VipId>) {
        ids.iter().for_each(|id| drop(self.to_move.remove(id)));
        ids.iter().for_each(|id| self.adopt_leftover(*id, interfaces));
        let addrs: Vec<IpAddr> = ids.iter().flat_map(|id| self.addresses_of(*id)).collect();
        self.fence.close(&addrs);
        for id in ids {
            self.connections.end(*id);
            self.routing.remove(&self.kernel, *id).await;
        }
        // If an interface was deleted, its addresses are gone too. That is not an error.
        let installed = ids.iter().filter_map(|id| self.installed_vips.get(id));
        let places: Vec<(u32, IpNet)> =
            installed.flat_map(|vip| &vip.places).filter(|place| !self.is_copy(place)).copied().collect();
        let deleted = self.kernel.delete(&places).instrument(tracing::debug_span!("netlink")).await;
        let result = |id: VipId| match &deleted {
            Err(error) => Err(error.to_string()),
            Ok(not_removed) => {
                let is_of_vip = |place: &(u32, IpNet)| {
                    self.installed_vips.get(&id).is_some_and(|vip| vip.places.contains(place))
                };
                let first = not_removed.iter().find(|(place, _)| is_of_vip(place));
                first.map_or(Ok(()), |(_, error)| Err(error.to_string()))
            }
        };
        let results: Vec<_> = ids.iter().map(|id| (*id, result(*id))).collect();
        let (gone, remaining): (Vec<_>, Vec<_>) = results.iter().partition(|(_, result)| result.is_ok());
        let addrs_of =
            |some: &[&(VipId, _)]| some.iter().flat_map(|(id, _)| self.addresses_of(*id)).collect::<Vec<_>>();
        let (gone_addrs, remaining_addrs) = (addrs_of(&gone), addrs_of(&remaining));
        self.fence.release(&gone_addrs);
        for (id, _) in gone {
            self.subnets.changed = true;
            self.installed_vips.remove(id);
            interfaces.virtual_macs.remove(*id);
        }
        let are_silent = !remaining_addrs.is_empty() && self.fence.silence(&remaining_addrs).await;
        let silenced = if are_silent { remaining.iter().map(|(id, _)| *id).collect() } else { Vec::new() };
        (results, silenced)
    }

    /// A VIP that this incarnation has not installed can still be on this host, if its lease ended while the daemon was resuming it.
    fn adopt_leftover(&mut self, id: VipId, interfaces: &Interfaces) {
        let Some(vip) = interfaces.vip(id).filter(|_| !self.installed_vips.contains_key(&id)) else { return };
        let all = vip
            .all()
            .filter_map(|address| Some((interfaces.index_for(vip, address)?, IpNet::from(address.ip()))));
        let places = all.filter(|(_, net)| self.served_addresses().all(|addr| addr != net.addr())).collect();
        self.installed_vips.insert(id, InstalledVip { places, complete: false, finishing: None });
    }

    /// Adds and removes routes, so that this host has a route to the subnet of each VIP that it owns.
    pub async fn route_subnets(&mut self, interfaces: &Interfaces) {
        self.subnets.sync(&self.kernel, &self.installed_vips, interfaces).await;
    }

    /// The addresses of the VIP that are on this host.
    pub fn addresses_of(&self, id: VipId) -> Vec<IpAddr> {
        let places = self.installed_vips.get(&id).map(|vip| vip.places.as_slice()).unwrap_or_default();
        places.iter().map(|(_, net)| net.addr()).collect()
    }

    /// Whether all addresses of the VIP are on this host.
    pub fn is_complete(&self, id: VipId) -> bool {
        self.installed_vips.get(&id).is_some_and(|vip| vip.complete)
    }

    /// Whether no VIP has an address on this host.
    pub fn is_empty(&self) -> bool {
        self.installed_vips.is_empty()
    }

    /// Records that an address is gone. Returns the VIPs that have lost it.
    pub fn address_lost(&mut self, address: (u32, IpNet)) -> Vec<VipId> {
        if let Some(at) = self.withdrawn.iter().position(|place| *place == address) {
            self.withdrawn.swap_remove(at);
            return Vec::new();
        }
        let concerned = self.installed_vips.iter_mut().filter(|(_, vip)| vip.places.contains(&address));
        let lost = concerned.map(|(id, vip)| {
            vip.complete = false;
            *id
        });
        lost.collect()
    }

    /// Finds out which addresses the kernel must add, and their fence entries. `None`: the VIP first needs an interface
    /// with a virtual MAC, which is being created.
    fn prepare(
        &self,
        install: &InstallRequest,
        interfaces: &mut Interfaces,
    ) -> Result<Option<(AddressRequest, Vec<FenceEntry>)>, String> {
        let InstallRequest { vip: id, until, slack, term, .. } = *install;
        if !interfaces.request_virtual_mac(id, until)? {
            return Ok(None);
        }
        let (vip, _) = interfaces.vip_and_link(id).ok_or(INTERFACE_GONE)?;
        let left = until.since(clock::now());
        if left.is_zero() {
            return Err("its lease ended before its address could be added".into());
        }
        // The next renewal is due about when the slack ends, and the address must not expire just before.
        let seconds = (left + slack).as_millis().div_ceil(1000) + u128::from(!slack.is_zero());
        let valid_for = u32::try_from(seconds).unwrap_or(u32::MAX).max(1);
        // Addresses whose interface does not exist are left out.
        let addresses = vip.all().filter_map(|address| {
            let ifindex = interfaces.index_for(vip, address)?;
            let is_other = |(at, own): &(u32, IpNet)| *at == ifindex && own.addr().is_ipv4();
            let only = !interfaces.host_addresses.iter().any(is_other);
            let real_server = interfaces.operator_copies.contains(&address.ip());
            Some(Address {
                ifindex,
                net: address.ip().into(),
                label: address.label.clone(),
                valid_for,
                only,
                real_server,
                metric: vip.bgp_metric(term),
            })
        });
        let addresses: Vec<Address> = addresses.collect();
        let installed = self.installed_vips.get(&id).filter(|vip| vip.places == places(&addresses));
        if installed.is_none() {
            for address in vip.all().filter(|address| interfaces.link_of(vip, address).is_none()) {
                tracing::warn!("{}: {address} is not served until its interface exists", vip.name);
            }
        }
        let present = installed.is_some_and(|vip| vip.complete);
        Ok(Some((AddressRequest { addresses, present }, interfaces.fence_entries_of(vip, until))))
    }

    /// Updates the announcements after a VIP's addresses were added or renewed. `is_new`: they were added.
    /// `replaced`: the addresses that the VIP had before.
    fn finish_install(
        &mut self,
        id: VipId,
        is_new: bool,
        replaced: Option<InstalledVip>,
        interfaces: &Interfaces,
        announcer: &mut Announcer,
    ) {
        self.subnets.changed |= is_new;
        if let Some(installed) = self.installed_vips.get_mut(&id) {
            installed.complete = true;
            // When the engine requested the announcement of the VIP, these addresses were not on this host yet.
            if let Some(before) = replaced.filter(|before| before.places != installed.places)
                && let Some((vip, _)) = interfaces.vip_and_link(id)
            {
                let is_added = |addr: IpAddr| before.places.iter().all(|(_, net)| net.addr() != addr);
                announcer.announce(vip, interfaces, |address| is_added(address.ip()));
            }
        }
    }
}

/// Tells the engine that it must request the removal of these VIPs again.
pub(super) fn still_resetting(ids: Vec<VipId>) -> Input {
    let reason = || Err("its connections are being reset before it is removed".to_owned());
    Input::Removed(ids.into_iter().map(|id| (id, reason())).collect())
}

/// Addresses for the loopback interface, except those that an operator has added there.
fn loopback_addresses(addrs: impl Iterator<Item = IpAddr>, except: &BTreeSet<IpAddr>) -> Vec<Address> {
    let address = |addr: IpAddr| Address {
        ifindex: LOOPBACK,
        net: addr.into(),
        label: None,
        valid_for: FINISH_LIFETIME,
        only: false,
        real_server: false,
        metric: None,
    };
    addrs.filter(|addr| !except.contains(addr)).map(address).collect()
}

/// Interface index and address of each.
fn places(addresses: &[Address]) -> Vec<(u32, IpNet)> {
    addresses.iter().map(|address| (address.ifindex, address.net)).collect()
}
