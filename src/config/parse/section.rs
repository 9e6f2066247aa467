//! One table of the file. It remembers which keys were read, so that it can report the others as unknown.

use super::types::kind;
use crate::config::error::{Fault, Problems};
use crate::config::key::{Flag, Key, KeySpec, Parser, Scope};
use crate::config::secret::{HIDDEN, has_url_or_login};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// Prefixes with which people write the opposite of a key.
const NEGATIONS: [&str; 7] = ["no_", "no", "non_", "non", "not_", "dont_", "disable_"];

#[derive(Clone)]
pub(in crate::config) struct Section<'a> {
    /// `node`, `vip` …; empty for the top level of the file.
    name: &'static str,
    /// Offset of the table in the text.
    at: usize,
    /// `None`: the file does not have this table.
    table: Option<&'a DeTable<'a>>,
    /// The keys that were read.
    known: Vec<&'static KeySpec>,
    /// The table is in the cluster settings, so keys of one host are refused.
    in_settings: bool,
}

impl<'a> Section<'a> {
    /// The top level of a node's file.
    pub(crate) fn of_file(root: &'a DeTable<'a>) -> Section<'a> {
        Section { name: "", at: 0, table: Some(root), known: Vec::new(), in_settings: false }
    }

    /// The top level of the cluster settings.
    pub(crate) fn of_settings(root: &'a DeTable<'a>) -> Section<'a> {
        Section { in_settings: true, ..Section::of_file(root) }
    }

    /// A table that the text does not have.
    pub(crate) fn missing(key: &KeySpec) -> Section<'a> {
        Section { name: key.path(), at: 0, table: None, known: Vec::new(), in_settings: false }
    }

    fn inner(&self, key: &KeySpec, at: usize, table: &'a DeTable<'a>) -> Section<'a> {
        Section { at, table: Some(table), in_settings: self.in_settings, ..Section::missing(key) }
    }

    pub(crate) fn has(&self, key: &KeySpec) -> bool {
        self.find(key).is_some()
    }

    /// Offset of the key in the text, or of the table if it does not have the key.
    pub(crate) fn position(&self, key: &KeySpec) -> usize {
        self.find(key).map_or(self.at, |value| value.span().start)
    }

    /// The key will not be reported as unknown, and is suggested for misspelled ones.
    pub(crate) fn mark_known(&mut self, key: &'static KeySpec) {
        self.known.push(key);
    }

    /// Parses the value of an optional key. `None`: the key is not there, or its value is invalid, which is reported.
    pub(crate) fn read<T>(&mut self, problems: &mut Problems<'_>, key: &'static Key<Parser<T>>) -> Option<T> {
        self.read_with(problems, key, key.parser())
    }

    /// Like [`Section::read`], for a key whose row has a default.
    pub(crate) fn get<T>(&mut self, problems: &mut Problems<'_>, key: &'static Key<Parser<T>>) -> T {
        self.read(problems, key).unwrap_or_else(|| key.default_value())
    }

    /// Like [`Section::read`], and reports if the key is missing.
    pub(crate) fn require<T>(
        &mut self,
        problems: &mut Problems<'_>,
        key: &'static Key<Parser<T>>,
    ) -> Option<T> {
        self.require_with(problems, key, key.parser())
    }

    /// Like [`Section::read`], for a key whose valid values depend on other keys.
    pub(crate) fn read_with<T>(
        &mut self,
        problems: &mut Problems<'_>,
        key: &'static KeySpec,
        parse: impl FnOnce(&DeValue<'_>) -> Result<T, Fault>,
    ) -> Option<T> {
        let fault = match parse(self.value(key)?.get_ref()) {
            Ok(_) if self.in_settings && key.scope() == Scope::Host => key.refused(),
            Ok(parsed) => return Some(parsed),
            Err(fault) => fault,
        };
        self.report(problems, key, fault);
        None
    }

    /// Like [`Section::read_with`], and reports if the key is missing.
    pub(crate) fn require_with<T>(
        &mut self,
        problems: &mut Problems<'_>,
        key: &'static KeySpec,
        parse: impl FnOnce(&DeValue<'_>) -> Result<T, Fault>,
    ) -> Option<T> {
        if !self.has(key) {
            self.report(problems, key, key.missing());
        }
        self.read_with(problems, key, parse)
    }

    /// Reports a mistake in the value of the key, or that the key is missing.
    pub(crate) fn report(&self, problems: &mut Problems<'_>, key: &KeySpec, mut fault: Fault) {
        if let Some(value) = self.find(key) {
            hide_urls(value.get_ref(), &mut fault.what);
        }
        problems.add(self.position(key), self.path(key.name()), fault);
    }

    /// The table `[key]`. If the text does not have it, an empty one.
    pub(crate) fn table(&mut self, problems: &mut Problems<'_>, key: &'static KeySpec) -> Section<'a> {
        match self.value(key).map(Spanned::get_ref) {
            Some(DeValue::Table(table)) => return self.inner(key, self.position(key), table),
            Some(other) => {
                let what = format!("expected a table, got {}", kind(other));
                self.report(problems, key, Fault::new(what, format!("write [{}]", key.path())));
            }
            None => {}
        }
        Section::missing(key)
    }

    /// The table `[key]`. `None`: the text does not have it.
    pub(crate) fn optional_table(
        &mut self,
        problems: &mut Problems<'_>,
        key: &'static KeySpec,
    ) -> Option<Section<'a>> {
        self.value(key)?;
        Some(self.table(problems, key))
    }

    /// All tables `[[key]]`.
    pub(crate) fn tables(&mut self, problems: &mut Problems<'_>, key: &'static KeySpec) -> Vec<Section<'a>> {
        let name = key.path();
        let Some(list) = self.value(key) else { return Vec::new() };
        let fault = |value| {
            Fault::new(
                format!("expected a list of tables, got {}", kind(value)),
                format!("write each as [[{name}]]"),
            )
        };
        let DeValue::Array(all) = list.get_ref() else {
            problems.add(list.span().start, name, fault(list.get_ref()));
            return Vec::new();
        };
        let mut sections = Vec::new();
        for entry in all {
            match entry.get_ref() {
                DeValue::Table(table) => sections.push(self.inner(key, entry.span().start, table)),
                other => problems.add(entry.span().start, name, fault(other)),
            }
        }
        sections
    }

    /// Reports every key that was not read.
    pub(crate) fn report_unknown_keys(&self, problems: &mut Problems<'_>) {
        for (key, _) in self.table.into_iter().flatten() {
            let word: &str = key.get_ref();
            if self.known.iter().any(|known| known.name() == word) {
                continue;
            }
            let shown = if has_url_or_login(word) { HIDDEN } else { word };
            problems.add(key.span().start, self.path(shown), Fault::new("unknown key", self.remedy(word)));
        }
    }

    /// What to write instead of an unknown key.
    fn remedy(&self, word: &str) -> String {
        let word = word.to_ascii_lowercase().replace('-', "_");
        if let Some(own) = self.known.iter().find(|key| key.keepalived_word() == Some(&word)) {
            return format!("this is keepalived's word; write {}", own.name());
        }
        let names: Vec<&str> = self.known.iter().map(|key| key.name()).collect();
        if names.contains(&word.as_str()) {
            return format!("did you mean {word}?");
        }
        // The nearest key would have the opposite meaning.
        for rest in NEGATIONS.iter().filter_map(|prefix| word.strip_prefix(prefix)) {
            if let Some(key) =
                self.known.iter().find(|key| key.is(Flag::Switch) && rest.starts_with(key.name()))
            {
                return format!("to turn {0} off, write {0} = false", key.name());
            }
        }
        match keepalived_conf::nearest(&word, &names) {
            Some(near) => format!("did you mean {near}?"),
            None => format!("remove it, or use one of: {}", names.join(", ")),
        }
    }

    /// `node.name`, for example.
    fn path(&self, key: &str) -> String {
        if self.name.is_empty() { key.to_owned() } else { format!("{}.{key}", self.name) }
    }

    fn value(&mut self, key: &'static KeySpec) -> Option<&'a Spanned<DeValue<'a>>> {
        self.mark_known(key);
        self.find(key)
    }

    fn find(&self, key: &KeySpec) -> Option<&'a Spanned<DeValue<'a>>> {
        self.table?.get(key.name())
    }
}

/// Hides the URLs and logins of a value in a message that quotes it. They are secret under a wrong key too.
fn hide_urls(value: &DeValue<'_>, message: &mut String) {
    match value {
        DeValue::String(text) => {
            // A bare scheme also occurs in the message's own example.
            for word in
                text.split_whitespace().filter(|word| has_url_or_login(word) && !word.ends_with("://"))
            {
                *message =
                    message.replace(format!("{word:?}").trim_matches('"'), HIDDEN).replace(word, HIDDEN);
            }
        }
        DeValue::Array(all) => all.iter().for_each(|one| hide_urls(one.get_ref(), message)),
        DeValue::Table(all) => all.values().for_each(|one| hide_urls(one.get_ref(), message)),
        _ => {}
    }
}
