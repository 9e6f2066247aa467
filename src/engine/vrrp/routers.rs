//! The virtual routers of this node.
//!
//! Each one gets its priority and the adverts that arrive for it. Its own adverts are sent, and its addresses follow
//! its state. The virtual routers of a group are master together or not at all.

pub use crate::interface::vrrp::{RouterConfig, UnicastPeer};

use super::receive::{ReceivedAdvert, RejectReason};
use super::report::RouterCounts;
use super::router::{ADDRESS_OWNER, Advert, LEAVING, Router, Send, State};
use super::second_master::SecondMaster;
use crate::addresses::{Target, VipAddresses};
use crate::hooks::HookState;
use crate::interface::Action;
use crate::interface::checks::Track;
use crate::node::health::Trust;
use crate::outbox::Outbox;
use crate::text::event::{Notice, VipNotice};
use crate::text::reason::{Ineligible, RouterReason};
use crate::time::Instant;
use crate::time::schedule::spread;
use crate::view::{Fit, View};
use crate::vip::{LastNotified, Local, QUIET_PROBE_INTERVAL, RouterLink, Vip, Vips};
use haclusterd_proto::problem::{Problem, ProblemKind};
use haclusterd_proto::readiness::RouterRank;
use haclusterd_proto::{MacAddr, NodeId, Priority, Term, VipId};
use serde::Serialize;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

/// Time for which a warning is shown after its cause was last seen.
const WARNING_TTL: Duration = Duration::from_secs(15);
/// Time after which a new router's interface should have an address. IPv6 first tests it for a second.
const ADDRESS_DELAY: Duration = Duration::from_secs(2);
/// Maximum number of warnings for one virtual router. Older ones are dropped.
const MAX_WARNINGS: usize = 8;

/// A virtual router, its addresses, and what is known of the other routers.
#[derive(Clone, Serialize)]
pub(crate) struct RouterState {
    pub(super) config: RouterConfig,
    pub(super) router: Router,
    /// Its addresses, unless a VIP has the same ones.
    pub local: Local,
    /// The interface's hardware address, or why the interface cannot be used.
    #[serde(skip)] // the model has no virtual router
    interface: Result<MacAddr, Ineligible>,
    /// Why a further interface that it needs cannot be used. `None`: all can.
    #[serde(skip)] // the model has no virtual router
    link_down: Option<Ineligible>,
    /// The address from which adverts are sent. `None`: the interface has none.
    primary: Option<IpAddr>,
    /// Whether `primary` was reported yet.
    #[serde(skip)] // the model has no virtual router
    knows_primary: bool,
    /// A reload has just added it to a VIP. True: this node owns that VIP.
    #[serde(skip)] // the model has no virtual router
    adopts: Option<bool>,
    #[serde(skip)] // decisions do not depend on it
    pub(super) counts: RouterCounts,
    /// The last accepted advert of another router, and when it arrived.
    pub(super) master: Option<(Advert, Instant)>,
    #[serde(skip)] // decisions do not depend on it
    pub(super) second_master: SecondMaster,
    /// Since when the router has its present state.
    pub(super) since: Instant,
    /// Number of rejected adverts.
    pub(super) rejected: BTreeMap<RejectReason, u64>,
    /// Mistakes that an operator should correct, and when each was last seen.
    warnings: Vec<(String, Instant)>,
    /// The fault that was last logged.
    #[serde(skip)] // decisions do not depend on it
    logged_fault: Option<Ineligible>,
    #[serde(skip)] // decisions do not depend on it
    pub(super) last_notified: LastNotified,
}

/// All virtual routers, in the order of the configuration.
#[derive(Clone, Serialize)]
pub(crate) struct VirtualRouters {
    pub(super) list: Vec<RouterState>,
    /// The last hook state of each group.
    #[serde(skip)] // no decision depends on it
    pub(super) groups: BTreeMap<String, HookState>,
}

impl VirtualRouters {
    pub(crate) fn new(configs: &[RouterConfig], now: Instant) -> VirtualRouters {
        let mut list: Vec<_> = configs.iter().map(|config| RouterState::new(config.clone(), now)).collect();
        list.iter_mut().for_each(|state| state.router.note_start(now));
        VirtualRouters { list, groups: BTreeMap::new() }
    }

    /// The position of the router that has this configuration after a reload: with the same VRID, and with the same addresses or the same name.
    fn predecessor(routers: &[RouterState], next: &RouterConfig) -> Option<usize> {
        let find = |is_same: fn(&RouterConfig, &RouterConfig) -> bool| {
            routers.iter().position(|router| router.config.vrid == next.vrid && is_same(&router.config, next))
        };
        find(|router, next| router.vip == next.vip).or_else(|| find(|router, next| router.name == next.name))
    }

    /// The old and new IDs of the routers that continue with this configuration. Those whose addresses are just being added or
    /// removed are left out: that must end first.
    pub(crate) fn continued(&self, configs: &[RouterConfig]) -> BTreeMap<VipId, VipId> {
        let ids = |next: &RouterConfig| {
            let router = &self.list[Self::predecessor(&self.list, next)?];
            let is_settled = router.local.addresses.is_held() || router.local.addresses.is_absent();
            is_settled.then_some((router.id(), next.vip))
        };
        configs.iter().filter_map(ids).collect()
    }

    /// Changes the configuration. A router that keeps its VRID, and its addresses or its name, keeps its state. The others
    /// send their last adverts.
    pub(crate) fn reconfigure(&mut self, configs: &[RouterConfig], outbox: &mut Outbox, now: Instant) {
        let mut old = std::mem::take(&mut self.list);
        for config in configs {
            let known = Self::predecessor(&old, config).map(|at| old.swap_remove(at));
            let mut router = known.unwrap_or_else(|| RouterState::new(config.clone(), now));
            router.router.configure(config.settings.clone());
            router.local.reconfigure(&config.name, config.announce_refresh);
            router.config = config.clone();
            self.list.push(router);
        }
        for mut router in old {
            let sent = router.router.stop();
            router.send(sent, outbox);
        }
    }

    /// Prepares the routers that a reload has added to VIPs, and their groups. Where this node owns the VIP, they start as
    /// master, so that the addresses stay.
    pub(crate) fn adopt(&mut self, vips: &Vips, now: Instant) {
        for at in 0..self.list.len() {
            let vip = self.group_of(at).find_map(|router| vips.get(router.id()));
            let router = &mut self.list[at];
            router.adopts = vip.filter(|_| !router.knows_primary).map(Vip::is_owned_here);
            if router.adopts == Some(true) {
                router.resume(now + router.config.settings.interval);
            }
        }
    }

    /// Whether such routers wait for the states of their interfaces, which follow a new configuration at once.
    pub(super) fn is_adopting(&self) -> bool {
        self.iter().any(|router| router.adopts.is_some() && !router.knows_primary)
    }

    /// Tells each VIP whether it has a virtual router.
    pub(crate) fn link(&self, vips: &mut Vips) {
        for vip in vips.change_all() {
            vip.set_router(self.iter().find(|router| router.id() == vip.id()).map(RouterState::link));
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &RouterState> {
        self.list.iter()
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut RouterState> {
        self.list.iter_mut()
    }

    pub(crate) fn get_mut(&mut self, id: VipId) -> Option<&mut RouterState> {
        self.iter_mut().find(|router| router.id() == id)
    }

    /// The router and the others of its group.
    pub(super) fn group_of(&self, at: usize) -> impl Iterator<Item = &RouterState> {
        let group = &self.list[at].config.group;
        // If there are hundreds of virtual routers, it would take too long to compare each one with all others.
        let range = if group.is_some() { 0..self.list.len() } else { at..at + 1 };
        self.list[range].iter().filter(move |other| other.config.group == *group)
    }

    /// When [`VirtualRouters::step`] must be called again.
    pub(crate) fn deadline(&self, vips: &Vips) -> Option<Instant> {
        let due = |router: &RouterState| [router.router.deadline(), router.used(vips).addresses.deadline()];
        self.iter().flat_map(due).flatten().min()
    }

    /// Number of rejected adverts by reason. Empty if there are no virtual routers.
    pub(crate) fn rejected_adverts(&self) -> BTreeMap<RejectReason, u64> {
        let mut all = BTreeMap::new();
        for (router, why) in self.iter().flat_map(|router| RejectReason::ALL.map(|why| (router, why))) {
            *all.entry(why).or_default() += router.rejected.get(&why).unwrap_or(&0);
        }
        all
    }

    /// Processes an advert for a virtual router of this node.
    pub(crate) fn receive(
        &mut self,
        heard: &ReceivedAdvert,
        view: &View,
        vips: &mut Vips,
        outbox: &mut Outbox,
    ) {
        let Some(at) = self.iter().position(|router| router.id() == heard.vip) else { return };
        let (router, now) = (&mut self.list[at], view.now);

        // Hosts often share one list of peers, so that each one sends to itself too.
        if !heard.multicast && router.primary == Some(heard.source) {
            return;
        }

        let verdict = router.config.validate(heard);
        router.counts.received += 1;
        if let Some(text) = router.config.misconfiguration(heard, verdict) {
            router.counts.other_lists +=
                u64::from(verdict.is_ok() && router.config.has_other_addresses(heard));
            router.note_warning(&text, now);
            outbox.warn_once(Notice::Misconfigured(text), now);
        }
        if let Err(why) = verdict {
            *router.rejected.entry(why).or_default() += 1;
            // After a split, clients may still send to the other master. If that hears nothing, its adverts never end.
            if router.leads() && router.config.outranks_as_owner(heard) {
                self.for_addresses_of_group(at, vips, |addresses| addresses.repeat_announcements(now));
            }
            return;
        }
        let advert = Advert { source: heard.source, priority: heard.priority, interval: heard.interval };
        router.counts.leaving_received += u64::from(advert.priority == LEAVING);
        router.master = (advert.priority != LEAVING).then_some((advert, now));
        let (was_master, primary) = (router.leads(), router.primary);
        self.change(at, view, vips, outbox, |router| router.heard(&advert, primary, now));
        if was_master && self.list[at].leads() {
            // Clients may still send to the other master. The rest of its group stops without an advert.
            self.for_addresses_of_group(at, vips, |addresses| addresses.announce_again(now));
            if advert.priority != LEAVING {
                self.list[at].second_master.advertised(advert, now);
                self.list[at].log_conflict(outbox, now);
            }
        }
    }

    fn for_addresses_of_group(&mut self, at: usize, vips: &mut Vips, action: impl Fn(&mut VipAddresses)) {
        let group: Vec<VipId> = self.group_of(at).map(RouterState::id).collect();
        for router in self.iter_mut().filter(|router| group.contains(&router.id())) {
            action(&mut router.used_mut(vips).addresses);
        }
    }

    /// Lets each virtual router do what is due, and updates its addresses.
    pub(crate) fn step(&mut self, view: &View, vips: &mut Vips, outbox: &mut Outbox) {
        if self.is_adopting() {
            return;
        }
        self.iter_mut().for_each(|router| router.adopts = None);
        let (all, now) = (0..self.list.len(), view.now);
        for at in all.clone() {
            let priority = self.priority(at, view, vips);
            self.change(at, view, vips, outbox, |router| router.set_priority(priority, now));
            self.list[at].log_fault(outbox, now);
        }
        // All routers are asked before the first one changes its state.
        let wants = |router: &RouterState| router.router.wants(now) && !router.is_kept_back(view, vips);
        let may: Vec<bool> = all.clone().map(|at| self.group_of(at).all(wants)).collect();
        for at in all.clone() {
            self.change(at, view, vips, outbox, |router| router.expire(may[at], now));
        }
        // All routers of a group become backup once one of them is no longer the master.
        for at in all {
            let is_master = |other: &RouterState| other.leads() && !other.is_kept_back(view, vips);
            if self.list[at].leads() && !self.group_of(at).all(is_master) {
                self.change(at, view, vips, outbox, |router| {
                    router.yield_now(now);
                    None
                });
            }
        }
        for router in &mut self.list {
            // A master that has preempted an owner in the cluster waits until that one has released the VIP.
            let is_free = vips.get(router.id()).is_none_or(|vip| !vip.keeps_router_back(view));
            let target = router.router.until().filter(|_| is_free).map_or(Target::Gone, Target::Held);
            let interval = router.renewal_interval(view);
            let actions = router.used_mut(vips).addresses.follow(target, interval, now);
            outbox.change_addresses(router.id(), Term::default(), Duration::ZERO, actions);
        }
        outbox.extend_fence();
        self.probe(vips, outbox, now);
    }

    /// Lets each master send a last advert and renew its addresses, so that the next incarnation has three whole intervals.
    pub(crate) fn prepare_restart(&mut self, view: &View, vips: &mut Vips, outbox: &mut Outbox) {
        for router in &mut self.list {
            if !router.used(vips).addresses.is_held() {
                continue;
            }
            let Some(advert) = router.router.advertise_early(view.now) else { continue };
            router.send(Some(advert), outbox);

            let Some(until) = router.router.until() else { continue };
            let interval = router.renewal_interval(view);
            let addresses = &mut router.used_mut(vips).addresses;
            addresses.renew_now(view.now);
            let actions = addresses.follow(Target::Held(until), interval, view.now);
            outbox.change_addresses(router.id(), Term::default(), Duration::ZERO, actions);
        }
    }

    /// Lets each master ask whether another host has its addresses. The regular adverts wake this node often enough for that.
    fn probe(&mut self, vips: &Vips, outbox: &mut Outbox, now: Instant) {
        let longest = QUIET_PROBE_INTERVAL * u32::try_from(self.list.len()).unwrap_or(u32::MAX);
        for router in self.iter_mut().filter(|router| router.leads()) {
            let id = router.id();
            // A VIP has probes of its own.
            if router.second_master.probe(spread(id, longest), now) && vips.get(id).is_none() {
                outbox.push(Action::Probe(id));
            }
        }
    }

    /// The router's priority. `None`: it is ineligible, or another router of its group is.
    fn priority(&self, at: usize, view: &View, vips: &Vips) -> Option<u8> {
        let is_eligible = self.group_of(at).all(|router| router.priority(view, vips).is_some());
        if !is_eligible || view.node.is_handing_over() || view.node.standby {
            return None;
        }
        self.list[at].priority(view, vips)
    }

    /// Passes an event to the router's state machine, and sends its advert. Logs a change of its state, and announces
    /// the addresses of a new master.
    fn change(
        &mut self,
        at: usize,
        view: &View,
        vips: &mut Vips,
        outbox: &mut Outbox,
        event: impl FnOnce(&mut Router) -> Option<Send>,
    ) {
        let (router, now) = (&mut self.list[at], view.now);
        let before = router.router.state();
        let sent = event(&mut router.router);
        router.send(sent, outbox);
        if router.router.state() == before {
            return;
        }
        router.since = now;
        router.second_master = SecondMaster::new(now);
        router.counts.became_master += u64::from(router.leads());
        router.counts.released_master += u64::from(before == State::Master);
        outbox.due.state_changed();
        let name = router.config.name.clone();
        match (router.router.state(), router.master) {
            (State::Master, _) => {
                router.used_mut(vips).addresses.announce_again(now);
                outbox.info(VipNotice::Master(RouterReason::Master(router.router.priority())).of(&name), now);
            }
            (State::Backup, Some((advert, _))) => {
                let why = RouterReason::RouterHas(advert.source, advert.priority);
                outbox.info(VipNotice::BackupBecause(why).of(&name), now);
            }
            (State::Backup, None) => outbox.info(VipNotice::Backup.of(&name), now),
            (State::Init, _) if view.node.is_handing_over() => {}
            (State::Init, _) => outbox
                .warn(VipNotice::Fault(RouterReason::Fault(self.why_fault(at, view, vips))).of(&name), now),
        }
    }

    /// Why the router is ineligible.
    pub(super) fn why_fault(&self, at: usize, view: &View, vips: &Vips) -> Ineligible {
        if view.node.standby {
            return Ineligible::Standby;
        }
        let in_group = |other: &RouterState| {
            Some(Ineligible::Group {
                fault: Box::new(other.fault(view.now)?),
                router: other.config.name.clone(),
            })
        };
        let fault = self.list[at].fault(view.now).or_else(|| self.group_of(at).find_map(in_group));
        let fault = fault.or_else(|| vips.get(self.list[at].id())?.checks(view).placement_exclusion());
        fault.unwrap_or_else(|| {
            let mut own_first = [&self.list[at]].into_iter().chain(self.group_of(at));
            let reason = own_first.find_map(|router| view.node.health.checks.why_ineligible(router.tracks()));
            Ineligible::Reported(reason.unwrap_or_else(|| view.node.health.checks.reason()))
        })
    }
}

impl RouterState {
    /// The checks that count for it. `None`: all except roles.
    pub(crate) fn tracks(&self) -> Option<&[Track]> {
        self.config.track.as_deref()
    }

    /// How fit the node is for it, by that node's checks.
    pub(crate) fn fit(&self, node: NodeId, view: &View) -> Fit {
        Fit::new(view.of(node), self.id(), self.tracks(), Trust::Nothing)
    }

    fn new(config: RouterConfig, now: Instant) -> RouterState {
        RouterState {
            router: Router::new(config.settings.clone()),
            local: Local::new(&config.name, config.announce_refresh),
            interface: Err(Ineligible::UnknownInterface),
            link_down: None,
            primary: None,
            knows_primary: false,
            adopts: None,
            counts: RouterCounts::default(),
            master: None,
            second_master: SecondMaster::new(now),
            since: now,
            rejected: BTreeMap::new(),
            warnings: Vec::new(),
            logged_fault: None,
            last_notified: LastNotified::default(),
            config,
        }
    }

    pub(crate) fn addresses(&self) -> &[std::net::IpAddr] {
        &self.config.addresses
    }

    pub(crate) fn id(&self) -> VipId {
        self.config.vip
    }

    pub(crate) fn rank(&self) -> RouterRank {
        RouterRank {
            priority: (self.router.state() != State::Init).then(|| self.router.priority()),
            address: self.primary,
        }
    }

    /// Returns true if this router is the master.
    pub(crate) fn leads(&self) -> bool {
        self.router.state() == State::Master
    }

    /// Notes the state of the router's interface. See [`Input::Interfaces`](crate::Input::Interfaces).
    pub(crate) fn set_interface(&mut self, state: Result<MacAddr, Ineligible>, now: Instant) {
        if state.is_ok() && self.interface.is_err() {
            self.local.addresses.announce_again(now);
            self.local.forget_failures();
        }
        self.interface = state;
    }

    /// Handles [`Input::LinksDown`](crate::Input::LinksDown). Unlike a VIP, the router is then ineligible: a low priority
    /// would not move it to a backup that does not preempt.
    pub(crate) fn set_link_down(&mut self, why: Option<String>) {
        if why.is_none() && self.link_down.is_some() {
            self.local.forget_failures();
        }
        self.link_down = why.map(Ineligible::Reported);
    }

    /// Handles [`Input::AddressAnswered`](crate::Input::AddressAnswered).
    pub(crate) fn address_answered(&mut self, mac: MacAddr, outbox: &mut Outbox, now: Instant) {
        if self.leads() {
            self.second_master.answered(mac, now);
            self.log_conflict(outbox, now);
        }
    }

    /// The warning that this router and another host are both master. `None`: no other master is known.
    pub(crate) fn conflict(&self, now: Instant) -> Option<Problem> {
        let why = self.second_master.found(now)?.to_string();
        Some(ProblemKind::TwoMasters { vip: &self.config.name, why: &why }.into())
    }

    /// The warning that an interface or the kernel keeps this host from being the master. `None`: neither does.
    pub(crate) fn host_warning(&self, view: &View) -> Option<Problem> {
        let (node, vip) = (&view.node.config.record.name, &self.config.name);
        let own = self.interface.as_ref().err().filter(|why| **why != Ineligible::UnknownInterface);
        if let Some(why) = own.or(self.link_down.as_ref()) {
            return Some(ProblemKind::InterfaceUnusable { vip, why: &why.to_string() }.into());
        }
        let why = self.local.recent_failure(view.now)?.to_string();
        Some(ProblemKind::AddressRefused { node, vip, why: &why }.into())
    }

    fn log_conflict(&self, outbox: &mut Outbox, now: Instant) {
        if let Some(conflict) = self.conflict(now) {
            outbox.warn_once(Notice::Misconfigured(conflict.text), now);
        }
    }

    /// Notes a mistake that an operator should correct.
    fn note_warning(&mut self, text: &str, now: Instant) {
        self.warnings.retain(|(other, at)| other != text && now.since(*at) < WARNING_TTL);
        self.warnings.truncate(MAX_WARNINGS - 1);
        self.warnings.insert(0, (text.to_owned(), now));
    }

    /// The mistakes that an operator should correct.
    pub(crate) fn troubles(&self, now: Instant) -> impl Iterator<Item = &String> {
        self.warnings.iter().filter(move |(_, at)| now.since(*at) < WARNING_TTL).map(|(text, _)| text)
    }

    /// See [`Router::note_stall`].
    pub(crate) fn note_stall(&mut self, now: Instant) {
        self.router.note_stall(now);
    }

    /// See [`Input::Primary`](crate::Input::Primary).
    pub(crate) fn set_primary(&mut self, address: Option<IpAddr>) {
        (self.primary, self.knows_primary) = (address, true);
    }

    /// Stays the master until then, as the previous incarnation was.
    pub(crate) fn resume(&mut self, until: Instant) {
        self.router.inherit(until);
    }

    fn link(&self) -> RouterLink {
        RouterLink {
            is_master: self.leads() || self.adopts == Some(true),
            interval: self.config.settings.interval,
        }
    }

    /// The addresses that follow this router: those of the VIP with the same ID, or its own.
    pub(super) fn used<'a>(&'a self, vips: &'a Vips) -> &'a Local {
        vips.get(self.id()).map_or(&self.local, Vip::local)
    }

    pub(crate) fn used_mut<'a>(&'a mut self, vips: &'a mut Vips) -> &'a mut Local {
        vips.follow_router(self.id(), self.link()).unwrap_or(&mut self.local)
    }

    /// While adverts of another master arrive, VRRP decides: that master gives the VIP up when it is preempted.
    fn is_kept_back(&self, view: &View, vips: &Vips) -> bool {
        let hears_master = self.master.is_some_and(|(advert, at)| view.now.since(at) < advert.interval * 2);
        !hears_master && vips.get(self.id()).is_some_and(|vip| vip.keeps_router_back(view))
    }

    /// Interval at which the end of the addresses is extended: at least one advert interval, because only an advert
    /// extends it. The end is then still two intervals away.
    pub(crate) fn renewal_interval(&self, view: &View) -> Duration {
        view.renewal_interval().max(self.config.settings.interval)
    }

    /// Whether the router is new, and the state or the address of its interface has not arrived.
    pub(super) fn awaits_interface(&self) -> bool {
        match &self.interface {
            Ok(_) => !self.knows_primary,
            Err(why) => *why == Ineligible::UnknownInterface,
        }
    }

    /// Why the router is ineligible, apart from this node's checks. `None`: it is eligible.
    fn fault(&self, now: Instant) -> Option<Ineligible> {
        let why = if self.knows_primary { Ineligible::NoSourceAddress } else { Ineligible::UnknownInterface };
        let no_address = self.primary.is_none().then_some(why);
        let of_own_link = self.interface.clone().err().or(no_address);
        of_own_link.or_else(|| self.link_down.clone()).or_else(|| self.local.recent_failure(now))
    }

    /// The router's priority, without its group. Checks do not change the priority 255, but can make the router
    /// ineligible.
    fn priority(&self, view: &View, vips: &Vips) -> Option<u8> {
        let is_broken = vips.get(self.id()).is_some_and(|vip| {
            vip.local().fault(view.now).is_some() || vip.checks(view).placement_exclusion().is_some()
        });
        if is_broken || self.fault(view.now).is_some() {
            return None;
        }
        let (base, tracks) = (self.config.priority, self.config.track.as_deref());
        let own = Priority(base.min(ADDRESS_OWNER - 1));
        // A check without a result can keep a router that works, but does not start one.
        let trust = if self.router.state() == State::Init && !view.node.is_resuming(view.now) {
            Trust::Nothing
        } else {
            view.node.trust(view.now)
        };
        let effective = view.node.health.priority(own, tracks, trust)?;
        // Nor does it let a backup preempt.
        let waits = self.router.state() != State::Master && view.node.health.checks.awaits_new(tracks);
        Some(match () {
            () if base == ADDRESS_OWNER => base,
            () if waits => 1,
            () => effective.0,
        })
    }

    fn send(&mut self, sent: Option<Send>, outbox: &mut Outbox) {
        if let Some(Send(priority)) = sent {
            self.counts.sent += 1;
            self.counts.leaving_sent += u64::from(priority == LEAVING);
            outbox.push(Action::Vrrp { vip: self.id(), priority });
        }
    }

    /// Logs a fault of a virtual router that has never been backup or master, because its state does not change.
    fn log_fault(&mut self, outbox: &mut Outbox, now: Instant) {
        let is_known =
            |fault: &Ineligible| self.router.state() == State::Init && *fault != Ineligible::UnknownInterface;
        // At the start, an interface is reported before its addresses.
        let is_early = |fault: &Ineligible| {
            *fault == Ineligible::NoSourceAddress && now.since(self.since) < ADDRESS_DELAY
        };
        let fault = self.fault(now).filter(|fault| is_known(fault) && !is_early(fault));
        if std::mem::replace(&mut self.logged_fault, fault.clone()) != fault
            && let Some(fault) = fault
        {
            outbox.warn_once(VipNotice::Fault(RouterReason::Fault(fault)).of(&self.config.name), now);
        }
    }
}
