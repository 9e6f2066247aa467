//! What is true of one node now. Only this file knows how long each fact counts. [`Fit`](super::Fit) says what they mean for a VIP.
//!
//! | Source | Facts | Counts |
//! |---|---|---|
//! | advert, also relayed | presence, hold-down, whether it is unhealthy | until the next one |
//! | member record, by gossip | standby, the state of each check | until the next one |
//! | findings | how badly checks fail | for three adverts to all members |
//! | reach | port tests, links | for three rounds of tests |
//! | readiness | harmless failures, gateway, virtual routers | as long, but time only passes while adverts arrive |
//! | ports | its listeners, and what they mean | until the next one, and only while it is alive for its rank |
//! | site report | its sites, and the digests of its configurations | until the next one |
//!
//! Leases do not depend on this file. They read the adverts themselves.

use super::View;
use crate::election::peers::Peer;
use crate::reach::ports::{self, TRY_INTERVAL};
use crate::time::{self, Instant};
use haclusterd_proto::cluster::Bid;
use haclusterd_proto::control::Health;
use haclusterd_proto::findings::Findings;
use haclusterd_proto::member::MemberRecord;
use haclusterd_proto::ports::PortState;
use haclusterd_proto::reach::Reach;
use haclusterd_proto::readiness::Readiness;
use haclusterd_proto::{Level, NodeId, VipId};
use ipnet::IpNet;
use std::time::Duration;

/// A repeated message counts until this number of repetitions is missing.
const VALID_REPETITIONS: u32 = 3;
/// A node's adverts and its member record take different ways. They show the same change within this time.
const MAX_ADVERT_LAG: Duration = Duration::from_millis(500);
/// A path only counts as broken after this time. Nodes also miss each other while they connect.
const BROKEN_PATH: Duration = Duration::from_secs(1);

/// The facts about one node, which may be this one.
#[derive(Clone, Copy)]
pub(crate) struct PeerFacts<'a> {
    pub(super) node: NodeId,
    /// `None`: it is this node, or nothing has arrived from it.
    pub(super) peer: Option<&'a Peer>,
    pub(super) view: &'a View<'a>,
}

/// The facts that can change without a message, in a form that is quick to compare.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Fingerprint {
    flags: [bool; 10],
    broken_paths: Vec<NodeId>,
}

impl<'a> PeerFacts<'a> {
    pub(crate) fn node(self) -> NodeId {
        self.node
    }

    pub(crate) fn is_me(self) -> bool {
        // A second host with this node's key appears as a peer with the same ID.
        self.peer.is_none() && self.node == self.view.me()
    }

    pub(crate) fn fingerprint(self) -> Fingerprint {
        let flags = [
            self.is_alive(),
            self.is_relayed(),
            self.has_left(),
            self.has_old_voters(),
            self.peer.is_some_and(Peer::is_unhealthy),
            !self.held_down().is_zero(),
            self.findings().is_some(),
            self.reach().is_some(),
            self.has_surveyed(),
            self.readiness().is_some_and(|readiness| !readiness.answers.is_empty()),
        ];
        Fingerprint { flags, broken_paths: self.broken_paths().collect() }
    }

    // Presence.

    /// Whether its adverts arrive directly.
    pub(crate) fn is_alive(self) -> bool {
        match self.peer {
            Some(peer) => peer.alive(&self.view.election.timers, self.view.now),
            None => self.is_me(),
        }
    }

    /// Whether it still acts by an earlier voter set, so that the voters refuse its requests (S1).
    pub(crate) fn has_old_voters(self) -> bool {
        let own = self.view.election.voters.stamp().version;
        self.peer.is_some_and(|peer| peer.voters().version < own) && self.is_alive()
    }

    /// Whether its adverts arrive through a voter.
    pub(crate) fn is_relayed(self) -> bool {
        self.peer.is_some_and(|peer| peer.relayed_by(self.view.now).is_some())
    }

    /// Whether its adverts arrive, directly or through a voter.
    pub(crate) fn is_present(self) -> bool {
        self.is_alive() || self.is_relayed()
    }

    /// Whether another node has left the cluster for good.
    pub(crate) fn has_left(self) -> bool {
        self.peer.is_some_and(Peer::left)
    }

    /// Whether another node has announced that its daemon ends.
    pub(crate) fn is_stopping(self) -> bool {
        self.peer.is_some_and(Peer::is_stopping)
    }

    /// Time since its last direct advert. `None`: there was none.
    pub(crate) fn silence(self) -> Option<Duration> {
        Some(self.view.now.since(self.peer?.last_advert_at()?))
    }

    /// When its presence or its health has last changed.
    pub(crate) fn changed_at(self) -> Instant {
        match self.peer {
            Some(peer) => peer.changed_at(),
            None if self.is_me() => self.view.node.health.changed_at(),
            None => self.view.node.started,
        }
    }

    /// How long this node has known its present incarnation. Zero while its record is that of another one.
    pub(crate) fn known_for(self) -> Duration {
        match (self.peer, self.record()) {
            (Some(peer), Some(record)) if peer.incarnation() == Some(record.incarnation) => {
                peer.known_for(self.view.now)
            }
            _ if self.is_me() => self.view.now.since(self.view.node.started),
            _ => Duration::ZERO,
        }
    }

    /// Whether it is known to get no adverts of `other`.
    pub(crate) fn misses(self, other: NodeId) -> bool {
        match self.peer {
            Some(_) => self.broken_paths().any(|missed| missed == other),
            None => !self.view.is_alive(other),
        }
    }

    /// The members for whose adverts another node keeps asking this voter.
    fn broken_paths(self) -> impl Iterator<Item = NodeId> {
        let misses = self.peer.into_iter().flat_map(move |peer| peer.misses(self.view.now));
        misses.filter(|(_, time)| *time >= BROKEN_PATH).map(|(missed, _)| missed)
    }

    /// Whether it runs, but may be about to become a candidate, because a check has no result or has only just passed, or
    /// because it is about to become the third voter.
    pub(crate) fn is_getting_ready(self) -> bool {
        let view = self.view;
        if !self.is_alive() || self.health() == Some(Health::Failed) {
            return false;
        }

        let gets_vote = view.is_third(self.node) && view.election.voters.set().is_some_and(|set| !set.chosen);
        let advert_may_lag = self.peer.is_some_and(|peer| view.now.since(peer.changed_at()) < MAX_ADVERT_LAG);
        self.health() == Some(Health::Unknown) || gets_vote || advert_may_lag
    }

    /// Whether it is starting, stopping or getting new settings, so that its bids say nothing lasting.
    pub(crate) fn is_changing(self) -> bool {
        if !self.is_alive() || self.is_in_standby() {
            return false;
        }

        self.health().is_none() || self.is_getting_ready() || self.is_stopping() || self.config_differs()
    }

    /// The bids of another node's last advert, however old.
    pub(crate) fn bids(self) -> &'a [Bid] {
        self.peer.map_or(&[], Peer::bids)
    }

    // Configuration.

    /// What another node has published about itself. `None`: that has not arrived.
    pub(crate) fn record(self) -> Option<&'a MemberRecord> {
        self.peer?.record()
    }

    /// Whether it reads the messages of this level, as far as this node knows.
    pub(crate) fn has_level(self, level: Level) -> bool {
        self.peer.is_none_or(|peer| peer.has_level(level))
    }

    pub(crate) fn is_in_standby(self) -> bool {
        match self.record() {
            Some(record) => record.standby,
            None => self.is_me() && self.view.node.standby,
        }
    }

    /// Whether it is known to have other VIPs or timers than this node.
    pub(crate) fn config_differs(self) -> bool {
        let own = &self.view.node.config.record;
        self.record().is_some_and(|record| {
            record.config_digest != own.config_digest || record.settings != own.settings
        })
    }

    // Checks.

    /// The worst result of its checks. `None`: its record has not arrived.
    pub(crate) fn health(self) -> Option<Health> {
        if self.is_me() {
            return Some(self.view.node.health.checks.health());
        }
        Some(self.record()?.health)
    }

    /// How long it will still be in hold-down for any VIP. Zero: it is not.
    pub(crate) fn held_down(self) -> Duration {
        match self.peer {
            Some(peer) => peer.held_down(self.view.now),
            None if self.is_me() => self.view.node.health.held_down(None, self.view.now),
            None => Duration::ZERO,
        }
    }

    /// What another node's checks have found, and when that arrived. `None`: it has reported nothing lately.
    pub(crate) fn findings(self) -> Option<(&'a Findings, Instant)> {
        let (findings, at) = self.peer?.findings()?;
        (self.view.now.since(at) < lifetime(Duration::ZERO, self.view)).then_some((findings, at))
    }

    // Ports.

    /// What it has last said about its ports of the VIP, however long ago. `None`: nothing.
    pub(crate) fn last_ports(self, vip: VipId) -> Option<&'a PortState> {
        if self.is_me() {
            return Some(self.view.node.listening.of(vip).state());
        }
        Some(self.peer?.ports()?.of(vip))
    }

    /// Like [`PeerFacts::last_ports`], but only while its messages arrive.
    pub(crate) fn ports(self, vip: VipId) -> Option<&'a PortState> {
        if self.is_alive() { self.last_ports(vip) } else { None }
    }

    /// Whether its sites are known as they are since the last start or reload of its nginx and its daemon, or cannot be.
    pub(crate) fn has_surveyed(self) -> bool {
        let sites = &self.view.node.sites;
        match self.peer {
            Some(peer) => sites.surveyed_by(self.node).is_some_and(|by| Some(by) == peer.incarnation()),
            None => self.is_me() && sites.has_surveyed(),
        }
    }

    // Network.

    /// Its own address in each subnet of the VIPs. `None`: it has reported nothing lately.
    pub(crate) fn subnets(self) -> Option<Vec<IpNet>> {
        if self.is_me() {
            return Some(self.view.node.ports.subnets.all().to_vec());
        }
        Some(ports::subnets(&self.reach()?.addresses).collect())
    }

    /// Another node's port tests, and the state of its VIPs. `None`: it has reported nothing lately.
    pub(crate) fn reach(self) -> Option<&'a Reach> {
        let (reach, at) = self.peer?.reach()?;
        (self.view.now.since(at) < lifetime(TRY_INTERVAL, self.view)).then_some(reach)
    }

    /// A failed node keeps its readiness, so that it is still known as the backup of its virtual routers.
    pub(crate) fn readiness(self) -> Option<&'a Readiness> {
        if self.is_me() {
            return Some(&self.view.node.readiness);
        }

        let peer = self.peer?;
        let (readiness, at) = peer.readiness()?;
        let age = peer.last_advert_at()?.since(at);
        (!peer.left() && age < lifetime(TRY_INTERVAL, self.view)).then_some(readiness)
    }
}

/// How long a message counts that is repeated with the first advert to all members after this pause.
fn lifetime(pause: Duration, view: &View) -> Duration {
    let peers = view.election.peers.len().max(view.election.listed_peers());
    let between_adverts = Duration::from_secs(time::idle_pause(peers).into());
    (between_adverts + pause) * VALID_REPETITIONS
}
