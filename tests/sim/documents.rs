//! The cluster document in the simulation: each host runs the real consensus, with documents that have no keys and no settings.

use super::world::{Event, Host, Micros, World};
use haclusterd_engine::Input;
use haclusterd_engine::consensus::{Change, ChangeQueue, Consensus, Document, Message, Output, Votes};
use haclusterd_engine::terms::StoredTerm;
use haclusterd_proto::NodeId;
use haclusterd_proto::cluster::VoterSet;
use haclusterd_proto::document::{self, Stamp};
use std::collections::{BTreeMap, BTreeSet};

/// Minimum and maximum time for storing a document on a quick disk.
const DISK: std::ops::Range<Micros> = 500..20_000;
const LATENCY: std::ops::Range<Micros> = 100..1_000;

/// A version of the cluster document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SimDocument {
    pub stamp: Stamp,
    pub voters: VoterSet,
    pub state_ids: BTreeMap<NodeId, u64>,
    /// The IDs of all changes.
    pub changes: BTreeSet<u64>,
}

impl SimDocument {
    pub fn first(voters: VoterSet) -> SimDocument {
        let stamp = Stamp { version: 1, ..Stamp::default() };
        SimDocument { stamp, voters, state_ids: BTreeMap::new(), changes: BTreeSet::new() }
    }

    /// A real document with the same stamp and voters, so that the real rules order the versions.
    fn real(&self) -> document::Document {
        document::Document {
            cluster: self.voters.cluster,
            stamp: self.stamp.clone(),
            members: Vec::new(),
            voters: self.voters.clone(),
            tokens: Vec::new(),
            settings: Default::default(),
            managed_from: Vec::new(),
            changes: Vec::new(),
        }
    }
}

impl Document for SimDocument {
    fn stamp(&self) -> &Stamp {
        &self.stamp
    }

    fn deciders(&self) -> &[NodeId] {
        self.voters.deciders()
    }

    fn state_id(&self, node: NodeId) -> u64 {
        self.state_ids.get(&node).copied().unwrap_or_default()
    }

    fn replaces(&self, other: &SimDocument) -> bool {
        self.real().replaces(&other.real())
    }

    fn next_stamp(&self) -> Stamp {
        self.real().next_stamp()
    }

    fn with_stamp(self, stamp: Stamp) -> SimDocument {
        SimDocument { stamp, ..self }
    }

    fn contains_change(&self, id: u64) -> bool {
        self.changes.contains(&id)
    }

    fn voter_set(&self) -> Option<&VoterSet> {
        Some(&self.voters)
    }
}

pub type Stored = (SimDocument, Votes<SimDocument>);

pub fn stored(document: SimDocument) -> Stored {
    (document, Votes { state_id: 0, promised: Default::default(), accepted: None })
}

/// What the daemon has in memory about the document.
pub struct Keeper {
    pub changes: ChangeQueue<SimDocument>,
    /// Until when the disk is busy.
    writes_until: Micros,
    /// It waits for the disk, to store a version that it has decided alone.
    waits: bool,
    /// The change that notes the new ID of its state.
    renewal: Option<u64>,
    /// The changes of operators that have no result yet.
    requested: BTreeSet<u64>,
    abstaining: Vec<NodeId>,
}

/// A copy of a host's state directory.
#[derive(Clone)]
pub struct Backup(Option<Stored>, Option<StoredTerm>);

impl Backup {
    pub fn voter_set(&self) -> Option<&VoterSet> {
        self.0.as_ref().map(|(document, _)| &document.voters)
    }
}

/// What happens to a host's cluster document.
pub enum DocumentEvent {
    Message(NodeId, Message<SimDocument>),
    Document(NodeId, SimDocument),
    /// A change must be proposed again.
    Deadline,
    /// The disk has this state.
    Written(Stored),
    /// The disk has a version that the host has decided alone.
    DecidedAlone(SimDocument),
}

/// A change with this ID.
fn change(
    id: u64,
    edit: impl Fn(&mut SimDocument) -> Result<(), String> + Send + Sync + 'static,
) -> Change<SimDocument> {
    Box::new(move |document| {
        let mut next = document.clone();
        next.changes.insert(id);
        edit(&mut next).map(|()| Some(next))
    })
}

impl World {
    /// Starts the consensus of a new incarnation.
    pub(crate) fn start_consensus(&mut self, at: usize) {
        let proposer = self.rng.u64(..);
        let Some((document, votes)) = self.hosts[at].disk.clone() else { return };
        let changes =
            ChangeQueue::new(Consensus::new(self.id(at), document, votes, proposer), self.local(at));
        let (requested, abstaining) = Default::default();
        self.hosts[at].keeper =
            Some(Keeper { changes, writes_until: 0, waits: false, renewal: None, requested, abstaining });
        self.schedule(at, 0, DocumentEvent::Deadline);
    }

    /// Proposes a voter set, or none, as the daemon does.
    pub(crate) fn propose_voters(&mut self, at: usize, set: Option<VoterSet>) {
        let request = set.map(|set| {
            let id = set.stamp().digest;
            let edit = move |next: &mut SimDocument| match std::mem::replace(&mut next.voters, set.clone())
                .version
                + 1
                == set.version
            {
                true => Ok(()),
                false => Err("the voters have changed in the meantime".into()),
            };
            (id, change(id, edit))
        });
        self.with_keeper(at, |keeper, now| keeper.changes.request_voters(request, now));
    }

    /// An operator changes something else than the voters, for example by `token create`.
    pub fn request_change(&mut self, at: usize) {
        let id = self.rng.u64(..);
        self.with_keeper(at, |keeper, now| {
            keeper.requested.insert(id);
            keeper.changes.request(id, change(id, |_| Ok(())), now)
        });
    }

    pub fn backup(&self, at: usize) -> Backup {
        Backup(self.hosts[at].disk.clone(), self.hosts[at].stored_term)
    }

    /// Restores a host from a backup, and starts it. Another node notices that at once.
    pub fn restore(&mut self, at: usize, Backup(disk, term): Backup) {
        self.power_off(at);
        self.note(&format!("n{at} is restored"));
        let votes = Votes { state_id: self.rng.u64(1..), promised: Default::default(), accepted: None };
        (self.hosts[at].disk, self.hosts[at].stored_term) =
            (disk.map(|(document, _)| (document, votes)), term);
        let voters = self.newest_document().map(|document| document.voters.clone());
        let abstains = |host: &&Host| {
            let is_voter = voters.as_ref().is_some_and(|set| set.contains(host.id()));
            is_voter
                && host
                    .disk
                    .as_ref()
                    .is_some_and(|(document, votes)| document.state_id(host.id()) != votes.state_id)
        };
        if self.hosts.iter().filter(abstains).count() * 2 >= voters.as_ref().map_or(0, |set| set.voters.len())
        {
            self.majority_has_lost_its_state();
        }
        self.start(at);
    }

    /// Earlier terms and changes may be lost.
    fn majority_has_lost_its_state(&mut self) {
        self.confirmed_changes.clear();
        self.forget_terms();
    }

    /// The confirmed changes that this document lacks. It may lack those of a split that has lost, unless that was a recovery.
    pub fn lost_changes(&self, document: &SimDocument) -> Vec<Stamp> {
        let has_lost = |split| !document.stamp.splits.contains(split) && !self.recoveries.contains(split);
        let lost = self.confirmed_changes.iter().filter(|(id, _)| !document.changes.contains(id));
        lost.map(|(_, stamp)| stamp).filter(|stamp| !stamp.splits.iter().any(has_lost)).cloned().collect()
    }

    fn with_keeper(
        &mut self,
        at: usize,
        call: impl FnOnce(&mut Keeper, haclusterd_engine::time::Instant) -> Vec<Output<SimDocument>>,
    ) {
        let (now, runs) = (self.local(at), self.hosts[at].runs());
        let Some(keeper) = self.hosts[at].keeper.as_mut().filter(|keeper| runs && !keeper.waits) else {
            return;
        };
        let outputs = call(keeper, now);
        self.perform_outputs(at, outputs);
    }

    pub(crate) fn document_event(&mut self, at: usize, event: DocumentEvent) {
        let host = &mut self.hosts[at];
        let Some(keeper) = host.keeper.as_mut().filter(|_| host.engine.is_some()) else { return };
        match event {
            // Its messages are lost, and repeated. But a write ends.
            DocumentEvent::Written(_) | DocumentEvent::DecidedAlone(_) | DocumentEvent::Deadline
                if host.paused =>
            {
                self.schedule(at, 10_000, event)
            }
            DocumentEvent::Message(from, message) => {
                self.with_keeper(at, |keeper, now| keeper.changes.receive(from, message, now));
            }
            DocumentEvent::Document(from, document)
                if keeper.changes.consensus().document().replaces(&document) =>
            {
                self.send_document(at, from);
            }
            DocumentEvent::Document(_, document) => self.adopt_document(at, document),
            DocumentEvent::Deadline => self.with_keeper(at, |keeper, now| {
                let is_due = keeper.changes.deadline().is_some_and(|due| due <= now);
                if is_due { keeper.changes.advance(now) } else { Vec::new() }
            }),
            DocumentEvent::Written(state) => {
                let is_stored = !host.is_disk_full;
                if is_stored {
                    host.disk = Some(state);
                }
                // The daemon notices this once it no longer waits.
                let waits = std::mem::take(&mut keeper.waits);
                self.with_keeper(at, |keeper, now| {
                    keeper.waits = waits;
                    keeper.changes.written(is_stored, now)
                });
            }
            DocumentEvent::DecidedAlone(_) if host.is_disk_full => {
                keeper.waits = false;
                self.continue_consensus(at);
            }
            DocumentEvent::DecidedAlone(document) => {
                let state_id = keeper.changes.consensus().votes().state_id;
                host.disk = Some((
                    document.clone(),
                    Votes { state_id, promised: Default::default(), accepted: None },
                ));
                keeper.waits = false;
                if keeper.changes.consensus().document().voters.is_recovered_by(&document.voters) {
                    self.recoveries.extend(document.stamp.splits.last());
                    self.majority_has_lost_its_state();
                }
                self.publish(at, document);
            }
        }
    }

    /// Acts by a version that this host has seen decided, and sends it to all others.
    fn publish(&mut self, at: usize, document: SimDocument) {
        self.adopt_document(at, document);
        for other in 0..self.hosts.len() {
            self.send_document(at, self.id(other));
        }
    }

    fn adopt_document(&mut self, at: usize, document: SimDocument) {
        let (set, mut is_new) = (document.voters.clone(), false);
        self.with_keeper(at, |keeper, now| {
            let has_other_voters = keeper.changes.consensus().document().voters != set;
            let outputs = keeper.changes.adopt(document, now);
            is_new = has_other_voters && outputs.is_some();
            outputs.unwrap_or_default()
        });
        if is_new && let Some(newest) = self.hosts[at].document() {
            self.schedule_input(at, 1, Input::Voters(newest.voters.clone()));
        }
    }

    /// Sends this host's document to all hosts with that ID.
    pub(crate) fn send_document(&mut self, from: usize, to: NodeId) {
        let Some(keeper) = self.hosts[from].keeper.as_mut() else { return };
        keeper.changes.shared();
        let (document, me) = (keeper.changes.consensus().document().clone(), self.id(from));
        self.send_event(from, to, || DocumentEvent::Document(me, document.clone()));
    }

    /// Each host sends its document to those that have another one. The daemon compares them when it connects, and later from time to time.
    pub(crate) fn compare_documents(&mut self) {
        for (at, other) in (0..self.hosts.len()).flat_map(|at| (0..at).map(move |other| (at, other))) {
            let stamp = |at: usize| self.hosts[at].document().map(|document| &document.stamp);
            if self.hosts[at].runs() && self.hosts[other].runs() && stamp(at) != stamp(other) {
                self.send_document(at, self.id(other));
                self.send_document(other, self.id(at));
            }
        }
    }

    fn send_event(&mut self, from: usize, to: NodeId, event: impl Fn() -> DocumentEvent) {
        for host in 0..self.hosts.len() {
            if host != from && self.id(host) == to && self.reaches(from, host) {
                let event = event();
                let mut delay = self.rng.u64(LATENCY);
                if matches!(event, DocumentEvent::Document(..)) {
                    delay += self.hosts[host].document_delay;
                }
                self.schedule(host, delay, event);
            }
        }
    }

    fn schedule(&mut self, at: usize, delay: Micros, event: DocumentEvent) {
        self.at(self.now + delay, Event::Document(at, self.hosts[at].incarnation, Box::new(event)));
    }

    /// Has the event happen when the disk has ended its present write and one more.
    fn write(&mut self, at: usize, event: DocumentEvent) {
        let slow = self.hosts[at].disk_delay;
        let duration = self.rng.u64(DISK) + self.rng.u64(slow / 2..=slow);
        let Some(keeper) = self.hosts[at].keeper.as_mut() else { return };
        keeper.writes_until = keeper.writes_until.max(self.now) + duration;
        let delay = keeper.writes_until - self.now;
        self.schedule(at, delay, event);
    }

    fn perform_outputs(&mut self, at: usize, outputs: Vec<Output<SimDocument>>) {
        let me = self.id(at);
        for output in outputs {
            let Some(keeper) = self.hosts[at].keeper.as_mut() else { return };
            match output {
                Output::Store => {
                    let consensus = keeper.changes.consensus();
                    let state = (consensus.document().clone(), consensus.votes().clone());
                    self.write(at, DocumentEvent::Written(state));
                }
                Output::Send { to, message } if to == me => {
                    self.document_event(at, DocumentEvent::Message(me, message))
                }
                Output::Send { to, message } => {
                    self.send_event(at, to, || DocumentEvent::Message(me, message.clone()))
                }
                // A node with a newer version answers with that.
                Output::SendDocument(to) | Output::RequestDocument(to) => self.send_document(at, to),
                Output::Decided { document, acceptances } if acceptances.is_empty() => {
                    keeper.waits = true;
                    self.note(&format!("n{at} decides version {} alone", document.stamp.version));
                    self.write(at, DocumentEvent::DecidedAlone(document));
                }
                Output::Decided { document, .. } => self.publish(at, document),
                Output::Finished { change, result } => {
                    keeper.renewal.take_if(|renewal| *renewal == change);
                    if keeper.requested.remove(&change) && result.is_ok() {
                        let stamp = keeper.changes.consensus().document().stamp.clone();
                        self.confirmed_changes.push((change, stamp));
                    }
                }
            }
        }
        self.continue_consensus(at);
    }

    /// Renews the ID of a restored state (D3), tells the engine which voters abstain, and sets the timer.
    fn continue_consensus(&mut self, at: usize) {
        let (me, id) = (self.id(at), self.order);
        let Some(keeper) = self.hosts[at].keeper.as_mut().filter(|keeper| !keeper.waits) else { return };
        let consensus = keeper.changes.consensus();
        if !consensus.may_vote()
            && keeper.renewal.is_none()
            && consensus.document().voters.needs_promise_of(me)
        {
            let state_id = consensus.votes().state_id;
            let renew = move |next: &mut SimDocument| {
                next.state_ids.insert(me, state_id);
                Ok(())
            };
            keeper.renewal = Some(id ^ state_id);
            return self.with_keeper(at, |keeper, now| {
                keeper.changes.request(id ^ state_id, change(id ^ state_id, renew), now)
            });
        }
        let (abstaining, due): (Vec<NodeId>, _) =
            (keeper.changes.abstained().iter().copied().collect(), keeper.changes.deadline());
        if std::mem::replace(&mut keeper.abstaining, abstaining.clone()) != abstaining {
            self.schedule_input(at, 1, Input::Abstaining(abstaining));
        }
        if let Some(due) = due {
            self.schedule(at, self.real(at, due) - self.now, DocumentEvent::Deadline);
        }
    }
}
