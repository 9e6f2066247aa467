//! Ends the connections of VIPs that this host gives up: it finishes them if it can, and otherwise resets them.

use super::connections::{Command, ConnectionThread};
use super::forwarder::Way;
use super::http3::Http3Vips;
use super::loopback_arp::LoopbackArp;
use super::ports::FinishPorts;
use crate::config::Config;
use crate::engine::Input;
use crate::engine::time::Instant;
use crate::io::Inputs;
use crate::io::fence::FenceEntry;
use crate::io::host::batch::Batch;
use crate::io::host::installer::Installer;
use crate::io::host::interfaces::Interfaces;
use crate::io::sys::clock;
use haclusterd_proto::cluster::Connections;
use haclusterd_proto::{NodeId, VipId};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

/// Maximum time for which a VIP stays on this host until all its connections are reset.
const RESET_TIMEOUT: Duration = Duration::from_secs(1);

/// Tracks the VIPs whose connections this host finishes or resets. The [`Installer`] changes their addresses.
pub(crate) struct Finisher {
    pub connections: ConnectionThread,
    loopback_arp: LoopbackArp,
    /// VIPs whose addresses are not on the loopback interface yet.
    to_move: BTreeMap<VipId, Vec<IpAddr>>,
    /// Those of them whose owner already waits for the list of the connections.
    to_list: Vec<VipId>,
    /// VIPs whose addresses are on the loopback interface.
    moved: BTreeSet<VipId>,
    /// VIPs whose addresses were removed instead, because they had no connections.
    unused: BTreeSet<VipId>,
    /// Until when the fence lets their connections pass.
    until: Instant,
    /// VIPs whose many connections are being reset, and since when.
    resetting: BTreeMap<VipId, Instant>,
    /// The addresses that each VIP had when it was removed. Its kept connections still have them.
    last_addresses: BTreeMap<VipId, BTreeSet<IpAddr>>,
    pub http3: Http3Vips,
    /// The addresses that were ever removed. The daemon can end before the thread has reset their connections.
    pub removed: BTreeSet<IpAddr>,
}

impl Finisher {
    pub(crate) fn new(inputs: Inputs, config: &Config) -> Finisher {
        let finisher = Finisher {
            connections: ConnectionThread::start(inputs, !config.node.track_connections),
            loopback_arp: LoopbackArp::default(),
            to_move: BTreeMap::new(),
            to_list: Vec::new(),
            moved: BTreeSet::new(),
            unused: BTreeSet::new(),
            until: Instant::default(),
            resetting: BTreeMap::new(),
            last_addresses: BTreeMap::new(),
            http3: Http3Vips::default(),
            removed: BTreeSet::new(),
        };
        finisher.reconfigure(config);
        finisher
    }

    /// See [`LoopbackArp::start`].
    pub(crate) fn manage_arp_ignore(&mut self, state_dir: &Path) {
        self.loopback_arp = LoopbackArp::start(state_dir);
    }

    /// Ends the threads, once this host has no VIP left.
    pub(crate) fn close(mut self) {
        self.loopback_arp.restore(BTreeSet::new());
    }

    pub(crate) fn reconfigure(&self, config: &Config) {
        self.connections.forget_hung();
        self.connections.send(Command::Reconfigure(FinishPorts::new(config)));
    }

    /// Performs the batch's resets. Takes the VIPs that must stay meanwhile out of its removals. Returns the
    /// engine's inputs that result.
    pub(crate) async fn reset(
        &mut self,
        batch: &mut Batch,
        installer: &mut Installer,
        interfaces: &mut Interfaces,
    ) -> Vec<Input> {
        // Only addresses on the loopback interface may be left to the kernel.
        let mut inputs = self.move_addresses(installer, interfaces).await;
        self.reset_kept(&batch.resets, installer);
        let waiting = self.reset_connections(&batch.resets, installer, interfaces);
        for vip in batch.resets.iter().filter(|vip| self.moved.contains(vip)) {
            self.connections.send(Command::Hurry(*vip));
        }
        for vip in batch.ended.extract_if(.., |vip| waiting.contains(vip)) {
            self.connections.send(Command::End(vip));
            installer.forget(vip).await;
        }
        let staying: Vec<VipId> = batch.removals.extract_if(.., |vip| waiting.contains(vip)).collect();
        if !staying.is_empty() {
            inputs.push(keep_for_resets(staying, &batch.reset_ends, installer, interfaces));
        }
        inputs
    }

    /// Resets the connections of those VIPs whose addresses are already removed. Only this host's programs notice that.
    fn reset_kept(&mut self, ids: &[VipId], installer: &Installer) {
        let mut kept = BTreeSet::new();
        for id in ids {
            if let Some(addrs) = self.last_addresses.remove(id)
                && installer.addresses_of(*id).is_empty()
            {
                kept.extend(addrs);
                self.connections.send(Command::Abandon(*id));
            }
        }

        if !kept.is_empty() {
            self.connections.reset(kept);
        }
    }

    /// Resets all connections of these VIPs. Returns the VIPs that must stay, because that takes longer.
    fn reset_connections(
        &mut self,
        ids: &[VipId],
        installer: &Installer,
        interfaces: &Interfaces,
    ) -> BTreeSet<VipId> {
        let now = clock::now();
        let configured = ids.iter().filter_map(|id| interfaces.vip(*id)).flat_map(|vip| vip.ips());
        let copies = configured.filter(|addr| installer.has_copy(*addr));
        if self
            .connections
            .reset(ids.iter().flat_map(|id| installer.addresses_of(*id)).chain(copies).collect())
        {
            self.resetting.clear();
            return BTreeSet::new();
        }
        let must_stay = |id: &VipId| {
            let may_stay = now.since(*self.resetting.entry(*id).or_insert(now)) < RESET_TIMEOUT;
            if !may_stay {
                self.resetting.remove(id);
            }
            may_stay
        };
        ids.iter().copied().filter(must_stay).collect()
    }

    /// Whether a VIP stays on this host until its connections are reset.
    pub(crate) fn is_resetting(&self) -> bool {
        let now = clock::now();
        self.resetting.values().any(|since| now.since(*since) < RESET_TIMEOUT)
    }

    /// Removes the addresses of these VIPs, and stops reporting their connections. Returns the engine's inputs
    /// that result.
    pub(crate) async fn remove(
        &mut self,
        ids: &[VipId],
        installer: &mut Installer,
        interfaces: &mut Interfaces,
    ) -> Vec<Input> {
        let mut addrs: BTreeSet<IpAddr> = BTreeSet::new();
        for id in ids {
            let mut of_vip = installer.addresses_of(*id);
            of_vip.retain(|addr| !installer.is_borrowed(*id, *addr));
            addrs.extend(&of_vip);
            self.last_addresses.entry(*id).or_default().extend(of_vip);
        }

        let inputs = installer.remove(ids, interfaces).await;
        addrs.retain(|addr| !installer.has_copy(*addr) && !interfaces.operator_copies.contains(addr));
        if !addrs.is_empty() {
            self.removed.extend(&addrs);
            self.connections.send(Command::ResetOwn(addrs));
        }
        for id in ids {
            self.to_move.remove(id);
            self.connections.send(Command::End(*id));
        }
        inputs
    }

    /// Has the fence let only the connections of these VIPs continue, until the given times. If this host cannot
    /// finish those of a VIP, resets them and removes the addresses. Returns the engine's inputs that result.
    /// [`Finisher::move_addresses`] does the rest.
    pub(crate) async fn finish(
        &mut self,
        finishes: &[(VipId, Instant)],
        installer: &mut Installer,
        interfaces: &mut Interfaces,
    ) -> Vec<Input> {
        let (mut finished, mut others) = (Vec::new(), Vec::new());
        for (id, until) in finishes {
            if installer.is_served(*id)
                && let Some(vip) = interfaces.vip(*id)
                && let Some(next_hops) = interfaces.next_hops(vip)
            {
                self.until = *until;
                finished.push((*id, interfaces.fence_entries_of(vip, *until), next_hops));
            } else {
                others.push(*id);
            }
        }
        let fence_entries: Vec<FenceEntry> =
            finished.iter().flat_map(|(_, entries, _)| entries).copied().collect();
        // H5: without the fence, this host could accept new connections.
        if !finished.is_empty() && !installer.fence.finish(fence_entries).await {
            others.extend(finished.drain(..).map(|(id, ..)| id));
        }
        let mut inputs = Vec::new();
        if !finished.is_empty() {
            inputs.push(Input::Removed(finished.iter().map(|(id, ..)| (*id, Ok(()))).collect()));
        }
        for (id, entries, next_hops) in finished {
            self.begin(id, &entries, next_hops);
        }
        if others.is_empty() {
            return inputs;
        }
        if self.reset_connections(&others, installer, interfaces).is_empty() {
            inputs.extend(self.remove_unfinished(&others, installer, interfaces).await);
        } else {
            inputs.push(keep_for_resets(others, finishes, installer, interfaces));
        }
        inputs
    }

    /// Begins to report the connections of a VIP, for which the fence has these entries.
    fn begin(&mut self, vip: VipId, entries: &[FenceEntry], next_hops: Vec<IpAddr>) {
        let addrs: Vec<IpAddr> = entries.iter().map(|entry| entry.addr).collect();
        self.connections.send(Command::Finish { vip, addrs: addrs.iter().copied().collect(), next_hops });
        self.to_move.insert(vip, addrs);
    }

    /// Like [`Finisher::finish`], for VIPs whose addresses were removed. If this host cannot finish the connections, it resets them
    /// and reports none.
    pub(crate) async fn finish_kept(
        &mut self,
        kept: &[(VipId, Instant)],
        installer: &mut Installer,
        interfaces: &mut Interfaces,
    ) {
        let mut finished = Vec::new();
        for (id, until) in kept {
            if let Some(vip) = interfaces.vip(*id)
                && let Some(next_hops) = interfaces.next_hops(vip)
            {
                self.until = *until;
                finished.push((*id, interfaces.fence_entries_of(vip, *until), next_hops));
            }
        }

        // H5: the addresses only return behind the fence.
        let entries: Vec<FenceEntry> = finished.iter().flat_map(|(_, entries, _)| entries).copied().collect();
        if !entries.is_empty() && !installer.fence.finish(entries).await {
            finished.clear();
        }

        let mut others: BTreeSet<VipId> = kept.iter().map(|(id, _)| *id).collect();
        for (id, entries, next_hops) in finished {
            others.remove(&id);
            self.begin(id, &entries, next_hops);
            self.to_list.push(id);
        }

        let others = Vec::from_iter(others);
        self.reset_kept(&others, installer);
        for vip in others {
            self.connections.send(Command::Finish { vip, addrs: BTreeSet::new(), next_hops: Vec::new() });
        }
    }

    /// Moves the addresses of VIPs whose connections this host finishes to the loopback interface, where it does
    /// not answer for them. Their next owner need not wait for that, because the fence already drops everything
    /// else. Returns the engine's inputs that result.
    pub(crate) async fn move_addresses(
        &mut self,
        installer: &mut Installer,
        interfaces: &mut Interfaces,
    ) -> Vec<Input> {
        let inputs = self.move_to_loopback(installer, interfaces).await;

        // Some connections are reset before the list, and only an address that is there can tell their clients.
        for id in self.to_list.drain(..) {
            self.connections.send(Command::List(id));
        }
        inputs
    }

    async fn move_to_loopback(
        &mut self,
        installer: &mut Installer,
        interfaces: &mut Interfaces,
    ) -> Vec<Input> {
        if self.to_move.is_empty() {
            return Vec::new();
        }
        // The transport runs on this thread too, and must first send the advert that releases the VIPs.
        tokio::task::yield_now().await;

        self.remove_unused(installer, interfaces).await;
        let to_move = std::mem::take(&mut self.to_move);
        if to_move.is_empty() {
            return Vec::new();
        }

        self.loopback_arp.silence(interfaces.fenced_links());
        self.moved.extend(to_move.keys());
        let failed = installer.move_to_loopback(to_move, self.until, interfaces).await;
        if failed.is_empty() {
            return Vec::new();
        }

        // These VIPs are already released, so their addresses cannot stay until the last connection is reset.
        let _ = self.connections.reset(failed.iter().flat_map(|id| installer.addresses_of(*id)).collect());
        self.remove_unfinished(&failed, installer, interfaces).await
    }

    /// Removes the VIPs that need not move, because they have no connections. The engine learns that from their first report.
    ///
    /// The fence must drop their packets from then on. A router would answer the next owner's copies with ICMP errors.
    async fn remove_unused(&mut self, installer: &mut Installer, interfaces: &mut Interfaces) {
        if !installer.fence.guards_absent_addresses() {
            return;
        }

        let unused = self.connections.unused(self.to_move.values().flatten().copied().collect());
        let mut to_remove = self.to_move.clone();
        to_remove.retain(|id, addrs| {
            // Until the next owner has announced a gateway, its clients need this host's routes.
            let is_plain =
                interfaces.vip(*id).is_some_and(|vip| vip.routes.is_empty() && vip.rules.is_empty());
            is_plain && addrs.iter().all(|addr| unused.contains(addr) && !self.http3.is_served(addr))
        });
        if to_remove.is_empty()
            || !installer.fence.silence(to_remove.values().flatten().copied().collect()).await
        {
            return;
        }

        let ids: Vec<VipId> = to_remove.into_keys().collect();
        installer.remove(&ids, interfaces).await;
        for id in ids.into_iter().filter(|id| installer.addresses_of(*id).is_empty()) {
            self.to_move.remove(&id);
            self.unused.insert(id);
        }
    }

    /// Ends the finishing of these VIPs. Returns those that must still be removed.
    pub(crate) fn end(&mut self, mut ids: Vec<VipId>) -> Vec<VipId> {
        for id in ids.extract_if(.., |id| self.unused.remove(id)) {
            self.connections.send(Command::End(id));
        }
        ids
    }

    /// Removes the addresses of VIPs whose connections this host cannot finish. Returns the engine's inputs that result.
    async fn remove_unfinished(
        &mut self,
        ids: &[VipId],
        installer: &mut Installer,
        interfaces: &mut Interfaces,
    ) -> Vec<Input> {
        let addrs: Vec<_> =
            ids.iter().map(|id| (*id, installer.addresses_of(*id).into_iter().collect())).collect();
        let inputs = self.remove(ids, installer, interfaces).await;
        // The next owner can still continue the connections that IPVS balances.
        for (vip, addrs) in addrs {
            self.connections.send(Command::Finish { vip, addrs, next_hops: Vec::new() });
        }
        inputs
    }

    /// Lets this host finish connections until then.
    pub(crate) fn extend(&mut self, until: Instant, installer: &Installer) {
        self.until = until;
        installer.fence.extend_finish(until);
    }

    /// This node owns the VIP, so its addresses must not move to the loopback interface.
    pub(crate) fn cancel_move(&mut self, id: VipId) {
        if self.to_move.remove(&id).is_some() || self.unused.remove(&id) {
            self.connections.send(Command::End(id));
        }
    }

    /// Forgets the VIPs that have left the loopback interface. After the last one, lets the kernel answer ARP
    /// requests as before.
    pub(crate) fn forget_ended(&mut self, installer: &Installer, interfaces: &Interfaces) {
        for id in self.moved.iter().filter(|id| installer.is_served(**id)) {
            self.connections.send(Command::End(*id));
        }
        self.moved.retain(|id| installer.is_on_loopback(*id));
        if self.to_move.is_empty() && self.moved.is_empty() {
            // A virtual MAC relies on the setting that it has found.
            self.loopback_arp.restore(interfaces.parents_of_virtual_macs());
        }
    }

    /// Reports the connections that this host has as a real server of the VIP, until they have ended.
    pub(crate) fn drain(&self, id: VipId, interfaces: &Interfaces) {
        if let Some(vip) = interfaces.vip(id) {
            let next_hops = interfaces.next_hops(vip).unwrap_or_default();
            self.connections.send(Command::Drain { vip: id, addrs: vip.ips().collect(), next_hops });
        }
    }

    /// Stores connections that another node has with its VIP.
    pub(crate) fn store(&self, owner: NodeId, report: Connections, interfaces: &Interfaces) {
        self.connections.send(Command::Store(owner, only_of_vip(report, interfaces)));
    }

    /// Forwards the packets of the connections that the node `to` finishes.
    pub(crate) fn forward(&self, to: NodeId, report: Connections, interfaces: &Interfaces) {
        if let Some((_, link)) = interfaces.vip_and_link(report.vip) {
            let connections = only_of_vip(report, interfaces);
            let is_neighbor = connections.next_hops.iter().all(|hop| interfaces.is_neighbor(link.index, hop));
            let way = Way { ifindex: link.index, is_neighbor };
            self.connections.send(Command::Forward { to, way, connections });
        }
    }
}

/// Keeps these VIPs until the engine requests their removal again, and returns the input that makes it do so.
/// This node still holds their leases, which have these `ends`, and the resets must pass the fence.
fn keep_for_resets(
    ids: Vec<VipId>,
    ends: &[(VipId, Instant)],
    installer: &Installer,
    interfaces: &mut Interfaces,
) -> Input {
    let kept: BTreeSet<&VipId> = ids.iter().collect();
    let ends: Vec<_> = ends.iter().copied().filter(|(id, _)| kept.contains(id)).collect();
    installer.extend(&ends, interfaces);
    let reason = || Err("its connections are being reset before it is removed".to_owned());
    Input::Removed(ids.into_iter().map(|id| (id, reason())).collect())
}

/// Removes connections to other addresses from a node's report, so that no node can redirect this host's own connections.
fn only_of_vip(mut report: Connections, interfaces: &Interfaces) -> Connections {
    let vip = interfaces.vip(report.vip);
    let addrs: BTreeSet<_> = vip.into_iter().flat_map(|vip| vip.ips()).collect();
    report.open.retain(|connection| addrs.contains(&connection.server.ip()));
    report
}
