//! `haclusterd replay`: gives the inputs in a journal to the engine again, and prints a line for each input and the actions that
//! follow. Records that this engine cannot take are printed without decisions.

mod listing;
mod words;

use super::status;
use crate::cli::fail;
use crate::cli::output::print;
use crate::cli::output::table::printable;
use crate::engine::owner::Owner;
use crate::engine::time::Instant;
use crate::engine::{Action, Input};
use crate::release::VERSION;
use haclusterd_journal::{Decided, Journal, JournalError, Replay};
use haclusterd_proto::VipId;
use listing::Listing;
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use words::{Description, Names};

pub(crate) const OK: u8 = 0;
pub(crate) const DIFFERS: u8 = 2;

/// Repeat the decisions recorded in a journal of `haclusterd run --journal`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Each line has the time in ms since the daemon started, the input, the actions,
changes of owners, and the time of the next step. The end shows what `status`
would have shown.

Formats:
  short  inputs that changed something, without repeated actions
  wide   all inputs and actions
  json   the same, as an object per line

A journal of another build is printed whole in each format. Records that this
build cannot repeat are printed as recorded, and the build that can is named.

Example: haclusterd replay /var/lib/haclusterd/journal --vip web --until 90s

Exit codes:
  0  same decisions as the daemon
  1  the journal is unreadable or incomplete, or needs another build
  2  other decisions than the daemon")]
pub(crate) struct Args {
    /// The journal
    file: PathBuf,
    /// Stop after this time, in ms as printed, or such as 90s or 5m
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<Duration>,
    /// Only show this VIP; repeat for more VIPs
    #[arg(long, value_name = "NAME")]
    vip: Vec<String>,
    /// Format: short, wide or json
    #[arg(short, long, value_enum, default_value_t, value_name = "FORMAT", hide_possible_values = true)]
    output: Format,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
enum Format {
    #[default]
    Short,
    Wide,
    Json,
}

/// Parses a time in milliseconds, as `replay` prints it, or a duration with a unit.
fn parse_time(text: &str) -> Result<Duration, String> {
    match text.parse::<f64>() {
        Ok(millis) => Ok(Duration::from_micros((millis * 1000.0).round() as u64)),
        Err(_) => humantime::parse_duration(text).map_err(|error| error.to_string()),
    }
}

/// Returns a time as `replay` prints it.
fn milliseconds(time: Duration) -> String {
    format!("{}.{:03}", time.as_millis(), time.as_micros() % 1000)
}

pub(crate) fn run(args: &Args) -> u8 {
    print_journal(args, print::text)
}

/// Prints the records and a summary. Returns the exit code.
fn print_journal(args: &Args, mut print: impl FnMut(&str)) -> u8 {
    let journal = match Journal::read(&args.file) {
        Ok(journal) => journal,
        Err(error) => return fail_printable(&error.to_string()),
    };
    let replay = match journal.replay() {
        Ok(replay) => replay,
        Err(error) => {
            list_rest(args, &journal, &error, print);
            return fail_printable(&error.to_string());
        }
    };
    let is_of_other_build = !["", VERSION].contains(&journal.build());
    if is_of_other_build {
        print::error(&format!(
            "warning: {} wrote this journal and can repeat its decisions; this is {VERSION}, which can decide \
             differently",
            printable(&journal.writer())
        ));
    }
    // Another engine may not know which inputs mattered, so none is hidden.
    let shows_every_input = is_of_other_build || journal.has_unknown_lines();
    let mut printer = Printer::new(args, replay, shows_every_input);
    let failure = printer.print_inputs(&mut print);
    if shows_every_input && let Some(error) = &failure {
        list_rest(args, &journal, error, &mut print);
    }
    if args.output != Format::Json {
        print(&printer.summary());
    }
    printer.exit_code(failure)
}

/// Prints the records from the line of `error` on, without decisions.
fn list_rest(args: &Args, journal: &Journal, error: &JournalError, mut print: impl FnMut(&str)) {
    let JournalError::Bad { line, .. } = error else { return };
    let mut listing = Listing::new(args, journal);
    listing.print_from(*line, &mut print);
    if args.output != Format::Json {
        print(&listing.summary());
    }
    if let Some(problem) = unknown_vip(args, &listing.vip_names()) {
        print::error(&printable(&problem));
    }
}

/// Returns a message if `--vip` has a name that is not in `known`.
fn unknown_vip(args: &Args, known: &[String]) -> Option<String> {
    let name = args.vip.iter().find(|name| !known.contains(name))?;
    Some(format!("this journal has no VIP named {name:?}; it has: {}", known.join(", ")))
}

/// Prints an error that can contain text from the journal, without its control characters. Returns the exit code.
fn fail_printable(reason: &str) -> u8 {
    fail(&printable(reason))
}

struct Printer<'a> {
    args: &'a Args,
    replay: Replay,
    /// Whether inputs without an effect are printed too.
    shows_every_input: bool,
    names: Names,
    owners: BTreeMap<VipId, Owner>,
    /// Number of inputs so far.
    inputs: usize,
    /// Inputs after which the daemon decided differently: their number, and the line of the first one.
    differences: Option<(usize, usize)>,
}

impl Printer<'_> {
    fn new(args: &Args, replay: Replay, shows_every_input: bool) -> Printer<'_> {
        let header = replay.header();
        let names = Names::new(header);
        let until = args.until.map(|span| header.started + span);
        let replay = replay.until(until);
        let shows_every_input = shows_every_input || args.output != Format::Short;
        Printer {
            args,
            replay,
            shows_every_input,
            names,
            owners: BTreeMap::new(),
            inputs: 0,
            differences: None,
        }
    }

    /// Prints all inputs. Returns the error that ended this, or `None` at the journal's end.
    fn print_inputs(&mut self, mut print: impl FnMut(&str)) -> Option<JournalError> {
        while let Some(next) = self.replay.next() {
            match next {
                Ok(decided) => print(&self.describe(&decided)),
                Err(error) => return Some(error),
            }
        }
        None
    }

    /// Returns the line for one input, or an empty string if the options hide it.
    fn describe(&mut self, decided: &Decided) -> String {
        self.inputs += 1;
        if !decided.same {
            let (count, first) = self.differences.unwrap_or((0, decided.line));
            self.differences = Some((count + 1, first));
        }
        self.names.learn(&decided.input);
        let moves = self.moves(decided.at);
        let all = self.args.output != Format::Short;
        let actions: Vec<Description> =
            decided.actions.iter().map(|action| self.names.describe_action(action)).collect();
        let actions = actions
            .into_iter()
            .filter(|action| (all || !action.is_routine) && self.is_selected(&action.text, action.vip));
        let actions: Vec<String> = actions.map(|action| action.text).collect();
        if actions.is_empty() && moves.is_empty() && !(self.shows_every_input && self.args.vip.is_empty()) {
            return String::new();
        }
        match self.args.output {
            Format::Json => json(decided, self.replay.header().started),
            Format::Short | Format::Wide => self.line(decided, &actions, &moves),
        }
    }

    fn line(&self, decided: &Decided, actions: &[String], moves: &[String]) -> String {
        let mut parts = vec![self.names.describe_input(&decided.input)];
        parts
            .extend([actions, moves].into_iter().filter(|part| !part.is_empty()).map(|part| part.join(", ")));
        let next = self.replay.engine().deadline(decided.at);
        parts.extend(next.map(|at| format!("next {}", self.names.time(at))));
        if !decided.same {
            parts.push("THE DAEMON DECIDED DIFFERENTLY".into());
        }
        format!("{:>12}  {}\n", self.names.time(decided.at), printable(&parts.join(" | ")))
    }

    /// The VIPs whose owner has changed since the last input.
    fn moves(&mut self, now: Instant) -> Vec<String> {
        let mut moves = Vec::new();
        for (vip, name) in self.names.vips() {
            let owner = self.replay.engine().owner(vip, now);
            let old = self.owners.insert(vip, owner).unwrap_or(Owner::Nobody);
            let (old, new) = (self.names.owner(old), self.names.owner(owner));
            if old != new && self.is_selected("", Some(vip)) {
                moves.push(format!("{name}: {old} -> {new}"));
            }
        }
        moves
    }

    /// Whether `--vip` selects an action or a change of owner. An action without a VIP is selected if its text has the name.
    fn is_selected(&self, text: &str, vip: Option<VipId>) -> bool {
        let matches = |name: &String| match vip {
            Some(vip) => *name == self.names.vip(vip),
            None => has_name(text, name),
        };
        self.args.vip.is_empty() || self.args.vip.iter().any(matches)
    }

    fn summary(&self) -> String {
        let snapshot = self.replay.engine().snapshot(self.replay.now());
        let result = match self.differences {
            None => "decided as the daemon did".into(),
            Some((count, line)) => {
                format!("{count} decided differently than the daemon did, first in line {line}")
            }
        };
        let (inputs, time) = (self.inputs, self.names.time(self.replay.now()));
        let end = self.replay.end().map(|end| format!("the journal ends early: {end}\n")).unwrap_or_default();
        let name = printable(&snapshot.node);
        format!("\n{name}: {inputs} inputs in {time} ms, {result}\n{end}") + &status::render(&snapshot, true)
    }

    /// Prints what went wrong, if anything, and returns the exit code.
    fn exit_code(&self, failure: Option<JournalError>) -> u8 {
        if let Some(error) = failure {
            return fail_printable(&error.to_string());
        }
        let known: Vec<String> = self.names.vips().map(|(_, name)| name).collect();
        if let Some(problem) = unknown_vip(self.args, &known) {
            return fail_printable(&problem);
        }
        if let Some((count, line)) = self.differences {
            print::error(&format!(
                "{}:{line}: the daemon decided differently ({count} times in total): another build wrote the journal, \
                 or the file was changed",
                self.args.file.display()
            ));
            return DIFFERS;
        }
        OK
    }
}

fn json(decided: &Decided, started: Instant) -> String {
    #[derive(Serialize)]
    struct Entry<'a> {
        line: usize,
        since_us: u128,
        input: &'a Input,
        actions: &'a [Action],
        same: bool,
    }
    let Decided { line, at, input, actions, same } = decided;
    let since_us = at.since(started).as_micros();
    print::json_line(&Entry { line: *line, since_us, input, actions, same: *same })
}

/// Whether the text has this name of a VIP, and not only a longer one.
fn has_name(text: &str, name: &str) -> bool {
    text.split(|c: char| !c.is_alphanumeric() && !"-_.:".contains(c))
        .any(|word| word == name || word.strip_suffix(':') == Some(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use haclusterd_journal::sample;
    use std::fs;
    use std::path::Path;

    #[derive(Parser)]
    struct TestCommand {
        #[command(flatten)]
        args: Args,
    }

    /// Returns the lines that `replay` prints for a journal, and the exit code.
    fn shown(journal: &Path, words: &str) -> (Vec<String>, u8) {
        let words = ["replay", journal.to_str().unwrap()].into_iter().chain(words.split_whitespace());
        let args = TestCommand::parse_from(words).args;
        let mut text = String::new();
        let code = print_journal(&args, |line| text += line);
        (crate::cli::output::table::plain(&text).lines().map(str::to_owned).collect(), code)
    }

    fn sample() -> (tempfile::TempDir, PathBuf, usize) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("journal");
        let inputs = sample::run(&path);
        fs::write(&path, fs::read_to_string(&path).unwrap().replacen("0.1.0", VERSION, 1)).unwrap();
        (dir, path, inputs)
    }

    #[test]
    fn a_line_has_the_input_the_actions_and_the_new_owner() {
        let (_dir, path, inputs) = sample();
        let (lines, code) = shown(&path, "");
        let taken = "     641.111  deadline | install web until 1040.201, log \"web: taken over, term 1001: priority 150, the only candidate\" | \
                     web: nobody -> lb1 (term 1001) | next 691.111";
        assert!(lines.contains(&taken.to_owned()), "{lines:#?}");
        let summary = |line: &&String| {
            line.starts_with(&format!("lb1: {inputs} inputs in 3"))
                && line.ends_with("decided as the daemon did")
        };
        assert!(lines.iter().any(|line| summary(&line)), "{lines:#?}");
        assert!(lines.iter().any(|line| line.starts_with("web  lb1 *  active")));
        assert_eq!(code, OK);
    }

    #[test]
    fn repeated_actions_are_only_shown_in_the_wide_format() {
        let (_dir, path, inputs) = sample();
        let inputs_of = |words: &str| {
            let lines = shown(&path, words).0;
            lines.into_iter().filter(|line| line.contains("| next ")).collect::<Vec<_>>()
        };
        assert!(!inputs_of("").iter().any(|line| line.contains("renew") || line.contains("probe")));
        let wide = inputs_of("-o wide");
        assert_eq!(wide.len(), inputs);
        assert!(wide.iter().any(|line| line.contains("| renew web until")));
    }

    #[test]
    fn options_select_a_vip_and_a_time() {
        let (_dir, path, _) = sample();
        let (lines, code) = shown(&path, "--vip web");
        assert!(!lines.iter().any(|line| line.contains("publish")) && code == OK, "{lines:#?}");
        assert!(lines.iter().any(|line| line.contains("log \"web: taken")));
        let (lines, code) = shown(&path, "--vip other");
        assert!(!lines.iter().any(|line| line.contains("| next ")) && code == 1, "{lines:#?}");
        let (lines, _) = shown(&path, "--until 641.000");
        assert!(lines.iter().any(|line| line.contains("in 621.111 ms")), "{lines:#?}");
    }

    #[test]
    fn every_input_is_a_line_of_json() {
        let (_dir, path, inputs) = sample();
        let (lines, _) = shown(&path, "-o json");
        assert_eq!(lines.len(), inputs);
        let first: serde_json::Value = serde_json::from_str(&lines[0]).unwrap();
        assert_eq!(
            (&first["line"], &first["since_us"], &first["same"]),
            (&2.into(), &0.into(), &true.into())
        );
        assert!(
            first["input"]["Interfaces"].is_array()
                && first["actions"].as_array().unwrap().iter().any(|action| action["Log"].is_object())
        );
    }

    #[test]
    fn the_exit_code_says_whether_the_decisions_are_the_same() {
        let (_dir, path, _) = sample();
        let text = fs::read_to_string(&path).unwrap();
        fs::write(&path, text.replacen("\"Pass\"", "{\"Fail\":\"503\"}", 1)).unwrap();
        let (lines, code) = shown(&path, "");
        assert!(lines.iter().any(|line| line.ends_with("THE DAEMON DECIDED DIFFERENTLY")), "{lines:#?}");
        assert_eq!(code, DIFFERS);
        fs::write(&path, text + "{\"gap\":{\"lost\":1}}\n").unwrap();
        assert_eq!(shown(&path, "").1, 1);
        assert_eq!(run(&TestCommand::parse_from(["replay", "/nowhere"]).args), 1);
    }

    #[test]
    fn a_time_is_in_milliseconds_or_has_a_unit() {
        for (text, micros) in [("12345.678", 12_345_678), ("0", 0), ("90s", 90_000_000), ("5m", 300_000_000)]
        {
            assert_eq!(parse_time(text), Ok(Duration::from_micros(micros)));
        }
        assert!(parse_time("soon").is_err());
    }

    #[test]
    fn part_of_a_name_selects_no_vip() {
        assert!(has_name("10.0.0.11: taken over", "10.0.0.11") && has_name("[fd00::1, web]", "fd00::1"));
        assert!(!has_name("10.0.0.110: taken over", "10.0.0.11") && !has_name("web-2", "web"));
    }
}
