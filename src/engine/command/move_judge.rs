//! Whether `haclusterd move` would work now, and why not.

use crate::forecast::Outlook;
use crate::reach::ports::trial::{FAILED_TEST, Proof};
use crate::text::reason::Ineligible;
use crate::view::{PeerFacts, View};
use crate::vip::ranking::{Fitness, Ranking};
use crate::vip::{Vip, Vips};
use crate::voting::majority::Majority;
use haclusterd_proto::control::Degree;
use haclusterd_proto::{MacAddr, NodeId};

/// Judges the move of one VIP to one node.
pub(super) struct MoveJudge<'a> {
    vip: &'a Vip,
    ranking: &'a Ranking,
    fitness: Fitness<'a>,
    target: PeerFacts<'a>,
    /// The target, as the operator has named it.
    to: &'a str,
    view: &'a View<'a>,
}

impl<'a> MoveJudge<'a> {
    /// # Errors
    /// There is no VIP or node of that name.
    pub(crate) fn new(
        vip: &str,
        to: &'a str,
        vips: &'a Vips,
        view: &'a View<'a>,
    ) -> Result<MoveJudge<'a>, String> {
        let vip = vips.named(vip)?;
        let target = view.of(view.election.node_named(to)?);
        Ok(MoveJudge { vip, ranking: vip.ranking(view), fitness: vip.fitness(view), target, to, view })
    }

    /// Whether the target could not take over yet, but may in a moment.
    pub(crate) fn is_premature(&self, force: bool) -> bool {
        let node = self.target.node();
        if !Outlook::present(self.view).has_majority() {
            return self.view.node.is_starting(self.view.now);
        }

        // The last port test, or the last list of listeners, may be older than the service.
        let may_change =
            self.fitness.may_open_soon(node) || self.fitness.may_change_sites(self.owner(), node);
        if !force && (may_change || self.proof() != Proof::Passed) {
            return true;
        }

        let is_coming = self.ranking.place(node).is_some() || self.target.is_getting_ready();
        is_coming && !self.is_ready() && self.fitness.fit(node).own_failure != Some(Degree::Down)
    }

    /// Returns what the move will do.
    ///
    /// # Errors
    /// Says why it is refused.
    pub(crate) fn validate(&self, force: bool) -> Result<String, String> {
        let MoveJudge { to, view, .. } = *self;
        let name = self.vip.name();
        let node = self.target.node();

        if !Outlook::present(view).has_majority() {
            let remedy = Majority::new(view).way_to_majority();
            return Err(format!("no node can own {name} without a majority of the voters; {remedy}"));
        }
        if view.election.is_witness(node) {
            return Err(format!("{to} is a witness, which never owns a VIP"));
        }

        // No node is a candidate while a host outside the cluster answers.
        let overruled = if force { self.blocking_hosts() } else { Vec::new() };
        let is_candidate = self.is_ready() || (!overruled.is_empty() && self.exclusion().is_none());

        // If the page fails on the owner too, the move makes nothing worse.
        let of_owner = self.ranking.owner().and_then(|owner| owner.fit.failure());
        let is_fit = self.fitness.fit(node).own_failure <= of_owner.min(Some(Degree::Page));
        if !is_fit || !is_candidate {
            return Err(format!("{to} could not own {name} now: {}", self.obstacle()));
        }

        if !force && let Some((why, advice)) = self.port_obstacle(of_owner) {
            return Err(format!(
                "{to} could not serve {name} now: {why}; to move it anyway, add --force{advice}"
            ));
        }
        self.validate_cloud(force)?;

        if overruled.is_empty() {
            return Ok(format!("{name} moves to {to}"));
        }
        let hosts: Vec<String> = overruled.iter().map(MacAddr::to_string).collect();
        Ok(format!("{name} moves to {to}; from now on, answers of {} for it are ignored", hosts.join(", ")))
    }

    /// Why the target's ports, sites or links are worse than the owner's, and further advice. `None`: they are not.
    fn port_obstacle(&self, of_owner: Option<Degree>) -> Option<(String, &'static str)> {
        let node = self.target.node();
        if let Some(why) = self.fitness.blockage(node)
            && self.fitness.ranked_fit(node, false).failure() > of_owner
        {
            return Some((why.to_string(), ""));
        }
        if self.proof() == Proof::Failed {
            return Some((FAILED_TEST.into(), ""));
        }

        let loss = self.fitness.loss(self.owner(), node)?;
        Some((loss.to_string(), loss.further_advice()))
    }

    fn owner(&self) -> Option<NodeId> {
        self.ranking.owner().map(|owner| owner.node)
    }

    /// Whether the target has passed the command's port test. An owner needs none.
    fn proof(&self) -> Proof {
        let node = self.target.node();
        if self.vip.owner_node() == Some(node) {
            Proof::Passed
        } else {
            self.fitness.ports().proof_for_command(node)
        }
    }

    fn validate_cloud(&self, force: bool) -> Result<(), String> {
        let MoveJudge { vip, to, view, .. } = *self;
        let name = vip.name();
        let Some(obstacle) = vip.cloud.obstacle(self.target.node(), view) else { return Ok(()) };

        // If the cloud has not followed the owner, an operator may know that it still routes to the target.
        match self.ranking.owner().filter(|owner| force && !vip.is_routed_to(owner.node, view)) {
            Some(owner) if owner.fit.cloud_refuses => Ok(()),
            Some(owner) => {
                let owner = view.name_of(owner.node);
                Err(format!(
                    "{owner} still tries to move {name} in the cloud; repeat this when it has given up"
                ))
            }
            None => Err(format!("the cloud would not move {name} to {to}: {obstacle}")),
        }
    }

    fn is_ready(&self) -> bool {
        self.ranking.ready().any(|place| place.node == self.target.node())
    }

    fn blocking_hosts(&self) -> Vec<MacAddr> {
        self.vip.conflicts.blocking_hosts(&self.vip.facts(self.view), self.view)
    }

    /// Why the target could not own the VIP, whatever its checks and hosts outside the cluster do. `None`: no cause is known.
    fn exclusion(&self) -> Option<String> {
        let MoveJudge { vip, target, view, .. } = *self;
        let name = view.name_of(target.node());

        if target.is_me() {
            Some(vip.exclusion(view)?.to_string())
        } else if !target.is_present() {
            Some(format!("no adverts are received from {name}"))
        } else if target.is_in_standby() {
            Some(format!("{name} is in standby; to undo: haclusterd unstandby {name}"))
        } else if view.is_third(target.node()) {
            Some(format!(
                "while there are only two voters, only they own VIPs; wait until {name} votes, or run `haclusterd voter add {name}`"
            ))
        } else if let Some(obstacle) = self.fitness.placement_obstacle(target.node()) {
            Some(obstacle)
        } else if vip.bids(view).of(target).is_none() {
            Some(format!("{name} has no such VIP in its configuration"))
        } else {
            None
        }
    }

    /// Why the target could not own the VIP now. Never empty.
    fn obstacle(&self) -> String {
        let MoveJudge { vip, target, view, .. } = *self;
        let name = view.name_of(target.node());
        let reason = if target.is_me() {
            vip.obstacle(view).map(|why| why.to_string())
        } else {
            self.exclusion().or_else(|| self.fitness.checks_of(target.node()).problem().map(str::to_owned))
        };

        if let Some(reason) = reason.filter(|reason| !reason.is_empty()) {
            reason
        } else if let Some(why) = self.fitness.closed_ports(target.node()) {
            why.to_string()
        } else if let Some(why) = self.fitness.blockage(target.node()) {
            why.to_string()
        } else if let Some(mac) = self.blocking_hosts().first() {
            Ineligible::Stranger(*mac).to_string()
        } else if vip.bids(view).of(target).is_some_and(|bid| bid.priority.is_none()) {
            format!("{name} is not a candidate; run `haclusterd status` there to see why")
        } else if let Some(obstacle) = vip.cloud.obstacle(target.node(), view) {
            obstacle.to_owned()
        } else {
            format!("{name} reaches too few voters, or has just handed it over or failed to serve it")
        }
    }
}
