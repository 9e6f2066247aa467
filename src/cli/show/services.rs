//! `haclusterd services`: the services that this node balances, and their real servers.

use crate::cli::output::print::{self, Output, SnapshotArgs};
use crate::cli::output::table::{self, Cell, Tone};
use crate::cli::{ANSWER_TIMEOUT, no_daemon};
use crate::io::api::control;
use haclusterd_proto::control::{Health, Snapshot};
use haclusterd_proto::service::{ServerState, ServiceState};
use serde::Serialize;
use std::path::Path;

const HEADER: [&str; 7] = ["SERVER", "METHOD", "HEALTH", "WEIGHT", "ACTIVE", "INACTIVE", "REASON"];

/// Show the balanced services and their real servers.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
ACTIVE and INACTIVE count the connections that this node has balanced, so run it
on the VIP's owner. A server with weight 0 gets no new connections.

Example: haclusterd services --watch

Exit codes:
  0  done
  3  the daemon does not answer")]
pub(crate) struct Args {
    #[command(flatten)]
    snapshot: SnapshotArgs,
}

pub(in crate::cli) fn run(args: &Args, socket: &Path) -> u8 {
    let ask = || {
        control::snapshot(socket, ANSWER_TIMEOUT).map(|snapshot| match args.snapshot.output {
            Output::Json => json(&snapshot),
            Output::Table | Output::Wide => render(&snapshot.services),
        })
    };
    args.snapshot.watch(ask);
    ask().inspect(|text| print::text(text)).map_or_else(|error| no_daemon(&error), |_| 0)
}

pub fn json(snapshot: &Snapshot) -> String {
    #[derive(Serialize)]
    struct Services<'a> {
        services: &'a [ServiceState],
    }
    let Snapshot { services, .. } = snapshot;
    print::snapshot_json(snapshot, Services { services })
}

fn render(services: &[ServiceState]) -> String {
    if services.is_empty() {
        return "this node has no services: add `balance` to a [[vip]], or a [[service]]\n".into();
    }
    let one = |ServiceState { name, address, scheduler, has_quorum, error, servers }: &ServiceState| {
        let mut text = if address.contains(name) { String::new() } else { format!("{name}: ") };
        text += &format!("{address}, scheduler {scheduler}\n");
        if !error.is_empty() || !has_quorum {
            let problem = if error.is_empty() { "too few servers are healthy" } else { error };
            text += &(table::paint(problem, Tone::Bad) + "\n");
        }
        let rows: Vec<_> =
            [HEADER.map(Cell::from).into()].into_iter().chain(servers.iter().map(row)).collect();
        text + &table::render(&rows)
    };
    services.iter().map(one).collect::<Vec<_>>().join("\n")
}

fn row(server: &ServerState) -> Vec<Cell> {
    let tone = match server.health {
        Health::Ok | Health::Unchecked => Tone::Good,
        Health::Failed => Tone::Bad,
        _ => Tone::Warn,
    };
    vec![
        server.node.clone().unwrap_or_else(|| server.address.to_string()).into(),
        server.method.as_str().into(),
        Cell::new(server.health.to_string(), tone),
        server.weight.map(|weight| weight.to_string()).unwrap_or_default().into(),
        server.active_connections.to_string().into(),
        server.inactive_connections.to_string().into(),
        server.reason.as_str().into(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::output::table::plain;

    #[test]
    fn documentation_shows_the_real_output() {
        let text = plain(&render(&crate::cli::sample::lb3_failed().services));
        let indented: String = text.lines().map(|line| format!("    {line}\n")).collect();
        assert!(include_str!("../../../docs/reference/balancing.md").contains(&indented), "{text}");
    }
}
