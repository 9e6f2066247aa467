//! What a VIP or a virtual router may read of the rest of the engine.

use crate::election::Election;
use crate::election::peers::Peer;
use crate::interface::checks::Track;
use crate::node::Node;
use crate::node::ports::TRY_INTERVAL;
use crate::time::{self, Instant};
use haclusterd_proto::control::{Degree, Health, Mode};
use haclusterd_proto::findings::{Findings, Standing};
use haclusterd_proto::reach::Reach;
use haclusterd_proto::readiness::Readiness;
use haclusterd_proto::{NodeId, Priority, VipId};
use std::time::Duration;

/// Findings come with each advert to all members. They count until so many of those are missing.
const FINDINGS_VALID_ADVERTS: u32 = 3;
/// A node's adverts and its member record take different ways. They show the same change within this time.
const MAX_ADVERT_LAG: Duration = Duration::from_millis(500);

/// This node and the election at one moment.
pub(crate) struct View<'a> {
    pub election: &'a Election,
    pub node: &'a Node,
    /// Number of VIPs. It scales intervals and timeouts.
    pub vips: usize,
    pub now: Instant,
    /// This node's priority after all its checks. `None`: a check leaves it none, or the fence is late (K2).
    pub priority: Option<Priority>,
}

impl<'a> View<'a> {
    pub fn new(election: &'a Election, node: &'a Node, vips: usize, now: Instant) -> View<'a> {
        let priority = node.health.priority(node.config.base(), None, node.trust(now));
        View { election, node, vips, now, priority }
    }

    pub fn me(&self) -> NodeId {
        self.election.me
    }

    /// See [`Election::name_of`].
    pub fn name_of(&self, node: NodeId) -> String {
        self.election.name_of(node)
    }

    /// Whether this node is a witness, which votes but never owns a VIP.
    pub fn is_witness(&self) -> bool {
        self.election.is_witness(self.me())
    }

    /// See [`Election::is_alive`].
    pub fn is_alive(&self, node: NodeId) -> bool {
        self.election.is_alive(node, self.now)
    }

    /// False just after a change of the voters. A VIP that is handed over then has no owner until this is true.
    pub fn admits_new_owners(&self) -> bool {
        self.election.admits_new_owners_at().is_some_and(|at| at <= self.now)
    }

    /// How long the node will still be in hold-down for any VIP. Zero: it is not.
    pub fn held_down(&self, node: NodeId) -> Duration {
        if node == self.me() {
            return self.node.health.held_down(None, self.now);
        }
        self.election.peers.get(node).map_or(Duration::ZERO, |peer| peer.held_down(self.now))
    }

    /// How well the node can serve a VIP that names no checks.
    pub fn standing(&self, node: NodeId) -> Standing {
        if node == self.me() {
            self.own_standing(None, self.priority)
        } else {
            self.peer_standing(node, None)
        }
    }

    /// This node's standing by these checks, which leave it this priority. With `strict_health = false`, it is only
    /// unhealthy if they leave it none.
    pub fn own_standing(&self, tracks: Option<&[Track]>, priority: Option<Priority>) -> Standing {
        let health = &self.node.health;
        let counts = self.node.config.strict_health || priority.is_none();
        Standing {
            failure: if counts { health.checks.failure(tracks) } else { None },
            is_last_resort: priority.is_none(),
            is_held_down: !health.held_down(tracks, self.now).is_zero(),
        }
    }

    /// Another node's standing. `vip`: for this VIP, which names these checks.
    pub fn peer_standing(&self, node: NodeId, vip: Option<(VipId, &[Track])>) -> Standing {
        let Some(peer) = self.election.peers.get(node) else { return Standing::default() };
        let is_held_down = !peer.held_down(self.now).is_zero();
        match (self.findings_of(node), vip) {
            (Some((findings, _)), Some((vip, _))) => findings.of_vip(vip),
            // The advert may be newer than the findings.
            (Some((findings, _)), None) if findings.standing.failure.is_some() == peer.is_unhealthy() => {
                Standing { is_held_down, ..findings.standing }
            }
            // Earlier releases send no findings, and voters relay none.
            _ => {
                let has_failed = |name: &String| {
                    let mut checks = peer.record().into_iter().flat_map(|record| &record.checks);
                    checks.any(|check| check.name == *name && check.health == Health::Failed)
                };
                let is_concerned =
                    vip.is_none_or(|(_, tracks)| tracks.iter().any(|track| has_failed(&track.check)));
                Standing {
                    failure: (peer.is_unhealthy() && is_concerned).then_some(Degree::Down),
                    is_last_resort: peer.record().is_some_and(|record| record.priority.is_none()),
                    is_held_down,
                }
            }
        }
    }

    /// What the node's checks have found, and when that arrived. `None`: it has reported nothing lately.
    pub fn findings_of(&self, node: NodeId) -> Option<(&Findings, Instant)> {
        let (findings, at) = self.election.peers.get(node).and_then(Peer::findings)?;
        (self.now.since(at) < self.idle_pause() * FINDINGS_VALID_ADVERTS).then_some((findings, at))
    }

    /// The node's port tests, and the state of its VIPs. `None`: it has reported nothing lately.
    pub fn reach_of(&self, node: NodeId) -> Option<&Reach> {
        let (reach, at) = self.election.peers.get(node).and_then(Peer::reach)?;
        (self.now.since(at) < (self.idle_pause() + TRY_INTERVAL) * FINDINGS_VALID_ADVERTS).then_some(reach)
    }

    /// What the node could serve, as of its last adverts. `None`: it has reported nothing with them.
    pub fn readiness_of(&self, node: NodeId) -> Option<&Readiness> {
        if node == self.me() {
            return Some(&self.node.readiness);
        }
        let peer = self.election.peers.get(node).filter(|peer| !peer.left())?;
        let (readiness, at) = peer.readiness()?;
        (peer.last_advert_at()?.since(at) < (self.idle_pause() + TRY_INTERVAL) * FINDINGS_VALID_ADVERTS)
            .then_some(readiness)
    }

    /// The worst result of the node's checks. `None`: its record has not arrived.
    pub fn health_of(&self, node: NodeId) -> Option<Health> {
        match self.election.peers.get(node) {
            Some(peer) => peer.record().map(|record| record.health),
            None => Some(self.node.health.checks.health()),
        }
    }

    /// Whether the node runs, but may be about to become a candidate, because a check has no result or has only just passed,
    /// or because it is about to become the third voter.
    pub fn is_getting_ready(&self, node: NodeId) -> bool {
        let is_recent = |peer: &Peer| self.now.since(peer.changed_at()) < MAX_ADVERT_LAG;
        self.is_alive(node)
            && match self.health_of(node) {
                Some(Health::Unknown) => true,
                Some(Health::Failed) => false,
                _ if self.is_third(node) && self.election.voters.set().is_some_and(|set| !set.chosen) => true,
                _ => self.election.peers.get(node).is_some_and(is_recent),
            }
    }

    /// Whether the node can own nothing because two others decide between them.
    pub fn is_third(&self, node: NodeId) -> bool {
        self.election.voters.mode() == Mode::TwoNode && !self.election.voters.is_voter(node)
    }

    /// Time between two regular adverts to all members.
    fn idle_pause(&self) -> Duration {
        Duration::from_secs(time::idle_pause(self.election.peers.len()).into())
    }

    /// The number of VIPs, as a factor for a duration.
    pub fn vip_factor(&self) -> u32 {
        u32::try_from(self.vips).unwrap_or(u32::MAX)
    }

    /// H6: time after which a request is given up.
    pub fn request_timeout(&self) -> Duration {
        self.election.lease.request_timeout(self.vips)
    }
}
