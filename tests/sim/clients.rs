//! What a host sees of its clients. It takes samples of new connections, as `src/io/host/clients.rs` does.

use crate::world::{MS, Micros, SECOND};
use haclusterd_engine::reach::Traffic;
use haclusterd_proto::VipId;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

const SAMPLE_TIME: Micros = 500 * MS;
/// Pause after a sample in which all VIPs have served a client.
const PAUSE: Micros = 2 * SECOND;

#[derive(Default)]
pub(crate) struct ClientWatcher {
    sockets: BTreeMap<SocketAddr, VipId>,
    nodes: Arc<[IpAddr]>,
    /// Each client with the socket at which it was served.
    served: BTreeSet<(IpAddr, SocketAddr)>,
    /// When the current or next sample begins. `None`: nothing is watched.
    sample_start: Option<Micros>,
    seen: BTreeMap<VipId, Traffic>,
}

impl ClientWatcher {
    /// Performs `Action::WatchClients`. Returns true if a first sample begins.
    pub fn watch(&mut self, vip: VipId, sockets: &[SocketAddr], nodes: Arc<[IpAddr]>, now: Micros) -> bool {
        self.sockets.retain(|_, other| *other != vip);
        if sockets.is_empty() {
            self.seen.remove(&vip);
            return false;
        }
        self.sockets.extend(sockets.iter().map(|socket| (*socket, vip)));
        self.nodes = nodes;
        let is_first = self.sample_start.is_none();
        self.sample_start.get_or_insert(now);
        is_first
    }

    /// Notes a connection that has arrived at this host.
    pub fn note(&mut self, client: IpAddr, server: SocketAddr, is_accepted: bool, now: Micros) {
        if self.sample_start.is_none_or(|start| now < start) {
            return;
        }
        let any = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), server.port());
        let Some(&vip) = self.sockets.get(&server).or(self.sockets.get(&any)) else { return };
        let traffic = match (is_accepted, self.nodes.contains(&client)) {
            (true, true) => Traffic::NodeServed,
            (true, false) => Traffic::ClientServed,
            (false, true) => Traffic::NodeIgnored,
            (false, false) if self.served.contains(&(client, server)) => Traffic::ClientLost,
            (false, false) => Traffic::ClientIgnored,
        };
        if traffic == Traffic::ClientServed {
            self.served.insert((client, server));
        }
        let best = self.seen.entry(vip).or_insert(traffic);
        *best = traffic.max(*best);
    }

    /// When [`ClientWatcher::end_sample`] must be called. `None`: nothing is watched.
    pub fn sample_end(&self) -> Option<Micros> {
        Some(self.sample_start? + SAMPLE_TIME)
    }

    /// Returns the traffic of the sample, and plans the next one.
    pub fn end_sample(&mut self, now: Micros) -> Vec<(VipId, Traffic)> {
        let are_served = self.sockets.values().all(|vip| self.seen.get(vip) == Some(&Traffic::ClientServed));
        let pause = if are_served { PAUSE } else { 0 };
        self.sample_start = (!self.sockets.is_empty()).then_some(now + pause);
        std::mem::take(&mut self.seen).into_iter().collect()
    }
}
