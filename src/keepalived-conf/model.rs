//! The content of a `keepalived.conf`. `None` means that the file does not set a value.
//!
//! [`Model`] has everything. The types below follow the blocks of the file.

use crate::At;
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

/// The whole file, with everything that it includes.
#[derive(Debug, Default)]
pub struct Model {
    /// The main file, without its includes.
    pub file: PathBuf,
    /// `global_defs`.
    pub global: Global,
    /// Everything that instances can track by name.
    pub trackers: Vec<Tracker>,
    /// All `vrrp_sync_group`.
    pub groups: Vec<Group>,
    /// All `vrrp_instance`.
    pub instances: Vec<Instance>,
    /// All `virtual_server`.
    pub virtual_servers: Vec<VirtualServer>,
    /// All `virtual_server_group`.
    pub server_groups: Vec<ServerGroup>,
    /// Names of all `bfd_instance`, which have no equivalent in haclusterd.
    pub bfd_instances: Vec<String>,
    /// `static_ipaddress`.
    pub static_addresses: Vec<Address>,
    /// `static_routes`.
    pub static_routes: Vec<RoutingEntry>,
    /// `static_rules`. Each has a priority.
    pub static_rules: Vec<RoutingEntry>,
    /// Comments at the end of the file, and above blocks that are not translated.
    pub comments: Vec<String>,
}

/// `global_defs`.
#[derive(Debug, Default)]
pub struct Global {
    /// Comments above the block and in it.
    pub comments: Vec<String>,
    /// `router_id`: the name of this host in mails.
    pub router_id: Option<String>,
    /// `vrrp_version`: the default for instances, 2 or 3.
    pub version: Option<u8>,
    /// `v3_checksum_as_v2`: the default for instances.
    pub checksum_as_v2: bool,
    /// `lvs_timeouts` in seconds: `tcp`, `tcpfin` and `udp`.
    pub lvs_timeouts: [Option<u32>; 3],
    /// `lvs_sync_daemon`.
    pub lvs_sync: Option<LvsSync>,
    /// `vrrp_strict`: the default for instances.
    pub strict: bool,
    /// `script_user`: who runs programs without a user of their own, as `USER` or `USER:GROUP`.
    pub script_user: Option<String>,
    /// `vrrp_mcast_group4`: the default for IPv4 instances.
    pub multicast_group4: Option<(At, IpAddr)>,
    /// `vrrp_mcast_group6`: the default for IPv6 instances.
    pub multicast_group6: Option<(At, IpAddr)>,
    /// `vrrp_garp_master_refresh`: the default for instances.
    pub garp_refresh: Option<Duration>,
    /// `smtp_alert`: the default for instances and groups.
    pub smtp_alert: Option<bool>,
    /// Where and how to send mails.
    pub mail: Mail,
    /// `notify_fifo`: the path of a FIFO that gets every change of state.
    pub fifo: Option<String>,
    /// `notify_fifo_script`: the program that reads the FIFO.
    pub fifo_script: Option<Command>,
    /// `enable_script_security`.
    pub script_security: bool,
    /// `default_interface`: that of static addresses which name none.
    pub default_interface: Option<String>,
    /// `vrrp_startup_delay`.
    pub startup_delay: Option<Duration>,
    /// `startup_script`.
    pub startup_script: Option<Command>,
    /// `startup_script_timeout`.
    pub startup_timeout: Option<Duration>,
    /// `shutdown_script`.
    pub shutdown_script: Option<Command>,
    /// `shutdown_script_timeout`.
    pub shutdown_timeout: Option<Duration>,
}

/// Settings for mails in `global_defs`.
#[derive(Debug, Default)]
pub struct Mail {
    /// `notification_email`: the recipients, as written.
    pub to: Vec<(At, String)>,
    /// `notification_email_from`: the sender.
    pub from: Option<String>,
    /// `smtp_server`: host and port.
    pub server: Option<(String, u16)>,
    /// `smtp_helo_name`: the name in HELO.
    pub hello: Option<String>,
    /// `smtp_connect_timeout`.
    pub timeout: Option<Duration>,
}

/// A program to run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Command {
    /// The line that names it.
    pub at: At,
    /// The program and its arguments. Never empty.
    pub words: Vec<String>,
    /// Who runs it, as `USER` or `USER:GROUP`. `None`: the default user.
    pub user: Option<String>,
}

/// A `vrrp_script`, `vrrp_track_process` or `track_file`, which virtual routers can track by its name.
#[derive(Debug)]
pub struct Tracker {
    /// The first line of the block.
    pub at: At,
    /// Comments above the block and in it.
    pub comments: Vec<String>,
    /// The name after the keyword.
    pub name: String,
    /// `weight`: what it adds to the priority.
    pub weight: Option<i32>,
    /// `weight N reverse`: subtract the weight instead.
    pub reverse: bool,
    /// `fork_delay` of a process: how long it must run before that counts.
    pub fork_delay: Duration,
    /// `terminate_delay` of a process: how long it must be missing before that counts.
    pub terminate_delay: Duration,
    /// What it watches.
    pub watch: Watch,
}

/// What a [`Tracker`] watches.
#[derive(Debug)]
pub enum Watch {
    /// A `vrrp_script`.
    Script {
        /// The program. It succeeds if it exits with 0.
        command: Command,
        /// The address of a script `</dev/tcp/HOST/PORT`. Replaces the command.
        tcp: Option<SocketAddr>,
        /// Time between two starts.
        interval: Duration,
        /// Time after which the program has failed.
        timeout: Option<Duration>,
        /// Number of successes after which the check is up.
        rise: u32,
        /// Number of failures after which the check is down.
        fall: u32,
        /// The check is down until it first succeeds.
        init_fail: bool,
    },
    /// A `vrrp_track_process`.
    Process {
        /// The program and its arguments.
        words: Vec<String>,
        /// Compare all arguments, not only the name of the program.
        full_command: bool,
        /// Minimum number of processes.
        quorum: u32,
        /// Maximum number of processes.
        quorum_max: Option<u32>,
    },
    /// A `track_file`.
    File {
        /// The file, which contains a number.
        path: String,
    },
}

/// What the line of a `track_…` block refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TrackKind {
    /// A `vrrp_script`.
    Script,
    /// A `vrrp_track_process`.
    Process,
    /// A `track_file`.
    File,
    /// A network interface.
    Interface,
}

/// One line of a `track_…` block.
#[derive(Debug, Clone)]
pub struct Track {
    /// The line.
    pub at: At,
    /// What `name` refers to.
    pub kind: TrackKind,
    /// Name of a [`Tracker`] or of an interface.
    pub name: String,
    /// Replaces the weight of the tracker.
    pub weight: Option<i32>,
    /// `reverse`: subtract the weight instead.
    pub reverse: bool,
}

/// The `notify…` programs of an instance or a sync group.
#[derive(Debug, Default, Clone)]
pub struct Notify {
    /// Each with its keyword, from `notify_master` to `notify`. keepalived runs the first one of each keyword whose user exists.
    pub programs: Vec<(&'static str, Command)>,
    /// `smtp_alert`: also send a mail.
    pub smtp_alert: Option<bool>,
}

/// A `vrrp_sync_group`, whose instances change their state together.
#[derive(Debug, Default)]
pub struct Group {
    /// The first line of the block.
    pub at: At,
    /// Comments above the block and in it.
    pub comments: Vec<String>,
    /// The name after the keyword.
    pub name: String,
    /// Names of instances.
    pub members: Vec<(At, String)>,
    /// What all its instances track.
    pub tracks: Vec<Track>,
    /// Programs to run when the group changes its state.
    pub notify: Notify,
    /// `sync_group_tracking_weight`: members can track with weights. Otherwise, weights count as 0.
    pub keeps_weights: bool,
}

/// A virtual address.
#[derive(Debug, Clone)]
pub struct Address {
    /// The line.
    pub at: At,
    /// The address with its prefix length.
    pub net: IpNet,
    /// `dev`: another interface than that of the instance.
    pub interface: Option<String>,
    /// `label`.
    pub label: Option<String>,
    /// An IPv6 address whose `preferred_lft` ends: the host must not send from it.
    pub is_deprecated: bool,
    /// It lacks `no_track`.
    pub is_tracked: bool,
}

/// A route or rule in the words of iproute2.
#[derive(Debug, Clone)]
pub struct RoutingEntry {
    /// The line.
    pub at: At,
    /// For example `10.1.0.0/16 via 10.0.0.1`.
    pub text: String,
    /// It lacks `no_track`.
    pub is_tracked: bool,
    /// The route comes after others with the same destination and metric, instead of before them.
    pub is_appended: bool,
}

/// One line of `unicast_peer`.
#[derive(Debug, Clone)]
pub struct Peer {
    /// The line.
    pub at: At,
    /// The address of the other router.
    pub address: IpAddr,
    /// Minimum TTL or hop limit of its adverts when they arrive. 0 by default.
    pub min_ttl: u8,
    /// Maximum TTL or hop limit. 255 by default.
    pub max_ttl: u8,
}

/// A `vrrp_instance`.
#[derive(Debug, Default)]
pub struct Instance {
    /// The first line of the block.
    pub at: At,
    /// Comments above the block and in it.
    pub comments: Vec<String>,
    /// The name after the keyword.
    pub name: String,
    /// `state`: true for `MASTER`.
    pub starts_as_master: Option<bool>,
    /// A keyword that only has an effect with unicast.
    pub unicast: Option<At>,
    /// `vmac_xmit_base`.
    pub vmac_xmit_base: Option<At>,
    /// `use_ipvlan`.
    pub ipvlan: Option<At>,
    /// `interface`.
    pub interface: Option<String>,
    /// `virtual_router_id`. keepalived ignores an instance without one.
    pub vrid: Option<u8>,
    /// `priority`. See also [`Instance::own_priority`].
    pub priority: Option<u8>,
    /// `version`: 2 or 3.
    pub version: Option<u8>,
    /// `advert_int`.
    pub advert_int: Option<(At, Duration)>,
    /// `auth_pass`, without what exceeds 8 bytes.
    pub password: Option<String>,
    /// `auth_type AH`.
    pub ah: bool,
    /// It has a valid `auth_type`. Without one, keepalived sends no password.
    pub has_auth_type: bool,
    /// `virtual_ipaddress`. All have the same address family.
    pub addresses: Vec<Address>,
    /// `virtual_ipaddress_excluded`: addresses that are not in adverts.
    pub excluded: Vec<Address>,
    /// `virtual_routes`.
    pub routes: Vec<RoutingEntry>,
    /// `virtual_rules`. Each has a priority.
    pub rules: Vec<RoutingEntry>,
    /// `unicast_peer`.
    pub peers: Vec<Peer>,
    /// `unicast_src_ip` or `mcast_src_ip`: the source address of adverts.
    pub source: Option<(At, IpAddr)>,
    /// `mcast_dst_ip`: the group to which adverts are sent.
    pub multicast_group: Option<(At, IpAddr)>,
    /// `auth_hmac`.
    pub auth_hmac: Option<AuthHmac>,
    /// `native_ipv6`: adverts are sent by IPv6, even if the instance has no address.
    pub native_ipv6: Option<At>,
    /// `no_virtual_ipaddress`: the instance has no address on purpose.
    pub has_no_address: bool,
    /// `dont_track_primary`.
    pub ignores_link: bool,
    /// `nopreempt`.
    pub nopreempt: Option<At>,
    /// `preempt_delay`.
    pub preempt_delay: Option<(At, Duration)>,
    /// True for `accept`, false for `no_accept`.
    pub accept: Option<bool>,
    /// `strict_mode`.
    pub strict: Option<bool>,
    /// `use_vmac`, with the name of the interface if it is set.
    pub vmac: Option<Option<String>>,
    /// `v3_checksum_as_v2`: the checksum does not include the pseudo-header.
    pub checksum_as_v2: bool,
    /// `garp_master_refresh`: how often a master announces its addresses again.
    pub garp_refresh: Option<Duration>,
    /// What it tracks, without what its sync group tracks.
    pub tracks: Vec<Track>,
    /// Programs to run when the instance changes its state.
    pub notify: Notify,
}

/// `auth_hmac`.
#[derive(Debug, Clone, Default)]
pub struct AuthHmac {
    /// The first line of the block.
    pub at: At,
    /// The number of each `key`, and its text.
    pub keys: Vec<(u8, String)>,
    /// `active_key`: the number of the key for own adverts.
    pub active_key: Option<u8>,
    /// `anti_replay monotonic`: the clocks of the hosts may differ.
    pub monotonic: bool,
    /// `time_window` in seconds.
    pub time_window: Option<u16>,
    /// `mode`.
    pub mode: Option<String>,
}

/// `lvs_sync_daemon`.
#[derive(Debug, Clone)]
pub struct LvsSync {
    /// The interface for its multicast packets.
    pub interface: String,
    /// Name of an instance, whose VRID is the default for the ID.
    pub instance: String,
    /// `id`.
    pub id: Option<u8>,
}

/// A `virtual_server`.
#[derive(Debug, Clone)]
pub struct VirtualServer {
    /// The first line of the block.
    pub at: At,
    /// What it listens on.
    pub target: Target,
    /// All keywords except `real_server`.
    pub settings: Settings,
    /// All `real_server`.
    pub real_servers: Vec<RealServer>,
}

/// What a [`VirtualServer`] listens on.
#[derive(Debug, Clone, PartialEq)]
pub enum Target {
    /// An address and a port. Port 0: all ports.
    Address(IpAddr, u16),
    /// Packets with this firewall mark.
    Mark(u32),
    /// The members of the `virtual_server_group` with this name.
    Group(String),
}

/// A `real_server`.
#[derive(Debug, Clone)]
pub struct RealServer {
    /// The first line of the block.
    pub at: At,
    /// Its address.
    pub address: IpAddr,
    /// Its port. 0: the port of the virtual server.
    pub port: u16,
    /// All keywords except checkers.
    pub settings: Settings,
    /// Its health checks.
    pub checkers: Vec<Checker>,
}

/// A health check of a [`RealServer`].
#[derive(Debug, Clone)]
pub struct Checker {
    /// The first line of the block.
    pub at: At,
    /// The keyword, for example `HTTP_GET`.
    pub kind: &'static str,
    /// All keywords except `url`.
    pub settings: Settings,
    /// The keywords of each `url`.
    pub urls: Vec<Settings>,
}

/// A `virtual_server_group`.
#[derive(Debug, Clone)]
pub struct ServerGroup {
    /// The first line of the block.
    pub at: At,
    /// The name after the keyword.
    pub name: String,
    /// Each is `ADDRESS[-ADDRESS|/LENGTH] [PORT]` or `fwmark N`.
    pub members: Vec<String>,
}

/// Values by keyword. If a keyword is given twice, the last one counts.
pub type Settings = BTreeMap<&'static str, Value>;

/// The value of a keyword in [`Settings`].
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    /// A whole number.
    Number(i64),
    /// A time.
    Time(Duration),
    /// True if the keyword has no value.
    Boolean(bool),
    /// All words after the keyword.
    Words(Vec<String>),
    /// A program to run.
    Command(Command),
    /// An address and a port. Port 0: none is given.
    Address(IpAddr, u16),
}

impl Model {
    /// All programs that keepalived would run, except those of virtual servers.
    pub fn commands(&self) -> impl Iterator<Item = &Command> {
        let scripts = self.trackers.iter().filter_map(|tracker| match &tracker.watch {
            Watch::Script { command, tcp: None, .. } => Some(command),
            _ => None,
        });
        let notify = self.instances.iter().map(|instance| &instance.notify);
        let notify = notify.chain(self.groups.iter().map(|group| &group.notify));
        let programs = notify.flat_map(|notify| notify.programs.iter().map(|(_, command)| command));
        let Global { fifo_script, startup_script, shutdown_script, .. } = &self.global;
        scripts.chain(programs).chain(fifo_script).chain(startup_script).chain(shutdown_script)
    }

    /// [`Model::commands`], and those of the virtual servers.
    pub fn all_commands(&self) -> impl Iterator<Item = &Command> {
        self.commands().chain(self.virtual_servers.iter().flat_map(VirtualServer::commands))
    }
}

impl VirtualServer {
    /// The programs of the virtual server, of its real servers and of their checks.
    pub(crate) fn commands(&self) -> impl Iterator<Item = &Command> {
        let checks =
            self.real_servers.iter().flat_map(|real| &real.checkers).map(|checker| &checker.settings);
        let all = self.real_servers.iter().map(|real| &real.settings).chain(checks).chain([&self.settings]);
        all.flat_map(Settings::values).filter_map(|value| match value {
            Value::Command(command) => Some(command),
            _ => None,
        })
    }
}

impl Watch {
    /// Weight in keepalived if the file sets none.
    #[must_use]
    pub fn default_weight(&self) -> i32 {
        match self {
            Watch::Script { .. } | Watch::Process { .. } => 0,
            Watch::File { .. } => 1,
        }
    }
}

impl Notify {
    /// Whether there is a program for this keyword.
    #[must_use]
    pub fn has(&self, key: &str) -> bool {
        self.programs.iter().any(|(other, _)| *other == key)
    }

    /// Takes the values that are not set from `other`.
    #[must_use]
    pub fn or(mut self, other: Notify) -> Notify {
        for (key, command) in other.programs {
            if !self.has(key) {
                self.programs.push((key, command));
            }
        }
        self.smtp_alert = self.smtp_alert.or(other.smtp_alert);
        self
    }
}

impl Group {
    /// Whether the instance with this name is a member.
    #[must_use]
    pub fn has(&self, instance: &str) -> bool {
        self.members.iter().any(|(_, member)| member == instance)
    }

    /// Whether no other instance changes its state together with its member.
    #[must_use]
    pub fn has_single_member(&self) -> bool {
        self.members.len() < 2
    }
}

impl Instance {
    /// The further interfaces that only addresses, routes and rules with `no_track` name.
    #[must_use]
    pub fn untracked_interfaces(&self) -> Vec<String> {
        let mut uses = Vec::new();
        for address in self.addresses.iter().chain(&self.excluded) {
            uses.extend(address.interface.as_deref().map(|name| (name, address.is_tracked)));
        }
        for entry in self.routes.iter().chain(&self.rules) {
            let words = entry.text.split(' ').take_while(|word| *word != "nexthop");
            let name = words.skip_while(|word| !matches!(*word, "dev" | "iif")).nth(1);
            uses.extend(name.map(|name| (name, entry.is_tracked)));
        }
        uses.extend(self.interface.as_deref().map(|name| (name, true)));
        uses.sort_unstable();
        uses.dedup();
        uses.iter()
            .filter(|(name, _)| !uses.contains(&(*name, true)))
            .map(|(name, _)| (*name).to_owned())
            .collect()
    }

    /// Whether the file says `state MASTER`.
    #[must_use]
    pub fn is_master(&self) -> bool {
        self.starts_as_master == Some(true)
    }

    /// Whether its adverts are sent by IPv6. Excluded addresses do not decide that.
    #[must_use]
    pub fn is_ipv6(&self) -> bool {
        let address = self.addresses.first().map(|address| address.net.addr());
        let source = self.source.as_ref().map(|(_, source)| *source);
        let peer = self.peers.first().map(|peer| peer.address);
        address.or(source).or(peer).map_or(self.native_ipv6.is_some(), |ip| ip.is_ipv6())
    }

    /// The priority, or keepalived's default for the state.
    #[must_use]
    pub fn own_priority(&self) -> u8 {
        self.priority.unwrap_or(if self.is_master() { 255 } else { 100 })
    }
}
