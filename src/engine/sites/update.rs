//! Keeps [`Sites`] up to date when facts, members or owners change.

use super::comparison::{self, Comparison, Host, Scope};
use super::{SiteOverview, Sites};
use crate::election::voters::Voters;
use crate::interface::VipConfig;
use crate::time::Instant;
use crate::view::View;
use crate::{Action, Engine};
use haclusterd_proto::sites::{Inheritance, SiteReport};
use haclusterd_proto::{Level, NodeId, VipId};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

impl Engine {
    /// The sites of all hosts.
    #[must_use]
    pub fn sites(&self) -> Arc<SiteOverview> {
        self.node.sites.overview.clone()
    }

    /// Compares the hosts again where that is needed, and makes the VIPs due for which that is news.
    pub(crate) fn update_sites(&mut self, now: Instant) {
        if !self.node.sites.is_listed {
            return;
        }

        self.node.sites.forget_removed(&self.election.voters);
        let (view, me) = (self.view(now), self.me());
        let hosts = self.node.sites.hosts(&view);
        let knows_sharing = view.other_members().all(|node| view.of(node).has_level(Level::FILES));
        let ranks_all = comparison::ranks_all_vips(&hosts, knows_sharing);

        let sites = &mut self.node.sites;
        let mut vips = Vec::new();
        for vip in self.vips.iter() {
            if vip.has_router() || !(ranks_all || vip.config().ports.has_nginx) {
                continue;
            }
            if let Some(owner) = vip.held_term().map(|_| me).or(vip.owner_node()) {
                sites.follow_owner(vip.id(), owner, me);
            }
            vips.push(vip.config());
        }

        let has_new_level = sites.knows_sharing != knows_sharing;
        sites.knows_sharing = knows_sharing;
        let changed = sites.update(&vips, hosts, me);

        self.vips.mark(changed);
        if has_new_level {
            self.vips.mark_all();
            self.outbox.due.state_changed();
        }
        if !sites.is_published {
            sites.is_published = true;
            self.outbox.push(Action::PublishSites(sites.own.clone()));
        }
    }
}

impl Sites {
    fn forget_removed(&mut self, voters: &Voters) {
        let before = self.of_others.len();
        self.of_others.retain(|node, _| !voters.is_removed(*node));
        self.has_news |= self.of_others.len() < before;
    }

    /// Returns the VIPs that have got another comparison.
    fn update(&mut self, vips: &[&VipConfig], mut hosts: Vec<Host>, me: NodeId) -> Vec<VipId> {
        let ids: BTreeSet<VipId> = vips.iter().map(|vip| vip.id).collect();
        self.owners.retain(|vip, _| ids.contains(vip));

        let known = self.overview.hosts();
        let are_hosts_new = self.has_news
            || hosts.len() != known.len()
            || !hosts.iter().zip(known).all(|(host, old)| host.is_same_member(old));
        if are_hosts_new {
            self.review_inheritance(&hosts, &ids, me);
            // The inheritance is a part of this node's report.
            if let Some(own) = hosts.iter_mut().find(|host| host.node == me) {
                own.report = Some(self.own.clone());
            }
        }

        self.has_news = false;
        self.compare(vips, hosts, are_hosts_new)
    }

    /// The members that may own VIPs, by name.
    fn hosts(&self, view: &View) -> Vec<Host> {
        // A member that has been off since this daemon's start is only in the cluster document.
        let unheard =
            view.election.names.keys().copied().filter(|node| view.election.peers.get(*node).is_none());
        let nodes: BTreeSet<NodeId> = view.other_members().chain(unheard).chain([view.me()]).collect();

        let mut hosts = Vec::new();
        for node in nodes.into_iter().filter(|node| !view.election.is_witness(*node)) {
            let report = if node == view.me() { Some(&self.own) } else { self.of_others.get(&node) };
            let (name, is_in_standby) = (view.name_of(node), view.of(node).is_in_standby());
            hosts.push(Host { node, name, is_in_standby, report: report.cloned() });
        }
        hosts.sort_by(|a, b| a.name.cmp(&b.name));
        hosts
    }

    /// L1: a VIP still needs the sites that this node lacks at its takeover, until another node takes it.
    fn follow_owner(&mut self, vip: VipId, owner: NodeId, me: NodeId) {
        let before = self.owners.insert(vip, owner);
        // Without an earlier owner, this one has resumed the VIP with what it has stored.
        if before == Some(owner) || (owner == me && before.is_none()) {
            return;
        }

        let missing = self.by_vip.get(&vip).filter(|_| owner == me).and_then(|it| it.missing(me)).cloned();
        if missing.is_none() && !self.own.inherited.iter().any(|it| it.vips.contains(&vip)) {
            return;
        }

        let mut from = BTreeSet::from_iter(before);
        let earlier =
            before.and_then(|node| self.of_others.get(&node)).into_iter().flat_map(|it| &it.inherited);
        from.extend(earlier.filter(|it| it.vips.contains(&vip)).flat_map(|it| &it.from));

        self.note_own_change();
        let inherited = &mut Arc::make_mut(&mut self.own).inherited;
        for entry in inherited.iter_mut() {
            entry.vips.remove(&vip);
        }
        inherited.retain(|entry| !entry.vips.is_empty());

        let Some(sites) = missing else { return };
        match inherited.iter_mut().find(|entry| entry.sites == sites && entry.from == from) {
            Some(same) => drop(same.vips.insert(vip)),
            None => inherited.push(Inheritance { vips: [vip].into(), from, sites }),
        }
    }

    /// L1: forgets the inherited sites that this host has got, or that no earlier owner has.
    fn review_inheritance(&mut self, hosts: &[Host], vips: &BTreeSet<VipId>, me: NodeId) {
        // A daemon that has just started may not know all members yet.
        let Some(own) = hosts.iter().find(|host| host.node == me && self.has_surveyed()) else { return };

        self.change_own(|report| {
            report.inherited.retain_mut(|inherited| {
                let sites = Arc::make_mut(&mut inherited.sites);
                sites.retain(|socket, names| {
                    names.retain(|name, _| {
                        let mut earlier = hosts.iter().filter(|host| inherited.from.contains(&host.node));
                        !own.may_have(*socket, name) && earlier.any(|host| host.may_have(*socket, name))
                    });
                    !names.is_empty()
                });
                inherited.vips.retain(|vip| vips.contains(vip));
                !sites.is_empty() && !inherited.vips.is_empty()
            });
        });
    }

    fn compare(&mut self, vips: &[&VipConfig], hosts: Vec<Host>, are_hosts_new: bool) -> Vec<VipId> {
        let known = if are_hosts_new { BTreeMap::new() } else { std::mem::take(&mut self.by_scope) };
        let sockets = hosts.iter().filter_map(Host::sites).flat_map(|sites| sites.keys());
        let named_ips: BTreeSet<IpAddr> = sockets.map(|socket| socket.ip()).collect();

        let (mut by_scope, mut by_vip) = (BTreeMap::new(), BTreeMap::new());
        for vip in vips {
            let scope = self.scope(vip, &named_ips, &hosts);
            let comparison = by_scope.entry(scope).or_insert_with_key(|scope| {
                known.get(scope).cloned().unwrap_or_else(|| Comparison::new(scope, &hosts).map(Arc::new))
            });
            by_vip.extend(comparison.clone().map(|comparison| (vip.id, comparison)));
        }

        let mut changed: Vec<VipId> =
            self.by_vip.keys().copied().filter(|vip| !by_vip.contains_key(vip)).collect();
        for (vip, new) in &by_vip {
            if are_hosts_new || self.by_vip.get(vip).is_none_or(|old| old.scope != new.scope) {
                changed.push(*vip);
            }
        }

        if are_hosts_new || !changed.is_empty() {
            self.overview =
                Arc::new(SiteOverview::new(hosts, by_scope.values().flatten().cloned().collect()));
        }
        (self.by_scope, self.by_vip) = (by_scope, by_vip);
        changed
    }

    /// `named_ips`: the addresses on which any host listens.
    fn scope(&self, vip: &VipConfig, named_ips: &BTreeSet<IpAddr>, hosts: &[Host]) -> Scope {
        let owner = self.owners.get(&vip.id).copied();
        let inheritance =
            |report: &SiteReport| report.inherited.iter().position(|it| it.vips.contains(&vip.id));
        let as_known = |ip: &IpAddr| if named_ips.contains(ip) { *ip } else { comparison::wildcard(*ip) };
        Scope {
            ips: vip.ips.iter().map(as_known).collect(),
            ports: vip.ports.candidates.clone(),
            has_nginx: vip.ports.has_nginx,
            are_ports_written: vip.ports.are_written,
            only: vip.only.clone(),
            knows_sharing: self.knows_sharing,
            owner,
            inheritance: hosts
                .iter()
                .find(|host| Some(host.node) == owner)
                .and_then(|host| inheritance(host.report.as_ref()?)),
        }
    }
}
