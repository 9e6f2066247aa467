//! `haclusterd priority`: changes a node's base priority, in its configuration file and in its daemon.

use super::effect;
use crate::cli::{ANSWER_TIMEOUT, Paths, ask, complete, fail};
use crate::config::{self, file};
use crate::daemon::keepalived::migration::Running;
use crate::io::api::control;
use clap::Subcommand;
use haclusterd_proto::Priority;
use haclusterd_proto::control::Request;

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum Command {
    /// Write a node's base priority into its configuration file, and apply it.
    #[command(
        allow_missing_positional = true,
        after_help = "\
A VIP's `prefer` ranks before this priority. A [[vip]] with its own `priority` in
the node's file keeps that.

Example: haclusterd priority set lb2 120

Exit codes:
  0  applied
  1  refused, and nothing has changed
  3  the daemon does not answer, and nothing has changed"
    )]
    Set {
        /// Name of the node [default: this one]
        #[arg(add = complete::nodes())]
        node: Option<String>,
        /// 1 to 254; the healthy node with the highest priority owns the VIPs
        #[arg(value_parser = crate::cli::config_parser(config::priority))]
        priority: Priority,
    },
}

pub(in crate::cli) fn run(command: &Command, paths: &Paths) -> u8 {
    let Command::Set { node, priority } = command;
    effect::after(set(node.as_deref(), *priority, paths), node.as_deref(), &paths.socket)
}

fn set(node: Option<&str>, priority: Priority, paths: &Paths) -> u8 {
    // Without a daemon that applies the file, nothing is written.
    let own_name = match control::snapshot(&paths.socket, ANSWER_TIMEOUT) {
        Ok(snapshot) => snapshot.node,
        Err(error) => return crate::cli::no_daemon(&error),
    };

    if node.is_some_and(|node| node != own_name) || Running::load(&paths.socket).is_some() {
        return ask::request_and_print(
            &paths.socket,
            &ask::on(node, Request::Priority(priority.0)),
            ANSWER_TIMEOUT,
        );
    }
    // This command may write the file even if the daemon's user may not.
    let reload = || ask::request_change(&paths.socket, &Request::Reload, ask::CHANGE_TIMEOUT);
    match file::set_priority(&paths.config, priority, reload) {
        Ok(Ok(text)) => ask::succeed(&format!("{own_name} has priority {priority}; {text}")),
        Ok(Err(code)) => code,
        Err(reason) => fail(&reason),
    }
}
