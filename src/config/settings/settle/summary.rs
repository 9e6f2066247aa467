//! Describes a change of the cluster settings in one line, for `settings history` and the events.

use crate::config::{ParsedSettings, key};
use toml::{Table, Value};

/// One table of the settings.
struct Section {
    /// For example `cluster` or `vip web`.
    label: String,
    keys: Table,
}

/// Lists the tables and keys that differ. Removed keys come last, because a long line is cut off.
#[must_use]
pub(crate) fn summary(old: &ParsedSettings<'_>, new: &ParsedSettings<'_>) -> String {
    let mut old = sections(old);
    let (mut tables, mut values, mut removed_keys) = (Vec::new(), Vec::new(), Vec::new());
    for new in sections(new) {
        let same_vip =
            old.iter().position(|old| new.addresses().is_some() && old.addresses() == new.addresses());
        let Some(at) = same_vip.or_else(|| old.iter().position(|old| old.label == new.label)) else {
            tables.push(format!("{}: added", new.label));
            continue;
        };
        let Section { label, mut keys } = old.remove(at);
        for (key, value) in &new.keys {
            if keys.remove(key).as_ref() == Some(value) {
                continue;
            }
            // A URL may have a secret, and this line is logged.
            let is_url = value.to_string().contains("://");
            values.push(if is_url {
                format!("{label}: {key} changed")
            } else {
                format!("{label}: {key} = {value}")
            });
        }
        removed_keys.extend(keys.keys().map(|key| format!("{label}: {key} removed")));
    }
    tables.extend(old.iter().map(|old| format!("{}: removed", old.label)));
    let all = [tables, values, removed_keys].concat();
    if all.is_empty() { "no value changed".into() } else { all.join("; ") }
}

fn sections(settings: &ParsedSettings<'_>) -> Vec<Section> {
    let mut root = settings.values();
    root.entry("cluster").or_insert(Table::new().into());
    let mut all = Vec::new();
    for (kind, value) in &root {
        for keys in as_list(value).iter().filter_map(Value::as_table) {
            let label = name_of(keys).map_or_else(|| kind.clone(), |name| format!("{kind} {name}"));
            all.push(Section { label, keys: keys.clone() });
        }
    }
    all
}

/// Without `name`, a check is named after its kind, and a VIP after its first address.
fn name_of(keys: &Table) -> Option<&str> {
    let naming = [key::vip::NAME.name(), key::check::KIND.name(), key::vip::ADDRESSES.name()];
    let value = naming.iter().find_map(|key| keys.get(*key))?;
    as_list(value).first()?.as_str()?.split(['/', ' ']).next()
}

fn as_list(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

impl Section {
    fn addresses(&self) -> Option<&Value> {
        self.keys.get(key::vip::ADDRESSES.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_edit_has_its_own_summary() {
        let old = "[[vip]]\naddresses = ['10.0.0.9/24']\npreempt = false\n[[check]]\nkind = 'nginx'\n";
        for (from, to, expected) in [
            ("[[vip]]", "[cluster]\nprofile = 'fast'\n[[vip]]", "cluster: profile = \"fast\""),
            (
                "preempt = false",
                "name = 'web'",
                "vip 10.0.0.9: name = \"web\"; vip 10.0.0.9: preempt removed",
            ),
            ("0.9", "0.8", "vip 10.0.0.8: added; vip 10.0.0.9: removed"),
            ("[[check]]\nkind = 'nginx'", "[mail]", "mail: added; check nginx: removed"),
            ("'nginx'", "'nginx'\nurl = 'http://127.0.0.1/secret'", "check nginx: url changed"),
            ("false", "false # why", "no value changed"),
        ] {
            let new = old.replace(from, to);
            let [old, new] = [old, &new].map(|text| ParsedSettings::of_text(text).unwrap());
            assert_eq!(summary(&old, &new), expected);
        }
    }
}
