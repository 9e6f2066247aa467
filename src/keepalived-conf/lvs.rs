//! Parses and checks `virtual_server` and everything in it.
//!
//! Each kind of block has a table of its keywords with the form of their values.

use crate::finding::{At, Findings, Kind};
use crate::grammar::{self, Level, check_block};
use crate::model::{
    Checker, Global, LvsSync, RealServer, ServerGroup, Settings, Target, Value, VirtualServer,
};
use crate::tree::Statement;
use crate::value::{address, boolean, command, invalid, number, seconds, text, user};
use std::net::IpAddr;

/// What the value of a keyword must look like.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Form {
    /// A number between these two.
    Number(i64, i64),
    /// A time between these two, in seconds. In a `bfd_instance`, in milliseconds.
    Time(f64, f64),
    Boolean,
    /// Exactly one word.
    Word,
    /// At least one word.
    Words,
    /// Any number of words.
    OptionalWords,
    /// One of these words.
    OneOf(&'static [&'static str]),
    Command,
    Address,
    /// An address, and a port that can be missing.
    AddressAndPort,
    /// Hexadecimal digits.
    Hex,
    /// An MD5 digest.
    Digest,
    /// An old name of this keyword, whose value is a number.
    Renamed(&'static str),
}
use Form::{Address, Boolean, Number, OneOf, OptionalWords, Time, Words};

type Table = &'static [(&'static str, Form)];

const METHODS: &[&str] = &["NAT", "DR", "TUN"];
const INT: Form = Number(0, i32::MAX as i64);
const SECONDS: Form = Time(0.0, 4294.0);

/// Keywords of virtual servers, real servers and checkers.
const COMMON: Table = &[
    ("alpha", Boolean),
    ("connect_timeout", SECONDS),
    ("retry", INT),
    ("delay_before_retry", SECONDS),
    ("warmup", SECONDS),
    ("delay_loop", SECONDS),
];

/// The names of the schedulers of IPVS.
pub const SCHEDULERS: &[&str] =
    &["rr", "wrr", "lc", "wlc", "lblc", "lblcr", "sh", "mh", "dh", "fo", "ovf", "sed", "nq", "twos"];

const SERVER: Table = &[
    ("lvs_sched", OneOf(SCHEDULERS)),
    ("lb_algo", OneOf(SCHEDULERS)),
    ("lvs_method", OneOf(METHODS)),
    ("lb_kind", OneOf(METHODS)),
    ("protocol", OneOf(&["TCP", "UDP", "SCTP"])),
    ("flag-1", Boolean),
    ("flag-2", Boolean),
    ("flag-3", Boolean),
    ("sh-port", Boolean),
    ("sh-fallback", Boolean),
    ("mh-port", Boolean),
    ("mh-fallback", Boolean),
    ("ops", OptionalWords),
    ("persistence_engine", Words),
    ("persistence_timeout", OptionalWords),
    ("persistence_granularity", Words),
    ("ha_suspend", OptionalWords),
    ("smtp_alert", Boolean),
    ("virtualhost", Words),
    ("snmp_name", Form::Word),
    ("omega", OptionalWords),
    ("quorum", Number(1, i32::MAX as i64)),
    ("hysteresis", INT),
    ("quorum_up", Form::Command),
    ("quorum_down", Form::Command),
    ("ip_family", OneOf(&["inet", "inet6"])),
    ("sorry_server", Form::AddressAndPort),
    ("sorry_server_inhibit", OptionalWords),
    ("sorry_server_lvs_method", OneOf(METHODS)),
    ("inhibit_on_failure", OptionalWords),
    ("nat_mask", Words),
    ("weight", Number(0, 65535)),
];

const REAL: Table = &[
    ("weight", Number(0, 65535)),
    ("lvs_method", OneOf(METHODS)),
    ("lb_kind", OneOf(METHODS)),
    ("notify_up", Form::Command),
    ("notify_down", Form::Command),
    ("uthreshold", INT),
    ("lthreshold", INT),
    ("smtp_alert", Boolean),
    ("virtualhost", Words),
    ("snmp_name", Form::Word),
    ("inhibit_on_failure", Boolean),
];

const CONNECTION: Table = &[
    ("connect_ip", Address),
    ("connect_port", Number(1, 65535)),
    ("bindto", Address),
    ("bind_if", Words),
    ("bind_port", Number(1, 65535)),
    ("fwmark", INT),
    ("log_all_failures", Boolean),
];

const HTTP: Table = &[
    ("http_protocol", Words),
    ("fast_recovery", Boolean),
    ("virtualhost", Words),
    ("enable_sni", Boolean),
    ("nb_get_retry", Form::Renamed("retry")),
];

const URL: Table = &[
    ("path", Words),
    ("digest", Form::Digest),
    ("status_code", OptionalWords),
    ("virtualhost", Words),
    ("regex", Words),
    ("regex_no_match", Boolean),
    ("regex_options", Words),
    ("regex_stack", Words),
    ("regex_min_offset", INT),
    ("regex_max_offset", INT),
];

/// Each kind of checker with its own keywords. True: it also has the keywords in `CONNECTION`.
const CHECKERS: &[(&str, Table, bool)] = &[
    ("HTTP_GET", HTTP, true),
    ("SSL_GET", HTTP, true),
    ("TCP_CHECK", &[], true),
    ("SMTP_CHECK", &[("helo_name", Words)], true),
    ("DNS_CHECK", &[("type", Words), ("name", Words)], true),
    (
        "MISC_CHECK",
        &[
            ("misc_path", Form::Command),
            ("misc_timeout", SECONDS),
            ("misc_dynamic", Boolean),
            ("user", Words),
            ("log_all_failures", Boolean),
        ],
        false,
    ),
    ("BFD_CHECK", &[("name", Words)], false),
    ("PING_CHECK", &[], true),
    (
        "UDP_CHECK",
        &[
            ("payload", Form::Hex),
            ("require_reply", Form::Hex),
            ("min_reply_length", INT),
            ("max_reply_length", INT),
        ],
        true,
    ),
    ("FILE_CHECK", &[("track_file", Words), ("dynamic", Boolean), ("weight", Words)], false),
];

/// Parses a `virtual_server`. `None`: its address is invalid, which is reported.
pub(crate) fn server(s: &Statement, findings: &mut Findings) -> Option<VirtualServer> {
    let target = target(s, findings)?;
    let mut server =
        VirtualServer { at: s.at.clone(), target, settings: Settings::new(), real_servers: Vec::new() };
    for inner in s.inner() {
        let needs_sorry_server = matches!(&*inner.key, "sorry_server_inhibit" | "sorry_server_lvs_method");
        if needs_sorry_server && !server.settings.contains_key("sorry_server") {
            let what = format!("{} has no sorry_server above it", inner.key);
            invalid(findings, inner, what, "move it below one, or remove it; keepalived ignores it here");
        }

        match inner.key.as_str() {
            "real_server" if check_block(inner, true, findings) => {
                server.real_servers.extend(real(inner, findings))
            }
            "real_server" => {}
            _ => setting(&mut server.settings, "virtual_server", &[SERVER, COMMON], inner, findings),
        }
    }
    report_missing(&server, s, findings);
    Some(server)
}

/// Reports required keywords that are missing.
fn report_missing(server: &VirtualServer, s: &Statement, findings: &mut Findings) {
    let has = |keys: &[&str]| keys.iter().any(|key| server.settings.contains_key(key));
    let mut report =
        |what: &str, remedy: &str| invalid(findings, s, format!("the virtual server has no {what}"), remedy);
    if server.real_servers.is_empty() {
        return report("real servers", "add them, or remove it; keepalived ignores it too");
    }
    if !has(&["protocol"]) && !matches!(server.target, Target::Mark(_)) {
        report("protocol", "write it; keepalived uses UDP");
    }
    if !has(&["lvs_method"]) {
        report("lvs_method", "write it; keepalived uses NAT");
    }
    if !has(&["lvs_sched"]) {
        report("lvs_sched", "write it; keepalived uses wlc");
    }
    match server.target {
        Target::Address(_, port) => check_ports(server, port, findings),
        Target::Mark(_) => report_unused(server, s, findings),
        Target::Group(_) => {}
    }
}

/// Reports values that a virtual server with a fwmark does not use.
fn report_unused(server: &VirtualServer, s: &Statement, findings: &mut Findings) {
    let mut report = |what: &str| {
        invalid(findings, s, format!("a virtual server with a fwmark has no {what}"), "remove it");
    };
    if server.settings.contains_key("protocol") {
        report("protocol");
    }
    if let Some(Value::Address(_, 1..)) = server.settings.get("sorry_server") {
        report("port of its sorry_server");
    }
}

/// Reports servers with another port than `port`, the one of the virtual server. Only NAT can change ports.
pub(crate) fn check_ports(server: &VirtualServer, port: u16, findings: &mut Findings) {
    if port == 0 && !server.settings.contains_key("persistence_timeout") {
        let remedy = "write a port, or persistence_timeout, which keepalived sets";
        findings.add(Kind::Invalid, &server.at, "the virtual server has no port", remedy);
        return;
    }
    let mut report = |at: &At, kind: &str, other: u16| {
        let what = format!("the {kind} server has port {other}, the virtual server {port}");
        let remedy = "use equal ports, or lvs_method NAT; keepalived uses the port of the virtual server";
        findings.add(Kind::Invalid, at, what, remedy);
    };
    let is_nat =
        |settings: &Settings, key: &str| Some(*settings.get(key)? == Value::Words(vec!["NAT".into()]));
    let server_is_nat = is_nat(&server.settings, "lvs_method").unwrap_or(true);
    // A server without a port gets that of the virtual server.
    for real in server.real_servers.iter().filter(|real| real.port != port && real.port != 0) {
        if !is_nat(&real.settings, "lvs_method").unwrap_or(server_is_nat) {
            report(&real.at, "real", real.port);
        }
    }
    if let Some(Value::Address(_, other)) = server.settings.get("sorry_server")
        && *other != port
        && *other != 0
        && !is_nat(&server.settings, "sorry_server_lvs_method").unwrap_or(server_is_nat)
    {
        report(&server.at, "sorry", *other);
    }
}

/// The ports of the members of a group. Port 0: none is given.
pub(crate) fn ports(group: &ServerGroup) -> impl Iterator<Item = u16> {
    let port = |member: &String| member.split(' ').nth(1).map_or(Some(0), |port| port.parse().ok());
    group.members.iter().filter(|member| !member.starts_with("fwmark")).filter_map(port)
}

fn target(s: &Statement, findings: &mut Findings) -> Option<Target> {
    let second = s.arg(1);
    match (text(findings, s)?, second) {
        ("group", Some(name)) => Some(Target::Group(name.to_owned())),
        ("fwmark", Some(mark)) => {
            let parsed = mark.parse().ok().filter(|mark| *mark > 0);
            if parsed.is_none() {
                invalid(findings, s, format!("invalid fwmark {mark}"), "write a number from 1");
            }
            parsed.map(Target::Mark)
        }
        (word, port) => Some(Target::Address(address(findings, s, word)?, self::port(s, port, findings)?)),
    }
}

/// The port in `word`. Without a word, 0. `None`: it is invalid, which is reported.
fn port(s: &Statement, word: Option<&str>, findings: &mut Findings) -> Option<u16> {
    let port = word.map_or(Some(0), |word| word.parse().ok());
    if port.is_none() {
        let what = format!("expected a port from 1 to 65535, got {}", word.unwrap_or_default());
        invalid(findings, s, what, "");
    }
    port
}

fn real(s: &Statement, findings: &mut Findings) -> Option<RealServer> {
    let address = text(findings, s).and_then(|word| address(findings, s, word))?;
    let port = port(s, s.arg(1), findings)?;
    let mut server =
        RealServer { at: s.at.clone(), address, port, settings: Settings::new(), checkers: Vec::new() };
    for inner in s.inner() {
        match CHECKERS.iter().find(|(kind, ..)| *kind == inner.key) {
            Some((kind, own, connects)) => {
                if check_block(inner, true, findings) {
                    server.checkers.push(checker(kind, own, *connects, inner, findings));
                }
            }
            None => setting(&mut server.settings, "real_server", &[REAL, COMMON], inner, findings),
        }
    }

    server.checkers.shrink_to_fit();
    Some(server)
}

fn checker(
    kind: &'static str,
    own: Table,
    connects: bool,
    s: &Statement,
    findings: &mut Findings,
) -> Checker {
    let mut checker = Checker { at: s.at.clone(), kind, settings: Settings::new(), urls: Vec::new() };
    let connection: Table = if connects { CONNECTION } else { &[] };
    for inner in s.inner() {
        match inner.key.as_str() {
            "url" if kind.ends_with("_GET") && check_block(inner, true, findings) => {
                let mut url = Settings::new();
                inner.inner().iter().for_each(|line| setting(&mut url, "url", &[URL], line, findings));
                if !url.contains_key("path") {
                    invalid(
                        findings,
                        inner,
                        "the url has no path",
                        "write one; keepalived ignores the url too",
                    );
                }
                checker.urls.push(url);
            }
            // An SMTP check can have the address of its connection in a block.
            "host" if kind == "SMTP_CHECK" && inner.body.is_some() => {
                inner.inner().iter().for_each(|line| {
                    setting(&mut checker.settings, "host", &[CONNECTION, COMMON], line, findings)
                });
            }
            _ => setting(&mut checker.settings, kind, &[own, connection, COMMON], inner, findings),
        }
    }
    if let Some(Value::Command(command)) = checker.settings.get_mut("misc_path") {
        command.user = s.inner().iter().rfind(|line| line.key == "user").and_then(|line| user(&line.args));
    }
    let missing = match kind {
        "MISC_CHECK" if !checker.settings.contains_key("misc_path") => "misc_path",
        "HTTP_GET" | "SSL_GET" if checker.urls.is_empty() => "url",
        _ => return checker,
    };
    let remedy = "write one; keepalived ignores the check too";
    invalid(findings, s, format!("the {kind} has no {missing}"), remedy);
    checker
}

/// Parses a statement in a block of the kind `level`, whose keywords are in `tables`. Stores its value in `settings`.
pub(crate) fn setting(
    settings: &mut Settings,
    level: &'static str,
    tables: &[Table],
    s: &Statement,
    findings: &mut Findings,
) {
    let Some((key, form)) = tables.iter().flat_map(|table| table.iter()).find(|(key, _)| *key == s.key)
    else {
        let level = Level { name: level, keywords: &[], untranslated: &[] };
        return grammar::report_untranslated(&level, s, findings);
    };
    check_block(s, false, findings);
    if let Some(value) = value(*form, s, findings) {
        // If both names of a keyword are used, the last one counts.
        let key = match (*key, form) {
            ("lb_algo", _) => "lvs_sched",
            ("lb_kind", _) => "lvs_method",
            (_, Form::Renamed(new)) => new,
            _ => key,
        };
        match (settings.get_mut(key), value) {
            (Some(Value::Words(codes)), Value::Words(more)) if key == "status_code" => codes.extend(more),
            (_, value) => _ = settings.insert(key, value),
        }
    }
}

fn value(form: Form, s: &Statement, findings: &mut Findings) -> Option<Value> {
    let words = || Value::Words(s.args.iter().map(|word| word.text.clone()).collect());
    match form {
        Number(min, max) => number(findings, s, min..=max).map(Value::Number),
        Time(min, max) => seconds(findings, s, min..=max).map(Value::Time),
        Boolean => boolean(findings, s).map(Value::Boolean),
        Form::Word if s.args.len() != 1 => {
            let what = format!("{}: expected one word, got {}", s.key, s.args.len());
            invalid(findings, s, what, "write one, or put several in quotes");
            None
        }
        Form::Word | OptionalWords => Some(words()),
        Words => text(findings, s).map(|_| words()),
        OneOf(known) => {
            let word = text(findings, s)?;
            // keepalived only ignores the case of protocols.
            let is_meant =
                |name: &&str| *name == word || s.key == "protocol" && name.eq_ignore_ascii_case(word);
            if !known.iter().any(is_meant) {
                let what = format!("{}: unknown value {word}", s.key);
                invalid(findings, s, what, format!("write one of: {}", known.join(", ")));
                return None;
            }
            Some(words())
        }
        Form::Hex => {
            let is_hex = |word: &str| word.chars().all(|c| c.is_ascii_hexdigit() || c == ' ');
            if s.args.len() > 1 || !s.arg(0).is_none_or(is_hex) {
                let what = format!("{}: expected hexadecimal digits", s.key);
                invalid(findings, s, what, "write them in one pair of quotes");
                return None;
            }
            Some(words())
        }
        Form::Digest => {
            let word = text(findings, s)?;
            if word.len() != 32 {
                let what = format!("expected an MD5 digest of 32 digits, got {word}");
                invalid(findings, s, what, "write the one that genhash prints");
                return None;
            }
            Some(words())
        }
        Form::Renamed(new) => {
            invalid(findings, s, format!("{} is now called {new}", s.key), format!("write {new}"));
            s.arg(0)?.parse().ok().map(Value::Number)
        }
        Form::Command => command(findings, s).map(Value::Command),
        Address => {
            let address = text(findings, s).and_then(|word| address(findings, s, word))?;
            Some(Value::Address(address, 0))
        }
        Form::AddressAndPort => {
            let address = text(findings, s).and_then(|word| address(findings, s, word))?;
            Some(Value::Address(address, port(s, s.arg(1), findings)?))
        }
    }
}

/// Parses `lvs_timeouts` and `lvs_sync_daemon` of `global_defs`.
pub(crate) fn global(global: &mut Global, s: &Statement, findings: &mut Findings) {
    let after = |name: &str| s.args.iter().position(|word| word.text == name).and_then(|at| s.arg(at + 1));
    if s.key == "lvs_timeouts" {
        global.lvs_timeouts = ["tcp", "tcpfin", "udp"].map(|name| after(name)?.parse().ok());
        return;
    }
    let Some(interface) = s.arg(0) else { return };
    let instance = after("inst").or(s.arg(1)).unwrap_or_default().to_owned();
    let id = after("id").or(s.arg(2).filter(|_| s.args.len() == 3)).and_then(|id| id.parse().ok());
    global.lvs_sync = Some(LvsSync { interface: interface.to_owned(), instance, id });
    for option in ["maxlen", "port", "ttl", "group"].into_iter().filter(|option| after(option).is_some()) {
        let what = format!("{option} of lvs_sync_daemon has no equivalent");
        findings.add(Kind::Missing, &s.at, what, "use the kernel's default on all hosts");
    }
}

/// Parses a `virtual_server_group`. `None`: it has no name, which is reported. Invalid members are reported and left out.
pub(crate) fn group(s: &Statement, findings: &mut Findings) -> Option<ServerGroup> {
    let name = text(findings, s)?.to_owned();
    let is_member = |line: &Statement| {
        let first = line.key.split(['-', '/']).next().unwrap_or_default();
        let has_port = line.arg(0).is_none_or(|word| word.parse::<u32>().is_ok());
        has_port && (first.parse::<IpAddr>().is_ok() || line.key == "fwmark")
    };
    for line in s.inner().iter().filter(|line| !is_member(line)) {
        let what = format!("expected ADDRESS[-LAST] [PORT] or fwmark N, got {}", line.words());
        invalid(findings, line, what, "correct or remove it; keepalived ignores it too");
    }
    let members = s.inner().iter().filter(|line| is_member(line)).map(Statement::words).collect();
    Some(ServerGroup { at: s.at.clone(), name, members })
}
