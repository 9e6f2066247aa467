//! What an operator's text means when it replaces the cluster settings.
//!
//! In a03b87d, the settings only had `[cluster]` and `[[vip]]`. A file for that release says nothing about checks, hooks and
//! mail, so it keeps them. A text from `settings show` lacks them on purpose, and is recognized by [`SETTINGS_HEADER`].

use super::keeping_line_numbers;
use crate::config::SETTINGS_HEADER;
use crate::config::key::{self, Scope};
use toml_edit::{DocumentMut, Item};

/// Whether this top-level key is `check`, `hook` or `mail`.
fn is_optional(name: &str) -> bool {
    key::scope_in(key::root::ALL, name) == Some(Scope::HostOverrides)
}

fn has_optional_tables(text: &str) -> bool {
    text.parse::<toml::Table>().is_ok_and(|tables| tables.keys().any(|name| is_optional(name)))
}

fn has_header(text: &str) -> bool {
    text.contains(SETTINGS_HEADER.trim_end())
}

/// Adds the header, if it is required to remove tables from these settings.
pub(super) fn with_header(settings: &str) -> String {
    let header = if has_optional_tables(settings) && !has_header(settings) { SETTINGS_HEADER } else { "" };
    format!("{header}{settings}")
}

/// Whether the `present` settings have checks, hooks or mail that stay although `text` lacks them.
#[must_use]
pub fn keeps_tables(present: &str, text: &str) -> bool {
    let is_toml = text.parse::<toml::Table>().is_ok();
    is_toml && !has_header(text) && !has_optional_tables(text) && has_optional_tables(present)
}

/// Adds the checks, hooks and mail of the `present` settings to a text that [keeps](keeps_tables) them.
#[must_use]
pub fn with_kept_tables(present: &str, text: &str) -> String {
    if !keeps_tables(present, text) {
        return text.into();
    }
    let mut sections: DocumentMut = present.parse().unwrap_or_default();
    sections.set_trailing("");
    // A table such as `mail = { … }` must precede the first section.
    let mut inline = sections.clone();
    inline.retain(|name, item| is_optional(name) && !is_section(item));
    sections.retain(|name, item| is_optional(name) && is_section(item));
    format!("{inline}{}\n{sections}", text.trim_end())
}

fn is_section(item: &Item) -> bool {
    item.is_array_of_tables() || item.as_table().is_some_and(|table| !table.is_dotted())
}

/// Lets `profile` replace the timers that `text` has unchanged from the `present` settings. No release reads both together.
#[must_use]
pub fn without_replaced_timers(present: &str, text: &str) -> String {
    let (Ok(present), Ok(mut next)) = (present.parse::<DocumentMut>(), text.parse::<DocumentMut>()) else {
        return text.into();
    };
    let cluster = next.get_mut("cluster").and_then(Item::as_table_like_mut);
    let Some(cluster) = cluster.filter(|cluster| cluster.contains_key(key::cluster::PROFILE.name())) else {
        return text.into();
    };
    for timer in [key::cluster::ADVERT_INTERVAL.name(), key::cluster::LEASE.name()] {
        let old = present.get("cluster").and_then(|cluster| cluster.get(timer)?.as_str());
        if cluster.remove(timer).is_some_and(|new| old.is_none() || new.as_str() != old) {
            return text.into();
        }
    }
    keeping_line_numbers(text, &next.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::cluster_and_vips;
    use crate::config::settle::with_version;

    const VIP: &str = "[[vip]]\naddresses = ['10.0.0.9']\n";
    const TABLES: &str = "\n# ours\n[[check]]\nkind = 'nginx'\n[[hook]]\nname = 'a'\n[mail]\nto = 'a@b'\n";

    #[test]
    fn file_with_only_cluster_and_vips_keeps_the_other_tables() {
        let present = format!("{SETTINGS_HEADER}[cluster]\n{TABLES}{VIP}");
        for text in [VIP.to_owned(), format!("version = 4\n[cluster]\n{VIP}")] {
            assert_eq!(with_kept_tables(&present, text.trim_end()), text + TABLES);
        }
        let inline = format!("check = [{{ kind = 'nginx' }}]\nmail.to = 'a@b'\n{VIP}");
        assert_eq!(with_kept_tables(&inline, VIP), inline);
    }

    #[test]
    fn shown_text_and_text_with_such_a_table_replace_all() {
        for header in ["", SETTINGS_HEADER] {
            let present = format!("{header}{VIP}{TABLES}");
            let shown = with_version(&present, 4).unwrap();
            assert_eq!(shown, format!("version = 4\n\n{SETTINGS_HEADER}{VIP}{TABLES}"));
            for text in [shown.replace(TABLES, ""), format!("{VIP}[[hook]]\n"), format!("check = []\n{VIP}")]
            {
                assert_eq!(with_kept_tables(&present, &text), text);
            }
        }
    }

    #[test]
    fn profile_only_replaces_timers_that_were_not_edited() {
        let present = "[cluster]\nadvert_interval = '50ms'\nlease = '500ms'\n";
        let lease = |text: &str| {
            let read = cluster_and_vips(&without_replaced_timers(present, text), "s".as_ref());
            read.map(|(cluster, _)| cluster.timers.lease.as_millis()).map_err(|error| error.to_string())
        };
        let fast = format!("{present}profile = 'fast'\n");
        assert_eq!(lease(&fast), Ok(150));
        assert_eq!(lease(&fast.replace("lease = '500ms'\n", "")), Ok(150));
        assert!(lease(&fast.replace("500ms", "1s")).unwrap_err().contains("conflicts"));
        assert!(lease(&fast.replace("fast", "quick")).unwrap_err().starts_with("s:4:"));
    }
}
