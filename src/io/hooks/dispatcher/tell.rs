//! Decides which hooks, notify programs and mails a state change or a new configuration causes.

use super::super::fifo::FifoWriter;
use super::super::mail::QueuedMail;
use super::super::message;
use super::{Dispatcher, Key};
use crate::config::hooks::{Hook, Notify};
use crate::config::{Config, ProgramRules};
use crate::engine::hooks::{HookState, Kind, Policy, StateChange};
use crate::engine::time::Instant;
use crate::io::cluster::state::HookRecord;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::JoinSet;

impl Dispatcher {
    /// Reports a state change to all that it concerns.
    pub(super) fn report(&mut self, changed: &StateChange, now: Instant) {
        if message::is_unnamed_group(&self.config, changed) {
            return;
        }
        let config = self.config.clone();
        let key = |changed: &StateChange| (format!("{:?}", changed.kind), changed.name.clone());
        let before = self.last_changes.insert(key(changed), changed.clone());
        let is_first = before.is_none();
        let is_repeated =
            changed.part == HookState::Owner && before.is_some_and(|before| before.is_as(changed));
        for changed in &self.told.translate(&config, changed) {
            log_as_keepalived(&config, changed);
            if config.fifo.is_some() {
                self.write_to_fifo(message::fifo_line(changed));
            }
            let Some(notify) = message::notify_of(&config, changed) else { continue };
            self.send_mail(notify, changed, is_first);
            if !message::programs(notify, changed).is_empty() {
                self.notifies.tell(key(changed), changed.clone(), Policy::default(), now);
            }
        }
        let is_concerned = |hook: &&Hook| changed.kind != Kind::Group && hook.is_for(&changed.name);
        for hook in config.hooks.iter().filter(is_concerned) {
            if is_repeated {
                // P8: the other node's hook has undone the last success.
                self.records.remove(&(hook.name.clone(), changed.name.clone()));
            }
            self.queue_hook(hook, changed, now);
        }
    }

    /// Sends a mail if the VIP has `smtp_alert`. As in keepalived, there is none when the daemon stops, or starts as a backup.
    fn send_mail(&self, notify: &Notify, changed: &StateChange, is_first: bool) {
        let is_expected = changed.part == HookState::Stop || (is_first && changed.part == HookState::Backup);
        let Some(settings) = self.config.mail.clone().filter(|_| notify.alert && !is_expected) else {
            return;
        };
        self.mailer.send(QueuedMail {
            settings,
            node: self.config.node.name.clone(),
            changed: changed.clone(),
        });
    }

    /// Queues a run of a hook, unless the hook has already succeeded for this state before the daemon was restarted.
    fn queue_hook(&mut self, hook: &Hook, changed: &StateChange, now: Instant) {
        let key = (hook.name.clone(), changed.name.clone());
        let again = hook.reconcile.filter(|_| changed.part == HookState::Owner);
        let policy = Policy { retry: true, again };
        let has_succeeded = |record: &Arc<HookRecord>| !record.owed && record.changed.is_as(changed);
        if self.records.get(&key).is_some_and(has_succeeded) {
            return self.hooks.has_heard(key, changed.clone(), policy, now);
        }
        let record = HookRecord { hook: hook.name.clone(), changed: changed.clone(), owed: true };
        self.records.insert(key.clone(), Arc::new(record));
        self.ledger_version = self.ledger.put(self.records.values());
        self.hooks.tell(key, changed.clone(), policy, now);
    }

    fn write_to_fifo(&mut self, line: String) {
        let dropped = self.fifo.push(line);
        let before = self.counters.fifo_dropped.fetch_add(dropped, Ordering::Relaxed);
        if dropped > 0 && before == 0 {
            tracing::warn!(
                "notify FIFO: the oldest lines are dropped, because its reader is missing or too slow; \
                 `notify_fifo_dropped` in `status -o json` counts them"
            );
        }
    }

    /// Applies a new configuration. Hooks that are new or have changed run for the current states.
    pub(super) fn reconfigure(&mut self, config: Config, now: Instant) {
        let old = std::mem::replace(&mut self.config, Arc::new(config));
        let config = self.config.clone();
        let (unchanged, changed): (Vec<&Hook>, Vec<&Hook>) =
            config.hooks.iter().partition(|hook| old.hooks.contains(hook));
        let stays = |(name, vip): &Key| {
            unchanged.iter().any(|hook| hook.name == *name && applies_to(&config, hook, vip))
        };
        self.hooks.retain(stays);
        self.records.retain(|key, _| stays(key));
        let states: Vec<StateChange> = self.last_changes.values().cloned().collect();
        for hook in changed {
            let is_concerned =
                |state: &&StateChange| state.kind != Kind::Group && applies_to(&config, hook, &state.name);
            for state in states.iter().filter(is_concerned) {
                self.queue_hook(hook, state, now);
            }
        }
        self.update_failing(now);
        if old.fifo != config.fifo {
            self.fifo = FifoWriter::default();
            self.fifo_reader = JoinSet::new();
            self.open_fifo(Duration::ZERO);
        }
    }
}

/// Logs the lines that people and programs look for in keepalived's log.
fn log_as_keepalived(config: &Config, StateChange { kind, name, part, .. }: &StateChange) {
    match kind {
        _ if config.program_rules == ProgramRules::Strict || *part == HookState::Stop => {}
        Kind::Group => tracing::info!("VRRP_Group({name}) Syncing instances to {} state", part.vrrp()),
        Kind::Router | Kind::Vip => tracing::info!("({name}) Entering {} STATE", part.vrrp()),
    }
}

/// Whether the VIP is configured and the hook runs for it.
pub(super) fn applies_to(config: &Config, hook: &Hook, vip: &str) -> bool {
    hook.is_for(vip) && config.all_vips().any(|known| known.name == vip)
}
