//! Which VIPs must be checked after an input, so that a call of `handle` without news costs the same for one VIP and for a thousand.
//!
//! All VIPs are checked if anything that they all depend on has changed ([`SharedConditions`]). A single VIP is checked if an input concerns
//! it, or at its own deadline. If only leases were renewed, one action extends the fence for all VIPs.

use super::Engine;
use super::address_probe::Need;
use super::candidacy::{Conditions, Phase};
use super::eligibility::STARTUP_TIMEOUT;
use super::notify::STARTUP_GRACE_PERIOD;
use super::operator::Pin;
use super::pace::Pace;
use super::time::Instant;
use super::vips::{Broken, VipState};
use haclusterd_proto::cluster::{Step, VoterSetId};
use haclusterd_proto::control::Mode;
use haclusterd_proto::{Priority, VipId};
use serde::Serialize;
use std::time::Duration;

/// Routine work waits at most this long for the next regular advert: a little more than the interval of the default profile.
const MAX_ROUTINE_DELAY: Duration = Duration::from_millis(110);
/// If an advert changes more bids than this, the check of their VIPs waits for [`MANY_BIDS_DELAY`] at most.
const MANY_BIDS: usize = 256;
/// In a large handover, the voters report within this time that the VIPs are free. That causes a check anyway, and one check of so many
/// VIPs takes about as long.
const MANY_BIDS_DELAY: Duration = Duration::from_millis(3);

/// Everything on which all VIPs depend, in a form that is quick to compare.
#[derive(Clone, Default, PartialEq, Eq, Serialize)]
pub(super) struct SharedConditions {
    voters: VoterSetId,
    /// This node's priority after its checks. `None`: they forbid it to own a VIP.
    pub effective_priority: Option<Priority>,
    unhealthy: bool,
    held_down: bool,
    is_stopping: bool,
    standby: bool,
    /// Whether [`STARTUP_GRACE_PERIOD`] and [`STARTUP_TIMEOUT`] still last.
    starting: [bool; 2],
    /// One bit for each voter: whether it accepts this node's adverts.
    contacts: u8,
    /// One byte for each peer: whether it is alive, has left, is unhealthy and is in hold-down.
    peers: Vec<u8>,
}

impl Engine {
    /// Updates what all VIPs depend on. If it has changed, all VIPs must be checked.
    pub(super) fn refresh_conditions(&mut self, now: Instant) {
        let (voters, members) = (self.election.voters.stamp(), self.election.peers.len());
        if self.vips.shared.voters != voters || self.vips.shared.peers.len() != members {
            self.election.set_paces(self.pacing.pace == Pace::Spare, now);
            self.vips.set_probe_intervals(members);
        }
        let mut shared = std::mem::take(&mut self.vips.spare);
        shared.peers.clear();
        shared.peers.extend(self.election.peers.iter().map(|(_, peer)| {
            let alive = peer.alive(&self.election.timers, now);
            let bits = [alive, peer.left(), peer.is_unhealthy(), !peer.held_down(now).is_zero()];
            bits.iter().fold(0, |byte, bit| byte << 1 | u8::from(*bit))
        }));
        shared.voters = self.election.voters.stamp();
        shared.effective_priority = self.effective_priority(now);
        shared.unhealthy = self.is_unhealthy(self.me());
        shared.held_down = !self.health.hold_down.left(now).is_zero();
        shared.is_stopping = self.shutdown.is_some();
        shared.standby = self.standby;
        shared.starting = [STARTUP_GRACE_PERIOD, STARTUP_TIMEOUT].map(|wait| now < self.started + wait);
        shared.contacts = self.election.lease.contact_bits(now);
        if shared != self.vips.shared {
            self.due.all_vips_changed();
        }
        if shared.unhealthy != self.vips.shared.unhealthy {
            self.due.members_must_know_soon();
        }
        self.vips.spare = std::mem::replace(&mut self.vips.shared, shared);
        if self.due.must_check_all() {
            let is_usable = |vip: &VipState| vip.interface.is_ok() || !vip.interface_reported;
            let checks_pass = self.effective_priority(now).is_some() && !self.is_unhealthy(self.me());
            self.health.set_healthy(checks_pass && self.vips.iter().all(is_usable));
        }
    }

    /// Whether [`SharedConditions`] contains everything that all VIPs depend on. With a single voter, in two-node mode and with virtual routers,
    /// VIPs also depend on other things, so all are checked in every call.
    pub(super) fn uses_shared_conditions(&self) -> bool {
        self.election.voters.mode() == Mode::Quorum
            && self.election.voters.step() != Step::Prepare
            && self.routers.is_empty()
    }

    /// Makes `reconcile` check this VIP in the present call.
    pub(super) fn schedule_vip(&mut self, vip: VipId, now: Instant) {
        if let Some(vip) = self.vips.get_mut(vip) {
            self.due.vip_changed(vip, now);
        }
    }

    /// Makes `reconcile` check the VIPs for which another node has new bids.
    pub(super) fn bids_changed(&mut self, ids: Vec<VipId>, now: Instant) {
        let at = if ids.len() > MANY_BIDS { now + MANY_BIDS_DELAY } else { now };
        for id in ids {
            if let Some(vip) = self.vips.get_mut(id) {
                self.due.check_vip_by(vip, at);
            }
        }
    }

    /// Makes `reconcile` check this VIP if a voter's new verdict matters: this node owns the VIP, a majority has granted it, or it has become
    /// free and this node may request it.
    pub(super) fn verdict_changed(&mut self, id: VipId, now: Instant) {
        let Some(at) = self.vips.position_of(id) else { return };
        let vip = &self.vips[at];
        let concerns_lease = match vip.candidacy.phase() {
            Phase::Idle => false,
            Phase::Requesting { .. } => self.election.lease.expiry(id, now).is_some(),
            Phase::Owner { .. } | Phase::Releasing { .. } => true,
        };
        let is_free = self.is_free(vip, now);
        if concerns_lease || is_free && vip.free_since.is_none() && self.may_own_any() {
            return self.due.vip_changed(&mut self.vips[at], now);
        }
        // No request follows from this change of `free_since`.
        self.vips[at].free_since = is_free.then(|| vip.free_since.unwrap_or(now));
    }

    /// False: this node requests no VIP, whether or not it is free.
    fn may_own_any(&self) -> bool {
        !(self.is_witness() || self.standby || self.shutdown.is_some())
    }

    /// Makes `reconcile` check the owned VIPs whose leases were last extended more than an advert interval ago. While requests or verdicts
    /// change, one action cannot extend them all.
    pub(super) fn schedule_renewals(&mut self, now: Instant) {
        let timers = self.election.timers;
        let is_old = |until: Instant| until + timers.advert < now + timers.holder();
        for vip in self.vips.iter_mut().filter(|vip| vip.lease_deadline.is_some_and(is_old)) {
            self.due.vip_changed(vip, now);
        }
    }

    /// Makes `reconcile` check the VIPs that have routine work. Called before each regular advert, so that the host wakes up once for both.
    pub(super) fn schedule_routine_work(&mut self, now: Instant) {
        for vip in self.vips.iter_mut().filter(|vip| vip.routine_at.is_some_and(|at| at <= now)) {
            self.due.vip_changed(vip, now);
        }
    }

    /// Sets when the VIP must be checked again although nothing has changed.
    pub(super) fn schedule_next_check(&mut self, at: usize, conditions: &Conditions, now: Instant) {
        let vip = &self.vips[at];
        let need = self.probe_need(vip, now);
        let owns = vip.is_owned_here();
        let calls_cloud = vip.config.cloud.is_some() && (owns || !self.is_witness());
        // When each kind of work is due, and whether it is urgent.
        let work = [
            (vip.candidacy.deadline(conditions).filter(|_| !owns), true),
            (vip.addresses.next_step(), true),
            (vip.addresses.next_renewal(), false),
            (vip.prober.next_probe(need), need == Need::Take),
            (Some(vip.observations.deadline()), vip.observations.has_failed()),
            (self.finishing_deadline(vip), true),
            (calls_cloud.then(|| vip.cloud.calls.deadline(self.election.timers.advert, now)), true),
        ];
        // Work that has become due during this check is routine work too, so that it is not forgotten.
        let routine = work.iter().filter_map(|(at, is_urgent)| at.filter(|at| !is_urgent || *at <= now));
        let routine_at = routine.min();
        let urgent = work.iter().filter_map(|(at, is_urgent)| at.filter(|_| *is_urgent));
        // The conditions change at these times. Those in the past have had their effect.
        let changes = [
            vip.candidacy.postponed_until(),
            vip.prober.forgets(),
            vip.broken.as_ref().map(Broken::retry_at),
            vip.broken.as_ref().map(Broken::ready_at),
            vip.better_candidate.map(|(node, since)| since + self.preempt_delay(vip, node, now)),
            vip.pin.and_then(Pin::end),
        ];
        let routine_limit = routine_at.map(|at| at.max(now) + MAX_ROUTINE_DELAY);
        let deadlines = urgent.chain(changes.into_iter().flatten()).chain(routine_limit);
        let soonest = deadlines.filter(|at| *at > now).min();
        let vip = &mut self.vips[at];
        (vip.deadline, vip.routine_at) = (soonest, routine_at);
        vip.lease_deadline = conditions.until.filter(|until| owns && *until > now);
    }
}
