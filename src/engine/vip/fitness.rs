//! How well each node can serve the VIP, by the checks that count for it, and whether a move would help.

use super::Vip;
use super::reachability::VipPorts;
use crate::election::rank::{Candidate, Severity};
use crate::interface::checks::Track;
use crate::node::health::Trust;
use crate::node::history::History;
use crate::reason::{Blockage, Ineligible};
use crate::view::View;
use haclusterd_proto::control::Degree;
use haclusterd_proto::findings::Standing;
use haclusterd_proto::{NodeId, Priority};

impl Vip {
    /// The checks that count for the VIP, apart from its role. `None`: all except roles.
    pub fn tracks(&self) -> Option<&[Track]> {
        self.config.tracks()
    }

    /// Whether the VIP names its checks, so that a node's standing for it can differ from that for other VIPs.
    pub fn has_own_checks(&self) -> bool {
        self.tracks().is_some()
    }

    /// A check without a result can keep a present owner, but never make a new one.
    fn trust(&self, view: &View) -> Trust {
        if self.held_term().is_some() { view.node.trust(view.now) } else { Trust::Nothing }
    }

    /// This node's priority for the VIP, before its checks change it.
    pub(super) fn base(&self, view: &View) -> Priority {
        self.config.priority.map_or(view.node.config.base(), Priority)
    }

    /// This node's priority after the checks. `None`: it must not own the VIP, unless no other node is better.
    pub(super) fn priority(&self, view: &View) -> Option<Priority> {
        view.node.health.priority(self.base(view), self.tracks(), self.trust(view))
    }

    /// This node's priority as a candidate. If its checks have failed, it is still one, in case no node is healthy.
    /// Clients then get a refused connection instead of no answer, and other services on the host may still work.
    /// `None`: a check has no result, the fence is late, or `all_failed = "release"` is configured.
    pub(super) fn candidate_priority(&self, view: &View) -> Option<Priority> {
        let (health, config) = (&view.node.health, &view.node.config);
        let may_own =
            || !health.is_fence_late() && !config.release_if_all_failed && self.has_failed_check(view);
        self.priority(view).or_else(|| may_own().then(|| self.base(view)))
    }

    /// Whether one of the VIP's checks has failed on this node, also if that only lowers its priority.
    pub(super) fn has_failed_check(&self, view: &View) -> bool {
        view.node.health.checks.failure(self.tracks()).is_some()
    }

    /// How well the node can serve the VIP.
    pub fn standing(&self, node: NodeId, view: &View) -> Standing {
        view.of(node).standing_for(&self.config, self.trust(view))
    }

    /// Why the node could not serve all clients, by its ports and its links. `None`: nothing shows that, or an operator
    /// has just moved the VIP there anyway.
    pub fn blockage(&self, node: NodeId, view: &View) -> Option<Blockage> {
        let mut blockage = None;
        // An owner's port tests do not matter, because observers test it at the VIP itself.
        if VipPorts::new(&self.config, view).is_any_closed(node) && !self.is_claimed_by(node, view) {
            blockage = self.reachability.blockage(node, &self.facts(view), view);
        }
        let is_link_down =
            view.of(node).has_link_down(self.id()) || (node == view.me() && self.link_down().is_some());
        let blockage = blockage.or(is_link_down.then_some(Blockage::Link))?;
        let is_forced = self.pin.is_fresh(view.now) && self.moved_to(view) == Some(node);
        (!is_forced).then_some(blockage)
    }

    /// Whether the node does not own the VIP, and its port tests have no results yet.
    pub fn is_untested_backup(&self, node: NodeId, view: &View) -> bool {
        VipPorts::new(&self.config, view).is_untested(node) && !self.is_claimed_by(node, view)
    }

    /// How badly the node would serve the VIP, by its checks, its ports and its links. `None`: it is healthy.
    pub fn failure(&self, node: NodeId, view: &View) -> Option<Degree> {
        let degree = |blockage| if blockage == Blockage::Link { Degree::Page } else { Degree::Down };
        self.standing(node, view).failure.max(self.blockage(node, view).map(degree))
    }

    /// Like [`Vip::failure`], for comparing nodes. A blocked node ranks before one whose service is down, because a port
    /// test can be wrong.
    pub(super) fn severity(&self, node: NodeId, view: &View) -> Option<Severity> {
        let severity = |blockage| Severity { is_fatal: blockage != Blockage::Link, degree: Degree::Page };
        self.severity_of_checks(node, view).max(self.blockage(node, view).map(severity))
    }

    /// Whether the node's ports do not matter for the VIP, or its checks alone give it the last rank.
    pub fn expects_no_open_port(&self, node: NodeId, view: &View) -> bool {
        self.config.ignores_nginx || self.severity_of_checks(node, view) == Some(Severity::WORST)
    }

    /// An unhealthy node that has not reported the details counts as down.
    fn severity_of_checks(&self, node: NodeId, view: &View) -> Option<Severity> {
        let Standing { failure, is_last_resort, .. } = self.standing(node, view);
        let degree = failure?;
        let has_told = view.of(node).details_failure(self.id());
        Some(if has_told { Severity { is_fatal: is_last_resort, degree } } else { Severity::WORST })
    }

    /// Whether this node serves the VIP well, as far as it knows.
    pub(super) fn is_served_well(&self, view: &View) -> bool {
        view.node.health.is_host_sound()
            && self.priority(view).is_some()
            && self.failure(view.me(), view).is_none()
            && self.placement_exclusion(view).is_none()
    }

    /// Why the VIP's configuration does not allow this node to own it. `None`: it does.
    pub fn placement_exclusion(&self, view: &View) -> Option<Ineligible> {
        let only = &self.config.only;
        if !only.is_empty() && !only.contains(&view.node.config.record.name) {
            return Some(Ineligible::NotListed(only.clone()));
        }
        let role = self.config.role.as_ref()?;
        (!view.node.health.checks.passes(role, self.trust(view))).then(|| Ineligible::LacksRole(role.clone()))
    }

    /// Whether the node is no witness, and `only` allows it.
    pub fn allows(&self, node: NodeId, view: &View) -> bool {
        let only = &self.config.only;
        !view.election.is_witness(node)
            && (only.is_empty() || only.iter().any(|name| view.election.has_name(node, name)))
    }

    /// Whether the VIP's checks pass on the node, and it is [allowed](Vip::allows).
    pub fn could_own(&self, node: NodeId, view: &View) -> bool {
        self.standing(node, view).failure.is_none() && self.allows(node, view)
    }

    /// The node's place among the preferred ones. All others come after them.
    pub(super) fn preference(&self, node: NodeId, view: &View) -> usize {
        let prefer = &self.config.prefer;
        prefer.iter().position(|name| view.election.has_name(node, name)).unwrap_or(prefer.len())
    }

    /// Whether a candidate that could own the VIP at once would serve it better than this node, which has no priority.
    pub(super) fn has_better_host(&self, view: &View) -> bool {
        let is_late = view.node.health.is_fence_late();
        let mine = self.severity(view.me(), view).filter(|_| !is_late).unwrap_or(Severity::WORST);
        view.admits_new_owners()
            && self.rivals(true, view).iter().any(|rival| rival.failure() < Some(mine))
            && (mine.degree == Degree::Down || self.is_own_fault(view))
    }

    /// False if only pages fail on this node, and it is not certain yet that they work on the next owner.
    pub(super) fn is_own_fault(&self, view: &View) -> bool {
        let health = &view.node.health;
        if health.checks.failure(self.tracks()) != Some(Degree::Page) {
            return true;
        }
        let fails = |(name, _): &(&str, &History)| health.checks.failure_of(name) == Some(Degree::Page);
        let failed = || health.histories(self.tracks()).filter(fails);
        let has_kept_passing = |rival: &Candidate| {
            failed().all(|(name, history)| history.is_outlasted_by(name, view.of(rival.node).findings()))
        };
        let (mut rivals, mine) = (self.rivals(true, view), self.severity(view.me(), view));
        rivals.retain(|rival| !rival.unhealthy || rival.failure() < mine);
        rivals.sort_by_cached_key(|rival| rival.key(self.ranking_id(view), self.config.preempt));
        // The first one would take over. But one whose page fails now and then must not block the move for ever.
        let asked = if failed().all(|(_, history)| history.has_long_streak()) { rivals.len() } else { 1 };
        rivals.iter().take(asked).any(has_kept_passing)
    }
}
