//! The VIPs: what this node knows about each of them, and which of them the fence must block on this host.

use super::address_probe::{self, AddressProber};
use super::addresses::{self, VipAddresses};
use super::balancing::Balancing;
use super::candidacy::{Candidacy, Phase};
use super::clouds::CloudState;
use super::finishing::{Finishing, Forwarding};
use super::interface::{Action, VipConfig};
use super::notify::LastNotified;
use super::observers::Observations;
use super::operator::Pin;
use super::owner::Owner;
use super::shared_conditions::SharedConditions;
use super::time::Instant;
use haclusterd_proto::cluster::Bid;
use haclusterd_proto::{MacAddr, NodeId, Term, VipId};
use serde::Serialize;
use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

/// K1: delay before a node tries again to install a VIP whose addresses its kernel refused.
const INSTALL_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// K1: after a node's kernel refused a VIP, another owner returns the VIP to this node after this delay at the earliest. Each
/// further refusal in a row doubles the delay, because every switchover cuts the clients' connections.
const RETURN_DELAY: Duration = Duration::from_secs(60);
const MAX_RETURN_DELAY: Duration = Duration::from_secs(3600);
/// Minimum average interval between two probes of VIPs that other nodes own. With more than 50 VIPs, each is therefore probed less
/// often than every 2 s.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_millis(40);
/// With 20 other members, a node probes each VIP only every 4 s instead of 2 s, with 30 every 6 s, and so on. Every probe reaches all hosts
/// of the network, so they would get too many otherwise.
const PEERS_PER_PROBE_INTERVAL: usize = 10;
/// Interval at which the fence is told again which VIPs this node does not own: another program may have removed the fence.
const GUARD_INTERVAL: Duration = Duration::from_secs(5);
/// The same interval while this host has an address of a VIP that haclusterd did not add: without the fence, it would answer.
const GUARD_INTERVAL_UNMANAGED: Duration = Duration::from_millis(100);

/// All VIPs, in the order of the configuration. Use it like a slice of [`VipState`].
#[derive(Clone, Serialize)]
pub(crate) struct Vips {
    list: Vec<VipState>,
    #[serde(skip)] // follows from `list`
    positions: BTreeMap<VipId, usize>,
    #[serde(skip)] // follows from `list`
    by_id: Arc<[usize]>,
    /// What all VIPs depend on, as of their last check. If it changes, all must be checked again.
    pub shared: SharedConditions,
    #[serde(skip)] // only keeps allocated memory for the next `shared`
    pub spare: SharedConditions,
    /// The end that the last [`Action::ExtendAll`] gave to all owned VIPs.
    fence_end: Instant,
    /// When the last [`Action::Guard`] was sent, and the VIPs that this node did not own.
    guarded_at: Instant,
    guarded: Vec<VipId>,
    /// Counters: reported conflicts, and reports of an unreachable VIP.
    pub conflicts: u64,
    pub unreachable: u64,
}

impl Deref for Vips {
    type Target = [VipState];

    fn deref(&self) -> &[VipState] {
        &self.list
    }
}

impl DerefMut for Vips {
    fn deref_mut(&mut self) -> &mut [VipState] {
        &mut self.list
    }
}

impl Vips {
    /// `first_term`: the lowest term of this incarnation. See [`Term::first`].
    pub fn new(configs: &[VipConfig], first_term: Term, now: Instant) -> Vips {
        let mut vips = Vips {
            list: configs.iter().map(|config| VipState::new(config.clone(), first_term, now)).collect(),
            positions: BTreeMap::new(),
            by_id: Arc::default(),
            shared: SharedConditions::default(),
            spare: SharedConditions::default(),
            fence_end: now,
            guarded_at: Instant::default(),
            guarded: Vec::new(),
            conflicts: 0,
            unreachable: 0,
        };
        vips.update_positions();
        vips
    }

    /// Changes the configuration. A VIP that stays in it keeps its state.
    pub fn reconfigure(&mut self, configs: &[VipConfig], first_term: Term, now: Instant) {
        let mut old = std::mem::take(&mut self.list);
        for config in configs {
            let known = old.iter().position(|vip| vip.id() == config.id).map(|at| old.swap_remove(at));
            let state = match known {
                Some(mut state) => {
                    match state.config.cloud == config.cloud {
                        true => state.cloud.calls.restart(now),
                        false => (state.cloud, state.resumed) = (CloudState::default(), false),
                    }
                    VipState { config: config.clone(), broken: None, ..state }
                }
                None => VipState::new(config.clone(), first_term, now),
            };
            self.list.push(state);
        }
        self.update_positions();
    }

    fn update_positions(&mut self) {
        self.positions = self.list.iter().map(VipState::id).zip(0..).collect();
        self.by_id = self.positions.values().copied().collect();
        for (position_by_id, at) in self.by_id.iter().enumerate() {
            self.list[*at].position_by_id = position_by_id;
        }
    }

    /// Whether it is worth collecting the changes of several VIPs.
    pub fn are_many(&self) -> bool {
        self.list.len() >= 32
    }

    /// The positions of all VIPs, ordered by ID as bids and verdicts are. With many VIPs, looking those up in this order is much faster.
    pub fn by_id(&self) -> Arc<[usize]> {
        self.by_id.clone()
    }

    pub fn position_of(&self, id: VipId) -> Option<usize> {
        self.positions.get(&id).copied()
    }

    pub fn get(&self, id: VipId) -> Option<&VipState> {
        self.position_of(id).map(|at| &self.list[at])
    }

    pub fn get_mut(&mut self, id: VipId) -> Option<&mut VipState> {
        self.position_of(id).map(|at| &mut self.list[at])
    }

    /// # Errors
    /// There is no such VIP. The text is for the operator.
    pub fn named(&self, name: &str) -> Result<&VipState, String> {
        let found = self.list.iter().find(|vip| vip.config.name == name);
        found.ok_or_else(|| format!("the cluster has no VIP {name}; a virtual router (VRRP) cannot be moved"))
    }

    /// The earliest time at which a VIP must be checked although nothing has changed.
    pub fn next_check(&self) -> Option<Instant> {
        self.list.iter().filter_map(VipState::next_due).min()
    }

    /// Sets the interval at which this node probes VIPs of other nodes. With many VIPs or many members it is longer, so that neither this
    /// node's probes nor those on the network become more frequent.
    pub fn set_probe_intervals(&mut self, members: usize) {
        let [vips, members] = [self.list.len(), members / PEERS_PER_PROBE_INTERVAL]
            .map(|count| u32::try_from(count).unwrap_or(u32::MAX));
        let interval = (PROBE_INTERVAL * vips).max(address_probe::SLOW * members);
        for vip in &mut self.list {
            vip.prober.set_pace(if interval <= address_probe::SLOW {
                address_probe::SLOW
            } else {
                spread(interval, vip.config.id)
            });
        }
    }

    /// Whether `until` is so much later than the present end of the fence entries that extending them is worth a kernel call.
    pub fn is_worth_extending(&self, until: Instant) -> bool {
        until >= self.fence_end + addresses::FENCE_STEP
    }

    /// Lets this node serve all VIPs that it owns until then. Returns the action for the fence. `None`: it owns none.
    pub fn extend_all(&mut self, until: Instant) -> Option<Action> {
        self.fence_end = until;
        let mut owns_any = false;
        for vip in &mut self.list {
            let Phase::Owner { term, .. } = vip.candidacy.phase() else { continue };
            if vip.addresses.prolong(until) {
                owns_any = true;
                (vip.owner, vip.until, vip.lease_deadline) =
                    (Owner::Us { term, until }, Some(until), Some(until));
            }
        }
        owns_any.then_some(Action::ExtendAll(until))
    }

    /// Lets the fence drop the packets of the VIPs that this node does not own. VIPs for which `has_router` returns true are excepted, because
    /// another VRRP daemon may serve them. `has_news`: VIPs were checked since the last call. `None`: the fence already knows them.
    pub fn guard(
        &mut self,
        has_router: impl Fn(VipId) -> bool,
        has_news: bool,
        now: Instant,
    ) -> Option<Action> {
        let interval = match self.list.iter().any(|vip| vip.unmanaged.is_some()) {
            true => GUARD_INTERVAL_UNMANAGED,
            false => GUARD_INTERVAL,
        };
        let due = now.since(self.guarded_at) >= interval;
        if !due && !has_news {
            return None;
        }
        // This node neither owns nor requests the VIP, and its addresses are not on this host.
        let must_block = |vip: &&VipState| {
            vip.had_owner
                && !vip.candidacy.needs_lease()
                && vip.addresses.is_absent()
                && !has_router(vip.id())
        };
        let blocked: Vec<VipId> =
            self.by_id.iter().map(|at| &self.list[*at]).filter(must_block).map(VipState::id).collect();
        let has_new =
            blocked != self.guarded && blocked.iter().any(|vip| self.guarded.binary_search(vip).is_err());
        let action = ((due || has_new) && !blocked.is_empty()).then(|| Action::Guard(blocked.clone()));
        if due || action.is_some() {
            self.guarded_at = now;
        }
        self.guarded = blocked;
        action
    }

    /// Makes the next call of [`Vips::guard`] return an action.
    pub fn guard_again(&mut self) {
        self.guarded_at = Instant::default();
    }
}

/// What this node knows about one VIP, and where its own candidacy stands.
#[derive(Clone, Serialize)]
pub(crate) struct VipState {
    pub config: VipConfig,
    pub candidacy: Candidacy,
    pub addresses: VipAddresses,
    pub prober: AddressProber,
    /// See [`Input::Interfaces`].
    pub interface: Result<MacAddr, String>,
    /// The daemon has reported the state of the interface since the start, or since the VIP was moved by a reload.
    pub interface_reported: bool,
    /// This incarnation has resumed the VIP from the previous one.
    pub resumed: bool,
    /// The last failure to serve the VIP here. `None`: there was none since the last success.
    pub broken: Option<Broken>,
    /// Since when the VIP has no owner, as far as this node knows.
    pub free_since: Option<Instant>,
    /// While this node owns the VIP: the candidate that ranks before it, and since when.
    pub better_candidate: Option<(NodeId, Instant)>,
    /// Two-node mode, while this node owns the VIP: when the other node's MAC address last answered for it.
    pub rival_answered_at: Option<Instant>,
    /// This node owns the VIP, and another member's adverts say that it owns the VIP too.
    pub contested: bool,
    /// When a conflict was last reported.
    pub conflict_reported_at: Option<Instant>,
    /// The `place` of the last [`Input::UnmanagedAddress`].
    pub unmanaged: Option<String>,
    /// This incarnation has known an owner of the VIP. Before that, an address that haclusterd did not add may already serve clients, and
    /// the fence does not guard it.
    pub had_owner: bool,
    pub observations: Observations,
    /// The highest term under which this node has owned the VIP. At first, the term at which this incarnation begins to count.
    pub highest_term: Term,
    /// The owner, its term, and since when it owns the VIP, as last reported.
    pub owner: Owner,
    pub owner_term: Term,
    pub owner_since: Instant,
    /// The other nodes that have owned the VIP, and when each one was last known to own it.
    #[serde(skip)] // the owner does not depend on it
    pub earlier_owners: BTreeMap<NodeId, Instant>,
    /// The last takeover, with the reason that its owner gave.
    pub takeover: Option<RecordedTakeover>,
    /// This node still serves connections of the VIP, although it has handed the VIP over.
    pub finishing: Option<Finishing>,
    /// The nodes that finish connections of the VIP, which this node has taken over.
    pub forwarding: BTreeMap<NodeId, Forwarding>,
    /// The nodes among which its connections are balanced.
    pub balancing: Balancing,
    #[serde(skip)] // the model has no cloud
    pub cloud: CloudState,
    /// Until when this node may serve the VIP.
    pub until: Option<Instant>,
    /// An operator moved the VIP to this node.
    pub pin: Option<Pin>,
    /// When an operator ended a move of this VIP by a command on this node. Members that were out of reach then do not know it yet.
    pub move_ended_at: Option<Instant>,
    /// When the VIP must be checked again although nothing has changed. `lease_deadline` is separate because each renewal changes it.
    pub deadline: Option<Instant>,
    /// From then on, the VIP has work that is not urgent. It is checked with the next regular advert, or at `deadline`.
    pub routine_at: Option<Instant>,
    /// While this node owns the VIP: when its lease ends.
    pub lease_deadline: Option<Instant>,
    #[serde(skip)] // no decision depends on it
    pub last_notified: LastNotified,
    /// The next advert needs a new bid for this VIP.
    #[serde(skip)] // with the model's one VIP, `Due` says the same
    pub is_bid_outdated: bool,
    #[serde(skip)] // follows from the other VIPs
    position_by_id: usize,
}

impl VipState {
    /// `first_term`: the lowest term of this incarnation. See [`Term::first`].
    pub fn new(config: VipConfig, first_term: Term, now: Instant) -> VipState {
        VipState {
            candidacy: Candidacy::new(now),
            addresses: VipAddresses::new(config.announce_refresh),
            prober: AddressProber::default(),
            interface: Err("its interface is not known yet".into()),
            interface_reported: false,
            resumed: false,
            broken: None,
            free_since: None,
            better_candidate: None,
            rival_answered_at: None,
            contested: false,
            conflict_reported_at: None,
            unmanaged: None,
            had_owner: false,
            observations: Observations::default(),
            highest_term: first_term,
            owner: Owner::Nobody,
            owner_term: Term::default(),
            owner_since: now,
            earlier_owners: BTreeMap::new(),
            takeover: None,
            finishing: None,
            balancing: Balancing::default(),
            cloud: CloudState::default(),
            forwarding: BTreeMap::new(),
            until: None,
            pin: None,
            move_ended_at: None,
            deadline: None,
            routine_at: None,
            lease_deadline: None,
            last_notified: LastNotified::default(),
            is_bid_outdated: true,
            position_by_id: 0,
            config,
        }
    }

    pub fn id(&self) -> VipId {
        self.config.id
    }

    /// The bid for this VIP in a list that is ordered by ID.
    pub fn bid_in<'a>(&self, bids: &'a [Bid]) -> Option<&'a Bid> {
        // Usually, all nodes have the same VIPs.
        let usual = bids.get(self.position_by_id).filter(|bid| bid.vip == self.id());
        usual.or_else(|| bids.get(bids.binary_search_by_key(&self.id(), |bid| bid.vip).ok()?))
    }

    /// When the VIP must be checked again although nothing has changed.
    pub fn next_due(&self) -> Option<Instant> {
        [self.deadline, self.lease_deadline].into_iter().flatten().min()
    }

    /// The warning about an address of the VIP that haclusterd did not add. `None`: this host has no such address.
    pub fn unmanaged_text(&self) -> Option<String> {
        let place = self.unmanaged.as_ref()?;
        Some(format!("this host has {place}, which haclusterd did not add; run `ip address del {place}`"))
    }

    /// Why this host cannot serve the VIP now, although its checks may pass. `None`: it can.
    pub fn broken_reason(&self, now: Instant) -> Option<String> {
        let stuck = || {
            self.addresses.is_stuck().then(|| "the kernel does not remove the VIP's old address".to_owned())
        };
        still_broken(self.broken.as_ref(), now).or_else(stuck)
    }

    /// K1: whether another owner may hand the VIP over to this node.
    pub fn accepts_handover(&self, now: Instant) -> bool {
        !self.addresses.is_stuck() && self.broken.as_ref().is_none_or(|broken| now >= broken.ready_at())
    }

    /// Whether this node owns the VIP and does not hand it over.
    pub fn is_owned_here(&self) -> bool {
        matches!(self.candidacy.phase(), Phase::Owner { .. })
    }

    /// Whether an operator has moved the VIP to this node.
    pub fn is_pinned(&self, now: Instant) -> bool {
        self.pin.is_some_and(|pin| pin.is_valid(now))
    }
}

/// Why a node took a VIP over. Recorded at that time, because the candidates and their priorities may change later.
#[derive(Clone, Debug, Serialize)]
pub(super) struct RecordedTakeover {
    pub node: NodeId,
    pub term: Term,
    pub why: String,
}

/// This node could not serve a VIP: its kernel refused the addresses, or other nodes could not reach the VIP here.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Broken {
    pub reason: String,
    at: Instant,
    /// Number of failures since the last success, including this one.
    failures: u32,
    /// Another owner does not return the VIP to this node before this time has passed. See [`RETURN_DELAY`].
    min_return_delay: Duration,
}

impl Broken {
    pub fn note(broken: &mut Option<Broken>, reason: String, min_return_delay: Duration, now: Instant) {
        let failures = broken.as_ref().map_or(0, |broken| broken.failures) + 1;
        *broken = Some(Broken { reason, at: now, failures, min_return_delay });
    }

    /// When this node may try again, if the VIP has no owner.
    pub fn retry_at(&self) -> Instant {
        self.at + INSTALL_RETRY_INTERVAL
    }

    /// When another owner may return the VIP to this node.
    pub fn ready_at(&self) -> Instant {
        let doubled = RETURN_DELAY * 2u32.saturating_pow(self.failures.min(10) - 1);
        self.at + doubled.min(MAX_RETURN_DELAY).max(self.min_return_delay)
    }
}

/// Why the VIP cannot be installed yet. `None`: this node may try.
pub(super) fn still_broken(broken: Option<&Broken>, now: Instant) -> Option<String> {
    broken.filter(|broken| now < broken.retry_at()).map(|broken| broken.reason.clone())
}

/// Returns a duration between half of `longest` and `longest`, which depends on the VIP. So periodic work for many VIPs is not due for all
/// of them at once.
pub(super) fn spread(longest: Duration, vip: VipId) -> Duration {
    longest / 2 + longest / 128 * u32::try_from(vip.0 % 64).unwrap_or(0)
}
