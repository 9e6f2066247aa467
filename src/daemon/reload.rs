//! Loads the node's file again. What has changed in its shared tables is first proposed to the cluster, and all of the file
//! takes effect only once that is decided. An edit that the daemon finds at its start takes the same way.

use super::CommandResult;
use super::background::Background;
use super::control_api::Change;
use super::settings::Edited;
use crate::config::edit::{Edit, Merged, Shared};
use crate::config::show::Sources;
use crate::config::{Source, file};
use crate::io::cluster::state;
use haclusterd_proto::Priority;
use haclusterd_proto::document::Document;
use std::collections::VecDeque;
use tokio::sync::oneshot;

/// Maximum number of reloads that wait for an earlier one.
const MAX_WAITING: usize = 8;
const NOT_RELOADED: &str = "configuration not reloaded";

type Answer = oneshot::Sender<CommandResult>;

/// The reloads that are not finished.
#[derive(Default)]
pub(super) struct Reloads {
    /// An edit is being decided. Until then, the file is not replaced, and new settings wait for it.
    pub is_proposing: bool,
    waiting: VecDeque<Answer>,
    /// Why the edit that the daemon has found at its start is not in force. `None`: there is none, or no result yet.
    pub refusal: Option<String>,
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

impl Background {
    /// Reads the file again and applies all of it, or nothing.
    pub(super) fn reload(&mut self, answer: Answer) {
        if !self.reloads.is_proposing {
            let file = self.start.reader.source.text().map_err(|error| error.to_string());
            self.load(file, Some(answer));
        } else if self.reloads.waiting.len() < MAX_WAITING {
            self.reloads.waiting.push_back(answer);
        } else {
            let _ =
                answer.send(Err(format!("{NOT_RELOADED}: too many reloads wait for the voters; try again")));
        }
    }

    /// Reloads for a signal, and logs the result.
    pub(super) fn reload_and_log(&mut self) {
        let (answer, result) = oneshot::channel();
        self.reload(answer);
        let events = self.control_api.events.clone();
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
    pub(super) fn propose_found_edit(&mut self) {
        if self.start.has_edit && !self.reloads.is_proposing {
            self.load(Ok(self.start.file.clone()), None);
        }
    }

    fn load(&mut self, file: Result<String, String>, answer: Option<Answer>) {
        let mut checked = match file.and_then(|file| self.check_file(file)) {
            Ok(checked) => checked,
            Err(why) => return self.refuse(&why, answer),
        };
        let Some(edit) = checked.edit.take() else {
            let text = self.use_file(checked);
            return drop(answer.map(|answer| answer.send(Ok(text))));
        };
        let mut checker = self.checker();
        checker.file.clone_from(&checked.file);
        let text = format!("edited the file: {}", checked.merged.changes.join("; "));
        let change = Box::new(move |document: &Document| checker.change_by_file(document, &edit));
        let (document, changes) = (self.document.clone(), self.control_api.change_sender.clone());
        self.reloads.is_proposing = true;
        tokio::spawn(async move {
            let result = match document.check_permission() {
                Ok(()) => document.change_settings(text, change).await,
                refused => refused,
            };
            let proposed = Box::new(Proposed { checked, result, answer });
            let _ = changes.send((Change::Proposed(proposed), oneshot::channel().0)).await;
        });
    }

    /// Finishes a reload whose edit the cluster has decided or refused.
    pub(super) fn finish_reload(&mut self, Proposed { checked, result, answer }: Proposed) {
        self.reloads.is_proposing = false;
        match result {
            Ok(()) => {
                let (text, writer) = (self.use_file(checked), self.writer.clone());
                tokio::spawn(async move {
                    writer.flush().await;
                    answer.map(|answer| answer.send(Ok(text)))
                });
            }
            Err(why) => {
                let path = self.start.reader.source.path().display().to_string();
                self.refuse(&format!("{path} changes the cluster settings: {why}"), answer);
                self.apply_settings();
            }
        }
        while !self.reloads.is_proposing
            && let Some(answer) = self.reloads.waiting.pop_front()
        {
            self.reload(answer);
        }
    }

    fn refuse(&mut self, why: &str, answer: Option<Answer>) {
        if let Some(answer) = answer {
            return drop(answer.send(Err(format!("{NOT_RELOADED}:\n{why}"))));
        }
        let text = format!("an edit of the file is not in force: {}", why.lines().next().unwrap_or_default());
        if self.reloads.refusal.as_ref() != Some(&text) {
            tracing::warn!("{text}");
            self.reloads.refusal = Some(text);
            self.update_report();
        }
    }

    fn check_file(&self, file: String) -> Result<Checked, String> {
        let (start, newest) = (&self.start, self.document.newest());
        let settings = Some(&newest.document.settings).filter(|settings| settings.version > 0);
        let edited =
            settings.map(|settings| start.reader.edited(&start.applied, &file, settings)).transpose()?;
        let (edit, merged, config, advice) = match edited.flatten() {
            Some(Edited { edit, merged, config, advice }) => (Some(edit), merged, config, advice),
            None => {
                // A node whose file does not fit the newest settings keeps those that it has.
                let parsed = start.reader.parse(&file, settings);
                let parsed = parsed.or_else(|_| start.reader.parse(&file, start.settings.as_ref()));
                let (config, advice) = parsed.map_err(|error| error.to_string())?;
                (None, Merged::default(), config, advice)
            }
        };
        let path = start.reader.source.path().display();
        // Timers in a file change with a restart, and those that the settings bring wait for one.
        let config = if edit.as_ref().is_some_and(Edit::changes_timers) {
            config
        } else {
            config.after(&start.config)
        };
        if let Some(key) = start.config.needs_restart(&config) {
            return Err(format!("{path}: {key} can only change when the daemon restarts"));
        }
        if settings.is_none() {
            self.check_level_of_file(&config).map_err(|why| format!("{path}: {why}"))?;
        }
        Ok(Checked { file, edit: edit.filter(|_| merged.text.is_some()), merged, advice })
    }

    /// Applies a file whose edit is in the cluster settings. Returns the answer for the operator.
    fn use_file(&mut self, Checked { file, merged, advice, .. }: Checked) -> String {
        let old_file = std::mem::replace(&mut self.start.file, file);
        let shared = Shared::extract(&self.start.file);
        if shared != self.start.applied.shared {
            self.start.applied.shared = shared;
            self.start.applied.borrowed = merged.borrowed;
            let applied = self.start.applied.clone();
            self.writer.store("the applied file", move |dir| state::applied::store(dir, &applied));
        }
        self.start.has_edit = false;
        self.reloads.refusal = None;
        self.refused_settings = None;
        if !self.apply_settings()
            && let Ok((config, _)) = self.start.reader.parse(&self.start.file, self.start.settings.as_ref())
        {
            self.apply_config(config.after(&self.start.config));
        }
        let start = &self.start;
        let mut lines = vec![format!("configuration reloaded: {}", start.reader.source.path().display())];
        if !merged.changes.is_empty() {
            lines.push(format!(
                "version {} of the cluster settings has these changes for all nodes:",
                start.config.settings
            ));
            lines.extend(merged.changes.iter().map(|change| format!("  {change}")));
        }
        let inherited = self.sources().inherited_since(&Sources::new(&start.config, &old_file, ""));
        let inherited = inherited.iter().map(|what| {
            format!("{what} stays, because the cluster settings have it; see `haclusterd settings edit`")
        });
        let lacks: Vec<String> =
            start.config.lacks.iter().filter(|lack| !advice.contains(lack)).cloned().collect();
        for warning in merged.kept.into_iter().chain(inherited).chain(advice).chain(lacks) {
            tracing::warn!("{warning}");
            lines.push(format!("warning: {warning}"));
        }
        if let Some(settings) = &start.settings {
            lines.extend(
                start
                    .reader
                    .differences(&start.file, &settings.text)
                    .iter()
                    .map(|line| format!("note: {line}")),
            );
        }
        lines.join("\n")
    }

    /// Changes the configuration file for an operator on another node.
    pub(super) fn set_priority(&mut self, priority: Priority) -> CommandResult {
        let name = self.start.config.node.name.clone();
        let Source::Toml(path) = self.start.reader.source.clone() else {
            return Err(format!("{name} runs a keepalived.conf; change that file"));
        };
        let mut reload = || {
            let checked = self.check_file(self.start.reader.source.text().ok()?).ok()?;
            // That operator knows nothing of other edits in this file.
            (checked.edit.is_none() && !self.reloads.is_proposing).then(|| self.use_file(checked))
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
