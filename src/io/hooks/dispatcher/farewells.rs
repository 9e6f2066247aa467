//! Lets hooks learn that a VIP is gone, under the name and with the addresses that they know.
//!
//! If a configured VIP has that name or one of those addresses, a late run could undo what the hook does for that one. So
//! the hook's last run for the old VIP comes first, and is not repeated if it fails.

use super::{Dispatcher, HookKey};
use crate::config::Config;
use crate::config::hooks::Hook;
use crate::engine::hooks::{HookState, Policy, StateChange};
use crate::engine::time::Instant;
use std::collections::BTreeSet;
use std::sync::Arc;

const REASON: &str = "the configuration no longer has it with this name and these addresses";
/// Maximum number of runs for a VIP that is gone, which take 15 s. The hook may fail for good, as with a mistyped address.
const MAX_RUNS: u32 = 5;

impl Dispatcher {
    /// Queues the last runs for the VIPs that are gone, and forgets all other records that `config` has no use for. A hook that was
    /// removed together with its VIP is still in `old`.
    pub(super) fn queue_farewells(&mut self, old: &Config, now: Instant) {
        let mut in_use: BTreeSet<String> = self.addresses.keys().cloned().collect();
        in_use.extend(self.addresses.values().flatten().cloned());

        let mut farewells = std::mem::take(&mut self.farewells);
        for (key, mut record) in std::mem::take(&mut self.records) {
            let is_named = |hook: &&Hook| hook.name == key.hook && hook.alerts.is_none();
            let configured = self.config.hooks.iter().find(is_named);
            let present = self.addresses.get(&key.vip);
            if present == Some(&key.addresses) {
                // A hook that has changed runs again.
                if configured.is_some_and(|hook| hook.is_for(&key.vip) && old.hooks.contains(hook)) {
                    self.records.insert(key, record);
                }
                continue;
            }

            let former = farewells.remove(&key).or_else(|| old.hooks.iter().find(is_named).cloned());
            let Some(hook) = configured.cloned().or(former) else { continue };

            // With more addresses, the hook's next run is about all that it knows.
            let has_grown = present.is_some_and(|all| key.addresses.iter().all(|one| all.contains(one)));
            let was_owner = record.changed.part == HookState::Owner;
            let must_end = was_owner && !has_grown;
            if must_end {
                let record = Arc::make_mut(&mut record);
                record.changed = end_of(&record.changed, &self.config.node.name);
                record.owed = true;
            } else if (was_owner || !record.owed) && !self.hooks.owes(&key) {
                continue;
            }

            let has_successor = key.words().any(|word| in_use.contains(word));
            let policy = Policy { retry: configured.is_some() && !has_successor, again: None };
            if must_end || !self.hooks.owes(&key) {
                self.hooks.tell(key.clone(), record.changed.clone(), policy, now);
            } else {
                self.hooks.set_policy(&key, policy, now);
            }
            self.farewells.insert(key.clone(), hook);
            self.records.insert(key, record);
        }
        self.hooks.retain(|key| self.records.contains_key(key));
    }

    /// Called before a run ends. If it is the last one that a farewell gets, it is not repeated.
    pub(super) fn limit_farewell(&mut self, key: &HookKey, now: Instant) {
        let is_last =
            self.hooks.troubles().any(|(of, trouble)| of == key && trouble.failures + 1 >= MAX_RUNS);
        if is_last && self.farewells.contains_key(key) {
            self.hooks.set_policy(key, Policy::default(), now);
        }
    }

    /// Lets each run wait for the farewells that could undo it.
    pub(super) fn hold_successors(&mut self) {
        let mut taken = BTreeSet::new();
        for key in self.farewells.keys() {
            taken.extend(key.words().map(|word| (key.hook.as_str(), word)));
        }

        self.hooks.hold(|key: &HookKey| {
            !self.farewells.contains_key(key)
                && key.words().any(|word| taken.contains(&(key.hook.as_str(), word)))
        });
    }
}

/// The change that follows this ownership of the node `me`.
fn end_of(owned: &StateChange, me: &str) -> StateChange {
    StateChange {
        part: HookState::Backup,
        old_owner: me.into(),
        new_owner: String::new(),
        reason: REASON.into(),
        ..owned.clone()
    }
}
