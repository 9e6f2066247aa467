//! Removes what [`Config::parse`] rejects, if no other module has recognized it, and reports it.

use crate::config::parse::service;
use crate::config::{Config, ConfigError, Problem};
use keepalived_conf::{At, Findings, Kind};
use std::collections::BTreeSet;
use std::path::Path;
use std::rc::Rc;

/// Maximum number of attempts. Each one removes up to 20 mistakes.
const MAX_ROUNDS: usize = 30;

/// Returns the text without the lines that [`Config::parse`] rejects, and the configuration that the rest gives. `None`: too
/// much is rejected, which is a fatal finding.
pub(crate) fn remove_invalid(
    mut text: String,
    file: &Path,
    findings: &mut Findings,
) -> (String, Option<Config>) {
    let at = At { file: Rc::new(file.to_owned()), line: 0 };
    for _ in 0..MAX_ROUNDS {
        let problems = match parse_in_parts(&text, file).map_or_else(|| Config::parse(&text, file), Ok) {
            Ok(config) => return (text, Some(config)),
            Err(ConfigError::Bad { problems, .. }) => problems,
            Err(ConfigError::Unreadable { .. } | ConfigError::Keepalived(_)) => break, // No file is read here.
        };
        let mut removed = BTreeSet::new();
        for problem in &problems {
            let (what, lines) = part_with(&text, problem);
            removed.extend(lines);
            let what = format!("{what} is left out: {}: {}", problem.key, problem.fault.what);
            findings.add(Kind::Missing, &at, what, problem.fault.remedy.clone());
        }
        let kept = text.lines().enumerate().filter(|(at, _)| !removed.contains(at));
        text = kept.fold(String::new(), |text, (_, line)| text + line + "\n");
    }
    findings.add(Kind::Fatal, &at, "too much cannot be translated", "start with a smaller file");
    (text, None)
}

/// Parses each `[[service]]` alone, because the parser needs many times the size of a text. `None`: there is a
/// mistake, which only the whole text can locate.
fn parse_in_parts(text: &str, file: &Path) -> Option<Config> {
    let (mut rest, mut parts, mut is_service) = (String::new(), Vec::new(), false);
    for line in text.split_inclusive('\n') {
        if line.starts_with('[') {
            is_service = line.trim_start_matches('[').starts_with("service");
        }
        if line.starts_with("[[service]]") {
            parts.push(String::new());
        }
        parts.last_mut().filter(|_| is_service).unwrap_or(&mut rest).push_str(line);
    }

    Some(Config { services: service::of_parts(&parts, file)?.into(), ..Config::parse(&rest, file).ok()? })
}

/// The part of the text that must be removed because of the problem: its description, and its lines. It is the line with the
/// problem, or the whole table if it cannot exist without this line.
fn part_with(text: &str, problem: &Problem) -> (String, Vec<usize>) {
    let lines: Vec<&str> = text.lines().collect();
    let line = problem.line.saturating_sub(1).min(lines.len().saturating_sub(1));
    let is_head = |line: &&str| line.starts_with('[');
    let begin = (0..=line).rev().find(|at| is_head(&lines[*at])).unwrap_or(0);
    // Without their own table, inner ones would belong to the one before it.
    let inner = lines[begin].replace("]]", ".");
    let end = (begin + 1..lines.len())
        .find(|at| is_head(&lines[*at]) && !lines[*at].starts_with(&inner))
        .unwrap_or(lines.len());
    let name = lines[begin..end].iter().find_map(|line| line.strip_prefix("name = ")).unwrap_or_default();
    let table = format!("{} {name}", lines[begin]);
    match lines.get(line) {
        // A table without `addresses` has no use.
        Some(own) if line != begin && !own.starts_with("addresses") => {
            (format!("{own} ({})", table.trim()), vec![line])
        }
        _ => (table.trim().to_owned(), (begin..end).collect()),
    }
}
