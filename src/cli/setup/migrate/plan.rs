//! What `haclusterd migrate --finish` would change on this host, or why it must not.

use super::{settings, site};
use crate::cli::Paths;
use crate::cli::setup::{import, init};
use crate::config::file::replace_config;
use crate::config::keepalived::{self, FINISHED_HEADER, Findings, Kind, Mode, Node, Read};
use crate::config::settings::edit;
use crate::config::{Config, Source};
use crate::daemon::keepalived::migration::Running;
use crate::daemon::keepalived::{needs_keepalived, stops_keepalived};
use crate::io::cluster::identity::store::StateDir;
use crate::io::cluster::state::{self, finished::Finished};
use haclusterd_proto::control::Snapshot;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

const NO_CLUSTER: &str =
    "the cluster does not elect the owners yet; first run `haclusterd migrate` on all hosts";

pub(super) struct Plan {
    running: Running,
    /// The haclusterd.toml.
    text: String,
    config: Config,
    finished: Finished,
    state_dir: PathBuf,
    has_scripts: bool,
}

impl Plan {
    /// Changes nothing.
    pub(crate) fn new(running: Running, snapshot: &Snapshot, paths: &Paths) -> Result<Plan, String> {
        let (source, _) = super::member(&paths.socket).ok_or(NO_CLUSTER)?;
        let node = match &source {
            Source::Migrated { node, membership, .. } if membership.is_complete => {
                Node { listen: membership.listen, ..node.clone() }
            }
            _ => return Err(NO_CLUSTER.into()),
        };
        check_places(&running.state_dir, paths)?;

        let (migrated, _) = source.parse("", None).map_err(|error| error.to_string())?;
        site::check(&migrated)?;
        if running.skips_services && !migrated.services.is_empty() {
            return Err(
                "the virtual servers, which --vrrp turns off, would run; remove them from keepalived.conf"
                    .into(),
            );
        }

        let mut read = keepalived::read(&running.path, &running.id);
        let both = keepalived::to_toml(&mut read, Mode::Both, &node);
        let has_scripts = read.model.all_commands().next().is_some();
        check_scripts(read)?;

        let text = keepalived::finished_toml(&both, &migrated)?;
        let settings = state::load_settings(&running.state_dir);
        let config =
            Config::parse_with(&text, &paths.config, settings.as_ref()).map_err(|error| error.to_string())?;
        check_vips(&config, snapshot)?;

        let path = std::path::absolute(&paths.config).map_err(|error| error.to_string())?;
        let finished = Finished::new(path, both);
        Ok(Plan { running, text, config, finished, state_dir: paths.state_dir.clone(), has_scripts })
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    /// The configuration after the last host has finished.
    pub(crate) fn final_config(&self, snapshot: &Snapshot) -> Config {
        match self.config.settings {
            0 => settings::for_cluster(self.config.clone(), snapshot),
            _ => self.config.clone(),
        }
    }

    /// A line for each change.
    pub(crate) fn changes(&self) -> Vec<String> {
        let Running { path, state_dir, .. } = &self.running;
        let mut all = vec![
            format!(
                "{} becomes the configuration; {} stays, but is no longer read",
                self.finished.config().display(),
                path.display()
            ),
            format!("the state moves from {} to {}", state_dir.display(), self.state_dir.display()),
            "the daemon restarts, and keeps its VIPs; keepalived's signals, dumps and log lines end".into(),
        ];

        if self.has_scripts {
            all.push("scripts keep their arguments and users, but get no variables except PATH".into());
            all.push(
                "notify scripts run again for the present state; a check script that cannot start fails"
                    .into(),
            );
        }
        if let Some(settings) = state::load_settings(state_dir) {
            all.push("the cluster already has settings, which override the new file".into());
            let own = edit::Shared::of_file(&self.text, self.finished.config());
            all.extend(
                own.ok().and_then(|own| edit::differences(&own, &settings.text).ok()).unwrap_or_default(),
            );
        }
        if self.config.mail.as_ref().is_some_and(|mail| mail.alerts) {
            all.push("the recipients of mails also get the cluster's alerts".into());
        }
        all.extend(
            self.config.routers.iter().map(|router| format!("{} stays a virtual router", router.vip.name)),
        );
        all
    }

    /// The daemon does the rest, once it finds the last file.
    pub(crate) fn store(&self) -> Result<(), String> {
        StateDir::lock(&self.state_dir).map_err(|error| error.to_string())?;
        replace_config(self.finished.config(), &self.text)?;
        init::note_applied(&self.text, &self.running.state_dir)?;
        self.finished.store(&self.running.state_dir).map_err(|error| error.to_string())
    }
}

/// Fails if the file or the state directory belongs to something else.
fn check_places(member_dir: &Path, paths: &Paths) -> Result<(), String> {
    let Paths { config, state_dir, .. } = paths;
    let parent = member_dir.parent().unwrap_or(member_dir);
    if parent.canonicalize().ok() != state_dir.canonicalize().ok() {
        return Err(format!("the daemon has another state directory; add --state-dir {}", parent.display()));
    }
    if !state::is_unused(state_dir) {
        return Err(format!(
            "{} has the files of another node; move them away, but not its directories",
            state_dir.display()
        ));
    }
    if std::fs::read(config).is_ok_and(|text| !text.starts_with(FINISHED_HEADER.as_bytes())) {
        return Err(format!("{} already exists; move it away", config.display()));
    }
    Ok(())
}

/// Fails with a line for each script that would no longer work.
fn check_scripts(mut read: Read) -> Result<(), String> {
    read.findings = Findings::default();
    import::check_programs(&mut read, "let a check exit with 1 instead");
    for command in read.model.all_commands() {
        if let Some(script) =
            needs_keepalived(&command.words).filter(|_| stops_keepalived(&command.words).is_none())
        {
            let what = format!("{script} expects that keepalived runs");
            read.findings.add(
                Kind::Missing,
                &command.at,
                what,
                "remove that part, or let it ask `haclusterd status`",
            );
        }
    }

    let lines: Vec<String> = read.findings.all.iter().map(ToString::to_string).collect();
    if lines.is_empty() { Ok(()) } else { Err(lines.join("\n")) }
}

/// Fails if the daemon has other VIPs.
fn check_vips(config: &Config, snapshot: &Snapshot) -> Result<(), String> {
    let present: BTreeSet<_> = snapshot.vips.iter().map(|vip| vip.id).collect();
    if present == config.all_vips().map(|vip| vip.id).collect() {
        return Ok(());
    }

    Err(match config.settings {
        0 => "keepalived.conf has other addresses than the daemon; first reload it on all hosts".into(),
        _ => {
            "the cluster already has settings, with other addresses than keepalived.conf; make both the same"
                .into()
        }
    })
}
