//! A hurried admin, who does the first thing that a message advises.

use crate::world::Command;
use haclusterd_proto::files::{PushOptions, PushReport, RestoreOptions};
use haclusterd_proto::problem::Problem;

/// Where a message says to run its command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    Host(usize),
    /// "on the host with the right files"
    Chosen,
}

/// All that the command has printed.
pub fn printed(report: &PushReport) -> String {
    let steps = report.steps.iter().map(|step| format!("{}  {}", step.host, step.text));
    let result = report.result.iter().map(|result| result.text.clone());
    Vec::from_iter(steps.chain(report.notes.iter().cloned()).chain(result)).join("\n")
}

pub fn shown(problem: &Problem) -> String {
    format!("{}: {}", problem.text, problem.fix.as_deref().unwrap_or_default())
}

/// The first command in backticks that changes something. `at`: the host that has printed the text.
pub fn advice(text: &str, at: usize) -> Option<(Place, Command)> {
    for line in text.lines() {
        let parts: Vec<&str> = line.split('`').collect();
        for quoted in (1..parts.len()).step_by(2) {
            let Some(command) = parse(parts[quoted]) else { continue };
            let before = parts[..quoted].concat();
            let named = before.rsplit_once("on h").and_then(|(_, rest)| rest.get(..1)?.parse().ok());
            let is_chosen = parts[quoted + 1].starts_with(" on the host with the right files");
            return Some((if is_chosen { Place::Chosen } else { Place::Host(named.unwrap_or(at)) }, command));
        }
    }
    None
}

pub fn parse(line: &str) -> Option<Command> {
    let words = shlex::split(line.strip_prefix("haclusterd files ")?)?;
    let has = |option: &str| words.iter().any(|word| word == option);
    let paths = words.iter().filter(|word| word.starts_with('/')).map(Into::into).collect();
    match words[0].as_str() {
        "restore" => Some(Command::Restore(RestoreOptions { files: paths, force: has("--force") })),
        verb @ ("push" | "undo") => Some(Command::Push(PushOptions {
            paths,
            undo: verb == "undo",
            to: words.iter().skip_while(|word| *word != "--to").nth(1).cloned(),
            user: None,
            overwrite: has("--overwrite"),
            force: has("--force"),
            dry_run: has("--dry-run"),
        })),
        _ => None,
    }
}

pub fn words(command: &Command) -> String {
    match command {
        Command::Push(options) => options.command(),
        Command::Restore(options) => options.command(),
    }
}

pub fn forced(command: &Command) -> Command {
    match command.clone() {
        Command::Push(options) => Command::Push(PushOptions { force: true, ..options }),
        Command::Restore(options) => Command::Restore(RestoreOptions { force: true, ..options }),
    }
}
