//! Makes the changes that this node requests, one after the other: proposes each until it is decided, refused or has taken too long.

use super::{Consensus, Document, Failure, Message, Output};
use crate::time::Instant;
use haclusterd_proto::NodeId;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

/// Interval at which messages without an answer are repeated.
const REPEAT_INTERVAL: Duration = Duration::from_millis(250);
/// Longest wait before this node proposes again after another proposal was in its way. The wait differs from node to node.
const MAX_BACKOFF: Duration = Duration::from_millis(50);
/// Time without a decision after which this node decides alone, if the document allows it.
const ALONE_AFTER: Duration = Duration::from_secs(3);
/// Time after which a change is given up.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Makes the next version from the present one. `None`: nothing has to be changed. It is called again if another change came first.
pub type Change<D> = Box<dyn Fn(&D) -> Result<Option<D>, String> + Send + Sync>;

struct Request<D> {
    id: u64,
    change: Change<D>,
    /// When its time limit began.
    since: Instant,
}

/// The changes of the cluster document that this node makes.
pub struct ChangeQueue<D> {
    consensus: Consensus<D>,
    requests: VecDeque<Request<D>>,
    /// When [`ChangeQueue::advance`] must be called next.
    due: Option<Instant>,
    attempts: u64,
    /// The deciders that may not vote about the next version.
    abstained: BTreeSet<NodeId>,
}

impl<D> std::fmt::Debug for ChangeQueue<D> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ChangeQueue").field("requests", &self.requests.len()).finish_non_exhaustive()
    }
}

impl<D: Document> ChangeQueue<D> {
    /// An empty queue.
    #[must_use]
    pub fn new(consensus: Consensus<D>) -> ChangeQueue<D> {
        ChangeQueue {
            consensus,
            requests: VecDeque::new(),
            due: None,
            attempts: 0,
            abstained: BTreeSet::new(),
        }
    }

    /// The state of the consensus.
    #[must_use]
    pub fn consensus(&self) -> &Consensus<D> {
        &self.consensus
    }

    /// Requests a change. Its result is [`Output::Finished`] with the same `id`, which must be a new random number. The changed document must
    /// contain this ID.
    pub fn request(&mut self, id: u64, change: Change<D>, now: Instant) -> Vec<Output<D>> {
        self.requests.push_back(Request { id, change, since: now });
        if self.requests.len() > 1 { Vec::new() } else { self.advance(now) }
    }

    /// Handles a message of another node, or of this one.
    pub fn receive(&mut self, from: NodeId, message: Message<D>, now: Instant) -> Vec<Output<D>> {
        if let Message::Abstained { after } = &message
            && after == self.consensus.document().stamp()
        {
            self.abstained.insert(from);
        }
        let was_proposing = self.consensus.is_proposing();
        let outputs = self.consensus.receive(from, message);
        if was_proposing && !self.consensus.is_proposing() {
            // Another proposal was in the way.
            self.due = Some(now + self.backoff());
        }
        outputs
    }

    /// Takes over a newer version that was decided and stored. Returns `None` if it is not newer.
    pub fn adopt(&mut self, document: D, now: Instant) -> Option<Vec<Output<D>>> {
        self.consensus.adopt(document).then(|| {
            self.abstained.clear();
            self.restart_time_limit(now);
            self.advance(now)
        })
    }

    /// Notes that the present version was sent to another node.
    pub fn shared(&mut self) {
        self.consensus.shared();
    }

    /// Notes that this node's state was restored from a backup. See [`Consensus::restored`].
    pub fn restored(&mut self, state_id: u64) -> Vec<Output<D>> {
        self.consensus.restored(state_id)
    }

    /// When [`ChangeQueue::advance`] must be called. `None`: nothing is under way.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        self.due
    }

    /// Proposes the first change, or repeats what was not answered. Call it at [`ChangeQueue::deadline`].
    pub fn advance(&mut self, now: Instant) -> Vec<Output<D>> {
        let mut outputs = Vec::new();
        self.due = None;
        while let Some(request) = self.requests.front() {
            let document = self.consensus.document();
            let next = match (request.change)(document) {
                _ if document.contains_change(request.id) => Ok(None),
                Ok(Some(_)) if now >= request.since + TIMEOUT => Err(self.undecided()),
                result => result.map_err(Failure::Refused),
            };
            let (id, since) = (request.id, request.since);
            let result = match next {
                Ok(Some(next)) => {
                    outputs.extend(self.propose(next, since, now));
                    return outputs;
                }
                Ok(None) => Ok(()),
                Err(reason) => Err(reason),
            };
            outputs.push(Output::Finished { change: id, result });
            self.requests.pop_front();
            self.restart_time_limit(now);
            self.consensus.withdraw();
        }
        outputs
    }

    /// Another change was finished, so the deciders answer, and the next change gets the whole time.
    fn restart_time_limit(&mut self, now: Instant) {
        self.requests.iter_mut().take(1).for_each(|request| request.since = now);
    }

    fn propose(&mut self, next: D, since: Instant, now: Instant) -> Vec<Output<D>> {
        self.due = Some(now + REPEAT_INTERVAL);
        let document = self.consensus.document();
        if now >= since + ALONE_AFTER && document.can_be_replaced_alone(&next, self.consensus.me) {
            let document = next.with_stamp(self.consensus.stamp_alone());
            return vec![Output::Decided { document, acceptances: Vec::new() }];
        }
        match self.consensus.is_proposing() {
            true => self.consensus.repeat(),
            false => {
                let stamp = document.next_stamp();
                self.consensus.propose(next.with_stamp(stamp))
            }
        }
    }

    /// A wait that differs from node to node and from attempt to attempt.
    fn backoff(&mut self) -> Duration {
        self.attempts += 1;
        let mixed =
            (self.consensus.ballot.proposer ^ self.attempts).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        Duration::from_micros(mixed % MAX_BACKOFF.as_micros() as u64)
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
