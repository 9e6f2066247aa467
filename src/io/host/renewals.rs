//! Renews the addresses that the fence guards, all together and rarely. The kernel reports each renewal to all programs, and
//! some of them, such as ntpd, only use a new address after some quiet seconds.

use crate::engine::time::Instant;
use crate::io::sys::netlink::{Address, MAX_LIFETIME};
use haclusterd_proto::VipId;
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::time::Duration;

/// Interval between two rounds.
const INTERVAL: Duration = Duration::from_secs(6);
/// An address outlasts its next round by at least this time, because that may wait for the kernel's RTNL lock.
pub(super) const RESERVE: Duration = Duration::from_secs(3);

/// The lifetime in seconds of an address that the rounds renew. `pause`: for how long the daemon may pause without losing it.
pub(super) fn lifetime(pause: Duration) -> u32 {
    let seconds = |span: Duration| u32::try_from(span.as_millis().div_ceil(1000)).unwrap_or(u32::MAX);
    seconds(INTERVAL + pause.max(RESERVE)).min(MAX_LIFETIME).max(seconds(pause))
}

/// Addresses that come and go together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Group {
    Vip(VipId),
    /// Those that this host has as a real server.
    Copies,
}

/// The addresses that the rounds renew.
#[derive(Default)]
pub(super) struct Renewals {
    groups: BTreeMap<Group, Vec<Address>>,
    next_at: Instant,
}

impl Renewals {
    /// Whether the group has these addresses, apart from their lifetimes.
    pub(crate) fn has(&self, group: Group, addresses: &[Address]) -> bool {
        let timeless = |address: &Address| Address { valid_for: 0, ..address.clone() };
        let Some(known) = self.groups.get(&group) else { return false };
        known.iter().map(timeless).eq(addresses.iter().map(timeless))
    }

    /// Renews these addresses from now on. They must last until the next round.
    pub(crate) fn insert(&mut self, group: Group, addresses: Vec<Address>, now: Instant) {
        if self.groups.is_empty() {
            self.next_at = now + INTERVAL;
        }
        self.groups.insert(group, addresses);
    }

    /// Renews the group no longer. Call this before its addresses are removed: a round would add them again.
    pub(crate) fn remove(&mut self, group: Group) -> Vec<Address> {
        self.groups.remove(&group).unwrap_or_default()
    }

    /// Leaves this address out, because another program has it now.
    pub(crate) fn leave_out(&mut self, place: (u32, IpNet)) {
        for addresses in self.groups.values_mut() {
            addresses.retain(|address| (address.ifindex, address.net) != place);
        }
    }

    /// The addresses of each group, if a round is due.
    pub(crate) fn take_round(&mut self, now: Instant) -> Vec<Vec<Address>> {
        if now < self.next_at {
            return Vec::new();
        }

        self.next_at = now + INTERVAL;
        self.groups.values().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lifetime_outlasts_a_round_and_the_lease() {
        let lifetimes = [399, 3000, 3263, 12_000, 60_000].map(|ms| lifetime(Duration::from_millis(ms)));
        assert_eq!(lifetimes, [9, 9, 10, 15, 60]);
    }
}
