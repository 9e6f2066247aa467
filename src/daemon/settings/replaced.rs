//! Finds VIPs that a change replaces. A VIP's ID comes from its addresses, so adding or removing one makes a new VIP.

use crate::config::Vip;
use haclusterd_proto::control::Snapshot;
use std::collections::{BTreeMap, BTreeSet};

/// A warning for each of the `next` VIPs that has some, but not exactly, the addresses of one that is served now.
#[must_use]
pub(crate) fn replaced_vips(snapshot: &Snapshot, next: &[Vip], is_keepalived_conf: bool) -> Vec<String> {
    let ids: BTreeSet<_> = snapshot.vips.iter().map(|row| row.id).collect();

    // A virtual router has no term, and continues with its new addresses.
    let mut served = BTreeMap::new();
    for row in snapshot.vips.iter().filter(|row| row.owner.is_some() && row.term > 0) {
        served.extend(row.addresses.iter().map(|net| (net.addr(), &row.name)));
    }

    let remedy = match is_keepalived_conf {
        false => "give it a VIP of its own with `haclusterd vip add`",
        true => "give it an instance of its own, or use `haclusterd vip add` after `migrate --finish`",
    };
    let mut warnings = Vec::new();
    for vip in next.iter().filter(|vip| !ids.contains(&vip.id)) {
        if let Some(name) = vip.ips().find_map(|ip| served.get(&ip)) {
            warnings.push(format!(
                "{name}: a change of its addresses acts as a failover, and runs its hooks on all hosts; to add an address \
                 without that, {remedy}"
            ));
        }
    }
    crate::config::settings::edit::shortened(warnings)
}
