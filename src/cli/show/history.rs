//! `haclusterd history`: shows when each VIP has moved, why, and how long it had no owner.

use super::{explain, when};
use crate::cli::output::human;
use crate::cli::output::print::{self, Output};
use crate::cli::output::table::{self, Cell};
use crate::cli::{ANSWER_TIMEOUT, ask, complete, fail};
use haclusterd_proto::control::{Request, Response, SCHEMA};
use haclusterd_proto::history::OwnerChange;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde::Serialize;
use std::path::Path;

const HEADER: [&str; 6] = ["TIME", "VIP", "FROM", "TO", "NO OWNER", "CAUSE"];
/// Further columns of `-o wide`, before the cause.
const WIDE_HEADER: [&str; 2] = ["TERM", "NOTED BY"];
/// Number of lines without `--since`.
const DEFAULT_LINES: usize = 50;

/// Show when VIPs have moved and why, newest last.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Each node has the history of the whole cluster. Times are in this host's time zone.
TIME can be 12h, \"2 days ago\", yesterday, \"last night\", 22:30, \"friday 9pm\" or
\"2026-12-25 03:00\". A day alone stands for its beginning.

Example: haclusterd history --since yesterday

Exit codes:
  0  done
  1  there is no such VIP
  3  the daemon does not answer")]
pub(in crate::cli) struct Args {
    /// Only this VIP, by its name or address
    #[arg(long, add = complete::vips())]
    vip: Option<String>,
    /// The same as --vip
    #[arg(value_name = "VIP", conflicts_with = "vip", add = complete::vips())]
    named: Option<String>,
    /// Only moves from this time on
    #[arg(long, value_name = "TIME", value_parser = when::parse)]
    since: Option<u64>,
    /// Only moves up to this time
    #[arg(long, value_name = "TIME", value_parser = when::parse)]
    until: Option<u64>,
    /// Number of moves to show [default: 50; all with --since]
    #[arg(short = 'n', long, value_name = "N")]
    lines: Option<usize>,
    /// Format: table, wide or json
    #[arg(short, long, value_enum, default_value_t, value_name = "FORMAT", hide_possible_values = true)]
    output: Output,
}

pub(in crate::cli) fn run(args: &Args, socket: &Path) -> u8 {
    ask::print_or_fail(text(args, socket))
}

fn text(args: &Args, socket: &Path) -> Result<String, u8> {
    if args.since.zip(args.until).is_some_and(|(since, until)| until < since) {
        return Err(fail(&"--until is before --since"));
    }
    let mut moves = ask::request(socket, &Request::Owners, ANSWER_TIMEOUT, |response| match response {
        Response::Owners(moves) => Some(moves),
        _ => None,
    })?;
    if let Some(wanted) = args.vip.as_ref().or(args.named.as_ref()) {
        let name = match explain::find(&ask::snapshot(socket, None)?, Some(wanted)) {
            Ok(vip) => vip.name.clone(),
            // It may have been removed.
            Err(_) if moves.iter().any(|change| change.vip == *wanted) => wanted.clone(),
            Err(reason) => return Err(fail(&reason)),
        };
        moves.retain(|change| change.vip == name);
    }
    moves.retain(|change| {
        (args.since.unwrap_or(0)..=args.until.unwrap_or(u64::MAX)).contains(&change.unix_ms)
    });
    let lines = args.lines.unwrap_or(if args.since.is_some() { usize::MAX } else { DEFAULT_LINES });
    let older = moves.drain(..moves.len().saturating_sub(lines)).count();
    if args.output == Output::Json {
        #[derive(Serialize)]
        struct History {
            schema: u32,
            moves: Vec<OwnerChange>,
        }
        return Ok(print::json(&History { schema: SCHEMA, moves }));
    }
    if older > 0 && args.lines.is_none() {
        print::error(&format!("{older} older moves are not shown; add --since or --lines"));
    }
    if moves.is_empty() {
        let since = args.since.map(|since| format!(" since {}", local_time(since, &TimeZone::system())));
        return Ok(format!("no moves{}\n", since.unwrap_or_default()));
    }
    Ok(render(moves.iter(), args.output == Output::Wide, &TimeZone::system()))
}

pub(in crate::cli) fn render<'a>(
    moves: impl Iterator<Item = &'a OwnerChange>,
    wide: bool,
    zone: &TimeZone,
) -> String {
    let (more, (cause, first)) = (if wide { WIDE_HEADER.as_slice() } else { &[] }, (HEADER[5], &HEADER[..5]));
    let mut rows = vec![first.iter().chain(more).chain([&cause]).map(Cell::from).collect()];
    for change in moves {
        let mut row: Vec<Cell> = vec![
            local_time(change.unix_ms, zone).into(),
            (&change.vip).into(),
            change.from.clone().unwrap_or_default().into(),
            (&change.to).into(),
            change.unowned_ms.map(gap).unwrap_or_default().into(),
        ];
        if wide {
            row.extend([change.term.to_string().into(), (&change.noted_by).into()]);
        }
        row.push((&change.cause).into());
        rows.push(row);
    }
    table::render(&rows, false)
}

/// More exact than other durations, because an outage is judged by it.
fn gap(ms: u64) -> String {
    match ms {
        0..1000 => format!("{ms}ms"),
        1000..60_000 => human::duration(ms),
        _ => {
            humantime::format_duration(std::time::Duration::from_secs(ms / 1000)).to_string().replace(' ', "")
        }
    }
}

fn local_time(unix_ms: u64, zone: &TimeZone) -> String {
    let time = i64::try_from(unix_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    time.unwrap_or(Timestamp::MAX).to_zoned(zone.clone()).strftime("%F %T %Z").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::sample;

    #[test]
    fn each_move_is_one_line() {
        assert_eq!(
            render(sample::moves().iter(), false, &TimeZone::posix("CET-1").unwrap()),
            "\
TIME                     VIP  FROM  TO   NO OWNER  CAUSE
2026-12-01 16:46:40 CET  web  lb1   lb2  512ms     lb1 stopped answering
"
        );
        assert_eq!([9_990, 61_500].map(gap), ["9.9s", "1m1s"]);
    }
}
