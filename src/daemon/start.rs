//! Reads what the daemon needs to start. `haclusterd check` reads the same, and changes nothing.

use super::core::engine_config::engine_config;
use super::error::DaemonError;
use super::options::Options;
use super::settings::{Checker, Edited, Reader, SettingsChange, Trial};
use crate::config::settings::edit::Shared;
use crate::config::{self, Config, ConfigError, Node, Source};
use crate::engine::restart::SavedState;
use crate::engine::{self, terms};
use crate::io::cluster::identity::store::StateDir;
use crate::io::cluster::identity::{Identity, random};
use crate::io::cluster::saved_state;
use crate::io::cluster::state::applied::Applied;
use crate::io::cluster::state::finished::Finished;
use crate::io::cluster::state::migration::{self, Migration};
use crate::io::cluster::state::side_files;
use crate::io::cluster::state::{self, StateError, StoredCluster};
use crate::io::cluster::unreadable::Unreadable;
use crate::io::sys::{clock, local, netlink};
use haclusterd_proto::Incarnation;
use haclusterd_proto::document::Member;
use haclusterd_proto::settings::Settings;
use std::path::Path;
use std::sync::Arc;

/// What the daemon has read and checked before it starts its threads.
pub(super) struct Start {
    pub options: Options,
    /// Text of the configuration file.
    pub file: String,
    pub reader: Reader,
    /// The shared keys of the last file whose edit is in the cluster settings.
    pub applied: Applied,
    /// `file` has other shared keys than `applied`.
    pub has_edit: bool,
    /// The cluster settings that this node uses. `None`: it uses only its own file.
    pub settings: Option<Settings>,
    pub config: Config,
    pub identity: Arc<Identity>,
    pub cluster: StoredCluster,
    /// The number of this node's last start, as far as it remembers. If it cannot store such numbers, that of this start, so
    /// that the others do not take it for restored from a backup.
    pub last_generation: u64,
    pub engine: engine::Config,
    /// What the previous incarnation left, if it can be resumed.
    pub saved_state: Option<SavedState>,
    /// Warnings about the state directory, for the events.
    pub reports: Vec<String>,
    /// All parts that receive messages note here which members they cannot read.
    pub unreadable: Arc<Unreadable>,
}

/// The configuration of a node, with the cluster settings that it uses.
#[derive(Debug)]
pub(crate) struct Configured {
    pub config: Config,
    /// Warnings, each with a remedy.
    pub advice: Vec<String>,
    pub file: String,
    pub settings: Option<Settings>,
    pub reader: Reader,
    /// What a reload or a start would make of an edit of the file, or why it would be refused. `None`: there is no edit.
    pub edited: Option<Result<Edited, String>>,
    /// `[cluster]` and `[[vip]]` of the file are as this node has last applied them.
    pub is_applied: bool,
    applied: Applied,
    /// The state directory has `applied`.
    is_stored: bool,
}

/// All that a start reads.
#[derive(Debug)]
pub(crate) struct Files {
    pub configured: Configured,
    identity: Identity,
    cluster: StoredCluster,
    migration: Option<Migration>,
    unreadable: Vec<side_files::Unreadable>,
    saved_state: Result<Option<SavedState>, StateError>,
}

impl Configured {
    /// Reads the configuration and the cluster settings. If a later release has left settings that this one cannot read, the
    /// newest readable ones take their place. So the node can start, and take part in `settings undo`.
    ///
    /// # Errors
    /// If the configuration has mistakes, or does not fit the cluster settings.
    pub(crate) fn read(source: &Source, state_dir: &Path) -> Result<Configured, ConfigError> {
        let file = source.text()?;
        let mut settings = state::load_settings(state_dir);
        let stored = state::applied::load(state_dir);
        // Without settings, all of the file is in force.
        let known = stored.clone().filter(|_| settings.is_some());
        let used_before = settings.as_ref().filter(|_| state::applied::has_earlier_release_run(state_dir));
        let shared = Shared::extract(&file);
        let applied = match known {
            Some(known) if known.shared == shared => known.after(&file),
            Some(known) => known,
            None => state::inherited::as_found(&file, used_before),
        };
        let mut reader = Reader::new(source.clone(), &applied);
        reader.copies = state::copies::load(state_dir);
        reader.moved_listen = state::address::FoundAddress::replacement(state_dir);
        if let Some(finished) = Finished::load(state_dir).filter(|_| settings.is_none()) {
            reader.former_routers = finished.former_routers();
        }
        let mut parsed = reader.parse(&file, settings.as_ref());
        if let Err(error) = &parsed
            && settings.as_ref().is_some_and(|settings| !config::is_readable(settings))
        {
            let warning = format!(
                "this release cannot read the cluster settings that the node has last used, so it uses other ones; \
                 install the later release again, or run `haclusterd settings undo`: {error}"
            );
            settings = readable_settings(state_dir);
            parsed = reader.parse(&file, settings.as_ref());
            if let Ok((_, advice)) = &mut parsed {
                advice.push(warning);
            }
        }
        let is_applied = applied.shared == shared;
        let edited = match &settings {
            Some(settings) if !is_applied => reader.edited(&applied, &file, settings).transpose(),
            _ => None,
        };
        let (config, advice) = match (parsed, &edited) {
            // The rest waits for the cluster. Timers cannot, because they only change at a start.
            (Ok((mut config, advice)), Some(Ok(edited)))
                if edited.edit.changes_timers() && !applied.is_overtaken =>
            {
                config.cluster.timers = edited.config.cluster.timers;
                (config, advice)
            }
            // Other tables of the file depend on the edit.
            (Err(_), Some(Ok(edited))) => {
                let version = settings.as_ref().map_or(0, |settings| settings.version);
                (Config { settings: version, ..edited.config.clone() }, edited.advice.clone())
            }
            (parsed, _) => parsed?,
        };
        reader.copies = config.copies.clone();
        let is_stored = stored.as_ref() == Some(&applied);
        Ok(Configured { config, advice, file, settings, reader, edited, is_applied, applied, is_stored })
    }

    /// Judges the file as a reload does.
    ///
    /// # Errors
    /// If a VIP would lose its owner.
    pub(crate) fn judge(&self, trial: &Trial) -> Result<(), String> {
        let Some(Ok(edited)) = &self.edited else {
            return self.judge_host_keys(trial);
        };
        trial.judge(&edited.config, &edited.change).map(drop)
    }

    /// Like [`Configured::judge`], for the keys that a start applies without asking the cluster.
    ///
    /// # Errors
    /// If a VIP would lose its owner.
    pub(crate) fn judge_host_keys(&self, trial: &Trial) -> Result<(), String> {
        if self.file.is_empty() {
            return Ok(());
        }
        trial.judge(&self.config, &SettingsChange::default()).map(drop)
    }

    /// Why the cluster would refuse the edit of the file, judged by the stored cluster document.
    #[must_use]
    pub(crate) fn refusal_of_cluster(&self, state_dir: &Path) -> Option<String> {
        let edited = self.edited.as_ref()?.as_ref().ok()?;
        let document = state::load_cluster(state_dir).ok()?.newest.document;
        let members =
            state::load_peers(state_dir).into_iter().filter(|(node, _)| document.member(*node).is_some());
        let members = members.map(|(_, address)| address.ip()).collect();
        let checker = Checker { reader: self.reader.clone(), file: self.file.clone(), members };
        let why = checker.change_by_file(&document, &edited.edit).err()?;
        Some(format!("{} changes the cluster settings: {why}", self.reader.source.path().display()))
    }
}

/// The newest cluster settings on this node that this release can read. `None`: those of the configuration file.
fn readable_settings(dir: &Path) -> Option<Settings> {
    let present = state::load_cluster(dir).ok().map(|cluster| cluster.newest.document.settings);
    let history = state::load_history(dir).into_iter().rev();
    let earlier = history.map(|(_, one)| Settings { version: one.version, text: one.text });
    present.into_iter().chain(earlier).find(config::is_readable).filter(|settings| settings.version > 0)
}

impl Files {
    /// Reads and checks the configuration, the identity and the state files. Changes nothing.
    ///
    /// # Errors
    /// Why the daemon would not start with these files.
    pub(crate) fn read(options: &Options) -> Result<Files, DaemonError> {
        let dir = &options.state_dir;
        let configured = Configured::read(&options.config, dir);
        if let Err(error @ ConfigError::Unreadable { .. }) = configured {
            return Err(error.into());
        }
        state::refuse_left(dir)?;
        let identity = Identity::load(dir)?;
        let cluster = state::load_cluster(dir)?;
        let unreadable = side_files::unreadable(dir)?;
        let migration = Migration::find(dir)?;
        // Only now, because a state directory that cannot be read would make the configuration look wrong.
        let configured = configured?;
        let Config { node, cluster: shared, .. } = &configured.config;
        check_member(node, cluster.newest.document.member(identity.node), options.config.path())?;
        let must_store_lease =
            grants_leases(&configured.config, &cluster) && state::earlier_lease(dir) < shared.timers.lease;
        if migration.is_some() || must_store_lease {
            // The start must write to the directory.
            StateDir::owner(dir).and_then(|_| StateDir::check_writable(dir)).map_err(StateError::from)?;
        }
        let saved_state = saved_state::load(&saved_state::path_for(&options.socket));
        Ok(Files { configured, identity, cluster, migration, unreadable, saved_state })
    }

    /// What an operator must know before the next start, apart from the advice about the configuration.
    #[must_use]
    pub(crate) fn warnings(&self) -> Vec<String> {
        let unreadable = self.unreadable.iter().map(ToString::to_string);
        let saved_state = self.saved_state.as_ref().err().map(cannot_resume);
        self.migration.iter().flat_map(Migration::warnings).chain(unreadable).chain(saved_state).collect()
    }
}

impl Start {
    /// Reads all files, migrates them if necessary, and notes this start in them.
    pub(crate) fn prepare(options: Options) -> Result<Start, DaemonError> {
        side_files::remove_surplus_copies(&options.state_dir);
        state::rejoined::adopt(&options.state_dir)?;
        let Files { configured, identity, cluster, migration, unreadable, saved_state } =
            Files::read(&options)?;
        let Configured { config, advice, file, settings, reader, edited, applied, is_stored, .. } =
            configured;
        for advice in advice.into_iter().chain(config.outdated_copies(&file)) {
            tracing::warn!("{advice}");
        }
        netlink::check_capabilities()?;
        let dir = &options.state_dir;
        let mut reports: Vec<String> = unreadable.iter().map(|file| file.set_aside(dir)).collect();
        if let Some(migration) = migration {
            migration.apply(dir)?;
            reports.extend(migration.warnings());
        }
        let saved_state = saved_state.unwrap_or_else(|error| {
            let _ = side_files::keep_unreadable(&saved_state::path_for(&options.socket));
            reports.push(cannot_resume(&error));
            None
        });
        for report in &reports {
            tracing::warn!("{report}");
        }
        let document = &cluster.newest.document;
        identity.members.set_awaited(migration::load_awaited(dir));
        identity.follow(&cluster.newest);
        // First, because the next two writes erase the signs of an earlier release.
        if let Err(error) = state::copies::store(dir, &config.copies) {
            tracing::warn!(
                "copies of the cluster settings in the file may take effect again at the next start: {error}"
            );
        }
        if !is_stored && let Err(error) = state::applied::renew(dir, &applied) {
            tracing::warn!(
                "an edit of the configuration file before the next start will have no effect: {error}"
            );
        }
        let (last_generation, wall) = (state::last_generation(dir), clock::wall().unsigned_abs());
        // If the number cannot be stored, the node continues, and `status` names the cause.
        let stored_generation =
            state::next_generation(dir, wall).inspect_err(|error| tracing::warn!("{error}")).ok();
        let generation = stored_generation.unwrap_or(wall.max(last_generation.saturating_add(1)));
        let incarnation = Incarnation(u128::from_le_bytes(random()));
        let networks = local::own_networks(&config);
        let mut engine =
            engine_config(&config, &networks, (document.cluster, identity.node), incarnation, generation);
        engine.first_term = Some(terms::first(state::load_term(dir), (last_generation, generation), wall));
        engine.standby = state::stands_by(dir);
        engine.moves = state::moves::load(dir, clock::wall());
        engine.known_ports = state::ports::load(dir);
        engine.known_sites = state::sites::load(dir);
        engine.earlier_lease = match state::begin_lease(dir, config.cluster.timers.lease) {
            Ok(earlier) => earlier,
            Err(error) if grants_leases(&config, &cluster) => return Err(error.into()),
            // The background thread repeats the write.
            Err(_) => state::earlier_lease(dir),
        };
        let identity = Arc::new(identity);
        Ok(Start {
            options,
            file,
            reader,
            applied,
            has_edit: edited.is_some(),
            settings,
            config,
            identity,
            cluster,
            last_generation: if stored_generation.is_some() { last_generation } else { generation },
            engine,
            saved_state,
            reports,
            unreadable: Arc::default(),
        })
    }
}

/// False for a single node that only has virtual routers or services.
fn grants_leases(config: &Config, cluster: &StoredCluster) -> bool {
    !config.vips.is_empty() || cluster.newest.document.members.len() > 1
}

/// Fails if the file has another name or role than the member. A removed node passes, so that it can say that it was removed.
pub(super) fn check_member(node: &Node, member: Option<&Member>, path: &Path) -> Result<(), DaemonError> {
    let Some(member) = member else { return Ok(()) };
    for (key, file, document) in
        [("name", &*node.name, &*member.name), ("role", node.role.as_str(), member.role.as_str())]
    {
        if file != document {
            return Err(DaemonError::OtherNode {
                path: path.into(),
                key,
                file: file.into(),
                document: document.into(),
            });
        }
    }
    Ok(())
}

fn cannot_resume(error: &StateError) -> String {
    format!("{error}; the next daemon process cannot resume the leases of the previous one, so VIPs may move")
}
