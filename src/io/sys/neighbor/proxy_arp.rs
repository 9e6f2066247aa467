//! Recognizes ARP proxies: hosts that answer probes for addresses that they do not have.
//!
//! A host that answers for a watched address is tested: it alone is asked for addresses that it cannot have.

use haclusterd_proto::MacAddr;
use ipnet::Ipv4Net;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::{Duration, Instant};

/// The dummy address of RFC 7600.
const UNUSED_IPV4: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);
/// An arbitrary second half of an IPv6 address.
const UNUSED_INTERFACE_ID: u128 = 0x6861_636c_9d3e_71b5;
/// The interval between two tests of an ordinary host doubles from the minimum to the maximum.
const MIN_INTERVAL: Duration = Duration::from_millis(20);
const MAX_INTERVAL: Duration = Duration::from_secs(60);
/// Minimum interval between two tests of a proxy.
const PROXY_INTERVAL: Duration = Duration::from_secs(1);
/// A proxy is an ordinary host again after this number of tests in a row without an answer.
const MAX_UNANSWERED: u32 = 8;
/// Maximum number of hosts that are remembered. One that is forgotten is tested again.
const MAX_HOSTS: usize = 256;

/// The hosts that answer for watched addresses on one interface.
#[derive(Debug, Default)]
pub(super) struct Proxies {
    is_enabled: bool,
    /// This host's IPv4 address and another one of its subnet, for proxies that only answer within it. A proxy must
    /// answer for both, because a copy of this machine has the first one.
    pair: Option<[IpAddr; 2]>,
    hosts: Vec<Host>,
}

/// A host, for either IPv4 or IPv6.
#[derive(Debug)]
struct Host {
    mac: MacAddr,
    /// An address that no host has.
    unused: IpAddr,
    /// The watched addresses for which it has answered.
    claimed: BTreeSet<IpAddr>,
    /// For which addresses of the pair it has answered since the last test.
    has_pair: [bool; 2],
    is_proxy: bool,
    unanswered: u32,
    tested_at: Option<Instant>,
}

impl Proxies {
    /// Begins to test hosts. `own`: an address of this interface with its subnet.
    pub(crate) fn enable(&mut self, own: Option<Ipv4Net>, watched: &BTreeSet<IpAddr>) {
        self.is_enabled = true;
        let Some(net) = own else { return };
        let own = IpAddr::V4(net.addr());
        if self.pair.is_none_or(|[known, _]| known != own) {
            let other = net.hosts().map(IpAddr::V4).find(|addr| *addr != own && !watched.contains(addr));
            self.pair = other.map(|other| [own, other]);
        }
    }

    /// Whether the host is a proxy for the family of this address.
    pub(crate) fn contains(&self, mac: MacAddr, addr: IpAddr) -> bool {
        self.position(mac, addr).is_some_and(|at| self.hosts[at].is_proxy)
    }

    /// Notes an answer for a watched address. Returns the addresses for which the host must be probed now.
    pub(crate) fn claimed(&mut self, mac: MacAddr, addr: IpAddr, now: Instant) -> Vec<IpAddr> {
        if !self.is_enabled {
            return Vec::new();
        }
        let at = self.position(mac, addr).unwrap_or_else(|| self.add(mac, addr));
        let host = &mut self.hosts[at];
        if host.claimed.insert(addr) && !host.is_proxy {
            host.unanswered = 0;
        }
        if host.tested_at.is_some_and(|at| now < at + host.interval()) {
            return Vec::new();
        }
        host.is_proxy &= host.unanswered < MAX_UNANSWERED;
        host.unanswered += 1;
        host.tested_at = Some(now);
        host.has_pair = [false; 2];
        match self.pair {
            Some([own, other]) if addr.is_ipv4() => vec![host.unused, own, other],
            _ => vec![host.unused],
        }
    }

    /// Notes an answer for any other address. If it reveals a proxy, returns the watched addresses that it has claimed.
    pub(crate) fn answered(&mut self, mac: MacAddr, addr: IpAddr) -> BTreeSet<IpAddr> {
        let Some(at) = self.position(mac, addr) else { return BTreeSet::new() };
        let host = &mut self.hosts[at];
        if let Some(which) = self.pair.iter().flatten().position(|one| *one == addr) {
            host.has_pair[which] = true;
        }
        if addr != host.unused && host.has_pair != [true; 2] {
            return BTreeSet::new();
        }
        host.unanswered = 0;
        let was_known = std::mem::replace(&mut host.is_proxy, true);
        if was_known { BTreeSet::new() } else { host.claimed.clone() }
    }

    fn position(&self, mac: MacAddr, addr: IpAddr) -> Option<usize> {
        self.hosts.iter().position(|host| host.mac == mac && host.unused.is_ipv4() == addr.is_ipv4())
    }

    fn add(&mut self, mac: MacAddr, addr: IpAddr) -> usize {
        if self.hosts.len() == MAX_HOSTS {
            self.hosts.remove(self.hosts.iter().position(|host| !host.is_proxy).unwrap_or(0));
        }
        let unused = match addr {
            IpAddr::V4(_) => UNUSED_IPV4.into(),
            IpAddr::V6(addr) => {
                Ipv6Addr::from_bits((addr.to_bits() >> 64 << 64) | UNUSED_INTERFACE_ID).into()
            }
        };
        self.hosts.push(Host {
            mac,
            unused,
            claimed: BTreeSet::new(),
            has_pair: [false; 2],
            is_proxy: false,
            unanswered: 0,
            tested_at: None,
        });
        self.hosts.len() - 1
    }
}

impl Host {
    fn interval(&self) -> Duration {
        if self.is_proxy {
            return PROXY_INTERVAL;
        }
        (MIN_INTERVAL * 2u32.saturating_pow(self.unanswered)).min(MAX_INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAC: MacAddr = MacAddr([2, 0, 0, 0, 0, 9]);
    const VIP: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1));

    /// The state after the test of a host that answers for all addresses that begin with `prefix`.
    fn tested(prefix: &str) -> Proxies {
        let mut proxies = Proxies::default();
        proxies.enable("10.0.0.11/24".parse().ok(), &[VIP].into());
        for addr in proxies.claimed(MAC, VIP, Instant::now()) {
            if addr.to_string().starts_with(prefix) {
                proxies.answered(MAC, addr);
            }
        }
        proxies
    }

    #[test]
    fn proxy_answers_for_addresses_that_it_cannot_have() {
        for (prefix, is_proxy) in
            [("", true), ("10.", true), ("192.", true), ("10.0.0.1", false), ("10.0.0.2", false)]
        {
            assert_eq!(tested(prefix).contains(MAC, VIP), is_proxy, "{prefix}");
        }
        assert!(!tested("").contains(MAC, "fd00::1".parse().unwrap()));
    }

    #[test]
    fn former_proxy_is_an_ordinary_host() {
        let mut proxies = tested("");
        for round in 1..=MAX_UNANSWERED + 1 {
            assert!(proxies.contains(MAC, VIP));
            proxies.claimed(MAC, VIP, Instant::now() + PROXY_INTERVAL * round);
        }
        assert!(!proxies.contains(MAC, VIP));
    }
}
