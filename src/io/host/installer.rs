//! Adds, renews and removes the addresses of VIPs, together with their fence entries, routes and rules.

mod prepare;

use super::announcer::Announcer;
use super::borrowed::Borrowed;
use super::interfaces::Interfaces;
use super::prefixes::Prefixes;
use super::renewals::{self, Group, Renewals};
use super::routing::RoutingEntries;
use super::subnets::Subnets;
use crate::engine::Input;
use crate::engine::time::Instant;
use crate::io::fence::thread::FenceThread;
use crate::io::sys::clock;
use crate::io::sys::netlink::{Address, AddressRequest, Kernel, LOOPBACK};
use haclusterd_proto::problem::Problem;
use haclusterd_proto::{Term, VipId};
use ipnet::IpNet;
use prepare::Prepared;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;
use tracing::Instrument;

const FENCE_LATE: &str =
    "the fence was not renewed in time: another program may keep the nftables ruleset locked";

/// What the engine requests: a VIP must be on this host until its lease ends. The installer finds out which addresses on
/// which interfaces that means, and sends them to the kernel as an [`AddressRequest`].
pub(crate) struct InstallRequest {
    pub vip: VipId,
    /// When the lease ends. From then on, the fence drops the VIP's packets.
    pub until: Instant,
    /// The addresses may stay this much longer than the lease.
    pub slack: Duration,
    pub term: Term,
}

/// Lifetime in seconds of an address on the loopback interface that no fence guards.
const LOOPBACK_LIFETIME: u32 = 3;

/// The addresses of a VIP that are on this host.
#[derive(Default)]
pub(crate) struct InstalledVip {
    /// Interface index and address of each. Needed because an interface can be renamed before they are removed.
    pub places: Vec<(u32, IpNet)>,
    /// False: an address is missing, or it is not known whether all are there.
    complete: bool,
    /// This host accepts connections as the owner. False: see [`Installer::move_to_loopback`].
    is_served: bool,
    borrowed: Borrowed,
}

/// Keeps the kernel's addresses, fence entries, routes and rules in line with what the engine requests.
pub(crate) struct Installer {
    kernel: Kernel,
    pub fence: FenceThread,
    pub routing: RoutingEntries,
    pub subnets: Subnets,
    pub prefixes: Prefixes,
    installed_vips: BTreeMap<VipId, InstalledVip>,
    renewals: Renewals,
    /// Addresses that the daemon has removed. It may add them again before it reads the kernel's report of that.
    withdrawn: BTreeSet<(u32, IpNet)>,
    /// The addresses that the daemon keeps on the loopback interface, because this host is a real server.
    copies: BTreeSet<IpAddr>,
}

impl Installer {
    pub(crate) fn new(kernel: Kernel, fence: FenceThread) -> Installer {
        Installer {
            kernel,
            fence,
            routing: RoutingEntries::default(),
            subnets: Subnets::default(),
            prefixes: Prefixes::default(),
            installed_vips: BTreeMap::new(),
            renewals: Renewals::default(),
            withdrawn: BTreeSet::new(),
            copies: BTreeSet::new(),
        }
    }

    /// Changes the IDs of VIPs. Their old addresses are removed when the new ones have been added.
    pub(crate) fn rename(&mut self, ids: BTreeMap<VipId, VipId>) {
        let installed = |(old, new)| Some((new, self.installed_vips.remove(&old)?));
        let renamed: Vec<(VipId, InstalledVip)> =
            ids.iter().map(|(old, new)| (*old, *new)).filter_map(installed).collect();
        self.installed_vips.extend(renamed);
        self.routing.rename(&ids);

        for old in ids.keys() {
            self.renewals.remove(Group::Vip(*old));
        }
    }

    /// Removes the addresses of these VIPs until their next renewal, which adds them in their new places.
    pub(crate) async fn withdraw(&mut self, ids: &[VipId], interfaces: &mut Interfaces) {
        for id in ids {
            self.renewals.remove(Group::Vip(*id));
            let addrs = self.addresses_of(*id);
            self.fence.close(addrs.clone());
            if let Some(vip) = self.installed_vips.get_mut(id) {
                let places = std::mem::take(&mut vip.places);
                // The next renewal tries again to remove those that are left.
                let left = self.kernel.delete(&places).await.unwrap_or_default();
                vip.places = left.into_iter().map(|(place, _)| place).collect();
                vip.complete = false;
                self.withdrawn.extend(places.iter().filter(|place| !vip.places.contains(place)));
            }
            self.fence.release(addrs);
            interfaces.virtual_macs.remove(*id);
        }
    }

    /// Adds or renews the addresses of these VIPs and their fence entries. Returns the results. A VIP that first needs
    /// an interface with a virtual MAC has no result yet.
    pub(crate) async fn install(
        &mut self,
        installs: &[InstallRequest],
        interfaces: &mut Interfaces,
        announcer: &mut Announcer,
    ) -> Vec<(VipId, Result<(), String>)> {
        let mut results = Vec::new();
        let (mut prepared, mut requests, mut fence_entries) = (Vec::new(), Vec::new(), Vec::new());
        for install in installs {
            match self.prepare(install, interfaces) {
                Ok(Some(Prepared { request, fence_entries: entries, is_lasting, borrowed })) => {
                    requests.push(self.before_next_round(Group::Vip(install.vip), &request));
                    prepared.push((install, request, is_lasting, borrowed));
                    fence_entries.extend(entries);
                }
                Ok(None) => {}
                Err(reason) => results.push((install.vip, Err(reason))),
            }
        }
        let added = async {
            // The fence comes first, because it must be able to block an address from the moment when it is added.
            let fence_renewed =
                self.fence.open(fence_entries).instrument(tracing::debug_span!("fence")).await?;
            let span = tracing::debug_span!("netlink");
            // Without a fence, the lifetime is the lease's only end, so the engine must know that the kernel has it.
            let outcomes = match self.fence.missing() {
                None => self.kernel.keep(&requests).instrument(span).await,
                Some(_) => self.kernel.install(&requests).instrument(span).await,
            };
            Ok::<_, String>((fence_renewed, outcomes.map_err(|error| error.to_string())?))
        };
        let (fence_renewed, outcomes) = match added.await {
            Ok(added) => added,
            Err(reason) => {
                results.extend(prepared.iter().map(|(install, ..)| (install.vip, Err(reason.clone()))));
                return results;
            }
        };
        let (mut to_route, mut all_stale, mut gone) = (Vec::new(), Vec::new(), Vec::new());
        for ((install, request, is_lasting, borrowed), outcome) in prepared.into_iter().zip(outcomes) {
            let InstallRequest { vip: id, term, .. } = *install;
            let places = places(&request.addresses);
            if is_lasting && outcome.is_ok() {
                self.renewals.insert(Group::Vip(id), request.addresses, clock::now());
            } else {
                self.renewals.remove(Group::Vip(id));
            }

            let (old, old_borrowed) =
                self.installed_vips.remove(&id).map(|old| (old.places, old.borrowed)).unzip();
            let is_new = !request.present || old.is_none();
            let is_stale = |place: &(u32, IpNet)| !places.contains(place) && !self.is_copy(place);
            // An earlier incarnation may have chosen another prefix length.
            let resumed = places.iter().filter(|_| old.is_none());
            let resumed = resumed.flat_map(|(ifindex, net)| self.prefixes.present(*ifindex, net.addr()));
            let stale: Vec<_> = old.iter().flatten().copied().chain(resumed).filter(is_stale).collect();
            if let Err(error) = outcome {
                // The next attempt must remove the stale ones.
                let places = [places, stale].concat();
                self.installed_vips
                    .insert(id, InstalledVip { places, complete: false, is_served: true, borrowed });
                results.push((id, Err(error.to_string())));
                continue;
            }
            let is_gone = |addr: &IpAddr| places.iter().all(|(_, net)| net.addr() != *addr);
            gone.extend(stale.iter().map(|(_, net)| net.addr()).filter(is_gone));
            all_stale.extend(stale);
            // When the engine requested the announcement of the VIP, these addresses were not on this host yet.
            if let Some(old) = old
                && (old != places || old_borrowed.as_ref() != Some(&borrowed))
                && let Some((vip, _)) = interfaces.vip_and_link(id)
            {
                announcer.announce(vip, interfaces, |address| {
                    old.iter().all(|(_, net)| net.addr() != address.ip())
                });
            }
            self.installed_vips
                .insert(id, InstalledVip { places, complete: true, is_served: true, borrowed });
            self.subnets.changed |= is_new;
            to_route.extend(interfaces.vip(id).map(|vip| (vip, term, is_new)));
            // If the fence is late, it may not know that the lease is shorter now. Then a renewal fails, but a new
            // address is served anyway.
            results.push((id, if fence_renewed || is_new { Ok(()) } else { Err(FENCE_LATE.into()) }));
        }
        if !all_stale.is_empty() {
            self.fence.close(gone.clone());
            if self.kernel.delete(&all_stale).await.is_ok_and(|left| left.is_empty()) {
                self.fence.release(gone);
            }
            self.subnets.changed = true;
        }
        // First, because the kernel only accepts a gateway if there is a route to it.
        self.route_subnets(interfaces).await;
        for (vip, term, is_new) in to_route {
            self.routing.sync(&self.kernel, interfaces, (vip, term), is_new).await;
        }
        results
    }

    /// The part of a request that cannot wait for the next round of renewals: all or nothing.
    fn before_next_round(&self, group: Group, request: &AddressRequest) -> AddressRequest {
        let AddressRequest { addresses, present } = request;
        let can_wait =
            *present && self.renewals.has(group, addresses) && !self.kernel.has_unrenewed(addresses);
        AddressRequest { addresses: if can_wait { Vec::new() } else { addresses.clone() }, present: *present }
    }

    /// Renews the addresses that the fence guards, if that is due. The next [`Installer::install`] reports a failure.
    pub(crate) async fn renew(&mut self) {
        let round = self.renewals.take_round(clock::now()).into_iter();
        let requests: Vec<_> = round.map(|addresses| AddressRequest { addresses, present: true }).collect();
        let _ = self.kernel.keep(&requests).await;
    }

    /// For a moment, resets no unknown connections of these VIPs, because another host may finish them.
    pub(crate) fn expect_connections(&self, ids: &[VipId], interfaces: &Interfaces) {
        let vips = ids.iter().filter_map(|id| interfaces.vip(*id));
        self.fence.expect_connections(vips.flat_map(|vip| vip.all().map(|address| address.ip())).collect());
    }

    /// Performs [`Action::HoldResets`](crate::engine::Action::HoldResets).
    pub(crate) fn hold_resets(&self, ends: &[(VipId, Instant)], interfaces: &Interfaces) {
        let vips = ends.iter().filter_map(|(id, end)| Some((interfaces.vip(*id)?, *end)));
        self.fence.hold_resets(vips.flat_map(|(vip, end)| vip.ips().map(move |ip| (ip, end))).collect());
    }

    /// Performs [`Action::CopyPackets`](crate::engine::Action::CopyPackets). A copy only goes to a neighbor on the
    /// VIP's interface: a router would send it back.
    pub(crate) fn copy_packets(&self, all: &[(VipId, Vec<IpAddr>, Instant)], interfaces: &Interfaces) {
        let mut pairs = Vec::new();
        for (id, hosts, until) in all {
            let Some((vip, link)) = interfaces.vip_and_link(*id) else { continue };
            let near = || hosts.iter().copied().filter(|host| interfaces.is_neighbor(link.index, host));
            let pair =
                |addr: IpAddr| Some((addr, (near().find(|host| host.is_ipv4() == addr.is_ipv4())?, *until)));
            pairs.extend(vip.ips().filter(|_| interfaces.next_hops(vip).is_some()).filter_map(pair));
        }
        if !pairs.is_empty() {
            self.fence.copy_packets(pairs);
        }
    }

    /// Lets these VIPs take no new connections, shortly before they are removed.
    pub(crate) fn quiesce(&self, ids: &[VipId]) {
        self.fence.quiesce(ids.iter().flat_map(|id| self.addresses_of(*id)).collect());
    }

    /// Has the fence drop the packets of these VIPs, which this node does not own.
    pub(crate) fn guard(&self, ids: &[VipId], interfaces: &Interfaces) {
        let now = clock::now();
        let known = ids.iter().filter_map(|id| interfaces.vip_and_link(*id));
        let all = known.flat_map(|(vip, _)| interfaces.fence_entries_of(vip, now));
        let fence_entries = all.filter(|entry| !interfaces.silent_copies.contains(&entry.addr)).collect();
        let present = interfaces.host_addresses.iter().map(|(_, net)| net.addr()).collect();
        self.fence.guard(fence_entries, present);
    }

    /// Lets this host use its silent copies of the VIPs that it does not have, for example for its containers.
    pub(crate) fn unguard_copies(&self, interfaces: &Interfaces, except: &BTreeSet<IpAddr>) {
        let places = self.installed_vips.values().flat_map(|vip| &vip.places);
        let mut free = &interfaces.silent_copies - except;
        for (_, net) in places {
            free.remove(&net.addr());
        }
        if !free.is_empty() {
            self.fence.forget(free.into_iter().collect());
        }
    }

    /// Extends the fence entries of these VIPs until the given times.
    pub(crate) fn extend(&self, ends: &[(VipId, Instant)], interfaces: &mut Interfaces) {
        let mut fence_entries = Vec::new();
        for (id, until) in ends {
            // A VIP that waits for its interface with a virtual MAC has no fence entry yet. Once it is
            // installed, it gets one with the new end.
            if interfaces.virtual_macs.extend(*id, *until) {
                continue;
            }

            let Some((vip, _)) = interfaces.vip_and_link(*id) else { continue };
            let mut entries = interfaces.fence_entries_of(vip, *until);
            entries.retain(|entry| !self.is_borrowed(*id, entry.addr));
            fence_entries.extend(entries);
        }
        self.fence.extend(fence_entries);
    }

    /// Leaves the addresses of this VIP to the kernel, which removes them after [`LOOPBACK_LIFETIME`].
    pub(crate) async fn forget(&mut self, id: VipId) {
        self.installed_vips.remove(&id);

        let mut addresses = self.renewals.remove(Group::Vip(id));
        addresses.retain(|address| !self.is_copy(&(address.ifindex, address.net)));
        for address in &mut addresses {
            address.valid_for = LOOPBACK_LIFETIME;
        }
        let _ = self.kernel.keep(&[AddressRequest { addresses, present: true }]).await;
    }

    /// Moves these VIPs' addresses to the loopback interface. `until`: when the fence ends their connections.
    /// Returns the VIPs for which that has failed.
    pub(crate) async fn move_to_loopback(
        &mut self,
        vips: BTreeMap<VipId, Vec<IpAddr>>,
        until: Instant,
        interfaces: &Interfaces,
    ) -> Vec<VipId> {
        let request = |addrs: &Vec<IpAddr>| AddressRequest {
            addresses: loopback_addresses(
                addrs.iter().copied(),
                &interfaces.operator_copies,
                renewals::lifetime(until.since(clock::now())),
            ),
            present: false,
        };
        let requests: Vec<AddressRequest> = vips.values().map(request).collect();
        let mut added = self.kernel.install(&requests).await.unwrap_or_default().into_iter();
        let (mut moves, mut old_places, mut failed) = (Vec::new(), Vec::new(), Vec::new());
        for ((id, addrs), request) in vips.into_iter().zip(requests) {
            self.renewals.insert(Group::Vip(id), request.addresses, clock::now());
            let is_added = added.next().is_some_and(|result| result.is_ok());
            let places = addrs.into_iter().map(|addr| (LOOPBACK, addr.into())).collect();
            let moved = InstalledVip { places, ..InstalledVip::default() };
            let old = self.installed_vips.insert(id, moved).map(|old| old.places).unwrap_or_default();
            if old.is_empty() && is_added {
                self.route_again(id, interfaces).await;
            }
            self.routing.remove_sources(&self.kernel, id).await;
            if is_added {
                old_places.extend(&old);
            }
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
                failed.push(id);
            }
        }
        failed
    }

    /// Adds the routes and rules of a VIP that was removed, because the connections that this host finishes may need them.
    async fn route_again(&mut self, id: VipId, interfaces: &Interfaces) {
        let Some(vip) = interfaces.vip(id) else { return };
        self.subnets.changed = true;
        self.route_subnets(interfaces).await;

        // Only BGP needs the term, and such a VIP finishes no connections.
        self.routing.sync(&self.kernel, interfaces, (vip, Term::default()), true).await;
    }

    /// Adds or renews these copies on the loopback interface. Removes all others, if `reset` returns that it has
    /// reset their connections.
    pub(crate) async fn set_copies(
        &mut self,
        copies: BTreeSet<IpAddr>,
        reset: impl FnOnce(BTreeSet<IpAddr>) -> bool,
    ) -> Result<(), String> {
        let mut old = &self.copies - &copies;
        self.copies = copies;
        // If the VIP itself is on this host, its connections continue, and the copy expires.
        old.retain(|addr| {
            self.installed_vips.values().flat_map(|vip| &vip.places).all(|(_, net)| net.addr() != *addr)
        });
        if !old.is_empty() && reset(old.clone()) {
            let places: Vec<(u32, IpNet)> = old.into_iter().map(|addr| (LOOPBACK, addr.into())).collect();
            let _ = self.kernel.delete(&places).await;
        }
        if self.copies.is_empty() {
            self.renewals.remove(Group::Copies);
            return Ok(());
        }

        let is_lasting = self.fence.missing().is_none();
        let valid_for = if is_lasting { renewals::lifetime(Duration::ZERO) } else { LOOPBACK_LIFETIME };
        let addresses = loopback_addresses(self.copies.iter().copied(), &BTreeSet::new(), valid_for);
        let present = addresses.iter().all(|address| self.prefixes.is_ours((LOOPBACK, address.net)));
        let request = AddressRequest { addresses, present };

        let results = self.kernel.keep(&[self.before_next_round(Group::Copies, &request)]).await;
        let result: Result<(), _> = results.and_then(|all| all.into_iter().collect());
        if is_lasting && result.is_ok() {
            self.renewals.insert(Group::Copies, request.addresses, clock::now());
        } else {
            self.renewals.remove(Group::Copies);
        }
        result.map_err(|error| error.to_string())
    }

    /// Whether the daemon keeps this address on the loopback interface, because this host is a real server.
    pub(crate) fn has_copy(&self, addr: IpAddr) -> bool {
        self.copies.contains(&addr)
    }

    fn is_copy(&self, (ifindex, net): &(u32, IpNet)) -> bool {
        *ifindex == LOOPBACK && self.has_copy(net.addr())
    }

    /// The addresses for which this host accepts connections as their owner.
    pub(crate) fn served_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let served = self.installed_vips.values().filter(|vip| vip.is_served);
        served.flat_map(|vip| vip.places.iter().map(|(_, net)| net.addr()).chain(vip.borrowed.addresses()))
    }

    /// Whether the VIP serves an address that another program has added, and that stays on this host.
    pub(crate) fn is_borrowed(&self, id: VipId, addr: IpAddr) -> bool {
        self.installed_vips.get(&id).is_some_and(|vip| vip.borrowed.contains(addr))
    }

    /// A warning for each virtual router that serves another program's address.
    pub(crate) fn warnings(&self, interfaces: &Interfaces) -> impl Iterator<Item = Problem> {
        self.installed_vips.iter().filter_map(|(id, vip)| vip.borrowed.warning(*id, interfaces))
    }

    /// Whether this host has addresses of the VIP as its owner.
    pub(crate) fn is_served(&self, id: VipId) -> bool {
        self.installed_vips.get(&id).is_some_and(|vip| vip.is_served)
    }

    /// Whether [`Installer::move_to_loopback`] was the last change of the VIP.
    pub(crate) fn is_on_loopback(&self, id: VipId) -> bool {
        self.installed_vips.get(&id).is_some_and(|vip| !vip.is_served)
    }

    /// Removes the addresses of these VIPs. Returns the engine's inputs: the results, and the VIPs whose addresses
    /// the kernel did not remove, but whose packets the fence drops.
    pub(crate) async fn remove(&mut self, ids: &[VipId], interfaces: &mut Interfaces) -> Vec<Input> {
        ids.iter().for_each(|id| self.adopt_leftover(*id, interfaces));
        self.fence.close(ids.iter().flat_map(|id| self.addresses_of(*id)).collect());
        for id in ids {
            self.renewals.remove(Group::Vip(*id));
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
        self.fence.release(gone_addrs);
        for (id, _) in gone {
            self.subnets.changed = true;
            self.withdrawn.extend(self.installed_vips.remove(id).into_iter().flat_map(|vip| vip.places));
            interfaces.virtual_macs.remove(*id);
        }
        self.unguard_copies(interfaces, &BTreeSet::new());
        if !remaining_addrs.is_empty() && self.fence.silence(remaining_addrs).await {
            let silenced = remaining.iter().map(|(id, _)| *id).collect();
            return vec![Input::Removed(results), Input::Silenced(silenced)];
        }
        vec![Input::Removed(results)]
    }

    /// A VIP that this incarnation has not installed can still be on this host, if its lease ended while the daemon was resuming it.
    fn adopt_leftover(&mut self, id: VipId, interfaces: &Interfaces) {
        let Some(vip) = interfaces.vip(id).filter(|_| !self.installed_vips.contains_key(&id)) else { return };
        let all = vip.all().filter_map(|address| {
            let (ifindex, addr) = (interfaces.index_for(vip, address)?, address.ip());
            self.prefixes.present(ifindex, addr).next().or(Some((ifindex, addr.into())))
        });
        let places = all.filter(|(_, net)| self.served_addresses().all(|addr| addr != net.addr())).collect();
        self.installed_vips.insert(id, InstalledVip { places, is_served: true, ..InstalledVip::default() });
    }

    /// Adds and removes routes, so that this host has a route to the subnet of each VIP that it owns.
    pub(crate) async fn route_subnets(&mut self, interfaces: &Interfaces) {
        self.subnets.sync(&self.kernel, &self.installed_vips, interfaces).await;
    }

    /// Adds lost routes and rules again. A VIP that has also lost an address gets them together with that address.
    pub(crate) fn restore_routing(&mut self, interfaces: &Interfaces) {
        let lacks_address =
            |id: VipId| self.installed_vips.get(&id).is_none_or(|vip| vip.is_served && !vip.complete);
        self.routing.restore(&self.kernel, interfaces, lacks_address);
    }

    /// The addresses of the VIP that are on this host.
    pub(crate) fn addresses_of(&self, id: VipId) -> Vec<IpAddr> {
        let places = self.installed_vips.get(&id).map(|vip| vip.places.as_slice()).unwrap_or_default();
        places.iter().map(|(_, net)| net.addr()).collect()
    }

    /// Whether all addresses of the VIP are on this host.
    pub(crate) fn is_complete(&self, id: VipId) -> bool {
        self.installed_vips.get(&id).is_some_and(|vip| vip.complete)
    }

    /// Whether no VIP has an address on this host.
    pub(crate) fn is_empty(&self) -> bool {
        self.installed_vips.is_empty()
    }

    /// Records that an address is new, or belongs to another program now.
    pub(crate) fn address_added(&mut self, address: (u32, IpNet), is_ours: bool) {
        // Elsewhere, the engine decides what becomes of such an address.
        if !is_ours && address.0 == LOOPBACK {
            self.renewals.leave_out(address);
        }

        self.prefixes.added(address, is_ours);
        self.withdrawn.remove(&address);
    }

    /// Records that an address is gone. Returns the VIPs that have lost it.
    pub(crate) fn address_lost(&mut self, address: (u32, IpNet)) -> Vec<VipId> {
        self.prefixes.removed(address);
        if self.withdrawn.remove(&address) {
            return Vec::new();
        }

        let mut lost = Vec::new();
        for (id, vip) in &mut self.installed_vips {
            if vip.places.contains(&address) || vip.borrowed.is_on(address.0, address.1.addr()) {
                vip.complete = false;
                lost.push(*id);
            }
        }
        lost
    }
}

/// Addresses for the loopback interface, except those that an operator has added there.
fn loopback_addresses(
    addrs: impl Iterator<Item = IpAddr>,
    except: &BTreeSet<IpAddr>,
    valid_for: u32,
) -> Vec<Address> {
    let address = |addr: IpAddr| Address {
        ifindex: LOOPBACK,
        net: addr.into(),
        label: None,
        valid_for,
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
