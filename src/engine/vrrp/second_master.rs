//! Finds another host that is the master of a virtual router at the same time as this one. That is only reported.
//!
//! A firewall that drops adverts lets ARP pass, so the master probes its own address. If adverts are only lost in one
//! direction, those of the other master keep arriving, even from another link.
//!
//! Answers of the default gateway and of an ARP proxy are ignored. Any other host that answers is treated as a master.

use super::router::Advert;
use crate::text::reason::OtherMaster;
use crate::time::Instant;
use crate::vip::CALM_INTERVAL;
use crate::vip::address_probe::{AddressProber, DOUBT, Need, SLOW};
use haclusterd_proto::MacAddr;
use std::time::Duration;

/// Minimum time between the first and the last sign of another master: about that between two probes.
const MIN_DURATION: Duration = Duration::from_millis(1500);
/// Time for which an answer counts. One probe may be lost.
const ANSWER_VALIDITY: Duration = Duration::from_secs(5);
/// Number of the sender's intervals for which an advert counts.
const ADVERT_VALIDITY: u32 = 3;

/// The signs of another master since this router's last change of state.
#[derive(Clone)]
pub(super) struct SecondMaster {
    /// Until then, the previous master may still have the addresses. Its answer to a probe could also draw a virtual MAC
    /// back to its switch port.
    settled_at: Instant,
    prober: AddressProber,
    adverts: Option<Adverts>,
}

/// Adverts that have arrived in a row.
#[derive(Clone, Copy)]
struct Adverts {
    first_at: Instant,
    last_at: Instant,
    last: Advert,
}

impl SecondMaster {
    pub(crate) fn new(now: Instant) -> SecondMaster {
        SecondMaster { settled_at: now + DOUBT, prober: AddressProber::default(), adverts: None }
    }

    /// Returns true if a probe must be sent now. `interval`: that between two probes while no host answers.
    pub(crate) fn probe(&mut self, interval: Duration, now: Instant) -> bool {
        let is_answered = self.prober.macs(now).next().is_some();
        // Of two masters, one is new.
        let usual =
            if now < self.settled_at + CALM_INTERVAL { interval.max(SLOW) } else { interval + CALM_INTERVAL };
        self.prober.set_pace(if is_answered { SLOW } else { usual }, now);
        self.settled_at <= now && self.prober.probe(Need::Watch, now)
    }

    /// Notes that another host has answered for the addresses.
    pub(crate) fn answered(&mut self, mac: MacAddr, now: Instant) {
        if self.settled_at <= now {
            self.prober.heard(mac, now);
        }
    }

    /// Notes an advert whose sender should have become a backup.
    pub(crate) fn advertised(&mut self, advert: Advert, now: Instant) {
        if self.settled_at <= now {
            let first_at = self.valid_adverts(now).map_or(now, |adverts| adverts.first_at);
            self.adverts = Some(Adverts { first_at, last_at: now, last: advert });
        }
    }

    /// `None`: no other host has acted as the master for long.
    pub(crate) fn found(&self, now: Instant) -> Option<OtherMaster> {
        if let Some(adverts) = self.valid_adverts(now)
            && adverts.last_at.since(adverts.first_at) >= MIN_DURATION
        {
            return Some(OtherMaster::Advertises(adverts.last.source));
        }
        self.prober.steady_responder(MIN_DURATION, ANSWER_VALIDITY, now).map(OtherMaster::Answers)
    }

    fn valid_adverts(&self, now: Instant) -> Option<Adverts> {
        self.adverts.filter(|adverts| now.since(adverts.last_at) < adverts.last.interval * ADVERT_VALIDITY)
    }
}
