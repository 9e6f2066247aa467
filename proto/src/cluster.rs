//! Messages between nodes about the ownership of VIPs. Each [`Message`] is one QUIC datagram, or a stream if it does
//! not fit.
//!
//! ```text
//! candidate                    voter
//!    | Advert{seq, bids, ..}  ---> |   at every advert interval, and at once when something has changed
//!    | <--- Answer{seq, verdicts}  |   what the voter grants; the candidate counts it from the time it sent the advert
//!    | <--- Freed{vips}            |   sent once, when a lease has ended or was released
//!    | <--- Silent{members}        |   sent once, to nodes that receive few adverts from these members
//!    | Missing{members}       ---> |   with each advert, while none arrive from these members
//!    | <--- Relayed{advert}        |   the last advert of one of them
//!
//! previous owner               owner
//!    | Connections{open, ..}  ---> |   the connections that the previous owner still serves
//!    | Http3{next_hops}       ---> |   it also serves those of HTTP/3, of which there is no list
//! ```
//! Each [`Advert`] contains all of its sender's requests, so the next one makes up for a lost one. If an advert no
//! longer requests a VIP, the VIP is released.

use crate::cloud::CloudReport;
use crate::findings::Findings;
use crate::reach::Reach;
use crate::readiness::Readiness;
use crate::service::Protocol;
use crate::units::{AddrId, ClusterId, Incarnation, MacAddr, NodeId, Priority, Term, VipId};
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// Maximum number of VIPs: the bids for them fit in a message of [`MAX_MESSAGE`] bytes.
pub const MAX_VIPS: usize = 1024;
/// Maximum number of addresses of all VIPs together, for the same reason.
pub const MAX_ADDRESSES: usize = 2048;
/// Maximum message size in bytes.
pub(crate) const MAX_MESSAGE: usize = 64 * 1024;
/// Maximum number of voters. More would cost more than they help.
pub const MAX_VOTERS: usize = 7;
/// Maximum number of removed nodes in a voter set. Those before them are refused too, but no longer told why.
pub const MAX_REMOVED: usize = 1024;

/// A message from one node to another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// Shows that the sender is alive, and requests VIPs.
    Advert(Advert),
    /// A voter's answer to an advert.
    Answer(Answer),
    /// A voter's grants for these VIPs have ended.
    Freed(Freed),
    /// An operator's command to move a VIP, or to end a move.
    Move(Move),
    /// A voter no longer receives adverts from these members.
    Silent(Silent),
    /// An observer's report: whether it can connect to a VIP.
    Observation(Observation),
    /// The sender has taken over a VIP.
    Takeover(Takeover),
    /// The connections that the sender finishes.
    Connections(Connections),
    /// Whether a cloud would move a VIP to the sender, or has done so.
    Cloud(CloudReport),
    /// The sender receives no adverts from these members, and asks a voter for them.
    Missing(Missing),
    /// A voter's answer to `Missing`.
    Relayed(Relayed),
    /// A voter passes on the [`Move`] of this node, which cannot reach the receiver.
    RelayedMove(NodeId, Move),
    /// What the sender's checks have found.
    Findings(Findings),
    /// The sender's port tests, and whether its VIPs serve clients.
    Reach(Reach),
    /// The sender no longer owns VIPs, and why.
    Release(Release),
    /// What the sender could serve.
    Readiness(Readiness),
    /// An operator has decided that the answers of this host for the VIP are no conflict.
    Overrule(VipId, MacAddr),
    /// The sender has connections of these VIPs that it cannot serve now. It may still finish them within the given milliseconds.
    Kept(Vec<(VipId, u32)>),
    /// This address of the receiver has not answered the sender's last port test, but another host on that network has.
    Unanswered(IpAddr),
    /// The sender's `gateway` check of this name has just had no answer.
    GatewaySilent(String),
    /// The reply to `GatewaySilent`, if the sender's check has ever had an answer.
    GatewayAnswered(GatewayAnswer),
    /// The ports on which the sender listens.
    Ports(crate::ports::PortReport),
    /// An operator is about to move a VIP to the sender, so its ports must be tested.
    TestMe,
    /// The reply to `TestMe`, after each test until one has passed.
    Tested {
        /// All ports that count as open have accepted the test.
        has_passed: bool,
    },
    /// The sender finishes connections of HTTP/3. Needs [`Level::HTTP3`](crate::Level::HTTP3).
    Http3(Http3),
}

/// A previous owner sends this to the owner with each complete report of its [`Connections`], while clients use its HTTP/3.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Http3 {
    /// The VIP that the sender has handed over.
    pub vip: VipId,
    /// As in [`Connections`]. Empty: the sender no longer serves these clients.
    pub next_hops: Vec<IpAddr>,
}

impl Http3 {
    /// The message that ends the forwarding.
    #[must_use]
    pub fn over(vip: VipId) -> Http3 {
        Http3 { vip, next_hops: Vec::new() }
    }

    /// Returns true if the message keeps its limit. An honest node sends no other.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.next_hops.len() <= 2
    }
}

/// The last answer that a `gateway` check has had.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatewayAnswer {
    /// The check's name.
    pub check: String,
    /// Milliseconds since it began to ask for that answer.
    pub asked_ms: u32,
    /// Milliseconds since the answer arrived.
    pub answered_ms: u32,
}

/// Members whose adverts do not reach the sender.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Missing {
    /// Each member, with the incarnation and number of its last advert that the receiver has relayed.
    pub members: Vec<(NodeId, Option<(Incarnation, u64)>)>,
}

/// The last advert that a voter has received from a member. It is not a request, and nothing is granted for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Relayed {
    /// The member that has sent the advert.
    pub node: NodeId,
    /// Its advert to the voter.
    pub advert: Advert,
    /// False: the bids are left out, because they are those of the advert that [`Missing`] has named.
    pub has_bids: bool,
    /// Time after which the member has failed for the voter, unless it sends another advert.
    pub lasts_ms: u32,
}

/// Connections of a VIP that the sender has handed over, but still serves. The owner forwards their packets to it.
///
/// The sender first lists all connections, in one or more messages. Messages with the changes follow, at least one in a
/// second. If they stop, the sender serves nothing any longer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connections {
    /// The VIP that the sender has handed over.
    pub vip: VipId,
    /// Number of the list to which the message belongs. It rises with each new list, and connections on earlier ones no longer
    /// count.
    pub list: u64,
    /// False: the sender owned the VIP when it made the list.
    pub handed_over: bool,
    /// The receiver now knows all connections.
    pub complete: bool,
    /// Number of connections that the sender still serves.
    pub remaining: u32,
    /// Where the owner sends the packets: the sender's own addresses on the VIP's network, at most one for IPv4 and one
    /// for IPv6.
    pub next_hops: Vec<IpAddr>,
    /// Connections that the sender serves: at most [`Connections::MAX`].
    pub open: Vec<Connection>,
    /// Connections that have ended: at most [`Connections::MAX`].
    pub closed: Vec<Connection>,
}

/// A connection of a client with a VIP. Both addresses are of the same family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Connection {
    /// Address and port of the client.
    pub client: SocketAddr,
    /// Address of the VIP, and the port to which the client has connected.
    pub server: SocketAddr,
    /// The protocol and the real server, if IPVS balances the connection. `None`: the sender has a TCP socket for it.
    pub balanced: Option<(Protocol, SocketAddr)>,
}

impl Connections {
    /// Maximum number of connections in each list, so that the message fits into [`MAX_MESSAGE`] bytes.
    pub const MAX: usize = 400;

    /// Returns true if the message keeps all limits. An honest node sends no other.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        let same_family =
            |connection: &Connection| connection.client.is_ipv4() == connection.server.is_ipv4();
        self.next_hops.len() <= 2
            && self.open.len() <= Connections::MAX
            && self.closed.len() <= Connections::MAX
            && self.open.iter().chain(&self.closed).all(same_family)
    }
}

/// The sender has taken over VIPs, and why. Only operators need this: if the message is lost, nothing else changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Takeover {
    /// Each VIP with the term in which the sender owns it.
    pub vips: Vec<(VipId, Term)>,
    /// The reason, for operators: at most [`Takeover::MAX_WHY`] bytes, without control characters.
    pub why: String,
}

impl Takeover {
    /// Maximum length of the reason in bytes.
    pub const MAX_WHY: usize = 512;
}

/// The sender hands VIPs over, and why. Only operators need this: if the message is lost, nothing else changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// Each VIP with the term in which the sender has owned it.
    pub vips: Vec<(VipId, Term)>,
    /// The cause, which names the nodes.
    pub cause: String,
    /// The sender could go on, but another node ranks before it.
    pub is_outranked: bool,
}

/// Whether the sender can connect to a VIP like a client. Sent as long as at least one observer cannot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observation {
    /// The VIP to which the sender has tried to connect.
    pub vip: VipId,
    /// The owner of the VIP, as the sender knows it. Receivers that know another owner ignore the report.
    pub owner: NodeId,
    /// Time for which the sender has not reached the VIP. `None`: it reaches the VIP.
    pub missed_ms: Option<u32>,
    /// The members that the sender reaches on the VIP's network. If it reaches the VIP, the owner here means that
    /// a proxy's port 80 is open there. If the owner itself sends that, the port was open earlier.
    pub reaches: Vec<NodeId>,
}

/// An operator moves a VIP to the node `to`. `None`: ends the move, so that priorities decide again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// The VIP to move.
    pub vip: VipId,
    /// The node that must own the VIP. `None`: the move ends.
    pub to: Option<NodeId>,
    /// Time after which the move ends. `None`: at the next move.
    pub for_s: Option<u32>,
}

/// A node's state and its bids. It shows that the node is alive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Advert {
    /// The sender's incarnation.
    pub incarnation: Incarnation,
    /// Number of the advert. Each incarnation has one counter for all adverts, whoever receives them.
    pub seq: u64,
    /// The voter set that the sender acts by. This also confirms that set.
    pub voters: VoterSetId,
    /// The sender's session at the receiver. 0 requests one. Without meaning if the receiver is no voter.
    pub session: u64,
    /// The session belongs to this earlier incarnation, which has ended: the sender asks to take over the session and
    /// its grants.
    pub resumes: Option<Incarnation>,
    /// Remaining hold-down of the sender, which has failed repeatedly and ranks last among the candidates.
    pub held_down_ms: u32,
    /// A check of the sender has failed, so it ranks after all healthy nodes, whatever its priority.
    pub unhealthy: bool,
    /// Time in seconds until the sender's next advert at the latest, if neither of the two nodes votes. In an advert
    /// to a voter, see [`Advert::is_spare`].
    pub pause_s: u8,
    /// One for each VIP, sorted by its ID. While nothing changes, each advert contains the same list.
    pub bids: Arc<[Bid]>,
}

/// What the sender requests for one VIP.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bid {
    /// The VIP to which the bid applies.
    pub vip: VipId,
    /// The sender's effective priority. `None`: it is ineligible.
    pub priority: Option<Priority>,
    /// A majority of the voters accepts the sender's adverts, so it could own the VIP at once.
    pub ready: bool,
    /// Requests or keeps the lease. If it is false, the VIP is released.
    pub want: bool,
    /// The term in which the sender owns the VIP. `None`: it does not.
    pub holds: Option<Term>,
    /// An operator has moved the VIP to the sender.
    pub pinned: bool,
    /// The highest term that the sender knows.
    pub term: Term,
    /// The VIP's addresses, if the lease is requested. Two VIPs with a common address are never granted at the same
    /// time.
    pub addresses: Arc<[AddrId]>,
}

/// A voter's answer to an advert.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// The incarnation that sent the advert. Each one numbers its adverts from 1.
    pub asker: Incarnation,
    /// Number of the advert.
    pub seq: u64,
    /// The voter's incarnation. A voter that has restarted has forgotten its grants.
    pub incarnation: Incarnation,
    /// The voter set that the voter acts by.
    pub voters: VoterSetId,
    /// The receiver's session at this voter. If its advert named another one, the advert did not count, and the next
    /// one must name this session.
    pub session: u64,
    /// Time for which the voter keeps a grant, by its own configuration, in microseconds.
    pub lease_us: u64,
    /// Time for which the voter held the answer back until its own next advert, or has just stood still, in microseconds.
    pub kept_us: u32,
    /// Why the advert did not count. `None`: it did, or a session was opened.
    pub refusal: Option<Refusal>,
    /// One for each bid, in the same order. While nothing changes, each answer contains the same list.
    pub verdicts: Arc<[Verdict]>,
}

/// Why a voter does not accept an advert.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// The voter has just started. It may have granted leases that it does not remember. A voter also answers
    /// this after a recovery, and while another host uses its key.
    Booting {
        /// Time until the voter can grant VIPs, in milliseconds.
        left_ms: u32,
    },
    /// Another incarnation of the node still has a session. After a restart, the node must wait for its end. If two
    /// hosts use one key, the second one is refused.
    DuplicateId {
        /// Time until that session expires, in milliseconds. 0: see [`Refusal::TWO_HOSTS`].
        left_ms: u32,
    },
    /// The voter acts by another voter set.
    OtherVoters,
    /// The node that answers does not vote in its own voter set, or is leaving the cluster.
    NotAVoter,
    /// The voter set is a [`Step::Prepare`], in which only the voters that confirm it grant anything.
    Unsettled,
    /// The sender of the advert is a witness, but still keeps a VIP.
    Witness,
}

impl Refusal {
    /// Two hosts send adverts with this key at the same time, and the receiver does not count as the node.
    pub const TWO_HOSTS: Refusal = Refusal::DuplicateId { left_ms: 0 };
}

/// A voter's reply to one bid.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// The VIP of the bid.
    pub vip: VipId,
    /// The highest term of the VIP that the voter knows, including that of a new grant.
    pub term: Term,
    /// Whether the voter grants the VIP.
    pub grant: Grant,
}

/// Whether the VIP is granted to the sender of the bid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Grant {
    /// This voter has granted the VIP to the sender of the bid.
    Granted,
    /// This voter has granted the VIP to no node.
    Free,
    /// This voter has granted the VIP to another node.
    Held {
        /// The node to which the VIP is granted.
        by: NodeId,
    },
    /// This voter has granted another VIP with a common address.
    Overlaps {
        /// The node to which the other VIP is granted.
        by: NodeId,
    },
}

/// VIPs whose leases have ended at the sender. The receiver may request them now; this is no grant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Freed {
    /// Each VIP with its last term.
    pub vips: Vec<(VipId, Term)>,
}

/// Incarnations from which the sender, a voter, no longer receives adverts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Silent {
    /// Each of these members with the incarnation that is silent.
    pub members: Vec<(NodeId, Incarnation)>,
}

/// Identifies a voter set by its version and the first 64 bits of its digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Default)]
pub struct VoterSetId {
    /// Version of the voter set.
    pub version: u64,
    /// The first 64 bits of the SHA-256 digest of the voter set.
    pub digest: u64,
}

/// The nodes that vote. Two successive versions differ by at most one voter, so their majorities have a voter in
/// common.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoterSet {
    /// The cluster to which the voter set belongs.
    pub cluster: ClusterId,
    /// Version of the voter set. The first one is 1, and each change adds 1.
    pub version: u64,
    /// What the voters may grant under this version.
    pub step: Step,
    /// The voters: 1 to [`MAX_VOTERS`] nodes.
    pub voters: Vec<NodeId>,
    /// The two voters that must confirm a [`Step::Prepare`] before the next version is made.
    pub confirm: Vec<NodeId>,
    /// Voters that an operator made witnesses: they own no VIP, whatever their role was when they joined.
    pub witnesses: Vec<NodeId>,
    /// An operator has given or taken a vote. The last release reads this, and it is stored.
    pub chosen: bool,
    /// Two voters need a majority, which is both: neither owns a VIP without the other.
    pub strict: bool,
    /// Nodes that were removed from the cluster. No node accepts messages from them. The list also holds the
    /// marks of members, under IDs that no node has (docs/development/protocol.md).
    pub removed: Vec<NodeId>,
    /// The longest lease that a voter of the previous versions may have granted, in microseconds. 0: the configured
    /// one.
    pub lease_us: u64,
    /// The node that has proposed this version.
    pub proposer: NodeId,
}

/// What nodes may do under a voter set.
///
/// Two voters can own VIPs without a majority. So it takes two versions with the same voters to change to a majority,
/// and also to change back, if a voter that loses its vote may still be alive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Voters grant VIPs as usual.
    Plain,
    /// No node takes over a VIP. An owner only keeps its VIP while the two voters that must confirm this grant it.
    Prepare,
    /// Both voters have confirmed `Prepare`. For one lease, VIPs are granted only to their present owners.
    Commit,
    /// An operator vouches that the other voters are powered off. For one lease, nothing is granted, so that their
    /// grants can end.
    Recover,
}

impl Advert {
    /// Seconds between two adverts of a spare member to the voters.
    pub const SPARE_PAUSE_S: u8 = 2;
    /// The value of `pause_s` while the sender's daemon stops.
    pub const STOPPING: u8 = 0;

    /// Whether this advert to a voter comes from a spare member: one that requests no VIP, and sends adverts rarely.
    #[must_use]
    pub fn is_spare(&self) -> bool {
        self.pause_s == Advert::SPARE_PAUSE_S && self.bids.iter().all(|bid| !bid.want)
    }

    /// Returns true if the advert keeps all limits. An honest node sends no other.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        let addresses: usize = self.bids.iter().map(|bid| bid.addresses.len()).sum();
        let terms = self.bids.iter().flat_map(|bid| [bid.term, bid.holds.unwrap_or_default()]);
        self.bids.len() <= MAX_VIPS
            && self.bids.is_sorted_by(|one, next| one.vip < next.vip)
            && addresses <= MAX_ADDRESSES
            && terms.into_iter().all(|term| term <= Term::MAX)
    }
}

/// Returns true if the two lists are equal. This is fast if they are the same object, as in most cases.
#[must_use]
pub fn is_same<T: PartialEq>(one: &Arc<[T]>, other: &Arc<[T]>) -> bool {
    Arc::ptr_eq(one, other) || one == other
}

impl VoterSet {
    /// The first voter set of a new cluster, with one node.
    #[must_use]
    pub fn first(cluster: ClusterId, node: NodeId) -> VoterSet {
        VoterSet {
            cluster,
            version: 1,
            step: Step::Plain,
            voters: vec![node],
            confirm: Vec::new(),
            witnesses: Vec::new(),
            chosen: false,
            strict: false,
            removed: Vec::new(),
            lease_us: 0,
            proposer: node,
        }
    }

    /// The bytes from which the digest is computed.
    fn bytes(&self) -> Vec<u8> {
        let mut bytes = b"haclusterd voter set v1\0".to_vec();
        bytes.extend(self.cluster.0);
        bytes.extend(self.version.to_be_bytes());
        bytes.extend([self.step as u8, u8::from(self.chosen), u8::from(self.strict)]);
        for list in [&self.voters, &self.confirm, &self.witnesses, &self.removed] {
            // Only the last list can have 255 or more.
            bytes.push(u8::try_from(list.len()).unwrap_or(u8::MAX));
            list.iter().for_each(|node| bytes.extend(node.0));
        }
        bytes.extend(self.lease_us.to_be_bytes());
        bytes.extend(self.proposer.0);
        bytes
    }

    /// Version and digest of the set.
    #[must_use]
    pub fn stamp(&self) -> VoterSetId {
        let digest = ring::digest::digest(&ring::digest::SHA256, &self.bytes());
        let mut head = [0; 8];
        head.copy_from_slice(&digest.as_ref()[..8]);
        VoterSetId { version: self.version, digest: u64::from_be_bytes(head) }
    }

    /// Number of voters that are a majority.
    #[must_use]
    pub fn quorum(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// Returns true if the node is a voter.
    #[must_use]
    pub fn contains(&self, node: NodeId) -> bool {
        self.voters.contains(&node)
    }

    /// Returns true if there are two voters that need no majority: each may take over if it receives nothing from the
    /// other.
    #[must_use]
    pub fn is_guarded_pair(&self) -> bool {
        self.voters.len() == 2 && !self.strict
    }

    /// Returns true if the node `by` may decide alone that `next` follows, because it cannot reach the others: two voters are best effort,
    /// and an operator may vouch that the others are powered off.
    #[must_use]
    pub fn can_be_replaced_alone(&self, next: &VoterSet, by: NodeId) -> bool {
        let lost_proposer = self.step == Step::Prepare && next.removed.contains(&self.proposer);
        let recovers = next.step == Step::Recover && next.version != self.version;
        recovers || lost_proposer || (self.is_guarded_pair() && self.contains(by))
    }

    /// Returns true if an operator vouches with `next` that voters of this set are powered off.
    #[must_use]
    pub fn is_recovered_by(&self, next: &VoterSet) -> bool {
        let removes_voter = self.voters.iter().chain(&self.confirm).any(|node| next.removed.contains(node));
        next.version != self.version && (next.step == Step::Recover || removes_voter)
    }

    /// The nodes that decide the next version: the voters. During a [`Step::Prepare`], only the node that has proposed it.
    #[must_use]
    pub fn deciders(&self) -> &[NodeId] {
        match self.step {
            Step::Prepare => std::slice::from_ref(&self.proposer),
            Step::Plain | Step::Commit | Step::Recover => &self.voters,
        }
    }

    /// Returns true if the next version may need a promise of the node.
    #[must_use]
    pub fn needs_promise_of(&self, node: NodeId) -> bool {
        self.contains(node) || self.deciders().contains(&node) || self.confirm.contains(&node)
    }

    /// Returns true if a node may act by the set: it has 1 to 7 voters, each one once, and none of them was removed.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        let mut seen = self.voters.clone();
        seen.sort_unstable();
        seen.dedup();
        (1..=MAX_VOTERS).contains(&seen.len())
            && seen.len() == self.voters.len()
            && self.witnesses.iter().all(|node| self.contains(*node))
            && self.confirm.len() <= 2
            && self.removed.len() <= MAX_REMOVED
            && !self.removed.iter().any(|node| self.contains(*node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(voters: u8) -> VoterSet {
        let voters = (0..voters).map(|n| NodeId([n; 16])).collect();
        VoterSet { voters, ..VoterSet::first(ClusterId([9; 16]), NodeId([0; 16])) }
    }

    #[test]
    fn majority_is_more_than_half() {
        for (voters, quorum) in [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3), (7, 4)] {
            assert_eq!(set(voters).quorum(), quorum);
        }
    }

    #[test]
    fn stamp_depends_on_the_content() {
        assert_ne!(set(2).stamp(), set(3).stamp());
        assert_eq!(set(3).stamp(), set(3).stamp());
    }

    #[test]
    fn voters_must_differ() {
        let mut twice = set(2);
        twice.voters[1] = twice.voters[0];
        assert!(!twice.is_sound() && !set(0).is_sound() && !set(8).is_sound());
        assert!(set(3).is_sound());
    }

    #[test]
    fn removed_members_cannot_vote_and_witnesses_must_be_voters() {
        let node = |n| NodeId([n; 16]);
        assert!(!VoterSet { removed: vec![node(1)], ..set(3) }.is_sound());
        assert!(!VoterSet { witnesses: vec![node(7)], ..set(3) }.is_sound());
        assert!(VoterSet { witnesses: vec![node(1)], removed: vec![node(7)], ..set(3) }.is_sound());
    }
}
