//! Loads the node's file again. What has changed in its shared tables is first proposed to the cluster, and all of the file
//! takes effect only once that is decided. An edit that the daemon finds at its start takes the same way, unless the
//! cluster settings have changed after it.

use super::active_config::ActiveConfig;
use super::{Caution, Edited, SettingsChange, requests};
use crate::config::settings::edit::{Edit, Merged, Shared};
use crate::config::settings::level;
use crate::config::settings::show::Sources;
use crate::config::{Config, Source, file};
use crate::daemon::cluster::releases;
use crate::daemon::core::queues::CommandResult;
use crate::daemon::handles::Handles;
use crate::daemon::start::{Start, check_member};
use crate::io::cluster::state;
use crate::io::cluster::state::applied::Applied;
use crate::io::sys::local;
use haclusterd_proto::Priority;
use haclusterd_proto::document::Document;
use haclusterd_proto::settings::Settings;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::oneshot;

/// Maximum number of reloads that wait for an earlier one.
const MAX_WAITING: usize = 8;
const NOT_RELOADED: &str = "configuration not reloaded";
const OVERTAKEN: &str = "the cluster settings have changed meanwhile";

type Answer = oneshot::Sender<CommandResult>;

/// Checks the file, and has the cluster decide about its edits.
pub(in crate::daemon) struct Reloader {
    node: Arc<Handles>,
    /// The shared keys of the last file whose edit is in the cluster settings.
    applied: Applied,
    /// The file from the daemon's start has other shared keys than `applied`.
    has_edit: bool,
    /// Gets the decision about the edit that is proposed. `None`: no edit is proposed.
    proposal: Option<oneshot::Receiver<Proposed>>,
    /// The reloads that wait for this decision.
    waiting: VecDeque<(Caution, Answer)>,
    /// The file on the disk and the cluster settings, as [`Reloader::watch_file`] has last seen them.
    seen: (String, Settings),
}

/// A file that has passed all checks on this node.
pub(in crate::daemon) struct Checked {
    file: String,
    /// `None`: the cluster settings stay as they are.
    edit: Option<Edit>,
    merged: Merged,
    change: SettingsChange,
    config: Config,
    advice: Vec<String>,
}

/// The result of a proposal. `answer` is `None` for the edit that the daemon has found at its start.
pub(in crate::daemon) struct Proposed {
    checked: Checked,
    result: Result<(), String>,
    answer: Option<Answer>,
}

impl Reloader {
    pub(crate) fn new(node: Arc<Handles>, start: &Start) -> Reloader {
        Reloader {
            node,
            applied: start.applied.clone(),
            has_edit: start.has_edit,
            proposal: None,
            waiting: VecDeque::new(),
            seen: (start.file.clone(), start.settings.clone().unwrap_or_default()),
        }
    }

    /// Whether an edit is being decided. Until then, the file is not replaced, and new settings wait.
    pub(crate) fn is_proposing(&self) -> bool {
        self.proposal.is_some()
    }

    /// Waits for the decision, which must go to [`Reloader::finish`]. `None`: no edit is proposed. Safe to cancel.
    pub(crate) async fn decision(&mut self) -> Option<Proposed> {
        let decision = self.proposal.as_mut()?.await;
        self.proposal = None;
        decision.ok()
    }

    /// Reads the file again and applies all of it, or nothing.
    pub(crate) async fn reload(&mut self, active: &mut ActiveConfig, caution: Caution, answer: Answer) {
        if !self.is_proposing() {
            let file = active.reader().source.text().map_err(|error| error.to_string());
            self.load(active, file, caution, Some(answer)).await;
        } else if self.waiting.len() < MAX_WAITING {
            self.waiting.push_back((caution, answer));
        } else {
            let _ =
                answer.send(Err(format!("{NOT_RELOADED}: too many reloads wait for the voters; try again")));
        }
    }

    /// Reloads for a signal, and logs the result.
    pub(crate) async fn reload_and_log(&mut self, active: &mut ActiveConfig) {
        let (answer, result) = oneshot::channel();
        self.reload(active, Caution::Usual, answer).await;
        let events = self.node.events.clone();
        tokio::spawn(async move {
            match result.await {
                Ok(Ok(text)) => tracing::info!("{text}"),
                Ok(Err(error)) => {
                    tracing::error!("{error}");
                    // The mistakes could quote a password, and other nodes can read the events.
                    events.note(
                        true,
                        &format!("{NOT_RELOADED} after SIGHUP; to see why, run `haclusterd reload`"),
                    );
                }
                Err(_) => {}
            }
        });
    }

    /// Reports an edit that waits in the file, and records if new cluster settings overtake it.
    pub(crate) fn watch_file(&mut self, active: &mut ActiveConfig) {
        let Ok(file) = active.reader().source.text() else { return };
        let newest = self.node.document.newest();
        let are_settings_new = newest.document.settings != self.seen.1;
        if file == self.seen.0 && !are_settings_new || self.is_proposing() {
            return;
        }
        self.seen = (file.clone(), newest.document.settings.clone());
        let is_overtaken =
            (self.applied.is_overtaken || are_settings_new) && Shared::extract(&file) != self.applied.shared;
        self.store(Applied { is_overtaken, ..self.applied.clone() });
        let note = if file == active.file() { None } else { self.describe_edit(active, file) };
        active.note_waiting_edit(note);
    }

    /// `None`: a reload would change nothing.
    fn describe_edit(&self, active: &ActiveConfig, file: String) -> Option<String> {
        // The mistakes could quote a password.
        let Ok(Checked { merged, config, .. }) = self.check_file(active, file) else {
            return Some(
                "the file has an edit that a reload would refuse; to see why, run `haclusterd check` there"
                    .into(),
            );
        };
        let step = if active.config().needs_restart(&config).is_some() {
            "a restart"
        } else {
            "`haclusterd reload`"
        };
        let text = format!("an edit of the file waits for {step}");
        if !merged.changes.is_empty() {
            let doubt = match self.applied.is_overtaken {
                true => {
                    "; the cluster settings have changed since, so take it out of the file if it was undone"
                }
                false => "",
            };
            return Some(format!("{text}: {}{doubt}", merged.changes.join("; ")));
        }
        let settings = Some(&self.seen.1).filter(|settings| settings.version > 0);
        let unedited = active.reader().parse(active.file(), settings).ok();
        unedited.is_none_or(|(unedited, _)| unedited.after(active.config()) != config).then_some(text)
    }

    fn store(&mut self, applied: Applied) {
        if applied != self.applied {
            self.applied = applied.clone();
            self.node.writer.store("the applied file", move |dir| state::applied::store(dir, &applied));
        }
    }

    /// Proposes the edit that the daemon has found at its start, unless that is done, or the file has changed again.
    pub(crate) async fn propose_found_edit(&mut self, active: &mut ActiveConfig) {
        if self.has_edit && !self.is_proposing() && self.seen.0 == active.file() {
            let file = active.file().to_owned();
            self.load(active, Ok(file), Caution::AtStart, None).await;
        }
    }

    /// Checks a file, and what it would do to the VIPs.
    async fn try_file(
        &mut self,
        active: &mut ActiveConfig,
        file: Result<String, String>,
        caution: Caution,
    ) -> Result<Checked, String> {
        let mut checked = self.check_file(active, file?)?;
        if caution == Caution::AtStart && self.applied.is_overtaken && checked.edit.is_some() {
            return Err(format!(
                "{OVERTAKEN}; take it out of the file if it is not wanted, and run `haclusterd reload`: {}",
                checked.merged.changes.join("; ")
            ));
        }
        checked.config.refuse_new_sharing(Some(active.config()))?;
        let trial = requests::trial(&self.node, caution).await?;
        checked.advice.extend(trial.replaced_vips(&checked.config));

        // A keepalived.conf is reloaded as keepalived does it.
        if !checked.file.is_empty() {
            let document = &self.node.document.newest().document;
            let verdict = trial.judge(&checked.config, &checked.change);
            if let (Err(_), Some(edit)) = (&verdict, &checked.edit) {
                // This refusal comes first, because `--force` would not help.
                active.checker_for(&checked.file).change_by_file(document, edit)?;
            }
            checked.advice.extend(verdict?.into_iter().chain(local::missing_interfaces(&checked.config)));
        }
        checked.advice.extend(local::missing_web_address(&checked.config));
        if let Some(key) = active.config().needs_restart(&checked.config) {
            let path = active.reader().source.path().display();
            let mut text = format!("{path}: {key} can only change when the daemon restarts");
            // No reload could apply this edit, so the restart must.
            if checked.edit.as_ref().is_some_and(Edit::changes_timers) {
                self.store(Applied { is_overtaken: false, ..self.applied.clone() });
                text += &format!(
                    "\nthe restart changes this for all nodes: {}",
                    checked.merged.changes.join("; ")
                );
            }
            return Err(text);
        }
        Ok(checked)
    }

    async fn load(
        &mut self,
        active: &mut ActiveConfig,
        file: Result<String, String>,
        caution: Caution,
        answer: Option<Answer>,
    ) {
        let mut checked = match self.try_file(active, file, caution).await {
            Ok(checked) => checked,
            Err(why) => return refuse(active, &why, answer),
        };
        let Some(edit) = checked.edit.take() else {
            let text = self.use_file(active, checked);
            return drop(answer.map(|answer| answer.send(Ok(text))));
        };
        let (checker, known) = (active.checker_for(&checked.file), self.seen.1.clone());
        let text = format!("edited the file: {}", checked.merged.changes.join("; "));
        let change = Box::new(move |document: &Document| match checker.change_by_file(document, &edit)? {
            // A node that was down learns of later settings only now.
            Some(_) if caution == Caution::AtStart && document.settings != known => Err(OVERTAKEN.into()),
            next => Ok(next),
        });
        let (document, (sender, decision)) = (self.node.document.clone(), oneshot::channel());
        self.proposal = Some(decision);
        tokio::spawn(async move {
            let result = match document.check_permission() {
                Ok(()) => document.change_settings(text, change).await,
                refused => refused,
            };
            let _ = sender.send(Proposed { checked, result, answer });
        });
    }

    /// Finishes a reload whose edit the cluster has decided or refused.
    pub(crate) async fn finish(
        &mut self,
        active: &mut ActiveConfig,
        Proposed { checked, result, answer }: Proposed,
    ) {
        match result {
            Ok(()) => {
                let (text, writer) = (self.use_file(active, checked), self.node.writer.clone());
                tokio::spawn(async move {
                    writer.flush().await;
                    answer.map(|answer| answer.send(Ok(text)))
                });
            }
            Err(why) => {
                let path = active.reader().source.path().display().to_string();
                refuse(active, &format!("{path} changes the cluster settings: {why}"), answer);
                self.watch_file(active);
                active.apply_settings();
            }
        }
        while !self.is_proposing()
            && let Some((caution, answer)) = self.waiting.pop_front()
        {
            self.reload(active, caution, answer).await;
        }
    }

    fn check_file(&self, active: &ActiveConfig, file: String) -> Result<Checked, String> {
        let newest = self.node.document.newest();
        let settings = Some(&newest.document.settings).filter(|settings| settings.version > 0);
        let edited =
            settings.map(|settings| active.reader().edited(&self.applied, &file, settings)).transpose()?;
        let (edit, merged, change, config, advice) = match edited.flatten() {
            Some(Edited { edit, merged, change, config, advice }) => {
                (Some(edit), merged, change, config, advice)
            }
            None => {
                // A node whose file does not fit the newest settings keeps those that it has.
                let parsed = active.reader().parse(&file, settings);
                let parsed = parsed.or_else(|_| active.reader().parse(&file, active.settings()));
                let (config, advice) = parsed.map_err(|error| error.to_string())?;
                (None, Merged::default(), SettingsChange::default(), config, advice)
            }
        };
        let path = active.reader().source.path().display();
        // Timers in a file change with a restart, and those that the settings bring wait for one.
        let config = if edit.as_ref().is_some_and(Edit::changes_timers) {
            config
        } else {
            config.after(active.config())
        };
        if let Source::Toml(path) = &active.reader().source {
            let member = newest.document.member(self.node.identity.node);
            check_member(&config.node, member, path).map_err(|error| error.to_string())?;
        }
        if settings.is_none() {
            let [present, next] =
                [active.config(), &config].map(|config| level::of_settings(&config.shared_toml()));
            releases::check_change(
                (&present, &next),
                &newest.document,
                self.node.identity.node,
                &self.node.transport,
            )
            .map_err(|why| format!("{path}: {why}"))?;
        }
        Ok(Checked { file, edit: edit.filter(|_| merged.text.is_some()), merged, change, config, advice })
    }

    /// Applies a file whose edit is in the cluster settings. Returns the answer for the operator.
    fn use_file(
        &mut self,
        active: &mut ActiveConfig,
        Checked { file, merged, advice, .. }: Checked,
    ) -> String {
        self.store(self.applied.after(&file));
        self.seen = (file.clone(), self.node.document.newest().document.settings.clone());
        self.has_edit = false;
        let old_file = active.apply_file(file);
        let mut lines = vec![format!("configuration reloaded: {}", active.reader().source.path().display())];
        if !merged.changes.is_empty() {
            lines.push(format!(
                "version {} of the cluster settings has these changes for all nodes:",
                active.config().settings
            ));
            lines.extend(merged.changes.iter().map(|change| format!("  {change}")));
        }
        let inherited = active.sources().inherited_since(&Sources::new(active.config(), &old_file, ""));
        let inherited = inherited.iter().map(|what| {
            format!("{what} stays, because the cluster settings have it; see `haclusterd settings edit`")
        });
        let lacks: Vec<String> =
            active.config().lacks.iter().filter(|lack| !advice.contains(lack)).cloned().collect();
        for warning in merged.kept.into_iter().chain(inherited).chain(advice).chain(lacks) {
            tracing::warn!("{warning}");
            lines.push(format!("warning: {warning}"));
        }
        if let Some(settings) = active.settings() {
            lines.extend(
                active
                    .reader()
                    .differences(active.file(), &settings.text)
                    .iter()
                    .map(|line| format!("note: {line}")),
            );
        }
        let notes = [active.config().outdated_copies(active.file()), active.config().unused_parts()];
        lines.extend(notes.concat().iter().map(|line| format!("note: {line}")));
        lines.join("\n")
    }

    /// Changes the configuration file for an operator on another node.
    pub(crate) async fn set_priority(
        &mut self,
        active: &mut ActiveConfig,
        priority: Priority,
    ) -> CommandResult {
        let name = active.config().node.name.clone();
        let Source::Toml(path) = active.reader().source.clone() else {
            return Err(format!("{name} runs a keepalived.conf; change that file"));
        };
        let trial = requests::trial(&self.node, Caution::Usual).await?;
        let mut reload = || {
            let checked = self.check_file(active, active.reader().source.text().ok()?).ok()?;
            // That operator knows nothing of other edits in this file.
            trial.judge(&checked.config, &SettingsChange::default()).ok()?;
            let needs_restart = active.config().needs_restart(&checked.config).is_some();
            (checked.edit.is_none() && !needs_restart && !self.is_proposing())
                .then(|| self.use_file(active, checked))
        };
        let reloaded = file::set_priority(&path, priority, || reload().ok_or(()));
        let reloaded = reloaded.map_err(|error| format!("{error}; run the command on {name}"))?;
        // The mistakes could quote a password.
        let text = reloaded.map_err(|()| {
            format!("{name} cannot apply its configuration file; to see why, run `haclusterd reload` there")
        })?;
        Ok(format!("{name} has priority {priority}; {text}"))
    }
}

/// `answer` is `None` for the edit that the daemon has found at its start.
fn refuse(active: &mut ActiveConfig, why: &str, answer: Option<Answer>) {
    match answer {
        Some(answer) => drop(answer.send(Err(format!("{NOT_RELOADED}:\n{why}")))),
        None => active.note_refused_edit(why),
    }
}
