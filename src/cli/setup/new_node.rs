//! The options of `init` and `join` that describe the new node, and their defaults.

use super::import;
use crate::cli::change::new_vip;
use crate::cli::config_parser;
use crate::cli::output::print;
use crate::config::{self, NewNode};
use crate::io::cluster::state::address::FoundAddress;
use crate::io::cluster::{identity, state};
use crate::io::sys::local;
use crate::io::sys::netlink::lifetimes::{self, Fleeting};
use clap::Args;
use haclusterd_proto::{Priority, Role};
use ipnet::IpNet;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

/// Only the default route leads to this address (RFC 5737).
const ANYWHERE: [u8; 4] = [192, 0, 2, 1];

/// The value of `--second-listen`. `None` stands for `none`.
#[derive(Debug, Clone, Copy)]
pub(in crate::cli) struct SecondListen(pub Option<SocketAddr>);

fn second_listen(text: &str) -> Result<SecondListen, config::Fault> {
    Ok(SecondListen(if text == "none" { None } else { Some(config::node_address(text)?) }))
}

/// Options of `init` and `join` that describe the new node.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct NodeArgs {
    /// VIP, or several addresses that move together; repeat for more VIPs
    #[arg(long, value_name = "IP/LEN[,...]")]
    pub vip: Vec<String>,
    /// Check this host's nginx, as `nginx -T` describes it
    #[arg(long)]
    pub nginx: bool,
    /// Name of this node: 1 to 63 of a-z, 0-9 and - [default: the host name]
    #[arg(long, value_parser = config_parser(config::name))]
    pub name: Option<String>,
    /// This host's own address, UDP [default: by the route to the member or VIP, port 7946]
    #[arg(long, value_name = "ADDR[:PORT]", value_parser = config_parser(config::node_address))]
    pub listen: Option<SocketAddr>,
    /// Its address on a second network, or none [default: on the VIP's network, unless --listen is on it]
    #[arg(long, value_name = "ADDR[:PORT]", value_parser = config_parser(second_listen))]
    pub second_listen: Option<SecondListen>,
    /// Network interface for the VIPs [default: the one with their subnet, or with that address]
    #[arg(long, value_name = "IF", value_parser = config_parser(config::interface))]
    pub interface: Option<String>,
    /// 1 to 254; the highest owns the VIPs
    #[arg(long, value_name = "N", default_value = "100", value_parser = config_parser(config::priority))]
    pub priority: Priority,
    /// member, or witness (votes, but never owns a VIP)
    #[arg(long, default_value = "member", value_parser = crate::cli::config_parser(str::parse::<Role>))]
    pub role: Role,
    /// Check the nginx whose process ID is in FILE
    #[arg(long, value_name = "FILE")]
    pub nginx_pid: Option<PathBuf>,
    /// Check nginx by requesting URL
    #[arg(long, value_name = "URL")]
    pub nginx_url: Option<String>,
    /// Check that HAProxy runs on this host, and let it bind the VIPs of other nodes
    #[arg(long)]
    pub haproxy: bool,
    /// Use the existing config file, for example from `import`
    #[arg(long, conflicts_with_all = ["name", "listen", "second_listen", "interface", "vip", "role", "nginx", "nginx_pid", "nginx_url", "haproxy"])]
    pub use_config: bool,
}

impl NodeArgs {
    /// Returns what to write into the new node's configuration file, or `None` with `--use-config`.
    pub(crate) fn new_node(&self, seeds: Vec<SocketAddr>) -> Result<Option<NewNode>, String> {
        if self.use_config {
            return Ok(None);
        }
        let name = self
            .name
            .clone()
            .or_else(import::node_name)
            .ok_or("this host's name cannot be the name of a node: add --name")?;
        let vips: Vec<IpAddr> = self.vips()?.iter().flatten().map(IpNet::addr).collect();
        let listen = match self.listen {
            Some(listen) => listen,
            None => SocketAddr::new(
                self.own_address(seeds.first().map(SocketAddr::ip), &vips)?,
                config::DEFAULT_PORT,
            ),
        };
        // The interface of the node is that of the first VIP.
        let groups = self.vips()?;
        let has_several = groups.len() > 1 && self.interface.is_none();
        let by_subnet = groups.iter().filter(|vip| has_several || new_vip::interface(vip, None).is_none());
        Ok(Some(NewNode {
            by_subnet: by_subnet.filter(|_| self.interface.as_deref() != Some("lo")).cloned().collect(),
            name,
            listen,
            second_listen: self.second_for(&vips, listen),
            role: self.role,
            priority: self.priority,
            interface: self.interface_for(vips, listen),
            vips: self.vips()?,
            balance: Vec::new(),
            ports: None,
            announce: config::Announce::Arp,
            nginx: self.nginx || self.nginx_pid.is_some() || self.nginx_url.is_some(),
            nginx_pid: self.nginx_pid.clone(),
            nginx_url: self.nginx_url.clone(),
            haproxy: self.haproxy,
            seeds,
        }))
    }

    /// The address from which this host reaches the member. Without a member, its address on the network of the VIPs.
    fn own_address(&self, member: Option<IpAddr>, vips: &[IpAddr]) -> Result<IpAddr, String> {
        let target = member.or(vips.first().copied()).unwrap_or(ANYWHERE.into());
        let on_interface = || {
            let interface = self
                .interface
                .clone()
                .or_else(|| local::interface_near(target))
                .filter(|_| member.is_none())?;
            address_on(&interface, target, vips).map(|net| net.addr())
        };
        let own = on_interface().or_else(|| local::source_to(target)).ok_or_else(|| {
            match member.or(vips.first().copied()) {
                Some(target) => format!(
                    "this host has no route to {target}: add one, or name this host's address with --listen"
                ),
                None => "this host has no default route: name its address with --listen".to_owned(),
            }
        })?;
        if lifetimes::fleeting().get(&own) != Some(&Fleeting::Temporary) {
            return Ok(own);
        }
        // The kernel prefers a temporary address as the source of packets.
        let lasting = local::interface_with(own).and_then(|name| {
            addresses_on(&name, vips)
                .into_iter()
                .filter(|net| net.addr().is_ipv6())
                .min_by_key(|net| !net.contains(&own))
        });
        lasting.map(|net| net.addr()).ok_or_else(|| {
            format!("{own} is a temporary address, and its interface has no other: add a fixed one, and name it with --listen")
        })
    }

    /// The second address: that of `--second-listen`, or this host's address on the network of a VIP if `listen` is on
    /// another one.
    pub(crate) fn second_for(&self, vips: &[IpAddr], listen: SocketAddr) -> Option<SocketAddr> {
        if let Some(SecondListen(chosen)) = self.second_listen {
            return chosen;
        }
        if listen.ip().is_loopback() {
            return None;
        }
        let first = local::interface_with(listen.ip());
        vips.iter().find_map(|vip| {
            let interface = local::interface_near(*vip).or_else(|| self.interface.clone())?;
            let own = address_on(&interface, *vip, vips)?;
            let is_other = interface != "lo" && first != Some(interface) && !own.contains(&listen.ip());
            is_other.then(|| SocketAddr::new(own.addr(), listen.port()))
        })
    }

    /// The interface for these VIPs. A witness needs none.
    pub(crate) fn interface_for(
        &self,
        vips: impl IntoIterator<Item = IpAddr>,
        listen: SocketAddr,
    ) -> Option<String> {
        let found = || {
            vips.into_iter().find_map(local::interface_near).or_else(|| local::interface_with(listen.ip()))
        };
        self.interface.clone().or_else(|| found().filter(|_| self.role == Role::Member))
    }

    /// The addresses of each `--vip`.
    pub(crate) fn vips(&self) -> Result<Vec<Vec<IpNet>>, String> {
        let addresses = |vip: &String| -> Result<Vec<IpNet>, String> {
            vip.split(',')
                .map(|address| config::vip_address(address.trim()).map_err(|fault| format!("--vip: {fault}")))
                .collect()
        };
        self.vip.iter().map(addresses).collect()
    }

    /// Lets the new node follow its address, unless an operator has chosen that. Warns of addresses that may change.
    pub(crate) fn note_address(&self, node: &config::Node, state_dir: &Path) {
        let found = FoundAddress::new(node.listen.ip(), &local::networks().unwrap_or_default());
        let follows =
            self.listen.is_none() && !self.use_config && found.is_some_and(|it| it.store(state_dir).is_ok());
        warn_if_fleeting(node, follows);
    }

    /// Returns the interface of `--interface` if this host does not have it.
    fn missing_interface(&self) -> Option<&String> {
        self.interface.as_ref().filter(|name| !Path::new("/sys/class/net").join(name.as_str()).exists())
    }

    /// Warns if this host does not have the interface or the address. Both may be added later, so this is not an error:
    /// the daemon would wait for them.
    pub(crate) fn warn_if_missing(&self) {
        if let Some(name) = self.missing_interface() {
            print::error(&format!(
                "warning: interface {name} does not exist: create it, or correct `interface` in the configuration"
            ));
        }
        let second = self.second_listen.and_then(|second| second.0);
        for (key, address) in [("listen", self.listen), ("second_listen", second)] {
            if let Some(ip) = address.map(|address| address.ip()).filter(|ip| !local::has_address(*ip)) {
                print::error(&format!(
                    "warning: {ip} is not assigned to this host: add it, or correct `{key}` in the configuration"
                ));
            }
        }
    }
}

/// This host's own address on the interface. Prefers IPv4, and then the subnet of `target`.
fn address_on(interface: &str, target: IpAddr, vips: &[IpAddr]) -> Option<IpNet> {
    addresses_on(interface, vips).into_iter().min_by_key(|net| (net.addr().is_ipv6(), !net.contains(&target)))
}

/// This host's addresses on the interface at which other nodes can reach it. Those with a lease come last.
pub(in crate::cli) fn addresses_on(interface: &str, vips: &[IpAddr]) -> Vec<IpNet> {
    let own = local::networks()
        .unwrap_or_default()
        .into_iter()
        .filter(|(name, _)| name == interface)
        .map(|(_, net)| net);
    let fleeting = lifetimes::fleeting();
    // keepalived may still have the VIP on this host.
    let is_usable = |ip: &IpAddr| !vips.contains(ip) && !ip.is_loopback() && !config::is_link_local(*ip);
    let mut own: Vec<IpNet> = own
        .filter(|net| is_usable(&net.addr()) && fleeting.get(&net.addr()) != Some(&Fleeting::Temporary))
        .collect();
    own.sort_by_key(|net| fleeting.contains_key(&net.addr()));
    own
}

/// `follows`: the node follows a change of `listen`.
fn warn_if_fleeting(node: &config::Node, follows: bool) {
    let fleeting = lifetimes::fleeting();
    for ip in [Some(node.listen), node.second_listen].into_iter().flatten().map(|address| address.ip()) {
        let (what, remedy) = match fleeting.get(&ip) {
            None => continue,
            Some(Fleeting::Leased) => {
                ("comes from DHCP", "reserve it for this host, or give the host a fixed address")
            }
            Some(Fleeting::Temporary) => {
                ("is a temporary address", "write a fixed address into the configuration")
            }
        };
        print::error(&if follows && ip == node.listen.ip() {
            format!("note: {ip} {what}; if it changes, this node follows")
        } else {
            format!("warning: {ip} {what}; if it changes, this node loses the cluster: {remedy}")
        });
    }
}

/// Fails if this user may not write or create the directory.
fn refuse_missing_permission(dir: &Path) -> Result<(), String> {
    use rustix::fs::{Access, AtFlags, CWD, accessat};
    use rustix::io::Errno;

    let mut results = dir.ancestors().map(|dir| accessat(CWD, dir, Access::WRITE_OK, AtFlags::EACCESS));
    if results.find(|result| *result != Err(Errno::NOENT)) == Some(Err(Errno::ACCESS)) {
        return Err(format!("this command needs root, because this user may not write {}", dir.display()));
    }
    Ok(())
}

/// Refuses a host that has files of a node, and says how to go on. `writes_config`: the command creates the configuration.
pub(in crate::cli) fn refuse_used_host(paths: &crate::cli::Paths, writes_config: bool) -> Result<(), String> {
    const RESET: &str = "run `haclusterd reset`, which keeps a copy, and then this command again";
    let dir = &paths.state_dir;
    refuse_missing_permission(dir)?;
    if writes_config && let Some(parent) = paths.config.parent() {
        refuse_missing_permission(parent)?;
    }
    if identity::refuse_existing(dir).is_err() {
        let members =
            state::load_cluster(dir).map(|cluster| cluster.newest.document.members).unwrap_or_default();
        let names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
        return Err(match names[..] {
            [] => format!("this host already has an identity in {}; to start over, {RESET}", dir.display()),
            [name] => format!(
                "this host already has an identity: it is {name}, the only node of its own cluster; only the first host \
                 runs `init`, and the others join it with the command that `haclusterd token create` prints there; to \
                 start over or to join, {RESET}"
            ),
            _ => format!(
                "this host already has an identity in the cluster of {}; to add a VIP, run `haclusterd vip add`; to leave \
                 that cluster and start over, {RESET}",
                names.join(", ")
            ),
        });
    }
    if writes_config && paths.config.symlink_metadata().is_ok() {
        return Err(format!(
            "{} already exists, and was not changed; to start over, {RESET}; to keep the file, replace the options that \
             describe the node by --use-config",
            paths.config.display()
        ));
    }
    state::refuse_left(dir).map_err(|error| error.to_string())
}

/// What `init` and `join` have chosen and written, for the operator to verify.
pub(in crate::cli) fn describe(node: &config::Node, paths: &crate::cli::Paths) -> String {
    let second = node.second_listen.map(|second| {
        format!(
            "  second address {second} (nodes talk over both networks: open this UDP port for them too)\n"
        )
    });
    format!(
        "  address        {}\n{}  interface      {}\n  configuration  {}\n  state          {}\n",
        node.listen,
        second.unwrap_or_default(),
        node.interface.as_deref().unwrap_or("-"),
        paths.config.display(),
        paths.state_dir.display()
    )
}
