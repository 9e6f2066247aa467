//! Keeps the last changes of the VIPs' owners and the outages, for `haclusterd history`, `top` and the status page.

mod outages;

pub(crate) use outages::{MIN_OUTAGE_MS, Note};

use crate::io::locked;
use haclusterd_proto::history::{Outage, OwnerChange};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

/// Maximum number of changes. The oldest ones are forgotten.
pub(crate) const MAX_CHANGES: usize = 4096;

/// The changes that this node has seen, or has got from others.
#[derive(Debug, Default)]
pub(crate) struct History(Mutex<Changes>);

#[derive(Debug, Default)]
struct Changes {
    /// By VIP, term and new owner.
    all: BTreeMap<(String, u64, String), OwnerChange>,
    /// The keys of `all`, the oldest change first.
    by_time: BTreeSet<(u64, (String, u64, String))>,
    notes: outages::Notes,
    /// Rises whenever `all` or `notes` changes.
    version: u64,
}

/// Several nodes note the same change. The new owner knows best, unless it has just started. The name decides among the
/// others, so that all nodes keep the same note.
fn quality(change: &OwnerChange) -> impl Ord + use<'_> {
    (change.from.is_some(), change.noted_by == change.to, &change.noted_by)
}

/// Whether the first of two times of one note is late because its message was held up, which looks like a difference between
/// the clocks. A greater difference comes from a clock that was set.
fn was_delayed(known_ms: u64, new_ms: u64) -> bool {
    (1000..=120_000).contains(&known_ms.saturating_sub(new_ms))
}

impl History {
    /// Adds changes that are new, or better notes of known ones.
    pub(crate) fn add(&self, changes: impl IntoIterator<Item = OwnerChange>) {
        let mut known = locked(&self.0);
        for change in changes.into_iter().take(MAX_CHANGES).map(OwnerChange::bounded) {
            let key = (change.vip.clone(), change.term, change.to.clone());
            if known.all.get(&key).is_none_or(|old| {
                quality(old) < quality(&change)
                    || (quality(old) == quality(&change) && was_delayed(old.unix_ms, change.unix_ms))
            }) {
                let unix_ms = change.unix_ms;
                if let Some(old) = known.all.insert(key.clone(), change) {
                    known.by_time.remove(&(old.unix_ms, key.clone()));
                }
                known.by_time.insert((unix_ms, key));
                known.version += 1;
            }
        }

        while known.all.len() > MAX_CHANGES
            && let Some((_, oldest)) = known.by_time.pop_first()
        {
            known.all.remove(&oldest);
        }
    }

    /// The notes that name the previous owner, for those of these changes that do not.
    #[must_use]
    pub(crate) fn better_than(&self, changes: &[OwnerChange]) -> Vec<OwnerChange> {
        let known = locked(&self.0);
        let vague = changes.iter().filter(|change| change.from.is_none());
        let own =
            vague.filter_map(|change| known.all.get(&(change.vip.clone(), change.term, change.to.clone())));
        own.filter(|change| change.from.is_some()).cloned().collect()
    }

    /// The known versions of these notes that end earlier.
    #[must_use]
    pub(crate) fn shorter_than(&self, notes: &[Note]) -> Vec<Note> {
        let known = locked(&self.0);
        notes.iter().filter_map(|note| known.notes.shorter_than(note)).collect()
    }

    /// Adds notes of outages, or their ends.
    pub(crate) fn add_notes(&self, notes: Vec<Note>) {
        let mut known = locked(&self.0);
        if known.notes.add(notes) {
            known.version += 1;
        }
    }

    /// The `count` notes of outages that end last.
    #[must_use]
    pub(crate) fn notes(&self, count: usize) -> Vec<Note> {
        let mut all: Vec<Note> = locked(&self.0).notes.iter().cloned().collect();
        all.sort_by_key(|note| note.outage.end_ms());
        all.split_off(all.len().saturating_sub(count))
    }

    /// The notes of the outages that still last, by VIP.
    #[must_use]
    pub(crate) fn open_notes(&self) -> BTreeMap<String, Vec<Note>> {
        let mut open: BTreeMap<String, Vec<Note>> = BTreeMap::new();
        for note in locked(&self.0).notes.iter().filter(|note| note.outage.down_ms.is_none()) {
            open.entry(note.outage.vip.clone()).or_default().push(note.clone());
        }
        open
    }

    /// Each outage once, the oldest one first.
    #[must_use]
    pub(crate) fn outages(&self) -> Vec<Outage> {
        let changes = self.last(usize::MAX);
        locked(&self.0).notes.outages(&changes)
    }

    /// When this owner has taken the VIP over, in milliseconds since 1970.
    #[must_use]
    pub(crate) fn takeover_ms(&self, vip: &str, term: u64, owner: &str) -> Option<u64> {
        locked(&self.0).all.get(&(vip.to_owned(), term, owner.to_owned())).map(|change| change.unix_ms)
    }

    /// The newest `count` changes, the oldest one first, with what the notes of outages add to them.
    #[must_use]
    pub(crate) fn last(&self, count: usize) -> Vec<OwnerChange> {
        let mut changes = self.as_noted(count);
        locked(&self.0).notes.complete(&mut changes);
        changes
    }

    /// The newest `count` changes as they are stored and sent, the oldest one first.
    #[must_use]
    pub(crate) fn as_noted(&self, count: usize) -> Vec<OwnerChange> {
        let known = locked(&self.0);
        let newest = known.by_time.iter().skip(known.all.len().saturating_sub(count));
        newest.map(|(_, key)| known.all[key].clone()).collect()
    }

    /// Rises with each change of the history.
    #[must_use]
    pub(crate) fn version(&self) -> u64 {
        locked(&self.0).version
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(term: u64, noted_by: &str) -> OwnerChange {
        OwnerChange {
            unix_ms: term,
            vip: "web".into(),
            term,
            from: Some("lb1".into()),
            to: "lb2".into(),
            cause: format!("seen by {noted_by}\x1b"),
            unowned_ms: Some(500),
            noted_by: noted_by.into(),
        }
    }

    #[test]
    fn note_of_the_new_owner_counts_in_any_order() {
        for nodes in [["lb3", "lb2", "lb1"], ["lb2", "lb1", "lb3"]] {
            let history = History::default();
            history.add(nodes.map(|node| change(7, node)));
            assert_eq!(history.last(9).iter().map(|one| &*one.cause).collect::<Vec<_>>(), ["seen by lb2 "]);
        }
    }

    #[test]
    fn time_from_a_delayed_message_is_corrected() {
        let history = History::default();
        history
            .add([909_000, 900_000, 907_000, 5].map(|unix_ms| OwnerChange { unix_ms, ..change(7, "lb2") }));
        assert_eq!(history.last(1)[0].unix_ms, 900_000);
    }

    #[test]
    fn oldest_changes_are_forgotten() {
        let history = History::default();
        history.add((0..4000).map(|term| change(term, "lb2")));
        history.add((4000..5000).map(|term| change(term, "lb2")));
        let all = history.last(usize::MAX);
        assert_eq!((all.len(), all[MAX_CHANGES - 1].term), (MAX_CHANGES, 4999));
    }
}
