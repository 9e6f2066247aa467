//! Edits the text of the cluster settings. Comments and formatting are kept.

mod replacement;
mod summary;

use super::key::{self, Flag};
pub use replacement::{keeps_tables, with_kept_tables, without_replaced_timers};
pub use summary::summary;
use toml_edit::visit_mut::{VisitMut, visit_table_like_kv_mut};
use toml_edit::{DocumentMut, Item, KeyMut, TomlError, Value, value};

const VERSION: &str = "version";

/// Parses an operator's text. Unlike a [`TomlError`], the error does not quote the line, which may have a secret.
pub fn parse(text: &str) -> Result<DocumentMut, String> {
    text.parse().map_err(|error: TomlError| {
        let before = text.bytes().take(error.span().map_or(0, |span| span.start));
        let line = 1 + before.filter(|byte| *byte == b'\n').count();
        format!("TOML parse error at line {line}: {}", error.message())
    })
}

/// Adds the version at the top, so that the text an operator edits names the version it was made from.
pub fn with_version(text: &str, version: u64) -> Result<String, TomlError> {
    let text = replacement::with_header(text.trim_start());
    let mut document: DocumentMut = format!("{VERSION} = 0\n\n{text}").parse()?;
    document[VERSION] = value(i64::try_from(version).unwrap_or(i64::MAX));
    Ok(document.to_string())
}

/// Returns the version, if the text names one, and the rest of the text, in which each line keeps its number.
pub fn without_version(text: &str) -> Result<(Option<u64>, String), String> {
    let mut document = parse(text)?;
    let version = document.remove(VERSION).and_then(|version| version.as_integer());
    Ok((
        version.and_then(|version| version.try_into().ok()),
        keeping_line_numbers(text, &document.to_string()),
    ))
}

/// Begins `rest` with an empty line for each line that was removed from `text`, so that messages name the right lines.
fn keeping_line_numbers(text: &str, rest: &str) -> String {
    "\n".repeat(text.lines().count().saturating_sub(rest.lines().count())) + rest
}

/// Removes a `[[vip]]`. `index` is its position in the text, from 0.
pub fn without_vip(text: &str, index: usize) -> Result<String, TomlError> {
    let mut document: DocumentMut = text.parse()?;
    remove_vip(&mut document, index);
    Ok(document.to_string())
}

pub(super) fn remove_vip(document: &mut DocumentMut, index: usize) {
    match document.get_mut("vip") {
        Some(Item::ArrayOfTables(all)) => drop(all.remove(index)),
        Some(Item::Value(Value::Array(all))) => drop(all.remove(index)),
        _ => {}
    }
}

/// Writes values such as `"500MS"` in the spelling that all releases read. A text with a mistake stays as it is.
#[must_use]
pub fn in_plain_spelling(text: &str) -> String {
    let Ok(mut document) = text.parse::<DocumentMut>() else { return text.into() };
    Spelling.visit_document_mut(&mut document);
    document.to_string()
}

struct Spelling;

impl VisitMut for Spelling {
    fn visit_table_like_kv_mut(&mut self, key: KeyMut<'_>, item: &mut Item) {
        let values = match item.as_value_mut() {
            Some(Value::Array(all)) if all.iter().all(Value::is_str) => all.iter_mut().collect(),
            Some(one @ Value::String(_)) => vec![one],
            _ => return visit_table_like_kv_mut(self, key, item),
        };
        let row = key::find(&[key::cluster::ALL, key::vip::ALL], key.get());
        let Some(row) = row.or_else(|| key::of_merged_tables(key.get())) else { return };
        let has_no_case = row.is(Flag::Caseless);
        if !has_no_case && !row.is(Flag::Trimmed) {
            return;
        }
        for value in values {
            let old = value.as_str().unwrap_or_default();
            let new = if has_no_case { old.trim().to_ascii_lowercase() } else { old.trim().to_owned() };
            if new != old {
                let decor = value.decor().clone();
                *value = new.into();
                *value.decor_mut() = decor;
            }
        }
    }
}

/// Removes the keys in `clear` from a `[[vip]]`, and sets those in `keys`, which is TOML. `index` is the VIP's position in
/// the text, from 0.
pub fn with_vip_keys(text: &str, index: usize, keys: &str, clear: &[String]) -> Result<String, TomlError> {
    let mut document: DocumentMut = text.parse()?;
    let keys: DocumentMut = keys.parse()?;
    let vip = document.get_mut("vip").and_then(|all| all.get_mut(index)?.as_table_like_mut());
    let Some(vip) = vip else { return Ok(text.into()) };
    for key in clear {
        vip.remove(key);
    }
    for (key, new) in keys.iter() {
        match vip.get_mut(key) {
            Some(old) => *old = new.clone(),
            None => drop(vip.insert(key, new.clone())),
        }
    }
    Ok(document.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_get_the_spelling_of_earlier_releases() {
        let text =
            "[cluster]\nlease = '500MS' # short\n[[vip]]\nname = 'Web '\nfinish = '1s'\ncloud = 'AWS'\n";
        let plain =
            "[cluster]\nlease = \"500ms\" # short\n[[vip]]\nname = \"Web\"\nfinish = '1s'\ncloud = \"aws\"\n";
        assert_eq!(in_plain_spelling(text), plain);
    }

    const TEXT: &str =
        "# ours\n[cluster]\nvoters_max = 3\n\n[[vip]] # the first\nname = \"a\"\n\n[[vip]]\nname = \"b\"\n";

    #[test]
    fn version_is_added_and_removed_without_other_changes() {
        let out = with_version(TEXT, 7).unwrap();
        assert!(out.starts_with("version = 7\n"), "{out}");
        let (version, text) = without_version(&out).unwrap();
        assert_eq!((version, text.trim_start()), (Some(7), TEXT));
        assert_eq!(without_version(TEXT).unwrap(), (None, TEXT.into()));
    }

    #[test]
    fn setting_keys_of_a_vip_changes_nothing_else() {
        let text = with_vip_keys(TEXT, 0, "role = \"x\"\nonly = [\"n\"]\n", &[]).unwrap();
        assert_eq!(text, TEXT.replace("\"a\"\n", "\"a\"\nrole = \"x\"\nonly = [\"n\"]\n"));
        let text = with_vip_keys(&text, 0, "role = \"y\"\n", &["only".into(), "prefer".into()]).unwrap();
        assert_eq!(text, TEXT.replace("\"a\"\n", "\"a\"\nrole = \"y\"\n"));
        let inline = with_vip_keys("vip = [{ name = \"a\" }]\n", 0, "role = \"x\"\n", &[]).unwrap();
        assert_eq!(inline.parse::<DocumentMut>().unwrap()["vip"][0]["role"].as_str(), Some("x"));
    }

    #[test]
    fn removing_a_vip_changes_nothing_else() {
        let text = without_vip(TEXT, 0).unwrap();
        assert_eq!(text, TEXT.replace("[[vip]] # the first\nname = \"a\"\n\n", ""));
        assert_eq!(without_vip("vip = [{ name = \"a\" }]\n", 0).unwrap(), "vip = []\n");
    }
}
