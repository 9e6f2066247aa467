//! The options of `init` and `join` that describe the new node, and their defaults.

use super::{config_parser, import, print};
use crate::config::{self, NewNode};
use crate::io::local;
use clap::Args;
use haclusterd_proto::{Priority, Role};
use ipnet::IpNet;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

/// Only the default route leads to this address (RFC 5737).
const ANYWHERE: [u8; 4] = [192, 0, 2, 1];

/// Options of `init` and `join` that describe the new node.
#[derive(Debug, Clone, Args)]
pub(super) struct NodeArgs {
    /// Name of this node: 1 to 63 of a-z, 0-9 and - [default: the host name]
    #[arg(long, value_parser = config_parser(config::name))]
    pub name: Option<String>,
    /// This host's own address, UDP [default: by the route to the member or VIP, port 7946]
    #[arg(long, value_name = "ADDR[:PORT]", value_parser = config_parser(config::node_address))]
    pub listen: Option<SocketAddr>,
    /// Network interface for the VIPs [default: the one with their subnet, or with that address]
    #[arg(long, value_name = "IF", value_parser = config_parser(config::interface))]
    pub interface: Option<String>,
    /// VIP, or several addresses that move together; repeat for more VIPs
    #[arg(long, value_name = "IP/LEN[,...]")]
    pub vip: Vec<String>,
    /// 1 to 254; the highest owns the VIPs
    #[arg(long, value_name = "N", default_value = "100", value_parser = config_parser(config::priority))]
    pub priority: Priority,
    /// member, or witness (votes, but never owns a VIP)
    #[arg(long, default_value = "member")]
    pub role: Role,
    /// Check this host's nginx, as `nginx -T` describes it
    #[arg(long)]
    pub nginx: bool,
    /// Check the nginx whose process ID is in FILE
    #[arg(long, value_name = "FILE")]
    pub nginx_pid: Option<PathBuf>,
    /// Check nginx by requesting URL
    #[arg(long, value_name = "URL")]
    pub nginx_url: Option<String>,
    /// Use the existing config file, for example from `import`
    #[arg(long, conflicts_with_all = ["name", "listen", "interface", "vip", "role", "nginx", "nginx_pid", "nginx_url"])]
    pub use_config: bool,
}

impl NodeArgs {
    /// Returns what to write into the new node's configuration file, or `None` with `--use-config`.
    pub fn new_node(&self, seeds: Vec<SocketAddr>) -> Result<Option<NewNode>, String> {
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
        Ok(Some(NewNode {
            name,
            listen,
            role: self.role,
            priority: self.priority,
            interface: self.interface_for(vips, listen),
            vips: self.vips()?,
            balance: Vec::new(),
            announce: config::Announce::Arp,
            nginx: self.nginx || self.nginx_pid.is_some() || self.nginx_url.is_some(),
            nginx_pid: self.nginx_pid.clone(),
            nginx_url: self.nginx_url.clone(),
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
            let own = local::networks()
                .ok()?
                .into_iter()
                .filter(|(name, _)| *name == interface)
                .map(|(_, net)| net);
            // keepalived may still have the VIP on this host.
            let is_usable = |ip: &IpAddr| {
                !vips.contains(ip)
                    && !ip.is_loopback()
                    && !matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local())
            };
            let usable = own.filter(|net| is_usable(&net.addr()));
            usable.min_by_key(|net| (net.addr().is_ipv6(), !net.contains(&target))).map(|net| net.addr())
        };
        on_interface().or_else(|| local::source_to(target)).ok_or_else(|| {
            match member.or(vips.first().copied()) {
                Some(target) => format!(
                    "this host has no route to {target}: add one, or name this host's address with --listen"
                ),
                None => "this host has no default route: name its address with --listen".into(),
            }
        })
    }

    /// The interface for these VIPs. A witness needs none.
    pub fn interface_for(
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
    pub fn vips(&self) -> Result<Vec<Vec<IpNet>>, String> {
        let addresses = |vip: &String| -> Result<Vec<IpNet>, String> {
            vip.split(',')
                .map(|address| config::vip_address(address.trim()).map_err(|fault| format!("--vip: {fault}")))
                .collect()
        };
        self.vip.iter().map(addresses).collect()
    }

    /// Returns the interface of `--interface` if this host does not have it.
    pub fn missing_interface(&self) -> Option<&String> {
        self.interface.as_ref().filter(|name| !Path::new("/sys/class/net").join(name.as_str()).exists())
    }

    /// Warns if this host does not have the interface or the address. Both may be added later, so this is not an error:
    /// the daemon would wait for them.
    pub fn warn_if_missing(&self) {
        if let Some(name) = self.missing_interface() {
            print::error(&format!(
                "warning: interface {name} does not exist: create it, or correct `interface` in the configuration"
            ));
        }
        if let Some(listen) = self.listen.filter(|listen| !local::has_address(listen.ip())) {
            let ip = listen.ip();
            print::error(&format!(
                "warning: {ip} is not assigned to this host: add it, or correct `listen` in the configuration"
            ));
        }
    }
}

/// What `init` and `join` have chosen and written, for the operator to verify.
pub(super) fn describe(node: &config::Node, paths: &super::Paths) -> String {
    format!(
        "  address        {}\n  interface      {}\n  configuration  {}\n  state          {}\n",
        node.listen,
        node.interface.as_deref().unwrap_or("-"),
        paths.config.display(),
        paths.state_dir.display()
    )
}
