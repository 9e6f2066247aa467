//! Members with other releases: a new feature waits until all of them have its level.

use crate::config::Config;
use crate::config::settings::level::{self, Need};
use crate::io::cluster::quic::Transport;
use crate::release::VERSION;
use haclusterd_proto::NodeId;
use haclusterd_proto::document::Document;
use haclusterd_proto::settings::Settings;

/// Refuses a change after which the cluster would need a level that a member may lack. `present` and `next`: what the
/// cluster needs before and after the change.
pub(in crate::daemon) fn check_change(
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
pub(in crate::daemon) fn check_document(
    (present, next): (&Document, &Document),
    of_files: &str,
    me: NodeId,
    transport: &Transport,
) -> Result<(), String> {
    check_change((&need(present, of_files), &level::of_document(next)), next, me, transport)
}

/// For example `cluster.zones needs level 7, as in haclusterd 0.8.0,`.
pub(in crate::daemon) fn describe(need: &Need) -> String {
    format!("{} needs level {}, as in haclusterd {VERSION},", need.feature, need.level)
}

/// The shared tables of the file, from which the level of the cluster follows. Empty if there are cluster settings.
pub(in crate::daemon) fn shared_files(config: &Config, settings: Option<&Settings>) -> String {
    if settings.is_some() { String::new() } else { config.shared_toml() }
}

/// The level that the cluster requires. `of_files`: see [`shared_files`].
pub(in crate::daemon) fn need(document: &Document, of_files: &str) -> Need {
    level::of_document(document).max(level::of_settings(of_files))
}
