//! The last versions of the cluster settings, for `haclusterd settings history` and `undo`. The cluster document only has the present one, so
//! each node stores those that it has seen.

use crate::daemon::cluster::remote::Remote;
use crate::daemon::handles::Handles;
use crate::io::cluster::state::{self, StateError};
use crate::io::sys::clock;
use futures::future::join_all;
use haclusterd_proto::control::{Request, Response, SettingsVersion};
use haclusterd_proto::document::{Change, Document};
use siphasher::sip::SipHasher13;
use std::collections::BTreeMap;
use std::path::Path;

const MAX_VERSIONS: usize = 32;
/// Maximum length of all texts together, in bytes: enough for two of the longest ones.
const MAX_BYTES: usize = 400 * 1024;

/// Stores the document's settings if they are new. `of_file`: the VIPs and timers of this node's file, if it has used them until now.
pub(in crate::daemon) fn record(
    dir: &Path,
    document: &Document,
    of_file: Option<String>,
) -> Result<(), StateError> {
    let (version, text) = (document.settings.version, document.settings.text.clone());
    let mut history = state::load_history(dir);
    if version == 0 || history.last().is_some_and(|(_, last)| last.version == version && last.text == text) {
        return Ok(());
    }
    // Versions that were lost after a split have numbers that now mean other texts.
    history.retain(|(stamp, old)| {
        old.version == 0 || old.version < version && stamp.common_version(&document.stamp) >= stamp.version
    });
    let first = of_file.filter(|_| history.is_empty()).map(|text| SettingsVersion {
        version: 0,
        unix_ms: None,
        by: String::new(),
        change: "as in the configuration files".into(),
        text,
    });
    let change = document.changes.iter().rfind(|change| changes_settings(change));
    let (by, change) = change.map(|change| (change.by.clone(), change.text.clone())).unwrap_or_default();
    let new = SettingsVersion { version, unix_ms: Some(clock::wall_ms()), by, change, text };
    history.extend(first.into_iter().chain([new]).map(|one| (document.stamp.clone(), one)));
    while history.len() > MAX_VERSIONS
        || history.iter().map(|(_, one)| one.text.len()).sum::<usize>() > MAX_BYTES
    {
        history.remove(0);
    }
    state::store_history(dir, &history)
}

/// A stored document can have changes from before their IDs were marked. Those are recognized by their words.
fn changes_settings(change: &Change) -> bool {
    change.is_of_settings()
        || change.text.starts_with("new cluster settings")
        || change.text.starts_with("VIP ")
}

/// Notes that a command has left the settings as they were. A script that then runs `undo` means that command, not an older change.
pub(in crate::daemon) async fn note_unchanged(node: &Handles) {
    let digest = digest_of_present(node);
    node.writer.store("that the settings are unchanged", move |dir| state::store_unchanged(dir, digest));
    node.writer.flush().await;
}

/// Whether [`note_unchanged`] was called for the present version.
pub(in crate::daemon) fn was_unchanged(node: &Handles) -> bool {
    state::load_unchanged(&node.state_dir) == Some(digest_of_present(node))
}

/// After a split or in another cluster, a version's number alone can mean other settings.
fn digest_of_present(node: &Handles) -> u64 {
    let settings = &node.document.newest().document.settings;
    SipHasher13::new().hash(format!("{}\n{}", settings.version, settings.text).as_bytes())
}

/// The versions that this node has stored.
pub(in crate::daemon) fn own(node: &Handles) -> Vec<SettingsVersion> {
    state::load_history(&node.state_dir).into_iter().map(|(_, version)| version).collect()
}

/// The stored versions, and those that only other nodes have.
/// Only nodes that may change the settings anyway are believed.
pub(in crate::daemon) async fn completed(node: &Handles, remote: &Remote) -> Vec<SettingsVersion> {
    let document = &node.document.newest().document;
    let present = document.settings.version;
    let wanted = present.saturating_sub(MAX_VERSIONS as u64 - 1)..=present;
    let mut all: BTreeMap<u64, SettingsVersion> =
        own(node).into_iter().map(|one| (one.version, one)).collect();
    if present > 0 && wanted.clone().any(|version| !all.contains_key(&version)) {
        let managers = document.members.iter().filter(|member| document.may_manage(member.node()));
        for response in
            join_all(managers.take(8).map(|member| remote.ask(&member.name, Request::History))).await
        {
            let Response::History(theirs) = response else { continue };
            for one in theirs {
                all.entry(one.version).or_insert(one);
            }
        }
    }
    all.into_values().filter(|one| wanted.contains(&one.version)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use haclusterd_proto::document::Member;
    use haclusterd_proto::key::PublicKey;
    use haclusterd_proto::{ClusterId, Role};

    #[test]
    fn version_names_the_change_that_made_it() {
        let dir = crate::test_support::safe_dir();
        let member = Member { key: PublicKey::UNKNOWN, name: "lb1".into(), role: Role::Member, state_id: 0 };
        let mut document = Document::first(ClusterId([1; 16]), member);
        for (id, by, text) in [
            (Change::settings_id(0), "lb2", "any wording"),
            // Changes by 0.1.1.
            (1, "lb3", "VIP added: 10.0.0.9/24"),
            (2, "lb2", "VIP removed: web"),
            (3, "lb3", "new cluster settings, as in version 1"),
            (Change::settings_id(u64::MAX), "lb2", "other wording"),
        ] {
            document.settings.version += 1;
            document.note(id, by, text);
            document.note(u64::MAX, "lb1", "the voters are lb1");
            record(dir.path(), &document, None).unwrap();
            let (_, last) = state::load_history(dir.path()).pop().unwrap();
            assert_eq!((last.by.as_str(), last.change.as_str()), (by, text));
        }
    }
}
