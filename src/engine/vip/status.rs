//! What operators are shown about a VIP: its state, the reason for its owner, and its warnings.

use super::Vip;
use super::reachability::VipPorts;
use crate::reason::{Ineligible, OwnerReason, number};
use crate::time::ms;
use crate::view::View;
use haclusterd_proto::NodeId;
use haclusterd_proto::cloud::CloudStatus;
use haclusterd_proto::control::{self, Health, Mode, VipPriority, VipState};
use haclusterd_proto::problem::{Problem, ProblemKind};
use haclusterd_proto::reach::Serving;
use std::cmp::Ordering;
use std::time::Duration;

/// A VIP without an owner counts as moving for this long after it has become free.
const MOVING_TIME: Duration = Duration::from_secs(1);

impl Vip {
    /// Addresses, interface and neighbors are empty: the daemon fills them in. So is the forecast.
    pub fn status(&self, view: &View) -> control::Vip {
        let now = view.now;
        let (owner, term) = self.owner_and_term(view).unzip();
        let is_mine = owner == Some(view.me());
        let peers = view.election.peers.iter();
        let holders =
            peers.filter(|(_, peer)| peer.holds(self.id(), &view.election.timers, now).is_some()).count();
        let cloud = self.cloud.status(owner, self.ownership.term(), self.serving(view), view);
        let state = match owner {
            _ if self.lasting_conflict(view).is_some() || holders + usize::from(is_mine) > 1 => {
                VipState::Conflict
            }
            None if self.free_since.is_some_and(|at| now.since(at) < MOVING_TIME) => VipState::Moving,
            None => VipState::Unowned,
            Some(_) if is_mine && !self.local.addresses.is_held() => VipState::Moving,
            Some(_) if self.reachability.unreachable(view).is_some() => VipState::Unreachable,
            Some(_) => match &cloud {
                Some(CloudStatus { routes_to_owner: false, error: Some(_), .. }) => VipState::Unreachable,
                Some(CloudStatus { routes_to_owner: false, .. }) => VipState::Moving,
                _ => VipState::Active,
            },
        };
        control::Vip {
            name: self.config.name.clone(),
            id: self.id().to_string(),
            addresses: Vec::new(),
            interface: String::new(),
            owner: owner.map(|node| view.name_of(node)),
            owned_here: is_mine,
            state,
            term: term.unwrap_or_else(|| self.highest_term(view)).0,
            owner_age_ms: owner.map(|_| ms(now.since(self.ownership.since()))),
            lease_remaining_ms: if is_mine { self.until.map(|until| ms(until.since(now))) } else { None },
            neighbors_asked: None,
            neighbors_acked: None,
            neighbors_silent: Vec::new(),
            finishing: self.leftovers.finishing_nodes(view),
            cloud,
            moved_to: self.moved_to(view).map(|node| view.name_of(node)),
            next_owner: None,
            needs: None,
            unfit_backups: Vec::new(),
            unfit_nodes: Vec::new(),
            other_interfaces: Vec::new(),
            owner_answers: false,
            reason: self.owner_reason(view).to_string(),
            checks: self
                .config
                .checks
                .as_ref()
                .map(|all| all.iter().map(|track| track.check.clone()).collect()),
            role: self.config.role.clone(),
            prefer: self.config.prefer.clone(),
            only: self.config.only.clone(),
            owner_failure: owner
                .map(|node| self.standing(node, view))
                .filter(|standing| standing.is_last_resort)
                .and_then(|standing| standing.failure),
            priorities: self.own_priorities(view),
            unowned_ms: owner.is_none().then(|| ms(now.since(self.ownership.since()))),
            blocked: names_where(view, |node| self.blockage(node, view).is_some() && self.allows(node, view)),
            unverified: names_where(view, |node| Some(node) != owner && self.is_unverified(node, view)),
        }
    }

    /// A host that keeps answering for the VIP although it must not. With a virtual router, any host may be the master.
    fn lasting_conflict(&self, view: &View) -> Option<Ineligible> {
        if self.has_router() { None } else { self.conflicts.lasting(&self.ownership, view) }
    }

    /// Whether the owner serves clients. `None`: there is no owner, or no sign of a problem.
    fn serving(&self, view: &View) -> Option<Serving> {
        self.reachability.serving(&self.facts(view), view)
    }

    /// Whether the node refuses port tests, but is not blocked.
    fn is_unverified(&self, node: NodeId, view: &View) -> bool {
        VipPorts::new(&self.config, view).is_any_closed(node)
            && self.blockage(node, view).is_none()
            && self.allows(node, view)
    }

    /// The nodes whose priority for this VIP differs from the one in their member records.
    fn own_priorities(&self, view: &View) -> Vec<VipPriority> {
        let health = &view.node.health;
        let general = health.priority(view.node.config.base(), None, view.node.trust(view.now));
        let me = (view.me(), self.advertised_priority(view), general.map(|priority| priority.0));
        let peers = view.election.active_peers(view.now);
        let peers = peers.filter_map(|(node, peer)| {
            Some((node, self.bid_of(peer, view)?.priority, peer.record()?.priority))
        });
        let mut priorities = Vec::new();
        for (node, advertised, general) in peers.chain([me]) {
            let is_last_resort = self.standing(node, view).is_last_resort;
            let priority = if is_last_resort { None } else { advertised.map(|priority| priority.0) };
            if priority != general && self.allows(node, view) {
                priorities.push(VipPriority { node: view.name_of(node), priority });
            }
        }
        priorities.sort_by(|a, b| a.node.cmp(&b.node));
        priorities
    }

    pub fn warnings(&self, view: &View) -> Vec<Problem> {
        let (vip, mut warnings) = (self.name(), Vec::new());
        for why in self.lasting_conflict(view).into_iter().chain(self.conflicts.unmanaged()) {
            warnings.push(ProblemKind::AddressInUse { vip, why: &why.to_string() }.into());
        }
        warnings.extend(self.cloud.cloud_warnings(view));
        warnings.extend(self.balancing_warnings(view));
        // A name in `prefer` may wait for its node. With `only`, the VIP could never get an owner.
        let (only, names) = (&self.config.only, &view.election.names);
        if !only.is_empty() && !names.is_empty() && !names.values().any(|name| only.contains(name)) {
            warnings.push(ProblemKind::NoListedMember { vip, only }.into());
        }
        if self.allows(view.me(), view) {
            for why in self.interface().err().into_iter().chain(self.link_down()) {
                warnings.push(ProblemKind::InterfaceUnusable { vip, why: &why.to_string() }.into());
            }
        }
        if let (Some(owner), Some(Serving::Doubtful)) = (self.ownership.node(), self.serving(view)) {
            let owner = &view.name_of(owner);
            warnings.push(match self.config.cloud {
                Some(cloud) => ProblemKind::DoubtfulInCloud { vip, owner, cloud }.into(),
                None => ProblemKind::Doubtful { vip, owner }.into(),
            });
        }
        if let Some(why) = self.local.last_failure() {
            let node = &view.name_of(view.me());
            warnings.push(ProblemKind::AddressRefused { node, vip, why: &why.to_string() }.into());
        }
        warnings
    }

    /// Why this node could not own the VIP now. `None`: no cause is known.
    pub fn obstacle(&self, view: &View) -> Option<Ineligible> {
        self.exclusion(view).or_else(|| self.local.fault(view.now)).or_else(|| self.problem(view))
    }

    /// Why the owner has the VIP, or why it has none.
    pub(super) fn owner_reason(&self, view: &View) -> OwnerReason {
        if let Some(problem) = self.lasting_conflict(view).or_else(|| self.reachability.unreachable(view)) {
            return OwnerReason::Problem(problem);
        }
        let ranking = self.ranking(true, view);
        let Some((owner, _)) = self.owner_and_term(view) else {
            return self.no_owner_reason(ranking.is_empty(), view);
        };
        let priority_of = |node: NodeId| {
            let priority = match view.election.peers.get(node) {
                Some(peer) => peer.bid(self.id())?.priority,
                None => self.advertised_priority(view),
            };
            priority.map(|priority| priority.0)
        };
        let is_any_healthy = ranking.iter().any(|node| self.failure(*node, view).is_none());
        let (Some(priority), true) = (priority_of(owner), is_any_healthy) else {
            return OwnerReason::StaysUnhealthy;
        };
        if self.moved_to(view) == Some(owner) {
            return OwnerReason::StaysMoved { owner: view.name_of(owner), vip: self.config.name.clone() };
        }
        // The preferences and the candidates may have changed since the takeover.
        let is_new = |node: &NodeId| {
            view.election.peers.get(*node).is_some_and(|peer| peer.changed_at() > self.ownership.since())
                && *node != owner
                && self.failure(*node, view).is_none()
        };
        let is_first_choice = !self.config.prefer.is_empty() && self.preference(owner, view) == 0;
        if let Some(why) = self.ownership.takeover_reason()
            && !is_first_choice
            && !ranking.iter().any(is_new)
        {
            return OwnerReason::Received(why.to_owned());
        }
        let next = ranking.into_iter().find(|node| *node != owner);
        if let Some(node) = next.filter(|node| self.standing(*node, view).is_held_down) {
            return OwnerReason::RivalHeldDown(priority, view.name_of(node));
        }
        if let Some(reason) = self.placement_reason(owner, next, view) {
            return reason;
        }
        match next.and_then(priority_of) {
            None => OwnerReason::OnlyCandidate(priority),
            Some(next) if next == priority => OwnerReason::StaysEqual(priority),
            Some(next) if next > priority => OwnerReason::NotPreempted(priority, next),
            Some(next) => OwnerReason::Higher(priority, next),
        }
    }

    /// Why this node takes the VIP over now. Other nodes show this too.
    pub(super) fn takeover_reason(&self, view: &View) -> OwnerReason {
        let (mine, rivals) = (self.own_candidate(false, view), self.rivals(false, view));
        let priority = number(mine.priority);
        if mine.pinned {
            return OwnerReason::Moved(view.name_of(view.me()));
        }
        let best = rivals.into_iter().min_by_key(|rival| rival.key(self.id(), self.config.preempt));
        let placement = self.placement_reason(view.me(), best.map(|best| best.node), view);
        let Some(best) = best else {
            return placement.unwrap_or(OwnerReason::OnlyCandidate(priority));
        };
        let (name, other) = (view.name_of(best.node), number(best.priority));
        if mine.unhealthy && mine.failure() < best.failure() {
            OwnerReason::LeastUnhealthy(view.name_of(view.me()))
        } else if best.unhealthy && mine.unhealthy {
            OwnerReason::NoneHealthy
        } else if best.unhealthy && self.standing(best.node, view).failure.is_none() {
            OwnerReason::RivalBlocked(priority, name)
        } else if best.unhealthy {
            OwnerReason::RivalUnhealthy(priority, name)
        } else if best.cloud_refuses && !mine.cloud_refuses {
            OwnerReason::RivalRefused(priority, name)
        } else if best.held_down && !mine.held_down {
            OwnerReason::RivalHeldDown(priority, name)
        } else if let (Some(reason), false) = (placement, mine.unhealthy) {
            reason
        } else if other > priority || mine.unhealthy {
            OwnerReason::RivalNotReady(priority, name, other)
        } else if other == priority {
            OwnerReason::Equal(priority, name)
        } else {
            OwnerReason::Higher(priority, other)
        }
    }

    /// What the role or the preferences say about `owner` and the `next` candidate. `None`: they do not decide.
    fn placement_reason(&self, owner: NodeId, next: Option<NodeId>, view: &View) -> Option<OwnerReason> {
        let Some(next) = next else {
            return Some(OwnerReason::HasRole(view.name_of(owner), self.config.role.clone()?));
        };
        match self.preference(owner, view).cmp(&self.preference(next, view)) {
            Ordering::Less => Some(OwnerReason::Preferred(view.name_of(owner), view.name_of(next))),
            Ordering::Equal => None,
            Ordering::Greater => Some(OwnerReason::PreferredNotReady(view.name_of(next))),
        }
    }

    /// Why the VIP's configuration keeps another node from owning it. `None`: no such cause is known.
    pub fn placement_obstacle(&self, node: NodeId, view: &View) -> Option<String> {
        let (name, only) = (view.name_of(node), &self.config.only);
        if !only.is_empty() && !only.contains(&name) {
            return Some(Ineligible::NotListed(only.clone()).to_string());
        }
        let (role, record) = (self.config.role.as_ref()?, view.election.peers.get(node)?.record()?);
        let check =
            record.checks.iter().find(|check| check.name == *role && check.health == Health::Failed)?;
        Some(format!("{name} lacks its role: {}", check.reason))
    }

    fn no_owner_reason(&self, no_candidate: bool, view: &View) -> OwnerReason {
        let voters = &view.election.voters;
        let needs_others =
            voters.mode() == Mode::Quorum || voters.mode() == Mode::Single && !voters.is_voter(view.me());
        if needs_others && !view.election.lease.in_contact(view.now) {
            return OwnerReason::NoContact;
        }
        if let Some(reason) = self.takeover_obstacle(view) {
            return reason;
        }
        if !no_candidate {
            return OwnerReason::AboutToMove;
        }
        OwnerReason::NoCandidate(
            self.exclusion(view).or_else(|| self.problem(view)).or_else(|| self.conflicts.stranger(view)),
        )
    }
}

/// The names of this node and the alive ones for which `test` returns true, in their order.
fn names_where(view: &View, test: impl Fn(NodeId) -> bool) -> Vec<String> {
    let nodes = view.active().map(|peer| peer.node());
    let mut names: Vec<String> = nodes.filter(|node| test(*node)).map(|node| view.name_of(node)).collect();
    names.sort_unstable();
    names
}
