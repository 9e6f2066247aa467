//! `haclusterd init`: creates a cluster, with this host as its first node.

use super::existing::{self, Existing};
use super::{bgp, new_node};
use crate::cli::change::{new_vip, placement};
use crate::cli::output::print;
use crate::cli::{NodeArgs, Paths, fail};
use crate::config::file::write_config;
use crate::config::{self, Announce, Config, NewNode, Vip};
use crate::engine::membership;
use crate::io::api::events;
use crate::io::checks::WebProxies;
use crate::io::cloud;
use crate::io::cluster::identity::store::StateDir;
use crate::io::cluster::identity::{self, Identity, IdentityError, random};
use crate::io::cluster::join::token_file;
use crate::io::cluster::state::applied::{self, Applied};
use crate::io::cluster::state::{self, StateError, StoredCluster, keep_cluster};
use crate::io::sys::clock;
use crate::io::sys::local;
use haclusterd_proto::document::{Change, Document, Member, ProvenDocument};
use haclusterd_proto::settings::{MAX_TEXT, Settings};
use haclusterd_proto::token::{NEVER, Token, TokenRecord, UNLIMITED};
use haclusterd_proto::{ClusterId, Role};
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

#[derive(Debug, clap::Args)]
#[command(mut_group("port_options", |group| group.requires("vip")))]
pub(in crate::cli) struct Args {
    #[command(flatten)]
    node: NodeArgs,
    /// Add no check [default: check the nginx or HAProxy that listens on port 80 or 443]
    #[arg(long, conflicts_with_all = ["nginx", "nginx_pid", "nginx_url", "haproxy", "use_config"])]
    no_checks: bool,
    #[command(flatten)]
    ports: placement::Ports,
    /// Balance these TCP ports of the VIPs among all nodes (80,443 if left out)
    #[arg(long, value_name = "PORT,...", requires = "vip", value_delimiter = ',')]
    #[arg(num_args = 0..=1, default_missing_value = "80,443")]
    balance: Vec<u16>,
    /// aws, azure, digitalocean, google, hetzner, oracle or none [default: detected]
    #[arg(long, value_name = "NAME", requires = "vip", value_parser = crate::cli::config_parser(Announce::parse_cloud))]
    cloud: Option<Announce>,
    /// Export the VIPs to this router, and print the configuration for FRR and BIRD
    #[arg(long, value_name = "ROUTER", conflicts_with_all = ["cloud", "balance"])]
    bgp: Vec<IpAddr>,
    /// With --bgp: the autonomous system of all nodes
    #[arg(long, value_name = "N", default_value_t = 65001, requires = "bgp")]
    bgp_as: u32,
    /// With --bgp: also use BFD, which the routers must have enabled
    #[arg(long, requires = "bgp")]
    bgp_bfd: bool,
    /// Remove members that are absent for this long, for example 10m. With this option, two hosts need each other for a majority [default: never]
    #[arg(long, value_name = "TIME", value_parser = crate::cli::config_parser(config::forget_after))]
    forget_after: Option<Duration>,
    /// Let any number of hosts join with this token from `haclusterd token generate`
    #[arg(long, value_name = "FILE")]
    token_file: Option<String>,
    /// Succeed without a change if this host already has such a node
    #[arg(long)]
    if_needed: bool,
    /// Continue even if a host already answers for an address
    #[arg(long)]
    force: bool,
}

/// What a new cluster gets, besides its first node's options.
#[derive(Default)]
pub(in crate::cli) struct NewCluster {
    pub balance: Vec<u16>,
    pub ports: Option<BTreeSet<u16>>,
    pub announce: Announce,
    pub forget_after: Option<Duration>,
    /// Members can join with it until it is revoked.
    pub token: Option<Token>,
    /// The number of hosts that it is meant to have. `None`: unknown.
    pub size: Option<usize>,
}

impl Args {
    fn cluster(&self, announce: Announce) -> Result<NewCluster, String> {
        let token = self.token_file.as_deref().map(|file| token_file::read(Some(file))).transpose()?;
        Ok(NewCluster {
            balance: self.balance.clone(),
            ports: self.ports.key(),
            announce,
            forget_after: self.forget_after,
            token,
            size: None,
        })
    }
}

pub(in crate::cli) fn run(args: &Args, paths: &Paths) -> u8 {
    args.node.warn_if_missing();
    match init_if_needed(args, paths) {
        Ok(text) => {
            print::text(&text);
            0
        }
        Err(error) => fail(&error),
    }
}

fn init_if_needed(args: &Args, paths: &Paths) -> Result<String, String> {
    if args.if_needed
        && let Some(node) = Existing::find(paths)?
    {
        let config = node.fulfills(&args.node, paths)?;
        for vip in existing::vips(&args.node, &config)? {
            existing::require("--cloud", args.cloud.is_none_or(|cloud| cloud == vip.announce))?;
            existing::require("--bgp", args.bgp.is_empty() || vip.announce == Announce::Bgp)?;
            existing::require(
                "--ports",
                args.ports.key().is_none() || args.ports.key() == vip.placement.ports,
            )?;
            existing::require("--balance", args.balance.iter().all(|port| vip.balance.contains(port)))?;
        }
        let forgets = args.forget_after.is_none() || args.forget_after == config.cluster.forget_after;
        existing::require("--forget-after", forgets)?;
        // The first run was interrupted before its last step.
        if !has_daemon_run(&paths.state_dir) && applied::load(&paths.state_dir).is_none() {
            note_applied(&config::read(&paths.config).map_err(|error| error.to_string())?, &paths.state_dir)?;
        }
        return Ok(node.describe());
    }

    if !args.bgp.is_empty() {
        return init_with_bgp(args, paths);
    }
    let (announce, note) = choose_cloud(args.cloud, &args.node);
    Ok(note + &init_by_options(args, announce, paths)?)
}

/// How the VIPs move, and a note if a cloud was detected. `chosen`: the value of `--cloud`.
pub(super) fn choose_cloud(chosen: Option<Announce>, node: &NodeArgs) -> (Announce, String) {
    let needs_cloud = !node.vip.is_empty() && node.interface.as_deref() != Some("lo");
    let detected = if needs_cloud && chosen.is_none() { cloud::detect() } else { None };
    let note = detected.map(|cloud| {
        format!(
            "this host runs on {cloud}, whose API will move the VIPs; docs/reference/cloud.md lists the permissions\n"
        )
    });
    (chosen.or(detected.map(Announce::Cloud)).unwrap_or_default(), note.unwrap_or_default())
}

/// Without `--vip`, creates nothing, and returns the configurations for the VIPs that this node already has.
fn init_with_bgp(args: &Args, paths: &Paths) -> Result<String, String> {
    let mut vips: Vec<IpAddr> = args.node.vips()?.iter().flatten().map(IpNet::addr).collect();
    if args.node.vip.is_empty() && paths.config.exists() {
        let config = paths.load().map_err(|error| error.to_string())?;
        vips.extend(config.vips.iter().filter(|vip| vip.announce == Announce::Bgp).flat_map(Vip::ips));
    }
    if vips.is_empty() {
        return Err("--bgp needs --vip, or a configured [[vip]] with announce = \"bgp\"".into());
    }
    let configurations = bgp::configurations(&vips, &args.bgp, args.bgp_as, args.bgp_bfd)?;
    if args.node.vip.is_empty() && !args.node.use_config {
        return Ok(configurations);
    }
    Ok(init_by_options(args, Announce::Bgp, paths)? + "\n" + &configurations)
}

/// Gives a member with VIPs and without a check those of the proxies on its web ports. Returns what to print.
fn add_checks(new: &mut NewNode) -> String {
    if new.nginx || new.haproxy || new.vips.is_empty() || new.role != Role::Member {
        return String::new();
    }

    let vips: Vec<IpAddr> = new.vips.iter().flatten().map(IpNet::addr).collect();
    WebProxies { nginx: new.nginx, haproxy: new.haproxy } = WebProxies::find(&vips);
    let names = match (new.nginx, new.haproxy) {
        (true, true) => "nginx and HAProxy",
        (true, false) => "nginx",
        (false, true) => "HAProxy",
        (false, false) => return String::new(),
    };
    format!("found {names} on port 80 or 443, which all nodes will check\n")
}

/// Like [`init`], but first looks for proxies to check, and asks the network whether the VIPs are free.
fn init_by_options(args: &Args, announce: Announce, paths: &Paths) -> Result<String, String> {
    let mut new = args.node.new_node(Vec::new())?;
    let found = match &mut new {
        Some(new) if !args.no_checks => add_checks(new),
        _ => String::new(),
    };
    let draft = Draft::new(new, &args.cluster(announce)?, paths)?;
    let replaces_file = args.if_needed && draft.was_interrupted(paths);
    new_node::refuse_used_host(paths, draft.new.is_some() && !replaces_file)?;

    for ip in addresses_in_use(&draft.config) {
        // With a file from `import`, keepalived may still have the VIP.
        if !args.force && !args.node.use_config {
            return Err(format!(
                "a host already answers for {ip}; if it runs haclusterd, join its cluster instead, with the command that \
                 `haclusterd token create` prints there; otherwise choose a free address, remove the address there, or \
                 add --force; nothing has changed"
            ));
        }
        print::error(&format!(
            "warning: a host already answers for {ip}; remove the address there before you start the daemon; if that host \
             runs haclusterd, run `haclusterd reset` here, and join its cluster instead"
        ));
    }
    for ip in args.node.vips()?.iter().flatten().map(IpNet::addr) {
        if let Some(name) = local::interface_with(ip).filter(|name| name != "lo") {
            print::error(&format!(
                "warning: {ip} is already assigned to {name}; remove it from this host's network configuration"
            ));
        }
    }
    if replaces_file {
        fs::remove_file(&paths.config)
            .map_err(|error| format!("cannot replace {}: {error}", paths.config.display()))?;
    }
    Ok(found + &create(draft, &args.node, paths)?)
}

/// A cluster that has passed all checks, but is not stored yet.
pub(super) struct Draft {
    /// `None`: the node uses an existing file.
    new: Option<NewNode>,
    file: String,
    config: Config,
    /// `None`: they are too long to be sent, so each node uses its file.
    settings: Option<String>,
    token: Option<TokenRecord>,
    size: Option<usize>,
}

impl Draft {
    pub(crate) fn new(new: Option<NewNode>, cluster: &NewCluster, paths: &Paths) -> Result<Draft, String> {
        if cluster.token.as_ref().is_some_and(|token| !token.looks_random()) {
            return Err("this token is easy to guess; make one with `haclusterd token generate`".into());
        }
        let now = clock::wall().unsigned_abs();
        let token =
            cluster.token.as_ref().map(|it| TokenRecord::new(it, now, NEVER, UNLIMITED, None, Role::Member));

        let new = new.map(|mut new| {
            new.by_subnet.retain(|_| !cluster.announce.is_routed());
            NewNode {
                balance: cluster.balance.clone(),
                ports: cluster.ports.clone(),
                announce: cluster.announce,
                ..new
            }
        });
        let mut file = match &new {
            Some(new) => new.to_toml(None),
            None => config::read(&paths.config).map_err(|error| error.to_string())?,
        };
        let mut config = Config::parse(&file, &paths.config).map_err(|error| error.to_string())?;
        config.refuse_new_sharing(None)?;
        config.find_interfaces(&local::networks().unwrap_or_default());
        if cluster.forget_after.is_some() && !config.cluster.managed_from.is_empty() {
            return Err(
                "--forget-after could remove all nodes of cluster.managed_from; remove one of the two".into(),
            );
        }
        config.cluster.forget_after = cluster.forget_after.or(config.cluster.forget_after);
        // Any two of three voters may share a zone.
        let names_voters_max = || {
            let file = config::settings::settle::parse(&file).unwrap_or_default();
            file.get("cluster")
                .is_some_and(|table| table.get(config::key::cluster::VOTERS_MAX.name()).is_some())
        };
        if cluster.size >= Some(5) && (new.is_some() || !names_voters_max()) {
            config.cluster.voters_max = 5;
        }

        let settings = config.first_settings(&new.as_ref().map(NewNode::shared_check).unwrap_or_default());
        let settings = (settings.len() <= MAX_TEXT).then_some(settings);
        if let Some(new) = &new {
            file = new.to_toml_beside(None, settings.as_deref().unwrap_or_default());
        }
        Ok(Draft { new, file, config, settings, token, size: cluster.size })
    }

    /// Whether the host has this draft's file or the start of it, but no node has run with it. So nothing is lost with that file.
    fn was_interrupted(&self, paths: &Paths) -> bool {
        self.new.is_some()
            && !has_daemon_run(&paths.state_dir)
            && !paths.config.is_symlink()
            && fs::read(&paths.config).is_ok_and(|text| self.file.as_bytes().starts_with(&text))
    }

    /// Writes the state directory. Returns the first characters of the cluster's ID.
    pub(crate) fn store(&self, dir: &Path) -> Result<String, String> {
        let Config { node, cluster, .. } = &self.config;
        create_cluster(dir, &node.name, node.role, |document| {
            if let Some(text) = self.settings.clone() {
                document.settings = Settings { version: 1, text };
                document.changes[0].id = Change::settings_id(0);
            }
            // The node must be able to let the listed ones join.
            if cluster.managed_from.contains(&node.name) {
                document.managed_from.clone_from(&cluster.managed_from);
            }
            document.tokens.extend(self.token.clone());
            if cluster.forget_after.is_some() {
                membership::set_intended_size(document, self.size.unwrap_or(1));
            }
            if let Some(size) = self.size {
                membership::expect_members(document, size.try_into().unwrap_or(u8::MAX));
            }
        })
    }
}

/// Creates the cluster and, without `--use-config`, the configuration file. Returns what to print.
pub(in crate::cli) fn init(args: &NodeArgs, cluster: &NewCluster, paths: &Paths) -> Result<String, String> {
    let draft = Draft::new(args.new_node(Vec::new())?, cluster, paths)?;
    new_node::refuse_used_host(paths, draft.new.is_some())?;
    create(draft, args, paths)
}

/// Whether a daemon has used the state directory. Its events stay when the node leaves.
fn has_daemon_run(dir: &Path) -> bool {
    state::last_generation(dir) > 0 || events::exist(dir)
}

/// Writes all files of the node. After an error, the host has neither a node nor a new configuration file.
fn write(draft: &Draft, args: &NodeArgs, paths: &Paths) -> Result<String, String> {
    let dir = &paths.state_dir;
    if draft.new.is_some() {
        write_config(&paths.config, &draft.file)?;
    }
    // Once the identity exists, `--if-needed` no longer knows whether the address was found or chosen.
    args.note_address(&draft.config.node, dir);
    let mut created = draft.store(dir);
    if created.is_ok()
        && let Err(error) = applied::store(dir, &Applied::default().after(&draft.file))
    {
        let _ = state::retire(dir);
        created = Err(error.to_string());
    }

    // An identity is that of another command, which has run at the same time.
    if created.is_err() && draft.new.is_some() && identity::refuse_existing(dir).is_ok() {
        let _ = fs::remove_file(&paths.config);
    }
    created
}

fn create(draft: Draft, args: &NodeArgs, paths: &Paths) -> Result<String, String> {
    let cluster = write(&draft, args, paths)?;
    let config = draft.config;
    let node = &config.node;
    warn_of_subnets(&config);
    let notes = [super::docker::note(&config), super::other_ports::note(&config)];
    let notes: String = notes.iter().flatten().map(|note| format!("note: {note}\n")).collect();
    Ok(format!(
        "created cluster {cluster} with node {}\n{}{}{notes}\
         Start the daemon: {}\n\
         Then create a join token for each further node: haclusterd token create\n",
        node.name,
        describe_service(&config),
        new_node::describe(node, paths),
        crate::cli::unit::start_command()
    ))
}

/// The lines about the VIPs and the checks.
fn describe_service(config: &Config) -> String {
    const MAX_SHOWN: usize = 8;
    let line = |label: &str, mut names: Vec<String>, if_empty: &str| {
        if names.len() > MAX_SHOWN {
            let more = names.drain(MAX_SHOWN..).count();
            names.push(format!("and {more} more"));
        }
        format!("  {label:<14} {}\n", if names.is_empty() { if_empty.into() } else { names.join(", ") })
    };

    let vips = config.all_vips().flat_map(Vip::all).map(|address| address.net.to_string());
    let checks = config.checks.iter().map(|check| check.name.clone());
    line("VIP", vips.collect(), "none; to add one: haclusterd vip add ADDRESS/LENGTH")
        + &line("check", checks.collect(), "none")
}

/// Notes the file of a new node, so that only later edits are proposed to the cluster.
pub(in crate::cli) fn note_applied(file: &str, dir: &Path) -> Result<(), String> {
    let applied = Applied::default().after(file);
    applied::store(dir, &applied).map_err(|error| format!("the node was created, but {error}"))
}

fn warn_of_subnets(config: &Config) {
    for vip in &config.vips {
        for address in &vip.addresses {
            if let Some(on) = vip.link_of(address).filter(|name| *name != "lo") {
                new_vip::warn_of_subnets(&[address.net], on);
            }
        }
    }
}

/// The addresses of the VIPs that another host has. This one may have them, as a real server or until the daemon starts.
fn addresses_in_use(config: &Config) -> BTreeSet<IpAddr> {
    let mut by_interface: BTreeMap<Option<&str>, BTreeSet<IpAddr>> = BTreeMap::new();
    for vip in &config.vips {
        // keepalived still has the address of a VIP that is also a virtual router.
        if config.routers.iter().any(|router| router.vip.id == vip.id) {
            continue;
        }
        for address in vip.addresses.iter().filter(|address| vip.link_of(address) != Some("lo")) {
            by_interface.entry(vip.link_of(address)).or_default().insert(address.ip());
        }
    }
    by_interface.into_iter().flat_map(|(on, addresses)| new_vip::used_by_others(addresses, on)).collect()
}

/// Creates this node's identity, and the first cluster document, in which this node is the only member. Returns the first characters of the
/// cluster's ID. `complete` adds the rest of the document.
pub(in crate::cli) fn create_cluster(
    dir: &Path,
    name: &str,
    role: Role,
    complete: impl FnOnce(&mut Document),
) -> Result<String, String> {
    let failed = |error: IdentityError| error.to_string();
    let state = StateDir::lock(dir).map_err(|error| error.to_string())?;
    identity::refuse_existing(dir).map_err(failed)?;
    let identity = Identity::generate().map_err(failed)?;
    let state_id = u64::from_le_bytes(random());
    let member = Member { key: identity.public_key(), name: name.into(), role, state_id };
    let cluster = ClusterId(random());
    let mut document = Document::first(cluster, member);
    complete(&mut document);
    let document = ProvenDocument::first(document);
    // The identity comes last: without it, the next attempt begins again.
    let stored = keep_cluster(&state, &StoredCluster::new(document, state_id));
    stored.map_err(|error: StateError| error.to_string())?;
    identity.save(&state).map_err(failed)?;
    Ok(cluster.to_string().chars().take(8).collect())
}
