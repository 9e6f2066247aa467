//! Partial partitions: a node that receives no adverts from a member asks the voters for them.
//!
//! An owner and a candidate that could take over both reach a majority, so some voter reaches both. Through it, an unhealthy owner learns
//! that it can hand over, and the candidate learns which node owns the VIP.

use crate::Engine;
use crate::adverts::pace::Pace;
use crate::election::peers::{MAX_PEERS, Peer};
use crate::time::{Instant, SPARE_INTERVAL};
use haclusterd_proto::NodeId;
use haclusterd_proto::cluster::{Message, Missing, Move, Relayed};
use haclusterd_proto::control::Mode;
use std::collections::BTreeSet;
use std::time::Duration;

impl Engine {
    /// Asks the voters for the members that this node misses. `all`: also for those that have been gone for a while.
    pub(crate) fn ask_for_missing(&mut self, all: bool, now: Instant) {
        let (election, timers) = (&self.election, &self.election.timers);
        let is_due =
            |peer: &Peer| peer.is_missed(timers, now) && (all || peer.was_present_lately(timers, now));
        let missing: Vec<_> = election.peers.iter().filter(|(_, peer)| is_due(peer)).collect();
        let Some(set) = election.voters.set().filter(|_| !missing.is_empty() && self.mode() == Mode::Quorum)
        else {
            return;
        };
        for voter in set.voters.iter().copied().filter(|voter| election.alive_peer(*voter, now).is_some()) {
            let question = |(node, peer): &(NodeId, &Peer)| match peer.steady_relay(timers, now) {
                Some((relay, last)) => (relay == voter).then_some((*node, Some(last))),
                None => (*node != voter).then_some((*node, None)),
            };
            let members: Vec<_> = missing.iter().filter_map(question).collect();
            if !members.is_empty() {
                self.outbox.send(voter, Message::Missing(Missing { members }));
            }
        }
    }

    /// As a voter, relays the adverts of the members that the sender misses.
    pub(crate) fn receive_missing(&mut self, from: NodeId, missing: &Missing, now: Instant) {
        let mut seen = BTreeSet::new();
        if !self.node.votes(&self.election) || missing.members.len() > MAX_PEERS {
            return;
        }
        for (node, has) in missing.members.iter().filter(|(node, _)| seen.insert(*node)) {
            if let Some(relayed) = self.election.peers.relay((from, *node), *has, &self.election.timers, now)
            {
                self.outbox.send(from, Message::Relayed(relayed));
            }
        }
    }

    pub(crate) fn receive_relayed(&mut self, from: NodeId, relayed: &Relayed, now: Instant) {
        if !self.election.voters.is_voter(from) || !relayed.advert.is_sound() {
            return;
        }
        let pause = if self.pacing.pace == Pace::Spare { SPARE_INTERVAL } else { Duration::ZERO };
        let changed = self.election.peers.relayed(from, relayed, pause, &self.election.timers, now);
        self.bids_changed(changed, now);
    }

    /// As a voter, passes a move on to the members that its sender cannot reach.
    pub(crate) fn relay_move(&mut self, from: NodeId, command: Move, now: Instant) {
        for (to, _) in self.election.peers.get(from).into_iter().flat_map(|peer| peer.misses(now)) {
            self.outbox.send(to, Message::RelayedMove(from, command));
        }
    }
}
