//! What this node's checks and closed ports mean for one VIP.

use crate::interface::VipConfig;
use crate::node::Node;
use crate::node::health::Trust;
use crate::text::reason::Ineligible;
use crate::view::View;
use haclusterd_proto::Priority;

/// This node's checks that count for one VIP.
#[derive(Clone, Copy)]
pub(crate) struct OwnChecks<'a> {
    config: &'a VipConfig,
    node: &'a Node,
    /// This node is one of two voters, and no adverts of the other one arrive.
    is_out_of_contact: bool,
    trust: Trust,
}

impl<'a> OwnChecks<'a> {
    /// `is_held`: this node owns the VIP.
    pub(crate) fn new(config: &'a VipConfig, is_held: bool, view: &View<'a>) -> OwnChecks<'a> {
        // G4: a check without a result can keep a present owner, but never make a new one.
        let trust = if is_held { view.node.trust(view.now) } else { Trust::Nothing };
        let is_out_of_contact =
            view.election.voters.other().is_some_and(|other| !view.of(other).is_present());
        OwnChecks { config, node: view.node, is_out_of_contact, trust }
    }

    /// This node's priority for the VIP, before its checks change it.
    pub(crate) fn base(self) -> Priority {
        self.config.priority.map_or(self.node.config.base(), Priority)
    }

    /// This node's priority after the checks. `None`: it must not own the VIP, unless no other node is better.
    pub(crate) fn priority(self) -> Option<Priority> {
        if self.has_no_port() {
            return None;
        }
        self.priority_by_checks()
    }

    /// The same, whether or not the ports are open.
    pub(crate) fn priority_by_checks(self) -> Option<Priority> {
        self.node.health.priority(self.base(), self.config.tracks(), self.trust)
    }

    /// This node's priority as a candidate. If its checks have failed, it is still one, in case no node is healthy.
    /// Clients then get a refused connection instead of no answer, and other services on the host may still work.
    /// `None`: a check has no result, the fence is late, or the node [must release](OwnChecks::must_release) the VIP.
    pub(crate) fn candidate_priority(self) -> Option<Priority> {
        if let Some(priority) = self.priority() {
            return Some(priority);
        }

        let may_own = !self.node.health.is_fence_late() && !self.must_release() && self.has_failed();
        may_own.then_some(self.base())
    }

    /// Whether `all_failed = "release"` forbids this node the VIP, even if no other node is better. A failed log disk
    /// alone does not, because nginx still answers.
    pub(crate) fn must_release(self) -> bool {
        let config = &self.node.config;
        if self.has_no_port() {
            // P12: the other voter may be healthy, but only takes a VIP for which no host answers.
            return config.release_if_all_failed || (self.is_out_of_contact && !config.has_takeover_program);
        }
        config.release_if_all_failed
            && !self.node.health.checks.only_lacks_logs(self.config.tracks(), self.trust)
    }

    /// Whether one of the checks has failed, also if that only lowers the priority, or all ports are closed.
    pub(crate) fn has_failed(self) -> bool {
        self.has_no_port() || self.has_failed_check()
    }

    fn has_failed_check(self) -> bool {
        self.node.health.checks.failure(self.config.tracks()).is_some()
    }

    /// T3: whether this node is dead because all the VIP's ports are closed.
    pub(crate) fn has_no_port(self) -> bool {
        self.node.listening.of(self.config.id).is_dead()
    }

    /// The same while all checks pass.
    pub(crate) fn has_only_closed_ports(self) -> bool {
        self.has_no_port() && !self.has_failed_check()
    }

    /// Why this node is unhealthy, if it is.
    pub(crate) fn why_unhealthy(self) -> Ineligible {
        if self.has_no_port() && self.priority_by_checks().is_some() {
            return Ineligible::ClosedPorts(
                self.node.listening.of(self.config.id).state().closed().collect(),
            );
        }
        self.node.health.why_unhealthy(self.config.tracks())
    }

    /// Whether the service stops gracefully, and so finishes its connections. So may one that has only closed its ports.
    pub(crate) fn is_closing(self) -> bool {
        self.has_only_closed_ports() || self.node.health.checks.is_closing(self.config.tracks())
    }

    /// Which checks count as passed while they have no result.
    pub(crate) fn trust(self) -> Trust {
        self.trust
    }

    /// Why the VIP's `only` or `role` does not allow this node to own it. `None`: they do.
    pub(crate) fn placement_exclusion(self) -> Option<Ineligible> {
        let only = &self.config.only;
        if !only.is_empty() && !only.contains(&self.node.config.record.name) {
            return Some(Ineligible::NotListed(only.clone()));
        }

        let role = self.config.role.as_ref()?;
        if self.node.health.checks.passes(role, self.trust) {
            return None;
        }
        Some(Ineligible::LacksRole(role.clone()))
    }
}
