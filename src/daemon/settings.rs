//! The cluster settings, which are a part of the cluster document. Each node applies a new version completely, or not at all if it does
//! not fit this node.

mod checker;
pub(super) mod earlier;
mod reader;

use super::background::Background;
use super::cluster_document::Edit;
use super::{CommandResult, releases};
use crate::config::show::Sources;
use crate::config::{self, settle};
use crate::io::cluster::state;
use crate::io::locked;
pub(super) use checker::Checker;
use haclusterd_proto::control::SettingsRequest;
use haclusterd_proto::settings::Settings;
pub use reader::{Edited, Reader};

impl Background {
    /// The present cluster settings, as the text that `haclusterd settings apply` accepts.
    pub(super) fn show_settings(&self) -> CommandResult {
        let document = self.document.newest();
        let text = self.checker().base_text(&document.document)?;
        settle::with_version(&text, document.document.settings.version).map_err(|error| error.to_string())
    }

    /// How an operator's request changes the cluster document, and a description of the change.
    pub(super) fn edit_settings(&self, request: SettingsRequest) -> (String, Edit) {
        let text = match &request {
            SettingsRequest::Show | SettingsRequest::Apply { .. } => "new cluster settings".into(),
            SettingsRequest::Undo { to, .. } => format!("new cluster settings, as in version {to}"),
            SettingsRequest::Add { .. } => format!("VIP added: {}", request.added_addresses().join(", ")),
            SettingsRequest::Set { name, .. } => format!("VIP changed: {name}"),
            SettingsRequest::Remove { name } => format!("VIP removed: {name}"),
        };
        let checker = self.checker();
        (text, Box::new(move |document| checker.change(document, &request).map(Some)))
    }

    /// Like [`Background::show_settings`], as if this change was made.
    pub(super) fn try_settings(&self, request: &SettingsRequest) -> CommandResult {
        let present = &self.document.newest().document;
        let next = self.checker().change(present, request)?;
        let files = locked(&self.control_api.shared_files).clone();
        releases::check_document((present, &next), &files, self.start.identity.node, &self.transport)?;
        let Settings { version, text } = next.settings;
        settle::with_version(&text, version).map_err(|error| error.to_string())
    }

    pub(super) fn checker(&self) -> Checker {
        Checker {
            reader: self.start.reader.clone(),
            file: self.start.file.clone(),
            members: self.directory.addresses().iter().map(std::net::SocketAddr::ip).collect(),
        }
    }

    /// What this node's file and the cluster settings in force say.
    pub(super) fn sources(&self) -> Sources<'_> {
        let settings = self.start.settings.as_ref().map_or("", |settings| &settings.text);
        Sources::new(&self.start.config, &self.start.file, settings)
    }

    /// Makes the configuration again, if a program or a subnet that the host has lacked may be there now.
    pub(super) fn look_for_missing_parts(&mut self) {
        let config = &self.start.config;
        // A keepalived.conf would be read again, with edits that wait for a reload.
        if config.lacks.len() > config.withheld.len()
            && !self.start.file.is_empty()
            && let Ok((config, _)) = self.start.reader.parse(&self.start.file, self.start.settings.as_ref())
            && config.lacks != self.start.config.lacks
        {
            self.apply_config(config.after(&self.start.config));
        }
    }

    /// Applies the settings of the newest cluster document, unless this node already uses them. Returns true if it has.
    pub(super) fn apply_settings(&mut self) -> bool {
        let settings = self.document.newest().document.settings.clone();
        let version = settings.version;
        let used = Some(&settings).filter(|settings| settings.version > 0);
        // After a split, other settings can have the same version.
        if self.refused_settings.as_ref() == Some(&settings) {
            return false;
        }
        self.refused_settings = None;
        self.control_api.refused_settings.store(None);
        if used == self.start.settings.as_ref() {
            return false;
        }
        match self.start.reader.parse(&self.start.file, used) {
            Ok((config, _)) => {
                let stored = settings.clone();
                self.writer.store("the cluster settings", move |dir| state::store_settings(dir, &stored));
                self.start.settings = Some(settings).filter(|settings| settings.version > 0);
                self.apply_config(config.after(&self.start.config));
                let text = format!("version {version} of the cluster settings is in force");
                tracing::info!("{text}");
                self.control_api.events.note(false, &text);
                true
            }
            Err(error) => {
                let text = if config::is_readable(&settings) {
                    format!(
                        "version {version} of the cluster settings does not fit this node, which keeps its old \
                         version; correct the configuration file, then run `haclusterd reload`: {error}"
                    )
                } else {
                    format!(
                        "this release cannot read version {version} of the cluster settings, so this node keeps an \
                         older version; upgrade it, or run `haclusterd settings undo`: {error}"
                    )
                };
                self.refused_settings = Some(settings);
                let first_mistake = text.lines().next().unwrap_or_default().to_owned();
                self.control_api.refused_settings.store(Some(first_mistake.into()));
                tracing::error!("{text}");
                self.control_api.events.note(true, &text);
                false
            }
        }
    }
}
