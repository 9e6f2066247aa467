//! Which node would serve a VIP if some nodes failed or stopped. All claims about the future come from here.

use crate::view::View;
use crate::vip::Vip;
use crate::vip::ranking::{Place, Ranking};
use crate::vrrp::routers::RouterState;
use haclusterd_proto::NodeId;
use haclusterd_proto::cluster::VoterSet;
use haclusterd_proto::control::Mode;
use haclusterd_proto::ranking::Service;
use haclusterd_proto::readiness::RouterRank;
use std::net::IpAddr;
use std::time::Duration;

/// A node that has just handed a VIP over says for a moment that it is not ready for it.
const JUST_MOVED: Duration = Duration::from_millis(500);

/// How nodes are lost.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Loss {
    Crash,
    /// They hand their VIPs over first.
    Stop,
    /// They also yield their votes (F2).
    Yield,
}

/// Addresses that move together. If a VIP also has a virtual router, that decides.
#[derive(Clone, Copy)]
pub(crate) enum Served<'a> {
    Vip(&'a Vip),
    Router(&'a RouterState),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Server {
    Node(NodeId),
    /// A VRRP master that is not known as a member.
    Outsider(IpAddr),
    Nobody,
    /// No other member has the virtual router, but a host outside the cluster may be its backup.
    Unknown,
}

/// The cluster without some of its nodes.
pub(crate) struct Outlook<'a> {
    view: &'a View<'a>,
    lost: Vec<NodeId>,
    loss: Loss,
    /// The voters that would be left.
    voters: Vec<NodeId>,
}

impl<'a> Outlook<'a> {
    pub(crate) fn new(view: &'a View<'a>, lost: &[NodeId], loss: Loss) -> Outlook<'a> {
        let mut outlook = Outlook { view, lost: lost.to_vec(), loss, voters: Vec::new() };
        let voters = view.election.voters.set().into_iter().flat_map(|set| &set.voters);
        outlook.voters = voters.copied().filter(|voter| outlook.remains(*voter)).collect();
        outlook
    }

    /// The cluster as it is, for a switchover.
    pub(crate) fn present(view: &'a View<'a>) -> Outlook<'a> {
        Outlook::new(view, &[], Loss::Stop)
    }

    /// Number of voters that would be left.
    pub(crate) fn voters(&self) -> usize {
        self.voters.len()
    }

    /// Number of voters that an owner needs.
    pub(crate) fn needed(&self) -> usize {
        match self.view.election.voters.mode() {
            Mode::TwoNode => 1,
            _ => self.view.election.voters.set().map_or(usize::MAX, VoterSet::quorum),
        }
    }

    pub(crate) fn has_majority(&self) -> bool {
        self.voters() >= self.needed()
    }

    /// The host that would answer the clients.
    pub(crate) fn server(&self, served: Served) -> Server {
        let tracks = match served {
            Served::Vip(vip) => vip.config().tracks(),
            Served::Router(router) => router.tracks(),
        };

        // G11: a missing router is an outage now, but no reason against stopping a node.
        match self.server_by_rank(served) {
            Server::Node(node) if self.lost.is_empty() && self.view.has_excused_outage(node, tracks) => {
                Server::Nobody
            }
            server => server,
        }
    }

    fn server_by_rank(&self, served: Served) -> Server {
        let (view, owner) = (self.view, served.owner(self.view));
        match (served, owner) {
            (_, Server::Outsider(_)) => owner,
            (Served::Router(router), Server::Node(node)) if !self.lost.contains(&node) => {
                if router.fit(node, view).is_dead_by_checks() { Server::Nobody } else { owner }
            }
            (Served::Vip(vip), Server::Node(node)) if self.gets_lease(node) => {
                let ranking = vip.ranking(view);
                if ranking.is_served() {
                    return owner;
                }
                self.first_without(None, ranking, true)
                    .map_or(Server::Nobody, |place| Server::Node(place.node))
            }
            _ => self.next(served),
        }
    }

    /// The host that would take over from the present owner.
    pub(crate) fn next(&self, served: Served) -> Server {
        let (view, owner) = (self.view, served.owner(self.view));
        match served {
            Served::Vip(vip) => {
                let mut next = self.successor(vip.ranking(view), true);
                // Only its next regular advert says that a node is ready again.
                let just_moved = JUST_MOVED.max(view.election.timers.steady_advert() * 2);
                if next.is_none() && view.now.since(vip.owned_since()) < just_moved {
                    next = self.successor(vip.ranking(view), false);
                }
                next.map_or(Server::Nobody, Server::Node)
            }
            Served::Router(router) => {
                let backups = ranks(router, view).filter(|(rank, node)| {
                    rank.priority.is_some() && self.remains(*node) && Server::Node(*node) != owner
                });
                match backups.max() {
                    Some((_, node)) if router.fit(node, view).is_dead_by_checks() => Server::Nobody,
                    Some((_, node)) => Server::Node(node),
                    None if ranks(router, view).count() > 1 => Server::Nobody,
                    None => Server::Unknown,
                }
            }
        }
    }

    /// The node that would take over from the owner. `None`: there is none, or it would not serve the VIP. `ready`: only one
    /// that could own it at once.
    pub(crate) fn successor(&self, ranking: &Ranking, ready: bool) -> Option<NodeId> {
        let owner = ranking.owner().map(|owner| owner.node);
        Some(self.first_without(owner, ranking, ready)?.node)
    }

    /// The same, for any node that gives way.
    pub(crate) fn first_without(
        &self,
        node: Option<NodeId>,
        ranking: &Ranking,
        ready: bool,
    ) -> Option<Place> {
        for place in &ranking.without(|other| Some(other) == node || self.lost.contains(&other)) {
            // The operator's weights can put a dead node first. It takes a free VIP even if it accepts no handover.
            if place.fit.service() == Service::Dead && self.could_take_over(place, false) {
                return None;
            }
            if ranking.would_serve(place) && self.could_take_over(place, ready) {
                return Some(*place);
            }
        }
        None
    }

    /// The nodes that could take the VIP over and serve it, the best first.
    pub(crate) fn candidates<'r>(
        &self,
        ranking: &'r Ranking,
        ready: bool,
    ) -> impl Iterator<Item = &'r Place> {
        ranking
            .places()
            .iter()
            .filter(move |place| ranking.would_serve(place) && self.could_take_over(place, ready))
    }

    fn could_take_over(&self, place: &Place, ready: bool) -> bool {
        (place.bid.is_ready || !ready) && self.gets_lease(place.node) && !self.waits_for_gateway(place.node)
    }

    fn remains(&self, node: NodeId) -> bool {
        let View { election, now, .. } = *self.view;
        !self.lost.contains(&node)
            && (node == election.me || election.present_peer(node, now).is_some_and(|peer| !peer.left()))
    }

    fn gets_lease(&self, node: NodeId) -> bool {
        if !self.remains(node) {
            return false;
        }

        let (facts, needed) = (self.view.of(node), self.needed());
        let reached =
            self.voters.iter().filter(|voter| !facts.misses(**voter) && !self.view.of(**voter).misses(node));
        self.loss == Loss::Yield || reached.take(needed).count() == needed
    }

    fn waits_for_gateway(&self, node: NodeId) -> bool {
        self.loss == Loss::Crash
            && self.voters() < 2
            && self.view.of(node).readiness().is_some_and(|it| it.misses_gateway)
    }
}

impl Served<'_> {
    pub(crate) fn owner(self, view: &View) -> Server {
        match self {
            Served::Vip(vip) => {
                vip.owner_and_term(view).map_or(Server::Nobody, |(node, _)| Server::Node(node))
            }
            Served::Router(router) if router.leads() => Server::Node(view.me()),
            Served::Router(router) => {
                let Some((advert, _)) = router.other_master(view.now) else { return Server::Nobody };
                let member = ranks(router, view)
                    .find(|(rank, node)| rank.address == Some(advert.source) && view.is_alive(*node));
                member.map_or(Server::Outsider(advert.source), |(_, node)| Server::Node(node))
            }
        }
    }

    /// Whether the configuration lets the node serve the addresses.
    pub(crate) fn allows(self, node: NodeId, view: &View) -> bool {
        match self {
            Served::Vip(vip) => vip.fitness(view).allows(node),
            Served::Router(router) => router.rank_of(view.of(node)).is_some(),
        }
    }
}

impl Server {
    /// `None`: there is no server, or it is not known.
    pub(crate) fn name(self, view: &View) -> Option<String> {
        match self {
            Server::Node(node) => Some(view.name_of(node)),
            Server::Outsider(address) => Some(address.to_string()),
            Server::Nobody | Server::Unknown => None,
        }
    }
}

/// The members that have this virtual router.
fn ranks(router: &RouterState, view: &View) -> impl Iterator<Item = (RouterRank, NodeId)> {
    let peers =
        view.election.peers.iter().filter_map(|(node, _)| Some((router.rank_of(view.of(node))?, node)));
    peers.chain([(router.rank(), view.me())])
}
