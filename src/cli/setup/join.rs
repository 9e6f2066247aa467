//! `haclusterd join`: makes this host a member of a cluster.

mod search;

use super::existing::{self, Existing};
use super::{init, new_node};
use crate::cli::change::new_vip;
use crate::cli::output::{print, prompt};
use crate::cli::{FAILED, NodeArgs, Paths, config_parser};
use crate::config::file::{replace_config, set_node_key};
use crate::config::settings::edit::{self, Shared};
use crate::config::{self, Announce, Config, NewNode, Seed, Vip, key};
use crate::engine::membership;
use crate::io::cloud;
use crate::io::cluster::identity::store::StateDir;
use crate::io::cluster::join::peers::Peers;
use crate::io::cluster::join::{Joined, NodeRequest, join, token_file};
use crate::io::cluster::state;
use crate::io::sys::{command, local};
use haclusterd_proto::Role;
use haclusterd_proto::settings::Settings;
use haclusterd_proto::token::Token;
use search::Search;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

/// The largest cluster in docs/development/benchmarks/growth.md.
const MEASURED_NODES: usize = 30;

/// Maximum number of addresses, and of names, that a new node gets as seeds.
const MAX_SEEDS: usize = 8;

#[derive(Debug, Clone, clap::Args)]
#[command(group = clap::ArgGroup::new("waiting").args(["wait", "create_with"]).multiple(true))]
pub(in crate::cli) struct Args {
    /// Host names or addresses of any members of the cluster [default port: 7946]
    #[arg(required = true, value_name = "MEMBER[:PORT]", value_delimiter = ',')]
    #[arg(value_parser = config_parser(str::parse::<Seed>))]
    pub peers: Vec<Seed>,
    /// File with the token from `haclusterd token create`, or - for standard input
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<String>,
    /// Try again until this host is a member; on a member, succeed at once
    #[arg(long)]
    pub wait: bool,
    /// Stop waiting after this time [default: never]
    #[arg(long, value_name = "TIME", requires = "waiting", value_parser = config_parser(humantime::parse_duration))]
    pub timeout: Option<Duration>,
    /// Wait, and create the cluster if all of at least N hosts answer that they have none
    #[arg(long, value_name = "N", conflicts_with = "role", value_parser = config_parser(cluster_size))]
    pub create_with: Option<usize>,
    /// Answer the other hosts of --create-with, but only join
    #[arg(long, requires = "create_with")]
    pub never_create: bool,
    /// In a new cluster, remove members that are absent for this long [default: never]
    #[arg(long, value_name = "TIME", requires = "create_with", value_parser = config_parser(config::forget_after))]
    pub forget_after: Option<Duration>,
    /// In a new cluster, the cloud whose API moves the VIPs, or none [default: detected]
    #[arg(long, value_name = "NAME", requires = "create_with", value_parser = config_parser(Announce::parse_cloud))]
    pub cloud: Option<Announce>,
    /// Succeed without a change if this host already is such a member
    #[arg(long)]
    pub if_needed: bool,
    /// Then run the daemon, in the foreground
    #[arg(long)]
    pub run: bool,
    #[command(flatten)]
    pub node: NodeArgs,
}

impl Args {
    fn waits(&self) -> bool {
        self.wait || self.create_with.is_some()
    }
}

/// Parses the value of `--create-with`.
pub(super) fn cluster_size(text: &str) -> Result<usize, String> {
    use crate::io::cluster::join::peers::MAX_PEERS;
    let size = text.trim().parse().ok().filter(|size| (1..=MAX_PEERS).contains(size));
    size.ok_or_else(|| format!("expected a number of hosts from 1 to {MAX_PEERS}, got {text:?}"))
}

/// An exit code, and the message to print.
pub(in crate::cli) type Failure = (u8, String);

pub(in crate::cli) fn run(args: &Args, paths: &Paths) -> u8 {
    args.node.warn_if_missing();
    let is_restart = args.run && std::env::var_os(command::CONTINUES).is_some();
    if !is_restart && let Err((code, message)) = join_cluster(args, paths) {
        print::error(&message);
        return code;
    }
    if args.run {
        return crate::cli::run(crate::cli::RunArgs::default(), paths);
    }
    print::text(&format!("The daemon starts with: {}\n", crate::cli::unit::start_command()));
    0
}

/// Joins or creates the cluster, and writes the configuration. Does not start the daemon.
pub(in crate::cli) fn join_cluster(args: &Args, paths: &Paths) -> Result<(), Failure> {
    let failed = |message: String| (FAILED, message);
    if (args.waits() || args.if_needed)
        && let Some(node) = Existing::find(paths).map_err(failed)?
    {
        return repeat(node, args, paths).map_err(failed);
    }
    if is_unfinished(paths)
        && let Ok(Some(node)) = Existing::find(paths)
        && has_token(&node, args)
    {
        return repeat(node, args, paths).map_err(failed);
    }

    if args.waits() && !args.node.use_config {
        set_old_file_aside(&paths.config).map_err(failed)?;
    }
    // These need no network, so that a mistake does not use up the token.
    new_node::refuse_used_host(paths, !args.node.use_config).map_err(failed)?;
    refuse_full_disk(&paths.config).map_err(failed)?;
    let (joined, new_node) = Search::run(args, paths)?;
    finish(args, paths, &joined, new_node).map_err(failed)
}

/// Whether an earlier run may have ended before its last step.
fn is_unfinished(paths: &Paths) -> bool {
    let dir = &paths.state_dir;
    !paths.config.exists() || (state::applied::load(dir).is_none() && state::last_generation(dir) == 0)
}

/// Whether the command's token belongs to the node's cluster.
fn has_token(node: &Existing, args: &Args) -> bool {
    let token = token_file::read(args.token_file.as_deref());
    token.is_ok_and(|token| node.document.tokens.iter().any(|it| it.id == token.id))
}

/// Fails if the configuration file will find no room.
fn refuse_full_disk(config: &Path) -> Result<(), String> {
    let Some(dir) = config.ancestors().skip(1).find(|dir| dir.exists()) else { return Ok(()) };
    match StateDir::check_writable(dir) {
        Err(error) if error.is_full_disk() => Err(error.to_string()),
        _ => Ok(()),
    }
}

/// A boot script must also work on a host that has only lost its state directory.
fn set_old_file_aside(path: &Path) -> Result<(), String> {
    let file = config::read(path).ok().and_then(|text| config::settings::settle::parse(&text).ok());
    if file.is_some_and(|file| has_node_key(&file, key::node::TOKEN_FILE.name())) {
        let copy = state::set_aside(path, "old").map_err(|error| format!("{}: {error}", path.display()))?;
        print::error(&format!(
            "warning: this host has lost its key; its old configuration is now {}",
            copy.display()
        ));
    }
    Ok(())
}

/// The command on a host that has a node.
fn repeat(node: Existing, args: &Args, paths: &Paths) -> Result<(), String> {
    if is_unfinished(paths)
        && let Some(member) = node.document.member(node.identity.node)
    {
        let peers = Peers::look_up(&args.peers).addresses;
        let mut new_node = None;
        if !paths.config.exists() {
            let named = NodeArgs { name: Some(member.name.clone()), ..args.node.clone() };
            new_node = named.new_node(peers.clone())?;
        }
        let joined =
            Joined { identity: node.identity, document: node.document, peers, settings: String::new() };
        return finish(args, paths, &joined, new_node);
    }

    if !args.waits() {
        let config = node.fulfills(&args.node, paths)?;
        let mut known = config.node.seeds;
        known.extend(state::load_peers(&paths.state_dir).into_iter().map(|(_, address)| address));
        known.push(config.node.listen);

        let is_same = has_token(&node, args)
            || Peers::look_up(&args.peers).addresses.iter().any(|peer| known.contains(peer));
        existing::require("the cluster of these members", is_same)?;
    } else if let Ok(config) = paths.load() {
        warn_of_missing_vips(&args.node, &config);
    }
    print::text(&node.describe());
    Ok(())
}

/// Asks `peer` to add this node. Returns its answer, and the seeds for the next start.
pub(in crate::cli) fn ask_member(
    peer: SocketAddr,
    bind: SocketAddr,
    token: &Token,
    request: NodeRequest,
) -> Result<(Joined, Vec<SocketAddr>), Failure> {
    let listen = request.listen;
    let runtime = search::runtime()?;
    let joined =
        prompt::waiting(&format!("for {peer}"), || runtime.block_on(join(peer, bind, token, request)));
    let joined = joined.map_err(|error| (error.exit_code(), error.to_string()))?;
    let seeds = seeds(&joined, Some(listen));
    Ok((joined, seeds))
}

fn seeds(joined: &Joined, listen: Option<SocketAddr>) -> Vec<SocketAddr> {
    joined.peers.iter().copied().filter(|peer| Some(*peer) != listen).take(MAX_SEEDS).collect()
}

fn has_node_key(file: &toml_edit::DocumentMut, key: &str) -> bool {
    file.get("node").is_some_and(|node| node.get(key).is_some())
}

/// Adds what the node needs to find its cluster again, unless the file has it.
fn with_way_back(text: &str, seeds: &[SocketAddr], args: &Args, joined: &Joined) -> Result<String, String> {
    let mut file = config::settings::settle::parse(text)?;
    let mut seeds: toml_edit::Array = seeds.iter().map(ToString::to_string).collect();

    // Only where hosts come and go must a node find its cluster by name, and join again by itself.
    if args.create_with.is_some() || membership::forgets(&joined.document) {
        let names = args.peers.iter().filter(|peer| peer.address().is_none());
        seeds.extend(names.take(MAX_SEEDS).map(ToString::to_string));

        let path = args.token_file.as_ref().and_then(|path| std::path::absolute(path).ok());
        let key = key::node::TOKEN_FILE.name();
        if let Some(path) = path.filter(|path| path.is_file() && !has_node_key(&file, key)) {
            set_node_key(&mut file, key, &*path.to_string_lossy());
        }
    }

    if !has_node_key(&file, key::node::SEEDS.name()) {
        set_node_key(&mut file, key::node::SEEDS.name(), seeds);
    }
    Ok(file.to_string())
}

/// `[cluster]` and `[[vip]]` for the new node's file. Routes and rules stay in the cluster settings.
fn copy_for_file(config: &Config) -> String {
    let mut config = config.clone();
    for vip in &mut config.vips {
        vip.routes.clear();
        vip.rules.clear();
    }
    config.shared_toml()
}

/// Writes the configuration file, checks it, and prints the result.
fn finish(args: &Args, paths: &Paths, joined: &Joined, new_node: Option<NewNode>) -> Result<(), String> {
    let seeds = seeds(joined, new_node.as_ref().map(|node| node.listen));
    let settings = Some(&joined.document.settings).filter(|settings| settings.version > 0);
    let text = match new_node {
        Some(new_node) => {
            // The VIPs are known now, and may be on another network than the member. Any interface will do to read them.
            let draft = NewNode { interface: Some("eth0".into()), ..new_node.clone() };
            let draft = Config::parse_with(&draft.to_toml(Some(&joined.settings)), &paths.config, settings);
            // With cluster settings, the offer only says whether the operator works with files.
            let copy = draft.as_ref().ok().filter(|_| settings.is_some() && !joined.settings.is_empty());
            let shared = copy.map_or_else(|| joined.settings.clone(), copy_for_file);
            let vips: Vec<_> = draft.iter().flat_map(|config| &config.vips).flat_map(Vip::ips).collect();
            let second_listen = args.node.second_for(&vips, new_node.listen);
            let interface = args.node.interface_for(vips, new_node.listen);
            let text = NewNode { seeds: Vec::new(), interface, second_listen, ..new_node }
                .to_toml_beside(Some(&shared), &joined.document.settings.text);
            with_way_back(&text, &seeds, args, joined)?
        }
        None => {
            let text = config::read(&paths.config).map_err(|error| error.to_string())?;
            with_way_back(&text, &seeds, args, joined)?
        }
    };
    // The operator may have followed the advice below.
    if !config::read(&paths.config).is_ok_and(|present| present == text) {
        replace_config(&paths.config, &text).map_err(|error| {
            format!(
                "joined the cluster, but {error}\nCorrect that and repeat the command, or write this text to {} yourself:\n{text}",
                paths.config.display()
            )
        })?;
    }
    init::note_applied(&text, &paths.state_dir)
        .map_err(|error| format!("{error}; then repeat the command"))?;
    let mut config = Config::parse_with(&text, &paths.config, settings).map_err(|error| {
        format!(
            "joined the cluster, but the daemon cannot start before you correct the configuration:\n{error}"
        )
    })?;
    config.find_interfaces(&local::networks().unwrap_or_default());
    let differences = |settings: &Settings| {
        edit::differences(&Shared::of_file(&text, &paths.config).ok()?, &settings.text).ok()
    };
    let unused = settings
        .and_then(differences)
        .into_iter()
        .flatten()
        .map(|line| format!("{line}; the cluster settings apply"));
    for warning in cloud::missing(&config).into_iter().chain(config.lacks.clone()).chain(unused) {
        print::error(&format!("warning: {warning}"));
    }
    args.node.note_address(&config.node, &paths.state_dir);
    // Those that are placed by their subnet are in `lacks`.
    for vip in config.vips.iter().filter(|vip| config.node.role == Role::Member && !vip.is_placed_by_subnet())
    {
        for address in
            vip.addresses.iter().filter(|address| address.net.prefix_len() < address.net.max_prefix_len())
        {
            if let Some(on) = vip.link_of(address).filter(|name| *name != "lo") {
                new_vip::warn_of_subnets(&[address.net], on);
            }
        }
    }
    let nodes = joined.document.members.len();
    if nodes > MEASURED_NODES {
        print::error(&format!(
            "warning: the cluster has {nodes} nodes, but only {MEASURED_NODES} are measured; after a power failure, start them in groups"
        ));
    }
    if !args.node.vip.is_empty() && args.create_with.is_none() {
        print::error("warning: --vip was ignored, because the VIPs come from the cluster");
    } else {
        warn_of_missing_vips(&args.node, &config);
    }
    print::text(&format!(
        "{} joined cluster {}\n{}{}",
        joined.document.name_of(joined.identity.node),
        joined.document.cluster.to_string().chars().take(8).collect::<String>(),
        new_node::describe(&config.node, paths),
        describe_voters(joined, config.cluster.voters_max)
    ));
    Ok(())
}

/// With `--create-with`, `--vip` only counts on the host that creates the cluster.
fn warn_of_missing_vips(node: &NodeArgs, config: &Config) {
    for address in node.vips().unwrap_or_default().iter().flatten() {
        if !config.vips.iter().flat_map(Vip::ips).any(|ip| ip == address.addr()) {
            print::error(&format!(
                "warning: --vip {address} was ignored, because the cluster exists and lacks it; to add it: haclusterd vip add {address}"
            ));
        }
    }
}

/// The present voters, and what the new node changes about them.
fn describe_voters(joined: &Joined, voters_max: usize) -> String {
    let document = &joined.document;
    let mut names: Vec<String> = document.voters.voters.iter().map(|node| document.name_of(*node)).collect();
    names.sort_unstable();

    let change = match membership::displaced_voter(document, joined.identity.node, voters_max) {
        Some(voter) => format!("this witness takes the vote of {} once it runs", document.name_of(voter)),
        None if names.len() < voters_max => format!("the cluster adds running nodes up to {voters_max}"),
        None => "this node gets no vote".into(),
    };
    format!("voters: {}; {change}\n", names.join(", "))
}
