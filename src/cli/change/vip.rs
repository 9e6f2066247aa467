//! `haclusterd vip`: lists, adds, changes and removes VIPs in the cluster settings.

use super::settings::{Force, change, try_change};
use super::{new_vip, placement};
use crate::cli::output::print::{self, Output};
use crate::cli::output::prompt::Confirmation;
use crate::cli::show::status;
use crate::cli::{ANSWER_TIMEOUT, Paths, ask, complete, config_parser, fail};
use crate::config::{self, Announce, Config, Node, Placement, key, vip_section};
use crate::io::api::control;
use crate::io::cloud;
use crate::io::sys::netlink;
use clap::Subcommand;
use haclusterd_proto::Role;
use haclusterd_proto::control::{Request, Response, SettingsRequest};
use haclusterd_proto::settings::Settings;
use ipnet::IpNet;
use std::path::Path;
use std::time::Duration;

const INTERFACE: &str = "interface";

#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Preemption {
    /// Keep the VIP on a healthy owner, whatever its priority [default with --role]
    #[arg(long)]
    no_preempt: bool,
    /// Move the VIP to a node with higher priority, also with --role
    #[arg(long, conflicts_with = "no_preempt")]
    preempt: bool,
}

impl Preemption {
    /// The value of `preempt`. `None`: the options do not concern it. An old primary that boots may still claim its role, so
    /// a VIP with a role stays on its owner.
    fn value(&self, placement: &Placement) -> Option<bool> {
        (self.preempt || self.no_preempt || placement.role.is_some()).then_some(self.preempt)
    }
}

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum Command {
    /// List the VIPs, their owners, and their checks, roles and preferred nodes.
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
Example: haclusterd vip add 10.0.0.101/24 --name api --check haproxy --prefer lb2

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
        /// Network interface on all nodes [default: on each node, the one with the subnet]
        #[arg(long, value_name = "IF", value_parser = config_parser(config::interface))]
        interface: Option<String>,
        #[command(flatten)]
        preemption: Preemption,
        /// Delay before a move to a node with higher priority, for example 10s
        #[arg(long, value_name = "TIME", value_parser = config_parser(humantime::parse_duration), default_value = "0s")]
        preempt_delay: Duration,
        /// Cloud whose API moves the VIP, or none [default: like the first VIP]
        #[arg(long, value_name = "NAME", value_parser = config_parser(Announce::parse_cloud))]
        cloud: Option<Announce>,
        /// arp or bgp [default: like the first VIP]
        #[arg(long, value_name = "HOW", conflicts_with = "cloud", value_parser = config_parser(Announce::parse))]
        announce: Option<Announce>,
        #[command(flatten)]
        placement: placement::Args,
        /// Succeed without a change if the cluster already has such a VIP
        #[arg(long)]
        if_needed: bool,
        /// Continue even if a host already answers for an address, or the interface or a check is missing
        #[arg(long)]
        force: bool,
        /// Only check the change, and show it
        #[arg(long)]
        dry_run: bool,
    },
    /// Choose the checks, the role, the ports, the nodes or the interface of a VIP, on all nodes.
    #[command(
        group = clap::ArgGroup::new("change").required(true).multiple(true)
            .args(["checks", "no_checks", "role", "ports", "no_ports", "prefer", "only", "interface", "clear", "preempt", "no_preempt"]),
        after_help = "\
Each option replaces the VIP's key of that name; other keys stay. A VIP that gets
a role also gets finish = 0s, so connections to a previous owner are reset at once,
and preempt = false, so it stays on an owner that still has the role.

Example: haclusterd vip set api --check haproxy --prefer lb2,lb1

Exit codes:
  0  all alive members use the new settings
  1  refused, or not done within 30 s
  3  the daemon does not answer"
    )]
    Set {
        /// Name or address, as `haclusterd status` shows it
        #[arg(add = complete::vips())]
        name: String,
        #[command(flatten)]
        placement: placement::Args,
        #[command(flatten)]
        preemption: Preemption,
        /// Network interface on all nodes
        #[arg(long, value_name = "IF", value_parser = config_parser(config::interface))]
        interface: Option<String>,
        /// Go back to the default of these keys
        #[arg(long, value_name = "KEY,...", value_delimiter = ',')]
        #[arg(value_parser = [
            key::vip::CHECKS.name(), key::vip::ROLE.name(), key::vip::PORTS.name(), key::vip::PREFER.name(),
            key::vip::ONLY.name(), INTERFACE
        ])]
        clear: Vec<String>,
        /// Continue even if no member has a check, or the VIP would lose its owner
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

pub(in crate::cli) fn run(command: &Command, paths: &Paths) -> u8 {
    if !is_needless(command, paths) {
        let code = execute(command, paths);
        // Another host may have run the same script at the same time.
        if code != crate::cli::FAILED || !is_needless(command, paths) {
            return code;
        }
    }
    ask::succeed("unchanged: the cluster already has this VIP")
}

/// Whether the command is `add --if-needed`, and all that it names holds.
fn is_needless(command: &Command, paths: &Paths) -> bool {
    let Command::Add {
        if_needed: true,
        addresses,
        name,
        interface,
        preemption,
        preempt_delay,
        cloud,
        announce,
        placement,
        ..
    } = command
    else {
        return false;
    };
    let configs = [paths.load().ok(), with_newest_settings(paths)];
    let Some(vip) = configs.iter().flatten().find_map(|config| config.vip_with(addresses)) else {
        return false;
    };

    let keys = vip.placement.to_toml();
    name.as_ref().is_none_or(|name| *name == vip.name)
        && (interface.is_none() || *interface == vip.interface)
        && cloud.or(*announce).is_none_or(|announce| announce == vip.announce)
        && preemption.value(&Placement::default()).is_none_or(|preempt| preempt == vip.preempt)
        && (preempt_delay.is_zero() || *preempt_delay == vip.preempt_delay)
        && placement.placement().to_toml().lines().all(|line| keys.lines().any(|key| key == line))
}

/// The daemon acts by new settings before its disk has them (D5).
fn with_newest_settings(paths: &Paths) -> Option<Config> {
    let answer = control::ask(&paths.socket, &Request::Settings(SettingsRequest::Show), ANSWER_TIMEOUT);
    let Ok(Response::Done(text)) = answer else { return None };
    let text = config::settings::settle::Replacement::parse(&text, None).ok()?.into_text();
    Config::load(&paths.config, Some(&Settings { version: 1, text })).ok()
}

fn execute(command: &Command, paths: &Paths) -> u8 {
    let socket = &paths.socket;
    match command {
        Command::List { output } => {
            ask::print_or_fail(ask::snapshot(socket, None).map(|snapshot| match output {
                Output::Json => print::json(&snapshot.vips),
                _ => status::vips(&snapshot, *output == Output::Wide),
            }))
        }
        Command::Add {
            addresses,
            name,
            interface,
            preemption,
            preempt_delay,
            cloud,
            announce,
            placement,
            force,
            dry_run,
            if_needed: _,
        } => {
            let config = paths.load().ok();
            let of_first_vip = || Some(config.as_ref()?.vips.first()?.announce);
            let detected = || cloud::detect().map(Announce::Cloud);
            let announce = cloud.or(*announce).or_else(of_first_vip).or_else(detected).unwrap_or_default();
            let placement = placement.placement();
            let node = config.as_ref().map(|config| &config.node);
            let keys = match interface {
                Some(_) if announce.is_routed() => {
                    return fail(&"a VIP that a cloud or BGP moves is always on lo; remove --interface");
                }
                None if announce.is_routed() => Ok(announce.to_toml()),
                named => find_interface(addresses, named.as_deref(), &placement, node, socket, *force)
                    .map(|keys| keys + &announce.to_toml()),
            };
            let keys = match keys {
                Ok(keys) => keys,
                Err(code) => return code,
            };
            // A delay asks for preemption.
            let preempt = preemption.value(&placement).unwrap_or(true)
                || !preemption.no_preempt && !preempt_delay.is_zero();
            let mut section = vip_section(name.as_deref(), addresses, preempt, *preempt_delay)
                + &keys
                + &placement.to_toml();
            if preemption.preempt && placement.role.is_some() {
                section += &format!("{} = true\n", key::vip::PREEMPT.name());
            }
            place(SettingsRequest::Add { section }, &placement, (*force, *dry_run), socket)
        }
        Command::Set { name, placement, preemption, interface, clear, force, dry_run } => {
            let placement = placement.placement();
            let mut keys =
                placement.to_toml() + &interface.as_deref().map(interface_line).unwrap_or_default();
            keys.extend(
                preemption.value(&placement).map(|value| format!("{} = {value}\n", key::vip::PREEMPT.name())),
            );
            if let Some(key) = clear.iter().find(|key| keys.lines().any(|line| line.starts_with(*key))) {
                return fail(&format!("{key} cannot be both set and cleared; remove one of the options"));
            }
            if clear.iter().any(|key| key == INTERFACE) {
                keys += &find_line();
            }
            let clear = clear
                .iter()
                .cloned()
                .chain(interface.iter().map(|_| key::vip::FIND_INTERFACE.name().into()))
                .collect();
            let request = SettingsRequest::Set { name: name.clone(), keys, clear };
            place(request, &placement, (*force, *dry_run), socket)
        }
        Command::Remove { name, confirmation } => confirmation
            .then(&format!("Remove {name} from all nodes, and reset its connections?"), || {
                change(SettingsRequest::Remove { name: name.clone() }, Force::default(), socket)
            }),
    }
}

/// Makes a change that gives a VIP the keys in `placement`, and returns the exit code.
fn place(
    request: SettingsRequest,
    placement: &Placement,
    (force, dry_run): (bool, bool),
    socket: &Path,
) -> u8 {
    if let Err(code) = placement::find_checks(placement, force, socket) {
        return code;
    }
    if dry_run {
        return ask::print_or_fail(try_change(request, Force { force }, socket));
    }
    let code = change(request, Force { force }, socket);
    if code == 0 {
        placement::note_other_vips(placement, socket);
    }
    code
}

/// The line that names an interface for all nodes.
fn interface_line(name: &str) -> String {
    format!("{INTERFACE} = {}\n", toml::Value::from(name))
}

fn find_line() -> String {
    format!("{} = true\n", key::vip::FIND_INTERFACE.name())
}

/// Checks the addresses of a new VIP, and returns the keys that put it on the right interface. `named`: `--interface`.
/// `node`: this node, if its configuration can be read.
///
/// # Errors
/// Prints the reason and returns the exit code if a host already answers for an address, or if this node could own the VIP
/// but lacks the interface. With `force`, these are warnings.
fn find_interface(
    addresses: &[IpNet],
    named: Option<&str>,
    placement: &Placement,
    node: Option<&Node>,
    socket: &Path,
    force: bool,
) -> Result<String, u8> {
    let snapshot = ask::snapshot(socket, None)?;
    let node = node.filter(|node| node.role == Role::Member);
    let default = node.and_then(|node| node.interface.as_deref());
    // On the loopback interface, no other host can answer for the address.
    if named.or(default) == Some("lo") {
        return Ok(named.map(interface_line).unwrap_or_default());
    }

    let refuse = |text: String| {
        if !force {
            return Err(fail(&format!("{text}, or add the VIP anyway with --force")));
        }
        print::error(&format!("warning: {text}"));
        Ok(())
    };
    if let (Some(name), Some(node)) = (named, node)
        && placement.allows(&node.name)
        && netlink::index_of(name).is_none()
    {
        refuse(format!(
            "{} could not own the VIP: it has no interface {name}; correct --interface",
            node.name
        ))?;
    }

    let found = node.and_then(|_| new_vip::interface(addresses, default));
    let on = named.or(found.as_deref()).or(default).filter(|_| node.is_some());
    // Addresses of nodes are left to the daemon, which refuses them with a better message.
    let is_node = |ip: &_| snapshot.members.iter().any(|member| member.address.ip() == *ip);
    for ip in new_vip::in_use(addresses.iter().map(IpNet::addr).filter(|ip| !is_node(ip)).collect(), on) {
        refuse(format!("a host already answers for {ip}: remove the address there"))?;
    }
    if let Some(on) = on {
        new_vip::warn_of_subnets(addresses, on);
    }

    if let Some(name) = named {
        return Ok(interface_line(name));
    }
    // Nodes that do not find the subnet use the same name as this one.
    let other = found.filter(|found| Some(found.as_str()) != default);
    Ok(other.as_deref().map(interface_line).unwrap_or_default() + &find_line())
}
