//! Moves each VIP towards its target state: passes the conditions to its candidacy, and makes its addresses follow.

use super::addresses::{AddressAction, Target};
use super::candidacy::{Phase, Transition};
use super::interface::Action;
use super::observers;
use super::owner::Owner;
use super::time::Instant;
use super::vips::{Broken, RecordedTakeover, VipState, spread};
use super::{Engine, SELF_LEASE};
use haclusterd_proto::VipId;
use haclusterd_proto::control::Mode;
use std::time::Duration;

/// With fewer VIPs than this, all addresses are renewed at the interval of [`Engine::renewal_interval`]. With n times as many, an
/// address lives up to n intervals longer and is renewed less often, so the kernel does not get more work.
const VIPS_PER_RENEWAL: usize = 32;
/// Maximum time that an address may live longer for that reason. The fence guards the addresses for longer: 30 s.
const MAX_SLACK: Duration = Duration::from_secs(10);

impl Engine {
    /// Checks the VIPs on which the input or the time has an effect, and collects the actions that follow. If only leases were renewed, it just
    /// extends the fence.
    pub(super) fn reconcile(&mut self, now: Instant) {
        let all = self.due.take_check_of_all() || !self.uses_shared_conditions();
        if !all && !self.due.must_check_any(now) {
            return self.renew_all(now);
        }
        for &at in self.vips.by_id().iter() {
            if !all && self.vips[at].next_due().is_none_or(|due| due > now) {
                continue;
            }
            if let Some(end) = self.waits_until(&self.vips[at], now) {
                self.vips[at].deadline = Some(end);
                continue;
            }
            self.reconcile_vip(at, now);
            if all || !self.is_advertised(&self.vips[at], now) {
                self.due.bid_changed(&mut self.vips[at]);
            }
        }
        self.outbox.extend_fence();
        self.outbox.send_takeovers(|| self.election.listeners());
        self.due.vips_checked(all, self.vips.next_check());
    }

    /// Until when the check of this VIP waits because other VIPs have a head start. `None`: it must be checked now.
    ///
    /// Meanwhile, its bid stays as it is, so this node still owns it and renews its lease.
    fn waits_until(&self, vip: &VipState, now: Instant) -> Option<Instant> {
        let end = self.head_start.end(now)?;
        // A reload relies on the immediate removal of VIPs whose interface has changed.
        let is_served = vip.is_owned_here() && vip.interface.is_ok() && vip.until > Some(end);
        (is_served && self.uses_shared_conditions() && !self.due.fence_outlasts_lease()).then_some(end)
    }

    /// Extends the fence for all owned VIPs at once, if the leases now last longer. Called if nothing else has changed.
    fn renew_all(&mut self, now: Instant) {
        let until =
            self.election.lease.common_expiry(now).filter(|until| self.vips.is_worth_extending(*until));
        if let Some(until) = until {
            self.vips.extend_all(until).into_iter().for_each(|action| self.outbox.push(action));
            self.due.leases_renewed(self.vips.next_check());
        }
    }

    /// Updates what is known of the VIP, then lets its candidacy and its addresses take all steps that follow.
    fn reconcile_vip(&mut self, at: usize, now: Instant) {
        self.refresh_vip(at, now);
        self.balance(at, now);
        let mut conditions = self.conditions(&self.vips[at], now);
        // One round for each transition, at most four in one call.
        for _ in 0..4 {
            let vip = &mut self.vips[at];
            vip.until = conditions.until;
            let transition = vip.candidacy.step(&conditions, now);
            // Requests that are finished need no moment to end before the VIP is released.
            let resets = vip.config.finish.is_zero() || !self.config.fenced;
            let target = match (vip.candidacy.phase(), conditions.until) {
                (Phase::Owner { .. }, Some(until)) => Target::Held(until),
                (Phase::Releasing { quiesce: true, .. }, Some(until)) if now < until && resets => {
                    Target::Quiesce
                }
                _ => Target::Gone,
            };
            let (id, term) = (vip.id(), vip.candidacy.held_term().unwrap_or_default());
            // If the VIP also has a virtual router, its addresses follow that router (`run_routers`).
            if self.routers.get(id).is_none() {
                let (interval, slack) = (self.renewal_interval(), self.slack(id));
                let mut actions = self.vips[at].addresses.follow(target, interval + slack, now);
                if let Some(until) = conditions.until.filter(|until| now < *until)
                    && actions.contains(&AddressAction::Remove)
                    && self.begin_finishing(at, now)
                {
                    let until = until.min(now + self.election.timers.holder());
                    actions = vec![AddressAction::Finish { until }];
                }
                self.outbox.change_addresses(id, term, slack, actions);
            }
            let Some(transition) = transition else { break };
            self.apply_transition(at, &transition, now);
            conditions = self.conditions(&self.vips[at], now);
        }
        self.continue_finishing(at, now);
        self.call_cloud(at, now);
        self.schedule_next_check(at, &conditions, now);
    }

    /// Interval at which the lifetime of an installed address is extended. It is at most half of that lifetime.
    pub(super) fn renewal_interval(&self) -> Duration {
        match self.election.voters.mode() {
            Mode::TwoNode => SELF_LEASE / 3,
            _ => self.election.timers.lease.min(Duration::from_millis(500)),
        }
    }

    /// How much longer than necessary this VIP's addresses live, so that the kernel does not have to renew many VIPs as often as a few. See
    /// [`VIPS_PER_RENEWAL`]. Without a fence this is zero: then only the address's lifetime ends the VIP.
    pub(super) fn slack(&self, vip: VipId) -> Duration {
        let intervals = u32::try_from(self.vips.len() / VIPS_PER_RENEWAL).unwrap_or(u32::MAX);
        if !self.config.fenced || intervals == 0 {
            return Duration::ZERO;
        }
        spread((self.renewal_interval() * intervals).min(MAX_SLACK), vip)
    }

    /// Updates what this node knows of the VIP: since when it is free or a better candidate exists, which node owns it, and whether clients
    /// reach it. Also probes the VIP if that is due.
    fn refresh_vip(&mut self, at: usize, now: Instant) {
        let vip = &self.vips[at];
        let free = self.is_free(vip, now);
        let owns = vip.is_owned_here();
        let better = if owns { self.better_candidate(vip, now) } else { None };
        self.vips[at].free_since = if free { vip.free_since.or(Some(now)) } else { None };
        // After `free_since`, because a free VIP may have to be probed at once.
        let need = self.probe_need(&self.vips[at], now);
        let vip = &mut self.vips[at];
        vip.better_candidate = match (vip.better_candidate, better) {
            (Some((old, since)), Some(new)) if old == new => Some((old, since)),
            (_, new) => new.map(|node| (node, now)),
        };
        if vip.prober.probe(need, now) {
            let id = vip.id();
            self.outbox.push(Action::Probe(id));
        }
        // In two-node mode, the log says why this node does not take over from a silent one.
        if let Some(reason) = self.takeover_obstacle(&self.vips[at], now) {
            self.outbox.warn_once(reason, now);
        }
        self.note_contest(at, owns, now);
        self.repeat_end_of_move(at, now);
        self.refresh_owner(at, now);
    }

    /// Notes and logs a change of the VIP's owner. If the owner is the same as before, checks whether clients reach the VIP there.
    fn refresh_owner(&mut self, at: usize, now: Instant) {
        let owner = self.election.owner_of(&self.vips[at], now);
        let term = self.election.term_of(&self.vips[at], owner, now);
        let vip = &mut self.vips[at];
        if let Owner::Peer(node) = vip.owner {
            vip.earlier_owners.insert(node, now);
        }
        vip.had_owner |= owner != Owner::Nobody;
        // An owner that lost the VIP and took it over again has another term.
        if same_owner(vip.owner, owner) && vip.owner_term == term {
            vip.owner = owner; // only the end of its lease may have changed
            return self.observe_reachability(at, now);
        }
        (vip.owner, vip.owner_term, vip.owner_since) = (owner, term, now);
        self.due.owner_changed();
        if owner != Owner::Nobody {
            self.forget_observations(at, now);
        }
        let Some(node) = self.election.node_of(owner) else { return };
        let name = self.name_of(node);
        if node != self.me() {
            self.outbox.info(format!("{}: owned by {name}", self.vips[at].config.name), now);
        }
        self.vips[at].last_notified.note_owner(name);
    }

    /// Notes whether another member owns the VIP too. When that ends, this node announces the VIP again, because clients may still send to the
    /// other one.
    fn note_contest(&mut self, at: usize, owns: bool, now: Instant) {
        let vip = &self.vips[at];
        let contested = owns
            && self
                .election
                .peers
                .iter()
                .any(|(_, peer)| self.election.claimed_term(peer, vip, now).is_some());
        let vip = &mut self.vips[at];
        if std::mem::replace(&mut vip.contested, contested) && owns && !contested {
            vip.addresses.announce_again(now);
            vip.cloud.calls.check_by(now);
            let text = format!("{}: no other node owns it any longer; announced again", vip.config.name);
            self.outbox.info(text, now);
        }
    }

    /// Advertises the transition, logs it, and updates the VIP.
    fn apply_transition(&mut self, at: usize, transition: &Transition, now: Instant) {
        // Requests concern only the voters. If all members received each of them, many candidates would cause many adverts.
        match transition {
            Transition::Requests | Transition::GivesUp => self.due.voters_must_know(now),
            // The advert that releases the VIPs follows in a moment. An earlier one with many changes would keep its receivers busy.
            Transition::Releases { lapsed: false, .. } if self.vips.are_many() => {
                self.due.members_must_know_soon()
            }
            _ => self.due.members_must_know(),
        }
        let vip = &mut self.vips[at];
        let name = vip.config.name.clone();
        match transition {
            Transition::Requests | Transition::GivesUp => {}
            Transition::TakesOver(term) => {
                vip.highest_term = vip.highest_term.max(*term);
                vip.rival_answered_at = None;
                self.forget_observations(at, now);
                self.await_connections(at, now);
                let why = self.takeover_reason(&self.vips[at], now);
                self.vips[at].takeover =
                    Some(RecordedTakeover { node: self.me(), term: *term, why: why.clone() });
                self.outbox.info(format!("{name}: taken over, term {term}: {why}"), now);
                self.outbox.note_takeover(self.vips[at].id(), *term, why);
            }
            Transition::Releases { why, lapsed: false } => {
                self.head_start.count(now);
                if self.unreachable_handover_reason(&self.vips[at], now).is_some() {
                    let broken = &mut self.vips[at].broken;
                    Broken::note(broken, why.clone(), observers::HANDOVER_INTERVAL, now);
                }
                self.outbox.info(format!("{name}: handed over: {why}"), now);
            }
            Transition::Releases { why, lapsed: true } => {
                self.health.hold_down.fail(now);
                self.outbox
                    .warn(format!("{name}: {why}{}; removing the address", self.missing_voters(now)), now);
            }
            Transition::Released => {
                vip.free_since = None;
                // The better candidates get time to take the VIP over.
                vip.candidacy.postpone(now + Duration::from_millis(100));
            }
        }
    }

    /// For the log, if a lease has expired because too few voters renewed it. Otherwise empty.
    fn missing_voters(&self, now: Instant) -> String {
        let contacts = self.election.lease.contacts(now);
        let is_quorum = self.election.voters.mode() == Mode::Quorum;
        match self.election.voters.set().filter(|set| is_quorum && contacts < set.quorum()) {
            Some(set) => {
                format!(": {contacts} of {} voters in contact, {} needed", set.voters.len(), set.quorum())
            }
            None => String::new(),
        }
    }
}

/// Whether both name the same node, and for this node also the same term. The end of the lease does not matter.
fn same_owner(a: Owner, b: Owner) -> bool {
    match (a, b) {
        (Owner::Us { term: a, .. }, Owner::Us { term: b, .. }) => a == b,
        _ => a == b,
    }
}
