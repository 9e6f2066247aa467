//! Adds routes to the subnets of the VIPs on this host.
//!
//! The kernel usually adds no route to the subnet of a VIP. If the host has another address
//! in that subnet, it has such a route anyway. Otherwise, haclusterd adds one with the highest possible metric, so that
//! every other route to the same subnet is preferred.

use super::installer::InstalledVip;
use super::interfaces::Interfaces;
use super::prefixes::overlap;
use super::routing::MAIN_TABLE;
use crate::config::{Hop, Route, RouteKind};
use crate::io::sys::netlink::Kernel;
use crate::io::sys::netlink::routing::{RemovedRouting, RoutingEntry};
use haclusterd_proto::VipId;
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// RT_SCOPE_LINK: the destination is on the link, without a gateway.
const LINK_SCOPE: u8 = 253;

#[derive(Default)]
pub(crate) struct Subnets {
    /// The routes that were added.
    there: BTreeMap<IpNet, RoutingEntry>,
    /// An address or an interface has changed since the routes were last updated.
    pub changed: bool,
}

impl Subnets {
    /// Has the next [`Subnets::sync`] add the removed routes again.
    pub(crate) fn note_removed(&mut self, removed: &RemovedRouting) {
        self.changed |= self.there.values().any(|entry| removed.may_include(entry));
    }

    /// Adds and removes routes, so that this host has a route to the subnet of each VIP that it owns.
    pub(crate) async fn sync(
        &mut self,
        kernel: &Kernel,
        installed_vips: &BTreeMap<VipId, InstalledVip>,
        interfaces: &Interfaces,
    ) {
        if !std::mem::take(&mut self.changed) {
            return;
        }
        let wanted = wanted_routes(installed_vips, interfaces);
        if wanted == self.there && !wanted.is_empty() {
            // The kernel removes them while their interface is down.
            return drop(kernel.put_later(wanted.into_values().map(|entry| (entry, true)).collect()));
        }
        let there = std::mem::take(&mut self.there);
        let gone: Vec<&RoutingEntry> = there
            .iter()
            .filter(|(net, entry)| wanted.get(net) != Some(entry))
            .map(|(_, entry)| entry)
            .collect();
        if !gone.is_empty()
            && let Err(error) = kernel.take(&gone).await.into_iter().collect::<Result<(), _>>()
        {
            tracing::warn!("cannot remove routes to the subnets of VIPs: {error}");
        }
        if wanted.is_empty() {
            return;
        }
        let routing: Vec<(&RoutingEntry, bool)> =
            wanted.iter().map(|(net, entry)| (entry, there.get(net) == Some(entry))).collect();
        let outcomes = kernel.put(&routing).await;
        for ((net, entry), outcome) in wanted.into_iter().zip(outcomes) {
            match outcome {
                Ok(()) => drop(self.there.insert(net, entry)),
                Err(error) => tracing::warn!("cannot add the route `{}`: {error}", entry.text()),
            }
        }
    }
}

/// The routes that this host needs: one to each subnet in which it has VIPs, but no other address.
fn wanted_routes(
    installed_vips: &BTreeMap<VipId, InstalledVip>,
    interfaces: &Interfaces,
) -> BTreeMap<IpNet, RoutingEntry> {
    let has_address_in = |subnet| interfaces.host_addresses.iter().any(|(_, own)| overlap(*own, subnet));
    let mut wanted = BTreeMap::new();
    for vip in &interfaces.vips {
        let in_subnet = vip.all().filter(|address| address.net.prefix_len() < address.net.max_prefix_len());
        for address in in_subnet {
            let Some(installed) = installed_vips.get(&vip.id) else { break };
            let subnet = address.net.trunc();
            let at = installed.places.iter().find(|(_, net)| net.addr() == address.ip());
            // While the VIP has the subnet's length, a later address of the host is secondary, and gets no route.
            // With `real_prefix`, the kernel adds that route.
            if has_address_in(subnet) && (vip.real_prefix || at.is_none_or(|(_, net)| net.trunc() != subnet))
            {
                continue;
            }
            let link =
                at.and_then(|(index, _)| interfaces.links.iter().find(|(_, link)| link.index == *index));
            if let Some((name, _)) = link.filter(|(name, _)| *name != "lo") {
                wanted.entry(subnet).or_insert_with(|| route(subnet, name, address.ip()));
            }
        }
    }
    wanted
}

fn route(to: IpNet, dev: &str, source: IpAddr) -> RoutingEntry {
    RoutingEntry::Route(Route {
        position: None,
        text: format!("{to} dev {dev} src {source} metric {}", u32::MAX),
        kind: RouteKind::Unicast,
        to,
        hops: vec![Hop { dev: Some(dev.to_owned()), ..Hop::default() }],
        table: MAIN_TABLE,
        metric: u32::MAX,
        source: Some(source),
        scope: LINK_SCOPE,
        tos: 0,
        preference: None,
        metrics: Vec::new(),
        locked: 0,
    })
}
