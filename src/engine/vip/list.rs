//! All VIPs of this node, and the steps of those that are due.
//!
//! Each method that lets its caller change a VIP also makes that VIP due. So no input can be missed by the schedule.

use super::decider::Decider;
use super::guard::Guard;
use super::shared::SharedConditions;
use super::{Local, RouterLink, Vip};
use crate::addresses::FENCE_STEP;
use crate::interface::{Action, VipConfig};
use crate::outbox::Outbox;
use crate::pair::{Lookout, Segments};
use crate::text::reason::Ineligible;
use crate::time::schedule::Schedule;
use crate::time::{Instant, Timers};
use crate::view::View;
use haclusterd_proto::cluster::Bid;
use haclusterd_proto::{NodeId, Term, VipId};
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The VIPs, and when each one is due.
#[derive(Clone, Serialize)]
pub(crate) struct Vips {
    /// Ordered by ID.
    list: Vec<Vip>,
    // The other fields follow from `list`, or only decide when a VIP is stepped.
    #[serde(skip)]
    positions: BTreeMap<VipId, usize>,
    /// The positions in `list`, in the order of the configuration.
    #[serde(skip)]
    configured: Vec<usize>,
    #[serde(skip)]
    schedule: Schedule,
    /// What all VIPs depend on, as of their last step.
    #[serde(skip)]
    shared: SharedConditions,
    #[serde(skip)]
    request_timeout: Duration,
    /// When the first lease of an owned VIP ends. It is not in the schedule, because each renewal changes it.
    #[serde(skip)]
    first_lease_end: Option<Instant>,
    /// The end that all owned VIPs have last got together.
    #[serde(skip)]
    common_end: Instant,
    #[serde(skip)]
    guard: Guard,
    #[serde(skip)]
    segments: Segments,
    /// A VIP's interest in its segment may have changed.
    #[serde(skip)]
    must_regroup: bool,
}

impl Vips {
    /// `first_term`: the lowest term of this incarnation.
    pub(crate) fn new(configs: &[VipConfig], first_term: Term, now: Instant) -> Vips {
        let mut vips = Vips {
            list: Vec::new(),
            positions: BTreeMap::new(),
            configured: Vec::new(),
            schedule: Schedule::new(0),
            shared: SharedConditions::default(),
            request_timeout: Duration::ZERO,
            first_lease_end: None,
            common_end: now,
            guard: Guard::default(),
            segments: Segments::default(),
            must_regroup: true,
        };
        vips.reconfigure(configs, first_term, &mut Outbox::new(now), now);
        vips
    }

    /// Changes the configuration. A VIP that stays in it keeps its state.
    pub(crate) fn reconfigure(
        &mut self,
        configs: &[VipConfig],
        first_term: Term,
        outbox: &mut Outbox,
        now: Instant,
    ) {
        let mut old: BTreeMap<VipId, Vip> = self.list.drain(..).map(|vip| (vip.id(), vip)).collect();
        let new: BTreeMap<VipId, &VipConfig> = configs.iter().map(|config| (config.id, config)).collect();
        for (position, config) in new.into_values().cloned().map(Arc::new).enumerate() {
            let mut vip = match old.remove(&config.id) {
                Some(mut vip) => {
                    vip.reconfigure(config, now);
                    vip
                }
                None => Vip::new(config, first_term, now),
            };
            vip.position = position;
            self.list.push(vip);
        }
        for vip in old.values_mut() {
            vip.leftovers.forget_connections(vip.id(), outbox);
        }
        self.positions = self.list.iter().map(|vip| (vip.id(), vip.position)).collect();
        self.configured = configs.iter().map(|config| self.positions[&config.id]).collect();
        self.schedule = Schedule::new(self.list.len());
        self.must_regroup = true;
    }

    pub(crate) fn len(&self) -> usize {
        self.list.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// All VIPs, in the order of the configuration.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Vip> {
        self.configured.iter().map(|at| &self.list[*at])
    }

    pub(crate) fn get(&self, id: VipId) -> Option<&Vip> {
        self.positions.get(&id).map(|at| &self.list[*at])
    }

    /// # Errors
    /// There is no such VIP. The text is for the operator.
    pub(crate) fn named(&self, name: &str) -> Result<&Vip, String> {
        let found = self.iter().find(|vip| vip.name() == name);
        found.ok_or_else(|| format!("the cluster has no VIP {name}; a virtual router (VRRP) cannot be moved"))
    }

    /// This node's bids, ordered by ID.
    pub(crate) fn bids(&self, view: &View) -> Vec<Bid> {
        self.list
            .iter()
            .map(|vip| vip.bid.clone().unwrap_or_else(|| vip.make_bid(vip.offer(view), view)))
            .collect()
    }

    /// Each VIP's configuration, and its owner as of its last step.
    pub(crate) fn owners(&self) -> impl Iterator<Item = (&VipConfig, Option<NodeId>)> {
        self.list.iter().map(|vip| (vip.config(), vip.ownership.node()))
    }

    /// The VIPs that this node is about to hand over, each with its next owner.
    pub(crate) fn switchovers(&self) -> impl Iterator<Item = (VipId, NodeId)> {
        self.list.iter().filter_map(|vip| Some((vip.id(), vip.better_candidate?.0)))
    }

    /// Why this node cannot serve all its VIPs, for `haclusterd members`. `None`: it can.
    pub(crate) fn problem(&self, view: &View) -> Option<Ineligible> {
        let health = &view.node.health;
        if view.is_witness() {
            return health.problem_of_checks(None);
        }
        let unusable = || self.iter().find_map(|vip| vip.interface().err());
        let broken = || self.iter().find_map(|vip| vip.last_failure(view));
        health.problem(None).or_else(unusable).or_else(broken)
    }

    // Changes.

    /// Returns the VIP for a change, and makes it due. `None`: there is no such VIP.
    pub(crate) fn change(&mut self, id: VipId) -> Option<&mut Vip> {
        let at = *self.positions.get(&id)?;
        self.schedule.mark(at);
        Some(&mut self.list[at])
    }

    /// Like [`Vips::change`], but the VIP is stepped with the next regular advert, together with others.
    pub(crate) fn change_soon(&mut self, id: VipId) -> Option<&mut Vip> {
        let at = *self.positions.get(&id)?;
        self.schedule.mark_soon(at);
        Some(&mut self.list[at])
    }

    /// Returns all VIPs for a change, and makes them due.
    pub(crate) fn change_all(&mut self) -> impl Iterator<Item = &mut Vip> {
        self.schedule.mark_all();
        self.list.iter_mut()
    }

    /// Sets the state of the VIP's virtual router, and returns the addresses that follow this router. `None`: there is
    /// no such VIP.
    pub(crate) fn follow_router(&mut self, id: VipId, link: RouterLink) -> Option<&mut Local> {
        let at = *self.positions.get(&id)?;
        if self.list[at].set_router(Some(link)) {
            self.schedule.mark(at);
        }
        Some(&mut self.list[at].local)
    }

    /// Makes these VIPs due, because something that they read has changed.
    pub(crate) fn mark(&mut self, ids: impl IntoIterator<Item = VipId>) {
        for id in ids {
            self.change(id);
        }
    }

    /// Makes all VIPs due, because something that they all read has changed.
    pub(crate) fn mark_all(&mut self) {
        self.schedule.mark_all();
    }

    /// Makes the VIPs due that have routine work. Called before each regular advert.
    pub(crate) fn mark_routine(&mut self, now: Instant) {
        self.schedule.mark_routine(now);
    }

    /// Makes the VIPs due for which another node has these new bids.
    pub(crate) fn mark_bids(&mut self, ids: Vec<VipId>, view: &View) {
        if Decider::of(view).is_pair() && ids.iter().any(|id| self.get(*id).is_none()) {
            self.mark_all();
        }
        self.mark_facts(ids);
    }

    /// Makes these VIPs due, because the facts of their rankings have changed.
    pub(crate) fn mark_facts(&mut self, ids: Vec<VipId>) {
        for id in ids {
            if let Some(vip) = self.change(id) {
                vip.memo.clear();
            }
        }
    }

    /// Makes the owned VIPs due whose leases were last extended more than an advert interval ago. While requests or
    /// verdicts change, one action cannot extend them all.
    pub(crate) fn mark_renewals(&mut self, timers: &Timers, now: Instant) {
        self.mark_leases(|end| end + timers.advert < now + timers.holder());
    }

    fn mark_leases(&mut self, is_due: impl Fn(Instant) -> bool) {
        if self.first_lease_end.is_some_and(&is_due) {
            self.mark_if(|vip| vip.lease_end().is_some_and(&is_due));
        }
    }

    fn mark_if(&mut self, is_due: impl Fn(&Vip) -> bool) {
        for vip in self.list.iter().filter(|vip| is_due(vip)) {
            self.schedule.mark(vip.position);
        }
    }

    /// Makes the VIPs due that are affected by a change of the view since the last call.
    pub(crate) fn compare(&mut self, view: &View, outbox: &mut Outbox) {
        if std::mem::replace(&mut self.request_timeout, view.request_timeout()) != self.request_timeout {
            self.mark_if(Vip::is_contended);
        }
        let shared = SharedConditions::of(view);
        if shared != self.shared {
            self.must_regroup = true;
            self.mark_all();
        }
        if shared.unhealthy != self.shared.unhealthy {
            outbox.due.members_must_know_soon();
        }
        self.shared = shared;
    }

    // Steps.

    pub(crate) fn are_all_due(&self) -> bool {
        self.schedule.are_all_due()
    }

    /// Steps the VIPs that are due. Then extends the fence for all owned VIPs at once, if the leases now last longer.
    pub(crate) fn step(&mut self, view: &View, outbox: &mut Outbox) {
        self.mark_leases(|end| end <= view.now);
        self.step_segments(view, outbox);
        let are_all_due = self.are_all_due();
        let mut have_leases_changed = are_all_due;
        for at in self.schedule.take_due(view.now) {
            if are_all_due {
                self.list[at].memo.clear();
            }

            let lease_end = self.list[at].lease_end();
            let next = self.list[at].step(view, outbox);
            self.schedule.set(at, next);
            have_leases_changed |= self.list[at].lease_end() != lease_end;
            self.must_regroup |= self.list[at].interest(view) != self.list[at].lookout.interest;
        }
        self.step_segments(view, outbox);
        outbox.extend_fence();
        outbox.send_takeovers(|| view.election.listeners());
        let end = Decider::of(view).common_end(view);
        if are_all_due {
            // VIPs may have been removed from the configuration.
            outbox.due.bids_changed();
            self.common_end = end.unwrap_or_default();
        }
        if let Some(end) = end.filter(|end| *end >= self.common_end + FENCE_STEP) {
            self.extend_all(end, view, outbox);
            have_leases_changed = true;
        }
        if have_leases_changed {
            self.first_lease_end = self.list.iter().filter_map(Vip::lease_end).min();
        }
    }

    /// Updates what one of two voters knows of its networks, and makes the VIPs due for which that is news.
    fn step_segments(&mut self, view: &View, outbox: &mut Outbox) {
        if std::mem::take(&mut self.must_regroup) {
            let mut interested = Vec::new();
            for vip in &mut self.list {
                match vip.interest(view) {
                    Some(interest) => interested.push((vip.network(), interest, vip.position)),
                    None if vip.set_lookout(Lookout::default()) => self.schedule.mark(vip.position),
                    None => {}
                }
            }
            self.segments.regroup(interested);
        }

        let gateway_answers = view.node.config.gateway.then(|| view.node.gateway.answers(view.now));
        let news = self.segments.step(|at| self.list[at].probes(view), gateway_answers, view.now);
        for (at, lookout) in news.lookouts {
            if self.list[at].set_lookout(lookout) {
                self.schedule.mark(at);
            }
        }
        for at in news.questions {
            outbox.push(Action::ProbeNeighbors(self.list[at].id()));
        }
    }

    /// Handles [`Input::NeighborAnswered`](crate::Input::NeighborAnswered).
    pub(crate) fn neighbor_answered(&mut self, ids: &[VipId], now: Instant) {
        for at in ids.iter().filter_map(|id| self.positions.get(id)) {
            self.segments.neighbor_answered(&self.list[*at].network(), now);
        }
    }

    /// Whether this node, one of two voters, may be about to take a VIP over from the silent other one.
    pub(crate) fn has_waiting_backup(&self) -> bool {
        self.segments.has_waiting_backup()
    }

    fn extend_all(&mut self, until: Instant, view: &View, outbox: &mut Outbox) {
        self.common_end = until;
        let mut is_any_fenced = false;
        for vip in self.list.iter_mut().filter(|vip| vip.is_owned_here()) {
            is_any_fenced |= vip.prolong(until, view);
        }
        if is_any_fenced {
            outbox.push(Action::ExtendAll(until));
        }
    }

    /// Has the fence block the VIPs that other nodes own, if that is due or they have changed.
    pub(crate) fn guard(&mut self, outbox: &mut Outbox, now: Instant) {
        self.guard.update(&self.list, outbox, now);
    }

    /// Makes the next call of [`Vips::guard`] send its list to the fence again.
    pub(crate) fn guard_again(&mut self) {
        self.guard = Guard::default();
    }

    /// When [`Vips::step`] must be called again, if nothing changes.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        [self.schedule.deadline(), self.first_lease_end, self.segments.deadline()].into_iter().flatten().min()
    }
}
