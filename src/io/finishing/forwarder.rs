//! Keeps the kernel's tables in line with the reports of the nodes that finish connections.

use super::forwarding::{ForwardingTable, Lifetime};
use crate::io::fence::packet_copies::{self, Copies, Purpose};
use crate::io::fence::table::Family;
use crate::io::fence::wire::Batch;
use crate::io::fence::{self, layout};
use haclusterd_proto::cluster::{Connection, Connections};
use haclusterd_proto::{NodeId, VipId};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// Maximum number of connections that this host forwards, and that it gives IPVS after a takeover. Each takes some hundred bytes.
pub(super) const MAX_FORWARDED: usize = 256 * 1024;

/// For how long a node gets copies of ICMP errors, unless it has finished earlier.
const ERROR_TIME: Duration = Duration::from_secs(24 * 3600);

/// Reports without news renew the tables at most this often. After each transaction, the fence sends all its entries again.
const MIN_RENEWAL_INTERVAL: Duration = Duration::from_millis(500);

/// A VIP, and a node that finishes its connections.
pub(super) type Source = (VipId, NodeId);

/// How packets reach a node that finishes connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Way {
    /// The interface at which they arrive and leave.
    pub ifindex: u32,
    /// This host has the subnets of that node there.
    pub is_neighbor: bool,
}

/// What the kernel does not know yet. Each connection has the address of its node.
#[derive(Default)]
struct Changes {
    added: BTreeMap<Connection, IpAddr>,
    removed: Vec<(Connection, IpAddr)>,
    has_new_way: bool,
}

impl Changes {
    fn remove(&mut self, connections: impl IntoIterator<Item = (Connection, IpAddr)>) {
        for (connection, hop) in connections {
            if self.added.remove(&connection).is_none() {
                self.removed.push((connection, hop));
            }
        }
    }
}

/// Forwards packets to the nodes that finish connections. Changes take effect with [`Forwarder::write`].
#[derive(Default)]
pub(super) struct Forwarder {
    /// Empty: there is none, or only that of an earlier incarnation.
    tables: Vec<ForwardingTable>,
    ways: BTreeSet<Way>,
    /// `None`: nothing has happened since the last write, not even a report without news.
    changes: Option<Changes>,
    written_at: Option<Instant>,
    /// The connections that each node finishes for a VIP, with that node's address.
    connections: BTreeMap<Source, BTreeMap<Connection, IpAddr>>,
    /// Number of the latest list of each node.
    lists: BTreeMap<Source, u64>,
    /// Each node that gets copies of ICMP errors, with the address of the VIP.
    error_copies: BTreeSet<(IpAddr, IpAddr)>,
    /// The reason why there is no table was logged.
    has_warned: bool,
    /// When the table of an earlier incarnation is removed. `None`: there is none any longer.
    pub remove_at: Option<Instant>,
}

impl Forwarder {
    /// Leaves the table of an earlier incarnation as it is until then.
    pub(crate) fn new(remove_at: Instant) -> Forwarder {
        Forwarder { remove_at: Some(remove_at), ..Forwarder::default() }
    }

    /// Applies a report of the node `to`.
    pub(crate) fn apply(&mut self, to: NodeId, way: Way, report: &Connections) {
        let count: usize = self.connections.values().map(BTreeMap::len).sum();
        let room = MAX_FORWARDED.saturating_sub(count);
        let source = (report.vip, to);
        let is_new_list = self.lists.insert(source, report.list) != Some(report.list);
        // A client can have a connection to two hosts from the same port, if it has repeated its first packet during a
        // switchover. The map has room for one.
        let others = self.connections.iter().filter(|((vip, node), _)| *vip == report.vip && *node != to);
        let elsewhere: BTreeSet<Connection> = others
            .flat_map(|(_, others)| report.open.iter().filter(|one| others.contains_key(one)))
            .copied()
            .collect();
        let known = self.connections.entry(source).or_default();
        let hop = |connection: &Connection| {
            report.next_hops.iter().copied().find(|hop| hop.is_ipv4() == connection.server.is_ipv4())
        };
        let open: BTreeMap<Connection, IpAddr> =
            report.open.iter().filter_map(|connection| Some((*connection, hop(connection)?))).collect();
        let closed: BTreeSet<&Connection> = report.closed.iter().collect();
        let is_over = |connection: &Connection| match is_new_list {
            true => !open.contains_key(connection),
            false => closed.contains(connection),
        };
        let removed: Vec<_> =
            known.iter().filter(|(one, _)| is_over(one)).map(|(one, hop)| (*one, *hop)).collect();
        known.retain(|one, _| !is_over(one));
        let added: Vec<_> = open
            .into_iter()
            .filter(|(one, _)| !known.contains_key(one) && !elsewhere.contains(one))
            .take(room)
            .collect();
        known.extend(added.iter().copied());

        let changes = self.changes.get_or_insert_default();
        changes.remove(removed);
        changes.added.extend(added);
        changes.has_new_way |= self.ways.insert(way);
        self.remove_at = None;
    }

    /// Sends the changes of all VIPs to the kernel together. That can take tens of milliseconds, even for one connection.
    pub(crate) fn write(&mut self, now: Instant) {
        let Some(Changes { added, removed, has_new_way }) = self.changes.take() else { return };
        let has_news = has_new_way || !added.is_empty() || !removed.is_empty();
        if !has_news && self.written_at.is_some_and(|at| now < at + MIN_RENEWAL_INTERVAL) {
            return;
        }
        self.written_at = Some(now);

        let mut added = Vec::from_iter(added);
        if added.is_empty() {
            // Adding a known connection again changes nothing, but shows whether the table still exists.
            added.extend(self.connections.values().flatten().next().map(|(one, hop)| (*one, *hop)));
        }
        let change = |table: &mut ForwardingTable| {
            table.change(&removed, false).and_then(|()| table.change(&added, true)).is_ok()
        };
        if has_new_way || self.tables.is_empty() || !self.tables.iter_mut().all(change) {
            self.build();
        }

        let before = self.error_copies.len();
        self.error_copies.extend(added.iter().map(|(one, hop)| (*hop, one.server.ip())));
        if self.error_copies.len() > before {
            self.copy_errors();
        }
    }

    /// Lets the nodes get errors such as "packet too big". nft cannot print a rule that looks up the connection in such
    /// an error, so each node gets all of them.
    fn copy_errors(&self) {
        let mut all = Copies::new();
        for (hop, addr) in &self.error_copies {
            all.entry(*hop).or_default().push((*addr, ERROR_TIME));
        }
        for family in Family::BOTH {
            let mut batch = Batch::begin(None);
            packet_copies::replace(&mut batch, Purpose::Errors, family, &all);
            // The fence warns if the kernel cannot copy.
            let _ = fence::socket().map(|mut socket| socket.commit(batch));
        }
    }

    /// Stops forwarding packets to this node. Returns the connections that it has not finished.
    pub(crate) fn stop(&mut self, who: Source) -> Vec<Connection> {
        self.lists.remove(&who);
        let left: Vec<_> = self.connections.remove(&who).unwrap_or_default().into_iter().collect();
        if self.connections.is_empty() {
            self.remove();
        } else {
            self.changes.get_or_insert_default().remove(left.iter().copied());
        }
        left.into_iter().map(|(connection, _)| connection).collect()
    }

    /// `None`: the connection is not forwarded.
    pub(crate) fn source_of(&self, connection: &Connection) -> Option<Source> {
        self.connections.iter().find(|(_, known)| known.contains_key(connection)).map(|(source, _)| *source)
    }

    /// Stops forwarding the packets of these connections, so that this host resets them.
    pub(crate) fn abandon(&mut self, connections: &[Connection]) {
        let changes = self.changes.get_or_insert_default();
        for known in self.connections.values_mut() {
            changes.remove(connections.iter().filter_map(|connection| known.remove_entry(connection)));
        }
    }

    /// Builds the tables with all connections.
    fn build(&mut self) {
        let all: Vec<_> = self.connections.values().flatten().map(|(one, hop)| (*one, *hop)).collect();
        let ifindexes = self.ways.iter().map(|way| way.ifindex).collect();
        let create = |lifetime, layout| ForwardingTable::create(lifetime, layout, &ifindexes, &all);
        let (mut layout, fallback) = layout::for_forwarding(self.ways.iter().all(|way| way.is_neighbor));
        let mut built = create(Lifetime::Restart, layout);
        if built.is_err()
            && let Some(fallback) = fallback
        {
            layout = fallback;
            built = create(Lifetime::Restart, layout);
        }
        if let Err(error) = &built
            && !std::mem::replace(&mut self.has_warned, true)
        {
            tracing::warn!("connections of previous owners are reset: {error}");
        }
        // This removes the old owned table. It had to forward the packets until the other table was complete.
        self.tables = built.into_iter().collect();
        self.tables.extend(create(Lifetime::Flush, layout));
        self.error_copies = all.iter().map(|(one, hop)| (*hop, one.server.ip())).collect();
        self.copy_errors();
    }

    /// Removes the table, also that of an earlier incarnation.
    pub(crate) fn remove(&mut self) {
        self.remove_at = None;
        self.changes = None;
        self.ways.clear();
        self.tables.clear();
        self.error_copies.clear();
        self.copy_errors();
        if let Err(error) = ForwardingTable::remove() {
            tracing::debug!("cannot remove the table for forwarded connections: {error}");
        }
    }
}
