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
use haclusterd_proto::{Priority, Role};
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

    /// `[cluster]`: This table sets how the nodes vote, and how fast a failover is. Most clusters work with the
    /// defaults.
    cluster "cluster." {
        /// At most this many nodes vote on the owners of the VIPs. They are the voters.
        /// Values: 1, 3, 5, 7.
        VOTERS_MAX("voters_max", Cluster): usize = number(odd_voters), default("3");
        /// What a node does in a [cluster of two](configuration.md#two-voters) when it loses contact with the other
        /// node. With `hold`, it serves the VIPs and risks a split brain. With `release`, it serves none.
        /// Values: `hold`, `release`.
        ON_MINORITY("on_minority", Cluster, AlwaysShown): bool = word(IS_RELEASE), default("'hold'");
        /// If one of three voters stays down, either of the other two may serve alone. This risks a split brain.
        /// Values: `true`, `false`.
        PAIR_FALLBACK("pair_fallback", Cluster): bool = boolean, default("false");
        /// If you [shut the hosts down](operations.md#shutting-all-hosts-down) one by one, the last one still serves.
        /// When you start them again, the VIPs wait for that host.
        /// Values: `true`, `false`.
        YIELD_VOTES("yield_votes", Cluster): bool = boolean, default("true");
        /// The cluster removes a node that has been absent for this long.
        /// Values: 10 s to 30 days. Default: never.
        FORGET_AFTER("forget_after", Cluster): Duration = text(forget_after);
        /// The cluster moves VIPs to distribute them among nodes of equal priority.
        /// Values: `true`, `false`.
        SPREAD("spread", Cluster): bool = boolean, default("false");
        /// If no node is healthy, `hold` still gives each VIP an owner, and `release` leaves the VIPs without one.
        /// Values: `hold`, `release`.
        ALL_FAILED("all_failed", Cluster, AlwaysShown): bool = word(IS_RELEASE), default("'hold'");
        /// A [preset](configuration.md#advert-interval-and-lease) for `advert_interval` and `lease`. Needs a restart.
        /// Values: `lan`, `fast`, `aggressive`, `wan`.
        PROFILE("profile", Cluster): Timers = text(profile), default("'lan'");
        /// The time between two heartbeats (adverts) of a node. Set it together with `lease`, instead of `profile`.
        /// Needs a restart.
        /// Values: 5 ms to 10 s. Default: from `profile`.
        ADVERT_INTERVAL("advert_interval", Cluster): Duration = time(MS * 5..=SECOND * 10),
            keepalived("advert_int");
        // The message about a restart names this key for all three that set the timers.
        /// How long an owner keeps a VIP without hearing from the voters. It must be at least four times
        /// `advert_interval`.
        /// Values: 50 ms to 60 s. Default: from `profile`.
        LEASE("lease", Cluster): Duration = time(MIN_LEASE..=MAX_LEASE),
            restart(|old, new| old.cluster.timers != new.cluster.timers);
        /// The address of your router. In a cluster of two, a node only takes over while the router answers, which
        /// makes a split brain less likely.
        /// Values: IP address.
        GATEWAY("gateway", Cluster): IpAddr = text(ip);
        /// A VIP goes to a healthy node rather than one with a failed check, whatever the priorities and weights are.
        /// Values: `true`, `false`.
        STRICT_HEALTH("strict_health", Cluster, Switch, AlwaysShown): bool = boolean, default("true");
        /// Only these nodes may change the members and settings of the cluster.
        /// Values: list of node names. Default: all nodes.
        MANAGED_FROM("managed_from", Cluster): Vec<String> = texts(name);
        /// This key has no effect, but nodes compare it. If an earlier `haclusterd init` has written it, leave it in that cluster.
        /// Values: 2.
        LEVEL("level", Cluster): u8 = number(level);
    }

    /// `[node]`: This table has the name, the addresses and the priority of this node. `haclusterd init` and
    /// `haclusterd join` write it.
    node "node." {
        /// The name of this node. To change it, run `haclusterd reset`, and join again.
        /// Values: 1 to 63 characters of `a-z 0-9 -`. Default: required.
        NAME("name", Host): String = text(name), example(r#""lb1""#),
            restart(|old, new| old.node.name != new.node.name);
        /// The address and UDP port at which the other nodes reach this host.
        /// Values: `IP[:PORT]`; the default port is 7946. Default: required.
        LISTEN("listen", Host): SocketAddr = text(node_address), example(r#""10.0.0.11:7946""#),
            restart(|old, new| old.node.listen != new.node.listen);
        /// The address of this host on a [second network](operations.md#use-two-networks) between the nodes.
        /// Values: as for `listen`.
        SECOND_LISTEN("second_listen", Host): SocketAddr = text(node_address),
            restart(|old, new| old.node.second_listen != new.node.second_listen);
        /// With `witness`, this node votes, but never owns a VIP. To change this key, run `haclusterd reset`, and join
        /// again.
        /// Values: `member`, `witness`.
        ROLE("role", Host): Role = text(role), default("'member'"),
            restart(|old, new| old.node.role != new.node.role);
        /// The healthy node with the highest priority owns the VIPs.
        /// Values: 1 to 254.
        PRIORITY("priority", Host): Priority = number(priority), default("100");
        /// The network interface for VIPs that do not name their own.
        /// Values: interface name.
        INTERFACE("interface", Host): String = text(interface);
        /// Further addresses at which this node looks for the other nodes.
        /// Values: list of `IP[:PORT]` or `NAME[:PORT]`.
        SEEDS("seeds", Host): Vec<Seed> = texts(str::parse::<Seed>);
        /// A file with a join token. If the cluster has removed this node because of `forget_after`, the node joins
        /// again with that token.
        /// Values: absolute path.
        TOKEN_FILE("token_file", Host): PathBuf = text(absolute);
        /// The DSCP value that marks packets to other nodes, such as 48 for CS6.
        /// Values: 0 to 63.
        DSCP("dscp", Host): u8 = count(0..=63), default("0"), restart(|old, new| old.node.dscp != new.node.dscp);
        /// How long a notify script waits for the previous one to end. After this time, both run at once. With this key,
        /// a script that hangs is ended after 1 hour instead of 1 minute.
        /// Values: 0 s to 60 s. Default: until the previous one has ended.
        NOTIFY_WAIT("notify_wait", Host): Duration = time(ZERO..=SECOND * 60);
        /// The daemon runs with real-time priority, so that a busy host does not delay it.
        /// Values: `true`, `false`.
        REALTIME("realtime", Host, Switch): bool = boolean, default("true"),
            restart(|old, new| old.node.realtime != new.node.realtime);
        /// With `true`, a failover resets the open connections of this node, so that clients do not hang. With `false`,
        /// it misses those opened in the last 10 to 20 s.
        /// Values: `true`, `false`.
        TRACK_CONNECTIONS("track_connections", Host, Switch): bool = boolean, default("true"),
            restart(|old, new| old.node.track_connections != new.node.track_connections);
        /// The file with the API token for Hetzner Cloud or DigitalOcean.
        /// Values: absolute path.
        CLOUD_TOKEN_FILE("cloud_token_file", Host): PathBuf = text(absolute),
            default("'/etc/haclusterd/cloud-token'");
    }

    /// `[[vip]]`: Each table defines a [VIP](vips.md): one or more addresses that one node, the owner, has at a time.
    /// Most VIPs only need `addresses`. The `notify…` keys run
    /// [scripts written for keepalived](hooks.md#keepaliveds-scripts).
    vip "vip." {
        // `[[vrrp]]` has these too.
        /// The name of the VIP in commands and logs.
        /// Values: 1 to 63 letters, digits, `- _ . :`. Default: first address.
        NAME("name", Cluster, Identifies): String = text(vip_name);
        /// The addresses of the VIP, which always move together.
        /// Values: list of `IP[/LENGTH] [dev INTERFACE] [label LABEL]`. Default: required.
        ADDRESSES("addresses", Cluster, Identifies): Vec<Address> = texts(place::address),
            example(r#"["10.0.0.100/24"]"#), keepalived("virtual_ipaddress");
        /// The network interface that gets the addresses.
        /// Values: interface name. Default: `node.interface`.
        INTERFACE("interface", HostOverrides): String = text(interface);
        /// The label of the IPv4 addresses, such as `eth0:web`.
        /// Values: up to 15 characters.
        LABEL("label", HostOverrides): String = text(place::checked_label);
        /// The addresses get their configured prefix length instead of /32 or /128, as radvd and dnsmasq need.
        /// Values: `true`, `false`.
        REAL_PREFIX("real_prefix", Cluster): bool = boolean, default("false");
        /// The [routes](vips.md#routes-and-rules) that move with the VIP, written as for `ip route add`.
        /// Values: list of texts.
        ROUTES("routes", Cluster, FileWins), keepalived("virtual_routes");
        /// The routing rules that move with the VIP, written as for `ip rule add`.
        /// Values: list of texts.
        RULES("rules", Cluster, FileWins), keepalived("virtual_rules");
        /// A node takes the VIP from a healthy owner if it has a higher priority, or comes earlier in `prefer`. If the
        /// VIP has a `role`, the default is `false`.
        /// Values: `true`, `false`.
        PREEMPT("preempt", Cluster, Switch, AlwaysShown): bool = boolean, default("true");
        /// How long a node waits before it takes the VIP because of `preempt`.
        /// Values: 0 s to 1000 s.
        PREEMPT_DELAY("preempt_delay", Cluster, AlwaysShown): Duration = time(ZERO..=SECOND * 1000),
            default("'0s'");

        // `[[vrrp]]` and `[[group]]` have these too.
        /// Runs when this node becomes the owner.
        /// Values: program and arguments.
        NOTIFY_MASTER("notify_master", Withheld): Program = notify_program;
        /// Runs when this node becomes a backup.
        /// Values: program and arguments.
        NOTIFY_BACKUP("notify_backup", Withheld): Program = notify_program;
        /// Runs when this node becomes unable to own the VIP.
        /// Values: program and arguments.
        NOTIFY_FAULT("notify_fault", Withheld): Program = notify_program;
        /// Runs when the daemon stops.
        /// Values: program and arguments.
        NOTIFY_STOP("notify_stop", Withheld): Program = notify_program;
        /// Runs at every change of state, with the same arguments as in keepalived.
        /// Values: program and arguments.
        NOTIFY("notify", Withheld): Program = notify_program;
        /// The user who runs the `notify…` programs.
        /// Values: `USER` or `USER:GROUP`. Default: the daemon's.
        NOTIFY_USER("notify_user", Withheld): String = text(short_text);
        /// A node sends a mail when its state for this VIP changes. This needs `[mail]`.
        /// Values: `true`, `false`.
        SMTP_ALERT("smtp_alert", HostOverrides): bool = boolean, default("false");

        /// How often the owner repeats its gratuitous ARP. With `"0s"`, the owner only sends it after a takeover.
        /// Values: 0 s to 1 h.
        ANNOUNCE_REFRESH("announce_refresh", Cluster): Duration = time(ZERO..=MINUTE * 60),
            default("'30s'");
        /// How long a previous owner keeps serving its open connections after a
        /// [planned move](connections.md#after-a-switchover).
        /// Values: 0 s to 24 h. Default: 10 min for a proxy such as nginx; 0 s for other services, or if the VIP has a
        /// `role`.
        FINISH("finish", Cluster): Duration = time(ZERO..=DAY);
        /// After a planned move, the previous owner keeps serving the connections to these ports. All other connections
        /// are reset.
        /// Values: list of TCP ports. Default: 80, 443, and the ports in `balance` and in nginx's `http` block.
        FINISH_PORTS("finish_ports", Cluster): BTreeSet<u16> = tcp_ports(MAX_FINISH_PORTS);
        /// After a [failover](connections.md#after-a-failover), the new owner waits this long before it resets the open
        /// connections, in case the previous owner has only paused.
        /// Values: 0 s to 20 s. Default: 3 s; 0 s with a lease under 500 ms.
        RESET_DELAY("reset_delay", Cluster): Duration = time(ZERO..=Duration::from_secs(20));
        /// The owner distributes connections to these ports
        /// [among all nodes](../guide/balancing.md#let-all-nodes-serve-requests).
        /// Values: list of TCP ports.
        BALANCE("balance", Cluster): BTreeSet<u16> = tcp_ports(MAX_BALANCED_PORTS);
        /// The [cloud](cloud.md) whose API the daemon calls to move the VIP.
        /// Values: `aws`, `azure`, `digitalocean`, `google`, `hetzner`, `oracle`, `none`.
        CLOUD("cloud", Cluster): Announce = text(Announce::parse_cloud);
        /// How the network learns where the VIP is. With [`bgp`](../guide/bgp.md), FRR or BIRD on the owner exports a
        /// route.
        /// Values: `arp`, `bgp`.
        ANNOUNCE("announce", Cluster): Announce = text(Announce::parse), default("'arp'");
        /// The health checks that apply to this VIP.
        /// Values: list of check names. Default: all checks that no VIP names as its `role`.
        CHECKS("checks", Cluster): Vec<Track> = track::of_vip,
            keepalived("track_script");
        /// A check that a node must pass to own the VIP, such as "is the primary database".
        /// Values: name of a check.
        ROLE("role", Cluster): String = text(check_name);
        /// The [ports](vips.md#ports) on which a node must listen to serve the VIP.
        /// Values: list of up to 8 TCP ports. Default: 80, 443 and the ports in the `url` of the VIP's checks, if the
        /// owner listens on them.
        PORTS("ports", Cluster): BTreeSet<u16> = tcp_ports(haclusterd_proto::ports::MAX_PORTS);
        /// The first healthy node in this list owns the VIP, whatever the priorities are.
        /// Values: list of node names.
        PREFER("prefer", Cluster): Vec<String> = nodes;
        /// Only these nodes may own the VIP.
        /// Values: list of node names. Default: all nodes.
        ONLY("only", Cluster): Vec<String> = nodes;
        /// The priority of this node for this VIP.
        /// Values: 1 to 254. Default: `node.priority`.
        PRIORITY("priority", Host): Priority = number(priority), refusal(NO_PRIORITY);
        /// Each node puts the VIP on the interface where it has an address in the VIP's subnet.
        /// Values: `true`, `false`.
        FIND_INTERFACE("find_interface", Cluster): bool = boolean, default("false");
    }

    /// `[[check]]`: Each table defines a [health check](checks.md). When it fails on a node, the VIPs move to a healthy
    /// node. The key `kind` says what is tested, and many other keys only apply to certain kinds.
    check "check." {
        /// The unique name of the check.
        /// Values: 1 to 32 letters, digits, spaces, `- _ .`. Default: the kind.
        NAME("name", HostOverrides, Identifies, MayDiffer): String = text(check_name);
        /// What the check tests. The kinds `file` and `gateway` only work in the node's file.
        /// Values: `nginx`, `http`, `tcp`, `udp`, `script`, `process`, `file`, `interface`, `gateway`, `bgp`. Default:
        /// required.
        KIND("kind", HostOverrides, Identifies, MayDiffer), example(r#""nginx""#);
        /// How often the check runs.
        /// Values: 10 ms to 10 min. Default: 1 s; 100 ms for `file`, `interface` and `bgp`.
        INTERVAL("interval", HostOverrides): Duration = time(MS * 10..=MINUTE * 10);
        /// A run fails if it takes longer than this.
        /// Values: 10 ms to 10 min. Default: the interval, at least 100 ms.
        TIMEOUT("timeout", HostOverrides): Duration = time(MS * 10..=MINUTE * 10);
        /// The check is up after this many passed runs in a row.
        /// Values: 1 to 100. Default: 1; 15 for `bgp`.
        RISE("rise", HostOverrides): u32 = count(1..=100);
        /// The check is down after this many failed runs in a row.
        /// Values: 1 to 100. Default: 2 for `nginx`, `http`, `tcp`, `udp` and `gateway`, otherwise 1.
        FALL("fall", HostOverrides): u32 = count(1..=100);
        /// A negative [weight](checks.md#weight-and-priority) lowers the node's priority while the check is down, and a
        /// positive one raises it while the check is up. With 0, a failure makes the node give up its VIPs.
        /// Values: -253 to 253; -254 to 254 for `process`; -32768 to 32767 for `file`. Default: 0; 1 for `file`.
        WEIGHT("weight", HostOverrides);
        /// A passed run is treated as failed, and a failed one as passed.
        /// Values: `true`, `false`.
        REVERSE("reverse", HostOverrides): bool = boolean, default("false");
        /// The state of the check until its first result.
        /// Values: `undecided`, `up`, `down`.
        INITIAL("initial", HostOverrides): Initial =
            word(&[("undecided", Initial::Undecided), ("up", Initial::Up), ("down", Initial::Down)]),
            default("'undecided'");

        // http, and nginx with a URL
        /// For `http` and `nginx`: the page to request. Use an IP address or `localhost`, not a DNS name. A check of
        /// kind `nginx` needs `url` if it has keys such as `status`, `body` or `ca`.
        /// Values: `http://` or `https://` URL. Default: required for `http`.
        URL("url", OwnAddressOnly, Subject, SecretQuery): Url = text(check_url), example(r#""http://127.0.0.1/""#);
        /// For `http` and `nginx`: the MD5 sum that the page must have.
        /// Values: hexadecimal digits.
        MD5("md5", HostOverrides): [u8; 16] = text(md5);
        /// For `http` and `nginx`: an expired certificate only causes a warning.
        /// Values: `true`, `false`.
        ALLOW_EXPIRED("allow_expired", HostOverrides): bool = boolean, default("false");
        /// For `http` and `nginx`: the HTTP status codes that pass.
        /// Values: such as `"200-399"` or `"200,204"`.
        STATUS("status", HostOverrides): StatusSet = text(status), default("'200-399'");
        /// For `http` and `nginx`: the name to send in the Host header and in TLS.
        /// Values: host name. Default: from `url`.
        HOST("host", HostOverrides): String = text(host);
        /// For `http` and `nginx`: a text that the first 64 KiB of the page must contain.
        /// Values: text.
        BODY("body", HostOverrides): String = text(short_text);
        /// For `http` and `nginx`: the CA that must have issued the server's certificate.
        /// Values: path of a PEM file.
        CA("ca", Host, RefusedFirst): PathBuf = text(absolute);
        /// For `http` and `nginx`: `haclusterd status` warns this long before the certificate expires.
        /// Values: 0 s to 365 days.
        CERTIFICATE_WARNING("certificate_warning", HostOverrides): Duration = time(ZERO..=DAY * 365),
            default("'14d'");

        // nginx
        /// For `nginx`: a command that is tried once when nginx has died, before the VIPs move.
        /// Values: such as `["systemctl", "restart", "nginx"]`.
        RESTART("restart", Host, RefusedFirst): Words = command_line;
        /// For `nginx`: how soon nginx must answer again after `restart`.
        /// Values: 100 ms to 1 min.
        RESTART_TIMEOUT("restart_timeout", Host, RefusedFirst): Duration = time(MS * 100..=MINUTE),
            default("'5s'");
        /// For `nginx`: the pid file of its master process.
        /// Values: absolute path. Default: detected.
        PID_FILE("pid_file", Host, RefusedFirst, MayDiffer): PathBuf = text(absolute);
        /// For `nginx`: the log directories that must be writable. `[]` turns this test off.
        /// Values: list of absolute paths. Default: detected.
        LOG_DIRS("log_dirs", Host, RefusedFirst, MayDiffer): Vec<PathBuf> = texts(absolute);
        // The default is enough for nginx's buffers and a few minutes of a busy log.
        /// For `nginx`: the free space that the disk of the logs must have.
        /// Values: such as `"64MiB"`.
        MIN_FREE("min_free", HostOverrides): u64 = text(bytes), default("'16MiB'");
        // A log rotation creates a handful of files.
        /// For `nginx`: the free inodes that the disk of the logs must have.
        /// Values: 0 to 1,000,000.
        MIN_FREE_INODES("min_free_inodes", HostOverrides): u64 = count(0..=1_000_000), default("16");
        /// For `nginx`: the file systems that must be mounted.
        /// Values: list of absolute paths.
        MOUNTS("mounts", Host, RefusedFirst): Vec<PathBuf> = texts(absolute);
        /// For `nginx`: the [sites](sites.md#sites-of-one-host) to leave out when the nodes compare which sites they
        /// serve.
        /// Values: list of names, such as `"*.lan"` or `"*:9113"`.
        HOST_SITES("host_sites", HostOverrides): Vec<String> = texts(site_pattern);
        /// For `nginx`: the URL of its `stub_status` page, which shows the number of connections.
        /// Values: URL.
        STUB_STATUS("stub_status", OwnAddressOnly, SecretQuery): Url = text(check_url);
        /// For `nginx`, and `process` with `is_proxy`: the daemon sets `ip_nonlocal_bind`, so that the proxy can listen
        /// on a VIP that another node owns.
        /// Values: `true`, `false`.
        NONLOCAL_BIND("nonlocal_bind", HostOverrides, Switch): bool = boolean, default("true");

        // tcp and udp
        /// For `tcp` and `udp`: the address and port to test.
        /// Values: `IP:PORT`. Default: required.
        ADDRESS("address", OwnAddressOnly, Subject): SocketAddr = text(socket_address), example(r#""127.0.0.1:80""#);
        /// For `udp`: the bytes to send.
        /// Values: hexadecimal digits.
        SEND("send", HostOverrides): Vec<u8> = text(hex);
        /// For `udp`: the bytes with which the answer must begin. `""` accepts any answer.
        /// Values: hexadecimal digits. Default: no answer is needed.
        EXPECT("expect", HostOverrides): Vec<u8> = text(hex);

        // script and process; nginx has `command` too
        /// For `script`: the program to run. For `process`: the whole command line to look for. For `nginx`: the
        /// command to use for `nginx -T`, if a wrapper starts nginx.
        /// Values: program and arguments. Default: required for `script`.
        COMMAND("command", ProgramNameOnly, Subject): Words = command_line,
            example(r#"["/usr/local/bin/check-app", "--fast"]"#), keepalived("script");
        /// For `script`: the user who runs the program.
        /// Values: user name or number.
        USER("user", Host, RefusedFirst): String = text(short_text), default("'nobody'");
        /// For `process`: the name to look for, as `ps -o comm` shows it.
        /// Values: name; only 15 characters are compared. Default: this or `command` is required.
        PROGRAM("program", HostOverrides, Subject): String = text(short_text);
        /// For `process`: the program is a [proxy](checks.md#process) such as HAProxy, so it keeps serving its open
        /// connections after a planned move, as nginx does.
        /// Values: `true`, `false`.
        IS_PROXY("is_proxy", HostOverrides): bool = boolean, default("false");
        /// For `process`: at least this many processes must run.
        /// Values: 0 to 1,000,000.
        QUORUM("quorum", HostOverrides): u32 = count(0..=1_000_000), default("1");
        /// For `process`: at most this many processes may run.
        /// Values: 0 to 1,000,000. Default: no limit.
        QUORUM_MAX("quorum_max", HostOverrides): u32 = count(0..=1_000_000);

        // file, interface, gateway and ping
        /// For `file`: a file that contains a number. The number is multiplied by `weight` and added to the node's
        /// priority.
        /// Values: absolute path. Default: required.
        PATH("path", Host): PathBuf = text(absolute), example(r#""/etc/haclusterd/weight""#);
        /// For `interface`: the interface that must be up and have a carrier. For `gateway`: the interface for the ARP
        /// requests.
        /// Values: interface name. Default: required for `interface`; detected for `gateway`.
        INTERFACE("interface", HostOverrides, Subject, MayDiffer): String = text(interface),
            example(r#""eth1""#);
        /// For `gateway`: the address of the router that must answer.
        /// Values: IP address. Default: required.
        IP_ADDRESS("address", Host): IpAddr = text(ip), example(r#""10.0.0.1""#);
        /// For `gateway`: `arp` asks by ARP or IPv6 neighbor solicitation, and `icmp` sends a ping.
        /// Values: `arp`, `icmp`.
        METHOD("method", Host): Method = word(&[("arp", Method::Arp), ("icmp", Method::Icmp)]), default("'arp'");
    }

    /// `[[hook]]`: Each table defines a [hook](hooks.md), which runs a program or calls a webhook when a VIP changes
    /// its state on a node. A hook can instead deliver the cluster's [alerts](alerts.md), for example to a chat.
    hook "hook." {
        /// The unique name of the hook.
        /// Values: 1 to 63 letters, digits, `- _ . :`. Default: required.
        NAME("name", HostOverrides, MayDiffer): String = text(vip_name), example(r#""cloud""#);
        /// The program to run. It must exit with 0.
        /// Values: program and arguments. Default: this or `webhook` is required.
        COMMAND("command", ProgramNameOnly, Subject): Words = program, keepalived("script");
        /// The URL that gets an HTTP POST with JSON. It must answer with a 2xx status.
        /// Values: `http[s]://[USER:PASSWORD@]HOST[:PORT]/PATH`. Default: this or `command` is required.
        WEBHOOK("webhook", HostOverrides, Subject, SecretUrl, RoutesSecret): Webhook = text(webhook_url);
        /// Further HTTP headers for the webhook, such as `Authorization`.
        /// Values: table of up to 16 texts.
        HEADERS("headers", Host, RefusedFirst, Secret): Headers = webhook::headers;
        /// The HTTP proxy for the webhook.
        /// Values: `http://[USER:PASSWORD@]HOST:PORT`, `none`. Default: `https_proxy` or `http_proxy` of the daemon.
        PROXY("proxy", Host, RefusedFirst, Secret): Proxy = text(webhook::proxy);
        /// The hook only runs for these VIPs.
        /// Values: names of `[[vip]]` and `[[vrrp]]`. Default: all.
        VIPS("vips", HostOverrides);
        /// The user who runs `command`.
        /// Values: `USER` or `USER:GROUP`. Default: the daemon's.
        USER("user", Host, RefusedFirst): String = text(short_text);
        /// A run fails if it takes longer than this.
        /// Values: 100 ms to 10 min.
        TIMEOUT("timeout", HostOverrides): Duration = time(MS * 100..=MINUTE * 10), default("'30s'");
        /// The owner of a VIP repeats the hook at this interval.
        /// Values: 1 s to 1 day.
        RECONCILE("reconcile", HostOverrides): Duration = time(SECOND..=DAY);
        /// The hook gets the cluster's alerts instead of the changes of VIPs.
        /// Values: `true`, `false`.
        ALERTS("alerts", HostOverrides): bool = boolean, default("false");
        /// The format in which a webhook gets alerts.
        /// Values: `json`, `slack`, `ntfy`, `alertmanager`.
        FORMAT("format", HostOverrides): AlertFormat = word(&[
            ("json", AlertFormat::Json),
            ("slack", AlertFormat::Slack),
            ("ntfy", AlertFormat::Ntfy),
            ("alertmanager", AlertFormat::Alertmanager),
        ]), default("'json'");
    }

    /// `[mail]`: This table lets the nodes send mail. You need it to get [alerts](alerts.md) by mail, and for the key
    /// `smtp_alert` of a VIP. Mail uses no proxy, so each node must reach the server itself.
    mail "mail." {
        /// The SMTP server.
        /// Values: `HOST:PORT`. Default: required.
        SERVER("server", HostOverrides, RoutesSecret): (String, u16) = text(mail_server),
            example(r#""mail.example.com:587""#);
        /// How the connection is encrypted. `tls` encrypts it from the first byte.
        /// Values: `starttls`, `tls`, `none`. Default: `tls` for port 465, otherwise `starttls`.
        TLS("tls", HostOverrides, RoutesSecret): Security =
            word(&[("starttls", Security::Starttls), ("tls", Security::Tls), ("none", Security::None)]);
        /// The sender's address. On the node lb1, `root@lb1` is completed to the host's full name, such as
        /// `root@lb1.example.com`.
        /// Values: mail address. Default: required.
        FROM("from", HostOverrides): String = text(mailbox), example(r#""haclusterd@example.com""#);
        /// The recipients.
        /// Values: list of mail addresses. Default: required.
        TO("to", HostOverrides): Vec<String> = recipients, example(r#"["admin@example.com"]"#);
        /// The name of this host in the SMTP greeting.
        /// Values: host name. Default: the host's full name.
        HELLO("hello", HostOverrides, MayDiffer): String = text(short_text);
        /// The text in brackets at the start of the subject, as in keepalived.
        /// Values: text. Default: `node.name`.
        ROUTER_ID("router_id", HostOverrides, MayDiffer): String = text(short_text);
        /// The time limit for each step of sending a mail.
        /// Values: 1 s to 10 min.
        TIMEOUT("timeout", HostOverrides): Duration = time(SECOND..=MINUTE * 10), default("'30s'");
        /// The user name for the SMTP server.
        /// Values: text.
        USERNAME("username", Host, RefusedFirst): String = text(short_text),
            example(r#""haclusterd@example.com""#), refusal(NO_LOGIN);
        /// The password for the SMTP server.
        /// Values: text.
        PASSWORD("password", Host, RefusedFirst, Secret): secret::Secret = mail_password,
            example(r#""SECRET""#), refusal(NO_LOGIN), keepalived("auth_pass");
        /// The recipients get the cluster's alerts.
        /// Values: `true`, `false`.
        ALERTS("alerts", HostOverrides): bool = boolean, default("true");
    }

    /// `[[vrrp]]`: Each table defines a [virtual router](vrrp.md): addresses that this host shares with keepalived or a
    /// hardware router by VRRP, like a `vrrp_instance`. If all hosts run haclusterd, use `[[vip]]` instead. A
    /// `[[vrrp]]` also accepts these keys of `[[vip]]`: `name`, `addresses`, `interface`, `label`, `routes`, `rules`,
    /// `preempt`, `preempt_delay`, `real_prefix`, `notify…` and `smtp_alert`.
    vrrp "vrrp." {
        /// Further addresses that move with the others, but are not listed in the VRRP adverts.
        /// Values: list of addresses.
        EXCLUDED("excluded", Host): Vec<Address> = texts(place::address);
        /// How often the master repeats its gratuitous ARP. With `"0s"`, the master only sends it after a takeover.
        /// Values: 0 s to 1 h.
        ANNOUNCE_REFRESH("announce_refresh", Host): Duration = time(ZERO..=MINUTE * 60), default("'0s'");
        /// The virtual router ID. No other virtual router on the link may use it.
        /// Values: 1 to 255. Default: required.
        VRID("vrid", Host): u8 = count(1..=255), example("51"), keepalived("virtual_router_id");
        /// The host with the highest priority becomes master. With 255, this host always has the addresses while the
        /// virtual router runs on it.
        /// Values: 1 to 255. Default: `node.priority`.
        PRIORITY("priority", Host): u8 = count(1..=255);
        /// The version of VRRP. keepalived's default for IPv4 is 2.
        /// Values: 2, 3.
        VERSION("version", Host): Version = number(vrrp_version), default("3");
        /// The time between two heartbeats (adverts) of the master.
        /// Values: 10 ms to 40.95 s; version 2: 1 s to 255 s.
        ADVERT_INTERVAL("advert_interval", Host): Duration = time(MS * 10..=SECOND * 255), default("'1s'"),
            keepalived("advert_int");
        /// The state at the start. With `backup`, this host first listens for a master for three advert intervals. With
        /// `master`, it does not wait.
        /// Values: `master`, `backup`.
        STATE("state", Host): bool = word(&[("master", true), ("backup", false)]), default("'backup'");
        /// The password that all hosts share. Only version 2 has one.
        /// Values: 1 to 8 ASCII characters.
        PASSWORD("password", Host, Secret): secret::Secret = text(vrrp_password), keepalived("auth_pass");
        /// `pass` sends the password in clear text, and `ah` signs the adverts with the password.
        /// Values: `pass`, `ah`.
        AUTHENTICATION("authentication", Host): bool = word(&[("pass", false), ("ah", true)]), default("'pass'");
        /// The [secrets](vrrp.md#authentication) with which adverts are signed.
        /// Values: list such as `["1 file:PATH"]`.
        HMAC_KEYS("hmac_keys", Host, Secret): Vec<HmacKey> = texts(hmac::key);
        /// By how much the hosts' clocks may differ with `hmac_keys`. 0 s allows any difference.
        /// Values: 0 s to 300 s. Default: 3 intervals, at least 5 s.
        HMAC_WINDOW("hmac_window", Host): Duration = time(ZERO..=hmac::MAX_WINDOW);
        // Whether this router signs its adverts, and whether it refuses those without an HMAC.
        /// With `enforce`, this host refuses unsigned adverts. With `permissive`, it accepts them. With `receive-only`,
        /// it accepts them and does not sign its own.
        /// Values: `enforce`, `permissive`, `receive-only`.
        HMAC_MODE("hmac_mode", Host): (bool, bool) =
            word(&[("enforce", (true, true)), ("permissive", (true, false)), ("receive-only", (false, false))]),
            default("'enforce'");
        /// Adverts are only exchanged with these hosts, by unicast.
        /// Values: list of addresses. Default: multicast.
        UNICAST_PEERS("unicast_peers", Host): Vec<UnicastPeer> = texts(unicast_peer);
        /// The source address of the adverts. For IPv6, use the link-local address.
        /// Values: address of this host. Default: the interface's first address.
        SOURCE("source", Host): IpAddr = text(ip);
        /// The address to which multicast adverts are sent.
        /// Values: multicast address. Default: 224.0.0.18, ff02::12.
        MULTICAST_GROUP("multicast_group", Host): IpAddr = text(ip);
        /// An extra time for which this host stays backup after the daemon starts.
        /// Values: 0 s to 4294 s.
        STARTUP_DELAY("startup_delay", Host): Duration = time(ZERO..=SECOND * 4294), default("'0s'");
        /// The virtual router enters the fault state while its interface is down.
        /// Values: `true`, `false`.
        TRACK_LINK("track_link", Host): bool = boolean, default("true");
        /// If an address, route or rule names an interface that is down, the virtual router enters the fault state. The
        /// interfaces in this list are exempt.
        /// Values: interface names.
        UNTRACKED_INTERFACES("untracked_interfaces", Host): Vec<String> = texts(interface);
        /// The checksum of IPv4 adverts in version 3 includes a pseudo header, as in keepalived. Set `false` for
        /// routers that follow RFC 9568.
        /// Values: `true`, `false`.
        CHECKSUM_PSEUDO_HEADER("checksum_pseudo_header", Host): bool = boolean, default("true");
        /// With `false`, the master announces the addresses, but accepts no packets addressed to them.
        /// Values: `true`, `false`.
        ACCEPT("accept", Host, Switch): bool = boolean, default("true");
        /// Virtual routers with the same group name become master together or not at all.
        /// Values: name.
        GROUP("group", Host): String = text(vip_name);
        /// The health checks that apply to this virtual router.
        /// Values: list of checks. Default: all checks.
        TRACK("track", Host): Vec<Track> = track::of_router;
        /// The addresses use VRRP's virtual MAC address, as with keepalived's `use_vmac`.
        /// Values: `true`, `false`.
        VIRTUAL_MAC("virtual_mac", Host): bool = boolean, default("false");
        /// The name of the interface that is created for `virtual_mac`.
        /// Values: interface name. Default: `vrrp.VRID`, or `vrrp6.VRID` for IPv6.
        VIRTUAL_MAC_INTERFACE("virtual_mac_interface", Host): String = text(interface);
    }

    /// `[[group]]`: Use this table to run programs or send mail when a whole [group of virtual routers](vrrp.md#groups)
    /// changes its state. It also accepts the keys `notify…` and `smtp_alert` of `[[vip]]`. The program in `notify`
    /// gets the arguments `GROUP NAME STATE 0`.
    group "group." {
        /// The name that the virtual routers have in their key `group`.
        /// Values: 1 to 63 letters, digits, `- _ . :`. Default: required.
        NAME("name", Host): String = text(vip_name), example(r#""G1""#);
    }

    /// `[[instance]]`: `haclusterd migrate --finish` turns a sync group of keepalived into one VIP, and writes an
    /// `[[instance]]` for each former `vrrp_instance`. That way, your notify scripts and the notify FIFO still get the
    /// old instance names. An `[[instance]]` also accepts the keys `notify…` and `smtp_alert` of `[[vip]]`.
    instance "instance." {
        /// The name that the notify scripts get instead of the VIP's name.
        /// Values: 1 to 63 letters, digits, `- _ . :`. Default: required.
        NAME("name", Host): String = text(vip_name), example(r#""VI_1""#);
        /// The VIP whose changes of state are reported under this name.
        /// Values: name. Default: required.
        VIP("vip", Host): String = text(vip_name), example(r#""web""#);
        /// The `[[group]]` whose notify scripts also run when the VIP changes its state.
        /// Values: name.
        GROUP("group", Host): String = text(vip_name);
    }

    /// `[notify]`: This table makes the daemon write each change of a VIP's state to a FIFO, like keepalived's
    /// `notify_fifo`.
    notify "notify." {
        /// The FIFO, which gets one line for each change.
        /// Values: absolute path. Default: required.
        FIFO("fifo", Host): PathBuf = text(absolute), example(r#""/run/haclusterd/notify""#);
        /// A program that the daemon starts to read the FIFO.
        /// Values: program and arguments.
        FIFO_SCRIPT("fifo_script", Host): Words = program;
        /// The user who runs `fifo_script`, and who owns the FIFO if the daemon creates it.
        /// Values: `USER` or `USER:GROUP`. Default: the daemon's.
        USER("user", Host): String = text(short_text);
    }

    /// `[[setup]]`: Each table names a program that prepares the host when the daemon starts, and one that cleans up
    /// when it stops. With several tables, the `start` programs run in the written order, and the `stop` programs in
    /// reverse. If a program fails, the daemon logs that and goes on. If the node keeps its VIPs during a restart of
    /// the daemon, only `start` runs.
    setup "setup." {
        /// Runs before the daemon serves any VIP.
        /// Values: program and arguments. Default: this or `stop` is required.
        START("start", Host): Words = program, example(r#"["/PATH", …], stop, or both"#);
        /// Runs after the daemon has stopped serving.
        /// Values: program and arguments. Default: this or `start` is required.
        STOP("stop", Host): Words = program;
        /// The user who runs both programs.
        /// Values: `USER` or `USER:GROUP`. Default: the daemon's.
        USER("user", Host): String = text(short_text);
        /// A program is killed if it takes longer than this.
        /// Values: 1 s to 1000 s.
        TIMEOUT("timeout", Host): Duration = time(SECOND..=SECOND * 1000), default("'10s'");
    }

    /// `[[service]]`: Each table defines a [service](balancing.md) whose connections the kernel (IPVS) distributes
    /// among real servers, like keepalived's `virtual_server`.
    service "service." {
        /// The name of the service in logs and metrics.
        /// Values: text. Default: the first address.
        NAME("name", Host): String = text(vip_name);
        /// The protocol that clients use.
        /// Values: `tcp`, `udp`, `sctp`.
        PROTOCOL("protocol", Host): Protocol = text(protocol), default("'tcp'");
        /// The addresses to which clients connect. Port 0 means all ports.
        /// Values: `IP:PORT`, `fwmark N`, `fwmark N ipv6`. Default: required.
        ADDRESSES("addresses", Host), example(r#"["10.0.0.100:80"]"#), keepalived("virtual_ipaddress");
        /// The algorithm that chooses a server. `man ipvsadm` describes them.
        /// Values: `rr`, `wrr`, `lc`, `wlc`, `lblc`, `lblcr`, `sh`, `mh`, `dh`, `fo`, `ovf`, `sed`, `nq`, `twos`.
        SCHEDULER("scheduler", Host): &str = text(scheduler), default("'wlc'");
        /// Options of the scheduler. `fallback` and `port` are for `sh` and `mh`, and `one-packet` is for UDP.
        /// Values: `fallback`, `port`, `one-packet`, `flag-3`.
        FLAGS("flags", Host): Vec<u32> = texts(|word| one_of(word, &Scheduling::FLAGS));
        /// How long new connections of a client go to the same server.
        /// Values: 1 s to 24 days.
        PERSISTENCE("persistence", Host): Duration = time(SECOND..=MAX_IPVS_TIME);
        /// For `persistence`, all addresses in a network of this size are treated as one client.
        /// Values: prefix length. Default: one address.
        PERSISTENCE_PREFIX("persistence_prefix", Host);
        /// The service is up while the weights of its healthy servers add up to at least this number.
        /// Values: from 1.
        QUORUM("quorum", Host): u32 = count(1..=i32::MAX), default("1");
        /// The service only comes up when the weights reach `quorum` plus this number. It only goes down when they fall
        /// below `quorum` minus this number.
        /// Values: from 0.
        HYSTERESIS("hysteresis", Host): u32 = count(0..=i32::MAX), default("0");
        /// The `notify_down` programs also run when the daemon stops or removes the service.
        /// Values: `true`, `false`.
        NOTIFY_AT_STOP("notify_at_stop", Host): bool = boolean, default("false");
        /// The health checks for all servers, except those with `sorry = true`.
        /// Values: `[[service.check]]` tables.
        CHECK("check", Host);
        /// The real servers.
        /// Values: `[[service.server]]` tables.
        SERVER("server", Host);

        // `[[service.server]]` has these too.
        /// How packets reach the servers: by direct routing, NAT or a tunnel.
        /// Values: `dr`, `nat`, `tun`. Default: required.
        METHOD("method", Host): Forwarding = text(forwarding), example(r#""dr", "nat" or "tun""#);
        /// A failed server gets weight 0 instead of being removed, so it keeps its connections.
        /// Values: `true`, `false`.
        INHIBIT_ON_FAILURE("inhibit_on_failure", Host): bool = boolean, default("false");
        /// Runs when the service reaches its `quorum`.
        /// Values: program and arguments.
        NOTIFY_UP("notify_up", Host): Program = notify_program;
        /// Runs when the service loses its `quorum`.
        /// Values: program and arguments.
        NOTIFY_DOWN("notify_down", Host): Program = notify_program;
    }

    /// `[[service.server]]`: Each table adds a real server to the `[[service]]` above it. A server can have its own
    /// `method` and `inhibit_on_failure`. It also accepts `notify_up` and `notify_down`, which run when its checks pass
    /// or fail.
    server "service.server." {
        /// The address of the server. Its port must be the service's port, unless `method` is `nat`.
        /// Values: `IP`, `IP:PORT`. Default: required.
        ADDRESS("address", Host): SocketAddr = text(server_address), example(r#""10.0.0.21""#);
        /// The server's share of new connections. With 0, it gets none.
        /// Values: 0 to 65535.
        WEIGHT("weight", Host): u32 = count(0..=65_535), default("1");
        /// This server is a fallback, like keepalived's `sorry_server`. It is only used while the other servers do not
        /// reach the service's `quorum`.
        /// Values: `true`, `false`.
        SORRY("sorry", Host): bool = boolean, default("false");
        /// The server gets no new connections once it has this many. 0 means no limit.
        /// Values: from 0.
        MAX_CONNECTIONS("max_connections", Host): u32 = count(0..=i32::MAX), default("0");
        /// After a server has reached `max_connections`, it gets new connections again once it has fewer than this. 0
        /// means 3/4 of `max_connections`.
        /// Values: from 0.
        RESUME_CONNECTIONS("resume_connections", Host): u32 = count(0..=i32::MAX), default("0");
        /// The health checks for this server alone.
        /// Values: `[[service.server.check]]` tables.
        CHECK("check", Host);
    }

    /// `[[service.check]]`: Each table defines a health check for the real servers of a `[[service]]`. Write
    /// `[[service.server.check]]` to check only one server. Both also accept the keys of `[[check]]`, except `weight`.
    server_check "service.check." {
        /// What the check tests. `tcp`, `udp` and `ping` use the server's address by default. `http` needs a `url`,
        /// such as `/up` or `https://{server}:8443/up`.
        /// Values: such as `http`, `tcp`, `udp`, `ping`, `script`. Default: required.
        KIND("kind", Host), example(r#""http""#);
        /// How soon the check runs again after a failed run, as long as it is not yet down.
        /// Values: 0 s to 10 min. Default: `interval`.
        RETRY_DELAY("retry_delay", Host): Duration = time(ZERO..=MINUTE * 10);
        /// For `script`: the exit codes 2 to 255 set the server's weight to 0 to 253.
        /// Values: `true`, `false`.
        SETS_WEIGHT("sets_weight", Host): bool = boolean, default("false");
    }

    /// `[ipvs]`: This table tunes the kernel's load balancer (IPVS). You only need it to change its timeouts, or to
    /// copy its connections to other hosts.
    ipvs "ipvs." {
        /// How long the kernel remembers an idle TCP connection.
        /// Values: 1 s to 24 days. Default: the kernel's, 15 min.
        TCP_TIMEOUT("tcp_timeout", Host): Duration = time(SECOND..=MAX_IPVS_TIME);
        /// How long the kernel remembers a closed TCP connection.
        /// Values: 1 s to 24 days. Default: the kernel's, 2 min.
        TCP_FIN_TIMEOUT("tcp_fin_timeout", Host): Duration = time(SECOND..=MAX_IPVS_TIME);
        /// How long the kernel remembers a silent UDP client.
        /// Values: 1 s to 24 days. Default: the kernel's, 5 min.
        UDP_TIMEOUT("udp_timeout", Host): Duration = time(SECOND..=MAX_IPVS_TIME);
        /// The hosts copy their IPVS connections to each other over this interface, so that the connections survive a
        /// failover. They use multicast without authentication.
        /// Values: interface name.
        SYNC_INTERFACE("sync_interface", Host): String = text(interface);
        /// The ID for the exchange on `sync_interface`. It must be the same on all hosts.
        /// Values: 0 to 255.
        SYNC_ID("sync_id", Host): u8 = count(0..=255), default("0");
    }

    /// `[files]`: This table lets other hosts [copy files](files.md) to and from this one, such as nginx's
    /// configuration and certificates. The command `haclusterd files trust` writes it.
    files "files." {
        /// The directories that trusted hosts may read and replace.
        /// Values: 1 to 16 absolute paths.
        PATHS("paths", Host): Vec<PathBuf> = texts(shared_files::path), default(r#"["/etc/nginx", "/etc/letsencrypt"]"#);
        /// The files that belong to this host, such as uploads. They are neither sent, compared nor deleted. A pattern may also
        /// name a file outside of `paths` that nginx reads.
        /// Values: list of absolute paths and of names, with `*`, `?` and `[…]`.
        IGNORE("ignore", Host): Vec<glob::Pattern> = texts(shared_files::pattern);
        /// The command that tests the files for [another service](files.md#the-service) than nginx or HAProxy. It runs as root,
        /// without a shell, and must exit with 0 within 30 s.
        /// Values: list of a program and its arguments. Default: required with `reload`.
        TEST("test", Host): Words = command_line, example(r#"["unbound-checkconf"]"#);
        /// The command that makes that service load the files. It runs like `test`.
        /// Values: list of a program and its arguments. Default: required with `test`.
        RELOAD("reload", Host): Words = command_line,
            example(r#"["systemctl", "reload-or-restart", "unbound"]"#);
        /// The hosts that may read and replace the files in `paths`. That lets them run anything as root on this host.
        /// Values: list of `NAME KEY`, as `haclusterd files key` prints them. Default: required.
        TRUSTED("trusted", Host): Vec<Trusted> = texts(shared_files::trusted), example("[]");
    }

    /// `[web]`: This table turns on the node's [HTTP server](configuration.md#the-http-server). You need it for
    /// Prometheus metrics and for the status page.
    web "web." {
        /// The address and port of the HTTP server.
        /// Values: `IP:PORT`. Default: required.
        LISTEN("listen", Host): SocketAddr = text(socket_address), example(r#""127.0.0.1:9746""#);
        /// The server also shows the status page.
        /// Values: `true`, `false`.
        PAGE("page", Host): bool = boolean, default("false");
        /// The DNS names under which clients may reach the server. An IP address always works.
        /// Values: list of DNS names.
        HOSTS("hosts", Host): Vec<String> = texts(|name| Ok(name.to_owned()));
    }
}
