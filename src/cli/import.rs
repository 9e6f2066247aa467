//! `haclusterd import` converts a keepalived.conf into a haclusterd.toml. `haclusterd run --keepalived-conf` runs such a
//! file unchanged, and needs some of the functions here.

use super::init::create_cluster;
use super::{FAILED, fail, print};
use crate::config::file::{replace_config, write_config};
use crate::config::keepalived::{Finding, Findings, Kind, Mode, Node, Read, read, to_toml};
use crate::config::{self, Source};
use crate::io::command::{Account, trust};
use crate::io::identity::{self, Identity};
use crate::io::local::interface_with;
use crate::io::state::load_cluster;
use haclusterd_proto::Role;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

/// Listen address of a node that only has virtual routers. No other node needs to reach it.
pub(super) const LOCAL_ONLY: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), config::DEFAULT_PORT);
/// Directory below the state directory for the identity of a node that runs a keepalived.conf. So the identity of a
/// cluster node on the same host stays unchanged.
const STATE_SUBDIRECTORY: &str = "keepalived";

/// Convert a keepalived.conf into a haclusterd.toml.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Modes:
  vrrp     virtual routers, which work with keepalived on other hosts
  cluster  VIPs of a cluster
  both     virtual routers that will become VIPs of the cluster

Prints on standard error what differs from keepalived, each with file, line and
what to do:
  error    keepalived would not start with this file either
  warning  left out, different, or a mistake that keepalived ignores
  note     nothing to do

Example: haclusterd import /etc/keepalived/keepalived.conf > /dev/null

Exit codes:
  0  done
  1  nothing was written, because of an error, or with --strict a warning")]
pub(super) struct Args {
    /// The keepalived.conf; files that it includes are read too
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
    #[arg(long, value_parser = super::config_parser(config::name))]
    name: Option<String>,
    /// This host's own address, UDP; for a cluster [default port: 7946]
    #[arg(long, value_name = "ADDR[:PORT]", value_parser = super::config_parser(config::node_address))]
    #[arg(required_if_eq_any([("mode", "cluster"), ("mode", "both")]))]
    listen: Option<SocketAddr>,
    /// Apply `@id` lines for ID [default: host name up to the first dot]
    #[arg(short = 'i', long, value_name = "ID")]
    config_id: Option<String>,
}

pub(super) fn run(args: &Args) -> u8 {
    let id = args.config_id.clone().unwrap_or_else(host_name);
    let Some(name) = args.name.clone().or_else(node_name) else {
        return fail(&"this host's name cannot be used as the name of a node: choose one with --name");
    };
    let node = node(name, args.listen.unwrap_or(LOCAL_ONLY));
    let mut read = read(&args.file, &id);
    let text = to_toml(&mut read, args.mode, &node);
    check_programs(&mut read);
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

/// Adds a finding for each script that is missing on this host, or that the daemon would refuse to run.
fn check_programs(read: &mut Read) {
    let of_servers = read.model.virtual_servers.iter().flat_map(|server| server.commands());
    for command in read.model.commands().chain(of_servers) {
        let Some(program) = command.words.first().map(Path::new).filter(|path| path.is_absolute()) else {
            continue; // found in the system's directories
        };
        if program.symlink_metadata().is_err() {
            let problem = format!("{} does not exist on this host", program.display());
            read.findings.add(
                Kind::Note,
                &command.at,
                problem,
                "copy it to the host that runs this configuration",
            );
        } else if let Err(reason) = trust(&command.words, command.user.as_deref().unwrap_or_default()) {
            let (problem, remedy) =
                reason.split_once(": ").unwrap_or((&reason, "fix this, or haclusterd will not run it"));
            read.findings.add(Kind::Missing, &command.at, problem, remedy);
        }
    }
}

/// Prints the findings, and returns the number of warnings.
fn report(findings: &Findings, quiet: bool) -> usize {
    let level = |finding: &Finding| match finding.kind {
        Kind::Refused | Kind::Fatal => Some("error"),
        Kind::Invalid | Kind::Missing | Kind::Differs => Some("warning"),
        Kind::Note => (!quiet).then_some("note"),
    };
    let mut warnings = findings.more;
    for (finding, level) in findings.all.iter().filter_map(|finding| Some((finding, level(finding)?))) {
        warnings += usize::from(level == "warning");
        print::error(&format!("{level}: {finding}"));
    }
    if findings.more > 0 {
        print::error(&format!(
            "warning: {} more findings are not shown: fix those above first",
            findings.more
        ));
    }
    warnings
}

/// Prepares a node that runs a keepalived.conf without a cluster. Returns its configuration source and its state directory,
/// in which it creates an identity at the first start.
pub(super) fn without_cluster(
    path: PathBuf,
    id: Option<String>,
    state_dir: &Path,
) -> Result<(Source, PathBuf), String> {
    let state = state_dir.join(STATE_SUBDIRECTORY);
    let name = match identity::refuse_existing(&state) {
        Ok(()) => {
            let name = node_name().unwrap_or_else(|| "node".into());
            create_cluster(&state, &name, Role::Member)?;
            name
        }
        Err(_) => {
            let node = Identity::load(&state).map_err(|error| error.to_string())?.node;
            let cluster = load_cluster(&state).map_err(|error| error.to_string())?;
            cluster.newest.document.name_of(node)
        }
    };
    let node = node(name, LOCAL_ONLY);
    Ok((Source::Keepalived { path, id: id.unwrap_or_else(host_name), node }, state))
}

/// This host's name, up to the first dot.
fn host_name() -> String {
    let uname = rustix::system::uname();
    uname.nodename().to_string_lossy().split('.').next().unwrap_or_default().to_owned()
}

/// The default name of a node: the host name in lower case. `None` if that is not a valid name.
pub(super) fn node_name() -> Option<String> {
    config::name(&host_name().to_ascii_lowercase()).ok()
}

fn node(name: String, listen: SocketAddr) -> Node {
    Node { name, listen, has_account: |user| Account::find(user).is_ok(), interface_with }
}
