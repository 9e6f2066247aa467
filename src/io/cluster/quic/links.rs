//! The open connections of each node, the one to write to first.
//!
//! How that one is chosen, on each path:
//! 1. The newest connection wins. A process that restarts opens a new connection while its old one still seems to be
//!    open.
//! 2. If two nodes dial each other within one second, each may see the two connections open in a different order.
//!    Both then use the connection that the node with the smaller ID has dialed.
//!
//! Rule 2 only applies to connections with different dialers. A node dials again only after it has lost its
//! connection, so the older of two connections with the same dialer is dead.
//!
//! If a node dies and returns within that second, rule 2 may choose its dead connection. The first packet on it is
//! then answered with a stateless reset, which ends it.
//!
//! Both ends read all connections, so nothing is lost while they choose different ones.

use super::link::Link;
use super::paths::{Frame, NUMBER_LEN, Numbers, Silence, is_same_address};
use super::{Event, Path, Shared, code, locked};
use crate::io::cluster::identity::tls;
use haclusterd_proto::{Level, NodeId};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// Maximum number of connections to one node on each path: one dialed by each side, and the dead ones of a peer that has
/// restarted.
const MAX_PER_NODE: usize = 4;
/// Maximum number of connections on each path: two for each member of the largest cluster, and as many dead ones. The memory that
/// each uses is limited by its buffers and its queue.
const MAX_CONNECTIONS: usize = 512;
/// Connections that open within this time may have been dialed at the same time. Handshakes on a LAN take much less.
const SIMULTANEOUS_DIAL_WINDOW: Duration = Duration::from_secs(1);

/// All open connections of the transport.
#[derive(Default)]
pub(super) struct Links {
    table: Mutex<Table>,
    /// Locked from a change of the table until its event has been reported, so that the last `Up` or `Down` is always
    /// correct. The table itself is unlocked by then: the receiver of an event may send.
    order: Mutex<()>,
    changed: watch::Sender<()>,
    second_addresses: watch::Sender<BTreeMap<NodeId, Option<SocketAddr>>>,
}

#[derive(Default)]
struct Table {
    nodes: HashMap<NodeId, Vec<Link>>,
    /// Outlasts the node's connections, because a copy of a message can arrive on a later one.
    numbers: HashMap<NodeId, Numbers>,
    /// Begins again with each new connection of the node.
    silence: HashMap<NodeId, Silence>,
    /// Nodes that were removed from the cluster while the daemon ran.
    forbidden: HashSet<NodeId>,
}

/// Why a connection was not accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("that node was removed from the cluster")]
    Forbidden,
    #[error("there are too many connections")]
    Full,
    #[error("the release of that node is older than {}", Level::OLDEST_RELEASE)]
    TooOld,
}

/// Decides which of a node's connections is written to.
#[derive(Debug, Clone, Copy)]
pub(super) struct Origin {
    pub dialer: NodeId,
    pub since: Instant,
}

impl Origin {
    /// Returns true if this connection is still preferred after `newer` has opened.
    fn is_preferred_to(self, newer: Origin) -> bool {
        let apart = newer.since.saturating_duration_since(self.since);
        apart < SIMULTANEOUS_DIAL_WINDOW && self.dialer < newer.dialer
    }
}

impl Links {
    /// Adds a connection, and reports the node as connected if it is its first one.
    pub(crate) fn insert(&self, shared: &Shared, link: &Link) -> Result<(), Refusal> {
        let _order = locked(&self.order);
        let first = locked(&self.table).insert(link)?;
        self.publish_second_address(link.node);
        self.changed.send_replace(());
        if first {
            tracing::info!(node = %link.node.short(), addr = %link.addr, "connected");
            shared.emit(Event::Up { node: link.node, role: link.role, addr: link.addr });
        }
        shared.emit(Event::Level { node: link.node, level: tls::level_of(&link.connection) });
        Ok(())
    }

    /// Removes a connection, and reports the node as disconnected if it was its last one.
    pub(crate) fn remove(&self, shared: &Shared, link: &Link, reason: String) {
        let _order = locked(&self.order);
        let last = locked(&self.table).remove(link);
        self.publish_second_address(link.node);
        self.changed.send_replace(());
        if last {
            tracing::info!(node = %link.node.short(), addr = %link.addr, %reason, "disconnected");
            shared.emit(Event::Down { node: link.node, reason });
        }
    }

    /// Notes a datagram or a stream that has arrived. Returns the offset at which its message for the daemon begins.
    /// `None`: it has none, or another path has delivered it.
    pub(crate) fn receive(&self, link: &Link, bytes: &[u8]) -> Option<usize> {
        let frame = Frame::of(bytes);
        let mut table = locked(&self.table);
        table.silence.entry(link.node).or_default().arrived(link.path, Instant::now());
        match frame {
            Frame::Plain => Some(0),
            Frame::Numbered(number) => {
                table.numbers.entry(link.node).or_default().is_new(number).then_some(NUMBER_LEN)
            }
            Frame::Addresses(addresses) => {
                drop(table);
                if link.addresses.set(addresses).is_ok() {
                    self.publish_second_address(link.node);
                }
                None
            }
        }
    }

    /// The message with the next number for the node of these connections. `None`: it only needs one connection.
    pub(crate) fn numbered(&self, links: &[Link], message: &[u8]) -> Option<Vec<u8>> {
        let [link, _, ..] = links else { return None };
        let number = locked(&self.table).numbers.entry(link.node).or_default().take_next();
        Some(number.encode(message))
    }

    /// The node's newest connection counts. Older ones may lead to an earlier incarnation.
    fn publish_second_address(&self, node: NodeId) {
        let table = locked(&self.table);
        let links = table.nodes.get(&node).into_iter().flatten();
        let named = links.filter_map(|link| Some((link.origin.since, link.addresses.get()?.second)));
        if let Some((_, second)) = named.max() {
            self.second_addresses.send_if_modified(|all| all.insert(node, second) != Some(second));
        }
    }

    pub(crate) fn second_addresses(&self) -> watch::Receiver<BTreeMap<NodeId, Option<SocketAddr>>> {
        self.second_addresses.subscribe()
    }

    pub(crate) fn dead_path(&self, node: NodeId) -> Option<Path> {
        locked(&self.table).silence.get(&node)?.dead()
    }

    /// See [`super::Transport::forbid`].
    pub(crate) fn forbid(&self, nodes: &[NodeId]) {
        let mut table = locked(&self.table);
        for node in nodes {
            table.forbidden.insert(*node);
            for link in table.nodes.get(node).into_iter().flatten() {
                link.connection.close(code::FORBIDDEN, b"this node was removed from the cluster");
            }
        }
    }

    /// See [`super::Transport::allow`].
    pub(crate) fn allow(&self, nodes: &[NodeId]) {
        locked(&self.table).forbidden.retain(|node| !nodes.contains(node));
    }

    /// The connection to write to for this node, or `None` if it is not connected.
    pub(crate) fn to_node(&self, node: NodeId) -> Option<Link> {
        locked(&self.table).nodes.get(&node)?.iter().find(|link| link.is_open()).cloned()
    }

    /// One connection on each path for each host that uses this node's key, normally one. If two hosts do, each must get the
    /// node's messages, so that neither cuts off the other.
    pub(crate) fn to_every_host(&self, node: NodeId) -> Vec<Link> {
        locked(&self.table).nodes.get(&node).map_or_else(Vec::new, |links| one_per_path(links))
    }

    /// One connection on each path to the host with this address. If several nodes have used the address, the newest
    /// connection counts. What a node says about its address counts less than where its packets come from.
    pub(crate) fn to_host(&self, addr: SocketAddr) -> Vec<Link> {
        let table = locked(&self.table);
        let is_at = |link: &Link| is_same_address(link.addr, addr);
        let found = (table.nodes.values().flatten())
            .filter(|link| (is_at(link) || is_same_address(link.host(), addr)) && link.is_open())
            .max_by_key(|link| (is_at(link), link.origin.since));
        let Some(found) = found else { return Vec::new() };
        let mut links = one_per_path(&table.nodes[&found.node]);
        links.retain(|link| is_at(link) || is_same_address(link.host(), found.host()));
        links
    }

    /// All connected nodes and their first addresses. If two hosts use one key, that node is listed twice.
    pub(crate) fn connected(&self) -> Vec<(NodeId, SocketAddr)> {
        let table = locked(&self.table);
        let links = table.nodes.values().flatten().filter(|link| link.is_open());
        let mut hosts: Vec<_> = links.map(|link| (link.node, link.host())).collect();
        hosts.sort_unstable();
        hosts.dedup_by(|a, b| a.0 == b.0 && is_same_address(a.1, b.1));
        hosts
    }

    pub(crate) fn all(&self) -> Vec<Link> {
        locked(&self.table).nodes.values().flatten().cloned().collect()
    }

    /// Notifies at each change. Does not say what has changed.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }
}

/// The first open connection between each address of this node and each address of the other one.
fn one_per_path(links: &[Link]) -> Vec<Link> {
    let mut hosts: Vec<Link> = Vec::with_capacity(1);
    for link in links.iter().filter(|link| link.is_open()) {
        if hosts.iter().all(|other| (other.path, other.addr) != (link.path, link.addr)) {
            hosts.push(link.clone());
        }
    }
    hosts
}

impl Table {
    /// Returns true if it is the node's first connection.
    fn insert(&mut self, link: &Link) -> Result<bool, Refusal> {
        if self.forbidden.contains(&link.node) {
            return Err(Refusal::Forbidden);
        }
        // Only now, because a removed node of any release must learn of its removal.
        if tls::level_of(&link.connection) < Level::OLDEST {
            return Err(Refusal::TooOld);
        }
        let has_path = |other: &Link| other.path == link.path;
        if self.nodes.values().flatten().filter(|other| has_path(other)).count() >= MAX_CONNECTIONS {
            return Err(Refusal::Full);
        }
        let links = self.nodes.entry(link.node).or_default();
        let first = links.is_empty();
        let is_preferred =
            |at: &usize| links[*at].is_open() && links[*at].origin.is_preferred_to(link.origin);
        let place = links.iter().position(has_path).filter(is_preferred).map_or(0, |at| at + 1);
        links.insert(place, link.clone());
        self.silence.remove(&link.node);
        if links.iter().filter(|other| has_path(other)).count() > MAX_PER_NODE {
            let on_path = links.iter().enumerate().filter(|(_, other)| has_path(other));
            let oldest = on_path.min_by_key(|(_, link)| link.origin.since);
            let oldest = links.remove(oldest.map_or(MAX_PER_NODE, |(index, _)| index));
            oldest.connection.close(code::SUPERSEDED, b"replaced by newer connections");
        }
        Ok(first)
    }

    /// Returns true if it was the node's last connection.
    fn remove(&mut self, link: &Link) -> bool {
        let Some(links) = self.nodes.get_mut(&link.node) else {
            return false;
        };
        links.retain(|other| other.connection.stable_id() != link.connection.stable_id());
        let last = links.is_empty();
        if last {
            self.nodes.remove(&link.node);
        }
        last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn smaller_dialer_wins_only_if_both_dial_at_the_same_time() {
        let start = Instant::now();
        let origin =
            |dialer, ms| Origin { dialer: NodeId([dialer; 16]), since: start + Duration::from_millis(ms) };
        assert!(origin(1, 0).is_preferred_to(origin(2, 999)));
        assert!(!origin(2, 0).is_preferred_to(origin(1, 999)));
        assert!(!origin(1, 0).is_preferred_to(origin(2, 1000)), "the newest wins");
        assert!(
            !origin(1, 0).is_preferred_to(origin(1, 10)),
            "a node dials again only if its connection is lost"
        );
    }
}
