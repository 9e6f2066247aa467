//! The layout with one table of the family netdev.
//!
//! ```text
//! table netdev haclusterd {
//!     chain ingress-2 { type filter hook ingress device "eth0" priority -1000; ... }      (for each interface)
//!     chain egress-2 { type filter hook egress device "eth0" priority 1000; ... }
//! }
//! ```

use super::{Features, Host, Tables};
use crate::io::fence::chains::{self, Kind};
use crate::io::fence::renewal::{self, RENEW, RENEWALS};
use crate::io::fence::socket::Socket;
use crate::io::fence::table::{self, EGRESS, Family, Hook, INGRESS, NAME};
use crate::io::fence::wire::{Batch, Bytes, TableFamily};
use crate::io::fence::{FenceError, plain, rules, socket, trial};
use std::sync::LazyLock;

const INCOMING: [Kind; 2] = [Kind::In(Family::V4), Kind::In(Family::V6)];
const OUTGOING: [Kind; 3] = [Kind::Out(Family::V4), Kind::Out(Family::V6), Kind::Arp];
const NEIGHBOR_ADVERTISEMENT: u8 = 136;
/// The ethertype of renewal frames: IEEE's first one for local experiments. No other program expects such frames.
const ETHERTYPE: u16 = 0x88b5;

pub(crate) struct Netdev;

impl Tables for Netdev {
    fn families(&self) -> &'static [TableFamily] {
        &[TableFamily::Netdev]
    }

    fn ip_families(&self) -> &'static [TableFamily] {
        self.families()
    }

    fn names_interfaces(&self) -> bool {
        true
    }

    fn names_macs(&self) -> bool {
        false
    }

    fn add_chains(&self, batch: &mut Batch, features: Features, host: &Host) {
        for kind in INCOMING.into_iter().chain(OUTGOING) {
            table::new_plain_chain(batch, kind.decision_chain());
            kind.fill_decision_chain(batch, features, host);
            if kind == Kind::Out(Family::V6) {
                // The daemon sends these from a packet socket, so the address need not be on this host.
                kind.drop_icmp(batch, NEIGHBOR_ADVERTISEMENT);
            }
            if kind != Kind::Arp {
                kind.drop_rest(batch, features, INCOMING.contains(&kind));
            }
            if let Some(chain) = kind.flags_chain() {
                table::new_plain_chain(batch, chain);
                kind.fill_flags_chain(batch, chain, |list| require_own_packet(list, kind.family()));
            }
        }
    }

    fn add_interface(&self, batch: &mut Batch, ifindex: u32, device: &str) {
        for (hook, kinds) in [(INGRESS, &INCOMING[..]), (EGRESS, &OUTGOING[..])] {
            let chain = format!("{}-{ifindex}", hook.name);
            table::new_chain(batch, NAME, &hook, &chain, Some(device));
            chains::add_hook_rules(batch, &chain, kinds);
        }
    }

    fn add_renewals_chain(&self, batch: &mut Batch, loopback: &str) {
        // Only the egress hook certainly sees a frame before the call that sends it returns.
        let hook = Hook { priority: renewal::PRIORITY, ..EGRESS };
        table::new_chain(batch, NAME, &hook, RENEWALS, Some(loopback));
        rules::add_rule(batch, NAME, RENEWALS, |list| {
            rules::require_ethertype(list, ETHERTYPE);
            rules::jump(list, RENEW);
        });
    }

    fn renewal_header(&self, _table: TableFamily) -> (u16, &'static [u8]) {
        (ETHERTYPE, &[])
    }

    fn new_forwarding_chain(&self, batch: &mut Batch, table: &str, chain: &str, device: &str) {
        table::new_chain(batch, table, &plain::INGRESS, chain, Some(device));
    }

    fn require_arrival(&self, list: &mut Bytes, family: Family, _device: &str) {
        rules::require_family(list, family);
    }

    fn forward(&self, list: &mut Bytes, family: Family) {
        rules::forward(list, family);
    }

    fn new_trial_chain(&self, batch: &mut Batch, loopback: &str) {
        table::new_chain(batch, trial::TABLE, &EGRESS, trial::CHAIN, Some(loopback));
    }

    /// Each kernel with the egress hook has all other required features.
    fn test_requirements(&self, _socket: &mut Socket) -> Result<(), FenceError> {
        Ok(())
    }

    fn kernel_options(&self) -> (&'static str, &'static str) {
        ("CONFIG_NFT_FIB_NETDEV", "CONFIG_NFT_FWD_NETDEV")
    }
}

/// Ends the rule for outgoing packets that this host only forwards. The egress hook does not know where a packet has come
/// from. But a TTL of 60 to 63 shows that it has left a container or guest with the usual 64.
fn require_own_packet(list: &mut Bytes, family: Family) {
    rules::load(list, family.ttl_offset(), 1);
    rules::change_bits(list, rules::NFT_REG_1, &[!3], &[0]);
    rules::require_different(list, &[60]);
}

/// Whether a saved ruleset loads even if it names an interface that does not exist, as since Linux 6.16. False if this
/// process may not find that out. The first call can take some tens of milliseconds.
#[must_use]
pub(crate) fn accepts_missing_interfaces() -> bool {
    static ACCEPTS: LazyLock<bool> = LazyLock::new(|| {
        if crate::test_build::has_old_nftables() {
            return false;
        }
        // No interface can have a slash in its name.
        let fill = |batch: &mut Batch| {
            table::new_chain(batch, trial::TABLE, &INGRESS, trial::CHAIN, Some("haclusterd/"))
        };
        socket().is_ok_and(|mut socket| trial::try_table(&mut socket, TableFamily::Netdev, fill).is_ok())
    });
    *ACCEPTS
}
