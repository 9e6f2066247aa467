//! How often this node sends adverts to the voters.
//!
//! No rule of the ownership protocol depends on that: an advert that is not sent has the same effect as one that is lost.

use crate::Engine;
use crate::election::Election;
use crate::election::peers::public_parts;
use crate::node::Node;
use crate::time::{Instant, SPARE_INTERVAL, Timers};
use crate::vip::Vip;
use haclusterd_proto::cluster::{Step, VoterSetId};
use haclusterd_proto::control::Mode;
use std::time::Duration;

/// Time for which the pace stays [`Pace::Fast`] after a missing answer, because more packets are likely to be lost.
const FAST_DURATION: Duration = Duration::from_secs(10);
/// So many of the best candidates for a VIP are never spare members. Usually, the first of them owns it.
const NEXT_IN_LINE: usize = 3;

/// The rate of a node's regular adverts to the voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pace {
    /// Half the configured interval, because this node is about to lose its lease.
    Urgent,
    /// The configured interval: after a start or a missing answer, and in two-node mode, where missed adverts cause the failover.
    Fast,
    /// All answers arrive.
    Steady,
    /// In a large cluster, this node neither votes nor owns a VIP, and is not next in line for one.
    Spare,
}

/// The present pace, and the answers on which it depends.
#[derive(Clone)]
pub(crate) struct Pacing {
    pub pace: Pace,
    /// The voter set and the number of peers for which [`Pacing::expect_adverts`] was last called.
    members: (VoterSetId, usize),
    fast_until: Instant,
    /// When the last regular advert was sent, and when its answers are overdue. `None`: this node does not wait for them.
    awaited: Option<(Instant, Instant)>,
}

impl Pacing {
    pub(crate) fn new(now: Instant) -> Pacing {
        Pacing {
            pace: Pace::Fast,
            members: Default::default(),
            fast_until: now + FAST_DURATION,
            awaited: None,
        }
    }

    /// Updates how often messages of each node are expected, if the voters or the members have changed.
    pub(crate) fn expect_adverts(&mut self, election: &mut Election, now: Instant) {
        let members = (election.voters.stamp(), election.peers.len());
        if std::mem::replace(&mut self.members, members) != members {
            election.set_paces(self.pace == Pace::Spare, now);
        }
    }

    /// Chooses the pace for the advert that is sent now.
    pub(crate) fn choose(&mut self, can_be_spare: bool, node: &Node, election: &mut Election, now: Instant) {
        let timers = election.renewal_timers();
        // A voter without VIPs gets each answer with the other voter's next advert, so its last two adverts can be unanswered.
        let answers_wait = node.votes(election) && !election.lease.needs_any_vip();
        let is_overdue = |(_, sent)| now.since(sent) > timers.steady_advert() * 5 / 2;
        if self.pace != Pace::Spare && election.lease.last_answered().any(is_overdue) {
            self.fast_until = now + FAST_DURATION;
        }

        let pace = if can_be_spare {
            Pace::Spare
        } else if is_losing_lease(election, now) {
            Pace::Urgent
        } else if now < self.fast_until || election.voters.mode() == Mode::TwoNode {
            Pace::Fast
        } else {
            Pace::Steady
        };

        // Once the voters know that this node is a spare member, there is no hurry. They may only be busy.
        let patience = if [self.pace, pace] == [Pace::Spare; 2] { SPARE_INTERVAL / 4 } else { timers.advert };
        self.awaited =
            (matches!(pace, Pace::Steady | Pace::Spare) && !answers_wait).then_some((now, now + patience));
        if std::mem::replace(&mut self.pace, pace) != pace {
            election.set_paces(pace == Pace::Spare, now);
        }
    }

    pub(crate) fn interval(&self, timers: &Timers) -> Duration {
        match self.pace {
            Pace::Urgent => timers.advert / 2,
            Pace::Fast => timers.advert,
            Pace::Steady => timers.steady_advert(),
            Pace::Spare => SPARE_INTERVAL,
        }
    }

    /// An extra advert was sent now, and is repeated unless it is answered.
    pub(crate) fn await_answers(&mut self, timers: &Timers, now: Instant) {
        self.awaited = Some((now, now + timers.advert));
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.awaited.map(|(_, overdue)| overdue)
    }
}

impl Engine {
    /// Sends an advert early if an answer is missing, or if a spare member has news or is needed.
    pub(crate) fn keep_pace(&mut self, now: Instant) {
        let is_spare = self.pacing.pace == Pace::Spare;
        let is_new = |vip: &Vip| {
            let view = self.view(now);
            vip.bids(&view)
                .find(self.election.bids())
                .is_none_or(|last| public_parts(last) != public_parts(&vip.make_bid(vip.offer(&view), &view)))
        };
        let has_news = || self.outbox.due.must_members_know(now) || self.vips.iter().any(is_new);
        if is_spare && self.outbox.due.must_report() && (has_news() || !self.can_be_spare(now)) {
            return self.outbox.due.voters_must_know(now);
        }
        let Some((sent, overdue)) = self.pacing.awaited else { return };
        let silent = self.election.lease.last_answered().filter(|(_, at)| *at < sent).map(|(voter, _)| voter);
        // Otherwise, all spare members would send many adverts as long as a voter is down.
        let missing: Vec<_> =
            silent.filter(|voter| !is_spare || self.election.is_alive(*voter, now)).collect();
        if missing.is_empty() {
            self.pacing.awaited = None;
        } else if overdue <= now && is_spare {
            self.pacing.awaited = Some((sent, now + now.since(sent)));
            missing.into_iter().for_each(|voter| self.send_advert(voter, now));
        } else if overdue <= now {
            (self.pacing.awaited, self.pacing.fast_until) = (None, now + FAST_DURATION);
            self.outbox.due.voters_must_know(now);
        }
    }

    pub(crate) fn can_be_spare(&self, now: Instant) -> bool {
        let (me, election) = (self.me(), &self.election);
        // Otherwise, all members would take themselves for the next ones when they start together.
        let has_met_most = election.peers.len() * 2 >= election.listed_peers();
        let line = if has_met_most { NEXT_IN_LINE } else { 0 };

        let is_needed = |vip: &Vip| vip.needs_attention(line, &self.view(now));
        self.outbox.due.is_large_cluster()
            && election.timers.steady_advert() < SPARE_INTERVAL
            && election.voters.mode() == Mode::Quorum
            && election.voters.step() != Step::Prepare
            && !election.voters.is_voter(me)
            && !election.lease.needs_any_vip()
            && !self.node.is_stopping()
            && !self.vips.iter().any(is_needed)
    }
}

/// Whether this node has a lease, of which less than half is left.
fn is_losing_lease(election: &Election, now: Instant) -> bool {
    let (lease, timers) = (&election.lease, election.renewal_timers());
    election.voters.mode() == Mode::Quorum
        && lease.needs_any_vip()
        && lease.contact_expiry(now).is_some_and(|end| end.since(now) < timers.holder() / 2)
}
