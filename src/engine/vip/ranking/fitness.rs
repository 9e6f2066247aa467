//! What one VIP's port tests, sites, cloud and settings say about each node, beyond that node's own [`Fit`].

use super::Place;
use crate::interface::VipConfig;
use crate::reach::{Reachability, VipPorts};
use crate::sites::{Comparison, Lack};
use crate::text::reason::{Blockage, Ineligible, number};
use crate::view::{Facts, Fit, PeerChecks, PeerFacts, Severity, View};
use crate::vip::bids::Bids;
use crate::vip::cloud::CloudState;
use crate::vip::own_checks::OwnChecks;
use crate::vip::pin::Pin;
use haclusterd_proto::ports::Grade;
use haclusterd_proto::ranking::Service;
use haclusterd_proto::reach::Reach;
use haclusterd_proto::{NodeId, Priority};
use std::collections::BTreeSet;

/// Why an owner whose checks pass may have closed all ports.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Closure {
    /// Another member has done so too, so the service has probably moved to another port.
    Everywhere,
    /// No other member has, so the service is gone.
    Outage,
}

/// Answers questions about one VIP on any single node, also one that is no candidate.
pub(crate) struct Fitness<'a> {
    pub(super) config: &'a VipConfig,
    pub(super) facts: Facts,
    pub(super) bids: Bids<'a>,
    pub(super) checks: OwnChecks<'a>,
    pub(super) pin: &'a Pin,
    pub(super) cloud: &'a CloudState,
    pub(super) reachability: &'a Reachability,
    pub(super) view: &'a View<'a>,
}

impl<'a> Fitness<'a> {
    pub(crate) fn new(
        facts: Facts,
        bids: Bids<'a>,
        pin: &'a Pin,
        cloud: &'a CloudState,
        reachability: &'a Reachability,
        view: &'a View<'a>,
    ) -> Fitness<'a> {
        let config = bids.config();
        let checks = OwnChecks::new(config, facts.is_held(), view);
        Fitness { config, facts, bids, checks, pin, cloud, reachability, view }
    }

    /// The node's own account, without further evidence.
    pub(crate) fn fit(&self, node: NodeId) -> Fit {
        Fit::new(self.view.of(node), self.config.id, self.config.tracks(), self.checks.trust())
    }

    /// All that speaks against the node in the ranking.
    pub(crate) fn ranked_fit(&self, node: NodeId, is_owner: bool) -> Fit {
        let mut fit = self.fit(node);
        // G4: a check without a result only counts as passed on the owner.
        fit.lacks_result &= !is_owner;
        fit.blockage = self.blockage(node);
        fit.cloud_refuses = self.cloud.obstacle(node, self.view).is_some();
        fit.lacks_sites = self.lacking_sites(node).len();
        fit.files = self.sites().map(|sites| sites.freshness(node)).unwrap_or_default();
        fit
    }

    /// Another node's checks that count for the VIP.
    pub(crate) fn checks_of(&self, node: NodeId) -> PeerChecks<'a> {
        PeerChecks::new(self.view.of(node), self.config.tracks())
    }

    /// Whether this node serves the VIP well, as far as it knows.
    pub(crate) fn is_served_well(&self) -> bool {
        self.view.node.health.is_host_sound()
            && self.checks.priority().is_some()
            && self.fit(self.view.me()).own_failure.is_none()
            && self.blockage(self.view.me()).is_none()
            && self.checks.placement_exclusion().is_none()
    }

    /// T6: whether the VIP has no owner or a dead one, while this node's ports pass the tests.
    pub(crate) fn may_replace_dead_owner(&self) -> bool {
        let is_dead = |(owner, _)| self.fit(owner).service_by_checks() == Service::Dead;
        self.facts.owning_peer(self.view).is_none_or(is_dead) && self.ports().are_own_open()
    }

    // Ports and links.

    pub(crate) fn ports(&self) -> VipPorts<'a> {
        VipPorts::new(self.config, self.view)
    }

    /// Whether the node has an address in one of the VIP's subnets. `None`: that is unknown, or routes lead to the VIP.
    pub(super) fn is_in_subnet(&self, node: NodeId) -> Option<bool> {
        if self.facts.is_routed || self.config.has_routes {
            return None;
        }

        let subnets = self.view.of(node).subnets()?;
        let is_in = subnets.iter().any(|net| self.config.ips.iter().any(|ip| net.contains(ip)));
        (is_in || subnets.len() < Reach::MAX_ADDRESSES).then_some(is_in)
    }

    /// Why the node could not serve all clients, by its ports and its links. `None`: nothing shows that, or an operator
    /// has just moved the VIP there anyway.
    pub(crate) fn blockage(&self, node: NodeId) -> Option<Blockage> {
        let mut blockage = None;

        // An owner's port tests do not matter, because observers test it at the VIP itself.
        if self.ports().is_any_closed(node) && !self.is_claimed_by(node) {
            blockage = self.reachability.blockage(node, &self.facts, self.view);
        }
        if blockage.is_none() && self.was_unreachable(node) {
            blockage = Some(Blockage::WasUnreachable);
        }
        if blockage.is_none() && self.has_link_down(node) {
            blockage = Some(Blockage::Link);
        }

        blockage.filter(|_| !self.is_just_moved_to(node))
    }

    fn was_unreachable(&self, node: NodeId) -> bool {
        if node == self.view.me() {
            self.reachability.was_unreachable(self.view.now)
        } else {
            self.view.of(node).ports(self.config.id).is_some_and(|state| state.was_unreachable)
        }
    }

    /// Whether only the node's ports or links speak against it, which may be outdated news.
    pub(crate) fn may_open_soon(&self, node: NodeId) -> bool {
        let passes_checks = self.fit(node).worst_check.is_none();
        self.blockage(node).is_some() || (passes_checks && self.closed_ports(node).is_some())
    }

    /// Why the node's closed ports count against it. `None`: they do not.
    pub(crate) fn closed_ports(&self, node: NodeId) -> Option<Ineligible> {
        let ports: Vec<u16> = self.view.of(node).ports(self.config.id)?.lacks().collect();
        (!ports.is_empty()).then_some(Ineligible::ClosedPorts(ports))
    }

    /// The other members that may own the VIP, also those that are absent.
    fn other_candidates(&self) -> impl Iterator<Item = PeerFacts<'a>> {
        self.view.other_members().filter(|node| self.allows(*node)).map(|node| self.view.of(node))
    }

    /// T1: whether two candidates have the port open, or this node is the only one.
    pub(crate) fn is_common(&self, port: u16, is_open_here: bool) -> bool {
        let mut listeners = usize::from(is_open_here && self.allows(self.view.me()));
        for peer in self.other_candidates() {
            listeners += usize::from(peer.ports(self.config.id).is_some_and(|it| it.open.contains(&port)));
        }
        listeners > 1 || self.other_candidates().next().is_none()
    }

    /// T3: whether another node has one of these ports open, and could serve the VIP.
    pub(crate) fn has_rival_on(&self, ports: &BTreeSet<u16>) -> bool {
        self.other_candidates().any(|peer| {
            peer.last_ports(self.config.id).is_some_and(|it| !it.open.is_disjoint(ports))
                && peer.is_present()
                && !peer.is_in_standby()
                && self.placement_obstacle(peer.node()).is_none()
                && !self.fit(peer.node()).is_dead_by_checks()
        })
    }

    /// T3: what it means that the owner listens on none of the VIP's ports, although it does not rank as dead.
    /// `None`: that is not the case.
    pub(crate) fn closure(&self, owner: NodeId) -> Option<Closure> {
        let state = self.view.of(owner).ports(self.config.id)?;
        if state.grade != Grade::Lacking || !state.are_all_closed() {
            return None;
        }

        let own = self.allows(self.view.me()).then(|| self.view.own());
        let mut others = self.other_candidates().chain(own).filter(|peer| peer.node() != owner);
        let is_shared = others
            .any(|peer| peer.last_ports(self.config.id).is_some_and(|it| it.open.is_disjoint(&state.needed)));
        Some(if is_shared { Closure::Everywhere } else { Closure::Outage })
    }

    pub(crate) fn has_link_down(&self, node: NodeId) -> bool {
        if node == self.view.me() {
            self.facts.link_down.is_some()
        } else {
            self.view.of(node).reach().is_some_and(|reach| reach.has_link_down(self.config.id))
        }
    }

    /// Whether the node refuses port tests, but is not blocked.
    pub(crate) fn is_unverified(&self, node: NodeId) -> bool {
        self.ports().is_any_closed(node) && self.blockage(node).is_none() && self.allows(node)
    }

    /// Whether the node does not own the VIP, and its port tests have no results yet.
    pub(crate) fn is_untested_backup(&self, node: NodeId) -> bool {
        self.ports().is_untested(node) && !self.is_claimed_by(node)
    }

    /// Whether the node's ports do not matter for the VIP, or its checks alone give it the last rank.
    pub(crate) fn expects_no_open_port(&self, node: NodeId) -> bool {
        if !self.config.ports.are_binding {
            return true;
        }
        let fit = self.fit(node);
        fit.own_severity() == Severity::Down && !fit.answers_anyway
    }

    fn is_claimed_by(&self, node: NodeId) -> bool {
        if node == self.view.me() {
            self.facts.is_held()
        } else {
            self.bids.claim(self.view.of(node)).is_some()
        }
    }

    // Priorities.

    /// What this node advertises instead of its priority. Other nodes may have missed why it could not serve the VIP. The lowest
    /// priority still keeps them from handing it over.
    pub(crate) fn advertised_priority(&self, priority: Priority) -> Priority {
        let is_blocked = self.facts.link_down.is_some() || self.blockage(self.view.me()).is_some();
        if is_blocked || self.checks.has_no_port() { Priority::LOWEST } else { priority }
    }

    /// The reverse, for any node: the priority that operators are shown.
    pub(super) fn real_priority(&self, place: &Place) -> u8 {
        let Place { node, bid, .. } = *place;
        if bid.priority != Some(Priority::LOWEST) {
            return place.priority();
        }
        if node == self.view.me() {
            return number(self.checks.candidate_priority());
        }

        match self.view.of(node).record() {
            Some(record) if self.has_link_down(node) || self.blockage(node).is_some() => {
                record.priority.unwrap_or(record.base_priority)
            }
            _ => place.priority(),
        }
    }

    // Sites.

    fn sites(&self) -> Option<&'a Comparison> {
        self.view.node.sites.of(self.config.id)
    }

    pub(super) fn lacking_sites(&self, node: NodeId) -> &'a [Lack] {
        self.view.node.sites.lacks(self.config.id, node)
    }

    /// Whether the VIP's sites count, and those of the node may be about to change.
    pub(super) fn awaits_survey(&self, node: NodeId) -> bool {
        self.sites().is_some_and(|it| it.has_sites) && !self.view.of(node).has_surveyed()
    }

    /// Whether a command should wait a moment, because a script may just have reloaded nginx on `next`.
    pub(crate) fn may_change_sites(&self, owner: Option<NodeId>, next: NodeId) -> bool {
        self.awaits_survey(next) || matches!(self.loss(owner, next), Some(Ineligible::LacksSites(_)))
    }

    /// L3: what clients would lose if `next` got the VIP from `owner`. `None`: nothing, or it was removed on purpose.
    pub(crate) fn loss(&self, owner: Option<NodeId>, next: NodeId) -> Option<Ineligible> {
        if self.sites().zip(owner).is_some_and(|(sites, owner)| sites.is_behind(owner, next)) {
            return None;
        }

        let ports = |node| self.fit(node).lacks;
        let sites = |node| self.lacking_sites(node).len();
        if ports(next) > owner.map_or(0, ports) {
            self.closed_ports(next)
        } else if sites(next) > owner.map_or(0, sites) {
            Lack::in_words(self.lacking_sites(next)).map(Ineligible::LacksSites)
        } else {
            None
        }
    }

    // The operator's choices.

    /// The node to which an operator moved the VIP. `None`: there is no move in force.
    pub(crate) fn moved_to(&self) -> Option<NodeId> {
        self.pin.moved_to(self.bids, self.view)
    }

    pub(super) fn is_just_moved_to(&self, node: NodeId) -> bool {
        self.pin.is_fresh(self.view.now) && self.moved_to() == Some(node)
    }

    /// Whether the node is no witness, and `only` allows it.
    pub(crate) fn allows(&self, node: NodeId) -> bool {
        !self.view.election.is_witness(node) && self.is_listed(node)
    }

    fn is_listed(&self, node: NodeId) -> bool {
        self.config.only.is_empty()
            || self.config.only.iter().any(|name| self.view.election.has_name(node, name))
    }

    /// The node's place among the preferred ones. All others come after them.
    pub(super) fn preference(&self, node: NodeId) -> usize {
        let prefer = &self.config.prefer;
        prefer.iter().position(|name| self.view.election.has_name(node, name)).unwrap_or(prefer.len())
    }

    /// Why the VIP's `only` or `role` keeps another node from owning it. `None`: no such cause is known.
    pub(crate) fn placement_obstacle(&self, node: NodeId) -> Option<String> {
        if !self.is_listed(node) {
            return Some(Ineligible::NotListed(self.config.only.clone()).to_string());
        }

        let check = self.checks_of(node).failed(self.config.role.as_ref()?)?;
        Some(format!("{} lacks its role: {}", self.view.name_of(node), check.reason))
    }
}
