//! Finds out whether this host reaches the gateway, or any other host on a VIP's network (P7).
//!
//! Only the answer to a unicast counts, because a switch with EVPN answers broadcasts itself, even without its uplink. A broadcast only
//! finds the MAC address. The questions never come from a VIP's address: neighbors would learn it, although the owner may still serve them.

use super::interfaces::{Interfaces, Link};
use crate::engine::Input;
use crate::engine::acks::Question;
use crate::io::sys::neighbor::{Claim, Neighbor, broadcasts, source};
use crate::io::sys::netlink::Kernel;
use crate::io::{Inputs, locked};
use haclusterd_proto::cluster::Connections;
use haclusterd_proto::{MacAddr, VipId};
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

/// Maximum number of clients that are remembered for an interface, and of hosts that are taken from the kernel.
const MAX_KNOWN: usize = 8;
/// Maximum number of questions in a round without an answer. A switch may only take 15 packets a second.
const MAX_QUESTIONS: usize = 3;
/// The next question waits this long, because one answer is enough.
const TURN: Duration = Duration::from_millis(15);
/// Time for an answer to the last question.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(300);
/// After a pause of this length, earlier misses no longer decide which neighbors are asked first.
const MEMORY_TIME: Duration = Duration::from_secs(5);
/// With more hosts, all results are forgotten.
const MAX_RESULTS: usize = 1024;

/// Carries out [`Action::ProbeGateway`](crate::engine::Action::ProbeGateway) and
/// [`Action::ProbeNeighbors`](crate::engine::Action::ProbeNeighbors).
pub(crate) struct Prober {
    kernel: Kernel,
    inputs: Inputs,
    results: Results,
    /// The latest clients of other owners on each interface. On a network without a gateway, a backup may know no other host.
    clients: BTreeMap<u32, VecDeque<IpAddr>>,
    /// The last round among the neighbors on each interface, and when it began.
    rounds: BTreeMap<u32, (JoinHandle<()>, Instant)>,
}

/// By interface and address.
type Results = Arc<Mutex<BTreeMap<(u32, IpAddr), Record>>>;

/// What earlier rounds have shown of a host.
#[derive(Clone, Copy, Default)]
struct Record {
    mac: Option<MacAddr>,
    /// Rounds in a row without its answer to a unicast.
    misses: u32,
    has_answered_unicast: bool,
}

/// A host, and its MAC address if that is known.
type Host = (IpAddr, Option<MacAddr>);

impl Prober {
    pub(crate) fn new(kernel: Kernel, inputs: Inputs) -> Prober {
        Prober {
            kernel,
            inputs,
            results: Results::default(),
            clients: BTreeMap::new(),
            rounds: BTreeMap::new(),
        }
    }

    /// Remembers the clients in an owner's report that are on the VIP's network.
    pub(crate) fn note_clients(&mut self, report: &Connections, interfaces: &Interfaces) {
        let Some((vip, link)) = interfaces.vip_and_link(report.vip) else { return };
        let own = interfaces.host_addresses.iter().filter(|(at, _)| *at == link.index);
        let subnets: Vec<IpNet> =
            own.map(|(_, net)| *net).chain(vip.all().map(|address| address.net)).collect();

        let clients = self.clients.entry(link.index).or_default();
        for connection in &report.open {
            let client = connection.client.ip();
            if !clients.contains(&client) && subnets.iter().any(|net| net.contains(&client)) {
                clients.push_front(client);
                clients.truncate(MAX_KNOWN);
            }
        }
    }

    /// Asks for the gateway on all interfaces with VIPs.
    pub(crate) fn probe_gateway(&self, interfaces: &Interfaces) {
        let Some(gateway) = interfaces.gateway else { return };
        for link in interfaces.links.values().filter(|link| link.neighbor.is_some()) {
            let Some(round) = self.round(link, interfaces, Input::GatewayAnswered) else { continue };

            // A gateway that ignores unicasts must not forbid all takeovers.
            let trusts_broadcast = !round.record(gateway).has_answered_unicast;
            tokio::spawn(round.run(vec![(gateway, None)], trusts_broadcast));
        }
    }

    /// Begins a round on the VIP's interface, unless one is under way. Its result counts for all VIPs there.
    pub(crate) fn probe_neighbors(&mut self, vip: VipId, interfaces: &Interfaces) {
        let Some((vip, link)) = interfaces.vip_and_link(vip) else { return };
        match self.rounds.get(&link.index) {
            Some((round, _)) if !round.is_finished() => return,
            Some((_, began)) if began.elapsed() >= MEMORY_TIME => self.forget_misses(link.index),
            _ => {}
        }

        let vips = interfaces.vips.iter().filter(|other| other.interface == vip.interface);
        let answer = Input::NeighborAnswered(vips.map(|vip| vip.id).collect());
        // Only routes lead to such an interface, so there is nothing to find out.
        if !link.arp {
            return (self.inputs)(answer);
        }

        let Some(round) = self.round(link, interfaces, answer) else { return };
        let clients = self.clients.get(&link.index).cloned().unwrap_or_default();
        // The other voter may answer for these.
        let taken: BTreeSet<IpAddr> = interfaces.vips.iter().flat_map(|vip| vip.ips()).collect();
        let kernel = self.kernel.clone();
        let task = tokio::spawn(async move {
            let mut hosts = neighbors(&kernel, round.ifindex, clients).await;
            hosts.retain(|(addr, _)| !taken.contains(addr));
            round.run(hosts, false).await;
        });
        self.rounds.insert(link.index, (task, Instant::now()));
    }

    fn forget_misses(&self, ifindex: u32) {
        for ((at, _), record) in locked(&self.results).iter_mut() {
            if *at == ifindex {
                record.misses = 0;
            }
        }
    }

    fn round(&self, link: &Link, interfaces: &Interfaces, answer: Input) -> Option<Round> {
        let own = interfaces.host_addresses.iter().filter(|(at, _)| *at == link.index);
        Some(Round {
            ifindex: link.index,
            mac: link.mac?,
            own: own.map(|(_, net)| *net).collect(),
            results: self.results.clone(),
            inputs: self.inputs.clone(),
            answer,
        })
    }
}

/// The hosts that are most likely to answer come first: gateways, the latest client, and then those that the kernel has used last.
async fn neighbors(kernel: &Kernel, ifindex: u32, mut clients: VecDeque<IpAddr>) -> Vec<Host> {
    let mut known = kernel.neighbors(ifindex).await.unwrap_or_else(|error| {
        tracing::debug!(ifindex, %error, "cannot list the neighbors");
        Vec::new()
    });
    known.truncate(MAX_KNOWN);
    clients.retain(|client| !known.iter().any(|peer| peer.addr == *client));

    let gateways = known.iter().take_while(|peer| peer.gateway).count();
    let mut hosts: Vec<Host> = known.iter().map(|peer| (peer.addr, peer.mac)).collect();
    if let Some(latest) = clients.pop_front() {
        hosts.insert(gateways, (latest, None));
    }
    hosts.extend(clients.into_iter().map(|client| (client, None)));
    hosts
}

/// A few questions on one interface, until a host answers.
struct Round {
    ifindex: u32,
    mac: MacAddr,
    own: Vec<IpNet>,
    results: Results,
    inputs: Inputs,
    /// What the engine gets then.
    answer: Input,
}

impl Round {
    /// `trusts_broadcast`: the answer to a broadcast counts too.
    async fn run(self, hosts: Vec<Host>, trusts_broadcast: bool) {
        let questions = plan(hosts, |addr| self.record(addr));
        if questions.is_empty() {
            return;
        }

        let (sender, mut claims) = mpsc::channel(4 * MAX_QUESTIONS);
        let ears = Arc::new(move |claim: Claim| _ = sender.try_send(claim));
        let watch = questions.iter().map(|(addr, _)| *addr).collect();
        match Neighbor::open(self.ifindex, self.mac, watch, ears) {
            Ok(neighbor) => self.ask_in_turn(&neighbor, &questions, &mut claims, trusts_broadcast).await,
            Err(error) => tracing::debug!(%error, "cannot probe the neighbors"),
        }
    }

    async fn ask_in_turn(
        &self,
        neighbor: &Neighbor,
        questions: &[Host],
        claims: &mut mpsc::Receiver<Claim>,
        trusts_broadcast: bool,
    ) {
        let began = std::time::Instant::now();
        let (mut asked, mut answers) = (BTreeSet::new(), BTreeMap::<IpAddr, usize>::new());
        for (turn, &(addr, mac)) in (1..).zip(questions) {
            if asked.insert(addr) {
                self.update(addr, |record| record.misses = record.misses.saturating_add(1));
            }
            self.ask(neighbor, addr, mac);

            let mut end = Instant::now() + if turn == questions.len() { ANSWER_TIMEOUT } else { TURN };
            while let Ok(Some(claim)) = timeout_at(end, claims.recv()).await {
                if !claim.is_answer(self.source_for(claim.addr)) {
                    continue;
                }

                // Other rounds and other parts of the daemon send broadcasts too.
                let count = answers.entry(claim.addr).or_default();
                *count += 1;
                let mac = Some(claim.mac);
                if *count > broadcasts::count_since(began, self.ifindex, claim.addr) {
                    self.update(claim.addr, |record| {
                        *record = Record { mac, misses: 0, has_answered_unicast: true }
                    });
                    return (self.inputs)(self.answer.clone());
                }

                if trusts_broadcast {
                    (self.inputs)(self.answer.clone());
                }
                self.update(claim.addr, |record| {
                    record.has_answered_unicast &= record.mac == mac;
                    record.mac = mac;
                });
                self.ask(neighbor, claim.addr, mac);
                end = end.max(Instant::now() + TURN);
            }
        }
    }

    /// A question that cannot be sent gets no answer.
    fn ask(&self, neighbor: &Neighbor, to: IpAddr, mac: Option<MacAddr>) {
        match (self.source_for(to), mac) {
            (Some(from), _) => _ = neighbor.ask(&[Question { ifindex: self.ifindex, from, to, mac }]),
            (None, Some(mac)) => _ = neighbor.probe_host(to, mac),
            (None, None) => _ = neighbor.probe(to),
        }
    }

    fn source_for(&self, to: IpAddr) -> Option<IpAddr> {
        source::choose(self.own.iter().copied(), self.mac, to)
    }

    fn record(&self, addr: IpAddr) -> Record {
        locked(&self.results).get(&(self.ifindex, addr)).copied().unwrap_or_default()
    }

    fn update(&self, addr: IpAddr, change: impl FnOnce(&mut Record)) {
        let mut results = locked(&self.results);
        if results.len() >= MAX_RESULTS {
            results.clear();
        }
        change(results.entry((self.ifindex, addr)).or_default());
    }
}

/// The questions of a round, each with the MAC address to which it goes. Hosts that have not answered lately wait for their turn.
fn plan(mut hosts: Vec<Host>, record_of: impl Fn(IpAddr) -> Record) -> Vec<Host> {
    hosts.sort_by_key(|(addr, _)| record_of(*addr).misses);
    hosts.truncate(MAX_QUESTIONS);

    // A host may have another MAC address by now. The gateway is asked often, so it only gets one question after a miss.
    let (is_single, is_full) = (hosts.len() == 1, hosts.len() == MAX_QUESTIONS);
    for (addr, mac) in &mut hosts {
        let record = record_of(*addr);
        let is_doubted = record.misses % 2 == 1 || (record.misses > 0 && !record.has_answered_unicast);
        let must_refresh = is_doubted && (is_single || is_full);
        *mac = record.mac.or(*mac).filter(|_| !must_refresh);
    }
    if is_single && record_of(hosts[0].0).misses > 0 {
        return hosts;
    }

    let known: Vec<Host> = hosts.iter().copied().filter(|(_, mac)| mac.is_some()).collect();
    if is_single {
        hosts.extend(&known);
    }
    hosts.extend(known.iter().map(|(addr, _)| (*addr, None)));
    hosts.truncate(MAX_QUESTIONS);
    hosts
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAC: Option<MacAddr> = Some(MacAddr([2, 0, 0, 0, 0, 1]));

    fn addr(host: u8) -> IpAddr {
        [10, 0, 0, host].into()
    }

    #[test]
    fn single_host_gets_unicasts_before_a_broadcast() {
        let known = |_| Record { mac: MAC, ..Record::default() };
        assert_eq!(plan(vec![(addr(1), None)], known), [(addr(1), MAC), (addr(1), MAC), (addr(1), None)]);
        assert_eq!(plan(vec![(addr(1), None)], |_| Record::default()), [(addr(1), None)]);
    }

    #[test]
    fn silent_gateway_gets_a_broadcast_and_a_unicast_in_turns() {
        for (misses, mac) in [(1, None), (2, MAC), (3, None)] {
            let record = |_| Record { mac: MAC, misses, has_answered_unicast: true };
            assert_eq!(plan(vec![(addr(1), None)], record), [(addr(1), mac)]);
        }
    }

    #[test]
    fn silent_hosts_take_turns_and_are_refreshed() {
        let hosts = Vec::from_iter((1..=4).map(|host| (addr(host), MAC)));
        let first_three_missed = |host| Record { misses: u32::from(host != addr(4)), ..Record::default() };
        assert_eq!(plan(hosts, first_three_missed), [(addr(4), MAC), (addr(1), None), (addr(2), None)]);
    }
}
