//! The nodes' notes of outages, and the one list that follows from them. Nodes with the same notes show the same list.

use haclusterd_proto::history::{Outage, OwnerChange};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Maximum number of notes. The ones that have ended first are forgotten.
const MAX_NOTES: usize = 4096;
/// A shorter interruption is a failover, not an outage.
pub(crate) const MIN_OUTAGE_MS: u64 = 3000;
/// Maximum time by which a move is dated after the end of the note that it belongs to. Clocks differ.
const MAX_LAG_MS: u64 = 5000;

/// An outage as one node has seen it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Note {
    /// Identifies the note, together with its VIP and its node. Its time cannot, because that is converted between clocks.
    pub id: u64,
    pub outage: Outage,
}

/// By VIP, ID and node.
#[derive(Debug, Default)]
pub(super) struct Notes(BTreeMap<(String, u64, String), Note>);

impl Notes {
    /// Returns true if anything is new. The earliest end of an outage counts, because a node that was away sees it late.
    pub(crate) fn add(&mut self, notes: Vec<Note>) -> bool {
        let mut is_new = false;
        for Note { id, outage } in notes {
            let outage = outage.bounded();
            let key = (outage.vip.clone(), id, outage.noted_by.clone());
            let Some(Note { outage: known, .. }) = self.0.get_mut(&key) else {
                self.0.insert(key, Note { id, outage });
                is_new = true;
                continue;
            };

            if outage.down_ms.unwrap_or(u64::MAX) < known.down_ms.unwrap_or(u64::MAX) {
                known.down_ms = outage.down_ms;
                is_new = true;
            }
            if super::was_delayed(known.unix_ms, outage.unix_ms) {
                known.unix_ms = outage.unix_ms;
                is_new = true;
            }
        }

        if self.0.len() > MAX_NOTES {
            let mut all = Vec::from_iter(std::mem::take(&mut self.0));
            all.sort_by_key(|(_, note)| note.outage.end_ms());
            self.0.extend(all.into_iter().rev().take(MAX_NOTES));
        }
        is_new
    }

    /// The known version of this note, if it ends earlier.
    pub(crate) fn shorter_than(&self, note: &Note) -> Option<Note> {
        let known = self.0.get(&(note.outage.vip.clone(), note.id, note.outage.noted_by.clone()))?;
        (known.outage.down_ms? < note.outage.down_ms.unwrap_or(u64::MAX)).then(|| known.clone())
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Note> {
        self.0.values()
    }

    /// The earliest note of the outage that this change may have ended.
    fn ended_by(&self, change: &OwnerChange) -> Option<&Outage> {
        let from_vip = self.0.range((change.vip.clone(), 0, String::new())..).map(|(_, note)| &note.outage);
        from_vip
            .take_while(|it| it.vip == change.vip)
            .filter(|it| (it.unix_ms..=it.end_ms().saturating_add(MAX_LAG_MS)).contains(&change.unix_ms))
            .min_by_key(|it| it.unix_ms)
    }

    /// Adds what new owners could not know, because they had just started. `changes`: the oldest one first.
    pub(crate) fn complete(&self, changes: &mut [OwnerChange]) {
        let mut previous = BTreeMap::new();
        for change in changes {
            let before = previous.insert(change.vip.clone(), (change.unix_ms, change.to.clone()));
            if change.unowned_ms.is_none()
                && let Some((owned_at, owner)) = before
                && let Some(outage) = self.ended_by(change)
                && outage.unowned
                && outage.unix_ms >= owned_at
            {
                change.from = Some(owner);
                change.cause.clone_from(&outage.cause);
                change.unowned_ms = Some(change.unix_ms - outage.unix_ms);
            }
        }
    }

    /// Each outage once, the oldest one first. `changes`: as [completed](Notes::complete).
    pub(crate) fn outages(&self, changes: &[OwnerChange]) -> Vec<Outage> {
        // Once a node is no longer cut off, only the next owner's note tells whether the VIP was down.
        let noted = self.iter().map(|note| &note.outage);
        let mut parts: Vec<Outage> =
            noted.filter(|it| !it.cut_off || it.down_ms.is_none()).cloned().collect();
        for change in changes {
            if let Some(length @ MIN_OUTAGE_MS..) = change.unowned_ms
                && let Some(outage) = self.ended_by(change)
                // With a long lease, an ordinary failover also leaves such a gap.
                && change.unix_ms - outage.unix_ms >= MIN_OUTAGE_MS
            {
                let unix_ms = change.unix_ms.saturating_sub(length);
                parts.push(Outage { unix_ms, down_ms: Some(length), cut_off: false, ..outage.clone() });
            }
        }
        parts.sort_by(|a, b| (&a.vip, a.unix_ms).cmp(&(&b.vip, b.unix_ms)));

        let mut all: Vec<Outage> = Vec::new();
        for part in parts {
            match all.last_mut() {
                Some(last) if last.vip == part.vip && part.unix_ms <= last.end_ms() => {
                    let length = last.end_ms().max(part.end_ms()) - last.unix_ms;
                    last.down_ms = last.down_ms.and(part.down_ms).and(Some(length));
                    last.cut_off &= part.cut_off;
                }
                _ => all.push(part),
            }
        }
        all.sort_by_key(|outage| outage.unix_ms);
        all
    }
}
