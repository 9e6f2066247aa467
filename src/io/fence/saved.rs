//! Protections against a saved ruleset that depend on how nft prints.
//!
//! People save `nft list ruleset` as their firewall, and load the file later. It must load, and it must not bring back a
//! lease. nft does not promise the behavior on which these three protections rely, so add no others of this kind.

use super::table::{Family, INTERFACE_KEY};

// nft's numbers for byte orders.
const NO_ORDER: u32 = 0;
const HOST_ORDER: u32 = 1;
const NETWORK_ORDER: u32 = 2;

/// The type of a [timer](super::table::SetKind::Timer)'s key: nft's number for a packet's mark.
pub(crate) const TIMER_KEY_TYPE: u32 = 19;

/// The key of a timer's element.
///
/// The key has the host's byte order, but [`byte_orders`] declares the network's. So on a little-endian host, nft prints
/// the key reversed, and a saved ruleset adds an element that no rule matches. With the true key, it would bring back the
/// rest of a lease that has ended.
pub(crate) const TIMER_KEY: [u8; 4] = 1_u32.to_ne_bytes();

/// The name of the forwarding table that has the owner flag.
///
/// The kernel refuses a saved ruleset that names an existing owned table. nft prints the name without quotes, so the
/// saved table lacks the space at the end.
pub(crate) const OWNED_FORWARDING_TABLE: &str = "haclusterd-forward-owned ";
/// The same for the table for HTTP/3.
pub(crate) const OWNED_HTTP3_TABLE: &str = "haclusterd-http3 ";

/// nft's user data with the byte orders of a set's keys and values. Without them, nft 1.1 aborts if a file uses the set.
pub(crate) fn byte_orders(key_type: u32) -> Vec<u8> {
    let is_address = Family::BOTH.iter().any(|family| family.address_type() == key_type);
    let key_order = if is_address || key_type == TIMER_KEY_TYPE {
        NETWORK_ORDER
    } else if key_type == INTERFACE_KEY.0 {
        HOST_ORDER
    } else {
        // A combined type.
        NO_ORDER
    };
    [&[0, 4][..], &key_order.to_ne_bytes(), &[1, 4], &NETWORK_ORDER.to_ne_bytes()].concat()
}
