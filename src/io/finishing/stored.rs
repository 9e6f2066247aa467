//! The connections that other owners have shared. A new owner challenges those that no host finishes.

use super::reported::MAX_SHARED;
use haclusterd_proto::cluster::{Connection, Connections};
use haclusterd_proto::{NodeId, VipId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// Maximum number of connections, for all VIPs together.
const MAX_STORED: usize = 100_000;
/// The connections of an earlier owner are kept for this long, which outlasts the longest `reset_delay`. The VIP can move on
/// before its next owner has challenged them.
const EARLIER_TIME: Duration = Duration::from_secs(25);

#[derive(Default)]
pub(super) struct Stored {
    /// The list of each VIP's last other owner.
    lists: BTreeMap<VipId, List>,
    /// The connections of the owners before, without those that IPVS balances, and when they are forgotten.
    earlier: BTreeMap<VipId, (BTreeSet<Connection>, Instant)>,
    /// This host's last list of each VIP that it has removed.
    own: BTreeMap<VipId, BTreeSet<Connection>>,
}

struct List {
    owner: NodeId,
    number: u64,
    connections: BTreeSet<Connection>,
}

impl Stored {
    /// Applies a report of the VIP's owner.
    pub(crate) fn store(&mut self, owner: NodeId, report: Connections, now: Instant) {
        self.earlier.retain(|_, (_, until)| now < *until);
        if self.lists.get(&report.vip).is_some_and(|list| list.owner != owner) {
            self.retire(report.vip, now);
        }

        let room = MAX_STORED.saturating_sub(self.lists.values().map(|list| list.connections.len()).sum());
        let list = self.lists.entry(report.vip).or_insert_with(|| List {
            owner,
            number: report.list,
            connections: BTreeSet::new(),
        });
        if std::mem::replace(&mut list.number, report.list) != report.list {
            list.connections.clear();
        }

        for connection in &report.closed {
            list.connections.remove(connection);
        }
        let room = room.min(MAX_SHARED.saturating_sub(list.connections.len()));
        list.connections.extend(report.open.into_iter().take(room));
    }

    /// Notes that the VIP has a new owner. Returns the connections that the last one has balanced.
    pub(crate) fn retire(&mut self, vip: VipId, now: Instant) -> Vec<Connection> {
        self.earlier.retain(|_, (_, until)| now < *until);
        let Some(list) = self.lists.remove(&vip) else { return Vec::new() };
        let (balanced, others): (Vec<_>, Vec<_>) =
            list.connections.into_iter().partition(|one| one.balanced.is_some());

        self.add_earlier(vip, others, now);
        balanced
    }

    /// Notes the connections that this host had when it removed the VIP.
    pub(crate) fn keep_own(&mut self, vip: VipId, connections: BTreeSet<Connection>) {
        self.own.insert(vip, connections);
    }

    /// Notes that this host has closed those connections, but could not tell their clients. The VIP can return before another owner
    /// has challenged them.
    pub(crate) fn abandon_own(&mut self, vip: VipId, now: Instant) {
        let own = self.own.remove(&vip).into_iter().flatten();
        self.add_earlier(vip, own.filter(|one| one.balanced.is_none()).collect(), now);
    }

    fn add_earlier(&mut self, vip: VipId, connections: Vec<Connection>, now: Instant) {
        let room = MAX_STORED.saturating_sub(self.earlier.values().map(|(all, _)| all.len()).sum());
        let (earlier, until) = self.earlier.entry(vip).or_insert((BTreeSet::new(), now));
        earlier.extend(connections.into_iter().take(room));
        *until = now + EARLIER_TIME;
    }

    /// Forgets connections that an earlier owner has reported as open.
    pub(crate) fn forget(&mut self, report: &Connections) {
        let last = self.lists.get_mut(&report.vip).map(|list| &mut list.connections);
        let earlier = self.earlier.get_mut(&report.vip).map(|(all, _)| all);
        for all in last.into_iter().chain(earlier) {
            for one in &report.open {
                all.remove(&Connection { balanced: None, ..*one });
            }
        }
    }

    /// Removes and returns the connections of the VIP's earlier owners.
    pub(crate) fn take_earlier(&mut self, vip: VipId) -> Vec<Connection> {
        self.earlier.remove(&vip).into_iter().flat_map(|(all, _)| all).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VIP: VipId = VipId(1);

    fn report(list: u64, ports: &[u16]) -> Connections {
        let one = |port: &u16| Connection {
            client: ([10, 0, 0, 9], *port).into(),
            server: ([10, 0, 0, 100], 80).into(),
            balanced: None,
        };
        Connections {
            vip: VIP,
            list,
            handed_over: false,
            complete: true,
            remaining: 0,
            next_hops: Vec::new(),
            open: ports.iter().map(one).collect(),
            closed: Vec::new(),
        }
    }

    #[test]
    fn own_connections_are_only_challenged_once_they_are_closed() {
        let mut stored = Stored::default();
        stored.keep_own(VIP, report(1, &[1, 2]).open.into_iter().collect());
        assert_eq!(stored.take_earlier(VIP), []);

        stored.abandon_own(VIP, Instant::now());
        assert_eq!(stored.take_earlier(VIP), report(1, &[1, 2]).open);
    }

    #[test]
    fn unreported_connections_of_all_recent_owners_are_challenged_once() {
        for (later, expected) in [(Duration::from_secs(3), &[1, 4][..]), (EARLIER_TIME, &[4])] {
            let (mut stored, now) = (Stored::default(), Instant::now());
            stored.store(NodeId([1; 16]), report(1, &[1, 2]), now);
            stored.store(NodeId([2; 16]), report(1, &[3]), now);
            stored.store(NodeId([2; 16]), report(2, &[4, 5]), now);

            stored.retire(VIP, now + later);
            stored.forget(&report(9, &[2, 5]));
            assert_eq!(stored.take_earlier(VIP), report(0, expected).open);
            assert_eq!(stored.take_earlier(VIP), []);
        }
    }
}
