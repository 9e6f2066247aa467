//! A VIP on this host: its interface, what the kernel answers about its addresses, and what follows from a failure.

use super::Vip;
use crate::addresses::VipAddresses;
use crate::outbox::Outbox;
use crate::text::event::VipNotice;
use crate::text::reason::Ineligible;
use crate::time::Instant;
use crate::time::schedule::Next;
use crate::view::View;
use haclusterd_proto::{MacAddr, Role};
use serde::Serialize;
use std::time::Duration;

/// K1: delay before a node tries again to install a VIP whose addresses its kernel refused.
const INSTALL_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// K1: after a node's kernel refused a VIP, another owner returns the VIP to this node after this delay at the earliest.
/// Each further refusal in a row doubles the delay, because every switchover cuts the clients' connections.
const RETURN_DELAY: Duration = Duration::from_secs(60);
const MAX_RETURN_DELAY: Duration = Duration::from_secs(3600);
/// G8: the ports of a restarted switch return within this time of each other. A VRRP backup waits longer.
const PORT_SPREAD: Duration = Duration::from_secs(2);

/// The addresses of a VIP or a virtual router on this host.
#[derive(Clone, Serialize)]
pub(crate) struct Local {
    #[serde(skip)] // only for the log
    name: String,
    pub addresses: VipAddresses,
    /// The last failure to serve them. `None`: there was none since the last success.
    broken: Option<Broken>,
}

/// This node could not serve a VIP, because its kernel refused the addresses.
#[derive(Clone, Serialize)]
struct Broken {
    #[serde(skip)] // in the model, only the kernel causes failures
    reason: Ineligible,
    /// Number of failures since the last success, including this one.
    failures: u32,
    /// When this node may try again, if the VIP has no owner.
    retry_at: Instant,
    /// When another owner may return the VIP to this node.
    ready_at: Instant,
}

impl Local {
    /// `refresh`: see [`VipAddresses::new`].
    pub(crate) fn new(name: &str, refresh: Duration) -> Local {
        Local { name: name.to_owned(), addresses: VipAddresses::new(refresh), broken: None }
    }

    pub(crate) fn reconfigure(&mut self, name: &str, refresh: Duration) {
        name.clone_into(&mut self.name);
        self.addresses.set_refresh(refresh);
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Takes the addresses away, for [`Local::put_addresses`] after a reload. `None`: they are not on this host.
    pub(crate) fn take_addresses(&mut self) -> Option<VipAddresses> {
        let absent = VipAddresses::new(self.addresses.refresh());
        (!self.addresses.is_absent()).then(|| std::mem::replace(&mut self.addresses, absent))
    }

    pub(crate) fn put_addresses(&mut self, mut addresses: VipAddresses) {
        addresses.set_refresh(self.addresses.refresh());
        addresses.shorten(); // the new configuration may have a shorter lease
        self.addresses = addresses;
    }

    /// Handles [`Input::Installed`](crate::Input::Installed). Returns true if the addresses have just been added.
    /// `interval`: when they must be renewed.
    pub(crate) fn installed(
        &mut self,
        result: Result<(), String>,
        interval: Duration,
        outbox: &mut Outbox,
        now: Instant,
    ) -> bool {
        let is_new = self.addresses.installed(result.is_ok(), interval, now);
        match result.map_err(Ineligible::Reported) {
            Ok(()) => self.forget_failures(),
            Err(reason) => {
                if !self.addresses.is_held() {
                    self.note_failure(reason.clone(), now);
                }
                outbox.warn_once(VipNotice::Problem(reason).of(&self.name), now);
            }
        }
        is_new
    }

    /// Handles [`Input::Removed`](crate::Input::Removed).
    pub(crate) fn removed(&mut self, result: Result<(), String>, outbox: &mut Outbox, now: Instant) {
        self.addresses.removed(result.is_ok(), now);
        if let Err(reason) = result {
            outbox.warn_once(VipNotice::Problem(Ineligible::Reported(reason)).of(&self.name), now);
        }
    }

    /// Handles [`Input::AddressLost`](crate::Input::AddressLost): the address is added again.
    pub(crate) fn lost(&mut self, outbox: &mut Outbox, now: Instant) {
        if self.addresses.lost(now) {
            outbox.warn_once(VipNotice::AddressLost.of(&self.name), now);
        }
    }

    fn note_failure(&mut self, reason: Ineligible, now: Instant) {
        let failures = self.broken.as_ref().map_or(0, |broken| broken.failures) + 1;
        let doubled = RETURN_DELAY * 2u32.saturating_pow(failures.min(10) - 1);
        let ready_at = now + doubled.min(MAX_RETURN_DELAY);
        self.broken = Some(Broken { reason, failures, retry_at: now + INSTALL_RETRY_INTERVAL, ready_at });
    }

    pub(crate) fn forget_failures(&mut self) {
        self.broken = None;
    }

    /// `None`: there was none since the last success.
    pub(super) fn last_failure(&self) -> Option<Ineligible> {
        self.broken.as_ref().map(|broken| broken.reason.clone())
    }

    /// Why the addresses cannot be installed yet after a failure. `None`: this node may try.
    pub(crate) fn recent_failure(&self, now: Instant) -> Option<Ineligible> {
        self.broken.as_ref().filter(|broken| now < broken.retry_at).map(|broken| broken.reason.clone())
    }

    /// Why this host cannot serve the addresses now, although its checks may pass. `None`: it can.
    pub(crate) fn fault(&self, now: Instant) -> Option<Ineligible> {
        self.recent_failure(now).or(self.addresses.is_stuck().then_some(Ineligible::Stuck))
    }

    /// K1, K3: whether another owner may hand the VIP over to this node.
    pub(super) fn accepts_handover(&self, now: Instant) -> bool {
        !self.addresses.is_stuck() && self.broken.as_ref().is_none_or(|broken| now >= broken.ready_at)
    }

    /// When the addresses are due, or the last failure loses an effect. A virtual router schedules its addresses itself.
    pub(super) fn next(&self, has_router: bool, now: Instant) -> Next {
        let (retry_at, ready_at) =
            self.broken.as_ref().map(|broken| (broken.retry_at, broken.ready_at)).unzip();
        let recovery = Next::changes(&[retry_at, ready_at], now);
        if has_router {
            return recovery;
        }
        recovery
            .min(Next::urgent(self.addresses.next_step(), now))
            .min(Next::routine(self.addresses.next_renewal(), now))
    }
}

/// The VIP's interface.
#[derive(Clone)]
pub(super) struct Interface {
    /// Its hardware address, or why it cannot be used.
    state: Result<MacAddr, Ineligible>,
    /// The daemon has reported the state since the start, or since the VIP was moved by a reload.
    is_reported: bool,
    /// Why a further interface of its addresses or routes cannot be used. `None`: all can.
    link_down: Option<Ineligible>,
}

impl Default for Interface {
    fn default() -> Interface {
        Interface { state: Err(Ineligible::UnknownInterface), is_reported: false, link_down: None }
    }
}

impl Interface {
    /// Its hardware address. `None`: it cannot be used.
    pub(crate) fn mac(&self) -> Option<MacAddr> {
        self.state.as_ref().ok().copied()
    }
}

impl Vip {
    /// The hardware address of the VIP's interface, or why it cannot be used.
    pub(crate) fn interface(&self) -> Result<MacAddr, Ineligible> {
        self.interface.state.clone()
    }

    /// Whether only routes lead to the VIP, because it is in a cloud or on the loopback interface.
    pub(crate) fn is_routed(&self) -> bool {
        self.config.cloud.is_some() || self.interface.mac() == Some(MacAddr::ZERO)
    }

    /// Whether the daemon has reported that the interface cannot be used.
    pub(crate) fn has_interface_failed(&self) -> bool {
        self.interface.is_reported && self.interface.state.is_err()
    }

    /// Whether the VIP is new, and the state of its interface has not arrived.
    pub(super) fn awaits_interface(&self) -> bool {
        self.interface.state == Err(Ineligible::UnknownInterface)
    }

    /// Whether a reload is about to remove the VIP, or to move it. See [`Vip::displace`].
    pub(super) fn is_displaced(&self) -> bool {
        !self.interface.is_reported && !self.awaits_interface()
    }

    /// Why the VIP's interface cannot be used. `None`: it can, or the previous incarnation could.
    pub(super) fn interface_fault(&self, view: &View) -> Option<Ineligible> {
        if self.resumed && !self.interface.is_reported && view.node.is_resuming(view.now) {
            return None;
        }
        self.interface().err()
    }

    /// Notes the state of the interface, and logs it if it has changed.
    pub(crate) fn set_interface(
        &mut self,
        state: Result<MacAddr, Ineligible>,
        view: &View,
        outbox: &mut Outbox,
    ) {
        // G8: the previous owner may still have connections, and get its link back in a moment.
        let was_backup = self.ownership.last_owner().is_some() && !self.leftovers.is_kept();
        if state.is_ok() && self.has_interface_failed() && was_backup {
            self.candidacy.postpone(view.now + PORT_SPREAD);
        }

        self.interface.is_reported = true;
        if std::mem::replace(&mut self.interface.state, state) == self.interface.state {
            return;
        }
        let notice = self.interface().map_or_else(VipNotice::Problem, |_| VipNotice::InterfaceUsable);
        if self.interface.state.is_ok() {
            self.local.addresses.announce_again(view.now);
        }
        self.local.forget_failures();
        self.reachability.unblock();
        // The first advert with a new VIP has just told the members that this node is no candidate.
        if self.advertised_priority(view).is_some() {
            outbox.due.members_must_know();
        }
        if view.node.config.record.role == Role::Member {
            outbox.info(notice.of(self.name()), view.now);
        }
    }

    /// Why a further interface of its addresses or routes cannot be used. This node then ranks as an unhealthy one. It
    /// stays a candidate, because all nodes may have lost that network.
    pub(crate) fn link_down(&self) -> Option<Ineligible> {
        self.interface.link_down.clone()
    }

    /// Handles [`Input::LinksDown`](crate::Input::LinksDown).
    pub(crate) fn set_link_down(&mut self, why: Option<String>, outbox: &mut Outbox, now: Instant) {
        let why = why.map(Ineligible::Reported);
        if std::mem::replace(&mut self.interface.link_down, why.clone()) != why {
            outbox.info(why.map_or(VipNotice::InterfaceUsable, VipNotice::Problem).of(self.name()), now);
            outbox.due.members_must_know();
        }
    }

    /// Called after the interface was reported as unusable because a reload moves the VIP. That does not count as a
    /// failure of this node.
    pub(crate) fn displace(&mut self) {
        self.interface.is_reported = false;
        self.resumed = false;
        // Any node may get the VIP in its new place, and must be able to hand it over if clients do not reach it there.
        self.reachability.forgive();
    }

    /// Handles [`Input::AddressAnswered`](crate::Input::AddressAnswered).
    pub(crate) fn address_answered(&mut self, mac: MacAddr, view: &View, outbox: &mut Outbox) {
        if self.conflicts.overruled.contains(mac, view.now)
            && view.election.member_of(mac, view.now).is_none()
        {
            let is_fresh = self.pin.is_fresh(view.now);
            return self.conflicts.overruled_host_answered(mac, is_fresh, &self.facts(view), view, outbox);
        }
        self.conflicts.answered(mac, view.now);
        if self.held_term().is_some() && view.other_voter_is_suspect() {
            let is_other_voter = view.election.member_of(mac, view.now) == view.election.voters.other();
            self.tenure.answered(is_other_voter, view.now);
        }
        if self.has_router() {
            return;
        }

        self.conflicts.note_if_unexpected(mac, &self.ownership, view, outbox);

        // C2: a member without a lease stops by itself, but may have drawn the neighbors. Two voters have P7 and P8.
        let is_late_member = view.election.member_of(mac, view.now).is_some() && !view.needs_no_grants();
        let is_conflict = self.conflicts.report(&self.config.name, &self.ownership, view, outbox);
        if (is_conflict || is_late_member) && self.is_owned_here() && self.conflicts.admit_defense(view.now) {
            self.local.addresses.announce_again(view.now); // RFC 5227 2.4 (c): an owner defends its address
        }
    }

    /// Handles [`Input::Installed`](crate::Input::Installed).
    pub(crate) fn installed(&mut self, result: Result<(), String>, view: &View, outbox: &mut Outbox) {
        let interval = self.with_router_interval(view.renewal_interval() + self.slack(view));
        if self.local.installed(result, interval, outbox, view.now) && self.is_owned_here() {
            self.leftovers.share_again();
        }
    }

    /// Handles [`Input::Removed`](crate::Input::Removed).
    pub(crate) fn removed(&mut self, result: Result<(), String>, outbox: &mut Outbox, now: Instant) {
        if result.is_err() {
            self.leftovers.cancel();
        }
        self.local.removed(result, outbox, now);
    }
}
