//! Makes docs/reference/keys.md and `man 5 haclusterd.toml` from the table of keys.

use super::table::{TABLE_DOCS, TABLES};
use super::{Flag, KeySpec, Scope};
use clap_mangen::roff::{Inline, Roff, bold, roman};
use haclusterd_proto::Level;

const INTRODUCTION: [&str; 3] = [
    "A node takes its configuration from two places. The cluster settings apply to all nodes, and you change them with \
     `haclusterd settings edit`. The node's file, `/etc/haclusterd/haclusterd.toml`, belongs to one node, and you apply it \
     with `haclusterd reload`.",
    "Each key below says where you set it. A key of the cluster settings is the same on all nodes: if you edit it in a \
     node's file, the reload changes it everywhere. For a key that you can set in either place, the node's file overrides \
     the cluster settings.",
    "Both places use [TOML](configuration.md#syntax). Write a time in quotes and with a unit, such as `\"50ms\"` or \
     `\"2s\"`. Write a program as a list of its absolute path and its arguments, such as \
     `[\"/usr/local/bin/check-app\", \"--fast\"]`; no shell is used. A list with only one text needs no brackets.",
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
    let needs_reset = meaning.contains("`haclusterd reset`");
    let restart = if key.restart.is_some() && !needs_reset { " Needs a restart." } else { "" };
    Entry {
        meaning: format!("{meaning}{restart}"),
        values,
        default: key.default.map_or(default.to_owned(), |toml| format!("`{}`", toml.replace('\'', "\""))),
        scope: scope(key),
    }
}

fn scope(key: &KeySpec) -> String {
    let scope = match key.scope {
        Scope::Host | Scope::Withheld => return "node's file".to_owned(),
        Scope::Cluster if key.is(Flag::FileWins) => "cluster settings; the node's file can override it",
        Scope::Cluster => "cluster settings",
        Scope::HostOverrides => "either place",
        Scope::OwnAddressOnly => "either place; the cluster settings can only name the node's own address",
        Scope::ProgramNameOnly => {
            "either place; the cluster settings can only name a file in `/etc/haclusterd/programs`"
        }
    };
    let table = key.path.split_once('.').and_then(|(table, _)| super::find(&[super::root::ALL], table));
    match table.map_or(key.level, |table| table.level.max(key.level)) {
        Level::OLDEST => scope.to_owned(),
        level => format!("{scope}; needs level {level} on all nodes"),
    }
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
                .text(inlines(&format!("Values: {values}. Default: {default}. Set in: {scope}.")));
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
        // If all keys have the same scope, one sentence replaces the column.
        let first = scope(rows[0]);
        let is_uniform = rows.iter().all(|key| scope(key) == first);
        page += &format!("\n## {header}\n\n{about}");
        if is_uniform {
            page += &format!(" Set these keys in the {first}.");
            page += "\n\n| Key | Meaning | Values | Default |\n|---|---|---|---|\n";
        } else {
            page += "\n\n| Key | Meaning | Values | Default | Set in cluster settings or node's file |\n";
            page += "|---|---|---|---|---|\n";
        }
        for key in rows {
            let Entry { meaning, values, default, scope } = entry(key);
            assert!(!values.is_empty(), "{} needs a doc comment with its meaning and values", key.path);
            let scope = if is_uniform { String::new() } else { format!(" {scope} |") };
            page += &format!("| `{}` | {meaning} | {values} | {default} |{scope}\n", key.name);
        }
    }
    page
}

#[test]
fn man_page_has_the_keys_without_markdown() {
    let page = man_page();
    let entry = ".TP\n\\fBsecond_listen\\fR\nThe address of this host on a second network between the nodes.";
    assert!(page.contains(entry), "{page}");
    assert!(page.contains("\\fBIP[:PORT]\\fR") && !page.contains("](") && !page.contains('`'), "{page}");
}
