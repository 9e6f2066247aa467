//! `haclusterd check`: finds mistakes in the configuration file. With `--run`, it also runs the file's health checks once.

use super::Paths;
use super::table::{self, Cell, Tone};
use super::{FAILED, fail, human, print};
use crate::config::Config;
use crate::engine::health::Outcome;
use crate::io::checks::{self, First};
use std::time::Duration;

const HEADER: [&str; 4] = ["CHECK", "RESULT", "TIME", "REASON"];
/// Added to the longest timeout of a check, because nginx is asked for its configuration before it is checked.
const PREPARATION_TIME: Duration = Duration::from_secs(5);

const CHECK_FAILED: u8 = 2;

/// Find mistakes in this node's configuration file.
#[derive(Debug, Default, clap::Args)]
#[command(after_help = "\
Example: haclusterd check --run

Exit codes:
  0  the file is valid
  1  the file has mistakes
  2  with --run: a health check fails")]
pub struct Args {
    /// Also run each health check once; this never moves a VIP
    #[arg(long)]
    run: bool,
    /// Run only these health checks
    #[arg(value_name = "CHECK", add = super::complete::checks())]
    names: Vec<String>,
}

pub(super) fn run(args: &Args, paths: &Paths) -> u8 {
    let path = &paths.config;
    let mut config = match paths.load() {
        Ok(config) => config,
        Err(error) => return fail(&error),
    };
    let known: Vec<&str> = config.checks.iter().map(|check| check.name.as_str()).collect();
    if let Some(name) = args.names.iter().find(|name| !known.contains(&name.as_str())) {
        return fail(&format!("there is no check {name}; the checks are: {}", known.join(", ")));
    }
    config.checks.retain(|check| args.names.is_empty() || args.names.contains(&check.name));
    if args.run || !args.names.is_empty() {
        return run_checks(config);
    }
    let (vips, checks, name) = (config.all_vips().count(), config.checks.len(), &config.node.name);
    print::text(&format!("{} is valid: node {name}, {vips} VIPs, {checks} checks\n", path.display()));
    config.advice().iter().for_each(|advice| print::text(&format!("warning: {advice}\n")));
    0
}

fn run_checks(config: Config) -> u8 {
    if config.checks.is_empty() {
        print::text("no health check is configured: add a [[check]], for example with kind = \"nginx\"\n");
        return 0;
    }
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return fail(&error),
    };
    let longest = config.checks.iter().map(|check| check.timeout).max().unwrap_or_default();
    let results = runtime.block_on(checks::once(&config, longest + PREPARATION_TIME));
    print::text(&render(&results, print::color()));
    // Does not wait for a thread that hangs in a check.
    runtime.shutdown_background();
    let failed = |first: &First| matches!(first.outcome, None | Some(Outcome::Fail(_) | Outcome::Certain(_)));
    if results.iter().any(failed) { CHECK_FAILED } else { 0 }
}

fn render(results: &[First], color: bool) -> String {
    let mut rows = vec![HEADER.iter().map(Cell::from).collect()];
    rows.extend(results.iter().map(row));
    table::render(&rows, color)
}

fn row(first: &First) -> Vec<Cell> {
    let name = match first.part.as_str() {
        "" => first.check.clone(),
        part => format!("{} {part}", first.check),
    };
    let (word, tone, reason) = match &first.outcome {
        Some(Outcome::Pass) => ("ok".to_owned(), Tone::Good, ""),
        Some(Outcome::Number(number)) => (number.to_string(), Tone::Plain, ""),
        Some(Outcome::Warn(reason)) => ("warn".to_owned(), Tone::Warn, reason.as_str()),
        Some(Outcome::Saturated(reason)) => ("saturated".to_owned(), Tone::Warn, reason.as_str()),
        Some(Outcome::Fail(reason) | Outcome::Certain(reason)) => {
            ("failed".to_owned(), Tone::Bad, reason.as_str())
        }
        None => ("failed".to_owned(), Tone::Bad, "no result before the timeout"),
    };
    let took = human::round_trip(u64::try_from(first.took.as_micros()).unwrap_or(u64::MAX));
    vec![name.into(), Cell::new(word, tone), took.into(), reason.into()]
}

const _: () = assert!(CHECK_FAILED != FAILED, "scripts must be able to distinguish them");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_result_has_a_line() {
        let first = |part: &str, outcome, ms| First {
            check: "nginx".into(),
            part: part.into(),
            outcome,
            took: Duration::from_millis(ms),
        };
        let text = render(
            &[
                first("process", Some(Outcome::Pass), 31),
                first("http", Some(Outcome::Saturated("worker 7 is full".into())), 33),
                first("logs", Some(Outcome::Certain("the log disk is full".into())), 32),
                first("", None, 12_000),
            ],
            false,
        );
        assert_eq!(
            text,
            "\
CHECK          RESULT     TIME  REASON
nginx process  ok         31ms  -
nginx http     saturated  33ms  worker 7 is full
nginx logs     failed     32ms  the log disk is full
nginx          failed     12s   no result before the timeout
"
        );
    }
}
