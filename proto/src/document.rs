//! The cluster document: what all members must agree on, in numbered versions.
//!
//! The nodes that one version names as its deciders decide the next one. Normally, a majority of them must agree. If they cannot be
//! reached, a part of them may decide alone. The [`Stamp`] then notes this split, so that all nodes choose the same version once they
//! are in contact again.
//!
//! A cluster that is migrated from release 0.1.0 begins with a *draft* on each node, which has version 0. That release stored
//! the voters' IDs, but not their keys. So a document lacks the key of each voter that has not been upgraded yet.

use crate::cluster::VoterSet;
use crate::codec;
use crate::key::PublicKey;
use crate::settings::{self, Settings};
use crate::token::TokenRecord;
use crate::units::{ClusterId, NodeId, Role, check_name};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;

/// Maximum number of splits in a stamp. After that, the oldest one is forgotten.
pub(crate) const MAX_SPLITS: usize = 16;

/// A recovery adds this to the version. So a stamp counts recoveries, and keeps the format of level 1.
const RECOVERY_STEP: u64 = 1_000_000_000;

/// Maximum number of members. The engine tracks as many peers.
pub const MAX_MEMBERS: usize = 128;
/// Maximum number of join tokens.
pub const MAX_TOKENS: usize = 128;
/// Number of changes that a document lists, the latest ones.
pub(crate) const MAX_CHANGES: usize = 16;
/// Maximum length of a change's description in bytes.
pub(crate) const MAX_CHANGE_TEXT: usize = 200;
/// Maximum number of proofs of earlier versions. A node that has missed more changes of the voters must join again, unless
/// the voters that it knows have decided one of these.
pub(crate) const MAX_PROOFS: usize = 32;

/// Part of the signed bytes, so that no other signature of a key is valid for a document.
const DOMAIN: &[u8] = b"haclusterd document v1\0";

/// The cluster document. Every member stores the newest version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Document {
    /// ID of the cluster. It is the same in all versions.
    pub cluster: ClusterId,
    /// Identifies this version.
    pub stamp: Stamp,
    /// All nodes of the cluster, in the order in which they joined. Only their keys are accepted.
    pub members: Vec<Member>,
    /// The voter set. The voters also decide the next version of the document.
    pub voters: VoterSet,
    /// The join tokens: at most [`MAX_TOKENS`]. They include used, expired and revoked ones.
    pub tokens: Vec<TokenRecord>,
    /// The cluster settings. Version 0: there are none, and each node uses only its own file.
    pub settings: Settings,
    /// Names of the nodes that may change the cluster. Empty: all.
    pub managed_from: Vec<String>,
    /// The latest changes, the newest one last.
    pub changes: Vec<Change>,
}

/// A node of the cluster. Its name and role are valid because they are in the document, whatever the node says itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The node's public key, which also gives its ID.
    pub key: PublicKey,
    /// The node's name in logs and commands. No other member has the same name.
    pub name: String,
    /// Whether the node may own VIPs, or only vote.
    pub role: Role,
    /// Changes when the node's state was restored from a backup.
    pub state_id: u64,
}

/// One change of the document.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// A random number, by which a node recognizes its own changes. See also [`Change::settings_id`].
    pub id: u64,
    /// The first version with this change.
    pub version: u64,
    /// Name of the node that has made it.
    pub by: String,
    /// What was changed, for operators.
    pub text: String,
}

/// Proves that the deciders of the version before have decided a version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proof {
    /// Identifies the version that is proven.
    pub stamp: Stamp,
    /// The nodes that decide the next version.
    pub deciders: Vec<PublicKey>,
    /// SHA-256 of the whole document.
    pub digest: [u8; 32],
    /// Signatures of those who decided this version.
    pub signatures: Vec<(NodeId, Vec<u8>)>,
}

/// A version of the cluster document with the proofs that a node needs which has an older one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProvenDocument {
    /// The version of the cluster document.
    pub document: Document,
    /// The proof of this version comes last. Before it are those of all versions that changed the deciders.
    pub proofs: Vec<Proof>,
}

/// Why a node does not accept a version of the cluster document.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidDocument {
    /// The document has another cluster ID than this node's document.
    #[error("it belongs to another cluster")]
    OtherCluster,
    /// The document exceeds a limit or contradicts itself, or its last proof is for another version.
    #[error("it exceeds a limit or contradicts itself")]
    Unsound,
    /// A proof has too few valid signatures, or its version cannot follow the version before it.
    #[error("the voters that this node knows have not decided it")]
    Unproven,
    /// The first proofs that this node needs are missing, because the list of proofs has a limit.
    #[error("the voters have changed too often since this node had contact to the cluster: join again")]
    TooOld,
}

impl Document {
    /// The first version of a new cluster, with one member.
    #[must_use]
    pub fn first(cluster: ClusterId, member: Member) -> Document {
        let change =
            Change { id: 0, version: 1, by: member.name.clone(), text: "the cluster was created".into() };
        Document {
            cluster,
            stamp: Stamp { version: 1, ..Stamp::default() },
            voters: VoterSet::first(cluster, member.node()),
            members: vec![member],
            tokens: Vec::new(),
            settings: Settings::default(),
            managed_from: Vec::new(),
            changes: vec![change],
        }
    }

    /// Returns true if no node has decided this document: each one completes its own until the first version is decided.
    #[must_use]
    pub fn is_draft(&self) -> bool {
        self.stamp.version == 0
    }

    /// Returns true if the document has the keys of all voters.
    #[must_use]
    pub fn has_all_keys(&self) -> bool {
        self.voters.voters.iter().all(|node| self.member(*node).is_some())
    }

    /// Returns true if the node is neither a member nor was removed.
    #[must_use]
    pub fn lacks(&self, node: NodeId) -> bool {
        self.member(node).is_none() && !self.voters.removed.contains(&node)
    }

    /// Returns true if the key's node was removed, or has replaced the key.
    fn has_revoked(&self, key: &PublicKey) -> bool {
        let is_newer = |member: &Member| member.key.generation() > key.generation();
        self.voters.removed.contains(&key.node()) || self.member(key.node()).is_some_and(is_newer)
    }

    /// The member with this ID. `None`: the node is not a member.
    #[must_use]
    pub fn member(&self, node: NodeId) -> Option<&Member> {
        self.members.iter().find(|member| member.node() == node)
    }

    /// The member with this name.
    #[must_use]
    pub fn named(&self, name: &str) -> Option<&Member> {
        self.members.iter().find(|member| member.name == name)
    }

    /// The name of a member, or the first characters of the ID of another node.
    #[must_use]
    pub fn name_of(&self, node: NodeId) -> String {
        self.member(node).map_or_else(|| node.short(), |member| member.name.clone())
    }

    /// Returns true if the node may change the cluster.
    #[must_use]
    pub fn may_manage(&self, node: NodeId) -> bool {
        let member = self.member(node);
        member.is_some_and(|member| self.managed_from.is_empty() || self.managed_from.contains(&member.name))
    }

    /// Returns true if the node may propose the next version. Every voter may, because voters fail and leave also while no operator is
    /// there.
    #[must_use]
    pub fn may_propose(&self, node: NodeId) -> bool {
        self.may_manage(node) || self.voters.contains(node)
    }

    /// The stamp of the next version, if the deciders agree on it.
    ///
    /// A single decider among several voters, as during a Prepare, begins a split: if it is lost, another voter may remove it and go on alone,
    /// and this removal must win ([`Document::replaces`]).
    #[must_use]
    pub fn next_stamp(&self) -> Stamp {
        match self.voters.deciders() {
            [one] if self.voters.voters.len() > 1 => {
                Stamp { alone: false, ..self.stamp.next_alone(*one, false) }
            }
            _ => self.stamp.next(),
        }
    }

    /// Notes a change that the next version will have.
    pub fn note(&mut self, id: u64, by: &str, text: &str) {
        let text = text.chars().map(|c| if c.is_control() { ' ' } else { c });
        let text = text.scan(0, |len, c| {
            *len += c.len_utf8();
            (*len <= MAX_CHANGE_TEXT).then_some(c)
        });
        self.changes.push(Change {
            id,
            version: self.stamp.version + 1,
            by: by.into(),
            text: text.collect(),
        });
        let surplus = self.changes.len().saturating_sub(MAX_CHANGES);
        self.changes.drain(..surplus);
    }

    /// Returns true if the document keeps all limits, and does not contradict itself.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        let mut nodes: Vec<NodeId> = self.members.iter().map(Member::node).collect();
        let mut names: Vec<&str> = self.members.iter().map(|member| member.name.as_str()).collect();
        nodes.sort_unstable();
        names.sort_unstable();
        let is_unique = nodes.windows(2).all(|pair| pair[0] != pair[1])
            && names.windows(2).all(|pair| pair[0] != pair[1]);
        let is_known = |node: &NodeId| nodes.binary_search(node).is_ok() || self.voters.contains(*node);
        let is_line = |text: &str| text.len() <= MAX_CHANGE_TEXT && !text.contains(char::is_control);
        is_unique
            && self.members.len() <= MAX_MEMBERS
            && self.members.iter().all(|member| member.key.is_sound() && check_name(&member.name).is_ok())
            && self.stamp.splits.len() <= MAX_SPLITS
            && self.voters.is_sound()
            && self.voters.cluster == self.cluster
            && self.voters.deciders().iter().all(is_known)
            && self.tokens.len() <= MAX_TOKENS
            && self.settings.text.len() <= settings::MAX_TEXT
            && self.changes.len() <= MAX_CHANGES
            && self.changes.iter().all(|change| check_name(&change.by).is_ok() && is_line(&change.text))
    }

    /// Returns true if this version replaces the other one on all nodes.
    ///
    /// The greater stamp normally decides. But a node cannot overrule its removal by changes that it has decided alone, and only a
    /// node that may change the cluster can recover it.
    #[must_use]
    pub fn replaces(&self, other: &Document) -> bool {
        // Both sides must get the same result, although each knows only an old version of the other.
        if let Some([own, rival]) = self.rivals(other) {
            return own < rival;
        }

        match (self.overrules(other), other.overrules(self)) {
            (true, false) => true,
            (false, true) => false,
            (false, false) => self.stamp > other.stamp,
            (true, true) => self.stamp.cmp_paths(&other.stamp).is_gt(),
        }
    }

    /// The nodes that have begun this history and the other one, if they have removed each other.
    fn rivals(&self, other: &Document) -> Option<[NodeId; 2]> {
        let own = self.stamp.branch_beside(&other.stamp).first()?.by;
        let rival = other.stamp.branch_beside(&self.stamp).first()?.by;
        (own != rival && self.voters.removed.contains(&rival) && other.voters.removed.contains(&own))
            .then_some([own, rival])
    }

    /// Returns true if a node has decided a part of the other version's history alone, and had no right to by this document,
    /// or if this version has removed the majority of the other one.
    fn overrules(&self, other: &Document) -> bool {
        let is_by_removed =
            |split: &Split| self.voters.removed.contains(&split.by) && !self.stamp.splits.contains(split);
        // Earlier releases do not count every recovery. It then lasts because the voters that it has declared lost are removed too.
        let remaining = other.voters.voters.iter().filter(|node| !self.voters.removed.contains(node));
        let own_branch = self.stamp.branch_beside(&other.stamp).first();
        if remaining.count() < other.voters.quorum()
            && own_branch.is_some_and(|split| other.is_listed(split.by))
        {
            return true;
        }
        let branch = other.stamp.branch_beside(&self.stamp);
        let (Some(first), Some(recoverer)) = (branch.first(), other.stamp.first_recoverer(branch)) else {
            return other.stamp.splits.last().is_some_and(is_by_removed);
        };
        // A listed node that has begun the branch may have listed the other one there.
        !(self.is_listed(recoverer) || self.is_listed(first.by))
            || other.stamp.splits.iter().any(is_by_removed)
    }

    /// Returns true unless `managed_from` leaves the node out.
    fn is_listed(&self, node: NodeId) -> bool {
        self.managed_from.is_empty() || self.may_manage(node)
    }

    /// The proof of this version, to which the deciders of the version before add their signatures.
    #[must_use]
    pub fn proof(&self) -> Proof {
        let key = |node: &NodeId| self.member(*node).map_or(PublicKey::UNKNOWN, |member| member.key.clone());
        let bytes = codec::encode(self, codec::MAX).unwrap_or_default();
        let mut hash = [0; 32];
        hash.copy_from_slice(digest(&SHA256, &bytes).as_ref());
        Proof {
            stamp: self.stamp.clone(),
            deciders: self.voters.deciders().iter().map(key).collect(),
            digest: hash,
            signatures: Vec::new(),
        }
    }
}

impl Change {
    /// The highest three bytes of an ID that [`Change::settings_id`] returns.
    const SETTINGS: u64 = 0x73_65_74;

    /// The ID for an operator's change of the cluster settings. The format has no field for the kind of a
    /// change, so the ID has a mark.
    #[must_use]
    pub fn settings_id(random: u64) -> u64 {
        Change::SETTINGS << 40 | random >> 24
    }

    /// Returns true if [`Change::settings_id`] has made the ID.
    #[must_use]
    pub fn is_of_settings(&self) -> bool {
        self.id >> 40 == Change::SETTINGS
    }
}

impl Member {
    /// The node's ID, computed from its public key.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.key.node()
    }
}

impl Proof {
    /// The bytes that the deciders sign.
    #[must_use]
    pub fn signed_bytes(&self, cluster: ClusterId) -> Vec<u8> {
        let rest = codec::encode(&(cluster, &self.stamp, &self.deciders, self.digest), codec::MAX);
        [DOMAIN, &rest.unwrap_or_default()].concat()
    }

    /// Returns true if a majority of the deciders of `before` has signed this version, or if a node may have decided it alone and has signed
    /// it. `known` is the document of the node that verifies. Keys that were removed or replaced since then cannot decide anything among themselves.
    fn is_valid(&self, before: &Proof, known: &Document) -> bool {
        let (deciders, message) = (&before.deciders, self.signed_bytes(known.cluster));
        let has_signed = |key: &PublicKey| {
            let node = key.node();
            self.signatures.iter().any(|(by, signature)| *by == node && key.verifies(&message, signature))
        };
        let is_signed_by = |node: NodeId| {
            let mut keys = deciders.iter().chain(known.members.iter().map(|member| &member.key));
            let is_replaced = |key| known.member(node).is_some() && known.has_revoked(key);
            keys.any(|key| key.node() == node && has_signed(key) && !is_replaced(key))
        };
        // The rights of the node that a split names decide between versions. So no single node may name another one.
        let begins_split = deciders.len() == 1 && self.stamp.splits != before.stamp.splits;
        if (begins_split || self.stamp.recoveries() > before.stamp.recoveries())
            && !self.stamp.splits.last().is_some_and(|split| is_signed_by(split.by))
        {
            return false;
        }
        let signers: Vec<&PublicKey> = deciders.iter().filter(|key| has_signed(key)).collect();
        if signers.len() > deciders.len() / 2 {
            return signers.iter().any(|key| !known.has_revoked(key));
        }
        let Some(alone) = self.stamp.decided_alone_by() else { return false };
        let may_decide = known.may_manage(alone) || deciders.iter().any(|key| key.node() == alone);
        may_decide && !known.voters.removed.contains(&alone) && is_signed_by(alone)
    }
}

/// Adds the proof of a newer version. The last one was only needed for its own version, unless it changed the deciders, was a recovery, or
/// a split began after it.
fn with_proof(mut proofs: Vec<Proof>, newer: Proof) -> Vec<Proof> {
    if let [.., before, last] = &proofs[..]
        && before.deciders == last.deciders
        && before.stamp.recoveries() == last.stamp.recoveries()
        && last.stamp.splits == newer.stamp.splits
    {
        proofs.pop();
    }
    proofs.push(newer);
    let surplus = proofs.len().saturating_sub(MAX_PROOFS);
    proofs.drain(..surplus);
    proofs
}

impl ProvenDocument {
    /// The first version of a new cluster. The nodes that join learn it together with the token's proof.
    #[must_use]
    pub fn first(document: Document) -> ProvenDocument {
        ProvenDocument { proofs: vec![document.proof()], document }
    }

    /// The next version, with the signatures of those who decided it.
    #[must_use]
    pub fn next(&self, document: Document, signatures: Vec<(NodeId, Vec<u8>)>) -> ProvenDocument {
        let proof = Proof { signatures, ..document.proof() };
        ProvenDocument { proofs: with_proof(self.proofs.clone(), proof), document }
    }

    /// The last node that the other one of two voters has removed alone. It may have done the same. The removal is final
    /// with `managed_from`, and once three nodes have decided.
    #[must_use]
    pub fn possible_rival(&self) -> Option<NodeId> {
        if !self.document.managed_from.is_empty() {
            return None;
        }

        self.proofs.windows(2).rev().take_while(|step| step[1].deciders.len() < 3).find_map(|step| {
            let by = step[1].stamp.decided_alone_by()?;
            let ([first, second], [_]) = (&step[0].deciders[..], &step[1].deciders[..]) else { return None };
            let other = if first.node() == by { second.node() } else { first.node() };
            self.document.voters.removed.contains(&other).then_some(other)
        })
    }

    /// Like [`ProvenDocument::verify`], but also accepts the history of the [possible rival](ProvenDocument::possible_rival).
    ///
    /// # Errors
    /// Why this node must not use it.
    pub fn verify_with_rival(&self, other: ProvenDocument) -> Result<ProvenDocument, InvalidDocument> {
        match self.document.rivals(&other.document) {
            Some([_, rival]) if self.possible_rival() == Some(rival) => {
                let mut lenient = self.clone();
                lenient.document.voters.removed.retain(|node| *node != rival);
                lenient.verify(other)
            }
            _ => self.verify(other),
        }
    }

    /// Verifies another version that a node has sent, and returns it. This node's own proofs of the common history stay, so that the sender
    /// cannot make it forget them.
    ///
    /// # Errors
    /// Why this node must not use it.
    pub fn verify(&self, other: ProvenDocument) -> Result<ProvenDocument, InvalidDocument> {
        let ProvenDocument { document, proofs } = other;
        if document.cluster != self.document.cluster {
            return Err(InvalidDocument::OtherCluster);
        }
        let is_its_proof =
            |proof: &Proof| Proof { signatures: Vec::new(), ..proof.clone() } == document.proof();
        if !document.is_sound() || proofs.len() > MAX_PROOFS || !proofs.last().is_some_and(is_its_proof) {
            return Err(InvalidDocument::Unsound);
        }
        if self.document.has_all_keys() && !document.has_all_keys() {
            return Err(InvalidDocument::Unsound);
        }
        // A lower version only counts by the removals and rights that it claims itself.
        let first_split = document.stamp.branch_beside(&self.document.stamp).first();
        if document.stamp < self.document.stamp
            && first_split.is_some_and(|split| !self.document.is_listed(split.by))
        {
            return Err(InvalidDocument::Unproven);
        }
        // The last version that both nodes have had in common.
        let common = self.proofs.iter().rposition(|proof| proof.stamp.leads_to(&document.stamp));
        let common = common.ok_or(InvalidDocument::TooOld)?;
        let mut verified = self.proofs[..=common].to_vec();
        let common = &self.proofs[common];
        let mut last = common;
        let is_complete = proofs.len() < MAX_PROOFS || proofs[0].stamp <= common.stamp;
        let failure = if is_complete { InvalidDocument::Unproven } else { InvalidDocument::TooOld };
        for proof in proofs.iter().filter(|proof| proof.stamp > common.stamp) {
            if !last.stamp.can_lead_to(&proof.stamp) || !proof.is_valid(last, &self.document) {
                // Votes return to the usual voters, so the chain can begin at a later proof.
                if !is_complete && last.stamp == common.stamp {
                    continue;
                }
                return Err(failure);
            }
            last = proof;
            verified = with_proof(verified, proof.clone());
        }
        // If the stamp is that of a version that this node has had, no signature was checked so far.
        if !is_its_proof(last) {
            return Err(failure);
        }
        Ok(ProvenDocument { document, proofs: verified })
    }
}

/// Identifies a version of the cluster document, and orders all versions.
///
/// If nodes have different versions, the greater one normally replaces the other everywhere ([`Document::replaces`]). A version that a
/// majority has decided is greater than all versions that a part has decided alone since the split. For example, nodes were split after version 10:
///
/// ```text
/// 11             decided by a majority
/// 10 | 25        decided alone: replaced by 11, and replaces 10
/// ```
/// If both parts have decided alone, the one with more changes since the split is greater. But before all that, the version with more
/// recoveries in its history is greater (D4).
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Stamp {
    /// The versions after which a part of the deciders went on alone, the oldest one first.
    pub splits: Vec<Split>,
    /// Rises by one with each change, and by a billion more with each recovery.
    pub version: u64,
    /// The node that made the last split has decided this version alone.
    pub alone: bool,
}

/// A part of the deciders went on alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Split {
    /// The last version before the split.
    pub after: u64,
    /// The node that decided the next version.
    pub by: NodeId,
}

impl Stamp {
    /// The stamp of the next version, if the deciders agree on it.
    #[must_use]
    pub fn next(&self) -> Stamp {
        Stamp { splits: self.splits.clone(), version: self.version + 1, alone: false }
    }

    /// The stamp of the next version, if the node `by` decides it alone.
    ///
    /// `continues`: nobody else can have decided a version since this one. If this node has decided it alone too, it is the same split.
    #[must_use]
    pub fn next_alone(&self, by: NodeId, continues: bool) -> Stamp {
        let mut next = Stamp { alone: true, ..self.next() };
        if !(continues && self.decided_alone_by() == Some(by)) {
            next.splits.push(Split { after: self.version, by });
            let surplus = next.splits.len().saturating_sub(MAX_SPLITS);
            next.splits.drain(..surplus);
        }
        next
    }

    /// The stamp of the next version, if the node `by` decides it alone because an operator vouches that other voters are off.
    #[must_use]
    pub fn next_recovery(&self, by: NodeId) -> Stamp {
        let next = self.next_alone(by, false);
        Stamp { version: next.version + RECOVERY_STEP, ..next }
    }

    /// The number of recoveries in the history of this version.
    #[must_use]
    pub fn recoveries(&self) -> u64 {
        self.version / RECOVERY_STEP
    }

    /// The splits since this history has branched off from that of `other`. Empty if `other` is older than the branch, and so may not
    /// know who had which rights then.
    fn branch_beside(&self, other: &Stamp) -> &[Split] {
        let (mine, theirs) = (self.splits_since(other), other.splits_since(self));
        let branch = &mine[mine.iter().zip(theirs).take_while(|(one, other)| one == other).count()..];
        if branch.first().is_some_and(|first| first.after <= other.version) { branch } else { &[] }
    }

    /// The node that has made the first recovery in `branch`, the last splits of this stamp.
    fn first_recoverer(&self, branch: &[Split]) -> Option<NodeId> {
        let ends = branch.iter().skip(1).map(|split| split.after).chain([self.version]);
        let recovery =
            branch.iter().zip(ends).find(|(split, end)| end / RECOVERY_STEP > split.after / RECOVERY_STEP);
        recovery.map(|(split, _)| split.by)
    }

    /// The node that has decided this version alone. `None`: a majority has decided it.
    #[must_use]
    pub fn decided_alone_by(&self) -> Option<NodeId> {
        self.splits.last().filter(|_| self.alone).map(|split| split.by)
    }

    /// Returns true if a version with the stamp `next` can follow this one, with no version in between that changed the deciders or was
    /// decided by others.
    fn can_lead_to(&self, next: &Stamp) -> bool {
        let new_split =
            next.splits.last().is_some_and(|split| self.next_alone(split.by, false).splits == next.splits);
        // Only the version that begins a split can be a recovery.
        let recoveries = self.next().recoveries() + u64::from(new_split);
        next.version > self.version
            && (self.splits == next.splits || new_split)
            && next.recoveries() <= recoveries
    }

    /// The last version that both histories have in common.
    #[must_use]
    pub fn common_version(&self, other: &Stamp) -> u64 {
        let (mine, theirs) = (self.splits_since(other), other.splits_since(self));
        let same = mine.iter().zip(theirs).take_while(|(one, other)| one == other).count();
        let end = |splits: &[Split], version| splits.get(same).map_or(version, |split| split.after);
        end(mine, self.version).min(end(theirs, other.version))
    }

    /// The splits without those that the other stamp has forgotten.
    fn splits_since(&self, other: &Stamp) -> &[Split] {
        let first =
            other.splits.first().and_then(|first| self.splits.iter().position(|split| split == first));
        &self.splits[first.unwrap_or(0)..]
    }

    /// Returns true if `later` was made from this version, so that nothing is lost if it replaces this version.
    #[must_use]
    pub fn leads_to(&self, later: &Stamp) -> bool {
        later.splits_since(self).starts_with(self.splits_since(later))
            && self.common_version(later) == self.version
    }

    /// The versions at which the history of this version branched off, and its own number.
    fn path(&self) -> impl Iterator<Item = u64> + '_ {
        self.splits.iter().map(|split| split.after).chain([self.version])
    }

    /// The order of stamps with equally many recoveries.
    fn cmp_paths(&self, other: &Stamp) -> Ordering {
        let rest = |stamp: &Stamp| (stamp.splits.clone(), stamp.alone);
        self.path().cmp(other.path()).then_with(|| rest(self).cmp(&rest(other)))
    }
}

impl Ord for Stamp {
    fn cmp(&self, other: &Stamp) -> Ordering {
        self.recoveries().cmp(&other.recoveries()).then_with(|| self.cmp_paths(other))
    }
}

impl PartialOrd for Stamp {
    fn partial_cmp(&self, other: &Stamp) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Step;
    use ring::rand::SystemRandom;
    use ring::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair};

    const P256_SPKI_HEAD: [u8; 26] =
        *b"\x30\x59\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07\x03\x42\x00";
    const A: NodeId = NodeId([1; 16]);
    const B: NodeId = NodeId([2; 16]);

    fn agreed(version: u64) -> Stamp {
        Stamp { version, ..Stamp::default() }
    }

    fn alone(mut stamp: Stamp, by: NodeId, changes: usize) -> Stamp {
        for _ in 0..changes {
            stamp = stamp.next_alone(by, true);
        }
        stamp
    }

    #[test]
    fn version_that_a_majority_decided_replaces_those_decided_alone() {
        assert!(alone(agreed(10), A, 1) > agreed(10));
        assert!(agreed(11) > alone(agreed(10), A, 15));
        assert!(alone(agreed(11), A, 1) > alone(agreed(10), B, 15));
    }

    #[test]
    fn part_with_more_changes_replaces_the_other_part() {
        let (one, other) = (alone(agreed(10), A, 3), alone(agreed(10), B, 2));
        assert!(one > other && one.splits.len() == 1);
        assert!(one.next() > one && one.next() > other);
        assert_ne!(alone(agreed(10), A, 1), alone(agreed(10), B, 1));
    }

    #[test]
    fn replaced_changes_are_noticed() {
        let split = alone(agreed(10), A, 2);
        assert!(agreed(9).leads_to(&split) && agreed(10).leads_to(&split) && split.leads_to(&split.next()));
        assert!(!agreed(11).leads_to(&split) && !split.leads_to(&agreed(12)));
        assert!(!alone(agreed(10), B, 1).leads_to(&split));
    }

    #[test]
    fn oldest_splits_are_forgotten() {
        let many = (0..40).fold(agreed(1), |stamp, _| stamp.next_alone(A, false));
        assert_eq!((many.splits.len(), many.version), (MAX_SPLITS, 41));
        assert!(many > agreed(2) && many.next() > many);
    }

    /// A node of a test, with its key.
    struct Signer(EcdsaKeyPair, Member);

    impl Signer {
        fn new(name: &str) -> Signer {
            let algorithm = &ECDSA_P256_SHA256_ASN1_SIGNING;
            let der = EcdsaKeyPair::generate_pkcs8(algorithm, &SystemRandom::new()).unwrap();
            let key = EcdsaKeyPair::from_pkcs8(algorithm, der.as_ref(), &SystemRandom::new()).unwrap();
            let spki = [&P256_SPKI_HEAD[..], key.public_key().as_ref()].concat();
            let member = Member {
                key: PublicKey::new(&spki).unwrap(),
                name: name.into(),
                role: Role::Member,
                state_id: 0,
            };
            Signer(key, member)
        }

        fn id(&self) -> NodeId {
            self.1.node()
        }

        fn sign(&self, document: &Document) -> (NodeId, Vec<u8>) {
            let message = document.proof().signed_bytes(document.cluster);
            (self.id(), self.0.sign(&SystemRandom::new(), &message).unwrap().as_ref().to_vec())
        }
    }

    /// A cluster with three voters, whose document has version 1.
    fn three() -> ([Signer; 3], ProvenDocument) {
        let nodes = ["lb1", "lb2", "lb3"].map(Signer::new);
        let mut first = Document::first(ClusterId([1; 16]), nodes[0].1.clone());
        first.members = nodes.iter().map(|node| node.1.clone()).collect();
        first.voters.voters = nodes.iter().map(Signer::id).collect();
        (nodes, ProvenDocument::first(first))
    }

    /// The next version, decided by these nodes. A single node decides alone.
    fn decide(known: &ProvenDocument, by: &[&Signer], change: impl FnOnce(&mut Document)) -> ProvenDocument {
        let mut next = known.document.clone();
        next.stamp = match by {
            [one] => next.stamp.next_alone(one.id(), true),
            _ => next.stamp.next(),
        };
        change(&mut next);
        let signatures = by.iter().map(|node| node.sign(&next)).collect();
        known.next(next, signatures)
    }

    fn remove(node: &Signer) -> impl Fn(&mut Document) {
        let node = node.id();
        move |document| {
            document.members.retain(|member| member.node() != node);
            document.voters.voters.retain(|voter| *voter != node);
            document.voters.removed.push(node);
        }
    }

    #[test]
    fn version_needs_the_signatures_of_a_majority() {
        let ([a, b, c], old) = three();
        let newer = decide(&old, &[&a, &b], |document| document.settings.version = 1);
        assert_eq!(old.verify(newer.clone()).unwrap().document, newer.document);
        let mut forged = newer.clone();
        forged.document.settings.version = 2;
        assert_eq!(old.verify(forged), Err(InvalidDocument::Unsound));
        let mut unsigned = newer.clone();
        unsigned.proofs.last_mut().unwrap().signatures.truncate(1);
        assert_eq!(old.verify(unsigned), Err(InvalidDocument::Unproven));
        let mut other = old.clone();
        other.document.cluster = ClusterId([2; 16]);
        assert_eq!(other.verify(newer), Err(InvalidDocument::OtherCluster));
        let _ = c;
    }

    #[test]
    fn node_can_miss_any_number_of_deputies_but_not_lasting_changes() {
        let ([a, b, c], old) = three();
        let [d, e] = ["lb4", "lb5"].map(Signer::new);
        let mut newest =
            decide(&old, &[&a, &b], |document| document.members.extend([d.1.clone(), e.1.clone()]));
        let mut voters = vec![&a, &b, &c];
        let mut change = |next: &[usize]| {
            let next: Vec<&Signer> = next.iter().map(|at| [&a, &b, &c, &d, &e][*at]).collect();
            newest =
                decide(&newest, &voters, |it| it.voters.voters = next.iter().map(|one| one.id()).collect());
            voters = next;
            old.verify(newest.clone()).err()
        };

        // lb3 stays off, while lb2 reboots again and again.
        let reboot: [&[usize]; 4] = [&[0, 1, 3], &[0, 3], &[0, 3, 4], &[0, 1, 3, 4]];
        for next in reboot.repeat(12) {
            assert_eq!(change(next), None);
        }
        let without_lb2: Vec<_> = reboot[1..3].repeat(20).into_iter().map(change).collect();
        assert_eq!(without_lb2.last(), Some(&Some(InvalidDocument::TooOld)));
    }

    #[test]
    fn replaced_key_decides_nothing() {
        let ([a, b, _], old) = three();
        let mut new = Signer::new("lb1");
        new.1.key = a.1.key.replaced_by(&new.1.key);
        assert_eq!((new.id(), new.1.key.generation()), (a.id(), 1));
        let rotated = decide(&old, &[&a, &b], |document| document.members[0] = new.1.clone());
        assert!(rotated.document.is_sound());
        let later = decide(&rotated, &[&new, &b], |document| document.settings.version = 1);
        assert!(old.verify(later.clone()).is_ok() && rotated.verify(later).is_ok());

        let recover = |from: &ProvenDocument, by: &Signer| {
            decide(from, &[by], |document| document.stamp = from.document.stamp.next_recovery(a.id()))
        };
        assert!(rotated.verify(recover(&rotated, &new)).is_ok());
        for stolen in [recover(&old, &a), recover(&rotated, &a), decide(&rotated, &[&a, &b], |_| ())] {
            assert_eq!(rotated.verify(stolen), Err(InvalidDocument::Unproven));
        }
    }

    /// Such a document would overrule this node's one, because it names the node of the last split as removed.
    #[test]
    fn stamp_of_an_earlier_version_proves_nothing() {
        let ([a, ..], old) = three();
        let known = decide(&old, &[&a], |_| ());
        let mut forged = old.document.clone();
        remove(&a)(&mut forged);
        assert!(forged.replaces(&known.document));
        assert_eq!(known.verify(ProvenDocument::first(forged)), Err(InvalidDocument::Unproven));
    }

    #[test]
    fn voter_without_a_key_counts_for_the_size_of_the_majority() {
        let ([a, b, c], whole) = three();
        let mut first = whole.document.clone();
        first.members.pop();
        assert!(first.is_sound() && whole.document.has_all_keys() && !first.has_all_keys());
        let old = ProvenDocument::first(first);
        let complete = |document: &mut Document| document.members.push(c.1.clone());
        assert_eq!(old.verify(decide(&old, &[&a, &c], complete)), Err(InvalidDocument::Unproven));
        let newer = old.verify(decide(&old, &[&a, &b], complete)).unwrap();
        let without_key = decide(&newer, &[&a, &b], |document| drop(document.members.pop()));
        assert_eq!(newer.verify(without_key), Err(InvalidDocument::Unsound));
    }

    #[test]
    fn node_that_was_away_follows_a_chain_of_changed_voters() {
        let ([a, b, c], old) = three();
        let d = Signer::new("lb4");
        let mut newest = decide(&old, &[&a, &b], |document| {
            document.members.push(d.1.clone());
            document.voters.voters.push(d.id());
        });
        newest = decide(&newest, &[&a, &b, &d], remove(&a));
        newest = decide(&newest, &[&b, &d], remove(&b));
        for version in 0..20 {
            newest = decide(&newest, &[&c, &d], |document| document.settings.version = version);
        }
        assert_eq!(newest.proofs.len(), 5);
        assert_eq!(old.verify(newest.clone()).unwrap(), newest);
    }

    /// lb1 is removed while lb3 is away. When lb3 returns, it hears from lb1 first.
    #[test]
    fn removed_node_cannot_take_over_the_cluster() {
        let ([a, b, c], old) = three();
        let honest = decide(&old, &[&a, &b], remove(&a));
        let forge = |after| {
            let mut forged = decide(&old, &[&a], |document| {
                document.voters.voters = vec![a.id()];
                document.stamp.splits = vec![Split { after, by: a.id() }];
                document.stamp.version = 1_000_000;
            });
            // It also tries to make lb3 forget the common history.
            forged.proofs = forged.proofs.split_off(1);
            forged
        };
        assert_eq!(
            old.verify(forge(999_999)),
            Err(InvalidDocument::Unproven),
            "no proof of the versions in between"
        );
        let misled = old.verify(forge(1)).unwrap();
        assert!(honest.document.replaces(&misled.document) && !misled.document.replaces(&honest.document));
        assert_eq!(misled.verify(honest.clone()).unwrap().document, honest.document);
        assert!(honest.verify(misled).is_err());
        let _ = c;
    }

    /// The first node of a cluster was its only voter. Later, it was lost, and lb2 has removed it.
    #[test]
    fn removed_first_node_cannot_take_over_the_cluster() {
        let ([a, b, _], _) = three();
        let mut first = Document::first(ClusterId([1; 16]), a.1.clone());
        first.members.push(b.1.clone());
        let old = ProvenDocument::first(first);
        let pair = decide(&old, &[&a], |document| {
            document.stamp = old.document.stamp.next();
            document.voters.voters.push(b.id());
        });
        let honest = decide(&pair, &[&b], remove(&a));
        let mut forged = decide(&old, &[&a], |document| {
            document.stamp.splits = vec![Split { after: 1, by: NodeId([9; 16]) }];
            document.stamp.alone = false;
            document.voters.removed.push(b.id());
        });
        forged.proofs = forged.proofs.split_off(forged.proofs.len() - 1);
        assert_eq!(honest.verify(forged), Err(InvalidDocument::Unproven));
    }

    #[test]
    fn cluster_can_split_more_often_than_a_stamp_remembers() {
        let ([a, b, _], mut known) = three();
        for version in 0..MAX_SPLITS as u64 * 3 {
            for by in [&[&a][..], &[&a, &b][..]] {
                let next = decide(&known, by, |document| document.settings.version = version);
                assert!(next.document.replaces(&known.document), "{version}");
                assert!(known.document.stamp.leads_to(&next.document.stamp), "{version}");
                known = known.verify(next).unwrap();
            }
        }
    }

    /// lb1 begins a Prepare and is lost. lb2 removes it alone. Then lb1 returns, and does not know that yet.
    #[test]
    fn proposer_of_a_prepare_cannot_undo_its_removal() {
        let ([a, b, c], old) = three();
        let prepare = decide(&old, &[&a, &b], |document| {
            document.voters.step = Step::Prepare;
            document.voters.proposer = a.id();
        });
        let removed = decide(&prepare, &[&b], |document| {
            remove(&a)(document);
            document.voters.step = Step::Plain;
        });
        let returned = decide(&prepare, &[&a], |document| {
            document.stamp = prepare.document.next_stamp();
            document.voters.step = Step::Plain;
        });
        assert!(removed.document.replaces(&returned.document));
        assert!(!returned.document.replaces(&removed.document));
        assert_eq!(prepare.verify(returned.clone()).unwrap().document, returned.document);
        assert_eq!(returned.verify(removed.clone()).unwrap().document, removed.document);
        let _ = c;
    }

    /// The next version, with which the node makes itself the only voter.
    fn recover(known: &ProvenDocument, by: &Signer) -> ProvenDocument {
        decide(known, &[by], |document| {
            document.stamp = known.document.stamp.next_recovery(by.id());
            (document.voters.voters, document.voters.step) = (vec![by.id()], Step::Recover);
        })
    }

    #[test]
    fn recovery_prevails_over_the_voters_that_it_has_declared_lost() {
        let ([a, b, c], old) = three();
        let missed = (1..9).fold(old.clone(), |known, version| {
            decide(&known, &[&b, &c], |document| document.settings.version = version)
        });
        let recovered = decide(&recover(&old, &a), &[&a], |document| document.settings.version = 20);
        assert!(
            recovered.document.replaces(&missed.document) && !missed.document.replaces(&recovered.document)
        );
        assert_eq!(missed.verify(recovered.clone()).unwrap().document, recovered.document);
        assert_eq!(missed.document.stamp.common_version(&recovered.document.stamp), 1);
    }

    #[test]
    fn removed_majority_accepts_its_removal_also_without_a_counted_recovery() {
        let ([a, b, c], old) = three();
        let missed = decide(&old, &[&b, &c], |document| document.settings.version = 1);
        let removed = decide(&decide(&old, &[&a], remove(&b)), &[&a], remove(&c));
        assert!(removed.document.stamp < missed.document.stamp);
        assert!(removed.document.replaces(&missed.document) && !missed.document.replaces(&removed.document));
        assert_eq!(missed.verify(removed.clone()).unwrap().document, removed.document);
    }

    #[test]
    fn recovery_by_a_removed_node_or_against_managed_from_is_void() {
        let ([a, b, c], old) = three();
        let managed = decide(&old, &[&b, &c], |document| document.managed_from = vec!["lb2".into()]);
        for (base, honest) in
            [(&old, &decide(&old, &[&b, &c], remove(&a))), (&managed, &managed), (&old, &managed)]
        {
            // It may first decide a version that gives it the right.
            for base in [base.clone(), decide(base, &[&a], |document| document.managed_from.clear())] {
                let forged = recover(&base, &a);
                assert!(
                    honest.document.replaces(&forged.document) && !forged.document.replaces(&honest.document)
                );
                assert_eq!(forged.verify(honest.clone()).unwrap().document, honest.document);
            }
        }
        assert!(recover(&managed, &b).document.replaces(&managed.document));
    }

    #[test]
    fn unlisted_voter_cannot_recover_in_the_name_of_a_listed_node() {
        let ([a, b, c], old) = three();
        let managed = decide(&old, &[&b, &c], |document| document.managed_from = vec!["lb2".into()]);
        let alone = decide(&old, &[&a], |document| document.voters.voters = vec![a.id()]);
        let forged = decide(&alone, &[&a], |document| {
            document.stamp = Stamp { alone: false, ..alone.document.stamp.next_recovery(b.id()) };
        });
        assert_eq!(managed.verify(forged), Err(InvalidDocument::Unproven));
        let known = decide(&managed, &[&b], |_| ());
        assert_eq!(known.verify(decide(&old, &[&a], remove(&b))), Err(InvalidDocument::Unproven));
    }

    #[test]
    fn node_that_was_listed_after_a_split_may_recover() {
        let ([a, b, c], old) = three();
        let managed = decide(&old, &[&b, &c], |document| document.managed_from = vec!["lb2".into()]);
        let recovered =
            recover(&decide(&managed, &[&b], |document| document.managed_from.push("lb1".into())), &a);
        assert!(recovered.document.replaces(&managed.document) && managed.verify(recovered).is_ok());
    }

    #[test]
    fn one_version_cannot_count_as_many_recoveries() {
        let ([a, ..], old) = three();
        let twice = decide(&old, &[&a], |document| document.stamp.version += 2 * RECOVERY_STEP);
        assert_eq!(old.verify(twice), Err(InvalidDocument::Unproven));
    }

    /// Two nodes were separated, and one has removed the other.
    #[test]
    fn removed_node_cannot_undo_its_removal_by_many_changes() {
        let (nodes, mut old) = three();
        let [a, b, c] = &nodes;
        old = decide(&old, &[a, b], remove(c));
        let without_b = decide(&old, &[a], remove(b));
        let mut other = old.clone();
        for version in 1..9 {
            other = decide(&other, &[b], |document| document.settings.version = version);
        }
        assert!(other.document.stamp > without_b.document.stamp);
        assert!(
            without_b.document.replaces(&other.document) && !other.document.replaces(&without_b.document)
        );
        assert_eq!(other.verify(without_b.clone()).unwrap().document, without_b.document);
        assert!(without_b.verify(other).is_err());
    }
}
