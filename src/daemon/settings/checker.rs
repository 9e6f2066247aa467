//! Makes the next version of the cluster settings from an operator's request or an edited file, and checks it on this node.

use super::earlier;
use super::reader::Reader;
use super::trial::Trial;
use crate::config::edit::Edit;
use crate::config::{Address, Config, Vip, key, settle};
use crate::daemon::cluster::cluster_document::messages::is_short_enough;
use crate::engine::membership;
use crate::io::sys::local;
use haclusterd_proto::Role;
use haclusterd_proto::control::SettingsRequest;
use haclusterd_proto::document::Document;
use haclusterd_proto::settings::Settings;
use std::net::IpAddr;

/// What is needed to check new settings on this node.
#[derive(Clone)]
pub(in crate::daemon) struct Checker {
    pub reader: Reader,
    /// Text of this node's configuration file.
    pub file: String,
    /// The members' own addresses.
    pub members: Vec<IpAddr>,
}

impl Checker {
    /// This node's configuration, as it would be with these cluster settings.
    fn config(&self, settings: Option<&Settings>) -> Result<Config, String> {
        self.reader.parse(&self.file, settings).map(|(config, _)| config).map_err(|error| error.to_string())
    }

    /// The text of the present settings. If the cluster has none yet, they are made from this node's configuration.
    pub fn base_text(&self, document: &Document) -> Result<String, String> {
        match document.settings.version {
            0 => Ok(self.config(None)?.shared_toml()),
            _ => Ok(document.settings.text.clone()),
        }
    }

    /// The document with changed settings, and the warnings that the change causes.
    pub fn change(
        &self,
        document: &Document,
        request: &SettingsRequest,
        trial: &Trial,
    ) -> Result<(Document, Vec<String>), String> {
        let version = document.settings.version;
        let base = self.base_text(document)?;
        let present = self.present(document);
        let text = match request {
            SettingsRequest::Show => base,
            SettingsRequest::Undo { from, .. } if *from != version => {
                return Err("the settings have changed meanwhile; see `haclusterd settings history`".into());
            }
            SettingsRequest::Undo { text, .. } => text.clone(),
            SettingsRequest::Apply { text } => settle::in_plain_spelling(&checked_text(
                &settle::without_replaced_timers(&base, &settle::with_kept_tables(&base, text)),
                version,
                earlier::is_made_by_init(&document.settings),
            )?),
            SettingsRequest::Add { section } => base + section,
            SettingsRequest::Set { name, keys, clear } => {
                set_vip(&base, &present.clone()?, name, keys, clear)?
            }
            SettingsRequest::Remove { name } => {
                let at = find_vip(&present.clone()?, name)?;
                settle::without_vip(&base, at).map_err(|error| error.to_string())?
            }
        };
        if !matches!(request, SettingsRequest::Undo { .. }) {
            earlier::refuse_new_programs(&document.settings.text, &text)?;
        }
        let (next, new) = self.with_settings(document, text)?;
        if !matches!(request, SettingsRequest::Undo { .. }) {
            check_node_names(&new, present.as_ref().ok(), document)?;
        }
        let had_no_vip = present.as_ref().is_ok_and(|config| config.vips.is_empty());
        if matches!(request, SettingsRequest::Apply { .. }) && new.vips.is_empty() && !had_no_vip {
            return Err(
                "settings without any [[vip]] would remove every VIP; if you want that, run `haclusterd vip \
                 remove` for each"
                    .into(),
            );
        }
        let mut warnings = trial.judge(&new, [&document.settings.text, &next.settings.text])?;
        let known = present.map(|config| self.remarks(&config)).unwrap_or_default();
        warnings.extend(self.remarks(&new).into_iter().filter(|remark| !known.contains(remark)));
        Ok((next, warnings))
    }

    /// What `haclusterd check` says about a valid configuration.
    fn remarks(&self, config: &Config) -> Vec<String> {
        [
            config.advice(),
            config.lacks.clone(),
            config.unused_parts(&self.file),
            local::missing_interfaces(config),
        ]
        .concat()
    }

    /// The document after an edit of this node's file. `None`: it already has the edit.
    pub fn change_by_file(&self, document: &Document, edit: &Edit) -> Result<Option<Document>, String> {
        let Some(text) = edit.merge(&document.settings.text)?.text else { return Ok(None) };
        let (next, new) = self.with_settings(document, text)?;
        // A playbook may name a node before it lets that node join. But the VIP must not lose its owner meanwhile.
        let can_own = |name: &String| document.named(name).is_some_and(|member| member.role == Role::Member);
        let is_ownerless =
            |vip: &&Vip| !vip.placement.only.is_empty() && !vip.placement.only.iter().any(can_own);
        let vips = new.vips.iter().filter(is_ownerless).cloned().collect();
        check_node_names(&Config { vips, ..new }, self.present(document).as_ref().ok(), document)?;
        Ok(Some(next))
    }

    /// This node's configuration with the document's settings. If they do not fit, they can still be replaced.
    fn present(&self, document: &Document) -> Result<Config, String> {
        self.config(Some(&document.settings).filter(|settings| settings.version > 0))
    }

    /// The document with these settings, and this node's configuration with them.
    fn with_settings(&self, document: &Document, text: String) -> Result<(Document, Config), String> {
        let settings = Settings { version: document.settings.version + 1, text };
        let new = self.config(Some(&settings))?;
        let managed_from = new.cluster.managed_from.clone();
        let is_unknown = |name: &&String| document.named(name).is_none();
        let has_manager = !managed_from.iter().all(|name| is_unknown(&name));
        let is_new = |name: &&String| !has_manager || !document.managed_from.contains(name);
        if let Some(name) = managed_from.iter().filter(is_new).find(is_unknown) {
            return Err(format!("cluster.managed_from: there is no member {name}"));
        }
        if let Some(ip) = new.vips.iter().flat_map(Vip::ips).find(|ip| self.members.contains(ip)) {
            return Err(format!("{ip} is a member's own address; choose another address for the VIP"));
        }
        let next = membership::set_settings(document, settings.text, managed_from);
        if !is_short_enough(&next) {
            return Err("the cluster settings are too long to send to other nodes; shorten them".into());
        }
        Ok((next, new))
    }
}

/// Checks that an edited text is based on the present `version`, so that nobody undoes a change without having seen it.
/// Returns the text without its version line.
fn checked_text(text: &str, version: u64, made_by_init: bool) -> Result<String, String> {
    let (from, text) = settle::without_version(text)?;
    match from {
        Some(from) if from == version => Ok(text),
        _ if earlier::means_first_version(from, version, made_by_init) => Ok(text),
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

/// Refuses a name in `prefer` or `only` that is not that of a member which can own VIPs. A name that the VIP already has in
/// the `present` settings is accepted, so that a removed member does not block other changes.
fn check_node_names(new: &Config, present: Option<&Config>, document: &Document) -> Result<(), String> {
    let members = document.members.iter().filter(|member| member.role == Role::Member);
    let members: Vec<&str> = members.map(|member| member.name.as_str()).collect();
    for vip in &new.vips {
        for (key, name) in vip.placement.named_nodes().filter(|(_, name)| !members.contains(&name.as_str())) {
            let old = present.and_then(|config| config.vips.iter().find(|old| old.id == vip.id));
            if old.is_some_and(|old| old.placement.named_nodes().any(|old| old == (key, name))) {
                continue;
            }
            let what = match document.named(name) {
                Some(_) => format!("{name} is a witness, which never owns a VIP"),
                None => format!("there is no member {name}; let it join first"),
            };
            return Err(format!(
                "{}: {key}: {what}; these nodes can own VIPs: {}",
                vip.name,
                members.join(", ")
            ));
        }
    }
    Ok(())
}

/// The settings with changed keys of the VIP of this name or address.
fn set_vip(text: &str, config: &Config, name: &str, keys: &str, clear: &[String]) -> Result<String, String> {
    let at = find_vip(config, name)?;
    let mut clear = clear.to_vec();
    let sets_role = keys.parse::<toml::Table>().is_ok_and(|keys| keys.contains_key(key::vip::ROLE.name()));
    let had_role = config.vips[at].placement.role.is_some();
    let has_role = sets_role || had_role && !clear.iter().any(|cleared| cleared == key::vip::ROLE.name());
    // The default of `finish` depends on the role, and the text may spell out the previous default. Without nginx, "0s" stays.
    let has_nginx = config.checks.iter().any(|check| matches!(check.kind, crate::config::Kind::Nginx(_)));
    let is_old_default = if config.vips[at].finish.is_zero() { had_role && has_nginx } else { !had_role };
    if has_role != had_role && is_old_default {
        clear.push(key::vip::FINISH.name().into());
    }
    settle::with_vip_keys(text, at, keys, &clear).map_err(|error| error.to_string())
}

/// The position of the VIP with this name or address.
fn find_vip(config: &Config, name: &str) -> Result<usize, String> {
    let is = |address: &Address| address.net.to_string() == name || address.ip().to_string() == name;
    let at = config.vips.iter().position(|vip| vip.name == name || vip.all().any(is));
    at.ok_or_else(|| {
        let all: Vec<&str> = config.vips.iter().map(|vip| vip.name.as_str()).collect();
        format!("there is no VIP {name}; the VIPs are: {}", all.join(", "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_must_be_based_on_the_present_version() {
        assert_eq!(checked_text("[cluster]\n", 0, false).unwrap(), "[cluster]\n");
        assert!(
            checked_text("[cluster]\n", 1, true).is_ok() && checked_text("[cluster]\n", 1, false).is_err()
        );
        assert!(checked_text("[cluster]\n", 2, false).unwrap_err().contains("version = 2"));
        assert!(
            checked_text("version = 1\n[cluster]\n", 2, false).unwrap_err().contains("made from version 1")
        );
        assert!(checked_text("version = 2\n[cluster]\n", 2, false).unwrap().ends_with("[cluster]\n"));
    }
}
