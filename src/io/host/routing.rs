//! Adds and removes the routes and rules of VIPs together with their addresses. If the kernel refuses one, the
//! addresses move anyway, and `status` shows a warning.

use super::interfaces::Interfaces;
use super::source_rules;
use crate::config::Vip;
use crate::engine::time::Instant;
use crate::io::sys::clock;
use crate::io::sys::netlink::Kernel;
use crate::io::sys::netlink::routing::{PendingRouting, RemovedRouting, RoutingEntry, RoutingError};
use futures::FutureExt;
use haclusterd_proto::problem::{Problem, ProblemKind};
use haclusterd_proto::{Term, VipId};
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Interval at which routes and rules are added again, in case the kernel has refused or silently removed them.
const SYNC_INTERVAL: Duration = Duration::from_secs(5);

/// The routing table that all connections use, unless a rule names another one.
pub(crate) const MAIN_TABLE: u32 = 254;

/// The routes and rules of all VIPs on this host.
#[derive(Default)]
pub(crate) struct RoutingEntries {
    vips: BTreeMap<VipId, VipRouting>,
    /// The VIPs for the next [`RoutingEntries::restore`].
    damaged: BTreeSet<VipId>,
    /// The host's addresses that are new since the last one.
    new_addresses: BTreeSet<IpNet>,
}

/// The routes and rules of one VIP.
struct VipRouting {
    entries: Vec<TrackedEntry>,
    /// Those that are not from the configuration.
    source_rules: Vec<RoutingEntry>,
    /// When they were last added.
    synced: Instant,
    /// Until then, each renewal tries refused entries again: a program that has removed them may also have removed the
    /// route to their gateway for a moment.
    retry_until: Instant,
    /// The VIP's name, and the results for `entries` that have not been recorded yet.
    pending: Option<(String, PendingRouting)>,
}

struct TrackedEntry {
    entry: RoutingEntry,
    /// This incarnation has added it, so it must also remove it.
    added: bool,
    /// The warning, if the kernel has refused it.
    refused: Option<Problem>,
}

/// The VIP's routes and rules. Rules come last, so that the routing tables that they name already have their routes.
pub fn routing_entries_of(vip: &Vip, term: Term) -> impl Iterator<Item = RoutingEntry> {
    let routes = vip.bgp_routes(term).chain(vip.routes.iter().cloned()).map(RoutingEntry::Route);
    routes.chain(vip.rules.iter().cloned().map(RoutingEntry::Rule))
}

impl RoutingEntries {
    /// Changes the IDs of VIPs.
    pub(crate) fn rename(&mut self, ids: &BTreeMap<VipId, VipId>) {
        let vips = std::mem::take(&mut self.vips);
        self.vips = vips.into_iter().map(|(id, vip)| (ids.get(&id).copied().unwrap_or(id), vip)).collect();
    }

    /// Updates the VIP's routes and rules. Called with each renewal of its addresses. `addresses_are_new`: they were
    /// added, not renewed, so the routes may have been lost.
    pub(crate) async fn sync(
        &mut self,
        kernel: &Kernel,
        interfaces: &Interfaces,
        (vip, term): (&Vip, Term),
        addresses_are_new: bool,
    ) {
        let mut wanted: Vec<RoutingEntry> = routing_entries_of(vip, term).collect();
        if wanted.is_empty() && vip.announce.cloud().is_none() && !self.vips.contains_key(&vip.id) {
            return;
        }
        let (now, mut is_new) = (clock::now(), addresses_are_new);
        let current = self.vips.entry(vip.id).or_insert_with(|| {
            is_new = true;
            VipRouting {
                entries: Vec::new(),
                source_rules: Vec::new(),
                synced: now,
                retry_until: now,
                pending: None,
            }
        });
        if is_new {
            current.record_pending().await;
        } else {
            current.record_pending().now_or_never();
        }
        let due = is_new || current.pending.is_none() && now.since(current.synced) >= SYNC_INTERVAL;
        if due {
            current.source_rules = source_rules::of(vip, kernel, interfaces).await;
        }
        wanted.extend(current.source_rules.iter().cloned());
        if current.entries.iter().map(|tracked| &tracked.entry).ne(&wanted) {
            current.change_config(kernel, wanted).await;
            // After a graceful restart, the routes for BGP exist. If they were replaced, routers would lose the VIP for a moment.
            current
                .entries
                .iter_mut()
                .take(vip.bgp_routes(term).count())
                .for_each(|tracked| tracked.added = true);
            is_new = true;
        }
        if is_new {
            current.synced = now;
            current.add_all(kernel, &vip.name).await;
        } else if due {
            current.synced = now;
            current.add_all_later(kernel, &vip.name);
        } else if now < current.retry_until
            && current.pending.is_none()
            && current.entries.iter().any(|tracked| tracked.refused.is_some())
        {
            current.add_all_later(kernel, &vip.name);
        }
    }

    /// Records which VIPs have lost routes or rules.
    pub(crate) fn note_removed(&mut self, removed: &RemovedRouting) {
        for (id, vip) in &self.vips {
            if vip.entries.iter().any(|tracked| removed.may_include(&tracked.entry)) {
                self.damaged.insert(*id);
            }
        }
    }

    /// Records a new address of the host. If it was gone, the kernel has removed IPv4 routes without a message.
    pub(crate) fn note_address(&mut self, net: IpNet) {
        self.new_addresses.insert(net);
    }

    /// Adds the routes and rules that may be lost, except those of VIPs for which `must_wait` is true. Does not wait for
    /// the kernel.
    pub(crate) fn restore(
        &mut self,
        kernel: &Kernel,
        interfaces: &Interfaces,
        must_wait: impl Fn(VipId) -> bool,
    ) {
        let (damaged, addresses) =
            (std::mem::take(&mut self.damaged), std::mem::take(&mut self.new_addresses));
        if damaged.is_empty() && addresses.is_empty() {
            return;
        }
        let subnets: BTreeSet<IpNet> = addresses.iter().map(IpNet::trunc).collect();
        for (id, current) in self.vips.iter_mut().filter(|(id, _)| !must_wait(**id)) {
            current.record_pending().now_or_never();
            // A flood of addresses must not fill the queue of the renewals.
            let is_due = damaged.contains(id) || current.pending.is_none() && current.depends_on(&subnets);
            if is_due && let Some(vip) = interfaces.vip(*id) {
                current.retry_until = clock::now() + SYNC_INTERVAL;
                current.add_all_later(kernel, &vip.name);
            }
        }
    }

    /// Removes the VIP's routes and rules. Called before its addresses are removed.
    pub(crate) async fn remove(&mut self, kernel: &Kernel, vip: VipId) {
        if let Some(mut current) = self.vips.remove(&vip) {
            current.record_pending().await;
            let others = || self.vips.values().flat_map(|other| &other.entries);
            current.entries.retain(|own| !(own.entry.coexists() && others().any(|it| it.entry == own.entry)));
            remove_added(kernel, current.entries).await;
        }
    }

    /// Removes the VIP's routes by which this host would use the VIP for its own connections. Called when the host only
    /// finishes connections. Their packets may need the other routes and the rules.
    pub(crate) async fn remove_sources(&mut self, kernel: &Kernel, vip: VipId) {
        let Some(current) = self.vips.get_mut(&vip) else { return };
        current.record_pending().await;
        let uses_vip = |tracked: &TrackedEntry| match &tracked.entry {
            RoutingEntry::Route(route) => route.table == MAIN_TABLE && route.source.is_some(),
            RoutingEntry::Rule(_) => false,
        };
        remove_added(kernel, current.entries.extract_if(.., |tracked| uses_vip(tracked)).collect()).await;
    }

    /// An interface came up. The kernel has removed its routes when it went down, so add all of them again with the
    /// next renewal.
    pub(crate) fn resync_all(&mut self) {
        self.vips.values_mut().for_each(|vip| vip.synced = Instant::default());
    }

    /// Warnings about routes and rules that the kernel has refused.
    pub(crate) fn refused(&self) -> impl Iterator<Item = &Problem> {
        self.vips.values().flat_map(|vip| &vip.entries).filter_map(|tracked| tracked.refused.as_ref())
    }
}

impl VipRouting {
    /// Waits for the pending results. Call it before `entries` changes. Safe to cancel.
    async fn record_pending(&mut self) {
        let Some((vip, results)) = &mut self.pending else { return };
        for (tracked, outcome) in self.entries.iter_mut().zip(results.await.unwrap_or_default()) {
            tracked.record_outcome(vip, outcome);
        }
        self.pending = None;
    }

    /// Applies a changed configuration. Entries that are in both configurations stay.
    async fn change_config(&mut self, kernel: &Kernel, wanted: Vec<RoutingEntry>) {
        self.record_pending().await;
        let mut old = std::mem::take(&mut self.entries);
        for entry in wanted {
            let same = old.iter().position(|tracked| tracked.entry == entry);
            let existing = same.map(|at| old.remove(at));
            self.entries.push(existing.unwrap_or(TrackedEntry { entry, added: false, refused: None }));
        }
        remove_added(kernel, old).await;
    }

    /// Whether the gateway or the source of a route is in one of these subnets.
    fn depends_on(&self, subnets: &BTreeSet<IpNet>) -> bool {
        self.entries.iter().any(|tracked| {
            let RoutingEntry::Route(route) = &tracked.entry else { return false };
            let mut addrs = route.hops.iter().filter_map(|hop| hop.via).chain(route.source);
            addrs.any(|addr| subnets.iter().any(|subnet| subnet.contains(&addr)))
        })
    }

    /// Like [`VipRouting::add_all`], but does not wait. Its results replace any pending ones.
    fn add_all_later(&mut self, kernel: &Kernel, vip: &str) {
        let all = self.entries.iter().map(|tracked| (tracked.entry.clone(), tracked.added));
        self.pending = Some((vip.to_owned(), kernel.put_later(all.collect())));
    }

    /// Adds all routes and rules that are missing.
    async fn add_all(&mut self, kernel: &Kernel, vip: &str) {
        // The route to a gateway may be among them.
        kernel.await_renewals().await;
        let all: Vec<(&RoutingEntry, bool)> =
            self.entries.iter().map(|tracked| (&tracked.entry, tracked.added)).collect();
        let outcomes = kernel.put(&all).await;
        for (tracked, outcome) in self.entries.iter_mut().zip(outcomes) {
            tracked.record_outcome(vip, outcome);
        }
    }
}

impl TrackedEntry {
    /// Records the result. Only logs a warning if it is new.
    fn record_outcome(&mut self, vip: &str, outcome: Result<(), RoutingError>) {
        let entry = &self.entry;
        self.added |= outcome.is_ok();
        let refused = outcome.err().map(|error| {
            ProblemKind::RoutingRefused {
                vip,
                word: entry.word(),
                entry: entry.text(),
                error: &error.to_string(),
            }
            .into()
        });
        if self.refused != refused
            && let Some(Problem { text, .. }) = &refused
        {
            tracing::warn!("{text}");
        }
        self.refused = refused;
    }
}

/// Removes the entries that were added, in the opposite order. Those that cannot be removed are logged, and removed
/// at the next start.
async fn remove_added(kernel: &Kernel, entries: Vec<TrackedEntry>) {
    let backwards: Vec<_> = entries.iter().rev().filter(|one| one.added).map(|one| &one.entry).collect();
    if backwards.is_empty() {
        return;
    }
    for (entry, outcome) in backwards.iter().zip(kernel.take(&backwards).await) {
        if let Err(error) = outcome {
            tracing::warn!("cannot remove the {} `{}`: {error}", entry.word(), entry.text());
        }
    }
}
