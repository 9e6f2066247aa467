//! What operators are shown about a VIP: its state, the reason for its owner, and its warnings.

use super::Vip;
use super::ranking::{Closure, Ranking};
use crate::reach::VipPorts;
use crate::text::reason::{Ineligible, OwnerReason};
use crate::time::ms;
use crate::view::View;
use haclusterd_proto::NodeId;
use haclusterd_proto::cloud::CloudStatus;
use haclusterd_proto::control::{self, ClosedPort, Degree, Mode, VipState};
use haclusterd_proto::ports::{self, Grade};
use haclusterd_proto::problem::{Problem, ProblemKind};
use haclusterd_proto::ranking::{Rank, Service};
use haclusterd_proto::reach::Serving;
use std::sync::Arc;
use std::time::Duration;

/// A VIP without an owner counts as moving for this long after it has become free.
const MOVING_TIME: Duration = Duration::from_secs(1);

impl Vip {
    /// Addresses, interface and neighbors are empty: the daemon fills them in. So is the forecast.
    pub(crate) fn status(&self, view: &View) -> control::Vip {
        let now = view.now;
        let ranking = self.ranking(view);
        let fitness = self.fitness(view);
        let (owner, term) = self.owner_and_term(view).unzip();
        let is_mine = owner == Some(view.me());
        let peers = view.election.peers.iter();
        let holders =
            peers.filter(|(_, peer)| peer.holds(self.id(), &view.election.timers, now).is_some()).count();
        let cloud = self.cloud.status(
            owner,
            self.ownership.term(),
            self.reachability.serving(&self.facts(view), view),
            view,
        );
        let has_link_down = owner.is_some_and(|node| fitness.has_link_down(node));
        let dead_link = if has_link_down { self.config.only_link.clone() } else { None };
        let state = match owner {
            _ if self.lasting_conflict(view).is_some() || holders + usize::from(is_mine) > 1 => {
                VipState::Conflict
            }
            None if self.free_since.is_some_and(|at| now.since(at) < MOVING_TIME) => VipState::Moving,
            None => VipState::Unowned,
            Some(_) if is_mine && !self.local.addresses.is_held() => VipState::Moving,
            Some(_) if dead_link.is_some() || self.reachability.unreachable(view).is_some() => {
                VipState::Unreachable
            }
            Some(_) => match &cloud {
                Some(CloudStatus { routes_to_owner: false, error: Some(_), .. }) => VipState::Unreachable,
                Some(CloudStatus { routes_to_owner: false, .. }) => VipState::Moving,
                _ => VipState::Active,
            },
        };
        let reason = match (&dead_link, owner, state) {
            (Some(link), Some(node), VipState::Unreachable) => {
                format!("interface {link} of {} is missing, is down or has no carrier", view.name_of(node))
            }
            _ => self.owner_reason(ranking, view).to_string(),
        };
        control::Vip {
            name: self.config.name.clone(),
            id: self.id(),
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
            moved_to: fitness.moved_to().map(|node| view.name_of(node)),
            next_owner: None,
            needs: None,
            unfit_backups: Vec::new(),
            unfit_nodes: Vec::new(),
            other_interfaces: Vec::new(),
            owner_answers: false,
            reason,
            dead_link,
            checks: self
                .config
                .checks
                .as_ref()
                .map(|all| all.iter().map(|track| track.check.clone()).collect()),
            role: self.config.role.clone(),
            prefer: self.config.prefer.clone(),
            only: self.config.only.clone(),
            owner_failure: ranking
                .owner()
                .filter(|owner| owner.fit.is_last_resort)
                .and_then(|owner| owner.fit.own_failure)
                .max(
                    owner
                        .filter(|node| view.has_excused_outage(*node, self.config.tracks()))
                        .map(|_| Degree::Down),
                ),
            priorities: ranking.priorities(),
            ranking: self.with_excused_outages(ranking.ranks(), ranking, view),
            unowned_ms: owner.is_none().then(|| ms(now.since(self.ownership.since()))),
            blocked: names_where(view, |node| fitness.blockage(node).is_some() && fitness.allows(node)),
            unverified: names_where(view, |node| Some(node) != owner && fitness.is_unverified(node)),
            ports: self.binding_ports(view),
            closed_ports: self.closed_ports(view),
        }
    }

    fn binding_ports(&self, view: &View) -> Vec<u16> {
        if !self.config.ports.are_binding || self.has_router() {
            return Vec::new();
        }
        view.node.listening.of(self.id()).state().needed.iter().copied().collect()
    }

    /// The binding ports that are closed on the nodes that may own the VIP.
    fn closed_ports(&self, view: &View) -> Vec<ClosedPort> {
        let (fitness, ports) = (self.fitness(view), self.binding_ports(view));
        let mut closed = Vec::new();

        for peer in view.active().filter(|peer| fitness.allows(peer.node())) {
            let Some(state) = peer.ports(self.id()) else { continue };
            for &port in &ports {
                let listens = state.open.contains(&port);
                if !listens || fitness.ports().filtered(peer.node()).any(|filtered| filtered == port) {
                    closed.push(ClosedPort { node: view.name_of(peer.node()), port, is_filtered: listens });
                }
            }
        }
        closed.sort_by(|a, b| a.node.cmp(&b.node));
        closed
    }

    /// G11, T3: these nodes rank as if their gateway answered, or their ports were open, but clients are not served.
    fn with_excused_outages(&self, mut ranks: Arc<[Rank]>, ranking: &Ranking, view: &View) -> Arc<[Rank]> {
        let owner = ranking.owner().map(|owner| owner.node);
        let closed = owner.filter(|owner| self.fitness(view).closure(*owner) == Some(Closure::Outage));

        for (at, place) in ranking.places().iter().enumerate() {
            if view.has_excused_outage(place.node, self.config.tracks()) || Some(place.node) == closed {
                Arc::make_mut(&mut ranks)[at].service = Service::Dead;
            }
        }
        ranks
    }

    /// A host that keeps answering for the VIP although it must not. With a virtual router, any host may be the master.
    fn lasting_conflict(&self, view: &View) -> Option<Ineligible> {
        if self.has_router() { None } else { self.conflicts.lasting(&self.ownership, view) }
    }

    /// See [`Fitness::closure`](super::ranking::Fitness::closure).
    pub(crate) fn closure(&self, view: &View) -> Option<Closure> {
        self.fitness(view).closure(self.ownership.node()?)
    }

    /// What may be intended, and so changes no verdict.
    pub(crate) fn notes(&self, view: &View) -> Vec<String> {
        let mut notes: Vec<String> = self.conflicts.overruled.notes(self.name(), view.now).collect();
        if let Some(owner) = self.ownership.node() {
            notes.extend(VipPorts::new(&self.config, view).notes(owner));
        }

        if self.closure(view).is_some() {
            return notes;
        }

        // L3: that only becomes a problem if it lasts.
        for peer in view.active() {
            let Some(state) = peer.ports(self.id()).filter(|it| it.grade == Grade::Lacking) else { continue };
            if Some(peer.node()) != self.ownership.node() && self.fitness(view).allows(peer.node()) {
                let (node, ports) = (view.name_of(peer.node()), ports::in_words(state.lacks()));
                notes.push(format!("{}: {node} does not listen on {ports}", self.name()));
            }
        }
        notes
    }

    pub(crate) fn warnings(&self, view: &View) -> Vec<Problem> {
        let (vip, mut warnings) = (self.name(), Vec::new());
        for why in self.lasting_conflict(view).into_iter().chain(self.conflicts.unmanaged()) {
            warnings.push(ProblemKind::AddressInUse { vip, why: &why.to_string() }.into());
        }
        warnings.extend(self.cloud.cloud_warnings(view));
        if self.is_balanced_here() {
            warnings.extend(self.balancing.warnings(vip, view));
        }
        // A name in `prefer` may wait for its node. With `only`, the VIP could never get an owner.
        let (only, names) = (&self.config.only, &view.election.names);
        if !only.is_empty() && !names.is_empty() && !names.values().any(|name| only.contains(name)) {
            warnings.push(ProblemKind::NoListedMember { vip, only }.into());
        }
        if self.fitness(view).allows(view.me()) {
            for why in self.interface().err().into_iter().chain(self.link_down()) {
                warnings.push(ProblemKind::InterfaceUnusable { vip, why: &why.to_string() }.into());
            }
        }
        if let (Some(owner), Some(Serving::Doubtful)) =
            (self.ownership.node(), self.reachability.serving(&self.facts(view), view))
        {
            let owner = &view.name_of(owner);
            warnings.push(match self.config.cloud {
                Some(cloud) => ProblemKind::DoubtfulInCloud { vip, owner, cloud }.into(),
                None => ProblemKind::Doubtful { vip, owner }.into(),
            });
        }
        if let Some(why) = self.last_failure(view) {
            let node = &view.name_of(view.me());
            warnings.push(ProblemKind::AddressRefused { node, vip, why: &why.to_string() }.into());
        }
        warnings
    }

    /// Why this node could not own the VIP now. `None`: no cause is known.
    pub(crate) fn obstacle(&self, view: &View) -> Option<Ineligible> {
        self.exclusion(view).or_else(|| self.local.fault(view.now)).or_else(|| self.problem(view))
    }

    /// Why the owner has the VIP, or why it has none.
    pub(super) fn owner_reason(&self, ranking: &Ranking, view: &View) -> OwnerReason {
        if let Some(problem) = self.lasting_conflict(view).or_else(|| self.reachability.unreachable(view)) {
            return OwnerReason::Problem(problem);
        }

        match ranking.owner_reason(&self.ownership, &self.last_loss, &self.fitness(view)) {
            Some(reason) => reason,
            None => self.no_owner_reason(ranking.ready().next().is_none(), view),
        }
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
