//! Loads the node's file again. What has changed in its shared tables is first proposed to the cluster, and all of the file
//! takes effect only once that is decided. An edit that the daemon finds at its start takes the same way.

use super::active_config::ActiveConfig;
use super::handles::Handles;
use super::queues::CommandResult;
use super::releases;
use super::settings::Edited;
use super::start::Start;
use crate::config::edit::{Edit, Merged, Shared};
use crate::config::show::Sources;
use crate::config::{Source, file, level};
use crate::io::cluster::state;
use crate::io::cluster::state::applied::Applied;
use haclusterd_proto::Priority;
use haclusterd_proto::document::Document;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::oneshot;

/// Maximum number of reloads that wait for an earlier one.
const MAX_WAITING: usize = 8;
const NOT_RELOADED: &str = "configuration not reloaded";

type Answer = oneshot::Sender<CommandResult>;

/// Checks the file, and has the cluster decide about its edits.
pub(super) struct Reloader {
    node: Arc<Handles>,
    /// The shared keys of the last file whose edit is in the cluster settings.
    applied: Applied,
    /// The file from the daemon's start has other shared keys than `applied`.
    has_edit: bool,
    /// Gets the decision about the edit that is proposed. `None`: no edit is proposed.
    proposal: Option<oneshot::Receiver<Proposed>>,
    /// The reloads that wait for this decision.
    waiting: VecDeque<Answer>,
}

/// A file that has passed all checks on this node.
pub(super) struct Checked {
    file: String,
    /// `None`: the cluster settings stay as they are.
    edit: Option<Edit>,
    merged: Merged,
    advice: Vec<String>,
}

/// The result of a proposal. `answer` is `None` for the edit that the daemon has found at its start.
pub(super) struct Proposed {
    checked: Checked,
    result: Result<(), String>,
    answer: Option<Answer>,
}

impl Reloader {
    pub fn new(node: Arc<Handles>, start: &Start) -> Reloader {
        Reloader {
            node,
            applied: start.applied.clone(),
            has_edit: start.has_edit,
            proposal: None,
            waiting: VecDeque::new(),
        }
    }

    /// Whether an edit is being decided. Until then, the file is not replaced, and new settings wait.
    pub fn is_proposing(&self) -> bool {
        self.proposal.is_some()
    }

    /// Waits for the decision, which must go to [`Reloader::finish`]. `None`: no edit is proposed. Safe to cancel.
    pub async fn decision(&mut self) -> Option<Proposed> {
        let decision = self.proposal.as_mut()?.await;
        self.proposal = None;
        decision.ok()
    }

    /// Reads the file again and applies all of it, or nothing.
    pub fn reload(&mut self, active: &mut ActiveConfig, answer: Answer) {
        if !self.is_proposing() {
            let file = active.reader().source.text().map_err(|error| error.to_string());
            self.load(active, file, Some(answer));
        } else if self.waiting.len() < MAX_WAITING {
            self.waiting.push_back(answer);
        } else {
            let _ =
                answer.send(Err(format!("{NOT_RELOADED}: too many reloads wait for the voters; try again")));
        }
    }

    /// Reloads for a signal, and logs the result.
    pub fn reload_and_log(&mut self, active: &mut ActiveConfig) {
        let (answer, result) = oneshot::channel();
        self.reload(active, answer);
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

    /// Proposes the edit that the daemon has found at its start, unless that is done.
    pub fn propose_found_edit(&mut self, active: &mut ActiveConfig) {
        if self.has_edit && !self.is_proposing() {
            let file = active.file().to_owned();
            self.load(active, Ok(file), None);
        }
    }

    fn load(&mut self, active: &mut ActiveConfig, file: Result<String, String>, answer: Option<Answer>) {
        let mut checked = match file.and_then(|file| self.check_file(active, file)) {
            Ok(checked) => checked,
            Err(why) => return refuse(active, &why, answer),
        };
        let Some(edit) = checked.edit.take() else {
            let text = self.use_file(active, checked);
            return drop(answer.map(|answer| answer.send(Ok(text))));
        };
        let mut checker = active.checker();
        checker.file.clone_from(&checked.file);
        let text = format!("edited the file: {}", checked.merged.changes.join("; "));
        let change = Box::new(move |document: &Document| checker.change_by_file(document, &edit));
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
    pub fn finish(&mut self, active: &mut ActiveConfig, Proposed { checked, result, answer }: Proposed) {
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
                active.apply_settings();
            }
        }
        while !self.is_proposing()
            && let Some(answer) = self.waiting.pop_front()
        {
            self.reload(active, answer);
        }
    }

    fn check_file(&self, active: &ActiveConfig, file: String) -> Result<Checked, String> {
        let newest = self.node.document.newest();
        let settings = Some(&newest.document.settings).filter(|settings| settings.version > 0);
        let edited =
            settings.map(|settings| active.reader().edited(&self.applied, &file, settings)).transpose()?;
        let (edit, merged, config, advice) = match edited.flatten() {
            Some(Edited { edit, merged, config, advice }) => (Some(edit), merged, config, advice),
            None => {
                // A node whose file does not fit the newest settings keeps those that it has.
                let parsed = active.reader().parse(&file, settings);
                let parsed = parsed.or_else(|_| active.reader().parse(&file, active.settings()));
                let (config, advice) = parsed.map_err(|error| error.to_string())?;
                (None, Merged::default(), config, advice)
            }
        };
        let path = active.reader().source.path().display();
        // Timers in a file change with a restart, and those that the settings bring wait for one.
        let config = if edit.as_ref().is_some_and(Edit::changes_timers) {
            config
        } else {
            config.after(active.config())
        };
        if let Some(key) = active.config().needs_restart(&config) {
            return Err(format!("{path}: {key} can only change when the daemon restarts"));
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
        Ok(Checked { file, edit: edit.filter(|_| merged.text.is_some()), merged, advice })
    }

    /// Applies a file whose edit is in the cluster settings. Returns the answer for the operator.
    fn use_file(
        &mut self,
        active: &mut ActiveConfig,
        Checked { file, merged, advice, .. }: Checked,
    ) -> String {
        let shared = Shared::extract(&file);
        if shared != self.applied.shared {
            self.applied.shared = shared;
            self.applied.borrowed = merged.borrowed;
            let applied = self.applied.clone();
            self.node.writer.store("the applied file", move |dir| state::applied::store(dir, &applied));
        }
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
        lines.join("\n")
    }

    /// Changes the configuration file for an operator on another node.
    pub fn set_priority(&mut self, active: &mut ActiveConfig, priority: Priority) -> CommandResult {
        let name = active.config().node.name.clone();
        let Source::Toml(path) = active.reader().source.clone() else {
            return Err(format!("{name} runs a keepalived.conf; change that file"));
        };
        let mut reload = || {
            let checked = self.check_file(active, active.reader().source.text().ok()?).ok()?;
            // That operator knows nothing of other edits in this file.
            (checked.edit.is_none() && !self.is_proposing()).then(|| self.use_file(active, checked))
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
