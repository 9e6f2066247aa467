//! Makes docs/reference/keys.md and `man 5 haclusterd.toml` from the table of keys.

use super::table::{TABLE_DOCS, TABLES};
use super::{Flag, KeySpec, Scope};
use clap_mangen::roff::{Inline, Roff, bold, roman};
use haclusterd_proto::Level;

const INTRODUCTION: [&str; 3] = [
    "A node reads the cluster settings, which `haclusterd settings edit` changes on all nodes, and its own file, \
     `/etc/haclusterd/haclusterd.toml`. Both are [TOML](configuration.md#syntax). A time is a text with a unit, such as \
     `\"50ms\"` or `\"2s\"`. A single text can stand for a list of texts.",
    "The scope says where a key may stand. `cluster`: the value is the same on all nodes, so an edit in a node's file \
     changes the cluster settings. `both`: the cluster settings may have the key, and a node's file overrides it. \
     `host`: the key belongs in a node's file.",
    "If a key has a [level](releases.md#formats), all members need that level before the cluster settings may \
     have the key. `haclusterd reload` applies a changed file, except for the keys that say otherwise.",
];

/// The header, the description and the rows of each table. The top level has no header, and is left out.
fn tables() -> impl Iterator<Item = (&'static str, &'static str, &'static [&'static KeySpec])> {
    TABLE_DOCS.iter().zip(TABLES).filter_map(|(doc, rows)| {
        let (header, about) = doc.strip_prefix(" `")?.split_once("`: ")?;
        Some((header, about, *rows))
    })
}

/// What the manual says about a key, in Markdown.
struct Entry {
    meaning: String,
    values: &'static str,
    default: String,
    scope: String,
}

fn entry(key: &KeySpec) -> Entry {
    let doc = key.doc.trim().trim_end_matches('.');
    let (doc, default) = doc.split_once(". Default: ").unwrap_or((doc, "none"));
    let (meaning, values) = doc.split_once(" Values: ").unwrap_or((doc, ""));
    let restart =
        if key.restart.is_some() { " A running daemon keeps the old value until it restarts." } else { "" };
    Entry {
        meaning: format!("{meaning}{restart}"),
        values,
        default: key.default.map_or(default.to_owned(), |toml| format!("`{}`", toml.replace('\'', "\""))),
        scope: scope(key),
    }
}

fn scope(key: &KeySpec) -> String {
    let scope = match key.scope {
        Scope::Host | Scope::Withheld => return "host".to_owned(),
        Scope::Cluster if key.is(Flag::FileWins) => "cluster; a node uses its file's value",
        Scope::Cluster => "cluster",
        Scope::HostOverrides => "both",
        Scope::OwnAddressOnly => "both; the cluster settings may only name the node itself",
        Scope::ProgramNameOnly => "both; the cluster settings may only name a file in `programs`",
    };
    let table = key.path.split_once('.').and_then(|(table, _)| super::find(&[super::root::ALL], table));
    let level = table.map_or(key.level, |table| table.level.max(key.level));
    if level == Level::OLDEST { scope.to_owned() } else { format!("{scope}; level {level}") }
}

pub(crate) fn man_page() -> String {
    let mut page = Roff::new();
    page.control("TH", ["haclusterd.toml", "5"]);
    page.control("SH", ["NAME"]).text([roman("haclusterd.toml - configuration of haclusterd")]);
    page.control("SH", ["DESCRIPTION"]);
    for paragraph in INTRODUCTION {
        page.control("PP", []).text(inlines(paragraph));
    }
    for (header, about, rows) in tables() {
        page.control("SH", [header]).text(inlines(about));
        for key in rows {
            let Entry { meaning, values, default, scope } = entry(key);
            page.control("TP", []).text([bold(key.name)]).text(inlines(&meaning));
            page.control("br", [])
                .text(inlines(&format!("Values: {values}. Default: {default}. Scope: {scope}.")));
        }
    }
    page.control("SH", ["SEE ALSO"])
        .text(inlines("`haclusterd`(1), /usr/share/doc/haclusterd/docs/README.md"));
    page.render()
}

/// Converts Markdown: code becomes bold, and a link only keeps its text.
fn inlines(markdown: &str) -> Vec<Inline> {
    let convert = |(index, part): (usize, &str)| {
        if index % 2 == 1 {
            return bold(part);
        }
        let mut pieces = part.split("](");
        let mut text = pieces.next().unwrap_or_default().to_owned();
        text.extend(pieces.filter_map(|piece| Some(piece.split_once(')')?.1)));
        roman(text.replace('[', ""))
    };
    markdown.split('`').enumerate().map(convert).collect()
}

#[cfg(test)]
pub(crate) fn markdown() -> String {
    let mut page = INTRODUCTION.join("\n\n") + "\n";
    assert_eq!(tables().count(), TABLES.len() - 1, "begin the doc comment of each table with its header");
    for (header, about, rows) in tables() {
        page += &format!(
            "\n## {header}\n\n{about}\n\n| Key | Values | Default | Scope | Meaning |\n|---|---|---|---|---|\n"
        );
        for key in rows {
            let Entry { meaning, values, default, scope } = entry(key);
            assert!(!values.is_empty(), "{} needs a doc comment with its meaning and values", key.path);
            page += &format!("| `{}` | {values} | {default} | {scope} | {meaning} |\n", key.name);
        }
    }
    page
}

#[test]
fn man_page_has_the_keys_without_markdown() {
    let page = man_page();
    assert!(page.contains(".TP\n\\fBsecond_listen\\fR\nIts address on a second network."), "{page}");
    assert!(page.contains("\\fBIP[:PORT]\\fR") && !page.contains("](") && !page.contains('`'), "{page}");
}
