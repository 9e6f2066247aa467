//! The cluster document on this node: stores it, takes part in decisions about the next version, and exchanges it with the other members.

mod branches;
mod disk;
mod drafts;
pub(in crate::daemon) mod messages;
mod notices;

use self::messages::question;
pub(crate) use self::messages::{CONSENSUS, DOCUMENT, QUESTION, Question, RESTORED, decode, encode};
use self::notices::Notices;
use super::releases;
use crate::config::settings::level::Need;
use crate::daemon::start::Start;
use crate::engine::consensus::{ChangeQueue, Consensus, Failure, Message, Output};
use crate::engine::membership;
use crate::io::api::events::Events;
use crate::io::cluster::identity::{Identity, random};
use crate::io::cluster::quic::Transport;
use crate::io::cluster::state::removals::{self, Removal};
use crate::io::cluster::state::{self, StoredCluster};
use crate::io::cluster::unreadable::{Part, Unreadable};
use crate::io::locked;
use crate::io::sys::clock;
use futures::future::{BoxFuture, OptionFuture};
use haclusterd_proto::NodeId;
use haclusterd_proto::cluster::VoterSet;
use haclusterd_proto::document::{Change, Document, Member, ProvenDocument};
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot, watch};

/// Messages and requests that can wait. Peers repeat theirs.
const QUEUE: usize = 256;
/// A node that has an older version gets the same one at most this often.
const RESEND_INTERVAL: Duration = Duration::from_secs(1);

/// Makes the next version from the present one. `None`: it already is as it should be.
pub(crate) type Edit = Box<dyn Fn(&Document) -> Result<Option<Document>, String> + Send + Sync>;

/// See [`super::directory::Directory::has_other_start`].
pub(in crate::daemon) type HasOtherStart = Box<dyn Fn(NodeId, u64, u64) -> bool + Send + Sync>;

/// A write that is under way. Its result says whether it has succeeded.
type Write = BoxFuture<'static, bool>;

/// The members that report that they cannot store their state, each with the text of that problem.
type Unwritable = Arc<Mutex<BTreeMap<NodeId, String>>>;

enum Job {
    Change { id: u64, text: String, edit: Edit, answer: oneshot::Sender<Result<(), String>> },
    Voters(Option<VoterSet>),
    Message { from: NodeId, bytes: Vec<u8> },
    SendTo(NodeId),
}

/// Other parts of the daemon read and change the document with this.
#[derive(Clone)]
pub(in crate::daemon) struct ClusterDocument {
    jobs: mpsc::Sender<Job>,
    newest: watch::Receiver<Arc<ProvenDocument>>,
    /// The voters that do not vote about the document (D3).
    pub abstaining: watch::Receiver<Vec<NodeId>>,
    write_failure: Arc<Mutex<Option<String>>>,
    unwritable: Unwritable,
    /// See [`releases::shared_files`].
    shared_files: Arc<Mutex<String>>,
    /// The last required level, after the document and the files that it is for. Each snapshot needs it, and finding it parses
    /// all settings.
    last_need: Arc<Mutex<Option<(Document, String, Need)>>>,
    notices: Arc<Mutex<Notices>>,
    transport: Transport,
    node: NodeId,
    /// The numbers of this node's present and its last start.
    generations: (u64, u64),
}

impl ClusterDocument {
    /// Starts the task that has the document. It ends with the runtime.
    pub(crate) fn start(
        start: &Start,
        transport: Transport,
        events: Arc<Events>,
        has_other_start: HasOtherStart,
    ) -> ClusterDocument {
        let shared_files =
            Arc::new(Mutex::new(releases::shared_files(&start.config, start.settings.as_ref())));
        let Start { identity, cluster, options, .. } = start;
        let (identity, stored) = (identity.clone(), cluster.clone());
        let generations = (start.engine.record.generation, start.last_generation);
        let (jobs, inbox) = mpsc::channel(QUEUE);
        let node = identity.node;
        let (sender, newest) = watch::channel(Arc::new(stored.newest.clone()));
        let proposer = u64::from_le_bytes(random());
        let consensus = Consensus::new(identity.node, stored.newest.document.clone(), stored.votes, proposer);
        let (abstaining_sender, abstaining) = watch::channel(Vec::new());
        let write_failure = Arc::<Mutex<_>>::default();
        let unwritable = Unwritable::default();

        let message = encode(DOCUMENT, &stored.newest).ok();
        let notices =
            Notices::new(removals::load(&options.state_dir), &stored.newest.document, message.as_deref());
        let notices = Arc::new(Mutex::new(notices));
        let for_transport = notices.clone();
        transport
            .set_notices(move |node| locked(&for_transport).for_node(node, clock::wall().unsigned_abs()));

        let keeper = Keeper {
            changes: ChangeQueue::new(consensus, clock::now()),
            write: None,
            write_failure: write_failure.clone(),
            unwritable: unwritable.clone(),
            shared_files: shared_files.clone(),
            abstaining: abstaining_sender,
            compared: HashMap::new(),
            unified_at: None,
            message,
            notices: notices.clone(),
            newest: stored.newest,
            identity,
            own: start.config.node.clone(),
            state_dir: options.state_dir.clone(),
            generations,
            has_other_start,
            is_restored: false,
            renewal: None,
            upgrades: HashMap::new(),
            unreadable: start.unreadable.clone(),
            transport: transport.clone(),
            events,
            answers: HashMap::new(),
            sent: HashMap::new(),
            sender,
        };
        keeper.update_question();
        tokio::spawn(keeper.run(inbox));
        ClusterDocument {
            jobs,
            newest,
            abstaining,
            write_failure,
            unwritable,
            shared_files,
            last_need: Arc::default(),
            notices,
            transport,
            node,
            generations,
        }
    }

    /// The newest version that this node has.
    pub(crate) fn newest(&self) -> Arc<ProvenDocument> {
        self.newest.borrow().clone()
    }

    /// The level that the cluster requires with this version of the document.
    pub(crate) fn required_level(&self, document: &Document) -> Need {
        let (files, mut last) = (locked(&self.shared_files), locked(&self.last_need));
        last.take_if(|(of, with, _)| of != document || *with != *files);
        last.get_or_insert_with(|| (document.clone(), files.clone(), releases::need(document, &files)))
            .2
            .clone()
    }

    /// Sets the text from [`releases::shared_files`].
    pub(crate) fn set_shared_files(&self, text: String) {
        *locked(&self.shared_files) = text;
    }

    /// Notifies of each new version.
    pub(crate) fn watch(&self) -> watch::Receiver<Arc<ProvenDocument>> {
        self.newest.clone()
    }

    /// Changes the document. Returns once the change is decided and stored here. `text` describes it in the events of all nodes.
    ///
    /// # Errors
    /// Why the change was refused, or which voters do not answer.
    pub(crate) async fn change(&self, text: String, edit: Edit) -> Result<(), String> {
        self.request(u64::from_le_bytes(random()), text, edit).await
    }

    /// Like [`ClusterDocument::change`], for a change that the history of the cluster settings lists.
    pub(crate) async fn change_settings(&self, text: String, edit: Edit) -> Result<(), String> {
        self.request(Change::settings_id(u64::from_le_bytes(random())), text, edit).await
    }

    async fn request(&self, id: u64, text: String, edit: Edit) -> Result<(), String> {
        let (answer, result) = oneshot::channel();
        let stopping = || "the daemon is stopping".to_owned();
        self.jobs.send(Job::Change { id, text, edit, answer }).await.map_err(|_| stopping())?;
        result.await.unwrap_or_else(|_| Err(stopping()))
    }

    /// Proposes a voter set instead of an earlier one, or none. If that fails, the engine proposes it again.
    pub(crate) fn propose_voters(&self, set: Option<VoterSet>) {
        let _ = self.jobs.try_send(Job::Voters(set));
    }

    /// Returns true if this node has only joined in a history of the document that was replaced.
    pub(crate) fn is_stray(&self) -> bool {
        self.newest().document.lacks(self.node)
    }

    /// Why the last write of the document has failed. `None`: it has succeeded.
    pub(crate) fn write_failure(&self) -> Option<String> {
        locked(&self.write_failure).clone()
    }

    /// Sets the members that cannot store their state, each with the text of that problem.
    pub(crate) fn set_unwritable(&self, problems: BTreeMap<NodeId, String>) {
        *locked(&self.unwritable) = problems;
    }

    /// If this node has decided the newest version alone, says so.
    pub(crate) fn decided_alone(&self) -> Option<String> {
        let document = &self.newest().document;
        document.stamp.decided_alone_by().filter(|node| *node == self.node)?;
        let others = document.voters.voters.iter().filter(|node| **node != self.node);
        if let Some(problem) =
            others.clone().find_map(|node| disk::problem_of(*node, &self.unwritable, &self.transport))
        {
            return Some(format!("this node has decided alone, because {problem}"));
        }

        let names: Vec<String> = others.map(|node| document.name_of(*node)).collect();
        let names = names.join(", ");
        (!names.is_empty()).then(|| {
            format!("{names} has not answered, so this node has decided alone, and {names} follows when it returns")
        })
    }

    /// Fails if this node may not change the cluster.
    pub(crate) fn check_permission(&self) -> Result<(), String> {
        let newest = self.newest();
        if newest.document.may_manage(self.node) {
            return Ok(());
        }
        match newest.document.managed_from.join(" or ") {
            names if names.is_empty() => Err("this node was removed from the cluster".into()),
            names => Err(format!("cluster.managed_from does not list this node: run the command on {names}")),
        }
    }

    /// Handles a message about the document. Returns other messages.
    pub(crate) fn receive(&self, from: NodeId, bytes: Vec<u8>) -> Result<(), Vec<u8>> {
        match bytes.first() {
            Some(&(CONSENSUS | DOCUMENT | QUESTION | RESTORED)) => {
                let _ = self.jobs.try_send(Job::Message { from, bytes });
                Ok(())
            }
            _ => Err(bytes),
        }
    }

    /// Handles a message of a node that is not known as a member. It can only send a newer document, which proves itself.
    pub(crate) fn receive_from_stranger(&self, bytes: Vec<u8>) {
        // Messages of members need the rest of the queue.
        if bytes.first() == Some(&DOCUMENT) && self.jobs.capacity() > QUEUE / 2 {
            let _ = self.jobs.try_send(Job::Message { from: NodeId::default(), bytes });
        }
    }

    /// Sends a member the newest version.
    pub(crate) fn send_to(&self, node: NodeId) {
        let _ = self.jobs.try_send(Job::SendTo(node));
    }

    /// Asks a member whether it has a newer version.
    pub(crate) fn compare_with(&self, peer: SocketAddr) {
        let question = question(self.newest().document.stamp.clone(), self.generations);
        let _ = self.transport.stream(peer, question);
    }

    /// The versions that removed nodes are sent. They must be stored after each new version.
    pub(crate) fn removals(&self) -> Vec<Removal> {
        locked(&self.notices).removals().to_vec()
    }
}

struct Keeper {
    changes: ChangeQueue<Document>,
    newest: ProvenDocument,
    /// The same as a message, which every member gets.
    message: Option<Vec<u8>>,
    notices: Arc<Mutex<Notices>>,
    identity: Arc<Identity>,
    own: crate::config::Node,
    state_dir: PathBuf,
    write: Option<Write>,
    write_failure: Arc<Mutex<Option<String>>>,
    unwritable: Unwritable,
    shared_files: Arc<Mutex<String>>,
    abstaining: watch::Sender<Vec<NodeId>>,
    /// For each voter, the number of its last start after which it was sent the document to compare.
    compared: HashMap<NodeId, u64>,
    /// When this node last found another document with its stamp.
    unified_at: Option<Instant>,
    generations: (u64, u64),
    has_other_start: HasOtherStart,
    /// Another node has noticed that this node's state was restored from a backup or copied.
    is_restored: bool,
    /// The change that notes the new ID of this node's state, while it is under way.
    renewal: Option<u64>,
    /// The changes under way that add a node of 0.1.0, each with that node.
    upgrades: HashMap<u64, NodeId>,
    unreadable: Arc<Unreadable>,
    transport: Transport,
    events: Arc<Events>,
    /// Where the result of each change is sent.
    answers: HashMap<u64, oneshot::Sender<Result<(), String>>>,
    /// When a node was last sent the newest version.
    sent: HashMap<NodeId, Instant>,
    sender: watch::Sender<Arc<ProvenDocument>>,
}

impl Keeper {
    async fn run(mut self, mut inbox: mpsc::Receiver<Job>) {
        self.forget_arrived();
        let mut outputs = self.renew_state_id();
        outputs.extend(self.decide_draft());
        self.perform(outputs).await;
        loop {
            let wait = self.changes.deadline().map(|due| due.since(clock::now()));
            let outputs = tokio::select! {
                Some(is_stored) = OptionFuture::from(self.write.as_mut()) => {
                    self.write = None;
                    self.changes.written(is_stored, clock::now())
                }
                job = inbox.recv() => match job {
                    Some(job) => self.handle(job).await,
                    None => return,
                },
                () = tokio::time::sleep(wait.unwrap_or_default()), if wait.is_some() => self.changes.advance(clock::now()),
            };
            self.perform(outputs).await;
            let abstained: Vec<NodeId> = self.changes.abstained().iter().copied().collect();
            self.abstaining
                .send_if_modified(|before| std::mem::replace(before, abstained.clone()) != abstained);
        }
    }

    async fn handle(&mut self, job: Job) -> Vec<Output<Document>> {
        match job {
            Job::Change { id, text, edit, answer } => {
                self.answers.insert(id, answer);
                let change = self.change(id, text, edit);
                self.changes.request(id, change, clock::now())
            }
            Job::Voters(set) => {
                let request = set.map(|set| self.change_of_voters(set));
                self.changes.request_voters(request, clock::now())
            }
            Job::SendTo(node) => {
                self.send_document(node);
                Vec::new()
            }
            Job::Message { from, bytes } => self.receive(from, &bytes).await,
        }
    }

    /// Makes a change of an edit: it is noted in the document, and it waits until all members have the level that it needs.
    fn change(&self, id: u64, text: String, edit: Edit) -> Edit {
        let (me, transport, files) = (self.identity.node, self.transport.clone(), self.shared_files.clone());
        let by = self.newest.document.name_of(me);
        Box::new(move |document| {
            let Some(mut next) = edit(document)? else { return Ok(None) };
            releases::check_document((document, &next), &locked(&files), me, &transport)?;
            next.note(id, &by, &text);
            Ok(Some(next))
        })
    }

    /// Returns the change with its ID. The same set has the same ID, so that a repetition does not interrupt the change.
    fn change_of_voters(&self, set: VoterSet) -> (u64, Edit) {
        let names: Vec<String> = set.voters.iter().map(|node| self.newest.document.name_of(*node)).collect();
        let (id, mut text) = (set.stamp().digest, format!("the voters are {}", names.join(", ")));
        for member in self.newest.document.members.iter().filter(|it| set.removed.contains(&it.node())) {
            text += &format!("; {} is no longer a member", member.name);
        }
        (id, self.change(id, text, Box::new(move |document| membership::set_voters(document, &set))))
    }

    /// Decodes a message. If that fails, `status` names the sender.
    fn read<T: DeserializeOwned>(&self, from: NodeId, packed: &[u8]) -> Option<T> {
        let message = decode(packed);
        if message.is_none() {
            self.unreadable.note(from, Part::Messages);
        }
        message
    }

    async fn receive(&mut self, from: NodeId, bytes: &[u8]) -> Vec<Output<Document>> {
        match bytes.split_first() {
            // A voter whose key is not known yet could not sign.
            Some((&CONSENSUS, packed)) if self.newest.document.member(from).is_some() => {
                let Some(message) = self.read::<Message<Document>>(from, packed) else { return Vec::new() };
                if let Message::Accepted { signature, .. } = &message
                    && !self.is_acceptance(from, signature)
                {
                    return Vec::new();
                }
                self.changes.receive(from, message, clock::now())
            }
            Some((&DOCUMENT, packed)) => match self.read::<ProvenDocument>(from, packed) {
                Some(newer) => self.receive_document(from, newer).await,
                None => Vec::new(),
            },
            Some((&QUESTION, packed)) => {
                let Some(Question { stamp, generation, last_generation }) = self.read(from, packed) else {
                    return Vec::new();
                };
                if (self.has_other_start)(from, generation, last_generation) {
                    let _ =
                        self.transport.stream_to(from, [&[RESTORED], &generation.to_le_bytes()[..]].concat());
                }
                self.compare(from, &stamp, generation);
                Vec::new()
            }
            Some((&RESTORED, start)) if !self.is_restored && start == self.generations.0.to_le_bytes() => {
                self.begin_again(from)
            }
            _ => Vec::new(),
        }
    }

    /// This node's state was restored from a backup or copied. So this node may not know all of its votes, and votes again once the
    /// document has the new ID of its state (D3).
    fn begin_again(&mut self, noticed_by: NodeId) -> Vec<Output<Document>> {
        self.is_restored = true;
        let text = format!(
            "{} has noticed that this node's state was restored from a backup or copied to another host; this node gets the newest cluster document \
             from the others",
            self.newest.document.name_of(noticed_by)
        );
        tracing::warn!("{text}");
        self.events.note(true, &text);
        // The next start must have a higher number than the other one, so that nobody reports this again.
        let dir = self.state_dir.clone();
        drop(tokio::task::spawn_blocking(move || state::next_generation(&dir, clock::wall().unsigned_abs())));
        let mut outputs = self.changes.restored(u64::from_le_bytes(random()), clock::now());
        outputs.extend(self.renew_state_id());
        outputs
    }

    /// If this node's vote does not count because its state has a new ID, puts this ID into the document (D3).
    fn renew_state_id(&mut self) -> Vec<Output<Document>> {
        let (consensus, me) = (self.changes.consensus(), self.identity.node);
        if consensus.may_vote() || self.renewal.is_some() || !self.newest.document.voters.needs_promise_of(me)
        {
            return Vec::new();
        }
        let state_id = consensus.votes().state_id;
        let by = self.newest.document.name_of(me);
        let id = u64::from_le_bytes(random());
        self.renewal = Some(id);
        let change = move |document: &Document| {
            let mut next = document.clone();
            let Some(member) = next.members.iter_mut().find(|member| member.node() == me) else {
                return Ok(None);
            };
            member.state_id = state_id;
            next.note(id, &by, "restored from a backup or copied");
            Ok(Some(next))
        };
        self.changes.request(id, Box::new(change), clock::now())
    }

    /// Returns true if the node has signed the document that this one proposes.
    fn is_acceptance(&self, from: NodeId, signature: &[u8]) -> bool {
        let Some(proposed) = self.changes.consensus().proposed() else { return false };
        let signed = proposed.proof().signed_bytes(proposed.cluster);
        self.newest.document.member(from).is_some_and(|member| member.key.verifies(&signed, signature))
    }

    async fn receive_document(&mut self, from: NodeId, theirs: ProvenDocument) -> Vec<Output<Document>> {
        let (members, own) = (&self.identity.members, &self.newest.document);
        if own.is_draft() {
            return if members.belongs(from) {
                self.receive_as_draft(from, theirs).await
            } else {
                Vec::new()
            };
        }
        // After an upgrade from 0.1.0, each of two voters may also have decided a document without the other one.
        let is_upgraded = members.belongs(from)
            && (theirs.document.is_draft() || own.lacks(from))
            && theirs.document.cluster == own.cluster
            && theirs.document.is_sound();
        if is_upgraded {
            let outputs = self.add_upgraded(from, theirs.document.clone());
            if self.upgrades.values().any(|node| *node == from) {
                return outputs;
            }
        }
        self.receive_version(from, theirs).await
    }

    /// Adopts a decided version if it is newer and proven.
    async fn receive_version(&mut self, from: NodeId, newer: ProvenDocument) -> Vec<Output<Document>> {
        let version = newer.document.stamp.version;
        if !newer.document.replaces(&self.newest.document) {
            return self.receive_replaced(from, newer);
        }
        let is_stranger = from == NodeId::default();
        match if is_stranger { self.newest.verify(newer) } else { self.newest.verify_with_rival(newer) } {
            Ok(newer) => self.adopt(newer, false).await.unwrap_or_default(),
            Err(why) if is_stranger => {
                tracing::debug!("the cluster document of an unknown node is rejected: {why}");
                Vec::new()
            }
            Err(why) => {
                let name = self.newest.document.name_of(from);
                tracing::warn!(
                    "version {version} of the cluster document, sent by {name}, is rejected: {why}"
                );
                Vec::new()
            }
        }
    }

    async fn perform(&mut self, outputs: Vec<Output<Document>>) {
        let mut outputs = VecDeque::from(outputs);
        while let Some(output) = outputs.pop_front() {
            let mut more = Vec::new();
            match output {
                Output::Store => self.begin_write(),
                Output::Send { to, mut message } => {
                    if let Message::Accepted { signature, .. } = &mut message
                        && let Some((_, accepted)) = &self.changes.consensus().votes().accepted
                    {
                        *signature = self.identity.sign(&accepted.proof().signed_bytes(accepted.cluster));
                    }
                    match to == self.identity.node {
                        true => more = self.changes.receive(to, message, clock::now()),
                        false => {
                            drop(encode(CONSENSUS, &message).map(|bytes| self.transport.stream_to(to, bytes)))
                        }
                    }
                }
                Output::SendDocument(to) => self.send_document(to),
                Output::RequestDocument(from) => self.ask(from),
                Output::Decided { document, mut acceptances } => {
                    let is_alone = acceptances.is_empty();
                    if is_alone {
                        let signature = self.identity.sign(&document.proof().signed_bytes(document.cluster));
                        acceptances.push((self.identity.node, signature));
                    }
                    if let Some(outputs) = self.adopt(self.newest.next(document, acceptances), is_alone).await
                    {
                        more = outputs;
                        self.transport.connected().into_iter().for_each(|(node, _)| self.send_document(node));
                    }
                }
                Output::Finished { change, .. } if self.renewal == Some(change) => {
                    self.renewal = None;
                    more = self.renew_state_id();
                }
                Output::Finished { change, result } => {
                    self.upgrades.remove(&change);
                    if let Some(answer) = self.answers.remove(&change) {
                        let _ = answer.send(result.map_err(|failure| self.describe(failure)));
                    }
                }
            }
            more.into_iter().rev().for_each(|output| outputs.push_front(output));
        }
    }

    /// Acts by a newer version. `is_alone`: this node has decided it alone. Returns `None` if it must be stored first, and that fails.
    async fn adopt(&mut self, newer: ProvenDocument, is_alone: bool) -> Option<Vec<Output<Document>>> {
        // A removed node must release its VIPs even if its disk is full.
        let is_removed = newer.document.voters.removed.contains(&self.identity.node);
        // The old key is deleted next, and only this version proves the new one.
        let has_new_key = self
            .identity
            .next_key()
            .is_some_and(|next| newer.document.members.iter().any(|member| member.key.is_same(&next)));
        if is_alone || has_new_key || !(is_removed || self.may_act_at_once(&newer.document)) {
            let state_id = self.changes.consensus().votes().state_id;
            self.store(StoredCluster::new(newer.clone(), state_id)).await.then_some(())?;
        }
        let mut outputs = self.changes.adopt(newer.document.clone(), clock::now())?;
        let old = self.publish(newer);
        self.report(&old.document);
        if !old.document.stamp.leads_to(&self.newest.document.stamp) {
            // The nodes of the replaced history may have no other contact to the rest.
            self.transport.connected().into_iter().for_each(|(node, _)| self.send_document(node));
            self.dismiss_members_of(&old.document);
        }
        self.forget_arrived();
        outputs.extend(self.renew_state_id());
        Some(outputs)
    }

    /// Passes a document on to the other parts of the daemon. Returns the one before.
    fn publish(&mut self, newer: ProvenDocument) -> ProvenDocument {
        let old = std::mem::replace(&mut self.newest, newer);
        self.message = encode(DOCUMENT, &self.newest).ok();
        let now = clock::wall().unsigned_abs();
        locked(&self.notices).follow(&old.document, &self.newest.document, self.message.as_deref(), now);
        let newest = Arc::new(self.newest.clone());
        self.identity.follow(&newest);
        self.transport.allow(&newest.document.members.iter().map(Member::node).collect::<Vec<_>>());
        self.sender.send_replace(newest);
        self.sent.clear();
        self.update_question();
        old
    }

    fn update_question(&self) {
        let question = question(self.newest.document.stamp.clone(), self.generations);
        self.transport.set_question(question.into());
    }

    fn send_document(&mut self, to: NodeId) {
        let is_recent = self.sent.get(&to).is_some_and(|at| at.elapsed() < RESEND_INTERVAL);
        if to == self.identity.node || is_recent {
            return;
        }

        // A removed node stays connected for a moment, also after this node's start.
        let message = match self.identity.members.belongs(to) {
            true => self.message.clone(),
            false => locked(&self.notices).for_node(to, clock::wall().unsigned_abs()).map(Vec::from),
        };
        if let Some(message) = message
            && self.transport.stream_to(to, message)
        {
            self.sent.insert(to, Instant::now());
            self.changes.shared();
        }
    }

    fn ask(&self, node: NodeId) {
        let question = question(self.newest.document.stamp.clone(), self.generations);
        let _ = self.transport.stream_to(node, question);
    }

    fn describe(&self, failure: Failure) -> String {
        let (mut silent, abstained) = match failure {
            Failure::Refused(why) => return why,
            Failure::Undecided { silent, abstained } => (silent, abstained),
        };
        if let Some(error) = locked(&self.write_failure).as_ref() {
            return error.clone();
        }
        let document = &self.newest.document;
        let names = |nodes: &[NodeId]| {
            nodes.iter().map(|node| document.name_of(*node)).collect::<Vec<String>>().join(", ")
        };
        let (count, quorum) = (document.voters.deciders().len(), document.voters.deciders().len() / 2 + 1);
        let mut text = format!("{quorum} of {count} voters must agree");
        let disk_of = |node: &NodeId| disk::problem_of(*node, &self.unwritable, &self.transport);
        let disks: Vec<String> = silent.iter().filter_map(disk_of).collect();
        silent.retain(|node| disk_of(node).is_none());
        if !silent.is_empty() {
            text += &format!(", but no answer has come from: {}", names(&silent));
        }
        if !abstained.is_empty() {
            text += &format!(
                ", but these must not vote until the others have agreed, because their state was restored from a backup or \
                 copied: {}",
                names(&abstained)
            );
        }
        if !disks.is_empty() {
            return format!("{text}; {}", disks.join("; "));
        }
        if let Some(interface) = crate::io::sys::local::lost_link(&self.own) {
            return format!(
                "{text}; this node's interface {interface} is down or has no carrier: check its cable"
            );
        }
        text + "; start the voters that are down, or if too many stay off, see `haclusterd voter recover --help`"
    }
}
