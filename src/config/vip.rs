//! The values of one `[[vip]]`.
//!
//! The writer and the digest name all fields, so a new field does not compile until both handle it.

use super::hooks::Notify;
use super::{Announce, Placement, Route, Rule, VirtualMac};
use haclusterd_proto::service::{Protocol, Target};
use haclusterd_proto::{AddrId, Priority, VipId};
use ipnet::IpNet;
use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// Addresses that always move together: a `[[vip]]`, or the addresses of a `[[vrrp]]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Vip {
    pub id: VipId,
    pub name: String,
    /// All addresses of a `[[vip]]`. Of a `[[vrrp]]`, those in VRRP adverts, which may be empty only if `excluded` is not.
    pub addresses: Vec<Address>,
    /// `[[vrrp]]` only: addresses that move with the others, but are not in VRRP adverts. IPv4 and IPv6 may be mixed.
    pub excluded: Vec<Address>,
    /// Routes are added after the addresses and removed before them.
    pub routes: Vec<Route>,
    pub rules: Vec<Rule>,
    /// The node's file has the key `routes` for this VIP, even if the list is empty.
    pub has_own_routes: bool,
    pub has_own_rules: bool,
    /// Interface of the addresses that name none themselves. `None` only on a witness, which owns no VIP.
    pub interface: Option<String>,
    /// The node's file names the interface in the VIP's own table.
    pub has_own_interface: bool,
    /// `[[vip]]` only: each node uses its interface with the VIP's subnet, unless its file names one for the VIP.
    pub find_interface: bool,
    /// The kernel gets the addresses with their configured prefix lengths, as with keepalived.
    pub real_prefix: bool,
    /// Interface with the virtual MAC on top of `interface`, if the addresses are on one.
    pub virtual_mac: Option<VirtualMac>,
    pub preempt: bool,
    /// `preempt` is not written, and false because of the `role`.
    pub stays_by_role: bool,
    pub preempt_delay: Duration,
    /// `preempt_delay` is written, and zero.
    pub preempts_at_once: bool,
    /// Interval of announcements while this node owns the VIP. `None`: announce only after a takeover.
    pub announce_refresh: Option<Duration>,
    /// `[[vip]]` only: time for which a previous owner finishes its connections. Zero: it resets them at once.
    /// `None`: that depends on the checks. [`Config::finish`](super::Config::finish) has the value that counts.
    pub finish: Option<Duration>,
    /// `[[vip]]` only: the ports whose connections are finished. `None`: the web ports.
    pub finish_ports: Option<BTreeSet<u16>>,
    /// `[[vip]]` only. `None`: the default. [`Config::reset_delay`](super::Config::reset_delay) has the value that counts.
    pub reset_delay: Option<Duration>,
    /// `[[vip]]` only: TCP ports whose connections the owner balances among the nodes.
    pub balance: Vec<u16>,
    /// `[[vip]]` only.
    pub announce: Announce,
    /// `[[vip]]` only.
    pub placement: Placement,
    /// `[[vip]]` only: this node's base priority for the VIP. `None`: `node.priority`.
    pub priority: Option<Priority>,
    pub notify: Notify,
}

impl Vip {
    /// The interface that the addresses are installed on: the one with the virtual MAC, if there is one.
    #[must_use]
    pub(crate) fn address_interface(&self) -> Option<&str> {
        self.virtual_mac.as_ref().map(|own| own.interface.as_str()).or(self.interface.as_deref())
    }

    /// The interface of one address, ignoring a virtual MAC: its own, or that of the VIP.
    #[must_use]
    pub(crate) fn link_of<'a>(&'a self, address: &'a Address) -> Option<&'a str> {
        address.interface.as_deref().or(self.interface.as_deref())
    }

    /// Whether programs may advertise the prefix of this IPv6 address, with its lifetime.
    #[must_use]
    pub(crate) fn shows_ipv6_prefix(&self, address: &Address) -> bool {
        self.real_prefix
            && address.ip().is_ipv6()
            && address.net.prefix_len() < 128
            && !address.is_link_local()
    }

    /// All addresses that move together, including the excluded ones.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Address> {
        self.addresses.iter().chain(&self.excluded)
    }

    /// The services that `balance` stands for.
    pub(crate) fn balanced(&self) -> impl Iterator<Item = Target> {
        let sockets =
            self.ips().flat_map(|ip| self.balance.iter().map(move |port| SocketAddr::new(ip, *port)));
        sockets.map(|socket| Target::Socket(Protocol::Tcp, socket))
    }

    /// Without the excluded addresses.
    pub fn ips(&self) -> impl Iterator<Item = IpAddr> + '_ {
        self.addresses.iter().map(Address::ip)
    }

    /// Whether there is an IPv6 address, apart from the excluded ones.
    #[must_use]
    pub(crate) fn is_ipv6(&self) -> bool {
        self.ips().any(|ip| ip.is_ipv6())
    }

    #[must_use]
    pub(crate) fn addr_ids(&self) -> Vec<AddrId> {
        self.ips().map(AddrId::of).collect()
    }
}

/// An address with its interface and label.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address {
    pub net: IpNet,
    /// `None`: the interface of the VIP. If an address's own interface is down or missing, the node still serves the other addresses
    /// of a `[[vip]]`, but a `[[vrrp]]` is in fault.
    pub interface: Option<String>,
    /// IPv4 only.
    pub label: Option<String>,
}

/// Whether it is an IPv6 address that only has a meaning on its link.
#[must_use]
pub(crate) fn is_link_local(ip: IpAddr) -> bool {
    matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local())
}

impl Address {
    /// See [`is_link_local`].
    #[must_use]
    pub(crate) fn is_link_local(&self) -> bool {
        is_link_local(self.ip())
    }

    #[must_use]
    pub fn ip(&self) -> IpAddr {
        self.net.addr()
    }

    /// Whether it has `dev` or a label.
    #[must_use]
    pub(crate) fn is_placed(&self) -> bool {
        self.interface.is_some() || self.label.is_some()
    }
}

/// As in the configuration file.
impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.net)?;
        self.interface.iter().try_for_each(|dev| write!(f, " dev {dev}"))?;
        self.label.iter().try_for_each(|label| write!(f, " label {label}"))
    }
}
