//! Decides which hooks, notify programs and mails a state change or a new configuration causes.

use super::super::fifo::FifoWriter;
use super::super::mail::QueuedMail;
use super::super::message;
use super::{Dispatcher, HookKey, addresses_by_name};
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
        let key = |changed: &StateChange| (changed.kind, changed.name.clone());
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
            let programs = message::programs(notify, changed);
            if !programs.is_empty() {
                self.notifies.tell(key(changed), programs, Policy::default(), now);
            }
        }
        for hook in &config.hooks {
            let Some(key) = self.hook_key(hook, changed) else { continue };
            if is_repeated {
                // P8: the other node's hook has undone the last success.
                self.records.remove(&key);
            }
            self.queue_hook(hook, key, changed, now);
        }
    }

    /// `None`: the hook does not run for this change.
    fn hook_key(&self, hook: &Hook, changed: &StateChange) -> Option<HookKey> {
        if changed.kind == Kind::Group || !hook.is_for(&changed.name) {
            return None;
        }
        let addresses = self.addresses.get(&changed.name)?.clone();
        Some(HookKey { hook: hook.name.clone(), vip: changed.name.clone(), addresses })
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
    fn queue_hook(&mut self, hook: &Hook, key: HookKey, changed: &StateChange, now: Instant) {
        let again = hook.reconcile.filter(|_| changed.part == HookState::Owner);
        let policy = Policy { retry: true, again };
        let has_succeeded = |record: &Arc<HookRecord>| !record.owed && record.changed.is_as(changed);
        if self.records.get(&key).is_some_and(has_succeeded) {
            return self.hooks.has_heard(key, changed.clone(), policy, now);
        }
        let addresses = key.addresses.clone();
        let record = HookRecord { hook: hook.name.clone(), changed: changed.clone(), owed: true, addresses };
        self.records.insert(key.clone(), Arc::new(record));
        self.store_records();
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

    /// Applies a new configuration. Hooks run for the current states if they or their VIPs are new or have changed.
    pub(super) fn reconfigure(&mut self, config: Config, now: Instant) {
        let old = std::mem::replace(&mut self.config, Arc::new(config));
        let config = self.config.clone();
        self.addresses = addresses_by_name(&config);
        let had_records = !self.records.is_empty();
        self.queue_farewells(&old, now);
        if had_records {
            self.store_records();
        }

        for (_, mut changed) in std::mem::take(&mut self.last_changes) {
            let Some(name) = new_name(&changed, &old, &config) else { continue };
            changed.name = name.into();
            for hook in &config.hooks {
                if let Some(key) = self.hook_key(hook, &changed).filter(|key| !self.records.contains_key(key))
                {
                    self.queue_hook(hook, key, &changed, now);
                }
            }
            self.last_changes.insert((changed.kind, changed.name.clone()), changed);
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

/// The name under which a VIP, virtual router or group keeps its state after a reload. `None`: it is gone, or begins again.
fn new_name<'c>(changed: &StateChange, old: &Config, new: &'c Config) -> Option<&'c str> {
    match changed.kind {
        Kind::Vip => {
            let id = old.vips.iter().find(|vip| vip.name == changed.name)?.id;
            Some(&new.vips.iter().find(|vip| vip.id == id)?.name)
        }
        Kind::Router => {
            let before = old.routers.iter().find(|router| router.vip.name == changed.name)?;
            let all = || new.routers.iter().filter(|router| router.vrid == before.vrid).map(|it| &it.vip);
            let same_addresses = all().find(|vip| vip.id == before.vip.id);
            Some(&same_addresses.or_else(|| all().find(|vip| vip.name == changed.name))?.name)
        }
        Kind::Group => Some(&new.groups.iter().find(|group| group.name == changed.name)?.name),
    }
}
