//! The configuration file: TOML text in, a [`Config`] with only valid values out.
//!
//! Code that uses a [`Config`] does not check its values again. If the file has mistakes, parsing it returns a [`ConfigError`]
//! that lists each of them with file, line, key and correction.

mod announce;
mod check;
mod digest;
pub mod edit;
mod error;
pub mod file;
pub mod hooks;
mod interfaces;
pub mod keepalived;
pub(crate) mod key;
pub mod level;
mod parse;
mod place;
mod placement;
pub(crate) mod routing;
pub mod service;
pub mod settle;
pub mod show;
mod source;
mod vrrp;
mod write;

pub use announce::{Announce, is_public_ipv4};
pub use check::*;
pub use error::{ConfigError, Fault, Problem, decode, read};
pub use interfaces::interface_near;
pub use parse::settled::{cluster_and_vips, counterparts, is_readable};
pub use parse::shared::checks_of;
pub(crate) use parse::values::profiles;
pub use parse::values::{address, as_typed, interface, name, node_address, priority, url, vip_address};
pub use place::{Address, is_link_local};
pub use placement::Placement;
pub use routing::{Action, Hop, Preference, Route, RouteKind, Rule};
pub use source::{Membership, Source};
pub use vrrp::{Hmac, VirtualMac, Vrrp};
pub use write::{NO_FINISH, NewNode, SETTINGS_HEADER, vip_section};

use crate::engine::time::Timers;
use haclusterd_proto::cloud::Cloud;
use haclusterd_proto::service::{Protocol, Target};
use haclusterd_proto::settings::Settings;
use haclusterd_proto::{AddrId, Level, Priority, Role, VipId};
use hooks::{Fifo, Group, Hook, Mail, Notify, Setup};
use service::{Ipvs, Service};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// UDP port of a node whose address names none.
pub const DEFAULT_PORT: u16 = 7946;

/// The directory of the programs that the cluster settings may name: `programs`, beside the configuration file.
#[must_use]
pub fn programs_beside(file: &Path) -> PathBuf {
    std::path::absolute(file).unwrap_or_else(|_| file.into()).with_file_name("programs")
}

/// A valid configuration of this node: its file, combined with the cluster settings if there are any.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    pub node: Node,
    pub cluster: Cluster,
    /// `[[vip]]`: the cluster elects their owners.
    pub vips: Vec<Vip>,
    /// `[[vrrp]]`: VRRP elects their masters.
    pub routers: Vec<Vrrp>,
    /// Virtual routers that send no adverts, because the cluster has taken over. Their notifications follow their VIPs.
    pub followers: Vec<Vrrp>,
    pub checks: Vec<Check>,
    /// Shared, because there can be thousands.
    pub services: Arc<[Service]>,
    pub ipvs: Ipvs,
    /// `[[group]]`: virtual routers that are also notified about as a whole.
    pub groups: Vec<Group>,
    pub fifo: Option<Fifo>,
    pub setups: Vec<Setup>,
    pub program_rules: ProgramRules,
    /// A move resets this node's connections, whatever `finish` says, because it runs a keepalived.conf.
    pub never_finishes: bool,
    pub hooks: Vec<Hook>,
    pub mail: Option<Mail>,
    pub web: Option<Web>,
    /// Version of the cluster settings, which replace the file's `[cluster]` and `[[vip]]`. 0: there are none.
    pub settings: u64,
    /// A warning for each part of the cluster settings that this host cannot provide, such as a program.
    pub lacks: Vec<String>,
    /// Notify programs that the cluster settings name for a VIP. They do not run, because any member could choose them.
    pub withheld: Vec<(VipId, Notify)>,
    /// New timers of the cluster settings that take effect at the next start. `None`: the timers have not changed.
    pub later: Option<Timers>,
}

/// Which programs the daemon runs, and how.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProgramRules {
    /// Only those that no other user can change, with an empty environment.
    Strict,
    /// As keepalived does, with the daemon's environment. Root runs none that every user can change.
    Keepalived,
    /// The same with `enable_script_security`: root runs none that another user can change.
    SecureKeepalived,
}

/// `[web]`: the HTTP server for metrics and health.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Web {
    pub listen: SocketAddr,
    /// Also serves the status page for browsers.
    pub page: bool,
    /// DNS names that clients may use for this server. IP addresses always work.
    pub hosts: Vec<String>,
}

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
    /// Run the threads that renew leases with real-time priority, before other work on this host.
    pub realtime: bool,
    /// Let the next candidate know each connection, and store those of other owners.
    pub track_connections: bool,
    /// File with the API token for Hetzner Cloud or DigitalOcean.
    pub cloud_token_file: PathBuf,
}

/// `[cluster]`: what must be the same on every node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cluster {
    /// Joining nodes become voters up to this number.
    pub voters_max: usize,
    /// With two voters: a node that has lost the other one owns no VIP (`on_minority = "release"`).
    pub strict_pair: bool,
    pub timers: Timers,
    /// With two voters: a node takes over only while this address answers.
    pub gateway: Option<IpAddr>,
    /// Nodes with a failed check rank after all healthy nodes, whatever their priorities.
    pub strict_health: bool,
    /// While no candidate is healthy, the VIPs have no owner. Otherwise an unhealthy node owns them.
    pub release_if_all_failed: bool,
    /// Names of the nodes that may change the cluster. Empty: all.
    pub managed_from: Vec<String>,
    /// The level whose rules the cluster uses. All members must have it.
    pub level: Level,
}

/// Addresses that always move together: a `[[vip]]`, or the addresses of a `[[vrrp]]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Vip {
    pub id: VipId,
    pub name: String,
    /// All addresses of a `[[vip]]`. Of a `[[vrrp]]`, those in VRRP adverts, which may be empty only if `excluded` is not.
    pub addresses: Vec<Address>,
    /// `[[vrrp]]` only: addresses that move with the others, but are not in VRRP adverts. IPv4 and IPv6 may be mixed.
    pub excluded: Vec<Address>,
    /// Routes are added after the addresses and removed before them.
    pub routes: Vec<Route>,
    pub rules: Vec<Rule>,
    /// Interface of the addresses that name none themselves. `None` only on a witness, which owns no VIP.
    pub interface: Option<String>,
    /// The node's file names the interface in the VIP's own table.
    pub has_own_interface: bool,
    /// `[[vip]]` only: each node uses its interface with the VIP's subnet, unless its file names one for the VIP.
    pub find_interface: bool,
    /// Interface with the virtual MAC on top of `interface`, if the addresses are on one.
    pub virtual_mac: Option<VirtualMac>,
    pub preempt: bool,
    pub preempt_delay: Duration,
    /// Interval of announcements while this node owns the VIP. `None`: announce only after a takeover.
    pub announce_refresh: Option<Duration>,
    /// `[[vip]]` only: time for which a previous owner finishes its connections. Zero: it resets them at once.
    pub finish: Duration,
    /// `[[vip]]` only: TCP ports whose connections the owner balances among the nodes.
    pub balance: Vec<u16>,
    /// `[[vip]]` only.
    pub announce: Announce,
    /// `[[vip]]` only.
    pub placement: Placement,
    /// `[[vip]]` only: this node's base priority for the VIP. `None`: `node.priority`.
    pub priority: Option<Priority>,
    pub notify: Notify,
}

impl Config {
    /// Reads and parses the file. `settings` are the cluster settings, if there are any.
    ///
    /// # Errors
    /// The file cannot be read, is larger than 4 MiB, is not UTF-8, or has mistakes.
    pub fn load(path: &Path, settings: Option<&Settings>) -> Result<Config, ConfigError> {
        Config::parse_with(&error::read(path)?, path, settings)
    }

    /// Parses a text, without cluster settings. `path` only appears in messages.
    pub fn parse(text: &str, path: &Path) -> Result<Config, ConfigError> {
        Config::parse_with(text, path, None)
    }

    /// Parses a text. `settings` are the cluster settings, if there are any. `path` only appears in messages.
    ///
    /// # Errors
    /// The text or the cluster settings have mistakes, or they do not fit together.
    pub fn parse_with(text: &str, path: &Path, settings: Option<&Settings>) -> Result<Config, ConfigError> {
        parse::config(text, path, settings)
    }

    /// Warnings about a valid configuration, each with a remedy.
    #[must_use]
    pub fn advice(&self) -> Vec<String> {
        let unencrypted = self.routers.iter().filter(|router| router.password.is_some() && !router.ah);
        let password = |router: &Vrrp| {
            format!(
                "{}: the password is sent unencrypted, so it protects only against mistakes; write \
                 authentication = \"ah\" on all hosts of the group",
                router.vip.name
            )
        };
        let warnings =
            unencrypted.map(password).chain(self.checks_of_vips()).chain(self.named_checks_advice());
        let mail =
            self.mail.iter().filter(|mail| mail.login.is_some() && mail.security == hooks::Security::None);
        let mail = mail.map(|_| "mail: the password is sent unencrypted; remove tls = \"none\"".to_owned());
        warnings.chain(mail).chain(self.unused_notifications()).chain(self.unknown_vips_of_hooks()).collect()
    }

    /// Warnings about hooks that name a VIP which does not exist. The cluster settings may add it later.
    fn unknown_vips_of_hooks(&self) -> Vec<String> {
        let known: Vec<String> = self.all_vips().map(|vip| vip.name.clone()).collect();
        let named = self.hooks.iter().flat_map(|hook| hook.vips.iter().flatten().map(move |vip| (hook, vip)));
        let warning = |(hook, vip): (&Hook, &String)| {
            let fault = parse::hooks::known_vip(vip, &known).err()?;
            Some(format!("hook {}: vips: {fault}", hook.name))
        };
        named.filter_map(warning).collect()
    }

    /// Warnings about checks that connect to a VIP.
    fn checks_of_vips(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for check in &self.checks {
            let Some(ip) = check.kind.target().map(|target| target.ip()) else { continue };
            if self.all_vips().flat_map(Vip::all).any(|address| address.ip() == ip) {
                warnings.push(format!(
                    "check {}: {ip} is a VIP, so all nodes check its owner, and fail together with it; use an \
                     address of this host, such as 127.0.0.1; for HTTP, set host to the site's name",
                    check.name
                ));
            }
        }
        warnings
    }

    /// Warnings about groups without members, and about `smtp_alert` without a mail server.
    fn unused_notifications(&self) -> Vec<String> {
        let has_members = |group: &&Group| self.routers.iter().any(|r| r.group.as_ref() == Some(&group.name));
        let empty = self.groups.iter().filter(|group| !has_members(group));
        let no_members = |Group { name, .. }: &Group| {
            format!(
                "{name}: no [[vrrp]] has group = \"{name}\", so this [[group]] has no effect; add virtual \
                 routers to it, or remove it"
            )
        };
        let alerts = self.all_vips().map(|vip| (&vip.name, &vip.notify));
        let alerts = alerts.chain(self.groups.iter().map(|group| (&group.name, &group.notify)));
        let alerts = alerts.filter(|(_, notify)| notify.alert && self.mail.is_none());
        let no_server =
            |(name, _)| format!("{name}: smtp_alert needs a [mail] table; add one, or remove smtp_alert");
        empty.map(no_members).chain(alerts.map(no_server)).collect()
    }

    /// Warnings about VIPs that nothing would move if this host runs in that cloud. A hook, a notify program or a VIP on `lo` shows that an
    /// operator has taken care of it.
    #[must_use]
    pub fn missing_cloud(&self, cloud: Cloud) -> Vec<String> {
        let has_hook = |vip: &Vip| self.hooks.iter().any(|hook| hook.is_for(&vip.name));
        let relies_on_arp = |vip: &&Vip| {
            vip.announce == Announce::Arp
                && vip.interface.as_deref() != Some("lo")
                && vip.notify.master.is_none()
                && !has_hook(vip)
        };
        let place = match (self.program_rules, self.settings) {
            (ProgramRules::Strict, 0) => "on all nodes",
            (ProgramRules::Strict, _) => "with `haclusterd settings edit`",
            _ => "in a haclusterd.toml (`haclusterd import --mode cluster` writes one from keepalived.conf)",
        };
        let warning = |vip: &Vip| {
            format!(
                "this host runs on {cloud}, where ARP does not move {}: add cloud = \"{}\" to its [[vip]] {place}, or cloud = \"none\" \
             if something else moves it",
                vip.name,
                cloud.as_str()
            )
        };
        self.vips
            .iter()
            .filter(|_| self.node.role == Role::Member)
            .filter(relies_on_arp)
            .map(warning)
            .collect()
    }

    /// The VIPs of the cluster and of all virtual routers.
    pub fn all_vips(&self) -> impl Iterator<Item = &Vip> {
        self.vips.iter().chain(self.routers.iter().map(|router| &router.vip))
    }

    /// Makes followers of the virtual routers whose addresses are in VIPs, or the other way round.
    pub fn let_cluster_decide(&mut self, decides: bool) {
        let all = std::mem::take(&mut self.routers).into_iter().chain(std::mem::take(&mut self.followers));
        (self.followers, self.routers) = all.partition(|router| decides && router.part_of.is_some());
    }

    /// The virtual routers and the followers.
    pub fn instances(&self) -> impl Iterator<Item = &Vrrp> {
        self.routers.iter().chain(&self.followers)
    }

    /// This configuration, to replace `running` without a restart. Timers that the cluster settings have changed take effect
    /// only at the next start, so that nodes change them one after the other: voters have granted leases by the old ones.
    #[must_use]
    pub fn after(mut self, running: &Config) -> Config {
        let timers = running.cluster.timers;
        if self.settings > 0 && self.cluster.timers != timers {
            self.later = Some(std::mem::replace(&mut self.cluster.timers, timers));
        }
        self
    }

    /// The first key whose new value needs a restart, because it is in the cluster document, the socket is bound to it, or
    /// voters have granted leases by it. `None`: the daemon can apply `new` while it runs.
    #[must_use]
    pub fn needs_restart(&self, new: &Config) -> Option<&'static str> {
        key::all().find(|key| key.needs_restart(self, new)).map(key::KeySpec::path)
    }
}

impl Vip {
    /// The interface that the addresses are installed on: the one with the virtual MAC, if there is one.
    #[must_use]
    pub fn address_interface(&self) -> Option<&str> {
        self.virtual_mac.as_ref().map(|own| own.interface.as_str()).or(self.interface.as_deref())
    }

    /// The interface of one address, ignoring a virtual MAC: its own, or that of the VIP.
    #[must_use]
    pub fn link_of<'a>(&'a self, address: &'a Address) -> Option<&'a str> {
        address.interface.as_deref().or(self.interface.as_deref())
    }

    /// All addresses that move together, including the excluded ones.
    pub fn all(&self) -> impl Iterator<Item = &Address> {
        self.addresses.iter().chain(&self.excluded)
    }

    /// The services that `balance` stands for.
    pub fn balanced(&self) -> impl Iterator<Item = Target> {
        let sockets =
            self.ips().flat_map(|ip| self.balance.iter().map(move |port| SocketAddr::new(ip, *port)));
        sockets.map(|socket| Target::Socket(Protocol::Tcp, socket))
    }

    /// Without the excluded addresses.
    pub fn ips(&self) -> impl Iterator<Item = IpAddr> + '_ {
        self.addresses.iter().map(Address::ip)
    }

    /// Whether there is an IPv6 address, apart from the excluded ones.
    #[must_use]
    pub fn is_ipv6(&self) -> bool {
        self.ips().any(|ip| ip.is_ipv6())
    }

    #[must_use]
    pub fn addr_ids(&self) -> Vec<AddrId> {
        self.ips().map(AddrId::of).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Config {
        Config::parse(text, Path::new("test.toml")).unwrap()
    }

    const NODE: &str = "[node]\nname = 'lb1'\nlisten = '10.0.0.11'\ninterface = 'eth0'\n";

    #[test]
    fn name_listen_role_and_timers_need_a_restart() {
        let old = parse(NODE);
        let with = |from: &str, to: &str| parse(&NODE.replace(from, to));
        assert_eq!(old.needs_restart(&with("lb1", "lb2")), Some("node.name"));
        assert_eq!(old.needs_restart(&with(".11", ".12")), Some("node.listen"));
        assert_eq!(old.needs_restart(&with("interface", "role = 'witness'\ninterface")), Some("node.role"));
        assert_eq!(
            old.needs_restart(&with("[node]", "[cluster]\nprofile = 'wan'\n[node]")),
            Some("cluster.lease")
        );
        assert_eq!(old.needs_restart(&with("eth0", "eth1")), None);
    }

    #[test]
    fn example_file_is_valid() {
        let config = parse(include_str!("../../deploy/haclusterd.toml"));
        assert_eq!((config.node.name.as_str(), config.node.role), ("lb1", Role::Member));
        assert_eq!(config.node.listen, "10.0.0.11:7946".parse().unwrap());
        assert_eq!(config.cluster.timers.lease, Duration::from_millis(500));
        assert_eq!(config.vips[0].addr_ids().len(), config.vips[0].addresses.len());
        let Kind::Nginx(nginx) = &config.checks[0].kind else { panic!("{:?}", config.checks[0]) };
        let request = nginx.request.as_ref().unwrap();
        assert!(request.status.contains(302) && !request.status.contains(404));
    }
}
