//! Checks that neighbors know the new owner of a VIP: asks them something from the VIP's address, so that each answer
//! shows where the neighbor believes the VIP to be.
//!
//! The engine decides when to ask, and [`Acks`] whom to ask again. This module finds the neighbors: those that the
//! kernel knows, and those that asked for the VIP while another node owned it.

use super::interfaces::Interfaces;
use crate::config::{Address, Announce, Vip};
use crate::engine::Input;
use crate::engine::acks::{Acks, Peer, Question};
use crate::engine::addresses::Verify;
use crate::engine::time::Instant;
use crate::io::sys::clock;
use crate::io::sys::neighbor::budget;
use crate::io::sys::neighbor::{Claim, ClaimKind, Ears};
use crate::io::sys::netlink::Kernel;
use crate::io::{Inputs, locked};
use haclusterd_proto::problem::{Problem, ProblemKind};
use haclusterd_proto::{MacAddr, NodeId, VipId};
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Minimum time between two lists of an interface's neighbors. Many VIPs that are taken over at once use the same list.
const LIST_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which gateways are asked again after they have not answered in time.
const GATEWAY_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum number of neighbors that are remembered because they asked for an address, the latest ones. The limit is
/// needed because one host can pretend to be many.
const MAX_ASKERS: usize = 32;
/// Maximum number of neighbors in one round, for all VIPs together. Gateways come first.
const MAX_NEIGHBORS_PER_ROUND: usize = 256;
/// Number of neighbors that each VIP may have in a round in any case.
const MIN_NEIGHBORS_PER_VIP: usize = 4;
/// Maximum number of answers between two rounds: as many as two rounds on four interfaces can have.
const MAX_ANSWERS: usize = 1024;

/// The state of all verifications.
pub(crate) struct Verifier {
    kernel: Kernel,
    pub acks: Acks,
    /// The nodes that are real servers of each VIP. They ignore questions from an address that they have themselves.
    pub real_servers: BTreeMap<VipId, Vec<IpAddr>>,
    /// When each interface's neighbors were last listed.
    listed_at: BTreeMap<u32, Instant>,
    /// When the silent gateways were last asked again.
    repeated_at: Instant,
    responses: Arc<Mutex<Responses>>,
}

/// What the engine has requested for a VIP.
struct DueVip<'a> {
    vip: &'a Vip,
    what: Verify,
    /// The addresses for which neighbors must learn a new MAC address, each with the index of its interface.
    places: Vec<(u32, &'a Address)>,
}

/// What other tasks have found out. The core thread only looks at it before it asks again.
#[derive(Default)]
pub(crate) struct Responses {
    /// The neighbors that the kernel knows, by interface index.
    known: BTreeMap<u32, Vec<Peer>>,
    /// Number of such lists that have not arrived yet.
    awaited_lists: usize,
    /// The interfaces whose lists are needed, to find out whether it is a gateway that answers for a virtual router.
    requested_lists: BTreeSet<u32>,
    /// The neighbors that asked for a VIP's address, the latest first.
    askers: BTreeMap<IpAddr, VecDeque<Peer>>,
    /// VIP, its address, and the neighbor that answered.
    answers: Vec<(VipId, IpAddr, IpAddr)>,
    /// The MAC addresses of the other members.
    members: BTreeMap<NodeId, Vec<MacAddr>>,
    /// Number of answers that were more than [`MAX_ANSWERS`].
    dropped: u64,
}

/// Receives what one interface hears about VIPs. `watch`: the VIP of each address.
pub(crate) struct Listener {
    pub watch: BTreeMap<IpAddr, VipId>,
    /// Those of the IDs that only belong to virtual routers.
    pub routers: BTreeSet<VipId>,
    pub inputs: Inputs,
    pub responses: Arc<Mutex<Responses>>,
}

impl Ears for Listener {
    fn claim(&self, claim: Claim) {
        match self.watch.get(&claim.addr) {
            _ if claim.kind == ClaimKind::Probe => {}
            Some(vip) if self.routers.contains(vip) && !locked(&self.responses).may_be_master(&claim) => {}
            Some(vip) if claim.kind == ClaimKind::Proxy => {
                (self.inputs)(Input::ProxyAnswered { vip: *vip, mac: claim.mac });
            }
            Some(vip) => (self.inputs)(Input::AddressAnswered { vip: *vip, mac: claim.mac }),
            None => {}
        }
    }

    fn trusts(&self, mac: MacAddr) -> bool {
        locked(&self.responses).members.values().any(|macs| macs.contains(&mac))
    }

    fn answer(&self, asker: IpAddr, peer: IpAddr) {
        let Some(vip) = self.watch.get(&asker) else { return };
        let mut responses = locked(&self.responses);
        match responses.answers.len() < MAX_ANSWERS {
            true => responses.answers.push((*vip, asker, peer)),
            false => responses.dropped += 1,
        }
    }

    fn question(&self, wanted: IpAddr, peer: IpAddr, mac: MacAddr) {
        // Ignore questions that the VIP's owner asks from the VIP's address.
        if !self.watch.contains_key(&wanted) || self.watch.contains_key(&peer) {
            return;
        }
        let mut responses = locked(&self.responses);
        let askers = responses.askers.entry(wanted).or_default();
        askers.retain(|other| other.addr != peer);
        askers.truncate(MAX_ASKERS - 1);
        askers.push_front(Peer { addr: peer, mac: Some(mac), gateway: false });
    }
}

impl Verifier {
    /// `responses`: where the packet sockets record what neighbors answer and ask.
    pub(crate) fn new(kernel: Kernel, responses: Arc<Mutex<Responses>>) -> Verifier {
        Verifier {
            kernel,
            acks: Acks::default(),
            real_servers: BTreeMap::new(),
            listed_at: BTreeMap::new(),
            repeated_at: Instant::default(),
            responses,
        }
    }

    /// Notes a member's MAC addresses. Empty: it is no longer a member.
    pub(crate) fn set_member(&self, node: NodeId, macs: &[MacAddr]) {
        let members = &mut locked(&self.responses).members;
        if macs.is_empty() {
            members.remove(&node);
        } else {
            members.insert(node, macs.to_vec());
        }
    }

    /// Forgets which neighbors asked for addresses that no longer belong to a VIP.
    pub(crate) fn forget_other_addresses(&mut self, vips: &[Vip]) {
        self.real_servers.retain(|id, _| vips.iter().any(|vip| vip.id == *id && !vip.balance.is_empty()));
        let all = || vips.iter().flat_map(Vip::all).map(Address::ip);
        locked(&self.responses).askers.retain(|wanted, _| all().any(|addr| addr == *wanted));
    }

    /// A warning for each gateway that may still send the packets of VIPs to another host. A gateway in another subnet
    /// has nothing to learn, and a cloud needs no ARP.
    pub(crate) fn warnings(&self, interfaces: &Interfaces) -> Vec<Problem> {
        let mut all: BTreeMap<IpAddr, &Vip> = BTreeMap::new();
        for (vip, from, gateway) in self.acks.silent_gateways() {
            let is_near = |address: &Address| {
                let is_link_local = matches!(gateway, IpAddr::V6(addr) if addr.is_unicast_link_local());
                address.ip() == from
                    && (address.net.contains(&gateway) || (is_link_local && is_subnet(address)))
            };
            if let Some(vip) =
                interfaces.vip(vip).filter(|vip| vip.announce == Announce::Arp && vip.all().any(is_near))
            {
                all.entry(gateway).or_insert(vip);
            }
        }
        all.into_iter()
            .map(|(gateway, vip)| ProblemKind::GatewaySilent { gateway, vip: &vip.name }.into())
            .collect()
    }

    /// Number of answers that were dropped because there were too many.
    pub(crate) fn dropped(&self) -> u64 {
        locked(&self.responses).dropped
    }

    /// Begins a round. Returns the questions that must be sent now, sorted by interface.
    pub(crate) fn next_questions(&mut self, interfaces: &Interfaces) -> Vec<Question> {
        let now = clock::now();
        if now.since(self.repeated_at) >= GATEWAY_INTERVAL {
            self.repeated_at = now;
            let vips: Vec<VipId> = self.acks.silent_gateways().map(|(vip, ..)| vip).collect();
            vips.into_iter().for_each(|vip| self.acks.request(vip, Verify::Again));
        }
        let requested = std::mem::take(&mut locked(&self.responses).requested_lists);
        for ifindex in requested {
            self.list_neighbors(ifindex);
        }
        let mut due = self.acks.take_requests();
        if due.is_empty() {
            return Vec::new();
        }
        let due = interfaces.vips.iter().filter_map(|vip| {
            let what = due.remove(&vip.id)?;
            // A virtual MAC moves with the VIP, so neighbors have nothing to learn.
            let addresses = vip.all().filter(|_| vip.virtual_mac.is_none());
            let place = |address| Some((interfaces.link_of(vip, address)?.index, address));
            Some(DueVip { vip, what, places: addresses.filter_map(place).collect() })
        });
        let due: Vec<DueVip<'_>> = due.filter(|due| !due.places.is_empty()).collect();
        let answers = std::mem::take(&mut locked(&self.responses).answers);
        for (vip, asker, peer) in answers {
            self.acks.answered(vip, asker, peer);
        }
        self.add_neighbors(&due, interfaces.gateway);
        self.real_servers.iter().for_each(|(vip, addrs)| self.acks.leave_out(*vip, addrs));
        let asking = due.iter().filter(|due| due.what != Verify::End).map(|due| due.vip.id);
        let mut questions = self.acks.ask_within(&asking.collect::<Vec<_>>(), budget::room);
        for DueVip { vip, what, .. } in &due {
            if let Some(news) = self.acks.news(vip.id, *what == Verify::End) {
                tracing::info!("{}: {news}", vip.name);
            }
        }
        questions.sort_by_key(|question| question.ifindex);
        questions
    }

    /// Lists the interface's neighbors in a task of its own. On a busy host, that takes several rounds.
    fn list_neighbors(&mut self, ifindex: u32) {
        let now = clock::now();
        if self.listed_at.get(&ifindex).is_some_and(|at| now.since(*at) < LIST_INTERVAL) {
            return;
        }
        self.listed_at.insert(ifindex, now);
        locked(&self.responses).awaited_lists += 1;
        let (kernel, responses) = (self.kernel.clone(), self.responses.clone());
        tokio::spawn(async move {
            match kernel.neighbors(ifindex).await {
                Ok(known) => drop(locked(&responses).known.insert(ifindex, known)),
                Err(error) => tracing::debug!(ifindex, %error, "cannot list the neighbors"),
            }
            locked(&responses).awaited_lists -= 1;
        });
    }

    /// Adds neighbors that must be asked.
    fn add_neighbors(&mut self, due: &[DueVip<'_>], gateway: Option<IpAddr>) {
        for DueVip { vip, places, .. } in due.iter().filter(|due| due.what == Verify::Begin) {
            self.acks.begin(vip.id);
            places.iter().for_each(|(ifindex, _)| self.list_neighbors(*ifindex));
        }
        let responses = locked(&self.responses);
        if responses.awaited_lists > 0 {
            due.iter().for_each(|due| self.acks.await_neighbors(due.vip.id));
        }
        let mut all = Vec::new();
        let share = (MAX_NEIGHBORS_PER_ROUND / due.len().max(1)).max(MIN_NEIGHBORS_PER_VIP);
        for DueVip { vip, places, .. } in due.iter().filter(|due| self.acks.meets(due.vip.id)) {
            for (ifindex, address) in places {
                let peers =
                    responses.peers_of(*ifindex, address, gateway).into_iter().take(share).enumerate();
                all.extend(peers.map(|(rank, peer)| (rank, (vip.id, *ifindex, address.ip(), peer))));
            }
        }
        drop(responses);
        // The most important neighbors of all VIPs and addresses come first.
        all.sort_by_key(|(rank, _)| *rank);
        if !all.is_empty() {
            self.acks.meet(all.into_iter().map(|(_, peer)| peer));
        }
    }
}

impl Responses {
    /// Whether the claim may come from another master of a virtual router. Real servers may ask from its address, but do not
    /// answer for it. A gateway with proxy ARP may answer for any address.
    fn may_be_master(&mut self, claim: &Claim) -> bool {
        let mut known = self.known.get(&claim.ifindex).into_iter().flatten();
        if claim.kind != ClaimKind::Answer || known.any(|peer| peer.gateway && peer.mac == Some(claim.mac)) {
            return false;
        }
        // A single answer is not reported, so the list arrives in time.
        self.requested_lists.insert(claim.ifindex);
        true
    }

    /// The neighbors that have asked for a VIP's address in this subnet.
    pub(crate) fn askers_in(&self, subnet: &IpNet) -> impl Iterator<Item = Peer> {
        self.askers
            .iter()
            .filter(|(wanted, _)| subnet.contains(*wanted))
            .flat_map(|(_, askers)| askers)
            .copied()
    }

    /// The neighbors to ask about this address: first gateways, then those that asked for it, then others that the
    /// kernel knows.
    fn peers_of(&self, ifindex: u32, address: &Address, gateway: Option<IpAddr>) -> Vec<Peer> {
        let known = self.known.get(&ifindex).into_iter().flatten();
        let here: Vec<Peer> = known.filter(|peer| may_know_address(address, peer)).copied().collect();
        // If the address has no subnet, the gateway may be on another interface.
        let is_here = |addr: IpAddr| {
            is_subnet(address) && address.net.contains(&addr) && !here.iter().any(|peer| peer.addr == addr)
        };
        let unknown = gateway.filter(|addr| is_here(*addr));
        let unknown = unknown.map(|addr| Peer { addr, mac: None, gateway: true });
        let with_gateway =
            |peer: &Peer| Peer { gateway: peer.gateway || Some(peer.addr) == gateway, ..*peer };
        let here: Vec<Peer> = here.iter().map(with_gateway).collect();
        let (gateways, others): (Vec<Peer>, Vec<Peer>) = here.into_iter().partition(|peer| peer.gateway);
        let askers = self.askers.get(&address.ip()).into_iter().flatten().copied();
        unknown.into_iter().chain(gateways).chain(askers).chain(others).collect()
    }
}

/// Whether this neighbor may have the address in its cache: it is a gateway, or in the same subnet.
fn may_know_address(address: &Address, peer: &Peer) -> bool {
    let family = address.ip().is_ipv4() == peer.addr.is_ipv4();
    let link_local = matches!(peer.addr, IpAddr::V6(addr) if addr.is_unicast_link_local());
    let near = if is_subnet(address) { address.net.contains(&peer.addr) } else { !link_local };
    family && peer.addr != address.ip() && (peer.gateway || near)
}

/// Whether the address is configured with the prefix length of a subnet.
fn is_subnet(address: &Address) -> bool {
    address.net.prefix_len() < address.net.max_prefix_len()
}
