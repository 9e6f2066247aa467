//! One table of the file. It remembers which keys were read, so that it can report the others as unknown.

use super::values::as_typed;
use crate::config::error::{Fault, Problems};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// keepalived's keys, each with the key that has the same meaning here.
const KEEPALIVED_KEYS: [(&str, &str); 8] = [
    ("virtual_ipaddress", "addresses"),
    ("virtual_routes", "routes"),
    ("virtual_rules", "rules"),
    ("virtual_router_id", "vrid"),
    ("advert_int", "advert_interval"),
    ("track_script", "checks"),
    ("auth_pass", "password"),
    ("script", "command"),
];
/// Keys that are true by default, and the beginnings with which people write their opposites.
const SWITCHES: [&str; 6] =
    ["preempt", "realtime", "track_connections", "strict_health", "nonlocal_bind", "accept"];
const NEGATIONS: [&str; 7] = ["no_", "no", "non_", "non", "not_", "dont_", "disable_"];

#[derive(Clone)]
pub(super) struct Section<'a> {
    /// `node`, `vip` …; empty for the top level of the file.
    name: &'static str,
    /// Offset of the table in the text.
    at: usize,
    /// `None`: the file does not have this table.
    table: Option<&'a DeTable<'a>>,
    /// The keys that were read.
    known: Vec<&'static str>,
}

impl<'a> Section<'a> {
    pub(super) fn new(name: &'static str, at: usize, table: Option<&'a DeTable<'a>>) -> Section<'a> {
        Section { name, at, table, known: Vec::new() }
    }

    pub(super) fn has(&self, key: &str) -> bool {
        self.find(key).is_some()
    }

    /// Offset of the key in the text, or of the table if it does not have the key.
    pub(super) fn position(&self, key: &str) -> usize {
        self.find(key).map_or(self.at, |value| value.span().start)
    }

    /// The value of an optional key.
    pub(super) fn value(&mut self, key: &'static str) -> Option<&'a Spanned<DeValue<'a>>> {
        self.known.push(key);
        self.find(key)
    }

    /// Parses the value of an optional key. `None`: the key is not there, or its value is invalid, which is reported.
    pub(super) fn read<T>(
        &mut self,
        problems: &mut Problems<'_>,
        key: &'static str,
        parse: impl FnOnce(&DeValue<'_>) -> Result<T, Fault>,
    ) -> Option<T> {
        let value = self.value(key)?;
        match parse(value.get_ref()) {
            Ok(parsed) => Some(parsed),
            Err(fault) => {
                problems.add(value.span().start, self.path(key), fault);
                None
            }
        }
    }

    /// Parses the value of a required key, and reports if it is missing. `example` is a valid value, as written in TOML.
    pub(super) fn require<T>(
        &mut self,
        problems: &mut Problems<'_>,
        key: &'static str,
        example: &str,
        parse: impl FnOnce(&DeValue<'_>) -> Result<T, Fault>,
    ) -> Option<T> {
        if self.find(key).is_none() {
            self.known.push(key);
            problems.add(self.at, self.path(key), Fault::new("missing", format!("write {key} = {example}")));
            return None;
        }
        self.read(problems, key, parse)
    }

    /// Reports a mistake in the value of the key, or that the key is missing.
    pub(super) fn report(&self, problems: &mut Problems<'_>, key: &str, fault: Fault) {
        problems.add(self.position(key), self.path(key), fault);
    }

    /// All tables `[[name]]`. The name of an inner table begins with that of this one: `service.server`.
    pub(super) fn tables(&mut self, problems: &mut Problems<'_>, name: &'static str) -> Vec<Section<'a>> {
        let key = name.rsplit('.').next().unwrap_or(name);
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
                DeValue::Table(table) => sections.push(Section::new(name, entry.span().start, Some(table))),
                other => problems.add(entry.span().start, name, fault(other)),
            }
        }
        sections
    }

    /// Reports every key that was not read.
    pub(super) fn report_unknown_keys(&self, problems: &mut Problems<'_>) {
        for (key, _) in self.table.into_iter().flatten() {
            let word: &str = key.get_ref();
            if self.known.contains(&word) {
                continue;
            }
            problems.add(key.span().start, self.path(word), Fault::new("unknown key", self.remedy(word)));
        }
    }

    /// What to write instead of an unknown key.
    fn remedy(&self, word: &str) -> String {
        let word = word.to_ascii_lowercase().replace('-', "_");
        let own_word = KEEPALIVED_KEYS.iter().find(|(theirs, _)| *theirs == word).map(|(_, own)| own);
        if let Some(own) = own_word.filter(|own| self.known.contains(own)) {
            return format!("this is keepalived's word; write {own}");
        }
        if let Some(near) = self.known.iter().find(|known| **known == word) {
            return format!("did you mean {near}?");
        }
        // The nearest key would have the opposite meaning.
        for rest in NEGATIONS.iter().filter_map(|prefix| word.strip_prefix(prefix)) {
            if let Some(key) = SWITCHES.iter().find(|key| rest.starts_with(**key) && self.known.contains(key))
            {
                return format!("to turn {key} off, write {key} = false");
            }
        }
        match keepalived_conf::nearest(&word, &self.known) {
            Some(near) => format!("did you mean {near}?"),
            None => format!("remove it, or use one of: {}", self.known.join(", ")),
        }
    }

    /// `node.name`, for example.
    pub(super) fn path(&self, key: &str) -> String {
        if self.name.is_empty() { key.to_owned() } else { format!("{}.{key}", self.name) }
    }

    fn find(&self, key: &str) -> Option<&'a Spanned<DeValue<'a>>> {
        self.table?.iter().find(|(known, _)| known.get_ref() == key).map(|(_, value)| value)
    }
}

/// Parses a text.
pub(super) fn text<T>(parse: impl Fn(&str) -> Result<T, Fault>) -> impl Fn(&DeValue<'_>) -> Result<T, Fault> {
    move |value| match value {
        DeValue::String(text) => as_typed(text, &parse),
        other => Err(wrong_type("a text in quotes", other)),
    }
}

/// Parses a whole number in decimal notation, without quotes.
pub(super) fn number<T>(
    parse: impl Fn(&str) -> Result<T, Fault>,
) -> impl Fn(&DeValue<'_>) -> Result<T, Fault> {
    move |value| match value {
        DeValue::Integer(number) if number.radix() == 10 => parse(number.as_str()),
        DeValue::Integer(_) => {
            Err(Fault::new("not in decimal notation", "write the number with the digits 0 to 9"))
        }
        // If the text is not a number in the range, the message of `parse` names the range.
        DeValue::String(text) => {
            Err(parse(text).err().unwrap_or_else(|| wrong_type("a number without quotes", value)))
        }
        other => Err(wrong_type("a whole number", other)),
    }
}

pub(super) fn boolean(value: &DeValue<'_>) -> Result<bool, Fault> {
    match value {
        DeValue::Boolean(value) => Ok(*value),
        other => Err(wrong_type("true or false", other)),
    }
}

/// Parses a text, or each text of a list.
pub(super) fn texts<T>(
    parse: impl Fn(&str) -> Result<T, Fault>,
) -> impl Fn(&DeValue<'_>) -> Result<Vec<T>, Fault> {
    move |value| match value {
        DeValue::String(one) => Ok(vec![as_typed(one, &parse)?]),
        DeValue::Array(all) => all.iter().map(|one| text(&parse)(one.get_ref())).collect(),
        other => Err(wrong_type("a list of texts: [\"…\", \"…\"]", other)),
    }
}

fn wrong_type(expected: &str, value: &DeValue<'_>) -> Fault {
    Fault::new(format!("expected {expected}, got {}", kind(value)), "")
}

/// The type of the value, for messages.
pub(super) fn kind(value: &DeValue<'_>) -> &'static str {
    match value {
        DeValue::String(_) => "a text",
        DeValue::Integer(_) => "a number",
        DeValue::Float(_) => "a decimal number",
        DeValue::Boolean(_) => "a boolean",
        DeValue::Datetime(_) => "a date",
        DeValue::Array(_) => "a list",
        DeValue::Table(_) => "a table",
    }
}
