//! The configuration that is in force, with the file and the cluster settings from which it was made. A node applies a new
//! version of the settings completely, or not at all if it does not fit this node.

use super::{Checker, Reader};
use crate::config::settings::show::Sources;
use crate::config::{self, Config, Membership, Source};
use crate::daemon::cluster::file_offer::FileOffer;
use crate::daemon::cluster::releases;
use crate::daemon::core::queues::ToCore;
use crate::daemon::files::SharedFiles;
use crate::daemon::handles::Handles;
use crate::daemon::report::alerts::Receivers;
use crate::daemon::report::reports::{Finder, Reports};
use crate::daemon::start::Start;
use crate::daemon::workers::Workers;
use crate::io::cluster::state;
use crate::io::hooks::alert::Receiver;
use crate::io::hooks::setup;
use crate::io::sys::command;
use crate::io::{cloud, locked};
use haclusterd_proto::Role;
use haclusterd_proto::problem::ProblemKind;
use haclusterd_proto::settings::Settings;
use std::sync::{Arc, Mutex};

pub(in crate::daemon) struct ActiveConfig {
    node: Arc<Handles>,
    reader: Reader,
    /// Text of the configuration file when it was last loaded. Empty for a keepalived.conf.
    file: String,
    /// `None`: this node uses only its own file.
    settings: Option<Settings>,
    config: Config,
    /// The last cluster settings that did not fit the file.
    refused_settings: Option<Settings>,
    /// Why the edit that the daemon has found at its start is not in force. `None`: there is none, or no result yet.
    refused_edit: Option<String>,
    /// A note about the file on the disk. `None`: a reload would change nothing.
    waiting_edit: Option<String>,
    /// What a joining node gets for its file.
    offer: Arc<Mutex<FileOffer>>,
    workers: Workers,
    reports: Arc<Reports>,
    receivers: Arc<Receivers>,
    files: Arc<SharedFiles>,
}

impl ActiveConfig {
    pub(crate) fn new(
        start: Start,
        node: Arc<Handles>,
        workers: Workers,
        reports: Arc<Reports>,
        receivers: Arc<Receivers>,
        files: Arc<SharedFiles>,
    ) -> ActiveConfig {
        let Start { reader, file, settings, config, .. } = start;
        let active = ActiveConfig {
            node,
            reader,
            file,
            settings,
            config,
            refused_settings: None,
            refused_edit: None,
            waiting_edit: None,
            offer: Arc::default(),
            workers,
            reports,
            receivers,
            files,
        };
        active.publish();
        active
    }

    pub(crate) fn config(&self) -> &Config {
        &self.config
    }

    pub(crate) fn reader(&self) -> &Reader {
        &self.reader
    }

    pub(crate) fn file(&self) -> &str {
        &self.file
    }

    pub(crate) fn settings(&self) -> Option<&Settings> {
        self.settings.as_ref()
    }

    pub(crate) fn offer(&self) -> Arc<Mutex<FileOffer>> {
        self.offer.clone()
    }

    pub(crate) fn workers(&mut self) -> &mut Workers {
        &mut self.workers
    }

    /// Stops the workers, and returns the last configuration.
    pub(crate) async fn stop(self) -> Config {
        self.workers.stop().await;
        self.config
    }

    pub(crate) fn checker(&self) -> Checker {
        self.checker_for(&self.file)
    }

    /// Like [`ActiveConfig::checker`], for a file that is not applied yet.
    pub(crate) fn checker_for(&self, file: &str) -> Checker {
        Checker {
            reader: self.reader.clone(),
            file: file.into(),
            members: self.node.directory.addresses().iter().map(std::net::SocketAddr::ip).collect(),
        }
    }

    /// What this node's file and the cluster settings in force say.
    pub(crate) fn sources(&self) -> Sources<'_> {
        let settings = self.settings.as_ref().map_or("", |settings| &settings.text);
        Sources::new(&self.config, &self.file, settings)
    }

    /// Makes the configuration again, if a program or a subnet that the host has lacked may be there now.
    pub(crate) fn retry_missing_parts(&mut self) {
        let config = &self.config;
        // A keepalived.conf would be read again, with edits that wait for a reload.
        if config.lacks.len() > config.withheld.len()
            && !self.file.is_empty()
            && let Ok((config, _)) = self.reader.parse(&self.file, self.settings.as_ref())
            && config.lacks != self.config.lacks
        {
            self.apply(config.after(&self.config));
        }
    }

    /// Applies the settings of the newest cluster document, unless this node already uses them. Returns true if they were applied.
    pub(crate) fn apply_settings(&mut self) -> bool {
        let settings = self.node.document.newest().document.settings.clone();
        let version = settings.version;
        let used = Some(&settings).filter(|settings| settings.version > 0);
        // After a split, other settings can have the same version.
        if self.refused_settings.as_ref() == Some(&settings) {
            return false;
        }
        self.refused_settings = None;
        self.reports.set(Finder::Settings, Vec::new());
        if used == self.settings.as_ref() {
            return false;
        }
        match self.reader.parse(&self.file, used) {
            Ok((config, _)) => {
                let stored = settings.clone();
                self.node
                    .writer
                    .store("the cluster settings", move |dir| state::store_settings(dir, &stored));
                self.settings = Some(settings).filter(|settings| settings.version > 0);
                self.apply(config.after(&self.config));
                let text = format!("version {version} of the cluster settings is in force");
                tracing::info!("{text}");
                self.node.events.note(false, &text);
                true
            }
            Err(error) => {
                let (errors, is_readable) = (error.to_string(), config::is_readable(&settings));
                let problem = |error| match is_readable {
                    true => ProblemKind::SettingsRefused { version, error },
                    false => ProblemKind::SettingsUnreadable { version, error },
                };
                self.refused_settings = Some(settings);
                self.reports
                    .set(Finder::Settings, vec![problem(errors.lines().next().unwrap_or_default()).into()]);
                let text = problem(&errors).text();
                tracing::error!("{text}");
                self.node.events.note(true, &text);
                false
            }
        }
    }

    /// Applies a file that has passed all checks, with the newest settings if they fit. Returns the previous file.
    pub(crate) fn apply_file(&mut self, file: String) -> String {
        let previous = std::mem::replace(&mut self.file, file);
        (self.refused_edit, self.waiting_edit, self.refused_settings) = (None, None, None);
        if !self.apply_settings()
            && let Ok((config, _)) = self.reader.parse(&self.file, self.settings.as_ref())
        {
            self.apply(config.after(&self.config));
        }
        previous
    }

    /// Applies a step of `haclusterd migrate`. The keepalived.conf is not read again, because it may be half edited.
    pub(crate) fn apply_membership(&mut self, new: Membership) {
        let Source::Migrated { membership, .. } = &mut self.reader.source else { return };
        let mut config = self.config.clone();
        config.let_cluster_decide(new.is_complete);
        *membership = new;
        self.apply(config);
    }

    /// Reports why the edit that the daemon has found at its start is not in force.
    pub(crate) fn note_refused_edit(&mut self, why: &str) {
        let text = format!("an edit of the file is not in force: {}", why.lines().next().unwrap_or_default());
        if self.refused_edit.as_ref() != Some(&text) {
            tracing::warn!("{text}");
            self.refused_edit = Some(text);
            self.update_report();
        }
    }

    pub(crate) fn note_waiting_edit(&mut self, note: Option<String>) {
        if note != self.waiting_edit {
            self.waiting_edit = note;
            self.update_report();
        }
    }

    /// Applies a valid configuration to all parts of the daemon.
    fn apply(&mut self, config: Config) {
        if config.copies != self.reader.copies {
            let copies = config.copies.clone();
            self.reader.copies = copies.clone();
            self.node.writer.store("the copies in the file", move |dir| state::copies::store(dir, &copies));
        }

        command::set_rules(config.program_rules);
        let [old, new] = [&self.config, &config].map(|config| setup::reversible(&config.setups));
        if old != new {
            tokio::task::spawn_blocking(move || setup::change(&old, &new));
        }
        self.workers.add_ports(&config);
        self.node.core.send(ToCore::Reload(Box::new(config.clone())));
        self.workers.reconfigure(&config);
        self.files.configure(&config);
        self.node.directory.reconfigure(&config.node);
        self.node.document.set_shared_files(releases::shared_files(&config, self.settings()));
        self.config = config;
        self.publish();
    }

    /// Updates what alerts, joining nodes and `status` know of the configuration.
    fn publish(&self) {
        self.reports.set_config(&self.config);
        // A keepalived.conf has no cluster, and so no alerts.
        self.receivers.set(if self.file.is_empty() { Vec::new() } else { Receiver::all_of(&self.config) });
        let (config, reports) = (self.config.clone(), self.reports.clone());
        tokio::task::spawn_blocking(move || {
            let all = cloud::missing(&config);
            let problems = all.iter().map(|advice| ProblemKind::CloudNotConfigured { advice }.into());
            reports.set(Finder::CloudDetection, problems.collect());
        });
        *locked(&self.offer) = FileOffer::new(&self.file, &self.config, self.settings());
        self.update_report();
    }

    fn update_report(&self) {
        let mut problems: Vec<String> = self.refused_edit.iter().chain(&self.config.lacks).cloned().collect();
        problems.extend(self.config.shared_networks());
        let mut notes = Vec::from_iter(self.waiting_edit.clone());
        notes.extend(self.config.copies.ignored());
        if !self.file.is_empty() && self.config.node.role == Role::Member {
            problems.extend(self.config.detached_hooks());
            notes.extend(self.config.unused_parts());
            notes.extend(self.config.unchecked_vips());
        }
        self.reports.set_file(&self.sources(), problems, notes);
    }
}
