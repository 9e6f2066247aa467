//! Asks an [`Outlook`] about all VIPs and virtual routers, for `haclusterd simulate` and for the snapshot.

use super::outlook::{Loss, Outlook, Served, Server};
use crate::election::peers::Peer;
use crate::view::View;
use crate::vip::{Vip, Vips};
use crate::voting::yielding::Yielding;
use crate::vrrp::routers::VirtualRouters;
use haclusterd_proto::NodeId;
use haclusterd_proto::control::{self, Degree, Forecast, Need, VipForecast};
use std::collections::{BTreeMap, BTreeSet};

/// For each node, the cluster after its crash and after its clean stop.
type Losses<'a> = BTreeMap<NodeId, [Outlook<'a>; 2]>;

/// Makes forecasts from the rankings that the VIPs keep.
pub(crate) struct Forecaster<'a> {
    view: &'a View<'a>,
    vips: &'a Vips,
    routers: &'a VirtualRouters,
}

impl<'a> Forecaster<'a> {
    pub(crate) fn new(view: &'a View<'a>, vips: &'a Vips, routers: &'a VirtualRouters) -> Forecaster<'a> {
        Forecaster { view, vips, routers }
    }

    /// Which node would own each VIP if these nodes failed.
    pub(crate) fn without(&self, down: &[NodeId]) -> Forecast {
        let view = self.view;
        let [crash, stop] = self.outlooks(down);
        let mut forecast =
            Forecast { voters: crash.voters(), needed: crash.needed(), safe_to_stop: true, vips: Vec::new() };

        for (name, served) in self.all_served() {
            let owner = served.owner(view);
            forecast.safe_to_stop &= match (served, owner) {
                (Served::Vip(_), Server::Nobody) => crash.has_majority(),
                (Served::Router(_), Server::Nobody) => true,
                _ => stop.server(served) != Server::Nobody,
            };

            let server = crash.server(served);
            if server != Server::Unknown {
                forecast.vips.push(VipForecast {
                    name: name.into(),
                    owner: owner.name(view),
                    new_owner: server.name(view),
                });
            }
        }
        forecast
    }

    /// Adds what the loss of each single node would do. `rows`: the VIPs, and then the virtual routers.
    pub(crate) fn complete(&self, rows: &mut [control::Vip]) {
        let view = self.view;
        let nodes = self.staying_nodes();
        let losses: Losses = nodes.iter().map(|node| (*node, self.outlooks(&[*node]))).collect();
        let present = Outlook::new(view, &[], Loss::Crash);

        for (row, (_, served)) in rows.iter_mut().zip(self.all_served()) {
            let Server::Node(owner) = served.owner(view) else {
                row.next_owner = present.next(served).name(view);
                continue;
            };
            match served {
                Served::Vip(vip) => {
                    row.unfit_nodes = self.unfit_nodes(vip, owner, &nodes, &present);
                    row.owner_answers = vip.ranking(view).owner().is_some_and(|it| it.fit.answers_anyway);
                }
                Served::Router(router) if present.server(served) == Server::Nobody => {
                    row.owner_failure = Some(Degree::Down);
                    // The verdict must only blame these.
                    row.checks = router
                        .tracks()
                        .map(|tracks| tracks.iter().map(|track| track.check.clone()).collect());
                }
                Served::Router(_) => {}
            }

            let next = losses.get(&owner).map_or(&present, |[crash, _]| crash).next(served);
            row.next_owner = next.name(view);
            if next == Server::Unknown || present.server(served) == Server::Nobody {
                continue;
            }
            row.needs = Some(self.needs(served, owner, next, &losses));

            // Only one node at a time has a role.
            if next == Server::Nobody && row.role.is_none() {
                row.unfit_backups = self.unfit_backups(served, owner, &nodes);
            }
        }
    }

    /// The nodes whose failure alone would end the service. `next`: the successor of `owner`.
    fn needs(&self, served: Served, owner: NodeId, next: Server, losses: &Losses) -> Vec<Need> {
        let mut needs = Vec::new();

        for (&node, [crash, stop]) in losses {
            let is_needed = if node == owner {
                next == Server::Nobody
            } else {
                self.view.election.voters.is_voter(node) && crash.server(served) == Server::Nobody
            };
            if is_needed {
                needs.push(Need {
                    node: self.view.name_of(node),
                    safe_to_stop: stop.server(served) != Server::Nobody,
                });
            }
        }

        needs.sort_unstable();
        needs
    }

    /// The names of the alive nodes that the VIP's configuration allows, but that could not serve it.
    fn unfit_nodes(
        &self,
        vip: &Vip,
        owner: NodeId,
        nodes: &BTreeSet<NodeId>,
        present: &Outlook,
    ) -> Vec<String> {
        let view = self.view;
        let mut unfit = nodes.clone();
        unfit.remove(&owner);
        for place in present.candidates(vip.ranking(view), false) {
            unfit.remove(&place.node);
        }

        unfit.retain(|node| {
            view.is_alive(*node) && vip.fitness(view).allows(*node) && !view.of(*node).is_changing()
        });
        self.names(&unfit)
    }

    /// The names of the backups. Empty if one of them could take over in a switchover, now or in a moment.
    fn unfit_backups(&self, served: Served, owner: NodeId, nodes: &BTreeSet<NodeId>) -> Vec<String> {
        let view = self.view;
        let mut backups = nodes.clone();
        backups.retain(|node| *node != owner && served.allows(*node, view));
        if backups.iter().any(|node| view.of(*node).is_changing()) {
            return Vec::new();
        }

        if let Served::Vip(vip) = served {
            let ranking = vip.ranking(view);
            let awaits_cloud = backups
                .iter()
                .any(|node| vip.cloud.is_unchecked(*node, view) && ranking.place(*node).is_some());
            if awaits_cloud || Outlook::present(view).successor(ranking, false).is_some() {
                return Vec::new();
            }
        }
        self.names(&backups)
    }

    fn names(&self, nodes: &BTreeSet<NodeId>) -> Vec<String> {
        let mut names: Vec<String> = nodes.iter().map(|node| self.view.name_of(*node)).collect();
        names.sort_unstable();
        names
    }

    /// The name of a virtual router of which this node is the master, and none of whose known backups could take over.
    pub(crate) fn router_without_successor(&self) -> Option<&'a str> {
        let view = self.view;
        let outlook = Outlook::present(view);
        let mut led = self.routers.iter().filter(|router| router.leads());
        led.find(|router| outlook.next(Served::Router(router)) == Server::Nobody)
            .map(|router| router.local.name())
    }

    /// Whether each voter is needed for a majority, although the members and the configuration would allow better.
    pub(crate) fn lacks_voters(&self) -> bool {
        let election = self.view.election;
        let Some(set) = election.voters.set() else { return false };
        let (nodes, config) = (self.staying_nodes(), &self.view.node.config);
        let enough = if config.strict_pair { 3 } else { 2 };
        set.voters.len() < 3
            && !set.is_guarded_pair()
            && nodes.len().min(config.voters_max) >= enough.max(set.voters.len() + 1)
            && nodes.iter().filter(|node| !election.is_witness(**node)).count() > 1
    }

    /// All nodes that have neither left nor been removed.
    fn staying_nodes(&self) -> BTreeSet<NodeId> {
        let election = self.view.election;
        let all = election
            .peers
            .iter()
            .map(|(node, _)| node)
            .chain(election.names.keys().copied())
            .chain([election.me]);
        all.filter(|node| {
            !election.voters.is_removed(*node)
                && !election.is_replaced(*node)
                && !election.peers.get(*node).is_some_and(Peer::left)
        })
        .collect()
    }

    /// The cluster after a crash of these nodes, and after a clean stop.
    fn outlooks(&self, lost: &[NodeId]) -> [Outlook<'a>; 2] {
        let view = self.view;
        let crash = Outlook::new(view, lost, Loss::Crash);
        let yields = !crash.has_majority() && Yielding::new(view).would_yield(lost);
        [crash, Outlook::new(view, lost, if yields { Loss::Yield } else { Loss::Stop })]
    }

    /// The VIPs and then the virtual routers, with their names.
    fn all_served(&self) -> impl Iterator<Item = (&str, Served<'_>)> {
        let routers: BTreeMap<_, _> =
            self.routers.iter().map(|router| (router.id(), Served::Router(router))).collect();
        let vips = self
            .vips
            .iter()
            .map(move |vip| (vip.name(), routers.get(&vip.id()).copied().unwrap_or(Served::Vip(vip))));
        vips.chain(self.routers.iter().map(|router| (router.local.name(), Served::Router(router))))
    }
}
