//! This node: its configuration, its health, its host, and whether it is in standby or stops.
//!
//! These facts concern all VIPs, so inputs update them here once, and each VIP reads them in its next step. Checks give the node
//! its health and priority, and repeated failures put it in hold-down, so that a flapping host does not attract VIPs. A check
//! without a result makes no new owner. But just after a graceful restart, or after a reload has added the check, it counts as
//! passed for the present owner. Otherwise, each restart and each new check would move the VIPs.

mod gateway;
pub mod health;
pub(crate) mod history;
pub(crate) mod hold_down;
pub(crate) mod host;
pub(crate) mod listening;
mod local_health;
pub mod pool;
mod stalls;

use crate::election::Election;
use crate::interface::Config;
use crate::reach::ports::Ports;
use crate::sites::Sites;
use crate::text::reason::OwnerReason;
use crate::time::Instant;
use haclusterd_proto::VipId;
use haclusterd_proto::readiness::Readiness;
use health::{Track, Trust};
use host::Host;
use listening::Listening;
use local_health::LocalHealth;
use serde::Serialize;
use std::time::Duration;

/// A node that has just started waits this long for the first advert of the other one of two voters, and for the first
/// results of its own checks.
pub(crate) const STARTUP_TIMEOUT: Duration = Duration::from_secs(3);
/// The state `fault` is not reported within this time after the start, because interfaces and checks may not have
/// reported yet.
const STARTUP_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// What holds for all VIPs of this node, apart from the election.
#[derive(Clone, Serialize)]
pub(crate) struct Node {
    /// What this node reads from its files.
    pub config: Config,
    /// When this incarnation began.
    pub started: Instant,
    /// This incarnation has resumed VIPs or virtual routers from the previous one.
    pub resumed: bool,
    /// An operator has put this node in standby.
    pub standby: bool,
    /// `None`: this node is not stopping.
    pub shutdown: Option<ShutdownPhase>,
    /// When [`Input::HandOver`](crate::Input::HandOver) came. `None`: it is not in force.
    #[serde(skip)] // to the protocol, it is like standby
    pub hands_over_since: Option<Instant>,
    /// When a stop began for which this node may yield its vote (F2). `None`: it runs, or only restarts.
    pub yields_since: Option<Instant>,
    /// Whether this host can serve VIPs: checks, fence and earlier failures.
    pub health: LocalHealth,
    /// This host's MAC addresses and sockets.
    pub host: Host,
    #[serde(skip)] // the model has no gateway
    pub gateway: gateway::Gateway,
    /// Which ports the VIPs have, and whether this host listens there.
    #[serde(skip)] // the model's VIPs have no ports
    pub listening: Listening,
    /// The sites of all nodes.
    #[serde(skip)] // the model's VIPs have no sites
    pub sites: Sites,
    /// Which ports of the nodes are open.
    #[serde(skip)] // no host of the model connects to another
    pub ports: Ports,
    #[serde(skip)] // no daemon of the model reports a stall
    pub stalls: stalls::Stalls,
    /// What the members have last learned about what this node could serve.
    #[serde(skip)] // only forecasts depend on it
    pub readiness: Readiness,
}

/// How far a stopping node has got.
#[derive(Clone, Serialize)]
pub(crate) enum ShutdownPhase {
    /// It hands its VIPs over.
    Stopping { since: Instant },
    /// It owns nothing and grants nothing, and tells the others that it leaves the cluster (S7).
    Leaving { since: Instant },
    /// The daemon exits.
    Done,
}

impl Node {
    pub(crate) fn new(config: Config, now: Instant) -> Node {
        Node {
            started: now,
            resumed: false,
            standby: config.standby,
            shutdown: None,
            hands_over_since: None,
            yields_since: None,
            health: LocalHealth::new(&config, now),
            host: Host::default(),
            gateway: gateway::Gateway::default(),
            listening: Listening { stored: config.known_ports.clone(), ..Listening::default() },
            sites: Sites::resumed(&config.known_sites),
            ports: Ports::default(),
            readiness: Readiness::default(),
            stalls: Default::default(),
            config,
        }
    }

    /// See [`STARTUP_TIMEOUT`].
    pub(crate) fn is_starting(&self, now: Instant) -> bool {
        now < self.started + STARTUP_TIMEOUT
    }

    /// See [`STARTUP_GRACE_PERIOD`].
    pub(crate) fn is_in_grace_period(&self, now: Instant) -> bool {
        now < self.started + STARTUP_GRACE_PERIOD
    }

    /// Whether this incarnation has resumed VIPs and is still starting. Until then, interfaces and checks that have not
    /// reported yet count as healthy, as they were for the previous incarnation.
    pub(crate) fn is_resuming(&self, now: Instant) -> bool {
        self.resumed && self.is_starting(now)
    }

    /// Which checks without a result count as passed for a VIP that this node already owns.
    pub(crate) fn trust(&self, now: Instant) -> Trust {
        if self.is_resuming(now) { Trust::All } else { Trust::New }
    }

    /// Whether a check of the VIP or virtual router is down, but its service answers anyway.
    pub(crate) fn shows_answers(&self, vip: VipId, tracks: Option<&[Track]>, now: Instant) -> bool {
        let ports = self.listening.of(vip);
        !ports.is_dead()
            && self.health.checks.has_only_flaws(tracks, self.trust(now), ports.evidence_for_checks())
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.shutdown.is_some()
    }

    /// Whether this node gives its VIPs away because it stops, or is about to.
    pub(crate) fn is_handing_over(&self) -> bool {
        self.is_stopping() || self.hands_over_since.is_some()
    }

    /// Whether this node has handed over its VIPs for the last time.
    pub(crate) fn has_stopped(&self) -> bool {
        matches!(self.shutdown, Some(ShutdownPhase::Leaving { .. } | ShutdownPhase::Done))
    }

    /// Whether this node grants VIPs. A node that leaves the cluster stops granting before it says that it leaves, because
    /// the voter set without it relies on that (S7).
    pub(crate) fn votes(&self, election: &Election) -> bool {
        election.voters.is_voter(election.me) && !self.has_stopped()
    }

    /// Whether this node is leaving the cluster for good, or has left it.
    pub(crate) fn is_leaving(&self) -> bool {
        self.config.record.leaving
    }

    pub(crate) fn why_stop(&self) -> OwnerReason {
        if self.is_leaving() { OwnerReason::Leaving } else { OwnerReason::Stopping }
    }
}
