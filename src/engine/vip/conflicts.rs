//! Hosts that answer for the VIP although they do not own it, including this one if somebody has added the address.

use super::Vip;
use super::address_probe::{self, AddressProber, Need};
use super::decider::Decider;
use crate::event::VipNotice;
use crate::interface::Action;
use crate::outbox::{Outbox, WARNING_INTERVAL};
use crate::reason::Ineligible;
use crate::schedule::Next;
use crate::time::Instant;
use crate::view::View;
use haclusterd_proto::MacAddr;
use serde::Serialize;
use std::time::Duration;

/// Minimum average interval between two probes of VIPs that other nodes own. With more than 50 VIPs, each is therefore
/// probed less often than every 2 s.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_millis(40);
/// With 20 other members, a node probes each VIP only every 4 s instead of 2 s, with 30 every 6 s, and so on. Every
/// probe reaches all hosts of the network, so they would get too many otherwise.
const PEERS_PER_PROBE_INTERVAL: usize = 10;

/// The hosts that answer for a VIP.
#[derive(Clone, Default, Serialize)]
pub(super) struct Conflicts {
    prober: AddressProber,
    /// When a conflict was last reported.
    reported_at: Option<Instant>,
    /// The `place` of the last [`Input::UnmanagedAddress`](crate::Input::UnmanagedAddress).
    unmanaged: Option<String>,
}

impl Conflicts {
    /// When the next probe is due, or the result of the earlier ones changes.
    pub(super) fn next(&self, need: Need, is_owned_here: bool, now: Instant) -> Next {
        let at = self.prober.next_probe(need);
        let probe = if need == Need::Take { Next::urgent(at, now) } else { Next::routine(at, now) };
        let silent_at = if is_owned_here { None } else { self.prober.silent_at() };
        probe.min(Next::changes(&[self.prober.forgets(), silent_at], now))
    }
}

impl Vip {
    pub(super) fn prober(&self) -> &AddressProber {
        &self.conflicts.prober
    }

    /// Probes the VIP if that is due.
    pub(super) fn probe(&mut self, view: &View, outbox: &mut Outbox) {
        let members = u32::try_from(view.election.peers.len() / PEERS_PER_PROBE_INTERVAL).unwrap_or(u32::MAX);
        let longest = (PROBE_INTERVAL * view.vip_factor()).max(address_probe::SLOW * members);
        self.conflicts.prober.set_pace(self.spread(longest).max(address_probe::SLOW));
        if self.conflicts.prober.probe(self.probe_need(view), view.now) {
            outbox.push(Action::Probe(self.id()));
        }
    }

    /// How urgently this node needs to know which hosts answer for the VIP.
    pub(super) fn probe_need(&self, view: &View) -> Need {
        let is_leaving = view.node.is_stopping() || view.election.voters.is_removed(view.me());
        if is_leaving || self.interface().is_err() || Decider::of(view) == Decider::Nobody {
            return Need::None;
        }
        if self.candidate_priority(view).is_none()
            || self.held_term().is_some()
            || self.exclusion(view).is_some()
        {
            return Need::Watch;
        }
        let is_unprobed = self.free_since.is_some() && !self.prober().recently_probed(view.now);
        if is_unprobed || view.other_voter_is_suspect() { Need::Take } else { Need::Watch }
    }

    /// Notes which host answers for the VIP, and reports a conflict if that host must not.
    pub fn address_answered(&mut self, mac: MacAddr, view: &View, outbox: &mut Outbox) {
        let now = view.now;
        self.conflicts.prober.heard(mac, now);
        if self.local.addresses.is_held() {
            self.second_owner.answered(view.election.member_of(mac, now), view);
        }
        if self.conflicts.reported_at.is_some_and(|at| now.since(at) < WARNING_INTERVAL) {
            return;
        }
        let Some(conflict) = self.lasting_conflict(view) else { return };
        self.conflicts.reported_at = Some(now);
        self.local.addresses.announce_again(now); // RFC 5227 2.4 (c): an owner defends its address
        outbox.counters.conflicts += 1;
        outbox.warn(VipNotice::Problem(conflict).of(self.name()), now);
    }

    /// Why this node does not take over the VIP: a host outside the cluster answers for it. `None`: no such host does,
    /// or this node already owns the VIP and keeps it.
    pub(super) fn stranger(&self, view: &View) -> Option<Ineligible> {
        if self.has_router() || self.held_term().is_some() {
            return None;
        }
        let is_member = |mac| view.election.member_of(mac, view.now).is_some();
        self.prober().foreign_mac(is_member, view.now).map(Ineligible::Stranger)
    }

    /// A host that does not own the VIP and has answered for it for 2 s. `None`: there is no such host.
    pub(super) fn lasting_conflict(&self, view: &View) -> Option<Ineligible> {
        if self.has_router() {
            return None;
        }
        let member_of = |mac| view.election.member_of(mac, view.now);
        if let Some(mac) =
            self.prober().conflict(|mac| member_of(mac).is_some(), Instant::default(), view.now)
        {
            return Some(Ineligible::Stranger(mac));
        }
        let owner = self.ownership.node()?;
        let since = self.ownership.since() + address_probe::DOUBT;
        let mac =
            self.prober().conflict(|mac| member_of(mac).is_none_or(|node| node == owner), since, view.now)?;
        Some(Ineligible::MemberAnswers(view.name_of(member_of(mac)?), mac))
    }

    /// An address of the VIP on this host that haclusterd did not add. `None`: there is none.
    pub(super) fn unmanaged(&self) -> Option<Ineligible> {
        self.conflicts.unmanaged.clone().map(Ineligible::Unmanaged)
    }

    /// Handles [`Input::UnmanagedAddress`](crate::Input::UnmanagedAddress). Returns true if it is news.
    pub fn set_unmanaged(&mut self, place: Option<String>, outbox: &mut Outbox, now: Instant) -> bool {
        let before = std::mem::replace(&mut self.conflicts.unmanaged, place);
        if before == self.conflicts.unmanaged {
            return false;
        }
        match self.unmanaged() {
            Some(problem) => outbox.warn(VipNotice::Problem(problem).of(self.name()), now),
            None => outbox.info(VipNotice::UnmanagedRemoved(before.unwrap_or_default()).of(self.name()), now),
        }
        true
    }
}
