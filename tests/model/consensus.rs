//! Random sequences of events for the decisions about the cluster document. For each stamp, there must never be more than one document.
//!
//! Every version has one decider more or less than the one before. Nodes restart, messages are lost, late or repeated, and any node
//! proposes. To prove that the check can fail, each rule is then removed, by a change of what a node receives or remembers.

use haclusterd_engine::consensus::{Consensus, Document, Message, Output, Votes};
use haclusterd_proto::NodeId;
use haclusterd_proto::document::Stamp;
use std::collections::BTreeMap;

/// Number of sequences without a rule removed, and their length.
const SEQUENCES: u64 = 50_000;
const STEPS: usize = 200;
/// If no sequence has found two documents without a rule until this one, the check does not cover the rule.
const MAX_SEQUENCES: u64 = 2_000_000;
const NODES: usize = 4;

#[derive(Clone, Debug, PartialEq, Eq)]
struct Draft {
    stamp: Stamp,
    deciders: Vec<NodeId>,
    state_ids: BTreeMap<NodeId, u64>,
    text: u64,
}

impl Document for Draft {
    fn stamp(&self) -> &Stamp {
        &self.stamp
    }

    fn deciders(&self) -> &[NodeId] {
        &self.deciders
    }

    fn state_id(&self, node: NodeId) -> u64 {
        self.state_ids.get(&node).copied().unwrap_or_default()
    }

    fn with_stamp(self, stamp: Stamp) -> Draft {
        Draft { stamp, ..self }
    }

    fn contains_change(&self, id: u64) -> bool {
        self.text == id
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Removed {
    Nothing,
    /// D1: a restart forgets the last votes.
    StoredFirst,
    /// D2: proposers do not learn what was accepted.
    Finished,
    /// D3: a restored node votes at once.
    RestoredWaits,
}

#[derive(Clone, Debug)]
enum Packet {
    Message(Message<Draft>),
    Document(Draft),
    Request,
}

type Stored = (Draft, Votes<Draft>);

struct World {
    removed: Removed,
    nodes: Vec<Consensus<Draft>>,
    disks: Vec<Stored>,
    /// The content of each disk before the last change.
    older: Vec<Stored>,
    packets: Vec<(usize, usize, Packet)>,
    decided: BTreeMap<Stamp, Draft>,
    decisions: u64,
    forked: bool,
    incarnations: u64,
}

fn id(node: usize) -> NodeId {
    NodeId([u8::try_from(node).unwrap(); 16])
}

impl World {
    fn new(removed: Removed, deciders: usize) -> World {
        let first = Draft {
            stamp: Stamp { version: 1, ..Stamp::default() },
            deciders: (0..deciders).map(id).collect(),
            state_ids: BTreeMap::new(),
            text: 0,
        };
        let votes = Votes { state_id: 0, promised: Default::default(), accepted: None };
        let disks = vec![(first.clone(), votes.clone()); NODES];
        World {
            removed,
            nodes: (0..NODES)
                .map(|node| Consensus::new(id(node), first.clone(), votes.clone(), node as u64))
                .collect(),
            older: disks.clone(),
            disks,
            packets: Vec::new(),
            decided: BTreeMap::from([(first.stamp.clone(), first)]),
            decisions: 0,
            forked: false,
            incarnations: NODES as u64,
        }
    }

    fn store(&mut self, node: usize) {
        let state = (self.nodes[node].document().clone(), self.nodes[node].votes().clone());
        self.older[node] = std::mem::replace(&mut self.disks[node], state);
    }

    fn adopt(&mut self, node: usize, document: Draft) {
        if self.nodes[node].adopt(document) {
            self.store(node);
        }
    }

    fn perform(&mut self, node: usize, outputs: Vec<Output<Draft>>) {
        for output in outputs {
            match output {
                Output::Store => self.store(node),
                // It only tells the proposer why there is no vote.
                Output::Send { message: Message::Abstained { .. }, .. } => {}
                Output::Send { to, message } if to == id(node) => {
                    let outputs = self.nodes[node].receive(to, message);
                    self.perform(node, outputs);
                }
                Output::Send { to, message } => self.send(node, to, Packet::Message(message)),
                Output::SendDocument(to) => {
                    self.send(node, to, Packet::Document(self.nodes[node].document().clone()))
                }
                Output::RequestDocument(to) => self.send(node, to, Packet::Request),
                Output::Finished { .. } => {}
                Output::Decided { document, .. } => {
                    self.note(&document);
                    (0..NODES)
                        .filter(|to| *to != node)
                        .for_each(|to| self.send(node, id(to), Packet::Document(document.clone())));
                    self.adopt(node, document);
                    self.decisions += 1;
                }
            }
        }
    }

    fn note(&mut self, document: &Draft) {
        let first = self.decided.entry(document.stamp.clone()).or_insert_with(|| document.clone());
        self.forked |= first != document;
    }

    fn send(&mut self, from: usize, to: NodeId, packet: Packet) {
        self.packets.push((from, usize::from(to.0[0]), packet));
    }

    fn deliver(&mut self, (from, to, packet): (usize, usize, Packet)) {
        match packet {
            Packet::Message(mut message) => {
                if let (Removed::Finished, Message::Promise { accepted, .. }) = (self.removed, &mut message) {
                    *accepted = None;
                }
                let outputs = self.nodes[to].receive(id(from), message);
                self.perform(to, outputs);
            }
            Packet::Document(document) => self.adopt(to, document),
            Packet::Request => self.perform(to, vec![Output::SendDocument(id(from))]),
        }
    }

    /// Proposes a version with one decider more or less, and with the present ID of this node's state.
    fn propose(&mut self, node: usize, other: usize, text: u64) {
        let mut next = self.nodes[node].document().clone();
        next.stamp = next.stamp.next();
        next.text = text;
        next.state_ids.insert(id(node), self.nodes[node].votes().state_id);
        match next.deciders.iter().position(|decider| *decider == id(other)) {
            Some(at) if next.deciders.len() > 2 => drop(next.deciders.remove(at)),
            Some(_) => {}
            None => next.deciders.push(id(other)),
        }
        let outputs = self.nodes[node].propose(next);
        self.perform(node, outputs);
    }

    fn restart(&mut self, node: usize, (document, votes): Stored) {
        self.incarnations += 1;
        self.nodes[node] = Consensus::new(id(node), document, votes, self.incarnations);
        self.store(node);
    }

    /// The node decides the next version without the others.
    fn decide_alone(&mut self, node: usize, text: u64) {
        let document =
            Draft { stamp: self.nodes[node].stamp_alone(), text, ..self.nodes[node].document().clone() };
        self.note(&document);
        self.adopt(node, document);
    }

    fn deliver_one(&mut self, random: &mut fastrand::Rng) {
        if self.packets.is_empty() {
            return;
        }
        let at = random.usize(..self.packets.len());
        // Some packets arrive twice, and some never.
        let packet =
            if random.u8(..10) == 0 { self.packets[at].clone() } else { self.packets.swap_remove(at) };
        if random.u8(..12) != 0 {
            self.deliver(packet);
        }
    }
}

/// Runs one random sequence. Returns the number of decisions, and whether two documents had the same stamp.
fn run(removed: Removed, seed: u64) -> (u64, bool) {
    let mut random = fastrand::Rng::with_seed(seed);
    let mut world = World::new(removed, 3);
    let mut backup: Option<(usize, Stored)> = None;
    for step in 0..STEPS {
        let node = random.usize(..NODES);
        match random.u8(..32) {
            0 | 1 => world.propose(node, random.usize(..NODES), step as u64),
            2 => {
                let disks = if removed == Removed::StoredFirst { &world.older } else { &world.disks };
                world.restart(node, disks[node].clone());
            }
            3 => world.nodes[node].withdraw(),
            4 => {
                let outputs = world.nodes[node].repeat();
                world.perform(node, outputs);
            }
            5 if backup.is_none() => backup = Some((node, world.disks[node].clone())),
            // One node is restored from its backup, once. Later, a version contains the new ID of its state.
            6 if step > STEPS / 3 && backup.as_ref().is_some_and(|(node, _)| *node < NODES) => {
                let Some((node, state)) = backup.replace((NODES, world.disks[0].clone())) else { continue };
                world.restart(node, state);
                if removed != Removed::RestoredWaits {
                    let outputs = world.nodes[node].restored(step as u64);
                    world.perform(node, outputs);
                }
            }
            7 => {
                // Another node asks for that version on behalf of one that may not vote.
                let waits = |node: &usize| !world.nodes[*node].may_vote();
                if let Some(restored) = (0..NODES).find(waits) {
                    let mut next = world.nodes[node].document().clone();
                    next.stamp = next.stamp.next();
                    next.state_ids.insert(id(restored), world.nodes[restored].votes().state_id);
                    let outputs = world.nodes[node].propose(next);
                    world.perform(node, outputs);
                }
            }
            _ => world.deliver_one(&mut random),
        }
        if world.forked {
            return (world.decisions, true);
        }
    }
    (world.decisions, false)
}

#[test]
fn every_version_of_the_cluster_document_is_decided_once() {
    let decisions: u64 = (0..SEQUENCES)
        .map(|seed| {
            let (decisions, forked) = run(Removed::Nothing, seed);
            assert!(!forked, "two documents have the same stamp: seed {seed}");
            decisions
        })
        .sum();
    println!("{SEQUENCES} sequences, {decisions} decisions");
    assert!(decisions > SEQUENCES, "too few decisions to test anything");
}

#[test]
fn removing_any_rule_about_the_cluster_document_leads_to_two_documents() {
    for removed in [Removed::StoredFirst, Removed::Finished, Removed::RestoredWaits] {
        let seed = (0..MAX_SEQUENCES).find(|seed| run(removed, *seed).1);
        println!("without {removed:?}: seed {seed:?}");
        assert!(seed.is_some(), "without {removed:?}, no sequence has led to two documents");
    }
}

/// Nodes that have decided alone agree again once they are in contact, whatever they have decided.
#[test]
fn nodes_agree_on_one_cluster_document_after_a_split() {
    for seed in 0..SEQUENCES {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut world = World::new(Removed::Nothing, 2);
        for step in 0..40 {
            let node = random.usize(..2);
            match random.u8(..12) {
                0 => world.decide_alone(node, step),
                1 => world.propose(node, node, step),
                2 => world.restart(node, world.disks[node].clone()),
                _ => world.deliver_one(&mut random),
            }
        }
        assert!(!world.forked, "two documents have the same stamp: seed {seed}");
        let newest = world
            .nodes
            .iter()
            .map(|node| node.document().clone())
            .max_by(|a, b| a.stamp.cmp(&b.stamp))
            .unwrap();
        (0..NODES).for_each(|node| world.adopt(node, newest.clone()));
        assert!(world.nodes.iter().all(|node| *node.document() == newest), "seed {seed}");
    }
}

/// The deciders forget their rounds with each version, and so must a proposer. Otherwise, they would refuse it in the end.
#[test]
fn one_incarnation_can_change_the_cluster_document_many_times() {
    let mut world = World::new(Removed::Nothing, 3);
    for change in 0..3000 {
        world.propose(0, 3, change);
        while let Some(packet) = world.packets.pop() {
            world.deliver(packet);
        }
    }
    assert_eq!(world.decisions, 3000);
}
