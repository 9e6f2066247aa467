//! Lets virtual addresses take no packets, although this host announces them: `accept = false`, which is RFC 9568's
//! Accept_Mode and keepalived's `no_accept`.
//!
//! ```text
//! table netdev haclusterd-deaf {
//!     chain ingress-2 {
//!         type filter hook ingress device "eth0" priority -900; policy accept;
//!         ip daddr 10.9.0.100 drop
//!         ip6 daddr fd00::100 ip6 nexthdr != icmpv6 drop
//!         ip6 daddr fd00::100 icmpv6 type echo-request drop
//!     }
//! }
//! ```
//! ARP requests and neighbor solicitations are not dropped (RFC 9568, 6.1). The rules end by themselves, so
//! [`turn`] must be called again after [`INTERVAL`].

use crate::io::fence::FenceError;
use crate::io::fence::plain::{self, INGRESS};
use crate::io::fence::rules::{self, ICMPV6};
use crate::io::fence::wire::Bytes;
use std::net::IpAddr;
use std::time::Duration;

const NAME: &str = "haclusterd-deaf";
/// The rest of the rules' lifetime is longer than that of an address.
pub const INTERVAL: Duration = Duration::from_secs(plain::LIFETIME.as_secs() / 3);

/// Where an IPv6 packet has the next header and the ICMPv6 type, in bytes from the start of the network header.
const NEXT_HEADER_OFFSET: u32 = 6;
const ICMPV6_TYPE_OFFSET: u32 = 40;
const ECHO_REQUEST: u8 = 128;

/// Replaces the list of addresses that take no packets. Each has the index of the interface at which its packets
/// arrive.
pub fn turn(addresses: &[(u32, IpAddr)]) -> Result<(), FenceError> {
    let rules = |&(ifindex, addr): &(u32, IpAddr)| -> Vec<plain::Rule<'static>> {
        match addr {
            IpAddr::V4(_) => vec![(ifindex, Box::new(move |list| drop_if(list, addr, |_| {})))],
            IpAddr::V6(_) => vec![
                (ifindex, Box::new(move |list| drop_if(list, addr, require_no_icmpv6))),
                (ifindex, Box::new(move |list| drop_if(list, addr, require_echo_request))),
            ],
        }
    };
    let rules: Vec<plain::Rule<'_>> = addresses.iter().flat_map(rules).collect();
    plain::replace(NAME, &INGRESS, &rules)
}

fn drop_if(list: &mut Bytes, addr: IpAddr, when: fn(&mut Bytes)) {
    rules::require_address(list, addr, rules::DESTINATION);
    when(list);
    plain::require_current(list);
    rules::drop_packet(list);
}

fn require_no_icmpv6(list: &mut Bytes) {
    rules::load(list, NEXT_HEADER_OFFSET, 1);
    rules::require_different(list, &[ICMPV6]);
}

fn require_echo_request(list: &mut Bytes) {
    rules::load(list, NEXT_HEADER_OFFSET, 1);
    rules::require_equal(list, &[ICMPV6]);
    rules::load(list, ICMPV6_TYPE_OFFSET, 1);
    rules::require_equal(list, &[ECHO_REQUEST]);
}
