//! Asks the [`Outlook`] for `haclusterd simulate` and for the snapshot, and tells other nodes what their outlooks need.

mod outlook;

pub(crate) use outlook::Outlook;

use crate::Engine;
use crate::election::peers::Peer;
use crate::time::Instant;
use crate::view::View;
use haclusterd_proto::NodeId;
use haclusterd_proto::cluster::Message;
use haclusterd_proto::control::{self, Degree, Forecast, Need, VipForecast};
use haclusterd_proto::member::MAX_MACS;
use haclusterd_proto::readiness::Readiness;
use outlook::{Loss, Served, Server};
use std::collections::{BTreeMap, BTreeSet};

impl Engine {
    /// Which node would own each VIP if the nodes in `down` failed. A virtual router is left out if that is not known.
    ///
    /// # Errors
    /// Says which name in `down` is unknown or ambiguous.
    pub fn forecast(&self, down: &[String], now: Instant) -> Result<Forecast, String> {
        let down: Vec<NodeId> =
            down.iter().map(|name| self.election.node_named(name)).collect::<Result<_, _>>()?;
        let view = self.view(now);
        let [crash, stop] = self.outlooks(&down, &view);
        let mut forecast =
            Forecast { voters: crash.voters(), needed: crash.needed(), safe_to_stop: true, vips: Vec::new() };
        for (name, served) in self.all_served() {
            let (owner, server) = (served.owner(&view), crash.server(served));
            forecast.safe_to_stop &= match (served, owner) {
                (Served::Vip(_), Server::Nobody) => crash.has_majority(),
                (Served::Router(_), Server::Nobody) => true,
                _ => stop.server(served) != Server::Nobody,
            };
            if server != Server::Unknown {
                forecast.vips.push(VipForecast {
                    name: name.into(),
                    owner: owner.name(&view),
                    new_owner: server.name(&view),
                });
            }
        }
        Ok(forecast)
    }

    /// Adds what the loss of each single node would do. `rows`: the VIPs, and then the virtual routers.
    pub(crate) fn add_forecasts(&self, rows: &mut [control::Vip], view: &View) {
        let nodes = self.staying_nodes();
        let outlooks: BTreeMap<_, _> =
            nodes.iter().map(|node| (*node, self.outlooks(&[*node], view))).collect();
        let present = Outlook::new(view, &[], Loss::Crash);
        for (row, (_, served)) in rows.iter_mut().zip(self.all_served()) {
            let Server::Node(owner) = served.owner(view) else {
                row.next_owner = present.next(served).name(view);
                continue;
            };
            if let Served::Vip(vip) = served {
                let fit: Vec<NodeId> = present
                    .candidates(vip.ranking(view), false)
                    .map(|place| place.node)
                    .chain([owner])
                    .collect();
                for node in nodes.iter().copied().filter(|node| !fit.contains(node)) {
                    if view.is_alive(node) && vip.fitness(view).allows(node) && !view.of(node).is_changing() {
                        row.unfit_nodes.push(view.name_of(node));
                    }
                }
                row.unfit_nodes.sort_unstable();
            }
            let next = outlooks.get(&owner).map_or(&present, |[crash, _]| crash).next(served);
            row.next_owner = next.name(view);
            row.owner_answers = matches!(served, Served::Vip(vip) if view.of(owner).answers_anyway(vip.id()));
            if next == Server::Unknown || present.server(served) == Server::Nobody {
                continue;
            }
            let mut needs = Vec::new();
            for (node, [crash, stop]) in &outlooks {
                let is_needed = match *node == owner {
                    true => next == Server::Nobody,
                    false => self.election.voters.is_voter(*node) && crash.server(served) == Server::Nobody,
                };
                if is_needed {
                    needs.push(Need {
                        node: view.name_of(*node),
                        safe_to_stop: stop.server(served) != Server::Nobody,
                    });
                }
            }
            needs.sort_by(|a, b| a.node.cmp(&b.node));
            row.needs = Some(needs);
            // Only one node at a time has a role.
            if next == Server::Nobody && row.role.is_none() {
                let backups = nodes.iter().filter(|node| **node != owner && served.allows(**node, view));
                row.unfit_backups = self.unfit(backups.copied().collect(), served, view);
            }
        }
    }

    /// The names of the backups. Empty if one of them could take over in a switchover, now or in a moment.
    fn unfit(&self, backups: Vec<NodeId>, served: Served, view: &View) -> Vec<String> {
        let has_successor = match served {
            Served::Vip(vip) => {
                let is_unchecked =
                    |node: &NodeId| backups.contains(node) && vip.cloud.is_unchecked(*node, view);
                Outlook::present(view).successor(vip.ranking(view), false).is_some()
                    || vip.ranking(view).places().iter().any(|place| is_unchecked(&place.node))
            }
            Served::Router(_) => false,
        };
        if has_successor || backups.iter().any(|node| view.of(*node).is_changing()) {
            return Vec::new();
        }
        let mut names: Vec<String> = backups.into_iter().map(|node| view.name_of(node)).collect();
        names.sort_unstable();
        names
    }

    /// The name of a virtual router of which this node is the master, and none of whose known backups could take over.
    pub(crate) fn router_without_successor(&self, view: &View) -> Option<&str> {
        let outlook = Outlook::present(view);
        let mut led = self.routers.iter().filter(|router| router.leads());
        led.find(|router| outlook.next(Served::Router(router)) == Server::Nobody)
            .map(|router| router.local.name())
    }

    /// Whether each voter is needed for a majority, although the members and the configuration would allow better.
    pub(crate) fn lacks_voters(&self) -> bool {
        let Some(set) = self.election.voters.set() else { return false };
        let (nodes, config) = (self.staying_nodes(), &self.node.config);
        let enough = if config.strict_pair { 3 } else { 2 };
        set.voters.len() < 3
            && !set.is_guarded_pair()
            && nodes.len().min(config.voters_max) >= enough.max(set.voters.len() + 1)
            && nodes.iter().filter(|node| !self.election.is_witness(**node)).count() > 1
    }

    /// All nodes that have neither left nor been removed.
    fn staying_nodes(&self) -> BTreeSet<NodeId> {
        let election = &self.election;
        let all = election
            .peers
            .iter()
            .map(|(node, _)| node)
            .chain(election.names.keys().copied())
            .chain([self.me()]);
        all.filter(|node| {
            !election.voters.is_removed(*node)
                && !election.is_replaced(*node)
                && !election.peers.get(*node).is_some_and(Peer::left)
        })
        .collect()
    }

    /// The cluster after a crash of these nodes, and after a clean stop.
    fn outlooks<'a>(&self, lost: &[NodeId], view: &'a View) -> [Outlook<'a>; 2] {
        let crash = Outlook::new(view, lost, Loss::Crash);
        let yields = !crash.has_majority() && self.would_yield(lost, view.now);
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

    /// Tells all members what this node could serve, unless its adverts say it all.
    pub(crate) fn send_readiness(&mut self) {
        let checks = &self.node.health.checks;
        let answering = self.vips.iter().filter(|vip| {
            checks.failure(vip.config().tracks()) == Some(Degree::Down)
                && checks.shows_answers(vip.config().tracks())
        });
        let macs = self.own_macs();
        let mut readiness = Readiness {
            misses_gateway: self.node.host.misses_gateway(),
            answers: answering.map(|vip| vip.id()).collect(),
            routers: self.routers.iter().map(|router| (router.id(), router.rank())).collect(),
            macs: if macs.len() > MAX_MACS { macs } else { Vec::new() },
        };
        readiness.macs.sort_unstable();
        readiness.answers.sort_unstable();
        readiness.routers.sort_unstable();
        if readiness != Readiness::default() || readiness != self.node.readiness {
            self.outbox.send_to_all(self.election.listeners(), &Message::Readiness(readiness.clone()));
        }
        if readiness.answers != self.node.readiness.answers {
            self.vips.forget_rankings();
        }
        self.node.readiness = readiness;
    }
}
