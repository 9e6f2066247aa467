//! The command line: a file for each command, and the helpers that they share.
//!
//! Single-paragraph doc comments on commands and options are their `--help`. A second paragraph would make clap print
//! each option on several lines, so more text belongs in `after_help`, before the example and the exit codes.

mod ask;
mod bgp;
mod check;
mod complete;
mod container;
mod doctor;
mod events;
mod explain;
pub mod human;
mod import;
mod init;
mod join;
mod log;
pub mod members;
mod new_node;
mod orders;
mod packaging;
pub mod print;
mod priority;
mod prompt;
pub mod replay;
pub mod services;
mod settings;
mod simulate;
pub mod status;
pub mod table;
mod token;
mod top;
mod voter;

#[cfg(test)]
mod sample;

use crate::config::{self, Config, ConfigError};
use crate::daemon::{self, Options};
use crate::io::{checks, control, state, web};
use clap::{Args, Parser, Subcommand};
use haclusterd_proto::control::{NodeCommand, Request};
use new_node::NodeArgs;
use std::path::PathBuf;
use std::time::Duration;

/// Maximum time to wait for the daemon's answer. It answers from memory, so a daemon that takes longer hangs.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time to wait for the answer to `leave`. Before the daemon answers, it hands over its VIPs and gives up its vote.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(35);
/// Delay before a daemon that could not start exits under systemd. systemd restarts the daemon at once, so that its VIPs
/// can stay. Without this delay, it would log the same error ten times a second.
const FAILED_START_DELAY: Duration = Duration::from_secs(1);

/// Exit code of most commands if they fail.
const FAILED: u8 = 1;

const GLOBAL_OPTIONS: &str = "Global options";

/// Keep each virtual IP address (VIP) on exactly one node of a cluster.
#[derive(Debug, Parser)]
#[command(
    name = "haclusterd",
    version,
    max_term_width = 100,
    override_help = include_str!("help.txt"),
    // Only the man page shows this.
    after_help = "HACLUSTERD_CONFIG, HACLUSTERD_STATE_DIR and HACLUSTERD_SOCKET in the environment set the options \
                  --config, --state-dir and --socket."
)]
pub struct Cli {
    #[command(flatten)]
    paths: Paths,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Clone, Args)]
pub struct Paths {
    /// Config file
    #[arg(long, global = true, value_name = "FILE", help_heading = GLOBAL_OPTIONS)]
    #[arg(env = "HACLUSTERD_CONFIG", hide_env = true, default_value = "/etc/haclusterd/haclusterd.toml")]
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

impl Paths {
    /// Loads the configuration as the daemon does: with the cluster settings, if there are any. A user who cannot read
    /// the state directory gets the configuration without them.
    fn load(&self) -> Result<Config, ConfigError> {
        Config::load(&self.config, state::load_settings(&self.state_dir).as_ref())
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
Writes the configuration file, and creates this node's key.

Example: haclusterd init --vip 10.0.0.100/24 --nginx

Exit codes:
  0  done
  1  failed")]
    Init(init::Args),
    /// Join a cluster with a token from `haclusterd token create`.
    #[command(after_help = "\
Without --token-file, the token is read from the variable HACLUSTERD_TOKEN. It
cannot be an argument, because all users of this host can read those.

Example: haclusterd join 10.0.0.11 --token-file token --nginx

Exit codes:
  0         done
  1         wrong arguments or files
  10 to 16  the member cannot be reached or trusted
  20 to 29  the cluster refuses: 21 the token has expired, 22 it was used, 23 it
            was revoked, 24 it is for another name, 26 the name is taken")]
    Join(join::Args),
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
    Services(services::Args),
    Explain(explain::Args),
    Events(events::Args),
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
    /// List, add or remove VIPs on all nodes.
    #[command(subcommand, after_help = "Example: haclusterd vip add 10.0.0.101/24 --name api")]
    Vip(settings::VipCommand),
    /// Show or change VIPs and timers of all nodes, or undo a change.
    #[command(subcommand, after_help = "Example: haclusterd settings show > settings.toml")]
    Settings(settings::Command),
    /// Change a node's priority.
    #[command(subcommand, after_help = "Example: haclusterd priority set lb2 120")]
    Priority(priority::Command),
    /// Apply this node's configuration file, or nothing if it has a mistake.
    #[command(after_help = "\
Example: haclusterd check && haclusterd reload

Exit codes:
  0  applied
  1  refused, and nothing has changed
  3  the daemon does not answer")]
    Reload,
    /// Print metrics for Prometheus, as `web.listen` serves them.
    #[command(after_help = "\
Example: haclusterd metrics > /var/lib/node_exporter/haclusterd.prom

Exit codes:
  0  done
  3  the daemon does not answer")]
    Metrics,
    /// Print an example of the configuration file.
    #[command(subcommand, after_help = "Example: haclusterd config example")]
    Config(ConfigCommand),
    Check(check::Args),
    Doctor(doctor::Args),
    Replay(replay::Args),
    Import(import::Args),
    Container(container::Args),
    /// Let nginx listen on VIPs that this host does not have, if its configuration needs that.
    // `haclusterd-nginx.service` runs this before nginx starts.
    #[command(hide = true)]
    PrepareNginx,
    #[command(hide = true)]
    Completions(packaging::Completions),
    #[command(hide = true)]
    Man(packaging::Man),
}

#[derive(Debug, Subcommand)]
enum ConfigCommand {
    /// Print a configuration file with every table, and comments.
    #[command(after_help = "\
Example: haclusterd config example | less

Exit codes:
  0  done")]
    Example,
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
    /// Run this keepalived.conf as virtual routers, without a cluster
    #[arg(long, value_name = "FILE")]
    keepalived_conf: Option<PathBuf>,
    /// Apply its `@id` lines for ID [default: host name up to the first dot]
    #[arg(short = 'i', long, value_name = "ID", requires = "keepalived_conf")]
    config_id: Option<String>,
}

/// Makes a clap value parser from a parser of the configuration file.
fn config_parser<T: 'static, E: std::fmt::Display + 'static>(
    parse: fn(&str) -> Result<T, E>,
) -> impl Fn(&str) -> Result<T, String> + Clone + Send + Sync + 'static {
    move |text| parse(text).map_err(|fault| fault.to_string())
}

/// Parses the command line, runs the command, and returns the exit code.
#[must_use]
pub fn main() -> u8 {
    crate::io::name_service::limit_if_static();
    complete::answer_shell();
    let Cli { paths, command } = Cli::parse();
    match command {
        Command::Run(args) => run(args, &paths),
        Command::Init(args) => init::run(&args, &paths),
        Command::Join(args) => join::run(&args, &paths),
        Command::Leave(confirmation) => confirmation
            .then("Leave the cluster for good, and delete this node's key?", || {
                ask::request_and_print(&paths.socket, &Request::Leave, LEAVE_TIMEOUT)
            }),
        Command::Top => top::run(&paths.socket),
        Command::Config(ConfigCommand::Example) => {
            ask::succeed(include_str!("../../deploy/haclusterd.toml").trim_end())
        }
        Command::Token(command) => token::run(&command, &paths),
        Command::Voter(command) => voter::run(&command, &paths.socket),
        Command::Remove(args) => voter::remove(&args, &paths.socket),
        Command::Members(args) => members::run(&args, &paths.socket),
        Command::Status(args) => status::run(&args, &paths.socket),
        Command::Services(args) => services::run(&args, &paths.socket),
        Command::Replay(args) => replay::run(&args),
        Command::Events(args) => events::run(&args, &paths.socket),
        Command::Simulate(args) => simulate::run(&args, &paths.socket),
        Command::Standby(args) => orders::standby(&args, &paths.socket),
        Command::Unstandby(node) => {
            node.send(NodeCommand::Standby { on: false, force: false }, &paths.socket)
        }
        Command::Move(args) => orders::move_vip(&args, &paths.socket),
        Command::ClearFailures(node) => node.send(NodeCommand::ClearFailures, &paths.socket),
        Command::Priority(command) => priority::run(&command, &paths),
        Command::Reload => orders::reload(&paths.socket),
        Command::Metrics => metrics(&paths),
        Command::PrepareNginx => prepare_nginx(&paths),
        Command::Completions(args) => packaging::completions(&args),
        Command::Man(args) => packaging::man(&args),
        Command::Explain(args) => explain::run(&args, &paths.socket),
        Command::Check(args) => check::run(&args, &paths),
        Command::Import(args) => import::run(&args),
        Command::Container(args) => container::run(args, &paths),
        Command::Doctor(args) => doctor::run(&args, &paths),
        Command::Vip(command) => settings::vip(&command, &paths),
        Command::Settings(command) => settings::run(&command, &paths.socket),
    }
}

fn run(args: RunArgs, paths: &Paths) -> u8 {
    let _flush = log::start(args.log);
    let Paths { config, state_dir, socket } = paths.clone();
    let (config, state_dir) = match args.keepalived_conf {
        None => (config::Source::Toml(config), state_dir),
        Some(file) => match import::without_cluster(file, args.config_id, &state_dir) {
            Ok(found) => found,
            Err(error) => return fail(&error),
        },
    };
    match daemon::run(Options { config, state_dir, socket, journal: args.journal }) {
        Ok(()) => 0,
        Err(error) => {
            let code = fail(&error);
            if std::env::var_os("NOTIFY_SOCKET").is_some() {
                std::thread::sleep(FAILED_START_DELAY);
            }
            code
        }
    }
}

fn prepare_nginx(paths: &Paths) -> u8 {
    let _flush = log::start(log::LogFormat::default());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match (paths.load(), runtime) {
        (Ok(config), Ok(runtime)) => {
            runtime.block_on(checks::prepare_nginx(&config));
            0
        }
        (Err(error), _) => fail(&error),
        (_, Err(error)) => fail(&error),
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
    print::error(&error.to_string());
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
    use std::path::Path;

    const JSON_DOCS: &str = include_str!("../../docs/json.md");

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn the_overview_has_a_line_for_every_command() {
        let help = include_str!("help.txt");
        for command in Cli::command().get_subcommands().filter(|command| !command.is_hide_set()) {
            let start = format!("  {} ", command.get_name());
            assert!(help.lines().any(|line| line.starts_with(&start)), "{start}");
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
            command.get_subcommands().for_each(check);
        }
        Cli::command().get_subcommands().filter(|command| !command.is_hide_set()).for_each(check);
    }

    /// Adds the path of every field in `value`, for example `members[].name`.
    fn add_fields(value: &Value, path: &str, found: &mut BTreeSet<String>) {
        match value {
            Value::Object(map) if path != "counters" => {
                let dot = if path.is_empty() { "" } else { "." };
                map.iter().for_each(|(key, value)| add_fields(value, &format!("{path}{dot}{key}"), found));
            }
            Value::Array(items) if items.iter().any(Value::is_object) => {
                items.iter().for_each(|item| add_fields(item, &format!("{path}[]"), found));
            }
            _ => found.extend([path.to_owned()]),
        }
    }

    /// The fields in the tables of docs/json.md.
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

    /// Adds each command with its options, for example `haclusterd voter add --witness`.
    fn add_commands(command: &clap::Command, path: &str, found: &mut BTreeSet<String>) {
        let path = format!("{path}{}", command.get_name());
        found.insert(path.clone());
        for option in command.get_arguments().filter_map(|argument| argument.get_long()) {
            found.insert(format!("{path} --{option}"));
        }
        for inner in command.get_subcommands().filter(|inner| !inner.is_hide_set()) {
            add_commands(inner, &format!("{path} "), found);
        }
    }

    /// Adds all keys of the configuration file, for example `[vip] name`. The error for an unknown key lists those of its table.
    fn add_keys(found: &mut BTreeSet<String>) {
        let kinds = [
            ("nginx", ""),
            ("http", "url = 'http://127.0.0.1/'"),
            ("tcp", "address = '127.0.0.1:80'"),
            ("udp", "address = '127.0.0.1:53'"),
            ("script", "command = ['/bin/true']"),
            ("process", "program = 'nginx'"),
            ("file", "path = '/file'"),
            ("interface", "interface = 'eth0'"),
            ("gateway", "address = '10.0.0.1'"),
        ];
        let checks = kinds.map(|(kind, required)| {
            ("check".to_owned(), format!("[[check]]\nkind = '{kind}'\n{required}\nqqqqqq = 1\n"))
        });
        let lists = ["vip", "vrrp", "group", "hook", "service"]
            .map(|table| (table.into(), format!("[[{table}]]\nqqqqqq = 1\n")));
        let tables = ["node", "cluster", "web", "notify", "mail", "ipvs"]
            .map(|table| (table.into(), format!("[{table}]\nqqqqqq = 1\n")));
        let server = "[[service]]\n[[service.server]]\naddress = '10.0.0.21'\n";
        let check = "[[service.check]]\nkind = 'script'\ncommand = ['/bin/true']\n";
        let inner = [("service.server", ""), ("service.check", check)]
            .map(|(table, more)| (table.into(), format!("{server}{more}qqqqqq = 1\n")));
        for (table, text) in tables.into_iter().chain(lists).chain(inner).chain(checks) {
            let error = Config::parse(&text, Path::new("t")).unwrap_err().to_string();
            let keys =
                error.lines().find_map(|line| line.split_once("unknown key; remove it, or use one of: "));
            let (_, keys) = keys.unwrap_or_else(|| panic!("{table}: {error}"));
            found.extend(keys.split(", ").map(|key| format!("[{table}] {key}")));
        }
    }

    /// Users' scripts and files depend on these names.
    #[test]
    fn public_names_are_never_changed() {
        let mut found = BTreeSet::new();
        add_commands(&Cli::command(), "", &mut found);
        add_keys(&mut found);
        let metrics = crate::io::web::metrics::text(&sample::lb3_failed());
        let names = metrics.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
        found.extend(names.map(str::to_owned));
        let mut fields = BTreeSet::new();
        add_fields(&serde_json::to_value(sample::lb3_failed()).unwrap(), "", &mut fields);
        found.extend(fields.into_iter().map(|field| format!("JSON {field}")));

        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/public-names.txt");
        let text = found.into_iter().map(|name| name + "\n").collect::<String>();
        if std::env::var_os("ADD_PUBLIC_NAMES").is_some() {
            std::fs::write(&file, &text).unwrap();
        }
        let recorded = std::fs::read_to_string(&file).unwrap();
        let lost: Vec<&str> =
            recorded.lines().filter(|name| !text.lines().any(|found| found == *name)).collect();
        assert!(lost.is_empty(), "these public names are gone, but users depend on them: {lost:#?}");
        assert!(
            text == recorded,
            "there are new public names: run this test with ADD_PUBLIC_NAMES=1, and commit the file"
        );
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
