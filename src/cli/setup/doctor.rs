//! `haclusterd doctor`: finds problems of this host and of the cluster, and says how to fix each one. With `--vrid`, it lists
//! the VRIDs that are used on the link. With `--cloud`, it tries the cloud's API.

mod cloud;
mod daemon;
mod firewall;
mod host;
mod new_host;
mod services;
mod unreached;
mod vips;

use super::{check, migrate};
use crate::cli::output::print;
use crate::cli::output::table::{self, Cell, Tone};
use crate::cli::{ANSWER_TIMEOUT, Paths, absent, fail};
use crate::config::{self, Config, ConfigError, Vrrp};
use crate::daemon::core::engine_config::router_config;
use crate::io::api::control;
use crate::io::sys::clock;
use crate::io::sys::netlink;
use crate::io::vrrp::adverts;
use crate::io::vrrp::survey::{self, Found};
use haclusterd_proto::control::{EventKind, LoggedEvent, Request, Response, Snapshot};
use haclusterd_proto::vrrp::{Auth, Version, VrrpPriority};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

const HEADER: [&str; 8] =
    ["VRID", "FAMILY", "VERSION", "MASTER", "PRIORITY", "INTERVAL", "AUTHENTICATION", "ADDRESSES"];
/// VRIDs that are never proposed. Many examples use them, and so do many networks.
const COMMON_VRIDS: [u8; 5] = [1, 10, 50, 51, 100];

const OK: u8 = 0;
const PROBLEMS_FOUND: u8 = 2;

/// Find problems of this host and of the cluster, and say how to fix them.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Warnings name what may be intended, such as vrrp_strict on a gateway. They do not
change the exit code. Before `init` or `join`, it tests the kernel, the cluster's
port and nginx.

With --vrid, it listens for VRRP instead, shows the masters on the link, compares
them with the configuration, and proposes a free VRID. This needs CAP_NET_RAW.

With --cloud, it tries each step of a move in the cloud, and changes nothing.
Add --move to move each VIP to each node and back. That interrupts its clients.

Example: haclusterd doctor

Exit codes:
  0  no problem found
  1  it needs root, --vrid cannot listen, or --cloud finds no VIP with cloud
  2  problems found")]
pub(crate) struct Args {
    /// Show which VRIDs are used on the link, and find a free one
    #[arg(long)]
    vrid: bool,
    /// With --vrid: listen on this interface [default: those in the configuration]
    #[arg(long, value_name = "IF", requires = "vrid", value_parser = crate::cli::config_parser(config::interface))]
    interface: Option<String>,
    /// With --vrid: seconds to listen, at least three advert intervals
    #[arg(long, value_name = "S", requires = "vrid", default_value = "4")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=900))]
    seconds: u64,
    /// Test the way to the cloud's API, the credentials and the permissions
    #[arg(long, conflicts_with = "vrid")]
    cloud: bool,
    /// With --cloud: move each VIP to each node and back, and show the times
    #[arg(long = "move", requires = "cloud")]
    moves: bool,
}

pub(in crate::cli) fn run(args: &Args, paths: &Paths) -> u8 {
    let config = paths.load();
    if args.vrid {
        return survey(args, config);
    }
    if File::open(&paths.config).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied) {
        return fail(&format!(
            "this command needs root, because this user may not read {}",
            paths.config.display()
        ));
    }
    if args.cloud {
        return config
            .map_or_else(|error| fail(&error), |config| cloud::run(&config, args.moves, &paths.socket));
    }
    let snapshot = control::snapshot(&paths.socket, ANSWER_TIMEOUT);
    if snapshot.as_ref().is_err_and(absent::is_absent) && !paths.config.exists() && absent::is_new_host(paths)
    {
        return new_host::run();
    }

    let snapshot = snapshot.map_err(|error| absent::describe(&error));
    // Members that are in contact prove that the port is open.
    let is_open = snapshot.as_ref().is_ok_and(daemon::reaches_other_members);
    let firewall =
        config.as_ref().ok().filter(|_| !is_open).and_then(|config| firewall::advice(&config.node));
    let docker = config.as_ref().ok().and_then(super::docker::note);
    let other_ports = config.as_ref().ok().and_then(super::other_ports::note);
    let advice = config.as_ref().map(vips::advice).unwrap_or_default();
    let mut warnings = warnings_of_file(config.as_ref().ok(), &paths.socket);
    let problems = match config {
        Ok(config) => {
            let of_host =
                [host::problems(&config, &paths.state_dir), check::programs::problems(&config)].concat();
            let mut of_daemon = daemon_problems(&snapshot, &paths.socket);
            of_daemon.retain(|problem| !of_host.contains(problem));
            let of_nginx = check::broken_nginx_files(&config).map(|problem| problem.text);
            let of_nginx = of_nginx.filter(|text| !of_daemon.iter().any(|problem| problem.contains(text)));
            [of_host, Vec::from_iter(of_nginx), of_daemon].concat()
        }
        // A daemon that runs a keepalived.conf has no configuration file.
        Err(_) if !paths.config.exists() => daemon_problems(&snapshot, &paths.socket),
        Err(error) => vec![error.to_string()],
    };
    warnings.retain(|warning| !problems.iter().any(|problem| problem.contains(warning)));

    if problems.is_empty() {
        print::text(if warnings.is_empty() {
            "no problems found\n"
        } else {
            "no problems found, if you intend this:\n"
        });
    }
    problems.iter().for_each(|problem| print::text(&format!("{}\n", table::printable(problem))));
    for warning in warnings {
        print::text(&format!("warning: {}\n", table::printable(&warning)));
    }
    for note in snapshot
        .iter()
        .flat_map(|snapshot| &snapshot.cluster.differences)
        .chain(&firewall)
        .chain(&docker)
        .chain(&other_ports)
    {
        print::text(&format!("note: {}\n", table::printable(note)));
    }
    // According to their configurations, this applies to the kernels of Raspberry Pi OS, and of RHEL 8.8 and 9.2.
    if crate::io::sys::sockets::cannot_reset() {
        print::text(
            "note: this kernel lacks SOCK_DESTROY (CONFIG_INET_DIAG_DESTROY), so this host cannot reset connections when \
             a VIP leaves it; their programs wait for a timeout\n",
        );
    }
    for suggestion in snapshot.iter().flat_map(daemon::suggestions) {
        print::text(&format!("suggestion: {suggestion}\n"));
    }
    for line in advice {
        print::text(&format!("suggestion: {}\n", table::printable(&line)));
    }
    if problems.is_empty() { OK } else { PROBLEMS_FOUND }
}

/// Returns the warnings of the configuration and its addresses. A daemon's keepalived.conf counts instead of `config`.
fn warnings_of_file(config: Option<&Config>, socket: &Path) -> Vec<String> {
    let parsed = migrate::running_source(socket).map(|source| source.parse("", None));
    let (config, mut warnings) = match (&parsed, config) {
        (Some(Ok((config, warnings))), _) => {
            (config, [warnings.clone(), host::of_interfaces(config)].concat())
        }
        (Some(Err(error)), _) => return error.to_string().lines().map(str::to_owned).collect(),
        (None, Some(config)) => (config, config.advice()),
        (None, None) => return Vec::new(),
    };

    warnings.extend(unreached::warnings(config));
    warnings
}

fn daemon_problems(snapshot: &Result<Snapshot, String>, socket: &Path) -> Vec<String> {
    match snapshot {
        Ok(snapshot) => daemon::problems(snapshot)
            .into_iter()
            .chain(services::problems(&snapshot.services))
            .chain(lost_changes(socket))
            .collect(),
        Err(error) => vec![error.clone()],
    }
}

/// The changes of the cluster that this node has lost within the last day.
fn lost_changes(socket: &Path) -> Vec<String> {
    let answer = control::ask(socket, &Request::Events { after: 0 }, ANSWER_TIMEOUT);
    let Ok(Response::Events(events)) = answer else { return Vec::new() };
    let since = clock::wall().unsigned_abs().saturating_sub(24 * 3600) * 1000;
    let is_lost = |event: &LoggedEvent| event.unix_ms >= since && event.kind == Some(EventKind::LostChange);
    events.into_iter().filter(is_lost).map(|event| event.text).collect()
}

fn survey(args: &Args, config: Result<Config, ConfigError>) -> u8 {
    let config = match config {
        Ok(config) => Some(config),
        // An operator may look for a free VRID before there is a configuration.
        Err(_) if args.interface.is_some() => None,
        Err(error) => return fail(&error),
    };
    let routers = config.as_ref().map(|config| config.routers.as_slice()).unwrap_or_default();
    let mut names: BTreeSet<&str> = args.interface.as_deref().into_iter().collect();
    if names.is_empty() {
        let own = config.as_ref().and_then(|config| config.node.interface.as_deref());
        names.extend(own.into_iter().chain(routers.iter().filter_map(|r| r.vip.interface.as_deref())));
    }
    if names.is_empty() {
        return fail(&"no interface is configured: choose one with --interface");
    }
    match listen(&names, Duration::from_secs(args.seconds)) {
        Ok(links) => {
            let (text, has_problems) = report(&links, routers, args.seconds);
            print::text(&text);
            if has_problems { PROBLEMS_FOUND } else { OK }
        }
        Err(error) => fail(&error),
    }
}

/// Listens on all interfaces at the same time, and returns the adverts of each.
fn listen<'a>(names: &BTreeSet<&'a str>, span: Duration) -> Result<Vec<(&'a str, Vec<Found>)>, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let each = names.iter().map(|&name| async move {
        let ifindex = netlink::index_of(name).ok_or_else(|| format!("interface {name} does not exist"))?;
        let found = survey::listen(ifindex, span).await.map_err(|error| error.to_string())?;
        Ok((name, found))
    });
    runtime.map_err(|error| error.to_string())?.block_on(futures::future::try_join_all(each))
}

/// Returns the text to print, and whether it has warnings.
fn report(links: &[(&str, Vec<Found>)], routers: &[Vrrp], seconds: u64) -> (String, bool) {
    let (mut text, mut has_warnings) = (String::new(), false);
    for (name, found) in links {
        let own: Vec<Vrrp> =
            routers.iter().filter(|r| r.vip.interface.as_deref() == Some(name)).cloned().collect();
        text += &match found.as_slice() {
            [] => format!("{name}: no VRRP adverts received within {seconds} s\n"),
            found => format!("{name}:\n{}", render(found)),
        };
        let warnings: Vec<String> =
            misconfigurations(found, &own).into_iter().chain(several_masters(found)).collect();
        has_warnings |= !warnings.is_empty();
        for warning in warnings {
            text += &format!("{} {}\n", table::paint("warning:", Tone::Warn), table::printable(&warning));
        }
        if let Some(vrid) = free_vrid(found, &own) {
            text += &format!(
                "{name}: VRID {vrid} is free, unless a group without a master uses it: only masters send adverts, so \
                 check the configurations too\n"
            );
        }
    }
    (text, has_warnings)
}

fn render(found: &[Found]) -> String {
    let mut rows = vec![HEADER.iter().map(Cell::from).collect()];
    rows.extend(found.iter().map(|Found { repr, packet }| -> Vec<Cell> {
        let (version, auth) = match repr.version {
            Version::V2 { auth, .. } => ("2", auth),
            Version::V3 { .. } => ("3", Auth::None),
        };
        let auth = match auth {
            _ if packet.ah => "AH",
            Auth::Pass(_) => "PASS",
            Auth::None | Auth::Ah => "",
        };
        let addresses: Vec<String> = repr.addresses.iter().map(ToString::to_string).collect();
        vec![
            repr.vrid.to_string().into(),
            if packet.source.is_ipv6() { "IPv6" } else { "IPv4" }.into(),
            version.into(),
            packet.source.to_string().into(),
            repr.priority.to_string().into(),
            format!("{:?}", repr.version.interval()).into(),
            auth.into(),
            addresses.join(",").into(),
        ]
    }));
    table::render(&rows)
}

/// Compares the received adverts with the virtual routers of this host.
fn misconfigurations(found: &[Found], routers: &[Vrrp]) -> Vec<String> {
    let compare = |Found { packet, .. }: &Found| {
        let family: Vec<Vrrp> =
            routers.iter().filter(|r| r.is_ipv6() == packet.source.is_ipv6()).cloned().collect();
        let advert = adverts::heard(&family, packet).ok()??;
        let own = router_config(family.iter().find(|router| router.vip.id == advert.vip)?);
        own.misconfiguration(&advert, own.validate(&advert))
    };
    found.iter().filter_map(compare).collect()
}

/// Finds VRIDs with more than one master. Either two groups use the VRID, or the hosts of one group do not receive each
/// other's adverts.
fn several_masters(found: &[Found]) -> Vec<String> {
    let mut masters: BTreeMap<(u8, bool), Vec<String>> = BTreeMap::new();
    let is_master = |found: &&Found| found.repr.priority != VrrpPriority::LEAVING;
    for Found { repr, packet } in found.iter().filter(is_master) {
        let source = packet.source;
        masters.entry((repr.vrid.get(), source.is_ipv6())).or_default().push(source.to_string());
    }
    let several = masters.into_iter().filter(|(_, hosts)| hosts.len() > 1);
    let warning = |((vrid, _), hosts): ((u8, bool), Vec<String>)| {
        format!(
            "VRID {vrid} has several masters: {}; if these are two groups, change the VRID of one; if they are one \
             group, give its hosts the same version, password and interval, and let VRRP through their firewalls",
            hosts.join(", ")
        )
    };
    several.map(warning).collect()
}

/// Returns the lowest VRID that is neither received nor configured here.
fn free_vrid(found: &[Found], routers: &[Vrrp]) -> Option<u8> {
    let used: BTreeSet<u8> =
        found.iter().map(|f| f.repr.vrid.get()).chain(routers.iter().map(|r| r.vrid)).collect();
    (1..=255).find(|vrid| !used.contains(vrid) && !COMMON_VRIDS.contains(vrid))
}
