//! When to run hooks.
//!
//! A hook must end up with the present state, however slow it is. So only the last state change of each VIP and hook is kept,
//! and runs for that pair never overlap: an older run could otherwise end last. If the [`Policy`] says so, a failed run is
//! repeated after 1 s, and then at doubling delays up to 60 s.
//!
//! ```text
//!            tell                start           end: success
//!   nothing -----> waits for due -----> runs ------------------------> delivered (again at its interval)
//!                      ^                  |  end: failure, or a newer change
//!                      +------------------+
//! ```
//! How a hook is run, and what it receives, is decided in io/hooks.

use crate::time::Instant;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// Delay before a failed run is repeated. Each further failure doubles it.
const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Maximum delay before a failed run is repeated.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);

/// What a state change is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// A VIP that the cluster moves.
    Vip,
    /// A virtual router (VRRP).
    Router,
    /// Virtual routers that are master together or not at all.
    Group,
}

/// The state of a VIP on this node, as hooks know it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HookState {
    /// This node owns the VIP, and its addresses are installed.
    Owner,
    /// This node could own the VIP, but does not. Its addresses are removed.
    Backup,
    /// This node cannot own the VIP.
    Fault,
    /// The daemon is stopping.
    Stop,
}

impl HookState {
    /// The name that hooks receive.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            HookState::Owner => "owner",
            HookState::Backup => "backup",
            HookState::Fault => "fault",
            HookState::Stop => "stop",
        }
    }

    /// The name that keepalived uses.
    #[must_use]
    pub fn vrrp(self) -> &'static str {
        match self {
            HookState::Owner => "MASTER",
            HookState::Backup => "BACKUP",
            HookState::Fault => "FAULT",
            HookState::Stop => "STOP",
        }
    }
}

/// The new state of a VIP, a virtual router or a group on this node. Hooks receive these values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateChange {
    /// What has changed.
    pub kind: Kind,
    /// The name of the VIP, virtual router or group.
    pub name: String,
    /// The new state.
    pub part: HookState,
    /// This node's priority. 0 for a group.
    pub priority: u8,
    /// Name of the owner before the change. For a virtual router: its address. Empty: unknown.
    pub old_owner: String,
    /// Name of the owner after the change. For a virtual router: its address. Empty: unknown.
    pub new_owner: String,
    /// The term, which rises with each new owner. 0 for virtual routers and groups, which have none.
    pub epoch: u64,
    /// Why the state has changed. Empty for a group.
    pub reason: String,
}

impl StateChange {
    /// Returns true if a hook that has received one of the two changes does not need the other.
    #[must_use]
    pub fn is_as(&self, other: &StateChange) -> bool {
        let comparable = self.kind == Kind::Vip && self.part == other.part;
        // A node that has just started does not know the term of another owner.
        comparable && (self.part != HookState::Owner || self.epoch == other.epoch)
    }
}

/// How often a hook is run for one state change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// A failed run is repeated.
    pub retry: bool,
    /// Interval at which a successful run is repeated. `None`: it is not.
    pub again: Option<Duration>,
}

/// A hook that fails.
#[derive(Clone, Debug)]
pub struct Trouble {
    /// When the failures began.
    pub since: Instant,
    /// Number of failed runs for the last state change.
    pub failures: u32,
    /// The last error.
    pub error: String,
}

impl Trouble {
    fn new(since: Instant) -> Trouble {
        Trouble { since, failures: 0, error: String::new() }
    }
}

#[derive(Clone, Debug)]
struct Slot<T> {
    /// The last state change. `None`: there is nothing left to do.
    change: Option<T>,
    policy: Policy,
    /// When the next run is due.
    due: Instant,
    is_running: bool,
    /// See [`Queue::hold`].
    is_held: bool,
    /// A newer change arrived during the run.
    is_outdated: bool,
    /// The hook has succeeded for the last change.
    is_delivered: bool,
    trouble: Option<Trouble>,
}

/// The last state change for each key, and whether its hook has run. A key is a hook and a VIP.
#[derive(Clone, Debug)]
pub struct Queue<K, T> {
    slots: BTreeMap<K, Slot<T>>,
}

impl<K, T> Default for Queue<K, T> {
    fn default() -> Self {
        Queue { slots: BTreeMap::new() }
    }
}

impl<K: Ord + Clone, T: Clone> Queue<K, T> {
    /// Sets the last state change for a key. Its hook is run as soon as possible.
    pub fn tell(&mut self, key: K, change: T, policy: Policy, now: Instant) {
        let slot = self.slots.entry(key).or_insert_with(|| Slot {
            change: None,
            policy,
            due: now,
            is_running: false,
            is_held: false,
            is_outdated: false,
            is_delivered: false,
            trouble: None,
        });
        (slot.change, slot.policy, slot.due) = (Some(change), policy, now);
        (slot.is_outdated, slot.is_delivered) = (slot.is_running, false);
        if let Some(trouble) = &mut slot.trouble {
            trouble.failures = 0; // the hook has not failed for this change yet
        }
    }

    /// Like [`Queue::tell`], but the hook has already succeeded in an earlier incarnation of the daemon.
    pub fn has_heard(&mut self, key: K, change: T, policy: Policy, now: Instant) {
        self.tell(key.clone(), change, policy, now);
        self.note_success(&key, now);
    }

    /// Changes the policy for the last state change. A run that waits for its retry is due at once.
    pub fn set_policy(&mut self, key: &K, policy: Policy, now: Instant) {
        if let Some(slot) = self.slots.get_mut(key) {
            (slot.policy, slot.due) = (policy, slot.due.min(now));
        }
    }

    /// Until the next call, starts no run of the keys for which `must_wait` returns true.
    pub fn hold(&mut self, must_wait: impl Fn(&K) -> bool) {
        for (key, slot) in &mut self.slots {
            slot.is_held = must_wait(key);
        }
    }

    /// The hooks that must be started now, at most `room`. Those that have waited longest come first.
    #[must_use]
    pub fn start(&mut self, room: usize, now: Instant) -> Vec<(K, T)> {
        let is_waiting = |(_, slot): &(&K, &mut Slot<T>)| slot.is_waiting() && slot.due <= now;
        let mut due: Vec<_> = self.slots.iter_mut().filter(is_waiting).collect();
        due.sort_by_key(|(_, slot)| slot.due);
        let begin = |(key, slot): (&K, &mut Slot<T>)| {
            (slot.is_running, slot.is_outdated, slot.is_delivered) = (true, false, false);
            Some((key.clone(), slot.change.clone()?))
        };
        due.into_iter().take(room).filter_map(begin).collect()
    }

    /// Notes the end of a run.
    pub fn end(&mut self, key: &K, result: Result<(), String>, now: Instant) {
        let Some(slot) = self.slots.get_mut(key).filter(|slot| slot.is_running) else { return };
        slot.is_running = false;
        match result {
            Ok(()) if slot.is_outdated => slot.due = now,
            Ok(()) => self.note_success(key, now),
            Err(error) => slot.fail(error, now),
        }
    }

    /// Notes that a run takes too long. It still counts as running until [`Queue::end`].
    pub fn hangs(&mut self, key: &K, error: String, now: Instant) {
        if let Some(slot) = self.slots.get_mut(key).filter(|slot| slot.is_running) {
            slot.trouble.get_or_insert_with(|| Trouble::new(now)).error = error;
        }
    }

    fn note_success(&mut self, key: &K, now: Instant) {
        let Some(slot) = self.slots.get_mut(key) else { return };
        (slot.is_delivered, slot.trouble) = (true, None);
        match slot.policy.again {
            Some(pause) => slot.due = now + pause,
            None => slot.change = None,
        }
    }

    /// Forgets all keys for which `keep` returns false. Their present runs may finish, but are not repeated.
    pub fn retain(&mut self, keep: impl Fn(&K) -> bool) {
        self.slots.retain(|key, slot| slot.is_running || keep(key));
        self.slots
            .iter_mut()
            .filter(|(key, _)| !keep(key))
            .for_each(|(_, slot)| slot.policy = Policy::default());
    }

    /// When the next run is due. `None`: none is waiting.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        self.slots.values().filter(|slot| slot.is_waiting()).map(|slot| slot.due).min()
    }

    /// Returns true if no hook is running, and none is waiting except those that have failed.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        let failed = |slot: &Slot<T>| slot.trouble.as_ref().is_some_and(|trouble| trouble.failures > 0);
        self.slots
            .values()
            .all(|slot| !slot.is_running && (slot.change.is_none() || slot.is_delivered || failed(slot)))
    }

    /// Returns true if the hook has not succeeded for the last change.
    #[must_use]
    pub fn owes(&self, key: &K) -> bool {
        self.slots.get(key).is_some_and(|slot| slot.change.is_some() && !slot.is_delivered)
    }

    /// The hooks that fail.
    pub fn troubles(&self) -> impl Iterator<Item = (&K, &Trouble)> {
        self.slots.iter().filter_map(|(key, slot)| Some((key, slot.trouble.as_ref()?)))
    }
}

impl<T> Slot<T> {
    fn is_waiting(&self) -> bool {
        self.change.is_some() && !self.is_running && !self.is_held
    }

    fn fail(&mut self, error: String, now: Instant) {
        let trouble = self.trouble.get_or_insert_with(|| Trouble::new(now));
        trouble.error = error;
        if self.is_outdated {
            self.due = now;
        } else if self.policy.retry {
            trouble.failures = trouble.failures.saturating_add(1);
            self.due = now + retry_delay(trouble.failures);
        } else {
            (self.change, self.trouble) = (None, None);
        }
    }
}

fn retry_delay(failures: u32) -> Duration {
    let doubled = 1u32.checked_shl(failures.saturating_sub(1)).unwrap_or(u32::MAX);
    MIN_RETRY_DELAY.saturating_mul(doubled).min(MAX_RETRY_DELAY)
}

#[cfg(test)]
mod tests;
