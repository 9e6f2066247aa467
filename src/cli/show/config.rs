//! `haclusterd config`: the configuration that is in force on this node, and an example.

use crate::cli::output::print;
use crate::cli::output::table::printable;
use crate::cli::{ANSWER_TIMEOUT, Paths, ask, fail};
use crate::config::Source;
use crate::config::settings::show::Sources;
use crate::daemon::start::Configured;
use crate::io::api::control::{self, ControlError};
use clap::Subcommand;
use haclusterd_proto::control::{ConfigTable, Origin, Request, Response};

/// Comments begin in this column, unless a line is longer.
const COMMENT_COLUMN: usize = 44;

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum Command {
    /// Print what is in force on this node, and where each value comes from.
    #[command(after_help = "\
Secrets are hidden, except in command lines. If the daemon does not run, this
prints what it would use.

Example: haclusterd config show

Exit codes:
  0  done
  1  refused, or the files cannot be read
  3  the daemon hangs")]
    Show {
        /// Format: table (TOML with comments) or json
        #[arg(short, long, value_enum, default_value_t, value_name = "FORMAT", hide_possible_values = true)]
        output: print::Output,
    },
    /// Print a configuration file with every table, and comments.
    #[command(after_help = "\
Example: haclusterd config example | less

Exit codes:
  0  done")]
    Example,
}

pub(in crate::cli) fn run(command: &Command, paths: &Paths) -> u8 {
    match command {
        Command::Example => ask::succeed(include_str!("../../../deploy/haclusterd.toml").trim_end()),
        Command::Show { output: print::Output::Json } => {
            ask::print_or_fail(tables(paths).map(|all| print::json(&all)))
        }
        Command::Show { .. } => ask::print_or_fail(tables(paths).map(|all| render(&all))),
    }
}

fn tables(paths: &Paths) -> Result<Vec<ConfigTable>, u8> {
    if let Err(ControlError::NotRunning(_) | ControlError::Stale(_)) =
        control::snapshot(&paths.socket, ANSWER_TIMEOUT)
    {
        let read = Configured::read(&Source::Toml(paths.config.clone()), &paths.state_dir);
        let Configured { config, file, settings, .. } = read.map_err(|error| fail(&error))?;
        print::error("the daemon does not run; it would start with these values");
        return Ok(Sources::new(&config, &file, &settings.unwrap_or_default().text).tables());
    }
    ask::request(&paths.socket, &Request::Config, ANSWER_TIMEOUT, |response| match response {
        Response::Config(tables) => Some(tables),
        _ => None,
    })
}

fn render(tables: &[ConfigTable]) -> String {
    let render = |ConfigTable { table, repeats, values }: &ConfigTable| {
        let mut text = if *repeats { format!("[[{table}]]\n") } else { format!("[{table}]\n") };
        for value in values {
            let origin = match value.origin {
                Origin::File => "this node's file",
                Origin::Settings => "cluster settings",
                Origin::Default => "default",
                Origin::Subnet => "found by the subnet",
                Origin::LastStart => "until the next restart; the cluster settings have another value",
            };
            let line = printable(&format!("{} = {}", value.key, value.value));
            text += &format!("{line:<COMMENT_COLUMN$} # {origin}\n");
        }
        text
    };
    tables.iter().map(render).collect::<Vec<_>>().join("\n")
}
