//! C3: an unexpected answer for a VIP is only a conflict once a second one confirms it. A virtual machine that resumes answers for its
//! former VIPs for a moment.

use super::address_probe::{DOUBT, MAX_RESPONDERS};
use crate::time::{ANSWER_TTL, Instant};
use haclusterd_proto::MacAddr;

/// The hosts that have answered for one VIP although they do not own it.
#[derive(Clone, Default)]
pub(super) struct Suspects {
    /// The one that has answered last comes first.
    hosts: Vec<Suspect>,
    /// `None`: no probe is owed.
    probe_at: Option<Instant>,
}

#[derive(Clone, Copy)]
struct Suspect {
    mac: MacAddr,
    /// Time of its first answer.
    since: Instant,
    /// An answer after this time counts as a first one.
    until: Instant,
    is_confirmed: bool,
}

impl Suspects {
    /// Notes an answer of a host that had to be silent from `silent_from` on.
    pub(crate) fn answered(
        &mut self,
        mac: MacAddr,
        silent_from: Instant,
        now: Instant,
        next_turn: impl FnOnce() -> Instant,
    ) {
        if now < silent_from {
            return;
        }

        let known =
            self.hosts.iter().find(|host| host.mac == mac && host.since >= silent_from && now < host.until);
        let since = known.map_or(now, |host| host.since);
        let is_confirmed = now.since(since) >= DOUBT;

        let mut until = now + ANSWER_TTL;
        if !is_confirmed {
            until = *self.probe_at.get_or_insert_with(next_turn) + ANSWER_TTL;
        }

        self.hosts.retain(|host| host.mac != mac && now < host.until);
        self.hosts.insert(0, Suspect { mac, since, until, is_confirmed });
        self.hosts.truncate(MAX_RESPONDERS);
    }

    pub(crate) fn is_confirmed(&self, mac: MacAddr) -> bool {
        self.hosts.iter().any(|host| host.mac == mac && host.is_confirmed)
    }

    /// Returns true if a probe must be sent now.
    pub(crate) fn take_probe(&mut self, now: Instant) -> bool {
        self.probe_at.take_if(|at| *at <= now).is_some() && self.hosts.iter().any(|host| !host.is_confirmed)
    }

    pub(crate) fn probe_at(&self) -> Option<Instant> {
        self.probe_at
    }
}
