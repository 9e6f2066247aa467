//! Makes a node's configuration from its file, the cluster settings, and what the host has.

use super::trial::SettingsChange;
use crate::config::settings::edit::{Edit, Merged, Shared};
use crate::config::{self, Config, ConfigError, Copies, ParsedSettings, Source, Vip};
use crate::io::cluster::state::applied::Applied;
use crate::io::cluster::state::inherited;
use crate::io::sys::local;
use haclusterd_proto::settings::Settings;
use std::net::IpAddr;

#[derive(Debug, Clone)]
pub(crate) struct Reader {
    pub source: Source,
    /// Those of the configuration that is in force.
    pub copies: Copies,
    /// See [`Config::former_routers`]. The last host to finish creates the cluster settings, which ends them.
    pub former_routers: Vec<config::Vrrp>,
    /// The VIPs of the cluster settings that an earlier release has used on this node.
    inherited: Vec<Vip>,
    /// See [`FoundAddress::replacement`](crate::io::cluster::state::address::FoundAddress::replacement).
    pub(in crate::daemon) moved_listen: Option<(IpAddr, IpAddr)>,
}

/// An edit of the file, and what it makes of the cluster settings and of this node.
#[derive(Debug)]
pub(crate) struct Edited {
    pub edit: Edit,
    pub merged: Merged,
    pub change: SettingsChange,
    pub config: Config,
    /// Warnings, each with a remedy.
    pub advice: Vec<String>,
}

impl Reader {
    #[must_use]
    pub(crate) fn new(source: Source, applied: &Applied) -> Reader {
        Reader {
            source,
            former_routers: Vec::new(),
            moved_listen: None,
            copies: Copies::default(),
            inherited: inherited::vips_of(&applied.inherited),
        }
    }

    /// Returns the configuration and warnings about it. `settings` are the cluster settings, if there are any.
    ///
    /// # Errors
    /// If the file or the settings have mistakes, or do not fit together.
    pub(crate) fn parse(
        &self,
        file: &str,
        settings: Option<&Settings>,
    ) -> Result<(Config, Vec<String>), ConfigError> {
        let settings = settings.map(ParsedSettings::parse).transpose()?;
        self.combine(file, settings.as_ref())
    }

    /// Like [`Reader::parse`], for settings that are already parsed.
    pub(super) fn combine(
        &self,
        file: &str,
        settings: Option<&ParsedSettings<'_>>,
    ) -> Result<(Config, Vec<String>), ConfigError> {
        let (mut config, mut advice) = self.source.combine(file, settings, &self.copies)?;
        if let Some((_, present)) =
            self.moved_listen.filter(|(in_file, _)| *in_file == config.node.listen.ip())
        {
            config.node.listen.set_ip(present);
        }
        crate::daemon::keepalived::fit_to_host(&mut config, &mut advice);
        if settings.is_none() {
            config.former_routers.clone_from(&self.former_routers);
        }
        inherited::allow_programs(&mut config, &self.inherited);
        inherited::keep_interfaces(&mut config, &self.inherited, file);
        if config.vips.iter().any(Vip::is_placed_by_subnet) {
            config.find_interfaces(&local::networks().unwrap_or_default());
        }
        Ok((config, advice))
    }

    /// Applies what has changed in the file since `applied` to the settings. `None`: no shared key has changed.
    ///
    /// # Errors
    /// If the edit has mistakes, conflicts with the settings, or must not be made on this node.
    pub(crate) fn edited(
        &self,
        applied: &Applied,
        file: &str,
        settings: &Settings,
    ) -> Result<Option<Edited>, String> {
        if Shared::extract(file) == applied.shared {
            return Ok(None);
        }
        let path = self.source.path();
        let edit = Edit::new(&applied.shared, &applied.only_for_host, file, path)
            .map_err(|error| error.to_string())?;
        let present = ParsedSettings::parse(settings).map_err(|error| error.to_string())?;
        let merged = edit.merge(&present)?;

        let next = merged.text.clone().map(|text| Settings { version: settings.version + 1, text });
        let next = next.as_ref().map(ParsedSettings::parse).transpose().map_err(|error| error.to_string())?;
        let next = next.as_ref().unwrap_or(&present);
        let (config, advice) = self.combine(file, Some(next)).map_err(|error| error.to_string())?;
        let change = SettingsChange::new(Some(&present), next);

        let managers = present.cluster().map(|cluster| cluster.managed_from).unwrap_or_default();
        if let Some(change) = merged.changes.first()
            && !managers.is_empty()
            && !managers.contains(&config.node.name)
        {
            return Err(format!(
                "{}: {change}: cluster.managed_from does not list this node; first make the change on {}",
                path.display(),
                managers.join(" or ")
            ));
        }
        Ok(Some(Edited { edit, merged, change, config, advice }))
    }

    /// A line for each value of the file that is not in force, because the settings have another one.
    #[must_use]
    pub(crate) fn differences(&self, file: &str, settings: &str) -> Vec<String> {
        let file = Shared::of_file(file, self.source.path()).ok().filter(|file| !file.is_empty());
        file.and_then(|file| config::settings::edit::differences(&file, settings).ok()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use inherited::{as_found, refuse_new_programs};

    const FILE: &str = "[node]\nname = 'lb1'\nlisten = '10.0.0.11'\ninterface = 'eth0'\n";

    fn settings(program: &str) -> Settings {
        Settings {
            version: 1,
            text: format!("[[vip]]\naddresses = ['10.0.0.9']\nnotify_master = ['{program}']\n"),
        }
    }

    #[test]
    fn upgrade_moves_no_vip_to_another_interface() {
        let file = format!("{FILE}[[vip]]\naddresses = ['10.0.0.9']\n");
        let with = |keys: &str| Settings { version: 1, text: format!("[[vip]]\n{keys}") };
        for keys in ["addresses = ['10.0.0.9 dev eth1']", "addresses = ['10.0.0.9']\ninterface = 'eth1'"] {
            let reader = Reader::new(Source::Toml("h.toml".into()), &as_found(&file, Some(&with(keys))));
            let interface = |keys: &str| {
                let vip = &reader.parse(&file, Some(&with(keys))).unwrap().0.vips[0];
                vip.link_of(&vip.addresses[0]).unwrap().to_owned()
            };
            assert_eq!([interface(keys), interface(&keys.replace("eth1", "eth2"))], ["eth0", "eth2"]);
        }
    }

    #[test]
    fn only_programs_from_before_the_upgrade_run() {
        let (old, new) = (settings("/etc/master.sh"), settings("/bin/sh"));
        let runs = |applied: &Applied, settings: &Settings| {
            let (config, _) =
                Reader::new(Source::Toml("h.toml".into()), applied).parse(FILE, Some(settings)).unwrap();
            assert_eq!(config.lacks.is_empty(), config.vips[0].notify.master.is_some());
            config.lacks.is_empty()
        };
        let upgraded = as_found(FILE, Some(&old));
        assert_eq!(
            [runs(&upgraded, &old), runs(&upgraded, &new), runs(&Applied::default(), &old)],
            [true, false, false]
        );
        let [old, new] = [&old, &new].map(|settings| ParsedSettings::parse(settings).unwrap());
        assert!(refuse_new_programs(Some(&old), &old).is_ok());
        assert!(refuse_new_programs(Some(&old), &new).is_err());
    }
}
