//! Finds the lines that a node's file can lose, because the cluster settings decide their values, or because no VIP uses them.

use super::{edit, inherit, shared};
use crate::config::{Config, Vip, cluster_and_vips, counterparts, key};
use haclusterd_proto::Role;
use std::ops::Range;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// Some places in the file, and what they say.
type Part = (Vec<Range<usize>>, String);

impl Config {
    /// Texts such as `line 12: url of check nginx`. `read` makes the configuration from another text of the file.
    #[must_use]
    pub(crate) fn needless_lines(&self, file: &str, read: impl Fn(&str) -> Option<Config>) -> Vec<String> {
        let Ok(root) = DeTable::parse(file).map(Spanned::into_inner) else { return Vec::new() };
        let is_same_without = |remove: &dyn Fn(&mut toml::Table)| {
            let mut tables = file.parse().unwrap_or_default();
            remove(&mut tables);
            read(&tables.to_string()).is_some_and(|other| other.effect() == self.effect())
        };

        let shared: Vec<_> =
            ["cluster", "vip"].iter().flat_map(|name| tables(&root, name)).map(extent).collect();
        // Deleting a `[[vip]]` gives its addresses back to a `[[vrrp]]`.
        let can_lose_all = !shared.is_empty()
            && self.routers.is_empty()
            && is_same_without(&|file| file.retain(|name, _| name != "cluster" && name != "vip"));
        let mut parts = match can_lose_all {
            true => vec![(shared, "[cluster] and every [[vip]], but only all in one edit".to_owned())],
            false => self.outdated_routing(file, &root),
        };

        for kind in ["check", "hook", "mail"] {
            for (at, entry) in tables(&root, kind).iter().enumerate() {
                let Some(table) = entry.get_ref().as_table() else { continue };
                let label =
                    if kind == "mail" { kind.into() } else { format!("{kind} {}", shared::name_of(table)) };
                let Some(overlap) = self.copies.tables.get(&label).filter(|it| it.ignored.is_empty()) else {
                    continue;
                };

                let mut keys = table.keys().map(|key| key.get_ref().as_ref());
                if keys.all(|key| inherit::is_identity(key) || overlap.copied.contains_key(key))
                    && is_same_without(&|file| remove_table(file, kind, at))
                {
                    parts.push((vec![extent(entry)], label));
                } else {
                    parts.extend(overlap.copied.keys().filter_map(|key| key_of(entry, key, &label)));
                }
            }
        }

        let ends: Vec<usize> = file.match_indices('\n').map(|(at, _)| at).collect();
        edit::shortened(
            parts
                .into_iter()
                .map(|(places, what)| format!("{}: {what}", lines(file, &ends, places)))
                .collect(),
        )
    }

    /// A note for each list of routes or rules in the file that is not in force.
    #[must_use]
    pub(crate) fn outdated_copies(&self, file: &str) -> Vec<String> {
        let Ok(root) = DeTable::parse(file) else { return Vec::new() };
        let note = |(_, what): Part| {
            format!("{what}: the file has an outdated copy; the cluster settings are in force")
        };
        edit::shortened(self.outdated_routing(file, root.get_ref()).into_iter().map(note).collect())
    }

    /// Notes about checks that count for no VIP, and about notify programs in the file whose VIP is gone.
    #[must_use]
    pub(crate) fn unused_parts(&self) -> Vec<String> {
        let mut notes = Vec::new();
        if self.node.role == Role::Witness || self.vips.is_empty() {
            return notes;
        }
        for name in self.checks.iter().map(|check| &check.name) {
            let counts_for_vip = self.vips.iter().any(|vip| {
                vip.placement.counts(name)
                    || self.checks_of(vip).iter().flatten().any(|track| track.check == *name)
            });
            let counts_for_router = self.instances().any(|router| {
                router.track.as_ref().is_none_or(|all| all.iter().any(|track| track.check == *name))
            });
            if !counts_for_vip && !counts_for_router {
                notes.push(format!(
                    "check {name} applies to no VIP; add it to a VIP's `checks`, or remove it"
                ));
            }
        }
        for vip in &self.unused_notify {
            notes.push(format!(
                "the notify programs of {vip} never run, because no VIP has its addresses; correct the file"
            ));
        }
        notes
    }

    /// Deleting a list that agrees with the settings would remove it from them too, so only the others are needless.
    fn outdated_routing(&self, file: &str, root: &DeTable<'_>) -> Vec<Part> {
        let keys = [key::vip::ROUTES.name(), key::vip::RULES.name()];
        let has_routing =
            |vip: &Spanned<DeValue<'_>>| keys.iter().any(|key| vip.get_ref().get(key).is_some());
        if !tables(root, "vip").iter().any(has_routing) {
            return Vec::new();
        }
        let Ok((_, own)) = cluster_and_vips(file, "".as_ref()) else { return Vec::new() };

        let mut parts = Vec::new();
        for (at, vip) in counterparts(&self.vips, &own).into_iter().zip(&self.vips) {
            let Some(entry) = at.and_then(|at| tables(root, "vip").get(at)) else { continue };
            let label = format!("vip {}", vip.name);
            parts.extend(key_of(entry, key::vip::ROUTES.name(), &label).filter(|_| !vip.has_own_routes));
            parts.extend(key_of(entry, key::vip::RULES.name(), &label).filter(|_| !vip.has_own_rules));
        }
        parts
    }

    /// The configuration, without what only tells where a value comes from.
    fn effect(&self) -> Config {
        let plain = |vip: &Vip| Vip { has_own_routes: false, has_own_rules: false, ..vip.clone() };
        let mut config = Config {
            vips: self.vips.iter().map(plain).collect(),
            copies: Default::default(),
            unused_notify: Vec::new(),
            ..self.clone()
        };
        config.checks.sort_by(|a, b| a.name.cmp(&b.name));
        config.hooks.sort_by(|a, b| a.name.cmp(&b.name));
        config
    }
}

/// The table `[name]`, or all tables `[[name]]`.
fn tables<'a, 't>(root: &'a DeTable<'t>, name: &str) -> &'a [Spanned<DeValue<'t>>] {
    let Some(entry) = root.get(name) else { return &[] };
    match entry.get_ref() {
        DeValue::Array(all) => all.as_ref(),
        _ => std::slice::from_ref(entry),
    }
}

fn remove_table(file: &mut toml::Table, name: &str, at: usize) {
    match file.get_mut(name) {
        Some(toml::Value::Array(all)) => drop(all.remove(at)),
        _ => drop(file.remove(name)),
    }
}

fn key_of(table: &Spanned<DeValue<'_>>, key: &str, label: &str) -> Option<Part> {
    Some((vec![table.get_ref().get(key)?.span()], format!("{key} of {label}")))
}

/// From the header of a table to its last value.
fn extent(table: &Spanned<DeValue<'_>>) -> Range<usize> {
    let values = table.get_ref().as_table().into_iter().flat_map(DeTable::values);
    table.span().start..values.map(|value| value.span().end).fold(table.span().end, usize::max)
}

/// `line 3` or `lines 3-7, 12-14`. `ends`: where each line of the file ends.
fn lines(file: &str, ends: &[usize], mut places: Vec<Range<usize>>) -> String {
    let has_no_key =
        |text: &str| text.lines().map(str::trim).all(|line| line.is_empty() || line.starts_with('#'));
    places.sort_by_key(|place| place.start);

    let mut joined: Vec<Range<usize>> = Vec::new();
    for place in places {
        match joined.last_mut() {
            Some(last) if file.get(last.end..place.start).is_some_and(has_no_key) => last.end = place.end,
            _ => joined.push(place),
        }
    }

    let number = |at: usize| 1 + ends.partition_point(|end| *end < at);
    let numbers: Vec<_> = joined.iter().map(|place| (number(place.start), number(place.end))).collect();
    match numbers[..] {
        [(first, last)] if first == last => format!("line {first}"),
        _ => format!(
            "lines {}",
            Vec::from_iter(numbers.iter().map(|(first, last)| format!("{first}-{last}"))).join(", ")
        ),
    }
}
