//! What hooks and operators are shown about the virtual routers and their groups.

use super::receive::RejectReason;
use super::router::{Advert, State};
use super::routers::{RouterState, VirtualRouters};
use crate::hooks::{HookState, Kind, StateChange};
use crate::interface::Action;
use crate::outbox::Outbox;
use crate::text::reason::{Ineligible, RouterReason};
use crate::time::{Instant, ms};
use crate::view::{PeerFacts, View};
use crate::vip::Vips;
use haclusterd_proto::VipId;
use haclusterd_proto::control::{Vip, VipPriority, VipState};
use haclusterd_proto::readiness::RouterRank;
use std::collections::BTreeMap;

/// The last known master counts until so many of its adverts are missing.
const MASTER_ADVERTS: u32 = 4;

/// What has happened to a virtual router since it was configured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RouterCounts {
    /// Adverts that have arrived, also rejected ones.
    pub received: u64,
    /// Adverts that it has sent.
    pub sent: u64,
    /// Accepted adverts with priority 0.
    pub leaving_received: u64,
    /// Accepted adverts whose addresses differ from its own.
    pub other_lists: u64,
    /// Own adverts with priority 0.
    pub leaving_sent: u64,
    /// Changes to the state master.
    pub became_master: u64,
    /// Changes from the state master.
    pub released_master: u64,
}

/// A virtual router or a VIP, as keepalived's monitoring knows an instance.
#[derive(Clone, Debug, Default)]
pub struct InstanceReport {
    /// What its hooks were last told. `None`: nothing yet.
    pub state: Option<HookState>,
    /// The priority with the weights of checks. 0: there is none.
    pub priority: u8,
    /// Zero for a VIP.
    pub counts: RouterCounts,
    /// Number of rejected adverts.
    pub rejected: BTreeMap<RejectReason, u64>,
}

impl VirtualRouters {
    /// A report for each VIP and virtual router. If both have the same ID, that of the virtual router.
    pub(crate) fn instance_reports(&self, view: &View, vips: &Vips) -> BTreeMap<VipId, InstanceReport> {
        let of_vips = vips.iter().map(|vip| {
            let (state, priority) = vip.state_and_priority(view);
            (vip.id(), InstanceReport { state, priority, ..InstanceReport::default() })
        });
        let of_router = |router: &RouterState| InstanceReport {
            state: router.last_notified.state(),
            priority: router.router.priority(),
            counts: router.counts,
            rejected: router.rejected.clone(),
        };
        of_vips.chain(self.iter().map(|router| (router.id(), of_router(router)))).collect()
    }

    /// Shows a VIP without an owner as served if its virtual router has a master, which may be outside the cluster.
    pub(crate) fn with_master(&self, id: VipId, vip: Vip, view: &View, vips: &Vips) -> Vip {
        if vip.state != VipState::Unowned {
            return vip;
        }
        let at = self.iter().position(|router| router.id() == id);
        match at.map(|at| self.status_of(at, view, vips)).filter(|router| router.owner.is_some()) {
            Some(router) => Vip { name: vip.name, ..router },
            None => vip,
        }
    }

    /// Runs the hooks for the virtual routers and groups whose state has changed since the last call.
    pub(crate) fn notify(&mut self, view: &View, vips: &Vips, outbox: &mut Outbox) {
        if self.is_adopting() {
            return;
        }
        let mut has_any_changed = false;
        for at in 0..self.list.len() {
            let state = self.list[at].hook_state(view, vips);
            if state == Some(HookState::Fault) && self.group_of(at).any(RouterState::awaits_interface) {
                continue;
            }

            let awaits_checks = state == Some(HookState::Fault)
                && self.list[at].last_notified.state().is_none()
                && self
                    .group_of(at)
                    .any(|router| view.node.health.awaits_results(router.config.track.as_deref()))
                && matches!(self.why_fault(at, view, vips), Ineligible::Reported(_));
            if let Some(state) = self.list[at].last_notified.update(state, awaits_checks, view) {
                outbox.push(Action::Notify(Box::new(self.state_change(at, state, view, vips))));
                has_any_changed = true;
            }
        }
        if has_any_changed {
            self.notify_groups(outbox);
        }
    }

    /// What the hooks are told about a virtual router that now has this state.
    fn state_change(&mut self, at: usize, state: HookState, view: &View, vips: &Vips) -> StateChange {
        let (router, me) = (&mut self.list[at], &view.node.config.record.name);
        // If this node is the new owner, the last known master no longer sends adverts, and is the previous owner.
        if let Some((advert, received_at)) = router.master
            && (state == HookState::Owner
                || view.now.since(received_at) < router.config.settings.interval * MASTER_ADVERTS)
        {
            router.last_notified.note_owner(advert.source.to_string());
        }
        if state == HookState::Owner {
            router.last_notified.note_owner(me.clone());
        }
        let router = &self.list[at];
        let (old_owner, new_owner) = router.last_notified.owners(me, state);
        let priority = router.router.priority();
        let reason = match (state, router.master) {
            (HookState::Owner, _) => RouterReason::Master(priority).to_string(),
            (HookState::Backup, Some((advert, _))) => RouterReason::MasterHas(advert.priority).to_string(),
            (HookState::Backup, None) => RouterReason::NoMaster.to_string(),
            (HookState::Fault, _) => self.why_fault(at, view, vips).to_string(),
            (HookState::Stop, _) => view.node.why_stop().to_string(),
        };
        StateChange {
            kind: Kind::Router,
            name: router.config.name.clone(),
            part: state,
            priority: if priority > 0 { priority } else { router.config.priority },
            old_owner,
            new_owner,
            epoch: 0,
            reason,
        }
    }

    /// A group has the state that all its virtual routers have. While they differ, it keeps its last one.
    fn notify_groups(&mut self, outbox: &mut Outbox) {
        let mut states: BTreeMap<&String, Option<HookState>> = BTreeMap::new();
        for router in &self.list {
            let Some(group) = &router.config.group else { continue };
            let state = states.entry(group).or_insert(router.last_notified.state());
            if *state != router.last_notified.state() {
                *state = None;
            }
        }
        for (name, state) in states {
            let Some(state) = state else { continue };
            if self.groups.insert(name.clone(), state) != Some(state) {
                outbox.push(Action::Notify(Box::new(StateChange {
                    kind: Kind::Group,
                    name: name.clone(),
                    part: state,
                    priority: 0,
                    old_owner: String::new(),
                    new_owner: String::new(),
                    epoch: 0,
                    reason: String::new(),
                })));
            }
        }
    }

    /// The state of each virtual router. Its owner is the master. For a master on another host, only the address is
    /// known.
    pub(crate) fn status(&self, view: &View, vips: &Vips) -> Vec<Vip> {
        (0..self.list.len()).map(|at| self.status_of(at, view, vips)).collect()
    }

    fn status_of(&self, at: usize, view: &View, vips: &Vips) -> Vip {
        let (router, now) = (&self.list[at], view.now);
        let master = router.other_master(now);
        let second_master = router.second_master.found(now);
        let why = match (router.router.state(), master) {
            (State::Master, _) => {
                second_master.map_or(RouterReason::Master(router.router.priority()), RouterReason::TwoMasters)
            }
            (State::Backup, Some((advert, _))) => {
                RouterReason::Backup(router.router.priority(), advert.priority)
            }
            (State::Backup, None) => match router.router.startup_wait(now) {
                Some(wait) => RouterReason::StartupDelay(wait.as_secs() + 1),
                None => RouterReason::NoMaster,
            },
            (State::Init, _) => RouterReason::Fault(self.why_fault(at, view, vips)),
        };
        let other = master.map(|(advert, _)| advert.source.to_string());
        let owner = if router.leads() { Some(view.name_of(view.me())) } else { other };
        Vip {
            name: router.config.name.clone(),
            id: router.id(),
            addresses: Vec::new(),
            interface: String::new(),
            state: match owner {
                None => VipState::Unowned,
                Some(_) if second_master.is_some() => VipState::Conflict,
                Some(_) if router.leads() && !router.used(vips).addresses.is_held() => VipState::Moving,
                Some(_) => VipState::Active,
            },
            owner,
            owned_here: router.leads(),
            term: 0,
            owner_age_ms: Some(ms(now.since(router.since))),
            lease_remaining_ms: router.router.until().map(|until| ms(until.since(now))),
            neighbors_asked: None,
            neighbors_acked: None,
            neighbors_silent: Vec::new(),
            finishing: Vec::new(),
            cloud: None,
            moved_to: None,
            next_owner: None,
            needs: None,
            unfit_backups: Vec::new(),
            unfit_nodes: Vec::new(),
            other_interfaces: Vec::new(),
            dead_link: None,
            owner_answers: false,
            ranking: Default::default(),
            checks: router.own_checks(view),
            role: None,
            prefer: Vec::new(),
            only: Vec::new(),
            owner_failure: None,
            priorities: router.priorities(view),
            unowned_ms: None,
            blocked: Vec::new(),
            unverified: Vec::new(),
            ports: Vec::new(),
            closed_ports: Vec::new(),
            reason: format!(
                "VRRPv{} VRID {}: {why}",
                router.config.settings.version.number(),
                router.config.vrid
            ),
        }
    }
}

impl RouterState {
    /// The last advert of another master, and when it arrived. `None`: there was none lately.
    pub(crate) fn other_master(&self, now: Instant) -> Option<(Advert, Instant)> {
        self.master.filter(|(advert, at)| now.since(*at) < advert.interval * MASTER_ADVERTS)
    }

    /// The names of the checks that it tracks. `None`: all of this node.
    fn own_checks(&self, view: &View) -> Option<Vec<String>> {
        let tracks = self.tracks().filter(|tracks| view.node.health.checks.has_others_than(tracks))?;
        Some(tracks.iter().map(|track| track.check.clone()).collect())
    }

    /// What the node has last reported about this router. `None`: it has no such router.
    pub(crate) fn rank_of(&self, node: PeerFacts) -> Option<RouterRank> {
        node.readiness()?.router(self.id())
    }

    /// Each node's priority for this router, as far as it is known.
    fn priorities(&self, view: &View) -> Vec<VipPriority> {
        let mut priorities = Vec::new();

        for peer in view.active().filter(|peer| !view.election.is_witness(peer.node())) {
            let rank = match peer.record() {
                _ if peer.is_me() => Some(self.rank()),
                Some(_) => self.rank_of(peer),
                None => continue,
            };
            let priority = rank.and_then(|rank| rank.priority);
            priorities.push(VipPriority { node: view.name_of(peer.node()), priority });
        }

        priorities.sort_by(|a, b| a.node.cmp(&b.node));
        priorities
    }

    /// `None`: the addresses are just being installed or removed.
    fn hook_state(&self, view: &View, vips: &Vips) -> Option<HookState> {
        let addresses = &self.used(vips).addresses;
        match self.router.state() {
            State::Master => addresses.is_held().then_some(HookState::Owner),
            _ if !addresses.is_absent() => None,
            State::Backup => Some(HookState::Backup),
            State::Init if view.node.is_handing_over() => Some(HookState::Stop),
            State::Init => Some(HookState::Fault),
        }
    }
}
