//! Hosts outside the cluster whose answers for the VIP are ignored, because an operator has run `move --force`.
//!
//! Every node stores them, and the owner repeats them to members that were absent or are new.

use crate::time::Instant;
use haclusterd_proto::MacAddr;
use serde::Serialize;
use std::time::Duration;

/// A host is no longer overruled once it has not answered for this long. A gateway's restart takes less.
const LIFETIME: Duration = Duration::from_secs(3600);
/// Minimum interval between two repetitions.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of hosts. One more replaces the first one, which is then reported as a conflict again.
const MAX_HOSTS: usize = 16;

/// The overruled hosts of one VIP.
#[derive(Clone, Default, Serialize)]
pub(crate) struct Overruled {
    hosts: Vec<Host>,
}

#[derive(Clone, Serialize)]
struct Host {
    mac: MacAddr,
    /// Time of its last answer, to within [`REPEAT_INTERVAL`].
    answered_at: Instant,
}

impl Overruled {
    /// Returns true if the host was not overruled before.
    pub(crate) fn add(&mut self, mac: MacAddr, now: Instant) -> bool {
        if self.contains(mac, now) {
            return false;
        }
        self.hosts.retain(|host| now.since(host.answered_at) < LIFETIME);
        if self.hosts.len() == MAX_HOSTS {
            self.hosts.remove(0);
        }
        self.hosts.push(Host { mac, answered_at: now });
        true
    }

    pub(crate) fn macs(&self, now: Instant) -> impl Iterator<Item = MacAddr> {
        self.hosts.iter().filter(move |host| now.since(host.answered_at) < LIFETIME).map(|host| host.mac)
    }

    /// A note for each host, because it may really have the VIP of this name.
    pub(crate) fn notes(&self, name: &str, now: Instant) -> impl Iterator<Item = String> {
        self.macs(now)
            .map(move |mac| format!("{name}: answers of {mac} are ignored, because of `move --force`"))
    }

    pub(crate) fn contains(&self, mac: MacAddr, now: Instant) -> bool {
        self.macs(now).any(|known| known == mac)
    }

    /// Notes an answer of an overruled host. Returns true if a repetition is due.
    pub(crate) fn answered(&mut self, mac: MacAddr, now: Instant) -> bool {
        let Some(host) = self.hosts.iter_mut().find(|host| host.mac == mac) else { return false };
        let is_due = now.since(host.answered_at) >= REPEAT_INTERVAL;
        if is_due {
            host.answered_at = now;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_is_overruled_until_an_hour_after_its_last_answer() {
        let (mut overruled, mac, start) = (Overruled::default(), MacAddr([2; 6]), Instant::default());
        overruled.add(mac, start);
        overruled.answered(mac, start + LIFETIME / 2);
        assert!(overruled.contains(mac, start + LIFETIME));
        assert!(!overruled.contains(mac, start + LIFETIME * 2));
    }
}
