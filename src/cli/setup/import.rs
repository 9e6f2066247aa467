//! `haclusterd import` converts a keepalived.conf into a haclusterd.toml. `haclusterd run --keepalived-conf` runs such a
//! file unchanged, and needs some of the functions here.

use super::init::create_cluster;
use crate::cli::output::print;
use crate::cli::{FAILED, fail};
use crate::config::file::{replace_config, write_config};
use crate::config::keepalived::{
    Findings, Kind, Mode, Node, Read, Tolerated, read, read_stream, scripts_that_keepalived_drops, to_toml,
};
use crate::config::{self, ProgramRules, Source};
use crate::daemon::Options;
use crate::daemon::keepalived::{INSTEAD_OF_STOPPING, STOPS_KEEPALIVED, migration, stops_keepalived};
use crate::io::api::control::server::make_directory;
use crate::io::cluster::identity;
use crate::io::cluster::identity::store::StateDir;
use crate::io::sys::command::{Account, check, first_line_fault, missing_first_line};
use crate::io::sys::local::interface_with;
use haclusterd_proto::Role;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

/// Listen address of a node that only has virtual routers. No other node needs to reach it.
pub(in crate::cli) const LOCAL_ONLY: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), config::DEFAULT_PORT);
/// The same with a keepalived.conf. Docker's swarm mode, which often runs beside keepalived, takes the default port.
/// Nothing is sent to this port. It only keeps a second daemon from starting.
const WITHOUT_CLUSTER: SocketAddr = SocketAddr::new(LOCAL_ONLY.ip(), 17946);

/// Convert a keepalived.conf into a haclusterd.toml.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Modes:
  vrrp     virtual routers, which work with keepalived on other hosts
  cluster  VIPs of a cluster
  both     virtual routers and VIPs with their addresses; VRRP decides

Prints on standard error what differs from keepalived, each with file, line and
what to do:
  error    a mistake, or a feature that haclusterd cannot run
  warning  left out, different, or a mistake that keepalived ignores
  note     nothing to do

Example: haclusterd import /etc/keepalived/keepalived.conf > /dev/null

Exit codes:
  0  done
  1  nothing was written, because of an error, or with --strict a warning")]
pub(in crate::cli) struct Args {
    /// The keepalived.conf, or - for standard input; files that it includes are read too
    file: PathBuf,
    /// vrrp, cluster or both, as described below
    #[arg(long, value_enum, default_value = "vrrp", hide_possible_values = true)]
    mode: Mode,
    /// Write to this new file [default: standard output]
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Replace the output file if it exists
    #[arg(long, requires = "output")]
    force: bool,
    /// Treat warnings as errors
    #[arg(long)]
    strict: bool,
    /// Hide notes
    #[arg(short, long)]
    quiet: bool,
    /// Name of this node [default: host name up to the first dot]
    #[arg(long, value_parser = crate::cli::config_parser(config::name))]
    name: Option<String>,
    /// This host's own address, UDP; for a cluster [default port: 7946]
    #[arg(long, value_name = "ADDR[:PORT]", value_parser = crate::cli::config_parser(config::node_address))]
    #[arg(required_if_eq_any([("mode", "cluster"), ("mode", "both")]))]
    listen: Option<SocketAddr>,
    /// Apply `@id` lines for ID [default: host name up to the first dot]
    #[arg(short = 'i', long, value_name = "ID")]
    config_id: Option<String>,
}

pub(in crate::cli) fn run(args: &Args) -> u8 {
    let id = args.config_id.clone().unwrap_or_else(host_name);
    let Some(name) = args.name.clone().or_else(node_name) else {
        return fail(&"this host's name cannot be used as the name of a node: choose one with --name");
    };
    let node = node(name, args.listen.unwrap_or(LOCAL_ONLY));
    let mut read = read_input(&args.file, &id);
    for warning in scripts_that_keepalived_drops(&read.model, &node) {
        print::plain_error(&format!("warning: {warning}"));
    }

    let text = to_toml(&mut read, args.mode, &node);
    check_programs(&mut read, INSTEAD_OF_STOPPING);
    let warnings = report(&read.findings, args.quiet);
    if read.findings.is_fatal() || args.strict && warnings > 0 {
        print::error("nothing was written");
        return FAILED;
    }
    match &args.output {
        None => print::text(&text),
        Some(path) => {
            let written = if args.force { replace_config(path, &text) } else { write_config(path, &text) };
            if let Err(error) = written {
                return fail(&error);
            }
        }
    }
    0
}

/// Reads a file, a pipe or standard input. The daemon only reads files, because it reads them again at each reload.
fn read_input(path: &Path, id: &str) -> Read {
    // If standard input is a socket, /dev/stdin cannot be opened.
    if path == Path::new("-") || path == Path::new("/dev/stdin") {
        return read_stream(std::io::stdin().lock(), path, id);
    }
    if path.metadata().is_ok_and(|metadata| metadata.file_type().is_fifo())
        && let Ok(pipe) = File::open(path)
    {
        return read_stream(pipe, path, id);
    }
    read(path, id)
}

/// Adds a finding for each script that would not work with the written file on this host.
pub(super) fn check_programs(read: &mut Read, instead_of_stopping: &str) {
    for command in read.model.all_commands() {
        if let Some(script) = stops_keepalived(&command.words) {
            read.findings.add(
                Kind::Differs,
                &command.at,
                format!("{script} {STOPS_KEEPALIVED}"),
                instead_of_stopping,
            );
        }
        // Others are looked for in the system's directories.
        let Some(program) = command.words.first().filter(|program| program.starts_with('/')) else {
            continue;
        };
        if let Some(fault) = missing_first_line(program) {
            read.findings.add(Kind::Differs, &command.at, fault.what, fault.detail);
        }
        let user = command.user.as_deref().unwrap_or_default();
        if let Some(refusal) =
            check(&command.words, user, ProgramRules::Strict).err().or_else(|| first_line_fault(program))
        {
            read.findings.add(Kind::Missing, &command.at, refusal.what, refusal.detail);
        }
    }
}

/// Prints the findings, and returns the number of warnings.
fn report(findings: &Findings, quiet: bool) -> usize {
    let mut warnings = findings.more;
    for finding in &findings.all {
        let level = match finding.kind {
            Kind::Refused | Kind::Fatal => "error",
            Kind::Invalid | Kind::Missing | Kind::Differs => {
                warnings += 1;
                "warning"
            }
            Kind::Note if quiet => continue,
            Kind::Note => "note",
        };
        print::plain_error(&format!("{level}: {finding}"));
    }
    if findings.more > 0 {
        print::error(&format!(
            "warning: {} more findings are not shown: fix those above first",
            findings.more
        ));
    }
    warnings
}

/// The configuration source and the state directory of a node that runs a keepalived.conf.
pub(in crate::cli) fn source(
    path: PathBuf,
    id: Option<String>,
    state_dir: &Path,
) -> Result<(Source, PathBuf), String> {
    let state = state_dir.join(migration::ALONE);
    // If the state cannot be read, the start says why.
    let name = migration::stored_name(&state).or_else(node_name).unwrap_or_else(|| "node".into());
    let (id, node) = (id.unwrap_or_else(host_name), node(name, WITHOUT_CLUSTER));
    let member = migration::as_member(&path, &id, &node, &state)?;
    Ok(member.unwrap_or((Source::Keepalived { path, id, node, tolerated: Tolerated::default() }, state)))
}

/// Creates the identity of a node that runs a keepalived.conf, at its first start. VRRP needs nothing that outlasts a boot.
/// So if the state directory cannot be written, `options` gets one beside the control socket. Standby and events then end with a
/// boot, and `migrate` is refused.
pub(in crate::cli) fn create_identity(options: &mut Options) -> Result<(), String> {
    let Source::Keepalived { node, .. } = &mut options.config else { return Ok(()) };
    let Err(error) = create_if_missing(&options.state_dir, &node.name) else { return Ok(()) };
    let existing = options.state_dir.ancestors().find(|dir| dir.exists());
    if existing.is_some_and(|dir| StateDir::check_writable(dir).is_ok()) {
        return Err(error);
    }

    let dir = temporary_state_dir(&options.socket);
    if make_directory(&options.socket).is_err() || create_if_missing(&dir, &node.name).is_err() {
        return Err(error);
    }
    tracing::warn!("using {}, so standby and events may not outlast a boot: {error}", dir.display());
    if let Some(name) = migration::stored_name(&dir) {
        node.name = name;
    }
    options.state_dir = dir;
    Ok(())
}

fn create_if_missing(dir: &Path, name: &str) -> Result<(), String> {
    if identity::refuse_existing(dir).is_ok() {
        create_cluster(dir, name, Role::Member, |_| ())?;
    }
    Ok(())
}

/// See [`create_identity`].
pub(in crate::cli) fn temporary_state_dir(socket: &Path) -> PathBuf {
    socket.with_extension("state")
}

/// This host's name, up to the first dot.
pub(in crate::cli) fn host_name() -> String {
    let uname = rustix::system::uname();
    uname.nodename().to_string_lossy().split('.').next().unwrap_or_default().to_owned()
}

/// The default name of a node: the host name in lower case. `None` if that is not a valid name.
pub(in crate::cli) fn node_name() -> Option<String> {
    config::name(&host_name().to_ascii_lowercase()).ok()
}

pub(in crate::cli) fn node(name: String, listen: SocketAddr) -> Node {
    Node { name, listen, has_account: |user| Account::find(user).is_ok(), interface_with }
}
