//! The cluster settings after their text was parsed.
//!
//! The settings are stored and sent as text. The steps that check a change share one `ParsedSettings` for the
//! present version, and one for the next.

use super::{for_node, shared};
use crate::config::error::Problems;
use crate::config::parse::section::Section;
use crate::config::parse::{cluster, syntax};
use crate::config::{Cluster, ConfigError, Vip, key};
use haclusterd_proto::settings::Settings;
use std::path::{Path, PathBuf};
use toml::de::{DeTable, DeValue};
use toml::{Table, Value};

/// One version of the cluster settings, with valid syntax. Their keys may still be wrong, or those of a later release.
///
/// Each value knows its place in the text, so that errors can name lines. To change the settings, use a
/// [`Draft`](super::settle::Draft).
#[derive(Debug)]
pub(crate) struct ParsedSettings<'t> {
    version: u64,
    text: &'t str,
    root: DeTable<'t>,
}

impl<'t> ParsedSettings<'t> {
    /// # Errors
    /// If the text is not TOML.
    pub(crate) fn parse(settings: &'t Settings) -> Result<Self, ConfigError> {
        let root = syntax(&settings.text, &label(settings.version))?;
        Ok(ParsedSettings { version: settings.version, text: &settings.text, root })
    }

    /// Parses a text whose version does not matter.
    ///
    /// # Errors
    /// If the text is not TOML.
    pub(crate) fn of_text(text: &'t str) -> Result<Self, ConfigError> {
        Ok(ParsedSettings { version: 0, text, root: syntax(text, Path::new(LABEL))? })
    }

    #[must_use]
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    #[must_use]
    pub(crate) fn text(&self) -> &'t str {
        self.text
    }

    /// `[cluster]` and `[[vip]]`, without what a node's file adds.
    ///
    /// # Errors
    /// If these tables have mistakes.
    pub(crate) fn cluster_and_vips(&self) -> Result<(Cluster, Vec<Vip>), ConfigError> {
        for_node::shared_tables(&self.root, Problems::new(self.text, Path::new(LABEL)))
    }

    /// `[cluster]`. `None`: it has mistakes.
    pub(crate) fn cluster(&self) -> Option<Cluster> {
        let mut problems = Problems::new(self.text, Path::new(LABEL));
        let mut table = Section::of_file(&self.root).table(&mut problems, key::root::CLUSTER);
        let cluster = cluster::read(&mut table, &mut problems);
        problems.into_result(cluster).ok()
    }

    /// The name and the keys of each check.
    #[must_use]
    pub(crate) fn checks(&self) -> Vec<(String, Table)> {
        self.tables("check").map(|check| (shared::name_of(check), plain_table(check))).collect()
    }

    /// Whether there is a check of this kind, such as `nginx`.
    #[must_use]
    pub(crate) fn has_check_of_kind(&self, kind: &str) -> bool {
        self.tables("check").any(|check| shared::word(check, "kind") == kind)
    }

    /// Whether a table such as `mail`, or a key such as `vip.role`, is written anywhere.
    pub(super) fn has(&self, path: &str) -> bool {
        match path.split_once('.') {
            Some((name, key)) => self.tables(name).any(|table| table.contains_key(key)),
            None => self.root.contains_key(path),
        }
    }

    /// All values, in a form that can be compared with those of another text.
    pub(super) fn values(&self) -> Table {
        plain_table(&self.root)
    }

    pub(super) fn root(&self) -> &DeTable<'t> {
        &self.root
    }

    /// The table `[name]`, or all tables `[[name]]`.
    fn tables(&self, name: &str) -> impl Iterator<Item = &DeTable<'t>> {
        let entries: &[_] = match self.root.get(name) {
            Some(entry) => match entry.get_ref() {
                DeValue::Array(all) => all.as_ref(),
                _ => std::slice::from_ref(entry),
            },
            None => &[],
        };
        entries.iter().filter_map(|entry| entry.get_ref().as_table())
    }
}

/// Stands in the place of a file name in messages.
const LABEL: &str = "cluster settings";

pub(super) fn label(version: u64) -> PathBuf {
    format!("{LABEL} (version {version})").into()
}

/// A table without the places and spellings of its values.
pub(super) fn plain_table(table: &DeTable<'_>) -> Table {
    table.iter().map(|(key, value)| (key.get_ref().to_string(), plain_value(value.get_ref()))).collect()
}

/// A number that is out of range becomes a string. Reading its key reports it, with a remedy.
fn plain_value(value: &DeValue<'_>) -> Value {
    match value {
        DeValue::String(text) => Value::String(text.to_string()),
        DeValue::Integer(number) => match i64::from_str_radix(number.as_str(), number.radix()) {
            Ok(number) => Value::Integer(number),
            Err(_) => number.as_str().into(),
        },
        DeValue::Float(number) => match number.as_str().parse() {
            Ok(number) => Value::Float(number),
            Err(_) => number.as_str().into(),
        },
        DeValue::Boolean(value) => Value::Boolean(*value),
        DeValue::Datetime(time) => Value::Datetime(*time),
        DeValue::Array(all) => Value::Array(all.iter().map(|one| plain_value(one.get_ref())).collect()),
        DeValue::Table(table) => Value::Table(plain_table(table)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syntax_error_names_version_and_line() {
        let settings = Settings { version: 7, text: "[cluster]\n[[vip\n".into() };
        let error = ParsedSettings::parse(&settings).unwrap_err().to_string();
        assert!(error.starts_with("cluster settings (version 7):2: syntax"), "{error}");
    }

    #[test]
    fn values_are_those_of_the_toml_crate() {
        let text = "z = [-1_000, 0x1f, 1_0.5e1, true, 2020-01-01]\na.b = \"\\u0041\"\n[[c]]\nd = { e = 1 }\n";
        assert_eq!(ParsedSettings::of_text(text).unwrap().values(), text.parse::<Table>().unwrap());
    }

    #[test]
    fn huge_number_hides_no_other_value() {
        let settings = ParsedSettings::of_text("a = 99999999999999999999\nb = 1").unwrap();
        assert_eq!(settings.values()["b"], Value::Integer(1));
    }
}
