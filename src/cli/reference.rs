//! Makes the pages of docs/reference about commands, keys and metrics.

#[path = "../../tests/reference.rs"]
mod page;

use super::{Cli, sample};
use crate::config::key::manual;
use crate::io::api::web::metrics;
use clap::{Command, CommandFactory};

#[test]
fn page_of_keys_is_current() {
    page::check("keys.md", "src/config/parse/key/table.rs", &manual::markdown());
}

#[test]
fn page_of_commands_is_current() {
    let mut cli = Cli::command().term_width(100).disable_help_subcommand(true);
    cli.build();
    let mut text = format!("```text\n{}```\n", include_str!("help.txt"));
    add_commands(&mut cli, "##", &mut text);
    page::check("commands.md", "the help texts in src/cli", &text);
}

fn add_commands(parent: &mut Command, heading: &str, text: &mut String) {
    let mut commands: Vec<_> =
        parent.get_subcommands_mut().filter(|command| !command.is_hide_set()).collect();
    commands.sort_by_key(|command| command.get_name().to_owned());
    for command in commands {
        let help = without_help_option(&command.render_help().to_string());
        let (global, own): (Vec<&str>, Vec<&str>) =
            help.trim_end().split("\n\n").partition(|part| part.starts_with(super::GLOBAL_OPTIONS));
        let global = global.concat();
        if !text.contains(&global) {
            *text += &format!("\n```text\n{global}\n```\n");
        }
        let name = command.get_bin_name().unwrap().trim_start_matches("haclusterd ");
        *text += &format!("\n{heading} {name}\n\n```text\n{}\n```\n", own.join("\n\n"));
        add_commands(command, "###", text);
    }
}

/// Each command has that option, so the page names it once.
fn without_help_option(help: &str) -> String {
    let lines = help.split_inclusive('\n').filter(|line| !line.trim_start().starts_with("-h, --help "));
    lines.collect::<String>().replace("\n\nOptions:\n\n", "\n\n")
}

/// The heading, and the first words of the names below it.
const METRIC_SECTIONS: [(&str, &[&str]); 5] = [
    ("VIPs", &["vip"]),
    ("Cluster", &["build", "health", "level", "voters", "members", "warnings"]),
    ("Members", &["member"]),
    ("Services", &["service", "server"]),
    ("This node", &["check", "fence", "core"]),
];

#[test]
fn page_of_metrics_is_current() {
    let exported = metrics::text(&sample::lb3_failed()) + &metrics::text(&sample::own_checks());
    let mut sections = METRIC_SECTIONS
        .map(|(title, _)| format!("## {title}\n\n| Metric | Labels | Meaning |\n|---|---|---|\n"));
    let helps: std::collections::BTreeMap<&str, &str> =
        exported.lines().filter_map(|line| line.strip_prefix("# HELP ")?.split_once(' ')).collect();
    for (name, help) in helps {
        if exported.contains(&format!("# TYPE {name} counter")) {
            continue;
        }
        let sample = exported.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('{'));
        let pairs = sample.unwrap_or_default().split("\",").filter_map(|pair| pair.split_once('='));
        let labels: Vec<String> = pairs.map(|(label, _)| format!("`{label}`")).collect();
        let word = name.split('_').nth(1).unwrap();
        let section = METRIC_SECTIONS.iter().position(|(_, words)| words.contains(&word)).expect(name);
        sections[section] += &format!("| `{name}` | {} | {help} |\n", labels.join(", "));
    }
    page::check("metrics.md", "src/io/api/web/metrics.rs", &sections.join("\n"));
}
