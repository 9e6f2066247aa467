//! Finds *strays*: addresses of a VIP that another program has left on the VIP's own interface, such as a killed keepalived.
//! They keep this host from taking a cluster's VIP. They may serve clients, so they stay until another host owns the VIP.
//!
//! These addresses are never removed:
//!
//! - a `listen` address, and the only source of a virtual router's adverts
//! - a copy on another interface, or on one that answers no ARP
//! - a copy of a VIP with a cloud or BGP, or of a virtual router with priority 255

use super::borrowed::Borrowed;
use super::interfaces::Interfaces;
use crate::config::{Node, Vip, is_link_local};
use crate::engine::time::Instant;
use crate::engine::vrrp::ADDRESS_OWNER;
use crate::io::sys::netlink::{Event, Kernel, LOOPBACK};
use crate::io::sys::own_addresses::OwnAddresses;
use crate::io::sys::sysctl;
use haclusterd_proto::VipId;
use haclusterd_proto::problem::Problem;
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

/// Interval at which the owners are looked up while there are strays.
const INTERVAL: Duration = Duration::from_millis(250);
/// The pause after an attempt doubles up to this, because a program may keep adding the address.
const MAX_PAUSE: Duration = Duration::from_secs(8);

/// The strays of this host, and when to remove them.
pub(crate) struct Strays {
    kernel: Kernel,
    listen: Vec<IpAddr>,
    /// An IPv6 address stays tentative if the owner answers for it. It is in the way anyway.
    tentative: OwnAddresses,
    /// False: there was no stray at the last search, and nothing has changed since.
    must_search: bool,
    next_at: Instant,
    pause: Duration,
    attempted_at: Instant,
}

/// An address that may be removed once another host owns its VIP.
pub(crate) struct Stray {
    pub vip: VipId,
    name: String,
    place: (u32, IpNet),
}

impl Strays {
    pub(crate) fn new(kernel: Kernel, node: &Node) -> Strays {
        Strays {
            kernel,
            listen: [node.listen].into_iter().chain(node.second_listen).map(|addr| addr.ip()).collect(),
            tentative: OwnAddresses::default(),
            must_search: true,
            next_at: Instant::default(),
            pause: INTERVAL,
            attempted_at: Instant::default(),
        }
    }

    /// Notes an event of the kernel.
    pub(crate) fn note(&mut self, event: &Event) {
        match *event {
            Event::AddressAdded { index, net, ours, tentative } => {
                self.tentative.set((index, net), tentative && !ours);
                self.must_search |= !ours;
            }
            Event::AddressGone { index, net } => {
                self.tentative.set((index, net), false);
            }
            Event::Link { .. } => self.must_search = true,
            Event::LinkGone { .. } | Event::RoutingGone(_) => {}
        }
    }

    /// Notes that the VIPs have changed.
    pub(crate) fn reconfigure(&mut self) {
        self.must_search = true;
    }

    /// All strays. Empty if no search is due.
    pub(crate) fn due(&mut self, interfaces: &Interfaces, now: Instant) -> Vec<Stray> {
        if !self.must_search || now < self.next_at {
            return Vec::new();
        }

        let strays: Vec<Stray> =
            interfaces.vips.iter().flat_map(|vip| self.of_vip(vip, interfaces)).collect();
        self.must_search = !strays.is_empty();
        self.next_at = now + INTERVAL;
        strays
    }

    /// Begins to remove these strays. See [`Kernel::remove_strays`].
    pub(crate) fn remove(&mut self, strays: Vec<Stray>, now: Instant) {
        if strays.is_empty() {
            return;
        }

        let is_repeated = now.since(self.attempted_at) < MAX_PAUSE * 2;
        self.pause = if is_repeated { (self.pause * 2).min(MAX_PAUSE) } else { INTERVAL };
        self.attempted_at = now;
        self.next_at = now + self.pause;

        drop(self.kernel.remove_strays(names(strays)));
    }

    /// The virtual routers that have a stray, and no VIP of the cluster.
    pub(crate) fn routers(&self, interfaces: &Interfaces) -> Vec<VipId> {
        let vips = interfaces.vips.iter().filter(|vip| interfaces.is_only_router(vip.id));
        vips.filter(|vip| !self.of_vip(vip, interfaces).is_empty()).map(|vip| vip.id).collect()
    }

    /// A warning for each backup that keeps answering for a stray. `is_master`: those have their own warning.
    pub(crate) fn warnings(
        &self,
        interfaces: &Interfaces,
        is_master: impl Fn(VipId) -> bool,
    ) -> Vec<Problem> {
        let mut warnings = Vec::new();
        for id in self.routers(interfaces) {
            let Some(vip) = interfaces.vip(id) else { continue };

            let borrowed = Borrowed::find(vip, interfaces, |_, _| false);
            if !is_master(id) && borrowed.has_first_address(interfaces) {
                warnings.extend(borrowed.warning(id, interfaces));
            }
        }
        warnings
    }

    /// Removes the strays of this VIP, and waits for that.
    pub(crate) async fn remove_now(&self, id: VipId, interfaces: &Interfaces) {
        if let Some(vip) = interfaces.vip(id) {
            let _ = self.kernel.remove_strays(names(self.of_vip(vip, interfaces))).await;
        }
    }

    fn of_vip(&self, vip: &Vip, interfaces: &Interfaces) -> Vec<Stray> {
        let mut strays = Vec::new();
        // A cloud's guest tools add copies of their own. A witness has no interface.
        if vip.announce.is_routed() || vip.interface.is_none() {
            return strays;
        }

        for address in vip.all() {
            let ip = address.ip();
            let Some((name, link)) = vip.link_of(address).zip(interfaces.link_of(vip, address)) else {
                continue;
            };
            if link.index == LOOPBACK || !link.up || !link.arp || self.listen.contains(&ip) {
                continue;
            }

            let places = interfaces.host_addresses.places_of(ip).chain(self.tentative.places_of(ip));
            for place in places.filter(|(index, _)| *index == link.index) {
                let is_silent = ip.is_ipv4() && ignores_all_arp(name);
                if !is_silent && !is_needed_by_router(ip, link.index, interfaces) {
                    strays.push(Stray { vip: vip.id, name: vip.name.clone(), place });
                }
            }
        }
        strays
    }
}

/// The name of each stray's VIP, by interface index and address.
fn names(strays: Vec<Stray>) -> BTreeMap<(u32, IpNet), String> {
    strays.into_iter().map(|stray| (stray.place, stray.name)).collect()
}

fn ignores_all_arp(interface: &str) -> bool {
    ["all", interface]
        .iter()
        .any(|name| sysctl::read(&format!("net/ipv4/conf/{name}/arp_ignore")).is_ok_and(|value| value == "8"))
}

/// Whether a virtual router names the address as this host's own, or has no other source for its adverts.
fn is_needed_by_router(ip: IpAddr, index: u32, interfaces: &Interfaces) -> bool {
    let has_substitute = interfaces.host_addresses.iter().any(|(at, net)| {
        let other = net.addr();
        *at == index
            && other.is_ipv4() == ip.is_ipv4()
            && is_link_local(other) == is_link_local(ip)
            && !interfaces.is_vip(other)
    });

    interfaces.routers.iter().any(|router| {
        router.source == Some(ip)
            || (router.priority == ADDRESS_OWNER && router.vip.ips().any(|own| own == ip))
            || (!has_substitute && interfaces.source_address(router) == Some(ip))
    })
}
