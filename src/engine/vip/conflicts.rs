//! Hosts that answer for the VIP although they do not own it, including this one if somebody has added the address.

use super::address_probe::{self, AddressProber, Need};
use super::overruled::Overruled;
use super::ownership::Ownership;
use super::suspects::Suspects;
use crate::interface::Action;
use crate::outbox::{Outbox, WARNING_INTERVAL};
use crate::text::event::VipNotice;
use crate::text::reason::Ineligible;
use crate::time::schedule::{Next, spread};
use crate::time::{Instant, PROBE_INTERVAL};
use crate::view::{Facts, View};
use haclusterd_proto::NodeId;
use haclusterd_proto::cluster::Message;
use haclusterd_proto::{MacAddr, VipId};
use serde::Serialize;
use std::time::Duration;

/// Like [`PROBE_INTERVAL`], for probes while no other host answers. Each one is a broadcast.
pub(crate) const QUIET_PROBE_INTERVAL: Duration = Duration::from_millis(800);
/// Interval at which all nodes together probe a VIP that has one owner.
pub(crate) const CALM_INTERVAL: Duration = Duration::from_secs(9);

/// The hosts that answer for a VIP.
#[derive(Clone, Default, Serialize)]
pub(crate) struct Conflicts {
    prober: AddressProber,
    #[serde(skip)] // no takeover depends on them
    suspects: Suspects,
    pub overruled: Overruled,
    /// When a conflict was last reported.
    reported_at: Option<Instant>,
    /// Until then, the owner does not announce the VIP because of another answer.
    #[serde(skip)] // only announcements depend on it
    defended_until: Instant,
    /// The `place` of the last [`Input::UnmanagedAddress`](crate::Input::UnmanagedAddress).
    unmanaged: Option<String>,
    /// The last probe was a broadcast.
    #[serde(skip)] // no switch of the model has a cache
    has_asked_all: bool,
    /// Another member may own the VIP too.
    #[serde(skip)] // no takeover depends on it
    may_have_rival: bool,
    /// When adverts last showed that this has ended.
    #[serde(skip)]
    rival_stopped_at: Instant,
}

impl Conflicts {
    pub(super) fn prober(&self) -> &AddressProber {
        &self.prober
    }

    /// Adapts the interval of regular probes to the VIP's state, and to the number of VIPs and members.
    pub(super) fn set_pace(&mut self, vip: VipId, owner: Option<NodeId>, ownership: &Ownership, view: &View) {
        let View { election, now, .. } = *view;
        let nodes = u32::try_from(election.peers.len() + 1).unwrap_or(u32::MAX);
        let quiet = spread(vip, QUIET_PROBE_INTERVAL * view.vip_factor());

        // After a move, all members remember the previous owner's announcements. The new one would have to answer them all.
        let suspects_member = self.prober.macs(now).any(|mac| election.member_of(mac, now) != owner)
            && (election.voters.is_voter(view.me()) || self.lasting(ownership, view).is_some());

        let interval = if self.stranger(view).is_some() {
            spread(vip, PROBE_INTERVAL * view.vip_factor()).max(address_probe::SLOW)
        } else if owner.is_none() || view.other_voter_is_suspect() || suspects_member {
            quiet.max(address_probe::SLOW)
        } else {
            self.prober.note_calm();
            // Each VIP has another interval, so that their probes drift apart.
            (quiet + CALM_INTERVAL) * nodes
        };
        self.prober.set_pace(interval, now);
    }

    /// Probes the VIP if that is due.
    /// Returns true if it has sent a probe that repeats an unanswered one.
    pub(super) fn probe(&mut self, vip: VipId, need: Need, view: &View, outbox: &mut Outbox) -> bool {
        let is_repetition = self.prober.awaits_answer();
        let is_owed = self.suspects.take_probe(view.now);
        if !self.prober.probe(need, view.now) {
            // With a greater need, another probe follows soon anyway.
            if is_owed && need == Need::Watch {
                outbox.push(Action::Probe(vip));
            }
            return false;
        }

        self.has_asked_all = !self.only_suspect_answers(need, view);
        if !self.has_asked_all {
            // P5: a switch may answer a broadcast from its cache, in the name of a host that has failed.
            for mac in self.prober.last_macs() {
                outbox.push(Action::ProbeHost(vip, mac));
            }
        } else {
            outbox.push(Action::Probe(vip));
        }
        is_repetition
    }

    /// P5: notes that a host has accepted a test of the VIP's ports. `mac`: that of the other voter, if it is known.
    pub(super) fn port_accepted(&mut self, mac: Option<MacAddr>, now: Instant) {
        match mac {
            Some(mac) => self.prober.heard(mac, now),
            None => self.prober.follow_scout(false),
        }
    }

    /// S3: whether the silent proposer of a third voter still answers for the VIP, which it may own without grants.
    pub(super) fn proposer_answers(&self, view: &View) -> bool {
        let View { election, now, .. } = *view;
        let Some(proposer) = election.voters.awaited_proposer() else { return false };
        let since = election.last_advert_at(proposer).unwrap_or_default();
        self.prober.last_responder(since).is_some_and(|mac| election.member_of(mac, now) == Some(proposer))
    }

    /// P5: whether the other voter has only answered a broadcast, so that it must be asked itself.
    pub(super) fn must_ask_suspect(&self, view: &View) -> bool {
        self.has_asked_all && !self.prober.awaits_answer() && self.only_suspect_answers(Need::Take, view)
    }

    /// Whether the other one of two voters may have failed, and is the only host that has answered last.
    fn only_suspect_answers(&self, need: Need, view: &View) -> bool {
        let View { election, now, .. } = *view;
        view.other_voter_is_suspect()
            && self.prober.last_macs().next().is_some()
            && (need != Need::Watch || self.prober.macs(now).next().is_some())
            && self.prober.last_macs().all(|mac| election.member_of(mac, now) == election.voters.other())
    }

    /// When the next probe is due, or the result of the earlier ones changes.
    pub(super) fn next(&self, need: Need, is_owned_here: bool, now: Instant) -> Next {
        let at = self.prober.next_probe(need);
        let probe = if need == Need::Watch { Next::routine(at, now) } else { Next::urgent(at, now) };
        let silent_at = if is_owned_here && need == Need::Watch { None } else { self.prober.silent_at() };
        probe.min(Next::changes(&[self.prober.forgets(now), silent_at, self.suspects.probe_at()], now))
    }

    /// Notes that the host with this MAC address has answered for the VIP.
    pub(super) fn answered(&mut self, mac: MacAddr, now: Instant) {
        self.prober.heard(mac, now);
    }

    /// Has the answer of a host that is not the owner tested by another probe.
    pub(super) fn note_if_unexpected(
        &mut self,
        mac: MacAddr,
        ownership: &Ownership,
        view: &View,
        outbox: &mut Outbox,
    ) {
        let silent_from = match (view.election.member_of(mac, view.now), ownership.node()) {
            (None, _) => Instant::default(),
            (Some(member), Some(owner)) if member != owner => self.members_silent_from(ownership),
            (Some(_), _) => return,
        };

        let peers = &view.election.peers;
        let mut ahead = 0;
        if !view.election.voters.is_voter(view.me()) {
            ahead = peers.iter().filter(|(node, _)| *node < view.me()).count();
        }

        let next_turn = || outbox.probe_turns.reserve(view.now + address_probe::DOUBT, ahead, peers.len());
        self.suspects.answered(mac, silent_from, view.now, next_turn);
    }

    /// From when no member except the owner may answer.
    fn members_silent_from(&self, ownership: &Ownership) -> Instant {
        ownership.since().max(self.rival_stopped_at) + address_probe::DOUBT
    }

    /// Notes whether another member may own the VIP too. Once that has ended, its earlier answers are no conflict.
    pub(super) fn note_rival(&mut self, may_have_rival: bool, now: Instant) {
        if self.may_have_rival && !may_have_rival {
            self.rival_stopped_at = now;
        }
        self.may_have_rival = may_have_rival;
    }

    /// See [`AddressProber::follow_scout`].
    pub(super) fn follow_scout(&mut self, is_silent: bool) {
        self.prober.follow_scout(is_silent);
    }

    /// Makes a probe due, and forgets the silence so far.
    pub(super) fn probe_afresh(&mut self) {
        self.prober.restart();
    }

    /// Forgets the answers of a host that does not have the VIP.
    pub(crate) fn forget(&mut self, mac: MacAddr) {
        self.prober.forget(mac);
    }

    /// The hosts outside the cluster that keep nodes from taking the VIP over.
    pub(crate) fn blocking_hosts(&self, facts: &Facts, view: &View) -> Vec<MacAddr> {
        if facts.has_router {
            return Vec::new();
        }
        self.prober.macs(view.now).filter(|mac| view.election.member_of(*mac, view.now).is_none()).collect()
    }

    /// Ignores the answers of this host from now on, unless it is a member.
    pub(crate) fn overrule(&mut self, mac: MacAddr, facts: &Facts, view: &View, outbox: &mut Outbox) {
        if view.election.member_of(mac, view.now).is_none() && self.overruled.add(mac, view.now) {
            self.forget(mac);
            outbox.info(VipNotice::Overruled(mac).of(&facts.config.name), view.now);
            outbox.due.state_changed();
        }
    }

    /// Keeps the host overruled, also on members that have missed the command. Only the owner sends it, if there is one.
    /// `is_fresh`: an operator has just given the command.
    pub(super) fn overruled_host_answered(
        &mut self,
        mac: MacAddr,
        is_fresh: bool,
        facts: &Facts,
        view: &View,
        outbox: &mut Outbox,
    ) {
        let is_sender = facts.owning_peer(view).is_none() || is_fresh;
        if self.overruled.answered(mac, view.now) && is_sender {
            outbox.send_to_all(view.election.listeners(), &Message::Overrule(facts.config.id, mac));
        }
    }

    /// Logs a lasting conflict, at most once in [`WARNING_INTERVAL`]. Returns true if it did. `name`: that of the VIP.
    pub(super) fn report(
        &mut self,
        name: &str,
        ownership: &Ownership,
        view: &View,
        outbox: &mut Outbox,
    ) -> bool {
        if self.reported_at.is_some_and(|at| view.now.since(at) < WARNING_INTERVAL) {
            return false;
        }
        let Some(conflict) = self.lasting(ownership, view) else { return false };
        self.reported_at = Some(view.now);
        outbox.counters.conflicts += 1;
        outbox.warn(VipNotice::Problem(conflict).of(name), view.now);
        true
    }

    /// Whether the owner may announce the VIP again. If so, that is counted.
    pub(super) fn admit_defense(&mut self, now: Instant) -> bool {
        if now < self.defended_until {
            return false;
        }

        self.defended_until = now + WARNING_INTERVAL;
        true
    }

    /// A host outside the cluster that answers for the VIP. `None`: there is no such host.
    pub(super) fn stranger(&self, view: &View) -> Option<Ineligible> {
        let is_member = |mac| view.election.member_of(mac, view.now).is_some();
        self.prober.foreign_mac(is_member, view.now).map(Ineligible::Stranger)
    }

    /// A host that does not own the VIP and whose answers for it span 2 s. `None`: there is no such host.
    pub(super) fn lasting(&self, ownership: &Ownership, view: &View) -> Option<Ineligible> {
        // A removed node no longer learns which host is the rightful owner.
        if view.election.voters.is_removed(view.me()) {
            return None;
        }

        let member_of = |mac| view.election.member_of(mac, view.now);
        let is_doubtful = |mac| !self.suspects.is_confirmed(mac);
        if let Some(mac) = self.prober.conflict(
            |mac| is_doubtful(mac) || member_of(mac).is_some(),
            Instant::default(),
            view.now,
        ) {
            return Some(Ineligible::Stranger(mac));
        }

        let owner = ownership.node()?;
        let is_excused = |mac| is_doubtful(mac) || member_of(mac).is_none_or(|node| node == owner);
        let mac = self.prober.conflict(is_excused, self.members_silent_from(ownership), view.now)?;
        Some(Ineligible::MemberAnswers(view.name_of(member_of(mac)?), mac))
    }

    /// An address of the VIP on this host that haclusterd did not add. `None`: there is none.
    pub(super) fn unmanaged(&self) -> Option<Ineligible> {
        self.unmanaged.clone().map(Ineligible::Unmanaged)
    }

    /// Whether the last [`Input::UnmanagedAddress`](crate::Input::UnmanagedAddress) had this `place`.
    pub(crate) fn has_unmanaged(&self, place: Option<&str>) -> bool {
        self.unmanaged.as_deref() == place
    }

    /// Handles [`Input::UnmanagedAddress`](crate::Input::UnmanagedAddress). Returns true if `place` has changed.
    pub(crate) fn set_unmanaged(
        &mut self,
        place: Option<String>,
        facts: &Facts,
        outbox: &mut Outbox,
        now: Instant,
    ) -> bool {
        let before = std::mem::replace(&mut self.unmanaged, place);
        if before == self.unmanaged {
            return false;
        }
        match self.unmanaged() {
            Some(problem) => outbox.warn(VipNotice::Problem(problem).of(&facts.config.name), now),
            None => outbox
                .info(VipNotice::UnmanagedRemoved(before.unwrap_or_default()).of(&facts.config.name), now),
        }
        true
    }
}
