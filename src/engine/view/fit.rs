//! How fit a node is to serve a VIP. The ranking, the forecasts, `explain` and the verdict read a node's health only from its [`Fit`].
//!
//! ```text
//! this node's checks and listeners ----Fit::own-----.
//!                                                    >-- Fit --> the rules of the ranking
//! a peer's advert, record and reports -Fit::of_peer-'     ^
//!                           Fitness::ranked_fit: port tests, links, the cloud, and the comparison of sites
//! ```
//! The nodes only agree on the order because both accounts of a node come to the same result, once its messages have arrived.

use super::{PeerChecks, PeerFacts, View};
use crate::election::peers::Peer;
use crate::interface::checks::Track;
use crate::node::health::Trust;
use crate::sites::Freshness;
use crate::text::reason::Blockage;
use haclusterd_proto::control::{Degree, Health};
use haclusterd_proto::findings::Standing;
use haclusterd_proto::ports::Grade;
use haclusterd_proto::ranking::Service;
use haclusterd_proto::{NodeId, VipId};

/// All that speaks against a node. The default is a node without any flaw.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Fit {
    // By its own account.
    /// How badly its checks fail, or that all its ports are closed. With `strict_health = false`, a check with a weight is no failure here.
    pub own_failure: Option<Degree>,
    /// A check without a weight fails, or the like. It is still a candidate, with its configured priority, in case no node is better.
    pub is_last_resort: bool,
    /// Its checks or links have failed repeatedly.
    pub is_held_down: bool,
    /// Only its advert says that it fails, because its findings are missing. So the failure counts as the worst one.
    pub is_undetailed: bool,
    /// The worst degree in which one of the VIP's checks fails, whatever its weight and `strict_health` say.
    pub worst_check: Option<Degree>,
    /// The service answers although a check is down, for example that of its log disk.
    pub answers_anyway: bool,
    /// G4: a check has no result. The ranking forgives the owner that.
    pub lacks_result: bool,
    /// L2: the number of the VIP's ports on which it does not listen.
    pub lacks: usize,

    // By further evidence, which only `Fitness::ranked_fit` adds.
    /// Why port tests or its links say that it could not serve all clients.
    pub blockage: Option<Blockage>,
    pub cloud_refuses: bool,
    /// L2: the number of the VIP's sites that its nginx would not serve.
    pub lacks_sites: usize,
    /// L5: how its files compare with the owner's.
    pub files: Freshness,
}

/// G1: how badly a node fails, among those of one [group](Fit::group). Less is better. *Weighted*: the node is no last resort.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Severity {
    Sound,
    WeightedPage,
    WeightedDown,
    /// Only a page fails.
    Page,
    /// A check is down, whether or not the service answers anyway.
    Down,
}

impl Severity {
    pub(crate) fn is_down(self) -> bool {
        matches!(self, Severity::WeightedDown | Severity::Down)
    }
}

/// Building.
impl Fit {
    /// The node's own account of a VIP or virtual router that names these checks. `trust` only concerns this node's checks.
    pub(crate) fn new(node: PeerFacts, vip: VipId, tracks: Option<&[Track]>, trust: Trust) -> Fit {
        let mut fit = if node.is_me() {
            Fit::own(node.view, vip, tracks, trust)
        } else {
            Fit::of_peer(node, vip, tracks)
        };

        let Some(ports) = node.ports(vip) else { return fit };
        fit.lacks = ports.lacks().count();
        // T3: a node that listens on none of the ports is dead, whatever its checks say.
        if ports.grade == Grade::Dead {
            (fit.own_failure, fit.is_last_resort) = (Some(Degree::Down), true);
            (fit.is_undetailed, fit.answers_anyway) = (false, false);
        }
        fit
    }

    fn own(view: &View, vip: VipId, tracks: Option<&[Track]>, trust: Trust) -> Fit {
        let node = view.node;
        let priority = node.health.priority(node.config.base(), tracks, trust);

        Fit {
            worst_check: node.health.checks.worst_degree(tracks),
            answers_anyway: node.shows_answers(vip, tracks, view.now),
            lacks_result: node.health.checks.health_of(tracks) == Health::Unknown,
            ..Fit::from(own_standing(view, tracks, priority.is_none()))
        }
    }

    fn of_peer(peer: PeerFacts, vip: VipId, tracks: Option<&[Track]>) -> Fit {
        let checks = PeerChecks::new(peer, tracks);

        let mut fit;
        if let Some((findings, _)) = peer.findings() {
            let reported = findings.of_vip(vip);
            fit = Fit::from(if tracks.is_some() { reported } else { peer_standing(peer) });
            fit.is_undetailed = fit.own_failure.is_some() && reported.failure.is_none();
            let counted = findings.checks.iter().filter(|finding| checks.counts(&finding.check));
            fit.worst_check = counted.filter_map(|finding| finding.failure).max();
        } else {
            // Findings can be lost, and voters relay none. The advert and the record then say that a check fails, but not how.
            fit = Fit::from(advertised_standing(peer));
            if tracks.is_some_and(|all| !all.iter().any(|track| checks.failed(&track.check).is_some())) {
                fit.own_failure = None;
            }
            fit.is_undetailed = fit.own_failure.is_some();
            fit.worst_check = checks.first(Health::Failed).map(|_| Degree::Down);
        }

        // Voters relay no readiness, so that of a relayed node may be old.
        fit.answers_anyway =
            peer.readiness().is_some_and(|it| it.answers.binary_search(&vip).is_ok()) && peer.is_alive();
        fit.lacks_result = checks.first(Health::Unknown).is_some();
        fit
    }

    /// What a node's findings say about it.
    pub(crate) fn standing(self) -> Standing {
        Standing {
            failure: self.own_failure,
            is_last_resort: self.is_last_resort,
            is_held_down: self.is_held_down,
        }
    }
}

impl From<Standing> for Fit {
    fn from(Standing { failure, is_last_resort, is_held_down }: Standing) -> Fit {
        Fit { own_failure: failure, is_last_resort, is_held_down, ..Fit::default() }
    }
}

/// What follows.
impl Fit {
    /// What clients would get there.
    pub(crate) fn service(self) -> Service {
        self.group().max(self.service_by_checks())
    }

    /// The same by its checks and listeners alone, whatever their weights. Never [`Service::Blocked`].
    pub(crate) fn service_by_checks(self) -> Service {
        match self.own_failure.max(self.worst_check) {
            Some(Degree::Down) if !self.answers_anyway => Service::Dead,
            Some(_) => Service::Impaired,
            None if self.lacks_result => Service::Impaired,
            None => Service::Serves,
        }
    }

    /// Whether its checks show that the service is down. Closed ports do not count here.
    pub(crate) fn is_dead_by_checks(self) -> bool {
        self.worst_check == Some(Degree::Down) && !self.answers_anyway
    }

    /// What the ranking compares first: `Serves` is best, and then come `Impaired`, `Blocked` and `Dead`.
    ///
    /// It can be better than [`Fit::service`], because of checks with a weight. With `strict_health = false`, their failures do not count here (G5).
    pub(crate) fn group(self) -> Service {
        if self.service_by_checks() == Service::Dead && self.own_failure.is_some() {
            // A check with a weight may not test the service, so it is no reason to prefer a blocked node.
            return if self.own_severity() >= Severity::Page { Service::Dead } else { Service::Blocked };
        }

        if self.cloud_refuses || self.blockage.is_some_and(|why| why != Blockage::Link) {
            Service::Blocked
        } else if self.is_sound() {
            Service::Serves
        } else {
            Service::Impaired
        }
    }

    /// How badly its checks, ports and links fail.
    pub(crate) fn severity(self) -> Severity {
        let of_blockage = match self.blockage {
            None => Severity::Sound,
            Some(Blockage::Link) => Severity::WeightedPage,
            // Not `Down`, because a port test can be wrong.
            Some(_) => Severity::Page,
        };
        self.own_severity().max(of_blockage)
    }

    /// The same by its own account.
    pub(crate) fn own_severity(self) -> Severity {
        match (self.own_failure, self.is_last_resort) {
            (None, _) => Severity::Sound,
            _ if self.is_undetailed => Severity::Down,
            (Some(Degree::Page), false) => Severity::WeightedPage,
            (Some(Degree::Down), false) => Severity::WeightedDown,
            (Some(Degree::Page), true) => Severity::Page,
            (Some(Degree::Down), true) => Severity::Down,
        }
    }

    /// Whether no check, port or link fails.
    pub(crate) fn is_sound(self) -> bool {
        self.severity() == Severity::Sound
    }

    /// The degree in which it fails clients, by its checks, its ports and its links. `None`: it is healthy.
    pub(crate) fn failure(self) -> Option<Degree> {
        self.own_failure.max(self.blockage.map(Blockage::degree))
    }

    /// The same node without hold-down, lacks and old files, and without a failure that still lets it serve.
    pub(crate) fn excused(mut self) -> Fit {
        self.is_held_down = false;
        (self.lacks, self.lacks_sites, self.files) = (0, 0, Freshness::Current);
        if self.group() == Service::Impaired {
            self.own_failure = None;
            self.blockage = None;
        }
        self
    }

    /// Why the node ranks after a healthier one.
    pub(crate) fn reason(self) -> String {
        match self.blockage {
            Some(blockage) if self.service() != Service::Dead || self.own_failure.is_none() => {
                blockage.to_string()
            }
            _ if self.cloud_refuses => "the cloud would not move the VIP there".into(),
            _ if self.service() == Service::Dead && self.lacks > 0 => {
                "it listens on none of the VIP's ports".into()
            }
            _ => "a check has failed, so it ranks below all healthy nodes and lesser failures".into(),
        }
    }
}

/// What needs no whole [`Fit`].
impl View<'_> {
    /// What this node says about the VIPs that name no checks.
    pub(crate) fn standing(&self) -> Standing {
        own_standing(self, None, self.priority.is_none())
    }

    /// How badly a node's checks fail, also if that only lowers its priority.
    pub(crate) fn failure_of(&self, node: PeerFacts) -> Option<Degree> {
        if node.is_me() {
            return self.node.health.checks.failure(None);
        }

        let of_checks = || node.findings()?.0.checks.iter().filter_map(|finding| finding.failure).max();
        peer_standing(node).failure.or_else(of_checks)
    }

    /// G11: whether one of these checks has no weight, and gets no answer from its gateway. That counts as passed, except for the verdict.
    ///
    /// [`Fit`] leaves this out, because each snapshot asks for it again for all candidates of all VIPs.
    pub(crate) fn has_excused_outage(&self, node: NodeId, tracks: Option<&[Track]>) -> bool {
        if node == self.me() {
            return self.node.health.checks.has_excused_outage(tracks);
        }

        let peer = self.of(node);
        let Some((findings, _)) = peer.findings() else { return false };
        let checks = PeerChecks::new(peer, tracks);
        findings.checks.iter().any(|finding| checks.is_excused_outage(finding))
    }
}

/// With `strict_health = false`, this node is only unhealthy if the checks leave it no priority.
fn own_standing(view: &View, tracks: Option<&[Track]>, is_last_resort: bool) -> Standing {
    let View { node, now, .. } = *view;
    let counts = node.config.strict_health || is_last_resort;

    Standing {
        failure: if counts { node.health.checks.failure(tracks) } else { None },
        is_last_resort,
        is_held_down: !node.health.held_down(tracks, now).is_zero(),
    }
}

/// For the VIPs that name no checks. Findings travel apart from adverts, so they only add details to what the advert says.
fn peer_standing(peer: PeerFacts) -> Standing {
    let advertised = advertised_standing(peer);
    match peer.findings() {
        Some((findings, _)) if findings.standing.failure.is_some() == advertised.failure.is_some() => {
            Standing { is_held_down: advertised.is_held_down, ..findings.standing }
        }
        _ => advertised,
    }
}

fn advertised_standing(peer: PeerFacts) -> Standing {
    Standing {
        failure: peer.peer.is_some_and(Peer::is_unhealthy).then_some(Degree::Down),
        is_last_resort: peer.record().is_some_and(|record| record.priority.is_none()),
        is_held_down: !peer.held_down().is_zero(),
    }
}
