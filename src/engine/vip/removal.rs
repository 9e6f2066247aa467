//! Keeps this node from taking over a VIP that the cluster settings no longer have.
//!
//! Nodes get new settings at different times. An owner with new settings releases a removed VIP with the first advert that
//! has no bid for it. So a node with the old settings can tell that from a handover.
//!
//! The price: while a node with newer settings is present, a node that cannot apply them takes over no VIP whose addresses
//! they have changed.

use super::bids::Bids;
use crate::text::reason::Ineligible;
use crate::view::View;
use haclusterd_proto::NodeId;

/// Why this node must not request the VIP. `None`: no present node is known to have newer settings without it.
pub(super) fn exclusion(bids: Bids, last_owner: Option<NodeId>, view: &View) -> Option<Ineligible> {
    let own = view.node.config.record.settings;
    // Without cluster settings, each node's file decides which VIPs it has.
    if own == 0 {
        return None;
    }

    for peer in view.peers() {
        if !peer.is_present() || bids.find(peer.bids()).is_some() {
            continue;
        }

        // Records travel by gossip, and so can arrive after the adverts.
        let was_owner = last_owner == Some(peer.node());
        let is_newer = match peer.record() {
            Some(record) => record.settings > own || (record.settings == own && was_owner),
            None => view.node.is_starting(view.now),
        };
        if is_newer {
            return Some(Ineligible::NotInSettings(view.name_of(peer.node())));
        }
    }
    None
}
