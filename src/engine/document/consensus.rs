//! Decides the next version of the cluster document: single-decree Paxos, once for each version.
//!
//! Each version names its *deciders*. A majority of them decides the next version, whoever proposes it:
//!
//! ```text
//! proposer                              each decider
//!    | Prepare{after, ballot}       --->  |   promises to accept nothing with a lower ballot
//!    | <--- Promise{accepted}             |   also names what it has accepted for this version, if anything
//!    | Accept{ballot, next}         --->  |   `next`: what others may have accepted, otherwise the proposer's own document
//!    | <--- Accepted                      |   a majority has: `next` is decided
//! ```
//! Changes are rare, so there is no leader, no log and no heartbeat. Nothing is sent while nothing changes, and the first change
//! after a failure waits for no election. [`ChangeQueue`] repeats lost messages, and proposes a change again if another one came
//! first.
//!
//! - **D1**: What a decider has promised and accepted is on its disk before anybody learns of it.
//! - **D2**: A proposer first finishes what others may have accepted.
//! - **D3**: A decider that was restored from a backup has forgotten its promises. It decides again once a version contains the new ID of
//!   its state. If the others are not a majority, it decides that version alone.
//! - **D4**: A recovery replaces all that the voters have decided which it declares lost.
//! - **D5**: A node may act by a version before its disk has it. So a decider accepts other voters only once it has had the present ones
//!   for a lease, and a Commit needs the promises of both voters that confirm the Prepare.

mod changes;
mod writes;

pub use changes::{Change, ChangeQueue};

use haclusterd_proto::NodeId;
use haclusterd_proto::cluster::{Step, VoterSet};
use haclusterd_proto::document::{self, Stamp};
use serde::{Deserialize, Serialize};

/// Maximum difference between the round of a new ballot and the highest one that a decider knows. Without this limit, a single message
/// could use up all rounds. Honest proposers only raise the round if another one is in their way.
const MAX_ROUND_LEAD: u64 = 1000;

/// What this module needs to know about a document.
pub trait Document: Clone + Eq {
    /// Identifies this version.
    fn stamp(&self) -> &Stamp;
    /// The nodes that decide the next version.
    fn deciders(&self) -> &[NodeId];
    /// The ID of the node's state, if the document has one. It changes when the state is restored from a backup.
    fn state_id(&self, node: NodeId) -> u64;
    /// Returns true if this document replaces the other one on all nodes.
    fn replaces(&self, other: &Self) -> bool {
        self.stamp() > other.stamp()
    }
    /// Returns true if the node may propose the next version.
    fn may_propose(&self, _node: NodeId) -> bool {
        true
    }
    /// The stamp of the next version, if the deciders agree on it.
    fn next_stamp(&self) -> Stamp {
        self.stamp().next()
    }
    /// Gives the document another stamp.
    fn with_stamp(self, stamp: Stamp) -> Self;
    /// Returns true if the document contains the change with this ID.
    fn contains_change(&self, id: u64) -> bool;
    /// Returns true if a node would be locked out if `next` were lost again.
    fn must_last(&self, _next: &Self) -> bool {
        false
    }
    /// The voter set, if the deciders also grant VIPs.
    fn voter_set(&self) -> Option<&VoterSet> {
        None
    }
}

impl Document for document::Document {
    fn must_last(&self, next: &Self) -> bool {
        next.members.iter().any(|new| self.member(new.node()).is_some_and(|old| old.key != new.key))
    }

    fn stamp(&self) -> &Stamp {
        &self.stamp
    }

    fn deciders(&self) -> &[NodeId] {
        self.voters.deciders()
    }

    fn state_id(&self, node: NodeId) -> u64 {
        self.member(node).map_or(0, |member| member.state_id)
    }

    fn may_propose(&self, node: NodeId) -> bool {
        document::Document::may_propose(self, node)
    }

    fn next_stamp(&self) -> Stamp {
        document::Document::next_stamp(self)
    }

    fn replaces(&self, other: &document::Document) -> bool {
        document::Document::replaces(self, other)
    }

    fn with_stamp(self, stamp: Stamp) -> document::Document {
        document::Document { stamp, ..self }
    }

    fn contains_change(&self, id: u64) -> bool {
        self.changes.iter().any(|change| change.id == id)
    }

    fn voter_set(&self) -> Option<&VoterSet> {
        Some(&self.voters)
    }
}

/// The number of a proposal. Later ones are greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Ballot {
    /// Rises if another proposal is in the way.
    pub round: u64,
    /// A random number of the proposer's incarnation. So no two proposers use the same ballot, even if one has lost its state.
    pub proposer: u64,
}

/// What a decider must remember about the next version.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Votes<D> {
    /// The ID of this node's state. While the document has another one, this node does not vote (D3).
    pub state_id: u64,
    /// The decider accepts no lower ballot.
    pub promised: Ballot,
    /// What it has accepted, and with which ballot.
    pub accepted: Option<(Ballot, D)>,
}

/// A message between a proposer and a decider. `after` is the version before the one to be decided.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Message<D> {
    /// Asks for a promise.
    Prepare {
        /// The proposer's version.
        after: Stamp,
        /// The proposal.
        ballot: Ballot,
    },
    /// The decider accepts nothing with a lower ballot.
    Promise {
        /// The decider's version.
        after: Stamp,
        /// The proposal.
        ballot: Ballot,
        /// What the decider has accepted before.
        accepted: Option<(Ballot, D)>,
    },
    /// Asks to accept this document.
    Accept {
        /// The proposer's version.
        after: Stamp,
        /// The proposal.
        ballot: Ballot,
        /// The next version.
        next: D,
    },
    /// The decider has accepted it.
    Accepted {
        /// The decider's version.
        after: Stamp,
        /// The proposal.
        ballot: Ballot,
        /// The decider's signature of the document. The caller adds it when it sends this message, and verifies it before it passes the
        /// message on.
        signature: Vec<u8>,
    },
    /// The decider has promised a higher ballot.
    Refused {
        /// The decider's version.
        after: Stamp,
        /// The proposal that is refused.
        ballot: Ballot,
        /// What the decider has promised.
        promised: Ballot,
    },
    /// The decider may not vote (D3).
    Abstained {
        /// The decider's version.
        after: Stamp,
    },
}

/// What the caller must do, in this order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output<D> {
    /// Write [`Consensus::document`] and [`Consensus::votes`] to the disk. If this comes from [`Consensus`], the outputs that follow must wait
    /// for that (D1). [`ChangeQueue`] holds them back itself, until [`ChangeQueue::written`] is called.
    Store,
    /// Send a message. It can be lost. The receiver can be this node itself.
    Send {
        /// The receiver.
        to: NodeId,
        /// What to send.
        message: Message<D>,
    },
    /// This node has an older version than the receiver needs: send it [`Consensus::document`].
    SendDocument(NodeId),
    /// This node has a newer version: ask for it.
    RequestDocument(NodeId),
    /// This document is decided: call [`ChangeQueue::adopt`], and send it to all members. If this node has decided alone, store it
    /// first, because no vote on the disk prevents another version with its stamp.
    Decided {
        /// The next version.
        document: D,
        /// The deciders that have accepted it, and their signatures. Empty if this node has decided alone.
        acceptances: Vec<(NodeId, Vec<u8>)>,
    },
    /// The result of [`ChangeQueue::request`].
    Finished {
        /// The ID of the change.
        change: u64,
        /// Why it was not made.
        result: Result<(), Failure>,
    },
}

/// Why a change was not made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The change does not fit the present document. The text says why, and what to do.
    Refused(String),
    /// A majority of the deciders has not accepted the change in time. It may still be made later.
    Undecided {
        /// The deciders that have not answered.
        silent: Vec<NodeId>,
        /// The deciders that may not vote (D3).
        abstained: Vec<NodeId>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Proposal<D> {
    ballot: Ballot,
    /// What this node wants to propose.
    own: D,
    /// The nodes that must promise in addition to a majority, which shows that they have stored the present version (D5).
    confirmers: Vec<NodeId>,
    promises: Vec<NodeId>,
    /// The accepted document with the highest ballot, from all promises.
    accepted: Option<(Ballot, D)>,
    /// The document that the deciders are asked to accept. `None`: they have not promised yet.
    next: Option<D>,
    acceptances: Vec<(NodeId, Vec<u8>)>,
}

/// This node as a decider and as a proposer of the next version.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Consensus<D> {
    me: NodeId,
    document: D,
    votes: Votes<D>,
    /// Another node may have the present version.
    is_shared: bool,
    /// The last ballot of this incarnation.
    ballot: Ballot,
    proposal: Option<Proposal<D>>,
}

impl<D: Document> Consensus<D> {
    /// Continues with what the previous incarnation has stored. `proposer`: a random number of this incarnation.
    #[must_use]
    pub fn new(me: NodeId, document: D, votes: Votes<D>, proposer: u64) -> Consensus<D> {
        Consensus {
            me,
            document,
            votes,
            is_shared: true,
            ballot: Ballot { round: 0, proposer },
            proposal: None,
        }
    }

    /// The newest version that this node knows.
    #[must_use]
    pub fn document(&self) -> &D {
        &self.document
    }

    /// What must be on the disk, together with [`Consensus::document`].
    #[must_use]
    pub fn votes(&self) -> &Votes<D> {
        &self.votes
    }

    /// The document whose acceptances this node collects. Their signatures are valid for it.
    #[must_use]
    pub fn proposed(&self) -> Option<&D> {
        self.proposal.as_ref()?.next.as_ref()
    }

    /// Returns true if this node's own vote counts (D3).
    #[must_use]
    pub fn may_vote(&self) -> bool {
        self.document.state_id(self.me) == self.votes.state_id
    }

    /// The stamp for a version that this node decides alone.
    #[must_use]
    pub fn stamp_alone(&self) -> Stamp {
        // If another node has the present version, or what this one has accepted, it may have decided the next one.
        let is_last = !self.is_shared && self.votes.accepted.is_none();
        self.document.stamp().next_alone(self.me, is_last)
    }

    /// Notes that the present version was sent to another node.
    pub(crate) fn shared(&mut self) {
        self.is_shared = true;
    }

    /// Proposes the next version. Its stamp must be [`Document::next_stamp`] of the present one. Replaces an earlier proposal of this node.
    pub fn propose(&mut self, next: D) -> Vec<Output<D>> {
        let round = self.ballot.round.max(self.votes.promised.round) + 1;
        self.ballot.round = round;
        let sets = self.document.voter_set().zip(next.voter_set());
        let commits =
            sets.filter(|(present, next)| (present.step, next.step) == (Step::Prepare, Step::Commit));
        self.proposal = Some(Proposal {
            ballot: self.ballot,
            confirmers: commits.map(|(present, _)| present.confirm.clone()).unwrap_or_default(),
            own: next,
            promises: Vec::new(),
            accepted: None,
            next: None,
            acceptances: Vec::new(),
        });
        self.repeat()
    }

    /// Sends the present proposal again to the deciders that have not answered.
    #[must_use]
    pub fn repeat(&self) -> Vec<Output<D>> {
        let Some(proposal) = &self.proposal else { return Vec::new() };
        let (after, ballot) = (self.document.stamp().clone(), proposal.ballot);
        let answered = |node: &NodeId| match proposal.next {
            None => proposal.promises.contains(node),
            Some(_) => proposal.acceptances.iter().any(|(from, _)| from == node),
        };
        let message = match proposal.next.clone() {
            None => Message::Prepare { after, ballot },
            Some(next) => Message::Accept { after, ballot, next },
        };
        let deciders = self.document.deciders();
        let confirmers =
            proposal.confirmers.iter().filter(|node| proposal.next.is_none() && !deciders.contains(node));
        let silent = deciders.iter().chain(confirmers).filter(|node| !answered(node));
        silent.map(|to| Output::Send { to: *to, message: message.clone() }).collect()
    }

    /// Returns true while a proposal of this node is under way.
    #[must_use]
    pub(crate) fn is_proposing(&self) -> bool {
        self.proposal.is_some()
    }

    /// Ends this node's proposal. It may still be decided later.
    pub fn withdraw(&mut self) {
        self.proposal = None;
    }

    /// Takes over a newer version, and forgets all votes about it. Returns false if it is not newer.
    pub fn adopt(&mut self, document: D) -> bool {
        let is_newer = document.replaces(&self.document);
        if is_newer {
            (self.document, self.is_shared) = (document, false);
            self.votes = Votes { state_id: self.votes.state_id, promised: Ballot::default(), accepted: None };
            // Rounds begin again, as the other deciders forget theirs.
            (self.ballot.round, self.proposal) = (0, None);
        }
        is_newer
    }

    /// Notes that this node's state was restored from a backup, so it may have forgotten its votes (D3). `state_id`: a new random ID.
    pub fn restored(&mut self, state_id: u64) -> Vec<Output<D>> {
        self.votes = Votes { state_id, promised: Ballot::default(), accepted: None };
        self.proposal = None;
        vec![Output::Store]
    }

    /// Handles a message. `from` must be the node that has sent it, according to its key.
    pub fn receive(&mut self, from: NodeId, message: Message<D>) -> Vec<Output<D>> {
        let (Message::Prepare { after, .. }
        | Message::Promise { after, .. }
        | Message::Accept { after, .. }
        | Message::Accepted { after, .. }
        | Message::Refused { after, .. }
        | Message::Abstained { after }) = &message;
        if after > self.document.stamp() {
            return vec![Output::RequestDocument(from)];
        }
        if after < self.document.stamp() {
            let is_request = matches!(message, Message::Prepare { .. } | Message::Accept { .. });
            return if is_request { vec![Output::SendDocument(from)] } else { Vec::new() };
        }
        let is_decider = self.document.deciders().contains(&from);
        let is_confirmer = self.proposal.as_ref().is_some_and(|proposal| proposal.confirmers.contains(&from));
        match message {
            Message::Prepare { after, ballot } => self.vote(from, after, ballot, None),
            Message::Accept { after, ballot, next } => self.vote(from, after, ballot, Some(next)),
            _ if !is_decider && !is_confirmer => Vec::new(),
            Message::Accepted { .. } if !is_decider => Vec::new(),
            Message::Promise { ballot, accepted, .. } => self.count_promise(from, ballot, accepted),
            Message::Accepted { ballot, signature, .. } => self.count_acceptance(from, ballot, signature),
            Message::Refused { ballot, promised, .. } => {
                if self.proposal.take_if(|proposal| proposal.ballot == ballot).is_some() {
                    self.ballot.round = self.ballot.round.max(promised.round);
                }
                Vec::new()
            }
            // `ChangeQueue` notes it for the operator.
            Message::Abstained { .. } => Vec::new(),
        }
    }

    /// As a decider, promises a ballot, or accepts the document `next`.
    fn vote(&mut self, to: NodeId, after: Stamp, ballot: Ballot, next: Option<D>) -> Vec<Output<D>> {
        let Votes { promised, .. } = self.votes;
        let is_absurd = ballot.round > promised.round.saturating_add(MAX_ROUND_LEAD);
        let is_next = next
            .as_ref()
            .is_none_or(|next| *next.stamp() == self.document.next_stamp() && self.document.may_propose(to));
        if is_absurd || !is_next {
            return Vec::new();
        }
        if !self.may_vote() {
            return vec![Output::Send { to, message: Message::Abstained { after } }];
        }
        if ballot < promised {
            return vec![Output::Send { to, message: Message::Refused { after, ballot, promised } }];
        }
        let message = match next {
            None => {
                self.votes.promised = ballot;
                Message::Promise { after, ballot, accepted: self.votes.accepted.clone() }
            }
            Some(next) => {
                (self.votes.promised, self.votes.accepted) = (ballot, Some((ballot, next)));
                Message::Accepted { after, ballot, signature: Vec::new() }
            }
        };
        vec![Output::Store, Output::Send { to, message }]
    }

    /// As the proposer, counts a promise. After a majority, asks the deciders to accept a document.
    fn count_promise(
        &mut self,
        from: NodeId,
        ballot: Ballot,
        accepted: Option<(Ballot, D)>,
    ) -> Vec<Output<D>> {
        let quorum = self.quorum();
        let deciders = self.document.deciders();

        let Some(proposal) = &mut self.proposal else { return Vec::new() };
        let is_awaited = proposal.ballot == ballot && proposal.next.is_none();
        if !is_awaited || proposal.promises.contains(&from) {
            return Vec::new();
        }

        proposal.promises.push(from);
        if deciders.contains(&from)
            && let Some((accepted_in, document)) = accepted
            && proposal.accepted.as_ref().is_none_or(|(highest, _)| accepted_in > *highest)
        {
            proposal.accepted = Some((accepted_in, document));
        }

        let promised = deciders.iter().filter(|node| proposal.promises.contains(node)).count();
        let is_confirmed = proposal.confirmers.iter().all(|node| proposal.promises.contains(node));
        if promised < quorum || !is_confirmed {
            return Vec::new();
        }

        // D2: the document of the highest ballot may be decided already, so it replaces the proposer's own.
        proposal.next = match proposal.accepted.take() {
            Some((_, document)) => Some(document),
            None => Some(proposal.own.clone()),
        };
        self.repeat()
    }

    /// As the proposer, counts an acceptance. After a majority, the document is decided.
    fn count_acceptance(&mut self, from: NodeId, ballot: Ballot, signature: Vec<u8>) -> Vec<Output<D>> {
        let quorum = self.quorum();
        let Some(proposal) = self.proposal.as_mut().filter(|proposal| proposal.ballot == ballot) else {
            return Vec::new();
        };
        let Some(next) = &proposal.next else { return Vec::new() };
        if proposal.acceptances.iter().any(|(node, _)| *node == from) {
            return Vec::new();
        }
        proposal.acceptances.push((from, signature));
        if proposal.acceptances.len() != quorum {
            return Vec::new();
        }
        vec![Output::Decided { document: next.clone(), acceptances: proposal.acceptances.clone() }]
    }

    fn quorum(&self) -> usize {
        self.document.deciders().len() / 2 + 1
    }
}
