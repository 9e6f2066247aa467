//! The voter set and its changes: one version after another, each with at most one voter more or less.
//!
//! The voter set is a part of the cluster document. Any node can propose the next version, and the present voters decide it
//! ([`crate::document::consensus`]).
//!
//! Two voters decide without a majority. It takes two versions to introduce one: first, both voters confirm [`Step::Prepare`], then the node
//! that has proposed it decides [`Step::Commit`]. Until the others have confirmed, this node acts by the version before: if the other voter
//! is lost meanwhile, it must be able to go on alone.

use super::seats::Seats;
use super::succession::Roster;
use super::voter_change::VoterChange;
use crate::time::Instant;
use haclusterd_proto::NodeId;
use haclusterd_proto::cluster::{Step, VoterSet, VoterSetId};
use haclusterd_proto::control::Mode;
use serde::Serialize;
use std::time::Duration;

/// Time after which this node proposes a version again that has not been decided.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Time after which an operator's change is given up, unless it is half made. The command waits for 30 s. With leases
/// of over 5 s, the time is longer.
const PENDING_TIMEOUT: Duration = Duration::from_secs(25);
/// Time after which two voters give up a Prepare whose Commit is not decided, for example because a disk has failed.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, Debug, Serialize)]
struct PendingChange {
    change: VoterChange,
    /// Description for operators.
    text: String,
    since: Instant,
    /// The first version that contains the change. `None`: the change has not begun.
    version: Option<u64>,
    /// The node that it removes, if that was absent. The change ends if the node returns.
    absent: Option<NodeId>,
}

/// The voter set that this node acts by, and the changes that are under way.
#[derive(Clone, Debug, Serialize)]
pub struct Voters {
    me: NodeId,
    current: Option<VoterSet>,
    #[serde(skip)] // follows from `current`
    seats: Option<Seats>,
    /// Version and digest of `current`.
    stamp: VoterSetId,
    /// A stored [`Step::Prepare`] that this node has proposed. It does not act by it before both voters have confirmed it.
    prepared: Option<VoterSet>,
    /// When this node began to act by `current`.
    adopted_at: Instant,
    /// Since when a majority acts by `current`.
    settled_since: Option<Instant>,
    /// The version that this node proposed last, with its step, and when.
    proposed: (u64, Step, Instant),
    pending_change: Option<PendingChange>,
    /// Why the operator's last change was given up.
    #[serde(skip)] // no decision depends on it
    canceled: Option<String>,
}

/// What a node knows of another one when it proposes the next version.
#[derive(Clone, Copy, Debug)]
pub(crate) struct VoterCandidate {
    /// The node's ID.
    pub node: NodeId,
    /// It sends adverts.
    pub alive: bool,
    /// It has left the cluster for good.
    pub left: bool,
    /// The voter set that it acts by.
    pub stamp: VoterSetId,
}

impl Voters {
    /// `stored`: the version on the disk. `None`: this node does not know yet who votes.
    #[must_use]
    pub fn new(me: NodeId, stored: Option<VoterSet>, now: Instant) -> Voters {
        let stamp = stored.as_ref().map(VoterSet::stamp).unwrap_or_default();
        Voters {
            me,
            seats: stored.as_ref().map(Seats::decode),
            current: stored,
            stamp,
            prepared: None,
            adopted_at: now,
            settled_since: None,
            proposed: (0, Step::Plain, now),
            pending_change: None,
            canceled: None,
        }
    }

    /// Returns true if this node has proposed this [`Step::Prepare`], and so must also end it.
    fn leads(&self, set: &VoterSet) -> bool {
        set.step == Step::Prepare && set.proposer == self.me
    }

    /// Returns true while a [`Step::Prepare`] waits to be confirmed.
    #[must_use]
    pub(crate) fn is_preparing(&self) -> bool {
        self.prepared.is_some() || self.step() == Step::Prepare
    }

    /// The longest lease that any voter may have granted before this version. `own`: this node's lease.
    #[must_use]
    pub(crate) fn longest_lease(&self, own: Duration) -> Duration {
        own.max(self.set().map_or(Duration::ZERO, |set| Duration::from_micros(set.lease_us)))
    }

    /// The voter set that this node acts by. `None`: it has not received one yet.
    #[must_use]
    pub(crate) fn set(&self) -> Option<&VoterSet> {
        self.current.as_ref()
    }

    /// What [`Voters::set`] says about each member.
    pub(crate) fn seats(&self) -> Option<&Seats> {
        self.seats.as_ref()
    }

    /// Version and digest of [`Voters::set`]. If there is none, the version is 0.
    #[must_use]
    pub(crate) fn stamp(&self) -> VoterSetId {
        self.stamp
    }

    /// Whether this node acts by the set, and has prepared no other one.
    pub(crate) fn has_only(&self, set: &VoterSet) -> bool {
        set.stamp() == self.stamp && self.prepared.is_none()
    }

    /// When this node began to act by [`Voters::set`].
    #[must_use]
    pub(crate) fn adopted_at(&self) -> Instant {
        self.adopted_at
    }

    /// Returns true if the node's grants count.
    #[must_use]
    pub(crate) fn is_voter(&self, node: NodeId) -> bool {
        self.set().is_some_and(|set| set.contains(node))
    }

    /// The step of [`Voters::set`]. Without a set: [`Step::Plain`].
    #[must_use]
    pub(crate) fn step(&self) -> Step {
        self.set().map_or(Step::Plain, |set| set.step)
    }

    /// How owners are decided with this number of voters.
    #[must_use]
    pub(crate) fn mode(&self) -> Mode {
        match self.set() {
            None => Mode::Joining,
            Some(set) if set.step == Step::Prepare || set.is_guarded_pair() => Mode::TwoNode,
            Some(set) if set.voters.len() == 1 => Mode::Single,
            Some(_) => Mode::Quorum,
        }
    }

    /// Returns true if an operator made the node a witness.
    #[must_use]
    pub fn is_witness(&self, node: NodeId) -> bool {
        self.seats().is_some_and(|seats| seats.is_witness(node))
    }

    /// Returns true if the node was removed from the cluster.
    #[must_use]
    pub(crate) fn is_removed(&self, node: NodeId) -> bool {
        self.set().is_some_and(|set| set.removed.contains(&node))
    }

    /// Description of the operator's change that is under way.
    #[must_use]
    pub(crate) fn pending_change(&self) -> Option<&str> {
        self.pending_change.as_ref().map(|pending_change| pending_change.text.as_str())
    }

    /// Notes an operator's change, which replaces an earlier one that is still pending. `text` describes it for
    /// operators.
    pub(crate) fn request_change(&mut self, change: VoterChange, text: String, now: Instant) {
        self.pending_change = Some(PendingChange { change, text, since: now, version: None, absent: None });
        (self.canceled, self.proposed.0) = (None, 0);
    }

    /// Notes that the operator's change removes this node because it is absent.
    pub(crate) fn remove_unless_it_returns(&mut self, node: NodeId) {
        self.pending_change.iter_mut().for_each(|pending| pending.absent = Some(node));
    }

    /// Gives up an operator's change if it is not made in time, if the node to be removed has returned, or if another change
    /// has made it impossible: for example, two operators may each remove the other one's node. Returns what the
    /// operator is told.
    pub(crate) fn give_up(
        &mut self,
        roster: &Roster,
        others: &[VoterCandidate],
        lease: Duration,
        now: Instant,
    ) -> Option<&str> {
        let is_half_made = |pending: &&PendingChange| pending.version.is_some() && self.is_preparing();
        let pending = self.pending_change.as_ref().filter(|pending| !is_half_made(pending))?;
        let is_possible = self.set().is_none_or(|set| with_change(set, &pending.change, roster).is_sound());
        let reason = match is_possible {
            true if others.iter().any(|other| other.alive && Some(other.node) == pending.absent) => {
                "the node has returned"
            }
            true if now.since(pending.since) < PENDING_TIMEOUT.max(lease * 5) => return None,
            true => "too few voters have agreed",
            false => "another change of the voters came first",
        };
        self.canceled = Some(format!("the change \"{}\" is canceled, because {reason}", pending.text));
        self.pending_change = None;
        self.canceled()
    }

    /// Why the operator's last change was given up. `None`: it was not.
    #[must_use]
    pub(crate) fn canceled(&self) -> Option<&str> {
        self.canceled.as_deref()
    }

    /// Returns true if this node is one of the two voters that must confirm the present [`Step::Prepare`].
    #[must_use]
    pub(crate) fn confirms(&self) -> bool {
        self.set().is_some_and(|set| set.confirm.contains(&self.me))
    }

    /// The other node that has proposed a third voter, and has not ended its [`Step::Prepare`] yet.
    pub(crate) fn awaited_proposer(&self) -> Option<NodeId> {
        let set = self.set().filter(|set| set.step == Step::Prepare && set.voters.len() > 2)?;
        Some(set.proposer).filter(|node| *node != self.me)
    }

    /// The other one of two voters that decide without a majority. `None`: there is a majority, or this node is no
    /// voter.
    #[must_use]
    pub(crate) fn other(&self) -> Option<NodeId> {
        let set = self.set().filter(|set| set.is_guarded_pair() && set.contains(self.me))?;
        set.voters.iter().copied().find(|node| *node != self.me)
    }

    /// Returns true if a node that acts by the version `stamp` has an older one than this node.
    #[must_use]
    pub(crate) fn is_newer_than(&self, stamp: VoterSetId) -> bool {
        let newest = self.prepared.as_ref().map_or(self.stamp, VoterSet::stamp);
        newest.version >= stamp.version && newest != stamp
    }

    /// Notes a version that was decided. Returns true if this node acts by it from now on.
    ///
    /// It usually is newer than the last one. After a split, a version that others have decided can also replace one that this node has
    /// decided alone.
    pub(crate) fn adopt(&mut self, set: VoterSet, now: Instant) -> bool {
        let stamp = set.stamp();
        if !set.is_sound() {
            return false;
        }
        if stamp == self.stamp {
            // A Prepare that this node has decided alone is lost.
            self.prepared = None;
            return false;
        }
        if self.leads(&set) && self.current.is_some() {
            self.prepared = Some(set);
            return false;
        }
        self.act_by(set, now);
        true
    }

    /// Acts by this node's own Prepare once the others have confirmed it, so that an owner keeps its VIP until Commit. Returns true if
    /// that begins now.
    pub(crate) fn follow_prepare(&mut self, others: &[VoterCandidate], now: Instant) -> bool {
        let confirmed =
            self.prepared.as_ref().filter(|prepare| self.confirmed(prepare, prepare.stamp(), others));
        confirmed.cloned().map(|prepare| self.act_by(prepare, now)).is_some()
    }

    fn act_by(&mut self, set: VoterSet, now: Instant) {
        (self.stamp, self.settled_since) = (set.stamp(), None);
        self.seats = Some(Seats::decode(&set));
        (self.current, self.prepared, self.adopted_at) = (Some(set), None, now);
        if let Some(set) = &self.current
            && let Some(pending) = &mut self.pending_change
        {
            match set.step != Step::Prepare && pending.change.is_made_in(set) {
                true => self.pending_change = None,
                // Another change came first, so this one must be proposed again.
                false if set.proposer != self.me => pending.version = None,
                false => {}
            }
        }
    }

    /// Returns true if this node proposes the changes that need no operator. Normally, this is the voter with the lowest ID among those
    /// that are alive. If several nodes do it, for example because some do not see each other, no harm is done. A node that `leaves` comes
    /// last, because the others send it fewer adverts, so it does not know who is alive.
    #[must_use]
    pub(crate) fn is_responsible(&self, leaves: bool, others: &[VoterCandidate]) -> bool {
        let prepare = self.prepared.as_ref().or(self.set().filter(|set| set.step == Step::Prepare));
        if let Some(prepare) = prepare {
            return self.leads(prepare);
        }
        let Some(set) = self.set().filter(|set| set.contains(self.me)) else { return false };
        let comes_first = |other: &VoterCandidate| {
            (leaves || other.node < self.me)
                && other.alive
                && !other.left
                && other.stamp == self.stamp
                && set.contains(other.node)
        };
        !others.iter().any(comes_first)
    }

    /// The next version, for this node to propose. `None`: nothing must change, or the last version has not settled yet.
    /// `leaves`: this node leaves the cluster. `lease`: the longest lease of all voters.
    pub(crate) fn next(
        &mut self,
        roster: &Roster,
        leaves: bool,
        others: &[VoterCandidate],
        lease: Duration,
        now: Instant,
    ) -> Option<VoterSet> {
        let newest = self.prepared.as_ref().or(self.current.as_ref())?;
        let version = newest.version + 1;
        let is_proposed = self.is_proposed(version, now);
        // If a voter is lost while a Commit waits for it, the return to two voters must not wait.
        let is_waiting = is_proposed && !self.is_preparing();
        let is_responsible = self.is_responsible(leaves, others);
        if is_waiting || (self.pending_change.is_none() && !is_responsible) {
            return None;
        }
        let next = self.draft(version, roster, others, lease, now);
        let next = next.filter(|next| !is_proposed || next.step != self.proposed.1)?;
        Some(self.propose(next, lease, now))
    }

    /// Makes `next` the next version, for this stopping node to propose. `None`: it must wait (S2), or was just proposed.
    pub(crate) fn propose_yield(&mut self, next: &Seats, lease: Duration, now: Instant) -> Option<VoterSet> {
        let next = next.encode(self.set()?);
        let version = self.stamp.version + 1;
        let is_due = now >= self.settles_at(lease, now) && !self.is_proposed(version, now);
        is_due.then(|| self.propose(VoterSet { version, ..next }, lease, now))
    }

    fn is_proposed(&self, version: u64, now: Instant) -> bool {
        self.proposed.0 >= version && now.since(self.proposed.2) < PROPOSAL_TIMEOUT
    }

    fn propose(&mut self, next: VoterSet, lease: Duration, now: Instant) -> VoterSet {
        self.proposed = (next.version, next.step, now);
        let lease_us = u64::try_from(lease.as_micros()).unwrap_or(u64::MAX);
        VoterSet { lease_us, proposer: self.me, ..next }
    }

    /// Notes when a majority first acts by the present version.
    pub(crate) fn note_majority(&mut self, others: &[VoterCandidate], now: Instant) {
        if self.settled_since.is_none() && self.set().is_some_and(|set| self.majority_has(set, others)) {
            self.settled_since = Some(now);
        }
    }

    /// F6, F7: two voters without a majority grant nothing, so the next version need not wait for the other one.
    pub(crate) fn settle_alone(&mut self) {
        self.settled_since.get_or_insert(self.adopted_at);
    }

    /// Whether a majority was seen to act by the present version.
    pub(crate) fn has_majority(&self) -> bool {
        self.settled_since.is_some()
    }

    /// S2: the earliest time for the next version. A lease that the previous set has granted may last until then.
    pub(crate) fn settles_at(&self, lease: Duration, now: Instant) -> Instant {
        self.settled_since.unwrap_or(now) + lease * 2
    }

    fn draft(
        &mut self,
        version: u64,
        roster: &Roster,
        others: &[VoterCandidate],
        lease: Duration,
        now: Instant,
    ) -> Option<VoterSet> {
        let mut set = self.set()?.clone();
        let change = self.pending_change.as_ref().map(|pending_change| pending_change.change.clone());
        let recovery = matches!(change, Some(VoterChange::Recover(_)));
        // A Prepare may wait for the very node that an operator reports as powered off, so a recovery overtakes it.
        // With two voters, so does a removal. One of three voters may still grant VIPs, so its removal must wait.
        let is_new =
            self.pending_change.as_ref().is_some_and(|pending_change| pending_change.version.is_none());
        let two_voters = self.mode() == Mode::TwoNode;
        let overtakes = recovery || (is_new && two_voters && matches!(change, Some(VoterChange::Expel(_))));
        let prepare =
            [&self.prepared, &self.current].into_iter().flatten().find(|set| set.step == Step::Prepare);
        if let Some(prepare) = prepare.filter(|_| !overtakes) {
            if !self.leads(prepare) {
                return None;
            }
            let next = VoterSet { version, confirm: Vec::new(), ..prepare.clone() };
            // After a restart or a confirmation, this node no longer acts by the version before. If that was one with two voters, it returns
            // to it, because the other voter may be lost.
            let must_return = self.prepared.is_none() && !prepare.is_guarded_pair();
            let is_overdue = must_return && now.since(self.adopted_at) >= COMMIT_TIMEOUT;
            if self.confirmed(prepare, prepare.stamp(), others) && !is_overdue {
                return Some(VoterSet { step: Step::Commit, ..next });
            }
            return must_return.then(|| VoterSet { version, ..without_third(prepare) });
        }
        if let Some(prepare) = prepare {
            set.removed = prepare.removed.clone();
        }
        self.note_majority(others, now);
        // Two voters without a majority grant nothing, and the other one is powered off, so nothing has to settle.
        if overtakes && set.is_guarded_pair() {
            self.settled_since.get_or_insert(self.adopted_at);
        }
        if now < self.settles_at(lease, now) && !recovery {
            return None;
        }
        let next = match &change {
            Some(change) => with_change(&set, change, roster),
            None => roster.next(&Seats::decode(&set))?.encode(&set),
        };
        let next = with_prepare(&set, next, change.as_ref());
        if next.step == Step::Prepare && !self.confirmed(&next, self.stamp, others) {
            return None; // both must be able to confirm it: while they wait for each other, they grant nothing
        }
        if !next.is_sound() {
            return None; // no node would act by it, and its voters could never change again
        }
        self.pending_change.iter_mut().for_each(|pending_change| pending_change.version = Some(version));
        Some(VoterSet { version, ..next })
    }

    /// Returns true if all nodes that must confirm `prepare` act by the version `stamp`.
    fn confirmed(&self, prepare: &VoterSet, stamp: VoterSetId, others: &[VoterCandidate]) -> bool {
        let has = |node: NodeId| others.iter().any(|o| o.node == node && o.alive && o.stamp == stamp);
        prepare.confirm.iter().all(|node| *node == self.me || has(*node))
    }

    /// Returns true if a majority of the set's voters acts by the current version.
    fn majority_has(&self, set: &VoterSet, others: &[VoterCandidate]) -> bool {
        let has = |node: NodeId| {
            node == self.me || others.iter().any(|o| o.node == node && o.alive && o.stamp == self.stamp)
        };
        set.voters.iter().filter(|node| has(**node)).count() >= set.quorum()
    }
}

/// The version with the operator's change.
fn with_change(set: &VoterSet, change: &VoterChange, roster: &Roster) -> VoterSet {
    roster.with_change(&Seats::decode(set), change).encode(set)
}

/// The two voters from before a Prepare that is given up.
fn without_third(prepare: &VoterSet) -> VoterSet {
    let mut pair = Seats::decode(prepare);
    pair.set_voters(&prepare.confirm);
    pair.step = Step::Plain;
    pair.is_strict = false;
    pair.encode(prepare)
}

/// Turns the next version into a [`Step::Prepare`] if two voters will need a majority from now on, or no longer need
/// one.
///
/// Both voters must have stopped to act without a majority before a majority counts. And before they may act without
/// one, both must have stopped to rely on the old majority. A voter that has left has released everything, and so has
/// one that an operator reports as powered off. A voter that only loses its vote may still grant VIPs.
fn with_prepare(set: &VoterSet, next: VoterSet, change: Option<&VoterChange>) -> VoterSet {
    let next = VoterSet { confirm: Vec::new(), ..next };
    let removes = matches!(change, Some(VoterChange::Remove(_)));
    let expels = matches!(change, Some(VoterChange::Expel(_)));
    let out = set.is_guarded_pair() && !next.is_guarded_pair() && (removes || next.voters.len() > 1);
    let into = next.is_guarded_pair() && set.voters.len() > 2 && (removes || expels);
    let confirm = match (next.step, out, into) {
        (Step::Plain, true, _) => set.voters.clone(),
        (Step::Plain, false, true) => next.voters.clone(),
        _ => return next,
    };
    VoterSet { step: Step::Prepare, confirm, ..next }
}

#[cfg(test)]
mod tests;
