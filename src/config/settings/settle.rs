//! Edits the cluster settings. Comments and formatting are kept.
//!
//! Commands such as `vip add` edit a `Draft`, and `settings apply` a `Replacement`. The result is parsed as
//! it will be stored, so that errors name the right lines.

mod public;
mod replacement;
mod summary;

pub(crate) use public::without_secrets;
pub(crate) use replacement::{Replacement, keeps_tables, repeats};
use std::fmt;
pub(crate) use summary::summary;
use toml_edit::{ArrayOfTables, DocumentMut, Item, RawString, Table, TomlError, Value};

const VERSION: &str = "version";

/// Parses an operator's text. Unlike a [`TomlError`], the error does not quote the line, which may have a secret.
pub(crate) fn parse(text: &str) -> Result<DocumentMut, String> {
    text.parse().map_err(|error: TomlError| {
        let before = text.bytes().take(error.span().map_or(0, |span| span.start));
        let line = 1 + before.filter(|byte| *byte == b'\n').count();
        format!("TOML parse error at line {line}: {}", error.message())
    })
}

/// Adds the version at the top, so that the text an operator edits names the version it was made from.
pub(crate) fn with_version(text: &str, version: u64) -> Result<String, String> {
    let mut document = parse(text.trim_start())?;
    document.remove(VERSION);

    let header = replacement::missing_header(text, &document);
    let version = i64::try_from(version).unwrap_or(i64::MAX);
    Ok(format!("{VERSION} = {version}\n\n{header}{document}"))
}

/// Cluster settings that are being edited. They display as the text to store.
#[derive(Debug, Clone)]
pub(crate) struct Draft {
    document: DocumentMut,
}

impl Draft {
    /// # Errors
    /// If the text is not TOML.
    pub(crate) fn parse(text: &str) -> Result<Draft, String> {
        Ok(Draft { document: parse(text)? })
    }

    /// Adds a `[[vip]]`, as a command has sent it, below all other tables and comments.
    pub(crate) fn add_vip(&mut self, section: &str) {
        let comments = self.document.trailing().as_str().unwrap_or_default().to_owned();
        let vips = self.document.entry("vip").or_insert(Item::ArrayOfTables(ArrayOfTables::new()));
        let (Some(vips), Some(mut vip)) = (vips.as_array_of_tables_mut(), single_vip(section)) else {
            // It stays as it was sent, so that the check of the new version can name the line of the mistake.
            self.document.set_trailing(comments + section);
            return;
        };

        let prefix = vip.decor().prefix().and_then(RawString::as_str).unwrap_or_default();
        let prefix = comments + prefix;
        vip.decor_mut().set_prefix(prefix);
        vip.set_position(Some(isize::MAX));
        vips.push(vip);
        self.document.set_trailing("");
    }

    /// Removes the keys in `clear` from a `[[vip]]`, and sets `keys`. `index` is the VIP's position, from 0.
    pub(crate) fn set_vip_keys(&mut self, index: usize, keys: &Table, clear: &[String]) {
        let vip = self.document.get_mut("vip").and_then(|all| all.get_mut(index)?.as_table_like_mut());
        let Some(vip) = vip else { return };

        for key in clear {
            vip.remove(key);
        }
        for (key, new) in keys {
            match vip.get_mut(key) {
                Some(old) => *old = new.clone(),
                None => drop(vip.insert(key, new.clone())),
            }
        }
    }

    /// `index` is the VIP's position, from 0.
    pub(crate) fn remove_vip(&mut self, index: usize) {
        remove_vip(&mut self.document, index);
    }
}

impl fmt::Display for Draft {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.document.fmt(f)
    }
}

/// `None`: the text is not just one `[[vip]]`.
fn single_vip(section: &str) -> Option<Table> {
    let document = parse(section).ok()?;
    let vips = document.get("vip")?.as_array_of_tables()?;
    if document.len() > 1 || vips.len() > 1 || document.trailing().as_str() != Some("") {
        return None;
    }
    vips.get(0).cloned()
}

pub(super) fn remove_vip(document: &mut DocumentMut, index: usize) {
    match document.get_mut("vip") {
        Some(Item::ArrayOfTables(all)) => drop(all.remove(index)),
        Some(Item::Value(Value::Array(all))) => drop(all.remove(index)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str =
        "# ours\n[cluster]\nvoters_max = 3\n\n[[vip]] # the first\nname = \"a\"\n\n[[vip]]\nname = \"b\"\n";

    #[test]
    fn version_is_added_and_removed_without_other_changes() {
        let out = with_version(TEXT, 7).unwrap();
        assert!(out.starts_with("version = 7\n"), "{out}");
        for (text, version, empty_lines) in [(&*out, Some(7), "\n\n"), (TEXT, None, "")] {
            let replacement = Replacement::parse(text, None).unwrap();
            assert_eq!(replacement.based_on(), version);
            assert_eq!(replacement.into_text(), format!("{empty_lines}{TEXT}"));
        }
    }

    fn edited(text: &str, edit: impl Fn(&mut Draft)) -> String {
        let mut draft = Draft::parse(text).unwrap();
        edit(&mut draft);
        draft.to_string()
    }

    fn with_vip_keys(text: &str, keys: &str, clear: &[String]) -> String {
        edited(text, |draft| draft.set_vip_keys(0, &parse(keys).unwrap(), clear))
    }

    #[test]
    fn new_vip_comes_below_all_tables_and_comments() {
        let vip = "\n[[vip]]\nname = 'c' # new\n";
        assert!(single_vip(vip).is_some());

        for text in ["", TEXT, "[cluster]\n", "[[vip]]\n[[check]]\n[mail]\n\n# end", "vip = []\n"] {
            for section in [vip, "[[vip", "\n[[vip]]\n[[hook]]\n"] {
                assert_eq!(edited(text, |draft| draft.add_vip(section)), format!("{text}{section}"));
            }
        }
    }

    #[test]
    fn setting_keys_of_a_vip_changes_nothing_else() {
        let text = with_vip_keys(TEXT, "role = \"x\"\nonly = [\"n\"]\n", &[]);
        assert_eq!(text, TEXT.replace("\"a\"\n", "\"a\"\nrole = \"x\"\nonly = [\"n\"]\n"));
        let text = with_vip_keys(&text, "role = \"y\"\n", &["only".into(), "prefer".into()]);
        assert_eq!(text, TEXT.replace("\"a\"\n", "\"a\"\nrole = \"y\"\n"));
        let inline = with_vip_keys("vip = [{ name = \"a\" }]\n", "role = \"x\"\n", &[]);
        assert_eq!(inline.parse::<DocumentMut>().unwrap()["vip"][0]["role"].as_str(), Some("x"));
    }

    #[test]
    fn removing_a_vip_changes_nothing_else() {
        let text = edited(TEXT, |draft| draft.remove_vip(0));
        assert_eq!(text, TEXT.replace("[[vip]] # the first\nname = \"a\"\n\n", ""));
        assert_eq!(edited("vip = [{ name = \"a\" }]\n", |draft| draft.remove_vip(0)), "vip = []\n");
    }
}
