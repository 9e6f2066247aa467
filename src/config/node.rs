//! `[node]`: its values, and how they are read.

use super::Seed;
use super::error::{Fault, Problems};
use super::key;
use super::parse::section::Section;
use haclusterd_proto::{Priority, Role};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

const MAX_SEEDS: usize = 16;

/// `[node]`: what applies to this node only.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    pub name: String,
    pub listen: SocketAddr,
    /// This host's address on another network. Nodes that both have one talk over both networks.
    pub second_listen: Option<SocketAddr>,
    pub role: Role,
    pub priority: Priority,
    /// Interface of VIPs that name none themselves.
    pub interface: Option<String>,
    /// Addresses to contact, besides those already known.
    pub seeds: Vec<SocketAddr>,
    /// The seeds that must be looked up.
    pub seed_names: Vec<Seed>,
    /// File with the token with which this node joins again if the cluster has forgotten it.
    pub token_file: Option<PathBuf>,
    /// The DSCP of packets to other nodes.
    pub dscp: u8,
    /// For how long a notify program holds the next one back. `None`: until it ends.
    pub notify_wait: Option<std::time::Duration>,
    /// Run the threads that renew leases with real-time priority, before other work on this host.
    pub realtime: bool,
    /// Report the connections of owned VIPs to their next owner, and store the reports of other owners.
    pub track_connections: bool,
    /// File with the API token for Hetzner Cloud or DigitalOcean.
    pub cloud_token_file: PathBuf,
}

pub(super) fn read(section: &mut Section<'_>, problems: &mut Problems<'_>) -> Option<Node> {
    let name = section.require(problems, key::node::NAME);
    let listen = section.require(problems, key::node::LISTEN);
    let second_listen = section.read(problems, key::node::SECOND_LISTEN);
    if let Some((first, second)) = listen.zip(second_listen)
        && first.ip() == second.ip()
    {
        let remedy = "use this host's address on another network, or remove the key";
        let fault = Fault::new(format!("{} is also node.listen", first.ip()), remedy);
        section.report(problems, key::node::SECOND_LISTEN, fault);
    }
    let role = section.get(problems, key::node::ROLE);
    let priority = section.get(problems, key::node::PRIORITY);
    let interface = section.read(problems, key::node::INTERFACE);
    let seeds = section.read(problems, key::node::SEEDS).unwrap_or_default();
    if seeds.len() > MAX_SEEDS {
        let fault = Fault::new(format!("{} seeds", seeds.len()), format!("the maximum is {MAX_SEEDS}"));
        section.report(problems, key::node::SEEDS, fault);
    }
    let token_file = section.read(problems, key::node::TOKEN_FILE);
    let notify_wait = section.read(problems, key::node::NOTIFY_WAIT);
    let dscp = section.get(problems, key::node::DSCP);
    let realtime = section.get(problems, key::node::REALTIME);
    let track_connections = section.get(problems, key::node::TRACK_CONNECTIONS);
    let cloud_token_file = section.get(problems, key::node::CLOUD_TOKEN_FILE);
    section.report_unknown_keys(problems);
    Some(Node {
        name: name?,
        listen: listen?,
        second_listen,
        role,
        priority,
        interface,
        seeds: seeds.iter().filter_map(Seed::address).collect(),
        seed_names: seeds.into_iter().filter(|seed| seed.address().is_none()).collect(),
        token_file,
        dscp,
        notify_wait,
        realtime,
        track_connections,
        cloud_token_file,
    })
}

/// A node that fits all settings: no VIP can have its address, and a witness needs no interface.
pub(super) fn any_node() -> Node {
    Node {
        name: String::new(),
        listen: (Ipv4Addr::UNSPECIFIED, 0).into(),
        second_listen: None,
        role: Role::Witness,
        priority: Priority::DEFAULT,
        interface: None,
        seeds: Vec::new(),
        seed_names: Vec::new(),
        token_file: None,
        dscp: 0,
        notify_wait: None,
        realtime: false,
        track_connections: false,
        cloud_token_file: PathBuf::new(),
    }
}
