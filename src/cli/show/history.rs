//! `haclusterd history`: shows when each VIP has moved, why, and when it was down.

use super::{explain, when};
use crate::cli::output::human;
use crate::cli::output::print::{self, Output};
use crate::cli::output::table::{self, Cell};
use crate::cli::{ANSWER_TIMEOUT, ask, complete, fail};
use crate::io::api::control;
use haclusterd_proto::control::{Request, Response, SCHEMA};
use haclusterd_proto::history::{Outage, OwnerChange};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde::Serialize;
use std::path::Path;
use std::time::Duration;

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

/// A line of the history.
pub(super) enum Entry<'a> {
    Move(&'a OwnerChange),
    Outage(&'a Outage),
}

/// The moves and the outages, the oldest one first.
pub(super) fn entries<'a>(moves: &'a [OwnerChange], outages: &'a [Outage]) -> Vec<Entry<'a>> {
    let mut all: Vec<Entry<'_>> =
        moves.iter().map(Entry::Move).chain(outages.iter().map(Entry::Outage)).collect();
    all.sort_by_key(|entry| match entry {
        Entry::Move(change) => change.unix_ms,
        Entry::Outage(outage) => outage.unix_ms,
    });
    all
}

/// Asks the daemon for the outages. Empty if it does not answer.
pub(super) fn outages(socket: &Path, timeout: Duration) -> Vec<Outage> {
    match control::ask(socket, &Request::Outages, timeout) {
        Ok(Response::Outages(outages)) => outages,
        _ => Vec::new(),
    }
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
    let mut outages = outages(socket, ANSWER_TIMEOUT);
    if let Some(wanted) = args.vip.as_ref().or(args.named.as_ref()) {
        let name = match explain::find(&ask::snapshot(socket, None)?, Some(wanted)) {
            Ok(vip) => vip.name.clone(),
            // It may have been removed.
            Err(_) if moves.iter().any(|change| change.vip == *wanted) => wanted.clone(),
            Err(_) if outages.iter().any(|outage| outage.vip == *wanted) => wanted.clone(),
            Err(reason) => return Err(fail(&reason)),
        };
        moves.retain(|change| change.vip == name);
        outages.retain(|outage| outage.vip == name);
    }
    moves.retain(|change| {
        (args.since.unwrap_or(0)..=args.until.unwrap_or(u64::MAX)).contains(&change.unix_ms)
    });
    outages.retain(|outage| {
        outage.end_ms() >= args.since.unwrap_or(0) && outage.unix_ms <= args.until.unwrap_or(u64::MAX)
    });
    let lines = args.lines.unwrap_or(if args.since.is_some() { usize::MAX } else { DEFAULT_LINES });
    let older = moves.drain(..moves.len().saturating_sub(lines)).count();
    let older_outages = outages.drain(..outages.len().saturating_sub(lines)).count();
    if args.output == Output::Json {
        #[derive(Serialize)]
        struct History {
            schema: u32,
            moves: Vec<OwnerChange>,
            outages: Vec<Outage>,
        }
        return Ok(print::json(&History { schema: SCHEMA, moves, outages }));
    }

    let mut entries = entries(&moves, &outages);
    let older = older + older_outages + entries.drain(..entries.len().saturating_sub(lines)).count();
    if older > 0 && args.lines.is_none() {
        print::error(&format!("{older} older lines are not shown; add --since or --lines"));
    }
    if entries.is_empty() {
        let since = args.since.map(|since| format!(" since {}", local_time(since, &TimeZone::system())));
        return Ok(format!("no moves{}\n", since.unwrap_or_default()));
    }
    Ok(render(entries.iter(), args.output == Output::Wide, &TimeZone::system()))
}

pub(super) fn render<'a>(
    entries: impl Iterator<Item = &'a Entry<'a>>,
    wide: bool,
    zone: &TimeZone,
) -> String {
    let (more, (cause, first)) = (if wide { WIDE_HEADER.as_slice() } else { &[] }, (HEADER[5], &HEADER[..5]));
    let mut rows = vec![first.iter().chain(more).chain([&cause]).map(Cell::from).collect()];
    for entry in entries {
        rows.push(match entry {
            Entry::Move(change) => move_row(change, wide, zone),
            Entry::Outage(outage) => outage_row(outage, wide, zone),
        });
    }
    table::render(&rows)
}

/// A line for each entry, for a narrow screen: without the year, and without columns that would push the cause out of sight.
pub(super) fn render_briefly<'a>(entries: impl Iterator<Item = &'a Entry<'a>>, zone: &TimeZone) -> String {
    let line = |entry: &Entry<'_>| {
        let (unix_ms, text) = match entry {
            Entry::Move(it) => (it.unix_ms, format!("{} to {}: {}", it.vip, it.to, it.cause)),
            Entry::Outage(it) => (it.unix_ms, format!("{} {}", it.vip, describe_outage(it))),
        };
        format!("{}  {}\n", format_time(unix_ms, zone, "%b %d %T"), table::printable(&text))
    };
    entries.map(line).collect()
}

fn move_row(change: &OwnerChange, wide: bool, zone: &TimeZone) -> Vec<Cell> {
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
    row
}

fn outage_row(outage: &Outage, wide: bool, zone: &TimeZone) -> Vec<Cell> {
    let mut row: Vec<Cell> = vec![local_time(outage.unix_ms, zone).into(), (&outage.vip).into()];
    row.resize_with(HEADER.len() - 1, || String::new().into());
    if wide {
        row.extend([String::new().into(), (&outage.noted_by).into()]);
    }
    row.push(describe_outage(outage).into());
    row
}

fn describe_outage(outage: &Outage) -> String {
    let verdict = match outage.down_ms {
        Some(ms) => format!("DOWN for {}", gap(ms)),
        None if outage.cut_off => format!("UNKNOWN since then, {} is cut off", outage.noted_by),
        None => "DOWN since then".into(),
    };
    format!("{verdict}: {}", outage.cause)
}

/// More exact than other durations, because an outage is judged by it.
fn gap(ms: u64) -> String {
    match ms {
        0..1000 => format!("{ms}ms"),
        1000..60_000 => human::duration(ms),
        _ => humantime::format_duration(Duration::from_secs(ms / 1000)).to_string().replace(' ', ""),
    }
}

fn local_time(unix_ms: u64, zone: &TimeZone) -> String {
    format_time(unix_ms, zone, "%F %T %Z")
}

fn format_time(unix_ms: u64, zone: &TimeZone, format: &str) -> String {
    let time = i64::try_from(unix_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    time.unwrap_or(Timestamp::MAX).to_zoned_datetime(zone.clone()).strftime(format).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::sample;

    #[test]
    fn each_move_is_one_line() {
        assert_eq!(
            render(entries(&sample::moves(), &[]).iter(), false, &TimeZone::posix("CET-1").unwrap()),
            "\
TIME                     VIP  FROM  TO   NO OWNER  CAUSE
2026-12-01 16:46:40 CET  web  lb1   lb2  512ms     lb1 stopped answering
"
        );
        assert_eq!([9_990, 61_500].map(gap), ["9.9s", "1m1s"]);
    }
}
