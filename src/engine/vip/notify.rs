//! Finds out when a VIP changes its state on this node, and asks the daemon to run the hooks for it.
//!
//! As in keepalived, this happens after the change: with the state `owner`, the addresses are installed, and with
//! `backup`, they are removed. [`crate::hooks`] makes sure that each hook gets the newest state.

use super::Vip;
use crate::hooks::{HookState, Kind, StateChange};
use crate::interface::Action;
use crate::node::ShutdownPhase;
use crate::node::health::Trust;
use crate::outbox::Outbox;
use crate::text::reason::{self, Ineligible};
use crate::view::View;

/// What the hooks of one VIP or virtual router were last told. No decision depends on it.
#[derive(Clone, Debug, Default)]
pub(crate) struct LastNotified {
    state: Option<HookState>,
    /// The name of the last owner, and of the one before it. `None`: not known.
    owner: Option<String>,
    previous_owner: Option<String>,
    must_repeat: bool,
}

impl LastNotified {
    pub(crate) fn state(&self) -> Option<HookState> {
        self.state
    }

    /// Lets the hooks run again if this node stays the owner.
    pub(super) fn repeat_owner(&mut self) {
        self.must_repeat = self.state == Some(HookState::Owner);
    }

    pub(crate) fn note_owner(&mut self, owner: String) {
        if self.owner.as_ref() != Some(&owner) {
            self.previous_owner = self.owner.replace(owner);
        }
    }

    /// Notes the present state, which is `None` while the addresses are installed or removed. Returns the state that the
    /// hooks must be told now. `None`: they know it already, or must wait. `awaits_checks`: whether the only fault is
    /// that a check has no result yet.
    pub(crate) fn update(
        &mut self,
        state: Option<HookState>,
        awaits_checks: bool,
        view: &View,
    ) -> Option<HookState> {
        let state =
            if matches!(view.node.shutdown, Some(ShutdownPhase::Done)) { HookState::Stop } else { state? };
        let is_early = state == HookState::Fault
            && self.state.is_none()
            && (view.node.is_in_grace_period(view.now) || awaits_checks);
        if is_early || view.is_witness() || (self.state == Some(state) && !self.must_repeat) {
            return None;
        }
        self.must_repeat = false;
        self.state = Some(state);
        self.state
    }

    /// The old and the new owner, if this node (`me`) now has this state. Empty: not known.
    pub(crate) fn owners(&self, me: &str, state: HookState) -> (String, String) {
        let known = |owner: &Option<String>| owner.clone().unwrap_or_default();
        match (state, self.owner.as_deref() == Some(me)) {
            (HookState::Owner, true) => (known(&self.previous_owner), me.to_owned()),
            (HookState::Owner, false) => (known(&self.owner), me.to_owned()),
            (_, true) => (me.to_owned(), String::new()),
            (_, false) => (known(&self.previous_owner), known(&self.owner)),
        }
    }
}

impl Vip {
    /// What the hooks were last told, and this node's priority, or 0.
    pub(crate) fn state_and_priority(&self, view: &View) -> (Option<HookState>, u8) {
        (self.last_notified.state(), self.checks(view).priority().map_or(0, |priority| priority.0))
    }

    /// Runs the hooks if the state has changed since the last call.
    pub(crate) fn notify(&mut self, view: &View, outbox: &mut Outbox) {
        let state = self.hook_state(view);
        let awaits_checks = state == Some(HookState::Fault)
            && self.last_notified.state().is_none()
            && view.node.health.awaits_results(self.config.tracks())
            && matches!(self.fault(view), Some(Ineligible::Reported(_)));
        let Some(state) = self.last_notified.update(state, awaits_checks, view) else { return };
        let (old_owner, new_owner) = self.last_notified.owners(&view.node.config.record.name, state);
        let reason = match state {
            HookState::Backup if self.is_displaced() => reason::text(&self.interface().err()),
            HookState::Owner | HookState::Backup => self.owner_reason(&self.rank_now(view), view).to_string(),
            HookState::Fault => reason::text(&self.fault(view)),
            HookState::Stop => view.node.why_stop().to_string(),
        };
        outbox.push(Action::Notify(Box::new(StateChange {
            kind: Kind::Vip,
            name: self.config.name.clone(),
            part: state,
            priority: self.checks(view).priority_by_checks().unwrap_or(self.checks(view).base()).0,
            old_owner,
            new_owner,
            epoch: self.held_term().unwrap_or_else(|| self.highest_term(view)).0,
            reason,
        })));
    }

    /// `None`: the state is not known yet, the addresses are just being installed or removed, or they belong to a virtual router,
    /// which has own hooks.
    fn hook_state(&self, view: &View) -> Option<HookState> {
        let addresses = &self.local.addresses;
        if self.is_owned_here() {
            return (addresses.is_held() && !self.has_router()).then_some(HookState::Owner);
        }
        // A check that a reload has added is no fault before it has run.
        let awaits_check = self.checks(view).priority_by_checks().is_none()
            && view
                .node
                .health
                .priority(self.checks(view).base(), self.config.tracks(), Trust::New)
                .is_some();
        if awaits_check || (!addresses.is_absent() && !self.has_router()) {
            None
        } else if view.node.is_handing_over() {
            Some(HookState::Stop)
        } else if self.awaits_interface() {
            None
        } else if self.is_displaced() {
            // A reload is no fault, and only news for the owner's hooks.
            (self.last_notified.state() == Some(HookState::Owner)).then_some(HookState::Backup)
        } else if self.fault(view).is_some() {
            Some(HookState::Fault)
        } else {
            Some(HookState::Backup)
        }
    }

    /// Why this node cannot own the VIP, as the reason of the state `fault`. `None`: it can. Closed ports alone mean `backup`,
    /// because a script that stops a service often only runs for that state.
    fn fault(&self, view: &View) -> Option<Ineligible> {
        if view.node.standby {
            return Some(Ineligible::Standby);
        }
        let checks = &view.node.health.checks;
        let unhealthy = || {
            self.checks(view)
                .priority_by_checks()
                .is_none()
                .then(|| Ineligible::Reported(checks.reason_of(self.config.tracks())))
        };
        self.interface_fault(view)
            .or_else(|| self.link_down())
            .or_else(|| self.local.fault(view.now))
            .or_else(unhealthy)
    }
}
