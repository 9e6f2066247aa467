//! One VIP: what this node knows about it, and what it does about it.
//!
//! Inputs record facts and make the VIP due. A step (`step`) then derives the conditions from all present facts, lets the
//! candidacy request, take over or release the VIP, and makes the addresses follow. It repeats that until nothing changes. So one
//! code path decides on ownership, whichever input came last. [`Vip`] reads the rest of the engine through a [`View`], and acts
//! through an [`Outbox`].
//!
//! Topics such as the ranking, reachability, finishing and the cloud are its *parts*: types with private fields that never see
//! `Vip`. A part gets [`Facts`] or single values as arguments, and its method `next` returns when it is due again.

pub(crate) mod address_probe;
mod balancing;
mod bids;
mod cloud;
pub mod cloud_calls;
mod conflicts;
mod decider;
mod eligibility;
mod finishing;
mod guard;
mod list;
mod local;
mod moves;
mod notify;
mod overruled;
mod own_checks;
mod ownership;
mod pairing;
pub(crate) mod pin;
pub(crate) mod ranking;
mod removal;
mod router;
mod shared;
mod status;
mod step;
mod suspects;

pub(crate) use conflicts::{CALM_INTERVAL, QUIET_PROBE_INTERVAL};
pub(crate) use list::Vips;
pub(crate) use local::Local;
pub(crate) use notify::LastNotified;
pub(crate) use router::RouterLink;

use crate::election::candidacy::{Candidacy, Phase};
use crate::interface::VipConfig;
use crate::outbox::Outbox;
use crate::pair::{Lookout, Tenure};
use crate::reach::Reachability;
use crate::text::reason::Ineligible;
use crate::time::Instant;
use crate::view::{Facts, View};
use bids::Bids;
use haclusterd_proto::cluster::{Bid, Move};
use haclusterd_proto::{NodeId, Term, VipId};
use own_checks::OwnChecks;
use ranking::{Fitness, Memo};
use serde::Serialize;
use std::sync::Arc;

/// What this node knows about one VIP, and where its own candidacy stands.
#[derive(Clone, Serialize)]
pub(crate) struct Vip {
    config: Arc<VipConfig>,
    /// Its position among the VIPs, ordered by ID as bids and verdicts are.
    #[serde(skip)] // follows from the other VIPs
    position: usize,
    candidacy: Candidacy,
    /// Until when this node may serve the VIP.
    until: Option<Instant>,
    /// This incarnation has resumed the VIP from the previous one.
    resumed: bool,
    /// This node's lease has ended, and the VIP has had no owner since.
    #[serde(skip)] // only the time of a request depends on it
    has_lapsed: bool,
    /// Since when the VIP has no owner, as far as this node knows.
    free_since: Option<Instant>,
    /// While this node owns the VIP: the candidate that ranks before it, and since when.
    better_candidate: Option<(NodeId, Instant)>,
    /// The bid as of the last step. `None`: there was no step yet.
    #[serde(skip)] // follows from the other fields
    bid: Option<Bid>,
    #[serde(skip)] // follows from the other fields
    memo: Memo,

    local: Local,
    #[serde(skip)] // the model's interfaces never change
    interface: local::Interface,
    ownership: ownership::Ownership,
    pub conflicts: conflicts::Conflicts,
    lookout: Lookout,
    tenure: Tenure,
    /// `None`: the VIP has no virtual router.
    router: Option<RouterLink>,
    #[serde(skip)] // no host of the model connects to the VIP
    pub reachability: Reachability,
    #[serde(skip)] // no decision depends on it
    pub last_loss: moves::LastLoss,
    pub leftovers: finishing::Leftovers,
    balancing: balancing::Balancing,
    #[serde(skip)] // the model has no cloud
    pub cloud: cloud::CloudState,
    pub pin: pin::Pin,
    #[serde(skip)] // no decision depends on it
    last_notified: LastNotified,
}

impl Vip {
    /// `first_term`: the lowest term of this incarnation.
    fn new(config: Arc<VipConfig>, first_term: Term, now: Instant) -> Vip {
        Vip {
            position: 0,
            candidacy: Candidacy::new(now),
            until: None,
            resumed: false,
            has_lapsed: false,
            free_since: None,
            better_candidate: None,
            bid: None,
            memo: Memo::default(),
            local: Local::new(&config.name, config.announce_refresh),
            interface: Default::default(),
            ownership: ownership::Ownership::new(first_term, now),
            conflicts: Default::default(),
            lookout: Lookout::default(),
            tenure: Tenure::default(),
            router: None,
            reachability: Default::default(),
            last_loss: Default::default(),
            leftovers: Default::default(),
            balancing: Default::default(),
            cloud: cloud::CloudState::new(config.clone()),
            pin: Default::default(),
            last_notified: LastNotified::default(),
            config,
        }
    }

    /// Applies a new configuration with the same addresses. All that was observed about the VIP stays valid.
    fn reconfigure(&mut self, config: Arc<VipConfig>, now: Instant) {
        if self.config.cloud != config.cloud {
            self.resumed = false;
        }
        self.cloud.reconfigure(config.clone(), now);
        self.local.reconfigure(&config.name, config.announce_refresh);
        self.config = config;
    }

    /// R1: continues the previous incarnation's ownership until then.
    pub(crate) fn resume(&mut self, term: Term, until: Instant, now: Instant) {
        self.candidacy = Candidacy::resumed(term, now);
        self.ownership.resume(term);
        self.until = Some(until);
        self.resumed = true;
    }

    /// Lets this node retry failed addresses, handovers and calls to the cloud at once.
    pub(crate) fn forget_failures(&mut self, now: Instant) {
        self.local.forget_failures();
        self.reachability.forgive();
        self.cloud.restart(now);
    }

    /// See [`pin::Pin::apply`].
    pub(crate) fn apply_move(&mut self, command: &Move, sender: NodeId, view: &View, outbox: &mut Outbox) {
        self.pin.apply(command, sender, Bids::new(&self.config, self.position, view), view, outbox);
        self.memo.clear();
    }

    pub(crate) fn id(&self) -> VipId {
        self.config.id
    }

    pub(crate) fn name(&self) -> &str {
        &self.config.name
    }

    /// What the VIP's parts may read about it now.
    pub(crate) fn facts(&self, view: &View) -> Facts {
        Facts {
            config: self.config.clone(),
            phase: self.candidacy.phase(),
            owner: self.ownership.owner(),
            has_interface: self.interface.mac().is_some(),
            link_down: self.link_down(),
            has_router: self.has_router(),
            has_unmanaged: self.conflicts.unmanaged().is_some(),
            is_finishing: self.leftovers.is_finishing(),
            is_routed: self.is_routed(),
            is_routed_to_owner: self.ownership.node().is_some_and(|owner| self.is_routed_to(owner, view)),
            is_routed_here: self.is_routed_to(view.me(), view),
        }
    }

    /// The VIP's addresses on this host.
    pub(crate) fn local(&self) -> &Local {
        &self.local
    }

    pub(crate) fn local_mut(&mut self) -> &mut Local {
        &mut self.local
    }

    /// See [`Candidacy::held_term`].
    pub(crate) fn held_term(&self) -> Option<Term> {
        self.candidacy.held_term()
    }

    /// Its owner as of its last step.
    pub(crate) fn owner_node(&self) -> Option<NodeId> {
        self.ownership.node()
    }

    /// Whether this node owns the VIP and does not hand it over.
    pub(crate) fn is_owned_here(&self) -> bool {
        matches!(self.candidacy.phase(), Phase::Owner { .. })
    }

    /// Whether this node neither owns nor requests the VIP, and its addresses are not on this host.
    pub(crate) fn is_released(&self) -> bool {
        !self.candidacy.needs_lease() && self.local.addresses.is_absent()
    }

    /// Whether the VIP's timers depend on how long a request may take.
    fn is_contended(&self) -> bool {
        self.held_term().is_none() && (self.free_since.is_some() || self.candidacy.needs_lease())
    }

    /// Whether this node must send its adverts at the usual pace for this VIP. `line`: the number of best candidates
    /// that must do so.
    pub(crate) fn needs_attention(&self, line: usize, view: &View) -> bool {
        self.config.balanced
            || self.leftovers.is_finishing()
            || self.rank_now(view).own_rank().is_some_and(|rank| rank < line)
    }

    /// What is wrong with this node's checks, or with the VIP on this host. `None`: nothing.
    pub(crate) fn problem(&self, view: &View) -> Option<Ineligible> {
        view.node
            .health
            .problem(self.config.tracks())
            .or_else(|| self.interface().err())
            .or_else(|| self.last_failure(view))
    }

    /// Why this node could not serve the VIP lately: its kernel has refused the addresses, or clients have not reached them.
    fn last_failure(&self, view: &View) -> Option<Ineligible> {
        self.local.last_failure().or_else(|| self.reachability.why_blocked(view.now))
    }

    pub(crate) fn config(&self) -> &VipConfig {
        &self.config
    }

    pub(crate) fn bids<'a>(&'a self, view: &'a View) -> Bids<'a> {
        Bids::new(&self.config, self.position, view)
    }

    pub(crate) fn checks<'a>(&'a self, view: &'a View) -> OwnChecks<'a> {
        OwnChecks::new(&self.config, self.held_term().is_some(), view)
    }

    pub(crate) fn fitness<'a>(&'a self, view: &'a View) -> Fitness<'a> {
        Fitness::new(self.facts(view), self.bids(view), &self.pin, &self.cloud, &self.reachability, view)
    }
}
