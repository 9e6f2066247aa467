//! Adverts that reach this node only through a voter, and those that it relays as a voter.
//!
//! A relayed advert counts for the ranking, for the owner and for `status`. It never shows which incarnation speaks for a node, or
//! which voter set that node has confirmed, so no proof depends on it.

use super::{LastAdvert, Peer, Peers, changed_bids};
use crate::time::{Instant, SPARE_SESSION, Timers};
use haclusterd_proto::cluster::{Advert, Relayed};
use haclusterd_proto::{Incarnation, NodeId, VipId};
use std::time::Duration;

/// Time that a new node gets to connect before the voters are asked for it.
const CONNECT_TIME: Duration = Duration::from_secs(2);
/// For this long after a node has failed, the voters are still asked for it with each advert.
const EAGER_TIME: Duration = Duration::from_secs(1);
/// A voter knows for this long that one member misses another. Spare members only ask every 2 s.
const MISS_TIMEOUT: Duration = Duration::from_secs(3);

/// The last advert of a node that a voter has relayed.
#[derive(Clone, Debug)]
pub(super) struct Relay {
    voter: NodeId,
    pub advert: LastAdvert,
    /// When the node has failed, unless there is news.
    until: Instant,
}

/// A member asks this voter for another one, which is alive.
#[derive(Clone, Copy, Debug)]
pub(super) struct Miss {
    since: Instant,
    last: Instant,
}

impl Peers {
    /// As a voter, the answer to `asker`, which misses `node`. `has`: the last advert that it has got from this voter. `None`: this
    /// voter misses the node too.
    pub(crate) fn relay(
        &mut self,
        (asker, node): (NodeId, NodeId),
        has: Option<(Incarnation, u64)>,
        timers: &Timers,
        now: Instant,
    ) -> Option<Relayed> {
        let peer = self.peers.get(&node).filter(|peer| node != asker && !peer.cloned(now))?;
        let last =
            peer.last_advert.as_ref().filter(|last| now.since(last.at) < peer.suspect_after(timers))?;
        let has_bids =
            has.is_none_or(|(incarnation, seq)| incarnation != last.incarnation || seq < last.bids_seq);
        let ms = |span: Duration| u32::try_from(span.as_millis()).unwrap_or(u32::MAX);
        let advert = Advert {
            incarnation: last.incarnation,
            seq: last.seq,
            voters: last.voters,
            session: 0,
            resumes: None,
            held_down_ms: ms(peer.held_down(now)),
            unhealthy: last.unhealthy,
            pause_s: 1,
            bids: if has_bids { last.bids.clone() } else { Default::default() },
        };
        let lasts_ms = ms((last.at + peer.silent_after(timers)).since(now));
        let misses = &mut self.peers.get_mut(&asker)?.misses;
        misses.retain(|_, miss| now.since(miss.last) < MISS_TIMEOUT);
        misses.entry(node).or_insert(Miss { since: now, last: now }).last = now;
        Some(Relayed { node, advert, has_bids, lasts_ms })
    }

    /// Processes what a voter has relayed. `pause`: how much later than usual this node asks again. Returns the VIPs whose ranking or
    /// owner may have changed.
    pub(crate) fn relayed(
        &mut self,
        voter: NodeId,
        relayed: &Relayed,
        pause: Duration,
        timers: &Timers,
        now: Instant,
    ) -> Vec<VipId> {
        let Relayed { node, advert, has_bids, lasts_ms } = relayed;
        let Some(peer) = self.peers.get_mut(node).filter(|peer| peer.is_missed(timers, now)) else {
            return Vec::new();
        };
        if peer
            .newest()
            .is_some_and(|known| known.incarnation == advert.incarnation && known.seq > advert.seq)
        {
            return Vec::new();
        }
        let earlier = peer
            .relay
            .as_ref()
            .filter(|relay| relay.voter == voter && relay.advert.incarnation == advert.incarnation);
        let (bids, changed) = match earlier {
            _ if *has_bids => (advert.bids.clone(), changed_bids(peer.bids(), &advert.bids)),
            Some(earlier) => (earlier.advert.bids.clone(), Vec::new()),
            None => return Vec::new(),
        };
        let lasts = Duration::from_millis((*lasts_ms).into()).min(SPARE_SESSION.max(timers.lease * 2));
        let advert = LastAdvert { bids, ..LastAdvert::new(advert, now) };
        peer.relay = Some(Relay { voter, advert, until: now + lasts + pause });
        changed
    }
}

impl Peer {
    /// The last advert, also if it was relayed.
    pub(super) fn newest(&self) -> Option<&LastAdvert> {
        self.relay.as_ref().map(|relay| &relay.advert).or(self.last_advert.as_ref())
    }

    /// Returns true if its adverts arrive, directly or through a voter.
    #[must_use]
    pub(crate) fn is_present(&self, timers: &Timers, now: Instant) -> bool {
        self.alive(timers, now) || self.relayed_by(now).is_some()
    }

    /// The voter through which its adverts arrive. `None`: they arrive directly, or not at all.
    #[must_use]
    pub(crate) fn relayed_by(&self, now: Instant) -> Option<NodeId> {
        self.relay.as_ref().filter(|relay| now < relay.until).map(|relay| relay.voter)
    }

    /// Returns true if its adverts do not arrive directly.
    #[must_use]
    pub(crate) fn is_missed(&self, timers: &Timers, now: Instant) -> bool {
        let patience = if self.last_advert.is_some() { self.suspect_after(timers) } else { CONNECT_TIME };
        !self.left() && now.since(self.last_advert_at().unwrap_or(self.since)) >= patience
    }

    /// Returns true if it is present, or was a moment ago.
    #[must_use]
    pub(crate) fn was_present_lately(&self, timers: &Timers, now: Instant) -> bool {
        let direct = self.last_advert_at().map(|at| at + self.silent_after(timers));
        direct.max(self.relay.as_ref().map(|relay| relay.until)).is_some_and(|end| now < end + EAGER_TIME)
    }

    /// The voter that relays its adverts without a pause, with the incarnation and number of the last one.
    #[must_use]
    pub(crate) fn steady_relay(&self, timers: &Timers, now: Instant) -> Option<(NodeId, (Incarnation, u64))> {
        let relay = self
            .relay
            .as_ref()
            .filter(|relay| now.since(relay.advert.at) < timers.steady_advert() * 3 / 2)?;
        Some((relay.voter, (relay.advert.incarnation, relay.advert.seq)))
    }

    /// The members that it asks this voter for, each with the time for which it has done so.
    pub(crate) fn misses(&self, now: Instant) -> impl Iterator<Item = (NodeId, Duration)> {
        let recent = self.misses.iter().filter(move |(_, miss)| now.since(miss.last) < MISS_TIMEOUT);
        recent.map(|(node, miss)| (*node, miss.last.since(miss.since)))
    }
}
