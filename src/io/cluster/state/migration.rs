//! Migrates a state directory of release 0.1.0. Its files stay as they are.
//!
//! The node gets a draft of the cluster document: the old voter set and settings, and itself as the only member. That is
//! enough to own VIPs, because a node's ID is the hash of its key. `daemon::cluster::cluster_document` completes the draft.

use super::ca_files::{CA_KEY, Certificates, ISSUER, Issuer, VOTERS};
use super::{CLUSTER, HISTORY, SETTINGS, StateError, StoredCluster, exists, format, side_files, tokens};
use crate::io::cluster::identity::store::StateDir;
use haclusterd_proto::NodeId;
use haclusterd_proto::document::{Document, ProvenDocument, Stamp};
use haclusterd_proto::settings::Settings;
use haclusterd_proto::token::TokenRecord;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;

pub(super) const RECORD: &str = "migration.json";
/// Takes the place of `settings.json`, which 0.1.0 needs in its own format.
const SETTINGS_IN_USE: &str = "settings-in-use.json";
/// The files that only a migrated directory has.
pub(super) const FILES: [&str; 5] = [VOTERS, ISSUER, CA_KEY, RECORD, SETTINGS_IN_USE];

/// What was migrated. If the old files have more, 0.1.0 has run again and changed the cluster.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Record {
    voters_version: u64,
    settings_version: u64,
    tokens: Vec<TokenRecord>,
    /// The nodes that `issuer.json` names. Only 0.1.0 writes that file, so a new one has joined during a rollback.
    /// `peers.json` cannot show this: it may also have nodes that have left a later release's cluster.
    joined: Vec<NodeId>,
    /// The other nodes of the old cluster that are not in the cluster document yet, with their names or short IDs.
    awaited: Vec<(NodeId, String)>,
}

/// What the next start must write.
#[derive(Debug, Default)]
pub(crate) struct Migration {
    /// The draft that replaces the cluster document. `None`: the present one stays.
    pub draft: Option<StoredCluster>,
    /// Why the join tokens cannot be migrated.
    lost_tokens: Option<StateError>,
    /// The draft replaces the result of an earlier migration.
    is_repeated: bool,
    /// The nodes that the draft awaits, as an operator knows them: by name or short ID, and by address.
    others: Vec<String>,
    /// The join tokens that the cluster document lacks.
    pub tokens: Vec<TokenRecord>,
    record: Record,
}

impl Migration {
    /// Reads the old files, and changes nothing. `None`: there is nothing to migrate.
    ///
    /// # Errors
    /// If the node has no cluster document yet, and an old file that it needs cannot be read.
    pub(crate) fn find(dir: &Path) -> Result<Option<Migration>, StateError> {
        let has_document = exists(dir, CLUSTER);
        if has_document && !exists(dir, VOTERS) {
            return Ok(None);
        }
        let draft = match draft(dir) {
            Ok(Some(draft)) => draft,
            Err(error) if !has_document && !exists(dir, RECORD) => return Err(error),
            _ => return Ok(None),
        };
        let (issuer, lost_tokens) =
            Issuer::load(dir).map_or_else(|error| (Issuer::default(), Some(error)), |issuer| (issuer, None));
        let record = Record::new(dir, &draft, &issuer);
        let is_outdated = match Record::load(dir) {
            Some(old)
                if record.voters_version <= old.voters_version
                    && record.settings_version <= old.settings_version =>
            {
                let tokens: Vec<_> =
                    record.tokens.iter().filter(|token| !old.tokens.contains(token)).cloned().collect();
                let new: Vec<_> =
                    issuer.names.into_iter().filter(|(node, _)| !old.joined.contains(node)).collect();
                let has_changed = !tokens.is_empty() || !new.is_empty();
                let awaited = [old.awaited, new].concat();
                let record = Record { tokens: record.tokens, joined: record.joined, awaited, ..old };
                return Ok(has_changed.then_some(Migration { tokens, record, ..Migration::default() }));
            }
            Some(_) => true,
            // The record is written last.
            None => !has_document,
        };
        if !is_outdated {
            return Ok(Some(Migration { record, ..Migration::default() }));
        }
        let draft = Some(StoredCluster::new(ProvenDocument::first(draft), 0));
        let (is_repeated, others) = (has_document, record.describe_awaited(dir));
        Ok(Some(Migration { draft, lost_tokens, is_repeated, others, tokens: record.tokens.clone(), record }))
    }

    /// What an operator must know about it.
    #[must_use]
    pub(crate) fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.draft.is_some() {
            let mut text = "the state directory is from haclusterd 0.1.0: the start migrates it, and keeps the old files".to_owned();
            if !self.others.is_empty() {
                text += "; nodes of that release cannot talk to later ones, so upgrade all nodes together";
            }
            warnings.push(text);
        }
        if !self.others.is_empty() {
            warnings.push(format!(
                "after the upgrade, `haclusterd status` warns until these nodes have arrived: {}; if one no longer exists, \
                 run `haclusterd remove NAME` then",
                self.others.join(", ")
            ));
        }
        if self.is_repeated {
            warnings.push(
                "0.1.0 has changed the cluster since an earlier upgrade, and a node that has not run 0.1.0 since then \
                 can undo these changes: keep such a node stopped, run `haclusterd reset` on it, and join it again"
                    .into(),
            );
        }
        let lost = |error| format!("{error}; its join tokens are not migrated, so create new ones");
        warnings.extend(self.lost_tokens.as_ref().map(lost));
        warnings
    }

    /// Writes the new files. If that is interrupted, the next start does it again.
    pub(crate) fn apply(&self, dir: &Path) -> Result<(), StateError> {
        let state = StateDir::lock(dir)?;
        if !self.tokens.is_empty() {
            tokens::add(&state, &self.tokens)?;
        }
        if let Some(draft) = &self.draft {
            for name in [CLUSTER, HISTORY, SETTINGS_IN_USE].into_iter().filter(|name| exists(dir, name)) {
                let path = dir.join(name);
                format::set_aside(&path, "before-rollback")
                    .map_err(|error| format::unreadable(&path, error))?;
            }
            super::keep_cluster(&state, draft)?;
        }
        side_files::replace(&state, RECORD, &format::json(&self.record))
    }
}

impl Record {
    fn new(dir: &Path, draft: &Document, issuer: &Issuer) -> Record {
        let peers = super::load_peers(dir).into_iter().map(|(node, _)| node);
        let others = peers.chain(draft.voters.voters.iter().copied()).filter(|node| draft.lacks(*node));
        let name = |node| (node, issuer.names.get(&node).cloned().unwrap_or_else(|| node.short()));
        Record {
            voters_version: draft.voters.version,
            settings_version: draft.settings.version,
            awaited: others.map(name).collect::<BTreeMap<_, _>>().into_iter().collect(),
            tokens: issuer.tokens.clone(),
            joined: issuer.names.keys().copied().collect(),
        }
    }

    fn describe_awaited(&self, dir: &Path) -> Vec<String> {
        let addresses: BTreeMap<_, _> = super::load_peers(dir).into_iter().collect();
        let describe = |(node, name): &(NodeId, String)| {
            addresses.get(node).map_or_else(|| name.clone(), |address| format!("{name} at {}", address.ip()))
        };
        self.awaited.iter().map(describe).collect()
    }

    fn load(dir: &Path) -> Option<Record> {
        format::load(&dir.join(RECORD)).ok().flatten()
    }
}

/// The draft that the old files describe. `None`: this is not a directory of 0.1.0.
fn draft(dir: &Path) -> Result<Option<Document>, StateError> {
    let Some(certificates) = Certificates::load(dir)? else { return Ok(None) };
    let voters = certificates.voters(dir)?.ok_or_else(|| StateError::NeverRan(dir.join(VOTERS)))?;
    let settings = certificates.settings(dir).map_err(|error| match error {
        StateError::Unreadable { path, what } => StateError::DamagedOldSettings { path, what },
        other => other,
    })?;
    let first = Document::first(voters.cluster, certificates.member);
    let mut draft = Document { stamp: Stamp::default(), voters, settings, changes: Vec::new(), ..first };
    draft.members.retain(|member| !draft.voters.removed.contains(&member.node()));
    if !draft.is_sound() {
        return Err(format::unreadable(&dir.join(VOTERS), "it contradicts itself"));
    }
    Ok(Some(draft))
}

/// The nodes of the old cluster that no decided version of the cluster document has had yet, with their names or short IDs.
#[must_use]
pub(crate) fn load_awaited(dir: &Path) -> Vec<(NodeId, String)> {
    Record::load(dir).unwrap_or_default().awaited
}

/// Stores what [`load_awaited`] returns.
pub(crate) fn store_awaited(dir: &Path, awaited: Vec<(NodeId, String)>) -> Result<(), StateError> {
    let state = StateDir::lock(dir)?;
    let Some(record) = Record::load(dir) else { return Ok(()) };
    side_files::replace(&state, RECORD, &format::json(&Record { awaited, ..record }))
}

/// The name of the file with the cluster settings that this node uses.
pub(super) fn settings_file(dir: &Path) -> &'static str {
    // If 0.1.1 has run since the migration, it has written `settings.json`.
    let is_new = || matches!(format::load::<Settings>(&dir.join(SETTINGS)), Ok(Some(_)));
    if exists(dir, VOTERS) && !is_new() { SETTINGS_IN_USE } else { SETTINGS }
}
