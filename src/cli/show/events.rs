//! `haclusterd events`: shows what happened on this node or on all nodes, also before their daemons were restarted.

use crate::cli::output::human;
use crate::cli::output::print::{self, Output};
use crate::cli::output::table::{Tone, paint, printable};
use crate::cli::{ANSWER_TIMEOUT, FAILED, ask};
use crate::io::api::control;
use haclusterd_proto::control::{LoggedEvent, MemberState, Request, Response};
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

/// Time between two requests for new events.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Show what happened on this node or on all nodes, newest last.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Each node keeps its last 1,000 events, also over restarts.

Example: haclusterd events --all --since 12h

Exit codes:
  0  done
  1  with --all: the events of a node are missing
  3  the daemon does not answer")]
pub(in crate::cli) struct Args {
    /// Show the events of all nodes, by this node's clock
    #[arg(short, long)]
    all: bool,
    /// Only events from this time on, for example 12h, yesterday or 22:30
    #[arg(long, value_name = "TIME", value_parser = super::when::parse)]
    since: Option<u64>,
    /// Number of events to show [default: 50; all with --since]
    #[arg(short = 'n', long, value_name = "N")]
    lines: Option<usize>,
    /// Also show new events, until interrupted
    #[arg(short, long)]
    follow: bool,
    /// Format: table or json (an object per line)
    #[arg(short, long, value_enum, default_value_t, value_name = "FORMAT", hide_possible_values = true)]
    output: Output,
}

#[derive(Serialize)]
struct NodeEvent {
    /// `None` without `--all`.
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<String>,
    #[serde(flatten)]
    event: LoggedEvent,
}

/// Reads the events that it has not read before.
struct Reader<'a> {
    socket: &'a Path,
    /// The number of each node's last event. The numbers continue when a daemon restarts.
    last: BTreeMap<Option<String>, u64>,
}

impl Reader<'_> {
    /// Returns the events in the order of their times, and why those of some nodes are missing.
    fn read(&mut self, all: bool) -> Result<(Vec<NodeEvent>, Vec<String>), control::ControlError> {
        let (mut nodes, mut events, mut missing) = (vec![None], Vec::new(), Vec::new());
        if all {
            let snapshot = control::snapshot(self.socket, ANSWER_TIMEOUT)?;
            let members = snapshot.members.iter().filter(|member| member.state != MemberState::Left);
            let (failed, alive): (Vec<_>, Vec<_>) =
                members.partition(|member| member.state == MemberState::Failed);
            missing.extend(
                failed
                    .iter()
                    .map(|member| format!("the events of {} are missing: it has failed", member.name)),
            );
            nodes = alive
                .iter()
                .map(|member| &member.name)
                .chain(&snapshot.cluster.voters)
                .filter(|name| failed.iter().all(|member| member.name != **name))
                .cloned()
                .map(Some)
                .collect();
            nodes.sort();
            nodes.dedup();
        }
        for node in nodes {
            let last = self.last.entry(node.clone()).or_default();
            match control::ask(
                self.socket,
                &ask::on(node.as_deref(), Request::Events { after: *last }),
                ANSWER_TIMEOUT,
            )? {
                Response::Events(new) => {
                    *last = new.last().map_or(*last, |event| event.id);
                    events.extend(new.into_iter().map(|event| NodeEvent { node: node.clone(), event }));
                }
                Response::Error(reason) => missing.push(format!(
                    "the events of {} are missing: {reason}",
                    node.as_deref().unwrap_or("this node")
                )),
                _ => {}
            }
        }
        if all {
            events.sort_by_key(|one| one.event.unix_ms);
        }
        Ok((events, missing))
    }
}

pub(in crate::cli) fn run(args: &Args, socket: &Path) -> u8 {
    let mut reader = Reader { socket, last: BTreeMap::new() };
    let (mut events, mut missing) = match reader.read(args.all) {
        Ok(found) => found,
        Err(error) => return crate::cli::no_daemon(&error),
    };
    for node in reader.last.keys() {
        if let Some(oldest) = events.iter().find(|one| one.node == *node)
            && oldest.event.id > 1
            && args.since.is_some_and(|since| oldest.event.unix_ms > since)
        {
            let (name, time) = (node.as_deref().unwrap_or("this node"), human::time(oldest.event.unix_ms));
            print::error(&format!("warning: the events of {name} before {time} are only in its log"));
        }
    }
    events.retain(|one| args.since.is_none_or(|since| one.event.unix_ms >= since));
    let lines = args.lines.unwrap_or(if args.since.is_some() { usize::MAX } else { 50 });
    let width = reader.last.keys().flatten().map(String::len).max().unwrap_or_default();
    let line = |one: &NodeEvent| match args.output {
        Output::Json => print::json_line(one),
        _ => {
            render(&one.event, &one.node.as_ref().map(|node| format!("{node:width$}  ")).unwrap_or_default())
        }
    };
    print::text(&events[events.len().saturating_sub(lines)..].iter().map(line).collect::<String>());
    missing.iter().for_each(|text| print::error(text));
    if !args.follow {
        return if missing.is_empty() { 0 } else { FAILED };
    }
    loop {
        std::thread::sleep(POLL_INTERVAL);
        let Ok((events, now_missing)) = reader.read(args.all) else { continue };
        print::text(&events.iter().map(line).collect::<String>());
        now_missing.iter().filter(|text| !missing.contains(text)).for_each(|text| print::error(text));
        missing = now_missing;
    }
}

/// `node`: the column with the node's name, if there is one.
fn render(event: &LoggedEvent, node: &str) -> String {
    let tone = if event.warning { Tone::Warn } else { Tone::Plain };
    format!("{}  {node}{}\n", human::time(event.unix_ms), paint(&printable(&event.text), tone))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::output::table::plain;

    #[test]
    fn a_line_has_the_time_and_the_text() {
        let event = LoggedEvent {
            id: 1,
            unix_ms: 1_796_140_000_123,
            warning: true,
            text: "lb3 has failed".into(),
            kind: None,
        };
        assert_eq!(plain(&render(&event, "")), "2026-12-01T15:46:40.123Z  lb3 has failed\n");
    }
}
