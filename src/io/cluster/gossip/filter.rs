//! Decides which parts of a peer's message chitchat gets, and reports new records.
//!
//! Mutual TLS proves who has sent a message, but not who has written the records in it, because members pass on each
//! other's records. chitchat would believe all of them. So the filter keeps a table of the incarnations of nodes
//! (node, generation, address) for which it has verified a record:
//!
//! - A record passes if its author has signed it, with exactly the ID under which it is sent. Its version in chitchat
//!   must be its signed `seq`. Otherwise a member could give an old record such a high version that no later record
//!   would ever be accepted.
//! - A digest entry passes if its ID is in the table. Its heartbeat only passes if the node itself has sent it.
//!   Otherwise another member could raise it so high that the node would seem dead. chitchat therefore only considers
//!   nodes *live* that this node hears directly.
//!
//! If this node's key has signed a newer record than those of this node, another start of this node has written it: the
//! state directory was copied to another host or restored, or the clock was set back. [`GossipFilter::other_start`] tells
//! which one, because the peers ignore this node's records until it uses a higher generation. chitchat may never have
//! spread this record, so each node sends it to a peer whose digest shows that it does not know it.
//!
//! So chitchat never has more IDs than the members have signed, and the number of IDs of each member is limited.

use super::counters::{Fault, Tally};
use super::wire::{self, DigestEntry, Id, Message, Update};
use super::{Keys, Report};
use crate::engine::peers::MAX_PEERS;
use crate::io::cluster::unreadable::Part;
use haclusterd_proto::member::{MemberRecord, SignedRecord};
use haclusterd_proto::{ClusterId, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Maximum number of members: those that the engine can track, and this node. A digest of so many is 10 kB.
pub(crate) const MAX_MEMBERS: usize = MAX_PEERS + 1;
/// Maximum number of incarnations of one node. If it restarts more often, its records are still reported, but not
/// passed on, until old ones are forgotten.
const MAX_INCARNATIONS: usize = 32;
/// Maximum number of incarnations of all nodes, 85 bytes each in a digest. chitchat's digest must stay well below its limit of
/// 65,507 bytes, where a subtraction in chitchat would underflow.
const MAX_ALL_INCARNATIONS: usize = 512;
/// Time after which a silent incarnation may be forgotten. chitchat must have forgotten it before: it does so after
/// its grace period of 15 minutes, which begins up to 14 minutes after the last sign of life in a small cluster.
const FORGET_AFTER: Duration = Duration::from_secs(30 * 60);
/// Maximum number of invalid signatures in a message, after which the rest is ignored. Each takes about 200 us to
/// check. An honest member may send a few whose authors were just added or removed.
const MAX_BAD_SIGNATURES: usize = 8;

/// Heartbeat that chitchat gets for a node if another node has sent the entry. It never rises, so it never
/// counts as a sign of life.
const RELAYED_HEARTBEAT: u64 = 1;

/// Filters the messages of all peers.
pub(crate) struct GossipFilter {
    me: Id,
    cluster: String,
    keys: Arc<dyn Keys>,
    report: Report,
    tally: Arc<Tally>,
    incarnations: BTreeMap<Id, KnownRecord>,
    /// The newest record of each node for which `incarnations` had no room. chitchat does not get it.
    overflow: BTreeMap<NodeId, (Id, KnownRecord)>,
    /// Generation and number of the newest record that another start of this node has signed.
    pub other_start: Option<(u64, u64)>,
    /// Number of new records so far.
    pub reported: u64,
    /// The authors of records in the present message that cannot be decoded or verified.
    unreadable: Vec<NodeId>,
}

/// The last verified record of one incarnation of a node.
struct KnownRecord {
    seq: u64,
    /// The signed record. The same text passes again without being verified.
    text: String,
    heard: Instant,
}

/// What [`GossipFilter::pass`] makes of a message.
#[derive(Default)]
pub(crate) struct Filtered {
    /// The message for chitchat. `None`: nothing may pass.
    pub passed: Option<Vec<u8>>,
    /// The records in it that have come without a digest.
    pub pushed: Vec<Update>,
    /// The message for the sender. `None`: there is nothing to tell it.
    pub answer: Option<Vec<u8>>,
    /// What the sender itself has written, but this node cannot read.
    pub unreadable: Option<Part>,
}

impl GossipFilter {
    pub(crate) fn new(
        me: Id,
        cluster: ClusterId,
        keys: Arc<dyn Keys>,
        report: Report,
        tally: Arc<Tally>,
    ) -> GossipFilter {
        GossipFilter {
            me,
            cluster: cluster.to_string(),
            keys,
            report,
            tally,
            incarnations: BTreeMap::new(),
            overflow: BTreeMap::new(),
            other_start: None,
            reported: 0,
            unreadable: Vec::new(),
        }
    }

    /// Continues with another generation of this node.
    pub(crate) fn set_generation(&mut self, generation: u64) {
        self.me.generation = generation;
    }

    /// Returns true if a verified record has this address.
    pub(crate) fn has_record_at(&self, addr: SocketAddr) -> bool {
        let mut ids = self.incarnations.keys().chain(self.overflow.values().map(|(id, _)| id));
        ids.any(|id| (id.addr.ip(), id.addr.port()) == (addr.ip(), addr.port()))
    }

    /// Encodes those parts of a message again that chitchat may have.
    pub(crate) fn pass(&mut self, sender: NodeId, bytes: &[u8], now: Instant) -> Filtered {
        self.unreadable.clear();
        let message = wire::decode(bytes).and_then(|message| {
            let newer = match &message {
                Message::Syn { digest, .. } | Message::SynAck { digest, .. } => {
                    self.newer_start(sender, digest)
                }
                Message::Ack { .. } | Message::BadCluster => None,
            };
            Ok((self.filter(sender, message, now)?, newer))
        });
        match message {
            Ok((message, newer)) => Filtered {
                passed: Some(wire::encode(&message)),
                pushed: if let Message::Ack { delta } = message { delta } else { Vec::new() },
                answer: newer.map(|update| wire::encode(&Message::Ack { delta: vec![update] })),
                unreadable: self.unreadable.contains(&sender).then_some(Part::Record),
            },
            Err(fault) => {
                self.tally.add(fault);
                Filtered { unreadable: Some(Part::Messages), ..Filtered::default() }
            }
        }
    }

    /// The record of a later start with the sender's key, if the sender's digest shows that it does not know this start.
    fn newer_start(&self, sender: NodeId, digest: &[DigestEntry]) -> Option<Update> {
        let (id, known) = self.newest_record(sender)?;
        let mut generations =
            digest.iter().filter(|entry| entry.id.node == sender).map(|entry| entry.id.generation);
        let knows_it = generations.any(|generation| generation >= id.generation);
        (!knows_it).then(|| Update { id: *id, text: known.text.clone(), version: known.seq })
    }

    fn filter(&mut self, sender: NodeId, message: Message, now: Instant) -> Result<Message, Fault> {
        match message {
            Message::Syn { cluster, .. } if cluster != self.cluster => Err(Fault::OtherCluster),
            Message::Syn { cluster, digest } => {
                Ok(Message::Syn { cluster, digest: self.filter_digest(sender, digest, now) })
            }
            // Records come first, because the digest may have their IDs.
            Message::SynAck { digest, delta } => {
                let delta = self.filter_delta(delta, now);
                Ok(Message::SynAck { digest: self.filter_digest(sender, digest, now), delta })
            }
            Message::Ack { delta } => Ok(Message::Ack { delta: self.filter_delta(delta, now) }),
            // chitchat would only log it, each time.
            Message::BadCluster => Err(Fault::OtherCluster),
        }
    }

    fn filter_digest(&mut self, sender: NodeId, digest: Vec<DigestEntry>, now: Instant) -> Vec<DigestEntry> {
        digest.into_iter().filter_map(|entry| self.filter_entry(sender, entry, now)).collect()
    }

    /// Filters one digest entry.
    fn filter_entry(&mut self, sender: NodeId, mut entry: DigestEntry, now: Instant) -> Option<DigestEntry> {
        if entry.id == self.me {
            return Some(entry);
        }
        let direct = entry.id.node == sender && self.newest_generation(sender) == Some(entry.id.generation);
        let known = self.incarnations.get_mut(&entry.id)?;
        if direct {
            known.heard = now;
        } else {
            entry.heartbeat = RELAYED_HEARTBEAT;
        }
        Some(entry)
    }

    /// Filters the records of a message.
    fn filter_delta(&mut self, delta: Vec<Update>, now: Instant) -> Vec<Update> {
        let mut passed = Vec::new();
        let mut ids = BTreeSet::new();
        let mut bad = 0;
        for update in delta {
            // Peers may still have a record of this node's previous incarnation.
            if update.id.node == self.me.node && update.id.generation < self.me.generation {
                continue;
            }
            // chitchat refuses a message that has an ID twice.
            if !ids.insert(update.id) {
                self.tally.add(Fault::WrongAuthor);
                continue;
            }
            let checked = match update.id.node == self.me.node {
                true => self.verify(&update).map(|record| {
                    self.other_start = self.other_start.max(Some((record.generation, record.seq)));
                }),
                false => self.check_record(&update, now).map(|()| passed.push(update)),
            };
            if let Err(fault) = checked {
                self.tally.add(fault);
                bad += usize::from(fault == Fault::BadSignature);
            }
            if bad == MAX_BAD_SIGNATURES {
                break;
            }
        }
        passed
    }

    /// Returns `Ok` if a record may pass. Reports it if it is new.
    fn check_record(&mut self, update: &Update, now: Instant) -> Result<(), Fault> {
        let node = update.id.node;
        let has_room = match self.incarnations.get(&update.id) {
            Some(known) if known.seq == update.version && known.text == update.text => return Ok(()),
            Some(known) if known.seq >= update.version => return Err(Fault::Stale),
            Some(_) => true,
            None => self.make_room(node, now),
        };
        let newest = self.newest_record(node).map(|(id, known)| (id.generation, known.seq));
        let is_news = newest < Some((update.id.generation, update.version));
        let may_overflow =
            is_news && (self.overflow.len() < MAX_MEMBERS || self.overflow.contains_key(&node));
        if !has_room && !may_overflow {
            return Err(Fault::Full);
        }
        let record = self.verify(update).inspect_err(|_| self.unreadable.extend(is_news.then_some(node)))?;
        let known = KnownRecord { seq: record.seq, text: update.text.clone(), heard: now };
        if has_room {
            self.incarnations.insert(update.id, known);
        } else {
            self.overflow.insert(node, (update.id, known));
        }
        if is_news {
            self.reported += 1;
            (self.report)(record);
        } else {
            // A record of an earlier incarnation passes, because peers would otherwise send it again and again.
            self.tally.add(Fault::Stale);
        }
        if has_room { Ok(()) } else { Err(Fault::Full) }
    }

    /// Returns the record if its ID, version and signature are correct.
    fn verify(&self, update: &Update) -> Result<MemberRecord, Fault> {
        let signed = SignedRecord::decode(&update.text).map_err(|_| Fault::Undecodable)?;
        let record = signed.open().map_err(|_| Fault::Undecodable)?;
        let filed = Id { node: record.node, generation: record.generation, addr: record.addr };
        if filed != update.id || record.seq != update.version {
            return Err(Fault::WrongAuthor);
        }
        let message = SignedRecord::message(&signed.record);
        // The record could contain any name and role, so those in the cluster document count.
        let author = self.keys.verify(record.node, &message, &signed.signature);
        author.map(|(name, role)| MemberRecord { name, role, ..record }).ok_or(Fault::BadSignature)
    }

    /// The incarnations of a node, the newest one last.
    fn incarnations_of(&self, node: NodeId) -> impl Iterator<Item = (&Id, &KnownRecord)> {
        let lowest = Id { node, generation: 0, addr: ([0, 0, 0, 0], 0).into() };
        self.incarnations.range(lowest..).take_while(move |(id, _)| id.node == node)
    }

    /// The generation of a node's newest incarnation.
    fn newest_generation(&self, node: NodeId) -> Option<u64> {
        self.incarnations_of(node).last().map(|(id, _)| id.generation)
    }

    /// A node's newest record.
    fn newest_record(&self, node: NodeId) -> Option<(&Id, &KnownRecord)> {
        let overflow = self.overflow.get(&node).map(|(id, known)| (id, known));
        self.incarnations_of(node).chain(overflow).max_by_key(|(id, known)| (id.generation, known.seq))
    }

    /// Forgets silent incarnations if the table is full. Returns true if it then has room for one of this node.
    fn make_room(&mut self, node: NodeId, now: Instant) -> bool {
        let is_recent = |known: &KnownRecord| now.saturating_duration_since(known.heard) < FORGET_AFTER;
        if !self.fits(node) {
            self.incarnations.retain(|_, known| is_recent(known));
        }
        if self.overflow.len() == MAX_MEMBERS {
            self.overflow.retain(|_, (_, known)| is_recent(known));
        }
        self.fits(node)
    }

    /// Returns true if the table has room for another incarnation of this node.
    fn fits(&self, node: NodeId) -> bool {
        let incarnations = self.incarnations_of(node).count();
        let members: BTreeSet<NodeId> = self.incarnations.keys().map(|id| id.node).collect();
        self.incarnations.len() < MAX_ALL_INCARNATIONS
            && incarnations < MAX_INCARNATIONS
            && (incarnations > 0 || members.len() < MAX_MEMBERS)
    }
}

#[cfg(test)]
#[path = "filter_tests.rs"]
mod tests;
