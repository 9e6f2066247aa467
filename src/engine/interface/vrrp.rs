//! Virtual routers as configured, and the adverts that arrive for them.

use super::checks::Track;
use haclusterd_proto::VipId;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::time::Duration;

/// The configuration of a virtual router.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RouterConfig {
    /// ID of the router's addresses. A VIP with the same addresses has the same ID.
    pub vip: VipId,
    /// The name in logs and commands.
    pub name: String,
    /// Virtual router ID, from 1 to 255.
    pub vrid: u8,
    /// Version, interval and preemption.
    pub settings: Settings,
    /// Base priority, from 1 to 254, or 255 if this host owns the addresses itself.
    pub priority: u8,
    /// The addresses in its adverts.
    pub addresses: Vec<IpAddr>,
    /// The other routers, if adverts are sent by unicast. Empty: multicast is used.
    pub peers: Vec<UnicastPeer>,
    /// The group whose routers are master together or not at all.
    pub group: Option<String>,
    /// The checks that count for this router. `None`: all of them.
    pub track: Option<Vec<Track>>,
    /// Interval between two announcements while this router is the master. Zero turns them off.
    pub announce_refresh: Duration,
}

/// Another router with the same VRID. It is written as in keepalived: `10.0.0.12 min_ttl 254`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnicastPeer {
    /// The router's own address.
    pub addr: IpAddr,
    /// Minimum TTL or hop limit of its adverts when they arrive. 255: no router is in between (RFC 5082).
    pub min_ttl: u8,
    /// Maximum TTL or hop limit of its adverts when they arrive.
    pub max_ttl: u8,
}

impl FromStr for UnicastPeer {
    type Err = ();

    fn from_str(text: &str) -> Result<UnicastPeer, ()> {
        let mut words = text.split_whitespace();
        let addr = words.next().and_then(|addr| addr.parse().ok()).ok_or(())?;
        let mut peer = UnicastPeer { addr, min_ttl: 0, max_ttl: u8::MAX };
        while let Some(key) = words.next() {
            let limit = words.next().and_then(|limit| limit.parse().ok()).ok_or(())?;
            match key {
                "min_ttl" => peer.min_ttl = limit,
                "max_ttl" => peer.max_ttl = limit,
                _ => return Err(()),
            }
        }
        (peer.min_ttl <= peer.max_ttl).then_some(peer).ok_or(())
    }
}

impl fmt::Display for UnicastPeer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.addr)?;
        if self.min_ttl > 0 {
            write!(f, " min_ttl {}", self.min_ttl)?;
        }
        if self.max_ttl < u8::MAX {
            write!(f, " max_ttl {}", self.max_ttl)?;
        }
        Ok(())
    }
}

/// The version of VRRP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Version {
    /// VRRPv2 (RFC 3768).
    V2,
    /// VRRPv3 (RFC 9568).
    V3,
}

impl Version {
    /// The number in the packets.
    #[must_use]
    pub fn number(self) -> u8 {
        match self {
            Version::V2 => 2,
            Version::V3 => 3,
        }
    }
}

/// The settings of a virtual router.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The version of the adverts.
    pub version: Version,
    /// Advertisement_Interval (6.1): interval between two adverts.
    pub interval: Duration,
    /// Preempt_Mode (6.1): takes over from a master with a lower priority.
    pub preempt: bool,
    /// Time for which adverts of a master with a lower priority must arrive before this router takes over.
    pub preempt_delay: Duration,
    /// Takes over after one interval if no advert arrives: keepalived's `state MASTER`.
    pub eager: bool,
    /// Time after the daemon's start before it waits for a master.
    #[serde(default)]
    pub startup_delay: Duration,
}

/// An advert for a virtual router of this node. The message itself is valid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceivedAdvert {
    /// The virtual router.
    pub vip: VipId,
    /// The sender's address.
    pub source: IpAddr,
    /// The TTL or hop limit on arrival.
    pub hops: u8,
    /// It was sent to the multicast group, not to this host.
    pub multicast: bool,
    /// The version of VRRP.
    pub version: Version,
    /// The sender's priority.
    pub priority: u8,
    /// The sender's advert interval.
    pub interval: Duration,
    /// The addresses that the sender lists.
    pub addresses: Vec<IpAddr>,
    /// Its password or HMAC is right, or none is required.
    pub authentic: bool,
    /// Its checksum covers a pseudo header (true) or does not (false), unlike that of this router. `None`: both have the same form.
    #[serde(default)]
    pub other_checksum: Option<bool>,
}
