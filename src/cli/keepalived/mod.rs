//! The command line of keepalived, which this program takes if it is started under that name.

mod config_test;
mod process;
mod syslog;

use super::output::{log, print};
use super::setup::import;
use super::{Cli, FAILED, Paths, RunArgs, SourceArgs};
use crate::daemon::End;
use crate::daemon::keepalived::migration;
use crate::daemon::keepalived::{AS_KEEPALIVED, Parts};
use crate::io::sys::signals;
use crate::release::VERSION;
use clap::Parser;
use process::PidFiles;
use std::path::{Path, PathBuf};

const NAME: &str = "keepalived";
const PID_FILE: &str = "/run/keepalived.pid";
/// The first one that exists is the default.
const CONFIG_FILES: [&str; 2] =
    ["/etc/keepalived/keepalived.conf", "/usr/local/etc/keepalived/keepalived.conf"];
/// Exit code if the daemon cannot start with its configuration.
const BAD_CONFIG: u8 = 2;

/// haclusterd with the command line of keepalived. `haclusterd status` shows its state.
#[derive(Debug, Parser)]
#[command(name = NAME, args_override_self = true, infer_long_args = true, max_term_width = 100)]
struct Args {
    /// Use this configuration file [default: /etc/keepalived/keepalived.conf]
    #[arg(short = 'f', long, value_name = "FILE")]
    use_file: Option<PathBuf>,
    /// Apply the `@id` lines for ID [default: host name up to the first dot]
    #[arg(short = 'i', long, value_name = "ID")]
    config_id: Option<String>,
    /// Only run the VRRP instances
    #[arg(short = 'P', long)]
    vrrp: bool,
    /// Only run the virtual servers
    #[arg(short = 'C', long)]
    check: bool,
    /// Stay in the foreground
    #[arg(short = 'n', long)]
    dont_fork: bool,
    /// Also log to standard error
    #[arg(short = 'l', long)]
    log_console: bool,
    /// Do not log to syslog
    #[arg(short = 'G', long)]
    no_syslog: bool,
    /// Log to this facility: 0 to 7 for local0 to local7, daemon or user
    #[arg(short = 'S', long, value_name = "FACILITY", default_value = "daemon", value_parser = syslog::facility)]
    log_facility: u8,
    /// Log the configuration at the start, as haclusterd has translated it
    #[arg(short = 'd', long)]
    dump_conf: bool,
    /// Write the process ID to FILE
    #[arg(short = 'p', long, value_name = "FILE", default_value = PID_FILE)]
    pid: PathBuf,
    /// Also write it to FILE [default: /run/vrrp.pid, without -p]
    #[arg(short = 'r', long = "vrrp_pid", value_name = "FILE")]
    vrrp_pid: Option<PathBuf>,
    /// Also write it to FILE
    #[arg(short = 'c', long = "checkers_pid", value_name = "FILE")]
    checkers_pid: Option<PathBuf>,
    /// Test the configuration, and write its mistakes to FILE or standard error
    #[arg(short = 't', long, value_name = "FILE", num_args = 0..=1, require_equals = true)]
    config_test: Option<Option<PathBuf>>,
    /// Print the number of the signal STOP, RELOAD, DATA, STATS, STATS_CLEAR or JSON
    #[arg(long, value_name = "NAME")]
    signum: Option<String>,
    /// Print the version
    #[arg(short = 'v', long)]
    version: bool,
    /// This process is the child of one that has exited.
    #[arg(long, hide = true)]
    detached: bool,
    #[command(flatten)]
    unused: Unused,
}

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Accepted, without an effect")]
struct Unused {
    #[arg(short = 'D', long)]
    log_detail: bool,
    #[arg(short = 'R', long)]
    dont_respawn: bool,
    #[arg(short = 'X', long)]
    release_vips: bool,
    #[arg(short = 'V', long)]
    dont_release_vrrp: bool,
    #[arg(short = 'I', long)]
    dont_release_ipvs: bool,
    #[arg(short = 'B', long = "no_bfd")]
    no_bfd: bool,
    #[arg(long)]
    all: bool,
    #[arg(short = 'a', long)]
    address_monitoring: bool,
    #[arg(short = 'm', long)]
    core_dump: bool,
    #[arg(short = 'e', long)]
    all_config: bool,
    #[arg(short = 'x', long)]
    snmp: bool,
    #[arg(short = 'A', long, value_name = "FILE")]
    snmp_agent_socket: Option<PathBuf>,
    #[arg(short = 'b', long = "bfd_pid", value_name = "FILE")]
    bfd_pid: Option<PathBuf>,
    #[arg(short = 'u', long, value_name = "MASK")]
    umask: Option<String>,
}

/// Whether the program was started under keepalived's name.
pub(super) fn is_program_name() -> bool {
    std::env::args_os()
        .next()
        .is_some_and(|name| Path::new(&name).file_name().is_some_and(|name| name == NAME))
}

/// Returns the exit code.
pub(super) fn main() -> u8 {
    let args = match Args::try_parse() {
        Ok(args) => args,
        Err(error) => {
            print::plain_error(error.to_string().trim_end());
            return if error.use_stderr() { FAILED } else { 0 };
        }
    };
    let default =
        || CONFIG_FILES.into_iter().find(|path| Path::new(path).exists()).unwrap_or(CONFIG_FILES[0]);
    let file = args.use_file.clone().unwrap_or_else(|| default().into());
    if args.version {
        // Programs parse the first line, and look for the options.
        print::plain_error(&format!(
            "Keepalived v2.2.7 (haclusterd {VERSION})\n\n\
             This is haclusterd, not keepalived. It takes the command line and the configuration of keepalived 2.2.7.\n\n\
             configure options: --enable-json\n\nConfig options:  LVS VRRP VRRP_AUTH VRRP_VMAC JSON"
        ));
        return 0;
    }
    if let Some(name) = &args.signum {
        return print_signal(name);
    }
    if let Some(output) = &args.config_test {
        return config_test::run(&file, &args.config_id.unwrap_or_else(import::host_name), output.as_deref());
    }
    start(&args, file)
}

fn print_signal(name: &str) -> u8 {
    let number = match name {
        "STOP" => libc::SIGTERM,
        "RELOAD" => libc::SIGHUP,
        "DATA" => libc::SIGUSR1,
        "STATS" => libc::SIGUSR2,
        "STATS_CLEAR" => signals::CLEAR_STATISTICS,
        "JSON" => signals::JSON,
        _ => {
            return super::fail(&format!(
                "unknown signal {name}: write STOP, RELOAD, DATA, STATS, STATS_CLEAR or JSON"
            ));
        }
    };
    print::text(&format!("{number}\n"));
    0
}

fn start(args: &Args, file: PathBuf) -> u8 {
    let _ = signals::ignore_until_listening();
    let log = log::start_with_levels(syslog::Sink::new(
        args.log_console,
        (!args.no_syslog).then_some(args.log_facility),
    ));
    let fail = |error: &str, code: u8| {
        tracing::error!("{error}");
        if !args.log_console {
            print::plain_error(error);
        }
        code
    };
    if process::runs(&args.pid) {
        return fail("daemon is already running", 0);
    }
    if !args.dont_fork && !args.detached {
        return process::detach(&args.pid)
            .unwrap_or_else(|error| fail(&format!("cannot start the daemon: {error}"), FAILED));
    }
    process::take_name(args.detached);
    let has_own_pid_file = args.pid.file_name() != Path::new(PID_FILE).file_name()
        || args.pid.parent().and_then(|dir| dir.canonicalize().ok()) != Path::new("/run").canonicalize().ok();
    let vrrp_pid = args.vrrp_pid.clone().or((!has_own_pid_file).then(|| "/run/vrrp.pid".into()));
    let pid_files = match PidFiles::write(
        [Some(args.pid.clone()), vrrp_pid, args.checkers_pid.clone()].into_iter().flatten(),
    ) {
        Ok(files) => files,
        Err(error) => return fail(&error, FAILED),
    };
    let paths = paths(has_own_pid_file.then_some(&args.pid));
    if migration::complete_finish(&paths.state_dir) == Ok(false) {
        let _ = AS_KEEPALIVED
            .set(Parts { instances: args.vrrp || !args.check, virtual_servers: args.check || !args.vrrp });
    }
    tracing::info!("Starting haclusterd {VERSION} as keepalived, with {}", file.display());
    if args.unused.dont_release_vrrp || args.unused.dont_release_ipvs || args.unused.snmp {
        tracing::warn!(
            "-V, -I and -x have no effect: addresses and virtual servers end with the daemon, and there is no SNMP"
        );
    }
    if args.dump_conf {
        config_test::log_translation(&file, &args.config_id.clone().unwrap_or_else(import::host_name));
    }
    let source = SourceArgs { keepalived_conf: Some(file), config_id: args.config_id.clone() };
    match super::run_daemon(RunArgs { source, ..RunArgs::default() }, &paths) {
        Ok(End::Continued) => {
            drop(log);
            super::fail(&super::start_again())
        }
        Ok(End::Stopped | End::Restarted) => {
            tracing::info!("Stopped");
            drop(pid_files);
            0
        }
        Err(error) => fail(&error, BAD_CONFIG),
    }
}

/// The usual paths. But a host can have a daemon in each network namespace, which then has its own pid file. If the usual
/// socket is taken, such a daemon has its files beside that one.
fn paths(own_pid_file: Option<&PathBuf>) -> Paths {
    let usual = Cli::parse_from(["haclusterd", "run"]).paths;
    let is_taken = || std::os::unix::net::UnixStream::connect(&usual.socket).is_ok();
    let beside =
        own_pid_file.map(|file| file.with_extension("haclusterd")).filter(|dir| dir.exists() || is_taken());
    match beside.filter(|_| std::env::var_os("HACLUSTERD_SOCKET").is_none()) {
        Some(dir) => Paths { socket: dir.join("haclusterd.sock"), state_dir: dir.join("state"), ..usual },
        None => usual,
    }
}
