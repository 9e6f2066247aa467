//! `haclusterd init`: creates a cluster, with this host as its first node.

use super::{NodeArgs, Paths, bgp, fail, print};
use crate::config::file::write_config;
use crate::config::{Announce, Config, NewNode, Vip};
use crate::io::cloud;
use crate::io::identity::store::StateDir;
use crate::io::identity::{self, Identity, IdentityError, random};
use crate::io::state::{StateError, StoredCluster, keep_cluster};
use haclusterd_proto::document::{Document, Member, ProvenDocument};
use haclusterd_proto::{ClusterId, Role};
use ipnet::IpNet;
use std::fs;
use std::net::IpAddr;
use std::path::Path;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    node: NodeArgs,
    /// Balance these TCP ports of the VIPs among all nodes (80,443 if left out)
    #[arg(long, value_name = "PORT,...", requires = "vip", value_delimiter = ',')]
    #[arg(num_args = 0..=1, default_missing_value = "80,443")]
    balance: Vec<u16>,
    /// aws, azure, digitalocean, google, hetzner, oracle or none [default: detected]
    #[arg(long, value_name = "NAME", requires = "vip", value_parser = super::config_parser(Announce::parse_cloud))]
    cloud: Option<Announce>,
    /// Export the VIPs to this router, and print the configuration for FRR and BIRD
    #[arg(long, value_name = "ROUTER", conflicts_with_all = ["cloud", "balance"])]
    bgp: Vec<IpAddr>,
    /// With --bgp: the autonomous system of all nodes
    #[arg(long, value_name = "N", default_value_t = 65001, requires = "bgp")]
    bgp_as: u32,
}

pub(super) fn run(args: &Args, paths: &Paths) -> u8 {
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
            "this host runs on {cloud}, whose API will move the VIPs; docs/cloud.md lists the permissions\n"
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
    let configurations = bgp::configurations(&vips, &args.bgp, args.bgp_as)?;
    if args.node.vip.is_empty() && !args.node.use_config {
        return Ok(configurations);
    }
    Ok(init(&args.node, &[], Announce::Bgp, paths)? + "\n" + &configurations)
}

/// Creates the cluster and, without `--use-config`, the configuration file. Returns what to print.
pub(super) fn init(
    node: &NodeArgs,
    balance: &[u16],
    announce: Announce,
    paths: &Paths,
) -> Result<String, String> {
    let text = node
        .new_node(Vec::new())?
        .map(|node| NewNode { balance: balance.into(), announce, ..node }.to_toml(None));
    let config = match &text {
        Some(text) => Config::parse(text, &paths.config),
        None => Config::load(&paths.config, None),
    };
    let node = config.map_err(|error| error.to_string())?.node;
    identity::refuse_existing(&paths.state_dir).map_err(|error| error.to_string())?;
    if let Some(text) = &text {
        write_config(&paths.config, text)?;
    }
    let created = create_cluster(&paths.state_dir, &node.name, node.role);
    if created.is_err() && text.is_some() {
        let _ = fs::remove_file(&paths.config);
    }
    let cluster = created?;
    Ok(format!(
        "created cluster {cluster} with node {}\n{}\
         Start the daemon: systemctl start haclusterd\n\
         Then create a join token for each further node: haclusterd token create\n",
        node.name,
        super::new_node::describe(&node, paths)
    ))
}

/// Creates this node's identity, and the first cluster document, in which this node is the only member. Returns the first characters of the
/// cluster's ID.
pub(super) fn create_cluster(dir: &Path, name: &str, role: Role) -> Result<String, String> {
    let failed = |error: IdentityError| error.to_string();
    identity::refuse_existing(dir).map_err(failed)?;
    let identity = Identity::generate().map_err(failed)?;
    let state_id = u64::from_le_bytes(random());
    let member = Member { key: identity.public_key().clone(), name: name.into(), role, state_id };
    let cluster = ClusterId(random());
    let document = ProvenDocument::first(Document::first(cluster, member));
    let state = StateDir::lock(dir).map_err(|error| error.to_string())?;
    // The identity comes last: without it, the next attempt begins again.
    let stored = keep_cluster(&state, &StoredCluster::new(document, state_id));
    stored.map_err(|error: StateError| error.to_string())?;
    identity.save(&state).map_err(failed)?;
    Ok(cluster.to_string().chars().take(8).collect())
}
