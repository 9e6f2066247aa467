//! Verify pings: which neighbors have acknowledged where a VIP is, and which ones must be asked again.
//!
//! An announcement gets no answer, so its loss would go unnoticed. The owner therefore asks each neighbor for its hardware
//! address, with the VIP as the sender. A neighbor that answers has stored the hardware address of the VIP. Each call of
//! [`Acks::ask`] is one round for the neighbors that have not answered; `addresses` decides when. A round has a limited size, so
//! that it floods no network. Gateways come first and are asked until they answer, because many clients are behind them.

use super::Verify;
use haclusterd_proto::{MacAddr, VipId};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

/// Maximum number of questions on one interface in one round, for all VIPs together. Eight rounds reach the gateways
/// of a thousand VIPs.
pub(crate) const MAX_ROUND: usize = 128;
/// Maximum number of neighbors on one interface that are waited for, except gateways, for all VIPs together. If there
/// are many VIPs, they only ask gateways.
const MAX_OTHERS: usize = 64;
/// Number of packets for which questions leave room, so that announcements can be repeated.
const RESERVE: usize = 3;
/// Number of rounds in which neighbors are still added. Later, no more will become known.
const DISCOVERY_ROUNDS: u8 = 3;
/// Number of questions to the known hardware address of a neighbor. Later ones go to all hosts, because the address
/// may have changed.
const UNICAST_QUESTIONS: u8 = 2;
/// Maximum number of addresses in a log line.
const MAX_LOGGED_ADDRESSES: usize = 8;

/// A neighbor that may have stored the hardware address of a VIP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Its address.
    pub addr: IpAddr,
    /// Its hardware address. `None`: not known yet.
    pub mac: Option<MacAddr>,
    /// It is a gateway, so it matters more than other neighbors.
    pub gateway: bool,
}

/// A request from the VIP's address `from` for the hardware address of `to`. It goes to `mac`, or to all hosts if
/// that is `None`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Question {
    /// Number of the interface on which the question is sent.
    pub ifindex: u32,
    /// The VIP's address.
    pub from: IpAddr,
    /// The neighbor's address.
    pub to: IpAddr,
    /// The neighbor's hardware address. `None`: not known yet.
    pub mac: Option<MacAddr>,
}

/// Result of the verify pings of one VIP.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AckSummary {
    /// Number of neighbors that were asked.
    pub asked: usize,
    /// Number of neighbors that have answered for all addresses of the VIP.
    pub acked: usize,
    /// Neighbors that have not answered in time.
    pub silent: Vec<IpAddr>,
}

/// Totals since the daemon started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Questions sent.
    pub asked: u64,
    /// Questions answered.
    pub acked: u64,
    /// Neighbors that did not answer in time.
    pub silent: u64,
    /// Neighbors that were not asked, because there were too many.
    pub left_out: u64,
}

/// What one address of a VIP asks one neighbor.
#[derive(Debug)]
struct VerifyPing {
    ifindex: u32,
    from: IpAddr,
    peer: Peer,
    /// Number of questions sent.
    sent: u8,
    acked: bool,
}

/// The verify pings of one VIP since its last takeover or announcement.
#[derive(Debug, Default)]
struct VipPings {
    pings: Vec<VerifyPing>,
    rounds: u8,
    /// The result, once no more answers are waited for.
    summary: Option<AckSummary>,
    /// The result that was last logged.
    logged: Option<AckSummary>,
}

/// The verify pings of all VIPs that this node owns.
#[derive(Debug, Default)]
pub struct Acks {
    vips: BTreeMap<VipId, VipPings>,
    /// What the next round must do.
    requests: BTreeMap<VipId, Verify>,
    /// Totals since the daemon started.
    pub counts: Counts,
}

impl Acks {
    /// Records what the next round must do for a VIP. On a busy host, several requests can come before it, and a
    /// repetition must not replace a beginning or an end.
    pub fn request(&mut self, vip: VipId, what: Verify) {
        if what != Verify::Again || !self.requests.contains_key(&vip) {
            self.requests.insert(vip, what);
        }
    }

    /// Returns the requests for the round that begins now.
    pub fn take_requests(&mut self) -> BTreeMap<VipId, Verify> {
        std::mem::take(&mut self.requests)
    }

    /// Starts the verify pings of a VIP again.
    pub fn begin(&mut self, vip: VipId) {
        let logged = self.vips.remove(&vip).and_then(|vip| vip.logged);
        self.vips.insert(vip, VipPings { logged, ..VipPings::default() });
    }

    /// Ends the verify pings of a VIP that this node no longer owns.
    pub fn forget(&mut self, vip: VipId) {
        self.requests.remove(&vip);
        self.vips.remove(&vip);
    }

    /// Returns true as long as neighbors of this VIP may be added.
    #[must_use]
    pub fn meets(&self, vip: VipId) -> bool {
        self.vips.get(&vip).is_some_and(|vip_pings| vip_pings.rounds < DISCOVERY_ROUNDS)
    }

    /// Lets neighbors of this VIP be added for some more rounds, because their list is late.
    pub fn await_neighbors(&mut self, vip: VipId) {
        if let Some(vip_pings) =
            self.vips.get_mut(&vip).filter(|vip_pings| vip_pings.rounds < DISCOVERY_ROUNDS)
        {
            vip_pings.rounds = 0;
        }
    }

    /// Adds neighbors: the VIP, the interface, the address of the VIP that asks, and the neighbor. The most important
    /// ones come first.
    pub fn meet(&mut self, peers: impl IntoIterator<Item = (VipId, u32, IpAddr, Peer)>) {
        let mut others = self.others();
        for (vip, ifindex, from, peer) in peers {
            let Some(vip_pings) = self.vips.get_mut(&vip) else { continue };
            if vip_pings.knows(from, &peer) {
                // A gateway that has asked for the VIP is first known as an ordinary neighbor.
                for ping in vip_pings.pings.iter_mut().filter(|ping| ping.peer.addr == peer.addr) {
                    ping.peer.gateway |= peer.gateway;
                }
                continue;
            }
            let others = others.entry(ifindex).or_default();
            if !peer.gateway && *others >= MAX_OTHERS {
                // Neighbors can be added until the last of these rounds, so only then are they left out for good.
                self.counts.left_out += u64::from(vip_pings.rounds + 1 == DISCOVERY_ROUNDS);
                continue;
            }
            *others += usize::from(!peer.gateway);
            vip_pings.pings.push(VerifyPing { ifindex, from, peer, sent: 0, acked: false });
        }
    }

    /// Number of neighbors that are waited for on each interface, without gateways.
    fn others(&self) -> BTreeMap<u32, usize> {
        let mut others = BTreeMap::new();
        for ping in self.vips.values().flat_map(|vip_pings| &vip_pings.pings) {
            if !ping.peer.gateway && !ping.acked {
                *others.entry(ping.ifindex).or_default() += 1;
            }
        }
        others
    }

    /// The questions of the next round of these VIPs: first to gateways, then to the neighbors that were asked least.
    pub fn ask(&mut self, due_vips: &[VipId]) -> Vec<Question> {
        self.ask_within(due_vips, |_| usize::MAX)
    }

    /// Like [`Acks::ask`]. `room`: how many packets may be sent on an interface.
    pub fn ask_within(&mut self, due_vips: &[VipId], room: impl Fn(u32) -> usize) -> Vec<Question> {
        let mut due = Vec::new();
        for vip in due_vips {
            let Some(vip_pings) = self.vips.get_mut(vip) else { continue };
            vip_pings.rounds = vip_pings.rounds.saturating_add(1);
            let open = vip_pings.pings.iter().enumerate().filter(|(_, ping)| !ping.acked);
            due.extend(open.map(|(at, ping)| (!ping.peer.gateway, ping.sent, *vip, at)));
        }
        due.sort_by_key(|(other, times, ..)| (*other, *times));
        let mut used: BTreeMap<u32, usize> = BTreeMap::new();
        let mut questions = Vec::new();
        for (_, _, vip, at) in due {
            let has_ended = self.vips.get(&vip).is_some_and(|vip_pings| vip_pings.summary.is_some());
            let Some(ping) = self.vips.get_mut(&vip).and_then(|vip_pings| vip_pings.pings.get_mut(at)) else {
                continue;
            };
            let used = used.entry(ping.ifindex).or_default();
            // A gateway's first question goes before the repeated announcements, and so does one after their end.
            let is_urgent = ping.peer.gateway && (ping.sent == 0 || has_ended);
            let reserve = if is_urgent { 0 } else { RESERVE };
            if *used < room(ping.ifindex).saturating_sub(reserve).min(MAX_ROUND) {
                *used += 1;
                questions.push(ping.next_question());
            }
        }
        self.counts.asked += questions.len() as u64;
        questions
    }

    /// Asks the host with these addresses no longer. It finishes connections of the VIP, and so has the VIP itself: it cannot
    /// answer the VIP.
    pub fn leave_out(&mut self, vip: VipId, addrs: &[IpAddr]) {
        let Some(vip_pings) = self.vips.get_mut(&vip) else { return };
        let is_named = |peer: &Peer| addrs.contains(&peer.addr);
        let peers = vip_pings.pings.iter().map(|ping| &ping.peer);
        let macs: Vec<MacAddr> = peers.filter(|peer| is_named(peer)).filter_map(|peer| peer.mac).collect();
        let is_of_host = |peer: &Peer| is_named(peer) || peer.mac.is_some_and(|mac| macs.contains(&mac));
        vip_pings.pings.retain(|ping| !is_of_host(&ping.peer));
    }

    /// Notes that the neighbor `peer` has answered the VIP's address `from`. That only counts if it was asked since
    /// [`Acks::begin`], because another host may have announced the VIP after an earlier question.
    pub fn answered(&mut self, vip: VipId, from: IpAddr, peer: IpAddr) {
        let Some(vip_pings) = self.vips.get_mut(&vip) else { return };
        let open = |ping: &&mut VerifyPing| {
            ping.sent > 0 && !ping.acked && (ping.from, ping.peer.addr) == (from, peer)
        };
        if let Some(ping) = vip_pings.pings.iter_mut().find(open) {
            ping.acked = true;
            self.counts.acked += 1;
        }
        let is_complete = vip_pings.pings.iter().all(|ping| ping.acked || ping.peer.addr != peer);
        if let Some(summary) = vip_pings.summary.as_mut().filter(|_| is_complete) {
            let was_silent = vip_pings.pings.iter().any(|ping| ping.peer.addr == peer);
            summary.silent.retain(|silent| !was_silent || *silent != peer);
            summary.acked = summary.asked - summary.silent.len();
        }
    }

    /// The gateways that have not answered in time or since then: the VIP, the address that asks, and the gateway.
    pub fn silent_gateways(&self) -> impl Iterator<Item = (VipId, IpAddr, IpAddr)> {
        let ended = self.vips.iter().filter(|(_, vip_pings)| vip_pings.summary.is_some());
        ended.flat_map(|(vip, vip_pings)| {
            vip_pings.pings.iter().filter(|ping| !ping.acked).map(|ping| (*vip, ping.from, ping.peer.addr))
        })
    }

    /// The result for a VIP so far. `None`: this node does not own it.
    #[must_use]
    pub fn summary(&self, vip: VipId) -> Option<AckSummary> {
        let vip_pings = self.vips.get(&vip)?;
        Some(
            vip_pings
                .summary
                .clone()
                .unwrap_or_else(|| AckSummary { silent: Vec::new(), ..vip_pings.result() }),
        )
    }

    /// The result for a VIP, if it must be logged: all neighbors have answered, or no more answers are waited for
    /// (`end`). The same result is not logged twice.
    pub fn news(&mut self, vip: VipId, end: bool) -> Option<AckSummary> {
        let vip_pings = self.vips.get_mut(&vip)?;
        let all_acked = vip_pings.rounds >= DISCOVERY_ROUNDS && vip_pings.pings.iter().all(|ping| ping.acked);
        if vip_pings.summary.is_some() || !(all_acked || end) {
            return None;
        }
        let summary = vip_pings.result();
        self.counts.silent += summary.silent.len() as u64;
        // Many clients are behind a gateway, so it is asked until it answers.
        vip_pings.pings.retain(|ping| ping.peer.gateway && !ping.acked && ping.sent > 0);
        vip_pings.pings.shrink_to_fit();
        vip_pings.summary = Some(summary.clone());
        let news = summary.asked > 0 && vip_pings.logged.as_ref() != Some(&summary);
        vip_pings.logged = Some(summary.clone());
        news.then_some(summary)
    }
}

impl VipPings {
    /// Returns true if the address `from` already asks this neighbor.
    ///
    /// Addresses with the same hardware address belong to one host, which is asked once. A gateway is always asked.
    fn knows(&self, from: IpAddr, peer: &Peer) -> bool {
        let same = |other: &Peer| {
            other.addr == peer.addr || (peer.mac.is_some() && peer.mac == other.mac && !peer.gateway)
        };
        self.pings.iter().any(|ping| ping.from == from && same(&ping.peer))
    }

    /// The result so far. A neighbor has acknowledged the VIP if it has answered all of the VIP's addresses.
    /// Neighbors that could not be asked do not count.
    fn result(&self) -> AckSummary {
        let asked = || self.pings.iter().filter(|ping| ping.sent > 0);
        let all: BTreeSet<IpAddr> = asked().map(|ping| ping.peer.addr).collect();
        let silent: BTreeSet<IpAddr> =
            asked().filter(|ping| !ping.acked).map(|ping| ping.peer.addr).collect();
        let acked = all.len() - silent.len();
        AckSummary { asked: all.len(), acked, silent: silent.into_iter().collect() }
    }
}

impl VerifyPing {
    fn next_question(&mut self) -> Question {
        let mac = self.peer.mac.filter(|_| self.sent < UNICAST_QUESTIONS);
        self.sent = self.sent.saturating_add(1);
        Question { ifindex: self.ifindex, from: self.from, to: self.peer.addr, mac }
    }
}

impl fmt::Display for AckSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let AckSummary { asked, acked, silent } = self;
        let neighbors = if *asked == 1 { "neighbor" } else { "neighbors" };
        write!(f, "{acked} of {asked} {neighbors} acknowledged its location")?;
        let named: Vec<String> = silent.iter().take(MAX_LOGGED_ADDRESSES).map(IpAddr::to_string).collect();
        match silent.len() - named.len() {
            _ if silent.is_empty() => Ok(()),
            0 => write!(f, "; no answer from {}", named.join(", ")),
            more => write!(f, "; no answer from {} and {more} more", named.join(", ")),
        }
    }
}

#[cfg(test)]
mod tests;
