//! What all VIPs depend on. If any of it changes, all are due.
//!
//! Much of it changes with the time alone, so it is compared in each call. The simulation checks that nothing is
//! missing here (`tests/sim/comparison.rs`).

use crate::pair;
use crate::view::{Fingerprint, PeerFacts, View};
use haclusterd_proto::Priority;
use haclusterd_proto::cluster::VoterSetId;

/// The view, in a form that is quick to compare.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct SharedConditions {
    voters: VoterSetId,
    admits_new_owners: bool,
    priority: Option<Priority>,
    pub unhealthy: bool,
    held_down: bool,
    is_handing_over: bool,
    standby: bool,
    is_starting: bool,
    is_in_grace_period: bool,
    /// One bit for each voter: whether it accepts this node's adverts.
    contacts: u8,
    peers: Vec<Fingerprint>,
    pair: Option<pair::Conditions>,
}

impl SharedConditions {
    pub(crate) fn of(view: &View) -> SharedConditions {
        let View { election, node, now, .. } = *view;
        SharedConditions {
            voters: election.voters.stamp(),
            admits_new_owners: view.admits_new_owners(),
            priority: view.priority,
            unhealthy: view.standing().failure.is_some(),
            held_down: !view.own().held_down().is_zero(),
            is_handing_over: node.is_handing_over(),
            standby: node.standby,
            is_starting: node.is_starting(now),
            is_in_grace_period: node.is_in_grace_period(now),
            contacts: election.lease.contact_bits(now),
            peers: view.peers().map(PeerFacts::fingerprint).collect(),
            pair: pair::Conditions::of(view),
        }
    }
}
