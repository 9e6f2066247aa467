//! One step of a VIP: updates what is known of it, passes the conditions to its candidacy, and makes its addresses
//! follow.

use super::bids::Bids;
use super::decider::Decider;
use super::{Vip, finishing};
use crate::addresses::{AddressAction, Target};
use crate::election::candidacy::{Conditions, Phase, Transition};
use crate::interface::Action;
use crate::outbox::{Effect, Outbox};
use crate::text::event::{Notice, VipNotice};
use crate::text::reason::Ineligible;
use crate::time::Instant;
use crate::time::schedule::{Next, spread};
use crate::view::View;
use haclusterd_proto::control::{Degree, Mode};
use std::time::Duration;

/// With each multiple of this number of VIPs, addresses live one renewal interval longer and are renewed less often. So
/// more VIPs do not cause more work for the kernel.
const VIPS_PER_RENEWAL: u32 = 32;
/// Maximum time that an address may live longer for that reason. The fence guards the addresses for longer: 30 s.
const MAX_SLACK: Duration = Duration::from_secs(10);
/// After a release, the better candidates get this long to take the VIP over.
const PAUSE_AFTER_RELEASE: Duration = Duration::from_millis(100);
/// If a stall has ended the lease, only the advert with the release must leave before the next request.
const PAUSE_AFTER_STALL: Duration = Duration::from_millis(1);

impl Vip {
    /// Does all that follows from the view and the time. Returns when the VIP is due again if nothing changes.
    pub(super) fn step(&mut self, view: &View, outbox: &mut Outbox) -> Next {
        // A transition changes the conditions. This ends, because each way back to a request has to wait.
        let conditions = loop {
            self.refresh(view, outbox);
            self.balance(view, outbox);
            let conditions = self.conditions(view);
            let transition = self.candidacy.step(&conditions, view.now);
            self.move_addresses(view, outbox);
            let lease = self.held_term().zip(self.lease_end());
            match transition {
                Some(transition) => self.apply(transition, view, outbox),
                None if self.cloud.step(lease, self.resumed, view, outbox) => {}
                None => break conditions,
            }
        };
        self.assert_rules(view);
        self.pin.repeat(Bids::new(&self.config, self.position, view), view, outbox);
        self.step_leftovers(view, outbox);
        self.notify(view, outbox);

        let offer = self.offer(view);
        if self.memo.is_outdated(&self.fitness(view), offer) {
            self.memo.clear();
        }

        let bid = Some(self.make_bid(offer, view));
        if self.bid != bid {
            self.bid = bid;
            outbox.due.bids_changed();
        }
        self.next(&conditions, view)
    }

    /// No input can break these rules. If a bug does, the daemon ends, and the fence ends its VIPs.
    fn assert_rules(&self, view: &View) {
        if self.is_owned_here() {
            assert!(self.until > Some(view.now), "H2: {} is owned without a lease", self.name());
            assert!(!view.is_witness(), "V6: {} is owned by a witness", self.name());
            assert!(
                !view.election.voters.is_removed(view.me()),
                "S6: {} is owned by a removed node",
                self.name()
            );
        } else if !self.has_router() {
            let addresses = &self.local.addresses;
            assert!(
                !addresses.is_held() && !addresses.is_adding(),
                "H5: {} is served but not owned",
                self.name()
            );
        }
    }

    /// Updates what this node knows of the VIP: its lease, since when it is free or a better candidate exists, which
    /// node owns it, and whether clients reach it. Also probes the VIP if that is due.
    fn refresh(&mut self, view: &View, outbox: &mut Outbox) {
        let (decider, now) = (Decider::of(view), view.now);
        self.until = decider.until(self, view);
        self.step_tenure(view);
        self.last_loss.repeat_release(self.id(), view, outbox);
        self.free_since = decider.is_free(self, view).then(|| self.free_since.unwrap_or(now));
        let better = if self.is_owned_here() { self.switchover(view).target() } else { None };
        if better != self.better_candidate.map(|(node, _)| node) {
            self.better_candidate = better.map(|node| (node, now));
            if better.is_some() && self.preemption_at(view) != Some(now) {
                outbox.effects.push(Effect::NeedsPortTests);
            }
        }
        let owner = self.owner_and_term(view).map(|(node, _)| node);
        self.conflicts.set_pace(self.id(), owner, &self.ownership, view);
        // After `free_since`, because a free VIP may have to be probed at once.
        if self.conflicts.probe(self.id(), self.probe_need(view), view, outbox) {
            self.probe_ports(view, outbox);
        }
        if let Some(reason) = self.takeover_obstacle(view).filter(|_| !view.node.is_starting(now)) {
            outbox.warn_once(Notice::NoTakeover(reason), now);
        }
        self.note_contest(view, outbox);
        let has_new_owner = self.refresh_owner(view, outbox);

        let facts = self.facts(view);
        if self.pin.is_here(now) && self.pin.is_fresh(now) && self.is_owned_here() {
            self.reachability.unblock();
        }
        if has_new_owner {
            outbox.effects.push(Effect::OwnerChanged);
        }

        if self.reachability.step(has_new_owner, &facts, view, outbox) {
            self.local.addresses.announce_again(now);
        }
    }

    /// Makes the addresses follow the candidacy. Those of a VIP with a virtual router follow that router.
    fn move_addresses(&mut self, view: &View, outbox: &mut Outbox) {
        if self.has_router() {
            return;
        }
        let until = self.until.filter(|until| view.now < *until);
        // If the connections will be reset, their requests first get a moment to end.
        let resets = self.config.finish.is_zero() || !view.node.config.fenced;
        let target = match (self.candidacy.phase(), until) {
            (Phase::Owner { .. }, Some(until)) => Target::Held(until),
            (Phase::Releasing { quiesce: true, .. }, Some(_)) if resets => Target::Quiesce,
            _ => Target::Gone,
        };
        let is_new = matches!(target, Target::Held(_))
            && self.local.addresses.is_absent()
            && !(self.resumed && view.node.is_resuming(view.now));
        if is_new && !outbox.slices.admit(self.id()) {
            return;
        }

        let slack = self.slack(view);
        let mut actions = self.local.addresses.follow(target, view.renewal_interval() + slack, view.now);
        actions.retain(|action| {
            !action.draws_clients() || self.tenure.admits_announcement(self.lookout.segment, view.now)
        });
        if actions.contains(&AddressAction::Announce) {
            self.local.addresses.delay_repetitions(outbox.slices.remaining_time());
        }

        if let Some(until) = until
            && actions.contains(&AddressAction::Remove)
            && self.finish_or_reset(view, outbox)
        {
            actions =
                vec![AddressAction::Finish { until: until.min(view.now + view.election.timers.holder()) }];
        }
        outbox.change_addresses(self.id(), self.held_term().unwrap_or_default(), slack, actions);
    }

    /// Called when this node stops serving the VIP although its lease has not ended. Returns true if it finishes its
    /// connections. Otherwise, it resets them, so that no client waits for an answer that cannot come. If the
    /// interface has failed, no reset would arrive, so they are kept.
    pub(super) fn finish_or_reset(&mut self, view: &View, outbox: &mut Outbox) -> bool {
        let has_lost_role = self.has_lost_role(view);
        if self.has_interface_failed() && self.held_term().is_some() && !has_lost_role {
            self.leftovers.keep(&self.config, view);
            return false;
        }

        // Without a `reset_delay`, the VIP may be that of a database, which must not keep two writers.
        let is_second_owner = self.tenure.is_contested();
        let is_second_writer = is_second_owner && self.config.reset_delay.is_zero();

        // P7: the other owner has reset the clients meanwhile.
        let is_overdue = self.tenure.returns_after(self.config.reset_delay);
        let are_dead = is_overdue && self.other_was_alone(view);

        let may_finish = !(has_lost_role || is_second_writer || are_dead);
        if may_finish && is_second_owner && Decider::of(view).contact_until(view).is_none() {
            self.leftovers.keep_after_contest(is_overdue, &self.config, view);
            return false;
        }

        // Behind a dead port, the connections would only hang. The next owner resets them.
        let is_cut_off = self.dead_port(view).is_some()
            && !self.config.ips.iter().any(|ip| view.node.ports.dead.is_connected_near(*ip));

        let is_healthy = self.fitness(view).is_served_well() || self.checks(view).is_closing();
        let finishes =
            may_finish && !is_cut_off && self.leftovers.begin_finishing(is_healthy, &self.facts(view), view);
        if !finishes {
            outbox.push(Action::ResetConnections { vip: self.id(), until: self.until });
        }
        finishes
    }

    /// A former primary must not take further writes, so it keeps no connection.
    fn has_lost_role(&self, view: &View) -> bool {
        matches!(self.checks(view).placement_exclusion(), Some(Ineligible::LacksRole(_)))
    }

    /// Takes the next step with the connections that this node forwards, shares and finishes.
    fn step_leftovers(&mut self, view: &View, outbox: &mut Outbox) {
        self.leftovers.await_rival(self.tenure.holds_resets_until(self.lookout.segment), &self.config, view);
        self.leftovers.follow_owners(self.id(), self.is_owned_here(), view, outbox);

        // P7: an unconfirmed owner challenges no client. Sharing waits too, because it continues the balanced connections.
        if self.is_owned_here() && self.local.addresses.is_held() && !self.tenure.is_unconfirmed() {
            self.leftovers.serve(self.id(), &self.rank_now(view), view, outbox);
        }

        if self.leftovers.is_finishing() || self.leftovers.is_kept() {
            let fit = self.fitness(view).fit(view.me());
            let conditions = finishing::Conditions {
                contact_until: Decider::of(view).contact_until(view),
                is_healthy: self.fitness(view).is_served_well(),
                is_down: fit.own_failure == Some(Degree::Down) && !self.checks(view).is_closing(),
                answers_anyway: fit.answers_anyway,
                expects_connections: self.balancing.expects_connections(view.now),
                has_lost_role: self.has_lost_role(view),
                owner_was_alone: self.other_was_alone(view),
                is_absent: self.local.addresses.is_absent(),
            };
            self.leftovers.step(&conditions, &self.facts(view), view, outbox);
        }
    }

    /// How much longer than necessary the addresses live. See [`VIPS_PER_RENEWAL`]. Without a fence this is zero: then
    /// only the address's lifetime ends the VIP.
    pub(super) fn slack(&self, view: &View) -> Duration {
        if !view.node.config.fenced {
            return Duration::ZERO;
        }
        spread(self.id(), (view.renewal_interval() * (view.vip_factor() / VIPS_PER_RENEWAL)).min(MAX_SLACK))
    }

    /// Advertises the transition, logs it, and updates the VIP.
    fn apply(&mut self, transition: Transition, view: &View, outbox: &mut Outbox) {
        let now = view.now;
        match transition {
            // If all members received each request, many candidates would cause many adverts.
            Transition::Requests | Transition::GivesUp => return outbox.due.voters_must_know(now),
            Transition::TakesOver(term) => {
                outbox.effects.push(Effect::TookOver { after_lapse: std::mem::take(&mut self.has_lapsed) });
                self.ownership.took_over(term);
                self.reachability.note_new_owner(self.position, now);
                self.leftovers.take_over(&self.config, &self.ownership, view, outbox);
                self.note_loss(view);
                let ranking = self.rank_now(view);
                let why =
                    self.last_loss.with_cause(ranking.reason_for(ranking.own(), &self.fitness(view)), view);
                self.begin_tenure(view);
                self.note_takeover(view.me(), term, why.to_string());
                outbox.note_takeover(self.id(), term, &why);
                outbox.info(VipNotice::TakenOver(term, why).of(self.name()), now);
            }
            Transition::Releases { why, lapsed: false } => {
                if let Some(reason) = self.dead_port(view) {
                    self.reachability.leave_dead_port(reason, now);
                } else if let Some(reason) = self.unreachable_handover_reason(view) {
                    self.reachability.leave_unreachable(reason, now);
                }
                self.last_loss.announce_release(&why, &self.facts(view), view, outbox);
                outbox.info(VipNotice::HandedOver(why).of(self.name()), now);
            }
            Transition::Releases { why, lapsed: true } => {
                self.last_loss.announce_release(&why, &self.facts(view), view, outbox);
                self.has_lapsed = true;
                if !self.config.reset_delay.is_zero() {
                    self.leftovers.keep(&self.config, view);
                }
                outbox.effects.push(Effect::LeaseExpired);
                outbox.warn(lease_expired(view).of(self.name()), now);
            }
            Transition::Released => {
                self.free_since = None;
                let has_stalled =
                    self.has_lapsed && now < view.node.stalls.doubt_until(&view.election.timers);
                self.candidacy
                    .postpone(now + if has_stalled { PAUSE_AFTER_STALL } else { PAUSE_AFTER_RELEASE });
            }
        }
        outbox.due.members_must_know();
    }

    /// When the VIP is due although nothing changes. The end of its lease is left out: see [`Vip::lease_end`].
    fn next(&self, conditions: &Conditions, view: &View) -> Next {
        let (now, is_owned_here) = (view.now, self.is_owned_here());
        self.next_transition(conditions, view)
            .min(self.local.next(self.has_router(), now))
            .min(self.conflicts.next(self.probe_need(view), is_owned_here, now))
            .min(self.reachability.next(now))
            .min(self.leftovers.next(view))
            .min(self.cloud.next(is_owned_here, view))
            .min(self.pin.next(now))
            .min(self.next_in_pair(view))
            .min(Next::changes(&[view.node.stalls.unready_until(&view.election.timers)], now))
    }

    /// When the time alone may cause a transition of the candidacy.
    fn next_transition(&self, conditions: &Conditions, view: &View) -> Next {
        if self.is_owned_here() {
            return Next::changes(
                &[self.preemption_at(view), view.election.admits_new_owners_at()],
                view.now,
            );
        }
        // A virtual router keeps the addresses during a release, so the release can outlast the lease.
        Next::changes(&[self.candidacy.postponed_until(), self.until], view.now)
            .min(Next::urgent(self.candidacy.deadline(conditions), view.now))
    }

    /// When this node's lease ends. `None`: it does not own the VIP.
    pub(super) fn lease_end(&self) -> Option<Instant> {
        if self.is_owned_here() { self.until } else { None }
    }

    /// Lets this node, the owner, serve the VIP until then. Returns true if the fence must be extended for it.
    pub(super) fn prolong(&mut self, until: Instant, view: &View) -> bool {
        let lease_end = Decider::of(view).until(self, view);
        assert!(Some(until) <= lease_end, "H3: the fence of {} would outlast its lease", self.name());
        let is_fenced = !self.has_router() && self.local.addresses.prolong(until);
        if is_fenced || self.has_router() {
            self.until = Some(until);
        }
        is_fenced
    }
}

fn lease_expired(view: &View) -> VipNotice {
    let (voters, contacts) = (&view.election.voters, view.election.lease.contacts(view.now));
    match voters.set() {
        Some(set) if voters.mode() == Mode::Quorum && contacts < set.quorum() => {
            VipNotice::MajorityLost { contacts, voters: set.voters.len(), needed: set.quorum() }
        }
        _ => VipNotice::LeaseExpired,
    }
}
