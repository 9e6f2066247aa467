//! Sends packets about VIPs: announcements, ARP probes, VRRP adverts, and questions that verify whether neighbors know
//! a VIP's new owner. Each goes out on the interface of its address.

use super::interfaces::Interfaces;
use super::verify::Verifier;
use crate::config::{Address, Vip, Vrrp};
use crate::engine::acks::Question;
use crate::engine::vrrp::LEAVING;
use crate::io::sys::neighbor::{Neighbor, NeighborError, budget};
use haclusterd_proto::{MacAddr, VipId};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Sends packets, and counts those that could not be sent.
pub(crate) struct Announcer {
    pub verifier: Verifier,
    /// Number of announcements, questions, probes and VRRP adverts that could not be sent.
    pub unsent: u64,
    /// The source of each master's last advert.
    sources: BTreeMap<VipId, IpAddr>,
}

impl Announcer {
    pub(crate) fn new(verifier: Verifier) -> Announcer {
        Announcer { verifier, unsent: 0, sources: BTreeMap::new() }
    }

    /// Announces those of the VIP's addresses that `filter` selects.
    pub(crate) fn announce(&mut self, vip: &Vip, interfaces: &Interfaces, filter: impl Fn(&Address) -> bool) {
        self.send_for_each(vip, interfaces, filter, Neighbor::announce);
    }

    /// Asks whether another host has one of the VIP's addresses.
    pub(crate) fn probe(&mut self, vip: &Vip, interfaces: &Interfaces) {
        for link in vip.all().filter_map(|address| interfaces.link_of(vip, address)) {
            if let Some(neighbor) = &link.neighbor {
                let own = interfaces.host_addresses.iter().filter(|(at, _)| *at == link.index);
                neighbor.recognize_proxies(own.map(|(_, net)| *net));
            }
        }
        if interfaces.is_only_router(vip.id) {
            self.probe_router(vip, interfaces);
        } else {
            self.send_for_each(vip, interfaces, |_| true, Neighbor::probe);
        }
    }

    /// Asks for one address of a virtual router, because another master has all of them. The sender is never the virtual
    /// MAC, which that master has too.
    fn probe_router(&mut self, vip: &Vip, interfaces: &Interfaces) {
        let Some(address) = vip.all().find(|address| vip.link_of(address) != Some("lo")) else { return };
        let Some(link) = interfaces.link_of(vip, address) else { return };
        let Some(neighbor) = &link.neighbor else { return };
        let to = address.ip();
        if to.is_ipv4() {
            self.unsent += u64::from(neighbor.probe(to).is_err());
        } else if let Some(from) = interfaces.address_towards(link.index, to) {
            // The answer to an IPv6 probe would reach all clients, and send them to the other master.
            self.unsent +=
                u64::from(neighbor.ask(&[Question { ifindex: link.index, from, to, mac: None }]) == 0);
        }
    }

    /// Asks the host with this MAC address whether it has one of the VIP's addresses.
    pub(crate) fn probe_host(&mut self, vip: VipId, mac: MacAddr, interfaces: &Interfaces) {
        if let Some((vip, link)) = interfaces.vip_and_link(vip) {
            budget::note_suspicion(link.index);
            self.send_for_each(vip, interfaces, |_| true, |neighbor, addr| neighbor.probe_host(addr, mac));
        }
    }

    fn send_for_each(
        &mut self,
        vip: &Vip,
        interfaces: &Interfaces,
        filter: impl Fn(&Address) -> bool,
        send: impl Fn(&Neighbor, IpAddr) -> Result<(), NeighborError>,
    ) {
        for address in vip.all().filter(|address| filter(address)) {
            if let Some(neighbor) = interfaces.neighbor_for(vip, address) {
                self.unsent += u64::from(send(neighbor, address.ip()).is_err());
            }
        }
    }

    /// Sends an advert of a virtual router. If its virtual MAC is not ready, the advert waits.
    pub(crate) fn advertise(&mut self, vip: VipId, priority: u8, interfaces: &mut Interfaces) {
        let Some(router) = interfaces.routers.iter().find(|router| router.vip.id == vip) else { return };
        let with_virtual_mac = interfaces.virtual_macs.get(vip).map(|interface| &interface.sender);
        if with_virtual_mac.is_none() && router.vip.virtual_mac.is_some() {
            interfaces.virtual_macs.delay_advert(vip, priority);
            return;
        }
        let without = || interfaces.adverts.sender(interfaces.vip_and_link(vip)?.1.index, router);
        let sender = with_virtual_mac.or_else(without);
        let sent = sender
            .zip(self.source_for(router, priority, interfaces))
            .is_some_and(|(sender, source)| interfaces.adverts.send(router, priority, sender, source));
        if !sent {
            self.unsent += 1;
            interfaces.virtual_macs.forget(vip);
        }
    }

    /// A master that has lost its own address still says that it leaves, so that a backup takes over at once. One with
    /// `state MASTER` does not, because it returns before a backup would notice.
    fn source_for(&mut self, router: &Vrrp, priority: u8, interfaces: &Interfaces) -> Option<IpAddr> {
        let source = interfaces.source_address(router);
        if priority != LEAVING {
            self.sources.insert(router.vip.id, source?);
            return source;
        }

        let last = self.sources.remove(&router.vip.id);
        if router.eager { source } else { source.or(last) }
    }

    /// Carries out a round: asks the neighbors that the engine wants to ask now, up to a limit.
    pub(crate) fn verify(&mut self, interfaces: &Interfaces) {
        let questions = self.verifier.next_questions(interfaces);
        for questions in questions.chunk_by(|a, b| a.ifindex == b.ifindex) {
            let link = interfaces.links.values().find(|link| link.index == questions[0].ifindex);
            let neighbor = link.and_then(|link| link.neighbor.as_ref());
            let sent = neighbor.map_or(0, |neighbor| neighbor.ask(questions));
            self.unsent += (questions.len() - sent) as u64;
        }
    }
}
