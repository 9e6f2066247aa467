//! Repeated announcements, which wait for room in the [budget](crate::io::sys::neighbor::budget) of their interface.

use super::interfaces::Interfaces;
use crate::config::Vip;
use haclusterd_proto::VipId;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;

/// Maximum number of packets on an interface between two inputs of the engine.
const SLICE: usize = 32;

#[derive(Default)]
pub(crate) struct Repeats {
    /// By the index of the interface.
    queues: BTreeMap<u32, VecDeque<(VipId, IpAddr)>>,
    waiting: BTreeSet<(VipId, IpAddr)>,
    /// The addresses whose last repetition was an ARP request. Replies take turns with those.
    requested: BTreeSet<IpAddr>,
}

impl Repeats {
    pub(crate) fn add(&mut self, vip: &Vip, interfaces: &Interfaces) {
        for address in vip.all() {
            if let Some(index) = interfaces.index_for(vip, address)
                && self.waiting.insert((vip.id, address.ip()))
            {
                self.queues.entry(index).or_default().push_back((vip.id, address.ip()));
            }
        }
    }

    /// Sends those that have room, unless the VIP has left. Returns the number of failures.
    pub(crate) fn send(&mut self, is_served: impl Fn(VipId) -> bool, interfaces: &Interfaces) -> u64 {
        let mut unsent = 0;
        for queue in self.queues.values_mut() {
            for _ in 0..SLICE {
                let Some(&(id, ip)) = queue.front() else { break };
                let vip = interfaces.vip(id).filter(|_| is_served(id));
                match vip.and_then(|vip| interfaces.neighbor_for(vip, vip.all().find(|it| it.ip() == ip)?)) {
                    Some(neighbor) if neighbor.room() == 0 => break,
                    Some(neighbor) => {
                        let as_reply = !self.requested.insert(ip) && self.requested.remove(&ip);
                        unsent += u64::from(neighbor.announce_once(ip, as_reply).is_err());
                    }
                    None => {}
                }

                queue.pop_front();
                self.waiting.remove(&(id, ip));
            }
        }
        self.queues.retain(|_, queue| !queue.is_empty());
        unsent
    }
}
