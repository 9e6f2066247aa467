//! ARP probes (IPv6: neighbor solicitations): which hosts answer for a VIP on the network.
//!
//! - If a host outside the cluster answers, this node does not take over the VIP, because it would then be used
//!   twice.
//! - With two voters, this also holds if the other node answers. Its kernel does so even if its daemon hangs.
//! - If the VIP has an owner, repeated answers by any other host are a conflict.

pub(crate) use crate::time::FAST_PROBE as FAST;

use crate::time::{ANSWER_TTL, Instant};
use haclusterd_proto::MacAddr;
use serde::Serialize;
use std::cmp::Ordering;
use std::time::Duration;

/// Shortest interval between two probes of a VIP that this node does not take over.
pub(crate) const SLOW: Duration = Duration::from_secs(2);
/// Number of probes without an answer after which no host has the VIP. If 20 % of the packets are lost in each
/// direction, five probes fail in 0.6 % of all cases.
const SILENT_AFTER_PROBES: u32 = 5;
/// Interval of [`Need::Track`] while nothing changes. Two hosts may probe and answer at once, and a switch may only take 15 packets a
/// second.
const TRACK_INTERVAL: Duration = Duration::from_millis(200);
/// Number of probes before a takeover, if the VIP has not been probed recently.
const PROBES_BEFORE_TAKEOVER: u32 = 2;
/// Time for which a host must have answered before it is a conflict. The record of a new member may arrive this much
/// later than its answers. And without a fence, a kernel may go on answering for this long after its daemon has lost
/// the VIP.
pub(crate) const DOUBT: Duration = Duration::from_secs(2);
/// Time after the last probe in which an answer may still arrive.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(20);
/// Maximum number of hosts that are remembered for one VIP.
pub(super) const MAX_RESPONDERS: usize = 4;

/// The probes of one VIP and the hosts that answered.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct AddressProber {
    /// Interval between two probes of a VIP that this node does not take over.
    watch_interval: Duration,
    /// Number of probes in a row without an answer.
    unanswered: u32,
    probed_at: Option<Instant>,
    /// When the next such probe is due.
    watch_at: Instant,
    /// The VIP has had an owner without a conflict, and this node has watched it since.
    was_calm: bool,
    /// The hosts that answered recently, the last one first.
    responders: Vec<Responder>,
}

/// A host that answers for the VIP.
#[derive(Clone, Copy, Debug, Serialize)]
struct Responder {
    mac: MacAddr,
    /// Time of its first answer.
    since: Instant,
    /// Time of its last answer.
    last: Instant,
}

/// What the probes are for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    /// No probes are needed.
    None,
    /// The VIP has another owner, or this node cannot take it over: probes only find conflicts.
    Watch,
    /// This node is about to take over the VIP.
    Take,
    /// This node must notice soon if a host begins or stops to answer. After an unanswered probe, four more follow quickly.
    Track {
        /// A probe from before this time does not count.
        since: Instant,
    },
}

impl Default for AddressProber {
    fn default() -> AddressProber {
        AddressProber {
            watch_interval: SLOW,
            unanswered: 0,
            probed_at: None,
            watch_at: Instant::default(),
            was_calm: false,
            responders: Vec::new(),
        }
    }
}

impl AddressProber {
    /// Sets the interval between two probes of a VIP that this node does not take over. A shorter one counts from now, because all VIPs
    /// may get it at once.
    pub(crate) fn set_pace(&mut self, interval: Duration, now: Instant) {
        match (interval.cmp(&self.watch_interval), self.probed_at) {
            (Ordering::Less, _) => self.watch_at = self.watch_at.min(now + interval),
            (Ordering::Greater, Some(last)) => self.watch_at = self.watch_at.max(last + interval),
            _ => {}
        }

        // Silence counts for nothing if it is from before a conflict, or from this node's own time as the owner.
        if std::mem::replace(&mut self.watch_interval, interval) != interval && self.was_calm {
            self.unanswered = 0;
        }
    }

    /// Notes that the VIP has an owner, and no other host answers. So no takeover has to wait for a probe.
    pub(crate) fn note_calm(&mut self) {
        self.was_calm = true;
    }

    /// The hosts that have answered last, however long ago.
    pub(crate) fn last_macs(&self) -> impl Iterator<Item = MacAddr> {
        self.responders.iter().map(|host| host.mac)
    }

    /// Whether the last probe has no answer so far.
    pub(crate) fn awaits_answer(&self) -> bool {
        self.unanswered > 0
    }

    /// Whether the VIP is silent unless the probe that was sent last gets an answer.
    pub(crate) fn has_sent_last_probe(&self) -> bool {
        self.unanswered >= SILENT_AFTER_PROBES
    }

    /// P10: if the scout is silent so far, lets one more probe decide, which is due at once. Otherwise, takes that back.
    pub(crate) fn follow_scout(&mut self, is_silent: bool) {
        if !is_silent {
            self.unanswered = 0;
        } else if !self.has_sent_last_probe() {
            (self.unanswered, self.probed_at) = (SILENT_AFTER_PROBES - 1, None);
        }
    }

    /// Forgets the earlier probes.
    pub(super) fn restart(&mut self) {
        (self.unanswered, self.probed_at) = (0, None);
    }

    /// Notes that a host has answered for the VIP, or announced it.
    pub(crate) fn heard(&mut self, mac: MacAddr, now: Instant) {
        self.unanswered = 0;
        self.responders.retain(|host| now.since(host.last) < ANSWER_TTL);
        let known =
            self.responders.iter().position(|host| host.mac == mac).map(|at| self.responders.remove(at));
        self.responders.truncate(MAX_RESPONDERS - 1);
        self.responders
            .insert(0, Responder { mac, since: known.map_or(now, |known| known.since), last: now });
    }

    /// Forgets the answers of this host.
    pub(crate) fn forget(&mut self, mac: MacAddr) {
        self.responders.retain(|host| host.mac != mac);
    }

    /// A host outside the cluster that answers for the VIP. A new member may be reported as well, until its record
    /// arrives.
    #[must_use]
    pub(crate) fn foreign_mac(&self, is_member: impl Fn(MacAddr) -> bool, now: Instant) -> Option<MacAddr> {
        self.macs(now).find(|mac| !is_member(*mac))
    }

    /// The hosts that have answered within the last 10 s.
    pub(crate) fn macs(&self, now: Instant) -> impl Iterator<Item = MacAddr> {
        self.responders.iter().filter(move |host| now.since(host.last) < ANSWER_TTL).map(|host| host.mac)
    }

    /// A host that answers for the VIP and for which `may` returns false. It must have answered for at least
    /// `DOUBT`, and not only before `after`.
    #[must_use]
    pub(crate) fn conflict(
        &self,
        may: impl Fn(MacAddr) -> bool,
        after: Instant,
        now: Instant,
    ) -> Option<MacAddr> {
        let certain = |host: &&Responder| now.since(host.since) >= DOUBT && host.last >= after;
        let recent = self.responders.iter().filter(|host| now.since(host.last) < ANSWER_TTL);
        recent.filter(certain).map(|host| host.mac).find(|mac| !may(*mac))
    }

    /// A host whose answers span at least `span`, and whose last one is younger than `max_age`. Of several, always the same.
    #[must_use]
    pub(crate) fn steady_responder(
        &self,
        span: Duration,
        max_age: Duration,
        now: Instant,
    ) -> Option<MacAddr> {
        let recent = self.responders.iter().filter(|host| now.since(host.last) < max_age);
        recent.filter(|host| host.last.since(host.since) >= span).map(|host| host.mac).min()
    }

    /// When the next answer no longer counts. `None`: there is none.
    #[must_use]
    pub(crate) fn forgets(&self, now: Instant) -> Option<Instant> {
        self.responders.iter().map(|host| host.last + ANSWER_TTL).filter(|at| *at > now).min()
    }

    /// Returns true if another probe must be sent now, and counts it.
    pub(crate) fn probe(&mut self, need: Need, now: Instant) -> bool {
        // Other hosts may take the VIP while this one does not look.
        if need == Need::None {
            (self.unanswered, self.was_calm) = (0, false);
        }

        let due = self.next_probe(need).is_some_and(|at| at <= now);
        if due {
            self.unanswered = if self.probes_are_old(now) { 1 } else { self.unanswered + 1 };
            self.probed_at = Some(now);
            self.watch_at = now + self.watch_interval;
        }
        due
    }

    /// When the next probe must be sent. `None`: no probes are needed.
    #[must_use]
    pub(crate) fn next_probe(&self, need: Need) -> Option<Instant> {
        match need {
            Need::None => None,
            Need::Watch => Some(self.watch_at),
            Need::Take => Some(self.probed_at.map_or(Instant::default(), |at| at + FAST)),
            Need::Track { since } => Some(match self.probed_at {
                Some(at) if (1..SILENT_AFTER_PROBES).contains(&self.unanswered) => at + FAST,
                Some(at) if at >= since => at + TRACK_INTERVAL,
                _ => since,
            }),
        }
    }

    /// The host that has answered within the last five probes, member or not.
    #[must_use]
    pub(crate) fn answers(&self, now: Instant) -> Option<MacAddr> {
        self.responders
            .first()
            .filter(|host| now.since(host.last) < TRACK_INTERVAL + FAST * SILENT_AFTER_PROBES)
            .filter(|_| !self.is_silent(now))
            .map(|host| host.mac)
    }

    /// The host that has answered last, unless that was before `since`, or it has missed a whole probe afterwards.
    pub(super) fn last_responder(&self, since: Instant) -> Option<MacAddr> {
        let host = self.responders.first().filter(|host| host.last >= since)?;
        (self.unanswered <= 1).then_some(host.mac)
    }

    /// Whether a host has answered since then, and has missed no probe afterwards.
    pub(super) fn is_answered_since(&self, since: Instant, now: Instant) -> bool {
        let has_missed = self.unanswered > 1 || (self.unanswered == 1 && self.answer_is_overdue(now));
        !has_missed && self.responders.first().is_some_and(|host| host.last >= since)
    }

    /// Returns true if no host has answered the last five probes.
    #[must_use]
    pub(crate) fn is_silent(&self, now: Instant) -> bool {
        self.unanswered >= SILENT_AFTER_PROBES && self.answer_is_overdue(now)
    }

    /// When [`AddressProber::is_silent`] begins to hold, unless a host answers. `None`: that needs another probe.
    #[must_use]
    pub(crate) fn silent_at(&self) -> Option<Instant> {
        (self.unanswered == SILENT_AFTER_PROBES).then_some(self.probed_at? + ANSWER_TIMEOUT)
    }

    /// Returns true if the VIP has been probed recently, so that a host outside the cluster would be known.
    ///
    /// Whether the last owner still answers does not matter: that it does not may be the very reason for the
    /// takeover.
    #[must_use]
    pub(crate) fn recently_probed(&self, now: Instant) -> bool {
        if self.was_calm {
            return true;
        }

        let recent = |at: Instant| now.since(at) < self.watch_interval * 2;
        let answered = self.responders.first().is_some_and(|host| recent(host.last));
        self.probed_at.is_some_and(recent)
            && (answered
                || self.unanswered > PROBES_BEFORE_TAKEOVER
                || (self.unanswered == PROBES_BEFORE_TAKEOVER && self.answer_is_overdue(now)))
    }

    fn answer_is_overdue(&self, now: Instant) -> bool {
        self.probed_at.is_some_and(|at| now.since(at) >= ANSWER_TIMEOUT)
            || self.unanswered > SILENT_AFTER_PROBES
    }

    fn probes_are_old(&self, now: Instant) -> bool {
        self.probed_at.is_some_and(|at| now.since(at) >= self.watch_interval * 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAC: MacAddr = MacAddr([2, 0, 0, 0, 0, 9]);

    fn at(ms: u64) -> Instant {
        Instant::from_micros(10_000_000 + ms * 1000)
    }

    /// Time in milliseconds until no host answers. `answer`: time of the only answer.
    fn silent_at(answer: Option<u64>) -> Option<u64> {
        let mut prober = AddressProber::default();
        (0..400).find(|ms| {
            prober.probe(Need::Take, at(*ms));
            if answer == Some(*ms) {
                prober.heard(MAC, at(*ms));
            }
            prober.is_silent(at(*ms))
        })
    }

    #[test]
    fn five_probes_without_an_answer_are_silence() {
        assert_eq!(silent_at(None), Some(100));
        assert_eq!(silent_at(Some(70)), Some(180));
    }

    #[test]
    fn owner_that_stops_answering_needs_no_more_probes() {
        let mut prober = AddressProber::default();
        prober.probe(Need::Watch, at(0));
        prober.heard(MAC, at(0));
        prober.probe(Need::Watch, at(2000));
        assert!(prober.recently_probed(at(2001)));
        assert!(!prober.recently_probed(at(4000)), "the last probe is too old");
    }

    #[test]
    fn vip_without_recent_probes_needs_two() {
        let mut prober = AddressProber::default();
        let first = (0..400).find(|ms| {
            prober.probe(Need::Take, at(*ms));
            prober.recently_probed(at(*ms))
        });
        assert_eq!(first, Some(40));
    }

    #[test]
    fn only_answers_from_outside_the_cluster_count_and_only_for_ten_seconds() {
        let mut prober = AddressProber::default();
        prober.heard(MAC, at(0));
        assert_eq!(prober.foreign_mac(|mac| mac == MAC, at(1)), None);
        assert_eq!(prober.foreign_mac(|_| false, at(9_999)), Some(MAC));
        assert_eq!(prober.foreign_mac(|_| false, at(10_000)), None);
    }

    #[test]
    fn host_that_answers_without_owning_the_vip_is_a_conflict_after_two_seconds() {
        let (owner, other) = (MacAddr([2, 0, 0, 0, 0, 1]), MAC);
        let mut prober = AddressProber::default();
        let begin = at(0);
        // Both answer each probe.
        for ms in [0, 2000] {
            prober.heard(other, at(ms));
            prober.heard(owner, at(ms));
            let conflict = prober.conflict(|mac| mac == owner, begin, at(ms));
            assert_eq!(conflict, (ms == 2000).then_some(other));
        }
        assert_eq!(
            prober.conflict(|mac| mac == owner, at(2001), at(2001)),
            None,
            "it may have stopped since then"
        );
    }
}
