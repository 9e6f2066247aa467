//! `haclusterd migrate`: makes the daemon that runs a keepalived.conf a member of a cluster, or undoes that. The daemon takes
//! the further steps itself: see [`migration`].

mod finish;
mod plan;
mod settings;
mod site;
mod unit;

use super::{import, init, join};
use crate::cli::change::token;
use crate::cli::output::{print, prompt};
use crate::cli::{ANSWER_TIMEOUT, LEAVE_TIMEOUT, Paths, ask, fail};
use crate::config::Seed;
use crate::config::keepalived::Tolerated;
use crate::config::key::vip::{ADDRESSES, CHECKS, PREEMPT, PREEMPT_DELAY};
use crate::config::settings::edit;
use crate::config::{self, Config, Membership, Source, Vip};
use crate::daemon::keepalived::migration::{self, Running};
use crate::engine::time::Timers;
use crate::io::api::control;
use crate::io::cluster::join::{NodeRequest, peers, token_file};
use crate::io::cluster::state::address::FoundAddress;
use crate::io::cluster::state::finished::Finished;
use crate::io::sys::local;
use haclusterd_proto::Role;
use haclusterd_proto::control::{MemberState, Request, Snapshot, TokenRequest};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How long the daemon may take for a step.
const STEP_TIMEOUT: Duration = Duration::from_secs(15);
const TOKEN_TTL: Duration = Duration::from_secs(3600);
const OTHER_TIMERS: &str =
    "For other timers, go back, and add an option such as --profile lan (lease 500ms).\n\n";
/// A step can take this many leases longer than [`STEP_TIMEOUT`].
const LEASES_PER_STEP: u32 = 8;

/// Move hosts that run a keepalived.conf from VRRP to a cluster.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Run it on one host first. It prints the command for the others. VRRP decides until
all have joined. The keepalived.conf stays the configuration until --finish, which
you run on one host at a time.

Example: haclusterd migrate --hosts 2

Exit codes:
  0  done
  1  failed
  3  the daemon does not answer")]
pub(in crate::cli) struct Args {
    /// On the other hosts: a host that has already migrated [default port: 7946]
    #[arg(value_name = "MEMBER[:PORT]", value_parser = crate::cli::config_parser(str::parse::<Seed>))]
    member: Option<Seed>,
    /// File with the token for MEMBER, or - for standard input
    #[arg(long, value_name = "FILE", requires = "member")]
    token_file: Option<String>,
    /// Number of hosts in the VRRP group; required with multicast [default: by unicast_peer]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(2..=64))]
    hosts: Option<u8>,
    /// Name of this node [default: the host name]
    #[arg(long, value_parser = crate::cli::config_parser(config::name))]
    name: Option<String>,
    /// This host's own address, UDP [default: on the first instance's interface, port 7946]
    #[arg(long, value_name = "ADDR[:PORT]", value_parser = crate::cli::config_parser(config::node_address))]
    listen: Option<SocketAddr>,
    /// On the first host: timers of this profile [default: a lease of 3 × advert_int]
    #[arg(long, value_name = "NAME", conflicts_with_all = ["member", "undo"])]
    #[arg(value_parser = clap::builder::PossibleValuesParser::new(config::profiles().map(|(name, _)| name)))]
    profile: Option<String>,
    /// Leave the cluster. All hosts then use VRRP again
    #[arg(long, conflicts_with_all = ["member", "hosts", "name", "listen"])]
    undo: bool,
    /// Make this host an ordinary node, with a haclusterd.toml
    #[arg(long, conflicts_with_all = ["member", "hosts", "name", "listen", "profile", "undo"])]
    finish: bool,
    /// Only list what --finish would change, and print the file
    #[arg(long, requires = "finish")]
    dry_run: bool,
    #[command(flatten)]
    confirmation: prompt::Confirmation,
}

pub(in crate::cli) fn run(args: &Args, paths: &Paths) -> u8 {
    if args.finish {
        return ask::print_or_fail(finish::run(args, paths));
    }
    if Finished::load(&paths.state_dir).is_some() {
        return fail(
            &"this host has finished its migration; to add a host, run `haclusterd token create`; to go back, see docs/guide/from-keepalived.md",
        );
    }

    let result = ask::snapshot(&paths.socket, None).and_then(|before| {
        let running = Running::load(&paths.socket).ok_or_else(|| {
            fail(&"the daemon runs no keepalived.conf: install haclusterd-keepalived, or see docs/guide/from-keepalived.md")
        })?;
        match (args.undo, running.state_dir == migration::directory(&running.state_dir)) {
            (true, true) => undo(&running, &before, &paths.socket),
            (true, false) => Ok("this host uses VRRP alone; there is nothing to undo\n".into()),
            (false, true) => correct(args, &paths.socket).and_then(|()| next_step(&paths.socket)),
            (false, false) => migrate(args, &running, &before, &paths.socket),
        }
    });
    ask::print_or_fail(result)
}

/// The configuration source and the state directory of the daemon, if it has migrated.
pub(in crate::cli) fn member(socket: &Path) -> Option<(Source, PathBuf)> {
    let Running { path, id, name, state_dir, .. } = Running::load(socket)?;
    migration::as_member(&path, &id, &import::node(name, import::LOCAL_ONLY), &state_dir).ok()?
}

/// The keepalived.conf that the daemon runs, alone or as a member.
pub(in crate::cli) fn running_source(socket: &Path) -> Option<Source> {
    if let Some((source, _)) = member(socket) {
        return Some(source);
    }

    let Running { path, id, name, .. } = Running::load(socket)?;
    let node = import::node(name, import::LOCAL_ONLY);
    Some(Source::Keepalived { path, id, node, tolerated: Tolerated::default() })
}

/// The stored membership, and its directory.
fn membership(socket: &Path) -> Option<(Membership, PathBuf)> {
    let (Source::Migrated { membership, .. }, dir) = member(socket)? else { return None };
    Some((membership, dir))
}

fn migrate(args: &Args, running: &Running, before: &Snapshot, socket: &Path) -> Result<String, u8> {
    if !running.state_dir.ends_with(migration::ALONE) {
        return Err(fail(&"a member needs a writable state directory: provide one, and restart the daemon"));
    }

    let dir = migration::directory(&running.state_dir);
    // Only an attempt that has failed can have left a node there. Without one, it may have the key of an unfinished join.
    if !crate::io::cluster::state::is_unused(&dir) {
        let _ = std::fs::remove_dir_all(&dir);
    }
    become_member(args, running, &dir).map_err(|error| fail(&error))?;
    if wait(socket, "the daemon is a member", |now| now.cluster.id != before.cluster.id).is_none() {
        return Err(fail(&"the daemon has not become a member yet; its log says why"));
    }
    next_step(socket)
}

/// Creates or joins the cluster. All that can be checked before is.
fn become_member(args: &Args, running: &Running, dir: &Path) -> Result<(), String> {
    let name = args.name.clone().unwrap_or_else(|| running.name.clone());
    let (path, id, node) =
        (running.path.clone(), running.id.clone(), import::node(name.clone(), import::LOCAL_ONLY));
    let parse = |source: Source| source.parse("", None).map_err(|error| error.to_string());
    let (alone, known) = parse(Source::Keepalived {
        path: path.clone(),
        id: id.clone(),
        node: node.clone(),
        tolerated: Tolerated::default(),
    })?;
    let peer =
        args.member.as_ref().map(peers::addresses_of).transpose()?.and_then(|all| all.into_iter().next());
    let listen =
        args.listen.or_else(|| own_address(&alone, peer)).ok_or("name this host's address with --listen")?;
    let peers = alone
        .routers
        .iter()
        .map(|router| router.peers.iter().filter(|peer| !local::has_address(peer.addr)).count());
    let hosts = args.hosts.map_or(1 + peers.max().unwrap_or(0).max(1), usize::from);
    let mut membership = Membership { listen, seeds: Vec::new(), hosts, is_complete: false, timers: None };
    let (config, warnings) = parse(Source::Migrated {
        path,
        id,
        node,
        tolerated: Tolerated::default(),
        membership: membership.clone(),
    })?;
    site::check(&config)?;
    site::check_addresses(&config)?;
    warnings
        .into_iter()
        .filter(|warning| !known.contains(warning))
        .chain(site::warnings(&config))
        .for_each(|warning| print::error(&format!("warning: {warning}")));
    if config.vips.is_empty() {
        return Err("no instance can become a VIP of a cluster; nothing has changed".into());
    }
    if args.hosts.is_none() {
        site::check_hosts_are_listed(&config)?;
    }
    check_listen(listen)?;
    // Another program may use the port.
    std::net::UdpSocket::bind(listen)
        .map_err(|error| format!("cannot listen on {listen}: {error}; choose another with --listen"))?;
    if let Some(peer) = peer {
        let token = token_file::read(args.token_file.as_deref())?;
        let request = NodeRequest { name, role: Role::Member, listen, state_dir: dir.into() };
        let (joined, seeds) = join::ask_member(peer, SocketAddr::new(listen.ip(), 0), &token, request)
            .map_err(|(_, error)| error)?;
        membership.seeds = seeds;
        membership.timers = config::cluster_and_vips(&joined.settings, dir).ok().map(|(it, _)| it.timers);
        warn_of_differences(&config, &joined.settings);
    } else {
        init::create_cluster(dir, &name, Role::Member, |_| ())?;
        let profile = config::profiles().find(|(name, _)| Some(*name) == args.profile.as_deref());
        membership.timers = Some(profile.map_or_else(|| site::timers(&config), |(_, timers)| timers));
    }

    print::text(&site::describe(membership.timers.unwrap_or(config.cluster.timers)));
    if peer.is_none() {
        print::text(OTHER_TIMERS);
    }

    let found = FoundAddress::new(listen.ip(), &local::networks().unwrap_or_default());
    if let Some(found) = found.filter(|_| args.listen.is_none()) {
        found.store(dir).map_err(|error| error.to_string())?;
    }
    migration::store(dir, &membership)
}

/// This host's address for the cluster: the one that leads to the member, or one on the first instance's interface.
fn own_address(config: &Config, member: Option<SocketAddr>) -> Option<SocketAddr> {
    let vips: Vec<IpAddr> = config.all_vips().flat_map(Vip::all).map(config::Address::ip).collect();
    let first = config.routers.first()?;
    let is_usable = |ip: &IpAddr| !vips.contains(ip) && !config::is_link_local(*ip);
    let addresses =
        local::addresses().ok()?.into_iter().filter(|(name, _)| Some(name) == first.vip.interface.as_ref());
    let to_member = member.and_then(|member| local::source_to(member.ip()));
    let own = to_member.into_iter().chain(first.source).chain(addresses.map(|(_, ip)| ip)).find(is_usable)?;
    Some(SocketAddr::new(own, config::DEFAULT_PORT))
}

/// `theirs`: the shared tables of the other host.
fn warn_of_differences(config: &Config, theirs: &str) {
    let [Ok(own), Ok(theirs)] = [&config.shared_toml(), theirs].map(edit::Shared::of_settings) else {
        return;
    };
    let mut all = edit::compare(&own, &theirs, ["in this file", "on the other host"]);
    all.extend(edit::compare(&theirs, &own, ["on the other host", "here"]));
    let must_agree = [ADDRESSES.name(), CHECKS.name(), PREEMPT.name(), PREEMPT_DELAY.name()];
    for (key, line) in all {
        if key.is_some_and(|key| must_agree.contains(&key.as_str())) {
            print::error(&format!("warning: {line}"));
        }
    }
}

fn check_listen(listen: SocketAddr) -> Result<(), String> {
    let ip = listen.ip();
    if ip.is_loopback() || local::has_address(ip) {
        return Ok(());
    }
    Err(format!("--listen: this host does not have {ip}; see `ip address`"))
}

/// Corrects the number of hosts or the address on a member.
fn correct(args: &Args, socket: &Path) -> Result<(), u8> {
    let Some((old, dir)) = membership(socket) else { return Ok(()) };
    let profile = config::profiles().find(|(name, _)| Some(*name) == args.profile.as_deref());
    if profile.is_some_and(|(_, timers)| Some(timers) != old.timers) {
        return Err(fail(
            &"this cluster already has its timers; you can change them after `haclusterd migrate --finish`",
        ));
    }

    let hosts = args.hosts.map_or(old.hosts, usize::from);
    let listen = args.listen.unwrap_or(old.listen);
    if listen != old.listen {
        check_listen(listen).map_err(|error| fail(&error))?;
    }

    let new = Membership { hosts, listen, ..old.clone() };
    if new != old {
        migration::store(&dir, &new).map_err(|error| fail(&error))?;
    }
    if hosts != old.hosts {
        print::text(&format!("On each other member, also run: haclusterd migrate --hosts {hosts}\n"));
    }
    wait(socket, "the daemon uses that address", |now| {
        now.members.iter().any(|it| it.is_self && it.address == listen)
    })
    .map(drop)
    .ok_or_else(|| fail(&"the daemon does not use that address yet; its log says why"))
}

/// Says how far the migration is, and what to run next.
fn next_step(socket: &Path) -> Result<String, u8> {
    let (Membership { listen, hosts, .. }, dir) =
        membership(socket).ok_or_else(|| fail(&"cannot read the state directory: run this as root"))?;
    let document =
        crate::io::cluster::state::load_cluster(&dir).map_err(|error| fail(&error))?.newest.document;
    let missing =
        hosts.saturating_sub(document.members.iter().filter(|member| member.role == Role::Member).count());
    if missing > 0 {
        let uses = u32::try_from(missing).unwrap_or(1);
        let token = token::request(
            socket,
            TokenRequest::Create { ttl_s: TOKEN_TTL.as_secs(), uses, node: None, role: Role::Member },
        )?;
        let sudo = crate::cli::output::sudo::prefix();
        return Ok(format!(
            "This host is in the cluster. VRRP decides until all {hosts} hosts are. Within an hour, run this on each other one:\n\n\
             echo {token} | {sudo}haclusterd migrate {listen} --hosts {hosts} --token-file -\n\n\
             To go back: haclusterd migrate --undo\n"
        ));
    }
    let done = wait(socket, "the cluster elects the owners", |_| {
        membership(socket).is_some_and(|(now, _)| now.is_complete)
    });
    let snapshot = done.ok_or_else(|| {
        fail(&"all hosts have joined, but VRRP still decides; see `haclusterd status`. The keepalived.conf of all hosts must have the \
               same addresses, tracked checks, nopreempt and preempt_delay; the last two need state BACKUP on all. After a reload with these, the migration ends by itself")
    })?;
    let witness = match snapshot.cluster.voters.len() {
        ..3 => {
            "With two hosts, a split network can still give two owners. Add a third: haclusterd token create --role witness\n"
        }
        _ => "",
    };
    Ok(format!(
        "All {hosts} hosts are in the cluster, which now elects the owners.\n{witness}For alerts and cluster settings, run on each host: haclusterd migrate --finish\nTo go back: haclusterd migrate --undo\n"
    ))
}

fn undo(running: &Running, before: &Snapshot, socket: &Path) -> Result<String, u8> {
    let Running { path, id, name, .. } = running;
    let node = import::node(name.clone(), import::LOCAL_ONLY);
    // The daemon will start again with this file.
    config::keepalived::load(path, id, &node, &Tolerated::default()).map_err(|error| fail(&error))?;
    let others = before.members.iter().filter(|member| !member.is_self && member.role == Role::Member);
    let others: Vec<_> = others.filter(|member| member.state != MemberState::Left).collect();
    if let Some(name) =
        others.iter().find(|member| member.state != MemberState::Alive).map(|member| &member.name)
    {
        return Err(fail(&format!(
            "{name} would not learn that VRRP decides again, and become a second owner: start it first. If it is gone for good: haclusterd remove {name}"
        )));
    }
    // Only a connected member reports whether it runs a keepalived.conf.
    let mut known = others.iter().filter(|member| member.level.is_some());
    let unfinished = &before.cluster.keepalived_nodes;
    if let Some(other) = known.find(|member| !unfinished.is_empty() && !unfinished.contains(&member.name)) {
        return Err(fail(&format!(
            "{} runs no keepalived.conf, so it must go back first: see docs/guide/from-keepalived.md",
            other.name
        )));
    }
    if !others.is_empty() {
        ask::request_change(socket, &Request::Leave, LEAVE_TIMEOUT)?;
    } else {
        migration::end(&running.state_dir)
            .map_err(|error| fail(&format!("{}: {error}", running.state_dir.display())))?;
    }
    wait(socket, "the daemon uses VRRP", |now| now.cluster.id != before.cluster.id)
        .ok_or_else(|| fail(&"the daemon has not returned to VRRP yet; its log says why"))?;
    Ok("This host has left the cluster, and all hosts use VRRP again.\n".into())
}

/// Waits for a state of the daemon, which may start again meanwhile. `None`: that takes too long.
fn wait(socket: &Path, what: &str, is_done: impl Fn(&Snapshot) -> bool) -> Option<Snapshot> {
    let timers = membership(socket).and_then(|(membership, _)| membership.timers);
    let limit = Instant::now()
        + STEP_TIMEOUT
        + timers.map_or(Duration::ZERO, |Timers { lease, .. }| lease * LEASES_PER_STEP);
    prompt::waiting(&format!("until {what}"), || {
        while Instant::now() < limit {
            if let Some(snapshot) = control::snapshot(socket, ANSWER_TIMEOUT).ok().filter(&is_done) {
                return Some(snapshot);
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        None
    })
}
