//! The sites of all hosts, for `status` and `haclusterd sites`.

use super::comparison::{self, Comparison, Host, Lack};
use haclusterd_proto::NodeId;
use haclusterd_proto::sites::{self, MemberSites, SiteCell, SiteRow, SiteState, SiteTable, Tls};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

/// The comparisons of all VIPs at one moment.
#[derive(Default)]
pub struct SiteOverview {
    hosts: Vec<Host>,
    comparisons: Vec<Arc<Comparison>>,
    members: OnceLock<BTreeMap<NodeId, MemberSites>>,
    table: OnceLock<SiteTable>,
}

impl std::fmt::Debug for SiteOverview {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SiteOverview").finish_non_exhaustive()
    }
}

impl SiteOverview {
    pub(super) fn new(hosts: Vec<Host>, comparisons: Vec<Arc<Comparison>>) -> SiteOverview {
        SiteOverview { hosts, comparisons, ..SiteOverview::default() }
    }

    pub(super) fn hosts(&self) -> &[Host] {
        &self.hosts
    }

    /// `None`: the node has not listed its sites.
    pub(crate) fn member(&self, node: NodeId) -> Option<&MemberSites> {
        let all = || self.hosts.iter().filter_map(|host| Some((host.node, self.summary(host)?))).collect();
        self.members.get_or_init(all).get(&node)
    }

    /// L3, L6: hosts in standby are not compared.
    fn summary(&self, host: &Host) -> Option<MemberSites> {
        let first_expiry = sites::each(host.sites()?).filter_map(|(_, _, tls)| tls.ends()).min();
        if host.is_in_standby {
            return Some(MemberSites { first_expiry, ..MemberSites::default() });
        }

        let is_ahead = |other: &&Host| {
            !other.is_in_standby && self.comparisons.iter().any(|it| it.is_behind(host.node, other.node))
        };
        let lacks = self.lacks(host.node);
        Some(MemberSites {
            lacking: lacks.len(),
            first_lack: lacks.keys().next().map(|(name, port)| sites::label(name, *port)),
            behind: self.hosts.iter().filter(is_ahead).map(|other| other.name.clone()).collect(),
            first_expiry,
        })
    }

    /// L6: the name of the first host that the node is behind. Hosts that share files with it do not count, because the daemon
    /// reports their differences.
    pub(crate) fn reported_ahead(&self, node: NodeId) -> Option<&str> {
        let ahead = &self.member(node)?.behind;
        let is_reported = |other: &&Host| {
            ahead.contains(&other.name)
                && self.comparisons.iter().any(|it| it.is_reported_behind(node, other.node))
        };
        self.hosts.iter().find(is_reported).map(|other| other.name.as_str())
    }

    /// What the node lacks for any VIP.
    fn lacks(&self, node: NodeId) -> BTreeMap<(&str, u16), SiteState> {
        let all = self.comparisons.iter().flat_map(|comparison| comparison.lacks(node));
        all.map(|Lack { why, name, port }| ((name.as_str(), *port), *why)).collect()
    }

    /// Each site on each host. With thousands of sites, the first call takes too long for the thread that renews leases.
    pub fn table(&self) -> &SiteTable {
        self.table.get_or_init(|| {
            let hosts: Vec<&Host> = self.hosts.iter().filter(|host| host.sites().is_some()).collect();
            let columns: Vec<_> = hosts.iter().map(|host| self.column(host)).collect();
            let keys: BTreeSet<(&str, u16)> =
                columns.iter().flat_map(|column| column.keys().copied()).collect();
            let named: BTreeSet<u16> =
                keys.iter().filter(|(name, _)| !name.is_empty()).map(|key| key.1).collect();

            let mut rows = Vec::new();
            for key @ (name, port) in keys {
                let absent = SiteCell { state: SiteState::Absent, expires: None };
                let cells: Vec<SiteCell> =
                    columns.iter().map(|it| it.get(&key).copied().unwrap_or(absent)).collect();
                // The names say all about their port.
                if name.is_empty() && named.contains(&port) && cells.iter().all(|cell| cell.expires.is_none())
                {
                    continue;
                }

                let is_equal = cells.iter().all(|cell| *cell == cells[0]);
                let is_served = |cell: &SiteCell| cell.state <= SiteState::Absent;
                let order =
                    (cells.iter().all(is_served), cells.iter().all(|it| it.state == SiteState::Ok), is_equal);
                let hosts = hosts.iter().map(|host| host.name.clone()).zip(cells).collect();
                rows.push((order, SiteRow { site: sites::label(name, port), hosts }));
            }

            rows.sort_by_key(|(order, _)| *order);
            let names = hosts.iter().map(|host| host.name.clone()).collect();
            SiteTable { hosts: names, sites: rows.into_iter().map(|(_, row)| row).collect() }
        })
    }

    /// The host's sites. Of several addresses with one name and port, the worst one counts.
    fn column<'a>(&'a self, host: &'a Host) -> BTreeMap<(&'a str, u16), SiteCell> {
        let expired_until = comparison::expired_until(&self.hosts);
        let mut cells = BTreeMap::new();
        for (socket, name, tls) in host.sites().into_iter().flat_map(sites::each) {
            let state = match tls {
                Tls::Refused => SiteState::Refused,
                Tls::Certificate { ends, .. } if Some(ends) <= expired_until => SiteState::Expired,
                Tls::Certificate { .. } | Tls::None => SiteState::Ok,
            };
            let cell = cells.entry((name, socket.port())).or_insert(SiteCell { state, expires: None });
            cell.state = cell.state.max(state);
            cell.expires = cell.expires.into_iter().chain(tls.ends()).min();
        }

        for (key, state) in self.lacks(host.node) {
            cells.entry(key).or_insert(SiteCell { state, expires: None }).state = state;
        }
        cells
    }
}
