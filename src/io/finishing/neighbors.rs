//! Finds out whether this host reaches any other one on a VIP's network, before it challenges the owner's clients (P7).
//!
//! The questions never come from a VIP's address: neighbors would learn it, although the owner may still serve them.

use crate::engine::Input;
use crate::engine::acks::Question;
use crate::io::Inputs;
use crate::io::host::interfaces::Interfaces;
use crate::io::sys::neighbor::{Claim, Neighbor, NeighborError};
use crate::io::sys::netlink::Kernel;
use haclusterd_proto::cluster::Connections;
use haclusterd_proto::{MacAddr, VipId};
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

/// Maximum number of clients that are asked on an interface, and of hosts that the kernel knows.
const MAX_ASKED: usize = 8;
/// The next host is only asked after this time, because one answer is enough.
const TURN: Duration = Duration::from_millis(2);
/// Time for an answer. It ends before the engine requests the next round.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(80);

/// Carries out [`Action::ProbeNeighbors`](crate::engine::Action::ProbeNeighbors).
pub(crate) struct Neighbors {
    kernel: Kernel,
    inputs: Inputs,
    /// The latest clients of other owners on each interface. On a network without a gateway, a backup may know no other host.
    clients: BTreeMap<u32, VecDeque<IpAddr>>,
    /// The last round on each interface.
    rounds: BTreeMap<u32, JoinHandle<()>>,
}

impl Neighbors {
    pub fn new(kernel: Kernel, inputs: Inputs) -> Neighbors {
        Neighbors { kernel, inputs, clients: BTreeMap::new(), rounds: BTreeMap::new() }
    }

    /// Remembers the clients in an owner's report that are on the VIP's network.
    pub fn note_clients(&mut self, report: &Connections, interfaces: &Interfaces) {
        let Some((vip, link)) = interfaces.vip_and_link(report.vip) else { return };
        let mut subnets = own_addresses(link.index, interfaces);
        subnets.extend(vip.all().map(|address| address.net));

        let clients = self.clients.entry(link.index).or_default();
        for connection in &report.open {
            let client = connection.client.ip();
            if !clients.contains(&client) && subnets.iter().any(|net| net.contains(&client)) {
                clients.push_front(client);
                clients.truncate(MAX_ASKED);
            }
        }
    }

    /// Begins a round on the VIP's interface, unless one is under way. Its result counts for all VIPs there.
    pub fn probe(&mut self, vip: VipId, interfaces: &Interfaces) {
        let Some((vip, link)) = interfaces.vip_and_link(vip) else { return };
        let Some(mac) = link.mac else { return };
        let ifindex = link.index;
        if self.rounds.get(&ifindex).is_some_and(|round| !round.is_finished()) {
            return;
        }

        let vips = interfaces
            .vips
            .iter()
            .filter(|other| other.interface == vip.interface)
            .map(|vip| vip.id)
            .collect();
        let own = own_addresses(ifindex, interfaces);
        let mut hosts: BTreeSet<IpAddr> = self.clients.get(&ifindex).into_iter().flatten().copied().collect();
        let kernel = self.kernel.clone();
        let inputs = self.inputs.clone();
        let round = tokio::spawn(async move {
            match kernel.neighbors(ifindex).await {
                Ok(known) => hosts.extend(known.iter().take(MAX_ASKED).map(|peer| peer.addr)),
                Err(error) => tracing::debug!(ifindex, %error, "cannot list the neighbors"),
            }
            match any_answers(ifindex, mac, &own, hosts).await {
                Ok(true) => inputs(Input::NeighborAnswered(vips)),
                Ok(false) => {}
                Err(error) => tracing::debug!(%error, "cannot probe the neighbors"),
            }
        });
        self.rounds.insert(ifindex, round);
    }
}

fn own_addresses(ifindex: u32, interfaces: &Interfaces) -> Vec<IpNet> {
    interfaces.host_addresses.iter().filter(|(at, _)| *at == ifindex).map(|(_, net)| *net).collect()
}

/// Asks these hosts by ARP or neighbor solicitation. `own`: this host's addresses on the interface.
async fn any_answers(
    ifindex: u32,
    mac: MacAddr,
    own: &[IpNet],
    hosts: BTreeSet<IpAddr>,
) -> Result<bool, NeighborError> {
    if hosts.is_empty() {
        return Ok(false);
    }

    let answered = Arc::new(Notify::new());
    let notify = answered.clone();
    let neighbor =
        Neighbor::open(ifindex, mac, hosts.clone(), Arc::new(move |_: Claim| notify.notify_one()))?;
    let ask_in_turn = async {
        for to in hosts {
            // A question that cannot be sent gets no answer.
            match own.iter().find(|net| net.contains(&to)) {
                Some(net) => _ = neighbor.ask(&[Question { ifindex, from: net.addr(), to, mac: None }]),
                None => _ = neighbor.probe(to),
            }
            if tokio::time::timeout(TURN, answered.notified()).await.is_ok() {
                return;
            }
        }
        answered.notified().await;
    };
    let has_answered = tokio::time::timeout(ANSWER_TIMEOUT, ask_in_turn).await.is_ok();

    // The core thread must not wait until the kernel has closed the packet sockets.
    let sockets = neighbor.sockets();
    drop(neighbor);
    tokio::task::yield_now().await;
    tokio::task::spawn_blocking(move || drop(sockets));
    Ok(has_answered)
}
