//! Which nodes are alive, which ones vote, and which VIPs they grant and own.
//!
//! A candidate requests a VIP in its adverts, and owns it while a majority of the voters grants it (`lease`). A voter grants each
//! VIP to one node at a time, and each advert renews that grant (`voter`). Two majorities have a voter in common, and the owner
//! counts each grant for less time than the voter does. So an owner stops before the next one begins, without synchronized
//! clocks. The voter set changes by one voter at a time, so that old and new majorities overlap too (`voters`).
//! docs/development/protocol.md has the proof.

mod attendance;
pub(crate) mod candidacy;
pub(crate) mod jitter;
pub(crate) mod lease;
mod names;
pub mod owner;
pub mod peers;
pub(crate) mod seats;
pub(crate) mod succession;
pub mod terms;
pub(crate) mod voter;
pub(crate) mod voter_change;
pub mod voters;

use crate::interface::Config;
use crate::time::{Instant, SELF_LEASE, Timers};
use haclusterd_proto::cluster::{Bid, Silent, VoterSet};
use haclusterd_proto::control::Mode;
use haclusterd_proto::{Incarnation, MacAddr, NodeId, Role, VipId};
use lease::Lease;
use peers::{Expected, Peer, Peers, public_parts};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use succession::Roster;
use terms::Ceiling;
use voter::Voter;
use voters::{VoterCandidate, Voters};

/// Interval at which members that left or failed long ago are forgotten.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(10);

/// This node's part in the election of each VIP's owner: as a candidate, as a voter, and as an observer of the others.
#[derive(Clone, Serialize)]
pub(crate) struct Election {
    /// This node.
    pub me: NodeId,
    /// Its configured name and role.
    name: String,
    role: Role,
    /// The configured timers.
    pub timers: Timers,
    /// The other nodes: whether they are alive, and their last adverts.
    pub peers: Peers,
    /// The names of all nodes in the cluster document.
    pub names: BTreeMap<NodeId, String>,
    /// These nodes in the order in which they joined.
    #[serde(skip)] // no node joins in the model
    pub joined: Vec<NodeId>,
    /// See [`Input::NewWitnesses`](crate::Input::NewWitnesses).
    #[serde(skip)]
    pub new_witnesses: Vec<NodeId>,
    /// See [`Input::Unwritable`](crate::Input::Unwritable).
    #[serde(skip)] // the model's disks are only slow
    pub unwritable: Vec<NodeId>,
    /// See [`Input::TooOld`](crate::Input::TooOld).
    #[serde(skip)] // the model's nodes have one release
    pub too_old: BTreeSet<NodeId>,
    /// The voter set that this node acts by, and changes to it.
    pub voters: Voters,
    #[serde(skip)] // in the model, it only matters in random walks, which compare no states
    pub attendance: attendance::Attendance,
    /// The voters that grant VIPs, but do not vote about the cluster document (D3).
    pub abstaining: Vec<NodeId>,
    /// As a voter: the sessions and grants of all candidates.
    pub voter: Voter,
    /// As a candidate: the grants that this node has from each voter.
    pub lease: Lease,
    /// Where the terms of this incarnation and of the next one begin.
    #[serde(skip)] // the model stores no terms
    pub ceiling: Ceiling,
    /// This node's bids in its next advert, ordered by VIP.
    bids: Arc<[Bid]>,
    /// See [`Election::admits_new_owners_at`].
    #[serde(skip)] // it only delays handovers and requests
    no_new_owner_until: Instant,
    /// When members that left or failed long ago are forgotten next.
    next_housekeeping: Instant,
}

impl Election {
    pub(crate) fn new(config: &Config, voters: Option<VoterSet>, now: Instant) -> Election {
        let (me, ceiling) = (config.record.node, Ceiling::new(config.first_term, config.record.generation));
        Election {
            me,
            name: config.record.name.clone(),
            role: config.record.role,
            timers: config.timers,
            peers: Peers::default(),
            names: BTreeMap::new(),
            joined: Vec::new(),
            new_witnesses: Vec::new(),
            unwritable: Vec::new(),
            too_old: BTreeSet::new(),
            voters: Voters::new(me, voters, now),
            attendance: Default::default(),
            abstaining: Vec::new(),
            no_new_owner_until: now,
            voter: Voter::new(
                config.record.incarnation,
                ceiling.first,
                config.timers,
                config.earlier_lease,
                now,
            ),
            ceiling,
            lease: Lease::new(config.record.incarnation),
            bids: Arc::default(),
            next_housekeeping: now + HOUSEKEEPING_INTERVAL,
        }
    }

    pub(crate) fn reconfigure(&mut self, config: &Config) {
        self.name.clone_from(&config.record.name);
        self.role = config.record.role;
        self.timers = config.timers;
    }

    /// The timers by which this node must renew its grants. They differ from its own while new ones are rolled out.
    pub(crate) fn renewal_timers(&self) -> Timers {
        self.lease.shortest().map_or(self.timers, |lease| self.timers.within(lease))
    }

    // Other nodes.

    /// Whether adverts arrive from the node. Always true for this node.
    pub(crate) fn is_alive(&self, node: NodeId, now: Instant) -> bool {
        node == self.me || self.alive_peer(node, now).is_some()
    }

    /// The peer with this ID, if adverts arrive from it.
    pub(crate) fn alive_peer(&self, node: NodeId, now: Instant) -> Option<&Peer> {
        self.peers.get(node).filter(|peer| peer.alive(&self.timers, now))
    }

    /// The other members from which adverts arrive, except those that are leaving for good.
    pub(crate) fn active_peers(&self, now: Instant) -> impl Iterator<Item = (NodeId, &Peer)> {
        self.peers.iter().filter(move |(_, peer)| !peer.left() && peer.alive(&self.timers, now))
    }

    /// The peer with this ID, if its adverts arrive directly or through a voter.
    pub(crate) fn present_peer(&self, node: NodeId, now: Instant) -> Option<&Peer> {
        self.peers.get(node).filter(|peer| peer.is_present(&self.timers, now))
    }

    /// P11: the other one of two voters without a majority, if it runs but is refused.
    pub(crate) fn refused_voter(&self) -> Option<NodeId> {
        self.voters.other().filter(|other| self.too_old.contains(other))
    }

    /// All nodes that receive this node's adverts: every member that has not left. A voter that has left may have to propose its
    /// successor, so it still gets them.
    pub(crate) fn listeners(&self) -> Vec<NodeId> {
        let listens = |(node, peer): &(NodeId, &Peer)| !peer.left() || self.voters.is_voter(*node);
        self.peers.iter().filter(listens).map(|(node, _)| node).collect()
    }

    /// Number of the other members in the cluster document, which this node need not have met.
    pub(crate) fn listed_peers(&self) -> usize {
        self.names.len().saturating_sub(1)
    }

    /// Whether messages of this incarnation count for the node, in case two hosts use its key. See [`Peer::speaks`]. Always true for this
    /// node.
    pub(crate) fn speaks(&self, node: NodeId, incarnation: Incarnation, now: Instant) -> bool {
        self.peers.get(node).is_none_or(|peer| peer.speaks(incarnation, &self.timers, now))
    }

    /// When the node's last advert arrived. `None`: none has arrived yet.
    pub(crate) fn last_advert_at(&self, node: NodeId) -> Option<Instant> {
        self.peers.get(node).and_then(Peer::last_advert_at)
    }

    /// The other member that has this MAC address, or had it until 10 s ago (C1). A host that has joined again has
    /// several records, of which that of its present node counts.
    pub(crate) fn member_of(&self, mac: MacAddr, now: Instant) -> Option<NodeId> {
        let best = self.peers.iter().filter(|(_, peer)| peer.has_mac(mac)).min_by_key(|(node, peer)| {
            (peer.left(), !peer.is_present(&self.timers, now), !self.voters.is_voter(*node))
        });
        let member = best.map(|(node, _)| node);
        member.or_else(|| self.peers.had(mac, now))
    }

    /// Processes a node's report that it no longer receives adverts from some members. It only counts if that node is a voter.
    pub(crate) fn receive_silent(&mut self, from: NodeId, silent: &Silent) {
        let quorum = self.voters.set().filter(|set| set.contains(from)).map(VoterSet::quorum);
        if let Some(quorum) = quorum {
            self.peers.silent(from, silent, quorum);
        }
    }

    /// Forgets members that left or failed long ago, if that is due. Voters are never forgotten.
    pub(crate) fn forget_members(&mut self, now: Instant) {
        if self.next_housekeeping <= now {
            self.next_housekeeping = now + HOUSEKEEPING_INTERVAL;
            let voters = &self.voters;
            self.peers.forget(|node| voters.is_voter(node), now);
        }
    }

    /// Updates how often messages of each node are expected. Call it after a change of the voters, the members or this node's pace.
    pub(crate) fn set_paces(&mut self, is_spare: bool, now: Instant) {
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

    /// Whether adverts arrive from exactly one host with the peer's key, and its record is known.
    pub(crate) fn can_vote(&self, peer: &Peer, now: Instant) -> bool {
        peer.alive(&self.timers, now) && peer.record().is_some() && !peer.cloned(now)
    }

    /// The longest lease of this node and the voters.
    pub(crate) fn longest_lease(&self) -> Duration {
        self.lease.longest().max(self.timers.lease)
    }

    /// Notes which members are present and vote now.
    pub(crate) fn take_attendance(&mut self, roster: &Roster, now: Instant) {
        let members = roster
            .members
            .iter()
            .map(|member| (member.node, member.presence, self.voters.is_voter(member.node)));
        // F7: one of a pair needs no majority. Any other host that is alone may only be the first one to start.
        let is_alone = self.active_peers(now).next().is_none();
        let counts = match roster.forgets {
            true => self.voters.other().is_some() || (self.lease.in_contact(now) && !is_alone),
            false => self.lease.in_contact(now),
        };
        self.attendance.update(members, counts, now);
    }

    /// The other nodes, for the choice of the next voters.
    pub(crate) fn voter_candidates(&self, now: Instant) -> Vec<VoterCandidate> {
        let candidate = |(node, peer): (NodeId, &Peer)| VoterCandidate {
            node,
            alive: self.can_vote(peer, now),
            left: peer.left(),
            stamp: peer.voters(),
        };
        self.peers.iter().map(candidate).collect()
    }

    /// From when a VIP can get a new owner, after a change of the voters (S3, S4, P1). `None`: not under this voter set.
    pub(crate) fn admits_new_owners_at(&self) -> Option<Instant> {
        if self.voters.is_preparing() { self.proposer_lost_at() } else { Some(self.no_new_owner_until) }
    }

    /// S3: whether the voters grant VIPs as after a Commit, because the only node that could decide that is silent.
    pub(crate) fn has_lost_proposer(&self, now: Instant) -> bool {
        self.proposer_lost_at().is_some_and(|at| at <= now)
    }

    /// The proposer may still own VIPs as one of two voters. If its daemon has ended, its fence is closed by this time.
    fn proposer_lost_at(&self) -> Option<Instant> {
        let proposer = self.voters.awaited_proposer()?;
        let heard_at = self.voters.adopted_at().max(self.last_advert_at(proposer).unwrap_or_default());
        Some(heard_at + SELF_LEASE + Timers::silence_of(self.voters.longest_lease(self.timers.lease)))
    }

    /// Notes that no VIP gets a new owner until all grants of so long a lease have ended (S4, P1).
    pub(crate) fn await_earlier_grants(&mut self, lease: Duration, now: Instant) {
        // The other nodes may learn of the change a little later.
        self.no_new_owner_until = now + Timers::silence_of(lease) + self.timers.advert;
    }

    /// This node's bids in its next advert.
    pub(crate) fn bids(&self) -> &Arc<[Bid]> {
        &self.bids
    }

    /// Sets this node's bids, ordered by VIP.
    pub(crate) fn set_bids(&mut self, bids: Vec<Bid>) -> BidChange {
        if *self.bids == *bids {
            return BidChange::default(); // the old list stays in use, because the same list is cheap to compare and to send
        }
        let concerns_all = !self.bids.iter().map(public_parts).eq(bids.iter().map(public_parts));
        bids.iter().for_each(|bid| self.ceiling.note(bid.term));
        self.bids = bids.into();
        BidChange { concerns_all, released: self.lease.set_bids(&self.bids) }
    }
}

/// What follows from new bids of this node.
#[derive(Default)]
pub(crate) struct BidChange {
    /// All members need them, because a part that decides about the ranking or the owner has changed.
    pub concerns_all: bool,
    /// The VIPs that this node no longer requests.
    pub released: Vec<VipId>,
}
