//! The addresses of the members: from their records and connections, and from the state directory after a restart.

use crate::config;
use crate::daemon::start::Start;
use crate::io::cluster::quic::{Path, Peer, Transport};
use crate::io::cluster::state;
use crate::io::locked;
use crate::io::sys::local;
use haclusterd_proto::NodeId;
use haclusterd_proto::member::MemberRecord;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

/// Knows the address of each member, and tells the transport which connections to keep.
pub(in crate::daemon) struct Directory {
    node: NodeId,
    /// This node's own address.
    me: SocketAddr,
    my_second: Option<SocketAddr>,
    /// This node's table `[node]`, which has the seeds.
    own: Mutex<config::Node>,
    /// The addresses that the seeds' names had at the last lookup.
    named: Mutex<Vec<SocketAddr>>,
    /// A removed node that may go on as a second cluster, and its last address.
    rival: Mutex<Option<(NodeId, SocketAddr)>>,
    state_dir: PathBuf,
    transport: Transport,
    members: Mutex<BTreeMap<NodeId, Entry>>,
    /// The second address of each member that has one. It can arrive before the member's record.
    seconds: Mutex<BTreeMap<NodeId, SocketAddr>>,
    file: Arc<PeersFile>,
    /// Nodes that have left the cluster for good, and are still in the cluster document.
    left: Mutex<BTreeSet<NodeId>>,
    /// The numbers of each node's last two starts that this node has heard of, the latest one first.
    generations: Mutex<BTreeMap<NodeId, (u64, u64)>>,
    /// This node is leaving the cluster for good.
    pub leaving: Arc<AtomicBool>,
    /// This node was removed from the cluster, so the other nodes refuse its connections.
    pub removed: AtomicBool,
}

/// Lets the latest addresses be written last, although several threads write.
#[derive(Default)]
struct PeersFile {
    unwritten: Mutex<Option<Vec<(NodeId, SocketAddr)>>>,
    writing: Mutex<()>,
}

struct Entry {
    addr: SocketAddr,
    /// `None`: no record of this member has arrived since the start.
    dial_key: Option<[u8; 16]>,
}

impl Directory {
    pub(in crate::daemon) fn new(start: &Start, transport: Transport) -> Directory {
        transport.set_voters(&start.cluster.newest.document.voters.voters);

        let (mut members, mut seconds) = (BTreeMap::new(), BTreeMap::new());
        for (node, addr) in state::load_peers(&start.options.state_dir) {
            if let Some(earlier) = members.insert(node, Entry { addr, dial_key: None }) {
                seconds.insert(node, earlier.addr);
            }
        }
        Directory {
            node: start.identity.node,
            me: start.config.node.listen,
            my_second: start.config.node.second_listen,
            own: Mutex::new(start.config.node.clone()),
            named: Mutex::default(),
            rival: Mutex::default(),
            state_dir: start.options.state_dir.clone(),
            transport,
            members: Mutex::new(members),
            seconds: Mutex::new(seconds),
            file: Arc::default(),
            left: Mutex::default(),
            generations: Mutex::default(),
            leaving: Arc::default(),
            removed: AtomicBool::new(false),
        }
    }

    pub(in crate::daemon) fn addresses(&self) -> Vec<SocketAddr> {
        locked(&self.members).values().map(|entry| entry.addr).collect()
    }

    pub(in crate::daemon) fn address_of(&self, node: NodeId) -> Option<SocketAddr> {
        locked(&self.members).get(&node).map(|entry| entry.addr)
    }

    pub(in crate::daemon) fn own_addresses(&self) -> (SocketAddr, Option<SocketAddr>) {
        (self.me, self.my_second)
    }

    /// Whether the cluster knows this node by that address.
    pub(in crate::daemon) fn is_own(&self, ip: std::net::IpAddr) -> bool {
        let (first, second) = self.own_addresses();
        second.into_iter().chain([first]).any(|own| own.ip() == ip)
    }

    pub(in crate::daemon) fn second_of(&self, node: NodeId) -> Option<SocketAddr> {
        locked(&self.seconds).get(&node).copied()
    }

    /// The second addresses of this node and of the other members.
    pub(in crate::daemon) fn second_addresses(&self) -> Vec<SocketAddr> {
        let others: Vec<_> = locked(&self.members).keys().filter_map(|node| self.second_of(*node)).collect();
        self.my_second.into_iter().chain(others).collect()
    }

    /// Applies what members have said about their second addresses.
    pub(in crate::daemon) fn update_second_addresses(&self, named: &BTreeMap<NodeId, Option<SocketAddr>>) {
        let mut seconds = locked(&self.seconds);
        let mut has_changed = false;
        for (node, second) in named {
            let old = match second {
                Some(second) => seconds.insert(*node, *second),
                None => seconds.remove(node),
            };
            has_changed |= old != *second;
        }
        drop(seconds);
        if has_changed {
            self.update_connections();
            self.store();
        }
    }

    pub(in crate::daemon) fn reconfigure(&self, own: &config::Node) {
        locked(&self.own).clone_from(own);
        self.update_connections();
    }

    pub(in crate::daemon) fn own(&self) -> config::Node {
        locked(&self.own).clone()
    }

    /// Sets the addresses of the seeds' names.
    pub(in crate::daemon) fn set_named(&self, addresses: Vec<SocketAddr>) {
        *locked(&self.named) = addresses;
        self.update_connections();
    }

    pub(in crate::daemon) fn rival(&self) -> Option<(NodeId, SocketAddr)> {
        *locked(&self.rival)
    }

    /// Keeps the address of this node after its removal.
    pub(in crate::daemon) fn set_rival(&self, node: Option<NodeId>) {
        let known = self.rival();
        *locked(&self.rival) =
            node.and_then(|node| self.address_of(node).map(|address| (node, address)).or(known));
    }

    /// The nodes that have left the cluster for good since this one started.
    pub(in crate::daemon) fn left(&self) -> Vec<NodeId> {
        locked(&self.left).iter().copied().collect()
    }

    /// Returns true if this node has heard of a start of `node` that happened after `last`, but is not the start
    /// `generation`.
    pub(in crate::daemon) fn has_other_start(&self, node: NodeId, generation: u64, last: u64) -> bool {
        let generations = locked(&self.generations);
        let starts = generations.get(&node).map_or([0; 2], |(latest, before)| [*latest, *before]);
        starts.into_iter().any(|start| start > last && start != generation)
    }

    /// Updates the author's address from its verified record. If the author has left, its entry is removed.
    pub(in crate::daemon) fn update(&self, record: &MemberRecord) {
        let mut generations = locked(&self.generations);
        let (latest, before) = generations.entry(record.node).or_default();
        if record.generation > *latest {
            (*latest, *before) = (record.generation, *latest);
        }
        drop(generations);
        let mut members = locked(&self.members);
        let old = members.get(&record.node).map(|entry| (entry.addr, entry.dial_key));
        if record.leaving {
            members.remove(&record.node);
            locked(&self.left).insert(record.node);
        } else {
            members.insert(record.node, Entry { addr: record.addr, dial_key: Some(record.dial_key) });
        }
        let new = members.get(&record.node).map(|entry| (entry.addr, entry.dial_key));
        drop(members);
        if old != new {
            self.update_connections();
        }
        // Only addresses are stored. The dial keys arrive again after each start of this node.
        if old.map(|(addr, _)| addr) != new.map(|(addr, _)| addr) {
            self.store();
        }
    }

    /// Removes nodes that are no longer members. If this node is one of them, it connects to no other node any more.
    pub(in crate::daemon) fn remove_nodes(&self, nodes: &[NodeId]) {
        self.removed.fetch_or(nodes.contains(&self.node), Ordering::Relaxed);
        locked(&self.members).retain(|node, _| !nodes.contains(node));
        self.update_connections();
        self.store();
    }

    /// Tells the transport to keep a connection to each member on each path, and to each seed.
    pub(in crate::daemon) fn update_connections(&self) {
        if self.removed.load(Ordering::Relaxed) {
            return self.transport.set_peers(&[]);
        }
        let mut seeds = locked(&self.own).seeds.clone();
        seeds.extend(locked(&self.named).iter());
        let mut peers = Vec::new();
        for (node, entry) in locked(&self.members).iter() {
            let second = self.my_second.and(self.second_of(*node)).map(|addr| (Path::Second, addr));
            for (path, addr) in [(Path::First, entry.addr)].into_iter().chain(second) {
                let is_seed = seeds.contains(&addr);
                peers.push(Peer { node: Some(*node), addr, dial_key: entry.dial_key, path, is_seed });
            }
        }
        for seed in seeds {
            if peers.iter().any(|peer| peer.addr == seed) {
                continue;
            }
            // A seed can be either address of a node.
            peers.push(Peer::at(seed));
            if self.my_second.is_some_and(|own| local::is_source_to(own.ip(), seed.ip())) {
                peers.push(Peer { path: Path::Second, ..Peer::at(seed) });
            }
        }
        self.transport.set_peers(&peers);
    }

    /// A member with two addresses has two entries. The first address comes last.
    fn store(&self) {
        let mut peers = Vec::from_iter(self.rival());
        for (node, entry) in locked(&self.members).iter() {
            peers.extend(self.second_of(*node).into_iter().chain([entry.addr]).map(|addr| (*node, addr)));
        }
        *locked(&self.file.unwritten) = Some(peers);
        let (state_dir, file) = (self.state_dir.clone(), self.file.clone());
        tokio::task::spawn_blocking(move || {
            let _writing = locked(&file.writing);
            let Some(peers) = locked(&file.unwritten).take() else { return };
            if let Err(error) = state::store_peers(&state_dir, &peers) {
                tracing::warn!("cannot store the members' addresses: {error}");
            }
        });
    }
}
