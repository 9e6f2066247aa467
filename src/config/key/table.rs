//! All keys of the configuration. docs/reference/configuration.md says what they mean. A row is:
//!
//! ```text
//! CONSTANT("name", Scope, Flag, …): Type = parser, column(…), …;
//! ```
//!
//! The columns are the private methods of [`KeySpec`]. A type or a default that depends on other keys is left to the
//! reader of the table.

use super::{Flag, Key, KeySpec, Parser, Scope};
use crate::config::hooks::{AlertFormat, Headers, Program, Proxy, Security, Webhook, Words};
use crate::config::parse::types::*;
use crate::config::parse::values::*;
use crate::config::parse::{hmac, track, webhook};
use crate::config::secret;
use crate::config::service::Scheduling;
use crate::config::{Address, Announce, Method, StatusSet, Url, place};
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
    ($($table:ident $prefix:literal {$(
        $key:ident($name:literal, $scope:ident $(, $flag:ident)*) $(: $type:ty = $parser:expr)?
        $(, $column:ident($value:expr))*;
    )*})*) => {
        $(pub mod $table {
            use super::*;

            $(pub const $key: &Key<$(Parser<$type>)?> = &Key {
                spec: KeySpec::new($name, concat!($prefix, $name), Scope::$scope)
                    .flags(&[$(Flag::$flag),*])
                    $(.$column($value))*,
                parser: { $(|value| $parser(value))? },
            };)*
            pub const ALL: &[&KeySpec] = &[$(&$key.spec),*];
        })*
        pub(super) static TABLES: &[&[&KeySpec]] = &[$($table::ALL),*];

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
    // The top level of a text.
    root "" {
        NODE("node", Host, RefusedFirst);
        CLUSTER("cluster", Cluster);
        VIP("vip", Cluster);
        VRRP("vrrp", Host, RefusedFirst);
        CHECK("check", HostOverrides), since(Level::ONE_PLACE);
        HOOK("hook", HostOverrides), since(Level::ONE_PLACE);
        MAIL("mail", HostOverrides), since(Level::ONE_PLACE);
        GROUP("group", Host, RefusedFirst);
        NOTIFY("notify", Host, RefusedFirst);
        SETUP("setup", Host);
        SERVICE("service", Host, RefusedFirst);
        IPVS("ipvs", Host, RefusedFirst);
        WEB("web", Host, RefusedFirst);
        // Only read to report that it is no longer supported.
        NGINX("nginx", Host);
    }

    cluster "cluster." {
        VOTERS_MAX("voters_max", Cluster): usize = number(odd_voters), default("3");
        ON_MINORITY("on_minority", Cluster, Caseless, AlwaysShown): bool = word(IS_RELEASE), default("'hold'");
        PAIR_FALLBACK("pair_fallback", Cluster): bool = boolean, default("false"), since(Level::PAIR_FALLBACK);
        ALL_FAILED("all_failed", Cluster, Caseless, AlwaysShown): bool = word(IS_RELEASE), default("'hold'");
        PROFILE("profile", Cluster, Caseless): Timers = text(profile), default("'lan'");
        ADVERT_INTERVAL("advert_interval", Cluster, Caseless): Duration = time(MS * 5..=SECOND * 10),
            keepalived("advert_int");
        // The message about a restart names this key for all three that set the timers.
        LEASE("lease", Cluster, Caseless): Duration = time(MIN_LEASE..=MAX_LEASE),
            restart(|old, new| old.cluster.timers != new.cluster.timers);
        GATEWAY("gateway", Cluster): IpAddr = text(ip);
        STRICT_HEALTH("strict_health", Cluster, Switch, AlwaysShown): bool = boolean, default("true");
        MANAGED_FROM("managed_from", Cluster, Caseless): Vec<String> = texts(name);
        LEVEL("level", Cluster): Level = number(level), since(Level::RECOVERIES);
    }

    node "node." {
        NAME("name", Host): String = text(name), example(r#""lb1""#),
            restart(|old, new| old.node.name != new.node.name);
        LISTEN("listen", Host): SocketAddr = text(node_address), example(r#""10.0.0.11:7946""#),
            restart(|old, new| old.node.listen != new.node.listen);
        SECOND_LISTEN("second_listen", Host): SocketAddr = text(node_address),
            restart(|old, new| old.node.second_listen != new.node.second_listen);
        ROLE("role", Host): Role = text(role), default("'member'"),
            restart(|old, new| old.node.role != new.node.role);
        PRIORITY("priority", Host): Priority = number(priority), default("100");
        INTERFACE("interface", Host): String = text(interface);
        SEEDS("seeds", Host): Vec<SocketAddr> = texts(address);
        REALTIME("realtime", Host, Switch): bool = boolean, default("true"),
            restart(|old, new| old.node.realtime != new.node.realtime);
        TRACK_CONNECTIONS("track_connections", Host, Switch): bool = boolean, default("true"),
            restart(|old, new| old.node.track_connections != new.node.track_connections);
        CLOUD_TOKEN_FILE("cloud_token_file", Host): PathBuf = text(absolute),
            default("'/etc/haclusterd/cloud-token'");
    }

    vip "vip." {
        // `[[vrrp]]` has these too.
        NAME("name", Cluster, Identifies, Trimmed): String = text(vip_name);
        ADDRESSES("addresses", Cluster, Identifies): Vec<Address> = texts(place::address),
            example(r#"["10.0.0.100/24"]"#), keepalived("virtual_ipaddress");
        INTERFACE("interface", HostOverrides, Trimmed): String = text(interface);
        LABEL("label", HostOverrides): String = text(place::checked_label);
        REAL_PREFIX("real_prefix", Cluster): bool = boolean, default("false"), since(Level::REAL_PREFIX);
        ROUTES("routes", Cluster, FileWins), keepalived("virtual_routes");
        RULES("rules", Cluster, FileWins), keepalived("virtual_rules");
        PREEMPT("preempt", Cluster, Switch, AlwaysShown): bool = boolean, default("true");
        PREEMPT_DELAY("preempt_delay", Cluster, Caseless, AlwaysShown): Duration = time(ZERO..=SECOND * 1000),
            default("'0s'");

        // `[[vrrp]]` and `[[group]]` have these too.
        NOTIFY_MASTER("notify_master", Withheld): Program = notify_program;
        NOTIFY_BACKUP("notify_backup", Withheld): Program = notify_program;
        NOTIFY_FAULT("notify_fault", Withheld): Program = notify_program;
        NOTIFY_STOP("notify_stop", Withheld): Program = notify_program;
        NOTIFY("notify", Withheld): Program = notify_program;
        NOTIFY_USER("notify_user", Withheld): String = text(short_text);
        SMTP_ALERT("smtp_alert", HostOverrides): bool = boolean, default("false");

        ANNOUNCE_REFRESH("announce_refresh", Cluster, Caseless): Duration = time(ZERO..=MINUTE * 60),
            default("'30s'");
        // The default is enough for most downloads. Endless connections, such as WebSockets, move after that.
        FINISH("finish", Cluster, Caseless): Duration = time(ZERO..=DAY), default("'10m'");
        BALANCE("balance", Cluster): BTreeSet<u16> = balanced_ports;
        CLOUD("cloud", Cluster, Caseless): Announce = text(Announce::parse_cloud);
        ANNOUNCE("announce", Cluster, Caseless): Announce = text(Announce::parse), default("'arp'");
        CHECKS("checks", Cluster): Vec<Track> = track::of_vip, since(Level::PLACEMENT),
            keepalived("track_script");
        ROLE("role", Cluster): String = text(check_name), since(Level::PLACEMENT);
        PREFER("prefer", Cluster): Vec<String> = nodes, since(Level::PLACEMENT);
        ONLY("only", Cluster): Vec<String> = nodes, since(Level::PLACEMENT);
        PRIORITY("priority", Host): Priority = number(priority), refusal(NO_PRIORITY);
        FIND_INTERFACE("find_interface", Cluster): bool = boolean, default("false"), since(Level::ONE_PLACE);
    }

    check "check." {
        NAME("name", HostOverrides, Identifies, Trimmed, MayDiffer): String = text(check_name);
        KIND("kind", HostOverrides, Identifies, MayDiffer), example(r#""nginx""#);
        INTERVAL("interval", HostOverrides): Duration = time(MS * 10..=MINUTE * 10);
        TIMEOUT("timeout", HostOverrides): Duration = time(MS * 10..=MINUTE * 10);
        RISE("rise", HostOverrides): u32 = count(1..=100);
        FALL("fall", HostOverrides): u32 = count(1..=100);
        WEIGHT("weight", HostOverrides);
        REVERSE("reverse", HostOverrides): bool = boolean, default("false");
        INITIAL("initial", HostOverrides): Initial =
            word(&[("undecided", Initial::Undecided), ("up", Initial::Up), ("down", Initial::Down)]),
            default("'undecided'");

        // http, and nginx with a URL
        URL("url", OwnAddressOnly, Subject, SecretQuery): Url = text(url), example(r#""http://127.0.0.1/""#);
        MD5("md5", HostOverrides): [u8; 16] = text(md5);
        ALLOW_EXPIRED("allow_expired", HostOverrides): bool = boolean, default("false");
        STATUS("status", HostOverrides): StatusSet = text(status), default("'200-399'");
        HOST("host", HostOverrides): String = text(host);
        BODY("body", HostOverrides): String = text(short_text);
        CA("ca", Host, RefusedFirst): PathBuf = text(absolute);
        CERTIFICATE_WARNING("certificate_warning", HostOverrides): Duration = time(ZERO..=DAY * 365),
            default("'14d'");

        // nginx
        RESTART("restart", Host, RefusedFirst): Words = command_line;
        RESTART_TIMEOUT("restart_timeout", Host, RefusedFirst): Duration = time(MS * 100..=MINUTE),
            default("'5s'");
        PID_FILE("pid_file", Host, RefusedFirst, MayDiffer): PathBuf = text(absolute);
        LOG_DIRS("log_dirs", Host, RefusedFirst, MayDiffer): Vec<PathBuf> = texts(absolute);
        // The default is enough for nginx's buffers and a few minutes of a busy log.
        MIN_FREE("min_free", HostOverrides): u64 = text(bytes), default("'16MiB'");
        // A log rotation creates a handful of files.
        MIN_FREE_INODES("min_free_inodes", HostOverrides): u64 = count(0..=1_000_000), default("16");
        MOUNTS("mounts", Host, RefusedFirst): Vec<PathBuf> = texts(absolute);
        STUB_STATUS("stub_status", OwnAddressOnly, SecretQuery): Url = text(url);
        NONLOCAL_BIND("nonlocal_bind", HostOverrides, Switch): bool = boolean, default("true");

        // tcp and udp
        ADDRESS("address", OwnAddressOnly, Subject): SocketAddr = text(socket_address), example(r#""127.0.0.1:80""#);
        SEND("send", HostOverrides): Vec<u8> = text(hex);
        EXPECT("expect", HostOverrides): Vec<u8> = text(hex);

        // script and process; nginx has `command` too
        COMMAND("command", ProgramNameOnly, Subject): Words = command_line,
            example(r#"["/usr/local/bin/check-app", "--fast"]"#), keepalived("script");
        USER("user", Host, RefusedFirst): String = text(short_text), default("'nobody'");
        PROGRAM("program", HostOverrides, Subject): String = text(short_text);
        QUORUM("quorum", HostOverrides): u32 = count(0..=1_000_000), default("1");
        QUORUM_MAX("quorum_max", HostOverrides): u32 = count(0..=1_000_000);

        // file, interface, gateway and ping
        PATH("path", Host): PathBuf = text(absolute), example(r#""/etc/haclusterd/weight""#);
        INTERFACE("interface", HostOverrides, Subject, Trimmed, MayDiffer): String = text(interface),
            example(r#""eth1""#);
        IP_ADDRESS("address", Host): IpAddr = text(ip), example(r#""10.0.0.1""#);
        METHOD("method", Host): Method = word(&[("arp", Method::Arp), ("icmp", Method::Icmp)]), default("'arp'");
    }

    hook "hook." {
        NAME("name", HostOverrides, Trimmed, MayDiffer): String = text(vip_name), example(r#""cloud""#);
        COMMAND("command", ProgramNameOnly, Subject): Words = program, keepalived("script");
        WEBHOOK("webhook", HostOverrides, Subject, SecretUrl, RoutesSecret): Webhook = text(webhook::url);
        HEADERS("headers", Host, RefusedFirst, Secret): Headers = webhook::headers;
        PROXY("proxy", Host, RefusedFirst, Secret): Proxy = text(webhook::proxy);
        VIPS("vips", HostOverrides);
        USER("user", Host, RefusedFirst): String = text(short_text);
        TIMEOUT("timeout", HostOverrides): Duration = time(MS * 100..=MINUTE * 10), default("'30s'");
        RECONCILE("reconcile", HostOverrides): Duration = time(SECOND..=DAY);
        ALERTS("alerts", HostOverrides): bool = boolean, default("false");
        FORMAT("format", HostOverrides): AlertFormat = word(&[
            ("json", AlertFormat::Json),
            ("slack", AlertFormat::Slack),
            ("ntfy", AlertFormat::Ntfy),
            ("alertmanager", AlertFormat::Alertmanager),
        ]), default("'json'");
    }

    mail "mail." {
        SERVER("server", HostOverrides, RoutesSecret): (String, u16) = text(mail_server),
            example(r#""mail.example.com:587""#);
        TLS("tls", HostOverrides, RoutesSecret): Security =
            word(&[("starttls", Security::Starttls), ("tls", Security::Tls), ("none", Security::None)]),
            default("'starttls'");
        FROM("from", HostOverrides): String = text(mailbox), example(r#""haclusterd@example.com""#);
        TO("to", HostOverrides): Vec<String> = recipients, example(r#"["admin@example.com"]"#);
        HELLO("hello", HostOverrides, MayDiffer): String = text(short_text);
        ROUTER_ID("router_id", HostOverrides, MayDiffer): String = text(short_text);
        TIMEOUT("timeout", HostOverrides): Duration = time(SECOND..=MINUTE * 10), default("'30s'");
        USERNAME("username", Host, RefusedFirst): String = text(short_text),
            example(r#""haclusterd@example.com""#), refusal(NO_LOGIN);
        PASSWORD("password", Host, RefusedFirst, Secret): secret::Secret = mail_password,
            example(r#""SECRET""#), refusal(NO_LOGIN), keepalived("auth_pass");
        ALERTS("alerts", HostOverrides): bool = boolean, default("true");
    }

    vrrp "vrrp." {
        EXCLUDED("excluded", Host): Vec<Address> = texts(place::address);
        ANNOUNCE_REFRESH("announce_refresh", Host): Duration = time(ZERO..=MINUTE * 60), default("'0s'");
        VRID("vrid", Host): u8 = count(1..=255), example("51"), keepalived("virtual_router_id");
        PRIORITY("priority", Host): u8 = count(1..=255);
        VERSION("version", Host): Version = number(vrrp_version), default("3");
        ADVERT_INTERVAL("advert_interval", Host): Duration = time(MS * 10..=SECOND * 255), default("'1s'"),
            keepalived("advert_int");
        STATE("state", Host): bool = word(&[("master", true), ("backup", false)]), default("'backup'");
        PASSWORD("password", Host, Secret): String = text(vrrp_password), keepalived("auth_pass");
        AUTHENTICATION("authentication", Host): bool = word(&[("pass", false), ("ah", true)]), default("'pass'");
        HMAC_KEYS("hmac_keys", Host, Secret): Vec<HmacKey> = texts(hmac::key);
        HMAC_WINDOW("hmac_window", Host): Duration = time(ZERO..=hmac::MAX_WINDOW);
        // Whether this router signs its adverts, and whether it refuses those without an HMAC.
        HMAC_MODE("hmac_mode", Host): (bool, bool) =
            word(&[("enforce", (true, true)), ("permissive", (true, false)), ("receive-only", (false, false))]),
            default("'enforce'");
        UNICAST_PEERS("unicast_peers", Host): Vec<UnicastPeer> = texts(unicast_peer);
        SOURCE("source", Host): IpAddr = text(ip);
        MULTICAST_GROUP("multicast_group", Host): IpAddr = text(ip);
        STARTUP_DELAY("startup_delay", Host): Duration = time(ZERO..=SECOND * 4294), default("'0s'");
        TRACK_LINK("track_link", Host): bool = boolean, default("true");
        UNTRACKED_INTERFACES("untracked_interfaces", Host): Vec<String> = texts(interface);
        CHECKSUM_PSEUDO_HEADER("checksum_pseudo_header", Host): bool = boolean, default("true");
        ACCEPT("accept", Host, Switch): bool = boolean, default("true");
        GROUP("group", Host): String = text(vip_name);
        TRACK("track", Host): Vec<Track> = track::of_router;
        VIRTUAL_MAC("virtual_mac", Host): bool = boolean, default("false");
        VIRTUAL_MAC_INTERFACE("virtual_mac_interface", Host): String = text(interface);
    }

    group "group." {
        NAME("name", Host): String = text(vip_name), example(r#""G1""#);
    }

    notify "notify." {
        FIFO("fifo", Host): PathBuf = text(absolute), example(r#""/run/haclusterd/notify""#);
        FIFO_SCRIPT("fifo_script", Host): Words = program;
        USER("user", Host): String = text(short_text);
    }

    setup "setup." {
        START("start", Host): Words = program, example(r#"["/PATH", …], stop, or both"#);
        STOP("stop", Host): Words = program;
        USER("user", Host): String = text(short_text);
        TIMEOUT("timeout", Host): Duration = time(SECOND..=SECOND * 1000), default("'10s'");
    }

    service "service." {
        NAME("name", Host): String = text(vip_name);
        PROTOCOL("protocol", Host): Protocol = text(protocol), default("'tcp'");
        ADDRESSES("addresses", Host), example(r#"["10.0.0.100:80"]"#), keepalived("virtual_ipaddress");
        SCHEDULER("scheduler", Host): &str = text(scheduler), default("'wlc'");
        FLAGS("flags", Host): Vec<u32> = texts(|word| one_of(word, &Scheduling::FLAGS));
        PERSISTENCE("persistence", Host): Duration = time(SECOND..=MAX_IPVS_TIME);
        PERSISTENCE_PREFIX("persistence_prefix", Host);
        QUORUM("quorum", Host): u32 = count(1..=i32::MAX), default("1");
        HYSTERESIS("hysteresis", Host): u32 = count(0..=i32::MAX), default("0");
        NOTIFY_AT_STOP("notify_at_stop", Host): bool = boolean, default("false");
        CHECK("check", Host);
        SERVER("server", Host);

        // `[[service.server]]` has these too.
        METHOD("method", Host): Forwarding = text(forwarding), example(r#""dr", "nat" or "tun""#);
        INHIBIT_ON_FAILURE("inhibit_on_failure", Host): bool = boolean, default("false");
        NOTIFY_UP("notify_up", Host): Program = notify_program;
        NOTIFY_DOWN("notify_down", Host): Program = notify_program;
    }

    server "service.server." {
        ADDRESS("address", Host): SocketAddr = text(server_address), example(r#""10.0.0.21""#);
        WEIGHT("weight", Host): u32 = count(0..=65_535), default("1");
        SORRY("sorry", Host): bool = boolean, default("false");
        MAX_CONNECTIONS("max_connections", Host): u32 = count(0..=i32::MAX), default("0");
        RESUME_CONNECTIONS("resume_connections", Host): u32 = count(0..=i32::MAX), default("0");
        CHECK("check", Host);
    }

    // A check of a real server also has the keys of `[[check]]`.
    server_check "service.check." {
        KIND("kind", Host), example(r#""http""#);
        RETRY_DELAY("retry_delay", Host): Duration = time(ZERO..=MINUTE * 10);
        SETS_WEIGHT("sets_weight", Host): bool = boolean, default("false");
    }

    ipvs "ipvs." {
        TCP_TIMEOUT("tcp_timeout", Host): Duration = time(SECOND..=MAX_IPVS_TIME);
        TCP_FIN_TIMEOUT("tcp_fin_timeout", Host): Duration = time(SECOND..=MAX_IPVS_TIME);
        UDP_TIMEOUT("udp_timeout", Host): Duration = time(SECOND..=MAX_IPVS_TIME);
        SYNC_INTERFACE("sync_interface", Host): String = text(interface);
        SYNC_ID("sync_id", Host): u8 = count(0..=255), default("0");
    }

    web "web." {
        LISTEN("listen", Host): SocketAddr = text(socket_address), example(r#""127.0.0.1:9746""#);
        PAGE("page", Host): bool = boolean, default("false");
        HOSTS("hosts", Host): Vec<String> = texts(|name| Ok(name.to_owned()));
    }
}
