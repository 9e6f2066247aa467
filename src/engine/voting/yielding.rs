//! Collects the members' states for [`Roster`], and lets a stopping voter yield its vote (F2).

use crate::election::seats::Seats;
use crate::election::succession::{Member, Presence, Roster, Yield};
use crate::node::ShutdownPhase;
use crate::time::{Instant, Timers};
use crate::view::View;
use crate::voting::majority::Majority;
use haclusterd_proto::NodeId;
use std::collections::BTreeSet;
use std::time::Duration;

/// A stopping voter waits this long before it decides anything, so that it knows of others that stop at the same moment.
/// It waits as long after each new voter set, until the other nodes have that.
const NOTICE: Duration = Duration::from_millis(400);
/// A stopping voter ends after this time. With 3 s for its hooks, that is within the unit's `TimeoutStopSec`.
const MAX_YIELD_TIME: Duration = Duration::from_millis(9500);
/// A yield only begins if its last step is due within this time. That is enough for two steps with the profile `wan`, also just
/// after another change.
const MAX_PLANNED_TIME: Duration = Duration::from_millis(8300);

/// Plans the yield of a stopping voter, and predicts that of others.
pub(crate) struct Yielding<'a> {
    view: &'a View<'a>,
}

impl<'a> Yielding<'a> {
    pub(crate) fn new(view: &'a View<'a>) -> Yielding<'a> {
        Yielding { view }
    }

    /// `None`: this node has no voter set yet.
    pub(crate) fn roster(&self) -> Option<Roster> {
        let View { election, now, .. } = *self.view;
        let config = &self.view.node.config;

        let mut nodes: BTreeSet<NodeId> =
            election.peers.iter().map(|(node, _)| node).chain([election.me]).collect();
        nodes.extend(election.names.keys().chain(&election.voters.set()?.voters));
        let member = |node| Member {
            node,
            presence: election.attendance.judge(node, self.presence(node), now),
            is_witness: election.is_witness(node),
            is_proven: election.peers.get(node).is_some_and(|peer| {
                peer.known_for(now).min(election.attendance.present_for(node, now)) >= config.veto_after
            }),
            stores: !election.unwritable.contains(&node),
        };

        Some(Roster {
            members: nodes.into_iter().map(member).collect(),
            joined: election.joined.clone(),
            new_witnesses: election.new_witnesses.clone(),
            voters_max: config.voters_max,
            is_always_strict: config.strict_pair,
            falls_back: config.pair_fallback,
            never_yields: config.never_yields,
            forgets: config.forget_after.is_some(),
            // Only known once the attendance is taken.
            overdue: Vec::new(),
            // Only the VIPs know that.
            other_may_serve: false,
        })
    }

    fn presence(&self, node: NodeId) -> Presence {
        let View { election, now, .. } = *self.view;
        if node == election.me {
            return match self.view.node.shutdown {
                None => Presence::Steady,
                Some(ShutdownPhase::Leaving { .. }) => Presence::Left,
                Some(_) => Presence::Stopping,
            };
        }

        let stamp = election.voters.stamp();
        let silence = Timers::silence_of(election.longest_lease()) + election.timers.advert;
        match election.peers.get(node) {
            Some(peer) if peer.left() => Presence::Left,
            Some(peer) if !peer.is_present(&election.timers, now) => Presence::Absent,
            Some(peer) if peer.is_stopping() => Presence::Stopping,
            Some(peer) if !election.can_vote(peer, now) => Presence::Unfit,
            Some(peer) if peer.voters().version.abs_diff(stamp.version) == 1 => Presence::Changing,
            Some(peer) if peer.voters() != stamp => Presence::Unfit,
            Some(peer) if peer.known_for(now) < silence => Presence::Starting,
            Some(_) => Presence::Steady,
            None => Presence::Absent,
        }
    }

    /// The next voter set of this node's stop. `None`: there is none now, or another stopping voter proposes it.
    pub(crate) fn next_yield(&self, roster: &Roster) -> Option<Seats> {
        let View { election, now, .. } = *self.view;
        let since = self.view.node.yields_since?;
        let first =
            roster.voters(election.voters.seats()?).find(|voter| voter.presence == Presence::Stopping)?;
        if first.node != election.me || now < since + NOTICE {
            return None;
        }

        self.yield_in_time(roster, since)?.next
    }

    /// Whether this stopping node must go on voting.
    pub(crate) fn is_yielding(&self) -> bool {
        let View { election, now, .. } = *self.view;
        let voters = &election.voters;
        let (Some(since), Some(roster), Some(seats)) =
            (self.view.node.yields_since, self.roster(), voters.seats())
        else {
            return false;
        };

        let is_alone = election.active_peers(now).next().is_none();
        let is_plain_pair = seats.is_guarded_pair() && !roster.has_fallen_back(seats);
        if now >= since + MAX_YIELD_TIME || is_plain_pair || is_alone && voters.adopted_at() <= since {
            return false;
        }

        let has_work = || now < since + NOTICE || self.yield_in_time(&roster, since).is_some();
        // A voter that has only accepted the last step could not decide it without this node.
        let is_spreading =
            voters.adopted_at() > since && (now < voters.adopted_at() + NOTICE || !voters.has_majority());
        is_spreading || seats.votes(election.me) && has_work()
    }

    /// Whether this node should have yielded its vote, but still has it.
    pub(crate) fn has_failed_to_yield(&self) -> bool {
        let election = self.view.election;
        let plan = || self.roster()?.yield_plan(election.voters.seats()?);
        self.view.node.yields_since.is_some() && self.view.votes() && plan().is_some()
    }

    /// Whether these nodes would yield their votes if they were stopped now.
    pub(crate) fn would_yield(&self, nodes: &[NodeId]) -> bool {
        let now = self.view.now;
        let Some(mut roster) = self.roster() else { return false };
        for member in roster.members.iter_mut().filter(|member| nodes.contains(&member.node)) {
            member.presence = member.presence.min(Presence::Stopping);
        }

        self.yield_in_time(&roster, now).is_some()
    }

    /// `since`: when the stop began. A yield that cannot end in time is not begun, because half of it leaves fewer ways back to a
    /// majority.
    fn yield_in_time(&self, roster: &Roster, since: Instant) -> Option<Yield> {
        let View { election, now, .. } = *self.view;
        let (voters, lease) = (&election.voters, election.longest_lease());
        let plan = roster.yield_plan(voters.seats()?)?;
        // Steps are proposed together with regular adverts, so they can be a little late.
        let due = voters.settles_at(lease, now).max(since + NOTICE);
        let last_step = if now > due + NOTICE { now } else { due } + lease * 2 * (plan.steps - 1);
        let can_decide = !voters.is_preparing() && Majority::new(self.view).why_undecidable().is_none();
        let limit = if voters.adopted_at() > since { MAX_YIELD_TIME - NOTICE } else { MAX_PLANNED_TIME };
        (can_decide && last_step <= since + limit).then_some(plan)
    }
}
