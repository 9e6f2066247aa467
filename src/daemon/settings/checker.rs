//! Makes the next version of the cluster settings from an operator's request or an edited file, and checks it on this node.

use super::reader::Reader;
use super::trial::{SettingsChange, Trial};
use crate::config::settings::edit::Edit;
use crate::config::settings::settle::{self, Draft, Replacement};
use crate::config::{Address, Config, ParsedSettings, Vip, key};
use crate::daemon::cluster::cluster_document::messages::is_short_enough;
use crate::engine::membership;
use crate::io::cluster::state::inherited;
use crate::io::sys::local;
use haclusterd_proto::Role;
use haclusterd_proto::control::SettingsRequest;
use haclusterd_proto::document::Document;
use haclusterd_proto::settings::Settings;
use std::net::IpAddr;
use toml_edit::DocumentMut;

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
    fn config(&self, settings: Option<&ParsedSettings<'_>>) -> Result<Config, String> {
        self.reader.combine(&self.file, settings).map(|(config, _)| config).map_err(|error| error.to_string())
    }

    /// The text of the present settings. If the cluster has none yet, they are made from this node's configuration.
    pub(crate) fn base_text(&self, document: &Document) -> Result<String, String> {
        match document.settings.version {
            0 => Ok(self.config(None)?.shared_toml()),
            _ => Ok(document.settings.text.clone()),
        }
    }

    /// The document with changed settings, and the warnings that the change causes. A text that repeats the settings changes nothing.
    pub(crate) fn change(
        &self,
        document: &Document,
        request: &SettingsRequest,
        trial: &Trial,
    ) -> Result<(Document, Vec<String>), String> {
        let replacement = request.replacement();
        if document.settings.version > 0
            && replacement.is_some_and(|text| settle::repeats(&document.settings.text, text))
        {
            return Ok((document.clone(), Vec::new()));
        }

        // Settings that cannot be read, or do not fit this node, can still be replaced.
        let before = parse(&document.settings);
        let present = match &before {
            Ok(before) => self.present(before),
            Err(error) => Err(error.clone()),
        };
        let before = before.ok();

        let text = self.next_text(document, request, present.as_ref())?;
        let settings = Settings { version: document.settings.version + 1, text };
        let after = parse(&settings)?;

        let is_undo = matches!(request, SettingsRequest::Undo { .. });
        if !is_undo {
            inherited::refuse_new_programs(before.as_ref(), &after)?;
        }
        let (next, new) = self.with_settings(document, &after)?;
        new.refuse_new_sharing(present.as_ref().ok())?;
        if !is_undo {
            check_node_names(&new, present.as_ref().ok(), document)?;
        }

        let had_no_vip = present.as_ref().is_ok_and(|config| config.vips.is_empty());
        if replacement.is_some() && new.vips.is_empty() && !had_no_vip {
            return Err(
                "settings without any [[vip]] would remove every VIP; if you want that, run `haclusterd vip \
                 remove` for each"
                    .into(),
            );
        }

        let verdict = trial.judge(&new, &SettingsChange::new(before.as_ref(), &after));
        let mut warnings = verdict.map_err(|why| match request {
            SettingsRequest::Overwrite { .. } => {
                why + "; without a version line, it needs both --overwrite and --force"
            }
            _ => why,
        })?;
        let known = present.map(|config| remarks(&config)).unwrap_or_default();
        warnings.extend(remarks(&new).into_iter().filter(|remark| !known.contains(remark)));
        Ok((next, warnings))
    }

    /// The text of the version that the request asks for, even if [`Checker::change`] would refuse it.
    pub(crate) fn unchecked_text(
        &self,
        document: &Document,
        request: &SettingsRequest,
    ) -> Result<String, String> {
        let present = parse(&document.settings).and_then(|settings| self.present(&settings));
        self.next_text(document, request, present.as_ref())
    }

    /// The text of the version that the request asks for. `present`: this node's configuration before it.
    fn next_text(
        &self,
        document: &Document,
        request: &SettingsRequest,
        present: Result<&Config, &String>,
    ) -> Result<String, String> {
        let version = document.settings.version;
        let base = self.base_text(document)?;

        match request {
            SettingsRequest::Show => Ok(base),
            SettingsRequest::Undo { from, .. } if *from != version => {
                Err("the settings have changed meanwhile; see `haclusterd settings history`".into())
            }
            SettingsRequest::Undo { text, .. } => Ok(text.clone()),
            SettingsRequest::Apply { text } | SettingsRequest::Overwrite { text } => {
                let replacement = Replacement::parse(text, Draft::parse(&base).ok().as_ref())?;
                let overwritten = matches!(request, SettingsRequest::Overwrite { .. }).then_some(version);
                check_version(
                    replacement.based_on().or(overwritten),
                    version,
                    is_made_by_init(&document.settings),
                )?;
                Ok(replacement.into_text())
            }
            SettingsRequest::Add { section } => {
                let mut draft = Draft::parse(&base)?;
                draft.add_vip(section);
                Ok(draft.to_string())
            }
            SettingsRequest::Set { name, keys, clear } => {
                let mut draft = Draft::parse(&base)?;
                set_vip(&mut draft, present?, name, keys, clear)?;
                Ok(draft.to_string())
            }
            SettingsRequest::Remove { name } => {
                let mut draft = Draft::parse(&base)?;
                draft.remove_vip(find_vip(present?, name)?);
                Ok(draft.to_string())
            }
        }
    }

    /// The document after an edit of this node's file. `None`: it already has the edit.
    pub(crate) fn change_by_file(
        &self,
        document: &Document,
        edit: &Edit,
    ) -> Result<Option<Document>, String> {
        let before = parse(&document.settings)?;
        let Some(text) = edit.merge(&before)?.text else { return Ok(None) };
        let settings = Settings { version: before.version() + 1, text };
        let (next, new) = self.with_settings(document, &parse(&settings)?)?;
        let present = self.present(&before).ok();
        new.refuse_new_sharing(present.as_ref())?;

        // A playbook may name a node before it lets that node join. But the VIP must not lose its owner meanwhile.
        let can_own = |name: &String| document.named(name).is_some_and(|member| member.role == Role::Member);
        let is_ownerless =
            |vip: &&Vip| !vip.placement.only.is_empty() && !vip.placement.only.iter().any(can_own);
        let vips = new.vips.iter().filter(is_ownerless).cloned().collect();
        check_node_names(&Config { vips, ..new }, present.as_ref(), document)?;
        Ok(Some(next))
    }

    /// This node's configuration with the document's settings. Their version 0 means that there are none.
    fn present(&self, settings: &ParsedSettings<'_>) -> Result<Config, String> {
        self.config((settings.version() > 0).then_some(settings))
    }

    /// The document with these settings, and this node's configuration with them.
    fn with_settings(
        &self,
        document: &Document,
        settings: &ParsedSettings<'_>,
    ) -> Result<(Document, Config), String> {
        let new = self.config(Some(settings))?;

        let managed_from = new.cluster.managed_from.clone();
        let has_manager = managed_from.iter().any(|name| document.named(name).is_some());
        for name in &managed_from {
            // A removed member may stay listed while another manager remains.
            let may_stay = has_manager && document.managed_from.contains(name);
            if document.named(name).is_none() && !may_stay {
                return Err(format!("cluster.managed_from: there is no member {name}"));
            }
        }

        if let Some(ip) = new.vips.iter().flat_map(Vip::ips).find(|ip| self.members.contains(ip)) {
            return Err(format!("{ip} is a member's own address; choose another address for the VIP"));
        }
        let next = membership::set_settings(document, settings.text().into(), managed_from);
        if !is_short_enough(&next) {
            return Err("the cluster settings are too long to send to other nodes; shorten them".into());
        }
        Ok((next, new))
    }
}

/// What `haclusterd check` says about a valid configuration.
fn remarks(config: &Config) -> Vec<String> {
    [config.advice(), config.lacks.clone(), config.unused_parts(), local::missing_interfaces(config)].concat()
}

fn parse(settings: &Settings) -> Result<ParsedSettings<'_>, String> {
    ParsedSettings::parse(settings).map_err(|error| error.to_string())
}

/// Whether the settings were never changed since `init` has made them.
fn is_made_by_init(settings: &Settings) -> bool {
    settings.version == 1 && settings.text.starts_with(crate::config::SETTINGS_HEADER)
}

/// Checks that an edited text is based on the present `version`, so that nobody undoes a change without having seen it.
fn check_version(from: Option<u64>, version: u64, made_by_init: bool) -> Result<(), String> {
    match from {
        Some(from) if from == version => Ok(()),
        // Nobody has changed the settings yet.
        None if version == 0 || made_by_init => Ok(()),
        Some(from) => Err(format!(
            "the text was made from version {from}, but the cluster now has version {version}: start again \
             with `haclusterd settings show`"
        )),
        None => Err(format!(
            "the text does not say from which version it was made: start with `haclusterd settings show`, \
             whose first line is version = {version}, or add --overwrite to replace whatever is in force"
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

/// Changes keys of the VIP with this name or address.
fn set_vip(
    draft: &mut Draft,
    config: &Config,
    name: &str,
    keys: &str,
    clear: &[String],
) -> Result<(), String> {
    let at = find_vip(config, name)?;
    let keys = keys.parse::<DocumentMut>().map_err(|error| error.to_string())?;

    let mut clear = clear.to_vec();
    let sets_role = keys.contains_key(key::vip::ROLE.name());
    let had_role = config.vips[at].placement.role.is_some();
    let has_role = sets_role || had_role && !clear.iter().any(|cleared| cleared == key::vip::ROLE.name());
    // The default of `finish` depends on the role, and the text may spell out the previous default.
    let is_old_default = config.finish(&config.vips[at]).is_zero() == had_role;
    if has_role != had_role && is_old_default {
        clear.push(key::vip::FINISH.name().into());
    }

    draft.set_vip_keys(at, &keys, &clear);
    Ok(())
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
        assert!(check_version(None, 0, false).is_ok());
        assert!(check_version(None, 1, true).is_ok());
        assert!(check_version(None, 1, false).is_err());
        assert!(check_version(Some(0), 1, true).is_err());
        assert!(check_version(None, 2, false).unwrap_err().contains("version = 2"));
        assert!(check_version(Some(1), 2, false).unwrap_err().contains("made from version 1"));
        assert!(check_version(Some(2), 2, false).is_ok());
    }
}
