//! Makes the changes that this node requests, one after the other: proposes each until it is decided, refused or has taken too long.

use super::writes::Writes;
use super::{Consensus, Document, Failure, Message, Output};
use crate::time::{Instant, MAX_LEASE, Timers};
use haclusterd_proto::NodeId;
use haclusterd_proto::cluster::{Step, VoterSet};
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

/// Interval at which messages without an answer are repeated.
const REPEAT_INTERVAL: Duration = Duration::from_millis(250);
/// After another proposal was in its way, this node waits up to this long, or up to twice as long as its own has taken. The wait differs
/// from node to node.
const MAX_BACKOFF: Duration = Duration::from_millis(50);
/// Time without a decision after which this node decides alone, if the document allows it.
const ALONE_AFTER: Duration = Duration::from_secs(3);
/// Restored voters wait this much longer, one after the other, so that they do not decide alone at the same time.
const ALONE_STAGGER: Duration = Duration::from_millis(500);
/// Time after which a change is given up. It begins again when a majority has first promised, because the disks may be slow.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Makes the next version from the present one. `None`: nothing has to be changed. It is called again if another change came first.
pub type Change<D> = Box<dyn Fn(&D) -> Result<Option<D>, String> + Send + Sync>;

struct Request<D> {
    id: u64,
    change: Change<D>,
    /// When its time limit began.
    since: Instant,
    /// A majority has promised for it once.
    was_promised: bool,
    /// It comes from [`ChangeQueue::request_voters`].
    is_of_voters: bool,
}

/// The changes of the cluster document that this node makes.
pub struct ChangeQueue<D> {
    consensus: Consensus<D>,
    writes: Writes<D>,
    requests: VecDeque<Request<D>>,
    /// When [`ChangeQueue::advance`] must be called next.
    due: Option<Instant>,
    attempts: u64,
    proposed_at: Instant,
    /// Since when this incarnation has the present voter set.
    voters_since: Instant,
    /// The deciders that may not vote about the next version.
    abstained: BTreeSet<NodeId>,
}

impl<D> std::fmt::Debug for ChangeQueue<D> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ChangeQueue").field("requests", &self.requests.len()).finish_non_exhaustive()
    }
}

impl<D: Document> ChangeQueue<D> {
    /// An empty queue, for a consensus whose state is on the disk.
    #[must_use]
    pub fn new(consensus: Consensus<D>, now: Instant) -> ChangeQueue<D> {
        ChangeQueue {
            writes: Writes::new(&consensus),
            consensus,
            requests: VecDeque::new(),
            due: None,
            attempts: 0,
            proposed_at: now,
            voters_since: now,
            abstained: BTreeSet::new(),
        }
    }

    /// The deciders that are known not to vote about the next version (D3).
    #[must_use]
    pub fn abstained(&self) -> &BTreeSet<NodeId> {
        &self.abstained
    }

    /// The state of the consensus.
    #[must_use]
    pub fn consensus(&self) -> &Consensus<D> {
        &self.consensus
    }

    /// Requests a change. Its result is [`Output::Finished`] with the same `id`, which must be a new random number. The changed document must
    /// contain this ID.
    pub fn request(&mut self, id: u64, change: Change<D>, now: Instant) -> Vec<Output<D>> {
        self.enqueue(Request { id, change, since: now, was_promised: false, is_of_voters: false }, now)
    }

    /// Requests another voter set, or none. This ends an earlier such request without a result, unless it has the same ID.
    pub fn request_voters(&mut self, request: Option<(u64, Change<D>)>, now: Instant) -> Vec<Output<D>> {
        if let Some(at) = self.requests.iter().position(|earlier| earlier.is_of_voters) {
            if request.as_ref().is_some_and(|(id, _)| *id == self.requests[at].id) {
                return Vec::new();
            }
            self.requests.remove(at);
            if at == 0 {
                self.consensus.withdraw();
                self.restart_time_limit(now);
            }
        }
        let Some((id, change)) = request else { return Vec::new() };
        self.enqueue(Request { id, change, since: now, was_promised: false, is_of_voters: true }, now)
    }

    fn enqueue(&mut self, request: Request<D>, now: Instant) -> Vec<Output<D>> {
        self.requests.push_back(request);
        if self.requests.len() > 1 { Vec::new() } else { self.advance(now) }
    }

    /// Handles a message of another node, or of this one.
    pub fn receive(&mut self, from: NodeId, message: Message<D>, now: Instant) -> Vec<Output<D>> {
        let document = self.consensus.document();
        match &message {
            Message::Abstained { after }
                if after == document.stamp() && document.deciders().contains(&from) =>
            {
                self.abstained.insert(from);
            }
            // The proposer repeats it.
            Message::Accept { after, next, .. }
                if after == document.stamp() && now < self.settled_at(next) =>
            {
                return Vec::new();
            }
            _ => {}
        }
        let was_proposing = self.consensus.is_proposing();
        let outputs = self.consensus.receive(from, message);
        if was_proposing && !self.consensus.is_proposing() {
            // Another proposal was in the way.
            self.due = Some(now + self.backoff(now));
        }
        let is_promised = self.consensus.proposed().is_some();
        if let Some(request) =
            self.requests.front_mut().filter(|request| is_promised && !request.was_promised)
        {
            (request.since, request.was_promised) = (now, true);
        }
        self.writes.pass(&self.consensus, outputs, now)
    }

    /// D5: when this node may accept `next`. A restart may have taken it back to earlier voters, and its grants by those must have
    /// ended.
    fn settled_at(&self, next: &D) -> Instant {
        let sets = self.consensus.document().voter_set().zip(next.voter_set());
        let must_wait = |(present, next): &(&VoterSet, &VoterSet)| {
            present != next && present.step != Step::Prepare && next.step != Step::Recover
        };
        let lease =
            sets.filter(must_wait).map(|(_, next)| Duration::from_micros(next.lease_us).min(MAX_LEASE));
        self.voters_since + lease.map_or(Duration::ZERO, Timers::silence_of)
    }

    /// Takes over a newer version that was decided. Returns `None` if it is not newer.
    pub fn adopt(&mut self, document: D, now: Instant) -> Option<Vec<Output<D>>> {
        let has_other_voters = document.voter_set() != self.consensus.document().voter_set();
        self.consensus.adopt(document).then(|| {
            if has_other_voters {
                self.voters_since = now;
            }
            self.abstained.clear();
            self.restart_time_limit(now);
            self.advance(now)
        })
    }

    /// Ends the write that [`Output::Store`] has begun.
    pub fn written(&mut self, is_stored: bool, now: Instant) -> Vec<Output<D>> {
        let waited = self.writes.end(is_stored, now);
        // The next write comes first: it must have the state of this moment.
        [self.writes.pass(&self.consensus, Vec::new(), now), waited].concat()
    }

    /// Replaces a draft by a more complete one with the same stamp. The votes stay, and a change is proposed again.
    pub fn amend(&mut self, draft: D) {
        assert!(draft.stamp().version == 0 && draft.stamp() == self.consensus.document.stamp());
        self.consensus.document = draft;
        self.abstained.clear();
        self.consensus.withdraw();
    }

    /// Notes that the present version was sent to another node.
    pub fn shared(&mut self) {
        self.consensus.shared();
    }

    /// Notes that this node's state was restored from a backup. See [`Consensus::restored`].
    pub fn restored(&mut self, state_id: u64, now: Instant) -> Vec<Output<D>> {
        let outputs = self.consensus.restored(state_id);
        self.writes.pass(&self.consensus, outputs, now)
    }

    /// When [`ChangeQueue::advance`] must be called. `None`: nothing is under way.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        self.due.into_iter().chain(self.writes.deadline()).min()
    }

    /// Proposes the first change, or repeats what was not answered. Call it at [`ChangeQueue::deadline`].
    pub fn advance(&mut self, now: Instant) -> Vec<Output<D>> {
        let mut outputs = Vec::new();
        self.due = None;
        while let Some(request) = self.requests.front() {
            let document = self.consensus.document();
            let is_decided = document.contains_change(request.id);
            let next = if is_decided { Ok(None) } else { (request.change)(document) };
            let next = match next {
                Ok(Some(_)) if now >= request.since + TIMEOUT => Err(self.undecided()),
                result => result.map_err(Failure::Refused),
            };
            let (id, since) = (request.id, request.since);
            let result = match next {
                Ok(Some(next)) => {
                    outputs.extend(self.propose(next, since, now));
                    break;
                }
                Ok(None) => Ok(()),
                Err(reason) => Err(reason),
            };
            outputs.push(Output::Finished { change: id, result });
            self.requests.pop_front();
            self.restart_time_limit(now);
            self.consensus.withdraw();
        }
        self.writes.pass(&self.consensus, outputs, now)
    }

    /// Another change was finished, so the deciders answer, and the next change gets the whole time.
    fn restart_time_limit(&mut self, now: Instant) {
        self.requests.iter_mut().take(1).for_each(|request| request.since = now);
    }

    fn propose(&mut self, next: D, since: Instant, now: Instant) -> Vec<Output<D>> {
        self.due = Some(now + REPEAT_INTERVAL);
        let (document, me) = (self.consensus.document(), self.consensus.me);
        if self.alone_after(&next).is_some_and(|wait| now >= since + wait) {
            let sets = document.voter_set().zip(next.voter_set());
            let stamp = if sets.is_some_and(|(present, next)| present.is_recovered_by(next)) {
                document.stamp().next_recovery(me) // D4
            } else {
                self.consensus.stamp_alone()
            };
            return vec![Output::Decided { document: next.with_stamp(stamp), acceptances: Vec::new() }];
        }
        if self.consensus.is_proposing() {
            return self.consensus.repeat();
        }
        // The others must be able to tell an operator why the cluster cannot be changed.
        let message = Message::Abstained { after: document.stamp().clone() };
        let told = document.deciders().iter().filter(|_| !self.consensus.may_vote());
        let mut outputs: Vec<_> = told.map(|to| Output::Send { to: *to, message: message.clone() }).collect();
        let stamp = document.next_stamp();
        outputs.extend(self.consensus.propose(next.with_stamp(stamp)));
        self.proposed_at = now;
        outputs
    }

    /// The time without a decision after which this node decides `next` alone. `None`: it must not.
    fn alone_after(&self, next: &D) -> Option<Duration> {
        let (document, me) = (self.consensus.document(), self.consensus.me);
        // D6
        if document.must_last(next) {
            return None;
        }
        let sets = document.voter_set().zip(next.voter_set());
        if sets.is_some_and(|(present, next)| present.can_be_replaced_alone(next, me)) {
            return Some(ALONE_AFTER);
        }
        // D3: no majority can ever decide this. Waiting would not bring back the forgotten votes either.
        let deciders = document.deciders().len();
        let is_blocked = deciders <= 2 || deciders - self.abstained.len() <= deciders / 2;
        let before = u32::try_from(self.abstained.range(..me).count()).unwrap_or_default();
        (is_blocked && document.state_id(me) != next.state_id(me))
            .then(|| ALONE_AFTER + ALONE_STAGGER * before)
    }

    /// A wait that differs from node to node and from attempt to attempt.
    fn backoff(&mut self, now: Instant) -> Duration {
        self.attempts += 1;
        let mixed =
            (self.consensus.ballot.proposer ^ self.attempts).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        let longest = (now.since(self.proposed_at) * 2).clamp(MAX_BACKOFF, ALONE_AFTER);
        Duration::from_micros(mixed % longest.as_micros() as u64)
    }

    fn undecided(&self) -> Failure {
        let unanswered = self.consensus.repeat().into_iter().filter_map(|output| match output {
            Output::Send { to, .. } => Some(to),
            _ => None,
        });
        let (abstained, silent) = unanswered.partition(|node| self.abstained.contains(node));
        Failure::Undecided { silent, abstained }
    }
}

#[cfg(test)]
mod tests;
