//! The command line: a file for each command, and the helpers that they share.
//!
//! Single-paragraph doc comments on commands and options are their `--help`. A second paragraph would make clap print
//! each option on several lines, so more text belongs in `after_help`, before the example and the exit codes.

mod absent;
mod ask;
mod change;
mod complete;
mod keepalived;
mod output;
mod packaging;
mod setup;
mod short_help;
mod show;
mod tips;
mod unit;

#[cfg(test)]
mod reference;
#[cfg(test)]
mod sample;

use self::change::{files, last_two, orders, priority, settings, token, vip, voter};
use self::output::{log, print, prompt};
use self::setup::{check, container, doctor, import, init, join, migrate, new_node, reset};
use self::show::{config, events, explain, history, replay, simulate, sites, top};
pub use self::show::{members, services, status};
use crate::config::{Config, ConfigError, Source};
use crate::daemon::keepalived::migration;
use crate::daemon::start::Configured;
use crate::daemon::{self, End, Options};
use crate::io::api::{control, web};
use crate::io::checks;
use crate::io::cluster::state::finished::Finished;
use crate::io::sys::command;
use clap::error::ErrorKind;
use clap::{Args, Parser, Subcommand};
use haclusterd_proto::control::{NodeCommand, Request};
use new_node::NodeArgs;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::time::Duration;

/// Maximum time to wait for the daemon's answer. It answers from memory, so a daemon that takes longer hangs.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time to wait for the answer to `leave`. Before the daemon answers, it hands over its VIPs and gives up its vote.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(35);
/// Delay before a daemon that could not start exits under systemd. systemd restarts the daemon quickly, so that its VIPs
/// can stay. Without this delay, it would log the same error many times a second.
const FAILED_START_DELAY: Duration = Duration::from_secs(1);

/// Exit code of most commands if they fail.
const FAILED: u8 = 1;

const GLOBAL_OPTIONS: &str = "Global options";

/// Keep each virtual IP address (VIP) on one node of a cluster.
#[derive(Debug, Parser)]
#[command(
    name = "haclusterd",
    version = crate::release::VERSION,
    max_term_width = 100,
    override_help = include_str!("help.txt")
)]
pub struct Cli {
    #[command(flatten)]
    paths: Paths,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct Paths {
    /// Config file
    #[arg(long, global = true, value_name = "FILE", help_heading = GLOBAL_OPTIONS)]
    #[arg(env = "HACLUSTERD_CONFIG", hide_env = true, default_value = DEFAULT_CONFIG)]
    config: PathBuf,
    /// This node's key and the cluster document
    #[arg(long, global = true, value_name = "DIR", help_heading = GLOBAL_OPTIONS)]
    #[arg(env = "HACLUSTERD_STATE_DIR", hide_env = true, default_value = "/var/lib/haclusterd")]
    state_dir: PathBuf,
    /// Control socket
    #[arg(long, global = true, value_name = "FILE", help_heading = GLOBAL_OPTIONS)]
    #[arg(env = "HACLUSTERD_SOCKET", hide_env = true, default_value = "/run/haclusterd/haclusterd.sock")]
    socket: PathBuf,
}

const DEFAULT_CONFIG: &str = "/etc/haclusterd/haclusterd.toml";

impl Paths {
    /// Loads the configuration as a reload would: with the cluster settings, if there are any. A user who cannot read
    /// the state directory gets the configuration without them.
    fn load(&self) -> Result<Config, ConfigError> {
        let migrated = if self.config.exists() { None } else { migrate::member(&self.socket) };
        let (source, state_dir) =
            migrated.unwrap_or((Source::Toml(self.config.clone()), self.state_dir.clone()));
        Configured::read(&source, &state_dir)
            .map(|read| read.edited.and_then(Result::ok).map_or(read.config, |edited| edited.config))
    }
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the daemon.
    #[command(after_help = "\
Signals:
  SIGTERM  hand over all VIPs, and stop
  SIGHUP   reload the configuration: all of it, or nothing if it has a mistake
  SIGUSR2  stop, and let the next daemon keep the VIPs if it starts at once

Example: haclusterd run --journal /var/lib/haclusterd/journal

Exit codes:
  0  stopped
  1  could not start")]
    Run(RunArgs),
    /// Create a cluster, with this host as its first node.
    #[command(after_help = "\
Run this on the first host only; the others join. It writes the configuration file
and the cluster settings, and creates this node's key.

Example: haclusterd init --vip 10.0.0.100/24

Exit codes:
  0  done
  1  failed")]
    Init(init::Args),
    /// Join a cluster with a token from `haclusterd token create`.
    #[command(after_help = "\
The node gets the cluster's VIPs, timers, checks and alerts.

Without --token-file, the token is read from the variable HACLUSTERD_TOKEN. It
cannot be an argument, because all users of this host can read those.

Example: haclusterd join lb1 --token-file token

Exit codes:
  0         done
  1         wrong arguments or files
  10 to 16  the member cannot be reached or trusted
  20 to 29  the cluster refuses: 21 the token has expired, 22 it was used, 23 it
            was revoked, 24 it is for another name, 26 the name is taken")]
    Join(join::Args),
    Probe(setup::probe::Args),
    /// Leave the cluster for good, and stop the daemon.
    #[command(after_help = "\
Hands over all VIPs, gives up this node's vote and name, and deletes its
identity. To stop the daemon only for a while: systemctl stop haclusterd

Example: haclusterd leave

Exit codes:
  0  done
  1  refused
  3  the daemon does not answer")]
    Leave(prompt::Confirmation),
    /// Start over: remove this node's configuration and state, and keep a copy.
    #[command(after_help = "\
A daemon that runs first leaves its cluster, as with `haclusterd leave`. The copy
is in the state directory. Afterwards, `init` and `join` work as on a new host.

Example: haclusterd reset

Exit codes:
  0  done
  1  failed, or canceled
  3  the daemon hangs")]
    Reset(prompt::Confirmation),
    /// Replace this node's key. No VIP moves.
    #[command(after_help = "\
All voters must be in contact. The node keeps its name, its ID and its vote. Backups
with the old key become useless.

Example: haclusterd rotate-key

Exit codes:
  0  the other nodes refuse the old key
  1  refused, or too few voters answer
  3  the daemon does not answer")]
    RotateKey,
    /// Create, list and revoke join tokens.
    #[command(subcommand, after_help = "Example: haclusterd token create --node lb2")]
    Token(token::Command),
    /// Show or choose the nodes that vote.
    #[command(subcommand, after_help = "Example: haclusterd voter add lb4")]
    Voter(voter::Command),
    Remove(voter::Remove),
    Members(members::Args),
    Status(status::Args),
    /// Watch the cluster in the terminal, move VIPs, and put nodes in standby.
    #[command(after_help = "\
The last line lists the keys. Each change must be confirmed.

Example: haclusterd top

Exit codes:
  0  done
  1  there is no terminal
  3  the daemon does not answer")]
    Top,
    Sites(sites::Args),
    Services(services::Args),
    Explain(explain::Args),
    Events(events::Args),
    History(history::Args),
    /// Test the alerts.
    #[command(subcommand, after_help = "Example: haclusterd alert test")]
    Alert(AlertCommand),
    Simulate(simulate::Args),
    Standby(orders::Standby),
    /// Let a node own VIPs again, after `haclusterd standby`.
    #[command(after_help = "\
Example: haclusterd unstandby lb2

Exit codes:
  0  done
  1  refused
  3  the daemon does not answer")]
    Unstandby(orders::Target),
    Move(orders::Move),
    /// End a node's hold-down after repeated failures.
    #[command(after_help = "\
Also lets the node take back a VIP that it lost because other nodes could not
connect to it. First fix the cause: haclusterd events

Example: haclusterd clear-failures

Exit codes:
  0  done
  1  refused
  3  the daemon does not answer")]
    ClearFailures(orders::Target),
    /// List, add, change or remove VIPs on all nodes.
    #[command(subcommand, after_help = "Example: haclusterd vip add 10.0.0.101/24 --name api")]
    Vip(vip::Command),
    /// Change nginx's files and certificates on all hosts.
    #[command(subcommand, after_help = "Example: haclusterd files push")]
    Files(files::Command),
    /// Show or change VIPs, timers, checks and alerts of all nodes.
    #[command(subcommand, after_help = "Example: haclusterd settings edit")]
    Settings(settings::Command),
    /// Change a node's priority.
    #[command(subcommand, after_help = "Example: haclusterd priority set lb2 120")]
    Priority(priority::Command),
    /// Apply this node's configuration file, or nothing if it has a mistake.
    #[command(after_help = "\
What has changed in [cluster] and [[vip]] since the last reload is changed on all
nodes. That needs a majority of the voters, and is refused if the cluster settings
were changed to another value meanwhile. All other tables apply to this node only.
A file with which a VIP would lose its owner is refused.

Example: haclusterd reload

Exit codes:
  0  applied
  1  refused, and nothing has changed
  3  the daemon does not answer")]
    Reload(settings::Force),
    /// Print metrics for Prometheus, as `web.listen` serves them.
    #[command(after_help = "\
Example: haclusterd metrics | sudo tee /var/lib/node_exporter/haclusterd.prom

Exit codes:
  0  done
  3  the daemon does not answer")]
    Metrics,
    /// Show what is in force on this node, or an example of the file.
    #[command(subcommand, after_help = "Example: haclusterd config show")]
    Config(config::Command),
    Check(check::Args),
    Doctor(doctor::Args),
    Replay(replay::Args),
    Import(import::Args),
    Migrate(migrate::Args),
    Container(container::Args),
    /// Let nginx or HAProxy listen on VIPs that this host does not have, if its check asks for that.
    // `haclusterd-nginx.service` runs this before they start.
    #[command(hide = true)]
    PrepareNginx,
    /// If systemd is about to stop or restart the daemon, hand the VIPs over, and wait for their connections.
    // `haclusterd-handover@.service` runs this before a proxy stops.
    #[command(hide = true)]
    HandOver,
    #[command(hide = true)]
    Completions(packaging::Completions),
    #[command(hide = true)]
    Man(packaging::Man),
}

#[derive(Debug, Subcommand)]
enum AlertCommand {
    /// Send a test alert from this node to each of its receivers.
    #[command(after_help = "\
Any node can be the one that sends an alert, so run this on each.

Example: haclusterd alert test

Exit codes:
  0  each receiver has accepted it
  1  one has not, or there is none
  3  the daemon does not answer")]
    Test,
}

#[derive(Debug, Default, Args)]
struct RunArgs {
    /// Log format: text or json
    #[arg(long, value_enum, default_value_t, value_name = "FORMAT", hide_possible_values = true)]
    #[arg(env = "HACLUSTERD_LOG", hide_env_values = true)]
    log: log::LogFormat,
    /// Record this run for `haclusterd replay`, up to 64 MiB
    #[arg(long, value_name = "FILE")]
    journal: Option<PathBuf>,
    #[command(flatten)]
    source: SourceArgs,
}

/// Options of `run` and `check` that replace the configuration file.
#[derive(Debug, Clone, Default, Args)]
struct SourceArgs {
    /// Use this keepalived.conf as it is
    #[arg(long, value_name = "FILE")]
    keepalived_conf: Option<PathBuf>,
    /// Apply its `@id` lines for ID [default: host name up to the first dot]
    #[arg(short = 'i', long, value_name = "ID", requires = "keepalived_conf")]
    config_id: Option<String>,
}

impl SourceArgs {
    /// On a host without a haclusterd.toml, the keepalived.conf that its daemon runs.
    fn or_running(self, paths: &Paths) -> SourceArgs {
        match migration::Running::load(&paths.socket) {
            Some(running) if self.keepalived_conf.is_none() && !paths.config.exists() => {
                SourceArgs { keepalived_conf: Some(running.path), config_id: Some(running.id) }
            }
            _ => self,
        }
    }

    /// The files with which the daemon starts.
    fn options(self, paths: &Paths) -> Result<Options, String> {
        let Paths { config, state_dir, socket } = paths.clone();
        let (config, state_dir) = match self.keepalived_conf {
            None if !config.exists() && migration::has_member(&state_dir) => {
                return Err("this host's configuration is its keepalived.conf, until `haclusterd migrate --finish`: add \
                            --keepalived-conf /etc/keepalived/keepalived.conf"
                    .into());
            }
            None => (Source::Toml(config), state_dir),
            Some(file) => match Finished::load(&state_dir) {
                Some(finished) => (Source::Toml(finished.config().into()), state_dir),
                None => import::source(file, self.config_id, &state_dir)?,
            },
        };
        Ok(Options { config, state_dir, socket, journal: None })
    }
}

/// Makes a clap value parser from a parser of the configuration file.
fn config_parser<T: 'static, E: std::fmt::Display + 'static>(
    parse: fn(&str) -> Result<T, E>,
) -> impl Fn(&str) -> Result<T, String> + Clone + Send + Sync + 'static {
    move |text| crate::config::as_typed(text, parse).map_err(|fault| fault.to_string())
}

/// Parses the command line, runs the command, and returns the exit code.
#[must_use]
pub fn main() -> u8 {
    crate::io::sys::name_service::limit_if_static();
    if keepalived::is_program_name() {
        return keepalived::main();
    }
    complete::answer_shell();
    let words: Vec<_> = std::env::args_os().collect();
    let Cli { paths, command } = match tips::parse(&words) {
        Ok(cli) => cli,
        Err(help) if help.kind() == ErrorKind::DisplayHelp && words.iter().any(|word| word == "-h") => {
            print::text(&short_help::of(&help.to_string()));
            return 0;
        }
        Err(error) => error.exit(),
    };
    absent::PATHS.get_or_init(|| paths.clone());
    match command {
        Command::Run(args) => run(args, &paths),
        Command::Init(args) => init::run(&args, &paths),
        Command::Join(args) => join::run(&args, &paths),
        Command::Probe(args) => setup::probe::run(&args),
        Command::Leave(confirmation) => {
            simulate::warn_of_outage(None, &paths.socket);
            last_two::warn(None, &paths.socket);
            confirmation.then("Leave the cluster for good, and delete this node's key?", || {
                ask::request_and_print(&paths.socket, &Request::Leave, LEAVE_TIMEOUT)
            })
        }
        Command::Top => top::run(&paths.socket),
        Command::Config(command) => config::run(&command, &paths),
        Command::Reset(confirmation) => reset::run(&confirmation, &paths),
        Command::RotateKey => ask::request_and_print(&paths.socket, &Request::RotateKey, ask::CHANGE_TIMEOUT),
        Command::Token(command) => token::run(&command, &paths),
        Command::Voter(command) => voter::run(&command, &paths.socket),
        Command::Remove(args) => voter::remove(&args, &paths.socket),
        Command::Members(args) => members::run(&args, &paths.socket),
        Command::Status(args) => status::run(&args, &paths.socket),
        Command::Sites(args) => sites::run(&args, &paths.socket),
        Command::Services(args) => services::run(&args, &paths.socket),
        Command::Replay(args) => replay::run(&args),
        Command::Events(args) => events::run(&args, &paths.socket),
        Command::History(args) => history::run(&args, &paths.socket),
        Command::Alert(AlertCommand::Test) => {
            ask::request_and_print(&paths.socket, &Request::TestAlert, ask::CHANGE_TIMEOUT)
        }
        Command::Simulate(args) => simulate::run(&args, &paths.socket),
        Command::Standby(args) => orders::standby(&args, &paths.socket),
        Command::Unstandby(node) => {
            node.send(NodeCommand::Standby { on: false, force: false }, &paths.socket)
        }
        Command::Move(args) => orders::move_vip(&args, &paths.socket),
        Command::ClearFailures(node) => node.send(NodeCommand::ClearFailures, &paths.socket),
        Command::Priority(command) => priority::run(&command, &paths),
        Command::Reload(force) => orders::reload(force, &paths.socket),
        Command::Metrics => metrics(&paths),
        Command::PrepareNginx => prepare_nginx(&paths),
        Command::HandOver => orders::hand_over(&paths.socket),
        Command::Completions(args) => packaging::completions(&args),
        Command::Man(args) => packaging::man(&args),
        Command::Explain(args) => explain::run(&args, &paths.socket),
        Command::Check(args) => check::run(&args, &paths),
        Command::Import(args) => import::run(&args),
        Command::Migrate(args) => migrate::run(&args, &paths),
        Command::Container(args) => container::run(args, &paths),
        Command::Doctor(args) => doctor::run(&args, &paths),
        Command::Files(command) => files::run(&command, &paths),
        Command::Vip(command) => vip::run(&command, &paths),
        Command::Settings(command) => settings::run(&command, &paths.socket),
    }
}

fn run(args: RunArgs, paths: &Paths) -> u8 {
    run_and_then(args, paths, |_| ())
}

/// Runs the daemon. Before the process ends or starts again, calls `finish` with whether the daemon was told to stop.
fn run_and_then(args: RunArgs, paths: &Paths, finish: impl FnOnce(bool)) -> u8 {
    let log = log::start(args.log);
    let end = run_daemon(args, paths);
    finish(matches!(end, Ok(End::Stopped | End::Restarted)));
    match end {
        Ok(End::Continued) => {
            drop(log);
            fail(&start_again())
        }
        Ok(End::Stopped | End::Restarted) => 0,
        Err(error) => {
            let code = fail(&error);
            if std::env::var_os("NOTIFY_SOCKET").is_some() {
                std::thread::sleep(FAILED_START_DELAY);
            }
            code
        }
    }
}

fn run_daemon(args: RunArgs, paths: &Paths) -> Result<End, String> {
    let has_finished = migration::complete_finish(&paths.state_dir)?;
    if args.source.keepalived_conf.is_some() {
        if has_finished {
            tracing::warn!(
                "since `haclusterd migrate --finish`, this host runs its haclusterd.toml instead of keepalived.conf"
            );
        }
        migration::remove_ended(&paths.state_dir.join(migration::ALONE));
    }
    let mut options = Options { journal: args.journal, ..args.source.options(paths)? };
    import::create_identity(&mut options)?;
    daemon::run(options).map_err(|error| error.to_string())
}

/// Replaces this process by one with the same command line. Only returns if that fails.
fn start_again() -> String {
    format!("cannot start the daemon again: {}", command::this_program().env(command::CONTINUES, "1").exec())
}

fn prepare_nginx(paths: &Paths) -> u8 {
    let _flush = log::start(log::LogFormat::default());
    if let Err(error) = crate::io::files::disk::HostDisk::new(&paths.state_dir).recover() {
        tracing::error!("cannot take back an interrupted change of the shared files: {error}");
    }

    match paths.load() {
        Ok(config) => {
            checks::allow_listening_on_vips(&config, &paths.state_dir);
            0
        }
        Err(error) => fail(&error),
    }
}

fn metrics(paths: &Paths) -> u8 {
    match control::snapshot(&paths.socket, ANSWER_TIMEOUT) {
        Ok(snapshot) => {
            print::text(&web::metrics::text(&snapshot));
            0
        }
        Err(error) => no_daemon(&error),
    }
}

/// Prints why the daemon did not answer, and returns the exit code for that.
fn no_daemon(error: &control::ControlError) -> u8 {
    print::error(&absent::describe(error));
    status::NO_DAEMON
}

/// Prints an error, and returns the exit code of a failed command.
fn fail(error: &impl std::fmt::Display) -> u8 {
    print::error(&error.to_string());
    FAILED
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{CommandFactory, Parser};
    use serde_json::Value;
    use std::collections::BTreeSet;

    const JSON_DOCS: &str = include_str!("../../docs/reference/json.md");

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn the_overview_names_every_command() {
        let help = include_str!("help.txt");
        let (common, rare) = help.split_once("`man haclusterd`").unwrap();
        for command in Cli::command().get_subcommands().filter(|command| !command.is_hide_set()) {
            let name = command.get_name();
            let has_line = common.contains(&format!("\n  {name} "));
            assert!(has_line || rare.split([' ', ',', '.', '\n']).any(|word| word == name), "{name}");
        }
        assert!(help.lines().all(|line| line.len() <= 80));
    }

    #[test]
    fn the_help_of_every_command_ends_with_an_example_and_the_exit_codes() {
        fn check(command: &clap::Command) {
            let name = command.get_name();
            let end = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            assert!(end.contains("Example: haclusterd "), "{name}");
            assert!(command.has_subcommands() || end.contains("\n\nExit codes:\n  0  "), "{name}");
            command.get_subcommands().filter(|command| !command.is_hide_set()).for_each(check);
        }
        Cli::command().get_subcommands().filter(|command| !command.is_hide_set()).for_each(check);
    }

    /// Adds the path of every field in `value`, for example `members[].name`.
    fn add_fields(value: &Value, path: &str, found: &mut BTreeSet<String>) {
        match value {
            Value::Object(map) if !["counters", "cluster.deputies"].contains(&path) => {
                let dot = if path.is_empty() { "" } else { "." };
                map.iter().for_each(|(key, value)| add_fields(value, &format!("{path}{dot}{key}"), found));
            }
            Value::Array(items) if items.iter().any(Value::is_object) => {
                items.iter().for_each(|item| add_fields(item, &format!("{path}[]"), found));
            }
            _ => found.extend([path.to_owned()]),
        }
    }

    /// The fields in the tables of docs/reference/json.md.
    fn documented_fields() -> BTreeSet<String> {
        let first_cell = |line: &str| Some(line.strip_prefix("| `")?.split_once('`')?.0.to_owned());
        // Rows for lists themselves say how they are sorted.
        let rows = JSON_DOCS
            .lines()
            .filter_map(first_cell)
            .filter(|field| !matches!(&**field, "vips[]" | "events[]"));
        rows.map(|field| field.strip_suffix("[]").unwrap_or(&field).to_owned()).collect()
    }

    #[test]
    fn the_documentation_has_exactly_the_fields_of_a_snapshot() {
        let mut found = BTreeSet::new();
        add_fields(&serde_json::to_value(sample::lb3_failed()).unwrap(), "", &mut found);
        assert_eq!(found, documented_fields());
    }

    #[test]
    fn metrics_name_a_failed_check_and_count_no_missing_role_as_one() {
        let metrics = web::metrics::text(&sample::own_checks());
        for line in [
            "haclusterd_member_check_failed{member=\"lb2\",check=\"haproxy\"} 1",
            "haclusterd_member_check_failed{member=\"lb2\",check=\"nginx\"} 0",
            "haclusterd_member_role{member=\"lb1\",role=\"primary\"} 0",
            "haclusterd_member_role{member=\"lb2\",role=\"primary\"} 1",
        ] {
            assert!(metrics.contains(line), "{line} is not in\n{metrics}");
        }
        assert!(!metrics.contains("check=\"primary\""), "{metrics}");
    }

    #[test]
    fn without_a_daemon_each_command_has_its_exit_code() {
        #[derive(clap::Parser)]
        enum TestCommand {
            Members(members::Args),
            Status(status::Args),
        }
        let socket = tempfile::tempdir().unwrap().path().join("missing");
        for (words, code) in [("haclusterd members --state failed", 1), ("haclusterd status -o json", 3)] {
            let exit_code = match TestCommand::parse_from(words.split(' ')) {
                TestCommand::Members(args) => members::run(&args, &socket),
                TestCommand::Status(args) => status::run(&args, &socket),
            };
            assert_eq!(exit_code, code, "{words}");
        }
    }

    #[test]
    fn members_services_and_status_together_print_the_whole_snapshot() {
        let snapshot = sample::lb3_failed();
        let read = |text: String| serde_json::from_str::<Value>(&text).unwrap();
        let mut both = read(status::json(&snapshot));
        both["members"] = read(members::json(&snapshot))["members"].clone();
        both["services"] = read(services::json(&snapshot))["services"].clone();
        assert_eq!(both, serde_json::to_value(&snapshot).unwrap());
        assert!(members::json(&snapshot).starts_with("{\n  \"schema\": 1,\n"));
    }
}
