//! Operators' requests to show, try and change the cluster settings.

use super::checker::Checker;
use crate::config::{level, settle};
use crate::daemon::cluster_document::ClusterDocument;
use crate::daemon::handles::Handles;
use crate::daemon::queues::CommandResult;
use crate::daemon::releases;
use haclusterd_proto::control::SettingsRequest;
use haclusterd_proto::settings::Settings;

/// The present cluster settings, as the text that `haclusterd settings apply` accepts.
pub(in crate::daemon) fn show(node: &Handles, checker: &Checker) -> CommandResult {
    let document = node.document.newest();
    let text = checker.base_text(&document.document)?;
    settle::with_version(&text, document.document.settings.version).map_err(|error| error.to_string())
}

/// Returns once the voters have decided the change.
pub(in crate::daemon) async fn change(
    document: ClusterDocument,
    checker: Checker,
    request: SettingsRequest,
) -> Result<(), String> {
    let text = match &request {
        SettingsRequest::Show | SettingsRequest::Apply { .. } => "new cluster settings".into(),
        SettingsRequest::Undo { to, .. } => format!("new cluster settings, as in version {to}"),
        SettingsRequest::Add { .. } => format!("VIP added: {}", request.added_addresses().join(", ")),
        SettingsRequest::Set { name, .. } => format!("VIP changed: {name}"),
        SettingsRequest::Remove { name } => format!("VIP removed: {name}"),
    };
    document
        .change_settings(text, Box::new(move |document| checker.change(document, &request).map(Some)))
        .await
}

/// Like [`show`], as if this change was made.
pub(in crate::daemon) fn dry_run(
    node: &Handles,
    checker: &Checker,
    request: &SettingsRequest,
) -> CommandResult {
    let present = &node.document.newest().document;
    let next = checker.change(present, request)?;
    let levels = (&node.document.required_level(present), &level::of_document(&next));
    releases::check_change(levels, &next, node.identity.node, &node.transport)?;
    let Settings { version, text } = next.settings;
    settle::with_version(&text, version).map_err(|error| error.to_string())
}
