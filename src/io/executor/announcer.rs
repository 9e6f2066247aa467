//! Sends packets about VIPs: announcements, ARP probes, VRRP adverts, and questions that verify whether neighbors know
//! a VIP's new owner. Each goes out on the interface of its address.

use super::interfaces::Interfaces;
use super::verify::Verifier;
use crate::config::{Address, Vip};
use crate::io::neighbor::{Frame, Neighbor, NeighborError};
use crate::io::realtime;
use haclusterd_proto::VipId;
use std::net::IpAddr;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;
use tokio::sync::oneshot;

/// How long the core thread waits for the rest of the early announcements.
const EARLY_TIMEOUT: Duration = Duration::from_millis(30);

/// Sends packets, and counts those that could not be sent.
pub(super) struct Announcer {
    pub verifier: Verifier,
    /// Number of announcements, questions, probes and VRRP adverts that could not be sent.
    pub unsent: u64,
}

impl Announcer {
    /// Announces those of the VIP's addresses that `filter` selects.
    pub fn announce(&mut self, vip: &Vip, interfaces: &Interfaces, filter: impl Fn(&Address) -> bool) {
        self.send_for_each(vip, interfaces, filter, Neighbor::announce);
    }

    /// Asks whether another host has one of the VIP's addresses.
    pub fn probe(&mut self, vip: &Vip, interfaces: &Interfaces) {
        self.send_for_each(vip, interfaces, |_| true, Neighbor::probe);
    }

    fn send_for_each(
        &mut self,
        vip: &Vip,
        interfaces: &Interfaces,
        filter: impl Fn(&Address) -> bool,
        send: fn(&Neighbor, IpAddr) -> Result<(), NeighborError>,
    ) {
        for address in vip.all().filter(|address| filter(address)) {
            if let Some(neighbor) = interfaces.neighbor_for(vip, address) {
                self.unsent += u64::from(send(neighbor, address.ip()).is_err());
            }
        }
    }

    /// Asks for the gateway on all interfaces.
    pub fn probe_gateway(&mut self, interfaces: &Interfaces) {
        let Some(gateway) = interfaces.gateway else { return };
        for neighbor in interfaces.links.values().filter_map(|link| link.neighbor.as_ref()) {
            self.unsent += u64::from(neighbor.probe(gateway).is_err());
        }
    }

    /// Sends an advert of a virtual router. If its virtual MAC is not ready, the advert waits.
    pub fn advertise(&mut self, vip: VipId, priority: u8, interfaces: &mut Interfaces) {
        let Some(router) = interfaces.routers.iter().find(|router| router.vip.id == vip) else { return };
        let with_virtual_mac = interfaces.virtual_macs.get(vip).map(|interface| &interface.sender);
        if with_virtual_mac.is_none() && router.vip.virtual_mac.is_some() {
            interfaces.virtual_macs.delay_advert(vip, priority);
            return;
        }
        let without = || interfaces.adverts.sender(interfaces.vip_and_link(vip)?.1.index, router);
        let sender = with_virtual_mac.or_else(without);
        let sent = sender
            .zip(interfaces.source_address(router))
            .is_some_and(|(sender, source)| interfaces.adverts.send(router, priority, sender, source));
        if !sent {
            self.unsent += 1;
            interfaces.virtual_macs.forget(vip);
        }
    }

    /// Carries out a round: asks the neighbors that the engine wants to ask now, up to a limit.
    pub fn verify(&mut self, interfaces: &Interfaces) {
        let questions = self.verifier.next_questions(interfaces);
        for questions in questions.chunk_by(|a, b| a.ifindex == b.ifindex) {
            let link = interfaces.links.values().find(|link| link.index == questions[0].ifindex);
            let neighbor = link.and_then(|link| link.neighbor.as_ref());
            let sent = neighbor.map_or(0, |neighbor| neighbor.ask(questions));
            self.unsent += (questions.len() - sent) as u64;
        }
    }
}

/// Announces the first parts of a large takeover while the core thread adds the next ones. It has a thread for that, because the kernel
/// carries a frame through all bridges and virtual interfaces of this host before the call returns.
///
/// Each address gets a single frame. A full announcement must follow, so failures are ignored.
pub(super) struct EarlyAnnouncer {
    parts: Sender<Vec<Frame>>,
    /// Ready when the thread has ended. Once this receiver is dropped, the thread begins no further frame.
    end: oneshot::Receiver<()>,
}

impl EarlyAnnouncer {
    pub fn start() -> EarlyAnnouncer {
        let (parts, received) = channel::<Vec<Frame>>();
        let (running, end) = oneshot::channel();
        let thread = std::thread::Builder::new().name("announcer".into()).spawn(move || {
            received
                .iter()
                .flatten()
                .take_while(|_| !running.is_closed())
                .for_each(|frame| drop(frame.send()));
        });
        thread.iter().for_each(realtime::share_with);
        EarlyAnnouncer { parts, end }
    }

    pub fn announce(&self, ids: impl Iterator<Item = VipId>, interfaces: &Interfaces) {
        let frames = ids.filter_map(|id| interfaces.vip(id)).flat_map(|vip| {
            vip.all()
                .filter_map(|address| Some(interfaces.neighbor_for(vip, address)?.announcement(address.ip())))
        });
        let _ = self.parts.send(frames.collect());
    }

    /// Waits until all frames are sent. Those that are left after [`EARLY_TIMEOUT`] are dropped, because the VIPs may soon be handed over.
    pub async fn finish(self) {
        drop(self.parts);
        let _ = tokio::time::timeout(EARLY_TIMEOUT, self.end).await;
    }
}
