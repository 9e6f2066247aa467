//! What an operator's text means when it replaces the cluster settings.
//!
//! A file with only `[cluster]` and `[[vip]]` says nothing about checks, hooks and mail, so it keeps them. A text from
//! `settings show` lacks them on purpose, and is recognized by [`SETTINGS_HEADER`].

use super::{Draft, VERSION, parse};
use crate::config::SETTINGS_HEADER;
use crate::config::key::{self, Scope};
use crate::config::settings::edit::TIMERS;
use std::collections::BTreeSet;
use toml_edit::{DocumentMut, Item};

/// An operator's text that is to replace the cluster settings.
#[derive(Debug)]
pub(crate) struct Replacement {
    document: DocumentMut,
    based_on: Option<u64>,
    /// The number of lines before any key was removed.
    lines: usize,
}

impl Replacement {
    /// `present`: the settings that it replaces. `None`: they cannot be read, so nothing of them is kept.
    ///
    /// # Errors
    /// If the text is not TOML.
    pub(crate) fn parse(text: &str, present: Option<&Draft>) -> Result<Replacement, String> {
        let mut document = parse(text)?;
        let mut lines = text.lines().count();

        if let Some(Draft { document: present }) = present {
            if is_partial(text, &document) && has_optional_tables(present) {
                let whole = with_kept_tables(present, text);
                document = parse(&whole)?;
                lines = whole.lines().count();
            }
            remove_replaced_timers(present, &mut document);
        }

        let version = document.remove(VERSION).and_then(|version| version.as_integer());
        let based_on = version.and_then(|version| version.try_into().ok());
        Ok(Replacement { document, based_on, lines })
    }

    /// The version that the text names.
    #[must_use]
    pub(crate) fn based_on(&self) -> Option<u64> {
        self.based_on
    }

    /// The text to store. It begins with an empty line for each removed one, so that errors name the operator's lines.
    #[must_use]
    pub(crate) fn into_text(self) -> String {
        let removed = self.lines.saturating_sub(self.document.to_string().lines().count());
        format!("{}{}", "\n".repeat(removed), self.document)
    }
}

/// Whether this top-level key is `check`, `hook` or `mail`.
fn is_optional(name: &str) -> bool {
    key::scope_in(key::root::ALL, name) == Some(Scope::HostOverrides)
}

fn has_optional_tables(document: &DocumentMut) -> bool {
    document.iter().any(|(name, _)| is_optional(name))
}

fn has_header(text: &str) -> bool {
    text.contains(SETTINGS_HEADER.trim_end())
}

/// Whether the text says nothing about checks, hooks and mail.
fn is_partial(text: &str, document: &DocumentMut) -> bool {
    !has_header(text) && !has_optional_tables(document)
}

/// The header, if these settings lack it and it is required to remove tables from them.
pub(super) fn missing_header(text: &str, document: &DocumentMut) -> &'static str {
    if has_optional_tables(document) && !has_header(text) { SETTINGS_HEADER } else { "" }
}

/// Whether the `present` settings have checks, hooks or mail that stay although `text` lacks them.
#[must_use]
pub(crate) fn keeps_tables(present: &str, text: &str) -> bool {
    let (Ok(present), Ok(document)) = (parse(present), parse(text)) else { return false };
    is_partial(text, &document) && has_optional_tables(&present)
}

/// Whether `text` would leave all values and comments of the `present` settings as they are.
#[must_use]
pub(crate) fn repeats(present: &str, text: &str) -> bool {
    let Ok(next) = Replacement::parse(text, Draft::parse(present).ok().as_ref()) else { return false };
    let content = |text: &str| {
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !has_header(line));
        (text.parse::<toml::Table>().ok(), lines.map(String::from).collect::<BTreeSet<_>>())
    };
    content(present) == content(&next.into_text())
}

/// Adds the checks, hooks and mail of the `present` settings to a text that [keeps](keeps_tables) them.
fn with_kept_tables(present: &DocumentMut, text: &str) -> String {
    let mut sections = present.clone();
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

/// Lets `profile` replace the timers that `next` has unchanged from the `present` settings. They are not valid together.
fn remove_replaced_timers(present: &DocumentMut, next: &mut DocumentMut) {
    let Some(cluster) = next.get_mut("cluster").and_then(Item::as_table_like_mut) else { return };
    if !cluster.contains_key(key::cluster::PROFILE.name()) {
        return;
    }

    for timer in TIMERS {
        let Some(new) = cluster.get(timer) else { continue };
        let old = present.get("cluster").and_then(|cluster| cluster.get(timer)?.as_str());
        if old.is_none() || new.as_str() != old {
            return;
        }
    }

    for timer in TIMERS {
        cluster.remove(timer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::cluster_and_vips;
    use crate::config::settings::settle::with_version;

    const VIP: &str = "[[vip]]\naddresses = ['10.0.0.9']\n";
    const TABLES: &str = "\n# ours\n[[check]]\nkind = 'nginx'\n[[hook]]\nname = 'a'\n[mail]\nto = 'a@b'\n";

    fn replaced(present: &str, text: &str) -> String {
        Replacement::parse(text, Some(&Draft::parse(present).unwrap())).unwrap().into_text()
    }

    #[test]
    fn file_with_only_cluster_and_vips_keeps_the_other_tables() {
        let present = format!("{SETTINGS_HEADER}[cluster]\n{TABLES}{VIP}");
        for text in [VIP.to_owned(), format!("version = 4\n[cluster]\n{VIP}")] {
            assert_eq!(replaced(&present, text.trim_end()), text.replace("version = 4", "") + TABLES);
        }
        let inline = format!("check = [{{ kind = 'nginx' }}]\nmail.to = 'a@b'\n{VIP}");
        assert_eq!(replaced(&inline, VIP), inline);
    }

    #[test]
    fn shown_text_and_text_with_such_a_table_replace_all() {
        for header in ["", SETTINGS_HEADER] {
            let present = format!("{header}{VIP}{TABLES}");
            let shown = with_version(&present, 4).unwrap();
            assert_eq!(shown, format!("version = 4\n\n{SETTINGS_HEADER}{VIP}{TABLES}"));
            for text in [shown.replace(TABLES, ""), format!("{VIP}[[hook]]\n"), format!("check = []\n{VIP}")]
            {
                assert_eq!(replaced(&present, &text), text.replace("version = 4", ""));
            }
        }
    }

    #[test]
    fn text_repeats_the_settings_that_it_has_made() {
        for text in [format!("{VIP}# end"), format!("version = 1\n{VIP}{TABLES}"), VIP.replace('\n', "\r\n")]
        {
            let present = replaced(TABLES, &text);
            assert!(
                repeats(&present, &text) && repeats(&present, &with_version(&present, 2).unwrap()),
                "{text}"
            );
            assert!(!repeats(&present, &text.replace(".9", ".8")) && !repeats(&present, &(text + "\n# new")));
        }
    }

    #[test]
    fn profile_only_replaces_timers_that_were_not_edited() {
        let present = "[cluster]\nadvert_interval = '50ms'\nlease = '500ms'\n";
        let lease = |text: &str| {
            let read = cluster_and_vips(&replaced(present, text), "s".as_ref());
            read.map(|(cluster, _)| cluster.timers.lease.as_millis()).map_err(|error| error.to_string())
        };
        let fast = format!("{present}profile = 'fast'\n");
        assert_eq!(lease(&fast), Ok(150));
        assert_eq!(lease(&fast.replace("lease = '500ms'\n", "")), Ok(150));
        assert!(lease(&fast.replace("500ms", "1s")).unwrap_err().contains("conflicts"));
        assert!(lease(&fast.replace("fast", "quick")).unwrap_err().starts_with("s:4:"));
    }
}
