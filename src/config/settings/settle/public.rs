//! The text of the cluster settings for users with read-only access.

use crate::config::key::{self, Flag};
use crate::config::secret::{only_server, without_query};
use toml_edit::visit_mut::{VisitMut, visit_table_like_kv_mut};
use toml_edit::{Item, KeyMut, Value};

/// The text with only the servers of webhooks, and without the queries of checks. It keeps its layout.
#[must_use]
pub(crate) fn without_secrets(text: &str) -> String {
    let Ok(mut document) = super::parse(text) else { return with_only_servers(text) };
    Hider.visit_document_mut(&mut document);

    // A comment may have the URL that was used before.
    let mut shown = String::new();
    for line in document.to_string().split_inclusive('\n') {
        let (values, comment) = line.split_at(line.find('#').unwrap_or(line.len()));
        shown += values;
        shown += &with_only_servers(comment);
    }
    shown
}

/// Shortens each word that is a URL.
fn with_only_servers(text: &str) -> String {
    let is_separator = |c: char| c.is_whitespace() || c == '"' || c == '\'';
    let mut shown = String::new();
    for piece in text.split_inclusive(is_separator) {
        let word = piece.trim_end_matches(is_separator);
        if word.contains("://") {
            shown += &only_server(word);
            shown += &piece[word.len()..];
        } else {
            shown += piece;
        }
    }
    shown
}

struct Hider;

impl VisitMut for Hider {
    fn visit_table_like_kv_mut(&mut self, name: KeyMut<'_>, item: &mut Item) {
        let has_flag = |flag| key::names_with(flag).any(|flagged| flagged == name.get());
        let shown = match item.as_str() {
            Some(url) if has_flag(Flag::SecretUrl) => only_server(url),
            Some(url) if has_flag(Flag::SecretQuery) && url.contains('?') => without_query(url),
            _ => return visit_table_like_kv_mut(self, name, item),
        };

        if let Some(value) = item.as_value_mut() {
            let decor = value.decor().clone();
            *value = Value::from(shown);
            *value.decor_mut() = decor;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_hidden_however_they_are_written() {
        for (text, shown) in [
            (
                "[[hook]]\nwebhook = 'https://h:8/S3CR' # chat\n",
                "[[hook]]\nwebhook = \"https://h:8/(hidden)\" # chat\n",
            ),
            (
                "hook = [{ 'webhook' = \"https:\\u002F/h?S3CR\" }]\n",
                "hook = [{ 'webhook' = \"https://h/(hidden)\" }]\n",
            ),
            (
                "[[hook]]\nwebhook = \"\"\"\nhttps://h/\\\n S3CR\"\"\"\n",
                "[[hook]]\nwebhook = \"https://h/(hidden)\"\n",
            ),
            ("# webhook = 'https://u:S3CR@h/S3CR'\n", "# webhook = 'https://h/(hidden)'\n"),
            ("[[check]]\nurl = 'http://[::1]/up?S3CR'\n", "[[check]]\nurl = \"http://[::1]/up?(hidden)\"\n"),
            ("[[check]]\nurl = 'http://[::1]/up'\n", "[[check]]\nurl = 'http://[::1]/up'\n"),
            ("no TOML https://h/S3CR", "no TOML https://h/(hidden)"),
        ] {
            assert_eq!(without_secrets(text), shown);
        }
    }
}
