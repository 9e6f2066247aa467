//! Operators' requests to show, try and change the cluster settings.

use super::checker::Checker;
use super::trial::{Caution, Trial};
use crate::config::ParsedSettings;
use crate::config::settings::{level, settle};
use crate::daemon::cluster::releases;
use crate::daemon::core::queues::{CommandResult, NO_ANSWER, ToCore};
use crate::daemon::handles::Handles;
use haclusterd_proto::control::SettingsRequest;
use haclusterd_proto::settings::Settings;

/// The present cluster settings, as the text that `haclusterd settings apply` accepts.
pub(in crate::daemon) fn show(node: &Handles, checker: &Checker) -> CommandResult {
    let document = node.document.newest();
    let text = checker.base_text(&document.document)?;
    settle::with_version(&text, document.document.settings.version)
}

/// The cluster as it is, to judge a change.
pub(in crate::daemon) async fn trial(node: &Handles, caution: Caution) -> Result<Trial, String> {
    let (snapshot, _) = node.core.ask(ToCore::Snapshot).await.ok_or(NO_ANSWER)?;
    Ok(Trial::new(snapshot, caution))
}

/// Returns once the voters have decided the change, if it is one.
pub(in crate::daemon) async fn change(
    node: &Handles,
    checker: Checker,
    request: SettingsRequest,
    caution: Caution,
) -> Result<(), String> {
    let trial = trial(node, caution).await?;
    let text = match &request {
        SettingsRequest::Show | SettingsRequest::Apply { .. } | SettingsRequest::Overwrite { .. } => format!(
            "new cluster settings: {}",
            summary(node, &checker, &request).unwrap_or("replaced".into())
        ),
        SettingsRequest::Undo { to, .. } => format!("new cluster settings, as in version {to}"),
        SettingsRequest::Add { .. } => format!("VIP added: {}", request.added_addresses().join(", ")),
        SettingsRequest::Set { name, .. } => {
            let summary = summary(node, &checker, &request).unwrap_or_default();
            format!("VIP changed: {}", summary.strip_prefix("vip ").unwrap_or(name))
        }
        SettingsRequest::Remove { name } => format!("VIP removed: {name}"),
    };
    node.document
        .change_settings(
            text,
            Box::new(move |document| {
                let (next, _) = checker.change(document, &request, &trial)?;
                Ok((next != *document).then_some(next))
            }),
        )
        .await
}

/// What the request changes in the newest settings that this node has. `None`: it does not fit them.
fn summary(node: &Handles, checker: &Checker, request: &SettingsRequest) -> Option<String> {
    let present = &node.document.newest().document;
    let next = checker.unchecked_text(present, request).ok()?;
    let base = checker.base_text(present).ok()?;

    let before = ParsedSettings::of_text(&base).ok()?;
    let after = ParsedSettings::of_text(&next).ok()?;
    Some(settle::summary(&before, &after))
}

/// Like [`show`], as if this change was made. A comment for each warning comes first.
pub(in crate::daemon) async fn dry_run(
    node: &Handles,
    checker: &Checker,
    request: &SettingsRequest,
    caution: Caution,
) -> CommandResult {
    let trial = trial(node, caution).await?;
    let present = &node.document.newest().document;
    let (next, warnings) = checker.change(present, request, &trial)?;
    let levels = (&node.document.required_level(present), &level::of_document(&next));
    releases::check_change(levels, &next, node.identity.node, &node.transport)?;
    let Settings { version, text } = next.settings;
    let comments: String = warnings.iter().map(|text| format!("# warning: {text}\n")).collect();
    Ok(comments + &settle::with_version(&text, version)?)
}
