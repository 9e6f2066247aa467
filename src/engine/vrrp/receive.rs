//! Checks the adverts that arrive for a virtual router, and describes mistakes in the configuration.
//!
//! The most common mistake in VRRP is hard to notice: two groups of hosts that use the same VRID by accident.

pub use crate::interface::vrrp::ReceivedAdvert;

use super::router::ADDRESS_OWNER;
use crate::interface::vrrp::{RouterConfig, Version};
use serde::Serialize;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// Why an advert is rejected: the checks of RFC 9568, 7.1, and RFC 3768, 7.1, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum RejectReason {
    /// It may have been forwarded by a router: its TTL or hop limit is wrong.
    Ttl,
    /// Its version differs from this router's.
    Version,
    /// It came by multicast instead of unicast or vice versa, or its sender is not one of `unicast_peers`.
    Sender,
    /// This router owns the addresses itself, so it accepts no adverts (priority 255).
    AddressOwner,
    /// The password or HMAC is wrong or missing, or the advert repeats an old one.
    Password,
    /// Version 2: its interval differs from this router's.
    Interval,
    /// It lists only addresses that this router does not have, so another group of hosts uses the same VRID.
    Addresses,
}

impl RejectReason {
    pub(crate) const ALL: [RejectReason; 7] = [
        RejectReason::Ttl,
        RejectReason::Version,
        RejectReason::Sender,
        RejectReason::AddressOwner,
        RejectReason::Password,
        RejectReason::Interval,
        RejectReason::Addresses,
    ];

    /// Name of the counter for this reason.
    pub(crate) fn name(self) -> &'static str {
        match self {
            RejectReason::Ttl => "vrrp_bad_ttl",
            RejectReason::Version => "vrrp_bad_version",
            RejectReason::Sender => "vrrp_bad_sender",
            RejectReason::AddressOwner => "vrrp_own_addresses",
            RejectReason::Password => "vrrp_bad_password",
            RejectReason::Interval => "vrrp_bad_interval",
            RejectReason::Addresses => "vrrp_other_addresses",
        }
    }
}

impl RouterConfig {
    /// Checks an advert against this router's configuration (RFC 9568, 7.1). The message itself has already been
    /// checked.
    pub fn validate(&self, heard: &ReceivedAdvert) -> Result<(), RejectReason> {
        self.reject_reasons(heard).next().map_or(Ok(()), Err)
    }

    /// Whether this router owns the addresses, and only rejects the advert of a master with a lower priority for that reason.
    pub(super) fn outranks_as_owner(&self, heard: &ReceivedAdvert) -> bool {
        heard.priority < ADDRESS_OWNER && self.reject_reasons(heard).eq([RejectReason::AddressOwner])
    }

    fn reject_reasons(&self, heard: &ReceivedAdvert) -> impl Iterator<Item = RejectReason> + use<> {
        let peer = self.peers.iter().find(|peer| peer.addr == heard.source);
        let wrong_way = match self.peers.is_empty() {
            true => !heard.multicast,
            false => heard.multicast || peer.is_none(),
        };
        let wrong_ttl = match peer {
            _ if heard.multicast => heard.hops != 255,
            Some(peer) => !(peer.min_ttl..=peer.max_ttl).contains(&heard.hops),
            None => false,
        };
        let wrong_interval = self.settings.version == Version::V2 && self.has_other_interval(heard);
        [
            (wrong_ttl, RejectReason::Ttl),
            (heard.version != self.settings.version, RejectReason::Version),
            (wrong_way, RejectReason::Sender),
            (self.priority == ADDRESS_OWNER, RejectReason::AddressOwner),
            (!heard.authentic, RejectReason::Password),
            (wrong_interval, RejectReason::Interval),
            (self.is_for_others(heard), RejectReason::Addresses),
        ]
        .into_iter()
        .filter_map(|(wrong, why)| wrong.then_some(why))
    }

    /// Describes a difference between the sender's configuration and this router's, and what to do about it. `None`:
    /// there is none. `verdict`: the result of [`RouterConfig::validate`].
    #[must_use]
    pub fn misconfiguration(
        &self,
        heard: &ReceivedAdvert,
        verdict: Result<(), RejectReason>,
    ) -> Option<String> {
        let what = match verdict {
            Err(why) => self.reject_text(heard, why)?,
            Ok(()) => self.difference_text(heard)?,
        };
        Some(format!("{}: the advert from {} for VRID {} {what}", self.name, heard.source, self.vrid))
    }

    fn reject_text(&self, heard: &ReceivedAdvert, why: RejectReason) -> Option<String> {
        Some(match why {
            RejectReason::Ttl if heard.multicast => {
                format!("arrived with TTL {} instead of 255: no router may forward it", heard.hops)
            }
            RejectReason::Ttl => {
                format!("arrived with TTL {}, outside min_ttl and max_ttl of that peer", heard.hops)
            }
            RejectReason::Version => {
                format!(
                    "has version {}: set `version` to the same value on all hosts",
                    heard.version.number()
                )
            }
            RejectReason::Sender if heard.multicast => {
                "arrived by multicast: list unicast peers on all hosts, or on none".into()
            }
            RejectReason::Sender => {
                "arrived by unicast, but its sender is not among the unicast peers: add it there".into()
            }
            RejectReason::AddressOwner if heard.priority == ADDRESS_OWNER => {
                "has priority 255, like this host: only the host that owns the addresses may have it".into()
            }
            RejectReason::AddressOwner => return checksum_text(heard),
            RejectReason::Password => {
                "has a different password or key: set the same one on all hosts, or use another VRID for one group"
                    .into()
            }
            RejectReason::Interval => self.interval_text(heard),
            RejectReason::Addresses => format!(
                "is for other addresses ({}), so it is ignored: use another VRID for one of the two groups of hosts; \
                 `haclusterd doctor --vrid` proposes one",
                list(&heard.addresses.iter().copied().collect()),
            ),
        })
    }

    /// Whether the advert and this router have no address in common. A list that differs only in part must count, and so must an empty one:
    /// otherwise, hosts with a small mistake in their configuration would both be master.
    fn is_for_others(&self, heard: &ReceivedAdvert) -> bool {
        let is_ours = |address: &IpAddr| self.addresses.contains(address);
        !self.addresses.is_empty() && !heard.addresses.is_empty() && !heard.addresses.iter().any(is_ours)
    }

    /// Differences that do not cause an advert to be rejected: if it were ignored, there would be two masters.
    fn difference_text(&self, heard: &ReceivedAdvert) -> Option<String> {
        if self.has_other_addresses(heard) {
            return Some(format!(
                "lists {}, but this host has {}: write the same addresses on all hosts",
                list(&heard.addresses.iter().copied().collect()),
                list(&self.addresses.iter().copied().collect())
            ));
        }
        if self.has_other_interval(heard) {
            return Some(self.interval_text(heard));
        }
        checksum_text(heard)
    }

    pub(super) fn has_other_addresses(&self, heard: &ReceivedAdvert) -> bool {
        BTreeSet::from_iter(&heard.addresses) != BTreeSet::from_iter(&self.addresses)
    }

    fn has_other_interval(&self, heard: &ReceivedAdvert) -> bool {
        heard.interval != self.settings.interval
    }

    fn interval_text(&self, heard: &ReceivedAdvert) -> String {
        format!(
            "has an interval of {:?}, but this host has {:?}: set the same advert interval on all hosts",
            heard.interval, self.settings.interval
        )
    }
}

/// This router accepts both forms of the checksum, but the sender may drop the adverts with the other one.
fn checksum_text(heard: &ReceivedAdvert) -> Option<String> {
    let (form, in_keepalived) = match heard.other_checksum? {
        true => ("with a pseudo header", "remove"),
        false => ("without a pseudo header (RFC 9568)", "add"),
    };
    Some(format!(
        "has a checksum {form}, so its sender may drop this host's adverts: set `checksum_pseudo_header = {}`, or \
         {in_keepalived} v3_checksum_as_v2 in a keepalived.conf",
        heard.other_checksum?
    ))
}

/// The first three addresses, and the number of the others.
fn list(addresses: &BTreeSet<IpAddr>) -> String {
    const MAX_SHOWN: usize = 3;
    let first: Vec<String> = addresses.iter().take(MAX_SHOWN).map(ToString::to_string).collect();
    match addresses.len().saturating_sub(MAX_SHOWN) {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vrrp::router::Settings;
    use haclusterd_proto::VipId;
    use std::time::Duration;

    const SECOND: Duration = Duration::from_secs(1);

    fn ours() -> RouterConfig {
        let settings = Settings {
            version: Version::V3,
            interval: SECOND,
            preempt: true,
            preempt_delay: Duration::ZERO,
            eager: false,
            startup_delay: Duration::ZERO,
        };
        RouterConfig {
            vip: VipId(1),
            name: "web".into(),
            vrid: 51,
            settings,
            priority: 100,
            addresses: vec!["10.0.0.100".parse().unwrap()],
            peers: Vec::new(),
            group: None,
            track: None,
            announce_refresh: Duration::ZERO,
        }
    }

    fn theirs() -> ReceivedAdvert {
        ReceivedAdvert {
            vip: VipId(1),
            source: "10.0.0.12".parse().unwrap(),
            hops: 255,
            multicast: true,
            version: Version::V3,
            priority: 150,
            interval: SECOND,
            addresses: ours().addresses,
            authentic: true,
            other_checksum: None,
        }
    }

    /// The message about an advert that differs in one thing. Empty: there is none.
    fn message_for(ours: &RouterConfig, differ: impl Fn(&mut ReceivedAdvert)) -> String {
        let mut heard = theirs();
        differ(&mut heard);
        ours.misconfiguration(&heard, ours.validate(&heard)).unwrap_or_default()
    }

    #[test]
    fn each_difference_is_reported_with_its_remedy() {
        let unicast = RouterConfig { peers: vec!["10.0.0.13".parse().unwrap()], ..ours() };
        let near = RouterConfig { peers: vec!["10.0.0.12 min_ttl 255".parse().unwrap()], ..ours() };
        let mut old = ours();
        old.settings.version = Version::V2;
        type Case<'a> = (&'a RouterConfig, fn(&mut ReceivedAdvert), &'a str);
        let cases: [Case<'_>; 12] = [
            (&ours(), |_| {}, ""),
            (&ours(), |heard| heard.hops = 254, "arrived with TTL 254 instead of 255"),
            (&ours(), |heard| heard.version = Version::V2, "has version 2: set `version`"),
            (&ours(), |heard| heard.multicast = false, "its sender is not among the unicast peers"),
            (&unicast, |_| {}, "arrived by multicast: list unicast peers on all hosts"),
            (
                &near,
                |heard| (heard.multicast, heard.hops) = (false, 254),
                "arrived with TTL 254, outside min_ttl and max_ttl of that peer",
            ),
            (&ours(), |heard| heard.other_checksum = Some(false), "set `checksum_pseudo_header = false`"),
            (&ours(), |heard| heard.other_checksum = Some(true), "set `checksum_pseudo_header = true`"),
            (&ours(), |heard| heard.authentic = false, "has a different password"),
            (&ours(), |heard| heard.interval = SECOND * 2, "has an interval of 2s, but this host has 1s"),
            (
                &ours(),
                |heard| heard.addresses = vec!["10.0.0.7".parse().unwrap()],
                "is for other addresses (10.0.0.7), so it is ignored",
            ),
            (
                &ours(),
                |heard| heard.addresses.push("10.0.0.101".parse().unwrap()),
                "lists 10.0.0.100, 10.0.0.101, but this host has 10.0.0.100: write the same addresses",
            ),
        ];
        for (ours, differ, part) in cases {
            let message = message_for(ours, differ);
            assert!(
                message.contains(part) && message.is_empty() == part.is_empty(),
                "expected {part:?}, got {message:?}"
            );
        }
        old.settings.interval = SECOND * 3;
        let other = |heard: &mut ReceivedAdvert| heard.version = Version::V2;
        assert!(message_for(&old, other).contains("has an interval of 1s, but this host has 3s"));
    }

    #[test]
    fn only_one_router_may_own_the_addresses() {
        let owner = RouterConfig { priority: ADDRESS_OWNER, ..ours() };
        assert!(
            message_for(&owner, |heard| heard.priority = 255).contains("has priority 255, like this host")
        );
        assert_eq!(message_for(&owner, |_| {}), "", "RFC 9568, 7.1: it accepts no adverts");
        assert_eq!(owner.validate(&theirs()), Err(RejectReason::AddressOwner));
    }
}
