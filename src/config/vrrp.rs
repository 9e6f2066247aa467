//! `[[vrrp]]`: virtual routers that work with keepalived and hardware.

use super::secret::Secret;
use super::{Address, Vip};
use crate::engine::health::Track;
use crate::engine::routers::UnicastPeer;
use crate::engine::vrrp::Version;
use haclusterd_proto::vrrp::hmac::HmacKey;
use haclusterd_proto::{MacAddr, VipId};
use std::net::IpAddr;
use std::time::Duration;

/// Added to the name of a virtual router if a VIP has its addresses.
pub(super) const ROUTER_END: &str = "-vrrp";

/// One virtual router. All its addresses in adverts have the same family.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Vrrp {
    /// Its addresses, and how they are announced.
    pub vip: Vip,
    /// The addresses in its adverts. One may be there twice.
    pub listed: Vec<IpAddr>,
    /// The `[[vip]]` that has its addresses. The first of that VIP's virtual routers moves all of them, and has its ID.
    pub part_of: Option<VipId>,
    pub vrid: u8,
    pub version: Version,
    /// 255: the address owner of RFC 9568, which always has the addresses.
    pub priority: u8,
    /// Advert interval.
    pub interval: Duration,
    /// `state = "master"`: at start, this node waits only one advert interval for another master, not three.
    pub eager: bool,
    /// Version 2 only.
    pub password: Option<Secret>,
    /// The password is the key of an authentication header. Otherwise it is sent unencrypted.
    pub ah: bool,
    /// Authentication as in keepalived 2.4, for both versions and both address families.
    pub hmac: Option<Hmac>,
    /// Hosts to which adverts are sent. Empty: multicast.
    pub peers: Vec<UnicastPeer>,
    /// Multicast group of the adverts. `None`: that of the standard.
    pub multicast_group: Option<IpAddr>,
    /// Time after the daemon's start before this router waits for a master.
    pub startup_delay: Duration,
    /// The router is in fault while its interface is down.
    pub tracks_link: bool,
    /// Further interfaces of its addresses, routes and rules that may be down.
    pub untracked: Vec<String>,
    /// Source address of this node's adverts. `None`: the first address of the interface.
    pub source: Option<IpAddr>,
    /// Version 3 with IPv4: the checksum includes the pseudo-header, as in keepalived.
    pub pseudo_header: bool,
    /// This host accepts packets for the addresses (`Accept_Mode` in RFC 9568).
    pub accept: bool,
    /// All virtual routers of a group are master, or none is.
    pub group: Option<String>,
    /// The checks that change the priority. `None`: all.
    pub track: Option<Vec<Track>>,
}

/// The authentication of adverts by an HMAC.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hmac {
    /// Adverts are signed with the first key. Those of other routers may have any of them.
    pub keys: Vec<HmacKey>,
    /// How much the clocks of the routers may differ. Zero: any difference is allowed.
    pub window: Duration,
    /// This router signs its adverts.
    pub sends: bool,
    /// Adverts without an HMAC are refused.
    pub required: bool,
}

/// A macvlan interface with the group's MAC address. It exists only while this node is master.
///
/// Addresses with `dev` keep the MAC address of that interface. Excluded addresses of the other family use the virtual MAC address
/// too, unlike in keepalived.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VirtualMac {
    pub interface: String,
    pub mac: MacAddr,
}

/// Whether the senders tell the adverts of two virtual routers apart. Both lists of peers may also name the `source`.
pub(super) fn have_other_peers([one, other]: [Vec<IpAddr>; 2], source: Option<IpAddr>) -> bool {
    one != other
        && !one.is_empty()
        && !other.is_empty()
        && one.iter().all(|peer| Some(*peer) == source || !other.contains(peer))
}

impl Vrrp {
    /// Whether its adverts are sent by IPv6. If they name no address, the source or the peers decide that.
    #[must_use]
    pub fn is_ipv6(&self) -> bool {
        match self.listed.as_slice() {
            [] => self.source.or(self.peers.first().map(|peer| peer.addr)).is_some_and(|ip| ip.is_ipv6()),
            listed => listed.iter().any(IpAddr::is_ipv6),
        }
    }

    /// The name that notify programs get: without the end by which it differs from the name of a VIP.
    #[must_use]
    pub(crate) fn instance_name(&self) -> &str {
        let name = self.vip.name.as_str();
        name.strip_suffix(ROUTER_END).filter(|_| self.part_of.is_some()).unwrap_or(name)
    }

    /// Whether `next` sends its adverts on the same interface and by the same protocol, so that this virtual router can
    /// continue as `next` after a reload.
    #[must_use]
    pub(crate) fn can_continue_as(&self, next: &Vrrp) -> bool {
        self.vip.interface == next.vip.interface && self.is_ipv6() == next.is_ipv6()
    }

    /// Whether the addresses that `next` also has can stay as they are: with the same MAC address, interface and label.
    #[must_use]
    pub(crate) fn keeps_addresses(&self, next: &Vrrp) -> bool {
        let (old, new) = (&self.vip, &next.vip);
        let is_same =
            |address: &Address| new.all().all(|other| other.ip() != address.ip() || other == address);
        // All addresses on the interface with the virtual MAC are known when it is created.
        let is_same_interface = old.virtual_mac == new.virtual_mac
            && (old.virtual_mac.is_none()
                || (&old.addresses, &old.excluded) == (&new.addresses, &new.excluded));
        is_same_interface && old.all().all(is_same)
    }
}
