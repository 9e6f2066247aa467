//! `haclusterd init`: creates a cluster, with this host as its first node.

use super::{bgp, new_node};
use crate::cli::change::{new_vip, one_writer};
use crate::cli::output::print;
use crate::cli::{NodeArgs, Paths, fail};
use crate::config::file::write_config;
use crate::config::{self, Announce, Config, NewNode, Vip};
use crate::io::cluster::identity::store::StateDir;
use crate::io::cluster::identity::{self, Identity, IdentityError, random};
use crate::io::cluster::state::applied::{self, Applied};
use crate::io::cluster::state::{StateError, StoredCluster, keep_cluster};
use crate::io::sys::local;
use crate::io::{checks, cloud};
use haclusterd_proto::document::{Change, Document, Member, ProvenDocument};
use haclusterd_proto::settings::{MAX_TEXT, Settings};
use haclusterd_proto::{ClusterId, Role};
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::IpAddr;
use std::path::Path;

const UNWATCHED_NGINX: &str = "note: nginx runs on this host, but without --nginx, its failure moves no VIP; \
    to add the check once the daemon runs: haclusterd settings watch-nginx\n";

#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Args {
    #[command(flatten)]
    node: NodeArgs,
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
}

pub(in crate::cli) fn run(args: &Args, paths: &Paths) -> u8 {
    args.node.warn_if_missing();
    match if args.bgp.is_empty() { init_without_bgp(args, paths) } else { init_with_bgp(args, paths) } {
        Ok(text) => {
            print::text(&text);
            0
        }
        Err(error) => fail(&error),
    }
}

fn init_without_bgp(args: &Args, paths: &Paths) -> Result<String, String> {
    let needs_cloud = !args.node.vip.is_empty() && args.node.interface.as_deref() != Some("lo");
    let detected = if needs_cloud && args.cloud.is_none() { cloud::detect() } else { None };
    let note = detected.map(|cloud| {
        format!(
            "this host runs on {cloud}, whose API will move the VIPs; docs/reference/cloud.md lists the permissions\n"
        )
    });
    let announce = args.cloud.or(detected.map(Announce::Cloud)).unwrap_or_default();
    Ok(note.unwrap_or_default() + &init(&args.node, &args.balance, announce, paths)?)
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
    Ok(init(&args.node, &[], Announce::Bgp, paths)? + "\n" + &configurations)
}

/// Creates the cluster and, without `--use-config`, the configuration file. Returns what to print.
pub(in crate::cli) fn init(
    node: &NodeArgs,
    balance: &[u16],
    announce: Announce,
    paths: &Paths,
) -> Result<String, String> {
    let new = node.new_node(Vec::new())?.map(|mut new| {
        new.by_subnet.retain(|_| !announce.is_routed());
        NewNode { balance: balance.into(), announce, ..new }
    });
    let mut text = match &new {
        Some(new) => new.to_toml(None),
        None => config::read(&paths.config).map_err(|error| error.to_string())?,
    };
    let mut config = Config::parse(&text, &paths.config).map_err(|error| error.to_string())?;
    config.find_interfaces(&local::networks().unwrap_or_default());
    new_node::refuse_used_host(paths, new.is_some())?;
    let settings = config.first_settings(&new.as_ref().map(NewNode::shared_check).unwrap_or_default());
    // Longer ones cannot be sent. Each node then uses its file.
    let settings = (settings.len() <= MAX_TEXT).then_some(settings);
    if let Some(new) = &new {
        text = new.to_toml_beside(None, settings.as_deref().unwrap_or_default());
        write_config(&paths.config, &text)?;
    }
    let Config { node, cluster, .. } = &config;
    let created = create_cluster(&paths.state_dir, &node.name, node.role, |document| {
        if let Some(settings) = settings {
            document.settings = Settings { version: 1, text: settings };
            document.changes[0].id = Change::settings_id(0);
        }
        // The node must be able to let the listed ones join.
        if cluster.managed_from.contains(&node.name) {
            document.managed_from.clone_from(&cluster.managed_from);
        }
    });
    if created.is_err() && new.is_some() {
        let _ = fs::remove_file(&paths.config);
    }
    let cluster = created?;
    note_applied(&text, &paths.state_dir)?;
    new_node::warn_if_fleeting(node);
    warn_of_vips(&config);
    let note = if new.is_some_and(|new| new.resets_connections()) { one_writer::RESETS } else { "" };
    let is_unwatched = node.role == Role::Member
        && config.service_checks().next().is_none()
        && checks::nginx_runs(&config.vips);
    let unwatched = if is_unwatched { UNWATCHED_NGINX } else { "" };
    Ok(format!(
        "created cluster {cluster} with node {}\n{}{note}{unwatched}\
         Start the daemon: systemctl start haclusterd\n\
         Then create a join token for each further node: haclusterd token create\n",
        node.name,
        new_node::describe(node, paths)
    ))
}

/// Notes the file of a new node, so that only later edits are proposed to the cluster.
pub(in crate::cli) fn note_applied(file: &str, dir: &Path) -> Result<(), String> {
    let applied = Applied::default().after(file);
    applied::store(dir, &applied).map_err(|error| format!("the node was created, but {error}"))
}

/// Warns of VIPs that are in another subnet, or that a host already has.
fn warn_of_vips(config: &Config) {
    let mut probed: BTreeMap<&str, BTreeSet<IpAddr>> = BTreeMap::new();
    for vip in &config.vips {
        // keepalived still has the address of a VIP that is also a virtual router.
        let is_router = config.routers.iter().any(|router| router.vip.id == vip.id);
        for address in &vip.addresses {
            let Some(on) = vip.link_of(address).filter(|name| *name != "lo") else { continue };
            new_vip::warn_of_subnets(&[address.net], on);
            if !is_router && new_vip::interface(&[address.net], Some(on)).as_deref() == Some(on) {
                probed.entry(on).or_default().insert(address.ip());
            }
        }
    }
    for ip in probed.into_iter().flat_map(|(on, addresses)| new_vip::in_use(addresses, on)) {
        print::error(&format!(
            "warning: a host already answers for {ip}. If it runs haclusterd, join its cluster instead: run `haclusterd \
             reset` here, and then the command that `haclusterd token create` prints there. Otherwise remove the address \
             there, or run `haclusterd reset` and choose a free one"
        ));
    }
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
    identity::refuse_existing(dir).map_err(failed)?;
    let identity = Identity::generate().map_err(failed)?;
    let state_id = u64::from_le_bytes(random());
    let member = Member { key: identity.public_key(), name: name.into(), role, state_id };
    let cluster = ClusterId(random());
    let mut document = Document::first(cluster, member);
    complete(&mut document);
    let document = ProvenDocument::first(document);
    let state = StateDir::lock(dir).map_err(|error| error.to_string())?;
    // The identity comes last: without it, the next attempt begins again.
    let stored = keep_cluster(&state, &StoredCluster::new(document, state_id));
    stored.map_err(|error: StateError| error.to_string())?;
    identity.save(&state).map_err(failed)?;
    Ok(cluster.to_string().chars().take(8).collect())
}
