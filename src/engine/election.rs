//! What this node knows of the other nodes: which of them are alive, which ones vote, and which VIPs they grant and own.

use super::Config;
use super::lease::Lease;
use super::owner::Owner;
use super::peers::{Expected, Peer, Peers, public_parts};
use super::time::{Instant, Timers};
use super::vips::VipState;
use super::voter::Voter;
use super::voters::{VoterCandidate, Voters};
use haclusterd_proto::cluster::{Bid, Silent, VoterSet};
use haclusterd_proto::control::Mode;
use haclusterd_proto::{Incarnation, MacAddr, NodeId, Term, VipId};
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Interval at which members that left or failed long ago are forgotten.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(10);

/// This node's part in the election of each VIP's owner: as a candidate, as a voter, and as an observer of the others.
#[derive(Clone, Serialize)]
pub(crate) struct Election {
    /// This node.
    me: NodeId,
    /// The configured timers.
    pub timers: Timers,
    /// The other nodes: whether they are alive, and their last adverts.
    pub peers: Peers,
    /// The names of all nodes in the cluster document.
    pub names: BTreeMap<NodeId, String>,
    /// The voter set that this node acts by, and changes to it.
    pub voters: Voters,
    /// As a voter: the sessions and grants of all candidates.
    pub voter: Voter,
    /// As a candidate: the grants that this node has from each voter.
    pub lease: Lease,
    /// This node's bids in its next advert, ordered by VIP.
    bids: Arc<[Bid]>,
    /// When members that left or failed long ago are forgotten next.
    next_housekeeping: Instant,
}

impl Election {
    pub fn new(config: &Config, voters: Option<VoterSet>, now: Instant) -> Election {
        let me = config.record.node;
        Election {
            me,
            timers: config.timers,
            peers: Peers::default(),
            names: BTreeMap::new(),
            voters: Voters::new(me, voters, now),
            voter: Voter::new(&config.record, config.timers, config.earlier_lease, now),
            lease: Lease::new(config.record.incarnation),
            bids: Arc::default(),
            next_housekeeping: now + HOUSEKEEPING_INTERVAL,
        }
    }

    // Other nodes.

    /// Whether adverts arrive from the node. Always true for this node.
    pub fn is_alive(&self, node: NodeId, now: Instant) -> bool {
        node == self.me || self.alive_peer(node, now).is_some()
    }

    /// The node, if it is another one and adverts arrive from it.
    pub fn alive_peer(&self, node: NodeId, now: Instant) -> Option<&Peer> {
        self.peers.get(node).filter(|peer| peer.alive(&self.timers, now))
    }

    /// The other members from which adverts arrive, except those that are leaving for good.
    pub fn active_peers(&self, now: Instant) -> impl Iterator<Item = (NodeId, &Peer)> {
        self.peers.iter().filter(move |(_, peer)| !peer.left() && peer.alive(&self.timers, now))
    }

    /// Whether there are two voters, this node is one of them, and the other one may have failed.
    pub fn other_voter_is_suspect(&self, now: Instant) -> bool {
        let is_suspect = |at| now.since(at) >= self.timers.suspect_after();
        self.voters.other().is_some_and(|other| self.last_advert_at(other).is_none_or(is_suspect))
    }

    /// All nodes that receive this node's adverts: every member that has not left.
    pub fn listeners(&self) -> Vec<NodeId> {
        self.peers.iter().filter(|(_, peer)| !peer.left()).map(|(node, _)| node).collect()
    }

    /// Whether messages of this incarnation count for the node, in case two hosts use its key. See [`Peer::speaks`]. Always true for this
    /// node.
    pub fn speaks(&self, node: NodeId, incarnation: Incarnation, now: Instant) -> bool {
        self.peers.get(node).is_none_or(|peer| peer.speaks(incarnation, &self.timers, now))
    }

    /// When the node's last advert arrived. `None`: none has arrived yet.
    pub fn last_advert_at(&self, node: NodeId) -> Option<Instant> {
        self.peers.get(node).and_then(Peer::last_advert_at)
    }

    /// The other member that has this MAC address, or had it until 10 s ago (C1).
    pub fn member_of(&self, mac: MacAddr, now: Instant) -> Option<NodeId> {
        let has = |peer: &Peer| peer.record().is_some_and(|record| record.macs.contains(&mac));
        let member = self.peers.iter().find(|(_, peer)| has(peer)).map(|(node, _)| node);
        member.or_else(|| self.peers.had(mac, now))
    }

    /// Processes a node's report that it no longer receives adverts from some members. It only counts if that node is a voter.
    pub fn receive_silent(&mut self, from: NodeId, silent: &Silent) {
        let quorum = self.voters.set().filter(|set| set.contains(from)).map(VoterSet::quorum);
        if let Some(quorum) = quorum {
            self.peers.silent(from, silent, quorum);
        }
    }

    /// Forgets members that left or failed long ago, if that is due. Voters are never forgotten.
    pub fn forget_members(&mut self, now: Instant) {
        if self.next_housekeeping <= now {
            self.next_housekeeping = now + HOUSEKEEPING_INTERVAL;
            let voters = &self.voters;
            self.peers.forget(|node| voters.is_voter(node), now);
        }
    }

    /// Updates how often messages of each node are expected. Call it after a change of the voters, the members or this node's pace.
    pub fn set_paces(&mut self, is_spare: bool, now: Instant) {
        let (voters, votes) = (&self.voters, self.voters.is_voter(self.me));
        let expected = |node| match voters.is_voter(node) {
            false if !votes => Expected::Idle,
            _ if voters.mode() == Mode::TwoNode => Expected::Fast,
            false => Expected::AsAdvertised,
            true if is_spare => Expected::Spare,
            true => Expected::Steady,
        };
        self.peers.set_paces(expected, &self.timers, now);
        self.lease.set_spare(is_spare, now + self.timers.holder());
    }

    /// The other nodes, for the choice of the next voters.
    pub fn voter_candidates(&self, now: Instant) -> Vec<VoterCandidate> {
        let candidate = |(node, peer): (NodeId, &Peer)| VoterCandidate {
            node,
            alive: peer.alive(&self.timers, now) && peer.record().is_some() && !peer.cloned(now),
            left: peer.left(),
            stamp: peer.voters(),
        };
        self.peers.iter().map(candidate).collect()
    }

    // Owners.

    /// The node that owns the VIP, as far as this node knows. If several nodes say so, the one with the highest term.
    pub fn owner_of(&self, vip: &VipState, now: Instant) -> Owner {
        if let (Some(term), Some(until)) = (vip.candidacy.held_term(), vip.until) {
            return Owner::Us { term, until };
        }
        let holds = |(node, peer): (NodeId, &Peer)| Some((self.claimed_term(peer, vip, now)?, node));
        self.peers.iter().filter_map(holds).max().map_or(Owner::Nobody, |(_, node)| Owner::Peer(node))
    }

    /// The term under which `owner` owns the VIP. Zero: it does not.
    pub fn term_of(&self, vip: &VipState, owner: Owner, now: Instant) -> Term {
        match owner {
            Owner::Us { term, .. } => term,
            Owner::Peer(node) => {
                self.peers.get(node).and_then(|peer| self.claimed_term(peer, vip, now)).unwrap_or_default()
            }
            Owner::Nobody => Term::default(),
        }
    }

    /// `None`: the VIP has no owner.
    pub fn node_of(&self, owner: Owner) -> Option<NodeId> {
        match owner {
            Owner::Nobody => None,
            Owner::Us { .. } => Some(self.me),
            Owner::Peer(node) => Some(node),
        }
    }

    /// The term under which the peer owns the VIP, according to its adverts. `None`: it does not own the VIP, or is not alive.
    pub fn claimed_term(&self, peer: &Peer, vip: &VipState, now: Instant) -> Option<Term> {
        self.bid_of(peer, vip).filter(|_| peer.alive(&self.timers, now))?.holds
    }

    // Bids.

    /// The peer's last bid for the VIP. In two-node mode, if there is none, its bid for another VIP with a common address: the two nodes may
    /// have different configurations (P2). With a majority, this is not needed, because voters grant no address twice.
    pub fn bid_of<'a>(&self, peer: &'a Peer, vip: &VipState) -> Option<&'a Bid> {
        let bid = vip.bid_in(peer.bids());
        if bid.is_some() || self.voters.mode() != Mode::TwoNode {
            return bid;
        }
        let shares = |bid: &&Bid| bid.addresses.iter().any(|address| vip.config.addresses.contains(address));
        // Of several VIPs with a common address, one that the peer owns matters most.
        peer.bids().iter().filter(shares).max_by_key(|bid| bid.holds.is_some())
    }

    /// The VIP whose ID breaks a tie between equal candidates. In two-node mode, both nodes must use the same one, although they may have the
    /// addresses in different VIPs (P2).
    pub fn ranking_vip(&self, vip: &VipState) -> VipId {
        let other = self.voters.other().and_then(|node| self.bid_of(self.peers.get(node)?, vip));
        other.map_or(vip.id(), |bid| bid.vip.min(vip.id()))
    }

    /// The node to which an operator moved the VIP. `None`: there is no move in force.
    pub fn moved_to(&self, vip: &VipState, now: Instant) -> Option<NodeId> {
        let pinned = |peer: &Peer| vip.bid_in(peer.bids()).is_some_and(|bid| bid.pinned);
        let peer = || self.peers.iter().find(|(_, peer)| pinned(peer)).map(|(node, _)| node);
        if vip.is_pinned(now) { Some(self.me) } else { peer() }
    }

    /// Whether this node could own a free VIP at once: enough voters accept its adverts, or it needs none.
    pub fn is_ready(&self, now: Instant) -> bool {
        self.voters.mode() == Mode::TwoNode || self.lease.in_contact(now)
    }

    /// This node's bids in its next advert.
    pub fn bids(&self) -> &Arc<[Bid]> {
        &self.bids
    }

    /// Sets this node's bids. Returns true if all members need them, because a part that decides about the ranking or the owner has changed.
    pub fn set_bids(&mut self, mut bids: Vec<Bid>) -> bool {
        bids.sort_unstable_by_key(|bid| bid.vip);
        if *self.bids == *bids {
            return false; // the old list stays in use, because the same list is cheap to compare and to send
        }
        let concerns_all = !self.bids.iter().map(public_parts).eq(bids.iter().map(public_parts));
        self.bids = bids.into();
        self.lease.set_bids(&self.bids);
        concerns_all
    }
}
