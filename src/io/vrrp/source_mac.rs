//! Gives packets from a virtual address its virtual MAC as source.
//!
//! Routes do not know virtual interfaces: an answer to a client leaves by the interface that leads to the client, with
//! the MAC of that interface. So its source MAC is replaced at the last moment, both for clients on the same link and
//! for those behind a gateway:
//! ```text
//! table netdev haclusterd-mask {
//!     chain egress-2 {
//!         type filter hook egress device "eth0" priority 900; policy accept;
//!         ip saddr 10.9.0.100 @current ether saddr set 00:00:5e:00:01:33
//!     }
//! }
//! ```
//! This is a table of its own, because no lease depends on it. If a crash leaves it behind, it does nothing on a host
//! that does not have the addresses.

use crate::io::fence::table::{self, EGRESS_STEP, Hook};
use crate::io::fence::{FenceError, plain, present, rules};
use haclusterd_proto::MacAddr;
use std::net::IpAddr;

const NAME: &str = "haclusterd-mask";
/// Before the fence's chains.
const HOOK: Hook = Hook { name: "egress", number: 1, priority: 900, step: EGRESS_STEP };

/// A virtual address and its virtual MAC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mask {
    /// Index of the interface by which answers leave: the parent of the one that has the address.
    pub ifindex: u32,
    pub addr: IpAddr,
    pub mac: MacAddr,
}

/// Replaces the list of addresses and their MACs. Those whose interface does not exist are left out.
pub fn wear(masks: &[Mask]) -> Result<(), FenceError> {
    plain::replace(NAME, |batch, socket| {
        let devices = present(socket, masks.iter().map(|mask| mask.ifindex));
        if !devices.is_empty() {
            plain::new_table(batch, NAME);
            plain::new_endless_lifetime(batch, NAME);
        }
        for (ifindex, device) in devices {
            let chain = format!("{}-{ifindex}", HOOK.name);
            table::new_chain(batch, NAME, &HOOK, &chain, Some(&device));
            for mask in masks.iter().filter(|mask| mask.ifindex == ifindex) {
                rules::add_rule(batch, NAME, &chain, |list| {
                    rules::require_address(list, mask.addr, rules::SOURCE);
                    plain::require_current(list);
                    rules::set_source_mac(list, mask.mac);
                });
            }
        }
    })
}
