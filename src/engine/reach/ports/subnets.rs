//! This host's own address in each subnet of the VIPs.
//!
//! A network manager removes an address and adds it again when it renews a lease or reloads. A node outside a VIP's subnet
//! would hand the VIP over, so an address still counts for a while after it has disappeared.

use crate::time::Instant;
use haclusterd_proto::reach::Reach;
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

/// Time for which a missing address still counts.
const GRACE_PERIOD: Duration = Duration::from_secs(10);

#[derive(Clone, Default)]
pub(crate) struct OwnSubnets {
    addresses: Vec<IpNet>,
    /// When each of the addresses that the host lacks stops counting.
    missing_until: BTreeMap<IpNet, Instant>,
}

impl OwnSubnets {
    /// The addresses that count, with their prefix lengths.
    pub(crate) fn all(&self) -> &[IpNet] {
        &self.addresses
    }

    /// Notes the addresses that the host has now. `vips`: the addresses of all VIPs.
    pub(crate) fn update(&mut self, present: Vec<IpNet>, vips: &[IpAddr], now: Instant) {
        let mut unreached = vips.to_vec();
        unreached.retain(|vip| !present.iter().any(|net| net.contains(vip)));

        let before = std::mem::replace(&mut self.addresses, present);
        let missing_before = std::mem::take(&mut self.missing_until);
        for net in before {
            if !self.addresses.contains(&net) && unreached.iter().any(|vip| net.contains(vip)) {
                let until = missing_before.get(&net).copied().unwrap_or(now + GRACE_PERIOD);
                self.missing_until.insert(net, until);
                self.addresses.push(net);
            }
        }

        self.addresses.truncate(Reach::MAX_ADDRESSES);
    }

    /// Forgets the addresses that have been missing for too long. Returns true if there were any.
    pub(crate) fn expire(&mut self, now: Instant) -> bool {
        if self.missing_until.values().all(|until| now < *until) {
            return false;
        }

        self.addresses.retain(|net| self.missing_until.get(net).is_none_or(|until| now < *until));
        self.missing_until.retain(|_, until| now < *until);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_address_counts_for_10_s_unless_it_is_replaced_or_needless() {
        let nets = |texts: &[&str]| texts.iter().map(|text| text.parse().unwrap()).collect::<Vec<IpNet>>();
        let vips = ["10.0.0.100", "10.1.0.100", "10.2.0.100"].map(|vip| vip.parse().unwrap());
        let at = |seconds| Instant::default() + Duration::from_secs(seconds);
        let mut own = OwnSubnets::default();
        own.update(nets(&["10.0.0.1/24", "10.1.0.1/24", "10.2.0.1/24"]), &vips, at(0));

        own.update(nets(&["10.0.0.2/24"]), &vips[..2], at(1));
        assert_eq!(own.all(), nets(&["10.0.0.2/24", "10.1.0.1/24"]));

        own.update(Vec::new(), &vips, at(5));
        assert!(!own.expire(at(10)) && own.expire(at(11)));
        assert_eq!(own.all(), nets(&["10.0.0.2/24"]));
    }
}
