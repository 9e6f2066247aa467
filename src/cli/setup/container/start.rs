//! The first start of a node in a container, at which it creates a cluster or joins one.
//!
//! The token only matters at the first start, and for a node that the cluster has forgotten. While a member is missing, the node looks
//! up `HACLUSTERD_JOIN` every 5 s, so containers find each other after all addresses have changed.

use super::TOKEN_DIRECTORY;
use super::environment::Environment;
use crate::cli::change::new_vip;
use crate::cli::output::print;
use crate::cli::setup::join::{self, Failure};
use crate::cli::setup::new_node::{self, SecondListen};
use crate::cli::setup::{import, init};
use crate::cli::{FAILED, NodeArgs, Paths};
use crate::config;
use crate::io::cluster::join::token_file;
use haclusterd_proto::{Priority, Role};
use std::net::{IpAddr, SocketAddr};

const DEFAULT_INTERFACE: &str = "eth0";

/// Creates a cluster, or joins the one in `HACLUSTERD_JOIN`. Uses the configuration file if there is one.
pub(super) fn create_or_join_cluster(
    environment: &Environment,
    nginx: bool,
    paths: &Paths,
) -> Result<(), Failure> {
    let failed = |message| (FAILED, message);
    let Some(name) = environment.name.clone().or_else(import::node_name) else {
        let message = "HACLUSTERD_NAME is missing, and this host's name cannot be used as the name of a node";
        return Err(failed(message.into()));
    };
    let has_file = paths.config.exists();
    let listen = if has_file { None } else { Some(listen_address(environment).map_err(failed)?) };
    let interface = environment.interface.clone().unwrap_or_else(|| DEFAULT_INTERFACE.into());
    let may_create = environment.join.is_none() || environment.create_with.is_some();
    let vips =
        environment.vips.iter().map(|vip| vip.iter().map(ToString::to_string).collect::<Vec<_>>().join(","));
    let node = NodeArgs {
        name: Some(name.clone()),
        listen,
        // A container's addresses can change at each start, and only `listen` follows them.
        second_listen: Some(SecondListen(None)),
        interface: Some(interface.clone()),
        vip: if may_create { vips.collect() } else { Vec::new() },
        priority: environment.priority.unwrap_or(Priority::DEFAULT),
        role: environment.role.unwrap_or(Role::Member),
        nginx,
        nginx_pid: None,
        nginx_url: None,
        haproxy: false,
        use_config: has_file,
    };
    if let Some(peers) = environment.join.clone() {
        let file = environment.token_file.clone().unwrap_or_else(|| format!("{TOKEN_DIRECTORY}/{name}"));
        let token_file = (!environment.has_token || environment.token_file.is_some()).then_some(file);
        let args = join::Args {
            peers,
            token_file,
            wait: true,
            timeout: None,
            create_with: environment.create_with,
            never_create: false,
            forget_after: environment.forget_after,
            cloud: Some(Default::default()),
            if_needed: false,
            run: false,
            node,
        };
        return join::join_cluster(&args, paths);
    }
    let has_no_vip = environment.vips.is_empty() && environment.router.is_none();
    if has_no_vip && !has_file && node.role == Role::Member {
        let message = "HACLUSTERD_VIP is missing: set it to the VIP, for example 10.0.0.100/24; or, to join a cluster, \
                       set HACLUSTERD_JOIN to the address of one of its nodes";
        return Err(failed(message.into()));
    }

    let mut places = std::collections::BTreeMap::new();
    places.insert(interface, environment.vips.iter().flatten().map(|net| net.addr()).collect::<Vec<_>>());
    if let Ok(config) = config::Config::load(&paths.config, None) {
        for vip in &config.vips {
            // The master of its virtual router may be a keepalived.
            if config.routers.iter().all(|router| router.vip.id != vip.id && router.part_of != Some(vip.id)) {
                places.entry(vip.interface.clone().unwrap_or_default()).or_default().extend(vip.ips());
            }
        }
    }
    for (interface, addresses) in places {
        if let Some(vip) = new_vip::in_use(addresses.into_iter().collect(), Some(&interface)).first() {
            wait_for_operator(*vip);
        }
    }

    // The file may be one that this node writes for others.
    let file = environment.token_file.as_deref().filter(|file| std::path::Path::new(file).exists());
    let token = (environment.has_token || file.is_some())
        .then(|| token_file::read(file))
        .transpose()
        .map_err(failed)?;
    let cluster = init::NewCluster { token, forget_after: environment.forget_after, ..Default::default() };
    init::init(&node, &cluster, paths).map(drop).map_err(failed)
}

/// Never returns: an automatic restart during a fault of the network would create a second cluster.
fn wait_for_operator(vip: IpAddr) -> ! {
    print::error(&format!(
        "another host answers for {vip}, so this container creates no cluster; if that host runs haclusterd, set \
         HACLUSTERD_JOIN to its address; otherwise, remove the VIP there, and restart this container"
    ));
    loop {
        std::thread::park();
    }
}

/// Returns the address on which the node listens: `HACLUSTERD_LISTEN`, or the first address of its interface, but no VIP. A VIP can
/// still be there after a crash.
pub(super) fn listen_address(environment: &Environment) -> Result<SocketAddr, String> {
    if environment.router.is_some() {
        return Ok(import::LOCAL_ONLY);
    }
    if let Some(listen) = environment.listen {
        return Ok(listen);
    }
    let interface = environment.interface.as_deref().unwrap_or(DEFAULT_INTERFACE);
    let vips: Vec<IpAddr> = environment.vips.iter().flatten().map(|net| net.addr()).collect();
    let own = new_node::addresses_on(interface, &vips).into_iter().map(|net| net.addr());
    let own = own.min_by_key(IpAddr::is_ipv6).ok_or_else(|| {
        format!(
            "interface {interface} does not exist or has no address: set HACLUSTERD_INTERFACE to one that \
             `ip address` shows"
        )
    })?;
    Ok(SocketAddr::new(own, config::DEFAULT_PORT))
}

/// Returns the addresses of this host, each with its interface. Leaves out IPv6 link-local addresses.
pub(super) fn addresses() -> Result<Vec<(String, IpAddr)>, String> {
    let all = crate::io::sys::local::addresses();
    let all = all.map_err(|error| format!("cannot list this host's addresses: {error}"))?;
    let is_link_local = |ip: &IpAddr| matches!(ip, IpAddr::V6(v6) if v6.is_unicast_link_local());
    Ok(all.into_iter().filter(|(_, ip)| !is_link_local(ip)).collect())
}
