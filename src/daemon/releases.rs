//! Members with other releases: a new feature waits until all of them have its level, and `status` names each one with
//! which this node cannot work.

use super::control_api::ControlApi;
use crate::config::level::{self, Need};
use crate::io::cluster::quic::Transport;
use crate::io::cluster::unreadable::Part;
use crate::io::locked;
use crate::release::VERSION;
use haclusterd_proto::NodeId;
use haclusterd_proto::control::Snapshot;
use haclusterd_proto::document::Document;

/// Refuses a change after which the cluster would need a level that a member may lack. `present` and `next`: what the
/// cluster needs before and after the change.
pub(super) fn check_change(
    (present, next): (&Need, &Need),
    document: &Document,
    me: NodeId,
    transport: &Transport,
) -> Result<(), String> {
    if next.level <= present.level {
        return Ok(());
    }
    let (mut older, mut absent) = (Vec::new(), Vec::new());
    for member in document.members.iter().filter(|member| member.node() != me) {
        match transport.level(member.node()) {
            Some(level) if level >= next.level => {}
            Some(_) => older.push(member.name.as_str()),
            None => absent.push(member.name.as_str()),
        }
    }
    let mut remedies = Vec::new();
    if !older.is_empty() {
        remedies.push(format!("upgrade {}", older.join(", ")));
    }
    if !absent.is_empty() {
        remedies.push(format!("start or remove {} (not connected)", absent.join(", ")));
    }
    if remedies.is_empty() {
        return Ok(());
    }
    Err(format!("{} on all members: {}", describe(next), remedies.join("; ")))
}

/// Like [`check_change`], for the next version of the cluster document. `of_files`: see [`need`].
pub(super) fn check_document(
    (present, next): (&Document, &Document),
    of_files: &str,
    me: NodeId,
    transport: &Transport,
) -> Result<(), String> {
    check_change((&need(present, of_files), &level::of_document(next)), next, me, transport)
}

/// For example `cluster.zones needs level 3, as in haclusterd 0.3.0,`.
pub(super) fn describe(need: &Need) -> String {
    format!("{} needs level {}, as in haclusterd {VERSION},", need.feature, need.level)
}

/// What the cluster needs. `of_files`: the shared part of the configuration files, or nothing if there are cluster settings.
pub(super) fn need(document: &Document, of_files: &str) -> Need {
    level::of_document(document).max(level::of_settings(of_files))
}

impl ControlApi {
    /// Adds the levels, and a warning for each node with which this one cannot work.
    pub(super) fn add_releases(&self, snapshot: &mut Snapshot) {
        let document = &self.document.newest().document;
        let need = need(document, &locked(&self.shared_files));
        snapshot.cluster.level = need.level;
        for member in &mut snapshot.members {
            let Ok(node) = member.id.parse() else { continue };
            member.level = if member.is_self { Some(level::own()) } else { self.transport.level(node) };
            member.unreadable = member.level.is_some() && self.unreadable.of(node).is_some();
        }
        for member in &document.members {
            let (node, name) = (member.node(), &member.name);
            let Some(level) = self.transport.level(node) else { continue };
            if level < need.level {
                snapshot.warnings.push(format!(
                    "{} but {name} has level {level}: upgrade {name}, or run `haclusterd settings undo`",
                    describe(&need)
                ));
            }
            let what = match self.unreadable.of(node) {
                Some(Part::Messages) => "messages",
                Some(Part::Record) => "member record",
                None => continue,
            };
            snapshot.warnings.push(format!(
                "this node cannot read the {what} of {name}, so a failover may be late or fail: install the same \
                 release on both nodes; this one has haclusterd {VERSION}"
            ));
        }
        for (node, name) in self.identity.members.awaited() {
            let address =
                self.directory.address_of(node).map(|at| format!(" at {}", at.ip())).unwrap_or_default();
            snapshot.warnings.push(format!(
                "node {name}{address} has not arrived since the upgrade from haclusterd 7d0ca8e, which cannot talk to \
                 this release: upgrade and start it; if it is lost for good, run `haclusterd remove {name}`"
            ));
        }
    }
}
