//! The cluster settings, which are a part of the cluster document. Each node applies a new version completely, or not at all if it does
//! not fit this node.

use super::CommandResult;
use super::background::Background;
use super::cluster_document::{Edit, is_short_enough};
use crate::config::{Address, Config, Source, Vip, settle};
use crate::engine::membership;
use crate::io::state;
use haclusterd_proto::control::SettingsRequest;
use haclusterd_proto::document::Document;
use haclusterd_proto::settings::Settings;
use std::net::IpAddr;

/// What is needed to check new settings on this node.
#[derive(Clone)]
struct Checker {
    source: Source,
    /// Text of this node's configuration file.
    file: String,
    /// The members' own addresses.
    members: Vec<IpAddr>,
}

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
            SettingsRequest::Add { section } => {
                let addresses = section.split('"').filter(|part| part.contains('/'));
                format!("VIP added: {}", addresses.collect::<Vec<_>>().join(", "))
            }
            SettingsRequest::Remove { name } => format!("VIP removed: {name}"),
        };
        let checker = self.checker();
        (text, Box::new(move |document| checker.change(document, &request).map(Some)))
    }

    /// Like [`Background::show_settings`], as if this change was made.
    pub(super) fn try_settings(&self, request: &SettingsRequest) -> CommandResult {
        let Settings { version, text } =
            self.checker().change(&self.document.newest().document, request)?.settings;
        settle::with_version(&text, version).map_err(|error| error.to_string())
    }

    fn checker(&self) -> Checker {
        Checker {
            source: self.start.options.config.clone(),
            file: self.start.file.clone(),
            members: self.directory.addresses().iter().map(std::net::SocketAddr::ip).collect(),
        }
    }

    /// Applies the settings of the newest cluster document, unless this node already uses them.
    pub(super) fn apply_settings(&mut self) {
        let settings = self.document.newest().document.settings.clone();
        let version = settings.version;
        let used = Some(&settings).filter(|settings| settings.version > 0);
        // After a split, other settings can have the same version.
        if used == self.start.settings.as_ref() || self.refused_settings.as_ref() == Some(&settings) {
            return;
        }
        let parsed = self.start.parse(&self.start.file, used).map_err(|error| error.to_string());
        let result = parsed.and_then(|(config, _)| {
            state::store_settings(&self.start.options.state_dir, &settings)
                .map_err(|error| error.to_string())?;
            Ok(config)
        });
        match result {
            Ok(config) => {
                self.start.settings = Some(settings).filter(|settings| settings.version > 0);
                self.apply_config(config.after(&self.start.config));
                let text = format!("version {version} of the cluster settings is in force");
                tracing::info!("{text}");
                self.control_api.events.note(false, &text);
            }
            Err(error) => {
                self.refused_settings = Some(settings);
                let text = format!(
                    "version {version} of the cluster settings does not fit this node, which keeps its old \
                     version; correct the configuration file, then run `haclusterd reload`: {error}"
                );
                tracing::error!("{text}");
                self.control_api.events.note(true, &text);
            }
        }
    }
}

/// Whether [`Background::edit_settings`] has made this description of a change.
pub(super) fn is_change(text: &str) -> bool {
    text.starts_with("new cluster settings") || text.starts_with("VIP ")
}

impl Checker {
    /// This node's configuration, as it would be with these cluster settings.
    fn config(&self, settings: Option<&Settings>) -> Result<Config, String> {
        self.source.parse(&self.file, settings).map(|(config, _)| config).map_err(|error| error.to_string())
    }

    /// The text of the present settings. If the cluster has none yet, they are made from this node's configuration.
    fn base_text(&self, document: &Document) -> Result<String, String> {
        match document.settings.version {
            0 => Ok(self.config(None)?.shared_toml()),
            _ => Ok(document.settings.text.clone()),
        }
    }

    /// The document with changed settings.
    fn change(&self, document: &Document, request: &SettingsRequest) -> Result<Document, String> {
        let version = document.settings.version;
        let base = self.base_text(document)?;
        let config = self.config(Some(&document.settings).filter(|settings| settings.version > 0))?;
        let text = match request {
            SettingsRequest::Show => base,
            SettingsRequest::Undo { from, .. } if *from != version => {
                return Err("the settings have changed meanwhile; see `haclusterd settings history`".into());
            }
            SettingsRequest::Undo { text, .. } => text.clone(),
            SettingsRequest::Apply { text } => checked_text(text, version)?,
            SettingsRequest::Add { section } => base + section,
            SettingsRequest::Remove { name } => remove_vip(&base, &config, name)?,
        };
        let settings = Settings { version: version + 1, text };
        let new = self.config(Some(&settings))?;
        let managed_from = new.cluster.managed_from.clone();
        if let Some(name) = managed_from.iter().find(|name| document.named(name).is_none()) {
            return Err(format!("cluster.managed_from: there is no member {name}"));
        }
        let next = membership::set_settings(document, settings.text, managed_from);
        if let Some(ip) = new.vips.iter().flat_map(Vip::ips).find(|ip| self.members.contains(ip)) {
            return Err(format!("{ip} is a member's own address; choose another address for the VIP"));
        }
        if matches!(request, SettingsRequest::Apply { .. }) && new.vips.is_empty() && !config.vips.is_empty()
        {
            return Err(
                "settings without any [[vip]] would remove every VIP; if you want that, run `haclusterd vip \
                 remove` for each"
                    .into(),
            );
        }
        if !is_short_enough(&next) {
            return Err("the cluster settings are too long to send to other nodes; shorten them".into());
        }
        Ok(next)
    }
}

/// Checks that an edited text is based on the present `version`, so that nobody undoes a change without having seen it.
/// Returns the text without its version line.
fn checked_text(text: &str, version: u64) -> Result<String, String> {
    let (from, text) = settle::without_version(text).map_err(|error| error.to_string())?;
    match from {
        Some(from) if from == version => Ok(text),
        None if version == 0 => Ok(text),
        Some(from) => Err(format!(
            "the text was made from version {from}, but the cluster now has version {version}: start again \
             with `haclusterd settings show`"
        )),
        None => Err(format!(
            "the text does not say from which version it was made: start with `haclusterd settings show`, \
             whose first line is version = {version}"
        )),
    }
}

/// The settings without the VIP of this name or address.
fn remove_vip(text: &str, config: &Config, name: &str) -> Result<String, String> {
    let is = |address: &Address| address.net.to_string() == name || address.ip().to_string() == name;
    let at = config.vips.iter().position(|vip| vip.name == name || vip.all().any(is));
    let at = at.ok_or_else(|| {
        let all: Vec<&str> = config.vips.iter().map(|vip| vip.name.as_str()).collect();
        format!("there is no VIP {name}; the VIPs are: {}", all.join(", "))
    })?;
    settle::without_vip(text, at).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_must_be_based_on_the_present_version() {
        assert_eq!(checked_text("[cluster]\n", 0).unwrap(), "[cluster]\n");
        assert!(checked_text("[cluster]\n", 2).unwrap_err().contains("version = 2"));
        assert!(checked_text("version = 1\n[cluster]\n", 2).unwrap_err().contains("made from version 1"));
        assert!(checked_text("version = 2\n[cluster]\n", 2).unwrap().ends_with("[cluster]\n"));
    }
}
