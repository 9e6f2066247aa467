//! Turns an edit of a node's file into a change of the cluster settings.
//!
//! `[cluster]` and `[[vip]]` in a file are an input. Only what has changed in them since the last reload is proposed, so a
//! file that is out of date undoes nothing. Three texts are compared key by key: the file before and after the edit, and
//! the present settings.

mod renumbering;
mod tables;
#[cfg(test)]
mod tests;

use super::write::{line, text_line};
use crate::config::{ConfigError, ParsedSettings, key};
use haclusterd_proto::VipId;
use renumbering::Renumbering;
use std::path::{Path, PathBuf};
pub use tables::Shared;
pub(super) use tables::{TIMERS, Table};
use toml::Value;
use toml::de::DeTable;
use toml_edit::{DocumentMut, Item, TableLike};

/// Maximum number of lines in a list of changes, conflicts or differences.
const MAX_LINES: usize = 10;

/// The shared tables of a file before and after an edit.
#[derive(Debug, Clone)]
pub(crate) struct Edit {
    old: Shared,
    new: Shared,
    /// The edited file, for the lines of conflicts.
    path: PathBuf,
    text: String,
}

/// What an edit makes of the cluster settings.
#[derive(Debug, Default)]
pub(crate) struct Merged {
    /// The new settings. `None`: they stay as they are.
    pub text: Option<String>,
    /// A line for each change.
    pub changes: Vec<String>,
    /// Warnings about parts that were removed from the file but stay in force, or that end or pass to another VIP although the
    /// file never had them.
    pub kept: Vec<String>,
}

/// A merge that is under way.
#[derive(Default)]
struct Merger {
    merged: Merged,
    conflicts: Vec<Conflict>,
}

/// An edit that the cluster settings contradict.
struct Conflict {
    table: Place,
    key: String,
    text: String,
}

/// A table of the edited file.
#[derive(Clone, Copy)]
enum Place {
    Cluster,
    Vip(usize),
}

impl Edit {
    /// `before` and `only_for_host`: what [`Shared`] has returned for the file before the edit. `path` only appears in messages.
    ///
    /// # Errors
    /// If the shared tables have mistakes.
    pub(crate) fn new(
        before: &str,
        only_for_host: &[VipId],
        file: &str,
        path: &Path,
    ) -> Result<Edit, ConfigError> {
        let new = Shared::of_file(file, path)?;
        // What a later release has stored may have keys that this one lacks.
        let mut old = Shared::of_settings(before).unwrap_or_else(|_| new.clone());
        for vip in &mut old.vips {
            vip.is_only_for_host |= only_for_host.contains(&vip.id);
        }
        Ok(Edit { old, new, path: path.into(), text: file.into() })
    }

    /// `FILE:LINE: ` and the text of the conflict.
    fn describe(&self, Conflict { table, key, text }: &Conflict, root: &DeTable<'_>) -> String {
        let table = match table {
            Place::Cluster => root.get("cluster"),
            Place::Vip(at) => root.get("vip").and_then(|all| all.get_ref().get(*at)),
        };
        let value = table.and_then(|table| {
            [key, key::cluster::PROFILE.name()].iter().find_map(|key| table.get_ref().get(*key))
        });
        let at = value.or(table).map_or(0, |value| value.span().start);
        let line = 1 + self.text.bytes().take(at).filter(|byte| *byte == b'\n').count();
        format!("{}:{line}: {text}", self.path.display())
    }

    /// Whether the file has other timers than before.
    #[must_use]
    pub(crate) fn changes_timers(&self) -> bool {
        let differs = |key: &&str| self.old.cluster.get(key) != self.new.cluster.get(key);
        !self.new.is_empty() && TIMERS.iter().any(differs)
    }

    /// Applies the edit to the cluster settings. Their comments are kept.
    ///
    /// # Errors
    /// A line for each conflict, with both values, and the remedy.
    pub(crate) fn merge(&self, settings: &ParsedSettings<'_>) -> Result<Merged, String> {
        if self.old == self.new || self.old.is_empty() && self.new.is_empty() {
            return Ok(Merged::default());
        }
        if self.new.is_empty() && !self.old.vips.iter().any(|old| self.new.has_router_for(old)) {
            let kept = "the file no longer has [cluster] or [[vip]], so the cluster settings stay as they are; to remove \
                        a VIP: haclusterd vip remove NAME";
            return Ok(Merged { kept: vec![kept.into()], ..Merged::default() });
        }
        let present = Shared::of_parsed(settings).map_err(|error| error.to_string())?;
        let mut document = super::settle::parse(settings.text())?;
        let mut merger = Merger::default();
        let changes = merger.compare(
            (Place::Cluster, "cluster"),
            &self.old.cluster,
            &self.new.cluster,
            &present.cluster,
        );
        if !changes.is_empty() {
            let table = document.entry("cluster").or_insert(toml_edit::table()).as_table_like_mut();
            set_cluster(table.ok_or("[cluster] is not a table")?, &changes, &present.cluster);
        }
        let added = self.merge_vips(&mut merger, &present, &mut document)?;
        if !merger.conflicts.is_empty() {
            let root = DeTable::parse(&self.text).map_err(|error| error.to_string())?;
            let lines = merger.conflicts.iter().map(|conflict| self.describe(conflict, root.get_ref()));
            return Err(shortened(lines.collect()).join("\n"));
        }
        let Merged { changes, kept, .. } = merger.merged;
        let text = (!changes.is_empty()).then(|| document.to_string() + &added);
        Ok(Merged { text, changes: shortened(changes), kept: shortened(kept) })
    }

    /// Changes and removes VIPs in `document`. Returns the text of the new ones.
    fn merge_vips(
        &self,
        merger: &mut Merger,
        present: &Shared,
        document: &mut DocumentMut,
    ) -> Result<String, String> {
        let (mut added, mut removed) = (String::new(), self.old.vips.iter().map(Some).collect::<Vec<_>>());
        let renumbering = Renumbering::new(&self.old, &self.new, present);
        for (position, new) in self.new.vips.iter().enumerate() {
            let place = Place::Vip(position);
            let old =
                self.old.find(new).or_else(|| renumbering.predecessor(new)).and_then(|at| removed[at].take());
            if old.is_some_and(|old| old.table == new.table) {
                continue;
            }
            let label = format!("vip {}", new.name);
            let in_force = old.and_then(|old| present.find(old)).or_else(|| present.find(new));
            let is_replaced = |at: &usize| self.old.find(&present.vips[*at]).is_some();
            let Some(at) = in_force.or_else(|| present.named(new).filter(|at| !is_replaced(at))) else {
                let declares = [key::vip::NAME.name(), key::vip::ROUTES.name(), key::vip::RULES.name()];
                if new.is_only_for_host && !declares.iter().any(|key| new.table.has(key)) {
                    let text = format!(
                        "{label} is not added, because its table only has keys of this host; give it a `name`, or run \
                         `haclusterd vip add`"
                    );
                    // If the table replaces another one, half of the edit would be applied.
                    if self
                        .old
                        .vips
                        .iter()
                        .any(|old| self.new.find(old).is_none() && present.find(old).is_some())
                    {
                        merger.conflicts.push(Conflict { table: place, key: String::new(), text });
                    } else {
                        merger.merged.kept.push(text);
                    }
                    continue;
                }
                if old.is_some_and(|old| !old.is_only_for_host) {
                    let text = format!(
                        "{label}: this file changes it, but the cluster settings do not have it; remove it from the file, \
                         or first run `haclusterd vip add`"
                    );
                    merger.conflicts.push(Conflict {
                        table: place,
                        key: key::vip::ADDRESSES.name().into(),
                        text,
                    });
                    continue;
                }
                added += &new.to_toml();
                merger.merged.kept.extend(renumbering.warn_of_added(new));
                // Otherwise the other nodes would put it on their default interface.
                if let Some(interface) = &new.interface
                    && !new.table.has(key::vip::FIND_INTERFACE.name())
                {
                    added +=
                        &(text_line(key::vip::INTERFACE, interface) + &line(key::vip::FIND_INTERFACE, true));
                }
                merger.merged.changes.push(format!("{label}: added"));
                continue;
            };
            merger.merged.kept.extend(old.and_then(|old| renumbering.warn_of_guess(new, position, old)));
            let mut old = old.map_or_else(|| new.defaults(), |old| old.table.clone());
            if new.has_own_source {
                old = old.with_key_of(&new.table, key::vip::ROUTES.name());
            }
            let changes = merger.compare((place, &label), &old, &new.table, &present.vips[at].table);
            let table = document.get_mut("vip").and_then(|all| all.get_mut(at)?.as_table_like_mut());
            set_keys(table.ok_or("[[vip]] is not a table")?, &changes);
        }
        let mut gone = Vec::new();
        for old in removed.into_iter().flatten() {
            match present.find(old).filter(|_| !old.is_only_for_host || self.new.has_router_for(old)) {
                Some(at) => gone.push(at),
                None => merger.merged.kept.extend(present.find(old).or_else(|| present.named(old)).map(|at| {
                    let name = &present.vips[at].name;
                    format!("vip {name} stays, as the cluster settings say; to remove it: haclusterd vip remove {name}")
                })),
            }
        }
        gone.sort_unstable();
        for at in gone.into_iter().rev() {
            let name = &present.vips[at].name;
            // A virtual router goes on serving the addresses.
            if self.new.vips.is_empty() && !self.new.has_router_for(&present.vips[at]) {
                let text = format!(
                    "vip {name}: the file no longer has any [[vip]]; to remove it from all nodes, run `haclusterd vip \
                     remove {name}`; to keep it, also remove [cluster] from the file"
                );
                merger.conflicts.push(Conflict { table: Place::Cluster, key: String::new(), text });
            }
            merger.merged.kept.extend(renumbering.warn_of_removed(&present.vips[at], !added.is_empty()));
            super::settle::remove_vip(document, at);
            merger.merged.changes.push(format!("vip {name}: removed"));
        }
        Ok(added)
    }
}

impl Merger {
    /// Returns the keys to change in one table of the settings, each with its value. `None`: remove the key.
    fn compare(
        &mut self,
        (place, label): (Place, &str),
        old: &Table,
        new: &Table,
        present: &Table,
    ) -> Vec<(String, Option<Value>)> {
        let mut changes = Vec::new();
        for key in Table::keys_of(&[old, new]) {
            let [before, wanted, now] = [old, new, present].map(|table| table.get(&key));
            let is_edited = before != wanted || new.has(&key) && !old.has(&key);
            if !is_edited
                || wanted == now
                || key::file_wins(&key) && new.has(&key) && before != now
                || key == key::vip::ADDRESSES.name() && new.only_places_addresses_of(present, old)
            {
                continue;
            }
            let [wanted_text, now_text] = [new, present].map(|table| table.text(&key));
            if before == now || before.is_none() && present.has_stored_default(&key) {
                self.merged.changes.push(format!("{label}: {key} = {wanted_text}"));
                changes.push((key, wanted.cloned()));
            } else if new.has(&key) {
                let text = format!(
                    "{label}: {key} is {wanted_text} in this file, but the cluster settings were changed to {now_text}; \
                     write that into the file, or first change them with `haclusterd settings edit`"
                );
                self.conflicts.push(Conflict { table: place, key, text });
            } else {
                self.merged
                    .kept
                    .push(format!("{label}: {key} stays {now_text}, as the cluster settings say"));
            }
        }
        changes
    }
}

fn set_cluster(table: &mut dyn TableLike, changes: &[(String, Option<Value>)], present: &Table) {
    // The two timers are only valid together, and without a profile.
    if changes.iter().any(|(key, _)| TIMERS.contains(&key.as_str())) {
        table.remove(key::cluster::PROFILE.name());
        set_keys(table, &TIMERS.map(|key| (key.to_owned(), present.get(key).cloned())));
    }
    set_keys(table, changes);
}

fn set_keys(table: &mut dyn TableLike, changes: &[(String, Option<Value>)]) {
    for (key, value) in changes {
        let value = value.as_ref().and_then(|value| value.to_string().parse().ok());
        match (value.map(Item::Value), table.get_mut(key)) {
            (Some(value), Some(old)) => *old = value,
            (Some(value), None) => drop(table.insert(key, value)),
            (None, _) => drop(table.remove(key)),
        }
    }
}

/// A line for each value of a file that is not in force, because the cluster settings have another one.
///
/// # Errors
/// If the settings cannot be read.
pub(crate) fn differences(file: &Shared, settings: &str) -> Result<Vec<String>, ConfigError> {
    let all = compare(file, &Shared::of_settings(settings)?, ["in this file", "in the cluster settings"]);
    Ok(shortened(all.into_iter().map(|(_, line)| line).collect()))
}

/// Each key of `one` for which `other` has another value, with a sentence that names both places. The key is `None` for a VIP
/// that `other` lacks.
pub(crate) fn compare(
    one: &Shared,
    other: &Shared,
    [here, there]: [&str; 2],
) -> Vec<(Option<String>, String)> {
    let mut tables = vec![("cluster".to_owned(), &one.cluster, Some(&other.cluster))];
    for vip in &one.vips {
        tables.push((
            format!("vip {}", vip.name),
            &vip.table,
            other.find(vip).map(|at| &other.vips[at].table),
        ));
    }
    let mut lines = Vec::new();
    for (label, own, theirs) in tables {
        let Some(theirs) = theirs else {
            lines.push((None, format!("{label} is {here}, but not {there}")));
            continue;
        };
        for key in Table::keys_of(&[own, theirs]) {
            if own.has(&key)
                && !key::file_wins(&key)
                && own.get(&key) != theirs.get(&key)
                && (key != key::vip::ADDRESSES.name() || own.nets() != theirs.nets())
            {
                let line =
                    format!("{label}: {key} is {} {here}, but {} {there}", own.text(&key), theirs.text(&key));
                lines.push((Some(key), line));
            }
        }
    }
    lines
}

/// The first lines, and the number of the others.
pub(crate) fn shortened(mut lines: Vec<String>) -> Vec<String> {
    if lines.len() > MAX_LINES {
        let more = lines.split_off(MAX_LINES - 1).len();
        lines.push(format!("and {more} more"));
    }
    lines
}
