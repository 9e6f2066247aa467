//! All keys of the configuration. docs/reference/keys.md and `man haclusterd.toml` are made from them. A row is:
//!
//! ```text
//! /// The meaning, in Markdown.
//! /// Values: what it accepts. Default: only if the column `default` cannot say it.
//! CONSTANT("name", Scope, Flag, …): Type = parser, column(…), …;
//! ```
//!
//! The columns are the private methods of [`KeySpec`]. A type or a default that depends on other keys is left to the
//! reader of the table.

use super::{Flag, Key, KeySpec, Parser, Scope};
use crate::config::files::Trusted;
use crate::config::hooks::{AlertFormat, Headers, Program, Proxy, Security, Webhook, Words};
use crate::config::parse::types::*;
use crate::config::parse::url::{check_url, webhook_url};
use crate::config::parse::values::*;
use crate::config::parse::{files as shared_files, hmac, place, track, webhook};
use crate::config::secret;
use crate::config::service::Scheduling;
use crate::config::{Address, Announce, Method, Seed, StatusSet, Url};
use crate::engine::health::{Initial, Track};
use crate::engine::routers::UnicastPeer;
use crate::engine::time::{MAX_LEASE, MIN_LEASE, Timers};
use crate::engine::vrrp::Version;
use haclusterd_proto::service::{Forwarding, Protocol};
use haclusterd_proto::vrrp::hmac::HmacKey;
use haclusterd_proto::{Level, Priority, Role};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

/// Makes a module for each table, with a constant for each row, and `ALL` with all its rows.
macro_rules! keys {
    ($($(#[doc = $about:literal])+ $table:ident $prefix:literal {$(
        $(#[doc = $doc:literal])*
        $key:ident($name:literal, $scope:ident $(, $flag:ident)*) $(: $type:ty = $parser:expr)?
        $(, $column:ident($value:expr))*;
    )*})*) => {
        $(pub(crate) mod $table {
            use super::*;

            $(pub(crate) const $key: &Key<$(Parser<$type>)?> = &Key {
                spec: KeySpec::new($name, concat!($prefix, $name), Scope::$scope, concat!($($doc),*))
                    .flags(&[$(Flag::$flag),*])
                    $(.$column($value))*,
                parser: { $(|value| $parser(value))? },
            };)*
            pub(crate) const ALL: &[&KeySpec] = &[$(&$key.spec),*];
        })*
        pub(super) static TABLES: &[&[&KeySpec]] = &[$($table::ALL),*];
        /// The doc comment of each of [`TABLES`].
        pub(super) static TABLE_DOCS: &[&str] = &[$(concat!($($about),+)),*];

        #[test]
        fn each_default_has_the_type_of_its_key() {
            $($($(let _: Option<$type> = $table::$key.default.map(|_| $table::$key.default_value());)?)*)*
        }
    };
}

const ZERO: Duration = Duration::ZERO;
const MS: Duration = Duration::from_millis(1);
const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(86_400);
/// The longest time that the kernel accepts with any clock rate.
const MAX_IPVS_TIME: Duration = Duration::from_secs(24 * 86_400);
const IS_RELEASE: &[(&str, bool)] = &[("hold", false), ("release", true)];
const NO_LOGIN: (&str, &str) = (
    "the cluster settings keep no secrets",
    "write server, username and password into [mail] in each node's file",
);
const NO_PRIORITY: (&str, &str) = (
    "belongs to one node",
    "write prefer = [\"NODE\", …] here, or priority into the [[vip]] of that node's file",
);

keys! {
    /// The top level of a text.
    root "" {
        NODE("node", Host, RefusedFirst);
        CLUSTER("cluster", Cluster);
        VIP("vip", Cluster);
        VRRP("vrrp", Host, RefusedFirst);
        CHECK("check", HostOverrides);
        HOOK("hook", HostOverrides);
        MAIL("mail", HostOverrides);
        GROUP("group", Host, RefusedFirst);
        INSTANCE("instance", Host, RefusedFirst);
        NOTIFY("notify", Host, RefusedFirst);
        SETUP("setup", Host);
        SERVICE("service", Host, RefusedFirst);
        IPVS("ipvs", Host, RefusedFirst);
        WEB("web", Host, RefusedFirst);
        FILES("files", Host, RefusedFirst);
        // Only read to report that it is no longer supported.
        NGINX("nginx", Host);
    }

    /// `[cluster]`: Voters, timers and rules of the whole cluster.
    cluster "cluster." {
        /// The cluster [chooses](operations.md#choose-the-voters) up to this number of voters.
        /// Values: 1, 3, 5, 7.
        VOTERS_MAX("voters_max", Cluster): usize = number(odd_voters), default("3");
        /// Two voters only: what to do when one is lost.
        /// Values: `hold`, `release`.
        ON_MINORITY("on_minority", Cluster, AlwaysShown): bool = word(IS_RELEASE), default("'hold'");
        /// If the third voter stays away, go on as [two voters](configuration.md#two-voters).
        /// Values: `true`, `false`.
        PAIR_FALLBACK("pair_fallback", Cluster): bool = boolean, default("false");
        /// A stopping voter [yields its vote](operations.md#shutting-all-hosts-down), so that the last host serves.
        /// Values: `true`, `false`.
        YIELD_VOTES("yield_votes", Cluster): bool = boolean, default("true");
        /// [Remove a member](../guide/unattended.md#replace-a-host) that is absent for this long.
        /// Values: 10 s to 30 days. Default: never.
        FORGET_AFTER("forget_after", Cluster): Duration = text(forget_after);
        /// Move VIPs between nodes of equal priority, so that they share them.
        /// Values: `true`, `false`.
        SPREAD("spread", Cluster): bool = boolean, default("false");
        /// Keep or release the VIPs when no node is healthy.
        /// Values: `hold`, `release`.
        ALL_FAILED("all_failed", Cluster, AlwaysShown): bool = word(IS_RELEASE), default("'hold'");
        /// Sets [advert interval and lease](configuration.md#advert-interval-and-lease); a change needs a restart, as
        /// for `lease`.
        /// Values: `lan`, `fast`, `aggressive`, `wan`.
        PROFILE("profile", Cluster): Timers = text(profile), default("'lan'");
        /// Time between two adverts of a node. Set it together with `lease`, without `profile`; a change needs a
        /// restart, as for `lease`.
        /// Values: 5 ms to 10 s. Default: from `profile`.
        ADVERT_INTERVAL("advert_interval", Cluster): Duration = time(MS * 5..=SECOND * 10),
            keepalived("advert_int");
        // The message about a restart names this key for all three that set the timers.
        /// How long an owner keeps a VIP without a renewal; at least 4 advert intervals. After a change, restart one
        /// node after the other.
        /// Values: 50 ms to 60 s. Default: from `profile`.
        LEASE("lease", Cluster): Duration = time(MIN_LEASE..=MAX_LEASE),
            restart(|old, new| old.cluster.timers != new.cluster.timers);
        /// Two voters only: take over only while it answers.
        /// Values: IP address.
        GATEWAY("gateway", Cluster): IpAddr = text(ip);
        /// Rank nodes with a failed check last.
        /// Values: `true`, `false`.
        STRICT_HEALTH("strict_health", Cluster, Switch, AlwaysShown): bool = boolean, default("true");
        /// All other nodes refuse to [change the cluster](security.md#a-member), also by a reload.
        /// Values: list of node names. Default: all nodes.
        MANAGED_FROM("managed_from", Cluster): Vec<String> = texts(name);
        /// `init` writes it, because nodes of release 0.6.0 choose some of their rules by it. Leave it as it is.
        /// Values: 2.
        LEVEL("level", Cluster): u8 = number(level);
    }

    /// `[node]`: This node.
    node "node." {
        /// Name of this node. To change it, run `haclusterd reset`, and join again.
        /// Values: 1 to 63 of `a-z 0-9 -`. Default: required.
        NAME("name", Host): String = text(name), example(r#""lb1""#),
            restart(|old, new| old.node.name != new.node.name);
        /// This host's own address, UDP.
        /// Values: `IP[:PORT]`. Default: required; port 7946.
        LISTEN("listen", Host): SocketAddr = text(node_address), example(r#""10.0.0.11:7946""#),
            restart(|old, new| old.node.listen != new.node.listen);
        /// Its address on a [second network](operations.md#use-two-networks).
        /// Values: `IP[:PORT]`. Default: none; port 7946.
        SECOND_LISTEN("second_listen", Host): SocketAddr = text(node_address),
            restart(|old, new| old.node.second_listen != new.node.second_listen);
        /// A witness votes, but never owns a VIP. To change it, run `haclusterd reset`, and join again.
        /// Values: `member`, `witness`.
        ROLE("role", Host): Role = text(role), default("'member'"),
            restart(|old, new| old.node.role != new.node.role);
        /// The healthy node with the highest priority owns the VIPs.
        /// Values: 1 to 254.
        PRIORITY("priority", Host): Priority = number(priority), default("100");
        /// The interface of VIPs that name none.
        /// Values: interface name.
        INTERFACE("interface", Host): String = text(interface);
        /// Hosts to contact, besides those already known. Names are looked up while a member is missing.
        /// Values: list of `IP[:PORT]` or `NAME[:PORT]`.
        SEEDS("seeds", Host): Vec<Seed> = texts(str::parse::<Seed>);
        /// A join token, with which a [forgotten](../guide/unattended.md#replace-a-host) node joins again.
        /// Values: absolute path.
        TOKEN_FILE("token_file", Host): PathBuf = text(absolute);
        /// The [DSCP](host.md#ports) of packets to other nodes, such as 48 for CS6.
        /// Values: 0 to 63.
        DSCP("dscp", Host): u8 = count(0..=63), default("0"), restart(|old, new| old.node.dscp != new.node.dscp);
        /// A [notify program](hooks.md) holds the next one back for at most this long, and then runs beside it.
        /// Values: 0s to 60s. Default: it is ended after 60 s.
        NOTIFY_WAIT("notify_wait", Host): Duration = time(ZERO..=SECOND * 60);
        /// Run before other work on this host.
        /// Values: `true`, `false`.
        REALTIME("realtime", Host, Switch): bool = boolean, default("true"),
            restart(|old, new| old.node.realtime != new.node.realtime);
        /// Let the next owner [know young connections](vips.md#connections-after-a-failover).
        /// Values: `true`, `false`.
        TRACK_CONNECTIONS("track_connections", Host, Switch): bool = boolean, default("true"),
            restart(|old, new| old.node.track_connections != new.node.track_connections);
        /// [API token](cloud.md#hetzner-cloud-and-digitalocean).
        /// Values: absolute path.
        CLOUD_TOKEN_FILE("cloud_token_file", Host): PathBuf = text(absolute),
            default("'/etc/haclusterd/cloud-token'");
    }

    /// `[[vip]]`: A [VIP](vips.md): addresses that one node owns at a time.
    vip "vip." {
        // `[[vrrp]]` has these too.
        /// Name in commands and logs.
        /// Values: 1 to 63 letters, digits, `- _ . :`. Default: first address.
        NAME("name", Cluster, Identifies): String = text(vip_name);
        /// The [addresses](vips.md#addresses), which always have the same owner.
        /// Values: list of `IP[/LENGTH] [dev INTERFACE] [label LABEL]`. Default: required.
        ADDRESSES("addresses", Cluster, Identifies): Vec<Address> = texts(place::address),
            example(r#"["10.0.0.100/24"]"#), keepalived("virtual_ipaddress");
        /// Where the addresses go; required here or in `[node]`.
        /// Values: interface name. Default: `node.interface`.
        INTERFACE("interface", HostOverrides): String = text(interface);
        /// Label of the IPv4 addresses.
        /// Values: up to 15 characters.
        LABEL("label", HostOverrides): String = text(place::checked_label);
        /// Programs see the [configured prefix length](vips.md#prefix-length).
        /// Values: `true`, `false`.
        REAL_PREFIX("real_prefix", Cluster): bool = boolean, default("false");
        /// Routes that [move with the VIP](vips.md#routes-and-rules).
        /// Values: lists of texts.
        ROUTES("routes", Cluster, FileWins), keepalived("virtual_routes");
        /// Routing rules that [move with the VIP](vips.md#routes-and-rules).
        /// Values: lists of texts.
        RULES("rules", Cluster, FileWins), keepalived("virtual_rules");
        /// Move the VIP to a preferred node, or one with higher priority; with `role`, the default is `false`.
        /// Values: `true`, `false`.
        PREEMPT("preempt", Cluster, Switch, AlwaysShown): bool = boolean, default("true");
        /// Delay before a move to higher priority.
        /// Values: 0 s to 1000 s.
        PREEMPT_DELAY("preempt_delay", Cluster, AlwaysShown): Duration = time(ZERO..=SECOND * 1000),
            default("'0s'");

        // `[[vrrp]]` and `[[group]]` have these too.
        /// Run when this node enters the state master; [with its own user](hooks.md#keepaliveds-scripts).
        /// Values: program and arguments.
        NOTIFY_MASTER("notify_master", Withheld): Program = notify_program;
        /// Run when this node enters the state backup; [with its own user](hooks.md#keepaliveds-scripts).
        /// Values: program and arguments.
        NOTIFY_BACKUP("notify_backup", Withheld): Program = notify_program;
        /// Run when this node enters the state fault; [with its own user](hooks.md#keepaliveds-scripts).
        /// Values: program and arguments.
        NOTIFY_FAULT("notify_fault", Withheld): Program = notify_program;
        /// Run when this node enters the state stop; [with its own user](hooks.md#keepaliveds-scripts).
        /// Values: program and arguments.
        NOTIFY_STOP("notify_stop", Withheld): Program = notify_program;
        /// Run at every change of state.
        /// Values: program and arguments.
        NOTIFY("notify", Withheld): Program = notify_program;
        /// User who runs the notify programs.
        /// Values: `USER` or `USER:GROUP`. Default: the daemon's.
        NOTIFY_USER("notify_user", Withheld): String = text(short_text);
        /// Also send a mail; needs [`[mail]`](#mail).
        /// Values: `true`, `false`.
        SMTP_ALERT("smtp_alert", HostOverrides): bool = boolean, default("false");

        /// Interval of announcements; `"0s"`: only after a takeover.
        /// Values: 0 s to 1 h.
        ANNOUNCE_REFRESH("announce_refresh", Cluster): Duration = time(ZERO..=MINUTE * 60),
            default("'30s'");
        /// How long a previous owner [finishes connections](vips.md#connections-after-a-switchover).
        /// Values: 0 s to 24 h. Default: 10 min for a proxy's VIP without a `role`, otherwise 0 s.
        FINISH("finish", Cluster): Duration = time(ZERO..=DAY);
        /// The ports whose connections a previous owner [finishes](vips.md#connections-after-a-switchover). It resets the others.
        /// Values: list of TCP ports. Default: 80, 443, and those of `balance` and of nginx's `http` block.
        FINISH_PORTS("finish_ports", Cluster): BTreeSet<u16> = tcp_ports(MAX_FINISH_PORTS), since(Level::FINISH_PORTS);
        /// How long the [connections of a silent owner](vips.md#connections-after-a-failover) are not reset; 3 s, or 0 s with a lease
        /// under 500 ms.
        /// Values: 0 s to 20 s.
        RESET_DELAY("reset_delay", Cluster): Duration = time(ZERO..=Duration::from_secs(20));
        /// [All nodes serve them](../guide/balancing.md#let-all-nodes-serve-requests).
        /// Values: list of TCP ports.
        BALANCE("balance", Cluster): BTreeSet<u16> = tcp_ports(MAX_BALANCED_PORTS);
        /// [Its API moves the VIP](cloud.md).
        /// Values: `aws`, `azure`, `digitalocean`, `google`, `hetzner`, `oracle`, `none`.
        CLOUD("cloud", Cluster): Announce = text(Announce::parse_cloud);
        /// `bgp`: [FRR or BIRD exports the VIP](../guide/bgp.md).
        /// Values: `arp`, `bgp`.
        ANNOUNCE("announce", Cluster): Announce = text(Announce::parse), default("'arp'");
        /// [The checks that count for this VIP](vips.md#checks-of-a-vip).
        /// Values: list of check names. Default: all, except roles.
        CHECKS("checks", Cluster): Vec<Track> = track::of_vip,
            keepalived("track_script");
        /// [Only a node that passes it may own the VIP](vips.md#a-vip-that-follows-a-role).
        /// Values: name of a check.
        ROLE("role", Cluster): String = text(check_name);
        /// The [ports](vips.md#ports) on which a node must listen to serve the VIP. Other nodes test them.
        /// Values: list of up to 8 TCP ports. Default: those of 80, 443 and its checks' `url` on which its owner listens.
        PORTS("ports", Cluster): BTreeSet<u16> = tcp_ports(haclusterd_proto::ports::MAX_PORTS), since(Level::PORTS);
        /// [Order of preference](vips.md#preferred-nodes); ranks before priorities.
        /// Values: list of node names.
        PREFER("prefer", Cluster): Vec<String> = nodes;
        /// No other node may own the VIP.
        /// Values: list of node names. Default: all nodes.
        ONLY("only", Cluster): Vec<String> = nodes;
        /// This node's base priority for this VIP.
        /// Values: 1 to 254. Default: `node.priority`.
        PRIORITY("priority", Host): Priority = number(priority), refusal(NO_PRIORITY);
        /// Each node uses its interface with the VIP's subnet.
        /// Values: `true`, `false`.
        FIND_INTERFACE("find_interface", Cluster): bool = boolean, default("false");
    }

    /// `[[check]]`: A [check](checks.md) of the health of a node.
    check "check." {
        /// Name of the check, which must be unique.
        /// Values: 1 to 32 letters, digits, spaces, `- _ .`. Default: the kind.
        NAME("name", HostOverrides, Identifies, MayDiffer): String = text(check_name);
        /// What to check.
        /// Values: `nginx`, `http`, `tcp`, `udp`, `script`, `process`, `file`, `interface`, `gateway`, `bgp`; `file`
        /// and `gateway` only in a node's file. Default: required.
        KIND("kind", HostOverrides, Identifies, MayDiffer), example(r#""nginx""#);
        /// Time from the start of one run to the next.
        /// Values: 10 ms to 10 min. Default: 1 s; `file`, `interface`: 100 ms.
        INTERVAL("interval", HostOverrides): Duration = time(MS * 10..=MINUTE * 10);
        /// A run that takes longer has failed.
        /// Values: 10 ms to 10 min. Default: the interval, at least 100 ms.
        TIMEOUT("timeout", HostOverrides): Duration = time(MS * 10..=MINUTE * 10);
        /// Passes in a row until the check is up.
        /// Values: 1 to 100. Default: 1.
        RISE("rise", HostOverrides): u32 = count(1..=100);
        /// Failures in a row until the check is down.
        /// Values: 1 to 100. Default: 1; `nginx`, `http`, `tcp`, `udp`, `gateway`: 2.
        FALL("fall", HostOverrides): u32 = count(1..=100);
        /// [Effect on the priority](checks.md#weight-and-priority).
        /// Values: -253 to 253. Default: 0.
        WEIGHT("weight", HostOverrides);
        /// Count up as down, and down as up.
        /// Values: `true`, `false`.
        REVERSE("reverse", HostOverrides): bool = boolean, default("false");
        /// State before the first result.
        /// Values: `undecided`, `up`, `down`.
        INITIAL("initial", HostOverrides): Initial =
            word(&[("undecided", Initial::Undecided), ("up", Initial::Up), ("down", Initial::Down)]),
            default("'undecided'");

        // http, and nginx with a URL
        /// For `http` and `nginx`: the page to request, without host names except `localhost`. `host`, `status`, `body`
        /// and `ca` need it.
        /// Values: `http://` or `https://`, `IP[:PORT]/PATH`. Default: required for `http`.
        URL("url", OwnAddressOnly, Subject, SecretQuery): Url = text(check_url), example(r#""http://127.0.0.1/""#);
        /// For `http` and `nginx`: the digest that the whole body must have.
        /// Values: the digits that `md5sum` prints.
        MD5("md5", HostOverrides): [u8; 16] = text(md5);
        /// For `http` and `nginx`: an expired certificate is only a warning.
        /// Values: `true`, `false`.
        ALLOW_EXPIRED("allow_expired", HostOverrides): bool = boolean, default("false");
        /// For `http` and `nginx`: expected status codes.
        /// Values: such as `"200-399"` or `"200,204"`.
        STATUS("status", HostOverrides): StatusSet = text(status), default("'200-399'");
        /// For `http` and `nginx`: the name for the Host header and TLS.
        /// Values: host name. Default: from `url`.
        HOST("host", HostOverrides): String = text(host);
        /// For `http` and `nginx`: the first 64 KiB must contain it.
        /// Values: text.
        BODY("body", HostOverrides): String = text(short_text);
        /// For `http` and `nginx`: the certificate must be issued by this CA.
        /// Values: PEM file.
        CA("ca", Host, RefusedFirst): PathBuf = text(absolute);
        /// For `http` and `nginx`: warn this long [before the certificate expires](checks.md#http).
        /// Values: 0 s to 365 days.
        CERTIFICATE_WARNING("certificate_warning", HostOverrides): Duration = time(ZERO..=DAY * 365),
            default("'14d'");

        // nginx
        /// For `nginx`: run once when nginx has died, before a failover.
        /// Values: such as `["systemctl", "restart", "nginx"]`.
        RESTART("restart", Host, RefusedFirst): Words = command_line;
        /// For `nginx`: nginx must answer again within this time.
        /// Values: 100 ms to 1 min.
        RESTART_TIMEOUT("restart_timeout", Host, RefusedFirst): Duration = time(MS * 100..=MINUTE),
            default("'5s'");
        /// For `nginx`: file with the process ID of the master.
        /// Values: absolute path. Default: found.
        PID_FILE("pid_file", Host, RefusedFirst, MayDiffer): PathBuf = text(absolute);
        /// For `nginx`: nginx must be able to write there; `[]`: not checked.
        /// Values: list of absolute paths. Default: found.
        LOG_DIRS("log_dirs", Host, RefusedFirst, MayDiffer): Vec<PathBuf> = texts(absolute);
        // The default is enough for nginx's buffers and a few minutes of a busy log.
        /// For `nginx`: less free space on the log disk is a failure.
        /// Values: such as `"64MiB"`.
        MIN_FREE("min_free", HostOverrides): u64 = text(bytes), default("'16MiB'");
        // A log rotation creates a handful of files.
        /// For `nginx`: fewer free inodes on the log disk are a failure.
        /// Values: 0 to 1,000,000.
        MIN_FREE_INODES("min_free_inodes", HostOverrides): u64 = count(0..=1_000_000), default("16");
        /// For `nginx`: file systems that must be mounted.
        /// Values: list of absolute paths.
        MOUNTS("mounts", Host, RefusedFirst): Vec<PathBuf> = texts(absolute);
        /// For `nginx`: [sites](sites.md#sites-of-one-host) that belong to single hosts or are abandoned, and are not compared.
        /// Values: list of names, such as `"*.lan"` or `"*:9113"`.
        HOST_SITES("host_sites", HostOverrides): Vec<String> = texts(site_pattern), since(Level::SITES);
        /// For `nginx`: nginx's `stub_status`, to count connections.
        /// Values: URL.
        STUB_STATUS("stub_status", OwnAddressOnly, SecretQuery): Url = text(check_url);
        /// For `nginx`, and `process` with `is_proxy`: let the program listen on VIPs of other nodes.
        /// Values: `true`, `false`.
        NONLOCAL_BIND("nonlocal_bind", HostOverrides, Switch): bool = boolean, default("true");

        // tcp and udp
        /// For `tcp` and `udp`: the address to test.
        /// Values: `IP:PORT`. Default: required.
        ADDRESS("address", OwnAddressOnly, Subject): SocketAddr = text(socket_address), example(r#""127.0.0.1:80""#);
        /// For `udp`: the bytes to send.
        /// Values: hexadecimal digits.
        SEND("send", HostOverrides): Vec<u8> = text(hex);
        /// For `udp`: an answer must arrive and begin with these bytes; `""` accepts any answer.
        /// Values: hexadecimal digits.
        EXPECT("expect", HostOverrides): Vec<u8> = text(hex);

        // script and process; nginx has `command` too
        /// For `script`: the program, with an absolute path; no shell is used. For `process`: the whole command line.
        /// For `nginx`: the command for `nginx -T`, if a wrapper starts nginx.
        /// Values: program and arguments, as a list. Default: required for `script`; `process` needs this or `program`;
        /// `nginx`: as nginx was started.
        COMMAND("command", ProgramNameOnly, Subject): Words = command_line,
            example(r#"["/usr/local/bin/check-app", "--fast"]"#), keepalived("script");
        /// For `script`: the user who runs the program.
        /// Values: user name or number.
        USER("user", Host, RefusedFirst): String = text(short_text), default("'nobody'");
        /// For `process`: the name that `ps -o comm` shows.
        /// Values: process name, 15 characters count. Default: this or `command` is required.
        PROGRAM("program", HostOverrides, Subject): String = text(short_text);
        /// For `process`: the program is [a proxy](checks.md#process), such as HAProxy.
        /// Values: `true`, `false`.
        IS_PROXY("is_proxy", HostOverrides): bool = boolean, default("false");
        /// For `process`: minimum number of processes.
        /// Values: 0 to 1,000,000.
        QUORUM("quorum", HostOverrides): u32 = count(0..=1_000_000), default("1");
        /// For `process`: maximum number of processes.
        /// Values: 0 to 1,000,000. Default: no limit.
        QUORUM_MAX("quorum_max", HostOverrides): u32 = count(0..=1_000_000);

        // file, interface, gateway and ping
        /// For `file`: the [file with a number](checks.md#file) that changes the priority.
        /// Values: absolute path. Default: required.
        PATH("path", Host): PathBuf = text(absolute), example(r#""/etc/haclusterd/weight""#);
        /// For `interface`: it must be up and have a carrier. For `gateway` with `arp`: where to ask.
        /// Values: interface name. Default: required for `interface`; `gateway`: the one with the subnet of `address`.
        INTERFACE("interface", HostOverrides, Subject, MayDiffer): String = text(interface),
            example(r#""eth1""#);
        /// For `gateway`: the address to ask.
        /// Values: IP address. Default: required.
        IP_ADDRESS("address", Host): IpAddr = text(ip), example(r#""10.0.0.1""#);
        /// For `gateway`: `arp` uses neighbor solicitations for IPv6.
        /// Values: `arp`, `icmp`.
        METHOD("method", Host): Method = word(&[("arp", Method::Arp), ("icmp", Method::Icmp)]), default("'arp'");
    }

    /// `[[hook]]`: A [program or webhook](hooks.md) for changes of a VIP, or for [alerts](alerts.md).
    hook "hook." {
        /// Name of the hook, which must be unique.
        /// Values: 1 to 63 letters, digits, `- _ . :`. Default: required.
        NAME("name", HostOverrides, MayDiffer): String = text(vip_name), example(r#""cloud""#);
        /// The program: an absolute path, or a [shared
        /// program](configuration.md#what-the-cluster-settings-cannot-have); success is exit code 0.
        /// Values: program and arguments, as a list. Default: this or `webhook` is required.
        COMMAND("command", ProgramNameOnly, Subject): Words = program, keepalived("script");
        /// HTTP POST of JSON; success is 2xx.
        /// Values: `http://` or `https://`, `[USER:PASSWORD@]HOST[:PORT]/PATH`. Default: this or `command` is required.
        WEBHOOK("webhook", HostOverrides, Subject, SecretUrl, RoutesSecret): Webhook = text(webhook_url);
        /// HTTP headers of the webhook.
        /// Values: table of up to 16 texts.
        HEADERS("headers", Host, RefusedFirst, Secret): Headers = webhook::headers;
        /// Proxy for the webhook.
        /// Values: `http://[USER:PASSWORD@]HOST:PORT`, `none`. Default: [from the environment](hooks.md#webhooks).
        PROXY("proxy", Host, RefusedFirst, Secret): Proxy = text(webhook::proxy);
        /// Run only for these.
        /// Values: names of `[[vip]]` and `[[vrrp]]`. Default: all.
        VIPS("vips", HostOverrides);
        /// User who runs `command`.
        /// Values: `USER` or `USER:GROUP`. Default: the daemon's.
        USER("user", Host, RefusedFirst): String = text(short_text);
        /// A run that takes longer has failed.
        /// Values: 100 ms to 10 min.
        TIMEOUT("timeout", HostOverrides): Duration = time(MS * 100..=MINUTE * 10), default("'30s'");
        /// Run again after this time while owner.
        /// Values: 1 s to 1 day.
        RECONCILE("reconcile", HostOverrides): Duration = time(SECOND..=DAY);
        /// Gets alerts; excludes `vips` and `reconcile`.
        /// Values: `true`, `false`.
        ALERTS("alerts", HostOverrides): bool = boolean, default("false");
        /// What a webhook for alerts gets.
        /// Values: `json`, `slack`, `ntfy`, `alertmanager`.
        FORMAT("format", HostOverrides): AlertFormat = word(&[
            ("json", AlertFormat::Json),
            ("slack", AlertFormat::Slack),
            ("ntfy", AlertFormat::Ntfy),
            ("alertmanager", AlertFormat::Alertmanager),
        ]), default("'json'");
    }

    /// `[mail]`: Mail for [alerts](alerts.md) and `smtp_alert`.
    mail "mail." {
        /// The SMTP server.
        /// Values: `HOST:PORT`. Default: required.
        SERVER("server", HostOverrides, RoutesSecret): (String, u16) = text(mail_server),
            example(r#""mail.example.com:587""#);
        /// `tls`: encrypted from the first byte.
        /// Values: `starttls`, `tls`, `none`. Default: `tls` for port 465, otherwise `starttls`.
        TLS("tls", HostOverrides, RoutesSecret): Security =
            word(&[("starttls", Security::Starttls), ("tls", Security::Tls), ("none", Security::None)]);
        /// The sender; `node.name` after the `@` becomes the host's full name.
        /// Values: mail address. Default: required.
        FROM("from", HostOverrides): String = text(mailbox), example(r#""haclusterd@example.com""#);
        /// The recipients.
        /// Values: list of mail addresses. Default: required.
        TO("to", HostOverrides): Vec<String> = recipients, example(r#"["admin@example.com"]"#);
        /// Name of this host in the SMTP greeting.
        /// Values: host name. Default: the host's full name.
        HELLO("hello", HostOverrides, MayDiffer): String = text(short_text);
        /// In brackets before the subject, as in keepalived.
        /// Values: text. Default: `node.name`.
        ROUTER_ID("router_id", HostOverrides, MayDiffer): String = text(short_text);
        /// Time limit for each step of an attempt.
        /// Values: 1 s to 10 min.
        TIMEOUT("timeout", HostOverrides): Duration = time(SECOND..=MINUTE * 10), default("'30s'");
        /// User name of the login.
        /// Values: text.
        USERNAME("username", Host, RefusedFirst): String = text(short_text),
            example(r#""haclusterd@example.com""#), refusal(NO_LOGIN);
        /// Password of the login.
        /// Values: text.
        PASSWORD("password", Host, RefusedFirst, Secret): secret::Secret = mail_password,
            example(r#""SECRET""#), refusal(NO_LOGIN), keepalived("auth_pass");
        /// Send alerts about the cluster.
        /// Values: `true`, `false`.
        ALERTS("alerts", HostOverrides): bool = boolean, default("true");
    }

    /// `[[vrrp]]`: A [virtual router](vrrp.md). It also has these keys of [`[[vip]]`](#vip): `name`, `addresses`,
    /// `interface`, `label`, `routes`, `rules`, `preempt`, `preempt_delay`, `real_prefix`, `notify…` and `smtp_alert`.
    vrrp "vrrp." {
        /// Move with the others, but are not in adverts.
        /// Values: list of addresses.
        EXCLUDED("excluded", Host): Vec<Address> = texts(place::address);
        /// Interval of announcements while master.
        /// Values: 0 s to 1 h.
        ANNOUNCE_REFRESH("announce_refresh", Host): Duration = time(ZERO..=MINUTE * 60), default("'0s'");
        /// Number of the group; unique on the link.
        /// Values: 1 to 255. Default: required.
        VRID("vrid", Host): u8 = count(1..=255), example("51"), keepalived("virtual_router_id");
        /// 255: this host has the addresses whenever its virtual router runs.
        /// Values: 1 to 255. Default: `node.priority`.
        PRIORITY("priority", Host): u8 = count(1..=255);
        /// Version of VRRP; keepalived's default for IPv4 is 2.
        /// Values: 2, 3.
        VERSION("version", Host): Version = number(vrrp_version), default("3");
        /// Time between two adverts.
        /// Values: 10 ms to 40.95 s; version 2: 1 s to 255 s.
        ADVERT_INTERVAL("advert_interval", Host): Duration = time(MS * 10..=SECOND * 255), default("'1s'"),
            keepalived("advert_int");
        /// `master`: do not wait three intervals at start.
        /// Values: `master`, `backup`.
        STATE("state", Host): bool = word(&[("master", true), ("backup", false)]), default("'backup'");
        /// The [password](vrrp.md#authentication) of all hosts; version 2 only.
        /// Values: 1 to 8 ASCII characters.
        PASSWORD("password", Host, Secret): secret::Secret = text(vrrp_password), keepalived("auth_pass");
        /// How to use the password.
        /// Values: `pass`, `ah`.
        AUTHENTICATION("authentication", Host): bool = word(&[("pass", false), ("ah", true)]), default("'pass'");
        /// Sign adverts, and refuse others.
        /// Values: list of numbered keys.
        HMAC_KEYS("hmac_keys", Host, Secret): Vec<HmacKey> = texts(hmac::key);
        /// Allowed difference between clocks; 0: any.
        /// Values: 0 s to 300 s. Default: 3 intervals, at least 5 s.
        HMAC_WINDOW("hmac_window", Host): Duration = time(ZERO..=hmac::MAX_WINDOW);
        // Whether this router signs its adverts, and whether it refuses those without an HMAC.
        /// The last two also accept adverts without a signature.
        /// Values: `enforce`, `permissive`, `receive-only`.
        HMAC_MODE("hmac_mode", Host): (bool, bool) =
            word(&[("enforce", (true, true)), ("permissive", (true, false)), ("receive-only", (false, false))]),
            default("'enforce'");
        /// Send adverts only to these, accept only theirs.
        /// Values: list of addresses. Default: none: multicast.
        UNICAST_PEERS("unicast_peers", Host): Vec<UnicastPeer> = texts(unicast_peer);
        /// Source of adverts; for IPv6, the link-local address.
        /// Values: address of this host. Default: first of the interface.
        SOURCE("source", Host): IpAddr = text(ip);
        /// Where adverts are sent without `unicast_peers`.
        /// Values: multicast address. Default: 224.0.0.18, ff02::12.
        MULTICAST_GROUP("multicast_group", Host): IpAddr = text(ip);
        /// Additional time for which the virtual router stays backup after the daemon's start.
        /// Values: 0 s to 4294 s.
        STARTUP_DELAY("startup_delay", Host): Duration = time(ZERO..=SECOND * 4294), default("'0s'");
        /// `false`: no fault while the interface is down.
        /// Values: `true`, `false`.
        TRACK_LINK("track_link", Host): bool = boolean, default("true");
        /// May be down; any other `dev` or `iif` then causes a fault.
        /// Values: interface names.
        UNTRACKED_INTERFACES("untracked_interfaces", Host): Vec<String> = texts(interface);
        /// The checksum of sent adverts covers a pseudo header (version 3 with IPv4); both forms are accepted.
        /// Values: `true`, `false`.
        CHECKSUM_PSEUDO_HEADER("checksum_pseudo_header", Host): bool = boolean, default("true");
        /// `false`: announce the addresses, but accept no packets.
        /// Values: `true`, `false`.
        ACCEPT("accept", Host, Switch): bool = boolean, default("true");
        /// All routers of a [group](#group) are master, or none.
        /// Values: name.
        GROUP("group", Host): String = text(vip_name);
        /// Checks that change this router's priority.
        /// Values: list of checks. Default: all checks.
        TRACK("track", Host): Vec<Track> = track::of_router;
        /// Use the MAC address of the group.
        /// Values: `true`, `false`.
        VIRTUAL_MAC("virtual_mac", Host): bool = boolean, default("false");
        /// Interface that has this MAC address.
        /// Values: interface name. Default: `vrrp.VRID`, IPv6: `vrrp6.VRID`.
        VIRTUAL_MAC_INTERFACE("virtual_mac_interface", Host): String = text(interface);
    }

    /// `[[group]]`: Programs and mails for a [group of virtual routers](vrrp.md#groups) as a whole. It also has
    /// `notify…` and `smtp_alert` of [`[[vip]]`](#vip). `notify` gets the arguments `GROUP NAME STATE 0`.
    group "group." {
        /// The `group` of the virtual routers.
        /// Values: 1 to 63 letters, digits, `- _ . :`. Default: required.
        NAME("name", Host): String = text(vip_name), example(r#""G1""#);
    }

    /// `[[instance]]`: A name under which a VIP runs notify programs and appears in the FIFO, instead of its own.
    /// `migrate --finish` writes these for a sync group. It also has `notify…` and `smtp_alert` of [`[[vip]]`](#vip).
    instance "instance." {
        /// The name that the programs get.
        /// Values: 1 to 63 letters, digits, `- _ . :`. Default: required.
        NAME("name", Host): String = text(vip_name), example(r#""VI_1""#);
        /// The VIP whose state it has.
        /// Values: name. Default: required.
        VIP("vip", Host): String = text(vip_name), example(r#""web""#);
        /// A [`[[group]]`](#group) that has this state too.
        /// Values: name.
        GROUP("group", Host): String = text(vip_name);
    }

    /// `[notify]`: A FIFO that gets the changes of state, as in keepalived.
    notify "notify." {
        /// Gets one line per change.
        /// Values: absolute path. Default: required.
        FIFO("fifo", Host): PathBuf = text(absolute), example(r#""/run/haclusterd/notify""#);
        /// Reads the FIFO.
        /// Values: program and arguments, as a list.
        FIFO_SCRIPT("fifo_script", Host): Words = program;
        /// Runs the script and owns a new FIFO.
        /// Values: `USER` or `USER:GROUP`. Default: the daemon's.
        USER("user", Host): String = text(short_text);
    }

    /// `[[setup]]`: Programs that prepare the host before the daemon serves a VIP, and undo that after it has stopped.
    setup "setup." {
        /// Prepares the host; tables start in their order.
        /// Values: program and arguments. Default: this or `stop` is required.
        START("start", Host): Words = program, example(r#"["/PATH", …], stop, or both"#);
        /// Undoes `start`; tables stop in the opposite order.
        /// Values: program and arguments. Default: this or `start` is required.
        STOP("stop", Host): Words = program;
        /// User who runs both programs.
        /// Values: `USER` or `USER:GROUP`. Default: the daemon's.
        USER("user", Host): String = text(short_text);
        /// A program is ended after this time.
        /// Values: 1 s to 1000 s.
        TIMEOUT("timeout", Host): Duration = time(SECOND..=SECOND * 1000), default("'10s'");
    }

    /// `[[service]]`: A [balanced service](balancing.md).
    service "service." {
        /// Name in logs and metrics.
        /// Values: text. Default: the first address.
        NAME("name", Host): String = text(vip_name);
        /// The protocol that clients use.
        /// Values: `tcp`, `udp`, `sctp`.
        PROTOCOL("protocol", Host): Protocol = text(protocol), default("'tcp'");
        /// Where clients connect; port 0 means all ports.
        /// Values: `IP:PORT`, `fwmark N`, `fwmark N ipv6`. Default: required.
        ADDRESSES("addresses", Host), example(r#"["10.0.0.100:80"]"#), keepalived("virtual_ipaddress");
        /// How a server is chosen; see `man ipvsadm`.
        /// Values: `rr`, `wrr`, `lc`, `wlc`, `lblc`, `lblcr`, `sh`, `mh`, `dh`, `fo`, `ovf`, `sed`, `nq`, `twos`.
        SCHEDULER("scheduler", Host): &str = text(scheduler), default("'wlc'");
        /// `fallback` and `port` are for the schedulers `sh` and `mh`, and `one-packet` is for UDP.
        /// Values: `fallback`, `port`, `one-packet`, `flag-3`.
        FLAGS("flags", Host): Vec<u32> = texts(|word| one_of(word, &Scheduling::FLAGS));
        /// How long a client stays with its server.
        /// Values: 1 s to 24 days.
        PERSISTENCE("persistence", Host): Duration = time(SECOND..=MAX_IPVS_TIME);
        /// Such a network counts as one client.
        /// Values: prefix length. Default: one address.
        PERSISTENCE_PREFIX("persistence_prefix", Host);
        /// Sum of weights that healthy servers must have.
        /// Values: from 1.
        QUORUM("quorum", Host): u32 = count(1..=i32::MAX), default("1");
        /// The sum of weights must pass `quorum` by this much.
        /// Values: from 0.
        HYSTERESIS("hysteresis", Host): u32 = count(0..=i32::MAX), default("0");
        /// Run all `notify_down` when the service is removed.
        /// Values: `true`, `false`.
        NOTIFY_AT_STOP("notify_at_stop", Host): bool = boolean, default("false");
        /// Checks of all servers except sorry servers.
        /// Values: [tables](#servicecheck).
        CHECK("check", Host);
        /// The real servers.
        /// Values: [tables](#serviceserver).
        SERVER("server", Host);

        // `[[service.server]]` has these too.
        /// How packets get to the servers.
        /// Values: `dr`, `nat`, `tun`. Default: required.
        METHOD("method", Host): Forwarding = text(forwarding), example(r#""dr", "nat" or "tun""#);
        /// A failed server gets weight 0, and keeps its connections.
        /// Values: `true`, `false`.
        INHIBIT_ON_FAILURE("inhibit_on_failure", Host): bool = boolean, default("false");
        /// Runs when the quorum is gained.
        /// Values: program and arguments.
        NOTIFY_UP("notify_up", Host): Program = notify_program;
        /// Runs when the quorum is lost.
        /// Values: program and arguments.
        NOTIFY_DOWN("notify_down", Host): Program = notify_program;
    }

    /// `[[service.server]]`: A real server. It can override `method` and `inhibit_on_failure` of its service. Its own
    /// `notify_up` and `notify_down` run when its checks pass or fail.
    server "service.server." {
        /// Address of the server; only `nat` can change the port.
        /// Values: `IP`, `IP:PORT`. Default: required.
        ADDRESS("address", Host): SocketAddr = text(server_address), example(r#""10.0.0.21""#);
        /// 0: no new connections.
        /// Values: 0 to 65535.
        WEIGHT("weight", Host): u32 = count(0..=65_535), default("1");
        /// Replaces the other servers while they have no quorum.
        /// Values: `true`, `false`.
        SORRY("sorry", Host): bool = boolean, default("false");
        /// The server gets no new connections at this number; 0 means no limit.
        /// Values: from 0.
        MAX_CONNECTIONS("max_connections", Host): u32 = count(0..=i32::MAX), default("0");
        /// The server gets new connections again below this number; 0 means 3/4 of `max_connections`.
        /// Values: from 0.
        RESUME_CONNECTIONS("resume_connections", Host): u32 = count(0..=i32::MAX), default("0");
        /// Checks of this server.
        /// Values: [tables](#servicecheck).
        CHECK("check", Host);
    }

    /// `[[service.check]]`: A check of real servers; `[[service.server.check]]` is the same for one server. It also has
    /// the keys of [`[[check]]`](#check), except `weight`.
    server_check "service.check." {
        /// What to check. For `http`, `url` is a path, or a URL such as `https://{server}:8443/up`. For `tcp`, `udp`
        /// and `ping`, `address` is the server's by default.
        /// Values: such as `http`, `tcp`, `udp`, `ping`, `script`. Default: required.
        KIND("kind", Host), example(r#""http""#);
        /// A failed check is repeated after this time, until `fall` is reached.
        /// Values: 0 s to 10 min. Default: `interval`.
        RETRY_DELAY("retry_delay", Host): Duration = time(ZERO..=MINUTE * 10);
        /// For `script`: exit codes 2 to 255 set weights 0 to 253.
        /// Values: `true`, `false`.
        SETS_WEIGHT("sets_weight", Host): bool = boolean, default("false");
    }

    /// `[ipvs]`: The kernel's load balancer.
    ipvs "ipvs." {
        /// An idle connection is forgotten after this time.
        /// Values: 1 s to 24 days. Default: the kernel's, 15 min.
        TCP_TIMEOUT("tcp_timeout", Host): Duration = time(SECOND..=MAX_IPVS_TIME);
        /// A closed connection is forgotten after this time.
        /// Values: 1 s to 24 days. Default: the kernel's, 2 min.
        TCP_FIN_TIMEOUT("tcp_fin_timeout", Host): Duration = time(SECOND..=MAX_IPVS_TIME);
        /// A UDP client is forgotten after this time.
        /// Values: 1 s to 24 days. Default: the kernel's, 5 min.
        UDP_TIMEOUT("udp_timeout", Host): Duration = time(SECOND..=MAX_IPVS_TIME);
        /// Kernels exchange all connections there, by unauthenticated multicast.
        /// Values: interface name.
        SYNC_INTERFACE("sync_interface", Host): String = text(interface);
        /// Identifies that exchange; the same on all hosts.
        /// Values: 0 to 255.
        SYNC_ID("sync_id", Host): u8 = count(0..=255), default("0");
    }

    /// `[files]`: What this host [shares](files.md) with the hosts that it trusts. `haclusterd files trust` writes it.
    files "files." {
        /// The directories that trusted hosts may read and replace.
        /// Values: 1 to 16 absolute paths.
        PATHS("paths", Host): Vec<PathBuf> = texts(shared_files::path), default(r#"["/etc/nginx", "/etc/letsencrypt"]"#);
        /// The hosts that may do that, and so run anything as root here.
        /// Values: list of `NAME KEY`, as `haclusterd files key` prints them. Default: required.
        TRUSTED("trusted", Host): Vec<Trusted> = texts(shared_files::trusted), example("[]");
    }

    /// `[web]`: The [HTTP server](configuration.md#the-http-server) for metrics and the status page.
    web "web." {
        /// Address of the HTTP server.
        /// Values: `IP:PORT`. Default: required.
        LISTEN("listen", Host): SocketAddr = text(socket_address), example(r#""127.0.0.1:9746""#);
        /// Also serve the status page.
        /// Values: `true`, `false`.
        PAGE("page", Host): bool = boolean, default("false");
        /// Names that clients may use for this server.
        /// Values: list of DNS names.
        HOSTS("hosts", Host): Vec<String> = texts(|name| Ok(name.to_owned()));
    }
}
