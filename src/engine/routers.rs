//! The virtual routers of this node.
//!
//! Each one gets its priority and the adverts that arrive for it. Its own adverts are sent, and its addresses follow
//! its state. The virtual routers of a group are master together or not at all.

use super::addresses::{Target, VipAddresses};
use super::health::Track;
use super::hooks::HookState;
use super::notify::LastNotified;
use super::operator::STANDS_BY;
use super::owner::Owner;
use super::time::Instant;
use super::vips::{Broken, still_broken};
use super::vrrp::{ADDRESS_OWNER, Advert, LEAVING, Router, Send, Settings, State};
use super::vrrp_receive::{ReceivedAdvert, RejectReason};
use super::{Action, Engine};
use haclusterd_proto::{MacAddr, Priority, Term, VipId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::ops::{Deref, DerefMut};
use std::str::FromStr;
use std::time::Duration;

/// Time for which a warning is shown after its cause was last seen.
const WARNING_TTL: Duration = Duration::from_secs(15);
const UNKNOWN_INTERFACE: &str = "its interface is not known yet";
/// Maximum number of warnings for one virtual router. Older ones are dropped.
const MAX_WARNINGS: usize = 8;

/// The configuration of a virtual router.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RouterConfig {
    /// ID of the router's addresses. A VIP with the same addresses has the same ID.
    pub vip: VipId,
    /// The name in logs and commands.
    pub name: String,
    /// Virtual router ID, from 1 to 255.
    pub vrid: u8,
    /// Version, interval and preemption.
    pub settings: Settings,
    /// Base priority, from 1 to 254, or 255 if this host owns the addresses itself.
    pub priority: u8,
    /// The addresses in its adverts.
    pub addresses: Vec<IpAddr>,
    /// The other routers, if adverts are sent by unicast. Empty: multicast is used.
    pub peers: Vec<UnicastPeer>,
    /// The group whose routers are master together or not at all.
    pub group: Option<String>,
    /// The checks that count for this router. `None`: all of them.
    pub track: Option<Vec<Track>>,
    /// Interval between two announcements while this router is the master. Zero turns them off.
    pub announce_refresh: Duration,
}

/// A virtual router, its addresses, and what is known of the other routers.
#[derive(Clone, Serialize)]
pub(crate) struct RouterState {
    pub(super) config: RouterConfig,
    pub(super) router: Router,
    pub(super) addresses: VipAddresses,
    /// The interface's hardware address, or why the interface cannot be used.
    interface: Result<MacAddr, String>,
    /// The address from which adverts are sent. `None`: the interface has none.
    primary: Option<IpAddr>,
    /// The kernel has refused the addresses.
    pub(super) broken: Option<Broken>,
    /// The last accepted advert of another router, and when it arrived.
    pub(super) master: Option<(Advert, Instant)>,
    /// Since when the router has its present state.
    pub(super) since: Instant,
    /// Number of rejected adverts.
    rejected: BTreeMap<RejectReason, u64>,
    /// Mistakes that an operator should correct, and when each was last seen.
    warnings: Vec<(String, Instant)>,
    /// The fault that was last logged.
    logged_fault: Option<String>,
    #[serde(skip)] // decisions do not depend on it
    pub(super) last_notified: LastNotified,
}

/// Another router with the same VRID. It is written as in keepalived: `10.0.0.12 min_ttl 254`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnicastPeer {
    /// The router's own address.
    pub addr: IpAddr,
    /// Minimum TTL or hop limit of its adverts when they arrive. 255: no router is in between (RFC 5082).
    pub min_ttl: u8,
    /// Maximum TTL or hop limit of its adverts when they arrive.
    pub max_ttl: u8,
}

impl FromStr for UnicastPeer {
    type Err = ();

    fn from_str(text: &str) -> Result<UnicastPeer, ()> {
        let mut words = text.split_whitespace();
        let addr = words.next().and_then(|addr| addr.parse().ok()).ok_or(())?;
        let mut peer = UnicastPeer { addr, min_ttl: 0, max_ttl: u8::MAX };
        while let Some(key) = words.next() {
            let limit = words.next().and_then(|limit| limit.parse().ok()).ok_or(())?;
            match key {
                "min_ttl" => peer.min_ttl = limit,
                "max_ttl" => peer.max_ttl = limit,
                _ => return Err(()),
            }
        }
        (peer.min_ttl <= peer.max_ttl).then_some(peer).ok_or(())
    }
}

impl fmt::Display for UnicastPeer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.addr)?;
        if self.min_ttl > 0 {
            write!(f, " min_ttl {}", self.min_ttl)?;
        }
        if self.max_ttl < u8::MAX {
            write!(f, " max_ttl {}", self.max_ttl)?;
        }
        Ok(())
    }
}

/// All virtual routers, in the order of the configuration. Use it like a slice of [`RouterState`].
#[derive(Clone, Serialize)]
pub(crate) struct VirtualRouters {
    list: Vec<RouterState>,
    /// The last hook state of each group.
    #[serde(skip)] // no decision depends on it
    pub(super) groups: BTreeMap<String, HookState>,
}

impl Deref for VirtualRouters {
    type Target = [RouterState];

    fn deref(&self) -> &[RouterState] {
        &self.list
    }
}

impl DerefMut for VirtualRouters {
    fn deref_mut(&mut self) -> &mut [RouterState] {
        &mut self.list
    }
}

impl VirtualRouters {
    pub fn new(configs: &[RouterConfig], now: Instant) -> VirtualRouters {
        let list = configs.iter().map(|config| RouterState::new(config.clone(), now)).collect();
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
    pub fn continued(&self, configs: &[RouterConfig]) -> BTreeMap<VipId, VipId> {
        let ids = |next: &RouterConfig| {
            let router = &self.list[Self::predecessor(&self.list, next)?];
            let is_settled = router.addresses.is_held() || router.addresses.is_absent();
            is_settled.then_some((router.id(), next.vip))
        };
        configs.iter().filter_map(ids).collect()
    }

    /// Changes the configuration. A router that keeps its VRID, and its addresses or its name, keeps its state. Returns the last adverts of the others: the VIP
    /// and the priority.
    pub fn reconfigure(&mut self, configs: &[RouterConfig], now: Instant) -> Vec<(VipId, u8)> {
        let mut old = std::mem::take(&mut self.list);
        for config in configs {
            let known = Self::predecessor(&old, config).map(|at| old.swap_remove(at));
            let state = match known {
                Some(mut router) => {
                    router.router.configure(config.settings.clone());
                    router.config = config.clone();
                    router
                }
                None => RouterState::new(config.clone(), now),
            };
            self.list.push(state);
        }
        let last_advert = |mut router: RouterState| {
            let Send(priority) = router.router.stop()?;
            Some((router.id(), priority))
        };
        old.into_iter().filter_map(last_advert).collect()
    }

    /// The virtual router with the same addresses as the VIP.
    pub fn get(&self, vip: VipId) -> Option<&RouterState> {
        self.list.iter().find(|router| router.id() == vip)
    }

    /// The router's position in the list.
    pub fn position_of(&self, vip: VipId) -> Option<usize> {
        self.list.iter().position(|router| router.id() == vip)
    }

    /// See [`Input::Primary`](super::Input::Primary).
    pub fn set_primary(&mut self, vip: VipId, address: Option<IpAddr>) {
        if let Some(at) = self.position_of(vip) {
            self.list[at].primary = address;
        }
    }

    /// The router and the others of its group.
    pub fn group_of(&self, at: usize) -> impl Iterator<Item = &RouterState> {
        let group = &self.list[at].config.group;
        // If there are hundreds of virtual routers, it would take too long to compare each one with all others.
        let range = if group.is_some() { 0..self.list.len() } else { at..at + 1 };
        self.list[range].iter().filter(move |other| other.config.group == *group)
    }

    /// When [`Engine::run_routers`] must be called again.
    pub fn deadline(&self) -> Option<Instant> {
        let due = |router: &RouterState| [router.router.deadline(), router.addresses.deadline()];
        self.list.iter().flat_map(due).flatten().min()
    }

    /// Number of rejected adverts by reason. Empty if there are no virtual routers.
    pub fn rejected_adverts(&self) -> BTreeMap<RejectReason, u64> {
        let mut all = match self.list.is_empty() {
            true => BTreeMap::new(),
            false => RejectReason::ALL.map(|why| (why, 0)).into(),
        };
        for (why, count) in self.list.iter().flat_map(|router| &router.rejected) {
            *all.entry(*why).or_default() += count;
        }
        all
    }
}

impl RouterState {
    pub(super) fn new(config: RouterConfig, now: Instant) -> RouterState {
        RouterState {
            router: Router::new(config.settings.clone()),
            addresses: VipAddresses::new(config.announce_refresh),
            interface: Err(UNKNOWN_INTERFACE.into()),
            primary: None,
            broken: None,
            master: None,
            since: now,
            rejected: BTreeMap::new(),
            warnings: Vec::new(),
            logged_fault: None,
            last_notified: LastNotified::default(),
            config,
        }
    }

    pub(super) fn id(&self) -> VipId {
        self.config.vip
    }

    /// Returns true if this router is the master.
    pub(super) fn leads(&self) -> bool {
        self.router.state() == State::Master
    }

    /// Notes the state of the router's interface. See [`Input::Interfaces`](super::Input::Interfaces).
    pub(super) fn set_interface(&mut self, state: Result<MacAddr, String>, now: Instant) {
        if state.is_ok() && self.interface.is_err() {
            self.addresses.announce_again(now);
        }
        self.interface = state;
    }

    /// Notes a mistake that an operator should correct.
    fn note_warning(&mut self, text: &str, now: Instant) {
        self.warnings.retain(|(other, at)| other != text && now.since(*at) < WARNING_TTL);
        self.warnings.truncate(MAX_WARNINGS - 1);
        self.warnings.insert(0, (text.to_owned(), now));
    }

    /// The mistakes that an operator should correct.
    pub(super) fn troubles(&self, now: Instant) -> impl Iterator<Item = &String> {
        self.warnings.iter().filter(move |(_, at)| now.since(*at) < WARNING_TTL).map(|(text, _)| text)
    }

    /// Interval at which the end of the addresses is extended: at least one advert interval, because only an advert
    /// extends it. The end is then still two intervals away.
    pub(super) fn renewal_interval(&self, vip_interval: Duration) -> Duration {
        vip_interval.max(self.config.settings.interval)
    }

    /// Why the router is ineligible, apart from this node's checks. `None`: it is eligible.
    pub(super) fn fault(&self, now: Instant) -> Option<String> {
        let no_address =
            self.primary.is_none().then(|| "its interface has no address to send adverts from".to_owned());
        self.interface
            .as_ref()
            .err()
            .cloned()
            .or(no_address)
            .or_else(|| still_broken(self.broken.as_ref(), now))
    }
}

impl Engine {
    /// Processes an advert for a virtual router of this node.
    pub(super) fn vrrp(&mut self, heard: &ReceivedAdvert, now: Instant) {
        let Some(at) = self.routers.position_of(heard.vip) else { return };
        let verdict = self.routers[at].config.validate(heard);
        if let Some(text) = self.routers[at].config.misconfiguration(heard, verdict) {
            self.routers[at].note_warning(&text, now);
            self.outbox.warn_once(text, now);
        }
        let router = &mut self.routers[at];
        if let Err(why) = verdict {
            *router.rejected.entry(why).or_default() += 1;
            return;
        }
        let advert = Advert { source: heard.source, priority: heard.priority, interval: heard.interval };
        router.master = (advert.priority != LEAVING).then_some((advert, now));
        let before = router.router.state();
        let sent = router.router.heard(&advert, router.primary, now);
        let stays_master = before == State::Master && router.leads();
        self.send_vrrp(at, sent);
        self.log_state_change(at, before, now);
        if stays_master {
            // Clients may still send to the other master.
            self.announce_router(heard.vip, now);
        }
    }

    fn announce_router(&mut self, id: VipId, now: Instant) {
        if let Some(local_vip) = self.local_vip(id) {
            local_vip.addresses.announce_again(now);
        }
    }

    /// Lets each virtual router do what is due, and updates its addresses.
    pub(super) fn run_routers(&mut self, now: Instant) {
        for at in 0..self.routers.len() {
            let before = self.routers[at].router.state();
            let priority = self.router_priority(at, now);
            let sent = self.routers[at].router.set_priority(priority, now);
            self.send_vrrp(at, sent);
            self.log_state_change(at, before, now);
        }
        (0..self.routers.len()).for_each(|at| self.log_fault(at, now));
        // All routers are asked before the first one changes its state.
        let wants = |router: &RouterState| router.router.wants(now) && !self.peer_owns_vip(router, now);
        let all_want = |at| self.routers.group_of(at).all(wants);
        let may: Vec<bool> = (0..self.routers.len()).map(all_want).collect();
        for (at, may) in may.into_iter().enumerate() {
            let before = self.routers[at].router.state();
            let sent = self.routers[at].router.expire(may, now);
            self.send_vrrp(at, sent);
            self.log_state_change(at, before, now);
        }
        self.sync_groups(now);
        let vip_interval = self.renewal_interval();
        for at in 0..self.routers.len() {
            let router = &self.routers[at];
            let (id, until) = (router.id(), router.router.until());
            let interval = router.renewal_interval(vip_interval);
            let vip = self.vips.get_mut(id).map(|vip| &mut vip.addresses);
            let addresses = vip.unwrap_or(&mut self.routers[at].addresses);
            let actions = addresses.follow(until.map_or(Target::Gone, Target::Held), interval, now);
            self.outbox.change_addresses(id, Term::default(), Duration::ZERO, actions);
        }
        self.outbox.extend_fence();
    }

    /// Logs a fault of a virtual router that has never been backup or master: its state does not change, so
    /// [`Engine::log_state_change`] does not log it.
    fn log_fault(&mut self, at: usize, now: Instant) {
        let router = &self.routers[at];
        let known = |fault: &String| router.router.state() == State::Init && fault != UNKNOWN_INTERFACE;
        let fault = router.fault(now).filter(known);
        if router.logged_fault == fault {
            return;
        }
        let name = router.config.name.clone();
        self.routers[at].logged_fault.clone_from(&fault);
        if let Some(fault) = fault {
            self.outbox.warn_once(format!("{name}: fault: {fault}"), now);
        }
    }

    /// Returns true if another node of the cluster owns the VIP with the same addresses.
    ///
    /// While a VIP moves from VRRP to the cluster, it has both. VRRP decides until the VIP has an owner in the
    /// cluster. From then on, no virtual router takes it from that owner, even if the owner no longer sends VRRP
    /// adverts.
    fn peer_owns_vip(&self, router: &RouterState, now: Instant) -> bool {
        matches!(self.owner(router.id(), now), Owner::Peer(_))
    }

    /// The router's priority. `None`: it is ineligible, or another router of its group is.
    fn router_priority(&self, at: usize, now: Instant) -> Option<u8> {
        let own =
            self.priority_of(&self.routers[at], now).filter(|_| self.shutdown.is_none() && !self.standby);
        own.filter(|_| self.routers.group_of(at).all(|other| self.priority_of(other, now).is_some()))
    }

    /// The router's priority, without its group. Checks do not change the priority 255, but can make the router
    /// ineligible.
    fn priority_of(&self, router: &RouterState, now: Instant) -> Option<u8> {
        let base = router.config.priority;
        let own = if base == ADDRESS_OWNER { 254 } else { base };
        let broken =
            self.vips.get(router.id()).and_then(|vip| vip.broken_reason(now)).or_else(|| router.fault(now));
        let tracks = router.config.track.as_deref();
        let effective = self.health.effective_priority(Priority(own), tracks, self.is_resuming(now));
        let effective = effective.filter(|_| broken.is_none())?;
        Some(if base == ADDRESS_OWNER { base } else { effective.0 })
    }

    /// Makes all routers of a group backup, once one of them is no longer the master.
    fn sync_groups(&mut self, now: Instant) {
        for at in 0..self.routers.len() {
            let is_not_master = |other: &RouterState| !other.leads() || self.peer_owns_vip(other, now);
            if self.routers.group_of(at).any(is_not_master)
                && self.routers[at].router.state() == State::Master
            {
                self.routers[at].router.yield_now(now);
                self.log_state_change(at, State::Master, now);
            }
        }
    }

    fn send_vrrp(&mut self, at: usize, sent: Option<Send>) {
        if let Some(Send(priority)) = sent {
            self.outbox.push(Action::Vrrp { vip: self.routers[at].id(), priority });
        }
    }

    /// Logs a change of the router's state, and announces the addresses of a new master.
    fn log_state_change(&mut self, at: usize, before: State, now: Instant) {
        let router = &mut self.routers[at];
        let after = router.router.state();
        if before == after {
            return;
        }
        router.since = now;
        let name = router.config.name.clone();
        match after {
            State::Master => {
                let (id, priority) = (router.id(), router.router.priority());
                self.announce_router(id, now);
                self.outbox.info(format!("{name}: master, priority {priority}"), now);
            }
            State::Backup => {
                let who = router.master.map_or(String::new(), |(advert, _)| {
                    format!(": {} has priority {}", advert.source, advert.priority)
                });
                self.outbox.info(format!("{name}: backup{who}"), now);
            }
            State::Init if self.shutdown.is_some() => {}
            State::Init => {
                let why = self.why_fault(at, now);
                self.outbox.warn(format!("{name}: fault: {why}"), now);
            }
        }
    }

    /// Why the router is ineligible.
    pub(super) fn why_fault(&self, at: usize, now: Instant) -> String {
        if self.standby {
            return STANDS_BY.into();
        }
        let own = self.routers[at].fault(now);
        let other = || {
            let unhealthy = self.routers.group_of(at).find(|other| other.fault(now).is_some())?;
            Some(format!("{} in the same group: {}", unhealthy.config.name, unhealthy.fault(now)?))
        };
        own.or_else(other).unwrap_or_else(|| self.health.checks.reason())
    }
}
