//! Two voters that need no majority. Nobody grants them anything, so each decides by adverts and ARP.
//!
//! A node takes a VIP over if the other one neither advertises nor answers for it. That is a guess: the node may be cut off itself. So
//! each network has a [`Segment`], which asks the neighbors to tell the two cases apart, and each VIP has a [`Tenure`], which remembers
//! on what basis this node owns it. An owner that may be wrong keeps quiet, and resets no connection. When two owners meet, the table in
//! `contest` says which one gives way.

mod contest;
mod interlude;
mod segment;
mod segments;
mod tenure;

pub(crate) use contest::{Claim, Contest, Footing, Incumbent};
pub(crate) use segment::Segment;
pub(crate) use segments::{Interest, Lookout, Network, Probes, Segments};
pub(crate) use tenure::{Decision, Evidence, Tenure};

use crate::time::{FAST_PROBE, Instant, SELF_LEASE, Timers};
use crate::view::View;
use haclusterd_proto::NodeId;
use std::time::Duration;

/// Interval at which the daemon renews addresses that no fence guards.
pub(crate) const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// The second candidate waits this long for a free VIP. No voter prevents that both take it over at the same time.
pub(crate) const RANK_DELAY: Duration = Duration::from_secs(1);
/// P9: maximum wait for the other voter after a link has returned. Kernels hold packets for so long while they repeat ARP.
const CATCH_UP_TIME: Duration = Duration::from_secs(3);
/// Time that the probes before a takeover take.
const PROBING_TIME: Duration = FAST_PROBE.saturating_mul(5);

/// What this node, one of the two voters, knows of the other one. It holds for all VIPs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Conditions {
    pub other: NodeId,
    /// P1: grants by the previous voter set may still last.
    pub may_have_grants: bool,
    /// P3: the other node knows another host with this node's key. That host may own VIPs.
    is_copy: bool,
    /// P9: the other node's last advert may be from before this node's link returned.
    is_outdated: bool,
    /// The other node may have failed.
    pub is_suspect: bool,
    /// The other node has had the time to send its first advert.
    pub has_waited: bool,
    /// A configured gateway has answered just now.
    pub gateway_answers: bool,
}

impl Conditions {
    /// `None`: this node is not one of two voters without a majority.
    pub(crate) fn of(view: &View) -> Option<Conditions> {
        let View { election, node, now, .. } = *view;
        let other = election.voters.other()?;
        let lease = election.voters.longest_lease(election.timers.lease);
        let last_advert = election.last_advert_at(other);

        // Adverts that were held up arrive before the answer.
        let is_outdated = node.host.link_returned_at.is_some_and(|returned| {
            let has_answered =
                election.lease.last_answered().any(|(by, sent)| by == other && sent >= returned);
            now < returned + CATCH_UP_TIME && !(has_answered && last_advert >= Some(returned))
        });

        Some(Conditions {
            other,
            is_outdated,
            may_have_grants: now < election.voters.adopted_at() + Timers::silence_of(lease),
            is_copy: election.lease.is_duplicate(other),
            is_suspect: suspect_since(view) <= now,
            has_waited: last_advert.is_some() || !node.is_starting(now),
            gateway_answers: node.gateway.answers(now),
        })
    }

    /// Whether a VIP has no owner. If the other node's adverts arrive, they say so: `is_claimed`. Otherwise, probes do: `is_silent`.
    pub(crate) fn is_free(&self, is_claimed: bool, is_silent: bool, view: &View) -> bool {
        if self.may_have_grants {
            return false;
        }
        if view.election.alive_peer(self.other, view.now).is_some() {
            return !is_claimed && !self.is_copy && !self.is_outdated;
        }
        self.has_waited && is_silent
    }
}

impl View<'_> {
    /// Whether there are two voters, this node is one of them, and the other one may have failed.
    pub(crate) fn other_voter_is_suspect(&self) -> bool {
        Conditions::of(self).is_some_and(|conditions| conditions.is_suspect)
    }
}

/// From when the other voter may have failed, unless another advert arrives.
pub(crate) fn suspect_since(view: &View) -> Instant {
    let last_advert = view.election.voters.other().and_then(|other| view.election.last_advert_at(other));
    last_advert.map(|at| at + view.election.timers.suspect_after()).unwrap_or_default()
}

/// Until when this node may finish connections. `None`: the other voter has failed.
pub(crate) fn contact_until(view: &View) -> Option<Instant> {
    view.is_alive(view.election.voters.other()?).then(|| view.now + view.election.timers.holder())
}

/// When a backup must send a probe, whatever became of the earlier ones. Empty: the other voter is not suspect.
///
/// The first probes end when the other voter counts as failed. If only its daemon has ended, its kernel answers until its fence closes,
/// which is `SELF_LEASE` after some moment between its last advert and the next one.
pub(crate) fn probe_times(view: &View) -> [Option<Instant>; 4] {
    let Some(Conditions { other, is_suspect: true, .. }) = Conditions::of(view) else { return [None; 4] };
    let Some(last_advert) = view.election.last_advert_at(other) else {
        return [Some(Instant::default()), None, None, None];
    };

    let timers = &view.election.timers;
    let first = timers.silent_after().saturating_sub(PROBING_TIME);
    // The last one leaves room for clocks that differ.
    let at_fence_end = |tenths| SELF_LEASE + timers.advert * tenths / 10;
    let delays = [first, at_fence_end(2), at_fence_end(7), at_fence_end(12)];
    delays.map(|delay| Some(last_advert + delay.max(first)))
}
