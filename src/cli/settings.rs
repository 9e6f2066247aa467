//! `haclusterd vip` and `haclusterd settings`: show and change the cluster settings, which are the same on all nodes.

use super::print::{self, Output};
use super::prompt::Confirmation;
use super::table::{self, Cell, printable};
use super::{ANSWER_TIMEOUT, Paths, ask, complete, config_parser, fail, human, status};
use crate::config::{self, Announce, vip_section};
use crate::io::checks::{self, Vicinity};
use crate::io::{cloud, control};
use clap::Subcommand;
use haclusterd_proto::control::{MemberState, Request, Response, SettingsRequest, SettingsVersion, Snapshot};
use haclusterd_proto::settings::MAX_TEXT;
use ipnet::IpNet;
use std::fs::File;
use std::io::Read;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

#[derive(Debug, Subcommand)]
pub(super) enum VipCommand {
    /// List the VIPs and their owners.
    #[command(after_help = "\
Example: haclusterd vip list

Exit codes:
  0  done
  3  the daemon does not answer")]
    List {
        /// Format: table, wide or json
        #[arg(short, long, value_enum, default_value_t, value_name = "FORMAT", hide_possible_values = true)]
        output: Output,
    },
    /// Add a VIP on all nodes.
    #[command(after_help = "\
Example: haclusterd vip add 10.0.0.101/24 --name api

Exit codes:
  0  all alive members have the VIP
  1  refused, or not done within 30 s
  3  the daemon does not answer")]
    Add {
        /// Addresses with prefix length, which move together [default length: 32 or 128]
        #[arg(required = true, value_name = "IP/LEN", value_parser = config_parser(config::vip_address))]
        addresses: Vec<IpNet>,
        /// Name of the VIP [default: its first address]
        #[arg(long)]
        name: Option<String>,
        /// Do not move the VIP to a node with higher priority while its owner is healthy
        #[arg(long)]
        no_preempt: bool,
        /// Delay before a move to a node with higher priority, for example 10s
        #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration, default_value = "0s")]
        preempt_delay: Duration,
        /// Cloud whose API moves the VIP, or none [default: like the first VIP]
        #[arg(long, value_name = "NAME", value_parser = config_parser(Announce::parse_cloud))]
        cloud: Option<Announce>,
        /// arp or bgp [default: like the first VIP]
        #[arg(long, value_name = "HOW", conflicts_with = "cloud", value_parser = config_parser(Announce::parse))]
        announce: Option<Announce>,
        /// Continue even if a host already answers for one of the addresses
        #[arg(long)]
        force: bool,
        /// Only check the change, and show it
        #[arg(long)]
        dry_run: bool,
    },
    /// Remove a VIP from all nodes.
    #[command(after_help = "\
Example: haclusterd vip remove api

Exit codes:
  0  all alive members have removed the VIP
  1  refused, or not done within 30 s
  3  the daemon does not answer")]
    Remove {
        /// Name or address, as `haclusterd status` shows it
        #[arg(add = complete::vips())]
        name: String,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Print the cluster settings, in the form that `settings apply` reads.
    #[command(after_help = "\
Example: haclusterd settings show > settings.toml

Exit codes:
  0  done
  3  the daemon does not answer")]
    Show,
    /// Replace the cluster settings on all nodes.
    #[command(after_help = "\
The file has the sections [cluster] and [[vip]] of the configuration. It replaces
all VIPs and timers. New timers take effect when a node restarts.

Example: haclusterd settings apply settings.toml

Exit codes:
  0  all alive members use the new settings
  1  refused, or not done within 30 s
  3  the daemon does not answer")]
    Apply {
        /// The output of `settings show`, with your changes
        file: PathBuf,
        /// Only check the change, and show it
        #[arg(long)]
        dry_run: bool,
    },
    /// List the last versions of the cluster settings.
    #[command(after_help = "\
Example: haclusterd settings history -o wide

Exit codes:
  0  done
  3  the daemon does not answer")]
    History {
        /// Format: table, wide (with the changed lines) or json
        #[arg(short, long, value_enum, default_value_t, value_name = "FORMAT", hide_possible_values = true)]
        output: Output,
    },
    /// Undo the last change of the cluster settings on all nodes.
    #[command(after_help = "\
This makes a new version, so a second undo brings the change back. To go further
back, use --to.

Example: haclusterd settings undo

Exit codes:
  0  all alive members use the earlier settings
  1  refused, or not done within 30 s
  3  the daemon does not answer")]
    Undo {
        /// Go back to this version of `settings history` [default: the one before]
        #[arg(long, value_name = "VERSION")]
        to: Option<u64>,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

pub(super) fn vip(command: &VipCommand, paths: &Paths) -> u8 {
    let socket = &paths.socket;
    match command {
        VipCommand::List { output } => {
            ask::print_or_fail(ask::snapshot(socket, None).map(|snapshot| match output {
                Output::Json => print::json(&snapshot.vips),
                _ => status::vips(&snapshot, *output == Output::Wide, print::color()),
            }))
        }
        VipCommand::Add { addresses, name, no_preempt, preempt_delay, cloud, announce, force, dry_run } => {
            let of_first_vip = || Some(paths.load().ok()?.vips.first()?.announce);
            let detected = || cloud::detect().map(Announce::Cloud);
            let announce = cloud.or(*announce).or_else(of_first_vip).or_else(detected).unwrap_or_default();
            if !announce.is_routed()
                && let Err(reason) = check_addresses(addresses, paths, *force)
            {
                return fail(&reason);
            }
            let section =
                vip_section(name.as_deref(), addresses, !no_preempt, *preempt_delay) + &announce.to_toml();
            let request = SettingsRequest::Add { section };
            if *dry_run { ask::print_or_fail(try_change(request, socket)) } else { change(request, socket) }
        }
        VipCommand::Remove { name, confirmation } => confirmation
            .then(&format!("Remove {name} from all nodes, and reset its connections?"), || {
                change(SettingsRequest::Remove { name: name.clone() }, socket)
            }),
    }
}

/// Refuses an address that another host already uses, unless `force` is set. Warns if this cannot be found out, or if this
/// host is not in the subnet of the address.
fn check_addresses(addresses: &[IpNet], paths: &Paths, force: bool) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let (Ok(config), Ok(runtime)) = (paths.load(), runtime) else { return Ok(()) };
    // On the loopback interface, no other host can answer for the address.
    let Some(interface) = config.node.interface.filter(|name| name != "lo") else { return Ok(()) };
    // Addresses of nodes are left to the daemon, which refuses them with a better message.
    let members =
        control::snapshot(&paths.socket, ANSWER_TIMEOUT).map(|snapshot| snapshot.members).unwrap_or_default();
    let is_node = |addr: &IpAddr| members.iter().any(|member| member.address.ip() == *addr);
    let addrs = addresses.iter().map(IpNet::addr).filter(|addr| !is_node(addr));
    for addr in addrs {
        let Vicinity { in_use, near } = match runtime.block_on(checks::vicinity(addr, &interface)) {
            Ok(found) => found,
            Err(error) => {
                print::error(&format!("warning: cannot find out whether another host uses {addr}: {error}"));
                continue;
            }
        };
        if in_use && !force {
            return Err(format!(
                "a host already answers for {addr}: remove the address there, or add the VIP anyway with --force"
            ));
        }
        if !near {
            print::error(&format!(
                "warning: this host has no address in the subnet of {addr}: clients in other subnets need a route to it"
            ));
        }
    }
    Ok(())
}

pub(super) fn run(command: &Command, socket: &Path) -> u8 {
    match command {
        Command::Show => {
            ask::request_and_print(socket, &Request::Settings(SettingsRequest::Show), ANSWER_TIMEOUT)
        }
        Command::History { output } => {
            ask::print_or_fail(history(socket).map(|all| render_history(&all, *output)))
        }
        Command::Undo { to, confirmation } => undo(*to, confirmation, socket).unwrap_or_else(|code| code),
        Command::Apply { file, dry_run } => match read(file) {
            Ok(text) if *dry_run => ask::print_or_fail(try_change(SettingsRequest::Apply { text }, socket)),
            Ok(text) => change(SettingsRequest::Apply { text }, socket),
            Err(error) => fail(&format!("{}: {error}", file.display())),
        },
    }
}

/// Has the daemon check a change. Returns the lines that would change.
fn try_change(request: SettingsRequest, socket: &Path) -> Result<String, u8> {
    let old = ask::request_change(socket, &Request::Settings(SettingsRequest::Show), ANSWER_TIMEOUT)?;
    let new = ask::request_change(socket, &Request::DryRun(request), ANSWER_TIMEOUT)?;
    Ok(difference(&old, &new) + "dry run: the change is valid on this node, and was not made\n")
}

/// The changed lines, as `diff -u` shows them.
fn difference(old: &str, new: &str) -> String {
    let [old, new] = [old, new].map(|text| format!("{}\n", text.trim()));
    let text = similar::TextDiff::from_lines(&old, &new).unified_diff().context_radius(2).to_string();
    text.lines().map(|line| printable(line) + "\n").collect()
}

fn history(socket: &Path) -> Result<Vec<SettingsVersion>, u8> {
    ask::request(socket, &Request::History, ask::CHANGE_TIMEOUT, |response| match response {
        Response::History(all) => Some(all),
        _ => None,
    })
}

fn render_history(all: &[SettingsVersion], output: Output) -> String {
    if output == Output::Json {
        return print::json(&all);
    }
    if all.is_empty() {
        return "the cluster settings were never changed\n".into();
    }
    let row = |one: &SettingsVersion| {
        [&one.version.to_string(), &one.unix_ms.map(human::time).unwrap_or_default(), &one.by, &one.change]
            .map(Cell::from)
            .into()
    };
    let rows: Vec<Vec<Cell>> = [["VERSION", "TIME", "NODE", "CHANGE"].map(Cell::from).into()]
        .into_iter()
        .chain(all.iter().map(row))
        .collect();
    let mut text = table::render(&rows, false);
    for (old, new) in all.iter().zip(&all[1..]).filter(|_| output == Output::Wide) {
        text += &format!(
            "\nfrom version {} to {}:\n{}",
            old.version,
            new.version,
            difference(&old.text, &new.text)
        );
    }
    text
}

fn undo(to: Option<u64>, confirmation: &Confirmation, socket: &Path) -> Result<u8, u8> {
    let all = history(socket)?;
    let present = all.last().ok_or_else(|| fail(&"the cluster settings were never changed"))?;
    let to = to.unwrap_or(present.version.saturating_sub(1));
    let earlier = all.iter().find(|one| one.version == to);
    let earlier = earlier.ok_or_else(|| {
        fail(&format!("no node that answers has version {to}; see `haclusterd settings history`"))
    })?;
    print::text(&difference(&present.text, &earlier.text));
    Ok(confirmation.then(&format!("Go back to version {to} on all nodes?"), || {
        change(SettingsRequest::Undo { from: present.version, to, text: earlier.text.clone() }, socket)
    }))
}

/// Reads a file. Of a file that is too long, it reads one byte more than the maximum, so that the daemon refuses the text.
fn read(file: &Path) -> std::io::Result<String> {
    let mut text = String::new();
    File::open(file)?.take(MAX_TEXT as u64 + 1).read_to_string(&mut text)?;
    Ok(text)
}

/// Requests a change of the cluster settings, waits until all alive members use the new version, and returns the exit code.
fn change(request: SettingsRequest, socket: &Path) -> u8 {
    let text = match ask::request_change(socket, &Request::Settings(request), ask::CHANGE_TIMEOUT) {
        Ok(text) => text,
        Err(code) => return code,
    };
    let is_used_by_all = |snapshot: &Snapshot| {
        let mut alive = snapshot.members.iter().filter(|member| member.state == MemberState::Alive);
        alive.all(|member| member.settings_version == snapshot.cluster.settings_version)
    };
    match ask::wait_until(socket, "all alive members use the new settings", is_used_by_all, || ()) {
        Ok(Some(_)) => ask::succeed(&text),
        Ok(None) => fail(&format!(
            "{text} on this node, but not on all alive members after {} s: `haclusterd members` shows which ones, \
             and `haclusterd events` on those nodes shows why",
            ask::CHANGE_TIMEOUT.as_secs()
        )),
        Err(code) => code,
    }
}
