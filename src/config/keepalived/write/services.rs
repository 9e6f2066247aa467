//! Writes a `[[service]]` for each `virtual_server`, and `[ipvs]`. keepalived's defaults are written too, because haclusterd has others.

use super::Doc;
use data_encoding::HEXLOWER;
use ipnet::IpNet;
use keepalived_conf::model::{Checker, Model, RealServer, Settings, Target, Value, VirtualServer};
use keepalived_conf::{At, Kind};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
/// keepalived's default for `persistence_timeout`, in seconds.
const PERSISTENCE: u64 = 360;
/// Maximum number of addresses in a range of a `virtual_server_group`.
const MAX_RANGE: u128 = 1024;
/// Keywords of virtual servers, real servers, checks and URLs that have no equivalent, with what happens instead.
const UNTRANSLATED: [(&str, &str); 10] = [
    ("persistence_engine", "clients stay with a server by their address"),
    ("ha_suspend", "checks run on all hosts, so that each is ready to take over"),
    ("smtp_alert", "no mail is sent about servers; use notify_down, or the metrics"),
    ("bindto", "the kernel chooses the check's address"),
    ("bind_if", "the kernel chooses the check's interface"),
    ("bind_port", "the kernel chooses the check's port"),
    ("fwmark", "the check's packets have no mark"),
    ("min_reply_length", "the length is not checked"),
    ("max_reply_length", "the length is not checked"),
    ("regex_min_offset", "the text may be anywhere"),
];

/// The keywords of a block, and then those of the blocks around it, which are its defaults.
#[derive(Clone, Copy)]
struct Keys<'m>(&'m [&'m Settings]);

pub(crate) fn write(doc: &mut Doc<'_>, model: &Model) {
    write_ipvs(doc, model);
    for server in model.virtual_servers.iter().filter(|server| !server.real_servers.is_empty()) {
        write_service(doc, model, server);
    }
}

fn write_ipvs(doc: &mut Doc<'_>, model: &Model) {
    let global = &model.global;
    if global.lvs_sync.is_some() || global.lvs_timeouts != [None; 3] {
        doc.table("[ipvs]", &[]);
    }
    for (key, seconds) in
        ["tcp_timeout", "tcp_fin_timeout", "udp_timeout"].into_iter().zip(global.lvs_timeouts)
    {
        if let Some(seconds @ 1..) = seconds {
            doc.time(key, SECOND * seconds);
        }
    }
    if let Some(sync) = &global.lvs_sync {
        let vrid = || model.instances.iter().find(|instance| instance.name == sync.instance)?.vrid;
        doc.key("sync_interface", sync.interface.clone());
        doc.key("sync_id", sync.id.or_else(vrid).unwrap_or(0));
    }
}

fn write_service(doc: &mut Doc<'_>, model: &Model, server: &VirtualServer) {
    let blocks = [&server.settings];
    let keys = Keys(&blocks);
    let (sockets, marks) = targets(doc, model, server);
    if sockets.is_empty() && marks.is_empty() {
        let what = "the virtual server is left out, because its group is missing or empty";
        return doc.add(Kind::Missing, &server.at, what, "add the virtual_server_group");
    }
    let real_servers = server.real_servers.iter().map(|real| (&real.at, &real.settings));
    for (at, settings) in std::iter::once((&server.at, &server.settings)).chain(real_servers) {
        if let Some(kind) = unsupported_tunnel(settings) {
            let what = format!("tunnels of type {kind} have no equivalent, so the virtual server cannot run");
            return doc.add(Kind::Refused, at, what, "use type ipip, also on the real servers");
        }
    }
    report_untranslated(doc, &server.at, &server.settings);
    doc.table("[[service]]", &[]);
    doc.texts("addresses", sockets.iter().map(ToString::to_string).chain(marks).collect());
    if !sockets.is_empty() {
        doc.key("protocol", keys.word("protocol").unwrap_or("UDP").to_lowercase());
    }
    let method = keys.word("lvs_method").unwrap_or("NAT");
    doc.key("method", method.to_lowercase());
    write_scheduling(doc, keys, &sockets);
    write_quorum(doc, server);
    write_values(
        doc,
        keys,
        &[("quorum_up", "notify_up"), ("quorum_down", "notify_down"), ("omega", "notify_at_stop")],
    );
    // Only NAT can change the port.
    let head = |doc: &mut Doc<'_>, ip: IpAddr, port: u16, own_method: Option<&str>| {
        let has_port = port != 0 && own_method.unwrap_or(method) == "NAT";
        doc.table("[[service.server]]", &[]);
        doc.key("address", if has_port { SocketAddr::new(ip, port).to_string() } else { ip.to_string() });
        if let Some(method) = own_method {
            doc.key("method", method.to_lowercase());
        }
    };
    for real in &server.real_servers {
        report_untranslated(doc, &real.at, &real.settings);
        head(doc, real.address, real.port, Keys(&[&real.settings]).word("lvs_method"));
        let blocks = [&real.settings, &server.settings];
        let keys = Keys(&blocks);
        write_values(
            doc,
            keys,
            &["weight", "inhibit_on_failure", "notify_up", "notify_down"].map(|key| (key, key)),
        );
        write_values(doc, keys, &[("uthreshold", "max_connections"), ("lthreshold", "resume_connections")]);
        let port = if real.port == 0 { sockets.first().map_or(0, SocketAddr::port) } else { real.port };
        real.checkers.iter().for_each(|checker| write_checker(doc, server, real, port, checker));
    }
    if let Some(Value::Address(ip, port)) = keys.get("sorry_server") {
        head(doc, *ip, *port, keys.word("sorry_server_lvs_method"));
        doc.key("sorry", true);
        write_values(doc, keys, &[("sorry_server_inhibit", "inhibit_on_failure")]);
    }
}

/// The addresses of a virtual server, and its firewall marks as they are written.
fn targets(
    doc: &mut Doc<'_>,
    model: &Model,
    server: &VirtualServer,
) -> (BTreeSet<SocketAddr>, BTreeSet<String>) {
    let settings = [&server.settings];
    let mark = |mark: &str, family: Option<&str>| {
        let family = family.or(Keys(&settings).word("ip_family"));
        let is_ipv6 = family
            .map_or(server.real_servers.iter().all(|real| real.address.is_ipv6()), |name| name == "inet6");
        format!("fwmark {mark}{}", if is_ipv6 { " ipv6" } else { "" })
    };
    let group = match &server.target {
        Target::Address(ip, port) => return ([SocketAddr::new(*ip, *port)].into(), [].into()),
        Target::Mark(number) => return ([].into(), [mark(&number.to_string(), None)].into()),
        Target::Group(name) => model.server_groups.iter().find(|group| group.name == *name),
    };
    let (mut sockets, mut marks) = (BTreeSet::new(), BTreeSet::new());
    for member in group.iter().flat_map(|group| &group.members) {
        let mut words = member.split(' ');
        match (words.next().unwrap_or_default(), words.next()) {
            ("fwmark", Some(number)) => _ = marks.insert(mark(number, words.next())),
            (addresses, port) => match range(addresses).zip(port.map_or(Some(0), |port| port.parse().ok())) {
                Some((all, port)) => sockets.extend(all.map(|ip| SocketAddr::new(ip, port))),
                None => {
                    let remedy = format!("write 1 to {MAX_RANGE} addresses and a port");
                    doc.add(Kind::Missing, &server.at, format!("{member} of its group is left out"), remedy);
                }
            },
        }
    }
    (sockets, marks)
}

/// The addresses in `10.0.0.1`, `10.0.0.1-5`, `10.0.0.1-10.0.0.5` or `10.0.0.0/30`.
fn range(text: &str) -> Option<impl Iterator<Item = IpAddr>> {
    let (first, last) = match (text.split_once('-'), text.parse::<IpNet>()) {
        (_, Ok(net)) => (net.network(), net.broadcast()),
        (None, _) => text.parse().map(|ip| (ip, ip)).ok()?,
        (Some((first, end)), _) => {
            let front = &first[..=first.rfind(['.', ':'])?];
            (first.parse().ok()?, end.parse().or_else(|_| format!("{front}{end}").parse()).ok()?)
        }
    };
    let bits = |ip: IpAddr| match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().to_bits(),
        IpAddr::V6(ip) => ip.to_bits(),
    };
    bits(last).checked_sub(bits(first)).filter(|count| *count < MAX_RANGE)?;
    Some((bits(first)..=bits(last)).map(|bits| Ipv6Addr::from_bits(bits).to_canonical()))
}

/// As keepalived does, lowers values with which the quorum could never be gained or lost.
fn write_quorum(doc: &mut Doc<'_>, server: &VirtualServer) {
    let blocks = [&server.settings];
    let keys = Keys(&blocks);
    let weight = |real: &RealServer| Keys(&[&real.settings, &server.settings]).number("weight").unwrap_or(1);
    let quorum = keys.number("quorum").unwrap_or(1).min(server.real_servers.iter().map(weight).sum());
    if quorum > 1 {
        doc.key("quorum", quorum);
        doc.key("hysteresis", keys.number("hysteresis").unwrap_or(0).min(quorum - 1));
    }
}

fn write_scheduling(doc: &mut Doc<'_>, keys: Keys<'_>, sockets: &BTreeSet<SocketAddr>) {
    let scheduler = keys.word("lvs_sched").unwrap_or("wlc");
    doc.key("scheduler", scheduler);
    let is_udp = keys.word("protocol").is_none_or(|protocol| protocol.eq_ignore_ascii_case("UDP"));
    let flags = [
        ("one-packet", keys.is_set("ops") && is_udp),
        ("fallback", keys.is_set("flag-1") || keys.is_set(&format!("{scheduler}-fallback"))),
        ("port", keys.is_set("flag-2") || keys.is_set(&format!("{scheduler}-port"))),
        ("flag-3", keys.is_set("flag-3")),
    ];
    doc.texts(
        "flags",
        flags.iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| (*flag).to_owned()).collect(),
    );
    let granularity = keys.word("persistence_granularity");
    let configured = keys.words("persistence_timeout").and_then(|words| match words.first() {
        Some(seconds) => seconds.parse().ok().filter(|seconds| *seconds > 0),
        None => Some(PERSISTENCE),
    });
    let is_needed = granularity.is_some() || sockets.iter().any(|socket| socket.port() == 0);
    if let Some(seconds) = configured.or(is_needed.then_some(PERSISTENCE)) {
        doc.time("persistence", Duration::from_secs(seconds));
    }
    let prefix =
        |text: &str| text.parse().map(|mask: Ipv4Addr| mask.to_bits().leading_ones()).or(text.parse()).ok();
    if let Some(prefix) = granularity.and_then(prefix) {
        doc.key("persistence_prefix", prefix);
    }
}

/// Writes a check, or one for each URL. `port`: that of the real server.
fn write_checker(doc: &mut Doc<'_>, server: &VirtualServer, real: &RealServer, port: u16, checker: &Checker) {
    let blocks = [&checker.settings, &real.settings, &server.settings];
    let keys = Keys(&blocks);
    report_untranslated(doc, &checker.at, &checker.settings);
    let ip = if let Some(Value::Address(ip, _)) = keys.get("connect_ip") { *ip } else { real.address };
    let address = SocketAddr::new(
        ip,
        keys.number("connect_port").and_then(|port| port.try_into().ok()).unwrap_or(port),
    );
    let head = |doc: &mut Doc<'_>, kind: &str| {
        doc.table("[[service.server.check]]", &[]);
        doc.key("kind", kind);
        if matches!(kind, "tcp" | "udp") {
            doc.key("address", address.to_string());
        }
        write_timers(doc, keys, checker);
    };
    let differs = |doc: &mut Doc<'_>, kind, what: &str| {
        doc.add(kind, &checker.at, format!("{} {what}", checker.kind), "for more, use a MISC_CHECK");
    };
    match checker.kind {
        "TCP_CHECK" => head(doc, "tcp"),
        "HTTP_GET" | "SSL_GET" => {
            for url in checker.urls.iter().filter(|url| url.contains_key("path")) {
                head(doc, "http");
                report_untranslated(doc, &checker.at, url);
                write_url(doc, Keys(&[&[url], keys.0].concat()), address, checker);
            }
        }
        "MISC_CHECK" => {
            let Some(Value::Command(command)) = keys.get("misc_path") else { return };
            head(doc, "script");
            let words = doc.command(command);
            doc.key("command", words);
            doc.key("user", command.user.clone().unwrap_or_default());
            write_values(doc, keys, &[("misc_dynamic", "sets_weight")]);
        }
        "PING_CHECK" => {
            head(doc, "ping");
            doc.key("address", ip.to_string());
        }
        "UDP_CHECK" => {
            head(doc, "udp");
            doc.key("send", keys.word("payload").unwrap_or_default());
            if let Some(words) = keys.words("require_reply") {
                doc.key("expect", words.concat());
            }
        }
        "DNS_CHECK" => {
            head(doc, "udp");
            doc.key("send", dns_query(keys.word("name").unwrap_or(".")));
            doc.key("expect", "");
            differs(doc, Kind::Differs, "passes with any answer of the server, also with an error");
        }
        "SMTP_CHECK" => {
            head(doc, "tcp");
            differs(doc, Kind::Differs, "only checks that the server accepts connections");
        }
        _ => differs(doc, Kind::Missing, "is left out, so the server is treated as healthy"),
    }
}

fn write_timers(doc: &mut Doc<'_>, keys: Keys<'_>, checker: &Checker) {
    let interval = keys.time("delay_loop").unwrap_or(SECOND * 60);
    let timeout = match checker.kind {
        "MISC_CHECK" => keys.time("misc_timeout").unwrap_or(interval),
        _ => keys.time("connect_timeout").unwrap_or(SECOND * 5),
    };
    let (retries, retry_delay) = match checker.kind {
        "MISC_CHECK" => (0, SECOND),
        "HTTP_GET" | "SSL_GET" => (1, SECOND * 3),
        "DNS_CHECK" => (3, SECOND),
        _ => (1, SECOND),
    };
    let retry_delay = keys.time("delay_before_retry").unwrap_or(retry_delay);
    for (key, time) in [("interval", interval), ("timeout", timeout), ("retry_delay", retry_delay)] {
        let time = doc.limited(&checker.at, key, time);
        doc.time(key, time);
    }
    let attempts = keys.number("retry").unwrap_or(retries).min(99) + 1;
    doc.key("fall", attempts);
    doc.key("initial", if keys.is_set("alpha") { "down" } else { "up" });
}

fn write_url(doc: &mut Doc<'_>, keys: Keys<'_>, address: SocketAddr, checker: &Checker) {
    let is_tls = checker.kind == "SSL_GET";
    let path = keys.word("path").unwrap_or_default();
    let path = path.strip_prefix('/').unwrap_or(path);
    doc.key("url", format!("{}://{address}/{path}", if is_tls { "https" } else { "http" }));
    let status = keys.words("status_code").filter(|codes| !codes.is_empty());
    doc.key("status", status.map_or("200-299".into(), |codes| codes.join(",")));
    write_values(doc, keys, &[("virtualhost", "host"), ("digest", "md5")]);
    if is_tls {
        // keepalived does not look at the certificate.
        doc.key("allow_expired", true);
    }
    let Some(regex) = keys.word("regex") else { return };
    let has_options = keys.is_set("regex_no_match") || keys.is_set("regex_options");
    if has_options || regex.contains(|c| r"\^$.|?*+()[]{}".contains(c)) {
        let remedy = "write a plain text without options, or use a MISC_CHECK";
        return doc.add(Kind::Missing, &checker.at, format!("the regex {regex} is not checked"), remedy);
    }
    doc.key("body", regex);
}

/// A query for the SOA record of a name (RFC 1035 4.1), in hexadecimal digits.
fn dns_query(name: &str) -> String {
    let mut query = vec![0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.').filter(|label| !label.is_empty()) {
        query.push(label.len() as u8);
        query.extend(label.bytes());
    }
    query.extend([0, 0, 6, 0, 1]);
    HEXLOWER.encode(&query)
}

/// Writes the values that only get another name: keepalived's keyword, and the key.
fn write_values(doc: &mut Doc<'_>, keys: Keys<'_>, names: &[(&str, &str)]) {
    for (keyword, key) in names {
        match keys.get(keyword) {
            Some(Value::Number(number)) => doc.key(key, *number),
            Some(Value::Command(command)) => doc.program(key, command),
            Some(Value::Words(words)) if !words.is_empty() => doc.key(key, words[0].clone()),
            _ if keys.is_set(keyword) => doc.key(key, true),
            _ => {}
        }
    }
}

fn report_untranslated(doc: &mut Doc<'_>, at: &At, settings: &Settings) {
    let blocks = [settings];
    let keys = Keys(&blocks);
    for (keyword, instead) in UNTRANSLATED.into_iter().filter(|(keyword, _)| keys.is_set(keyword)) {
        doc.add(Kind::Missing, at, format!("{keyword} in this block has no equivalent"), instead);
    }
}

/// The type of the block's tunnel, unless it has none or `ipip`.
fn unsupported_tunnel(settings: &Settings) -> Option<String> {
    match Keys(&[settings]).words("lvs_method")? {
        [method, _, kind, ..] if method == "TUN" && kind != "ipip" => Some(kind.clone()),
        _ => None,
    }
}

impl<'m> Keys<'m> {
    fn get(self, keyword: &str) -> Option<&'m Value> {
        self.0.iter().find_map(|settings| settings.get(keyword))
    }

    fn is_set(self, keyword: &str) -> bool {
        self.get(keyword).is_some_and(|value| *value != Value::Boolean(false))
    }

    fn words(self, keyword: &str) -> Option<&'m [String]> {
        if let Value::Words(words) = self.get(keyword)? { Some(words) } else { None }
    }

    fn word(self, keyword: &str) -> Option<&'m str> {
        Some(self.words(keyword)?.first()?)
    }

    fn number(self, keyword: &str) -> Option<i64> {
        if let Value::Number(number) = self.get(keyword)? { Some(*number) } else { None }
    }

    /// `None`: not set, or 0.
    fn time(self, keyword: &str) -> Option<Duration> {
        if let Value::Time(time) = self.get(keyword)? {
            Some(*time).filter(|time| !time.is_zero())
        } else {
            None
        }
    }
}
