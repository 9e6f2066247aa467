//! *Borrowed* addresses: those of a virtual router that its interface already has from another program, such
//! as the network's configuration.
//!
//! The master serves and announces them, as keepalived does. It neither fences nor deletes them, because the
//! host may have no other address. Under another master, they are [strays](super::strays).
//!
//! With multicast and no `source`, adverts come from another address of the subnet, except with priority 255.
//! While an address is borrowed, a restart of the daemon causes a new election, and `migrate` refuses to go on.
//! Once an operator has removed the address, the daemon adds it as its own.

use super::interfaces::Interfaces;
use crate::config::Vip;
use crate::engine::vrrp::ADDRESS_OWNER;
use crate::io::sys::netlink::{LOOPBACK, promotion_step};
use haclusterd_proto::VipId;
use haclusterd_proto::problem::{Problem, ProblemKind};
use ipnet::IpNet;
use std::net::IpAddr;

/// The borrowed addresses of one virtual router.
#[derive(Default, PartialEq, Eq)]
pub(super) struct Borrowed {
    /// Interface index and address of each.
    places: Vec<(u32, IpNet)>,
}

impl Borrowed {
    /// Finds none for a cluster's VIP, or with `accept = false`. `is_own`: whether the daemon has an address
    /// of its own on that interface, which must stay fenced.
    pub(crate) fn find(vip: &Vip, interfaces: &Interfaces, is_own: impl Fn(u32, IpAddr) -> bool) -> Borrowed {
        if !interfaces.only_router(vip.id).is_some_and(|router| router.accept) {
            return Borrowed::default();
        }

        let mut places = Vec::new();
        for address in vip.all() {
            let Some(link) = interfaces.link_of(vip, address) else { continue };
            let own_index = interfaces.index_for(vip, address).unwrap_or(link.index);

            for (index, net) in interfaces.host_addresses.places_of(address.ip()) {
                let is_copy = index == LOOPBACK && interfaces.operator_copies.contains(&net.addr());
                if index == link.index && !is_copy && !is_own(own_index, net.addr()) {
                    places.push((index, net));
                }
            }
        }
        Borrowed { places }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    pub(crate) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.places.iter().map(|(_, net)| net.addr())
    }

    pub(crate) fn contains(&self, addr: IpAddr) -> bool {
        self.addresses().any(|other| other == addr)
    }

    /// Whether the address is borrowed from this interface.
    pub(crate) fn is_on(&self, ifindex: u32, addr: IpAddr) -> bool {
        self.places.iter().any(|(index, net)| *index == ifindex && net.addr() == addr)
    }

    /// Whether one of them is the first IPv4 address of its interface, on which the others can depend.
    pub(crate) fn has_first_address(&self, interfaces: &Interfaces) -> bool {
        self.places.iter().any(|place| {
            let mut all = interfaces.host_addresses.iter();
            all.find(|(index, net)| *index == place.0 && net.addr().is_ipv4()) == Some(place)
        })
    }

    /// Names the first address. `None`: there is none, or the priority 255 says that they are the host's own.
    pub(crate) fn warning(&self, id: VipId, interfaces: &Interfaces) -> Option<Problem> {
        let (index, net) = *self.places.first()?;
        let place = interfaces.describe((index, net));
        let router = interfaces.only_router(id)?;
        if router.priority == ADDRESS_OWNER {
            return None;
        }

        let others = interfaces.host_addresses.iter().filter(|other| **other != (index, net));
        let shares_subnet =
            others.filter(|(at, _)| *at == index).any(|(_, other)| other.trunc() == net.trunc());
        let promotion = if shares_subnet { promotion_step(index, net) } else { String::new() };

        let why = format!(
            "this host already has {place}, which haclusterd did not add and does not fence; unless the host \
             needs it, remove it from the network's configuration, and run {promotion}`ip address del {place}`"
        );
        Some(ProblemKind::AddressInUse { vip: &router.vip.name, why: &why }.into())
    }
}
