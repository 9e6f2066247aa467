//! Tells a copy of the cluster settings in a node's file from a value that this host overrides, and records that in [`Copies`].

#[cfg(test)]
mod tests;

use super::for_node::counterparts;
use super::inherit;
use super::parsed::plain_table;
use crate::config::copy_record::{Copies, Overlap, Release};
use crate::config::{Vip, key};
use std::collections::{BTreeMap, BTreeSet};
use toml::de::DeTable;

impl Copies {
    /// Compares a table of the file with the shared one of its name. `past`: the record of the last reading.
    pub(super) fn compare_table(
        &mut self,
        past: &Copies,
        label: &str,
        own: &DeTable<'_>,
        shared: &DeTable<'_>,
    ) {
        let mut table = past.overlap(label).unwrap_or_default();
        let [own_values, shared_values] = [own, shared].map(texts);

        let mut copied = own_values.clone();
        copied.retain(|key, value| {
            let has_agreed = shared_values.get(key) == Some(value) || table.copied.get(key) == Some(value);
            has_agreed && inherit::may_be_copy(key, own, shared)
        });
        if inherit::stays_hosts_own(own, shared, |key| copied.contains_key(key)) {
            copied.clear();
        }

        let rest = own.iter().filter(|(key, _)| !copied.contains_key(key.get_ref().as_ref()));
        let mut taken =
            inherit::keys(&rest.map(|(key, value)| (key.clone(), value.clone())).collect(), shared);
        taken.extend(copied.keys().cloned());
        taken.retain(|key| own_values.get(key) != shared_values.get(key));

        let (at_level_2, at_level_3) = (inherit::keys_at_level_2(own, shared), inherit::keys(own, shared));
        if let Some(release) = past.upgrade {
            let before = if release == Release::Level2 { &at_level_2 } else { &at_level_3 };
            table.kept = before - &taken;
            table.ignored = shared_values.clone();
            table.ignored.retain(|key, _| !before.contains(key));
        }
        table.kept.retain(|key| at_level_2.contains(key));
        table.ignored.retain(|key, value| {
            taken.contains(key) && !at_level_3.contains(key) && shared_values.get(key) == Some(value)
        });

        taken.retain(|key| !table.ignored.contains_key(key));
        taken.extend(table.kept.iter().cloned());
        self.tables.insert(label.into(), Overlap { copied, taken, ..table });
    }

    /// Keeps the record of a table of the file, if it was not compared.
    pub(super) fn carry_over(&mut self, past: &Copies, label: String) {
        if let Some(table) = past.overlap(&label).filter(|_| !self.tables.contains_key(&label)) {
            self.removed.insert(label, table);
        }
    }

    fn overlap(&self, label: &str) -> Option<Overlap> {
        self.tables.get(label).or(self.removed.get(label)).cloned()
    }

    /// Returns the VIPs of the file, in which outdated copies of routes and rules no longer count as the host's own.
    pub(super) fn compare_routing(&mut self, past: &Copies, own: &[Vip], shared: &[Vip]) -> Vec<Vip> {
        let pairs = counterparts(shared, own).into_iter().zip(shared);
        let counterparts: BTreeMap<usize, &Vip> = pairs.filter_map(|(at, vip)| Some((at?, vip))).collect();
        let addresses: BTreeSet<_> = shared.iter().flat_map(Vip::ips).collect();

        let mut own = own.to_vec();
        for (at, vip) in own.iter_mut().enumerate() {
            let shared = counterparts.get(&at);
            if vip.has_own_routes {
                let agrees = shared.is_some_and(|shared| shared.routes == vip.routes);
                let fits_all_hosts =
                    vip.routes.iter().filter_map(|route| route.source).all(|ip| addresses.contains(&ip));
                let may_be_copy = fits_all_hosts && !vip.routes.is_empty();
                vip.has_own_routes = self.compare_list(past, routes_of(vip), agrees, may_be_copy);
            }
            if vip.has_own_rules {
                let agrees = shared.is_some_and(|shared| shared.rules == vip.rules);
                vip.has_own_rules = self.compare_list(past, rules_of(vip), agrees, !vip.rules.is_empty());
            }
        }
        own
    }

    /// Returns whether the file's list is in force.
    fn compare_list(&mut self, past: &Copies, list: String, agrees: bool, may_be_copy: bool) -> bool {
        let is_copy = past.routing.contains(&list)
            || past.upgrade == Some(Release::Level2) && !agrees
            || agrees && may_be_copy;
        if is_copy {
            self.routing.insert(list);
        }
        agrees || !is_copy
    }
}

fn texts(table: &DeTable<'_>) -> BTreeMap<String, String> {
    plain_table(table).into_iter().map(|(key, value)| (key, value.to_string())).collect()
}

fn routes_of(vip: &Vip) -> String {
    list_of(vip, key::vip::ROUTES.name(), vip.routes.iter().map(|route| &*route.text).collect())
}

fn rules_of(vip: &Vip) -> String {
    list_of(vip, key::vip::RULES.name(), vip.rules.iter().map(|rule| &*rule.text).collect())
}

/// No two VIPs have the same route or rule. So a list is known by its entries, also when its VIP is renamed.
fn list_of(vip: &Vip, key: &str, entries: Vec<&str>) -> String {
    if entries.is_empty() {
        format!("no {key} for {}", vip.name)
    } else {
        format!("{key}: {}", entries.join(", "))
    }
}
