//! Finds the nodes that only look well because their tests have no results yet.

use crate::view::View;
use crate::vip::Vips;
use haclusterd_proto::member::{CheckState, MemberRecord};
use std::time::Duration;

/// Port tests, observers, and probes of the VIPs and the gateway find a problem within this time.
const TEST_TIME: Duration = Duration::from_secs(10);

/// See [`Member::awaits_results`](haclusterd_proto::control::Member::awaits_results).
pub(super) fn awaits_results(record: &MemberRecord, vips: &Vips, view: &View) -> bool {
    let node = record.node;
    let peer = view.of(node);
    if !peer.is_alive() {
        return false;
    }

    // A daemon that has just started also lacks its results about other nodes.
    if peer.known_for() < TEST_TIME {
        return true;
    }
    if view.election.is_witness(node) {
        return false;
    }
    if record.checks.iter().any(CheckState::is_unproven) {
        return true;
    }

    let has_just_changed = view.now.since(peer.changed_at()) < TEST_TIME;
    for vip in vips.iter().filter(|vip| vip.fitness(view).allows(node)) {
        if vip.cloud.is_unchecked(node, view)
            || (has_just_changed && vip.fitness(view).is_untested_backup(node))
        {
            return true;
        }
    }
    false
}
